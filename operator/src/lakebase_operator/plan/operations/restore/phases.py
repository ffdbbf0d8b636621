"""The phases of a restore or an undo (`docs/internals/branches.md`), from its grant to the record of its result.

The state that is to serve, the *successor*, is planned beside the present one until its primary runs (`planner.py`). Up to the
phase `commit` the present state is not touched, so a failure leaves the database as it was. A major upgrade begins in
`upgrade.py`, and then takes the same phases.
"""

from lakebase_operator.api.branch_status import KeptState, Reopening, RestoreKind, RestoreRecord
from lakebase_operator.api.client_status import PauseState
from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.api.status import Grants, RestorePhase, RestoreState, Topic
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.pooler_pause import pause_poolers
from lakebase_operator.plan.branch.preparation import has_jobs
from lakebase_operator.plan.branch.shard_maps import next_free_shard
from lakebase_operator.plan.branch_model import ListedBranch, MakeBranch
from lakebase_operator.plan.cluster.branch_list import is_removed, metadata_server, newest_main
from lakebase_operator.plan.cluster.branch_point import Impossible, even_shards, make
from lakebase_operator.plan.cluster.left_moments import RECORDS_MAX, done
from lakebase_operator.plan.cluster.membership import has_lenders_members
from lakebase_operator.plan.cluster.upgraded_branch import make_upgraded
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import fails_to_start, is_primary
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.max_loss import successor_lacks_limit
from lakebase_operator.plan.core.progress import last_progress_ms
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.seal import has_stream, ships_other_log
from lakebase_operator.plan.operations.restore.kept_slots import forget_reused_slots, slots_to_keep
from lakebase_operator.plan.operations.restore.reopening import await_clients
from lakebase_operator.plan.operations.restore.requests import new_successor, take_up_request
from lakebase_operator.plan.operations.restore.saved_restores import are_saved, as_record, keep_records
from lakebase_operator.plan.operations.restore.step_types import SetMain
from lakebase_operator.plan.operations.restore.upgrade import end_old_log, is_fenced_for_commit, refused_start
from lakebase_operator.plan.reports import ComputeReport, ShardRange

PREPARATION_MS_MAX = 600_000
"""A successor without progress for so long is given up. It needs seconds; the rest is room for a node that has to be added."""
_UNSEALING_MS_MAX = 60_000
"""A restore whose primary has not left its seal by then is recorded all the same, so that it can be undone."""
_OLD_SHIPPER_MS_MAX = 10_000
"""Clients wait at most this long for the shipper of the state that is left to stop."""
_ACTIVITY_AGE_MS_MAX = 3_000
"""An older report does not say whether the state that is left has subscriptions."""
_NEVER_MAIN = ("other_main", "removed", "not_made")
"""Error codes after which the successor cannot become main any more."""


def drive_restore(draft: Draft, log: Log) -> None:
    """Takes up a request, and plans the current phase of a restore."""
    restore, reused = draft.stored.restore, forget_reused_slots(draft)
    if restore is not None and restore.phase is RestorePhase.START and (names := reused.get(restore.branch)):
        # The successor may have been told to keep that slot.
        _fail(draft, restore, f"the replication slot {min(names)} was created meanwhile: ask again")
        return
    keep_records(draft)
    await_clients(draft)
    take_up_request(draft, log)
    if draft.granted or restore is None:
        return
    match restore.phase:
        case _ if is_removed(draft, restore.branch):
            _fail(draft, restore, "its state was removed from object storage")
        case RestorePhase.BRANCH | RestorePhase.START if why := _why_given_up(draft, restore):
            _fail(draft, restore, why)
        case RestorePhase.BRANCH if restore.upgrade is not None and not restore.upgrade.end_of_log:
            if why := end_old_log(draft, log, restore, restore.upgrade):
                _fail(draft, restore, why)
        case RestorePhase.BRANCH:
            _branch(draft, restore)
        case RestorePhase.START:
            _start(draft, log, restore)
        case RestorePhase.COMMIT:
            _commit(draft, log, restore)
        case RestorePhase.FENCE:
            _finish(draft, restore)


def has_name_conflict(present: Grants, successor: Grants) -> bool:
    """Whether a page server of the successor would have the name of a present one. Only a lost status lets that happen."""
    return bool({it.shard for it in successor.owned_shards} & {it.shard for it in present.owned_shards})


def drop_outdated_restore(draft: Draft, log: Log) -> None:
    """Forgets the restore in a status that is behind the log. It may have been done and undone, and must not be repeated."""
    stored, restore = draft.stored, draft.stored.restore
    if restore is None or restore.phase is RestorePhase.FENCE or log.term <= stored.term:
        return
    if newest_main(draft)[1] != restore.branch:
        draft.grant(restore=None)
        text = f"the operator's status was out of date, so it does not go on to the state {restore.branch}"
        draft.event("RestoreDropped", text, warning=True)


def _why_given_up(draft: Draft, restore: RestoreState) -> str:
    successor = restore.successor
    if why := held_by(draft, Work.PREPARE_RESTORE):
        return why
    limit_ms = PREPARATION_MS_MAX if restore.upgrade is None else restore.upgrade.limit_ms
    # Writes wait during an upgrade, so its limit does not move.
    since_ms = last_progress_ms(draft, restore.started_ms) if restore.upgrade is None else restore.started_ms
    if draft.observed.now_ms - since_ms > limit_ms:
        limit = f"{limit_ms // 60_000} minutes" if restore.upgrade is None else f"{limit_ms / 1000:g} s"
        return f"the new state was not ready after {limit}: {'; '.join(draft.stored.waits_of(Topic.RESTORE))}"
    if successor is None:
        return ""
    if restore.upgrade is not None and (why := refused_start(draft, restore.branch)):
        return why
    if has_name_conflict(draft.stored, successor):
        return "both states have a shard of one number: change spec.pageServers.shards, and ask again"
    for grant in successor.computes:
        report = _report(draft, grant.name)
        if report is not None and fails_to_start(report, successor.term):
            return f"PostgreSQL does not start on {grant.name}: {report.start_error}"
    return ""


def _branch(draft: Draft, restore: RestoreState) -> None:
    """Has the restored state made, with the present state's ranges of hashes, and grants its first compute."""
    stored, upgrade = draft.stored, restore.upgrade
    lsn = restore.lsn if upgrade is None else upgrade.end_of_log
    count = stored.first_free_shard - restore.first_shard
    same = tuple(ShardRange(n, it.begin, it.end) for n, it in enumerate(stored.shards, restore.first_shard))
    step = MakeBranch(
        member=metadata_server(draft),
        branch=restore.branch,
        name="",
        lsn=parse_lsn(lsn),
        at_ms=restore.at_ms,
        shards=same if len(same) == count else even_shards(count, restore.first_shard),
        keeps_history=True,
        expires_ms=0,
    )
    result = make(draft, step) if upgrade is None else make_upgraded(draft, step, upgrade.to_major)
    if isinstance(result, Impossible):
        _fail(draft, restore, result.why)
    elif isinstance(result, ListedBranch):
        successor = new_successor(draft, restore.branch)
        _next_phase(
            draft, restore, RestorePhase.START, lsn=lsn, successor=successor, has_subscriptions=result.has_subscriptions
        )
    else:
        why = result.why or "the page servers to make the new state in object storage"
        draft.wait(f"waits for {why}", Topic.RESTORE, result.failed_call)


def _start(draft: Draft, log: Log, restore: RestoreState) -> None:
    """Moves on when the successor's primary runs with the declared users, on the safekeepers that the present state has."""
    successor = restore.successor
    if successor is None or not successor.bootstrap.is_prepared or successor.failover is not None:
        return
    report = _report(draft, successor.primary)
    # A restarted primary gets its lease, and its commits, only when the lease of its earlier process has run out.
    if report is None or report.lease_remaining_ms == 0 or not are_saved(draft.status):
        return
    if restore.upgrade is not None and not log.is_fenced(draft.stored.term, NOBODY):
        draft.wait("waits for a majority of the safekeepers", Topic.RESTORE)
    elif is_primary(report, successor.term) and has_lenders_members(successor, draft.stored) and pause_poolers(draft):
        _next_phase(draft, restore, RestorePhase.COMMIT)
        if restore.upgrade is not None:
            draft.grant(term=draft.stored.term + 1, fenced_term=draft.stored.term + 1)


def _commit(draft: Draft, log: Log, restore: RestoreState) -> None:
    """Has the successor stored as main. Then it becomes the status' state, and the old one gets the term that fences it."""
    stored, successor, (version, main) = draft.stored, restore.successor, newest_main(draft)
    assert successor is not None, "the phase `start` ends only with a successor"
    now_ms, undo_for = draft.observed.now_ms, draft.spec.retention.undo_for
    if main == restore.branch and version > stored.branch_list_version:
        term = max(stored.term, log.term) + 1
        left = KeptState(
            branch=restore.from_branch,
            term=term,
            left_ms=now_ms,
            until_ms=now_ms + undo_for,
            has_subscriptions=_may_subscribe(draft),
            slots=slots_to_keep(draft, restore),
        )
        # The present grants of the safekeepers stay, since they count restarts.
        known = {grant.member for grant in stored.safekeepers}
        safekeepers = (*stored.safekeepers, *(grant for grant in successor.safekeepers if grant.member not in known))
        if restore.upgrade is not None or has_jobs(draft):
            # Its primary may have to leave its seal before clients come (`preparation.py`).
            successor = successor.but(bootstrap=successor.bootstrap.but(is_prepared=False))
        draft.grant_state(successor)
        draft.grant(
            safekeepers=safekeepers,
            kept=(left, *(state for state in draft.status.kept if state.branch != restore.branch)),
            slots=None,
            branch_list_version=version,
            first_free_shard=next_free_shard(stored),
            splits=(),
        )
        _next_phase(draft, restore, RestorePhase.FENCE, successor=None)
        return
    for it in draft.whole.outcomes:
        if isinstance(it.step, SetMain) and it.step.branch == restore.branch and it.outcome.word in _NEVER_MAIN:
            _fail(draft, restore, it.outcome.message)
            return
    if not log.majority_answers():
        # They have to lock the old primary out next, and only they can tell that this status is from a backup.
        draft.wait("waits for a majority of the safekeepers", Topic.RESTORE)
        return
    if restore.upgrade is not None and not is_fenced_for_commit(draft, log):
        if log.majority(lambda it: it.term == stored.term and it.writer != NOBODY):
            _fail(draft, restore, "another primary has taken over meanwhile")
        return
    server = page_server(draft.name, successor.shards[0].shard)
    # The list's time counts if the status is lost. It moves by whole minutes, since new steps bring rounds at once.
    until_ms = max(restore.phase_started_ms, now_ms - now_ms % 60_000) + undo_for
    draft.do(SetMain(server, restore.branch, restore.from_branch, until_ms))
    draft.wait("waits for object storage to record the new state as the current one", Topic.RESTORE)


def _may_subscribe(draft: Draft) -> bool:
    """False if the present primary has just reported that no subscription is enabled."""
    last = draft.observed.activities.get(draft.stored.primary)
    return last is None or last.report is None or last.age_ms > _ACTIVITY_AGE_MS_MAX or last.report.subscriptions > 0


def _finish(draft: Draft, restore: RestoreState) -> None:
    """Records the restore once a majority has fenced the old log. The same plan opens the endpoints."""
    left = next((state for state in draft.status.kept if state.branch == restore.from_branch), None)
    if left is not None and not left.end_of_log:
        draft.wait("waits for a majority of the safekeepers to lock the old primary out", Topic.RESTORE)
        return
    if draft.is_unprepared and draft.since_ms(restore.phase_started_ms) <= _UNSEALING_MS_MAX:
        draft.wait("waits for the new primary to admit clients", Topic.RESTORE)
        return
    if has_stream(draft) and ships_other_log(draft) and draft.since_ms(restore.phase_started_ms) <= _OLD_SHIPPER_MS_MAX:
        draft.wait("waits for the shipper of the old state to stop", Topic.RESTORE)
        return
    if successor_lacks_limit(draft):
        draft.wait("waits for the new primary to obey backup.maxLoss", Topic.RESTORE)
        return
    end_of_log = left.end_of_log if left is not None else ""
    record, parting = as_record(restore, draft.observed.now_ms), _parting_position(draft, restore)
    _record(draft, record.but(lost_after_lsn=parting, end_of_log=end_of_log, switched_ms=restore.phase_started_ms))
    pause = draft.stored.pause
    closed_ms = restore.phase_started_ms if restore.upgrade is None else restore.started_ms
    draft.note(reopening=Reopening(closed_ms=closed_ms if pause is None else min(closed_ms, pause.started_ms)))
    text = f"{draft.stored.primary} serves the state {restore.branch}; {restore.from_branch} ends at {end_of_log}, and is kept"
    draft.event(f"{restore.word.title()}Finished", text, warning=True)
    if draft.stored.bootstrap.warning:
        # The events of the successor's own plan are dropped.
        draft.event("PreparedTransactions", draft.stored.bootstrap.warning, warning=True)


def _parting_position(draft: Draft, restore: RestoreState) -> str:
    """The position up to which both states have the same commits; empty if it is unknown, or if none is lost."""
    if restore.kind is RestoreKind.RESTORE:
        return "" if restore.upgrade else restore.lsn
    both = {restore.branch, restore.from_branch}
    made = (
        it for it in draft.stored.restores if it.kind is RestoreKind.RESTORE and {it.branch, it.from_branch} == both
    )
    return next((record.lsn for record in made), "")


def _fail(draft: Draft, restore: RestoreState, why: str) -> None:
    """Gives the successor up. `kept_states.py` removes it if the list says that it has never served, and else fences it again."""
    _record(draft, as_record(restore, draft.observed.now_ms).but(problem=why[:REASON_CHARACTERS]))
    draft.grant(restore=None)
    if restore.upgrade is not None:
        # Its job may still list the state, and no page server would tell of that soon. A removed UUID cannot be listed.
        draft.grant(removing=tuple(dict.fromkeys((*draft.stored.removing, restore.branch))))
    if restore.upgrade is not None and draft.stored.pause is not None:
        # The poolers' clients go on waiting, now for the old state's next primary.
        draft.note(pause=PauseState(started_ms=draft.observed.now_ms, is_repeated=True))
    draft.event(f"{restore.word.title()}Failed", f"{why[:REASON_CHARACTERS]}; the database is as it was", warning=True)


def _record(draft: Draft, record: RestoreRecord) -> None:
    """Ends the restore. Earlier failures make room: the other records say which times the history lacks."""
    draft.note(restore=None, restores=(record, *done(draft.status.restores)[:RECORDS_MAX]))


def _next_phase(draft: Draft, restore: RestoreState, phase: RestorePhase, **changes: object) -> None:
    draft.grant(restore=restore.but(phase=phase, phase_started_ms=draft.observed.now_ms, **changes))


def _report(draft: Draft, compute: str) -> ComputeReport | None:
    last = draft.whole.computes.get(compute)
    return last.now if last is not None else None
