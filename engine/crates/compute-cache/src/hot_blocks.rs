//! The list of the blocks that a primary reads most, which new computes fetch first: `docs/formats/hot-blocks.md`.
//!
//! A block's *heat* is the sum of its usage counts in samples of PostgreSQL's shared buffers. Scans of large tables pass through
//! a few buffers only, so they add little. Pure; `cache/hot_fetch.rs` fetches the blocks.

use std::{cmp::Reverse, collections::HashMap};

use vfs_abi::buffer_sample::BlockName;

/// The list's name as an advisory file. Every released page server treats a name that ends in `_fsm` like a free-space map: it
/// answers without waiting for object storage. Every released agent accepts a file in `pg_stat`, where PostgreSQL ignores it.
pub const HOT_BLOCKS_FILE: &str = "pg_stat/lakebase_hot_fsm";

const VERSION: u8 = 1;
/// Most blocks of a list: 1 GiB, what a page server sends in some seconds.
const LISTED_MAX: usize = 1 << 17;
/// Most blocks with a heat, in 5.5 MB. At this number, all but the hottest [`LISTED_MAX`] are forgotten.
const COUNTED_MAX: usize = LISTED_MAX / 4 * 7;
/// All heat is halved after this many sampled blocks: three minutes of steady use. Idle time forgets nothing.
const HALF_LIFE_BLOCKS: u32 = 1 << 22;
/// A list is out of date once one part in this many of its blocks is new.
const NEW_PART: usize = 16;

/// The heat of the blocks of one primary.
#[derive(Default)]
pub struct HotBlocks {
    heat: HashMap<BlockName, u16>,
    sampled: u32,
    /// Blocks that have got a heat since the last list.
    new: usize,
}

impl HotBlocks {
    /// Takes over the last primary's list, and returns its blocks, the hottest first. They keep half of their heat, so that a
    /// short run does not lose the list. A list that cannot be read has no blocks.
    pub fn inherit(&mut self, list: &[u8]) -> Vec<BlockName> {
        let listed = decode(list).unwrap_or_default();
        for (class, name) in listed.iter().filter(|(class, _)| *class > 0) {
            self.add(*name, 1 << (class - 1));
        }
        self.new = 0;
        listed.into_iter().map(|(_, name)| name).collect()
    }

    /// Counts a block of a sample, with the usage count of its buffer.
    pub fn note(&mut self, name: BlockName, usage: u8) {
        self.add(name, u16::from(usage.max(1)));
        self.sampled += 1;
        if self.sampled == HALF_LIFE_BLOCKS {
            self.sampled = 0;
            // The order may have changed even if no block is new.
            self.new = LISTED_MAX;
            self.heat.retain(|_, heat| {
                *heat /= 2;
                *heat > 0
            });
        }
    }

    /// Whether a new list would differ enough from the last one.
    pub fn has_changed(&self) -> bool {
        self.new * NEW_PART > self.heat.len().min(LISTED_MAX)
    }

    /// The present list, and the number of its blocks.
    pub fn list(&mut self) -> (Vec<u8>, usize) {
        self.new = 0;
        let mut listed: Vec<_> = self.hottest().into_iter().map(|(heat, name)| (heat.ilog2(), name)).collect();
        listed.sort_unstable_by_key(|(class, name)| (Reverse(*class), *name));
        (encode(&listed), listed.len())
    }

    fn add(&mut self, name: BlockName, more: u16) {
        if self.heat.len() >= COUNTED_MAX {
            let kept = self.hottest();
            self.heat.clear();
            self.heat.extend(kept.into_iter().map(|(heat, name)| (name, heat)));
        }
        let heat = self.heat.entry(name).or_default();
        self.new += usize::from(*heat == 0);
        *heat = heat.saturating_add(more);
    }

    fn hottest(&self) -> Vec<(u16, BlockName)> {
        let mut blocks: Vec<_> = self.heat.iter().map(|(name, heat)| (*heat, *name)).collect();
        if blocks.len() > LISTED_MAX {
            blocks.select_nth_unstable_by_key(LISTED_MAX, |(heat, _)| Reverse(*heat));
            blocks.truncate(LISTED_MAX);
        }
        blocks
    }
}

/// Encodes blocks with their classes of heat. The blocks of one class and fork must be in ascending order.
fn encode(listed: &[(u32, BlockName)]) -> Vec<u8> {
    let mut bytes = vec![VERSION];
    let mut put = |mut number: u32| {
        while number >= 0x80 {
            bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        bytes.push(number as u8);
    };
    let head = |(class, name): &(u32, BlockName)| [*class, name.database, name.relation, name.fork.into()];
    for group in listed.chunk_by(|one, other| head(one) == head(other)) {
        head(&group[0]).into_iter().chain([group.len() as u32]).for_each(&mut put);
        let mut last = 0;
        group.iter().for_each(|(_, name)| put(name.block - std::mem::replace(&mut last, name.block)));
    }
    bytes
}

/// `None` if the list is damaged, too long, or of another version.
fn decode(list: &[u8]) -> Option<Vec<(u32, BlockName)>> {
    let rest = &mut list.strip_prefix(&[VERSION])?;
    let mut listed = Vec::new();
    while !rest.is_empty() {
        let [class, database, relation, fork, count] = std::array::from_fn(|_| take_number(rest));
        let class = class.filter(|class| *class < u16::BITS)?;
        let mut name = BlockName { database: database?, relation: relation?, fork: fork?.try_into().ok()?, block: 0 };
        for _ in 0..count.filter(|count| listed.len() + *count as usize <= LISTED_MAX)? {
            name.block = name.block.checked_add(take_number(rest)?)?;
            listed.push((class, name));
        }
    }
    Some(listed)
}

/// Takes an unsigned LEB128 number of at most 32 bits.
fn take_number(rest: &mut &[u8]) -> Option<u32> {
    let length = rest.iter().take(5).position(|byte| *byte < 0x80)? + 1;
    let bytes = rest.split_off(..length)?;
    bytes.iter().rev().fold(0, |number: u64, byte| number << 7 | u64::from(byte & 0x7F)).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(block: u32) -> BlockName {
        BlockName { database: 5, relation: 16_384, fork: 0, block }
    }

    fn listed(hot: &mut HotBlocks) -> Vec<u32> {
        HotBlocks::default().inherit(&hot.list().0).iter().map(|name| name.block).collect()
    }

    #[test]
    fn list_of_a_release_is_read() {
        let listed = decode(include_bytes!("../../../../tests/compat/hot_blocks/v1.list")).unwrap();
        let first = (5, BlockName { database: 0, relation: 1213, fork: 0, block: 0 });
        let last = (2, BlockName { database: 16_385, relation: 16_402, fork: 0, block: 271 });
        assert_eq!((4096, first, last), (listed.len(), listed[0], listed[4095]));
    }

    /// The example of `docs/formats/hot-blocks.md`.
    #[test]
    fn list_has_the_hottest_blocks_first() {
        let mut hot = HotBlocks::default();
        [(7, 1), (300, 5), (2, 4)].into_iter().for_each(|(block, usage)| hot.note(name(block), usage));
        let bytes = [1, 2, 5, 0x80, 0x80, 1, 0, 2, 2, 0xAA, 2, 0, 5, 0x80, 0x80, 1, 0, 1, 7];
        assert_eq!((bytes.to_vec(), 3), hot.list());
        assert_eq!(vec![2, 300, 7], listed(&mut hot));
    }

    #[test]
    fn hot_blocks_outlast_any_number_of_cold_ones() {
        let mut hot = HotBlocks::default();
        hot.note(name(u32::MAX), 5);
        for block in 0..3 * LISTED_MAX as u32 {
            hot.note(name(block), 1);
            assert!(hot.heat.len() <= COUNTED_MAX);
        }
        let blocks = listed(&mut hot);
        assert_eq!((u32::MAX, LISTED_MAX), (blocks[0], blocks.len()));
    }

    #[test]
    fn blocks_that_are_no_longer_read_are_forgotten() {
        let mut hot = HotBlocks::default();
        hot.note(name(1), 1);
        hot.note(name(2), 5);
        hot.sampled = HALF_LIFE_BLOCKS - 1;
        hot.note(name(2), 5);
        assert_eq!(vec![2], listed(&mut hot));
    }

    /// A lakebase that wakes for one query must not lose the list.
    #[test]
    fn inherited_blocks_are_listed_again() {
        let (mut last, mut next) = (HotBlocks::default(), HotBlocks::default());
        (0..100).for_each(|block| last.note(name(block), 5));
        assert!(last.has_changed());
        next.inherit(&last.list().0);
        next.note(name(500), 1);
        assert!(!last.has_changed() && !next.has_changed());
        assert_eq!((0..100).chain([500]).collect::<Vec<_>>(), listed(&mut next));
    }

    #[test]
    fn damaged_lists_are_harmless() {
        let list = encode(&[(15, name(3)), (15, name(u32::MAX)), (0, name(9))]);
        for (place, value) in (0..list.len()).flat_map(|place| (0..=255).map(move |value| (place, value))) {
            let mut damaged = list.clone();
            damaged[place] = value;
            assert!(HotBlocks::default().inherit(&damaged).len() < list.len());
            assert!(HotBlocks::default().inherit(&list[..place]).len() < 3);
        }
        let too_long: Vec<_> = (0..=LISTED_MAX as u32).map(|block| (1, name(block))).collect();
        assert_eq!(None, decode(&encode(&too_long)));
    }
}
