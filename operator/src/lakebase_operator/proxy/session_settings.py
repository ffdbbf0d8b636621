"""PgBouncer's part in giving each client its own settings. The other part is the engine's `vfs/src/pooled.rs`.

The agent adds these lines, not the operator: they work only together, and a PgBouncer that an earlier release started would
reload only one of them.
"""

from lakebase_operator.api.pooler import AT_START
from lakebase_operator.naming import POOLER_ROLE

SETTINGS = (
    "application_name", "check_function_bodies", "client_encoding", "client_min_messages", "datestyle",
    "default_table_access_method", "default_tablespace", "default_transaction_isolation", "default_transaction_read_only",
    "extra_float_digits", "idle_in_transaction_session_timeout", "intervalstyle", "lock_timeout", "role", "row_security",
    "scram_iterations", "search_path", "standard_conforming_strings", "statement_timeout", "timezone", "xmloption",
)  # fmt: skip
"""The settings that follow a client from session to session."""
TYPE_PARTS = 87
"""The number of parameters in which a client carries the types of its prepared statements."""
# An empty tsquery raises a notice, which is sent at once, so the engine's hook of `send` sees the query. The session that
# looks up passwords is left out: PgBouncer gives its reports to the client that logs in, which must get only `pooler.state`.
_CONNECT_QUERY = (
    "/* lakebase: pooled session */ SET LOCAL client_min_messages TO notice; "
    f"SELECT (CASE WHEN session_user <> $${POOLER_ROLE}$$ THEN $$ $$ END)::pg_catalog.tsquery"
)


def with_sessions(settings: str) -> str:
    """Returns the operator's pgbouncer.ini with the connect query and the parameters to track."""
    types = (f"pooler.types_{number}" for number in range(TYPE_PARTS))
    tracked = ", ".join((*SETTINGS, *(f"pooler.login_{name}" for name in SETTINGS), "pooler.state", *types))
    # Otherwise the engine keeps a session with a client whose state cannot follow it, so that PgBouncer takes it for busy.
    mode = " /* session mode */" if "\npool_mode = session\n" in settings else ""
    with_query = settings.replace("\n* = ", f"\n* = connect_query='{_CONNECT_QUERY}{mode}' ", 1)
    complete = with_query.replace(f"\n{AT_START}", "\n")
    return f"{complete}track_extra_parameters = {tracked}\n"
