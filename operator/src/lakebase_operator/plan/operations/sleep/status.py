"""The condition `Asleep`, the pace of sleep, and what sleep changes in the other conditions (`conditions.py`)."""

from lakebase_operator.api.client_status import SleepState
from lakebase_operator.api.status import Condition
from lakebase_operator.naming import page_server
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import NOBODY, STORAGE_WAKING_MS_MAX, Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.operations.sleep.activity import Awake
from lakebase_operator.plan.operations.sleep.phases import is_proxy_silent, why_awake

WAKING_MS_MAX = 10_000
"""A lakebase that has been waking for longer counts as unavailable."""


def available_in_sleep(draft: Draft) -> Condition | None:
    """The condition `Available` while new clients wait at the proxy; None while the lakebase is awake."""
    sleep = draft.stored.sleep
    if sleep is None:
        return None
    if draft.spec.paused:
        text = "no client wakes the lakebase until spec.paused is false"
        return Condition.of("Available", False, "CannotWake", text)
    if draft.stored.is_waking and draft.since_ms(sleep.since_ms) > WAKING_MS_MAX:
        return Condition.of("Available", False, "CannotWake", "PostgreSQL has not started yet")
    if draft.status.is_asleep and is_proxy_silent(draft):
        return Condition.of("Available", False, "CannotWake", "the proxy that holds clients does not answer")
    return Condition.of("Available", True, "OnDemand", "PostgreSQL starts when a client connects")


def page_service_in_sleep(draft: Draft, *, are_silent: bool) -> Condition | None:
    """The condition `PageService` while the page servers sleep, or have just been started again; otherwise None."""
    sleep = draft.stored.sleep
    if sleep is None:
        return None
    is_starting = draft.stored.are_pages_on_demand and are_silent and _is_start_recent(draft, sleep)
    if draft.stored.is_storage_asleep or is_starting:
        return Condition.of("PageService", True, "OnDemand", "page servers start when they are needed")
    return None


def _is_start_recent(draft: Draft, sleep: SleepState) -> bool:
    """The time in the status moves on while the page servers are needed, so the age of their processes counts, too.

    Not of those from before the sleep, which may still be stopping.
    """
    granted = {page_server(draft.name, it.shard): str(it.generation) for it in draft.stored.shards}
    members = [
        it
        for it in draft.observed.members.values()
        if it.name in granted and it.labels.get("generation") == granted[it.name] and not it.leaving
    ]
    ages_ms = [draft.since_ms((sleep.storage or sleep).since_ms), *(it.running_ms for it in members)]
    return max(ages_ms) <= STORAGE_WAKING_MS_MAX and not any(it.quick_ends for it in members)


def _asleep(draft: Draft, log: Log) -> Condition:
    status = draft.status
    if status.is_asleep and (draft.stored.holds("Asleep") or log.is_fenced(status.term, NOBODY)):
        started = "storage and a compute" if status.is_storage_asleep else "a compute"
        return Condition.of("Asleep", True, "Unused", f"the next connection starts {started}")
    why = Awake("FallingAsleep", "the database is unused")
    if status.is_waking:
        why = Awake("Waking", "a compute is starting")
    elif status.sleep is None:
        why = why_awake(draft, log) or why
    return Condition.of("Asleep", False, why.reason, why.message[:MESSAGE_CHARACTERS])


SLEEP = Reporter(
    conditions=lambda draft, log: [] if draft.spec.compute.sleep_after is None else [_asleep(draft, log)],
    progress=lambda draft: Condition.of("Progressing", True, "Waking") if draft.status.is_waking else None,
    is_urgent=lambda status: status.is_waking,
    is_busy=lambda status: status.sleep is not None and not status.is_asleep,
)
