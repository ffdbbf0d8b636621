"""A replica that is behind skips records whose pages it does not have, and still shows what the primary has."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import replace
from threading import Event

import psycopg
import pytest

from lakebase_testing import procfs
from lakebase_testing.block_comparison import assert_replica_has_the_blocks
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, number
from lakebase_testing.replicas import followed
from lakebase_testing.shared_cluster import SharedCluster, amcheck_public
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
            # Recovery changes only the lowest level of a free-space map, and VACUUM the others.
            connection.execute("vacuum t")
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
