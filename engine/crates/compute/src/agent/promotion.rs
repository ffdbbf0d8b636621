//! Promotion: the replica's agent is elected first, then the replica replays to the end of the log, and only then PostgreSQL may
//! write.
//!
//! The replica serves reads all the time. Its sessions notice nothing until the role changes. If the election is lost, the
//! replica is replaced.

use std::{
    sync::{
        Arc, Mutex,
        mpsc::{Receiver, TryRecvError, sync_channel},
    },
    time::{Duration, Instant},
};

use backup::UnloggedNote;
use compute_cache::PagesCommand;
use compute_postgres::{PostgresEvent, restore};
use compute_proposer::{Attachment, ElectedEvent, KillSlot, SessionCommand, SessionEvent, ThreadEnded};
use consensus::Grant;
use pgtypes::Lsn;
use wire::page::ReaderRole;

use super::{
    Agent, AttemptError, Event, Outcome, replay_obstacles::ReplayObstacles, replay_rate::ReplayRate, replica::Replica,
    run::Launched, unlogged::note_wait_limit,
};
use crate::status::State;

/// How often the agent checks how far replay has come.
const REPLAY_INTERVAL: Duration = Duration::from_millis(1);
/// How often PostgreSQL's processes are signalled again: the startup process may have gone to sleep just when the last signal
/// arrived.
const SIGNAL_INTERVAL: Duration = Duration::from_secs(1);
/// While replay stands still although it has WAL, the agent signals PostgreSQL and removes obstacles at this interval.
const OBSTACLES_INTERVAL: Duration = Duration::from_millis(100);
/// How long no WAL may arrive while the replica lacks the end of the log.
const RECEPTION_LIMIT: Duration = Duration::from_secs(1);
/// How many WAL receivers are ended one after the other before the replica is given up. Then the missing WAL was removed while
/// the replica was away, or the safekeepers that it knows no longer exist. A cold start from the page service needs neither.
const RECEIVERS_MAX: u32 = 5;
/// How long a promotion that has replayed the whole log waits for the last primary's configuration files. They are requested
/// before the election. No client can write meanwhile, and a page server may be away for longer: files that arrive later are
/// followed then.
const FILES_WAIT_LIMIT: Duration = Duration::from_millis(200);
/// How long replay of the remaining WAL may take before the agent logs a warning.
const REPLAY_NOTICE: Duration = Duration::from_secs(5);
/// How long replay may stand still although the replica has the whole log, while a cold start would have to wait for page
/// servers. Once they have the whole log, `replay_rate.rs` gives the replica up sooner.
const REPLAY_LIMIT: Duration = Duration::from_secs(5);

/// Why a promotion was not finished.
enum Aborted {
    /// PostgreSQL must be killed; then this is the outcome.
    Over(Outcome),
    /// A higher term was granted to this writer.
    Regranted(Grant),
    /// All processes of PostgreSQL have ended.
    Gone(String),
}

/// Decides whether the wait for replay ends now, and how. `present` is the grant that the agent holds now.
///
/// A demoted replica does not become the writer, even if it has replayed everything: the operator was already told that its term
/// has ended.
fn end_of_wait(
    is_replayed: bool,
    is_stopping: bool,
    grant: Grant,
    present: Option<Grant>,
) -> Option<Result<(), Aborted>> {
    match present {
        _ if is_stopping => Some(Err(Aborted::Over(Outcome::Stop))),
        None => Some(Err(Aborted::Over(Outcome::Demoted))),
        Some(later) if later.term > grant.term => Some(Err(Aborted::Regranted(later))),
        Some(_) => is_replayed.then_some(Ok(())),
    }
}

impl Agent {
    /// Elects this agent, promotes the replica, and runs it as the writer until it ends. Returns the last grant and the outcome.
    pub(super) fn promote(&mut self, mut grant: Grant, mut replica: Replica) -> Result<(Grant, Outcome), AttemptError> {
        let pgdata = self.data_dir.pgdata();
        // Hurry replay before the election: queries then no longer delay replay, which may be done by the time the end of the log
        // is known.
        replica.area.hurry_replay();
        replica.postgres.reload();
        self.ask_for_configuration(&mut replica.uploader)?;
        let elected = loop {
            self.elect(grant)?;
            match self.replay_to_end(grant, &replica)? {
                Ok(elected) => break elected,
                Err(Aborted::Regranted(later)) => grant = later,
                Err(aborted) => return self.abort_promotion(replica, aborted).map(|outcome| (grant, outcome)),
            }
        };
        let (reply, answer) = sync_channel(1);
        self.send_to_pages(PagesCommand::CheckEnd { at: elected.end_of_log.record_end, reply })?;
        if let Err(error) = answer.recv().map_err(|_| ThreadEnded)? {
            // Page servers may be ahead because another writer took over while this process was frozen. The next attempt finds
            // out.
            let aborted = Aborted::Over(Outcome::Retry(error.to_string()));
            return self.abort_promotion(replica, aborted).map(|outcome| (grant, outcome));
        }
        // PostgreSQL looks among its files for the newest timeline (`findNewestTimeLine`), so that its new timeline gets a higher
        // number than every timeline of the log.
        if let Err(error) = restore::write_timeline_histories(&pgdata, &elected.timelines, self.settings.user.as_ref())
        {
            let aborted = Aborted::Over(Outcome::Retry(error.to_string()));
            return self.abort_promotion(replica, aborted).map(|outcome| (grant, outcome));
        }
        let _fetch = match self.hand_slots_over(&elected, &replica)? {
            Ok(fetch) => fetch,
            Err(reason) => {
                let aborted = Aborted::Over(Outcome::Retry(reason));
                return self.abort_promotion(replica, aborted).map(|outcome| (grant, outcome));
            }
        };
        // Wait for the last primary's configuration files before the page client changes its role. That change opens new
        // connections, over which a pending request would be sent again.
        let wait_limit = note_wait_limit(&elected, &replica.blocks).unwrap_or(FILES_WAIT_LIMIT);
        self.follow_configuration(&mut replica.uploader, wait_limit);
        let (log, end) = (self.settings.config.log_id(), elected.end_of_log.record_end);
        if UnloggedNote::among(replica.uploader.last_unlogged.as_slice(), log, end).is_some() {
            let reason = "the last primary has left unlogged tables, which only a cold start keeps".to_owned();
            return self
                .abort_promotion(replica, Aborted::Over(Outcome::Retry(reason)))
                .map(|outcome| (grant, outcome));
        }
        let Replica { postgres, area, blocks, uploader, segment_bytes, system_id } = replica;
        area.configuration.set_outdated(!uploader.has_last_files());
        self.send_to_pages(PagesCommand::ChangeRole(ReaderRole::Writer { term: grant.term }))?;
        postgres.reload();
        let kill_switch: KillSlot = Arc::new(Mutex::new(Some(postgres.kill_switch())));
        self.proposer.send(SessionCommand::Attach(Attachment {
            area: area.clone(),
            pgdata: pgdata.clone(),
            segment_bytes,
            system_id,
            written_before: None,
            blocks: Some(blocks),
            kill_switch: kill_switch.clone(),
        }))?;
        // Change the role before PostgreSQL writes anything: from now on its flushes wait for the quorum.
        area.become_writer();
        if let Err(error) = postgres.promote(&pgdata, self.settings.user.as_ref()) {
            tracing::error!(%error, "PostgreSQL cannot be told that it is the writer: it is ended");
            postgres.kill_switch().kill();
        }
        let outcome = self.run_writer(&elected, postgres, &area, Some(uploader), &kill_switch, Launched::Promoted)?;
        Ok((grant, outcome))
    }

    /// Waits until this agent is elected and the replica has replayed everything up to X.
    fn replay_to_end(
        &mut self,
        grant: Grant,
        replica: &Replica,
    ) -> Result<Result<Box<ElectedEvent>, Aborted>, AttemptError> {
        let mut elected: Option<(Box<ElectedEvent>, ReplayRate)> = None;
        let mut warned = false;
        let mut signalled = Instant::now();
        let mut received = (replica.area.written(), Instant::now());
        let mut receivers_ended = 0;
        let mut replayed_before = Lsn::INVALID;
        let mut last_replay_step = (Lsn::INVALID, Instant::now());
        let mut page_service = None;
        let mut is_ingest_hurried = false;
        let mut obstacles = ReplayObstacles::new(self.superuser());
        loop {
            if signalled.elapsed() > SIGNAL_INTERVAL {
                signalled = Instant::now();
                replica.postgres.reload();
            }
            let replayed = Lsn(replica.blocks.map().commit_lsn());
            let is_replayed = elected.as_ref().is_some_and(|(event, _)| replayed >= event.end_of_log.record_end);
            match end_of_wait(is_replayed, self.stop_requests > 0, grant, self.grant) {
                Some(Ok(())) => {
                    let (event, replay) = elected.take().expect("looked at above");
                    let x = event.end_of_log.record_end;
                    tracing::info!(%x, replay_ms = replay.began.elapsed().as_millis(), "replayed to the end of the log");
                    return Ok(Ok(event));
                }
                Some(Err(aborted)) => return Ok(Err(aborted)),
                None => {}
            }
            if let Some((event, replay)) = &elected {
                let x = event.end_of_log.record_end;
                let ingested = self.ask_ingested(&mut page_service)?;
                // A cold start needs page servers that have the whole log, and replay may need their pages.
                if !is_ingest_hurried && ingested.is_some_and(|ingested| ingested < x) {
                    is_ingest_hurried = true;
                    self.send_to_pages(PagesCommand::HurryIngest { at: x })?;
                }
                let written = replica.area.written();
                if written.written_lsn != received.0.written_lsn {
                    receivers_ended = 0;
                }
                // A restarted WAL receiver writes its whole segment again: it works for seconds while the position stands still.
                // A receiver that waits for room on the disk goes on before replay has run out of WAL.
                let is_held = replica.area.budgets.is_receiver_held();
                if written.sequence != received.0.sequence || is_held {
                    received = (written, Instant::now());
                }
                if replayed != last_replay_step.0 || written.written_lsn < x.0 && !is_held {
                    last_replay_step = (replayed, Instant::now());
                }
                let standstill = last_replay_step.1.elapsed();
                if standstill.min(signalled.elapsed()) > OBSTACLES_INTERVAL {
                    signalled = Instant::now();
                    replica.postgres.reload();
                    obstacles.remove(replayed);
                }
                let despite_help = standstill.min(obstacles.since_tried());
                if replay.is_slower_than_cold_start(Instant::now(), replayed, x, ingested, despite_help) {
                    let left = x.bytes_since(replayed);
                    let reason = format!("{left} bytes of the log are not replayed yet, and a cold start is quicker");
                    return Ok(Err(Aborted::Over(Outcome::Retry(reason))));
                }
                if standstill > REPLAY_LIMIT {
                    let reason =
                        format!("the log ends at {x}, and the replay stands still at {replayed} although it has WAL");
                    return Ok(Err(Aborted::Over(Outcome::Retry(reason))));
                }
                if written.written_lsn < x.0 && received.1.elapsed() > RECEPTION_LIMIT {
                    if receivers_ended == RECEIVERS_MAX {
                        let reason = format!("the rest of the log, up to {x}, does not arrive at the replica");
                        return Ok(Err(Aborted::Over(Outcome::Retry(reason))));
                    }
                    // No WAL arrives, so end the WAL receiver. Either it or its safekeeper hangs; other safekeepers have
                    // everything up to the end of the log. A receiver that only waits for replay to reach the end of an earlier
                    // timeline does not count as ended while replay makes progress.
                    received.1 = Instant::now();
                    if self.leave_wal_source(&replica.postgres) || replayed == replayed_before {
                        receivers_ended += 1;
                    }
                    replayed_before = replayed;
                }
                if !warned && replay.began.elapsed() > REPLAY_NOTICE {
                    warned = true;
                    tracing::warn!(%x, %replayed, "the next primary waits for its replay of the log to end");
                }
            }
            let wait = Some(if elected.is_some() { REPLAY_INTERVAL } else { SIGNAL_INTERVAL });
            match self.next_event(wait) {
                Some(Event::Session(session, SessionEvent::Elected(event))) if session == self.sessions => {
                    tracing::info!(ballot = %event.ballot, end_of_log = %event.end_of_log.record_end, "elected");
                    self.status.fields().ballot = Some(event.ballot);
                    self.status.fields().end_of_log = Some(event.end_of_log.record_end);
                    self.status.fields().recovery = Some("promotion");
                    self.status.set_state(State::Promoting);
                    elected = Some((event, ReplayRate { began: Instant::now(), begin: replayed }));
                }
                Some(Event::Session(session, SessionEvent::Fenced { ballot, writer })) if session == self.sessions => {
                    self.note_fenced(ballot, writer);
                    return Ok(Err(Aborted::Over(Outcome::Fenced)));
                }
                Some(Event::Postgres(run, PostgresEvent::Gone)) if run == self.runs => {
                    let reason = format!("PostgreSQL ended while becoming the primary{}", self.logged_reason(true));
                    return Ok(Err(Aborted::Gone(reason)));
                }
                Some(Event::LeaseLost(run, message)) if run == self.runs => {
                    let reason = format!("page servers have given up the position of the replica: {message}");
                    return Ok(Err(Aborted::Over(Outcome::Retry(reason))));
                }
                Some(event) => self.handle_other_event(event),
                None => {}
            }
        }
    }

    /// The position up to which all page servers have ingested the log, by the last answer. `question` holds the next request.
    fn ask_ingested(&mut self, question: &mut Option<Receiver<Option<Lsn>>>) -> Result<Option<Lsn>, ThreadEnded> {
        let answer = match question {
            None => None,
            Some(answer) => match answer.try_recv() {
                Ok(ingested) => ingested,
                Err(TryRecvError::Empty) => return Ok(None),
                Err(TryRecvError::Disconnected) => return Err(ThreadEnded),
            },
        };
        let (reply, next) = sync_channel(1);
        self.send_to_pages(PagesCommand::Ingested { reply })?;
        *question = Some(next);
        Ok(answer)
    }

    /// Ends the PostgreSQL of an unfinished promotion.
    fn abort_promotion(&mut self, replica: Replica, aborted: Aborted) -> Result<Outcome, AttemptError> {
        let outcome = match aborted {
            Aborted::Gone(reason) => Outcome::Retry(reason),
            Aborted::Regranted(_) => unreachable!("it goes on with the later grant"),
            Aborted::Over(outcome) => {
                replica.postgres.kill_switch().kill();
                loop {
                    match self.next_event(None) {
                        Some(Event::Postgres(run, PostgresEvent::Gone)) if run == self.runs => break,
                        Some(event) => self.handle_other_event(event),
                        None => break,
                    }
                }
                outcome
            }
        };
        replica.postgres.reap()?;
        self.status.fields().postgres_pid = None;
        self.send_to_pages(PagesCommand::StopServing)?;
        self.status.cache().set_blocks(None);
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgtypes::{Term, WriterId};

    /// The demotion was answered just when the last record was replayed.
    #[test]
    fn demoted_replica_is_not_promoted() {
        let of_term = |term| Grant { term: Term(term), writer: WriterId::default() };
        let end = |is_replayed, present| end_of_wait(is_replayed, false, of_term(2), present);
        assert!(matches!(end(true, None), Some(Err(Aborted::Over(Outcome::Demoted)))));
        assert!(matches!(end(true, Some(of_term(3))), Some(Err(Aborted::Regranted(_)))));
        assert!(matches!(end(true, Some(of_term(2))), Some(Ok(()))));
        assert!(end(false, Some(of_term(2))).is_none());
    }
}
