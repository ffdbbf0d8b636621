"""When a lakebase falls asleep, what wakes it, and what its status says meanwhile."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from control_plane.acts import SLEEPY
from control_plane.scenes import acts, conditions, look, made_once, serving, until, with_commit, without_safekeepers
from control_plane.world import World
from lakebase_operator.api.client_status import SleepPhase
from lakebase_operator.api.status import FailoverCause
from lakebase_operator.plan.client_model import ActivityReport, RecentUse, Sessions, SetRoute
from lakebase_operator.plan.cluster.branch_point import committed_now
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import observe_log
from lakebase_operator.plan.model import EnsureMember, Fence, RemoveMember, Request, RequestKind
from lakebase_operator.plan.operations.sleep.activity import activity_age_ms_max, uses
from lakebase_operator.plan.planner import plan

BOTH_PLATFORMS = pytest.mark.parametrize("has_local_proxy", [True, False])


@made_once
def asleep(*, has_local_proxy: bool = False) -> World:
    """A sleeping lakebase that declares one replica."""
    world = serving(has_local_proxy=has_local_proxy, compute=SLEEPY)
    world.events.clear()
    world.fall_asleep()
    return world


@made_once
def closed() -> World:
    """An idle lakebase whose endpoints have just been pointed at the proxy."""
    world = serving(compute=SLEEPY)
    world.tick(100)
    world.until("closed", lambda: world.status.sleep and world.status.sleep.phase is SleepPhase.CLOSED)
    return world


@pytest.mark.parametrize(
    ("report", "reasons"),
    [
        (ActivityReport(5000, recent=(RecentUse("app", 5000),)), []),
        (ActivityReport(5000, (Sessions("monitor", "client"),), (RecentUse("monitor", 0),)), []),
        (ActivityReport(4999), ["RecentlyStarted"]),
        (ActivityReport(5000, recent=(RecentUse("", 4999),)), ["InUse"]),
        (ActivityReport(5000, (Sessions("app", "client"),)), ["OpenSessions"]),
        (ActivityReport(5000, (Sessions("monitor", "replication"),)), ["Replication"]),
        (ActivityReport(5000, (Sessions("", "vacuum"),)), ["BackgroundWork"]),
        (ActivityReport(5000, replication_slots=1), ["Replication"]),
        (ActivityReport(5000, unlogged_tables=1), ["UnloggedTables"]),
        (ActivityReport(5000, subscriptions=1), ["Subscription"]),
        (ActivityReport(5000, scheduled_jobs=1), ["ScheduledJobs"]),
        (ActivityReport(5000, needs_vacuum=("app",)), ["VacuumNeeded"]),
    ],
)
def test_any_compute_in_use_is_a_reason_to_stay_awake(report: ActivityReport, reasons: list[str]) -> None:
    """Only ordinary sessions of monitoring roles do not count."""
    assert [use.reason for use in uses([ActivityReport(9000), report], 5000, ["monitor"])] == reasons


def test_a_lakebase_without_sleep_after_gets_no_proxy_and_no_polls() -> None:
    """An upgrade of the operator must not change it."""
    world = serving()
    assert not world.proxies
    assert activity_age_ms_max(world.cluster.spec, world.status) is None
    assert not {"Asleep", "Pooler"} & {condition.type for condition in world.status.conditions}


@BOTH_PLATFORMS
@pytest.mark.long
def test_sleep_and_wake_are_healthy_and_quiet(has_local_proxy: bool) -> None:
    """A preview database does this dozens of times a day, and must neither raise alerts nor displace records of failures."""
    world = asleep(has_local_proxy=has_local_proxy)
    for _ in range(2):
        assert (world.status.phase, world.status.not_in_force, world.status.waiting) == ("Asleep", (), ())
        assert not plan(world.cluster, look(world)).steps
        world.host.waiting = 100
        world.until("a primary", lambda: world.status.primary or not world.status.holds("Ready"))
        assert (list(world.agents), world.status.holds("Ready")) == (["demo-0"], True)
        world.until("a replica", lambda: world.status.replicas == 1)
        world.fall_asleep()
    assert [record.cause for record in world.status.failovers] == [FailoverCause.WAKE, FailoverCause.BOOTSTRAP]
    assert not [event for event in world.events if event.warning or event.reason.startswith("Failover")]


@BOTH_PLATFORMS
def test_only_one_machine_takes_a_removed_primary_as_ended(has_local_proxy: bool) -> None:
    """A pod that was deleted by force may still answer reads, so its lease has to run out."""
    world = asleep(has_local_proxy=has_local_proxy)
    world.connect()
    assert world.agents["demo-0"].predecessor_ended == has_local_proxy


def test_the_primary_stops_before_it_is_fenced() -> None:
    """Without its shutdown checkpoint the next compute would replay WAL while the client waits."""
    world = closed()
    world.until("the term given up", lambda: world.status.is_asleep, ticks=10)
    assert {type(step) for step in acts(plan(world.cluster, look(world)))} == {RemoveMember}
    world.now += 76_000
    assert {type(step) for step in acts(plan(world.cluster, look(world)))} == {RemoveMember, Fence}
    assert not acts(plan(world.cluster, without_safekeepers(look(world), 2)))


@pytest.mark.parametrize(("passed_ms", "wakes"), [(0, False), (76_000, True)])
def test_a_wake_waits_for_the_stop_of_the_primary(passed_ms: int, wakes: bool) -> None:
    """Regression: a client that came while the primary saved its unlogged tables found them empty."""
    world = closed()
    world.until("the term given up", lambda: world.status.is_asleep, ticks=10)
    world.now += passed_ms

    decided = plan(world.cluster, replace(look(world), waiting_clients=1))

    assert decided.status.is_waking == wakes
    assert wakes or {type(step) for step in acts(decided)} == {RemoveMember}


def test_a_session_that_slips_in_while_the_endpoints_close_keeps_its_compute() -> None:
    """Nodes follow the endpoints late."""
    world = closed()
    term, began_ms = world.status.term, world.now
    world.until("a second later", lambda: world.now > began_ms + 1000)
    world.host.sessions = (Sessions("app", "client"),)
    world.settle()
    assert (world.status.term, world.status.sleep) == (term, None)
    assert world.status.reason("OpenSessions")


def test_only_fresh_reports_of_all_computes_let_it_fall_asleep() -> None:
    """An older report does not show a client that came since."""
    world = closed()
    world.tick(50)
    observed = look(world)
    stale = {**observed.activities, "demo-1": replace(observed.activities["demo-1"], age_ms=100)}
    assert plan(world.cluster, observed).status.is_asleep
    assert not plan(world.cluster, replace(observed, activities=stale)).status.is_asleep


def test_it_stays_awake_with_an_older_engine_or_without_a_proxy() -> None:
    """The first cannot say that it is idle, and the second could not be woken."""
    world = serving(compute=SLEEPY)
    world.tick(100)
    observed = look(world)
    for lacking, reason in (
        (replace(observed, activities={}), "ActivityUnknown"),
        (replace(observed, proxies={}), "NoDoor"),
    ):
        decided = plan(world.cluster, lacking)
        assert (decided.status.sleep, conditions(decided)["Asleep"].reason) == (None, reason)


CAUSES: dict[str, Callable[[World], None]] = {
    "sleepAfter": lambda world: world.declare(compute={}),
    "safekeepers": lambda world: world.declare(safekeepers={"count": 5}),
    "page servers": lambda world: world.declare_shards(2),
    "users": lambda world: world.declare(roles=[{"name": "reader"}]),
    "demo-door-0": lambda world: world.operators[0].cut_off.add("demo-door-0"),
}


@pytest.mark.parametrize("cause", CAUSES)
def test_what_needs_a_primary_wakes_it(cause: str) -> None:
    """The event names the cause."""
    world = asleep()
    CAUSES[cause](world)
    world.until("a primary", lambda: world.status.primary, ticks=20)
    assert [cause in event.message for event in world.events if event.reason == "Waking"] == [True]


def test_a_switchover_waits_for_the_replicas_of_a_woken_lakebase() -> None:
    """Right after the wake there is no replica, which is no reason to refuse."""
    world = asleep()
    world.request = Request("r", RequestKind.SWITCHOVER)
    world.until("switched", lambda: world.status.primary == "demo-1")


@pytest.mark.parametrize("replicas", [0, 3])
def test_scaling_does_not_wake_it(replicas: int) -> None:
    """Tools that scale down for the night would otherwise start a compute."""
    world = asleep()
    world.declare(compute={**SLEEPY, "replicas": replicas})
    assert not plan(world.cluster, look(world)).steps


def test_a_branch_needs_no_wake_unless_the_safekeepers_forgot_the_last_commit() -> None:
    """A branch or a backup at an earlier position would lack acknowledged commits."""
    world = asleep()
    observed = look(world)
    log = observe_log(observed, world.status.identity, world.status.membership)
    assert committed_now(Draft(world.cluster, observed), log) == max(world.acknowledged.values())
    assert plan(world.cluster, with_commit(observed, 1)).status.is_waking


@pytest.mark.long
def test_a_branch_of_a_sleeping_lakebase_starts_and_then_sleeps_too() -> None:
    """Regression: the inherited `sleepAfter` was parsed a second time, and no such branch started."""
    world = asleep(has_local_proxy=True)
    branch = world.declare_branch("preview")
    until(world, lambda: branch.status.holds("Asleep"))
    assert "Waking" not in [event.reason for event in world.events]


def test_clients_of_a_slow_wake_are_told_so() -> None:
    """Regression: they read only that there is no primary."""
    world = asleep(has_local_proxy=True)
    world.host.waiting = 1

    world.until("fenced", lambda: world.status.failover and world.status.failover.fenced)

    assert look(world).endpoints.why.startswith("it is waking from sleep")


def test_a_compute_that_cannot_start_is_named_to_clients_and_in_the_status() -> None:
    """A client's error is often all that its developer sees."""
    world = asleep()
    world.host.waiting = 1
    world.until("fenced", lambda: world.status.failover and world.status.failover.fenced)
    observed = look(world)
    members = {**observed.members, "demo-0": replace(observed.members["demo-0"], start_problem="no such image")}
    decided = plan(world.cluster, replace(observed, members=members, computes={}, now_ms=world.now + 11_000))
    assert [step.route.why for step in decided.steps if isinstance(step, SetRoute)] == ["demo-0: no such image"]
    assert conditions(decided)["Ready"].reason == "CannotWake"


def test_an_earlier_compute_under_the_name_of_the_woken_one_is_replaced() -> None:
    """Regression: a late step started it, it refused the term of the new writer, and the wake never ended."""
    world = asleep()
    world.host.waiting = 1
    world.until("a pod", lambda: world.agents)
    world.agents["demo-0"].writer, world.members.revisions["demo-0"] = world.id(), "earlier"
    world.until("served", lambda: not world.host.waiting)


def test_an_outdated_proxy_gets_its_certificate_during_a_sleep() -> None:
    """It must not restart, since only the proxy can take the client that wakes the lakebase."""
    world = asleep()
    observed = look(world)
    due = replace(observed.members["demo-door-0"], revision="earlier", digest="")
    steps = plan(world.cluster, replace(observed, members={**observed.members, due.name: due})).steps
    assert [(it.manifest.name, it.restarts) for it in steps if isinstance(it, EnsureMember)] == [(due.name, False)]


def test_the_proxy_stays_while_it_relays_connections() -> None:
    """The clients that woke the lakebase are connected through the proxy."""
    world = asleep()
    world.proxies["demo-door-0"].connections = 1
    world.declare(compute={})
    world.settle()
    world.proxies["demo-door-0"].connections = 0
    world.settle()
    assert not world.proxies


def test_a_silent_pooler_keeps_the_endpoints_open() -> None:
    """Regression: it never confirmed its route, so direct clients were sent to the proxy again and again."""
    world = serving(compute=SLEEPY, pooler={"instances": 2})
    world.operators[0].cut_off.add("demo-pooler-1")
    for _ in range(20):
        world.round(world.operators[0])
        world.tick(20)
        assert world.status.sleep is None
    assert [each.reason for each in world.status.conditions if each.type == "Asleep"] == ["NoDoor"]


def test_a_status_from_before_a_sleep_survives_the_loss_of_the_primary() -> None:
    """Regression: the replica had another writer UUID, so it could not take over, and its restart waited for the primary."""
    world = serving(compute=SLEEPY)
    backup = world.status
    world.fall_asleep()
    world.declare(compute={"replicas": 1})
    world.converge()
    world.agents["demo-0"].kill(world.now)
    world.agents["demo-0"].lost = True
    world.reset_status(world.host, backup)
    world.settle()
    assert world.status.primary == "demo-1"
