"""The phases of a change of the writer, from the status write that begins it to the record of its result.

Each round repeats the phase's steps until the observation shows their effect. So a restarted operator continues where the last
one stopped, and two operators at once only duplicate harmless steps.
"""

from dataclasses import replace

from lakebase_operator.api.quantities import NO_LSN, format_lsn, parse_lsn
from lakebase_operator.api.status import (
    FailoverCause,
    FailoverEnd,
    FailoverPhase,
    FailoverRecord,
    FailoverState,
    FenceAnswer,
    Topic,
)
from lakebase_operator.plan.branch.endpoints import endpoints_for, open_endpoints
from lakebase_operator.plan.branch.terms import record
from lakebase_operator.plan.branch.unlogged_rows import STOP_MS_MAX, has_unlogged_rows, page_server_in_trouble
from lakebase_operator.plan.core.computes import (
    cannot_start,
    grant_of,
    has_ended,
    highest_commit_lsn_seen,
    is_lost,
    is_primary,
    last_commit_lsn,
)
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log, all_members, is_majority
from lakebase_operator.plan.core.requests import displace_request, pending_request
from lakebase_operator.plan.core.seal import awaits_stream
from lakebase_operator.plan.core.set_back_disks import holds_up_election, in_doubt, least_end
from lakebase_operator.plan.model import Fence, FenceReply, PointEndpoints, RequestKind
from lakebase_operator.plan.operations.failover.detection import agree, signals_of
from lakebase_operator.plan.operations.failover.retarget import retarget
from lakebase_operator.plan.operations.failover.step_types import Demote, Grant

RECORDS_MAX = 5
"""How many records of finished changes the status keeps."""


def drive_failover(draft: Draft, log: Log) -> None:
    """Plans the steps of the current phase, and moves to the next phase when they have taken effect."""
    failover = draft.stored.failover
    if failover is None:
        return
    if in_doubt(draft) and not failover.accept_lost_commits and _accept_loss(draft, log, failover):
        return
    if not log.majority_answers():
        what = "start" if failover.topic is Topic.START else f"failover to {failover.target}"
        draft.wait(f"{what}: waits for a majority of the safekeepers")
        return
    is_switching = failover.phase is FailoverPhase.SWITCH
    if (not is_switching or _is_gone(draft, log, failover)) and retarget(draft, log, failover):
        return
    match failover.phase:
        case FailoverPhase.FENCE | FailoverPhase.STOPPED:
            _fence(draft, log, failover)
        case FailoverPhase.PROMOTE:
            _promote(draft, failover)
        case FailoverPhase.SWITCH:
            _switch(draft, failover)


def tell_waiting_clients(draft: Draft, log: Log) -> None:
    """Gives the endpoints the cause while a start without a primary is held up, so that a refusal does not blame the operator."""
    failover = draft.stored.failover
    if failover is not None and not draft.stored.primary and (awaits_stream(draft) or not log.majority_answers()):
        _close_read_write(draft, failover)


def _is_gone(draft: Draft, log: Log, failover: FailoverState) -> bool:
    """Whether a target that already became the writer is gone. Waiting for its restart could take for ever: without a node that
    has room, it has no address for the endpoint.
    """
    signals = signals_of(draft, log, failover.target, failover.writer, failover.term)
    return is_lost(draft, failover.target) or agree(signals)


def _fence(draft: Draft, log: Log, failover: FailoverState) -> None:
    """Sends the term to all safekeepers. The answers of a majority give the end of the log, before any agent gets the term."""
    configuration = log.configuration
    if configuration is None:
        return
    if failover.phase is FailoverPhase.STOPPED:
        _stopped(draft, log, failover)
        known = {answer.member for answer in failover.fenced}
        if draft.granted or {acceptor.member for acceptor in log.acceptors.values()} <= known:
            return
    report = draft.compute(failover.target)
    if is_primary(report, failover.term):
        # The target is primary already, so this status is from a backup. The end of the log was checked when it got the term.
        end_of_log = format_lsn(report.end_of_log or NO_LSN) if report else ""
        _next_phase(draft, failover, FailoverPhase.PROMOTE, end_of_log=end_of_log)
        return
    if _stop_cleanly(draft, log, failover):
        _close_read_write(draft, failover)
        return
    answers = fenced_majority(draft, log, failover)
    if answers:
        _end_of_log(draft, log, failover, answers)
        if draft.granted:
            return
    _close_read_write(draft, failover)
    for member in all_members(configuration):
        acceptor = log.acceptors.get(member.disk)
        if acceptor is not None:
            draft.do(Fence(acceptor.name, draft.identity, failover.term, failover.writer))
    _demote_predecessors(draft, failover)


def _stop_cleanly(draft: Draft, log: Log, failover: FailoverState) -> bool:
    """In a switchover, lets a primary with unlogged rows stop first: fenced, it could not commit its shutdown checkpoint.

    Returns whether the fence waits for that. It never waits for a primary that has failed, or beyond STOP_MS_MAX.
    """
    name = failover.from_primary
    is_planned = failover.cause is FailoverCause.SWITCHOVER and name != failover.target
    if not is_planned or not has_unlogged_rows(draft, name) or log.term != failover.from_term:
        return False
    report = draft.observed.computes[name].report
    if report is None or draft.since_ms(failover.started_ms) > STOP_MS_MAX:
        return False
    if report.state != "stopping":
        # Only an eviction gets here without the page servers. A replica can take over without them, but a cold start cannot.
        if not is_primary(report, failover.from_term) or page_server_in_trouble(draft):
            return False
        draft.do(Demote(name, failover.from_term, cleanly=True))
    draft.wait(f"waits for {name} to save its unlogged tables", failover.topic)
    return True


def _demote_predecessors(draft: Draft, failover: FailoverState) -> None:
    """Asks the reachable earlier writers to stop. Their next append would fail anyway, but with proof that they have ended, the
    new writer need not wait for their read lease to expire.
    """
    for name in failover.predecessors:
        if name != failover.target and not has_ended(draft, name) and draft.compute(name) is not None:
            draft.do(Demote(name, failover.term - 1))


def fenced_majority(draft: Draft, log: Log, failover: FailoverState) -> tuple[FenceAnswer, ...]:
    """The answers to this fence since the last observation, if they are a majority of the newest configuration; else empty."""
    configuration = log.configuration
    if configuration is None:
        return ()
    disk_of = {acceptor.name: (acceptor.disk, acceptor.member) for acceptor in log.acceptors.values()}
    answers: dict[str, FenceAnswer] = {}
    for step, outcome in draft.outcomes(Fence):
        if (
            not isinstance(answer := outcome.answer, FenceReply)
            or (step.term, step.writer) != (failover.term, failover.writer)
            or step.member not in disk_of
            or answer.generation > configuration.generation
        ):
            continue
        disk, member = disk_of[step.member]
        answers[disk] = FenceAnswer(
            member=member,
            flush_lsn=format_lsn(answer.flush_lsn),
            last_term=answer.last_term,
            last_attempt=answer.last_attempt,
            generation=answer.generation,
            promise_remaining_ms=answer.promise_remaining_ms,
        )
    return tuple(answers.values()) if is_majority(configuration, answers) else ()


def _end_of_log(draft: Draft, log: Log, failover: FailoverState, answers: tuple[FenceAnswer, ...]) -> None:
    """Records the end of the log: the highest (last ballot, flush position) answered. Stops if a reported commit is beyond it."""
    last = max(answers, key=lambda answer: (answer.last_term, answer.last_attempt, parse_lsn(answer.flush_lsn)))
    report = draft.compute(failover.target)
    if last.last_term >= failover.term and (report is None or report.term >= failover.term):
        # The target is already elected and writing, so the answers do not show where the log ended at its election.
        draft.wait(f"waits for {failover.target}, which is already becoming the primary", failover.topic)
        return
    end_of_log = parse_lsn(last.flush_lsn)
    highest = max(highest_commit_lsn_seen(draft, log), parse_lsn(failover.highest_commit_lsn_seen))
    is_below = end_of_log < highest and not failover.accept_lost_commits
    if not is_below and holds_up_election(draft, log, answers):
        names = ", ".join(grant.name for grant in in_doubt(draft))
        draft.wait(f"waits until the safekeepers have the end of the log without {names}", failover.topic)
        return
    phase = FailoverPhase.STOPPED if is_below else FailoverPhase.PROMOTE
    if phase is failover.phase and last.flush_lsn == failover.end_of_log:
        return
    _next_phase(
        draft,
        failover,
        phase,
        fenced=answers,
        end_of_log=last.flush_lsn,
        highest_commit_lsn_seen=format_lsn(highest),
    )
    if is_below:
        draft.event(
            "EndOfLogBelowCommit",
            f"the log ends at {last.flush_lsn}, but a commit at {format_lsn(highest)} was reported: no primary is started",
            warning=True,
        )


def _stopped(draft: Draft, log: Log, failover: FailoverState) -> None:
    """Waits for a safekeeper that has the missing WAL, or for a request that accepts its loss."""
    if _accept_loss(draft, log, failover):
        return
    missing = [
        f"member {member.member}" for member in all_members(log.configuration) if member.disk not in log.acceptors
    ]
    draft.wait(
        f"failover: the log ends at {failover.end_of_log}, below the commit {failover.highest_commit_lsn_seen}; "
        f"bring back {', '.join(missing) or 'the safekeeper that has it'}, or ask for a failover that accepts the loss"
    )


def _accept_loss(draft: Draft, log: Log, failover: FailoverState) -> bool:
    """Takes up a request that accepts the loss of commits, and returns whether there is one."""
    request = pending_request(draft, RequestKind.FAILOVER)
    if request is None or not request.accept_lost_commits:
        return False
    displace_request(draft, "a later request has taken the change over, and accepts the loss of commits")
    phase = FailoverPhase.FENCE if failover.phase is FailoverPhase.STOPPED else failover.phase
    if phase is FailoverPhase.PROMOTE and (target := grant_of(draft, failover.target)):
        # In this term, the target insists on the `least_end` of its grant.
        record(draft, log, target, failover.cause, signals=failover.signals, request=request)
    else:
        accepting = failover.but(phase=phase, accept_lost_commits=True, request=request.id)
        draft.grant(last_request=request.id, failover=accepting)
    draft.event("LostCommitsAccepted", "a person gave up the commits behind the end of the log", warning=True)
    return True


def _promote(draft: Draft, failover: FailoverState) -> None:
    """Grants the term to the target. A majority was fenced to this term before this observation began."""
    failover = _with_last_commit(draft, failover)
    report = draft.compute(failover.target)
    if is_primary(report, failover.term):
        _next_phase(draft, failover, FailoverPhase.SWITCH, is_grant=False)
        if draft.has_clients:
            draft.do(PointEndpoints(open_endpoints(draft, failover.target)))
        return
    _close_read_write(draft, failover)
    if report is None:
        draft.wait(f"waits for {failover.target} to answer", failover.topic)
        return
    least = least_end(draft, failover.fenced)
    # An agent that forgets its grant cannot tell that its own last process was a writer of this term, and may have a lease.
    ended = least is None and all(has_ended(draft, name) for name in failover.predecessors)
    is_told = failover.predecessor_ended
    if not is_told and draft.is_done(Grant(failover.target, failover.term, failover.writer, predecessor_ended=True)):
        draft.note(failover=failover.but(predecessor_ended=True))
        is_told = True
    if not ended:
        _demote_predecessors(draft, failover)
    is_granted = report.term >= failover.term
    if not is_granted or (ended and not is_told):
        # Earlier writers may end during the election: the grant is then repeated with that proof.
        draft.do(Grant(failover.target, failover.term, failover.writer, ended, least))
    if is_granted:
        why = f": {report.start_error}" if cannot_start(report) else ""
        draft.wait(f"{failover.target} is {report.state}{why}", failover.topic)


def _with_last_commit(draft: Draft, failover: FailoverState) -> FailoverState:
    """Records a commit beyond the end of the log that an old writer reports only as it is demoted. It is too late to stop the
    change, but its record must not claim that nothing was lost.
    """
    last = last_commit_lsn(draft)
    if last <= max(parse_lsn(failover.end_of_log), parse_lsn(failover.highest_commit_lsn_seen)):
        return failover
    changed = failover.but(highest_commit_lsn_seen=format_lsn(last))
    draft.note(failover=changed)
    return changed


def _switch(draft: Draft, failover: FailoverState) -> None:
    """Points the endpoints at the target, then records the change as finished."""
    if draft.has_clients and draft.observed.endpoints.read_write != failover.target:
        draft.do(PointEndpoints(open_endpoints(draft, failover.target)))
        return
    milliseconds = _with_phase(draft, failover)
    milliseconds["detect"] = failover.detect_ms
    milliseconds["total"] = max(0, draft.observed.now_ms - failover.started_ms) + failover.detect_ms
    is_nothing_lost = parse_lsn(failover.end_of_log) >= parse_lsn(failover.highest_commit_lsn_seen)
    is_nothing_lost &= not in_doubt(draft) or _has_fenced_end(draft, failover)
    finished = FailoverRecord(
        cause=failover.cause,
        signals=failover.signals,
        request=failover.request,
        source=FailoverEnd(primary=failover.from_primary, term=failover.from_term),
        to=FailoverEnd(primary=failover.target, term=failover.term),
        end_of_log=failover.end_of_log,
        milliseconds=milliseconds,
        highest_commit_lsn_seen=failover.highest_commit_lsn_seen,
        acknowledged_commits_lost=0 if is_nothing_lost else None,
        finished_ms=draft.observed.now_ms,
    )
    # Only the last wake is kept, or wakes would soon displace the records of failures.
    earlier = [each for each in draft.stored.failovers if each.cause is not FailoverCause.WAKE]
    draft.grant(
        primary=failover.target,
        unproven=() if failover.predecessor_ended else failover.predecessors,
        failover=None,
        failovers=(finished, *earlier)[:RECORDS_MAX],
        # Forget a commit whose loss was accepted: it is beyond the end of the log, and would stop later changes of the writer.
        commit_lsn=failover.end_of_log if failover.accept_lost_commits else draft.stored.commit_lsn,
    )
    text = f"{failover.target} is the primary in term {failover.term}"
    if failover.cause is FailoverCause.WAKE:
        draft.event("Awake", text)
    else:
        draft.event("FailoverFinished", text)


def _has_fenced_end(draft: Draft, failover: FailoverState) -> bool:
    """Whether the target was elected with all WAL that the fence had found. Only an agent that knew `least_end` waits for it."""
    report = draft.compute(failover.target)
    elected = report.end_of_log if report else None
    return not failover.accept_lost_commits and (elected or NO_LSN) >= parse_lsn(failover.end_of_log)


def _close_read_write(draft: Draft, failover: FailoverState) -> None:
    """Closes the read-write endpoint, so that clients are refused rather than sent to a writer that is being replaced.

    Earlier writers leave the read-only endpoint, too: they come back as replicas at the last checkpoint, and would serve old
    data.
    """
    present = draft.observed.endpoints
    closed = replace(endpoints_for(draft, "", present.read_only), draining=present.draining)
    if present != closed:
        left = tuple(name for name in present.read_only if name not in failover.predecessors)
        draft.do(PointEndpoints(replace(closed, read_only=left)))


def _next_phase(
    draft: Draft, failover: FailoverState, phase: FailoverPhase, *, is_grant: bool = True, **changes: object
) -> None:
    failover = failover.but(phase_started_ms=draft.observed.now_ms, milliseconds=_with_phase(draft, failover))
    (draft.grant if is_grant else draft.note)(failover=failover.but(phase=phase, **changes))


def _with_phase(draft: Draft, failover: FailoverState) -> dict[str, int]:
    """The phase durations, including the current phase so far. Never negative: the start may be by another operator's clock."""
    spent = max(0, draft.observed.now_ms - failover.phase_started_ms)
    before = failover.milliseconds.get(failover.phase.value, 0)
    return {**failover.milliseconds, failover.phase.value: before + spent}
