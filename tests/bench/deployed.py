"""The rows that begin with `rig-`: a lakebase and its peer on the rig, with several amounts of data and kinds of disks."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial

from bench.comparison import OURS, PEER, RELEASED, Comparison, Contender, chosen, setting
from bench.jobs import ORDINARY, Size
from bench.oltp import OLTP
from bench.report import Row
from bench.rig import cloud, nodes
from bench.rig.cloud import Hardware
from bench.systems import Lakebase, Peer, Shape

_P99_GOALS = {"beside": 1, "tpcb": 0.7, "tpcb64": 0.7}


@dataclass(frozen=True)
class Run:
    """One way to run the comparison."""

    memories: float
    """The data of each workload, as a multiple of a member's memory."""
    goals: Mapping[str, float | None]
    """By job. Unless `has_all_jobs`, only these run."""
    words: str = ""
    hardware: Hardware = field(default_factory=Hardware)
    shards: int = 1
    has_all_jobs: bool = False


RUNS = {
    "rig-half": Run(0.5, {"load": 1.3, "index": 1.2, "update": 1.5, "tpcb": 1.8, "tpcb64": 1.4}, has_all_jobs=True),
    "rig-triple": Run(3, {"sysbench": 1.5, "tpcc": 1.5}),
    "rig-shards": Run(3, {"sysbench": 2, "tpcc": 2}, "three shards", shards=3),
    "rig-nvme": Run(0.5, {"sysbench": 3}, "our caches on local disks", Hardware(has_local_caches=True)),
    "rig-local": Run(0.5, {"tpcb": 1, "sysbench": 1}, "both on local disks", Hardware(is_all_local=True)),
    "rig-buffers": Run(0.4, {"sysbench": 1}, "buffers that hold it", Hardware(buffers_mib=300)),
    "rig-price": Run(
        0.5, {"load": 0.7, "tpcb": None, "update": 0.7}, "at an equal price", Hardware(peer_volume_factor=5)
    ),
}


def measure(prefix: str) -> list[Row]:
    """Measures one of `RUNS`."""
    nodes.require()
    run = RUNS[prefix]
    jobs = chosen({**ORDINARY, **OLTP}, () if run.has_all_jobs else run.goals)
    shapes = {OURS: Shape(shards=run.shards)}
    shapes |= {RELEASED: Shape(shards=run.shards, commit=RELEASED)} if RELEASED else {}
    for shape in shapes.values():
        shape.prepare()
    size = Size(round(run.memories * (cloud.MEMORY_MIB << 20) / 1e6), setting("SECONDS", 40))
    contenders = {
        name: Contender(partial(Lakebase, shape=shape, hardware=run.hardware), jobs) for name, shape in shapes.items()
    }
    contenders[PEER] = Contender(partial(Peer, data_mb=size.data_mb, hardware=run.hardware), jobs)
    found = Comparison(prefix, contenders, size, setting("ROUNDS", 3))
    rows: list[Row] = []
    for name, job in jobs.items():
        rows.append(found.rate(name, name, run.goals.get(name)))
        if job.p99_of:
            rows.append(found.p99(name, _P99_GOALS.get(name) if prefix == "rig-half" else None))
        if job.warms_up:
            rows.append(found.cpu(name, None))
    slowed = "" if cloud.SLOWDOWN == cloud.USUAL else f"slowed by {cloud.SLOWDOWN}"
    where = ", ".join(filter(None, (f"data of {run.memories:g} times the memory", run.words, slowed)))
    return [replace(row, what=f"{row.what}; {where}") for row in (*rows, *found.against_released())]
