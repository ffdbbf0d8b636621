"""The command `restore` on both platforms: shows what would be lost, asks, writes the request, and waits for its record.

The operator decides and carries out (`plan/`).
"""

import uuid
from contextlib import suppress

from lakebase_operator.api.branch_status import KeptState, RestoreAnswer, RestoreKind, RestoreRecord
from lakebase_operator.api.point_in_time import Time, format_time, parse_moment
from lakebase_operator.api.quantities import format_duration, parse_lsn
from lakebase_operator.api.status import ClusterStatus, RestorePhase, RestoreState, Topic
from lakebase_operator.cli.deadline import Deadline
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.requests import follow, submit, withdraw
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.history import find_target
from lakebase_operator.cli.views.progress import Progress, cause
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.platform.point_in_time_parser import EXAMPLES
from lakebase_operator.user_messages import CommandFailed, size_text, time_text
from lakebase_operator.view_model import STATE_CHARACTERS, restore_doing

_ALSO_LOST = "Anything committed while this runs is lost too."
_COUNT_SECONDS = 3.0
"""An undo waits this long for the number of transactions that it loses. It must also work when no page server answers."""
_SWITCHING = "switching clients to the new primary"


def restore(
    lakebase: Target, person: Person, *, to: str | None, before: int | None, undo: str | None, yes: bool, timeout: float
) -> None:
    """Returns when the restore or the undo is done. Raises: CommandFailed."""
    if lakebase.name != lakebase.host_name:
        lakebase.check_running()
        host, name = lakebase.named(lakebase.host_name), lakebase.name
        raise CommandFailed(
            f"{name} is a branch, which cannot be restored in place. "
            f"`{host.command('branch create', 'NAME', '--from', name, '--at', 'MOMENT')}` "
            "makes a new branch with its earlier data, "
            f"and `{host.command('branch reset', name)}` replaces its data with its parent's current data"
        )
    status, serving = present_state(lakebase)
    if undo is None:
        typed = (to or "") if before is None else before
        kind, from_branch, to = RequestKind.RESTORE, *_show_restore(lakebase, person, typed, timeout)
        # A position that was looked up in one state means something else in another.
        if from_branch != serving:
            raise CommandFailed(
                "nothing was changed, because another restore has taken effect meanwhile: "
                "check the data before you run this command again"
            )
    else:
        kind, from_branch = RequestKind.UNDO, serving
        to = _show_undo(lakebase, person, status, undo)
    if status.slots:
        names = ", ".join(slot.name for slot in status.slots)
        person.tell(
            f"These replication slots will be missing afterwards ({names}): their consumers get errors, "
            "and need a new slot and a new initial copy."
        )
    kept_for = format_duration(lakebase.accepted_spec().retention.undo_for)
    person.tell(
        f"The database as it is now is kept for {kept_for}: `{lakebase.command('restore', '--undo')}` returns to it."
    )
    if not yes:
        person.confirm(f"Restore {lakebase.name}?" if kind is RequestKind.RESTORE else "Undo?")
    request = Request(str(uuid.uuid4()), kind, to, asked_ms=person.now_ms(), from_branch=from_branch)
    after, record = carry_out(lakebase, person, request, timeout)
    person.tell(_closing(lakebase, after, record))
    if after.postgres_major != status.postgres_major:
        person.tell(f"It runs PostgreSQL {after.postgres_major} again.")


def present_state(lakebase: Target) -> tuple[ClusterStatus, str]:
    """Returns the status, and the UUID of the state that serves. Raises: CommandFailed if that cannot be replaced now."""
    lakebase.check_running()
    status = lakebase.read_status()
    if status.restore is not None:
        kind = "a restore" if status.restore.word == "restore" else f"an {status.restore.word}"
        raise CommandFailed(f"{kind} of {lakebase.name} is under way: wait for it with `{lakebase.command('status')}`")
    if status.identity is None:
        raise CommandFailed(
            f"{lakebase.name} has not started yet: `{lakebase.command('status')}` shows what it waits for"
        )
    return status, status.identity.branch


def carry_out(
    lakebase: Target, person: Person, request: Request, timeout: float
) -> tuple[ClusterStatus, RestoreRecord]:
    """Asks for a restore, an undo or an upgrade, and returns when it has taken effect. Raises: CommandFailed."""
    kind = request.kind
    submit(lakebase, person, request)
    try:
        status, record = _await_record(lakebase, person, request, timeout)
    except KeyboardInterrupt:
        person.remark(
            f"the {kind.value} continues in the background: `{lakebase.command('status')}` shows its progress"
        )
        raise
    if record.problem:
        raise CommandFailed(f"the {kind.value} failed, and {lakebase.name} is unchanged: {record.problem}")
    return status, record


def _show_restore(lakebase: Target, person: Person, typed: str | int, seconds: float) -> tuple[str, str]:
    """Shows what a restore would lose. Returns the state that serves, and the moment to restore to."""
    moment = find_target(lakebase.page_servers, person, "--to", typed)
    if not moment:
        raise CommandFailed(f"--to: a restore to now would change nothing: write {EXAMPLES}")
    answer = preview(lakebase, person, moment, seconds)
    if answer.problem:
        raise CommandFailed(f"cannot restore {lakebase.name}: {answer.problem}")
    parsed = parse_moment(moment)
    position = f"LSN {answer.lsn}"
    target = f"{time_text(parsed.unix_ms)} ({position})" if isinstance(parsed, Time) else position
    last = f" The last commit that is kept was made at {time_text(answer.commit_ms)}." if answer.commit_ms else ""
    wal = f"{size_text(max(0, parse_lsn(answer.newest_lsn) - parse_lsn(answer.lsn)))} of WAL"
    person.tell(f"{lakebase.name} goes back to {target}.{last}\n{_loss(answer, wal)}")
    status = lakebase.read_status()
    upgrade = next((it for it in status.restores if it.upgraded_to == status.postgres_major and not it.problem), None)
    if upgrade is not None and parse_lsn(answer.lsn) <= parse_lsn(upgrade.lsn):
        person.tell(
            f"That is before the upgrade to PostgreSQL {upgrade.upgraded_to}, "
            "so the earlier major version of PostgreSQL will run again."
        )
    # With a later commit in the log, the time always means these commits, and the record then has the time that was asked for.
    is_settled = isinstance(parsed, Time) and answer.commits_after > 0
    return answer.branch, moment if is_settled else answer.lsn


def _show_undo(lakebase: Target, person: Person, status: ClusterStatus, typed: str) -> str:
    """Shows what an undo would lose. Returns the kept state to return to."""
    kept = _kept_state(lakebase, status, typed)
    end = f" (LSN {kept.end_of_log})" if kept.end_of_log else ""
    person.tell(f"{lakebase.name} returns to the kept state {_kept_text(kept)}{end}.")
    person.tell(_undo_loss(lakebase, person, _record_of_leaving(status, kept) or _last_done(status)))
    if kept.slots:
        person.tell(
            f"The replication slots of that state are restored too ({', '.join(kept.slots)}): "
            "their consumers miss no changes."
        )
    return kept.branch


def _undo_loss(lakebase: Target, person: Person, last: RestoreRecord | None) -> str:
    if last is None:
        return f"Lost: all that was committed since the restore or undo that replaced the kept state. {_ALSO_LOST}"
    since = f"since {time_text(last.finished_ms)}"
    # With milliseconds: the beginning of that second still belongs to the state before.
    moment = f"{format_time(last.finished_ms).removesuffix('Z')}.{last.finished_ms % 1000:03d}Z"
    with suppress(CommandFailed):
        answer = preview(lakebase, person, moment, _COUNT_SECONDS)
        if not answer.problem:
            return _loss(answer, since)
    return f"Lost: all that was committed {since}. {_ALSO_LOST}"


def _kept_text(kept: KeptState) -> str:
    return kept.branch[:STATE_CHARACTERS] + (f" of {time_text(kept.left_ms)}" if kept.left_ms else "")


def _kept_state(lakebase: Target, status: ClusterStatus, typed: str) -> KeptState:
    if not status.kept:
        why = "the state before the last restore has expired" if _last_done(status) else "it was never restored"
        raise CommandFailed(f"{lakebase.name} has nothing to undo: {why}")
    found = [each for each in status.kept if each.branch.startswith(typed.strip().lower())]
    if not found or (typed and len(found) > 1):
        states = ", ".join(map(_kept_text, status.kept))
        raise CommandFailed(
            f"--undo: {typed!r} does not identify exactly one of the earlier states to which you can return: "
            f"write one of {states}"
        )
    return found[0]


def _record_of_leaving(status: ClusterStatus, kept: KeptState) -> RestoreRecord | None:
    return next((it for it in status.restores if not it.problem and it.from_branch == kept.branch), None)


def _last_done(status: ClusterStatus) -> RestoreRecord | None:
    return next((record for record in status.restores if not record.problem), None)


def _loss(answer: RestoreAnswer, detail: str) -> str:
    if not answer.commits_after:
        return f"Lost: no transaction so far ({detail}). Anything committed while this runs will be lost."
    count = f"about {answer.commits_after:,} transactions" if answer.commits_after > 1 else "1 transaction"
    which = "the last one " if answer.commits_after > 1 else ""
    newest = f", {which}committed at {time_text(answer.newest_commit_ms)}" if answer.newest_commit_ms else ""
    return f"Lost: {count} ({detail}){newest}. {_ALSO_LOST}"


def preview(lakebase: Target, person: Person, moment: str, seconds: float) -> RestoreAnswer:
    """Raises: CommandFailed if no answer comes."""
    request = Request(str(uuid.uuid4()), RequestKind.PREVIEW, moment, asked_ms=person.now_ms())
    submit(lakebase, person, request)
    status = _await_answer(lakebase, person, request, seconds)
    if status.restore_answer is None or status.restore_answer.request != request.id:
        raise CommandFailed(f"nothing was changed: {_silence(status)}")
    return status.restore_answer


def _await_answer(lakebase: Target, person: Person, request: Request, seconds: float) -> ClusterStatus:
    """Returns the first status that mentions the request, or the last one after `seconds`, or earlier if the operator is silent.

    Raises: CommandFailed if another request has taken its place.
    """
    began_at = heard_at = person.seconds()
    progress = Progress(person)
    for status, _ in follow(lakebase, person, request):
        now = person.seconds()
        if _mentions(status, request.id):
            return status
        if _waits(status):
            heard_at = now
        progress.show("finding the point in time", status)
        if now - began_at > seconds or now - heard_at > ANSWER_SECONDS:
            return status
    raise AssertionError("`follow` ends only with an error")


def _await_record(
    lakebase: Target, person: Person, request: Request, seconds: float
) -> tuple[ClusterStatus, RestoreRecord]:
    """Raises: CommandFailed."""
    deadline, kind = Deadline(seconds, person.seconds), request.kind.value
    status = _await_answer(lakebase, person, request, seconds)
    if not _mentions(status, request.id):
        # An operator that starts later must not restore anything unexpectedly.
        withdraw(lakebase, person, request)
        if not _mentions(status := lakebase.read_status(), request.id):
            raise CommandFailed(f"the request is withdrawn: {_silence(status)}")
    progress = Progress(person)
    while (record := next((each for each in status.restores if each.request == request.id), None)) is None:
        if status.restore_answer is not None and status.restore_answer.request == request.id:
            raise CommandFailed(f"the {kind} is refused, and nothing was changed: {status.restore_answer.problem}")
        if status.restore is None or status.restore.request != request.id:
            raise CommandFailed(f"the outcome of this {kind} is unknown: look at `{lakebase.command('status')}`")
        stage = _stage(status.restore)
        if deadline.has_passed(status.progress_ms):
            doing = "; ".join(filter(None, (stage, _waits(status))))
            raise CommandFailed(f"not done within {seconds:g} s, but the {kind} continues in the background: {doing}")
        progress.show(stage, status)
        person.pause()
        status = lakebase.read_status()
    if status.reopening is not None and not record.problem:
        status = _await_clients(lakebase, person, kind, deadline.at)
    return status, next((each for each in status.restores if each.request == request.id), record)


def _stage(state: RestoreState) -> str:
    if state.upgrade is not None and state.phase is RestorePhase.BRANCH:
        return restore_doing(state)
    if state.phase in (RestorePhase.COMMIT, RestorePhase.FENCE):
        return _SWITCHING
    data = "restored" if state.upgrade is None else "upgraded"
    return (
        f"preparing the {data} data"
        if state.phase is RestorePhase.BRANCH
        else f"starting PostgreSQL on the {data} data"
    )


def _await_clients(lakebase: Target, person: Person, kind: str, deadline: float) -> ClusterStatus:
    """Returns the first status in which clients reach the new primary. Raises: CommandFailed."""
    while (status := lakebase.read_status()).reopening is not None or not status.holds("Available"):
        if person.seconds() > deadline or status.holds("Fenced"):
            why = cause(status) or f"look at `{lakebase.command('status')}`"
            raise CommandFailed(f"the {kind} has taken effect, but clients may not be able to connect: {why}")
        person.progress(_SWITCHING)
        person.pause()
    return status


def _mentions(status: ClusterStatus, request: str) -> bool:
    return any(each and each.request == request for each in (status.restore_answer, status.restore, *status.restores))


def _waits(status: ClusterStatus) -> str:
    return next(iter(status.waits_of(Topic.RESTORE)), "")


def _silence(status: ClusterStatus) -> str:
    if waits := _waits(status):
        return f"the operator still {waits}"
    return "the operator has not answered: check that it runs, and is up to date"


def _closing(lakebase: Target, status: ClusterStatus, record: RestoreRecord) -> str:
    done = "is restored to" if record.kind is RestoreKind.RESTORE else "is back at"
    target = f"{time_text(record.at_ms)} (LSN {record.lsn})" if record.at_ms else f"LSN {record.lsn}"
    still = f"; writes were blocked for {record.standstill_ms} ms" if record.standstill_ms else ""
    took = f"It took {record.milliseconds / 1000:.1f} s{still}."
    lines = [f"{lakebase.name} {done} {target}. {took}"]
    if record.lost_after_lsn and record.end_of_log:
        lines.append(
            f"The commits after LSN {record.lost_after_lsn}, up to {record.end_of_log}, are no longer in the database."
        )
    if status.bootstrap.warning:
        lines.append(status.bootstrap.warning)
    for kept in status.kept:
        if kept.branch == record.from_branch:
            undo = lakebase.command("restore", "--undo")
            lines.append(f"The previous state is kept until {time_text(kept.until_ms)}: `{undo}` returns to it.")
    return "\n".join(lines)
