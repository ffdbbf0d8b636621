"""DDL and changes of rights and roles during a migration: `finish` and `back` refuse, or leave both sides equal."""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from random import Random

import pytest

from lakebase_testing.clients import Inserters, stored_ids
from lakebase_testing.environment import TESTED_MAJOR, environment
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.migration import (
    SOURCE_MAJORS,
    Application,
    Source,
    allow_subscriptions,
    cleared,
    contents,
    inside,
    interrupt,
    migrate,
    run_inside,
    source,
    store_as_earlier_release,
)
from lakebase_testing.postgres import Connection, value
from lakebase_testing.schema_changes import SCHEMA, Changes
from lakebase_testing.waiting import wait_for

FINISH = ("finish", "--yes")
_LARGE = """
create table acknowledged (id bigint primary key, note text not null) with (fillfactor = 10);
insert into acknowledged select -i, repeat('x', 700) from generate_series(1, 4500) i"""
"""35 MiB with few rows: too large to be compared whole for its size."""


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase for all tests. A failed apply worker starts again at once."""
    parameters = {"wal_level": "logical", "wal_retrieve_retry_interval": "200ms"}
    with LocalLakebase(shards=1, parameters=parameters) as lakebase:
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> Iterator[LocalLakebase]:
    """The shared lakebase. The test has to end its migration."""
    with cleared(shared):
        yield shared


def dumps(dsn: str, *, with_passwords: bool) -> list[str]:
    """Returns what stock programs say of the database and of the roles, but for the marks of a closed side."""

    def lines(program: str, *arguments: str) -> list[str]:
        line = [environment().postgres_bin / program, *arguments, f"--dbname={dsn}"]
        return subprocess.check_output(line, text=True, env=os.environ | {"PGTZ": "UTC"}).splitlines()

    schema = lines("pg_dump", "--schema-only", "--create", "--no-publications", "--no-subscriptions", "-N", "lakebase")
    roles = lines("pg_dumpall", "--roles-only", *([] if with_passwords else ["--no-role-passwords"]))
    ignored = (
        r"^(--|\\|SET |SELECT pg_c|$|CREATE DATABASE)|CONNECTION LIMIT = 0|_read_only|ROLE (app|postgres)\b|lakebase_"
    )
    # These are in the order of the roles' OIDs.
    defaults = [it for it in schema if it.startswith(("ALTER DEFAULT PRIVILEGES", "ALTER ROLE"))]
    ordered = [*(it for it in schema if it not in defaults), *sorted([*defaults, *roles])]
    # A restore distributes the cast of an array over its elements, and drops parentheses.
    plain = (re.sub(r"::text(\[\])?|[()]| GRANTED BY \w+", "", it) for it in ordered)
    return [it for it in plain if not re.search(ignored, it)]


def assert_equal(lakebase: LocalLakebase, old: Source, *, with_passwords: bool) -> None:
    """Judges without any code of `migrate`."""
    dsns = old.server.dsn("shop"), superuser_dsn(lakebase.directory, lakebase.status().primary, "shop")
    theirs, ours = (dumps(it, with_passwords=with_passwords) for it in dsns)
    assert len(theirs) > 50
    assert theirs == ours
    assert contents(old.server.connect("shop")) == contents(inside(lakebase))


def await_stream(connect: Callable[[], Connection]) -> None:
    """Waits until the other side has this one's commits."""
    with connect() as connection:
        lsn = value(connection, "select pg_current_wal_flush_lsn()")
        query = f"select bool_and(confirmed_flush_lsn >= '{lsn}') from pg_replication_slots"
        wait_for("the stream", lambda: value(connection, query), 60)


def moves_under_changes(lakebase: LocalLakebase, old: Source, random: Random, changes: Changes, *line: str) -> int:
    """Changes both sides and then only the origin, and tries the move, until it happens. Returns the number of refusals."""
    sides: list[tuple[Callable[[str], None], Callable[[], Connection]]] = [
        (old.run, lambda: old.server.connect("shop")),
        (lambda it: run_inside(lakebase, it), lambda: inside(lakebase)),
    ]
    (at_origin, connect), (at_destination, _) = sides[::-1] if line[0] == "back" else sides

    def change(where: Callable[[str], None], statements: str) -> None:
        print(f"{'origin' if where is at_origin else 'destination'}: {statements}")
        where(statements)

    for refusals in range(3):
        for _ in range(random.randrange(2, 6)):
            statements = changes.lasting()
            # The stream stops while the table's owner lacks a right, until the next `finish`.
            if "revoke delete" not in statements:
                await_stream(connect)
                change(at_origin, statements)
                change(at_destination, statements)
                at_origin(changes.writes())
        change(at_origin, changes.taken_back())
        await_stream(connect)
        lacking = changes.lasting() if refusals < 2 else "select"
        if line[0] == "back" and "revoke delete" in lacking:
            lacking = "select"
        change(at_origin, lacking)
        result = lakebase.command("migrate", *line, "--yes", "--compare=none", check=False, timeout_seconds=300)
        print(result.stdout, result.stderr)
        if result.returncode == 0:
            return refusals
        assert "make the same change in" in result.stderr
        assert old.is_open() == (line[0] == "finish")
        change(at_destination, lacking)
        if "revoke delete" in lacking:
            migrate(lakebase, *line, "--yes", "--compare=none")
            return refusals + 1
    raise AssertionError("refused although both sides had the same changes")


@pytest.mark.promise("`migrate finish` refuses after changes of schema, rights or roles, or leaves both sides equal")
@pytest.mark.timeout(1800)
@pytest.mark.soak
def test_finish_refuses_random_changes_or_leaves_both_sides_equal(shared: LocalLakebase) -> None:
    """The command's own comparison of rows is off. Each refusal is cured as it says, so every seed ends with a move.

    Odd seeds migrate as a superuser, who sees passwords, and move back again in the same way.
    """
    refusals = 0
    for seed in range(1, 22):
        print(f"seed {seed}")
        random, is_superuser = Random(seed), seed % 2 == 1
        changes = Changes(random)
        with cleared(shared), source(TESTED_MAJOR, "select", "timezone=Asia/Tokyo") as old:
            old.run(SCHEMA)
            migrate(shared, "start", "--from", old.server.dsn("shop") if is_superuser else old.url)
            way_back = ["--keep-source-current"] if is_superuser else []

            refusals += moves_under_changes(shared, old, random, changes, "finish", *way_back)

            assert not old.is_open()
            assert_equal(shared, old, with_passwords=is_superuser)
            if way_back:
                refusals += moves_under_changes(shared, old, random, changes, "back")

                assert old.is_open()
                assert_equal(shared, old, with_passwords=True)
    assert refusals > 0


@pytest.mark.promise("A table that is altered on both sides during a migration ends with the same rows")
def test_a_table_with_the_same_ddl_on_both_sides_gets_the_same_rows(lakebase: LocalLakebase) -> None:
    """Regression: after a new column with a random default, all old rows differed. The sample saw only the streamed ones.

    Clients write all the time. The large table is done before the pause, there and back.
    """
    adding = "alter table acknowledged add {} uuid default gen_random_uuid()"
    with source(TESTED_MAJOR, _LARGE) as old:

        def is_mended_before_the_pause(*line: str) -> bool:
            """On a busy machine an attempt may rightly leave the table to the pause."""
            interrupt(lakebase, "ALLOW_CONNECTIONS false", "SIGKILL", *line).communicate()
            first = "select md5(string_agg(t::text, '' order by id)) from acknowledged t where id between -4500 and -1"
            with old.superuser() as there, inside(lakebase) as here:
                return value(there, first) == value(here, first)

        allow_subscriptions(old, TESTED_MAJOR)
        migrate(lakebase, "start", "--from", old.url)
        run_inside(lakebase, adding.format("token"))
        old.run(
            f"{adding.format('token')}; insert into acknowledged select i + 1e15, '' from generate_series(1, 1000) i"
        )
        with Inserters(Application(old.url)) as inserters:
            wait_for("equal rows before the pause", lambda: is_mended_before_the_pause(*FINISH), 300)
            migrate(lakebase, *FINISH, "--keep-source-current")

        with inside(lakebase) as connection:
            assert inserters.ids()
            assert not inserters.ids() - stored_ids(connection)
        assert contents(old.server.connect("shop")) == contents(inside(lakebase))
        run_inside(lakebase, adding.format("second"))
        assert "(table public.acknowledged): make the same change in the source" in migrate(
            lakebase, "back", "--yes", check=False
        )
        assert not old.is_open()
        old.run(adding.format("second"))

        wait_for("equal rows before the pause", lambda: is_mended_before_the_pause("back", "--yes"), 300)
        migrate(lakebase, "back", "--yes")

        assert contents(old.server.connect("shop")) == contents(inside(lakebase))


@pytest.mark.promise("`migrate finish` refuses after changes of schema, rights or roles, or leaves both sides equal")
@pytest.mark.parametrize("major", SOURCE_MAJORS)
def test_each_kind_of_change_is_named_until_it_is_made_in_the_lakebase(lakebase: LocalLakebase, major: int) -> None:
    """Regression: `finish` missed all of these, so that revoked rights and old passwords worked in the lakebase."""
    named = {
        "revoke execute on function payroll() from public": "rights on function payroll() in public",
        "revoke delete on ant from shop": "rights on table ant in public",
        "alter domain amount set default 2": "domain public.amount",
        "alter table bee set (fillfactor = 50)": "table public.bee",
        "create statistics pairs on a, b from ant": "statistics public.pairs",
        "alter sequence tickets cache 5 owned by ant.id": "sequence owned by public.tickets, sequence public.tickets",
        "comment on table bee is 'busy'": "comment on table bee in public",
        "create or replace view bees as select id, kind from bee": "view public.bees",
        "alter role clerk nologin": "LOGIN of role clerk",
        "revoke reader from clerk": "membership in reader of role clerk",
        "drop role auditor": "role auditor",
        "revoke temporary on database shop from public": "TEMPORARY on the database",
        "alter database shop set work_mem = '9MB'": "database default for work_mem",
    }
    verifier = "select rolpassword from pg_authid where rolname = 'clerk'"
    with source(major, "select") as old:
        old.run(SCHEMA)
        migrate(lakebase, "start", "--from", old.server.dsn("shop"))
        assert "problem" not in migrate(lakebase, "status")
        old.run(";".join([*named, "alter role clerk password 'second'", "create role late"]))

        for said in (migrate(lakebase, "status"), migrate(lakebase, *FINISH, check=False)):
            assert [it for it in named.values() if it not in said] == [], said
            assert "late" not in said

        run_inside(lakebase, ";".join(named))
        # The lakebase's major may dump these otherwise than the source's.
        routine = """
            create table days (day int not null) partition by list (day); create table day partition of days default;
            alter table ant rename id to number; grant all on bee to clerk;
            alter default privileges for role shop grant all on tables to clerk;
            create role brief login"""
        old.run(f"{routine}; drop role late, brief")
        run_inside(lakebase, routine)
        # The refused command has copied `late`.
        said = migrate(lakebase, *FINISH, check=False)
        assert ": the roles or privileges of the source have changed (role brief, role late)" in said, said
        run_inside(lakebase, "drop role late, brief")
        old.run("alter role clerk password 'third'; delete from ant where number = 1")
        migrate(lakebase, *FINISH)

        if major == TESTED_MAJOR:
            assert_equal(lakebase, old, with_passwords=True)
        assert contents(old.server.connect("shop")) == contents(inside(lakebase))
        with old.server.connect("shop") as there, inside(lakebase) as here:
            assert value(here, verifier) == value(there, verifier)


@pytest.mark.promise("`migrate finish` refuses after changes of schema, rights or roles, or leaves both sides equal")
def test_only_a_lasting_change_just_before_the_pause_stops_the_move(lakebase: LocalLakebase) -> None:
    """The dumps were compared by then. An application's temporary tables, TRUNCATE and REFRESH must not count.

    The lakebase's table was made anew, so the stream skips its changes without an error.
    """
    table = "create table queue (id int primary key, t text); alter table queue owner to shop"
    view = "create materialized view one as select 'x'::text as x; create unique index on one (x)"
    with source(TESTED_MAJOR, f"{table}; {view}; create function payroll() returns int return 1") as old:
        migrate(lakebase, "start", "--from", old.url)
        run_inside(lakebase, f"drop table queue; {table}")

        def finish_after(statements: str) -> str:
            with (
                interrupt(lakebase, "ALLOW_CONNECTIONS false", "wait", *FINISH) as command,
                old.connect() as application,
            ):
                application.execute(statements.encode())
                return command.communicate("\n")[0]

        revoking = "revoke execute on function payroll() from public"
        assert "were changed while this command ran" in finish_after(revoking)
        assert old.is_open()
        run_inside(lakebase, revoking)
        said = finish_after("""
            create temp table basket (id serial primary key, t text check (t <> '')); truncate queue; analyze;
            insert into queue values (1); refresh materialized view one; refresh materialized view concurrently one;
            select lo_create(0)""")

        assert "now accepts writes" in said, said
        assert contents(old.server.connect("shop")) == contents(inside(lakebase))


@pytest.mark.promise("A migration that an earlier release has begun can be finished")
def test_a_migration_of_an_earlier_release_is_finished(lakebase: LocalLakebase) -> None:
    """Its record does not say which tables were changed, so all are compared. The two roles `app` may differ."""
    adding = "alter table ant add token uuid default gen_random_uuid()"
    with source(TESTED_MAJOR, "create table ant (id int primary key); insert into ant values (1)") as old:
        old.run("create role app createdb")
        migrate(lakebase, "start", "--from", old.url)
        store_as_earlier_release(lakebase)
        old.run(adding)
        run_inside(lakebase, adding)
        old.run("alter role reader login")
        assert "(LOGIN of role reader)" in migrate(lakebase, *FINISH, check=False)
        old.run("alter role reader nologin")

        migrate(lakebase, *FINISH, "--compare=none")

        assert (old.traces(), old.is_open()) == ([], False)
        assert contents(old.server.connect("shop")) == contents(inside(lakebase))
