"""The writer's cache of relation blocks: its size limit, reads that fail, and the brake for a writer that outruns the page
servers.
"""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import pairwise
from typing import cast

import psycopg
import pytest

from lakebase_testing.admin import Json
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.faults import SmallDisk
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import number
from lakebase_testing.replicas import followed
from lakebase_testing.storage_faults import storage_outage
from lakebase_testing.waiting import PATIENCE_SECONDS, hold, wait_for

_MIB = 1 << 20


def used_bytes(writer: Writer) -> int:
    """The disk space of all relation files on the writer."""
    return sum(path.stat().st_blocks * 512 for path in (writer.pgdata / "base").rglob("*") if path.is_file())


def page_service(writer: Writer, key: str) -> int:
    """A number from the `page_service` section of the agent's status."""
    section = cast("Json", writer.status()["page_service"])
    return int(str(section[key]))


@pytest.mark.promise("A table larger than the compute's cache is read and written within the cache's limit")
def test_a_table_larger_than_the_cache_is_read_and_written() -> None:
    """The writer evicts blocks and reads them again. Its disk never holds much more than the limit, since the volume of a pod is
    small.
    """
    settings = PageServiceSettings(shards=2, cache_bytes=16 * _MIB)
    with LocalCluster(members=1, page_service=settings) as cluster:
        writer = cluster.start_writer({"shared_buffers": "1MB"})
        with writer.connect() as connection:
            # One row per page: many pages for little WAL.
            connection.execute("create table t (i int, note text) with (fillfactor = 10)")
            connection.execute("insert into t select i, repeat('x', 700) from generate_series(1, 8500) i")
            assert number(connection, "select pg_table_size('t')") > 4 * settings.cache_bytes
            for step in range(1, 3 if IS_SOAK else 2):
                connection.execute("update t set i = i + 1 where i % 10 = 0")
                assert number(connection, "select count(*) from t") == 8500
                wait_for(
                    f"the cache to shrink after pass {step}",
                    lambda: used_bytes(writer) < 2 * settings.cache_bytes,
                )
        assert writer.admin.get("/v1/status")["state"] == "running"


@pytest.mark.promise("A table larger than the compute's cache is read and written within the cache's limit")
def test_more_files_than_the_block_map_has_room_for_are_read_and_written() -> None:
    """Each table takes a chunk, and the map has about a hundred. The disk has no limit, so only the map evicts blocks.

    Page servers lag, so a block whose horizon was lost with its chunk would come back without its last change.
    """
    tables, rounds = 300, 3 if IS_SOAK else 2
    settings = PageServiceSettings(shards=1, block_map_bytes=64 << 10, ingest_delay_ms=50)
    parameters = {"shared_buffers": "1MB", "max_parallel_workers_per_gather": "0"}
    total = f"""select sum((xpath('//n/text()', query_to_xml('select sum(n) n from t' || i, false, true, '')))[1]::text::int)
        from generate_series(1, {tables}) i"""
    with LocalCluster(members=1, page_service=settings) as cluster, ThreadPoolExecutor(2) as threads:
        cluster.expect_log("WAL is delayed at random, for a test")
        primary, replica = cluster.start_writer(parameters), cluster.start_replica(parameters)

        def run(statement: str, first: int = 1, step: int = 1) -> None:
            with primary.connect() as connection:
                connection.execute("set synchronous_commit = off")
                loop = f"for i in {first}..{tables} by {step} loop execute format('{statement}', i); commit; end loop"
                connection.execute(f"do $$ begin {loop}; end $$".encode())

        run("create table t%s as select 0 n")
        followed(primary, replica)
        with primary.connect() as written, replica.connect() as read:
            for done in range(rounds):
                updates = [threads.submit(run, "update t%s set n = n + 1", first, 2) for first in (1, 2)]
                assert done * tables <= number(read, total) <= (done + 1) * tables
                assert [update.result() for update in updates] == [None, None]
                followed(primary, replica)
            assert number(written, total) == number(read, total) == rounds * tables
        for compute in (primary, replica):
            assert compute.figure("block_map_reclaims_total") > rounds * tables
            files = [path for path in compute.pgdata.glob("base/*/?????") if path.name.isdigit()]
            of_tables = [path.stat().st_blocks for path in files if int(path.name) >= 16384]
            assert len(of_tables) >= tables
            assert 0 < sum(map(bool, of_tables)) < tables / 2


@pytest.mark.promise("A query fails with the reason when page servers do not answer, and works again afterwards")
def test_a_query_fails_with_the_reason_when_page_servers_do_not_answer() -> None:
    """The query gets an ordinary I/O error with the reason, the agent logs it once, and other queries work."""
    named = re.compile(r"relation 166[34]/\d+/\d+ blocks? \d+.* as of .* at 127\.0\.0\.1:")
    settings = PageServiceSettings(shards=2, hot_blocks=False)
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("reads of PostgreSQL fail", "no connection to the page server", "no WAL from a safekeeper")
        writer = cluster.start_writer()
        with writer.connect() as connection:
            connection.execute("create table t as select i, repeat('x', 1000) note from generate_series(1, 2000) i")
        writer.process.kill()
        # Only this writer gets the short limit, which a page server on a busy machine may miss, too.
        cluster.page_service = replace(settings, fill_timeout="2s")
        writer = cluster.start_writer()
        with writer.connect() as connection:
            connection.execute("set max_parallel_workers_per_gather = 0")
            # These queries load the catalog pages that the tested query needs, before the page servers freeze.
            connection.execute("explain select count(*), sum(length(note)) from t")
            connection.execute("select count(*), sum(length('x')) from generate_series(1, 10)")
            for page_server in cluster.page_servers:
                page_server.process.freeze()
            for _ in range(2):
                with pytest.raises(psycopg.errors.IoError, match="could not read blocks") as failed:
                    connection.execute("select count(*), sum(length(note)) from t")
                assert named.search(failed.value.diag.message_detail or ""), str(failed.value)
            lines = [line for line in writer.process.log_text().splitlines() if "reads of PostgreSQL fail" in line]
            for page_server in cluster.page_servers:
                page_server.process.thaw()

            assert 1 <= len(lines) <= len(cluster.page_servers)
            assert all(named.search(line) for line in lines)
            assert number(connection, "select sum(length(note)) from t") == 2_000_000
        assert page_service(writer, "failed_blocks") > 0
        wait_for("the end of the outage in the log", lambda: "answers again" in writer.process.log_text() or None)


@pytest.mark.promise("A writer is slowed, but not stopped, while page servers lag")
def test_a_writer_is_slowed_but_not_stopped_while_page_servers_lag() -> None:
    """Each flush takes longer while page servers lag, so that safekeepers do not run out of disk space. The delay ends when they
    have caught up.
    """
    settings = PageServiceSettings(shards=2, ingest_lag_bytes=_MIB)
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("no connection to the page server", "no WAL from a safekeeper")
        writer = cluster.start_writer()
        with writer.connect() as connection:
            connection.execute("create table t (i int, note text)")
            insert = "insert into t values (1, repeat('x', 900))"
            connection.execute(insert)
            for page_server in cluster.page_servers:
                page_server.process.freeze()

            def slowed() -> int | None:
                for _ in range(200):
                    connection.execute(insert)
                return page_service(writer, "flush_delay_us") or None

            assert 0 < wait_for("a delay of flushes", slowed) <= 10_000
            connection.execute(insert)
            for page_server in cluster.page_servers:
                page_server.process.thaw()
            wait_for("the end of the delay", lambda: page_service(writer, "flush_delay_us") == 0 or None)


@pytest.mark.promise("Small commits do not wait for the brake that slows bulk loads")
def test_bulk_writers_wait_for_the_brake_and_small_commits_do_not() -> None:
    """Regression: loads filled the WAL buffers at full speed, and a commit waited until all of that was written at the low rate.

    The test measures the WAL that a commit may have to wait for: 4 MiB pass without a wait.
    """
    loads = [
        b"insert into bulk select repeat('x', 1000) from generate_series(1, 100000)",
        b"copy bulk from program 'seq -f %01000.0f 100000'",
        b"create table other as select repeat('x', 1000) from generate_series(1, 100000)",
    ]
    position = "select (pg_current_wal_insert_lsn() - '0/0')::bigint"
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1, durable_lag_bytes=_MIB)) as cluster:
        cluster.expect_log("object storage does not take", "compaction")
        writer = cluster.start_writer()
        with writer.connect() as small, ThreadPoolExecutor(len(loads)) as threads, storage_outage(cluster, "away"):
            small.execute("create table small (i int)")
            small.execute("create table bulk as select repeat('x', 1000) from generate_series(1, 5000)")
            wait_for("the lowest rate", lambda: writer.figure("wal_rate_limit_bytes") == 2 * _MIB)
            small.execute("insert into small values (0)")
            connections = [writer.connect() for _ in loads]
            began, positions = time.monotonic(), [number(small, position)]
            running = [threads.submit(one.execute, load) for one, load in zip(connections, loads, strict=True)]
            try:
                while positions[-1] - positions[0] < 8 * _MIB:
                    small.execute("insert into small values (1)")
                    positions.append(number(small, position))
                seconds = time.monotonic() - began
            finally:
                for connection in connections:
                    connection.cancel_safe()

            assert all(isinstance(load.exception(), psycopg.errors.QueryCanceled) for load in running)
            assert positions[-1] - positions[0] < (2 * seconds + 3) * _MIB
            assert max(after - before for before, after in pairwise(positions)) < 4 * _MIB
            for connection in connections:
                connection.close()


@pytest.mark.promise("A bulk load is slowed before it fills the safekeepers' disks")
def test_a_bulk_load_is_slowed_before_the_safekeepers_disks_are_full() -> None:
    """A COPY writes megabytes per flush. Delayed flushes alone let it fill a safekeeper's disk within seconds of an outage of
    object storage.

    A safekeeper that refuses WAL for lack of space logs that, and the test fails on such a line.
    """
    disk_mib = 336
    settings = PageServiceSettings(shards=1, freeze_bytes="4MiB", durable_lag_bytes=64 * _MIB)
    cluster = LocalCluster(members=1, page_service=settings)
    (safekeeper,) = cluster.safekeepers
    with SmallDisk(safekeeper.data, disk_mib) as disk:
        safekeeper.process.wrapper = [*disk.wrapper, *cluster.wrapper]
        with cluster:
            cluster.expect_log("object storage does not take", "compaction")
            # The disk also holds the WAL since the last checkpoint, and WAL buffers may hold more that the brake did not see yet.
            writer = cluster.start_writer({"max_wal_size": "32MB", "wal_buffers": "4MB"})
            with writer.connect() as connection, ThreadPoolExecutor(1) as threads:
                connection.execute("create table bulk (line text)")
                (begin,) = cluster.positions()
                with storage_outage(cluster, "away"):
                    copy = threads.submit(connection.execute, b"copy bulk from program 'seq -f %01000.0f 360000'")
                    wait_for("the load to be slowed", lambda: writer.figure("wal_rate_limit_bytes") or None)
                    (slowed,) = cluster.positions()
                    hold(8)
                    (end,) = cluster.positions()

                    assert not copy.done()
                    assert 8 * _MIB < end - slowed < 96 * _MIB, "it is slowed, and not stopped"
                copy.result(timeout=PATIENCE_SECONDS)

                assert max(cluster.positions()) - begin > disk_mib * _MIB, "all of it had room on the disk at once"
                assert number(connection, "select count(*) from bulk") == 360_000
                wait_for("the end of the brake", lambda: writer.figure("wal_rate_limit_bytes") == 0 or None)
            assert "disk is full" not in safekeeper.process.log_text()
