"""Which computes can become the writer in a failover or a switchover, and in which order."""

from collections.abc import Collection

from lakebase_operator.api.status import ComputeGrant
from lakebase_operator.plan.core.computes import is_cordoned, is_leaving, is_replica
from lakebase_operator.plan.core.draft import Draft

_UNUSABLE = {"failed", "stopping"}


def candidates(draft: Draft, excluded: Collection[str] = ()) -> list[ComputeGrant]:
    """The computes that can be granted a term: they answered in this observation, with the writer UUID that the status has.

    Best first: running replicas by how far they have replayed, then computes that would start cold; those about to stop come
    last.
    """
    usable: list[tuple[bool, bool, int, int, ComputeGrant]] = []
    for place, grant in enumerate(draft.stored.computes):
        report = draft.compute(grant.name)
        if grant.name in excluded or report is None or report.writer != grant.writer or report.state in _UNUSABLE:
            continue
        usable.append((is_leaving(draft, grant.name), not is_replica(report), -int(report.replay_lsn), place, grant))
    return [grant for *_, grant in sorted(usable, key=lambda row: row[:4])]


def replicas(draft: Draft, excluded: Collection[str] = ()) -> list[ComputeGrant]:
    """The candidates that already serve queries. The other candidates may fail to start just like the compute being replaced."""
    return [grant for grant in candidates(draft, excluded) if is_replica(draft.compute(grant.name))]


def successors(draft: Draft) -> list[ComputeGrant]:
    """The replicas that a switchover can go to, best first; those that will or may have to stop soon come last."""

    def risks(grant: ComputeGrant) -> tuple[bool, ...]:
        return is_leaving(draft, grant.name), is_cordoned(draft, grant.name), _may_be_drained(draft, grant.name)

    return sorted(replicas(draft, excluded={draft.stored.primary}), key=risks)


def would_return(draft: Draft, name: str) -> bool:
    """Whether a primary moved to this compute would be moved back at once: its node is cordoned, and the primary's is not."""
    return is_cordoned(draft, name) and not is_cordoned(draft, draft.stored.primary)


def _may_be_drained(draft: Draft, name: str) -> bool:
    """Whether the compute shares a node with a primary that was told to stop. A drain evicts pods one after the other, and its
    cordon is seen seconds later, or never by an operator that may not read nodes.
    """
    primary, member = draft.observed.members.get(draft.stored.primary), draft.observed.members.get(name)
    return primary is not None and member is not None and primary.leaving and primary.machine == member.machine != ""
