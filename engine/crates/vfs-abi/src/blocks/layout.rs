//! Layout of the region that holds the block map. All sizes follow from two numbers in its header.

use super::sync::{AtomicU64, Ordering::Acquire};

/// First word of the region: `LBBLK` and the version of the layout.
pub const MAP_MAGIC: u64 = u64::from_le_bytes(*b"LBBLK\0\0\x03");

/// Bytes of a block: `BLCKSZ` of every packaged PostgreSQL.
pub const BLOCK_BYTES: u64 = 8192;

/// Blocks of a chunk: 1 MiB of a file. A single cached block needs a whole chunk, and so does each small file. The loom model uses
/// still smaller chunks, since it visits every word.
pub const CHUNK_BLOCKS: u32 = if cfg!(feature = "loom") { 2 } else { 128 };
/// Blocks that share a horizon: 128 KiB.
pub const EXTENT_BLOCKS: u32 = if cfg!(feature = "loom") { 2 } else { 16 };
/// Chunks of a file; together 1 GiB, PostgreSQL's segment of a relation (`RELSEG_SIZE`).
pub const FILE_CHUNKS: u32 = if cfg!(feature = "loom") { 1 } else { 1024 };
pub const FILE_BLOCKS_MAX: u32 = FILE_CHUNKS * CHUNK_BLOCKS;
/// Longest queue of requests to the agent; a power of two. When the ring is full, reads wait and prefetches are dropped.
pub const RING_ENTRIES: u32 = if cfg!(feature = "loom") { 4 } else { 4096 };
/// Number of hit counters. Each has a cache line of its own, since every read of every process adds to one.
pub const HIT_LANES: usize = if cfg!(feature = "loom") { 2 } else { 16 };

/// Flags in a horizon: a block of the extent contains data that is in no WAL and that running transactions or VACUUMs still need
/// ([`super::Hold`]). The page service cannot replace it before [`super::BlockMap::set_ended_lsn`] has reached the horizon.
pub const HELD_BY_TRANSACTIONS: u64 = 1 << 63;
pub const HELD_BY_VACUUMS: u64 = 1 << 62;
pub const HELD: u64 = HELD_BY_TRANSACTIONS | HELD_BY_VACUUMS;

pub const CHUNK_EXTENTS: u32 = CHUNK_BLOCKS / EXTENT_BLOCKS;
/// Memory of a chunk: its horizons, its head and its words.
pub const CHUNK_BYTES: u64 = 8 * CHUNK_EXTENTS as u64 + 4 * (chunk::WORDS as u64 + CHUNK_BLOCKS as u64);

/// Entries of each file in the first tier of directories: one cache line.
const FIRST_TIER_ENTRIES: u32 = if cfg!(feature = "loom") { 1 } else { 16 };

/// Most files of a map: with more, their tables would need over 17 GB of address space.
const FILES_LIMIT: u32 = 1 << 22;
/// Most chunks of a map: 64 TiB of files.
const CHUNKS_LIMIT: u32 = 1 << 26;

/// Words of 64 bits in the header.
pub mod wide {
    pub const MAGIC: usize = 0;
    pub const FILES_MAX: usize = 1;
    pub const CHUNKS_MAX: usize = 2;
    pub const BASE_HORIZON: usize = 3;
    pub const COMMIT_LSN: usize = 4;
    pub const TRANSACTIONS_ENDED_LSN: usize = 5;
    pub const TRANSACTIONS_HELD_LSN: usize = 6;
    pub const VACUUMS_ENDED_LSN: usize = 7;
    pub const FILLS: usize = 8;
    pub const EVICTIONS: usize = 9;
    pub const WAITS: usize = 10;
    pub const PREFETCHES: usize = 11;
    pub const PREFETCHES_DROPPED: usize = 12;
    pub const FAILURES: usize = 13;
    pub const PRESENT: usize = 14;
    pub const VACUUMS_HELD_LSN: usize = 15;
    /// Start of the counters of cache hits. Each takes a cache line of 8 words, so that processors do not contend.
    pub const HITS: usize = 16;
    pub const RECLAIMS: usize = HITS + 8 * super::HIT_LANES;
    pub const HEADER: usize = RECLAIMS + 8;
}

/// Words of 32 bits in the header. Each group has a cache line of its own.
pub mod narrow {
    pub const LOCK: usize = 0;
    pub const FILES_HIGH: usize = 1;
    pub const FILES_FREE: usize = 2;
    pub const CHUNKS_HIGH: usize = 3;
    pub const CHUNKS_FREE: usize = 4;
    pub const CHUNKS_USED: usize = 5;
    pub const WAITERS: usize = 16;
    pub const EVICT_MODE: usize = 32;
    /// The number of present blocks at which writes wait; 0 for none.
    pub const WRITE_LIMIT: usize = 33;
    /// Rises when an eviction has brought the cache below that limit.
    pub const ROOM: usize = 34;
    /// The number of chunks in use at which writes wait, too; 0 for none.
    pub const CHUNK_LIMIT: usize = 35;
    pub const RING_TAIL: usize = 48;
    pub const RING_HEAD: usize = 64;
    pub const RING_WAITERS: usize = 65;
    /// 0, [`super::ASLEEP`] or [`super::DOZING`].
    pub const AGENT_SLEEPS: usize = 66;
    pub const HEADER: usize = 80;
}

/// The agent sleeps: ring the doorbell for each request.
pub const ASLEEP: u32 = 1;
/// The agent looks at the ring soon: ring the doorbell only if a process waits for a block.
pub const DOZING: u32 = 2;

/// Words of an entry of the request ring.
pub mod ring {
    pub const TURN: usize = 0;
    pub const SLOT: usize = 1;
    pub const INCARNATION: usize = 2;
    pub const CHUNK: usize = 3;
    pub const BLOCK: usize = 4;
    pub const CLAIM: usize = 5;
    pub const PURPOSE: usize = 6;
    pub const WORDS: usize = 8;
}

/// Words of a file slot.
pub mod slot {
    pub const TABLESPACE: usize = 0;
    pub const DATABASE: usize = 1;
    pub const RELATION: usize = 2;
    pub const FORK: usize = 3;
    pub const SEGMENT: usize = 4;
    /// Number of the next slot in the hash bucket or the free list, plus 1.
    pub const NEXT: usize = 5;
    /// Odd while the slot is in use. Rises when a file takes the slot and when it leaves.
    pub const INCARNATION: usize = 6;
    pub const ABSENT_BELOW: usize = 7;
    pub const UNLOGGED: usize = 8;
    /// The directory's entries from this one on are untouched.
    pub const ORDINALS: usize = 9;
    /// These two are explained in `reclaim.rs`. They belong to the slot, and go on from file to file.
    pub const KEEPERS: usize = 10;
    pub const RECLAIMS: usize = 11;
    pub const WORDS: usize = 16;
}

/// Words of a chunk's head.
pub mod chunk {
    pub const SLOT: usize = 0;
    /// Incarnation of the file that owns the chunk; 0 while the chunk is free.
    pub const INCARNATION: usize = 1;
    pub const ORDINAL: usize = 2;
    /// Next chunk of the free list, plus 1.
    pub const NEXT: usize = 3;
    /// One bit for each extent that was read since the eviction clock last passed it, and [`WAS_READ`].
    pub const REFERENCED: usize = 4;
    /// Flag: the chunk was read since the agent last looked for chunks to reclaim.
    pub const WAS_READ: u32 = 1 << 31;
    pub const WORDS: usize = 8;
}

const _: () = assert!(CHUNK_EXTENTS <= u8::BITS);
const _: () = assert!(RING_ENTRIES.is_power_of_two());

/// The two sizes of a region, and the offsets that follow from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    files_max: u32,
    chunks_max: u32,
}

/// Why a region is refused as a block map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutFault {
    /// The region has another version, or is no block map.
    #[error(
        "the block map has the magic number {0:#018x} instead of {MAP_MAGIC:#018x}: the compute agent is of another version"
    )]
    Magic(u64),
    #[error("the block map names impossible sizes: {files} files, {chunks} chunks")]
    Sizes { files: u64, chunks: u64 },
}

/// Number of words at the start of the region that [`Layout::read`] needs.
pub const HEADER_WORDS: usize = 3;

impl Layout {
    /// A region for this many files and chunks (1 MiB of blocks each). Only the pages of it that are touched take memory.
    ///
    /// # Errors
    /// A number is 0, or above 2^22 files or 2^26 chunks.
    pub fn new(files_max: u32, chunks_max: u32) -> Result<Layout, LayoutFault> {
        if (1..=FILES_LIMIT).contains(&files_max) && (1..=CHUNKS_LIMIT).contains(&chunks_max) {
            Ok(Layout { files_max, chunks_max })
        } else {
            Err(LayoutFault::Sizes { files: files_max.into(), chunks: chunks_max.into() })
        }
    }

    /// Reads the sizes from the first [`HEADER_WORDS`] words of a region.
    ///
    /// # Errors
    /// The region is not a block map of this version.
    ///
    /// # Panics
    /// `header` is shorter than [`HEADER_WORDS`].
    pub fn read(header: &[AtomicU64]) -> Result<Layout, LayoutFault> {
        let magic = header[wide::MAGIC].load(Acquire);
        if magic != MAP_MAGIC {
            return Err(LayoutFault::Magic(magic));
        }
        let (files, chunks) = (header[wide::FILES_MAX].load(Acquire), header[wide::CHUNKS_MAX].load(Acquire));
        match (u32::try_from(files), u32::try_from(chunks)) {
            (Ok(files), Ok(chunks)) => Layout::new(files, chunks),
            _ => Err(LayoutFault::Sizes { files, chunks }),
        }
    }

    pub fn files_max(self) -> u32 {
        self.files_max
    }

    pub fn chunks_max(self) -> u32 {
        self.chunks_max
    }

    /// Number of 64-bit words, which start the region.
    pub fn wide_words(self) -> usize {
        self.file_horizons() + self.files_max as usize
    }

    /// Number of 32-bit words, which follow the 64-bit ones.
    pub fn narrow_words(self) -> usize {
        self.blocks() + self.chunks_max as usize * CHUNK_BLOCKS as usize
    }

    pub fn region_bytes(self) -> u64 {
        self.wide_words() as u64 * 8 + self.narrow_words() as u64 * 4
    }

    /// Index of the first horizon among the 64-bit words.
    pub(super) fn horizons(self) -> usize {
        wide::HEADER
    }

    /// Index of the first file's horizon among the 64-bit words.
    pub(super) fn file_horizons(self) -> usize {
        self.horizons() + self.chunks_max as usize * CHUNK_EXTENTS as usize
    }

    /// Index of the first ring entry among the 32-bit words; the tables below follow it.
    pub(super) fn ring(self) -> usize {
        narrow::HEADER
    }

    pub(super) fn buckets(self) -> usize {
        self.ring() + RING_ENTRIES as usize * ring::WORDS
    }

    /// Number of buckets of the hash table, a power of two.
    pub(super) fn bucket_count(self) -> usize {
        self.files_max.next_power_of_two() as usize
    }

    pub(super) fn slots(self) -> usize {
        self.buckets() + self.bucket_count()
    }

    pub(super) fn directories(self) -> usize {
        self.slots() + self.files_max as usize * slot::WORDS
    }

    /// Index of the entry for a file's MiB number `ordinal`.
    ///
    /// Entries lie in tiers: the first 16 of all files, then their next 16, 32, 64 and so on. So small files share pages of memory.
    #[inline]
    pub(super) fn directory_entry(self, slot: u32, ordinal: u32) -> usize {
        let first = if ordinal < FIRST_TIER_ENTRIES { 0 } else { 1 << ordinal.ilog2() };
        let [first, width] = [first, first.max(FIRST_TIER_ENTRIES)].map(|entries| entries as usize);
        self.directories() + self.files_max as usize * first + slot as usize * width + (ordinal as usize - first)
    }

    pub(super) fn chunk_heads(self) -> usize {
        self.directories() + self.files_max as usize * FILE_CHUNKS as usize
    }

    /// Index of the word of the first chunk's first block.
    pub(super) fn blocks(self) -> usize {
        self.chunk_heads() + self.chunks_max as usize * chunk::WORDS
    }
}
