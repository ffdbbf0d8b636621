"""`lakebase upgrade` with real servers of both majors: what comes along, what is refused, and the ways back."""

import re
import shutil
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from lakebase_operator.naming import page_server
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.consumers import LOGICAL, as_superuser, receiving, wait_refused
from lakebase_testing.environment import IS_SOAK, scratch
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase, superuser_dsn
from lakebase_testing.majors import amcheck, is_known_to_fail, upgradable_environment
from lakebase_testing.postgres import Connection, StockServer, base_backup, value
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.timeout(1200)

ROWS = 20_000
SCHEMA = f"""
create table t (i int primary key, digest text, long text);
insert into t select i, md5(i::text) from generate_series(1, {ROWS}) i;
update t set long = (select string_agg(md5(n::text), '') from generate_series(1, 300) n) where i % 2000 = 0;
create index on t using gin (to_tsvector('simple', digest));
create sequence numbers; select setval('numbers', 41);
create unlogged table volatile (i int primary key);
select lo_from_bytea(4711, 'large');
analyze t;
"""
TEXTS = """
create table news (title text, name text, words tsvector generated always as (to_tsvector('simple', title)) stored);
insert into news select 'Ärger ' || i, U&'\\A7CB' from generate_series(1, 500) i;
create index on news using gin (to_tsvector('simple', title));
create index on news (lower(name));
"""
"""For a database of the built-in provider. U+A7CB has a lower case since Unicode 16."""
SEARCHES = (
    "to_tsvector('simple', title) @@ to_tsquery('simple', 'Ärger')",
    "words @@ to_tsquery('simple', 'Ärger')",
    "lower(name) = lower(U&'\\A7CB')",
)
CONTENTS = "select count(*), md5(string_agg(digest || coalesce(long, ''), '' order by i)), lo_get(4711) from t"


def major(database: LocalLakebase | LocalBranch) -> int:
    """The major that answers clients."""
    return announced(database.dsn())


def announced(dsn: str) -> int:
    """The major that a new client is told."""
    with psycopg.connect(dsn) as connection:
        return connection.info.server_version // 10_000


def contents(database: LocalLakebase | LocalBranch) -> object:
    """A digest of the rows of `SCHEMA`."""
    with database.connect() as connection:
        return connection.execute(CONTENTS).fetchone()


def in_texts(lakebase: LocalLakebase) -> Connection:
    """Connects to the database of `TEXTS`, where queries use indexes."""
    where = superuser_dsn(lakebase.directory, lakebase.status().primary, "texts")
    return psycopg.connect(where, autocommit=True, options="-c enable_seqscan=off", client_encoding="UTF8")


def found_texts(lakebase: LocalLakebase) -> list[object]:
    """How many rows each of `SEARCHES` finds."""
    with in_texts(lakebase) as connection:
        return [value(connection, f"select count(*) from news where {search}") for search in SEARCHES]


def test_an_upgrade_keeps_every_commit_and_has_two_ways_back(tmp_path: Path) -> None:
    """Clients of the pooler see no error, and a slot's consumer misses no row. Then: undo, upgrade again, restore.

    Regressions: searches missed rows, and nothing said so. After the undo, the consumer skipped every change without an error.
    """
    with LocalLakebase(
        replicas=1, parameters=LOGICAL, environment=upgradable_environment(), major=17, up=False
    ) as lakebase:
        lakebase.change(pooler={})
        lakebase.up()
        with lakebase.connect() as connection, as_superuser(lakebase) as superuser:
            create_table(connection)
            connection.execute(SCHEMA.encode())
            superuser.execute("alter role app replication")
            superuser.execute("create role visitor login password 'secret'")
            superuser.execute("alter system set work_mem = '7MB'")
            superuser.execute("vacuum full pg_class")
            superuser.execute("select pg_create_logical_replication_slot('feed', 'test_decoding')")
            superuser.execute(
                "create database texts template template0 locale 'C' locale_provider builtin builtin_locale 'C.UTF-8'"
            )
            early = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
        with in_texts(lakebase) as connection:
            connection.execute(TEXTS)
        assert found_texts(lakebase) == [500] * len(SEARCHES)
        before, pooler, old_branch = contents(lakebase), lakebase.dsn(pooler=True), lakebase.branch("old")

        with receiving(lakebase, "feed", tmp_path) as consumer:
            with Inserters(lambda: pooler) as inserters:
                wait_for("rows at the consumer", consumer.ids)
                said = lakebase.command("upgrade", "--to", "18", "--yes").stdout
                wanted = inserters.count() + 20
                wait_for("rows on 18", lambda: inserters.count() >= wanted)
            wait_for("every row at the consumer", lambda: inserters.ids() <= consumer.ids())

        assert (inserters.errors, major(lakebase), contents(lakebase)) == ([], 18, before)
        wait_for("the pooler to name 18", lambda: announced(pooler) == 18)
        assert "Write `majorVersion: 18`" in said
        rehearsed, upgraded = re.findall(r"-- in the database texts\n((?:  .*\n)+)", said)
        assert (rehearsed, found_texts(lakebase)) == (upgraded, [0] * len(SEARCHES))
        with in_texts(lakebase) as connection:
            for statement in upgraded.splitlines():
                connection.execute(statement.encode())
        assert found_texts(lakebase) == [500] * len(SEARCHES)
        assert (major(old_branch), contents(old_branch)) == (17, before)
        with lakebase.connect() as connection:
            assert inserters.ids() <= stored_ids(connection)
            assert value(connection, "show work_mem") == "7MB"
            assert value(connection, "select count(*) from pg_stats where tablename = 't'") == 3
            assert value(connection, "select nextval('numbers') > 41") is True
            connection.execute("insert into volatile values (1); create table dropped ()")
            connection.execute("drop table dropped")
            connection.execute("delete from t where i = 1")
        psycopg.connect(lakebase.dsn(), user="visitor", password="secret").close()
        assert "dropped public.dropped" in lakebase.command("history").stdout
        # The manifest still names no version, as under GitOps.
        assert "PostgreSQL 18 runs, and spec.postgres.majorVersion is 17" in lakebase.up().stdout
        assert "already" in lakebase.command("upgrade", "--to", "18").stdout
        assert "only to a later major" in lakebase.command("upgrade", "--to", "17", check=False).stderr

        with receiving(lakebase, "feed", tmp_path) as consumer:
            assert re.search(r"Lost: about \d+ transactions", lakebase.command("upgrade", "--undo", "--yes").stdout)
            assert (major(lakebase), contents(lakebase)) == (17, before)
            wait_refused(consumer.process.log, "feed")
        term = lakebase.wait_ready().term
        lakebase.command("kill", "primary")
        lakebase.wait_failover(term)
        with as_superuser(lakebase) as superuser:
            assert value(superuser, "select count(*) from pg_replication_slots where slot_type = 'logical'") == 0

        lakebase.command("upgrade", "--to", "18", "--yes")
        assert (major(lakebase), contents(lakebase)) == (18, before)
        assert "the earlier major runs again" in lakebase.command("restore", "--to", early, "--yes").stdout
        assert (major(lakebase), contents(lakebase)) == (17, before)


@pytest.mark.soak
def test_pages_with_records_of_both_majors_go_through_compaction_a_split_and_a_backup() -> None:
    """No checkpoint lies between the updates of either major, so the pages have no image between their records."""
    backups = scratch("backups")
    with LocalLakebase(shards=1, environment=upgradable_environment(), major=17, up=False) as lakebase:
        lakebase.change(backup={"to": {"url": f"file://{backups}"}, "schedule": "0 0 29 2 *", "prove": "never"})
        lakebase.up()
        with lakebase.connect() as connection:
            connection.execute(SCHEMA.encode())
            connection.execute("update t set digest = 'of 17' where i % 7 = 0")
        lakebase.command("backup")
        backup = lakebase.status().backup
        assert backup is not None
        assert backup.last is not None
        lakebase.command("upgrade", "--to", "18", "--yes")
        with lakebase.connect() as connection:
            connection.execute("update t set digest = 'of 18' where i % 5 = 0; delete from t where i % 11 = 0")
            connection.execute("vacuum t")
        expected = contents(lakebase)
        for route in ("/v1/freeze", "/v1/compact"):
            assert (
                lakebase.admin(page_server(NAME, lakebase.status().shards[0].shard)).call("POST", route).status == 200
            )
        lakebase.reshard(2)
        lakebase.command("backup", "--prove")
        lakebase.command("down")
        for volume in (lakebase.directory.root / "volumes").iterdir():
            if "-sk-" not in volume.name:
                shutil.rmtree(volume)
        lakebase.up()

        assert (major(lakebase), contents(lakebase)) == (18, expected)
        amcheck(lakebase)
        for chosen, wanted in (({}, 18), ({"number": backup.last.number}, 17)) if IS_SOAK else ():
            with LocalLakebase(shards=1, environment=lakebase.environment, major=17, up=False) as restored:
                restored.change(bootstrap={"restore": {"from": f"file://{backups}", **chosen}})
                restored.up()
                assert (major(restored), contents(restored) == expected) == (wanted, wanted == 18)
    shutil.rmtree(backups)


@pytest.mark.soak
def test_a_subscription_goes_on_without_a_gap_or_a_repeat() -> None:
    """The rehearsal's branch must take nothing from the publisher. A repeat would stop the subscription at the key."""
    publisher = StockServer.create(scratch("publisher"), base_backup(), settings={"wal_level": "logical"})
    publisher.start()
    try:
        with LocalLakebase(shards=1, environment=upgradable_environment(), major=17) as lakebase:
            with publisher.connect() as source, lakebase.connect() as connection, as_superuser(lakebase) as superuser:
                create_table(source)
                create_table(connection)
                source.execute("create publication everything for all tables")
                superuser.execute(
                    f"create subscription s connection '{publisher.dsn()}' publication everything".encode()
                )
                wait_for(
                    "the copy", lambda: value(superuser, "select bool_and(srsubstate = 'r') from pg_subscription_rel")
                )
            with Inserters(publisher.dsn) as inserters:
                lakebase.command("upgrade", "--to", "18", "--yes")
            with lakebase.connect() as connection:
                wait_for("every row", lambda: inserters.ids() <= stored_ids(connection))
            assert major(lakebase) == 18
    finally:
        publisher.stop()
        shutil.rmtree(publisher.directory)


def test_the_rehearsal_refuses_what_would_fail_and_says_the_way_out() -> None:
    """Each cause is removed again, and in the end the rehearsal leaves a branch of 18. The primary never stops."""
    causes = [
        ("begin; create table p (); prepare transaction 'open'", "COMMIT PREPARED", "rollback prepared 'open'"),
        (
            "create function f() returns int language c as '$libdir/refint', 'check_primary_key'; "
            "update pg_proc set probin = '$libdir/absent' where proname = 'f'",
            "cannot load $libdir/absent, which the database app uses",
            "drop function f",
        ),
        (
            "select pg_create_logical_replication_slot('idle', 'test_decoding'); commit; create table later ()",
            "the logical slot idle is behind, and no consumer is connected",
            "select pg_drop_replication_slot('idle')",
        ),
        ("alter system set extension_destdir = '/of/debian'", "refuses a setting", "alter system reset all"),
    ]
    with LocalLakebase(shards=1, parameters=LOGICAL, environment=upgradable_environment(), major=17) as lakebase:
        term = lakebase.status().term
        for cause, words, remedy in causes:
            with as_superuser(lakebase) as superuser:
                superuser.execute(cause.encode())
                refused = lakebase.command("upgrade", "--to", "18", "--yes", check=False)
                assert (refused.returncode, words in refused.stderr) == (1, True), refused.stderr
                superuser.execute(remedy.encode())
        assert "PostgreSQL 19 is not supported" in lakebase.command("upgrade", "--to", "19", check=False).stderr

        rehearsed = lakebase.command("upgrade", "--to", "18", "--rehearse")
        assert "No objections to PostgreSQL 18. Writes would wait for about" in rehearsed.stdout
        password = conninfo_to_dict(LocalBranch(lakebase, f"{NAME}-pg18").dsn())["password"]
        assert str(password) not in rehearsed.stdout + rehearsed.stderr
        assert (major(LocalBranch(lakebase, f"{NAME}-pg18")), major(lakebase), lakebase.status().term) == (18, 17, term)
        assert [entry.name for entry in lakebase.status().branches] == [f"{NAME}-pg18"]


@pytest.mark.soak
def test_the_newest_17_is_upgraded_or_the_rehearsal_names_the_release_that_is_needed() -> None:
    """Stock `pg_upgrade` of 18.6 fails on the catalogs of 17.12, although its `--check` passes."""
    with LocalLakebase(shards=1, major=17) as lakebase:
        said = lakebase.command("upgrade", "--to", "18", "--rehearse").stdout
        assert ("has no tables yet" in said, "No objections" in said) == (is_known_to_fail(), not is_known_to_fail())
        with lakebase.connect() as connection:
            connection.execute(SCHEMA.encode())
        result = lakebase.command("upgrade", "--to", "18", "--yes", check=False)
        assert major(lakebase) == (17 if is_known_to_fail() else 18), result.stderr
        assert ("use a release of 18 that came out with" in result.stderr) == is_known_to_fail()
