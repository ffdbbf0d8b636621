//! Fetches everything from which the PGDATA of a replica is made, from page servers and safekeepers.
//!
//! The order matters: the newest metadata name the last checkpoint, then a lease keeps its redo position, and only then
//! everything is read as of that position.

use std::{collections::BTreeMap, time::Duration};

use backup::{
    CheckpointRecord, CheckpointRecordError, Contents, LastCheckpoint, PlanError, RelationPages, is_taken_newest,
};
use compute_proposer::{Greeting, TailError, fetch_tail};
use driver::now;
use futures_util::{TryFutureExt, future::try_join3};
use pageclient::{BlockRead, Cause, ForkLengths, Metadata, PageClient, PageError};
use pgtypes::Lsn;
use wal::{Fork, RelFileLocator};
use wire::page::{NEWEST, PageErrorCode};

use crate::{cache::LEASE_SECONDS, pages::read, start_metadata::start_metadata};

/// Longest time for one request of a base backup, unless parts of its answer keep arriving. After that the agent reports the
/// delay and asks again.
pub const BASE_BACKUP_LIMIT: Duration = Duration::from_secs(10);

/// Everything from which a PGDATA as of a checkpoint's redo position is made.
#[derive(Debug)]
pub struct ReplicaBase {
    /// The log's last checkpoint.
    pub checkpoint: CheckpointRecord,
    /// The lengths of all forks of all relations.
    pub lengths: ForkLengths,
    /// All values that are not pages of relations. Free-space maps and configuration files are the newest ones.
    pub metadata: Metadata,
    pub init_forks: InitForks,
}

/// The pages of the init fork of each unlogged relation.
#[derive(Debug)]
pub struct InitForks(BTreeMap<RelFileLocator, Vec<u8>>);

impl InitForks {
    /// The contents of the files that begin as copies of init forks, in the order of the plan.
    ///
    /// # Panics
    /// The plan was not made from the same [`ReplicaBase`].
    pub fn in_order_of(mut self, plan: &Contents) -> Vec<Vec<u8>> {
        let copies = plan.relations.iter().filter(|file| file.pages == RelationPages::CopyOfInit);
        copies.map(|file| self.0.remove(&file.relation).expect("the plan has the same lengths")).collect()
    }

    async fn fetch(client: &PageClient, lengths: &ForkLengths, at: Lsn) -> Result<InitForks, PageError> {
        let forks = lengths.forks.iter().filter(|fork| fork.fork == Fork::Init);
        let reads: Vec<BlockRead> = forks
            .map(|fork| BlockRead {
                relation: fork.relation,
                fork: Fork::Init,
                first_block: 0,
                count: fork.blocks,
                request_lsn: at,
                not_modified_since: at,
            })
            .collect();
        let pages = read(client, &reads).await?;
        Ok(InitForks(reads.iter().map(|read| read.relation).zip(pages).collect()))
    }
}

/// Why a replica cannot start, perhaps only for now.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaBaseError {
    /// A page server cannot answer.
    #[error(transparent)]
    Pages(#[from] PageError),
    /// No safekeeper has the checkpoint's record.
    #[error(transparent)]
    Tail(#[from] TailError),
    /// The metadata of the page service have no valid checkpoint.
    #[error("the page service's metadata: {0}")]
    Metadata(#[from] PlanError),
    /// The safekeeper's WAL has no valid checkpoint record.
    #[error(transparent)]
    Record(#[from] CheckpointRecordError),
    /// The last checkpoint lies before everything that page servers keep: there was none since the lakebase was imported.
    #[error("the log has no checkpoint to begin with, the next writer makes one: {0}")]
    NoCheckpoint(PageError),
    /// The checkpoint is older than a promotion whose changes clients of this agent's replicas have already seen.
    #[error(
        "the last checkpoint is older than a new primary whose changes clients have seen: waiting for its checkpoint"
    )]
    EarlierTimeline,
    /// The attempt has ended.
    #[error("the attempt is over")]
    Over,
}

/// Fetches the last checkpoint, and the relation lengths, metadata and init forks as of its redo position.
///
/// # Errors
/// See [`ReplicaBaseError`]; a later attempt may succeed.
pub async fn replica_base(
    client: &PageClient,
    safekeepers: &[String],
    greeting: &Greeting,
) -> Result<ReplicaBase, ReplicaBaseError> {
    let newest = client.metadata_without_slrus(NEWEST, now().after(BASE_BACKUP_LIMIT)).await?;
    let deadline = now().after(BASE_BACKUP_LIMIT);
    let (newest_files, newest): (Vec<_>, Vec<_>) = newest.values.into_iter().partition(is_taken_newest);
    let place = LastCheckpoint::of(newest)?;
    // An import ends with a clean stop. Its checkpoint record lies before the log, and before everything that shards have.
    client.take_lease(place.redo, LEASE_SECONDS, deadline).await.map_err(|error| match error.cause {
        Cause::Server { code: PageErrorCode::BelowHorizon, .. } => ReplicaBaseError::NoCheckpoint(error),
        _ => ReplicaBaseError::Pages(error),
    })?;
    let lengths = client.sizes(place.redo, deadline).map_err(ReplicaBaseError::from);
    let metadata = start_metadata(client, place.redo, deadline).map_err(ReplicaBaseError::from);
    let record = fetch_tail(safekeepers, greeting, place.bytes_begin(), place.end).map_err(ReplicaBaseError::from);
    let (lengths, mut metadata, record) = try_join3(lengths, metadata, record).await?;
    metadata.values.retain(|value| !is_taken_newest(value));
    metadata.values.extend(newest_files);
    let init_forks = InitForks::fetch(client, &lengths, place.redo).await?;
    Ok(ReplicaBase { checkpoint: place.read(&record)?, lengths, metadata, init_forks })
}
