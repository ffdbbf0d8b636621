"""A compute's pod is resized in place, against an in-memory API server. Each scene is a new operator, which remembers nothing."""

import asyncio
import json
from copy import deepcopy
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, cast

import pytest

from lakebase_operator import naming
from lakebase_operator.plan.model import ObservedMember, ResizeMember, ResizeState, Result
from lakebase_operator.platform.kubernetes.watch_cache import annotations, metadata
from lakebase_operator.resources.kubernetes.extensions import MERGER
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import LONG_AGO, SHOP, certified, scene

NAME = "demo-1"
POD = f"{SHOP}/pods/{NAME}"
SMALL: Object = {"requests": {"cpu": "0.5"}, "limits": {"memory": "1Gi"}}
LARGE: Object = {"requests": {"cpu": "2"}, "limits": {"memory": "2Gi"}}
ROOMY: Object = {"limits": {"memory": "8Gi"}}


def specified(store: ApiInMemory) -> dict[str, dict[str, str]]:
    """Returns the resources in the pod's spec."""
    [container] = cast("dict[str, list[Object]]", store.objects[POD]["spec"])["containers"]
    return cast("dict[str, dict[str, str]]", container["resources"])


def apply_on_node(store: ApiInMemory) -> None:
    """Reports that the container runs with the resources of the spec."""
    container = {"name": "compute", "state": {"running": {"startedAt": LONG_AGO}}, "resources": specified(store)}
    store.write(POD, {"metadata": {}, "status": {"phase": "Running", "containerStatuses": [container]}})


@pytest.fixture(autouse=True)
def small_compute(store: ApiInMemory) -> None:
    """The pod has the API server's spelling and default request, and a limit from a LimitRange."""

    async def make() -> None:
        async with scene(store, compute={"resources": SMALL}) as found:
            await found.observed()
            assert await found.carry_out(found.making(NAME)) is Result.DONE

    certified(store, NAME)
    asyncio.run(make())
    specified(store)["requests"] |= {"cpu": "500m", "memory": "1Gi"}
    specified(store)["limits"]["cpu"] = "4"
    apply_on_node(store)


def seen(store: ApiInMemory, resources: Object, *, resizes: bool = False, overlay: object = None) -> ObservedMember:
    """Returns the compute as observed with these resources declared; with `resizes`, after the step."""

    async def observe() -> ObservedMember:
        async with scene(store, compute={"resources": resources}, overlay={"compute": overlay or {}}) as found:
            if resizes:
                step = ResizeMember(NAME, (await found.observed()).members[NAME].instance)
                assert await found.carry_out(step) is Result.DONE
            return (await found.observed()).members[NAME]

    return asyncio.run(observe())


def state(member: ObservedMember) -> ResizeState | str:
    """Returns the state of the resize, or else whether the pod is current or outdated."""
    is_outdated = member.revision.endswith("(other pod)")
    assert is_outdated or member.resize is None
    return member.resize.state if member.resize else "outdated" if is_outdated else "current"


def test_only_an_outdated_compute_has_another_image(store: ApiInMemory) -> None:
    """A webhook may lead all images to a mirror. Such a compute must not get a replica for a trial, and keep it for ever."""

    async def with_new_image() -> ObservedMember:
        async with scene(store, compute={"resources": SMALL}, postgres={"image": "engine:new"}) as found:
            return (await found.observed()).members[NAME]

    assert (seen(store, LARGE).has_other_image, asyncio.run(with_new_image()).has_other_image) == (False, True)

    cast("dict[str, list[Object]]", store.objects[POD]["spec"])["containers"][0]["image"] = "mirror.example.org/engine"

    assert not seen(store, SMALL).has_other_image
    assert not seen(store, LARGE).has_other_image


def test_image_of_an_overlay_counts_as_the_declared_one(store: ApiInMemory) -> None:
    """Regression: the only primary was restarted with such an image without a trial."""
    overlay = {"spec": {"containers": [{"name": "compute", "image": "engine:new"}]}}

    assert seen(store, SMALL, overlay=overlay).has_other_image

    cast("dict[str, list[Object]]", store.objects[POD]["spec"])["containers"][0]["image"] = "engine:new"

    assert not seen(store, SMALL, overlay=overlay).has_other_image


@pytest.mark.long
def test_compute_is_current_once_its_node_has_applied_the_size(store: ApiInMemory) -> None:
    """Afterwards the size that the pod was created with is a change like any other."""
    assert [state(seen(store, each)) for each in (SMALL, LARGE)] == ["current", ResizeState.NOT_ASKED]

    assert state(seen(store, LARGE, resizes=True)) is ResizeState.PENDING
    apply_on_node(store)

    assert [state(seen(store, each)) for each in (SMALL, LARGE)] == [ResizeState.NOT_ASKED, "current"]
    assert specified(store)["limits"] == {"cpu": "4", "memory": "2Gi"}
    assert specified(store)["requests"]["memory"] == "2Gi"
    assert "ephemeral-storage" in specified(store)["requests"]


@pytest.mark.parametrize(("code", "word"), [(404, "1.33"), (403, "no"), (422, "no")])
@pytest.mark.long
def test_refusal_is_remembered_until_another_size_is_declared(store: ApiInMemory, code: int, word: str) -> None:
    """An old Kubernetes, a chart without the right, and a change of the QoS class all end in a restart."""
    store.refused, store.refusal = f"{POD}/resize", {"code": code, "message": "no"}

    seen(store, LARGE, resizes=True)

    resize = seen(store, LARGE).resize
    assert resize is not None
    assert resize.state is ResizeState.REFUSED
    assert word in resize.message
    assert state(seen(store, SMALL, resizes=True)) == "current"


@pytest.mark.parametrize(
    ("said", "seconds", "expected"),
    [
        ({"reason": "Infeasible", "observedGeneration": 3}, 0, ResizeState.REFUSED),
        ({"reason": "Deferred", "observedGeneration": 3}, 10, ResizeState.PENDING),
        ({"reason": "Infeasible", "observedGeneration": 2}, 10, ResizeState.PENDING),
        ({"reason": "Infeasible"}, 0, ResizeState.PENDING),
        ({"reason": "Infeasible"}, 10, ResizeState.REFUSED),
    ],
)
@pytest.mark.long
def test_node_without_room_is_reported(store: ApiInMemory, said: Object, seconds: int, expected: ResizeState) -> None:
    """Only a deferred resize is worth waiting for. Regression: the answer to an earlier size restarted the compute."""
    seen(store, LARGE, resizes=True)
    meta = metadata(store.objects[POD])
    notes = cast("dict[str, str]", meta["annotations"])
    answered = {"answered_at": (datetime.now(UTC) - timedelta(seconds=seconds)).isoformat()}

    meta["generation"] = 3
    notes[naming.ANNOTATION_RESIZE] = json.dumps(json.loads(notes[naming.ANNOTATION_RESIZE]) | answered)
    cast("Object", store.objects[POD]["status"])["conditions"] = [
        {"type": "PodResizePending", "status": "True", **said}
    ]

    assert state(seen(store, LARGE)) is expected


@pytest.mark.parametrize(("limit", "lowers"), [("512Mi", True), ("1Gi", False), ("2Gi", False)])
def test_lower_memory_limit_is_reported(store: ApiInMemory, limit: str, lowers: bool) -> None:
    """The kernel would kill a PostgreSQL that uses more."""
    resize = seen(store, {**LARGE, "limits": {"memory": limit}}).resize

    assert resize is not None
    assert resize.lowers_memory_limit is lowers


@pytest.mark.parametrize(("memory", "restarts"), [("1Gi", True), ("1536Mi", False)])
def test_much_lower_memory_request_needs_a_restart(store: ApiInMemory, memory: str, restarts: bool) -> None:
    """The buffers would exceed the request, and the node would evict this pod first."""
    seen(store, {**LARGE, "requests": {"cpu": "2", "memory": "2Gi"}}, resizes=True)
    apply_on_node(store)

    resize = seen(store, {**LARGE, "requests": {"cpu": "2", "memory": memory}}).resize

    assert resize is not None
    assert resize.lowers_memory_limit is restarts


@pytest.mark.parametrize("overlay", [{"spec": {"priorityClassName": "high"}}, {"spec": {"containers": [7]}}])
@pytest.mark.long
def test_any_further_change_needs_a_new_pod(store: ApiInMemory, overlay: Object) -> None:
    """This holds before and after a resize, and a malformed overlay does not stop the observation."""
    assert state(seen(store, LARGE, overlay=overlay)) == "outdated"
    seen(store, LARGE, resizes=True)
    apply_on_node(store)

    assert state(seen(store, LARGE, overlay=overlay)) == "outdated"


def has_derived_buffers(store: ApiInMemory) -> bool:
    """Whether the compute's file has more buffers than `SMALL` has room for."""
    return "shared_buffers" in str(store.objects[f"{SHOP}/configmaps/{NAME}"]["data"])


def test_larger_buffers_wait_until_the_node_has_applied_the_size(store: ApiInMemory) -> None:
    """PostgreSQL may start again in its pod at any time, and then takes the buffers that its file names."""

    async def ensure() -> bool:
        async with scene(store, compute={"resources": ROOMY}) as found:
            await found.observed()
            step = found.making(NAME)
            revision = annotations(store.objects[POD])[naming.ANNOTATION_REVISION]
            same = replace(step, manifest=replace(step.manifest, revision=revision))
            assert await found.carry_out(same) is Result.DONE
        return has_derived_buffers(store)

    seen(store, ROOMY, resizes=True)
    assert not asyncio.run(ensure())
    apply_on_node(store)

    assert asyncio.run(ensure())


def test_pod_that_waits_for_the_window_gets_its_files(store: ApiInMemory) -> None:
    """Otherwise it would admit a client that has been shut out, for days."""
    rule, before = "host all leaver all reject", dict(metadata(store.objects[POD]))

    async def ensure() -> None:
        async with scene(store, compute={"resources": ROOMY}) as found:
            await found.observed()
            step = found.making(NAME)
            revision = annotations(store.objects[POD])[naming.ANNOTATION_REVISION]
            manifest = replace(step.manifest, revision=revision, files={**step.manifest.files, "pg_hba.conf": rule})
            assert await found.carry_out(replace(step, manifest=manifest, keeps_pod=True)) is Result.DONE

    asyncio.run(ensure())

    assert rule in str(store.objects[f"{SHOP}/configmaps/{NAME}"]["data"])
    assert (metadata(store.objects[POD])["uid"], specified(store)["limits"]["memory"]) == (before["uid"], "1Gi")


def test_pod_that_comes_back_with_its_earlier_memory_gets_no_buffers_for_the_declared(store: ApiInMemory) -> None:
    """A lost compute starts with its last accepted pod if the API server refuses the declared one."""
    refused = {
        "compute": {"resources": ROOMY},
        "overlay": {"compute": {"spec": {"nodeSelector": {"ssd": True}}}},
    }

    async def lose_pod() -> None:
        async with scene(store, compute={"resources": SMALL}) as found:
            await found.observed()
            found.found = {**found.found, "spec": {**cast("Object", found.found["spec"]), **refused}}
            store.remove(POD)
            await asyncio.wait_for(found.gone.wait(), 10)
            step = found.making(NAME)
            assert "shared_buffers" in step.manifest.files["compute.toml"]
            assert await found.carry_out(step) is Result.DONE

    asyncio.run(lose_pod())

    assert specified(store)["limits"]["memory"] == "1Gi"
    assert not has_derived_buffers(store)


@pytest.mark.parametrize("resizes_init_containers", [True, False])
@pytest.mark.long
def test_init_containers_shrink_with_the_compute(store: ApiInMemory, resizes_init_containers: bool) -> None:
    """Regression: a compute with extensions gave its node nothing back. Kubernetes counts the largest container, also ended ones.

    Before 1.36 it refuses the whole resize for them, and the compute must still get its size.
    """
    store.resizes_init_containers = resizes_init_containers
    spec = cast("dict[str, list[Object]]", store.objects[POD]["spec"])
    spec["initContainers"] = [{"name": it, "resources": deepcopy(specified(store))} for it in (MERGER, "foreign")]

    def requested(resources: Object) -> list[str]:
        assert state(seen(store, resources, resizes=True)) is ResizeState.PENDING
        apply_on_node(store)
        pod: Any = store.objects[POD]["spec"]
        return [it["resources"]["requests"]["cpu"] for it in (*pod["containers"], *pod["initContainers"])]

    assert requested(LARGE) == ["2", "500m", "500m"]
    shrunk = "100m" if resizes_init_containers else "500m"
    assert requested({**LARGE, "requests": {"cpu": "100m"}}) == ["100m", shrunk, "500m"]
