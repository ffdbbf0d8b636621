"""Starts members, updates their files, and chooses which outdated member restarts next.

One member restarts at a time: a safekeeper only if the others are a quorum without it, a page server only while object storage
answers, a compute only after a replica restarted before it has caught up, and the primary last, by a switchover if there is a
replica or a spare.
"""

from collections.abc import Callable
from dataclasses import replace
from hashlib import sha256

from lakebase_operator.api.cluster import with_spec
from lakebase_operator.api.compute_size import millicores
from lakebase_operator.api.extension_needs import ALWAYS_PRELOADED
from lakebase_operator.api.quantities import parse_size
from lakebase_operator.api.status import ComputeGrant, FailoverCause, FailoverPhase
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.bootstrap import lacks_operator
from lakebase_operator.plan.branch.differences import compare
from lakebase_operator.plan.branch.from_backup import reads_backup
from lakebase_operator.plan.branch.pooler_pause import pause_for_restart, pause_poolers
from lakebase_operator.plan.branch.preparation import holds_jobs, is_closed, is_sealed
from lakebase_operator.plan.branch.read_scaling import (
    drain_for_restart,
    drop_or_drain,
    end_restart_drain,
    follow_drains,
)
from lakebase_operator.plan.branch.resize_or_restart import (
    has_only_other_pod,
    resize_in_place,
    spec_of,
    waits_for_window,
)
from lakebase_operator.plan.branch.roles import needs_libraries
from lakebase_operator.plan.branch.store_check import may_restart
from lakebase_operator.plan.branch.terms import SWITCHOVER_LAG_MAX_BYTES, record
from lakebase_operator.plan.branch.unlogged_rows import awaited_for_unlogged_rows
from lakebase_operator.plan.cluster.addresses import has_wrong_addresses
from lakebase_operator.plan.cluster.extensions import installed_schedulers, supplied, wanted_preloads
from lakebase_operator.plan.cluster.failing_safekeeper_disks import has_failed
from lakebase_operator.plan.cluster.membership import is_disk_gone
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import (
    REPLICA_SILENT_MS_MAX,
    cannot_start,
    grant_of,
    has_primary,
    is_lost,
    is_primary,
    is_replica,
    is_spare,
    next_compute,
    silent_ms,
)
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.max_loss import holds_for_removed_limit, obeyed_limit_ms
from lakebase_operator.plan.core.postgres_check import has_postgres_to_lose, needs_trial, open_check
from lakebase_operator.plan.core.promotion_candidates import (
    candidates,
    has_recent_candidate,
    page_server_lags,
    replicas,
    replicas_and_spares,
    successors,
    would_return,
)
from lakebase_operator.plan.core.quorum import Log, is_majority
from lakebase_operator.plan.core.restart_marks import marked
from lakebase_operator.plan.core.room_trial import is_trying_room, needs_other_room, tries_room
from lakebase_operator.plan.core.seal import is_returning
from lakebase_operator.plan.core.set_back_disks import holds_up_restart
from lakebase_operator.plan.core.zones import has_files, zoned
from lakebase_operator.plan.model import EnsureMember, ObservedMember, RemoveMember
from lakebase_operator.resources.compute import compute
from lakebase_operator.resources.max_loss import obeying
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.pageserver import page_server as page_server_manifest
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_operator.resources.shard_map import shard_map
from lakebase_operator.resources.site import Role

PAGE_SERVER_LAG_MAX_BYTES = 64 << 20
"""A page server that lags by more counts as not yet recovered, and holds up the next restart."""

OVERSIZED_MS_MAX = 45_000
OVERSIZED_WRITER_MS_MAX = 2_000
"""How long a new compute waits for a node with room for the stored size, before it starts with the least one: long enough for an
autoscaler to order that node, but not while clients wait for a primary.
"""

RESTART_PAUSE_MS = 250
RESTART_PAUSE_MS_MAX = 30_000
"""The longest pause before a compute that keeps crashing is started again."""


def roll_out(draft: Draft, log: Log) -> None:
    """Starts the members that do not run, and restarts outdated members one at a time."""
    outdated = [*_safekeepers(draft), *_page_servers(draft), *_computes(draft, log)]
    resized = [manifest.name for manifest in outdated if resize_in_place(draft, manifest)]
    outdated = [manifest for manifest in outdated if manifest.name not in resized]
    compare(draft, outdated, resized)
    for former in [it for it in outdated if _keeps_former_pod(draft.observed.members[it.name], it)]:
        outdated.remove(former)
        restart = draft.command("restart")
        draft.wait(f"{former.name}: keeps its former pod: make room and run `{restart}`, or declare a pod that fits")
    if end_restart_drain(draft):
        return
    _note_restarted(draft)
    _remove_computes(draft)
    failed = [manifest for manifest in outdated if has_failed(draft, manifest.name)]
    if failed:
        # A safekeeper with a failed disk restarts first, even during a change of the writer, whose fence may need its vote.
        draft.ensure(failed[0])
        for manifest in outdated:
            if manifest != failed[0]:
                draft.wait(f"{manifest.name}: restart waits for {failed[0].name}")
        return
    if why := held_by(draft, Work.RESTART_MEMBER):
        for manifest in outdated:
            if cannot_start(draft.compute(manifest.name)) or _is_other_writer(draft, manifest):
                # The new manifest may fix the start, and the change of the writer cannot finish while no compute starts.
                draft.ensure(manifest)
            else:
                draft.wait(f"{manifest.name}: restart waits for {why}")
        return
    held = [it for it in outdated if it.name == draft.stored.primary and holds_for_removed_limit(draft)]
    if held and not open_check(draft) and not needs_other_room(draft):
        # An outdated member gets no files, so only its restart releases the commits.
        draft.ensure(held[0])
        draft.note(restarted_term=draft.stored.term)
    elif outdated:
        _restart_one(draft, log, outdated)


def _is_other_writer(draft: Draft, manifest: Manifest) -> bool:
    """Whether another compute runs under this name, because of a late step or a status from before a sleep."""
    report = draft.compute(manifest.name)
    return report is not None and report.writer != manifest.labels["writer"]


def _safekeepers(draft: Draft) -> list[Manifest]:
    if draft.borrows or draft.stored.is_without_safekeepers:
        return []
    grants = [grant for grant in draft.stored.safekeepers if not is_disk_gone(draft, grant)]
    kms_key = draft.spec.object_storage.kms_key
    manifests = [safekeeper(draft.name, draft.identity, grant, draft.site, kms_key) for grant in grants]
    return [outdated for manifest in manifests for outdated in keep_member(draft, manifest)]


def _page_servers(draft: Draft) -> list[Manifest]:
    stored = draft.stored
    outdated: list[Manifest] = []
    for shard in () if stored.is_storage_asleep else stored.owned_shards:
        name = page_server(draft.name, shard.shard)
        members = [grant for grant in stored.safekeepers if grant.disk]
        manifest = page_server_manifest(
            draft.cluster, draft.identity, shard, members, draft.site, reads_backup=reads_backup(draft)
        )
        manifest = confined(draft, manifest)
        member = draft.observed.members.get(name)
        if member is not None and member.labels.get("generation") != str(shard.generation):
            # The process does not have the granted generation, so it need not wait for its turn to restart.
            if not member.sighted:
                draft.do(RemoveMember(name, volume=True))
            else:
                draft.ensure(manifest, abandons_generation=_abandoned_generation(draft, member, shard.generation))
            continue
        outdated += keep_member(draft, manifest)
    return outdated


def _abandoned_generation(draft: Draft, member: ObservedMember, granted: int) -> int | None:
    """The generation of a replaced page server that is to go at once, with its volume; None if it restarts on its disk.

    A volume ties the next page server to a node that may be dead, and holds only a cache; a directory on the one machine ties
    nothing. A generation above the granted one belongs to an operator with a newer status, and keeps its cache.
    """
    present = int(member.labels.get("generation", granted))
    return present if draft.site.has_volumes and present < granted else None


def _computes(draft: Draft, log: Log) -> list[Manifest]:
    stored = draft.stored
    if not stored.shards:
        return []
    places = shard_map(draft.name, stored.shard_map_version, stored.stripe_blocks, stored.shards, draft.site)
    safekeepers = [grant for grant in stored.safekeepers if grant.disk]
    requests = _stored_requests(draft)

    def render(grant: ComputeGrant, preloads: bool) -> Manifest:
        manifest = compute(
            with_spec(draft.cluster, spec_of(draft, grant.name)),
            draft.identity,
            grant,
            safekeepers,
            places,
            draft.site,
            major=stored.postgres_major,
            is_branch=draft.kind is Kind.NAMED,
            lacks_operator=lacks_operator(draft),
            is_sealed=is_sealed(draft),
            is_closed=is_closed(draft),
            holds_jobs=holds_jobs(draft),
            schedulers=installed_schedulers(draft),
            has_tls=draft.held and draft.held.has_tls,
            preloaded=wanted_preloads(draft) if preloads else {},
        )
        manifest = replace(manifest, requests=requests)
        return obeying(manifest, obeyed_limit_ms(draft), draft.name, draft.site)

    preloads = _preloads(draft, render)
    outdated: list[Manifest] = []
    for grant in stored.computes:
        member = draft.observed.members.get(grant.name)
        has_ended = member is not None and not member.running
        if member is not None and member.lost and stored.term > 0:
            # It may still be a writer. A new process with its name would be mistaken for proof that the old one has ended.
            draft.wait(f"{grant.name}: {_why_lost(member)}; another compute takes its place")
            continue
        if (member is None or not member.instance) and has_wrong_addresses(draft, log):
            draft.wait(f"{grant.name}: waits until the safekeepers' new addresses are stored")
            continue
        if has_ended and grant.name == stored.primary and is_returning(draft):
            # It may still have its grant, and would write without a change of the writer.
            draft.wait(f"{grant.name}: restarts after a look at the stream")
            continue
        if has_ended and _is_failover_better(draft, log, grant.name):
            draft.wait(f"{grant.name}: restarts after another compute has taken over as the primary")
            continue
        if has_ended and grant.name == stored.primary and holds_up_restart(draft, log):
            draft.wait(f"{grant.name}: restart waits for a majority of the safekeepers")
            continue
        manifest = confined(draft, render(grant, preloads))
        draft.has_other_pods |= member is not None and has_only_other_pod(member, marked(draft, manifest))
        if waits_for_window(draft, marked(draft, manifest)):
            draft.postponed.add(grant.name)
            manifest = confined(draft, render(grant, preloads))
        outdated += keep_member(draft, manifest)
    return outdated


def _stored_requests(draft: Draft) -> tuple[int, int] | None:
    """Returns `Manifest.requests`."""
    size = draft.stored.compute_size
    if size is None:
        return None
    return millicores(size.cpu.quantity) if size.cpu else 0, parse_size(size.memory.quantity) if size.memory else 0


def _preloads(draft: Draft, render: Callable[[ComputeGrant, bool], Manifest]) -> bool:
    """Whether the computes get the libraries of declared extensions.

    Computes that run without them, as earlier releases started them, are not restarted for that alone unless an entry needs it.
    Once one compute has the libraries, all get them.
    """
    extensions = supplied(draft).keys()
    if not extensions or extensions - ALWAYS_PRELOADED or needs_libraries(draft):
        return True
    members = draft.observed.members
    started = [(grant, members[grant.name].revision) for grant in draft.stored.computes if grant.name in members]

    def any_runs(preloads: bool) -> bool:
        # Kubernetes appends to the revision of a pod whose image or resources are not as declared.
        return any(revision.startswith(render(grant, preloads).revision) for grant, revision in started)

    return any_runs(preloads=True) or not any_runs(preloads=False)


def confined(draft: Draft, manifest: Manifest) -> Manifest:
    """The manifest; for a member of a branch with a certificate that is good for that branch only."""
    host = draft.observed.host
    return manifest if host is None else replace(manifest, branch=host.declared.branch)


def _is_failover_better(draft: Draft, log: Log, name: str) -> bool:
    """Whether an ended writer stays down for now: restarted, it would take its term again, but promoting a replica is faster."""
    failover = draft.stored.failover
    if failover is not None:
        return failover.phase is FailoverPhase.FENCE and name in failover.predecessors and name != failover.target
    if name != draft.stored.primary:
        return False
    # On a busy machine the answers of a replica or of safekeepers miss an observation, and arrive for a later one.
    has_just_ended = 0 < draft.observed.members[name].ended_ms < draft.spec.failover.detection
    if has_just_ended and has_recent_candidate(draft, excluded={name}):
        return True
    return log.majority_answers() and bool(candidates(draft, excluded={name}))


def keep_member(draft: Draft, manifest: Manifest) -> list[Manifest]:
    """Starts the member or updates its files. Returns `[manifest]` if a running member needs a restart, otherwise `[]`."""
    member, manifest = draft.observed.members.get(manifest.name), zoned(draft, marked(draft, manifest))
    if member is not None and member.start_problem:
        draft.wait(f"{manifest.name}: {member.start_problem}")
    is_trial = tries_room(draft, manifest.name)
    if member is None or not member.instance:
        draft.ensure(manifest, is_trial=is_trial)
        return []
    if member.revision != manifest.revision and _does_not_come_up(member) and not _keeps_former_pod(member, manifest):
        draft.ensure(manifest)
        return []
    if (smaller := _in_place_of_waiting_pod(draft, member, manifest)) is not None:
        draft.do(EnsureMember(smaller, member.instance, replaces_waiting_pod=True))
        return []
    if not member.running:
        # Only a safekeeper that has not joined yet gets here without a disk, and the platform cannot restart it without one.
        lacks_disk = member.role is Role.SAFEKEEPER and member.sighted and not member.disk
        if not has_files(member, manifest) or lacks_disk or _is_due_to_start(member):
            draft.ensure(manifest, is_trial=is_trial)
        elif member.quick_ends:
            draft.wait(f"{manifest.name}: {_early_end(member)}")
        return []
    if _keeps_former_pod(member, manifest) and not has_files(member, manifest):
        # It may run like this for months, and needs its certificates meanwhile.
        draft.do(EnsureMember(manifest, member.instance, keeps_pod=True))
    if member.revision != manifest.revision and manifest.name not in draft.postponed:
        return [manifest]
    if not has_files(member, manifest):
        draft.unwritten.add(manifest.name)
        draft.do(EnsureMember(manifest, member.instance, keeps_pod=manifest.name in draft.postponed))
    elif manifest.role is Role.COMPUTE and _has_old_access_rules(draft, manifest):
        draft.unwritten.add(manifest.name)
    return []


def _in_place_of_waiting_pod(draft: Draft, member: ObservedMember, manifest: Manifest) -> Manifest | None:
    """The manifest for a pod that asks less of a node, if the member's has waited long enough for one."""
    is_oversized = member.oversized_ms >= (OVERSIZED_MS_MAX if _is_served(draft) else OVERSIZED_WRITER_MS_MAX)
    if not (is_oversized or member.lacks_node_disk or member.gives_way):
        return None
    return replace(
        manifest,
        requests=manifest.requests if member.oversized_ms and not is_oversized else None,
        more_disk_bytes=0 if member.lacks_node_disk else manifest.more_disk_bytes,
    )


def _is_served(draft: Draft) -> bool:
    """Unlike `has_primary`, this outlasts a missed answer."""
    return draft.stored.failover is None and draft.stored.holds("Available")


def _keeps_former_pod(member: ObservedMember, manifest: Manifest) -> bool:
    """Whether a restart would only try again the pod that no node has taken."""
    return bool(member.former_pod) and has_only_other_pod(member, manifest)


def _early_end(member: ObservedMember) -> str:
    """Describes a member that has ended soon after its start. SIGKILL comes from outside, and is no crash."""
    # Kubernetes reports a signal as a shell does: 128 and its number.
    is_killed = member.exit.startswith(("killed by SIGKILL", "exit status 137"))
    again = f" {member.quick_ends} times in a row" if member.quick_ends > 1 else ""
    return f"killed{again}, restarting" if is_killed else f"crashed at startup{again} ({member.exit}), restarting"


def _has_old_access_rules(draft: Draft, manifest: Manifest) -> bool:
    report = draft.compute(manifest.name)
    wanted = sha256(manifest.files["pg_hba.conf"].encode()).hexdigest()
    return report is not None and report.hba_sha256 not in (None, wanted)


def _does_not_come_up(member: ObservedMember) -> bool:
    """Whether the platform keeps failing to start the member: its image is missing, say, or it has too little memory.

    A corrected manifest then applies out of turn: the member serves nothing, and the members it would wait for may be failing,
    too.
    """
    has_not_begun = member.running and bool(member.start_problem)
    ends_at_once = not member.running and member.quick_ends > 0
    # An ended compute is started by the plan anyway, with the current manifest.
    return has_not_begun or (ends_at_once and member.role is not Role.COMPUTE)


def _is_due_to_start(member: ObservedMember) -> bool:
    """Whether an ended compute is due to start again; each quick crash doubles the pause. False for the other roles, which the
    platform restarts (`EnsureMember.keeps_running`).
    """
    pause_ms = min(RESTART_PAUSE_MS * (1 << min(member.quick_ends, 16)), RESTART_PAUSE_MS_MAX)
    return member.role is Role.COMPUTE and (member.quick_ends == 0 or member.ended_ms >= pause_ms)


def _restart_one(draft: Draft, log: Log, outdated: list[Manifest]) -> None:
    """Restarts the first outdated member if nothing is in the way, and says what the others wait for."""
    # A database that no client has seen yet has nothing to lose by a restart.
    unhealthy = "" if draft.kind is Kind.SUCCESSOR or draft.is_unprepared else first_unhealthy(draft, log)
    primary = draft.stored.primary
    if unhealthy == primary and (is_lost(draft, primary) or silent_ms(draft, primary) >= draft.spec.failover.detection):
        # Such a replica cannot take over before its restart, and the failover may have no other target.
        unhealthy = next((it.name for it in outdated if _is_other_writer(draft, it)), primary)
    first, *others = _in_order(draft, outdated, unhealthy)
    for manifest in others:
        draft.wait(f"{manifest.name}: restart waits for {first.name}")
    obstacle = (unhealthy if unhealthy != first.name else "") or _obstacle(draft, log, first, outdated)
    if obstacle:
        draft.wait(f"{first.name}: restart waits for {obstacle}{_trial_advice(draft, obstacle)}")
        return
    if first.name == primary and len(draft.stored.computes) == 1 and needs_other_room(draft):
        trial = next_compute(draft)
        draft.grant(computes=(*draft.stored.computes, trial))
        draft.event("ComputeAdded", f"{trial.name} tries the changed pod while {primary} serves")
        return
    # Nothing has tried the new settings on a spare. If the last target failed, the same switchover could be repeated for ever.
    has_target_failed = any(last.cause is FailoverCause.TARGET_UNREACHABLE for last in draft.stored.failovers[:1])
    targets = [
        it for it in successors(draft) if not it.is_spare or not (has_target_failed or it.name in draft.outdated)
    ]
    if first.name == draft.stored.primary and targets:
        if would_return(draft, targets[0].name):
            draft.wait(f"{first.name}: restart waits for a replica on a node that is not cordoned")
        elif targets[0].is_spare and any((lag or 0) > SWITCHOVER_LAG_MAX_BYTES for lag in page_server_lags(draft)):
            draft.wait(f"{first.name}: restart waits until the page servers have caught up for a spare")
        elif pause_poolers(draft):
            record(draft, log, targets[0], FailoverCause.SWITCHOVER)
        return
    if first.name != draft.stored.primary:
        if _is_other_writer(draft, first) or drain_for_restart(draft, first.name):
            draft.ensure(first)
    elif pause_for_restart(draft, first):
        draft.ensure(first)
        draft.note(restarted_term=draft.stored.term)


def _trial_advice(draft: Draft, awaited: str) -> str:
    """What a person can do if `awaited` tries the only compute's next pod, and has no node; otherwise empty."""
    member, primary = draft.observed.members.get(awaited), draft.stored.primary
    is_trial = (is_trying_room(draft) or needs_trial(draft)) and grant_of(draft, awaited) is not None
    if not is_trial or (member is not None and member.machine):
        return ""
    return (
        f", which tries the changed pod and has no node yet. {primary} serves meanwhile: make room, take the change back, "
        f"or delete the pod {primary} if the new one fits in its place"
    )


def _note_restarted(draft: Draft) -> None:
    """Forgets a planned restart once the primary serves as declared, so that a later loss of its grant counts as a failure."""
    name = draft.stored.primary
    member = draft.observed.members.get(name)
    is_current = member is not None and member.running and not member.leaving and name not in draft.outdated
    if draft.stored.restarted_term and is_current and is_primary(draft.compute(name), draft.stored.term):
        draft.note(restarted_term=0)


def _in_order(draft: Draft, outdated: list[Manifest], unhealthy: str) -> list[Manifest]:
    """The order of restarts: safekeepers, page servers, replicas and spares, primary.

    An unhealthy member goes first, because the others wait for it and the new manifest may fix it. The exception is a primary
    that has a replica or a spare: failure detection decides whether that one is replaced.
    """
    primary = draft.stored.primary
    is_helped = unhealthy != primary or not replicas_and_spares(draft, excluded={primary})
    return sorted(
        outdated, key=lambda manifest: (manifest.name != unhealthy or not is_helped, manifest.name == primary)
    )


def _obstacle(draft: Draft, log: Log, first: Manifest, outdated: list[Manifest]) -> str:
    """What the restart of `first` waits for even though all members are healthy; empty if nothing."""
    if first.role is Role.SAFEKEEPER and not _is_quorum_without(draft, log, first.name):
        return "the other safekeepers, since too few of them work without it"
    if first.role is Role.PAGE_SERVER and not may_restart(draft, first):
        return "object storage"
    if first.role is Role.COMPUTE:
        if (why := open_check(draft)) and has_postgres_to_lose(draft, first.name):
            return why
        surplus = draft.stored.surplus
        if surplus and first.name in (*surplus, draft.stored.primary) and has_primary(draft):
            # Its restart would cut off the sessions, and a switchover could promote it with the former settings.
            return f"the removal of {surplus[0]}"
        # A restarted replica begins at the last checkpoint. Until one has caught up, another restart could leave clients without
        # a replica to read from, or without a compute that can take over writes.
        waiting = {manifest.name for manifest in outdated}
        restarted = replicas(draft, excluded={*waiting, draft.stored.primary})
        if restarted and _is_behind(draft, log, restarted[0].name):
            return f"{restarted[0].name} to catch up"
    return awaited_for_unlogged_rows(draft) if first.name == draft.stored.primary else ""


def first_unhealthy(draft: Draft, log: Log) -> str:
    """The name of the first unhealthy member, which holds up restarts of the others; empty if all are healthy."""
    stored = draft.stored
    for grant in stored.safekeepers:
        if grant.disk not in log.acceptors:
            return grant.name
    for shard in () if stored.is_storage_asleep else stored.shards:
        name = page_server(draft.name, shard.shard)
        report = draft.page_server(name).now
        if report is None or report.lag_bytes > PAGE_SERVER_LAG_MAX_BYTES:
            return name
    # The primary is checked last: otherwise one lost answer from it would hide a replica that is not back yet.
    for grant in sorted(stored.computes, key=lambda grant: grant.name == stored.primary):
        report = draft.compute(grant.name)
        waits = grant.name in stored.spares and is_spare(draft, grant.name)
        if not (waits or is_replica(report) or is_primary(report, stored.term)):
            return grant.name
    return ""


def _is_behind(draft: Draft, log: Log, name: str) -> bool:
    report = draft.compute(name)
    return report is not None and log.commit_lsn - report.replay_lsn > SWITCHOVER_LAG_MAX_BYTES


def _is_quorum_without(draft: Draft, log: Log, name: str) -> bool:
    others = {disk for disk, acceptor in log.acceptors.items() if acceptor.name != name}
    return log.configuration is not None and is_majority(log.configuration, others)


def _remove_computes(draft: Draft) -> None:
    """Removes the computes that the status does not list, once there is a primary or a seal, and no change of the writer."""
    stored = draft.stored
    granted = {grant.name for grant in stored.computes}
    if (stored.primary or stored.sealed_by) and not held_by(draft, Work.RESTART_MEMBER):
        for name, member in sorted(draft.observed.members.items()):
            if member.role is Role.COMPUTE and name not in granted:
                draft.do(RemoveMember(name, volume=True))


def scale_computes(draft: Draft, _log: Log) -> None:
    """Adds a compute to the status or drops one, to replace lost ones and reach the declared numbers of replicas and spares.

    Never drops the primary. A compute that is of the wrong kind after a failover is dropped, and one of the other kind is added.
    """
    stored = draft.stored
    # Bootstrap does not hold up an adopted lakebase without a primary: all its computes may be lost, so it needs a new one.
    is_ready = stored.bootstrap.declared and draft.has_clients
    if not is_ready and (stored.primary != "" or stored.term == 0):
        return
    # With a replica, the restart that ends a seal would be taken for a failure of the primary. Replicas would also slow a wake.
    declared = draft.spec.compute
    if not draft.has_clients or stored.is_waking:
        declared = declared.model_copy(update={"replicas": 0, "spares": 0})
    elif needs_trial(draft) or is_trying_room(draft):
        declared = declared.model_copy(update={"replicas": 1})
    if follow_drains(draft, declared.replicas):
        return
    others = [grant for grant in stored.computes if grant.name != stored.primary]
    spares = [it for it in others if it.is_spare]
    followers = [it for it in others if not it.is_spare and it.name not in stored.surplus]
    lost = [(grant, why) for grant in others if (why := _lost(draft, grant.name))]
    if lost:
        grant, why = lost[0]
        draft.grant(computes=tuple(other for other in stored.computes if other != grant))
        draft.event("ComputeLost", f"{grant.name}: {why}", warning=True)
    elif len(stored.computes) < declared.count:
        grant = next_compute(draft, as_spare=len(followers) >= declared.replicas and len(spares) < declared.spares)
        draft.grant(computes=(*stored.computes, grant))
        draft.event("ComputeAdded", f"{grant.name} becomes a {'spare' if grant.is_spare else 'replica'}")
    elif has_primary(draft):
        # A spare that has had a term keeps the errors of that term, and a full disk that its next start would have to clear.
        used = [it for it in spares if (report := draft.compute(it.name)) and report.term]
        if used:
            _drop(draft, used, "has been a primary: a new compute takes its place")
        elif len(spares) > declared.spares:
            _drop(draft, spares, "is one more than declared")
        elif len(followers) > declared.replicas:
            _drop(draft, followers, "is one more than declared")


def _drop(draft: Draft, among: list[ComputeGrant], why: str) -> None:
    """Drops a silent compute, else one that serves no queries yet, else the primary that a spare has replaced, else the last."""
    stored = draft.stored
    silent = [grant for grant in among if draft.compute(grant.name) is None]
    starting = [grant for grant in among if not is_replica(draft.compute(grant.name))]
    last = [it.source.primary for it in stored.failovers[:1] if len(stored.spares) < draft.spec.compute.spares]
    leaving = (silent or starting or [grant for grant in among if grant.name in last] or among)[-1]
    drop_or_drain(draft, leaving, why)


def _lost(draft: Draft, name: str) -> str:
    """Why a replica or a spare is lost; empty if it may come back. Silence counts only while the primary answers, because
    otherwise the operator itself may be cut off.
    """
    if is_lost(draft, name):
        return _why_lost(draft.observed.members[name])
    # A waking lakebase has no primary to compare with, and no other compute.
    is_in_touch = draft.stored.is_waking or draft.compute(draft.stored.primary) is not None
    is_silent = silent_ms(draft, name) >= REPLICA_SILENT_MS_MAX and is_in_touch
    return "its agent does not answer" if is_silent else ""


def _why_lost(member: ObservedMember) -> str:
    return member.exit or "its machine does not answer"
