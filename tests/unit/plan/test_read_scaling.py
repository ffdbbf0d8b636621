"""The selector for autoscalers, replicas that drain before they go, and the route of the pooler for reads."""

import pytest

from control_plane.scenes import cluster, look, ready, serving, with_status
from control_plane.world import World
from lakebase_operator.plan.branch.endpoints import SETTLE_MS
from lakebase_operator.plan.branch.read_scaling import DRAIN_MS_MAX, RESTART_DRAIN_MS_MAX
from lakebase_operator.plan.client_model import Sessions
from lakebase_operator.plan.model import Request, RequestKind, WriteStatus
from lakebase_operator.plan.planner import plan


def draining(*, has_local_proxy: bool = False, replicas: int = 1) -> World:
    """A lakebase that had two replicas, whose computes have a session each, and that has just begun to drain."""
    world = serving(has_local_proxy=has_local_proxy, pooler={"readOnly": True}, compute={"replicas": 2})
    world.settle()
    world.host.sessions = (Sessions("app", "client"),)
    world.declare(compute={"replicas": replicas})
    world.until("no client is sent to demo-2", lambda: "demo-2" not in world.host.endpoints.read_only)
    return world


def restarting(*, has_local_proxy: bool = False) -> World:
    """A lakebase with two replicas and a session on each compute, whose rollout has just begun to drain demo-1."""
    world = serving(has_local_proxy=has_local_proxy, pooler={"readOnly": True}, compute={"replicas": 2})
    world.settle()
    world.host.sessions = (Sessions("app", "client"),)
    world.declare(postgres={"parameters": {"shared_buffers": "40MB"}})
    world.until("demo-1 drains", lambda: routes(world) == {(("demo-2",), ("demo-1",))})
    return world


def routes(world: World) -> set[tuple[tuple[str, ...], tuple[str, ...]]]:
    """Where the poolers send readers, and whose connections they keep."""
    return {(it.route.read_only, it.route.draining) for it in world.proxies.values() if it.route}


def test_selector_has_the_replicas_that_the_status_counts() -> None:
    """An autoscaler averages over these pods. An idle spare or a busy primary among them would mislead it."""
    world = serving(compute={"replicas": 1, "spares": 1})
    world.settle()
    assert (world.status.replicas, world.status.spares) == (1, ("demo-2",))
    assert world.status.selector == "lakebase.dev/cluster=demo,lakebase.dev/member in (demo-1)"

    world.declare(compute={"replicas": 0})
    world.converge()

    assert (world.status.replicas, world.status.selector) == (0, "lakebase.dev/cluster=demo,lakebase.dev/member in ()")


def test_status_of_an_earlier_release_gets_the_selector_in_one_write() -> None:
    """Regression: an autoscaler said `InvalidSelector` until something else had changed."""
    observed = look(ready())

    [write] = plan(cluster(), with_status(observed, selector=None)).steps

    assert isinstance(write, WriteStatus)
    assert write.status.selector == observed.status.selector is not None
    assert plan(cluster(), with_status(observed, **dict(write.status))).steps == ()


@pytest.mark.parametrize("has_local_proxy", [True, False])
@pytest.mark.long
def test_replica_goes_when_its_sessions_have_ended(has_local_proxy: bool) -> None:
    """Until then the proxies keep its connections, and it is not counted."""
    world = draining(has_local_proxy=has_local_proxy)
    began = world.now
    world.until("a third of the limit is over", lambda: world.now > began + DRAIN_MS_MAX // 3, ticks=5)
    assert routes(world) == {(("demo-1",), ("demo-2",))}
    assert world.host.endpoints.draining == (("demo-2",) if has_local_proxy else ())
    assert (world.status.draining, world.status.replicas) == (("demo-2",), 1)

    world.host.sessions = ()
    world.until("it is gone", lambda: "demo-2" not in world.agents)

    assert world.now < began + DRAIN_MS_MAX // 2


@pytest.mark.long
def test_replicas_drain_side_by_side_and_no_longer_than_the_limit() -> None:
    """An application's own pool never closes its connections."""
    world = draining(replicas=0)
    began = world.now

    world.until("both are gone", lambda: set(world.agents) == {"demo-0"}, ticks=5)

    assert 0.9 * DRAIN_MS_MAX < world.now - began < 1.3 * DRAIN_MS_MAX


def test_replica_that_is_needed_again_stays() -> None:
    """It has a warm cache, and its sessions go on."""
    world = draining()
    instance = world.agents["demo-2"].instance

    world.declare(compute={"replicas": 2})
    world.settle()

    assert (world.host.endpoints.read_only, world.agents["demo-2"].instance) == (("demo-1", "demo-2"), instance)


def test_replica_that_is_promoted_stops_draining() -> None:
    """The old primary goes in its place."""
    world = draining()

    world.request = Request("r", RequestKind.SWITCHOVER, "demo-2")
    world.until("it is the primary", lambda: world.status.primary == "demo-2")
    world.host.sessions = ()
    world.converge()

    assert world.status.primary == "demo-2"
    assert [grant.drains_since_ms for grant in world.status.computes] == [None, None]


@pytest.mark.long
def test_rollout_does_not_restart_a_replica_that_drains() -> None:
    """Regression: a setting that changed together with `replicas` cut off its sessions."""
    world = draining()
    instance, began = world.agents["demo-2"].instance, world.now

    world.declare(postgres={"parameters": {"shared_buffers": "40MB"}})
    world.until("two thirds of the limit are over", lambda: world.now > began + DRAIN_MS_MAX * 2 // 3, ticks=5)

    assert (world.agents["demo-2"].instance, world.status.primary) == (instance, "demo-0")
    world.converge()
    assert (set(world.agents), world.status.not_in_force) == ({"demo-0", "demo-1"}, ())


def test_local_proxy_keeps_draining_sessions_through_a_switchover() -> None:
    """Regression: it reset them, although their replica took no part."""
    world = draining(has_local_proxy=True)
    world.request = Request("r", RequestKind.SWITCHOVER, "demo-1")

    def has_switched() -> bool:
        assert world.host.endpoints.draining == ("demo-2",)
        return world.status.primary == "demo-1" and world.status.failover is None

    world.until("demo-1 is the primary", has_switched)


@pytest.mark.parametrize("has_local_proxy", [True, False])
@pytest.mark.long
def test_replica_restarts_when_its_sessions_have_ended(has_local_proxy: bool) -> None:
    """Regression: each rollout failed the open transactions of the pooler's readers."""
    world = restarting(has_local_proxy=has_local_proxy)
    instance, began = world.agents["demo-1"].instance, world.now
    world.until("a third of the limit is over", lambda: world.now > began + DRAIN_MS_MAX // 3, ticks=5)
    assert (world.agents["demo-1"].instance, len(world.status.computes)) == (instance, 3)

    world.host.sessions, ended = (), world.now
    world.until("all have restarted", lambda: not world.status.not_in_force)

    assert world.now - ended < SETTLE_MS, "a replica without sessions waits for nothing"
    world.converge()
    assert (set(world.agents), world.status.draining) == ({"demo-0", "demo-1", "demo-2"}, ())


@pytest.mark.long
def test_restart_waits_for_sessions_no_longer_than_the_limit() -> None:
    """The other replica serves meanwhile."""
    world = restarting()
    instance, began = world.agents["demo-1"].instance, world.now

    world.until("it has restarted", lambda: world.agents["demo-1"].instance != instance, ticks=5)

    assert 0.9 * DRAIN_MS_MAX < world.now - began < 1.1 * DRAIN_MS_MAX
    assert world.host.endpoints.read_only == ("demo-2",)


def test_restart_waits_for_no_session_without_a_pooler_for_reads() -> None:
    """Direct clients do not leave by themselves."""
    world = serving(pooler={})
    world.host.sessions = (Sessions("app", "client"),)
    instance = world.agents["demo-1"].instance
    world.declare(postgres={"parameters": {"shared_buffers": "40MB"}})

    def has_restarted() -> bool:
        assert world.status.draining == ()
        return world.agents["demo-1"].instance != instance

    world.until("it has restarted", has_restarted)


@pytest.mark.long
def test_replica_serves_again_while_its_restart_is_held_up() -> None:
    """A rollout waits for an unhealthy member, perhaps for hours."""
    world = restarting()
    instance, began = world.agents["demo-1"].instance, world.now

    world.members.held.add("demo-sk-0")
    world.safekeepers["demo-sk-0"].stop()
    world.until("it serves", lambda: "demo-1" in world.host.endpoints.read_only, ticks=10)

    assert world.now - began > 0.9 * RESTART_DRAIN_MS_MAX
    assert world.agents["demo-1"].instance == instance


def test_replica_that_drains_for_a_restart_keeps_its_sessions_when_it_is_to_go() -> None:
    """It gets no clients any more, so it would otherwise be dropped at once."""
    world = restarting()

    world.declare(compute={"replicas": 0})
    world.rounds(10)

    assert world.status.surplus == ("demo-1", "demo-2")


def test_poolers_leave_a_replica_whose_pod_is_deleted() -> None:
    """They keep its connections, for which its preStop hook waits."""
    world = serving(pooler={"readOnly": True}, compute={"replicas": 2})
    world.settle()

    world.agents["demo-1"].leaves_at_ms = world.now + 8000
    world.rounds(2)

    assert routes(world) == {(("demo-2",), ("demo-1",))}
    world.agents["demo-1"].frozen = True
    world.rounds(10, ticks=4)
    assert routes(world) == {(("demo-2",), ())}, "its node may be gone"
