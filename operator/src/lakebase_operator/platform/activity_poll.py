"""Asks computes for their activity, no more often than the planner wants: each answer costs an SQL session."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field, replace

from lakebase_operator.plan.client_model import ActivityReport
from lakebase_operator.plan.reports import LastReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.tasks import Background

# The first failures are retried after this time: usually PostgreSQL is still starting. Later ones wait as answers do.
_RETRY_MS = 2000
_RETRIES_MAX = 5


@dataclass
class _Compute(Background):
    """What is known about one compute. Times are CLOCK_MONOTONIC."""

    last: LastReport[ActivityReport] = field(default_factory=LastReport[ActivityReport])
    asked_at: float = 0.0
    # When the request for the last report was sent.
    reported_at: float = 0.0

    def is_due(self, age_ms_max: int, now: float) -> bool:
        pause_ms = min(age_ms_max, _RETRY_MS) if 0 < self.last.failures <= _RETRIES_MAX else age_ms_max
        return self.task is None or (not self.is_busy and (now - self.asked_at) * 1000 >= pause_ms)


class ActivityPoll:
    """The activity of one lakebase's computes, with at most one request in flight to each."""

    def __init__(self, ask: Callable[[str], Awaitable[ActivityReport]]) -> None:
        self._ask = ask
        self._computes: dict[str, _Compute] = {}

    def begin(self, names: Iterable[str], age_ms_max: int | None, now: float) -> dict[asyncio.Task[None], bool]:
        """Asks the computes that are due, and forgets all that are not named.

        Returns each new request, and whether the one before it failed.

        age_ms_max: None forgets all reports, which say nothing about the next PostgreSQL of the same name.
        """
        if age_ms_max is None:
            self._computes = {}  # A request to a forgotten compute ends by its own timeout.
            return {}
        self._computes = {name: self._computes.get(name) or _Compute() for name in names}
        requests: dict[asyncio.Task[None], bool] = {}
        for name, compute in self._computes.items():
            if compute.is_due(age_ms_max, now):
                compute.asked_at = now
                requests[compute.spawn(self._send(name, compute))] = compute.last.failures > 0
        return requests

    def last_report(self, began_at: float) -> dict[str, LastReport[ActivityReport]]:
        """Returns each compute's last report, as seen by an observation that began at `began_at`."""
        now = time.monotonic()
        return {
            name: each.last
            if each.last.report is None or each.reported_at >= began_at
            else replace(each.last, age_ms=max(1, round((now - each.reported_at) * 1000)))
            for name, each in self._computes.items()
        }

    async def close(self) -> None:
        """Cancels the requests in flight."""
        for compute in self._computes.values():
            await compute.close()

    async def _send(self, name: str, compute: _Compute) -> None:
        try:
            compute.last = LastReport(await self._ask(name))
            compute.reported_at = compute.asked_at
        except CallFailed as error:
            failures = compute.last.failures + 1
            compute.last = replace(compute.last, failures=failures, problem=error.problem, message=str(error))
