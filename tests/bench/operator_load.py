"""P15: what many idle lakebases cost the operator and the API server, and how long the operator takes to bring all of them up.
lost-node: how soon it replaces the primaries of a lost node, while lakebases come and go.

The API server is real; nodes and members are simulated, and share the processor with the operator.
"""

import os
import subprocess
from collections import deque
from collections.abc import Sequence
from time import perf_counter
from typing import Self, cast

from bench.report import Row, fact
from bench.usage import cpu_seconds, resident_kib
from bench.variables import setting
from lakebase_operator.resources.kubernetes.meta import KINDS, LAKEBASE
from lakebase_testing.kubernetes import Document, kubectl, wait_for
from lakebase_testing.metrics import buckets, quantile, samples, total, writes
from lakebase_testing.waiting import hold
from simulated_nodes.api_server import ApiServer
from simulated_nodes.direct_namespace import DirectNamespace
from simulated_nodes.fleet import Fleet, manifest
from simulated_nodes.operator_process import OperatorProcess
from simulated_nodes.simulation import Simulation

# The goals are for 1,000 lakebases. Fewer of them show the cost of one, and leave two cores time for other rows.
_GOAL_LAKEBASES = 1000
_USUAL_LAKEBASES = _GOAL_LAKEBASES if os.environ.get("LAKEBASE_BENCH_LARGE") else 100
LAKEBASES = setting("LAKEBASES", _USUAL_LAKEBASES)
_READY_SECONDS = 6 * LAKEBASES
# How many lakebases are declared at once. If 300 begin together on two cores, calls time out and their first primaries are
# replaced again and again. An operator that adds batches to more than 200 lakebases loses its lease.
_BATCH = 50
# Where the start is not measured. Fewer take less work in all, and also get through on a busy machine.
_AT_ONCE = 10
_QUIET_SECONDS = 300
_SETTLED_SECONDS = 10
_IDLE_SECONDS = 60
# The goals of a lost node are for 300 lakebases, of which it has 30 primaries, while 20 are created and deleted each minute.
_GOAL_WITH_LOST_NODE = 300
_LAKEBASES_PER_LOST = 10
_CHURN_SECONDS = 3 * _GOAL_WITH_LOST_NODE / LAKEBASES
_SHORT_LIFE_SECONDS = 30
_USUAL_SECONDS = 30
_REPLACED_SECONDS = 300
_LOOK_SECONDS = 0.25
_CHART_LIMIT_MIB = 512
_ROUND = "lakebase_operator_round_seconds"
_GLANCES = "lakebase_operator_glances_total"


def measure() -> list[Row]:
    """Creates the lakebases in batches, starts one operator for all of them, and leaves them idle. Raises: Unavailable."""
    with ApiServer() as server, Simulation() as simulation:
        begun = perf_counter()
        fleets: list[Fleet] = []
        for first in range(0, LAKEBASES, _BATCH):
            count = min(_BATCH, LAKEBASES - first)
            fleets.append(_create_batch(server, simulation, first, count, _BATCH))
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
        batches = ((it, min(_BATCH, LAKEBASES - it)) for it in range(0, LAKEBASES, _BATCH))
        fleets = [_create_batch(server, simulation, first, count, _AT_ONCE) for first, count in batches]
        with simulation.operator("operator") as operator:
            wait_for("every lakebase is looked after", lambda: _looked_after(operator) == LAKEBASES, _READY_SECONDS)
            for fleet in fleets:
                fleet.wait_ready(_READY_SECONDS, operator.check)
            return _lose_node(server, simulation, operator, fleets)


def _lose_node(
    server: ApiServer, simulation: Simulation, operator: OperatorProcess, fleets: Sequence[Fleet]
) -> list[Row]:
    before, churn = _statuses(fleets), _Churn(server, simulation.object_storage)
    primaries = {path: str(before[path]["primary"]) for path in sorted(before)[::_LAKEBASES_PER_LOST]}
    churn.hold(_SHORT_LIFE_SECONDS)
    with _Work(operator, simulation) as usual:
        churn.hold(_USUAL_SECONDS)
    with _Work(operator, simulation) as loss:
        simulation.cut_power(set(primaries.values()))
        # One at a time, since only the last one counts, and each look takes the API server's time.
        for path, lost in primaries.items():
            while not _is_replaced(server, path, lost):
                assert perf_counter() - loss.begun < _REPLACED_SECONDS, f"not replaced: {path}"
                churn.hold(_LOOK_SECONDS)
    # The lost computes get successors, and the lakebases that were created during the loss become ready.
    churn.hold(_SHORT_LIFE_SECONDS)
    peak_mib = resident_kib(operator.process.pid, peak=True) / 1024
    assert "no longer leads" not in operator.process.log_text(), operator.last_lines()
    moved = {path for path, status in _statuses(fleets).items() if status["term"] != before[path]["term"]}
    print(f"  before the loss: {usual}\n  during the loss: {loss}", flush=True)
    many = f"{LAKEBASES} lakebases and {60 / _CHURN_SECONDS:g} new ones a minute"
    seconds_goal, memory_goal = (10, _CHART_LIMIT_MIB) if LAKEBASES == _GOAL_WITH_LOST_NODE else (None, None)
    replaced = f"until {len(primaries)} lost primaries are replaced"
    return [
        fact("lost-node", f"{replaced}, with {many}", "s", loss.seconds, seconds_goal),
        fact("lost-node-work", f"the operator's CPU time {replaced}", "s", loss.cpu_seconds),
        fact("lost-node-requests", f"its requests to the API server {replaced}", "", loss.requests.total()),
        fact("lost-node-memory", f"the operator's peak memory with {many}", "MiB", peak_mib, memory_goal),
        fact("lost-node-cpu", f"the operator's CPU with {many}", "cores", usual.cpu_seconds / usual.seconds),
        fact("lost-node-others", "failovers of lakebases that lost nothing", "", len(moved - primaries.keys()), 0),
        fact(
            "lost-node-unready",
            f"of {churn.deleted} short-lived lakebases, not ready after {_SHORT_LIFE_SECONDS} s",
            "",
            churn.unready,
            0,
        ),
    ]


class _Work:
    """What the operator does during a `with` block."""

    def __init__(self, operator: OperatorProcess, simulation: Simulation) -> None:
        self._pid, self._proxy = operator.process.pid, simulation.proxy

    def __enter__(self) -> Self:
        self.begun, self.cpu_seconds, self.requests = (
            perf_counter(),
            cpu_seconds(self._pid),
            self._proxy.requests.copy(),
        )
        return self

    def __exit__(self, *_: object) -> None:
        self.seconds, self.cpu_seconds = perf_counter() - self.begun, cpu_seconds(self._pid) - self.cpu_seconds
        self.requests = self._proxy.requests.copy() - self.requests

    def __str__(self) -> str:
        kinds = ", ".join(f"{count} {kind}" for kind, count in self.requests.most_common())
        return f"{self.cpu_seconds:.1f} s of CPU in {self.seconds:.1f} s, and {self.requests.total()} requests: {kinds}"


class _Churn:
    """Creates a lakebase every `_CHURN_SECONDS`, and deletes each after `_SHORT_LIFE_SECONDS`."""

    def __init__(self, server: ApiServer, object_storage: str) -> None:
        self._server, self._object_storage = server, object_storage
        self._path = KINDS[LAKEBASE].path(DirectNamespace(server, "bench-churn").name)
        self._begun, self._names = perf_counter(), deque[str]()
        self.deleted = self.unready = 0

    def hold(self, seconds: float) -> None:
        """Does what is due, also if it is late, until so many seconds have passed."""
        end = perf_counter() + seconds
        while (due := self._begun + (self.deleted + len(self._names)) * _CHURN_SECONDS) < end:
            hold(max(0, due - perf_counter()))
            self._names.append(f"short-{self.deleted + len(self._names)}")
            self._server.request("POST", self._path, manifest(self._names[-1], self._object_storage))
            if len(self._names) * _CHURN_SECONDS > _SHORT_LIFE_SECONDS:
                path = f"{self._path}/{self._names.popleft()}"
                self.unready += cast("Document", self._server.request("GET", path)["status"]).get("phase") != "Ready"
                self._server.request("DELETE", path)
                self.deleted += 1
        hold(max(0, end - perf_counter()))


def _statuses(fleets: Sequence[Fleet]) -> dict[str, Document]:
    """Returns the status of each lakebase, by its path."""
    return {
        KINDS[LAKEBASE].path(it.namespace.name, name): status for it in fleets for name, status in it.statuses().items()
    }


def _is_replaced(server: ApiServer, path: str, lost: str) -> bool:
    """Whether another compute has become the primary, and the read-write endpoint leads to it."""
    status = cast("Document", server.request("GET", path)["status"])
    return status.get("primary") not in (None, "", lost) and not status.get("failover")


def _create_batch(server: ApiServer, simulation: Simulation, first: int, count: int, at_once: int) -> Fleet:
    """Brings up lakebases in a namespace of their own, under an operator that sees no others and ends when they are ready."""
    fleet = Fleet(DirectNamespace(server, f"bench-{first}"), 0, simulation.object_storage, first=first)
    with simulation.operator(f"operator-{first}").restrict_to(fleet.namespace.name) as operator:
        while left := count - len(fleet.names):
            fleet.add(min(left, at_once))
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
