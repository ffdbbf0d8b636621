"""`lakebase-operator local fence`: sets `spec.fenced` in the stored manifest, as `kubectl lakebase fence` does."""

import time

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.documents import read_manifest, read_status
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.platform.local.up import declare

FENCE_SECONDS = 60.0
"""How long a majority of the safekeepers may take to answer, or a replica to take over."""
_POLL_SECONDS = 0.02


def fence(directory: Directory, *, release: bool) -> str:
    """Fences or releases the lakebase, waits until that is in force, and returns the message for the user.

    Raises: NotReady.
    """
    if running_supervisor(directory.supervisor) is None:
        raise NotReady(f"nothing runs, so nobody writes: start it with {directory.up}")
    known = read_manifest(directory)
    spec = known.spec.model_copy(update={"fenced": not release})
    generation = declare(directory, known.model_copy(update={"spec": spec}))
    deadline = time.monotonic() + FENCE_SECONDS
    status = ClusterStatus()
    while time.monotonic() < deadline:
        stored = read_status(directory)
        status = stored.status if stored is not None else status
        if text := confirmation(status, generation, release=release):
            # A fence is for one log, and each branch has its own.
            names = ", ".join(entry.name for entry in status.branches if entry.state is BranchState.MADE)
            return f"{text}\nits branches are not fenced: {names}" if names and not release else text
        time.sleep(_POLL_SECONDS)
    raise NotReady(unconfirmed(status))


def confirmation(status: ClusterStatus, generation: int, *, release: bool) -> str:
    """Returns the success message once the fence or release of this spec generation is in force; empty until then."""
    # A refused generation counts too: fencing applies even if the rest of the manifest is invalid.
    if max(status.observed_generation, status.refused_generation) < generation:
        return ""
    if release and status.sleep is not None and not status.primary:
        return "" if status.holds("Fenced") else "released: the lakebase is asleep, and a connection wakes it"
    if release:
        return f"{status.primary} is the primary in term {status.term}" if status.holds("Available") else ""
    return f"fenced in term {status.term}: nobody writes until --release" if status.holds("Fenced") else ""


def unconfirmed(status: ClusterStatus) -> str:
    """Returns the message for a fence or release that was not confirmed in time."""
    reasons = [*status.waiting, *([refusal(status)] if status.refused_generation else [])]
    if status.holds("Paused"):
        reasons = ["the lakebase is paused, and nothing is done: set spec.paused to false", *reasons]
    why = "; ".join(reasons) or "does the operator run, and a majority of the safekeepers?"
    return f"declared, but not confirmed within {FENCE_SECONDS:g} s: {why}"


def refusal(status: ClusterStatus) -> str:
    """Returns the message for a refused manifest. The previous manifest, including its fence, stays in force."""
    messages = (condition.message for condition in status.conditions if condition.reason == "ManifestRefused")
    return f"the manifest is refused: {next(messages, 'its event ManifestRefused says why')}"
