"""Poolers and proxies on Kubernetes, against an in-memory API server."""

import asyncio
from pathlib import Path
from typing import cast

import pytest

from lakebase_operator.api.manifest import ManifestError, parse_cluster
from lakebase_operator.api.status import Identity
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.plan.model import Endpoints, EnsureMember, PointEndpoints, RemoveMember, Result
from lakebase_operator.platform.kubernetes.custom_resources import read_manifest
from lakebase_operator.platform.kubernetes.watch_cache import metadata as metadata_of
from lakebase_operator.resources.kubernetes.meta import Object, metadata
from lakebase_operator.resources.kubernetes.network_policy import proxy_policy
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.pooler_config import pooler
from lakebase_operator.resources.site import PROXY_ROLES, Role
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.examples import example_manifest
from lakebase_testing.golden import check_golden
from lakebase_testing.operator_scene import LONG_AGO, OWNER, SHOP, certified, scene

POOLER = "demo-pooler-0"
POD = f"{SHOP}/pods/{POOLER}"
SLICES = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices"
RUNS: Object = {"running": {"startedAt": LONG_AGO}}


def demo(**spec: object) -> Object:
    """Returns the first example, with these parts of its spec replaced."""
    found = example_manifest("cluster.yaml")
    return {**found, "spec": {**cast("Object", found["spec"]), **spec}}


def test_objects_match_the_golden_file() -> None:
    """Ports, probes and privileges must show up in review. Hashes of configuration files are left out."""
    with_both = demo(pooler={"instances": 1}, compute={"replicas": 2, "sleepAfter": "10m"})
    made = objects_of(parse_cluster(with_both), "shop", Defaults("engine", "io-uring.json"))

    own = [each for each in made if any(role in str(metadata_of(each)["name"]) for role in PROXY_ROLES)]

    assert len(made) - len(own) == len(objects_of(parse_cluster(demo()), "shop", Defaults("engine")))
    own += [proxy_policy(OWNER, role) for role in PROXY_ROLES]
    shown = [{"kind": each["kind"], "name": metadata_of(each)["name"], "spec": each.get("spec")} for each in own]
    check_golden(Path(__file__).parent / "resources" / "golden" / "kubernetes-proxies.yaml", shown)


def test_port_for_reads_is_open_to_clients_and_to_the_other_poolers() -> None:
    """A pooler passes a cancel request on through the other's own Service."""
    made = objects_of(parse_cluster(demo(pooler={"readOnly": True})), "shop", Defaults("engine"))
    policy = proxy_policy(OWNER, Role.POOLER, has_read_pooler=True)

    services = [it for it in made if it["kind"] == "Service" and "'port': 5433" in str(it["spec"])]

    assert sorted(str(metadata_of(it)["name"]) for it in services) == ["demo-pooler", POOLER, "demo-pooler-1"]
    assert "'port': 5433" in str(policy["spec"])


@pytest.mark.parametrize(
    ("declared", "is_sticky"),
    [
        ({}, True),
        ({"sessionAffinity": "None"}, False),
        ({"type": "LoadBalancer"}, False),
        ({"type": "LoadBalancer", "sessionAffinity": "ClientIP"}, True),
    ],
)
def test_services_of_replicas_keep_an_address_at_one_compute(declared: Object, is_sticky: bool) -> None:
    """Regression: half of all cancel requests went to the other replica."""
    made = objects_of(parse_cluster(demo(services={"ro": declared})), "shop", Defaults("engine"))

    sticky = {metadata_of(each)["name"] for each in made if "sessionAffinity" in cast("Object", each.get("spec", {}))}

    assert sticky == ({"demo-ro", "demo-r"} if is_sticky else set())


def ensure_pooler(store: ApiInMemory) -> bool:
    """Carries out the pooler's step; returns whether the pooler was observed as declared before that."""

    async def whole() -> bool:
        async with scene(store, pooler={}) as found:
            identity = Identity(cluster="c", branch="b")
            manifest = pooler(read_manifest(found.found), identity, POOLER, PodSite("s3://bucket"))
            member = (await found.observed()).members.get(POOLER)
            assert await found.carry_out(EnsureMember(manifest)) is Result.DONE
            return member is not None and (member.revision, member.digest) == (manifest.revision, manifest.digest)

    certified(store, POOLER)
    return asyncio.run(whole())


def report(store: ApiInMemory, state: Object, **meta: str) -> None:
    """Writes the state of the pooler's container, as its node does."""
    status = {"phase": "Running", "containerStatuses": [{"name": "pooler", "state": state}]}
    store.write(POD, {"metadata": meta, "status": status})


def test_service_of_the_poolers_is_restored_and_goes_with_them(store: ApiInMemory) -> None:
    """No step is about the Service alone."""

    async def remove() -> None:
        async with scene(store) as found:
            assert await found.carry_out(RemoveMember(POOLER, volume=True)) is Result.DONE

    ensure_pooler(store)
    del store.objects[f"{SHOP}/services/demo-pooler"]
    assert [ensure_pooler(store), ensure_pooler(store)] == [False, True]

    for _ in ("pod", "the rest"):
        asyncio.run(remove())

    assert [path for path in store.objects if "pooler" in path] == []


@pytest.mark.parametrize(("state", "stays"), [(RUNS, True), ({"waiting": {"reason": "ErrImagePull"}}, False)])
def test_new_operator_replaces_only_a_pooler_that_cannot_run(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch, state: Object, stays: bool
) -> None:
    """A restart would disconnect its clients."""
    ensure_pooler(store)
    report(store, state)

    monkeypatch.setenv("LAKEBASE_OPERATOR_IMAGE", "operator:2")

    assert ensure_pooler(store) is stays


@pytest.mark.parametrize("ready", ["True", "False"])
def test_readiness_of_a_pooler_is_observed(store: ApiInMemory, ready: str) -> None:
    """The condition `Pooler` must not be true while the Service refuses connections."""

    async def is_unready() -> bool:
        async with scene(store, pooler={}) as found:
            return (await found.observed()).members[POOLER].is_unready

    ensure_pooler(store)
    store.write(
        POD,
        {
            "metadata": {},
            "status": {"conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": LONG_AGO}]},
        },
    )

    assert asyncio.run(is_unready()) == (ready == "False")


def test_pooler_on_a_dead_node_gets_a_new_pod(store: ApiInMemory) -> None:
    """Its evicted pod would stay in `Terminating`, and keep the name."""
    ensure_pooler(store)
    report(store, RUNS, creationTimestamp=LONG_AGO, deletionTimestamp=LONG_AGO)

    assert not ensure_pooler(store)

    assert "deletionTimestamp" not in metadata_of(store.objects[POD])


def test_endpoints_lead_to_the_proxy_until_its_address_changes(store: ApiInMemory) -> None:
    """After its node's reboot the pod is the same, and its address is not."""
    led, path = Endpoints(proxy="demo-door-0"), f"{SHOP}/pods/demo-door-0"
    meta = metadata(OWNER, led.proxy, role="door", member=led.proxy)
    store.write(path, {"kind": "Pod", "metadata": meta, "status": {"podIP": "127.0.0.1"}})

    async def whole() -> None:
        async with scene(store) as found:
            assert await found.carry_out(PointEndpoints(led)) is Result.DONE
            assert await found.endpoints() == led
        store.write(path, {"metadata": {}, "status": {"podIP": "127.0.0.2"}})
        async with scene(store) as found:
            assert await found.endpoints() == Endpoints(is_stale=True)

    asyncio.run(whole())
    ports = [cast("list[Object]", store.objects[f"{SLICES}/demo-{end}"]["ports"]) for end in ("rw", "ro", "r")]
    assert [each["port"] for [each] in ports] == [5432, 5433, 5433]


@pytest.mark.parametrize(
    "end", ["10.0.0.0/8 trust", "10.0.0.0 255.0.0.0 md5", "samenet md5", ".example.org reject", "all ident"]
)
def test_sleep_is_refused_with_rules_about_addresses(end: str) -> None:
    """Through the proxy, a client from outside would pass for one from the pods' network."""
    general = [
        "# a comment",
        "local all all peer map=staff",
        "hostnossl all all all reject",
        "host all a 0.0.0.0/0 md5",
    ]
    sleeps, special = {"sleepAfter": "10m"}, {"hba": [*general, f"host all all {end}"]}

    read_manifest(demo(compute=sleeps, postgres={"hba": general}))
    read_manifest(demo(postgres=special))
    with pytest.raises(ManifestError, match="depends on the client's address"):
        read_manifest(demo(compute=sleeps, postgres=special))
