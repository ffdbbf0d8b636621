"""When the safekeepers of a sleeping lakebase stop, and what starts them again."""

from dataclasses import replace

import pytest

from control_plane.acts import BACKUP, DEEPLY_SLEEPY
from control_plane.clusters import demo
from control_plane.loop import Loop
from control_plane.scenes import acts, look, made_once, serving
from control_plane.world import HOUR_MS, World
from lakebase_operator.plan.core.quorum import STORAGE_WAKING_MS_MAX
from lakebase_operator.plan.model import Plan, RequestKind, StopMember
from lakebase_operator.plan.operations.sleep.erasure import ERASE_AFTER_MS
from lakebase_operator.plan.operations.sleep.storage import UPKEEP_EVERY_MS
from lakebase_operator.plan.pace import DORMANT_BRANCH_SECONDS, round_seconds
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import LastReport


@made_once
def dormant(backup: object = None, **spec_of_branch: object) -> tuple[World, Loop]:
    """A lakebase and its branch, with no process but the proxy."""
    world = serving(compute=DEEPLY_SLEEPY, backup=backup)
    branch = world.declare_branch("preview", **spec_of_branch)
    world.until("ready", lambda: branch.status.phase == "Ready")
    world.stop_safekeepers()
    world.rounds(2)
    world.events.clear()
    return world, branch


def running(world: World) -> set[str]:
    """The members that have a process."""
    return {
        *world.agents,
        *world.page_servers,
        *world.proxies,
        *(n for n, it in world.safekeepers.items() if it.running),
    }


@pytest.mark.long
def test_only_the_proxy_runs_and_no_condition_reports_a_fault() -> None:
    """Not even after `safekeepers.replaceAfter`."""
    world, branch = dormant()
    before = [loop.stored for loop in world.loops]

    world.now += ERASE_AFTER_MS - HOUR_MS

    assert world.rounds(10, ticks=10) == []
    assert [loop.stored for loop in world.loops] == before
    assert running(world) == {"demo-door-0"}
    assert (world.status.phase, branch.status.phase, world.status.members.safekeepers) == ("Asleep", "Asleep", "0/0")
    assert world.status.holds("FaultTolerant") == world.host.history[-20].holds("FaultTolerant")


@pytest.mark.long
def test_a_branchs_client_starts_the_safekeepers_and_nothing_else_of_the_lakebase() -> None:
    """They run until that branch sleeps again."""
    world, branch = dormant()
    since = [len(loop.history) for loop in world.loops]

    branch.waiting = 1
    world.until("served", lambda: not branch.waiting)

    assert {name for name in running(world) if name.startswith("demo")} == {"demo-door-0", *world.safekeepers}
    for loop, first in zip(world.loops, since, strict=True):
        assert all(it.holds("WriteQuorum") and not it.holds("Degraded") for it in loop.history[first:])
    world.stop_safekeepers()


@pytest.mark.parametrize("rounds", range(5))
@pytest.mark.long
def test_a_client_is_served_in_every_phase(rounds: int) -> None:
    """It arrives before the grant, between the grant and the stop, and after."""
    world = serving(compute=DEEPLY_SLEEPY)
    world.until("stopping", lambda: world.status.is_storage_asleep, ticks=10)
    world.rounds(rounds)

    world.connect()

    assert "SafekeeperLost" not in {event.reason for event in world.events}


@pytest.mark.long
def test_a_stop_that_arrives_after_the_wake_is_made_good() -> None:
    """All three safekeepers go under a writer."""
    world, _ = dormant()
    world.connect()

    for name in world.safekeepers:
        world.members.stop(name)
    world.rounds(3)

    assert all(it.running for it in world.safekeepers.values())


@pytest.mark.long
def test_a_disk_that_is_lost_in_sleep_is_replaced_in_every_log() -> None:
    """The platform reports the loss, so no client has to come first."""
    world, branch = dormant()

    world.safekeepers["demo-sk-1"].lose_disk()
    world.until("replaced", lambda: "demo-sk-1" not in world.safekeepers, ticks=10)
    world.until("followed", lambda: branch.status.safekeepers == world.status.safekeepers, ticks=10)

    world.stop_safekeepers()
    world.connect()


def test_a_safekeeper_that_does_not_start_for_the_upkeep_is_reported_and_keeps_the_others_awake() -> None:
    """Only a start shows that a node or a disk has died."""
    world, _ = dormant()
    world.members.held.add("demo-sk-2")

    world.now += UPKEEP_EVERY_MS
    world.rounds(6)
    assert world.status.phase == "Asleep"
    world.now += STORAGE_WAKING_MS_MAX
    world.rounds(3)

    assert world.status.reason("SafekeeperMissing")
    assert not world.status.is_without_safekeepers


def test_a_status_from_a_backup_stops_no_safekeeper_of_a_later_term() -> None:
    """The computes show that the status is out of date."""
    world, _ = dormant()
    old = world.status
    world.connect()

    world.reset_status(world.host, old)

    assert not any(isinstance(step, StopMember) for step in world.rounds(5))


def test_safekeepers_run_while_the_branches_are_unknown() -> None:
    """One of them may be awake."""
    world, _ = dormant()

    decided = plan(world.cluster, replace(look(world), declared_branches=None))

    assert (decided.status.is_without_safekeepers, acts(decided)) == (False, [])


@pytest.mark.long
def test_a_backup_is_complete_without_safekeepers() -> None:
    """Otherwise it would count as overdue after a day of sleep."""
    world, _ = dormant(backup=BACKUP)
    count = len(world.jobs.backups)

    world.ask(RequestKind.BACKUP)
    world.until("backed up", lambda: len(world.jobs.backups) > count)
    world.rounds(5, ticks=5)

    state = world.status.backup
    assert state is not None
    assert (state.backups.running, state.complete_ms) == (None, state.backups.started_ms)
    assert running(world) == {"demo-door-0"}


@pytest.mark.long
def test_a_branch_expires_in_sleep() -> None:
    """Its log and its ports go, too, and it keeps no safekeeper awake."""
    world, branch = dormant(expiresAfter="1h")

    world.now += HOUR_MS
    world.until("removed", lambda: all(len(it.logs) == 1 for it in world.safekeepers.values()))
    world.stop_safekeepers()

    assert (branch.status.phase, world.proxies["demo-door-0"].branches) == ("Expired", {})


@made_once
def on_nodes() -> World:
    """A lakebase with one safekeeper in each of three zones."""
    world = World(demo(compute=DEEPLY_SLEEPY))
    world.members.nodes.add("a1", "b1", "c1")
    world.converge()
    return world


@pytest.mark.parametrize("has_moved", [False, True])
@pytest.mark.long
def test_a_cordon_starts_safekeepers_whose_disks_may_be_local(has_moved: bool) -> None:
    """Without pods, no disruption budget keeps a rolling replacement of nodes from taking all three disks.

    A disk that has moved before needs no such care, and an autoscaler that removes empty nodes would end every sleep.
    """
    world = on_nodes()
    if has_moved:
        grants = tuple(grant.but(slept_on="earlier") for grant in world.status.safekeepers)
        world.reset_status(world.host, world.status.but(safekeepers=grants))
    world.stop_safekeepers()

    world.members.nodes.add("a1", are_cordoned=True)
    world.rounds(10, ticks=100)

    assert running(world) == {"demo-door-0", *(() if has_moved else world.safekeepers)}


def test_safekeepers_do_not_stop_while_the_operator_cannot_see_a_drain() -> None:
    """It may lack the right to read nodes."""
    world = on_nodes()
    world.members.nodes.are_readable = False

    world.stop_storage()
    world.rounds(10, ticks=100)

    assert running(world) == {"demo-door-0", *world.safekeepers}


def test_a_silent_proxy_is_reported_by_the_branches_and_wakes_none_of_them() -> None:
    """The lakebase itself wakes."""
    world, branch = dormant()

    for loop in world.loops:
        loop.operators[0].cut_off.add("demo-door-0")
    world.rounds(40, ticks=20)

    assert (world.status.sleep, branch.status.is_without_safekeepers) == (None, True)
    assert branch.status.reason("CannotWake")


def test_a_sleeping_branch_has_a_round_only_every_few_minutes() -> None:
    """Regression: the endpoint's probe counted as a silent member, and 200 branches took half a processor."""
    world, branch = dormant()
    operator = branch.operators[0]
    world.read_status(operator)
    world.read_facts(operator)
    assert operator.observed is not None
    observed = replace(operator.observed, read_write_probe=LastReport(silent_ms=9000, failures=9))

    seconds = round_seconds(observed, Plan(branch.status), still_seconds=1, usual_seconds=0.15, lakebases=1, chance=0.5)

    assert seconds == DORMANT_BRANCH_SECONDS
