"""What may run beside what: one table of the things that can be under way, each with the work that it holds up.

Work that a row does not name goes on beside it. `checks.py` knows nothing of this table.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

from lakebase_operator.api.status import RestorePhase
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.postgres_check import needs_trial, open_check
from lakebase_operator.plan.core.room_trial import has_unplaced_change
from lakebase_operator.plan.core.seal import awaits_stream, backup_awaits_stream

FAILOVER_MS_MAX = 30_000
"""A change of the writer has the operator to itself for this long. If it is stuck, backups go on beside it."""


class Work(Enum):
    """What a recipe wants to do. Work that is held up waits, unless its entry says otherwise."""

    USE_LOG = auto()
    """Any decision from the safekeepers' reports on terms, shards and members."""
    USE_PRIMARY = auto()
    """Send it SQL, or clients."""
    BEGIN_FAILOVER = auto()
    CONTINUE_FAILOVER = auto()
    CHANGE_SAFEKEEPERS = auto()
    MOVE_SAFEKEEPER = auto()
    """Begin a move, which is never urgent."""
    SCALE_COMPUTES = auto()
    RESTART_MEMBER = auto()
    BEGIN_ROLLOUT = auto()
    """Let the restarts go ahead that have waited for a window or a turn."""
    RESHARD = auto()
    BEGIN_RESHARD = auto()
    STORE_SHARD_MAP = auto()
    MAKE_BRANCH = auto()
    """A named one, or that of a restore."""
    MAKE_NAMED_BRANCH = auto()
    BEGIN_RESTORE = auto()
    """The request is refused."""
    PREPARE_RESTORE = auto()
    """The restore is given up."""
    FALL_ASLEEP = auto()
    BE_ASLEEP = auto()
    """The lakebase wakes, or stays awake."""
    BEGIN_BACKUP = auto()
    FOLLOW_BACKUPS = auto()


@dataclass(frozen=True)
class _Row:
    name: str
    is_under_way: Callable[[Draft], object]
    holds: tuple[Work, ...] = ()
    """People are told the row's name."""
    holds_saying: Mapping[Work, str] = field(default_factory=dict[Work, str])


def _is_migrating(draft: Draft) -> bool:
    """Whether the primary has a migration of this state, or the way back after one. An earlier state's is broken already.

    The database's entry in `spec.databases` is refused where it is applied (`postgres/declare/declared_databases.py`).
    """
    return any(it.began_in == draft.stored.identity for it in draft.observed.migrations.found or ())


_TABLE = (
    _Row(
        "the correction of the safekeepers' addresses",
        lambda draft: draft.corrects_addresses,
        (Work.USE_LOG, Work.BEGIN_FAILOVER, Work.CONTINUE_FAILOVER, Work.SCALE_COMPUTES, Work.RESHARD),
    ),
    _Row("the bootstrap", lambda draft: not draft.stored.bootstrap.declared, (Work.BEGIN_RESHARD, Work.MAKE_BRANCH)),
    _Row(
        "the lakebase to be made",
        lambda draft: draft.is_bootstrapping,
        (Work.BEGIN_BACKUP, Work.MOVE_SAFEKEEPER),
        {Work.BE_ASLEEP: "declared users or databases are yet to be applied"},
    ),
    _Row("the endpoints to open", lambda draft: not draft.has_clients, (Work.RESHARD, Work.MAKE_BRANCH)),
    # A branch that is being removed may still hold the name.
    _Row("the removal of another branch", lambda draft: draft.lender.removing, (Work.MAKE_NAMED_BRANCH,)),
    _Row(
        "the change of the primary",
        lambda draft: draft.stored.failover,
        (
            Work.USE_PRIMARY,
            Work.BEGIN_FAILOVER,
            Work.CHANGE_SAFEKEEPERS,
            Work.SCALE_COMPUTES,
            Work.RESTART_MEMBER,
            Work.BEGIN_ROLLOUT,
            Work.BEGIN_RESHARD,
            Work.STORE_SHARD_MAP,
        ),
        {Work.FALL_ASLEEP: "the primary changes"},
    ),
    _Row(
        "the first seconds of a change of the primary",
        lambda draft: (it := draft.stored.failover) and 0 <= draft.observed.now_ms - it.started_ms < FAILOVER_MS_MAX,
        (Work.FOLLOW_BACKUPS,),
    ),
    _Row(
        "the primary changes",
        lambda draft: draft.stored.pause or draft.stored.unproven or not draft.stored.primary,
        (Work.FALL_ASLEEP,),
    ),
    _Row(
        "the upgrade",
        lambda draft: draft.stored.upgrade,
        (Work.BEGIN_FAILOVER, Work.SCALE_COMPUTES, Work.RESTART_MEMBER, Work.BEGIN_BACKUP),
        {Work.BEGIN_RESTORE: "an upgrade is under way: wait for its end"},
    ),
    _Row(
        "the handover",
        lambda draft: draft.stored.handover,
        (Work.BEGIN_FAILOVER, Work.SCALE_COMPUTES, Work.RESTART_MEMBER, Work.BEGIN_ROLLOUT, Work.MOVE_SAFEKEEPER),
        {Work.BEGIN_RESTORE: "a handover is under way: cancel it first"},
    ),
    _Row(
        "the restore that is under way",
        lambda draft: draft.stored.restore,
        (Work.RESHARD, Work.MAKE_NAMED_BRANCH, Work.BEGIN_ROLLOUT, Work.MOVE_SAFEKEEPER),
        {
            Work.BEGIN_RESTORE: "another restore is under way: wait for its end, and look at the data before you ask again",
            Work.BE_ASLEEP: "a restore is under way",
        },
    ),
    _Row(
        "a migration",
        _is_migrating,
        holds_saying={
            Work.BEGIN_RESTORE: (
                "a migration is under way, and its stream would break: end it first with `{migrate finish}` or `{migrate abort}` "
                "(see `{migrate status}`), or look at that moment in a branch"
            ),
            Work.PREPARE_RESTORE: "a migration has begun meanwhile, and its stream would break: see `{migrate status}`",
        },
    ),
    _Row(
        "the restore to let clients in",
        lambda draft: draft.stored.restore and draft.stored.restore.phase is RestorePhase.FENCE,
        (Work.BEGIN_BACKUP,),
    ),
    _Row("a restore is under way", lambda draft: draft.stored.reopening, (Work.BE_ASLEEP,)),
    _Row("the page servers change", lambda draft: draft.stored.resharding, (Work.BE_ASLEEP, Work.MOVE_SAFEKEEPER)),
    _Row("a rollout", lambda draft: draft.stored.not_in_force, (Work.MOVE_SAFEKEEPER,)),
    # The compute of the next wake might not start.
    _Row(
        "another PostgreSQL has not passed its check", lambda it: open_check(it) or needs_trial(it), (Work.FALL_ASLEEP,)
    ),
    _Row("the changed pod of the computes is yet to start", has_unplaced_change, (Work.FALL_ASLEEP,)),
    _Row("a look at the stream", awaits_stream, (Work.CONTINUE_FAILOVER,)),
    _Row("a look at the stream", backup_awaits_stream, (Work.BEGIN_BACKUP,)),
    _Row("the sleep", lambda draft: draft.stored.is_asleep, (Work.BEGIN_FAILOVER, Work.SCALE_COMPUTES)),
    _Row(
        "a new primary after the fence",
        lambda draft: draft.stored.is_fenced and not draft.stored.is_asleep,
        (Work.CHANGE_SAFEKEEPERS,),
    ),
    _Row(
        "the release of the fence",
        lambda draft: draft.spec.fenced and draft.stored.bootstrap.log_created,
        (Work.BEGIN_FAILOVER, Work.CONTINUE_FAILOVER),
    ),
    _Row(
        "spec.fenced",
        lambda draft: draft.spec.fenced,
        holds_saying={
            Work.BEGIN_RESTORE: "the lakebase is fenced: release it first, or look at that moment in a branch",
            Work.PREPARE_RESTORE: "the lakebase was fenced meanwhile",
        },
    ),
)
_ROWS_OF = {work: [row for row in _TABLE if work in (*row.holds, *row.holds_saying)] for work in Work}


def held_by(draft: Draft, work: Work) -> str:
    """What holds this work up, in the words of the first such row; empty if the work may go on."""
    words = (row.holds_saying.get(work, row.name) for row in _ROWS_OF[work] if row.is_under_way(draft))
    return draft.command.fill(next(words, ""))
