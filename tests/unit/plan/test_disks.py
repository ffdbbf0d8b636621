"""A safekeeper with a failed disk is restarted once, and replaced if that does not help. Safekeepers are never replaced without a
quorum.
"""

from dataclasses import replace

import pytest

from control_plane.scenes import acts, cluster, conditions, look, ready, status_of, with_status
from control_plane.world import World
from lakebase_operator.api.status import ClusterStatus, SafekeeperGrant
from lakebase_operator.plan.cluster.failing_safekeeper_disks import ANSWER_MS_MAX, TRIAL_MS
from lakebase_operator.plan.model import EnsureMember, Observed
from lakebase_operator.plan.planner import plan

VICTIM = "demo-sk-1"


def grant_of(status: ClusterStatus, name: str = VICTIM) -> SafekeeperGrant:
    """The safekeeper's grant in the status."""
    return next(grant for grant in status.safekeepers if grant.name == name)


def members_of(world: World) -> list[int]:
    """The numbers of the members in the granted configuration."""
    membership = status_of(world).membership
    assert membership is not None
    return [member.member for member in membership.members]


def on_trial(observed: Observed, running_ms: int, quick_ends: int = 0) -> Observed:
    """The same observation, but the safekeeper was restarted because of its disk, and has run for `running_ms` since."""
    assert observed.stored is not None
    grants = observed.stored.status.safekeepers
    tried = tuple(g.model_copy(update={"is_on_trial": True}) if g.name == VICTIM else g for g in grants)
    member = replace(observed.members[VICTIM], running_ms=running_ms, quick_ends=quick_ends)
    return replace(with_status(observed, safekeepers=tried), members={**observed.members, VICTIM: member})


def test_the_restart_is_granted_and_then_done_once() -> None:
    """The status records the attempt first, so that a second operator does not restart the safekeeper again."""
    world = ready()
    world.acceptors[VICTIM].failed = True

    granting = plan(cluster(), look(world))
    world.round(world.operators[0])
    restarting = plan(cluster(), look(world))

    assert acts(granting) == []
    assert [event.reason for event in granting.events] == ["DiskFailed"]
    assert (grant_of(granting.status).restarts, grant_of(granting.status).is_on_trial) == (1, True)
    assert [step.manifest.name for step in acts(restarting) if isinstance(step, EnsureMember)] == [VICTIM]
    assert conditions(restarting)["Degraded"].reason == "DiskFailed"


def test_a_disk_that_works_again_keeps_its_member() -> None:
    """One failed write is no reason to copy the log to another disk."""
    world = ready()
    world.acceptors[VICTIM].failed = True

    world.settle()

    assert members_of(world) == [1, 2, 3]
    assert not world.acceptors[VICTIM].failed


@pytest.mark.long
def test_a_disk_that_fails_again_is_replaced_with_its_member() -> None:
    """The operator uses the same steps as for any lost disk."""
    world = ready()
    world.acceptors[VICTIM].failed = world.acceptors[VICTIM].is_disk_broken = True

    world.settle()

    assert members_of(world) == [1, 3, 4]
    assert VICTIM not in world.acceptors


@pytest.mark.long
def test_without_a_quorum_nobody_is_replaced_and_disks_are_tried_again() -> None:
    """Network disks may fail on all safekeepers at once: the first disk that works again can end the outage."""
    world = ready()
    for name in (VICTIM, "demo-sk-2"):
        world.acceptors[name].failed = world.acceptors[name].is_disk_broken = True
    for _ in range(400):
        world.round(world.operators[0])
        world.tick()
    during = members_of(world)
    world.acceptors[VICTIM].is_disk_broken = False

    world.settle()

    assert during == [1, 2, 3]
    assert grant_of(status_of(world)).restarts > 1
    assert members_of(world) == [1, 2, 4]


@pytest.mark.parametrize(
    ("running_ms", "quick_ends", "is_replaced"),
    [
        (ANSWER_MS_MAX + 1000, 0, False),  # The safekeeper serves.
        (100, 4, False),
        (100, 5, True),
    ],
)
def test_a_disk_on_which_the_restarted_safekeeper_cannot_run_is_replaced(
    running_ms: int, quick_ends: int, is_replaced: bool
) -> None:
    """A safekeeper that cannot open its disk does not run, so it cannot report the failure."""
    decided = plan(cluster(), on_trial(look(ready()), running_ms, quick_ends))

    assert [event.reason for event in decided.events] == (["SafekeeperLost"] if is_replaced else [])


def test_a_disk_that_has_served_for_long_is_trusted_again() -> None:
    """A failure a year later counts as the first one."""
    observed = look(ready())

    assert grant_of(plan(cluster(), on_trial(observed, TRIAL_MS - 1)).status).is_on_trial
    assert not grant_of(plan(cluster(), on_trial(observed, TRIAL_MS)).status).is_on_trial


@pytest.mark.long
def test_a_new_member_whose_disk_fails_again_is_given_up_before_it_counts() -> None:
    """Found by the model check: the joint configuration once waited for this member for ever."""
    world = ready()
    world.cluster = cluster(safekeepers={"count": 5})
    while "demo-sk-3" not in world.acceptors or not world.acceptors["demo-sk-3"].has_log:
        world.round(world.operators[0])
    world.acceptors["demo-sk-3"].failed = world.acceptors["demo-sk-3"].is_disk_broken = True

    world.settle()

    assert members_of(world) == [1, 2, 3, 5, 6]


@pytest.mark.parametrize("is_broken", [False, True])
def test_a_disk_that_fails_after_a_long_run_is_restarted_or_replaced(is_broken: bool) -> None:
    """Regression: the old process's age counted as a passed trial, so each plan began or ended the trial, and none restarted."""
    world = ready()
    world.now += TRIAL_MS
    world.tick()
    world.acceptors[VICTIM].failed, world.acceptors[VICTIM].is_disk_broken = True, is_broken

    world.converge()

    assert [event.reason for event in world.events].count("DiskFailed") == 1
    assert (VICTIM in world.safekeepers) != is_broken
