"""`spec.size`: what it sets, what overrides it, and whether its pods fit the nodes that `docs/guides/sizing.md` names."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, cast

import pytest

from control_plane.scenes import look, ready, with_status
from lakebase_operator.api.branch import hosted
from lakebase_operator.api.cluster import ClusterSpec, LakebaseCluster
from lakebase_operator.api.manifest import ManifestError, parse_branch, parse_cluster
from lakebase_operator.api.quantities import parse_quantity
from lakebase_operator.api.status import Identity, ShardGrant
from lakebase_operator.cli.kubernetes.render import ENGINE_IMAGE, objects_of
from lakebase_operator.plan.model import EnsureMember, ObservedMember, Result
from lakebase_operator.plan.planner import plan
from lakebase_operator.platform.kubernetes.custom_resources import read_manifest
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.pageserver import page_server
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.documents import TOP
from lakebase_testing.examples import example_manifest
from lakebase_testing.operator_scene import LONG_AGO, SHOP, certified, scene

_MIB, _GIB = 1 << 20, 1 << 30
RESOURCES = ("cpu", "memory", "ephemeral-storage")
NODE = (1.5, 2.75 * _GIB, 17 * _GIB)
"""What a node with 2 cores, 4 GiB and a disk of 20 GiB has left beside its system and its DaemonSets."""
LOGICAL = {"postgres": {"parameters": {"wal_level": "logical"}}}
Needs = tuple[float, ...]


def small(**changes: object) -> LakebaseCluster:
    """The example, with other parts of its spec."""
    document = cast("dict[str, Any]", example_manifest("small.yaml"))
    return parse_cluster({**document, "spec": document["spec"] | changes})


def made(cluster: LakebaseCluster, kind: str) -> dict[str, Any]:
    """The specs of the objects of a kind that the operator creates, by their names without the lakebase's."""
    found = cast("list[dict[str, Any]]", objects_of(cluster, "shop", Defaults(ENGINE_IMAGE)))
    return {it["metadata"]["name"].removeprefix("small-"): it["spec"] for it in found if it["kind"] == kind}


def needs(pod: Any) -> Needs:
    """What a pod requests of each of `RESOURCES`."""
    requests = [it["resources"]["requests"] for it in pod["containers"]]
    return tuple(float(sum(parse_quantity(it.get(name, "0")) for it in requests)) for name in RESOURCES)


def place(pods: Sequence[Needs], nodes: list[Needs]) -> bool:
    """Gives each pod to the node with the most free memory of those that it fits. nodes: what each has left."""
    for pod in pods:
        rests = [tuple(free - it for free, it in zip(node, pod, strict=True)) for node in nodes]
        fitting = [number for number, rest in enumerate(rests) if min(rest) >= 0]
        if not fitting:
            return False
        best = max(fitting, key=lambda number: rests[number][1])
        nodes[best] = rests[best]
    return True


@pytest.mark.parametrize("changes", [{}, LOGICAL])
def test_ten_small_lakebases_fit_three_small_nodes(changes: dict[str, object]) -> None:
    """A verification finds room beside them. Seven also fit when a node is lost, with its safekeepers."""
    cluster = small(**changes, backup={"to": {"url": "s3://other"}})
    pods, claims = made(cluster, "Pod"), made(cluster, "PersistentVolumeClaim")
    members = {name: needs(pod) for name, pod in pods.items() if name not in ("import", "backup", "proof")}

    assert sorted(members) == ["0", "1", "ps-0", "sk-0", "sk-1", "sk-2"]
    assert [it["resources"]["requests"]["storage"] for it in claims.values()] == ["5Gi"] * 3
    assert all(cpu and memory for cpu, memory, _ in members.values())
    assert place([*members.values()] * 10 + [needs(pods["proof"])], [NODE] * 3)
    assert place([it for name, it in members.items() if name != "sk-2"] * 7, [NODE] * 2)


@pytest.mark.parametrize("changes", [{}, LOGICAL])
def test_medium_computes_fit_a_disk_of_20_gib(changes: dict[str, object]) -> None:
    """Without a size, one with `wal_level: logical` does not."""
    assert needs(made(small(size="medium", **changes), "Pod")["0"])[2] <= NODE[2]


@pytest.mark.parametrize("size", ["small", "medium", "large"])
def test_guide_has_the_totals_of_each_size(size: str) -> None:
    """Its prices follow from them."""
    cluster = small(size=size)
    members = [needs(pod) for name, pod in made(cluster, "Pod").items() if name != "import"]
    cpu, memory, disk = map(sum, zip(*members, strict=True))
    claims = [it["resources"]["requests"]["storage"] for it in made(cluster, "PersistentVolumeClaim").values()]
    totals = (len(members), cpu, memory / _GIB, float(sum(map(parse_quantity, claims))) / _GIB, disk / _GIB)

    row = " | ".join(f"{round(it, 3):g}" for it in totals)
    assert f"| `{size}` | {row} |" in (TOP / "docs/guides/sizing.md").read_text()


def test_manifest_without_a_size_has_no_more_than_it_had() -> None:
    """A further field in a stored manifest would keep a released operator from reading it."""
    spec = small(size=None).spec
    sections = spec.model_dump(by_alias=True, exclude_defaults=True)

    assert sections.keys() <= {"postgres", "objectStorage"}
    assert not {"size", "cacheOnNode"} & {*spec.model_dump(by_alias=True), *spec.page_servers.model_dump(by_alias=True)}
    assert small(size=None, compute={"cache": {}}, safekeepers={"storage": {}}, pageServers={"cache": {}}).spec == spec


@pytest.mark.parametrize(
    ("compute", "expected"),
    [
        ({"resources": {"requests": {"cpu": 1}}}, ("1", "", 256, 1024)),
        ({"resources": {"requests": {"memory": "4Gi"}}}, ("100m", "", 4096, 4096)),
        ({"resources": {"limits": {"memory": "200Mi", "cpu": "50m"}}}, ("50m", "50m", 200, 200)),
        ({"resources": None, "autoscale": {"memory": {"min": "1Gi", "max": "8Gi"}}}, ("100m", "", 1024, 8192)),
    ],
)
def test_single_field_overrides_the_size_and_leaves_a_valid_pod(compute: object, expected: object) -> None:
    """Kubernetes refuses a request above its limit."""
    found = small(compute=compute).spec.compute
    requests, limits = found.pod_resources.requests, found.pod_resources.limits

    assert (requests.cpu, limits.cpu, requests.memory // _MIB, limits.memory // _MIB) == expected
    assert (found.replicas, found.cache.size) == (1, 256 * _MIB)


def test_written_disks_and_shards_override_the_size() -> None:
    """A lakebase from before `size` has a stored cache of 50Gi, which must not move to a node's disk."""
    classed = small(safekeepers={"storage": {"storageClass": "fast"}}, pageServers={"cache": {"size": "50Gi"}})
    claims = made(classed, "PersistentVolumeClaim")

    assert (claims["sk-0"]["storageClassName"], claims["sk-0"]["resources"]["requests"]["storage"]) == ("fast", "5Gi")
    assert claims["ps-0"]["resources"]["requests"]["storage"] == "50Gi"
    assert [small(size="large", pageServers=it).spec.page_servers.first_shards for it in ({}, {"shards": 1})] == [2, 1]


@pytest.mark.parametrize("size", ["small", "medium", "large"])
def test_stored_manifest_and_branches_keep_the_size(size: str) -> None:
    """One machine stores the manifest with all fields."""
    spec = small(size=size, pageServers={"cacheOnNode": size != "small"}).spec
    head = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": {"name": "try"}}
    branch = hosted(parse_branch({**head, "spec": {"cluster": "small"}}), spec).spec

    assert ClusterSpec.model_validate_json(spec.model_dump_json(by_alias=True)) == spec
    assert branch.page_servers == spec.page_servers.model_copy(update={"shards": 1, "autoscale": None})
    assert branch.compute == spec.compute.model_copy(update={"replicas": 0})


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"size": "huge"}, "spec.size: 'huge': write 'small', 'medium' or 'large'"),
        ({"size": ["small"]}, "spec.size"),
        ({"compute": 3}, "spec.compute: 3: write its fields"),
        ({"compute": {"resources": {"limits": {"memory": "much"}}}}, "limits.memory: 'much' is no size"),
    ],
)
def test_mistake_beside_a_size_is_named(changes: dict[str, object], words: str) -> None:
    """The size is written out before anything is checked."""
    with pytest.raises(ManifestError, match=words):
        small(**changes)


def test_disk_of_a_page_server_on_its_node_is_its_pod(store: ApiInMemory) -> None:
    """It moves there from a volume, which goes. An evicted pod has lost its disk."""
    certified(store, "demo-ps-0")
    path, claim = f"{SHOP}/pods/demo-ps-0", f"{SHOP}/persistentvolumeclaims/demo-ps-0"

    def observe(*, starts: bool = False, **spec: Any) -> ObservedMember:
        async def whole() -> ObservedMember:
            async with scene(store, **spec) as found:
                await found.observed()
                shard, identity = ShardGrant(shard=0, begin=0, end=1, generation=1), Identity(cluster="c", branch="b")
                manifest = page_server(read_manifest(found.found), identity, shard, (), PodSite("s3://bucket"))
                assert not starts or await found.carry_out(EnsureMember(manifest)) is Result.DONE
                return (await found.observed()).members["demo-ps-0"]

        return asyncio.run(whole())

    on_volume = observe(starts=True)
    outdated = observe(size="small")
    assert (outdated.disk, outdated.revision.endswith("(other pod)")) == (on_volume.disk, True)
    store.remove(path)
    assert observe(size="small").disk == ""

    on_node, meta = observe(starts=True, size="small"), cast("dict[str, str]", store.objects[path]["metadata"])
    assert (on_node.disk, claim in store.objects, observe().disk) == (meta["uid"], False, meta["uid"])
    store.write(path, {"metadata": {"creationTimestamp": LONG_AGO}, "status": {"phase": "Failed", "reason": "Evicted"}})
    assert observe(size="small").disk == ""


def test_each_pod_of_such_a_page_server_gets_one_generation() -> None:
    """A pod that a quota refuses must not raise the generation in every round."""
    observed, cluster = look(ready()), ready().cluster
    servers = cluster.spec.page_servers.model_copy(update={"cache_on_node": True})
    cluster = cluster.model_copy(update={"spec": cluster.spec.model_copy(update={"page_servers": servers})})
    without_pod = replace(observed.members["demo-ps-0"], disk="", running=False, instance="")
    gone = replace(observed, members={**observed.members, "demo-ps-0": without_pod})
    first, *others = observed.status.shards

    lost, refused = plan(cluster, gone), plan(cluster, with_status(gone, shards=(first.but(disk=""), *others)))

    assert [it.status.shards[0].generation - first.generation for it in (lost, refused)] == [1, 0]
    assert [(it.reason, it.warning) for it in lost.events] == [("ShardMoved", False)]
