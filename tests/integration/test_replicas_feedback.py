"""Hot standby feedback: VACUUM on the primary keeps the rows that queries on replicas need, as long as these queries run."""

import time
from collections.abc import Iterator
from contextlib import closing
from typing import cast

import psycopg
import pytest

from lakebase_testing.admin import Json
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.replicas import followed
from lakebase_testing.shared_cluster import SharedCluster
from lakebase_testing.waiting import wait_for

_ROWS = 1000
# The replay cancels a conflicting query almost at once.
_IMPATIENT = {"max_standby_streaming_delay": "100ms"}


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
