"""The prepared transactions that a branch or a restored state has inherited. Connections come from `bootstrap.py`."""

from collections.abc import Callable
from typing import cast

from psycopg import sql

from lakebase_operator.postgres.connection import Connection

_NAMED_MAX = 5
# A transaction's name has the encoding of its own database. With this setting it arrives as bytes, without a conversion.
_AS_BYTES = "SET client_encoding = 'SQL_ASCII'"
# Closed databases come last: a transaction in another one may hold the lock that opening them needs.
_DATABASES = """
SELECT datname, datallowconn FROM pg_database WHERE datname IN (SELECT database FROM pg_prepared_xacts) ORDER BY 2 DESC
"""
_ROLLBACKS = "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts WHERE database = current_database()"


def describe(connect: Callable[[str], Connection]) -> str:
    """Returns a warning that names the oldest prepared transactions; empty if there is none."""
    with connect("postgres") as connection:
        connection.execute(_AS_BYTES)
        rows = connection.execute("SELECT gid, database FROM pg_prepared_xacts ORDER BY prepared").fetchall()
    if not rows:
        return ""
    names = ", ".join(f"{_quoted(gid)} in the database {_quoted(database)}" for gid, database in rows[:_NAMED_MAX])
    more = f", and {len(rows) - _NAMED_MAX} more in pg_prepared_xacts" if rows[_NAMED_MAX:] else ""
    return f"Prepared transactions of that moment hold their locks until COMMIT PREPARED or ROLLBACK PREPARED: {names}{more}."


def roll_back(connect: Callable[[str], Connection]) -> None:
    """Rolls back the prepared transactions of all databases, also of those that accept no connections."""
    allow = sql.SQL("ALTER DATABASE {} ALLOW_CONNECTIONS {}")
    with connect("postgres") as connection:
        for name, is_open in cast("list[tuple[str, bool]]", connection.execute(_DATABASES).fetchall()):
            if not is_open:
                connection.execute(allow.format(sql.Identifier(name), True))
            try:
                with connect(name) as inside:
                    inside.execute(_AS_BYTES)
                    for (statement,) in inside.execute(_ROLLBACKS).fetchall():
                        inside.execute(cast("bytes", statement))
            finally:
                if not is_open:
                    connection.execute(allow.format(sql.Identifier(name), False))


def _quoted(name: object) -> str:
    return repr(cast("bytes", name).decode(errors="replace"))
