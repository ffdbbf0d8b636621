"""One real lakebase through its main operations: failover, fence, branch, restore and split.

Read this file first. `lakebase.command(...)` runs the command line as a user does. Within `with load(lakebase)`, clients insert
rows and remember which commits were acknowledged; the block fails if one of those rows is missing at its end.
The tests share the lakebase, and each also passes alone. The other files of this folder have the faults and the details.
"""

import time
from collections.abc import Iterator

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
