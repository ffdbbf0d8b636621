"""Rebuilds a lost or outdated status from the safekeepers, object storage and the members.

The safekeepers outrank the status: a restored or emptied status takes terms, members and generations from them before anything is
granted. An existing lakebase is adopted, never initialised again.
"""

from lakebase_operator.api.status import (
    Bootstrap,
    ComputeGrant,
    Configuration,
    Grants,
    Identity,
    RestorePhase,
    SafekeeperGrant,
    ShardGrant,
)
from lakebase_operator.naming import authority, compute, page_server, safekeeper
from lakebase_operator.plan.branch.lost_page_servers import next_map_version
from lakebase_operator.plan.cluster.branch_list import newest_main
from lakebase_operator.plan.cluster.membership import ordinal_of
from lakebase_operator.plan.cluster.spreading import demanded
from lakebase_operator.plan.core.computes import UNKNOWN_PREDECESSOR, next_compute
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import NOBODY, Log, all_members, registered_generations
from lakebase_operator.plan.model import ObservedMember, StoreAnswer
from lakebase_operator.plan.reports import ComputeReport
from lakebase_operator.resources.compute import SPARE
from lakebase_operator.resources.safekeeper import safekeeper as safekeeper_manifest
from lakebase_operator.resources.site import Role


def find_identity(draft: Draft) -> None:
    """Finds out which lakebase this is, when the status has no identity. Begins a new one only if no old one can exist."""
    observed = draft.observed
    logs = [log.identity for last in observed.safekeepers.values() if last.now for log in last.now.logs]
    hint = observed.identity_hint
    if hint:
        logs = [identity for identity in logs if identity.cluster == hint]
    found = {(identity.cluster, identity.branch) for identity in logs}
    main = observed.description.identity if observed.description is not None else None
    if main is not None and main in logs:
        _begin(draft, main, adopted=True)
        return
    if len(found) > 1 and hint and observed.store is StoreAnswer.UNKNOWN:
        draft.wait("bootstrap: waits for object storage to say which WAL on the safekeepers is the current one")
        return
    if len(found) > 1:
        names = ", ".join(sorted(f"{cluster}/{branch}" for cluster, branch in found))
        draft.wait(f"bootstrap: the safekeepers have several logs ({names}); remove what does not belong here")
        return
    if found:
        _begin(draft, logs[0], adopted=True)
        return
    if observed.store is StoreAnswer.FOUND and observed.description is not None:
        if observed.description.may_be_written:
            # The log counts as created: the safekeepers will report it, and a new one would lose the commits.
            _begin(draft, observed.description.identity, adopted=True, log_created=True)
        elif _old_safekeepers_are_empty(draft, hint):
            # The earlier lakebase was deleted after its import, before its log was created.
            _begin(draft, observed.description.identity, adopted=True)
        return
    if hint and observed.store is StoreAnswer.UNKNOWN:
        draft.wait("bootstrap: waits for object storage, to see whether this lakebase exists already")
        return
    if _old_safekeepers_are_empty(draft, hint):
        cluster, branch = observed.fresh_ids[:2]
        _begin(draft, Identity(cluster=hint or cluster, branch=branch), adopted=False)


def adopt_main(draft: Draft, _log: Log) -> None:
    """Gives up a status whose state is not main any more, as after a restore of the status from a backup.

    The other recipes then rebuild the status of the main state, as they do for one that was lost.
    """
    stored, description = draft.stored, draft.whole.description
    if not stored.bootstrap.log_created:
        return
    version, main = newest_main(draft)
    if not version and description is not None and description.identity.cluster == draft.identity.cluster:
        version, main = stored.branch_list_version, description.identity.branch
    elif version <= stored.branch_list_version:
        return
    restore = stored.restore
    is_expected = restore is not None and restore.phase is RestorePhase.COMMIT and restore.branch == main
    if main == draft.identity.branch or is_expected:
        return
    adopted = Grants(
        identity=Identity(cluster=draft.identity.cluster, branch=main),
        bootstrap=Bootstrap(log_created=True),
        safekeepers=stored.safekeepers,
        computes=computes_of(draft, main),
    )
    draft.grant_state(adopted)
    draft.grant(
        branch_list_version=version,
        restore=None,
        removing=tuple(branch for branch in stored.removing if branch != main),
        kept=tuple(state for state in stored.kept if state.branch != main),
        last_request=request_to_skip(draft),
    )
    text = f"object storage has {main} as the main branch; the status said {draft.identity.branch}"
    draft.event("MainFromObjectStorage", text, warning=True)


def _old_safekeepers_are_empty(draft: Draft, hint: str) -> bool:
    """Whether every safekeeper that has a disk has answered (the caller found no log). Starts stopped ones, to ask them."""
    silent: list[str] = []
    for name, member in sorted(draft.observed.members.items()):
        if member.role is not Role.SAFEKEEPER or not member.disk or draft.safekeeper(name) is not None:
            continue
        silent.append(name)
        if hint and not member.running:
            grant = SafekeeperGrant(name=name, member=int(member.labels.get("member", "0")) or ordinal_of(name) + 1)
            identity = Identity(cluster=hint, branch=member.labels.get("branch", NOBODY))
            draft.ensure(
                safekeeper_manifest(draft.name, identity, grant, draft.site, draft.spec.object_storage.kms_key)
            )
    if silent and not hint and not any(draft.observed.members[name].running for name in silent):
        # Without the old authority there is no certificate to start these safekeepers with, so they cannot be asked.
        draft.wait(
            f"bootstrap: {', '.join(silent)} have disks of an earlier lakebase, and its authority is gone: "
            f"bring that back (on Kubernetes Secret {authority(draft.name)}), or remove the disks and the log on them"
        )
    elif silent:
        draft.wait(f"bootstrap: waits for {', '.join(silent)} to say whose WAL it has")
    return not silent


def _begin(draft: Draft, identity: Identity, *, adopted: bool, log_created: bool = False) -> None:
    """Grants the identity and the first members. For an adopted lakebase, later plans correct the members from the log."""
    wanted, made_from = draft.spec.bootstrap, draft.observed.made_from
    asks_for_data = (wanted.restore or wanted.import_) and draft.spec.standby is None
    if adopted and asks_for_data and made_from not in ("", wanted.source):
        draft.wait(
            f"bootstrap: an earlier lakebase {draft.name} ({made_from}) has left its data: choose another name, or write "
            f"its spec.bootstrap to use that data. To discard it, delete this lakebase, its volumes and Secret "
            f"{authority(draft.name)}"
        )
        return
    ids = iter(draft.observed.fresh_ids[2:])
    known = _observed_computes(draft, identity.branch) if adopted else ()
    # A lost status must not close a restored lakebase to its clients. Without computes it has none, and starts sealed, since only
    # the database knows whether it was prepared.
    is_from_backup = draft.spec.bootstrap.restore is not None and not known
    new = _new_computes(draft, list(ids))
    draft.grant(
        identity=identity,
        safekeepers=_observed_safekeepers(draft) if adopted else _new_safekeepers(draft),
        spreads=not adopted,
        # Replicas would have to restart with the sealed primary, so they are added afterwards.
        computes=known or (new[:1] if is_from_backup else new),
        bootstrap=Bootstrap(log_created=log_created, is_from_backup=is_from_backup),
        last_request=request_to_skip(draft) if adopted else "",
    )
    if adopted:
        draft.event("Adopted", f"lakebase {identity.cluster} exists: it is taken over as it is", warning=True)
    else:
        draft.event("Created", f"lakebase {identity.cluster}, branch {identity.branch}")


def adopt(draft: Draft, log: Log) -> None:
    """Updates the status where the safekeepers are ahead of it. Membership comes first, since it says whose reports count."""
    if _adopt_membership(draft, log) or _adopt_term(draft, log):
        return
    stored = draft.stored
    if stored.membership is not None and log.term > 0 and not stored.bootstrap.log_created:
        draft.grant(bootstrap=stored.bootstrap.but(log_created=True))
        return
    major = max((acceptor.log.postgres_major for acceptor in log.acceptors.values()), default=stored.postgres_major)
    if major != stored.postgres_major:
        # A new log is seen here before its shards are granted, and so before a compute starts.
        draft.grant(postgres_major=major)
        return
    _adopt_shards(draft, log)


def _adopt_membership(draft: Draft, log: Log) -> bool:
    stored, newest = draft.stored, log.configuration
    known = stored.membership.generation if stored.membership else 0
    if newest is None or newest.generation <= known:
        return False
    draft.grant(
        membership=newest,
        safekeepers=_safekeepers_of(draft, newest),
        # A log that never had a writer may still be missing on some of its first members; `bootstrap.py` creates it there.
        bootstrap=stored.bootstrap.but(log_created=log.term > 0),
    )
    draft.event("MembershipFromSafekeepers", f"the safekeepers have generation {newest.generation}, the status {known}")
    return True


def _safekeepers_of(draft: Draft, configuration: Configuration) -> tuple[SafekeeperGrant, ...]:
    by_member = {grant.member: grant for grant in draft.stored.safekeepers}
    names = {
        int(member.labels["member"]): member.name
        for member in _observed_members(draft, Role.SAFEKEEPER)
        if "member" in member.labels
    }
    lakebase = draft.observed.host.name if draft.observed.host is not None else draft.name
    grants: list[SafekeeperGrant] = []
    for member in all_members(configuration):
        known = by_member.get(member.member)
        name = names.get(member.member, safekeeper(lakebase, member.member - 1))
        grant = known or SafekeeperGrant(name=name, member=member.member)
        grants.append(grant.but(disk=member.disk))
    return tuple(grants)


def _adopt_term(draft: Draft, log: Log) -> bool:
    stored = draft.stored
    if log.term <= stored.term:
        return False
    writers = {acceptor.log.writer for acceptor in log.acceptors.values() if acceptor.log.term == log.term}
    writer = sorted(writers)[0]
    known = {grant.writer: grant for grant in (*_observed_computes(draft, draft.identity.branch), *stored.computes)}
    grant = known.get(writer)
    computes = stored.computes
    if grant is not None and grant.name not in {other.name for other in computes}:
        computes = (*computes, grant)
    primary = grant.name if grant else ""
    # The writers before the adopted one are unknown, and so is whether their leases have expired.
    unproven = (UNKNOWN_PREDECESSOR,)
    draft.grant(
        term=log.term,
        primary=primary,
        failover=None,
        computes=computes,
        unproven=unproven,
        lacks_restores=not draft.borrows,
        last_request=request_to_skip(draft),
    )
    who = grant.name if grant else f"writer {writer}, which is none of the computes"
    draft.event(
        "TermFromSafekeepers",
        f"the safekeepers are at term {log.term}, given to {who}; the status said {stored.term}",
        warning=True,
    )
    return True


def request_to_skip(draft: Draft) -> str:
    """The request to mark as handled. It may have been carried out before the status was lost, and must not be repeated."""
    return draft.observed.request.id if draft.observed.request else draft.stored.last_request


def _adopt_shards(draft: Draft, log: Log) -> None:
    """Raises shard generations and the shard map's version where safekeepers or agents know higher ones than the status."""
    stored = draft.stored
    generations = registered_generations(log)
    shards: list[ShardGrant] = []
    for grant in stored.owned_shards:
        registered = generations.get(grant.shard, 0)
        if registered <= grant.generation:
            shards.append(grant)
            continue
        generation, disk = owner_of(draft, grant.shard, registered)
        shards.append(grant.but(generation=generation, disk=disk))
        draft.event(
            "ShardFromSafekeepers",
            f"shard {grant.shard} has generation {registered}; the status said {grant.generation}",
        )
    if tuple(shards) != stored.owned_shards:
        owned = stored.with_owners(shards)
        draft.grant(shards=owned.shards, resharding=owned.resharding, shard_map_version=next_map_version(draft))
    elif stored.shards and any(_has_other_map(draft, last.now) for last in draft.observed.computes.values()):
        draft.grant(shard_map_version=next_map_version(draft))


def _has_other_map(draft: Draft, report: ComputeReport | None) -> bool:
    """Whether an agent would refuse the status' map: it has a higher version, or other shards under the same version."""
    stored = draft.stored
    if report is None or report.shard_map_version < stored.shard_map_version:
        return False
    is_same = not report.shards or set(report.shards) == {grant.shard for grant in stored.shards}
    return report.shard_map_version > stored.shard_map_version or not is_same


def owner_of(draft: Draft, shard: int, generation: int) -> tuple[int, str]:
    """The generation to grant for a shard that the safekeepers know at `generation`, and the disk of its owner.

    This lakebase's page server keeps the generation if it runs with it. Any other owner is replaced by the next generation.
    """
    name = page_server(draft.name, shard)
    member = draft.observed.members.get(name)
    report = draft.page_server(name).report
    # The labels are checked, too, because the last report may be older than the member's disk.
    has_generation = member is not None and bool(member.disk) and member.labels.get("generation") == str(generation)
    if generation > 0 and member and has_generation and report and report.generation == generation:
        return generation, member.disk
    return generation + 1, ""


def _observed_members(draft: Draft, role: Role) -> list[ObservedMember]:
    members = [member for member in draft.whole.members.values() if member.role is role]
    return sorted(members, key=lambda member: ordinal_of(member.name))


def computes_of(draft: Draft, branch: str) -> tuple[ComputeGrant, ...]:
    """The computes that were started for a branch, or a new one if there are none."""
    return _observed_computes(draft, branch) or (next_compute(draft),)


def _observed_computes(draft: Draft, branch: str) -> tuple[ComputeGrant, ...]:
    computes = _observed_members(draft, Role.COMPUTE)
    members = [it for it in computes if it.labels.get("writer") and it.labels.get("branch", branch) == branch]
    return tuple(ComputeGrant(name=it.name, writer=it.labels["writer"], is_spare=SPARE in it.labels) for it in members)


def _observed_safekeepers(draft: Draft) -> tuple[SafekeeperGrant, ...]:
    grants = [
        SafekeeperGrant(name=member.name, member=int(member.labels["member"]))
        for member in _observed_members(draft, Role.SAFEKEEPER)
        if member.labels.get("member")
    ]
    return tuple(grants) or _new_safekeepers(draft)


def _new_safekeepers(draft: Draft) -> tuple[SafekeeperGrant, ...]:
    count = draft.spec.safekeepers.count
    apart = demanded(draft.spec, count)
    return tuple(SafekeeperGrant(name=safekeeper(draft.name, n), member=n + 1, apart=apart) for n in range(count))


def _new_computes(draft: Draft, ids: list[str]) -> tuple[ComputeGrant, ...]:
    """The first primary and its replicas. Spares are added after the bootstrap, whose term they would take by answering first."""
    writers, is_spare = ids[: 1 + draft.spec.compute.replicas], draft.spec.compute.has_only_spares
    return tuple(
        ComputeGrant(name=compute(draft.name, n), writer=it, is_spare=is_spare) for n, it in enumerate(writers)
    )
