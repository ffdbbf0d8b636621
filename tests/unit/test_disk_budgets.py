"""What a compute's pod requests for its disk, against an in-memory API server."""

import asyncio
import tomllib
from pathlib import Path
from typing import Any

import pytest

from lakebase_operator.plan.model import Result
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import SHOP, certified, first_objects, scene

_MIB = 1 << 20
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
    return store.objects[f"{SHOP}/pods/demo-1"]["spec"], budgets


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


def test_pod_requests_only_its_cache_under_a_smaller_limit(store: ApiInMemory) -> None:
    """A manifest that a LimitRange has admitted so far must still get its computes."""
    store.disk_limit = "2Gi"

    pod, _ = made(store, compute=CACHE)

    assert pod["containers"][0]["resources"]["requests"]["ephemeral-storage"] == "1Gi"
    assert "limits.ephemeral-storage" in str(pod["containers"][0]["env"])
