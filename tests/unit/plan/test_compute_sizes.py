"""`compute.autoscale` in the manifest, and in the planner: what is resized, what is reported, and what never restarts."""

from dataclasses import replace

import pytest

from control_plane.clusters import demo
from control_plane.scenes import acts, conditions, look, serving, with_status
from control_plane.site import SimulatedSite
from control_plane.sizes import AUTOSCALE, LEAST, MOST
from control_plane.world import World
from lakebase_operator.api.branch import hosted
from lakebase_operator.api.manifest import ManifestError, parse_branch
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import EnsureMember, ObservedResize, ResizeState
from lakebase_operator.plan.operations.sizes.rule import size_of
from lakebase_operator.plan.operations.sizes.step_types import SetRequests, Size
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.compute import reloadable_settings
from lakebase_operator.resources.kubernetes.pod import template
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.site import Role

BUSY, LARGE = Size(cpu=1500), Size(2828, LEAST.memory)


def scaled(*, has_local_proxy: bool = False, **compute: object) -> World:
    """A lakebase with a replica and the least size."""
    world = serving(has_local_proxy=has_local_proxy, compute={"replicas": 1, "autoscale": AUTOSCALE, **compute})
    world.rounds(15)
    return world


def granted(world: World) -> dict[str, Size | None]:
    """What the nodes have reserved, by compute."""
    return {name: (pod := world.sizes.pod(name)) and pod.granted for name in world.agents}


def lives(world: World) -> tuple[int, dict[str, int]]:
    """Changes with each restart of a compute, and with each new primary."""
    return world.status.term, {name: agent.instance for name, agent in world.agents.items()}


def grow(world: World) -> None:
    """Runs rounds until a busy primary has had its size asked for."""
    world.sizes.used = BUSY
    world.rounds(20)
    assert size_of(world.status.compute_size) == LARGE


@pytest.mark.parametrize(
    ("compute", "words"),
    [
        ({"autoscale": {}}, "write cpu, memory or both"),
        ({"autoscale": {"cpu": {"max": 2}}}, "min"),
        ({"autoscale": {"cpu": {"min": 0, "max": 2}}}, "above 0"),
        ({"autoscale": {"cpu": {"min": "2000m", "max": 2}}}, "above min"),
        ({"autoscale": {"cpu": {"min": "two", "max": 4}}}, "no number of processors"),
        ({"autoscale": {"memory": {"min": "2Gi", "max": "1Gi"}}}, "above min"),
        ({"autoscale": {"memory": {"min": 1, "max": 16}}}, "no size"),
        ({"autoscale": {**AUTOSCALE, "shrinkAfter": "1s"}}, "10s to 1d"),
        ({"autoscale": AUTOSCALE, "resources": {"limits": {"memory": "2Gi"}}}, "remove memory from resources"),
    ],
)
def test_mistake_is_refused_with_advice(compute: dict[str, object], words: str) -> None:
    """A quantity that `autoscale` would override is a mistake, too."""
    with pytest.raises(ManifestError, match=words):
        demo(compute=compute)


def test_pods_start_at_min_and_plans_go_by_max() -> None:
    """The mirror's replica is never resized, so it stays there. A resource without a range is as declared."""
    memory = {"memory": {"min": "2Gi", "max": "16Gi"}}
    spec = demo(compute={"autoscale": memory, "resources": {"requests": {"cpu": 1}}}).spec
    fixed = demo(compute={"resources": {"requests": {"cpu": 1, "memory": "2Gi"}, "limits": {"memory": "16Gi"}}}).spec

    for role in (Role.COMPUTE, Role.LAKE_REPLICA):
        assert template(spec, role, Defaults("engine")).resources == fixed.compute.resources
    settings = reloadable_settings(spec, SimulatedSite())
    assert (settings["shared_buffers"], settings["effective_cache_size"]) == ("512MB", "12288MB")


def test_branch_inherits_the_ranges_unless_it_has_a_size_of_its_own() -> None:
    """Its own `resources` would otherwise have no effect."""
    base = demo(compute={"autoscale": AUTOSCALE}).spec

    def most_cpu(**compute: object) -> str:
        head = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": {"name": "try"}}
        branch = parse_branch({**head, "spec": {"cluster": "demo", "compute": compute}})
        return hosted(branch, base).spec.compute.pod_resources.limits.cpu

    own = most_cpu(autoscale={"cpu": {"min": 1, "max": 2}})
    assert (most_cpu(), most_cpu(resources={"limits": {"cpu": 1}}), own) == ("4", "1", "2")


@pytest.mark.promise("All computes grow and shrink with the load, and none restarts")
@pytest.mark.long
def test_all_computes_follow_the_load_without_a_restart_or_a_rollout() -> None:
    """Each change is an event. A line in `notInForce` would hold up upgrades and moves, and make commands wait."""
    world = scaled(spares=1)
    before, first = lives(world), len(world.host.history)

    grow(world)
    assert set(granted(world).values()) == {LARGE}
    world.sizes.used = Size()
    world.until("shrunk", lambda: set(granted(world).values()) == {LEAST}, ticks=10)

    assert lives(world) == before
    assert not any(it.not_in_force or it.waiting or it.holds("Progressing") for it in world.host.history[first:])
    told = [event.message for event in world.events if event.reason == "ComputesResized"]
    assert told[:2] == ["CPU from 250m to 1414m: demo-0 used 750m", "CPU from 1414m to 2828m: demo-0 used 1500m"]
    assert told[-1].endswith("to 250m: no compute needed more for 10 seconds")


@pytest.mark.parametrize("used", [Size(), Size(100, 1 << 20), Size(9000, 40 << 30)])
@pytest.mark.long
def test_steady_load_writes_nothing(used: Size) -> None:
    """That holds beyond `max`, too, where the requests stay just below the limits to keep the QoS class."""
    world = scaled()
    world.sizes.used = used
    world.rounds(20)

    assert world.rounds(15, ticks=20) == []
    assert set(granted(world).values()) == {MOST._replace(cpu=3999) if used > MOST else LEAST}


@pytest.mark.long
def test_size_outlives_the_operator_the_status_and_the_primary() -> None:
    """After a lost status the pods tell it. A new pod that starts small grows at once."""
    world = scaled(autoscale={**AUTOSCALE, "shrinkAfter": "1h"})
    grow(world)
    world.sizes.used = Size()

    world.operators[0].crash()
    world.reset_status(world.host, ClusterStatus())
    world.converge()
    world.agents[world.status.primary].kill(world.now)
    world.converge()

    assert set(granted(world).values()) == {LARGE}


@pytest.mark.parametrize(("asleep_ms", "size"), [(0, LARGE), (3_600_000, None)])
@pytest.mark.long
def test_size_outlasts_a_sleep_for_the_calm_time(asleep_ms: int, size: Size | None) -> None:
    """The load from before a long sleep says nothing about the next client."""
    world = scaled(autoscale={**AUTOSCALE, "shrinkAfter": "1h"}, sleepAfter="5s")
    grow(world)
    world.sizes.used = Size()
    world.fall_asleep()
    observed = look(world)

    kept = plan(world.cluster, replace(observed, now_ms=observed.now_ms + asleep_ms)).status.compute_size

    assert (kept and size_of(kept)) == size


@pytest.mark.parametrize(
    ("waited_ms", "is_served", "requested"),
    [(None, True, [LARGE]), (44_000, True, []), (45_000, True, [None]), (1000, False, []), (2000, False, [None])],
)
@pytest.mark.long
def test_new_pod_has_the_stored_size_until_it_has_waited_too_long(
    waited_ms: int | None, is_served: bool, requested: list[Size | None]
) -> None:
    """Regression: each new pod requested `min`, and so got a node on which it could not grow."""
    world = scaled()
    grow(world)
    observed = look(world)
    pod = observed.members["demo-1"]
    pod = replace(pod, oversized_ms=waited_ms) if waited_ms else replace(pod, instance="", running=False)
    observed = replace(observed, members={**observed.members, "demo-1": pod})

    steps = acts(plan(world.cluster, observed if is_served else with_status(observed, conditions=())))

    assert [it.manifest.requests for it in steps if isinstance(it, EnsureMember)] == requested


@pytest.mark.long
def test_paused_lakebase_and_one_machine_resize_nothing() -> None:
    """On one machine the size is still chosen."""
    local, paused = scaled(has_local_proxy=True), scaled()
    paused.declare(paused=True)
    paused.sizes.used = BUSY

    grow(local)
    paused.rounds(20)

    assert {*granted(local).values(), *granted(paused).values()} == {LEAST}


@pytest.mark.promise("A full node never restarts a compute")
@pytest.mark.parametrize("full", [{"demo-0"}, {"demo-0", "demo-1"}])
@pytest.mark.long
def test_full_nodes_are_reported_and_restart_nothing(full: set[str]) -> None:
    """A restart, or a switchover to a replica that has room, would disconnect clients at the peak."""
    world = scaled()
    world.sizes.full, before = set(full), lives(world)

    grow(world)
    world.rounds(2, ticks=20 * 170)

    assert world.rounds(3) == []
    assert (lives(world), world.status.phase) == (before, "Ready")
    assert world.status.reason("NodeFull") is not None
    world.sizes.full.clear()
    world.rounds(2)
    assert (world.status.holds("ComputesSized"), set(granted(world).values())) == (True, {LARGE})


def test_refused_size_is_reported_and_not_repeated() -> None:
    """A declared resize that is under way goes first, and a pod that awaits a restart grows within its own limits."""
    world = scaled()
    grow(world)
    observed = look(world)
    member = observed.members["demo-0"]
    assert member.requests is not None
    small = replace(member.requests, asked=LEAST, granted=LEAST)

    def decide(**changes: object) -> tuple[list[Size], str]:
        changed = replace(member, **{"requests": small, **changes})  # pyright: ignore[reportArgumentType]  # Passed by name.
        decided = plan(world.cluster, replace(observed, members={**observed.members, "demo-0": changed}))
        assert not any(isinstance(step, EnsureMember) for step in decided.steps)
        sizes = [step.size for step in acts(decided) if isinstance(step, SetRequests)]
        return sizes, conditions(decided)["ComputesSized"].reason

    assert decide() == ([LARGE], "FollowsLoad")
    lower = Size(2000, LEAST.memory)
    assert decide(requests=replace(small, refused=frozenset({LARGE}), refusal="quota")) == ([lower], "ResizeRefused")
    assert decide(requests=replace(small, refusal="quota")) == ([LARGE], "ResizeRefused")
    assert decide(requests=replace(small, limits=Size(cpu=1000)))[0] == [Size(1000, LEAST.memory)]
    assert decide(resize=ObservedResize(ResizeState.PENDING, member.revision))[0] == []
