//! Finds copies that a lifecycle rule has moved to an archive tier. Lists show them like any other, but they cannot be read.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use remote_storage::{CopyName, Obstacle, StorageError, StoredCopy};

use crate::{
    backups::Backups,
    error::{BackupError, ask},
    record::Record,
};

/// What to do so that no further copy is archived.
pub(crate) const ADVICE: &str = "exempt backups from the lifecycle rule, or declare a `renewAfter` below its age";

const READS_AT_ONCE: usize = 64;
/// The most copies that a restore tries.
const SAMPLE_MAX: usize = 256;
/// By default, S3 archives no smaller object.
const ARCHIVED_BYTES_MIN: u64 = 128 << 10;

impl Backups {
    /// Fails if copies of `record` are archived, which no page server could read. Of a large backup it tries only a sample, so that
    /// a restore takes the same time at any size.
    pub(crate) fn check_readable(&self, record: &Record) -> Result<(), BackupError> {
        let sample = sample_of(&record.copies);
        if self.archived(sample.into_iter())?.is_empty() {
            Ok(())
        } else {
            self.refuse_archived(record, &record.copies)
        }
    }

    /// Fails if one of these `copies` of `record` is archived. Sends a request for each.
    pub(crate) fn refuse_archived(&self, record: &Record, copies: &[StoredCopy]) -> Result<(), BackupError> {
        let archived = self.archived(copies.iter())?;
        let Some(first) = archived.first() else { return Ok(()) };
        Err(BackupError::Refused(format!(
            "{} layers of backup {} are archived, such as {}: bring them back from the archive tier with your provider's tools, \
             or make a new backup",
            archived.len(),
            record.summary().number,
            self.storage.url_of(&first.key(self.cluster))
        )))
    }

    /// The archived ones of `copies`, if a sample has any. It has the oldest large copy, which a rule by age takes first, a random
    /// one for other rules, and those that a verification has marked.
    pub(crate) fn archived_by_sample(
        &self,
        copies: &[StoredCopy],
        is_marked: impl Fn(&StoredCopy) -> bool,
    ) -> Result<BTreeSet<CopyName>, BackupError> {
        let oldest = copies.iter().min_by_key(|copy| (copy.bytes < ARCHIVED_BYTES_MIN, copy.name.backup));
        let random = copies.get(uuid::Uuid::new_v4().as_fields().0 as usize % copies.len().max(1));
        let found = self.archived(copies.iter().filter(|copy| is_marked(copy)).chain(oldest).chain(random))?;
        if found.is_empty() { Ok(found) } else { self.archived(copies.iter()) }
    }

    /// Reads one byte of each copy.
    fn archived<'a>(&self, copies: impl Iterator<Item = &'a StoredCopy>) -> Result<BTreeSet<CopyName>, BackupError> {
        let reads = stream::iter(copies.map(|copy| copy.name)).map(async |name| {
            match self.storage.get_range(&name.key(self.cluster), 0..1).await {
                Err(StorageError::Blocked { obstacle: Obstacle::Archived, .. }) => Ok(Some(name)),
                // Damage is reported by the reader that needs the layer.
                Ok(_) | Err(StorageError::NotFound { .. } | StorageError::TooShort { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        });
        let found = ask(&self.storage, |_| reads.buffer_unordered(READS_AT_ONCE).try_collect::<Vec<_>>())?;
        Ok(found.into_iter().flatten().collect())
    }
}

/// At most [`SAMPLE_MAX`] copies, evenly spread over all ages. The first is the oldest large one, which a rule by age takes first.
fn sample_of(copies: &[StoredCopy]) -> Vec<&StoredCopy> {
    let mut by_age: Vec<&StoredCopy> = copies.iter().collect();
    by_age.sort_by_key(|copy| (copy.bytes < ARCHIVED_BYTES_MIN, copy.name.backup));
    by_age.into_iter().step_by(copies.len().div_ceil(SAMPLE_MAX).max(1)).collect()
}

#[cfg(test)]
mod tests {
    use layers::{LayerId, ShardGeneration, ShardId};
    use pgtypes::BranchId;

    use super::*;

    /// Regression: a restore sent a request for each layer before it began.
    #[test]
    fn restore_tries_all_copies_of_a_small_backup_and_a_bounded_sample_with_the_oldest_of_a_large_one() {
        for (count, tried) in [(0, 0), (256, 256), (8000, 250), (1_000_000, 256)] {
            let layer =
                LayerId { branch: BranchId([1; 16]), shard: ShardId(0), generation: ShardGeneration(1), number: 1 };
            let copy =
                |backup| StoredCopy { name: CopyName { backup, layer, checksum: None }, bytes: 1 << 20, made: 0 };
            let copies: Vec<StoredCopy> = (1..=count).rev().map(copy).collect();
            let sample = sample_of(&copies);
            assert_eq!((tried, copies.last()), (sample.len(), sample.first().copied()));
        }
    }
}
