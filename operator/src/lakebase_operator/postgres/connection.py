"""Sessions through psycopg, for a process that reaches PostgreSQL itself. `psql.py` has those that run beside the primary."""

from collections.abc import Callable, Mapping

import psycopg
from psycopg.conninfo import make_conninfo

from lakebase_operator.postgres.settings import OPERATOR_SETTINGS, as_options

_CONNECT_SECONDS = 5

Connection = psycopg.Connection[tuple[object, ...]]
SessionError = psycopg.Error
"""What a connection and its statements raise."""

Ask = Callable[[str, str], str]
"""Takes a database name and statements, runs them in an operator session, and returns the last statement's single value."""

DATABASES = """
SELECT coalesce(json_agg(datname ORDER BY datname), '[]')::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2
"""
"""Query for the names of all databases that accept connections, as JSON."""


class DeclarationFailed(Exception):
    """A connection or statement failed; the text is PostgreSQL's message."""


class DeclarationRefused(DeclarationFailed):
    """Clients would get wrong results, so a person has to act first. The text says how."""


def ask(where: str, database: str, statements: str) -> str:
    """Carries out statements, all in one transaction, and returns the last one's only value; blocks.

    where: libpq's connection string of a superuser, without the database.

    Raises: DeclarationFailed.
    """
    try:
        with session(where, database) as connection:
            cursor = connection.execute(statements.encode())
            while cursor.nextset():
                pass
            row = cursor.fetchone()
    except psycopg.Error as error:
        raise DeclarationFailed(error.diag.message_primary or str(error).strip()) from error
    return str(row[0]) if row is not None else ""


def session(where: str, database: str, settings: Mapping[str, str] = OPERATOR_SETTINGS) -> Connection:
    """Opens a session of the operator, without a transaction. Raises: psycopg.Error."""
    # A server that lost power never closes the connection. Keepalives detect that within 15 s, in time to try the next primary.
    with_keepalives = make_conninfo(
        where, keepalives_idle=5, keepalives_interval=3, keepalives_count=3, tcp_user_timeout=15_000
    )
    return psycopg.connect(
        with_keepalives,
        dbname=database,
        connect_timeout=_CONNECT_SECONDS,
        options=as_options(settings),
        # Statements are sent in UTF-8, whatever `ALTER ROLE … SET client_encoding` says.
        client_encoding="UTF8",
        application_name="lakebase-operator",
        autocommit=True,
    )
