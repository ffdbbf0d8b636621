"""Writes requests for the operator. A lakebase stores one request, so a new one must not erase one that still waits."""

import uuid
from collections.abc import Iterator

from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.deadline import Deadline, WithoutProgress
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.terminal_line import LINE
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.user_messages import CommandFailed

LATE_SECONDS = 3.0
"""The operator may have read a request just before it was replaced. Its answer is awaited for this long."""
_TURN_SECONDS = 10.0
"""How long a request waits for the operator to take up the one before it."""
_WAKE_SECONDS = WithoutProgress(120)


def submit(target: Target, person: Person, request: Request) -> None:
    """Stores a request once no other is pending; a failover does not wait. Raises: CommandFailed."""
    deadline = person.seconds() + _TURN_SECONDS
    while True:
        before = target.read_request()
        ahead = None if request.kind is RequestKind.FAILOVER else _pending(target, before)
        if ahead is None and target.swap_request(before, request):
            return
        if person.seconds() > deadline:
            if ahead is None:
                raise CommandFailed(
                    "another command sent a request to the operator at the same time, "
                    f"so this {request.kind.value} was not requested: try again"
                )
            why = "; ".join(target.read_status().waiting) or "check that the operator is running"
            advice = f"wait for it, or withdraw it with `{target.command('cancel')}`"
            raise CommandFailed(f"an earlier {ahead.kind.value} is still pending ({why}): {advice}")
        person.pause()


def follow(target: Target, person: Person, request: Request) -> Iterator[tuple[ClusterStatus, bool]]:
    """Yields the status after each pause, and whether the operator has taken up the request.

    Raises: CommandFailed if a failover, `cancel` or an older command has replaced the request before that.
    """
    seen_at, is_taken = person.seconds(), False
    while True:
        status = target.read_status()
        is_taken |= _names(status, request)
        yield status, is_taken
        if is_taken or target.read_request() == request:
            seen_at = person.seconds()
        elif person.seconds() - seen_at > LATE_SECONDS:
            advice = f"look at `{target.command('status')}`, and try again"
            raise CommandFailed(
                "another command replaced this request with its own, "
                f"so the operator has not begun the {request.kind.value}: {advice}"
            )
        person.pause()


def wake_storage(target: Target, person: Person, *, prolongs: bool = True) -> ClusterStatus:
    """Returns the status; if the page servers sleep or are about to, once they serve again. Raises: CommandFailed.

    prolongs: page servers that are waiting to fall asleep begin that time anew, so that they outlast the command.
    """
    deadline, request = Deadline(_WAKE_SECONDS, person.seconds), None
    while True:
        status = target.read_status()
        storage = status.sleep.storage if status.sleep is not None else None
        is_stopping = storage is not None and storage.lsn != ""
        if is_stopping and request is not None and status.refusal is not None and status.refusal.request == request.id:
            raise CommandFailed(
                f"the page servers of {target.name} are stopped because the lakebase is asleep, "
                f"and could not be started: {status.refusal.problem}"
            )
        if is_stopping or (prolongs and storage is not None and request is None):
            target.check_running()
            # Another command's request is as good, but any other may have replaced this one.
            request = target.read_request()
            if request is None or request.kind is not RequestKind.WAKE_STORAGE or request.id == status.last_request:
                request = Request(str(uuid.uuid4()), RequestKind.WAKE_STORAGE, asked_ms=person.now_ms())
                submit(target, person, request)
        if not is_stopping and not status.are_pages_on_demand:
            # `psql` and `export` go on with programs that write to the terminal themselves.
            LINE.erase()
            return status
        if deadline.has_passed(status.progress_ms):
            why = "; ".join(status.waiting) or "check that the operator is running"
            raise CommandFailed(
                f"the page servers of {target.name} were stopped while it was asleep, and did not start in time: {why}"
            )
        person.progress(f"waking the page servers of {target.name}")
        person.pause()


def cancel(target: Target, person: Person) -> None:
    """The verb `cancel`. Raises: CommandFailed if the operator was quicker."""
    request = _pending(target, target.read_request())
    if request is None and (state := target.read_status().maintenance) is not None and state.requested:
        request = Request(str(uuid.uuid4()), RequestKind.CANCEL_RESTART, asked_ms=person.now_ms())
        submit(target, person, request)
    if request is None:
        person.tell("no request is pending")
        return
    if request.kind is RequestKind.CANCEL_RESTART:
        _await_cancelled_restart(target, person, request)
        return
    if not withdraw(target, person, request):
        raise CommandFailed(
            f"too late to cancel: the operator has already begun the {request.kind}: see `{target.command('status')}`"
        )
    if (now := target.read_request()) and target.read_status().last_request != now.id:
        person.remark(
            f"the operator has not confirmed the cancellation, and may still begin the {request.kind.value}: "
            f"check with `{target.command('status')}`"
        )
    person.tell(f"the {request.kind.value} is withdrawn")


def withdraw(target: Target, person: Person, request: Request) -> bool:
    """Replaces a request by one that changes nothing. Returns False if the operator took it up all the same."""
    if request.kind in (RequestKind.SWITCHOVER, RequestKind.FAILOVER):
        # The first release knows only these kinds, and any other halts its local operator. All releases refuse a mistake.
        void = Request(str(uuid.uuid4()), RequestKind.SWITCHOVER, mistake=f"the {request.kind.value} was withdrawn")
    else:
        # Unlike a switchover, a preview wakes no lakebase.
        void = Request(str(uuid.uuid4()), RequestKind.PREVIEW, format_time(person.now_ms()), asked_ms=person.now_ms())
    deadline = person.seconds() + ANSWER_SECONDS
    while target.read_request() == request and not target.swap_request(request, void):
        if person.seconds() > deadline:
            raise CommandFailed(f"the {request.kind.value} is still pending: run `{target.command('cancel')}`")
        person.pause()
    deadline = person.seconds() + LATE_SECONDS
    while person.seconds() <= deadline:
        if _names(target.read_status(), request):
            return False
        person.pause()
    return True


def _await_cancelled_restart(target: Target, person: Person, request: Request) -> None:
    deadline = person.seconds() + ANSWER_SECONDS
    for status, is_taken in follow(target, person, request):
        if status.refusal is not None and status.refusal.request == request.id:
            raise CommandFailed(f"the restart was not cancelled: {status.refusal.problem}")
        if is_taken:
            person.tell("the restart is withdrawn")
            return
        if person.seconds() > deadline:
            raise CommandFailed("the operator has not taken up the cancellation yet: check that it runs")


def _names(status: ClusterStatus, request: Request) -> bool:
    begun = (status.failover, status.restore, *status.failovers, *status.restores)
    return request.id in (status.last_request, *(each.request for each in begun if each))


def _pending(target: Target, request: Request | None) -> Request | None:
    """Returns the request if it would change something, and the operator has not taken it up."""
    if request is None or request.mistake or request.kind in (RequestKind.PREVIEW, RequestKind.WAKE_STORAGE):
        return None
    return None if request.id == target.read_status().last_request else request
