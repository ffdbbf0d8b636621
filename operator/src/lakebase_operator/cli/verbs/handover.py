"""`handover` on both platforms: ends all writes for a planned move to the standby, or cancels that."""

import uuid

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import HandoverPhase
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.requests import follow, submit, withdraw
from lakebase_operator.cli.target import Target, no_standby, only_lakebase
from lakebase_operator.cli.verbs.backup import back_up
from lakebase_operator.cli.verbs.handover_leftovers import leftovers
from lakebase_operator.cli.verbs.unlogged import find_unlogged
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.user_messages import CommandFailed


def hand_over(
    lakebase: Target, person: Person, *, cancel: bool, yes: bool, may_empty_unlogged: bool, timeout: float
) -> None:
    """Raises: CommandFailed."""
    lakebase.check_running()
    only_lakebase(lakebase, "handover")
    status = lakebase.read_status()
    no_standby(lakebase, status)
    if status.sealed_by:
        raise CommandFailed(status.sealed_text(lakebase.command))
    if status.stream is None:
        raise CommandFailed(f"{lakebase.name} has no stream that a standby could follow: set spec.backup.stream")
    if cancel:
        _carry_out(lakebase, person, RequestKind.CANCEL_HANDOVER, timeout)
        person.tell(f"the handover is cancelled: {lakebase.name} goes on")
        return
    unlogged, keeps_unlogged = find_unlogged(lakebase), yes and not may_empty_unlogged
    if keeps_unlogged:
        unlogged.refuse_loss()
    for line in leftovers(lakebase, status, unlogged):
        person.tell(line)
    if not yes:
        person.confirm(f"Stop all writes to {lakebase.name}, until its standby is promoted?")
    # The stream lacks files outside WAL, such as those of ALTER SYSTEM. A new backup also leaves little to replay.
    back_up(lakebase, person, prove=False, keep=None, timeout=timeout)
    if keeps_unlogged and unlogged.tables:
        # The backup may have taken long enough for an empty table to get rows.
        find_unlogged(lakebase).refuse_loss()
    _carry_out(lakebase, person, RequestKind.HANDOVER, timeout)
    person.tell(
        "writes have ended, and the stream has every commit: "
        f"use the command `promote` on the standby, or `{lakebase.command('handover --cancel')}` here"
    )


def _carry_out(lakebase: Target, person: Person, kind: RequestKind, timeout: float) -> None:
    request, began = Request(str(uuid.uuid4()), kind, asked_ms=person.now_ms()), person.seconds()
    submit(lakebase, person, request)
    for status, is_taken in follow(lakebase, person, request):
        if status.refusal is not None and status.refusal.request == request.id:
            raise CommandFailed(f"{lakebase.name} stays as it was: {status.refusal.problem}")
        if status.sealed_by and kind is RequestKind.CANCEL_HANDOVER:
            raise CommandFailed(f"too late: {status.sealed_text(lakebase.command)}")
        if is_taken and _is_done(lakebase, status, kind):
            return
        if not is_taken and person.seconds() - began > ANSWER_SECONDS and withdraw(lakebase, person, request):
            why = "; ".join(status.waiting) or "check that the operator is running"
            raise CommandFailed(f"nothing was changed, since the operator has not begun in time: {why}")
        doing = next(iter(status.waiting), "waiting for the stream")
        if person.seconds() - began > timeout:
            raise CommandFailed(f"not done within --timeout, but the operator continues in the background: {doing}")
        person.progress(doing)


def _is_done(lakebase: Target, status: ClusterStatus, kind: RequestKind) -> bool:
    if kind is RequestKind.CANCEL_HANDOVER:
        return status.handover is None and (status.holds("Available") or lakebase.accepted_spec().fenced)
    return bool(status.sealed_by) or (status.handover is not None and status.handover.phase is HandoverPhase.ENDED)
