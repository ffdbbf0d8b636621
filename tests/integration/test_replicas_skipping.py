"""A replica that is behind skips records whose pages it does not have, and still shows what the primary has."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from threading import Event
from typing import Literal

import psycopg
import pytest

from lakebase_testing import procfs
from lakebase_testing.block_comparison import assert_replica_has_the_blocks
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.followers import standby, wait_replayed
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.replicas import followed
from lakebase_testing.shared_cluster import SharedCluster, amcheck_public
from lakebase_testing.unlogged import assert_indexes_find_the_row, create_unlogged, fill_unlogged
from lakebase_testing.waiting import wait_for

# With hot blocks, a replica would have the pages that these tests need it to lack.
_SETTINGS = PageServiceSettings(shards=1, hot_blocks=False)
_ALWAYS = replace(_SETTINGS, skip_replay="always")


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """Only the tests run VACUUM."""
    with closing(SharedCluster(_SETTINGS, {"autovacuum": "off"})) as cluster:
        yield cluster


def load(connection: Connection, rows: int) -> None:
    """Fills a new table `t` by COPY FREEZE, which also sets the visibility map. The amounts add up to 0."""
    with connection.transaction(), connection.cursor() as cursor:
        cursor.execute("create table t (id int, amount int, filler text) with (fillfactor = 90)")
        with cursor.copy("copy t from stdin (freeze)") as copy:
            copy.write("".join(f"{row}\t0\t{row:0200}\n" for row in range(rows)))
        cursor.execute("alter table t add primary key (id)")


def skips(replica: Writer) -> int:
    """The records that a replica has skipped."""
    return replica.figure("replay_skips_total")


@pytest.mark.promise(
    "A replica that is behind skips the changes of pages that it does not have, and shows the same rows"
)
def test_replica_skips_a_load_and_can_take_over(shared: SharedCluster) -> None:
    """With the defaults. A change that it keeps up with is replayed, so that its page is there after a promotion."""
    with shared.turn() as cluster:
        primary, replica = shared.primary(), shared.start_replica()
        with primary.connect() as connection, replica.connect() as reader:

            def is_small_change_replayed() -> bool:
                before = skips(replica)
                connection.execute("create table small as select 1 id; drop table small")
                followed(primary, replica)
                return skips(replica) == before

            # On a busy machine, a new replica may count as behind at first.
            wait_for("a change that is not skipped", is_small_change_replayed)
            reader.execute("select pg_wal_replay_pause()")
            load(connection, 20_000)
            connection.execute("delete from t where id % 2 = 0")
            connection.execute("vacuum t")
            length = number(connection, "select pg_relation_size('t')")
            behind = f"select pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > {length}"
            wait_for("the WAL to arrive", lambda: number(reader, f"select ({behind})::int"))
            # A replica leaves no record to a page server that stands still. The commit flushes the WAL of VACUUM.
            connection.execute("select pg_logical_emit_message(true, 'test', '')")
            cluster.wait_ingested(cluster.wait_caught_up())
            reader.execute("select pg_wal_replay_resume()")
            followed(primary, replica)

            file = replica.pgdata / str(connection.execute("select pg_relation_filepath('t')").fetchall()[0][0])
            reader.execute("checkpoint")
            assert file.stat().st_size == length > 10 * 512 * file.stat().st_blocks
            assert skips(replica) > 10_000

        primary.process.kill()
        cluster.promote(replica)
        replica.wait_role("primary")
        with replica.connect() as connection:
            assert number(connection, "select sum(id) from t") == sum(range(1, 20_000, 2))
            connection.execute("insert into t select id - 1, amount, filler from t where id < 10000")
            assert number(connection, "select pg_relation_size('t')") == length, (
                "the room that VACUUM made is forgotten"
            )
        amcheck_public(replica)


@pytest.mark.promise(
    "A replica that is behind skips the changes of pages that it does not have, and shows the same rows"
)
def test_every_block_is_the_primarys_beside_queries(shared: SharedCluster) -> None:
    """The replica keeps no block on its disk and few in memory, so queries take pages just as replay would skip them."""
    with shared.turn(replace(_ALWAYS, evict="always")):
        primary, replica = shared.primary(), shared.start_replica({"shared_buffers": "1MB"})
        with primary.connect() as connection, ThreadPoolExecutor() as pool:
            load(connection, 6000)
            followed(primary, replica)
            is_over = Event()
            sums = pool.submit(read_sums, replica, is_over)
            try:
                for turn in range(60 if IS_SOAK else 2):
                    for statement in (
                        "update t set amount = amount + 1 - 2 * (id % 2)"
                        f" where id between 0 and 5999 and id / 2 % 7 = {turn % 7}",
                        "vacuum (freeze) t",
                        f"select count(*) from (select from t where id % 501 = {turn} for update) locked",
                        f"update t set id = -id - 1 where id between {turn * 100} and {turn * 100 + 39}",
                        f"insert into t select n, 0 from generate_series({turn}e3 + 1e5, {turn}e3 + 100400) n"
                        " on conflict do nothing",
                        "delete from t where id >= 100000 and id % 5 > 0",
                    ):
                        connection.execute(statement.encode())
                    followed(primary, replica)
            finally:
                is_over.set()
            assert set(sums.result()) == {0}
        assert skips(replica) > 1000
        assert_replica_has_the_blocks(primary, replica, "postgres", blocks_min=200)


def read_sums(replica: Writer, is_over: Event) -> list[int]:
    """Adds up the amounts through the index, again and again. A query that conflicts with replay has no result."""
    sums: list[int] = []
    while not (is_over.is_set() and sums):
        with (
            suppress(psycopg.errors.SerializationFailure, psycopg.errors.DeadlockDetected),
            replica.connect() as reader,
        ):
            reader.execute("set enable_seqscan = off; set enable_bitmapscan = off")
            sums.append(number(reader, "select sum(amount) from t where id > -100000"))
    return sums


@pytest.mark.promise(
    "A replica that is behind skips the changes of pages that it does not have, and shows the same rows"
)
def test_a_skipped_change_is_read_although_the_page_server_lags() -> None:
    """The replica must ask for the page as of the skipped record. Otherwise the page server answers with the old page."""
    with LocalCluster(members=1, page_service=replace(_ALWAYS, ingest_delay_ms=200)) as cluster:
        cluster.expect_log("WAL is delayed at random")
        primary, replica = cluster.start_writer({"autovacuum": "off"}), cluster.start_replica()
        with primary.connect() as connection, replica.connect() as reader:
            load(connection, 2000)
            # Each row is on another page, which the replica has not read before.
            for row in range(0, 2000, 250):
                before = skips(replica)
                connection.execute("update t set amount = 1 where id = %s", (row,))
                followed(primary, replica)

                assert number(reader, f"select amount from t where id = {row}") == 1
                assert skips(replica) > before


def test_skipped_vacuum_still_ends_the_queries_that_need_its_rows(shared: SharedCluster) -> None:
    """The query would otherwise fetch the pages without those rows."""
    with shared.turn(_ALWAYS) as cluster:
        cluster.expect_log("conflict with recovery")
        primary = shared.primary()
        replica = shared.start_replica({"hot_standby_feedback": "off", "max_standby_streaming_delay": "0"})
        with primary.connect() as connection, closing(replica.connect()) as reader:
            load(connection, 1000)
            followed(primary, replica)
            reader.execute("begin isolation level repeatable read; select 1")

            connection.execute("delete from t")
            connection.execute("vacuum (truncate off) t")
            followed(primary, replica)

            with pytest.raises(psycopg.OperationalError, match=r"conflict with recovery|closed the connection"):
                reader.execute("select count(*) from t")
            assert skips(replica) > 1000


def test_promotion_needs_no_page_server_for_the_rest_of_the_log(shared: SharedCluster) -> None:
    """With the defaults. The last record changes a page that the replica lacks, and its shard is lost with the primary."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        with primary.connect() as connection:
            load(connection, 2000)
            # The primary fetches the catalogs for an update while it still can.
            connection.execute("update t set amount = 0 where id = 1000")
            connection.execute("create table small as select 1 id")
            connection.execute("checkpoint")
            cluster.wait_ingested(cluster.wait_caught_up())
            replica = shared.start_replica()
            with replica.connect() as reader:
                wait_for("the table", lambda: number(reader, "select count(*) from small"))
                followed(primary, replica)
                # Replay waits for this lock until the promotion.
                reader.execute("begin; lock small in access share mode")
                connection.execute("begin; lock small; commit")
                wait_for(
                    "replay to wait",
                    lambda: any("waiting" in procfs.read(pid, "cmdline") for pid in replica.postgres_pids()),
                )
                cluster.page_servers[0].process.freeze()
                connection.execute("update t set amount = 1 where id = 1000")
                primary.process.kill()

                cluster.promote(replica)
                replica.wait_role("primary")
                reader.close()

        cluster.page_servers[0].process.thaw()
        with replica.connect() as connection:
            assert number(connection, "select sum(amount) from t") == 1


@pytest.mark.promise("A replica takes over while a page server is down, whatever unlogged relations exist")
def test_promotion_needs_no_page_server_for_unlogged_relations(shared: SharedCluster) -> None:
    """Regression: the end of recovery copies every init fork. A replica had only the first block of those that existed at its
    start, and a full cache evicted the others.
    """
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        with primary.connect() as connection:
            create_unlogged(connection, "earlier")
            connection.execute("checkpoint")
            cluster.wait_ingested(cluster.wait_caught_up())
            cluster.page_service = replace(_SETTINGS, evict="always")
            replica = shared.start_replica()
            create_unlogged(connection, "later")
        followed(primary, replica)
        cluster.page_servers[0].process.freeze()
        primary.process.kill()

        cluster.promote(replica)
        replica.wait_role("primary")

        assert replica.status()["recovery"] == "promotion"
        cluster.page_servers[0].process.thaw()
        with replica.connect() as connection:
            for table in ("earlier", "later"):
                fill_unlogged(connection, table, 100)
                assert_indexes_find_the_row(connection, table)


# For each table: its options, its rows, and the bytes of each row's text. Up to 2.5 kB, a text stays in its row.
_REFILLED = {
    "small_rows": ("", 6000, 100),
    "fillfactor_70": ("with (fillfactor = 70)", 6000, 100),
    "wide_rows": ("with (toast_tuple_target = 4000)", 400, 2500),
    "toasted": ("", 200, 6000),
    "interrupted": ("with (fillfactor = 70)", 6000, 100),
}


def add_rows(connection: Connection, table: str, percent: int) -> None:
    """Inserts a part of the rows that `_REFILLED` names for the table."""
    _, rows, length = _REFILLED[table]
    series = f"generate_series(1, {rows * percent // 100})"
    connection.execute(f"insert into {table} select i, repeat('x', {length}) from {series} i".encode())


def refill(connection: Connection) -> tuple[dict[str, int], int]:
    """On a promoted server: returns the pages by which each table and its TOAST grow, and the buffers that one insert needs."""
    connection.execute(f"vacuum nearly_full, {', '.join(_REFILLED)}".encode())
    growth: dict[str, int] = {}
    for table in _REFILLED:
        pages = (
            "select (pg_relation_size(oid) + pg_relation_size(reltoastrelid)) / 8192"
            f" from pg_class where oid = '{table}'::regclass"
        )
        before = number(connection, pages)
        add_rows(connection, table, 80)
        growth[table] = number(connection, pages) - before
    buffers = "select pg_stat_get_xact_blocks_fetched('nearly_full'::regclass)"
    with connection.transaction():
        before = number(connection, buffers)
        connection.execute("insert into nearly_full values (0, repeat('x', 960))")
        return growth, number(connection, buffers) - before


@pytest.mark.promise("After a promotion that skipped replay, tables reuse their free space as on a stock standby")
def test_a_refill_grows_no_table_more_than_on_a_promoted_stock_standby(shared: SharedCluster) -> None:
    """Regression: a skipped VACUUM entered a guess of 2,048 free bytes for each page. That was too little for wide rows and for a
    fillfactor of 70, and so much for nearly full pages that one insert read them all.

    No checkpoint follows the VACUUMs, and the last one never ends.
    """
    with shared.turn(_ALWAYS) as cluster, ThreadPoolExecutor() as pool:
        cluster.expect_log("WARN")
        primary = shared.primary()
        stock = standby(cluster, of=primary)
        stock.start()
        replica = shared.start_replica()
        with closing(primary.connect()) as connection, closing(primary.connect()) as pinning:
            for table, (options, _, _) in _REFILLED.items():
                connection.execute(f"create table {table} (id int, note text storage external) {options}".encode())
                add_rows(connection, table, 100)
                connection.execute(f"delete from {table} where id % 20 > 0".encode())
            connection.execute("create index on fillfactor_70 (id)")
            connection.execute("create table nearly_full (id int, note text)")
            connection.execute("insert into nearly_full select i, repeat('x', 200) from generate_series(1, 10000) i")
            connection.execute("delete from nearly_full where (ctid::text::point)[1] = 1")
            followed(primary, replica)
            before = skips(replica)
            connection.execute("vacuum nearly_full, small_rows, fillfactor_70, wide_rows, toasted")
            # The VACUUM waits for this cursor's pin on the last page.
            last = number(connection, "select pg_relation_size('interrupted') / 8192 - 1")
            pinning.execute(f"begin; declare c cursor for select from interrupted where ctid > '({last},0)'".encode())
            assert pinning.execute("fetch c").rowcount == 1
            vacuum = pool.submit(connection.execute, "vacuum (freeze) interrupted")
            with primary.connect() as observer:
                waits = "select count(*) from pg_stat_activity where wait_event = 'BufferPin'"
                wait_for("the VACUUM to reach the last page", lambda: number(observer, waits))
                followed(primary, replica)
                wait_replayed(stock, lsn_of(value(observer, "select pg_current_wal_flush_lsn()::text")))
            assert skips(replica) - before > 1500
            primary.process.kill()
            assert isinstance(vacuum.exception(), psycopg.OperationalError)

        with stock.connect() as connection:
            assert value(connection, "select pg_promote()") is True
            stock_growth, stock_buffers = refill(connection)
        stock.stop()
        cluster.promote(replica)
        replica.wait_role("primary")
        with replica.connect() as connection:
            growth, buffers = refill(connection)

        print(f"growth: {growth}, stock: {stock_growth}; buffers: {buffers}, stock: {stock_buffers}")
        assert replica.status()["recovery"] == "promotion"
        assert growth == stock_growth == dict.fromkeys(_REFILLED, 0)
        assert 0 < buffers <= stock_buffers < 20


@pytest.mark.promise("After a promotion that skipped replay, tables reuse their free space as on a stock standby")
@pytest.mark.parametrize("skip_replay", ["always", "never"])
def test_a_replica_knows_the_room_that_vacuum_made_until_it_is_filled(
    shared: SharedCluster, skip_replay: Literal["always", "never"]
) -> None:
    """An insert after a promotion would read each page for which the map names room that is gone. The map's pages leave the
    shared buffers before each look, since PostgreSQL 17 does not write the changes that its replay makes to them.
    """
    with shared.turn() as cluster:
        primary = shared.primary()
        cluster.page_service = replace(_SETTINGS, skip_replay=skip_replay)
        replica = shared.start_replica()
        with primary.connect() as connection, replica.connect() as reader:

            def pages_with_room() -> int:
                followed(primary, replica)
                reader.execute("select pg_buffercache_evict(bufferid) from pg_buffercache where relforknumber = 1")
                return number(reader, "select count(*) from pg_freespace('t') where avail > 2000")

            connection.execute("create extension pg_buffercache; create extension pg_freespacemap")
            connection.execute("create table t (note text)")
            connection.execute("insert into t select repeat('x', 900) from generate_series(1, 800)")
            connection.execute("delete from t")
            connection.execute("vacuum (truncate off) t")
            assert pages_with_room() == number(connection, "select pg_relation_size('t') / 8192") == 100

            # COPY fills a whole page with one record, which makes the page anew.
            with connection.cursor().copy("copy t from stdin") as copy:
                copy.write(f"{'x' * 900}\n" * 800)

            assert pages_with_room() == 0
