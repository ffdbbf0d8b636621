"""A pod's requests follow the load, which is no difference from its template. The API server is in memory."""

import asyncio
from copy import deepcopy
from dataclasses import replace
from typing import cast

import pytest

from lakebase_operator.plan.model import EnsureMember, ObservedMember, ResizeMember, ResizeState, Result
from lakebase_operator.plan.operations.sizes.resizes import next_request
from lakebase_operator.plan.operations.sizes.step_types import ObservedRequests, SetRequests, Size
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import LONG_AGO, SHOP, certified, scene

NAME = "demo-1"
POD = f"{SHOP}/pods/{NAME}"
LEAST, LARGE, MOST = Size(250, 1 << 30), Size(2000, 8 << 30), Size(4000, 16 << 30)
FIXED_AT_LEAST: Object = {
    "resources": {"requests": {"cpu": "250m", "memory": "1Gi"}, "limits": {"cpu": "4", "memory": "16Gi"}}
}


def ranges(most_cpu: object = 4) -> Object:
    """Returns `spec.compute`."""
    return {"autoscale": {"cpu": {"min": 0.25, "max": most_cpu}, "memory": {"min": "1Gi", "max": "16Gi"}}}


def specified(store: ApiInMemory) -> dict[str, dict[str, str]]:
    """Returns the resources in the pod's spec."""
    [container] = cast("dict[str, list[Object]]", store.objects[POD]["spec"])["containers"]
    return cast("dict[str, dict[str, str]]", container["resources"])


def report(store: ApiInMemory, resources: object, pending: str = "", generation: int = 1) -> None:
    """Writes the pod's status, as its node does."""
    container = {"name": "compute", "state": {"running": {"startedAt": LONG_AGO}}, "resources": deepcopy(resources)}
    said = {"type": "PodResizePending", "status": "True", "reason": pending, "observedGeneration": generation}
    conditions = [said] if pending else []
    status = {"phase": "Running", "containerStatuses": [container], "conditions": conditions}
    store.write(POD, {"metadata": {}, "status": status})


def start(store: ApiInMemory, compute: Object, size: Size | None = None) -> None:
    """Creates the pod, and lets it run. size: the stored one."""

    async def make() -> None:
        async with scene(store, compute=compute) as found:
            await found.observed()
            assert (
                await found.carry_out(EnsureMember(replace(found.making(NAME).manifest, requests=size))) is Result.DONE
            )

    certified(store, NAME)
    asyncio.run(make())
    report(store, specified(store))


def seen(store: ApiInMemory, compute: Object, size: Size | None = None, *, resizes: bool = False) -> ObservedMember:
    """Returns the compute as a new operator sees it, after it has asked for a size, or with `resizes` for what is declared."""

    async def observe() -> ObservedMember:
        async with scene(store, compute=compute) as found:
            instance = (await found.observed()).members[NAME].instance
            if size or resizes:
                step = SetRequests(NAME, instance, size) if size else ResizeMember(NAME, instance)
                assert await found.carry_out(step) is Result.DONE
            return (await found.observed()).members[NAME]

    return asyncio.run(observe())


def is_current(member: ObservedMember) -> bool:
    """Whether no rollout concerns the compute."""
    return member.resize is None and not member.revision.endswith("(other pod)")


@pytest.mark.parametrize("reason", ["Deferred", "Infeasible"])
@pytest.mark.long
def test_pod_is_current_whatever_its_node_answers(store: ApiInMemory, reason: str) -> None:
    """That includes the way back to the size that it started with."""
    start(store, ranges())
    small = deepcopy(specified(store))
    assert seen(store, ranges()).requests == ObservedRequests(LEAST, LEAST, MOST)

    seen(store, ranges(), LARGE)
    report(store, small, reason)
    waiting = seen(store, ranges())
    report(store, specified(store))
    grown, shrinking = seen(store, ranges()), seen(store, ranges(), LEAST)

    assert all(map(is_current, (waiting, grown, shrinking)))
    assert waiting.requests is not None
    assert (waiting.requests.asked, waiting.requests.granted, bool(waiting.requests.no_room)) == (LARGE, LEAST, True)
    assert (grown.requests, shrinking.requests) == tuple(ObservedRequests(it, LARGE, MOST) for it in (LARGE, LEAST))
    assert "ephemeral-storage" in specified(store)["requests"]


@pytest.mark.parametrize(
    ("stored", "requested"), [(LARGE, LARGE), (Size(9000, 1 << 40), MOST._replace(cpu=3999)), (Size(1, 0), LEAST)]
)
@pytest.mark.long
def test_new_pod_requests_the_stored_size_within_its_range(store: ApiInMemory, stored: Size, requested: Size) -> None:
    """It is as declared, and can be resized like one that has grown. Only a pod above `min` can give way."""
    start(store, ranges(), stored)
    member, wider = seen(store, ranges()), seen(store, ranges(most_cpu=8))
    waits = {"type": "PodScheduled", "status": "False", "lastTransitionTime": None}
    store.write(POD, {"metadata": {}, "status": {"phase": "Pending", "conditions": [waits]}})

    assert is_current(member)
    assert member.requests == ObservedRequests(requested, requested, MOST)
    assert wider.resize is not None
    assert (member.oversized_ms, seen(store, ranges()).oversized_ms > 0) == (0, requested != LEAST)


def test_new_pod_requests_the_least_size_if_a_quota_refuses_the_stored_one(store: ApiInMemory) -> None:
    """Otherwise a failover could find no compute."""
    store.cpu_quota = "1"

    start(store, ranges(), LARGE)

    assert specified(store)["requests"]["cpu"] == "0.25"


@pytest.mark.parametrize(("code", "word"), [(404, "1.33"), (403, "quota")])
def test_refusal_is_reported_and_restarts_nothing(store: ApiInMemory, code: int, word: str) -> None:
    """An old Kubernetes reports no resources of a container, which must not look like a resize that never ends."""
    start(store, ranges())
    report(store, None)
    store.refused, store.refusal = f"{POD}/resize", {"code": code, "message": "exceeded quota"}

    member = seen(store, ranges(), LARGE)

    assert is_current(member)
    assert member.requests is not None
    assert (member.requests.asked, member.requests.refused, word in member.requests.refusal) == (LEAST, {LARGE}, True)


@pytest.mark.parametrize(
    ("room", "by_quota", "granted"),
    [
        (Size(9000, 1 << 30), True, Size(3999, 1 << 30)),
        (Size(3500, 1 << 40), False, Size(2828, 8 << 30)),
        (Size(3500, 5 << 30), False, Size(2828, 4 << 30)),
        (LEAST, False, LEAST),
    ],
)
@pytest.mark.long
def test_compute_gets_as_much_of_a_size_as_there_is_room_for(
    store: ApiInMemory, room: Size, by_quota: bool, granted: Size
) -> None:
    """Regression: a primary that needed 4 CPUs kept 250m on a node with 3.5 free, and under a quota on memory alone."""
    start(store, ranges())
    wanted, store.refusal = Size(3999, 8 << 30), {"code": 403, "message": "exceeded quota"}

    async def grow() -> ObservedRequests:
        async with scene(store, compute=ranges()) as found:
            given = deepcopy(specified(store))
            for generation in range(1, 30):
                member = (await found.observed()).members[NAME]
                assert member.requests is not None
                if (size := next_request(wanted, member.requests)) == member.requests.asked:
                    return member.requests
                fits = size.cpu <= room.cpu and size.memory <= room.memory
                store.refused = f"{POD}/resize" if by_quota and not fits else ""
                assert await found.carry_out(SetRequests(NAME, member.instance, size)) is Result.DONE
                given = deepcopy(specified(store)) if fits else given
                report(store, given, "" if fits or by_quota else "Deferred", generation)
                found.platform.parts.writer.objects.put(store.objects[POD])
        raise AssertionError("the requests do not come to rest")

    found = asyncio.run(grow())

    assert (found.granted, bool(found.refusal), bool(found.no_room)) == (granted, by_quota, not by_quota)


@pytest.mark.parametrize(("most", "kept"), [(8, "2"), (1, "1")])
@pytest.mark.long
def test_other_max_is_a_resize_that_keeps_what_was_granted(store: ApiInMemory, most: int, kept: str) -> None:
    """With the growth that its node has no room for, that resize would fail, and the compute be restarted at the peak."""
    start(store, ranges())
    seen(store, ranges(), LARGE)
    large = deepcopy(specified(store))
    seen(store, ranges(), Size(3999, MOST.memory))
    report(store, large, "Deferred")

    resize = seen(store, ranges(most)).resize
    assert resize is not None
    assert (resize.state, resize.lowers_memory_limit) == (ResizeState.NOT_ASKED, False)
    seen(store, ranges(most), resizes=True)
    report(store, specified(store))

    assert (specified(store)["requests"]["cpu"], specified(store)["requests"]["memory"]) == (kept, "8Gi")
    assert specified(store)["limits"]["cpu"] == str(most)
    assert is_current(seen(store, ranges(most), LEAST))


def test_running_compute_gets_autoscale_in_place_and_keeps_its_size(store: ApiInMemory) -> None:
    """Its requests fall only once the load is known."""
    fixed: Object = {"resources": {"requests": {"cpu": "2", "memory": "8Gi"}, "limits": {"memory": "8Gi"}}}
    start(store, fixed)
    assert seen(store, fixed).requests is None

    seen(store, ranges(), resizes=True)
    report(store, specified(store))

    member = seen(store, ranges())
    assert (is_current(member), member.requests) == (True, ObservedRequests(LARGE, LARGE, MOST))
    resize = seen(store, FIXED_AT_LEAST).resize
    assert resize is not None
    assert resize.lowers_memory_limit, "its buffers are those of 8Gi"


@pytest.mark.parametrize("first", [ranges(), ranges(3), FIXED_AT_LEAST])
@pytest.mark.long
def test_grown_requests_are_given_back_in_place_when_autoscale_ends(store: ApiInMemory, first: Object) -> None:
    """Regression: with `resources` at the same `min` and `max`, the pod counted as current, and kept its requests for good."""
    start(store, first)
    if seen(store, ranges()).resize is not None:
        seen(store, ranges(), resizes=True)
    seen(store, ranges(), LARGE)
    report(store, specified(store))

    resize = seen(store, FIXED_AT_LEAST).resize
    assert resize is not None
    assert (resize.state, resize.lowers_memory_limit) == (ResizeState.NOT_ASKED, False)
    seen(store, FIXED_AT_LEAST, resizes=True)
    report(store, specified(store))

    assert (specified(store)["requests"]["cpu"], specified(store)["requests"]["memory"]) == ("250m", "1Gi")
    assert is_current(seen(store, FIXED_AT_LEAST))
