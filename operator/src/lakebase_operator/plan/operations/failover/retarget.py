"""Whether a change of the writer keeps its target: a table of what was observed, and which compute gets the next term then."""

from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.api.status import ComputeGrant, FailoverCause, FailoverState, Signal, Topic
from lakebase_operator.plan.branch.terms import record
from lakebase_operator.plan.core.computes import REPLICA_SILENT_MS_MAX, fails_to_start, grant_of, is_lost, silent_ms
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.promotion_candidates import candidates, replicas_and_spares
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.model import Result
from lakebase_operator.plan.operations.failover.decision import add_extra_compute
from lakebase_operator.plan.operations.failover.detection import STARTING_MS_MAX, agree, finds_no_quorum, signals_of
from lakebase_operator.plan.operations.failover.step_types import Grant

_TERM_SPENT = {"fenced", "other_writer", "stale_term"}
"""Refusals of a grant which mean that the agent can never be elected in this term."""
_NOT_KEPT = "not_kept"
"""Refusal of a grant that the agent cannot store, for example because its disk is full."""


@dataclass(frozen=True)
class _Case:
    """One row of the table."""

    is_observed: bool
    next_targets: Sequence[ComputeGrant]
    """Best first."""
    signals: tuple[Signal, ...]
    """The evidence that is recorded with the next term."""
    cause: FailoverCause = FailoverCause.TARGET_UNREACHABLE
    else_waits: bool = False
    """Without a next target: True waits for another compute; False keeps the present target, which may still succeed."""


def retarget(draft: Draft, log: Log, failover: FailoverState) -> bool:
    """Applies the first observed case, if any. Returns whether that granted a term or an extra compute, which ends the round."""
    case = next((case for case in _cases(draft, log, failover) if case.is_observed), None)
    if case is None:
        return False
    if case.next_targets:
        record(draft, log, case.next_targets[0], case.cause, signals=case.signals)
    elif case.else_waits:
        _wait_for_a_compute(draft, failover.target, failover.topic)
    return draft.granted


def _cases(draft: Draft, log: Log, failover: FailoverState) -> tuple[_Case, ...]:
    target, term = failover.target, failover.term
    report, refusals = draft.compute(target), _refusals(draft, failover)
    signals = signals_of(draft, log, target, failover.writer, term, is_promoting=True)
    logs = [acceptor.log for acceptor in log.acceptors.values()]
    is_term_taken = any(each.term == term and each.writer != failover.writer for each in logs)
    phase_ms = draft.observed.now_ms - failover.phase_started_ms

    itself = [grant for grant in draft.stored.computes if grant.name == target]
    other_computes = candidates(draft, excluded={target})
    ready = replicas_and_spares(draft, excluded={target})
    tried = set(failover.predecessors) - {failover.from_primary}
    untried = [grant for grant in ready if grant.name not in tried]
    # A running replica proves that PostgreSQL starts there. Spares that fail alike would take turns for ever.
    may_start = [grant for grant in ready if not grant.is_spare or grant in untried]

    return (
        # A fence from before a restore of the status arrived late and gave this term to another writer. The target is fine.
        _Case(is_term_taken and bool(itself), itself, failover.signals, cause=failover.cause),
        # The target has refused this term for good. It can still take a higher one.
        _Case(not _TERM_SPENT.isdisjoint(refusals), other_computes or candidates(draft), signals, else_waits=True),
        # Two sources agree that the target is gone.
        _Case(agree(signals), other_computes, signals, else_waits=True),
        # From here on one source is enough, because no client can write meanwhile; but only a replica or a spare takes over.
        # The target cannot store its grant. Each compute is tried once, the old primary included: all disks may be full.
        _Case(_NOT_KEPT in refusals, untried, (Signal.AGENT_FAILED,)),
        # The target does not answer the operator. It may be writing, but gets no clients, and the next term fences it.
        _Case(silent_ms(draft, target) >= STARTING_MS_MAX, may_start or ready, (Signal.AGENT_SILENT,)),
        # The target is elected, but its PostgreSQL keeps failing to start.
        _Case(fails_to_start(report, term), may_start, (Signal.AGENT_FAILED,)),
        # The target reaches no majority. A wrong clock costs at most one extra change, which is then timed by that same clock.
        _Case(finds_no_quorum(report, term, phase_ms), may_start or ready, (Signal.NO_QUORUM,)),
    )


def _refusals(draft: Draft, failover: FailoverState) -> set[str]:
    """The error codes with which the target has refused this term since the last observation."""
    return {
        outcome.word
        for step, outcome in draft.outcomes(Grant)
        if (step.member, step.term) == (failover.target, failover.term) and outcome.result is Result.REFUSED
    }


def _wait_for_a_compute(draft: Draft, target: str, topic: Topic) -> None:
    """Says that no compute can take over, and adds an extra one if the target is lost or has been silent for long."""
    # A wake grants the term before its compute has started.
    if not draft.stored.is_waking:
        draft.wait(f"{target} is gone, and no other compute answers", topic)
    grant, last = grant_of(draft, target), draft.observed.computes.get(target)
    is_hung = last is not None and last.silent_ms >= REPLICA_SILENT_MS_MAX
    if grant is not None and (is_lost(draft, target) or is_hung):
        add_extra_compute(draft, grant)
