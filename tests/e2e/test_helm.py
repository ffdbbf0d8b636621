"""Installs the chart with non-default values. `test_chart.py` checks what the chart renders."""

import json

import pytest
import yaml

from lakebase_testing.helm import NAMESPACE, RELEASE, USUAL, install, template, uninstall
from lakebase_testing.kubernetes import TOP, Lakebase, Namespace, Writer, kubectl, run, wait_for
from lakebase_testing.kubernetes_operator import leader, operator_kubectl

pytestmark = pytest.mark.usefixtures("usual_release")

POLICIES = {"demo-branches", "demo-clients", "demo-members"}
SELECTOR = f"app.kubernetes.io/instance={RELEASE}"


def pods(lakebase: Lakebase) -> dict[str, str]:
    """Returns the UID of each member's pod, by name. A changed UID means a restart."""
    found = json.loads(lakebase.namespace.kubectl("get", "pods", "-l", "lakebase.dev/cluster=demo", "-o", "json"))
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in found["items"]}


def wait_for_new_leader() -> None:
    """Waits until the replaced operators are gone and a new one leads.

    A rollout counts as finished while they still terminate, and they log refusals, since the upgrade has taken their rights.
    """

    def is_replaced() -> bool:
        found = json.loads(operator_kubectl("get", "pods", "--selector", SELECTOR, "--output=json"))
        known = [pod["metadata"] for pod in found["items"]]
        return all("deletionTimestamp" not in meta for meta in known) and leader() in [meta["name"] for meta in known]

    wait_for("only new operators, one of which leads", is_replaced, 90)


def refusals() -> list[str]:
    """Returns the log lines in which the API server forbade a request of the running operators."""
    logs = kubectl("--namespace", NAMESPACE, "logs", "--selector", SELECTOR, "--tail=-1", "--prefix")
    assert "leads, as" in logs
    # A terminating namespace forbids all creation, whatever the operator's permissions are.
    forbidden = [line for line in logs.splitlines() if "forbidden" in line.lower()]
    return [line for line in forbidden if "being terminated" not in line]


def test_the_api_server_takes_every_object_of_the_chart() -> None:
    """The API server validates more than helm does. Prometheus objects are left out, because this cluster lacks their CRDs."""
    values = ("networkPolicies.enabled=true", "ioUring.enabled=true", "monitoring.dashboard.enabled=true")
    documents = template(*values)

    taken = kubectl("apply", "--server-side", "--force-conflicts", "--dry-run=server", "-f", "-", text=documents)

    assert len(taken.splitlines()) == sum(document is not None for document in yaml.safe_load_all(documents))


def test_rendered_manifests_equal_what_helm_installs() -> None:
    """Users may apply the output of `helm template`. `kubectl diff` fails and prints the differences if there are any."""
    kubectl("diff", "-f", "-", text=template(USUAL))


def test_the_operator_may_run_where_the_policy_restricted_is_enforced() -> None:
    """A dry run of the label warns about pods that would violate the policy. All other tests enforce the policy on lakebases."""
    label = f"kubectl label --dry-run=server --overwrite namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted"

    said = run("sh", "-c", f"{label} 2>&1")

    assert "labeled" in said
    assert "Warning" not in said


def test_network_policies_are_added_to_a_running_lakebase_and_admit_its_clients(lakebase: Lakebase) -> None:
    """An upgrade of the operator must not restart any member."""
    before, writer = pods(lakebase), Writer(lakebase)

    install(USUAL, "networkPolicies.enabled=true")

    def names() -> set[str]:
        listed = lakebase.namespace.kubectl("get", "networkpolicies", "-o", "jsonpath={.items[*].metadata.name}")
        return set(listed.split())

    wait_for("the policies", lambda: names() == POLICIES, 60)
    lakebase.namespace.kubectl("delete", "networkpolicy", *POLICIES)
    wait_for("the policies once more", lambda: names() == POLICIES, 60)
    lakebase.wait_ready()
    writer.wait_goes_on(len(writer.acknowledged()))
    writer.stop_and_judge()
    assert {name: uid for name, uid in pods(lakebase).items() if name in before} == before


def test_an_operator_of_one_namespace_needs_no_rights_in_others(lakebase: Lakebase) -> None:
    """A namespaced operator manages its own namespace and ignores the rest. A cluster-wide operator then picks up the rest."""
    elsewhere = Namespace("e2e-helm-elsewhere")
    install(USUAL, f"namespaces={{{lakebase.namespace.name}}}")
    wait_for_new_leader()
    other = Lakebase(elsewhere)

    lakebase.namespace.kubectl("delete", "pod", lakebase.replicas()[0])
    # The new replica may have a different name.
    wait_for("another replica", lambda: len(lakebase.replicas()) == 2, 120)
    lakebase.wait_ready()
    assert refusals() == []
    assert other.status() == {"observedGeneration": -1}

    install(USUAL)
    wait_for_new_leader()
    other.wait_ready()
    assert refusals() == []
    elsewhere.delete()


def test_a_removed_release_can_be_installed_in_another_namespace() -> None:
    """Regression: Helm refused the new release because the CRDs of the removed release still existed."""
    elsewhere = "e2e-helm-again"
    resources = [
        "crd",
        *(f"{path.stem}.lakebase.dev" for path in (TOP / "crds").glob("*.yaml")),
    ]
    # Make the CRDs look as if a removed release had left them behind.
    left = [f"meta.helm.sh/release-name={RELEASE}", f"meta.helm.sh/release-namespace={NAMESPACE}"]
    kubectl("annotate", *resources, *left, "--overwrite")
    kubectl("label", *resources, "app.kubernetes.io/managed-by=Helm", "--overwrite")
    uninstall()
    try:
        said = install(namespace=elsewhere)
        uninstall(elsewhere)
    finally:
        kubectl("delete", "namespace", elsewhere, "--ignore-not-found", "--timeout=100s")
        kubectl("annotate", *resources, *(f"{note.partition('=')[0]}-" for note in left))
        kubectl("label", *resources, "app.kubernetes.io/managed-by-")
        install(USUAL)

    assert "The custom resources are not part of this release" in said


@pytest.mark.promise("Commits go on while the chart is removed and installed again")
def test_a_release_that_is_removed_leaves_lakebases_as_they_are(lakebase: Lakebase) -> None:
    """Commits continue without an operator, and a reinstalled operator adopts the running members."""
    before, writer = pods(lakebase), Writer(lakebase)

    uninstall()
    writer.wait_goes_on(len(writer.acknowledged()))
    install(USUAL)

    # Until an operator leads, the status is the one from before the removal.
    wait_for_new_leader()
    lakebase.wait_ready()
    writer.stop_and_judge()
    assert {name: uid for name, uid in pods(lakebase).items() if name in before} == before
