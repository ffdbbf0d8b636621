//! Tells the writer's PostgreSQL which rows the queries of replicas need, so that VACUUM keeps them.

use std::{
    sync::mpsc::{Receiver, TryRecvError, sync_channel},
    thread,
    time::{Duration, Instant},
};

use compute_postgres::{LocalStandby, LocalStandbyError};
use wire::postgres::HotStandbyFeedback;

use super::Agent;
use crate::feedback_window::FeedbackWindow;

/// Pause after PostgreSQL did not accept the feedback: an attempt may leave a session behind that waits for the read lease.
const PAUSE: Duration = Duration::from_secs(10);

/// The rows that replicas need, and what this PostgreSQL was last told about them.
pub(super) struct FeedbackSender {
    needed: FeedbackWindow,
    sent: HotStandbyFeedback,
    in_flight: Option<(HotStandbyFeedback, Receiver<Result<(), LocalStandbyError>>)>,
    not_before: Instant,
}

impl FeedbackSender {
    /// Creates the state for a PostgreSQL that has received no feedback yet.
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { needed: FeedbackWindow::new(now), sent: HotStandbyFeedback::default(), in_flight: None, not_before: now }
    }
}

impl Agent {
    /// Tells PostgreSQL whenever replicas need other rows than it was last told.
    pub(super) fn send_standby_feedback(&mut self, sender: &mut FeedbackSender) {
        let now = Instant::now();
        let reported = self.status.proposer().members().into_iter().map(|member| HotStandbyFeedback {
            xmin: member.followers.xmin,
            catalog_xmin: member.followers.catalog_xmin,
        });
        let needed = sender.needed.update(now, reported);
        if let Some((asked, answer)) = &sender.in_flight {
            let result = match answer.try_recv() {
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => Err(LocalStandbyError::Ended),
                Ok(result) => result,
            };
            let mut fields = self.status.fields();
            let trouble = result.err().map(|error| error.to_string());
            match &trouble {
                None => {
                    sender.sent = *asked;
                    fields.kept_rows = *asked;
                }
                Some(trouble) => {
                    sender.not_before = now + PAUSE;
                    if fields.kept_rows_trouble.as_ref() != Some(trouble) {
                        tracing::warn!("VACUUM does not keep the rows that queries of replicas need: {trouble}");
                    }
                }
            }
            fields.kept_rows_trouble = trouble;
            sender.in_flight = None;
        }
        // Without a majority no change is committed, and sessions may not answer.
        if needed == sender.sent || now < sender.not_before || !self.status.proposer().has_quorum() {
            return;
        }
        let config = &self.settings.config;
        let standby = LocalStandby { socket: config.socket(), role: config.postgres.replication_role.clone() };
        let (sent, (reply, answer)) = (sender.sent, sync_channel(1));
        let tell = move || {
            // If the agent has ended, the result no longer matters.
            let _receiver_gone = reply.send(standby.tell(sent, needed));
        };
        // Use a thread: PostgreSQL may answer slowly, and the agent must not wait.
        match thread::Builder::new().name("replica-rows".to_owned()).spawn(tell) {
            Ok(_ends_by_itself) => sender.in_flight = Some((needed, answer)),
            Err(error) => {
                tracing::warn!(%error, "no thread to tell PostgreSQL which rows replicas need");
                sender.not_before = now + PAUSE;
            }
        }
    }
}
