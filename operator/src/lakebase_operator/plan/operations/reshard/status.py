"""The progress, the failure and the pace of a split or a merge."""

from lakebase_operator.api.status import Condition
from lakebase_operator.plan.branch.shard_maps import wanted_count
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.operations.reshard.phases import failure


def failed_resharding(draft: Draft) -> str:
    """Why the last change has failed, if it is still wanted; otherwise empty."""
    failed = failure(draft)
    if failed is None or draft.status.resharding is not None or wanted_count(draft) == len(draft.stored.shards):
        return ""
    return f"from {failed.from_shards} to {failed.to_shards} page servers: {failed.problem}"


def _progress(draft: Draft) -> Condition | None:
    change = draft.status.resharding
    if change is None or draft.spec.paused or draft.observed.copy:
        return None
    text = f"from {change.from_shards} to {change.to_shards} page servers, phase {change.phase.value}"
    return Condition.of("Progressing", True, "Resharding", text)


RESHARD = Reporter(progress=_progress, is_urgent=lambda status: status.resharding is not None)
