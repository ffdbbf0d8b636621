"""`lakebase upgrade` with real servers of both majors: what comes along, and the ways back."""

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from lakebase_operator.api.status import RestorePhase
from lakebase_operator.naming import page_server
from lakebase_operator.postgres.settings import ROLE_SETTINGS, as_options
from lakebase_operator.view_model import RESTORE_PHASES
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.consumers import LOGICAL, as_superuser, receiving, wait_refused
from lakebase_testing.environment import IS_SOAK, scratch
from lakebase_testing.examples import EXAMPLES
from lakebase_testing.halting_operator import halting_operator
from lakebase_testing.harmful_settings import set_all, worst_values
from lakebase_testing.lake import difference, in_lake, in_postgres
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase, load, superuser_dsn
from lakebase_testing.majors import (
    amcheck,
    announced,
    ask_for_upgrade,
    is_known_to_fail,
    kill_page_servers,
    major,
    outcome,
    upgradable_environment,
)
from lakebase_testing.postgres import Connection, StockServer, base_backup, value
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.timeout(1200)

ROWS = 20_000 if IS_SOAK else 4_000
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
create materialized view all_words as select words from news;
"""
"""For a database of the built-in provider. U+A7CB has a lower case since Unicode 16."""
SEARCHES = (
    "to_tsvector('simple', title) @@ to_tsquery('simple', 'Ärger')",
    "words @@ to_tsquery('simple', 'Ärger')",
    "lower(name) = lower(U&'\\A7CB')",
)
CONTENTS = "select count(*), md5(string_agg(digest || coalesce(long, ''), '' order by i)), lo_get(4711) from t"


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


@pytest.fixture(scope="module")
def backups() -> Iterator[str]:
    """The URL of a place for backups."""
    directory = scratch("backups")
    yield directory.as_uri()
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def lakebase(backups: str) -> Iterator[LocalLakebase]:
    """Has one shard at first, and the rows of `SCHEMA`. Each test leaves it on 17."""
    # With lists of lengths, as a large lakebase has them: the upgrade has to enter the new catalogs there.
    environment = upgradable_environment() | {"LAKEBASE_TEST_LENGTH_LISTS": "1"}
    made = LocalLakebase(shards=1, parameters=LOGICAL, environment=environment, major=17)
    made.change(backup={"to": {"url": backups}, "schedule": "0 0 29 2 *", "prove": "never"})
    with made:
        with made.connect() as connection:
            create_table(connection)
            connection.execute(SCHEMA.encode())
        yield made


@pytest.fixture
def publisher() -> Iterator[StockServer]:
    """A stock server that publishes the table `acknowledged`."""
    server = StockServer.create(scratch("publisher"), base_backup(), settings={"wal_level": "logical"})
    server.start()
    try:
        with server.connect() as connection:
            create_table(connection)
            connection.execute("create publication everything for all tables")
        yield server
    finally:
        server.stop()
        shutil.rmtree(server.directory)


def assert_restored(backups: str, chosen: dict[str, int], wanted: int, rows: object) -> None:
    """Restores a backup with a manifest that names no major. Regression: `up` named 17 for a backup of 18."""
    with LocalLakebase(shards=1, environment=upgradable_environment(), major=17, up=False) as restored:
        restored.change(bootstrap={"restore": {"from": backups, **chosen}})
        named = re.findall(r"PostgreSQL (\d.*) from ", restored.up().stdout)
        with restored.connect() as connection:
            assert named == [value(connection, "show server_version")]
        assert (major(restored), contents(restored)) == (wanted, rows)
        if wanted == 18:
            amcheck(restored)


@pytest.mark.promise("An upgrade outlives kills of its operator and its page servers, and no commit is lost")
@pytest.mark.promise("Backups and moments from before an upgrade open with the earlier major")
@pytest.mark.promise("An upgraded lakebase is compacted, split, backed up and restored like any other")
def test_pages_of_both_majors_go_through_a_split_a_backup_and_a_restore(lakebase: LocalLakebase, backups: str) -> None:
    """No checkpoint lies between the updates of either major, so the pages have no image between their records.

    The upgrade loses its operator and its page servers at the step from which it only goes forward.
    """
    with lakebase.connect() as connection:
        connection.execute("update t set digest = 'of 17' where i % 7 = 0")
        early = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
    before = contents(lakebase)
    lakebase.command("backup")
    of_17 = lakebase.wait_status("the backup", lambda it: it.backup and it.backup.last).backup
    assert of_17 is not None
    assert of_17.last is not None
    with load(lakebase):
        with halting_operator(lakebase, RESTORE_PHASES[RestorePhase.COMMIT]) as wait_halted:
            request = ask_for_upgrade(lakebase)
            wait_halted()
            kill_page_servers(lakebase)
        assert not outcome(lakebase, request).problem

    with lakebase.connect() as connection:
        connection.execute("update t set digest = 'of 18' where i % 5 = 0; delete from t where i % 11 = 0")
        connection.execute("vacuum t")
    after = contents(lakebase)
    shard = lakebase.status().shards[0].shard
    lakebase.wait_page_server(shard, after_generation=0)
    for route in ("/v1/freeze", "/v1/compact"):
        assert lakebase.admin(page_server(NAME, shard)).call("POST", route).status == 200
    lakebase.reshard(2)
    lakebase.command("backup", *(["--prove"] if IS_SOAK else []))

    assert_restored(backups, {}, 18, after)
    assert_restored(backups, {"number": of_17.last.number}, 17, before)
    if IS_SOAK:
        lakebase.command("down")
        for volume in (lakebase.directory.root / "volumes").iterdir():
            if "-sk-" not in volume.name:
                shutil.rmtree(volume)
        lakebase.up()
        assert (major(lakebase), contents(lakebase)) == (18, after)
    assert (
        "the earlier major version of PostgreSQL will run again"
        in lakebase.command("restore", "--to", early, "--yes").stdout
    )
    assert (major(lakebase), contents(lakebase)) == (17, before)


@pytest.mark.promise("A major upgrade keeps tables, sequences, large objects, users and statistics")
@pytest.mark.promise("An upgrade loses no commit, and clients of the pooler get no error")
@pytest.mark.promise("Logical slots, subscriptions and the lakehouse go on after an upgrade, and miss no row")
@pytest.mark.promise("An upgrade can be undone, and the undo says how many transactions it loses")
def test_an_upgrade_keeps_every_commit_and_can_be_undone(
    lakebase: LocalLakebase, publisher: StockServer, tmp_path: Path
) -> None:
    """Clients of the pooler see no error, and neither a slot's consumer, nor a subscription, nor the lake misses a row.

    The rehearsal's branch must take nothing from the publisher. A repeat would stop the subscription at the key.
    Regressions: searches missed rows, and nothing said so. After the undo, the consumer skipped every change without an error.
    A tenant's settings made the upgrade fail. Old entries of the manifest dropped a later database, and locked a role.
    """
    lake = tmp_path / "lake"
    lakebase.change(pooler={}, lakehouse={"to": {"url": lake.as_uri()}, "tables": ["public.mirrored"]})
    lakebase.change(roles=[{"name": "visitor"}], databases=[{"name": "texts", "ensure": "absent"}])
    lakebase.change_compute(replicas=1)
    lakebase.up()
    lakebase.command("up", "-f", str(EXAMPLES / "database.yaml"))
    tenant = json.loads((lakebase.directory.secrets / "databases" / "orders.json").read_text())["uri"]
    with psycopg.connect(tenant) as connection:
        connection.execute('create table "own €" as select 1 as one')
        set_all(connection, "DATABASE orders", worst_values(connection, "orders"))
    with lakebase.connect() as connection, as_superuser(lakebase) as superuser:
        connection.execute("truncate acknowledged; create table mirrored as select generate_series(1, 100) id")
        superuser.execute("alter role app replication")
        superuser.execute("alter role visitor login password 'secret'")
        superuser.execute("alter system set work_mem = '7MB'")
        superuser.execute("vacuum full pg_class")
        superuser.execute("select pg_create_logical_replication_slot('feed', 'test_decoding')")
        superuser.execute(
            "create database texts template template0 locale 'C' locale_provider builtin builtin_locale 'C.UTF-8'"
        )
    with in_texts(lakebase) as connection:
        connection.execute(TEXTS)
        create_table(connection)
        connection.execute(f"create subscription s connection '{publisher.dsn()}' publication everything".encode())
        wait_for("the copy", lambda: value(connection, "select bool_and(srsubstate = 'r') from pg_subscription_rel"))
    lakebase.command("lakehouse", "sync")
    assert found_texts(lakebase) == [500] * len(SEARCHES)
    before, pooler, old_branch = contents(lakebase), lakebase.dsn(pooler=True), lakebase.branch("old")

    with receiving(lakebase, "feed", tmp_path) as consumer:
        with Inserters(lambda: pooler, threads=2) as inserters, Inserters(publisher.dsn, threads=1) as published:
            wait_for("rows at the consumer", consumer.ids)
            said = lakebase.command("upgrade", "--to", "18", "--yes").stdout
            wanted = inserters.count() + 20
            wait_for("rows on 18", lambda: inserters.count() >= wanted)
        wait_for("every row at the consumer", lambda: inserters.ids() <= consumer.ids())

    assert (inserters.errors, major(lakebase), contents(lakebase)) == ([], 18, before)
    wait_for("the pooler to name 18", lambda: announced(pooler) == 18)
    assert "Now set `majorVersion: 18`" in said
    assert found_texts(lakebase) == [500] * len(SEARCHES)
    assert said.count("-- in the database texts\n  REFRESH MATERIALIZED VIEW public.all_words;") == 2
    with in_texts(lakebase) as connection:
        assert published.ids()
        wait_for("every row of the publisher", lambda: published.ids() <= stored_ids(connection))
    assert (major(old_branch), contents(old_branch)) == (17, before)
    with lakebase.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)
        assert value(connection, "show work_mem") == "7MB"
        assert value(connection, "select count(*) from pg_stats where tablename = 't'") == 3
        assert value(connection, "select nextval('numbers') > 41") is True
        connection.execute("insert into volatile values (1); create table dropped ()")
        connection.execute("drop table dropped")
        connection.execute("delete from t where i = 1; delete from mirrored where id = 1")
        connection.execute("alter table mirrored add twice int generated always as (id * 2) virtual")
        lakebase.command("lakehouse", "sync")
        assert not difference(in_lake(str(lake / "public/mirrored")), in_postgres(connection, "mirrored"))
    psycopg.connect(lakebase.dsn(), user="visitor", password="secret").close()
    with pytest.raises(psycopg.OperationalError, match="plugins/missing"):
        psycopg.connect(tenant, options="-c transaction_timeout=0")
    with pytest.raises(psycopg.OperationalError, match="only to its own database"):
        psycopg.connect(tenant, dbname="app")
    with psycopg.connect(tenant, options=as_options(ROLE_SETTINGS), client_encoding="UTF8") as connection:
        assert value(connection, 'table public."own €"') == 1
    assert "dropped public.dropped" in lakebase.command("history").stdout
    lakebase.change(pooler=None, lakehouse=None)
    # The manifest still names no version, as under GitOps.
    assert "PostgreSQL 18 runs, and spec.postgres.majorVersion is 17" in lakebase.up().stdout
    assert "already" in lakebase.command("upgrade", "--to", "18").stdout
    assert "only to a later major" in lakebase.command("upgrade", "--to", "17", check=False).stderr

    with receiving(lakebase, "feed", tmp_path) as consumer:
        assert re.search(r"Lost: about [\d,]+ transactions", lakebase.command("upgrade", "--undo", "--yes").stdout)
        assert (major(lakebase), contents(lakebase)) == (17, before)
        wait_refused(consumer.process.log, "feed")
    term = lakebase.settled().term
    lakebase.command("kill", "primary")
    lakebase.wait_failover(term)
    with as_superuser(lakebase) as superuser:
        assert value(superuser, "select count(*) from pg_replication_slots where slot_type = 'logical'") == 0


@pytest.mark.promise("The rehearsal of an upgrade refuses what would fail, and names the way out")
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
