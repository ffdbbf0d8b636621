//! Reads archived WAL for followers that are further behind than this safekeeper's disk reaches.

use std::sync::Arc;

use logstore::SEGMENT_BYTES;
use pgtypes::{LogId, Lsn};
use remote_storage::{ArchiveError, RemoteStorage, WalArchive};

use crate::followers::{ArchivedWal, FollowError};

/// Most followers that read the archive at a time, since each has a segment in memory. Further ones are told to try again.
const READERS_MAX: usize = 8;

/// The archive of this process, as followers use it.
pub struct ArchiveReader {
    storage: RemoteStorage,
    /// Each reader has a clone.
    places: Arc<()>,
}

impl ArchiveReader {
    pub fn new(storage: RemoteStorage) -> Self {
        Self { storage, places: Arc::new(()) }
    }

    /// The segment of `log` that has the position `begin`; `None` if the archive does not have it.
    ///
    /// # Errors
    /// There are too many readers, the segment is damaged, or object storage fails.
    pub async fn read(&self, log: LogId, begin: Lsn) -> Result<Option<ArchivedWal>, FollowError> {
        let place = self.places.clone();
        if Arc::strong_count(&place) > READERS_MAX + 1 {
            return Err(FollowError::Failed(format!("{READERS_MAX} followers read archived WAL already: try again")));
        }
        let start = begin.floor(SEGMENT_BYTES);
        match WalArchive::new(self.storage.clone(), log).get_segment(start).await {
            Ok(bytes) => Ok(Some(ArchivedWal { start, bytes: bytes.into(), _place: place })),
            Err(ArchiveError::Storage(error)) if error.is_not_found() => Ok(None),
            Err(error) => Err(FollowError::Failed(format!("read archived WAL from {start}: {error}"))),
        }
    }
}
