"""Detects whether the primary's collations have changed since its indexes were built."""

import asyncio
import time
from collections.abc import Callable, Mapping

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.postgres.connection import DeclarationFailed, ask
from lakebase_operator.postgres.inspect.collations import sorted_otherwise
from lakebase_operator.tasks import Background

# After a mismatch or a failed check, the check repeats at this interval, to follow the user's repairs.
_RECHECK_SECONDS = 60.0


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
        except CallFailed, DeclarationFailed:
            # The primary is gone or busy. The check repeats in a minute, or after the next election.
            return
        self._affected = found
