"""What a compute's pod requests for its disk, against an in-memory API server."""

import asyncio
import tomllib
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from lakebase_operator.api.backup import Backup
from lakebase_operator.plan.model import EnsureMember, ObservedMember, Result
from lakebase_operator.plan.operations.backup.step_types import ProofJob
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import LONG_AGO, SHOP, certified, first_objects, scene

_MIB = 1 << 20
POD = f"{SHOP}/pods/demo-1"
CACHE = {"cache": {"size": "1Gi"}}
LOGICAL = {"parameters": {"WAL_level": "logical"}}


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ApiInMemory:
    """An API server with the first objects of a lakebase."""
    return first_objects(tmp_path, monkeypatch)


def made(store: ApiInMemory, **spec: Any) -> tuple[Any, dict[str, object]]:  # Parts of untyped documents.
    """Has the operator make a compute; returns the spec of its pod, and its budgets."""

    async def make() -> str:
        async with scene(store, **spec) as found:
            await found.observed()
            step = found.making("demo-1")
            assert await found.carry_out(step) is Result.DONE
            return step.manifest.files["disk.toml"]

    certified(store, "demo-1")
    budgets = tomllib.loads(asyncio.run(make()))
    return store.objects[POD]["spec"], budgets


@pytest.mark.parametrize(
    ("spec", "wal_mib", "temporary_mib", "requested"),
    [
        ({"compute": {}}, 2048, 2560, "15Gi"),
        ({"compute": CACHE}, 2048, 256, "3840Mi"),
        ({"compute": CACHE, "postgres": LOGICAL}, 6144, 256, "7936Mi"),
        ({"compute": CACHE, "postgres": {"parameters": {"max_wal_size": "4GB"}}}, 8192, 256, "9984Mi"),
        ({"compute": CACHE, "postgres": {"parameters": {"max_slot_wal_keep_size": "100GB"}}}, 153600, 256, "9984Mi"),
        ({"compute": {**CACHE, "walSize": "512Mi", "temporarySize": "2Gi"}, "postgres": LOGICAL}, 512, 2048, "4Gi"),
        ({"compute": {**CACHE, "walSize": "128Mi", "temporarySize": "2Gi"}}, 512, 2048, "4Gi"),
    ],
)
def test_pod_requests_the_sum_of_its_budgets(
    store: ApiInMemory, spec: dict[str, dict[str, object]], wal_mib: int, temporary_mib: int, requested: str
) -> None:
    """Regression: a compute that requested 256 MiB used 1,707 MiB. Only declared budgets are hard limits."""
    pod, budgets = made(store, **spec)

    assert pod["containers"][0]["resources"]["requests"]["ephemeral-storage"] == requested
    assert (budgets["wal_bytes"], budgets["temporary_bytes"]) == (wal_mib * _MIB, temporary_mib * _MIB)
    assert budgets["wal_may_grow"] == budgets["temporary_may_grow"] == ("walSize" not in spec["compute"])


def test_claim_has_the_sum_and_no_share_of_the_node(store: ApiInMemory) -> None:
    """The limit on the node's disk says nothing about a volume."""
    pod, _ = made(store, compute={"cache": {"size": "1Gi", "storageClass": "fast"}})

    assert pod["volumes"][0]["ephemeral"]["volumeClaimTemplate"]["spec"]["resources"]["requests"]["storage"] == "3840Mi"
    assert "ephemeral-storage" not in str(pod["containers"])


@pytest.mark.parametrize(("compute", "requested"), [(CACHE, "1Gi"), ({}, "2Gi")])
def test_pod_requests_its_cache_or_the_limit_under_a_smaller_limit(
    store: ApiInMemory, compute: dict[str, object], requested: str
) -> None:
    """Regression: a LimitRange below the default cache of 10Gi stopped all computes."""
    store.disk_limit = "2Gi"

    pod, _ = made(store, compute=compute)

    assert requested_disk(pod) == requested
    assert "limits.ephemeral-storage" in str(pod["containers"][0]["env"])


def requested_disk(pod: Any) -> str:
    """What the spec of a pod requests of its node's disk."""
    return pod["containers"][0]["resources"]["requests"]["ephemeral-storage"]


def test_verification_requests_no_more_than_the_limit(store: ApiInMemory) -> None:
    """Regression: its 4Gi were refused, and no field changes them."""
    store.disk_limit, backup = "2Gi", {"to": {"url": "s3://other"}}

    async def verify() -> Result:
        async with scene(store, backup=backup) as found:
            return await found.carry_out(ProofJob(Backup.model_validate(backup), "c", "first"))

    assert asyncio.run(verify()) is Result.DONE
    assert requested_disk(store.objects[f"{SHOP}/pods/demo-proof"]["spec"]) == "2Gi"


def seen(store: ApiInMemory, **spec: Any) -> ObservedMember:
    """The compute, as an operator sees it with this manifest."""

    async def observe() -> ObservedMember:
        async with scene(store, **spec) as found:
            return (await found.observed()).members["demo-1"]

    return asyncio.run(observe())


def test_pod_that_no_node_has_room_for_is_made_again_with_its_cache_alone(store: ApiInMemory) -> None:
    """Once only: a cache that fits nowhere must not make a pod again and again."""
    made(store, compute={}, postgres=LOGICAL)
    why = "0/3 nodes are available: 3 Insufficient ephemeral-storage."
    waits = {"type": "PodScheduled", "status": "False", "message": why, "lastTransitionTime": LONG_AGO}

    def lacks_disk() -> bool:
        store.write(POD, {"metadata": {}, "status": {"phase": "Pending", "conditions": [waits]}})
        return seen(store, compute={}, postgres=LOGICAL).lacks_node_disk

    async def make_again() -> None:
        async with scene(store, compute={}, postgres=LOGICAL) as found:
            await found.observed()
            smaller = replace(found.making("demo-1").manifest, more_disk_bytes=0)
            assert await found.carry_out(EnsureMember(smaller, replaces_waiting_pod=True)) is Result.DONE

    assert (requested_disk(store.objects[POD]["spec"]), lacks_disk()) == ("19Gi", True)
    asyncio.run(make_again())
    assert (requested_disk(store.objects[POD]["spec"]), lacks_disk()) == ("10Gi", False)


ALONE = {"replicas": 0, **CACHE, "resources": {"requests": {"cpu": 1, "memory": "2Gi"}}}


@pytest.mark.parametrize(
    ("changes", "needs_room"),
    [
        ({}, False),
        ({"postgres": {"image": "engine:new", "parameters": {"max_connections": "20"}}}, False),
        ({"compute": {**ALONE, "cache": {"size": "512Mi"}, "resources": {"requests": {"memory": "1Gi"}}}}, False),
        ({"compute": {**ALONE, "cache": {"size": "900Gi"}}}, True),
        ({"compute": {**ALONE, "cache": {"size": "1Gi", "storageClass": "none"}}}, True),
        ({"compute": {**ALONE, "resources": {"limits": {"memory": "900Gi"}}}}, True),
        ({"compute": {**ALONE, "resources": {}, "autoscale": {"cpu": {"min": 64, "max": 96}}}}, True),
        ({"postgres": LOGICAL}, True),
        ({"overlay": {"compute": {"spec": {"nodeSelector": {"pool": "none"}}}}}, True),
    ],
)
def test_next_pod_needs_other_room_if_it_asks_for_more(
    store: ApiInMemory, changes: dict[str, object], needs_room: bool
) -> None:
    """Otherwise it fits where the present one runs."""
    made(store, compute=ALONE)

    assert seen(store, **{"compute": ALONE, **changes}).needs_other_room is needs_room


@pytest.mark.parametrize(
    "resources", [{"requests": {"cpu": "100m"}}, {"requests": {"ephemeral-storage": "2Gi"}}], ids=["cpu", "disk"]
)
def test_overlay_that_requests_less_needs_no_other_room(store: ApiInMemory, resources: object) -> None:
    """Regression: each restart waited for room for a second pod, also that for an upgrade of the operator."""
    overlay = {"compute": {"spec": {"containers": [{"name": "compute", "resources": resources}]}}}
    made(store, compute=ALONE, overlay=overlay)

    assert not seen(store, compute=ALONE, overlay=overlay, postgres={"image": "engine:new"}).needs_other_room


@pytest.mark.parametrize("rewritten", ["mirror.example:5000/cache/engine:1", "mirror.example/engine:1@sha256:0a"])
def test_new_image_needs_no_other_room_if_a_webhook_names_a_mirror(store: ApiInMemory, rewritten: str) -> None:
    """Regression: the pod's image was not the declared one, so the upgrade counted as a change of the overlay."""
    pod, _ = made(store, compute=ALONE, postgres={"image": "example.org/engine:1"})
    pod["containers"][0]["image"] = rewritten

    assert not seen(store, compute=ALONE, postgres={"image": "example.org/engine:2"}).needs_other_room
