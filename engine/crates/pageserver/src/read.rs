//! Reads pages and other values as of a position: collects their values from the layers, and replays the records.
//!
//! A read takes everything that it needs of the layers' state at one moment. Then it reads the blocks and makes the page. Read
//! next: `state.rs`.

pub mod commit_records;
pub mod commit_times;
pub mod lengths;
mod scattered;
mod slrus;
pub mod transactions;

use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet, HashSet},
    rc::Rc,
    sync::Arc,
};

use futures_util::StreamExt;
use layers::{Index, Key, KeyKind, KeyRange, LayerId, PlanError, PlannedRead, Striping, ValueEntry, ValueKind};
use pgtypes::Lsn;
use shard::{CopiedBlock, RebuildError, Rebuilt, StripeSize, rebuild, stripe_size_key_of};

use crate::{
    faults::Faults,
    index_room::{IndexRoom, Share},
    intake::Intake,
    layer_files::{LayerFault, LayerFiles},
    owner::Shared,
    positions::Positions,
    process::Process,
    shared_loads::SharedLoads,
    state::{Chain, Copies, HeldIndexes, KeyClass, State},
};

/// How often a read starts again because compaction replaced a layer meanwhile. Even once is rare.
const ATTEMPTS_MAX: usize = 10;

/// Most blocks in one read. A block of an image layer has one page (8 KiB), a block of a delta layer up to 32 KiB.
const RUN_BLOCKS_MAX: usize = 64;

/// Number of keys that are read before other tasks of the core get their turn.
const KEYS_PER_TURN: usize = 64;
/// A block with this many of those values is read before them. That costs the other values a round trip.
const SHARERS_MIN: usize = 16;

/// Number of indexes that are loaded at once. All together may exceed their memory.
pub const INDEXES_AT_A_TIME: usize = 16;

/// Number of reads of lists and catalogs that a start has in flight. Each may need an index, with two requests at once, and object
/// storage takes 64. `index_room` bounds their memory.
pub const START_READS_AT_A_TIME: usize = 32;

/// Reads may load and hold indexes for one part in this many of `index_cache_bytes`, beside those in the table.
const INDEX_SHARE_OF_LOADS: u64 = 4;
/// Memory for each value of a layer while its index is loaded: up to 26 bytes as read, joined and decoded.
const LOAD_BYTES_PER_VALUE: u64 = 3 * 26;

/// A value cannot be read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadFault {
    /// The position is below the horizon: its history was removed.
    #[error("{lsn} is no longer kept: the oldest position is {horizon}")]
    BelowHorizon {
        /// The requested position.
        lsn: Lsn,
        /// The oldest position that can be read.
        horizon: Lsn,
    },
    /// The time lies before the history that is kept.
    #[error("{timestamp} us since 2000 is before the history that is kept, which begins at {horizon}")]
    Before {
        /// The requested time.
        timestamp: i64,
        /// Where the history begins.
        horizon: Lsn,
    },
    /// The key belongs to another shard.
    #[error("{key:?} is not of this shard")]
    OtherShard { key: Key },
    /// The relation does not exist at this position, or is shorter.
    #[error("{key:?} does not exist at {lsn}")]
    NoSuchBlock { key: Key, lsn: Lsn },
    #[error(transparent)]
    Layer(#[from] LayerFault),
    /// A record cannot be replayed on the page.
    #[error("{0}")]
    Poisoned(#[from] RebuildError),
    /// A bug of this program, or of the one that wrote the layers.
    #[error("{0}")]
    Internal(String),
}

/// The values that a read found.
pub struct Found {
    /// For a page of a copied database: the copied page, which is older than all other values.
    copied: Option<(Lsn, ValueKind, Vec<u8>)>,
    memory: Copies,
    blocks: Vec<FoundBlock>,
    /// Number of layers that were searched.
    pub layers_visited: u32,
}

struct FoundBlock {
    index: Arc<Index>,
    block: Rc<Vec<u8>>,
    read: PlannedRead,
}

impl Found {
    /// The values, oldest first. If the index names a value that the block does not have, which is a bug of the layer's writer,
    /// the value is empty and poisons the page.
    pub fn values(&self) -> impl Iterator<Item = (Lsn, ValueKind, &[u8])> {
        let from_files = self.blocks.iter().rev().flat_map(|found| {
            let value = |entry: &ValueEntry| found.index.value(entry, &found.block).unwrap_or_default();
            found.read.values.iter().rev().map(move |entry| (entry.lsn, entry.kind, value(entry)))
        });
        let copied = self.copied.iter().map(|(lsn, kind, value)| (*lsn, *kind, &value[..]));
        copied.chain(from_files).chain(self.memory.oldest_first())
    }

    /// Number of values.
    pub fn value_count(&self) -> usize {
        self.memory.len() + self.blocks.iter().map(|block| block.read.values.len()).sum::<usize>()
    }
}

/// Looks up pages, other values and commits. Changes neither layers nor positions.
pub struct Lookup {
    process: Arc<Process>,
    striping: Striping,
    state: Rc<RefCell<State>>,
    files: Rc<LayerFiles>,
    positions: Rc<Positions>,
    faults: Rc<Faults>,
    intake: Rc<Intake>,
    attached_at: Lsn,
    /// Stripes whose length is in a lost layer, each with the end of that layer.
    unreadable: RefCell<BTreeMap<Key, Lsn>>,
    index_loads: SharedLoads<LayerId, Result<Arc<Index>, LayerFault>>,
    /// The keys of notes that the first search of all layers has found.
    note_keys: OnceCell<Vec<Key>>,
    index_room: IndexRoom,
}

impl Lookup {
    /// Call it before the first batch is ingested.
    pub fn new(shared: &Shared, intake: Rc<Intake>) -> Lookup {
        let Shared { process, striping, state, files, positions, faults, .. } = shared.clone();
        let attached_at = positions.ingested();
        Lookup {
            index_room: IndexRoom::new(process.config.index_cache_bytes / INDEX_SHARE_OF_LOADS),
            process,
            striping,
            state,
            files,
            positions,
            faults,
            intake,
            attached_at,
            unreadable: RefCell::default(),
            index_loads: SharedLoads::new(),
            note_keys: OnceCell::new(),
        }
    }

    /// End of the layer map when ingest was loaded. Values in lost layers were not loaded.
    pub fn attached_at(&self) -> Lsn {
        self.attached_at
    }

    fn horizon(&self) -> Lsn {
        self.state.borrow().map().horizon()
    }

    /// Notes that the length of a stripe is in a lost layer, which ends at `end`.
    pub fn note_unreadable(&self, stripe: Key, end: Lsn) {
        self.unreadable.borrow_mut().insert(stripe, end);
    }

    /// Returns an error while a length cannot be read that was lost when the shard was attached.
    pub async fn check_unreadable(&self) -> Result<(), ReadFault> {
        let unreadable: Vec<Key> = self.unreadable.borrow().keys().copied().collect();
        self.values_of(&unreadable, self.attached_at).await.map(drop)
    }

    /// Finds the values of `key` up to `lsn`, back to one that starts the page. Ignores values at or before `floor`, which belong
    /// to an earlier relation.
    ///
    /// # Errors
    /// [`ReadFault`], but neither `NoSuchBlock` nor `Poisoned`.
    pub async fn find(&self, key: Key, lsn: Lsn, floor: Lsn) -> Result<Found, ReadFault> {
        let (mut held, mut share) = (HeldIndexes::default(), self.index_room.share());
        let mut attempts = 0;
        while attempts < ATTEMPTS_MAX {
            let chain = self.state.borrow().chain(key, lsn, floor, &held);
            match chain {
                Ok(chain) => {
                    let copied = chain.copied;
                    let found = self.fetch(chain, &held).await;
                    // The read of a copy's source needs a share of its own, and must not wait for this one.
                    share = self.index_room.share();
                    match found {
                        Err(LayerFault::Gone(_)) => {}
                        Err(fault) => return Err(fault.into()),
                        Ok(mut found) => match self.copied(copied.as_ref()).await {
                            Ok(copied) => {
                                found.copied = copied;
                                return Ok(found);
                            }
                            // Reading the source of a copied database's page failed, but the copy has been written to layers
                            // meanwhile, and the source's history may be gone. Try again, from the layers.
                            Err(_) if copied.is_some_and(|block| !self.state.borrow().copies().has(block.lsn)) => {}
                            Err(fault) => return Err(fault),
                        },
                    }
                }
                Err(PlanError::IndexNeeded(layer)) => match self.index_to_hold(layer, &mut share).await {
                    Err(LayerFault::Gone(_)) => {}
                    index => {
                        held.push(layer, index?);
                        continue;
                    }
                },
                Err(error) => return Err(plan_fault(key, error)),
            }
            attempts += 1;
        }
        Err(ReadFault::Internal(format!("{key:?}: its layers were replaced {ATTEMPTS_MAX} times while it was read")))
    }

    /// The value of a copied page that is not in layers yet.
    async fn copied(&self, block: Option<&CopiedBlock>) -> Result<Option<(Lsn, ValueKind, Vec<u8>)>, ReadFault> {
        let Some(block) = block else { return Ok(None) };
        // The source may itself be a copy. The depth of this recursion is limited by the number of pending copies (`ingest.rs`).
        let found = Box::pin(self.find(block.from, block.lsn, block.floor)).await?;
        let value = block.value(rebuild(block.from, found.values()));
        Ok(value.map(|(kind, value)| (block.lsn, kind, value)))
    }

    async fn fetch(&self, chain: Chain, held: &HeldIndexes) -> Result<Found, LayerFault> {
        let (memory, layers_visited) = (chain.memory, chain.layers_visited);
        let mut found = Found { copied: None, memory, blocks: Vec::new(), layers_visited };
        if chain.plan.reads.is_empty() {
            return Ok(found);
        }
        let reads: Vec<_> = {
            let state = self.state.borrow();
            let with_index = chain.plan.reads.into_iter().map(|read| {
                let index = state.indexes().with(held).get(read.layer).ok_or(LayerFault::Gone(read.layer))?;
                Ok((index, read))
            });
            with_index.collect::<Result<_, LayerFault>>()?
        };
        let fetches = reads.iter().map(|(index, read)| self.files.read_block(read.layer, index, read.block));
        let blocks = futures_util::future::try_join_all(fetches).await?;
        let found_blocks = reads.into_iter().zip(blocks);
        found.blocks = found_blocks.map(|((index, read), block)| FoundBlock { index, block, read }).collect();
        Ok(found)
    }

    /// Like [`Lookup::find`], but only if everything is in memory; `None` if not, or after any error.
    pub fn find_in_memory(&self, key: Key, lsn: Lsn, floor: Lsn) -> Option<Found> {
        let state = self.state.borrow();
        let chain =
            state.chain(key, lsn, floor, &HeldIndexes::default()).ok().filter(|chain| chain.copied.is_none())?;
        let block = |read: PlannedRead| {
            let block = self.files.block_in_memory(read.layer, read.block)?;
            Some(FoundBlock { index: state.indexes().get(read.layer)?, block, read })
        };
        let blocks = chain.plan.reads.into_iter().map(block).collect::<Option<_>>()?;
        Some(Found { copied: None, memory: chain.memory, blocks, layers_visited: chain.layers_visited })
    }

    /// Loads the blocks that the pages of `keys` need into memory, with one read for each run of consecutive blocks. Ignores
    /// errors, which the reads of the pages then handle.
    pub async fn prefetch(&self, keys: &[Key], lsn: Lsn, floor: Lsn) {
        let mut wanted = Vec::new();
        let (mut held, mut share) = (HeldIndexes::default(), self.index_room.share());
        while let Some(layer) = self.blocks_not_in_memory(keys, lsn, floor, &held, &mut wanted) {
            match self.index_to_hold(layer, &mut share).await {
                Ok(index) => held.push(layer, index),
                Err(_) => return,
            }
            wanted.clear();
        }
        wanted.sort_unstable();
        wanted.dedup();
        let runs = wanted.chunk_by(|(layer, number), next| (*layer, number + 1) == *next);
        let reads = runs.flat_map(|run| run.chunks(RUN_BLOCKS_MAX)).filter(|run| run.len() > 1).map(async |run| {
            let (layer, first) = run[0];
            let index = self.state.borrow().indexes().with(&held).get(layer);
            if let Some(index) = index {
                // The cast loses nothing: a run has at most [`RUN_BLOCKS_MAX`] blocks.
                self.files.prefetch(layer, &index, first..first + run.len() as u32).await;
            }
        });
        futures_util::future::join_all(reads).await;
    }

    /// Adds the blocks that the pages of `keys` need to `wanted`. Returns a layer if its index has to be loaded first.
    fn blocks_not_in_memory(
        &self,
        keys: &[Key],
        lsn: Lsn,
        floor: Lsn,
        held: &HeldIndexes,
        wanted: &mut Vec<(LayerId, u32)>,
    ) -> Option<LayerId> {
        let state = self.state.borrow();
        for key in keys {
            match state.chain(*key, lsn, floor, held) {
                Ok(chain) => {
                    let reads = chain.plan.reads.iter().map(|read| (read.layer, read.block));
                    wanted.extend(reads.filter(|(layer, block)| self.files.block_in_memory(*layer, *block).is_none()));
                }
                Err(PlanError::IndexNeeded(layer)) => return Some(layer),
                // Ignore other errors while prefetching: the read of the page runs into them again, and returns them.
                Err(_) => {}
            }
        }
        None
    }

    /// [`Lookup::need_index`] for one of many concurrent reads: first waits until there is memory for a load.
    async fn index_to_hold(&self, layer: LayerId, share: &mut Share<'_>) -> Result<Arc<Index>, LayerFault> {
        let values = self.state.borrow().map().layer(layer).ok_or(LayerFault::Gone(layer))?.values;
        let is_loaded = || self.state.borrow().indexes().get(layer).is_some();
        share.grow(values.saturating_mul(LOAD_BYTES_PER_VALUE), is_loaded).await;
        self.need_index(layer).await
    }

    /// The index of a layer, from memory or loaded.
    ///
    /// # Errors
    /// [`LayerFault`].
    pub async fn need_index(&self, layer: LayerId) -> Result<Arc<Index>, LayerFault> {
        if let Some(index) = self.state.borrow().indexes().get(layer) {
            return Ok(index);
        }
        let description = self.state.borrow().map().layer(layer).copied().ok_or(LayerFault::Gone(layer))?;
        let load = async {
            let index = self.files.load_index(&description).await?;
            self.state.borrow_mut().add_index(layer, index.clone());
            self.index_room.note_load();
            Ok(index)
        };
        // Boxed, so that the futures of reads that have their indexes stay small.
        Box::pin(self.index_loads.get(layer, load)).await
    }

    /// The value of a key as the layers have it. Not for blocks of relations, because it ignores the relation's length.
    ///
    /// # Errors
    /// [`ReadFault`], but not `NoSuchBlock`.
    pub async fn value(&self, key: Key, lsn: Lsn) -> Result<Rebuilt, ReadFault> {
        let found = self.find(key, lsn, Lsn::INVALID).await?;
        rebuild(key, found.values()).map_err(|error| self.poisoned(error))
    }

    /// Counts a poisoned value, and returns the error for it.
    pub fn poisoned(&self, error: RebuildError) -> ReadFault {
        self.faults.count_poisoned(&error.poisoned());
        error.into()
    }

    /// The stripe that has a block, as of `lsn`; `None` if it does not exist.
    ///
    /// # Errors
    /// [`ReadFault`], but not `NoSuchBlock`.
    pub async fn stripe_at(&self, block: Key, lsn: Lsn) -> Result<Option<StripeSize>, ReadFault> {
        let Some((stripe, _)) = stripe_size_key_of(self.striping, block) else { return Ok(None) };
        if !self.process.config.range().contains(block) {
            return Err(ReadFault::OtherShard { key: block });
        }
        if let Some(size) = self.stripe_in_memory(block, lsn) {
            return Ok(Some(size));
        }
        self.check_attached(stripe).await?;
        // Ingest holds the lengths as of the last record, so a read at or behind that record needs no layer.
        if self.positions.applied() <= lsn {
            return Ok(self.intake.ingest().stripe_of(block));
        }
        match self.value(stripe, lsn).await? {
            Rebuilt::Bytes(bytes) => StripeSize::from_bytes(&bytes)
                .map(Some)
                .map_err(|error| ReadFault::Internal(format!("{stripe:?}: {error}"))),
            Rebuilt::Absent => Ok(None),
            Rebuilt::Page(_) => Err(ReadFault::Internal(format!("{stripe:?}: a page instead of a length"))),
        }
    }

    /// Like [`Lookup::stripe_at`], from the state of ingest alone; `None` also if that does not know the length, or a layer is
    /// lost. Replicas read at positions that the shard has already passed, but few stripes have changed their length since.
    pub fn stripe_in_memory(&self, block: Key, lsn: Lsn) -> Option<StripeSize> {
        let is_known = self.attached_at <= lsn && self.process.config.range().contains(block) && !self.files.has_lost();
        self.intake.ingest().stripe_since(block, lsn).filter(|_| is_known)
    }

    /// Returns an error if the stripe's length was in a lost layer when the shard was attached. Ingest then started without this
    /// length, and a page would be taken for empty.
    async fn check_attached(&self, stripe: Key) -> Result<(), ReadFault> {
        let mut held = HeldIndexes::default();
        while self.files.has_lost() {
            let plan = {
                let state = self.state.borrow();
                state.map().plan_kept(stripe, self.attached_at, Lsn::INVALID, &state.indexes().with(&held))
            };
            // If the history at this position was removed, compaction has read the needed layers before, so none of them was
            // lost.
            let Err(PlanError::IndexNeeded(layer)) = plan else { break };
            match self.need_index(layer).await {
                // Compaction replaced this layer: plan again with the current map.
                Err(LayerFault::Gone(_)) => {}
                index => held.push(layer, index?),
            }
        }
        Ok(())
    }

    /// Finds the values that the page of a block is made of, as of `lsn`.
    ///
    /// # Errors
    /// [`ReadFault`].
    pub async fn find_page(&self, key: Key, lsn: Lsn, stripe: Option<StripeSize>) -> Result<Found, ReadFault> {
        let Ok(KeyKind::Block { block, .. }) = key.kind() else {
            return Err(ReadFault::Internal(format!("{key:?} is no block")));
        };
        let stripe = stripe.filter(|stripe| stripe.has_block(self.striping, block));
        let floor = stripe.ok_or(ReadFault::NoSuchBlock { key, lsn })?.floor;
        let found = self.find(key, lsn, floor).await?;
        self.check_beginning(key, &found).await?;
        self.count_page(&found);
        Ok(found)
    }

    /// Returns an error if the length of the page's stripe is lost. Then the stripe's floor is unknown, and the values might
    /// belong to an earlier relation. A page that was initialized after the lost layer is safe.
    async fn check_beginning(&self, key: Key, found: &Found) -> Result<(), ReadFault> {
        if self.unreadable.borrow().is_empty() {
            return Ok(());
        }
        let Some((stripe, _)) = stripe_size_key_of(self.striping, key) else { return Ok(()) };
        let Some(end) = self.unreadable.borrow().get(&stripe).copied() else { return Ok(()) };
        if found.values().any(|(lsn, kind, _)| kind.starts_page() && lsn > end) {
            return Ok(());
        }
        // Read the length only to fail with an error that names the lost layer.
        self.value(stripe, self.attached_at).await?;
        Err(ReadFault::Internal(format!("{stripe:?} was lost up to {end} when the server started: restart it")))
    }

    /// Counts what was needed for a page, for compaction and for the metrics.
    pub fn count_page(&self, found: &Found) {
        let state = self.state.borrow();
        for (number, FoundBlock { read, .. }) in found.blocks.iter().rev().enumerate() {
            state.indexes().count_read(read.layer, read.block, read.values.len(), number == 0);
        }
        let metrics = &self.process.metrics;
        metrics.layers_visited.observe(found.layers_visited.into());
        metrics.blocks_read.observe(found.blocks.len() as f64);
        metrics.values_applied.observe(found.value_count() as f64);
    }

    /// All keys of metadata that have values at `lsn`, including `Absent` ones. Skips layers whose indexes are lost if
    /// `lost_left_out` is set.
    ///
    /// # Errors
    /// [`ReadFault`].
    pub async fn metadata_keys_at(&self, lsn: Lsn, lost_left_out: bool) -> Result<Vec<Key>, ReadFault> {
        let keys = KeyRange { begin: Key::MIN, end: KeyRange::slrus().begin };
        self.keys_in(keys, lsn, KeyClass::Metadata, lost_left_out).await
    }

    async fn keys_in(
        &self,
        keys: KeyRange,
        lsn: Lsn,
        wanted: KeyClass,
        lost_left_out: bool,
    ) -> Result<Vec<Key>, ReadFault> {
        let mut found = BTreeSet::new();
        // A layer's keys are collected once, however often compaction changes other layers meanwhile.
        let mut seen = HashSet::new();
        loop {
            let (in_memory, mut files) = self.state.borrow().keys_at(keys, lsn, wanted);
            found.extend(in_memory);
            files.retain(|file| !seen.contains(file));
            let loads = files.into_iter().map(async |(layer, mine)| (layer, mine, self.need_index(layer).await));
            let mut loaded = futures_util::stream::iter(loads).buffer_unordered(INDEXES_AT_A_TIME);
            let mut is_complete = true;
            while let Some((layer, mine, index)) = loaded.next().await {
                match index {
                    Ok(index) => wanted.collect(&index, mine, &mut found),
                    // Compaction replaced this layer: look for the new ones.
                    Err(LayerFault::Gone(_)) => {
                        is_complete = false;
                        continue;
                    }
                    Err(LayerFault::Lost { .. }) if lost_left_out => {}
                    Err(fault) => return Err(fault.into()),
                }
                seen.insert((layer, mine));
            }
            if is_complete {
                return Ok(found.into_iter().collect());
            }
        }
    }

    /// The keys of notes. Those of former shards may lie in any layer, so the first call needs all indexes. New ones can only be
    /// this shard's own.
    ///
    /// # Errors
    /// [`ReadFault`].
    pub async fn note_keys(&self) -> Result<BTreeSet<Key>, ReadFault> {
        let (lsn, shard) = (self.positions.ingested(), self.process.config.range().keys());
        if self.note_keys.get().is_none() {
            let found = self.keys_in(shard, lsn, KeyClass::Notes, false).await?;
            self.note_keys.get_or_init(|| found);
        }
        let own = |topic| Key::metadata(layers::Metadata::Notes { hash: shard.begin.hash(), topic });
        let own = KeyRange { begin: own(0), end: own(u8::MAX).next() };
        let own = self.keys_in(own, self.positions.ingested(), KeyClass::Notes, false).await?;
        Ok(self.note_keys.get().into_iter().flatten().copied().chain(own).collect())
    }

    /// The values of keys as of `lsn`, without absent ones.
    ///
    /// # Errors
    /// The first [`ReadFault`].
    pub async fn values_of(&self, keys: &[Key], lsn: Lsn) -> Result<Vec<(Key, Vec<u8>)>, ReadFault> {
        let mut values = Vec::new();
        for some in keys.chunks(KEYS_PER_TURN) {
            let in_memory = |key: &Key| self.find_in_memory(*key, lsn, Lsn::INVALID);
            let found = match some.iter().map(in_memory).collect() {
                Some(found) => found,
                None => {
                    self.load_blocks(some, lsn).await;
                    let reads = some.iter().map(|key| self.find(*key, lsn, Lsn::INVALID));
                    futures_util::future::join_all(reads).await.into_iter().collect::<Result<Vec<_>, _>>()?
                }
            };
            for (key, found) in some.iter().zip(found) {
                match rebuild(*key, found.values()).map_err(|error| self.poisoned(error))? {
                    Rebuilt::Bytes(bytes) => values.push((*key, bytes)),
                    Rebuilt::Page(page) => values.push((*key, page.0.to_vec())),
                    Rebuilt::Absent => {}
                }
            }
            driver::yield_now().await;
        }
        Ok(values)
    }

    /// Loads the blocks that several of `keys` share. Small values, such as free-space maps, would each read their block again.
    async fn load_blocks(&self, keys: &[Key], lsn: Lsn) {
        let mut wanted = Vec::new();
        self.blocks_not_in_memory(keys, lsn, Lsn::INVALID, &HeldIndexes::default(), &mut wanted);
        wanted.sort_unstable();
        let shared = wanted.chunk_by(|one, other| one == other).filter(|same| same.len() >= SHARERS_MIN);
        let reads = shared.map(async |same| {
            let (layer, number) = same[0];
            let index = self.state.borrow().indexes().get(layer);
            if let Some(index) = index {
                // The reads of the keys run into an error again, and return it.
                let _block = self.files.read_block(layer, &index, number).await;
            }
        });
        futures_util::future::join_all(reads).await;
    }
}

fn plan_fault(key: Key, error: PlanError) -> ReadFault {
    match error {
        PlanError::BelowHorizon { lsn, horizon } => ReadFault::BelowHorizon { lsn, horizon },
        PlanError::OtherShard => ReadFault::OtherShard { key },
        PlanError::IndexNeeded(_) | PlanError::MissingLayer(_) => ReadFault::Internal(format!("{key:?}: {error}")),
    }
}
