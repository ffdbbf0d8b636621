"""`recover`, and `revert` of random mistakes, on one lakebase. Stock PostgreSQL says what the result must be."""

from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

import psycopg
import pytest
from psycopg import Connection

import lakebase as api
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.platform.local.branches import read_branch
from lakebase_testing import mistakes
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalBranch, LocalLakebase
from lakebase_testing.postgres import StockServer, base_backup, number, value
from lakebase_testing.undoing import (
    GUARD,
    ROLES,
    WAITS,
    commit,
    empty_application,
    past_branches,
    rows,
    stored,
    superuser,
    tidy_lakebase,
)
from lakebase_testing.waiting import wait_for


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """The lakebase of all tests in this file."""
    with tidy_lakebase() as lakebase:
        yield lakebase


@pytest.fixture
def app(lakebase: LocalLakebase) -> Iterator[Connection]:
    """The application's session, with an empty schema `public`."""
    with empty_application(lakebase) as connection:
        yield connection


def kill_while_it_copies(lakebase: LocalLakebase, app: Connection, xid: str, table: str) -> None:
    """Kills a `recover` whose check waits for the advisory lock 7, and judges what it leaves. Then its role's time is up."""
    wait_for("earlier branches to be removed", lambda: not past_branches(lakebase), 120)
    app.execute("SELECT pg_advisory_lock(7)")
    with lakebase.spawn("recover", "--table", table, "--before", xid) as command:
        wait_for("the copy to wait for the lock", lambda: command.poll() is not None or value(app, WAITS), 300)
        assert command.poll() is None, command.communicate()
        command.kill()
    app.execute("SELECT pg_advisory_unlock(7)")
    sessions = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'lakebase undo'"
    wait_for("its sessions to end", lambda: number(app, sessions) == 0)

    assert not value(app, f"SELECT has_schema_privilege('recovered_{xid}', 'CREATE')")
    assert rows(app, f"SELECT relname FROM pg_class WHERE relnamespace = 'recovered_{xid}'::regnamespace") == []
    (name,) = past_branches(lakebase)
    assert read_branch(lakebase.directory.of_branch(name)).manifest.spec.expires_after == 6 * 3_600_000
    ((role, can_log_in, expires),) = rows(app, f"SELECT rolname, rolcanlogin, rolvaliduntil < now() + '10 min' {ROLES}")
    assert (can_log_in, expires) == (False, True)

    with superuser(lakebase) as connection:
        commit(connection, f"ALTER ROLE {role} VALID UNTIL 'yesterday'")
    lakebase.command("branch", "--name", name, "--delete")


def test_dropped_table_comes_back_with_its_indexes_and_constraints(lakebase: LocalLakebase, app: Connection) -> None:
    """Its checks run as its owner, and default privileges give nobody else access. It drops the role of a killed run.

    Regression: a killed run left the owner CREATE on the schema.
    """
    commit(
        app,
        GUARD,
        """
        CREATE FUNCTION is_app() RETURNS bool LANGUAGE sql
          AS $$ SELECT pg_advisory_xact_lock_shared(7); SELECT current_user = 'app' $$;
        CREATE TABLE payers (id int PRIMARY KEY); INSERT INTO payers VALUES (1);
        CREATE TABLE "In'voices" (id serial PRIMARY KEY, payer int REFERENCES payers, total int CHECK (total > 0 AND is_app()),
          tax int GENERATED ALWAYS AS (total / 5) STORED) PARTITION BY HASH (id);
        CREATE TABLE all_invoices PARTITION OF "In'voices" FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        CREATE INDEX by_total ON "In'voices" ((total + guard()));
        INSERT INTO "In'voices" (payer, total) SELECT 1, generate_series(1, 100);
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SEQUENCES TO PUBLIC
        """,
    )
    xid = commit(app, 'DROP TABLE "In\'voices"')
    copy = f'recovered_{xid}."In\'voices"'

    kill_while_it_copies(stored(lakebase), app, xid, '"In\'voices"')
    told = lakebase.command("recover", "--table", '"In\'voices"', "--before", xid).stdout

    commit(app, *(f"ALTER DEFAULT PRIVILEGES REVOKE ALL ON {kind} FROM PUBLIC" for kind in ("TABLES", "SEQUENCES")))
    assert told == f'{copy} has the 100 rows of public."In\'voices". Its owner is app, and it has no grants.\n'
    assert rows(app, f"INSERT INTO {copy} (total) VALUES (50) RETURNING id > 100, tax") == [(True, 10)]
    oid = number(app, f"SELECT $${copy}$$::regclass::oid")
    kinds = f"SELECT contype::text FROM pg_constraint WHERE conrelid = {oid} AND contype <> 'n' ORDER BY 1"
    assert rows(app, kinds) == [("c",), ("f",), ("p",)]
    assert number(app, f"SELECT count(*) FROM pg_index WHERE indrelid = {oid} AND indisvalid") == 2
    assert not value(app, f"SELECT has_table_privilege('public', {oid}, 'SELECT')")
    assert not value(app, f"SELECT has_sequence_privilege('public', pg_get_serial_sequence($${copy}$$, 'id'), 'USAGE')")
    assert not value(app, f"SELECT has_schema_privilege('recovered_{xid}', 'CREATE')")
    assert rows(app, f"SELECT rolname {ROLES}") == []


def test_dropped_database_comes_back_under_a_new_name(lakebase: LocalLakebase) -> None:
    """From Python. A check sees that only superusers could connect while the rows were loaded."""
    with superuser(lakebase) as connection:
        connection.execute("CREATE DATABASE shop STRATEGY file_copy CONNECTION LIMIT 7")
        with superuser(lakebase, "shop") as shop:
            commit(
                shop,
                "CREATE FUNCTION is_closed() RETURNS bool RETURN "
                "(SELECT datname = 'shop' OR datconnlimit = 0 FROM pg_database WHERE datname = current_database())",
                "CREATE TABLE t (n int CHECK (is_closed())); INSERT INTO t VALUES (7)",
            )
        moment = str(value(connection, "SELECT pg_current_wal_insert_lsn()::text"))
        connection.execute("DROP DATABASE shop")

    refusal = lakebase.command("recover", "--database", "shop", "--at", moment, check=False).stderr
    name = api.local(stored(lakebase).directory.root).recover(database="shop", at=moment, trust_owners=True)

    assert "--trust-owners" in refusal
    assert name.startswith("shop_recovered_")
    with superuser(lakebase, name) as copy:
        assert rows(copy, "TABLE t") == [(7,)]
        assert number(copy, "SELECT datconnlimit FROM pg_database WHERE datname = current_database()") == 7


@contextmanager
def stock_server() -> Generator[Connection]:
    """Yields a session with an ordinary PostgreSQL."""
    server = StockServer.create(scratch("judge"), base_backup())
    server.start()
    try:
        with server.connect() as connection:
            yield connection
    finally:
        server.stop()


def revert_and_count_reads(lakebase: LocalLakebase, holder: Connection, xid: str, table: str) -> int:
    """Reverts a mistake in the shop. Returns how many blocks of a table the search has read in its branches."""
    file, declared = number(holder, f"SELECT pg_relation_filenode('{table}')"), LocalTarget(lakebase.directory).branches
    buffers = f"SELECT count(*) FROM pg_buffercache WHERE relfilenode = {file} AND relforknumber = 0"
    # The lock holds the command after its search, while the branches still run.
    holder.execute("BEGIN; LOCK customers IN SHARE MODE")
    with lakebase.spawn("revert", xid, "--apply") as command:
        try:
            wait_for("the revert to wait for the lock", lambda: command.poll() is not None or value(holder, WAITS), 300)
            assert command.poll() is None, command.communicate()
            counts: list[int] = []
            for name in filter(declared.find, past_branches(lakebase)):
                with psycopg.connect(LocalBranch(lakebase, name).superuser("postgres")) as branch:
                    branch.execute("CREATE EXTENSION pg_buffercache")
                    counts.append(number(branch, buffers))
        finally:
            holder.execute("ROLLBACK")
        _, errors = command.communicate()
    assert command.returncode == 0, errors
    assert len(counts) == 2
    return max(counts)


@pytest.mark.promise("A revert takes back one transaction, and keeps all others")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 12))])
def test_revert_leaves_what_stock_postgresql_has_without_the_mistake(
    lakebase: LocalLakebase, app: Connection, seed: int
) -> None:
    """Other transactions run before, across and after the mistake's commit. Even seeds have a failover, and a rewrite.

    Every third mistake is a prepared transaction. One table belongs to the application as pg_database_owner.
    For two seeds in four, a table that nobody changes has so many unvacuumed blocks that the search goes through the WAL, and
    reads none of them. Otherwise the table is small, and the search by the visibility map reads it whole.
    """
    random, is_by_wal = Random(seed), seed % 4 < 2
    changed, deleted, across, aborted, *others = random.sample(range(mistakes.CUSTOMERS), mistakes.CUSTOMERS)
    earlier = [mistakes.SHOP, *mistakes.statements(random, changed)[:4]]
    wrong, open_ones = mistakes.mistake(random, changed, deleted), mistakes.statements(random, across)
    beside = [mistakes.statements(random, customer) for customer in others[:3]]
    later = [*mistakes.statements(random, others[3]), "INSERT INTO staging OVERRIDING SYSTEM VALUE VALUES (99)"]

    def write(statements: list[str]) -> None:
        with lakebase.connect() as connection:
            for statement in statements:
                commit(connection, statement)

    write([mistakes.wide_table("bystander", 2500 if is_by_wal else 10)])
    write([*earlier, "ALTER TABLE events_early OWNER TO pg_database_owner"])
    # Blocks become all-visible, so that the search leaves some out.
    app.execute("VACUUM (FREEZE) customers, orders, items, events, audit, tags, notes, old_notes")
    with superuser(lakebase) as connection:
        # The WAL is read back to such a record, which PostgreSQL itself writes only every 15 s.
        connection.execute("SELECT pg_log_standby_snapshot()")
    with ThreadPoolExecutor() as threads, lakebase.connect() as slow, lakebase.connect() as failing:
        failing.execute("; ".join(["BEGIN", *mistakes.statements(random, aborted)]).encode())
        writers = [threads.submit(write, statements) for statements in beside]
        app.execute("; ".join(["BEGIN", *wrong[:6]]).encode())
        slow.execute("; ".join(["BEGIN", *open_ones]).encode())
        app.execute("; ".join(wrong[6:]).encode())
        xid = str(value(app, "SELECT pg_current_xact_id()::text"))
        for end in ("COMMIT",) if seed % 3 else ("PREPARE TRANSACTION 'wrong'", "COMMIT PREPARED 'wrong'"):
            app.execute(end)
        slow.execute("COMMIT")
        failing.execute("ROLLBACK")
        for writer in writers:
            writer.result()
    if seed % 2 == 0:
        app.execute("VACUUM FULL orders, tags, events")
        lakebase.command("failover", "--force")
    write(later)
    with stock_server() as judge:
        for statement in (*earlier, *open_ones, *(each for some in beside for each in some), *later):
            commit(judge, statement)
        expected = mistakes.contents(judge)
    with lakebase.connect() as connection:
        assert mistakes.contents(connection) != expected

        reads = revert_and_count_reads(stored(lakebase), connection, xid, "bystander")

        assert mistakes.contents(connection) == expected
        assert reads == (0 if is_by_wal else 10)
