//! The limits within which the cache works. The agent takes them from `compute.toml` and checks them there.

use std::time::Duration;

use vfs_abi::blocks::BLOCK_BYTES;

/// The disk's budget for small files has this much room for free-space maps: those of 2,700 small tables, or of 256 GiB.
const MAP_BYTES_BESIDE_CACHE: u64 = 64 << 20;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The size of the cache, and how long a read may wait.
#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    /// Most bytes of relation blocks on the local disk; 0 for as many as the disk has room for.
    pub cache_bytes: u64,
    /// Memory for the chunks of the block map: see [`block_map_bytes`].
    pub block_map_bytes: u64,
    pub evict: Evict,
    pub drop_writes: DropWrites,
    /// How long a read waits for the page service before it fails with an I/O error.
    pub fill_timeout: Duration,
}

/// The memory for the block map of a cache of this size. The operator's `memory_settings.py` counts with the same rule.
///
/// A 64th of the cache lasts if five blocks are cached of each MiB on average. The block map gets no more than a 64th of
/// the memory, except that a cache without holes must fit into it with room to spare.
pub fn block_map_bytes(cache_bytes: u64, memory_limit: Option<u64>) -> u64 {
    const BYTES_MIN: u64 = 8 << 20;
    const ASSUMED_MEMORY: u64 = 4 << 30;
    (cache_bytes.min(memory_limit.unwrap_or(ASSUMED_MEMORY)) / 64).max(cache_bytes / 1024).max(BYTES_MIN)
}

/// When blocks are evicted from the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Evict {
    /// When the cache exceeds its limit, or the disk runs full.
    #[default]
    AsNeeded,
    /// Every block after each access, once its WAL is committed. A slow test mode, in which a wrong page shows at once.
    Always,
}

/// When pages that page servers have are not written to the local disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DropWrites {
    /// While PostgreSQL waits for that disk for longer than for the page service.
    #[default]
    WhenSlow,
    /// Also while page servers are away. A test mode, in which a wrong page shows at once.
    Always,
    /// Every page is written, however slow the disk is.
    Never,
}

/// The lags of the page service above which the writer is slowed down. Both are above 0.
#[derive(Clone, Copy, Debug)]
pub struct LagLimits {
    /// Bytes of committed WAL that a shard has not ingested.
    pub ingest_lag_bytes: u64,
    /// Bytes of committed WAL that a shard has not written to object storage.
    pub durable_lag_bytes: u64,
}

impl Default for LagLimits {
    fn default() -> Self {
        Self { ingest_lag_bytes: 256 << 20, durable_lag_bytes: 4 << 30 }
    }
}

impl CacheLimits {
    /// The blocks of the disk that free-space maps may take. They are never evicted, so they leave half of the cache.
    pub fn map_blocks_max(&self) -> u32 {
        let bytes = if self.cache_bytes == 0 { u64::MAX } else { MAP_BYTES_BESIDE_CACHE + self.cache_bytes / 2 };
        u32::try_from(bytes / BLOCK_BYTES).unwrap_or(u32::MAX)
    }

    /// What free-space maps of this many blocks leave of `cache_bytes`.
    pub fn bytes_beside_maps(&self, map_blocks: u32) -> u64 {
        let taken = (u64::from(map_blocks) * BLOCK_BYTES).saturating_sub(MAP_BYTES_BESIDE_CACHE);
        self.cache_bytes - taken.min(self.cache_bytes / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/unit/resources/test_memory_settings.py` has the same table.
    #[test]
    fn block_map_follows_the_cache_and_the_memory() {
        for (cache_gib, memory_gib, expected_mib) in
            [(10, Some(16), 160), (10, None, 64), (100, Some(16), 256), (1024, Some(16), 1024), (0, Some(1), 8)]
        {
            assert_eq!(expected_mib << 20, block_map_bytes(cache_gib << 30, memory_gib.map(|gib: u64| gib << 30)));
        }
    }
}
