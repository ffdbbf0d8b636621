"""`reshard`: sets `spec.pageServers.shards`, and shows the progress of the change."""

from lakebase_operator.api.cluster import PageServers
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.deadline import Deadline
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.views.progress import cause
from lakebase_operator.user_messages import CommandFailed


def reshard(target: Target, person: Person, *, count: int, timeout: float) -> None:
    """Waits until this many page servers serve. The change goes on if the command is interrupted. Raises: CommandFailed."""
    target.check_running()
    declared, status = target.declared_spec().page_servers, target.read_status()
    if declared.shards is None and declared.autoscale is None and status.splits_by_size:
        person.remark("with a number in spec.pageServers.shards, page servers are no longer split by their size")
    deadline, text = Deadline(timeout, person.seconds), ""
    for each in counts_to_declare(declared, status, count):
        generation = target.declare_shards(each)
        while not (text := confirmation(status := target.read_status(), generation, each)):
            if deadline.has_passed(status.progress_ms):
                why = "; ".join(status.waiting) or "check that the operator is running"
                raise CommandFailed(f"not done within --timeout, but resharding continues in the background: {why}")
            if status.waiting:
                person.step(cause(status))
            person.pause()
    person.tell(text)


def confirmation(status: ClusterStatus, generation: int, count: int) -> str:
    """Returns the success message once this generation's number is in force; empty until then.

    Raises: CommandFailed if waiting would not help.
    """
    if status.refused_generation >= generation:
        raise CommandFailed(
            "the number of page servers was saved in the manifest, but is not applied, "
            "because the manifest is invalid: the status or the event ManifestRefused shows the mistake"
        )
    if status.observed_generation < generation:
        return ""
    if status.resharding is None and len(status.shards) == count:
        return f"{count} page servers serve" if count > 1 else "1 page server serves"
    if status.holds("Paused"):
        raise CommandFailed(
            "the number of page servers was saved in the manifest, but is not applied while the lakebase is paused: "
            "set spec.paused to false"
        )
    if not status.declared_shards:
        raise CommandFailed(
            "the number of page servers was saved in the manifest, but is not applied, "
            "because the running operator is too old to change page servers: upgrade the operator"
        )
    if status.declared_shards != count:
        raise CommandFailed(
            f"someone else set spec.pageServers.shards to {status.declared_shards} while this command was waiting, "
            "and that number is applied instead of yours"
        )
    last = status.last_resharding
    if status.resharding is None and last is not None and last.problem and last.generation >= generation:
        raise CommandFailed(
            f"resharding failed: {last.problem}. It is tried again later, unless you set another number of page servers"
        )
    return ""


def counts_to_declare(declared: PageServers, status: ClusterStatus, count: int) -> list[int]:
    """Returns the values to give `spec.pageServers.shards`, in order.

    A number that an older operator has ignored counts only once it has changed, so the present number is declared first.

    Raises: CommandFailed if the number follows the load.
    """
    if declared.autoscale is not None:
        raise CommandFailed(
            "spec.pageServers.autoscale chooses the number of page servers: change its min and max, or remove it"
        )
    is_ignored = status.ignores_declared_shards and status.declared_shards == count
    return [len(status.shards), count] if is_ignored else [count]
