"""Estimates the remaining time of a run, from the durations of its parts in the last run, or from the finished ones.

Knows nothing about the parts.
"""

import json
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean

TIMES = Path(__file__).resolve().parents[2] / "build" / "times"
FIRST_TIMES = Path(__file__).resolve().parent / "times"
"""Durations on two cores, in files of the same names: for the first run on a machine."""


def known_seconds(file: Path) -> dict[str, float]:
    """Returns the durations of parts from their last run on this machine, or else from FIRST_TIMES."""
    seconds: dict[str, float] = {}
    for known in (FIRST_TIMES / file.name, file):
        seconds |= json.loads(known.read_text()) if known.exists() else {}
    return seconds


class Estimate:
    """The estimate for one run that consists of parts."""

    def __init__(self, parts: Sequence[str], file: Path, side_by_side: int = 1) -> None:
        """Reads the known durations.

        file: keeps the seconds of each part for the next run.
        side_by_side: the number of parts that run at the same time.
        """
        self._parts = parts
        self._file = file
        self._side_by_side = side_by_side
        self._seconds = known_seconds(file)
        self._left = list(parts)

    def took(self, part: str, seconds: float | None) -> None:
        """Records that a part has finished. The duration is saved at once, so an interrupted run keeps it, too.

        seconds: None where the part failed or was skipped, since its duration then says nothing about the next run.
        """
        self._left.remove(part)
        if seconds is None:
            return
        self._seconds[part] = seconds
        self._file.parent.mkdir(parents=True, exist_ok=True)
        whole = self._file.with_suffix(".new")
        whole.write_text(json.dumps(self._seconds, indent=1, sort_keys=True) + "\n")
        whole.replace(self._file)

    def __str__(self) -> str:
        """`4 of 18 done, about 22 min left`; without the time while the durations of most parts are unknown."""
        known = [self._seconds[part] for part in self._parts if part in self._seconds]
        # A part without a known duration counts with the mean of the others. That needs many known ones: the first parts are
        # often the longest.
        is_known = 2 * len(known) >= len(self._parts)
        left = [self._seconds.get(part, fmean(known)) for part in self._left] if is_known else []
        total = len(self._parts)
        return _told(total - len(self._left), total, max(sum(left) / self._side_by_side, *left, 0))


def remaining(done: int, total: int, seconds: float) -> str:
    """The same text as from `Estimate`: each remaining part counts with the mean of the finished ones, of which there is at least
    one.
    """
    return _told(done, total, seconds / done * (total - done))


def _told(done: int, total: int, seconds_left: float) -> str:
    text = f"{done} of {total} done"
    return f"{text}, about {max(1, round(seconds_left / 60))} min left" if seconds_left else text
