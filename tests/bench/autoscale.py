"""autoscale: p99 of reads over a recorded day, with the CPU request that follows the load ÷ with a fixed size for the peak.

The node is one core, and so are `max`, the limit and the fixed size. A neighbour has requested the rest of the node: what
autoscaling has freed, and nothing beside the fixed size. Both have cgroups as the kubelet sets them. The client has another core.

The rule is replayed for the whole day, and a sample of its seconds is played. Both sizes get the same arrivals, and a latency
counts from the arrival. All pages are in PostgreSQL's buffers, so the engine's build hardly matters.

What this leaves out: on a larger node a query may find a free core, while here it meets every job of the neighbour. The replay
has no waits for the CPU, which would enlarge rises. And each second begins without a queue, which shortens the longest waits.
"""

import os
import random
import select
import sys
import tempfile
import time
from bisect import bisect
from collections import defaultdict, deque
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise, takewhile
from pathlib import Path

import psycopg
from psycopg.pq import ExecStatus
from psycopg.pq.abc import PGconn

from bench.jobs import client
from bench.report import Row, compare
from bench.usage import of_processes
from lakebase_testing import procfs
from lakebase_testing.clients import Pgbench
from lakebase_testing.environment import Unavailable
from lakebase_testing.local import LocalLakebase
from lakebase_testing.size_replay import CPU_MAX, recorded_day, requests
from lakebase_testing.waiting import PATIENCE_SECONDS

_GOAL = 1.1
_CASES = {"idle": "nothing", "half": "half of its request", "full": "all that it can get"}
# Seconds are grouped by demand ÷ request. Each band is played equally often, since the rare ones decide the p99.
_BANDS = (0, 0.3, 0.45, 0.6, 0.75, 1, float("inf"))
_DRAWS = 6
_ROUNDS = 3
_CONNECTIONS = 16
# It takes 2 to 3 ms on a Xeon of 2.0 GHz.
_QUERY = b"select sum(abalance) from pgbench_accounts where aid <= 4000"
# Runs short jobs at random times, which use the given share of a core. With a share of 0 it only waits to be ended.
_NEIGHBOUR = """
import random, sys, time, timeit
job = lambda: sum(range(50_000))
rate = float(sys.argv[1]) / min(timeit.repeat(job, number=1, repeat=3))
random.seed(sys.argv[2])
print(flush=True)
due = time.monotonic()
while rate:
    due += random.expovariate(rate)
    if (early := due - time.monotonic()) > 0:
        time.sleep(early)
    job()
time.sleep(60)
"""


@dataclass(frozen=True)
class Moment:
    """A second of the day. Demand and request are shares of `max`."""

    demand: float
    request: float
    weight: float
    """The share of the day's transactions that this second stands for."""


Played = tuple[Moment, list[float]]
"""A moment with the latencies of its transactions, in seconds."""


def measure() -> list[Row]:
    """Plays each moment with both sizes beside each neighbour. Raises: Unavailable without root, cgroups or a second core."""
    played: defaultdict[tuple[str, bool], list[Played]] = defaultdict(list)
    with _cgroups() as groups, LocalLakebase() as lakebase, ExitStack() as stack:
        primary = lakebase.wait_ready().primary
        Pgbench.initialise(lakebase.dsn(), 1)
        sessions = [stack.enter_context(psycopg.connect(lakebase.direct(primary))) for _ in range(_CONNECTIONS)]
        connections, agent = [it.pgconn for it in sessions], lakebase.process(primary).pid
        compute, cores = [agent, *procfs.descendants(agent)], sorted(os.sched_getaffinity(0))
        stack.callback(os.sched_setaffinity, 0, cores)
        _place([os.getpid()], groups / "client", cores[0])
        _place(compute, groups / "compute", cores[1])
        _latencies(connections, [0] * 1000)
        before = of_processes(compute)
        count = len(_latencies(connections, _arrivals(300, seconds=5, seed=0)))
        cost_seconds = (of_processes(compute) - before).cpu_seconds / count
        for seed, moment in enumerate(moments(recorded_day())):
            arrivals, before = _arrivals(moment.demand / cost_seconds, seconds=1, seed=seed), of_processes(compute)
            for case in _CASES:
                for follows in (True, False) if seed % 2 else (False, True):
                    request = moment.request if follows else 1
                    for name, share in (("compute", request), ("neighbour", 1 - request)):
                        (groups / name / "cpu.shares").write_text(str(max(2, int(1024 * share))))
                    wanted = {"idle": 0, "half": (1 - request) / 2, "full": 10}[case]
                    with client([sys.executable, "-S", "-c", _NEIGHBOUR, str(wanted), str(seed)]) as neighbour:
                        assert neighbour.stdout is not None
                        assert neighbour.stdout.readline() == "\n", "the neighbour did not start"
                        _place([neighbour.pid], groups / "neighbour", cores[1])
                        played[case, follows].append((moment, _latencies(connections, arrivals)))
            # A query's cost changes with the rate and with the machine's speed, so each moment calibrates the next.
            used = (of_processes(compute) - before).cpu_seconds / len(played)
            cost_seconds = used / len(arrivals)
            print(f"  demand {moment.demand:.2f}, used {used:.2f}; {1000 * cost_seconds:.2f} ms a query", flush=True)
    return [_row(case, played[case, True], played[case, False]) for case in _CASES]


def moments(day: Sequence[float]) -> list[Moment]:
    """Draws the seconds to play: from each band, those at even distances among its transactions, in the order of demand."""
    seconds, drawn = sorted(zip(day, requests(day), strict=True)), list[Moment]()
    for low, high in pairwise(_BANDS):
        band = [(demand, request) for demand, request in seconds if low < demand / request <= high]
        sums = list(accumulate(demand for demand, _ in band))
        for draw in range(_DRAWS):
            demand, request = band[bisect(sums, sums[-1] * (draw + 0.5) / _DRAWS)]
            drawn.append(Moment(demand / CPU_MAX, request / CPU_MAX, sums[-1] / sum(day) / _DRAWS))
    return drawn


def p99_ms(played: Sequence[Played]) -> float:
    """The latency that a hundredth of the day's transactions exceed."""
    ranked = sorted((it, moment.weight / len(latencies)) for moment, latencies in played for it in latencies)
    sums = list(accumulate(weight for _, weight in ranked))
    return 1000 * ranked[bisect(sums, 0.99 * sums[-1])][0]


def _row(case: str, followed: Sequence[Played], fixed: Sequence[Played]) -> Row:
    """The figure is that of all moments. For the spread, each third of them counts as a round."""
    what = f"p99 of a day's reads, request that follows the load ÷ fixed; the neighbour uses {_CASES[case]}"
    thirds = [(p99_ms(followed[first::_ROUNDS]), p99_ms(fixed[first::_ROUNDS])) for first in range(_ROUNDS)]
    row = compare(f"autoscale-{case}", what, "ms", thirds, _GOAL, "lower")
    ours, reference = p99_ms(followed), p99_ms(fixed)
    return replace(row, ours=ours, reference=reference, ratio=ours / reference)


def _arrivals(rate: float, *, seconds: float, seed: int) -> list[float]:
    """The times of independent arrivals, in seconds from the start."""
    chance = random.Random(seed)
    return list(takewhile(lambda at: at < seconds, accumulate(iter(lambda: chance.expovariate(rate), None))))


def _latencies(connections: Sequence[PGconn], arrivals: Sequence[float]) -> list[float]:
    """Sends a query at each arrival. pgbench would connect for each moment, and its first queries would decide the p99."""
    waiting, idle, busy = deque(arrivals), deque(connections), dict[int, tuple[PGconn, float]]()
    latencies, began_at = list[float](), time.perf_counter()
    while waiting or busy:
        while waiting and idle and began_at + waiting[0] <= time.perf_counter():
            connection = idle.popleft()
            connection.send_query(_QUERY)
            busy[connection.socket] = connection, began_at + waiting.popleft()
        pause = max(0, began_at + waiting[0] - time.perf_counter()) if waiting and idle else PATIENCE_SECONDS
        answered, _, _ = select.select(list(busy), [], [], pause)
        assert answered or pause < PATIENCE_SECONDS, "PostgreSQL does not answer"
        for socket in answered:
            connection, arrived_at = busy.pop(socket)
            (result,) = iter(connection.get_result, None)
            assert result.status == ExecStatus.TUPLES_OK, result.error_message
            latencies.append(time.perf_counter() - arrived_at)
            idle.append(connection)
    return latencies


@contextmanager
def _cgroups() -> Generator[Path]:
    """Yields a cgroup below that of this process, with the children `compute`, `neighbour` and `client`."""
    lines = [line.split(":") for line in procfs.read(os.getpid(), "cgroup").splitlines()]
    own = next((Path(f"/sys/fs/cgroup/cpu{path}") for _, names, path in lines if "cpu" in names.split(",")), None)
    if own is None or not os.access(own, os.W_OK) or len(os.sched_getaffinity(0)) < 2:
        raise Unavailable("needs root, two cores, and the cpu controller of cgroups, version 1")
    top = Path(tempfile.mkdtemp(prefix="lakebase-", dir=own))
    try:
        # The highest weight, so that the machine's other processes are no further neighbours.
        (top / "cpu.shares").write_text("262144")
        for name in ("compute", "neighbour", "client"):
            (top / name).mkdir()
        (top / "compute" / "cpu.cfs_quota_us").write_text((top / "compute" / "cpu.cfs_period_us").read_text())
        yield top
    finally:
        for members in list(top.glob("*/cgroup.procs")):
            for pid in members.read_text().split():
                with suppress(ProcessLookupError):
                    (own / "cgroup.procs").write_text(pid)
            members.parent.rmdir()
        top.rmdir()


def _place(pids: Sequence[int], group: Path, core: int) -> None:
    """Moves processes into a cgroup, and all their threads onto a core."""
    for pid in pids:
        (group / "cgroup.procs").write_text(str(pid))
        for thread in Path(f"/proc/{pid}/task").iterdir():
            os.sched_setaffinity(int(thread.name), {core})
