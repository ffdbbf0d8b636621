"""Changes of the manifest: invalid and equivalent ones leave pods alone, and others bring their objects and take them away."""

import json
import re
from typing import Any

import pytest

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing.examples import example_field
from lakebase_testing.kubernetes import Document, Lakebase, wait_for
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

_QUIET_SECONDS = 5
"""Several rounds, each of which would write a status that the API server has changed or pruned."""


def requesting(cpu: str) -> Document:
    """Returns an overlay with this CPU request. No schema validates the pod spec in an overlay."""
    return {"spec": {"containers": [{"name": "compute", "resources": {"requests": {"cpu": cpu}}}]}}


@pytest.mark.promise("A pod that the API server would refuse stops no member, and the status says why")
@pytest.mark.parametrize(
    ("overlay", "words"),
    [
        pytest.param({"spec": {"nodeSelector": {"ssd": True}}}, "cannot unmarshal bool", id="400"),
        pytest.param(requesting("two"), "quantities must match the regular expression", id="400 of a quantity"),
        pytest.param({"metadata": {"labels": {"team": "a b"}}}, "a valid label must be", id="422"),
        pytest.param({"spec": {"priorityClassName": "none-such"}}, "no PriorityClass with name none-such", id="403"),
        pytest.param({"spec": {"hostNetwork": True}}, "violates PodSecurity", id="403 of a policy"),
    ],
)
def test_invalid_overlay_stops_no_pod_and_reports_the_api_servers_error(
    lakebase: Lakebase, operator: OperatorProcess, overlay: Document, words: str
) -> None:
    """Regression: the only primary was deleted and could not be recreated, and the status did not say why."""
    present = lakebase.pods()

    lakebase.change(overlay={"compute": overlay})

    def is_told() -> bool:
        return words in lakebase.condition("Degraded")

    wait_for("the status has its words", is_told, 60, tell=lambda: json.dumps(lakebase.status()))
    operator.wait_rounds()
    wait_for(
        "the refusal to be named still", lambda: lakebase.condition("Degraded").startswith("CannotStart: demo-"), 60
    )
    assert lakebase.pods() == present
    lakebase.change(overlay=None)
    lakebase.wait_ready()
    assert lakebase.pods() == present


@pytest.mark.promise("A pod that the API server would refuse stops no member, and the status says why")
def test_pod_lost_under_an_invalid_overlay_is_recreated_as_it_was(lakebase: Lakebase) -> None:
    """Otherwise a node drain, possibly days after the bad edit, would remove a member permanently."""
    before = lakebase.pod("demo-sk-1")
    lakebase.change(overlay={"safekeepers": {"spec": {"nodeSelector": {"ssd": True}}}})
    wait_for("the status says so", lambda: "cannot unmarshal bool" in lakebase.condition("Degraded"), 60)

    lakebase.namespace.kubectl("delete", "pod", "demo-sk-1", "--wait=false")

    wait_for("there is another one", lambda: lakebase.pod("demo-sk-1") not in (before, None), 60)
    wait_for("all safekeepers answer", lambda: lakebase.condition("WriteQuorum").startswith("AllMembers"), 60)
    present = lakebase.pods()
    lakebase.change(overlay=None)
    lakebase.wait_ready()
    assert lakebase.pods() == present


@pytest.mark.promise("The same quantity in other words restarts no pod")
def test_equivalent_quantity_restarts_no_pod(lakebase: Lakebase, operator: OperatorProcess) -> None:
    """`0.1` and `100m` are the same CPU request, for safekeepers and computes alike."""
    present = lakebase.pods()

    for cpu in ("0.1", "100m"):
        asked = {"resources": {"requests": {"cpu": cpu}}}
        lakebase.change(safekeepers=asked, compute=asked)
        lakebase.wait_ready()
        operator.wait_rounds()

    assert not lakebase.status().get("notInForce")
    assert lakebase.pods() == present


@pytest.mark.promise("A rollout needs no spare room in a quota")
def test_rollout_proceeds_under_a_full_quota(lakebase: Lakebase) -> None:
    """The quota counts the old pod too, so waiting for room for an additional pod would block the rollout forever."""
    present, computes, quota = lakebase.pods(), lakebase.pods("compute"), ["quota", "full"]
    lakebase.namespace.kubectl("create", *quota, f"--hard=pods={len(present)}")
    path = "jsonpath={.status.used.pods}"
    wait_for(
        "all pods are counted",
        lambda: lakebase.namespace.kubectl("get", *quota, "-o", path) == str(len(present)),
        60,
    )

    lakebase.change(overlay=example_field("overlay.yaml", "overlay"))

    lakebase.wait_replaced("compute", computes)
    lakebase.namespace.kubectl("delete", *quota)


def listed(lakebase: Lakebase, resource: str, selector: str = "") -> dict[str, Any]:
    """Returns objects by name."""
    return {str(each["metadata"]["name"]): each for each in lakebase.namespace.listed(resource, selector)}


@pytest.mark.promise("A storage class for the computes' caches gives each compute a claim")
def test_cache_with_a_storage_class_leaves_the_nodes_disk(lakebase: Lakebase) -> None:
    """Kubernetes makes a claim of that class for each compute, which goes with its pod. No other member restarts."""
    computes, others = lakebase.pods("compute"), lakebase.pods("safekeeper") | lakebase.pods("pageserver")

    lakebase.change(compute={"cache": {"size": "1Gi", "storageClass": "encrypted"}})

    lakebase.wait_replaced("compute", computes)
    assert lakebase.pods("safekeeper") | lakebase.pods("pageserver") == others
    pods = listed(lakebase, "pods", "lakebase.dev/member")
    assert all(
        volume.get("emptyDir", {"medium": "Memory"}).get("medium") == "Memory"
        for pod in pods.values()
        for volume in pod["spec"]["volumes"]
    )

    def classes() -> dict[str, str]:
        claims = [each for name, each in listed(lakebase, "pvc").items() if name.endswith("-data")]
        return {each["metadata"]["ownerReferences"][0]["uid"]: each["spec"]["storageClassName"] for each in claims}

    wanted = {pods[name]["metadata"]["uid"]: "encrypted" for name in lakebase.pods("compute")}
    wait_for("a claim for each compute", lambda: classes() == wanted, 60, lambda: str(classes()))


def page_servers(lakebase: Lakebase) -> set[str]:
    """The page servers that have any object."""
    kinds = ("pods", "pvc", "services", "configmaps", "secrets", "pageservershards")
    names = [str(each["metadata"]["name"]) for kind in kinds for each in lakebase.namespace.listed(kind)]
    return set(re.findall(r"demo-ps-\d+", " ".join(names)))


@pytest.mark.promise("Resharding on Kubernetes leaves no object of the old page servers")
def test_page_servers_come_and_go_with_all_their_objects(lakebase: Lakebase) -> None:
    """No other member restarts."""
    others = lakebase.pods("compute") | lakebase.pods("safekeeper")

    for count, expected in ((3, {"demo-ps-1", "demo-ps-2", "demo-ps-3"}), (1, {"demo-ps-4"})):
        assert f"-> {count}: " in lakebase.command("reshard", str(count))
        wait_for(f"only {expected} have objects", lambda expected=expected: page_servers(lakebase) == expected, 60)

    lakebase.wait_ready()
    assert lakebase.pods("compute") | lakebase.pods("safekeeper") == others


@pytest.mark.promise("An idle lakebase causes no writes to the API server")
def test_autoscale_keeps_its_limits_and_writes_nothing_while_idle(lakebase: Lakebase, simulation: Simulation) -> None:
    """The loads stay in the operator's memory."""
    lakebase.change(pageServers={"autoscale": {"min": 2, "max": 4}})

    wait_for("a verdict on the load", lambda: ClusterStatus.model_validate(lakebase.status()).shards_note, 60)
    lakebase.wait_ready()

    simulation.wait_quiet(_QUIET_SECONDS)
    assert len(ClusterStatus.model_validate(lakebase.status()).shards) == 2
