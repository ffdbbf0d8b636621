"""What is kept for a replica: pages as of its own replay position, however far its page servers are ahead or behind, and with hot
standby feedback the rows that its queries need.
"""

import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from typing import cast

import psycopg
import pytest

from lakebase_testing.admin import Json
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.replicas import followed
from lakebase_testing.shared_cluster import SharedCluster
from lakebase_testing.waiting import hold, wait_for

_MIB = 1 << 20
_QUIET = {"autovacuum": "off"}
_PAGES = 2000
# One row per page, with room for its later versions.
_TABLE = (
    "create table t with (fillfactor = 10) as"
    f" select i, 0 turn, repeat('x', 700) note from generate_series(1, {_PAGES}) i"
)
# The rows change in a scattered order: only a reader of the log can know the next page.
_CHANGE_SCATTERED = """
do $$ declare place tid; begin
  for place in select ctid from t order by hashint4(i) loop
    update t set turn = 1 where ctid = place;
  end loop;
end $$
"""
# More than the 10 s between two renewals, even if one is late.
_LEASE_SECONDS = 30
# The maximum of the random delay for each batch of WAL: two batches in a row within a minute happen in one case of 360,000.
_LAG_MS_MAX = 36_000_000
_ROWS = 1000
# The replay cancels a conflicting query almost at once.
_IMPATIENT = {"max_standby_streaming_delay": "100ms"}


def _pause(replica: Writer, reader: Connection) -> int:
    """Pauses the replay; returns its position."""
    reader.execute("select pg_wal_replay_pause()")
    wait_for("the replay to pause", lambda: value(reader, "select pg_get_wal_replay_pause_state()") == "paused")
    position = lsn_of(value(reader, "select pg_last_wal_replay_lsn()::text"))
    wait_for(f"{replica.name} to know it", lambda: lsn_of(replica.status()["replay_lsn"]) == position)
    return position


def _position(connection: Connection) -> int:
    """The end of the committed WAL."""
    return lsn_of(value(connection, "select pg_current_wal_flush_lsn()::text"))


def _store(cluster: LocalCluster, lsn: int) -> None:
    """Waits until page servers have all WAL up to `lsn` in object storage."""
    cluster.wait_ingested(lsn)
    for page_server in cluster.page_servers:
        page_server.flush_layers()


@pytest.fixture(scope="module")
def shared() -> Iterator[SharedCluster]:
    """Only the tests run VACUUM."""
    with closing(SharedCluster(PageServiceSettings(shards=1), {"autovacuum": "off"}, members=3)) as cluster:
        yield cluster


def _start(shared: SharedCluster, feedback: str) -> tuple[Writer, Writer]:
    """Starts a primary with a table, and a replica that has replayed it."""
    primary = shared.primary()
    with primary.connect() as connection:
        connection.execute(f"create table t as select generate_series(1, {_ROWS}) i".encode())
    replica = shared.start_replica({"hot_standby_feedback": feedback, **_IMPATIENT})
    followed(primary, replica)
    return primary, replica


def _kept(primary: Writer) -> int:
    """The oldest transaction whose rows VACUUM keeps for replicas; 0: none."""
    kept = cast(dict[str, str | None], primary.status()["kept_for_replicas"])
    assert kept["trouble"] is None
    return int(kept["xmin"] or 0)


def _followers(safekeeper: Safekeeper) -> list[Json]:
    """The followers that stream from a safekeeper."""
    return cast(list[Json], safekeeper.log_status()["followers"])


def _only_follower(cluster: LocalCluster) -> Json:
    """The only follower of all safekeepers. After it has moved to another one, the first safekeeper may still list it."""

    def only() -> Json | None:
        found = [follower for safekeeper in cluster.safekeepers for follower in _followers(safekeeper)]
        return found[0] if len(found) == 1 else None

    return wait_for("one follower", only)


def _begin_long_query(reader: Connection) -> int:
    """Starts a transaction that reads the table and stays open; returns the oldest transaction whose rows it needs."""
    reader.execute("begin isolation level repeatable read")
    assert number(reader, "select count(*) from t") == _ROWS
    return number(reader, "select pg_snapshot_xmin(pg_current_snapshot())")


def _remove_rows(connection: Connection) -> None:
    """Deletes all rows and lets VACUUM remove them, without truncation: that would also lock the table on replicas."""
    connection.execute("delete from t")
    connection.execute("vacuum (truncate off) t")


def _bytes_after_vacuum(connection: Connection) -> int:
    """The size of the table after VACUUM: 0 if no query needs its deleted rows."""
    connection.execute("vacuum t")
    return number(connection, "select pg_relation_size('t')")


@dataclass(frozen=True)
class Paused:
    """A replica whose replay stands still, with a session on it, while its primary has changed every row."""

    cluster: LocalCluster
    primary: Writer
    replica: Writer
    reader: Connection
    begin_lsn: int
    paused_lsn: int
    stored_at: float
    """When object storage had all changes, by the monotonic clock."""


@pytest.fixture(scope="module")
def paused() -> Iterator[Paused]:
    """The primary has written many times the history that page servers keep without a lease."""
    settings = PageServiceSettings(
        shards=2,
        stripe_blocks=64,
        freeze_bytes="1MiB",
        freeze_interval="1s",
        history_bytes="1MiB",
        lease_period=f"{_LEASE_SECONDS}s",
        hot_blocks=False,
    )
    with LocalCluster(members=1, page_service=settings) as cluster:
        primary = cluster.start_writer(_QUIET)
        with primary.connect() as connection:
            connection.execute(_TABLE.encode())
            connection.execute("checkpoint")
            # A replica starts at the last checkpoint that page servers know. From an earlier one it would replay all pages.
            cluster.wait_ingested(_position(connection))
            # After a pause longer than this setting's 30 s, the replay would cancel the very statement that resumes it.
            replica = cluster.start_replica({**_QUIET, "max_standby_streaming_delay": "-1"})
            begin = _position(connection)
            connection.execute(f"select pg_logical_emit_message(true, 'test', repeat('x', {_MIB}))".encode())
            followed(primary, replica)
            with replica.connect() as reader:
                paused_at = _pause(replica, reader)
                for turn in range(1, 7):
                    connection.execute(f"update t set turn = {turn}, note = repeat('{turn}', 700)".encode())
                    # Page servers keep the pages of the last checkpoint for new replicas.
                    connection.execute("checkpoint")
                end = _position(connection)
                assert end - paused_at > 8 * _MIB
                _store(cluster, end)
                yield Paused(cluster, primary, replica, reader, begin, paused_at, time.monotonic())


@pytest.mark.usefixtures("paused")  # Its leases run out meanwhile, for the last test.
@pytest.mark.promise("Replicas do not lag when page servers do")
def test_replay_is_fast_although_page_servers_lag_and_pages_are_not_local() -> None:
    """The replay needs 2,000 pages that are not local. Page servers have their old versions, and get the WAL of the later changes
    much later.

    With `maintenance_io_concurrency` 0, PostgreSQL announces no blocks, and the replay waits for most of them. If the replica
    asked for pages exactly as of its replay position, no client could even connect.
    """
    settings = PageServiceSettings(shards=2, stripe_blocks=64, hot_blocks=False)
    with LocalCluster(members=1, page_service=settings) as cluster:
        cluster.expect_log("WARN")
        primary = cluster.start_writer(_QUIET)
        with primary.connect() as connection:
            connection.execute(_TABLE.encode())
            connection.execute("checkpoint")
            _store(cluster, _position(connection))
            for page_server in cluster.page_servers:
                page_server.kill()
                page_server.settings = replace(settings, ingest_delay_ms=_LAG_MS_MAX)
                cluster.restart_page_server(page_server, disk=True)
            replica = cluster.start_replica(_QUIET)
            followed(primary, replica)
            with replica.connect() as reader:
                begin = _pause(replica, reader)
                connection.execute(_CHANGE_SCATTERED.encode())
                end = _position(connection)
                wait_for("all WAL to arrive", lambda: lsn_of(replica.status()["received_lsn"]) >= end)
                waits, prefetches = (replica.figure(f"block_{name}_total") for name in ("waits", "prefetches"))

                reader.execute("select pg_wal_replay_resume()")
                followed(primary, replica)

                assert replica.figure("block_prefetches_total") - prefetches > _PAGES * 0.9
                assert replica.figure("block_waits_total") - waits < _PAGES / 2
                assert number(reader, "select sum(turn) from t") == _PAGES
                for page_server in cluster.page_servers:
                    assert lsn_of(page_server.status()["ingested_lsn"]) <= begin


@pytest.mark.promise("With hot_standby_feedback, VACUUM keeps the rows that a query on a replica needs")
def test_vacuum_keeps_rows_for_a_query_on_a_replica_until_the_replica_is_gone(shared: SharedCluster) -> None:
    """The feedback goes from the replica to a safekeeper, and from there to the writer's agent."""
    with shared.turn() as cluster:
        primary, replica = _start(shared, "on")
        # Not a `with` block, which would end the transaction: the server is gone by then.
        with closing(replica.connect()) as reader, primary.connect() as connection:
            oldest = _begin_long_query(reader)

            wait_for("the primary to hear of the query", lambda: 0 < _kept(primary) <= oldest)
            _remove_rows(connection)
            followed(primary, replica)
            assert number(reader, "select count(*) from t") == _ROWS

            follower = _only_follower(cluster)
            assert (follower["application"], int(str(follower["xmin"])) <= oldest) == (replica.id, True)

            replica.process.kill()
            wait_for("VACUUM to remove the rows", lambda: _bytes_after_vacuum(connection) == 0)
            wait_for("nothing to be kept", lambda: _kept(primary) == 0)
            assert value(connection, "select count(*) from pg_replication_slots") == 0


def test_without_feedback_a_query_on_a_replica_is_cancelled(shared: SharedCluster) -> None:
    """As with a stock standby without feedback, the primary does not know of the query."""
    with shared.turn():
        primary, replica = _start(shared, "off")
        with replica.connect() as reader, primary.connect() as connection:
            _begin_long_query(reader)
            _remove_rows(connection)
            followed(primary, replica)
            with pytest.raises(psycopg.Error, match="row versions that must be removed"):
                reader.execute("select count(*) from t")
        assert primary.status()["kept_for_replicas"] == {"xmin": None, "catalog_xmin": None, "trouble": None}


def test_a_replica_does_not_report_each_commit(shared: SharedCluster) -> None:
    """Each report wakes its safekeeper. The last position still arrives."""
    with shared.turn() as cluster:
        primary, _ = _start(shared, "off")
        source = wait_for("the follower", lambda: [one for one in cluster.safekeepers if _followers(one)])[0]
        began, reported = time.monotonic(), set[object]()
        with primary.connect() as connection:
            for _ in range(30):
                connection.execute("insert into t values (0)")
                reported |= {follower["write_lsn"] for follower in _followers(source)}
            assert len(reported) <= 2 + 4 * (time.monotonic() - began)
            end = lsn_of(value(connection, "select pg_current_wal_flush_lsn()::text"))
        wait_for("the last report", lambda: lsn_of(_only_follower(cluster)["replay_lsn"]) >= end)


@pytest.mark.promise("Page servers keep the pages that a replica whose replay stands still may ask for")
def test_page_servers_keep_what_a_replica_may_still_ask_for(paused: Paused) -> None:
    """The replica's lease keeps the old pages: with a lease of 1 s, which ends before its next renewal, page servers would drop
    them.
    """
    replica, reader = paused.replica, paused.reader
    # After this time, leases from before the pause are over, and so is the time after a page server's start in which it drops
    # nothing.
    hold(max(0, paused.stored_at + _LEASE_SECONDS - time.monotonic()))

    def horizons() -> list[int]:
        return [lsn_of(page_server.status()["horizon_lsn"]) for page_server in paused.cluster.page_servers]

    wait_for("history to be given up", lambda: min(horizons()) > paused.begin_lsn)

    assert max(horizons()) <= paused.paused_lsn
    fills = replica.figure("block_fills_total")
    assert number(reader, "select count(*) from t where turn = 0 and note = repeat('x', 700)") == _PAGES
    # A replica fetches the first page of each table before any query asks for it.
    assert replica.figure("block_fills_total") - fills >= _PAGES - 1, "they were not local"
    reader.execute("select pg_wal_replay_resume()")
    followed(paused.primary, replica)
    assert number(reader, "select count(*) from t where turn = 6 and note = repeat('6', 700)") == _PAGES
