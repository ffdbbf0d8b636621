"""One lakebase with `size: small`: its replica, its page server on the node's disk, and a pod that no node takes."""

import json

import pytest

from lakebase_testing.kubernetes import Lakebase, wait_for
from simulated_nodes.direct_namespace import DirectNamespace
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation


@pytest.fixture(scope="module")
def small(simulation: Simulation, operator: OperatorProcess, namespace: DirectNamespace) -> Lakebase:
    """It declares nothing that the size sets."""
    del operator  # Requested only so that the operator runs.
    found = Lakebase(
        namespace, size="small", compute={}, pageServers={}, objectStorage={"url": simulation.object_storage}
    )
    found.wait_ready()
    return found


def test_small_has_six_pods_and_a_scale(small: Lakebase) -> None:
    """An autoscaler reads the scale first. The number that the operator has filled in is no conflict for its user."""
    namespace = small.namespace
    assert (len(small.pods()), len(namespace.listed("pvc"))) == (6, 3)

    scale = namespace.kubectl("get", "lakebase/demo", "--subresource=scale", "-o", "jsonpath={.spec.replicas}")
    head = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "LakebaseCluster", "metadata": {"name": "demo"}}
    without_replica = json.dumps({**head, "spec": {"compute": {"replicas": 0}}})
    namespace.kubectl(
        "apply", "--server-side", "--dry-run=server", "--field-manager=user", "-f", "-", text=without_replica
    )

    assert scale == "1"


def test_each_pod_of_its_page_server_gets_a_generation(small: Lakebase) -> None:
    """The engine refuses a generation that was claimed from another disk."""
    [before], pods = small.settled().shards, small.pods("pageserver")

    small.namespace.kubectl("delete", "pod", *pods, "--wait=false")

    small.wait_replaced("pageserver", pods)
    assert [it.generation for it in small.settled().shards] == [before.generation + 1]


@pytest.mark.promise("The only primary serves on while no node takes its next pod")
def test_only_primary_is_kept_until_a_node_takes_its_next_pod(small: Lakebase) -> None:
    """Regression: it was stopped for such a pod. Once a node takes the pod, the change goes through."""
    [replica] = small.replicas()
    small.change(compute={"replicas": 0})
    # Simulated computes report no sessions, so the replica would drain for 30 s.
    small.namespace.kubectl("delete", "pod", replica, "--wait=false")
    small.wait_ready()
    before = small.pods("compute")

    small.change(overlay={"compute": {"spec": {"schedulingGates": [{"name": "example.org/never"}]}}})

    wait_for("the reason", lambda: "SchedulingGated" in small.condition("Degraded"), 60, lambda: str(small.status()))
    assert before.items() <= small.pods("compute").items()
    assert small.condition("Available").startswith("PrimaryServes")
    small.change(overlay={"compute": {"spec": {"schedulingGates": None, "nodeSelector": {"pool": "other"}}}})
    wait_for("the switchover", lambda: small.primary() not in before, 60, lambda: str(small.status()))
