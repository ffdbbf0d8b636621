"""One lakebase with `size: small`: its replica, its page server on the node's disk, and a pod that no node takes."""

import json
from typing import Any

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
    """An autoscaler reads the scale first."""
    namespace = small.namespace

    scale = namespace.kubectl("get", "lakebase/demo", "--subresource=scale", "-o", "jsonpath={.spec.replicas}")

    assert (len(small.pods()), len(namespace.listed("pvc")), scale) == (6, 3, "1")


@pytest.mark.usefixtures("small")
def test_manifest_without_a_size_is_stored_as_by_released_crds(namespace: DirectNamespace) -> None:
    """Scripts replace these fields, and GitOps tools must see neither a difference nor a conflict."""
    head = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "LakebaseCluster", "metadata": {"name": "plain"}}
    spec, as_user = {"paused": True, "objectStorage": {"url": "s3://plain"}}, ("--server-side", "--field-manager=user")
    manifest = json.dumps({**head, "spec": spec})
    namespace.kubectl("apply", *as_user, "-f", "-", text=manifest)

    def stored() -> Any:
        return namespace.find("lakebase", "plain")

    def is_filled_in() -> bool:
        found = stored()
        owners = [it["manager"] for it in found["metadata"]["managedFields"] if not it.get("subresource")]
        return owners == ["user"] and found["status"]["observedGeneration"] == 2

    wait_for("the defaults are stored, and have no owner", is_filled_in, 30, lambda: str(stored()))
    found = stored()["spec"]
    disks = [found["compute"]["cache"], found["safekeepers"]["storage"], found["pageServers"]["cache"]]
    other = json.dumps({**head, "spec": {**spec, "compute": {"replicas": 0}}})

    assert (found["compute"]["replicas"], [it["size"] for it in disks]) == (2, ["10Gi", "20Gi", "50Gi"])
    assert namespace.kubectl("diff", *as_user, "-f", "-", text=manifest) == ""
    namespace.kubectl("apply", *as_user, "--dry-run=server", "-f", "-", text=other)
    namespace.remove("lakebase", "plain")


def test_each_pod_of_its_page_server_gets_a_generation(small: Lakebase) -> None:
    """The engine refuses a generation that was claimed from another disk."""
    [before], pods = small.settled().shards, small.pods("pageserver")

    small.namespace.kubectl("delete", "pod", *pods, "--wait=false")

    small.wait_replaced("pageserver", pods)
    assert [it.generation for it in small.settled().shards] == [before.generation + 1]


def test_page_server_serves_on_while_no_node_takes_its_changed_pod(small: Lakebase, namespace: DirectNamespace) -> None:
    """Regression: it was stopped for such a pod. If it is lost meanwhile, it comes back with its former pod."""
    before, trials = small.pods("pageserver"), ("pod", "app.kubernetes.io/component=trial")
    [name] = before
    small.change(overlay={"pageServers": {"spec": {"schedulingGates": [{"name": "example.org/never"}]}}})

    def says(words: str) -> bool:
        return words in small.condition("Degraded") and "'pageServers': '1/1'" in str(small.status()["members"])

    wait_for("the reason", lambda: says("keeps its pod, since no node takes"), 60, lambda: str(small.status()))
    waits = {
        "type": "PodScheduled",
        "status": "False",
        "message": "no room",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }
    namespace.patch_status("pod", f"{name}-trial-anywhere", {"conditions": [waits]})

    former = f"{name} has its former pod, since no node took the declared one: no room"
    wait_for(
        "the trial is over", lambda: says(former) and not namespace.listed(*trials), 60, lambda: str(small.status())
    )
    assert small.pods("pageserver") == before

    namespace.kubectl("delete", "pod", name)
    wait_for("the former pod answers", lambda: small.pods("pageserver") not in ({}, before) and says(former), 60)
    back = small.pods("pageserver")

    small.change(overlay=None, pageServers={"resources": {"requests": {"memory": "200Mi"}}})

    small.wait_replaced("pageserver", back)
    wait_for("the trial that has passed is over", lambda: not namespace.listed(*trials), 60)


@pytest.mark.promise("The only primary serves on while no node takes its next pod")
def test_only_primary_is_kept_until_a_node_takes_its_next_pod(small: Lakebase) -> None:
    """Regression: it was stopped for such a pod. Once a node takes the pod, the change goes through."""
    before = {name: uid for name, uid in small.pods("compute").items() if name == small.primary()}
    small.change(overlay={"compute": {"spec": {"schedulingGates": [{"name": "example.org/never"}]}}})
    wait_for("the reason", lambda: "SchedulingGated" in small.condition("Degraded"), 60, lambda: str(small.status()))

    small.change(compute={"replicas": 0})

    wait_for("the advice", lambda: "tries the changed pod" in str(small.status()), 60, lambda: str(small.status()))
    assert before.items() <= small.pods("compute").items()
    assert small.condition("Available").startswith("PrimaryServes")
    small.change(overlay={"compute": {"spec": {"schedulingGates": None, "nodeSelector": {"pool": "other"}}}})
    wait_for("the switchover", lambda: small.primary() not in before, 60, lambda: str(small.status()))


def test_only_primary_changes_under_a_full_quota_as_advised(small: Lakebase, namespace: DirectNamespace) -> None:
    """The replica that is to try the pod is refused. Deleting the primary's pod lets the change through.

    Regression: the replica started with the former size instead. The two computes then kept each other from growing for ever.
    """
    small.change(compute={"replicas": 0})
    for replica in small.replicas():
        namespace.kubectl("delete", "pod", replica, "--wait=false", "--ignore-not-found")  # The operator may be faster.
    small.wait_ready()
    wait_for("only the primary is left", lambda: not small.replicas(), 60)
    before, quota = small.pods("compute"), ("quota", "full")
    small.namespace.kubectl("create", *quota, "--hard=cpu=1")
    used = ("get", *quota, "-o", "jsonpath={.status.used.cpu}")
    wait_for("all pods are counted", lambda: small.namespace.kubectl(*used) == "225m", 60)

    # With the overlay, the pod cannot be resized in place.
    overlay = {"compute": {"spec": {"nodeSelector": {"pool": "third"}}}}
    small.change(compute={"resources": {"requests": {"cpu": "800m"}}}, overlay=overlay)

    def says_why() -> bool:
        advice = f"delete the pod {small.primary()}"
        return "exceeded quota" in small.condition("Degraded") and advice in str(small.status().get("waiting"))

    wait_for("the reason and the advice", says_why, 30, lambda: str(small.status()))
    assert small.pods("compute") == before
    namespace.remove("pod", small.primary())
    small.wait_replaced("compute", before, 60)
    small.namespace.kubectl("delete", *quota)
