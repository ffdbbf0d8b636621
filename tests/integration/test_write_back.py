"""What a load leaves for the kernel to write: no WAL, which readers get back from the safekeepers, and few pages."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest

from lakebase_testing import procfs
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.faults import FailingDisk, sized_volume
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, give_to_postgres, number, run_as_postgres, value
from lakebase_testing.replicas import followed
from lakebase_testing.shared_cluster import SharedCluster
from lakebase_testing.waiting import hold, wait_for
from lakebase_testing.wal import assert_files_equal, segment_files

pytestmark = pytest.mark.usefixtures("on_disk")

_MIB = 1 << 20
_PAGE_BYTES = 8192
# The agent hears of the safekeepers' positions five times a second.
_NEWS_SECONDS = 0.3
_SETTINGS = {"checkpoint_timeout": "1h", "autovacuum": "off", "shared_buffers": "4MB"}


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """Safekeepers that keep the WAL since the last checkpoint."""
    with closing(SharedCluster(PageServiceSettings(shards=1, freeze_interval="1s"), _SETTINGS, members=3)) as cluster:
        yield cluster


def position(connection: Connection) -> int:
    """The end of the flushed WAL."""
    return lsn_of(value(connection, "select pg_current_wal_flush_lsn()::text"))


def write_burst(connection: Connection) -> None:
    """Writes 64 messages of 4 KiB, and skips the rest of their segment, which costs far less than to fill it."""
    connection.execute("select pg_logical_emit_message(true, 'burst', repeat('x', 4096)) from generate_series(1, 64)")
    connection.execute("select pg_switch_wal()")
    connection.execute("select pg_logical_emit_message(true, 'end', '')")


def file_of(cluster: LocalCluster, compute: Writer, start: int) -> Path:
    """The newest file of the segment that begins here."""
    (file,) = (it for it in segment_files(compute.pgdata / "pg_wal", cluster.segment_bytes) if it.start == start)
    return file.path


def is_hole(cluster: LocalCluster, compute: Writer, start: int) -> bool:
    """Whether the second page of the segment that begins here is missing."""
    with file_of(cluster, compute, start).open("rb") as opened:
        return not any(os.pread(opened.fileno(), _PAGE_BYTES, _PAGE_BYTES))


def dropped_segment(cluster: LocalCluster, *computes: Writer, writer: Writer | None = None) -> int:
    """Writes bursts until these computes have dropped a segment that has one. Returns its start.

    writer: the primary, if it is not the first of them.
    """
    primary, starts = writer or computes[0], list[int]()

    def dropped() -> int | None:
        write_burst(connection)
        starts.append(position(connection) // cluster.segment_bytes * cluster.segment_bytes)
        followed(primary, *(one for one in computes if one is not primary))
        hold(_NEWS_SECONDS)
        return next((at for at in starts[:-1] if all(is_hole(cluster, one, at) for one in computes)), None)

    with primary.connect() as connection:
        return wait_for("a dropped segment", dropped)


def assert_keeps_wal(cluster: LocalCluster, primary: Writer) -> None:
    """Writes bursts that would make it drop a segment."""
    with primary.connect() as connection:
        write_burst(connection)
        hold(_NEWS_SECONDS)
        start = position(connection) // cluster.segment_bytes * cluster.segment_bytes
        write_burst(connection)
        hold(2 * _NEWS_SECONDS)
    assert not is_hole(cluster, primary, start)


def count_messages(connection: Connection, start: int) -> int:
    """The messages of a burst that pg_walinspect finds in the first MiB of a segment."""
    records = f"pg_get_wal_records_info('0/0'::pg_lsn + {start}, '0/0'::pg_lsn + {start + _MIB})"
    return number(connection, f"select count(*) from {records} where description like '%burst%'")


def bytes_for_the_disk(compute: Writer) -> int:
    """The bytes that the agent and PostgreSQL have made dirty, without those that were discarded before they were written.

    The counts of a backend that has ended go to the postmaster when that reaps it. So they are read between two equal lists of
    processes, with those that are not reaped yet.
    """

    def counts() -> list[dict[str, str]] | None:
        pids = procfs.descendants(compute.process.pid)
        try:
            texts = [Path(f"/proc/{pid}/io").read_text() for pid in (compute.process.pid, *pids)]
        except FileNotFoundError, ProcessLookupError, PermissionError:
            return None
        is_stable = pids == procfs.descendants(compute.process.pid)
        return [dict(line.split(": ") for line in text.splitlines()) for text in texts] if is_stable else None

    processes = wait_for("a moment in which no process ends", counts)
    return sum(int(one["write_bytes"]) - int(one["cancelled_write_bytes"]) for one in processes)


@pytest.mark.promise("WAL that a compute has dropped is read as it was written, or the read fails")
def test_readers_get_dropped_wal_back(shared: SharedCluster) -> None:
    """Each reader is the first on its compute, since nothing is dropped after it."""
    with shared.turn() as cluster:
        primary = shared.cold_start()
        with primary.connect() as connection:
            connection.execute("create extension pg_walinspect; checkpoint")
        replica = shared.start_replica()
        start = dropped_segment(cluster, primary, replica)
        name = f"'pg_wal/' || pg_walfile_name('0/1'::pg_lsn + {start})"

        with primary.connect() as connection:
            page = f"pg_read_binary_file({name}, {_PAGE_BYTES}, {_PAGE_BYTES})"
            assert number(connection, f"select position('xxxx' in {page})") > 0
            end = position(connection)
        with replica.connect() as connection:
            assert count_messages(connection, start) == 64

        for compute in (primary, replica):
            assert_files_equal(cluster, compute.pgdata / "pg_wal", start, end, whole=True)


@pytest.mark.promise("WAL that a compute has dropped is read as it was written, or the read fails")
def test_a_wal_sender_gets_what_was_dropped_before_a_promotion(shared: SharedCluster) -> None:
    """The promotion needs none of it. Where a punch is free, it copies the last segment with its holes."""
    with shared.turn() as cluster:
        primary = shared.primary()
        replica = shared.start_replica()
        dropped_segment(cluster, replica, writer=primary)
        with primary.connect() as connection:
            for _ in range(3):
                connection.execute("select pg_logical_emit_message(true, 'large', repeat('x', 4 << 20))")
                followed(primary, replica)
                hold(_NEWS_SECONDS)
            start = position(connection) // cluster.segment_bytes * cluster.segment_bytes
        directory = cluster.directory / "received"
        directory.mkdir()
        give_to_postgres(directory)
        primary.process.kill()

        cluster.promote(replica, predecessor_ended=True)
        replica.wait_role("primary")

        assert (replica.status()["recovery"], replica.figure("wal_fetched_bytes_total")) == ("promotion", 0)
        with replica.connect() as connection:
            connection.execute("select pg_logical_emit_message(true, 'end', '')")
            end, last = (position(connection), value(connection, "select (pg_current_wal_flush_lsn() - 1)::text"))
        run_as_postgres("pg_receivewal", "-d", replica.dsn(), "-D", str(directory), "-n", "--no-sync", f"-E{last}")
        assert_files_equal(cluster, directory, start, end, whole=True)


def test_a_load_leaves_neither_its_wal_nor_its_pages_to_the_kernel(shared: SharedCluster) -> None:
    """A load has 48 MB, and its WAL as much. The first segment of a start stays, and the last one may.

    The compute has its own file system: each agent calls `syncfs` once a minute, which writes the WAL of its neighbours, too.
    """
    if reason := FailingDisk.unavailable():
        pytest.skip(reason)
    with shared.turn() as cluster, ExitStack() as stack:
        cluster.end_computes()
        primary = cluster.new_writer(_SETTINGS)
        primary.data.mkdir()
        stack.enter_context(sized_volume(primary.data, 2048))
        give_to_postgres(primary.data)
        primary.start()
        stack.callback(primary.process.kill)
        cluster.grant(primary)
        primary.wait_running()
        with primary.connect() as connection:
            connection.execute("create table loaded (line text); select pg_switch_wal()")
            dropped_segment(cluster, primary)
            before = bytes_for_the_disk(primary)

            connection.execute("insert into loaded select repeat('x', 1900) from generate_series(1, 4 * 6000)")
            file = file_of(cluster, primary, dropped_segment(cluster, primary))

            wait_for(
                "disk space for the segment's next use", lambda: file.stat().st_blocks * 512 >= cluster.segment_bytes
            )
            wait_for("written pages", lambda: primary.figure("written_behind_bytes_total") >= 36 * _MIB)
            wait_for("dropped WAL", lambda: bytes_for_the_disk(primary) - before < 68 * _MIB)


def test_wal_stays_while_a_safekeeper_lacks_it(shared: SharedCluster) -> None:
    """The primary sends it when the safekeeper is back."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        dropped_segment(cluster, primary)

        cluster.safekeepers[2].kill()
        with primary.connect() as connection:
            write_burst(connection)
            start = position(connection) // cluster.segment_bytes * cluster.segment_bytes
        assert_keeps_wal(cluster, primary)
        cluster.safekeepers[2].start()

        wait_for("the WAL to go", lambda: is_hole(cluster, primary, start))


def test_a_new_slot_gets_its_wal_back_and_keeps_it(shared: SharedCluster) -> None:
    """A physical slot begins at the last checkpoint, and its reader at the start of that segment. Safekeepers do not know the
    slot, and would remove its WAL after the next checkpoint. Regression: that came before the WAL was back.
    """
    with shared.turn() as cluster:
        primary = shared.cold_start()
        with primary.connect() as connection:
            dropped_segment(cluster, primary)
            connection.execute("select pg_logical_emit_message(true, 'before the checkpoint', repeat('x', 65536))")
            connection.execute("checkpoint")
            start = position(connection) // cluster.segment_bytes * cluster.segment_bytes
            dropped_segment(cluster, primary)
            assert is_hole(cluster, primary, start)

            connection.execute("select pg_create_physical_replication_slot('late', true, true)")

            assert not is_hole(cluster, primary, start)
            assert_keeps_wal(cluster, primary)


def test_a_slot_without_a_saved_position_keeps_wal(shared: SharedCluster) -> None:
    """The position at which its first reader has stopped reaches the slot's file only with the next checkpoint."""
    with shared.turn() as cluster:
        primary = shared.cold_start()
        with primary.connect() as connection:
            connection.execute("select pg_create_physical_replication_slot('unsaved', false, true)")
            assert_keeps_wal(cluster, primary)


@pytest.mark.parametrize("setting", [{"wal_keep_size": "64MB"}, {"max_prepared_transactions": "1"}], ids=str)
def test_settings_that_need_local_wal_keep_it(shared: SharedCluster, setting: dict[str, str]) -> None:
    """A prepared transaction is read from WAL."""
    with shared.turn() as cluster:
        assert_keeps_wal(cluster, shared.cold_start(setting))


def test_raised_wal_keep_size_holds_for_a_running_statement(shared: SharedCluster) -> None:
    """Regression: the process that wrote the WAL went by its own value, which a running statement does not reload."""
    burst = """perform pg_logical_emit_message(true, 'burst', repeat('x', 4096)) from generate_series(1, 64);
        perform pg_switch_wal(); perform pg_logical_emit_message(true, 'end', '', true); commit; perform pg_sleep(0.3);"""
    with shared.turn() as cluster, ThreadPoolExecutor() as threads:
        primary = shared.cold_start()
        with primary.connect() as connection, primary.connect() as loading:
            connection.execute("select pg_advisory_lock(1)")
            load = threads.submit(
                loading.execute, f"do $$ begin perform pg_advisory_lock(1); {burst * 4} end $$".encode()
            )
            wait_for("the statement", lambda: value(connection, "select count(*) from pg_locks where not granted"))
            try:
                connection.execute("alter system set wal_keep_size = '1GB'")
                connection.execute("select pg_reload_conf()")
                wait_for("the reload", lambda: value(connection, "show wal_keep_size") == "1GB")
                start = (position(connection) // cluster.segment_bytes + 1) * cluster.segment_bytes
            finally:
                connection.execute("select pg_advisory_unlock(1)")
            load.result()
            is_dropped = is_hole(cluster, primary, start)
            connection.execute("alter system reset wal_keep_size")
            connection.execute("select pg_reload_conf()")
        assert not is_dropped
        dropped_segment(cluster, primary)


@pytest.mark.promise("WAL that a compute has dropped is read as it was written, or the read fails")
def test_a_reader_fails_if_no_safekeeper_gives_the_wal(shared: SharedCluster) -> None:
    """First they are away, and then they have removed it: a replica keeps its segments until its own next restartpoint."""
    with shared.turn() as cluster:
        cluster.expect_log("WARN")
        primary = shared.primary()
        with primary.connect() as connection:
            connection.execute("create extension pg_walinspect; checkpoint")
        replica = shared.start_replica()
        start = dropped_segment(cluster, replica, writer=primary)
        with primary.connect() as writing, replica.connect() as reading:
            write_burst(writing)
            writing.execute("checkpoint")
            write_burst(writing)
            wait_for("the removal", lambda: min(cluster.positions("oldest_lsn")) > start)

            for safekeeper in cluster.safekeepers:
                safekeeper.kill()
            reading.execute("set statement_timeout = '300ms'")
            with pytest.raises(psycopg.Error) as waited:
                count_messages(reading, start)
            for safekeeper in cluster.safekeepers:
                safekeeper.start()
            reading.execute("reset statement_timeout")
            with pytest.raises(psycopg.errors.UndefinedFile) as refused:
                count_messages(reading, start)
            with pytest.raises(psycopg.errors.UndefinedFile):
                reading.execute("select pg_create_physical_replication_slot('too_late', true)")
            assert value(reading, "select wal_status from pg_replication_slots") == "lost"

        assert "still being fetched from the safekeepers" in str(waited.value.diag.message_detail)
        assert "safekeepers, which no longer have it" in str(refused.value.diag.message_detail)
