"""A new primary or replica first fetches the blocks that the primary read most."""

from dataclasses import replace

import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, number
from lakebase_testing.replicas import followed
from lakebase_testing.waiting import hold, wait_for

_PARAMETERS = {"autovacuum": "off", "shared_buffers": "8MB"}
# One row in each of 200 blocks, which are spread over the 4,000 of the table.
_HOT_BLOCKS = 200
_READ_HOT_ROWS = b"""
select count(*) from generate_series(0, 199) n, lateral (select from t where ctid = format('(%s,1)', n * 20)::tid offset 0) r
"""
_INSERT_POSITION = "select (pg_current_wal_insert_lsn() - '0/0')::bigint"
_FETCHED = "the last primary's hot blocks are fetched"


def read_hot_rows(connection: Connection) -> None:
    """Reads one row of each hot block."""
    assert connection.execute(_READ_HOT_ROWS).fetchone() == (_HOT_BLOCKS,)


def read_until_listed(writer: Writer, connection: Connection) -> None:
    """Reads the hot rows until the page service has a list with their blocks. A lakebase that is only read must not write."""

    def is_listed() -> bool:
        read_hot_rows(connection)
        return writer.figure("hot_blocks_listed") > _HOT_BLOCKS

    read_hot_rows(connection)
    # The first read has logged the hint bits of catalogs.
    before = number(connection, _INSERT_POSITION)
    wait_for("the list of hot blocks", is_listed)
    assert number(connection, _INSERT_POSITION) - before < 200, "no more than PostgreSQL's list of running transactions"


def start_cold_writer(cluster: LocalCluster) -> Writer:
    """Starts a writer of a table that another one has loaded, so that only reads bring its blocks into the buffers."""
    settings = cluster.page_service
    assert settings is not None
    cluster.page_service = replace(settings, hot_blocks=False)
    loader = cluster.start_writer(_PARAMETERS)
    cluster.page_service = settings
    with loader.connect() as connection:
        connection.execute(
            "create table t with (fillfactor = 10) as select repeat('x', 500) from generate_series(1, 4000)"
        )
        # Otherwise reads would log hint bits, and a replica would fetch their blocks, or replay the load.
        connection.execute("vacuum freeze t")
        connection.execute("checkpoint")
    cluster.wait_ingested(cluster.wait_caught_up())
    loader.process.kill()
    return cluster.start_writer(_PARAMETERS)


def local_blocks(writer: Writer) -> int:
    """How many blocks of the table are on the compute's disk."""
    (table,) = (path.stat() for path in (writer.pgdata / "base").rglob("*") if path.stat().st_size == 4000 * 8192)
    return table.st_blocks // 16


def waits_for_hot_rows(writer: Writer) -> int:
    """How often the first read of the hot rows waits for a page server, once the hot blocks are fetched."""
    wait_for("the hot blocks", lambda: _FETCHED in writer.process.log_text())
    with writer.connect() as connection:
        before = writer.figure("block_waits_total")
        read_hot_rows(connection)
        return writer.figure("block_waits_total") - before


def assert_new_replica_is_warm(cluster: LocalCluster, primary: Writer) -> None:
    """A replica has the hot blocks before any query, with the changes from before and after its start."""
    with primary.connect() as connection:
        connection.execute("update t set repeat = 'before the checkpoint' where ctid = '(20,1)'")
        connection.execute("checkpoint")
        connection.execute("update t set repeat = 'before the start' where ctid = '(40,1)'")
        replica = cluster.start_replica(_PARAMETERS)
        wait_for("the replica's hot blocks", lambda: "the primary's hot blocks are" in replica.process.log_text())
        assert _HOT_BLOCKS <= local_blocks(replica) < 2 * _HOT_BLOCKS
        connection.execute("update t set repeat = 'after the fetch' where ctid = '(60,1)'")
    followed(primary, replica)
    with replica.connect() as reader:
        changed = reader.execute("select repeat from t where ctid < '(61,0)' and repeat !~ '^x' order by ctid")
        assert changed.fetchall() == [("before the checkpoint",), ("before the start",), ("after the fetch",)]
    assert replica.figure("hot_blocks_listed") == replica.figure("block_failures_total") == 0


@pytest.mark.promise("A new primary first fetches the blocks that the last one read most")
@pytest.mark.parametrize("change", ["promotion", pytest.param("cold start", marks=pytest.mark.soak)])
def test_hot_rows_are_local_on_the_next_primary_and_a_new_replica(change: str) -> None:
    """The hot blocks stay in the shared buffers, so the disk sees one read of each. The rest of the table stays away."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=2)) as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        old = start_cold_writer(cluster)
        replica = cluster.start_replica(_PARAMETERS) if change == "promotion" else None
        with old.connect() as connection:
            read_until_listed(old, connection)
        old.process.kill()

        if replica is None:
            new = cluster.start_writer(_PARAMETERS)
        else:
            assert local_blocks(replica) < _HOT_BLOCKS / 10
            cluster.promote(new := replica)
            new.wait_role("primary")

        assert waits_for_hot_rows(new) < _HOT_BLOCKS / 10
        assert local_blocks(new) < 2 * _HOT_BLOCKS
        assert_new_replica_is_warm(cluster, new)


@pytest.mark.soak
@pytest.mark.promise("A new primary first fetches the blocks that the last one read most")
def test_a_clean_stop_uploads_the_list() -> None:
    """A sleep or a switchover does not wait for the next regular upload."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        old = start_cold_writer(cluster)
        with old.connect() as connection:
            # The agent asks for a sample five times a second.
            for _ in range(6):
                read_hot_rows(connection)
                hold(0.25)
        old.stop_cleanly()

        assert waits_for_hot_rows(cluster.start_writer(_PARAMETERS)) < _HOT_BLOCKS / 10


@pytest.mark.soak
@pytest.mark.promise("A new primary first fetches the blocks that the last one read most")
def test_the_list_may_name_dropped_tables() -> None:
    """A list is older than the last changes before a crash."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        old = start_cold_writer(cluster)
        with old.connect() as connection:
            read_until_listed(old, connection)
            connection.execute("drop table t")
        old.process.kill()

        new = cluster.start_writer(_PARAMETERS)

        wait_for("the hot blocks", lambda: _FETCHED in new.process.log_text())
        with new.connect() as connection:
            assert number(connection, "select count(*) from pg_class where relname = 't'") == 0
        assert new.figure("block_failures_total") == 0
