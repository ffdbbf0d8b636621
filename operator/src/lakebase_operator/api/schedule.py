"""Schedules in manifests: the five fields of cron, a name such as `@daily`, or `continuous`. Knows no clock."""

import re
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache, lru_cache
from zoneinfo import ZoneInfo, available_timezones

from cronsim import CronSim, CronSimError

CONTINUOUS = "continuous"
_FIELD = "[0-9A-Za-z*,/#-]+"
_NAMED = {
    "hourly": "0 * * * *",
    "daily": "0 0 * * *",
    "midnight": "0 0 * * *",
    "weekly": "0 0 * * 0",
    "monthly": "0 0 1 * *",
    "yearly": "0 0 1 1 *",
    "annually": "0 0 1 1 *",
}
"""As in crontab(5). The `@` may be left out, since YAML needs quotes for it."""
SCHEDULE_PATTERN = f" *({CONTINUOUS}|@?({'|'.join(_NAMED)})|{_FIELD}( +{_FIELD}){{4}}) *"
CRON_PATTERN = SCHEDULE_PATTERN.replace(f"{CONTINUOUS}|", "")
_MONTHS = "january february march april may june july august september october november december"
_WEEKDAYS = "sunday monday tuesday wednesday thursday friday saturday"
_CONTINUOUS_MS = 60_000
_CACHE_MAX = 4096
"""Size of the cache of `next_ms`. Each round of each lakebase with backups asks for the same two times."""


def check_schedule(schedule: str) -> str:
    """Returns a valid schedule as five fields, or `continuous`. Raises: ValueError, which says what to write."""
    advice = f'write minute, hour, day, month and weekday, as in "0 */6 * * *", or "@daily", or {CONTINUOUS}'
    return _checked(schedule, SCHEDULE_PATTERN, advice)


def check_cron(schedule: str) -> str:
    """`check_schedule` for a schedule that cannot be `continuous`."""
    return _checked(schedule, CRON_PATTERN, 'write minute, hour, day, month and weekday, as in "0 2 * * SAT"')


def check_time_zone(name: str) -> str:
    """Returns the name of a zone as the IANA database spells it. Raises: ValueError, which says what to write."""
    # A system's folder of zones also has files such as `localtime`, whose meaning differs between machines.
    if name[:1].isupper():
        with suppress(KeyError, ValueError, OSError):
            return ZoneInfo(name).key
    if (found := _zones_by_lower_case().get(name.lower())) is None:
        raise ValueError(f"{name!r} is no time zone: write a name such as Europe/Berlin, America/New_York or UTC")
    return found


def local_time(unix_ms: int, time_zone: str) -> str:
    """Writes a time in a checked zone, as in `Sat 02:00 in Europe/Berlin`."""
    return f"{datetime.fromtimestamp(unix_ms // 1000, ZoneInfo(time_zone)):%a %H:%M} in {time_zone}"


def _checked(schedule: str, pattern: str, advice: str) -> str:
    if re.fullmatch(pattern, schedule) is None:
        raise ValueError(f"{schedule!r}: {advice}")
    fields = _NAMED.get(schedule.strip(" @"), schedule.strip())
    if fields != CONTINUOUS:
        # The spaces stay as they are: a schedule that is spelt otherwise would count as a change of the manifest.
        *first, months, gap, weekdays = re.split("( +)", fields)
        # Sunday is both 0 and 7, and a range must not fall.
        weekdays = re.sub("(?<!SUN)(?<!0)-SUN", "-7", _shortened(weekdays, _WEEKDAYS), flags=re.IGNORECASE)
        months = _unwrapped(_shortened(months, _MONTHS), _MONTHS)
        fields = "".join([*first, months, gap, _unwrapped(weekdays, _WEEKDAYS)])
    try:
        next_ms(fields, 0)
    except CronSimError as error:
        raise ValueError(f"{schedule!r}: {str(error).lower()}: {advice}") from error
    except StopIteration as error:
        raise ValueError(f"{schedule!r} is never due: {advice}") from error
    return fields


def _shortened(field: str, names: str) -> str:
    """Writes `Sat` for `Saturday`."""
    return re.sub(names.replace(" ", "|"), lambda found: found[0][:3], field, flags=re.IGNORECASE)


def _unwrapped(field: str, names: str) -> str:
    """Writes `FRI-sat,sun-MON` for `FRI-MON`. A falling range with a step stays, and is refused."""
    order = [name[:3] for name in names.split()]

    def rising(item: str) -> str:
        start, _, end = item.lower().partition("-")
        is_falling = start in order and end in order and order.index(start) > order.index(end)
        return item.replace("-", f"-{order[-1]},{order[0]}-") if is_falling else item

    return ",".join(map(rising, field.split(",")))


@cache
def _zones_by_lower_case() -> dict[str, str]:
    """Reads hundreds of files, so it is asked only about names that are not found as they are."""
    return {name.lower(): name for name in available_timezones() if name[:1].isupper()}


@lru_cache(_CACHE_MAX)
def next_ms(schedule: str, after_ms: int, time_zone: str = "UTC") -> int:
    """Returns the first time after `after_ms` at which a checked schedule is due; both are Unix times in milliseconds.

    As in Debian's cron, a time that daylight saving skips is due right after the gap, and one that it repeats is due once.
    """
    if schedule == CONTINUOUS:
        # Not on the full minute, at which all lakebases would begin together.
        return after_ms + _CONTINUOUS_MS
    after = datetime.fromtimestamp(after_ms // 1000, UTC if time_zone == "UTC" else ZoneInfo(time_zone))
    # During the second pass of a repeated hour, CronSim begins with the times of the first.
    return next(due_ms for due in CronSim(schedule, after) if (due_ms := int(due.timestamp()) * 1000) > after_ms)
