"""Files of interrupted transactions: the command finds each of them, and removes no others."""

import os
import shutil
import signal
import threading
from collections.abc import Generator

import pytest

from lakebase_operator.postgres.connection import DeclarationFailed, ask
from lakebase_operator.postgres.inspect.orphans import Orphan, orphans
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup, number, value
from lakebase_testing.waiting import hold, wait_for

# One relation of each kind: a table with TOAST, indexes, a sequence, and an unlogged table.
RELATIONS = """
CREATE TABLE kept (id serial PRIMARY KEY, text text);
INSERT INTO kept (text) SELECT repeat(md5(n::text), 400) FROM generate_series(1, 500) AS n;
CREATE UNLOGGED TABLE unlogged AS SELECT * FROM kept;
CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM kept;
VACUUM FULL kept;
REINDEX TABLE kept;
"""
INTERRUPTED = "CREATE TABLE interrupted AS SELECT repeat(md5(n::text), 400) AS text FROM generate_series(1, 500) AS n"


@pytest.fixture(scope="module")
def server() -> Generator[StockServer]:
    """A stock server with relations of every kind in two databases."""
    server = StockServer.create(scratch("orphans"), base_backup(), settings={"max_prepared_transactions": "2"})
    server.start()
    try:
        with server.connect() as connection:
            connection.execute('CREATE DATABASE "an=other"')
        for database in ("postgres", "an=other"):
            with server.connect(database) as connection:
                for statement in RELATIONS.strip().split("\n"):
                    connection.execute(statement.encode())
        yield server
    finally:
        server.stop()
    shutil.rmtree(server.directory)


def found(server: StockServer, *, remove: bool = False, wait_seconds: int = 30) -> tuple[Orphan, ...]:
    """The orphaned files that the command lists. wait_seconds: replaces its limit for open transactions."""
    where = f"host=127.0.0.1 port={server.port} user=postgres"

    def ask_with_limit(database: str, statements: str) -> str:
        return ask(where, database, statements.replace("interval '30s'", f"interval '{wait_seconds}s'"))

    return orphans(ask_with_limit, remove=remove)


def interrupt(server: StockServer, database: str) -> None:
    """Kills the server in the middle of a transaction that has created a table, and starts it again."""
    connection = server.connect(database)
    connection.execute("BEGIN")
    connection.execute(INTERRUPTED)
    # The checkpoint writes the table's file, so it exists when PostgreSQL recovers.
    connection.execute("CHECKPOINT")
    os.kill(server.process.pid, signal.SIGQUIT)
    server.process.wait_end()
    connection.close()
    server.start()


def check_kept(server: StockServer, database: str) -> None:
    """Asserts that every relation can be read, and that its index covers all rows."""
    with server.connect(database) as connection:
        connection.execute("CREATE EXTENSION IF NOT EXISTS amcheck")
        assert number(connection, "SELECT sum(length(text)) FROM kept") == 500 * 400 * 32
        assert number(connection, "SELECT * FROM counted") == 500
        connection.execute("SELECT bt_index_check('kept_pkey', true)")


@pytest.mark.promise("The command orphans removes the files of interrupted transactions, and no others")
def test_what_an_interrupted_transaction_left_is_removed_and_nothing_else(server: StockServer) -> None:
    """The command removes the orphaned table, its TOAST table and the TOAST index in every database."""
    assert found(server) == ()
    for database in ("postgres", "an=other"):
        interrupt(server, database)

    left = found(server)
    removed = found(server, remove=True)

    assert {orphan.database for orphan in left} == {"postgres", "an=other"}
    assert removed == left
    assert found(server) == ()
    for database in ("postgres", "an=other"):
        check_kept(server, database)
        with server.connect(database) as connection:
            assert value(connection, "SELECT count(*) FROM pg_namespace WHERE nspname = 'lakebase_orphans'") == 0


@pytest.mark.promise("The command orphans removes the files of interrupted transactions, and no others")
def test_files_of_a_running_transaction_are_waited_for(server: StockServer) -> None:
    """The command cannot see the new table of an open transaction: its file looks like an orphaned one."""
    with server.connect() as writer:
        writer.execute("BEGIN")
        writer.execute("CREATE TABLE fresh AS SELECT generate_series(1, 1000) AS n")
        results: list[tuple[Orphan, ...]] = []
        looking = threading.Thread(target=lambda: results.append(found(server, remove=True)))
        looking.start()
        with server.connect() as other:
            query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
            wait_for("the command to wait for the transaction", lambda: number(other, query) == 1)
        hold(0.3)
        assert results == []

        writer.execute("COMMIT")
        looking.join()

        assert results == [()]
        assert number(writer, "SELECT count(*) FROM fresh") == 1000


@pytest.mark.promise("The command orphans removes the files of interrupted transactions, and no others")
def test_a_prepared_transaction_is_named(server: StockServer) -> None:
    """A prepared transaction may stay for days, and its files are not orphaned."""
    with server.connect() as writer:
        writer.execute("BEGIN")
        writer.execute("CREATE TABLE prepared AS SELECT 1")
        writer.execute("PREPARE TRANSACTION 'it''s mine'")

        with pytest.raises(DeclarationFailed, match="end them by ROLLBACK PREPARED 'it''s mine'"):
            found(server, remove=True, wait_seconds=1)

        writer.execute("COMMIT PREPARED 'it''s mine'")
        assert found(server) == ()
        assert number(writer, "SELECT count(*) FROM prepared") == 1
