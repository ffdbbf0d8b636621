"""The source's half of a planned move: ends the log, and marks that end in the stream, so that `promote` loses nothing.

From the moment that the mark may exist, a primary starts only after a cancellation has won the stream's next number against the
standby's seal. So only one side ever writes.
"""

from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.api.status import Refusal
from lakebase_operator.api.stream import STREAMING, Handover, HandoverPhase, StreamStatus
from lakebase_operator.plan.branch.clean_stop import stop_log
from lakebase_operator.plan.branch.pooler_pause import pause_poolers
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import has_primary
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.requests import REFUSED, REQUEST_MS_MAX, pending_request, postpone, refuse
from lakebase_operator.plan.core.seal import shipper_report
from lakebase_operator.plan.model import JobState, RemoveJob, Request, RequestKind
from lakebase_operator.plan.operations.standby.jobs import follow_job
from lakebase_operator.plan.operations.standby.outline import awaits_outline
from lakebase_operator.plan.operations.standby.status import is_current
from lakebase_operator.plan.operations.standby.step_types import STANDBY_JOB, CancelEndJob, EndStreamJob
from lakebase_operator.resources.shipper import shipper_name, stream_store

END_MS_MAX = 120_000
"""A handover whose end is not marked this long after its beginning is cancelled."""
CANCEL_PAUSE_MS = 5_000
"""A cancellation is repeated without end, after this pause: nothing else lets the lakebase write again."""


def drive_handover(draft: Draft, log: Log) -> None:
    """Takes up a request, or takes the next step."""
    state, report = draft.stored.stream, shipper_report(draft)
    request = pending_request(draft, RequestKind.HANDOVER, RequestKind.CANCEL_HANDOVER)
    if state is not None and state.handover is not None:
        if request is None:
            _advance(draft, log, state, state.handover)
        elif request.kind is RequestKind.HANDOVER:
            refuse(draft, request, "a handover is under way already")
        else:
            draft.grant(last_request=request.id)
            _give_up(draft, state, state.handover, "it was cancelled")
    elif state is not None and report is not None and report.state == "ended" and report.handover > state.cancelled:
        # The status was lost, or is from before the handover.
        _store(draft, state, Handover(phase=HandoverPhase.ENDED, number=report.handover))
    elif (lost := _of_job(draft, state)) and (store := stream_store(draft.spec)):
        _store(draft, state or StreamStatus(url=store.url, shipper=shipper_name(draft.name)), lost)
    elif request is not None and (why := _obstacle(draft, request)):
        refuse(draft, request, why)
    elif request is not None and (awaited := _awaited(draft, log)):
        postpone(draft, request, awaited)
    elif request is not None and state is not None and report is not None and pause_poolers(draft):
        _begin(draft, state, request, max(report.handover, state.cancelled) + 1)


def _of_job(draft: Draft, state: StreamStatus | None) -> Handover | None:
    """The handover that a lost status has left an `EndStreamJob` of. Its mark may still arrive, unless it is cancelled."""
    job = draft.observed.jobs.get(STANDBY_JOB)
    kind, _, number = (job.key if job else "").partition("-")
    if job is None or kind != "end" or int(number) <= (state.cancelled if state else 0):
        return None
    if job.state is JobState.SUCCEEDED:
        return Handover(phase=HandoverPhase.ENDED, number=int(number))
    return Handover(phase=HandoverPhase.CANCEL, number=int(number), problem="the operator's status was lost")


def _obstacle(draft: Draft, request: Request) -> str:
    stored = draft.stored
    if request.kind is RequestKind.CANCEL_HANDOVER:
        return "no handover is under way"
    if request.asked_ms < draft.observed.now_ms - REQUEST_MS_MAX:
        return "the request is older than five minutes: ask again"
    if stream_store(draft.spec) is None:
        return "declare spec.backup.stream first"
    if not stored.holds(STREAMING):
        return "the stream is not current: see the condition Streaming"
    return held_by(draft, Work.BEGIN_RESTORE)


def _awaited(draft: Draft, log: Log) -> str:
    """What has to happen before writes stop; empty if nothing. The pending request wakes a lakebase that sleeps."""
    stored, report = draft.stored, shipper_report(draft)
    if stored.sleep or stored.failover or draft.is_bootstrapping or log.term != stored.term or not has_primary(draft):
        return f"a primary of {draft.name}"
    if awaits_outline(draft):
        return "the outline of the manifest to reach the standby"
    return "" if report is not None and is_current(draft, report) else "the stream to catch up"


def _begin(draft: Draft, state: StreamStatus, request: Request, number: int) -> None:
    stored, now_ms = draft.stored, draft.observed.now_ms
    handover = Handover(
        phase=HandoverPhase.STOP, number=number, request=request.id, old_primary=stored.primary, since_ms=now_ms
    )
    _store(draft, state, handover)
    draft.grant(
        last_request=request.id,
        term=stored.term + 1,
        fenced_term=stored.term + 1,
        primary="",
        computes=tuple(grant for grant in stored.computes if grant.name != stored.primary),
        unproven=(*stored.unproven, stored.primary),
    )
    draft.event("HandoverStarted", f"{stored.primary} stops, and nothing can be written until the standby is promoted")


def _advance(draft: Draft, log: Log, state: StreamStatus, handover: Handover) -> None:
    store, identity, age_ms = stream_store(draft.spec), draft.identity, draft.since_ms(handover.since_ms)
    if handover.phase is HandoverPhase.STOP:
        end = stop_log(draft, log, handover.old_primary, handover.since_ms)
        if isinstance(end, str):
            _give_up(draft, state, handover, end)
        elif end is not None:
            _store(draft, state, handover.but(phase=HandoverPhase.END, end_of_log=format_lsn(end)))
    elif handover.phase is HandoverPhase.ENDED:
        follow_job(draft, STANDBY_JOB, None)
    elif store is None or store.url != state.url:
        draft.wait(f"the handover needs its stream: declare spec.backup.stream for {state.url} again")
    elif handover.phase is HandoverPhase.END:
        job = follow_job(draft, STANDBY_JOB, EndStreamJob(store, identity, handover.number, handover.end_of_log))
        if job is not None and job.state is JobState.SUCCEEDED:
            _store(draft, state, handover.but(phase=HandoverPhase.ENDED))
            draft.event("HandedOver", "the stream has every commit: promote the standby")
        elif job is not None or age_ms >= END_MS_MAX:
            _give_up(draft, state, handover, f"the stream could not be ended: {job.message if job else 'time is up'}")
    elif (job := follow_job(draft, STANDBY_JOB, CancelEndJob(store, identity.cluster, handover.number))) is None:
        draft.wait("the handover is being cancelled")
    elif job.state is JobState.SUCCEEDED:
        _finish(draft, state.but(cancelled=handover.number), handover)
    else:
        draft.wait("the handover cannot be cancelled: the backups' store fails, or the standby has taken over")
        if age_ms >= CANCEL_PAUSE_MS:
            draft.do(RemoveJob(STANDBY_JOB))
            draft.note(stream=state.but(handover=handover.but(since_ms=draft.observed.now_ms)))


def _give_up(draft: Draft, state: StreamStatus, handover: Handover, why: str) -> None:
    handover = handover.but(problem=why[:REASON_CHARACTERS], since_ms=draft.observed.now_ms)
    if handover.phase is HandoverPhase.STOP:
        _finish(draft, state, handover)
    else:
        _store(draft, state, handover.but(phase=HandoverPhase.CANCEL))


def _finish(draft: Draft, state: StreamStatus, handover: Handover) -> None:
    _store(draft, state, None)
    if handover.request:
        draft.note(refusal=Refusal(request=handover.request, problem=handover.problem))
    draft.event(REFUSED, f"handover: {handover.problem}", warning=True)


def _store(draft: Draft, state: StreamStatus, handover: Handover | None) -> None:
    draft.grant(stream=state.but(handover=handover))
