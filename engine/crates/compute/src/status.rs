//! The status that the agent reports.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use compute_cache::CacheView;
use compute_postgres::SharedArea;
use compute_proposer::{MemberView, ProposerView};
use pgtypes::{Ballot, Lsn};
use postgres_check::{Verdict, Watch};
use schemars::JsonSchema;
use serde::Serialize;
use wire::postgres::HotStandbyFeedback;

use crate::{
    metrics::{Metrics, StateLabel},
    shard_map::ShardMap,
};

/// The state of the agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// No term was granted yet.
    #[default]
    WaitingForGrant,
    /// The agent wants to run a replica, but the log has no checkpoint yet from which one could start.
    WaitingForCheckpoint,
    /// Asks safekeepers for their votes.
    Electing,
    /// Elected. PGDATA is being made, or PostgreSQL replays to the end of the log.
    Recovering,
    /// Elected. The replica replays to the end of the log and then becomes the writer.
    Promoting,
    /// PostgreSQL accepts connections.
    Running,
    /// PostgreSQL is being shut down.
    Stopping,
    /// The log belongs to another writer, and PostgreSQL was killed. A grant of a later term ends this state.
    Fenced,
    /// An operator must act; `last_error` says why. Another grant or a restart makes the agent try again.
    Failed,
}

impl State {
    pub const ALL: [State; 9] = [
        State::WaitingForGrant,
        State::WaitingForCheckpoint,
        State::Electing,
        State::Recovering,
        State::Promoting,
        State::Running,
        State::Stopping,
        State::Fenced,
        State::Failed,
    ];

    /// Name of the state in the status and in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            State::WaitingForGrant => "waiting_for_grant",
            State::WaitingForCheckpoint => "waiting_for_checkpoint",
            State::Electing => "electing",
            State::Recovering => "recovering",
            State::Promoting => "promoting",
            State::Running => "running",
            State::Stopping => "stopping",
            State::Fenced => "fenced",
            State::Failed => "failed",
        }
    }
}

/// The role of PostgreSQL, or of the one that is about to start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// There is no PostgreSQL, and none is about to start.
    #[default]
    None,
    /// PostgreSQL writes the log.
    Primary,
    /// PostgreSQL follows the log.
    Replica,
}

/// A logical replication slot, as PostgreSQL has last saved it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SlotStatus {
    pub name: String,
    /// The slot keeps the WAL from here on; null if it is invalid.
    #[schemars(extend("format" = "lsn"))]
    pub restart_lsn: Option<String>,
    /// Its consumer has all commits up to here.
    #[schemars(extend("format" = "lsn"))]
    pub confirmed_lsn: String,
    /// Why it is invalid, as in `pg_replication_slots`.
    pub invalidation_reason: Option<String>,
}

/// An end of PostgreSQL that the agent has not asked for, after PostgreSQL had taken connections.
#[derive(Clone, Debug)]
pub struct Crash {
    /// Counts the crashes since the agent's start.
    pub number: u32,
    pub message: String,
    pub at: Instant,
}

/// The part of the status that changes.
#[derive(Clone, Debug, Default)]
pub struct StatusFields {
    pub state: State,
    pub role: Role,
    /// The present term, and the attempt once it is known.
    pub ballot: Option<Ballot>,
    /// By how much time replay is behind the WAL that the replica has received.
    pub replay_lag: Duration,
    /// X, the end of the log at the present election.
    pub end_of_log: Option<Lsn>,
    /// Process id of the postmaster.
    pub postgres_pid: Option<i32>,
    /// How PGDATA was made: `reuse`, `base_backup`, `replay`, `cold_start`.
    pub recovery: Option<&'static str>,
    /// The last error.
    pub last_error: Option<String>,
    /// How often in this term PostgreSQL has failed to start or has ended early, without a good start in between.
    pub failed_starts: u32,
    /// The reason of the last failed start; `None` after a good start.
    pub start_error: Option<String>,
    /// The last crash. Unlike `last_error`, it stays when PostgreSQL is back.
    pub crash: Option<Crash>,
    /// The record that the engine does not support, and because of which PostgreSQL was killed.
    pub unsupported_record: Option<String>,
    /// The newest shard map outside which no shard is needed any more, if the page service is used.
    pub shard_map: Option<ShardMap>,
    /// Why the present replica makes no progress.
    pub replica_trouble: Option<String>,
    /// Settings of the present PostgreSQL that are higher than configured.
    pub raised_settings: BTreeMap<String, i32>,
    /// The logical slots of a writer that takes connections; `None` in every other state.
    pub slots: Option<Vec<SlotStatus>>,
    /// Whether the writer has unlogged rows, which only a clean stop keeps. Stays set until that stop has stored them.
    pub has_unlogged_rows: bool,
    /// The reloadable settings that PostgreSQL was last told to read; `None` before the first time.
    pub followed_settings: Option<BTreeMap<String, String>>,
    /// Settings that PostgreSQL refuses, each with the reason. PostgreSQL runs without them.
    pub refused_settings: BTreeMap<String, String>,
    /// The SHA-256 of the `hba_file` that PostgreSQL was last told to read.
    pub hba_sha256: Option<String>,
    /// The `maxLoss` that this agent obeys whenever it is the primary.
    pub max_loss_ms: Option<u32>,
    /// Why commits wait because of `maxLoss`.
    pub commits_held: Option<String>,
    /// The rows that VACUUM keeps for replicas.
    pub kept_rows: HotStandbyFeedback,
    /// Why VACUUM does not keep all rows that replicas need.
    pub kept_rows_trouble: Option<String>,
}

/// The part of the status that does not change.
#[derive(Clone, Debug)]
pub struct Identity {
    pub cluster: String,
    pub branch: String,
    /// Identity of this writer.
    pub writer: String,
    pub postgres_version: String,
    /// How PostgreSQL's processes are kept together.
    pub isolation: &'static str,
    /// The I/O driver, `io_uring` or `polling`.
    pub driver: &'static str,
}

/// The status, which the agent changes and the admin thread reads.
#[derive(Clone, Debug)]
pub struct Status {
    identity: Arc<Identity>,
    postgres: Watch,
    fields: Arc<Mutex<StatusFields>>,
    proposer: Arc<ProposerView>,
    cache: Arc<CacheView>,
    metrics: Metrics,
}

/// The answer to `GET /v1/status`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StatusBody<'a> {
    state: State,
    role: Role,
    cluster: &'a str,
    branch: &'a str,
    writer: &'a str,
    version: &'static str,
    term: Option<u64>,
    attempt: Option<u32>,
    #[schemars(extend("format" = "lsn"))]
    x: Option<String>,
    #[schemars(extend("format" = "lsn"))]
    commit_lsn: String,
    #[schemars(extend("format" = "lsn"))]
    record_end: String,
    #[schemars(extend("format" = "lsn"))]
    received_lsn: Option<String>,
    #[schemars(extend("format" = "lsn"))]
    replay_lsn: Option<String>,
    replay_lag_ms: Option<u64>,
    quorum: bool,
    lease_remaining_ms: u64,
    max_loss_ms: Option<u32>,
    commits_held: Option<&'a str>,
    postgres_pid: Option<i32>,
    postgres_version: &'a str,
    postgres_check: Option<&'static str>,
    postgres_check_message: Option<&'a str>,
    isolation: &'static str,
    driver: &'static str,
    recovery: Option<&'static str>,
    last_error: Option<&'a str>,
    #[serde(default)]
    failed_starts: u32,
    start_error: Option<&'a str>,
    crash: Option<CrashBody<'a>>,
    unsupported_record: Option<&'a str>,
    safekeepers: Vec<SafekeeperBody>,
    kept_for_replicas: KeptRowsBody<'a>,
    raised_settings: &'a BTreeMap<String, i32>,
    slots: Option<&'a [SlotStatus]>,
    #[serde(default)]
    has_unlogged_rows: bool,
    followed_settings: Option<&'a BTreeMap<String, String>>,
    refused_settings: &'a BTreeMap<String, String>,
    hba_sha256: Option<&'a str>,
    replica_trouble: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard_map: Option<&'a ShardMap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    page_service: Option<PageServiceBody>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct CrashBody<'a> {
    number: u32,
    message: &'a str,
    age_ms: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct PageServiceBody {
    ingest_lag_bytes: u64,
    durable_lag_bytes: u64,
    flush_delay_us: u64,
    cached_blocks: u64,
    failed_blocks: u64,
}

/// The oldest transactions, with their epochs, whose rows VACUUM keeps.
#[derive(Debug, Serialize, JsonSchema)]
struct KeptRowsBody<'a> {
    xmin: Option<String>,
    catalog_xmin: Option<String>,
    trouble: Option<&'a str>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct SafekeeperBody {
    member: u32,
    follows: bool,
    #[schemars(extend("format" = "lsn"))]
    flush_lsn: String,
    trouble: Option<String>,
    followers: u32,
}

impl Status {
    /// The status of an agent that has just started.
    pub fn new(
        identity: Identity,
        postgres: Watch,
        proposer: Arc<ProposerView>,
        cache: Arc<CacheView>,
        metrics: Metrics,
    ) -> Self {
        let status = Self { identity: Arc::new(identity), postgres, fields: Arc::default(), proposer, cache, metrics };
        status.set_state(State::WaitingForGrant);
        status
    }

    /// Whether the installed PostgreSQL may be started.
    pub fn postgres_verdict(&self) -> Verdict {
        self.postgres.verdict()
    }

    /// The state that the proposer publishes.
    pub fn proposer(&self) -> &Arc<ProposerView> {
        &self.proposer
    }

    /// The state that the cache publishes.
    pub fn cache(&self) -> &Arc<CacheView> {
        &self.cache
    }

    /// The shared area of the present or the last PostgreSQL.
    pub fn area(&self) -> Option<SharedArea> {
        self.metrics.area.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Locks the changing part of the status, to read or change it.
    pub fn fields(&self) -> MutexGuard<'_, StatusFields> {
        self.fields.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state and logs the change.
    pub fn set_state(&self, state: State) {
        let before = std::mem::replace(&mut self.fields().state, state);
        for known in State::ALL {
            let label = StateLabel { state: known.as_str() };
            self.metrics.state.get_or_create(&label).set(i64::from(known == state));
        }
        if before != state {
            tracing::info!(state = state.as_str(), "state");
        }
    }

    /// Sets the gauge of held commits.
    pub fn show_commits_held(&self, is_held: bool) {
        self.metrics.commits_held.set(is_held.into());
    }

    /// The state of the page service; `None` unless a PostgreSQL runs with it.
    fn page_service(&self) -> Option<PageServiceBody> {
        let blocks = self.cache.blocks()?;
        let counters = blocks.map().counters();
        let (lag, throttle) = self.cache.lag();
        Some(PageServiceBody {
            ingest_lag_bytes: lag.ingest_bytes,
            durable_lag_bytes: lag.durable_bytes,
            // The cast loses nothing: the delay is at most 10 ms.
            flush_delay_us: throttle.flush_delay.as_micros() as u64,
            cached_blocks: counters.present,
            failed_blocks: counters.failures,
        })
    }

    /// The positions up to which the present PostgreSQL has received and replayed WAL; `None` unless one runs with the page
    /// service.
    fn replay(&self) -> Option<(Lsn, Lsn)> {
        let area = self.area()?;
        let blocks = self.cache.blocks()?;
        let replayed = Lsn(blocks.map().commit_lsn());
        // Until WAL arrives, report the position where replay begins as the received position.
        Some((Lsn(area.written().written_lsn).max(replayed), replayed))
    }

    /// The answer to `GET /v1/status`.
    pub fn to_json(&self) -> serde_json::Value {
        let fields = self.fields().clone();
        let identity = &*self.identity;
        let member = |member: MemberView| SafekeeperBody {
            member: member.member.0,
            follows: member.follows,
            flush_lsn: member.flush_lsn.to_string(),
            trouble: member.trouble,
            followers: member.followers.count,
        };
        let transaction = |xid: u64| (xid > 0).then(|| xid.to_string());
        let replay = self.replay().filter(|_| fields.role == Role::Replica);
        let verdict = self.postgres_verdict();
        let body = StatusBody {
            state: fields.state,
            role: fields.role,
            cluster: &identity.cluster,
            branch: &identity.branch,
            writer: &identity.writer,
            version: env!("CARGO_PKG_VERSION"),
            term: fields.ballot.map(|ballot| ballot.term.0),
            attempt: fields.ballot.map(|ballot| ballot.attempt.0).filter(|attempt| *attempt > 0),
            x: fields.end_of_log.map(|lsn| lsn.to_string()),
            commit_lsn: self.proposer.commit_lsn().to_string(),
            record_end: self.proposer.record_end().to_string(),
            received_lsn: replay.map(|(received, _)| received.to_string()),
            replay_lsn: replay.map(|(_, replayed)| replayed.to_string()),
            replay_lag_ms: replay.map(|_| fields.replay_lag.as_millis() as u64),
            quorum: self.proposer.has_quorum(),
            lease_remaining_ms: self.proposer.lease_until().since(driver::now()).as_millis() as u64,
            max_loss_ms: fields.max_loss_ms,
            commits_held: fields.commits_held.as_deref(),
            postgres_pid: fields.postgres_pid,
            postgres_version: &identity.postgres_version,
            postgres_check: verdict.name(),
            postgres_check_message: verdict.message(),
            isolation: identity.isolation,
            driver: identity.driver,
            recovery: fields.recovery,
            last_error: fields.last_error.as_deref(),
            failed_starts: fields.failed_starts,
            start_error: fields.start_error.as_deref(),
            crash: fields.crash.as_ref().map(|crash| CrashBody {
                number: crash.number,
                message: &crash.message,
                age_ms: u64::try_from(crash.at.elapsed().as_millis()).unwrap_or(u64::MAX),
            }),
            unsupported_record: fields.unsupported_record.as_deref(),
            safekeepers: self.proposer.members().into_iter().map(member).collect(),
            kept_for_replicas: KeptRowsBody {
                xmin: transaction(fields.kept_rows.xmin),
                catalog_xmin: transaction(fields.kept_rows.catalog_xmin),
                trouble: fields.kept_rows_trouble.as_deref(),
            },
            raised_settings: &fields.raised_settings,
            slots: fields.slots.as_deref(),
            has_unlogged_rows: fields.has_unlogged_rows,
            followed_settings: fields.followed_settings.as_ref(),
            refused_settings: &fields.refused_settings,
            hba_sha256: fields.hba_sha256.as_deref(),
            replica_trouble: fields.replica_trouble.as_deref(),
            shard_map: fields.shard_map.as_ref(),
            page_service: self.page_service(),
        };
        serde_json::json!(body)
    }
}
