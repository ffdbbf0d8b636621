"""Whether anything grew in a long run: compares the last tenth of its samples with the second.

`PYTHONPATH=tests python -m years.verdict build/test/years.jsonl` prints the comparison, also while the run goes on.
"""

import json
import statistics
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

Sample = Mapping[str, float]
"""The gauges after one round. The first word of a gauge's name is its unit, a key of `TOLERANCES`."""

TOLERANCES: Mapping[str, tuple[float, float]] = {
    # Allocators keep some of what was freed.
    "memory": (1.1, 4 << 20),
    # A safekeeper has three for each segment that was read lately.
    "descriptors": (1, 8),
    # Compaction and pruning work in batches.
    "files": (1.1, 8),
    # Counters get more digits, and control files are padded to 4,096 bytes.
    "bytes": (1.1, 4096),
    "series": (1, 8),
    # Other suites run beside this one.
    "seconds": (1.5, 0.5),
}
"""For each unit a factor and a summand: the median of the last tenth may exceed that of the second by both."""

FILLING_LATE: Mapping[str, float] = {"memory of demo-ps-0": 8 << 20}
"""A further summand for the page server's ring of changed rows (`shard/src/note_taker.rs`), which is full after 1,400 rounds."""


@dataclass(frozen=True)
class Trend:
    """The medians of one gauge in the second and in the last tenth."""

    gauge: str
    early: float
    late: float

    @property
    def has_grown(self) -> bool:
        """Whether the difference exceeds the tolerance."""
        factor, summand = TOLERANCES[self.gauge.split()[0]]
        return self.late > self.early * factor + summand + FILLING_LATE.get(self.gauge, 0)

    def __str__(self) -> str:
        return f"{'GROWN' if self.has_grown else '':<6}{self.early:>16,.1f}{self.late:>16,.1f}  {self.gauge}"


def trends(samples: Sequence[Sample]) -> list[Trend]:
    """Returns the trend of each gauge. Raises: ValueError if a tenth has no sample, or lacks a time that the other has."""
    tenth = len(samples) // 10
    early, late = samples[tenth : 2 * tenth], samples[len(samples) - tenth :]
    if not early:
        raise ValueError(f"{len(samples)} samples have no tenths")
    gauges = sorted({gauge for sample in (*early, *late) for gauge in sample})
    return [Trend(gauge, _median(early, gauge), _median(late, gauge)) for gauge in gauges]


def _median(samples: Sequence[Sample], gauge: str) -> float:
    """A time is measured only in some rounds. Any other gauge is missing if there was nothing to count."""
    if gauge.startswith("seconds"):
        return statistics.median(sample[gauge] for sample in samples if gauge in sample)
    return statistics.median(sample.get(gauge, 0) for sample in samples)


def read_samples(path: Path) -> list[Sample]:
    """Returns the samples of a file that has a line of JSON for each."""
    return [json.loads(line) for line in path.read_text().splitlines()]


if __name__ == "__main__":
    print(*trends(read_samples(Path(sys.argv[1]))), sep="\n")
