//! Compaction, images and garbage collection: carries out the decisions of `shardstore` and `layers` on a thread beside the core.
//!
//! One task does one thing after the other: it reads layers, writes new ones, uploads them, adds them to the manifest, and then
//! removes the old ones. Layers that are not uploaded yet take no part.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    fs,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures_util::StreamExt;
use layers::{
    Choice, Edit, Index, Key, KeyRange, LayerDescription, LayerId, LayerIdentity, LayerMap, LayerOutput, Limits, Merge,
    MergeTask, PlanError, Retain, Split, SplitWriter, ValueKind, image_keys, new_bytes,
};
use pgtypes::Lsn;
use shard::Poisoned;
use shardstore::{Change, Work};

use crate::{
    fault_point,
    faults::FAULTS_SHOWN,
    flush::{LayerFileWriter, WriteError},
    images_between::ImagesBetween,
    layer_files::{LayerFault, NoRoom},
    layer_reader::{Image, LayerReader},
    metrics::ReasonLabels,
    owner::Owner,
    start_error::StartError,
    tasks::Tasks,
};

/// Layer numbers that a compaction reserves: more than a manifest can name. It uses only a few of them.
const NUMBERS_RESERVED: u64 = 1 << 20;

/// How often the layer map is checked when nothing has changed: layers also become garbage as time passes.
const INTERVAL: Duration = Duration::from_secs(5);

/// Pause after a failed compaction. A lost layer stays lost, but object storage may be reachable again.
const PAUSE: Duration = Duration::from_secs(30);

/// Compaction gets one part in this many of the memory for indexes; readers get the rest.
pub const INDEX_SHARE_OF_COMPACTION: u64 = 4;

/// Number of keys of an image layer that are looked up at once.
const KEYS_AT_A_TIME: usize = 1024;

/// Layers of a row that are uploaded at once. A merge of level 0 makes a small layer for each tile, and each waits for a round trip.
/// They leave one of the store's four transfers to ingest and fetches.
const UPLOADS_MAX: u64 = 3;
/// Most bytes of layers that are uploaded at once, unless it is a single one. Stores that take no parts get a file from memory.
const UPLOADS_BYTES_MAX: u64 = 32 << 20;

/// Names of the steps of an edit at which a test can kill the process: the edit is in the manifest, and the objects that it
/// replaced are removed.
type Steps = [&'static str; 2];
const COMPACTED: Steps = ["compaction in the manifest", "objects removed"];
const COLLECTED: Steps = ["garbage out of the manifest", "objects of garbage removed"];

/// Why a compaction was given up. It changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    #[error(transparent)]
    Layer(#[from] LayerFault),
    /// A new layer cannot be written.
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The local disk has no room for the new layers.
    #[error(transparent)]
    NoRoom(#[from] NoRoom),
    /// A row has more layers than numbers were reserved for.
    #[error("more than {NUMBERS_RESERVED} layers in one row")]
    TooManyLayers,
}

impl From<layers::PutError> for CompactionError {
    fn from(error: layers::PutError) -> CompactionError {
        CompactionError::Write(error.into())
    }
}

/// Result of [`Owner::compact_once`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CompactionOutcome {
    Nothing,
    /// Layers were merged, replaced by images, or removed.
    Compacted,
    Stopping,
}

/// Lets one compaction run at a time, and remembers why earlier ones failed.
#[derive(Default)]
pub struct Compactions {
    /// Whether compaction, or the writing of a copied database, is running.
    is_running: Cell<bool>,
    /// What the next compaction reserves on the local disk. It is set when a compaction ran out of space.
    reserved_bytes_min: Cell<u64>,
    /// Layers that a compaction found lost. Readers may still have the blocks that they need of them.
    lost: RefCell<BTreeSet<LayerId>>,
}

impl Compactions {
    /// Waits until no compaction runs, and reserves the next turn.
    pub async fn take_turn<'a>(&'a self, tasks: &'a Tasks) -> Turn<'a> {
        tasks.until_some(|| (!self.is_running.get()).then(|| self.is_running.set(true))).await;
        Turn { compactions: self, tasks }
    }
}

/// The exclusive right to compact, until it is dropped.
pub struct Turn<'a> {
    compactions: &'a Compactions,
    tasks: &'a Tasks,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.compactions.is_running.set(false);
        self.tasks.wake();
    }
}

/// Compacts and collects garbage until the process stops.
pub async fn compact_in_background(owner: Rc<Owner>) {
    const TROUBLE: &str = "compaction was given up for now";
    const NO_ROOM: &str = "compaction waits for space on the local disk";
    if owner.process.config.ingest.test_stall_compaction {
        return owner.tasks.until_stopping().await;
    }
    while !owner.tasks.is_stopping() {
        let seen = owner.storage.manifest().sequence;
        match owner.compact_once(&Limits::DEFAULT).await {
            Ok(CompactionOutcome::Stopping) => return,
            Ok(CompactionOutcome::Compacted) => {
                owner.troubles.solved(TROUBLE);
                owner.troubles.solved(NO_ROOM);
                // Lets a waiting task have its turn before the next compaction. Writing a copied database waits for one, and
                // until it is done nothing new becomes durable.
                driver::yield_now().await;
            }
            Ok(CompactionOutcome::Nothing) => {
                owner.troubles.solved(TROUBLE);
                owner.troubles.solved(NO_ROOM);
                let change = owner.tasks.until_some(|| {
                    (owner.tasks.is_stopping() || owner.storage.manifest().sequence != seen).then_some(())
                });
                // Checks the map again, whether something changed or the time passed.
                let _ = driver::timeout(INTERVAL, change).await;
            }
            // The compaction did not start: nothing was fetched, written or removed.
            Err(error @ CompactionError::NoRoom(_)) => {
                owner.troubles.report(NO_ROOM, &error);
                // The reserved space was doubled after a compaction had filled the disk. This estimate may exceed the whole disk,
                // so lower it, by half in 15 minutes. Each attempt with too little space would fill the disk again.
                let guessed = owner.compactions.reserved_bytes_min.get();
                owner.compactions.reserved_bytes_min.set(guessed - guessed / 256);
                owner.tasks.pause(INTERVAL).await;
            }
            Err(error) => {
                owner.troubles.report(TROUBLE, &error);
                owner.tasks.pause(PAUSE).await;
            }
        }
    }
}

impl Owner {
    /// Does the next task that is due, if any.
    ///
    /// # Errors
    /// [`CompactionError`].
    pub async fn compact_once(self: &Rc<Self>, limits: &Limits) -> Result<CompactionOutcome, CompactionError> {
        let _turn = self.compactions.take_turn(&self.tasks).await;
        let lost = self.lost_layers();
        let self_contained = self.state.borrow().indexes().self_contained();
        let work = self.history.next_work(&self.storage.machine(), limits, &lost, &self_contained);
        let (choice, map) = match work {
            Work::Nothing => return Ok(CompactionOutcome::Nothing),
            Work::Collect { edit, horizon } => return Ok(self.collect_garbage(edit, horizon).await),
            Work::Compact { choice, map } => (choice, map),
        };
        let bytes = new_bytes(&map, &choice).max(self.compactions.reserved_bytes_min.get());
        let (kind, removed, inputs) = match choice {
            Choice::Nothing => return Ok(CompactionOutcome::Nothing),
            Choice::Merge(task) => {
                let kind = if task.layers.first().is_some_and(|layer| layer.level == 0) { "level 0" } else { "bands" };
                (kind, task.layers.clone(), Task::Merge(task))
            }
            Choice::Images { keys, lsn } => ("images", Vec::new(), Task::Images { keys, lsn }),
        };
        // Layers without a local file are read from object storage. Fetching their files would evict what readers use.
        let pins: Vec<_> = removed.iter().map(|layer| self.files.pin(layer.id)).collect::<Result<_, _>>()?;
        let room = self.files.reserve(bytes)?;
        let first = self.storage.take_identities(NUMBERS_RESERVED);
        let job = Job {
            source: self.layer_reader(*map),
            first,
            layer_bytes_target: self.process.config.ingest.layer_bytes_target,
        };
        let begun = driver::now();
        // The thread has a lower priority than reads and ingest. After a bulk load compaction runs for minutes, and a new primary
        // waits for both.
        let made = driver::unblock_behind(move || job.run(inputs)).await;
        drop((pins, room));
        let made = match made {
            Ok(made) => made,
            Err(error) => {
                if let CompactionError::Layer(LayerFault::Lost { layer, cause }) = &error {
                    self.files.report_damage(*layer, cause);
                    self.compactions.lost.borrow_mut().insert(*layer);
                }
                if let CompactionError::Write(error) = &error
                    && error.is_disk_full()
                {
                    // The new layers were larger than the estimate, or other files took the space.
                    self.compactions.reserved_bytes_min.set(bytes * 2);
                }
                self.remove_leftovers(first.id);
                return Err(error);
            }
        };
        tracing::info!(
            kind,
            layers = removed.len(),
            made = made.layers.len(),
            bytes = made.layers.iter().map(|(layer, _)| layer.file_bytes).sum::<u64>(),
            longer = made.longer.len(),
            seconds = driver::now().since(begun).as_secs_f64(),
            "compacted"
        );
        self.compactions.reserved_bytes_min.set(0);
        self.process.metrics.compaction_values.inc_by(made.values_applied);
        made.poisoned.iter().for_each(|page| self.faults.count_poisoned(page));
        fault_point::pass("compacted layers written");
        let done = self.replace(&removed, made).await;
        if done {
            self.process.metrics.compactions.get_or_create(&ReasonLabels { reason: kind }).inc();
        }
        Ok(if done { CompactionOutcome::Compacted } else { CompactionOutcome::Stopping })
    }

    /// Layers that readers or a compaction found to be lost. Tasks that need them wait until the next start.
    fn lost_layers(&self) -> BTreeSet<LayerId> {
        const TROUBLE: &str = "compaction leaves out what needs a lost layer";
        let mut lost = self.compactions.lost.borrow().clone();
        lost.extend(self.files.lost().into_keys());
        lost.retain(|layer| self.state.borrow().map().layer(*layer).is_some());
        match lost.first() {
            Some(layer) => {
                self.troubles.report(TROUBLE, &format!("{layer}: put its object back, and restart the server"))
            }
            None => self.troubles.solved(TROUBLE),
        }
        lost
    }

    /// A reader of layers for a thread beside the core.
    pub fn layer_reader(&self, map: LayerMap) -> LayerReader {
        let index_bytes = self.process.config.index_cache_bytes / INDEX_SHARE_OF_COMPACTION;
        LayerReader::new(self.files.directory(), (**self.store).clone(), map, index_bytes, self.striping)
    }

    /// Removes files that a failed compaction had already finished. Their numbers are consecutive.
    fn remove_leftovers(&self, first: LayerId) {
        for number in first.number.. {
            let path = self.files.directory().file(LayerId { number, ..first });
            // If the file is missing, there are no more. After another error the next start removes the rest.
            if fs::remove_file(path).is_err() {
                return;
            }
        }
    }

    /// Replaces layers by new ones, whose files are on the local disk.
    async fn replace(&self, removed: &[LayerDescription], made: CompactionOutput) -> bool {
        for (layer, _) in &made.layers {
            self.files.add_written(layer);
        }
        let upload = async |layer: LayerDescription| self.storage.upload_layer(layer).await.then_some(layer);
        let row: Vec<LayerDescription> = made.layers.iter().map(|(layer, _)| *layer).collect();
        let largest = row.iter().map(|layer| layer.file_bytes).fold(1, u64::max);
        let at_once = (UPLOADS_BYTES_MAX / largest).clamp(1, UPLOADS_MAX) as usize;
        let mut uploads = futures_util::stream::iter(row.clone()).map(upload).buffer_unordered(at_once);
        while let Some(uploaded) = uploads.next().await {
            let Some(layer) = uploaded else { return false };
            self.files.set_uploaded(layer.id);
            fault_point::pass("compacted layer uploaded");
        }
        let edit = Edit::replace(removed, row, &made.longer);
        let indexes: Vec<_> = made.layers.into_iter().map(|(layer, index)| (layer.id, index)).collect();
        self.commit_edit(edit, indexes, COMPACTED).await
    }

    /// Applies an edit to the layer map, writes it to the manifest, and removes the layers that it replaced.
    async fn commit_edit(&self, edit: Edit, indexes: Vec<(LayerId, Arc<Index>)>, steps: Steps) -> bool {
        // Readers leave the replaced layers first. Another shard may remove them as soon as the manifest arrives in object storage,
        // which can be long before this process hears of it.
        if let Err(error) = self.state.borrow_mut().apply(&edit, &indexes) {
            self.tasks.fail(StartError::Internal(format!("compacted layers do not fit: {error}")));
            return false;
        }
        let gone = edit.gone(self.state.borrow().map());
        for layer in &gone {
            self.files.remove(*layer);
        }
        self.files.make_room(0);
        if !self.storage.commit(Change::Compacted { edit, horizon: self.horizon() }).await {
            return false;
        }
        fault_point::pass(steps[0]);
        self.storage.tell(|machine| machine.handle_unused(gone.iter().copied()));
        // With branches a removal may have to read the manifests of all of them, which must not hold compaction up.
        self.tasks
            .until(|| self.storage.machine().is_removal_idle() || self.storage.machine().branch_list().is_some())
            .await;
        fault_point::pass(steps[1]);
        self.process.metrics.collected.inc_by(gone.len() as u64);
        self.tasks.wake();
        true
    }

    /// Raises the horizon, and removes the layers below it.
    async fn collect_garbage(&self, edit: Edit, horizon: Lsn) -> CompactionOutcome {
        // From here on, leases below the new horizon are refused.
        self.state.borrow_mut().raise_horizon(horizon);
        // An edit that only raises the horizon passes no fault points: crash tests use those to interrupt the removal of layers.
        let mut steps = Steps::default();
        if !edit.remove.is_empty() {
            steps = COLLECTED;
            tracing::info!(layers = edit.remove.len(), %horizon, "removing layers");
        }
        match self.commit_edit(edit, Vec::new(), steps).await {
            true => CompactionOutcome::Compacted,
            false => CompactionOutcome::Stopping,
        }
    }
}

enum Task {
    Merge(MergeTask),
    Images { keys: KeyRange, lsn: Lsn },
}

/// A compaction on a thread beside the core.
struct Job {
    source: LayerReader,
    first: LayerIdentity,
    layer_bytes_target: u64,
}

/// Result of a compaction.
#[derive(Default)]
struct CompactionOutput {
    /// New layers, whose files are on the local disk.
    layers: Vec<(LayerDescription, Arc<Index>)>,
    /// Existing layers that were extended to later positions.
    longer: Vec<LayerDescription>,
    /// The first poisoned pages that the compaction found.
    poisoned: Vec<Poisoned>,
    /// Number of values from which images were made.
    values_applied: u64,
}

/// Remembers the page of `key` if it is poisoned.
pub fn note_poisoned(poisoned: &mut Vec<Poisoned>, key: Key, image: &Image) {
    if let Image::Poisoned(reason) = image
        && poisoned.len() < FAULTS_SHOWN
    {
        poisoned.push(Poisoned { key, reason: reason.clone() });
    }
}

impl Job {
    fn run(self, task: Task) -> Result<CompactionOutput, CompactionError> {
        let mut files = LayerFileWriter::new(self.source.directory());
        let made = match task {
            Task::Merge(task) => self.merge(&task, &mut files),
            Task::Images { keys, lsn } => self.images(keys, lsn, &mut files),
        }?;
        Ok(CompactionOutput { values_applied: self.source.values_applied(), ..made })
    }

    fn merge(&self, task: &MergeTask, files: &mut LayerFileWriter) -> Result<CompactionOutput, CompactionError> {
        let (cuts, beneath) = (task.cuts.clone(), task.beneath.clone());
        let split = Split { keys: task.keys, cuts, layer_bytes_target: self.layer_bytes_target, beneath };
        let mut writer = SplitWriter::deltas(self.first, task.level, split, task.lsns);
        let mut made = CompactionOutput::default();
        let mut images = ImagesBetween::new(&self.source, task);
        let merged = Merge::new(task.layers.iter().map(|layer| self.source.entries(*layer, task.keys)));
        let with_images = merged.map(|entry| images.pass(entry?));
        for entry in Retain::new(with_images, self.source.horizon()) {
            let entry = entry?;
            writer.push(entry.key, entry.lsn, entry.kind, &entry.value)?;
            while let Some(output) = writer.poll_output() {
                self.keep(output, files, &mut made)?;
            }
        }
        for output in writer.finish()? {
            self.keep(output, files, &mut made)?;
        }
        made.poisoned = images.poisoned;
        Ok(made)
    }

    fn images(
        &self,
        keys: KeyRange,
        lsn: Lsn,
        files: &mut LayerFileWriter,
    ) -> Result<CompactionOutput, CompactionError> {
        let split = Split::uncut(keys, self.layer_bytes_target);
        let mut writer = SplitWriter::images(self.first, split, lsn);
        let mut made = CompactionOutput::default();
        let mut rest = keys;
        loop {
            let some = self.source.plan(|map, indexes| image_keys(map, rest, lsn, KEYS_AT_A_TIME, indexes))?;
            let Some(last) = some.last() else { break };
            rest.begin = last.next();
            for key in some {
                let image = self.source.image(key, lsn)?;
                note_poisoned(&mut made.poisoned, key, &image);
                let Some(value) = image.value() else { continue };
                writer.push(key, lsn, ValueKind::Image, &value)?;
                while let Some(output) = writer.poll_output() {
                    self.keep(output, files, &mut made)?;
                }
            }
        }
        for output in writer.finish()? {
            self.keep(output, files, &mut made)?;
        }
        Ok(made)
    }

    fn keep(
        &self,
        output: LayerOutput,
        files: &mut LayerFileWriter,
        made: &mut CompactionOutput,
    ) -> Result<(), CompactionError> {
        if let LayerOutput::Longer(layer) = output {
            made.longer.push(layer);
        } else if let Some(layer) = files.take(output)? {
            if layer.file.description.id.number >= self.first.id.number + NUMBERS_RESERVED {
                return Err(CompactionError::TooManyLayers);
            }
            made.layers.push((layer.file.description, Arc::new(layer.index)));
        }
        Ok(())
    }
}
