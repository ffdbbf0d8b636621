//! Ingest: takes batches of records in order, as fast as uploads and compaction allow.
//!
//! `feed.rs` gets the batches; `intake.rs` turns their records into values of the open layer.

use std::time::Duration;

use filter::Batch;
use layers::{Key, PutError, level0_height};
use pgtypes::Lsn;
use shardstore::ShardMachine;

use crate::{intake::COPIES_MAX, owner::Owner};

/// Most frozen layers in memory: one that is being written, and another one. Ingest waits when this is reached.
const FROZEN_MAX: usize = 2;

/// Records that are ingested before readers on the same core get their turn.
const ITEMS_PER_TURN: usize = 512;

/// Durable layers that may wait for their first merge. A read of a page that changes all the time visits all of them. Beyond this
/// number, ingest waits before each further layer ([`Owner::until_merged`]).
const UNMERGED_MAX: usize = 32;

/// Longest such wait. If compaction cannot go on, slow ingest is better than none, and readers that wait for WAL wait longer than
/// this.
const UNMERGED_PAUSE: Duration = Duration::from_secs(2);

/// A batch was not ingested, or only in part. Requesting it again from the shard's position does no harm.
#[derive(Debug, thiserror::Error)]
pub enum IngestError {
    /// The batch does not follow the shard's position.
    #[error("batch begins at {after}, this shard is at {position}")]
    Gap {
        /// Where the batch begins.
        after: Lsn,
        /// The shard's position, where the batch should begin.
        position: Lsn,
    },
    /// A record cannot be decoded: it was damaged on its way, or the sender has another version. Its changes are unknown, so no
    /// later record can be ingested either.
    #[error("{0}")]
    Undecodable(String),
    /// The open layer refused a value: a bug of this program.
    #[error("value of {key:?} at {lsn}: {cause}")]
    Put {
        key: Key,
        lsn: Lsn,
        /// Why the open layer refused the value.
        cause: PutError,
    },
    #[error("stopping")]
    Stopping,
}

impl Owner {
    /// Ingests a batch. Skips records that were already ingested.
    ///
    /// # Errors
    /// [`IngestError`].
    pub async fn take_in(&self, batch: Batch) -> Result<(), IngestError> {
        self.positions.observe_log(batch.term, batch.commit_lsn);
        let position = self.positions.ingested();
        if batch.after != position {
            // A heartbeat, or a batch that was sent twice.
            let is_known = batch.through <= position;
            return if is_known { Ok(()) } else { Err(IngestError::Gap { after: batch.after, position }) };
        }
        if batch.through <= position {
            return Ok(());
        }
        self.until_room().await?;
        self.until_merged().await;
        self.intake.begin_length_lists(!self.storage.holds_uploads())?;
        if self.intake.has_length_lists() && !self.storage.manifest().has_length_lists {
            self.storage.tell(ShardMachine::handle_length_lists);
        }
        for (number, item) in batch.items.into_iter().enumerate() {
            // Skips records that were ingested before the connection broke within this batch.
            if item.end > self.positions.applied() {
                self.intake.take_item(item)?;
            }
            if number % ITEMS_PER_TURN == ITEMS_PER_TURN - 1 {
                driver::yield_now().await;
            }
        }
        self.intake.end_batch(batch.through, batch.summary)
    }

    /// Waits while too many bytes or layers are on their way to object storage.
    async fn until_room(&self) -> Result<(), IngestError> {
        const FULL: &str = "ingest waits: object storage or the local disk does not take layers";
        let backlog_max = self.process.config.ingest.backlog_bytes_max;
        let has_room = || {
            let state = self.state.borrow();
            let is_full = state.frozen().len() >= FROZEN_MAX || state.copies().len() >= COPIES_MAX;
            !is_full && self.backlog_bytes() < backlog_max
        };
        if has_room() {
            return Ok(());
        }
        let room = std::pin::pin!(self.tasks.until_some(|| (has_room() || self.tasks.is_stopping()).then_some(())));
        // Writing a layer takes about a second, which is not worth a message.
        let patience = std::pin::pin!(driver::sleep(Duration::from_secs(10)));
        if let futures_util::future::Either::Right(((), room)) = futures_util::future::select(room, patience).await {
            self.troubles.report(FULL, &format!("{} bytes wait", self.backlog_bytes()));
            room.await;
        }
        self.troubles.solved(FULL);
        if self.tasks.is_stopping() { Err(IngestError::Stopping) } else { Ok(()) }
    }

    /// Slows ingest down to the speed of compaction, once for each layer. The resulting lag slows down writers.
    ///
    /// Does not wait while a request for a base backup waits for WAL. In a failover there is no writer to slow down, and the new
    /// primary cannot start until the shard has the end of the log.
    async fn until_merged(&self) {
        // A page server that only reads object storage does not compact.
        let compacts = !self.process.config.safekeepers.is_empty();
        let has_to_wait = || self.is_compaction_behind() && !self.demand.is_base_backup_waiting();
        if !self.intake.take_has_frozen() || !compacts || !has_to_wait() {
            return;
        }
        self.process.metrics.compaction_waits.inc();
        let merged = self.tasks.until_some(|| (!has_to_wait() || self.tasks.is_stopping()).then_some(()));
        if self.process.config.ingest.test_stall_compaction {
            return merged.await;
        }
        let _ = driver::timeout(UNMERGED_PAUSE, merged).await;
    }

    fn is_compaction_behind(&self) -> bool {
        level0_height(self.storage.manifest().layers.iter()) > UNMERGED_MAX
    }
}
