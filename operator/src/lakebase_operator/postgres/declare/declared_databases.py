"""The statements for a declared database with its schemas and extensions. Nothing is dropped with CASCADE or FORCE."""

from collections.abc import Callable, Mapping

import psycopg
from psycopg.sql import SQL, Identifier

from lakebase_operator.api.locales import locale_of
from lakebase_operator.api.roles import DeclaredDatabase, Ensure
from lakebase_operator.postgres.connection import Connection
from lakebase_operator.postgres.declare.declared_extensions import drop_extension, ensure_extensions
from lakebase_operator.postgres.declare.declared_roles import refuse_if_administered
from lakebase_operator.postgres.declare.tenant_databases import refuse_if_tenant
from lakebase_operator.postgres.inspect.locales import other_locale
from lakebase_operator.postgres.inspect.migrations import is_migrated

_DATABASE_OWNER = "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = %s"
# As `cli/verbs/migrate/pause.py` leaves the side that a move has closed.
_HAS_MOVED_OUT = """
SELECT FROM pg_database d JOIN pg_db_role_setting ON (setdatabase, setrole) = (d.oid, 0)
WHERE datname = %s AND datconnlimit = 0 AND 'default_transaction_read_only=on' = ANY (setconfig)
"""
_IS_TEMPLATE = "SELECT 1 FROM pg_database WHERE datname = %s AND datistemplate"
_SCHEMA_OWNER = "SELECT pg_get_userbyid(nspowner) FROM pg_namespace WHERE nspname = %s"
_COPY_TIMEOUT = "30min"
"""CREATE DATABASE copies its template, which may take longer than the operator's other statements are given."""


def ensure_database(database: DeclaredDatabase, connect: Callable[[str], Connection], connection: Connection) -> None:
    """Creates, alters or drops a database; idempotent. connect: opens a session in a database. Raises: psycopg.Error."""
    name = Identifier(database.name)
    if is_migrated(connection, database.name):
        # Its owner and its connection limit keep users out of half a copy, and its schema has to stay that of the other side.
        raise psycopg.Error(
            "it has a migration, which this entry could break: the entry is applied when that is finished or aborted"
        )
    if database.ensure is Ensure.ABSENT:
        # Its owner may have made it a template, which PostgreSQL refuses to drop.
        if connection.execute(_IS_TEMPLATE, [database.name]).fetchone():
            connection.execute(SQL("ALTER DATABASE {} IS_TEMPLATE false").format(name))
        connection.execute(SQL("DROP DATABASE IF EXISTS {}").format(name))
        return
    assert database.owner is not None, "the model demands an owner of a database that is present"
    if database.connection_limit != 0 and connection.execute(_HAS_MOVED_OUT, [database.name]).fetchone() is not None:
        raise psycopg.Error(
            "a migration has closed it, and this entry would open the outdated copy: remove the entry, or open the database "
            f"with ALTER DATABASE {name.as_string()} RESET default_transaction_read_only"
        )
    present = connection.execute(_DATABASE_OWNER, [database.name]).fetchone()
    if present != (database.owner,):
        refuse_if_administered(connection, database.owner)
    if present == (database.name,) and database.owner != database.name:
        refuse_if_tenant(connection, database.name)
    if present is None:
        create_database(connection, database.name, database.owner, database.options)
    connection.execute(SQL("ALTER DATABASE {} OWNER TO {}").format(name, Identifier(database.owner)))
    connection.execute(SQL("ALTER DATABASE {} CONNECTION LIMIT {}").format(name, database.connection_limit))
    if database.schemas or database.extensions:
        with connect(database.name) as inside:
            ensure_contents(inside, database)
    # This comes last, so that the rest of the entry is in force anyway.
    if present is not None and (difference := other_locale(connection, database.name, locale_of(database))):
        raise psycopg.ProgrammingError(difference)


def create_database(connection: Connection, name: str, owner: str, options: Mapping[str, str]) -> None:
    """options: those of CREATE DATABASE, besides the owner. Raises: psycopg.Error."""
    # Only template0 can be copied with another locale.
    chosen = {"OWNER": owner} | ({"TEMPLATE": "template0"} if options else {}) | dict(options)
    given = SQL(" ").join(SQL("{} {}").format(Identifier(option.lower()), value) for option, value in chosen.items())
    connection.execute(SQL("SET statement_timeout = {}").format(_COPY_TIMEOUT))
    connection.execute(SQL("CREATE DATABASE {} {}").format(Identifier(name), given))
    connection.execute("RESET statement_timeout")


def ensure_contents(connection: Connection, database: DeclaredDatabase) -> None:
    """Creates, alters and drops the schemas and extensions. connection: to the database. Raises: psycopg.Error."""
    owner = database.owner
    assert owner is not None, "only a database that is present has contents"
    for schema in database.schemas:
        if schema.ensure is Ensure.PRESENT:
            if schema.owner and connection.execute(_SCHEMA_OWNER, [schema.name]).fetchone() != (schema.owner,):
                refuse_if_administered(connection, schema.owner)
            statement = SQL("CREATE SCHEMA IF NOT EXISTS {0}; ALTER SCHEMA {0} OWNER TO {1}")
            connection.execute(statement.format(Identifier(schema.name), Identifier(schema.owner or owner)))
    problems = ensure_extensions(connection, database)
    for extension in (it for it in reversed(database.extensions) if it.ensure is Ensure.ABSENT):
        drop_extension(connection, extension.name)
    for schema in (it for it in reversed(database.schemas) if it.ensure is Ensure.ABSENT):
        connection.execute(SQL("DROP SCHEMA IF EXISTS {}").format(Identifier(schema.name)))
    if problems:
        raise psycopg.ProgrammingError("; ".join(problems))
