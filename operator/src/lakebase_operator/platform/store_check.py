"""Asks object storage whether it answers now, for the planned stop of a page server (`plan/branch/store_check.py`)."""

import time
from collections.abc import Awaitable, Callable

from lakebase_operator.plan.reports import StorageTrouble
from lakebase_operator.tasks import Background

# The pause from an answer to the next request, while the stop has not happened.
_PAUSE_SECONDS = 2.0
# An older answer says nothing. Longer than the pause, so that a stop which the platform refuses does not make the status flap.
_VALID_SECONDS = 5.0

Ask = Callable[[], Awaitable[StorageTrouble | None]]
"""Reads from object storage, and returns why that has failed."""


class StoreCheck(Background):
    """The last answer of object storage for one page server's stop. Times are CLOCK_MONOTONIC."""

    def __init__(self, on_answer: Callable[[], None]) -> None:
        """on_answer: called when the stop has become possible; the next round might otherwise come too late for that."""
        self._on_answer = on_answer
        self._name = ""
        self._ended_at: float | None = None
        self.trouble: StorageTrouble | None = None

    def begin(self, name: str, ask: Ask) -> None:
        """Sends a request if one is due. name: the page server that is to stop; empty if none is."""
        if name != self._name:
            if self.task is not None:
                self.task.cancel()
            self._name, self.task, self._ended_at, self.trouble = name, None, None, None
        is_due = self._ended_at is None or time.monotonic() - self._ended_at >= _PAUSE_SECONDS
        if name and is_due and not self.is_busy:
            self.spawn(self._ask(ask))

    @property
    def answered_for(self) -> str:
        """The page server for whose stop object storage has just answered; empty if it has not."""
        is_recent = self._ended_at is not None and time.monotonic() - self._ended_at <= _VALID_SECONDS
        return self._name if is_recent and self.trouble is None else ""

    async def _ask(self, ask: Ask) -> None:
        trouble = await ask()
        is_news = trouble is None and not self.answered_for
        self.trouble, self._ended_at = trouble, time.monotonic()
        if is_news:
            self._on_answer()
