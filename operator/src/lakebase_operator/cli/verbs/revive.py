"""`revive` on both platforms: lets a sealed source write again, if the standby that has sealed its stream never started."""

import uuid

from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.requests import follow, submit, withdraw
from lakebase_operator.cli.target import Target, no_standby, only_lakebase
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.user_messages import CommandFailed


def revive(lakebase: Target, person: Person, *, yes: bool, timeout: float) -> None:
    """Raises: CommandFailed."""
    lakebase.check_running()
    only_lakebase(lakebase, "revive")
    status = lakebase.read_status()
    no_standby(lakebase, status)
    if not status.sealed_by:
        advice = f"run `{lakebase.command('handover --cancel')}`" if status.handover else "there is nothing to revive"
        raise CommandFailed(f"{lakebase.name} has seen no seal in its stream: {advice}")
    if not yes:
        person.confirm(
            f"Let {lakebase.name} accept writes again? A promotion that is still under way then fails. "
            "A lakebase that was made with bootstrap.restore is not stopped: if clients use one, both would then write."
        )
    request, began = Request(str(uuid.uuid4()), RequestKind.REVIVE, asked_ms=person.now_ms()), person.seconds()
    submit(lakebase, person, request)
    for status, is_taken in follow(lakebase, person, request):
        if status.refusal is not None and status.refusal.request == request.id:
            raise CommandFailed(f"{lakebase.name} stays fenced: {status.refusal.problem}")
        if not status.sealed_by and (status.holds("Available") or status.sleep or lakebase.accepted_spec().fenced):
            break
        if not is_taken and person.seconds() - began > ANSWER_SECONDS and withdraw(lakebase, person, request):
            raise CommandFailed("nothing was changed, since the operator has not answered: check that it is running")
        doing = next(iter(status.waiting), "withdrawing the seal")
        if person.seconds() - began > timeout:
            raise CommandFailed(f"not done within --timeout, but the operator continues in the background: {doing}")
        person.progress(doing)
    person.tell(f"revived: {lakebase.name} goes on with all its commits")
    person.tell("the standby that had sealed the stream can never start: delete it with its data, and create it again")
