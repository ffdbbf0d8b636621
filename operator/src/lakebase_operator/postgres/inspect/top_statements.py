"""Reads the statements that took the most time from `pg_stat_statements`, without their literals."""

import re

from psycopg import sql

from lakebase_operator.postgres.connection import Connection, session
from lakebase_operator.user_messages import CommandFailed

_DATABASES = """
SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2
ORDER BY pg_stat_get_db_xact_commit(oid) DESC LIMIT 20
"""
_SCHEMA = "SELECT nspname FROM pg_extension JOIN pg_namespace AS n ON n.oid = extnamespace WHERE extname = 'pg_stat_statements'"
_IS_SUPERUSERS = "SELECT rolsuper FROM pg_class AS c JOIN pg_roles AS r ON r.oid = relowner WHERE c.oid = %s::regclass"
_LIMITS = "SET statement_timeout = '5s'; SET lock_timeout = '500ms'; SET idle_in_transaction_session_timeout = '5s'"
_TOP = sql.SQL("""
SELECT datname, rolname, calls, total_exec_time, rows, left(query, 1000)
FROM {} LEFT JOIN pg_database AS d ON d.oid = dbid LEFT JOIN pg_roles AS r ON r.oid = userid
ORDER BY total_exec_time DESC LIMIT 20
""")
_COLUMNS = ("database", "role", "calls", "total_ms", "rows", "text")
# PostgreSQL replaces the constants of queries by $1, but not those of `ALTER ROLE … PASSWORD` or `DO`. The page has no login.
_FROM_FIRST_LITERAL = re.compile(r"('|\$(?!\d)).*", re.DOTALL)


def read_top_statements(where: str) -> list[dict[str, object]]:
    """Blocks. where: a superuser's connection string, without the database. Raises: CommandFailed, psycopg.Error."""
    with session(where, "postgres") as connection:
        databases = [str(row[0]) for row in connection.execute(_DATABASES)]
    # The view shows all databases, but exists only in those that have the extension.
    for database in databases:
        with session(where, database) as connection:
            if connection.execute(_SCHEMA).fetchone():
                return _read_view(connection)
    raise CommandFailed("No database has the extension pg_stat_statements: declare it in spec.databases.")


def _read_view(connection: Connection) -> list[dict[str, object]]:
    connection.execute(_LIMITS)
    with connection.transaction():
        # Otherwise the schema's owner could swap it for one with a view of their own, which the superuser would then run.
        connection.execute("LOCK pg_namespace IN SHARE MODE")
        schema = connection.execute(_SCHEMA).fetchone()
        if schema is None:
            return []
        view = sql.Identifier(str(schema[0]), "pg_stat_statements")
        # A swap that began earlier has released its lock on pg_namespace, and ends before this lock is granted.
        connection.execute(sql.SQL("LOCK {} IN ACCESS SHARE MODE").format(view))
        if connection.execute(_IS_SUPERUSERS, [view.as_string(connection)]).fetchone() != (True,):
            raise CommandFailed("The view pg_stat_statements does not belong to a superuser, so it is not read.")
        rows = connection.execute(_TOP.format(view)).fetchall()
    return [
        dict(zip(_COLUMNS, (*row[:-1], _FROM_FIRST_LITERAL.sub("…", str(row[-1] or ""))), strict=True)) for row in rows
    ]
