"""IPv6 and dual-stack clusters, without a cluster: where members listen, who restarts, and what the endpoints lead to."""

import asyncio
import socket
from pathlib import Path
from typing import Any, cast

import pytest
from prometheus_client import CollectorRegistry

from lakebase_operator.addresses import IpFamily, join_address, split_address
from lakebase_operator.api.manifest import ManifestError, parse_cluster
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.metrics import MetricsServer
from lakebase_operator.naming import ANNOTATION_REVISION
from lakebase_operator.plan.model import Endpoints, PointEndpoints, Result
from lakebase_operator.platform.kubernetes.custom_resources import AcceptedBranch, read_manifest
from lakebase_operator.platform.kubernetes.settings import read_settings
from lakebase_operator.platform.kubernetes.watch_cache import annotations, labels
from lakebase_operator.platform.local.directory import LOOPBACK_IPV6, Directory, Settings, is_free
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.preflight import loopback_for
from lakebase_operator.resources.kubernetes.meta import Object, metadata
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.examples import example_manifest
from lakebase_testing.operator_family import write_branch
from lakebase_testing.operator_scene import OWNER, SHOP, scene

SLICES = "/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices"
BOTH = {"ipFamilyPolicy": "PreferDualStack"}


def demo(**spec: object) -> Object:
    """Returns the first example, with these parts of its spec replaced."""
    found = example_manifest("cluster.yaml")
    return {**found, "spec": {**cast("Object", found["spec"]), **spec}}


@pytest.mark.parametrize(("host", "address"), [("::1", "[::1]:7"), ("10.0.0.1", "10.0.0.1:7"), ("demo-0", "demo-0:7")])
def test_only_ipv6_gets_brackets(host: str, address: str) -> None:
    """The text of other addresses is in the revision of running members."""
    assert (join_address(host, 7), split_address(address)) == (address, (host, "7"))


@pytest.mark.parametrize(
    ("pod", "service", "family"),
    [
        ("10.244.0.5", "10.96.0.1", IpFamily.IPV4),
        ("", "api.example.org", IpFamily.IPV4),
        ("fd00::5", "api.example.org", IpFamily.IPV6),
        ("10.244.0.5", "fd00:96::1", IpFamily.IPV6),
    ],
)
@pytest.mark.usefixtures("store")
def test_cluster_counts_as_ipv6_if_pods_or_services_begin_with_it(
    monkeypatch: pytest.MonkeyPatch, pod: str, service: str, family: IpFamily
) -> None:
    """Some clouds put a host name into `KUBERNETES_SERVICE_HOST`."""
    monkeypatch.setenv("POD_IP", pod)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", service)

    assert read_settings("system").ip_family is family


@pytest.mark.parametrize(
    ("services", "restarted"),
    [
        ({"rw": {"ipFamilyPolicy": "SingleStack"}}, set[str]()),
        ({"rw": BOTH}, {"compute", "door"}),
        ({"ro": BOTH}, {"compute", "door"}),
        ({"pooler": BOTH}, {"pooler"}),
    ],
)
def test_second_family_restarts_only_the_pods_behind_its_service(services: Object, restarted: set[str]) -> None:
    """Members call each other by the first family alone."""

    def revisions(**spec: object) -> set[tuple[str, str]]:
        cluster = parse_cluster(demo(pooler={}, compute={"sleepAfter": "10m"}, **spec))
        pods = [each for each in objects_of(cluster, "shop", Defaults("engine")) if each["kind"] == "Pod"]
        return {(labels(pod)["app.kubernetes.io/component"], annotations(pod)[ANNOTATION_REVISION]) for pod in pods}

    assert {role for role, _ in revisions(services=services) - revisions()} == restarted


def test_sleep_is_refused_with_a_rule_about_one_of_two_families() -> None:
    """Through the proxy of an IPv4 cluster, a client of IPv6 would pass for one of IPv4."""
    spec = {"compute": {"sleepAfter": "10m"}, "postgres": {"hba": ["host all staff ::/0 reject"]}}

    read_manifest(demo(**spec))
    with pytest.raises(ManifestError, match="depends on the client's address"):
        read_manifest(demo(**spec, services={"rw": BOTH}))


def test_sleeping_branch_is_refused_with_its_lakebases_rule_about_one_of_two_families(store: ApiInMemory) -> None:
    """A branch has its own Services and its own proxy."""
    host = read_manifest(demo(compute={"sleepAfter": "10m"}, postgres={"hba": ["host all staff ::/0 reject"]}))
    branch = write_branch(store, "pr-1", services={"rw": BOTH})

    with pytest.raises(ManifestError, match="depends on the client's address"):
        AcceptedBranch(lambda _: None, lambda: host).read(branch)


@pytest.mark.long
def test_each_family_has_a_slice_with_the_pods_that_have_such_an_address(store: ApiInMemory) -> None:
    """`demo-0` is from before the cluster became dual-stack. An operator may end between the writes of two slices."""
    status = {"podIP": "127.0.0.2", "podIPs": [{"ip": "127.0.0.2"}, {"ip": "::1"}]}
    meta = metadata(OWNER, "demo-1", role="compute", member="demo-1")
    store.write(f"{SHOP}/pods/demo-1", {"kind": "Pod", "metadata": meta, "spec": {"nodeName": "a"}, "status": status})
    led = Endpoints("demo-1", ("demo-0",))

    def addresses() -> dict[str, list[str]]:
        slices = {path.removeprefix(f"{SLICES}/"): cast("Any", each) for path, each in store.objects.items()}
        return {
            name: [to["addresses"][0] for to in each["endpoints"]] for name, each in slices.items() if "/" not in name
        }

    async def mend(*families: str) -> None:
        for service in ("demo-rw", "demo-ro", "demo-r") if families else ():
            cast("Object", store.objects[f"{SHOP}/services/{service}"]["spec"])["ipFamilies"] = list(families)
        async with scene(store) as found:
            assert (await found.endpoints()).is_stale
            assert await found.carry_out(PointEndpoints(led)) is Result.DONE
        async with scene(store) as found:
            assert await found.endpoints() == led

    asyncio.run(mend())
    single = addresses()
    asyncio.run(mend("IPv4", "IPv6"))
    dual = {**single, "demo-rw-ipv6": ["::1"], "demo-ro-ipv6": [], "demo-r-ipv6": ["::1"]}
    assert addresses() == dual
    del store.objects[f"{SLICES}/demo-rw-ipv6"]
    asyncio.run(mend())
    assert addresses() == dual
    asyncio.run(mend("IPv4"))
    assert (
        addresses()
        == single
        == {"demo-rw": ["127.0.0.2"], "demo-ro": ["127.0.0.1"], "demo-r": ["127.0.0.2", "127.0.0.1"]}
    )


def test_operators_metrics_port_takes_both_families() -> None:
    """The kubelet probes the pod's first address."""
    with MetricsServer(0, CollectorRegistry()) as server:
        for host in ("::1", "127.0.0.1"):
            socket.create_connection((host, server.port)).close()


def test_local_port_must_be_free_on_the_lakebases_own_address(tmp_path: Path) -> None:
    """The same port of 127.0.0.1 may well be free."""
    directory = Directory(tmp_path)
    directory.create(Settings("demo", Engine("", "", "", ""), "", loopback=LOOPBACK_IPV6))
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as other:
        port = other.getsockname()[1]

        assert not is_free(port, directory.loopback)
        with pytest.raises(NotReady, match=f"port {port} is in use"):
            directory.ports.choose(["read-write"], {"read-write": port})


def test_local_lakebase_keeps_its_address(tmp_path: Path) -> None:
    """Its certificates and its clients know the address."""
    directory = Directory(tmp_path)
    directory.create(Settings("demo", Engine("", "", "", ""), ""))

    with pytest.raises(NotReady, match=r"listens on 127\.0\.0\.1, and that cannot be changed"):
        loopback_for(directory, ipv6=True)
