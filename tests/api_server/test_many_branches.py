"""Fifty branches of one lakebase under one operator. Each test begins with what the one before has left."""

import json
from typing import cast

import pytest
import yaml

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing.examples import example_manifest
from lakebase_testing.kubernetes import TOP, Document, Lakebase, kubectl, wait_for
from lakebase_testing.kubernetes_branch import Branch, listed_branches, uuid_of
from lakebase_testing.metrics import total
from lakebase_testing.waiting import hold
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

NAMES = [f"pr-{number}" for number in range(50)]
# Generous, because two cores do the work of a hundred machines.
_READY_SECONDS = 500
_QUIET_SECONDS = 15
# Twice the rate that `plan/pace.py` aims for, because some branches may still be settling.
_ROUNDS_PER_SECOND_MAX = 40


def statuses(lakebase: Lakebase) -> dict[str, ClusterStatus]:
    """Returns the status of each Branch, by name."""
    listed = json.loads(lakebase.namespace.kubectl("get", Branch.resource, "-o", "json"))["items"]
    return {each["metadata"]["name"]: ClusterStatus.model_validate(each.get("status", {})) for each in listed}


def wait_phase(lakebase: Lakebase, operator: OperatorProcess, phase: str) -> dict[str, ClusterStatus]:
    """Waits until all Branches have this phase, and returns their statuses."""

    def others() -> dict[str, str]:
        operator.check()
        return {name: status.summary for name, status in statuses(lakebase).items() if status.phase != phase}

    wait_for(f"all branches are {phase}", lambda: not others(), _READY_SECONDS, tell=lambda: str(others()))
    return statuses(lakebase)


def pods(lakebase: Lakebase) -> list[str]:
    """Returns the pods of all branches."""
    return lakebase.namespace.kubectl("get", "pods", "--selector", Branch.label, "-o", "name").split()


@pytest.fixture(scope="module", autouse=True)
def declared(lakebase: Lakebase) -> None:
    """Applies all Branches at once."""
    example = example_manifest("branch.yaml")
    documents = [{**example, "metadata": {"name": name}} for name in NAMES]
    lakebase.namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump_all(documents))


def test_fifty_branches_come_up_at_once_and_then_cost_few_rounds_and_no_writes(
    lakebase: Lakebase, operator: OperatorProcess
) -> None:
    """All terms are still the first: the busy operator has mistaken no primary for a lost one."""
    found = wait_phase(lakebase, operator, "Ready")
    hold(_QUIET_SECONDS)
    before = operator.metrics()
    hold(_QUIET_SECONDS)
    after = operator.metrics()

    names = ("lakebase_operator_round_seconds_count", "lakebase_operator_api_writes_total")
    rounds, writes = (total(after, name) - total(before, name) for name in names)
    assert {name: status.term for name, status in found.items()} == dict.fromkeys(NAMES, 1)
    assert lakebase.status()["term"] == 1
    assert 0 < rounds <= _ROUNDS_PER_SECOND_MAX * _QUIET_SECONDS
    assert writes == 0


def test_an_expired_branch_loses_its_members_and_data_and_its_child_goes_on(
    simulation: Simulation, lakebase: Lakebase, operator: OperatorProcess
) -> None:
    """The Branch stays, and exports no conditions that would fire alerts."""
    parent = Branch(lakebase, NAMES[0])
    child, expired = Branch(lakebase, "child").apply(parent=parent.name), uuid_of(parent)
    child.wait_ready(120)

    parent.change(expiresAfter="1s")

    parent.wait_phase("Expired")
    wait_for("its members are gone", lambda: not parent.pods(), 60)
    wait_for("its data is gone", lambda: expired not in simulation.stored_branches(lakebase.status()), 60)
    assert (listed_branches(lakebase)[parent.name], child.status()["phase"]) == ("Expired", "Ready")
    assert f'cluster="demo/{parent.name}"' not in operator.metrics()
    parent.delete()


def test_a_new_operator_takes_the_branches_over_and_restarts_nothing(
    lakebase: Lakebase, operator: OperatorProcess
) -> None:
    """It may hear of the Branches before their lakebase, and must not conclude that the lakebase is missing."""
    uids = ("get", "pods", "-o", "jsonpath={.items[*].metadata.uid}")
    before = lakebase.namespace.kubectl(*uids)

    operator.process.stop()
    operator.process.start()

    series = 'lakebase_operator_condition{cluster="demo/'
    wait_for("a new operator leads", lambda: operator.process.log_text().count("leads, as") == 2, 60)
    wait_for("each branch had a round", lambda: operator.metrics().count(f'{series}child"') > 0, 120)
    wait_phase(lakebase, operator, "Ready")
    assert lakebase.namespace.kubectl(*uids) == before


def test_branches_wait_for_their_deleted_lakebase(lakebase: Lakebase, operator: OperatorProcess) -> None:
    """With `Retain`, the same manifest finds the lakebase's data again, and that of its branches."""
    before = {name: status.identity for name, status in statuses(lakebase).items()}
    found = cast("Document", json.loads(lakebase.namespace.kubectl("get", "lakebase/demo", "-o", "json")))

    lakebase.delete()

    waiting = wait_phase(lakebase, operator, "Unavailable")
    wait_for("the branches have no pods", lambda: not pods(lakebase), _READY_SECONDS)
    assert all(status.reason("LakebaseMissing") for status in waiting.values())

    lakebase.namespace.kubectl(
        "apply", "-f", "-", text=json.dumps({**found, "metadata": {"name": "demo"}, "status": None})
    )

    assert {name: status.identity for name, status in wait_phase(lakebase, operator, "Ready").items()} == before


def test_branches_that_go_with_their_definition_keep_their_data_until_it_is_back(
    simulation: Simulation, lakebase: Lakebase, operator: OperatorProcess
) -> None:
    """`kubectl delete -f crds/` deletes all Branches before any lakebase. An upgrade without the definition looks the same."""
    before, primary = simulation.stored_branches(lakebase.status()), lakebase.primary()

    kubectl("delete", "crd", Branch.resource)
    try:
        wait_for("the operator has noticed", lambda: "Branches are not managed" in operator.process.log_text(), 60)
        wait_for("the branches' pods are gone", lambda: not pods(lakebase), _READY_SECONDS)
        simulation.kill(primary)
        wait_for("the lakebase fails over", lambda: lakebase.primary() != primary, 60)
        assert simulation.stored_branches(lakebase.status()) == before
    finally:
        kubectl("apply", "-f", str(TOP / "crds" / "branches.yaml"))

    main = {uuid_of(lakebase)}
    wait_for("their data goes", lambda: simulation.stored_branches(lakebase.status()) == main, _READY_SECONDS)
