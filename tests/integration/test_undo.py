"""`revert`, on one lakebase. `test_undo_against_stock.py` has `recover`, and `test_undo_search.py` how rows are found."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from psycopg import Connection

import lakebase as api
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.verbs.history import search
from lakebase_operator.platform.history.servers import written
from lakebase_operator.platform.history.xid_and_restore_point import find_commit
from lakebase_testing.environment import IS_SOAK, environment
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import number, value
from lakebase_testing.shell import typed
from lakebase_testing.undoing import (
    GUARD,
    PARAMETERS,
    ROLES,
    WAITS,
    commit,
    delete_previews,
    empty_application,
    rows,
    stored,
    superuser,
    tidy_lakebase,
)
from lakebase_testing.waiting import wait_for

NEGATIVE = 'value for domain "amount" violates check constraint "amount_check"'
REFUSED = ("dropped", "altered", "renewed", "narrowed", "always", "secured")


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


def has_pg_cron() -> bool:
    """Set-up adds it only to the PostgreSQL that it unpacks."""
    return (environment().postgres_bin.resolve().parent / "lib" / "pg_cron.so").exists()


@pytest.fixture
def owner(lakebase: LocalLakebase, app: Connection) -> Iterator[Connection]:
    """The superuser's session in the role `a`. Neither that nor the role `b` may log in or make temporary tables."""
    with superuser(lakebase) as connection:
        commit(app, "GRANT ALL ON SCHEMA public TO PUBLIC; REVOKE TEMPORARY ON DATABASE app FROM PUBLIC")
        commit(connection, "CREATE ROLE a; CREATE ROLE b; SET ROLE a")
        yield connection
        commit(app, "GRANT TEMPORARY ON DATABASE app TO PUBLIC")


def test_conflicts_and_other_owners_stop_the_revert_and_later_runs_do_the_rest(
    lakebase: LocalLakebase, owner: Connection
) -> None:
    """One conflict is committed while the revert waits for the row. The second run can be reverted in turn.

    Regressions: after `--except`, the rest counted as taken back. Of rows that swapped keys and changed otherwise, one was
    doubled and the other lost.
    """
    commit(
        owner,
        """
        CREATE TABLE p (id int PRIMARY KEY, v text UNIQUE);
        CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE);
        INSERT INTO p SELECT n, n FROM generate_series(1, 6) n; INSERT INTO c VALUES (3, 3), (4, 4);
        CREATE TABLE q (id int PRIMARY KEY); CREATE TABLE d (q int REFERENCES q);
        CREATE TABLE bag AS SELECT 'a' AS v;
        CREATE TABLE shifted (id int PRIMARY KEY DEFERRABLE, v text); INSERT INTO shifted VALUES (1, 'A'), (2, 'B'), (3, 'C');
        CREATE TABLE swapped (id int PRIMARY KEY, v int); INSERT INTO swapped SELECT n, n FROM generate_series(1, 500) n;
        RESET ROLE; CREATE TABLE of_b AS SELECT 'b' AS v; ALTER TABLE of_b OWNER TO b
        """,
    )
    xid = commit(
        owner,
        "UPDATE p SET v = 'wrong' || id WHERE id IN (1, 2, 5); DELETE FROM p WHERE id = 3; DELETE FROM c WHERE id = 4",
        "INSERT INTO q VALUES (7); UPDATE bag SET v = 'b'; UPDATE shifted SET id = id + 1; DELETE FROM of_b",
        # The blocks are full, so a scan prunes the versions that lead from each old row to its new one.
        "UPDATE swapped SET v = v + 1000; UPDATE swapped SET v = v + 1000",
        "UPDATE swapped SET id = -id WHERE id < 3; UPDATE swapped SET id = 3 + id WHERE id < 0",
    )
    commit(
        owner, "UPDATE p SET v = 'later' WHERE id = 1; UPDATE p SET v = '3' WHERE id = 6; DELETE FROM p WHERE id = 4"
    )
    commit(owner, "INSERT INTO d VALUES (7); UPDATE bag SET v = 'c'")
    commit(owner, "UPDATE swapped SET v = 0 WHERE id = 2")
    second = commit(owner, "UPDATE shifted SET v = 'A2' WHERE id = 2; UPDATE swapped SET v = 0 WHERE id = 9")
    everything = "SELECT t::text FROM p t UNION ALL SELECT t::text FROM c t UNION ALL TABLE bag ORDER BY 1"
    present, still_wrong = rows(owner, everything), "SELECT * FROM swapped WHERE v <> id ORDER BY id"

    refusal = stored(lakebase).command("revert", xid, check=False).stderr
    stopped = lakebase.command("revert", xid, "--apply", "--whole-rows", "--except=of_b", check=False)
    assert lakebase.command("revert", check=False).returncode == 2

    assert "public.bag belongs to a, public.of_b belongs to b" in refusal
    assert stopped.returncode == 1
    assert (
        f"public.p: 2 rows can go back; 2 cannot, because of later changes (recovered_{xid}.conflicts)"
        in stopped.stdout
    )
    assert rows(owner, everything) == present
    assert set(rows(owner, f"SELECT coalesce(before, after), reason FROM recovered_{xid}.conflicts")) == {
        *((row, "changed or deleted since") for row in ("(1,1)", "(a)", "(1,A)", "(9,9)")),
        ("(3,3)", "another row has its value in public.p_v_key"),
        ("(3,3)", "the row that it refers to by c_p_fkey is gone"),
        ("(4,4)", "the row that it refers to by c_p_fkey is gone"),
        ("(7)", "other rows refer to it by d_q_fkey"),
        *((row, "another row has its value in public.shifted_pkey") for row in ("(2,B)", "(3,C)")),
        ("(2,2)", "another row has its value in public.swapped_pkey"),
    }

    owner.execute("BEGIN; UPDATE p SET v = 'meanwhile' WHERE id = 2")
    with lakebase.spawn(
        "revert", xid, "--apply", "--whole-rows", "--skip-conflicts", "--except=of_b", "--json"
    ) as command:
        wait_for("the revert to wait for the row", lambda: command.poll() is not None or value(owner, WAITS), 300)
        owner.execute("COMMIT")
        told, errors = command.communicate()
    assert command.returncode == 0, errors
    assert rows(owner, "SELECT v FROM p ORDER BY id") == [("later",), ("meanwhile",), ("5",), ("3",)]
    assert rows(owner, "TABLE shifted ORDER BY id") == [(2, "A2"), (3, "B"), (4, "C")]
    assert rows(owner, still_wrong) == [(1, 2002), (2, 0), (9, 0)]
    assert rows(owner, "TABLE of_b") == []

    stored(lakebase).command("revert", second, "--apply")
    rest = lakebase.command("revert", xid, "--apply", "--skip-conflicts", "--trust-owners", "--json")
    assert f"transaction {json.loads(told)['revertedBy']} already reverted some of the rows" in rest.stderr
    assert rows(owner, "TABLE shifted ORDER BY id") == [(1, "A"), (2, "B"), (3, "C")]
    assert rows(owner, still_wrong) == [(1, 2002), (2, 0)]
    assert rows(owner, "TABLE of_b") == [("b",)]
    left = f"SELECT before FROM recovered_{xid}.conflicts WHERE table_name = 'public.swapped' ORDER BY 1"
    assert rows(owner, left) == [("(1,1)",), ("(2,2)",)]

    unfinished = (f"--except={name}" for name in ("p", "c", "q", "bag", "swapped"))
    again = lakebase.command("revert", xid, "--apply", "--trust-owners", *unfinished, check=False)
    assert "was already reverted by transaction" in again.stderr

    database = api.local(stored(lakebase).directory.root)
    undone = database.revert(json.loads(rest.stdout)["revertedBy"], apply=True, trust_owners=True)
    assert (undone.reverted_by is not None, undone.catalogs) == (True, ())
    assert rows(owner, "TABLE shifted ORDER BY id") == [(2, "A"), (3, "B"), (4, "C")]


def test_waiting_revert_gives_way_and_names_the_blocker(lakebase: LocalLakebase, app: Connection) -> None:
    """Regression: it kept the other rows locked for 30 s, and then blamed "another session"."""
    commit(app, "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t SELECT generate_series(1, 100), 'right'")
    xid = commit(app, "UPDATE t SET v = 'wrong'")
    stored(lakebase)

    with lakebase.connect() as holder:
        holder.execute("BEGIN; SELECT FROM t WHERE id = 100 FOR UPDATE")
        with lakebase.spawn("revert", xid, "--apply", "--skip-conflicts") as command:
            try:
                wait_for("the revert to wait for the row", lambda: command.poll() is not None or value(app, WAITS), 300)
                commit(app, "SET LOCAL lock_timeout = '20s'; UPDATE t SET v = 'later' WHERE id = 1")
            finally:
                holder.execute("ROLLBACK")
            _, errors = command.communicate()
        assert command.returncode == 0, errors
        assert f"waiting for process {value(holder, 'SELECT pg_backend_pid()')} (user app, " in errors

    assert rows(app, "TABLE t EXCEPT SELECT generate_series(1, 100), 'right'") == [(1, "later")]


def test_sequence_of_another_role_must_be_advanced_first(lakebase: LocalLakebase, app: Connection) -> None:
    """The revert has only the rights of the tables' owners. Its own sequence counts down, and a session has cached numbers."""
    with superuser(lakebase) as admin:
        commit(admin, "CREATE SEQUENCE shared; GRANT USAGE ON shared TO app")
        commit(
            app,
            "CREATE TABLE t (n int DEFAULT nextval('shared'), m int GENERATED ALWAYS AS IDENTITY (INCREMENT -1 CACHE 20))",
            "INSERT INTO t SELECT FROM generate_series(1, 3)",
        )
        xid = commit(admin, "TRUNCATE t RESTART IDENTITY; ALTER SEQUENCE shared RESTART")
        commit(app, "SELECT nextval('t_m_seq')")

        errors = stored(lakebase).command("revert", xid, "--apply", check=False).stderr
        assert rows(app, "TABLE t") == []
        commit(admin, *re.findall(r"^  (SELECT setval.*)", errors, re.MULTILINE))
        lakebase.command("revert", xid, "--apply")

    assert rows(app, "INSERT INTO t DEFAULT VALUES RETURNING n, m < -3") == [(4, True)]


def conflicts_of(told: str) -> dict[str, set[tuple[str | None, str]]]:
    """Returns the rows before the mistake that `revert --json` lists for each table with conflicts, and their reasons."""
    tables = (table for table in json.loads(told)["tables"] if table["conflicts"])
    return {it["table"]: {(row["before"], row["reason"]) for row in it["conflictingRows"]} for it in tables}


def test_later_writer_of_equal_values_is_a_conflict(lakebase: LocalLakebase, app: Connection) -> None:
    """Freezing, rewrites and the revert of a later mistake only carry a row over, and do not hide its writer either.

    Regression: rows were known only by their text, so the meant UPDATE of one row was undone with the wrong one of all rows.
    """
    tables = ("keyed", "keyless", "reinserted", "vacuumed", "clustered", "altered", "migrated", "reloaded")
    for table in tables:
        key = "" if table == "keyless" else "PRIMARY KEY"
        commit(
            app,
            f"CREATE TABLE {table} (id int {key}, v text); INSERT INTO {table} SELECT generate_series(1, 3), 'paid'",
        )
    commit(app, "INSERT INTO keyless VALUES (1, 'paid'), (2, 'paid')")
    wrong = commit(app, *(f"SAVEPOINT s; UPDATE {table} SET v = 'cancelled'; RELEASE s" for table in tables))
    commit(
        app,
        *(
            f"UPDATE {table} SET v = 'cancelled' WHERE id = 2"
            for table in ("keyed", "vacuumed", "clustered", "altered")
        ),
        "UPDATE keyless SET v = 'cancelled' WHERE ctid = (SELECT min(ctid) FROM keyless WHERE id = 2)",
        "DELETE FROM reinserted WHERE id = 2; INSERT INTO reinserted VALUES (2, 'cancelled')",
        "TRUNCATE reloaded; INSERT INTO reloaded SELECT generate_series(1, 3), 'cancelled'",
    )
    second = commit(
        app,
        "UPDATE keyed SET v = CASE id WHEN 3 THEN v ELSE 'worse' END; DELETE FROM keyless; UPDATE altered SET v = 'worse'",
    )
    stored(lakebase).command("revert", second, "--apply")
    app.execute("VACUUM (FULL, FREEZE) vacuumed, keyless")
    app.execute("CLUSTER clustered USING clustered_pkey")
    commit(app, "ALTER TABLE altered ALTER v TYPE text USING v || ''")
    commit(app, "UPDATE migrated SET v = 'cancelled'; ALTER TABLE migrated ALTER v TYPE text USING v || ''")

    told = stored(lakebase).command("revert", wrong, "--apply", "--skip-conflicts", "--json").stdout

    meant = {table: [1, 2, 3] if table in ("migrated", "reloaded") else [2] for table in tables}
    assert {it: value(app, f"SELECT array_agg(id ORDER BY id) FROM {it} WHERE v <> 'paid'") for it in tables} == meant
    assert value(app, "SELECT array_agg(id ORDER BY id) FROM keyless") == [1, 1, 2, 2, 3]
    assert conflicts_of(told) == {
        f"public.{table}": {(f"({it},paid)", "a later transaction wrote the same values") for it in ids}
        for table, ids in meant.items()
    }


def test_later_write_stays_unless_its_columns_are_named_and_a_reused_key_is_another_row(
    lakebase: LocalLakebase, app: Connection, tmp_path: Path
) -> None:
    """The preview prints the command. One row is written again while the revert waits for it.

    Regression: a row that differed from the wrong one only in other columns went back, even a new one with the same key.
    """
    commit(
        app,
        "CREATE TABLE orders (id int PRIMARY KEY, status text, note text)",
        "INSERT INTO orders SELECT generate_series(1, 500), 'paid'",
    )
    xid = commit(app, "UPDATE orders SET status = 'cancelled'")
    commit(app, "DELETE FROM orders WHERE id IN (2, 3); UPDATE orders SET id = -4 WHERE id = 4")
    # The new rows get the places of the old ones.
    app.execute("VACUUM (INDEX_CLEANUP on) orders")
    commit(app, "INSERT INTO orders SELECT generate_series(2, 4), 'cancelled', 'eve'")
    commit(app, "UPDATE orders SET status = 'cancelled', note = 'refunded' WHERE id = 5")
    commit(
        app, "UPDATE orders SET note = 'seen' WHERE id = 3 OR id > 100; UPDATE orders SET note = 'twice' WHERE id > 400"
    )
    commit(app, "SAVEPOINT s; DELETE FROM orders WHERE id = 5; ROLLBACK TO s")
    # This row has the wrong value again, but on purpose.
    commit(app, "UPDATE orders SET status = 'sent' WHERE id = 499")
    commit(app, "UPDATE orders SET status = 'cancelled' WHERE id = 499")
    (tmp_path / ".lakebase").symlink_to(stored(lakebase).directory.root)

    told = lakebase.command("revert", xid).stdout

    assert "public.orders: 96 rows can go back, in the column status; 404 cannot" in told
    (printed,) = re.findall(r"harmless, run:\n  (.*)", told)
    assert printed.endswith(f" {xid} --keep-column=note")
    assert "public.orders: 496 rows can go back, in the column status; 4 cannot" in typed(printed, tmp_path)

    app.execute("BEGIN; UPDATE orders SET note = 'meanwhile' WHERE id IN (6, 500)")
    app.execute("DELETE FROM orders WHERE id = 7; INSERT INTO orders VALUES (7, 'cancelled', 'eve')")
    with lakebase.spawn("revert", xid, "--keep-column=note", "--apply", "--skip-conflicts") as command:
        wait_for("the revert to wait for the row", lambda: command.poll() is not None or value(app, WAITS), 300)
        app.execute("COMMIT")
        _, errors = command.communicate()

    assert command.returncode == 0, errors
    assert value(app, "SELECT array_agg(id ORDER BY id) FROM orders WHERE status <> 'paid'") == [-4, 2, 3, 4, 7, 499]
    notes = rows(app, "SELECT note FROM orders WHERE id IN (5, 6, 101, 499, 500) ORDER BY id")
    assert notes == [("refunded",), ("meanwhile",), ("seen",), ("twice",), ("meanwhile",)]


AWKWARD = """
CREATE FUNCTION plain(text) RETURNS text IMMUTABLE RETURN lower($1);
CREATE FUNCTION folded(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT plain($1)';
CREATE TYPE mood AS ENUM ('glad', 'sad'); CREATE TYPE letter AS (body xml); CREATE DOMAIN amount AS int;
CREATE TABLE users (id int PRIMARY KEY, email text, is_deleted bool, mood mood,
  sort text GENERATED ALWAYS AS (folded(email)) STORED);
CREATE UNIQUE INDEX one_email ON users (email) WHERE NOT is_deleted;
INSERT INTO users SELECT n, 'U' || n, false, 'glad' FROM generate_series(1, 100) n;
CREATE TABLE docs (id int PRIMARY KEY, doc xml, letter letter, status text);
INSERT INTO docs SELECT n, doc, CASE n WHEN 1 THEN ROW(doc)::letter END, 'ok'
  FROM generate_series(1, 2) n, CAST('<?xml version="1.0" encoding="UTF-8"?> <a>x</a>' AS xml) AS doc;
CREATE TABLE items (id int PRIMARY KEY, pos int UNIQUE); INSERT INTO items SELECT n, n FROM generate_series(1, 300) n;
CREATE TABLE queue (LIKE items INCLUDING ALL); INSERT INTO queue TABLE items;
CREATE TABLE seats (LIKE items INCLUDING ALL); INSERT INTO seats VALUES (1, 1), (2, 2);
CREATE TABLE bookings (id int PRIMARY KEY, during int4range, EXCLUDE USING gist (during WITH &&));
INSERT INTO bookings VALUES (1, '[1,3)'), (2, '[3,5)');
CREATE TABLE prices (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n amount); INSERT INTO prices (n) VALUES (-1), (1), (2);
CREATE TABLE "Serial's" (id serial PRIMARY KEY); INSERT INTO "Serial's" SELECT FROM generate_series(1, 5);
CREATE TABLE ev (year int PRIMARY KEY) PARTITION BY RANGE (year); CREATE TABLE ev_rest PARTITION OF ev DEFAULT;
CREATE TABLE ev_old PARTITION OF ev FOR VALUES FROM (0) TO (10) PARTITION BY RANGE (year);
CREATE TABLE ev_old_1 PARTITION OF ev_old DEFAULT; INSERT INTO ev VALUES (1), (2), (20), (30), (40);
CREATE MATERIALIZED VIEW report AS SELECT 1 WITH NO DATA
"""
SPOILING = """
UPDATE users SET is_deleted = true, mood = 'sad'; UPDATE docs SET status = 'x' WHERE id = 1; DELETE FROM docs WHERE id = 2;
UPDATE items SET pos = pos - 1; UPDATE queue SET pos = pos - 1; UPDATE seats SET pos = -pos; UPDATE seats SET pos = 3 + pos;
DELETE FROM bookings; DELETE FROM prices WHERE n < 2; UPDATE prices SET id = DEFAULT; TRUNCATE "Serial's" RESTART IDENTITY;
UPDATE ev SET year = 50 WHERE year = 2; DELETE FROM ev WHERE year < 40
"""
LATER = """
INSERT INTO users VALUES (101, 'U7', false, 'sad'); ALTER TYPE mood RENAME VALUE 'glad' TO 'happy';
UPDATE queue SET pos = pos WHERE id = 201; INSERT INTO bookings VALUES (3, '[4,9)'); ALTER DOMAIN amount ADD CHECK (VALUE > 0);
CREATE TABLE ev_30 PARTITION OF ev FOR VALUES FROM (30) TO (31)
"""


def all_rows(connection: Connection) -> dict[object, list[tuple[object, ...]]]:
    """Returns the rows of each table of the schema `public`, as text."""
    tables = rows(
        connection,
        "SELECT format('public.%I', tablename) FROM pg_tables WHERE schemaname = 'public'",
    )
    return {table: rows(connection, f"SELECT t::text FROM {table} t ORDER BY 1") for (table,) in tables}


def rehearse(lakebase: LocalLakebase, *arguments: str) -> list[str]:
    """Returns the JSON of a revert's preview and of the revert itself, both on a branch."""
    branch = lakebase.branch("rehearsal")
    told = [branch.command("revert", *arguments, *applying, "--json").stdout for applying in ((), ("--apply",))]
    lakebase.command("branch", "--name", "rehearsal", "--delete")
    return told


def test_only_rows_with_a_conflict_stay_and_no_record_is_published(lakebase: LocalLakebase, app: Connection) -> None:
    """The preview and a rehearsal on a branch find the same as the revert, and neither commits anything to the lakebase.
    The statements of `--sql` have the same result, too. Only `make soak` rehearses: `test_undo_search.py` reverts on branches.

    Regressions: each of these tables failed the whole revert, or got wrong values. The records stopped logical subscribers.
    A restarted sequence handed out the numbers of restored rows again.
    """
    commit(app, AWKWARD)
    documents = "SELECT id, doc::text, (letter).body::text, status FROM docs ORDER BY id"
    right_documents, xid = rows(app, documents), commit(app, SPOILING)
    commit(app, LATER)
    arguments = (xid, "--except=ev_old", "--skip-conflicts")
    decoded = "SELECT data FROM pg_logical_slot_get_changes('decoded', NULL, NULL)"
    with superuser(lakebase) as admin:
        commit(admin, "CREATE PUBLICATION everything FOR ALL TABLES")
        admin.execute("SELECT pg_create_logical_replication_slot('decoded', 'test_decoding', temporary => true)")
        stored(lakebase)
        trials = rehearse(lakebase, *arguments) if IS_SOAK else []
        trials.append(lakebase.command("revert", *arguments, "--json").stdout)
        statements = lakebase.command("revert", *arguments, "--sql").stdout
        assert (
            rows(
                admin,
                f"SELECT rolname {ROLES} UNION SELECT nspname FROM pg_namespace WHERE nspname = 'recovered_{xid}'",
            )
            == []
        )
        assert [it for (it,) in rows(admin, decoded) if str(it).startswith("table")] == []

        admin.execute(statements.removesuffix("COMMIT;\n").encode())
        by_statements = all_rows(admin)
        admin.execute("""ROLLBACK; ALTER SEQUENCE "Serial's_id_seq" RESTART""")

        told = lakebase.command("revert", *arguments, "--apply").stdout

        assert all_rows(admin) == by_statements
        assert delete_previews(lakebase) == []

        schemas = {str(it).split(".")[0] for (it,) in rows(admin, decoded) if str(it).startswith("table")}
        published = rows(admin, f"SELECT FROM pg_publication_tables WHERE schemaname = 'recovered_{xid}'")
        commit(admin, f"DROP PUBLICATION everything; REFRESH MATERIALIZED VIEW recovered_{xid}.conflicting_rows")
    assert (schemas, published) == ({"table public"}, [])
    expected = {
        "public.users": {("(7,U7,f,happy,u7)", 'duplicate key value violates unique constraint "one_email"')},
        "public.bookings": {
            ('(2,"[3,5)")', 'conflicting key value violates exclusion constraint "bookings_during_excl"')
        },
        "public.ev_rest": {
            ("(30)", 'new row for relation "ev_rest" violates partition constraint'),
            (None, "it may have moved from or to public.ev_old_1, which --except skips"),
        },
        "public.prices": {("(1,-1)", f"a column's type no longer accepts its value: {NEGATIVE}")},
        "public.queue": {
            ("(201,201)", "a later transaction wrote the same values"),
            *((f"({n},{n})", "another row has its value in public.queue_pos_key") for n in range(1, 201)),
        },
    }
    assert list(map(conflicts_of, trials)) == [expected] * len(trials)
    listed = rows(app, f"SELECT table_name, before, reason FROM recovered_{xid}.conflicts")
    assert set(listed) == {(table, *row) for table, found in expected.items() for row in found}
    assert "\n    (30) deleted: new row for relation" in told
    assert rows(app, "SELECT id FROM users WHERE is_deleted OR mood <> 'happy' ORDER BY id") == [(7,), (101,)]
    assert rows(app, documents) == right_documents
    assert rows(app, "SELECT * FROM items WHERE id <> pos UNION ALL SELECT * FROM seats WHERE id <> pos") == []
    assert rows(app, "SELECT min(id), count(*) FROM queue WHERE id = pos") == [(202, 99)]
    assert rows(app, "SELECT id FROM bookings ORDER BY id") == [(1,), (3,)]
    assert rows(app, "TABLE prices ORDER BY id") == [(2, 1), (3, 2)]
    assert rows(app, "TABLE ev ORDER BY year") == [(20,), (40,), (50,)]
    assert "setval" in statements
    assert rows(app, """INSERT INTO "Serial's" DEFAULT VALUES RETURNING id""") == [(6,)]


BUSY = """
CREATE TYPE mood AS ENUM ('glad', 'sad');
CREATE TABLE users (id int PRIMARY KEY, email text, mood mood, logins int, updated int);
INSERT INTO users SELECT n, 'u' || n, 'glad', 0, 0 FROM generate_series(1, 5) n;
CREATE TABLE guests (id int PRIMARY KEY, mood mood, logins int); INSERT INTO guests SELECT generate_series(1, 3), 'glad';
CREATE TABLE spans (id int PRIMARY KEY, low int, high int, CHECK (low < high)); INSERT INTO spans VALUES (1, 5, 9), (2, 5, 9);
CREATE TABLE sums (n int PRIMARY KEY); INSERT INTO sums VALUES (2), (3), (12);
CREATE TABLE terms (id int PRIMARY KEY, a int, b int, n int GENERATED ALWAYS AS (a + b) STORED REFERENCES sums);
INSERT INTO terms VALUES (1, 1, 1);
CREATE TABLE bag (v text, n int); INSERT INTO bag VALUES ('a', 1), ('a', 2)
"""


def test_kept_columns_and_added_columns_stay(lakebase: LocalLakebase, app: Connection) -> None:
    """Unless the mixed row breaks a constraint, or nothing identifies it. An outdated preview's rows are not used."""
    commit(app, BUSY)
    xid = commit(
        app,
        "DELETE FROM users WHERE id = 5; UPDATE users SET email = E'it''s\\n', updated = 1",
        "UPDATE spans SET low = 0; UPDATE terms SET a = 2; UPDATE bag SET v = 'b'",
        "DELETE FROM guests WHERE id = 3; UPDATE guests SET mood = 'sad'",
    )
    commit(
        app,
        "UPDATE users SET logins = 1, updated = 2 WHERE id < 3; UPDATE guests SET logins = 1 WHERE id = 1",
        "UPDATE spans SET high = 1 + 5 * (id - 1); UPDATE terms SET b = 10; UPDATE bag SET n = 3 WHERE n = 2",
    )

    told = stored(lakebase).command("revert", xid).stdout

    assert "public.users: 3 rows can go back, 2 of them in the columns email, updated; 2 cannot" in told
    assert "\n      id 3    email E'it''s\\x0a' → 'u3', updated 1 → 0\n" in told
    assert "\n      id 5    comes back: email 'u5', mood 'glad', logins 0, updated 0\n" in told
    assert "\n    Later transactions also changed the column updated.\n" in told
    kept = [f"--keep-column={it}" for it in ("logins", "high", "b", "updated")]
    assert f"{xid} {' '.join(kept)}\nThe wrong values in the column updated then stay too" in told

    commit(
        app,
        "ALTER TYPE mood RENAME VALUE 'glad' TO 'happy'",
        "ALTER TABLE guests ADD number int GENERATED ALWAYS AS IDENTITY UNIQUE, "
        "ADD twice int GENERATED ALWAYS AS (id * 2) STORED",
        "ALTER TABLE bag ADD tags text[] DEFAULT '{a,b}'",
    )
    commit(app, "ALTER TABLE users ADD city text; UPDATE users SET city = 'Oslo' WHERE id = 3")
    numbers = [number for (number,) in rows(app, "SELECT number FROM guests ORDER BY id")]

    told = lakebase.command("revert", xid, "--apply", "--skip-conflicts", *kept, "--keep-column=City", "--json").stdout

    assert rows(app, "TABLE users ORDER BY id") == [
        (1, "u1", "happy", 1, 2, None),
        (2, "u2", "happy", 1, 2, None),
        (3, "u3", "happy", 0, 1, "Oslo"),
        (4, "u4", "happy", 0, 1, None),
        (5, "u5", "happy", 0, 0, None),
    ]
    assert rows(app, "TABLE guests ORDER BY id") == [
        (1, "sad", 1, numbers[0], 2),
        (2, "happy", None, numbers[1], 4),
        (3, "happy", None, 3, 6),
    ]
    assert rows(app, "TABLE spans ORDER BY id") == [(1, 0, 1), (2, 5, 6)]
    assert rows(app, "TABLE bag ORDER BY n") == [("a", 1, ["a", "b"]), ("b", 3, ["a", "b"])]
    assert conflicts_of(told) == {
        "public.bag": {("(a,2,)", "changed or deleted since")},
        "public.guests": {("(1,happy,,,)", "its table was rewritten, so it may be another row with the same key")},
        "public.spans": {("(1,5,9)", 'new row for relation "spans" violates check constraint "spans_check"')},
        "public.terms": {("(1,1,1,2)", "a generated column would not get its earlier value")},
    }
    # Scripts rely on these keys.
    outcome = json.loads(told)
    assert (outcome["transaction"], outcome["database"]) == (int(xid), "app")
    assert {"tables", "leftOut", "catalogs", "revertedBy", "statements"} <= outcome.keys()
    assert {"table", "rows", "conflicts", "conflictingRows"} <= outcome["tables"][0].keys()
    assert outcome["tables"][0]["conflictingRows"][0].keys() == {"reason", "before", "after"}


def test_inserted_rows_stay_if_later_commits_use_their_added_columns(lakebase: LocalLakebase, app: Connection) -> None:
    """The table of `--except` is younger than the first mistake, and the printed statements do what `--apply` does.

    Regressions: the revert of a later update made a row the first mistake's again, so it was deleted with a later value in an
    added column. A foreign key to such a column was not checked, and `--sql` looked for nulls there. A list of transactions
    that included their own revert brought the wrong rows back.
    """
    commit(app, "CREATE TABLE users (id int PRIMARY KEY, plan text); CREATE TABLE p (id int PRIMARY KEY)")
    commit(app, "CREATE TABLE bag (v text); CREATE TABLE queue (id int PRIMARY KEY, pos int UNIQUE, seen bool)")
    commit(app, "INSERT INTO queue SELECT n, n FROM generate_series(1, 3) n")
    # These rows can go back only in one order, and one in the middle gets a later change.
    shifting = [f"UPDATE queue SET pos = pos + 1 WHERE id = {row}" for row in (3, 2, 1)]
    inserting = "INSERT INTO users VALUES (1), (2); INSERT INTO p VALUES (1); INSERT INTO bag VALUES ('a')"
    first = commit(app, inserting, *shifting)
    commit(
        app,
        "ALTER TABLE users ADD city text; ALTER TABLE bag ADD n int DEFAULT 7; ALTER TABLE p ADD code int DEFAULT 7 UNIQUE",
        "CREATE TABLE c (code int REFERENCES p (code)); INSERT INTO c VALUES (7)",
    )
    second = commit(app, "CREATE TABLE copied AS TABLE users; UPDATE users SET plan = 'paid'", *shifting)
    commit(app, "UPDATE users SET city = 'Oslo' WHERE id = 1; UPDATE queue SET seen = true WHERE id = 2")
    everything = (
        " UNION ALL ".join(f"SELECT '{it}', t::text FROM {it} t" for it in ("users", "p", "bag", "queue"))
        + " ORDER BY 1, 2"
    )
    expected = [("p", "(1,7)"), *(("queue", it) for it in ("(1,1,)", "(2,2,t)", "(3,3,)")), ("users", "(1,,Oslo)")]
    arguments = (first, second, "--except=copied", "--keep-column=city", "--keep-column=seen")

    statements = stored(lakebase).command("revert", *arguments, "--sql").stdout
    with superuser(lakebase) as connection:
        connection.execute(statements.removesuffix("COMMIT;\n").encode())
        reviewed = rows(connection, everything)
        connection.execute("ROLLBACK")
    told = lakebase.command("revert", *arguments, "--apply", "--skip-conflicts", "--json").stdout
    own = str(json.loads(told)["revertedBy"])
    again = stored(lakebase).command(
        "revert", second, own, "--except=copied", "--apply", "--skip-conflicts", check=False
    )

    assert (reviewed, rows(app, everything)) == (expected, expected)
    assert "INSERT" not in statements
    assert conflicts_of(told) == {
        "public.p": {(None, "other rows refer to it by c_code_fkey")},
        "public.users": {(None, "a later transaction wrote the same values")},
    }
    assert f"transaction {own} is the revert of transaction {second}" in again.stderr


# What the release without materialized views left after `revert {xid} --apply --skip-conflicts`.
OLD_RECORDS = """
CREATE SCHEMA recovered_{xid};
CREATE TABLE recovered_{xid}.conflicts (table_name text, reason text, before text, after text, owner name);
COMMENT ON TABLE recovered_{xid}.conflicts IS 'Made by lakebase revert.';
INSERT INTO recovered_{xid}.conflicts VALUES ('public.other', 'changed or deleted since', '(1)', '(2)', 'postgres');
CREATE TABLE recovered_{xid}.reverted_{oid} (
  position text, relation oid, step bigint, by_transaction bigint NOT NULL, before text, after text, is_in_place bool,
  PRIMARY KEY (position, relation, step));
INSERT INTO recovered_{xid}.reverted_{oid}
  VALUES ('{position}', {oid}, 0, txid_current(), NULL, NULL, NULL),
    ('{position}', {oid}, 2, txid_current(), E'(\\xe9)', NULL, false);
INSERT INTO t VALUES ('back')
"""


def test_notes_of_an_earlier_release_are_honoured_in_any_encoding(lakebase: LocalLakebase) -> None:
    """The row that the earlier run restored is not doubled. A setting of the database that is no longer valid is ignored.

    Regression: a byte that is not UTF-8 failed the revert.
    """
    with superuser(lakebase) as admin:
        admin.execute("CREATE DATABASE latin ENCODING 'SQL_ASCII' LOCALE 'C' LOCALE_PROVIDER libc TEMPLATE template0")
    with superuser(lakebase, "latin") as latin:
        latin.execute("SET client_encoding = 'UTF8'")
        commit(
            latin,
            "CREATE TEXT SEARCH CONFIGURATION own (COPY = english)",
            "ALTER DATABASE latin SET default_text_search_config = own",
        )
        commit(latin, "DROP TEXT SEARCH CONFIGURATION own")
        commit(latin, "CREATE TABLE t (v text); INSERT INTO t VALUES ('back'), (E'\\xe9')")
        commit(latin, "CREATE TABLE u (v text); INSERT INTO u VALUES (E'\\xe8')")
        xid, oid = commit(latin, "DELETE FROM t; UPDATE u SET v = 'x'"), number(latin, "SELECT 't'::regclass::oid")
        end, _ = search(
            LocalTarget(stored(lakebase).directory).page_servers, lambda servers: find_commit(servers, int(xid))
        )
        commit(latin, OLD_RECORDS.format(xid=xid, oid=oid, position=written(end.lsn)), "DELETE FROM u")

        told = lakebase.command("revert", xid, "--apply", "--skip-conflicts").stdout

        assert rows(latin, "SELECT convert_to(v, 'SQL_ASCII') FROM t ORDER BY 1") == [(b"back",), (b"\xe9",)]
        assert "    (\\xe8) updated to (x): changed or deleted since\n" in told
        listed = rows(latin, f"SELECT table_name FROM recovered_{xid}.conflicts ORDER BY 1")
        assert listed == [("public.other",), ("public.u",)]
    with superuser(lakebase) as admin:
        admin.execute("DROP DATABASE latin WITH (FORCE)")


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
        ALTER TABLE bystander OWNER TO pg_database_owner; ALTER TABLE part OWNER TO pg_database_owner;
        INSERT INTO t VALUES ('a', 'x', 1)
        """,
    )
    # Only the GRANT is DDL that stays. Regression: temporary objects were reported, too, such as those of a customer's revert.
    xid = commit(
        app,
        "UPDATE t SET n = 2; GRANT SELECT ON t TO PUBLIC",
        "CREATE TEMP TABLE scratch (id serial PRIMARY KEY, parent int REFERENCES scratch, note text DEFAULT '')",
        "CREATE TEMP VIEW notes AS SELECT note FROM scratch; CREATE FUNCTION pg_temp.one() RETURNS int RETURN 1",
    )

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
    assert "\nNo rows were changed.\n" in errors
    assert rows(app, "TABLE t") == rows(app, "TABLE other") == []


def spoil(connection: Connection, schema: str, *statements: str) -> str:
    """Returns a transaction that has changed the table `plain`, and those of `REFUSED` in ways that cannot be taken back."""
    commit(connection, f"CREATE SCHEMA {schema}; SET search_path = {schema}")
    names = ("plain", *REFUSED)
    commit(
        connection,
        *(f"CREATE TABLE {name} AS SELECT 1 AS n" for name in names),
        "CREATE TRIGGER t BEFORE UPDATE ON always FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "ALTER TABLE always ENABLE ALWAYS TRIGGER t; ALTER TABLE secured OWNER TO app",
    )
    xid = commit(
        connection,
        *(f"UPDATE {name} SET n = 2" for name in names),
        "DROP TABLE dropped; ALTER TABLE altered ADD m int; ALTER TABLE renewed DROP n, ADD n int",
        *statements,
    )
    commit(
        connection,
        "ALTER TABLE narrowed DROP n; ALTER TABLE secured ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
    )
    return xid


def test_what_cannot_be_taken_back_is_refused_by_name(lakebase: LocalLakebase) -> None:
    """With those tables excepted, the preview shows the rest, and changes nothing.

    Large objects and jobs of pg_cron are obstacles only if the transaction has changed them.

    Regression: a branch rewrote the jobs at its start, which hid their change.
    """
    if not has_pg_cron():
        pytest.skip("this PostgreSQL has no pg_cron")
    cron = {"shared_preload_libraries": "pg_cron", "cron.database_name": "app"}
    lakebase.declare(postgres={"parameters": PARAMETERS | cron})
    with superuser(lakebase) as connection:
        commit(connection, "CREATE EXTENSION pg_cron; SELECT cron.schedule('0 0 29 2 *', 'SELECT 1')")
        commit(connection, "CREATE UNLOGGED TABLE unlogged (); SELECT lo_from_bytea(7, 'right')")
        with_jobs, without = (
            spoil(connection, "one", "UPDATE cron.job SET command = 'SELECT 2'", "SELECT lo_put(7, 0, 'wrong')"),
            spoil(connection, "two"),
        )

        errors = stored(lakebase).command("revert", with_jobs, "--apply", check=False).stderr
        preview = lakebase.command(
            "revert", without, "--except=unlogged", *(f"--except=two.{it}" for it in REFUSED)
        ).stdout

        named = {line.split(":")[0].strip() for line in errors.splitlines() if re.match(r"  \w+\.\w+: ", line)}
        assert named == {"cron.job", "public.unlogged", *(f"one.{name}" for name in REFUSED)}
        assert "\n  cron.job: the transaction changed pg_cron jobs" in errors
        assert "\n  the transaction changed large objects" in errors
        assert "  two.plain: 1 row can go back, in the column n\n      n 2 → 1\n" in preview
        assert "It also ran DDL, which changed pg_attribute, pg_class, pg_depend, pg_type." in preview
        assert rows(connection, "TABLE one.plain UNION ALL TABLE two.plain") == [(2,), (2,)]
        commit(connection, "DROP EXTENSION pg_cron; DROP TABLE public.unlogged; DROP SCHEMA one, two CASCADE")
        commit(connection, "SELECT lo_unlink(7)")
