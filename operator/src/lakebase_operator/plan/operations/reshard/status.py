"""The progress, the failure and the pace of a split or a merge, and the warning that a shard needs one."""

from lakebase_operator.api.cluster import SHARDS_MAX
from lakebase_operator.api.status import Condition
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.shard_maps import is_split_by_size, wanted_count
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.operations.reshard.phases import failure

SHARDS_FIT = "ShardsFit"
OUTGROWS = "ShardOutgrowsMemory"
WARN_SHARE = 0.85
"""The status warns when a shard's indexes need this share of their memory. A split by size begins earlier."""
CALM_SHARE = 0.75
"""The warning ends below this share, so that it does not come and go with each compaction."""
_INDEX_BYTES_DEFAULT = 768 << 20
"""The memory for indexes, unless a memory limit has lowered it."""
_NAMED_MAX = 3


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


def _shards_fit(draft: Draft, _log: Log) -> list[Condition]:
    """The condition `ShardsFit`, only while it is false. A branch has none: most read little of what they inherit."""
    if draft.kind is not Kind.MAIN:
        return []
    known = draft.stored.reason(OUTGROWS)
    names = [page_server(draft.name, grant.shard) for grant in draft.stored.shards]
    reports = {name: it for name in names if (it := draft.page_server(name).report) and it.index_bytes}
    share = CALM_SHARE if known else WARN_SHARE
    large = {name: it for name, it in reports.items() if it.index_bytes > share * it.index_bytes_max}
    if not large:
        # A page server that sleeps or starts may still be too small.
        return [known] if known and len(reports) < len(names) else []
    more = f" and {len(large) - _NAMED_MAX} more" if len(large) > _NAMED_MAX else ""
    room = min(it.index_bytes_max for it in large.values())
    advice = _advice(draft) + (", or raise the page servers' memory limit" if room < _INDEX_BYTES_DEFAULT else "")
    text = (
        f"{', '.join(list(large)[:_NAMED_MAX])}{more}: the indexes of the shard's pages need over {CALM_SHARE:.0%} of the "
        f"{room >> 20} MiB that its page server has for them: {advice}"
    )
    if known is None:
        draft.event(OUTGROWS, text, warning=True)
    return [Condition.of(SHARDS_FIT, False, OUTGROWS, text)]


def _advice(draft: Draft) -> str:
    if draft.status.resharding is not None:
        return "wait for the change of the page servers that is under way"
    if draft.spec.page_servers.autoscale is not None:
        return "raise spec.pageServers.autoscale.min, and its max if needed"
    waits = "the automatic split has not begun, so " if is_split_by_size(draft) else ""
    return f"{waits}set spec.pageServers.shards to {min(1 << len(draft.stored.shards).bit_length(), SHARDS_MAX)}"


RESHARD = Reporter(conditions=_shards_fit, progress=_progress, is_urgent=lambda status: status.resharding is not None)
