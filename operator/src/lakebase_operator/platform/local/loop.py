"""The local operator process: runs the rounds of one lakebase and of each of its branches, and keeps their supervisor alive."""

import asyncio
import contextlib
import json
import logging
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime
from functools import partial

from prometheus_client import CollectorRegistry, start_http_server

from lakebase_operator.metrics import Metrics
from lakebase_operator.open_files import raise_open_files_limit
from lakebase_operator.plan.model import Event
from lakebase_operator.platform.history.page import history_for_page
from lakebase_operator.platform.history.servers import Servers
from lakebase_operator.platform.local.background import spawn_supervisor
from lakebase_operator.platform.local.branch_homes import operator_wake
from lakebase_operator.platform.local.branch_removal import remove_strays, tear_down
from lakebase_operator.platform.local.daemons import ui_token
from lakebase_operator.platform.local.directory import METRICS, UI, Directory
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.history import page_servers
from lakebase_operator.platform.local.local_platform import LocalPlatform
from lakebase_operator.platform.local.log_files import append_event
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.local.situation import measure_members, situation
from lakebase_operator.platform.local.state_files import present_status, read_status
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.platform.local.waking import wait_for, waking
from lakebase_operator.platform.log_subject import about
from lakebase_operator.platform.measurements import Measurements
from lakebase_operator.platform.rounds import Planner, Rounds, TimeShare
from lakebase_operator.platform.top_statements import running_primary, statements_for_page
from lakebase_operator.proxy.tcp import naming
from lakebase_operator.resources.render_cache import forget_rendered
from lakebase_operator.summary.situation import Situation
from lakebase_operator.tasks import cancel
from lakebase_operator.ui.loopback_listener import serve
from lakebase_operator.ui.state_json import document
from lakebase_operator.user_messages import CommandFailed
from lakebase_operator.view_model import Snapshot

_log = logging.getLogger("lakebase.operator")

# How often the branches are read without a wake-up, and how often while the members of a deleted one end.
_LOOK_SECONDS = 2.0
# With many branches, the files of so many are read in a second without a wake-up.
_LOOKS_PER_SECOND = 10
_TEARDOWN_SECONDS = 0.02
# The pause after the rounds of a branch have failed.
_RETRY_SECONDS = 5.0
# How long a new supervisor may take to start. One more in each round would slow them all down, and flood a busy machine.
_SUPERVISOR_START_SECONDS = 20.0
# For the pace of rounds, a ready branch counts as this many lakebases: the operator shares its processors with the databases.
# With 50 branches, each is glanced at every 0.8 s and observed every 25 s. The end of a process still starts a round at once.
_READY_WEIGHT = 10
# The web page has an observation renewed that is older than this, as that of a lakebase without clients is.
_PAGE_AGE_MS_MAX = 2000
_CALM_PHASES = ("Ready", "Asleep", "Expired", "Refused")


class Operator:
    """The operator of one directory."""

    def __init__(self, directory: Directory, planner: Planner, *, has_ui: bool = False) -> None:
        """has_ui: serves the web page. Raises: NotReady if the directory holds no lakebase."""
        self._directory = directory
        self._has_ui = has_ui
        self._measurements = Measurements()
        self._family = Family(directory)
        self._registry = CollectorRegistry()
        self._branches = _Branches(directory, self._family, planner, lambda: self._rounds.wake())
        self._platform = LocalPlatform(directory, self._family, lambda: self._branches.status_written(""))
        # A share of its own: no number of branches delays the lakebase's failover.
        self._rounds = Rounds(self._platform, planner, Metrics(self._registry), lambda event: _record(directory, event))
        self._ending = asyncio.Event()
        self._next_supervisor_at = 0.0

    async def run(self) -> None:
        """Runs rounds until SIGTERM or SIGINT.

        Raises: NotReady; OSError if the metrics port cannot be bound.
        """
        raise_open_files_limit()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self._end)
        metrics, ui = self._directory.ports.choose([METRICS, UI])
        loopback = self._directory.loopback
        with naming(metrics, METRICS):
            start_http_server(metrics, loopback, self._registry)
        if self._has_ui:
            with naming(ui, UI):
                history = history_for_page(self._page_servers, lambda name: self._directory_of(name).command.anywhere)
                statements = statements_for_page(self._primary)
                state = partial(self._document, asyncio.get_running_loop())
                serve(
                    ui,
                    {"state": state, "history": history, "statements": statements},
                    ui_token(self._directory),
                    loopback,
                )
        branches = asyncio.ensure_future(self._branches.run())
        try:
            with waking(self._directory.listener, self._woken):
                while not self._ending.is_set() and not branches.done():
                    self._keep_supervisor()
                    await self._rounds.make(self._family.manifest)
        finally:
            self._rounds.close()
            await self._platform.close()
            await cancel(branches)

    async def situation(self, branch: str) -> Situation | None:
        """Observes the lakebase or a branch now, for `status`; None if it has no rounds, or cannot be observed.

        Raises: StatusUnreadable, ValueError, OSError.
        """
        if (rounds := self._rounds_of(branch)) is None:
            return None
        directory = self._directory.of_branch(branch) if branch else self._directory
        host = self._family.host(branch).status if branch else None
        # Before the observation, whose own session would count as a connection.
        measured = await asyncio.to_thread(measure_members, directory, present_status(directory), host)
        snapshot = await rounds.observe()
        return snapshot and situation(directory, snapshot.observed, snapshot.spec, measured)

    def _rounds_of(self, branch: str) -> Rounds | None:
        return self._branches.rounds_of(branch) if branch else self._rounds

    def _document(self, loop: asyncio.AbstractEventLoop, chosen: str) -> str:
        snapshots = [rounds.snapshot for rounds in (self._rounds, *self._branches.rounds)]
        by_name = {snapshot.observed.name: snapshot for snapshot in snapshots if snapshot is not None}
        own = snapshots[0].observed.name if snapshots[0] is not None else ""
        name, now_ms = chosen or own, time.time_ns() // 1_000_000
        rounds = self._rounds_of("" if name == own else name)
        if rounds is not None and name in by_name and now_ms - by_name[name].observed.now_ms > _PAGE_AGE_MS_MAX:
            loop.call_soon_threadsafe(rounds.wake)
        return document(by_name, name, now_ms, self._situation)

    def _situation(self, name: str, snapshot: Snapshot) -> Situation:
        status, host = snapshot.observed.status, snapshot.observed.host
        directory = self._directory.of_branch(name) if host else self._directory
        measured = self._measurements.latest(
            name, status, lambda: measure_members(directory, status, host and host.status)
        )
        return situation(directory, snapshot.observed, snapshot.spec, measured)

    def _page_servers(self, name: str) -> AbstractAsyncContextManager[Servers]:
        return page_servers(self._directory_of(name))

    def _primary(self, name: str) -> str:
        directory = self._directory_of(name)
        stored = read_status(directory)
        return LocalSite(directory, directory.settings()).superuser_at(
            running_primary(stored.status if stored else None)
        )

    def _directory_of(self, name: str) -> Directory:
        if name in self._family.branches:
            return self._directory.of_branch(name)
        if name not in ("", self._directory.settings().name):
            raise CommandFailed(f"there is no lakebase or branch {name}")
        return self._directory

    def _woken(self) -> None:
        self._rounds.wake()
        # The lakebase's manifest may have changed, and branches inherit from it.
        self._branches.wake()

    def _end(self) -> None:
        self._ending.set()
        self._rounds.wake()

    def _keep_supervisor(self) -> None:
        """Restarts a killed supervisor, which adopts the running processes, including this operator."""
        if running_supervisor(self._directory.supervisor) is not None or self._ending.is_set():
            self._rounds.log_once("supervisor", "")
            self._next_supervisor_at = 0.0
        elif time.monotonic() >= self._next_supervisor_at:
            self._rounds.log_once("supervisor", "there is no supervisor: it is started")
            self._next_supervisor_at = time.monotonic() + _SUPERVISOR_START_SECONDS
            spawn_supervisor(self._directory)


class _Branches:
    """Starts and stops the rounds of branches, and wakes the rounds that a change in another one's files concerns."""

    def __init__(self, directory: Directory, family: Family, planner: Planner, wake_host: Callable[[], None]) -> None:
        self._directory = directory
        self._name = directory.settings().name
        self._family = family
        self._planner = planner
        self._wake_host = wake_host
        self._share = TimeShare()
        self._woken = asyncio.Event()
        # The branches whose statuses were written since the last look, and when the files of all are read next (monotonic).
        self._written: set[str] = set()
        self._read_all_at = 0.0
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._rounds: dict[str, Rounds] = {}
        # By branch, and under "" for the lakebase: what its last wake-up was about.
        self._concerns: Mapping[str, object] = {}
        self._removal: asyncio.Task[None] | None = None
        self._strays_at = 0.0
        self._problem = ""

    @property
    def rounds(self) -> list[Rounds]:
        """The rounds of all branches. Safe to read from any thread."""
        return list(self._rounds.values())

    def rounds_of(self, name: str) -> Rounds | None:
        """Returns the rounds of a branch. Safe to call from any thread."""
        return self._rounds.get(name)

    def wake(self) -> None:
        """Has the files of the branches read again."""
        self._read_all_at = 0.0
        self._woken.set()

    def status_written(self, name: str) -> None:
        """Has the others told of a branch's new status; with an empty name, of the lakebase's."""
        self._written.add(name)
        self._woken.set()

    async def run(self) -> None:
        """Runs until it is cancelled."""
        try:
            with waking(operator_wake(self._directory), self.wake):
                while True:
                    await self._look()
                    await wait_for(self._woken, self._read_all_at - time.monotonic())
        finally:
            for task in (*self._tasks.values(), *([self._removal] if self._removal else ())):
                await cancel(task)

    async def _look(self) -> None:
        written, self._written = self._written, set()
        pause_seconds = max(_LOOK_SECONDS, len(self._tasks) / _LOOKS_PER_SECOND)
        if time.monotonic() >= self._read_all_at:
            self._read_all_at = time.monotonic() + pause_seconds
            self._family.refresh()
        else:
            self._family.refresh_only(written)
        known = self._family.branches
        for name in [name for name in self._tasks if name not in known or known[name].is_deleted]:
            await cancel(self._tasks.pop(name))
            forget_rendered()
        for name, branch in known.items():
            if name not in self._tasks and not branch.is_deleted:
                self._tasks[name] = asyncio.create_task(self._tend(branch.directory), context=about(f"branch {name}"))
        deleted = [branch.directory for branch in known.values() if branch.is_deleted]
        if (self._removal is None or self._removal.done()) and (deleted or time.monotonic() >= self._strays_at):
            self._strays_at = time.monotonic() + pause_seconds
            self._removal = asyncio.ensure_future(self._remove(deleted))
        self._wake_concerned()

    def _wake_concerned(self) -> None:
        before, self._concerns = self._concerns, self._family.concerns()
        for name, concern in self._concerns.items():
            if concern == before.get(name):
                continue
            if not name:
                self._wake_host()
            elif name in self._rounds:
                self._rounds[name].wake()

    async def _remove(self, deleted: list[Directory]) -> None:
        """Removes files beside the rounds, because a large disk takes seconds."""
        try:
            are_gone = [await asyncio.to_thread(tear_down, directory) for directory in deleted]
            if not deleted and self._family.declared is not None:
                await asyncio.to_thread(remove_strays, self._directory, self._name, list(self._tasks))
        except (OSError, ValueError) as error:
            if str(error) != self._problem:
                _log.error("what deleted branches have left is not removed yet: %s", error)
            self._problem = str(error)
            return
        self._problem = ""
        if deleted:
            asyncio.get_running_loop().call_later(0 if any(are_gone) else _TEARDOWN_SECONDS, self.wake)

    async def _tend(self, directory: Directory) -> None:
        """Runs the rounds of one branch until it is cancelled."""
        while True:
            try:
                await self._make_rounds(directory)
            except Exception:  # noqa: BLE001  # Ending the process would let one branch keep the lakebase from healing.
                _log.exception("its rounds have failed, and begin again in %g s", _RETRY_SECONDS)
            await asyncio.sleep(_RETRY_SECONDS)

    async def _make_rounds(self, directory: Directory) -> None:
        name = directory.branch
        platform = LocalPlatform(directory, self._family, lambda: self.status_written(name))
        share = self._share.paced_as(lambda: self._weight(name))
        # The operator's metrics have no label for a branch, and stay those of the lakebase.
        metrics = Metrics(CollectorRegistry())
        rounds = Rounds(platform, self._planner, metrics, lambda event: _record(directory, event), share=share)
        self._rounds[name] = rounds
        try:
            with waking(directory.listener, rounds.wake):
                while True:
                    await rounds.make(lambda: self._family.manifest(name))
        finally:
            del self._rounds[name]
            rounds.close()
            await platform.close()

    def _weight(self, name: str) -> int:
        known = self._family.branches.get(name)
        status = known.status if known is not None else None
        is_calm = status is not None and status.phase in _CALM_PHASES and not status.waiting
        # Branches that need no safekeepers have a round only every few minutes.
        active = sum(it.needs_safekeepers for it in self._family.declared or ())
        return max(1, active) * (_READY_WEIGHT if is_calm else 1)


def _record(directory: Directory, event: Event) -> None:
    line = {
        "time": datetime.now(UTC).isoformat(timespec="milliseconds"),
        "type": "Warning" if event.warning else "Normal",
        "reason": event.reason,
        "message": event.message,
    }
    # Ignore a full disk: the event is also in the operator's log.
    with contextlib.suppress(OSError):
        append_event(directory.events, json.dumps(line))
