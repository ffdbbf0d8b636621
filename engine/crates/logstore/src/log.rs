//! One log of a safekeeper: acceptor, scanner, segments and control file as one state machine.
//!
//! Knows nothing about files, sockets and clocks. After each `handle_*` the shell carries out what [`Log::poll_command`] returns,
//! until it returns `None`; [`Log::handle_done`] reports the end of each disk operation. `consensus::Acceptor` decides which
//! promise needs which durability; this file decides when something is written to the disk.
//!
//! This file has the requests, the completions and the order of all work; each kind of work has a file of its own in `log/`. Read
//! `planner.rs` for the writes, `truncation.rs` for the end of a log, `recovery.rs` for its start.

mod consumers;
mod control_file;
mod cutting;
mod reading;
mod removing;
mod sealing;
mod status;
mod writing;

use alloc::{collections::VecDeque, string::String, vec::Vec};
use core::time::Duration;

use consensus::{
    Acceptor, AcceptorCommand, AcceptorIdentity, AcceptorState, Configuration, IN_FLIGHT_BYTES_MAX,
    message::{Append, ProposerMessage, Refusal},
};
use pgtypes::{Ballot, FrameSummary, Instant, Lsn, Term, WriterId};
use wal::Scanner;

use self::sealing::Sealing;
pub use self::{
    consumers::ConsumerError,
    reading::{ReadError, Reader},
    status::LogStatus,
};
use crate::{
    buffer::Buffer,
    command::{LogCommand, OpId, OpResult},
    control::Consumer,
    control_writer::{Contents, ControlWriter},
    planner::Planner,
    recent::Recent,
    segment::{BLOCK_BYTES, Geometry},
    segment_list::SegmentList,
    shards::{Shard, Shards},
    truncation::Truncation,
};

/// Most bytes of an append, or of a piece of fetched WAL.
pub const APPEND_BYTES_MAX: usize = 1 << 20;

/// [`Log::has_room`] says no at this many bytes that are accepted and not yet durable. It is more than a writer sends ahead: the
/// writer's heartbeats come behind all that, and if they stayed unread while a disk stalls, a healthy writer would look dead.
pub const UNDURABLE_BYTES_MAX: u64 = IN_FLIGHT_BYTES_MAX + 2 * APPEND_BYTES_MAX as u64;

/// Time between two attempts to write to a full disk.
const NO_SPACE_DELAY: Duration = Duration::from_secs(1);

/// After this time without traffic, the log frees its buffers.
const IDLE_DELAY: Duration = Duration::from_secs(1);

/// Where a write goes, and how.
#[derive(Clone, Copy, Debug)]
struct Place {
    segment: Lsn,
    offset: u64,
    durable: bool,
}

/// The purpose of an operation that is under way.
#[derive(Debug)]
enum Purpose {
    Write(Place),
    Flush,
    Take {
        start: Lsn,
    },
    Control,
    StartSync,
    Truncate,
    Seal,
    /// Removes a segment file. `needed` says that the log relies on the file being gone.
    Remove {
        needed: bool,
    },
}

/// One log of a safekeeper as a state machine: acceptor, WAL on its way to the disk, segments and control file.
#[derive(Debug)]
pub struct Log {
    geometry: Geometry,
    acceptor: Acceptor,
    /// Scans the bytes that come next: it stands behind the last accepted one.
    scanner: Scanner,
    planner: Planner,
    recent: Recent,
    segments: SegmentList,
    control: ControlWriter,
    consumers: Vec<Consumer>,
    shards: Shards,
    /// Raised by each change of the consumers and shards.
    consumers_version: u64,

    /// Record ends that are accepted but not durable.
    marks: VecDeque<FrameSummary>,
    /// Record ends that are durable but not committed.
    scan_candidates: VecDeque<FrameSummary>,
    /// A durable, committed record end, from which a recovery scans.
    scan_start: FrameSummary,
    oldest_lsn: Lsn,
    /// No consumer needs WAL below this position any more.
    horizon: Lsn,

    /// Number of the acceptor's newest state.
    acceptor_sequence: u64,
    /// No WAL is written before the acceptor's state with this number is durable.
    writes_after: u64,
    /// First and last segment of the WAL that was found at the start and is not known to be durable.
    start_sync: Option<(Lsn, Lsn)>,
    /// A segment has a trailer that the control file does not vouch for: nothing is served before the start sync has succeeded.
    unsynced_trailer: bool,
    start_sync_running: bool,
    /// Segment files that do not belong to the log; they are removed first.
    orphans: Vec<Lsn>,
    /// The disk may hold bytes behind the end found at the start which are no WAL of this log.
    tail_unknown: bool,
    truncation: Option<Truncation>,
    sealing: Option<Sealing>,
    removing: Option<OpId>,
    taking: Option<OpId>,
    /// The disk was full when the log needed its next segment.
    no_segment: bool,
    /// Writes that a full disk handed back.
    stalled: Vec<(OpId, Place, Buffer)>,
    retry_at: Option<Instant>,
    control_due: Option<Instant>,
    failed: bool,

    operations: Vec<(OpId, Purpose)>,
    next_op: u64,
    commands: VecDeque<LogCommand>,
    now: Instant,
    last_traffic: Instant,
}

/// The state that a log starts with; after a restart `recovery.rs` reads it from the disk.
pub(crate) struct Start {
    pub(crate) geometry: Geometry,
    pub(crate) acceptor: Acceptor,
    pub(crate) scan_start: FrameSummary,
    pub(crate) oldest_lsn: Lsn,
    pub(crate) segments: SegmentList,
    pub(crate) consumers: Vec<Consumer>,
    pub(crate) shards: Vec<Shard>,
    pub(crate) control_sequence: u64,
    pub(crate) control_copy: Option<u8>,
    pub(crate) control_durable: bool,
    pub(crate) sync: Option<(Lsn, Lsn)>,
    pub(crate) unsynced_trailer: bool,
    pub(crate) orphans: Vec<Lsn>,
}

impl Log {
    /// Creates a log that does not exist yet. It is ready ([`Log::is_ready`]) once its control file is durable.
    ///
    /// # Errors
    /// The arguments contradict each other.
    pub fn create(
        identity: AcceptorIdentity,
        configuration: Configuration,
        now: Instant,
    ) -> Result<Log, consensus::RecoveryError> {
        Log::create_with(Geometry::STANDARD, identity, configuration, now)
    }

    /// [`Log::create`] with other segment sizes.
    ///
    /// # Errors
    /// As for [`Log::create`].
    pub fn create_with(
        geometry: Geometry,
        identity: AcceptorIdentity,
        configuration: Configuration,
        now: Instant,
    ) -> Result<Log, consensus::RecoveryError> {
        let start = identity.start;
        let state = AcceptorState::created(configuration, start.record_end, start.timeline);
        let segments = SegmentList::new(geometry.segment_bytes, start.record_end, Lsn::INVALID);
        Ok(Log::new(
            Start {
                geometry,
                acceptor: Acceptor::new(identity, state, start, now)?,
                scan_start: start,
                oldest_lsn: start.record_end,
                segments,
                consumers: Vec::new(),
                shards: Vec::new(),
                control_sequence: 0,
                control_copy: None,
                control_durable: false,
                sync: None,
                unsynced_trailer: false,
                orphans: Vec::new(),
            },
            now,
        ))
    }

    pub(crate) fn new(start: Start, now: Instant) -> Log {
        let end = start.acceptor.received();
        let identity = start.acceptor.identity();
        let scanner =
            Scanner::resume(end, identity.segment_bytes).with_system_id(identity.system).with_major(identity.major);
        let contents = Contents {
            acceptor_sequence: 0,
            scan_start: start.scan_start,
            oldest_lsn: start.oldest_lsn,
            sealed_lsn: start.segments.sealed_lsn(),
            consumers_version: 0,
        };
        let durable = start.control_durable.then_some(contents);
        let mut log = Log {
            geometry: start.geometry,
            scanner,
            // Zeros stand in for the last block here: the truncation before the first append reads its real contents.
            recent: Recent::new(start.geometry.write_bytes_max),
            planner: Planner::new(
                start.geometry,
                end.record_end,
                alloc::vec![0; end.record_end.offset_in(BLOCK_BYTES) as usize],
            ),
            segments: start.segments,
            control: ControlWriter::new(start.control_sequence, start.control_copy, durable),
            consumers: start.consumers,
            shards: Shards(start.shards),
            consumers_version: 0,
            marks: VecDeque::new(),
            scan_candidates: VecDeque::new(),
            scan_start: start.scan_start,
            oldest_lsn: start.oldest_lsn,
            horizon: Lsn::INVALID,
            acceptor_sequence: 0,
            writes_after: 0,
            start_sync: start.sync,
            unsynced_trailer: start.unsynced_trailer,
            start_sync_running: false,
            orphans: start.orphans,
            tail_unknown: true,
            truncation: None,
            sealing: None,
            removing: None,
            taking: None,
            no_segment: false,
            stalled: Vec::new(),
            retry_at: None,
            control_due: None,
            failed: false,
            operations: Vec::new(),
            next_op: 1,
            commands: VecDeque::new(),
            now,
            last_traffic: now,
            acceptor: start.acceptor,
        };
        log.acceptor.handle_oldest(log.oldest_lsn);
        log.remember_scan_candidate(end);
        log
    }

    // ---- accessors ----

    /// The acceptor: ballots, histories, configuration, positions.
    pub fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    /// Whether the state found at the start is durable, so that the log gives promises. It takes requests before that as well.
    pub fn is_ready(&self) -> bool {
        self.start_sync.is_none() && self.control.durable().is_some()
    }

    /// Whether a disk operation failed: the log then takes part in nothing until the process restarts.
    pub fn is_failed(&self) -> bool {
        self.failed
    }

    /// Whether the shell may hand in another append. If not, the shell leaves the bytes in the socket. An append that it hands in
    /// all the same is accepted, so only the shell's patience bounds the memory.
    pub fn has_room(&self) -> bool {
        self.planner.undurable_bytes() < UNDURABLE_BYTES_MAX
    }

    /// First position that the log still holds.
    pub fn oldest_lsn(&self) -> Lsn {
        self.oldest_lsn
    }

    // ---- requests ----

    /// Handles a proposer's message. Appends bring bytes and go to [`Log::handle_append`].
    pub fn handle_message(&mut self, connection: u64, message: ProposerMessage, now: Instant) {
        self.tick(now);
        self.acceptor.handle_message(connection, message, now);
    }

    /// Handles an append with its bytes, or a heartbeat without any.
    ///
    /// The bytes are scanned first: if they are not valid WAL, none of them is accepted and the append is refused.
    pub fn handle_append(&mut self, connection: u64, append: &Append, bytes: &[u8], now: Instant) {
        self.tick(now);
        if append.begin_lsn == append.end_lsn && bytes.is_empty() {
            self.acceptor.handle_message(connection, ProposerMessage::Append(append.clone()), now);
            return;
        }
        if let Err(refused) = self.acceptor.check_append(connection, append) {
            self.acceptor.refuse(connection, refused);
            return;
        }
        let announced = append.end_lsn.bytes_since(append.begin_lsn);
        if announced != bytes.len() as u64 || bytes.len() > APPEND_BYTES_MAX {
            let detail = String::from("the append's positions do not match the number of its bytes");
            return self.refuse(connection, append.sequence, Refusal::Malformed { detail });
        }
        match self.accept(bytes) {
            Ok(summary) => self.acceptor.appended(connection, append, summary, now),
            Err(refusal) => self.refuse(connection, append.sequence, refusal),
        }
    }

    /// Handles WAL from `begin_lsn` on that was fetched from a peer for the catch-up of `ballot`.
    ///
    /// # Errors
    /// [`Refusal::Gap`] names the position where the catch-up must go on. After [`Refusal::BadWal`], ask another donor. Any other
    /// refusal ends the catch-up.
    pub fn handle_fetched(
        &mut self,
        ballot: Ballot,
        begin_lsn: Lsn,
        bytes: &[u8],
        now: Instant,
    ) -> Result<(), Refusal> {
        self.tick(now);
        if self.tail_unknown {
            return Err(Refusal::NotElected);
        }
        self.acceptor.check_fetched(ballot, begin_lsn)?;
        if bytes.len() > APPEND_BYTES_MAX {
            return Err(Refusal::Malformed { detail: String::from("a fetched piece is too long") });
        }
        let summary = self.accept(bytes)?;
        self.acceptor.fetched(self.planner.end(), summary);
        Ok(())
    }

    /// Fences all terms below `term`, which is granted to `writer`. Answered by [`LogCommand::ReplyFence`].
    pub fn handle_fence(&mut self, request: u64, term: Term, writer: WriterId, now: Instant) {
        self.tick(now);
        self.acceptor.handle_fence(request, term, writer, now);
    }

    /// Handles the ballot of a peer, which [`LogCommand::AskPeers`] asked for.
    pub fn handle_peer_ballot(&mut self, term: Term, writer: WriterId, now: Instant) {
        self.tick(now);
        self.acceptor.handle_peer_ballot(term, writer);
    }

    /// Changes the membership. Answered by [`LogCommand::ReplyConfiguration`].
    pub fn handle_configuration(&mut self, request: u64, configuration: Configuration, now: Instant) {
        self.tick(now);
        self.acceptor.handle_configuration(request, configuration, now);
    }

    /// The connection is closed: nothing more is sent on it.
    pub fn handle_disconnected(&mut self, connection: u64) {
        self.acceptor.handle_disconnected(connection);
    }

    /// No consumer needs WAL below `horizon` any more (the shell takes the minimum of all consumers). The log removes that WAL as
    /// far as it is committed. The horizon moves back when a new consumer needs more of the WAL that is still there.
    pub fn handle_horizon(&mut self, horizon: Lsn, now: Instant) {
        self.tick(now);
        self.horizon = horizon;
    }

    /// Does all that is due. Call this when the time of [`Log::poll_timeout`] has come.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.tick(now);
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            self.no_segment = false;
            for (op, place, buffer) in core::mem::take(&mut self.stalled) {
                let Place { segment, offset, durable } = place;
                self.operations.push((op, Purpose::Write(place)));
                self.commands.push_back(LogCommand::Write { op, segment, offset, buffer, durable });
            }
            if let Some((op, copy, buffer)) = self.control.take_stalled() {
                self.operations.push((op, Purpose::Control));
                self.commands.push_back(LogCommand::WriteControl { op, copy, buffer });
            }
        }
        if self.control_due.is_some_and(|at| at <= now) {
            self.control_due = None;
            self.control.demand();
        }
        if self.idle_at().is_some_and(|at| at <= now) {
            self.planner.release_memory();
            self.marks = VecDeque::new();
            self.commands.shrink_to_fit();
        }
    }

    /// When [`Log::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.failed {
            return None;
        }
        [self.retry_at, self.control_due, self.idle_at()].into_iter().flatten().min()
    }

    fn idle_at(&self) -> Option<Instant> {
        let idle = self.planner.holds_memory() && self.planner.is_idle();
        idle.then(|| self.last_traffic.after(IDLE_DELAY))
    }

    /// The next command for the shell. Call it after every event until it returns `None`.
    pub fn poll_command(&mut self) -> Option<LogCommand> {
        loop {
            if let Some(command) = self.commands.pop_front() {
                return Some(command);
            }
            self.plan();
            if self.commands.is_empty() {
                return None;
            }
        }
    }

    // ---- completions ----

    /// The disk operation `op` has ended.
    pub fn handle_done(&mut self, op: OpId, result: OpResult, now: Instant) {
        self.tick(now);
        let Some(at) = self.operations.iter().position(|(running, _)| *running == op) else { return };
        let (_, purpose) = self.operations.swap_remove(at);
        if self.failed {
            return;
        }
        match (purpose, result) {
            (Purpose::Write(_), OpResult::Written(buffer)) => {
                let before = self.planner.durable();
                self.planner.handle_written(op, buffer);
                if self.planner.durable() > before {
                    self.advance_flush();
                }
            }
            (Purpose::Write(place), OpResult::NoSpace(Some(buffer))) => {
                self.stalled.push((op, place, buffer));
                self.retry_later();
            }
            (Purpose::Flush, OpResult::Done) => {
                self.planner.handle_synced(op);
                self.advance_flush();
            }
            (Purpose::Take { start }, OpResult::Done) => {
                self.taking = None;
                if let Some(segment) = self.segments.get_mut(start) {
                    segment.taken = true;
                }
            }
            (Purpose::Take { .. }, OpResult::NoSpace(_)) => {
                self.taking = None;
                self.no_segment = true;
                self.retry_later();
            }
            (Purpose::Control, OpResult::Written(buffer)) => self.control_written(buffer),
            (Purpose::Control, OpResult::NoSpace(Some(buffer))) => {
                self.control.stall(buffer);
                self.retry_later();
            }
            (Purpose::StartSync, OpResult::Done) => {
                self.start_sync = None;
                self.start_sync_running = false;
                self.unsynced_trailer = false;
            }
            (Purpose::Truncate, result) => self.truncation_done(result),
            (Purpose::Seal, result) => self.seal_done(result),
            (Purpose::Remove { needed: false }, _) | (Purpose::Remove { .. }, OpResult::Done) => self.removing = None,
            (_, _) => self.fail(),
        }
    }

    // ---- rules ----

    fn tick(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    fn refuse(&mut self, connection: u64, sequence: u64, refusal: Refusal) {
        let refused = self.acceptor.refusal(refusal, sequence);
        self.acceptor.refuse(connection, refused);
    }

    fn new_op(&mut self) -> OpId {
        let op = OpId(self.next_op);
        self.next_op += 1;
        op
    }

    fn begin_op(&mut self, purpose: Purpose) -> OpId {
        let op = self.new_op();
        self.operations.push((op, purpose));
        op
    }

    fn retry_later(&mut self) {
        self.retry_at.get_or_insert(self.now.after(NO_SPACE_DELAY));
    }

    fn is_disk_full(&self) -> bool {
        let next_missing = || {
            self.segments
                .next_to_take()
                .is_some_and(|start| start < self.planner.end().advance(APPEND_BYTES_MAX as u64))
        };
        !self.stalled.is_empty() || self.control.is_stalled() || (self.no_segment && next_missing())
    }

    /// What the disk holds is unknown from now on: drops all disk work and refuses what waits for it.
    fn fail(&mut self) {
        self.failed = true;
        self.truncation = None;
        self.sealing = None;
        self.stalled.clear();
        self.planner.drop_pending();
        self.commands.retain(|command| {
            matches!(
                command,
                LogCommand::Reply { .. } | LogCommand::ReplyFence { .. } | LogCommand::ReplyConfiguration { .. }
            )
        });
        self.acceptor.handle_disk_failed();
    }

    fn plan(&mut self) {
        if self.failed {
            return self.forward_replies();
        }
        self.acceptor.handle_disk_full(self.is_disk_full());
        self.plan_start();
        if self.is_ready() {
            self.forward_replies();
        }
        let ready = self.is_ready();
        if ready {
            self.advance_scan_start();
            self.plan_truncation();
            self.plan_removal();
        }
        self.plan_control();
        if ready {
            self.plan_segments();
            self.plan_writes();
            self.plan_sealing();
        }
    }

    /// Carries out the acceptor's commands, or passes them on to the shell.
    fn forward_replies(&mut self) {
        while let Some(command) = self.acceptor.poll_command() {
            match command {
                AcceptorCommand::Persist { sequence, before_writes, .. } => {
                    self.acceptor_sequence = sequence;
                    if before_writes {
                        self.writes_after = sequence;
                    }
                    self.control.demand();
                }
                AcceptorCommand::Truncate { to } => {
                    if !self.failed {
                        self.marks.clear();
                        self.truncation = Some(Truncation::new(to));
                    }
                }
                AcceptorCommand::RestartLogAt { start } => {
                    if !self.failed {
                        self.marks.clear();
                        self.truncation = Some(Truncation::restart_at(start));
                    }
                }
                AcceptorCommand::CatchUp(task) => self.commands.push_back(LogCommand::CatchUp(task)),
                AcceptorCommand::AskPeers => self.commands.push_back(LogCommand::AskPeers),
                AcceptorCommand::Reply { connection, message } => {
                    let message = message.into_message();
                    self.commands.push_back(LogCommand::Reply { connection, message });
                }
                AcceptorCommand::ReplyFence { request, result } => {
                    self.commands.push_back(LogCommand::ReplyFence { request, result });
                }
                AcceptorCommand::ReplyConfiguration { request, result } => {
                    self.commands.push_back(LogCommand::ReplyConfiguration { request, result });
                }
            }
        }
    }

    fn plan_start(&mut self) {
        if let Some((first, last)) = self.start_sync
            && !self.start_sync_running
        {
            self.start_sync_running = true;
            let op = self.begin_op(Purpose::StartSync);
            self.commands.push_back(LogCommand::Sync { op, first, last });
        }
    }
}
