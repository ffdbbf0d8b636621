"""Polls one member, with at most one request in flight, and keeps its last report with the report's age.

The answer to a request sent before the current observation began does not count as fresh: the planner's proofs depend on that.
Times are CLOCK_MONOTONIC. A pause of the operator itself does not count as a member's silence.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace

from lakebase_operator.plan.reports import CallProblem, LastReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.tasks import Background

# The most silence added between two observations: during a longer gap the operator was frozen, and sent no requests.
_PAUSE_SECONDS_MAX = 0.5


class Poll[Report](Background):
    """The polling state of one member or endpoint."""

    def __init__(self, ask: Callable[[], Awaitable[Report]]) -> None:
        self._ask = ask
        self._is_late = False
        # The last report, and the failures since.
        self._last = LastReport[Report]()
        # When the request for the last report was sent.
        self._sent_at = 0.0
        self._silent_seconds = 0.0
        self._observed_at: float | None = None

    @property
    def is_silent(self) -> bool:
        """Whether the last request failed, or an observation has already timed out waiting for the open request.

        A request to a machine without power stays open for seconds, and must not delay each observation of its failover.
        """
        return self._last.failures > 0 or self._is_late

    def begin(self) -> asyncio.Task[None]:
        """Sends a request unless one is in flight; returns the task that completes with the answer."""
        if self.task is not None and self.is_busy:
            return self.task
        self._is_late = False
        return self.spawn(self._send(time.monotonic()))

    def last_report(self, began_at: float) -> LastReport[Report]:
        """Returns the last report, as seen by an observation that began at `began_at` (monotonic)."""
        now = time.monotonic()
        self._is_late = self.is_busy
        since = now - (self._observed_at if self._observed_at is not None else began_at)
        self._observed_at = now
        fresh = self._last.report is not None and self._sent_at >= began_at and self._last.failures == 0
        if fresh:
            self._silent_seconds = 0.0
            return LastReport(self._last.report)
        # The cap grows with the silence, because a long-silent member is polled less often (`plan/pace.py`).
        self._silent_seconds += min(since, max(_PAUSE_SECONDS_MAX, self._silent_seconds / 4))
        return LastReport(
            report=self._last.report,
            age_ms=0 if self._last.report is None else max(1, round((now - self._sent_at) * 1000)),
            silent_ms=max(1, round(self._silent_seconds * 1000)),
            failures=max(1, self._last.failures),
            problem=self._last.problem if self._last.problem is not CallProblem.NONE else CallProblem.TIMEOUT,
            message=self._last.message or "has not answered yet",
        )

    async def _send(self, at: float) -> None:
        try:
            report = await self._ask()
        except CallFailed as error:
            self._last = replace(
                self._last, failures=self._last.failures + 1, problem=error.problem, message=str(error)
            )
        else:
            self._last, self._sent_at = LastReport(report), at
