"""`fence`: sets `spec.fenced`, so that the fence survives restarts of the operator."""

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import HANDED_OVER
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target, only_lakebase
from lakebase_operator.user_messages import CommandFailed

FENCE_SECONDS = 60.0
"""How long a majority of the safekeepers may take to answer, or a replica to take over."""


def fence(target: Target, person: Person, *, release: bool) -> None:
    """Waits until no compute can write or, with `release`, until there is a primary again. Raises: CommandFailed."""
    target.check_running()
    only_lakebase(target, "fence")
    if release and ((before := target.read_status()).sealed_by or before.handover):
        raise CommandFailed(
            before.sealed_text(target.command) if before.sealed_by else target.command.fill(HANDED_OVER)
        )
    generation, deadline = target.declare_fenced(not release), person.seconds() + FENCE_SECONDS
    while not (text := confirmation(status := target.read_status(), generation, release=release)):
        if person.seconds() > deadline:
            raise CommandFailed(unconfirmed(status))
        person.pause()
    # A fence is for one log, and each branch has its own.
    names = ", ".join(entry.name for entry in status.branches if entry.state is BranchState.MADE)
    text = target.command.fill(text)
    person.tell(
        f"{text}\nits branches are not fenced, and can still accept writes: {names}" if names and not release else text
    )


def confirmation(status: ClusterStatus, generation: int, *, release: bool) -> str:
    """Returns a message for `Commands.fill` once the fence or release of this generation is in force; empty until then."""
    # A refused generation counts too: fencing applies even if the rest of the manifest is invalid.
    if max(status.observed_generation, status.refused_generation) < generation:
        return ""
    if release and status.sleep is not None and not status.primary:
        return (
            ""
            if status.holds("Fenced")
            else "released: writes are allowed again; the lakebase is asleep, and a connection wakes it"
        )
    if release:
        return f"released: {status.primary} is the primary, and accepts writes" if status.holds("Available") else ""
    return "fenced: no client can write until you run `{fence --release}`" if status.holds("Fenced") else ""


def unconfirmed(status: ClusterStatus) -> str:
    """Returns the message for a fence or release that was not confirmed in time."""
    reasons = [*status.waiting, *([refusal(status)] if status.refused_generation else [])]
    if status.holds("Paused"):
        reasons = ["the lakebase is paused, so the operator changes nothing: set spec.paused to false", *reasons]
    why = "; ".join(reasons) or "check that the operator and a majority of the safekeepers are running"
    return f"the request is saved in spec.fenced, but not confirmed within {FENCE_SECONDS:g} s: {why}"


def refusal(status: ClusterStatus) -> str:
    """Returns the message for a refused manifest. The previous manifest, including its fence, stays in force."""
    messages = (condition.message for condition in status.conditions if condition.reason == "ManifestRefused")
    return f"the manifest is refused: {next(messages, 'its event ManifestRefused says why')}"
