"""`recover`, and `revert` of random mistakes, on one lakebase. Stock PostgreSQL says what the result must be."""

import json
import os
import re
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from datetime import datetime
from itertools import count
from pathlib import Path
from random import Random
from threading import Event
from typing import cast

import psycopg
import pytest
from psycopg import Connection

import lakebase as api
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.logins import Confined
from lakebase_operator.cli.verbs.undo.revert import take_back
from lakebase_operator.platform.local.branches import read_branch
from lakebase_testing import drawn_customers, drawn_histories, drawn_mistakes, mistakes
from lakebase_testing.documents import TOP, blocks
from lakebase_testing.drawn_mistakes import Draw
from lakebase_testing.local import LocalBranch, LocalLakebase
from lakebase_testing.postgres import StockServer, number, value
from lakebase_testing.shell import typed
from lakebase_testing.stock_twin import Side, await_contents, in_lakebase, in_stock, stock_server, subscriber, twins
from lakebase_testing.undoing import (
    GUARD,
    ROLES,
    WAITS,
    commit,
    delete_previews,
    empty_application,
    past_branches,
    rows,
    stored,
    superuser,
    tidy_lakebase,
)
from lakebase_testing.waiting import hold, wait_for

# A table with everything that its copy lacks, and with names and texts that careless printing would change.
INVOICES = r"""
CREATE PUBLICATION everything FOR ALL TABLES;
SET ROLE app;
CREATE SCHEMA tools;
CREATE FUNCTION inner_part(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT upper($1)';
CREATE FUNCTION loud(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT inner_part($1)';
CREATE TABLE "user" (id int PRIMARY KEY); INSERT INTO "user" VALUES (1);
CREATE TABLE log (line text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (TG_ARGV[0]); RETURN NULL; END';
CREATE FUNCTION gone() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TABLE invoices (
  id serial, number int GENERATED ALWAYS AS IDENTITY, year int, "user" int CONSTRAINT payer REFERENCES "user", note text,
  shout text GENERATED ALWAYS AS (loud(note)) STORED, PRIMARY KEY (id, year)) PARTITION BY LIST (year);
CREATE TABLE tools."order" PARTITION OF invoices FOR VALUES IN (2025);
CREATE TABLE U&"this\000Ayear\001B\\" PARTITION OF invoices DEFAULT;
INSERT INTO invoices (year, "user", note)
  SELECT 2025 + n % 2, 1, (SELECT string_agg(md5((n * m)::text), '') FROM generate_series(1, 3 * n) m)
  FROM generate_series(1, 100) n;
ALTER SEQUENCE invoices_id_seq RESTART WITH 101; SELECT setval('invoices_number_seq', 100);
CREATE TABLE lines (invoice int, year int, FOREIGN KEY (invoice, year) REFERENCES invoices);
INSERT INTO lines VALUES (2, 2025);
CREATE VIEW totals AS SELECT count(*) FROM invoices;
CREATE TRIGGER channel AFTER INSERT ON invoices FOR EACH ROW EXECUTE FUNCTION note(E'{"channel":"orders"}\t  \\n\n');
CREATE TRIGGER "off" AFTER INSERT ON invoices FOR EACH ROW EXECUTE FUNCTION note('disabled');
CREATE TRIGGER lost AFTER DELETE ON invoices EXECUTE FUNCTION gone();
ALTER TABLE invoices DISABLE TRIGGER "off"; ALTER TABLE tools."order" ENABLE ALWAYS TRIGGER "off";
CREATE RULE keep AS ON DELETE TO invoices DO ALSO (INSERT INTO log VALUES ('a'); INSERT INTO log VALUES (OLD.note));
ALTER TABLE invoices ENABLE REPLICA RULE keep;
CREATE STATISTICS tools.pairs ON year, "user" FROM invoices; ALTER STATISTICS tools.pairs SET STATISTICS 7;
COMMENT ON TRIGGER channel ON invoices IS E'it''s \\ "a"'; COMMENT ON CONSTRAINT payer ON invoices IS 'who pays';
COMMENT ON RULE keep ON invoices IS 'rule'; COMMENT ON STATISTICS tools.pairs IS 'statistics';
CREATE PUBLICATION "Some" FOR TABLE tools."order" (id, year, "user") WHERE (id > 5);
GRANT SELECT, INSERT ON invoices TO pg_monitor WITH GRANT OPTION; GRANT UPDATE ("user") ON invoices TO PUBLIC;
GRANT USAGE ON invoices_id_seq TO PUBLIC; REVOKE TRUNCATE ON tools."order" FROM app;
RESET ROLE
"""


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """The lakebase of all tests in this file."""
    with tidy_lakebase() as lakebase:
        yield lakebase


@pytest.fixture(scope="module")
def stock() -> Iterator[StockServer]:
    """The judge."""
    with stock_server() as server:
        yield server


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
    """From Python. Its checks run as its owner, and default privileges give no role access. It drops the role of a killed run.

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
    name = api.local(lakebase.directory.root).recover(table='"In\'voices"', before=int(xid))

    commit(app, *(f"ALTER DEFAULT PRIVILEGES REVOKE ALL ON {kind} FROM PUBLIC" for kind in ("TABLES", "SEQUENCES")))
    assert (name, number(app, f"SELECT count(*) FROM {copy}")) == (copy, 100)
    assert rows(app, f"INSERT INTO {copy} (total) VALUES (50) RETURNING id > 100, tax") == [(True, 10)]
    oid = number(app, f"SELECT $${copy}$$::regclass::oid")
    kinds = f"SELECT contype::text FROM pg_constraint WHERE conrelid = {oid} AND contype <> 'n' ORDER BY 1"
    assert rows(app, kinds) == [("c",), ("f",), ("p",)]
    assert number(app, f"SELECT count(*) FROM pg_index WHERE indrelid = {oid} AND indisvalid") == 2
    assert not value(app, f"SELECT has_table_privilege('public', {oid}, 'SELECT')")
    assert not value(app, f"SELECT has_sequence_privilege('public', pg_get_serial_sequence($${copy}$$, 'id'), 'USAGE')")
    assert not value(app, f"SELECT has_schema_privilege('recovered_{xid}', 'CREATE')")
    assert rows(app, f"SELECT rolname {ROLES}") == []


def run_mistake(side: Side, *statements: str) -> str:
    """Returns the id of the transaction that has run the statements."""
    with side.connect() as connection:
        return commit(connection, *statements)


def quoted_statements(output: str) -> list[str]:
    """Returns the statements that clean up, which `recover` names inside its sentences."""
    return re.findall(r"`(DROP .*)`", output)


@pytest.mark.promise("The statements that `recover` prints put a dropped table back as it was")
def test_printed_statements_restore_what_stock_postgresql_has(lakebase: LocalLakebase, stock: StockServer) -> None:
    """The table's owner pastes them. Neither a subscriber nor a slot's consumer gets a row of the copy.

    Regressions: partitions stayed behind, for the clean-up to drop them. Quotes vanished from the printed SQL, a disabled
    trigger came back enabled, a restarted sequence began at 1, and statistics and publications were left out in silence.
    The copy stopped subscribers, and a generated column's function did not find another one.
    """
    with (
        twins(lakebase, stock, "books", INVOICES) as (ours, judge),
        subscriber(lakebase, stock, "books", "everything") as follower,
    ):
        xid = run_mistake(ours, "DROP TABLE invoices CASCADE; DROP FUNCTION gone")
        judge.run("DROP VIEW totals; DROP FUNCTION gone CASCADE")
        ours.run("SELECT pg_create_logical_replication_slot('decoded', 'test_decoding')")

        result = stored(lakebase).command("recover", "--table=invoices", "--database=books", "--before", xid)

        with ours.connect() as connection:
            changes = "SELECT data FROM pg_logical_slot_peek_changes('decoded', NULL, NULL) WHERE data LIKE 'table%'"
            assert rows(connection, changes) == []
            connection.execute("SELECT pg_drop_replication_slot('decoded')")
        assert "run as app:" in result.stdout
        assert "Not included, because function public.gone() does not exist:\n-- CREATE TRIGGER lost" in result.stdout
        assert "are not recovered: view public.totals.\n" in result.stdout
        assert "FOR ALL TABLES: everything." in result.stderr
        assert result.stdout.replace("\n", "").isprintable()
        ours.paste(result.stdout, "app")
        ours.run(*quoted_statements(result.stdout))
        assert ours.definitions() == judge.definitions()
        for side in (ours, judge):
            side.run("""INSERT INTO invoices (year, "user", note) VALUES (2026, 1, 'new')""")
        assert ours.contents() == judge.contents()
        await_contents(follower, stock, judge.contents())


def test_printed_statements_fit_what_has_changed_since(lakebase: LocalLakebase, app: Connection) -> None:
    """The table's schema is gone, and so is a row that it refers to. Later, a partition that still exists is recovered.

    The second copy is read from the page server, so it also shows that the rows of the first one were durable.
    Regression: a statement that dropped the copy was among the indented lines, so pasting them left neither table.
    """
    commit(
        app,
        "CREATE TABLE payers (id int PRIMARY KEY); INSERT INTO payers VALUES (1), (2); CREATE SCHEMA sales",
        "CREATE TABLE sales.bills (id int PRIMARY KEY REFERENCES payers) PARTITION BY LIST (id)",
        "CREATE TABLE sales.middle PARTITION OF sales.bills DEFAULT PARTITION BY LIST (id)",
        "CREATE TABLE sales.part PARTITION OF sales.middle DEFAULT; INSERT INTO sales.bills VALUES (1), (2)",
        "CREATE TABLE reminders (bill int REFERENCES sales.bills); INSERT INTO reminders VALUES (1)",
    )
    xid, ours = commit(app, "DROP SCHEMA sales CASCADE; DELETE FROM payers WHERE id = 2"), in_lakebase(lakebase, "app")

    told = stored(lakebase).command("recover", "--table=sales.bills", "--before", xid).stdout
    ours.paste(told, ignores_errors=True)
    xid = commit(app, "INSERT INTO sales.bills VALUES (3)")
    again = stored(lakebase).command("recover", "--table=sales.part", "--before", xid).stdout

    # Pasted too early, the lines change neither table. Once the original is gone, they put the copy in its place.
    ours.paste(again, ignores_errors=True)
    assert rows(app, f"TABLE recovered_{xid}.part ORDER BY id") == [(1,), (2,)]
    assert rows(app, "TABLE sales.bills ORDER BY id") == [(1,), (2,), (3,)]
    app.execute("BEGIN")
    drop_copy, drop_schema = quoted_statements(again)
    app.execute(drop_copy.encode())
    assert rows(app, f"SELECT relname FROM pg_class WHERE relnamespace = 'recovered_{xid}'::regnamespace") == []
    app.execute("ROLLBACK; DROP TABLE sales.part CASCADE")
    ours.paste(again)
    ours.run(drop_schema)

    assert rows(app, "TABLE sales.bills ORDER BY id") == [(1,), (2,)]
    assert "run as a superuser:" in told
    assert re.search(r"Not included, because .* Key \(id\)=\(2\) is not present .*:\n-- ALTER TABLE sales.bills", told)
    assert again.startswith(
        f"recovered_{xid}.part has the 2 rows of sales.part. Its owner is app, and it has no grants.\n"
    )
    assert "\nsales.part still exists." in again
    assert "\n  ALTER TABLE public.reminders ADD CONSTRAINT" in again
    commit(app, "DROP SCHEMA sales CASCADE")


def test_copy_that_cannot_be_made_says_what_to_do(lakebase: LocalLakebase, app: Connection) -> None:
    """Regression: PostgreSQL's error was the whole message."""
    commit(app, "CREATE TYPE mood AS ENUM ('a'); CREATE TABLE t (m mood)")
    xid = commit(app, "DROP TYPE mood CASCADE")

    errors = stored(lakebase).command("recover", "--table=t", "--before", xid, check=False).stderr

    assert re.search(
        rf'could not create recovered_{xid}.t: .*type "public.mood" does not exist\n.* --database NAME', errors
    )


def test_dropped_database_comes_back_under_a_new_name(lakebase: LocalLakebase, stock: StockServer) -> None:
    """A check sees that only superusers could connect while the rows were loaded.

    Regressions: the database's own settings, or a function that depends on the search_path, stopped the load. Unlogged tables
    were empty without a word. Where the name was taken, the printed statements changed the database that had it.
    """
    schema = """
        CREATE FUNCTION is_closed() RETURNS bool
          RETURN (SELECT datname = 'shop' OR datconnlimit = 0 FROM pg_database WHERE datname = current_database());
        CREATE FUNCTION checks() RETURNS bool LANGUAGE sql AS 'SELECT is_closed()';
        CREATE TABLE t (n int CHECK (checks())); INSERT INTO t VALUES (7);
        CREATE UNLOGGED TABLE cache AS SELECT 1 AS n;
        ALTER DATABASE shop CONNECTION LIMIT 7; ALTER DATABASE shop SET default_transaction_read_only = on
    """
    with twins(lakebase, stock, "shop", schema) as (ours, judge):
        with superuser(lakebase) as connection:
            connection.execute("ALTER DATABASE shop ALLOW_CONNECTIONS false")
            moment = str(value(connection, "SELECT pg_current_wal_insert_lsn()::text"))
            connection.execute("DROP DATABASE shop")

        refusal = lakebase.command("recover", "--database", "shop", "--at", moment, check=False).stderr
        told = stored(lakebase).command("recover", "--database", "shop", "--at", moment, "--trust-owners").stdout
        server, is_open = in_lakebase(lakebase), "SELECT datallowconn FROM pg_database WHERE datname = 'shop'"
        with server.connect() as connection:
            connection.execute("CREATE DATABASE shop STRATEGY file_copy")
            server.paste(told, ignores_errors=True)
            assert value(connection, is_open)
            connection.execute("DROP DATABASE shop")
            server.paste(told)
            assert not value(connection, is_open)
            connection.execute("ALTER DATABASE shop ALLOW_CONNECTIONS true")

        assert "--trust-owners" in refusal
        assert "no history: public.cache.\n" in told
        assert ours.definitions() == judge.definitions()
        assert ours.contents() == judge.contents() | {"public.cache": []}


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
    lakebase: LocalLakebase, stock: StockServer, app: Connection, seed: int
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
    in_stock(stock).run(f"CREATE DATABASE shop_{seed} STRATEGY file_copy")
    with stock.connect(f"shop_{seed}") as judge:
        for statement in (*earlier, *open_ones, *(each for some in beside for each in some), *later):
            commit(judge, statement)
        expected = mistakes.contents(judge)
    with lakebase.connect() as connection:
        assert mistakes.contents(connection) != expected

        reads = revert_and_count_reads(stored(lakebase), connection, xid, "bystander")

        assert mistakes.contents(connection) == expected
        assert reads == (0 if is_by_wal else 10)


@contextmanager
def visitors(lakebase: LocalLakebase) -> Generator[dict[int, int]]:
    """Two clients raise the `visits` of the busy members, also through a failover. Yields the last value of each row."""
    visits, has_ended = dict[int, int](), Event()

    def visit(ids: range) -> None:
        connection: Connection | None = None
        for visit in count(1):
            row = ids[visit % len(ids)]
            # A write without an answer is repeated, so the last value is known.
            while visits.get(row) != visit:
                try:
                    connection = connection or psycopg.connect(lakebase.dsn(), autocommit=True, connect_timeout=10)
                    connection.execute("UPDATE members SET visits = %s WHERE id = %s", (visit, row))
                    visits[row] = visit
                except psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction:
                    connection = None
                    assert time.monotonic() < deadline
                    hold(0.1)
            if has_ended.wait(0.02):
                break
        assert connection is not None
        connection.close()

    deadline = time.monotonic() + 900
    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(visit, drawn_histories.BUSY_IDS[first::2]) for first in range(2)]
        try:
            yield visits
        finally:
            has_ended.set()
        for client in clients:
            client.result()


def members(connection: Connection) -> dict[int, dict[str, object]]:
    """Returns the rows of `drawn_histories.SCHEMA` by their IDs."""
    found = connection.execute("SELECT id, to_jsonb(m) || jsonb_build_object('notes', notes::text) FROM members m")
    return dict(found.fetchall())


class Onlooker(Person):
    """Counts the searches of a command, each of which takes two branches."""

    def __init__(self) -> None:
        super().__init__(poll_seconds=0.02)
        self.searches = 0

    def progress(self, text: str) -> None:
        """Shows nothing."""
        self.searches += text.startswith("looking for the rows of transaction")


def judge_history(lakebase: LocalLakebase, stock: StockServer, seed: int, *, fails_over: bool) -> None:
    """Reverts the mistakes of a drawn history as one. Each row must be that of stock PostgreSQL, or a named conflict."""
    random, target, person = Random(seed), LocalTarget(lakebase.directory), Onlooker()
    history = drawn_histories.draw_history(random, 3 + seed % 3)
    conflicting = drawn_histories.conflicting_ids(history)
    assert conflicting, "the draw has no conflict"

    def apart_from_visits() -> list[tuple[object, ...]]:
        with lakebase.connect() as connection:
            return rows(connection, "SELECT (to_jsonb(m) - 'visits')::text FROM members m ORDER BY id")

    with lakebase.connect() as connection:
        commit(connection, drawn_histories.SCHEMA)
    with visitors(lakebase) as visits:
        with lakebase.connect() as connection:
            xids = [int(commit(connection, *transaction.statements)) for transaction in history]
        wrong = [xid for xid, transaction in zip(xids, history, strict=True) if transaction.is_wrong]
        typed_ids, spoiled = random.sample(wrong, len(wrong)), apart_from_visits()
        stored(lakebase)
        choices = Choices(kept_columns=drawn_histories.KEPT)
        preview = take_back(target, person, typed_ids, choices)
        if fails_over:
            lakebase.command("failover", "--force")
        earlier_visits = dict(visits)

        stopped = take_back(target, person, typed_ids, replace(choices, applies=True))
        assert (stopped.reverted_by, apart_from_visits()) == (None, spoiled), "none of the mistakes may go back"
        outcome = take_back(target, person, typed_ids, replace(choices, applies=True, skips_conflicts=True))
        assert visits != earlier_visits
    assert (person.searches, delete_previews(lakebase)) == (len(wrong), []), "only the preview searches"

    with stock.connect("postgres") as judge, judge.transaction(force_rollback=True):
        right = (statement for it in history if not it.is_wrong for statement in it.statements)
        visiting = (f"UPDATE members SET visits = {visit} WHERE id = {row}" for row, visit in visits.items())
        commit(judge, drawn_histories.SCHEMA, *right, *visiting)
        expected = members(judge)
    with lakebase.connect() as connection:
        found = members(connection)
        views = " UNION ".join(
            f"SELECT (coalesce(before, after)::members).id FROM recovered_{it}.conflicts" for it in wrong
        )
        assert {row for (row,) in rows(connection, views)} == conflicting, "the conflicts"
    for row in set(drawn_histories.IDS) - conflicting:
        assert found.get(row) == expected.get(row), "a row without a conflict"
    last = drawn_histories.last_right_values(history) | {(row, "visits"): visit for row, visit in visits.items()}
    assert {(row, name): found[row][name] for row, name in last} == last, "the later writes"
    counts = [
        [(it.transaction, it.rows, it.conflicts, it.columns) for it in each.tables] for each in (preview, outcome)
    ]
    assert counts[0] == counts[1]
    assert outcome.transactions == tuple(wrong)


@pytest.mark.promise("A revert takes back one transaction, and keeps all others")
@pytest.mark.soak
@pytest.mark.parametrize("seed", range(12))
@pytest.mark.usefixtures("app")
def test_several_mistakes_go_back_by_columns_as_one(lakebase: LocalLakebase, stock: StockServer, seed: int) -> None:
    """Right transactions commit between them in the same rows, and clients write all the time. Even seeds have a failover."""
    judge_history(lakebase, stock, seed, fails_over=seed % 2 == 0)


PLANTED_BUGS = {
    "a later write of a column that is not kept is no conflict": ("t.clashes = '{}'", "true", "the conflicts"),
    "a reused key counts as the same row": ("t.place = currtid2", "true OR t.place = currtid2", "the conflicts"),
    # The lost write may be the one that an earlier mistake conflicts with.
    "a later write of a kept column is lost": ("THEN t.", "THEN (s.old).", "(the conflicts|a row without a conflict)"),
    "a later mistake counts as a conflict": ("(writer, moment)\n", "(writer, moment) WHERE false\n", "the conflicts"),
    "each mistake is committed alone": ("SAVEPOINT trial", "COMMIT AND CHAIN; SAVEPOINT trial", "none of the mistakes"),
}
"""A part of the revert's statements, what replaces it, and the assertion that must fail."""


@pytest.mark.soak
@pytest.mark.promise("A revert takes back one transaction, and keeps all others")
@pytest.mark.parametrize("bug", PLANTED_BUGS)
@pytest.mark.usefixtures("app")
def test_planted_bug_is_noticed(
    lakebase: LocalLakebase, stock: StockServer, monkeypatch: pytest.MonkeyPatch, bug: str
) -> None:
    """The judge of the test above can fail."""
    (right, wrong, assertion), send = PLANTED_BUGS[bug], Confined.send

    def spoil(session: Confined, statements: str) -> None:
        send(session, statements.replace(right, wrong))

    monkeypatch.setattr(Confined, "send", spoil)

    with pytest.raises(AssertionError, match=f"^{assertion}"):
        judge_history(lakebase, stock, 0, fails_over=False)


@pytest.mark.promise("A revert takes back one transaction, and keeps all others")
@pytest.mark.promise("The statements that `recover` prints put a dropped table back as it was")
@pytest.mark.soak
@pytest.mark.parametrize(
    ("draw", "seed"),
    [
        (draw, seed)
        for draw, seeds in ((drawn_mistakes.pagila, 8), (drawn_mistakes.generated, 16))
        for seed in range(seeds)
    ],
)
def test_undoing_in_a_drawn_schema_leaves_what_stock_postgresql_has(
    lakebase: LocalLakebase, stock: StockServer, draw: Callable[[Random], Draw], seed: int
) -> None:
    """Stock PostgreSQL runs the later transactions without the mistake. A subscriber must arrive at the same rows.

    Then a table is dropped and recovered, and stock PostgreSQL drops only the objects that `recover` says it lacks.
    """
    drawn = draw(Random(seed))
    later = [statement for part in drawn.parts for statement in part.later]
    publishing = f"CREATE PUBLICATION p FOR {drawn.publication}" if drawn.publication else ""
    with twins(lakebase, stock, "drawn", f"{drawn.schema};\n{publishing}") as (ours, judge), ExitStack() as stack:
        follower = stack.enter_context(subscriber(lakebase, stock, "drawn", "p")) if publishing else None
        for side in (ours, judge):
            side.run(*(f"ALTER DATABASE drawn SET {setting}" for setting in drawn.settings))
        xid = run_mistake(ours, *(part.wrong for part in drawn.parts))
        ours.run(*later)
        judge.run(*(statement for part in drawn.parts for statement in part.kept), *later)
        assert ours.contents() != judge.contents()

        outcome = json.loads(stored(lakebase).command("revert", xid, "--apply", "--skip-conflicts", "--json").stdout)

        assert ours.contents() == judge.contents()
        assert any(table["conflicts"] for table in outcome["tables"]) == any(part.conflicts for part in drawn.parts)

        xid = run_mistake(ours, f"DROP TABLE {drawn.dropped} CASCADE")
        told = stored(lakebase).command("recover", "--table", drawn.dropped, "--database=drawn", "--before", xid).stdout
        ours.paste(told)

        lost = re.search(r"are not recovered: (.*)\.$", told, re.MULTILINE)
        judge.run(*(f"DROP {it}" for it in (lost[1].split(", ") if lost else ())))
        assert ours.definitions() == judge.definitions()
        for side in (ours, judge):
            side.run(drawn.last_write)
        assert ours.contents() == judge.contents()
        if follower:
            await_contents(follower, stock, judge.contents())


@pytest.mark.promise("One customer returns to a time, and all others keep their commits")
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 12))])
def test_one_customer_goes_back_to_what_stock_postgresql_has(
    lakebase: LocalLakebase, stock: StockServer, seed: int
) -> None:
    """The other customers write until the revert has ended. Even seeds have a failover."""
    drawn_customers.judge_customer(lakebase, stock, seed, fails_over=seed % 2 == 0)


@pytest.mark.soak
@pytest.mark.promise("One customer returns to a time, and all others keep their commits")
@pytest.mark.parametrize("bug", drawn_customers.PLANTED_BUGS)
def test_planted_bug_for_one_customer_is_noticed(
    lakebase: LocalLakebase, stock: StockServer, monkeypatch: pytest.MonkeyPatch, bug: str
) -> None:
    """The judge of the test above can fail."""
    (right, wrong), send = drawn_customers.PLANTED_BUGS[bug], Confined.send

    def spoil(session: Confined, statements: str) -> None:
        send(session, statements.replace(right, wrong))

    monkeypatch.setattr(Confined, "send", spoil)

    with pytest.raises(AssertionError, match=r"^the (rows|conflicts)"):
        drawn_customers.judge_customer(lakebase, stock, 1, fails_over=False)


@pytest.mark.promise("One customer returns to a time, and all others keep their commits")
@pytest.mark.soak
def test_customer_of_pagila_goes_back_while_others_rent(lakebase: LocalLakebase, stock: StockServer) -> None:
    """From Python, with a time. Films and addresses are shared, so they keep their changes, and the preview says so.

    The others rent for LAKEBASE_UNDO_SECONDS before the revert begins: 3600, with `--timeout 0`, goes back an hour.
    """
    seconds = float(os.environ.get("LAKEBASE_UNDO_SECONDS", "0"))
    shared = "UPDATE film SET rental_rate = 9.99; UPDATE address SET phone = '0' WHERE address_id = 7"
    rented, has_ended = list[str](), Event()

    def renting(number: int, customer: int) -> str:
        return f"""
            INSERT INTO rental VALUES ({number}, '2022-05-01', {number % 100 + 1}, {customer}, NULL, 1);
            INSERT INTO payment VALUES ({number}, {customer}, 1, {number}, 2.99, '2022-05-01');
            UPDATE rental SET rental_date = rental_date + interval '{number} s' WHERE rental_id = {number}
        """

    def rent(side: Side) -> None:
        with side.connect() as connection:
            while not has_ended.wait(max(0.1, seconds / 2000)):
                rented.append(renting(2000 + len(rented), 8 + len(rented) % 30))
                connection.execute(rented[-1].encode())

    with twins(lakebase, stock, "rentals", drawn_mistakes.pagila(Random(0)).schema) as (ours, judge):
        with ours.connect() as connection:
            moment = cast("datetime", value(connection, "SELECT now()"))
        ours.run(
            "DELETE FROM payment WHERE customer_id = 7 AND rental_id < 200",
            "DELETE FROM rental WHERE customer_id = 7 AND rental_id < 200",
            "UPDATE customer SET email = NULL WHERE customer_id = 7; UPDATE payment SET amount = 0 WHERE customer_id = 7",
            renting(1000, 7),
            shared,
        )
        wanted = ("--to", moment.isoformat(), "--where", "customer_id = 7", "--database=rentals")
        with ThreadPoolExecutor() as threads:
            renter = threads.submit(rent, ours)
            try:
                hold(seconds)
                preview = stored(lakebase).command("revert", *wanted).stdout
                database = api.local(lakebase.directory.root)
                outcome = database.revert_rows("customer_id = 7", to=moment, database="rentals", apply=True)
            finally:
                has_ended.set()
            renter.result()
        judge.run(shared, *rented)

        assert rented
        assert ours.contents() == judge.contents()
        assert (outcome.rows, outcome.conflicts) == (1 + 5 + 10 + 2, 0)
        assert "  by the condition: public.customer, public.payment, public.rental\n" in preview
        assert "  public.rental: 6 rows can go back" in preview
        left_out = preview.partition("Left out:")[2].partition("These rows")[0]
        unpartitioned = {it for it in judge.contents() if "payment" not in it} - {"public.customer", "public.rental"}
        assert set(re.findall(r"public\.\w+", left_out)) == unpartitioned | {"public.rental_by_category"}


@pytest.mark.soak
@pytest.mark.promise("The commands of the manual work as they are written")
def test_the_guide_works_as_typed(lakebase: LocalLakebase, app: Connection, tmp_path: Path) -> None:
    """Runs every block of docs/guides/undo.md with other transaction IDs, and pastes the statements that its outputs show.

    In `make test-all`, the other tests of `test_undo*.py` have the same commands.
    """
    began = str(value(app, "SELECT pg_current_wal_insert_lsn()::text"))
    commit(
        app,
        "CREATE TABLE orders (id int PRIMARY KEY, status text, note text)",
        "INSERT INTO orders SELECT generate_series(1, 1000), 'paid'",
        "CREATE TABLE invoices (id int, year int) PARTITION BY LIST (year); GRANT SELECT ON invoices TO PUBLIC",
        "CREATE TABLE invoices_2026 PARTITION OF invoices DEFAULT; INSERT INTO invoices SELECT generate_series(1, 5120), 2026",
    )
    ids = {"81240": commit(app, "UPDATE orders SET status = 'cancelled'"), "81302": commit(app, "DROP TABLE invoices")}
    commit(
        app,
        "UPDATE orders SET status = 'cancelled' WHERE id = 7; UPDATE orders SET status = 'sent' WHERE id = 12",
        "UPDATE orders SET note = 'call first' WHERE id = 20",
    )
    with superuser(lakebase) as connection:
        connection.execute("CREATE DATABASE shop STRATEGY file_copy")
        # An older snapshot shows which transaction has deleted the database's row.
        app.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        connection.execute("DROP DATABASE shop")
        ids["81417"] = str(value(app, "SELECT xmax::text FROM pg_database WHERE datname = 'shop'"))
        app.execute("COMMIT")
        connection.execute("CREATE DATABASE crm OWNER app STRATEGY file_copy")
    with in_lakebase(lakebase, "crm").connect() as connection:
        commit(connection, drawn_customers.OF_THE_GUIDE)
        ids["14:05"] = str(value(connection, "SELECT pg_current_wal_insert_lsn()::text"))
        commit(connection, "UPDATE deals SET amount = 0")
    (tmp_path / ".lakebase").symlink_to(stored(lakebase).directory.root)
    guide = TOP / "docs/guides/undo.md"
    text = re.sub("|".join(ids), lambda it: ids[it[0]], "".join(blocks(guide, "")))
    # Reading the WAL of the earlier tests would only take time.
    text = text.replace("'1 hour ago'", began)
    assert guide.read_text().count("```") == 2 * len(list(blocks(guide, ""))), "every block is a plain one"

    def without_numbers(output: str) -> list[str]:
        # The width of a number changes the padding after it.
        return [re.sub(r"\d[\d,]* *", "0", line.rstrip()) for line in output.rstrip().splitlines()]

    for command, shown in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", text, re.MULTILINE):
        # The guide shows no progress lines.
        seen = typed(f"{command} 2> errors || {{ cat errors; false; }}", tmp_path)
        assert not shown or without_numbers(seen) == without_numbers(shown), seen
        for sentence, statements in re.findall(r"^(.*):\n((?:  .*;\n)+)", shown, re.MULTILINE):
            as_role = ["--superuser"] if "superuser" in sentence else []
            (pasted := tmp_path / "pasted.sql").write_text(statements)
            lakebase.command("psql", *as_role, "--set=ON_ERROR_STOP=1", f"--file={pasted}")
        for statement in quoted_statements(shown):
            in_lakebase(lakebase, "app").run(statement)

    assert rows(app, "SELECT id FROM orders WHERE status <> 'paid' ORDER BY id") == [(7,), (12,)]
    assert rows(app, "SELECT id, status FROM orders WHERE note IS NOT NULL") == [(20, "paid")]
    assert number(app, "SELECT count(*) FROM invoices") == 5120
    assert rows(app, f"SELECT nspname FROM pg_namespace WHERE nspname ~ '^recovered_({'|'.join(ids.values())})$'") == []
    in_lakebase(lakebase).run("DROP DATABASE shop", "DROP DATABASE crm")
