"""The rows that begin with `rig-`: a lakebase and its peer on the rig, with several amounts of data and kinds of disks."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial

from bench.comparison import OURS, PEER, RELEASED, Comparison, Contender, chosen
from bench.jobs import ORDINARY, Job, Size
from bench.oltp import OLTP
from bench.report import Row
from bench.rig import cloud, nodes
from bench.rig.cloud import Hardware
from bench.systems import Lakebase, Peer, Shape
from bench.variables import setting

_P99_GOALS = {"beside": 1, "tpcb": 0.7, "tpcb64": 0.7}


@dataclass(frozen=True)
class Variant:
    """A further lakebase with more shards, or a further peer with faster volumes. It shares the other side of its run."""

    prefix: str
    words: str
    goals: Mapping[str, float]
    shards: int = 1
    peer_volume_factor: int = 1


@dataclass(frozen=True)
class Run:
    """One way to run the comparison."""

    memories: float
    """The data of each workload, as a multiple of a member's memory."""
    goals: Mapping[str, float]
    """By job. These jobs run, unless LAKEBASE_BENCH_JOBS names others."""
    words: str = ""
    hardware: Hardware = field(default_factory=Hardware)
    variant: Variant | None = None


RUNS = {
    "rig-half": Run(
        0.5,
        {"load": 1.3, "index": 1.2, "update": 1.5, "tpcb": 1.8},
        variant=Variant("rig-price", "at an equal price", {"load": 0.7, "update": 0.7}, peer_volume_factor=5),
    ),
    "rig-triple": Run(3, {"tpcc": 1.5}, variant=Variant("rig-shards", "three shards", {"tpcc": 2}, shards=3)),
    "rig-nvme": Run(0.5, {"sysbench": 3}, "our caches on local disks", Hardware(has_local_caches=True)),
    "rig-local": Run(0.5, {"tpcb": 1, "sysbench": 1}, "both on local disks", Hardware(is_all_local=True)),
    "rig-buffers": Run(0.4, {"sysbench": 1}, "buffers that hold it", Hardware(buffers_mib=300)),
}


def prefixes(name: str) -> list[str]:
    """Returns the beginnings of the rows of one of `RUNS`."""
    return [name, variant.prefix] if (variant := RUNS[name].variant) else [name]


def measure(prefix: str) -> list[Row]:
    """Measures one of `RUNS`."""
    nodes.require()
    run = RUNS[prefix]
    jobs = chosen({**ORDINARY, **OLTP}, run.goals)
    size = Size(round(run.memories * (cloud.MEMORY_MIB << 20) / 1e6), setting("SECONDS", 20))
    # Data beyond the memory takes ten times as long to load as to measure.
    contenders, loads_once = _contenders(run, jobs, size), run.memories > 1
    found = Comparison(prefix, contenders, size, setting("ROUNDS", 3), loads_once=loads_once)
    slowed = "" if cloud.SLOWDOWN == cloud.USUAL else f"slowed by {cloud.SLOWDOWN}"
    where = ", ".join(filter(None, (f"data of {run.memories:g} times the memory", run.words, slowed)))
    return [replace(row, what=f"{row.what}; {where}") for row in _rows(prefix, found, jobs)]


def _contenders(run: Run, jobs: Mapping[str, Job], size: Size) -> dict[str, Contender]:
    def lakebase(shape: Shape) -> Contender:
        shape.prepare()
        return Contender(partial(Lakebase, shape=shape, hardware=run.hardware), jobs)

    def peer(volume_factor: int) -> Contender:
        hardware = replace(run.hardware, peer_volume_factor=volume_factor)
        return Contender(partial(Peer, data_mb=size.data_mb, hardware=hardware), jobs)

    contenders = {OURS: lakebase(Shape())}
    if variant := run.variant:
        is_ours = variant.shards > 1
        contenders[variant.words] = (
            lakebase(Shape(shards=variant.shards)) if is_ours else peer(variant.peer_volume_factor)
        )
    if RELEASED:
        contenders[RELEASED] = lakebase(Shape(commit=RELEASED))
    return contenders | {PEER: peer(1)}


def _rows(prefix: str, found: Comparison, jobs: Mapping[str, Job]) -> Iterator[Row]:
    run = RUNS[prefix]
    for name, job in jobs.items():
        yield found.rate(name, name, run.goals.get(name))
        if job.p99_of:
            yield found.p99(name, _P99_GOALS.get(name) if prefix == "rig-half" else None)
        if job.warms_up:
            yield found.cpu(name, None)
        if variant := run.variant:
            sides = (variant.words, PEER) if variant.shards > 1 else (OURS, variant.words)
            yield replace(found.rate(name, name, variant.goals.get(name), *sides), id=f"{variant.prefix}-{name}")
    yield from found.against_released()
