"""Schedules in manifests: the five fields of cron, in UTC, or `continuous`. Knows no clock."""

import re
from datetime import UTC, datetime
from functools import lru_cache

from cronsim import CronSim, CronSimError

CONTINUOUS = "continuous"
_FIELD = "[0-9A-Za-z*,/#-]+"
SCHEDULE_PATTERN = f"{CONTINUOUS}|{_FIELD}( +{_FIELD}){{4}}"
_CONTINUOUS_MS = 60_000
_CACHE_MAX = 4096
"""Size of the cache of `next_ms`. Each round of each lakebase with backups asks for the same two times."""


def check_schedule(schedule: str) -> str:
    """Returns a valid schedule unchanged. Raises: ValueError, which says what to write."""
    advice = f'write minute, hour, day, month and weekday, as in "0 */6 * * *", or {CONTINUOUS}'
    if re.fullmatch(SCHEDULE_PATTERN, schedule) is None:
        raise ValueError(f"{schedule!r}: {advice}")
    try:
        next_ms(schedule, 0)
    except CronSimError as error:
        raise ValueError(f"{schedule!r}: {str(error).lower()}: {advice}") from error
    except StopIteration as error:
        raise ValueError(f"{schedule!r} is never due: {advice}") from error
    return schedule


@lru_cache(_CACHE_MAX)
def next_ms(schedule: str, after_ms: int) -> int:
    """Returns the first time after `after_ms` at which a valid schedule is due; both are Unix times in milliseconds."""
    if schedule == CONTINUOUS:
        # Not on the full minute, at which all lakebases would begin together.
        return after_ms + _CONTINUOUS_MS
    return int(next(CronSim(schedule, datetime.fromtimestamp(after_ms // 1000, UTC))).timestamp()) * 1000
