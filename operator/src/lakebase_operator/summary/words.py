"""How a summary writes times and lists. Times are in UTC, like those of `history` and `restore`, which takes them as typed."""

from collections.abc import Sequence

from lakebase_operator.api.point_in_time import format_time

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
_DAYS = {-1: "yesterday", 0: "today", 1: "tomorrow"}
_NAMES_MAX = 5


def when(unix_ms: int, now_ms: int) -> str:
    """Writes a time as in `yesterday 15:27 UTC`; within an hour of now, with its seconds."""
    date, _, clock = format_time(unix_ms).removesuffix("Z").partition("T")
    day = _DAYS.get(unix_ms // DAY_MS - now_ms // DAY_MS, date)
    return f"{day} {clock if abs(unix_ms - now_ms) < HOUR_MS else clock[:5]} UTC"


def earliest(unix_ms: int, now_ms: int) -> str:
    """Writes the beginning of a period. It is rounded up, so that the written time lies within the period."""
    unit_ms = 1000 if now_ms - unix_ms < HOUR_MS else MINUTE_MS
    return when(-(-unix_ms // unit_ms) * unit_ms, now_ms)


def ago(unix_ms: int, now_ms: int) -> str:
    """Writes an age as in `12 minutes ago`, rounded down."""
    age_ms = now_ms - unix_ms
    for noun, unit_ms, least in (("day", DAY_MS, 2), ("hour", HOUR_MS, 2), ("minute", MINUTE_MS, 1)):
        if age_ms >= least * unit_ms:
            return f"{counted(age_ms // unit_ms, noun)} ago"
    return "less than a minute ago"


def counted(count: int, noun: str) -> str:
    """Writes a number with its noun, whose plural ends in `s`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def listed(names: Sequence[str]) -> str:
    """Lists the first names, and counts the others."""
    return ", ".join(names[:_NAMES_MAX]) + (f" and {len(names) - _NAMES_MAX} more" if names[_NAMES_MAX:] else "")
