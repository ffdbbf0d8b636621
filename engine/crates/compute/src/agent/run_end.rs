//! The end of a run of PostgreSQL: escalates a slow stop, decides what follows, and finds the reason.

use std::{
    thread,
    time::{Duration, Instant},
};

use compute_postgres::{Ended, Postgres, exit_reason};

use super::{Agent, IMMEDIATE_LIMIT, Outcome, demotion::DemoteReply};
use crate::status::Crash;

/// How long the last lines of PostgreSQL's log may take from its pipe to the file.
const LOG_DRAIN_LIMIT: Duration = Duration::from_millis(200);
/// How often the agent reads PostgreSQL's log while it waits for the last lines.
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a stop waits for consumers of WAL to confirm all of it. One that has stalled would delay the stop for a minute.
const LOGICAL_CONSUMERS_LIMIT: Duration = Duration::from_secs(2);
const PHYSICAL_CONSUMERS_LIMIT: Duration = Duration::from_secs(10);
/// How often WAL senders are signalled. One whose socket is full gets stuck in its farewell, and needs a second signal.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(300);

/// The steps of a stop that takes too long: first an end without a checkpoint, then a kill.
#[derive(Default)]
pub(super) struct StopEscalation {
    /// When the next step is due.
    pub(super) at: Option<Instant>,
    /// When the stop began, and when its WAL senders are signalled next.
    senders: Option<(Instant, Instant)>,
    steps: u32,
}

impl StopEscalation {
    pub(super) fn begin(&mut self) {
        self.senders = Some((Instant::now(), Instant::now() + LOGICAL_CONSUMERS_LIMIT));
    }

    /// Makes the next step due within `limit`, unless it is due earlier.
    pub(super) fn within(&mut self, limit: Duration) {
        self.at = self.at.map(|at| at.min(Instant::now() + limit));
    }

    /// Escalates by one step if that is due, or if the agent was told to stop once more.
    pub(super) fn step(&mut self, postgres: &Postgres, stop_requests: u32) {
        if let Some((began, at)) = self.senders.as_mut().filter(|(_, at)| *at <= Instant::now()) {
            postgres.end_wal_senders(began.elapsed() > PHYSICAL_CONSUMERS_LIMIT);
            *at = Instant::now() + SIGNAL_INTERVAL;
        }
        let due = self.at.is_some_and(|at| at <= Instant::now());
        if !due && stop_requests <= self.steps + 1 {
            return;
        }
        self.steps += 1;
        match self.steps {
            1 => {
                tracing::warn!("PostgreSQL is ended without a shutdown checkpoint");
                postgres.stop_immediately();
                self.at = Some(Instant::now() + IMMEDIATE_LIMIT);
            }
            2 => {
                tracing::warn!("PostgreSQL is killed");
                postgres.kill_switch().kill();
                self.at = None;
            }
            _ => {}
        }
    }
}

/// How a run of PostgreSQL ended.
#[derive(Default)]
pub(super) struct RunEnd {
    pub(super) how: Option<Ended>,
    /// The end and PostgreSQL's own reason, as a text for the operator.
    pub(super) why: Option<String>,
    /// Whether PostgreSQL has taken connections.
    pub(super) was_ready: bool,
    pub(super) failed: Option<String>,
    pub(super) broken: Option<String>,
    pub(super) fenced: bool,
    /// The requests to demote that wait for PostgreSQL's end.
    pub(super) demoted: Vec<DemoteReply>,
    /// The requests to demote cleanly, which wait until the unlogged relations are stored, too.
    pub(super) demoted_cleanly: Vec<DemoteReply>,
    pub(super) was_demoted: bool,
}

impl RunEnd {
    /// Whether the agent itself has ended PostgreSQL, whose log then has no reason.
    pub(super) fn is_explained(&self) -> bool {
        self.fenced || self.broken.is_some() || self.failed.is_some() || !self.demoted.is_empty()
    }

    /// Whether PostgreSQL has shut down cleanly and its data can be used.
    pub(super) fn is_clean(&self) -> bool {
        self.how == Some(Ended::Exited(0)) && !self.is_explained()
    }

    pub(super) fn outcome(self, stopping: bool) -> Outcome {
        if self.was_demoted && !stopping {
            Outcome::Demoted
        } else if self.fenced {
            Outcome::Fenced
        } else if stopping {
            Outcome::Stop
        } else if let Some(reason) = self.broken.or(self.failed) {
            Outcome::Retry(reason)
        } else {
            Outcome::Retry(self.why.unwrap_or_else(|| "PostgreSQL is gone".to_owned()))
        }
    }
}

impl Agent {
    /// Why PostgreSQL ended by itself, as a text for the operator. `was_ready` says whether it had taken connections; then
    /// sessions have ended, and the status keeps the text as the last crash.
    pub(super) fn describe_exit(&self, how: Ended, was_ready: bool) -> String {
        let message = match how {
            Ended::Exited(status) => format!("PostgreSQL ended with status {status}{}", self.logged_reason(was_ready)),
            Ended::Signaled(signal) => format!("PostgreSQL was ended by signal {signal}"),
        };
        if was_ready && how != Ended::Exited(0) {
            let mut fields = self.status.fields();
            let number = fields.crash.as_ref().map_or(1, |last| last.number.saturating_add(1));
            fields.crash = Some(Crash { number, message: message.clone(), at: Instant::now() });
        }
        message
    }

    /// PostgreSQL's own reason for its end, with advice about the setting that caused it: `: reason`, or where to look for it.
    pub(super) fn logged_reason(&self, was_ready: bool) -> String {
        let until = Instant::now() + LOG_DRAIN_LIMIT;
        let path = self.data_dir.postgres_log();
        let (log, reason) = loop {
            // If PostgreSQL logs to the agent's standard error, there is no file.
            let log = exit_reason::read(&path, self.log_begin).ok();
            let reason = log.as_ref().and_then(|log| exit_reason::reason(log, was_ready));
            match (log, reason) {
                (Some(log), Some(reason)) => break (log, reason),
                (Some(_), None) if Instant::now() < until => thread::sleep(LOG_POLL_INTERVAL),
                (Some(_), None) => return format!(" ({} may say why)", path.display()),
                (None, _) => return " (its log says why)".to_owned(),
            }
        };
        let (user, files) = (&self.settings.config.postgres.parameters, self.configuration_files());
        let hints = exit_reason::hints(&log);
        let advice =
            [reason.as_str(), &hints].into_iter().find_map(|message| exit_reason::advice(message, user, &files));
        format!(": {reason}{}", advice.unwrap_or_default())
    }

    /// Counts the end of PostgreSQL, or of an attempt to start it, as a failed start, unless PostgreSQL had a good start.
    pub(super) fn note_end(&mut self, why: &str) {
        let had_good_start = std::mem::take(&mut self.had_good_start);
        let mut fields = self.status.fields();
        if !had_good_start {
            fields.failed_starts += 1;
            fields.start_error = Some(why.to_owned());
        }
    }

    /// Forgets failed starts, once PostgreSQL has run for long enough, or is a replica that takes connections.
    pub(super) fn note_good_start(&mut self) {
        if !self.had_good_start {
            self.had_good_start = true;
            let mut fields = self.status.fields();
            fields.failed_starts = 0;
            fields.start_error = None;
        }
    }
}
