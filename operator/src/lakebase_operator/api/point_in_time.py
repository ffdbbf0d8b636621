"""How a moment in the history of a database is written in manifests and requests: a position in WAL, or a time with its zone.

Commands accept more forms, and turn them into these. Knows no clock. The engine reads the same forms; `tests/grammar/` has
the cases for both.
"""

import re
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from lakebase_operator.api.quantities import Lsn, parse_lsn

_POSITION = "[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}"
_TIME = "[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ][0-9]{2}:[0-9]{2}(:[0-9]{2}([.,][0-9]{1,9})?)?"
_ZONE = " ?([Zz]|UTC|utc|GMT|gmt|[+-][0-9]{2}(:?[0-9]{2})?)"
TIME_PATTERN = f"{_TIME}{_ZONE}"
MOMENT_PATTERN = f"{_POSITION}|{TIME_PATTERN}"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Time:
    """Includes every transaction that was committed at or before this time."""

    unix_us: int

    @property
    def unix_ms(self) -> int:
        """The time, rounded down to milliseconds."""
        return self.unix_us // 1000


Moment = Time | Lsn
"""A position includes every WAL record that ends at or before it."""


def parse_moment(text: str) -> Moment:
    """Reads `0/3A2F118`, `2026-12-22T08:00:00Z`, `2026-12-22 08:00:00 UTC` or `2026-12-22 08:00+01:00`.

    Raises: ValueError, which says what to write.
    """
    if re.fullmatch(_POSITION, text):
        return parse_lsn(text)
    if re.fullmatch(_TIME, text):
        raise ValueError(f"{text!r} has no time zone: add Z for UTC, or an offset such as +01:00")
    if re.fullmatch(TIME_PATTERN, text) is None:
        raise ValueError(f"{text!r}: write a time as in 2026-12-22T08:00:00Z, or a position as in 0/3A2F118")
    try:
        return Time((datetime.fromisoformat(_as_iso(text)) - _EPOCH) // timedelta(microseconds=1))
    except ValueError as error:
        raise ValueError(f"{text!r} is no time: {error}") from error


def check_moment(written: object) -> object:
    """Returns a manifest's moment as a text; an empty one is allowed. Raises: ValueError, which says what to write."""
    # YAML reads a time without quotes as a `datetime`.
    text = written.isoformat() if isinstance(written, datetime) else written
    if isinstance(text, str) and text and isinstance(parse_moment(text), Time):
        return _as_iso(text)
    return text


def format_time(unix_ms: int) -> str:
    """Writes a time in UTC, to the second, as Kubernetes does."""
    return (_EPOCH + timedelta(milliseconds=unix_ms)).strftime("%Y-%m-%dT%H:%M:%SZ")


def _as_iso(time: str) -> str:
    """Rewrites a time of `TIME_PATTERN` so that Python, PostgreSQL and older operators read it."""
    return re.sub(" (?=[Z+-])", "", re.sub("UTC|GMT", "Z", time.upper())).replace(",", ".")
