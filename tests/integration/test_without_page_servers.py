"""Writers that start from a base backup and replay the log. No operator sets this up, but `base_backup` is a released setting.

All other tests run with page servers.
"""

import os
import shutil
import signal
from collections.abc import Iterator
from typing import cast

import pytest

from lakebase_testing.admin import Json
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.environment import give_to_postgres, scratch
from lakebase_testing.followers import Receiver, standby, wait_replayed
from lakebase_testing.postgres import promoted_backup, write_wal
from lakebase_testing.waiting import wait_for
from lakebase_testing.wal import assert_files_equal, assert_safekeepers_equal


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[LocalCluster]:
    """The cluster of this file has no page servers."""
    with LocalCluster(page_service=None) as cluster:
        yield cluster


def mark_pgdata(writer: Writer) -> None:
    """Leaves a file in PGDATA, which is only there later if the same PGDATA is used again."""
    (writer.pgdata / "mark").touch()
    give_to_postgres(writer.pgdata / "mark")


def is_marked(writer: Writer) -> bool:
    """Whether PGDATA still has the file from `mark_pgdata`."""
    return (writer.pgdata / "mark").exists()


def test_a_clean_stop_keeps_pgdata(cluster: LocalCluster, writer: Writer) -> None:
    """The local WAL ends where the log ends, so the agent restores nothing."""
    with writer.connect() as connection:
        connection.execute("insert into acknowledged values (1, 'x')")
    mark_pgdata(writer)

    writer.stop_cleanly()
    cluster.restart_writer(writer)

    assert is_marked(writer)
    with writer.connect() as connection:
        assert stored_ids(connection) == {1}


@pytest.mark.promise("A writer without page servers starts from a base backup, and loses no commit")
def test_after_an_unclean_end_everything_acknowledged_is_found(cluster: LocalCluster, writer: Writer) -> None:
    """The agent does not trust PGDATA after its own kill or that of PostgreSQL: it restores it from the base backup and the
    safekeepers.
    """
    cluster.expect_log("WARN", "ERROR.*[Pp]ostgre")
    with Inserters(writer.dsn) as inserters:
        inserters.wait_more(100)
        mark_pgdata(writer)
        writer.process.kill()
        cluster.restart_writer(writer)
        assert not is_marked(writer)

        inserters.wait_more(100)
        mark_pgdata(writer)
        before = writer.status()
        os.kill(cast("int", before["postgres_pid"]), signal.SIGKILL)
        wait_for("another attempt", lambda: writer.status()["attempt"] != before["attempt"])
        writer.wait_running()
        assert not is_marked(writer)
        inserters.wait_more(20)
    with writer.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)


@pytest.mark.promise("A writer without page servers starts from a base backup, and loses no commit")
def test_the_next_writer_replays_the_log_while_a_safekeeper_is_away(cluster: LocalCluster, writer: Writer) -> None:
    """The old writer runs under load when it is fenced. In the end all safekeepers have the bytes of the new writer's pg_wal."""
    cluster.expect_log("WARN", "ERROR.*fenced")
    away = cluster.safekeepers[2]
    away.kill()
    with writer.connect() as connection:
        write_wal(connection, 20)
    with Inserters(writer.dsn) as inserters:
        inserters.wait_more(100)
        successor = cluster.start_writer()
    away.start()

    with successor.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)
    begin, end = lsn_of(away.log_status()["start_lsn"]), cluster.wait_caught_up()
    assert assert_safekeepers_equal(cluster, begin, end) > 20 << 20
    assert assert_files_equal(cluster, successor.pgdata / "pg_wal", begin, end, whole=False) > 0


def test_whoever_chooses_this_mode_is_told_that_it_is_deprecated(cluster: LocalCluster, writer: Writer) -> None:
    """The command that creates the log says so, and so does each agent at its start."""
    assert "a lakebase without page servers is deprecated" in cluster.create_log().stderr
    assert "a lakebase without page servers is deprecated" in writer.process.log_text()


def test_a_missing_base_backup_is_refused_by_name(cluster: LocalCluster) -> None:
    """The agent ends at once, without waiting for a grant."""
    writer = cluster.new_writer()
    writer.config.write_text(writer.configuration().replace(str(cluster.base_backup), "/nonexistent"))

    result = cluster.command("compute", "--config", str(writer.config), check=False, tls=False)

    assert result.returncode != 0
    assert "/nonexistent" in result.stdout + result.stderr
    assert "panicked" not in result.stderr


@pytest.mark.parametrize("promotions", [pytest.param(1, marks=pytest.mark.soak), 2])
def test_a_log_starts_in_a_segment_with_several_timelines(promotions: int) -> None:
    """The first segment begins on timeline 1, and the base backup ends on a later one: the log has both, and followers get all of
    it.

    The log was once created with the timeline of the backup's checkpoint, and the first page was refused as older than the log.
    """
    directory = scratch("promoted")
    with LocalCluster(backup=promoted_backup(directory, promotions), page_service=None) as cluster:
        cluster.expect_log("WARN", "ERROR.*fenced")
        start = lsn_of(cluster.safekeepers[0].log_status()["start_lsn"])
        assert cluster.safekeepers[0].log_status()["timeline"] == 1
        before_the_writer, behind_the_writer = Receiver(cluster, "early"), Receiver(cluster, "late")
        before_the_writer.start()
        writer = cluster.start_writer()
        behind_the_writer.start()
        follower = standby(cluster)
        follower.start()
        with writer.connect() as connection:
            create_table(connection)
            connection.execute("insert into acknowledged select id, '' from generate_series(1, 1000) id")
        # The commits needed only two of the safekeepers.
        cluster.wait_caught_up()
        timelines = cast("list[Json]", cluster.safekeepers[0].log_status()["timelines"])
        assert [timeline["timeline"] for timeline in timelines] == [1, promotions + 1]
        assert start < lsn_of(timelines[1]["start_lsn"]) < start + cluster.segment_bytes

        # The new writer replays the backup's own timeline from the safekeepers, and starts the next one.
        writer.process.kill()
        writer = cluster.start_writer()
        with writer.connect() as connection:
            assert len(stored_ids(connection)) == 1000
            connection.execute("insert into acknowledged values (1001, '')")
        end = cluster.wait_caught_up()
        wait_replayed(follower, end)
        with follower.connect() as connection:
            assert len(stored_ids(connection)) == 1001
        for receiver in (before_the_writer, behind_the_writer):
            receiver.wait_stored(end)
            assert assert_files_equal(cluster, receiver.directory, start, end, whole=True) == end - start
            receiver.stop()
        follower.stop()
    shutil.rmtree(directory)
