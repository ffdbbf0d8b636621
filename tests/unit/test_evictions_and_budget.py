"""What becomes of the kubelet's reason for an eviction, and of the safekeepers' disruption budget during sleep."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest

from control_plane.scenes import look, serving
from lakebase_operator.api.client_status import SleepPhase, SleepState, StorageSleep
from lakebase_operator.api.status import ClusterStatus, SafekeeperGrant
from lakebase_operator.plan.branch.crashes import SHOWN_MS
from lakebase_operator.plan.model import EnsureMember, ObservedMember, Plan, Result, StopMember, Stored, WriteStatus
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.kubernetes.meta import Object, metadata
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import LONG_AGO, OWNER, SAFEKEEPER, SHOP, STATUS, certified, first_objects, scene

EVICTED = "Evicted: Pod ephemeral local storage usage exceeds the total limit of containers 512Mi."
LATER = "2026-01-01T13:00:00Z"
# The kubelet has removed the container before it reports on it (`convertToAPIContainerStatuses`, kubelet_pods.go).
UNKNOWN = {
    "exitCode": 137,
    "reason": "ContainerStatusUnknown",
    "message": "The container could not be located when the pod was terminated",
    "startedAt": None,
    "finishedAt": None,
}
STOPPED = {"exitCode": 0, "reason": "Completed", "startedAt": LONG_AGO, "finishedAt": LATER}


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ApiInMemory:
    """An API server with the first objects of a lakebase."""
    return first_objects(tmp_path, monkeypatch)


def ended(end: Object, *, is_evicted: bool) -> Object:
    """The status of a compute's pod whose container has ended."""
    unready = {"type": "Ready", "status": "False", "reason": "PodFailed", "lastTransitionTime": LATER}
    container = {"name": "compute", "ready": False, "restartCount": 1, "state": {"terminated": end}}
    said = {"reason": "Evicted", "message": f"{EVICTED.removeprefix('Evicted: ')} "} if is_evicted else {}
    return {"phase": "Failed", "conditions": [unready], "containerStatuses": [container], **said}


def observe(store: ApiInMemory, status: Object | None) -> ObservedMember:
    """The compute `demo-1`, whose pod has this status; with None it has no pod any more."""
    meta = metadata(OWNER, "demo-1", role="compute", member="demo-1")
    store.write(f"{SHOP}/configmaps/demo-1", {"kind": "ConfigMap", "metadata": meta})
    if status is not None:
        store.write(f"{SHOP}/pods/demo-1", {"kind": "Pod", "metadata": meta, "spec": {}, "status": status})
        cast("Object", store.objects[f"{SHOP}/pods/demo-1"]["metadata"])["creationTimestamp"] = LONG_AGO

    async def whole() -> ObservedMember:
        async with scene(store) as found:
            return (await found.observed()).members["demo-1"]

    return asyncio.run(whole())


def plans(member: ObservedMember) -> tuple[Plan, Plan, Plan]:
    """The plans for a lakebase whose replica is in this state: at once, in the next round, and a day after its return."""
    world = serving()
    well = look(world)
    seen = replace(well, members={**well.members, "demo-1": member}, computes={"demo-0": well.computes["demo-0"]})
    first = plan(world.cluster, seen)
    stored = Stored(first.status, "next")
    later = replace(well, stored=stored, now_ms=well.now_ms + SHOWN_MS)
    return first, plan(world.cluster, replace(seen, stored=stored)), plan(world.cluster, later)


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        (ended({**UNKNOWN}, is_evicted=True), EVICTED),
        (ended({**STOPPED}, is_evicted=True), EVICTED),
        (
            ended({**STOPPED, "exitCode": 137, "reason": "OOMKilled"}, is_evicted=False),
            "OOMKilled: it ran out of memory",
        ),
    ],
)
def test_status_and_event_quote_the_kubelet(store: ApiInMemory, status: Object, cause: str) -> None:
    """Regression: an evicted compute was reported as a dead machine, and its pod was deleted with the only trace of the cause."""
    member = observe(store, status)

    first, second, later = plans(member)

    assert (member.running, member.lost, member.quick_ends) == (False, False, 0)
    assert [(it.reason, it.message) for it in first.events] == [("PodKilled", f"demo-1: {cause}")]
    assert [it.message for it in second.status.crashes or ()] == [cause]
    assert (second.events, later.status.crashes) == ((), None)


@pytest.mark.parametrize("phase", ["Succeeded", "Running"])
@pytest.mark.long
def test_eviction_that_only_the_kubelets_event_names_is_quoted(store: ApiInMemory, phase: str) -> None:
    """Regression: an agent that stops in good order leaves a pod that has `Succeeded`, without a reason or before it has one."""
    status = {**ended({**STOPPED}, is_evicted=False), "phase": phase}

    def record(name: str, reason: str, uid: object) -> None:
        said = {"reason": reason, "message": f"{EVICTED.removeprefix('Evicted: ')} ", "involvedObject": {"uid": uid}}
        store.write(f"{SHOP}/events/{name}", {"kind": "Event", "metadata": {"name": name}, **said})

    observe(store, status)
    uid = cast("Object", store.objects[f"{SHOP}/pods/demo-1"]["metadata"])["uid"]
    record("stop", "Killing", uid)
    record("earlier", "Evicted", "an earlier pod of that name")
    assert observe(store, status).killed_for == ""
    record("eviction", "Evicted", uid)

    first, _, _ = plans(observe(store, status))

    assert [(it.reason, it.message) for it in first.events] == [("PodKilled", f"demo-1: {EVICTED}")]
    assert [it.message for it in first.status.crashes or ()] == [EVICTED]


def test_a_pod_that_was_deleted_by_force_is_no_dead_machine(store: ApiInMemory) -> None:
    """The drill deletes one itself."""
    first, _, _ = plans(observe(store, None))

    assert [it.message for it in first.events] == ["demo-1: its pod was deleted before its node had confirmed its end"]


def test_the_budget_asks_for_no_pod_while_the_safekeepers_sleep(store: ApiInMemory) -> None:
    """Otherwise kubernetes-mixin's KubePdbNotEnoughHealthyPods fires for every sleeping lakebase."""
    certified(store, "demo-sk-0")
    awake = ClusterStatus(safekeepers=(SafekeeperGrant(name="demo-sk-0", member=1),))
    storage = StorageSleep(since_ms=1, is_stopped=True, without_safekeepers=True)
    asleep = awake.but(sleep=SleepState(phase=SleepPhase.ASLEEP, since_ms=1, storage=storage))
    start, wanted = EnsureMember(SAFEKEEPER), list[object]()

    async def whole() -> None:
        async with scene(store) as found:
            found.platform.seen(store.write(STATUS, found.found))
            for status, step in ((awake, start), (asleep, StopMember("demo-sk-0")), (awake, start)):
                stored = (await found.observed()).stored
                assert await found.carry_out(WriteStatus(stored and stored.version, status)) is Result.DONE
                assert await found.carry_out(step) is Result.DONE
                budget = store.objects["/apis/policy/v1/namespaces/shop/poddisruptionbudgets/demo-sk"]
                wanted.append(cast("Object", budget["spec"])["minAvailable"])

    asyncio.run(whole())

    assert wanted == [2, 0, 2]
