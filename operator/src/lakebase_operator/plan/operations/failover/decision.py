"""Decides when the writer changes, and to which compute. A change begins with one write that grants term and target (`record`).

`phases.py` carries the change out. Every decision here needs answers from a majority of the safekeepers.
"""

from lakebase_operator.api.status import ComputeGrant, FailoverCause, Signal, Topic
from lakebase_operator.plan.branch.pooler_pause import pause_poolers
from lakebase_operator.plan.branch.terms import (
    PLANNED_CAUSES,
    SWITCHOVER_LAG_MAX_BYTES,
    is_known_as_main,
    is_term_taken,
    record,
)
from lakebase_operator.plan.branch.unlogged_rows import awaited_for_unlogged_rows
from lakebase_operator.plan.core.computes import (
    REPLICA_SILENT_MS_MAX,
    cannot_start,
    fails_to_start,
    grant_of,
    is_cordoned,
    is_leaving,
    is_lost,
    is_primary,
    is_spare,
    next_compute,
)
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.promotion_candidates import (
    candidates,
    page_server_lags,
    replicas_and_spares,
    successors,
    would_return,
)
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.requests import pending_request, postpone, refuse
from lakebase_operator.plan.core.set_back_disks import in_doubt
from lakebase_operator.plan.model import RequestKind
from lakebase_operator.plan.operations.failover.detection import STARTING, agree, noticed_ms, signals_of
from lakebase_operator.plan.reports import ComputeRole

_REPLAYED_SOON_BYTES = 2 << 20
"""The limit for other targets. Replaying this much with a cold cache takes a quarter of the second that a switchover may take
(`make bench ONLY=R-replay`).
"""
_REPLAYED_SOON_MS = 250
"""A replica whose replay lags by no more than this keeps up with the log, although a busy log is always some bytes ahead."""
_REPLAY_WAIT_MS_MAX = 10_000
"""After this wait a requested switchover counts as urgent. The replica is usually held up by a query, which promotion ends."""
EXTRA_COMPUTES_MAX = 2
"""How many computes beyond the declared number may replace silent ones; unbounded, a broken network would fill the machine."""


def decide_writer(draft: Draft, log: Log) -> None:
    """Begins a change of the writer if one is due."""
    if not draft.stored.bootstrap.log_created or not log.majority_answers():
        return
    if draft.stored.primary == "":
        _first_writer(draft, log)
        return
    for decide in (_detect, _hand_over, _take_up_request):
        decide(draft, log)
        if draft.granted:
            return
    _note_proof(draft)


def _note_proof(draft: Draft) -> None:
    """Forgets the unproven earlier writers once the primary has a read lease, which it gets only after theirs have expired."""
    stored = draft.stored
    report = draft.compute(stored.primary)
    if stored.unproven and report is not None and is_primary(report, stored.term) and report.lease_remaining_ms > 0:
        draft.note(unproven=())


def _first_writer(draft: Draft, log: Log) -> None:
    """Chooses a writer when there is none: at bootstrap, after a fence, or if the safekeepers' writer is not a known compute."""
    if not is_known_as_main(draft):
        draft.wait("PostgreSQL starts when object storage confirms that this data is the current one")
        return
    is_new = draft.stored.term == 0 and log.term == 0
    cause = FailoverCause.FENCE_RELEASED if draft.stored.is_fenced else FailoverCause.TERM_UNKNOWN
    if draft.stored.is_waking and draft.stored.is_fenced and not is_term_taken(draft, log):
        cause = FailoverCause.WAKE
    found = candidates(draft)
    if found:
        record(draft, log, found[0], FailoverCause.BOOTSTRAP if is_new else cause)
    else:
        ends = [f"{member.name}: {member.exit}" for member in draft.observed.members.values() if member.exit]
        draft.wait(
            "waits for a compute to start, which then becomes the primary"
            + (f" ({'; '.join(sorted(ends))})" if ends else "")
        )


def _hand_over(draft: Draft, log: Log) -> None:
    """Begins a switchover away from a primary that is about to stop, so that clients do not see a failure. Also from a primary
    that the platform has lost, and from a cordoned node to one that is not cordoned.
    """
    primary = draft.stored.primary
    is_urgent = is_leaving(draft, primary) or is_lost(draft, primary)
    if not is_urgent and not is_cordoned(draft, primary):
        return
    for grant in successors(draft):
        # Between cordoned nodes the primary would move for ever.
        is_better = is_urgent or not (is_cordoned(draft, grant.name) or _has_failed(draft, grant.name))
        if is_leaving(draft, grant.name) or not is_better:
            continue
        if not _missing_bytes(draft, log, grant.name, is_urgent=is_urgent):
            if not is_urgent and (awaited := awaited_for_unlogged_rows(draft)):
                draft.wait(f"{primary}: the move from its cordoned node waits for {awaited}")
            elif is_lost(draft, primary) or pause_poolers(draft):
                record(draft, log, grant, FailoverCause.SWITCHOVER)
            return
    if is_leaving(draft, primary):
        # No compute can take over, so the poolers' clients wait for the next primary.
        pause_poolers(draft)


def _has_failed(draft: Draft, name: str) -> bool:
    """Whether the last change of the writer suggests that a move to this compute would fail, and be repeated for ever.

    True if that change was unplanned, and it left this compute, gave up a target (perhaps this compute), or ended where it began.
    """
    last = next(iter(draft.stored.failovers), None)
    if last is None or last.cause in PLANNED_CAUSES:
        return False
    return last.cause is FailoverCause.TARGET_UNREACHABLE or last.source.primary in (name, draft.stored.primary)


def _missing_bytes(draft: Draft, log: Log, name: str, *, is_urgent: bool) -> int:
    """The bytes that a replica has left to replay, if they are too many for a switchover; otherwise 0.

    A spare starts from the page servers, so it is as far behind as the slowest of them.
    """
    report = draft.compute(name)
    behind = log.commit_lsn - report.replay_lsn if report else 0
    if is_spare(draft, name):
        behind = max(filter(None, page_server_lags(draft)), default=0)
    keeps_up = report is not None and report.replay_lag_ms <= _REPLAYED_SOON_MS
    return behind if behind > (SWITCHOVER_LAG_MAX_BYTES if keeps_up or is_urgent else _REPLAYED_SOON_BYTES) else 0


def _take_up_request(draft: Draft, log: Log) -> None:
    """Begins, refuses or postpones a requested switchover or failover."""
    request = pending_request(draft, RequestKind.SWITCHOVER, RequestKind.FAILOVER)
    if request is None:
        return
    stored = draft.stored
    if request.mistake:
        refuse(draft, request, request.mistake)
        return
    if draft.spec.compute.sleep_after is not None and len(stored.computes) < draft.spec.compute.count:
        draft.wait(f"{request.kind.value}: waits for the replicas, which are added after a wake")
        return
    if request.to and grant_of(draft, request.to) is None:
        names = ", ".join(grant.name for grant in stored.computes)
        refuse(draft, request, f"there is no compute {request.to}; there are {names}")
        return
    if request.to == stored.primary:
        refuse(draft, request, f"{request.to} is the primary already")
        return
    is_planned = request.kind is RequestKind.SWITCHOVER
    if is_planned and len(stored.computes) == 1:
        refuse(draft, request, "there are no replicas")
        return
    others = successors(draft) if is_planned else candidates(draft, excluded={stored.primary})
    if request.to:
        others = [grant for grant in others if grant.name == request.to]
    if not others and not request.to and request.kind is RequestKind.FAILOVER:
        # There is no other compute, so the primary itself restarts in a new term.
        others = candidates(draft)
    if not others:
        or_spare = ", or a spare and all page servers to answer" if stored.spares else ""
        postpone(draft, request, f"{request.to or 'a replica'} to answer as a replica{or_spare}")
        return
    target = others[0]
    if not is_planned:
        record(draft, log, target, FailoverCause.FORCED, request=request)
        return
    if would_return(draft, target.name):
        refuse(draft, request, f"the node of {target.name} is cordoned: the primary would not stay there")
        return
    has_waited = request.asked_ms > 0 and draft.observed.now_ms - request.asked_ms > _REPLAY_WAIT_MS_MAX
    behind = _missing_bytes(draft, log, target.name, is_urgent=has_waited)
    if behind:
        who = "whose page servers are" if target.is_spare else "which is"
        postpone(draft, request, f"{target.name}, {who} {behind >> 20} MiB behind")
    elif awaited := awaited_for_unlogged_rows(draft):
        postpone(draft, request, awaited)
    elif pause_poolers(draft):
        record(draft, log, target, FailoverCause.SWITCHOVER, request=request)


def _detect(draft: Draft, log: Log) -> None:
    """Replaces the primary if two sources say that it is gone, or if it reports that it lost its grant or cannot start."""
    stored = draft.stored
    grant = grant_of(draft, stored.primary)
    if grant is None:
        return
    signals = signals_of(draft, log, grant.name, grant.writer, stored.term)
    report = draft.compute(grant.name)
    # Unlike a replica, a spare goes on reporting a term that has ended.
    has_lost_grant = is_spare(draft, grant.name) or (
        report is not None
        and report.role is not ComputeRole.PRIMARY
        and report.term < stored.term
        and report.state not in STARTING
    )
    if has_lost_grant:
        # No second source is needed: an agent without a grant cannot write until it gets a new one.
        found = candidates(draft, excluded={grant.name}) or candidates(draft)
        if found and draft.is_unprepared and stored.bootstrap.declared:
            # The plan has restarted it, to end the seal (`preparation.py`). A new pod does not have the old one's grant.
            record(draft, log, found[0], FailoverCause.BOOTSTRAP)
        elif found and stored.restarted_term == stored.term:
            record(draft, log, found[0], FailoverCause.SWITCHOVER)
        elif found:
            record(draft, log, found[0], FailoverCause.PRIMARY_UNREACHABLE, signals=(Signal.GRANT_LOST,))
        return
    if not agree(signals):
        others = replicas_and_spares(draft, excluded={grant.name})
        if others and fails_to_start(report, stored.term):
            record(draft, log, others[0], FailoverCause.PRIMARY_UNREACHABLE, signals=(Signal.AGENT_FAILED,))
        elif report is not None and cannot_start(report):
            draft.wait(f"{grant.name} is {report.state}: {report.start_error}")
        return
    found = candidates(draft, excluded={grant.name})
    if not found and in_doubt(draft) and Signal.PROCESS_GONE in signals:
        # Only the election of a new term is safe from a safekeeper whose disk was set back.
        found = [grant]
    if found:
        noticed = noticed_ms(draft, log, grant.name)
        record(draft, log, found[0], FailoverCause.PRIMARY_UNREACHABLE, signals=signals, detect_ms=noticed)
        return
    add_extra_compute(draft, grant)


def add_extra_compute(draft: Draft, grant: ComputeGrant) -> None:
    """Adds an extra compute in place of `grant`, for when no other compute answers.

    Not if the process has ended or has just started: `rollout.py` restarts it, and it gets the full detection time to answer.
    """
    stored = draft.stored
    member = draft.observed.members.get(grant.name)
    if member is not None and (not member.running or 0 < member.running_ms < draft.spec.failover.detection):
        return
    others = [other.name for other in stored.computes if other.name != grant.name and not is_lost(draft, other.name)]
    starting = [name for name in others if _may_answer_soon(draft, name)]
    if starting:
        draft.wait(f"waits for {starting[0]} to answer", Topic.FAILOVER)
        return
    if sum(not is_lost(draft, it.name) for it in stored.computes) >= draft.spec.compute.count + EXTRA_COMPUTES_MAX:
        draft.wait("no compute answers, and the limit of extra computes is reached", Topic.FAILOVER)
        return
    extra = next_compute(draft)
    draft.grant(computes=(*stored.computes, extra))
    draft.event("ComputeAdded", f"{extra.name} is made in place of {grant.name}, which does not answer")


def _may_answer_soon(draft: Draft, name: str) -> bool:
    """Whether a compute is about to be started, or runs and has not answered for the first time yet.

    The wait for the first answer is limited, because the node may never get the pod's volume or network ready.
    """
    member, last = draft.observed.members.get(name), draft.observed.computes.get(name)
    if member is None or not member.instance:
        return True
    return member.running and last is not None and last.report is None and last.silent_ms < REPLICA_SILENT_MS_MAX
