//! Gives each layer of a new backup a copy with the same bytes: that of the last backup, or a new one.
//!
//! Name and length do not identify a layer, since a store that is set back may use both again. So a layer is read and compared by
//! its checksum, unless its object still has the version that it had when that was done last.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use layers::LayerId;
use remote_storage::{CopyName, Obstacle, StoredCopy};
use transfer::Progress;

use crate::{
    archived::ADVICE,
    backups::{Backups, COPIES, MARKS},
    create::Create,
    error::{BackupError, ask},
    layer_copy::{Download, for_each_copy},
    pace::Pace,
    record::{Record, Time},
    snapshot::Snapshot,
};

/// A copy, and the version of the lakebase's object that has the same bytes.
type Match = (StoredCopy, String);

/// Copies the layers of one backup, over all its rounds.
pub(crate) struct Copier<'a> {
    backups: &'a Backups,
    create: &'a Create,
    progress: &'a dyn Progress,
    pace: Option<Pace>,
    began_unix_seconds: i64,
    copied_bytes: AtomicU64,
    /// What this process has compared or copied, so that a further round need not.
    matches: BTreeMap<LayerId, Match>,
    archived: BTreeSet<CopyName>,
    /// Copies of the last backup that the store no longer had.
    vanished: BTreeSet<CopyName>,
}

impl<'a> Copier<'a> {
    pub(crate) fn new(backups: &'a Backups, create: &'a Create, progress: &'a dyn Progress) -> Copier<'a> {
        Copier {
            backups,
            create,
            progress,
            pace: create.bytes_per_second_max.map(Pace::new),
            began_unix_seconds: Time::now().unix_seconds(),
            copied_bytes: AtomicU64::new(0),
            matches: BTreeMap::new(),
            archived: BTreeSet::new(),
            vanished: BTreeSet::new(),
        }
    }

    pub(crate) fn copied_bytes(&self) -> u64 {
        self.copied_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let count = self.archived.len();
        let archived = (count > 0).then(|| {
            format!("older backups cannot be restored while {count} of their layers are archived; this one has new copies: {ADVICE}")
        });
        let count = self.vanished.len();
        let vanished = (count > 0).then(|| {
            format!(
                "{count} layers of the last backup had vanished from the store, so older backups may not restore; this one is \
                 whole: look for a lifecycle rule or a job that deletes objects there"
            )
        });
        archived.into_iter().chain(vanished)
    }

    /// Returns the copies of backup `number`, in the order of the layers. Repairs those that are missing or marked.
    pub(crate) fn copy_missing(
        &mut self,
        number: u64,
        snapshot: &Snapshot,
        last: Option<&Record>,
    ) -> Result<Vec<Match>, BackupError> {
        let made = self.began_unix_seconds;
        let new = |(layer, bytes)| StoredCopy { name: CopyName { backup: number, layer, checksum: None }, bytes, made };
        let wanted: Vec<StoredCopy> = snapshot.layers().into_iter().map(new).collect();
        // Listed before any layer is read: an object that changes in between is then read again by the next backup.
        let versions = self.versions(&wanted)?;
        let (stored, marked) = (self.backups.list::<CopyName>(COPIES)?, self.backups.list::<CopyName>(MARKS)?);
        let named = last.into_iter().flat_map(Record::copies).map(|copy| copy.name);
        self.vanished.extend(named.filter(|name| !stored.contains_key(name)));
        let is_sound =
            |copy: &StoredCopy| stored.get(&copy.name) == Some(&copy.bytes) && !marked.contains_key(&copy.name);
        let reusable = last.map(|last| self.reusable(last, &marked)).transpose()?.unwrap_or_default();
        // A layer that the lakebase's store has lost keeps its copy, unless another layer has changed, as in a store that was
        // set back. Format 1 cannot show that, and may itself have taken a namesake for the layer.
        let is_same_store = reusable.iter().all(|(layer, old)| versions.get(layer).is_none_or(|now| *now == old.1));
        let is_current = |(copy, version): &Match| {
            !version.is_empty() && versions.get(&copy.name.layer).map_or(is_same_store, |current| current == version)
        };
        let (mut settled, mut due) = (BTreeMap::new(), Vec::new());
        for new in wanted {
            let (layer, old) = (new.name.layer, reusable.get(&new.name.layer));
            let may_be_named = |(copy, _): &&Match| copy.name.backup == number || old.is_some_and(|old| old.0 == *copy);
            let mut known = old.into_iter().chain(self.matches.get(&layer).filter(may_be_named));
            match known.find(|known| is_current(known) && known.0.bytes == new.bytes && is_sound(&known.0)) {
                Some(known) => drop(settled.insert(layer, known.clone())),
                None => due.push(new),
            }
        }
        // The newest layers come first, since compaction replaces them first.
        due.sort_by_key(|copy| Reverse((copy.name.layer.generation, copy.name.layer.number)));
        let begun: BTreeSet<LayerId> =
            stored.keys().filter(|name| name.backup == number).map(|name| name.layer).collect();
        let (settled, gone) = (Mutex::new(settled), OnceLock::new());
        let outcome = for_each_copy("backup", &due, self.progress, |new| {
            let layer = new.name.layer;
            // What an interrupted backup has copied is only read again. With the limit, the next one might never get further.
            if let Some(pace) = self.pace.as_ref().filter(|_| !begun.contains(&layer)) {
                pace.wait(new.bytes, self.progress)?;
            }
            let old = reusable.get(&layer).filter(|old| old.0.bytes == new.bytes);
            match self.copy(new, old.map(|old| (old.0, is_current(old))), is_sound) {
                // The next round needs most of the other layers, too.
                Err(error) if error.is_not_found() => {
                    let advice = old.filter(|old| is_sound(&old.0)).map_or_else(String::new, |old| self.advice(&old.0));
                    gone.get_or_init(|| format!("{error}, although a manifest names this layer{advice}"));
                }
                copy => {
                    let found = (copy?, versions.get(&layer).cloned().unwrap_or_default());
                    settled.lock().unwrap_or_else(PoisonError::into_inner).insert(layer, found);
                }
            }
            Ok(())
        });
        self.matches = settled.into_inner().unwrap_or_else(PoisonError::into_inner);
        outcome?;
        match gone.into_inner() {
            Some(cause) => Err(BackupError::Unsettled(cause)),
            None => Ok(self.matches.values().cloned().collect()),
        }
    }

    /// For a lost layer whose copy only a person can vouch for.
    fn advice(&self, copy: &StoredCopy) -> String {
        let url = self.backups.storage.url_of(&copy.name.key(self.backups.cluster));
        format!(": if the lakebase's store was never set back, put a copy of {url} there")
    }

    /// The version of each layer's object in the lakebase's store. Costs one list for each shard that wrote some.
    fn versions(&self, wanted: &[StoredCopy]) -> Result<BTreeMap<LayerId, String>, BackupError> {
        let layers: BTreeMap<String, LayerId> =
            wanted.iter().map(|copy| (copy.name.layer_key(self.backups.cluster), copy.name.layer)).collect();
        let directories: BTreeSet<&str> = layers.keys().filter_map(|key| Some(key.rsplit_once('/')?.0)).collect();
        let mut versions = BTreeMap::new();
        for directory in directories {
            let objects = ask(&self.create.source, |source| source.list(directory))?;
            versions.extend(objects.into_iter().filter_map(|object| Some((*layers.get(&object.key)?, object.version))));
        }
        Ok(versions)
    }

    /// The copies of `last` that are neither due for renewal nor archived. Those of format 1 have an empty version.
    fn reusable(
        &mut self,
        last: &Record,
        marked: &BTreeMap<CopyName, u64>,
    ) -> Result<BTreeMap<LayerId, Match>, BackupError> {
        self.archived.extend(self.backups.archived_by_sample(&last.copies, |copy| marked.contains_key(&copy.name))?);
        let is_fresh = |copy: &StoredCopy| {
            self.create.renew_after.is_none_or(|age| self.began_unix_seconds - copy.made < age.as_secs() as i64)
        };
        let all = last.copies().zip(last.sources.iter().cloned().chain(std::iter::repeat(String::new())));
        let usable = all.filter(|(copy, _)| is_fresh(copy) && !self.archived.contains(&copy.name));
        Ok(usable.map(|found| (found.0.name.layer, found)).collect())
    }

    /// Reads a layer, and returns its copy. `old`: the last backup's copy of that name, and whether its version is current.
    fn copy(
        &self,
        new: &StoredCopy,
        old: Option<(StoredCopy, bool)>,
        is_sound: impl Fn(&StoredCopy) -> bool,
    ) -> Result<StoredCopy, BackupError> {
        let (Backups { storage, cluster }, Create { source, scratch, .. }) = (self.backups, self.create);
        let download = Download::fetch(source, &new.name.layer_key(*cluster), new, scratch)?;
        let checksum = Some(download.check()?);
        let copy = match old {
            Some((old, _)) if old.name.checksum == checksum => old,
            Some((old, is_current)) if old.name.checksum.is_none() && (is_current || self.read(&old)? == checksum) => {
                old
            }
            _ => StoredCopy { name: CopyName { checksum, ..new.name }, ..*new },
        };
        if !is_sound(&copy) {
            let key = copy.name.key(*cluster);
            // Only a damaged copy is replaced: nothing in the lakebase's store may change what older backups have.
            if !download.upload(storage, &key)? && self.backups.check(&copy, scratch)?.is_some() {
                download.replace(storage, &key)?;
            }
            self.copied_bytes.fetch_add(copy.bytes, Ordering::Relaxed);
        }
        Ok(copy)
    }

    /// The checksum of a copy whose name has none; `None` if the copy is of no use.
    fn read(&self, copy: &StoredCopy) -> Result<Option<u64>, BackupError> {
        let key = copy.name.key(self.backups.cluster);
        match Download::fetch(&self.backups.storage, &key, copy, &self.create.scratch).and_then(|read| read.check()) {
            Err(BackupError::Damaged(_)) => Ok(None),
            Err(error) if error.is_not_found() || error.is_blocked_by(Obstacle::Archived) => Ok(None),
            checksum => checksum.map(Some),
        }
    }
}
