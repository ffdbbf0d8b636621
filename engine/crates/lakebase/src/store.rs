//! Reads the description of a lakebase from object storage.

use std::time::Duration;

use pgtypes::ClusterId;
use remote_storage::{
    ClusterDescription, ClusterError, RemoteStorage, RetryPolicies, RetryPolicy, ShardMaps, ShardRange, block_on,
};
use shardstore::ShardMap;

use crate::LogArguments;

/// Object storage has answered, but has no such lakebase.
#[derive(Debug, thiserror::Error)]
#[error("{url}: no lakebase {cluster} there; `lakebase import` makes one")]
pub(crate) struct NoLakebase {
    url: String,
    cluster: ClusterId,
}

/// How long to retry when the operator runs this command: half of the time that it waits, so that it gets an error message
/// instead of a timeout. The operator repeats the command itself.
pub(crate) const OF_OPERATOR: Duration = Duration::from_secs(4);
/// How long to retry for a person, who would have to start the command again.
pub(crate) const OF_USER: Duration = Duration::from_secs(30);

/// Reads the `cluster.json` of a lakebase. Retries for `patience`.
///
/// # Errors
/// Object storage does not answer, or has no such lakebase.
pub(crate) fn read_description(
    url: &str,
    cluster: ClusterId,
    patience: Duration,
) -> Result<ClusterDescription, Box<dyn std::error::Error>> {
    match block_on(ClusterDescription::get(&open(url, patience)?, cluster)) {
        Err(ClusterError::Storage(error)) if error.is_not_found() => {
            Err(NoLakebase { url: url.to_owned(), cluster }.into())
        }
        description => Ok(description?),
    }
}

/// Like [`read_with_map`], with the shards that serve today in place of those of the import.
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

/// Like [`read_description`], but also checks the branch, and reads its newest shard map.
///
/// # Errors
/// Those of [`read_description`], the lakebase has another branch, or the shard map is damaged.
pub(crate) fn read_with_map(
    url: &str,
    log: LogArguments,
    patience: Duration,
) -> Result<(ClusterDescription, ShardMap), Box<dyn std::error::Error>> {
    let description = read_description(url, log.cluster, patience)?;
    if description.branch != log.branch {
        return Err(
            format!("{url}: lakebase {} has branch {}, not {}", log.cluster, description.branch, log.branch).into()
        );
    }
    let map = block_on(ShardMaps::new(open(url, patience)?, description.log()).current(&description))?;
    Ok((description, map))
}

fn open(url: &str, patience: Duration) -> Result<RemoteStorage, remote_storage::OpenError> {
    let policies = RetryPolicies::default();
    let attempt_timeout = patience.min(policies.read.attempt_timeout);
    let read = RetryPolicy { budget: patience, attempt_timeout, ..policies.read };
    RemoteStorage::open_with(url, RetryPolicies { read, ..policies })
}
