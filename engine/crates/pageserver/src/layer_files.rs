//! Layer files: on the local disk, or in object storage.
//!
//! A local file is either a copy of an object, or a layer that is not uploaded yet. A damaged copy is removed, and the object is
//! read instead. If the object is damaged or missing, too, the layer is *lost*: the status names it, and reads that need it fail.
//! Knows nothing about the contents of layers. Read next: `layer_files/room.rs`, `layer_files/fetching.rs`, `owner.rs`.

mod fetching;
mod room;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    ops::Range,
    rc::Rc,
    sync::Arc,
};

use driver::{AlignedBuffer, File, OpenOptions};
use futures_util::future::try_join;
use layers::{ByteRange, HEADER_BYTES, Index, LayerDescription, LayerError, LayerFile, LayerId, TRAILER_BYTES};
use remote_storage::{ShardStore, StorageError};

use self::fetching::Misses;
pub use self::room::{NoRoom, Purpose, Reservation, on_disk};
use crate::{block_cache::BlockCache, data_dir::LayerDirectory, metrics::Metrics, page_cache::QuickMap};

/// Bytes at the end of an object that are fetched for its index, whose place only the trailer tells. Most indexes fit. The
/// maximum takes less time than a further request, which fetches the rest of a larger one.
const TAIL_BYTES_PER_VALUE: u64 = 20;
const TAIL_BYTES_MIN: u64 = 64 << 10;
const TAIL_BYTES_MAX: u64 = 1 << 20;

/// Most file descriptors of layer files that stay open. Beyond that, the least recently used ones are closed.
const OPEN_FILES_MAX: usize = 1024;

/// A layer cannot be read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LayerFault {
    /// The layer's object is missing or damaged, and there is no intact local copy.
    #[error("layer {layer} is lost: {cause}")]
    Lost { layer: LayerId, cause: String },
    /// Object storage does not answer. A later read may succeed.
    #[error("layer {layer} is not on this disk, and object storage does not answer: {cause}")]
    Unavailable {
        layer: LayerId,
        /// Error of object storage.
        cause: String,
    },
    /// The layer was removed, or replaced by compaction: look into the current layer map again.
    #[error("layer {0} was replaced")]
    Gone(LayerId),
}

#[derive(Default)]
struct Entry {
    bytes: u64,
    is_local: bool,
    is_uploaded: bool,
    /// Whether the file is being fetched.
    is_fetched: bool,
    open: Option<File>,
    /// When the file was last used, as a value of `clock`.
    used: u64,
    misses: Misses,
}

impl Entry {
    /// Whether the local file may be evicted: object storage has the layer.
    fn is_idle(&self) -> bool {
        self.is_local && self.is_uploaded
    }
}

/// Limits of the local disk and of memory.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Limit for everything on the local disk; 0 means no limit.
    pub local_bytes: u64,
    /// Free space on the disk that compaction and local copies leave for layers that are not uploaded yet.
    pub kept_free: u64,
    /// Memory for unpacked blocks.
    pub block_bytes: u64,
}

/// All layer files of a shard.
pub struct LayerFiles {
    directory: LayerDirectory,
    store: ShardStore,
    metrics: Metrics,
    /// Limit for the room of all layer files.
    limit: u64,
    kept_free: u64,
    entries: RefCell<QuickMap<LayerId, Entry>>,
    /// Bytes of all layers, and of those with a local file.
    all_bytes: Cell<u64>,
    local_bytes: Cell<u64>,
    /// Room for files that are being fetched or written.
    reserved_bytes: Cell<u64>,
    clock: Cell<u64>,
    lost: RefCell<BTreeMap<LayerId, String>>,
    blocks: BlockCache,
    fetches: Cell<usize>,
    /// Bytes of files that a full cache has fetched, and that reads have not paid for yet.
    unpaid_bytes: Cell<u64>,
    /// Until then no large file is fetched in the background.
    pub fetches_put_off: Cell<Option<pgtypes::Instant>>,
}

impl LayerFiles {
    /// Starts with no known files in `directory`.
    pub fn new(directory: LayerDirectory, store: ShardStore, bounds: Bounds, metrics: Metrics) -> Rc<LayerFiles> {
        Rc::new(LayerFiles {
            directory,
            store,
            metrics,
            limit: room::limit_of(bounds.local_bytes),
            kept_free: bounds.kept_free,
            entries: RefCell::default(),
            all_bytes: Cell::new(0),
            local_bytes: Cell::new(0),
            reserved_bytes: Cell::new(0),
            clock: Cell::new(0),
            lost: RefCell::default(),
            blocks: BlockCache::new(usize::try_from(bounds.block_bytes).unwrap_or(usize::MAX)),
            fetches: Cell::new(0),
            unpaid_bytes: Cell::new(0),
            fetches_put_off: Cell::new(None),
        })
    }

    /// Directory of the local files.
    pub fn directory(&self) -> &LayerDirectory {
        &self.directory
    }

    /// Adds an uploaded layer. `is_local` says whether the local disk has its file, too.
    pub fn add_uploaded(&self, layer: &LayerDescription, is_local: bool) {
        self.add(layer, is_local, true);
    }

    /// Adds a layer that only the local disk has. `reason` names its writer in the metrics.
    pub fn add_written(&self, layer: &LayerDescription, reason: &'static str) {
        self.metrics.count_written(reason, layer.file_bytes);
        self.add(layer, true, false);
    }

    fn add(&self, layer: &LayerDescription, is_local: bool, is_uploaded: bool) {
        let entry = Entry { bytes: layer.file_bytes, is_local, is_uploaded, used: self.tick(), ..Entry::default() };
        let replaced = self.entries.borrow_mut().insert(layer.id, entry);
        self.all_bytes.update(|bytes| bytes + layer.file_bytes - replaced.map_or(0, |entry| entry.bytes));
        if is_local {
            self.count_local(layer.file_bytes as i64);
        }
    }

    /// Marks a layer as uploaded. Its file was checked after the upload, so an earlier read error no longer applies.
    pub fn set_uploaded(&self, layer: LayerId) {
        if let Some(entry) = self.entries.borrow_mut().get_mut(&layer) {
            entry.is_uploaded = true;
        }
        self.forget_loss(layer);
    }

    /// Removes a layer and its local file.
    pub fn remove(&self, layer: LayerId) {
        let entry = self.entries.borrow_mut().remove(&layer);
        self.all_bytes.update(|bytes| bytes - entry.as_ref().map_or(0, |entry| entry.bytes));
        if entry.is_some_and(|entry| entry.is_local) {
            self.remove_file(layer);
        }
        self.forget_loss(layer);
    }

    fn forget_loss(&self, layer: LayerId) {
        if self.lost.borrow_mut().remove(&layer).is_some() {
            self.metrics.lost_layers.set(self.lost.borrow().len() as i64);
        }
    }

    /// Removes a local file, and subtracts its length from the total.
    fn remove_file(&self, layer: LayerId) {
        let path = self.directory.file(layer);
        match std::fs::metadata(&path).and_then(|metadata| std::fs::remove_file(&path).map(|()| metadata.len())) {
            Ok(bytes) => self.count_local(-(bytes as i64)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // The file stays on the disk, and the next start removes it.
            Err(error) => tracing::warn!(%error, path = %path.display(), "layer file cannot be removed"),
        }
    }

    fn count_local(&self, change: i64) {
        let bytes = self.local_bytes.get().saturating_add_signed(change);
        self.local_bytes.set(bytes);
        self.metrics.local_bytes.set(bytes);
    }

    fn tick(&self) -> u64 {
        self.clock.set(self.clock.get() + 1);
        self.clock.get()
    }

    /// Total bytes of the local files.
    pub fn local_bytes(&self) -> u64 {
        self.local_bytes.get()
    }

    /// Number of layers that have a local file.
    pub fn local_count(&self) -> usize {
        self.entries.borrow().values().filter(|entry| entry.is_local).count()
    }

    /// Whether a layer has a local file, and whether object storage has it.
    pub fn whereabouts(&self, layer: LayerId) -> (bool, bool) {
        self.entries.borrow().get(&layer).map_or((false, false), |entry| (entry.is_local, entry.is_uploaded))
    }

    /// Lost layers, each with the cause.
    pub fn lost(&self) -> BTreeMap<LayerId, String> {
        self.lost.borrow().clone()
    }

    pub fn has_lost(&self) -> bool {
        !self.lost.borrow().is_empty()
    }

    fn lose(&self, layer: LayerId, cause: String) -> LayerFault {
        if self.lost.borrow_mut().insert(layer, cause.clone()).is_none() {
            tracing::error!(%layer, %cause, "a layer is lost: pages that need it cannot be read");
            self.metrics.lost_layers.set(self.lost.borrow().len() as i64);
        }
        LayerFault::Lost { layer, cause }
    }

    fn check_lost(&self, layer: LayerId) -> Result<(), LayerFault> {
        match self.lost.borrow().get(&layer) {
            Some(cause) => Err(LayerFault::Lost { layer, cause: cause.clone() }),
            None => Ok(()),
        }
    }

    fn storage_fault(&self, layer: LayerId, error: &StorageError) -> LayerFault {
        let cause = match error {
            StorageError::NotFound { .. } => "object storage has no such object".to_owned(),
            StorageError::TooShort { .. } => format!("its object is damaged: {error}"),
            _ => return LayerFault::Unavailable { layer, cause: error.to_string() },
        };
        if !self.entries.borrow().contains_key(&layer) {
            return LayerFault::Gone(layer);
        }
        self.lose(layer, cause)
    }

    /// An open descriptor of the local file; `None` if there is none.
    async fn local(&self, layer: LayerId) -> Option<File> {
        {
            let used = self.tick();
            let mut entries = self.entries.borrow_mut();
            let entry = entries.get_mut(&layer).filter(|entry| entry.is_local)?;
            entry.used = used;
            if let Some(file) = &entry.open {
                return Some(file.clone());
            }
        }
        let path = self.directory.file(layer);
        match File::open(&path, OpenOptions::default()).await {
            Ok(file) => {
                let mut entries = self.entries.borrow_mut();
                // A file that was evicted meanwhile would keep its room on the disk while it is open.
                if let Some(entry) = entries.get_mut(&layer).filter(|entry| entry.is_local) {
                    entry.open = Some(file.clone());
                }
                close_some(&mut entries);
                Some(file)
            }
            Err(error) => {
                self.discard(layer, &format!("cannot be opened: {error}"));
                None
            }
        }
    }

    /// Removes a damaged local copy. A file that is not uploaded yet stays, because parts of it may still be readable.
    fn discard(&self, layer: LayerId, cause: &str) {
        let mut entries = self.entries.borrow_mut();
        let Some(entry) = entries.get_mut(&layer).filter(|entry| entry.is_local) else { return };
        self.metrics.damaged_files.inc();
        tracing::warn!(%layer, cause, "local layer file is of no use: fetching it again");
        if entry.is_uploaded {
            entry.is_local = false;
            entry.open = None;
            drop(entries);
            self.remove_file(layer);
        }
    }

    /// Removes all unpacked blocks from memory.
    pub fn forget_blocks(&self) {
        self.blocks.clear();
    }

    /// Memory of the unpacked blocks.
    pub fn cached_block_bytes(&self) -> u64 {
        self.blocks.bytes()
    }

    /// Removes the unpacked blocks of removed layers from memory. Call it once after many removals.
    pub fn forget_removed_blocks(&self) {
        let entries = self.entries.borrow();
        self.blocks.retain(|layer| entries.contains_key(&layer));
    }

    /// Block `number` of a layer, unpacked; `None` if it is not in memory.
    pub fn block_in_memory(&self, layer: LayerId, number: u32) -> Option<Rc<Vec<u8>>> {
        self.blocks.get(layer, number)
    }

    /// Block `number` of a layer, unpacked: from memory, the local file, or object storage.
    ///
    /// # Errors
    /// [`LayerFault`].
    pub async fn read_block(
        self: &Rc<Self>,
        layer: LayerId,
        index: &Index,
        number: u32,
    ) -> Result<Rc<Vec<u8>>, LayerFault> {
        if let Some(block) = self.blocks.get(layer, number) {
            return Ok(block);
        }
        self.check_lost(layer)?;
        let place = index.block_place(number).unwrap_or(ByteRange { offset: 0, bytes: 0 });
        let mut damage = None;
        if let Some(file) = self.local(layer).await {
            self.metrics.local_reads.inc();
            self.pay_for_fetches(place.bytes.into());
            let unpacked = file
                .read_range(place.offset, place.bytes as usize)
                .await
                .map_err(|error| error.to_string())
                .and_then(|bytes| index.decode_block(number, &bytes).map_err(|error| error.to_string()));
            match unpacked {
                Ok(block) => return Ok(self.keep(layer, number, block)),
                Err(cause) => {
                    self.discard(layer, &cause);
                    damage = Some(cause);
                }
            }
        }
        match self.entries.borrow().get(&layer) {
            None => return Err(LayerFault::Gone(layer)),
            Some(entry) if !entry.is_uploaded => {
                let cause = damage.unwrap_or_else(|| "its file is gone".to_owned());
                let cause = format!("the local file is its only copy, and it {cause}; WAL has it: restart the server");
                return Err(self.lose(layer, cause));
            }
            Some(_) => {}
        }
        self.pay_for_fetches(place.bytes.into());
        self.count_miss(layer);
        let bytes = self
            .store
            .get_layer_range(layer, place.offset..place.offset + u64::from(place.bytes))
            .await
            .map_err(|error| self.storage_fault(layer, &error))?;
        let block = index
            .decode_block(number, &bytes)
            .map_err(|error| self.lose(layer, format!("its object is damaged: {error}")))?;
        Ok(self.keep(layer, number, block))
    }

    /// Loads consecutive blocks of a layer into memory with a single read. Ignores errors: [`LayerFiles::read_block`] then reads
    /// the block again, and handles them.
    pub async fn prefetch(self: &Rc<Self>, layer: LayerId, index: &Index, numbers: Range<u32>) {
        let places: Option<Vec<ByteRange>> = numbers.clone().map(|number| index.block_place(number)).collect();
        let Some([first, .., last]) = places.as_deref() else { return };
        let (begin, end) = (first.offset, last.offset + u64::from(last.bytes));
        if self.check_lost(layer).is_err() {
            return;
        }
        self.pay_for_fetches(end - begin);
        let bytes: Option<AlignedBuffer>;
        let fetched;
        let run: &[u8] = match self.local(layer).await {
            Some(file) => {
                self.metrics.local_reads.inc();
                // The caller limits the number of blocks, and the writer of a layer limits their size.
                bytes = file.read_range(begin, (end - begin) as usize).await.ok();
                bytes.as_deref().unwrap_or_default()
            }
            None if self.whereabouts(layer).1 => {
                self.count_miss(layer);
                fetched = self.store.get_layer_range(layer, begin..end).await;
                fetched.as_deref().unwrap_or_default()
            }
            None => return,
        };
        for (number, place) in numbers.zip(places.iter().flatten()) {
            let at = (place.offset - begin) as usize;
            let Some(block) = run.get(at..at + place.bytes as usize) else { return };
            if let Ok(block) = index.decode_block(number, block) {
                self.metrics.layer_loads.inc();
                self.blocks.put_ahead(layer, number, Rc::new(block));
            }
        }
    }

    fn keep(&self, layer: LayerId, number: u32, block: Vec<u8>) -> Rc<Vec<u8>> {
        self.metrics.layer_loads.inc();
        let block = Rc::new(block);
        self.blocks.put(layer, number, block.clone());
        block
    }

    /// The index of a layer, from the local file or else from object storage, where only both ends of the object are read.
    ///
    /// # Errors
    /// [`LayerFault`].
    pub async fn load_index(self: &Rc<Self>, layer: &LayerDescription) -> Result<Arc<Index>, LayerFault> {
        let index = self.read_index(layer).await?;
        self.metrics.layer_loads.inc();
        Ok(index)
    }

    async fn read_index(&self, layer: &LayerDescription) -> Result<Arc<Index>, LayerFault> {
        let id = layer.id;
        self.check_lost(id)?;
        if let Some(file) = self.local(id).await {
            match self.local_index(&file, layer).await {
                Ok(index) => return Ok(index),
                Err(cause) => self.discard(id, &cause),
            }
        }
        match self.entries.borrow().get(&id) {
            None => return Err(LayerFault::Gone(id)),
            Some(entry) if !entry.is_uploaded => {
                return Err(self.lose(id, "the local file is its only copy, and it is damaged".to_owned()));
            }
            Some(_) => {}
        }
        let damaged = |error: LayerError| self.lose(id, format!("its object is damaged: {error}"));
        let read = async |range: Range<u64>| {
            self.store.get_layer_range(id, range).await.map_err(|error| self.storage_fault(id, &error))
        };
        let tail_bytes = layer.values.saturating_mul(TAIL_BYTES_PER_VALUE).clamp(TAIL_BYTES_MIN, TAIL_BYTES_MAX);
        let tail_begin = layer.file_bytes.saturating_sub(tail_bytes);
        // An empty range needs no request.
        let header_end = if tail_begin == 0 { 0 } else { HEADER_BYTES as u64 };
        let (header, tail) = try_join(read(0..header_end), read(tail_begin..layer.file_bytes)).await?;
        let header = if tail_begin == 0 { tail.slice(..HEADER_BYTES.min(tail.len())) } else { header };
        let trailer_at = tail.len().saturating_sub(TRAILER_BYTES);
        let file = LayerFile::decode(&header, &tail[trailer_at..], layer.file_bytes).map_err(damaged)?;
        check_description(&file, layer).map_err(|cause| self.lose(id, cause))?;
        // `decode` has checked that the index ends where the trailer begins.
        let front = read(file.index.offset.min(tail_begin)..tail_begin).await?;
        let rest = tail.slice(file.index.offset.saturating_sub(tail_begin) as usize..trailer_at);
        let index = driver::unblock(move || Index::decode(&file, &[front, rest].concat())).await;
        index.map(Arc::new).map_err(damaged)
    }

    /// Reads the last byte of a layer's object. If there is none, the layer is lost.
    ///
    /// # Errors
    /// [`LayerFault`].
    pub async fn check_object(&self, layer: &LayerDescription) -> Result<(), LayerFault> {
        let last = self.store.get_layer_range(layer.id, layer.file_bytes.saturating_sub(1)..layer.file_bytes).await;
        last.map(drop).map_err(|error| self.storage_fault(layer.id, &error))
    }

    async fn local_index(&self, file: &File, layer: &LayerDescription) -> Result<Arc<Index>, String> {
        let io = |error: io::Error| error.to_string();
        let header = file.read_range(0, HEADER_BYTES).await.map_err(io)?;
        let trailer_begin = layer.file_bytes.saturating_sub(TRAILER_BYTES as u64);
        let trailer = file.read_range(trailer_begin, TRAILER_BYTES).await.map_err(io)?;
        let layer_file = LayerFile::decode(&header, &trailer, layer.file_bytes).map_err(|error| error.to_string())?;
        check_description(&layer_file, layer)?;
        let place = layer_file.index;
        let bytes = file.read_range(place.offset, place.bytes as usize).await.map_err(io)?;
        // Checking and unpacking an index with a million values takes tens of milliseconds.
        let index = driver::unblock(move || Index::decode(&layer_file, &bytes)).await;
        index.map(Arc::new).map_err(|error| error.to_string())
    }

    /// Notes that a compaction is about to read the layer, so that its local file is evicted after those of other layers.
    ///
    /// # Errors
    /// The layer is lost, or was removed.
    pub fn mark_used(&self, layer: LayerId) -> Result<(), LayerFault> {
        self.check_lost(layer)?;
        self.entries.borrow_mut().get_mut(&layer).ok_or(LayerFault::Gone(layer))?.used = self.tick();
        Ok(())
    }

    /// Reports that another reader than [`LayerFiles::read_block`] found the local file to be damaged.
    pub fn report_damage(&self, layer: LayerId, cause: &str) {
        self.discard(layer, cause);
    }
}

/// Closes the least recently used file descriptors. Reads in progress have their own references to the files.
fn close_some(entries: &mut QuickMap<LayerId, Entry>) {
    let mut open: Vec<_> = entries.iter().filter(|(_, e)| e.open.is_some()).map(|(id, e)| (e.used, *id)).collect();
    if open.len() > OPEN_FILES_MAX {
        open.sort_unstable();
        // Closes a quarter of them at once, so that not every open has to do this.
        for (_, layer) in open.iter().take(OPEN_FILES_MAX / 4) {
            if let Some(entry) = entries.get_mut(layer) {
                entry.open = None;
            }
        }
    }
}

/// Checks that a layer file is the one that the manifest describes.
///
/// # Errors
/// The difference.
pub fn check_description(file: &LayerFile, layer: &LayerDescription) -> Result<(), String> {
    if layer.is_of(&file.description) {
        return Ok(());
    }
    Err(format!("it is not the layer that the manifest describes: {:?} instead of {layer:?}", file.description))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use layers::{FinishedLayer, Key, LayerIdentity, LayerWriter, LsnRange, ShardGeneration, ShardId, ValueKind};
    use pgtypes::{BranchId, ClusterId, LogId, Lsn};
    use prometheus_client::registry::Registry;
    use remote_storage::{RemoteStorage, block_on};

    use super::*;

    const LOG: LogId = LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) };

    /// A new directory, and layer files in it with an object store of their own.
    fn files_in(name: &str, local_bytes: u64) -> (PathBuf, Rc<LayerFiles>) {
        let root = std::env::temp_dir().join(format!("pageserver-{name}-{}", std::process::id()));
        std::fs::create_dir_all(root.join("objects")).unwrap();
        let storage = RemoteStorage::open(&format!("file://{}/objects", root.display())).unwrap();
        let files = LayerFiles::new(
            LayerDirectory { path: root.clone(), branch: LOG.branch },
            ShardStore::new(storage, LOG, ShardId(1)),
            Bounds { local_bytes, kept_free: 0, block_bytes: 0 },
            Metrics::register(&mut Registry::default()),
        );
        (root, files)
    }

    /// A layer with `keys` values of `value_bytes` each. Neither keys nor values compress.
    fn layer_of(keys: u32, value_bytes: usize) -> FinishedLayer {
        let id = LayerId { branch: LOG.branch, shard: ShardId(1), generation: ShardGeneration(1), number: keys.into() };
        let lsns = LsnRange { after: Lsn(10), through: Lsn(1 << 60) };
        let mut writer =
            LayerWriter::delta(LayerIdentity { cluster: LOG.cluster, id, stripe_blocks: 16 }, 0, Key::MIN, lsns);
        let mut state = 1u64;
        let mut random = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            state >> 8
        };
        for key in 1..=keys {
            let value: Vec<u8> = (0..value_bytes).map(|_| (random() >> 40) as u8).collect();
            writer.push(Key::first_of_hash(key), Lsn(11 + random()), ValueKind::Image, &value).unwrap();
        }
        writer.finish(Key::MAX).unwrap()
    }

    /// Regression: the process had run out of file descriptors for a moment, and the pages of that layer could not be read until
    /// the next start.
    #[test]
    fn upload_clears_an_earlier_read_error() {
        let (root, files) = files_in("layer-files", 0);
        let finished = layer_of(1, 7);
        let (layer, id) = (finished.file.description, finished.file.description.id);
        files.add_written(&layer, "frozen");

        driver::run_core(async {
            // The file is still missing, which has the same effect as one that cannot be opened.
            assert!(matches!(files.load_index(&layer).await, Err(LayerFault::Lost { .. })));
            std::fs::write(files.directory().file(id), &finished.output).unwrap();
            files.set_uploaded(id);
            assert!(files.load_index(&layer).await.is_ok());
        })
        .unwrap();

        assert!(!files.has_lost());
        std::fs::remove_dir_all(&root).unwrap();
    }

    /// Regression: each of two fetches made room for itself alone, and fetches took the room of a running compaction.
    #[test]
    fn fetches_and_reservations_together_stay_below_the_limit() {
        let finished = [100, 101, 102, 103].map(|keys| layer_of(keys, 1000));
        let layers = finished.each_ref().map(|layer| layer.file.description);
        let two_bytes = layers[2].file_bytes + layers[3].file_bytes;
        let (root, files) = files_in("two-fetches", two_bytes * 9 / 8);
        let owner = block_on(files.store.claim(ShardGeneration(1))).unwrap();
        for (layer, finished) in layers.iter().zip(&finished) {
            std::fs::write(root.join("upload"), &finished.output).unwrap();
            block_on(owner.put_layer(layer.id, &root.join("upload"))).unwrap();
            files.add_uploaded(layer, false);
        }

        driver::run_core(async {
            for two in layers.chunks(2) {
                try_join(files.fetch_now(two[0].id), files.fetch_now(two[1].id)).await.unwrap();
            }
        })
        .unwrap();

        assert_eq!((2, two_bytes), (files.local_count(), files.local_bytes()));

        let reservation = files.reserve(layers[2].file_bytes, Purpose::Upload).unwrap();
        driver::run_core(files.fetch_now(layers[0].id)).unwrap().unwrap();

        assert_eq!(layers[0].file_bytes, files.local_bytes());
        drop(reservation);
        assert_eq!(on_disk(layers[0].file_bytes), files.taken_bytes());
        std::fs::remove_dir_all(&root).unwrap();
    }

    /// Regression: each branch of a terabyte filled its cache with the layers of which its start had read one block.
    #[test]
    fn one_miss_fetches_a_file_only_if_the_shard_is_not_much_larger_than_its_cache() {
        const LIMIT: u64 = 1 << 20;
        let layer = layer_of(1, 7).file.description;
        for (other_bytes, fetches) in [(LIMIT, 1), (100 * LIMIT, 0)] {
            let (root, files) = files_in("one-miss", LIMIT);
            files.add_uploaded(&layer, false);
            let other = LayerDescription { file_bytes: other_bytes, ..layer_of(2, 7).file.description };
            files.add_uploaded(&other, false);

            driver::run_core(async {
                files.count_miss(layer.id);
                assert_eq!(fetches, files.fetches.get());
            })
            .unwrap();
            std::fs::remove_dir_all(&root).unwrap();
        }
    }

    #[test]
    fn limit_is_exceeded_only_where_waiting_would_not_end() {
        const LIMIT: u64 = 1 << 20;
        let (root, files) = files_in("exceeding", LIMIT);
        let admitted = |bytes| {
            let all = [Purpose::Fetch, Purpose::Flush, Purpose::Upload, Purpose::CopiedPages];
            all.map(|purpose| files.reserve(bytes, purpose).is_ok())
        };
        assert_eq!([false, true, true, true], admitted(2 * LIMIT), "the only file");

        files.add_written(&LayerDescription { file_bytes: LIMIT / 2, ..layer_of(1, 7).file.description }, "frozen");
        assert_eq!([true; 4], admitted(LIMIT / 4));
        assert_eq!([false, false, false, true], admitted(LIMIT / 2), "beside a layer that waits for its upload");

        let _fetch = files.reserve(LIMIT / 4, Purpose::Fetch).unwrap();
        assert_eq!([false; 4], admitted(LIMIT / 4), "beside a fetch, which ends by itself");
        std::fs::remove_dir_all(&root).unwrap();
    }

    /// A small object is read whole. Of a larger one both ends are read at once, and then what the end lacks of the index.
    #[test]
    fn index_needs_few_requests() {
        let (root, files) = files_in("index-requests", 0);
        let owner = block_on(files.store.claim(ShardGeneration(1))).unwrap();
        let gets = || {
            let all = files.store.storage().metrics().snapshot();
            all.into_iter().filter(|of| of.operation.name() == "get").map(|of| of.calls).sum::<u64>()
        };
        for (keys, value_bytes, requests) in [(1, 7, 1), (1000, 200, 2), (120_000, 1, 3)] {
            let finished = layer_of(keys, value_bytes);
            let layer = finished.file.description;
            std::fs::write(root.join("upload"), &finished.output).unwrap();
            block_on(owner.put_layer(layer.id, &root.join("upload"))).unwrap();
            files.add_uploaded(&layer, false);
            let before = gets();

            let index = driver::run_core(files.load_index(&layer)).unwrap().unwrap();

            assert!(finished.index == *index);
            assert_eq!(requests, gets() - before, "{keys} keys");
        }
        std::fs::remove_dir_all(&root).unwrap();
    }
}
