"""Branches with a real API server, garbage collector and operator. The members are simulated, and have no rows.

The tests of `many` branches come last, because the very last one deletes them all.
"""

import base64
import json
import time
from collections.abc import Iterator

import pytest
import yaml

from lakebase_operator.api.status import ClusterStatus, FailoverCause
from lakebase_testing.examples import example_manifest
from lakebase_testing.kubernetes import TOP, Lakebase, kubectl, run, wait_for
from lakebase_testing.kubernetes_branch import Branch, listed_branches, typed_status, uuid_of
from lakebase_testing.metrics import total
from simulated_nodes.api_server import ApiServer
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

# Generous, because two cores do the work of a hundred machines.
_READY_SECONDS = 500
_QUIET_SECONDS = 12
# Twice the rate that `plan/pace.py` aims for, because some branches may still be settling.
_ROUNDS_PER_SECOND_MAX = 40


@pytest.fixture(scope="module", autouse=True)
def no_branch_stays(lakebase: Lakebase) -> Iterator[None]:
    """The next module takes the lakebase over, also if the last test here has not run."""
    yield
    lakebase.namespace.kubectl("delete", Branch.resource, "--all")


@pytest.fixture(scope="module")
def branch(lakebase: Lakebase) -> Branch:
    """The Ready branch `pr-1`."""
    found = Branch(lakebase, "pr-1").apply()
    found.wait_ready()
    return found


def certificate(found: Lakebase, member: str, field: str) -> str:
    """Returns a field of a member's certificate as openssl prints it."""
    data = found.namespace.kubectl("get", "secret", f"{member}-tls", "-o", r"jsonpath={.data.tls\.crt}")
    return run("openssl", "x509", "-noout", field, text=base64.b64decode(data).decode())


@pytest.mark.promise("A Branch has its own members, login and certificates, which go with it")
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


@pytest.mark.promise("A Branch has its own members, login and certificates, which go with it")
def test_a_deleted_branch_goes_with_its_objects_and_its_name_is_free_at_once(
    simulation: Simulation, lakebase: Lakebase, branch: Branch
) -> None:
    """A pipeline deletes and applies one name again and again."""
    earlier = uuid_of(branch)

    lakebase.namespace.kubectl("delete", branch.resource, branch.name)
    branch.apply().wait_ready()

    assert uuid_of(branch) in certificate(branch, "pr-1-0", "-subject")
    assert uuid_of(branch) in simulation.stored_branches(lakebase.status()) - {earlier}
    wait_for("the earlier data is gone", lambda: earlier not in simulation.stored_branches(lakebase.status()), 60)

    branch.delete()

    wait_for("all of it is gone", lambda: not branch.objects() and not listed_branches(lakebase), 60)


def statuses(lakebase: Lakebase) -> dict[str, ClusterStatus]:
    """Returns the status of each Branch, by name."""
    listed = lakebase.namespace.listed(Branch.resource)
    return {str(each["metadata"]["name"]): ClusterStatus.model_validate(each.get("status", {})) for each in listed}


def wait_phase(lakebase: Lakebase, operator: OperatorProcess, phase: str) -> dict[str, ClusterStatus]:
    """Waits until all Branches have this phase, and returns their statuses."""

    def others() -> dict[str, str]:
        operator.check()
        return {name: status.summary for name, status in statuses(lakebase).items() if status.phase != phase}

    wait_for(f"all branches are {phase}", lambda: not others(), _READY_SECONDS, tell=lambda: str(others()))
    return statuses(lakebase)


def pods(lakebase: Lakebase) -> list[str]:
    """Returns the pods of all branches."""
    return [str(pod["metadata"]["name"]) for pod in lakebase.namespace.listed("pods", Branch.label)]


@pytest.fixture(scope="module", params=[2, pytest.param(50, marks=pytest.mark.soak)])
def many(lakebase: Lakebase, operator: OperatorProcess, request: pytest.FixtureRequest) -> list[str]:
    """The names of Ready Branches that were applied at once."""
    example, names = (example_manifest("branch.yaml"), [f"many-{number}" for number in range(request.param)])
    documents = [{**example, "metadata": {"name": name}} for name in names]
    lakebase.namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump_all(documents))
    wait_phase(lakebase, operator, "Ready")
    return names


@pytest.mark.promise("One operator starts many lakebases or branches at once, and watches them at little cost")
def test_branches_come_up_at_once_and_then_cost_few_rounds_and_no_writes(
    many: list[str], simulation: Simulation, lakebase: Lakebase, operator: OperatorProcess
) -> None:
    """All terms are still the first: the busy operator has mistaken no primary for a lost one."""
    began_at, before = time.monotonic(), operator.metrics()

    simulation.wait_quiet(_QUIET_SECONDS)

    name = "lakebase_operator_round_seconds_count"
    rounds = total(operator.metrics(), name) - total(before, name)
    assert 0 < rounds <= _ROUNDS_PER_SECOND_MAX * (time.monotonic() - began_at)
    assert {name: status.term for name, status in statuses(lakebase).items()} == dict.fromkeys(many, 1)
    assert FailoverCause.PRIMARY_UNREACHABLE not in [change.cause for change in typed_status(lakebase).failovers]


@pytest.mark.promise("An expired Branch loses its members and its data")
def test_an_expired_branch_loses_its_members_and_data_and_its_child_goes_on(
    many: list[str], simulation: Simulation, lakebase: Lakebase, operator: OperatorProcess
) -> None:
    """The Branch stays, and exports no conditions that would fire alerts."""
    parent = Branch(lakebase, many[0])
    child, expired = (Branch(lakebase, "child").apply(parent=parent.name), uuid_of(parent))
    child.wait_ready(120)

    parent.change(expiresAfter="1s")

    parent.wait_phase("Expired")
    wait_for("its members are gone", lambda: not parent.pods(), 60)
    wait_for("its data is gone", lambda: expired not in simulation.stored_branches(lakebase.status()), 60)
    wait_for("the lakebase lists it as expired", lambda: listed_branches(lakebase).get(parent.name) == "Expired", 60)
    child.wait_phase("Ready")
    wait_for("its metrics are gone", lambda: f'cluster="demo/{parent.name}"' not in operator.metrics(), 60)
    parent.delete()


@pytest.mark.promise("A new or restarted operator restarts no member")
@pytest.mark.usefixtures("many")
def test_a_new_operator_takes_the_branches_over_and_restarts_nothing(
    api_server: ApiServer, lakebase: Lakebase, operator: OperatorProcess
) -> None:
    """It may hear of the Branches before their lakebase, and must not conclude that the lakebase is missing."""
    uids = ("get", "pods", "-o", "jsonpath={.items[*].metadata.uid}")
    before = lakebase.namespace.kubectl(*uids)

    operator.process.stop()
    operator.process.start()

    api_server.wait_leader(operator.name)
    series = [f'lakebase_operator_condition{{cluster="demo/{name}"' for name in statuses(lakebase)]
    wait_for("each branch had a round", lambda: all(map(operator.metrics().count, series)), 120)
    wait_phase(lakebase, operator, "Ready")
    assert lakebase.namespace.kubectl(*uids) == before


@pytest.mark.promise("A deleted lakebase's data is found again when its manifest is applied again")
@pytest.mark.usefixtures("many")
def test_branches_wait_for_their_deleted_lakebase(lakebase: Lakebase, operator: OperatorProcess) -> None:
    """With `Retain`, the same manifest finds the lakebase's data again, and that of its branches."""
    before = {name: status.identity for name, status in statuses(lakebase).items()}
    found = lakebase.namespace.get("lakebase", "demo")

    lakebase.delete()

    wait_phase(lakebase, operator, "Unavailable")
    wait_for("the branches have no pods", lambda: not pods(lakebase), _READY_SECONDS)
    # A branch's last round may have found it unavailable for another reason: the safekeepers had gone.
    wait_for("each says why", lambda: all(it.reason("LakebaseMissing") for it in statuses(lakebase).values()), 60)

    lakebase.namespace.kubectl(
        "apply", "-f", "-", text=json.dumps({**found, "metadata": {"name": "demo"}, "status": None})
    )

    assert {name: status.identity for name, status in wait_phase(lakebase, operator, "Ready").items()} == before


@pytest.mark.promise("Branches keep their data while the definition of Branch is deleted")
@pytest.mark.usefixtures("many")
def test_branches_that_go_with_their_definition_keep_their_data(
    simulation: Simulation, lakebase: Lakebase, operator: OperatorProcess
) -> None:
    """`kubectl delete -f crds/` deletes all Branches before any lakebase. An upgrade without the definition looks the same."""
    lakebase.wait_ready()
    uuids = {name: uuid_of(Branch(lakebase, name)) for name in statuses(lakebase)}
    known = set(uuids.values())
    primary, logged = lakebase.primary(), len(operator.process.log_text())

    kubectl("delete", "crd", Branch.resource)
    try:
        wait_for(
            "the operator has noticed", lambda: "Branches are not managed" in operator.process.log_text()[logged:], 60
        )
        wait_for("the branches' pods are gone", lambda: not pods(lakebase), _READY_SECONDS)
        simulation.kill(primary)
        wait_for("the lakebase fails over", lambda: lakebase.primary() != primary, 60)
        assert simulation.stored_branches(lakebase.status()) >= known != set()
    finally:
        kubectl("apply", "-f", str(TOP / "crds" / "branches.yaml"))

    wait_for("the lakebase has decided", lambda: "Made" not in listed_branches(lakebase).values(), 60)
    assert listed_branches(lakebase) == dict.fromkeys(uuids, "Unclaimed")
    assert simulation.stored_branches(lakebase.status()) >= known

    for name, uuid in uuids.items():
        Branch(lakebase, name).apply(id=uuid)
    wait_for("they are taken up", lambda: listed_branches(lakebase) == dict.fromkeys(uuids, "Made"), 60)
    lakebase.namespace.kubectl("delete", Branch.resource, "--all")
    wait_for("their data goes", lambda: not known & simulation.stored_branches(lakebase.status()), _READY_SECONDS)
