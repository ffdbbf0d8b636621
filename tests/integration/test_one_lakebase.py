"""One real lakebase through all that it is for: failover, fence, branch, restore, backup, split and sleep.

Read this file first. `lakebase.command(...)` runs the command line as a user does. Within `with load(lakebase)`, clients insert
rows and remember which commits were acknowledged; the block fails if one of those rows is missing at its end.
The tests share the lakebase, and each also passes alone. The other files of this folder have the faults and the details.
"""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_operator.api.status import FailoverCause
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.local import ODD_PATH, LocalBranch, LocalLakebase, load
from lakebase_testing.postgres import value
from lakebase_testing.waiting import hold, wait_for


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """A primary, a replica, three safekeepers and a page server, with a directory as their object storage."""
    with LocalLakebase(replicas=1, path=ODD_PATH) as started:
        with started.connect() as connection:
            create_table(connection)
        yield started


def rows(database: LocalLakebase | LocalBranch) -> set[int]:
    """The ids in the table that `load` writes to."""
    with database.connect() as connection:
        return stored_ids(connection)


@pytest.mark.promise("A killed primary is replaced by a replica, and no commit is lost")
def test_a_replica_replaces_a_killed_primary(lakebase: LocalLakebase) -> None:
    """A commit is acknowledged only when a majority of the safekeepers has it, so the primary takes none with it."""
    before = lakebase.settled()

    with load(lakebase):
        lakebase.command("kill", "primary", "--lose-disk")
        failover = lakebase.wait_failover(after_term=before.term)

    assert failover.to.primary != before.primary


@pytest.mark.promise("A fenced lakebase acknowledges nothing until it is released, and its replicas answer")
def test_a_fence_stops_commits_until_it_is_released(lakebase: LocalLakebase) -> None:
    """The safekeepers refuse the writer, while its clients keep trying."""
    lakebase.settled()
    with load(lakebase) as clients:
        lakebase.command("fence")
        fenced_at = time.monotonic()
        hold(2)
        acknowledged_behind_the_fence = clients.sent_after(fenced_at)
        with lakebase.connect(read_only=True) as reader:
            wait_for("rows on the replica", lambda: stored_ids(reader))
        lakebase.command("fence", "--release")

    assert acknowledged_behind_the_fence == []
    assert lakebase.settled().failovers[0].cause is FailoverCause.FENCE_RELEASED


@pytest.mark.promise("A branch has every commit that was acknowledged before it, and its writes are its own")
def test_a_branch_begins_with_its_parents_rows_and_goes_its_own_way(lakebase: LocalLakebase) -> None:
    """Both read the same pages in object storage, so a `DELETE` in the branch must not reach them."""
    with load(lakebase) as clients:
        acknowledged = clients.ids()
        branch = lakebase.branch("trial")
        assert acknowledged <= rows(branch)
        with branch.connect() as connection:
            connection.execute("delete from acknowledged")

    assert rows(branch) == set()
    branch.delete()


@pytest.mark.promise("A restore returns to a point in time, and its undo brings every later commit back")
def test_a_restore_goes_back_in_time_and_can_be_undone(lakebase: LocalLakebase) -> None:
    """The state that a restore leaves is kept, since the chosen time may be the wrong one."""
    with load(lakebase) as clients, lakebase.connect() as connection:
        earlier = clients.ids()
        moment = str(value(connection, "select now()::text"))
        passed_at = time.monotonic()
    later = {commit.id for commit in clients.sent_after(passed_at)}

    lakebase.restore(moment)
    assert earlier <= rows(lakebase)
    assert later.isdisjoint(rows(lakebase))

    lakebase.undo()
    assert earlier | later <= rows(lakebase)


@pytest.mark.promise("A new lakebase that is restored from a backup has every commit from before that backup")
def test_a_backup_becomes_a_new_lakebase(lakebase: LocalLakebase, tmp_path: Path) -> None:
    """The new lakebase knows only the URL of the backups."""
    lakebase.change(backup={"to": {"url": tmp_path.as_uri()}, "prove": "never"})
    lakebase.up()
    with load(lakebase) as clients:
        acknowledged = clients.ids()
        lakebase.command("backup")

    with LocalLakebase(up=False) as restored:
        restored.change(bootstrap={"restore": {"from": tmp_path.as_uri()}})
        restored.up()
        assert acknowledged <= rows(restored)


@pytest.mark.promise("The number of page servers changes without a restart, and without an error for clients")
def test_page_servers_split_and_merge_while_clients_write(lakebase: LocalLakebase) -> None:
    """New page servers catch up beside the old ones, and then take over their readers."""
    before = lakebase.settled()
    others = {it.name: lakebase.process(it.name) for it in (*before.computes, *before.safekeepers)}
    postmaster = lakebase.postmaster(before.primary)

    with load(lakebase) as clients:
        lakebase.change(pageServers={"shards": 2})
        lakebase.up()
        assert len(lakebase.status().shards) == 2, "`up` returns when the manifest is in force"
        assert len(lakebase.reshard(1).shards) == 1

    assert clients.errors == []
    assert {name: lakebase.process(name) for name in others} == others
    assert lakebase.postmaster(before.primary) == postmaster


@pytest.mark.promise("Restarts wait for the maintenance window, and repairs do not")
def test_restarts_wait_for_the_window_unless_they_are_asked_for_now(lakebase: LocalLakebase) -> None:
    """The window opens in twelve hours. `up` does not wait for it. Regression: a change that came with it did not wait."""
    before, window = lakebase.settled(), {"window": f"0 {(time.gmtime().tm_hour + 12) % 24} * * *"}
    members = {it.name: lakebase.process(it.name) for it in (*before.computes, *before.safekeepers)}

    lakebase.change(maintenance=window, postgres={"parameters": {"max_connections": "123"}})
    assert "max_connections waits for the maintenance window" in lakebase.up().stdout
    assert "max_connections waits for the maintenance window" in " ".join(lakebase.command("status").stdout.split())
    assert "--now" in lakebase.command("restart").stdout
    assert {name: lakebase.process(name) for name in members} == members
    with load(lakebase):
        lakebase.command("restart", "--now")

    assert all(lakebase.process(name) != process for name, process in members.items())
    with lakebase.connect() as connection:
        assert value(connection, "show max_connections") == "123"
    assert lakebase.declare(maintenance=None).maintenance is None


@pytest.mark.promise("An idle lakebase sleeps without computes, and a client wakes it with all its rows")
def test_an_idle_lakebase_sleeps_until_a_client_connects(lakebase: LocalLakebase) -> None:
    """The computes go with their disks, so every row then comes from the page servers."""
    with load(lakebase) as clients:
        lakebase.change_compute(sleepAfter="5s")
        lakebase.up()

    lakebase.wait_asleep()

    assert clients.ids() <= rows(lakebase)
