//! The versions of the branch list in object storage. The rules of its steps are in the crate `shardstore`.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use layers::{LayerId, Manifest, ShardGeneration};
use pgtypes::{BranchId, ClusterId, LogId};
use shardstore::{BranchList, BranchStep, BranchStepError};
use thiserror::Error;

use crate::{
    branch_json::{decode, encode},
    cluster::{ClusterDescription, ClusterError},
    error::StorageError,
    keys,
    shard_maps::ShardMaps,
    shard_store::{ShardError, ShardStore},
    storage::{PutNew, RemoteStorage},
};

/// Versions that stay at least, for troubleshooting and for readers between their listing and their read. Older ones are removed
/// after every so many steps.
const VERSIONS_KEPT: u64 = 16;

/// How often the newest version may vanish between listing and reading.
const READS_MAX: u32 = 10;

/// How often other steps may come first. Each page server takes one step at a time.
const ATTEMPTS_MAX: u32 = 200;

/// Directories of removed branches that are listed at the same time.
const LISTS_AT_ONCE: usize = 32;

/// Why the branch list cannot be read or changed.
#[derive(Debug, Error)]
pub enum BranchError {
    #[error(transparent)]
    Unfit(#[from] BranchStepError),
    /// The step may succeed later.
    #[error("other changes of the branches came first {ATTEMPTS_MAX} times: try again")]
    Contended,
    /// Not `transparent`, here and below: code that walks the causes of an error has to find the [`StorageError`].
    #[error("{0}")]
    Store(#[from] ShardError),
    #[error("{0}")]
    Cluster(#[from] ClusterError),
}

/// The branch lists of a lakebase.
#[derive(Clone, Debug)]
pub struct BranchLists {
    storage: RemoteStorage,
    cluster: ClusterId,
}

impl BranchLists {
    /// Reads nothing from the store yet.
    pub fn new(storage: RemoteStorage, cluster: ClusterId) -> BranchLists {
        BranchLists { storage, cluster }
    }

    /// The newest version; `None` until the first step.
    ///
    /// # Errors
    /// It is damaged, or has another format: an older one is never used instead. Or see [`StorageError`].
    pub async fn newest(&self) -> Result<Option<BranchList>, ShardError> {
        let mut reads = 1;
        loop {
            let Some(version) = self.versions().await?.pop() else { return Ok(None) };
            let key = keys::branch_list(self.cluster, version);
            match self.storage.get(&key).await {
                Err(error) if error.is_not_found() && reads < READS_MAX => reads += 1,
                bytes => return decode(&bytes?, version).map(Some).map_err(|cause| ShardError::Map { key, cause }),
            }
        }
    }

    /// The newest version, or version 0 with the first branch.
    ///
    /// # Errors
    /// As [`BranchLists::newest`], or there is neither a list nor a valid `cluster.json`.
    pub async fn current(&self) -> Result<BranchList, BranchError> {
        match self.newest().await? {
            Some(list) => Ok(list),
            None => Ok(BranchList::imported(ClusterDescription::get(&self.storage, self.cluster).await?.as_branch())),
        }
    }

    /// What `cluster.json` would say if the import had made `branch`; `None` stands for the main branch.
    ///
    /// # Errors
    /// `Unfit` if the branch is removed or not made. Else as [`BranchLists::current`].
    pub async fn description(&self, branch: Option<BranchId>) -> Result<ClusterDescription, BranchError> {
        let first = ClusterDescription::get(&self.storage, self.cluster).await?;
        let list = self.newest().await?.unwrap_or_else(|| BranchList::imported(first.as_branch()));
        Ok(first.of_branch(list.made(branch.unwrap_or(list.main))?))
    }

    /// Takes `step` unless the newest version has its result; returns a version that has it.
    ///
    /// # Errors
    /// [`BranchError`]. After an error of the store the step may have been taken nevertheless.
    pub async fn take_step(&self, step: &BranchStep) -> Result<BranchList, BranchError> {
        for _ in 0..ATTEMPTS_MAX {
            let list = self.current().await?;
            let Some(next) = list.after(step)? else { return Ok(list) };
            if self.put_newest(&next).await.map_err(ShardError::from)? {
                return Ok(next);
            }
        }
        Err(BranchError::Contended)
    }

    /// Creates a version; returns whether it is the newest afterwards. Only then is it known to count: a slow writer may have
    /// created a version again that was removed long ago.
    async fn put_newest(&self, list: &BranchList) -> Result<bool, StorageError> {
        let put = self.storage.put_new(&keys::branch_list(self.cluster, list.version), encode(list)).await?;
        let versions = self.versions().await?;
        if list.version.is_multiple_of(VERSIONS_KEPT) {
            self.remove_old(&versions, list.version).await;
        }
        Ok(put != (PutNew::AlreadyThere { same: false }) && versions.last() == Some(&list.version))
    }

    /// The branches that have any object, listed or not.
    ///
    /// # Errors
    /// The list is damaged, or see [`StorageError`].
    pub async fn stored(&self) -> Result<Vec<BranchId>, ShardError> {
        let directories = self.storage.list_directories(&keys::lakebase(self.cluster)).await?;
        let mut stored: Vec<BranchId> = directories.iter().filter_map(|name| name.parse().ok()).collect();
        // An empty local directory does count, so that a sweep removes it.
        if self.storage.is_local() {
            return Ok(stored);
        }
        // Some services keep a directory after its last object: Azure with a hierarchical namespace, SeaweedFS with versioning.
        let removed = self.newest().await?.map(|list| list.removed).unwrap_or_default();
        let doubted: Vec<BranchId> = stored.iter().copied().filter(|branch| removed.contains(branch)).collect();
        for branches in doubted.chunks(LISTS_AT_ONCE) {
            let directories: Vec<String> =
                branches.iter().map(|branch| LogId { cluster: self.cluster, branch: *branch }.to_string()).collect();
            let firsts = try_join_all(directories.iter().map(|name| self.storage.list_first(name, 1))).await?;
            for (emptied, _) in branches.iter().zip(firsts).filter(|(_, first)| first.is_empty()) {
                stored.retain(|branch| branch != emptied);
            }
        }
        Ok(stored)
    }

    /// For each branch of `list`, the bytes of the layer files that it names and no other branch does. Reads the newest manifest
    /// of every live shard, one at a time.
    ///
    /// # Errors
    /// A manifest or shard map is damaged, or see [`StorageError`].
    pub async fn alone_bytes(&self, list: &BranchList) -> Result<BTreeMap<BranchId, u64>, ShardError> {
        let layers = self.named_layers(list).await?;
        let mut alone: BTreeMap<BranchId, u64> = list.branches.iter().map(|branch| (branch.id, 0)).collect();
        for (bytes, branch) in layers.into_values().filter_map(|(bytes, only)| Some((bytes, only?))) {
            *alone.entry(branch).or_default() += bytes;
        }
        Ok(alone)
    }

    /// The layers that the branches of `list` name: the bytes of each, and the branch that names it if there is only one.
    ///
    /// # Errors
    /// As [`BranchLists::alone_bytes`].
    pub async fn named_layers(
        &self,
        list: &BranchList,
    ) -> Result<BTreeMap<LayerId, (u64, Option<BranchId>)>, ShardError> {
        let mut layers: BTreeMap<LayerId, (u64, Option<BranchId>)> = BTreeMap::new();
        for branch in &list.branches {
            let log = LogId { cluster: self.cluster, branch: branch.id };
            let map = ShardMaps::new(self.storage.clone(), log).newest().await?.unwrap_or_else(|| branch.first_map());
            for span in map.live() {
                let manifest = ShardStore::new(self.storage.clone(), log, span.shard).newest_manifest().await?;
                for layer in manifest.iter().flat_map(|manifest| &manifest.layers) {
                    let (_, only) = layers.entry(layer.id).or_insert((layer.file_bytes, Some(branch.id)));
                    *only = only.filter(|only| *only == branch.id);
                }
            }
        }
        Ok(layers)
    }

    /// Creates the only layer that a new shard has of its own, and then its first manifest. That needs no claim: generation 0
    /// ranks below every owner. A manifest that an earlier attempt has left stays, and is as good.
    ///
    /// # Errors
    /// Another layer has this name, the manifest breaks a rule of its format, or see [`StorageError`].
    pub async fn put_first(&self, manifest: &Manifest, bridge: LayerId, file: Vec<u8>) -> Result<(), ShardError> {
        assert_eq!(ShardGeneration(0), manifest.generation, "every other generation has to be claimed");
        let key = keys::layer(self.cluster, bridge);
        if self.storage.put_new(&key, file).await? == (PutNew::AlreadyThere { same: false }) {
            return Err(ShardError::LayerDiffers { key });
        }
        let version = keys::ManifestVersion { generation: manifest.generation, sequence: manifest.sequence };
        let key = keys::manifest(manifest.log, manifest.shard, version);
        let bytes = manifest.encode().map_err(|source| ShardError::Manifest { key: key.clone(), source })?;
        self.storage.put_new(&key, bytes).await?;
        Ok(())
    }

    async fn versions(&self) -> Result<Vec<u64>, StorageError> {
        let objects = self.storage.list(&keys::branch_lists(self.cluster)).await?;
        let mut versions: Vec<u64> =
            objects.iter().filter_map(|object| keys::number(keys::name(&object.key))).collect();
        versions.sort_unstable();
        Ok(versions)
    }

    async fn remove_old(&self, versions: &[u64], written: u64) {
        let old = versions.iter().filter(|version| *version + VERSIONS_KEPT <= written);
        let old = old.map(|version| keys::branch_list(self.cluster, *version)).collect();
        if let Err(error) = self.storage.delete(old).await {
            tracing::warn!(%error, "old branch lists stay for now");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{block_on, branch_json::tests::FIXTURE};

    #[test]
    fn slow_writer_learns_that_its_version_does_not_count() {
        let root = std::env::temp_dir().join(format!("lakebase-branch-lists-{}", std::process::id()));
        let storage = RemoteStorage::open(&format!("file://{}", root.display())).unwrap();
        let lists = BranchLists::new(storage, ClusterId([0x11; 16]));
        let first = decode(FIXTURE.as_bytes(), 7).unwrap();
        let removal = |number| BranchStep::Remove { branch: BranchId([number; 16]), stored: Vec::new() };
        let late = first.after(&removal(0xFF)).unwrap().unwrap();
        assert!(block_on(lists.put_newest(&first)).unwrap());
        for number in 0x80..0x80 + 25 {
            block_on(lists.take_step(&removal(number))).unwrap();
        }
        assert_eq!((17..=32).collect::<Vec<_>>(), block_on(lists.versions()).unwrap());

        assert!(!block_on(lists.put_newest(&late)).unwrap());

        assert_eq!(33, block_on(lists.take_step(&removal(0xFF))).unwrap().version);
        std::fs::remove_dir_all(&root).unwrap();
    }
}
