"""A safekeeper whose disk was set back, as by a snapshot, decides no change of the writer, and is replaced."""

from copy import deepcopy
from dataclasses import replace

import pytest

from control_plane.loop import Loop
from control_plane.scenes import serving
from control_plane.world import World
from lakebase_operator.plan.model import RequestKind

REVERTED, LAGGING, WHOLE = "demo-sk-0", "demo-sk-1", "demo-sk-2"


def set_back_unseen(world: World, loop: Loop) -> int:
    """Sets a disk back behind commits that no operator has seen, and that only `WHOLE` has then, which is down like the primary.

    Returns the end of the log.
    """
    assert loop.status.identity is not None
    branch, reverted = loop.status.identity.branch, world.safekeepers[REVERTED]
    snapshot = deepcopy(reverted.acceptors[branch])
    world.rounds(20)
    world.safekeepers[LAGGING].stop()
    ingested = world.storage.data[branch].commits
    count = len(ingested)
    world.tick(20)
    # Page servers that had these commits would tell the operator.
    del ingested[count:]
    end = reverted.acceptors[branch].flush
    for grant in loop.status.computes:
        world.agents[grant.name].kill(world.now, lose_disk=True)
    for name in (REVERTED, WHOLE):
        world.safekeepers[name].stop()
    world.members.held |= {REVERTED, WHOLE}
    world.rounds(2)
    reverted.acceptors[branch] = snapshot
    world.members.set_back.add(REVERTED)
    world.members.held.remove(REVERTED)
    for name in (REVERTED, LAGGING):
        world.safekeepers[name].start(world.now)
    assert snapshot.flush < world.safekeepers[LAGGING].acceptors[branch].flush < end
    return end


def members_of(world: World) -> list[int]:
    """The numbers of the members in the granted configuration."""
    assert world.status.membership is not None
    return [member.member for member in world.status.membership.members]


@pytest.mark.long
def test_election_waits_for_the_others_and_is_held_without_the_set_back_one() -> None:
    """The new writer takes the first majority that answers, so the safekeeper must not even run."""
    world = serving(compute={"replicas": 0})
    end, before = set_back_unseen(world, world.host), world.status.failovers
    world.rounds(60, ticks=4)
    assert (world.status.failovers, bool(world.status.reason("SafekeeperSetBack"))) == (before, True)

    world.members.held.clear()
    world.safekeepers[WHOLE].start(world.now)
    world.until("stopped", lambda: world.safekeepers[REVERTED].is_stopped)
    assert world.status.failovers == before
    world.converge()

    assert world.status.failovers[-len(before) - 1].end_of_log == f"0/{end:X}"
    assert (members_of(world), world.status.holds("Degraded")) == ([2, 3, 4], False)


@pytest.mark.long
def test_person_may_go_on_without_the_others_and_is_promised_nothing() -> None:
    """The third safekeeper may be gone for good."""
    world = serving(compute={"replicas": 0})
    set_back_unseen(world, world.host)
    world.rounds(60, ticks=4)
    # The rules that judge the world allow no loss, not even an accepted one.
    world.rules.writers.forget_commits()

    world.request = replace(world.ask(RequestKind.FAILOVER), accept_lost_commits=True)
    world.members.held = {WHOLE}
    world.until("done", lambda: world.status.failover is None)

    assert world.status.failovers[0].acknowledged_commits_lost is None


@pytest.mark.long
def test_branch_waits_too() -> None:
    """The lakebase's own log may show nothing."""
    world = serving()
    branch = world.declare_branch("dev")
    world.converge()
    set_back_unseen(world, branch)
    before = branch.status.failovers

    world.rounds(60, ticks=4)

    assert (branch.status.failovers, bool(branch.status.reason("SafekeeperSetBack"))) == (before, True)


def set_back_beside_the_primary(world: World) -> None:
    """Sets a disk back, and lets the operator see that before the primary reaches the safekeeper."""
    reverted = world.safekeepers[REVERTED]
    snapshot = deepcopy(reverted.acceptors)
    world.rounds(20)
    reverted.stop()
    world.members.held.add(REVERTED)
    world.rounds(2)
    world.members.held.remove(REVERTED)
    reverted.acceptors = snapshot
    reverted.start(world.now)
    world.round(world.operators[0])


@pytest.mark.long
def test_set_back_safekeeper_serves_on_while_the_majority_needs_it() -> None:
    """It is replaced only when the others are a majority, and counts again once the primary has filled its log."""
    world = serving()
    world.safekeepers[WHOLE].stop()
    world.members.held.add(WHOLE)
    set_back_beside_the_primary(world)
    commits, term = len(world.acknowledged), world.status.term
    world.rounds(40)
    assert (members_of(world), len(world.acknowledged) > commits) == ([1, 2, 3], True)

    world.agents[world.status.primary].kill(world.now, lose_disk=True)
    world.until("failed over", lambda: world.status.term > term and world.status.failover is None, ticks=4)
    world.members.held.clear()
    world.safekeepers[WHOLE].start(world.now)
    world.converge()

    assert members_of(world) == [2, 3, 4]


@pytest.mark.long
def test_tail_that_was_never_committed_may_be_cut() -> None:
    """An election does that."""
    world = serving()
    acceptor = world.acceptors[REVERTED]
    world.safekeepers[REVERTED].stop()
    acceptor.entries += acceptor.entries[-1:] * 1000
    world.safekeepers[REVERTED].start(world.now)
    acceptor.heard_ms = world.now
    world.safekeepers[WHOLE].stop()
    world.round(world.operators[0])
    world.safekeepers[WHOLE].start(world.now)

    world.converge()

    assert members_of(world) == [1, 2, 3]
