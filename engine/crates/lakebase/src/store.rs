//! Reads the description of a lakebase from object storage.

use std::time::Duration;

use pgtypes::{BranchId, ClusterId};
use remote_storage::{
    BranchError, BranchListJson, BranchLists, ClusterDescription, ClusterError, RemoteStorage, RetryPolicies,
    RetryPolicy, ShardMaps, ShardRange, StorageError, block_on,
};
use shardstore::{BranchStepError, ShardMap};

use crate::LogArguments;

/// Object storage has answered, but has no such lakebase, or the lakebase no such branch.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoLakebase {
    #[error("{url}: no lakebase {cluster} there; `lakebase import` makes one")]
    Cluster { url: String, cluster: ClusterId },
    #[error("{url}: lakebase {cluster} has no branch {branch}; `lakebase inspect branches` lists those that it has")]
    Branch { url: String, cluster: ClusterId, branch: BranchId },
}

/// How long to retry when the operator runs this command: half of the time that it waits, so that it gets an error message
/// instead of a timeout. The operator repeats the command itself.
pub(crate) const OF_OPERATOR: Duration = Duration::from_secs(4);
/// How long to retry for a person, who would have to start the command again.
pub(crate) const OF_USER: Duration = Duration::from_secs(30);

/// Reads the description of a branch, by default of the main one. Retries for `patience`.
///
/// # Errors
/// Object storage does not answer, or has no such lakebase or branch.
pub(crate) fn read_description(
    url: &str,
    cluster: ClusterId,
    branch: Option<BranchId>,
    patience: Duration,
) -> Result<ClusterDescription, Box<dyn std::error::Error>> {
    let lists = BranchLists::new(open(url, patience)?, cluster);
    block_on(lists.description(branch)).map_err(|error| explained(url, cluster, error))
}

/// Reads the branch list, and counts the bytes that each branch holds alone.
///
/// # Errors
/// Object storage does not answer, or has no such lakebase.
pub(crate) fn read_branches(url: &str, cluster: ClusterId) -> Result<BranchListJson, Box<dyn std::error::Error>> {
    let lists = BranchLists::new(open(url, OF_OPERATOR)?, cluster);
    let list = block_on(lists.current()).map_err(|error| explained(url, cluster, error))?;
    Ok(BranchListJson::answer(&list, &block_on(lists.alone_bytes(&list))?))
}

/// Whether a store has the `cluster.json` of a lakebase, readable or not.
pub(crate) fn has_lakebase(storage: &RemoteStorage, cluster: ClusterId) -> Result<bool, StorageError> {
    match block_on(ClusterDescription::get(storage, cluster)) {
        Err(ClusterError::Storage(error)) if error.is_not_found() => Ok(false),
        Err(ClusterError::Storage(error)) => Err(error),
        _ => Ok(true),
    }
}

fn explained(url: &str, cluster: ClusterId, error: BranchError) -> Box<dyn std::error::Error> {
    let url = url.to_owned();
    match error {
        BranchError::Cluster(ClusterError::Storage(error)) if error.is_not_found() => {
            NoLakebase::Cluster { url, cluster }.into()
        }
        BranchError::Unfit(BranchStepError::Removed(branch) | BranchStepError::NotMade(branch)) => {
            NoLakebase::Branch { url, cluster, branch }.into()
        }
        error => error.into(),
    }
}

/// Like [`read_with_map`], with the shards that serve today in place of the first ones.
///
/// # Errors
/// Those of [`read_with_map`].
pub(crate) fn read_cluster(
    url: &str,
    log: LogArguments,
    patience: Duration,
) -> Result<ClusterDescription, Box<dyn std::error::Error>> {
    let (description, map) = read_with_map(url, log, patience)?;
    Ok(ClusterDescription { shards: map.serving.into_iter().map(ShardRange::from).collect(), ..description })
}

/// Like [`read_description`], but also reads the newest shard map.
///
/// # Errors
/// Those of [`read_description`], or the shard map is damaged.
pub(crate) fn read_with_map(
    url: &str,
    log: LogArguments,
    patience: Duration,
) -> Result<(ClusterDescription, ShardMap), Box<dyn std::error::Error>> {
    let description = read_description(url, log.cluster, Some(log.branch), patience)?;
    let map = block_on(ShardMaps::new(open(url, patience)?, description.log()).current(&description))?;
    Ok((description, map))
}

fn open(url: &str, patience: Duration) -> Result<RemoteStorage, remote_storage::OpenError> {
    let policies = RetryPolicies::default();
    let attempt_timeout = patience.min(policies.read.attempt_timeout);
    let read = RetryPolicy { budget: patience, attempt_timeout, ..policies.read };
    RemoteStorage::open_with(url, RetryPolicies { read, ..policies })
}
