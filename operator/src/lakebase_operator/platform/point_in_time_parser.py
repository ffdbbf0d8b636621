"""Reads a moment as people type it, and turns it into the form of manifests and requests (`api/point_in_time.py`).

Knows no clock. A text that could mean two times is refused, with the ways to say which one.
"""

import re
import unicodedata
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from lakebase_operator.api.quantities import parse_duration

EXAMPLES = "'10 minutes ago', '2026-12-22 08:00+01:00', '2026-12-22 08:00 Europe/Berlin' or a position as in 0/3A2F118"

_CHARACTERS_MAX = 100
_YEARS = range(1970, 9000)
_WEEKDAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_WEEKDAY, _MONTH = f"(?P<weekday>{'|'.join(_WEEKDAYS)}),?", f"(?P<month>{'|'.join(_MONTHS)})"
_DAY, _YEAR = "(?P<day>[0-9]{1,2})", "(?P<year>[0-9]{4})"
_WITH_WEEKDAY = (
    f"{_WEEKDAY} {_MONTH} {_DAY} (?P<time>.+) {_YEAR}",
    f"{_WEEKDAY} {_DAY} {_MONTH} {_YEAR} (?P<time>.+)",
    f"{_WEEKDAY} {_YEAR}-(?P<month>[0-9]{{2}})-{_DAY} (?P<time>.+)",
)
"""As `date`, `date -R` and systemd print a time."""
_DASHES = str.maketrans(dict.fromkeys("\u2010\u2011\u2013\u2212", "-"))
_QUOTES = " '\"\u2018\u2019\u201c\u201d"
_POSITION = re.compile("[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}")
_AMOUNT = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,6})?|an? |one ) ?([a-z]+)(?:,? (?:and )?)?")
_TIME = re.compile(
    r"(?:(?P<day>[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}|today|yesterday)(?:[T ]|$))?"
    r"(?:(?P<hour>[0-9]{1,2}):(?P<minute>[0-9]{2})(?::(?P<second>[0-9]{2})(?:[.,](?P<fraction>[0-9]{1,9}))?)?"
    r"(?: ?(?P<half>[ap]m)\b)?)?"
    # Go's programs print the zone's abbreviation behind the offset.
    r" ?(?:(?P<sign>[+-])(?P<hours>[0-9]{1,2})(?::?(?P<minutes>[0-5][0-9]))?(?: (?![ap]m)[a-z]{2,5})?"
    r"|(?P<zone>[a-z]+(?:/[a-z0-9_+-]+){0,2}))?",
    re.IGNORECASE | re.ASCII,
)


@dataclass(frozen=True)
class TypedMoment:
    """A moment that a person has typed."""

    text: str
    """As in a manifest or a request; empty for now."""
    note: str = ""
    """How the person's words were understood, if they depend on this machine's clock or zone, or on a zone's rules."""


def read_moment(typed: str, now: datetime, local: tzinfo | None = None) -> TypedMoment:
    """now: the present time, with any zone. local: the zone of a time that names none; None is this machine's.

    Raises: ValueError, which says what to write.
    """
    text = " ".join(unicodedata.normalize("NFKC", typed).translate(_DASHES).split()).strip(_QUOTES)
    if not text or len(text) > _CHARACTERS_MAX:
        raise ValueError(f"{text[:_CHARACTERS_MAX]!r} is no moment: write {EXAMPLES}")
    if text.lower() == "now":
        return TypedMoment("")
    if _POSITION.fullmatch(text):
        return TypedMoment(text.upper())
    if text.lower().endswith(" ago"):
        seconds = _seconds(text[: -len(" ago")].lower())
        if seconds is None or seconds > now.timestamp():
            raise ValueError(f"{text!r}: write seconds, minutes, hours, days or weeks, as in '10 minutes ago'")
        return _noted(text, now - timedelta(seconds=seconds), "by this machine's clock")
    if re.fullmatch("@[0-9]{1,10}", text):
        return _noted(text, datetime.fromtimestamp(int(text[1:]), UTC), "")
    found = _TIME.fullmatch(_without_weekday(text))
    if found is None or not (found["day"] or found["hour"]):
        advice = f"{text + ' ago'!r}, if you mean that" if _seconds(text.lower()) is not None else EXAMPLES
        advice = f"@{text}, if you mean seconds since 1970" if re.fullmatch("[0-9]{10}", text) else advice
        raise ValueError(f"{text!r} is no moment: write {advice}")
    return _read_time(text, found, now, local)


def read_duration_ms(typed: str) -> int:
    """Reads a duration of a manifest, or one in words: `An hour and 5 min`. Raises: ValueError, which says what to write."""
    seconds = _seconds(" ".join(typed.lower().split())) if len(typed) <= _CHARACTERS_MAX else None
    if seconds is None:
        raise ValueError(f"{typed!r} is no duration: write a number and ms, s, min, h, d or w, as in 7d")
    return round(seconds * 1000)


def _seconds(text: str) -> float | None:
    """Adds up amounts such as `1 hour 30 min`; None if the text is something else."""
    seconds, place = 0.0, 0
    while place < len(text):
        found = _AMOUNT.match(text, place)
        if found is None:
            return None
        try:
            seconds += parse_duration(f"{found[1] if found[1][0].isdigit() else 1}{found[2]}") / 1000
        except ValueError:
            return None
        place = found.end()
    return seconds if text else None


def _without_weekday(text: str) -> str:
    """Rewrites a form of `_WITH_WEEKDAY` for `_TIME`; other texts stay. Raises: ValueError if the date has another weekday."""
    found = next(filter(None, (re.fullmatch(form, text) for form in _WITH_WEEKDAY)), None)
    if found is None:
        return text
    month = int(found["month"]) if found["month"].isdigit() else _MONTHS.index(found["month"]) + 1
    try:
        day = date(int(found["year"]), month, int(found["day"]))
    except ValueError as error:
        raise ValueError(f"{text!r} is no time: {error}") from error
    if _WEEKDAYS[day.weekday()] != found["weekday"]:
        raise ValueError(f"{text!r} is no time: {day} is a {day:%A}")
    return f"{day} {found['time']}"


def _read_time(text: str, found: re.Match[str], now: datetime, local: tzinfo | None) -> TypedMoment:
    name = found["zone"] or ""
    try:
        zone = _zone(found, local)
        wall = datetime.combine(_day(found["day"] or "today", now.astimezone(zone).date()), _time_of_day(found))
    except ValueError as error:
        raise ValueError(f"{text!r} is no time: {error}") from error
    readings = _readings(wall, zone)
    if not readings:
        raise ValueError(
            f"{text!r} does not exist, since the clocks were put forward then: add an offset, as in +01:00"
        )
    if name.isalpha() and name.upper() not in ("Z", "UTC", "GMT"):
        # Abbreviations are not unique (CST, IST), so only those of this machine's zone are understood.
        readings = [each for each in readings if each.tzname() == name.upper()]
        if not readings:
            raise ValueError(f"{text!r}: {name} can mean several zones: write UTC, +01:00 or a name like Europe/Berlin")
    if len(readings) > 1:
        first, second = (each.isoformat(" ") for each in readings)
        raise ValueError(f"{text!r} happened twice, since the clocks were put back: write {first!r} or {second!r}")
    (at,) = readings
    is_fixed = bool(found["sign"]) or name.upper() in ("Z", "UTC", "GMT")
    if is_fixed and found["hour"] and (found["day"] or "")[:1].isdigit():
        return TypedMoment(_written(at))
    offset = f"{at:%z}"
    where = f"{at.tzname()} ({offset[:3]}:{offset[3:5]})"
    return _noted(text, at, "" if is_fixed else f"read in {where}" if name else f"read in this machine's zone, {where}")


def _zone(found: re.Match[str], local: tzinfo | None) -> tzinfo | None:
    name = found["zone"] or ""
    if found["sign"]:
        offset = timedelta(hours=int(found["hours"]), minutes=int(found["minutes"] or 0))
        if offset > timedelta(hours=15) or not found["hour"]:
            raise ValueError("write an offset of at most 15 hours, behind the time of day")
        return timezone(-offset if found["sign"] == "-" else offset)
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if "/" not in name:
        return local
    for spelling in (name, name.title()):
        try:
            return ZoneInfo(spelling)
        except ZoneInfoNotFoundError, ValueError, OSError:
            continue
    raise ValueError(f"this machine knows no zone {name}: write an offset, as in +01:00")


def _day(text: str, today: date) -> date:
    if text.isalpha():
        return today - timedelta(days=text.lower() == "yesterday")
    year, month, day = map(int, text.split("-"))
    if year not in _YEARS:
        raise ValueError(f"look at the year {year}")
    return date(year, month, day)


def _time_of_day(found: re.Match[str]) -> time:
    hour, minute, second = (int(found[part] or 0) for part in ("hour", "minute", "second"))
    if found["half"]:
        if not 1 <= hour <= 12:
            raise ValueError(f"with {found['half']}, hour must be in 1..12")
        hour = hour % 12 + (12 if found["half"].lower() == "pm" else 0)
    return time(hour, minute, second, int((found["fraction"] or "").ljust(6, "0")[:6]))


def _readings(wall: datetime, zone: tzinfo | None) -> list[datetime]:
    """Returns the times at which the zone's clocks showed `wall`, earliest first: none, one, or two."""
    instants = sorted({wall.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1)})
    return [shown for at in instants if (shown := at.astimezone(zone)).replace(tzinfo=None) == wall]


def _noted(text: str, at: datetime, how: str) -> TypedMoment:
    note = f"{text!r} is {at.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
    return TypedMoment(_written(at), f"{note}, {how}" if how else note)


def _written(at: datetime) -> str:
    return f"{at.astimezone(UTC).replace(tzinfo=None).isoformat()}Z"
