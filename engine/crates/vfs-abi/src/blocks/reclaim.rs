//! Takes a chunk from a file that has no cached block in it, so that the map's memory follows the cache and not the database.
//!
//! The directory then has all that the words said: a range of absent blocks, with pinned ones around it. The file's horizon stands
//! for those of the chunk. The agent decides when (`compute-cache/src/cache/map_room.rs`).
//!
//! Another file may get the chunk at once, so each user of a chunk's number follows one of three rules:
//!
//! 1. A process that *claims* a word holds a [`ChunksKept`] from its look at the directory until the claim. From then on the claim
//!    keeps the chunk, since a chunk with a claimed word is not reclaimed.
//! 2. A process that only *looks* reads the file's count of reclaims before and after, and looks again if it has changed. Versions
//!    can be compared only under the same count: the next chunk of these blocks has other versions.
//! 3. The agent keeps numbers in requests and candidates. A request has its claimed word, which never recurs in a chunk because
//!    versions continue from owner to owner. An eviction reads the owner after its claim.

use core::ops::Range;

use super::{
    BlockMap, Candidate, Plant, Signals,
    directory::Entry,
    files::FileRef,
    layout::{CHUNK_BLOCKS, CHUNK_EXTENTS, HELD, narrow, slot, wide},
    sync::{
        AtomicU32,
        Ordering::{Acquire, Relaxed, Release, SeqCst},
    },
    word::{Kind, Word},
};

/// Flag in a file's count of [`ChunksKept`]: a chunk of the file is being reclaimed.
const RECLAIMING: u32 = 1 << 31;

/// While this exists, no chunk of a file is reclaimed.
pub(super) struct ChunksKept<'a>(&'a AtomicU32);

impl Drop for ChunksKept<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

/// What a chunk would leave to the directory once its cached blocks are evicted.
struct Survey {
    absent: Range<u32>,
    cached_blocks: u32,
    horizon: u64,
}

impl<'a> BlockMap<'a> {
    /// Sets the number of chunks in use at which writes of further blocks wait; 0 for no limit.
    pub fn set_chunk_limit(&self, chunks: u32) {
        self.narrow(narrow::CHUNK_LIMIT).store(chunks, Relaxed);
    }

    /// Whether the map has reached that limit.
    #[inline]
    pub fn lacks_chunks(&self) -> bool {
        (1..=self.chunks_in_use()).contains(&self.narrow(narrow::CHUNK_LIMIT).load(Relaxed))
    }

    pub fn chunks_in_use(&self) -> u32 {
        self.narrow(narrow::CHUNKS_USED).load(Relaxed)
    }

    /// How many blocks have to be evicted before a chunk in use can be reclaimed. Only a hint.
    ///
    /// `None` if evictions would not help now: a block is claimed, the page service lacks one, or pinned blocks lie between others.
    pub fn blocks_before_reclaim(&self, chunk: u32) -> Option<u32> {
        self.survey(chunk, self.owner_of(chunk)?.file).map(|survey| survey.cached_blocks)
    }

    /// All blocks of a chunk that need no copy, for [`BlockMap::begin_evict`].
    pub fn candidate_of_chunk(&self, chunk: u32) -> Candidate {
        Candidate::of_chunk(chunk)
    }

    /// Frees a chunk that has no cached block. Never waits: false also if another process holds the lock, or is about to claim a
    /// block of the file.
    pub fn reclaim(&self, chunk: u32, signals: &impl Signals) -> bool {
        let Some(locked) = self.try_lock(signals) else { return false };
        let Some(owner) = self.owner_of(chunk) else { return false };
        let keepers = self.slot_word(owner.file.slot, slot::KEEPERS);
        if keepers.compare_exchange(0, RECLAIMING, SeqCst, Relaxed).is_err() {
            return false;
        }
        // From here on no absent or pinned word changes, so a survey that finds only such words stays true.
        let survey = self.survey(chunk, owner.file).filter(|survey| survey.cached_blocks == 0);
        if let Some(Survey { absent, horizon, .. }) = &survey {
            if !self.planted(Plant::ReclaimForgetsHorizon) {
                self.file_horizon(owner.file.slot).fetch_max(*horizon, SeqCst);
            }
            // The first count ends the stamps of blocks that were present. The second ends all looks through the old entry, before
            // the chunk can get another owner.
            let reclaims = self.slot_word(owner.file.slot, slot::RECLAIMS);
            reclaims.fetch_add((!self.planted(Plant::ReclaimCountsOnlyAfter)).into(), SeqCst);
            let entry = self.directory(owner.file.slot, owner.first_block / CHUNK_BLOCKS);
            entry.store(Entry::Absent(absent.clone()).word(), Release);
            reclaims.fetch_add((!self.planted(Plant::ReclaimCountsOnlyBefore)).into(), SeqCst);
            locked.give_chunk(chunk);
            self.count(wide::RECLAIMS, 1);
        }
        if keepers.fetch_sub(RECLAIMING, SeqCst) != RECLAIMING {
            self.wake_block(keepers, signals);
        }
        survey.is_some()
    }

    fn survey(&self, chunk: u32, file: FileRef) -> Option<Survey> {
        let (mut absent, mut cached_blocks) = (0..0, 0);
        for index in 0..CHUNK_BLOCKS {
            let word = Word(self.chunk_block(chunk, index).load(Acquire));
            match word.kind() {
                _ if word.is_unlogged() => return None,
                Kind::Pinned => continue,
                Kind::Present | Kind::Absent | Kind::Failed if absent.is_empty() => absent = index..index + 1,
                Kind::Present | Kind::Absent | Kind::Failed if absent.end == index => absent.end += 1,
                _ => return None,
            }
            cached_blocks += u32::from(word.takes_room());
        }
        // Read the horizons after the words: a write raises its horizon before it ends its claim. If all of them may leave, the page
        // service also has the spilled blocks, so their flag can be forgotten.
        let mut horizon = 0;
        for extent in 0..CHUNK_EXTENTS {
            let of_extent = self.horizon(chunk, extent).load(SeqCst);
            horizon = horizon.max(self.may_leave(of_extent).then_some(of_extent & !HELD)?);
        }
        (!self.is_of_unlogged_relation(file.slot)).then_some(Survey { absent, cached_blocks, horizon })
    }

    /// Keeps the chunks of a file for a claim (rule 1). Waits for a reclaim in progress, which itself waits for nothing.
    pub(super) fn keep_chunks(&self, file: FileRef, signals: &impl Signals) -> Option<ChunksKept<'a>> {
        if self.planted(Plant::ClaimKeepsNoChunk) {
            return None;
        }
        let keepers = self.slot_word(file.slot, slot::KEEPERS);
        let mut seen = keepers.fetch_add(1, SeqCst) + 1;
        while seen & RECLAIMING != 0 {
            self.wait_for(keepers, seen, signals);
            seen = keepers.load(SeqCst);
        }
        Some(ChunksKept(keepers))
    }

    /// The count of reclaims of the file in a slot. It wraps.
    #[inline]
    pub(super) fn reclaims(&self, slot: u32) -> u32 {
        self.slot_word(slot, slot::RECLAIMS).load(Acquire)
    }

    /// What `look` finds while no chunk of the file is reclaimed, and the count of reclaims at that time (rule 2). `look` must use
    /// acquiring loads. It is repeated only as often as reclaims succeed.
    #[inline]
    pub(super) fn between_reclaims<T>(&self, file: FileRef, look: impl Fn() -> T) -> (T, u32) {
        loop {
            let reclaims = self.reclaims(file.slot);
            let found = look();
            if self.reclaims(file.slot) == reclaims {
                return (found, reclaims);
            }
        }
    }
}
