"""`spec.lakehouse` on a real lakebase, beside its faults and its other features. DuckDB is the reader.

`test_major_upgrade.py` takes a lakehouse through an upgrade.
"""

import io
import json
import os
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

import psycopg
import pytest

from lakebase_lakehouse.checked_files import from_comment
from lakebase_lakehouse.store import Store
from lakebase_testing.clients import create_table
from lakebase_testing.lake import allow_s3, difference, in_lake, in_postgres
from lakebase_testing.local import LocalLakebase, load
from lakebase_testing.postgres import value
from lakebase_testing.s3 import s3_url
from lakebase_testing.waiting import hold, wait_for

_TABLES = "acknowledged", "still"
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
        raise log 'the trap has run without rights';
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


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Not started yet: each test declares its lakehouse. Only the mirror's own keys open the S3 server."""
    s3_url()
    allow_s3()
    keys = {f"LAKEHOUSE_{name}": text for name, text in os.environ.items() if name.startswith("AWS_")}
    environment = keys | {"AWS_SECRET_ACCESS_KEY": "wrong"}
    # After an ANALYZE between the mirror's last round and a sleep, the next mirror rightly compares all blocks.
    with LocalLakebase(shards=1, up=False, parameters={"autovacuum": "off"}, environment=environment) as made:
        yield made


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The lake of the tests with a lakebase that sleeps."""
    return tmp_path_factory.mktemp("sleeping") / "lake"


@pytest.fixture(scope="module")
def bucket() -> str:
    """The URL of the lake of the other tests."""
    return f"{s3_url().rstrip('/')}/lake-{uuid.uuid4()}"


def _declare_sleeping(lakebase: LocalLakebase, directory: Path, every: str = "1s") -> None:
    lakebase.change(lakehouse={"to": {"url": directory.as_uri()}, "every": every})
    lakebase.change_compute(sleepAfter="5s")
    lakebase.up()


def _declare_awake(lakebase: LocalLakebase, bucket: str) -> None:
    """The rules for columns are those that `_TRAPS` needs."""
    types = [{"column": "*.*.price", "type": "decimal(5,2)", "outOfRange": "Clamp"}]
    rules = {"excludeColumns": ["public.*.email"], "onlyColumns": {"*.parted": ["id"]}, "columnTypes": types}
    lakebase.change(lakehouse={"to": {"url": bucket}, "every": "1s", **rules})
    lakebase.change_compute(sleepAfter=None)
    lakebase.up()
    lakebase.settled()


def _run(lakebase: LocalLakebase, statements: str) -> None:
    with lakebase.connect() as connection:
        connection.execute(statements.encode())


def _check(lakebase: LocalLakebase, *names: str) -> None:
    """Asserts that the lake has exactly the rows of PostgreSQL in these tables once `sync` returns."""
    with lakebase.connect() as connection:
        reports = json.loads(lakebase.command("lakehouse", "sync", "--json").stdout)
        tables = {it["table"]: it["metadata"] for it in reports}
        for name in names:
            assert not difference(in_lake(tables[f"public.{name}"]), in_postgres(connection, name))


def _await_condition(lakebase: LocalLakebase, kind: str, wanted: str) -> None:
    wait_for(f"{kind}: {wanted}", lambda: lakebase.condition(kind) == wanted)


def _await_no_members(lakebase: LocalLakebase) -> None:
    wait_for("the members to go", lambda: not list(lakebase.directory.members.glob("*lake*")))


@pytest.mark.promise("A lakebase falls asleep only when the lake has all commits")
def test_sleep_waits_for_the_round_that_finds_the_first_table(lakebase: LocalLakebase, directory: Path) -> None:
    """Regression: a mirror without tables counted as current, however long ago it had looked for some."""
    _declare_sleeping(lakebase, directory, every="12s")
    with lakebase.connect() as connection:
        assert json.loads(lakebase.command("lakehouse", "sync", "--json").stdout) == [], "this test has to be the first"
        hold(1)  # The last round that `sync` has asked for may follow its answer.
        connection.execute("create table first as select 1 as id")

    lakebase.wait_asleep()

    assert in_lake(str(directory / "public/first"))[1] == {(1,): 1}


@pytest.mark.promise("A lakebase falls asleep only when the lake has all commits")
@pytest.mark.promise("A lake that cannot be reached delays no commit")
def test_sleep_waits_for_the_lake_and_commits_do_not(lakebase: LocalLakebase, directory: Path) -> None:
    """While the store is away, commits go on and the lakebase stays awake. The wake after a sleep copies nothing again."""
    away = directory.with_name("away")
    _declare_sleeping(lakebase, directory)
    with lakebase.connect() as connection:
        connection.execute("create table halved as select generate_series(1, 1000) id; create table later (id int)")
        _check(lakebase, "halved", "later")
        directory.rename(away)
        directory.touch()
        connection.execute("delete from halved where id > 500")
    _await_condition(lakebase, "Lakehouse", "False/TableStopped")
    assert [lakebase.command("lakehouse", it, check=False).returncode for it in ("sync", "verify")] == [1, 1]
    _await_condition(lakebase, "Asleep", "False/LakehouseBehind")

    directory.unlink()
    away.rename(directory)
    lakebase.wait_asleep()

    assert in_lake(str(directory / "public/halved"))[1].total() == 500
    sleep = lakebase.status().sleep
    assert sleep is not None
    assert 23 * 3_600_000 < (sleep.erase_lake_ms or 0) - sleep.since_ms <= 24 * 3_600_000
    _await_no_members(lakebase)
    before = set(directory.glob("public/halved/*/*"))
    _run(lakebase, "insert into later values (1)")
    _check(lakebase, "halved", "later")
    # A comparison of all blocks would begin with a commit, too.
    assert set(directory.glob("public/halved/*/*")) <= before


@pytest.mark.promise("A lakebase stays awake while `lakehouse verify` runs")
def test_sleep_waits_for_verify(lakebase: LocalLakebase, directory: Path) -> None:
    """Regression: a comparison that took longer than `sleepAfter` ended with the removal of the mirror."""
    _declare_sleeping(lakebase, directory)
    with ThreadPoolExecutor(1) as thread:
        with lakebase.connect() as connection:
            connection.execute("create table slow as select generate_series(1, 1000) id")
            _check(lakebase, "slow")
            # The comparison stands still at this pipe until the test opens the other end.
            (file,) = directory.glob("public/slow/data/*")
            file.unlink()
            os.mkfifo(file)
            verify = thread.submit(lakebase.command, "lakehouse", "verify", check=False)

        _await_condition(lakebase, "Asleep", "False/LakehouseVerifying")
        with file.open("wb"):
            assert "public.slow: the lake cannot be read" in verify.result().stdout

    file.unlink()
    lakebase.wait_asleep()
    assert in_lake(str(directory / "public/slow"))[1].total() == 1000


@pytest.mark.promise("The owner of a table cannot use the rights of the mirror")
def test_functions_of_a_tables_owner_do_not_get_the_mirrors_rights(lakebase: LocalLakebase, bucket: str) -> None:
    """Regression: a function in an index could read every table. The mirror reads past row security, and by its rules."""
    _declare_awake(lakebase, bucket)
    _run(lakebase, _TRAPS)

    shown = lakebase.command("lakehouse", "sync").stdout
    assert "public.trapped is mirrored without these columns: email" in shown
    assert "public.addresses is a materialized view" in shown
    lakebase.command("lakehouse", "verify")

    row = 1, "sad", 1, Decimal("999.99"), '["2026-01-01 00:00:00+00",)'
    assert in_lake(f"{bucket}/public/trapped")[1] == {row: 1}
    log = lakebase.directory.volume("demo-lake") / "data/postgres.log"
    assert "the trap has run without rights" in log.read_text()
    with psycopg.connect(lakebase.dsn(), dbname="postgres", autocommit=True) as connection:
        query = "select obj_description(oid, 'pg_extension') from pg_extension where extname = 'pg_walinspect'"
        noted = wait_for("the left-out columns in PostgreSQL", lambda: from_comment(str(value(connection, query))))
    assert ("public.trapped", "email") in [it for table in noted.values() for it in table.values()]


@pytest.mark.promise("A lake on S3 has keys of its own, which no compute sees")
def test_keys_and_role_of_the_mirror_are_its_own(lakebase: LocalLakebase, bucket: str) -> None:
    """No compute sees the keys of the lake, and the role that reads all tables cannot log in at the endpoint."""
    _declare_awake(lakebase, bucket)
    _run(lakebase, "create table keyed as select 1 as id")

    _check(lakebase, "keyed")

    for member in ("demo-lake", lakebase.status().primary):
        assert b"LAKEHOUSE_" not in Path(f"/proc/{lakebase.process(member).pid}/environ").read_bytes()
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(lakebase.dsn(), user="lakebase_lakehouse")


@pytest.mark.promise("Each row reaches the lake once, through kills, a failover, a split and a restore")
def test_rows_appear_once_through_kills_a_failover_a_split_and_a_restore(lakebase: LocalLakebase, bucket: str) -> None:
    """The mirror's replica is never promoted, although it is the only one. Without the field, members and role go."""
    _declare_awake(lakebase, bucket)
    with lakebase.connect() as connection:
        create_table(connection)
        connection.execute("create table still as select generate_series(1, 1000) id")
    with load(lakebase):
        for member in ("demo-lakehouse", "demo-lake"):
            lakebase.command("lakehouse", "sync")
            lakebase.kill(member)
        lakebase.command("lakehouse", "sync")
        lakebase.command("kill", "primary", "--lose-disk")
        lakebase.command("lakehouse", "sync")
        lakebase.reshard(2)
    _check(lakebase, *_TABLES)
    assert lakebase.status().primary in lakebase.computes()

    with lakebase.connect() as connection:
        position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
        connection.execute("update still set id = -1 where id = 1")
    _check(lakebase, *_TABLES)
    lakebase.restore(position)
    _run(lakebase, "update still set id = -2 where id = 1")
    _check(lakebase, *_TABLES)
    assert "public.still: equal, 1,000 rows" in lakebase.command("lakehouse", "verify").stdout
    _await_condition(lakebase, "Lakehouse", "True/TablesCurrent")

    lakebase.branch("trial")
    assert not list(lakebase.directory.root.glob("branches/trial/members/*lake*"))
    lakebase.change(lakehouse=None)
    lakebase.up()
    _await_no_members(lakebase)
    with lakebase.connect() as connection:
        assert value(connection, "select to_regrole('lakebase_lakehouse')") is None
    assert in_lake(f"{bucket}/public/still")[1].total() == 1000


def test_s3_refuses_the_second_write_of_a_version() -> None:
    """That is all that keeps two writers apart without a catalog."""
    store = Store(f"{s3_url().rstrip('/')}/versions-{os.getpid()}")
    location = f"{store.url}/s/t/metadata/v1.metadata.json"

    assert [store.put(location, io.BytesIO(b"{}"), if_absent=True) for _ in range(2)] == [True, False]
