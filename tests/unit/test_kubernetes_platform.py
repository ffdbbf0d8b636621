"""The Kubernetes platform's observations and steps that take more than one request, against an in-memory API server."""

import asyncio
import uuid
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from typing import cast

import pytest
import yaml
from aiohttp import web

from lakebase_operator import naming
from lakebase_operator.api.status import (
    ClusterStatus,
    Configuration,
    ConfigurationMember,
    Identity,
    SafekeeperGrant,
    ShardGrant,
)
from lakebase_operator.plan.model import (
    DeclareDatabase,
    Endpoints,
    EnsureMember,
    PointEndpoints,
    RemoveMember,
    Result,
    WriteStatus,
)
from lakebase_operator.plan.planner import plan
from lakebase_operator.platform.kubernetes.custom_resources import AcceptedManifest, read_manifest
from lakebase_operator.platform.kubernetes.watch_cache import annotations, labels
from lakebase_operator.platform.kubernetes.watch_cache import metadata as metadata_of
from lakebase_operator.resources.kubernetes.meta import Object, Owner, hashed, metadata
from lakebase_operator.resources.kubernetes.network_policy import policies
from lakebase_operator.resources.kubernetes.removal import read_remains
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.pageserver import page_server
from lakebase_operator.resources.shipper import shipper
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import (
    LONG_AGO,
    NOTE,
    OWNER,
    SAFEKEEPER,
    SHOP,
    STATUS,
    certified,
    scene,
)


def test_an_upgrade_adds_nodes_to_endpoints(store: ApiInMemory) -> None:
    """Without node names, a load balancer with `externalTrafficPolicy: Local` reaches no pod."""
    led = Endpoints("demo-0", ("demo-0",))

    async def whole() -> None:
        async with scene(store) as found:
            assert await found.carry_out(PointEndpoints(led)) is Result.DONE
            assert await found.endpoints() == led
        slices = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices"
        [endpoint] = cast("list[Object]", store.objects[f"{slices}/demo-rw"]["endpoints"])
        assert endpoint.pop("nodeName") == "worker"
        async with scene(store) as found:
            assert await found.endpoints() == Endpoints("demo-0", ("demo-0",), is_stale=True)

    asyncio.run(whole())


def test_lost_service_makes_endpoints_stale_but_keeps_their_targets(store: ApiInMemory) -> None:
    """While `demo-r` is recreated, the read-write endpoint still works, and the conditions must keep saying so."""
    led = Endpoints("demo-0", ("demo-0",))

    async def whole() -> None:
        async with scene(store) as found:
            assert await found.carry_out(PointEndpoints(led)) is Result.DONE
            assert await found.endpoints() == led
        del store.objects[f"{SHOP}/services/demo-r"]
        async with scene(store) as found:
            assert await found.endpoints() == Endpoints("demo-0", ("demo-0",), is_stale=True)

    asyncio.run(whole())


def test_existing_service_changes_its_type_when_the_manifest_does(store: ApiInMemory) -> None:
    """Regression: the new type was applied only at the next failover, while the status reported no problem."""
    led, service = Endpoints("demo-0", ("demo-0",)), f"{SHOP}/services/demo-rw"

    async def whole() -> None:
        async with scene(store) as found:
            assert await found.carry_out(PointEndpoints(led)) is Result.DONE
        async with scene(store, services={"rw": {"type": "LoadBalancer"}}) as found:
            assert (await found.endpoints()).is_stale
            assert await found.carry_out(PointEndpoints(led)) is Result.DONE
            assert await found.endpoints() == led
        assert cast("dict[str, str]", store.objects[service]["spec"])["type"] == "LoadBalancer"

    asyncio.run(whole())


def test_removed_labels_are_restored(store: ApiInMemory) -> None:
    """Watches select by label, so an unlabelled object would have to be fetched in every round."""

    async def whole() -> None:
        async with scene(store) as found:
            await found.carry_out(PointEndpoints(Endpoints()))
        store.write(f"{SHOP}/services/demo-rw", {"metadata": {"labels": {}}})
        async with scene(store) as found:
            await found.carry_out(PointEndpoints(Endpoints()))
        assert labels(store.objects[f"{SHOP}/services/demo-rw"])[naming.LABEL_MANAGER] == naming.MANAGER

    asyncio.run(whole())


@pytest.mark.parametrize(("granted", "is_kept"), [(3, True), (5, False)])
def test_page_server_volume_is_deleted_only_for_a_newer_generation(
    store: ApiInMemory, granted: int, is_kept: bool
) -> None:
    """An operator that was frozen may act on an old grant, after another operator has given the shard a newer generation."""
    notes = {naming.ANNOTATION_MADE_FOR: '{"generation": "4"}'}
    meta = metadata(OWNER, "demo-ps-0", role="pageserver", member="demo-ps-0", annotations=notes)
    store.write(f"{SHOP}/pods/demo-ps-0", {"kind": "Pod", "metadata": meta, "status": {"phase": "Running"}})
    store.write(f"{SHOP}/persistentvolumeclaims/demo-ps-0", {"kind": "PersistentVolumeClaim", "metadata": meta})

    async def whole() -> None:
        async with scene(store) as found:
            cluster, identity = read_manifest(found.found), Identity(cluster="c", branch="b")
            shard = ShardGrant(shard=0, begin=0, end=1 << 32, generation=granted)
            manifest = page_server(cluster, identity, shard, (), PodSite("s3://bucket"))
            step = EnsureMember(manifest, restarts=True, abandons_generation=granted - 1)
            assert await found.carry_out(step) is Result.DONE
        assert (f"{SHOP}/persistentvolumeclaims/demo-ps-0" in store.objects) is is_kept

    asyncio.run(whole())


def test_replacement_page_server_avoids_the_old_node(store: ApiInMemory) -> None:
    """Kubernetes needs most of a minute to notice a dead node. Regression: it scheduled the replacement onto that node."""
    notes = {naming.ANNOTATION_MADE_FOR: '{"generation": "4"}'}
    meta = metadata(OWNER, "demo-ps-0", role="pageserver", member="demo-ps-0", annotations=notes)
    pod, disk = f"{SHOP}/pods/demo-ps-0", f"{SHOP}/persistentvolumeclaims/demo-ps-0"
    spec = {"nodeName": "node-3"}
    old = store.write(pod, {"kind": "Pod", "metadata": meta, "spec": spec, "status": {"phase": "Running"}})
    claim = store.write(disk, {"kind": "PersistentVolumeClaim", "metadata": meta})
    certified(store, "demo-ps-0")

    async def whole() -> None:
        async with scene(store) as found:
            await found.endpoints()
            cluster, identity = read_manifest(found.found), Identity(cluster="c", branch="b")
            shard = ShardGrant(shard=0, begin=0, end=1 << 32, generation=5)
            manifest = page_server(cluster, identity, shard, (), PodSite("s3://bucket"))
            step = EnsureMember(manifest, restarts=True, abandons_generation=4)
            assert await found.carry_out(step) is Result.DONE
            assert pod not in store.objects
            for path, gone in ((disk, claim), (pod, old)):
                # Deliver the deletion to the operator's watch.
                found.gone.clear()
                store.objects[path] = gone
                store.remove(path)
                await asyncio.wait_for(found.gone.wait(), 10)
            assert await found.carry_out(step) is Result.DONE

    asyncio.run(whole())
    made = yaml.safe_dump(store.objects[pod])
    assert "operator: NotIn\n            values:\n            - node-3" in made


def test_silent_shipper_loses_only_its_pod_and_the_next_avoids_its_node(store: ApiInMemory) -> None:
    """The step may be repeated before the plan sees that the pod is gone."""
    meta = metadata(OWNER, "demo-shipper", role="shipper", member="demo-shipper")
    pod, service = f"{SHOP}/pods/demo-shipper", f"{SHOP}/services/demo-shipper"
    old = store.write(pod, {"kind": "Pod", "metadata": meta, "spec": {"nodeName": "node-3"}, "status": {}})
    store.write(service, {"kind": "Service", "metadata": meta})
    certified(store, "demo-shipper")

    async def whole() -> None:
        async with scene(store, backup={"to": {"url": "s3://west"}, "stream": True}) as found:
            await found.endpoints()
            removal = RemoveMember("demo-shipper", volume=False, at_once=True)
            assert await found.carry_out(removal) is Result.DONE
            found.gone.clear()
            store.objects[pod] = old
            store.remove(pod)
            await asyncio.wait_for(found.gone.wait(), 10)
            assert await found.carry_out(removal) is Result.DONE
            assert service in store.objects
            bucket, identity = read_manifest(found.found).spec.object_storage, Identity(cluster="c", branch="b")
            manifest = shipper("demo", bucket, identity, (), PodSite("s3://bucket"))
            assert await found.carry_out(EnsureMember(manifest)) is Result.DONE

    asyncio.run(whole())
    assert "operator: NotIn\n            values:\n            - node-3" in yaml.safe_dump(store.objects[pod])


class Behind(ApiInMemory):
    """An API server whose clock is ten minutes behind the operator's."""

    def now(self) -> datetime:
        """Returns the API server's time."""
        return datetime.now(UTC) - timedelta(minutes=10)

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handles one request."""
        response = await super().answer(request)
        response.headers["Date"] = format_datetime(self.now(), usegmt=True)
        return response


def test_page_server_keeps_its_cache_when_the_operators_clock_is_ahead(store: ApiInMemory) -> None:
    """Regression: a briefly pending pod looked stranded for minutes, so the page server was restarted on an empty volume."""
    behind = Behind()
    behind.objects = store.objects
    meta, now = metadata(OWNER, "demo-ps-0", role="pageserver", member="demo-ps-0"), behind.now().isoformat()
    unscheduled = {"type": "PodScheduled", "status": "False", "lastTransitionTime": now}
    pod: Object = {
        "kind": "Pod",
        "metadata": meta | {"creationTimestamp": now},
        "status": {"conditions": [unscheduled]},
    }
    behind.write(f"{SHOP}/pods/demo-ps-0", pod)
    placed = meta | {"annotations": {"volume.kubernetes.io/selected-node": "node-1"}}
    disk: Object = {"kind": "PersistentVolumeClaim", "metadata": placed}
    claim = behind.write(f"{SHOP}/persistentvolumeclaims/demo-ps-0", disk)

    async def whole() -> None:
        async with scene(behind) as found:
            assert (await found.observed()).members["demo-ps-0"].disk == metadata_of(claim)["uid"]

    asyncio.run(whole())


def test_exited_compute_is_replaced_although_a_sidecar_still_runs(store: ApiInMemory) -> None:
    """An injected sidecar keeps the pod running, which would leave the lakebase one compute short."""
    state = {"terminated": {"exitCode": 1, "finishedAt": "2026-01-01T12:00:00Z"}}
    containers = [{"name": "compute", "state": state}, {"name": "proxy", "state": {"running": {"startedAt": LONG_AGO}}}]
    status = {"phase": "Running", "containerStatuses": containers}
    before = metadata_of(store.write(f"{SHOP}/pods/demo-0", {"metadata": {}, "status": status}))
    certified(store, "demo-0")

    async def whole() -> None:
        async with scene(store) as found:
            await found.endpoints()
            assert await found.carry_out(found.making("demo-0")) is Result.DONE

    asyncio.run(whole())
    assert metadata_of(store.objects[f"{SHOP}/pods/demo-0"])["uid"] != before["uid"]


def test_quick_exits_of_a_compute_are_counted_across_pods(store: ApiInMemory) -> None:
    """The count must survive the gap between the removal of one pod and the creation of the next.

    Regression: the count was lost, so the compute restarted forever without back-off while the lakebase reported no
    problem.
    """
    end = {"exitCode": 1, "startedAt": LONG_AGO, "finishedAt": LONG_AGO}
    status = {"phase": "Running", "containerStatuses": [{"name": "compute", "state": {"terminated": end}}]}
    certified(store, "demo-0")

    async def whole() -> None:
        for count in (1, 2, 3):
            store.write(f"{SHOP}/pods/demo-0", {"metadata": {}, "status": status})
            async with scene(store) as found:
                assert (await found.observed()).members["demo-0"].quick_ends == count
                if count == 3:
                    # A user deletes the pod.
                    store.remove(f"{SHOP}/pods/demo-0")
                    await asyncio.wait_for(found.gone.wait(), 10)
                    assert (await found.observed()).members["demo-0"].quick_ends == count
                assert await found.carry_out(found.making("demo-0")) is Result.DONE
            assert annotations(store.objects[f"{SHOP}/pods/demo-0"])[naming.ANNOTATION_QUICK_ENDS] == str(count)

    asyncio.run(whole())


def test_a_compute_that_has_no_pod_yet_is_not_lost(store: ApiInMemory) -> None:
    """Regression: a compute whose pod was refused or slow counted as lost, so replicas were replaced endlessly under
    new names.
    """
    certified(store, "demo-3")

    async def whole() -> None:
        async with scene(store) as found:
            store.refused = f"{SHOP}/pods"
            await found.endpoints()
            assert await found.carry_out(found.making("demo-3")) is Result.REFUSED
            member = (await found.observed()).members["demo-3"]
            assert (member.lost, member.sighted, member.running, member.instance) == (False, True, False, "")

            store.refused = ""
            assert await found.carry_out(found.making("demo-3")) is Result.DONE
            assert (await found.observed()).members["demo-3"].instance
        del store.objects[f"{SHOP}/pods/demo-3"]
        async with scene(store) as found:
            assert (await found.observed()).members["demo-3"].lost

    asyncio.run(whole())


def test_compute_with_an_unconfirmed_pod_is_lost_when_that_pod_vanishes(store: ApiInMemory) -> None:
    """The pod existed and may still run. If the compute counted as never started, failover would not wait for its readers."""
    certified(store, "demo-3")

    async def whole() -> None:
        async with scene(store) as found:
            await found.endpoints()
            store.refused = f"{SHOP}/pods"
            assert await found.carry_out(found.making("demo-3")) is not Result.DONE
            pod = metadata(OWNER, "demo-3", role="compute", member="demo-3")
            store.write(f"{SHOP}/pods/demo-3", {"kind": "Pod", "metadata": pod, "status": {}})
            assert (await found.observed()).members["demo-3"].running

            store.remove(f"{SHOP}/pods/demo-3")
            await asyncio.wait_for(found.gone.wait(), 10)
            assert (await found.observed()).members["demo-3"].lost

    asyncio.run(whole())


@pytest.mark.parametrize("reason", ["Error", "ContainerStatusUnknown"])
def test_evicted_safekeeper_restarts_on_its_volume(store: ApiInMemory, reason: str) -> None:
    """The kubelet never restarts a failed pod.

    Regression: two evictions stopped all commits until the pods were deleted by hand.
    """
    certified(store, "demo-sk-0")

    async def whole() -> None:
        async with scene(store) as found:
            await found.endpoints()
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
            assert (await found.observed()).members["demo-sk-0"].digest == SAFEKEEPER.digest
        end = {"exitCode": 137, "reason": reason, "startedAt": LONG_AGO, "finishedAt": "2026-01-01T13:00:00Z"}
        container = {"name": "safekeeper", "restartCount": 0, "state": {"terminated": end}}
        status = {"phase": "Failed", "reason": "Evicted", "containerStatuses": [container]}
        disk = metadata_of(store.objects[f"{SHOP}/persistentvolumeclaims/demo-sk-0"])["uid"]
        evicted = store.write(f"{SHOP}/pods/demo-sk-0", {"metadata": {"creationTimestamp": LONG_AGO}, "status": status})
        async with scene(store) as found:
            member = (await found.observed()).members["demo-sk-0"]
            assert (member.digest, member.running) == ("", False)
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
        assert metadata_of(store.objects[f"{SHOP}/pods/demo-sk-0"])["uid"] != metadata_of(evicted)["uid"]
        assert metadata_of(store.objects[f"{SHOP}/persistentvolumeclaims/demo-sk-0"])["uid"] == disk

    asyncio.run(whole())


def test_unreadable_renew_after_annotation_makes_the_authority_due(store: ApiInMemory) -> None:
    """Users set `lakebase.dev/renew-after` by hand. Regression: a word in place of 0 stopped all planning."""
    path = f"{SHOP}/secrets/demo-ca"
    noted = metadata_of(store.objects[path]) | {"annotations": {naming.ANNOTATION_RENEW: "now"}}
    store.write(path, {"metadata": noted})

    async def whole() -> int | None:
        async with scene(store) as found:
            return (await found.observed()).certificates.authority

    assert asyncio.run(whole()) == 0


def test_members_on_a_cordoned_node_are_marked(store: ApiInMemory) -> None:
    """A primary on a cordoned node hands over before the node is drained."""
    for node, spec in (("a", {"unschedulable": True}), ("b", {})):
        store.write(f"/api/v1/nodes/{node}", {"kind": "Node", "metadata": {"name": node}, "spec": spec})

    async def whole() -> None:
        for node, is_cordoned in (("a", True), ("b", False)):
            store.write(f"{SHOP}/pods/demo-0", {"metadata": {}, "spec": {"nodeName": node}})
            async with scene(store) as found:
                assert (await found.observed()).members["demo-0"].cordoned is is_cordoned

    asyncio.run(whole())


CREATING: Object = {"waiting": {"reason": "ContainerCreating"}}


def starting_page_server(store: ApiInMemory, node: str, state: Object | None, age_seconds: int, **meta: str) -> None:
    """Writes a page server's pod with this container state, and its claim, for which node `a` is selected."""
    created = (datetime.now(UTC) - timedelta(seconds=age_seconds)).isoformat()
    own = metadata(OWNER, "demo-ps-0", role="pageserver", member="demo-ps-0")
    prepared = {"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": created}
    reported = {"conditions": [prepared], "containerStatuses": [{"name": "pageserver", "state": state}]}
    pod: Object = {
        "kind": "Pod",
        "metadata": own | {"creationTimestamp": created} | meta,
        "spec": {"nodeName": node} if node else {},
        "status": {"phase": "Pending", **(reported if state else {})},
    }
    store.write(f"{SHOP}/pods/demo-ps-0", pod)
    placed = own | {"annotations": {"volume.kubernetes.io/selected-node": "a"}}
    store.write(f"{SHOP}/persistentvolumeclaims/demo-ps-0", {"kind": "PersistentVolumeClaim", "metadata": placed})


@pytest.mark.parametrize(
    ("node", "state", "age_seconds", "has_disk"),
    [
        # The volume is never provisioned, so the pod gets no node.
        ("", None, 60, False),
        ("a", None, 60, False),
        ("a", CREATING, 60, False),
        ("a", {"terminated": {"exitCode": 1}}, 60, False),
        # The node may have come back since the last poll.
        ("a", CREATING, 1, True),
        # Only the kubelet may be away. The planner replaces a running page server if it is silent.
        ("a", {"running": {"startedAt": LONG_AGO}}, 60, True),
        # A slow image pull, with a network volume that was provisioned for the dead node.
        ("b", CREATING, 3600, True),
    ],
)
def test_page_server_that_waits_for_a_dead_node_loses_its_disk(
    store: ApiInMemory, node: str, state: Object | None, age_seconds: int, has_disk: bool
) -> None:
    """Regression: an heir on a node that had just died moved after five minutes, or never if its container was being created."""
    for name, ready in (("a", "Unknown"), ("b", "True")):
        status = {"conditions": [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": ready}]}
        store.write(f"/api/v1/nodes/{name}", {"kind": "Node", "metadata": {"name": name}, "status": status})
    starting_page_server(store, node, state, age_seconds)

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            await found.nodes.refresh()
            assert bool((await found.observed()).members["demo-ps-0"].disk) is has_disk

    asyncio.run(whole())


@pytest.mark.parametrize(("overdue_seconds", "has_disk"), [(30, False), (-30, True)])
def test_page_server_leaves_a_dead_node_after_its_eviction_if_nodes_are_unknown(
    store: ApiInMemory, overdue_seconds: int, has_disk: bool
) -> None:
    """An operator restricted to namespaces sees no nodes. Regression: the evicted pod stayed `Terminating` for ever."""
    deadline = datetime.now(UTC) - timedelta(seconds=overdue_seconds)
    starting_page_server(store, "a", CREATING, 400, deletionTimestamp=deadline.isoformat())

    async def whole() -> None:
        async with scene(store) as found:
            assert bool((await found.observed()).members["demo-ps-0"].disk) is has_disk

    asyncio.run(whole())


def test_unbound_claim_is_reported_with_its_storage_class(store: ApiInMemory) -> None:
    """If the storage class does not exist, the scheduler says only that a claim is unbound."""
    meta = metadata(OWNER, "demo-sk-0", role="safekeeper", member="demo-sk-0")
    said = "0/4 nodes are available: pod has unbound immediate PersistentVolumeClaims."
    unscheduled = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": said}
    status = {"phase": "Pending", "conditions": [{**unscheduled, "lastTransitionTime": LONG_AGO}]}
    store.write(f"{SHOP}/pods/demo-sk-0", {"kind": "Pod", "metadata": meta, "status": status})
    claim: Object = {"kind": "PersistentVolumeClaim", "metadata": meta, "spec": {"storageClassName": "fats"}}
    store.write(f"{SHOP}/persistentvolumeclaims/demo-sk-0", claim)

    async def whole() -> None:
        async with scene(store) as found:
            trouble = (await found.observed()).members["demo-sk-0"].start_problem
            assert trouble == f"Unschedulable: {said} (storage class fats)"

    asyncio.run(whole())


def test_claim_stuck_in_deletion_is_reported(store: ApiInMemory) -> None:
    """Regression: the member waited forever for a new volume, and the status did not say why."""
    meta = metadata(OWNER, "demo-sk-0", role="safekeeper", member="demo-sk-0") | {"deletionTimestamp": LONG_AGO}
    claim: Object = {"kind": "PersistentVolumeClaim", "metadata": meta, "spec": {}}
    store.write(f"{SHOP}/persistentvolumeclaims/demo-sk-0", claim)

    async def whole() -> str:
        async with scene(store) as found:
            return (await found.observed()).members["demo-sk-0"].start_problem

    assert "`kubectl describe pvc demo-sk-0 -n shop` names both" in asyncio.run(whole())


def test_unbound_claim_is_recreated_after_its_deletion(store: ApiInMemory) -> None:
    """A user corrects the storage class and deletes the old claim. Regression: the pending pod waited for that claim forever."""
    certified(store, "demo-sk-0")
    claim = f"{SHOP}/persistentvolumeclaims/demo-sk-0"

    async def whole() -> None:
        async with scene(store) as found:
            await found.endpoints()
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
        del store.objects[claim]
        async with scene(store) as found:
            assert (await found.observed()).members["demo-sk-0"].digest == ""
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
            assert claim in store.objects
            assert (await found.observed()).members["demo-sk-0"].digest == SAFEKEEPER.digest

    asyncio.run(whole())


def test_manifest_mistake_is_written_to_the_status_once(store: ApiInMemory) -> None:
    """Regression: when only the operator refused a manifest, the reason appeared only in its log and in an event."""

    async def whole() -> None:
        async with scene(store) as found:
            found.platform.seen(store.write(STATUS, found.found))
            found.declared.mistake, found.declared.refused_generation = "spec.postgres.hba: no method", 2
            observed = await found.observed()
            assert (observed.mistake, observed.refused_generation) == ("spec.postgres.hba: no method", 2)
            await found.platform.report_mistake()
            written = store.objects[STATUS]
            await found.platform.report_mistake()
            assert "ManifestRefused" in str(written["status"])
            assert store.objects[STATUS] == written

    asyncio.run(whole())


def test_accepted_spec_is_stored_in_the_status_for_the_next_operator(store: ApiInMemory) -> None:
    """The next operator may find an invalid manifest, and then needs the last valid spec."""

    async def whole() -> None:
        async with scene(store) as found:
            found.platform.seen(store.write(STATUS, found.found))
            cluster = found.declared.read(found.found)
            status = plan(cluster, await found.observed()).status
            assert await found.carry_out(WriteStatus(None, status)) is Result.DONE

        wrong: Object = {"objectStorage": {"url": "s3://bucket/demo"}, "failover": {"detection": "1ms"}}
        assert AcceptedManifest(lambda _: None).read({**store.objects[STATUS], "spec": wrong}) == cluster

    asyncio.run(whole())


def test_pod_of_another_lakebase_is_left_alone(store: ApiInMemory) -> None:
    """Regression: a foreign pod with a member's name was deleted repeatedly, and its ConfigMap was overwritten."""
    meta = metadata(Owner("other", "shop", "o"), "demo-sk-0", role="safekeeper", member="demo-sk-0")
    store.write(f"{SHOP}/pods/demo-sk-0", {"kind": "Pod", "metadata": meta, "status": {"phase": "Running"}})

    async def whole() -> None:
        async with scene(store) as found:
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.REFUSED
            assert await found.carry_out(RemoveMember("demo-sk-0", volume=True)) is Result.REFUSED
        assert f"{SHOP}/pods/demo-sk-0" in store.objects
        assert f"{SHOP}/configmaps/demo-sk-0" not in store.objects

    asyncio.run(whole())


def test_foreign_secrets_and_volumes_are_left_alone(store: ApiInMemory) -> None:
    """Regression: an application's own Secret `demo-app` was overwritten with a login, and deleted with the lakebase."""
    secret, disk = f"{SHOP}/secrets/demo-app", f"{SHOP}/persistentvolumeclaims/demo-sk-0"
    for path, kind in ((secret, "Secret"), (disk, "PersistentVolumeClaim")):
        meta = {"name": path.rpartition("/")[2], "namespace": "shop"}
        store.write(path, {"kind": kind, "metadata": meta, "data": {"api-key": "eA=="}})
    before = dict(store.objects)

    async def whole() -> None:
        async with scene(store) as found:
            await found.endpoints()
            assert await found.carry_out(DeclareDatabase("demo-0", "app", "app", ())) is Result.REFUSED
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.REFUSED

    asyncio.run(whole())

    assert [store.objects[path] for path in (secret, disk)] == [before[path] for path in (secret, disk)]


def test_member_starts_although_a_quota_refuses_the_removal_secret(store: ApiInMemory) -> None:
    """Regression: after a drain no safekeeper came back, because the Secret for `deletionPolicy: Delete` was refused."""
    certified(store, "demo-sk-0")
    store.refused = NOTE

    async def whole() -> None:
        async with scene(store, deletionPolicy="Delete") as found:
            await found.endpoints()
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.REFUSED

    asyncio.run(whole())

    assert f"{SHOP}/pods/demo-sk-0" in store.objects


def test_removal_secret_is_written_although_pods_are_refused(store: ApiInMemory) -> None:
    """Regression: pods were refused for a missing PriorityClass, so the Secret was never written and stored objects leaked."""
    certified(store, "demo-sk-0")
    store.refused = f"{SHOP}/pods"

    async def whole() -> None:
        async with scene(store, deletionPolicy="Delete") as found:
            await found.endpoints()
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.REFUSED

    asyncio.run(whole())

    assert NOTE in store.objects
    assert f"{SHOP}/pods/demo-sk-0" not in store.objects


def test_foreign_claim_outlives_a_compute_of_the_same_name(store: ApiInMemory) -> None:
    """Other operators name claims as Lakebase names computes. Regression: removing a replica deleted the import's source."""
    foreign, own = (f"{SHOP}/persistentvolumeclaims/{name}" for name in ("demo-1", "demo-sk-1"))
    store.write(foreign, {"kind": "PersistentVolumeClaim", "metadata": {"name": "demo-1", "namespace": "shop"}})
    claim = metadata(OWNER, "demo-sk-1", role="safekeeper", member="demo-sk-1")
    store.write(own, {"kind": "PersistentVolumeClaim", "metadata": claim})

    async def whole() -> None:
        async with scene(store) as found:
            for name in ("demo-1", "demo-sk-1"):
                assert await found.carry_out(RemoveMember(name, volume=True)) is Result.DONE

    asyncio.run(whole())

    assert foreign in store.objects
    assert own not in store.objects


def test_owner_references_follow_the_latest_deletion_policy(store: ApiInMemory) -> None:
    """Regression: volumes created under `Delete` were deleted although the policy had changed to `Retain`, losing commits."""
    certified(store, "demo-sk-0")
    # The claim of a member for which no step runs.
    other = f"{SHOP}/persistentvolumeclaims/demo-sk-1"
    claim = metadata(OWNER, "demo-sk-1", role="safekeeper", member="demo-sk-1")
    store.write(other, {"kind": "PersistentVolumeClaim", "metadata": claim})

    def going() -> list[bool]:
        paths = f"{SHOP}/persistentvolumeclaims/demo-sk-0", other, f"{SHOP}/secrets/demo-ca"
        owned = [bool(metadata_of(store.objects[path]).get("ownerReferences")) for path in paths]
        # Stored objects are removed by way of a Secret that outlives the lakebase.
        return [*owned, NOTE in store.objects]

    async def whole() -> None:
        for policy, expected in (("Retain", False), ("Delete", True), ("Retain", False)):
            async with scene(store, deletionPolicy=policy) as found:
                members = (await found.observed()).members
                assert "demo-sk-0" not in members or members["demo-sk-0"].digest == ""
                assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
                assert going() == [expected] * 4
                assert (await found.observed()).members["demo-sk-0"].digest == SAFEKEEPER.digest

    asyncio.run(whole())


def test_objects_are_removed_with_the_credentials_that_were_declared_last(store: ApiInMemory) -> None:
    """Outdated credentials would make the removal fail after the lakebase is already gone."""
    certified(store, "demo-sk-0")

    async def noted_with(credentials: str) -> tuple[str, object]:
        storage = {"url": "s3://bucket", "credentials": {"secretName": credentials}}
        # New credentials restart the safekeeper, so its old pod has to be gone first.
        store.objects.pop(f"{SHOP}/pods/demo-sk-0", None)
        async with scene(store, deletionPolicy="Delete", objectStorage=storage) as found:
            await found.observed()
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
            assert (await found.observed()).members["demo-sk-0"].digest == SAFEKEEPER.digest
        remains = read_remains(annotations(store.objects[NOTE])[naming.ANNOTATION_MADE_FOR])
        assert remains.storage.credentials is not None
        return remains.storage.credentials.secret_name, metadata_of(store.objects[NOTE])["resourceVersion"]

    async def whole() -> None:
        old, new, same = [await noted_with(credentials) for credentials in ("old", "new", "new")]
        assert [old[0], new[0]] == ["old", "new"]
        assert new == same, "it is written again"

    asyncio.run(whole())


def test_objects_of_a_deleted_lakebase_of_the_same_name_are_not_adopted(store: ApiInMemory) -> None:
    """A user who deletes a lakebase with its volumes and reapplies it wants a new lakebase, but garbage collection
    takes a moment.
    """
    earlier = Owner("demo", "shop", "earlier")
    claim = metadata(earlier, "demo-sk-0", role="safekeeper", member="demo-sk-0")
    store.write(f"{SHOP}/persistentvolumeclaims/demo-sk-0", {"kind": "PersistentVolumeClaim", "metadata": claim})
    store.write(f"{SHOP}/secrets/demo-ca", {"metadata": metadata(earlier, "demo-ca")})

    async def whole() -> None:
        async with scene(store, deletionPolicy="Delete") as found:
            seen = await found.observed()
            assert (seen.identity_hint, seen.members["demo-sk-0"].disk) == ("", "")
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
            assert f"{SHOP}/pods/demo-sk-0" not in store.objects

    asyncio.run(whole())


@pytest.mark.parametrize("is_paused", [False, True])
def test_network_policies_admit_a_moved_operator_before_it_polls_members(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch, is_paused: bool
) -> None:
    """Network policies are updated during observation, independently of any member's step.

    Regression: an operator moved to another namespace with a new image. Policies were written only when members
    restarted, and no member restarted because the old policies kept the operator from reaching any member.
    """
    monkeypatch.setenv("LAKEBASE_NETWORK_POLICIES", "true")
    path = "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies/demo-members"
    for policy in policies(OWNER, "before"):
        store.write(f"{path.rpartition('/')[0]}/{metadata_of(policy)['name']}", hashed(policy))

    async def whole() -> None:
        async with scene(store, paused=is_paused) as found:
            await found.observed()
            admitted = "before" if is_paused else "system"
            assert f"'kubernetes.io/metadata.name': '{admitted}'" in str(store.objects[path]["spec"])
            written = store.version
            await found.observed()
            assert store.version == written

    asyncio.run(whole())


def test_disruption_budget_follows_safekeeper_membership(store: ApiInMemory) -> None:
    """When a safekeeper joins, no other change would cause a step that updates the budget."""
    certified(store, "demo-sk-0")
    budget = "/apis/policy/v1/namespaces/shop/poddisruptionbudgets/demo-sk"
    grants = tuple(SafekeeperGrant(name=f"demo-sk-{n}", member=n + 1) for n in range(4))

    async def whole() -> None:
        async with scene(store) as found:
            found.platform.seen(store.write(STATUS, found.found))
            await found.observed()
            assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE
            for joined in (3, 4):
                members = tuple(ConfigurationMember(member=n + 1, disk=f"{n}", address="") for n in range(joined))
                membership = Configuration(generation=joined, members=members)
                stored = (await found.observed()).stored
                status = ClusterStatus(safekeepers=grants, membership=membership)
                write = WriteStatus(stored.version if stored is not None else None, status)
                assert await found.carry_out(write) is Result.DONE
                assert (await found.observed()).members["demo-sk-0"].digest == ""

                assert await found.carry_out(EnsureMember(SAFEKEEPER)) is Result.DONE

                assert (await found.observed()).members["demo-sk-0"].digest == SAFEKEEPER.digest
                assert ("demo-sk-3" in str(store.objects[budget]["spec"])) is (joined == 3)

    asyncio.run(whole())


@pytest.mark.promise("A lakebase in a restored namespace is left alone until a person says that the original is gone")
def test_lakebase_restored_from_a_backup_is_stopped_until_the_user_accepts_it(
    store: ApiInMemory,
) -> None:
    """Regression: a namespace restored beside the original took over its shards, because both use the same stored objects."""
    secret, volume = f"{SHOP}/secrets/demo-ca", f"{SHOP}/persistentvolumeclaims/demo-ps-0"
    running = {"phase": "Running", "podIP": "127.0.0.1"}
    labelled = metadata(OWNER, "demo-ps-0", role="pageserver", member="demo-ps-0", owned=False)
    store.write(volume, {"kind": "PersistentVolumeClaim", "metadata": labelled})

    async def whole() -> None:
        async with scene(store) as found:
            # A Secret from the first release has no UID annotation yet.
            assert (await found.observed()).copy == ""
        note = annotations(store.objects[secret])
        assert note[naming.ANNOTATION_UID] == metadata_of(store.objects[secret])["uid"]
        # Restore the Secret as backup tools do: with a new UID and without owner references.
        restored = store.objects.pop(secret)
        kept = {key: value for key, value in metadata_of(restored).items() if key != "uid"}
        fresh = {"uid": str(uuid.uuid4()), "creationTimestamp": LONG_AGO}
        store.write(secret, {**restored, "metadata": {**kept, **fresh}})
        store.write(f"{SHOP}/pods/demo-ps-0", {"kind": "Pod", "metadata": labelled, "status": running})
        async with scene(store) as found:
            observed = await found.observed()
            decided = plan(read_manifest(found.found), observed)
            steps = [step for step in decided.steps if not isinstance(step, WriteStatus)]
            degraded = next(known for known in decided.status.conditions if known.type == "Degraded")
            accept = f"kubectl annotate secret demo-ca --namespace shop lakebase.dev/uid={fresh['uid']} --overwrite"
            assert steps == [RemoveMember("demo-ps-0", volume=False, at_once=True)]
            assert (degraded.reason, accept in degraded.message) == ("RestoredCopy", True)
            assert await found.carry_out(steps[0]) is Result.DONE
            assert f"{SHOP}/pods/demo-ps-0" not in store.objects
            assert volume in store.objects

            store.write(secret, {"metadata": {"annotations": {**note, naming.ANNOTATION_UID: fresh["uid"]}}})
            assert (await found.observed()).copy == ""

    asyncio.run(whole())


def test_a_secret_that_is_put_back_while_its_lakebase_runs_is_no_copy(store: ApiInMemory) -> None:
    """Otherwise the next operator would mistake a lakebase that never stopped for a restored copy."""
    secret = f"{SHOP}/secrets/demo-ca"

    async def whole() -> None:
        async with scene(store) as found, asyncio.timeout(10):
            await found.observed()
            store.tell(store.write(secret, {"metadata": {"uid": "another"}}))
            while annotations(store.objects[secret])[naming.ANNOTATION_UID] != "another":
                assert (await found.observed()).copy == ""

    asyncio.run(whole())
