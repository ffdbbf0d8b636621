"""When a test may read the status of a lakebase or a branch, on either platform.

The operator records an operation before it acts, and its end a round after clients see the effect. So a status that is read right
after a client's success may still show the operation, without its record and with the conditions of that time.
"""

from collections.abc import Iterator

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus

_PROGRESSING = ("Progressing", "True")


def unsettled(status: ClusterStatus, generation: int) -> list[str]:
    """Returns what the status has yet to catch up with; empty if it is settled.

    Settled: the status is about this generation of the manifest, no operation is open, and the lakebase is fenced, or is ready
    (awake or asleep) with all its members. Backups and the lakehouse work in the background, and do not count. A test that
    expects a lasting fault waits for that condition instead.
    """
    if max(status.observed_generation, status.refused_generation) < generation:
        return [f"the status is of generation {status.observed_generation}, the manifest of {generation}"]
    return [*_open_operations(status), *_missing(status)]


def _open_operations(status: ClusterStatus) -> Iterator[str]:
    operations = {
        "a change of the writer": status.failover or status.restarted_term,
        "a rollout": status.maintenance and status.maintenance.rollout,
        "a pause of the poolers": status.pause,
        "a change of the shards": status.resharding,
        "a restore": status.restore or status.reopening,
        "the start of a branch": any(it.state in (BranchState.WAITING, BranchState.MAKING) for it in status.branches),
        "the removal of a branch": status.removing,
        "falling asleep or waking": status.sleep is not None and not (status.is_asleep and status.holds("Asleep")),
    }
    yield from (f"{name} is open" for name, is_open in operations.items() if is_open)
    yield from (f"{it.reason}: {it.message}" for it in status.conditions if (it.type, it.status) == _PROGRESSING)


def _missing(status: ClusterStatus) -> Iterator[str]:
    if status.holds("Fenced"):
        return
    if any((it.type, it.reason) == ("Fenced", "Unconfirmed") for it in status.conditions):
        yield "the fence is not confirmed"
    if not status.holds("Ready"):
        yield f"not ready: {status.summary}"
    for role, count in status.members.model_dump(exclude_none=True).items():
        present, _, wanted = str(count).partition("/")
        if present != wanted:
            yield f"{role}: {count}"
