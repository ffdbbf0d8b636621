//! The agent's half of the block map: takes requests for pages, fills blocks, reads the counters. Read next: `eviction.rs`.

use super::{
    BlockMap, Candidate, Counters, Plant, Signals,
    directory::Location,
    files::{FileKey, FileRef, MapFull},
    layout::{
        ASLEEP, CHUNK_BLOCKS, DOZING, EXTENT_BLOCKS, FILE_BLOCKS_MAX, HELD, HIT_LANES, MAP_MAGIC, chunk, narrow, wide,
    },
    read_marks::read_mark,
    ring::Wanted,
    sync::{
        AtomicU32,
        Ordering::{Acquire, Relaxed, Release, SeqCst},
    },
    word::{Kind, PageVersion, Word},
};

/// A block that PostgreSQL wants to read. The agent must choose the position that it asks the page service for *after* it took
/// this request from the ring, and the page must contain every change up to `horizon`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FillRequest {
    pub file: FileRef,
    pub key: FileKey,
    /// Number of the block in this segment file. PostgreSQL's block number is `key.segment` x 131,072 higher.
    pub block: u32,
    /// `not_modified_since`: at or above every change that this compute has made to the block, evicted and committed. Later
    /// writes of other blocks in the extent do not raise it, so that the read does not wait for their WAL.
    pub horizon: u64,
    /// A prefetch: no process waits for the block.
    pub prefetch: bool,
    /// The reader takes the page from memory: end the request by [`BlockMap::give_up`] once the page is there.
    pub is_for_memory: bool,
    /// The block's word while this request stands. Its flags say whether the agent has a copy.
    pub claim: Word,
    /// What the reader will know the page by.
    pub version: PageVersion,
    chunk: u32,
}

impl FillRequest {
    /// The same request for a page with at least the changes up to `horizon`.
    #[must_use]
    pub fn with_horizon(&self, horizon: u64) -> FillRequest {
        FillRequest { horizon: self.horizon.max(horizon), ..*self }
    }
}

impl<'a> BlockMap<'a> {
    /// Initialises a zeroed region; stores the magic number last. `base_horizon` is the position of the base backup.
    pub fn initialise(&self, base_horizon: u64, commit_lsn: u64) {
        self.wide(wide::FILES_MAX).store(self.layout.files_max().into(), Relaxed);
        self.wide(wide::CHUNKS_MAX).store(self.layout.chunks_max().into(), Relaxed);
        self.wide(wide::BASE_HORIZON).store(base_horizon, Relaxed);
        self.wide(wide::COMMIT_LSN).store(commit_lsn, Relaxed);
        self.wide(wide::MAGIC).store(MAP_MAGIC, Release);
    }

    /// Marks the blocks `first..end` of a newly added file as local, although they lie below its `absent_below`. Only for a map
    /// that no PostgreSQL process uses yet.
    ///
    /// # Errors
    /// No free chunk.
    pub fn keep_local(&self, file: FileRef, first: u32, end: u32, signals: &impl Signals) -> Result<(), MapFull> {
        let end = end.min(FILE_BLOCKS_MAX);
        for block in first..end {
            if let Some(chunk) = self.take_chunk(file, block, signals)? {
                let word = self.chunk_block(chunk, block % CHUNK_BLOCKS);
                word.store(Word(word.load(Relaxed)).with(Kind::Pinned).0, Relaxed);
                // Only a gap in the middle of a chunk needs the words.
                if block + 1 == end || (block + 1).is_multiple_of(CHUNK_BLOCKS) {
                    self.reclaim(chunk, signals);
                }
            }
        }
        Ok(())
    }

    /// Marks these blocks of a newly added, unlogged file as spilled: the agent has their copies from an earlier server. Only for a
    /// map that no PostgreSQL process uses yet.
    ///
    /// # Errors
    /// No free chunk.
    pub fn add_spilled(&self, file: FileRef, first: u32, end: u32, signals: &impl Signals) -> Result<(), MapFull> {
        for block in first..end.min(FILE_BLOCKS_MAX) {
            if let Some(chunk) = self.take_chunk(file, block, signals)? {
                let word = self.chunk_block(chunk, block % CHUNK_BLOCKS);
                word.store(Word(word.load(Relaxed)).with(Kind::Absent).spilled().unlogged().0, Relaxed);
            }
        }
        Ok(())
    }

    /// Publishes that WAL below `commit_lsn` is durable on a quorum (on a replica: replayed). The position only rises.
    pub fn set_commit_lsn(&self, commit_lsn: u64) {
        self.wide(wide::COMMIT_LSN).fetch_max(commit_lsn, SeqCst);
    }

    /// Sets whether the agent or the library evicts: [`super::EVICT_BY_AGENT`] or [`super::EVICT_ALWAYS`].
    pub fn set_evict_mode(&self, mode: u32) {
        self.narrow(narrow::EVICT_MODE).store(mode, Relaxed);
    }

    /// Takes the next request from the ring; only one thread may call it. Skips requests whose block was truncated or written
    /// since.
    pub fn poll_request(&self, signals: &impl Signals) -> Option<FillRequest> {
        self.poll_request_or_spill(signals, drop)
    }

    /// As [`BlockMap::poll_request`], and passes the blocks of [`BlockMap::request_spill`] to `spill`.
    pub fn poll_request_or_spill(
        &self,
        signals: &impl Signals,
        mut spill: impl FnMut(Candidate),
    ) -> Option<FillRequest> {
        while let Some(entry) = self.pop(signals) {
            if entry.wanted == Wanted::Spill {
                spill(Candidate::of_block(entry.chunk, entry.block % CHUNK_BLOCKS));
                continue;
            }
            let file = FileRef { slot: entry.slot, incarnation: entry.incarnation };
            let key = self.key_of(entry.slot);
            let index = entry.block % CHUNK_BLOCKS;
            let horizon = self.horizon_to_ask_for(entry.chunk, index);
            let version = PageVersion { word: entry.claim.version(), reclaims: self.reclaims(entry.slot) };
            // Check last that the block is still claimed for this request: while it is, its chunk belongs to this file, so the
            // values read above are right.
            if self.chunk_block(entry.chunk, index).load(SeqCst) == entry.claim.0 {
                return Some(FillRequest {
                    file,
                    key,
                    block: entry.block,
                    horizon,
                    prefetch: entry.wanted == Wanted::Prefetch,
                    is_for_memory: entry.wanted == Wanted::ReadFromMemory,
                    claim: entry.claim,
                    version,
                    chunk: entry.chunk,
                });
            }
        }
        None
    }

    /// The position up to which the page of an absent block must contain all changes. Writes of other blocks may have raised the
    /// extent's horizon to WAL that is not committed yet. A reader must not wait for that WAL: its own transaction may have to
    /// continue first. An evicted block was committed, so it has no change above `commit_lsn`.
    fn horizon_to_ask_for(&self, chunk: u32, index: u32) -> u64 {
        let horizon = self.horizon(chunk, index / EXTENT_BLOCKS).load(SeqCst) & !HELD;
        horizon.min(self.commit_lsn().max(self.base_horizon()))
    }

    /// Announces that the agent is about to sleep until the doorbell rings. False: the ring holds a request, so the agent must
    /// not sleep.
    pub fn prepare_sleep(&self) -> bool {
        self.prepare(ASLEEP)
    }

    /// Announces that the agent sleeps for a short time only and then looks at the ring by itself. A process that merely
    /// announces blocks does not wake it, so that the agent takes many announcements at once.
    pub fn prepare_doze(&self) -> bool {
        self.prepare(DOZING)
    }

    fn prepare(&self, state: u32) -> bool {
        self.narrow(narrow::AGENT_SLEEPS).store(state, SeqCst);
        if self.ring_has_request() {
            self.narrow(narrow::AGENT_SLEEPS).store(0, SeqCst);
            return false;
        }
        true
    }

    /// Claims the block that lies `ahead` blocks behind the requested one in the same chunk, so that one answer of the page
    /// service brings many blocks (PostgreSQL 17 announces no sequential scans). `None`: that block is not absent, or lies in
    /// another chunk.
    ///
    /// `request` must not have been passed to [`BlockMap::begin_fill_write`] yet.
    pub fn read_ahead(&self, request: &FillRequest, ahead: u32, signals: &impl Signals) -> Option<FillRequest> {
        let block = request.block.checked_add(ahead)?;
        if block / CHUNK_BLOCKS != request.block / CHUNK_BLOCKS {
            return None;
        }
        let word = self.chunk_block(request.chunk, block % CHUNK_BLOCKS);
        let old = Word(word.load(Acquire));
        if old.kind() != Kind::Absent {
            return None;
        }
        let claimed = old.next(Kind::Filling);
        if word.compare_exchange(old.0, claimed.0, SeqCst, Relaxed).is_err() {
            return None;
        }
        let ahead = FillRequest {
            block,
            horizon: self.horizon_to_ask_for(request.chunk, block % CHUNK_BLOCKS),
            prefetch: true,
            is_for_memory: false,
            claim: claimed,
            version: PageVersion { word: claimed.version(), ..request.version },
            ..*request
        };
        // Check the claim of `request` after claiming this block: while it stands, the chunk still belongs to the file.
        if self.is_wanted(request) {
            self.count(wide::PREFETCHES, 1);
            return Some(ahead);
        }
        self.unclaim(word, claimed, signals);
        None
    }

    /// Gives up a prefetch whose page was not asked for yet. A process that wants the block requests it again.
    pub fn drop_prefetch(&self, request: &FillRequest, signals: &impl Signals) {
        if self.give_up(request, signals) {
            self.count(wide::PREFETCHES_DROPPED, 1);
        }
    }

    /// Ends a request without an answer: a process that waits for the block requests it again. False: it had ended already.
    pub fn give_up(&self, request: &FillRequest, signals: &impl Signals) -> bool {
        self.unclaim(self.requested(request), request.claim, signals)
    }

    /// Whether a request still stands: its block was neither written nor cut off since.
    pub fn is_wanted(&self, request: &FillRequest) -> bool {
        self.requested(request).load(SeqCst) == request.claim.0
    }

    /// Whether a block in the extent of `block` was read since the eviction clock or [`BlockMap::forget_reads`] last passed it: a
    /// hint of how far a reader has come. False if the map has no chunk for the block.
    pub fn was_read(&self, file: FileRef, block: u32) -> bool {
        let Some(chunk) = self.chunk_of(file, block) else { return false };
        self.chunk_word(chunk, chunk::REFERENCED).load(Relaxed) & read_mark(block) != 0
    }

    /// Clears the read marks of the extents of `first..end`, so that [`BlockMap::was_read`] tells when a reader arrives there. To
    /// the eviction clock these extents look as if it had just passed them.
    pub fn forget_reads(&self, file: FileRef, first: u32, end: u32) {
        let mut block = first;
        while block < end {
            if let Some(chunk) = self.chunk_of(file, block) {
                self.take_marks(chunk, read_mark(block));
            }
            block += EXTENT_BLOCKS - block % EXTENT_BLOCKS;
        }
    }

    fn requested(&self, request: &FillRequest) -> &'a AtomicU32 {
        self.chunk_block(request.chunk, request.block % CHUNK_BLOCKS)
    }

    /// Claims the block for writing the page that has arrived. False: the page is no longer wanted, drop it.
    ///
    /// True: `request.key` names the right file on disk, and keeps naming it until [`BlockMap::finish_fill`] or
    /// [`BlockMap::fail_fill`]. The caller must call one of them, and may wait for nothing but the local disk before.
    #[must_use]
    pub fn begin_fill_write(&self, request: &FillRequest) -> bool {
        let expected = request.claim;
        let word = self.requested(request);
        if self.planted(Plant::FillWithoutSwap) {
            word.store(expected.with(Kind::Overwriting).0, SeqCst);
            return true;
        }
        word.compare_exchange(expected.0, expected.with(Kind::Overwriting).0, SeqCst, Relaxed).is_ok()
    }

    /// Marks the block as filled after its page was written, and wakes the processes that wait for it.
    pub fn finish_fill(&self, request: &FillRequest, signals: &impl Signals) {
        let word = self.requested(request);
        self.count(wide::FILLS, 1);
        self.count(wide::PRESENT, (!request.claim.is_stale()).into());
        word.store(request.claim.with(Kind::Present).with_stale(false).0, SeqCst);
        self.wake_block(word, signals);
    }

    /// Marks a fill as failed, because the page does not arrive or could not be written. Processes that wait for it get an I/O
    /// error, later readers request the block again. The agent has logged the reason.
    pub fn fail_fill(&self, request: &FillRequest, signals: &impl Signals) {
        let word = self.requested(request);
        let failed = request.claim.with(Kind::Failed);
        let from = |kind: Kind| word.compare_exchange(failed.with(kind).0, failed.0, SeqCst, Relaxed).is_ok();
        if from(Kind::Filling) || from(Kind::Overwriting) {
            self.count(wide::FAILURES, 1);
            self.wake_block(word, signals);
        }
    }

    /// `not_modified_since` of a block: at or above every change of it that this compute has written.
    pub fn horizon_of(&self, file: FileRef, block: u32) -> u64 {
        let look = || match self.chunk_of(file, block) {
            Some(chunk) => self.horizon(chunk, block % CHUNK_BLOCKS / EXTENT_BLOCKS).load(SeqCst) & !HELD,
            None => self.file_horizon(file.slot).load(SeqCst),
        };
        self.between_reclaims(file, look).0
    }

    /// The word of a block at this moment. `block` is below [`FILE_BLOCKS_MAX`].
    pub fn word_of(&self, file: FileRef, block: u32) -> Word {
        self.word_and_version_of(file, block).0
    }

    /// As [`BlockMap::word_of`], with the version that a page in transit must have.
    pub fn word_and_version_of(&self, file: FileRef, block: u32) -> (Word, PageVersion) {
        let (word, reclaims) = self.between_reclaims(file, || match self.locate(file, block) {
            Location::Chunk(chunk) => Word(self.chunk_block(chunk, block % CHUNK_BLOCKS).load(SeqCst)),
            Location::Absent => Word::of(Kind::Absent, 0),
            Location::Local => Word::of(Kind::Pinned, 0),
        });
        (word, PageVersion { word: word.version(), reclaims })
    }

    /// The state of a block at this moment.
    pub fn kind_of(&self, file: FileRef, block: u32) -> Kind {
        self.word_of(file, block).kind()
    }

    /// Number of blocks in the cache.
    pub fn present_blocks(&self) -> u64 {
        self.wide(wide::PRESENT).load(Relaxed)
    }

    pub fn counters(&self) -> Counters {
        let get = |index: usize| self.wide(index).load(Relaxed);
        Counters {
            hits: (0..HIT_LANES).map(|lane| get(wide::HITS + 8 * lane)).sum(),
            fills: get(wide::FILLS),
            evictions: get(wide::EVICTIONS),
            waits: get(wide::WAITS),
            prefetches: get(wide::PREFETCHES),
            prefetches_dropped: get(wide::PREFETCHES_DROPPED),
            failures: get(wide::FAILURES),
            present: get(wide::PRESENT),
            chunks: self.chunks_in_use().into(),
            reclaims: get(wide::RECLAIMS),
        }
    }
}
