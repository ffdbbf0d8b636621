"""`psql --at` and `history --table`, with which a person finds a mistake, on one lakebase."""

import json
import subprocess
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import pytest
from psycopg import Connection

import lakebase as api
from lakebase_operator.command_lines import Commands
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import value
from lakebase_testing.undoing import (
    commit,
    empty_application,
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
