//! Writes the objects of a lakebase that is made of a backup, and copies the layers that it borrows.
//!
//! Knows nothing about pages: a page server reads the backup and derives the first manifests (`pageserver::branch_stored`).

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use backup_stream::Intent;
use futures_util::future::try_join_all;
use layers::{LayerId, Manifest, ShardGeneration};
use pgtypes::{BranchId, ClusterId, LogId};
use remote_storage::{
    BORROWED_FORMAT, Borrowed, BranchLists, ClusterDescription, CopyName, PutNew, RemoteStorage, ShardError, ShardMaps,
    ShardStore, StoredCopy, block_on, layer_key,
};
use shard::KeptFiles;
use shardstore::{Branch, BranchStep, ShardMap};
use transfer::Progress;

use crate::{
    backups::{Backups, COPIES, MARKS},
    error::{BackupError, ask},
    holds::Hold,
    layer_copy::{Download, for_each_copy},
    record::Record,
    snapshot::Snapshot,
};

/// What a shard of a new branch begins with.
#[derive(Debug)]
pub struct FirstShard {
    pub manifest: Manifest,
    /// Its only own layer, and that layer's file.
    pub bridge: LayerId,
    pub file: Vec<u8>,
}

/// When the layers are copied to the new lakebase's store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Copying {
    /// Before the lakebase exists.
    First,
    /// By its page server, while it runs. The caller must hold the backup.
    Behind,
    /// The lakebase is thrown away while the caller still holds the backup.
    Never,
}

/// The lakebase to make.
#[derive(Debug)]
pub struct Restore {
    pub storage: RemoteStorage,
    pub cluster: ClusterId,
    pub branch: Branch,
    pub shards: Vec<FirstShard>,
    /// A local store with the layers that were made of the stream's WAL.
    pub replayed: PathBuf,
    pub copying: Copying,
    pub scratch: PathBuf,
    /// The number of the provisional seal by which the lakebase takes over. It exists only if that can be confirmed.
    pub seal: Option<u64>,
}

/// The layers that a restored lakebase has borrowed from its backup.
#[derive(Debug)]
pub struct Loan {
    backups: Backups,
    storage: RemoteStorage,
    cluster: ClusterId,
    copies: Vec<StoredCopy>,
}

impl Backups {
    /// Makes a backup readable for a page server: writes a lakebase `cluster` of one shard that borrows all layers to an empty store.
    ///
    /// # Errors
    /// That store fails, or copies of the backup are archived.
    pub fn mount(
        &self,
        record: &Record,
        storage: &RemoteStorage,
        cluster: ClusterId,
    ) -> Result<ClusterDescription, BackupError> {
        self.check_readable(record)?;
        let Snapshot { description, manifest, files } = record.snapshot.clone();
        let description = ClusterDescription { cluster, ..description };
        let log = description.log();
        let files = KeptFiles { log, ..files };
        let owner = block_on(ShardStore::new(storage.clone(), log, manifest.shard).claim(ShardGeneration(0)))?;
        block_on(owner.put_manifest(&Manifest { log, ..manifest }))?;
        block_on(owner.put_files(files.sequence, files.encode().expect("the files were decoded from these bytes")))?;
        Loan { backups: self.clone(), storage: storage.clone(), cluster, copies: record.copies.clone() }
            .begin(log, true)?;
        block_on(description.put(storage))?;
        Ok(description)
    }

    /// Writes a new lakebase. As in an import, `cluster.json` comes last, and attempts with different branches do not disturb
    /// each other.
    ///
    /// # Errors
    /// A store fails, the backup lacks a layer, or the lakebase exists.
    pub fn restore(
        &self,
        record: &Record,
        restore: Restore,
        progress: &dyn Progress,
    ) -> Result<ClusterDescription, BackupError> {
        let Restore { storage, cluster, branch, shards, replayed, copying, scratch, seal } = restore;
        let description = ClusterDescription { cluster, ..record.snapshot.description.of_branch(&branch) };
        let log = description.log();
        block_on(storage.require_conditions(&cluster.to_string())).map_err(ShardError::from)?;
        let named: BTreeSet<LayerId> =
            shards.iter().flat_map(|shard| &shard.manifest.layers).map(|layer| layer.id).collect();
        let copies = record.copies().filter(|copy| named.contains(&copy.name.layer)).collect();
        let loan = Loan { backups: self.clone(), storage: storage.clone(), cluster, copies };
        let missing = loan.missing()?;
        // A verification starts from a damaged backup, too, to name the tables.
        if copying != Copying::Never {
            self.require_stored(record, &missing)?;
        }
        // Once the seal is confirmed, the source cannot be revived, so a sample is not enough.
        if seal.is_some() {
            self.refuse_archived(record, &missing)?;
            self.refuse_marked(&missing, &scratch)?;
        }
        // An earlier attempt may have copied layers of these names from the backup of another history.
        let absent: BTreeSet<_> = missing.iter().collect();
        let present: Vec<_> = loan.copies.iter().filter(|copy| !absent.contains(copy)).copied().collect();
        for_each_copy("compare", &present, progress, |copy| loan.compare(copy, &scratch))?;
        match copying {
            Copying::First => for_each_copy("restore", &missing, progress, |copy| loan.copy(copy, &scratch))?,
            Copying::Behind | Copying::Never => loan.begin(log, copying == Copying::Never)?,
        }
        // The other layers were made of the stream. They belong to the backup's branch, which has borrowed layers, too, and so
        // is swept after the loan.
        let borrowed = loan.copies.iter().map(|copy| copy.name.layer);
        let elsewhere: BTreeSet<LayerId> = borrowed.chain(shards.iter().map(|shard| shard.bridge)).collect();
        let uploads = named.difference(&elsewhere).map(async |layer| {
            let key = layer_key(cluster, *layer);
            match storage.upload_new(&key, &replayed.join(&key)).await? {
                PutNew::AlreadyThere { same: false } => Err(ShardError::LayerDiffers { key }),
                _ => Ok(()),
            }
        });
        block_on(try_join_all(uploads))?;
        for FirstShard { manifest, bridge, file } in shards {
            block_on(BranchLists::new(storage.clone(), cluster).put_first(&manifest, bridge, file))?;
        }
        // The shards share layers. Without a shard map, each would remove them without asking the others.
        let (maps, map) = (ShardMaps::new(storage.clone(), log), ShardMap { version: 1, ..branch.first_map() });
        ask(&storage, |_| maps.put(&map))?;
        // As late as possible, so that the source can be revived after any earlier failure.
        if let Some(seal) = seal {
            self.stream().carry_out(Intent::Confirm { by: cluster, seal }, Duration::ZERO)?;
        }
        if copying == Copying::Behind {
            self.put_hold(Hold { backup: record.summary().number, holder: cluster, expires: 0 })?;
        }
        block_on(description.put(&storage))?;
        if copying == Copying::First {
            loan.end()?;
        }
        Ok(description)
    }

    /// Fails if one of `copies` is marked as damaged, and still is.
    fn refuse_marked(&self, copies: &[StoredCopy], scratch: &Path) -> Result<(), BackupError> {
        let marked = self.list::<CopyName>(MARKS)?;
        for copy in copies.iter().filter(|copy| marked.contains_key(&copy.name)) {
            if let Some(damage) = self.check(copy, scratch)? {
                return Err(damage.into());
            }
        }
        Ok(())
    }

    /// Fails if the store lacks one of `copies`, or has it with another length. Reads only a list. Nothing else would notice
    /// before a query does, since a start reads few layers.
    fn require_stored(&self, record: &Record, copies: &[StoredCopy]) -> Result<(), BackupError> {
        let stored = self.list::<CopyName>(COPIES)?;
        let Some(lost) = copies.iter().find(|copy| stored.get(&copy.name) != Some(&copy.bytes)) else { return Ok(()) };
        Err(BackupError::Refused(format!(
            "backup {}: layer {} is lost: {} is missing or has another length; bring it back, or restore another backup",
            record.summary().number,
            lost.name.layer,
            self.storage.url_of(&lost.name.key(self.cluster))
        )))
    }
}

impl Loan {
    /// Opens the backup that lakebase `cluster` in `storage` borrows from.
    ///
    /// # Errors
    /// The backup's URL or settings are wrong.
    pub fn open(storage: RemoteStorage, cluster: ClusterId, borrowed: Borrowed) -> Result<Loan, BackupError> {
        let backups = Backups::new(RemoteStorage::open_existing_backups(&borrowed.url)?, borrowed.of);
        Ok(Loan { backups, storage, cluster, copies: borrowed.copies })
    }

    /// The layers that the lakebase's store lacks.
    ///
    /// # Errors
    /// That store fails.
    pub fn missing(&self) -> Result<Vec<StoredCopy>, BackupError> {
        let mut stored = BTreeSet::new();
        for branch in self.writers() {
            let directory = LogId { cluster: self.cluster, branch }.to_string();
            stored.extend(ask(&self.storage, |storage| storage.list(&directory))?.into_iter().map(|object| object.key));
        }
        Ok(self.copies.iter().filter(|copy| !stored.contains(&copy.name.layer_key(self.cluster))).copied().collect())
    }

    /// Copies one layer to the lakebase's store.
    ///
    /// # Errors
    /// A store fails, or the backup's copy is missing or damaged.
    pub fn copy(&self, copy: &StoredCopy, scratch: &Path) -> Result<(), BackupError> {
        let download = Download::fetch(&self.backups.storage, &copy.name.key(self.backups.cluster), copy, scratch)?;
        download.check()?;
        let key = copy.name.layer_key(self.cluster);
        if download.upload(&self.storage, &key)? { Ok(()) } else { Err(ShardError::LayerDiffers { key }.into()) }
    }

    /// Like [`Loan::copy`], for a lakebase that runs. A missing or damaged copy is no error once no manifest names its layer.
    ///
    /// # Errors
    /// As [`Loan::copy`].
    pub fn copy_if_needed(&self, copy: &StoredCopy, scratch: &Path) -> Result<(), BackupError> {
        let fault = match self.copy(copy, scratch) {
            Err(fault) if fault.is_not_found() || matches!(fault, BackupError::Damaged(_)) => fault,
            copied => return copied,
        };
        // If the original still runs, its next backup may repair the copy.
        if let Err(error) = self.backups.mark_damaged(copy) {
            tracing::info!(%error, "a damaged copy in the backup stays unmarked");
        }
        let lists = BranchLists::new(self.storage.clone(), self.cluster);
        let named = block_on(lists.named_layers(&block_on(lists.current())?))?;
        if named.contains_key(&copy.name.layer) { Err(fault) } else { Ok(()) }
    }

    /// Makes the lakebase independent of the backup. Call it only when all of [`Loan::missing`] is copied.
    ///
    /// # Errors
    /// The lakebase's store fails.
    pub fn end(&self) -> Result<(), BackupError> {
        // Page servers sweep the directories of removed branches, and so find layers that were copied after their compaction.
        let lists = BranchLists::new(self.storage.clone(), self.cluster);
        for branch in self.writers() {
            let stored = block_on(lists.stored())?;
            block_on(lists.take_step(&BranchStep::Remove { branch, stored }))?;
        }
        ask(&self.storage, |storage| Borrowed::delete(storage, self.cluster))?;
        if let Err(error) = self.backups.release(self.cluster) {
            tracing::warn!(%error, "the backup that was restored stays held");
        }
        Ok(())
    }

    /// Fails unless the layer in the lakebase's store has the bytes of `copy`.
    fn compare(&self, copy: &StoredCopy, scratch: &Path) -> Result<(), BackupError> {
        if copy.name.checksum.is_none() {
            return self.copy(copy, scratch);
        }
        Download::fetch(&self.storage, &copy.name.layer_key(self.cluster), copy, scratch)?.check().map(drop)
    }

    fn begin(&self, log: LogId, is_temporary: bool) -> Result<(), BackupError> {
        let (url, of) = (self.backups.storage.url().to_owned(), self.backups.cluster);
        let borrowed = Borrowed { format: BORROWED_FORMAT, url, of, is_temporary, copies: self.copies.clone() };
        if ask(&self.storage, |storage| borrowed.put(storage, log))? == (PutNew::AlreadyThere { same: false }) {
            return Err(BackupError::Refused(format!("another restore has begun with {log}: leave out --branch")));
        }
        Ok(())
    }

    /// The branches of the backed-up lakebase that wrote the layers.
    fn writers(&self) -> BTreeSet<BranchId> {
        self.copies.iter().map(|copy| copy.name.layer.branch).collect()
    }
}
