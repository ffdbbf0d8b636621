"""A compute whose disk fails starts again on an empty one. `test_failover_losses.py` has the disks of safekeepers."""

from contextlib import ExitStack

import pytest

from lakebase_testing import procfs
from lakebase_testing.cluster import LocalCluster
from lakebase_testing.faults import FailingDisk
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import number
from lakebase_testing.waiting import wait_for


@pytest.mark.promise("A compute whose disk loses pages starts anew, with every committed row")
def test_a_compute_whose_disk_loses_pages_begins_anew() -> None:
    """When the kernel cannot write a page, it drops it and treats it as written. The virtual disk answers PostgreSQL's `fsync` at
    once, so the error was not reported: committed rows became zeros, and later rows took their place.
    """
    if reason := FailingDisk.unavailable():
        pytest.skip(reason)
    cluster = LocalCluster(page_service=PageServiceSettings(shards=1))
    writer = cluster.new_writer({"autovacuum": "off"})
    mounted = ExitStack()
    disk = mounted.enter_context(FailingDisk(writer.data))
    with mounted, cluster:
        cluster.expect_log("WARN", "ERROR", "PANIC")
        writer.start()
        cluster.grant(writer)
        writer.wait_running()
        with writer.connect() as connection:
            connection.execute("create table t as select generate_series(1, 1000) i")
            # The catalog pages for the later statements are in memory before the disk fails.
            connection.execute("update t set i = i")
            connection.execute("checkpoint")
            disk.fail()
            connection.execute("update t set i = i + 1")
            connection.execute("checkpoint")

        lost = "does not keep what PostgreSQL writes"
        wait_for("the agent to hear of it", lambda: lost in writer.process.log_text(), 240)

        writer.process.kill()
        wait_for("PostgreSQL to end", lambda: not procfs.users_of(writer.directory, {"lakebase", "postgres"}))
        mounted.close()
        with cluster.start_writer().connect() as connection:
            assert number(connection, "select sum(i) from t") == 501_500
