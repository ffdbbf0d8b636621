"""J: ordinary jobs on a whole lakebase and on its peer, with all members on this machine's cores and disk."""

import os
import statistics
from collections.abc import Iterator, Sequence
from functools import partial

from bench.comparison import OURS, PEER, RELEASED, Comparison, Contender, Result, chosen
from bench.jobs import ORDINARY, Size
from bench.report import Row, fact
from bench.systems import SAFEKEEPERS, Lakebase, Peer, Shape
from bench.variables import setting

_CPU_GOALS = {"tpcb": 1.15, "reads": 1.03}


def measure() -> Iterator[Row]:
    """Measures the jobs that LAKEBASE_BENCH_JOBS names, or the usual ones."""
    jobs = chosen(ORDINARY, ORDINARY.keys() - {"tpcb64"})
    size = Size(setting("MB", 450), setting("SECONDS", 16))
    shapes = {OURS: Shape()} | ({RELEASED: Shape(commit=RELEASED)} if RELEASED else {})
    if other := os.environ.get("LAKEBASE_BENCH_SHAPE", ""):
        replicas, spares = map(int, other.split("+"))
        other = f"replicas: {replicas}, spares: {spares}"
        shapes[other] = Shape(replicas, spares)
    for shape in shapes.values():
        shape.prepare()
    contenders = {name: Contender(partial(Lakebase, shape=shape), jobs) for name, shape in shapes.items()}
    contenders[PEER] = Contender(partial(Peer, data_mb=size.data_mb), jobs)
    found = Comparison("J", contenders, size, setting("ROUNDS", 3))

    for name, job in jobs.items():
        yield found.rate(name, name, None if name == "beside" else 0.9)
        if job.p99_of:
            yield found.p99(name, 1 if name == "beside" else None)
        if name in _CPU_GOALS:
            yield found.cpu(name, _CPU_GOALS[name])
    what = "a safekeeper's disk bytes for each byte of WAL, sustained load"
    if "load" in jobs:
        yield fact("J-safekeeper", what, "B", _safekeeper_bytes(found.results[OURS, "load"]), 1.5)
    yield from found.against_released()
    if RELEASED and "load" in jobs:
        before = _safekeeper_bytes(found.results[RELEASED, "load"])
        yield fact("J-released-safekeeper", f"{what}, {RELEASED}", "B", before)
    for name in jobs if other else ():
        yield found.rate(f"shape-{name}", name, None, ours=other)


def _safekeeper_bytes(loads: Sequence[Result]) -> float:
    """Returns the disk bytes of the busiest safekeeper for each byte of WAL, the median of the rounds."""
    return statistics.median(
        max(load.members[name].disk_bytes for name in SAFEKEEPERS) / load.wal_bytes for load in loads
    )
