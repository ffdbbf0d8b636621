"""Chooses by load which shards to split or merge, for `spec.pageServers.autoscale`. `phases.py` carries the choice out.

Its texts go into the status, so they contain no measurements: an unchanged load must cause no write.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.api.cluster import Autoscale
from lakebase_operator.api.status import ReshardCause, ShardGrant, Split
from lakebase_operator.naming import page_server
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.model import ShardLoad
from lakebase_operator.plan.operations.reshard.load import MINUTES, mean_permille

BUSY_PERMILLE = 700
"""A page server ingests and answers on one core. From this share of a core on, bursts make readers wait."""
BEHIND_BYTES = 64 << 20
"""More lag than this is over a second of ingest, for which reads of recently changed pages wait."""
LARGE_BYTES = 200 << 30
"""A shard with more layers takes minutes to move to another node."""
IDLE_MS = 86_400_000
"""Neighbours are merged after a whole idle day, so that a daily peak keeps its page servers."""
PAUSE_MS = 3_600_000
"""The pause after each change. Heirs compact for a while, which looks like load."""
_WORKING_PERMILLE = 250
"""A page server that lags with less processor time than this waits for something that a split may not divide."""

_REASONS = {
    ReshardCause.BUSY: f"has been busy for {MINUTES} minutes",
    ReshardCause.BEHIND: f"has been behind for {MINUTES} minutes",
    ReshardCause.LARGE: f"has over {LARGE_BYTES >> 30} GiB of data",
}
CALM = (
    "autoscale: no page server needs a split, and no merge is due (it takes an idle day, and more than autoscale.min)"
)


@dataclass(frozen=True)
class Proposal:
    """The shards that there should be, and why."""

    cause: ReshardCause
    ranges: tuple[tuple[int, int], ...]
    """The hash ranges of all shards after the change, in order; empty for no change."""
    why: str
    splits: tuple[Split, ...] = ()
    """`status.splits` from this change on."""


@dataclass(frozen=True)
class _Shard:
    """A serving shard with its measurements."""

    grant: ShardGrant
    name: str
    load: ShardLoad
    layer_bytes: int
    busy_permille: int


def propose(draft: Draft, limits: Autoscale) -> Proposal:
    """Proposes to split the overloaded shards, or else to merge idle neighbours, or says why nothing changes."""
    shards = [_measured(draft, grant) for grant in draft.stored.shards]
    proposal = _split(shards, draft.stored.splits, limits.max)
    if not proposal.ranges:
        merge = _merge(shards, draft.stored.splits, limits.min)
        proposal = merge if merge.ranges or not proposal.why else proposal
    last = draft.stored.last_resharding
    if proposal.ranges and last is not None and 0 <= draft.observed.now_ms - last.finished_ms < PAUSE_MS:
        return Proposal(proposal.cause, (), f"{proposal.why}, but the last change was less than an hour ago")
    return proposal


def _measured(draft: Draft, grant: ShardGrant) -> _Shard:
    name = page_server(draft.name, grant.shard)
    report, load = draft.page_server(name).report, draft.observed.loads.get(name, ShardLoad())
    return _Shard(grant, name, load, report.layer_bytes if report else 0, mean_permille(load))


def _split(shards: Sequence[_Shard], earlier: Sequence[Split], count_max: int) -> Proposal:
    """Proposes to halve each overloaded shard, the busiest first if there is no room for all."""
    overloaded = [(shard, cause) for shard in shards for cause in _causes(shard)]
    overloaded.sort(key=lambda pair: -pair[0].busy_permille)
    chosen: dict[str, tuple[_Shard, ReshardCause]] = {}
    for shard, cause in overloaded:
        if not _is_futile(shard, cause, shards, earlier) and len(shards) + len(chosen) < count_max:
            chosen.setdefault(shard.name, (shard, cause))
    if not chosen:
        return Proposal(ReshardCause.BUSY, (), _why_not(overloaded, is_full=len(shards) >= count_max))
    ranges: list[tuple[int, int]] = []
    for shard in shards:
        begin, end = shard.grant.begin, shard.grant.end
        middle = (begin + end) // 2
        ranges += [(begin, middle), (middle, end)] if shard.name in chosen else [(begin, end)]
    new = [
        Split(begin=it.grant.begin, end=it.grant.end, busy_permille=it.busy_permille, layer_bytes=it.layer_bytes)
        for it, _ in chosen.values()
    ]
    shard, cause = next(iter(chosen.values()))
    return Proposal(cause, tuple(ranges), f"{shard.name} {_REASONS[cause]}", _still_telling(earlier, new, ranges))


def _why_not(overloaded: Sequence[tuple[_Shard, ReshardCause]], *, is_full: bool) -> str:
    """Why no overloaded shard is split; empty if none is overloaded."""
    if not overloaded:
        return ""
    # The lowest number rather than the busiest, which changes from minute to minute.
    shard, cause = min(overloaded, key=lambda pair: pair[0].grant.shard)
    why = "autoscale.max is reached" if is_full else "its last split did not divide that, so another would not help"
    return f"{shard.name} {_REASONS[cause]}, but {why}"


def _causes(shard: _Shard) -> list[ReshardCause]:
    """The ways in which a shard is overloaded."""
    minutes = shard.load.minutes
    is_known = len(minutes) == MINUTES
    holds = {
        ReshardCause.BUSY: is_known and all(minute.busy_permille >= BUSY_PERMILLE for minute in minutes),
        ReshardCause.BEHIND: is_known and all(minute.lag_bytes > BEHIND_BYTES for minute in minutes),
        ReshardCause.LARGE: shard.layer_bytes > LARGE_BYTES,
    }
    return [cause for cause, is_true in holds.items() if is_true]


def _is_futile(shard: _Shard, cause: ReshardCause, shards: Sequence[_Shard], earlier: Sequence[Split]) -> bool:
    """Whether the split that made this shard left it with all of its parent's burden.

    A single hot stripe cannot be divided, nor can the metadata at hash 0. The verdict follows the present load, so it ends when
    the load spreads out.
    """
    begin, end = shard.grant.begin, shard.grant.end
    split = next((split for split in earlier if (begin, end) in split.halves), None)
    if split is None:
        return end - begin < 2
    if cause is ReshardCause.LARGE:
        # An heir counts the layers that it shares with its sibling in full, until compaction has rewritten them.
        return 0.9 * split.layer_bytes <= shard.layer_bytes < 1.5 * split.layer_bytes
    others = [it for it in shards if it is not shard and it.grant.begin < split.end and split.begin < it.grant.end]
    elsewhere = sum(other.busy_permille for other in others)
    is_undivided = shard.busy_permille >= 0.9 * split.busy_permille and 3 * elsewhere < shard.busy_permille
    return is_undivided or shard.busy_permille < _WORKING_PERMILLE or end - begin < 2


def _merge(shards: Sequence[_Shard], earlier: Sequence[Split], count_min: int) -> Proposal:
    """Proposes to merge pairs of idle neighbours, unless the result would be half way to a split for its size."""
    ranges: list[tuple[int, int]] = []
    pairs: list[str] = []
    single: _Shard | None = None
    for shard in shards:
        is_idle = shard.load.idle_ms >= IDLE_MS
        is_small = single is not None and single.layer_bytes + shard.layer_bytes < LARGE_BYTES // 2
        if single is not None and is_idle and is_small and len(shards) - len(pairs) > count_min:
            ranges[-1] = (single.grant.begin, shard.grant.end)
            pairs.append(f"{single.name} and {shard.name}")
            single = None
        else:
            ranges.append((shard.grant.begin, shard.grant.end))
            single = shard if is_idle else None
    if not pairs:
        return Proposal(ReshardCause.IDLE, (), CALM)
    why = f"{pairs[0]} have been idle for a day"
    return Proposal(ReshardCause.IDLE, tuple(ranges), why, _still_telling(earlier, (), ranges))


def _still_telling(
    earlier: Sequence[Split], new: Sequence[Split], ranges: Sequence[tuple[int, int]]
) -> tuple[Split, ...]:
    """The splits of which a half is among `ranges`, so at most one for each shard. A repeated split replaces its record."""
    by_range = {(split.begin, split.end): split for split in (*earlier, *new)}
    return tuple(split for split in by_range.values() if not set(split.halves).isdisjoint(ranges))
