"""P15: what many idle lakebases cost the operator and the API server, and how long the operator takes to bring all of them up.

The API server is real; nodes and members are simulated, and share the processor with the operator.
"""

import os
import subprocess
from time import perf_counter

from bench.report import Row, fact
from bench.usage import cpu_seconds, resident_kib
from lakebase_testing.kubernetes import Namespace, kubectl, wait_for
from lakebase_testing.metrics import buckets, quantile, samples, total, writes
from lakebase_testing.waiting import hold
from simulated_nodes.api_server import ApiServer
from simulated_nodes.fleet import Fleet
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

# The goals are for 1,000 lakebases. Fewer of them show the cost of one, and leave two cores time for other rows.
_GOAL_LAKEBASES = 1000
_USUAL_LAKEBASES = _GOAL_LAKEBASES if os.environ.get("LAKEBASE_BENCH_LARGE") else 100
LAKEBASES = int(os.environ.get("LAKEBASE_BENCH_LAKEBASES", _USUAL_LAKEBASES))
_READY_SECONDS = 6 * LAKEBASES
# How many lakebases are declared at once. If 300 begin together on two cores, calls time out and their first primaries are
# replaced again and again. An operator that adds batches to more than 200 lakebases loses its lease.
_BATCH = 50
_QUIET_SECONDS = 300
_SETTLED_SECONDS = 10
_IDLE_SECONDS = 60
_ROUND = "lakebase_operator_round_seconds"
_GLANCES = "lakebase_operator_glances_total"


def measure() -> list[Row]:
    """Creates the lakebases in batches, starts one operator for all of them, and leaves them idle. Raises: Unavailable."""
    with ApiServer(), Simulation() as simulation:
        begun = perf_counter()
        fleets: list[Fleet] = []
        for first in range(0, LAKEBASES, _BATCH):
            count = min(_BATCH, LAKEBASES - first)
            fleets.append(_create_batch(simulation, first, count))
            print(f"  {first + count} are ready after {perf_counter() - begun:.0f} s", flush=True)
        converged = perf_counter() - begun

        begun = perf_counter()
        with simulation.operator("operator") as operator:
            wait_for("every lakebase is looked after", lambda: _looked_after(operator) == LAKEBASES, _READY_SECONDS)
            started = perf_counter() - begun
            print(f"  one operator looks after all of them after {started:.0f} s", flush=True)
            for fleet in fleets:
                fleet.wait_ready(_READY_SECONDS, operator.check)
            _wait_quiet()

            before, cpu, written = operator.metrics(), cpu_seconds(operator.process.pid), _written()
            hold(_IDLE_SECONDS)
            written, cpu = _written() - written, cpu_seconds(operator.process.pid) - cpu
            after = operator.metrics()
            rounds = buckets(after, _ROUND) - buckets(before, _ROUND)
            glances = total(after, _GLANCES) - total(before, _GLANCES)
            resident_mb = resident_kib(operator.process.pid) * 1024 / 1e6
    print(
        f"  {rounds[float('inf')] / _IDLE_SECONDS:.0f} rounds and {glances / _IDLE_SECONDS:.0f} glances a second",
        flush=True,
    )
    many = f"{LAKEBASES} idle lakebases"
    return [
        fact("P15", f"the operator's CPU in a second for each of {many}", "ms", cpu / _IDLE_SECONDS / LAKEBASES * 1000),
        _of_many("P15-round", f"99 % of the rounds of {many} take at most", "s", quantile(rounds, 0.99), 1.0),
        _of_many("P15-memory", f"resident memory of the operator of {many}", "MB", resident_mb, 300),
        _of_many("P15-start", f"from the operator's start to the first round of each of {many}", "s", started, 30),
        fact("P15-converge", f"until {LAKEBASES} lakebases are ready, declared {_BATCH} at a time", "s", converged),
        fact("P15-writes", f"writes to the API server in {_IDLE_SECONDS} s of {many}, leases aside", "", written, 0),
    ]


def _create_batch(simulation: Simulation, first: int, count: int) -> Fleet:
    """Brings up lakebases in a namespace of their own, under an operator that sees no others and ends when they are ready."""
    namespace = Namespace(f"bench-{first}", has_object_store=False)
    with simulation.operator(f"operator-{first}").restrict_to(namespace.name) as operator:
        fleet = Fleet(namespace, count, simulation.object_storage, first=first)
        fleet.wait_ready(_READY_SECONDS, operator.check)
    return fleet


def _of_many(row_id: str, what: str, unit: str, ours: float, goal: float) -> Row:
    """A row whose goal applies only with 1,000 lakebases."""
    return fact(row_id, what, unit, ours, goal if LAKEBASES == _GOAL_LAKEBASES else None)


def _looked_after(operator: OperatorProcess) -> int:
    """The number of lakebases that had a round since the operator's start."""
    operator.check()
    try:
        said = operator.metrics()
    except subprocess.CalledProcessError:
        return 0  # The operator's metrics port does not listen yet.
    return sum(sample.value > 0 for sample in samples(said, f"{_ROUND}_count"))


def _written() -> int:
    return writes(kubectl("get", "--raw", "/metrics")).total()


def _wait_quiet() -> None:
    """Waits for the steps that the operator began when the last lakebase became ready."""

    def is_quiet() -> bool:
        before = _written()
        hold(_SETTLED_SECONDS)
        return _written() == before

    wait_for("nobody writes any more", is_quiet, _QUIET_SECONDS)
