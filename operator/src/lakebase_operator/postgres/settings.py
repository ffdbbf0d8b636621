"""The settings of our sessions."""

import re
from collections.abc import Mapping

# Overrides every client setting that could make a statement fail, lose its commit or change its meaning.
_OVERRIDES: Mapping[str, str] = {
    "default_transaction_read_only": "off",
    "default_transaction_deferrable": "off",
    # At `serializable`, concurrent transactions could make a statement fail.
    "default_transaction_isolation": "read committed",
    "statement_timeout": "0",
    "transaction_timeout": "0",
    "idle_session_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    # The bootstrap is reported as complete once the commit returns, so the commit must be durable.
    "synchronous_commit": "on",
    "role": "none",
    "row_security": "on",
    "session_replication_role": "origin",
    "standard_conforming_strings": "on",
    "exit_on_error": "off",
    # Keep failed statements out of the log: they may contain passwords or verifiers.
    "log_min_error_statement": "panic",
    # Preload no libraries for the session: a missing library would make the connection fail.
    "session_preload_libraries": "",
    "local_preload_libraries": "",
    # Aborts a running statement once the operator that sent it has disconnected.
    "client_connection_check_interval": "5s",
}
# For the operator's own statements: they use no user objects, and wait for locks only for a bounded time.
OPERATOR_SETTINGS: Mapping[str, str] = {
    **_OVERRIDES,
    "search_path": "pg_catalog, pg_temp",
    "statement_timeout": "60s",
    "lock_timeout": "30s",
    "event_triggers": "off",
    "check_function_bodies": "on",
    "log_statement": "none",
    "log_min_duration_statement": "-1",
    "log_min_duration_sample": "-1",
    "log_transaction_sample_rate": "0",
    "pg_stat_statements.track": "none",
}
# For `postInitSQL`: settings that affect the statements' meaning, such as the time zone, stay as the user set them.
USER_SQL_SETTINGS: Mapping[str, str] = {**_OVERRIDES, "search_path": '"$user", public'}


def shield() -> str:
    """Returns the settings of the operator's own sessions, in the format of `PGOPTIONS`."""
    return as_options(OPERATOR_SETTINGS)


def as_options(settings: Mapping[str, str]) -> str:
    """Returns settings in the format of libpq's `options` and of `PGOPTIONS`."""
    return " ".join(f"-c {name}={_escaped(value)}" for name, value in settings.items())


def _escaped(value: str) -> str:
    """Escapes spaces and backslashes, as libpq's `options` parameter requires."""
    return re.sub(r"([\\\s])", r"\\\1", value)
