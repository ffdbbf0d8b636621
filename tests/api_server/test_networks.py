"""IPv6 and dual-stack clusters. The operator reaches the simulated members at their pods' and Services' addresses."""

import json
from typing import Any

import pytest

from lakebase_operator.addresses import IpFamily, family_of
from lakebase_testing.kubernetes import Lakebase, wait_for
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

Families = list[IpFamily]
_QUIET_SECONDS = 3.0
_DUAL_STACK = None
"""The default of `conftest.py`, IPv4 before IPv6. Tests on that cluster share the lakebase of the other modules."""


def on_clusters(*in_ci: str | None) -> pytest.MarkDecorator:
    """Runs a test on clusters with these families, and in `make soak` on all others, too."""
    clusters = [
        pytest.param(it, id=it or "IPv4,IPv6", marks=() if it in in_ci else pytest.mark.soak)
        for it in (_DUAL_STACK, "IPv6", "IPv6,IPv4", "IPv4")
    ]
    return pytest.mark.parametrize("families", clusters, indirect=True)


def read(lakebase: Lakebase, resource: str, name: str) -> Any:
    """Returns an object."""
    return lakebase.namespace.get(resource, name)


def slices_of(lakebase: Lakebase, service: str) -> list[tuple[str, list[str]]]:
    """Returns the family and the addresses of each EndpointSlice that kube-proxy would find for a Service."""
    slices: Any = lakebase.namespace.listed("endpointslices", f"kubernetes.io/service-name={service}")
    return sorted(
        (each["addressType"], sorted(address for end in each["endpoints"] or () for address in end["addresses"]))
        for each in slices
    )


def wait_led(lakebase: Lakebase, families: Families) -> None:
    """Waits until each Service has these families, and for each of them a slice with the addresses of the right computes."""

    def led(service: str) -> tuple[Families, list[tuple[str, list[str]]]]:
        return read(lakebase, "service", service)["spec"]["ipFamilies"], slices_of(lakebase, service)

    def wanted(computes: list[str]) -> tuple[Families, list[tuple[str, list[str]]]]:
        addresses = sorted(each["ip"] for name in computes for each in read(lakebase, "pod", name)["status"]["podIPs"])
        return families, [
            (family, [each for each in addresses if family_of(each) is family]) for family in sorted(families)
        ]

    lakebase.wait_ready()
    primary, replicas = [lakebase.primary()], lakebase.replicas()
    expected = {"demo-rw": wanted(primary), "demo-ro": wanted(replicas), "demo-r": wanted(primary + replicas)}
    assert all(addresses for _, slices in expected.values() for _, addresses in slices)
    wait_for(f"{expected}", lambda: {name: led(name) for name in expected} == expected, 60, lambda: str(led("demo-r")))


def fail_over(lakebase: Lakebase, simulation: Simulation) -> None:
    """Kills the primary, and waits for the next."""
    primary = lakebase.primary()
    simulation.kill(primary)
    wait_for("another primary", lambda: lakebase.status().get("primary") not in (primary, None, ""), 60)


@pytest.mark.promise("Services follow a failover on clusters with IPv6 or with both families")
@on_clusters(_DUAL_STACK)
def test_endpoints_have_the_clusters_first_family_and_follow_a_failover(
    lakebase: Lakebase, simulation: Simulation, operator: OperatorProcess, families: Families
) -> None:
    """Without a word in the manifest. In an IPv4 cluster, members keep the files that earlier releases gave them."""
    wait_led(lakebase, families[:1])

    fail_over(lakebase, simulation)

    wait_led(lakebase, families[:1])
    admin = 'admin = "[::]:7004"' if families[0] is IpFamily.IPV6 else 'admin = "0.0.0.0:7004"'
    assert admin in read(lakebase, "configmap", "demo-sk-0")["data"]["safekeeper.toml"]
    assert "lakebase_operator_" in operator.metrics()


@pytest.mark.promise("Services follow a failover on clusters with IPv6 or with both families")
@on_clusters(_DUAL_STACK)
def test_dual_stack_can_be_switched_on_and_off(lakebase: Lakebase, simulation: Simulation, families: Families) -> None:
    """The API server keeps a Service's policy if the field is merely left out. Only computes of an IPv4 cluster restart."""
    both = {"ipFamilyPolicy": "PreferDualStack"}
    storage, computes = (lakebase.pods("safekeeper"), lakebase.pods("pageserver")), lakebase.pods("compute")

    lakebase.change(services={"rw": both, "ro": both})

    wait_led(lakebase, families)
    assert (lakebase.pods("compute") == computes) == (families[0] is IpFamily.IPV6)
    assert 'listen_addresses = "*"' in read(lakebase, "configmap", lakebase.primary())["data"]["compute.toml"]
    fail_over(lakebase, simulation)
    wait_led(lakebase, families)
    simulation.wait_quiet(_QUIET_SECONDS)

    lakebase.change(services=None)

    wait_led(lakebase, families[:1])
    assert (lakebase.pods("safekeeper"), lakebase.pods("pageserver")) == storage


@pytest.mark.promise("A Service that the API server refuses is named, and holds no failover up")
def test_refused_service_is_named_and_holds_no_failover_up(
    lakebase: Lakebase, simulation: Simulation, families: Families
) -> None:
    """A quota refuses it here, which needs no cluster with other families."""
    namespace, quota = lakebase.namespace, ("quota", "no-load-balancers")
    namespace.kubectl("create", *quota, "--hard=services.loadbalancers=0")
    try:
        wait_for("the quota counts", lambda: namespace.kubectl("get", *quota, "-o", "jsonpath={.status.used}"), 60)

        lakebase.change(services={"rw": {"type": "LoadBalancer"}})

        wait_for("the refusal", lambda: "exceeded quota" in str(lakebase.status()), 60, lambda: str(lakebase.status()))
        fail_over(lakebase, simulation)
        wanted = [(families[0], [read(lakebase, "pod", lakebase.primary())["status"]["podIP"]])]
        wait_for("the endpoint to follow", lambda: slices_of(lakebase, "demo-rw") == wanted, 60)
    finally:
        lakebase.change(services=None)
        namespace.kubectl("delete", *quota)
    wait_led(lakebase, families[:1])


@pytest.mark.soak
@pytest.mark.promise("Services follow a failover on clusters with IPv6 or with both families")
@pytest.mark.promise("A Service that the API server refuses is named, and holds no failover up")
@on_clusters()
def test_required_dual_stack_is_met_or_named_and_holds_no_failover_up(
    lakebase: Lakebase, simulation: Simulation, families: Families
) -> None:
    """A single-stack cluster refuses such a Service."""
    both = {"ipFamilyPolicy": "RequireDualStack"}

    lakebase.change(services={"rw": both, "ro": both})

    if len(families) == 1:
        words = "not configured for dual-stack"
        wait_for(
            "the refusal", lambda: words in json.dumps(lakebase.status()), 60, lambda: json.dumps(lakebase.status())
        )
        wait_for(
            "the rollout", lambda: not lakebase.status().get("notInForce"), 60, lambda: json.dumps(lakebase.status())
        )
        fail_over(lakebase, simulation)
        wanted = [(families[0], [read(lakebase, "pod", lakebase.primary())["status"]["podIP"]])]
        wait_for("the endpoint to follow", lambda: slices_of(lakebase, "demo-rw") == wanted, 60)
    else:
        wait_led(lakebase, families)
    lakebase.change(services=None)
    wait_led(lakebase, families[:1])
