"""The planner's types: observations, steps, outcomes and plans.

The planner relies on these rules, which each platform has to keep (`docs/internals/control-plane.md`, "The seam"):

- An observation reads the stored status *first*. So a fact with `age_ms` 0 is newer than the write of that status. Proofs such as
  "a majority was fenced, and then the old writer ended" depend on this order.
- A platform reports what members answered and what it saw itself, and infers nothing. A process has ended only if its exit was
  seen; silence is reported as silence.
- The steps of one plan are independent and idempotent. They run concurrently, and each may fail, be lost, or arrive late.
- Only WriteStatus changes the status, by compare-and-swap.
- Decisions use ages and durations, because clocks may be wrong. `now_ms` is recorded in the status, and decides only when a
  stalled change of the writer starts over, how long a switchover waits for its target, when certificates are due, and the
  time limits and pauses of changes of the shards, the time limits of a restore, when branches and kept states expire,
  when backups, verifications and failed roles are due, and the time limits of a pause, falling asleep and
  moves of safekeepers, and whether the maintenance window is open.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from types import MappingProxyType

from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import ClusterStatus, Configuration, Identity
from lakebase_operator.api.stream import SealedState
from lakebase_operator.command_lines import Commands
from lakebase_operator.plan.branch_model import (
    BranchList,
    BranchStep,
    DatabaseReply,
    DeclaredBranch,
    FirstStart,
    FlushLayers,
    FoundMoment,
    Host,
)
from lakebase_operator.plan.certificate_model import Certificates, RenewAuthority
from lakebase_operator.plan.client_model import ActivityReport, ProxyReport, ProxyStep
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.operations.failover.step_types import Demote, Grant
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap, ForgetShard
from lakebase_operator.plan.operations.restore.step_types import ReadRestores, SavedRestores, SaveRestores
from lakebase_operator.plan.operations.sizes.step_types import Load, ObservedRequests, SetRequests
from lakebase_operator.plan.operations.standby.step_types import CommitLogEnd, CompareLogins, LoginsReply
from lakebase_operator.plan.reports import (
    ComputeReport,
    LastReport,
    ObservedMigrations,
    PageServerProgress,
    PageServerReport,
    SafekeeperReport,
    ShardRange,
    StorageTrouble,
    StoredShardMap,
)
from lakebase_operator.plan.roles_model import DeclareRoles, RolesReply, SetClientCertificate, Tenant
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.roles import StatusReport
from lakebase_operator.resources.shard_map import ShardAddress
from lakebase_operator.resources.site import Role, Site

HASHES = 1 << 32
"""The number of hash values that the shards divide among them."""


# ---- facts ----


class ResizeState(StrEnum):
    """How far a running member is from the declared processors and memory."""

    NOT_ASKED = "not asked"
    PENDING = "pending"
    """The platform has accepted the new size, and the node has not applied it yet."""
    REFUSED = "refused"
    """The platform or the node cannot give this size to the running member."""


@dataclass(frozen=True)
class ObservedResize:
    """A running compute's pod differs from the declared one in its resources alone."""

    state: ResizeState
    revision: str
    """The member's `revision` once it has the declared resources."""
    lowers_memory_limit: bool = False
    """Or lowers the request so far that the buffers may exceed it."""
    pending_ms: int = 0
    """How long the state has been PENDING."""
    message: str = ""
    """Why the resize is pending or refused, for people."""


@dataclass(frozen=True)
class ObservedMember:
    """What the platform knows about a member without asking it: its process and its disk."""

    name: str
    role: Role
    running: bool
    """False is proof that the process and all its children have ended, or never started. A platform that has lost sight of a
    member reports True, with `sighted` False.
    """
    sighted: bool = True
    lost: bool = False
    """The platform can no longer manage the member: its machine is gone, or its pod was deleted by force. The process may run on
    for ever, so a replacement needs another name. Implies `sighted` False.
    """
    leaving: bool = False
    """The process was told to stop, for example by an eviction, and has a moment left to hand over."""
    cordoned: bool = False
    """The member's node is cordoned, and may be drained soon. For a safekeeper that sleeps: its last node is, or is gone."""
    machine: str = ""
    """The member's node; empty if unknown, or on the operator's own machine."""
    zone: str = ""
    """The zone of that node; empty if it has none, or if unknown."""
    instance: str = ""
    """Identifies the current or last process, and changes with each start; empty if the member never started."""
    running_ms: int = 0
    """Time since the process started; 0 if it is not running."""
    ended_ms: int = 0
    """Time since the process ended; 0 while it runs."""
    quick_ends: int = 0
    """Consecutive processes that ended within 5 s of their start."""
    exit: str = ""
    """How the last process ended, or why the member is lost, for people."""
    killed_for: str = ""
    """The words of the member's node if that has ended the process, as in an eviction."""
    revision: str = ""
    """Revision of the manifest that the process was started with."""
    digest: str = ""
    """Digest of the manifest whose files are in place."""
    labels: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    """Labels of the manifest that was last put in place."""
    disk: str = ""
    """Identity of the member's volume, chosen at random when the volume was created; empty if there is no volume."""
    disk_bytes: int = 0
    """Size of the volume; 0 if there is none yet, or the platform has no sizes."""
    is_stray: bool = False
    """The member's pod was restored from a backup, not created by an operator for this lakebase."""
    stays_small: bool = False
    """A larger volume is declared, but the volume cannot grow."""
    size_refusal: str = ""
    """With `stays_small`: the platform's reason."""
    start_problem: str = ""
    """Why the process cannot start, for people: a port in use, a missing image. With `running`, the platform is still trying."""
    has_other_image: bool = False
    """A compute whose restart will bring another image, and so perhaps another PostgreSQL."""
    lacks_extensions: bool = False
    """A compute whose restart will bring the image of an extension."""
    needs_other_room: bool = False
    """The only declared compute, if its next pod might not fit where this one runs: it requests more, or has other rules."""
    lacks_node_disk: bool = False
    """A pod that has waited for a node with room for all budgets of its disk, and could request its cache alone."""
    oversized_ms: int = 0
    """How long a compute's pod that requests more than the `min` of `autoscale` has been without a node."""
    gives_way: bool = False
    """A page server's or safekeeper's pod that has waited for a node in vain, and whose successor would ask for another one."""
    former_pod: str = ""
    """Why no node took the declared pod, if the member has its former one instead."""
    is_unready: bool = False
    """A pooler to which its Service sends no clients yet."""
    resize: ObservedResize | None = None
    """While this is set, `revision` matches no manifest, so an EnsureMember can restart the member instead."""
    requests: ObservedRequests | None = None
    """Only for a running pod with `spec.compute.autoscale`."""


@dataclass(frozen=True)
class Location:
    """A node and its zone, which is empty if it has none."""

    node: str
    zone: str = ""


@dataclass(frozen=True)
class LoadMinute:
    """A page server's mean processor time and its least lag in one minute."""

    busy_permille: int
    lag_bytes: int


@dataclass(frozen=True)
class ShardLoad:
    """A page server's load, as far as this operator has observed it (`load.py`)."""

    minutes: tuple[LoadMinute, ...] = ()
    """The last few full minutes, oldest first."""
    idle_ms: int = 0
    """How long the page server has been idle."""
    open_ms: int = 0
    """The observed part of the current minute."""
    open_busy: int = 0
    """In the current minute: the sum of `busy_permille` times milliseconds."""
    open_lag_bytes: int = 0
    """In the current minute: the least lag."""


@dataclass(frozen=True)
class ClusterDescription:
    """`cluster.json`: the facts about a lakebase that never change. The import writes this file last."""

    identity: Identity
    system_id: str
    segment_bytes: int
    start_lsn: Lsn
    timeline: int
    next_full_xid: str
    stripe_blocks: int
    shards: tuple[ShardRange, ...]
    postgres_major: int = POSTGRES_MAJOR
    may_be_written: bool = True
    """Whether there may be commits since the import. False if no page server has ever claimed a shard, because PostgreSQL cannot
    start without pages. Checked only while the status does not know the lakebase.
    """
    shard_map: StoredShardMap | None = None
    """The newest stored map when the file was read. It replaces `shards`, which are those of the import."""


class StoreAnswer(StrEnum):
    """What object storage said about `cluster.json`."""

    FOUND = "found"
    ABSENT = "absent"
    """Object storage answered that the file does not exist."""
    UNKNOWN = "unknown"
    """Object storage did not answer, or was not asked because the cluster's UUID is unknown."""


class JobState(StrEnum):
    """The state of a one-shot job."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"


@dataclass(frozen=True)
class ObservedJob:
    """A job that was started. The platform remembers it until it is removed, or replaced by another run."""

    name: str
    key: str
    """Identifies the run: the `key` of the step that started it."""
    state: JobState
    message: str = ""
    """The job's last message; while the state is RUNNING, why the job has not begun. For a backup or a verification that has
    succeeded: its whole report.
    """
    progress: str = ""
    """The running job's own progress message; empty if there is none."""
    ended_ms: int = 0
    """Time since the job ended."""
    is_denied: bool = False
    """The job failed because object storage denied access."""
    is_interrupted: bool = False
    """The job ended with its operator. That does not count as a failure, however often it happens."""
    is_evicted: bool = False
    """Kubernetes ended the job's pod."""


@dataclass(frozen=True)
class Endpoints:
    """The computes that the client endpoints lead to. An endpoint without a compute refuses connections."""

    read_write: str = ""
    read_only: tuple[str, ...] = ()
    is_stale: bool = False
    """Only in observations: an endpoint is incomplete, differs from its declaration, or leads to the address of a compute that is
    gone, which another pod may get.
    """
    proxy: str = ""
    """The proxy that all endpoints without a compute lead to. Set only on Kubernetes, while `read_write` is empty."""
    proxy_port: int = 0
    """In a branch whose `proxy` is the lakebase's: the port for its writers. That for its readers is the next one."""
    is_asleep: bool = False
    why: str = ""
    draining: tuple[str, ...] = ()
    """These three only with a local proxy, and as in a `Route`."""


@dataclass(frozen=True)
class ObservedFleet:
    """What the operator asks of all its lakebases, and this one's place among them. Empty on one machine."""

    engine_image: str = ""
    has_turns: bool = False
    """Only some lakebases at a time may roll a new engine image out."""
    has_turn: bool = False
    """Offered only while the stored status has `wants_turn`."""
    stopped_by: str = ""
    """`namespace/name` of a lakebase whose rollout has failed."""
    running_engine_image: str = ""
    running_postgres_image: str = ""
    """These two: what all running members were started with; empty if they differ, or if it is not known."""
    extension_images: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    """The `Images` that the computes are to have."""
    used_extension_images: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    """Those that a compute has run with, to be kept in the status."""
    withheld_extension_images: tuple[str, ...] = ()
    """The keys that `extension_images` lacks until a primary serves, since they have kept computes from starting."""
    imageless_extensions: tuple[str, ...] | None = None
    """To be kept in the status, too."""


@dataclass(frozen=True)
class Stored:
    """The stored status, and its version for the compare-and-swap."""

    status: ClusterStatus
    version: str


class RequestKind(StrEnum):
    """What a person may ask for."""

    SWITCHOVER = "switchover"
    FAILOVER = "failover"
    RESTART = "restart"
    """`to` is `now` if it is not to wait for the maintenance window."""
    CANCEL_RESTART = "cancel-restart"
    """Withdraws a restart that the operator has accepted, and that still waits."""
    PREVIEW = "preview"
    """Says in `status.restoreAnswer` what a restore would lose, and changes nothing."""
    RESTORE = "restore"
    UNDO = "undo"
    UPGRADE = "upgrade"
    BACKUP = "backup"
    VERIFY = "prove"
    WAKE_STORAGE = "wake-storage"
    """Starts sleeping page servers, for a command that asks them itself."""
    LOOK = "look"
    """Has a standby read the stream now."""
    PROMOTE = "promote"
    HANDOVER = "handover"
    CANCEL_HANDOVER = "cancel-handover"
    REVIVE = "revive"
    """Withdraws the seal of a standby that never started."""


RESTORE_REQUESTS = (RequestKind.PREVIEW, RequestKind.RESTORE, RequestKind.UNDO, RequestKind.UPGRADE)
BACKUP_REQUESTS = (RequestKind.BACKUP, RequestKind.VERIFY)


@dataclass(frozen=True)
class Request:
    """A person's request, stored beside the status. The plan records the request's `id` when it has handled it."""

    id: str
    kind: RequestKind
    to: str = ""
    """Name of the target compute; empty lets the planner choose. For a preview or a restore: the moment (`api/point_in_time.py`).
    For an undo: the UUID of a kept state; empty for the most recently left one. For a backup: how long it is kept.
    For an upgrade: the major version.
    """
    accept_lost_commits: bool = False
    """For a failover: continue even if the log ends below a reported commit."""
    asked_ms: int = 0
    """Unix milliseconds by the requester's clock; 0 if unknown. Limits how long a switchover waits for its target to catch up."""
    mistake: str = ""
    """Why the request could not be parsed, for people; then the other fields mean nothing. Empty if it is valid."""
    from_branch: str = ""
    """For a restore, an undo or an upgrade: it is refused unless the state with this UUID serves. Empty: whichever does."""
    limit_ms: int = 0
    """For an upgrade: how long writes may wait before it is given up; 0 for ten minutes."""


@dataclass(frozen=True)
class TextRules:
    """How the primary's databases treat text, where that is not as it should be."""

    sorted_otherwise: tuple[str, ...] = ()
    """The databases whose indexes were built with another collation version."""
    problem: str = ""
    """Why they are not being rebuilt."""
    other_locales: tuple[str, ...] = ()
    """A text for each database that does not have its declared encoding or locale."""


@dataclass(frozen=True)
class Observed:
    """Everything that the planner knows in one round. It may be stale by any amount, but the status was read before the rest."""

    name: str
    """The cluster's `metadata.name`."""
    generation: int
    """The `metadata.generation` of the spec."""
    site: Site
    stored: Stored | None
    """None if there is no status. A platform that cannot read the status raises an error instead, and nothing is planned."""
    command: Commands = field(default=Commands(), kw_only=True)
    """Builds the command lines that messages advise."""
    members: Mapping[str, ObservedMember] = field(default_factory=lambda: MappingProxyType({}))
    """All members that the platform knows, including those that the status no longer lists."""
    safekeepers: Mapping[str, LastReport[SafekeeperReport]] = field(default_factory=lambda: MappingProxyType({}))
    page_servers: Mapping[str, LastReport[PageServerReport]] = field(default_factory=lambda: MappingProxyType({}))
    computes: Mapping[str, LastReport[ComputeReport]] = field(default_factory=lambda: MappingProxyType({}))
    proxies: Mapping[str, LastReport[ProxyReport]] = field(default_factory=lambda: MappingProxyType({}))
    """The reports of proxies and poolers."""
    reports: Mapping[str, LastReport[StatusReport]] = field(default_factory=lambda: MappingProxyType({}))
    """By member, for the roles whose record names a `report`. No observation waits for these, so each may be a round old."""
    waiting_clients: int = 0
    """The clients that wait at the local proxy, counted as in a `ProxyReport`."""
    is_unused: bool = False
    """The local proxy has had no client for a while. It starts a round when that changes."""
    activities: Mapping[str, LastReport[ActivityReport]] = field(default_factory=lambda: MappingProxyType({}))
    """By compute, as often as `activity.py` asks for them."""
    loads: Mapping[str, ShardLoad] = field(default_factory=lambda: MappingProxyType({}))
    """By page server; empty without `spec.pageServers.autoscale`."""
    progress: Mapping[str, PageServerProgress] = field(default_factory=lambda: MappingProxyType({}))
    """By page server, for those that start or fetch layers."""
    compute_load: Load = field(default_factory=Load)
    """Empty without `spec.compute.autoscale`."""
    room: Mapping[Role, tuple[Location, ...]] | None = None
    """For each role of the engine, nodes that admit a new member, though they may be full: all, or at least six in each zone.
    None if the platform has no nodes, or cannot read them.
    """
    host_zones: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    """For a branch: the `zone` of each safekeeper, which is no member of its own."""
    identity_hint: str = ""
    """The cluster's UUID from a source that outlives the status (its certificate authority); empty if there is none."""
    made_from: str = ""
    """`Bootstrap.source` of the lakebase that `identity_hint` names; empty if it is unknown."""
    store: StoreAnswer = StoreAnswer.UNKNOWN
    description: ClusterDescription | None = None
    """With `store` FOUND: `cluster.json` of the stored identity, or of `identity_hint`."""
    store_trouble: StorageTrouble | None = None
    """Why object storage did not answer the operator's last question; None if it did, or was not asked."""
    store_answered_for: str = ""
    """The status' `awaits_store_for`, if object storage has answered since that was set, and within the last seconds."""
    jobs: Mapping[str, ObservedJob] = field(default_factory=lambda: MappingProxyType({}))
    lacks_login: bool = False
    """The password of the declared user or of the superuser is not stored where clients read it."""
    password_versions: Mapping[str, str] | None = None
    """The version of each Secret or file that has a password for `roles.py`, by name; None until they are known."""
    tenants: tuple[Tenant, ...] | None = None
    """The Databases that the lakebase takes; None while they are unknown, and in a branch."""
    remade_databases: Mapping[str, bool] = field(default_factory=lambda: MappingProxyType({}))
    """By `label`: the tenants whose database was just found to be created anew with SQL, and whether they own it."""
    text_rules: TextRules | None = None
    """None until the present primary has been checked."""
    migrations: ObservedMigrations = field(default_factory=ObservedMigrations)
    endpoints: Endpoints = Endpoints()
    certificates: Certificates = field(default_factory=Certificates)
    fleet: ObservedFleet = ObservedFleet()
    read_write_probe: LastReport[bool] = field(default_factory=LastReport[bool])
    """Whether a connection through the read-write endpoint reaches PostgreSQL (no SQL is sent)."""
    request: Request | None = None
    copy: str = ""
    """Not empty if this lakebase is a restored copy that shares the original's object storage: the message for people. The
    planner then starts nothing.
    """
    mistake: str = ""
    """Why the current manifest is refused, for people; the last accepted spec applies meanwhile. Empty if it is valid."""
    refused_generation: int = 0
    """Generation of the refused manifest; 0 if there is none."""
    accepted_spec: dict[str, object] | None = None
    """The spec in force, as the user wrote it, to be kept in the status; None if it is not needed there, or is too large."""
    previous_spec: dict[str, object] | None = None
    """The last spec that members were started with, while the platform has not accepted those of the spec in force."""
    host: Host | None = None
    """Set if this is a branch. Its `members` then have no safekeepers, while `safekeepers` has the reports of the host's."""
    declared_branches: tuple[DeclaredBranch, ...] | None = None
    """All branches of the lakebase, also in the observation of a branch; None if they are unknown."""
    branch_list: BranchList | None = None
    """The last list that a page server answered with; None in a branch, and in a lakebase that has no list."""
    successor_description: ClusterDescription | None = None
    """The description of the state that a restore or an undo is starting."""
    outcomes: tuple[Applied, ...] = ()
    """The outcomes of this operator's steps since its last observation."""
    fresh_ids: tuple[str, ...] = ()
    """At least 32 unused UUIDs."""
    now_ms: int = 0
    """Unix time in milliseconds."""
    took_ms: int = 0
    """No report with `age_ms` 0 was requested longer before `now_ms`."""

    @property
    def status(self) -> ClusterStatus:
        """The stored status; an empty one if there is none."""
        return self.stored.status if self.stored else ClusterStatus()


# ---- steps ----


@dataclass(frozen=True)
class WriteStatus:
    """Replaces the status if it still has the expected version; with None, if there is no status yet."""

    expected_version: str | None
    status: ClusterStatus


@dataclass(frozen=True)
class EnsureMember:
    """Gives a member its files, its certificate and a volume (an empty one if it has none), and starts it unless it runs.

    A running process of the manifest's revision only gets the files. Recipes build this step with `Draft.ensure`.
    """

    manifest: Manifest
    replaces: str = ""
    """The process that the plan observed. If a later one has ended meanwhile, the next plan decides about starting again."""
    restarts: bool = False
    """Stop a running process of another revision. Without this, such a process and its files are left alone: Kubernetes
    only renews its certificate, and refuses the step if it would refuse the next pod."""
    abandons_generation: int | None = None
    """With `restarts`: if the page server to be stopped still has this shard generation, do not wait for its end, and delete its
    volume. Set only where the site has volumes."""
    keeps_pod: bool = False
    """The files are for the present pod, although another one is declared: that waits for the maintenance window, or for room."""
    replaces_waiting_pod: bool = False
    """Make the pod again although its revision is the same, unless a node has taken it meanwhile."""
    is_trial: bool = False
    """The compute is to try the declared pod. If that is refused, it does not start with the last accepted one instead."""

    @property
    def keeps_running(self) -> bool:
        """Whether the platform itself restarts the process when it ends, also while there is no operator.

        Not a compute: restarting one competes with a failover, so only a plan may do it.
        """
        return self.manifest.role is not Role.COMPUTE


@dataclass(frozen=True)
class ResizeMember:
    """Gives a running compute the declared resources without a restart. Later observations report a refusal."""

    name: str
    instance: str
    """The process that the plan observed; another one is left alone."""


@dataclass(frozen=True)
class StopMember:
    """Ends a member's process until the next EnsureMember. Its volume, its files and its address stay."""

    name: str


@dataclass(frozen=True)
class RemoveMember:
    """Stops a member for good, and with `volume` deletes its volume. Succeeds if the member does not exist."""

    name: str
    volume: bool
    at_once: bool = False
    """Give the process no time to shut down. Only Kubernetes heeds it: for stray pods, and for a silent shipper."""


@dataclass(frozen=True)
class ImportJob:
    """Runs `initdb` (or takes the declared PGDATA) and `lakebase import` once, or else `lakebase backup restore`.

    A job with the same key is left alone if it runs or has succeeded. It is run again if it has failed, or if it has not begun
    and its definition has changed. Objects that a killed import of this branch left may be deleted only while `cluster.json` does
    not exist.
    """

    identity: Identity
    shards: int
    key: str
    sealed: SealedState | None = None
    """What the restore of a promotion takes, in place of the newest state."""


@dataclass(frozen=True)
class RemoveJob:
    """Ends a job if it runs, and deletes it and what it left behind. Succeeds if the job does not exist."""

    name: str


@dataclass(frozen=True)
class CreateLog:
    """`PUT /v1/logs/{cluster}/{branch}` on one safekeeper."""

    member: str
    disk: str
    """The step is refused if the safekeeper has another disk."""
    identity: Identity
    configuration: Configuration
    system_id: str
    segment_bytes: int
    start_lsn: Lsn
    timeline: int
    max_full_xid: str
    shards: tuple[int, ...]
    postgres_major: int = POSTGRES_MAJOR


@dataclass(frozen=True)
class Fence:
    """`POST .../fence` on one safekeeper; success is a FenceReply."""

    member: str
    identity: Identity
    term: int
    writer: str


@dataclass(frozen=True)
class SetMembership:
    """`PUT .../membership` on one safekeeper."""

    member: str
    identity: Identity
    configuration: Configuration


@dataclass(frozen=True)
class PushShardMap:
    """`PUT /v1/shards` on one agent."""

    member: str
    version: int
    shards: tuple[ShardAddress, ...]


@dataclass(frozen=True)
class DeclareDatabase:
    """Creates the declared user and database on the primary, and the operator's schema `lakebase`; idempotent.

    An imported database need not declare a user; then the schema goes into the database `postgres`.
    """

    member: str
    database: str
    owner: str
    post_init_sql: tuple[str, ...]
    lacks_operator: bool = False
    """The database was imported, and may not have the operator's role yet."""
    first_start: FirstStart | None = None
    """Set in a branch, whose `post_init_sql` is its `onCreateSQL`, and in the successor of a restore."""
    system_id: str = ""
    """In a branch: the system identifier that the server must have, for a platform that connects without its certificate."""
    database_options: tuple[tuple[str, str], ...] = ()
    """The options of CREATE DATABASE, besides the owner."""
    source_field: str = ""
    """`spec.bootstrap.import` or `spec.bootstrap.restore`, at the first start of the data that it has brought."""
    has_new_major: bool = False
    """The state was made by an upgrade."""


@dataclass(frozen=True)
class PointEndpoints:
    """Points the endpoints at these computes. Connections to other computes are reset."""

    endpoints: Endpoints


Step = (
    WriteStatus
    | EnsureMember
    | ResizeMember
    | SetRequests
    | StopMember
    | RemoveMember
    | ImportJob
    | RunJob
    | FlushLayers
    | RemoveJob
    | CreateLog
    | Fence
    | SetMembership
    | Grant
    | Demote
    | CommitLogEnd
    | PushShardMap
    | ChangeShardMap
    | ForgetShard
    | DeclareDatabase
    | DeclareRoles
    | CompareLogins
    | SaveRestores
    | ReadRestores
    | PointEndpoints
    | RenewAuthority
    | SetClientCertificate
    | BranchStep
    | ProxyStep
)


# ---- outcomes ----

NAME_TAKEN = "name_taken"
"""Error code: an object cannot be created because an object of another owner has its name. The other object is left alone."""


class Result(StrEnum):
    """How a step ended."""

    DONE = "done"
    REFUSED = "refused"
    """The answer was an error, and the step was not carried out."""
    CONFLICT = "conflict"
    """The status has another version than the step expected."""
    UNKNOWN = "unknown"
    """There was no answer: the step may have been carried out, or may still be."""


@dataclass(frozen=True)
class FenceReply:
    """Answer to a fence."""

    flush_lsn: Lsn
    last_term: int
    last_attempt: int
    generation: int
    promise_remaining_ms: int


@dataclass(frozen=True)
class DemoteReply:
    """Answer to a demotion: PostgreSQL and all its backends are gone."""

    commit_lsn: Lsn
    """The last commit that the demoted agent saw."""


Answer = (
    FenceReply
    | DemoteReply
    | FoundMoment
    | BranchList
    | RolesReply
    | DatabaseReply
    | LoginsReply
    | SavedRestores
    | None
)


@dataclass(frozen=True)
class Outcome:
    """The result of a step, with the member's answer."""

    result: Result
    word: str = ""
    """The stable error code of a refusal (`fenced`, `stale_term`, ...)."""
    message: str = ""
    answer: Answer = None


@dataclass(frozen=True)
class Applied:
    """A step and its outcome."""

    step: Step
    outcome: Outcome


# ---- plans ----


@dataclass(frozen=True)
class Event:
    """A one-time notice for people: a stable reason, and a message without timestamps."""

    reason: str
    message: str
    warning: bool = False


@dataclass(frozen=True)
class Plan:
    """The steps to take now, and what is postponed and why."""

    status: ClusterStatus
    """The desired status; it differs from the stored status only if `steps` has a WriteStatus."""
    steps: tuple[Step, ...] = ()
    """Independent of each other. A write that grants something is the only step of its plan (`checks.py`)."""
    waiting: tuple[str, ...] = ()
    """What is not done yet, and what it waits for."""
    events: tuple[Event, ...] = ()
