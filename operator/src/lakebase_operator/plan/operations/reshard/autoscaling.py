"""Chooses by load which shards to split or merge, for `spec.pageServers.autoscale`, or by size alone which to split.
`phases.py` carries the choice out.

Its texts go into the status, so they contain no measurements: an unchanged load must cause no write.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from lakebase_operator.api.cluster import SHARDS_BY_SIZE_MAX, Autoscale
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
INDEX_SHARE = 0.75
"""A shard is also large when its indexes need this share of their memory. They follow the number of pages and records, so a
shard of pages that compress well gets there with few bytes of layers.
"""
IDLE_MS = 86_400_000
"""Neighbours are merged after a whole idle day, so that a daily peak keeps its page servers."""
PAUSE_MS = 3_600_000
"""The pause after each change. Heirs compact for a while, which looks like load."""
_UNDIVIDED = 0.9
"""An heir with this share of its parent's load or size has all of it."""
_WORKING_PERMILLE = 250
"""A page server that lags with less processor time than this waits for something that a split may not divide."""

_REASONS = {
    ReshardCause.BUSY: f"has been busy for {MINUTES} minutes",
    ReshardCause.BEHIND: f"has been behind for {MINUTES} minutes",
    ReshardCause.LARGE: "has grown large",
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
    index_bytes: int
    index_bytes_max: int
    """The shard is large beyond this; 0 if its page server does not say."""


def propose(draft: Draft, limits: Autoscale) -> Proposal:
    """Proposes to split the overloaded shards, or else to merge idle neighbours, or says why nothing changes."""
    shards = [_measured(draft, grant) for grant in draft.stored.shards]
    proposal = _split(shards, draft.stored.splits, limits.max, "autoscale.max is reached")
    if not proposal.ranges:
        merge = _merge(shards, draft.stored.splits, limits.min)
        proposal = merge if merge.ranges or not proposal.why else proposal
    return _after_pause(draft, proposal)


def propose_by_size(draft: Draft) -> Proposal:
    """Proposes to split the large shards, or says why they stay. Says nothing while none is large."""
    shards = [replace(_measured(draft, grant), load=ShardLoad()) for grant in draft.stored.shards]
    limit = f"{SHARDS_BY_SIZE_MAX} page servers are the most without spec.pageServers.shards or autoscale"
    return _after_pause(draft, _split(shards, draft.stored.splits, SHARDS_BY_SIZE_MAX, limit))


def note_divided(draft: Draft) -> None:
    """Forgets a parent's size once its heirs are smaller. An heir that grows back to it must not be taken for undivided."""
    shards = [_measured(draft, grant) for grant in draft.stored.shards]

    def kept(before: int, sizes: Sequence[int]) -> int:
        return 0 if sizes and all(0 < size < _UNDIVIDED * before for size in sizes) else before

    splits: list[Split] = []
    for split in draft.stored.splits:
        heirs = [it for it in shards if (it.grant.begin, it.grant.end) in split.halves]
        layer_bytes = kept(split.layer_bytes, [it.layer_bytes for it in heirs])
        index_bytes = kept(split.index_bytes, [it.index_bytes for it in heirs])
        splits.append(split.but(layer_bytes=layer_bytes, index_bytes=index_bytes))
    draft.note(splits=tuple(splits))


def _after_pause(draft: Draft, proposal: Proposal) -> Proposal:
    last = draft.stored.last_resharding
    if proposal.ranges and last is not None and 0 <= draft.observed.now_ms - last.finished_ms < PAUSE_MS:
        return Proposal(proposal.cause, (), f"{proposal.why}, but the last change was less than an hour ago")
    return proposal


def _measured(draft: Draft, grant: ShardGrant) -> _Shard:
    name = page_server(draft.name, grant.shard)
    report, load = draft.page_server(name).report, draft.observed.loads.get(name, ShardLoad())
    if report is None:
        return _Shard(grant, name, load, 0, mean_permille(load), 0, 0)
    index_bytes_max = int(INDEX_SHARE * report.index_bytes_max)
    return _Shard(grant, name, load, report.layer_bytes, mean_permille(load), report.index_bytes, index_bytes_max)


def _split(shards: Sequence[_Shard], earlier: Sequence[Split], count_max: int, limit: str) -> Proposal:
    """Proposes to halve each overloaded shard, the busiest first if there is no room for all. limit: why there is no room."""
    overloaded = [(shard, cause) for shard in shards for cause in _causes(shard)]
    overloaded.sort(key=lambda pair: (-pair[0].busy_permille, -pair[0].index_bytes))
    chosen: dict[str, tuple[_Shard, ReshardCause]] = {}
    for shard, cause in overloaded:
        if not _is_futile(shard, cause, shards, earlier) and len(shards) + len(chosen) < count_max:
            chosen.setdefault(shard.name, (shard, cause))
    if not chosen:
        return Proposal(ReshardCause.BUSY, (), _why_not(overloaded, limit if len(shards) >= count_max else ""))
    ranges: list[tuple[int, int]] = []
    for shard in shards:
        begin, end = shard.grant.begin, shard.grant.end
        middle = (begin + end) // 2
        ranges += [(begin, middle), (middle, end)] if shard.name in chosen else [(begin, end)]
    new = [
        Split(
            begin=it.grant.begin,
            end=it.grant.end,
            busy_permille=it.busy_permille,
            layer_bytes=it.layer_bytes,
            index_bytes=it.index_bytes,
        )
        for it, _ in chosen.values()
    ]
    shard, cause = next(iter(chosen.values()))
    return Proposal(cause, tuple(ranges), f"{shard.name} {_REASONS[cause]}", _still_telling(earlier, new, ranges))


def _why_not(overloaded: Sequence[tuple[_Shard, ReshardCause]], limit: str) -> str:
    """Why no overloaded shard is split; empty if none is overloaded."""
    if not overloaded:
        return ""
    # The lowest number rather than the busiest, which changes from minute to minute.
    shard, cause = min(overloaded, key=lambda pair: pair[0].grant.shard)
    why = limit or "its last split did not divide that, so another would not help"
    return f"{shard.name} {_REASONS[cause]}, but {why}"


def _causes(shard: _Shard) -> list[ReshardCause]:
    """The ways in which a shard is overloaded."""
    minutes = shard.load.minutes
    is_known = len(minutes) == MINUTES
    holds = {
        ReshardCause.BUSY: is_known and all(minute.busy_permille >= BUSY_PERMILLE for minute in minutes),
        ReshardCause.BEHIND: is_known and all(minute.lag_bytes > BEHIND_BYTES for minute in minutes),
        ReshardCause.LARGE: shard.layer_bytes > LARGE_BYTES or shard.index_bytes > shard.index_bytes_max,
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
        sizes = (
            (shard.layer_bytes, LARGE_BYTES, split.layer_bytes),
            (shard.index_bytes, shard.index_bytes_max, split.index_bytes),
        )
        return all(_UNDIVIDED * before <= now < 1.5 * before for now, limit, before in sizes if now > limit)
    others = [it for it in shards if it is not shard and it.grant.begin < split.end and split.begin < it.grant.end]
    elsewhere = sum(other.busy_permille for other in others)
    is_undivided = shard.busy_permille >= _UNDIVIDED * split.busy_permille and 3 * elsewhere < shard.busy_permille
    return is_undivided or shard.busy_permille < _WORKING_PERMILLE or end - begin < 2


def _merge(shards: Sequence[_Shard], earlier: Sequence[Split], count_min: int) -> Proposal:
    """Proposes to merge pairs of idle neighbours, unless the result would be half way to a split for its size."""
    ranges: list[tuple[int, int]] = []
    pairs: list[str] = []
    single: _Shard | None = None
    for shard in shards:
        is_idle = shard.load.idle_ms >= IDLE_MS
        if single is not None and is_idle and _are_small(single, shard) and len(shards) - len(pairs) > count_min:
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


def _are_small(one: _Shard, other: _Shard) -> bool:
    has_room = 2 * (one.index_bytes + other.index_bytes) <= one.index_bytes_max
    return has_room and one.layer_bytes + other.layer_bytes < LARGE_BYTES // 2


def _still_telling(
    earlier: Sequence[Split], new: Sequence[Split], ranges: Sequence[tuple[int, int]]
) -> tuple[Split, ...]:
    """The splits of which a half is among `ranges`, so at most one for each shard. A repeated split replaces its record."""
    by_range = {(split.begin, split.end): split for split in (*earlier, *new)}
    return tuple(split for split in by_range.values() if not set(split.halves).isdisjoint(ranges))
