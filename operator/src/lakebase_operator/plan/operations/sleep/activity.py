"""Judges from the computes' activity whether a lakebase is in use, and says how often the computes are asked."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from lakebase_operator.api.client_status import SleepPhase
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.quantities import format_duration
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.client_model import ActivityReport

_POLLS_PER_PERIOD = 5
_POLL_MS_MAX = 60_000
"""Sleep begins late by a fifth of `sleepAfter`, or by this much, at most."""
_RESTORING_MS = 500
"""A restore notes whether the state that it leaves has subscriptions."""
_DRAINING_MS = 500
"""A replica that drains is removed or restarted when it has no session."""
_NAMES_MAX = 5
"""The most roles or databases that a message names."""


@dataclass(frozen=True)
class Awake:
    """A reason to be awake, as the condition `Asleep` gives it."""

    reason: str
    message: str


def activity_age_ms_max(spec: ClusterSpec, status: ClusterStatus) -> int | None:
    """The time after which a platform asks a compute for its activity again. 0: in this observation; None: not at all."""
    period = spec.compute.sleep_after
    if not status.primary or status.failover is not None:
        return None
    if status.restore is not None and status.restore.successor is not None:
        return _RESTORING_MS
    # Sleep begins only with a new report, and object storage's answer for the primary's stop soon expires.
    if period is not None and (is_before_sleep(status) or status.awaits_store_for == status.primary):
        return 0
    if status.draining:
        return _DRAINING_MS
    if period is None:
        return None
    return min(period // _POLLS_PER_PERIOD, _POLL_MS_MAX)


def is_before_sleep(status: ClusterStatus) -> bool:
    """Whether the primary closes its WAL before it reports, so that the history can pass its last write during the sleep.

    That begins a phase before the deciding reports, so that the decision sees whether the lakehouse has the closing, too.
    """
    return status.sleep is not None and status.sleep.phase in (SleepPhase.CLOSING, SleepPhase.CLOSED)


def uses(
    reports: Sequence[ActivityReport], period_ms: int, monitoring_roles: Collection[str], *, keeps_unlogged: bool = True
) -> Iterator[Awake]:
    """Yields what has used the computes within the period. Lasting uses come first, so that the first one rarely changes."""
    sessions = [each for report in reports for each in report.sessions]
    kinds = {each.kind for each in sessions}
    period = format_duration(period_ms)
    if "subscription" in kinds or any(report.subscriptions for report in reports):
        yield Awake("Subscription", "a subscription is enabled")
    if any(report.scheduled_jobs for report in reports):
        yield Awake("ScheduledJobs", "pg_cron has active jobs")
    if any(report.replication_slots for report in reports):
        yield Awake("Replication", "there is a replication slot that a sleep would lose")
    if keeps_unlogged and any(report.unlogged_tables for report in reports):
        way_out = "truncate them, or set compute.sleepEmptiesUnloggedTables to true"
        yield Awake("UnloggedTables", f"unlogged tables have 1 GiB or more, which a sleep may fail to save: {way_out}")
    if followers := {each.role for each in sessions if each.kind == "replication"}:
        yield Awake("Replication", f"a replication connection of {_listed(followers)} is open")
    recent = {each.role for report in reports for each in report.recent if each.idle_ms < period_ms}
    if users := recent.difference(monitoring_roles):
        yield Awake("InUse", f"used by {_listed(users)} within the last {period}")
    if users := {each.role for each in sessions if each.kind == "client"}.difference(monitoring_roles):
        yield Awake("OpenSessions", f"a session of {_listed(users)} is open")
    if databases := {name for report in reports for name in report.needs_vacuum}:
        yield Awake("VacuumNeeded", f"the transaction ids of {_listed(databases)} need a vacuum")
    if any(report.running_ms < period_ms for report in reports):
        yield Awake("RecentlyStarted", f"a compute has run for less than {period}")
    if work := kinds - {"client", "replication", "subscription"}:
        yield Awake("BackgroundWork", f"running: {_listed(work)}")


def _listed(names: Collection[str]) -> str:
    shown = [name or "an unknown role" for name in sorted(names)[:_NAMES_MAX]]
    return ", ".join(shown) + (" and others" if len(names) > _NAMES_MAX else "")
