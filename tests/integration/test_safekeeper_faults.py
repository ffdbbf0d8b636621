"""One safekeeper may be killed, frozen, full or broken: commits continue. Without two of them, commits wait, and no client gets a
false answer.
"""

import itertools
import re
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial

import pytest

from lakebase_testing.clients import Acknowledgement, Inserters, create_table, longest_gap, stored_ids
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.faults import FailingDisk, SmallDisk, failing_call, without_io_uring
from lakebase_testing.postgres import write_wal
from lakebase_testing.waiting import hold, wait_for

HEARTBEAT_SECONDS = 0.2
# The scheduling delay of a dozen processes on two busy cores. The longest pause without a fault replaces it if it is longer.
_NOISE_SECONDS = 0.15
# A stall that the fault causes comes at the same time after each fault, within a second. Stalls of a busy machine come at random
# times, and more often than not there is one within half a minute.
_TRIES = 5
_SAME_MOMENT_SECONDS = 1.0
# For faults that cannot be repeated: longer than the stalls of a busy machine, and shorter than the faults in these tests.
_STOPPED_SECONDS = 4

# Begin and end of a time without acknowledgements, in seconds since the fault.
Stall = tuple[float, float]


def start(cluster: LocalCluster) -> Writer:
    """Starts a writer with the table of acknowledged ids."""
    writer = cluster.start_writer()
    with writer.connect() as connection:
        create_table(connection)
    return writer


def stalls_above(seconds: float, acknowledged: Sequence[Acknowledgement], begin: float, end: float) -> list[Stall]:
    """Returns the times without acknowledgements that are longer than `seconds`, within `[begin, end)`."""
    moments = [begin, *sorted(each.received_at for each in acknowledged if begin <= each.received_at < end), end]
    pairs = itertools.pairwise(moments)
    return [(earlier - begin, later - begin) for earlier, later in pairs if later - earlier > seconds]


def is_same(one: Stall, other: Stall) -> bool:
    """Whether two stalls of different attempts may have the same cause."""
    return max(one[0], other[0]) - min(one[1], other[1]) <= _SAME_MOMENT_SECONDS


def assert_no_stall(inserters: Inserters, fault: Callable[[], None]) -> None:
    """Asserts that acknowledgements keep coming during `fault`, compared with a time without a fault just before it."""
    # The first statements of a session wait for pages of the catalog.
    inserters.wait_more(20)
    common: list[Stall] | None = None
    for _ in range(_TRIES):
        quiet_from = time.monotonic()
        hold(1.5)
        fault_from = time.monotonic()
        fault()
        acknowledged = inserters.acknowledged()
        usual = longest_gap(acknowledged, quiet_from, fault_from)
        limit = max(usual, _NOISE_SECONDS) + HEARTBEAT_SECONDS
        found = stalls_above(limit, acknowledged, fault_from, time.monotonic())
        common = [each for each in found if common is None or any(is_same(each, before) for before in common)]
        if not common:
            return
    pytest.fail(f"commits stalled each time, from and to so many seconds after the fault began: {common}")


def everything_is_found(writer: Writer, inserters: Inserters) -> None:
    """Asserts that the writer has all acknowledged ids."""
    with writer.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)


@pytest.mark.promise("Commits go on without a pause while one safekeeper is dead or frozen")
def test_commits_go_on_while_one_safekeeper_is_dead(cluster: LocalCluster, writer: Writer) -> None:
    """kill -9 of each safekeeper in turn; each one comes back and catches up."""

    def kill_and_restart(safekeeper: Safekeeper) -> None:
        safekeeper.kill()
        hold(1.5)
        safekeeper.start()
        hold(1)

    cluster.expect_log("WARN")
    with Inserters(writer.dsn) as inserters:
        for safekeeper in cluster.safekeepers:
            assert_no_stall(inserters, partial(kill_and_restart, safekeeper))
    everything_is_found(writer, inserters)
    cluster.wait_caught_up()


@pytest.mark.parametrize("seconds", [6, pytest.param(30, marks=pytest.mark.soak)])
@pytest.mark.promise("Commits go on without a pause while one safekeeper is dead or frozen")
def test_commits_go_on_while_one_safekeeper_is_frozen(cluster: LocalCluster, writer: Writer, seconds: int) -> None:
    """The connections to a frozen safekeeper stay open, so the writer must not wait until they break."""

    def freeze_and_thaw() -> None:
        cluster.safekeepers[1].process.freeze()
        hold(seconds)
        cluster.safekeepers[1].process.thaw()
        hold(1)

    cluster.expect_log("WARN")
    with Inserters(writer.dsn) as inserters:
        assert_no_stall(inserters, freeze_and_thaw)
    everything_is_found(writer, inserters)
    cluster.wait_caught_up()


@pytest.mark.promise("Without a majority of safekeepers commits wait, and go on in the same sessions later")
def test_commits_wait_without_a_quorum_and_go_on_with_it(cluster: LocalCluster, writer: Writer) -> None:
    """With two of three safekeepers down, there is no error and no acknowledgement, and sessions stay open. When one is back, all
    waiting commits are acknowledged.
    """
    cluster.expect_log("WARN")
    with Inserters(writer.dsn) as inserters:
        wait_for("100 acknowledgements", lambda: inserters.count() >= 100)
        cluster.safekeepers[0].kill()
        cluster.safekeepers[1].kill()
        killed_at = time.monotonic()
        hold(5)

        assert inserters.sent_after(killed_at) == [], "acknowledged without a quorum"
        assert inserters.errors == [], "a session was lost"

        cluster.safekeepers[0].start()
        wait_for("commits to go on", lambda: len(inserters.sent_after(killed_at)) >= 100)
        assert inserters.errors == [], "a session was lost"
        cluster.safekeepers[1].start()
    everything_is_found(writer, inserters)
    cluster.wait_caught_up()


@pytest.mark.promise("Without a majority of safekeepers commits wait, and go on in the same sessions later")
def test_a_writer_that_lost_all_connections_goes_on_when_the_log_has_what_it_wrote(
    cluster: LocalCluster, writer: Writer
) -> None:
    """The connections to all safekeepers end at once, as after a virtual machine was restored with its memory.

    No connection is left that could prove that the writer is not a copy of itself. So it is elected again, and compares its
    unfinished WAL with the log. It is no copy, so PostgreSQL and its sessions continue.
    """
    cluster.expect_log("WARN")
    with Inserters(writer.dsn) as inserters:
        inserters.wait_more(100)
        for _ in range(3 if IS_SOAK else 1):
            said = len(writer.process.log_text())
            for safekeeper in cluster.safekeepers:
                safekeeper.kill()
            for safekeeper in cluster.safekeepers:
                safekeeper.start()
            inserters.wait_more(100)
            again = rf"elected again: .*ballot={writer.term}\.\d+ .*is_same=true"
            assert re.search(again, writer.process.log_text()[said:])
        assert inserters.errors == [], "a session was lost"
    everything_is_found(writer, inserters)
    cluster.wait_caught_up()


@pytest.mark.promise("Commits go on when the disk of one safekeeper fails")
def test_a_safekeeper_whose_device_fails_is_left_behind() -> None:
    """The block device returns EIO to io_uring: this safekeeper takes its log out of service, and the others continue."""
    if reason := FailingDisk.unavailable():
        pytest.skip(reason)
    cluster = LocalCluster()
    victim = cluster.safekeepers[0]
    mounted = ExitStack()
    disk = mounted.enter_context(FailingDisk(victim.data))
    with mounted, cluster:
        cluster.expect_log("WARN", "ERROR.*(I/O error|Input/output|disk)")
        writer = start(cluster)
        with Inserters(writer.dsn) as inserters:
            wait_for("100 acknowledgements", lambda: inserters.count() >= 100)
            disk.fail()
            began = time.monotonic()
            hold(5)

            assert longest_gap(inserters.acknowledged(), began, time.monotonic()) < _STOPPED_SECONDS
            wait_for("a line about the device", lambda: "ERROR" in victim.process.log_text())
            stored = lsn_of(victim.log_status()["flush_lsn"]) if victim.process.is_running else 0
            assert stored < max(lsn_of(other.log_status()["flush_lsn"]) for other in cluster.safekeepers[1:])
        everything_is_found(writer, inserters)
        if victim.process.is_running:
            victim.kill()
        mounted.close()


@pytest.mark.promise("Commits go on when the disk of one safekeeper fails")
@pytest.mark.soak
def test_a_safekeeper_whose_disk_fails_is_left_behind() -> None:
    """One safekeeper gets EIO from its disk: it stops acknowledging, the others continue, and nothing is lost."""
    with LocalCluster() as cluster:
        cluster.expect_log("WARN", "ERROR")
        writer = start(cluster)
        victim = cluster.safekeepers[2]
        victim.process.stop()
        victim.process.wrapper = [
            *without_io_uring(),
            # A single commit is a durable write, several commits are writes and one sync; strace counts the calls of each thread.
            *failing_call("pwrite64,fdatasync", "EIO", "100+", victim.directory / "strace"),
        ]
        victim.start()
        with Inserters(writer.dsn) as inserters:
            began = time.monotonic()
            hold(8)
            assert longest_gap(inserters.acknowledged(), began, began + 8) < _STOPPED_SECONDS
            wait_for("the fault", lambda: "(INJECTED)" in (victim.directory / "strace").read_text())
        everything_is_found(writer, inserters)
        wait_for("a line about the disk", lambda: "rror" in victim.process.log_text())

        # With a working disk, the safekeeper starts from its durable log and catches up.
        if victim.process.is_running:
            victim.process.kill()
        victim.process.wrapper = cluster.wrapper
        victim.start()
        cluster.wait_caught_up()


@pytest.mark.parametrize(
    "wrapper", [(), pytest.param(without_io_uring(), marks=pytest.mark.soak)], ids=["io_uring", "polling"]
)
@pytest.mark.promise("A safekeeper with a full disk stops no commit, and catches up when there is room")
def test_a_full_disk_refuses_and_resumes_by_itself(wrapper: list[str]) -> None:
    """One safekeeper gets ENOSPC, and says so in an error; the others continue. When there is space again, it catches up by
    itself.
    """
    cluster = LocalCluster(headroom="32MiB")
    victim = cluster.safekeepers[0]
    with SmallDisk(victim.data, 256) as disk:
        victim.process.wrapper = [*disk.wrapper, *(wrapper or cluster.wrapper)]
        with cluster:
            cluster.expect_log("WARN", "ERROR.*(space|headroom|full)")
            writer = start(cluster)
            disk.fill()
            with Inserters(writer.dsn) as inserters, writer.connect() as connection:
                began = time.monotonic()
                # In pieces: a commit waits for all WAL before its own, and 80 MiB take seconds on a busy machine.
                for _ in range(80):
                    write_wal(connection, 1)
                hold(5)

                assert longest_gap(inserters.acknowledged(), began, time.monotonic()) < _STOPPED_SECONDS
                wait_for("a line about the disk", lambda: re.search(r"space|headroom|full", victim.process.log_text()))
                behind = lsn_of(victim.log_status()["flush_lsn"])
                assert behind < max(cluster.positions()), "the full disk still took everything"

                disk.empty()
                wait_for("the safekeeper to catch up", lambda: lsn_of(victim.log_status()["flush_lsn"]) > behind)
            everything_is_found(writer, inserters)
            cluster.wait_caught_up()


@pytest.mark.promise("A safekeeper that has lost its data does not count for a majority")
def test_a_replaced_disk_does_not_come_back_under_its_old_id() -> None:
    """A safekeeper with a new disk has forgotten its votes, so it must not vote or acknowledge as the old member."""
    with LocalCluster() as cluster:
        cluster.expect_log("WARN", "ERROR.*disk")
        writer = start(cluster)
        victim = cluster.safekeepers[1]
        victim.kill()
        shutil.rmtree(victim.data)
        victim.start()
        with Inserters(writer.dsn) as inserters:
            wait_for("100 acknowledgements", lambda: inserters.count() >= 100)
            cluster.safekeepers[0].kill()
            killed_at = time.monotonic()
            hold(4)

            assert inserters.sent_after(killed_at) == [], "the replaced disk was counted as a member"
            cluster.safekeepers[0].start()
            wait_for("commits to go on", lambda: len(inserters.sent_after(killed_at)) >= 50)
        everything_is_found(writer, inserters)
