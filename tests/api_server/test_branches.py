"""Branches and restores with a real API server, garbage collector and operator. The members are simulated, and have no rows.

Expiry, and the deletion of the lakebase or of the definition: `test_many_branches.py`.
"""

import base64

import pytest

from lakebase_testing.kubernetes import Lakebase, run, wait_for
from lakebase_testing.kubernetes_branch import Branch, listed_branches, typed_status, uuid_of
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation


@pytest.fixture(scope="module")
def branch(lakebase: Lakebase) -> Branch:
    """The Ready branch `pr-1`."""
    found = Branch(lakebase, "pr-1").apply()
    found.wait_ready(60)
    return found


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
    """A pipeline deletes and applies one name again and again."""
    earlier = uuid_of(branch)

    lakebase.namespace.kubectl("delete", branch.resource, branch.name)
    branch.apply().wait_ready(60)

    assert uuid_of(branch) in certificate(branch, "pr-1-0", "-subject")
    assert simulation.stored_branches(lakebase.status()) & {earlier, uuid_of(branch)} == {uuid_of(branch)} != {earlier}

    branch.delete()

    wait_for("all of it is gone", lambda: not branch.objects() and not listed_branches(lakebase), 30)
