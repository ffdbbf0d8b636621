"""Follows the page servers that start or fetch layers, so that the planner can tell slow ones from hung ones.

A starting page server has no admin port yet, but counts what it loads in its metrics. The counts live in the operator's memory
only: a new operator takes its first look for progress, which delays a decision and never causes one.
"""

import asyncio
import re
import time
from collections.abc import Container
from dataclasses import dataclass

import aiohttp

from lakebase_operator.admin_clients import CALL_SECONDS
from lakebase_operator.plan.reports import CallProblem, PageServerProgress, PageServerReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.clients import Clients
from lakebase_operator.resources.site import Role

LOOK_SECONDS = 5.0
"""How often a starting page server's metrics are read."""
STEADY_SECONDS = 900.0
"""A page server that starts again sooner than this after it has come up may keep crashing, so that start moves no deadline."""
_METRICS_BYTES_MAX = 1 << 20
"""Further bytes are not read. A page server's metrics have some 20 kB."""
_LOADS = re.compile(rb"^lakebase_pageserver_layer_loads_total (\d{1,20})\n", re.MULTILINE)


@dataclass
class _Work:
    """One start of a page server, or its fetching of layers."""

    is_start: bool
    count: int
    """Grows with the progress."""
    changed_at: float
    has_grown: bool = False
    has_fallen: bool = False


class ProgressPoll:
    """The progress of one lakebase's page servers."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._work: dict[str, _Work] = {}
        self._looked_at: dict[str, float] = {}
        self._up_since: dict[str, float] = {}

    async def status(self, name: str) -> PageServerReport:
        """Asks a page server for its status, and notes its progress. Raises: CallFailed."""
        try:
            report = await self._clients.page_server(name).status()
        except CallFailed as error:
            now, looked_at = time.monotonic(), self._looked_at.get(name)
            if error.problem is CallProblem.REFUSED and (looked_at is None or now - looked_at >= LOOK_SECONDS):
                self._looked_at[name] = now
                if (
                    loads := await layer_loads(self._clients.address_book.admin(name, Role.PAGE_SERVER).metrics)
                ) is not None:
                    self.note(name, loads, now, is_start=True)
            raise
        self.note_answer(name, report.cold_bytes, time.monotonic())
        return report

    def note_answer(self, name: str, cold_bytes: int, now: float) -> None:
        """Takes what a page server that has started has yet to fetch."""
        self._up_since.setdefault(name, now)
        if cold_bytes:
            self.note(name, -cold_bytes, now, is_start=False)
        else:
            self._work.pop(name, None)

    def note(self, name: str, count: int, now: float, *, is_start: bool) -> None:
        """Takes a count that grows with a page server's progress. now: monotonic, in seconds."""
        work = self._work.get(name)
        if work is None or work.is_start != is_start:
            up_since = self._up_since.pop(name, None) if is_start else None
            has_fallen = (up_since is not None and now - up_since < STEADY_SECONDS) or bool(work and work.has_fallen)
            self._work[name] = _Work(is_start, count, now, has_fallen=has_fallen)
        elif count != work.count:
            work.has_grown, work.has_fallen = count > work.count, work.has_fallen or count < work.count
            work.count, work.changed_at = count, now

    def seen(self, names: Container[str], now: float) -> dict[str, PageServerProgress]:
        """Returns the progress of these page servers, and forgets all others."""
        self._work = {name: work for name, work in self._work.items() if name in names}
        self._looked_at = {name: at for name, at in self._looked_at.items() if name in names}
        self._up_since = {name: at for name, at in self._up_since.items() if name in names}
        return {
            name: PageServerProgress(max(0, round((now - it.changed_at) * 1000)), it.has_grown and not it.has_fallen)
            for name, it in self._work.items()
        }


async def layer_loads(address: str) -> int | None:
    """How much the page server with this metrics port has loaded; None if it does not run, or is too old to say."""
    if not address:
        return None
    text = b""
    try:
        async with (
            asyncio.timeout(CALL_SECONDS),
            aiohttp.ClientSession(auto_decompress=False) as session,
            session.get(f"http://{address}/metrics", allow_redirects=False) as response,
        ):
            while len(text) < _METRICS_BYTES_MAX and (piece := await response.content.readany()):
                text += piece
    except TimeoutError, aiohttp.ClientError:
        return None
    found = _LOADS.search(text)
    return int(found[1]) if found else None
