# Written by scripts/admin-replies from `lakebase engine admin-schemas`: edit the engine, and run `make generate`.
"""The replies of the engine's admin ports. Unknown keys are ignored, and a key that an older engine omits is None.

Collecting all errors takes thousands of times the memory of a reply. So a list stops at its first error, and the values of a
dictionary, which cannot do that, are not validated.
"""

from typing import Annotated, Literal

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, NonNegativeInt

from lakebase_operator.api.quantities import Lsn, parse_lsn


def _position(value: object) -> object:
    return parse_lsn(value) if isinstance(value, str) else value


Position = Annotated[Lsn, BeforeValidator(_position)]


class Reply(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class Failure(Reply):
    error: str
    message: str


class Ballot(Reply):
    term: NonNegativeInt
    attempt: NonNegativeInt


class Fenced(Reply):
    flush_lsn: Position
    last_ballot: Ballot
    generation: NonNegativeInt
    promise_remaining_ms: NonNegativeInt


class Member(Reply):
    member: NonNegativeInt
    disk: str
    address: str


class Configuration(Reply):
    generation: NonNegativeInt
    members: tuple[Member, ...] = Field(fail_fast=True)
    new_members: tuple[Member, ...] | None = Field(default=None, fail_fast=True)


class Timeline(Reply):
    timeline: NonNegativeInt
    start_lsn: Position


class Feed(Reply):
    pass


class Shard(Reply):
    shard: NonNegativeInt
    generation: NonNegativeInt
    feed: Feed | None = None
    silent_ms: NonNegativeInt | None = None


class LogStatus(Reply):
    cluster: str
    branch: str
    state: str
    system_id: NonNegativeInt
    segment_bytes: NonNegativeInt
    start_lsn: Position
    term: NonNegativeInt
    attempt: NonNegativeInt
    writer: str
    configuration: Configuration
    flush_lsn: Position
    commit_lsn: Position
    oldest_lsn: Position
    timeline: NonNegativeInt
    max_full_xid: NonNegativeInt
    timelines: tuple[Timeline, ...] = Field(fail_fast=True)
    shards: tuple[Shard, ...] | None = Field(default=None, fail_fast=True)
    writer_silent_ms: NonNegativeInt | None = None
    disk_full: bool
    postgres_major: NonNegativeInt | None = None


class DamagedLog(Reply):
    cluster: str
    branch: str
    message: str


class SafekeeperStatus(Reply):
    member: NonNegativeInt
    disk: str
    driver: str
    disk_full: bool
    logs: tuple[LogStatus, ...] = Field(fail_fast=True)
    damaged: tuple[DamagedLog, ...] = Field(fail_fast=True)
    checks_branches: bool | None = None
    default_branch: str | None = None


class ShardRange(Reply):
    shard: NonNegativeInt
    begin: NonNegativeInt
    end: NonNegativeInt


class StoredShardMap(Reply):
    format: Literal[1]
    version: NonNegativeInt
    next_shard: NonNegativeInt
    serving: tuple[ShardRange, ...] = Field(min_length=1, fail_fast=True)
    joining: tuple[ShardRange, ...] = Field(fail_fast=True)
    leaving: tuple[ShardRange, ...] = Field(fail_fast=True)


class StorageTrouble(Reply):
    code: str
    message: str


class PageServerStatus(Reply):
    shard: NonNegativeInt
    generation: NonNegativeInt
    driver: str
    ingested_lsn: Position
    commit_lsn: Position
    lag_bytes: NonNegativeInt
    lost_layers: dict[str, object]
    troubles: dict[str, object]
    storage_trouble: StorageTrouble | None = None
    standing: Literal["joining", "leaving", "serving"] | None = None
    shard_map: StoredShardMap | None = None
    is_ready: bool | None = None
    readers: NonNegativeInt | None = None
    busy_permille: NonNegativeInt | None = None
    layer_bytes: NonNegativeInt
    history_begins_ms: NonNegativeInt | None = None
    history_bytes: NonNegativeInt | None = None
    history_period_ms: NonNegativeInt | None = None
    horizon_lsn: Position
    branch_list_version: NonNegativeInt | None = None
    main_branch: str | None = None
    borrowed_bytes: NonNegativeInt | None = None
    borrowing_trouble: str | None = None
    has_conditional_writes: bool | None = None
    cold_bytes: NonNegativeInt | None = None
    index_bytes_needed: NonNegativeInt | None = None
    index_bytes_max: NonNegativeInt | None = None
    erased_lsn: Position | None = None


class Moment(Reply):
    lsn: Position
    commit_ms: NonNegativeInt
    newest_lsn: Position
    newest_commit_ms: NonNegativeInt
    commits_after: NonNegativeInt


class Branch(Reply):
    branch: str
    parent: str | None = None
    name: str
    lsn: Position
    commit_ms: NonNegativeInt
    expires_ms: NonNegativeInt
    is_made: bool
    has_subscriptions: bool
    alone_bytes: NonNegativeInt | None = None


class BranchList(Reply):
    version: NonNegativeInt
    main: str
    branches: tuple[Branch, ...] = Field(fail_fast=True)
    removed: tuple[str, ...] = Field(fail_fast=True)


class ShardConfig(Reply):
    shard: NonNegativeInt


class ShardMap(Reply):
    version: NonNegativeInt
    shards: tuple[ShardConfig, ...] = Field(fail_fast=True)


class SlotStatus(Reply):
    name: str
    restart_lsn: Position | None = None
    confirmed_lsn: Position
    invalidation_reason: str | None = None


class CrashBody(Reply):
    number: NonNegativeInt
    message: str
    age_ms: NonNegativeInt


class ComputeStatus(Reply):
    state: str
    writer: str
    role: Literal["none", "primary", "replica"]
    term: NonNegativeInt | None = None
    attempt: NonNegativeInt | None = None
    x: Position | None = None
    commit_lsn: Position
    quorum: bool
    lease_remaining_ms: NonNegativeInt
    replay_lsn: Position | None = None
    replay_lag_ms: NonNegativeInt | None = None
    shard_map: ShardMap | None = None
    driver: str
    last_error: str | None = None
    failed_starts: NonNegativeInt | None = None
    start_error: str | None = None
    unsupported_record: str | None = None
    followed_settings: dict[str, object] | None = None
    refused_settings: dict[str, object]
    raised_settings: dict[str, object]
    slots: tuple[SlotStatus, ...] | None = Field(default=None, fail_fast=True)
    hba_sha256: str | None = None
    postgres_check: str | None = None
    postgres_check_message: str | None = None
    crash: CrashBody | None = None
    max_loss_ms: NonNegativeInt | None = None
    commits_held: str | None = None
    replica_trouble: str | None = None
    has_unlogged_rows: bool | None = None


class Usage(Reply):
    cpu_us: NonNegativeInt
    cpu_wait_us: NonNegativeInt | None = None
    unreclaimable_bytes: NonNegativeInt
    working_set_bytes: NonNegativeInt | None = None


class Demoted(Reply):
    commit_lsn: Position | None = None


class OpenSessions(Reply):
    role: str
    kind: str
    application: str
    count: NonNegativeInt


class LastAnswer(Reply):
    role: str
    idle_ms: NonNegativeInt


class Activity(Reply):
    running_ms: NonNegativeInt
    sessions: tuple[OpenSessions, ...] = Field(fail_fast=True)
    recent: tuple[LastAnswer, ...] = Field(fail_fast=True)
    subscriptions: NonNegativeInt
    scheduled_jobs: NonNegativeInt
    replication_slots: NonNegativeInt | None = None
    needs_vacuum: tuple[str, ...] = Field(fail_fast=True)
    unlogged_tables: NonNegativeInt | None = None
