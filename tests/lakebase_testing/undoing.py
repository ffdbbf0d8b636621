"""A lakebase and its sessions, for the tests of `revert` and `recover`."""

import time
from collections.abc import Generator
from contextlib import contextmanager

import psycopg
from psycopg import Connection

from lakebase_operator import naming
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

ROLES = "FROM pg_roles WHERE rolname ~ '^lakebase_undo'"
WAITS = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)"
PARAMETERS = {"max_prepared_transactions": "1", "wal_level": "logical"}
# `guard` fails in a session that a superuser has opened, whatever its role is now. Being immutable, it runs in the planner.
GUARD = """
CREATE FUNCTION guard() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
  IF (SELECT rolsuper FROM pg_roles r JOIN pg_stat_activity ON usesysid = r.oid WHERE pid = pg_backend_pid())
    OR pg_has_role(session_user, 'pg_read_all_data', 'MEMBER') THEN
    RAISE 'the function of an owner runs with the rights of %', session_user;
  END IF;
  RETURN 0;
END $$
"""


@contextmanager
def tidy_lakebase() -> Generator[LocalLakebase]:
    """Yields a lakebase. At the end, every command must have deleted its roles, and its branches but for previews."""
    with LocalLakebase(parameters=PARAMETERS) as lakebase:
        yield lakebase
        with superuser(lakebase) as connection:
            assert rows(connection, f"SELECT rolname {ROLES}") == []
        delete_previews(lakebase)
        wait_for("the branches to be removed", lambda: not past_branches(lakebase), 120)


@contextmanager
def empty_application(lakebase: LocalLakebase) -> Generator[Connection]:
    """Yields the application's session, with an empty schema `public`."""
    with superuser(lakebase) as connection:
        connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION pg_database_owner")
    with lakebase.connect() as connection:
        yield connection
    delete_previews(lakebase)


def delete_previews(lakebase: LocalLakebase) -> list[str]:
    """Deletes the branches that previews have kept, and returns their names. Each must be about to expire by itself."""
    branches, names = LocalTarget(lakebase.directory).branches, list[str]()
    for name in past_branches(lakebase):
        if (found := branches.find(name)) and naming.ANNOTATION_PREVIEW in found.annotations:
            expires_after_ms = branches.read(name).spec.expires_after
            assert expires_after_ms is not None
            assert found.created_ms + expires_after_ms <= (time.time() + 15 * 60) * 1000
            branches.mark_deleted(name)
            names.append(name)
    return names


def past_branches(lakebase: LocalLakebase) -> list[str]:
    """Returns the names of the temporary branches that the operator has not removed yet."""
    return [path.name for path in lakebase.directory.root.glob("branches/past-*")]


def superuser(lakebase: LocalLakebase, database: str = "app") -> Connection:
    """Connects to the present primary."""
    return psycopg.connect(
        superuser_dsn(lakebase.directory, lakebase.wait_ready().primary), dbname=database, autocommit=True
    )


def commit(connection: Connection, *statements: str) -> str:
    """Returns the id of the transaction that has run the statements."""
    with connection.transaction():
        for statement in statements:
            connection.execute(statement.encode())
        return str(value(connection, "SELECT pg_current_xact_id()::text"))


def stored(lakebase: LocalLakebase) -> LocalLakebase:
    """Returns the lakebase once its page server has all commits: commands wait only 2 s for that."""
    lakebase.wait_page_server(lakebase.status().serving_shards[0].shard, after_generation=0)
    return lakebase


def rows(connection: Connection, query: str) -> list[tuple[object, ...]]:
    """Returns all rows."""
    return connection.execute(query.encode()).fetchall()
