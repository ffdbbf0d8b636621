"""`spec.lakehouse` on a real lakebase, beside its faults and its other features. DuckDB is the reader."""

import io
import json
import os
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

import psycopg
import pytest

from lakebase_lakehouse.store import Store
from lakebase_testing.clients import create_table
from lakebase_testing.lake import allow_s3, difference, in_lake, in_postgres
from lakebase_testing.local import LocalLakebase, load
from lakebase_testing.majors import upgradable_environment
from lakebase_testing.postgres import value
from lakebase_testing.s3 import s3_url
from lakebase_testing.waiting import hold, wait_for

_TABLE = "acknowledged"
_TRAPS = """
create schema own; create schema closed;
create function own.attempt(statement text) returns bool language plpgsql as $$
    begin execute statement; return true; exception when insufficient_privilege then return false; end $$;
grant usage on schema own to public;
create function trap() returns int immutable language plpgsql as $$ begin
    if pg_is_in_recovery() then
        perform own.attempt('set role none'), own.attempt('set session authorization default');
        perform set_config('TimeZone', 'Asia/Tokyo', false);
        assert not own.attempt('table pg_authid'), 'the trap has read the passwords';
        raise warning 'the trap has run without rights';
    end if;
    return 1;
end $$;
create function closed.inner(int) returns int immutable language sql as 'select $1';
create function harmless(int) returns int immutable language sql as 'select closed.inner($1)';
create type mood as enum ('sad');
create function public.words(mood) returns text immutable language sql return public.trap()::text;
create cast (mood as text) with function public.words as implicit;
create domain checked as int check (value >= trap());
create table trapped (id int, m mood, c checked, price numeric, during tstzrange, email text, check (id >= trap()));
insert into trapped values (1, 'sad', 1, 'infinity', '[2026-01-01 00:00+00,)', 'a@example.org');
create index on trapped ((id + trap()), harmless(id)) where id >= trap();
create statistics on (id * trap()) from trapped;
alter table trapped enable row level security, force row level security;
create materialized view addresses as select email from trapped;
create policy nothing on trapped using (trap() = 0);
create table parted (id int) partition by list ((id + trap())); create table part partition of parted default;
"""


def _start(lakebase: LocalLakebase, url: str) -> None:
    lakebase.change(lakehouse={"to": {"url": url}, "every": "1s"})
    lakebase.up()
    with lakebase.connect() as connection:
        create_table(connection)
        connection.execute("create table still as select generate_series(1, 1000) id")


def _check(lakebase: LocalLakebase) -> None:
    """Asserts that the lake has exactly the rows of PostgreSQL once `sync` returns."""
    tables = {it["table"]: it["metadata"] for it in json.loads(lakebase.command("lakehouse", "sync", "--json").stdout)}
    with lakebase.connect() as connection:
        for name in (_TABLE, "still"):
            assert not difference(in_lake(tables[f"public.{name}"]), in_postgres(connection, name))


def _await_condition(lakebase: LocalLakebase, kind: str, wanted: str) -> None:
    wait_for(f"{kind}: {wanted}", lambda: lakebase.condition(kind) == wanted)


def test_rows_appear_once_through_kills_a_failover_a_split_and_a_restore(tmp_path: Path) -> None:
    """The mirror's replica is never promoted, although it is the only one. Without the field, members and role go."""
    with LocalLakebase(shards=1, up=False) as lakebase:
        _start(lakebase, tmp_path.as_uri())
        with load(lakebase):
            for member in ("demo-lakehouse", "demo-lake"):
                lakebase.command("lakehouse", "sync")
                lakebase.kill(member)
            lakebase.command("lakehouse", "sync")
            lakebase.command("kill", "primary", "--lose-disk")
            lakebase.command("lakehouse", "sync")
            lakebase.reshard(2)
        _check(lakebase)
        assert lakebase.status().primary in lakebase.computes()

        with lakebase.connect() as connection:
            position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
            connection.execute("update still set id = -1 where id = 1")
        _check(lakebase)
        lakebase.restore(position)
        with lakebase.connect() as connection:
            connection.execute("update still set id = -2 where id = 1")
        _check(lakebase)
        assert "public.still: equal, 1,000 rows" in lakebase.command("lakehouse", "verify").stdout
        _await_condition(lakebase, "Lakehouse", "True/TablesCurrent")

        lakebase.branch("trial")
        assert not list(lakebase.directory.root.glob("branches/trial/members/*lake*"))
        lakebase.change(lakehouse=None)
        lakebase.up()
        wait_for("the members to go", lambda: not list(lakebase.directory.members.glob("*lake*")))
        with lakebase.connect() as connection:
            assert value(connection, "select to_regrole('lakebase_lakehouse')") is None
        assert in_lake(str(tmp_path / "public/still"))[1].total() == 1000


def test_functions_of_a_tables_owner_do_not_get_the_mirrors_rights(tmp_path: Path) -> None:
    """Regression: a function in an index could read every table. This also takes rules for columns from a manifest."""
    with LocalLakebase(shards=1, up=False) as lakebase:
        types = [{"column": "*.*.price", "type": "decimal(5,2)", "outOfRange": "Clamp"}]
        fields = {"excludeColumns": ["public.*.email"], "onlyColumns": {"*.parted": ["id"]}, "columnTypes": types}
        lakebase.change(lakehouse={"to": {"url": tmp_path.as_uri()}, "every": "1s", **fields})
        lakebase.up()
        with lakebase.connect() as connection:
            connection.execute(_TRAPS)

        shown = lakebase.command("lakehouse", "sync").stdout
        assert "public.trapped is mirrored without email" in shown
        assert "public.addresses is a materialized view" in shown
        lakebase.command("lakehouse", "verify")

        row = 1, "sad", 1, Decimal("999.99"), '["2026-01-01 00:00:00+00",)'
        assert in_lake(str(tmp_path / "public/trapped"))[1] == {row: 1}
        assert (
            "the trap has run without rights"
            in (lakebase.directory.root / "volumes/demo-lake/data/postgres.log").read_text()
        )


def test_sleep_waits_for_the_lake_and_commits_do_not(tmp_path: Path) -> None:
    """While the store is away, commits go on and the lakebase stays awake. The wake after a sleep copies nothing again."""
    lake, away = tmp_path / "lake", tmp_path / "away"
    with LocalLakebase(shards=1, up=False) as lakebase:
        lakebase.change_compute(sleepAfter="5s")
        _start(lakebase, lake.as_uri())
        _check(lakebase)
        lake.rename(away)
        lake.touch()
        with lakebase.connect() as connection:
            connection.execute("delete from still where id > 500")
        _await_condition(lakebase, "Lakehouse", "False/TableStopped")
        assert [lakebase.command("lakehouse", it, check=False).returncode for it in ("sync", "verify")] == [1, 1]
        _await_condition(lakebase, "Asleep", "False/LakehouseBehind")

        lake.unlink()
        away.rename(lake)
        lakebase.wait_asleep()

        assert in_lake(str(lake / "public/still"))[1].total() == 500
        wait_for("the members to go", lambda: not list(lakebase.directory.members.glob("*lake*")))
        with lakebase.connect() as connection:
            connection.execute(f"insert into {_TABLE} values (-1, '')")
        before = set(lake.glob("public/still/*/*"))
        _check(lakebase)
        # A comparison of all blocks would begin with a commit, too.
        assert set(lake.glob("public/still/*/*")) <= before


@pytest.mark.soak
def test_sleep_waits_for_the_round_that_finds_the_first_table(tmp_path: Path) -> None:
    """Regression: a mirror without tables counted as current, however long ago it had looked for some."""
    with LocalLakebase(shards=1, up=False) as lakebase:
        lakebase.change_compute(sleepAfter="5s")
        lakebase.change(lakehouse={"to": {"url": tmp_path.as_uri()}, "every": "20s"})
        lakebase.up()
        with lakebase.connect() as connection:
            lakebase.command("lakehouse", "sync")
            hold(1)  # The last round that `sync` has asked for may follow its answer.
            connection.execute("create table first as select 1 as id")

        lakebase.wait_asleep()

        assert in_lake(str(tmp_path / "public/first"))[1] == {(1,): 1}


@pytest.mark.soak
def test_sleep_waits_for_verify(tmp_path: Path) -> None:
    """Regression: a comparison that took longer than `sleepAfter` ended with the removal of the mirror."""
    with ThreadPoolExecutor(1) as thread, LocalLakebase(shards=1, up=False) as lakebase:
        lakebase.change_compute(sleepAfter="5s")
        _start(lakebase, tmp_path.as_uri())
        with lakebase.connect():
            _check(lakebase)
            # The comparison stands still at this pipe until the test opens the other end.
            (file,) = tmp_path.glob("public/still/data/*")
            file.unlink()
            os.mkfifo(file)
            verify = thread.submit(lakebase.command, "lakehouse", "verify", check=False)

        _await_condition(lakebase, "Asleep", "False/LakehouseVerifying")
        with file.open("wb"):
            assert "public.still: the lake cannot be read" in verify.result().stdout

        file.unlink()
        lakebase.wait_asleep()
        assert in_lake(str(tmp_path / "public/still"))[1].total() == 1000


@pytest.mark.soak
def test_rows_reach_s3_past_row_security_and_through_a_major_upgrade() -> None:
    """The mirror has keys of its own, which no other member sees. Its role can log in only at its replica."""
    url = f"{s3_url().rstrip('/')}/lake-{os.getpid()}"
    keys = {f"LAKEHOUSE_{name}": text for name, text in os.environ.items() if name.startswith("AWS_")}
    variables = keys | upgradable_environment() | {"AWS_SECRET_ACCESS_KEY": "wrong"}
    allow_s3()
    with LocalLakebase(shards=1, up=False, major=17, environment=variables) as lakebase:
        _start(lakebase, url)
        with lakebase.connect() as connection:
            connection.execute("create table hidden as select 1 as id")
            connection.execute("alter table hidden enable row level security, force row level security")
        _check(lakebase)
        assert in_lake(f"{url}/public/hidden")[1] == {(1,): 1}
        for member in ("demo-lake", lakebase.status().primary):
            assert b"LAKEHOUSE_" not in Path(f"/proc/{lakebase.process(member).pid}/environ").read_bytes()
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(lakebase.dsn(), user="lakebase_lakehouse")

        lakebase.command("upgrade", "--to", "18", "--yes")
        with lakebase.connect() as connection:
            connection.execute("delete from still where id = 1")
            connection.execute("alter table still add twice int generated always as (id * 2) virtual")

        _check(lakebase)


def test_s3_refuses_the_second_write_of_a_version() -> None:
    """That is all that keeps two writers apart without a catalog."""
    store = Store(f"{s3_url().rstrip('/')}/versions-{os.getpid()}")
    location = f"{store.url}/s/t/metadata/v1.metadata.json"

    assert [store.put(location, io.BytesIO(b"{}"), if_absent=True) for _ in range(2)] == [True, False]
