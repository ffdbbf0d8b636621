//! The read replica of an agent without a grant. It starts from the page service's pages as of the last checkpoint, and streams
//! WAL from the safekeepers.

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        PoisonError,
        atomic::Ordering::SeqCst,
        mpsc::{SyncSender, TryRecvError, sync_channel},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use backup::{ReplicaSource, plan_replica};
use compute_cache::{PagesCommand, ReplicaBase, ReplicaBaseError, draft_path, initial_block_map, write_pgdata};
use compute_postgres::{
    Postgres, PostgresEvent, SharedArea, SharedBlocks, postmaster_status,
    restore::{self, RestoreError},
    standby_settings::{self, Configured},
};
use compute_proposer::{Greeting, SessionCommand, ThreadEnded};
use consensus::Grant;
use pgformat::ServerSettings;
use pgtypes::{Ballot, Lsn, PgTimeline, SystemId};
use postgres_check::Verdict;
use vfs_abi::ROLE_REPLICA;
use wire::page::ReaderRole;

use super::{
    Agent, AgentError, AttemptError, BACKOFF_MAX, BACKOFF_MIN, Event, GOOD_RUN, Next, Outcome, Prepared,
    READY_INTERVAL, State,
    certificates::CopiedCertificates,
    cold_start::{AdvisoryUploader, POLL_INTERVAL, RETRY_PAUSE},
    disk_watch::DiskWatch,
    progress::{Positions, Progress},
    random,
    wal_closing::WalClosing,
};
use crate::{
    metrics::ReplayView,
    page_service_config::PageServiceConfig,
    replay_lag::{LAG_INTERVAL, ReplayLag},
    status::Role,
};

/// How long a replica may take to end its sessions. Its data is not needed afterwards, and its startup process may be waiting for
/// a page that does not arrive.
const STOP_LIMIT: Duration = Duration::from_secs(2);

/// How often the agent checks whether the checkpoint after a promotion is there.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);

/// A replica that takes connections and is about to be promoted.
pub(super) struct Replica {
    pub(super) postgres: Postgres,
    pub(super) area: SharedArea,
    pub(super) blocks: SharedBlocks,
    pub(super) uploader: AdvisoryUploader,
    pub(super) segment_bytes: u64,
    pub(super) system_id: SystemId,
}

/// Why the agent stops watching a replica.
enum WatchEnd {
    /// All processes of the replica have ended.
    Gone(ReplicaEnd),
    /// The replica runs, and is to be promoted.
    Granted(Grant),
}

/// How a replica ended.
enum ReplicaEnd {
    /// The agent was told to stop.
    Stop,
    /// A term was granted to the agent before the replica was ready.
    Granted,
    /// The replica was granted a term and promoted; the outcome says how its run as the writer ended.
    TermEnded(Grant, Outcome),
    /// The replica must be replaced by a new one, for this reason.
    Retry(String),
}

impl Agent {
    /// Runs read replicas, each from an empty disk, until a term is granted or the agent is told to stop.
    pub(super) fn follow(&mut self, service: &PageServiceConfig) -> Result<Next, AgentError> {
        self.proposer.send(SessionCommand::End)?;
        let mut backoff = Duration::ZERO;
        loop {
            {
                let mut fields = self.status.fields();
                fields.role = Role::Replica;
                fields.ballot = None;
                fields.end_of_log = None;
            }
            self.metrics.term.set(0);
            let started = Instant::now();
            let end = match self.replica(service) {
                Ok(end) => end,
                Err(AttemptError::Agent(error)) => return Err(error),
                Err(AttemptError::Restore(RestoreError::Interrupted)) => ReplicaEnd::Stop,
                Err(error) => ReplicaEnd::Retry(error.to_string()),
            };
            match end {
                ReplicaEnd::TermEnded(grant, outcome) => return Ok(Next::TermEnded(grant, outcome)),
                _ if self.stop_requests > 0 => return Ok(Next::Stop),
                ReplicaEnd::Granted | ReplicaEnd::Stop => {}
                ReplicaEnd::Retry(reason) => {
                    tracing::warn!("{reason}: the replica is made anew");
                    self.note_end(&reason);
                    self.status.fields().last_error = Some(reason);
                    self.status.set_state(State::Recovering);
                    backoff = match started.elapsed() > GOOD_RUN {
                        true => Duration::ZERO,
                        false => (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX),
                    };
                    self.pause(backoff, Agent::has_live_grant);
                }
            }
            if let Some(grant) = self.grant.filter(|_| self.has_live_grant()) {
                return Ok(Next::RunTerm(grant));
            }
        }
    }

    /// Waits for `duration` and handles events meanwhile. Returns early if the agent is told to stop or `over` holds.
    fn pause(&mut self, duration: Duration, over: impl Fn(&Agent) -> bool) {
        let until = Instant::now() + duration;
        while self.stop_requests == 0 && !over(self) {
            match self.next_event(Some(until.saturating_duration_since(Instant::now()))) {
                Some(event) => self.handle_other_event(event),
                None => return,
            }
        }
    }

    /// Makes a replica and runs it to its end.
    fn replica(&mut self, service: &PageServiceConfig) -> Result<ReplicaEnd, AttemptError> {
        self.mailbox.interrupted.store(self.stop_requests > 0, SeqCst);
        self.reread_configuration();
        loop {
            match self.status.postgres_verdict() {
                Verdict::Failed(why) => return Ok(ReplicaEnd::Retry(why)),
                Verdict::Running => self.status.set_state(State::Recovering),
                Verdict::Tested | Verdict::Passed(_) | Verdict::Skipped(_) => break,
            }
            if !self.keep_waiting(READY_INTERVAL) {
                return Ok(ReplicaEnd::Granted);
            }
        }
        self.begin_pages(ReaderRole::Replica)?;
        let Some(prepared) = self.make_replica(service)? else { return Ok(ReplicaEnd::Granted) };
        self.run_replica(prepared)
    }

    /// Makes PGDATA as of the redo position of the last checkpoint; `None` if the agent must stop or was granted a term.
    fn make_replica(&mut self, service: &PageServiceConfig) -> Result<Option<Prepared>, AttemptError> {
        let started = Instant::now();
        let Some(base) = self.ask_for_replica_base()? else { return Ok(None) };
        let asked = started.elapsed();
        self.status.set_state(State::Recovering);
        let place = base.checkpoint.place;
        let forks: Vec<_> = base.lengths.forks.iter().map(|fork| (fork.relation, fork.fork, fork.blocks)).collect();
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut contents = plan_replica(ReplicaSource {
            checkpoint: base.checkpoint,
            metadata: base.metadata.values,
            forks: &forks,
            // PostgreSQL receives the history files with the WAL (`WalRcvFetchTimeLineHistoryFiles`).
            histories: &[],
            time: time.as_secs() as i64,
        })?;
        let ((timeline, newest_visible), control) = (self.newest_visible, &mut contents.control);
        // A shutdown checkpoint is its own redo position.
        if place.redo == place.record {
            control.settings = standby_settings::after_shutdown_checkpoint(control.settings, place.settings);
        }
        // A checkpoint on a later timeline lies behind everything that clients have seen.
        if timeline == control.min_recovery_timeline {
            control.min_recovery_point = newest_visible.max(control.min_recovery_point);
        }
        let pgdata = self.data_dir.pgdata();
        self.clean_up_shared_memory();
        self.data_dir.remove_clean()?;
        restore::discard_pgdata(&pgdata)?;
        let draft = draft_path(&pgdata, random()?);
        let user = self.settings.user.as_ref();
        let init_pages = base.init_forks.in_order_of(&contents);
        write_pgdata(&contents, &[], &init_pages, &draft, &pgdata, user, &self.mailbox.interrupted)?;
        let blocks = initial_block_map(&contents, &base.lengths.gaps, place.redo, service.evict)?;
        let uploader = self.finish_pgdata(service, &contents, &blocks)?;
        tracing::info!(
            redo = %place.redo,
            checkpoint = %place.record,
            timeline = base.checkpoint.checkpoint.timeline.0,
            relation_files = contents.relations.len(),
            asked_ms = asked.as_millis(),
            total_ms = started.elapsed().as_millis(),
            "replica: PGDATA is made"
        );
        self.status.fields().recovery = Some("replica");
        let control = &contents.control;
        let raised = self.raised_for(&[control.settings, place.settings]);
        for (name, value) in &raised {
            tracing::info!(
                "{name} is {value} on this replica, more than configured: the primary wrote the log with that many"
            );
        }
        self.status.fields().raised_settings.clone_from(&raised);
        Ok(Some(Prepared {
            segment_bytes: u64::from(control.segment_bytes),
            system_id: control.system_id,
            continues: None,
            replay_to: None,
            is_replica: true,
            hints_need_wal: control.data_checksum_version == 0,
            raised,
            cache: Some((blocks, uploader)),
            slot_wal: None,
            unlogged: None,
        }))
    }

    /// The settings that must be higher than configured to replay a log that was written with the settings `written`.
    pub(super) fn raised_for(&self, written: &[ServerSettings]) -> BTreeMap<String, i32> {
        let files = self.configuration_files();
        standby_settings::raised(written, self.configured(&files))
    }

    /// The sources of PostgreSQL's settings; `files` are [`Agent::configuration_files`].
    pub(super) fn configured<'a>(&'a self, files: &'a [String]) -> Configured<'a> {
        Configured { user: &self.settings.config.postgres.parameters, files }
    }

    /// The texts of PGDATA's configuration files; later files override earlier ones.
    pub(super) fn configuration_files(&self) -> [String; 2] {
        let pgdata = self.data_dir.pgdata();
        // A missing file has no settings.
        ["postgresql.conf", "postgresql.auto.conf"]
            .map(|name| fs::read_to_string(pgdata.join(name)).unwrap_or_default())
    }

    /// Asks page servers and safekeepers until they have answered; `None` if the agent must stop or was granted a term.
    fn ask_for_replica_base(&mut self) -> Result<Option<ReplicaBase>, AttemptError> {
        let greeting = self.greeting();
        let safekeepers: Vec<String> =
            self.holders_first(&[]).map(|safekeeper| safekeeper.append.to_string()).collect();
        let mut logged_error = String::new();
        loop {
            let safekeepers = safekeepers.clone();
            let greeting = Box::new(greeting.clone());
            let answer = self.ask_pages(|reply| PagesCommand::ReplicaBase { safekeepers, greeting, reply })?;
            let error = match answer {
                None => return Ok(None),
                Some(Ok(base)) if base.checkpoint.checkpoint.timeline < self.newest_visible.0 => {
                    ReplicaBaseError::EarlierTimeline
                }
                Some(Ok(base)) => {
                    self.status.fields().last_error = None;
                    return Ok(Some(base));
                }
                Some(Err(error)) => error,
            };
            self.status.set_state(match error {
                ReplicaBaseError::NoCheckpoint(_) => State::WaitingForCheckpoint,
                _ => State::Recovering,
            });
            // Right after a failover, wait longer: each attempt reads everything again.
            let is_early = matches!(error, ReplicaBaseError::EarlierTimeline);
            let error = error.to_string();
            if logged_error != error {
                tracing::info!("a replica waits: {error}");
                self.status.fields().last_error = Some(error.clone());
                logged_error = error;
            }
            if !self.keep_waiting(if is_early { CHECKPOINT_INTERVAL } else { RETRY_PAUSE }) {
                return Ok(None);
            }
        }
    }

    /// Sends a request to the pages thread and waits for the answer; `None` if the agent must stop or was granted a term.
    fn ask_pages<T>(&mut self, make: impl FnOnce(SyncSender<T>) -> PagesCommand) -> Result<Option<T>, AgentError> {
        let (reply, answer) = sync_channel(1);
        self.send_to_pages(make(reply))?;
        loop {
            match answer.try_recv() {
                Ok(answer) => return Ok(Some(answer)),
                Err(TryRecvError::Disconnected) => return Err(ThreadEnded.into()),
                Err(TryRecvError::Empty) => {}
            }
            if !self.keep_waiting(POLL_INTERVAL) {
                return Ok(None);
            }
        }
    }

    /// Handles the events that arrive within `wait`; false if the agent must stop or was granted a term.
    fn keep_waiting(&mut self, wait: Duration) -> bool {
        self.pause(wait, Agent::has_live_grant);
        self.stop_requests == 0 && !self.has_live_grant()
    }

    fn run_replica(&mut self, mut prepared: Prepared) -> Result<ReplicaEnd, AttemptError> {
        let lease_wait_ms = u32::try_from(self.settings.config.lease_wait_timeout.as_millis()).unwrap_or(u32::MAX);
        let area = SharedArea::create(prepared.segment_bytes, ROLE_REPLICA, lease_wait_ms)?;
        *self.metrics.area.lock().unwrap_or_else(PoisonError::into_inner) = Some(area.clone());
        let launch = self.launch(Ballot::default(), &[], &prepared, &area)?;
        self.serve_blocks(&mut prepared, &area)?;
        let _threads = self.spare_disk(&prepared, &area)?;
        let _watch = DiskWatch::start(self.settings.budgets, self.data_dir.pgdata(), area.clone())?;
        self.runs += 1;
        let run = self.runs;
        let mailbox = self.mailbox.clone();
        let postgres = Postgres::launch(&launch, move |event| mailbox.post(Event::Postgres(run, event)))?;
        self.metrics.postgres_starts.inc();
        let (segment_bytes, system_id) = (prepared.segment_bytes, prepared.system_id);
        let Some((blocks, uploader)) = prepared.cache.take() else { unreachable!("a replica has a block map") };
        let watched = self.supervise_replica(&postgres, &area, &blocks);
        self.metrics.set_replay(None);
        self.status.fields().replica_trouble = None;
        let end = match watched {
            WatchEnd::Granted(grant) => {
                let replica = Replica { postgres, area, blocks, uploader, segment_bytes, system_id };
                return self.promote(grant, replica).map(|(grant, outcome)| ReplicaEnd::TermEnded(grant, outcome));
            }
            WatchEnd::Gone(end) => end,
        };
        postgres.reap()?;
        self.status.fields().postgres_pid = None;
        self.send_to_pages(PagesCommand::StopServing)?;
        self.status.cache().set_blocks(None);
        Ok(end)
    }

    /// Watches a replica until all its processes have ended, or it is to be promoted.
    fn supervise_replica(&mut self, postgres: &Postgres, area: &SharedArea, blocks: &SharedBlocks) -> WatchEnd {
        let pgdata = self.data_dir.pgdata();
        let mut reason = None;
        let mut granted = false;
        // With raised settings a replica must not become the writer: it would go on writing WAL that needs them, and so would
        // every later server.
        let may_be_promoted = self.status.fields().raised_settings.is_empty();
        let mut ready = false;
        let mut stopping = false;
        let mut kill_at = None;
        let mut lag = ReplayLag::default();
        let mut certificates = CopiedCertificates::new();
        let mut progress = Progress::new();
        let mut closing = WalClosing::new();
        loop {
            self.follow_settings(postgres);
            self.follow_certificates(&mut certificates);
            let written = area.written();
            let positions = Positions {
                writes: written.sequence,
                received: written.written_lsn,
                replayed: blocks.map().commit_lsn(),
                is_held: area.budgets.is_receiver_held(),
            };
            let segment_bytes = area.segment_bytes.load(SeqCst);
            self.follow_wal_source(postgres, positions, segment_bytes, ready && !stopping && !self.has_live_grant());
            if let Some(dead_end) = self.check_progress(&mut progress, positions, area, postgres)
                && reason.is_none()
            {
                reason = Some(dead_end);
                postgres.kill_switch().kill();
            }
            self.status.fields().replica_trouble = progress.trouble(ready);
            if ready {
                let timeline = PgTimeline(written.timeline);
                self.newest_visible = self.newest_visible.max((timeline, Lsn(positions.replayed)));
                self.remove_replayed_wal_when_due(&mut closing);
            }
            let replay_lag = lag.update(Instant::now(), positions.received, positions.replayed);
            self.status.fields().replay_lag = replay_lag;
            let lag_bytes = positions.received.saturating_sub(positions.replayed);
            self.metrics.set_replay(Some(ReplayView { lag_bytes, lag: replay_lag }));
            if self.stop_requests > 0 && !stopping {
                stopping = true;
                self.status.set_state(State::Stopping);
                match ready {
                    true => postgres.stop(),
                    false => postgres.kill_switch().kill(),
                }
                kill_at = ready.then(|| Instant::now() + STOP_LIMIT.min(self.settings.config.postgres.stop_timeout));
            }
            if kill_at.is_some_and(|at| at <= Instant::now() || self.stop_requests > 1) {
                kill_at = None;
                postgres.kill_switch().kill();
            }
            if let Some(grant) = self.grant.filter(|_| self.has_live_grant() && !granted) {
                granted = true;
                if ready && may_be_promoted && !stopping && reason.is_none() {
                    return WatchEnd::Granted(grant);
                }
                // Do not promote this replica: a cold start is quicker than the replay that is left, and uses the configured
                // settings.
                postgres.kill_switch().kill();
            }
            let wait = match (ready || reason.is_some(), kill_at) {
                (false, _) => Some(READY_INTERVAL),
                (true, Some(at)) => Some(at.saturating_duration_since(Instant::now())),
                (true, None) => Some(LAG_INTERVAL),
            };
            let Some(event) = self.next_event(wait) else {
                if !ready && postmaster_status(&pgdata).as_deref() == Some("ready") {
                    ready = true;
                    self.note_good_start();
                    if !stopping && !granted && reason.is_none() {
                        self.status.fields().last_error = None;
                        self.status.set_state(State::Running);
                        self.warm_replica();
                    }
                }
                continue;
            };
            match event {
                Event::Postgres(run, event) if run == self.runs => match event {
                    PostgresEvent::Postmaster(pid) => self.status.fields().postgres_pid = Some(pid),
                    PostgresEvent::Failed(text) => reason = Some(text),
                    PostgresEvent::Ended(how) => {
                        self.status.fields().postgres_pid = None;
                        if reason.is_none() && !stopping && !granted {
                            reason = Some(self.describe_exit(how, ready));
                        }
                    }
                    PostgresEvent::Gone => {
                        return WatchEnd::Gone(match reason {
                            _ if granted => ReplicaEnd::Granted,
                            _ if stopping => ReplicaEnd::Stop,
                            Some(reason) => ReplicaEnd::Retry(reason),
                            None => ReplicaEnd::Retry("PostgreSQL is gone".to_owned()),
                        });
                    }
                },
                Event::LeaseLost(run, message) if run == self.runs => {
                    reason = Some(format!("page servers have given up the position of the replica: {message}"));
                    postgres.kill_switch().kill();
                }
                event => self.handle_other_event(event),
            }
        }
    }

    pub(super) fn greeting(&self) -> Greeting {
        let (tls, zone) = (self.settings.tls.clone(), self.settings.zone.clone());
        Greeting { log: self.settings.config.log_id(), system_id: SystemId::default(), tls, zone }
    }
}
