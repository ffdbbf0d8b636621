"""Branches and restores with a real API server, garbage collector and operator. The members are simulated, and have no rows.

The tests share one lakebase, and each begins with what the one before has left.
"""

import base64
import json
from pathlib import Path

import pytest

from lakebase_testing.kubernetes import TOP, Lakebase, kubectl, run, wait_for
from lakebase_testing.kubernetes_branch import Branch, listed_branches, typed_status
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation


@pytest.fixture(scope="module")
def branch(lakebase: Lakebase) -> Branch:
    """The Ready branch `pr-1`."""
    found = Branch(lakebase, "pr-1").apply()
    found.wait_ready(60)
    return found


def uuid_of(found: Lakebase) -> str:
    """Returns the UUID of a branch, or of the state that a lakebase serves."""
    identity = typed_status(found).identity
    assert identity is not None
    return identity.branch


def stored(simulation: Simulation) -> set[str]:
    """Returns the UUIDs in the newest branch list in object storage."""
    newest = max(Path(simulation.object_storage.removeprefix("file://")).glob("*/branch-lists/*"))
    return {each["branch"] for each in json.loads(newest.read_text())["branches"]}


def certificate(found: Lakebase, member: str, field: str) -> str:
    """Returns a field of a member's certificate as openssl prints it."""
    data = found.namespace.kubectl("get", "secret", f"{member}-tls", "-o", r"jsonpath={.data.tls\.crt}")
    return run("openssl", "x509", "-noout", field, text=base64.b64decode(data).decode())


def test_a_branch_has_members_a_login_and_certificates_of_its_own(
    lakebase: Lakebase, branch: Branch, operator: OperatorProcess
) -> None:
    """It has no safekeepers, no authority, no budget and no removal note, and the lakebase's selectors match nothing of it."""
    secrets = {name for name in branch.objects() if name.startswith("secret/")}
    table = lakebase.namespace.kubectl("get", "branches").splitlines()

    assert set(branch.pods()) == {"pr-1-0", "pr-1-ps-0"}
    assert not set(lakebase.pods()) & set(branch.pods())
    assert secrets == {"secret/pr-1-app", "secret/pr-1-0-tls", "secret/pr-1-ps-0-tls"}
    assert uuid_of(branch) in certificate(branch, "pr-1-0", "-subject")
    assert uuid_of(lakebase) not in certificate(lakebase, "demo-0", "-subject")
    assert table[1].split()[:3] == ["pr-1", "demo", "demo"]
    assert 'lakebase_operator_term{cluster="demo/pr-1"' in operator.metrics()


def test_a_restore_and_its_undo_replace_the_members_and_leave_branches_alone(
    lakebase: Lakebase, branch: Branch
) -> None:
    """The endpoint leads to the new primary, and the old state's volumes go even with `deletionPolicy: Retain`."""
    first, pods = uuid_of(lakebase), branch.pods()

    lakebase.command("restore", "--to", typed_status(lakebase).commit_lsn, "--yes")

    path = "jsonpath={.endpoints[*].targetRef.name}"
    assert uuid_of(lakebase) != first
    assert lakebase.primary() not in ("demo-0", "demo-1")
    wait_for(
        "the endpoint",
        lambda: lakebase.namespace.kubectl("get", "endpointslice/demo-rw", "-o", path) == lakebase.primary(),
        10,
    )
    wait_for("the old volume is gone", lambda: "demo-ps-0" not in lakebase.namespace.kubectl("get", "pvc"), 60)

    lakebase.command("restore", "--undo", "--yes")

    lakebase.wait_ready(60)
    assert uuid_of(lakebase) == first
    assert branch.pods() == pods


def test_a_deleted_branch_goes_with_its_objects_and_its_name_is_free_at_once(
    simulation: Simulation, lakebase: Lakebase, branch: Branch
) -> None:
    """A pipeline deletes and applies one name again and again. A branch of the deleted one stays."""
    child = Branch(lakebase, "child").apply(parent=branch.name)
    child.wait_ready(60)
    earlier = uuid_of(branch)

    lakebase.namespace.kubectl("delete", branch.resource, branch.name)
    branch.apply().wait_ready(60)

    assert uuid_of(branch) != earlier
    assert uuid_of(branch) in certificate(branch, "pr-1-0", "-subject")
    assert stored(simulation) & {earlier, uuid_of(branch), uuid_of(child)} == {uuid_of(branch), uuid_of(child)}

    expired = uuid_of(child)
    child.change(expiresAfter="1s")

    child.wait_phase("Expired")
    wait_for("its members and data are gone", lambda: not child.pods() and expired not in stored(simulation), 60)
    child.delete()
    wait_for("all of it is gone", lambda: not child.objects() and set(listed_branches(lakebase)) == {"pr-1"}, 30)


def test_a_branch_waits_for_its_deleted_lakebase(lakebase: Lakebase, branch: Branch) -> None:
    """With `Retain`, the same manifest finds the lakebase's data again, and that of its branches."""
    before, found = uuid_of(branch), json.loads(lakebase.namespace.kubectl("get", "lakebase/demo", "-o", "json"))

    lakebase.delete()

    wait_for("the branch has no pods", lambda: not branch.pods(), 60)
    assert branch.condition("Ready").startswith("LakebaseMissing: there is no LakebaseCluster demo")

    again = {**found, "metadata": {"name": "demo"}, "status": None}
    lakebase.namespace.kubectl("apply", "-f", "-", text=json.dumps(again))

    branch.wait_ready(60)
    assert uuid_of(branch) == before


def test_branches_keep_their_data_when_their_definition_goes_and_are_managed_when_it_is_back(
    simulation: Simulation, lakebase: Lakebase, branch: Branch, operator: OperatorProcess
) -> None:
    """`kubectl delete -f crds/` deletes all Branches before any lakebase. An upgrade without the definition looks the same."""
    before, primary = uuid_of(branch), lakebase.primary()

    kubectl("delete", "crd", branch.resource)
    try:
        wait_for("the operator has noticed", lambda: "Branches are not managed" in operator.process.log_text(), 30)
        wait_for("the branch's pods are gone", lambda: not branch.pods(), 60)
        simulation.kill(primary)
        wait_for("the lakebase fails over", lambda: lakebase.primary() != primary, 30)
        assert before in stored(simulation)
    finally:
        kubectl("apply", "-f", str(TOP / "crds" / "branches.yaml"))

    wait_for("the deleted branch's data goes", lambda: before not in stored(simulation), 60)
