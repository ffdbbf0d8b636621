"""Status of a LakebaseCluster: what the operator has granted, what it is doing, and what it reports to people.

All of it can be rebuilt from the safekeepers and object storage, and `accepted_spec` from a valid manifest. Grants (term,
generations, members, the target of a failover) are stored here before anything acts on them. Each write is conditional on the
status's version (`plan/model.py`, WriteStatus).
"""

from collections.abc import Iterable
from enum import StrEnum
from functools import lru_cache
from typing import Self

from pydantic import Field

from lakebase_operator.api.backup_status import BackupStatus, Borrowing
from lakebase_operator.api.branch_status import (
    BranchEntry,
    FirstError,
    History,
    KeptState,
    Origin,
    Reopening,
    RestoreAnswer,
    RestoreKind,
    RestoreRecord,
)
from lakebase_operator.api.client_status import Erasure, PauseState, SleepPhase, SleepState
from lakebase_operator.api.compute_size import ComputeSize
from lakebase_operator.api.crash_status import Crash
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.maintenance import HeldSpec, MaintenanceStatus
from lakebase_operator.api.migration_status import MigrationStatus
from lakebase_operator.api.model import OperatorModel
from lakebase_operator.api.roles import EntryRecord, ExtensionRecord
from lakebase_operator.api.slot_status import SlotStatus
from lakebase_operator.api.stream import STANDBY_PHASE, Handover, StandbyStatus, StreamStatus, sealed_text
from lakebase_operator.api.survival import Apart, MoveAttempts, Survives
from lakebase_operator.command_lines import Commands

UNSEEN = {"observedGeneration": -1}
"""The API server's default for a missing status. Flux and Helm would take a resource without a status for ready."""


class Identity(OperatorModel):
    """The UUIDs by which the engine knows this lakebase."""

    cluster: str
    branch: str


class ComputeGrant(OperatorModel):
    """A compute that should exist, and its UUID as a writer, to which terms are granted."""

    name: str
    writer: str
    is_spare: bool = False
    """The compute runs no PostgreSQL unless it is the primary. This never changes, so a failover to it restarts no pod."""
    drains_since_ms: int | None = Field(default=None, exclude_if=lambda value: value is None)
    """Since this Unix time in milliseconds, the replica gets no new clients. It is removed when its sessions have ended."""
    drains_for_restart: bool = Field(default=False, exclude_if=lambda value: not value)
    """The replica is then restarted instead."""


class SafekeeperGrant(OperatorModel):
    """A safekeeper that should exist. After its disk is lost, its number and name are never reused."""

    name: str
    member: int
    disk: str = ""
    """Identity of the disk, as reported by the safekeeper; empty until the first report."""
    restarts: int = 0
    """Restarts because its disk had failed, or `apart` had changed before it had a node."""
    is_on_trial: bool = False
    """Recently restarted after a disk failure. If the disk fails again, it counts as lost."""
    is_stand_in: bool = False
    """It replaces an absent one that may come back, so it waits for a node of its own."""
    is_moving: bool = False
    """The safekeeper takes the place of a healthy one that shares its node or zone with too many others."""
    apart: Apart | None = None
    """Applies until the safekeeper has a disk."""
    slept_on: str | None = None
    """The safekeeper's node when it was last stopped for a sleep."""
    has_portable_disk: bool = False
    """It has run on two nodes with the same disk, so a drain of its node need not end a sleep."""


class SafekeeperMark(OperatorModel):
    """What a safekeeper's disk was seen to have of a log. If it has less later, it was set back, as by a snapshot."""

    branch: str
    disk: str
    term: int = 0
    lsn: str = "0/0"
    """The end of its committed WAL; while it is in doubt, the position up to which it has to catch up."""
    is_in_doubt: bool = Field(default=False, exclude_if=lambda value: not value)
    """It was set back, and no primary has filled its log since."""
    was_set_back: bool = Field(default=False, exclude_if=lambda value: not value)


class ConfigurationMember(OperatorModel):
    """A safekeeper in a membership configuration."""

    member: int
    disk: str
    address: str


class Configuration(OperatorModel):
    """A numbered list of the log's safekeepers. It is joint while `newMembers` is set."""

    generation: int
    members: tuple[ConfigurationMember, ...] = Field(fail_fast=True)
    new_members: tuple[ConfigurationMember, ...] | None = Field(default=None, fail_fast=True)


class ShardGrant(OperatorModel):
    """A shard and the generation of its owner."""

    shard: int
    begin: int
    end: int
    generation: int
    disk: str = ""
    """The volume on which this generation began; empty until the operator has seen it."""


class ReshardCause(StrEnum):
    """Why the shards change."""

    DECLARED = "Declared"
    BUSY = "Busy"
    BEHIND = "Behind"
    LARGE = "Large"
    IDLE = "Idle"
    FOUND = "Found"
    """The stored shard map has a change under way that the status did not know of."""


class ReshardPhase(StrEnum):
    """The current phase of a change of the shards, in which new shards (heirs) take the place of others (their parents)."""

    BEGIN = "begin"
    """The heirs are granted, and are being stored in the shard map."""
    FILL = "fill"
    """The heirs' page servers start, fetch layers, and catch up."""
    GIVE_UP = "giveUp"
    """The heirs are being stored as leaving."""
    SWITCH = "switch"
    """The stored map has the heirs as serving. Computes keep the parents until every heir admits readers."""
    DRAIN = "drain"
    """Computes get the new map. The parents stay while they have readers."""
    RETIRE = "retire"
    """The page servers of the leaving shards are removed."""


class ReshardState(OperatorModel):
    """A change of the shards in progress."""

    phase: ReshardPhase
    cause: ReshardCause
    from_shards: int
    to_shards: int
    """The number of shards after the change."""
    joining: tuple[ShardGrant, ...] = ()
    """The heirs, until computes are given them."""
    leaving: tuple[int, ...] = ()
    """The parents after the switch, or the heirs of a change that was given up."""
    problem: str = ""
    """Why the change is given up; empty if it is not, or is merely not wanted any more."""
    generation: int = 0
    """The generation of the spec when the change began or failed."""
    started_ms: int
    """Unix time in milliseconds."""
    stored_ms: int = 0
    """When the operator learned that the heirs are stored; their time to get ready counts from here."""
    switched_ms: int | None = None
    """When the operator learned of the switch; absent before the switch, and in a change that was given up."""


class ReshardRecord(OperatorModel):
    """A change of the shards that has ended."""

    cause: ReshardCause
    from_shards: int
    to_shards: int
    is_done: bool = False
    """False: the change was given up."""
    problem: str = ""
    """Why the change failed; empty if it is done, or was not wanted any more."""
    generation: int = 0
    """The generation of the spec when the change began or failed."""
    milliseconds: int
    finished_ms: int
    """Unix time in milliseconds."""


class Split(OperatorModel):
    """The range and the load of a shard just before the operator halved it, to tell later whether that has helped."""

    begin: int
    end: int
    busy_permille: int
    layer_bytes: int
    index_bytes: int = 0

    @property
    def halves(self) -> tuple[tuple[int, int], tuple[int, int]]:
        """The ranges of the two heirs."""
        middle = (self.begin + self.end) // 2
        return (self.begin, middle), (middle, self.end)


class FailoverCause(StrEnum):
    """Why the writer changes."""

    BOOTSTRAP = "Bootstrap"
    PRIMARY_UNREACHABLE = "PrimaryUnreachable"
    TARGET_UNREACHABLE = "TargetUnreachable"
    SWITCHOVER = "Switchover"
    """Also the planned restart of an only primary. Earlier releases cannot read a status with a further cause."""
    FORCED = "Forced"
    FENCE_RELEASED = "FenceReleased"
    """`spec.fenced` changed from true to false."""
    WAKE = "Wake"
    """The lakebase was asleep."""
    TERM_UNKNOWN = "TermUnknown"
    """The safekeepers know a later term than the status, granted to a writer that is not a compute of this cluster."""


class Signal(StrEnum):
    """A sign that the primary is gone. Several signals from the same source count as one."""

    # `plan/operations/failover/detection.py` assigns each signal to its source.
    AGENT_SILENT = "AgentSilent"
    WRITER_SILENT = "WriterSilent"
    PROCESS_GONE = "ProcessGone"
    NO_QUORUM = "NoQuorum"
    LEASE_LOST = "LeaseLost"
    AGENT_FAILED = "AgentFailed"
    GRANT_LOST = "GrantLost"
    """The primary's agent reports that it has no grant for the current term."""


class FailoverPhase(StrEnum):
    """The current phase of a change of the writer. The change begins when it is recorded here, and ends with `switch`."""

    FENCE = "fence"
    """A majority of safekeepers is fenced with the new term. Earlier writers that still answer are asked to end."""
    PROMOTE = "promote"
    """The target gets the grant, elects itself, replays to the end of the log, and opens for writes."""
    SWITCH = "switch"
    """The read-write endpoint is pointed at the target."""
    STOPPED = "stopped"
    """The log ends below a commit that a member reported, so a person must decide (EndOfLogBelowCommit)."""


class FenceAnswer(OperatorModel):
    """What one safekeeper answered to the fence."""

    member: int
    flush_lsn: str
    last_term: int
    last_attempt: int
    generation: int
    promise_remaining_ms: int


class FailoverState(OperatorModel):
    """A failover or switchover in progress."""

    phase: FailoverPhase
    cause: FailoverCause
    signals: tuple[Signal, ...] = ()
    from_primary: str = ""
    from_term: int = 0
    predecessors: tuple[str, ...] = ()
    """Computes that may have been the writer before; each must be proven to have ended. `?` stands for an unknown writer."""
    target: str
    writer: str
    """The target's UUID as a writer."""
    term: int
    request: str = ""
    """Identifier of the request that caused the change, if any."""
    started_ms: int
    """Unix time in milliseconds; for information only."""
    phase_started_ms: int
    detect_ms: int = 0
    """Milliseconds from the first sign that the primary was gone until the change was recorded."""
    milliseconds: dict[str, int] = Field(default_factory=dict)
    """How long each finished phase took."""
    fenced: tuple[FenceAnswer, ...] = ()
    """The answers of a majority of safekeepers to the fence; set from the phase `promote` on."""
    end_of_log: str = ""
    """The highest WAL position among the fenced majority. No commit lies beyond it."""
    highest_commit_lsn_seen: str = "0/0"
    predecessor_ended: bool = False
    """The grant told the target that all predecessors have ended, so it need not wait for their read leases."""
    accept_lost_commits: bool = False
    """A person has allowed the change to go on although the log ends below a reported commit."""

    @property
    def topic(self) -> Topic:
        """What people call this change: a first start and a wake are no failovers to them."""
        return Topic.START if self.cause in (FailoverCause.BOOTSTRAP, FailoverCause.WAKE) else Topic.FAILOVER


class FailoverEnd(OperatorModel):
    """The primary and the term before or after a finished change of the writer."""

    primary: str
    term: int


class FailoverRecord(OperatorModel):
    """A finished change of the writer."""

    cause: FailoverCause
    signals: tuple[Signal, ...]
    source: FailoverEnd = Field(validation_alias="from", serialization_alias="from")
    to: FailoverEnd
    request: str = ""
    """Identifier of the request that caused the change, if any."""
    end_of_log: str
    milliseconds: dict[str, int]
    highest_commit_lsn_seen: str
    # Needs a default: Kubernetes drops null fields, so a missing field must be read as None.
    acknowledged_commits_lost: int | None = None
    """0 if the new primary has every commit that any member reported. Absent if that could not be verified."""
    finished_ms: int
    """When the change finished, as Unix time in milliseconds."""


class Refusal(OperatorModel):
    """The last request that was refused."""

    request: str
    """Identifier of the request."""
    problem: str


class Topic(StrEnum):
    """What a line of `status.waiting` is about. It is stored before the line's first colon, and the rest is for people only."""

    START = "start"
    FAILOVER = "failover"
    RESTORE = "restore"


class Condition(OperatorModel):
    """A Kubernetes condition. `reason` is a stable word, and `message` a stable text without times."""

    type: str
    status: str
    reason: str
    message: str = ""

    @staticmethod
    @lru_cache(maxsize=1024)  # Each plan makes the same ones, and two statuses compare faster if they share them.
    def of(kind: str, is_true: bool, reason: str, message: str = "") -> Condition:
        """Returns the condition of this type."""
        return Condition(type=kind, status=str(is_true), reason=reason, message=message)

    @property
    def member(self) -> str:
        """In a condition about one member: its name, which is stored before the message's first colon."""
        return self.message.partition(": ")[0]


class MemberCounts(OperatorModel):
    """How many members of each role are healthy, as `ready/wanted`."""

    safekeepers: str = "0/0"
    page_servers: str = "0/0"
    replicas: str = "0/0"
    spares: str | None = None
    """Only with `spec.compute.spares`."""
    poolers: str | None = None
    """Only with `spec.pooler`."""


class Volumes(OperatorModel):
    """For each role, the declared size that all of its volumes have reached."""

    safekeepers: str | None = None
    page_servers: str | None = None


class Bootstrap(OperatorModel):
    """Progress of the lakebase's creation."""

    import_attempts: int = 0
    """How often the import was started for the generation of the spec in `importGeneration`."""
    import_generation: int = 0

    log_created: bool = False
    """The log was seen on a majority of safekeepers. From then on, an empty safekeeper has lost its data."""
    declared: bool = False
    """The declared user and database exist, and so do the operator's objects in the schema `lakebase`."""
    is_from_backup: bool = False
    """The pages are those of a backup, so the database is prepared like a branch before clients may connect."""
    is_prepared: bool = False
    """In a branch or a restored state: the primary runs with the declared settings, and clients may connect."""
    warning: str = ""
    """In a branch or a restored state: names the prepared transactions that it began with. After an import: what was left out."""
    has_run_statements: bool = False
    """In a branch: its database has a record of `onCreateSQL`, even if the spec has none."""
    prepared_lsn: str = ""
    prepared_ms: int = 0
    """In a branch with `onCreateSQL`: a position and a time behind those statements. No branch is made of an earlier moment."""


class Grants(OperatorModel):
    """The log, the shards and the members of one branch. A restore replaces them all at once."""

    identity: Identity | None = None
    bootstrap: Bootstrap = Bootstrap()
    postgres_major: int = POSTGRES_MAJOR
    """The major version of PostgreSQL that runs."""
    term: int = 0
    """The number of the current primary's term. During a failover it is the new primary's."""
    fenced_term: int = 0
    """The last term that was granted to no writer, because `spec.fenced` was true or the lakebase fell asleep."""
    primary: str = ""
    """The primary's name. During a failover it is the old primary."""
    unproven: tuple[str, ...] = ()
    """Earlier writers whose read leases may still be valid, until the current one has a lease. `?` is an unknown writer."""
    computes: tuple[ComputeGrant, ...] = ()
    safekeepers: tuple[SafekeeperGrant, ...] = ()
    membership: Configuration | None = None
    shards: tuple[ShardGrant, ...] = ()
    """The shards that computes read from, in the order of their ranges."""
    shard_map_version: int = 0
    """Version of the map that computes get. It rises with each change of `shards`, new generations included."""
    stored_map_version: int = 0
    """Version of the shard map in object storage that this status follows; 0 until the shards first change."""
    next_shard: int = 0
    """The first shard number that the stored map has not used; 0 until the shards first change."""
    resharding: ReshardState | None = None
    last_resharding: ReshardRecord | None = None
    stripe_blocks: int = 0
    """Blocks per stripe, as in `cluster.json`. It never changes in a lakebase."""
    failover: FailoverState | None = None
    commit_lsn: str = "0/0"
    """The committed WAL position when the status last changed for another reason."""
    failovers: tuple[FailoverRecord, ...] = ()
    """The last five failovers and switchovers, newest first."""
    entries: tuple[EntryRecord, ...] | None = None
    """Only with `spec.roles`, `spec.databases`, `spec.pooler` or a `Database`."""
    ledger_serial: int = Field(default=0, exclude_if=lambda value: not value)
    """The version of the database's own record of entries that `entries` goes with."""

    def grants(self) -> dict[str, object]:
        """The fields of this class by name, without those that a status adds."""
        return {name: getattr(self, name) for name in Grants.model_fields}

    @property
    def spares(self) -> tuple[str, ...]:
        """The names of the spares, without one that has become the primary."""
        return tuple(grant.name for grant in self.computes if grant.is_spare and grant.name != self.primary)

    @property
    def draining(self) -> tuple[str, ...]:
        """The names of the replicas that get no new clients, and are about to be removed or restarted."""
        return tuple(it.name for it in self.computes if it.drains_since_ms is not None and it.name != self.primary)

    @property
    def surplus(self) -> tuple[str, ...]:
        """The names of the replicas that drain in order to be removed."""
        return tuple(it.name for it in self.computes if it.name in self.draining and not it.drains_for_restart)

    @property
    def owned_shards(self) -> tuple[ShardGrant, ...]:
        """The shards whose page servers are kept running: those that computes read from, and the heirs that are stored."""
        change = self.resharding
        return self.shards if change is None or change.phase is ReshardPhase.BEGIN else (*self.shards, *change.joining)

    @property
    def serving_shards(self) -> tuple[ShardGrant, ...]:
        """The shards that serve according to the stored map. In the phase `switch`, `shards` still has their parents."""
        change = self.resharding
        if change is None or change.phase is not ReshardPhase.SWITCH:
            return self.shards
        staying = [grant for grant in self.owned_shards if grant.shard not in change.leaving]
        return tuple(sorted(staying, key=lambda grant: grant.begin))

    def with_owners(self, grants: Iterable[ShardGrant]) -> Self:
        """Returns a copy with other grants for some of its shards, heirs included."""
        by_shard = {grant.shard: grant for grant in grants}
        change = self.resharding
        if change is not None:
            change = change.but(joining=tuple(by_shard.get(it.shard, it) for it in change.joining))
        return self.but(shards=tuple(by_shard.get(it.shard, it) for it in self.shards), resharding=change)

    @property
    def is_fenced(self) -> bool:
        """Whether the highest term was granted to no writer. Once a majority of safekeepers knows it, no writer can commit."""
        return self.term > 0 and self.term == self.fenced_term


class RestorePhase(StrEnum):
    """The current phase of a restore or an undo. Clients go on with the old state until `fence`."""

    BRANCH = "branch"
    """The restored state is made in object storage."""
    START = "start"
    """The state gets its members, until its primary runs."""
    COMMIT = "commit"
    """The state is being stored as the main branch. From here on the restore only goes forward."""
    FENCE = "fence"
    """The status has the new state. The endpoints are closed until a majority of the safekeepers has fenced the old log."""


class UpgradeState(OperatorModel):
    """What a restore has besides if it is a major upgrade. The old state then has no writer from the start."""

    to_major: int
    limit_ms: int
    """The upgrade is given up if writes have waited for this long, and it has not reached the phase `commit`."""
    old_primary: str
    end_of_log: str = ""
    """The position behind the old state's last commit; empty until its primary has stopped and its log is fenced."""


class RestoreState(OperatorModel):
    """A restore, an undo or a major upgrade in progress."""

    kind: RestoreKind
    phase: RestorePhase
    request: str
    from_branch: str
    branch: str
    """UUID of the state that is to serve."""
    lsn: str = ""
    at_ms: int = 0
    has_subscriptions: bool = False
    lacks_earlier: bool = False
    """The records of earlier restores could not be read from the state that is left."""
    first_shard: int = 0
    """The number of the restored state's first shard."""
    successor: Grants | None = None
    """The grants of the state that is to serve, in the phases `start` and `commit`."""
    upgrade: UpgradeState | None = None
    started_ms: int
    phase_started_ms: int
    """Unix time in milliseconds."""

    @property
    def word(self) -> str:
        """What people call it: `restore`, `undo` or `upgrade`."""
        return "upgrade" if self.upgrade else self.kind.value.lower()


class ClusterStatus(Grants):
    """What the operator has granted, what it is doing, and what it reports to people."""

    observed_generation: int = 0
    accepted_spec: dict[str, object] | None = None
    """On Kubernetes: the last valid spec, if it is at most 256 KiB. The operator follows it while the current spec is refused."""
    previous_spec: dict[str, object] | None = None
    """On Kubernetes: the spec before a change that waits for its first pod. Lost members whose new pod is refused use it."""
    refused_generation: int = 0
    """The generation of a spec that the operator has refused (`ManifestRefused`), or 0."""
    phase: str = ""
    progress_ms: int = Field(default=0, exclude_if=lambda value: not value)
    """When an import, a restore or a page server that loads its data was last seen to advance, as Unix time in milliseconds."""
    declared_shards: int = 0
    """`spec.pageServers.shards` as the operator last saw it; 0 if it is left out, and `splitsBySize` is set."""
    splits_by_size: bool = Field(default=False, exclude_if=lambda value: not value)
    """Without `shards` and `autoscale`, large shards are split. Unset if an earlier release has created the lakebase."""
    ignores_declared_shards: bool = False
    """An older operator ran another number of shards than declared. They stay until `spec.pageServers.shards` changes."""
    splits: tuple[Split, ...] = ()
    shards_note: str = ""
    """Why the operator does or does not change the shards by their load or size, or why `pageServers.shards` is ignored."""
    compute_size: ComputeSize | None = Field(default=None, exclude_if=lambda value: value is None)
    """Only with `spec.compute.autoscale`, while the lakebase is awake."""
    last_request: str = ""
    """Identifier of the last request that was accepted or refused."""
    refusal: Refusal | None = None
    safekeeper_marks: tuple[SafekeeperMark, ...] = Field(default=(), exclude_if=lambda value: not value)
    end_of_log: str = ""
    """With `PagesAheadOfLog`: the end of the safekeepers' WAL. An export as of this position has every commit."""
    conditions: tuple[Condition, ...] = ()
    summary: str = ""
    """The most important problem, in one line. Empty if all is well."""
    members: MemberCounts = MemberCounts()
    survives: Survives | None = None
    """The largest loss that the lakebase would survive now; see the condition `FaultTolerant`. Absent in a Branch."""
    spreads: bool = False
    """Safekeepers move without `spec.mustSurvive`. False if an earlier release made the lakebase, or its status was rebuilt."""
    move_attempts: MoveAttempts | None = None
    audited_databases: tuple[str, ...] | None = None
    """The databases that have declared pgaudit, and have not removed it with `ensure: absent`. They keep its library loaded."""
    extension_images: dict[str, str] | None = Field(default=None, exclude_if=lambda value: value is None)
    """The images of extensions that computes have run with, by package; empty for those beside the engine's image. They stay
    until `spec.postgres.extensionImages` says `ensure: absent`.
    """
    imageless_extensions: tuple[str, ...] | None = Field(default=None, exclude_if=lambda value: value is None)
    """The extensions that were declared under a release without such images. They get one only by `extensionImages`."""
    extensions: tuple[ExtensionRecord, ...] | None = Field(default=None, exclude_if=lambda value: value is None)
    """The declared extensions with a library to load, except pg_cron, pgaudit and pg_stat_statements."""
    replicas: int = 0
    """Number of read replicas that serve queries; for the `scale` subresource."""
    selector: str | None = Field(default=None, exclude_if=lambda value: value is None)
    """On Kubernetes: selects the pods of these replicas, for autoscalers."""
    waiting: tuple[str, ...] = ()
    first_errors: tuple[FirstError, ...] = ()
    """The repeating errors that `conditions` and `waiting` quote."""
    not_in_force: tuple[str, ...] | None = None
    """Changes of the manifest that have not taken effect yet, by member. Absent if an older operator wrote the status."""
    maintenance: MaintenanceStatus | None = Field(default=None, exclude_if=lambda value: value is None)
    """Only with `spec.maintenance` or the chart's `rollouts.atOnce`, and during `restart`."""
    started_with: HeldSpec | None = Field(default=None, exclude_if=lambda value: value is None)
    """Without `spec.maintenance`: the values whose change restarts members. A window that arrives with a change holds these."""
    volumes: Volumes | None = None
    """On Kubernetes: the smallest volume sizes that can still be declared. A size that no volume ever had can be corrected."""
    history: History | None = None
    """How far back branches and restores reach, and what that costs."""
    deleted_data_in: tuple[str, ...] = Field(default=(), exclude_if=lambda value: not value)
    """What keeps deleted data, in words."""
    slots: tuple[SlotStatus, ...] | None = None
    """The logical replication slots, 20 at most: the invalid ones, then those that hold the most WAL."""
    migrations: tuple[MigrationStatus, ...] | None = None
    """The databases that `migrate` is copying into the lakebase. Absent in a Branch."""
    crashes: tuple[Crash, ...] | None = None
    """The last crash of each member within a day, newest first."""
    awaits_store_for: str | None = None
    """The page server that is stopped for a restart or a sleep as soon as object storage answers."""
    backup: BackupStatus | None = None
    """Only with `spec.backup`."""
    stream: StreamStatus | None = Field(default=None, exclude_if=lambda value: value is None)
    """Only with `spec.backup.stream`, or after a standby has taken over."""
    standby: StandbyStatus | None = Field(default=None, exclude_if=lambda value: value is None)
    """Only with `spec.standby`."""
    borrowing: Borrowing | None = None
    """Only with `spec.bootstrap.restore`, once a page server has reported."""
    origin: Origin | None = None
    """Only in a Branch."""
    branches: tuple[BranchEntry, ...] = ()
    """In a LakebaseCluster, all its branches; in a Branch, its children that are still being created."""
    branch_list_version: int = 0
    """Version of the branch list in object storage that this status follows; 0 until the first branch or restore."""
    removing: tuple[str, ...] = ()
    """UUIDs of the branches and states whose data is being removed."""
    first_free_shard: int = 0
    """No state of this lakebase has a shard with this or a higher number; 0 until the first restore."""
    restore: RestoreState | None = None
    restore_answer: RestoreAnswer | None = None
    restores: tuple[RestoreRecord, ...] = ()
    """The last restores and undos, newest first."""
    saved_restores: str = ""
    """Names the newest of `restores` that the database has a copy of."""
    lacks_restores: bool = False
    """The status was lost or out of date, and that copy is yet to be read."""
    reopening: Reopening | None = None
    kept: tuple[KeptState, ...] = ()
    """The states that an undo can return to, the most recently replaced first."""
    sleep: SleepState | None = None
    """Absent while the lakebase is awake; the condition `Asleep` then says why."""
    upkeep_ms: int | None = Field(default=None, exclude_if=lambda value: value is None)
    """With `compute.storageSleepAfter`: the page servers' last long run."""
    erasure: Erasure | None = Field(default=None, exclude_if=lambda value: value is None)
    door_for_branches: str | None = None
    """On Kubernetes: the lakebase's proxy, if it holds the clients of its branches, too."""
    pause: PauseState | None = None
    restarted_term: int = 0
    """The term whose primary the operator is restarting in place; otherwise 0."""

    def holds(self, condition: str) -> bool:
        """Whether a condition is True."""
        return any((known.type, known.status) == (condition, "True") for known in self.conditions)

    def reason(self, reason: str) -> Condition | None:
        """Returns the condition that has this reason, or None."""
        return next((known for known in self.conditions if known.reason == reason), None)

    def waits_of(self, topic: Topic) -> list[str]:
        """The texts of the lines of `waiting` that have this topic."""
        return [text for about, _, text in (line.partition(": ") for line in self.waiting) if about == topic]

    def difference_of(self, member: str) -> str:
        """The line of `not_in_force` about a member, whose name is stored as its first word; empty if there is none."""
        return next((line for line in self.not_in_force or () if line.partition(" ")[0] == member), "")

    def with_grants(self, state: Grants) -> Self:
        """Returns this status with the log, the shards and the members of another state."""
        return self.but(**state.grants())

    @property
    def upgrade(self) -> UpgradeState | None:
        """The upgrade that is about to replace this state, and has taken its writer away."""
        return self.restore.upgrade if self.restore and self.restore.phase is not RestorePhase.FENCE else None

    @property
    def is_being_promoted(self) -> bool:
        """Whether this standby is on its way to its first write."""
        standby = self.standby
        return (
            standby is not None
            and bool(standby.promotion or standby.seal)
            and self.phase in (STANDBY_PHASE, "Bootstrapping")
        )

    @property
    def promotion_failure(self) -> str:
        """The lines of `failed_promotion_text` if a promotion has failed after its seal; otherwise empty."""
        failed = self.reason("ImportFailed")
        return failed.message if failed is not None and self.standby is not None else ""

    @property
    def sealed_by(self) -> str:
        """UUID of the standby that has taken over; empty if none is known to have."""
        return self.stream.sealed_by if self.stream else ""

    @property
    def has_handed_over(self) -> bool:
        """Whether the standby has taken over after a handover."""
        return self.stream is not None and self.stream.has_handed_over

    def sealed_text(self, command: Commands) -> str:
        """Says why this lakebase is fenced after a seal."""
        return sealed_text(command, self.sealed_by, has_handed_over=self.has_handed_over)

    @property
    def handover(self) -> Handover | None:
        """The planned move that has taken the writer away."""
        return self.stream.handover if self.stream else None

    @property
    def is_asleep(self) -> bool:
        """Whether the lakebase has no compute because it is unused. `is_fenced` is true then, too."""
        return self.sleep is not None and self.sleep.phase is SleepPhase.ASLEEP

    @property
    def is_storage_asleep(self) -> bool:
        """Whether the lakebase has no page server either."""
        return self.sleep is not None and self.sleep.storage is not None and self.sleep.storage.is_stopped

    @property
    def is_without_safekeepers(self) -> bool:
        """Whether a branch needs no safekeeper, or those of a lakebase are stopped."""
        return self.sleep is not None and self.sleep.storage is not None and self.sleep.storage.without_safekeepers

    @property
    def are_pages_on_demand(self) -> bool:
        """Whether the page servers sleep, or do not serve yet after a sleep."""
        return any((it.type, it.reason) == ("PageService", "OnDemand") for it in self.conditions)

    @property
    def is_waking(self) -> bool:
        """Whether the first compute after a sleep is yet to serve."""
        return self.sleep is not None and self.sleep.phase is SleepPhase.WAKING
