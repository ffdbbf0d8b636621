"""The view model of a lakebase at one moment, from which `status --verbose` and the details of the web page are drawn.

Pure: built from the stored status and, if available, an observation. Knows nothing about rendering. Only the fields of these
types are shown; identities, addresses and object storage are left out.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from lakebase_operator.api.backup_status import BackupStatus, LastBackup, LastVerification
from lakebase_operator.api.branch_status import BranchEntry, BranchState, KeptState, Origin, RestoreKind, RestoreRecord
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.crash_status import Crash
from lakebase_operator.api.quantities import format_lsn, parse_lsn
from lakebase_operator.api.status import (
    ClusterStatus,
    FailoverPhase,
    FailoverRecord,
    FailoverState,
    RestorePhase,
    RestoreState,
)
from lakebase_operator.api.status import Condition as StoredCondition
from lakebase_operator.plan.client_model import ProxyReport
from lakebase_operator.plan.core.computes import cannot_start
from lakebase_operator.plan.core.quorum import are_safekeepers_on_demand
from lakebase_operator.plan.model import Observed, ObservedMember
from lakebase_operator.plan.reports import (
    ComputeReport,
    ComputeRole,
    LastReport,
    LogReport,
    PageServerReport,
    SafekeeperReport,
    Standing,
)
from lakebase_operator.resources.compute import SPARE
from lakebase_operator.resources.roles import ROLES, StatusReport
from lakebase_operator.resources.site import Role

ALARMS = frozenset({"Degraded", "Fenced", "Paused", "Progressing"})
"""Condition types for which True means a problem."""

RESTORE_PHASES = {
    RestorePhase.BRANCH: "making the restored state in object storage",
    RestorePhase.START: "starting the members of the new state",
    RestorePhase.COMMIT: "storing the new state as the one that serves",
    RestorePhase.FENCE: "fencing the old state; writes wait",
}
"""What happens in each phase of a restore or an undo."""
ENDED_PHASES = frozenset({BranchState.EXPIRED.value, BranchState.REFUSED.value})
"""The phases of a Branch that has no data, and never will again."""
STATE_CHARACTERS = 8
"""People see and type this much of the UUID of a kept state."""

_ASLEEP = "Asleep"
"""The condition that is healthy with either value, and so is shown as a note."""
_STEPS = ("detect", *(phase.value for phase in FailoverPhase))
"""The steps of a failover, in order."""
_STANDINGS: Mapping[Standing | None, str] = {Standing.JOINING: "joins", Standing.LEAVING: "leaves"}
ASLEEP = "asleep"
"""The state of a safekeeper that was stopped because no branch is awake."""
_ORDER = tuple(ROLES)


@dataclass(frozen=True)
class Member:
    """One process of a lakebase."""

    name: str
    kind: Role
    role: str
    """The kind in words. For a compute `primary`, `replica` or `spare`, and in a failover `old primary` or `new primary`."""
    clients: str = ""
    """The endpoint that routes to this member: `read-write` or `read-only`."""
    end: str = ""
    """How the member's process exited; empty while it runs."""
    state: str = ""
    """The state that the member last reported."""
    silence: str = ""
    """How long the member has not answered, and why; empty while it answers."""
    term: str = ""
    """`3.1`: term and attempt."""
    shard: int | None = None
    generation: int | None = None
    """The shard generation that a page server owns."""
    lsn: str = ""
    """The member's WAL position: flushed (safekeeper), replayed (replica), ingested (page server) or committed (primary)."""
    lag_bytes: int | None = None
    """Committed WAL that the member lacks; None if unknown, and for the primary."""
    lag_ms: int | None = None
    """Replicas only: the replay lag."""
    note: str = ""
    """An error or warning about the member."""
    of_state: str = ""
    """Around a restore: `new` or `old` for a member of a state that does not serve. Such a member has no lag and no `end`."""


class Condition(StoredCondition):
    """A status condition, with hints for colouring it."""

    is_good: bool
    """The condition has its healthy value."""
    is_alarm: bool
    """For this condition type, True means a problem."""


@dataclass(frozen=True)
class Step:
    """One timed step of a failover."""

    name: str
    milliseconds: int


@dataclass(frozen=True)
class Change:
    """A failover or switchover, under way or finished."""

    cause: str
    signals: tuple[str, ...]
    source: str
    """The previous primary; empty if there was none."""
    source_term: int
    target: str
    term: int
    steps: tuple[Step, ...]
    total_ms: int
    end_of_log: str
    highest_commit_lsn_seen: str
    acknowledged_commits_lost: int | None
    """None if the operator makes no claim about lost commits."""
    phase: str = ""
    """The current phase; empty once the failover has finished."""
    finished_ms: int = 0
    """Unix time in milliseconds."""


@dataclass(frozen=True)
class TimedEvent:
    """An event, with the time at which it was recorded."""

    time_ms: int
    """Unix time in milliseconds."""
    reason: str
    message: str
    is_warning: bool

    @property
    def is_routine(self) -> bool:
        """Whether a nameless branch has come or gone. A test suite makes hundreds, which would displace all other events."""
        return self.reason.startswith("Branch") and self.message.startswith("tmp-") and not self.is_warning


@dataclass(frozen=True)
class Snapshot:
    """The operator's in-memory view of a lakebase, for the web page."""

    observed: Observed
    """The observation of the last round."""
    events: tuple[TimedEvent, ...] = ()
    """Recent events of this operator process, newest first."""
    spec: ClusterSpec | None = None


@dataclass(frozen=True)
class BranchRow:
    """A branch in the tree of branches."""

    name: str
    depth: int
    """The number of its ancestors among the branches shown."""
    parent: str
    """Name of the lakebase or the branch that it was made of, which may be deleted by now."""
    state: BranchState
    lsn: str
    at_ms: int
    """The time of the parent that it began with; 0 if unknown."""
    expires_ms: int
    """0: never."""
    alone_bytes: int | None
    """What removing the branch frees; None until it is counted."""
    note: str = ""


@dataclass(frozen=True)
class History:
    """How far back branches and restores reach, and what that costs."""

    begins_ms: int
    """Unix time in milliseconds; 0 if unknown."""
    size_bytes: int
    """Layers and WAL."""
    keeps: str


@dataclass(frozen=True)
class Restore:
    """A restore or an undo, under way or ended. Times are Unix milliseconds."""

    is_undo: bool
    lsn: str
    at_ms: int
    """The time that the database goes back to; 0 if unknown."""
    doing: str = ""
    """What happens in the current phase; empty once it has ended."""
    upgrades_to: int = 0
    """The major version of PostgreSQL, if it is an upgrade."""
    problem: str = ""
    """Why it failed."""
    lost_after_lsn: str = ""
    end_of_log: str = ""
    standstill_ms: int = 0
    total_ms: int = 0
    finished_ms: int = 0


@dataclass(frozen=True)
class Kept:
    """A state that an undo can return to. Times are Unix milliseconds."""

    state: str
    """The beginning of its UUID, as `restore --undo` takes it."""
    left_ms: int
    """0 if unknown, after the loss of a status."""
    until_ms: int
    alone_bytes: int | None


class Backup(LastBackup):
    """The last backup, and when the next one is due."""

    next_ms: int
    """Unix time in milliseconds; 0 while the next backup is under way."""


@dataclass(frozen=True)
class Moment:
    """A lakebase at one moment."""

    name: str
    phase: str
    primary: str
    term: int
    safekeepers: str
    """Healthy and desired members, as `3/3`. `page_servers` and `replicas` have the same form."""
    page_servers: str
    replicas: str
    commit_lsn: str = ""
    """The highest position that any member reports as committed; empty without an observation."""
    postgres_major: int = 0
    """0 until the lakebase has a log."""
    members: tuple[Member, ...] = ()
    """Sorted by role (computes first), then by number, so that rows stay put in a failover. Empty without an observation."""
    conditions: tuple[Condition, ...] = ()
    waiting: tuple[str, ...] = ()
    """What is not done yet, and what it waits for."""
    shards_note: str = ""
    """Why the number of page servers does or does not follow the load or the manifest."""
    spares: str = ""
    """As `safekeepers`; empty without declared spares."""
    poolers: str = ""
    """As `safekeepers`; empty without a pooler."""
    sleep_note: str = ""
    """That the lakebase is asleep, or why it is awake; empty if it never sleeps."""
    change: Change | None = None
    """The failover under way, if any."""
    changes: tuple[Change, ...] = ()
    """Finished failovers, newest first."""
    events: tuple[TimedEvent, ...] = ()
    """Recent events, newest first."""
    crashes: tuple[Crash, ...] = ()
    branches: tuple[BranchRow, ...] = ()
    """Each branch is followed by the branches that were made of it."""
    origin: Origin | None = None
    """Only for a branch."""
    end: str = ""
    """Why a branch has no data: it has expired, or was refused."""
    history: History | None = None
    restore: Restore | None = None
    """The restore or undo under way, or else the last one."""
    kept: tuple[Kept, ...] = ()
    """The most recently left state first."""
    backup: Backup | None = None
    proof: LastVerification | None = None
    backup_notes: tuple[str, ...] = ()
    """The backup and the verification under way, and the warnings of the last ones."""
    borrowed_bytes: int = 0
    """What is left to copy from the backup that the lakebase was restored from."""


def fails_first_start(status: ClusterStatus) -> bool:
    """Whether a database that has never admitted clients needs a person before it can."""
    return status.phase == "Bootstrapping" and any(map(status.reason, ("StatementFails", "StartFails")))


def from_status(name: str, status: ClusterStatus, now_ms: int = 0) -> Moment:
    """Builds a moment from the stored status alone. now_ms: Unix time, to time a failover's current phase (0: not timed)."""
    history, ended = status.history, status.reason(status.phase)
    return Moment(
        name=name,
        phase=status.phase,
        primary=status.primary,
        postgres_major=status.postgres_major if status.shards else 0,
        term=status.term,
        safekeepers=status.members.safekeepers,
        page_servers=status.members.page_servers,
        replicas=status.members.replicas,
        conditions=tuple(_condition(condition) for condition in status.conditions if condition.type != _ASLEEP),
        spares=status.members.spares or "",
        poolers=status.members.poolers or "",
        sleep_note=next((_sleep_note(each) for each in status.conditions if each.type == _ASLEEP), ""),
        waiting=status.waiting,
        shards_note=status.shards_note,
        change=None if status.failover is None else _under_way(status.failover, now_ms),
        changes=tuple(finished(record) for record in status.failovers),
        crashes=status.crashes or (),
        branches=_tree(name, status.branches),
        origin=status.origin,
        end=(ended.message if ended else status.phase) if status.phase in ENDED_PHASES else "",
        history=history and History(history.begins_ms, history.size_bytes + history.wal_bytes, history.keeps),
        restore=_restoring(status.restore) if status.restore else next(map(_restored, status.restores), None),
        kept=tuple(map(_kept, status.kept)),
        backup=status.backup and _backup(status.backup),
        proof=status.backup and status.backup.last_proven,
        backup_notes=_backup_notes(status.backup) if status.backup else (),
        borrowed_bytes=status.borrowing.bytes if status.borrowing else 0,
    )


def from_observed(observed: Observed, events: tuple[TimedEvent, ...] = ()) -> Moment:
    """Builds a moment from an observation: the stored status plus the members. events: newest first."""
    status = observed.status
    commit = _commit_lsn(observed, status)
    members = sorted(observed.members.items(), key=lambda item: (_ORDER.index(item[1].role), len(item[0]), item[0]))
    return replace(
        from_status(observed.name, status, observed.now_ms),
        commit_lsn=format_lsn(commit),
        members=tuple(_member(observed, status, name, member, commit) for name, member in members),
        events=events,
    )


def finished(record: FailoverRecord) -> Change:
    """Converts the record of a finished failover."""
    return Change(
        cause=record.cause.value,
        signals=tuple(signal.value for signal in record.signals),
        source=record.source.primary,
        source_term=record.source.term,
        target=record.to.primary,
        term=record.to.term,
        steps=_steps(record.milliseconds),
        total_ms=record.milliseconds.get("total", sum(record.milliseconds.values())),
        end_of_log=record.end_of_log,
        highest_commit_lsn_seen=record.highest_commit_lsn_seen,
        acknowledged_commits_lost=record.acknowledged_commits_lost,
        finished_ms=record.finished_ms,
    )


def _tree(lakebase: str, entries: tuple[BranchEntry, ...]) -> tuple[BranchRow, ...]:
    # A name can be used again after a deletion, so a branch that is made is known to its children by its UUID.
    def is_child(entry: BranchEntry, parent: BranchEntry) -> bool:
        return entry.parent_branch == parent.branch if entry.parent_branch else entry.parent == parent.name

    left = sorted(entries, key=lambda entry: entry.name)
    rows: list[BranchRow] = []
    while left:
        # Waiting branches may name each other as parents; then none of them is a root, and the first one stands in.
        root = next((entry for entry in left if not any(is_child(entry, other) for other in left)), left[0])
        left.remove(root)
        pending = [(root, 0)]
        while pending:
            entry, depth = pending.pop()
            rows.append(_branch_row(lakebase, entry, depth))
            pending += [(child, depth + 1) for child in reversed(left) if is_child(child, entry)]
            left = [other for other in left if not is_child(other, entry)]
    return tuple(rows)


def _branch_row(lakebase: str, entry: BranchEntry, depth: int) -> BranchRow:
    unclaimed = f"to use or delete it, declare a Branch of this name with spec.id {entry.branch}"
    return BranchRow(
        name=entry.name,
        depth=depth,
        parent=entry.parent or lakebase,
        state=entry.state,
        lsn=entry.lsn,
        at_ms=entry.at_ms,
        expires_ms=0 if entry.state is BranchState.UNCLAIMED else entry.expires_ms,
        alone_bytes=entry.alone_bytes,
        note=entry.problem or (unclaimed if entry.state is BranchState.UNCLAIMED else ""),
    )


def _restoring(state: RestoreState) -> Restore:
    major = state.upgrade.to_major if state.upgrade else 0
    return Restore(state.kind is RestoreKind.UNDO, state.lsn, state.at_ms, restore_doing(state), major)


def restore_doing(state: RestoreState) -> str:
    """What happens in the present phase of a restore, an undo or an upgrade."""
    if state.upgrade is not None and state.phase is RestorePhase.BRANCH:
        return "converting the catalogs" if state.upgrade.end_of_log else "stopping the primary"
    return RESTORE_PHASES[state.phase]


def _restored(record: RestoreRecord) -> Restore:
    return Restore(
        is_undo=record.kind is RestoreKind.UNDO,
        lsn=record.lsn,
        at_ms=record.at_ms,
        upgrades_to=record.upgraded_to,
        problem=record.problem,
        lost_after_lsn=record.lost_after_lsn,
        end_of_log=record.end_of_log,
        standstill_ms=record.standstill_ms,
        total_ms=record.milliseconds,
        finished_ms=record.finished_ms,
    )


def _backup(state: BackupStatus) -> Backup | None:
    return state.last and Backup(**dict(state.last), next_ms=0 if state.backups.running else state.backups.next_ms)


def _backup_notes(state: BackupStatus) -> tuple[str, ...]:
    runs = {"backup": state.backups.running, "verification": state.proofs.running}
    notes = [f"a {what} is under way: {run.progress}".removesuffix(": ") for what, run in runs.items() if run]
    if state.last is not None and state.last.warning:
        notes.append(f"backup {state.last.number}: {state.last.warning}")
    if state.last_proven is not None and state.last_proven.warning:
        notes.append(f"verification: {state.last_proven.warning}")
    return tuple(notes)


def _kept(state: KeptState) -> Kept:
    return Kept(state.branch[:STATE_CHARACTERS], state.left_ms, state.until_ms, state.alone_bytes)


def _condition(condition: StoredCondition) -> Condition:
    is_alarm = condition.type in ALARMS
    # Everything works without io_uring, at a higher CPU cost, and many Kubernetes clusters forbid it.
    is_good = condition.status == ("False" if is_alarm else "True") or condition.type == "IoUring"
    return Condition(**dict(condition), is_good=is_good, is_alarm=is_alarm)


def _sleep_note(condition: StoredCondition) -> str:
    return f"{'asleep' if condition.status == 'True' else 'awake'}: {condition.message or condition.reason}"


def _under_way(state: FailoverState, now_ms: int) -> Change:
    phase, milliseconds = state.phase.value, {"detect": state.detect_ms, **state.milliseconds}
    if now_ms:
        milliseconds[phase] = milliseconds.get(phase, 0) + max(0, now_ms - state.phase_started_ms)
    return Change(
        cause=state.cause.value,
        signals=tuple(signal.value for signal in state.signals),
        source=state.from_primary,
        source_term=state.from_term,
        target=state.target,
        term=state.term,
        steps=_steps(milliseconds),
        total_ms=sum(milliseconds.values()),
        end_of_log=state.end_of_log,
        highest_commit_lsn_seen=state.highest_commit_lsn_seen,
        acknowledged_commits_lost=None,
        phase=phase,
    )


def _steps(milliseconds: Mapping[str, int]) -> tuple[Step, ...]:
    return tuple(Step(name, milliseconds[name]) for name in _STEPS if name in milliseconds)


def _commit_lsn(observed: Observed, status: ClusterStatus) -> int:
    computes = [
        last.report.commit_lsn
        for name, last in observed.computes.items()
        if last.report is not None and not _other_state(status, observed.members.get(name))
    ]
    logs = [log.commit_lsn for last in observed.safekeepers.values() if (log := _own_log(status, last.report))]
    return max([parse_lsn(status.commit_lsn), *computes, *logs])


def _own_log(status: ClusterStatus, report: SafekeeperReport | None) -> LogReport | None:
    """Returns the log of the state that serves. A safekeeper also has those of branches and of kept states."""
    logs = report.logs if report is not None else ()
    return next((log for log in logs if status.identity in (None, log.identity)), None)


def _other_state(status: ClusterStatus, member: ObservedMember | None) -> str:
    """Returns `Member.of_state`."""
    if member is None or member.role not in (Role.COMPUTE, Role.PAGE_SERVER) or status.identity is None:
        return ""
    branch = member.labels.get("branch", status.identity.branch)
    if branch == status.identity.branch:
        return ""
    return "new" if status.restore is not None and branch == status.restore.branch else "old"


def _of_other_state(observed: Observed, member: ObservedMember, state: str) -> Member:
    """Members of a new state are still starting and those of an old one are ending, so neither is a trouble."""
    row = Member(member.name, member.role, ROLES[member.role].title, state="is being removed", of_state=state)
    if state == "old":
        return row
    if member.role is Role.COMPUTE:
        row = _compute(row, observed.computes.get(member.name, LastReport()), 0)
    else:
        row = _page_server(row, observed.page_servers.get(member.name, LastReport()), 0)
    shown = "starts" if row.silence or not member.running else row.state
    return replace(row, state=shown, silence="", lag_bytes=None, lag_ms=None, note=row.note or member.start_problem)


def _member(observed: Observed, status: ClusterStatus, name: str, member: ObservedMember, commit: int) -> Member:
    if state := _other_state(status, member):
        return _of_other_state(observed, member, state)
    row = Member(name, member.role, ROLES[member.role].title, note=member.start_problem)
    is_stopped = status.is_without_safekeepers or (not member.instance and are_safekeepers_on_demand(observed))
    if member.role is Role.SAFEKEEPER and is_stopped:
        return replace(row, state=ASLEEP)
    if not member.running:
        row = replace(row, end=member.exit or "ended")
    match member.role:
        case Role.COMPUTE:
            row = replace(row, role=_role(status, member))
            if name == observed.endpoints.read_write:
                row = replace(row, clients="read-write")
            elif name in observed.endpoints.read_only:
                row = replace(row, clients="read-only")
            return _compute(row, observed.computes.get(name, LastReport()), commit)
        case Role.SAFEKEEPER:
            last = observed.safekeepers.get(name, LastReport[SafekeeperReport]())
            return _safekeeper(row, last, _own_log(status, last.report), commit)
        case Role.PAGE_SERVER:
            return _page_server(row, observed.page_servers.get(name, LastReport()), commit)
        case Role.POOLER | Role.PROXY:
            return _proxy(row, observed.proxies.get(name, LastReport()))
        case _:
            report = observed.reports.get(name, LastReport[StatusReport]()).report
            unreported = "runs" if ROLES[member.role].report is None else "starts"
            return replace(row, state=unreported if report is None else report.summary)


def _role(status: ClusterStatus, member: ObservedMember) -> str:
    if status.failover is not None and member.name == status.failover.target:
        return "new primary"
    if member.name == status.primary:
        return "primary" if status.failover is None else "old primary"
    return "spare" if SPARE in member.labels else "replica"


def _compute(row: Member, last: LastReport[ComputeReport], commit: int) -> Member:
    report, row = last.report, replace(row, silence=_silence(last))
    if report is None:
        return row
    if row.role == "spare" and report.state == "waiting_for_grant":
        return replace(row, state="ready")
    is_replica = report.role is ComputeRole.REPLICA
    return replace(
        row,
        state=report.state.replace("_", " "),
        term=f"{report.term}.{report.attempt}" if report.term else "",
        lsn=format_lsn(report.replay_lsn if is_replica else report.commit_lsn),
        lag_bytes=max(0, commit - report.replay_lsn) if is_replica else None,
        lag_ms=report.replay_lag_ms if is_replica else None,
        note=report.last_error or (report.start_error if cannot_start(report) else "") or row.note,
    )


def _safekeeper(row: Member, last: LastReport[SafekeeperReport], log: LogReport | None, commit: int) -> Member:
    row = replace(row, silence=_silence(last))
    if last.report is None:
        return row
    if log is None:
        return replace(row, state="no log")
    state = "disk full" if log.disk_full or last.report.disk_full else "serves" if log.serving else "does not serve"
    return replace(
        row,
        state="failed" if log.failed else state,
        term=f"{log.term}.{log.attempt}",
        lsn=format_lsn(log.flush_lsn),
        lag_bytes=max(0, commit - log.flush_lsn),
    )


def _page_server(row: Member, last: LastReport[PageServerReport], commit: int) -> Member:
    report, row = last.report, replace(row, silence=_silence(last))
    if report is None:
        return row
    return replace(
        row,
        state="layers lost" if report.lost_layers else _STANDINGS.get(report.standing, "serves"),
        shard=report.shard,
        generation=report.generation,
        lsn=format_lsn(report.ingested_lsn),
        lag_bytes=max(0, commit - report.ingested_lsn),
        note="; ".join(report.troubles) or row.note,
    )


def _proxy(row: Member, last: LastReport[ProxyReport]) -> Member:
    report, row = last.report, replace(row, silence=_silence(last))
    if report is None:
        return row
    pooler = report.pooler
    if pooler is None:
        return replace(row, state=f"{report.waiting} waiting, {report.connections} relayed")
    return replace(row, state=f"{pooler.state.value}, {pooler.clients} connected", note=pooler.problem or row.note)


def _silence[Report](last: LastReport[Report]) -> str:
    """Describes a member's silence. Only failed polls count, so a freshly started operator reports no member as silent."""
    if last.now is not None:
        return ""
    if not last.failures:
        return "not heard yet"
    return f"silent for {last.silent_ms / 1000:.1f} s ({last.problem.value})"
