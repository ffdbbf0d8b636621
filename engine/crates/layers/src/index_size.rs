//! Estimates the memory of indexes without reading them, and how many shards a lakebase needs for them.
//!
//! That memory follows the number of pages and records, however well they compress.

use crate::identity::{LayerDescription, LayerKind};

/// Memory for each key of a layer, with its first value.
const KEY_BYTES: u64 = 26;
/// Memory for each further value of a key.
const RECORD_BYTES: u64 = 11;
/// The indexes of a new shard take at most two thirds of what a page server has for them by default, so no split is due at once.
const FIRST_INDEX_BYTES_MAX: u64 = 512 << 20;

/// About the memory of a layer's index. A piece of a layer needs the index of the whole file.
pub fn index_bytes_of(layer: &LayerDescription) -> u64 {
    // A description does not count keys, but no key of a delta layer has much more than `chain_max` values.
    let keys = match layer.kind {
        LayerKind::Image => layer.values,
        LayerKind::Delta => layer.values / u64::from(layer.chain_max.max(1)),
    };
    index_bytes_of_pages(keys).saturating_add((layer.values - keys).saturating_mul(RECORD_BYTES))
}

/// About the memory of the indexes of image layers with so many pages.
pub fn index_bytes_of_pages(pages: u64) -> u64 {
    pages.saturating_mul(KEY_BYTES)
}

/// The number of shards for a new lakebase whose indexes take `index_bytes`: `least`, or more up to `most`. It prefers
/// powers of two, whose ranges end where the lists of lengths do.
pub fn first_shard_count(index_bytes: u64, least: u32, most: u32) -> u32 {
    let needed = index_bytes.div_ceil(FIRST_INDEX_BYTES_MAX).next_power_of_two();
    u32::try_from(needed).unwrap_or(u32::MAX).min(most).max(least)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use pgtypes::{BranchId, ClusterId, Lsn};
    use wal::{Fork, RelFileLocator};

    use super::*;
    use crate::{
        Index, Key, LayerId, LayerIdentity, LayerWriter, LsnRange, ShardGeneration, ShardId, Striping, ValueKind,
    };

    /// Empty pages make a tiny file, but their index is as large as that of full ones.
    #[test]
    fn estimate_is_near_the_memory_of_real_indexes() {
        let id = LayerId { branch: BranchId([2; 16]), shard: ShardId(0), generation: ShardGeneration(1), number: 1 };
        let striping = Striping::DEFAULT;
        let identity = LayerIdentity { cluster: ClusterId([1; 16]), id, stripe_blocks: striping.stripe_blocks };
        let relation = RelFileLocator { tablespace: 1663, database: 5, relation: 16384 };
        let lsns = LsnRange { after: Lsn(8), through: Lsn(1 << 40) };
        for records in [0, 1, 3, 20] {
            let mut writer = match records {
                0 => LayerWriter::image(identity, Key::MIN, lsns.through),
                _ => LayerWriter::delta(identity, 1, Key::MIN, lsns),
            };
            for block in 0..500 {
                let key = striping.block(relation, Fork::Main, block);
                if records == 0 {
                    writer.push(key, lsns.through, ValueKind::Image, &vec![0; 8192]).unwrap();
                }
                for record in 1..=records {
                    writer.push(key, Lsn((record << 25) + 8 * u64::from(block)), ValueKind::Record, &[7; 60]).unwrap();
                }
            }
            let layer = writer.finish(Key::MAX).unwrap();
            let place = layer.file.index;
            let bytes = &layer.output[place.offset as usize..][..place.bytes as usize];
            let real = Index::decode(&layer.file, bytes).unwrap().memory_bytes();
            let estimate = index_bytes_of(&layer.file.description);
            assert!((real * 3 / 4..real * 2).contains(&estimate), "{records} records: {estimate} for {real}");
        }
    }

    #[test]
    fn new_lakebase_gets_shards_by_its_pages_within_the_limits() {
        let count = |gib: u64, least, most| first_shard_count(index_bytes_of_pages(gib << 17), least, most);
        assert_eq!([1, 1, 2, 8, 64], [0, 100, 200, 1024, 1 << 20].map(|gib| count(gib, 1, 64)));
        assert_eq!([4, 4], [count(1, 4, 64), count(1024, 4, 0)]);
    }
}
