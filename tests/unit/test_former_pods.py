"""A page server or a safekeeper whose changed pod no node takes keeps its former one, or gets it back. The API is in memory."""

import asyncio
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, cast

import pytest

from lakebase_operator.api.quantities import parse_quantity
from lakebase_operator.api.status import Identity, ShardGrant
from lakebase_operator.plan.model import EnsureMember, ObservedMember, Outcome, Result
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

    async def run(self) -> None:
        """Replaces the pod with one whose container runs."""
        await self.start()
        container = {"name": self.manifest.role.value, "state": {"running": {"startedAt": LONG_AGO}}}
        self.report(self._path, {"phase": "Running", "containerStatuses": [container]})

    def report(self, path: str, status: Object) -> None:
        """Sets the status of a pod."""
        self._operator.platform.parts.writer.objects.put(self._store.write(path, {"metadata": {}, "status": status}))

    async def restart(self, mark: str = "") -> Outcome:
        """Carries out the step that the plan repeats until the member has stopped."""
        member = (await self._operator.observed()).members[self.manifest.name]
        manifest = replace(self.manifest, revision=self.manifest.revision + mark)
        return await self._operator.outcome(EnsureMember(manifest, member.instance, restarts=True))

    def schedule(self, trial: str, why_not: str = "", since: str = "") -> None:
        """Gives a trial pod a node, or says why it has none."""
        path = f"{self._path}-trial-{trial}"
        if not why_not:
            cast("Object", self._store.objects[path]["spec"])["nodeName"] = "worker"
        waits = {"type": "PodScheduled", "status": "False", "message": why_not, "lastTransitionTime": since or None}
        self.report(path, {"conditions": [waits] if why_not else []})

    @property
    def trials(self) -> dict[str, Any]:
        """The specs of the member's trial pods, by the ends of their names."""
        prefix, objects = f"{self._path}-trial-", self._store.objects
        return {at.removeprefix(prefix): it["spec"] for at, it in objects.items() if at.startswith(prefix)}

    @property
    def is_stopped(self) -> bool:
        """Whether the member's pod is being deleted."""
        return "deletionTimestamp" in cast("Object", self._store.objects[self._path]["metadata"])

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


@pytest.mark.parametrize("field", ["pageServers", "safekeepers"])
@pytest.mark.long
def test_running_member_is_not_stopped_for_a_pod_that_fits_nowhere(store: ApiInMemory, field: str) -> None:
    """Regression: it was stopped first, and reads waited for two minutes until the former pod came back."""

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, field)
            member.declare(**SMALL)
            await member.run()
            member.declare(**HUGE)
            await member.restart()
            assert (member.is_stopped, [*member.trials]) == (False, ["here"])
            member.schedule("here", FULL)
            await member.restart()
            here, anywhere = member.trials.values()
            asked = [it["containers"][0]["resources"]["requests"]["memory"] for it in (here, anywhere)]
            assert [*map(parse_quantity, asked)] == [899 << 30, 900 << 30]
            assert ("'In', 'values': ['worker']" in str(here), "worker" in str(anywhere)) == (True, False)
            assert ("persistentVolumeClaim" in str(anywhere)) == (field == "safekeepers")

            member.schedule("anywhere", FULL)
            assert f"keeps its pod, since no node takes the next one: {FULL}" in (await member.restart()).message
            member.schedule("anywhere", FULL, LONG_AGO)
            await member.restart()

            kept = (await operator.observed()).members[member.manifest.name]
            assert (kept.former_pod, member.is_stopped, member.trials) == (FULL, False, {})
            await member.restart("+restart")
            await operator.observed()
            assert (member.is_stopped, [*member.trials]) == (False, ["here"])
            member.declare(**SMALL)
            await operator.observed()
            assert (member.is_stopped, member.trials) == (False, {})

    asyncio.run(whole())


@pytest.mark.parametrize(
    "verdicts",
    [
        pytest.param({"here": ""}, id="in place of the present pod"),
        pytest.param({"here": FULL, "anywhere": ""}, id="on another node"),
        pytest.param({"here": FULL, "anywhere": "3 node(s) had volume node affinity conflict"}, id="with a new volume"),
    ],
)
def test_member_is_stopped_once_its_next_pod_fits(store: ApiInMemory, verdicts: dict[str, str]) -> None:
    """The trial pods go first: they hold the room that the next pod needs."""

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, "safekeepers")
            await member.run()
            member.declare(**HUGE)
            for trial, why_not in verdicts.items():
                await member.restart()
                assert not member.is_stopped
                member.schedule(trial, why_not, LONG_AGO)
            assert (await member.restart()).result is Result.DONE
            assert (member.is_stopped, member.trials) == (True, {})

    asyncio.run(whole())


def test_trial_pod_is_not_kept_away_by_the_pod_that_it_stands_in_for(store: ApiInMemory) -> None:
    """With one member on each node, no trial would ever pass. Nor may a higher class preempt the members."""
    term = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"team": "shop"}}}
    apart = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    overlay = {"metadata": {"labels": {"team": "shop"}}, "spec": {"affinity": apart, "priorityClassName": "high"}}

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, "safekeepers")
            await member.run()
            spec = cast("Object", operator.found["spec"]) | {"overlay": {"safekeepers": overlay}}
            operator.found = {**operator.found, "spec": spec}
            await member.restart()
            trial = member.trials["here"]
            [rule] = trial["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            others = {"key": "lakebase.dev/member", "operator": "NotIn", "values": ["demo-sk-0"]}
            assert (rule["labelSelector"]["matchExpressions"], trial.get("priorityClassName")) == ([others], None)
            assert "team" not in str(store.objects[f"{SHOP}/pods/demo-sk-0-trial-here"]["metadata"])

    asyncio.run(whole())


def test_smaller_pod_needs_no_trial(store: ApiInMemory) -> None:
    """It fits where the present one runs."""

    async def whole() -> None:
        async with scene(store) as operator:
            member = Storage(store, operator, "pageServers")
            member.declare(**HUGE)
            await member.run()
            member.declare(**SMALL)
            await member.restart()
            assert (member.is_stopped, member.trials) == (True, {})

    asyncio.run(whole())


@pytest.mark.parametrize(
    ("reasons", "is_pulling"),
    [
        (["FailedAttachVolume", "Pulling"], True),
        (["FailedMount"], False),
        (["Pulling", "Pulled", "FailedMount"], False),
    ],
)
def test_slow_pull_costs_no_page_server_its_volume(store: ApiInMemory, reasons: list[str], is_pulling: bool) -> None:
    """Regression: before 1.36, a kubelet sets `PodReadyToStartContainers` only after the pull, as if a mount hung."""

    async def whole() -> None:
        async with scene(store) as operator:
            member, path = (Storage(store, operator, "pageServers"), f"{SHOP}/pods/demo-ps-0")
            await member.start()
            on_node: Object = {"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "worker"}}}
            operator.platform.parts.writer.objects.put(store.write(f"{SHOP}/persistentvolumeclaims/demo-ps-0", on_node))
            about = {"uid": cast("Object", store.objects[path]["metadata"])["uid"]}
            for second, reason in enumerate(reasons):
                event = {"involvedObject": about, "reason": reason, "lastTimestamp": f"2026-01-01T12:00:0{second}Z"}
                store.write(f"{SHOP}/events/{reason}", {"metadata": {}, **event})
            condition = {"type": "PodReadyToStartContainers", "status": "False", "lastTransitionTime": LONG_AGO}
            container = {"name": "pageserver", "state": {"waiting": {"reason": "ContainerCreating"}}}
            member.report(path, {"phase": "Pending", "conditions": [condition], "containerStatuses": [container]})

            found = (await operator.observed()).members["demo-ps-0"]
            assert (bool(found.disk), "volumes" in found.start_problem) == (is_pulling, not is_pulling)

    asyncio.run(whole())
