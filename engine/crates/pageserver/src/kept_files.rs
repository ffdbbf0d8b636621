//! Kept files: files outside WAL that must survive the loss of this process, such as configuration. Each change writes an object
//! with all kept files before it is confirmed. A moment later layers get the change, too, for the history.
//!
//! The object is never older than the layers, because a file is written there first. A new owner reads the object after its
//! claim, and puts the files that differ from those in layers. Format: `docs/formats/kept-files.md`.
//!
//! The heir of a split or merge reads its parent's object after the switch. The parent reads the shard map after each write, and
//! confirms the write only if it still serves. So the heir has every confirmed file. Read next: `answer.rs`.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use backup::UnloggedNote;
use layers::ShardId;
use remote_storage::{ManifestVersion, ShardError};
use shard::{Advisory, KEPT_FILES_MAX, KeptFiles, Rebuilt};
use shardstore::{ShardMap, Standing};

use crate::{
    fault_point, layer_files::LayerFault, owner::Owner, ownership::ownership_lost, read::ReadFault,
    start_error::StartError,
};

/// Pause before a write to object storage is repeated. It doubles up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The kept files of this shard.
#[derive(Default)]
pub struct Kept {
    files: RefCell<Files>,
    is_loaded: Cell<bool>,
}

impl Kept {
    /// An heir loads the files only after its switch.
    pub fn is_loaded(&self) -> bool {
        self.is_loaded.get()
    }

    /// The scratch space in which a clean stop has left unlogged relations.
    pub fn unlogged_space(&self) -> Option<u128> {
        UnloggedNote::parse(self.files.borrow().contents.get(UnloggedNote::PATH)?).map(|note| note.space)
    }
}

/// The kept files, and how many of their changes object storage has.
#[derive(Debug, Default)]
struct Files {
    contents: BTreeMap<String, Vec<u8>>,
    /// Names of files that changed since the newest object.
    dirty: BTreeSet<String>,
    /// Sequence number of this owner's newest object.
    sequence: u64,
    /// Number of changes since the start of the process.
    changed: u64,
    /// Number of changes that object storage has.
    kept: u64,
}

impl Owner {
    /// Keeps a file; returns once object storage has it and readers can see it. `false` if the process stops before,
    /// or the shard is leaving.
    ///
    /// # Errors
    /// There are too many files.
    pub async fn keep_file(&self, file: &Advisory) -> Result<bool, shard::KeptFilesError> {
        let change = {
            let mut files = self.kept.files.borrow_mut();
            if files.contents.get(&file.name) != Some(&file.contents) {
                if !files.contents.contains_key(&file.name) && files.contents.len() >= KEPT_FILES_MAX {
                    return Err(shard::KeptFilesError::Count(files.contents.len() + 1));
                }
                files.contents.insert(file.name.clone(), file.contents.clone());
                files.dirty.insert(file.name.clone());
                files.changed += 1;
            }
            files.changed
        };
        self.tasks.wake();
        let is_kept = || self.kept.files.borrow().kept >= change;
        self.tasks.until(|| is_kept() || self.standing() == Standing::Leaving).await;
        Ok(is_kept())
    }

    /// The next object, the number of changes that it includes, and the names of the files that changed since the last one.
    fn next_object(&self) -> (KeptFiles, u64, BTreeSet<String>) {
        let mut files = self.kept.files.borrow_mut();
        let dirty = std::mem::take(&mut files.dirty);
        let object = KeptFiles {
            log: self.log(),
            shard: self.shard(),
            generation: self.generation(),
            sequence: files.sequence + 1,
            files: files.contents.clone(),
        };
        (object, files.changed, dirty)
    }

    /// Loads the newest object, whichever owner wrote it. An heir that has none yet takes its parent's, and will write its own.
    ///
    /// # Errors
    /// The object is damaged, or belongs to another shard.
    async fn load_files(&self) -> Result<(), LoadError> {
        let handover = self.storage.machine().shard_map().and_then(ShardMap::metadata_handover);
        // The parent's object is read first: it may be removed as soon as any owner of the heir has written one.
        let mut found = None;
        let parent = handover.filter(|(_, heir)| *heir == self.shard()).map(|(parent, _)| parent);
        for shard in parent.into_iter().chain([self.shard()]) {
            found = self.store.of_shard(shard).newest_files().await?.map(|object| (shard, object)).or(found);
        }
        if let Some((shard, (version, key, bytes))) = &found {
            self.load_object(*shard, *version, key, bytes).await?;
        }
        if parent.is_some() && found.is_none_or(|(shard, _)| shard != self.shard()) {
            self.kept.files.borrow_mut().changed += 1;
        }
        Ok(())
    }

    /// Takes the files of an object of `shard`. `key` names the object in errors.
    async fn load_object(
        &self,
        shard: ShardId,
        version: ManifestVersion,
        key: &str,
        bytes: &[u8],
    ) -> Result<(), LoadError> {
        let broken = |what: String| LoadError::Broken(format!("{key}: {what}"));
        let object = KeptFiles::decode(bytes).map_err(|error| broken(error.to_string()))?;
        let found = (object.log, object.shard, object.generation, object.sequence);
        if found != (self.log(), shard, version.generation, version.sequence) {
            return Err(broken("it is of another shard or version".to_owned()));
        }
        let is_mine = (shard, version.generation) == (self.shard(), self.generation());
        for (name, contents) in &object.files {
            let file = Advisory { name: name.clone(), contents: contents.clone() };
            let value = file.to_bytes().map_err(|error| broken(error.to_string()))?;
            let known = match self.lookup.value(file.key(), self.positions.ingested()).await {
                Ok(Rebuilt::Bytes(bytes)) => bytes == value,
                Ok(Rebuilt::Absent | Rebuilt::Page(_)) => file.contents.is_empty(),
                Err(ReadFault::Layer(fault @ LayerFault::Unavailable { .. })) => return Err(fault.into()),
                // The object has the newest version, whatever a lost layer had.
                Err(_) => false,
            };
            if !known {
                // The object has a newer version of the file than the layers have: store it with the next batch.
                let value = if contents.is_empty() { Vec::new() } else { value };
                self.intake.put_with_next_batch(file.key(), value);
            }
        }
        let sequence = if is_mine { version.sequence } else { 0 };
        *self.kept.files.borrow_mut() = Files { contents: object.files, sequence, ..Files::default() };
        Ok(())
    }

    /// Writes an object, and returns whether the shard still serves afterwards.
    async fn put_object(&self, sequence: u64, bytes: Vec<u8>) -> Result<bool, ShardError> {
        self.store.put_files(sequence, bytes).await?;
        self.storage.read_shard_map().await?;
        Ok(self.standing() == Standing::Serving)
    }
}

/// The newest object cannot be used.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Shard(#[from] ShardError),
    #[error(transparent)]
    Layer(#[from] LayerFault),
    #[error("{0}")]
    Broken(String),
}

/// Loads the kept files from the newest object, and waits until object storage answers. Only the shard that has the metadata has
/// any.
///
/// # Errors
/// The object is damaged, and no older one is used instead; or the process has to stop.
pub async fn load(owner: &Owner) -> Result<(), StartError> {
    let mut pause = PAUSE;
    while owner.range().begin == 0 {
        match owner.load_files().await {
            Ok(()) => break,
            Err(LoadError::Broken(what)) => return Err(StartError::Manifest(what)),
            Err(error) => {
                if owner.process.notices.is_new("files outside WAL cannot be read", driver::now()) {
                    tracing::warn!(%error, "files outside WAL cannot be read: trying again");
                }
            }
        }
        if !owner.tasks.pause(pause).await {
            return Err(StartError::Stopped);
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
    owner.kept.is_loaded.set(true);
    owner.tasks.wake();
    Ok(())
}

/// Writes changed files to object storage until the process stops, or the shard is leaving.
pub async fn keep(owner: Rc<Owner>) {
    const TROUBLE: &str = "object storage does not take files outside WAL";
    if !owner.kept.is_loaded() {
        if !owner.tasks.until(|| owner.storage.machine().standing() == Standing::Serving).await {
            return;
        }
        match load(&owner).await {
            Ok(()) => tracing::info!("the shard has switched from joining to serving"),
            Err(StartError::Stopped) => return,
            Err(error) => return owner.tasks.fail(error),
        }
    }
    let mut pause = PAUSE;
    loop {
        let is_due = || {
            let files = owner.kept.files.borrow();
            files.changed > files.kept
        };
        owner.tasks.until_some(|| (is_due() || owner.tasks.is_stopping()).then_some(())).await;
        if owner.tasks.is_stopping() {
            return;
        }
        let (object, changes, dirty) = owner.next_object();
        let bytes = match object.encode() {
            Ok(bytes) => bytes,
            Err(error) => {
                return owner.tasks.fail(StartError::Internal(format!("files outside WAL cannot be written: {error}")));
            }
        };
        // Repeats the same bytes under the same name: if an earlier attempt succeeded without an answer, the object is still the
        // same.
        loop {
            let error = match owner.put_object(object.sequence, bytes.clone()).await {
                Ok(true) => break,
                Ok(false) => return owner.troubles.solved(TROUBLE),
                Err(error) => error,
            };
            if let Some(failure) = ownership_lost(&error) {
                return owner.tasks.fail(failure);
            }
            owner.troubles.report_storage(TROUBLE, &error, error.is_denied());
            owner.process.metrics.storage_retries.inc();
            if !owner.tasks.pause(pause).await {
                return;
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
        fault_point::pass("files outside WAL written");
        pause = PAUSE;
        owner.troubles.solved(TROUBLE);
        for (name, contents) in object.files.into_iter().filter(|(name, _)| dirty.contains(name)) {
            if let Err(error) = owner.intake.put_file(&Advisory { name, contents }) {
                return owner.tasks.fail(StartError::Internal(format!("files outside WAL cannot be put: {error}")));
            }
        }
        {
            let mut files = owner.kept.files.borrow_mut();
            files.sequence = object.sequence;
            files.kept = changes;
        }
        owner.tasks.wake();
    }
}
