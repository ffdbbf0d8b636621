//! `[page_service]` and `[backpressure]` of `compute.toml`: the source of pages without a base backup, and when it slows the
//! writer down.
//!
//! Knows nothing about connections. The doc comments of the fields become `docs/reference/configuration.md`.

use std::time::Duration;

use compute_cache::{CacheLimits, DropWrites, Evict, LagLimits};
use layers::Striping;
use member_files::{Change, DurationText};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    config_values::text_duration,
    shard_map::{ShardConfig, ShardMap, check_shards},
};

/// With a smaller cache than this, the blocks that are needed at the same moment might not fit: with `work_mem` sorts and 16
/// blocks per read for each of a hundred backends these are a few MiB.
pub const CACHE_BYTES_MIN: u64 = 16 << 20;

/// A hundred chunks. With fewer, blocks might be evicted again and again before their readers wake up.
const BLOCK_MAP_BYTES_MIN: u64 = 64 << 10;

/// For tests of whole lakebases, whose operator writes the file: `drop_writes` and `skip_replay` are `always`.
const ALWAYS_VARIABLE: &str = "LAKEBASE_ALWAYS_DROP_AND_SKIP";

/// `[page_service]`: the page servers that this compute reads from.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PageServiceConfig {
    /// Blocks per stripe, as in `cluster.json`. It never changes in a lakebase.
    #[serde(default = "default_stripe_blocks")]
    #[schemars(extend("change" = Change::NextStart))]
    pub stripe_blocks: u32,
    /// Most bytes of relation blocks in PGDATA; eviction begins at 15/16 of this. 0 means as many as the disk holds while 256 MiB
    /// stay free.
    #[serde(default)]
    pub cache_bytes: u64,
    /// Memory for the block map's knowledge of cached blocks; 0 derives it from `cache_bytes` and the limit of memory
    /// (`docs/reference/compute.md`, Memory).
    #[serde(default)]
    pub block_map_bytes: u64,
    /// When blocks are evicted from the cache.
    #[serde(default)]
    pub evict: Evict,
    /// When pages that page servers have are not written to the local disk.
    #[serde(default)]
    pub drop_writes: DropWrites,
    /// When a replica leaves the changes of pages that it does not have to the page servers.
    #[serde(default)]
    pub skip_replay: SkipReplay,
    /// Whether a primary lists the blocks that it reads most, and a new primary or replica fetches them. Switch it off to
    /// measure a cold cache.
    #[serde(default = "default_hot_blocks")]
    pub hot_blocks: bool,
    /// How long a query waits for a page before it fails with an I/O error.
    #[serde(default = "default_fill_timeout", deserialize_with = "text_duration")]
    #[schemars(with = "DurationText")]
    pub fill_timeout: Duration,
    /// Version of the shard map in `shards`. `PUT /v1/shards` needs a higher one.
    #[serde(default)]
    #[schemars(extend("change" = Change::NextStart))]
    pub version: u64,
    /// The shard map that the agent starts with. Together the ranges must cover 0 to 4294967296. A running agent gets a new map
    /// by `PUT /v1/shards`.
    #[schemars(extend("change" = Change::NextStart))]
    pub shards: Vec<ShardConfig>,
}

/// `[backpressure]`: when writes slow down because storage lags.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BackpressureConfig {
    /// Bytes of committed WAL that the slowest shard has not ingested: above this the writer is slowed down.
    pub ingest_lag_bytes: u64,
    /// Bytes of committed WAL that the slowest shard has not written to object storage: above this the writer is slowed down.
    /// Make it a quarter of the room for WAL on the safekeepers' disks, as the operator does (`docs/reference/safekeeper.md`, How
    /// large a disk).
    pub durable_lag_bytes: u64,
}

impl Default for BackpressureConfig {
    fn default() -> Self {
        let LagLimits { ingest_lag_bytes, durable_lag_bytes } = LagLimits::default();
        Self { ingest_lag_bytes, durable_lag_bytes }
    }
}

/// When a replica skips WAL records whose pages it does not have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, serde::Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[repr(u32)]
pub enum SkipReplay {
    /// While its replay is 1 MiB or a second behind the WAL that it has received; VACUUM's records always.
    #[default]
    WhenBehind = vfs_abi::SKIP_WHEN_BEHIND,
    /// It does the least work, and has only the pages that its queries read.
    Always = vfs_abi::SKIP_ALWAYS,
    /// It fetches every page that the primary changes.
    Never = vfs_abi::SKIP_NEVER,
}

impl PageServiceConfig {
    /// Overrides two keys if [`ALWAYS_VARIABLE`] is set.
    pub(crate) fn apply_test_variable(&mut self) {
        if std::env::var_os(ALWAYS_VARIABLE).is_some() {
            (self.drop_writes, self.skip_replay) = (DropWrites::Always, SkipReplay::Always);
        }
    }

    /// Gives `block_map_bytes` its value, unless the file has one. `disk_bytes` is the size of the cache's file system.
    pub(crate) fn size_block_map(&mut self, disk_bytes: u64) {
        if self.block_map_bytes == 0 {
            let cache_bytes = if self.cache_bytes == 0 { disk_bytes } else { self.cache_bytes };
            self.block_map_bytes = compute_cache::block_map_bytes(cache_bytes, member_files::memory_limit());
        }
    }

    /// The keys that the cache needs.
    pub fn cache_limits(&self) -> CacheLimits {
        CacheLimits {
            cache_bytes: self.cache_bytes,
            block_map_bytes: self.block_map_bytes,
            evict: self.evict,
            drop_writes: self.drop_writes,
            fill_timeout: self.fill_timeout,
        }
    }

    /// How relations are divided into stripes.
    pub fn striping(&self) -> Striping {
        Striping { stripe_blocks: self.stripe_blocks }
    }

    /// Checks the values.
    ///
    /// # Errors
    /// Says which key is wrong, and why.
    pub fn check(&self) -> Result<(), String> {
        if self.stripe_blocks == 0 {
            return Err("page_service.stripe_blocks: must be above 0".into());
        }
        if self.cache_bytes != 0 && self.cache_bytes < CACHE_BYTES_MIN {
            return Err(format!("page_service.cache_bytes: must be 0 (no limit) or at least {CACHE_BYTES_MIN}"));
        }
        if (1..BLOCK_MAP_BYTES_MIN).contains(&self.block_map_bytes) {
            return Err(format!("page_service.block_map_bytes: must be 0 (derived) or at least {BLOCK_MAP_BYTES_MIN}"));
        }
        check_shards(&self.shards).map_err(|error| format!("page_service.shards: {error}"))
    }

    /// The shard map with which the agent begins.
    pub fn shard_map(&self) -> ShardMap {
        ShardMap { version: self.version, shards: self.shards.clone() }
    }
}

impl BackpressureConfig {
    /// The keys in the form that the cache needs.
    pub fn lag_limits(&self) -> LagLimits {
        LagLimits { ingest_lag_bytes: self.ingest_lag_bytes, durable_lag_bytes: self.durable_lag_bytes }
    }

    /// Checks the values.
    ///
    /// # Errors
    /// Says which key is wrong, and why.
    pub fn check(&self) -> Result<(), String> {
        // With a lower limit every flush would be slowed down: a shard gets WAL only after its commit.
        const LAG_BYTES_MIN: u64 = 1 << 20;
        for (name, value) in
            [("ingest_lag_bytes", self.ingest_lag_bytes), ("durable_lag_bytes", self.durable_lag_bytes)]
        {
            if value < LAG_BYTES_MIN {
                return Err(format!("backpressure.{name}: must be at least {LAG_BYTES_MIN}"));
            }
        }
        Ok(())
    }
}

fn default_stripe_blocks() -> u32 {
    Striping::DEFAULT.stripe_blocks
}

fn default_hot_blocks() -> bool {
    true
}

fn default_fill_timeout() -> Duration {
    Duration::from_secs(60)
}

#[cfg(test)]
mod tests {
    use layers::ShardGeneration;

    use super::*;

    const GOOD: &str = r#"
[[shards]]
shard = 1
generation = 3
begin = 2147483648
end = 4294967296
pages = "127.0.0.1:2"
[[shards]]
shard = 0
begin = 0
end = 2147483648
pages = "127.0.0.1:1"
"#;

    fn parse(source: &str) -> Result<PageServiceConfig, String> {
        let config: PageServiceConfig = member_files::from_toml(source)?;
        config.check().map(|()| config)
    }

    #[test]
    fn shard_order_is_free_and_other_keys_have_defaults() {
        let config = parse(GOOD).expect("valid");
        assert_eq!((2048, 0, Evict::AsNeeded), (config.stripe_blocks, config.cache_bytes, config.evict));
        assert_eq!(Duration::from_secs(60), config.fill_timeout);
        assert_eq!(ShardGeneration(3), config.shards[0].generation);
        assert_eq!(ShardGeneration(0), config.shards[1].generation);
    }

    #[test]
    fn bad_values_are_refused_with_their_key() {
        let cases = [
            ("shard = 1", "shard = 0", "shard 0 appears twice"),
            ("begin = 2147483648", "begin = 2147483649", "does not follow on 2147483648"),
            ("begin = 2147483648", "begin = 2147483647", "does not follow on 2147483648"),
            ("end = 4294967296", "end = 4294967295", "end at 4294967295"),
            ("end = 4294967296", "end = 4294967297", "does not follow"),
            ("\n[[shards]]\nshard = 1", "block_map_bytes = 4096\n[[shards]]\nshard = 1", "block_map_bytes"),
            ("\n[[shards]]\nshard = 1", "cache_bytes = 4096\n[[shards]]\nshard = 1", "cache_bytes"),
            ("\n[[shards]]\nshard = 1", "stripe_blocks = 0\n[[shards]]\nshard = 1", "stripe_blocks"),
            ("\n[[shards]]\nshard = 1", "evict = \"never\"\n[[shards]]\nshard = 1", "never"),
            ("pages = \"127.0.0.1:1\"", "pages = \"127.0.0.1\"", "HOST:PORT"),
            ("pages = \"127.0.0.1:1\"", "page = \"127.0.0.1:1\"", "unknown field"),
        ];
        for (from, to, expected) in cases {
            assert!(GOOD.contains(from), "{from}");
            let message = parse(&GOOD.replacen(from, to, 1)).expect_err(to);
            assert!(message.contains(expected), "{to}: {message}");
        }
        assert!(parse("shards = []").expect_err("none").contains("0 entries"));
    }

    #[test]
    fn backpressure_has_defaults_and_minimums() {
        assert!(BackpressureConfig::default().check().is_ok());
        let low: BackpressureConfig = member_files::from_toml("ingest_lag_bytes = 10").expect("parsed");
        assert_eq!(4 << 30, low.durable_lag_bytes);
        assert!(low.check().expect_err("too low").contains("backpressure.ingest_lag_bytes"));
    }
}
