//! The election: the proposer chooses an attempt, collects votes, picks the best log among them and announces it.
//!
//! Knows nothing about when an election is decided: `quorum.rs` counts that. The other side is `acceptor/election.rs`.

use pgtypes::{Attempt, Ballot, Instant, Lsn};

use super::{Election, LogEnd, Proposer, SILENCE_MAX, Trouble};
use crate::{
    Bug,
    message::{Elected, ElectedAccepted, ProposerMessage, Vote, Voted},
    peer::{Peer, ReceivedVote, Stage},
};

impl Proposer {
    /// Begins an attempt once a majority has reported which attempts were used.
    pub(super) fn begin_attempt_if_known(&mut self, now: Instant) {
        let heard = |member: &crate::Member| self.peer(member.member).is_some_and(|peer| peer.status_heard);
        if self.next_attempt_at.is_none() && self.configuration.is_quorum(heard) {
            self.begin_attempt(now);
        }
    }

    pub(super) fn begin_attempt(&mut self, now: Instant) {
        // The new ballot is not decided, but what the former one has committed stays committed.
        self.least_end = self.least_end();
        self.next_attempt_at = None;
        let attempt = Attempt(self.attempt_seen.0.saturating_add(1));
        self.attempt_seen = attempt;
        let grant = self.grant;
        self.ballot = Some(Ballot { term: grant.term, attempt });
        self.incarnation = self.next_incarnation;
        self.election = None;
        self.decided = false;
        self.held_out = false;
        self.commit_counted = false;
        self.stood_again = self.start.is_some();
        self.continues = !self.stood_again;
        self.predecessors_ended &= !self.stood_again;
        for index in 0..self.peers.len() {
            let peer = &mut self.peers[index];
            peer.begin_ballot();
            // This attempt outbids another run of this writer, to which the acceptor was lost.
            peer.lost = peer.lost.filter(|(theirs, writer)| (theirs.term, *writer) != (grant.term, grant.writer));
            peer.in_ballot = peer.is_connected();
            if peer.is_connected() {
                peer.stage = Stage::Ready;
            }
            if peer.is_connected() && peer.lost.is_none() {
                self.send_vote(index, now);
            }
        }
    }

    pub(super) fn send_vote(&mut self, index: usize, now: Instant) {
        let Some(ballot) = self.ballot else { return };
        let peer = &mut self.peers[index];
        // An acceptor that follows is asked again only to make it adopt a newer configuration, or report what it holds. It keeps
        // receiving appends.
        if peer.stage != Stage::Following {
            peer.stage = Stage::Voting;
            peer.silent_at = now.after(SILENCE_MAX);
        }
        peer.retry_at = None;
        let vote = Vote {
            ballot,
            writer: self.grant.writer,
            incarnation: self.incarnation,
            configuration: self.configuration.clone(),
        };
        self.send(index, ProposerMessage::Vote(vote));
    }

    pub(super) fn handle_voted(&mut self, index: usize, voted: Voted, now: Instant) {
        let peer = &mut self.peers[index];
        let ours = Some(voted.ballot) == self.ballot && voted.incarnation == self.incarnation;
        let right_disk = voted.member == peer.member.member && voted.disk == peer.member.disk;
        if !ours || !(right_disk || Bug::ReplacedDiskVotes.is_planted()) {
            return;
        }
        peer.generation = peer.generation.max(voted.generation);
        (peer.oldest_lsn, peer.end) = (voted.oldest_lsn, voted.flush);
        if peer.stage == Stage::Following || peer.stage == Stage::Electing {
            return self.count(now);
        }
        peer.stage = Stage::Voted;
        if self.election.is_some() {
            return self.send_elected(index, now);
        }
        peer.vote = Some(ReceivedVote {
            last_ballot: voted.last_ballot,
            flush: voted.flush,
            history: voted.history,
            timelines: voted.timelines,
            commit_lsn: voted.commit_lsn,
            promised_until: now.after(voted.promise_remaining),
        });
        self.elect(now);
    }

    /// Elects the best log among the votes, once a majority has voted.
    fn elect(&mut self, now: Instant) {
        let Some(ballot) = self.ballot else { return };
        let generation = self.configuration.generation;
        let voted = |peer: &Peer| peer.vote.is_some() && peer.generation >= generation;
        if !self.configuration.is_quorum(|member| self.peer(member.member).is_some_and(voted)) {
            return;
        }
        // Count all votes that have arrived, not just those of one majority: more votes can only find a better log.
        let votes = || self.peers.iter().enumerate().filter_map(|(index, peer)| Some((index, peer.vote.as_ref()?)));
        let Some((voter, best)) = votes().max_by_key(|(_, vote)| (vote.last_ballot, vote.flush.record_end)) else {
            return;
        };
        let commit_lsn = votes().map(|(_, vote)| vote.commit_lsn).max().unwrap_or(Lsn::INVALID).max(self.commit_lsn);
        let hold_until = votes().map(|(_, vote)| vote.promised_until).max().unwrap_or(now);
        let start = best.flush;
        if start.record_end < commit_lsn {
            let trouble = Trouble::EndOfLogBelowCommit { end: start.record_end, commit_lsn };
            return self.report(voter, trouble);
        }
        if (LogEnd { ballot: best.last_ballot, lsn: start.record_end }) < self.least_end {
            let trouble = Trouble::EndOfLogBelowCommit { end: start.record_end, commit_lsn: self.least_end.lsn };
            return self.report(voter, trouble);
        }
        let mut history = best.history.continued(ballot, start.record_end);
        let mut timelines = best.timelines.clone();
        timelines.truncate(start.record_end);
        timelines.forget_old_files();
        // Of an absent member, neither the version nor the oldest WAL is known.
        if self.peers.iter().all(|peer| peer.is_connected() && peer.takes_cut_history) {
            history.forget_old_ballots(commit_lsn, self.entries_kept);
            let oldest_lsn = self.peers.iter().map(|peer| peer.oldest_lsn).min().unwrap_or(Lsn::INVALID);
            timelines.forget_old_timelines(oldest_lsn, self.entries_kept);
        }
        self.election =
            Some(Election { start, history, timelines, commit_lsn, hold_until, again_at: now.after(SILENCE_MAX) });
        self.next_attempt_at = None;
        for index in 0..self.peers.len() {
            self.peers[index].vote = None;
            if self.peers[index].stage == Stage::Voted {
                self.send_elected(index, now);
            }
        }
    }

    /// Begins a new attempt if no acceptor holds the elected end of the log any more: the voter that held it lost its disk, or
    /// stays away. Nothing was decided, so the remaining voters may elect a shorter log.
    pub(super) fn elect_again(&mut self, now: Instant) {
        let Some(election) = self.election.as_mut().filter(|_| !self.decided) else { return };
        if now < election.again_at {
            return;
        }
        election.again_at = now.after(SILENCE_MAX);
        let start_lsn = election.start.record_end;
        let held = self.peers.iter().any(|peer| peer.stage == Stage::Following && peer.flush_lsn >= start_lsn);
        if !held {
            self.begin_attempt(now);
        }
    }

    pub(super) fn send_elected(&mut self, index: usize, now: Instant) {
        let (Some(ballot), Some(election)) = (self.ballot, &self.election) else { return };
        let elected = Elected {
            ballot,
            incarnation: self.incarnation,
            generation: self.configuration.generation,
            start: election.start,
            history: election.history.clone(),
            timelines: election.timelines.clone(),
            commit_lsn: election.commit_lsn.max(self.commit_lsn),
        };
        let peer = &mut self.peers[index];
        if !peer.is_in_ballot() {
            // Hold the election back until the connection has joined the ballot: only the writer itself, not a copy of its
            // machine, may say where the log continues.
            peer.stage = Stage::Voted;
            return;
        }
        peer.stage = Stage::Electing;
        peer.silent_at = now.after(SILENCE_MAX);
        peer.timelines_told = elected.timelines.0.len();
        self.send(index, ProposerMessage::Elected(elected));
        self.note_quorum();
    }

    pub(super) fn handle_accepted(&mut self, index: usize, accepted: &ElectedAccepted, now: Instant) {
        if Some(accepted.ballot) != self.ballot || self.peers[index].stage != Stage::Electing {
            return;
        }
        // Only this run writes in its ballot, so WAL beyond its own was written by a copy of it. That is possible only if a
        // connection survived when the machine was put back to an earlier state (`connections.rs`).
        let start_lsn = self.election.as_ref().map_or(Lsn::INVALID, |election| election.start.record_end);
        if accepted.flush_lsn > self.written_lsn().max(start_lsn) {
            return self.lose(index, (accepted.ballot, self.grant.writer), now);
        }
        let peer = &mut self.peers[index];
        peer.stage = Stage::Following;
        peer.silent_at = now.after(SILENCE_MAX);
        peer.trouble = None;
        peer.accepted = true;
        // The acceptor counts for what it holds now, whatever it reported before: its disk may have lost the end of the log.
        peer.flush_lsn = accepted.flush_lsn;
        peer.durable_lsn = accepted.flush_lsn;
        peer.sent_lsn = accepted.flush_lsn;
        peer.valid_from = peer.next_sequence;
        if self.peers[index].generation < self.configuration.generation {
            self.send_vote(index, now);
        }
        self.count(now);
        self.note_quorum();
        // The first heartbeat begins the read lease.
        self.send_heartbeat(index, now);
        // Another acceptor may wait for this one as a donor.
        self.pump_all(now);
    }
}
