"""A safekeeper that missed removed WAL starts its log again behind the gap, since a majority may need its vote."""

import shutil
from collections.abc import Sequence

import pytest

from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import write_wal
from lakebase_testing.waiting import wait_for


def remove_wal(cluster: LocalCluster, writer: Writer, holding: Sequence[Safekeeper], lsn: int) -> None:
    """Writes WAL and moves it to object storage until the safekeepers have removed everything before `lsn`."""
    with writer.connect() as connection:
        for mib in (40, 20):
            write_wal(connection, mib)
            connection.execute("checkpoint")

    def removed() -> bool:
        for page_server in cluster.page_servers:
            page_server.flush_layers()
        return min(lsn_of(safekeeper.log_status()["oldest_lsn"]) for safekeeper in holding) > lsn

    wait_for(f"WAL up to {lsn:#x} to be removed", removed, 120)


@pytest.mark.promise("A safekeeper that was away catches up by itself")
def test_a_safekeeper_that_was_away_until_its_wal_was_removed_elects_the_next_writer() -> None:
    """One safekeeper was down, and then another one loses its disk. The two that remain are the majority, so the election
    succeeds only when both of them hold the log.
    """
    with LocalCluster(page_service=PageServiceSettings(shards=2)) as cluster:
        cluster.expect_log("WARN")
        away, lost, holding = cluster.safekeepers
        writer = cluster.start_writer()
        with writer.connect() as connection:
            create_table(connection)
        ended_at = lsn_of(away.log_status()["flush_lsn"])
        away.kill()
        remove_wal(cluster, writer, [lost, holding], ended_at)
        with Inserters(writer.dsn) as inserters:
            wait_for("100 acknowledgements", lambda: inserters.count() >= 100)
        writer.process.kill()
        lost.kill()
        shutil.rmtree(lost.data)
        away.start()
        assert lsn_of(away.log_status()["flush_lsn"]) < lsn_of(holding.log_status()["oldest_lsn"])

        successor = cluster.start_writer()

        with successor.connect() as connection:
            assert inserters.ids() <= stored_ids(connection)
            # A commit now needs both remaining safekeepers.
            connection.execute("insert into acknowledged values (0, 'goes on')")
        assert "the log restarts behind it" in away.process.log_text()
        assert lsn_of(away.log_status()["start_lsn"]) > ended_at


@pytest.mark.promise("A new safekeeper takes the place of a lost one while commits go on")
def test_a_new_member_joins_a_writer_whose_beginning_was_removed() -> None:
    """A writer may run for weeks: safekeepers have removed the WAL from the time of its election."""
    with LocalCluster() as cluster:
        cluster.expect_log("WARN")
        writer = cluster.start_writer()
        with writer.connect() as connection:
            create_table(connection)
        lost = cluster.safekeepers.pop(1)
        lost.kill()
        removed = lsn_of(cluster.safekeepers[0].log_status()["flush_lsn"])
        remove_wal(cluster, writer, cluster.safekeepers, removed)
        added = cluster.add_safekeeper()
        added.start()

        with Inserters(writer.dsn) as inserters:
            members = ",".join(str(safekeeper.member) for safekeeper in cluster.safekeepers)
            cluster.command(
                "membership", "change", *cluster.safekeeper_arguments(), *cluster.log_arguments(), "--to", members
            )
            cluster.safekeepers[0].kill()
            inserters.wait_more(100)

        assert lsn_of(added.log_status()["start_lsn"]) > removed
        with writer.connect() as connection:
            assert inserters.ids() <= stored_ids(connection)
        cluster.safekeepers[0].start()
        cluster.wait_caught_up()
