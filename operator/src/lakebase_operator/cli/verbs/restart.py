"""`restart`: asks for a restart of all members, one at a time, and waits for it unless it has to wait for the window."""

import uuid

from lakebase_operator.api.maintenance import NOW, MaintenanceStatus
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.requests import follow, submit
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.views.progress import Progress
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.user_messages import CommandFailed


def restart(target: Target, person: Person, *, now: bool, timeout: float) -> None:
    """Returns when the members have restarted, or when the restart is set for the next window. Raises: CommandFailed."""
    target.check_running()
    request = Request(str(uuid.uuid4()), RequestKind.RESTART, NOW if now else "", asked_ms=person.now_ms())
    submit(target, person, request)
    began_at, progress = person.seconds(), Progress(person)
    for status, is_taken in follow(target, person, request):
        state, waited = status.maintenance or MaintenanceStatus(), person.seconds() - began_at
        if status.refusal is not None and status.refusal.request == request.id:
            raise CommandFailed(f"the restart was refused: {status.refusal.problem}")
        if not is_taken and waited > ANSWER_SECONDS:
            raise CommandFailed(
                "the operator has not taken up the restart: check that it runs, and is not older than this command. "
                f"`{target.command('cancel')}` withdraws the request"
            )
        if is_taken and state.requested and state.until:
            person.tell(f"{state.waiting_text}. `{target.command('restart', '--now')}` does not wait.")
            return
        if is_taken and not state.requested and state.rollout is None:
            rest = f"; {state.waiting_text}" if state.waiting else ""
            person.tell(f"{target.name} has restarted{rest}")
            return
        if is_taken and state.rollout is not None and state.rollout.problem:
            raise CommandFailed(f"the restart is stuck, and the operator keeps trying: {state.rollout.problem}")
        if waited > timeout:
            why = "; ".join(status.waiting) or state.waiting_text or status.summary
            raise CommandFailed(f"not done within {timeout:g} s, but the restart goes on: {why}".removesuffix(": "))
        progress.show("restarting", status)
