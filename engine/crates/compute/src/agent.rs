//! The agent: takes a grant, elects itself, brings PGDATA to the end of the log, runs PostgreSQL, and ends it when it must.
//!
//! It runs on the main thread, step by step; commits and page reads have threads of their own. If a stop request or a fence
//! arrives during a long step (a restore), [`Mailbox`] interrupts that step.

mod certificates;
mod check;
mod cold_start;
mod configuration;
mod demotion;
mod disk_watch;
mod free_space;
mod hot_blocks;
mod launch;
mod progress;
mod promotion;
mod replay_obstacles;
mod replay_rate;
mod replica;
mod run;
mod run_end;
mod shards;
mod slots;
mod standby_feedback;
mod unlogged;
mod wal_closing;
mod wal_source;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
        mpsc::{Receiver, Sender, sync_channel},
    },
    time::{Duration, Instant},
};

use compute_cache::{ColdStartError, KeptUnlogged, PagesCommand, PagesThread, SlotWal};
use compute_postgres::{
    Base, CleanMark, DataDir, DataDirError, Isolation, PostgresEvent, SharedBlocks, User, WriteBack, base_copy,
    inspect_base,
    recovery::{BasePosition, Plan, PlanError, RecoveryInput, plan},
    remove_stale_shared_memory,
    restore::RestoreError,
};
use compute_proposer::{ElectedEvent, ProposerThread, SessionCommand, SessionEvent, ThreadEnded};
use consensus::{Grant, LogEnd};
use identity::Tls;
use pgtypes::{Ballot, Incarnation, Lsn, PgMajor, PgTimeline, SystemId, Term, WriterId};
use vfs_abi::Written;
use wire::page::ReaderRole;

use self::{cold_start::AdvisoryUploader, configuration::FollowedSettings};
use crate::{
    config::Config,
    disk_budgets::DiskBudgets,
    metrics::Metrics,
    page_service_config::PageServiceConfig,
    routes::{GrantRefused, Request},
    status::{Role, State, Status},
};

/// How often the agent checks whether a starting PostgreSQL is ready.
const READY_INTERVAL: Duration = Duration::from_millis(5);
/// How long PostgreSQL may take to end without a checkpoint before it is killed.
const IMMEDIATE_LIMIT: Duration = Duration::from_secs(5);
/// How long the last WAL of a cleanly stopped PostgreSQL may take to be committed. PostgreSQL itself has already waited for that.
const FINISH_LIMIT: Duration = Duration::from_secs(5);
/// A PostgreSQL that ran for this long had a good start: when it ends, the next attempt begins without a pause.
const GOOD_RUN: Duration = Duration::from_secs(30);
/// Longest pause before another attempt.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// First pause after a PostgreSQL that did not run for long.
const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// Everything that the agent's thread receives.
pub enum Event {
    /// A request from the admin port.
    Request(Request),
    /// SIGTERM or SIGINT.
    Signal,
    /// From the proposer, with the number of its session.
    Session(u64, SessionEvent),
    /// From PostgreSQL, with the number of its run.
    Postgres(u64, PostgresEvent),
    /// A page server knows a writer with a later term. Carries the number of the PostgreSQL run that requested blocks, and the
    /// page server's message.
    StaleTerm(u64, String),
    /// Page servers no longer keep the position of this replica. With the number of the replica's run.
    LeaseLost(u64, String),
}

/// How other threads send events to the agent, and interrupt it while it is busy.
#[derive(Clone)]
pub struct Mailbox {
    events: Sender<Event>,
    interrupted: Arc<AtomicBool>,
}

impl Mailbox {
    /// A mailbox and its receiving end. Unbounded, but the number of admin connections is limited, and a session or run has only
    /// a few events.
    pub fn new() -> (Self, Receiver<Event>) {
        let (events, received) = std::sync::mpsc::channel();
        (Self { events, interrupted: Arc::default() }, received)
    }

    /// Sends an event to the agent. A stop or a fence also interrupts a long step.
    pub fn post(&self, event: Event) {
        let interrupts = matches!(
            event,
            Event::Signal | Event::Request(Request::Stop) | Event::Session(_, SessionEvent::Fenced { .. })
        );
        if interrupts {
            self.interrupted.store(true, SeqCst);
        }
        // If the agent has ended, the event no longer matters.
        let _receiver_gone = self.events.send(event);
    }
}

/// Why the agent ends with an error.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The agent's directory is unusable.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The proposer's thread or the pages thread has ended.
    #[error(transparent)]
    Thread(#[from] ThreadEnded),
}

/// Why an attempt to elect this writer and run PostgreSQL failed.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Agent(#[from] AgentError),
    #[error(transparent)]
    Plan(#[from] PlanError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The files of the page service do not make a PGDATA.
    #[error("the page service's base backup: {0}")]
    Backup(#[from] backup::PlanError),
    #[error("cold start: {0}")]
    ColdStart(ColdStartError),
    #[error("start PostgreSQL: {0}")]
    Launch(#[from] std::io::Error),
}

impl From<ColdStartError> for AttemptError {
    fn from(error: ColdStartError) -> Self {
        match error {
            ColdStartError::Restore(error) => AttemptError::Restore(error),
            error => AttemptError::ColdStart(error),
        }
    }
}

impl From<DataDirError> for AttemptError {
    fn from(error: DataDirError) -> Self {
        AttemptError::Agent(error.into())
    }
}

impl From<ThreadEnded> for AttemptError {
    fn from(error: ThreadEnded) -> Self {
        AttemptError::Agent(error.into())
    }
}

/// How an attempt ended.
enum Outcome {
    /// The agent was told to stop, and PostgreSQL has ended.
    Stop,
    /// The log belongs to another writer.
    Fenced,
    /// PostgreSQL ended or did not start: try again with the next attempt number.
    Retry(String),
    /// A higher term was granted to this writer.
    Regranted,
    /// The operator has ended this writer's term.
    Demoted,
    /// The agent cannot go on without an operator.
    Failed(String),
}

/// How the wait for a grant ends.
enum Next {
    /// The agent was told to stop.
    Stop,
    /// A term was granted.
    RunTerm(Grant),
    /// A replica was granted a term and promoted; the outcome says how its run as the writer ended.
    TermEnded(Grant, Outcome),
}

/// Settings that do not change while the agent runs, except for what it follows in its configuration file.
pub struct Settings {
    pub config: Config,
    /// Where PGDATA comes from.
    pub source: Source,
    /// Path of the agent's own program, which is started again as `compute-init`.
    pub helper: PathBuf,
    /// How the agent keeps PostgreSQL's processes together, so that it can end them all.
    pub isolation: Isolation,
    /// The user that PostgreSQL runs as, unless it is the agent's.
    pub user: Option<User>,
    /// The major of the installed PostgreSQL.
    pub major: PgMajor,
    /// Whether PostgreSQL was built with LZ4.
    pub has_lz4: bool,
    /// `None` if WAL and temporary files may take the whole disk.
    pub budgets: Option<DiskBudgets>,
    /// Certificates; `None` only with the development flag.
    pub tls: Option<Tls>,
    pub zone: member_files::Zone,
}

/// Where PGDATA comes from.
pub enum Source {
    /// A base backup, and the log that follows it.
    BaseBackup(Box<Base>),
    /// The page service, as of the end of the log.
    PageService(PageServiceConfig),
}

impl Source {
    /// Name of the source in log lines.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Source::BaseBackup(_) => "base_backup",
            Source::PageService(_) => "page_service",
        }
    }

    /// The system identifier that safekeepers compare with theirs; 0 while it is not known yet.
    pub fn system_id(&self) -> SystemId {
        match self {
            Source::BaseBackup(base) => base.control.system_id,
            Source::PageService(_) => SystemId::default(),
        }
    }
}

/// A PGDATA that is ready to be started.
struct Prepared {
    segment_bytes: u64,
    system_id: SystemId,
    /// End of the WAL that PGDATA itself has behind the log's end: the agent appends that WAL to the log.
    continues: Option<Written>,
    /// Start of the last record that PostgreSQL has to replay from the safekeepers.
    replay_to: Option<Lsn>,
    /// PostgreSQL runs as a read replica, which keeps following the log.
    is_replica: bool,
    /// PostgreSQL must log hint bits, so that the page service knows them: with data checksums it does that anyway, but this
    /// database has none.
    hints_need_wal: bool,
    /// Settings that must be higher than configured to replay the log.
    raised: BTreeMap<String, i32>,
    /// The block map, and the state of the advisory files; `None` if PGDATA is complete on the local disk.
    cache: Option<(SharedBlocks, AdvisoryUploader)>,
    /// The WAL that logical slots need from before this start.
    slot_wal: Option<SlotWal>,
    /// The unlogged relations that a clean stop has left.
    unlogged: Option<KeptUnlogged>,
}

pub struct Agent {
    settings: Settings,
    data_dir: DataDir,
    proposer: ProposerThread,
    pages: Option<PagesThread>,
    mailbox: Mailbox,
    events: Receiver<Event>,
    status: Status,
    metrics: Metrics,
    grant: Option<Grant>,
    /// What the log has to reach under that grant.
    least_end: Option<LogEnd>,
    /// The last term in which this writer was fenced or demoted.
    fenced_term: Option<u64>,
    /// The term for which the operator has proven that all earlier writers have ended and answer no client any more.
    predecessors_ended: Option<u64>,
    /// The term of the grant that this process found on its disk. `predecessors_ended` does not cover the backends of the agent
    /// process before it, which may have been elected in the same term: their lease has to expire first.
    term_found: Option<u64>,
    /// PGDATA is a fresh copy of the base backup, which no PostgreSQL has changed.
    pristine: bool,
    followed: FollowedSettings,
    wal_source: wal_source::WalSource,
    stop_requests: u32,
    sessions: u64,
    runs: u64,
    /// The newest position, with its timeline, that clients of this agent's replicas may have seen. The next replica takes no
    /// connections before it has replayed up to there.
    newest_visible: (PgTimeline, Lsn),
    /// Offset in PostgreSQL's log file at which the present run begins.
    log_begin: u64,
    /// Whether the present or last PostgreSQL ran for [`GOOD_RUN`], or took connections as a replica.
    had_good_start: bool,
}

impl Agent {
    /// Creates an agent with the grant that its directory has.
    ///
    /// # Errors
    /// The directory has a damaged grant.
    pub fn new(
        settings: Settings,
        data_dir: DataDir,
        proposer: ProposerThread,
        pages: Option<PagesThread>,
        (mailbox, events): (Mailbox, Receiver<Event>),
        status: Status,
        metrics: Metrics,
    ) -> Result<Self, AgentError> {
        let kept = data_dir.read_grant()?;
        // A grant to another writer is left from an earlier use of this directory: ignore it.
        let grant = kept.filter(|grant| grant.writer == settings.config.writer);
        if let Source::PageService(service) = &settings.source {
            status.fields().shard_map = Some(service.shard_map());
        }
        Ok(Self {
            settings,
            data_dir,
            proposer,
            pages,
            mailbox,
            events,
            status,
            metrics,
            grant,
            least_end: None,
            fenced_term: None,
            predecessors_ended: None,
            term_found: grant.map(|grant| grant.term.0),
            pristine: false,
            followed: FollowedSettings::default(),
            wal_source: wal_source::WalSource::default(),
            stop_requests: 0,
            sessions: 0,
            runs: 0,
            newest_visible: Default::default(),
            log_begin: 0,
            had_good_start: false,
        })
    }

    /// Runs until the agent is told to stop.
    ///
    /// # Errors
    /// The agent's directory is unusable, or a thread has ended.
    pub fn run(mut self) -> Result<(), AgentError> {
        self.run_until_stopped().inspect(|()| self.status.cache().wait_for_scratch_removal())
    }

    fn run_until_stopped(&mut self) -> Result<(), AgentError> {
        let mut idle = State::WaitingForGrant;
        loop {
            let (grant, outcome) = match self.grant {
                Some(grant) if idle == State::WaitingForGrant => (grant, self.run_term(grant)?),
                _ => match self.wait_or_follow(idle)? {
                    Next::Stop => return Ok(()),
                    Next::RunTerm(grant) => (grant, self.run_term(grant)?),
                    // The failed attempt used the promoted replica's PostgreSQL; the next attempt starts from the safekeepers'
                    // log.
                    Next::TermEnded(grant, Outcome::Retry(reason)) => {
                        tracing::warn!("{reason}: recovering from the safekeepers");
                        self.status.fields().last_error = Some(reason);
                        (grant, self.run_term(grant)?)
                    }
                    Next::TermEnded(grant, outcome) => (grant, outcome),
                },
            };
            idle = match outcome {
                Outcome::Stop => return Ok(()),
                Outcome::Demoted if self.ends_with_term() => return Ok(()),
                Outcome::Regranted | Outcome::Retry(_) | Outcome::Demoted => State::WaitingForGrant,
                Outcome::Fenced => {
                    self.fenced_term = self.fenced_term.max(Some(grant.term.0));
                    match self.has_live_grant() {
                        // A later term was granted to this writer while it was being fenced in the earlier term.
                        true => State::WaitingForGrant,
                        false if self.ends_with_term() => return Ok(()),
                        false => State::Fenced,
                    }
                }
                Outcome::Failed(message) => {
                    tracing::error!("{message}");
                    self.status.fields().last_error = Some(message);
                    State::Failed
                }
            };
        }
    }

    /// Whether this process ends together with its term (`end_with_term`). If so, logs that it ends.
    fn ends_with_term(&self) -> bool {
        let ends = self.settings.config.end_with_term;
        if ends {
            tracing::info!("the term is over, and this process ends with it (end_with_term)");
        }
        ends
    }

    /// Waits for a grant of a term. Runs a read replica meanwhile, if one is configured.
    fn wait_or_follow(&mut self, idle: State) -> Result<Next, AgentError> {
        match (&self.settings.source, self.settings.config.standby, idle) {
            (Source::PageService(service), true, State::WaitingForGrant | State::Fenced) => {
                self.follow(&service.clone())
            }
            _ => Ok(self.wait_for_grant(idle)?.map_or(Next::Stop, Next::RunTerm)),
        }
    }

    /// Whether the agent has a grant of a term that has not ended for this writer.
    fn has_live_grant(&self) -> bool {
        self.grant.is_some_and(|grant| self.fenced_term.is_none_or(|term| grant.term.0 > term))
    }

    /// Waits in `state` for a grant; `None` if the agent is told to stop.
    fn wait_for_grant(&mut self, state: State) -> Result<Option<Grant>, AgentError> {
        self.proposer.send(SessionCommand::End)?;
        self.send_to_pages(PagesCommand::End)?;
        self.status.fields().role = Role::None;
        self.status.set_state(state);
        if state == State::WaitingForGrant
            && let Err(error) = self.restore_ahead()
        {
            // If the error persists, the attempt reports it.
            tracing::info!(%error, "the base backup cannot be restored ahead of the grant");
        }
        loop {
            if self.stop_requests > 0 {
                return Ok(None);
            }
            match self.next_event(None) {
                Some(Event::Request(Request::Grant { grant, predecessor_ended, least_end, reply })) => {
                    let answer = self.take_grant(grant, predecessor_ended, least_end);
                    let taken = answer.is_ok();
                    let _receiver_gone = reply.send(answer);
                    if taken {
                        return Ok(Some(grant));
                    }
                }
                Some(event) => self.handle_other_event(event),
                None => return Ok(None),
            }
        }
    }

    /// Sends a command to the pages thread. Does nothing without a page service.
    fn send_to_pages(&mut self, command: PagesCommand) -> Result<(), ThreadEnded> {
        self.pages.as_mut().map_or(Ok(()), |pages| pages.send(command))
    }

    /// Makes one attempt after the other until the term has ended.
    fn run_term(&mut self, grant: Grant) -> Result<Outcome, AgentError> {
        let mut backoff = Duration::ZERO;
        // Count the failed starts of this term only: the agent may have failed as a replica for reasons that do not concern a
        // writer.
        self.status.fields().failed_starts = 0;
        self.had_good_start = false;
        loop {
            let started = Instant::now();
            let outcome = match self.attempt(grant) {
                Ok(outcome) => outcome,
                Err(AttemptError::Agent(error)) => return Err(error),
                Err(AttemptError::Plan(error)) => Outcome::Failed(error.to_string()),
                Err(AttemptError::Restore(RestoreError::Interrupted)) => self.interrupted_outcome(),
                Err(error) => Outcome::Retry(error.to_string()),
            };
            let Outcome::Retry(reason) = outcome else { return Ok(outcome) };
            tracing::warn!("{reason}: recovering from the safekeepers");
            self.note_end(&reason);
            self.status.fields().last_error = Some(reason);
            backoff = match started.elapsed() > GOOD_RUN {
                true => Duration::ZERO,
                false => (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX),
            };
            let until = Instant::now() + backoff;
            while self.stop_requests == 0 {
                let left = until.saturating_duration_since(Instant::now());
                match self.next_event(Some(left)) {
                    Some(event) => self.handle_other_event(event),
                    None => break,
                }
            }
            if self.stop_requests > 0 {
                return Ok(Outcome::Stop);
            }
            if self.grant.is_none() {
                return Ok(Outcome::Demoted);
            }
        }
    }

    /// One election and, if this writer wins it, one run of PostgreSQL.
    fn attempt(&mut self, grant: Grant) -> Result<Outcome, AttemptError> {
        self.mailbox.interrupted.store(self.stop_requests > 0, SeqCst);
        self.elect(grant)?;
        // Connect to the page service, and restore the base backup, while the safekeepers vote.
        self.begin_pages(ReaderRole::Writer { term: grant.term })?;
        self.restore_ahead()?;
        let elected = match self.wait_for_election(grant)? {
            Ok(elected) => elected,
            Err(outcome) => return Ok(outcome),
        };
        tracing::info!(ballot = %elected.ballot, end_of_log = %elected.end_of_log.record_end, "elected");
        self.status.fields().ballot = Some(elected.ballot);
        self.status.fields().end_of_log = Some(elected.end_of_log.record_end);
        self.status.set_state(State::Recovering);
        self.wait_for_check(grant.term).map_or_else(|| self.recover_and_run(&elected), Ok)
    }

    fn elect(&mut self, grant: Grant) -> Result<(), AttemptError> {
        self.reread_configuration();
        {
            let mut fields = self.status.fields();
            fields.role = Role::Primary;
            fields.ballot = Some(Ballot { term: grant.term, ..Ballot::default() });
            fields.end_of_log = None;
            fields.recovery = None;
        }
        self.metrics.term.set(grant.term.0 as i64);
        self.status.set_state(State::Electing);
        self.sessions += 1;
        let incarnation = Incarnation(random()?);
        self.metrics.elections.inc();
        self.proposer.send(SessionCommand::Elect {
            session: self.sessions,
            grant,
            incarnation,
            configuration: self.settings.config.members(),
            predecessor_ended: self.predecessors_ended == Some(grant.term.0),
            least_end: self.least_end.unwrap_or_default(),
        })?;
        Ok(())
    }

    /// Restores the base backup unless PGDATA can be used as it is. The end of the log need not be known for that.
    fn restore_ahead(&mut self) -> Result<(), AttemptError> {
        if self.data_dir.read_clean()?.is_none() {
            self.restore_base()?;
        }
        Ok(())
    }

    fn restore_base(&mut self) -> Result<(), RestoreError> {
        let Settings { config, source, user, .. } = &self.settings;
        let (false, Source::BaseBackup(base), Some(base_backup)) = (self.pristine, source, &config.base_backup) else {
            return Ok(());
        };
        self.clean_up_shared_memory();
        base_copy::restore(base_backup, base, &self.data_dir.pgdata(), user.as_ref(), &self.mailbox.interrupted)?;
        self.pristine = true;
        Ok(())
    }

    /// Removes shared memory that is left when a whole container was killed. Once PGDATA is replaced, no file names it any more.
    fn clean_up_shared_memory(&self) {
        if let Err(error) = remove_stale_shared_memory(&self.data_dir.pgdata()) {
            tracing::warn!(%error, "shared memory of an earlier PostgreSQL stays behind (ipcs -m)");
        }
    }

    fn wait_for_election(&mut self, grant: Grant) -> Result<Result<Box<ElectedEvent>, Outcome>, AgentError> {
        loop {
            if self.stop_requests > 0 {
                return Ok(Err(Outcome::Stop));
            }
            if let Some(outcome) = self.is_over(grant.term) {
                return Ok(Err(outcome));
            }
            match self.next_event(None) {
                Some(Event::Session(session, SessionEvent::Elected(elected))) if session == self.sessions => {
                    return Ok(Ok(elected));
                }
                Some(Event::Session(session, SessionEvent::Fenced { ballot, writer })) if session == self.sessions => {
                    self.note_fenced(ballot, writer);
                    return Ok(Err(Outcome::Fenced));
                }
                Some(event) => self.handle_other_event(event),
                // All senders have ended, so the process is ending.
                None => return Ok(Err(Outcome::Stop)),
            }
        }
    }

    /// Whether the agent no longer holds `term`, and why: it was demoted, or granted a later term.
    fn is_over(&self, term: Term) -> Option<Outcome> {
        match self.grant {
            None => Some(Outcome::Demoted),
            Some(grant) => (grant.term > term).then_some(Outcome::Regranted),
        }
    }

    /// Why the restore was interrupted: the agent was told to stop, or the writer was fenced.
    fn interrupted_outcome(&mut self) -> Outcome {
        while let Some(event) = self.next_event(Some(Duration::ZERO)) {
            match event {
                Event::Session(_, SessionEvent::Fenced { ballot, writer }) => self.note_fenced(ballot, writer),
                event => self.handle_other_event(event),
            }
        }
        if self.stop_requests > 0 { Outcome::Stop } else { Outcome::Fenced }
    }

    fn recover_and_run(&mut self, elected: &ElectedEvent) -> Result<Outcome, AttemptError> {
        let prepared = match &self.settings.source {
            Source::BaseBackup(base) => self.recover_from(&Base::clone(base), elected)?,
            Source::PageService(service) => match self.cold_start(&service.clone(), elected)? {
                Ok(prepared) => prepared,
                Err(outcome) => return Ok(outcome),
            },
        };
        self.run_postgres(elected, prepared)
    }

    /// Plans how to bring the base backup, or PGDATA as it is, to the end of the log, and prepares PGDATA for it.
    fn recover_from(&mut self, base: &Base, elected: &ElectedEvent) -> Result<Prepared, AttemptError> {
        let pgdata = self.data_dir.pgdata();
        let mark = self.data_dir.read_clean()?;
        let local_end = mark.and_then(|_| inspect_base(&pgdata).ok()).map(|local| local.end.record_end);
        let timelines: Vec<(PgTimeline, Lsn)> =
            elected.timelines.0.iter().map(|entry| (entry.timeline, entry.start_lsn)).collect();
        let plan = plan(&RecoveryInput {
            log: self.settings.config.log_id(),
            end_of_log: elected.end_of_log,
            timelines: &timelines,
            base: BasePosition { end: base.end.record_end, segment_start: base.start_lsn, timeline: base.timeline() },
            mark,
            local_end,
        })?;
        tracing::info!(?plan, "recovery");
        // Remove the mark before anything changes PGDATA: from now on only a clean stop makes it reusable again.
        self.data_dir.remove_clean()?;
        if plan != Plan::Reuse {
            self.restore_base()?;
        }
        self.pristine = false;
        if let Plan::Replay { .. } = plan {
            base_copy::prepare_replay(&pgdata, &elected.timelines, self.settings.user.as_ref())?;
        }
        self.status.fields().recovery = Some(match plan {
            Plan::Reuse => "reuse",
            Plan::StartFromBase => "base_backup",
            Plan::Replay { .. } => "replay",
        });
        let base_end = base.end.record_end;
        // The base backup's own WAL behind X continues the log.
        let continues = plan == Plan::StartFromBase && base_end > elected.end_of_log.record_end;
        Ok(Prepared {
            segment_bytes: base.segment_bytes(),
            system_id: base.control.system_id,
            continues: continues.then_some(written_to(base_end, base.timeline())),
            replay_to: match plan {
                Plan::Replay { last_record } => Some(last_record),
                Plan::Reuse | Plan::StartFromBase => None,
            },
            is_replica: false,
            hints_need_wal: false,
            raised: BTreeMap::new(),
            cache: None,
            slot_wal: None,
            unlogged: None,
        })
    }

    fn note_fenced(&self, ballot: Ballot, writer: WriterId) {
        self.status.fields().last_error = Some(format!("fenced: term {} belongs to writer {writer}", ballot.term.0));
    }

    /// Marks PGDATA as reusable if it ends exactly where the committed log does.
    fn mark_clean(&mut self, ballot: Ballot, disk: &WriteBack) -> Result<(), AgentError> {
        let local = match inspect_base(&self.data_dir.pgdata()) {
            Ok(local) => local.end.record_end,
            // The server was stopped while it replayed, or without a checkpoint: the next attempt starts from the base backup.
            Err(error) => {
                tracing::info!(%error, "PostgreSQL's data cannot be used again");
                return Ok(());
            }
        };
        let (reply, answer) = sync_channel(1);
        self.proposer.send(SessionCommand::Finish { limit: FINISH_LIMIT, reply })?;
        match answer.recv().map_err(|_| ThreadEnded)? {
            Some(end) if end == local => {
                let log = self.settings.config.log_id();
                self.data_dir.write_clean(CleanMark { log, ballot, end }, disk)?;
                tracing::info!(%end, "PostgreSQL was shut down cleanly; its data can be used again");
            }
            committed => {
                tracing::info!(end = %local, ?committed, "the shutdown checkpoint is not the committed end of the log");
            }
        }
        Ok(())
    }

    /// The next event; `None` if none arrives within `wait`. Counts requests to stop.
    fn next_event(&mut self, wait: Option<Duration>) -> Option<Event> {
        let event = match wait {
            None => self.events.recv().ok(),
            Some(wait) => self.events.recv_timeout(wait).ok(),
        };
        match event {
            Some(Event::Signal | Event::Request(Request::Stop)) => {
                self.stop_requests += 1;
                event
            }
            event => event,
        }
    }

    /// Handles an event that the present step does not wait for.
    fn handle_other_event(&mut self, event: Event) {
        match event {
            Event::Request(Request::Grant { grant, predecessor_ended, least_end, reply }) => {
                let answer = self.take_grant(grant, predecessor_ended, least_end);
                let _receiver_gone = reply.send(answer);
            }
            Event::Request(Request::Demote { term, reply, .. }) => self.demote_at_once(term, reply),
            Event::Request(Request::ReplaceShards { map, reply }) => {
                let answer = self.take_shards(map);
                let _receiver_gone = reply.send(answer);
            }
            _ => {}
        }
    }

    fn take_grant(
        &mut self,
        grant: Grant,
        predecessor_ended: bool,
        least_end: Option<LogEnd>,
    ) -> Result<(), GrantRefused> {
        let own = self.settings.config.writer;
        let granted = grant.term.0;
        if grant.writer != own {
            return Err(GrantRefused::OtherWriter { granted: grant.writer.to_string(), own: own.to_string() });
        }
        if self.stop_requests > 0 {
            return Err(GrantRefused::Stopping);
        }
        if self.fenced_term.is_some_and(|term| granted <= term) {
            return Err(GrantRefused::Fenced { granted });
        }
        match self.grant {
            Some(known) if granted < known.term.0 => {
                return Err(GrantRefused::StaleTerm { granted, known: known.term.0 });
            }
            Some(known) if known == grant => {}
            _ => {
                // The file has no room for `least_end`, so after a restart the agent must be given such a grant again.
                let kept = least_end.map_or_else(|| self.data_dir.write_grant(grant), |_| self.data_dir.remove_grant());
                kept.map_err(|error| GrantRefused::NotKept(error.to_string()))?;
                tracing::info!(term = granted, "granted");
                (self.grant, self.least_end) = (Some(grant), least_end);
            }
        }
        if predecessor_ended && self.predecessors_ended != Some(granted) && self.term_found != Some(granted) {
            self.predecessors_ended = Some(granted);
            // Tell the proposer that all earlier writers have ended, since an election of this term may be in progress; later
            // elections are told when they begin. If the proposer's thread has ended, the next command that waits for an answer
            // reports it.
            let _ended = self.proposer.send(SessionCommand::PredecessorsEnded { term: grant.term });
        }
        Ok(())
    }
}

/// Describes WAL files that are complete up to `end`.
fn written_to(end: Lsn, timeline: PgTimeline) -> Written {
    Written { sequence: 0, written_lsn: end.0, final_lsn: end.0, timeline: timeline.0 }
}

fn random() -> std::io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| std::io::Error::other(error.to_string()))?;
    Ok(bytes)
}
