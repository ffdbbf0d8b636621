"""Rebuilds what was computed with other rules for text than the server has: indexes, and after an upgrade generated columns.

`inspect/collations.py` and `inspect/upgraded_text.py` find them. The functions of a table's owner never run as the superuser.
"""

import json
import secrets
from collections.abc import Callable, Generator
from contextlib import contextmanager, nullcontext

import psycopg

from lakebase_operator.postgres.connection import DATABASES, Connection, DeclarationRefused
from lakebase_operator.postgres.declare import prepared_transactions
from lakebase_operator.postgres.declare.as_owner import run_as
from lakebase_operator.postgres.inspect.collations import OUTDATED, REFRESH_VERSIONS
from lakebase_operator.postgres.inspect.upgraded_text import CHANGED

_LOCKED_INDEXES_MAX = 1000
"""PostgreSQL's table of locks has room for some 6,000 by default. More indexes than this are rebuilt one by one."""
_TABLES = """
SELECT DISTINCT indrelid::regclass::text FROM pg_index JOIN pg_class ON oid = indrelid
WHERE indexrelid = ANY (%s::regclass[]) AND relkind = 'r'
"""
_PARTITIONS = """
SELECT DISTINCT relid::text, pg_get_partition_constraintdef(relid)
FROM unnest(%s::regclass[]) AS parent, pg_partition_tree(parent) JOIN pg_class ON oid = relid
WHERE relkind = 'r' AND pg_get_partition_constraintdef(relid) IS NOT NULL
"""


def rebuild_all(connect: Callable[[str], Connection], *, is_upgraded: bool) -> None:
    """Rebuilds what is outdated in each database; blocks, for as long as that takes.

    Raises: DeclarationRefused if the rows break the new rules; psycopg.Error.
    """
    with connect("postgres") as connection:
        databases = json.loads(_value(connection, DATABASES))
    for database in databases:
        try:
            connection = connect(database)
        except psycopg.OperationalError as error:
            if "setlocale()" not in str(error):
                raise
            # This machine lacks its locale, so no client can connect either. `platform/sort_order.py` checks it later.
            continue
        try:
            with connection:
                rebuild(connection, is_upgraded=is_upgraded)
        except psycopg.errors.LockNotAvailable as error:
            if not (prepared := prepared_transactions.describe(connect)):
                raise
            raise DeclarationRefused(
                f"the rules for text have changed, and the indexes of the database {database} cannot be rebuilt. {prepared} "
                "End them as the superuser"
            ) from error


def rebuild(connection: Connection, *, is_upgraded: bool = False) -> None:
    """Like `rebuild_all`, for one database. The collations' versions are recorded last, so a failed attempt is repeated."""
    outdated = json.loads(_value(connection, OUTDATED))
    changed = json.loads(_value(connection, CHANGED) if is_upgraded else "{}")
    if not outdated["is_outdated"] and not is_upgraded:
        return
    indexes = sorted({*outdated["indexes"], *changed.get("indexes", ())})
    connection.execute("SET statement_timeout = 0")
    with _locked(connection, indexes) if len(indexes) <= _LOCKED_INDEXES_MAX else nullcontext():
        for column, owner, statement in changed.get("columns", ()):
            with _refusing(connection, f"the generated column {column}"):
                run_as(connection, owner, statement)
        for index in indexes:
            with _refusing(connection, f"the index {index}"):
                connection.execute(f"REINDEX INDEX {index}".encode())
        _check_partitions(connection, [*outdated["partitioned"], *changed.get("partitioned", ())])
        connection.execute(REFRESH_VERSIONS)


@contextmanager
def _locked(connection: Connection, indexes: list[str]) -> Generator[None]:
    """Makes sessions wait for all the tables, so that none uses an index whose turn has not come."""
    with connection.transaction():
        for (table,) in connection.execute(_TABLES, [indexes]).fetchall():
            connection.execute(f"LOCK TABLE ONLY {table}".encode())
        yield


@contextmanager
def _refusing(connection: Connection, what: str) -> Generator[None]:
    try:
        yield
    except psycopg.OperationalError:
        raise
    except psycopg.Error as error:
        # The error's detail has values of rows, and this text goes to logs and to the status.
        raise DeclarationRefused(
            f"the rules for text have changed, and {what} in the database {connection.info.dbname} cannot be rebuilt "
            f"({error.diag.message_primary}): correct its rows or drop it, as the superuser"
        ) from error


def _check_partitions(connection: Connection, partitioned: list[str]) -> None:
    """Queries miss a row that lies outside the bounds of its partition.

    A partial index counts such rows: unlike a query, it runs as the table's owner, and no policy hides a row from it.
    """
    for partition, bounds in connection.execute(_PARTITIONS, [partitioned]).fetchall():
        with connection.transaction(force_rollback=True):
            index = f"lakebase_{secrets.token_hex(8)}"
            connection.execute(f"CREATE INDEX {index} ON {partition} ((1)) WHERE NOT ({bounds})".encode())
            misplaced = _value(connection, f"SELECT reltuples::bigint FROM pg_class WHERE relname = '{index}'")
        if int(misplaced) > 0:
            raise DeclarationRefused(
                f"the rules for text have changed, and {misplaced} rows of {partition} in the database "
                f"{connection.info.dbname} now belong in another partition: move them there, as the superuser"
            )


def _value(connection: Connection, query: str) -> str:
    ((found,),) = connection.execute(query.encode()).fetchall()
    return str(found)
