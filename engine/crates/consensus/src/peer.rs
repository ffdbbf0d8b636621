//! What the proposer knows of one acceptor.
//!
//! Knows nothing about quorums and other acceptors.

use alloc::collections::VecDeque;
use core::time::Duration;

use pgtypes::{Ballot, FrameSummary, Generation, Instant, Lsn, WriterId};

use crate::{
    LEASE_LENGTH, Member, TermHistory, TimelineHistory,
    proposer::{APPEND_BYTES_MAX, FIRST_IN_FLIGHT_BYTES, HEARTBEAT_INTERVAL, IN_FLIGHT_BYTES_MAX, Trouble},
};

/// The sending times of at most this many unanswered appends are remembered per acceptor. At the bound, newer ones are not: a
/// lease then counts from an earlier append, which makes it shorter, never longer than promised.
const SENT_MAX: usize = 1024;

/// A heartbeat that travels for longer has queued behind WAL. The link is then given fewer bytes at a time, long before a lease
/// runs out.
const TRAVEL_MAX: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);

/// How far the proposer has come with an acceptor on the present connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Stage {
    /// No connection; the proposer tries to connect at `Peer::retry_at`.
    Disconnected,
    /// The agent is trying to connect.
    Connecting,
    /// Connected, and the status has arrived. The proposer asks for the vote when the attempt is known, or at `Peer::retry_at`.
    Ready,
    /// The proposer has asked for the vote.
    Voting,
    /// The vote has arrived; the acceptor waits for the election.
    Voted,
    /// The proposer has sent the election.
    Electing,
    /// The acceptor has accepted the election: appends flow.
    Following,
}

/// An acceptor's vote, as it arrived.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ReceivedVote {
    pub(crate) last_ballot: Ballot,
    pub(crate) flush: FrameSummary,
    pub(crate) history: TermHistory,
    pub(crate) timelines: TimelineHistory,
    pub(crate) commit_lsn: Lsn,
    /// End of the last lease that the acceptor promised to an earlier ballot.
    pub(crate) promised_until: Instant,
}

/// A catch-up that is under way.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct CatchingUp {
    pub(crate) until: Lsn,
    /// When to repeat the request if nothing has arrived by then.
    pub(crate) again_at: Instant,
}

/// An append or heartbeat that the acceptor has not answered yet.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Sent {
    sequence: u64,
    at: Instant,
    is_heartbeat: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Peer {
    pub(crate) member: Member,
    pub(crate) stage: Stage,
    /// The present connection belongs to the ballot (`proposer/connections.rs`).
    pub(crate) in_ballot: bool,
    /// The acceptor has answered since the proposer made its newest connection, to whichever acceptor.
    pub(crate) answered: bool,
    pub(crate) retry_at: Option<Instant>,
    pub(crate) retry_delay: Duration,
    /// The next connection goes to the address that the proposer began with, not to the configuration's.
    pub(crate) calls_first_address: bool,
    /// When the answer to the vote, the election or a heartbeat is overdue and the connection is given up.
    pub(crate) silent_at: Instant,
    /// The acceptor's status has arrived in this run, so the highest known attempt covers the acceptor's.
    pub(crate) status_heard: bool,
    /// The acceptor of the present connection can compare histories that have forgotten their oldest ballots.
    pub(crate) takes_cut_history: bool,
    /// The acceptor belongs to another writer, or to another run of this one: the ballot and writer that it named.
    pub(crate) lost: Option<(Ballot, WriterId)>,
    /// The newest configuration generation that the acceptor is known to have persisted.
    pub(crate) generation: Generation,
    pub(crate) vote: Option<ReceivedVote>,
    /// The election of the present ballot is durable on the acceptor. This stays true when the connection breaks.
    pub(crate) accepted: bool,
    /// Record end up to which the acceptor's log is durable in the present ballot. Kept when the connection breaks.
    pub(crate) flush_lsn: Lsn,
    /// End of the last byte that is durable on the acceptor.
    pub(crate) durable_lsn: Lsn,
    /// End of the last byte that was sent to the acceptor.
    pub(crate) sent_lsn: Lsn,
    /// First position that the acceptor held when it last reported, and the end of its log then.
    pub(crate) oldest_lsn: Lsn,
    pub(crate) end: FrameSummary,
    pub(crate) next_sequence: u64,
    /// Refusals of appends before this sequence are ignored: the proposer has acted on them.
    pub(crate) valid_from: u64,
    pub(crate) sent: VecDeque<Sent>,
    /// At most this many bytes are sent to the acceptor that are not durable there. Bytes in front of a heartbeat delay it, and
    /// with it the lease, so this is no more than the link carries in a moment.
    pub(crate) in_flight_bytes_max: u64,
    /// When `in_flight_bytes_max` last changed. Heartbeats sent before that do not show the effect.
    pub(crate) fitted_at: Instant,
    /// When the last append was sent that is known to have arrived.
    pub(crate) heard_sent_at: Option<Instant>,
    pub(crate) heartbeat_at: Instant,
    /// Commit position that was last announced to the acceptor.
    pub(crate) announced: Lsn,
    /// Followers (`pg_receivewal`, standbys) stream from the acceptor.
    pub(crate) followed: bool,
    /// Sequence of the heartbeat that announced a commit for those followers, until it is answered.
    pub(crate) announcement: Option<u64>,
    pub(crate) disk_full: bool,
    /// Number of timelines that the acceptor was told.
    pub(crate) timelines_told: usize,
    pub(crate) catching_up: Option<CatchingUp>,
    /// Number of catch-ups in a row that brought nothing.
    pub(crate) vain_catch_ups: u32,
    /// The trouble with the acceptor that was last reported.
    pub(crate) trouble: Option<Trouble>,
}

impl Peer {
    pub(crate) fn new(member: Member) -> Peer {
        Peer {
            member,
            stage: Stage::Disconnected,
            in_ballot: false,
            answered: false,
            retry_at: None,
            retry_delay: Duration::ZERO,
            calls_first_address: false,
            silent_at: Instant::default(),
            status_heard: false,
            takes_cut_history: false,
            lost: None,
            generation: Generation::default(),
            vote: None,
            accepted: false,
            flush_lsn: Lsn::INVALID,
            durable_lsn: Lsn::INVALID,
            sent_lsn: Lsn::INVALID,
            oldest_lsn: Lsn::INVALID,
            end: FrameSummary::default(),
            next_sequence: 1,
            valid_from: 1,
            sent: VecDeque::new(),
            in_flight_bytes_max: FIRST_IN_FLIGHT_BYTES,
            fitted_at: Instant::default(),
            heard_sent_at: None,
            heartbeat_at: Instant::default(),
            announced: Lsn::INVALID,
            followed: false,
            announcement: None,
            disk_full: false,
            timelines_told: 0,
            catching_up: None,
            vain_catch_ups: 0,
            trouble: None,
        }
    }

    /// Resets all that belongs to one ballot.
    pub(crate) fn begin_ballot(&mut self) {
        self.vote = None;
        self.accepted = false;
        self.flush_lsn = Lsn::INVALID;
        self.durable_lsn = Lsn::INVALID;
        self.sent_lsn = Lsn::INVALID;
        self.next_sequence = 1;
        self.valid_from = 1;
        self.sent.clear();
        self.heard_sent_at = None;
        self.announced = Lsn::INVALID;
        self.announcement = None;
        self.catching_up = None;
        self.vain_catch_ups = 0;
    }

    pub(crate) fn is_connected(&self) -> bool {
        !matches!(self.stage, Stage::Disconnected | Stage::Connecting)
    }

    /// Whether the connection is there and belongs to the ballot, so that the writer itself holds it, not a copy of it.
    pub(crate) fn is_in_ballot(&self) -> bool {
        self.in_ballot && self.is_connected()
    }

    /// Whether the acceptor counts in a configuration of `generation`: it has durably accepted the election, and a generation
    /// that keeps every proposer from counting it in an older configuration.
    pub(crate) fn counts_in(&self, generation: Generation) -> bool {
        self.accepted && self.generation >= generation
    }

    /// End of the lease that the acceptor promised, counted from the moment at which the append was sent.
    pub(crate) fn lease_until(&self) -> Option<Instant> {
        self.heard_sent_at.map(|sent_at| sent_at.after(LEASE_LENGTH))
    }

    /// Assigns a sequence to an append or heartbeat that is sent now.
    pub(crate) fn number(&mut self, is_heartbeat: bool, now: Instant) -> u64 {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        if self.sent.len() < SENT_MAX {
            self.sent.push_back(Sent { sequence, at: now, is_heartbeat });
        }
        sequence
    }

    /// The append of `sequence`, and so all before it, has arrived. Call this before updating `durable_lsn`, from which the bytes
    /// in flight are counted.
    pub(crate) fn heard(&mut self, sequence: u64, now: Instant) {
        let mut heartbeat = None;
        while let Some(&sent) = self.sent.front()
            && sent.sequence <= sequence
        {
            self.heard_sent_at = self.heard_sent_at.max(Some(sent.at));
            heartbeat = sent.is_heartbeat.then_some(sent.at).or(heartbeat);
            self.sent.pop_front();
        }
        if let Some(sent_at) = heartbeat {
            self.fit_in_flight(sent_at, now);
        }
        self.announcement = self.announcement.filter(|announcement| *announcement > sequence);
    }

    /// Adapts the number of bytes in flight to the travel time of a heartbeat. Appends do not show that time: they are answered
    /// only when their bytes are durable.
    fn fit_in_flight(&mut self, sent_at: Instant, now: Instant) {
        // Commits are announced by heartbeats too, dozens within one travel time. All of them show the same delay, so count it
        // once.
        if sent_at < self.fitted_at {
            return;
        }
        let travel = now.since(sent_at);
        let in_flight_bytes = self.sent_lsn.bytes_since(self.durable_lsn);
        if travel > TRAVEL_MAX {
            self.in_flight_bytes_max = (self.in_flight_bytes_max / 2).max(APPEND_BYTES_MAX);
            self.fitted_at = now;
        } else if travel < TRAVEL_MAX / 2 && in_flight_bytes > self.in_flight_bytes_max / 2 {
            // Raise the limit only if at least half of it was used: an idle link does not show what it can carry.
            self.in_flight_bytes_max = (self.in_flight_bytes_max + APPEND_BYTES_MAX).min(IN_FLIGHT_BYTES_MAX);
            self.fitted_at = now;
        }
    }
}
