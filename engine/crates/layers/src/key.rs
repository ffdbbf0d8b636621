//! Keys: the names under which a page server stores values, in one total order.
//!
//! A key names a thing, such as a block, and not a version of it: the LSN is stored beside the key. A key does not name a branch
//! either: a layer belongs to exactly one branch ([`crate::LayerIdentity`]), and the same key means the same thing in a branch
//! and in its parent.

use core::fmt;

use wal::{Fork, RelFileLocator};

pub const KEY_BYTES: usize = 22;

/// A key. Its fields are big-endian, so that keys sort as their bytes do: `hash u32, kind u8, tablespace u32, database u32,
/// relation u32, fork u8, block u32`.
///
/// The hash is that of relation number and stripe (`docs/formats/layers.md`); all metadata but notes and lists of lengths has the hash 0.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key([u8; KEY_BYTES]);

/// The order of the bytes, compared as two integers instead of by a call of `memcmp`: keys are compared several times for each
/// value.
impl Ord for Key {
    fn cmp(&self, other: &Key) -> core::cmp::Ordering {
        self.words().cmp(&other.words())
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// What a key names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum KeyKind {
    /// A piece of cluster state that is not stored in pages; it lies on the shard of hash 0.
    Metadata(Metadata),
    /// A page of an SLRU; it lies on the shard of hash 0.
    Slru(Slru, u32),
    /// Length of the part of a fork that lies in one stripe, in blocks. It also tells whether the relation exists.
    StripeSize {
        relation: RelFileLocator,
        fork: Fork,
        stripe: u32,
    },
    Block {
        relation: RelFileLocator,
        fork: Fork,
        block: u32,
    },
}

/// Cluster state that is not stored in pages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Metadata {
    /// Contents of `pg_control`: checkpoint, counters, settings.
    Checkpoint,
    /// `pg_filenode.map` of a database; database 0 stands for the global map.
    RelationMap { tablespace: u32, database: u32 },
    /// The fact that a database has a directory in a tablespace.
    Database { tablespace: u32, database: u32 },
    /// State of a prepared transaction, by its full transaction id.
    TwoPhase(u64),
    /// Replayed position of a replication origin, by the origin's number.
    Origin(u16),
    /// An advisory file (statistics, free-space maps), by the number that the page server gave it.
    Advisory(u32),
    /// A chain of notes for the history. Every shard writes its own, at the first hash of its range.
    Notes { hash: u32, topic: u8 },
    /// A logical replication slot, by a hash of its name.
    Slot(u64),
    /// A list of the lengths of stripes, at the first hash of the part of the hash space that it covers.
    Lengths { hash: u32 },
}

/// The SLRUs whose contents are in WAL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Slru {
    /// `pg_xact`.
    TransactionStatus,
    /// `pg_multixact/offsets`.
    MultixactOffsets,
    /// `pg_multixact/members`.
    MultixactMembers,
    /// `pg_commit_ts`.
    CommitTimestamps,
}

impl Slru {
    /// In the order of their numbers.
    pub const ALL: [Slru; 4] =
        [Slru::TransactionStatus, Slru::MultixactOffsets, Slru::MultixactMembers, Slru::CommitTimestamps];

    /// Directory of the SLRU's files, for messages.
    pub const fn directory(self) -> &'static str {
        ["pg_xact", "pg_multixact/offsets", "pg_multixact/members", "pg_commit_ts"][self as usize]
    }
}

/// The bytes are no key of a kind that this version knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("unknown kind of key")]
pub struct UnknownKey;

/// Numbers of [`KeyKind`] as stored in keys.
mod kind {
    pub const METADATA: u8 = 0;
    pub const SLRU: u8 = 1;
    pub const STRIPE_SIZE: u8 = 2;
    pub const BLOCK: u8 = 3;
}

/// Numbers of [`Metadata`] as stored in keys.
mod metadata {
    pub const CHECKPOINT: u8 = 0;
    pub const RELATION_MAP: u8 = 1;
    pub const DATABASE: u8 = 2;
    pub const TWO_PHASE: u8 = 3;
    pub const ORIGIN: u8 = 4;
    pub const ADVISORY: u8 = 5;
    pub const NOTES: u8 = 6;
    pub const SLOT: u8 = 7;
    pub const LENGTHS: u8 = 8;
}

/// How relations are divided into stripes, runs of blocks that lie on one shard. Fixed for the life of a lakebase
/// (`cluster.json`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Striping {
    /// Blocks of a stripe, at least 1.
    pub stripe_blocks: u32,
}

impl Striping {
    /// Stripes of 16 MiB.
    pub const DEFAULT: Striping = Striping { stripe_blocks: 2048 };

    /// Number of the stripe that has the block.
    pub const fn stripe_of(self, block: u32) -> u32 {
        block / self.stripe_blocks
    }

    /// Key of a block of a relation.
    pub fn block(self, relation: RelFileLocator, fork: Fork, block: u32) -> Key {
        let hash = stripe_hash(relation.relation, self.stripe_of(block));
        Key::relation(hash, kind::BLOCK, relation, fork, block)
    }

    /// Key of the length of a fork within a stripe. It lies on the same shard as the stripe's blocks.
    pub fn stripe_size(self, relation: RelFileLocator, fork: Fork, stripe: u32) -> Key {
        Key::relation(stripe_hash(relation.relation, stripe), kind::STRIPE_SIZE, relation, fork, stripe)
    }
}

/// Place of a stripe in the hash space, at least 1. Stored in keys: the function must never change.
///
/// Tablespace and database do not enter the hash, so that the blocks of a copied database lie on the same shards as the
/// originals. The mixing is that of SplitMix64's output (Steele, Lea, Flood: *Fast splittable pseudorandom number generators*,
/// 2014).
pub fn stripe_hash(relation: u32, stripe: u32) -> u32 {
    let mut mixed = (u64::from(relation) << 32 | u64::from(stripe)).wrapping_add(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^= mixed >> 31;
    ((mixed >> 32) as u32).max(1)
}

impl Key {
    /// At or before every key.
    pub const MIN: Key = Key([0; KEY_BYTES]);
    /// Behind every key: no kind has this number.
    pub const MAX: Key = Key([0xFF; KEY_BYTES]);

    /// The smallest key at a place in the hash space.
    pub fn first_of_hash(hash: u32) -> Key {
        let mut bytes = [0; KEY_BYTES];
        bytes[..4].copy_from_slice(&hash.to_be_bytes());
        Key(bytes)
    }

    fn relation(hash: u32, kind: u8, relation: RelFileLocator, fork: Fork, number: u32) -> Key {
        let numbers = [relation.tablespace, relation.database, relation.relation];
        Key::compose(hash, kind, numbers, fork_number(fork), number)
    }

    /// Key of a piece of metadata.
    pub fn metadata(what: Metadata) -> Key {
        let (number, [a, b, c]) = match what {
            Metadata::Checkpoint => (metadata::CHECKPOINT, [0; 3]),
            Metadata::RelationMap { tablespace, database } => (metadata::RELATION_MAP, [tablespace, database, 0]),
            Metadata::Database { tablespace, database } => (metadata::DATABASE, [tablespace, database, 0]),
            Metadata::TwoPhase(xid) => (metadata::TWO_PHASE, [0, (xid >> 32) as u32, xid as u32]),
            Metadata::Origin(id) => (metadata::ORIGIN, [0, 0, u32::from(id)]),
            Metadata::Advisory(id) => (metadata::ADVISORY, [0, 0, id]),
            Metadata::Slot(number) => (metadata::SLOT, [0, (number >> 32) as u32, number as u32]),
            Metadata::Lengths { hash } => return Key::compose(hash, kind::METADATA, [0; 3], metadata::LENGTHS, 0),
            Metadata::Notes { hash, topic } => {
                return Key::compose(hash, kind::METADATA, [0, 0, topic.into()], metadata::NOTES, 0);
            }
        };
        Key::compose(0, kind::METADATA, [a, b, c], number, 0)
    }

    /// Key of a page of an SLRU.
    pub fn slru(slru: Slru, page: u32) -> Key {
        Key::compose(0, kind::SLRU, [0; 3], slru as u8, page)
    }

    /// Key of the list of an SLRU's pages in an answer of the page protocol. Layers do not have it, and no page has its number.
    pub fn slru_list(slru: Slru) -> Key {
        Key::slru(slru, u32::MAX)
    }

    fn compose(hash: u32, kind: u8, numbers: [u32; 3], fork: u8, block: u32) -> Key {
        let mut bytes = [0; KEY_BYTES];
        bytes[..4].copy_from_slice(&hash.to_be_bytes());
        bytes[4] = kind;
        for (to, number) in bytes[5..17].as_chunks_mut::<4>().0.iter_mut().zip(numbers) {
            to.copy_from_slice(&number.to_be_bytes());
        }
        bytes[17] = fork;
        bytes[18..].copy_from_slice(&block.to_be_bytes());
        Key(bytes)
    }

    /// The key with these bytes. Accepts unknown kinds, since bounds of ranges need none.
    pub const fn from_bytes(bytes: [u8; KEY_BYTES]) -> Key {
        Key(bytes)
    }

    /// The key's bytes, as files have them.
    pub const fn to_bytes(self) -> [u8; KEY_BYTES] {
        self.0
    }

    /// The bytes as two integers that compare in the same order.
    fn words(&self) -> (u128, u64) {
        let (first, rest) = self.0.split_at(16);
        let (mut high, mut low) = ([0; 16], [0; 8]);
        high.copy_from_slice(first);
        low[..rest.len()].copy_from_slice(rest);
        (u128::from_be_bytes(high), u64::from_be_bytes(low))
    }

    fn u32_at(&self, at: usize) -> u32 {
        self.0[at..at + 4].iter().fold(0, |number, byte| number << 8 | u32::from(*byte))
    }

    /// The key's place in the hash space.
    pub fn hash(self) -> u32 {
        self.u32_at(0)
    }

    /// Decodes what the key names.
    ///
    /// # Errors
    /// The key is a bound of a range, or a later version wrote it.
    pub fn kind(self) -> Result<KeyKind, UnknownKey> {
        let [tablespace, database, relation, block] = [5, 9, 13, 18].map(|at| self.u32_at(at));
        let fork = self.0[17];
        let locator = RelFileLocator { tablespace, database, relation };
        Ok(match self.0[4] {
            kind::METADATA => KeyKind::Metadata(match fork {
                metadata::CHECKPOINT => Metadata::Checkpoint,
                metadata::RELATION_MAP => Metadata::RelationMap { tablespace, database },
                metadata::DATABASE => Metadata::Database { tablespace, database },
                metadata::TWO_PHASE => Metadata::TwoPhase(u64::from(database) << 32 | u64::from(relation)),
                metadata::ORIGIN => Metadata::Origin(relation as u16),
                metadata::ADVISORY => Metadata::Advisory(relation),
                metadata::SLOT => Metadata::Slot(u64::from(database) << 32 | u64::from(relation)),
                metadata::LENGTHS => Metadata::Lengths { hash: self.hash() },
                metadata::NOTES => Metadata::Notes { hash: self.hash(), topic: relation as u8 },
                _ => return Err(UnknownKey),
            }),
            kind::SLRU => KeyKind::Slru(*Slru::ALL.get(usize::from(fork)).ok_or(UnknownKey)?, block),
            kind::STRIPE_SIZE => KeyKind::StripeSize { relation: locator, fork: fork_of_number(fork)?, stripe: block },
            kind::BLOCK => KeyKind::Block { relation: locator, fork: fork_of_number(fork)?, block },
            _ => return Err(UnknownKey),
        })
    }

    /// The next key in order; for [`Key::MAX`] the key itself.
    #[must_use]
    pub fn next(self) -> Key {
        let mut bytes = self.0;
        for byte in bytes.iter_mut().rev() {
            let (next, overflowed) = byte.overflowing_add(1);
            *byte = next;
            if !overflowed {
                return Key(bytes);
            }
        }
        Key::MAX
    }
}

/// Number of a fork in PostgreSQL (`ForkNumber`).
fn fork_number(fork: Fork) -> u8 {
    match fork {
        Fork::Main => 0,
        Fork::FreeSpaceMap => 1,
        Fork::VisibilityMap => 2,
        Fork::Init => 3,
    }
}

fn fork_of_number(number: u8) -> Result<Fork, UnknownKey> {
    let forks = [Fork::Main, Fork::FreeSpaceMap, Fork::VisibilityMap, Fork::Init];
    forks.get(usize::from(number)).copied().ok_or(UnknownKey)
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind() {
            Ok(kind) => write!(f, "{:08X} {kind:?}", self.hash()),
            Err(_) => self.0.iter().try_for_each(|byte| write!(f, "{byte:02X}")),
        }
    }
}

/// Keys from `begin` up to, but not including, `end`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct KeyRange {
    pub begin: Key,
    /// The first key behind the range.
    pub end: Key,
}

impl KeyRange {
    pub const ALL: KeyRange = KeyRange { begin: Key::MIN, end: Key::MAX };

    /// The keys of all SLRU pages. Those of metadata lie before them.
    pub fn slrus() -> KeyRange {
        KeyRange { begin: Key::slru(Slru::TransactionStatus, 0), end: Key::slru_list(Slru::CommitTimestamps) }
    }

    pub fn contains(&self, key: Key) -> bool {
        self.begin <= key && key < self.end
    }

    pub fn is_empty(&self) -> bool {
        self.begin >= self.end
    }

    /// The keys that both ranges have; an empty range if there are none.
    #[must_use]
    pub fn intersection(&self, other: &KeyRange) -> KeyRange {
        KeyRange { begin: self.begin.max(other.begin), end: self.end.min(other.end) }
    }
}

/// The part of the hash space that a shard has: from `begin` up to, but not including, `end` (at most 2^32).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct HashRange {
    /// The shard whose range begins with 0 has the metadata.
    pub begin: u64,
    /// The first place behind the range.
    pub end: u64,
}

impl HashRange {
    pub const ALL: HashRange = HashRange { begin: 0, end: 1 << 32 };

    /// Part number `index` of the hash space, divided into `count` equal parts; `index < count`.
    pub fn even_part(index: u32, count: u32) -> HashRange {
        let bound = |index: u64| (index << 32) / u64::from(count);
        HashRange { begin: bound(u64::from(index)), end: bound(u64::from(index) + 1) }
    }

    /// Whether the shard has this key.
    pub fn contains(&self, key: Key) -> bool {
        (self.begin..self.end).contains(&u64::from(key.hash()))
    }

    /// Whether the two ranges have a hash in common.
    pub fn overlaps(&self, other: &HashRange) -> bool {
        self.begin < other.end && other.begin < self.end
    }

    /// The shard's keys. They form one range, because the hash comes first in a key.
    pub fn keys(&self) -> KeyRange {
        let bound = |hash: u64| u32::try_from(hash).map_or(Key::MAX, Key::first_of_hash);
        KeyRange { begin: bound(self.begin), end: bound(self.end) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELATION: RelFileLocator = RelFileLocator { tablespace: 1663, database: 5, relation: 16384 };

    #[test]
    fn keys_decode_to_what_they_name() {
        let striping = Striping::DEFAULT;
        let table = [
            (Key::metadata(Metadata::Checkpoint), KeyKind::Metadata(Metadata::Checkpoint)),
            (Key::metadata(Metadata::TwoPhase(7 << 32 | 9)), KeyKind::Metadata(Metadata::TwoPhase(7 << 32 | 9))),
            (Key::metadata(Metadata::Slot(7 << 32 | 9)), KeyKind::Metadata(Metadata::Slot(7 << 32 | 9))),
            (Key::metadata(Metadata::Origin(9)), KeyKind::Metadata(Metadata::Origin(9))),
            (Key::slru(Slru::CommitTimestamps, 3), KeyKind::Slru(Slru::CommitTimestamps, 3)),
            (
                striping.stripe_size(RELATION, Fork::Init, 2),
                KeyKind::StripeSize { relation: RELATION, fork: Fork::Init, stripe: 2 },
            ),
            (
                striping.block(RELATION, Fork::VisibilityMap, 5000),
                KeyKind::Block { relation: RELATION, fork: Fork::VisibilityMap, block: 5000 },
            ),
        ];
        for (key, kind) in table {
            assert_eq!(Ok(kind), key.kind());
            assert_eq!(key, Key::from_bytes(key.to_bytes()));
        }
        assert_eq!(Err(UnknownKey), Key::MAX.kind());
    }

    /// Reads of neighbouring blocks need one range of keys, and the stripe's length lies close to them.
    #[test]
    fn blocks_of_a_stripe_are_neighbours() {
        let key = |block| Striping::DEFAULT.block(RELATION, Fork::Main, block);
        assert!((0..2047).all(|block| key(block).next() == key(block + 1)));
        assert_eq!(key(2047).hash(), key(0).hash());
        assert_ne!(key(2048).hash(), key(0).hash());
        assert_eq!(key(2048).hash(), Striping::DEFAULT.stripe_size(RELATION, Fork::Main, 1).hash());
        assert!(Key::slru(Slru::CommitTimestamps, u32::MAX) < Key::first_of_hash(1));
    }

    /// Each shard copies its part of a database by itself.
    #[test]
    fn copied_database_stays_on_its_shards() {
        let copy = RelFileLocator { database: 6, ..RELATION };
        let hash = |relation| Striping::DEFAULT.block(relation, Fork::Main, 77).hash();
        assert_eq!(hash(RELATION), hash(copy));
    }

    /// If this hash changes, all stored layers become unreadable.
    #[test]
    fn stripe_hash_never_changes() {
        assert_eq!([0xE220_A839, 0x910A_2DEC], [stripe_hash(0, 0), stripe_hash(0, 1)]);
    }

    #[test]
    fn even_parts_cover_every_key_once() {
        for count in [1, 2, 3, 7, 100] {
            let shards: alloc::vec::Vec<_> = (0..count).map(|index| HashRange::even_part(index, count)).collect();
            assert_eq!(Key::MIN, shards[0].keys().begin);
            assert_eq!(Key::MAX, shards[count as usize - 1].keys().end);
            for (left, right) in shards.iter().zip(&shards[1..]) {
                assert_eq!(left.keys().end, right.keys().begin);
            }
            for block in (0..2_000_000).step_by(2048) {
                let key = Striping::DEFAULT.block(RELATION, Fork::Main, block);
                assert_eq!(1, shards.iter().filter(|shard| shard.contains(key) && shard.keys().contains(key)).count());
            }
        }
    }

    #[test]
    fn stripes_spread_evenly_over_shards() {
        let mut counts = [0u32; 16];
        for stripe in 0..16_000 {
            counts[(stripe_hash(16384, stripe) >> 28) as usize] += 1;
        }
        assert!(counts.iter().all(|count| (850..1150).contains(count)), "{counts:?}");
    }
}
