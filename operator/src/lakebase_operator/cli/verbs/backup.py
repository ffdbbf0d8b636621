"""The command `backup` on both platforms: asks for a backup now, and perhaps for its verification, and waits for the results."""

import uuid

from lakebase_operator.api.backup import FULL
from lakebase_operator.api.backup_status import BackupStatus, Runs
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.deadline import Deadline
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.requests import LATE_SECONDS, submit, withdraw
from lakebase_operator.cli.target import Target, only_lakebase
from lakebase_operator.cli.views.backups import backup_text, verification_text
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.user_messages import CommandFailed


def back_up(
    lakebase: Target, person: Person, *, prove: bool, keep: str | None, timeout: float, full: bool = False
) -> None:
    """Returns when a backup has all commits from before the command, and with --prove is verified. Raises: CommandFailed."""
    lakebase.check_running()
    only_lakebase(lakebase, "backup")
    deadline = Deadline(timeout, person.seconds)
    try:
        state = _await_run(lakebase, person, RequestKind.BACKUP, deadline, keep or "")
        last = state.last
        assert last is not None, "a backup has just succeeded"
        person.tell(backup_text(last))
        if last.kept_until:
            person.tell(f"  it is kept at least until {last.kept_until}")
        elif keep:
            raise CommandFailed(
                "the backup was made, but the operator has not confirmed --keep, so the backup may be deleted as "
                "early as spec.backup.keep allows: try again, or upgrade the operator and its engine"
            )
        if last.warning:
            person.remark(last.warning)
        if state.complete_ms < last.at_ms - last.took_ms:
            raise CommandFailed(
                f"the backup may lack the newest commits, since a page server or a safekeeper is behind or down: "
                f"see `{lakebase.command('status')}`"
            )
        if prove or full:
            verification = _await_run(lakebase, person, RequestKind.VERIFY, deadline, FULL if full else "").last_proven
            assert verification is not None, "a verification has just succeeded"
            person.tell(verification_text(verification))
            if verification.warning:
                person.remark(verification.warning)
            if full and (verification.scope or verification.parts > 1):
                raise CommandFailed("the verification has not checked everything: try again, or upgrade the operator")
    except KeyboardInterrupt:
        person.remark(f"the backup continues in the background: `{lakebase.command('status')}` shows its progress")
        raise


def list_backups(lakebase: Target, person: Person, *, as_json: bool) -> None:
    """Prints the backups in the store that the manifest names. Raises: CommandFailed."""
    only_lakebase(lakebase, "backup")
    declared, identity = lakebase.accepted_spec().backup, lakebase.read_status().identity
    if declared is None:
        raise _no_place(lakebase)
    if identity is None:
        raise CommandFailed(
            f"{lakebase.name} has not started yet: `{lakebase.command('status')}` shows what it waits for"
        )
    person.tell(lakebase.list_backups(declared, identity.cluster, as_json=as_json))


def _no_place(lakebase: Target) -> CommandFailed:
    return CommandFailed(f"{lakebase.name} has no backup destination: add `backup: {{to: {{url: URL}}}}` to its spec")


def _await_run(lakebase: Target, person: Person, kind: RequestKind, deadline: Deadline, to: str = "") -> BackupStatus:
    """Asks for a run, and returns the state after a run that began later has succeeded. Raises: CommandFailed."""
    what = "backup" if kind is RequestKind.BACKUP else "verification"
    request = Request(str(uuid.uuid4()), kind, to, asked_ms=person.now_ms())
    first = _state(lakebase, lakebase.read_status())
    before = _runs(first, kind)
    submit(lakebase, person, request)
    # Even a short --timeout leaves the operator time to begin.
    answer_by = person.seconds() + min(ANSWER_SECONDS, max(LATE_SECONDS, deadline.at - person.seconds()))
    is_heard = False
    while True:
        status = lakebase.read_status()
        state = _state(lakebase, status)
        runs = _runs(state, kind)
        if status.refusal is not None and status.refusal.request == request.id:
            raise CommandFailed(f"the {what} was refused: {status.refusal.problem}")
        if state.since_ms != first.since_ms:
            raise CommandFailed(
                f"it is unknown whether the {what} succeeded, because spec.backup.to was changed or the lakebase's "
                "status was lost while this command waited: try again"
            )
        if _has_later_end(before, runs):
            if runs.problem:
                raise CommandFailed(f"the {what} failed: {runs.problem}")
            return state
        is_heard |= status.last_request == request.id or runs.is_requested or runs.started_ms != before.started_ms
        if not is_heard and person.seconds() > answer_by and withdraw(lakebase, person, request):
            raise CommandFailed(
                f"the operator has not begun the {what}, so it was cancelled: "
                "check that the operator is running and that no other command replaced the request, then try again"
            )
        waits = status.reason("NoBackupYet")
        doing = (runs.running and runs.running.progress) or (waits and waits.message) or f"the {what} is under way"
        if deadline.has_passed(runs.running.progress_ms if runs.running else 0) and is_heard:
            raise CommandFailed(f"not done within --timeout, but the {what} continues in the background: {doing}")
        person.progress(doing)
        person.pause()


def _has_later_end(before: Runs, now: Runs) -> bool:
    """Whether a run has ended that began after `before`. One that was running then may lack the newest commits."""
    ended = now.ended - before.ended
    # An interrupted run is replaced without an end of its own.
    is_replaced = now.running is None and not now.is_requested and now.started_ms != before.started_ms
    return ended > 1 or (ended == 1 and (before.running is None or is_replaced))


def _state(lakebase: Target, status: ClusterStatus) -> BackupStatus:
    if status.holds("Paused"):
        raise CommandFailed(f"{lakebase.name} is paused: set spec.paused to false first")
    if status.backup is None:
        raise _no_place(lakebase)
    return status.backup


def _runs(state: BackupStatus, kind: RequestKind) -> Runs:
    return state.backups if kind is RequestKind.BACKUP else state.proofs
