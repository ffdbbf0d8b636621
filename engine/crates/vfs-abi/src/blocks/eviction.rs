//! Eviction in the block map: the clock that chooses blocks, what the page service lacks of each, and the limit at which writes
//! wait for room. Knows nothing about where the agent keeps its copies.

use super::{
    BlockMap, Plant, Signals,
    files::{FileKey, FileRef},
    layout::{CHUNK_BLOCKS, CHUNK_EXTENTS, EXTENT_BLOCKS, HELD, chunk, narrow, slot, wide},
    sync::Ordering::{Acquire, Relaxed, SeqCst},
    word::{Kind, Word},
};

/// What would be lost if a block were evicted without a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lack {
    /// The page service has the block, or the agent has a copy already.
    Nothing,
    /// Changes that are not committed, or data that is held. The number is a horizon with its holds: see [`BlockMap::is_served`].
    Until(u64),
    /// The block is in no WAL.
    Everything,
}

impl Lack {
    /// The lack of two blocks together; `None` if they lack different things.
    fn joined(self, other: Lack) -> Option<Lack> {
        match (self, other) {
            (Lack::Until(one), Lack::Until(other)) if one & HELD == other & HELD => Some(Lack::Until(one.max(other))),
            _ => (self == other).then_some(self),
        }
    }

    /// Whether the block is held or unlogged, so that it is no use to wait for its WAL.
    pub(super) fn outlasts_commit(self) -> bool {
        match self {
            Lack::Nothing => false,
            Lack::Until(horizon) => horizon & HELD != 0,
            Lack::Everything => true,
        }
    }
}

/// Which blocks an eviction takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Those that need no copy.
    Served,
    /// Also held and unlogged ones.
    Lasting,
    /// Also those whose WAL will be committed in a moment.
    All,
}

impl Reach {
    fn takes(self, lack: Lack) -> bool {
        match self {
            Reach::Served => lack == Lack::Nothing,
            Reach::Lasting => lack == Lack::Nothing || lack.outlasts_commit(),
            Reach::All => true,
        }
    }
}

/// Blocks that may be evicted unless they have changed since. All lie in one chunk, so a write waits for one short hole punch only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    chunk: u32,
    index: u32,
    end: u32,
    reach: Reach,
}

impl Candidate {
    /// Which of its blocks an eviction takes.
    pub fn reach(&self) -> Reach {
        self.reach
    }

    pub(super) fn of_block(chunk: u32, index: u32) -> Candidate {
        Candidate { chunk, index, end: index + 1, reach: Reach::Lasting }
    }

    pub(super) fn of_chunk(chunk: u32) -> Candidate {
        Candidate { chunk, index: 0, end: CHUNK_BLOCKS, reach: Reach::Served }
    }
}

/// Blocks that are being evicted: between [`BlockMap::begin_evict`] and [`BlockMap::finish_evict`] their holes are punched
/// (`FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictRun {
    pub file: FileRef,
    pub key: FileKey,
    /// First block, numbered in the file.
    pub first_block: u32,
    /// At least 1.
    pub blocks: u32,
    /// Unless this is `Nothing`, copy the blocks before the punch, and end with [`BlockMap::finish_spill`].
    pub lack: Lack,
    chunk: u32,
}

/// Position of the eviction clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockHand {
    chunk: u32,
    extent: u32,
}

impl BlockMap<'_> {
    /// Sets the number of present blocks at which writes of further ones wait; 0 for no limit.
    pub fn set_write_limit(&self, blocks: u32) {
        self.narrow(narrow::WRITE_LIMIT).store(blocks, Relaxed);
    }

    /// Whether the cache has reached that limit, or the map that of its chunks.
    #[inline]
    pub fn is_full(&self) -> bool {
        let limit = self.narrow(narrow::WRITE_LIMIT).load(Relaxed);
        limit != 0 && self.wide(wide::PRESENT).load(SeqCst) >= u64::from(limit) || self.lacks_chunks()
    }

    /// Wakes the writes that wait for room, if there is some.
    pub fn announce_room(&self, signals: &impl Signals) {
        if !self.is_full() {
            let room = self.narrow(narrow::ROOM);
            room.fetch_add(1, SeqCst);
            self.wake_block(room, signals);
        }
    }

    /// Whether the page service can by now replace the copy of a block that was evicted with this lack.
    pub fn is_served(&self, lack: Lack) -> bool {
        match lack {
            Lack::Nothing => true,
            Lack::Until(horizon) => self.may_leave(horizon),
            Lack::Everything => false,
        }
    }

    /// The lack of a local block with this word. Reliable only while the block is claimed.
    pub(super) fn lack(&self, chunk: u32, index: u32, word: Word) -> Lack {
        if word.is_spilled() || word.is_stale() {
            return Lack::Nothing;
        }
        // Ask the file, too: a relation may turn out to be unlogged after this block was written.
        if word.is_unlogged() || self.is_of_unlogged_relation(self.chunk_word(chunk, chunk::SLOT).load(Acquire)) {
            return Lack::Everything;
        }
        let horizon = self.horizon(chunk, index / EXTENT_BLOCKS).load(SeqCst);
        if self.may_leave(horizon) { Lack::Nothing } else { Lack::Until(horizon) }
    }

    /// The next blocks within `reach` that were not read since the clock last passed them. `None` after a full
    /// turn without any; a second turn finds the blocks whose mark the first turn only cleared. `hurry` also takes recently read
    /// blocks.
    pub fn next_candidate(&self, hand: &mut ClockHand, hurry: bool, reach: Reach) -> Option<Candidate> {
        self.next_candidate_by(hand, hurry, reach, |_, _, is_marked| is_marked)
    }

    /// [`BlockMap::next_candidate`] for a caller that has taken read marks. `was_read` gets the chunk and the extent that the clock
    /// passes, and whether the extent had a mark in the map.
    pub fn next_candidate_by(
        &self,
        hand: &mut ClockHand,
        hurry: bool,
        reach: Reach,
        mut was_read: impl FnMut(u32, u32, bool) -> bool,
    ) -> Option<Candidate> {
        let mut is_cold = |chunk, extent| {
            self.has_blocks_within(chunk, extent, reach)
                && (hurry || !was_read(chunk, extent, self.take_marks(chunk, 1 << extent) != 0))
        };
        let chunks = self.chunks_ever_used();
        let mut extents_left = u64::from(chunks) * u64::from(CHUNK_EXTENTS);
        while extents_left > 0 {
            if hand.extent >= CHUNK_EXTENTS {
                *hand = ClockHand { chunk: hand.chunk + 1, extent: 0 };
            }
            if hand.chunk >= chunks {
                *hand = ClockHand::default();
            }
            let (chunk, extent) = (hand.chunk, hand.extent);
            if extent == 0 && self.chunk_word(chunk, chunk::INCARNATION).load(Acquire) == 0 {
                extents_left = extents_left.saturating_sub(CHUNK_EXTENTS.into());
                hand.extent = CHUNK_EXTENTS;
                continue;
            }
            if !is_cold(chunk, extent) {
                extents_left -= 1;
                hand.extent += 1;
                continue;
            }
            // Take neighbouring extents along: small holes would fragment the file.
            let mut end = extent + 1;
            hand.extent = end;
            while end < CHUNK_EXTENTS {
                // Move the clock hand past the extent first: `is_cold` clears its read mark, so the next call would evict a
                // recently read extent at once.
                hand.extent = end + 1;
                if !is_cold(chunk, end) {
                    break;
                }
                end += 1;
            }
            return Some(Candidate { chunk, index: extent * EXTENT_BLOCKS, end: end * EXTENT_BLOCKS, reach });
        }
        None
    }

    /// The blocks of a chunk whose place in the file has a former page.
    pub fn stale_blocks(&self, chunk: u32) -> impl Iterator<Item = Candidate> {
        let is_stale = move |index: &u32| Word(self.chunk_block(chunk, *index).load(Relaxed)).is_stale();
        (0..CHUNK_BLOCKS).filter(is_stale).map(move |index| Candidate {
            chunk,
            index,
            end: index + 1,
            reach: Reach::Served,
        })
    }

    /// Whether an extent has a block to evict.
    fn has_blocks_within(&self, chunk: u32, extent: u32, reach: Reach) -> bool {
        let first = extent * EXTENT_BLOCKS;
        let may_go = |index| {
            let word = Word(self.chunk_block(chunk, index).load(Relaxed));
            word.takes_room() && reach.takes(self.lack(chunk, index, word))
        };
        (first..first + EXTENT_BLOCKS).any(may_go)
    }

    /// Claims the next run of blocks of `candidate` for eviction and removes it from `candidate`. `None`: no block is left.
    pub fn begin_evict(&self, candidate: &mut Candidate, signals: &impl Signals) -> Option<EvictRun> {
        let Candidate { chunk, reach, .. } = *candidate;
        let early =
            self.planted(Plant::KeyFirst).then(|| self.key_of(self.chunk_word(chunk, chunk::SLOT).load(Acquire)));
        while candidate.index < candidate.end {
            let first = candidate.index;
            candidate.index += 1;
            let Some(mut lack) = self.claim_evict(chunk, first, None, reach, signals) else { continue };
            let mut end = first + 1;
            while end < candidate.end
                && let Some(next) = self.claim_evict(chunk, end, None, reach, signals)
            {
                let Some(joined) = lack.joined(next) else {
                    // The next run begins with this block.
                    self.release_evict(chunk, end, |word| word.with(Kind::Present), signals);
                    break;
                };
                lack = joined;
                end += 1;
            }
            candidate.index = end;
            // Slot and incarnation stay right while the claim stands: a process that takes the chunk away waits for the claim.
            let slot = self.chunk_word(chunk, chunk::SLOT).load(Acquire);
            let file = FileRef { slot, incarnation: self.chunk_word(chunk, chunk::INCARNATION).load(Acquire) };
            let first_block = self.chunk_word(chunk, chunk::ORDINAL).load(Acquire) * CHUNK_BLOCKS + first;
            let key = early.unwrap_or_else(|| self.key_of(slot));
            return Some(EvictRun { file, key, first_block, blocks: end - first, lack, chunk });
        }
        None
    }

    /// Ends an eviction without a copy. The blocks are absent if their holes were `punched`, and stay present otherwise.
    ///
    /// # Panics
    /// Blocks that needed a copy were punched.
    pub fn finish_evict(&self, run: &EvictRun, punched: bool, signals: &impl Signals) {
        assert!(!punched || run.lack == Lack::Nothing, "the page service lacks these blocks");
        let kind = if punched { Kind::Absent } else { Kind::Present };
        for block in run.first_block..run.first_block + run.blocks {
            self.release_evict(run.chunk, block % CHUNK_BLOCKS, |word| word.with(kind), signals);
        }
    }

    /// Ends the eviction of blocks that were copied and punched. A block of zeros needs no copy: its hole reads the same.
    pub fn finish_spill(&self, run: &EvictRun, was_zeros: impl Fn(u32) -> bool, signals: &impl Signals) {
        for block in run.first_block..run.first_block + run.blocks {
            let change = |word: Word| match run.lack {
                _ if was_zeros(block) => word.without_flags().with(Kind::Pinned),
                Lack::Everything => word.with(Kind::Absent).spilled().unlogged(),
                _ => word.with(Kind::Absent).spilled(),
            };
            self.release_evict(run.chunk, block % CHUNK_BLOCKS, change, signals);
        }
    }

    /// Changes a present or stale block to Evicting if it is within `reach` and the chunk still belongs to `file`. Returns its lack.
    pub(super) fn claim_evict(
        &self,
        chunk: u32,
        index: u32,
        file: Option<FileRef>,
        reach: Reach,
        signals: &impl Signals,
    ) -> Option<Lack> {
        let word = self.chunk_block(chunk, index);
        let old = Word(word.load(Acquire));
        let early = old.takes_room().then(|| self.lack(chunk, index, old)).filter(|lack| reach.takes(*lack))?;
        let keeps = self.planted(Plant::EvictKeepsVersion);
        // Raise the version before the bytes are removed, so that a reader in progress notices.
        let claimed = if keeps { old.with(Kind::Evicting) } else { old.next(Kind::Evicting) };
        if word.compare_exchange(old.0, claimed.0, SeqCst, Relaxed).is_err() {
            return None;
        }
        // Check the horizon again under the claim: a write may have raised it since the check above, and the version does not
        // show that, because writes keep it. The chunk may also belong to another file by now.
        let slot = self.chunk_word(chunk, chunk::SLOT).load(Acquire);
        let incarnation = self.slot_word(slot, slot::INCARNATION).load(Acquire);
        let owner = FileRef { slot, incarnation: self.chunk_word(chunk, chunk::INCARNATION).load(Acquire) };
        let ours = owner.incarnation == incarnation && file.is_none_or(|file| file == owner)
            || self.planted(Plant::OwnerUnchecked);
        let lack = if self.planted(Plant::HorizonOnce) { early } else { self.lack(chunk, index, claimed) };
        if ours && reach.takes(lack) {
            return Some(lack);
        }
        word.store(claimed.with(old.kind()).0, SeqCst);
        self.wake_block(word, signals);
        None
    }

    /// Ends the claim of [`BlockMap::claim_evict`] with the word that `change` makes of it. Present means that the file still has
    /// the bytes, so a stale block then stays absent and stale.
    pub(super) fn release_evict(
        &self,
        chunk: u32,
        index: u32,
        change: impl FnOnce(Word) -> Word,
        signals: &impl Signals,
    ) {
        let word = self.chunk_block(chunk, index);
        let old = Word(word.load(Relaxed));
        debug_assert_eq!(Kind::Evicting, old.kind(), "only its evictor takes a block out of this state");
        let new = match change(old) {
            kept if kept.kind() == Kind::Present && old.is_stale() => kept.with(Kind::Absent),
            new => new.with_stale(false),
        };
        if !new.takes_room() {
            self.wide(wide::PRESENT).fetch_sub(1, SeqCst);
            self.count(wide::EVICTIONS, 1);
        }
        word.store(new.0, SeqCst);
        self.wake_block(word, signals);
    }
}
