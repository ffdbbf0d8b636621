"""Removes the page servers of a sleeping lakebase, and starts them for work that needs no compute.

Object storage has everything before they go, so backups need none of them. A wrong decision costs time and no commit: the
safekeepers keep the WAL that a shard lacks. A compute's wake (`phases.py`) drops this state, which starts the page servers, too.
Once they are gone, `safekeepers.py` takes over.
"""

from collections.abc import Iterator

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.client_status import SleepState, StorageSleep
from lakebase_operator.api.quantities import format_lsn, parse_lsn
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.from_backup import reads_backup
from lakebase_operator.plan.branch.shard_maps import wanted_count
from lakebase_operator.plan.branch.store_check import may_stop
from lakebase_operator.plan.branch_model import FlushLayers
from lakebase_operator.plan.cluster.branch_lifecycle import ENDED
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.requests import pending_request
from lakebase_operator.plan.model import RemoveMember, RequestKind
from lakebase_operator.plan.operations.sleep.erasure import (
    UPKEEP_MS,
    is_erasure_due,
    note_erasure,
    page_servers_running_ms,
)
from lakebase_operator.plan.operations.sleep.safekeepers import keep_safekeepers_stopped, release_safekeepers
from lakebase_operator.resources.site import Role

UPKEEP_EVERY_MS = 7 * 86_400_000
"""Page servers run for `UPKEEP_MS` at least once in this period."""


def drive_storage(draft: Draft, log: Log) -> None:
    """Takes the page servers' next step into sleep or out of it. Call it last: other recipes' work keeps them running."""
    sleep, period_ms = draft.stored.sleep, draft.spec.compute.storage_sleep_after
    if request := pending_request(draft, RequestKind.WAKE_STORAGE):
        draft.note(last_request=request.id)
    note_erasure(draft)
    if sleep is None or not draft.stored.is_asleep or (period_ms is None and sleep.storage is None):
        return
    storage = sleep.storage
    if period_ms is None:
        _store(draft, sleep, None)
    elif storage is None:
        _store(draft, sleep, StorageSleep(since_ms=sleep.since_ms))
    elif why := next(_needs(draft, log, storage), ""):
        # Lasting work would otherwise cost a write of the status in each round.
        if request or storage.lsn or draft.since_ms(storage.since_ms) > period_ms // 2:
            _store(draft, sleep, StorageSleep(since_ms=draft.observed.now_ms))
        if storage.is_stopped:
            draft.event("StorageWaking", why)
    elif storage.without_safekeepers:
        keep_safekeepers_stopped(draft, sleep, storage)
    elif _members(draft, Role.COMPUTE) or not log.is_fenced(draft.stored.term, NOBODY):
        # Only a majority shows that this status is not from a backup, while the page servers serve a later term.
        return
    elif storage.is_stopped:
        for name in _members(draft, Role.PAGE_SERVER):
            draft.do(RemoveMember(name, volume=True))
        release_safekeepers(draft, log, sleep, storage)
    elif storage.lsn:
        _flush(draft, sleep, storage)
    elif not all(draft.owner_of(grant).now for grant in draft.stored.shards):
        return
    elif draft.stored.are_pages_on_demand:
        # They have just begun to serve. However slow their start, the command that woke them gets a whole period.
        _store(draft, sleep, StorageSleep(since_ms=draft.observed.now_ms))
    elif draft.since_ms(storage.since_ms) >= period_ms and not draft.steps and not draft.waiting:
        _store(draft, sleep, storage.but(lsn=format_lsn(log.commit_lsn), unflushed=_servers(draft)))


def _needs(draft: Draft, log: Log, storage: StorageSleep) -> Iterator[str]:
    """Yields what needs page servers but no compute."""
    stored = draft.stored
    if request := pending_request(draft, RequestKind.WAKE_STORAGE, RequestKind.PREVIEW):
        yield f"a command needs them ({request.kind.value})"
    if any(last.now and last.now.readers for last in draft.observed.page_servers.values()):
        yield "an export reads pages"
    if stored.removing or any(state.until_ms <= draft.observed.now_ms for state in stored.kept):
        yield "data of a branch or of a kept state is to be removed"
    if _has_unmade_branch(draft):
        yield "a branch is to be made"
    if reads_backup(draft):
        yield "data is yet to be copied from a backup"
    if wanted_count(draft) != len(stored.shards):
        yield "their number changes"
    if storage.lsn and log.commit_lsn > parse_lsn(storage.lsn):
        yield "a safekeeper knows of a later commit"
    if is_erasure_due(draft):
        yield "deleted data is to be erased"
    if stored.upkeep_ms and draft.since_ms(stored.upkeep_ms) >= UPKEEP_EVERY_MS and not _has_had_upkeep(draft):
        yield "old history and garbage are removed once a week"


def _has_unmade_branch(draft: Draft) -> bool:
    """The lakebase has to see every branch in the list; a branch only makes its children."""
    entries = draft.status.branches
    done = {entry.branch for entry in entries if entry.state in (BranchState.MADE, *ENDED)}
    if draft.kind is not Kind.MAIN:
        return len(done) < len(entries)
    return any(not it.mistake and it.branch not in done for it in draft.observed.declared_branches or ())


def _flush(draft: Draft, sleep: SleepState, storage: StorageSleep) -> None:
    """Has every page server upload all that is committed, and then grants their removal."""
    stored, key = draft.stored, f"sleep-{storage.since_ms}-{storage.lsn}"
    left = tuple(name for name in storage.unflushed if not draft.is_done(FlushLayers(name, key)))
    if left != storage.unflushed:
        _store(draft, sleep, storage.but(unflushed=left))
        return
    # A generation without a manifest of its own would keep all other shards from removing shared layers.
    ready = [
        name
        for name, grant in zip(_servers(draft), stored.shards, strict=True)
        if (report := draft.page_server(name).now)
        and (report.generation, report.is_ready) == (grant.generation, True)
        and report.ingested_lsn >= parse_lsn(storage.lsn)
    ]
    for name in ready:
        if name in left:
            draft.do(FlushLayers(name, key))
    # A backup only delays the stop. If it counted as a need, an hourly one would keep the page servers running.
    run = draft.status.backup.backups.running if draft.status.backup is not None else None
    if left or len(ready) < len(stored.shards) or (run is not None and run.unflushed):
        return
    # A flush with nothing to upload does not show that object storage is there, and without it no client could wake the lakebase.
    if not may_stop(draft, ready[0]):
        draft.wait("page servers: their sleep waits for object storage")
        return
    now_ms = draft.observed.now_ms
    _store(draft, sleep, storage.but(since_ms=now_ms, is_stopped=True))
    # The next page servers have other disks, and so need other generations.
    draft.grant(
        shards=tuple(grant.but(generation=grant.generation + 1, disk="") for grant in stored.shards),
        shard_map_version=stored.shard_map_version + 1,
        upkeep_ms=now_ms if _has_had_upkeep(draft) else stored.upkeep_ms or now_ms,
    )
    draft.event("StorageAsleep", "object storage has all pages: the page servers are removed until they are needed")


def _has_had_upkeep(draft: Draft) -> bool:
    return page_servers_running_ms(draft) >= UPKEEP_MS


def _servers(draft: Draft) -> tuple[str, ...]:
    return tuple(page_server(draft.name, grant.shard) for grant in draft.stored.shards)


def _members(draft: Draft, role: Role) -> list[str]:
    return sorted(name for name, member in draft.observed.members.items() if member.role is role)


def _store(draft: Draft, sleep: SleepState, storage: StorageSleep | None) -> None:
    draft.grant(sleep=sleep.but(storage=storage))
