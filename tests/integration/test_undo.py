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
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.verbs.history import search
from lakebase_operator.cli.verbs.past_wal import PastWal
from lakebase_operator.cli.verbs.undo.written import blocks_in_log
from lakebase_operator.platform.history.xid_and_restore_point import find_commit
from lakebase_testing import mistakes
from lakebase_testing.environment import environment, scratch
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import StockServer, base_backup, number, value
from lakebase_testing.waiting import wait_for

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


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Every command must have deleted its branches and its roles."""
    cron = {"shared_preload_libraries": "pg_cron", "cron.database_name": "app"} if has_pg_cron() else {}
    with LocalLakebase(parameters={**cron, "max_prepared_transactions": "1"}) as lakebase:
        yield lakebase
        with superuser(lakebase) as connection:
            assert rows(connection, "SELECT rolname FROM pg_roles WHERE rolname ~ '^lakebase_undo'") == []
        wait_for("the branches to be removed", lambda: not list(lakebase.directory.root.glob("branches/past-*")), 120)


def has_pg_cron() -> bool:
    """Set-up adds it only to the PostgreSQL that it unpacks."""
    return (environment().postgres_bin.resolve().parent / "lib" / "pg_cron.so").exists()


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
        GUARD,
        """
        CREATE FUNCTION is_app() RETURNS bool LANGUAGE sql AS $$ SELECT current_user = 'app' $$;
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

    told = stored(lakebase).command("recover", "--table", '"In\'voices"', "--before", xid).stdout

    commit(app, *(f"ALTER DEFAULT PRIVILEGES REVOKE ALL ON {kind} FROM PUBLIC" for kind in ("TABLES", "SEQUENCES")))
    assert told == f'{copy} has the 100 rows of public."In\'voices", for app alone.\n'
    assert rows(app, f"INSERT INTO {copy} (total) VALUES (50) RETURNING id > 100, tax") == [(True, 10)]
    oid = number(app, f"SELECT $${copy}$$::regclass::oid")
    kinds = f"SELECT contype::text FROM pg_constraint WHERE conrelid = {oid} AND contype <> 'n' ORDER BY 1"
    assert rows(app, kinds) == [("c",), ("f",), ("p",)]
    assert number(app, f"SELECT count(*) FROM pg_index WHERE indrelid = {oid} AND indisvalid") == 2
    assert not value(app, f"SELECT has_table_privilege('public', {oid}, 'SELECT')")
    assert not value(app, f"SELECT has_sequence_privilege('public', pg_get_serial_sequence($${copy}$$, 'id'), 'USAGE')")
    assert not value(app, f"SELECT has_schema_privilege('recovered_{xid}', 'CREATE')")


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
    """One of them is committed while the revert waits for the row. A second run does the rest, and can be reverted in turn."""
    commit(
        app,
        """
        CREATE TABLE p (id int PRIMARY KEY, v text UNIQUE);
        CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE);
        INSERT INTO p SELECT n, n FROM generate_series(1, 6) n; INSERT INTO c VALUES (3, 3), (4, 4);
        CREATE TABLE q (id int PRIMARY KEY); CREATE TABLE d (q int REFERENCES q);
        CREATE TABLE bag AS SELECT 'a' AS v;
        CREATE TABLE shifted (id int PRIMARY KEY DEFERRABLE, v text); INSERT INTO shifted VALUES (1, 'A'), (2, 'B'), (3, 'C');
        CREATE TABLE swapped (LIKE shifted INCLUDING ALL); INSERT INTO swapped TABLE shifted
        """,
    )
    xid = commit(
        app,
        "UPDATE p SET v = 'wrong' || id WHERE id IN (1, 2, 5); DELETE FROM p WHERE id = 3; DELETE FROM c WHERE id = 4",
        "INSERT INTO q VALUES (7); UPDATE bag SET v = 'b'",
        "UPDATE shifted SET id = id + 1; UPDATE swapped SET id = 3 - id WHERE id < 3; UPDATE swapped SET v = 'x' WHERE id = 3",
    )
    commit(app, "UPDATE p SET v = 'later' WHERE id = 1; UPDATE p SET v = '3' WHERE id = 6; DELETE FROM p WHERE id = 4")
    commit(app, "INSERT INTO d VALUES (7); UPDATE bag SET v = 'c'")
    commit(app, "UPDATE shifted SET v = 'A2' WHERE id = 2; UPDATE swapped SET v = 'A2' WHERE id = 2")
    everything = "SELECT t::text FROM p t UNION ALL SELECT t::text FROM c t UNION ALL TABLE bag ORDER BY 1"
    present = rows(app, everything)

    stopped = stored(lakebase).command("revert", xid, "--apply", check=False)

    assert stopped.returncode == 1
    assert (
        f"public.p: 2 rows can go back; 2 cannot, because of later changes (recovered_{xid}.conflicts)"
        in stopped.stdout
    )
    assert rows(app, everything) == present
    assert set(rows(app, f"SELECT coalesce(before, after), reason FROM recovered_{xid}.conflicts")) == {
        ("(1,1)", "changed or deleted since"),
        ("(3,3)", "another row has its value in public.p_v_key"),
        ("(3,3)", "the row that it refers to by c_p_fkey is gone"),
        ("(4,4)", "the row that it refers to by c_p_fkey is gone"),
        ("(7)", "other rows refer to it by d_q_fkey"),
        ("(b)", "changed or deleted since"),
        ("(2,B)", "changed or deleted since"),
        *((row, "it may be another version of a row with a conflict") for row in ("(a)", "(1,A)", "(3,C)", "(4,C)")),
    }

    app.execute("BEGIN; UPDATE p SET v = 'meanwhile' WHERE id = 2")
    with lakebase.spawn("revert", xid, "--apply", "--skip-conflicts", "--json") as command:
        waits = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)"
        wait_for("the revert to wait for the row", lambda: command.poll() is not None or value(app, waits), 300)
        app.execute("COMMIT")
        told, errors = command.communicate()
    assert command.returncode == 0, errors
    assert rows(app, "SELECT v FROM p ORDER BY id") == [("later",), ("meanwhile",), ("5",), ("3",)]
    assert rows(app, "TABLE shifted ORDER BY id") == [(2, "A2"), (3, "B"), (4, "C")]
    assert rows(app, "TABLE swapped ORDER BY id") == [(1, "B"), (2, "A2"), (3, "C")]

    commit(app, "UPDATE shifted SET v = 'A' WHERE id = 2")
    rest = lakebase.command("revert", xid, "--apply", "--skip-conflicts", "--json")
    assert f"transaction {json.loads(told)['revertedBy']} has taken back a part already" in rest.stderr
    assert rows(app, "TABLE shifted ORDER BY id") == [(1, "A"), (2, "B"), (3, "C")]
    assert rows(
        app, f"SELECT before FROM recovered_{xid}.conflicts WHERE table_name = 'public.swapped' ORDER BY 1"
    ) == [
        ("(1,A)",),
        ("(2,B)",),
    ]

    outcome = api.local(stored(lakebase).directory.root).revert(json.loads(rest.stdout)["revertedBy"], apply=True)
    assert outcome.reverted_by is not None
    assert rows(app, "TABLE shifted ORDER BY id") == [(2, "A"), (3, "B"), (4, "C")]


def test_what_cannot_be_taken_back_is_refused_by_name(lakebase: LocalLakebase, app: Connection) -> None:
    """With those tables excepted, the preview shows the rest, and changes nothing."""
    names = ("plain", "dropped", "altered", "renewed", "widened", "always", "secured")
    commit(app, *(f"CREATE TABLE {name} AS SELECT 1 AS n" for name in names), "CREATE UNLOGGED TABLE unlogged ()")
    commit(
        app,
        "CREATE TRIGGER t BEFORE UPDATE ON always FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "ALTER TABLE always ENABLE ALWAYS TRIGGER t",
    )
    updates = (f"UPDATE {name} SET n = 2" for name in names)
    xid = commit(
        app, *updates, "DROP TABLE dropped; ALTER TABLE altered ADD m int; ALTER TABLE renewed DROP n, ADD n int"
    )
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


def test_owners_functions_never_run_with_more_rights(lakebase: LocalLakebase, app: Connection) -> None:
    """Regression: they ran in the superuser's sessions, in the planner and at COMMIT, and an owner's `=` was picked by name.

    They could also turn a name into statements by changing the quoting, and their owner could log in to the branches.
    """
    commit(
        app,
        GUARD,
        """
        CREATE TYPE mood AS ENUM ('a', 'b'); CREATE DOMAIN feeling AS mood CHECK (guard() = 0);
        CREATE EXTENSION citext; CREATE DOMAIN word AS citext;
        CREATE FUNCTION never(word, word) RETURNS bool RETURN false;
        CREATE OPERATOR = (LEFTARG = word, RIGHTARG = word, FUNCTION = never);
        CREATE TABLE seen (who name);
        CREATE FUNCTION at_commit() RETURNS int LANGUAGE plpgsql
          AS 'BEGIN INSERT INTO public.seen VALUES (session_user); RETURN 0; END';
        CREATE FUNCTION holds_cursor() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
          IF session_user <> 'app' AND NOT EXISTS (SELECT FROM pg_cursors WHERE name = 'held') THEN
            EXECUTE 'DECLARE held CURSOR WITH HOLD FOR SELECT public.at_commit()';
          END IF;
          RETURN true;
        END $$;
        CREATE FUNCTION changes_quoting() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
          IF session_user <> 'app' THEN PERFORM set_config('standard_conforming_strings', 'off', false); END IF;
          RETURN 0;
        END $$;
        CREATE FUNCTION in_closed_branch() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
          IF session_user <> 'app' AND (SELECT rolcanlogin FROM pg_roles WHERE rolname = 'app') THEN
            RAISE 'the owner can log in to the branch';
          END IF;
          RETURN 0;
        END $$;
        CREATE TABLE t (mood feeling, word word, n int CHECK (n > guard() AND holds_cursor()),
          CONSTRAINT "it\\'s" PRIMARY KEY (mood, word));
        CREATE INDEX ON t ((n + guard() + changes_quoting())); CREATE STATISTICS s ON (n + guard()) FROM t;
        CREATE TABLE bystander (n int) PARTITION BY RANGE ((n + guard() + in_closed_branch()));
        CREATE TABLE part PARTITION OF bystander DEFAULT;
        CREATE INDEX ON part ((n + guard())); INSERT INTO bystander VALUES (1);
        ALTER TABLE part ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY p ON part USING (true);
        INSERT INTO t VALUES ('a', 'x', 1)
        """,
    )
    xid = commit(app, "UPDATE t SET n = 2; GRANT SELECT ON t TO PUBLIC")

    told = stored(lakebase).command("revert", xid, "--apply").stdout
    lakebase.command("recover", "--table", "part", "--before", xid)

    assert rows(app, "SELECT n FROM t") == rows(app, f"TABLE recovered_{xid}.part") == [(1,)]
    assert rows(app, "TABLE seen") == []
    assert "It also ran DDL, which changed pg_class." in told


def test_side_effects_of_owners_functions_stop_the_revert(lakebase: LocalLakebase, app: Connection) -> None:
    """No trigger would have fired for what they write. Regression: a deferred trigger ran at the superuser's COMMIT."""
    commit(
        app,
        """
        CREATE TABLE other (n int);
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON other INITIALLY DEFERRED FOR EACH ROW
          EXECUTE FUNCTION suppress_redundant_updates_trigger();
        ALTER TABLE other ENABLE ALWAYS TRIGGER late;
        CREATE FUNCTION writes() RETURNS bool LANGUAGE sql
          AS $$ INSERT INTO public.other SELECT 1 WHERE session_user <> 'app'; SELECT true $$;
        CREATE DOMAIN checked AS int CHECK (writes()); CREATE TABLE t (n checked); INSERT INTO t VALUES (1)
        """,
    )
    xid = commit(app, "DELETE FROM t")

    errors = stored(lakebase).command("revert", xid, "--apply", check=False).stderr

    assert "has deferred the trigger late and written to public.other" in errors
    assert rows(app, "TABLE t") == rows(app, "TABLE other") == []


def test_tables_of_several_owners_go_back_one_by_one_or_on_trust(lakebase: LocalLakebase, app: Connection) -> None:
    """Regression: after `--except`, the rest counted as taken back. Neither owner may log in or make temporary tables."""
    with superuser(lakebase) as connection:
        commit(connection, "GRANT USAGE ON SCHEMA public TO PUBLIC; REVOKE TEMPORARY ON DATABASE app FROM PUBLIC")
        for name in ("a", "b", "c"):
            commit(
                connection,
                f"CREATE ROLE {name}; CREATE TABLE {name} AS SELECT 1 AS n; ALTER TABLE {name} OWNER TO {name}",
            )
        xid = commit(connection, "DELETE FROM a; DELETE FROM b; DELETE FROM c")
        everything = "SELECT 'a' FROM a UNION ALL SELECT 'b' FROM b UNION ALL SELECT 'c' FROM c"

        refusal = stored(lakebase).command("revert", xid, check=False).stderr
        lakebase.command("revert", xid, "--apply", "--except=b", "--except=c")
        assert rows(connection, everything) == [("a",)]
        lakebase.command("revert", xid, "--apply", "--trust-owners")
        again = lakebase.command("revert", xid, "--apply", "--trust-owners", check=False).stderr

        assert "public.a belongs to a, public.b belongs to b, public.c belongs to c" in refusal
        assert rows(connection, everything) == [("a",), ("b",), ("c",)]
        assert "has taken it back already" in again
        commit(connection, "GRANT TEMPORARY ON DATABASE app TO PUBLIC")


def test_changed_jobs_of_pg_cron_are_refused_by_name(lakebase: LocalLakebase, app: Connection) -> None:
    """Regression: a branch rewrites the jobs at its start, which hid the change. Unchanged jobs are no obstacle."""
    if not has_pg_cron():
        pytest.skip("this PostgreSQL has no pg_cron")
    commit(app, "CREATE TABLE t AS SELECT 1 AS n")
    with superuser(lakebase) as connection:
        commit(connection, "CREATE EXTENSION pg_cron; SELECT cron.schedule('0 0 29 2 *', 'SELECT 1')")
        with_jobs = commit(connection, "UPDATE t SET n = 2; UPDATE cron.job SET command = 'SELECT 2'")
        without = commit(connection, "UPDATE t SET n = 3")

        assert "\n  cron.job: it changed jobs" in stored(lakebase).command("revert", with_jobs, check=False).stderr
        assert "public.t: 1 row can go back" in lakebase.command("revert", without).stdout
        commit(connection, "DROP EXTENSION pg_cron")


def test_history_of_a_table_lists_each_committed_transaction(lakebase: LocalLakebase, app: Connection) -> None:
    """Whatever its size, and whichever files had the rows. One transaction begins before the span, and in another segment."""
    table = '"Or\'ders"'
    commit(
        app,
        f"CREATE TABLE {table} (id int PRIMARY KEY, n int) PARTITION BY RANGE (id); CREATE TABLE other (n int)",
        f"CREATE TABLE low PARTITION OF {table} FOR VALUES FROM (0) TO (100)",
        f"CREATE TABLE high PARTITION OF {table} FOR VALUES FROM (100) TO (200)",
        f"INSERT INTO {table} SELECT generate_series(90, 109)",
    )
    with lakebase.connect() as slow, superuser(lakebase) as admin:
        slow.execute("BEGIN; UPDATE low SET n = 1 WHERE id = 90")
        admin.execute("SELECT pg_switch_wal()")
        commit(app, "DELETE FROM low WHERE id = 91")
        since = str(value(app, "SELECT pg_current_wal_insert_lsn()::text"))
        saved = commit(
            app,
            "SAVEPOINT a; DELETE FROM low WHERE id = 92; SAVEPOINT b; DELETE FROM high; ROLLBACK TO b",
            f"UPDATE {table} SET n = 2 WHERE id IN (99, 100); INSERT INTO low VALUES (1)",
        )
        app.execute("BEGIN; DELETE FROM high; ROLLBACK")
        commit(app, "INSERT INTO other VALUES (1); SELECT FROM high FOR UPDATE")
        early = str(value(slow, "SELECT txid_current()"))
        slow.execute("COMMIT")
    rewrote = commit(app, f"ALTER TABLE {table} ALTER n TYPE int8")
    app.execute("BEGIN; DELETE FROM high WHERE id < 103")
    prepared = str(value(app, "SELECT txid_current()"))
    app.execute("PREPARE TRANSACTION 'p'")
    truncated = commit(app, "TRUNCATE low; INSERT INTO low VALUES (1), (2)")
    app.execute("COMMIT PREPARED 'p'")
    detached = commit(app, f"ALTER TABLE {table} DETACH PARTITION high")
    commit(app, "DELETE FROM high")

    def listed(*options: str) -> dict[str, list[dict[str, object]]]:
        return json.loads(lakebase.command("history", "--table", table, "--json", "--since", since, *options).stdout)

    stored(lakebase)
    whole, newest = listed(), listed("--limit", "2")
    rest = listed("--until", str(newest["remarks"][0]).split()[-1])

    keys = ("inserted", "updated", "deleted", "truncated", "undo")
    assert [(str(entry["transaction"]), *map(entry.get, keys)) for entry in whole["entries"]] == [
        (saved, 1, 2, 1, False, f"revert {saved}"),
        (early, 0, 1, 0, False, f"revert {early}"),
        (rewrote, 0, 0, 0, False, f"psql --before {rewrote}"),
        (truncated, 2, 0, 0, True, f"revert {truncated}"),
        (prepared, 0, 0, 3, False, f"revert {prepared}"),
        (detached, 0, 0, 0, False, f"psql --before {detached}"),
    ]
    assert whole["entries"][3]["what"] == f"app: truncated public.low; 2 rows inserted in public.{table}"
    assert (whole["remarks"], rest["entries"] + newest["entries"]) == ([], whole["entries"])


def test_revert_finds_the_blocks_of_an_unvacuumed_table_in_the_wal(lakebase: LocalLakebase, app: Connection) -> None:
    """The table has a block for each row, and too many for the visibility map to be the shorter way."""
    commit(
        app,
        "CREATE TABLE wide (id int PRIMARY KEY, v text) WITH (fillfactor = 10, autovacuum_enabled = off)",
        "INSERT INTO wide SELECT generate_series(0, 1499), repeat('x', 500)",
    )
    present = rows(app, "TABLE wide ORDER BY id")
    xid = commit(
        app,
        "UPDATE wide SET v = 'wrong' WHERE id = 7; SAVEPOINT a; DELETE FROM wide WHERE id = 700",
        "SAVEPOINT b; DELETE FROM wide WHERE id = 800; ROLLBACK TO b; DELETE FROM wide WHERE id = 1400",
    )
    database = number(app, "SELECT oid FROM pg_database WHERE datname = 'app'")
    target = LocalTarget(stored(lakebase).directory)
    end, _ = search(target.page_servers, lambda servers: find_commit(servers, int(xid)))
    with target.primary_shell() as shell, PastWal(shell) as wal:
        blocks = blocks_in_log(wal, end, database, 1 << 30)

    errors = lakebase.command("revert", xid, "--apply").stderr

    assert blocks == {number(app, "SELECT pg_relation_filenode('wide')"): {7, 700, 1400}}
    assert "WAL" not in errors
    assert rows(app, "TABLE wide ORDER BY id") == present
