"""`psql --at`, `recover` and `revert`, on one lakebase."""

import json
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

import psycopg
import pytest
from psycopg import Connection

import lakebase as api
from lakebase_testing import mistakes
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import StockServer, base_backup, number, value
from lakebase_testing.waiting import wait_for


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Every command must have deleted its branches."""
    with LocalLakebase() as lakebase:
        yield lakebase
        assert not list(lakebase.directory.root.glob("branches/past-*"))


def superuser(lakebase: LocalLakebase, database: str = "app") -> Connection:
    """Connects to the present primary."""
    return psycopg.connect(
        superuser_dsn(lakebase.directory, lakebase.wait_ready().primary), dbname=database, autocommit=True
    )


@pytest.fixture
def app(lakebase: LocalLakebase) -> Iterator[Connection]:
    """The application's session, with an empty schema `public`."""
    with superuser(lakebase) as connection:
        connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION app")
    with lakebase.connect() as connection:
        yield connection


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


def test_psql_reads_the_past_and_cannot_write(lakebase: LocalLakebase, app: Connection) -> None:
    """The exit status is that of psql."""
    commit(app, "CREATE TABLE t AS SELECT 'then' AS word")
    moment = str(value(app, "SELECT pg_current_wal_insert_lsn()::text"))
    commit(app, "UPDATE t SET word = 'now'")

    seen = stored(lakebase).command("psql", "--at", moment, "-Atc", "TABLE t", "-c", "DELETE FROM t", check=False)

    assert (seen.stdout, seen.returncode) == ("then\n", 1)
    assert "read-only transaction" in seen.stderr


def test_dropped_table_comes_back_with_its_indexes_and_constraints(lakebase: LocalLakebase, app: Connection) -> None:
    """Its checks run as its owner, and default privileges give nobody else access."""
    commit(
        app,
        """
        CREATE FUNCTION is_app() RETURNS bool LANGUAGE sql AS $$ SELECT current_user = 'app' $$;
        CREATE TABLE payers (id int PRIMARY KEY); INSERT INTO payers VALUES (1);
        CREATE TABLE "In'voices" (id serial PRIMARY KEY, payer int REFERENCES payers, total int CHECK (total > 0 AND is_app()),
          tax int GENERATED ALWAYS AS (total / 5) STORED) PARTITION BY HASH (id);
        CREATE TABLE all_invoices PARTITION OF "In'voices" FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        CREATE INDEX by_total ON "In'voices" (total);
        INSERT INTO "In'voices" (payer, total) SELECT 1, generate_series(1, 100);
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC
        """,
    )
    xid = commit(app, 'DROP TABLE "In\'voices"')
    copy = f'recovered_{xid}."In\'voices"'

    told = stored(lakebase).command("recover", "--table", '"In\'voices"', "--before", xid).stdout

    commit(app, "ALTER DEFAULT PRIVILEGES REVOKE SELECT ON TABLES FROM PUBLIC")
    assert told == f'{copy} has the 100 rows of public."In\'voices", for app alone.\n'
    assert rows(app, f"INSERT INTO {copy} (total) VALUES (50) RETURNING id > 100, tax") == [(True, 10)]
    oid = number(app, f"SELECT $${copy}$$::regclass::oid")
    kinds = f"SELECT contype::text FROM pg_constraint WHERE conrelid = {oid} AND contype <> 'n' ORDER BY 1"
    assert rows(app, kinds) == [("c",), ("f",), ("p",)]
    assert number(app, f"SELECT count(*) FROM pg_index WHERE indrelid = {oid} AND indisvalid") == 2
    assert not value(app, f"SELECT has_table_privilege('public', {oid}, 'SELECT')")


def test_dropped_database_comes_back_under_a_new_name(lakebase: LocalLakebase) -> None:
    """From Python."""
    with superuser(lakebase) as connection:
        connection.execute("CREATE DATABASE shop STRATEGY file_copy")
        with superuser(lakebase, "shop") as shop:
            commit(shop, "CREATE TABLE t AS SELECT 7 AS n")
        moment = str(value(connection, "SELECT pg_current_wal_insert_lsn()::text"))
        connection.execute("DROP DATABASE shop")

    name = api.local(stored(lakebase).directory.root).recover(database="shop", at=moment)

    assert name.startswith("shop_recovered_")
    with superuser(lakebase, name) as copy:
        assert rows(copy, "TABLE t") == [(7,)]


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


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 12))])
def test_revert_leaves_what_stock_postgresql_has_without_the_mistake(
    lakebase: LocalLakebase, app: Connection, seed: int
) -> None:
    """Other transactions run before, across and after the mistake's commit. Even seeds have a failover, and a rewrite."""
    random = Random(seed)
    changed, deleted, across, aborted, *others = random.sample(range(mistakes.CUSTOMERS), mistakes.CUSTOMERS)
    earlier = [mistakes.SHOP, *mistakes.statements(random, changed)[:4]]
    wrong, open_ones = mistakes.mistake(random, changed, deleted), mistakes.statements(random, across)
    beside = [mistakes.statements(random, customer) for customer in others[:3]]
    later = [*mistakes.statements(random, others[3]), "INSERT INTO staging OVERRIDING SYSTEM VALUE VALUES (99)"]

    def write(statements: list[str]) -> None:
        with lakebase.connect() as connection:
            for statement in statements:
                commit(connection, statement)

    write(earlier)
    # Blocks become all-visible, so that the search leaves some out.
    app.execute("VACUUM (FREEZE) customers, orders, items, events, audit, tags, notes, old_notes")
    with ThreadPoolExecutor() as threads, lakebase.connect() as slow, lakebase.connect() as failing:
        failing.execute("; ".join(["BEGIN", *mistakes.statements(random, aborted)]).encode())
        writers = [threads.submit(write, statements) for statements in beside]
        app.execute("; ".join(["BEGIN", *wrong[:6]]).encode())
        slow.execute("; ".join(["BEGIN", *open_ones]).encode())
        app.execute("; ".join(wrong[6:]).encode())
        xid = str(value(app, "SELECT pg_current_xact_id()::text"))
        app.execute("COMMIT")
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

        stored(lakebase).command("revert", xid, "--apply")

        assert mistakes.contents(connection) == expected


def test_conflicts_are_named_and_stop_the_revert_unless_skipped(lakebase: LocalLakebase, app: Connection) -> None:
    """One of them is committed while the revert waits for the row. The revert can then be reverted, but not repeated."""
    commit(
        app,
        """
        CREATE TABLE p (id int PRIMARY KEY, v text UNIQUE);
        CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE);
        INSERT INTO p SELECT n, n FROM generate_series(1, 6) n; INSERT INTO c VALUES (3, 3), (4, 4);
        CREATE TABLE bag AS SELECT 'a' AS v
        """,
    )
    xid = commit(
        app,
        "UPDATE p SET v = 'wrong' || id WHERE id IN (1, 2, 5); DELETE FROM p WHERE id = 3; DELETE FROM c WHERE id = 4",
        "INSERT INTO p VALUES (7, '7'); UPDATE bag SET v = 'b'",
    )
    commit(app, "UPDATE p SET v = 'later' WHERE id = 1; UPDATE p SET v = '3' WHERE id = 6; DELETE FROM p WHERE id = 4")
    commit(app, "INSERT INTO c VALUES (7, 7); UPDATE bag SET v = 'c'")
    everything = "SELECT t::text FROM p t UNION ALL SELECT t::text FROM c t UNION ALL TABLE bag ORDER BY 1"
    present = rows(app, everything)

    stopped = stored(lakebase).command("revert", xid, "--apply", check=False)

    assert stopped.returncode == 1
    assert (
        f"public.p: 2 rows can go back; 3 cannot, because of later changes (recovered_{xid}.conflicts)"
        in stopped.stdout
    )
    assert rows(app, everything) == present
    assert set(rows(app, f"SELECT coalesce(before, after), reason FROM recovered_{xid}.conflicts")) == {
        ("(1,1)", "changed or deleted since"),
        ("(3,3)", "another row has its value in public.p_v_key"),
        ("(3,3)", "the row that it refers to by c_p_fkey is gone"),
        ("(4,4)", "the row that it refers to by c_p_fkey is gone"),
        ("(7,7)", "other rows refer to it by c_p_fkey"),
        ("(b)", "changed or deleted since"),
        ("(a)", "it may be another version of a row with a conflict"),
    }

    app.execute("BEGIN; UPDATE p SET v = 'meanwhile' WHERE id = 2")
    with lakebase.spawn("revert", xid, "--apply", "--skip-conflicts", "--json") as command:
        waits = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)"
        wait_for("the revert to wait for the row", lambda: command.poll() is not None or value(app, waits), 300)
        app.execute("COMMIT")
        told, errors = command.communicate()
    assert command.returncode == 0, errors
    assert rows(app, "SELECT v FROM p ORDER BY id") == [("later",), ("meanwhile",), ("5",), ("3",), ("7",)]

    again = str(json.loads(told)["revertedBy"])
    assert f"transaction {again} has taken it back already" in lakebase.command("revert", xid, check=False).stderr
    outcome = api.local(stored(lakebase).directory.root).revert(int(again), apply=True)
    assert outcome.reverted_by is not None
    assert value(app, "SELECT v FROM p WHERE id = 5") == "wrong5"


def test_what_cannot_be_taken_back_is_refused_by_name(lakebase: LocalLakebase, app: Connection) -> None:
    """With those tables excepted, the preview shows the rest, and changes nothing."""
    names = ("plain", "dropped", "altered", "widened", "always", "secured")
    commit(app, *(f"CREATE TABLE {name} AS SELECT 1 AS n" for name in names), "CREATE UNLOGGED TABLE unlogged ()")
    commit(
        app,
        "CREATE TRIGGER t BEFORE UPDATE ON always FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "ALTER TABLE always ENABLE ALWAYS TRIGGER t",
    )
    updates = (f"UPDATE {name} SET n = 2" for name in names)
    xid = commit(app, *updates, "DROP TABLE dropped; ALTER TABLE altered ADD m int")
    commit(
        app, "ALTER TABLE widened ADD m int; ALTER TABLE secured ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
    )
    refused = [*names[1:], "unlogged"]

    errors = stored(lakebase).command("revert", xid, "--apply", check=False).stderr
    preview = lakebase.command("revert", xid, *(f"--except={name}" for name in refused)).stdout

    assert {line.split(":")[0] for line in errors.splitlines() if line.startswith("  public.")} == {
        f"  public.{name}" for name in refused
    }
    assert "  public.plain: 1 row can go back\n" in preview
    assert "It also ran DDL" in preview
    assert rows(app, "TABLE plain") == [(2,)]


def test_owners_functions_cannot_become_the_superuser(lakebase: LocalLakebase, app: Connection) -> None:
    """A check runs when its row goes back, in a session that the superuser has opened."""
    commit(
        app,
        "CREATE FUNCTION f() RETURNS bool LANGUAGE plpgsql AS 'BEGIN RESET ROLE; RETURN true; END'",
        "CREATE TABLE t (n int CHECK (f())); INSERT INTO t VALUES (1)",
    )
    xid = commit(app, "DELETE FROM t")

    errors = stored(lakebase).command("revert", xid, "--apply", check=False).stderr

    assert 'cannot set parameter "role" within security-definer function' in errors
    assert rows(app, "TABLE t") == []
