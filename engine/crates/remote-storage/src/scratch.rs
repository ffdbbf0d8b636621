//! Scratch objects: pages that a running compute has no room for, and that end with it. Each run of PostgreSQL has a *space*,
//! which a clean stop may hand on to the next run.
//!
//! A compute shows that it lives by giving its space a new first object every five minutes. Knows nothing about the pages.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use pgtypes::LogId;

use crate::{error::StorageError, keys, storage::RemoteStorage};

/// Objects that are listed and removed at a time: one request each for the list and the removal.
const OBJECTS_MAX: usize = 1000;
/// Rounds of one removal: 4 TB. The next search removes the rest.
const ROUNDS_MAX: usize = 1000;
/// A space is abandoned when this many searches in a row found it unchanged.
const UNCHANGED_MAX: u32 = 3;

/// The scratch objects of one log.
pub struct ScratchSpaces {
    storage: RemoteStorage,
    log: LogId,
}

/// What the searches so far have seen of each space: its first object, and how often that was unchanged.
#[derive(Default)]
pub struct ScratchWatch(BTreeMap<u128, (Option<String>, u32)>);

impl ScratchSpaces {
    pub fn new(storage: RemoteStorage, log: LogId) -> Self {
        Self { storage, log }
    }

    /// Creates an object, unless an earlier request has.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn put(&self, space: u128, object: u64, bytes: Vec<u8>) -> Result<(), StorageError> {
        self.storage.put_new(&keys::scratch_object(self.log, space, object), bytes).await.map(drop)
    }

    /// Reads a range of an object.
    ///
    /// # Errors
    /// It is not there or is shorter, or see [`StorageError`].
    pub async fn get(&self, space: u128, object: u64, range: Range<u64>) -> Result<Bytes, StorageError> {
        self.storage.get_range(&keys::scratch_object(self.log, space, object), range).await
    }

    /// Removes objects. Missing ones are no error.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn remove(&self, space: u128, objects: &[u64]) -> Result<(), StorageError> {
        self.storage.delete(objects.iter().map(|object| keys::scratch_object(self.log, space, *object)).collect()).await
    }

    /// Removes a space with its objects.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn remove_all(&self, space: u128) -> Result<(), StorageError> {
        let directory = keys::scratch_space(self.log, space);
        for _ in 0..ROUNDS_MAX {
            let objects = self.storage.list_first(&directory, OBJECTS_MAX).await?;
            if objects.is_empty() {
                break;
            }
            self.storage.delete(objects.into_iter().map(|object| object.key).collect()).await?;
        }
        self.storage.remove_directory(&directory).await
    }

    /// Searches for the spaces of computes that have ended, and removes them; returns their number. Call it at longer intervals
    /// than a compute's signs of life. No clocks are compared. `kept` is the space with the unlogged relations of a clean stop,
    /// which is never removed, and whose searches without a sign of life are counted anew.
    ///
    /// # Errors
    /// See [`StorageError`]. An error resets the counts in `watch`: the same outage may have kept computes from writing their
    /// signs of life.
    pub async fn remove_abandoned(&self, watch: &mut ScratchWatch, kept: Option<u128>) -> Result<usize, StorageError> {
        let (before, mut now, mut removed) = (std::mem::take(&mut watch.0), BTreeMap::new(), 0);
        for name in self.storage.list_directories(&keys::scratch(self.log)).await? {
            let Some(space) = u128::from_str_radix(&name, 16).ok().filter(|space| kept != Some(*space)) else {
                continue;
            };
            let first = self.storage.list_first(&keys::scratch_space(self.log, space), 1).await?;
            let first = first.into_iter().next().map(|object| object.key);
            let unchanged = before.get(&space).filter(|(was, _)| *was == first).map_or(0, |(_, times)| times + 1);
            if unchanged > 0 {
                // A store that is full or refuses writes has refused the compute's sign of life, too.
                let probe = format!("{}/probe", keys::scratch(self.log));
                self.storage.put(&probe, Vec::new()).await?;
                self.storage.delete(vec![probe]).await?;
            }
            if unchanged < UNCHANGED_MAX {
                now.insert(space, (first, unchanged));
            } else {
                self.remove_all(space).await?;
                removed += 1;
            }
        }
        watch.0 = now;
        Ok(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block_on;

    #[test]
    fn only_spaces_without_signs_of_life_are_removed() {
        let directory = std::env::temp_dir().join(format!("lakebase-scratch-{}", std::process::id()));
        let storage = RemoteStorage::open(&format!("file://{}", directory.display())).expect("opened");
        let (spaces, mut watch) = (ScratchSpaces::new(storage, LogId::default()), ScratchWatch::default());
        let (alive, ended, kept) = (1, 2, 3);
        block_on(async {
            assert_eq!(0, spaces.remove_abandoned(&mut watch, Some(kept)).await.expect("searched"));
            for space in [alive, ended, kept] {
                spaces.put(space, 100, vec![7; 10]).await.expect("written");
            }
            let mut removed = Vec::new();
            for sign in (0..5).rev() {
                spaces.put(alive, sign, Vec::new()).await.expect("written");
                removed.push(spaces.remove_abandoned(&mut watch, Some(kept)).await.expect("searched"));
            }
            assert_eq!(vec![0, 0, 0, 1, 0], removed);
            assert_eq!([7; 3][..], spaces.get(alive, 100, 2..5).await.expect("kept"));
            assert!(spaces.get(ended, 100, 2..5).await.expect_err("removed").is_not_found());
        });
        std::fs::remove_dir_all(directory).expect("removed");
    }
}
