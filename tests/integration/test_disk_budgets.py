"""The budgets of a compute's disk: WAL on a primary and on a replica that lags, and temporary files."""

import threading
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import psycopg
import pytest

from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.replicas import followed, write_segments
from lakebase_testing.waiting import PATIENCE_SECONDS, hold, wait_for

_MIB = 1 << 20
_SEGMENTS_MAX = 8
_BUDGETS = f"""
wal_bytes = {_SEGMENTS_MAX * 16 * _MIB}
temporary_bytes = {8 * _MIB}
other_bytes = 0
wal_may_grow = false
temporary_may_grow = false
"""
# PostgreSQL by itself would keep all WAL of these tests.
_SETTINGS = {"checkpoint_timeout": "1h", "max_wal_size": "8GB", "wal_level": "logical", "autovacuum": "off"}
# Each round writes enough WAL to count as a load and extends a table. It skips the rest of its segment, which costs far less
# than to fill it.
_LOAD = b"""
do $$ begin for i in 1..14 loop
    insert into load select repeat('x', 1000) from generate_series(1, 200);
    perform pg_switch_wal();
end loop; end $$"""


def with_budgets(cluster: LocalCluster, *, standby: bool) -> Writer:
    """Starts a compute with the budgets of this file."""
    writer = cluster.new_writer(_SETTINGS, standby=standby)
    (writer.directory / "disk.toml").write_text(_BUDGETS)
    writer.start()
    return writer


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    """A cluster with an archive, whose first compute is the primary."""
    settings = PageServiceSettings(shards=1, archive=True, history="1h", history_bytes="4GiB")
    with LocalCluster(members=1, page_service=settings) as found:
        writer = with_budgets(found, standby=False)
        found.grant(writer)
        writer.wait_running()
        with writer.connect() as connection:
            connection.execute("create table load (line text); create table small (i int)")
        yield found


@pytest.fixture
def primary(cluster: LocalCluster) -> Writer:
    """The present primary."""
    return next(writer for writer in cluster.writers if writer.term == cluster.term)


def segments(writer: Writer) -> int:
    """The number of WAL segments on a compute's disk."""
    return sum(len(path.name) == 24 for path in (writer.pgdata / "pg_wal").iterdir())


@contextmanager
def within_wal_budget(writer: Writer, slack: int = 0) -> Generator[None]:
    """Fails if the compute has more segments than its budget and `slack` at any look during the block."""
    counts, is_over = [segments(writer)], threading.Event()

    def watch() -> None:
        while not is_over.wait(0.05):
            counts.append(segments(writer))

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield
    finally:
        is_over.set()
        watcher.join()
    assert max(*counts, segments(writer)) <= _SEGMENTS_MAX + slack


def temporary_bytes(writer: Writer) -> int:
    """The lengths of all temporary files and tables."""
    found, base = 0, writer.pgdata / "base"
    for path in (*base.glob("pgsql_tmp/**/*"), *base.glob("*/t[0-9]*")):
        with suppress(FileNotFoundError):
            found += path.stat().st_size
    return found


def sort(connection: Connection, mib: int) -> int:
    """Sorts about so many MiB on the disk."""
    rows = f"select i, repeat('x', 1000) from generate_series(1, {mib * 1000}) i order by 2, 1 desc offset 0"
    connection.execute("set work_mem = '1MB'")
    return number(connection, f"select count(*) from ({rows}) as sorted")


@pytest.mark.promise("Temporary files of all sessions stay within their budget")
def test_sorts_and_temporary_tables_share_a_budget(primary: Writer) -> None:
    """Only the statement fails, with the name of the field. Each way to remove a file gives its room back."""
    fill = "insert into t select repeat('x', 1000) from generate_series(1, 5000)"
    with primary.connect() as one, primary.connect() as other:
        one.execute("create temporary table t (line text)")
        for empty in ("truncate t", "delete from t", "drop table t"):
            one.execute(fill)
            with pytest.raises(psycopg.errors.DiskFull) as failed:
                sort(other, 5)
            assert "8 MiB on this compute: raise spec.compute.temporarySize" in str(failed.value.diag.message_detail)
            with pytest.raises(psycopg.errors.DiskFull, match=r"spec\.compute\.temporarySize"):
                one.execute(fill)
            assert 7 * _MIB < temporary_bytes(primary) <= 8 * _MIB
            other.execute("insert into small values (1)")

            one.execute(empty)
            one.execute("vacuum t" if empty == "delete from t" else "select")

            assert sort(other, 6) == 6000
    assert primary.figure("postgres_starts_total") == 1


@pytest.mark.promise("The WAL on a compute's disk stays within its budget")
def test_a_load_waits_while_a_slot_keeps_the_whole_budget(primary: Writer) -> None:
    """Small commits go on meanwhile. Once the slot has moved on, the load's own checkpoints make room for the rest."""
    with primary.connect() as loader, primary.connect() as other, ThreadPoolExecutor(1) as threads:
        other.execute("alter system set max_slot_wal_keep_size = -1")
        other.execute("select pg_reload_conf()")
        other.execute("select pg_create_physical_replication_slot('slow', true)")
        with within_wal_budget(primary):
            load = threads.submit(loader.execute, _LOAD)
            try:
                wait_for("the load to fill the budget", lambda: segments(primary) >= _SEGMENTS_MAX - 1)
                hold(1)
                other.execute("insert into small values (2)")
                assert not load.done()
            finally:
                other.execute("select pg_drop_replication_slot('slow')")
                other.execute("alter system reset max_slot_wal_keep_size")
                other.execute("select pg_reload_conf()")
            load.result(PATIENCE_SECONDS)


@pytest.mark.promise("The WAL on a compute's disk stays within its budget")
def test_a_forgotten_slot_becomes_invalid_and_stops_no_load(primary: Writer) -> None:
    """The default limit of slots lies within the budget."""
    with primary.connect() as connection, within_wal_budget(primary):
        connection.execute("select pg_create_physical_replication_slot('forgotten', true)")
        connection.execute(f"set statement_timeout = '{PATIENCE_SECONDS}s'".encode())
        connection.execute(_LOAD)
        assert value(connection, "select wal_status from pg_replication_slots where slot_name = 'forgotten'") == "lost"
        connection.execute("select pg_drop_replication_slot('forgotten')")


@pytest.mark.promise("A replica that lags keeps its sessions and its budget of WAL")
def test_a_lagging_replica_takes_the_rest_from_the_archive_and_is_promoted(
    cluster: LocalCluster, primary: Writer
) -> None:
    """Regression: it collected WAL without a bound, or was made anew once the safekeepers had removed what it lacked."""
    cluster.expect_log("follower's connection ended")
    with primary.connect() as connection:
        connection.execute("checkpoint")
    replica = with_budgets(cluster, standby=True)
    replica.wait_role("replica")
    # On busy cores the primary's checkpoints may be a whole budget apart, and replay must reach the next one.
    with replica.connect() as reader, within_wal_budget(replica, slack=2):
        with primary.connect() as connection:
            connection.execute("create database dropped")
            followed(primary, replica)
            reader.execute("select pg_wal_replay_pause()")
            # Its replay waits for every process, also for a WAL receiver that waits for replay.
            connection.execute("drop database dropped")
            for _ in range(4):
                write_segments(connection, 4)
                connection.execute("checkpoint")
        wait_for("the replica to fill its budget", lambda: segments(replica) >= _SEGMENTS_MAX)
        received = lsn_of(replica.status()["received_lsn"])

        def is_removed() -> bool:
            cluster.page_servers[0].flush_layers()
            return min(cluster.positions("oldest_lsn")) > received + 32 * _MIB

        wait_for("the safekeeper to remove what the replica lacks", is_removed, 120)
        reader.execute("select pg_wal_replay_resume()")
        followed(primary, replica)
        assert number(reader, "select count(*) from segments") == 16

    # No commit is lost when the replica has to take over with a full budget.
    with replica.connect() as reader:
        reader.execute("select pg_wal_replay_pause()")
        with primary.connect() as connection:
            write_segments(connection, 10)
        primary.process.kill()
        cluster.expect_log("WARN")
        reader.execute("select pg_wal_replay_resume()")
    cluster.promote(replica)
    replica.wait_role("primary")
    with replica.connect() as connection:
        assert number(connection, "select count(*) from segments") == 26
        connection.execute("insert into small values (3)")
