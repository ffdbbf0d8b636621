"""A branch that keeps too much WAL is stopped before it fills the safekeepers' disks."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from lakebase_testing.faults import SmallDisk
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import wait_for

DISK_MIB = 512
HEADROOM_MIB = 256


def write_wal(dsn: str, mib: int) -> None:
    """Commits about so much WAL."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("create table wide (note text); alter table wide alter note set storage external")
        connection.execute("insert into wide select repeat('x', 1 << 20) from generate_series(1, %s)", [mib])


def move_to_small_disks(lakebase: LocalLakebase, stack: ExitStack) -> list[SmallDisk]:
    """Restarts the lakebase with each safekeeper on a disk of its own."""
    lakebase.command("down")
    disks: dict[str, SmallDisk] = {}
    for grant in lakebase.status().safekeepers:
        data = lakebase.directory.volume(grant.name) / "data"
        disks[grant.name] = stack.enter_context(SmallDisk(data, DISK_MIB))
        shutil.copytree(data, disks[grant.name].path, dirs_exist_ok=True)
        # Otherwise the supervisor would start it with its old command line.
        lakebase.directory.supervisor.unwant(grant.name)
    places = {name: {"wrapper": disk.wrapper} for name, disk in disks.items()}
    (lakebase.directory.root / "places.json").write_text(json.dumps(places))
    lakebase.up()
    return list(disks.values())


@pytest.mark.promise("A branch cannot fill the safekeepers' disks, and its lakebase goes on committing")
def test_the_lakebase_commits_while_a_branch_has_used_its_share() -> None:
    """Regression: the branch took all room, and the lakebase's commits waited, too."""
    with ExitStack() as stack, ThreadPoolExecutor() as threads, LocalLakebase() as lakebase:
        disks = move_to_small_disks(lakebase, stack)
        branch = lakebase.branch("greedy")

        load = threads.submit(write_wal, branch.dsn(), DISK_MIB)
        wait_for("the branch to be stopped", lambda: load.done() or branch.status().reason("DiskShareUsed"))
        assert not load.done(), load.result()

        assert min(shutil.disk_usage(disk.path).free for disk in disks) > (HEADROOM_MIB + 64) << 20
        write_wal(lakebase.dsn(), 32)
        assert not lakebase.status().holds("Degraded")
        branch.delete()
        with pytest.raises(psycopg.OperationalError):
            load.result()
