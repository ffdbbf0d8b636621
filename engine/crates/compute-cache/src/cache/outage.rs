//! Logs failed reads: one line when a shard stops answering, one when it answers again, and one for each lost page.
//!
//! Knows nothing about the causes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use layers::ShardId;
use pageclient::{BlockRead, PageError, ShardAddress};
use pgtypes::Instant;

/// Most lost pages that are remembered as logged. At this number all are forgotten, and logged again when they are read.
const LOGGED_PAGES_MAX: usize = 4096;

/// The shards that do not answer, and the lost pages that were logged.
#[derive(Default)]
pub struct Outages {
    silent: BTreeMap<ShardId, Outage>,
    logged_pages: BTreeSet<(u32, u32, u32, u8, u32)>,
}

struct Outage {
    since: Instant,
    failed_blocks: u64,
}

impl Outages {
    /// Forgets shards that no longer exist.
    pub fn replace_shards(&mut self, shards: &[ShardAddress]) {
        self.silent.retain(|silent, _| shards.iter().any(|shard| shard.shard == *silent));
    }

    /// Notes that a read, begun at `began`, failed because its shard does not answer as it should.
    pub fn note_silence(&mut self, error: &PageError, blocks: u32, began: Instant) {
        let outage = self.silent.entry(error.shard).or_insert_with(|| {
            tracing::error!(shard = error.shard.0, "reads of PostgreSQL fail: {error}");
            Outage { since: began, failed_blocks: 0 }
        });
        outage.failed_blocks += u64::from(blocks);
    }

    /// Notes that a shard answers, but cannot return a page.
    pub fn note_lost(&mut self, read: &BlockRead, shard: ShardId, error: &impl Display) {
        if self.logged_pages.len() >= LOGGED_PAGES_MAX {
            self.logged_pages.clear();
        }
        let relation = read.relation;
        let name = (relation.tablespace, relation.database, relation.relation, read.fork as u8, read.first_block);
        if self.logged_pages.insert(name) {
            tracing::error!(shard = shard.0, "a read of PostgreSQL fails: {error}");
        }
    }

    /// Notes that a read of this shard succeeded.
    pub fn note_answer(&mut self, shard: ShardId, now: Instant) {
        if let Some(outage) = self.silent.remove(&shard) {
            tracing::info!(
                shard = shard.0,
                seconds = now.since(outage.since).as_secs(),
                failed_blocks = outage.failed_blocks,
                "the shard answers again"
            );
        }
    }
}
