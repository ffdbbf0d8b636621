"""Grants a shard's next generation when its page server is lost, before the new one starts; sends agents the shard map."""

from collections.abc import Iterable

from lakebase_operator.api.status import ShardGrant
from lakebase_operator.naming import page_server
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.model import ObservedMember, PushShardMap
from lakebase_operator.plan.reports import (
    CallProblem,
    LastReport,
    MemberReport,
    PageServerReport,
)
from lakebase_operator.resources.shard_map import shard_map
from lakebase_operator.resources.site import ENGINE_ROLES

ATTACH_MS_MAX = 900_000
"""A starting page server that has loaded nothing for this long counts as dead, or unable to attach its shard on its node."""
PAGE_SERVER_SILENT_MS_MAX = 10_000
"""A page server that is silent to both operator and safekeepers for this long is replaced. A restart takes a second, a stall on a
busy machine several; a replacement costs only the cache.
"""
MACHINE_SILENT_MS_MAX = 2_000
"""The shorter limit if the other members on its machine or in its zone are silent, too, and there is no working primary:
the next primary may be waiting for its pages. A page server sends a message every second.
"""
QUICK_ENDS_MAX = 5
"""A page server that crashed at startup this many times in a row will not come up with its generation."""
TAKEOVER_STEP = 1 << 32
"""A copy that takes over its original's shards raises their generations to a multiple of this. The original's operator adds one
at a time, after failed starts, and never catches up.
"""
_POD_GONE = "its page server's cache has gone with its pod"


def reconcile_shards(draft: Draft, log: Log) -> None:
    """Grants the next generation of each shard whose page server is lost, and records the disk of a new page server."""
    stored = draft.stored
    shards: list[ShardGrant] = []
    moved: set[int] = set()
    for grant in stored.owned_shards:
        name = page_server(draft.name, grant.shard)
        member = draft.observed.members.get(name)
        why = _lost(draft, log, grant, member)
        if why:
            shards.append(grant.but(generation=grant.generation + 1, disk=""))
            moved.add(grant.shard)
            text = f"shard {grant.shard}: {why}; generation {grant.generation + 1} begins on {name}"
            draft.event("ShardMoved", text, warning=why != _POD_GONE)
        elif not grant.disk and member is not None and _has_generation(member, grant):
            shards.append(grant.but(disk=member.disk))
        else:
            shards.append(grant)
    if tuple(shards) != stored.owned_shards:
        owned = stored.with_owners(shards)
        draft.note(shards=owned.shards, resharding=owned.resharding)
    if moved:
        # Computes do not know the heirs yet, so an heir's new generation does not change their map.
        draft.grant(shard_map_version=stored.shard_map_version + any(grant.shard in moved for grant in stored.shards))


def push_shard_map(draft: Draft, _log: Log) -> None:
    """Sends the shard map to each agent that has an older one. `rollout.py` updates the file that an agent reads at startup."""
    stored = draft.stored
    if not stored.shards:
        return
    version = stored.shard_map_version
    wanted = shard_map(draft.name, version, stored.stripe_blocks, stored.shards, draft.site)
    for grant in stored.computes:
        last = draft.observed.computes.get(grant.name)
        if last is None or last.now is None or last.now.shard_map_version >= version:
            continue
        # Shard numbers only rise. An agent with a higher one shows that the status is outdated, and its shards may be gone.
        if max(last.now.shards, default=0) <= max(shard.shard for shard in stored.shards):
            draft.do(PushShardMap(grant.name, version, wanted.shards))


def next_map_version(draft: Draft) -> int:
    """A version for the computes' shard map that is above the status' and every answering agent's."""
    known = [last.now.shard_map_version for last in draft.observed.computes.values() if last.now]
    return max([draft.stored.shard_map_version, *known]) + 1


def first_generation(others: Iterable[int]) -> int:
    """The generation that a new shard begins with, given those of other shards: 1, unless a copy has taken the lakebase over."""
    return max(others, default=0) // TAKEOVER_STEP * TAKEOVER_STEP + 1


def _lost(draft: Draft, log: Log, grant: ShardGrant, member: ObservedMember | None) -> str:
    """Why the page server of this generation counts as lost; empty if it may come back."""
    has_begun = member is not None and member.labels.get("generation") == str(grant.generation)
    if member is not None and has_begun and not member.running and member.quick_ends >= QUICK_ENDS_MAX:
        # Its generation may have been claimed from another disk. Only a higher one helps then, and it costs only the cache.
        return f"its page server has ended soon after its start {member.quick_ends} times"
    if draft.spec.page_servers.cache_on_node and draft.site.has_volumes and (member is None or not member.disk):
        # Its files are written before its pod is made, so a refused pod looks like a disk that has come and gone.
        return _POD_GONE if grant.disk or (has_begun and member is not None and member.running) else ""
    if not grant.disk:
        return "its page server's disk is gone" if has_begun and member is not None and not member.disk else ""
    if member is None or not member.disk:
        return "its page server's disk is gone"
    if member.disk != grant.disk:
        return "its page server has another disk"
    last = draft.page_server(member.name)
    known = [
        shard
        for acceptor in log.acceptors.values()
        for shard in acceptor.log.shards
        if shard.shard == grant.shard and shard.generation == grant.generation
    ]
    # A safekeeper may have noticed the silence long before an operator that has just become leader. Silence from before the page
    # server's last start does not count.
    missed_ms = min((shard.silent_ms for shard in known if shard.silent_ms is not None), default=0)
    silent_ms = min(max(last.silent_ms, missed_ms), member.running_ms)
    is_urgent = _is_writer_missing(draft) and _is_machine_silent(draft, member)
    silent_ms_max = MACHINE_SILENT_MS_MAX if is_urgent else PAGE_SERVER_SILENT_MS_MAX
    is_fed = any(shard.connected and (shard.silent_ms or 0) < silent_ms_max for shard in known)
    if is_attaching(draft, member, last):
        return ""
    if silent_ms >= silent_ms_max and _is_silent(last) and log.majority_answers() and not is_fed:
        return "its page server answers neither the operator nor the safekeepers"
    return ""


def is_attaching(draft: Draft, member: ObservedMember, last: LastReport[PageServerReport]) -> bool:
    """Whether a page server runs but does not listen yet, because it is still loading the indexes of its layers.

    That is slow for a large shard or slow object storage, and a replacement would have to start over on an empty disk. An older
    engine reports no progress, so its whole start counts as a standstill.
    """
    progress = draft.observed.progress.get(member.name)
    still_ms = member.running_ms if progress is None else min(member.running_ms, progress.still_ms)
    begins = member.running and not member.start_problem and still_ms < ATTACH_MS_MAX
    return begins and last.problem is CallProblem.REFUSED


def _is_writer_missing(draft: Draft) -> bool:
    """Whether there is no working primary, so that the next one may be waiting for the pages of a lost page server."""
    last = draft.observed.computes.get(draft.stored.primary)
    return draft.stored.failover is not None or last is None or _is_silent(last)


def _is_machine_silent(draft: Draft, member: ObservedMember) -> bool:
    """Whether other members of this lakebase run on the member's machine, or else in its zone, and all of them are silent."""
    observed = draft.observed
    others = [
        it for it in observed.members.values() if it.running and it.role in ENGINE_ROLES and it.name != member.name
    ]
    on_machine = [it.name for it in others if it.machine and it.machine == member.machine]
    in_zone = [it.name for it in others if it.zone and it.zone == member.zone]
    beside = [
        observed.safekeepers.get(name) or observed.computes.get(name) or observed.page_servers.get(name)
        for name in on_machine or in_zone
    ]
    return bool(beside) and all(each is not None and _is_silent(each) for each in beside)


def _is_silent(last: MemberReport) -> bool:
    """Whether a member is silent rather than slow: on a busy machine answers miss their observation, but do arrive.

    A machine without power refuses no connections, so two failed calls take four seconds. The age of the last report shows it
    sooner.
    """
    since_ms = last.silent_ms if last.report is None else last.age_ms
    return last.failures > 1 or since_ms >= MACHINE_SILENT_MS_MAX


def _has_generation(member: ObservedMember, grant: ShardGrant) -> bool:
    return bool(member.disk) and member.labels.get("generation") == str(grant.generation)
