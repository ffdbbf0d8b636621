"""The command `reshard`: what it declares, and when it stops waiting."""

import argparse
import asyncio
from typing import cast

import pytest

from control_plane.clusters import demo
from lakebase_operator.api.status import ClusterStatus, Condition, ReshardCause, ReshardRecord, ShardGrant
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.documents import with_status
from lakebase_operator.platform.reshard import NotResharded, ShardsWish, counts_to_declare
from lakebase_operator.plugin.lakebase import Lakebase
from lakebase_operator.plugin.reshard import reshard
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory, served

WISH = ShardsWish(count=2, generation=5, deadline=100.0)
SHARDS = tuple(ShardGrant(shard=n, begin=n, end=n + 1, generation=1) for n in range(2))
SEEN = ClusterStatus(observed_generation=5, declared_shards=2, shards=SHARDS[:1])
FAILED = ReshardRecord(
    cause=ReshardCause.DECLARED,
    from_shards=1,
    to_shards=2,
    problem="no node",
    generation=5,
    milliseconds=1,
    finished_ms=1,
)


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({}, ""),
        ({"shards": SHARDS}, "2 page servers serve"),
        ({"shards": SHARDS, "observed_generation": 4}, ""),
        ({"last_resharding": FAILED.model_copy(update={"generation": 3})}, ""),
    ],
)
def test_the_command_waits_for_the_status_of_its_own_manifest(changes: dict[str, object], text: str) -> None:
    """An earlier success or failure says nothing about this wish."""
    assert WISH.confirmation(SEEN.model_copy(update=changes), 0.0) == text


@pytest.mark.parametrize(
    ("changes", "now", "text"),
    [
        ({"last_resharding": FAILED}, 0.0, "given up: no node"),
        ({"declared_shards": 3}, 0.0, "3 page servers were declared meanwhile"),
        ({"declared_shards": 0}, 0.0, "this operator cannot change page servers"),
        ({"refused_generation": 5}, 0.0, "the manifest has a mistake"),
        ({"conditions": (Condition(type="Paused", status="True", reason="Declared"),)}, 0.0, "is paused"),
        ({"waiting": ("for a node",)}, 101.0, "not done in time, but still declared: for a node"),
    ],
)
def test_the_command_says_why_waiting_would_not_help(changes: dict[str, object], now: float, text: str) -> None:
    """Otherwise it would be silent for an hour."""
    with pytest.raises(NotResharded, match=text):
        WISH.confirmation(SEEN.model_copy(update=changes), now)


def test_an_ignored_number_is_declared_again_and_autoscale_is_refused() -> None:
    """Writing the number that the manifest already has would change nothing, and `autoscale` would ignore any."""
    declared = demo().spec.page_servers
    ignored = SEEN.model_copy(update={"ignores_declared_shards": True})

    assert (counts_to_declare(declared, SEEN, 2), counts_to_declare(declared, ignored, 2)) == ([2], [1, 2])
    with pytest.raises(NotResharded, match="autoscale chooses the number"):
        counts_to_declare(demo(pageServers={"autoscale": {"max": 4}}).spec.page_servers, SEEN, 2)


def test_the_plugin_changes_only_the_number_of_shards(capsys: pytest.CaptureFixture[str]) -> None:
    """The other settings of the page servers stay."""
    store, path = ApiInMemory(), "/apis/lakebase.dev/v1alpha1/namespaces/shop/lakebaseclusters/demo"
    written: Object = {
        "apiVersion": "lakebase.dev/v1alpha1",
        "kind": "LakebaseCluster",
        "metadata": {"name": "demo", "namespace": "shop", "generation": 5},
        "spec": {"objectStorage": {"url": "s3://bucket/demo"}, "pageServers": {"cache": {"size": "1Gi"}}},
    }
    store.write(path, with_status(written, SEEN.model_copy(update={"shards": SHARDS, "observed_generation": 9})))

    async def run() -> int:
        async with served(store.answer) as access:
            api = Api(access)
            try:
                return await reshard(Lakebase(api, "shop", "demo"), argparse.Namespace(count=2, timeout=10))
            finally:
                await api.close()

    assert asyncio.run(run()) == 0
    assert cast("Object", store.objects[path]["spec"])["pageServers"] == {"cache": {"size": "1Gi"}, "shards": 2}
    assert capsys.readouterr().out == "2 page servers serve\n"
