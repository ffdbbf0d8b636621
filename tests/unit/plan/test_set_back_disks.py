"""A safekeeper whose disk was set back, as by a snapshot, decides no change of the writer, and is replaced."""

from copy import deepcopy
from dataclasses import replace

import pytest

from control_plane.loop import Loop
from control_plane.scenes import serving
from control_plane.world import World
from lakebase_operator.plan.model import RequestKind

REVERTED, LAGGING, WHOLE = "demo-sk-0", "demo-sk-1", "demo-sk-2"


def set_back_unseen(world: World, loop: Loop, *, keeps_grant: bool = False) -> int:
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
        world.agents[grant.name].kill(world.now, lose_disk=not keeps_grant)
    for name in (REVERTED, WHOLE):
        world.safekeepers[name].stop()
    world.members.held |= {REVERTED, WHOLE}
    world.rounds(2)
    reverted.acceptors[branch] = snapshot
    world.members.held.remove(REVERTED)
    for name in (REVERTED, LAGGING):
        world.safekeepers[name].start(world.now)
    assert snapshot.flush < world.safekeepers[LAGGING].acceptors[branch].flush < end
    return end


def members_of(world: World) -> list[int]:
    """The numbers of the members in the granted configuration."""
    assert world.status.membership is not None
    return [member.member for member in world.status.membership.members]


def bring_back_whole(world: World, loop: Loop) -> None:
    """Starts `WHOLE`, and lets the computes reach it only long after the operator. No election may succeed until then."""
    before = loop.status.failovers
    world.members.links_cut = {(grant.name, WHOLE) for grant in loop.status.computes}
    world.members.held.clear()
    world.safekeepers[WHOLE].start(world.now)
    world.rounds(20)
    assert loop.status.failovers == before
    world.members.links_cut = set()
    world.converge()


@pytest.mark.long
@pytest.mark.parametrize("keeps_grant", [False, True])
def test_election_waits_for_the_log_of_the_others(keeps_grant: bool) -> None:
    """A writer would take the first majority that answers. Regression: one that restarted in its own term did."""
    world = serving(compute={"replicas": 0})
    end, before = set_back_unseen(world, world.host, keeps_grant=keeps_grant), world.status.failovers
    world.rounds(60, ticks=4)
    assert (world.status.failovers, bool(world.status.reason("SafekeeperSetBack"))) == (before, True)

    bring_back_whole(world, world.host)

    assert world.status.failovers[-len(before) - 1].end_of_log == f"0/{end:X}"
    assert (members_of(world), world.status.holds("Degraded")) == ([2, 3, 4], False)


@pytest.mark.long
@pytest.mark.parametrize("hears_whole", [False, True])
def test_older_agent_is_elected_and_a_short_log_is_admitted(hears_whole: bool) -> None:
    """It takes the first majority that answers. The record must not say then that nothing was lost."""
    world = serving(compute={"replicas": 0})
    set_back_unseen(world, world.host, keeps_grant=True)
    agent, before = world.agents[world.status.primary], world.status.failovers
    agent.knows_least_end = False
    world.rounds(60, ticks=4)
    assert world.status.failovers == before
    if not hears_whole:
        world.members.links_cut = {(agent.name, WHOLE)}
        world.rules.writers.forget_commits()

    world.members.held.clear()
    world.safekeepers[WHOLE].start(world.now)
    world.until("done", lambda: world.status.failover is None)

    assert world.status.failovers[0].acknowledged_commits_lost == (0 if hears_whole else None)


@pytest.mark.long
@pytest.mark.parametrize("was_granted", [False, True])
def test_person_may_go_on_without_the_others_and_is_promised_nothing(was_granted: bool) -> None:
    """The third safekeeper may be gone for good, also after its answer to the fence."""
    world = serving(compute={"replicas": 0})
    set_back_unseen(world, world.host)
    world.rounds(60, ticks=4)
    if was_granted:
        world.members.links_cut = {(world.status.primary, WHOLE)}
        world.safekeepers[WHOLE].start(world.now)
        world.until("granted", lambda: world.agents[world.status.primary].term == world.status.term)
        world.safekeepers[WHOLE].stop()
    # The rules that judge the world allow no loss, not even an accepted one.
    world.rules.writers.forget_commits()

    world.request = replace(world.ask(RequestKind.FAILOVER), accept_lost_commits=True)
    world.members.held = {WHOLE}
    world.until("done", lambda: world.status.failover is None)

    assert world.status.failovers[0].acknowledged_commits_lost is None


@pytest.mark.long
def test_branch_waits_too_and_needs_no_person() -> None:
    """The lakebase's own log may show nothing. Regression: the failover went on only if a person stopped the safekeeper."""
    world = serving()
    branch = world.declare_branch("dev")
    world.converge()
    end, before = set_back_unseen(world, branch), branch.status.failovers
    world.rounds(60, ticks=4)
    assert (branch.status.failovers, bool(branch.status.reason("SafekeeperSetBack"))) == (before, True)

    bring_back_whole(world, branch)

    assert branch.status.failovers[-len(before) - 1].end_of_log == f"0/{end:X}"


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
