//! Decides when a missed block brings its neighbours along, so that a cold cache fills in runs instead of block by block.
//!
//! A block in a run costs a fraction of a single one, but may never be read. So runs begin only in a region of a file that has had
//! many misses. Pure.

use std::{collections::HashMap, ops::Range};

use vfs_abi::blocks::{BLOCK_BYTES, FileRef};

/// Misses are counted for each 32 MiB of a file.
const REGION_BLOCKS: u32 = 4096;
/// Single misses in a region before its runs begin.
const MISSES: u32 = 64;
/// Blocks of a run. Other reads may wait behind it.
const RUN_BLOCKS: u32 = 32;
/// Most regions that are counted: 128 GiB. Then the counts begin anew.
const REGIONS_MAX: usize = 4096;

/// The misses of one cache.
pub struct ReadAround {
    /// By slot and incarnation of the file, and by region.
    misses: HashMap<(u32, u32, u32), u32>,
    /// Regions that have had many misses, and how many of them the cache can hold. Beyond that, runs would be evicted unread.
    busy_regions: u64,
    busy_regions_max: u64,
}

impl ReadAround {
    /// Creates the state for a cache of `cache_bytes`; 0 means without limit.
    pub fn new(cache_bytes: u64) -> Self {
        let bytes = if cache_bytes == 0 { u64::MAX } else { cache_bytes };
        Self {
            misses: HashMap::new(),
            busy_regions: 0,
            busy_regions_max: bytes / BLOCK_BYTES / u64::from(REGION_BLOCKS),
        }
    }

    /// Counts the miss of a single block. Returns the run to fetch, if its region is due.
    pub fn note_miss(&mut self, file: FileRef, block: u32) -> Option<Range<u32>> {
        if self.misses.len() >= REGIONS_MAX {
            self.misses.clear();
        }
        let misses = self.misses.entry((file.slot, file.incarnation, block / REGION_BLOCKS)).or_default();
        *misses = misses.saturating_add(1);
        self.busy_regions += u64::from(*misses == MISSES);
        let first = block - block % RUN_BLOCKS;
        (*misses > MISSES && self.busy_regions <= self.busy_regions_max).then_some(first..first + RUN_BLOCKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: FileRef = FileRef { slot: 3, incarnation: 1 };

    #[test]
    fn runs_begin_only_in_the_region_with_many_misses() {
        let mut around = ReadAround::new(0);
        assert!((0..MISSES).all(|miss| around.note_miss(FILE, miss * 50).is_none()));
        assert_eq!(Some(96..128), around.note_miss(FILE, 101));
        assert_eq!(None, around.note_miss(FILE, REGION_BLOCKS));
        assert_eq!(None, around.note_miss(FileRef { incarnation: 2, ..FILE }, 101));
    }

    #[test]
    fn runs_end_when_the_regions_exceed_the_cache() {
        let mut around = ReadAround::new(64 << 20);
        let runs = |region| (0..=MISSES).filter_map(|_| around.note_miss(FILE, region * REGION_BLOCKS)).count();
        assert_eq!([1, 1, 0, 0], [0, 1, 2, 0].map(runs));
    }

    #[test]
    fn misses_all_over_a_large_database_bring_no_runs() {
        let mut around = ReadAround::new(0);
        for slot in (0..2 * REGIONS_MAX as u32).cycle().take(1_000_000) {
            assert_eq!(None, around.note_miss(FileRef { slot, ..FILE }, 0));
            assert!(around.misses.len() <= REGIONS_MAX);
        }
    }
}
