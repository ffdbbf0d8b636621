"""`history`, and restores and branches to its entries, on one lakebase with two shards."""

import json
import re
from collections.abc import Iterator
from typing import LiteralString

import psycopg
import pytest

from lakebase_operator.naming import page_server
from lakebase_testing.local import NAME, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import value


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Each test looks only at the history since its own beginning."""
    with LocalLakebase(replicas=1, shards=2, parameters={"max_prepared_transactions": "2"}) as lakebase:
        yield lakebase


def connect(lakebase: LocalLakebase) -> psycopg.Connection:
    """Connects as the superuser."""
    return psycopg.connect(superuser_dsn(lakebase.directory, lakebase.wait_ready().primary), autocommit=True)


def run(lakebase: LocalLakebase, *transactions: LiteralString) -> str:
    """Returns the position before the transactions, once the page servers have them: commands wait only 2 s for that."""
    with connect(lakebase) as connection:
        position = str(value(connection, "SELECT pg_current_wal_insert_lsn()::text"))
        for statements in transactions:
            connection.execute(statements)
    for grant in lakebase.status().serving_shards:
        lakebase.wait_page_server(grant.shard, after_generation=0)
    return position


def history(lakebase: LocalLakebase, since: str, *options: str) -> list[tuple[str, str]]:
    """The transaction and the text of each entry."""
    listing = json.loads(lakebase.command("history", "--json", "--since", since, *options).stdout)
    return [(str(entry["transaction"]), entry["what"]) for entry in listing["entries"]]


@pytest.mark.promise("The history lists committed drops, truncations and large changes under the names of their time")
def test_committed_deeds_are_listed_with_the_names_of_their_time(lakebase: LocalLakebase) -> None:
    """Small and aborted transactions, TOAST and catalogs are left out; subtransactions count for their parent."""
    deeds: dict[LiteralString, str] = {
        "CREATE SCHEMA s; CREATE TABLE s.a (id serial PRIMARY KEY, t text)": "",
        "INSERT INTO s.a SELECT generate_series(1, 3000)": "app: 3,000 rows inserted in s.a",
        "UPDATE s.a SET t = 'small' WHERE id < 1000": "",
        "BEGIN; DELETE FROM s.a; DROP TABLE s.a; ROLLBACK": "",
        "BEGIN; SAVEPOINT p; DELETE FROM s.a; ROLLBACK TO p; UPDATE s.a SET t = '' WHERE id <= 600; SAVEPOINT q; "
        "UPDATE s.a SET t = '' WHERE id <= 700; COMMIT": "app: 1,300 rows updated in s.a",
        "DO $$ BEGIN FOR n IN 1..1100 LOOP BEGIN DELETE FROM s.a WHERE id = n; "
        "EXCEPTION WHEN division_by_zero THEN END; END LOOP; END $$": "app: 1,100 rows deleted in s.a",
        "COPY s.a (id) FROM PROGRAM 'seq 1000'": "app: 1,000 rows inserted in s.a",
        "INSERT INTO s.a SELECT 0, string_agg(md5(n::text), '') FROM generate_series(1, 80000) n": "",
        "SELECT pg_create_restore_point(E'two\\nlines')": "restore point two\\nlines",
        "VACUUM FULL pg_class, pg_namespace, pg_database": "",
        "BEGIN; ALTER TABLE s.a RENAME TO never; ALTER TABLE s.never ALTER id TYPE numeric; ROLLBACK": "",
        "REINDEX TABLE s.a": "",
        "ALTER TABLE s.a ALTER id TYPE bigint": "app: rewrote s.a",
        "ALTER TABLE s.a DROP CONSTRAINT a_pkey": "app: dropped index s.a_pkey",
        'ALTER TABLE s.a RENAME TO "Bücher"': "",
        "BEGIN; TRUNCATE s.\"Bücher\"; PREPARE TRANSACTION 'p'": "",
        "COMMIT PREPARED 'p'": 'app: truncated s."Bücher"',
        "CREATE TABLE s.b (); CREATE TABLE brief (); DROP TABLE brief": "",
        "DROP SCHEMA s CASCADE": 'app: dropped s."Bücher"; dropped s.b',
    }
    since = run(lakebase, *deeds)

    listed = history(lakebase, since)
    assert [what for _, what in listed] == [what for what in deeds.values() if what]
    newest = lakebase.command("history", "--since", "1 hour ago", "--limit", "2")
    shown, undoing = zip(*(line.split("  # ") for line in newest.stdout.splitlines()[1:]), strict=True)
    assert [tuple(line.split(maxsplit=4)[3:]) for line in shown] == listed[-2:]
    assert undoing[0].endswith(f" revert --dir {lakebase.directory.root} {listed[-2][0]}")
    assert "add --table TABLE" in newest.stderr
    assert re.search(r"as you asked: it begins at \S+ \S+ UTC \(WAL position \S+\)\n", newest.stderr)
    assert history(lakebase, since, "--until", newest.stderr.split()[-1]) == listed[:-2]
    assert history(lakebase, since, "--until", newest.stdout.splitlines()[-1].split("  ")[0]) == listed
    assert "nothing is listed" not in lakebase.command("history").stderr


@pytest.mark.promise("A branch from before a DROP DATABASE has that database")
def test_branch_before_a_dropped_database_can_connect_to_it(lakebase: LocalLakebase) -> None:
    """`DROP DATABASE` makes the database invalid before it commits."""
    since = run(lakebase, "CREATE DATABASE shop STRATEGY file_copy", "DROP DATABASE shop")
    ((xid, what),) = history(lakebase, since)
    assert what == "shop: dropped the database"

    branch = lakebase.branch("rescue", "--before", xid)

    with psycopg.connect(branch.superuser("shop"), autocommit=True) as connection:
        connection.execute("CREATE TABLE own AS SELECT generate_series(1, 1000)")
    assert history(lakebase, since, "--branch", "rescue")[-1][1] == "shop: 1,000 rows inserted in public.own"
    branch.delete()


def test_reload_leaves_no_restart_pending(lakebase: LocalLakebase) -> None:
    """Regression: the values of `initdb`, which the command line overrides, counted as changes. Any lakebase would do."""
    with connect(lakebase) as connection:
        # This view tries the files as a reload does.
        assert connection.execute("SELECT name FROM pg_file_settings WHERE error IS NOT NULL").fetchall() == []
        assert connection.execute("SELECT name FROM pg_settings WHERE pending_restart").fetchall() == []


@pytest.mark.promise("A restore to an unclear target is refused")
def test_unclear_targets_are_refused(lakebase: LocalLakebase) -> None:
    """A guess would restore to the wrong moment."""
    with connect(lakebase) as connection, connection.transaction(force_rollback=True):
        aborted = str(value(connection, "SELECT pg_current_xact_id()::text"))
    point = "SELECT pg_create_restore_point('twice')"
    run(lakebase, point, point, "CREATE TABLE flushes_the_log ()")
    for options, sentence in {
        ("--before", aborted): "was rolled back",
        ("--before", str(2**32 + int(aborted) + 1)): "has no commit",
        ("--to", "twice"): "2 restore points are named twice",
        ("--to", aborted): f"write --before {aborted}",
    }.items():
        assert sentence in lakebase.command("restore", "--yes", *options, check=False).stderr


@pytest.mark.promise("A restore goes to just before a transaction, or to a restore point, also after faults")
def test_entries_outlive_faults_reshards_and_restores(lakebase: LocalLakebase) -> None:
    """Page servers restart within one transaction, and the primary dies within another one, which is not listed."""
    # With eight tables, each shard has some but for one chance in 128.
    tables: list[LiteralString] = ["t1", "t2", "t3", "t4", "t5", "t6", "t7", "t8"]
    creates: list[LiteralString] = [f"CREATE TABLE {name} () INHERITS (t)" for name in tables]
    inserts: list[LiteralString] = [f"INSERT INTO {name} SELECT 1 FROM generate_series(1, 1000)" for name in tables]
    run(lakebase, "CREATE TABLE t (n int)", *creates)
    since = run(lakebase, *inserts)
    run(lakebase, "SELECT pg_create_restore_point('filled')", "INSERT INTO t VALUES (1)", "UPDATE ONLY t SET n = 5")
    with connect(lakebase) as connection:
        small = str(value(connection, "SELECT xmin::text FROM ONLY t"))
        connection.execute("BEGIN; UPDATE t1 SET n = 0")
        run(lakebase, "CHECKPOINT")
        for grant in lakebase.status().shards:
            assert lakebase.admin(page_server(NAME, grant.shard)).call("POST", "/v1/freeze").status == 200
            lakebase.kill(page_server(NAME, grant.shard))
        connection.execute("INSERT INTO t1 VALUES (0); COMMIT")
        connection.execute("BEGIN; DELETE FROM t")
        run(lakebase, "CHECKPOINT")
        term = lakebase.status().term
        lakebase.command("kill", "primary")
        lakebase.wait_failover(term)
        connection.close()
    (merged,) = lakebase.reshard(1).shards
    run(lakebase, "DROP TABLE t8")
    for route in ("/v1/freeze", "/v1/compact"):
        assert lakebase.admin(page_server(NAME, merged.shard)).call("POST", route).status == 200

    early = [*(f"app: 1,000 rows inserted in public.{name}" for name in tables), "restore point filled"]
    late = ["app: 1,000 rows updated in public.t1; 1 row inserted in public.t1", "app: dropped public.t8"]
    assert [what for _, what in history(lakebase, since)] == early + late
    for options, total in {("--before", small): 8001, ("--to", "filled"): 8000}.items():
        lakebase.command("restore", "--yes", *options)
        with connect(lakebase) as connection:
            assert value(connection, "SELECT sum(n) FROM t") == total
        assert [what for _, what in history(lakebase, since)] == early
    assert "nothing is listed" not in lakebase.command("history").stderr
