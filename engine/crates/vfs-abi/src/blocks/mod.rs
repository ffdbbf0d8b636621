//! The block map: says which blocks of which relation files are on the local disk. The agent and every PostgreSQL process share
//! it.
//!
//! It lies in a memfd of its own beside the shared area. `docs/formats/block-map.md` describes every byte and the protocol in
//! words. Both halves of the protocol are methods of [`BlockMap`], so that `loom` can run them against each other
//! (`tests/interleavings.rs`). This module touches no file: its callers read, write and punch holes between two calls, and
//! provide the futex ([`Signals`]).
//!
//! Where to read next: `word.rs` (states), `files.rs` (slots and chunks), `directory.rs`, `library.rs` (reads, writes, truncation),
//! `agent.rs` (fills), `eviction.rs`, `reclaim.rs`, `read_marks.rs`, `ring.rs` (requests), `skipping.rs` (replay).

mod agent;
mod directory;
mod eviction;
mod files;
mod layout;
mod library;
mod read_marks;
mod reclaim;
mod ring;
mod skipping;
mod sync;
#[cfg(all(test, not(feature = "loom")))]
mod tests;
mod word;

pub use agent::FillRequest;
pub use eviction::{Candidate, ClockHand, EvictRun, Lack, Reach};
pub use files::{FileKey, FileRef, INIT_FORK, MAIN_FORK, MapFull};
pub use layout::{
    BLOCK_BYTES, CHUNK_BLOCKS, CHUNK_BYTES, EXTENT_BLOCKS, FILE_BLOCKS_MAX, HEADER_WORDS, Layout, LayoutFault,
    MAP_MAGIC, RING_ENTRIES,
};
pub use library::{Blocked, Purpose, Requested, Stamp, WriteClaim, WriteOutcome};
pub use read_marks::ChunkOwner;
pub use skipping::SkipClaim;
pub use sync::{AtomicU32, AtomicU64};
pub use word::{Kind, PageVersion, Word};

use layout::{HELD, HELD_BY_TRANSACTIONS, HELD_BY_VACUUMS, narrow, wide};
use sync::Ordering::{Relaxed, SeqCst};

/// Environment variable: the block map, either the decimal number of an inherited descriptor (memfd) or an absolute path.
/// Without it relation files are local files.
pub const ENV_BLOCKS: &str = "LAKEBASE_VFS_BLOCKS";
/// Environment variable: number of the inherited eventfd that wakes the agent for block requests.
pub const ENV_BLOCKS_DOORBELL: &str = "LAKEBASE_VFS_BLOCKS_DOORBELL";

/// [`BlockMap::evict_mode`]: the agent alone evicts.
pub const EVICT_BY_AGENT: u32 = 0;
/// [`BlockMap::evict_mode`]: test mode, the library evicts every clean block after each access, and asks the agent to
/// spill the held and unlogged ones.
pub const EVICT_ALWAYS: u32 = 1;

/// How a process waits on a word of the map and wakes others. Processes share the words, so a private futex would not do.
pub trait Signals {
    /// Sleeps until `word` is woken, unless it differs from `expected`. May return early.
    fn wait(&self, word: &AtomicU32, expected: u32);
    /// Wakes all waiters on `word`.
    fn wake_all(&self, word: &AtomicU32);
}

/// Which activity still needs data that PostgreSQL keeps in a page and in no WAL. The two are kept apart because a VACUUM may go
/// through an index for hours, while transactions write many times what the disk holds: blocks held for transactions must not
/// wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    Transactions,
    /// VACUUMs of B-trees.
    Vacuums,
}

impl Hold {
    pub const ALL: [Hold; 2] = [Hold::Transactions, Hold::Vacuums];

    /// The flag of this hold in a horizon.
    fn bit(self) -> u64 {
        match self {
            Hold::Transactions => HELD_BY_TRANSACTIONS,
            Hold::Vacuums => HELD_BY_VACUUMS,
        }
    }

    /// Index of the word that [`BlockMap::set_ended_lsn`] raises.
    fn ended_lsn(self) -> usize {
        match self {
            Hold::Transactions => wide::TRANSACTIONS_ENDED_LSN,
            Hold::Vacuums => wide::VACUUMS_ENDED_LSN,
        }
    }

    /// Index of the word with the highest horizon of a held block.
    fn held_lsn(self) -> usize {
        match self {
            Hold::Transactions => wide::TRANSACTIONS_HELD_LSN,
            Hold::Vacuums => wide::VACUUMS_HELD_LSN,
        }
    }
}

/// The block map, as a view of memory that the agent and PostgreSQL share. Cheap to copy.
#[derive(Clone, Copy)]
pub struct BlockMap<'a> {
    layout: Layout,
    wide: &'a [AtomicU64],
    narrow: &'a [AtomicU32],
    #[cfg(feature = "loom")]
    plant: Option<Plant>,
}

/// Bugs that the loom model can switch on: it must find each of them, or it proves nothing. Without the model the checks are
/// constants that the compiler removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plant {
    /// Eviction does not raise the version.
    EvictKeepsVersion,
    /// A claim does not raise the version.
    ClaimKeepsVersion,
    /// A claim is a load and a store instead of a compare-and-exchange.
    ClaimWithoutSwap,
    /// A fill writes its page without checking the block's word.
    FillWithoutSwap,
    /// A write does not change the version of a block with an outstanding fill.
    WriteKeepsVersion,
    /// A write may begin while a fill is being written.
    WriteIgnoresFill,
    /// Eviction checks the horizon only before its claim.
    HorizonOnce,
    /// A written block becomes present before its horizon is raised.
    HorizonLate,
    /// Truncation does not wait for a fill that is being written.
    TruncateIgnoresFill,
    /// Neither eviction nor a request checks whether the chunk still belongs to the file.
    OwnerUnchecked,
    /// A write leaves the mark that the agent has a copy of the block.
    WriteKeepsCopy,
    /// The agent's eviction reads the name of the file before its claim.
    KeyFirst,
    /// A page is requested as of a position from before the claim. The model itself makes this mistake, since it plays the agent
    /// there.
    PositionFirst,
    /// No version ever rises. That a truncation alone keeps the version would be no bug: a truncated block can only become absent
    /// again by an eviction or in another file, and both raise the version.
    NoVersions,
    /// A chunk may be reclaimed between a look at the directory and the claim of a word.
    ClaimKeepsNoChunk,
    /// A reclaim is counted only before the directory changes, or only after.
    ReclaimCountsOnlyBefore,
    ReclaimCountsOnlyAfter,
    /// The horizons of a reclaimed chunk are lost.
    ReclaimForgetsHorizon,
}

/// The counters that the agent publishes as metrics. All but `present` and `chunks` only rise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Blocks that were local when they were read.
    pub hits: u64,
    /// Blocks that were fetched from the page service.
    pub fills: u64,
    pub evictions: u64,
    /// Reads and writes that had to wait for a block.
    pub waits: u64,
    /// Blocks requested before a process waited for them.
    pub prefetches: u64,
    /// Prefetches that were dropped because too many requests were outstanding.
    pub prefetches_dropped: u64,
    pub failures: u64,
    /// Blocks that are present or stale, which eviction can free.
    pub present: u64,
    pub chunks: u64,
    /// Chunks that were taken from files which still exist.
    pub reclaims: u64,
}

impl<'a> BlockMap<'a> {
    /// A view of a region that the agent has initialised, or is about to ([`BlockMap::initialise`]).
    ///
    /// `wide` is the start of the region ([`Layout::wide_words`] words), `narrow` the rest ([`Layout::narrow_words`]).
    ///
    /// # Panics
    /// A slice is shorter than the layout says: a bug of the caller, which mapped the region by that layout.
    pub fn from_raw(layout: Layout, wide: &'a [AtomicU64], narrow: &'a [AtomicU32]) -> Self {
        assert!(wide.len() >= layout.wide_words() && narrow.len() >= layout.narrow_words(), "the region is too short");
        Self {
            layout,
            wide,
            narrow,
            #[cfg(feature = "loom")]
            plant: None,
        }
    }

    /// The same map with a planted bug.
    #[cfg(feature = "loom")]
    #[must_use]
    pub fn with_plant(mut self, plant: Option<Plant>) -> Self {
        self.plant = plant;
        self
    }

    #[cfg(feature = "loom")]
    fn planted(&self, plant: Plant) -> bool {
        use Plant::{ClaimKeepsVersion, EvictKeepsVersion, NoVersions, WriteKeepsVersion};
        let keeps = matches!(plant, EvictKeepsVersion | ClaimKeepsVersion | WriteKeepsVersion);
        self.plant == Some(plant) || keeps && self.plant == Some(NoVersions)
    }

    #[cfg(not(feature = "loom"))]
    const fn planted(&self, _: Plant) -> bool {
        false
    }

    pub fn layout(&self) -> Layout {
        self.layout
    }

    fn narrow(&self, index: usize) -> &'a AtomicU32 {
        &self.narrow[index]
    }

    fn wide(&self, index: usize) -> &'a AtomicU64 {
        &self.wide[index]
    }

    /// Position below which WAL is durable on a quorum. Eviction relies on it.
    pub fn commit_lsn(&self) -> u64 {
        self.wide(wide::COMMIT_LSN).load(SeqCst)
    }

    /// Publishes that all transactions (or VACUUMs) which may have worked on pages before `lsn` have ended: the data that
    /// PostgreSQL keeps for them in pages, and in no WAL, is no longer needed. The position only rises.
    pub fn set_ended_lsn(&self, hold: Hold, lsn: u64) {
        self.wide(hold.ended_lsn()).fetch_max(lsn, SeqCst);
    }

    /// Whether blocks may be held that need a higher [`BlockMap::set_ended_lsn`].
    pub fn has_held(&self, hold: Hold) -> bool {
        self.wide(hold.held_lsn()).load(Relaxed) > self.wide(hold.ended_lsn()).load(Relaxed)
    }

    /// Whether the page service has all that is needed of a block with this horizon.
    fn may_leave(&self, horizon: u64) -> bool {
        let lsn = horizon & !HELD;
        let is_free = |hold: Hold| horizon & hold.bit() == 0 || lsn <= self.wide(hold.ended_lsn()).load(SeqCst);
        lsn <= self.commit_lsn() && Hold::ALL.into_iter().all(is_free)
    }

    /// Raises the horizon of an extent to `lsn`. An extent that is held stays held until everything written into it may be
    /// evicted.
    fn raise_horizon(&self, horizon: &AtomicU64, lsn: u64, hold: Option<Hold>) {
        if let Some(hold) = hold {
            self.wide(hold.held_lsn()).fetch_max(lsn, Relaxed);
        }
        let mut old = horizon.load(SeqCst);
        loop {
            let held = if self.may_leave(old) { 0 } else { old & HELD };
            let new = (old & !HELD).max(lsn) | held | hold.map_or(0, Hold::bit);
            // The raised horizon also prolongs the older hold. Count it as held up to there: otherwise [`BlockMap::has_held`]
            // would say no, the agent would stop reporting ended transactions, and the extent would stay for ever.
            for hold in Hold::ALL.into_iter().filter(|hold| held & hold.bit() != 0) {
                self.wide(hold.held_lsn()).fetch_max(new & !HELD, Relaxed);
            }
            match horizon.compare_exchange(old, new, SeqCst, SeqCst) {
                Ok(_) => return,
                Err(now) => old = now,
            }
        }
    }

    /// Position of the base backup; every horizon is at or above it.
    pub fn base_horizon(&self) -> u64 {
        self.wide(wide::BASE_HORIZON).load(Relaxed)
    }

    /// The horizon of a file's blocks that have no chunk: at or above the base, and those of all its reclaimed chunks.
    fn file_horizon(&self, slot: u32) -> &'a AtomicU64 {
        self.wide(self.layout.file_horizons() + slot as usize)
    }

    /// [`EVICT_BY_AGENT`] or [`EVICT_ALWAYS`].
    pub fn evict_mode(&self) -> u32 {
        self.narrow(narrow::EVICT_MODE).load(Relaxed)
    }

    fn count(&self, counter: usize, by: u64) {
        self.wide(counter).fetch_add(by, Relaxed);
    }

    /// Wakes the waiters of a block's word, if there are any. Call it after the word has changed.
    fn wake_block(&self, word: &AtomicU32, signals: &impl Signals) {
        if self.narrow(narrow::WAITERS).load(SeqCst) != 0 {
            signals.wake_all(word);
        }
    }
}
