"""Names and labels of all metrics, from the tables below the headings `Metrics` in docs/."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

TOP = Path(__file__).parents[2]
PAGES = {
    "lakebase_compute": "reference/compute.md",
    "lakebase_operator": "reference/operator.md",
    "lakebase_pageserver": "reference/pageserver.md",
    "lakebase_safekeeper": "reference/safekeeper.md",
}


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
    return [metric for program in PAGES for metrics, _ in rows(program) for metric in metrics]


def of_postgresql() -> dict[str, frozenset[str]]:
    """Returns the labels of each of PostgreSQL's own metrics, whose tables have a column for labels."""
    text = (TOP / "docs" / "guides" / "postgres-metrics.md").read_text()
    found = re.findall(r"^\| (`pg_[^|]+)\|([^|]*)\|", text, re.MULTILINE)
    return {
        name: frozenset(re.findall(r"\w+", labels)) for names, labels in found for name in re.findall(r"\w+", names)
    }


def rows(program: str) -> Iterator[tuple[list[Metric], str]]:
    """Yields the rows of a program's tables: the metrics of the row, and their common description."""
    text = (TOP / "docs" / PAGES[program]).read_text()
    _, _, section = text.partition("\n## Metrics")
    for row in re.findall(r"^\| (`.+)\|$", section.partition("\n## ")[0], re.MULTILINE):
        names, _, meaning = row.partition("|")
        metrics: list[Metric] = []
        for name, labels in re.findall(r"`(\w+)(?:\{([\w,]+)\})?`", names):
            of_log = {"cluster", "branch"} if meaning.strip().startswith("per log") or "shard" in labels else set[str]()
            known = frozenset(labels.split(",") if labels else ()) | of_log
            metrics.append(Metric(program, name, known, "histogram" in meaning))
        yield metrics, meaning.strip()
