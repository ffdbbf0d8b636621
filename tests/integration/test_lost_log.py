"""A disk that has lost its log must not vote with an empty one."""

import shutil

import pytest

from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.cluster import LocalCluster
from lakebase_testing.waiting import wait_for


@pytest.mark.promise("A safekeeper that has lost its data does not count for a majority")
def test_a_log_that_a_disk_has_lost_is_not_created_there_again() -> None:
    """`lakebase log create` may be repeated. If it gave an empty log to a member that had acknowledged commits, this member and
    one that was down would elect a log without those commits.
    """
    with LocalCluster() as cluster:
        cluster.expect_log("WARN")
        losing, holding, away = cluster.safekeepers
        writer = cluster.start_writer()
        with writer.connect() as connection:
            create_table(connection)
        away.kill()
        with Inserters(writer.dsn) as inserters:
            wait_for("100 acknowledgements", lambda: inserters.count() >= 100)
        writer.process.kill()
        losing.kill()
        shutil.rmtree(losing.data / "logs" / cluster.id)
        losing.start()
        away.start()

        created = cluster.create_log(check=False)

        assert created.returncode != 0
        assert "has held the log before" in created.stdout + created.stderr
        holding.kill()
        cluster.term += 1
        assert cluster.fence(cluster.term, writer.id, check=False).returncode != 0
        holding.start()
        successor = cluster.start_writer()
        with successor.connect() as connection:
            assert inserters.ids() <= stored_ids(connection)
