"""`switchover` and `failover`: ask for another primary, and wait for the outcome of that very request."""

import uuid

from lakebase_operator.api.status import ClusterStatus, FailoverCause, FailoverRecord
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.requests import follow, submit
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.views.progress import Progress
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.user_messages import CommandFailed
from lakebase_operator.view_model import finished

_REQUEST_SECONDS = 120.0
_REQUESTED = (FailoverCause.SWITCHOVER, FailoverCause.FORCED, FailoverCause.TARGET_UNREACHABLE)


def switchover(target: Target, person: Person, *, to: str) -> None:
    """Returns when another compute has become the primary. Raises: CommandFailed."""
    request = Request(str(uuid.uuid4()), RequestKind.SWITCHOVER, to, asked_ms=person.now_ms())
    record = carry_out(target, person, request)
    person.tell(_closing(record))
    if to not in ("", record.to.primary):
        person.remark(f"{to} failed to take over, so {record.to.primary} is the primary instead")


def failover(target: Target, person: Person, *, to: str, accept_lost_commits: bool) -> None:
    """Returns when there is a primary in a new term. Raises: CommandFailed."""
    request = Request(str(uuid.uuid4()), RequestKind.FAILOVER, to, accept_lost_commits, person.now_ms())
    person.tell(_closing(carry_out(target, person, request)))


def carry_out(target: Target, person: Person, request: Request) -> FailoverRecord:
    """Asks for a change of the primary, and returns its record. Raises: CommandFailed."""
    target.check_running()
    before = target.read_status()
    submit(target, person, request)
    deadline, progress = person.seconds() + _REQUEST_SECONDS, Progress(person)
    for status, is_taken in follow(target, person, request):
        if record := _outcome(target, request, before, status, is_taken=is_taken):
            return record
        if person.seconds() > deadline:
            why = "; ".join(status.waiting) or "check that the operator is running"
            raise CommandFailed(f"not done within {_REQUEST_SECONDS:g} s, but the request is still pending: {why}")
        progress.show("changing the primary", status)
    raise AssertionError("`follow` yields for ever")


def _closing(record: FailoverRecord) -> str:
    old, new = record.source.primary, record.to.primary
    what = f"{new} was restarted as the primary" if old == new else f"{new} is the primary now"
    what += f", in place of {old}" if old not in ("", new) else ""
    took = f"It took {finished(record).total_ms / 1000:.1f} s"
    if record.acknowledged_commits_lost == 0:
        return f"{what}. {took}, and no acknowledged commit was lost."
    seen = f"the WAL ends at {record.end_of_log}, and the newest known commit was at {record.highest_commit_lsn_seen}"
    return f"{what}. {took}.\nAcknowledged commits may be lost: {seen}."


def _outcome(
    target: Target, request: Request, before: ClusterStatus, status: ClusterStatus, *, is_taken: bool
) -> FailoverRecord | None:
    """Returns the record of the request once it is done. Raises: CommandFailed if it was refused."""
    if status.refusal is not None and status.refusal.request == request.id:
        raise CommandFailed(f"the request was refused: {request.kind.value}: {status.refusal.problem}")
    record = next((each for each in status.failovers if each.request == request.id), None)
    if record is not None or not is_taken or status.failover is not None:
        return record
    # An older operator names no request in its records, and gives its reasons only in events.
    for each in status.failovers:
        is_continued = request.accept_lost_commits and before.failover is not None and each.to.term >= before.term
        if not each.request and (is_continued or (each.to.term > before.term and each.cause in _REQUESTED)):
            return each
    raise CommandFailed(f"the request was refused: {target.events} shows why, in the event RequestRefused")
