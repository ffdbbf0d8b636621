"""Names and labels of all metrics, from the tables of the manual."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

TOP = Path(__file__).parents[2]


@dataclass(frozen=True)
class Metric:
    """A metric of one program."""

    program: str
    """The prefix of the metric's name."""
    name: str
    """The name without the prefix."""
    labels: frozenset[str]
    is_histogram: bool

    def samples(self) -> Iterator[tuple[str, frozenset[str]]]:
        """Yields names and labels of the series that Prometheus stores for this metric."""
        whole = f"{self.program}_{self.name}"
        if not self.is_histogram:
            yield whole, self.labels
            return
        yield f"{whole}_bucket", self.labels | {"le"}
        yield f"{whole}_sum", self.labels
        yield f"{whole}_count", self.labels


def documented() -> list[Metric]:
    """Returns all metrics of all programs."""
    text = (TOP / "docs" / "reference" / "metrics.md").read_text()
    return [
        Metric(program, name, frozenset(labels.split(",") if labels else ()), "histogram" in meaning)
        for names, meaning in re.findall(r"^\| (`[^|]+)\|(.+)\|$", text, re.MULTILINE)
        for program, name, labels in re.findall(r"`(lakebase_[a-z]+)_(\w+)(?:\{([\w,]+)\})?`", names)
    ]


def of_postgresql() -> dict[str, frozenset[str]]:
    """Returns the labels of each of PostgreSQL's own metrics, whose tables have a column for labels."""
    text = (TOP / "docs" / "guides" / "postgres-metrics.md").read_text()
    found = re.findall(r"^\| (`pg_[^|]+)\|([^|]*)\|", text, re.MULTILINE)
    return {
        name: frozenset(re.findall(r"\w+", labels)) for names, labels in found for name in re.findall(r"\w+", names)
    }
