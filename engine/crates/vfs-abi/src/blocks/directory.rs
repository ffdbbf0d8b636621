//! A file's directory: for each MiB of the file its chunk, or else which of its blocks are absent.

use core::ops::Range;

use super::{
    BlockMap,
    files::FileRef,
    layout::{CHUNK_BLOCKS, slot},
    sync::{AtomicU32, Ordering::Acquire},
};

/// Flag of an [`Entry::Absent`]. Its range is in the two lowest bytes.
const ABSENT: u32 = 1 << 31;
const _: () = assert!(CHUNK_BLOCKS <= u8::MAX as u32);

/// What a directory says about one MiB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// It never had a chunk: its blocks below the file's `absent_below` are absent, and the others pinned.
    Untouched,
    Chunk(u32),
    /// Its chunk was reclaimed: these blocks, numbered in the chunk, are absent, and the others pinned.
    Absent(Range<u32>),
}

/// Where the state of a block is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    Chunk(u32),
    /// The block has no word, and is absent.
    Absent,
    /// The block has no word, and is pinned.
    Local,
}

impl Entry {
    #[inline]
    pub(super) fn of(word: u32) -> Entry {
        match word {
            0 => Entry::Untouched,
            1..ABSENT => Entry::Chunk(word - 1),
            _ => Entry::Absent(word >> 8 & 0xFF..word & 0xFF),
        }
    }

    pub(super) fn word(&self) -> u32 {
        match self {
            Entry::Untouched => 0,
            Entry::Chunk(chunk) => chunk + 1,
            Entry::Absent(blocks) => ABSENT | blocks.start << 8 | blocks.end,
        }
    }
}

impl<'a> BlockMap<'a> {
    /// The word of an [`Entry`]. It changes only under the map's lock.
    #[inline]
    pub(super) fn directory(&self, slot: u32, ordinal: u32) -> &'a AtomicU32 {
        self.narrow(self.layout.directory_entry(slot, ordinal))
    }

    /// Looks `block` up, by one load of its entry: a second load could see another kind of entry. `block` is below
    /// [`super::FILE_BLOCKS_MAX`].
    #[inline]
    pub(super) fn locate(&self, file: FileRef, block: u32) -> Location {
        let is_absent = match Entry::of(self.directory(file.slot, block / CHUNK_BLOCKS).load(Acquire)) {
            Entry::Chunk(chunk) => return Location::Chunk(chunk),
            Entry::Absent(blocks) => blocks.contains(&(block % CHUNK_BLOCKS)),
            Entry::Untouched => block < self.slot_word(file.slot, slot::ABSENT_BELOW).load(Acquire),
        };
        if is_absent { Location::Absent } else { Location::Local }
    }

    /// The chunk that holds `block` of a file, if it has one. `reclaim.rs` says for how long the answer holds.
    #[inline]
    pub(super) fn chunk_of(&self, file: FileRef, block: u32) -> Option<u32> {
        match self.locate(file, block) {
            Location::Chunk(chunk) => Some(chunk),
            Location::Absent | Location::Local => None,
        }
    }

    /// The entries of a file from `first` on that may be other than untouched. Even a load of the rest would allocate their pages.
    pub(super) fn touched_ordinals(&self, file: FileRef, first: u32) -> Range<u32> {
        first..self.slot_word(file.slot, slot::ORDINALS).load(Acquire)
    }
}
