"""What a compute needs for PostgreSQL's metrics and log (`docs/guides/postgres-metrics.md`).

Nothing of it is in compute.toml or in a member's revision, so an older engine ignores it, and no member restarts for it.
"""

import json

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.postgres_metrics import MetricsQuery
from lakebase_operator.resources.member_manifest import table

METRICS_FILE = "postgres-metrics.toml"
JSON_LOG = {"name": "LAKEBASE_POSTGRES_LOG", "value": "json"}
"""The variable that makes an agent copy PostgreSQL's log to standard output."""
_JSON_LINE_END = '"logger":"postgres"}'
_QUERY_FAILS = "a query for PostgreSQL's metrics fails"
"""The agent's line that repeats an error of PostgreSQL."""


def metrics_files(spec: ClusterSpec, *, is_sealed: bool) -> dict[str, str]:
    """Returns the agent's file by its name, if the manifest needs one. is_sealed: the users' roles cannot log in yet."""
    if spec.postgres.metrics is not None and not spec.postgres.metrics.enabled:
        return {METRICS_FILE: table({"disabled": True})}
    queries = () if is_sealed else user_queries(spec)
    texts = [
        table(query.model_dump(exclude={"labels"}, by_alias=False), "[[queries]]")
        + f"labels = {json.dumps(query.labels)}\n"
        for query in queries
    ]
    return {METRICS_FILE: "\n".join(texts)} if texts else {}


def user_queries(spec: ClusterSpec) -> tuple[MetricsQuery, ...]:
    """Returns the queries that the agent is to run."""
    metrics = spec.postgres.metrics
    return metrics.queries if metrics is not None and metrics.enabled else ()


def without_postgres_log(log: str) -> str:
    """Returns a container's log without PostgreSQL's lines, which quote the users' statements and data."""
    return "\n".join(line for line in log.split("\n") if not line.endswith(_JSON_LINE_END) and _QUERY_FAILS not in line)
