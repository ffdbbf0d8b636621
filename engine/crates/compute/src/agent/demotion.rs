//! Ends a writer's term at the operator's request, before another writer is granted the log.

use driver::oneshot;
use pgtypes::{Lsn, Term};

use super::Agent;
use crate::routes::DemoteRefused;

/// Answers a request to demote, once PostgreSQL has ended.
pub(super) type DemoteReply = oneshot::Sender<Result<Option<Lsn>, DemoteRefused>>;

impl Agent {
    /// Ends the term. If PostgreSQL is writing, the caller must end it before it answers the request.
    ///
    /// # Errors
    /// This writer has a later term, or the end of the term cannot be saved.
    pub(super) fn end_term(&mut self, term: Term) -> Result<(), DemoteRefused> {
        if let Some(known) = self.grant.filter(|known| known.term > term) {
            return Err(DemoteRefused::StaleTerm { demoted: term.0, known: known.term.0 });
        }
        // Remove the grant from the disk, so that the agent does not use it again after a restart.
        self.data_dir.remove_grant().map_err(|error| DemoteRefused::NotKept(error.to_string()))?;
        self.grant = None;
        self.fenced_term = self.fenced_term.max(Some(term.0));
        tracing::info!(term = term.0, "demoted");
        Ok(())
    }

    /// Ends the term of an agent whose PostgreSQL is not writing or not running.
    pub(super) fn demote_at_once(&mut self, term: Term, reply: DemoteReply) {
        let answer = self.end_term(term).map(|()| self.committed());
        let _receiver_gone = reply.send(answer);
    }

    /// The last committed position that this agent knows, if it was a writer.
    pub(super) fn committed(&self) -> Option<Lsn> {
        Some(self.status.proposer().commit_lsn()).filter(|lsn| lsn.is_valid())
    }
}
