//! Carries out the requests of the crate `shardstore`, which decides what is written and removed, and when.

use std::path::PathBuf;

use layers::{LayerId, ShardId};
use pgtypes::{BranchId, LogId};
use shardstore::{Answer, Read, Request};

use crate::{
    branch_lists::BranchLists,
    error::StorageError,
    keys::{self, Kind},
    shard_maps::ShardMaps,
    shard_store::{ShardError, ShardOwner, ShardStore},
};

impl ShardStore {
    /// Answers a request about any shard of any branch of this lakebase.
    ///
    /// # Errors
    /// A manifest, shard map or branch list is damaged, or see [`StorageError`].
    pub async fn read(&self, read: Read) -> Result<Answer, ShardError> {
        let log = |branch| LogId { branch, ..self.log() };
        let of = |branch, shard| ShardStore::new(self.storage().clone(), log(branch), shard);
        Ok(match read {
            Read::NewestClaim(branch, shard) => Answer::Claim(of(branch, shard).newest_claim().await?),
            Read::NewestManifest(branch, shard) => {
                Answer::Manifest(of(branch, shard).newest_manifest().await?.map(Box::new))
            }
            Read::NewestMap(branch) => Answer::Map(ShardMaps::new(self.storage().clone(), log(branch)).newest().await?),
            Read::NewestList => Answer::List(self.branch_lists().newest().await?),
            Read::ListBranches => Answer::Branches(self.branch_lists().stored().await?),
            Read::ListShards(branch) => {
                let directories = self.storage().list_directories(&keys::shards(log(branch))).await?;
                Answer::Shards(directories.iter().filter_map(|name| keys::shard(name)).collect())
            }
            Read::ListLayers(branch, shard) => {
                Answer::Layers(of(branch, shard).list_layers().await?.into_iter().map(|(layer, _)| layer).collect())
            }
        })
    }

    /// The branch lists of this lakebase.
    pub fn branch_lists(&self) -> BranchLists {
        BranchLists::new(self.storage().clone(), self.log().cluster)
    }

    /// The shard maps of this log.
    pub fn shard_maps(&self) -> ShardMaps {
        ShardMaps::new(self.storage().clone(), self.log())
    }
}

impl ShardOwner {
    /// Carries out a request of this owner's [`shardstore::ShardMachine`]. `file_of` returns the local file of a layer to upload.
    ///
    /// # Errors
    /// Those of [`ShardStore::read`] and [`ShardOwner::put_layer`], or a manifest breaks a rule of its format.
    pub async fn carry_out(
        &self,
        request: &Request,
        file_of: impl Fn(LayerId) -> PathBuf,
    ) -> Result<Answer, ShardError> {
        match request {
            Request::Read(read) => return self.read(*read).await,
            Request::PutLayer(layer) => self.put_layer(layer.id, &file_of(layer.id)).await?,
            Request::PutManifest(manifest) if !self.create_manifest(manifest).await? => return Ok(Answer::Taken),
            Request::PutManifest(_) => {}
            Request::DeleteOldManifests => self.remove_old(Kind::Manifests).await,
            Request::DeleteLayers(layers) => {
                self.storage()
                    .delete(layers.iter().map(|layer| keys::layer(self.log().cluster, *layer)).collect())
                    .await?;
            }
            Request::DeleteRecords(shard) => self.delete_records(*shard).await?,
            Request::DeleteBranch(branch) => self.delete_branch(*branch).await?,
        }
        Ok(Answer::Done)
    }

    async fn delete_branch(&self, branch: BranchId) -> Result<(), StorageError> {
        let (storage, log) = (self.storage(), LogId { branch, ..self.log() });
        let objects = storage.list(&log.to_string()).await?.into_iter().map(|object| object.key);
        let (layers, others): (Vec<String>, Vec<String>) = objects.partition(|key| keys::is_layer(key));
        storage.delete(others).await?;
        if layers.is_empty() { storage.remove_directory(&log.to_string()).await } else { Ok(()) }
    }

    async fn delete_records(&self, retired: ShardId) -> Result<(), StorageError> {
        let (storage, log) = (self.storage(), self.log());
        let directory = keys::shard_directory(log, retired);
        let objects: Vec<String> = storage.list(&directory).await?.into_iter().map(|object| object.key).collect();
        let of_kind = |kind| {
            let prefix = format!("{}/", keys::directory(log, retired, kind));
            objects.iter().filter(move |key| key.starts_with(&prefix)).cloned()
        };
        let mut unneeded: Vec<String> = of_kind(Kind::Manifests).collect();
        // Only the import claims generation 0.
        if objects.contains(&keys::claim(log, retired, layers::ShardGeneration(0))) {
            unneeded.pop();
        } else {
            unneeded.extend(of_kind(Kind::Claims));
        }
        unneeded.extend(of_kind(Kind::Files));
        let is_all = unneeded.len() == objects.len();
        storage.delete(unneeded).await?;
        if is_all { storage.remove_directory(&directory).await } else { Ok(()) }
    }
}
