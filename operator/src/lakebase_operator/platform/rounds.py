"""The reconcile loop of one lakebase: rounds of observe, plan and apply, with polls of the primary (glances) in between.

Knows nothing about where members run. The planner decides what to do, and `plan/pace.py` decides when.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable
from copy import copy
from dataclasses import replace
from typing import Self

from lakebase_operator.api.cluster import ClusterSpec, Declared
from lakebase_operator.metrics import Metrics
from lakebase_operator.plan import pace
from lakebase_operator.plan.branch_model import BranchStep, FlushLayers
from lakebase_operator.plan.client_model import ProxyStep, SetRoute
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.model import (
    Applied,
    DeclareDatabase,
    EnsureMember,
    Event,
    Observed,
    Plan,
    RemoveJob,
    Result,
    Step,
    WriteStatus,
)
from lakebase_operator.plan.operations.failover.step_types import Demote
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap
from lakebase_operator.plan.operations.restore.step_types import SaveRestores
from lakebase_operator.plan.operations.standby.sealed import in_effect
from lakebase_operator.plan.operations.standby.step_types import CommitLogEnd
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.plan.roles_model import DeclareRoles
from lakebase_operator.platform import Platform, StatusUnreadable
from lakebase_operator.tasks import wait_until
from lakebase_operator.view_model import Snapshot, TimedEvent

_log = logging.getLogger("lakebase.operator")

Planner = Callable[[Declared, Observed], Plan]

# Steps that wait for object storage, a few for each page server at most. They must neither delay nor crowd out a failover.
_Slow = ChangeShardMap | BranchStep | FlushLayers
# Steps that no round waits for. The successor of a demoted primary is elected while the old primary's processes exit.
_Unawaited = _Slow | Demote | CommitLogEnd | DeclareRoles | ProxyStep | RunJob | RemoveJob

# The pause between rounds or glances. A wake-up, such as a process exit or a request, cuts it short.
ROUND_SECONDS = 0.15
# The most lakebases observed at once. With more, the operator would be busy for longer than an observation waits, and members
# would count as silent while their answers lie unread.
_OBSERVED_MAX = 32
# The same for first observations, which cost ten times as much: each makes a certificate and a TLS handshake with every member.
# With 32 at once, a new leader took healthy replicas for silent and removed them from their Service.
_FIRST_OBSERVED_MAX = 4
# How long a round waits for its steps; slower steps continue in the background.
_APPLY_SECONDS = 1.0
# How long other lakebases give way after a round in which clients wait: longer than the time to its next round.
_NEEDED_SECONDS = 1.5
# The most steps running in the background; at the limit no new steps start.
_PENDING_MAX = 64
# Recent events kept for the web page. Older events remain only where they were recorded.
_EVENTS_MAX = 20


class TimeShare:
    """Shares the operator's time among its lakebases."""

    def __init__(self, lakebases: Callable[[], int] = lambda: 1, observed_max: int = _OBSERVED_MAX) -> None:
        """lakebases: returns the current number of lakebases; observed_max: how many of this share are observed at once."""
        self.lakebases = lakebases
        # Semaphores are first come, first served, so no lakebase starves.
        self._observing = asyncio.Semaphore(observed_max)
        self._observing_first = asyncio.Semaphore(_FIRST_OBSERVED_MAX)
        self.needed_until = 0.0
        """Until this monotonic time, the clients of some lakebase count as waiting to write."""

    def is_needed(self, now: float) -> bool:
        """Whether work that can wait should give way to a failover or a wake."""
        return now < self.needed_until and self.lakebases() >= pace.MANY_LAKEBASES

    def turn(self, *, is_first: bool) -> asyncio.Semaphore:
        """Returns what a lakebase holds while it is observed. Later observations do not queue behind first ones."""
        return self._observing_first if is_first else self._observing

    def paced_as(self, lakebases: Callable[[], int]) -> Self:
        """Returns a share with a pace of its own, which has its limits on observations in common with this one."""
        found = copy(self)
        found.lakebases = lakebases
        return found


class Rounds:
    """Runs the rounds and glances of one lakebase, one at a time."""

    def __init__(
        self,
        platform: Platform,
        planner: Planner,
        metrics: Metrics,
        record: Callable[[Event], None],
        round_seconds: float = ROUND_SECONDS,
        share: TimeShare | None = None,
    ) -> None:
        """record: records an event; round_seconds: the pause between rounds while something changes, otherwise between glances.

        share: common to all lakebases of the operator; None if this is the only lakebase.
        """
        self._round_seconds = round_seconds
        self._share = share or TimeShare()
        # Monotonic times: when the next round is due, and when the steps or the primary's report last changed.
        self._round_at = 0.0
        self._changed_at = time.monotonic()
        # The time from the last round to `_round_at`.
        self._pause_seconds = 0.0
        self._platform = platform
        self._planner = planner
        self._metrics = metrics
        self._record = record
        self._woken = asyncio.Event()
        # A list, because steps contain mappings and so are not hashable.
        self._pending: list[tuple[Step, asyncio.Task[Result]]] = []
        # Outcomes of the steps that finished since the last observation.
        self._outcomes: list[Applied] = []
        self._logged: dict[str, str] = {}
        self._last_steps: tuple[Step, ...] = ()
        self._waiting: tuple[str, ...] = ()
        self._is_first = True
        self._has_planned = False
        self._detection_ms = 0
        self._observed: Observed | None = None
        self._spec: ClusterSpec | None = None
        # The primary's name, and its report in the last round.
        self._primary = ""
        self._primary_report: ComputeReport | None = None
        self._events: tuple[TimedEvent, ...] = ()
        # While the lakebase rests: since when the primary has not been asked, and how much later than usual it was asked last.
        self._resting_since: float | None = None
        self._late_ms = 0
        # The callers of `observe` that wait for the next round.
        self._askers: list[asyncio.Future[Snapshot | None]] = []

    @property
    def snapshot(self) -> Snapshot | None:
        """The last observation and recent events; None before the first round. Safe to read from any thread."""
        return None if self._observed is None else Snapshot(self._observed, self._events, self._spec)

    async def make(self, read: Callable[[], Declared]) -> None:
        """Runs one round, or a glance if no round is due, then waits until the next round or glance is due.

        read: returns the manifest. If it raises ValueError or OSError, the error is logged and nothing is planned.
        """
        if self._resting_since is not None:
            pause_seconds = min(time.monotonic() - self._resting_since, self._next()[1])
            self._late_ms = max(0, int((pause_seconds - self._glance_seconds()) * 1000))
        if time.monotonic() >= self._next()[0]:
            self._pause_seconds = await self._run_round(read)
            self._round_at = self._pause_seconds + time.monotonic()
        elif not await self._glance():
            self._round_at, self._resting_since = 0.0, None
        elif self._resting_since is not None:
            self._resting_since = time.monotonic()
        round_at, glance_seconds = self._next()
        left_seconds = round_at - time.monotonic()
        is_dormant = self._observed is not None and self._observed.status.is_without_safekeepers
        await wait_until(self._woken, left_seconds if is_dormant else min(glance_seconds, left_seconds))
        if self._woken.is_set():
            self._woken.clear()
            self._round_at = 0.0

    def wake(self) -> None:
        """Makes the next round due at once."""
        self._woken.set()

    async def observe(self) -> Snapshot | None:
        """Starts a round, and returns an observation that began after this call; None if that has failed."""
        self._askers.append(asked := asyncio.get_running_loop().create_future())
        self.wake()
        try:
            return await asked
        finally:
            self._askers.remove(asked)

    def _answer(self, askers: list[asyncio.Future[Snapshot | None]], snapshot: Snapshot | None) -> None:
        for asked in askers:
            if not asked.done():
                asked.set_result(snapshot)

    def _glance_seconds(self) -> float:
        return pace.glance_seconds(self._round_seconds, self._share.lakebases(), self._detection_ms)

    def _next(self) -> tuple[float, float]:
        """Returns when the next round is due, and the pause between glances until then."""
        glance_seconds = self._glance_seconds()
        if self._resting_since is not None:
            glance_seconds = pace.resting_glance_seconds(glance_seconds, self._detection_ms)
        is_healthy = self._observed is not None and self._observed.status.phase == "Ready"
        if not (self._round_at and is_healthy and self._share.is_needed(time.monotonic())):
            return self._round_at, glance_seconds
        later_seconds, glance_seconds = pace.giving_way(self._pause_seconds, glance_seconds)
        return self._round_at + later_seconds, glance_seconds

    async def _run_round(self, read: Callable[[], Declared]) -> float:
        """Observes, plans and applies; returns the seconds until the next round."""
        askers, self._resting_since = list(self._askers), None
        try:
            async with self._share.turn(is_first=self._is_first):
                self._is_first = False
                began_at = time.monotonic()
                outcomes = tuple(self._outcomes)
                cluster = read()
                observed = replace(await self._platform.observe(cluster), outcomes=outcomes)
                observed = self._observed = pace.with_earlier_silence(observed, self._primary, self._late_ms)
        except (StatusUnreadable, ValueError, OSError) as error:
            self._answer(askers, None)
            self._metrics.unplanned()
            self.log_once("unplanned", f"nothing is planned: {error}")
            return self._round_seconds
        del self._outcomes[: len(outcomes)]
        self.log_once("unplanned", "")
        self._spec, self._detection_ms = cluster.spec, cluster.spec.failover.detection
        self._answer(askers, self.snapshot)
        plan = self._planner(cluster, observed)
        if not self._has_planned and pace.awaits_first_answers(observed, plan, self._detection_ms):
            return self._round_seconds
        self._has_planned = True
        self._metrics.planned(observed, plan)
        for line in plan.waiting:
            if line not in self._waiting:
                _log.info("waits: %s", line)
        self._waiting = plan.waiting
        plan = pace.without_passing_words(observed, plan, self._share.lakebases())
        is_written = await self._apply(in_effect(cluster, observed.status), plan)
        now = time.monotonic()
        report = observed.computes.get(plan.status.primary, LastReport[ComputeReport]()).now
        if report is not None or plan.status.primary != self._primary:
            self._late_ms = 0
        self._primary = plan.status.primary
        # Repeated steps are no change. Nor are steps whose status write failed: they get new UUIDs in each round.
        is_step = is_written and plan.steps and plan.steps != self._last_steps
        if is_step or not pace.is_same(self._primary_report, report):
            self._changed_at = now
        self._last_steps, self._primary_report = plan.steps, report
        self._metrics.round(now - began_at)
        if now - self._changed_at < pace.CHANGE_PATIENCE_SECONDS and pace.clients_wait(observed, plan):
            self._share.needed_until = now + _NEEDED_SECONDS
        if pace.is_resting(observed, plan, now - self._changed_at):
            self._resting_since = now
        return pace.round_seconds(
            observed,
            plan,
            still_seconds=now - self._changed_at,
            usual_seconds=self._round_seconds,
            lakebases=self._share.lakebases(),
            chance=random.random(),
        )

    async def _glance(self) -> bool:
        """Polls only the primary; returns whether it is as the last round saw it."""
        is_same = pace.is_same(self._primary_report, (await self._platform.glance(self._primary)).now)
        self._metrics.glance(is_same=is_same)
        return is_same

    def log_once(self, subject: str, text: str) -> None:
        """Logs a text unless it is the last one logged on this subject. An empty text resets the subject."""
        if self._logged.get(subject, "") != text:
            self._logged[subject] = text
            if text:
                _log.info("%s", text)

    def close(self) -> None:
        """Cancels the steps running in the background."""
        for _, task in self._pending:
            task.cancel()

    async def _apply(self, cluster: Declared, plan: Plan) -> bool:
        """Starts the steps that are not running yet; returns False if the status write failed or is still pending.

        The plan's events are recorded once its status is written, however long that takes: no later plan repeats them.
        """
        begun: list[tuple[Step, asyncio.Task[Result]]] = []
        has_room = sum(not isinstance(step, _Slow) for step, _ in self._pending) < _PENDING_MAX
        for step in plan.steps:
            if has_room and not any(_is_same(step, other) for other, _ in self._pending):
                begun.append((step, asyncio.ensure_future(self._run_step(cluster, step))))
        awaited = [task for step, task in begun if not isinstance(step, _Unawaited)]
        if awaited:
            try:
                await asyncio.wait(awaited, timeout=_APPLY_SECONDS)
            except asyncio.CancelledError:
                # `close` must cancel these, too: the operator has lost its lease, or the lakebase was deleted.
                self._pending += begun
                raise
        self._pending = [pair for pair in (*self._pending, *begun) if not pair[1].done()]
        writes = [task for step, task in begun if isinstance(step, WriteStatus)]
        if not writes:
            self._record_events(plan.events)
        for task in writes:
            if task.done():
                self._record_if_written(task, plan.events)
            else:
                task.add_done_callback(lambda task: self._record_if_written(task, plan.events))
        return all(task.done() and task.result() is Result.DONE for task in writes)

    def _record_if_written(self, write: asyncio.Task[Result], events: tuple[Event, ...]) -> None:
        if not write.cancelled() and write.result() is Result.DONE:
            self._record_events(events)

    async def _run_step(self, cluster: Declared, step: Step) -> Result:
        began_at = time.monotonic()
        outcome = await self._platform.apply(cluster, step)
        self._outcomes.append(Applied(step, outcome))
        self._metrics.step(step, outcome, time.monotonic() - began_at)
        member = (
            step.manifest.name if isinstance(step, EnsureMember) else getattr(step, "member", getattr(step, "name", ""))
        )
        name = f"{type(step).__name__} {member}".strip()
        if outcome.result is Result.DONE:
            self.log_once(name, "")
            _log.debug("%s: done", name)
            # A removal is repeated while its pod ends, so rounds would follow each other without a pause.
            if not isinstance(step, RemoveJob) and any(step == other for other, _ in self._pending):
                # A background step has finished, so the next round has something new to observe.
                self.wake()
        else:
            self.log_once(name, f"{name}: {outcome.result.value}: {outcome.word} {outcome.message}")
        return outcome.result

    def _record_events(self, events: tuple[Event, ...]) -> None:
        for event in events:
            self._metrics.event(event.reason)
            _log.log(logging.WARNING if event.warning else logging.INFO, "%s: %s", event.reason, event.message)
            timed = TimedEvent(time.time_ns() // 1_000_000, event.reason, event.message, event.warning)
            if not timed.is_routine:
                self._events = (timed, *self._events)[:_EVENTS_MAX]
            self._record(event)


def _is_same(step: Step, other: Step) -> bool:
    """Whether `step` must wait for `other`. Two concurrent declarations would give a user two different passwords."""
    if isinstance(step, SetRoute) and isinstance(other, SetRoute):
        # An older route that arrived last would reset the connections to the new primary.
        return step.member == other.member
    if isinstance(step, DeclareRoles | SaveRestores) and isinstance(other, type(step)):
        return step.member == other.member
    return step == other or (isinstance(step, DeclareDatabase) and isinstance(other, DeclareDatabase))
