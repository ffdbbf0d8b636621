"""`migrate` from a running stock PostgreSQL: there and back under load, what it refuses, and how it fails."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing
from functools import partial

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from lakebase_operator.api.roles import DeclaredDatabase
from lakebase_operator.postgres.declare.declared_databases import ensure_database
from lakebase_testing.clients import Inserters, stored_ids
from lakebase_testing.environment import TESTED_MAJOR
from lakebase_testing.local import LocalLakebase
from lakebase_testing.migration import (
    SMALL,
    SOURCE_MAJORS,
    Application,
    allow_subscriptions,
    cleared,
    contents,
    inside,
    interrupt,
    kill_at,
    migrate,
    more,
    owner_dsn,
    run_inside,
    source,
    store_as_earlier_release,
    storing,
)
from lakebase_testing.pgbouncer import PgBouncer
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase for all tests. A few hundred tables exhaust its locks."""
    with LocalLakebase(shards=1, parameters={"wal_level": "logical", "max_locks_per_transaction": "10"}) as lakebase:
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> Iterator[LocalLakebase]:
    """The shared lakebase. The test has to end its migration."""
    with cleared(shared):
        yield shared


@pytest.mark.promise("A database moves in whole, with its rows, sequences and schema")
@pytest.mark.promise("A database moves in and back while clients write, and no commit is lost")
@pytest.mark.promise("A migration goes on after a kill of its command or of the primary, and no commit is lost")
@pytest.mark.parametrize(
    "major",
    SOURCE_MAJORS,
)
def test_a_database_moves_in_and_back_under_load(lakebase: LocalLakebase, major: int) -> None:
    """Clients try both sides all the time, and each acknowledged row is on both at the end.

    The first `finish` loses the primary just before the move is decided, and the second is killed just after it.
    """
    finish = ("finish", "--yes", "--keep-source-current")
    with source(major) as old:
        application = Application(old.url)
        with Inserters(application, threads=2) as inserters:
            old.run("create role app; alter role app set work_mem = '7MB'")
            checked = migrate(lakebase, "check", "--from", old.url)
            assert old.traces() == []
            migrate(lakebase, "start", "--from", old.url)
            application.addresses.append(new := owner_dsn(lakebase))
            with old.connect() as connection:
                # Each of these would fail if its table were published.
                connection.execute(
                    "update early set value = 'e'; update whole set a = 2; delete from journal where id = 1"
                )
                connection.execute("insert into carts values (8); select lo_put(4711, 2000000, 'x'), lo_unlink(4712)")
            assert re.search(
                r"shop: following\n  lag: .*\n  WAL held at the source: .*\n  next", migrate(lakebase, "status")
            )
            more(inserters)
            allow_subscriptions(old, major)
            if major < 16:
                run_inside(lakebase, "alter role shop superuser")

            kill_at(lakebase, storing("compared"), "primary", *finish)
            wait_for("the source to open again", old.is_open)
            kill_at(lakebase, storing("moved"), "SIGKILL", *finish)
            assert "now accepts writes" in migrate(lakebase, *finish)

            assert not old.is_open()
            more(inserters)
            with psycopg.connect(new, autocommit=True) as connection:
                assert not inserters.ids() - stored_ids(connection)
                assert value(connection, "select count(*) from carts") == 2
                assert value(connection, "select * from total") == 1
                assert value(connection, "show search_path") == '"$user", public, "Odd \'schema\' :x"'
                assert value(connection, "select count(*) from pg_indexes where indexdef like '%(f)'") == 1
                assert value(connection, "select convalidated from pg_constraint where conname = 'positive'") is False
                connection.execute("update early set value = 'back'; select lo_from_bytea(4713, 'new')")

            returned = migrate(lakebase, "back", "--yes")

            inserters.end()
        with old.connect() as connection:
            assert not inserters.ids() - stored_ids(connection)
            # The clients went on at the source for a moment.
            with inside(lakebase) as closed:
                last = value(closed, "select max(number) from acknowledged")
            connection.execute(
                "delete from journal where id in (select id from acknowledged where number > %s)", [last]
            )
            connection.execute("delete from acknowledged where number > %s", [last])
            assert value(connection, f"select last_value >= {last} from acknowledged_number_seq")
        theirs, ours = contents(old.server.connect("shop")), contents(inside(lakebase))
        assert {name for name in {*theirs, *ours} if theirs.get(name) != ours.get(name)} <= {
            '"public"."acknowledged_number_seq"'
        }
        assert old.traces() == []
    for part in (
        "no replica identity",
        "public.journal",
        "public.carts",
        "public.whole",
        "large objects (2)",
        "No obstacles",
    ):
        assert part in checked
    assert "Compared: 8 of 8 tables are equal in all rows" in returned
    assert "s3cret" not in lakebase.command("logs").stdout
    with lakebase.connect() as connection:
        assert value(connection, "show work_mem") == "7MB"


@pytest.mark.promise("The first copy of a migration goes on without its command, and admits no users")
@pytest.mark.promise("The copy of a migration can be opened when its source is lost")
def test_the_copy_builds_its_keys_without_the_command_and_opens_without_its_source(lakebase: LocalLakebase) -> None:
    """Until a key is back, an update stops the stream. Meanwhile the copy has a superuser's rights, so users are kept out.

    Regression: a sequence that the application calls itself gave duplicate keys on a branch, unannounced.
    """
    schema = f"""{SMALL};
        create sequence tickets; create table debts (id int generated always as identity (increment -1) primary key);
        create table "a b" (i int, j int, constraint "its key" primary key (j, i) with (fillfactor = 70));
        create table parents (i int primary key, t text); create table children (i int primary key references parents);
        create table grouped (i int primary key, t text); create view groups as select t from grouped group by i;
        alter database shop set role = shop; alter database shop set default_transaction_isolation = serializable"""
    keys = (
        "select array_agg(pg_get_indexdef(conindid) || conname order by conname) from pg_constraint where contype = 'p'"
    )
    keys += " and connamespace = 'public'::regnamespace"
    owner = "select datdba::regrole::text from pg_database where datname = 'shop'"
    with source(TESTED_MAJOR, schema) as old, old.connect() as there:
        interrupt(lakebase, "CREATE PUBLICATION", "SIGKILL", "start", "--from", old.url).communicate()
        with inside(lakebase) as here:
            assert value(here, owner) == "postgres"
            assert re.findall(r"ON public\.(\w+)", str(value(here, keys))) == ["grouped", "parents"]
            with pytest.raises(psycopg.OperationalError, match="permission denied"):
                psycopg.connect(owner_dsn(lakebase))

            interrupt(lakebase, "copied_tables", "SIGKILL", "start", "--from", old.url).communicate()
            there.execute("update acknowledged set note = 'later'")

            wait_for("the update", lambda: here.execute("select note from acknowledged").fetchall() == [("later",)])
            wait_for("all keys", lambda: value(here, keys) == value(there, keys))
            migrate(lakebase, "start", "--from", old.url)
            assert value(here, "select subrunasowner from pg_subscription") is False
        with inside(lakebase) as here:
            assert [value(here, it) for it in ("show transaction_read_only", "show role", owner)] == [
                "on",
                "shop",
                "shop",
            ]
            there.execute("insert into debts select from generate_series(1, 5)")
            wait_for("the rows", lambda: value(here, "select count(*) from debts") == 5)

        said = migrate(lakebase, "finish", "--yes", "--source-is-gone")

    assert "the sequences public.tickets were not advanced" in said
    with inside(lakebase) as connection:
        assert value(connection, "insert into debts default values returning id") == -6


@pytest.mark.promise("`migrate check` names each obstacle with its cure")
def test_check_names_each_obstacle_with_its_cure(lakebase: LocalLakebase) -> None:
    """`start` refuses the same, and neither leaves anything."""
    with source(TESTED_MAJOR, SMALL, "wal_level=replica", "max_replication_slots=2") as old:
        old.run("""
            alter role shop noreplication nobypassrls; alter role shop set statement_timeout = '1min'; create schema lakebase;
            create table foreigners (i int primary key);
            create trigger twice before update on acknowledged for each row execute function suppress_redundant_updates_trigger();
            alter table acknowledged enable always trigger twice, enable row level security, force row level security;
            create function total() returns bigint language sql as 'select 1';
            create view totals as select total(); create materialized view kept as table totals;
            create or replace function total() returns bigint language sql as 'select count(*) from foreigners';
            create extension cube; update pg_extension set extname = 'absent' where extname = 'cube'""")
        with lakebase.connect() as connection:
            connection.execute("create table present ()")

        said = migrate(lakebase, "start", "--from", old.url, "--database", "app", check=False)

        for part in (
            "wal_level = replica: set it to logical",
            "max_replication_slots is too low: the copy needs 3 in addition to those in use, but the setting leaves only 2",
            'ALTER ROLE "shop" REPLICATION',
            "does not own the tables public.foreigners",
            "cannot read all rows of public.acknowledged",
            "triggers twice on public.acknowledged",
            "lacks the extensions absent",
            "statement_timeout would cancel the copy",
            "schema lakebase is reserved",
            "the functions public.total() refer to a table or a function without its schema",
            "app is not empty (table public.present)",
        ):
            assert part in said, said
        with lakebase.connect() as connection:
            connection.execute("drop table present")
        assert "password authentication failed" in migrate(
            lakebase, "check", "--from", old.url.replace("%20", ""), check=False
        )


@pytest.mark.promise("If `migrate finish` fails, hangs or dies before the move, the source opens again by itself")
@pytest.mark.promise("`migrate abort` leaves nothing at the source")
@pytest.mark.promise("A migration that cannot go on says why, and does not wait for ever")
@pytest.mark.promise("A migration that an earlier release has begun can be aborted")
def test_a_failed_finish_leaves_the_source_open_and_abort_leaves_nothing(lakebase: LocalLakebase) -> None:
    """The causes: a stalled stream, a view that fails, DDL, a prepared transaction, rows that differ, and a command that hangs
    or dies while writes wait.

    Regression: it waited ten minutes for the stream, and closed the source although the view could not be read.
    """
    finish = ("finish", "--yes")
    schema = f"{SMALL}; create materialized view share as select 1 / count(*) from acknowledged"
    with source(TESTED_MAJOR, schema) as old:
        migrate(lakebase, "start", "--from", old.url, "--database", "app")
        run_inside(lakebase, "insert into acknowledged values (1, 'here')", "app")
        old.run("insert into acknowledged values (1, 'there'); delete from acknowledged")
        assert "changes are not being applied" in migrate(lakebase, *finish, check=False)

        run_inside(lakebase, "delete from acknowledged where id = 1", "app")
        assert "public.share cannot be refreshed" in migrate(lakebase, *finish, check=False)
        assert old.is_open()
        old.run("insert into acknowledged values (0, '')")

        old.run("create table later (i int primary key); alter table later owner to shop; insert into later values (1)")
        assert "schema of the source has changed (constraint public.later later_pkey, table" in migrate(
            lakebase, "status"
        )
        assert "make the same change in the lakebase" in migrate(lakebase, *finish, check=False)
        with inside(lakebase, "app") as connection:
            connection.execute("set default_transaction_read_only = off")
            connection.execute("create table later (i int primary key); alter table later owner to shop")
            wait_for("the row", lambda: stored_ids(connection) == {0})
            connection.execute("update acknowledged set note = 'changed here'")

        old.run("begin; insert into later values (2); prepare transaction 'open'")
        assert "open are prepared" in migrate(lakebase, *finish, check=False)
        old.run("rollback prepared 'open'")
        said = migrate(lakebase, *finish, check=False)
        assert "rows of public.acknowledged differ" in said
        assert "the source accepts connections again" in said
        assert old.is_open()

        for how in ("SIGKILL", "SIGSTOP"):
            with interrupt(
                lakebase, "pg_prepared_xacts", how, *finish, "--give-up-after=8", "--compare=none"
            ) as command:
                try:
                    wait_for(f"the source to open again after {how}", old.is_open)
                finally:
                    # The block's end waits for the command, which a stopped one would make endless.
                    command.send_signal(signal.SIGCONT)
                assert how == "SIGKILL" or "writes were blocked for 8 s" in command.communicate()[0]

        store_as_earlier_release(lakebase)
        assert "Nothing is left at the source" in migrate(lakebase, "abort")
        assert (old.traces(), old.is_open()) == ([], True)
    with lakebase.connect() as connection:
        connection.execute("select lakebase.wait_lsn('0/0'); create table acknowledged (); drop table acknowledged")


def test_a_check_through_a_pooler_leaves_its_connections_alone(lakebase: LocalLakebase) -> None:
    """Regression: the pooled connection kept the command's search path, and every query of the application failed."""
    settings = "select array_agg(name || setting order by name) from pg_settings"
    with source(TESTED_MAJOR, SMALL) as old:
        old.run("alter role shop password 'plain'")
        direct = make_conninfo(old.url, password="plain")
        with (
            PgBouncer(direct, pool_mode="transaction", default_pool_size="1") as pooler,
            psycopg.connect(pooler.dsn, autocommit=True) as application,
        ):
            before = value(application, settings), value(application, "select pg_backend_pid()")

            for form in ("check", "start"):
                said = migrate(lakebase, form, "--from", pooler.dsn, check=False)

                assert stored_ids(application) == {0}
                assert (value(application, settings), value(application, "select pg_backend_pid()")) == before
                assert "obstacle: the address of the source is that of a pooler" in said


def test_check_names_the_limits_of_the_lakebase(lakebase: LocalLakebase) -> None:
    """Regression: a fourth migration waited for a worker for ever, and too many tables were blamed on the source.

    Also, the migration's record, with the source's password, reached publications and slots in the database `postgres`.
    """
    waiting = "connection 'host=/dev/null/none' publication none with (connect = false)"
    with source(TESTED_MAJOR, SMALL) as old, inside(lakebase, "postgres") as connection:
        for number in range(3):
            connection.execute(f"create subscription s{number} {waiting}; alter subscription s{number} enable".encode())
        connection.execute("select pg_create_logical_replication_slot('decodes', 'test_decoding')")
        connection.execute("create publication everything for all tables")
        said = migrate(lakebase, "check", "--from", old.url, check=False)
        connection.execute("select pg_drop_replication_slot('decodes'); drop publication everything")
        for number in range(3):
            changes = f"alter subscription s{number} disable; alter subscription s{number} set (slot_name = none)"
            connection.execute(f"{changes}; drop subscription s{number}".encode())
        assert "max_logical_replication_workers (4) of the lakebase is too low" in said
        assert "publications everything in the lakebase's database postgres are FOR ALL TABLES" in said
        assert "replication slots decodes decode all tables" in said

        with old.connect() as owner:
            owner.execute("".join(f"create table t{it} (t text primary key);" for it in range(700)).encode())
        assert "raise max_locks_per_transaction in the lakebase's" in migrate(
            lakebase, "check", "--from", old.url, check=False
        )


SETTINGS_OF_AN_EXTENSION = """
create table settings (n int); insert into settings values (1); grant select on settings to public;
alter extension plpgsql add table settings;
update pg_extension set extconfig = array['settings'::regclass::oid], extcondition = '{""}' where extname = 'plpgsql'
"""


def test_a_source_without_obstacles_moves_in_and_back(lakebase: LocalLakebase) -> None:
    """Regression: each of these passed `check` unnamed, and then stalled the stream, failed a command or changed a result.

    `back` left new rows of an extension's table behind, and a changed entry of the manifest opened the outdated copy again.
    """
    schema = f"""{SMALL};
        create domain document as json; create type pair as (d document[], n int);
        create table papers (d document, n int); create table pairs (p pair, n int); create table words (w varchar[], n int);
        alter table papers replica identity full; alter table pairs replica identity full;
        alter table words replica identity full;
        insert into papers values ('1', 1); insert into pairs values (('{{1}}', 1), 1); insert into words values ('{{a}}', 1);
        revoke insert on acknowledged from shop;
        create table latin (t text); insert into latin values (E'caf\\xe9');
        create table ddl_log (id serial primary key, tag text)"""
    with source(TESTED_MAJOR, schema, "timezone=Asia/Tokyo", encoding="SQL_ASCII") as old:
        allow_subscriptions(old, TESTED_MAJOR)
        old.run("""
            alter role all set work_mem = '5MB'; create role ana login password 'ana';
            alter role ana set session_preload_libraries = absent; alter role reader set session_preload_libraries = auto_explain;
            create function log() returns event_trigger language plpgsql
              as $$ begin insert into ddl_log (tag) values (tg_tag); raise info E'logged\\n%', tg_tag; end $$;
            create event trigger logging on ddl_command_end execute function log()""")

        checked = migrate(lakebase, "check", "--from", old.url)
        migrate(lakebase, "start", "--from", old.url)
        old.run("""
            update papers set n = 2; update pairs set n = 2; update words set n = 2; insert into acknowledged values (1, '');
            insert into latin values (E'\\xff'); select lo_from_bytea(7, 'x'); alter large object 7 owner to shop""")
        old.run(SETTINGS_OF_AN_EXTENSION)
        run_inside(lakebase, SETTINGS_OF_AN_EXTENSION)
        way_back = ("finish", "--yes", "--keep-source-current")
        assert "must write to the tables public.acknowledged" in migrate(lakebase, *way_back, check=False)
        old.run("grant insert on acknowledged to shop")
        run_inside(lakebase, "grant insert on acknowledged to shop")
        assert "event triggers would write to public.ddl_log" in migrate(lakebase, *way_back, check=False)
        old.run("grant set on parameter session_replication_role to shop")
        assert re.search(r"Compared: (\d+) of \1 tables are equal in all rows", migrate(lakebase, *way_back))
        run_inside(lakebase, "insert into latin values (E'\\xfe'); select lo_put(7, 0, 'y')")
        with inside(lakebase) as connection:
            connection.execute("set client_encoding = UTF8")
            assert value(connection, "show work_mem") == "5MB"
            libraries = "select array_agg(rolname::text) from pg_roles where rolconfig::text like '%preload%'"
            assert value(connection, libraries) == ["reader"]
        run_inside(lakebase, "insert into settings values (2)")
        assert "the rows of public.settings differ" in migrate(lakebase, "back", "--yes", check=False)
        unlogged = "begin; set local session_replication_role = replica; {}; commit"
        for run in (old.run, partial(run_inside, lakebase)):
            run(unlogged.format("revoke select on settings from public"))
        assert "may not read public.settings" in migrate(lakebase, "back", "--yes", check=False)
        for run in (old.run, partial(run_inside, lakebase)):
            run(unlogged.format("grant select on settings to public"))
        run_inside(lakebase, "delete from settings where n = 2")
        migrate(lakebase, "back", "--yes")

        assert contents(old.server.connect("shop")) == contents(inside(lakebase))
        with inside(lakebase, "postgres") as admin, pytest.raises(psycopg.Error, match="outdated copy"):
            ensure_database(DeclaredDatabase(name="shop", owner="shop"), lambda name: inside(lakebase, name), admin)
    for part in (
        "TimeZone = 'Asia/Tokyo'",
        "for session_preload_libraries stay behind",
        "the event triggers logging",
        "a column without equality is not replicated, but copied during `migrate finish`, which blocks writes for longer; "
        "a primary key avoids that: public.papers (16 KiB), public.pairs",
    ):
        assert part in checked, checked
    assert "public.words" not in checked


@pytest.mark.promise("`migrate abort` leaves nothing at the source")
@pytest.mark.soak
def test_abort_does_not_wait_for_the_build_of_a_key(lakebase: LocalLakebase) -> None:
    """A large key takes hours, during which the source would keep its WAL. Here a reader holds the build up."""
    with source(TESTED_MAJOR, SMALL) as old:
        interrupt(lakebase, "CREATE PUBLICATION", "SIGKILL", "start", "--from", old.url).communicate()
        with closing(inside(lakebase)) as reader:
            reader.execute("begin; lock acknowledged in access share mode")
            interrupt(lakebase, "copied_tables", "SIGKILL", "start", "--from", old.url).communicate()
            wait_for("the build", lambda: value(reader, "select count(*) from pg_locks where not granted"))

            migrate(lakebase, "abort")

        assert old.traces() == []


@pytest.mark.promise("`migrate abort` drops no database that was filled in another way")
def test_abort_keeps_a_database_that_was_filled_otherwise(lakebase: LocalLakebase) -> None:
    """After a failed `start`, a person may load a dump under the same name."""
    with source(TESTED_MAJOR, SMALL) as old:
        interrupt(lakebase, "CREATE DATABASE", "SIGKILL", "start", "--from", old.url).communicate()
        with inside(lakebase, "postgres") as connection:
            connection.execute("create database shop")
        with inside(lakebase) as connection:
            connection.execute(SMALL)

            assert "was not dropped, because it has contents" in migrate(lakebase, "abort")
            assert stored_ids(connection) == {0}


@pytest.mark.promise("A migration that cannot go on says why, and does not wait for ever")
@pytest.mark.soak
def test_a_lost_slot_and_a_failing_copy_are_named(lakebase: LocalLakebase) -> None:
    """PostgreSQL would repeat both attempts for ever."""
    failing = f"{SMALL}; alter table acknowledged add check (current_database() = 'shop')"
    with source(TESTED_MAJOR, failing) as old:
        assert "the copy keeps failing" in migrate(
            lakebase, "start", "--from", old.url, "--database=other", check=False
        )
        assert "attempts to copy a table have failed" in migrate(lakebase, "status")
        old.run("""
            alter role shop noreplication; commit;
            select pg_terminate_backend(pid, 5000) from pg_stat_replication;
            select pg_drop_replication_slot(slot_name) from pg_replication_slots;
            alter role shop replication""")

        assert "the source has lost the migration's replication slot" in migrate(
            lakebase, "finish", "--yes", check=False
        )
        migrate(lakebase, "abort")
        assert old.traces() == []


@pytest.mark.soak(tool="Wagtail")
def test_a_django_application_moves_whole(lakebase: LocalLakebase, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Wagtail's migrations make a schema that we did not write. Afterwards the application finds nothing to migrate."""
    site = tmp_path_factory.mktemp("site")

    def wagtail(*line: str, **variables: str) -> str:
        command = ["uv", "run", "--quiet", "--no-project", "--with=wagtail==7.0", "--with=psycopg[binary]", *line]
        return subprocess.check_output(command, cwd=site, env=os.environ | variables, text=True)

    def manage(dsn: str, *line: str) -> str:
        parts = conninfo_to_dict(dsn)
        return wagtail("python", "manage.py", *line, **{f"PG{key.upper()}": str(it) for key, it in parts.items()})

    wagtail("wagtail", "start", "shop", ".")
    (site / "shop/settings/local.py").write_text(
        "DATABASES = {'default': {'ENGINE': 'django.db.backends.postgresql', 'NAME': 'shop'}}"
    )
    with source(TESTED_MAJOR, "select") as old:
        manage(old.url, "migrate")
        migrate(lakebase, "start", "--from", old.url)
        manage(old.url, "createsuperuser", "--no-input", "--username=ana", "--email=ana@example.org")

        migrate(lakebase, "finish", "--yes")

        assert contents(inside(lakebase)) == (moved := contents(old.server.connect("shop")))
    assert len(moved) > 80
    manage(new := owner_dsn(lakebase), "migrate", "--check")
    manage(new, "createsuperuser", "--no-input", "--username=ben", "--email=ben@example.org")
