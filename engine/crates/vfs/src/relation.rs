//! Relation files: a read returns only blocks that are on the local disk, and a write makes blocks local.
//!
//! `vfs-abi::blocks` has the protocol with the agent. This module makes the system calls between its steps, waits, and decides
//! how a read fails whose block cannot be fetched. Knows nothing about page servers.
#![allow(unsafe_code, reason = "reads and writes through the caller's raw buffers")]

use crate::{
    backend::{Backend, Call},
    bulk_writer,
    fd_table::{self, Entry},
    futex::{self, KeepErrno, Wait, set_errno},
    new_relations,
    page::{self, BytesAt},
    report,
    server::{Server, ring},
    skipped_replay, slow_disk, slru,
    wal::AGENT_CHECK_MS,
};
use core::{cell::Cell, ffi::c_int, ptr::NonNull, sync::atomic::AtomicU32, sync::atomic::Ordering::SeqCst};
use libc::{off_t, ssize_t};
use std::time::{Duration, Instant};
use vfs_abi::blocks::{
    BLOCK_BYTES, BlockMap, Blocked, EVICT_ALWAYS, FILE_BLOCKS_MAX, FileKey, FileRef, Hold, INIT_FORK, Kind, MAIN_FORK,
    MapFull, Purpose, Requested, Signals, Stamp, Word, WriteClaim, WriteOutcome,
};
use vfs_abi::{
    deferred::DeferredFiles,
    slow_disk::Relief,
    transit::{PageBytes, Transit},
    write_behind::Runs,
};

/// `FirstNormalObjectId` (transam.h): files with lower numbers belong to catalogs.
pub const FIRST_USER_OBJECT: u32 = 16384;
/// [`BLOCK_BYTES`] in the type of a write's result.
const BLOCK: ssize_t = BLOCK_BYTES as ssize_t;
/// Attempts of a write on a full disk, 20 ms apart. They last 5 s: after it found nothing to evict, the agent looks again only
/// after a second, and then needs a while.
const ROOM_ATTEMPTS: u32 = 250;
const ROOM_PAUSE_US: u32 = 20_000;
/// How long a write waits for a full cache in which the agent makes no room at all.
const FULL_CACHE_LIMIT: Duration = Duration::from_secs(30);
/// How long a cancelled statement goes on waiting for a page or for room. Such a wait usually ends within milliseconds, and the
/// statement then ends with PostgreSQL's own message and SQLSTATE, which drivers look for.
const CANCEL_GRACE: Duration = Duration::from_secs(1);
const FULL_CACHE: &[u8] =
    b"the cache (compute.cache.size) is full of pages that are in no WAL, and object storage does not take them";

thread_local! {
    /// When this process found the cache full, and the map's word for room at that time. It counts over all its writes.
    static FULL_SINCE: Cell<Option<(u32, Instant)>> = const { Cell::new(None) };
    /// The relation that this process has created last, and the bytes of WAL that the process had inserted by then.
    static CREATED: Cell<Option<(FileRef, u64)>> = const { Cell::new(None) };
    /// The ascending writes of this process.
    static RUNS: Cell<Runs> = const { Cell::new(Runs::NONE) };
}

/// What a server needs for relation files.
pub struct Relations {
    /// The block map, mapped for the life of the process.
    pub map: BlockMap<'static>,
    /// `None` if the agent hands over no pages in memory.
    pub transit: Option<&'static Transit>,
    /// `None` if the agent has created all files.
    pub deferred: Option<DeferredFiles<'static>>,
    /// Eventfd that wakes the agent for requests.
    pub doorbell: c_int,
    /// PostgreSQL's own state.
    pub backend: Backend,
    /// A page whose own LSN lies below this was never logged, since no WAL exists before the end of the first segment. Index
    /// builds and unlogged relations write the LSNs 0 and 1.
    pub unlogged_below: u64,
}

/// A range of blocks of one file, half-open.
#[derive(Clone, Copy)]
pub(crate) struct Range {
    pub file: FileRef,
    pub first: u32,
    pub end: u32,
}

impl Range {
    /// The blocks that `count` bytes at `offset` touch; `None` if the map tracks none of them.
    #[inline]
    pub fn of(file: FileRef, offset: off_t, count: u64) -> Option<Range> {
        let offset = u64::try_from(offset).ok()?;
        let end = offset.saturating_add(count).div_ceil(BLOCK_BYTES).min(u64::from(FILE_BLOCKS_MAX)) as u32;
        let first = (offset / BLOCK_BYTES).min(u64::from(FILE_BLOCKS_MAX)) as u32;
        (first < end).then_some(Range { file, first, end })
    }
}

/// Where the pages are that a process has waited for.
pub(crate) enum Brought {
    /// In the file, with this stamp.
    Local(Stamp),
    /// In the reader's buffer.
    Copied,
    /// The file was removed meanwhile.
    Gone,
}

/// How this process waits: on shared futexes, checking now and then whether the agent still lives.
pub struct Futexes<'a>(pub &'a Server);

impl Signals for Futexes<'_> {
    fn wait(&self, word: &AtomicU32, expected: u32) {
        if futex::wait(word, expected, AGENT_CHECK_MS) == Wait::TimedOut {
            self.0.end_if_agent_is_gone();
        }
        self.0.end_if_fenced();
    }

    fn wake_all(&self, word: &AtomicU32) {
        futex::wake_all(word);
    }
}

impl Relations {
    /// The table entry of a file that PostgreSQL has just opened. The map does not track a file that was unlinked since.
    ///
    /// # Errors
    /// `ENFILE`: the map has no room. `ENOENT`: the file of an SLRU was unlinked since.
    pub fn opened(&self, server: &Server, key: &FileKey, fd: c_int, flags: c_int) -> Result<Entry, c_int> {
        let _keep = KeepErrno::new();
        server.refuse_asynchronous_reads();
        let _deferred = self.backend.defer_signals();
        let created = flags & (libc::O_CREAT | libc::O_EXCL) == libc::O_CREAT | libc::O_EXCL;
        let file = self.map.open_file(key, created, || has_name(fd), &Futexes(server)).map_err(|full| {
            report::line(format_args!("cannot open a relation file: {full}"));
            libc::ENFILE
        })?;
        if vfs_abi::slru::directory(key).is_some() {
            return file.map(Entry::Slru).ok_or(libc::ENOENT);
        }
        if created && key.segment == 0 && !self.backend.is_startup() {
            if key.fork == MAIN_FORK {
                CREATED.set(file.map(|file| (file, self.backend.own_wal().0)));
            }
            if matches!(key.fork, MAIN_FORK | INIT_FORK) {
                new_relations::note_created(key);
            }
        }
        Ok(file.map_or(Entry::Local, Entry::Relation))
    }

    /// Reads `count` bytes at `offset` through `call`, once all their blocks are local. Returns all bytes up to the end of the
    /// file, or an error. `page`: the buffer of a read of one whole block, which may be filled without the file.
    #[inline]
    #[expect(clippy::too_many_arguments, reason = "the arguments of the intercepted call, and what it is made through")]
    pub fn read(
        &self,
        server: &Server,
        fd: c_int,
        file: FileRef,
        offset: off_t,
        count: u64,
        page: Option<NonNull<PageBytes>>,
        mut call: impl FnMut() -> ssize_t,
    ) -> ssize_t {
        let Some(range) = Range::of(file, offset, count) else { return call() };
        if fd_table::is_slru(fd) {
            return slru::read(server, self, fd, range, call);
        }
        bulk_writer::pause(server, Call::RelationRead);
        if page.is_some() && server.area.slow_disk.relief() == Relief::DropWrites {
            slow_disk::divert(server, self, fd, file, range.first);
        }
        loop {
            // The map does not track a file that was unlinked. A process that still has it open reads what is on the disk.
            if !self.map.is_current(file) {
                return call();
            }
            let stamp = match self.map.stamp(file, range.first, range.end) {
                Some(stamp) => stamp,
                None => match self.bring(server, range, Call::RelationRead, page) {
                    Ok(Brought::Local(stamp)) => stamp,
                    Ok(Brought::Copied) => return BLOCK,
                    Ok(Brought::Gone) => continue,
                    Err(errno) => {
                        set_errno(errno);
                        return -1;
                    }
                },
            };
            let result = slow_disk::timed_read(server, &mut call);
            if result < 0 {
                return result;
            }
            if self.map.is_unchanged(file, range.first, range.end, stamp) {
                if !skipped_replay::is_behind() {
                    self.map.note_hits(file, range.first, range.end, processor());
                }
                self.evict_if_always(server, fd, range);
                return result;
            }
        }
    }

    /// Fetches the absent blocks of a range. While the disk is slow, a single one is copied into `page` instead.
    ///
    /// # Errors
    /// `EIO`: a block cannot be fetched, or the process was asked to terminate while it waited. `ECANCELED`: the statement was
    /// cancelled, or conflicts with a promotion. Fails only where PostgreSQL can handle the error.
    #[cold]
    pub(crate) fn bring(
        &self,
        server: &Server,
        range: Range,
        call: Call,
        page: Option<NonNull<PageBytes>>,
    ) -> Result<Brought, c_int> {
        let _keep = KeepErrno::new();
        let Range { file, first, end } = range;
        let signals = Futexes(server);
        self.publish_replayed();
        if call != Call::Slru {
            self.publish_ended();
        }
        self.map.note_wait();
        let mut cancelled_at = None;
        let mut memory = self.transit.zip(page).filter(|_| server.area.slow_disk.relief() >= Relief::FetchIntoMemory);
        let mut has_asked = false;
        loop {
            if !self.map.is_current(file) {
                return Ok(Brought::Gone);
            }
            let (word, version) = self.map.word_and_version_of(file, first);
            // Without its page, the next request is an ordinary one: other pages could take the same place again and again.
            if let Some((transit, mut page)) = memory.take_if(|_| has_asked && word.kind() == Kind::Absent)
                // SAFETY: the reader's buffer, which nothing else uses during the read.
                && transit.take(file, first, version, unsafe { page.as_mut() })
            {
                self.map.mark_read(file, first, end);
                return Ok(Brought::Copied);
            }
            // The agent may answer between the look above and the request, which would then replace the page by a later version.
            let is_on_its_way = memory.is_some() && has_asked && word.kind() == Kind::Filling;
            let purpose = if memory.is_some() { Purpose::ReadFromMemory } else { Purpose::Read };
            has_asked = true;
            let asked = if is_on_its_way {
                Ok(Requested { ring: false, ring_full: None })
            } else {
                self.ask(range, purpose, &signals)
            };
            let requested = match asked {
                Ok(requested) => requested,
                Err(full) => return self.no_room(full, call),
            };
            if let Some(stamp) = self.map.stamp(file, first, end) {
                return Ok(Brought::Local(stamp));
            }
            if self.backend.is_told_to_die() && self.backend.may_fail(call) {
                return Err(libc::EIO);
            }
            // The request to cancel stays set: if the caller catches this error, PostgreSQL cancels the statement at its next
            // check.
            if self.backend.is_told_to_cancel(call)
                && self.backend.may_fail(call)
                && cancelled_at.get_or_insert_with(Instant::now).elapsed() >= CANCEL_GRACE
            {
                return Err(libc::ECANCELED);
            }
            // A promotion waits for replay, which may wait for this query. The query in turn may wait for a page of a page server
            // that was lost with the old primary, so it must not wait on.
            let is_promoted = server.area.replay_hurries.load(SeqCst) != 0;
            if is_promoted && self.backend.is_interrupted_in_recovery(call) && self.backend.may_fail(call) {
                return Err(libc::ECANCELED);
            }
            let (word, seen) = match self.map.blocked(file, first, end) {
                Some((_, Blocked::Word(word, seen))) => (word, seen),
                // The fill failed between the request and this check.
                Some((_, Blocked::Failed(word, seen))) if requested.ring_full.is_none() => (word, seen),
                Some((_, Blocked::Unclaimed | Blocked::Failed(..))) => {
                    if let Some(head) = requested.ring_full {
                        self.map.wait_for_ring(head, &signals);
                    }
                    continue;
                }
                None => continue,
            };
            if Word(seen).kind() != Kind::Failed {
                self.end_doze();
                self.map.wait_for(word, seen, &signals);
            }
            let now = word.load(SeqCst);
            if Word(now).kind() == Kind::Failed && Word(now).version() == Word(seen).version() {
                if self.backend.may_fail(call) {
                    if let Some(reason) = server.area.failure() {
                        server.errors.explain(&reason);
                    }
                    return Err(libc::EIO);
                }
                // This process cannot go on without the block: wait a while, then request it again.
                self.map.wait_for(word, now, &signals);
            }
        }
    }

    /// Requests the absent blocks of a range from the agent.
    pub(crate) fn ask(&self, range: Range, purpose: Purpose, signals: &Futexes<'_>) -> Result<Requested, MapFull> {
        let _deferred = self.backend.defer_signals();
        let requested = self.map.request(range.file, range.first, range.end, purpose, signals)?;
        if requested.ring {
            ring(self.doorbell);
        }
        Ok(requested)
    }

    /// Wakes the agent if it dozes to let requests gather: this process may wait for one of them.
    fn end_doze(&self) {
        let _deferred = self.backend.defer_signals();
        if self.map.end_doze() {
            ring(self.doorbell);
        }
    }

    /// Handles a block map that is too small for an absent block.
    fn no_room<T>(&self, full: MapFull, call: Call) -> Result<T, c_int> {
        report::line(format_args!("cannot read a relation file: {full}"));
        if self.backend.may_fail(call) {
            return Err(libc::EIO);
        }
        report::end(format_args!("the process cannot go on without this block: it ends"));
    }

    /// Whether the agent may find blocks to evict.
    pub fn has_blocks(&self) -> bool {
        self.map.present_blocks() > 0
    }

    /// Repeats an attempt while the disk is full. Mostly it is full of blocks, which the agent evicts a few times a second.
    /// Without this, a load that filled the disk faster than that ended with an error.
    pub fn with_room<T>(&self, attempt: impl Fn() -> T, is_full: impl Fn(&T) -> bool) -> T {
        for _ in 0..ROOM_ATTEMPTS {
            let result = attempt();
            if !is_full(&result) || self.backend.is_told_to_die() && self.backend.may_fail(Call::RelationWrite) {
                return result;
            }
            futex::sleep_us(ROOM_PAUSE_US);
        }
        attempt()
    }

    /// Waits until the agent has made room, if a write would add blocks to a full cache. After [`FULL_CACHE_LIMIT`] without any, the
    /// checkpointer and other processes that cannot handle an error write all the same: they have only the shared buffers to write.
    /// Replay goes on waiting, except in a promotion.
    ///
    /// # Errors
    /// `ENOSPC`: the agent makes no room, or the statement or session is to end.
    #[inline]
    fn wait_for_room(&self, server: &Server, range: Range) -> Result<(), c_int> {
        let lacks_room = || self.map.lacks_room(range.file, range.first, range.end);
        let Some((room, seen)) = lacks_room() else { return Ok(()) };
        let _keep = KeepErrno::new();
        let (_, since) = FULL_SINCE.get().filter(|(before, _)| *before == seen).unwrap_or((seen, Instant::now()));
        FULL_SINCE.set(Some((seen, since)));
        // A write that was woken does not look again: fills may have taken the room, and would always be quicker.
        while lacks_room().is_some_and(|(_, now)| now == seen) && !self.hurries(server) {
            let is_late = since.elapsed() >= FULL_CACHE_LIMIT;
            let is_ended = self.backend.is_told_to_die() || self.backend.is_cancel_pending();
            let is_stuck = is_ended && since.elapsed() >= CANCEL_GRACE;
            if (is_late || is_stuck) && self.backend.may_fail(Call::RelationWrite) {
                server.errors.explain(FULL_CACHE);
                return Err(libc::ENOSPC);
            }
            if is_late && !self.backend.is_startup() {
                break;
            }
            self.publish_replayed();
            self.publish_ended();
            ring(self.doorbell);
            self.map.wait_for(room, seen, &Futexes(server));
        }
        Ok(())
    }

    /// Lengthens a file to at least `length` bytes, by a hole: new blocks take no room before they are written and counted as
    /// part of the cache. PostgreSQL lets one process at a time extend a relation. Returns 0 or an error number.
    pub fn extend(&self, server: &Server, fd: c_int, length: off_t) -> c_int {
        bulk_writer::pause(server, Call::RelationWrite);
        // SAFETY: integer arguments. PostgreSQL does not use the descriptor's position, and moves it in the same way.
        let result = match unsafe { libc::lseek(fd, 0, libc::SEEK_END) } {
            ..0 => -1,
            // SAFETY: integer arguments.
            end if end < length => unsafe { crate::real::ftruncate(fd, length) },
            _ => 0,
        };
        if result == 0 { 0 } else { futex::errno() }
    }

    /// Writes `count` bytes at `offset` through `call`. `bytes_at` reads the written data. Without it all blocks are unlogged:
    /// plain `write` copies databases and init forks. The page of a sequence counts as unlogged, too: PostgreSQL logs it only once
    /// for 32 values ahead (`SEQ_LOG_VALS`, sequence.c), so the page service's copy has other values.
    #[expect(clippy::too_many_arguments, reason = "the arguments of the intercepted call, and what it is made through")]
    pub fn write(
        &self,
        server: &Server,
        fd: c_int,
        file: FileRef,
        offset: off_t,
        count: u64,
        bytes_at: Option<BytesAt<'_>>,
        call: impl Fn() -> ssize_t,
    ) -> ssize_t {
        if fd_table::is_slru(fd) {
            return slru::write((server, self, file), fd, (offset, count), bytes_at, call);
        }
        let Some(range) = Range::of(file, offset, count) else { return call() };
        if skipped_replay::extends_by_hole() {
            return if self.extend(server, fd, offset + count as off_t) == 0 { count as ssize_t } else { -1 };
        }
        bulk_writer::pause(server, Call::RelationWrite);
        if bytes_at.is_some() {
            self.notice_unlogged_copy(file);
        } else {
            new_relations::note_copy_by_files();
        }
        let signals = Futexes(server);
        let whole = (offset as u64).is_multiple_of(BLOCK_BYTES) && count.is_multiple_of(BLOCK_BYTES);
        let hold = bytes_at.filter(|_| whole).and_then(|bytes_at| self.held_for(bytes_at, range, offset as u64));
        if let Some(bytes_at) = bytes_at.filter(|_| whole && count == BLOCK_BYTES && hold.is_none())
            && !self.is_unlogged(bytes_at, range.first, 0)
            && slow_disk::drops(server, self, fd, file, range.first, bytes_at)
        {
            return BLOCK;
        }
        if let Err(errno) = self.wait_for_room(server, range) {
            set_errno(errno);
            return -1;
        }
        let _deferred = loop {
            let deferred = self.backend.defer_signals();
            match self.map.claim_write(file, range.first, range.end, whole, &signals) {
                Ok(WriteClaim::Claimed) => break deferred,
                Ok(WriteClaim::Gone) => return call(),
                Ok(WriteClaim::NeedsBlocks) => {
                    // Fetching pages can take long. Deliver signals meanwhile, so that a background worker can be terminated.
                    drop(deferred);
                    if let Err(errno) = self.bring(server, range, Call::RelationWrite, None) {
                        set_errno(errno);
                        return -1;
                    }
                }
                Err(full) => {
                    report::line(format_args!("cannot write a relation file: {full}"));
                    set_errno(libc::ENOSPC);
                    return -1;
                }
            }
        };
        let attempt = || slow_disk::timed(server, || if whole { in_blocks(call()) } else { call() });
        // Without `bytes_at` this is a plain `write`, which may have moved the descriptor's position: do not repeat it.
        let result = match bytes_at {
            Some(_) => self.with_room(attempt, |written| has_no_room(written) && self.has_blocks()),
            None => attempt(),
        };
        let _keep = KeepErrno::new();
        let written_end = offset as u64 + u64::try_from(result).unwrap_or(0);
        // Read the horizon after the claim: PostgreSQL has logged all changes in the pages before this call.
        let horizon = if bytes_at.is_some() { self.backend.horizon() } else { 0 };
        self.publish_replayed();
        self.publish_ended();
        // A promotion copies every init fork, and must need neither a page server nor a scratch object for that.
        let is_init_fork = self.map.key_of(file.slot).fork == INIT_FORK;
        for block in range.first..range.end {
            let start = u64::from(block) * BLOCK_BYTES;
            let outcome = if written_end < (start + BLOCK_BYTES).min(offset as u64 + count) {
                WriteOutcome::NotWritten
            } else if is_init_fork {
                WriteOutcome::Pinned
            } else {
                match bytes_at {
                    // Only a block that was written completely can be inspected.
                    Some(bytes_at) if whole && !self.is_unlogged(bytes_at, block, start - offset as u64) => {
                        match hold {
                            Some(hold) => WriteOutcome::Held { horizon, hold },
                            None => WriteOutcome::Evictable { horizon },
                        }
                    }
                    _ if whole => WriteOutcome::Unlogged,
                    _ => WriteOutcome::Pinned,
                }
            };
            self.map.finish_write(file, block, outcome, &signals);
        }
        // Zeros that extend a file have no LSN, and will be overwritten soon.
        if bytes_at.is_some_and(|bytes_at| whole && !self.is_unlogged(bytes_at, range.first, 0)) {
            write_behind(server, range);
        }
        self.evict_if_always(server, fd, range);
        result
    }

    /// Before a write: marks the relation as unlogged if this process has created it, and has inserted no WAL since.
    ///
    /// `CREATE DATABASE` copies the main fork of an unlogged relation before it makes the init fork, and pages of indexes keep LSNs
    /// that look real: those of the template's init fork, or GiST's counter. But it extends the file before it copies any page, and
    /// for a logged relation it has logged the file's creation by then (`RelationCreateStorage`, storage.c).
    #[inline]
    fn notice_unlogged_copy(&self, file: FileRef) {
        if CREATED.get() == Some((file, self.backend.own_wal().0)) {
            self.map.mark_unlogged(file);
        }
    }

    /// Whether one of the pages that are about to be written contains data that a running transaction or VACUUM may read again
    /// ([`page::held_for`]). One answer holds for all of them: they belong to one relation, and mostly to one extent.
    ///
    /// Call this before any claim, and from frames that have nothing to drop: it calls functions of the server, which may leave
    /// by `longjmp` with an error, as if the write had failed.
    fn held_for(&self, bytes_at: BytesAt<'_>, range: Range, offset: u64) -> Option<Hold> {
        let transactions = self.backend.running_transactions()?;
        let errno = futex::errno();
        let now = transactions.now();
        let hold = (range.first..range.end).find_map(|block| {
            let at = u64::from(block) * BLOCK_BYTES - offset;
            if self.is_unlogged(bytes_at, block, at) { None } else { page::held_for(bytes_at, at, &now) }
        });
        set_errno(errno);
        hold
    }

    /// Whether the page service does not have this page as it is written. `at` is the offset of the page in the write.
    fn is_unlogged(&self, bytes_at: BytesAt<'_>, block: u32, at: u64) -> bool {
        page::lsn(bytes_at, at) < self.unlogged_below || block == 0 && page::is_sequence(bytes_at, at)
    }

    /// On a standby: tells the agent how far this server has replayed. The agent requests pages as of that position, and may
    /// evict blocks that were written before it. An older position would do, too, for an absent block: its changes were replayed
    /// and written here before it was evicted, and its horizon covers them.
    #[inline]
    pub(crate) fn publish_replayed(&self) {
        if let Some(replayed) = self.backend.replayed() {
            self.map.set_commit_lsn(replayed);
        }
    }

    /// Tells the agent up to which position transactions and VACUUMs have ended, if any page is held for them.
    #[inline]
    fn publish_ended(&self) {
        for hold in Hold::ALL {
            if self.map.has_held(hold)
                && let Some(transactions) = self.backend.running_transactions()
                && let Some(ended) = transactions.ended(hold, self.backend.horizon())
            {
                self.map.set_ended_lsn(hold, ended);
            }
        }
    }

    /// In the startup process: publishes how far it has replayed. Called before it waits or reads WAL, so that processes which
    /// wait for a position, such as a promotion, learn that it is reached.
    #[inline]
    pub fn note_replay(&self) {
        if self.backend.is_startup() {
            let _keep = KeepErrno::new();
            self.publish_replayed();
        }
    }

    /// Whether this process replays WAL during a promotion. If so, sets its delays for conflicting queries to 0. After a signal,
    /// a wait of this process must be checked again (`ResolveRecoveryConflictWithLock`, standby.c, would wait as long as it was
    /// first told to).
    #[inline]
    pub fn hurries(&self, server: &Server) -> bool {
        let hurries = self.backend.is_startup() && server.area.replay_hurries.load(SeqCst) != 0;
        if hurries {
            self.backend.hurry();
        }
        hurries
    }

    /// Truncates the file to `length` bytes through `call`.
    pub fn truncate(&self, server: &Server, file: FileRef, length: off_t, call: impl FnOnce() -> c_int) -> c_int {
        let _deferred = self.backend.defer_signals();
        if let Ok(length) = u64::try_from(length) {
            let blocks = length.div_ceil(BLOCK_BYTES).min(u64::from(FILE_BLOCKS_MAX)) as u32;
            self.map.truncate(file, blocks, &Futexes(server));
        }
        let result = call();
        if result != 0 && self.map.is_current(file) && futex::errno() != libc::EINTR {
            // A failed truncation ends the process: the map already treats the blocks as cut off, so absent ones among them would
            // be read as zeros.
            let error = std::io::Error::last_os_error();
            report::end(format_args!("cannot truncate a relation file: {error}; the process ends"));
        }
        result
    }

    /// As [`Relations::truncate`], for a file that is given by name.
    pub fn truncate_path(&self, server: &Server, key: &FileKey, length: off_t, call: impl FnOnce() -> c_int) -> c_int {
        let _deferred = self.backend.defer_signals();
        match self.map.find_file(key, &Futexes(server)) {
            Some(file) => self.truncate(server, file, length, call),
            None => call(),
        }
    }

    /// Removes the file through `call`.
    pub fn unlink(&self, server: &Server, key: &FileKey, call: impl FnOnce() -> c_int) -> c_int {
        let _deferred = self.backend.defer_signals();
        let mut known = false;
        let result = self.map.remove_file(key, &Futexes(server), |found| {
            known = found;
            call()
        });
        if result != 0 && known && futex::errno() != libc::ENOENT {
            let error = std::io::Error::last_os_error();
            report::end(format_args!("cannot remove a relation file: {error}; the process ends"));
        }
        result
    }

    /// Requests the absent blocks of a range without waiting. Returns whether the whole range is local, so that the kernel's own
    /// read-ahead is of use.
    pub fn prefetch(&self, server: &Server, file: FileRef, offset: off_t, count: off_t) -> bool {
        let Some(range) = u64::try_from(count).ok().and_then(|count| Range::of(file, offset, count)) else {
            return true;
        };
        if skipped_replay::looks_for_buffer() {
            return false;
        }
        if !self.map.is_current(file) || self.map.stamp(file, range.first, range.end).is_some() {
            return true;
        }
        let _keep = KeepErrno::new();
        if self.backend.is_startup() && skipped_replay::ignores_prefetch(server) {
            return false;
        }
        self.publish_replayed();
        // Ignore a full map here: the read that follows reports it.
        let _asked = self.ask(range, Purpose::Prefetch, &Futexes(server));
        false
    }

    /// For the test mode that evicts every block after each access.
    #[inline]
    pub(crate) fn evict_if_always(&self, server: &Server, fd: c_int, range: Range) {
        if self.map.evict_mode() == EVICT_ALWAYS {
            self.evict(server, fd, range);
        }
    }

    #[cold]
    fn evict(&self, server: &Server, fd: c_int, range: Range) {
        let _keep = KeepErrno::new();
        let _deferred = self.backend.defer_signals();
        for block in range.first..range.end {
            let punch = || {
                let offset = (u64::from(block) * BLOCK_BYTES) as off_t;
                let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
                // SAFETY: integer arguments. It fails for descriptors that are open for reading only: the block stays.
                unsafe { libc::fallocate(fd, mode, offset, BLOCK_BYTES as off_t) == 0 }
            };
            if !self.map.evict_block(range.file, block, punch, &Futexes(server))
                && self.map.request_spill(range.file, block)
            {
                ring(self.doorbell);
            }
        }
    }
}

/// Asks the agent to write blocks to the disk, if these continue a load.
fn write_behind(server: &Server, Range { file, first, end }: Range) {
    let mut runs = RUNS.replace(Runs::NONE);
    if let Some(blocks) = runs.note(file.slot, first..end) {
        server.area.write_behind.report(file.slot, &blocks);
        futex::wake_all(&server.area.write_behind.futex);
    }
    RUNS.set(runs);
}

/// Whether a write failed because the disk is full, or the user's quota of it.
pub fn has_no_room(written: &ssize_t) -> bool {
    *written < 0 && matches!(futex::errno(), libc::ENOSPC | libc::EDQUOT)
}

/// Result to return for a write of whole blocks that wrote `written` bytes: only its whole blocks, or an error for a full disk.
/// PostgreSQL goes on where a write ended (`mdwritev`, md.c). If that was within an absent block, the page would be fetched first
/// and overwrite the written half. Callers that copy files by `write` give up after any short one (`copy_file`, copydir.c).
pub(crate) fn in_blocks(written: ssize_t) -> ssize_t {
    match written {
        ..=0 => written,
        1..BLOCK => {
            set_errno(libc::ENOSPC);
            -1
        }
        _ => written - written % BLOCK,
    }
}

/// Number of the processor that this thread runs on, or ran on a moment ago; it spreads counters. No system call (glibc reads it
/// from the area that the kernel keeps for restartable sequences).
fn processor() -> u32 {
    // SAFETY: no arguments.
    unsafe { libc::sched_getcpu() }.unsigned_abs()
}

/// Whether an open file still has a name.
fn has_name(fd: c_int) -> bool {
    let mut status = core::mem::MaybeUninit::<libc::stat>::uninit();
    // SAFETY: room for the result, which is read only after success.
    unsafe { libc::fstat(fd, status.as_mut_ptr()) == 0 && status.assume_init().st_nlink > 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_of_blocks_ends_with_a_whole_block() {
        for (written, expected) in [(-1, -1), (0, 0), (8192, 8192), (12_288, 8192), (24_576, 24_576)] {
            assert_eq!(expected, in_blocks(written), "{written}");
        }
        set_errno(0);
        assert_eq!((-1, libc::ENOSPC), (in_blocks(4096), futex::errno()));
    }
}
