//! Names and descriptions of layers, as layer files and the layer map use them.

use core::fmt;

use pgtypes::{BranchId, ClusterId, Lsn};

use crate::key::{Key, KeyRange};

/// Number of a shard. The operator's planner assigns it and never reuses it. It is not the shard's place in the hash space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ShardId(pub u32);

/// Number of an ownership of a shard. The operator's planner grants it; it rises with each owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ShardGeneration(pub u64);

/// Name of a layer within its lakebase. Two owners of a shard never create the same name, since their generations differ.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct LayerId {
    /// The branch whose shard wrote the layer. Branches that were made of it may refer to the layer.
    pub branch: BranchId,
    /// The shard whose owner wrote the layer. After a split or merge other shards may refer to it.
    pub shard: ShardId,
    /// The generation of the owner that wrote the layer.
    pub generation: ShardGeneration,
    /// Counts the layers of that owner, from 1.
    pub number: u64,
}

/// Leaves the branch out.
impl fmt::Display for LayerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}/{:016x}-{:016x}", self.shard.0, self.generation.0, self.number)
    }
}

/// Name of one entry of a layer map. A shard that was merged from others may use several pieces of one layer, with different keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PieceId {
    pub layer: LayerId,
    /// The first key of the piece.
    pub begin: Key,
}

/// Identity of a layer file. All checksums of the file are seeded with it, so that no part of another layer can pass for one of
/// this.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LayerIdentity {
    pub cluster: ClusterId,
    pub id: LayerId,
    /// [`crate::Striping::stripe_blocks`] of the lakebase.
    pub stripe_blocks: u32,
}

/// Positions above `after`, up to and including `through`. They are record ends, because the LSN of a value is the *end* of its
/// record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LsnRange {
    /// End of the last record before the range.
    pub after: Lsn,
    /// End of the last record in the range.
    pub through: Lsn,
}

impl LsnRange {
    pub fn contains(&self, lsn: Lsn) -> bool {
        self.after < lsn && lsn <= self.through
    }
}

/// The kinds of layers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum LayerKind {
    /// The changes of its keys within a range of LSNs.
    Delta,
    /// All pages of its keys as of one LSN. A key that the layer lacks has no value at this LSN.
    Image,
}

/// What is known of a layer without reading its index. A manifest keeps this of each layer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LayerDescription {
    pub id: LayerId,
    pub kind: LayerKind,
    /// 0 for a frozen open layer, which has all keys of the shard, and for layers gathered from such; 1 for a compacted one.
    pub level: u8,
    /// The keys that the layer covers.
    pub keys: KeyRange,
    /// The positions that the layer covers; in an image layer, `after` equals `through`. The file itself may name a shorter
    /// range: see [`LayerDescription::is_of`].
    pub lsns: LsnRange,
    /// Length of the file. A layer without values has a file, too.
    pub file_bytes: u64,
    pub values: u64,
    /// The longest chain of a key in the layer: values that a read needs, back to one that starts the page or to the layer's
    /// beginning.
    pub chain_max: u32,
    /// Whether only a piece of the file counts, because a split, merge or branch cut it: the file may have values outside `keys` and
    /// behind `lsns`, which readers must skip ([`LayerDescription::covers`]). Sizes and counts are those of the whole file.
    pub is_cut: bool,
}

impl LayerDescription {
    pub fn piece(&self) -> PieceId {
        PieceId { layer: self.id, begin: self.keys.begin }
    }

    /// Whether a value of the file belongs to this piece of it.
    pub fn covers(&self, key: Key, lsn: Lsn) -> bool {
        self.keys.contains(key) && lsn <= self.lsns.through
    }

    /// Whether a manifest's description belongs to the layer whose file describes itself as `file`. A delta layer may be extended
    /// to later positions at which its keys did not change, and any layer may be cut: both change the manifest and not the file.
    pub fn is_of(&self, file: &LayerDescription) -> bool {
        let may_end_there = self.kind == LayerKind::Delta && (self.is_cut || self.lsns.through >= file.lsns.through);
        let through = if may_end_there { self.lsns.through } else { file.lsns.through };
        let keys = if self.is_cut { self.keys.intersection(&file.keys) } else { file.keys };
        *self == LayerDescription { keys, lsns: LsnRange { through, ..file.lsns }, is_cut: self.is_cut, ..*file }
    }
}

/// What a value does to its key's page.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum ValueKind {
    /// A WAL record that changes the page. Stored as 1, the following kinds as 2, 3 and 4.
    Record = 1,
    /// A WAL record that initializes the page, or has an image of it.
    InitRecord = 2,
    Image = 3,
    /// The page no longer exists. The value is empty.
    Absent = 4,
}

impl ValueKind {
    /// Whether a read needs no older values.
    pub const fn starts_page(self) -> bool {
        !matches!(self, ValueKind::Record)
    }

    pub(crate) const fn from_number(number: u8) -> Option<ValueKind> {
        Some(match number {
            1 => ValueKind::Record,
            2 => ValueKind::InitRecord,
            3 => ValueKind::Image,
            4 => ValueKind::Absent,
            _ => return None,
        })
    }
}

/// A value with its key, as merges read it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub key: Key,
    /// End of the value's WAL record.
    pub lsn: Lsn,
    pub kind: ValueKind,
    pub value: alloc::vec::Vec<u8>,
}
