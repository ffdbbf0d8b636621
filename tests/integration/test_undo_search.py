"""How a person finds a mistake with `psql --at` and `history --table`, and how `revert` finds its rows, on one lakebase."""

import json
import subprocess
from collections.abc import Iterator
from dataclasses import astuple
from datetime import datetime
from typing import Any

import psycopg
import pytest
from psycopg import Connection

import lakebase as api
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.verbs.history import search
from lakebase_operator.cli.verbs.past_wal import PastWal
from lakebase_operator.cli.verbs.undo.written import blocks_in_log
from lakebase_operator.command_lines import Commands
from lakebase_operator.platform.history.xid_and_restore_point import find_commit
from lakebase_testing import mistakes
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import number, value
from lakebase_testing.undoing import (
    GUARD,
    commit,
    empty_application,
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


def test_psql_reads_the_past_and_cannot_write(lakebase: LocalLakebase, app: Connection) -> None:
    """The exit status is that of psql."""
    commit(app, "CREATE TABLE t AS SELECT 'then' AS word")
    moment = str(value(app, "SELECT pg_current_wal_insert_lsn()::text"))
    commit(app, "UPDATE t SET word = 'now'")

    seen = stored(lakebase).command("psql", "--at", moment, "-Atc", "TABLE t", "-c", "DELETE FROM t", check=False)

    assert (seen.stdout, seen.returncode) == ("then\n", 1)
    assert "read-only transaction" in seen.stderr
    assert "temporary copy" in seen.stderr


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

    command = Commands("lakebase-operator local", directory=str(lakebase.directory.root))
    keys = ("inserted", "updated", "deleted", "truncated", "undo")
    assert [(str(entry["transaction"]), *map(entry.get, keys)) for entry in whole["entries"]] == [
        (saved, 1, 2, 1, False, command("revert", saved)),
        (early, 0, 1, 0, False, command("revert", early)),
        (rewrote, 0, 0, 0, False, command("psql", "--before", rewrote)),
        (truncated, 2, 0, 0, True, command("revert", truncated)),
        (prepared, 0, 0, 3, False, command("revert", prepared)),
        (detached, 0, 0, 0, False, command("psql", "--before", detached)),
    ]
    assert whole["entries"][3]["what"] == f"app: truncated public.low; 2 rows inserted in public.{table}"
    assert (whole["remarks"], rest["entries"] + newest["entries"]) == ([], whole["entries"])


@pytest.mark.promise("A printed command acts on the lakebase or the branch that it was printed for")
def test_the_commands_of_a_branchs_history_run_as_printed(lakebase: LocalLakebase, app: Connection) -> None:
    """Regression: the JSON had `revert 32971` without `--branch`, which took back another transaction in the parent."""
    commit(app, "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)")
    branch = lakebase.branch("agent")
    try:
        with branch.connect() as there:
            commit(there, "UPDATE t SET n = 2")
            commit(app, "UPDATE t SET n = 3")
            asked = ("history", "--table", "t", "--limit", "1")

            def printed() -> str:
                entries = json.loads(branch.command(*asked, "--json").stdout)["entries"]
                return entries[0]["undo"] if entries and entries[0]["updated"] else ""

            line = wait_for("the update in the history", printed)
            assert branch.command(*asked).stdout.endswith(f"# {line}\n")
            subprocess.run(["sh", "-c", f"{line} --apply"], cwd="/", check=True)

            assert (value(there, "SELECT n FROM t"), value(app, "SELECT n FROM t")) == (1, 3)
    finally:
        lakebase.command("branch", "delete", "agent")


def test_history_of_a_table_filters_by_key_and_by_rows(lakebase: LocalLakebase, app: Connection) -> None:
    """The key follows columns that are null, dropped, or stored outside the row, and a partition has another order."""
    commit(
        app,
        "CREATE TABLE t (gone int2, note text, id int8 PRIMARY KEY, tag uuid, word text) PARTITION BY RANGE (id)",
        "CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (50); ALTER TABLE t DROP gone",
        "CREATE TABLE high (word text, tag uuid, id int8 NOT NULL, note text); ALTER TABLE t ATTACH PARTITION high DEFAULT",
    )
    since = str(value(app, "SELECT pg_current_wal_insert_lsn()::text"))
    with app.transaction(), app.cursor().copy("COPY t (id, word) FROM STDIN") as copy:
        copy.write("".join(f"{n}\tw{n}\n" for n in range(1, 100)))
    loaded = str(value(app, "SELECT xmin::text FROM t LIMIT 1"))
    noted = commit(
        app, "UPDATE t SET note = (SELECT string_agg(md5(n::text), '') FROM generate_series(1, 300) n) WHERE id = 7"
    )
    other = commit(app, "UPDATE t SET note = repeat('x', 200), word = 'it''s 7' WHERE id IN (8, 9, 60)")
    commit(
        app, "UPDATE t SET tag = gen_random_uuid() WHERE id = 6; SAVEPOINT a; DELETE FROM t WHERE id = 7; ROLLBACK TO a"
    )
    commit(app, "INSERT INTO t (id) VALUES (7), (200) ON CONFLICT DO NOTHING")
    moment = value(app, "SELECT now()")
    assert isinstance(moment, datetime)
    deleted = commit(app, "SELECT FROM t WHERE id = 7 FOR KEY SHARE; SAVEPOINT a; DELETE FROM t WHERE id = 7")
    # The newest segment then has only the rest of a record.
    until = str(value(app, "SELECT pg_logical_emit_message(false, 'long', repeat('x', 17 << 20), true)::text"))
    app.execute("VACUUM t")
    database = api.local(stored(lakebase).directory.root)

    def listed(**options: Any) -> list[str]:
        return [str(it.transaction) for it in database.history("t", since=since, until=until, **options).entries]

    typed = lakebase.command("history", "--table=t", "--since", since, "--key=7", "--min-rows=2", "--json").stdout
    assert [str(entry["transaction"]) for entry in json.loads(typed)["entries"]] == [loaded]
    assert listed(key=7) == [loaded, noted, deleted]
    assert listed(key={"word": "it's 7", "id": 60}) == [other]
    assert listed(min_rows=3) == [loaded, other]
    assert [str(it.transaction) for it in database.history("t", since=moment).entries] == [deleted]
    with pytest.raises(api.Error, match='--key: invalid input syntax for type uuid: "7"'):
        listed(key={"tag": 7})
    commit(app, "ALTER TABLE t ADD state text DEFAULT 'new'")
    with pytest.raises(api.Error, match="rows from before the column state was added"):
        listed(key={"state": "new"})


# Every comparison of two keys draws a number from the sequence `comparisons`.
COUNTED_KEYS = """
CREATE SEQUENCE comparisons;
CREATE FUNCTION compare(int, int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS $$ BEGIN PERFORM nextval('public.comparisons'); RETURN btint4cmp($1, $2); END $$;
CREATE FUNCTION same(int, int) RETURNS bool IMMUTABLE LANGUAGE plpgsql COST 1
  AS 'BEGIN RETURN public.compare($1, $2) = 0; END';
CREATE FUNCTION less(int, int) RETURNS bool IMMUTABLE RETURN compare($1, $2) < 0;
CREATE OPERATOR === (LEFTARG = int, RIGHTARG = int, FUNCTION = same, COMMUTATOR = ===,
  RESTRICT = eqsel, JOIN = eqjoinsel, MERGES);
CREATE OPERATOR <<< (LEFTARG = int, RIGHTARG = int, FUNCTION = less);
CREATE OPERATOR CLASS counted FOR TYPE int USING btree AS OPERATOR 1 <<<, OPERATOR 3 ===, FUNCTION 1 compare(int, int);
CREATE TABLE p (id int NOT NULL); CREATE UNIQUE INDEX ON p (id counted);
CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p (id))
"""


def test_foreign_key_without_an_index_takes_no_quadratic_work(lakebase: LocalLakebase, app: Connection) -> None:
    """Regression: the last check compared every parent with every child, which took hours for a million rows."""
    count = 1000
    with superuser(lakebase) as admin:
        commit(
            admin, COUNTED_KEYS, f"INSERT INTO p SELECT generate_series(1, {count}); INSERT INTO c SELECT id, id FROM p"
        )
        xid = commit(admin, f"TRUNCATE p CASCADE; INSERT INTO p SELECT -generate_series(1, {count})")
        commit(admin, "INSERT INTO c VALUES (-1, -1)")
        before = number(admin, "SELECT last_value FROM comparisons")

        stored(lakebase).command("revert", xid, "--apply", "--skip-conflicts")

        assert number(admin, "SELECT last_value FROM comparisons") - before < count * count / 2
        assert (
            rows(admin, "SELECT count(*), min(id) FROM p UNION ALL SELECT count(*), min(id) FROM c")
            == [(count + 1, -1)] * 2
        )


@pytest.mark.promise("A revert takes back one transaction, and keeps all others")
@pytest.mark.soak
def test_revert_finds_the_blocks_of_an_unvacuumed_table_in_the_wal(lakebase: LocalLakebase, app: Connection) -> None:
    """The table has a block for each row, and too many for the visibility map to be the shorter way."""
    commit(app, mistakes.wide_table("wide", 1500))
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


def test_customer_goes_back_on_a_branch_by_indexes_and_as_the_owner(lakebase: LocalLakebase, app: Connection) -> None:
    """The moment is in the parent's history. Since then, a table was renamed, a row changed hands, and partitions were merged."""
    commit(
        app,
        GUARD,
        "CREATE TABLE big (id int PRIMARY KEY, tenant_id int, n int); CREATE INDEX ON big (tenant_id, (n + guard()))",
        "CREATE TABLE parts (id int PRIMARY KEY, big int REFERENCES big); CREATE INDEX ON parts (big)",
        "INSERT INTO big SELECT n, n / 10, 0 FROM generate_series(1, 5000) n; INSERT INTO parts SELECT id, id FROM big",
        "CREATE TABLE logs (tenant_id int) PARTITION BY LIST (tenant_id); CREATE TABLE old PARTITION OF logs FOR VALUES IN (7)",
        "INSERT INTO logs VALUES (7); ANALYZE big, parts",
        "ALTER TABLE big ENABLE ROW LEVEL SECURITY; CREATE POLICY nobody ON big USING (false)",
    )
    expected = rows(app, "SELECT * FROM big JOIN parts ON big = big.id ORDER BY 1")
    xid = commit(app, "DELETE FROM parts WHERE big = 70; UPDATE big SET tenant_id = 8, n = 1 WHERE id = 71")
    commit(
        app,
        "INSERT INTO big VALUES (0, 7); ALTER TABLE parts RENAME TO pieces; CREATE TABLE fresh AS SELECT 7 AS tenant_id",
    )
    commit(app, "DROP TABLE old; CREATE TABLE new PARTITION OF logs DEFAULT; INSERT INTO logs VALUES (7)")
    scans = "SELECT sum(seq_tup_read) FROM pg_stat_user_tables WHERE relname IN ('big', 'pieces')"
    others = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'lakebase undo'"

    with (
        api.local(stored(lakebase).directory.root).branch() as branch,
        psycopg.connect(branch.dsn, autocommit=True) as copy,
    ):
        before = value(copy, scans)
        outcome = branch.revert_rows(
            "tenant_id = 7 + guard()", before=int(xid), with_shared=True, apply=True, skip_conflicts=True
        )

        wait_for("the command's sessions to report their statistics", lambda: not number(copy, others))
        assert value(copy, scans) == before
        assert rows(copy, "SELECT * FROM big JOIN pieces ON big = big.id ORDER BY 1") == expected
        assert rows(copy, "SELECT (SELECT count(*) FROM big), * FROM logs, fresh") == [(5000, 7, 7)]
        assert rows(copy, f"SELECT reason FROM {outcome.schema}.conflicts") == [
            ("it may have moved here from public.old, which is no longer a partition",)
        ]
    assert {("public.fresh", "created since"), ("public.old", "dropped since")} <= set(
        map(astuple, outcome.other_tables)
    )
    assert number(app, "SELECT count(*) FROM big") == 5001
