//! Why work on backups fails.

use layers::Key;
use pgtypes::ClusterId;
use remote_storage::{BranchError, ClusterError, Obstacle, OpenError, ShardError, StorageError};
use thiserror::Error;

/// The object of a layer is missing or archived, or fails its checksums.
#[derive(Debug, Error)]
#[error("{object} is {}: {cause}", if *.is_archived { "archived" } else { "damaged" })]
pub struct Damage {
    /// URL of the object.
    pub object: String,
    pub cause: String,
    /// The keys with values in damaged blocks; none if the layer's index cannot be read.
    pub keys: Vec<Key>,
    pub is_archived: bool,
}

/// No variant is `transparent`: code that walks the causes of an error has to find the [`StorageError`].
#[derive(Debug, Error)]
pub enum BackupError {
    #[error("{0}")]
    Open(#[from] OpenError),
    /// A request to the store at `url` failed.
    #[error("{url}: {source}")]
    Storage { url: String, source: StorageError },
    #[error("{0}")]
    Shard(#[from] ShardError),
    #[error("{0}")]
    Branch(#[from] BranchError),
    #[error("{0}")]
    Cluster(#[from] ClusterError),
    #[error("{0}")]
    Damaged(#[from] Damage),
    /// There is no such backup. The text says which there are.
    #[error("{0}")]
    NoBackup(String),
    /// The request cannot be met. The text says what to do.
    #[error("{0}")]
    Refused(String),
    /// A record is damaged, or has another format.
    #[error("{object}: {cause}")]
    Record { object: String, cause: String },
    #[error("object {number} of the stream is missing: {object}")]
    StreamLacks { number: u64, object: String },
    #[error("object {number} of the stream cannot be used: {object}: {cause}")]
    StreamDamaged { number: u64, object: String, cause: String },
    /// Unlike a damaged object, it is of use to a newer engine.
    #[error("object {number} of the stream cannot be used: {object}: {cause}")]
    StreamNewer { number: u64, object: String, cause: backup_stream::ObjectError },
    /// A seal, an end or its cancellation is refused, or a backup behind a seal.
    #[error("{0}")]
    Stream(#[from] backup_stream::Refusal),
    /// The lakebase's objects do not fit together at this moment; they may at the next.
    #[error("{0}")]
    Unsettled(String),
    #[error("lakebase {0} still copies layers from the backup that it was restored from: back it up when that is done")]
    Borrowing(ClusterId),
    #[error("scratch directory {directory}: {source}")]
    Scratch { directory: String, source: std::io::Error },
    #[error("interrupted")]
    Interrupted,
}

impl BackupError {
    /// Whether a store has answered that an object does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, BackupError::Storage { source, .. } if source.is_not_found())
    }

    pub fn is_blocked_by(&self, wanted: Obstacle) -> bool {
        matches!(self, BackupError::Storage { source: StorageError::Blocked { obstacle, .. }, .. } if *obstacle == wanted)
    }

    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, BackupError::Storage { source, .. } if source.is_denied())
    }
}

/// Waits for a request. Its error names the store, since there are two.
pub(crate) fn ask<'a, T, F: Future<Output = Result<T, StorageError>>>(
    storage: &'a remote_storage::RemoteStorage,
    request: impl FnOnce(&'a remote_storage::RemoteStorage) -> F,
) -> Result<T, BackupError> {
    remote_storage::block_on(request(storage))
        .map_err(|source| BackupError::Storage { url: storage.url().to_owned(), source })
}
