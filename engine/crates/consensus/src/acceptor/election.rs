//! Votes and elections on an acceptor: it joins a ballot, and takes over the log of the elected proposer.
//!
//! Knows nothing about majorities: the proposer counts them (`proposer/election.rs`). Read next: `held.rs`, which sends the
//! answers once the state is durable.

use pgtypes::{Ballot, Incarnation, Instant, Term, WriterId};

use super::{Acceptor, AcceptorCommand, Electing, HeldRequest, malformed};
use crate::{
    Configuration,
    message::{Elected, Refusal, Vote},
};

impl Acceptor {
    pub(super) fn handle_vote(&mut self, connection: u64, vote: &Vote, now: Instant) {
        if let Err(reason) = self.check_vote(vote) {
            if self.writer_connection == Some(connection) && self.contradicts(&vote.configuration) {
                // The proposer now counts commits with other members, under the same generation number. Its appends would pass
                // the checks here, so accept no more of them.
                self.writer_connection = None;
            }
            return self.refuse(connection, self.refusal(reason, 0));
        }
        let mut changed = false;
        if vote.configuration.generation > self.state.configuration.generation {
            self.state.configuration = vote.configuration.clone();
            changed = true;
        }
        if vote.ballot > self.state.ballot {
            self.raise_ballot(vote.ballot, vote.writer, vote.incarnation);
            changed = true;
        }
        if changed {
            self.persist(false);
        }
        let promise_remaining = self.promised_earlier.since(now);
        let (ballot, incarnation, generation) = (vote.ballot, vote.incarnation, self.state.configuration.generation);
        self.held.retain(|held| !matches!(held.request, HeldRequest::Vote { connection: of, .. } if of == connection));
        self.hold(HeldRequest::Vote { connection, ballot, incarnation, generation, promise_remaining });
    }

    fn check_vote(&self, vote: &Vote) -> Result<(), Refusal> {
        let (known, offered) = (&self.state.configuration, &vote.configuration);
        if offered.check().is_err() || self.contradicts(offered) {
            return Err(malformed("the vote's configuration is not one, or another of the same generation"));
        }
        let newest = if offered.generation > known.generation { offered } else { known };
        self.check_takes_part(newest, offered.generation)?;
        let mine = &self.state;
        if vote.ballot.term < mine.ballot.term {
            return Err(Refusal::Fenced);
        }
        if vote.ballot.term > mine.ballot.term || vote.ballot.term == Term(0) {
            return Err(Refusal::TermNotGranted { known: mine.ballot.term });
        }
        if vote.writer != mine.writer {
            return Err(Refusal::OtherWriter);
        }
        let again = vote.ballot == mine.ballot && vote.incarnation == mine.incarnation && vote.ballot.attempt.0 > 0;
        match vote.ballot > mine.ballot || again {
            true => Ok(()),
            false => Err(Refusal::StaleAttempt),
        }
    }

    /// Whether `offered` has the generation of the known configuration but other contents: the operator began two changes of the
    /// members at once.
    fn contradicts(&self, offered: &Configuration) -> bool {
        let known = &self.state.configuration;
        offered.generation == known.generation && offered != known
    }

    pub(super) fn handle_elected(&mut self, connection: u64, elected: Elected) {
        if let Err(reason) = self.check_elected(&elected) {
            return self.refuse(connection, self.refusal(reason, 0));
        }
        self.electing = Some(Electing { connection, elected });
        if self.truncating.is_none() {
            self.advance_election();
        }
    }

    fn check_elected(&self, elected: &Elected) -> Result<(), Refusal> {
        self.check_takes_part(&self.state.configuration, elected.generation)?;
        self.check_ballot(elected.ballot)?;
        let own = elected.history.0.last();
        let ends_here = own.is_some_and(|e| e.ballot == elected.ballot && e.start_lsn == elected.start.record_end);
        if !ends_here || !elected.history.is_ordered() || !elected.timelines.is_ordered() {
            return Err(malformed("the histories are not in order, or do not end with this election"));
        }
        let again = self.state.elected == elected.ballot;
        if again && (self.state.history != elected.history || self.state.incarnation != elected.incarnation) {
            return Err(malformed("another election was accepted in this ballot"));
        }
        Ok(())
    }

    /// Cuts the log down to what it shares with the elected log. Once that is done, makes the election durable.
    pub(super) fn advance_election(&mut self) {
        let Some(electing) = &self.electing else { return };
        let flush_lsn = self.flushed.end();
        // An empty log has no byte that could differ. It may begin anywhere in the committed part of the elected log, even behind
        // X (the end of the log at the election) if this proposer has written for long.
        let empty = flush_lsn == self.identity.start.record_end;
        let committed = self.state.commit_lsn.max(self.identity.start.record_end);
        let parts = self.state.history.parts_from(&electing.elected.history, committed).filter(|_| !empty);
        let common = parts.map_or(flush_lsn, |parts| parts.min(flush_lsn));
        let connection = electing.connection;
        let beyond = empty && flush_lsn > electing.elected.start.record_end.max(electing.elected.commit_lsn);
        if beyond || common < self.state.commit_lsn || common < self.identity.start.record_end {
            self.electing = None;
            return self.refuse(connection, self.refusal(malformed("the election would cut off committed WAL"), 0));
        }
        if common < flush_lsn || self.receive_lsn > flush_lsn || self.tail_unknown {
            self.truncating = Some(common);
            self.commands.push_back(AcceptorCommand::Truncate { to: common });
            return;
        }
        let Some(Electing { elected, .. }) = self.electing.take() else { return };
        if self.writer_connection != Some(connection) || self.state.elected != elected.ballot {
            self.heard = 0;
        }
        // Each acceptor votes for one run of the proposer per ballot, so at most one run is elected in a ballot. An acceptor that
        // voted for another run follows the elected one all the same.
        let changed = self.state.elected != elected.ballot
            || self.state.incarnation != elected.incarnation
            || self.state.history != elected.history
            || self.state.timelines != elected.timelines;
        if self.state.elected != elected.ballot {
            self.following_since = None;
        }
        self.state.elected = elected.ballot;
        self.state.incarnation = elected.incarnation;
        self.state.history = elected.history;
        self.state.timelines = elected.timelines;
        self.announced_commit = self.announced_commit.max(elected.commit_lsn);
        self.raise_commit();
        self.writer_connection = Some(connection);
        if changed {
            // No WAL is accepted before the history that it belongs to is durable. Otherwise, after a crash, this acceptor would
            // vote as if an earlier ballot had written that WAL.
            self.elected_durable = Ballot::default();
            self.timeline_pending = None;
            self.persist(false);
        }
        self.held.retain(|held| !matches!(held.request, HeldRequest::Elected { .. }));
        self.hold(HeldRequest::Elected { connection, ballot: elected.ballot });
    }

    pub(super) fn raise_ballot(&mut self, ballot: Ballot, writer: WriterId, incarnation: Incarnation) {
        self.state.ballot = ballot;
        self.state.writer = writer;
        self.state.incarnation = incarnation;
        self.promised_earlier = self.promised_earlier.max(self.promised);
        self.promised = Instant::default();
        // An election of an earlier ballot that still waits for its truncation is over.
        if let Some(electing) = self.electing.take() {
            let reason = self.check_ballot(electing.elected.ballot).err().unwrap_or(Refusal::StaleAttempt);
            self.refuse(electing.connection, self.refusal(reason, 0));
        }
    }
}
