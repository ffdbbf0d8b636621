"""A page server or a safekeeper whose changed pod no node takes gets its former one back. The API server is in memory."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, cast

import pytest

from lakebase_operator.api.status import Identity, ShardGrant
from lakebase_operator.plan.model import EnsureMember, ObservedMember, Result
from lakebase_operator.platform.kubernetes.custom_resources import read_manifest
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import NODES
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.pageserver import page_server
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import LONG_AGO, SAFEKEEPER, SHOP, Scene, certified, scene

FULL = "1 Insufficient memory, 2 node(s) didn't match PersistentVolume's node affinity."
SMALL, HUGE = ({"resources": {"requests": {"memory": it}}} for it in ("1Gi", "900Gi"))


@pytest.fixture(autouse=True)
def certificates(store: ApiInMemory) -> None:
    """The members have theirs."""
    for name in ("demo-sk-0", "demo-ps-0"):
        certified(store, name)


class Storage:
    """One member under an operator, with the test as its scheduler."""

    def __init__(self, store: ApiInMemory, operator: Scene, field: str) -> None:
        """field: `safekeepers` or `pageServers`."""
        self._store, self._operator, self._field = store, operator, field
        self._path = f"{SHOP}/pods/{self.manifest.name}"

    @property
    def manifest(self) -> Manifest:
        """What the plan would start."""
        if self._field == "safekeepers":
            return SAFEKEEPER
        shard = ShardGrant(shard=0, begin=0, end=1 << 32, generation=1)
        cluster = read_manifest(self._operator.found)
        return page_server(cluster, Identity(cluster="c", branch="b"), shard, (), PodSite("s3://bucket"))

    def declare(self, **values: object) -> None:
        """Replaces the role's part of the manifest."""
        found = self._operator.found
        self._operator.found = {**found, "spec": {**cast("Object", found["spec"]), self._field: values}}

    async def start(self, mark: str = "", *, unplaced: str = "") -> ObservedMember:
        """Replaces the pod. It gets a node, or with `unplaced` has long had none."""
        await self._operator.observed()
        if self._path in self._store.objects:
            self._operator.gone.clear()
            self._store.remove(self._path)
            await asyncio.wait_for(self._operator.gone.wait(), 10)
        manifest = replace(self.manifest, revision=self.manifest.revision + mark)
        assert await self._operator.carry_out(EnsureMember(manifest)) is Result.DONE
        waits = {"type": "PodScheduled", "status": "False", "message": unplaced, "lastTransitionTime": LONG_AGO}
        placed = {"spec": {**cast("Object", self._store.objects[self._path]["spec"]), "nodeName": "worker"}}
        changes: Object = {"metadata": {}, **({"status": {"conditions": [waits]}} if unplaced else placed)}
        self._operator.platform.parts.writer.objects.put(self._store.write(self._path, changes))
        return (await self._operator.observed()).members[manifest.name]

    @property
    def requests(self) -> dict[str, str]:
        """What the present pod requests."""
        pod: Any = self._store.objects[self._path]
        return pod["spec"]["containers"][0]["resources"]["requests"]


@pytest.mark.parametrize("field", ["pageServers", "safekeepers"])
@pytest.mark.long
def test_former_pod_comes_back_and_stays_until_a_restart_is_asked_for(store: ApiInMemory, field: str) -> None:
    """Regression: the member stayed away until the change was taken back."""

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, field)
            member.declare(**SMALL)
            await member.start()
            member.declare(**HUGE)
            waiting = await member.start(unplaced=FULL)
            assert (waiting.gives_way, bool(waiting.disk), member.requests["memory"]) == (True, True, "900Gi")

            for _ in ("in place of the waiting pod", "after a drain"):
                former = await member.start()
                assert (former.former_pod, former.gives_way, member.requests["memory"]) == (FULL, False, "1Gi")
            assert former.revision == f"{member.manifest.revision} (other pod)"
            settings = operator.platform.parts.settings
            operator.platform.parts.settings = replace(settings, pods=replace(settings.pods, engine_image="newer"))
            assert not (await operator.observed()).members[former.name].former_pod, "it restarts for the image"
            assert ((await member.start()).former_pod, member.requests["memory"]) == (FULL, "1Gi")
            member.declare(**SMALL)
            taken_back = (await operator.observed()).members[former.name]
            assert (taken_back.former_pod, taken_back.revision) == ("", member.manifest.revision)

            member.declare(**HUGE)
            assert ((await member.start("+restart")).former_pod, member.requests["memory"]) == ("", "900Gi")

    asyncio.run(whole())


@pytest.mark.long
def test_declared_pod_is_tried_once_more_when_a_node_has_joined_late(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: an autoscaler takes four minutes, the pod was taken back after two, and the new node stayed empty."""
    monkeypatch.setattr("lakebase_operator.platform.kubernetes.nodes._LISTED_PER_SECOND", float("inf"))

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, "pageServers")
            member.declare(**SMALL)
            await member.start()
            member.declare(**HUGE)
            reasons: list[str] = []
            for name in ("late", "another"):
                assert (await member.start(unplaced=FULL)).gives_way
                assert (await member.start()).former_pod == FULL
                created = (datetime.now(UTC) + timedelta(minutes=4)).isoformat()
                meta = {"name": name, "labels": NODES, "creationTimestamp": created}
                ready = {"conditions": [{"type": "Ready", "status": "True"}]}
                store.objects[f"/api/v1/nodes/{name}"] = {"kind": "Node", "metadata": meta, "status": ready}
                await operator.nodes.refresh()
                reasons.append((await operator.observed()).members["demo-ps-0"].former_pod)
            assert reasons == ["", FULL]

    asyncio.run(whole())


def test_former_and_declared_pod_take_turns_while_neither_has_a_node(store: ApiInMemory) -> None:
    """The former pod's nodes may be gone for good."""

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, "pageServers")
            member.declare(**SMALL)
            await member.start()
            member.declare(**HUGE)
            for memory in ("900Gi", "1Gi", "900Gi"):
                assert ((await member.start(unplaced=FULL)).gives_way, member.requests["memory"]) == (True, memory)

    asyncio.run(whole())


@pytest.mark.parametrize(("changed", "why"), [(SMALL, FULL), (HUGE, "3 node(s) had volume node affinity conflict")])
def test_pod_waits_on_if_the_change_is_not_what_keeps_it_from_a_node(
    store: ApiInMemory, changed: Object, why: str
) -> None:
    """A safekeeper whose volume alone is in the way is replaced after `replaceAfter`."""

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, "safekeepers")
            member.declare(**SMALL)
            await member.start()
            member.declare(**changed)
            assert not (await member.start(unplaced=why)).gives_way

    asyncio.run(whole())


def test_cache_that_no_node_has_the_disk_for_is_not_requested(store: ApiInMemory) -> None:
    """The waiting pod has no disk, so the plan grants the next generation before the next pod is made."""

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, "pageServers")
            member.declare(cacheOnNode=True, cache={"size": "900Gi"})
            waiting = await member.start(unplaced="3 Insufficient ephemeral-storage.")
            former = await member.start()
            assert (waiting.disk, bool(former.disk), bool(former.former_pod)) == ("", True, True)
            assert member.requests["ephemeral-storage"] == "256Mi"

    asyncio.run(whole())
