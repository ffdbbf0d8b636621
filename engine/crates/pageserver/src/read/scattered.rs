//! Reads small values that lie near each other in object storage with one request, along with the blocks between them.
//!
//! In an image layer each length of a relation is a block of 24 bytes, and an empty cluster has 800 of them. Between them lie the
//! pages of the catalogs, which a starting compute would ask for one after the other.

use std::ops::Range;

use layers::{Key, LayerId};
use pgtypes::Lsn;

use super::Lookup;
use crate::state::HeldIndexes;

/// The longest gap that is read. `pg_proc`, the largest catalog of a new database, has about 100 pages.
const GAP_BLOCKS_MAX: u32 = 128;
/// Most blocks in one request.
const RUN_BLOCKS_MAX: u32 = 512;

impl Lookup {
    /// Loads the blocks that `keys` need from object storage into memory. Takes the blocks between them from `spare_blocks`, and
    /// does nothing once those are used up. Leaves errors, missing indexes and single blocks to the reads of the keys.
    pub async fn prefetch_scattered(&self, keys: &[Key], lsn: Lsn, spare_blocks: &mut u64) {
        if *spare_blocks == 0 {
            return;
        }
        let mut wanted = Vec::new();
        self.blocks_not_in_memory(keys, lsn, Lsn::INVALID, &HeldIndexes::default(), &mut wanted);
        wanted.retain(|(layer, _)| !self.files.whereabouts(*layer).0);
        wanted.sort_unstable();
        wanted.dedup();
        let reads = runs(&wanted, spare_blocks).into_iter().map(async |(layer, run)| {
            let index = self.state.borrow().indexes().get(layer);
            if let Some(index) = index {
                self.files.prefetch(layer, &index, run).await;
            }
        });
        futures_util::future::join_all(reads).await;
    }
}

/// Covers `wanted`, which is ascending and has no block twice.
fn runs(wanted: &[(LayerId, u32)], spare_blocks: &mut u64) -> Vec<(LayerId, Range<u32>)> {
    let mut runs: Vec<(LayerId, Range<u32>)> = Vec::new();
    for &(layer, number) in wanted {
        if let Some((_, run)) = runs.last_mut().filter(|(last, _)| *last == layer)
            && number - run.end <= GAP_BLOCKS_MAX
            && number - run.start < RUN_BLOCKS_MAX
            && let Some(left) = spare_blocks.checked_sub((number - run.end).into())
        {
            (*spare_blocks, run.end) = (left, number + 1);
        } else {
            runs.push((layer, number..number + 1));
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_ends_at_a_long_gap_at_its_limit_at_another_layer_and_without_spare_blocks() {
        let [a, b] = [1, 2].map(|number| LayerId { number, ..LayerId::default() });
        let wanted = [(a, 0), (a, 1), (a, 131), (a, 259), (a, 387), (a, 515), (a, 643), (b, 5), (b, 15), (b, 17)];
        let mut spare_blocks = 3 * 127 + 9;

        let found = runs(&wanted, &mut spare_blocks);

        assert_eq!(vec![(a, 0..2), (a, 131..516), (a, 643..644), (b, 5..16), (b, 17..18)], found);
        assert_eq!(0, spare_blocks);
    }
}
