//! Compaction, images and garbage collection: carries out the decisions of `shardstore` and `layers` on a thread beside the core.
//!
//! One task does one thing after the other: it reads layers, writes and uploads new ones, adds them to the manifest, and then
//! removes the old ones. Layers that are not uploaded yet take no part. Read next: `compaction/outlet.rs`.

mod outlet;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join;
use layers::{
    Choice, Edit, Index, Key, KeyRange, LayerDescription, LayerFacts, LayerId, LayerIdentity, LayerKind, LayerMap,
    LayerOutput, Limits, Merge, MergeTask, PlanError, Retain, Split, SplitWriter, ValueKind, image_keys, new_bytes,
};
use pgtypes::Lsn;
use shard::Poisoned;
use shardstore::{Change, Work};

use self::outlet::Outlet;
use crate::{
    fault_point,
    faults::FAULTS_SHOWN,
    flush::WriteError,
    history::erasure_step,
    images_between::ImagesBetween,
    layer_files::{LayerFault, NoRoom, Purpose},
    layer_reader::{Image, LayerReader},
    metrics::ReasonLabels,
    owner::Owner,
    start_error::StartError,
    tasks::Tasks,
};

/// Layer numbers that a compaction reserves: more than a manifest can name. It uses only a few of them.
const NUMBERS_RESERVED: u64 = 1 << 20;

/// How often the layer map is checked when nothing has changed: layers also become garbage as time passes, and reads
/// call for compaction.
const INTERVAL: Duration = Duration::from_secs(5);

/// Pause after a failed compaction. A lost layer stays lost, but object storage may be reachable again.
const PAUSE: Duration = Duration::from_secs(30);

/// Compaction gets one part in this many of the memory for indexes; readers get the rest.
pub const INDEX_SHARE_OF_COMPACTION: u64 = 4;

/// Compaction saves memory once the indexes of the newest pages take one part in this many of what readers have.
const INDEX_SHARE_OF_NEWEST: u64 = 2;

/// Number of keys of an image layer that are looked up at once.
const KEYS_AT_A_TIME: usize = 1024;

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
    /// The core no longer takes the layers: it has no room for them, or the process stops.
    #[error("the compaction was interrupted")]
    Interrupted,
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
    /// What the next compaction reserves on the local disk. It is set when a compaction found the disk full.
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
    let index_bytes_max = owner.state.borrow().indexes().bytes_max() / INDEX_SHARE_OF_NEWEST;
    let limits = Limits { index_bytes_max, ..Limits::DEFAULT };
    let interval = INTERVAL.min(erasure_step());
    while !owner.tasks.is_stopping() {
        let seen = owner.storage.manifest().sequence;
        match owner.compact_once(&limits).await {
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
                let _ = driver::timeout(interval, change).await;
            }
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
        let (choice, map) = loop {
            let facts =
                LayerFacts { lost: self.lost_layers(), ..self.state.borrow().indexes().facts(self.log().branch) };
            let work = self.history.next_work(&self.storage.machine(), limits, &facts);
            match work {
                Work::Nothing => return Ok(CompactionOutcome::Nothing),
                Work::Collect { edit, horizon } => return Ok(self.collect_garbage(edit, horizon).await),
                // Each turn of the loop learns about at least one more layer.
                Work::Compact { choice, map } if self.load_unseen_bands(&choice, &map).await? => {}
                Work::Compact { choice, map } => break (choice, map),
            }
            if self.tasks.is_stopping() {
                return Ok(CompactionOutcome::Stopping);
            }
        };
        let layer_bytes_target = self.process.config.ingest.layer_bytes_target;
        // The room for one layer. The outlet asks for more as it needs it.
        let bytes = new_bytes(&map, &choice).min(layer_bytes_target).max(self.compactions.reserved_bytes_min.get());
        let (kind, removed, inputs) = match choice {
            Choice::Nothing => return Ok(CompactionOutcome::Nothing),
            Choice::Merge(task) => {
                let kind = match (task.layers.first().map(|layer| layer.level), task.level) {
                    (_, 0) => "gathering",
                    (Some(0), _) => "level 0",
                    _ => "bands",
                };
                (kind, task.layers.clone(), Task::Merge(task))
            }
            Choice::Images { keys, lsn } => ("images", Vec::new(), Task::Images { keys, lsn }),
        };
        // Layers without a local file are read from object storage. Fetching their files would evict what readers use.
        removed.iter().try_for_each(|layer| self.files.mark_used(layer.id))?;
        let mut room = self.files.reserve(bytes, Purpose::Upload)?;
        let (outlet, requests) = Outlet::new(self.files.directory(), bytes);
        let job = Job {
            source: self.layer_reader(*map),
            first: self.storage.take_identities(NUMBERS_RESERVED),
            layer_bytes_target,
            index_bytes_max: self.process.config.index_cache_bytes / INDEX_SHARE_OF_COMPACTION,
        };
        let begun = driver::now();
        let mut row = Vec::new();
        // The thread has a lower priority than reads and ingest. After a bulk load compaction runs for minutes, and a new primary
        // waits for both.
        let writing = driver::unblock_behind(move || job.run(inputs, outlet));
        let (made, uploaded) = join(writing, self.upload_row(requests, &mut room, &mut row, kind)).await;
        drop(room);
        let made = match uploaded.and(made) {
            Ok(made) => made,
            // The next start removes the files and their objects.
            Err(CompactionError::Interrupted) if self.tasks.is_stopping() => return Ok(CompactionOutcome::Stopping),
            Err(error) => {
                self.give_up(&error, &row, bytes);
                return Err(error);
            }
        };
        tracing::info!(
            kind,
            layers = removed.len(),
            made = row.len(),
            bytes = row.iter().map(|layer| layer.file_bytes).sum::<u64>(),
            longer = made.longer.len(),
            seconds = driver::now().since(begun).as_secs_f64(),
            "compacted"
        );
        self.compactions.reserved_bytes_min.set(0);
        self.process.metrics.compaction_values.inc_by(made.values_applied);
        made.poisoned.iter().for_each(|page| self.faults.count_poisoned(page));
        fault_point::pass("compacted layers written");
        let done = self.commit_edit(Edit::replace(&removed, row, &made.longer), made.indexes, COMPACTED).await;
        if done {
            self.process.metrics.compactions.get_or_create(&ReasonLabels { reason: kind }).inc();
        }
        Ok(if done { CompactionOutcome::Compacted } else { CompactionOutcome::Stopping })
    }

    /// Loads the indexes of the bands in a task that this process has never loaded; returns whether there were any. The task may be
    /// due only because they were not known to be self-contained, and a new branch would then write all loaded tables again.
    async fn load_unseen_bands(&self, choice: &Choice, map: &LayerMap) -> Result<bool, LayerFault> {
        let layers: Vec<&LayerDescription> = match choice {
            Choice::Nothing => Vec::new(),
            Choice::Merge(task) => task.layers.iter().collect(),
            Choice::Images { keys, lsn } => map.layers_at(*keys, *lsn).collect(),
        };
        let mut has_learned = false;
        for band in layers.into_iter().filter(|layer| layer.kind == LayerKind::Delta && layer.level > 0) {
            let has_seen = || self.state.borrow().indexes().has_seen(band.id);
            if !has_seen() {
                match self.lookup.need_index(band.id).await {
                    Ok(_) => has_learned |= has_seen(),
                    // The compaction runs into this, too, and remembers it.
                    Err(LayerFault::Lost { .. }) => {}
                    Err(fault) => return Err(fault),
                }
            }
        }
        Ok(has_learned)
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

    /// Removes the files and objects of the `row` that a failed compaction has finished, and remembers why it failed.
    fn give_up(&self, error: &CompactionError, row: &[LayerDescription], reserved_bytes: u64) {
        let is_disk_full = match error {
            CompactionError::Layer(LayerFault::Lost { layer, cause }) => {
                self.files.report_damage(*layer, cause);
                self.compactions.lost.borrow_mut().insert(*layer);
                false
            }
            CompactionError::Write(error) => error.is_disk_full(),
            error => matches!(error, CompactionError::NoRoom(NoRoom::Full { .. })),
        };
        if is_disk_full {
            // A new layer was larger than the estimate, or other files took the space.
            self.compactions.reserved_bytes_min.set(reserved_bytes * 2);
        }
        row.iter().for_each(|layer| self.files.remove(layer.id));
        self.storage.tell(|machine| machine.handle_unused(row.iter().map(|layer| layer.id)));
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
        self.files.forget_removed_blocks();
        self.files.trim();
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
    /// Memory for the indexes of new layers. Readers load the further ones when they need them.
    index_bytes_max: u64,
}

/// Result of a compaction.
#[derive(Default)]
struct CompactionOutput {
    /// Indexes of new layers, and their memory.
    indexes: Vec<(LayerId, Arc<Index>)>,
    index_bytes: u64,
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
    fn run(self, task: Task, mut outlet: Outlet) -> Result<CompactionOutput, CompactionError> {
        let made = match task {
            Task::Merge(task) => self.merge(&task, &mut outlet),
            Task::Images { keys, lsn } => self.images(keys, lsn, &mut outlet),
        }?;
        Ok(CompactionOutput { values_applied: self.source.values_applied(), ..made })
    }

    fn merge(&self, task: &MergeTask, outlet: &mut Outlet) -> Result<CompactionOutput, CompactionError> {
        let (cuts, beneath) = (task.cuts.clone(), task.beneath.clone());
        let split = Split { keys: task.keys, cuts, layer_bytes_target: self.layer_bytes_target, beneath };
        let mut writer = SplitWriter::deltas(self.first, task.level, split, task.lsns);
        let mut made = CompactionOutput::default();
        let mut images = ImagesBetween::new(&self.source, task);
        // The layers of a gathered row are read one after the other, so that only one of their indexes has to be in memory.
        let rows = task.layers.chunk_by(|left, right| left.lsns == right.lsns);
        let merged = Merge::new(rows.map(|row| row.iter().flat_map(|layer| self.source.entries(*layer, task.keys))));
        let merged = merged.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.lsn <= task.lsns.after));
        let with_images = merged.map(|entry| images.pass(entry?));
        for entry in Retain::new(with_images, self.source.horizon()) {
            let entry = entry?;
            writer.push(entry.key, entry.lsn, entry.kind, &entry.value)?;
            while let Some(output) = writer.poll_output() {
                self.keep(output, outlet, &mut made)?;
            }
        }
        for output in writer.finish()? {
            self.keep(output, outlet, &mut made)?;
        }
        made.poisoned = images.poisoned;
        Ok(made)
    }

    fn images(&self, keys: KeyRange, lsn: Lsn, outlet: &mut Outlet) -> Result<CompactionOutput, CompactionError> {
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
                    self.keep(output, outlet, &mut made)?;
                }
            }
        }
        for output in writer.finish()? {
            self.keep(output, outlet, &mut made)?;
        }
        Ok(made)
    }

    fn keep(
        &self,
        output: LayerOutput,
        outlet: &mut Outlet,
        made: &mut CompactionOutput,
    ) -> Result<(), CompactionError> {
        if let LayerOutput::Longer(layer) = output {
            made.longer.push(layer);
        } else if let Some(layer) = outlet.take(output)? {
            if layer.file.description.id.number >= self.first.id.number + NUMBERS_RESERVED {
                return Err(CompactionError::TooManyLayers);
            }
            made.index_bytes += layer.index.memory_bytes();
            if made.index_bytes <= self.index_bytes_max {
                made.indexes.push((layer.file.description.id, Arc::new(layer.index)));
            }
        }
        Ok(())
    }
}
