//! The word of a block: its state, a version, and where else its bytes are. Knows nothing about where the words lie.

/// State of a block. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Local, and not to be evicted before it is written whole: a new block, which is a hole, or one whose write failed. A written
    /// block of an init fork stays in this state. Every block that the base backup does not list starts in it; that is why it is 0,
    /// the value of fresh memory.
    Pinned = 0,
    /// Local, and counted as part of the cache.
    Present = 1,
    /// Not local.
    Absent = 2,
    /// Requested from the agent.
    Filling = 3,
    /// PostgreSQL writes a block that was local.
    Writing = 4,
    /// PostgreSQL or a fill writes a block that was not local.
    Overwriting = 5,
    /// The agent or the library is freeing the block's bytes.
    Evicting = 6,
    /// Not local, and the last fill failed.
    Failed = 7,
}

impl Kind {
    /// Whether the local file has the bytes of the block.
    pub fn is_readable(self) -> bool {
        matches!(self, Kind::Pinned | Kind::Present)
    }

    /// Whether the block is not local and no process works on it.
    pub fn is_claimable(self) -> bool {
        matches!(self, Kind::Absent | Kind::Failed)
    }

    /// Whether a process is in a local system call for this block; it ends without the network.
    pub fn is_local_work(self) -> bool {
        matches!(self, Kind::Writing | Kind::Overwriting | Kind::Evicting)
    }
}

const KIND_BITS: u32 = 3;
const VERSION_MASK: u32 = (1 << 26) - 1;
const STALE: u32 = 1 << 29;
const UNLOGGED: u32 = 1 << 30;
const SPILLED: u32 = 1 << 31;
const FLAGS: u32 = UNLOGGED | SPILLED;

/// State in the low 3 bits, version in the next 26, then three flags. The version rises whenever the local bytes become invalid or
/// another process claims the block, so that a process with an old version notices. It wraps after 6 × 10^7 such changes of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Word(pub u32);

/// Names the page of an absent block: while this stays the same, so does the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageVersion {
    /// The version in the block's word.
    pub word: u32,
    /// The file's count of reclaims. The word of a later chunk may have any version again.
    pub reclaims: u32,
}

impl Word {
    pub fn of(kind: Kind, version: u32) -> Word {
        Word((version & VERSION_MASK) << KIND_BITS | kind as u32)
    }

    pub fn kind(self) -> Kind {
        match self.0 & 7 {
            0 => Kind::Pinned,
            1 => Kind::Present,
            2 => Kind::Absent,
            3 => Kind::Filling,
            4 => Kind::Writing,
            5 => Kind::Overwriting,
            6 => Kind::Evicting,
            _ => Kind::Failed,
        }
    }

    pub fn version(self) -> u32 {
        self.0 >> KIND_BITS & VERSION_MASK
    }

    /// Whether the block's bytes are in no WAL, so that the page service will never have them.
    pub fn is_unlogged(self) -> bool {
        self.0 & UNLOGGED != 0
    }

    /// Whether the agent has copied the block since its last write. It keeps the copy until the page service can replace it.
    pub fn is_spilled(self) -> bool {
        self.0 & SPILLED != 0
    }

    /// Whether the block is not local, but the file still has an older page in its place. That page counts as part of the cache
    /// until it is overwritten or evicted.
    pub fn is_stale(self) -> bool {
        self.0 & STALE != 0
    }

    /// Whether an eviction of the block would free room. The clock asks that of every block, so it is one mask.
    #[inline]
    pub(super) fn takes_room(self) -> bool {
        const PRESENT: u32 = Kind::Present as u32;
        const STALE_ABSENT: u32 = STALE | Kind::Absent as u32;
        const STALE_FAILED: u32 = STALE | Kind::Failed as u32;
        matches!(self.0 & (STALE | 7), PRESENT | STALE_ABSENT | STALE_FAILED)
    }

    pub(super) fn with_stale(self, is_stale: bool) -> Word {
        Word(self.0 & !STALE | if is_stale { STALE } else { 0 })
    }

    /// Changes the state, and keeps version and flags.
    pub fn with(self, kind: Kind) -> Word {
        Word(self.0 & !7 | kind as u32)
    }

    /// Changes the state, raises the version, and keeps the flags.
    pub fn next(self, kind: Kind) -> Word {
        Word(Word::of(kind, self.version() + 1).0 | self.0 & (FLAGS | STALE))
    }

    /// The word of a block with other bytes, which are neither unlogged nor spilled.
    pub(super) fn without_flags(self) -> Word {
        Word(self.0 & !FLAGS)
    }

    pub(super) fn unlogged(self) -> Word {
        Word(self.0 | UNLOGGED)
    }

    pub(super) fn spilled(self) -> Word {
        Word(self.0 | SPILLED)
    }
}
