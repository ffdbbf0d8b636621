//! One run of PostgreSQL as the writer, from its start until all its processes have ended.

use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex, PoisonError, atomic::Ordering::Relaxed, mpsc::sync_channel},
    time::{Duration, Instant},
};

use compute_cache::PagesCommand;
use compute_postgres::{Postgres, PostgresEvent, Recount, SharedArea, Superuser, postmaster_status};
use compute_proposer::{Attachment, ElectedEvent, FramerError, KillSlot, SessionCommand, SessionEvent, ThreadEnded};
use pgformat::{ControlFile, DatabaseState};
use pgtypes::Term;
use vfs_abi::ROLE_WRITER;

use super::{
    Agent, AttemptError, Event, FINISH_LIMIT, GOOD_RUN, Outcome, Prepared, READY_INTERVAL,
    cold_start::{ADVISORY_INTERVAL, AdvisoryUploader},
    disk_watch::DiskWatch,
    run_end::{RunEnd, StopEscalation},
    standby_feedback::FeedbackSender,
    wal_closing::WalClosing,
};
use crate::{routes::Request, status::State};

/// How long a stop waits for a majority, or for commits that `maxLoss` holds. The shutdown checkpoint would never be committed.
const NO_QUORUM_LIMIT: Duration = Duration::from_secs(3);
/// How PostgreSQL became the writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Launched {
    /// PostgreSQL was started as the writer.
    AsWriter,
    /// The same, with the unlogged relations of a clean stop.
    WithUnlogged,
    /// PostgreSQL was a replica and was promoted.
    Promoted,
}

/// Whether recovery has ended (`UpdateControlFile` at the end of `StartupXLOG`), so that statements may write.
fn is_in_production(pgdata: &Path) -> bool {
    let control = fs::read(pgdata.join("global/pg_control"));
    control.is_ok_and(|file| ControlFile::parse(&file).is_ok_and(|it| it.state == DatabaseState::InProduction))
}

impl Agent {
    /// Starts PostgreSQL as the elected writer, and runs it to its end.
    pub(super) fn run_postgres(
        &mut self,
        elected: &ElectedEvent,
        mut prepared: Prepared,
    ) -> Result<Outcome, AttemptError> {
        let config = &self.settings.config;
        let pgdata = self.data_dir.pgdata();
        let lease_wait_ms = u32::try_from(config.lease_wait_timeout.as_millis()).unwrap_or(u32::MAX);
        let area = SharedArea::create(prepared.segment_bytes, ROLE_WRITER, lease_wait_ms)?;
        *self.metrics.area.lock().unwrap_or_else(PoisonError::into_inner) = Some(area.clone());
        let kill_switch: KillSlot = Arc::new(Mutex::new(None));
        let launch = self.launch(elected.ballot, &elected.holders, &prepared, &area)?;
        let launched = if prepared.unlogged.is_some() { Launched::WithUnlogged } else { Launched::AsWriter };
        self.serve_blocks(&mut prepared, &area)?;
        let _threads = self.spare_disk(&prepared, &area)?;
        let _watch = DiskWatch::start(self.settings.budgets, pgdata.clone(), area.clone())?;
        let _fetch = prepared.slot_wal.take().map(|wal| wal.start(area.clone())).transpose()?;
        self.proposer.send(SessionCommand::Attach(Attachment {
            area: area.clone(),
            pgdata: pgdata.clone(),
            segment_bytes: prepared.segment_bytes,
            system_id: prepared.system_id,
            written_before: prepared.continues,
            blocks: prepared.cache.as_ref().map(|(blocks, _)| blocks.clone()),
            kill_switch: kill_switch.clone(),
        }))?;
        self.runs += 1;
        let run = self.runs;
        let mailbox = self.mailbox.clone();
        let postgres = Postgres::launch(&launch, move |event| mailbox.post(Event::Postgres(run, event)))?;
        *kill_switch.lock().unwrap_or_else(PoisonError::into_inner) = Some(postgres.kill_switch());
        self.metrics.postgres_starts.inc();
        let uploader = prepared.cache.take().map(|(_, uploader)| uploader);
        self.run_writer(elected, postgres, &area, uploader, &kill_switch, launched)
    }

    /// Watches the writer's PostgreSQL until it has ended, and cleans up.
    pub(super) fn run_writer(
        &mut self,
        elected: &ElectedEvent,
        postgres: Postgres,
        area: &SharedArea,
        mut uploader: Option<AdvisoryUploader>,
        kill_switch: &KillSlot,
        launched: Launched,
    ) -> Result<Outcome, AttemptError> {
        // The first writer of a branch has none either, but a branch is to cost nothing until it is used.
        let has_statistics =
            launched != Launched::Promoted && uploader.as_ref().is_none_or(AdvisoryUploader::has_statistics);
        let recounts = !has_statistics && elected.ballot.term > Term(1);
        let mut ended = self.supervise(&postgres, area, uploader.as_mut(), launched, recounts);
        if !self.is_told_to_stop(&ended) && !ended.is_explained() {
            ended.why = ended.how.map(|how| self.describe_exit(how, ended.was_ready));
        }
        *kill_switch.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.status.fields().slots = None;
        let disk = postgres.reap()?;
        self.status.fields().postgres_pid = None;
        if let Some(uploader) = &mut uploader {
            self.finish_log(uploader, &ended, launched)?;
        }
        self.status.fields().has_unlogged_rows = false;
        self.send_to_pages(PagesCommand::StopServing)?;
        self.status.cache().set_blocks(None);
        if ended.is_clean() {
            match uploader {
                Some(uploader) => self.finish_with_pages(uploader),
                None => self.mark_clean(elected.ballot, &disk)?,
            }
        }
        for reply in ended.demoted.drain(..).chain(ended.demoted_cleanly.drain(..)) {
            let _receiver_gone = reply.send(Ok(self.committed()));
            ended.was_demoted = true;
        }
        Ok(ended.outcome(self.stop_requests > 0))
    }

    fn is_told_to_stop(&self, end: &RunEnd) -> bool {
        self.stop_requests > 0 || !end.demoted_cleanly.is_empty()
    }

    /// If PostgreSQL is shut down: waits until all its WAL is committed, and keeps its files and its unlogged relations.
    fn finish_log(
        &mut self,
        uploader: &mut AdvisoryUploader,
        ended: &RunEnd,
        launched: Launched,
    ) -> Result<(), ThreadEnded> {
        let unlogged_lsn = self.unlogged_lsn_if_shut_down();
        // A start that has failed hands on the relations that it was given.
        let has_kept = launched == Launched::WithUnlogged && unlogged_lsn.is_some();
        if !ended.is_clean() && (!has_kept || ended.fenced || !ended.demoted.is_empty()) {
            return Ok(());
        }
        let (reply, answer) = sync_channel(1);
        self.proposer.send(SessionCommand::Finish { limit: FINISH_LIMIT, reply })?;
        let committed = answer.recv().map_err(|_| ThreadEnded)?;
        if ended.is_clean() {
            tracing::info!(?committed, "PostgreSQL was shut down cleanly");
            // These are small, and an upgrade needs them. Unlogged relations may take all the time that the stop has.
            self.finish_files(uploader)?;
        }
        committed
            .zip(unlogged_lsn)
            .map_or(Ok(()), |(end, unlogged_lsn)| self.keep_unlogged(uploader, end, unlogged_lsn))
    }

    pub(super) fn superuser(&self) -> Superuser {
        let config = &self.settings.config;
        Superuser { socket: config.socket(), role: config.postgres.replication_role.clone() }
    }

    fn start_recount(&self) -> Option<Recount> {
        let started = Recount::start(self.superuser());
        started.inspect_err(|error| tracing::warn!(%error, "autovacuum gets no counts of dead rows")).ok()
    }

    /// Watches a running PostgreSQL until all its processes have ended. `recounts`: it has started without statistics.
    fn supervise(
        &mut self,
        postgres: &Postgres,
        area: &SharedArea,
        mut uploader: Option<&mut AdvisoryUploader>,
        launched: Launched,
        recounts: bool,
    ) -> RunEnd {
        let pgdata = &self.data_dir.pgdata();
        // A promoted PostgreSQL has already taken connections as a replica.
        let mut end = RunEnd { was_ready: launched == Launched::Promoted, ..RunEnd::default() };
        let mut ready = false;
        let mut ready_since = None;
        let mut stopping = false;
        let mut escalation = StopEscalation::default();
        let mut feedback = FeedbackSender::new();
        let mut _recount = None;
        let mut slots_due = Instant::now();
        let (mut closing, segment_bytes) = (WalClosing::new(), area.segment_bytes.load(Relaxed));
        let mut unlogged_due = Instant::now();
        loop {
            self.follow_settings(postgres);
            if ready_since.is_some_and(|since: Instant| since.elapsed() >= GOOD_RUN) {
                self.note_good_start();
            }
            if !stopping {
                self.report_unlogged_rows(&mut unlogged_due);
            }
            if self.is_told_to_stop(&end) && !stopping {
                stopping = true;
                self.status.set_state(State::Stopping);
                escalation.at = Some(Instant::now() + self.settings.config.postgres.stop_timeout);
                escalation.begin();
                match ready {
                    true => {
                        self.save_slots();
                        postgres.stop();
                    }
                    // Kill a PostgreSQL that is not ready yet: it has answered no client, and may be waiting for a page or a
                    // majority that never comes.
                    false => postgres.kill_switch().kill(),
                }
            }
            if stopping {
                if !self.status.proposer().has_quorum() || self.status.proposer().lacks_stream_lease() {
                    escalation.within(NO_QUORUM_LIMIT);
                }
                escalation.step(postgres, self.stop_requests);
            }
            let wait = match (ready || end.how.is_some(), escalation.at) {
                (false, _) => READY_INTERVAL,
                // Wake up before the stop's time limit, to notice if the majority is lost meanwhile.
                (true, Some(at)) => at.saturating_duration_since(Instant::now()).min(ADVISORY_INTERVAL),
                (true, None) => ADVISORY_INTERVAL,
            };
            if let Some(uploader) = uploader.as_mut().filter(|uploader| uploader.has_last_files()) {
                self.follow_hot_blocks(&mut uploader.hot_blocks);
            }
            if ready && let Some(uploader) = &mut uploader {
                if self.follow_configuration(uploader, Duration::ZERO) {
                    postgres.reload();
                }
                self.report_slots(&mut slots_due);
                self.upload_changed_files(uploader, area);
                self.upload_changed_maps(&mut uploader.maps);
                if !stopping {
                    self.send_standby_feedback(&mut feedback);
                    self.close_wal_when_due(&mut closing, segment_bytes);
                }
            }
            let Some(event) = self.next_event(Some(wait)) else {
                let is_up = || match launched {
                    Launched::AsWriter | Launched::WithUnlogged => {
                        postmaster_status(pgdata).as_deref() == Some("ready")
                    }
                    // `postmaster.pid` has said "ready" since PostgreSQL was a replica, so only `pg_control` shows the end of the
                    // promotion.
                    Launched::Promoted => is_in_production(pgdata),
                };
                if !ready && is_up() {
                    ready = true;
                    end.was_ready = true;
                    ready_since = Some(Instant::now());
                    _recount = recounts.then(|| self.start_recount());
                    if launched == Launched::Promoted {
                        tracing::info!("the replica is now the primary");
                    }
                    if !stopping && !end.fenced && end.how.is_none() {
                        self.status.fields().last_error = None;
                        self.status.set_state(State::Running);
                    }
                }
                continue;
            };
            match event {
                Event::Postgres(run, event) if run == self.runs => match event {
                    PostgresEvent::Postmaster(pid) => self.status.fields().postgres_pid = Some(pid),
                    PostgresEvent::Failed(reason) => end.failed = Some(reason),
                    PostgresEvent::Ended(how) => {
                        end.how = Some(how);
                        // Change the state first: the status must not show a running server without a process.
                        if !stopping && !end.fenced {
                            self.status.set_state(State::Recovering);
                        }
                        self.status.fields().postgres_pid = None;
                    }
                    PostgresEvent::Gone => return end,
                },
                Event::Session(session, SessionEvent::Fenced { ballot, writer }) if session == self.sessions => {
                    self.note_fenced(ballot, writer);
                    end.fenced = true;
                    self.status.set_state(State::Fenced);
                    postgres.kill_switch().kill();
                }
                Event::Session(session, SessionEvent::Broken(error)) if session == self.sessions => {
                    if let FramerError::Unsupported { .. } = &error {
                        self.status.fields().unsupported_record = Some(error.to_string());
                    }
                    end.broken = Some(error.to_string());
                    postgres.kill_switch().kill();
                }
                Event::StaleTerm(run, message) if run == self.runs => {
                    tracing::warn!("a page server says that this writer's term is over: {message}");
                    self.status.fields().last_error = Some(message);
                    end.fenced = true;
                    self.status.set_state(State::Fenced);
                    postgres.kill_switch().kill();
                }
                Event::Request(Request::Demote { term, cleanly, reply }) => match self.end_term(term) {
                    Ok(()) if cleanly => end.demoted_cleanly.push(reply),
                    Ok(()) => {
                        end.demoted.push(reply);
                        postgres.kill_switch().kill();
                    }
                    Err(refused) => drop(reply.send(Err(refused))),
                },
                Event::Request(Request::CloseWal { reply }) => self.close_wal(&closing, segment_bytes, Some(reply)),
                event => self.handle_other_event(event),
            }
        }
    }
}
