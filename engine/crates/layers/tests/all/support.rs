//! A page server in memory, for tests of this crate: layer files are byte vectors, and redo appends bytes.

use std::collections::BTreeMap;

use layers::{
    Choice, Edit, Entry, Erasure, ErasureStep, FinishedLayer, HEADER_BYTES, HashRange, Index, Indexes, Key,
    LayerDescription, LayerError, LayerFacts, LayerFile, LayerId, LayerIdentity, LayerMap, LayerOutput, LayerWriter,
    Limits, Manifest, Merge, OpenLayer, PlanError, ReadPlan, Retain, ShardGeneration, ShardId, Split, SplitWriter,
    Striping, TRAILER_BYTES, ValueKind, choose, collect, image_keys,
};
use pgtypes::{BranchId, ClusterId, FrameSummary, LogId, Lsn, PgMajor, SystemId};
use wal::{Fork, RelFileLocator};

use crate::model::LIMITS;

/// Position of an import, where the history of these tests begins.
pub const ORIGIN: Lsn = Lsn(100);

/// A cost of reads that pays for every compaction.
pub const MUCH_READ: u64 = 1 << 40;

/// Records do not make a page longer than this.
const PAGE_BYTES_MAX: usize = 1024;

/// A page of the toy redo; `None` where no page exists.
pub type Page = Option<Vec<u8>>;

/// What a value does to a page.
pub fn redo(page: Page, kind: ValueKind, value: &[u8]) -> Page {
    match kind {
        ValueKind::Absent => None,
        ValueKind::Image | ValueKind::InitRecord => Some(value.to_vec()),
        ValueKind::Record => {
            let mut page = page.unwrap_or_default();
            page.extend_from_slice(value);
            page.drain(..page.len().saturating_sub(PAGE_BYTES_MAX));
            Some(page)
        }
    }
}

/// Block `number` of relation `number % 5`, spread over the hash space.
pub fn key(number: u32) -> Key {
    let relation = RelFileLocator { tablespace: 1663, database: 5, relation: 16384 + number % 5 };
    Striping { stripe_blocks: 4 }.block(relation, Fork::Main, number)
}

#[derive(Default)]
pub struct IndexMap(pub BTreeMap<LayerId, Index>);

impl Indexes for IndexMap {
    fn index(&self, layer: LayerId) -> Option<&Index> {
        self.0.get(&layer)
    }
}

pub struct Shard {
    pub branch: BranchId,
    pub id: ShardId,
    pub range: HashRange,
    pub map: LayerMap,
    pub open: OpenLayer,
    pub indexes: IndexMap,
    pub files: BTreeMap<LayerId, Vec<u8>>,
    pub next_number: u64,
    /// Size at which a layer of a row ends.
    pub layer_bytes_target: u64,
    /// Numbers of merges of level 0, merges of bands, and new images of tiles.
    pub tasks: [usize; 3],
    /// Number of times that a layer was extended instead of writing a new one.
    pub longer: usize,
    /// Bytes of all layers that were ever written.
    pub written_bytes: u64,
    /// What reads are said to have spent on each layer.
    pub read_cost: u64,
}

/// Identity of layer `number` of the first shard of these tests.
pub fn identity(number: u64) -> LayerIdentity {
    let id = LayerId { branch: BranchId([2; 16]), shard: ShardId(3), generation: ShardGeneration(4), number };
    LayerIdentity { cluster: ClusterId([1; 16]), id, stripe_blocks: 4 }
}

/// Opens a layer file as a page server does: header and trailer first, then the index.
pub fn open_file(bytes: &[u8]) -> Result<(LayerFile, Index), LayerError> {
    let header = &bytes[..HEADER_BYTES.min(bytes.len())];
    let trailer = &bytes[bytes.len().saturating_sub(TRAILER_BYTES)..];
    let file = LayerFile::decode(header, trailer, bytes.len() as u64)?;
    let at = file.index.offset as usize;
    let index = Index::decode(&file, &bytes[at..at + file.index.bytes as usize])?;
    Ok((file, index))
}

impl Shard {
    /// A shard with all keys and an empty image at [`ORIGIN`].
    pub fn new() -> Shard {
        let keys = HashRange::ALL.keys();
        let mut shard = Shard::empty(identity(1).id.shard, HashRange::ALL, ORIGIN, ORIGIN);
        let identity = shard.new_identity();
        let writer = LayerWriter::image(identity, keys.begin, ORIGIN);
        let layer = shard.keep(Vec::new(), writer.finish(keys.end).unwrap());
        shard.map.apply(&Edit { remove: vec![], add: vec![layer] }).unwrap();
        shard
    }

    /// A shard that starts from `manifest`, after a trip through its bytes, with the files that `parents` have.
    pub fn of(manifest: &Manifest, parents: &[Shard]) -> Shard {
        let manifest = Manifest::decode(&manifest.encode().unwrap()).unwrap();
        let mut shard = Shard::empty(manifest.shard, manifest.range, manifest.horizon, manifest.through.record_end);
        (shard.branch, shard.next_number) = (manifest.log.branch, manifest.next_layer);
        for layer in &manifest.layers {
            let bytes = parents.iter().find_map(|parent| parent.files.get(&layer.id)).unwrap();
            let (file, index) = open_file(bytes).unwrap();
            assert!(layer.is_of(&file.description), "{layer:?} {file:?}");
            shard.files.insert(layer.id, bytes.clone());
            shard.indexes.0.insert(layer.id, index);
        }
        shard.map.apply(&Edit { remove: vec![], add: manifest.layers }).unwrap();
        shard
    }

    fn empty(id: ShardId, range: HashRange, horizon: Lsn, end: Lsn) -> Shard {
        Shard {
            branch: identity(1).id.branch,
            id,
            range,
            map: LayerMap::new(range.keys(), horizon),
            open: OpenLayer::new(range.keys(), end),
            indexes: IndexMap::default(),
            files: BTreeMap::new(),
            next_number: 1,
            layer_bytes_target: 2000,
            tasks: [0; 3],
            longer: 0,
            written_bytes: 0,
            read_cost: 0,
        }
    }

    /// The manifest of the frozen layers, as a parent writes it for its heirs.
    pub fn manifest(&self) -> Manifest {
        let next = self.next_identity();
        Manifest {
            major: PgMajor::V17,
            log: LogId { cluster: next.cluster, branch: self.branch },
            shard: self.id,
            generation: next.id.generation,
            sequence: 1,
            range: self.range,
            stripe_blocks: next.stripe_blocks,
            system_id: SystemId(7),
            segment_bytes: 16 << 20,
            checksums: true,
            horizon: self.map.horizon(),
            through: FrameSummary { record_end: self.open.lsns().after, ..FrameSummary::default() },
            next_layer: self.next_number,
            map_version: 1,
            knows_branches: self.branch != identity(1).id.branch,
            has_length_lists: false,
            layers: self.map.layers().copied().collect(),
        }
    }

    fn next_identity(&self) -> LayerIdentity {
        let identity = identity(self.next_number);
        LayerIdentity { id: LayerId { branch: self.branch, shard: self.id, ..identity.id }, ..identity }
    }

    pub fn new_identity(&mut self) -> LayerIdentity {
        let identity = self.next_identity();
        self.next_number += 1;
        identity
    }

    /// Stores a finished layer, and reads it back.
    pub fn keep(&mut self, mut bytes: Vec<u8>, finished: FinishedLayer) -> LayerDescription {
        bytes.extend_from_slice(&finished.output);
        let (file, index) = open_file(&bytes).unwrap();
        assert_eq!((finished.file, &finished.index), (file, &index));
        let description = file.description;
        assert_eq!(bytes.len() as u64, description.file_bytes);
        self.written_bytes += description.file_bytes;
        self.indexes.0.insert(description.id, index);
        self.files.insert(description.id, bytes);
        description
    }

    pub fn freeze(&mut self) {
        let identity = self.new_identity();
        let Some((mut writer, next)) = self.open.freeze(identity) else { return };
        let mut bytes = Vec::new();
        for (key, value) in self.open.values() {
            writer.push(key, value.lsn, value.kind, value.value).unwrap();
            bytes.extend(writer.take_output());
        }
        let layer = self.keep(bytes, writer.finish(self.map.keys().end).unwrap());
        self.map.apply(&Edit { remove: vec![], add: vec![layer] }).unwrap();
        self.open = next;
    }

    /// Reads a page as a page server answers a request: from the open layer, then through the map.
    pub fn read(&self, key: Key, lsn: Lsn) -> Result<Page, PlanError> {
        if lsn < self.map.horizon() {
            return Err(PlanError::BelowHorizon { lsn, horizon: self.map.horizon() });
        }
        let (newest, started) = self.open.read(key, lsn);
        let mut values: Vec<_> = newest.into_iter().map(|value| (value.kind, value.value.to_vec())).collect();
        if !started {
            values.extend(self.read_layers(key, lsn.min(self.open.lsns().after))?);
        }
        Ok(values.into_iter().rev().fold(None, |page, (kind, value)| redo(page, kind, &value)))
    }

    /// The values that the map plans, newest first.
    pub fn read_layers(&self, key: Key, lsn: Lsn) -> Result<Vec<(ValueKind, Vec<u8>)>, PlanError> {
        let plan = self.map.plan_read(key, lsn, Lsn::INVALID, &self.indexes)?;
        Ok(self.fetch(&plan))
    }

    fn fetch(&self, plan: &ReadPlan) -> Vec<(ValueKind, Vec<u8>)> {
        let mut values = Vec::new();
        for read in &plan.reads {
            let index = &self.indexes.0[&read.layer];
            let at = read.place.offset as usize;
            let bytes = &self.files[&read.layer][at..at + read.place.bytes as usize];
            let block = index.decode_block(read.block, bytes).unwrap();
            values.extend(read.values.iter().map(|v| (v.kind, index.value(v, &block).unwrap().to_vec())));
        }
        values
    }

    /// Reads a page for compaction, also below the horizon.
    fn page(&self, key: Key, lsn: Lsn) -> Page {
        let plan = self.map.plan_kept(key, lsn, Lsn::INVALID, &self.indexes).unwrap();
        self.fetch(&plan).into_iter().rev().fold(None, |page, (kind, value)| redo(page, kind, &value))
    }

    /// The entries that a piece of a layer covers, read block by block as compaction does.
    fn entries(&self, piece: LayerDescription) -> impl Iterator<Item = Result<Entry, LayerError>> + '_ {
        let (index, file) = (&self.indexes.0[&piece.id], &self.files[&piece.id]);
        (0..index.block_count()).flat_map(move |number| {
            let place = index.block_place(number).unwrap();
            let bytes = &file[place.offset as usize..][..place.bytes as usize];
            let block = index.decode_block(number, bytes).unwrap();
            let covered = index.entries_of_block(number).filter(|(key, entry)| piece.covers(*key, entry.lsn));
            let entries = covered.map(|(key, entry)| {
                let value = index.value(&entry, &block).unwrap().to_vec();
                Ok(Entry { key, lsn: entry.lsn, kind: entry.kind, value })
            });
            entries.collect::<Vec<_>>()
        })
    }

    pub fn facts(&self) -> LayerFacts {
        let self_contained = self.indexes.0.iter().filter(|(_, index)| index.is_self_contained());
        let self_contained = self_contained.map(|(layer, _)| *layer).collect();
        let read_costs = self.files.keys().map(|layer| (*layer, self.read_cost)).collect();
        let oldest = self.indexes.0.iter().map(|(layer, index)| (*layer, index.oldest())).collect();
        LayerFacts { self_contained, read_costs, oldest, ..LayerFacts::new(self.branch) }
    }

    /// Does the next task of [`choose`]; returns `false` if there is none.
    pub fn compact(&mut self, limits: &Limits) -> bool {
        self.carry_out(choose(&self.map, limits, &self.facts()))
    }

    /// Does the next step of an erasure up to the horizon, and removes what it hides; returns `false` if there is none.
    pub fn erase(&mut self) -> bool {
        self.collect(ORIGIN);
        let erasure = Erasure { through: self.map.horizon(), of_inherited: true };
        match erasure.next_step(&self.map, &LIMITS, &self.facts()) {
            ErasureStep::Compact(choice) => drop(self.carry_out(choice)),
            ErasureStep::Remove(edit) => self.replace(&edit),
            ErasureStep::Done | ErasureStep::Blocked => return false,
        }
        self.collect(ORIGIN);
        true
    }

    pub fn carry_out(&mut self, choice: Choice) -> bool {
        let first = self.next_identity();
        match choice {
            Choice::Nothing => return false,
            Choice::Merge(task) => {
                assert!(
                    task.layers.len() > 1 || task.layers[0].level == 0 || task.layers[0].lsns.after < task.lsns.after
                );
                self.tasks[usize::from(task.layers[0].level)] += 1;
                let split = Split {
                    keys: task.keys,
                    cuts: task.cuts.clone(),
                    layer_bytes_target: self.layer_bytes_target,
                    beneath: task.beneath.clone(),
                };
                let mut writer = SplitWriter::deltas(first, task.level, split, task.lsns);
                let merge = Merge::new(task.layers.iter().map(|layer| self.entries(*layer)));
                let merge = merge.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.lsn <= task.lsns.after));
                let with_images = merge.map(|entry| {
                    let mut entry = entry?;
                    let due = task.images_due(&self.map, entry.key, &self.indexes).unwrap();
                    if due.contains(&entry.lsn) {
                        (entry.kind, entry.value) = (ValueKind::Image, self.page(entry.key, entry.lsn).unwrap());
                    }
                    Ok(entry)
                });
                let mut outputs = Vec::new();
                for entry in Retain::new(with_images, self.map.horizon()) {
                    let entry: Entry = entry.unwrap_or_else(|error: LayerError| panic!("{error}"));
                    writer.push(entry.key, entry.lsn, entry.kind, &entry.value).unwrap();
                    outputs.extend(std::iter::from_fn(|| writer.poll_output()));
                }
                outputs.extend(writer.finish().unwrap());
                let (made, longer) = self.keep_row(outputs);
                self.longer += longer.len();
                self.replace(&Edit::replace(&task.layers, made, &longer));
            }
            Choice::Images { keys, lsn } => {
                self.tasks[2] += 1;
                let split = Split::uncut(keys, self.layer_bytes_target);
                let mut writer = SplitWriter::images(first, split, lsn);
                let mut outputs = Vec::new();
                let mut rest = keys;
                loop {
                    let some = image_keys(&self.map, rest, lsn, 7, &self.indexes).unwrap();
                    let Some(last) = some.last() else { break };
                    rest.begin = last.next();
                    for key in some {
                        if let Some(page) = self.page(key, lsn) {
                            writer.push(key, lsn, ValueKind::Image, &page).unwrap();
                            outputs.extend(std::iter::from_fn(|| writer.poll_output()));
                        }
                    }
                }
                outputs.extend(writer.finish().unwrap());
                let (add, longer) = self.keep_row(outputs);
                assert!(longer.is_empty());
                self.map.apply(&Edit { remove: vec![], add }).unwrap();
            }
        }
        true
    }

    fn keep_row(&mut self, outputs: Vec<LayerOutput>) -> (Vec<LayerDescription>, Vec<LayerDescription>) {
        let mut bytes = Vec::new();
        let (mut layers, mut longer) = (Vec::new(), Vec::new());
        for output in outputs {
            match output {
                LayerOutput::Bytes(_, more) => bytes.extend(more),
                LayerOutput::Longer(layer) => longer.push(layer),
                LayerOutput::Finished(layer) => {
                    self.next_number = layer.file.description.id.number + 1;
                    layers.push(self.keep(std::mem::take(&mut bytes), *layer));
                }
            }
        }
        assert!(bytes.is_empty());
        (layers, longer)
    }

    /// Raises the horizon and removes the layers that are not needed afterwards. Returns their number.
    pub fn collect(&mut self, horizon: Lsn) -> usize {
        self.map.raise_horizon(horizon);
        let edit = collect(&self.map);
        self.replace(&edit);
        edit.remove.len()
    }

    fn replace(&mut self, edit: &Edit) {
        self.map.apply(edit).unwrap();
        for layer in &edit.gone(&self.map) {
            self.files.remove(layer).unwrap();
            self.indexes.0.remove(layer).unwrap();
        }
    }
}
