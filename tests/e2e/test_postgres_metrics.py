"""PostgreSQL's metrics and log in a pod, with the query of `docs/guides/postgres-metrics.md`."""

import json

import pytest
import yaml

from lakebase_testing.documents import TOP, blocks
from lakebase_testing.kubernetes import CommandFailed, Lakebase, kubectl, sql, wait_for


def test_a_declared_query_is_served_without_a_restart(lakebase: Lakebase) -> None:
    """The file of queries is new in the pod's ConfigMap, and the role logs in without a password."""
    (declared,) = blocks(TOP / "docs/guides/postgres-metrics.md", "yaml", below="Your own queries")
    sql(lakebase, "CREATE TABLE orders AS SELECT 'north' AS region, false AS shipped")
    before = lakebase.pods()
    path = f"/api/v1/namespaces/{lakebase.namespace.name}/pods/{lakebase.primary()}:7005/proxy/metrics/postgres"

    lakebase.change(**yaml.safe_load(declared)["spec"])

    wait_for("the metric", lambda: 'shop_orders_waiting{region="north"} 1\n' in kubectl("get", "--raw", path), 120)
    assert lakebase.pods() == before


def test_kubectl_logs_has_postgresqls_log_as_json(lakebase: Lakebase) -> None:
    """The agent's own lines are beside it."""
    with pytest.raises(CommandFailed):
        sql(lakebase, "SELECT true::int / false::int")

    def failed_statements() -> list[object]:
        lines = lakebase.namespace.kubectl("logs", lakebase.primary()).splitlines()
        return [json.loads(line).get("statement") for line in lines if line.startswith("{")]

    wait_for("the statement", lambda: "SELECT true::int / false::int" in failed_statements(), 30)
