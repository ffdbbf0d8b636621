//! Hands the read marks of whole chunks to the agent, which measures the working set by them.
//!
//! A taken mark is gone from the map. The taker keeps it for the eviction clock ([`BlockMap::next_candidate_by`]).

use super::{
    BlockMap,
    files::FileRef,
    layout::{CHUNK_BLOCKS, EXTENT_BLOCKS, chunk, narrow},
    sync::Ordering::{Acquire, Relaxed},
    word::Word,
};

/// The part of a file that a chunk stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkOwner {
    pub file: FileRef,
    /// The chunk's first block, numbered in the file.
    pub first_block: u32,
}

/// The bit that marks the extent of a block as read.
#[inline]
pub(super) fn read_mark(block: u32) -> u32 {
    1 << (block % CHUNK_BLOCKS / EXTENT_BLOCKS)
}

impl BlockMap<'_> {
    /// The number of chunks that were ever used. The methods below take chunks below it.
    pub fn chunks_ever_used(&self) -> u32 {
        self.narrow(narrow::CHUNKS_HIGH).load(Acquire).min(self.layout.chunks_max())
    }

    /// `None` for a free chunk. Read without the lock, so only a hint.
    pub fn owner_of(&self, chunk: u32) -> Option<ChunkOwner> {
        let word = |field| self.chunk_word(chunk, field).load(Acquire);
        let file = FileRef { incarnation: word(chunk::INCARNATION), slot: word(chunk::SLOT) };
        (file.incarnation != 0).then(|| ChunkOwner { file, first_block: word(chunk::ORDINAL) * CHUNK_BLOCKS })
    }

    /// Clears the read marks of a chunk, and returns them: bit n stands for extent n.
    pub fn take_read_marks(&self, chunk: u32) -> u8 {
        // The cast loses nothing: the mask has eight bits.
        self.take_marks(chunk, u8::MAX.into()) as u8
    }

    /// Whether a chunk was taken or read since the last call. The marks of its extents stay.
    pub fn take_chunk_mark(&self, chunk: u32) -> bool {
        self.take_marks(chunk, chunk::WAS_READ) != 0
    }

    /// Clears the marks of `mask`, and returns those that were set.
    pub(super) fn take_marks(&self, chunk: u32, mask: u32) -> u32 {
        let marks = self.chunk_word(chunk, chunk::REFERENCED);
        // A store would take the cache line from readers of the chunk's head.
        if marks.load(Relaxed) & mask == 0 { 0 } else { marks.fetch_and(!mask, Relaxed) & mask }
    }

    /// How many blocks of an extent take room in the cache.
    pub fn cached_blocks(&self, chunk: u32, extent: u32) -> u64 {
        let first = extent * EXTENT_BLOCKS;
        let is_cached = |index: &u32| Word(self.chunk_block(chunk, *index).load(Relaxed)).takes_room();
        (first..first + EXTENT_BLOCKS).filter(is_cached).count() as u64
    }
}
