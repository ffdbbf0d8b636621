//! One log on its core: carries out what `logstore` decides, and reports back.
//!
//! Knows nothing about sockets: connections hand messages in, and own an [`Outbox`] for the replies. Read `logstore::Log` first.
//! Each `handle_*` here calls the method of the same name there, and then carries out its commands.

mod leftovers;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    rc::{Rc, Weak},
    sync::Arc,
};

use consensus::{
    CatchUpTask, Configuration, ConfigurationError, FenceAccepted,
    message::{AcceptorMessage, AcceptorStatus, Append, ProposerMessage, Refusal, Refused},
};
use driver::{AlignedBuffer, Event, oneshot};
use layers::{ShardGeneration, ShardId};
use logstore::{Buffer, ConsumerError, Log, LogCommand, OpId, OpResult, Reader, ShardError, Trailer};
use pgtypes::{Generation, Instant, LogId, Lsn, SystemId, Term, WriterId};
use wire::append::{ErrorCode, ErrorFrame, FollowersReport, Message};

use crate::{
    api::{FollowerJson, LogStatus},
    archive_progress::ArchiveProgress,
    feed_state::Feeds,
    files::{LogFiles, ReadError},
    followers::Followers,
    metrics::LogMetrics,
    outbox::Outbox,
    peers::{self, LaggingLog},
    process::Process,
    spares::TakeError,
    timers::Timers,
    wal_memory::Share,
};

/// A read from memory of at least this many bytes lets other tasks run: a reader that catches up would otherwise hold the core.
const LONG_READ_BYTES: usize = 64 << 10;

/// A log that this core serves.
pub struct LogRunner {
    id: LogId,
    process: Arc<Process>,
    timers: Rc<Timers>,
    /// The followers of all logs of this core.
    core_followers: Rc<Followers>,
    /// For the tasks that outlive a call.
    this: Weak<LogRunner>,
    machine: RefCell<Log>,
    files: LogFiles,
    memory: Share,
    metrics: LogMetrics,
    /// The durable position up to which the metrics have counted.
    measured: Cell<Lsn>,
    /// Where the log begins on this safekeeper.
    begins: Cell<Lsn>,
    /// Where replies go, by connection.
    outboxes: RefCell<BTreeMap<u64, Rc<Outbox>>>,
    feeds: Rc<Feeds>,
    archiving: ArchiveProgress,
    followers: Cell<FollowersReport>,
    fences: RefCell<BTreeMap<u64, oneshot::Sender<Result<FenceAccepted, Refused>>>>,
    configurations: RefCell<BTreeMap<u64, oneshot::Sender<Result<Generation, ConfigurationError>>>>,
    next_request: Cell<u64>,
    /// Set after every event: positions or room may have changed.
    changed: Event,
    /// Set after every event like `changed`, but before it, so that followers are woken first.
    followed: Event,
    timer: Cell<Option<Instant>>,
    /// Number of the latest catch-up; older ones end.
    catch_up: Cell<u64>,
    /// Peers are being asked for their ballots.
    asking: Cell<bool>,
    /// Number of disk operations under way.
    operations: Cell<usize>,
    /// Other operations wait, since leftovers behind the end of the log are being overwritten.
    is_zeroing: Cell<bool>,
    /// From the end of the log up to here, the files have no leftovers.
    zeroed_to: Cell<Lsn>,
    /// No command is carried out any more.
    closed: Cell<bool>,
}

impl LogRunner {
    /// Serves `machine`, whose files are `files`, with the timers and followers of the current core.
    pub(crate) fn start(
        process: Arc<Process>,
        timers: Rc<Timers>,
        core_followers: Rc<Followers>,
        id: LogId,
        machine: Log,
        files: LogFiles,
    ) -> Rc<Self> {
        let metrics = process.metrics.of_log(id);
        let flush_lsn = machine.acceptor().flush().record_end;
        let start_lsn = machine.acceptor().identity().start.record_end;
        let log = Rc::new_cyclic(|this| LogRunner {
            id,
            timers,
            core_followers,
            this: this.clone(),
            machine: RefCell::new(machine),
            files,
            memory: process.wal_memory.share(),
            metrics,
            measured: Cell::new(flush_lsn),
            begins: Cell::new(start_lsn),
            outboxes: RefCell::default(),
            feeds: Rc::default(),
            archiving: ArchiveProgress::default(),
            followers: Cell::default(),
            fences: RefCell::default(),
            configurations: RefCell::default(),
            next_request: Cell::new(1),
            changed: Event::new(),
            followed: Event::new(),
            timer: Cell::new(None),
            catch_up: Cell::new(0),
            asking: Cell::new(false),
            operations: Cell::new(0),
            is_zeroing: Cell::new(false),
            zeroed_to: Cell::default(),
            closed: Cell::new(false),
            process,
        });
        log.pump();
        log
    }

    pub fn id(&self) -> LogId {
        self.id
    }

    pub fn process(&self) -> &Arc<Process> {
        &self.process
    }

    pub fn files(&self) -> &LogFiles {
        &self.files
    }

    /// The page servers that read the log.
    pub fn feeds(&self) -> &Rc<Feeds> {
        &self.feeds
    }

    /// The state of the log's archive, except for the durable position.
    pub fn archiving(&self) -> &ArchiveProgress {
        &self.archiving
    }

    /// The report about the log's followers.
    pub fn followers(&self) -> FollowersReport {
        self.followers.get()
    }

    /// Sets the report about the log's followers. If it has changed, sends it to the writers that asked for it.
    pub fn set_followers(&self, report: FollowersReport) {
        if self.followers.replace(report) != report {
            for outbox in self.outboxes.borrow().values().filter(|outbox| outbox.hears_of_followers()) {
                outbox.push(&Message::Followers(report));
            }
        }
    }

    /// Wakes all tasks that wait for the log.
    pub fn wake(&self) {
        self.followed.set();
        self.changed.set();
    }

    /// Lets `look` see the log's state machine.
    pub fn with<T>(&self, look: impl FnOnce(&Log) -> T) -> T {
        look(&self.machine.borrow())
    }

    /// PostgreSQL's `system_identifier`.
    pub fn system(&self) -> SystemId {
        self.with(|log| log.acceptor().identity().system)
    }

    /// The status that is sent as the first message on a connection.
    pub fn status(&self) -> AcceptorStatus {
        self.with(|log| log.acceptor().status())
    }

    /// The status that the admin port reports.
    pub fn api_status(&self) -> LogStatus {
        self.with(|log| {
            let identity = log.acceptor().identity();
            let timelines = &log.acceptor().state().timelines;
            let now = driver::now();
            let silent = log.acceptor().writer_heard().map(|heard| now.since(heard));
            let writer = (silent, log.acceptor().promise_remaining(now));
            let mut followers = self.core_followers.status();
            followers.retain(|follower| follower.log == self.id);
            let followers = followers.iter().map(|follower| FollowerJson::new(follower, now)).collect();
            LogStatus::new(identity, timelines, &log.status(), (&self.feeds, now), followers, writer)
        })
    }

    /// Waits until `condition` returns a value; it is evaluated again after every event of the log. Dropping the future loses
    /// nothing.
    pub async fn until<T>(&self, mut condition: impl FnMut(&Log) -> Option<T>) -> T {
        self.changed.until(|| condition(&self.machine.borrow())).await
    }

    /// Like [`LogRunner::until`], for followers of the log. They are woken before page servers, which take much longer over a
    /// commit: a client may be waiting to see the commit on a replica.
    pub async fn until_as_follower<T>(&self, condition: impl FnMut() -> Option<T>) -> T {
        self.followed.until(condition).await
    }

    /// Waits until the log has room for more WAL, so that memory stays bounded while the disk is slow. A closed or failed log has
    /// room, since it refuses all WAL.
    pub async fn until_room(&self) {
        let condition = || {
            let machine = self.machine.borrow();
            self.closed.get() || machine.has_room() || machine.is_failed()
        };
        self.changed.until(|| condition().then_some(())).await;
    }

    /// Replies to `connection` go to `outbox` from now on.
    pub fn connect(&self, connection: u64, outbox: Rc<Outbox>) {
        self.outboxes.borrow_mut().insert(connection, outbox);
    }

    /// The connection has ended.
    pub fn disconnect(&self, connection: u64) {
        self.outboxes.borrow_mut().remove(&connection);
        self.event(|log| log.handle_disconnected(connection));
    }

    /// Handles a message that carries no WAL.
    pub fn handle_message(&self, connection: u64, message: ProposerMessage, now: Instant) {
        self.event(|log| log.handle_message(connection, message, now));
    }

    /// Handles an append and its WAL.
    pub fn handle_append(&self, connection: u64, append: &Append, payload: &[u8], now: Instant) {
        if payload.is_empty() {
            // A heartbeat may announce a commit, and has nothing for the disk: wake followers before the heartbeat is answered.
            self.followed.set();
        }
        self.event(|log| log.handle_append(connection, append, payload, now));
    }

    /// The time has come that the state machine asked for.
    pub fn handle_timeout(&self, now: Instant) {
        self.event(|log| log.handle_timeout(now));
    }

    /// Fences all terms below `term`; the answer is sent when the fence is durable.
    pub fn fence(&self, term: Term, writer: WriterId, answer: oneshot::Sender<Result<FenceAccepted, Refused>>) {
        let request = self.next_request.replace(self.next_request.get() + 1);
        self.fences.borrow_mut().insert(request, answer);
        self.event(|log| log.handle_fence(request, term, writer, driver::now()));
    }

    /// Changes the membership; the answer is sent when the change is durable.
    pub fn configure(
        &self,
        configuration: Configuration,
        answer: oneshot::Sender<Result<Generation, ConfigurationError>>,
    ) {
        let request = self.next_request.replace(self.next_request.get() + 1);
        self.configurations.borrow_mut().insert(request, answer);
        self.event(|log| log.handle_configuration(request, configuration, driver::now()));
    }

    /// Registers a consumer of WAL, or moves its position. WAL below the positions of all consumers is removed.
    ///
    /// # Errors
    /// [`ConsumerError`]: nothing was changed.
    pub fn set_consumer(&self, name: &str, confirmed_lsn: Lsn) -> Result<(), ConsumerError> {
        self.event(|log| {
            let now = driver::now();
            log.set_consumer(name, confirmed_lsn, now)?;
            raise_horizon(log, now);
            Ok(())
        })
    }

    /// Forgets a consumer; returns `false` when it does not exist.
    pub fn remove_consumer(&self, name: &str) -> bool {
        self.event(|log| {
            let now = driver::now();
            let known = log.remove_consumer(name, now);
            raise_horizon(log, now);
            known
        })
    }

    /// Registers the owner of a shard; returns the version of the consumers that must become durable.
    ///
    /// # Errors
    /// [`ShardError`]: nothing was changed.
    pub fn register_shard(&self, shard: ShardId, generation: ShardGeneration) -> Result<u64, ShardError> {
        self.event(|log| {
            let now = driver::now();
            log.register_shard(shard, generation, now)?;
            raise_horizon(log, now);
            Ok(log.consumers_version())
        })
    }

    /// Raises the position up to which a shard has the log on object storage. WAL below the positions of all consumers and shards
    /// is removed.
    ///
    /// # Errors
    /// As for [`LogRunner::register_shard`].
    pub fn confirm_shard(
        &self,
        shard: ShardId,
        generation: ShardGeneration,
        durable_lsn: Lsn,
    ) -> Result<(), ShardError> {
        self.event(|log| {
            let now = driver::now();
            log.confirm_shard(shard, generation, durable_lsn, now)?;
            raise_horizon(log, now);
            Ok(())
        })
    }

    /// Forgets a shard; returns `false` when it does not exist.
    pub fn remove_shard(&self, shard: ShardId) -> bool {
        self.event(|log| {
            let now = driver::now();
            let known = log.remove_shard(shard, now);
            raise_horizon(log, now);
            self.process.metrics.remove_shard(self.id, shard.0);
            known
        })
    }

    /// Reads WAL from `begin` on: at least one byte and at most `max`, nothing at or beyond `until`, and nothing that `reader`
    /// may not read. The bytes may end inside a record.
    ///
    /// # Errors
    /// [`ReadError`]; a damaged segment is reported once, and never served again.
    pub async fn read(&self, begin: Lsn, until: Lsn, max: usize, reader: Reader) -> Result<AlignedBuffer, ReadError> {
        let check = || {
            let machine = self.machine.borrow();
            let oldest = machine.oldest_lsn();
            match machine.readable(begin, reader) {
                Ok(readable) if readable > begin => {
                    let sealed = machine.segment(begin).is_some_and(|segment| segment.sealed);
                    Ok((readable.min(until), sealed))
                }
                Ok(readable) => Err(ReadError::NotAvailable { begin, oldest, readable }),
                Err(logstore::ReadError::Removed { oldest_lsn }) => Err(ReadError::NotAvailable {
                    begin,
                    oldest: oldest_lsn,
                    readable: machine.acceptor().commit_lsn(),
                }),
                Err(logstore::ReadError::Damaged { start }) => Err(ReadError::KnownDamaged { start }),
            }
        };
        let (until, sealed) = check()?;
        let wanted = max.min(until.bytes_since(begin) as usize);
        let copy = |recent: &[u8]| AlignedBuffer::from(&recent[..recent.len().min(wanted)]);
        if let Some(bytes) = self.with(|log| log.recent(begin).map(copy)) {
            if bytes.len() >= LONG_READ_BYTES {
                driver::yield_now().await;
            }
            return Ok(bytes);
        }
        let result = self.files.read(begin, until, max, sealed).await;
        // The segment may have been removed, and its file recycled, during the read. The bytes, or the damage, then belong to
        // another segment.
        let (still, _) = check()?;
        let mut bytes = result.inspect_err(|error| self.report(error))?;
        let length = bytes.len().min(still.bytes_since(begin) as usize);
        if length < bytes.len() {
            bytes = bytes.window(0, length);
        }
        Ok(bytes)
    }

    /// Reads committed WAL from `begin` on, for followers and readers; see [`LogRunner::read`].
    ///
    /// # Errors
    /// As for [`LogRunner::read`].
    pub async fn read_wal(&self, begin: Lsn, max: usize) -> Result<AlignedBuffer, ReadError> {
        self.read(begin, Lsn::MAX, max, Reader::Anyone).await
    }

    /// Reads the trailer of the sealed segment at `start`. With `verify`, the whole file is checked against it first.
    ///
    /// # Errors
    /// As for [`LogRunner::read`].
    pub async fn read_trailer(&self, start: Lsn, verify: bool) -> Result<Trailer, ReadError> {
        let result = self.files.read_trailer(start, verify).await;
        // The log may have restarted during the read, without this segment.
        self.with(|log| match log.segment(start) {
            Some(segment) if segment.sealed => Ok(()),
            _ => Err(ReadError::NotAvailable {
                begin: start,
                oldest: log.oldest_lsn(),
                readable: log.acceptor().commit_lsn(),
            }),
        })?;
        result.inspect_err(|error| self.report(error))
    }

    /// Frees the recent WAL that was in memory at the last call already.
    pub fn age_recent(&self) {
        self.machine.borrow_mut().age_recent();
        self.share_memory();
    }

    fn share_memory(&self) {
        let mut machine = self.machine.borrow_mut();
        let allowed = self.memory.update(machine.recent_bytes());
        machine.limit_recent(allowed);
    }

    /// Marks a damaged segment, and logs the error.
    fn report(&self, error: &ReadError) {
        if let ReadError::Damaged { start, .. } = error {
            self.event(|log| log.handle_damaged(*start));
        }
        let start = match error {
            ReadError::NotAvailable { .. } | ReadError::KnownDamaged { .. } => return,
            ReadError::Damaged { start, .. } | ReadError::Io { start, .. } => start,
        };
        if self.process.notices.is_new(&format!("segment {start} of {}", self.id), driver::now()) {
            self.process.metrics.damaged_segments.inc();
            tracing::error!(log = %self.id, %error, "segment is not served; its WAL is to be had from another member");
        }
    }

    /// Stops carrying out commands, and waits for the disk operations under way. Proposers are told `code` and `text`.
    pub async fn close(&self, code: ErrorCode, text: &str) {
        self.closed.set(true);
        // From here on nothing moves the timer any more: if it came due, it would keep the core busy for ever.
        self.timers.set(self.id, self.timer.take(), None);
        self.catch_up.set(self.catch_up.get() + 1);
        for outbox in self.outboxes.borrow().values() {
            outbox.push(&Message::Error(ErrorFrame { code, text: text.to_owned() }));
            outbox.close();
        }
        self.wake();
        self.changed.until(|| (self.operations.get() == 0).then_some(())).await;
        // Drop the reply channels, so that callers that wait for a fence or a configuration learn that no answer comes.
        self.fences.borrow_mut().clear();
        self.configurations.borrow_mut().clear();
    }

    /// Whether the log was deleted or the process is ending.
    pub fn is_closed(&self) -> bool {
        self.closed.get()
    }

    fn event<T>(&self, happen: impl FnOnce(&mut Log) -> T) -> T {
        let result = happen(&mut self.machine.borrow_mut());
        self.pump();
        result
    }

    /// Carries out the commands of the state machine, and updates the timer and the metrics.
    fn pump(&self) {
        loop {
            let command = self.machine.borrow_mut().poll_command();
            match command {
                Some(command) if !self.closed.get() => self.carry_out(command),
                Some(_) => {}
                None => break,
            }
        }
        let (timer, flush, commit, oldest, start) = {
            let machine = self.machine.borrow();
            (
                machine.poll_timeout(),
                machine.acceptor().flush().record_end,
                machine.acceptor().commit_lsn(),
                machine.oldest_lsn(),
                machine.acceptor().identity().start.record_end,
            )
        };
        if self.begins.replace(start) != start {
            tracing::info!(
                log = %self.id, start_lsn = %start,
                "the WAL that this log lacked was removed everywhere, since nothing needs it: the log restarts behind it"
            );
            self.measured.set(start);
        }
        if !self.closed.get() {
            self.timers.set(self.id, self.timer.replace(timer), timer);
        }
        self.share_memory();
        self.metrics.appended_bytes.inc_by(flush.bytes_since(self.measured.replace(flush)));
        self.metrics.flush_lsn.set(flush.0 as i64);
        self.metrics.commit_lsn.set(commit.0 as i64);
        self.metrics.oldest_lsn.set(oldest.0 as i64);
        self.wake();
    }

    fn carry_out(&self, command: LogCommand) {
        match command {
            LogCommand::Reply { connection, message } => {
                if let AcceptorMessage::Refused(refused) = &message {
                    self.process.metrics.count_refusal(refusal_word(&refused.reason));
                    self.note_refusal(refused);
                }
                if let Some(outbox) = self.outboxes.borrow().get(&connection) {
                    outbox.push(&Message::Acceptor(message));
                }
            }
            LogCommand::ReplyFence { request, result } => {
                if let Some(answer) = self.fences.borrow_mut().remove(&request) {
                    // Sending fails when the caller has given up; the fence holds all the same.
                    let _ = answer.send(result);
                }
            }
            LogCommand::ReplyConfiguration { request, result } => {
                if let Some(answer) = self.configurations.borrow_mut().remove(&request) {
                    // Sending fails when the caller has given up; the change holds all the same.
                    let _ = answer.send(result);
                }
            }
            LogCommand::AskPeers => {
                if !self.asking.replace(true)
                    && let Some(this) = self.this.upgrade()
                {
                    driver::spawn(async move {
                        peers::ask_for_ballots(&*this).await;
                        this.asking.set(false);
                    });
                }
            }
            LogCommand::CatchUp(task) => {
                let number = self.catch_up.get() + 1;
                self.catch_up.set(number);
                if let Some(this) = self.this.upgrade() {
                    driver::spawn(async move { peers::catch_up(&*this, task, number).await });
                }
            }
            LogCommand::TakeSegment { op, start, zeroed } => self.operate(op, async move |this| {
                if this.is_branch_without_room() {
                    return OpResult::NoSpace(None);
                }
                this.zeroed_to.update(|zeroed_to| zeroed_to.min(start));
                let destination = this.files.segment_path(start);
                match this.process.spares.take(&destination, start, zeroed).await {
                    Ok(()) => OpResult::Done,
                    Err(TakeError::DiskFull) => OpResult::NoSpace(None),
                    Err(TakeError::Io(error)) => this.failed("take a segment", &error, None),
                }
            }),
            LogCommand::Write { op, segment, offset, buffer, durable } => self.operate(op, async move |this| {
                let begun = driver::now();
                let (result, buffer) = this.files.write(segment, offset, buffer, durable).await;
                if durable && result.is_ok() {
                    this.flushed_since(begun);
                }
                this.written("write WAL", result, buffer)
            }),
            LogCommand::Read { op, segment, offset, buffer } => {
                self.operate(op, async move |this| match this.files.read_blocks(segment, offset, buffer).await {
                    (Ok(()), buffer) => OpResult::Read(buffer),
                    (Err(error), _) => this.failed("read WAL", &error, None),
                })
            }
            LogCommand::Sync { op, first, last } => self.operate(op, async move |this| {
                let begun = driver::now();
                match this.files.sync(first, last).await {
                    Ok(()) => {
                        this.flushed_since(begun);
                        OpResult::Done
                    }
                    // Every error of a sync fails the log, even a full disk: what a failed sync has lost stays lost.
                    Err(error) => {
                        this.report_failure("sync WAL", &error);
                        OpResult::Failed
                    }
                }
            }),
            LogCommand::RemoveSegment { op, start, complete } => self.operate(op, async move |this| {
                let given = this.process.spares.give(this.files.segment_path(start), start, complete);
                match this.files.remove(start, given).await {
                    Ok(()) => OpResult::Done,
                    Err(error) => this.failed("remove a segment", &error, None),
                }
            }),
            LogCommand::WriteControl { op, copy, buffer } => self.operate(op, async move |this| {
                let (result, buffer) = this.files.write_control(copy, buffer).await;
                this.written("write the control file", result, buffer)
            }),
        }
    }

    /// Runs a disk operation in a task of its own, and reports its result to the state machine.
    fn operate(&self, op: OpId, operation: impl AsyncFnOnce(&Rc<LogRunner>) -> OpResult + 'static) {
        let Some(this) = self.this.upgrade() else { return };
        self.operations.set(self.operations.get() + 1);
        driver::spawn(async move {
            this.changed.until(|| (!this.is_zeroing.get()).then_some(())).await;
            let result = operation(&this).await;
            this.operations.set(this.operations.get() - 1);
            this.event(|log| log.handle_done(op, result, driver::now()));
        });
    }

    fn flushed_since(&self, begun: Instant) {
        self.process.metrics.flushes.inc();
        self.process.metrics.flush_seconds.observe(driver::now().since(begun).as_secs_f64());
    }

    fn written(&self, what: &str, result: io::Result<()>, buffer: Buffer) -> OpResult {
        match result {
            Ok(()) => OpResult::Written(buffer),
            Err(error) => self.failed(what, &error, Some(buffer)),
        }
    }

    fn failed(&self, what: &str, error: &io::Error, buffer: Option<Buffer>) -> OpResult {
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            if self.process.notices.is_new("disk full", driver::now()) {
                tracing::error!(log = %self.id, what, %error, "data disk is full: appends are refused until space returns");
            }
            return OpResult::NoSpace(buffer);
        }
        self.report_failure(what, error);
        OpResult::Failed
    }

    /// Whether this log belongs to a branch, and a further segment would take room that the lakebase's own log may need.
    fn is_branch_without_room(&self) -> bool {
        let is_branch = self.process.data_dir.default_log().is_some_and(|default| default != self.id);
        let segments = self.machine.borrow().status().segments;
        let lacks_room = is_branch && !self.process.spares.has_room_for_branch(segments);
        if lacks_room && self.process.notices.is_new(&format!("share of {}", self.id), driver::now()) {
            tracing::warn!(log = %self.id, segments, "a branch has used its share of the data disk: its appends wait");
        }
        lacks_room
    }

    fn report_failure(&self, what: &str, error: &io::Error) {
        if self.process.notices.is_new(&format!("disk of {}", self.id), driver::now()) {
            tracing::error!(log = %self.id, what, %error, "the disk failed: this log is read-only until the process is restarted");
        }
    }

    fn note_refusal(&self, refused: &Refused) {
        let word = refusal_word(&refused.reason);
        if self.process.notices.is_new(&format!("{word} {}", self.id), driver::now()) {
            tracing::warn!(
                log = %self.id,
                reason = ?refused.reason,
                known_ballot = %refused.ballot,
                known_writer = %refused.writer,
                "refused a proposer"
            );
        }
    }
}

impl LaggingLog for LogRunner {
    fn id(&self) -> LogId {
        self.id
    }

    fn system(&self) -> SystemId {
        LogRunner::system(self)
    }

    fn process(&self) -> &Process {
        &self.process
    }

    fn configuration(&self) -> Configuration {
        self.status().configuration
    }

    fn is_current_catch_up(&self, number: u64) -> bool {
        self.catch_up.get() == number && !self.closed.get()
    }

    async fn until_room(&self) {
        LogRunner::until_room(self).await;
    }

    fn handle_peer_ballot(&self, term: Term, writer: WriterId) {
        self.event(|log| log.handle_peer_ballot(term, writer, driver::now()));
    }

    fn handle_fetched(&self, task: &CatchUpTask, begin: Lsn, bytes: &[u8]) -> Result<(), Refusal> {
        self.event(|log| log.handle_fetched(task.ballot, begin, bytes, driver::now()))
    }
}

fn raise_horizon(log: &mut Log, now: Instant) {
    let horizon = horizon(log);
    log.handle_horizon(horizon, now);
}

/// Nothing needs WAL below the position that all consumers and shards have confirmed, except for the rest of PostgreSQL's
/// segment, which may be larger than the safekeeper's: a standby that connects again asks for all of it (`RequestXLogStreaming`).
/// A log without consumers and shards keeps everything.
fn horizon(log: &Log) -> Lsn {
    let consumers = log.consumers().iter().map(|consumer| consumer.confirmed_lsn);
    let shards = log.shards().iter().map(|shard| shard.durable_lsn);
    let confirmed = consumers.chain(shards).min().unwrap_or(Lsn::INVALID);
    confirmed.floor(log.acceptor().identity().segment_bytes)
}

fn refusal_word(reason: &Refusal) -> &'static str {
    match reason {
        Refusal::Fenced => "fenced",
        Refusal::OtherWriter => "other_writer",
        Refusal::TermNotGranted { .. } => "term_not_granted",
        Refusal::StaleAttempt => "stale_attempt",
        Refusal::StaleGeneration => "stale_generation",
        Refusal::NotAMember => "not_a_member",
        Refusal::NotElected => "not_elected",
        Refusal::Gap { .. } => "gap",
        Refusal::BadWal { .. } => "bad_wal",
        Refusal::Malformed { .. } => "malformed",
        Refusal::DiskFull => "disk_full",
        Refusal::DiskFailed => "disk_failed",
    }
}

#[cfg(test)]
mod tests;
