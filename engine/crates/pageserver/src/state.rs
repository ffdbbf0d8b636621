//! The readable state of a shard: the open layer, frozen layers, and the map of layer files with their indexes.
//!
//! A read takes everything that it needs at one moment ([`State::chain`]). Later changes of the layers do not affect it. Knows
//! nothing about files: `layer_files.rs`. Read next: `read.rs`.

use std::{
    cell::Cell,
    collections::{BTreeSet, VecDeque},
    rc::Rc,
    sync::Arc,
};

use layers::{
    Edit, Index, Indexes, Key, KeyKind, KeyRange, LayerDescription, LayerFacts, LayerId, LayerMap, LsnRange, MapError,
    OpenLayer, OpenValue, PlanError, PutError, ReadPlan, ValueKind, read_cost_bytes,
};
use pgtypes::{BranchId, FrameSummary, Lsn};
use shard::{CopiedBlock, DatabaseCopy, PendingCopies};

use crate::page_cache::{FinishedPage, PageCache, QuickMap};

/// A layer that takes no more values, and is not written to a file yet.
#[derive(Debug)]
pub struct Frozen {
    pub layer: OpenLayer,
    /// Summary of the log at the layer's end.
    pub summary: FrameSummary,
}

#[derive(Debug)]
struct Kept {
    index: Arc<Index>,
    bytes: u64,
    /// When the index was last used, as a value of the table's clock.
    used: Cell<u64>,
}

/// What compaction wants to know of a layer, also after its index has left the table.
#[derive(Debug)]
struct Seen {
    is_self_contained: bool,
    oldest: Lsn,
    /// The sum of [`read_cost_bytes`], and the block that was counted last.
    read_cost: Cell<u64>,
    last_block: Cell<Option<u32>>,
}

/// The indexes of layer files that are in memory, up to a limit. The least recently used ones are dropped, and loaded again when
/// they are needed. A read that needs several at once holds them in [`HeldIndexes`].
#[derive(Debug)]
pub struct IndexTable {
    kept: QuickMap<LayerId, Kept>,
    /// The layers of the map whose index was ever in the table.
    seen: QuickMap<LayerId, Seen>,
    bytes: u64,
    bytes_max: u64,
    clock: Cell<u64>,
}

impl IndexTable {
    /// An empty table for `bytes_max` bytes of indexes.
    pub fn new(bytes_max: u64) -> IndexTable {
        IndexTable { kept: QuickMap::default(), seen: QuickMap::default(), bytes: 0, bytes_max, clock: Cell::new(0) }
    }

    fn tick(&self) -> u64 {
        self.clock.set(self.clock.get() + 1);
        self.clock.get()
    }

    fn used(&self, layer: LayerId) -> Option<&Arc<Index>> {
        let kept = self.kept.get(&layer)?;
        kept.used.set(self.tick());
        Some(&kept.index)
    }

    /// The index of a layer, if it is in memory.
    pub fn get(&self, layer: LayerId) -> Option<Arc<Index>> {
        self.used(layer).cloned()
    }

    /// Adds an index, and drops others if there is no room.
    pub fn insert(&mut self, layer: LayerId, index: Arc<Index>) {
        self.evict(layer);
        let (read_cost, last_block) = Default::default();
        let (is_self_contained, oldest) = (index.is_self_contained(), index.oldest());
        self.seen.entry(layer).or_insert(Seen { is_self_contained, oldest, read_cost, last_block });
        let bytes = index.memory_bytes();
        self.bytes += bytes;
        let used = Cell::new(self.tick());
        self.kept.insert(layer, Kept { index, bytes, used });
        while self.bytes > self.bytes_max {
            let oldest = self.kept.iter().min_by_key(|(_, kept)| kept.used.get()).map(|(layer, _)| *layer);
            let Some(oldest) = oldest else { return };
            self.evict(oldest);
        }
    }

    /// Forgets a layer that has left the map.
    pub fn remove(&mut self, layer: LayerId) {
        self.seen.remove(&layer);
        self.evict(layer);
    }

    fn evict(&mut self, layer: LayerId) {
        if let Some(kept) = self.kept.remove(&layer) {
            self.bytes -= kept.bytes;
        }
    }

    /// Counts that a page was made with `values` of a layer's block. `is_oldest`: whether the page began there.
    pub fn count_read(&self, layer: LayerId, block: u32, values: usize, is_oldest: bool) {
        let Some(seen) = self.seen.get(&layer) else { return };
        // The pages of a scan share their blocks.
        let is_further = seen.last_block.replace(Some(block)) != Some(block) && !is_oldest;
        seen.read_cost.update(|cost| cost + read_cost_bytes(is_further.into(), values as u64));
    }

    /// What is known about the layers of a shard of `branch`, except which are lost.
    pub fn facts(&self, branch: BranchId) -> LayerFacts {
        let self_contained =
            self.seen.iter().filter(|(_, seen)| seen.is_self_contained).map(|(layer, _)| *layer).collect();
        let costs = self.seen.iter().map(|(layer, seen)| (*layer, seen.read_cost.get()));
        LayerFacts {
            self_contained,
            read_costs: costs.filter(|(_, cost)| *cost > 0).collect(),
            oldest: self.seen.iter().map(|(layer, seen)| (*layer, seen.oldest)).collect(),
            ..LayerFacts::new(branch)
        }
    }

    /// Whether it is known if the layer is self-contained.
    pub fn has_seen(&self, layer: LayerId) -> bool {
        self.seen.contains_key(&layer)
    }

    /// Memory of all indexes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Whether a further index of average size would displace another one.
    pub fn is_full(&self) -> bool {
        self.bytes + self.bytes / (self.kept.len() as u64).max(1) >= self.bytes_max
    }

    /// Combines the table with the indexes that a read holds, to plan the read.
    pub fn with<'a>(&'a self, held: &'a HeldIndexes) -> AllIndexes<'a> {
        AllIndexes { table: self, held }
    }
}

/// Indexes that a read holds until it is done, even if the table drops them meanwhile.
#[derive(Default, Debug)]
pub struct HeldIndexes(Vec<(LayerId, Arc<Index>)>);

impl HeldIndexes {
    /// Holds a further index.
    pub fn push(&mut self, layer: LayerId, index: Arc<Index>) {
        self.0.push((layer, index));
    }

    fn find(&self, layer: LayerId) -> Option<&Arc<Index>> {
        self.0.iter().find(|(held, _)| *held == layer).map(|(_, index)| index)
    }
}

/// The indexes in the table, and those that a read holds: see [`IndexTable::with`].
#[derive(Clone, Copy, Debug)]
pub struct AllIndexes<'a> {
    table: &'a IndexTable,
    held: &'a HeldIndexes,
}

impl AllIndexes<'_> {
    /// The index of a layer, if it is in memory.
    pub fn get(&self, layer: LayerId) -> Option<Arc<Index>> {
        self.table.get(layer).or_else(|| self.held.find(layer).cloned())
    }
}

impl Indexes for AllIndexes<'_> {
    fn index(&self, layer: LayerId) -> Option<&Index> {
        self.table.used(layer).or_else(|| self.held.find(layer)).map(|index| &**index)
    }
}

/// Copies of the values that a read found in memory, newest first. Their layer may be dropped while the page is made.
#[derive(Default, Debug)]
pub struct Copies {
    bytes: Vec<u8>,
    /// LSN, kind, and end in `bytes` of each value.
    values: Vec<(Lsn, ValueKind, usize)>,
}

impl Copies {
    fn push(&mut self, value: &OpenValue<'_>) {
        self.bytes.extend_from_slice(value.value);
        self.values.push((value.lsn, value.kind, self.bytes.len()));
    }

    /// Number of values.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// The values, oldest first.
    pub fn oldest_first(&self) -> impl Iterator<Item = (Lsn, ValueKind, &[u8])> {
        (0..self.values.len()).rev().map(|at| {
            let (lsn, kind, end) = self.values[at];
            let begin = at.checked_sub(1).map_or(0, |newer| self.values[newer].2);
            (lsn, kind, &self.bytes[begin..end])
        })
    }
}

/// The values that a read needs, newest first: those in memory, then those that the plan finds in files.
#[derive(Debug)]
pub struct Chain {
    /// Values from the open layer and from frozen layers.
    pub memory: Copies,
    /// Plan for the values in files; empty if a value in memory starts the page.
    pub plan: ReadPlan,
    /// Number of layers that were searched, including those in memory.
    pub layers_visited: u32,
    /// For a page of a copied database: the source page, on which all these values build.
    pub copied: Option<CopiedBlock>,
}

impl Chain {
    /// Whether the oldest value starts the page.
    fn starts_page(&self) -> bool {
        let in_files = self.plan.reads.last().and_then(|read| read.values.last()).map(|value| value.kind);
        let in_memory = self.memory.values.last().map(|(_, kind, _)| *kind);
        in_files.or(in_memory).is_some_and(ValueKind::starts_page)
    }
}

/// The readable state of a shard.
#[derive(Debug)]
pub struct State {
    open: OpenLayer,
    /// Oldest first. They and the open layer follow each other without a gap.
    frozen: VecDeque<Arc<Frozen>>,
    /// Layer files: those of the manifest, and those that are not uploaded yet.
    map: LayerMap,
    indexes: IndexTable,
    pages: PageCache,
    /// Copied databases whose pages are not in layers yet.
    copies: PendingCopies,
}

impl State {
    /// Starts with the layers of a manifest, and an empty open layer behind `through`. Keeps up to `page_bytes` of finished pages
    /// and `index_bytes` of indexes in memory.
    pub fn new(map: LayerMap, through: Lsn, page_bytes: u64, index_bytes: u64) -> State {
        let open = OpenLayer::new(map.keys(), through);
        let pages = PageCache::new(page_bytes);
        let (indexes, copies) = (IndexTable::new(index_bytes), PendingCopies::default());
        State { open, frozen: VecDeque::new(), map, indexes, pages, copies }
    }

    /// Memory of the finished pages.
    pub fn cached_page_bytes(&self) -> u64 {
        self.pages.bytes()
    }

    /// Removes all finished pages from memory.
    pub fn forget_pages(&mut self) {
        self.pages.clear();
    }

    pub fn map(&self) -> &LayerMap {
        &self.map
    }

    /// The indexes of layer files that are in memory.
    pub fn indexes(&self) -> &IndexTable {
        &self.indexes
    }

    /// Adds the index of a layer, unless the map no longer has the layer.
    pub fn add_index(&mut self, layer: LayerId, index: Arc<Index>) {
        if self.map.layer(layer).is_some() {
            self.indexes.insert(layer, index);
        }
    }

    pub fn open(&self) -> &OpenLayer {
        &self.open
    }

    /// Frozen layers, oldest first.
    pub fn frozen(&self) -> &VecDeque<Arc<Frozen>> {
        &self.frozen
    }

    /// Adds a value to the open layer.
    ///
    /// # Errors
    /// As [`OpenLayer::put`].
    pub fn put(&mut self, key: Key, lsn: Lsn, kind: ValueKind, value: impl AsRef<[u8]>) -> Result<(), PutError> {
        self.pages.forget(key);
        self.open.put(key, lsn, kind, value)
    }

    /// The finished page of `key` as of `lsn`, if it is in the cache and the position is not below the horizon.
    pub fn finished_page(&self, key: Key, lsn: Lsn, floor: Lsn) -> Option<Rc<FinishedPage>> {
        self.pages.get(key, lsn, floor).filter(|_| self.map.horizon() <= lsn)
    }

    /// Caches a page that was made as of `lsn`, unless the open layer has advanced beyond: the page might have changed since.
    pub fn keep_page(&mut self, key: Key, lsn: Lsn, floor: Lsn, page: Rc<FinishedPage>) {
        if self.open.lsns().through <= lsn {
            self.pages.put(key, lsn, floor, page);
        }
    }

    /// Extends the open layer to `lsn`: the shard has no other changes up to there.
    pub fn advance(&mut self, lsn: Lsn) {
        self.open.advance(lsn);
    }

    /// Memory of the values in the open layer and in frozen layers.
    pub fn memory_bytes(&self) -> u64 {
        self.open.bytes() + self.frozen.iter().map(|frozen| frozen.layer.bytes()).sum::<u64>()
    }

    /// Freezes the open layer, which ends at `summary`; `false` if it covers no position yet.
    pub fn freeze(&mut self, summary: FrameSummary) -> bool {
        let lsns = self.open.lsns();
        debug_assert!(lsns.through == summary.record_end, "layers end between batches");
        if lsns.after == lsns.through {
            return false;
        }
        let next = OpenLayer::new(self.map.keys(), lsns.through);
        let layer = std::mem::replace(&mut self.open, next);
        self.frozen.push_back(Arc::new(Frozen { layer, summary }));
        true
    }

    /// Replaces the oldest frozen layer by its file.
    ///
    /// # Errors
    /// The layer does not follow the map: a bug of this program.
    pub fn frozen_is_written(&mut self, layer: LayerDescription, index: Arc<Index>) -> Result<(), MapError> {
        self.map.apply(&Edit { remove: Vec::new(), add: vec![layer] })?;
        self.indexes.insert(layer.id, index);
        self.frozen.pop_front();
        Ok(())
    }

    /// Replaces layers by others, and adds the indexes of the new ones.
    ///
    /// # Errors
    /// The edit does not fit, and nothing was changed.
    pub fn apply(&mut self, edit: &Edit, indexes: &[(LayerId, Arc<Index>)]) -> Result<(), MapError> {
        self.map.apply(edit)?;
        for layer in edit.gone(&self.map) {
            self.indexes.remove(layer);
        }
        for (layer, index) in indexes {
            self.indexes.insert(*layer, index.clone());
        }
        Ok(())
    }

    /// Adds the copy of a database that the last record made.
    pub fn add_copy(&mut self, copy: DatabaseCopy) {
        self.copies.push(copy);
    }

    /// Copied databases whose pages are not in layers yet.
    pub fn copies(&self) -> &PendingCopies {
        &self.copies
    }

    /// Replaces the layer that covers `lsns` by a row of layers that include the copied pages.
    ///
    /// # Errors
    /// As [`State::apply`].
    pub fn end_copies(&mut self, lsns: LsnRange, edit: &Edit) -> Result<(), MapError> {
        self.apply(edit, &[])?;
        self.copies.remove(lsns);
        Ok(())
    }

    /// Gives up the history below `horizon`.
    pub fn raise_horizon(&mut self, horizon: Lsn) {
        self.map.raise_horizon(horizon);
    }

    /// Finds the values that a read of `key` as of `lsn` needs, using the indexes in memory and those in `held`. Ignores values
    /// at or before `floor`, which belong to an earlier relation.
    ///
    /// # Errors
    /// As [`LayerMap::plan_read`].
    pub fn chain(&self, key: Key, lsn: Lsn, floor: Lsn, held: &HeldIndexes) -> Result<Chain, PlanError> {
        let mut chain = self.values_of(key, lsn, floor, held)?;
        if !self.copies.is_empty() && !chain.starts_page() {
            chain.copied = self.copies.source_of(key, floor);
        }
        Ok(chain)
    }

    fn values_of(&self, key: Key, lsn: Lsn, floor: Lsn, held: &HeldIndexes) -> Result<Chain, PlanError> {
        let horizon = self.map.horizon();
        if lsn < horizon {
            return Err(PlanError::BelowHorizon { lsn, horizon });
        }
        if !self.map.keys().contains(key) {
            return Err(PlanError::OtherShard);
        }
        let plan = ReadPlan { reads: Vec::new(), starts_page: false, layers_visited: 0 };
        let mut chain = Chain { memory: Copies::default(), plan, layers_visited: 0, copied: None };
        let mut cursor = lsn;
        let frozen = self.frozen.iter().rev().map(|frozen| &frozen.layer);
        for layer in std::iter::once(&self.open).chain(frozen) {
            let after = layer.lsns().after;
            if cursor <= after {
                continue;
            }
            chain.layers_visited += 1;
            let (values, started) = layer.read(key, cursor);
            values.iter().take_while(|value| value.lsn > floor).for_each(|value| chain.memory.push(value));
            if started || after <= floor {
                chain.plan.starts_page = started;
                return Ok(chain);
            }
            cursor = after;
        }
        chain.plan = self.map.plan_read(key, cursor, floor, &self.indexes.with(held))?;
        chain.layers_visited += chain.plan.layers_visited;
        Ok(chain)
    }

    /// The layers that a read at `lsn` may need, because newer images do not cover all of their keys.
    pub fn needed_layers(&self, lsn: Lsn) -> impl Iterator<Item = &LayerDescription> {
        self.map.layers_at(self.map.keys(), lsn)
    }

    /// Keys within `keys` that may have a value at `lsn`. Returns those that layers in memory have, and the layer files that may
    /// have further ones ([`KeyClass::collect`]), each with its part of `keys`. Newer images hide older layers.
    pub fn keys_at(&self, keys: KeyRange, lsn: Lsn, wanted: KeyClass) -> (BTreeSet<Key>, Vec<(LayerId, KeyRange)>) {
        let keys = keys.intersection(&self.map.keys());
        let mut found = BTreeSet::new();
        for layer in std::iter::once(&self.open).chain(self.frozen.iter().map(|frozen| &frozen.layer)) {
            if layer.lsns().after < lsn {
                found.extend(layer.keys().filter(|key| keys.contains(*key) && wanted.has(*key)));
            }
        }
        let files = self.map.layers_at(keys, lsn).map(|layer| (layer.id, layer.keys.intersection(&keys)));
        (found, files.collect())
    }

    /// The kind of the last value up to `lsn` of each SLRU page in each layer in memory, the oldest layer first.
    pub fn slru_changes_in_memory(&self, lsn: Lsn) -> Vec<(Key, ValueKind)> {
        let (slrus, mut changes) = (KeyRange::slrus(), Vec::new());
        for layer in self.frozen.iter().map(|frozen| &frozen.layer).chain([&self.open]) {
            for key in layer.keys().filter(|key| slrus.contains(*key)) {
                let last = layer.values_of(key).filter(|value| value.lsn <= lsn).max_by_key(|value| value.lsn);
                changes.extend(last.map(|value| (key, value.kind)));
            }
        }
        changes
    }
}

/// The kind of keys to list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyClass {
    /// Keys of the lengths of stripes.
    StripeSizes,
    /// Keys of metadata, without SLRU pages.
    Metadata,
    Notes,
}

impl KeyClass {
    fn has(self, key: Key) -> bool {
        match key.kind() {
            Ok(KeyKind::StripeSize { .. }) => self == KeyClass::StripeSizes,
            Ok(KeyKind::Metadata(layers::Metadata::Notes { .. })) => self == KeyClass::Notes,
            Ok(KeyKind::Metadata(layers::Metadata::Lengths { .. })) => false,
            Ok(KeyKind::Metadata(_)) => self == KeyClass::Metadata,
            Ok(KeyKind::Block { .. } | KeyKind::Slru(..)) | Err(_) => false,
        }
    }

    /// Adds the wanted keys in an index. Skips SLRU pages and blocks, which are many. Blocks come last within each hash.
    pub fn collect(self, index: &Index, keys: KeyRange, found: &mut BTreeSet<Key>) {
        let mut begin = keys.begin;
        loop {
            let mut jump = None;
            for (key, _) in index.keys_from(begin).take_while(|(key, _)| *key < keys.end) {
                if self.has(key) {
                    found.insert(key);
                } else if matches!(key.kind(), Ok(KeyKind::Block { .. })) {
                    jump = key.hash().checked_add(1).map(Key::first_of_hash);
                    break;
                } else if matches!(key.kind(), Ok(KeyKind::Slru(..))) {
                    jump = Some(KeyRange::slrus().end.max(key.next()));
                    break;
                }
            }
            match jump {
                Some(next) if next < keys.end => begin = next,
                _ => return,
            }
        }
    }
}
