//! Removes archived WAL that no page server can need any more.
//!
//! Only page servers depend on the archive, and only when no safekeeper still has the WAL that their shard needs next. A replica
//! whose WAL is gone from both is restarted from the last checkpoint, and exports read pages instead of WAL. The owner of a
//! shard continues from the last manifest that it wrote, and a new owner from the newest manifest that it finds: WAL before these
//! manifests is never read again. The decision uses only what the object store says. What page servers report to safekeepers may
//! be wrong, and then the archive is the last copy of the WAL:
//!
//! - *Every shard counts* that is not retired: those in the shard map and every other shard that has a directory. If a shard has
//!   no manifest, or an unreadable one, nothing is removed. The same holds if there is no `cluster.json`, or if the log is no made
//!   branch of the lakebase.
//! - *The shard map has to be the same afterwards*. An heir that joins meanwhile may begin before the manifests that were read.
//! - *Every manifest of a shard counts*, not only the newest. A replaced owner may still have been writing a manifest: that one
//!   is then the highest, although the new owner started from the manifest before it. The manifest that the new owner started
//!   from stays at least until the new owner has written its own (see [`crate::ShardOwner::put_manifest`]), which ends no
//!   earlier. So the lowest of the existing manifests is always at or before the position from which any owner continues, now or
//!   later: WAL that may be removed once may be removed for ever.
//! - *A list of manifests counts only if the next list is the same*. A list that is made while manifests are written and removed
//!   may miss both an old manifest and the new one that replaced it.
//! - *The history stays*: WAL is kept from the shard's latest horizon on, not only from the end of its manifests. Replicas that
//!   lag read that part. It also helps to rebuild lost layers, and in case one of the rules above is wrong. At most
//!   `HISTORY_BYTES_MAX` stay for that: a history of days is in the layers already. Earlier horizons do not count, since an idle
//!   shard keeps its last but one manifest for ever.
//!
//! Any number of safekeepers may do this at the same time: removing a missing segment does nothing. If a safekeeper uploads an
//! old segment late, the next run removes it.

use std::collections::BTreeSet;

use layers::ShardId;
use pgtypes::Lsn;
use thiserror::Error;

use super::{ARCHIVE_SEGMENT_BYTES, WalArchive};
use crate::{
    branch_lists::{BranchError, BranchLists},
    cluster::ClusterError,
    error::StorageError,
    keys,
    shard_maps::ShardMaps,
    shard_store::{ShardError, ShardStore},
};

/// Segments that one call lists and removes at most: one request each for the list and the removal.
const SEGMENTS_MAX: usize = 1000;
/// The most WAL that stays in front of the end of a manifest.
const HISTORY_BYTES_MAX: u64 = 16 << 30;
/// How often the list of a shard's manifests may change while they are read, before the call fails.
const LISTINGS_MAX: u32 = 10;

/// Result of [`WalArchive::remove_unneeded`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Removal {
    /// WAL before this position is not needed any more; safekeepers need not archive it either.
    pub needed_from: Lsn,
    pub segments: usize,
    /// Whether to call again: this call removed as many segments as one call may.
    pub may_go_on: bool,
}

/// Why no WAL was removed.
#[derive(Debug, Error)]
pub enum RemovalError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Cluster(#[from] BranchError),
    #[error(transparent)]
    Shard(#[from] ShardError),
    /// A shard without a manifest may need all of the WAL.
    #[error("shard {shard:08x} has no manifest: it may need all of the WAL", shard = shard.0)]
    NoManifest { shard: ShardId },
    #[error("a split or merge took a step while the manifests were read")]
    MapChanged,
}

impl WalArchive {
    /// Removes segments that no page server needs any more, the oldest first, at most `SEGMENTS_MAX`. Returns `None` if the store
    /// has no page service for this log: then all WAL is kept.
    ///
    /// # Errors
    /// See [`RemovalError`]. No WAL that is still needed was removed.
    pub async fn remove_unneeded(&self) -> Result<Option<Removal>, RemovalError> {
        let Some(needed_from) = self.needed_from().await? else { return Ok(None) };
        let segments = self.storage.list_first(&keys::wal(self.log), SEGMENTS_MAX).await?;
        let is_unneeded = |start: Lsn| start.advance(ARCHIVE_SEGMENT_BYTES) <= needed_from;
        let keys = segments.into_iter().map(|segment| segment.key);
        let unneeded: Vec<_> = keys.filter(|key| keys::segment_start(key).is_some_and(is_unneeded)).collect();
        let count = unneeded.len();
        self.storage.delete(unneeded).await?;
        Ok(Some(Removal { needed_from, segments: count, may_go_on: count == SEGMENTS_MAX }))
    }

    /// Start of the WAL that a page server may still need, now or later. `None` if the store has no page service for this log.
    async fn needed_from(&self) -> Result<Option<Lsn>, RemovalError> {
        let lists = BranchLists::new(self.storage.clone(), self.log.cluster);
        let cluster = match lists.description(Some(self.log.branch)).await {
            Ok(cluster) => cluster,
            Err(BranchError::Cluster(ClusterError::Storage(error))) if error.is_not_found() => return Ok(None),
            Err(BranchError::Unfit(_)) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let maps = ShardMaps::new(self.storage.clone(), self.log);
        let map = maps.current(&cluster).await?;
        let directories = self.storage.list_directories(&keys::shards(self.log)).await?;
        let others = directories.iter().filter_map(|name| keys::shard(name));
        let others = others.filter(|shard| map.version == 0 || !map.is_retired(*shard));
        let shards: BTreeSet<_> = map.live().map(|span| span.shard).chain(others).collect();
        let mut needed_from = Lsn::MAX;
        for shard in shards {
            needed_from = needed_from.min(self.oldest_kept(shard).await?);
        }
        if maps.current(&cluster).await?.version == map.version {
            Ok(Some(needed_from))
        } else {
            Err(RemovalError::MapChanged)
        }
    }

    /// The position from which the shard keeps WAL: its history's beginning, or the end of a manifest that is earlier.
    async fn oldest_kept(&self, shard: ShardId) -> Result<Lsn, RemovalError> {
        let store = ShardStore::new(self.storage.clone(), self.log, shard);
        let mut versions = store.manifest_versions().await?;
        for _ in 0..LISTINGS_MAX {
            let (mut oldest, mut history) = (None, Lsn::INVALID);
            let mut all_read = true;
            for version in &versions {
                match store.manifest(*version).await {
                    Ok(manifest) => {
                        let bound = Lsn(manifest.through.record_end.0.saturating_sub(HISTORY_BYTES_MAX));
                        oldest = Some(oldest.unwrap_or(Lsn::MAX).min(manifest.through.record_end));
                        history = history.max(manifest.horizon).max(bound);
                    }
                    Err(ShardError::Storage(error)) if error.is_not_found() => all_read = false,
                    Err(error) => return Err(error.into()),
                }
            }
            let listed_again = store.manifest_versions().await?;
            if all_read && listed_again == versions {
                return oldest.map(|end| end.min(history)).ok_or(RemovalError::NoManifest { shard });
            }
            versions = listed_again;
        }
        Err(ShardError::ManifestsChange(keys::directory(self.log, shard, keys::Kind::Manifests)).into())
    }
}
