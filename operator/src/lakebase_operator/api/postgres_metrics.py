"""`spec.postgres.metrics`: PostgreSQL's own metrics, and the user's queries (`docs/guides/postgres-metrics.md`)."""

from collections import Counter
from typing import Annotated

from pydantic import Field, field_validator

from lakebase_operator.api.model import Model, rules

QUERIES_MAX = 20
"""Each query costs a login at each scrape."""
_RESERVED_ROLE = "write a role that is no superuser, and whose name begins neither with pg_ nor with lakebase_"

_MetricName = Annotated[str, Field(pattern=r"^[a-zA-Z][a-zA-Z0-9_]*$", max_length=63)]
# These names go into `pg_hba.conf`, where some other characters have a meaning even in quotes.
_SqlName = Annotated[str, Field(pattern=r"^[a-zA-Z0-9_][-a-zA-Z0-9_.]*$", max_length=63)]


class MetricsQuery(Model):
    """A query that runs at each scrape, read-only and for at most 3 s."""

    name: _MetricName
    """Each result column that is not a label becomes the metric `NAME_COLUMN`: a counter if it ends with `_total`, else a
    gauge.
    """
    database: _SqlName
    role: _SqlName = Field(
        json_schema_extra=rules(
            ("self != 'postgres' && !self.startsWith('pg_') && !self.startsWith('lakebase_')", _RESERVED_ROLE)
        )
    )
    """The role that runs the query. It needs `login` but no password, and may not be a superuser."""
    sql: str = Field(min_length=1, max_length=10_000)
    labels: tuple[_MetricName, ...] = Field(default=(), max_length=10)
    """The columns that are labels."""
    on_replicas: bool = False
    """Whether replicas run the query, too."""

    @field_validator("role")
    @classmethod
    def _not_reserved(cls, value: str) -> str:
        if value == "postgres" or value.startswith(("pg_", "lakebase_")):
            raise ValueError(f"{value!r}: {_RESERVED_ROLE}")
        return value


class PostgresMetrics(Model):
    """What computes serve at `/metrics/postgres`. A change restarts nothing."""

    enabled: bool = True
    """False turns these metrics off. They reveal database and table names, and their port needs no login."""
    queries: tuple[MetricsQuery, ...] = Field(
        default=(),
        max_length=QUERIES_MAX,
        json_schema_extra={"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]},
    )

    @field_validator("queries")
    @classmethod
    def _distinct(cls, value: tuple[MetricsQuery, ...]) -> tuple[MetricsQuery, ...]:
        for name, count in Counter(query.name for query in value).items():
            if count > 1:
                raise ValueError(f"{name!r} has {count} entries: write one")
        return value
