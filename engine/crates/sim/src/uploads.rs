//! Counts what a large shard uploads when writes are spread evenly over its pages.
//!
//! The layer map, the choice of compactions and the collection of garbage are the real ones. A layer is only its description: its
//! values lie evenly over its keys, and no page changes often enough for an image of its own. Compaction takes no time.
//! Figures: `docs/internals/scaling.md`.

use layers::{
    Choice, Edit, Key, KeyRange, LayerDescription, LayerFacts, LayerId, LayerKind, LayerMap, Limits, LsnRange,
    MergeTask, choose, collect, tile_tasks,
};
use pgtypes::Lsn;

/// The default of a page server's `layer_bytes_target`.
pub(crate) const LAYER_BYTES: u64 = 128 << 20;
/// Pages do not compress.
pub(crate) const PAGE_BYTES: u64 = 8192;
/// A record of pgbench in a layer file, with its share of the index.
const RECORD_BYTES: u64 = 60;
const EMPTY_LAYER_BYTES: u64 = 232;
const MANIFEST_BYTES_PER_LAYER: u64 = 112;

/// The default of `retention.history`, and how often older layers are collected. A position counts minutes.
const HISTORY_MINUTES: u64 = 24 * 60;
const COLLECTION_MINUTES: u64 = 60;

/// The writes to one shard, which begins with only images and freezes a layer each minute.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub shard_bytes: u64,
    pub records_per_minute: u64,
    pub minutes: u64,
}

#[derive(Clone, Copy, Default, Debug)]
pub struct Costs {
    /// Layers and manifests.
    pub uploads: u64,
    pub uploaded_bytes: u64,
    /// Layers from the newest one down to the image, for one page at the end of each minute: their sum, and the most.
    pub read_layers_sum: u64,
    pub read_layers_max: u64,
}

/// Simulates the shard, and returns what it has cost.
pub fn run(load: Load, limits: &Limits) -> Costs {
    let tiles = load.shard_bytes.div_ceil(LAYER_BYTES);
    let keys = KeyRange { begin: Key::first_of_hash(0), end: Key::first_of_hash(u32::MAX) };
    let mut shard = Shard { map: LayerMap::new(keys, Lsn(1)), layers_made: 0, costs: Costs::default() };
    let images = divide(keys, tiles).into_iter().map(|tile| shard.image(tile, Lsn(1))).collect();
    shard.commit(vec![Edit { remove: Vec::new(), add: images }]);
    shard.costs = Costs::default();
    for minute in 1..=load.minutes {
        let lsns = LsnRange { after: Lsn(minute), through: Lsn(minute + 1) };
        let frozen = shard.delta(0, keys, lsns, load.records_per_minute);
        shard.commit(vec![Edit { remove: Vec::new(), add: vec![frozen] }]);
        shard.compact(limits);
        if minute > HISTORY_MINUTES && minute % COLLECTION_MINUTES == 0 {
            shard.map.raise_horizon(Lsn(minute - HISTORY_MINUTES));
            shard.commit(vec![collect(&shard.map)]);
        }
        shard.count_read(Key::first_of_hash(u32::MAX / 3));
    }
    shard.costs
}

struct Shard {
    map: LayerMap,
    layers_made: u64,
    costs: Costs,
}

impl Shard {
    /// Compacts until nothing is left to do.
    fn compact(&mut self, limits: &Limits) {
        let unread = LayerFacts::default();
        loop {
            let choices = match choose(&self.map, limits, &unread) {
                Choice::Nothing => return,
                Choice::Merge(task) if task.layers[0].level == 0 => vec![Choice::Merge(task)],
                // Each choice and each edit passes over the whole map. One at a time, a day would take an hour.
                _ => tile_tasks(&self.map, limits, &unread).collect(),
            };
            let edits = choices.iter().map(|choice| match choice {
                Choice::Nothing => Edit::default(),
                Choice::Merge(task) => self.merge(task),
                Choice::Images { keys, lsn } => Edit { remove: Vec::new(), add: vec![self.image(*keys, *lsn)] },
            });
            let edits = edits.collect();
            self.commit(edits);
        }
    }

    /// Cuts the values of the task as [`layers::SplitWriter`] does: at the task's cuts, and by size.
    fn merge(&mut self, task: &MergeTask) -> Edit {
        let bounds: Vec<Key> =
            [&task.keys.begin].into_iter().chain(&task.cuts).chain([&task.keys.end]).copied().collect();
        let mut made = Vec::new();
        for pair in bounds.windows(2) {
            let keys = KeyRange { begin: pair[0], end: pair[1] };
            let share =
                |layer: &LayerDescription| hashes(layer.keys.intersection(&keys)) as f64 / hashes(layer.keys) as f64;
            let values = task.layers.iter().map(|layer| layer.values as f64 * share(layer)).sum::<f64>().round() as u64;
            assert!(values > 0, "the load has to reach every tile: layers are never extended here");
            let count = (values * RECORD_BYTES).div_ceil(LAYER_BYTES);
            made.extend(
                divide(keys, count).into_iter().map(|part| self.delta(task.level, part, task.lsns, values / count)),
            );
        }
        Edit::replace(&task.layers, made, &[])
    }

    fn delta(&mut self, level: u8, keys: KeyRange, lsns: LsnRange, values: u64) -> LayerDescription {
        let file_bytes = EMPTY_LAYER_BYTES + values * RECORD_BYTES;
        LayerDescription { kind: LayerKind::Delta, level, lsns, file_bytes, values, ..self.image(keys, lsns.through) }
    }

    fn image(&mut self, keys: KeyRange, lsn: Lsn) -> LayerDescription {
        self.layers_made += 1;
        LayerDescription {
            id: LayerId { number: self.layers_made, ..LayerId::default() },
            kind: LayerKind::Image,
            level: 1,
            keys,
            lsns: LsnRange { after: lsn, through: lsn },
            file_bytes: LAYER_BYTES,
            values: LAYER_BYTES / PAGE_BYTES,
            chain_max: 1,
            is_cut: false,
        }
    }

    /// Applies the edits. Each costs the uploads of its new layers, and one of a manifest.
    fn commit(&mut self, edits: Vec<Edit>) {
        let manifests = edits.len() as u64;
        let mut all = Edit::default();
        for edit in edits {
            all.remove.extend(edit.remove);
            all.add.extend(edit.add);
        }
        self.map.apply(&all).expect("the edits were made for this map");
        self.costs.uploads += manifests + all.add.len() as u64;
        self.costs.uploaded_bytes += manifests * self.map.layers().count() as u64 * MANIFEST_BYTES_PER_LAYER;
        self.costs.uploaded_bytes += all.add.iter().map(|layer| layer.file_bytes).sum::<u64>();
    }

    fn count_read(&mut self, key: Key) {
        let (images, deltas): (Vec<&LayerDescription>, Vec<_>) = self
            .map
            .layers()
            .filter(|layer| layer.keys.contains(key))
            .partition(|layer| layer.kind == LayerKind::Image);
        let newest_image = images.iter().map(|image| image.lsns.through).max().expect("each key has an image");
        let layers = 1 + deltas.iter().filter(|delta| delta.lsns.through > newest_image).count() as u64;
        self.costs.read_layers_sum += layers;
        self.costs.read_layers_max = self.costs.read_layers_max.max(layers);
    }
}

fn hashes(keys: KeyRange) -> u64 {
    keys.end.hash().saturating_sub(keys.begin.hash()).into()
}

/// Cuts `keys` into `count` equal parts.
pub(crate) fn divide(keys: KeyRange, count: u64) -> Vec<KeyRange> {
    let bound = |number: u64| Key::first_of_hash(keys.begin.hash() + (hashes(keys) * number / count) as u32);
    (0..count).map(|number| KeyRange { begin: bound(number), end: bound(number + 1) }).collect()
}
