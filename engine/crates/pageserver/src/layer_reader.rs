//! Reads layers on a thread beside the core, to write new ones: from local files, or from object storage if there is none.
//!
//! It has its own layer map and indexes, so that it sees the same state from beginning to end. Read next: `compaction.rs`,
//! `copy.rs`.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs,
    ops::Range,
    os::unix::fs::FileExt,
    sync::Arc,
};

use layers::{
    ByteRange, Cursor, Entry, HEADER_BYTES, Index, Key, KeyKind, KeyRange, LayerDescription, LayerFile, LayerId,
    LayerMap, PlanError, ReadPlan, Striping, TRAILER_BYTES, ValueKind,
};
use pgtypes::Lsn;
use remote_storage::{ShardStore, StorageError, block_on};
use shard::{CopiedBlock, PendingCopies, RebuildError, Rebuilt, StripeSize, poison, rebuild, stripe_size_key_of};
use wal::Fork;

use crate::{
    compaction::CompactionError,
    data_dir::LayerDirectory,
    layer_files::{LayerFault, check_description},
    state::{AllIndexes, HeldIndexes, IndexTable},
};

/// Most bytes of one request to object storage, unless a single block exceeds it. Keys are read in order, so consecutive blocks
/// are read in ever longer runs. Each layer that is read has one run in memory.
const RUN_BYTES_MAX: u64 = 2 << 20;
/// The same for a local file, which gains nothing from longer runs.
const LOCAL_RUN_BYTES_MAX: u64 = 128 << 10;

/// Layers whose last block and run stay in memory. Beyond that all are forgotten: most are of tiles that the reader has left.
const LAST_LAYERS_MAX: usize = 64;

/// The value of a key as it is written into a new layer.
pub enum Image {
    /// The page, or another value.
    Sound(Vec<u8>),
    /// The value cannot be made, for this reason.
    Poisoned(String),
    Absent,
}

impl Image {
    /// The value; `None` if there is none, or if it is poisoned.
    pub fn sound(self) -> Option<Vec<u8>> {
        match self {
            Image::Sound(value) => Some(value),
            Image::Poisoned(_) | Image::Absent => None,
        }
    }

    /// The value for an image layer. A poisoned page gets a value that is not a page; without one, it would be read as a page
    /// that was never written.
    pub fn value(self) -> Option<Vec<u8>> {
        match self {
            Image::Sound(value) => Some(value),
            Image::Poisoned(reason) => Some(poison(&reason)),
            Image::Absent => None,
        }
    }
}

/// The last block that was read of a layer. The next read mostly needs the same block or the next one.
#[derive(Default)]
struct Last {
    block: Option<(u32, Arc<Vec<u8>>)>,
    /// Numbers of consecutive blocks that were read together. `run_bytes` has their bytes, and `run_begin` is the
    /// offset of the first one.
    run: Range<u32>,
    run_begin: u64,
    run_bytes: Vec<u8>,
    is_run_local: bool,
}

/// Reads the layers of one fixed layer map, from local files or object storage, for compaction and for copies of databases.
pub struct LayerReader {
    directory: LayerDirectory,
    store: ShardStore,
    map: LayerMap,
    /// Recently used indexes. Keys are read in order, and so are the layers of a tile.
    indexes: RefCell<IndexTable>,
    striping: Striping,
    /// Copied databases whose pages are not in the map's layers yet.
    copies: PendingCopies,
    /// The layer that has the copies' records. Only the local disk has it; if its file is damaged, it can be made again from WAL.
    waiting: Option<LayerId>,
    /// Layers whose indexes are lost. Remembered, because every key that may lie in such a layer needs its index.
    lost: RefCell<BTreeMap<LayerId, LayerFault>>,
    last: RefCell<BTreeMap<LayerId, Last>>,
    /// The last stripe length that was looked up, with its key and position. The next block mostly lies in the same stripe.
    stripe: RefCell<Option<(Key, Lsn, Option<StripeSize>)>>,
    values_applied: Cell<u64>,
}

impl LayerReader {
    /// A reader of the layers in `map`. Their files are in `directory` or in `store`. Keeps up to `index_bytes` of indexes in
    /// memory.
    pub fn new(
        directory: &LayerDirectory,
        store: ShardStore,
        map: LayerMap,
        index_bytes: u64,
        striping: Striping,
    ) -> LayerReader {
        LayerReader {
            directory: directory.to_owned(),
            store,
            map,
            indexes: RefCell::new(IndexTable::new(index_bytes)),
            striping,
            copies: PendingCopies::default(),
            waiting: None,
            lost: RefCell::default(),
            last: RefCell::default(),
            stripe: RefCell::default(),
            values_applied: Cell::default(),
        }
    }

    /// Adds copied databases. `waiting` is the layer with their records, which is not uploaded yet.
    #[must_use]
    pub fn with_copies(self, copies: PendingCopies, waiting: LayerId) -> LayerReader {
        LayerReader { copies, waiting: Some(waiting), ..self }
    }

    /// Directory of the local files.
    pub fn directory(&self) -> &LayerDirectory {
        &self.directory
    }

    /// Number of values from which pages were made so far.
    pub fn values_applied(&self) -> u64 {
        self.values_applied.get()
    }

    /// The oldest position that can be read.
    pub fn horizon(&self) -> Lsn {
        self.map.horizon()
    }

    /// Plans a read, and loads the indexes that `plan` needs.
    ///
    /// # Errors
    /// Those of `plan` except `IndexNeeded`; or an index cannot be loaded.
    pub fn plan<T>(
        &self,
        plan: impl Fn(&LayerMap, &AllIndexes<'_>) -> Result<T, PlanError>,
    ) -> Result<T, CompactionError> {
        let mut held = HeldIndexes::default();
        loop {
            let result = plan(&self.map, &self.indexes.borrow().with(&held));
            match result {
                Err(PlanError::IndexNeeded(layer)) => held.push(layer, self.index(layer)?),
                result => return Ok(result?),
            }
        }
    }

    fn index(&self, layer: LayerId) -> Result<Arc<Index>, CompactionError> {
        if let Some(index) = self.indexes.borrow().get(layer) {
            return Ok(index);
        }
        if let Some(fault) = self.lost.borrow().get(&layer) {
            return Err(fault.clone().into());
        }
        let description = self.map.layer(layer).ok_or(LayerFault::Gone(layer))?;
        let local = self.file(layer).and_then(|file| {
            let read = |place: Range<u64>| {
                let mut bytes = vec![0; (place.end - place.start) as usize];
                file.read_exact_at(&mut bytes, place.start).map(|()| bytes)
            };
            decode_index(description, read).ok()?.ok()
        });
        let index = match local {
            Some(index) => index,
            None => {
                let fetched = decode_index(description, |place| self.fetch_range(layer, place));
                let index = fetched.and_then(|index| index.map_err(|cause| LayerFault::Lost { layer, cause }));
                if let Err(fault @ LayerFault::Lost { .. }) = &index {
                    self.lost.borrow_mut().insert(layer, fault.clone());
                }
                index?
            }
        };
        let index = Arc::new(index);
        self.indexes.borrow_mut().insert(layer, index.clone());
        Ok(index)
    }

    fn fetch_range(&self, layer: LayerId, place: Range<u64>) -> Result<Vec<u8>, LayerFault> {
        match block_on(self.store.get_layer_range(layer, place)) {
            Ok(bytes) => Ok(bytes.to_vec()),
            Err(error) if error.is_not_found() => {
                Err(LayerFault::Lost { layer, cause: "object storage has no such object".to_owned() })
            }
            Err(error @ StorageError::TooShort { .. }) => {
                Err(LayerFault::Lost { layer, cause: format!("its object is damaged: {error}") })
            }
            Err(error) => Err(LayerFault::Unavailable { layer, cause: error.to_string() }),
        }
    }

    fn block(&self, layer: LayerId, index: &Index, number: u32) -> Result<Arc<Vec<u8>>, CompactionError> {
        let mut last = self.last.borrow_mut();
        if last.len() >= LAST_LAYERS_MAX && !last.contains_key(&layer) {
            last.clear();
        }
        let last = last.entry(layer).or_default();
        if let Some((_, block)) = last.block.as_ref().filter(|(last, _)| *last == number) {
            return Ok(block.clone());
        }
        let place = place_of(index, layer, number)?;
        let block = loop {
            if !last.run.contains(&number) {
                self.read_run(layer, index, number, self.file(layer), last)?;
            }
            let at = (place.offset - last.run_begin) as usize;
            let bytes = last.run_bytes.get(at..at + place.bytes as usize).unwrap_or_default();
            match index.decode_block(number, bytes) {
                Ok(block) => break block,
                // The local copy is damaged.
                Err(_) if last.is_run_local => self.read_run(layer, index, number, None, last)?,
                Err(error) => {
                    return Err(LayerFault::Lost { layer, cause: format!("its object is damaged: {error}") }.into());
                }
            }
        };
        let block = Arc::new(block);
        last.block = Some((number, block.clone()));
        Ok(block)
    }

    /// Reads block `number`, and further ones behind it if the previous run ended there: from `file`, or else from object storage.
    fn read_run(
        &self,
        layer: LayerId,
        index: &Index,
        number: u32,
        file: Option<fs::File>,
        last: &mut Last,
    ) -> Result<(), CompactionError> {
        let begin = place_of(index, layer, number)?.offset;
        let end_of = |number: u32| place_of(index, layer, number).map(|place| place.offset + u64::from(place.bytes));
        let (mut run, mut end) = (number..number + 1, end_of(number)?);
        let wanted = if last.run.end == number { last.run.len() * 2 } else { 1 };
        let bytes_max = if file.is_some() { LOCAL_RUN_BYTES_MAX } else { RUN_BYTES_MAX };
        while run.len() < wanted && run.end < index.block_count() && end_of(run.end)? - begin <= bytes_max {
            end = end_of(run.end)?;
            run.end += 1;
        }
        last.run = 0..0;
        last.run_bytes.resize((end - begin) as usize, 0);
        last.is_run_local = file.is_some_and(|file| file.read_exact_at(&mut last.run_bytes, begin).is_ok());
        if !last.is_run_local {
            last.run_bytes = self.fetch_range(layer, begin..end)?;
        }
        (last.run, last.run_begin) = (run, begin);
        Ok(())
    }

    /// Opens the local file for one read. If it stayed open, it would keep its room on the disk after an eviction.
    fn file(&self, layer: LayerId) -> Option<fs::File> {
        fs::File::open(self.directory.file(layer)).ok()
    }

    /// The entries that `piece` covers within `keys`, in order. One block is in memory at a time.
    pub fn entries(
        &self,
        piece: LayerDescription,
        keys: KeyRange,
    ) -> impl Iterator<Item = Result<Entry, CompactionError>> + '_ {
        let (layer, keys) = (piece.id, keys.intersection(&piece.keys));
        let (index, fault) = match self.index(layer) {
            Ok(index) => (Some(index), None),
            Err(error) => (None, Some(Err(error))),
        };
        let all = index.into_iter().flat_map(move |index| {
            let mut cursor = Cursor::new(&index, keys.begin);
            let mut last: Option<(u32, Arc<Vec<u8>>)> = None;
            std::iter::from_fn(move || {
                let within = std::iter::from_fn(|| cursor.step(&index)).take_while(|(key, _)| *key < keys.end);
                let (key, entry) = { within }.find(|(key, entry)| piece.covers(*key, entry.lsn))?;
                let block = match last.take().filter(|(number, _)| *number == entry.block) {
                    Some((_, block)) => block,
                    None => match self.block(layer, &index, entry.block) {
                        Ok(block) => block,
                        Err(error) => return Some(Err(error)),
                    },
                };
                let value = index.value(&entry, &block).unwrap_or_default().to_vec();
                last = Some((entry.block, block));
                Some(Ok(Entry { key, lsn: entry.lsn, kind: entry.kind, value }))
            })
        });
        fault.into_iter().chain(all)
    }

    /// Rebuilds the value of `key` at `lsn`, also below the horizon.
    fn rebuilt(&self, key: Key, lsn: Lsn, floor: Lsn) -> Result<Result<Rebuilt, RebuildError>, CompactionError> {
        let plan: ReadPlan = self.plan(|map, indexes| map.plan_kept(key, lsn, floor, indexes))?;
        let copied = match self.copies.source_of(key, floor).filter(|_| !plan.starts_page) {
            Some(block) => self.copied(&block)?.map(|(kind, value)| (block.lsn, kind, value)),
            None => None,
        };
        let mut blocks = Vec::with_capacity(plan.reads.len());
        for read in &plan.reads {
            let index = self.index(read.layer)?;
            blocks.push((self.block(read.layer, &index, read.block)?, index, &read.values));
        }
        let chain = blocks.iter().rev().flat_map(|(block, index, values)| {
            values.iter().rev().map(|entry| (entry.lsn, entry.kind, index.value(entry, block).unwrap_or_default()))
        });
        let copied = copied.iter().map(|(lsn, kind, value)| (*lsn, *kind, &value[..]));
        Ok(self.apply(key, copied.chain(chain)))
    }

    fn apply<'v>(
        &self,
        key: Key,
        chain: impl Iterator<Item = (Lsn, ValueKind, &'v [u8])>,
    ) -> Result<Rebuilt, RebuildError> {
        let mut count = 0;
        let rebuilt = rebuild(key, chain.inspect(|_| count += 1));
        self.values_applied.set(self.values_applied.get() + count);
        rebuilt
    }

    /// The value of a copied page. If its source is lost for good, the page is poisoned.
    pub fn copied(&self, block: &CopiedBlock) -> Result<Option<(ValueKind, Vec<u8>)>, CompactionError> {
        let source = match self.rebuilt(block.from, block.lsn, block.floor) {
            Err(CompactionError::Layer(ref fault @ LayerFault::Lost { layer, .. })) if Some(layer) != self.waiting => {
                Err(fault.to_string())
            }
            result => result?.map_err(|error| error.to_string()),
        };
        Ok(block.value(source))
    }

    /// The value of `key` at `lsn`. For a block the relation's length decides: a block behind the end of its fork is absent,
    /// whatever an earlier relation left there.
    pub fn image(&self, key: Key, lsn: Lsn) -> Result<Image, CompactionError> {
        self.image_of(key, lsn, &[])
    }

    /// Like [`LayerReader::image`], for a caller that already has the values of `key`. `chain` has them from one that starts the
    /// page up to `lsn`, oldest first, or is empty.
    pub fn image_of(&self, key: Key, lsn: Lsn, chain: &[Entry]) -> Result<Image, CompactionError> {
        let floor = match (key.kind(), stripe_size_key_of(self.striping, key)) {
            (Ok(KeyKind::Block { block, .. }), Some((stripe, _))) => match self.stripe(stripe, lsn)? {
                Ok(Some(size)) if size.has_block(self.striping, block) => size.floor,
                Ok(_) => return Ok(Image::Absent),
                Err(cause) => return Ok(Image::Poisoned(cause)),
            },
            _ => Lsn::INVALID,
        };
        // If the first value is at or below the floor, it belongs to an earlier relation: read from the layers instead.
        let rebuilt = match chain.first() {
            Some(first) if first.lsn > floor => {
                self.apply(key, chain.iter().map(|entry| (entry.lsn, entry.kind, &entry.value[..])))
            }
            _ => self.rebuilt(key, lsn, floor)?,
        };
        Ok(match rebuilt {
            Ok(Rebuilt::Page(mut page)) => {
                if let Ok(KeyKind::Block { fork: Fork::Main, .. }) = key.kind() {
                    pgformat::erase_remnants(&mut page.0);
                }
                Image::Sound(page.0.to_vec())
            }
            Ok(Rebuilt::Bytes(bytes)) => Image::Sound(bytes),
            Ok(Rebuilt::Absent) => Image::Absent,
            Err(error) => Image::Poisoned(error.poisoned().reason),
        })
    }

    fn stripe(&self, key: Key, lsn: Lsn) -> Result<Result<Option<StripeSize>, String>, CompactionError> {
        if let Some((last, at, size)) = &*self.stripe.borrow()
            && (*last, *at) == (key, lsn)
        {
            return Ok(Ok(*size));
        }
        let size = match self.rebuilt(key, lsn, Lsn::INVALID)? {
            Ok(Rebuilt::Bytes(bytes)) => match StripeSize::from_bytes(&bytes) {
                Ok(size) => Some(size),
                Err(error) => return Ok(Err(error.to_string())),
            },
            Ok(Rebuilt::Absent) => None,
            Ok(Rebuilt::Page(_)) => return Ok(Err("a page instead of a length".to_owned())),
            Err(error) => return Ok(Err(error.to_string())),
        };
        self.stripe.replace(Some((key, lsn, size)));
        Ok(Ok(size))
    }
}

fn place_of(index: &Index, layer: LayerId, number: u32) -> Result<ByteRange, LayerFault> {
    index.block_place(number).ok_or_else(|| LayerFault::Lost { layer, cause: "no such block".to_owned() })
}

/// Reads the index of a layer. The inner error means that it is damaged.
fn decode_index<E>(
    layer: &LayerDescription,
    read: impl Fn(Range<u64>) -> Result<Vec<u8>, E>,
) -> Result<Result<Index, String>, E> {
    let header = read(0..HEADER_BYTES as u64)?;
    let trailer = read(layer.file_bytes.saturating_sub(TRAILER_BYTES as u64)..layer.file_bytes)?;
    let file = match LayerFile::decode(&header, &trailer, layer.file_bytes) {
        Ok(file) => file,
        Err(error) => return Ok(Err(error.to_string())),
    };
    if let Err(cause) = check_description(&file, layer) {
        return Ok(Err(cause));
    }
    let bytes = read(file.index.offset..file.index.offset + u64::from(file.index.bytes))?;
    Ok(Index::decode(&file, &bytes).map_err(|error| error.to_string()))
}
