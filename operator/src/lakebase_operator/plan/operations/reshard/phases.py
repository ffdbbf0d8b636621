"""Changes the number of page servers while clients work: new shards (*heirs*) take the place of others (their *parents*).

    begin ──> fill ──> switch ──> drain ──> retire
      │        └─────> giveUp ────────────────^
      └─> the step is refused, so the grant is dropped

This module sends the steps. Each is a compare-and-swap on the shard map in object storage, so a repeated or late step is
harmless. `shard_maps.py` moves the status on when a step is stored; `rollout.py` starts the heirs; `autoscaling.py` chooses heirs
by load.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import cast

from lakebase_operator.api.status import (
    ClusterStatus,
    ReshardCause,
    ReshardPhase,
    ReshardRecord,
    ReshardState,
    ShardGrant,
)
from lakebase_operator.naming import page_server, shard_of
from lakebase_operator.plan.branch.lost_page_servers import (
    ATTACH_MS_MAX,
    PAGE_SERVER_SILENT_MS_MAX,
    first_generation,
    next_map_version,
)
from lakebase_operator.plan.branch.shard_maps import (
    is_retired,
    is_split_by_size,
    newest_map,
    next_free_shard,
    record_end,
    wanted_count,
)
from lakebase_operator.plan.cluster.branch_list import metadata_server
from lakebase_operator.plan.cluster.branch_point import even_shards
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft, Kind
from lakebase_operator.plan.core.progress import last_progress_ms
from lakebase_operator.plan.core.quorum import Log, registered_generations
from lakebase_operator.plan.model import RemoveMember
from lakebase_operator.plan.operations.reshard.autoscaling import Proposal, note_divided, propose, propose_by_size
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap, ForgetShard, MapStep
from lakebase_operator.plan.reports import CallProblem, PageServerReport, ShardRange, Standing
from lakebase_operator.resources.site import Role

START_MS_MAX = ATTACH_MS_MAX
"""The limit on a standstill while an heir has never answered: it finds no node, say, or keeps crashing."""
FILL_MS_MAX = 7_200_000
"""The limit once all heirs have started. Fetching layers is progress, but taking in WAL is not: an heir may never catch up."""
RETRY_MS = 600_000
"""The pause after a change has failed, so that the next attempt does not load the parents at once. A new manifest ends it."""
READERS_MS_MAX = 21_600_000
"""How long a parent stays for readers other than computes: six hours, for an export that began before the switch."""
HEIR_LAG_BYTES = 1 << 20
"""An heir has caught up when it is this close to its parents. The first reads after the switch wait for the rest: 20 ms."""
HEIR_LAG_BYTES_MAX = 16 << 20
HEIR_PATIENCE_MS = 10_000
"""After this long HEIR_LAG_BYTES_MAX is close enough: under a bulk load, many heirs are never all that close at one moment."""


def note_declared_shards(draft: Draft) -> None:
    """Records `spec.pageServers.shards`, to tell a new wish from a difference that an older operator has ignored.

    An older operator ran the shards that it found, whatever the manifest said. An upgrade alone must not change them.
    So a status that an older operator wrote keeps its default of one shard. A lost status counts as new, which merges nothing.
    """
    stored, declared = draft.stored, draft.spec.page_servers.shards or 1
    if draft.kind is Kind.MAIN and (stored.splits_by_size or not (stored.shards or stored.declared_shards)):
        draft.note(splits_by_size=True, declared_shards=draft.spec.page_servers.shards or 0)
    elif not stored.declared_shards and stored.shards and _was_declared_before(draft):
        if declared != len(stored.shards):
            draft.note(declared_shards=declared, ignores_declared_shards=True)
    elif declared != stored.declared_shards:
        draft.note(declared_shards=declared, ignores_declared_shards=False)


def even_ranges(count: int) -> list[tuple[int, int]]:
    """Divides the hash values among `count` shards, as the import does."""
    return [(shard.begin, shard.end) for shard in even_shards(count)]


def _was_declared_before(draft: Draft) -> bool:
    """Whether the operator that wrote the status saw the same `spec.pageServers.shards`. Other fields may have changed since."""
    stored = draft.stored
    if stored.observed_generation == draft.observed.generation or stored.accepted_spec is None:
        return stored.observed_generation == draft.observed.generation
    accepted = cast("Mapping[str, object]", stored.accepted_spec.get("pageServers") or {})
    return accepted.get("shards", 1) == (draft.spec.page_servers.shards or 1)


def reshard(draft: Draft, log: Log) -> None:
    """Begins a change of the shards or takes its next step, and clears away retired shards."""
    stored, newest = draft.stored, newest_map(draft)
    if not stored.shards or (newest is not None and newest.version > stored.stored_map_version):
        return
    _clear_retired(draft, log)
    _announce(draft)
    change = stored.resharding
    if change is None:
        note_divided(draft)
        _consider(draft, log)
        return
    match change.phase:
        case ReshardPhase.BEGIN:
            _begin(draft, change)
        case ReshardPhase.FILL:
            _fill(draft, log, change)
        case ReshardPhase.GIVE_UP:
            _send(draft, MapStep.GIVE_UP, stored.shards)
            _wait(draft, change, "the change is being given up")
        case ReshardPhase.SWITCH:
            _move_computes(draft, change)
        case ReshardPhase.DRAIN:
            _drain(draft, change)
        case ReshardPhase.RETIRE:
            _retire(draft, change)


def failure(draft: Draft) -> ReshardRecord | None:
    """The last change, if it has failed and the manifest has not changed since."""
    last = draft.status.last_resharding
    has_failed = last is not None and last.problem and last.generation == draft.observed.generation
    return last if has_failed else None


# ---- before a change ----


def _consider(draft: Draft, log: Log) -> None:
    """Grants a change if the manifest or the load asks for one, and nothing is in its way."""
    stored, declared, count = draft.stored, draft.spec.page_servers, wanted_count(draft)
    if count != len(stored.shards):
        proposal = Proposal(ReshardCause.DECLARED, tuple(even_ranges(count)), "")
    elif declared.autoscale is not None:
        proposal = propose(draft, declared.autoscale)
    elif is_split_by_size(draft):
        proposal = propose_by_size(draft)
    elif count != (declared.shards or 1):
        text = (
            f"spec.pageServers.shards was {declared.shards or 1} before the operator could change page servers, so there stay "
            f"{count}: write another number, or run `{draft.command('reshard', declared.shards or 1)}`"
        )
        proposal = Proposal(ReshardCause.DECLARED, (), text)
    else:
        proposal = Proposal(ReshardCause.DECLARED, (), "")
    obstacle = _obstacle(draft, log) if proposal.ranges else ""
    if proposal.ranges and not obstacle:
        _grant(draft, proposal)
    elif obstacle and proposal.cause is ReshardCause.DECLARED:
        draft.wait(f"page servers {len(stored.shards)} -> {count}: waits for {obstacle}")
    draft.note(
        shards_note=f"{proposal.why}; the change waits for {obstacle}" if proposal.why and obstacle else proposal.why
    )


def _obstacle(draft: Draft, log: Log) -> str:
    """What a change has to wait for before it may begin; empty if nothing."""
    stored, failed = draft.stored, failure(draft)
    if why := held_by(draft, Work.BEGIN_RESHARD):
        return why
    if failed is not None and 0 <= draft.observed.now_ms - failed.finished_ms < RETRY_MS:
        return f"{RETRY_MS // 60_000} minutes after the last attempt"
    if not log.majority_answers():
        return "a majority of the safekeepers"
    if any(shard >= next_free_shard(stored) for shard in registered_generations(log)):
        return "the list of page servers in object storage, since the operator's own is out of date"
    for grant in stored.shards:
        name, report = page_server(draft.name, grant.shard), _report(draft, grant)
        if report is None:
            return f"{name} to answer"
        if report.standing is None:
            return f"a newer engine on {name}: this one cannot split or merge"
        if report.lost_layers or report.storage_trouble is not None:
            return f"{name}, which has lost data files" if report.lost_layers else "object storage"
    return ""


def _grant(draft: Draft, proposal: Proposal) -> None:
    """Grants an heir for each proposed range that no shard has yet."""
    stored = draft.stored
    present = {(grant.begin, grant.end) for grant in stored.shards}
    generation = first_generation(grant.generation for grant in stored.shards)
    new = [bounds for bounds in proposal.ranges if bounds not in present]
    heirs = tuple(
        ShardGrant(shard=number, begin=begin, end=end, generation=generation)
        for number, (begin, end) in enumerate(new, next_free_shard(stored))
    )
    change = ReshardState(
        phase=ReshardPhase.BEGIN,
        cause=proposal.cause,
        from_shards=len(stored.shards),
        to_shards=len(proposal.ranges),
        joining=heirs,
        generation=draft.observed.generation,
        started_ms=draft.observed.now_ms,
    )
    draft.grant(resharding=change, splits=proposal.splits)
    text = f"from {change.from_shards} to {change.to_shards} page servers: {proposal.why or 'declared'}"
    draft.event("ReshardingStarted", text[:MESSAGE_CHARACTERS])


# ---- before the switch ----


def _begin(draft: Draft, change: ReshardState) -> None:
    """Has the heirs stored as joining, also if they are not wanted any more: the next phase gives them up.

    A step without an answer may be stored at any later time, and heirs that no status knows would block all removal of history.
    """
    answers = [outcome for _, outcome in draft.outcomes(ChangeShardMap)]
    refusals = [answer.message for answer in answers if answer.word in ("bad_step", "not_ready")]
    if refusals and len(refusals) == len(answers):
        draft.grant(resharding=None)
        record_end(draft, _failed(draft, change, refusals[0]), is_done=False)
    elif why := held_by(draft, Work.STORE_SHARD_MAP):
        _wait(draft, change, f"waits for {why}")
    else:
        _send(draft, MapStep.BEGIN, _parents(draft.stored, change.joining), change.joining)
        _wait(draft, change, "the new division of the data is being stored")


def _fill(draft: Draft, log: Log, change: ReshardState) -> None:
    """Switches once all heirs are ready, or gives the change up."""
    stored = draft.stored
    unready = {heir.shard: why for heir in change.joining if (why := _why_not_ready(draft, log, change, heir))}
    # Any earlier report counts: one late answer, or a restart, must not throw a long fill away.
    calls = [draft.observed.page_servers.get(page_server(draft.name, heir.shard)) for heir in change.joining]
    have_started = all(last is not None and (last.report is not None or last.failures <= 1) for last in calls)
    limit_ms = FILL_MS_MAX if have_started else START_MS_MAX
    if not _is_wanted(draft, change):
        draft.grant(resharding=change.but(phase=ReshardPhase.GIVE_UP))
    elif unready and _elapsed_ms(draft, last_progress_ms(draft, change.stored_ms)) >= limit_ms:
        shard, why = min(unready.items())
        problem = f"after {limit_ms // 60_000} minutes {page_server(draft.name, shard)} {why}"
        draft.grant(resharding=_failed(draft, change, problem).but(phase=ReshardPhase.GIVE_UP))
    elif unready:
        shard, why = min(unready.items())
        ready = f"{len(change.joining) - len(unready)} of {len(change.joining)} new ones are ready"
        _wait(draft, change, f"{ready}; {page_server(draft.name, shard)} {why}")
    elif why := held_by(draft, Work.STORE_SHARD_MAP):
        _wait(draft, change, f"the switch waits for {why}")
    else:
        _send(draft, MapStep.SWITCH, (*change.joining, *_parents(stored, change.joining)))
        _wait(draft, change, "the new ones take over")


def _why_not_ready(draft: Draft, log: Log, change: ReshardState, heir: ShardGrant) -> str:
    """What an heir lacks to take over, as the end of a sentence about it; empty if it is ready."""
    report, member = _report(draft, heir), draft.observed.members.get(page_server(draft.name, heir.shard))
    if report is None:
        trouble = (member.start_problem or member.exit) if member is not None else ""
        return f"has not started: {trouble}" if trouble else "has not started"
    if not report.is_ready:
        return "has lost data files" if report.lost_layers else "still downloads data"
    # The parents are the measure, not the log: a split is often wanted because the parents cannot keep up with the log.
    parents = [_report(draft, parent) for parent in _parents(draft.stored, [heir])]
    goal = min((parent.ingested_lsn for parent in parents if parent), default=max(log.commit_lsn, report.commit_lsn))
    is_patient = draft.observed.now_ms - change.stored_ms < HEIR_PATIENCE_MS
    lag_bytes_max = HEIR_LAG_BYTES if is_patient else HEIR_LAG_BYTES_MAX
    return "still catches up" if goal - report.ingested_lsn > lag_bytes_max else ""


def _is_wanted(draft: Draft, change: ReshardState) -> bool:
    """Whether the manifest still permits the number of shards that a change leads to."""
    autoscale = draft.spec.page_servers.autoscale
    if is_split_by_size(draft):
        return change.cause is not ReshardCause.DECLARED or change.to_shards > change.from_shards
    return change.to_shards == (wanted_count(draft) if autoscale is None else autoscale.limited(change.to_shards))


def _failed(draft: Draft, change: ReshardState, problem: str) -> ReshardState:
    return change.but(problem=problem[:MESSAGE_CHARACTERS], generation=draft.observed.generation)


# ---- after the switch ----


def _move_computes(draft: Draft, change: ReshardState) -> None:
    """Grants computes the new map, once every heir admits readers.

    Until then the parents answer the reads of running computes. A cold start waits: a leaving shard gives it no metadata.
    """
    reports = {heir.shard: _report(draft, heir) for heir in change.joining}
    late = [shard for shard, report in reports.items() if report is None or report.standing is not Standing.SERVING]
    if late:
        _wait(draft, change, f"waits for {page_server(draft.name, late[0])} to admit readers")
        return
    draft.grant(
        shards=draft.stored.serving_shards,
        shard_map_version=next_map_version(draft),
        resharding=change.but(phase=ReshardPhase.DRAIN, joining=()),
    )


def _drain(draft: Draft, change: ReshardState) -> None:
    """Keeps the parents while a compute or another reader may need them."""
    needed_by = _needs_parents(draft, change)
    if needed_by:
        _wait(draft, change, f"the old ones stay for {needed_by}")
    else:
        draft.grant(resharding=change.but(phase=ReshardPhase.RETIRE))


def _needs_parents(draft: Draft, change: ReshardState) -> str:
    """Names a reader that may still use the parents; empty if there is none.

    A silent compute has no time limit here. A silent replica is replaced, and a silent primary either is replaced or still works.
    """
    stored = draft.stored
    for grant in stored.computes:
        member, report = draft.observed.members.get(grant.name), draft.compute(grant.name)
        # A compute that does not run gets the new map with its next start.
        may_read = member is not None and member.running and not member.start_problem
        if may_read and (report is None or report.shard_map_version != stored.shard_map_version):
            return f"{grant.name}, which does not use the new page servers yet"
    if _elapsed_ms(draft, change.switched_ms or 0) < READERS_MS_MAX:
        for shard in change.leaving:
            name = page_server(draft.name, shard)
            last = draft.page_server(name)
            if last.now.readers if last.now is not None else _may_run(draft, name):
                return f"the readers of {name}, such as an export"
    return ""


def _retire(draft: Draft, change: ReshardState) -> None:
    """Removes the page servers of the leaving shards, and then has these shards retired."""
    names = [page_server(draft.name, shard) for shard in change.leaving]
    for name in names:
        if name in draft.observed.members:
            draft.do(RemoveMember(name, volume=True))
    if any(_may_run(draft, name) for name in names):
        _wait(draft, change, "those that are not needed any more are being stopped")
    else:
        _send(draft, MapStep.FINISH, draft.stored.shards[:1])
        _wait(draft, change, f"waits for {metadata_server(draft)} to store the end of the change")


def _may_run(draft: Draft, name: str) -> bool:
    """Whether a page server is known to listen, or has been silent only briefly. One on a lost node is not waited for."""
    member, last = draft.observed.members.get(name), draft.observed.page_servers.get(name)
    if member is None or last is None or not member.running or member.start_problem:
        return False
    return last.problem is not CallProblem.REFUSED and last.silent_ms < PAGE_SERVER_SILENT_MS_MAX


# ---- at any time ----


def _clear_retired(draft: Draft, log: Log) -> None:
    """Removes what is left of retired shards, in every round.

    A safekeeper keeps WAL for each shard that it knows. It may have been away, it may have copied another safekeeper's list, or
    an old page server may have registered again.
    """
    stored = draft.stored
    if not stored.next_shard:
        return
    for name, member in sorted(draft.observed.members.items()):
        if member.role is Role.PAGE_SERVER and is_retired(stored, shard_of(name)):
            draft.do(RemoveMember(name, volume=True))
    for acceptor in log.acceptors.values():
        for owner in acceptor.log.shards:
            if is_retired(stored, owner.shard):
                draft.do(ForgetShard(acceptor.name, draft.identity, owner.shard))


def _announce(draft: Draft) -> None:
    """Repeats the last stored step to each page server that has an older map, which would otherwise notice it late or never."""
    stored, change = draft.stored, draft.stored.resharding
    step, heirs, leaving = MapStep.FINISH, (), ()
    if change is not None and change.leaving:
        step, leaving = MapStep.GIVE_UP if change.switched_ms is None else MapStep.SWITCH, change.leaving
    elif change is not None and change.phase is not ReshardPhase.BEGIN:
        step, heirs = MapStep.BEGIN, tuple(map(ShardRange.of, change.joining))
    is_retiring = change is not None and change.phase is ReshardPhase.RETIRE
    for shard in sorted({*(grant.shard for grant in stored.owned_shards), *(() if is_retiring else leaving)}):
        name = page_server(draft.name, shard)
        report = draft.page_server(name).now
        if report is None or report.standing is None:
            continue
        if (report.shard_map.version if report.shard_map else 0) < stored.stored_map_version:
            draft.do(ChangeShardMap(name, stored.stored_map_version - 1, step, heirs))


def _send(draft: Draft, step: MapStep, to: Iterable[ShardGrant], heirs: Sequence[ShardGrant] = ()) -> None:
    """Sends the next step to the page servers of these shards, as far as they answer. The first to arrive stores it."""
    for grant in to:
        if _report(draft, grant) is not None:
            name = page_server(draft.name, grant.shard)
            draft.do(ChangeShardMap(name, draft.stored.stored_map_version, step, tuple(map(ShardRange.of, heirs))))


def _report(draft: Draft, grant: ShardGrant) -> PageServerReport | None:
    """The report of a shard's page server in this observation; None without one from the granted generation."""
    report = draft.page_server(page_server(draft.name, grant.shard)).now
    return report if report is not None and report.generation == grant.generation else None


def _parents(status: ClusterStatus, heirs: Sequence[ShardGrant]) -> list[ShardGrant]:
    return [it for it in status.shards if any(it.begin < heir.end and heir.begin < it.end for heir in heirs)]


def _elapsed_ms(draft: Draft, since_ms: int) -> int:
    """The time since a moment, but at most since the oldest member started: a lakebase that was stopped has lost no time."""
    running_ms = max((member.running_ms for member in draft.observed.members.values()), default=0)
    return min(draft.observed.now_ms - since_ms, running_ms)


def _wait(draft: Draft, change: ReshardState, text: str) -> None:
    draft.wait(f"page servers {change.from_shards} -> {change.to_shards}: {text}"[:MESSAGE_CHARACTERS])
