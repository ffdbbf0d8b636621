"""A hundred lakebases under one operator: faults and deletions of some lakebases do not affect the rest."""

import time

import pytest

from lakebase_testing.kubernetes import Namespace, wait_for
from lakebase_testing.metrics import samples, total
from lakebase_testing.waiting import hold
from simulated_nodes.fleet import Fleet
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

COUNT = 100
# Generous, because two cores do the work of five hundred machines.
_READY_SECONDS = 1200
_GONE_SECONDS = 300
_QUIET_SECONDS = 10
# Twice the rate that `plan/pace.py` aims for, because some lakebases may still be settling.
_ROUNDS_PER_SECOND_MAX = 40

pytestmark = [pytest.mark.soak, pytest.mark.timeout(_READY_SECONDS + 300)]


@pytest.fixture(scope="module")
def fleet(simulation: Simulation, operator: OperatorProcess, namespace: Namespace) -> Fleet:
    """Ready lakebases that were applied at once."""
    found = Fleet(namespace, COUNT, simulation.object_storage)
    found.wait_ready(_READY_SECONDS, operator.check)
    return found


@pytest.mark.promise("One operator starts many lakebases or branches at once, and watches them at little cost")
def test_lakebases_come_up_at_once(fleet: Fleet) -> None:
    """Every lakebase is still in term 1: no slow primary was mistaken for a lost primary."""
    terms = {name: status["term"] for name, status in fleet.statuses().items()}
    assert terms == dict.fromkeys(fleet.names, 1)


@pytest.mark.promise("One operator starts many lakebases or branches at once, and watches them at little cost")
def test_healthy_lakebases_need_few_rounds(fleet: Fleet, operator: OperatorProcess) -> None:
    """Healthy lakebases get few full reconciliation rounds, while each primary is still checked every second.

    Regression: each lakebase asked for three rounds a second, and the operator could do only a hundred in total.
    """
    began_at, before = time.monotonic(), operator.metrics()
    hold(_QUIET_SECONDS)
    after = operator.metrics()

    names = ("lakebase_operator_round_seconds_count", "lakebase_operator_glances_total")
    rounds, glances = (total(after, name) - total(before, name) for name in names)
    assert rounds <= _ROUNDS_PER_SECOND_MAX * (time.monotonic() - began_at)
    assert glances >= len(fleet.names) * _QUIET_SECONDS


@pytest.mark.promise("On Kubernetes, a lost primary is replaced, and no commit is lost")
def test_lost_primaries_are_replaced_and_the_others_stay(fleet: Fleet, simulation: Simulation) -> None:
    """Simulates the loss of a node that hosts many primaries."""
    before = fleet.statuses()
    lost = fleet.names[::10]

    for name in lost:
        simulation.kill(str(before[name]["primary"]))

    def are_replaced() -> bool:
        now = fleet.statuses()
        return all(now[name]["primary"] != before[name]["primary"] for name in lost)

    wait_for("all of them have another primary", are_replaced, 300)
    fleet.wait_ready(_READY_SECONDS)
    after = fleet.statuses()
    assert [name for name in fleet.names if after[name]["term"] != before[name]["term"]] == lost


@pytest.mark.promise("A deleted lakebase leaves neither objects nor metrics behind")
def test_deleted_lakebases_leave_nothing_behind(fleet: Fleet, operator: OperatorProcess, namespace: Namespace) -> None:
    """Deleted lakebases leave neither objects nor operator metrics behind, and the others keep their terms."""
    deleted = fleet.names[::5]
    kept = [name for name in fleet.names if name not in deleted]
    before = fleet.statuses()

    namespace.kubectl("delete", "lakebase", *deleted, "--wait=false")

    selector = f"lakebase.dev/cluster in ({','.join(deleted)})"
    kinds = ("pods", "services", "configmaps", "computes", "safekeepers", "pageservershards")
    wait_for("they are gone", lambda: not any(namespace.listed(kind, selector) for kind in kinds), _GONE_SECONDS)

    def shown() -> set[str]:
        return {sample.labels["cluster"] for sample in samples(operator.metrics(), "lakebase_operator_term")}

    wait_for("their metrics are gone", lambda: shown() == set(kept), 60, lambda: str(shown()))
    after = fleet.statuses()
    assert {name: after[name]["term"] for name in kept} == {name: before[name]["term"] for name in kept}
