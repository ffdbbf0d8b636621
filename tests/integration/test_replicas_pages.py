"""Replicas whose page servers are far ahead of them, or far behind: a replica gets each page as of its own replay position."""

from dataclasses import replace

import pytest

from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.replicas import followed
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


@pytest.mark.promise("Page servers keep the pages that a replica whose replay stands still may ask for")
def test_page_servers_keep_what_a_replica_may_still_ask_for() -> None:
    """The replay is paused while the primary writes many times the history that page servers keep without a lease.

    The replica's lease keeps the old pages: with a lease of 1 s, which ends before its next renewal, page servers would drop
    them.
    """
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
                # After this time, leases from before the pause are over, and so is the time after a page server's start in which
                # it drops nothing.
                hold(_LEASE_SECONDS)

                def horizons() -> list[int]:
                    return [lsn_of(page_server.status()["horizon_lsn"]) for page_server in cluster.page_servers]

                wait_for("history to be given up", lambda: min(horizons()) > begin)

                assert max(horizons()) <= paused_at
                fills = replica.figure("block_fills_total")
                assert number(reader, "select count(*) from t where turn = 0 and note = repeat('x', 700)") == _PAGES
                # A replica fetches the first page of each table before any query asks for it.
                assert replica.figure("block_fills_total") - fills >= _PAGES - 1, "they were not local"
                reader.execute("select pg_wal_replay_resume()")
                followed(primary, replica)
                assert number(reader, "select count(*) from t where turn = 6 and note = repeat('6', 700)") == _PAGES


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
