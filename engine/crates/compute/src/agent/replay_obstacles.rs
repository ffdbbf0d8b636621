//! Removes two obstacles to the replay of a promotion that cancelling queries does not remove: a pause, and sessions whose
//! clients have stopped reading.
//!
//! A thread of its own runs the statement, since a replica whose replay stands still may not answer.

use std::{
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use compute_postgres::Superuser;
use pgtypes::Lsn;

/// How long PostgreSQL may take for the login and the statement. The promotion does not wait for it.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The attempts to free the replay, at most one at a time.
pub(super) struct ReplayObstacles {
    superuser: Superuser,
    running: Option<JoinHandle<()>>,
    /// When the first attempt was found to have ended, with or without success.
    tried_at: Option<Instant>,
}

impl ReplayObstacles {
    pub(super) fn new(superuser: Superuser) -> Self {
        Self { superuser, running: None, tried_at: None }
    }

    /// Begins an attempt for a replay that stands at `replayed`, unless one is running.
    pub(super) fn remove(&mut self, replayed: Lsn) {
        if self.running.as_ref().is_some_and(|attempt| !attempt.is_finished()) {
            return;
        }
        if self.running.is_some() {
            self.tried_at.get_or_insert_with(Instant::now);
        }
        let superuser = self.superuser.clone();
        let attempt = thread::Builder::new().name("replay-obstacles".into()).spawn(move || {
            match superuser.ask_server(&statement(replayed), ANSWER_LIMIT) {
                Ok(removed) => removed.iter().for_each(|what| tracing::info!("{}", String::from_utf8_lossy(what))),
                Err(error) => tracing::info!(%error, "PostgreSQL cannot be asked what holds up its replay"),
            }
        });
        self.running = attempt.inspect_err(|error| tracing::info!(%error, "no thread can free the replay")).ok();
    }

    /// The time since the first attempt has ended; zero before that.
    pub(super) fn since_tried(&self) -> Duration {
        self.tried_at.map_or(Duration::ZERO, |at| at.elapsed())
    }
}

/// Returns a line for the log about each obstacle that it has removed.
///
/// A promotion of stock PostgreSQL ends a pause, too. A backend that waits to send reacts only to a termination
/// (`ProcessClientWriteInterrupt`, postgres.c). PostgreSQL does not show which backend is in the way, so all that wait to send
/// are ended. While the startup process signals a backend with an old snapshot, it has no wait event
/// (`ResolveRecoveryConflictWithVirtualXIDs`, standby.c).
fn statement(replayed: Lsn) -> String {
    format!(
        "select 'the paused replay is resumed for the promotion' || pg_wal_replay_resume()::text \
         where case when pg_is_in_recovery() then pg_is_wal_replay_paused() end \
         union all \
         select 'session ' || pid || ' is ended: the replay stands still, and its client does not read' \
         from pg_stat_get_activity(null) \
         where case when backend_type = 'client backend' and wait_event = 'ClientWrite' \
           and pg_last_wal_replay_lsn() <= '{replayed}' \
           and exists (select from pg_stat_get_activity(null) where backend_type = 'startup' and (wait_event is null \
             or wait_event_type in ('Lock', 'BufferPin') or wait_event like 'RecoveryConflict%')) \
         then pg_terminate_backend(pid) end"
    )
}
