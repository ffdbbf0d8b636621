"""The planner's entry point: `plan(cluster, observed)` calls each recipe in turn, until one of them grants something.

A *recipe* is a function that adds its decisions to the `Draft` of one branch. `_recipes` has their order, and
`core/admission.py` says what waits for what.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace

from lakebase_operator.api.cluster import Declared, HostedBranch
from lakebase_operator.api.status import RestorePhase, Topic
from lakebase_operator.plan.branch.bootstrap import BOOTSTRAP, bootstrap
from lakebase_operator.plan.branch.crashes import note_crashes
from lakebase_operator.plan.branch.endpoints import keep_endpoints
from lakebase_operator.plan.branch.fence import keep_fenced
from lakebase_operator.plan.branch.from_backup import note_borrowing
from lakebase_operator.plan.branch.lakehouse import LAKEHOUSE, keep_lakehouse
from lakebase_operator.plan.branch.lost_page_servers import push_shard_map, reconcile_shards
from lakebase_operator.plan.branch.migrations import MIGRATIONS, note_migrations
from lakebase_operator.plan.branch.overridden_settings import OVERRIDDEN_SETTINGS
from lakebase_operator.plan.branch.preparation import note_prepared
from lakebase_operator.plan.branch.proxies import POOLERS, keep_proxies
from lakebase_operator.plan.branch.rebuild_status import adopt, adopt_main
from lakebase_operator.plan.branch.roles import ROLES, keep_roles
from lakebase_operator.plan.branch.rollout import roll_out, scale_computes
from lakebase_operator.plan.branch.shard_maps import adopt_stored_map
from lakebase_operator.plan.branch.slots import SLOTS, note_slots
from lakebase_operator.plan.branch.start_stop import begin_branch, end_branch, note_origin
from lakebase_operator.plan.checks import check, check_branch
from lakebase_operator.plan.cluster.addresses import keep_addresses
from lakebase_operator.plan.cluster.authority_rotation import renew_authority
from lakebase_operator.plan.cluster.branch_lifecycle import ENDED, keep_branches
from lakebase_operator.plan.cluster.client_certificates import keep_client_certificates
from lakebase_operator.plan.cluster.failing_safekeeper_disks import judge_disks
from lakebase_operator.plan.cluster.membership import MEMBERSHIP, reconcile_membership
from lakebase_operator.plan.cluster.spreading import SPREADING, follow_demand
from lakebase_operator.plan.cluster.upgraded_branch import remove_unwanted_job
from lakebase_operator.plan.conditions import describe
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.deleted_data import note_holders
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.postgres_check import POSTGRES_CHECK
from lakebase_operator.plan.core.progress import note_progress
from lakebase_operator.plan.core.quorum import Log, observe_log
from lakebase_operator.plan.core.requests import pending_request, refuse
from lakebase_operator.plan.core.seal import note_return
from lakebase_operator.plan.core.set_back_disks import judge_marks, note_marks
from lakebase_operator.plan.core.storage_costs import note_history
from lakebase_operator.plan.model import Observed, Plan, RemoveMember, RequestKind
from lakebase_operator.plan.operations.backup.runs import keep_backups
from lakebase_operator.plan.operations.backup.status import BACKUP
from lakebase_operator.plan.operations.failover.decision import decide_writer
from lakebase_operator.plan.operations.failover.phases import drive_failover, tell_waiting_clients
from lakebase_operator.plan.operations.failover.status import FAILOVER
from lakebase_operator.plan.operations.maintenance.held import held_for, held_values, in_force
from lakebase_operator.plan.operations.maintenance.phases import begin_rollout, follow_rollout
from lakebase_operator.plan.operations.reshard.phases import note_declared_shards, reshard
from lakebase_operator.plan.operations.reshard.status import RESHARD
from lakebase_operator.plan.operations.restore.kept_states import keep_states
from lakebase_operator.plan.operations.restore.phases import drive_restore, drop_outdated_restore, has_name_conflict
from lakebase_operator.plan.operations.restore.status import RESTORE
from lakebase_operator.plan.operations.sizes.resizes import follow_load
from lakebase_operator.plan.operations.sizes.status import SIZES
from lakebase_operator.plan.operations.sleep.phases import drive_sleep
from lakebase_operator.plan.operations.sleep.status import SLEEP
from lakebase_operator.plan.operations.sleep.storage import drive_storage
from lakebase_operator.plan.operations.standby.handover import drive_handover
from lakebase_operator.plan.operations.standby.outline import keep_outline
from lakebase_operator.plan.operations.standby.sealed import commit_log_end, in_effect, notice_seal
from lakebase_operator.plan.operations.standby.shipping import keep_stream
from lakebase_operator.plan.operations.standby.status import STREAM
from lakebase_operator.plan.operations.standby.waiting import end_waiting, find_own_identity, is_waiting, keep_waiting

REPORTERS = (
    BACKUP,
    SLEEP,
    FAILOVER,
    BOOTSTRAP,
    RESTORE,
    MEMBERSHIP,
    RESHARD,
    POOLERS,
    ROLES,
    OVERRIDDEN_SETTINGS,
    SPREADING,
    POSTGRES_CHECK,
    SIZES,
    SLOTS,
    MIGRATIONS,
    LAKEHOUSE,
    STREAM,
)
"""In the order of their conditions. `Progressing` names the first that is under way."""


def plan(cluster: Declared, observed: Observed) -> Plan:
    """Returns the steps to take now, given the manifest and one observation.

    Pure: the same arguments give the same plan. A stale observation is safe: the resulting steps fail the status'
    compare-and-swap, are refused by the safekeepers, or have no effect.

    Raises: PlanRefused, which is a bug in the planner.
    """
    host = observed.host
    held = held_values(cluster.spec, observed.status if host is None else host.status, observed.fleet)
    draft = Draft(in_effect(in_force(cluster, held), observed.status), observed)
    draft.as_written, draft.held = cluster.spec, held_for(cluster, held)
    if host is not None:
        note_origin(draft, host)
    if host is not None and host.entry is not None and host.entry.state in ENDED and not observed.copy:
        end_branch(draft, host.entry)
        return check(draft.observed, draft.finish())
    if is_waiting(draft):
        keep_waiting(draft)
        return check(draft.observed, draft.finish())
    note_declared_shards(draft)
    note_progress(draft)
    if draft.spec.paused and not observed.copy:
        if (request := pending_request(draft, *RequestKind)) and draft.stored.failover is None:
            # Refuse rather than postpone: the requester waits for an answer, and a failover after the pause would be a surprise.
            refuse(draft, request, "the lakebase is paused: set spec.paused to false first")
    elif observed.copy:
        _remove_strays(draft)
    elif draft.stored.identity is None and host is not None:
        begin_branch(draft, host)
    elif draft.stored.identity is None:
        find_own_identity(draft)
    else:
        _follow_recipes(draft)
    note_history(draft)
    note_holders(draft)
    note_crashes(draft)
    note_migrations(draft)
    describe(draft, REPORTERS)
    note_marks(draft)
    own = check(draft.observed, draft.finish())
    return own if draft.granted else replace(own, steps=(*draft.steps_of_successor, *own.steps))


def _recipes() -> Iterator[tuple[Callable[[Draft, Log], None], Kind, Work | None]]:
    """Yields each recipe, the kinds of branch that it is for, and the work that must be admitted for it to run."""
    # Object storage and the safekeepers outrank the status, so nothing is decided before it has caught up with them.
    yield notice_seal, Kind.MAIN, None
    yield adopt_main, Kind.MAIN, None
    yield drop_outdated_restore, Kind.MAIN, None
    yield adopt, Kind.ANY, None
    yield adopt_stored_map, Kind.ANY, None
    yield judge_marks, Kind.WITH_STATUS, None
    yield note_return, Kind.MAIN, None
    yield keep_addresses, Kind.ANY, None
    # The writer comes next, since clients wait for it.
    yield drive_handover, Kind.MAIN, Work.USE_LOG
    yield drive_sleep, Kind.WITH_STATUS, Work.USE_LOG
    yield keep_fenced, Kind.WITH_STATUS, Work.USE_LOG
    yield commit_log_end, Kind.MAIN, Work.USE_LOG
    yield tell_waiting_clients, Kind.WITH_STATUS, None
    yield drive_failover, Kind.ANY, Work.CONTINUE_FAILOVER
    yield decide_writer, Kind.ANY, Work.BEGIN_FAILOVER
    yield judge_disks, Kind.MAIN, Work.USE_LOG
    yield reconcile_shards, Kind.ANY, Work.USE_LOG
    yield reconcile_membership, Kind.ANY, Work.USE_LOG
    yield follow_demand, Kind.MAIN, None
    yield scale_computes, Kind.ANY, Work.SCALE_COMPUTES
    yield reshard, Kind.WITH_STATUS, Work.RESHARD
    yield keep_states, Kind.MAIN, None
    yield drive_restore, Kind.WITH_STATUS, None
    yield bootstrap, Kind.ANY, None
    yield keep_roles, Kind.ANY, None
    yield follow_load, Kind.WITH_STATUS, None
    yield note_slots, Kind.WITH_STATUS, None
    yield note_borrowing, Kind.MAIN, None
    yield roll_out, Kind.ANY, None
    yield begin_rollout, Kind.WITH_STATUS, None
    yield note_prepared, Kind.ANY, Work.USE_PRIMARY
    yield push_shard_map, Kind.ANY, None
    yield keep_endpoints, Kind.WITH_STATUS, Work.USE_PRIMARY
    yield renew_authority, Kind.WITH_STATUS, Work.RESTART_MEMBER
    yield keep_client_certificates, Kind.MAIN, None
    yield keep_proxies, Kind.WITH_STATUS, None
    yield keep_lakehouse, Kind.MAIN, Work.RESTART_MEMBER
    yield keep_branches, Kind.WITH_STATUS, None
    yield remove_unwanted_job, Kind.MAIN, None
    yield _plan_successor, Kind.MAIN, None
    yield keep_backups, Kind.WITH_STATUS, Work.FOLLOW_BACKUPS
    yield end_waiting, Kind.MAIN, None
    yield keep_stream, Kind.MAIN, None
    yield keep_outline, Kind.MAIN, None
    yield follow_rollout, Kind.WITH_STATUS, None
    yield drive_storage, Kind.WITH_STATUS, Work.USE_LOG


def _follow_recipes(draft: Draft) -> None:
    log = observe_log(draft.observed, draft.stored.identity, draft.stored.membership)
    for recipe, kinds, work in _recipes():
        if not draft.granted and draft.kind in kinds and not (work and held_by(draft, work)):
            recipe(draft, log)


def _plan_successor(draft: Draft, _log: Log) -> None:
    """Plans the state that a restore is starting, and puts its grants into the draft's status."""
    restore = draft.stored.restore
    if restore is None or restore.successor is None or has_name_conflict(draft.stored, restore.successor):
        return
    # A fence that is declared now applies to the successor once it serves.
    cluster = HostedBranch(draft.cluster.metadata, draft.spec.model_copy(update={"fenced": False}))
    inner = Draft(cluster, draft.whole, restore.successor)
    inner.held = draft.held
    _follow_recipes(inner)
    check_branch(inner.observed, inner.stored, inner.status, inner.acts)
    changed = restore.but(successor=restore.successor.but(**inner.status.grants()))
    (draft.grant if inner.granted else draft.note)(restore=changed)
    if restore.phase is RestorePhase.START:
        for line in inner.waiting:
            draft.wait(line, Topic.RESTORE)
    draft.steps_of_successor = inner.acts


def _remove_strays(draft: Draft) -> None:
    """Removes the pods that a backup restored into a copy of a lakebase: they would take the shards from the original."""
    for name, member in sorted(draft.observed.members.items()):
        if member.is_stray:
            draft.do(RemoveMember(name, volume=False, at_once=True))
