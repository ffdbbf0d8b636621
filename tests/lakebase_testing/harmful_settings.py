"""The worst value of each PostgreSQL parameter, taken from the server's own list and not from the product's."""

from collections.abc import Generator, Mapping
from contextlib import contextmanager

from psycopg import sql

from lakebase_testing.postgres import Connection

# For parameters whose type has no worst value.
_CHOSEN = {
    "bytea_output": "escape",
    "client_encoding": "LATIN1",
    "client_min_messages": "debug1",
    "DateStyle": "German",
    "default_transaction_isolation": "serializable",
    "gin_fuzzy_search_limit": "1",
    "IntervalStyle": "sql_standard",
    "local_preload_libraries": "missing",
    "restrict_nonsystem_relation_kind": "view, foreign-table",
    "search_path": "elsewhere",
    "session_preload_libraries": "missing",
    "session_replication_role": "replica",
    "synchronous_commit": "off",
    "TimeZone": "Asia/Kathmandu",
    "xmloption": "document",
}
# The parameters of a single transaction cannot be set for all sessions.
_PARAMETERS = """
SELECT name, vartype, boot_val, min_val FROM pg_settings WHERE context = ANY (%s)
AND category NOT IN ('Developer Options', 'Preset Options') AND name !~ '^(log|debug|trace)_'
AND name NOT IN ('transaction_deferrable', 'transaction_isolation', 'transaction_read_only')
"""


def worst_values(connection: Connection, role: str, *, as_superuser: bool = False) -> dict[str, str]:
    """Returns each switch inverted, and each limit at its minimum, of the parameters that an owner or a superuser may set.

    role: the value for the parameter `role`.
    """
    found = {"role": role}
    contexts = ["user", "superuser"] if as_superuser else ["user"]
    for name, kind, boot, least in connection.execute(_PARAMETERS, [contexts]).fetchall():
        if name in _CHOSEN:
            found[name] = _CHOSEN[name]
        elif kind == "bool":
            found[name] = "off" if boot == "on" else "on"
        elif kind == "integer":
            found[name] = "1" if name.endswith("_timeout") else least
    assert found["default_transaction_read_only"] == "on"
    assert found["transaction_timeout"] == "1"
    return found


def set_all(connection: Connection, subject: str, settings: Mapping[str, str]) -> None:
    """Sets parameters for later sessions. subject: such as `DATABASE app`."""
    for name, setting in settings.items():
        connection.execute(f"ALTER {subject} SET {name} = {sql.quote(setting)}".encode())


@contextmanager
def harmed(connection: Connection, database: str, role: str) -> Generator[None]:
    """Within the block, new sessions in a database start with the worst that its owner can set. The connection must stay open."""
    set_all(connection, f"DATABASE {database}", worst_values(connection, role))
    yield
    connection.execute(f"ALTER DATABASE {database} RESET ALL".encode())
