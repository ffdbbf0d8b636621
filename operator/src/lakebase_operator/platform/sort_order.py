"""Detects whether the primary's collations have changed since its indexes were built.

Another version of glibc or ICU may sort text differently, and then an index misses rows. PostgreSQL records the version for each
database and collation, but only warns the sessions that use them.
"""

import asyncio
import json
import time
from collections.abc import Callable, Mapping

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.bootstrap_database import DATABASES, Ask, DeclarationFailed, ask
from lakebase_operator.tasks import Background

# After a mismatch or a failed check, the check repeats at this interval, to follow the user's repairs.
_RECHECK_SECONDS = 60.0

_CHANGED = """
SELECT (EXISTS (SELECT FROM pg_database WHERE datname = current_database()
                AND datcollversion <> pg_database_collation_actual_version(oid))
     OR EXISTS (SELECT FROM pg_collation AS used WHERE collversion <> pg_collation_actual_version(oid)
                AND EXISTS (SELECT FROM pg_index WHERE used.oid = ANY (indcollation))))::text
"""


def sorted_otherwise(ask: Ask) -> tuple[str, ...]:
    """Returns the databases with indexes that may miss rows."""
    return tuple(name for name in json.loads(ask("postgres", DATABASES)) if ask(name, _CHANGED) == "true")


class SortOrder(Background):
    """Checks the primary's collation versions after each election, in the background."""

    def __init__(self, where: Callable[[str], str]) -> None:
        """where: returns the superuser's connection string for a compute, or raises CallFailed."""
        self._where = where
        self._election: tuple[str, int, int] | None = None
        self._affected: tuple[str, ...] | None = None
        self._check_at = 0.0

    def seen(self, status: ClusterStatus, computes: Mapping[str, LastReport[ComputeReport]]) -> tuple[str, ...] | None:
        """Starts a check if due. Returns the affected databases of the current primary; None until a check has finished."""
        if not status.bootstrap.declared or status.primary not in computes:
            return None
        report = computes[status.primary].now
        if report is not None and report.state == "running" and report.term == status.term:
            self._start_check(status.primary, report)
        return self._affected

    def _start_check(self, primary: str, report: ComputeReport) -> None:
        election = (primary, report.term, report.attempt)
        if self.is_busy:
            return
        if election != self._election:
            self._election, self._affected, self._check_at = election, None, 0.0
        if self._affected != () and time.monotonic() >= self._check_at:
            self._check_at = time.monotonic() + _RECHECK_SECONDS
            self.spawn(self._run_check(primary))

    async def _run_check(self, primary: str) -> None:
        try:
            where = self._where(primary)
            found = await asyncio.to_thread(sorted_otherwise, lambda database, query: ask(where, database, query))
        except (CallFailed, DeclarationFailed):
            # The primary is gone or busy. The check repeats in a minute, or after the next election.
            return
        self._affected = found
