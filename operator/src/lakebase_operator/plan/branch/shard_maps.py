"""Brings the status up to the newest shard map in object storage, which says which shards serve, join and leave.

The stored map outranks the status, as the safekeepers do for terms. Each step of a split or a merge reaches the status
here, after object storage has it, so a lost or restored status catches up in the same way as a current one.
"""

from collections.abc import Iterable

from lakebase_operator.api.status import (
    ClusterStatus,
    ReshardCause,
    ReshardPhase,
    ReshardRecord,
    ReshardState,
    ShardGrant,
)
from lakebase_operator.plan.branch.lost_page_servers import first_generation, next_map_version
from lakebase_operator.plan.branch.rebuild_status import owner_of
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log, registered_generations
from lakebase_operator.plan.reports import ShardRange, StoredShardMap

_BEFORE_THE_SWITCH = (ReshardPhase.BEGIN, ReshardPhase.FILL, ReshardPhase.GIVE_UP)


def adopt_stored_map(draft: Draft, log: Log) -> None:
    """Grants the shards of a stored map that is newer than the status. `bootstrap.py` does that for a status without shards."""
    stored, newest = draft.stored, newest_map(draft)
    if not stored.shards or newest is None or newest.version <= stored.stored_map_version:
        return
    if not {*newest.serving, *newest.joining} <= set(_granted(stored)):
        if not log.majority_answers():
            draft.wait("page servers: their start waits for a majority of the safekeepers")
            return
        text = f"the stored shard map has version {newest.version}; the status said {stored.stored_map_version}"
        draft.event("ShardsFromObjectStorage", text, warning=True)
    grant_map(draft, log, newest)


def newest_map(draft: Draft) -> StoredShardMap | None:
    """The newest stored map that object storage or a page server has reported; None if the shards have never changed.

    Old reports count, too: a stored map never changes.
    """
    observed = draft.observed
    found = [last.report.shard_map for last in observed.page_servers.values() if last.report is not None]
    found.append(observed.description.shard_map if observed.description is not None else None)
    return max((each for each in found if each and each.version > 0), key=lambda each: each.version, default=None)


def grant_map(draft: Draft, log: Log, found: StoredShardMap) -> None:
    """Grants the serving and joining shards of a map. Shards that the status has already keep their generations."""
    stored = draft.stored
    serving, joining = _grants(draft, log, found.serving), _grants(draft, log, found.joining)
    change = _change(draft, found, joining)
    shards = stored.shards if change is not None and change.phase is ReshardPhase.SWITCH else serving
    draft.grant(
        shards=shards,
        shard_map_version=stored.shard_map_version if shards == stored.shards else next_map_version(draft),
        stored_map_version=found.version,
        next_shard=found.next_shard,
        resharding=change,
    )
    before = stored.resharding
    if before is not None and change is None:
        record_end(draft, before, is_done=not _is_given_up(before, found))
    elif before is not None and change is not None and change.phase is ReshardPhase.SWITCH:
        draft.event(
            "ReshardingSwitched", f"from {change.from_shards} to {change.to_shards} page servers: the new ones serve"
        )


def record_end(draft: Draft, change: ReshardState, *, is_done: bool) -> None:
    """Notes the record and the event of a change that has finished, or was given up."""
    record = ReshardRecord(
        cause=change.cause,
        from_shards=change.from_shards,
        to_shards=change.to_shards,
        is_done=is_done,
        problem="" if is_done else change.problem,
        generation=change.generation,
        milliseconds=max(0, draft.observed.now_ms - change.started_ms),
        finished_ms=draft.observed.now_ms,
    )
    draft.note(last_resharding=record)
    counts = f"from {change.from_shards} to {change.to_shards} page servers"
    if is_done:
        draft.event("ReshardingFinished", counts)
    else:
        draft.event("ReshardingGivenUp", f"{counts}: {record.problem or 'not wanted any more'}", warning=True)


def is_retired(status: ClusterStatus, shard: int) -> bool:
    """Whether a shard is gone for good. An outdated status errs only towards False, since numbers are never reused."""
    leaving = status.resharding.leaving if status.resharding is not None else ()
    is_live = shard in leaving or any(grant.shard == shard for grant in status.owned_shards)
    return shard < status.next_shard and not is_live


def next_free_shard(status: ClusterStatus) -> int:
    """The first number that no shard of any state of the lakebase has had, as far as the status knows."""
    heirs = status.resharding.joining if status.resharding is not None else ()
    return max(status.next_shard, status.first_free_shard, *(grant.shard + 1 for grant in (*status.shards, *heirs)))


def is_split_by_size(draft: Draft) -> bool:
    """Whether the manifest leaves the number of shards to their size."""
    declared = draft.spec.page_servers
    return declared.shards is None and declared.autoscale is None and draft.status.splits_by_size


def wanted_count(draft: Draft) -> int:
    """How many shards the manifest asks for. If it names no number, that is the present one, within the limits of `autoscale`."""
    declared, present = draft.spec.page_servers, len(draft.stored.shards)
    if declared.autoscale is not None:
        return declared.autoscale.limited(present)
    if is_split_by_size(draft):
        return max(present, 1)
    return present if draft.status.ignores_declared_shards else declared.shards or 1


def _change(draft: Draft, found: StoredShardMap, joining: tuple[ShardGrant, ...]) -> ReshardState | None:
    """The change that is under way according to a stored map; None if the map is steady."""
    if not found.joining and not found.leaving:
        return None
    stored, leaving = draft.stored, tuple(shard.shard for shard in found.leaving)
    # Heirs have higher numbers than all earlier shards, which tells heirs that were given up from parents.
    is_given_up = max(leaving, default=-1) > max(shard.shard for shard in found.serving)
    heirs = found.joining or (found.leaving if is_given_up else found.serving)
    known = stored.resharding
    if known is None or not _continues(known, found, heirs):
        known = _found_change(draft, found, is_given_up=is_given_up)
    if found.joining:
        stored_ms = draft.observed.now_ms
        return known.but(phase=ReshardPhase.FILL, joining=joining, stored_ms=stored_ms)
    if is_given_up:
        return known.but(phase=ReshardPhase.RETIRE, joining=(), leaving=leaving)
    # With the heirs granted already, computes keep the parents until every heir admits readers.
    phase = ReshardPhase.SWITCH if known.joining else ReshardPhase.DRAIN
    return known.but(phase=phase, leaving=leaving, problem="", switched_ms=draft.observed.now_ms)


def _continues(known: ReshardState, found: StoredShardMap, heirs: tuple[ShardRange, ...]) -> bool:
    """Whether a stored map is a later step of the change that the status has."""
    granted = {ShardRange.of(grant) for grant in known.joining}
    is_latest = max((shard.shard for shard in granted), default=-1) + 1 == found.next_shard
    first = min((shard.shard for shard in granted), default=0)
    return known.phase in _BEFORE_THE_SWITCH and is_latest and granted == {it for it in heirs if it.shard >= first}


def _found_change(draft: Draft, found: StoredShardMap, *, is_given_up: bool) -> ReshardState:
    """Describes a change that only the stored map knows of."""
    others = found.joining or found.leaving
    apart = [it for it in found.serving if not any(it.begin < other.end and other.begin < it.end for other in others)]
    present, other = len(found.serving), len(apart) + len(others)
    before, after = (present, other) if found.joining or is_given_up else (other, present)
    return ReshardState(
        phase=ReshardPhase.FILL,
        cause=ReshardCause.FOUND,
        from_shards=before,
        to_shards=after,
        generation=draft.observed.generation,
        started_ms=draft.observed.now_ms,
    )


def _is_given_up(change: ReshardState, steady: StoredShardMap) -> bool:
    """Whether a change that a steady map has ended left the parents in place."""
    if change.phase in _BEFORE_THE_SWITCH:
        return not {ShardRange.of(grant) for grant in change.joining} <= set(steady.serving)
    return change.switched_ms is None


def _grants(draft: Draft, log: Log, shards: Iterable[ShardRange]) -> tuple[ShardGrant, ...]:
    known = _granted(draft.stored)
    registered = registered_generations(log)
    first = first_generation([*registered.values(), *(grant.generation for grant in known.values())])
    grants: list[ShardGrant] = []
    for shard in sorted(shards, key=lambda shard: shard.begin):
        generation, disk = owner_of(draft, shard.shard, registered.get(shard.shard, 0))
        if generation < first - 1:
            generation, disk = first, ""
        new = ShardGrant(shard=shard.shard, begin=shard.begin, end=shard.end, generation=generation, disk=disk)
        grants.append(known.get(shard, new))
    return tuple(grants)


def _granted(status: ClusterStatus) -> dict[ShardRange, ShardGrant]:
    joining = status.resharding.joining if status.resharding is not None else ()
    return {ShardRange.of(grant): grant for grant in (*status.shards, *joining)}
