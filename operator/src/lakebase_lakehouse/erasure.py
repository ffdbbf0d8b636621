"""Says when each table is searched for deleted values next. `MirroredTable.erase` does the work.

The times are only in memory, so a new process searches every table. The lake has the tables' names, since one that is no longer
mirrored is in no listing. Times are Unix time in milliseconds.
"""

import io
import logging
from collections.abc import Collection

from lakebase_lakehouse.catalogs import Key
from lakebase_lakehouse.checked_files import TABLES
from lakebase_lakehouse.iceberg_table import now_ms
from lakebase_lakehouse.store import Store, StoreFailed

_log = logging.getLogger("lakebase.lakehouse")

AT_ONCE = 0
_RETRIES_PER_PERIOD = 4


class ErasureSchedule:
    """The times of one lakebase's tables."""

    def __init__(self, store: Store, lakebase: str, period_ms: int) -> None:
        self._store, self._location, self._period_ms = store, f"{store.url}/_lakebase/{lakebase}.tables.json", period_ms
        self._saved: list[Key] | None = None
        self._times: dict[Key, int | None] = {}
        """None for a table without deleted values."""

    @property
    def next_ms(self) -> int | None:
        """The earliest time of any table. Other threads may read this."""
        times = (it for it in list(self._times.values()) if it is not None)
        return AT_ONCE if self._saved is None else min(times, default=None)

    def note_write(self, key: Key) -> None:
        """Call this before files of a table are written."""
        planned, latest = self._times.get(key, AT_ONCE), now_ms() + self._period_ms
        self._times[key] = latest if planned is None else min(planned, latest)

    def plan(self, key: Key, time_ms: int | None) -> None:
        """Notes the outcome of a search."""
        self._times[key] = time_ms

    def postpone(self, key: Key) -> None:
        """Plans the next attempt, in case this one fails."""
        self._times[key] = now_ms() + self._period_ms // _RETRIES_PER_PERIOD

    def due(self, mirrored: Collection[Key]) -> list[Key]:
        """Saves the tables' names, and returns those whose time has come."""
        kept = {key: it for key, it in self._times.items() if it is not None or key in mirrored}
        self._times = dict.fromkeys(mirrored, AT_ONCE) | kept
        try:
            if self._saved is None:
                saved = self._read()
                self._times, self._saved = dict.fromkeys(saved, AT_ONCE) | self._times, saved
            if (keys := sorted(self._times)) != self._saved:
                self._store.put(self._location, io.BytesIO(TABLES.encode(keys)))
                self._saved = keys
        except StoreFailed as error:
            _log.warning("the names of the tables are not saved: %s", error)
        now = now_ms()
        return [key for key, it in self._times.items() if it is not None and it <= now]

    def _read(self) -> list[Key]:
        try:
            return TABLES.decode(self._store.get(self._location))
        except FileNotFoundError:
            return []
        except ValueError:
            _log.warning("%s is damaged: tables that are no longer mirrored may keep deleted values", self._location)
            return []
