"""Plans a standby until it has sealed the stream. It has no identity and no member until then, only jobs.

After the seal it begins like any lakebase that is restored from a backup. The seal in the stream outranks the status: a look that
finds this lakebase's UUID there completes the promotion, also after a lost status or a lost answer. If the stream
cannot be read any more, the UUID in the certificate authority tells (`identity.py`).
"""

import re
from dataclasses import replace

from pydantic import BaseModel, ValidationError

from lakebase_operator.api.backup import DAY_MS, VerificationInterval
from lakebase_operator.api.bootstrap import UUID_PATTERN, Standby
from lakebase_operator.api.point_in_time import Time, format_time, parse_moment
from lakebase_operator.api.status import Refusal
from lakebase_operator.api.stream import (
    BEFORE_MISSING,
    PLANNED,
    SealedState,
    StandbyStatus,
    StreamReach,
    other_standby_text,
)
from lakebase_operator.plan.branch.rebuild_status import find_identity
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.requests import REFUSED, REQUEST_MS_MAX, pending_request, refuse
from lakebase_operator.plan.model import JobState, RemoveJob, Request, RequestKind
from lakebase_operator.plan.operations.standby.identity import is_promoted_from, is_promotion_of, promoted_uuid
from lakebase_operator.plan.operations.standby.jobs import JOB_MS_MAX, engine_words, follow_job
from lakebase_operator.plan.operations.standby.logins import follow_logins, take_logins
from lakebase_operator.plan.operations.standby.outline import own_outline
from lakebase_operator.plan.operations.standby.standby_status import describe_standby
from lakebase_operator.plan.operations.standby.step_types import (
    STANDBY_JOB,
    SealJob,
    StandbyVerificationJob,
    StreamLookJob,
    no_stream,
)
from lakebase_operator.resources.backup import RESUME_PATTERN, VERIFICATION_JOB
from lakebase_operator.resources.outline import differences_in
from lakebase_operator.resources.standby_extensions import missing_extension

LOOK_MS = 60_000
FIRST_LOOK_MS_MAX = 30_000
"""For this long, a promoted standby that has lost its status waits for a look."""
VERIFICATION_RETRY_MS = 3_600_000
_VERIFICATION_MS_MAX = 7 * DAY_MS
"""After this time a verification is begun anew."""
_VERIFICATION_DAYS = {VerificationInterval.DAILY: 1, VerificationInterval.WEEKLY: 7, VerificationInterval.MONTHLY: 28}


class _Stream(BaseModel, defer_build=True):
    complete_at: str | None
    has_gap: bool
    is_ended: bool
    sealed_by: str | None
    max_loss_ms: int = 0
    handover: int = 0
    of: str = ""
    missing: int | None = None
    obstacle: str | None = None
    is_echoed: bool | None = None
    is_provisional: bool = False


def is_waiting(draft: Draft) -> bool:
    """Whether this is a standby that is not known to be promoted. Members prove nothing: they may be the old primary's."""
    stored, observed = draft.stored, draft.observed
    if draft.kind is not Kind.MAIN or draft.spec.standby is None or stored.identity is not None or observed.copy:
        return False
    return stored.standby is None or not stored.standby.seal


def keep_waiting(draft: Draft) -> None:
    """Looks at the stream, verifies it, and seals it on request."""
    declared, state = draft.spec.standby, draft.stored.standby
    assert declared is not None, "only a standby waits"
    if state is None or state.source != declared.source:
        state = StandbyStatus(source=declared.source, since_ms=draft.observed.now_ms)
    if state == draft.stored.standby and not draft.spec.paused:
        state = _follow_seal(draft, declared, state) if state.promotion else _follow_look(draft, declared, state)
        state = _follow_verification(draft, declared, state)
    if request := pending_request(draft, *RequestKind):
        # A request that has sealed the stream before its status was lost is done.
        if (state.seal or state.promotion == request.id) and request.kind is RequestKind.PROMOTE:
            draft.note(last_request=request.id)
        else:
            state = _take_up(draft, declared, state, request)
    if not (state.promotion or state.seal) and (missing := missing_extension(draft.spec, draft.site)):
        draft.wait(draft.command.with_directory(missing))
    draft.note(standby=state)
    describe_standby(draft, state)


def find_own_identity(draft: Draft) -> None:
    """Like `find_identity`, but a promoted standby begins with the UUID that is in its seal."""
    state = draft.stored.standby
    if state is None or not state.seal:
        find_identity(draft)
        return
    if draft.observed.identity_hint not in ("", state.cluster):
        draft.wait("bootstrap: data of an earlier lakebase with this name is here: delete it")
        return
    draft.observed = replace(draft.observed, fresh_ids=(state.cluster, *draft.observed.fresh_ids[1:]))
    find_identity(draft)
    # A new lakebase has handled no request, but this one has that of its promotion.
    draft.note(last_request=draft.status.last_request or draft.stored.last_request)


def end_waiting(draft: Draft, _log: Log) -> None:
    """Refuses a late request, and removes the job of a seal or of a past handover. `keep_backups` removes a verification."""
    if request := pending_request(draft, RequestKind.LOOK, RequestKind.PROMOTE):
        refuse(draft, request, "this lakebase is no waiting standby")
    is_reviving = draft.stored.stream is not None and draft.stored.stream.revival
    if STANDBY_JOB in draft.observed.jobs and draft.stored.handover is None and not is_reviving:
        draft.do(RemoveJob(STANDBY_JOB))


def _take_up(draft: Draft, declared: Standby, state: StandbyStatus, request: Request) -> StandbyStatus:
    is_look = request.kind is RequestKind.LOOK
    if draft.spec.paused:
        why = "the lakebase is paused: set spec.paused to false first"
    elif not is_look and request.kind is not RequestKind.PROMOTE:
        why = "this is a standby, which has no database until it is promoted"
    elif state.promotion or state.seal:
        why = "the promotion is under way"
    elif is_look:
        draft.note(last_request=request.id)
        return state.but(is_look_due=True)
    elif not state.looked_ms:
        # The status may have been lost after this request has sealed the stream.
        return state
    elif not (why := _obstacle(draft, state, request)):
        draft.note(last_request=request.id)
        draft.event("PromotionStarted", f"the stream in {state.source} is being sealed")
        # The seal of an earlier request may still arrive, so its UUID is kept.
        if not is_promoted_from(declared, state.cluster):
            state = state.but(cluster=promoted_uuid(declared, draft.cluster.metadata.uid, request.id))
        missing = re.fullmatch(f"{BEFORE_MISSING}([0-9]{{1,18}})", request.to)
        state = state.but(accepted_missing=int(missing[1]) if missing else 0)
        return state.but(promotion=request.id, promotion_ms=draft.observed.now_ms, is_planned=request.to == PLANNED)
    refuse(draft, request, why)
    return state


def _obstacle(draft: Draft, state: StandbyStatus, request: Request) -> str:
    if request.mistake or re.fullmatch(UUID_PATTERN, request.id) is None:
        return request.mistake or "the request's id must be a UUID"
    if request.asked_ms < draft.observed.now_ms - REQUEST_MS_MAX:
        return "the request is older than five minutes: ask again"
    if state.other_standby:
        return other_standby_text(state.other_standby)
    if draft.observed.identity_hint or draft.observed.members:
        return "data of an earlier lakebase with this name is still here: give the standby another name"
    return draft.command.with_directory(missing_extension(draft.spec, draft.site))


def _follow_look(draft: Draft, declared: Standby, state: StandbyStatus) -> StandbyStatus:
    observed, age_ms = draft.observed, draft.since_ms(state.looked_ms or state.since_ms)
    is_due = state.is_look_due or age_ms >= LOOK_MS or not state.looked_ms or state.generation != observed.generation
    key = f"look-{state.looked_ms}-{observed.generation}-{age_ms // JOB_MS_MAX}"
    job = follow_job(draft, STANDBY_JOB, StreamLookJob(declared, key, outline=own_outline(draft)) if is_due else None)
    has_failed = age_ms >= FIRST_LOOK_MS_MAX if job is None else job.state is JobState.FAILED
    # A new resource waits for the stream, since the authority may be left from an earlier move in the same direction.
    is_own = is_promotion_of(declared, draft.cluster.metadata.uid, observed.identity_hint)
    if has_failed and not state.looked_ms and is_own:
        return _sealed(draft, state.but(cluster=observed.identity_hint), "the stream was sealed earlier")
    if job is None:
        return state
    looked_ms = max(observed.now_ms - job.ended_ms, 1)
    state = state.but(looked_ms=looked_ms, generation=observed.generation, is_look_due=False)
    if job.state is JobState.FAILED:
        return state.but(look_problem=_look_problem(declared, job.message))
    try:
        state = state.but(look_problem="", reach=_reach(job.message))
    except ValueError as error:
        return state.but(look_problem=str(error)[:REASON_CHARACTERS])
    state = state.but(manifest_differences=differences_in(job.message))
    by = state.reach.sealed_by if state.reach else ""
    asked = promoted_uuid(declared, draft.cluster.metadata.uid, observed.request.id) if observed.request else ""
    if not by or by not in (state.cluster, observed.identity_hint, asked):
        return state
    if state.reach and state.reach.max_loss_ms and by != observed.identity_hint:
        # The source may still write. Only the seal's job waits for that to end.
        promotion = observed.request.id if observed.request and by == asked else by
        return state.but(cluster=by, promotion=promotion, promotion_ms=observed.now_ms)
    complete_ms = state.reach.complete_ms if state.reach else 0
    seal = f"the stream has all commits before {format_time(complete_ms)}" if complete_ms else "the stream is sealed"
    return _sealed(draft, state.but(cluster=by, sealed=_sealed_state(state, job.message)), seal)


def _look_problem(declared: Standby, message: str) -> str:
    """Says why a look has failed. The field takes the place of the engine's command, which the user has never typed."""
    # In a pod, a list without a stream fails without a word.
    if not message or message.startswith("exit status"):
        return no_stream(declared)
    cause = engine_words(message)
    return (cause if cause == message else f"spec.standby.from: {cause}")[:REASON_CHARACTERS]


def _reach(message: str) -> StreamReach:
    """Raises: ValueError, for people."""
    first, *others = message.splitlines() or [""]
    if others:
        raise ValueError(
            "several lakebases stream to that URL: put the source's UUID in spec.standby.of. "
            "`lakebase engine backup list --from URL` shows the UUIDs, and up to when each stream has all commits"
        )
    try:
        found = _Stream.model_validate_json(first.removeprefix('"stream":'))
    except ValidationError as error:
        raise ValueError(f"the job's report is unreadable: {message!r}") from error
    time = parse_moment(found.complete_at) if found.complete_at else None
    complete_ms = time.unix_ms if isinstance(time, Time) else 0
    return StreamReach(
        complete_ms=complete_ms,
        has_gap=found.has_gap,
        is_ended=found.is_ended,
        sealed_by=found.sealed_by or "",
        max_loss_ms=found.max_loss_ms,
        handover=found.handover,
        of=found.of,
        missing=found.missing or 0,
        obstacle=found.obstacle or "",
        is_echoed=found.is_echoed,
        is_provisional=found.is_provisional,
    )


def _follow_seal(draft: Draft, declared: Standby, state: StandbyStatus) -> StandbyStatus:
    seal = SealJob(
        _of_found_source(declared, state),
        f"seal-{state.promotion}",
        state.cluster,
        state.is_planned,
        is_provisional=bool(state.reach and state.reach.of),
        seen_handover=state.reach.handover if state.reach else 0,
        replaces=state.unstarted_standby,
        before_missing=state.accepted_missing,
    )
    is_in_time = draft.since_ms(state.promotion_ms) < JOB_MS_MAX
    job = follow_job(draft, STANDBY_JOB, seal if is_in_time or STANDBY_JOB in draft.observed.jobs else None)
    if job is not None and job.state is JobState.SUCCEEDED:
        state = state.but(sealed=_sealed_state(state, job.message))
        # The engine's advice is for a stream that goes on.
        said = job.message.partition("; it is sealed")[0]
        said = said.replace("need a new backup", "can be read only in a branch of the old source")
        return _sealed(draft, state, said[:REASON_CHARACTERS] or "it is sealed")
    if job is None and is_in_time:
        return state
    # Not tried again: a promotion that succeeded hours later would be a surprise. The look tells whether the seal has arrived.
    why = f"the stream could not be sealed: {engine_words(job.message) if job else 'the job did not end'}"[
        :REASON_CHARACTERS
    ]
    draft.note(refusal=Refusal(request=state.promotion, problem=why))
    draft.event(REFUSED, f"promote: {why}", warning=True)
    return state.but(promotion="", is_look_due=True)


def _of_found_source(declared: Standby, state: StandbyStatus) -> Standby:
    """Names the lakebase whose stream the look has found. The URL may also have the backups of others, without a stream."""
    return declared.model_copy(update={"of": declared.of or (state.reach.of if state.reach else "")})


def _sealed_state(state: StandbyStatus, message: str) -> SealedState | None:
    """The backup and the object that a seal names in words, or a look in JSON."""
    backup = re.search(r'(?:continues backup |"backup":)(\d+)', message)
    last = re.search(r'(?:with object |"object":)(\d+)', message)
    if backup is None or last is None:
        return None
    of = state.reach.of if state.reach else ""
    return SealedState(backup=int(backup[1]), last_object=int(last[1]), of=of, missing=state.accepted_missing)


def _sealed(draft: Draft, state: StandbyStatus, seal: str) -> StandbyStatus:
    # A lakebase that has data has only lost its status, and its own stream may promise the limit already.
    is_deferred = bool(draft.spec.backup and draft.spec.backup.max_loss) and not draft.observed.identity_hint
    state = state.but(seal=seal, promotion="", sealed_ms=draft.observed.now_ms, is_limit_deferred=is_deferred)
    state = state.but(is_stream_unwritten=not draft.observed.identity_hint)
    draft.grant(standby=state)
    draft.event("Promoted", f"this lakebase takes over: {seal}")
    return state


def _follow_verification(draft: Draft, declared: Standby, state: StandbyStatus) -> StandbyStatus:
    if declared.prove is VerificationInterval.NEVER:
        follow_job(draft, VERIFICATION_JOB, None)
        return state.but(verification_problem="", compared_ms=0, login_problem="")
    if state.verification_problem and draft.stored.observed_generation != draft.observed.generation:
        # The new manifest may have the cure.
        return state.but(verification_ms=0, verification_problem="")
    age_ms = draft.since_ms(state.verification_ms or state.since_ms)
    # Logins that differ may be corrected at the source, which only a verification sees.
    days = 1 if state.login_problem else _VERIFICATION_DAYS[declared.prove]
    pause_ms = (
        0 if state.is_verification_due else VERIFICATION_RETRY_MS if state.verification_problem else days * DAY_MS
    )
    overdue_ms = age_ms - pause_ms if state.verification_ms else age_ms
    # A promotion needs the processors and the quota.
    is_due = overdue_ms >= 0 and state.reach is not None and not state.promotion and not state.seal
    key = f"verify-{state.verification_ms}-{draft.observed.generation}-{overdue_ms // _VERIFICATION_MS_MAX}"
    step = StandbyVerificationJob(_of_found_source(declared, state), key, state.verification_resume)
    job = follow_job(draft, VERIFICATION_JOB, step if is_due else None)
    if job is None:
        return follow_logins(draft, state)
    if job.state is JobState.SUCCEEDED:
        found = re.match(f"({RESUME_PATTERN})\n", job.message)
        state, is_taken = take_logins(draft, state, job.message[found.end() if found else 0 :])
        if not is_taken:
            return state
        state = state.but(verification_resume=found[1].split('"')[3] if found else "")
    state = state.but(is_verification_due=False)
    said = draft.command.with_directory(job.message)
    problem = (said or "the job failed without a message") if job.state is JobState.FAILED else ""
    draft.event("ProofFailed" if problem else "BackupProven", problem or "the stream is sound", warning=bool(problem))
    return state.but(verification_ms=draft.observed.now_ms, verification_problem=problem[:REASON_CHARACTERS])
