"""The defaults that the operator writes into a LakebaseCluster, on an in-memory API server."""

import asyncio
from typing import Any

import pytest

from lakebase_operator import naming
from lakebase_operator.api.size import SIZES, LakebaseSize
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.spec_defaults import RETRY_SECONDS, SpecDefaults
from lakebase_testing.api_in_memory import ApiInMemory, served
from lakebase_testing.operator_family import DEMO

_HEAD = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "LakebaseCluster"}
_NAMED = {"name": "demo", "namespace": "shop"}


def filled(store: ApiInMemory, *rounds: tuple[float, bool]) -> list[Any]:
    """The stored spec after each round. rounds: its time, and whether the API server refuses the write."""

    async def run() -> list[Any]:
        async with served(store.answer) as access:
            defaults, specs = SpecDefaults(api := Api(access)), list[Any]()
            for now, is_refused in rounds:
                store.refused = DEMO if is_refused else ""
                await defaults.fill_in(store.objects[DEMO], now)
                specs.append(store.objects[DEMO]["spec"])
            await api.close()
            return specs

    return asyncio.run(run())


def test_manifest_without_a_size_gets_what_released_crds_filled_in(store: ApiInMemory) -> None:
    """Regression: a script that read or replaced the size of a disk found no such field. Written values stay."""
    spec = {"compute": {"replicas": 0}, "safekeepers": {"storage": {"storageClass": "fast"}}, "pageServers": {}}
    store.write(DEMO, {**_HEAD, "metadata": _NAMED, "spec": spec})

    [found], version = filled(store, (0, False)), store.version
    filled(store, (0, False))

    assert found == {
        "compute": {"replicas": 0, "cache": {"size": "10Gi"}},
        "safekeepers": {"storage": {"storageClass": "fast", "size": "20Gi"}},
        "pageServers": {"cache": {"size": "50Gi"}},
    }
    assert store.version == version


def test_failed_write_is_repeated_after_a_pause(store: ApiInMemory, caplog: pytest.LogCaptureFixture) -> None:
    """Regression: after one slow answer, no autoscaler could read the lakebase until its spec changed."""
    store.write(DEMO, {**_HEAD, "metadata": _NAMED, "spec": {"size": "small"}})

    specs = filled(store, (0, True), (1, False), (RETRY_SECONDS, True), (2 * RETRY_SECONDS, False))

    assert [it.get("compute") for it in specs] == [None, None, None, {"replicas": 1}]
    assert caplog.text.count("were not written") == 1


def test_fields_of_commands_keep_their_owner(store: ApiInMemory) -> None:
    """Otherwise a server-side apply could lift the fence of `kubectl lakebase fence` without a conflict."""
    spec = {"size": "small", "compute": {"replicas": 1}, "fenced": True}
    store.apply(DEMO, naming.MANAGER, {**_HEAD, "metadata": _NAMED, "spec": spec})
    version = store.version

    filled(store, (0, False))

    assert store.version == version


def test_all_sizes_have_the_same_number_of_replicas() -> None:
    """The number is stored, so a later change of the size would not change it."""
    assert len({SIZES[size]["compute"]["replicas"] for size in LakebaseSize}) == 1
