"""Replays a load, such as a recorded day, through the rule for the computes' size. Starts no process."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from lakebase_operator.api.compute_size import ComputeAutoscale, ComputeSize
from lakebase_operator.plan.operations.sizes.load import CPU_SHARE, INTERVAL_MS, track
from lakebase_operator.plan.operations.sizes.rule import choose, size_of
from lakebase_operator.plan.operations.sizes.step_types import Load, Size, Usage

DAY = Path(__file__).with_name("recorded_day.txt")
CPU_MAX = 8000
"""In thousandths of a processor, like all loads and requests here."""
CPU = ComputeAutoscale.model_validate({"cpu": {"min": "250m", "max": f"{CPU_MAX}m"}})
READING_SECONDS = INTERVAL_MS // 1000


def recorded_day(path: Path = DAY) -> list[float]:
    """The CPU in each second, if each request costs the same and the busiest ten seconds take 70 % of `max`."""
    counts = [int(word) for line in path.read_text().splitlines() if line[0] != "#" for word in line.split()]
    each = CPU_MAX * CPU_SHARE / max(counts)
    return [count * each for count in counts for _ in range(10)]


def follow(limits: ComputeAutoscale, usages: Iterable[Usage | None], known: ComputeSize | None = None) -> list[Size]:
    """The size after each reading of one primary, by an operator that has just started."""
    load, size, sizes = Load(), known or ComputeSize(), list[Size]()
    for number, usage in enumerate(usages):
        load = track(load, {"demo-0": usage}, "demo-0", number * INTERVAL_MS, limits.shrink_after)
        size = choose(limits, size, load, number * INTERVAL_MS, Size())
        sizes.append(size_of(size))
    return sizes


def readings(used: Sequence[float], waiting: float = 0) -> Iterator[Usage]:
    """The readings of a compute that uses so many thousandths of a processor in each second."""
    total_us = 0.0
    for second in range(0, len(used), READING_SECONDS):
        yield Usage(round(total_us), round(total_us * waiting), 0, 0)
        total_us += 1000 * sum(used[second : second + READING_SECONDS])


def requests(used: Sequence[float], waiting: float = 0) -> list[int]:
    """The CPU request in each second."""
    return [size.cpu for size in follow(CPU, readings(used, waiting)) for _ in range(READING_SECONDS)]
