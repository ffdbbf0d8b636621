"""Removes the computes of an unused lakebase, and brings one back when it is needed (`docs/internals/pooler-and-sleep.md`).

Falling asleep is a fence (`fence.py`), and waking is a change of the writer (`terms.py`), so a wrong decision here can break a
connection, but cannot lose a commit. `endpoints.py` sends clients to the proxy meanwhile.
"""

from collections.abc import Iterator

from lakebase_operator.api.client_status import SleepPhase, SleepState
from lakebase_operator.api.quantities import format_lsn, parse_lsn
from lakebase_operator.api.status import FailoverCause
from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.plan.branch.endpoints import SETTLE_MS, endpoints_for, proxy_name, shared_proxy, usable_proxy
from lakebase_operator.plan.branch.fence import fence_to_nobody
from lakebase_operator.plan.branch.lakehouse import is_verifying, lacks_commits, next_erasure_ms
from lakebase_operator.plan.branch.roles import pending_entries
from lakebase_operator.plan.branch.terms import is_known_as_main, is_term_taken, known_term, record
from lakebase_operator.plan.branch.unlogged_rows import STOP_MS_MAX, awaited_for_unlogged_rows
from lakebase_operator.plan.client_model import ActivityReport
from lakebase_operator.plan.cluster.membership import is_change_due
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import (
    UNKNOWN_PREDECESSOR,
    has_primary,
    highest_commit_lsn_seen,
    next_compute,
)
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.requests import pending_request
from lakebase_operator.plan.core.seal import is_seen_open, is_stream_in_trouble, may_be_sealed
from lakebase_operator.plan.model import RemoveMember, RequestKind
from lakebase_operator.plan.operations.sleep.activity import Awake, uses
from lakebase_operator.plan.operations.sleep.erasure import note_wake
from lakebase_operator.plan.reports import LastReport
from lakebase_operator.resources.site import Role

LOCAL_PROXY_SETTLE_MS = 500
"""The same with a local proxy, which confirms its targets."""
PHASE_MS_MAX = 15_000
"""After this long, closing is given up."""
PROXY_SILENT_MS_MAX = 30_000
"""A lakebase whose proxy is silent for this long wakes, since no client could wake it. Replacing the proxy's pod takes less."""

_ERASING = "the lakehouse has deleted rows to erase"
_NEED_PRIMARY = (
    RequestKind.SWITCHOVER,
    RequestKind.FAILOVER,
    RequestKind.RESTORE,
    RequestKind.UNDO,
    RequestKind.UPGRADE,
    RequestKind.HANDOVER,
)


def drive_sleep(draft: Draft, log: Log) -> None:
    """Takes the next step into sleep or out of it."""
    stored, sleep = draft.stored, draft.stored.sleep
    if sleep is None:
        # The report must be new: an older one may be from before the client that ended the last attempt.
        if _activity(draft, stored.primary).now is not None and why_awake(draft, log) is None:
            _enter(draft, SleepPhase.CLOSING)
    elif sleep.phase in (SleepPhase.CLOSING, SleepPhase.CLOSED):
        _close(draft, log, sleep)
    elif draft.spec.fenced or stored.primary or (stored.is_asleep and not stored.is_fenced):
        # Waking is over, or the user or the safekeepers have overruled the sleep.
        draft.grant(sleep=None)
    elif (
        stored.is_asleep
        and not _is_stopping(draft, log, sleep)
        and (why := next(_reasons_to_wake(draft, log, sleep), ""))
    ):
        compute = next_compute(draft)
        note_wake(draft)
        _enter(draft, SleepPhase.WAKING)
        draft.grant(computes=(compute,))
        if log.majority_answers() and not is_term_taken(draft, log) and is_known_as_main(draft):
            # The safekeepers are then fenced while the compute starts. Otherwise `failover/decision.py` grants the term later.
            record(draft, log, compute, FailoverCause.WAKE)
        draft.event("Waking", why)
    elif stored.is_asleep and log.majority_answers():
        # Only a majority shows that this status is not from a backup, while the computes serve in a later term.
        _remove_computes(draft, log, sleep)


def why_awake(draft: Draft, log: Log) -> Awake | None:
    """The first reason why a lakebase with computes does not fall asleep; None if it may."""
    return next(_reasons_to_stay(draft, log), None)


def is_proxy_silent(draft: Draft) -> bool:
    """Whether the proxy has not answered for longer than the replacement of its pod takes."""
    proxy = draft.observed.proxies.get(proxy_name(draft))
    return proxy is not None and proxy.silent_ms >= PROXY_SILENT_MS_MAX


def _needs(draft: Draft) -> Iterator[Awake]:
    """Yields what needs a primary. Each of these both wakes a lakebase and keeps it awake."""
    observed = draft.observed
    if draft.spec.compute.sleep_after is None:
        yield Awake("NotDeclared", "spec.compute.sleepAfter was removed")
    if observed.waiting_clients or any(last.now and last.now.waiting for last in observed.proxies.values()):
        yield Awake("InUse", "a client has connected")
    if request := pending_request(draft, *_NEED_PRIMARY):
        yield Awake("Changing", f"{request.kind.value} was requested")
    if observed.lacks_login or pending_entries(draft):
        yield Awake("Changing", "declared users or databases are yet to be applied")
    if why := held_by(draft, Work.BE_ASLEEP):
        yield Awake("Changing", why)
    if is_change_due(draft):
        yield Awake("Changing", "the safekeepers change")


def _reasons_to_stay(draft: Draft, log: Log) -> Iterator[Awake]:
    declared = draft.spec.compute
    if draft.spec.fenced or draft.spec.paused:
        yield Awake("Held", "the lakebase is fenced or paused")
    yield from _needs(draft)
    if why := held_by(draft, Work.FALL_ASLEEP):
        yield Awake("Changing", why)
    asked = _activities(draft)
    reports = [last.report for last in asked.values() if last.report is not None]
    roles, keeps_unlogged = (*declared.monitoring_roles, POOLER_ROLE), not declared.sleep_empties_unlogged_tables
    yield from uses(reports, declared.sleep_after or 0, roles, keeps_unlogged=keeps_unlogged)
    for name, last in asked.items():
        if last.report is None or last.failures:
            yield Awake(
                "ActivityUnknown", f"{name} does not report its activity: it is not running, or its engine is older"
            )
    if not log.majority_answers() or not has_primary(draft):
        yield Awake("Unavailable", "the primary or a majority of the safekeepers does not answer")
    if may_be_sealed(draft) and (is_stream_in_trouble(draft) or not is_seen_open(draft)):
        yield Awake("StreamUnusable", "the stream of spec.backup cannot be used, and a wake would wait for it")
    if is_verifying(draft):
        yield Awake("LakehouseVerifying", "`lakehouse verify` compares the tables")
    if lacks_commits(draft, log):
        yield Awake("LakehouseBehind", "the lakehouse is yet to get the last commits")
    if _has_come(draft, next_erasure_ms(draft)):
        yield Awake("LakehouseBehind", _ERASING)
    if not draft.site.local_proxy and not usable_proxy(draft):
        yield Awake("NoDoor", f"{proxy_name(draft)} does not answer, so no client could wake the lakebase")
    for name, proxy in sorted(draft.observed.proxies.items()):
        if proxy.report is not None and proxy.failures and not draft.site.local_proxy:
            yield Awake("NoDoor", f"{name} does not answer, so its clients cannot be held")
    # Last, since it has the platform ask object storage.
    if keeps_unlogged and (awaited := awaited_for_unlogged_rows(draft)):
        yield Awake("UnloggedTables", f"sleep waits for {awaited}")


def _reasons_to_wake(draft: Draft, log: Log, sleep: SleepState) -> Iterator[str]:
    yield from (need.message for need in _needs(draft))
    if is_term_taken(draft, log):
        yield "another primary has taken over meanwhile"
    if draft.spec.lakehouse is not None and _has_come(draft, sleep.erase_lake_ms):
        yield _ERASING
    has_forgotten = log.is_fenced(draft.stored.term, NOBODY) and log.commit_lsn < parse_lsn(sleep.commit_lsn)
    if has_forgotten and not draft.stored.is_storage_asleep:
        # Page servers, and so branches and backups, get only what a safekeeper knows to be committed.
        yield "the safekeepers need a primary to confirm the last commits"
    # Two hundred branches that all started would keep the proxy's next pod from finding a node.
    stays = draft.stored.is_storage_asleep and shared_proxy(draft.spec, draft.observed.host)
    if is_proxy_silent(draft) and not stays:
        yield f"{proxy_name(draft)} does not answer"


def _has_come(draft: Draft, time_ms: int | None) -> bool:
    return time_ms is not None and time_ms <= draft.observed.now_ms


def _close(draft: Draft, log: Log, sleep: SleepState) -> None:
    """Waits until no client can reach a compute, and gives up the term if the computes are still idle after that."""
    stored, spent_ms = draft.stored, draft.since_ms(sleep.since_ms)
    is_reopened = sleep.phase is SleepPhase.CLOSED and not _is_closed(draft)
    if why_awake(draft, log) is not None or is_reopened or spent_ms > PHASE_MS_MAX:
        draft.grant(sleep=None)
        return
    if sleep.phase is SleepPhase.CLOSING:
        if _is_closed(draft):
            _enter(draft, SleepPhase.CLOSED)
        return
    has_settled = spent_ms >= (LOCAL_PROXY_SETTLE_MS if draft.site.local_proxy else SETTLE_MS)
    if has_settled and all(last.now is not None for last in _activities(draft).values()):
        term, commit_lsn = known_term(stored.term, log.term) + 1, format_lsn(highest_commit_lsn_seen(draft, log))
        asleep = SleepState(phase=SleepPhase.ASLEEP, since_ms=draft.observed.now_ms, commit_lsn=commit_lsn)
        asleep = asleep.but(erase_lake_ms=next_erasure_ms(draft))
        draft.grant(sleep=asleep, term=term, fenced_term=term, primary="", computes=(), unproven=(stored.primary,))
        draft.event("FellAsleep", "the database is unused: its computes are removed until a client connects")


def _is_closed(draft: Draft) -> bool:
    """Whether the endpoints, the proxy and the poolers all hold new clients."""
    observed = draft.observed
    routes = [last.report.route for last in observed.proxies.values() if last.report and not draft.site.local_proxy]
    return observed.endpoints == endpoints_for(draft) and all(route and route.is_asleep for route in routes)


def _is_stopping(draft: Draft, log: Log, sleep: SleepState) -> bool:
    """Whether the last primary is yet to end. A compute that started before that would find the unlogged tables empty."""
    members = (draft.observed.members.get(name) for name in draft.stored.unproven)
    runs = any(member is not None and member.running and not member.lost for member in members)
    return runs and draft.since_ms(sleep.since_ms) <= STOP_MS_MAX and not is_term_taken(draft, log)


def _remove_computes(draft: Draft, log: Log, sleep: SleepState) -> None:
    """Stops the computes, and then fences: a fence would prevent the shutdown checkpoint that the next compute starts at."""
    stored = draft.stored
    computes = sorted(name for name, member in draft.observed.members.items() if member.role is Role.COMPUTE)
    for name in computes:
        draft.do(RemoveMember(name, volume=True))
    if not computes or draft.since_ms(sleep.since_ms) > STOP_MS_MAX:
        fence_to_nobody(draft, log)
    if not computes and log.is_fenced(stored.term, NOBODY):
        # On the one machine of a local proxy, a member is gone only after its exit. A pod may have been deleted by force.
        draft.note(unproven=() if draft.site.local_proxy else (UNKNOWN_PREDECESSOR,))


def _activities(draft: Draft) -> dict[str, LastReport[ActivityReport]]:
    """The activity of each compute that may have clients: not of a spare, nor of a replica that the platform cannot start."""
    unstarted = {name for name, member in draft.observed.members.items() if member.start_problem}
    names = [grant.name for grant in draft.stored.computes if grant.name not in draft.stored.spares]
    return {name: _activity(draft, name) for name in names if name not in unstarted or draft.compute(name)}


def _activity(draft: Draft, name: str) -> LastReport[ActivityReport]:
    return draft.observed.activities.get(name) or LastReport()


def _enter(draft: Draft, phase: SleepPhase) -> None:
    draft.grant(sleep=SleepState(phase=phase, since_ms=draft.observed.now_ms))
