"""`spec.pooler`, and the settings of PgBouncer that a manifest may have."""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated

from pydantic import Field, field_validator

from lakebase_operator.api.container import Resources
from lakebase_operator.api.model import Model, rules

LOOKUP_DATABASE = "postgres"
LOOKUP_FUNCTION = "lakebase_pooler.lookup"
"""Takes a user's name; returns a row with that name and the password's verifier, or no row if the user may not log in."""
CONSOLE = "pgbouncer"
"""The database and the user of PgBouncer's admin console."""
MAJOR_LINE = ";server: PostgreSQL "
"""Begins a comment in pgbouncer.ini. PgBouncer tells clients the version that it has first seen, until it reconnects."""
AT_START = ";at start: "
"""Begins lines of pgbouncer.ini that would harm connected clients if a reload brought them. The pooler's agent removes it; to a
pooler that an earlier release started, they are comments.
"""
READS_FILE = "pgbouncer-reads.ini"
"""The settings of a pooler's second PgBouncer, which leads to the read replicas."""
RECONNECTED = "renews each connection to PostgreSQL as soon as no client uses it"

INSTANCES_MAX = 16
"""A planned change waits for every instance."""

_COUNT = (r"0|[1-9][0-9]{0,8}", "a whole number")
_SECONDS = (r"[0-9]{1,8}(\.[0-9]{1,6})?", "seconds, without a unit")
_SWITCH = (r"[01]", '"0" or "1"')
_TEXT = (r"[ -~]{0,1000}", "one line of at most 1000 ASCII characters")
PARAMETERS: Mapping[str, tuple[str, str]] = {
    **dict.fromkeys((
        "default_pool_size", "max_client_conn", "max_db_client_connections", "max_db_connections", "max_packet_size",
        "max_prepared_statements", "max_user_client_connections", "max_user_connections", "min_pool_size",
        "query_wait_notify", "reserve_pool_size", "stats_period", "tcp_keepcnt", "tcp_keepidle", "tcp_keepintvl",
        "tcp_user_timeout",
    ), _COUNT),
    **dict.fromkeys((
        "autodb_idle_timeout", "cancel_wait_timeout", "client_idle_timeout", "client_login_timeout",
        "idle_transaction_timeout", "query_timeout", "query_wait_timeout", "reserve_pool_timeout", "server_check_delay",
        "server_idle_timeout", "server_lifetime", "transaction_timeout",
    ), _SECONDS),
    **dict.fromkeys((
        "application_name_add_host", "log_connections", "log_disconnections", "log_pooler_errors", "log_stats",
        "server_fast_close", "server_reset_query_always", "server_round_robin", "tcp_keepalive",
    ), _SWITCH),
    **dict.fromkeys(("ignore_startup_parameters", "server_check_query", "server_reset_query"), _TEXT),
    "client_tls_sslmode": ("prefer|require", "prefer or require"),
}  # fmt: skip
"""The settings that a manifest may have, each with the pattern and a description of its values. PgBouncer reloads them all."""


class PoolMode(StrEnum):
    """For how long a client has a connection to PostgreSQL."""

    TRANSACTION = "transaction"
    SESSION = "session"


class Pooler(Model):
    """PgBouncer in front of the primary. During a switchover, its clients wait instead of failing."""

    instances: Annotated[int, Field(ge=1, le=INSTANCES_MAX)] = 2
    """Number of pods. Outside Kubernetes there is always one pooler."""
    mode: PoolMode = PoolMode.TRANSACTION
    """With `session`, clients keep their session's state, and lose their connection when the primary changes."""
    read_only: bool = False
    """Also serve a second port, 5433 on Kubernetes, that spreads transactions over the read replicas. A change restarts the
    poolers.
    """
    parameters: dict[str, str] = Field(
        default_factory=dict,
        max_length=len(PARAMETERS),
        json_schema_extra=rules(
            (
                f"self.all(name, name in {sorted(PARAMETERS)})",
                'a setting that the pooler does not take: leave it out, or see "Connection pooling" in the manual',
            )
        ),
    )
    """PgBouncer settings; write each value as a string. A change needs no restart. For the permitted names, see "Connection
    pooling" in the manual.
    """
    resources: Resources = Resources()
    image: str = ""
    """Image of the pooler pods. It must be an operator image, which contains PgBouncer. Empty: the operator's own."""

    @field_validator("parameters")
    @classmethod
    def _check_parameters(cls, value: dict[str, str]) -> dict[str, str]:
        if problems := [problem for name, setting in value.items() if (problem := _check_parameter(name, setting))]:
            raise ValueError("; ".join(problems))
        return value


def _check_parameter(name: str, value: str) -> str:
    if name == "pool_mode":
        return "pool_mode: write spec.pooler.mode instead"
    if name not in PARAMETERS:
        return f'{name!r} is no setting that the pooler takes: leave it out, or see "Connection pooling" in the manual'
    pattern, description = PARAMETERS[name]
    return "" if re.fullmatch(pattern, value) else f"{name}: {value!r}: write {description}"
