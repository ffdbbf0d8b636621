//! The acceptor: the consensus state of one log on one safekeeper.
//!
//! Knows nothing about segments, disks or connections: the `logstore` crate scans the bytes, performs the commands and reports
//! back what is on the disk. A reply that promises durability is held back until the event that proves it (`durability.rs`). The
//! rules are in `docs/internals/consensus.md`; the other side is `proposer.rs`.
//!
//! This file has the acceptor's state and its accessors. Read next: `acceptor/command.rs`, `acceptor/election.rs`,
//! `acceptor/append.rs`.

mod append;
mod catch_up;
mod command;
mod election;
mod exhaustive;
mod held;
mod operator;
mod store_events;

use alloc::{collections::VecDeque, string::String, vec::Vec};
use core::time::Duration;

use pgtypes::{
    Ballot, DiskId, FrameSummary, Generation, Incarnation, Instant, LogId, Lsn, MemberId, PgMajor, PgTimeline,
    SystemId, Term, WriterId,
};

pub use self::command::{AcceptorCommand, CatchUpTask, FenceAccepted};
use crate::{
    Bug, Configuration, LEASE_LENGTH, TermHistory, TimelineHistory,
    durability::{Flushed, Persisted},
    message::{AcceptorStatus, Elected, ProposerMessage, Refusal, Refused, TimelineEntry},
};

/// At most this many requests wait for the disk. At the bound the oldest is dropped: its sender times out and repeats it, which
/// is safe because all of these requests are idempotent.
pub const HELD_MAX: usize = 64;

/// The identity of an acceptor. Only `start` ever changes, and only when the log restarts at a later position.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct AcceptorIdentity {
    pub log: LogId,
    /// PostgreSQL's system identifier. WAL pages with another one do not belong to this log.
    pub system: SystemId,
    /// The same for pages of another major.
    pub major: PgMajor,
    /// Number of this safekeeper in the configuration.
    pub member: MemberId,
    pub disk: DiskId,
    /// Size of PostgreSQL's WAL segments, not of the safekeeper's own.
    pub segment_bytes: u64,
    /// Where the log begins on this acceptor. Earlier WAL was never stored here, or no member needs it any more.
    pub start: FrameSummary,
}

/// The state that an acceptor must not forget. Written as a whole by [`AcceptorCommand::Persist`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct AcceptorState {
    /// The highest ballot that this acceptor was fenced to (attempt 0) or voted for.
    pub ballot: Ballot,
    /// The writer to which the operator granted that term.
    pub writer: WriterId,
    /// The run of the proposer that got the vote; zero after a fence.
    pub incarnation: Incarnation,
    /// The last ballot whose election this acceptor accepted.
    pub elected: Ballot,
    pub configuration: Configuration,
    /// Which ballot wrote which part of the log.
    pub history: TermHistory,
    /// Which PostgreSQL timeline covers which part of the log.
    pub timelines: TimelineHistory,
    /// End of the committed WAL as far as this acceptor knows. Persisted lazily: the position on the disk may be too old, never
    /// too new.
    pub commit_lsn: Lsn,
    /// The newest configuration generation with which a commit was counted, as far as this acceptor heard.
    pub commit_generation: Generation,
}

impl AcceptorState {
    /// The state of a log that has no WAL yet.
    pub fn created(configuration: Configuration, start_lsn: Lsn, timeline: PgTimeline) -> AcceptorState {
        let first = TimelineEntry { timeline, start_lsn, history_file: Vec::new() };
        AcceptorState {
            ballot: Ballot::default(),
            writer: WriterId::default(),
            incarnation: Incarnation::default(),
            elected: Ballot::default(),
            configuration,
            history: TermHistory::default(),
            timelines: TimelineHistory([first].into()),
            commit_lsn: start_lsn,
            commit_generation: Generation::default(),
        }
    }
}

/// Why the log that the store found at its start is unusable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The disk lost WAL that was acknowledged: the log must not take part in anything.
    #[error("the log ends at {end}, but was committed up to {commit_lsn}: the disk lost WAL")]
    EndsBelowCommit {
        /// Last record end found.
        end: Lsn,
        /// Committed according to the control file.
        commit_lsn: Lsn,
    },
    /// The log ends before it began.
    #[error("the log ends at {end}, but begins at {start}")]
    EndsBelowStart {
        /// Last record end found.
        end: Lsn,
        /// Where the log began on this acceptor.
        start: Lsn,
    },
}

/// A request that waits for the disk.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Held {
    /// Number of the state that must be durable before the answer.
    sequence: u64,
    request: HeldRequest,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum HeldRequest {
    /// `generation` belongs to the configuration that is durable when the vote is sent. A newer configuration may be on its way
    /// to the disk by then, and the proposer must not count this vote for it.
    Vote {
        connection: u64,
        ballot: Ballot,
        incarnation: Incarnation,
        generation: Generation,
        promise_remaining: Duration,
    },
    Elected {
        connection: u64,
        ballot: Ballot,
    },
    Fence {
        request: u64,
        term: Term,
        generation: Generation,
        promise_remaining: Duration,
    },
    Configuration {
        request: u64,
        generation: Generation,
    },
}

/// An election that waits until the log is cut off.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Electing {
    connection: u64,
    elected: Elected,
}

/// The consensus state of one log on one safekeeper: votes, accepts appends, and answers only when the disk has what it promises.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Acceptor {
    identity: AcceptorIdentity,
    state: AcceptorState,
    /// Number of the last state handed to the store.
    sequence: u64,
    persisted: Persisted,
    flushed: Flushed,
    /// End of the last accepted byte, an unfinished record included.
    receive_lsn: Lsn,
    /// End of the last complete record accepted.
    received: FrameSummary,
    /// The disk may hold bytes behind `receive_lsn` since before the start. Cut them off before the next append.
    tail_unknown: bool,
    truncating: Option<Lsn>,
    electing: Option<Electing>,
    /// The last ballot whose election is durable here.
    elected_durable: Ballot,
    /// The connection that brought the election. Appends are accepted only from it, and acknowledgements go to it.
    writer_connection: Option<u64>,
    /// Highest append sequence received from the ballot `elected_durable`.
    heard: u64,
    /// When the first append of that ballot arrived since this acceptor started.
    following_since: Option<Instant>,
    /// Highest commit position that a writer announced. It counts only as far as the local log reaches.
    announced_commit: Lsn,
    /// Number of the state that makes the newest timeline durable, and the position where that timeline begins.
    timeline_pending: Option<(u64, Lsn)>,
    /// End of the leases promised to ballots before `state.ballot`.
    promised_earlier: Instant,
    /// End of the lease promised to `state.ballot`.
    promised: Instant,
    /// First position that the store still holds.
    oldest_lsn: Lsn,
    /// `commit_lsn` of the last state handed to the store.
    commit_handed: Lsn,
    disk_full: bool,
    disk_failed: bool,
    held: VecDeque<Held>,
    commands: VecDeque<AcceptorCommand>,
}

impl Acceptor {
    /// Starts an acceptor from what the disk holds: `state` as last persisted, and `flush`, the end of the last complete record,
    /// synced.
    ///
    /// # Errors
    /// The disk does not hold what it must: see [`RecoveryError`].
    pub fn new(
        identity: AcceptorIdentity,
        mut state: AcceptorState,
        flush: FrameSummary,
        now: Instant,
    ) -> Result<Acceptor, RecoveryError> {
        if flush.record_end < identity.start.record_end {
            return Err(RecoveryError::EndsBelowStart { end: flush.record_end, start: identity.start.record_end });
        }
        if flush.record_end < state.commit_lsn {
            return Err(RecoveryError::EndsBelowCommit { end: flush.record_end, commit_lsn: state.commit_lsn });
        }
        // Planted bug: a restarted acceptor forgets its vote.
        if Bug::ForgetTermOnRestart.is_planted() {
            state.ballot = Ballot::default();
            state.writer = WriterId::default();
            state.incarnation = Incarnation::default();
        }
        // Leases are not persisted: the acceptor may have promised one just before it stopped. If it never accepted an election,
        // no append arrived that it could have answered with a promise.
        let promised_earlier = match state.elected == Ballot::default() || Bug::ForgetPromises.is_planted() {
            true => Instant::default(),
            false => now.after(LEASE_LENGTH),
        };
        Ok(Acceptor {
            sequence: 0,
            persisted: Persisted::START,
            flushed: Flushed::reported(flush, flush.record_end),
            receive_lsn: flush.record_end,
            received: flush,
            tail_unknown: true,
            truncating: None,
            electing: None,
            elected_durable: state.elected,
            writer_connection: None,
            heard: 0,
            following_since: None,
            announced_commit: state.commit_lsn,
            timeline_pending: None,
            promised_earlier,
            promised: Instant::default(),
            oldest_lsn: identity.start.record_end,
            commit_handed: state.commit_lsn,
            disk_full: false,
            disk_failed: false,
            held: VecDeque::new(),
            commands: VecDeque::new(),
            identity,
            state,
        })
    }

    // ---- what the store and the shell may look at ----

    pub fn identity(&self) -> &AcceptorIdentity {
        &self.identity
    }

    /// The present state, parts of which may not be durable yet.
    pub fn state(&self) -> &AcceptorState {
        &self.state
    }

    /// Durable end of the log: the end of the last complete record.
    pub fn flush(&self) -> FrameSummary {
        self.flushed.summary()
    }

    /// End of the last complete record accepted. The scan of the next bytes continues here.
    pub fn received(&self) -> FrameSummary {
        self.received
    }

    /// Position of the next byte: the end of the last accepted one, an unfinished record included.
    pub fn receive_lsn(&self) -> Lsn {
        self.receive_lsn
    }

    /// Committed as far as this acceptor knows; never beyond what it holds durably.
    pub fn commit_lsn(&self) -> Lsn {
        self.state.commit_lsn
    }

    /// End of the WAL that every authorized reader may have: committed, and durable on this disk.
    pub fn readable_until(&self) -> Lsn {
        self.state.commit_lsn.min(self.flushed.end())
    }

    /// End of the committed WAL that this acceptor has accepted, even if its disk has not synced it yet; at or beyond
    /// [`Acceptor::readable_until`]. A majority of the disks has this WAL, so a reader that sees it here never sees it disappear.
    ///
    /// The accepted WAL belongs to the log of the ballot that announced the commit, or to that of a later ballot, which contains
    /// everything committed.
    pub fn committed_until(&self) -> Lsn {
        // The end of the log is unknown while it is being cut off.
        if self.truncating.is_some() {
            return self.readable_until();
        }
        // Planted bug: accepted WAL counts as committed.
        match Bug::ServeUncommitted.is_planted() {
            true => self.received.record_end,
            false => self.announced_commit.min(self.received.record_end),
        }
    }

    /// End of the WAL that a peer may read whose last accepted election is that of ballot `peer`. If this acceptor accepted the
    /// same election, its log is a part of that ballot's log, and the peer may read all of it; otherwise only what is committed.
    pub fn readable_until_by(&self, peer: Ballot) -> Lsn {
        let same = peer != Ballot::default() && peer == self.elected_durable && peer == self.state.elected;
        match same && self.truncating.is_none() && !self.disk_failed {
            true => self.flushed.end(),
            false => self.readable_until(),
        }
    }

    /// Whether a peer that names the ballot `peer` may read WAL up to `end`; see [`Acceptor::readable_until_by`].
    pub fn may_serve(&self, peer: Ballot, end: Lsn) -> bool {
        end <= self.readable_until_by(peer)
    }

    /// The state that every authorized peer may see: the first message on a connection.
    pub fn status(&self) -> AcceptorStatus {
        AcceptorStatus {
            member: self.identity.member,
            disk: self.identity.disk,
            ballot: self.state.ballot,
            writer: self.state.writer,
            configuration: self.state.configuration.clone(),
            flush: self.flushed.summary(),
            commit_lsn: self.state.commit_lsn,
            oldest_lsn: self.oldest_lsn,
        }
    }

    /// Builds a refusal that names this acceptor's ballot and configuration. `sequence` is that of the refused append, or 0.
    pub fn refusal(&self, reason: Refusal, sequence: u64) -> Refused {
        Refused {
            reason,
            sequence,
            ballot: self.state.ballot,
            writer: self.state.writer,
            configuration: self.state.configuration.clone(),
        }
    }

    /// When the last append or heartbeat of the present ballot arrived; `None` if none did since this acceptor started.
    pub fn writer_heard(&self) -> Option<Instant> {
        // Each append and heartbeat promises a lease from its arrival on.
        let length = u64::try_from(LEASE_LENGTH.as_nanos()).unwrap_or(u64::MAX);
        (self.promised != Instant::default()).then(|| Instant(self.promised.0.saturating_sub(length)))
    }

    /// How long the leases that this acceptor promised still run, to whichever writer.
    pub fn promise_remaining(&self, now: Instant) -> Duration {
        self.promised.max(self.promised_earlier).since(now)
    }

    // ---- messages of a proposer ----

    /// Handles a message of a proposer. An append that carries WAL must go through [`Acceptor::check_append`] and
    /// [`Acceptor::appended`] instead, and is refused here.
    pub fn handle_message(&mut self, connection: u64, message: ProposerMessage, now: Instant) {
        match message {
            ProposerMessage::Vote(vote) => self.handle_vote(connection, &vote, now),
            ProposerMessage::Elected(elected) => self.handle_elected(connection, elected),
            ProposerMessage::CatchUp(catch_up) => self.handle_catch_up(connection, catch_up),
            ProposerMessage::RestartLogAt(begin) => self.handle_restart_log_at(connection, &begin),
            ProposerMessage::Append(append) => {
                let checked = match append.begin_lsn == append.end_lsn {
                    true => self.check_append(connection, &append),
                    false => Err(self.refusal(malformed("append without its bytes"), append.sequence)),
                };
                match checked {
                    Ok(()) => {
                        self.appended(connection, &append, self.received, now);
                        // The heartbeat begins behind the local log, so an append before it got lost. Report the gap now: there
                        // may be no next append that would show it.
                        if append.begin_lsn > self.receive_lsn {
                            let gap = Refusal::Gap { expected: self.receive_lsn };
                            self.refuse(connection, self.refusal(gap, append.sequence));
                        }
                    }
                    Err(refused) => self.refuse(connection, refused),
                }
            }
        }
    }

    /// The connection is closed: nothing more is sent on it.
    pub fn handle_disconnected(&mut self, connection: u64) {
        self.held.retain(|held| match held.request {
            HeldRequest::Vote { connection: of, .. } => of != connection,
            // The election itself continues; `try_release` notices that its connection is gone.
            HeldRequest::Elected { .. } | HeldRequest::Fence { .. } | HeldRequest::Configuration { .. } => true,
        });
        if self.writer_connection == Some(connection) {
            self.writer_connection = None;
        }
    }

    // ---- rules that the parts share ----

    /// Checks that this acceptor is a member with a working disk, and that the sender's generation is not older than the
    /// configuration's.
    fn check_takes_part(&self, configuration: &Configuration, generation: Generation) -> Result<(), Refusal> {
        if !configuration.contains(self.identity.member, self.identity.disk) {
            return Err(Refusal::NotAMember);
        }
        if generation < configuration.generation {
            return Err(Refusal::StaleGeneration);
        }
        match self.disk_failed {
            true => Err(Refusal::DiskFailed),
            false => Ok(()),
        }
    }

    /// Checks that `ballot` is the one that this acceptor voted for last.
    fn check_ballot(&self, ballot: Ballot) -> Result<(), Refusal> {
        let mine = self.state.ballot;
        if ballot == mine && ballot.attempt.0 > 0 {
            return Ok(());
        }
        Err(match ballot.term.cmp(&mine.term) {
            core::cmp::Ordering::Less => Refusal::Fenced,
            core::cmp::Ordering::Greater => Refusal::TermNotGranted { known: mine.term },
            core::cmp::Ordering::Equal if ballot < mine => Refusal::StaleAttempt,
            core::cmp::Ordering::Equal => Refusal::NotElected,
        })
    }

    /// Checks that `ballot` is current and its election durable here, so that WAL of its log may be accepted.
    fn check_follows(&self, ballot: Ballot) -> Result<(), Refusal> {
        // Planted bug: a fenced or outvoted ballot may append until the next election arrives.
        if !(Bug::AcceptStaleTerm.is_planted() && ballot < self.state.ballot) {
            self.check_ballot(ballot)?;
        }
        let follows = self.state.elected == ballot && self.elected_durable == ballot;
        match follows && self.truncating.is_none() && self.electing.is_none() {
            true => Ok(()),
            false => Err(Refusal::NotElected),
        }
    }

    /// Raises the commit position to the announced one, as far as the local log reaches.
    fn raise_commit(&mut self) {
        let commit_lsn = self.announced_commit.min(self.flushed.end());
        if commit_lsn <= self.state.commit_lsn {
            return;
        }
        self.state.commit_lsn = commit_lsn;
        // Persist the commit position once per segment: a restart then finds it at most one segment behind, and these writes stay
        // off the commit path.
        if commit_lsn.floor(self.identity.segment_bytes) > self.commit_handed {
            self.persist(false);
        }
    }
}

fn malformed(detail: &str) -> Refusal {
    Refusal::Malformed { detail: String::from(detail) }
}
