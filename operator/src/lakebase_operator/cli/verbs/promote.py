"""`promote` on both platforms: checks, shows what may be lost, asks, and waits until the standby accepts writes."""

import uuid
from collections.abc import Callable, Iterator

from lakebase_operator.api.asynchronous_commits import is_asynchronous
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import format_duration
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import (
    BEFORE_MISSING,
    LIMIT_DEFERRED,
    NOT_ECHOED,
    PLANNED,
    PROMOTION_FAILED,
    STANDBY_PHASE,
    StandbyStatus,
    StreamReach,
    other_standby_text,
)
from lakebase_operator.cli.deadline import Deadline
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.requests import follow, submit, withdraw
from lakebase_operator.cli.target import Target, only_lakebase
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.postgres.scram_verifiers import NoPassword
from lakebase_operator.resources.outline import comparison_lines
from lakebase_operator.resources.standby_extensions import LACKS_EXTENSION
from lakebase_operator.user_messages import CommandFailed

_LIVE_MS_MAX = 30_000
"""A source whose stream was no further behind probably still runs."""
_NO_ECHO_YET = (
    "the source has answered no probe of this standby yet, so it is not known whether it would see the seal: "
    "this bucket could be a replica of the one that it writes to"
)


def promote(
    lakebase: Target, person: Person, *, yes: bool, dry_run: bool, before_missing: bool, timeout: float
) -> None:
    """Raises: CommandFailed."""
    lakebase.check_running()
    only_lakebase(lakebase, "promote")
    if lakebase.accepted_spec().standby is None:
        switchover = lakebase.command("switchover")
        raise CommandFailed(f"{lakebase.name} has no spec.standby: to make a replica the primary, use `{switchover}`")
    status = lakebase.read_status()
    _check_not_failed(status)
    if status.is_being_promoted:
        raise CommandFailed(_under_way(lakebase))
    if status.identity is not None or (status.standby is not None and status.standby.seal):
        raise CommandFailed(f"{lakebase.name} was promoted already: see `{lakebase.command('status')}`")
    state = _look(lakebase, person, timeout)
    # If the handover is cancelled meanwhile, commits would be lost that the person was not told of.
    to = PLANNED if state.reach is not None and state.reach.is_ended else ""
    if not state.seal:
        if lacking := next((it for it in lakebase.read_status().waiting if it.startswith(LACKS_EXTENSION)), ""):
            raise CommandFailed(f"nothing was changed, since {lacking}")
        if missing := _reach(state).missing:
            if not before_missing:
                raise CommandFailed(f"nothing was changed, since {_reach(state).missing_text(lakebase.command)}")
            to = f"{BEFORE_MISSING}{missing}"
        for line in (
            *_losses(state, may_evade=_may_evade_limit(lakebase, state)),
            *_logins(lakebase, state),
            *_manifests(state),
        ):
            person.tell(line)
        if dry_run:
            return
        if not yes:
            person.confirm(_question(lakebase, state))
            shown, state = state, _look(lakebase, person, timeout)
            if not state.seal and (why := _what_got_worse(_reach(shown), _reach(state))):
                raise CommandFailed(f"nothing was changed, since {why}: run `{lakebase.command('promote')}` again")
    if state.seal:
        person.tell(f"an earlier promotion has succeeded after all: see `{lakebase.command('status')}`")
        return
    status = _ask(lakebase, person, RequestKind.PROMOTE, timeout, _serves, to)
    person.tell(f"promoted: {lakebase.name} accepts writes; {(status.standby or state).seal}")
    for line in (*_promise(_reach(state), to, may_evade=_may_evade_limit(lakebase, state)), *_left_to_do(status)):
        person.tell(line)


def _question(lakebase: Target, state: StandbyStatus) -> str:
    """Only a handover or `maxLoss` is sure to stop the source, and only if both sides use the same bucket."""
    reach = _reach(state)
    if reach.is_echoed and (reach.is_ended or (reach.max_loss_ms and not _may_evade_limit(lakebase, state))):
        return f"Promote {lakebase.name}? The source then accepts no writes."
    return (
        "The source may still run. If it does not see the seal, both sides accept writes, and those at the source are lost. "
        f"Have you stopped it or its clients, and want to promote {lakebase.name}?"
    )


def _check_not_failed(status: ClusterStatus) -> None:
    if status.promotion_failure:
        raise CommandFailed("\n  ".join((PROMOTION_FAILED, *status.promotion_failure.splitlines())))


def _under_way(lakebase: Target) -> str:
    return f"an earlier promotion continues in the background: see `{lakebase.command('status')}`"


def _look(lakebase: Target, person: Person, timeout: float) -> StandbyStatus:
    """Has the stream read. Raises: CommandFailed, also if an earlier promotion is still under way."""
    state = lakebase.read_status().standby
    if state is None or not state.promotion:
        state = _ask(lakebase, person, RequestKind.LOOK, timeout, _has_looked).standby
    assert state is not None, "the standby has just looked"
    if state.promotion:
        raise CommandFailed(_under_way(lakebase))
    return state


def _reach(state: StandbyStatus) -> StreamReach:
    """Raises: CommandFailed if no promotion can succeed."""
    if state.look_problem or state.reach is None:
        raise CommandFailed(f"nothing was changed, since the stream cannot be read: {state.look_problem}")
    if state.other_standby:
        raise CommandFailed(other_standby_text(state.other_standby))
    if state.reach.obstacle:
        raise CommandFailed(f"nothing was changed, since {state.reach.obstacle}")
    return state.reach


def _what_got_worse(shown: StreamReach, now: StreamReach) -> str:
    if (now.has_gap and not shown.has_gap) or now.missing not in (0, shown.missing):
        return "the stream has got a gap meanwhile"
    if now.sealed_by != shown.sealed_by:
        return "another standby was promoted, or the source was revived meanwhile"
    if shown.is_echoed and not now.is_echoed:
        return "the source has stopped answering this standby's probes meanwhile"
    if shown.max_loss_ms and not now.is_ended and not 0 < now.max_loss_ms <= shown.max_loss_ms:
        return "the source's maxLoss was raised or removed meanwhile"
    return ""


def _may_evade_limit(lakebase: Target, state: StandbyStatus) -> bool:
    """Whether the source may declare `synchronous_commit: off`, which an earlier release has accepted beside `maxLoss`."""
    differs = any("parameter synchronous_commit" in line for line in state.manifest_differences or ())
    return differs or is_asynchronous(lakebase.accepted_spec().postgres.parameters)


def _promise(reach: StreamReach, to: str, *, may_evade: bool) -> Iterator[str]:
    """What holds for the source, by the look just before the seal. The seal's own words name a gap."""
    if to == PLANNED:
        return
    if not reach.is_echoed or (reach.max_loss_ms and may_evade):
        yield "it is not known whether the source has stopped committing: keep its clients away until its status says so"
    elif reach.max_loss_ms:
        yield f"the stream last promised maxLoss: {format_duration(reach.max_loss_ms)}, so the source has stopped committing"
    else:
        yield "the stream promised no maxLoss, so the source may commit until it sees the seal"


def _has_looked(status: ClusterStatus) -> bool:
    return status.standby is not None and not status.standby.is_look_due and not _is_comparing(status.standby)


def _is_comparing(state: StandbyStatus) -> bool:
    return state.is_comparison_due and not (state.promotion or state.seal)


def _serves(status: ClusterStatus) -> bool:
    return status.phase != STANDBY_PHASE and status.holds("Ready")


def _ask(
    lakebase: Target,
    person: Person,
    kind: RequestKind,
    timeout: float,
    is_done: Callable[[ClusterStatus], bool],
    to: str = "",
) -> ClusterStatus:
    request, began = Request(str(uuid.uuid4()), kind, to, asked_ms=person.now_ms()), person.seconds()
    deadline = Deadline(timeout, person.seconds)
    submit(lakebase, person, request)
    for status, is_taken in follow(lakebase, person, request):
        if status.refusal is not None and status.refusal.request == request.id:
            raise CommandFailed(f"{lakebase.name} was not promoted: {status.refusal.problem}")
        _check_not_failed(status)
        if is_taken and is_done(status):
            return status
        if not is_taken and person.seconds() - began > ANSWER_SECONDS and withdraw(lakebase, person, request):
            raise CommandFailed("nothing was changed, since the operator has not answered: check that it is running")
        step = "reading the stream" if kind is RequestKind.LOOK else _promotion_step(status.standby)
        doing = next(iter(status.waiting), step)
        if deadline.has_passed(status.progress_ms):
            after = "nothing was changed" if kind is RequestKind.LOOK else "the promotion continues in the background"
            raise CommandFailed(f"not done within --timeout, and {after}: {doing}")
        person.progress(doing)
    raise AssertionError("`follow` has no end")


def _promotion_step(state: StandbyStatus | None) -> str:
    if state is not None and state.promotion and state.reach and state.reach.max_loss_ms and not state.reach.is_ended:
        return f"sealing the stream, and waiting out the source's maxLoss of {format_duration(state.reach.max_loss_ms)}"
    return "sealing the stream, and starting from it"


def _losses(state: StandbyStatus, *, may_evade: bool) -> Iterator[str]:
    """Raises: CommandFailed if no promotion can succeed."""
    reach = _reach(state)
    if not reach.of:
        yield "this engine is too old to check the stream's objects and the keys, and `revive` cannot withdraw its seal"
    if state.unstarted_standby:
        yield f"the standby {state.unstarted_standby} has sealed the stream, but has not started: this one takes its place"
    if not reach.is_echoed:
        yield _NO_ECHO_YET if reach.is_echoed is None else NOT_ECHOED
    if reach.is_ended and not reach.has_gap:
        yield "the source has handed over: no commit is lost"
        if not reach.is_echoed:
            yield "do not cancel the handover there afterwards: with a replicated bucket, both sides would then write"
        return
    if state.lag_ms is None:
        yield f"it is unknown which commits {state.source} lacks"
    else:
        since = f"{format_time(reach.complete_ms)} ({state.lag_ms / 1000:.1f} s ago)"
        yield f"{state.source} has every commit from before {since}; later ones may be lost"
    if reach.missing:
        yield f"object {reach.missing} of the stream is missing: you get only the commits before it"
    elif reach.has_gap:
        yield "the stream has a gap, or the source was restored or upgraded since its last backup: you get the state before that"
    if state.verification_problem:
        yield f"the last verification has failed: {state.verification_problem}"
    if state.lag_ms is not None and state.lag_ms < _LIVE_MS_MAX:
        yield "the source may still be running: to lose nothing, use the command `handover` there first"
    limit = format_duration(reach.max_loss_ms)
    if reach.max_loss_ms and not reach.is_echoed:
        yield f"the promotion waits for the source's maxLoss of {limit}, but that stops the source only if it reads this bucket"
    elif reach.max_loss_ms and may_evade:
        yield f"the source's maxLoss of {limit} bounds nothing if it has synchronous_commit off: keep its clients away"
    elif reach.max_loss_ms:
        loss = "" if reach.has_gap else f", and at most {limit} of commits are lost"
        yield f"the source has maxLoss: {limit}, for which the promotion waits. Then only this lakebase writes{loss}"
        yield "the source may go on writing, though, if its maxLoss was removed while it could not reach the bucket"
    elif state.lag_ms is None or state.lag_ms >= _LIVE_MS_MAX:
        yield "a source that cannot reach that bucket goes on accepting writes: keep its clients away"


def _logins(lakebase: Target, state: StandbyStatus) -> Iterator[str]:
    if not state.compared_ms:
        yield "the passwords stored here were not compared with the source's, since no verification has succeeded"
    elif state.login_problem:
        yield state.login_problem
    try:
        lakebase.login()
    except CommandFailed, NoPassword:
        yield "the application's user will get a new password, since the source's was not copied here"
    spec = lakebase.accepted_spec()
    if spec.certificate_authority is None:
        yield "clients that verify the server's certificate will need this lakebase's ca.crt"
    if spec.certified_roles:
        yield "roles with clientCertificate will need the certificates that this lakebase issues"
    if spec.tenants is not None:
        yield "the owners of Database resources get the passwords stored here, or keep theirs if they have no Database here"


def _manifests(state: StandbyStatus) -> Iterator[str]:
    return (
        f"the two manifests {line.removeprefix('they ')}" if line.startswith("they ") else f"the two manifests: {line}"
        for line in comparison_lines(state.manifest_differences)
    )


def _left_to_do(status: ClusterStatus) -> Iterator[str]:
    if status.standby is not None and status.standby.login_problem:
        yield status.standby.login_problem
    if status.standby is not None and status.standby.is_limit_deferred:
        yield LIMIT_DEFERRED
    for condition in (status.reason("EntryFailed"), status.reason("NoBackupYet")):
        if condition is not None:
            yield condition.message
