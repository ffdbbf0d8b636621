"""P15: what many idle lakebases cost the operator and the API server, and how long the operator takes to bring all of them up.
lost-node: how soon it replaces the primaries of a lost node, while lakebases come and go.

The API server is real; nodes and members are simulated, and share the processor with the operator.
"""

import itertools
import os
import subprocess
import threading
from collections.abc import Generator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from time import perf_counter
from typing import cast

from bench.report import Row, fact
from bench.usage import cpu_seconds, resident_kib
from lakebase_operator.resources.kubernetes.meta import KINDS, LAKEBASE
from lakebase_testing.kubernetes import Document, Namespace, kubectl, wait_for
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
# The goals of a lost node are for 300 lakebases, of which it has 30 primaries, while 20 are created and deleted each minute.
_GOAL_WITH_LOST_NODE = 300
_LAKEBASES_PER_LOST = 10
_CHURN_SECONDS = 3 * _GOAL_WITH_LOST_NODE / LAKEBASES
_SHORT_LIFE_SECONDS = 30
_CHURN_BEFORE_SECONDS = 2 * _SHORT_LIFE_SECONDS
_REPLACED_SECONDS = 300
_LOOK_SECONDS = 0.25
_CHART_LIMIT_MIB = 512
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


def measure_lost_node() -> list[Row]:
    """Cuts the power of every tenth primary at once, while other lakebases are created and deleted. Raises: Unavailable."""
    with ApiServer() as server, Simulation() as simulation:
        fleets = [_create_batch(simulation, it, min(_BATCH, LAKEBASES - it)) for it in range(0, LAKEBASES, _BATCH)]
        with simulation.operator("operator") as operator:
            wait_for("every lakebase is looked after", lambda: _looked_after(operator) == LAKEBASES, _READY_SECONDS)
            primaries: dict[str, str] = {}
            for fleet in fleets:
                fleet.wait_ready(_READY_SECONDS, operator.check)
                statuses = sorted(fleet.statuses().items())[::_LAKEBASES_PER_LOST]
                primaries |= {
                    KINDS[LAKEBASE].path(fleet.namespace.name, name): str(it["primary"]) for name, it in statuses
                }
            with _churn(simulation):
                cpu, begun = cpu_seconds(operator.process.pid), perf_counter()
                hold(_CHURN_BEFORE_SECONDS)
                cores = (cpu_seconds(operator.process.pid) - cpu) / (perf_counter() - begun)
                cpu = cpu_seconds(operator.process.pid)
                simulation.cut_power(set(primaries.values()))
                seconds = _until_replaced(server, primaries)
                cpu = cpu_seconds(operator.process.pid) - cpu
            peak_mib = resident_kib(operator.process.pid, peak=True) / 1024
            assert "no longer leads" not in operator.process.log_text(), operator.last_lines()
    print(f"  replaced after {', '.join(f'{it:.1f}' for it in seconds)} s, with {cpu:.2f} s of CPU", flush=True)
    many, has_goal = (
        f"{LAKEBASES} lakebases and {60 / _CHURN_SECONDS:g} new ones a minute",
        LAKEBASES == _GOAL_WITH_LOST_NODE,
    )
    return [
        fact(
            "lost-node",
            f"until {len(primaries)} lost primaries are replaced, with {many}",
            "s",
            max(seconds),
            10 if has_goal else None,
        ),
        fact(
            "lost-node-memory",
            f"the operator's peak memory with {many}",
            "MiB",
            peak_mib,
            _CHART_LIMIT_MIB if has_goal else None,
        ),
        fact("lost-node-cpu", f"the operator's CPU with {many}", "cores", cores),
    ]


@contextmanager
def _churn(simulation: Simulation) -> Generator[None]:
    """Creates a lakebase every `_CHURN_SECONDS` during the block, and deletes each after `_SHORT_LIFE_SECONDS`."""
    namespace, ended = Namespace("bench-churn", has_object_store=False), threading.Event()

    def churn() -> None:
        begun, names = perf_counter(), list[str]()
        for count in itertools.count():
            if ended.wait(begun + count * _CHURN_SECONDS - perf_counter()):
                return
            if len(names) * _CHURN_SECONDS >= _SHORT_LIFE_SECONDS:
                namespace.kubectl("delete", "lakebase", names.pop(0), "--wait=false")
            names += Fleet(namespace, 1, simulation.object_storage, first=LAKEBASES + count).names

    with ThreadPoolExecutor(1) as thread:
        churning = thread.submit(churn)
        try:
            yield
        finally:
            ended.set()
        churning.result()


def _until_replaced(server: ApiServer, primaries: Mapping[str, str]) -> list[float]:
    """Returns the seconds until each lakebase has finished a failover. primaries: the lost ones, by the lakebase's path."""
    begun, seconds = perf_counter(), dict[str, float]()
    while left := primaries.keys() - seconds.keys():
        assert perf_counter() - begun < _REPLACED_SECONDS, f"not replaced: {sorted(left)}"
        hold(_LOOK_SECONDS)
        for path in left:
            status = cast("Document", server.request("GET", path)["status"])
            if status.get("primary") not in (None, "", primaries[path]) and not status.get("failover"):
                seconds[path] = perf_counter() - begun
    return sorted(seconds.values())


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
