"""Rows of the result: a ratio, its goal, the two figures behind it, and their spread over the rounds."""

import json
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from lakebase_operator.platform.local.files import write_durably

TOP = Path(__file__).resolve().parents[2]
RESULTS = TOP / "build" / "bench"


@dataclass(frozen=True)
class Row:
    """One row of the table; `spread` is (max - min) / median of the ratios of the rounds."""

    id: str
    what: str
    unit: str
    ratio: float | None
    goal: float | None
    better: Literal["higher", "lower"]
    ours: float
    reference: float | None
    spread: float | None

    @property
    def verdict(self) -> str:
        """Whether the ratio reaches the goal; empty where there is none."""
        if self.goal is None or self.ratio is None:
            return ""
        reached = self.ratio >= self.goal if self.better == "higher" else self.ratio <= self.goal
        return "reached" if reached else "missed"

    def save(self) -> None:
        """Writes build/bench/ID.json."""
        RESULTS.mkdir(parents=True, exist_ok=True)
        write_durably(RESULTS / f"{self.id}.json", json.dumps(asdict(self), indent=1) + "\n")


def forget(is_measured: Callable[[str], bool]) -> None:
    """Removes old results of the rows that this run measures: if one fails, the table shows no figures from an earlier run.

    is_measured: whether this run measures the row with a given id.
    """
    for file in RESULTS.glob("*.json"):
        if is_measured(file.stem):
            file.unlink()


def compare(
    row_id: str,
    what: str,
    unit: str,
    rounds: Sequence[tuple[float, float]],
    goal: float | None,
    better: Literal["higher", "lower"],
    average: Callable[[Iterable[float]], float] = statistics.median,
) -> Row:
    """Makes a row from the pairs (ours, reference) of all rounds: their averages, and the ratio of the averages.

    rounds: at least one pair; the two figures of a pair were measured directly after each other.
    """
    ours = average(pair[0] for pair in rounds)
    reference = average(pair[1] for pair in rounds)
    ratios = [a / b for a, b in rounds]
    spread = (max(ratios) - min(ratios)) / statistics.median(ratios)
    return Row(row_id, what, unit, ours / reference, goal, better, ours, reference, spread)


def fact(row_id: str, what: str, unit: str, ours: float, goal: float | None = None) -> Row:
    """Makes a row without a reference, such as an amount of memory or disk. The goal is a limit on the amount itself."""
    return Row(row_id, what, unit, ours if goal is not None else None, goal, "lower", ours, None, None)


def draw() -> Path:
    """Writes a picture of all rows in build/bench that have a goal, also those of earlier runs; returns its path."""
    RESULTS.mkdir(parents=True, exist_ok=True)
    subprocess.run([sys.executable, str(TOP / "scripts" / "pictures"), str(RESULTS), str(RESULTS)], check=True)
    return RESULTS / "benchmarks.svg"


def table(rows: Sequence[Row]) -> str:
    """Lays out the rows as text."""

    def number(value: float | None) -> str:
        if value is None:
            return ""
        return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:.3g}"

    head = ["id", "what", "ours", "reference", "unit", "ratio", "goal", "spread", ""]
    lines = [head]
    for row in rows:
        sign = {"higher": "≥", "lower": "≤"}[row.better]
        lines.append(
            [
                row.id,
                row.what,
                number(row.ours),
                number(row.reference),
                row.unit,
                number(row.ratio) if row.reference is not None else "",
                f"{sign} {number(row.goal)}" if row.goal is not None else "",
                f"{row.spread:.0%}" if row.spread is not None else "",
                row.verdict,
            ]
        )
    widths = [max(len(line[column]) for line in lines) for column in range(len(head))]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip() for line in lines
    )
