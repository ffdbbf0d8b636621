//! Starts no PostgreSQL, in any role, that is untested and has not passed its check (the crate `postgres-check`).
//!
//! A failed check counts as a failed start. A PostgreSQL that runs is never stopped for it, and a replica can still be promoted:
//! the verdict is about the program that is installed now.

use compute_proposer::SessionEvent;
use pgtypes::Term;
use postgres_check::Verdict;

use super::{Agent, Event, Outcome, READY_INTERVAL};

impl Agent {
    /// Waits for the verdict as the elected writer of `term`. `None` if PostgreSQL may start; otherwise how the attempt ends.
    pub(super) fn wait_for_check(&mut self, term: Term) -> Option<Outcome> {
        loop {
            match self.status.postgres_verdict() {
                Verdict::Failed(why) => return Some(Outcome::Retry(why)),
                Verdict::Running => {}
                Verdict::Tested | Verdict::Passed(_) | Verdict::Skipped(_) => return None,
            }
            match self.next_event(Some(READY_INTERVAL)) {
                Some(Event::Session(session, SessionEvent::Fenced { ballot, writer })) if session == self.sessions => {
                    self.note_fenced(ballot, writer);
                    return Some(Outcome::Fenced);
                }
                Some(event) => self.handle_other_event(event),
                None => {}
            }
            if let Some(outcome) = (self.stop_requests > 0).then_some(Outcome::Stop).or_else(|| self.is_over(term)) {
                return Some(outcome);
            }
        }
    }
}
