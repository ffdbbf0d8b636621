"""Runs jobs on several systems, one system at a time and each time from nothing, and compares them.

Knows nothing about what the jobs do, or where the systems run.
"""

import os
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from bench import kernel_events, usage
from bench.jobs import ORDINARY, TABLES, Job, Size, make_tables
from bench.report import RESULTS, Row, compare
from bench.systems import RIG, System
from bench.usage import Usage
from lakebase_testing.environment import Unavailable

OURS, PEER = "lakebase", "peer"
# A commit whose programs run as a third contender, which has this name.
RELEASED = os.environ.get("LAKEBASE_BENCH_RELEASED", "")
_LEGEND = """\
"In 6.9 + 0.2 s" is the time of the clients, and then of catching up. The amount is the job's megabytes or transactions.
demo-0 to demo-2 are the agents of the computes, and their PostgreSQL has its own line. sk is a safekeeper, ps a page server.
An agent's written MB are negative if it has dropped WAL that PostgreSQL wrote, before that reached the disk.
A wake-up is counted whenever a thread has slept. Only the rig has zones and S3.
"""


@dataclass(frozen=True)
class Contender:
    """How a system is started, and the jobs that it runs, in their order."""

    start: Callable[[ExitStack], System]
    jobs: Mapping[str, Job]


@dataclass(frozen=True)
class Result:
    """One job on one system."""

    amount: float
    rate: float
    """The job's amount ÷ the time of its clients and of catching up."""
    seconds: float
    catching_up_seconds: float
    busy_share: float
    """How much of the time of the machine's cores was used while the clients ran."""
    p99_ms: float | None
    wal_bytes: int
    members: Mapping[str, Usage]

    @property
    def cpu_ms_each(self) -> float:
        """The processor time of all servers for each unit of the amount."""
        return 1000 * sum(used.cpu_seconds for name, used in self.members.items() if name != RIG) / self.amount


def chosen(jobs: Mapping[str, Job], usual: Iterable[str] = ()) -> dict[str, Job]:
    """Returns the jobs that LAKEBASE_BENCH_JOBS names; without the variable, the `usual` ones, or else all.

    Raises: Unavailable if a name is not among `jobs`.
    """
    names = set(os.environ.get("LAKEBASE_BENCH_JOBS", "").split() or usual or jobs)
    if unknown := names - jobs.keys():
        raise Unavailable(f"LAKEBASE_BENCH_JOBS: no job {', '.join(sorted(unknown))} here; there are {', '.join(jobs)}")
    if not names.isdisjoint(TABLES):
        names.update(TABLES)
    return {name: job for name, job in jobs.items() if name in names}


class Comparison:
    """The results of all rounds. `prefix` begins the ids of its rows."""

    def __init__(
        self, prefix: str, contenders: Mapping[str, Contender], size: Size, rounds: int, *, loads_once: bool = False
    ) -> None:
        """Measures, and writes what each member used to build/bench/`prefix`-members.txt.

        loads_once: each system runs all rounds of a job one after the other, on the same data, instead of starting anew.
        """
        self._prefix, self._contenders = prefix, contenders
        self._members_file = RESULTS / f"{prefix}-members.txt"
        self.results: defaultdict[tuple[str, str], list[Result]] = defaultdict(list)
        """By contender and job, one for each round."""
        starts, repeats = (1, rounds) if loads_once else (rounds, 1)
        for done in range(starts):
            # The order alternates, so that a machine that slows down favours neither system.
            for name in reversed(list(contenders)) if done % 2 else contenders:
                print(f"  start {done + 1} of {starts}, {name}", flush=True)
                with ExitStack() as stack:
                    self._run(name, contenders[name].start(stack), size, repeats)
                self._write_members()
        print(f"  what each process has used is in {self._members_file}", flush=True)

    def rate(self, row: str, job: str, goal: float | None, ours: str = OURS, reference: str = PEER) -> Row:
        """Returns the row that compares the speed of two contenders."""
        known = self._contenders[ours].jobs[job]
        pairs = [(a.rate, b.rate) for a, b in self._pairs(job, ours, reference)]
        return compare(f"{self._prefix}-{row}", _words(known.what, ours, reference), known.unit, pairs, goal, "higher")

    def p99(self, job: str, goal: float | None, reference: str = PEER) -> Row:
        """Returns the row that compares the time within which 99 % of the transactions ended."""
        row = f"{self._prefix}-{'' if reference == PEER else 'released-'}{job}-p99"
        what = _words(f"{self._contenders[OURS].jobs[job].p99_of}, p99", OURS, reference)
        pairs = [(a.p99_ms, b.p99_ms) for a, b in self._pairs(job, OURS, reference) if a.p99_ms and b.p99_ms]
        return compare(row, what, "ms", pairs, goal, "lower")

    def cpu(self, job: str, goal: float | None) -> Row:
        """Returns the row that compares the processor time of all servers for one transaction."""
        what = f"{self._contenders[OURS].jobs[job].what}, CPU of all servers for each"
        pairs = [(a.cpu_ms_each, b.cpu_ms_each) for a, b in self._pairs(job, OURS, PEER)]
        return compare(f"{self._prefix}-{job}-cpu", what, "ms", pairs, goal, "lower")

    def against_released(self) -> Iterator[Row]:
        """Returns the rows that compare the checkout with `RELEASED`, if that ran."""
        for name, job in self._contenders[RELEASED].jobs.items() if RELEASED else ():
            yield self.rate(f"released-{name}", name, None, reference=RELEASED)
            if job.p99_of:
                yield self.p99(name, None, RELEASED)

    def _pairs(self, job: str, ours: str, reference: str) -> list[tuple[Result, Result]]:
        return list(zip(self.results[ours, job], self.results[reference, job], strict=True))

    def _run(self, contender: str, system: System, size: Size, repeats: int) -> None:
        jobs = self._contenders[contender].jobs
        if jobs.keys() & ORDINARY.keys() and jobs.keys().isdisjoint(TABLES):
            with system.untimed():
                make_tables(system, size)
        for name, job in jobs.items():
            if job.prepare:
                with system.untimed():
                    job.prepare(system, size)
                    system.catch_up()
                    system.settle()
            if job.warms_up:
                job.run(system, replace(size, seconds=max(2, size.seconds // 2)))
                system.wait_replayed()
            for _ in range(repeats):
                result = _measure(job, system, size)
                self.results[contender, name].append(result)
                print(f"    {name}: {_summary(result, job)}", flush=True)

    def _write_members(self) -> None:
        lines = [_LEGEND]
        for (contender, name), results in sorted(self.results.items(), key=lambda item: item[0][::-1]):
            median = statistics.median_low(result.rate for result in results)
            result = next(result for result in results if result.rate == median)
            summary = _summary(result, self._contenders[contender].jobs[name])
            lines += [f"{name}, {contender}, the median of {len(results)}: {summary}", *usage.table(result.members), ""]
        RESULTS.mkdir(parents=True, exist_ok=True)
        self._members_file.write_text("\n".join(lines))


def _measure(job: Job, system: System, size: Size) -> Result:
    start, before = system.flush(), system.usage()
    with kernel_events.counting(system.processes()) as events:
        begun, idle_before = time.monotonic(), _idle_seconds()
        done = job.run(system, size)
        busy = 1 - (_idle_seconds() - idle_before) / (time.monotonic() - begun)
        late = system.catch_up()
        system.settle()
    members = {one: used - before[one] + events.get(one, Usage()) for one, used in system.usage().items()}
    rate = done.amount / (done.seconds + late)
    return Result(done.amount, rate, done.seconds, late, busy, done.p99_ms, system.flush() - start, members)


def _idle_seconds() -> float:
    """The mean time since boot in which a core had nothing to do (`idle` and `iowait` in proc_stat(5))."""
    ticks = sum(map(int, Path("/proc/stat").read_text().split()[4:6]))
    return ticks / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)


def _words(what: str, ours: str, reference: str) -> str:
    return what + ("" if ours == OURS else f", {ours}") + ("" if reference == PEER else f" ÷ {reference}")


def _summary(result: Result, job: Job) -> str:
    used = sum(result.members.values(), Usage())
    p99 = "" if result.p99_ms is None else f", p99 {result.p99_ms:.1f} ms"
    events = f", {used.system_calls:,.0f} system calls, {used.wake_ups:,.0f} wake-ups" if used.system_calls else ""
    return (
        f"{result.rate:.1f} {job.unit} in {result.seconds:.1f} + {result.catching_up_seconds:.1f} s{p99}; "
        f"cores {result.busy_share:.0%} busy, "
        f"amount {result.amount:,.0f}, CPU {used.cpu_seconds:.1f} s{events}, "
        f"WAL {result.wal_bytes / 1e6:.0f} MB, disks {used.disk_bytes / 1e6:.0f} MB"
    )
