//! The library's half of the block map: how a read, a write and a truncation of a relation file change the words of its blocks.
//!
//! A range of blocks is half-open: `first..end`. PostgreSQL's packaged builds have no blocks at or beyond [`FILE_BLOCKS_MAX`];
//! the map ignores them.

use super::{
    BlockMap, Hold, Plant, Reach, Signals,
    directory::Location,
    files::{FileRef, MapFull},
    layout::{
        ASLEEP, CHUNK_BLOCKS, DOZING, EXTENT_BLOCKS, FILE_BLOCKS_MAX, HIT_LANES, RING_ENTRIES, chunk, narrow, wide,
    },
    read_marks::read_mark,
    ring::{RingEntry, Wanted},
    sync::{
        AtomicU32,
        Ordering::{Acquire, Relaxed, SeqCst},
    },
    word::{Kind, Word},
};

/// Why a process requests blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A process waits for the blocks.
    Read,
    /// A process waits for one block, and takes its page from memory ([`crate::transit`]).
    ReadFromMemory,
    /// A process may read the blocks later. A prefetch leaves a quarter of the ring to reads, and never waits: blocks that it
    /// cannot request at once are skipped.
    Prefetch,
}

/// Result of [`BlockMap::request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requested {
    /// The agent sleeps: the caller must ring its doorbell, or the request stays unanswered.
    pub ring: bool,
    /// Set if the ring was too full to request every absent block. The number is the argument of [`BlockMap::wait_for_ring`].
    pub ring_full: Option<u32>,
}

/// The state of a range of local blocks before a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The file's count of reclaims.
    reclaims: u32,
    /// The sum of the blocks' versions, each of which only rises between two reclaims.
    versions: u64,
}

/// Why a block cannot be read yet.
#[derive(Clone, Copy)]
pub enum Blocked<'a> {
    /// Another process works on the block: wait until this word changes from the given value.
    Word(&'a AtomicU32, u32),
    /// The block is absent and not requested yet.
    Unclaimed,
    /// The last fill failed.
    Failed(&'a AtomicU32, u32),
}

/// Result of [`BlockMap::claim_write`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteClaim {
    /// The caller may write every block of the range until it calls [`BlockMap::finish_write`].
    Claimed,
    /// The file was removed: the descriptor leads to an unlinked file, which the map does not track.
    Gone,
    /// The write covers a block only in part, and the rest of that block is absent: read it first.
    NeedsBlocks,
}

/// Result of the write of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The whole block was written. It may be evicted once `horizon` is committed.
    Evictable {
        /// WAL position at or above every change in the block.
        horizon: u64,
    },
    /// As `Evictable`, but the block contains data that is in no WAL: the transactions or VACUUMs that ran at `horizon` must end
    /// first, too.
    Held {
        /// WAL position at or above every change in the block.
        horizon: u64,
        /// Whether transactions or VACUUMs need the data.
        hold: Hold,
    },
    /// The whole block was written, with bytes that are in no WAL.
    Unlogged,
    /// The block must stay: only a part of it was written, as the caller wanted, or it belongs to an init fork.
    Pinned,
    /// The write failed, or wrote only a part of the block.
    NotWritten,
}

impl<'a> BlockMap<'a> {
    /// The word of a block, if its chunk has been taken.
    fn word(&self, file: FileRef, block: u32) -> Option<&'a AtomicU32> {
        self.chunk_of(file, block).map(|chunk| self.chunk_block(chunk, block % CHUNK_BLOCKS))
    }

    fn clamp(first: u32, end: u32) -> core::ops::Range<u32> {
        first..end.min(FILE_BLOCKS_MAX)
    }

    /// Stamp of a range whose blocks are all local. Take it before a read and pass it to [`BlockMap::is_unchanged`] after the
    /// read.
    #[inline]
    pub fn stamp(&self, file: FileRef, first: u32, end: u32) -> Option<Stamp> {
        let mut stamp = Stamp { reclaims: self.reclaims(file.slot), versions: 0 };
        for block in Self::clamp(first, end) {
            match self.locate(file, block) {
                Location::Chunk(chunk) => {
                    let word = Word(self.chunk_block(chunk, block % CHUNK_BLOCKS).load(Acquire));
                    if !word.kind().is_readable() {
                        return None;
                    }
                    stamp.versions += u64::from(word.version());
                }
                Location::Absent => return None,
                Location::Local => {}
            }
        }
        Some(stamp)
    }

    /// Whether the bytes read since `stamp` are those of the blocks: no version has changed. A concurrent write by PostgreSQL
    /// does not change the version of a local block: the read may see it or not, as on a plain file.
    #[inline]
    pub fn is_unchanged(&self, file: FileRef, first: u32, end: u32, stamp: Stamp) -> bool {
        // An acquiring load orders only later accesses. Without this fence arm64 could load the versions before the file's bytes,
        // and so miss an eviction. On x86-64 the fence is no instruction.
        core::sync::atomic::fence(Acquire);
        let mut sum = 0u64;
        for block in Self::clamp(first, end) {
            if let Some(word) = self.word(file, block) {
                sum += u64::from(Word(word.load(Acquire)).version());
            }
        }
        sum == stamp.versions && self.reclaims(file.slot) == stamp.reclaims
    }

    /// Counts `blocks` as read without waiting, and marks their extents as read for the eviction clock. `lane`, the number of the
    /// processor, spreads the counters.
    #[inline]
    pub fn note_hits(&self, file: FileRef, first: u32, end: u32, lane: u32) {
        self.wide(wide::HITS + (lane as usize % HIT_LANES) * 8).fetch_add(u64::from(end - first), Relaxed);
        self.mark_read(file, first, end);
    }

    /// Marks the extents of `first..end` as read for the eviction clock.
    #[inline]
    pub fn mark_read(&self, file: FileRef, first: u32, end: u32) {
        let mut block = first;
        while block < end.min(FILE_BLOCKS_MAX) {
            if let Some(chunk) = self.chunk_of(file, block) {
                let (word, bits) = (self.chunk_word(chunk, chunk::REFERENCED), read_mark(block) | chunk::WAS_READ);
                // The bits are mostly set already: a load shares the cache line, a store would take it from other processors.
                if word.load(Relaxed) & bits != bits {
                    word.fetch_or(bits, Relaxed);
                }
            }
            block += EXTENT_BLOCKS - block % EXTENT_BLOCKS;
        }
    }

    /// Counts a read or write that had to wait for a block.
    pub fn note_wait(&self) {
        self.count(wide::WAITS, 1);
    }

    /// Claims the absent blocks of the range and requests them from the agent. Returns at once.
    ///
    /// # Errors
    /// No free chunk for an absent block.
    pub fn request(
        &self,
        file: FileRef,
        first: u32,
        end: u32,
        purpose: Purpose,
        signals: &impl Signals,
    ) -> Result<Requested, MapFull> {
        let mut pushed = 0;
        let mut full = None;
        let reserve = if purpose == Purpose::Prefetch { RING_ENTRIES / 4 } else { 0 };
        let _kept = self.keep_chunks(file, signals);
        for block in Self::clamp(first, end) {
            if self.locate(file, block) == Location::Local {
                continue;
            }
            let chunk = match purpose {
                Purpose::Read | Purpose::ReadFromMemory => self.take_chunk(file, block, signals)?,
                Purpose::Prefetch => self.try_take_chunk(file, block, signals)?,
            };
            let Some(chunk) = chunk else { break };
            let word = self.chunk_block(chunk, block % CHUNK_BLOCKS);
            let old = Word(word.load(Acquire));
            if !old.kind().is_claimable() {
                continue;
            }
            let keeps = self.planted(Plant::ClaimKeepsVersion);
            let claimed = if keeps { old.with(Kind::Filling) } else { old.next(Kind::Filling) };
            if self.planted(Plant::ClaimWithoutSwap) {
                word.store(claimed.0, SeqCst);
            } else if word.compare_exchange(old.0, claimed.0, SeqCst, Relaxed).is_err() {
                continue;
            }
            // Check the file after the claim: its slot and chunk may belong to another file by now. The page would go to the
            // removed file, and a hole of the new file would count as filled.
            if !self.is_current(file) && !self.planted(Plant::OwnerUnchecked) {
                self.unclaim(word, claimed, signals);
                break;
            }
            let request = RingEntry {
                slot: file.slot,
                incarnation: file.incarnation,
                chunk,
                block,
                claim: claimed,
                wanted: match purpose {
                    Purpose::Read => Wanted::Read,
                    Purpose::ReadFromMemory => Wanted::ReadFromMemory,
                    Purpose::Prefetch => Wanted::Prefetch,
                },
            };
            if let Err(head) = self.push(request, reserve) {
                self.unclaim(word, claimed, signals);
                full = Some(head);
                if purpose == Purpose::Prefetch {
                    self.count(wide::PREFETCHES_DROPPED, 1);
                }
                break;
            }
            pushed += 1;
        }
        if purpose == Purpose::Prefetch && pushed > 0 {
            self.count(wide::PREFETCHES, pushed);
        }
        // Also wake the agent for a full ring: it may have gone to sleep after the ring was found full.
        Ok(Requested { ring: (pushed > 0 || full.is_some()) && self.end_sleep(), ring_full: full })
    }

    /// Whether the agent sleeps. If so, the caller must ring its doorbell.
    fn end_sleep(&self) -> bool {
        let sleeps = self.narrow(narrow::AGENT_SLEEPS);
        sleeps.load(SeqCst) == ASLEEP && sleeps.swap(0, SeqCst) != 0
    }

    /// Called by a process that is about to wait for a block: ends the doze of the agent if the ring has requests. True: ring the
    /// agent's doorbell.
    pub fn end_doze(&self) -> bool {
        let [tail, head] = [narrow::RING_TAIL, narrow::RING_HEAD].map(|index| self.narrow(index).load(SeqCst));
        let sleeps = self.narrow(narrow::AGENT_SLEEPS);
        // The agent may have changed from dozing to sleeping since.
        tail != head && sleeps.load(SeqCst) == DOZING && sleeps.swap(0, SeqCst) != 0
    }

    /// Gives back a claim whose page was not requested, so the version may stay. False: the claim had already ended.
    pub(super) fn unclaim(&self, word: &AtomicU32, claimed: Word, signals: &impl Signals) -> bool {
        let given_back = word.compare_exchange(claimed.0, claimed.with(Kind::Absent).0, SeqCst, Relaxed).is_ok();
        if given_back {
            self.wake_block(word, signals);
        }
        given_back
    }

    /// The first block of the range that cannot be read yet, and why; `None` if all are local.
    pub fn blocked(&self, file: FileRef, first: u32, end: u32) -> Option<(u32, Blocked<'a>)> {
        self.between_reclaims(file, || self.first_blocked(file, first, end)).0
    }

    fn first_blocked(&self, file: FileRef, first: u32, end: u32) -> Option<(u32, Blocked<'a>)> {
        for block in Self::clamp(first, end) {
            let word = match self.locate(file, block) {
                Location::Chunk(chunk) => self.chunk_block(chunk, block % CHUNK_BLOCKS),
                Location::Absent => return Some((block, Blocked::Unclaimed)),
                Location::Local => continue,
            };
            let seen = word.load(SeqCst);
            return Some(match Word(seen).kind() {
                Kind::Pinned | Kind::Present => continue,
                Kind::Failed => (block, Blocked::Failed(word, seen)),
                Kind::Absent => (block, Blocked::Unclaimed),
                Kind::Filling | Kind::Writing | Kind::Overwriting | Kind::Evicting => {
                    (block, Blocked::Word(word, seen))
                }
            });
        }
        None
    }

    /// If a write of the range has to wait because it would add blocks to a full cache: the word that changes when the agent has
    /// made room, and its value, for [`BlockMap::wait_for`].
    #[inline]
    pub fn lacks_room(&self, file: FileRef, first: u32, end: u32) -> Option<(&'a AtomicU32, u32)> {
        let room = self.narrow(narrow::ROOM);
        let seen = room.load(SeqCst);
        let adds = || Self::clamp(first, end).any(|block| self.kind_of(file, block) != Kind::Present);
        (self.is_full() && adds()).then_some((room, seen))
    }

    /// Claims the blocks of the range for a write, in ascending order. Waits for local work only. `whole`: the write covers every
    /// block of the range from its first byte to its last.
    ///
    /// # Errors
    /// No free chunk for an absent block. A local block needs no chunk: if none is free, it is written untracked and stays
    /// pinned.
    pub fn claim_write(
        &self,
        file: FileRef,
        first: u32,
        end: u32,
        whole: bool,
        signals: &impl Signals,
    ) -> Result<WriteClaim, MapFull> {
        let range = Self::clamp(first, end);
        let _kept = self.keep_chunks(file, signals);
        // Allocate all chunks before claiming the first block: allocating needs the map's lock, whose holder may be waiting for
        // this process's claims.
        let mut block = range.start;
        while block < range.end {
            let mut in_chunk = block..range.end.min(block + CHUNK_BLOCKS - block % CHUNK_BLOCKS);
            match self.take_chunk(file, block, signals) {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(WriteClaim::Gone),
                Err(full) if in_chunk.any(|block| self.locate(file, block) == Location::Absent) => return Err(full),
                Err(_) => {}
            }
            block = in_chunk.end;
        }
        for block in range.clone() {
            let Some(word) = self.word(file, block) else { continue };
            loop {
                let old = Word(word.load(Acquire));
                let claimed = match old.kind() {
                    Kind::Pinned | Kind::Present => old.with(Kind::Writing),
                    Kind::Absent | Kind::Filling | Kind::Failed if !whole => {
                        self.release_write(file, range.start, block, signals);
                        return Ok(WriteClaim::NeedsBlocks);
                    }
                    Kind::Absent | Kind::Failed => old.next(Kind::Overwriting),
                    // The fill in progress still has the old version, so its page is dropped.
                    Kind::Filling if self.planted(Plant::WriteKeepsVersion) => old.with(Kind::Overwriting),
                    Kind::Filling => old.next(Kind::Overwriting),
                    Kind::Overwriting if self.planted(Plant::WriteIgnoresFill) => old.next(Kind::Overwriting),
                    Kind::Writing | Kind::Overwriting | Kind::Evicting => {
                        self.wait_for(word, old.0, signals);
                        continue;
                    }
                };
                if word.compare_exchange(old.0, claimed.0, SeqCst, Relaxed).is_ok() {
                    if old.kind() == Kind::Present {
                        self.wide(wide::PRESENT).fetch_sub(1, Relaxed);
                    }
                    break;
                }
            }
        }
        // A process that removes the file first raises the incarnation and then waits for our claims. So either we see the
        // removal here, or it comes after our write.
        if self.is_current(file) {
            return Ok(WriteClaim::Claimed);
        }
        self.release_write(file, range.start, range.end, signals);
        Ok(WriteClaim::Gone)
    }

    fn release_write(&self, file: FileRef, first: u32, end: u32, signals: &impl Signals) {
        for block in first..end {
            self.finish_write(file, block, WriteOutcome::NotWritten, signals);
        }
    }

    /// Ends the claim on one block after its write.
    pub fn finish_write(&self, file: FileRef, block: u32, outcome: WriteOutcome, signals: &impl Signals) {
        if block >= FILE_BLOCKS_MAX {
            return;
        }
        let Some(chunk) = self.chunk_of(file, block) else { return };
        let index = block % CHUNK_BLOCKS;
        let word = self.chunk_block(chunk, index);
        let old = Word(word.load(Relaxed));
        if !matches!(old.kind(), Kind::Writing | Kind::Overwriting) {
            // The block was written without a claim, since its chunk was taken only afterwards.
            return;
        }
        let written = if self.planted(Plant::WriteKeepsCopy) { old } else { old.without_flags() };
        let new = match outcome {
            WriteOutcome::Evictable { horizon } | WriteOutcome::Held { horizon, .. } => {
                // Raise the horizon before the state changes: an evictor that sees the block as present must see the new horizon,
                // too.
                let hold = if let WriteOutcome::Held { hold, .. } = outcome { Some(hold) } else { None };
                let raise = || self.raise_horizon(self.horizon(chunk, index / EXTENT_BLOCKS), horizon, hold);
                if self.planted(Plant::HorizonLate) {
                    word.store(old.with(Kind::Present).0, SeqCst);
                    raise();
                    return;
                }
                raise();
                written.with(Kind::Present)
            }
            WriteOutcome::Unlogged => written.with(Kind::Present).unlogged(),
            WriteOutcome::Pinned => written.with(Kind::Pinned),
            WriteOutcome::NotWritten if old.kind() == Kind::Overwriting => old.next(Kind::Absent),
            // After a failed write, pin the block: a part of it may be written, with an unknown horizon.
            WriteOutcome::NotWritten => written.with(Kind::Pinned),
        };
        let new = new.with_stale(new.is_stale() && new.kind() == Kind::Absent);
        match (old.is_stale(), new.takes_room()) {
            (false, true) => _ = self.wide(wide::PRESENT).fetch_add(1, Relaxed),
            (true, false) => _ = self.wide(wide::PRESENT).fetch_sub(1, Relaxed),
            _ => {}
        }
        word.store(new.0, SeqCst);
        self.wake_block(word, signals);
    }

    /// In place of a write: makes the block absent. The page service must have all its changes, which end at `lsn`. False if the
    /// block has to be written: its relation is unlogged, another process works on it, or the map has no room for it.
    pub fn drop_write(&self, file: FileRef, block: u32, lsn: u64, signals: &impl Signals) -> bool {
        let _kept = self.keep_chunks(file, signals);
        let Ok(Some(chunk)) = self.take_chunk(file, block, signals) else { return false };
        let index = block % CHUNK_BLOCKS;
        let word = self.chunk_block(chunk, index);
        let old = Word(word.load(Acquire));
        let claimed = old.next(Kind::Overwriting);
        if old.kind().is_local_work() || word.compare_exchange(old.0, claimed.0, SeqCst, Relaxed).is_err() {
            return false;
        }
        // As in `claim_write`, the file is checked after the claim.
        let is_dropped = self.is_current(file) && !self.is_of_unlogged_relation(file.slot);
        let new = if is_dropped {
            self.raise_horizon(self.horizon(chunk, index / EXTENT_BLOCKS), lsn, None);
            claimed.without_flags().with(Kind::Absent).with_stale(old.is_stale() || old.kind() == Kind::Present)
        } else {
            // The claim has ended a fill.
            claimed.with(if old.kind() == Kind::Filling { Kind::Absent } else { old.kind() })
        };
        word.store(new.0, SeqCst);
        self.wake_block(word, signals);
        is_dropped
    }

    /// In place of a read of the disk: makes a present block absent and stale, if the page service has it.
    pub fn divert_read(&self, file: FileRef, block: u32, signals: &impl Signals) {
        let _kept = self.keep_chunks(file, signals);
        let Some(chunk) = self.chunk_of(file, block) else { return };
        let index = block % CHUNK_BLOCKS;
        if self.claim_evict(chunk, index, Some(file), Reach::Served, signals).is_none() {
            return;
        }
        let word = self.chunk_block(chunk, index);
        let claimed = Word(word.load(Relaxed));
        // A spilled block would come from object storage, which is slower than any disk.
        let new = if claimed.is_spilled() && !claimed.is_stale() {
            claimed.with(Kind::Present)
        } else {
            claimed.with(Kind::Absent).with_stale(true)
        };
        word.store(new.0, SeqCst);
        self.wake_block(word, signals);
    }

    /// Prepares for cutting the file off at `blocks`; call it before the real truncation. The blocks beyond become pinned under
    /// new versions: they are neither filled nor evicted, even if the file grows again. Waits for local work only.
    pub fn truncate(&self, file: FileRef, blocks: u32, signals: &impl Signals) {
        // Keep the chunks throughout: one that was reclaimed after the cut would bring its absent blocks back into the directory.
        let _kept = self.keep_chunks(file, signals);
        if !self.cut_directory(file, blocks, signals) {
            return;
        }
        let (mut block, end) = (blocks, self.touched_ordinals(file, 0).end * CHUNK_BLOCKS);
        while block < end {
            match self.word(file, block) {
                Some(word) => {
                    self.settle(word, signals);
                    block += 1;
                }
                None => block += CHUNK_BLOCKS - block % CHUNK_BLOCKS,
            }
        }
    }

    /// For the test mode [`super::EVICT_ALWAYS`]: evicts one block if it is clean. `punch` frees its bytes and returns whether
    /// that succeeded.
    pub fn evict_block(&self, file: FileRef, block: u32, punch: impl FnOnce() -> bool, signals: &impl Signals) -> bool {
        if block >= FILE_BLOCKS_MAX {
            return false;
        }
        let _kept = self.keep_chunks(file, signals);
        let Some(chunk) = self.chunk_of(file, block) else { return false };
        let index = block % CHUNK_BLOCKS;
        if self.claim_evict(chunk, index, Some(file), Reach::Served, signals).is_none() {
            return false;
        }
        let punched = punch();
        self.release_evict(chunk, index, |word| word.with(if punched { Kind::Absent } else { Kind::Present }), signals);
        punched
    }

    /// For the same mode: asks the agent to spill a block if it is held or unlogged. True: ring the agent's doorbell. If the ring
    /// is nearly full, the block stays until its next access.
    pub fn request_spill(&self, file: FileRef, block: u32) -> bool {
        let Some(chunk) = self.chunk_of(file, block) else { return false };
        let claim = self.word_of(file, block);
        let FileRef { slot, incarnation } = file;
        let request = RingEntry { slot, incarnation, chunk, block, claim, wanted: Wanted::Spill };
        claim.kind() == Kind::Present
            && self.lack(chunk, block % CHUNK_BLOCKS, claim).outlasts_commit()
            && self.push(request, RING_ENTRIES / 4).is_ok()
            && self.end_sleep()
    }
}
