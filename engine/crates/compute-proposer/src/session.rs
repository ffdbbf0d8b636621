//! A session of the proposer: one election, and, if it is won, the WAL of one run of PostgreSQL.
//!
//! Carries out the [`ProposerCommand`]s, reads PostgreSQL's WAL when its doorbell rings, and tells PostgreSQL which writes are
//! settled and until when the lease is valid. Everything from the doorbell to the futex happens on the proposer's thread, so no
//! other thread has to be woken in between. The rules are in `consensus`, connections in `link.rs`, WAL in `framer.rs`, and what
//! follows a second election in `session/comparison.rs`.

mod comparison;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    path::PathBuf,
    pin::pin,
    rc::Rc,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::Ordering::{Relaxed, SeqCst},
        mpsc::SyncSender,
    },
    time::Duration,
};

use compute_postgres::{KillSwitch, SharedArea, SharedBlocks};
use consensus::{
    ANNOUNCE_DELAY, Configuration, Grant, LogEnd, Proposer, ProposerCommand, TimelineHistory, Trouble,
    message::{AcceptorMessage, AcceptorStatus, Append, ProposerMessage, Refusal, Refused},
};
use driver::{Event, now};
use futures_util::future::select;
use pgtypes::{Ballot, FrameSummary, Incarnation, Instant, Lsn, MemberId, PgTimeline, SystemId, Term, WriterId};
use vfs_abi::Written;
use wire::append::{FollowersReport, Message};

use crate::{
    framer::{Framer, FramerError, Unavailable},
    link::{self, Greeting, Incoming, Link},
    metrics::{MemberLabel, ProposerMetrics},
    round_times::RoundTimes,
    settled::SettledQueue,
    view::{MemberView, ProposerView},
};

/// How often the end of a clean stop is checked for.
const FINISH_INTERVAL: Duration = Duration::from_millis(2);
/// How often held commits check for the stream's lease.
const HELD_INTERVAL: Duration = Duration::from_millis(10);

/// A command of the agent. The agent waits for the event of each step, so the channel holds only a few.
pub enum SessionCommand {
    /// Elect this writer in a new session.
    Elect {
        /// Number of the session, by which the agent ignores events of earlier sessions.
        session: u64,
        /// The granted term.
        grant: Grant,
        /// A random number for the first attempt.
        incarnation: Incarnation,
        /// The safekeepers of the configuration file. The membership that the safekeepers report replaces this list.
        configuration: Configuration,
        /// Whether the operator has proven that all earlier writers have ended and answer no client any more: then their leases
        /// need not expire first.
        predecessor_ended: bool,
        /// No worse log is elected, nor one without the commits of the last session, if that had this term.
        least_end: LogEnd,
    },
    /// The operator has now proven that all writers before `term` have ended; see `predecessor_ended`.
    PredecessorsEnded {
        /// Sessions of another term ignore the command.
        term: Term,
    },
    /// PostgreSQL is about to start: append the WAL that it writes to the log.
    Attach(Attachment),
    /// PostgreSQL has ended cleanly: reply with the end of the log once all its WAL is committed, or with `None` if that takes
    /// longer than `limit`.
    Finish { limit: Duration, reply: SyncSender<Option<Lsn>> },
    /// Close all connections.
    End,
}

/// A PostgreSQL that is about to start.
pub struct Attachment {
    pub area: SharedArea,
    pub pgdata: PathBuf,
    pub segment_bytes: u64,
    pub system_id: SystemId,
    /// WAL that PGDATA already has behind the end of the log, from a base backup or a cold start. It is appended first.
    pub written_before: Option<Written>,
    /// The block map, in which the session publishes the committed position.
    pub blocks: Option<SharedBlocks>,
    /// Where the agent puts the handle that kills this PostgreSQL.
    pub kill_switch: KillSlot,
}

/// The handle that kills PostgreSQL, once it runs.
pub type KillSlot = Arc<Mutex<Option<KillSwitch>>>;

/// An event for the agent.
#[derive(Debug)]
pub enum SessionEvent {
    /// This writer is elected, and the log is committed up to its end (X).
    Elected(Box<ElectedEvent>),
    /// The term has ended: another ballot is in force. PostgreSQL was killed.
    Fenced { ballot: Ballot, writer: WriterId },
    /// PostgreSQL's WAL cannot be appended to the log. PostgreSQL was killed.
    Broken(FramerError),
}

/// The result of an election.
#[derive(Debug)]
pub struct ElectedEvent {
    /// The ballot that won.
    pub ballot: Ballot,
    /// X, the end of the log.
    pub end_of_log: FrameSummary,
    /// The PostgreSQL timelines of the log.
    pub timelines: TimelineHistory,
    /// Safekeepers that have the whole log up to X.
    pub holders: Vec<MemberId>,
}

/// What all sessions of an agent share.
#[derive(Clone)]
pub struct SessionContext {
    /// How to greet safekeepers.
    pub greeting: Greeting,
    /// Called with each event and the number of its session. Must not block; a session has at most three events.
    pub on_event: Arc<dyn Fn(u64, SessionEvent) + Send + Sync>,
    /// The values that other threads read.
    pub view: Arc<ProposerView>,
    pub metrics: ProposerMetrics,
}

/// One election and, if it is won, the appends that follow.
pub struct Session {
    number: u64,
    grant: Grant,
    context: SessionContext,
    state: RefCell<State>,
    /// Set when the timer must read the proposer's deadline again.
    changed: Event,
    /// Set when the session has ended.
    ending: Event,
    armed: Cell<Option<Instant>>,
    ended: Cell<bool>,
}

struct State {
    proposer: Proposer,
    links: BTreeMap<MemberId, Rc<Link>>,
    member_errors: BTreeMap<MemberId, String>,
    /// The followers of the log at each safekeeper, by its last report on the present connection.
    followers: BTreeMap<MemberId, FollowersReport>,
    /// The WAL of each safekeeper whose confirmation is being timed: its end, and when it was sent.
    measured: BTreeMap<MemberId, (Lsn, Instant)>,
    wal: Option<Wal>,
    newest_timeline: PgTimeline,
}

/// The state of the transfer of one PostgreSQL's WAL to the log.
struct Wal {
    area: SharedArea,
    framer: Framer,
    queue: SettledQueue,
    rounds: RoundTimes,
    blocks: Option<SharedBlocks>,
    kill_switch: KillSlot,
    /// WAL that PGDATA already had behind the end of the log, from a base backup or a cold start. `None` once it is read.
    written_before: Option<Written>,
    /// PostgreSQL's write position, while the WAL up to it is read in several steps.
    in_flight: Option<Written>,
    /// Number of WAL writes that were read.
    seen: u64,
    /// PostgreSQL was told that the log is committed up to here.
    released: Lsn,
    /// Whether a task waits for the stream's lease, to release commits then.
    is_held: bool,
    broken: bool,
}

impl Session {
    /// What a later session in `term` has to reach. Another term may give commits up, if a person accepts that.
    pub fn least_end_in(&self, term: Term) -> LogEnd {
        if term == self.grant.term { self.state.borrow().proposer.least_end() } else { LogEnd::default() }
    }

    /// Begins an election.
    pub fn start(
        number: u64,
        context: SessionContext,
        grant: Grant,
        incarnation: Incarnation,
        configuration: Configuration,
        predecessor_ended: bool,
        least_end: LogEnd,
    ) -> Rc<Self> {
        let mut proposer = Proposer::new(grant, incarnation, configuration).reaching(least_end);
        if predecessor_ended {
            proposer.handle_predecessors_ended();
        }
        let state = State {
            proposer,
            links: BTreeMap::new(),
            member_errors: BTreeMap::new(),
            followers: BTreeMap::new(),
            measured: BTreeMap::new(),
            wal: None,
            newest_timeline: PgTimeline::default(),
        };
        context.view.set_commit_lsn(Lsn::INVALID);
        context.view.set_record_end(Lsn::INVALID);
        context.view.set_lease_until(Instant::default());
        context.view.set_quorum(false);
        let session = Rc::new(Self {
            number,
            grant,
            context,
            state: RefCell::new(state),
            changed: Event::new(),
            ending: Event::new(),
            armed: Cell::new(None),
            ended: Cell::new(false),
        });
        session.pump(&mut session.state.borrow_mut());
        driver::spawn(run_timer(session.clone()));
        session
    }

    /// Ends the session: closes its connections and ends its tasks.
    pub fn end(&self) {
        self.ended.set(true);
        let mut state = self.state.borrow_mut();
        for link in std::mem::take(&mut state.links).into_values() {
            link.close();
        }
        state.wal = None;
        self.context.view.set_quorum(false);
        self.context.view.set_members(Vec::new());
        self.changed.set();
        self.ending.set();
    }

    /// Whether another ballot is in force.
    pub fn is_fenced(&self) -> bool {
        self.state.borrow().proposer.is_fenced()
    }

    /// Notes that all earlier writers have ended, if the proof is for this term. Results that waited for their leases to expire
    /// are reported at once.
    pub fn note_predecessors_ended(self: &Rc<Self>, term: Term) {
        if term != self.grant.term {
            return;
        }
        let mut state = self.state.borrow_mut();
        state.proposer.handle_predecessors_ended();
        state.proposer.handle_timeout(now());
        self.pump(&mut state);
    }

    /// Appends the WAL that PostgreSQL writes from now on to the log.
    pub fn attach(self: &Rc<Self>, attachment: Attachment) {
        let Attachment { area, pgdata, segment_bytes, system_id, written_before, blocks, kill_switch } = attachment;
        let mut state = self.state.borrow_mut();
        let Some(start) = state.proposer.start() else {
            unreachable!("the agent attaches PostgreSQL after the election only");
        };
        area.renew(state.proposer.lease_until().0);
        if state.proposer.is_fenced() {
            area.fence_writer();
        }
        let framer = Framer::new(&pgdata, start, segment_bytes, system_id);
        state.wal = Some(Wal {
            area: area.clone(),
            framer,
            queue: SettledQueue::new(),
            rounds: RoundTimes::default(),
            blocks,
            kill_switch,
            written_before,
            in_flight: None,
            seen: 0,
            released: start.record_end,
            is_held: false,
            broken: false,
        });
        drop(state);
        driver::spawn(read_wal_on_doorbell(self.clone(), area));
    }

    /// The end of the log, once all WAL of PostgreSQL is committed; `None` if that takes longer than `limit`.
    pub async fn finish(&self, limit: Duration) -> Option<Lsn> {
        let deadline = now().after(limit);
        while now() < deadline && !self.ended.get() {
            if let Some(end) = self.committed_end()? {
                // Wait until the safekeepers have heard of the last commit, so that their followers get all of the log.
                driver::sleep(ANNOUNCE_DELAY * 2).await;
                return Some(end);
            }
            driver::sleep(FINISH_INTERVAL).await;
        }
        None
    }

    /// The end of the log, or an inner `None` while some WAL of PostgreSQL is not committed. The outer `None` means that the WAL
    /// will never be committed.
    fn committed_end(&self) -> Option<Option<Lsn>> {
        let state = self.state.borrow();
        let wal = state.wal.as_ref().filter(|wal| !wal.broken)?;
        let seen = wal.written_before.is_none() && wal.seen == wal.area.flush_target();
        let end = wal.framer.record_end();
        Some((seen && state.proposer.commit_lsn() == end && wal.framer.sendable() == end).then_some(end))
    }

    /// Reads the next part of PostgreSQL's WAL; true if there may be more.
    fn take_wal(self: &Rc<Self>) -> bool {
        let mut state = self.state.borrow_mut();
        let moment = now();
        let State { proposer, wal: Some(wal), newest_timeline, .. } = &mut *state else { return false };
        if wal.broken {
            return false;
        }
        let before = wal.written_before;
        let written = before.or(wal.in_flight.take()).unwrap_or_else(|| wal.area.written());
        if before.is_none() && written.sequence == wal.seen {
            return false;
        }
        wal.framer.looks_for_transactions = self.context.view.lacks_stream_lease();
        let result = wal.step(proposer, newest_timeline, written, moment);
        match result {
            Ok(true) if before.is_some() => wal.written_before = None,
            Ok(true) => {
                wal.seen = written.sequence;
                wal.queue.push(written.sequence, wal.framer.record_end(), moment);
                let commit_lsn = proposer.commit_lsn();
                self.settle(wal, commit_lsn, moment);
            }
            Ok(false) if before.is_some() => {}
            Ok(false) => wal.in_flight = Some(written),
            Err(error) => {
                wal.kill_postgres();
                tracing::error!(%error, "PostgreSQL is killed");
                (self.context.on_event)(self.number, SessionEvent::Broken(error));
                return false;
            }
        }
        self.context.view.set_record_end(wal.framer.record_end());
        self.pump(&mut state);
        true
    }

    /// Lets the flushes return that `commit_lsn` settles. Without the stream's lease they wait if one may be that of a commit;
    /// until then checkpoints, a promotion and a clean stop go on.
    fn settle(self: &Rc<Self>, wal: &mut Wal, commit_lsn: Lsn, moment: Instant) {
        if self.context.view.lacks_stream_lease() && wal.released < wal.framer.transactions_end() {
            if !std::mem::replace(&mut wal.is_held, true) {
                driver::spawn(release_with_stream_lease(self.clone()));
            }
            return;
        }
        wal.released = wal.released.max(commit_lsn);
        wal.area.commit_lsn.fetch_max(commit_lsn.0, SeqCst);
        if let Some(settled) = wal.queue.commit(commit_lsn) {
            wal.area.settle_writes(settled.sequence);
            let round = moment.since(settled.since);
            self.context.metrics.commit_wait_seconds.observe(round.as_secs_f64());
            // A write without a new record is settled as it is read.
            if !round.is_zero()
                && let Some(until) = wal.rounds.note(round, moment)
            {
                wal.area.gather_until_ns.store(until.0, Relaxed);
            }
        }
    }

    /// Carries out all commands of the proposer.
    fn pump(self: &Rc<Self>, state: &mut State) {
        while let Some(command) = state.proposer.poll_command() {
            self.perform(state, command);
        }
        let wanted = state.proposer.poll_timeout();
        if wanted.is_some_and(|wanted| self.armed.get().is_none_or(|armed| wanted < armed)) {
            self.changed.set();
        }
    }

    fn perform(self: &Rc<Self>, state: &mut State, command: ProposerCommand) {
        let context = &self.context;
        match command {
            ProposerCommand::Committed { commit_lsn } => {
                context.view.set_commit_lsn(commit_lsn);
                if let Some(wal) = &mut state.wal {
                    // Publish the position before PostgreSQL's flush returns: from then on the blocks that the flushed WAL
                    // changed may be evicted.
                    if let Some(blocks) = &wal.blocks {
                        blocks.map().set_commit_lsn(commit_lsn.0);
                    }
                    self.settle(wal, commit_lsn, now());
                }
            }
            ProposerCommand::SendWal { member, append } => self.send_wal(state, member, append),
            ProposerCommand::Send { member, message } => {
                self.send(state, member, &Message::Proposer(message, &[]));
            }
            ProposerCommand::Lease { until } => {
                context.view.set_lease_until(until);
                if let Some(wal) = &state.wal {
                    wal.area.renew(until.0);
                }
            }
            ProposerCommand::Connect { member, address } => {
                let link = Rc::new(Link::default());
                if let Some(earlier) = state.links.insert(member, link.clone()) {
                    earlier.close();
                }
                driver::spawn(run_link(self.clone(), member, address, link));
            }
            ProposerCommand::Disconnect { member } => {
                if let Some(link) = state.links.remove(&member) {
                    link.close();
                }
                state.followers.remove(&member);
                state.measured.remove(&member);
            }
            ProposerCommand::Elected { ballot, start, timelines, .. } => {
                state.newest_timeline = timelines.0.last().map_or(start.timeline, |entry| entry.timeline);
                context.view.set_record_end(start.record_end);
                let holds = |(member, follows, flush_lsn): (MemberId, bool, Lsn)| {
                    (follows && flush_lsn >= start.record_end).then_some(member)
                };
                let holders = state.proposer.members().filter_map(holds).collect();
                let event = ElectedEvent { ballot, end_of_log: start, timelines, holders };
                (context.on_event)(self.number, SessionEvent::Elected(Box::new(event)));
            }
            ProposerCommand::ElectedAgain { ballot, start, from, .. } => {
                driver::spawn(comparison::compare_wal(self.clone(), ballot, from, start.record_end));
            }
            ProposerCommand::Quorum { present } => {
                context.view.set_quorum(present);
                match present {
                    true => tracing::info!("a majority of safekeepers follows"),
                    false => tracing::info!("no majority of safekeepers follows: commits wait"),
                }
            }
            ProposerCommand::Trouble { member, trouble } => {
                let text = trouble_text(&trouble);
                let known = state.member_errors.insert(member, text.clone());
                if known.as_ref() != Some(&text) {
                    tracing::warn!(member = member.0, "{text}");
                }
            }
            ProposerCommand::Fenced { ballot, writer } => {
                if let Some(wal) = &mut state.wal {
                    wal.kill_postgres();
                }
                match writer == self.grant.writer {
                    true => {
                        tracing::info!(%ballot, "fenced: another run, or a copy, of this writer has written to the log")
                    }
                    false => tracing::info!(%ballot, %writer, "fenced: another writer was granted the log"),
                }
                (context.on_event)(self.number, SessionEvent::Fenced { ballot, writer });
            }
        }
    }

    fn send(&self, state: &State, member: MemberId, message: &Message<'_>) {
        let Some(link) = state.links.get(&member) else { return };
        let mut encoded = Ok(());
        link.send(|outbox| encoded = link::encode_message(message, outbox));
        if let Err(error) = encoded {
            // Only a timeline history of more than a megabyte is too long, and no safekeeper could store it.
            tracing::error!(member = member.0, %error, "a message cannot be sent");
            link.close();
        }
    }

    fn send_wal(&self, state: &mut State, member: MemberId, append: Append) {
        let (begin, end) = (append.begin_lsn, append.end_lsn);
        let Some(wal) = &mut state.wal else { return };
        match wal.bytes(begin, end) {
            Ok(bytes) => {
                if let Some(link) = state.links.get(&member) {
                    let message = Message::Proposer(ProposerMessage::Append(append), bytes);
                    let mut encoded = Ok(());
                    link.send(|outbox| encoded = link::encode_message(&message, outbox));
                    match encoded {
                        Ok(()) => {
                            self.context.metrics.sent_bytes.inc_by(end.bytes_since(begin));
                            state.measured.entry(member).or_insert_with(|| (end, now()));
                        }
                        Err(error) => {
                            tracing::error!(member = member.0, %error, "WAL cannot be sent");
                            link.close();
                        }
                    }
                }
            }
            Err(unavailable) => {
                state.proposer.handle_unavailable(member, begin, unavailable.available_from, now());
            }
        }
    }

    /// Publishes the state of the safekeepers for other threads, and clears the errors of the safekeepers that follow the writer.
    fn publish_members(&self, state: &mut State) {
        let State { proposer, member_errors, followers, .. } = state;
        for (member, ..) in proposer.members().filter(|(_, follows, _)| *follows) {
            member_errors.remove(&member);
        }
        let view = |(member, follows, flush_lsn)| MemberView {
            member,
            follows,
            flush_lsn,
            trouble: member_errors.get(&member).cloned(),
            followers: followers.get(&member).copied().unwrap_or_default(),
        };
        self.context.view.set_members(proposer.members().map(view).collect());
    }
}

impl Wal {
    /// Reads one step of the written WAL; true if it was the last.
    fn step(
        &mut self,
        proposer: &mut Proposer,
        newest_timeline: &mut PgTimeline,
        written: Written,
        moment: Instant,
    ) -> Result<bool, FramerError> {
        // Check the timeline even if the WAL lies before X. Such WAL from the WAL receiver is settled at once. But a server that
        // was promoted before it had replayed the log writes another history, which must never be settled.
        let timeline = PgTimeline(written.timeline);
        if let Some(entry) = self.framer.timeline_entry(timeline, *newest_timeline)? {
            *newest_timeline = timeline;
            proposer.handle_timeline(entry);
        }
        if !self.framer.has_new_wal(written) {
            return Ok(true);
        }
        let step = self.framer.step(written)?;
        proposer.handle_wal(self.framer.start(), step.sendable, moment);
        Ok(step.done)
    }

    /// As [`Framer::bytes`], but WAL that was dropped from its files is unavailable, too.
    fn bytes(&mut self, begin: Lsn, end: Lsn) -> Result<&[u8], Unavailable> {
        let dropped = &self.area.dropped_wal;
        let read = dropped.read(&(begin.0..end.0), || self.framer.bytes(begin, end));
        read.unwrap_or_else(|| Err(Unavailable { available_from: Lsn(dropped.missing().end).max(begin.advance(1)) }))
    }

    /// Ends this PostgreSQL: its further WAL is ignored, and none of its waits returns.
    fn kill_postgres(&mut self) {
        self.broken = true;
        self.area.fence_writer();
        if let Some(kill_switch) = &*self.kill_switch.lock().unwrap_or_else(PoisonError::into_inner) {
            kill_switch.kill();
        }
    }
}

/// Connects to a safekeeper and stays connected until one side closes the connection.
async fn run_link(session: Rc<Session>, member: MemberId, address: String, link: Rc<Link>) {
    let is_current = |state: &State| state.links.get(&member).is_some_and(|current| Rc::ptr_eq(current, &link));
    let on_status = |status: AcceptorStatus, version: u16| {
        let mut state = session.state.borrow_mut();
        if is_current(&state) {
            tracing::debug!(member = member.0, address, "connected to a safekeeper");
            match random() {
                Ok(random) => state.proposer.handle_incarnation(incarnation(random, now())),
                Err(error) => tracing::warn!(%error, "no random number can be had"),
            }
            state.proposer.handle_connected(member, &status, now());
            if version > wire::append::FOLLOWERS_VERSION {
                state.proposer.handle_takes_cut_history(member);
            }
            session.pump(&mut state);
        }
    };
    let on_incoming = |incoming: Incoming| {
        let mut state = session.state.borrow_mut();
        if !is_current(&state) {
            return;
        }
        match incoming {
            Incoming::Followers(report) => {
                state.followers.insert(member, report);
                state.proposer.handle_followers(member, report.count > 0, now());
                session.publish_members(&mut state);
            }
            Incoming::Acceptor(message) => {
                // A refusal with "term not granted" is usual for a moment after a grant. If it lasts, the status shows that this
                // safekeeper was never fenced to the term.
                if let AcceptorMessage::Refused(Refused { reason: Refusal::TermNotGranted { known }, .. }) = &message {
                    let text = format!("the term was not granted here (fence): the last one known is {}", known.0);
                    state.member_errors.insert(member, text);
                    session.publish_members(&mut state);
                }
                if let AcceptorMessage::Appended(appended) = &message
                    && let Some((end, sent)) = state.measured.get(&member)
                    && appended.durable_lsn >= *end
                {
                    let label = MemberLabel { member: member.0 };
                    let wait = now().since(*sent).as_secs_f64();
                    session.context.metrics.safekeeper_wait_seconds.get_or_create(&label).observe(wait);
                    state.measured.remove(&member);
                }
                state.proposer.handle_message(member, message, now());
            }
        }
        session.pump(&mut state);
    };
    let result = link::run_connection(&link, &address, &session.context.greeting, on_status, on_incoming).await;
    link.close();
    let mut state = session.state.borrow_mut();
    if !is_current(&state) {
        return;
    }
    state.links.remove(&member);
    state.followers.remove(&member);
    state.measured.remove(&member);
    if let Err(error) = result {
        let text = error.to_string();
        // Log the error once, and not with every attempt.
        if state.member_errors.insert(member, text.clone()).as_ref() != Some(&text) {
            tracing::info!(member = member.0, address, %error, "no connection to a safekeeper");
        }
    }
    state.proposer.handle_disconnected(member, now());
    session.pump(&mut state);
}

pub(crate) fn random() -> Result<[u8; 16], getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map(|()| bytes)
}

/// Identifies a run of the proposer. Two clones of a machine may draw the same random numbers until their kernels have gathered
/// new ones. That they also do so in the same nanosecond is as unlikely as two equal random numbers.
fn incarnation(random: [u8; 16], moment: Instant) -> Incarnation {
    Incarnation((u128::from_le_bytes(random) ^ u128::from(moment.0)).to_le_bytes())
}

/// Calls the proposer at its deadlines.
async fn run_timer(session: Rc<Session>) {
    while !session.ended.get() {
        let wanted = session.state.borrow().proposer.poll_timeout();
        session.armed.set(wanted);
        let earlier = session.changed.until(|| {
            let wanted_now = session.state.borrow().proposer.poll_timeout();
            let rearm = match (wanted_now, session.armed.get()) {
                (Some(wanted), Some(armed)) => wanted < armed,
                (Some(_), None) => true,
                (None, _) => false,
            };
            (rearm || session.ended.get()).then_some(())
        });
        match wanted {
            None => earlier.await,
            Some(moment) => {
                select(pin!(driver::sleep_until(moment)), pin!(earlier)).await;
            }
        }
        if session.ended.get() {
            return;
        }
        let mut state = session.state.borrow_mut();
        let moment = now();
        if state.proposer.poll_timeout().is_some_and(|wanted| wanted <= moment) {
            state.proposer.handle_timeout(moment);
            // Mark the timer as armed, so that `pump` does not wake this task needlessly: the loop reads the new deadline right
            // after this.
            session.armed.set(Some(Instant(0)));
            session.pump(&mut state);
            session.publish_members(&mut state);
        }
    }
}

/// Waits for the stream's lease, and then settles the writes that were held back.
async fn release_with_stream_lease(session: Rc<Session>) {
    while !session.ended.get() && session.context.view.lacks_stream_lease() {
        driver::sleep(HELD_INTERVAL).await;
    }
    if let State { proposer, wal: Some(wal), .. } = &mut *session.state.borrow_mut() {
        wal.is_held = false;
        if !wal.broken {
            session.settle(wal, proposer.commit_lsn(), now());
        }
    }
}

/// Reads PostgreSQL's WAL whenever the doorbell rings.
async fn read_wal_on_doorbell(session: Rc<Session>, area: SharedArea) {
    let waiter = match area.doorbell().waiter() {
        Ok(waiter) => waiter,
        // Without the doorbell nothing could ever be committed: a panic is better than a silent hang.
        Err(error) => panic!("the doorbell cannot be waited for: {error}"),
    };
    while !session.ended.get() {
        if session.take_wal() {
            // Let the connections read acknowledgements, even if PostgreSQL writes without a pause.
            driver::yield_now().await;
            continue;
        }
        let seen = session.state.borrow().wal.as_ref().filter(|wal| !wal.broken).map(|wal| wal.seen);
        let Some(seen) = seen else { return };
        if !area.prepare_sleep(seen) {
            continue;
        }
        let ended = session.ending.until(|| session.ended.get().then_some(()));
        drop(select(pin!(waiter.wait()), pin!(ended)).await);
        let rung_at = Instant(area.rung_at_ns.swap(0, Relaxed));
        if rung_at != Instant::default() {
            session.context.metrics.handover_seconds.observe(now().since(rung_at).as_secs_f64());
        }
    }
}

fn trouble_text(trouble: &Trouble) -> String {
    match trouble {
        Trouble::Refused(refusal) => format!("a safekeeper refuses: {refusal:?}"),
        Trouble::OtherDisk(status) => {
            format!("member {} answers with disk {}, which is not the configuration's", status.member.0, status.disk)
        }
        Trouble::EndOfLogBelowCommit { end, commit_lsn } => {
            format!(
                "the log of the voters ends at {end}, but {commit_lsn} is known to be committed: waiting for more votes"
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use consensus::Member;
    use pgtypes::{DiskId, Generation};

    const SEGMENT: u64 = 1 << 20;

    fn proposer() -> Proposer {
        let member = Member { member: MemberId(1), disk: DiskId::default(), address: "a:1".into() };
        let configuration = Configuration { generation: Generation(0), members: vec![member], new_members: None };
        Proposer::new(Grant { term: Term(1), writer: WriterId::default() }, Incarnation::default(), configuration)
    }

    /// `pg_ctl promote` during the replay: the new timeline begins before X, where the log has other records. If its WAL were
    /// taken for that of the WAL receiver, its commits would be acknowledged although only this machine has them.
    #[test]
    fn wal_of_an_early_promotion_is_never_settled() {
        let pgdata = std::env::temp_dir().join(format!("lakebase-session-promoted-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&pgdata);
        std::fs::create_dir_all(pgdata.join("pg_wal")).expect("created");
        let start = FrameSummary {
            record_end: Lsn(SEGMENT + 50_000),
            record_start: Lsn(SEGMENT + 49_000),
            timeline: PgTimeline(1),
            ..FrameSummary::default()
        };
        let mut wal = Wal {
            area: SharedArea::create(SEGMENT, vfs_abi::ROLE_WRITER, 60_000).expect("memory"),
            framer: Framer::new(&pgdata, start, SEGMENT, SystemId(77)),
            queue: SettledQueue::new(),
            rounds: RoundTimes::default(),
            blocks: None,
            kill_switch: KillSlot::default(),
            written_before: None,
            in_flight: None,
            seen: 0,
            released: start.record_end,
            is_held: false,
            broken: false,
        };
        let (mut proposer, mut newest) = (proposer(), PgTimeline(1));
        let mut step = |timeline| {
            let (written_lsn, final_lsn) = (SEGMENT + 24_576, SEGMENT + 16_384);
            let written = Written { sequence: 1, written_lsn, final_lsn, timeline };
            wal.step(&mut proposer, &mut newest, written, Instant(0))
        };
        assert!(matches!(step(1), Ok(true)), "the WAL receiver's");

        std::fs::write(pgdata.join("pg_wal/00000002.history"), "1\t0/102000\tpromoted\n").expect("written");
        assert!(matches!(step(2), Err(FramerError::Timeline { .. })));
        std::fs::remove_dir_all(pgdata).expect("removed");
    }
}
