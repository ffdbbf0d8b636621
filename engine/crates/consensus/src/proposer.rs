//! The proposer: the one writer of a log.
//!
//! Elects itself in the term that it was granted, streams WAL to the acceptors, counts what a majority has made durable, and
//! holds the read lease. Knows nothing about sockets, files or PostgreSQL: the compute agent connects, attaches the bytes to
//! [`ProposerCommand::SendWal`], and carries out the other commands. The rules are in `docs/internals/consensus.md`; what
//! the proposer knows of each acceptor is in `peer.rs`.
//!
//! This file has the proposer's state and the events that it handles. Read next: `proposer/command.rs`, `proposer/election.rs`,
//! `proposer/connections.rs`, `proposer/append.rs`, `proposer/quorum.rs`.

mod append;
mod catch_up;
mod command;
mod connections;
mod election;
mod exhaustive;
mod members;
mod quorum;
mod refusal;

use alloc::{collections::VecDeque, vec::Vec};
use core::{num::NonZeroUsize, time::Duration};

use pgtypes::{Attempt, Ballot, FrameSummary, Incarnation, Instant, Lsn, MemberId, Term, WriterId};

pub use self::command::{ProposerCommand, Trouble};
use crate::{
    Bug, Configuration, TermHistory, TimelineHistory,
    history::ENTRIES_KEPT,
    message::{AcceptorMessage, AcceptorStatus, ProposerMessage, TimelineEntry},
    peer::{Peer, Stage},
};

/// Time between two heartbeats to an acceptor: seven may be lost within one lease.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// A commit that no append carries is announced after this time, which is long enough for the next append of a busy writer to
/// carry it. An acceptor with followers is told at once ([`Proposer::handle_followers`]).
pub const ANNOUNCE_DELAY: Duration = Duration::from_millis(2);
/// Most bytes of one append.
pub const APPEND_BYTES_MAX: u64 = 1 << 20;
/// At most this many bytes are sent to one acceptor that are not durable there: bounds the memory of both sides. At the bound the
/// acceptor is sent only heartbeats until it acknowledges.
pub const IN_FLIGHT_BYTES_MAX: u64 = 16 << 20;
/// The same limit for a link that has not shown yet that it carries more without delaying heartbeats.
pub const FIRST_IN_FLIGHT_BYTES: u64 = 4 << 20;
/// A vote that was refused with "term not granted" or "not elected" is repeated after this time.
pub const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Longest time between two attempts to connect or to win the vote, also after refusals that only a person can end.
pub const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// An acceptor that answers nothing for this long is disconnected; the proposer then connects again.
pub const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A term, and the writer to which the operator granted it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Grant {
    pub term: Term,
    pub writer: WriterId,
}

/// Where a log ends, in the order by which an election finds the best log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct LogEnd {
    /// The last ballot that the log has reached.
    pub ballot: Ballot,
    /// End of its last record.
    pub lsn: Lsn,
}

/// The WAL on the local disk.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Local {
    /// First byte that is still there.
    available_from: Lsn,
    /// End of the last byte that will not change any more.
    bytes_end: Lsn,
}

/// The outcome of the vote.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Election {
    start: FrameSummary,
    history: TermHistory,
    timelines: TimelineHistory,
    /// End of the WAL that earlier ballots committed, as far as the voters know.
    commit_lsn: Lsn,
    /// End of the last lease that the voters promised to earlier ballots.
    hold_until: Instant,
    /// When to elect again if no acceptor that holds the log up to X follows by then.
    again_at: Instant,
}

impl Election {
    /// Adds a timeline that began after the election, unless it is known.
    fn begin_timeline(&mut self, entry: TimelineEntry) {
        if self.timelines.0.last().is_none_or(|last| last.timeline < entry.timeline) {
            // An earlier timeline that begins at the same position has no byte of the log: drop it.
            self.timelines.truncate(entry.start_lsn);
            self.timelines.0.push(entry);
        }
    }
}

/// The one writer of a log: elects itself, sends WAL to the acceptors, counts commits, and holds the read lease.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Proposer {
    grant: Grant,
    /// Random number of the present attempt.
    incarnation: Incarnation,
    /// Random number of the next attempt.
    next_incarnation: Incarnation,
    configuration: Configuration,
    /// The configuration that the proposer began with. Only its addresses are used later (`proposer/members.rs`).
    first_configuration: Configuration,
    peers: Vec<Peer>,
    /// Highest attempt of the term that is known to be used.
    attempt_seen: Attempt,
    /// `None` until the attempts of a majority are known.
    ballot: Option<Ballot>,
    /// When the next attempt begins, if the present one was refused.
    next_attempt_at: Option<Instant>,
    next_attempt_delay: Duration,
    /// No worse log is elected: see [`Proposer::reaching`].
    least_end: LogEnd,
    election: Option<Election>,
    /// X, the end of the log at the election, is committed.
    decided: bool,
    /// X of the first election that was decided: the WAL of this run begins there.
    start: Option<FrameSummary>,
    /// This run has stood for election again after its first election was decided.
    stood_again: bool,
    /// The WAL that this run has written continues the log of the present election. After a repeated election this is unknown
    /// until the agent has compared them: until then nothing is sent, reported as committed or read under a lease.
    continues: bool,
    /// Timelines that began in this run.
    began: Vec<TimelineEntry>,
    /// How many entries of each history an election keeps at least.
    entries_kept: NonZeroUsize,
    /// The leases promised to earlier ballots are over: commits above X may be reported.
    held_out: bool,
    /// No earlier writer answers clients any more, so the proposer need not wait for their leases.
    predecessors_ended: bool,
    commit_lsn: Lsn,
    /// A quorum of the present configuration holds the log up to `commit_lsn`, not only a quorum of an earlier one.
    commit_counted: bool,
    lease_until: Instant,
    local: Option<Local>,
    announce_at: Option<Instant>,
    quorum_present: bool,
    fenced: bool,
    commands: VecDeque<ProposerCommand>,
}

impl Proposer {
    /// The proposer of a writer that was granted a term. `incarnation` is a random number for the first attempt;
    /// [`Proposer::handle_incarnation`] sets those of later ones.
    ///
    /// `configuration` may be out of date, because the acceptors report the newest one. At least one of its members must still be
    /// an acceptor.
    pub fn new(grant: Grant, incarnation: Incarnation, configuration: Configuration) -> Proposer {
        let peers = configuration.all_members().cloned().map(Peer::new).collect();
        let mut proposer = Proposer {
            grant,
            incarnation,
            next_incarnation: incarnation,
            first_configuration: configuration.clone(),
            configuration,
            peers,
            attempt_seen: Attempt(0),
            ballot: None,
            next_attempt_at: None,
            next_attempt_delay: Duration::ZERO,
            least_end: LogEnd::default(),
            election: None,
            decided: false,
            start: None,
            stood_again: false,
            continues: true,
            began: Vec::new(),
            entries_kept: ENTRIES_KEPT,
            held_out: false,
            predecessors_ended: false,
            commit_lsn: Lsn::INVALID,
            commit_counted: false,
            lease_until: Instant::default(),
            local: None,
            announce_at: None,
            quorum_present: false,
            fenced: false,
            commands: VecDeque::new(),
        };
        for index in 0..proposer.peers.len() {
            proposer.connect(index);
        }
        proposer
    }

    /// Keeps another number of entries in the histories. A simulation has too few elections to reach the usual one.
    #[must_use]
    pub fn keeping(self, entries_kept: NonZeroUsize) -> Proposer {
        Proposer { entries_kept, ..self }
    }

    /// Waits for more votes while the best log is worse than `least_end`. An acceptor whose disk was set back has forgotten WAL that
    /// it acknowledged, so a majority with it may lack commits.
    #[must_use]
    pub fn reaching(self, least_end: LogEnd) -> Proposer {
        Proposer { least_end, ..self }
    }

    /// Records a proof that no process of an earlier writer exists any more. The leases promised to those writers protect no
    /// reader then, and the proposer does not wait for them. The proof may come at any time; what was held back goes out with the
    /// next event, such as [`Proposer::handle_timeout`].
    pub fn handle_predecessors_ended(&mut self) {
        // A proof that earlier writers have ended says nothing about a cloned machine with this run, whose lease a repeated
        // election must wait for.
        self.predecessors_ended = !self.stood_again;
    }

    /// Sets the random number of the next attempt. The agent draws a new one after each connection is made, so that two copies of
    /// one machine never stand for election as the same run.
    pub fn handle_incarnation(&mut self, incarnation: Incarnation) {
        self.next_incarnation = incarnation;
    }

    // ---- what the agent may look at ----

    /// The ballot, once it is chosen.
    pub fn ballot(&self) -> Option<Ballot> {
        self.ballot
    }

    /// The configuration that quorums are counted with.
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// X of this run's first election, once it is committed.
    pub fn start(&self) -> Option<FrameSummary> {
        self.start
    }

    /// End of the WAL that is committed and reported as such; [`Lsn::INVALID`] before the election.
    pub fn commit_lsn(&self) -> Lsn {
        self.commit_lsn
    }

    /// What the log of a later election in this term must reach, as far as this proposer knows.
    pub fn least_end(&self) -> LogEnd {
        let committed = self.ballot.filter(|_| self.decided).map(|ballot| LogEnd { ballot, lsn: self.commit_lsn });
        self.least_end.max(committed.unwrap_or_default())
    }

    /// No other writer reports a commit before this time.
    pub fn lease_until(&self) -> Instant {
        self.lease_until
    }

    /// Whether this writer's term is over.
    pub fn is_fenced(&self) -> bool {
        self.fenced
    }

    /// Each member, whether it follows, and up to where its log is durable in this ballot.
    pub fn members(&self) -> impl Iterator<Item = (MemberId, bool, Lsn)> {
        self.peers.iter().map(|peer| (peer.member.member, peer.stage == Stage::Following, peer.flush_lsn))
    }

    /// Lowest position from which an acceptor that follows still needs WAL; `None` if none follows. No following acceptor needs
    /// local WAL before it.
    pub fn needed_from(&self) -> Option<Lsn> {
        let following = self.peers.iter().filter(|peer| peer.stage == Stage::Following);
        following.map(|peer| peer.durable_lsn).min()
    }

    /// The next command for the agent. Call it after every event until it returns `None`.
    pub fn poll_command(&mut self) -> Option<ProposerCommand> {
        self.commands.pop_front()
    }

    /// When to call [`Proposer::handle_timeout`] at the latest.
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.fenced {
            return None;
        }
        let hold = self.election.as_ref().filter(|_| !self.held_out).map(|election| election.hold_until);
        let undecided = self.election.as_ref().filter(|_| !self.decided).map(|election| election.again_at);
        let own = [self.next_attempt_at, self.announce_at, hold, undecided];
        own.into_iter().flatten().chain(self.peers.iter().filter_map(|peer| self.peer_timeout(peer))).min()
    }

    fn peer_timeout(&self, peer: &Peer) -> Option<Instant> {
        let waits = matches!(peer.stage, Stage::Voting | Stage::Electing | Stage::Following);
        let silent = waits.then_some(peer.silent_at);
        let heartbeat = (peer.stage == Stage::Following).then_some(peer.heartbeat_at);
        let catching_up = peer.catching_up.map(|catching_up| catching_up.again_at);
        [peer.retry_at, silent, heartbeat, catching_up].into_iter().flatten().min()
    }

    // ---- events ----

    /// The agent has connected to `member` and read its status.
    pub fn handle_connected(&mut self, member: MemberId, status: &AcceptorStatus, now: Instant) {
        if self.fenced {
            return;
        }
        self.adopt(&status.configuration, now);
        let Some(index) = self.index_of(member) else {
            return self.commands.push_back(ProposerCommand::Disconnect { member });
        };
        let peer = &mut self.peers[index];
        let known = status.member == peer.member.member && status.disk == peer.member.disk;
        if !known && !Bug::ReplacedDiskVotes.is_planted() {
            let trouble = Trouble::OtherDisk(status.clone());
            self.report(index, trouble);
            return self.disconnect(index, RETRY_DELAY_MAX, now);
        }
        peer.stage = Stage::Ready;
        // Planted bug: every connection counts as the writer's own, also that of a copy.
        peer.in_ballot = Bug::TrustCopies.is_planted();
        peer.retry_at = None;
        peer.retry_delay = Duration::ZERO;
        peer.status_heard = true;
        peer.takes_cut_history = false;
        peer.lost = None;
        (peer.oldest_lsn, peer.end) = (status.oldest_lsn, status.flush);
        peer.disk_full = false;
        peer.catching_up = None;
        self.peers.iter_mut().for_each(|peer| peer.answered = false);
        let theirs = (status.ballot, status.writer);
        if status.ballot.term == self.grant.term && status.writer == self.grant.writer {
            self.attempt_seen = self.attempt_seen.max(status.ballot.attempt);
            // Another run of this writer has taken over the acceptor.
            if self.start.is_some() && self.ballot.is_some_and(|ballot| ballot < status.ballot) {
                return self.lose(index, theirs, now);
            }
        } else if status.ballot.term >= self.grant.term {
            return self.lose(index, theirs, now);
        }
        match self.ballot {
            Some(_) if self.may_be_witnessed(index) => self.send_vote(index, now),
            Some(_) => {
                self.renew_ballot(now);
            }
            None => self.begin_attempt_if_known(now),
        }
    }

    /// The acceptor that has just connected can compare histories that have forgotten their oldest ballots. An acceptor of an
    /// earlier version would refuse such an election for ever.
    pub fn handle_takes_cut_history(&mut self, member: MemberId) {
        if let Some(index) = self.index_of(member) {
            self.peers[index].takes_cut_history = true;
        }
    }

    /// The connection to `member` ended, or could not be made.
    pub fn handle_disconnected(&mut self, member: MemberId, now: Instant) {
        let Some(index) = self.index_of(member) else { return };
        if self.fenced || self.peers[index].stage == Stage::Disconnected {
            return;
        }
        if self.peers[index].stage == Stage::Connecting {
            self.change_address(index);
        }
        let peer = &mut self.peers[index];
        peer.followed = false;
        peer.retry_delay = (peer.retry_delay * 2).clamp(RETRY_DELAY, RETRY_DELAY_MAX);
        peer.retry_at = Some(now.after(peer.retry_delay));
        peer.stage = Stage::Disconnected;
        peer.catching_up = None;
        self.note_quorum();
        self.renew_ballot(now);
    }

    /// An acceptor's message arrived on the present connection.
    pub fn handle_message(&mut self, member: MemberId, message: AcceptorMessage, now: Instant) {
        let Some(index) = self.index_of(member) else { return };
        if self.fenced || !self.peers[index].is_connected() {
            return;
        }
        if !matches!(message, AcceptorMessage::Status(_)) {
            self.note_answer(index, now);
        }
        match message {
            AcceptorMessage::Status(status) => self.handle_connected(member, &status, now),
            AcceptorMessage::Voted(voted) => self.handle_voted(index, voted, now),
            AcceptorMessage::ElectedAccepted(accepted) => self.handle_accepted(index, &accepted, now),
            AcceptorMessage::Appended(appended) => self.handle_appended(index, &appended, now),
            AcceptorMessage::Refused(refused) => self.handle_refused(index, refused, now),
        }
    }

    /// The acceptor reported, on the present connection, whether followers stream from it. Followers see a commit when their
    /// acceptor knows of it, so the proposer announces each commit at once, at the price of a message for each one that no append
    /// carries.
    pub fn handle_followers(&mut self, member: MemberId, present: bool, now: Instant) {
        let Some(index) = self.index_of(member) else { return };
        if !self.fenced && self.peers[index].is_connected() {
            self.peers[index].followed = present;
            self.announce_to_followed(now);
        }
    }

    /// The local disk holds the WAL `[available_from, bytes_end)`, a part of this writer's log that will not change any more;
    /// `bytes_end` may fall inside a record.
    ///
    /// WAL below X must be that of the elected log, so call this only after [`ProposerCommand::Elected`].
    pub fn handle_wal(&mut self, available_from: Lsn, bytes_end: Lsn, now: Instant) {
        self.local = Some(Local { available_from, bytes_end });
        self.pump_all(now);
    }

    /// A PostgreSQL timeline begins. Call this before [`Proposer::handle_wal`] offers WAL from its start on.
    pub fn handle_timeline(&mut self, entry: TimelineEntry) {
        self.began.push(entry.clone());
        if let Some(election) = self.election.as_mut().filter(|_| self.continues) {
            election.begin_timeline(entry);
        }
    }

    /// The WAL from `begin_lsn` on that a [`ProposerCommand::SendWal`] asked for is gone: the local WAL now begins at
    /// `available_from`. Nothing of that append was sent.
    pub fn handle_unavailable(&mut self, member: MemberId, begin_lsn: Lsn, available_from: Lsn, now: Instant) {
        if let Some(local) = &mut self.local {
            local.available_from = local.available_from.max(available_from);
        }
        let Some(index) = self.index_of(member) else { return };
        let peer = &mut self.peers[index];
        peer.sent_lsn = peer.sent_lsn.min(begin_lsn);
        peer.valid_from = peer.next_sequence;
        self.pump(index, now);
    }

    /// The agent learned of a configuration elsewhere, for example from the operator. The proposer adopts it if it is newer.
    pub fn handle_configuration(&mut self, configuration: &Configuration, now: Instant) {
        if !self.fenced {
            self.adopt(configuration, now);
        }
    }

    /// Does all that is due at `now`.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.fenced {
            return;
        }
        if self.next_attempt_at.is_some_and(|at| at <= now) {
            self.begin_attempt(now);
        }
        for index in 0..self.peers.len() {
            self.handle_peer_timeout(index, now);
        }
        self.count(now);
        self.elect_again(now);
        if self.announce_at.is_some_and(|at| at <= now) {
            self.announce_at = None;
            let announced = self.announced_commit();
            for index in 0..self.peers.len() {
                let peer = &self.peers[index];
                if peer.stage == Stage::Following && peer.announced < announced {
                    self.send_heartbeat(index, now);
                }
            }
        }
    }

    fn handle_peer_timeout(&mut self, index: usize, now: Instant) {
        let peer = &mut self.peers[index];
        if peer.retry_at.is_some_and(|at| at <= now) {
            peer.retry_at = None;
            match peer.stage {
                Stage::Disconnected => self.connect(index),
                _ if self.ballot.is_some() => self.send_vote(index, now),
                _ => {}
            }
        }
        let peer = &self.peers[index];
        let waits = matches!(peer.stage, Stage::Voting | Stage::Electing | Stage::Following);
        if waits && peer.silent_at <= now {
            return self.disconnect(index, RETRY_DELAY, now);
        }
        if peer.stage == Stage::Following && peer.heartbeat_at <= now {
            self.send_heartbeat(index, now);
            // If the acceptor waits for a donor, that donor may hold the WAL by now.
            self.pump(index, now);
        }
        if self.peers[index].catching_up.is_some_and(|catching_up| catching_up.again_at <= now) {
            self.peers[index].catching_up = None;
            self.peers[index].vain_catch_ups += 1;
            // The donors may have removed the WAL that the acceptor lacks. Each reports with its vote what it still holds, and
            // the next heartbeat acts on that.
            for donor in 0..self.peers.len() {
                if donor != index && self.peers[donor].stage == Stage::Following {
                    self.send_vote(donor, now);
                }
            }
        }
    }

    fn send(&mut self, index: usize, message: ProposerMessage) {
        let member = self.peers[index].member.member;
        self.commands.push_back(ProposerCommand::Send { member, message });
    }

    fn index_of(&self, member: MemberId) -> Option<usize> {
        self.peers.iter().position(|peer| peer.member.member == member)
    }

    fn peer(&self, member: MemberId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.member.member == member)
    }
}
