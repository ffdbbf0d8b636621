"""Grants the next term to a compute. That write begins a change of the writer, which `operations/failover` carries out."""

from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.api.status import ComputeGrant, FailoverCause, FailoverPhase, FailoverState, Signal
from lakebase_operator.plan.cluster.branch_list import is_removed
from lakebase_operator.plan.core.computes import UNKNOWN_PREDECESSOR, highest_commit_lsn_seen
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.model import Request

SWITCHOVER_LAG_MAX_BYTES = 16 << 20
"""The most WAL that a switchover's target may have left to replay, if it keeps up with the log or the switchover is urgent."""
PLANNED_CAUSES = (FailoverCause.BOOTSTRAP, FailoverCause.SWITCHOVER, FailoverCause.FENCE_RELEASED, FailoverCause.WAKE)


def record(
    draft: Draft,
    log: Log,
    target: ComputeGrant,
    cause: FailoverCause,
    *,
    signals: tuple[Signal, ...] = (),
    request: Request | None = None,
    detect_ms: int = 0,
) -> None:
    """Begins a change of the writer: grants the next term to the target in the status. A later plan acts on it.

    The term is above that of the status and of every answering safekeeper, so a status from a backup cannot reuse a term.
    """
    stored = draft.stored
    before = stored.failover
    if before is not None:
        predecessors = (*before.predecessors, before.target)
    elif stored.primary != "":
        predecessors = (*stored.unproven, stored.primary)
    elif cause is FailoverCause.WAKE:
        predecessors = stored.unproven
    else:
        predecessors = (UNKNOWN_PREDECESSOR,) if log.term > 0 or stored.term > 0 else ()
    term = known_term(stored.term, log.term) + 1
    draft.grant(
        term=term,
        last_request=request.id if request else stored.last_request,
        failover=FailoverState(
            phase=FailoverPhase.FENCE,
            cause=cause,
            signals=signals,
            from_primary=before.from_primary if before else stored.primary,
            from_term=before.from_term if before else stored.term,
            predecessors=tuple(dict.fromkeys(predecessors)),
            target=target.name,
            writer=target.writer,
            term=term,
            request=request.id if request else before.request if before else "",
            started_ms=before.started_ms if before else draft.observed.now_ms,
            phase_started_ms=draft.observed.now_ms,
            detect_ms=before.detect_ms if before else detect_ms,
            milliseconds=before.milliseconds if before else {},
            highest_commit_lsn_seen=format_lsn(highest_commit_lsn_seen(draft, log)),
            accept_lost_commits=(request is not None and request.accept_lost_commits)
            or (before is not None and before.accept_lost_commits),
        ),
    )
    if cause is FailoverCause.WAKE:
        return
    draft.event(
        "FailoverStarted",
        f"term {term} goes to {target.name}: {cause.value}" + (f" ({', '.join(signals)})" if signals else ""),
        warning=cause not in PLANNED_CAUSES,
    )


def known_term(stored_term: int, acceptors_term: int) -> int:
    """The highest known term. Any majority of the safekeepers knows the highest term in which a writer was ever elected."""
    return max(stored_term, acceptors_term)


def is_term_taken(draft: Draft, log: Log) -> bool:
    """Whether a real writer has the status' term. A fence from before a restore of the status may have arrived late."""
    return any(it.log.term == draft.stored.term and it.log.writer != NOBODY for it in log.acceptors.values())


def is_known_as_main(draft: Draft) -> bool:
    """Whether this state may get a first writer. A status from a backup may name a state that a restore has fenced since."""
    if draft.borrows:
        return True
    return not _may_be_upgraded(draft) and (draft.observed.description is not None or not _has_other_logs(draft))


def _may_be_upgraded(draft: Draft) -> bool:
    """Whether an upgrade that a lost status began may still replace this state, and with it all commits of a new writer.

    `kept_states.py` removes its state, or the page server answers that it is main.
    """
    stored = draft.stored
    known = {it.branch for it in (*stored.kept, *stored.branches)}
    logs = [log for last in draft.observed.safekeepers.values() if last.report for log in last.report.logs]
    later = {log.identity.branch for log in logs if log.postgres_major > stored.postgres_major}
    return stored.lacks_restores and not all(is_removed(draft, branch) for branch in later - known)


def _has_other_logs(draft: Draft) -> bool:
    reports = [last.report for last in draft.observed.safekeepers.values() if last.report is not None]
    return any(log.identity != draft.stored.identity for report in reports for log in report.logs)
