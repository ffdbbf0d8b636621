"""What safekeepers, page servers and compute agents report of themselves. `model.py` makes an observation of it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from lakebase_operator.api.call_problem import CallProblem
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.quantities import NO_LSN, Lsn
from lakebase_operator.api.status import Configuration, Identity, ShardGrant


@dataclass(frozen=True)
class LastReport[Report]:
    """A member's most recent status report, and how long the member has been silent since."""

    report: Report | None = None
    """None if the member has not answered since this operator started."""
    age_ms: int = 0
    """Age of the report; 0 only if it was requested in this observation, after the status was read."""
    silent_ms: int = 0
    """Time spent calling without an answer, since the first failed call; 0 if the member answered in this observation. A pause of
    the operator itself does not count.
    """
    failures: int = 0
    """Consecutive unanswered calls."""
    problem: CallProblem = CallProblem.NONE
    message: str = ""
    """The error of the last failed call, for people."""

    @property
    def now(self) -> Report | None:
        """The report if it is from this observation, otherwise None."""
        return self.report if self.age_ms == 0 and self.failures == 0 else None


@dataclass(frozen=True)
class ShardOwner:
    """What a safekeeper knows about the page server that owns a shard."""

    shard: int
    generation: int
    connected: bool = False
    """The page server receives WAL from this safekeeper."""
    silent_ms: int | None = None
    """Time since the page server's last message; None if it is not connected to this safekeeper (it may be to another)."""


@dataclass(frozen=True)
class LogReport:
    """One safekeeper's report on the log: `GET /v1/logs/{cluster}/{branch}`."""

    identity: Identity
    serving: bool
    term: int
    attempt: int
    writer: str
    configuration: Configuration
    flush_lsn: Lsn
    commit_lsn: Lsn
    oldest_lsn: Lsn
    start_lsn: Lsn
    timeline: int
    timelines: tuple[tuple[int, Lsn], ...]
    system_id: str
    segment_bytes: int
    max_full_xid: str
    shards: tuple[ShardOwner, ...] = ()
    writer_silent_ms: int | None = None
    """Time since the last append or heartbeat from the writer of `term`; None if none came since the safekeeper started or was
    fenced.
    """
    disk_full: bool = False
    failed: bool = False
    """A disk operation failed; the safekeeper does not serve this log until it is restarted."""
    postgres_major: int = POSTGRES_MAJOR


@dataclass(frozen=True)
class SafekeeperReport:
    """`GET /v1/status` of a safekeeper."""

    member: int
    disk: str
    driver: str
    logs: tuple[LogReport, ...] = ()
    damaged: tuple[tuple[Identity, str], ...] = ()
    """Logs that could not be opened, and why."""
    disk_full: bool = False
    checks_branches: bool = False
    """False from an older engine, which would admit a branch's members to every log."""
    default_branch: str = ""
    """The log of followers that name none, if the safekeeper has several."""


@dataclass(frozen=True)
class StorageTrouble:
    """What is wrong with object storage."""

    message: str
    """The error, for people."""
    is_denied: bool = False
    """Access is denied: a person has to provide credentials or permissions."""


@dataclass(frozen=True)
class ShardRange:
    """A shard and its hash values, as in `cluster.json` and in stored shard maps."""

    shard: int
    begin: int
    end: int

    @staticmethod
    def of(grant: ShardGrant) -> ShardRange:
        """The shard of a grant, without its owner."""
        return ShardRange(grant.shard, grant.begin, grant.end)


@dataclass(frozen=True)
class StoredShardMap:
    """One version of the shard map in object storage. It is *steady* without joining and leaving shards."""

    version: int
    next_shard: int
    """The first shard number that was never used."""
    serving: tuple[ShardRange, ...]
    joining: tuple[ShardRange, ...] = ()
    leaving: tuple[ShardRange, ...] = ()


class Standing(StrEnum):
    """A page server's part in a change of the shards."""

    JOINING = "joining"
    SERVING = "serving"
    LEAVING = "leaving"


@dataclass(frozen=True)
class PageServerReport:
    """`GET /v1/status` of a page server. It listens only after it has attached its shard."""

    shard: int
    generation: int
    ingested_lsn: Lsn
    commit_lsn: Lsn
    lag_bytes: int = 0
    driver: str = ""
    lost_layers: int = 0
    troubles: tuple[str, ...] = ()
    storage_trouble: StorageTrouble | None = None
    """Why the page server's uploads fail; None if they succeed."""
    has_conditional_writes: bool | None = None
    """Whether object storage refuses to replace an object when told so; None until the page server has tried it."""
    standing: Standing | None = None
    """None from an older engine, which cannot split or merge."""
    shard_map: StoredShardMap | None = None
    """The newest stored map that the page server knows."""
    is_ready: bool = False
    """An heir has a manifest of its own, and the layers that it needs to answer quickly."""
    readers: int = 0
    """Open connections to the page port."""
    busy_permille: int = 0
    """Processor time over the last 10 s; 1000 is one core."""
    layer_bytes: int = 0
    cold_bytes: int = 0
    """What an heir has yet to fetch."""
    index_bytes: int = 0
    """The memory that the indexes of the newest pages need; 0 from an older engine, and for a moment after a start."""
    index_bytes_max: int = 0
    """The memory that the page server has for them."""
    history_begins_ms: int = 0
    history_bytes: int = 0
    history_period_ms: int | None = None
    """The `retention.history` in force; None from an older engine, which keeps a period only if one is declared."""
    horizon_lsn: Lsn | None = None
    erased_lsn: Lsn | None = None
    """The horizon of this process's last finished erasure pass, or 0; None from an older engine, which makes none."""
    branch_list_version: int | None = None
    """The newest branch list that the page server knows; None from an older engine, which cannot make branches."""
    main_branch: str = ""
    """The main branch in that list."""
    borrowed_bytes: int | None = None
    """What is left to copy from the backup that the lakebase was restored from; None if the page server does not know."""
    borrowing_trouble: str = ""
    """Why that copy makes no progress."""


@dataclass(frozen=True)
class PageServerProgress:
    """How a page server gets on that starts, or that fetches layers as an heir."""

    still_ms: int
    """The time since it was last seen to load something, or else since the operator's first look."""
    is_advancing: bool
    """It has loaded something since that look, and has not begun again, as one that keeps crashing does."""


class ComputeRole(StrEnum):
    """What a compute's PostgreSQL is running as."""

    PRIMARY = "primary"
    REPLICA = "replica"
    NONE = "none"
    """PostgreSQL is not running, and none of its backends is alive."""


class PostgresCheck(StrEnum):
    """The state of an agent's check of the installed PostgreSQL, if that is a release that the engine was not tested with."""

    RUNNING = "running"
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


@dataclass(frozen=True)
class SlotReport:
    """A logical replication slot, as the primary has last saved it."""

    name: str
    restart_lsn: Lsn | None
    """None if the slot is invalid."""
    confirmed_lsn: Lsn
    invalidation_reason: str | None = None
    """As in `pg_replication_slots`. Earlier agents do not say."""


@dataclass(frozen=True)
class CrashReport:
    """The last end of a PostgreSQL that had taken connections, and that its agent had not asked for."""

    number: int
    """Counts the crashes since the agent's start."""
    message: str
    age_ms: int = field(compare=False)


@dataclass(frozen=True)
class ComputeReport:
    """`GET /v1/status` of a compute agent. A role other than `primary` proves that no backend of a writer is left there."""

    writer: str
    state: str
    role: ComputeRole
    term: int = 0
    """The term of the agent's grant; 0 if it has none."""
    attempt: int = 0
    end_of_log: Lsn | None = None
    """End of the log at the agent's election."""
    commit_lsn: Lsn = NO_LSN
    quorum: bool = False
    lease_remaining_ms: int = 0
    replay_lsn: Lsn = NO_LSN
    replay_lag_ms: int = 0
    has_replica_trouble: bool = False
    """WAL does not arrive at the replica, or its replay has stood still for long."""
    shard_map_version: int = 0
    shards: tuple[int, ...] = ()
    """The shards in the agent's map."""
    driver: str = ""
    last_error: str = ""
    failed_starts: int | None = None
    """Consecutive starts of PostgreSQL in this term that failed or ended soon; None from an older agent, which does not count."""
    start_error: str = ""
    """Why the last start failed; empty once PostgreSQL has stayed up."""
    crash: CrashReport | None = None
    """None if there was none, and from an older agent."""
    unsupported_record: str = ""
    postgres_check: PostgresCheck | None = None
    """None for a tested release, and from an older agent."""
    postgres_check_message: str = ""
    max_loss_ms: int = 0
    """The `backup.maxLoss` that the agent obeys as a primary; 0 if none."""
    commits_held: str = ""
    """Why commits wait because of that limit."""
    followed_settings: Mapping[str, str] | None = None
    """The reloadable settings that PostgreSQL was last told to read; None from an older agent."""
    hba_sha256: str | None = None
    """Of the `pg_hba.conf` that PostgreSQL was last told to read; None from an older agent."""
    refused_settings: tuple[str, ...] = ()
    """Settings that PostgreSQL rejects and runs without, each with the reason."""
    raised_settings: tuple[str, ...] = ()
    """`name = value` of the settings that are higher than declared because the log requires it."""
    slots: tuple[SlotReport, ...] | None = None
    """The logical slots of a primary that takes connections; None from an older agent."""
    has_unlogged_rows: bool = False
    """The primary has rows that only a clean stop keeps, and has not stored them yet."""


@dataclass(frozen=True)
class MigrationReport:
    """One record of `migrate`, and the state of its subscription."""

    database: str
    step: str
    began_in: Identity
    """The state in which `migrate start` ran. Restores and backups carry the record into other states."""
    started_ms: int
    is_streaming: bool
    """The subscription applies the source's changes."""


@dataclass(frozen=True)
class ObservedMigrations:
    """The last answer of the present primary (`platform/migration_poll.py`)."""

    found: tuple[MigrationReport, ...] | None = None
    """None without an answer. While a request for a restore is pending, only an answer from after that request counts."""
    request_waited_ms: int = 0
    """How long this operator has known that request."""


MemberReport = LastReport[SafekeeperReport] | LastReport[PageServerReport] | LastReport[ComputeReport]
