//! The shape that compaction gives to layers: how many layers a read visits, and how often a value is written.
//!
//! Simulated without bytes: a layer is the number of values that each page has in it. So histories of any length are cheap.

use std::collections::{BTreeMap, BTreeSet};

use layers::{
    Choice, Edit, Key, KeyRange, LayerDescription, LayerFacts, LayerId, LayerKind, LayerMap, Limits, LsnRange,
    MergeTask, choose, collect,
};
use pgtypes::Lsn;

use crate::{map::read_facts, soak::amount, support::identity};

/// Bytes that a page and a record take in a layer file, with their share of its index.
const IMAGE_BYTES: u64 = 4000;
const RECORD_BYTES: u64 = 60;

const LAYER_BYTES_TARGET: u64 = 512 << 10;
const PAGES_PER_TILE: u32 = (LAYER_BYTES_TARGET / IMAGE_BYTES) as u32;

/// Level 0 is not gathered here: `sim/src/uploads.rs` simulates the shards that are large enough for that.
const LIMITS: Limits = Limits { band_bytes_min: 0, ..Limits::DEFAULT };

/// What a layer has of one page.
#[derive(Clone, Copy, Default, Debug)]
struct Held {
    records: u64,
    images: u64,
    /// Number of values back to one that starts the page; all of them if none does.
    chain: u64,
}

impl Held {
    fn starts_page(self) -> bool {
        self.images > 0
    }

    fn bytes(self) -> u64 {
        self.records * RECORD_BYTES + self.images * IMAGE_BYTES
    }
}

type Contents = BTreeMap<u32, Held>;

struct Simulated {
    map: LayerMap,
    contents: BTreeMap<LayerId, Contents>,
    /// The pages that exist.
    pages: BTreeSet<u32>,
    /// Whether reads pay for every compaction.
    is_read: bool,
    next_number: u64,
    lsn: u64,
    random: u64,
    ingested_bytes: u64,
    /// Bytes that compaction wrote, by merges and new images.
    written_bytes: u64,
    written_layers: usize,
}

/// Means over all pages at one moment.
#[derive(Clone, Copy, Default, Debug)]
struct Reads {
    visited: f64,
    visited_max: u32,
    touched: f64,
    values: f64,
}

fn page_key(page: u32) -> Key {
    Key::first_of_hash(page + 1)
}

impl Simulated {
    fn new(pages: u32) -> Simulated {
        let mut simulated = Simulated {
            map: LayerMap::new(KeyRange::ALL, Lsn(1)),
            contents: BTreeMap::new(),
            pages: (0..pages).collect(),
            is_read: false,
            next_number: 1,
            lsn: 1,
            random: 0x2545_F491_4F6C_DD1D,
            ingested_bytes: 0,
            written_bytes: 0,
            written_layers: 0,
        };
        let add = simulated.images(KeyRange::ALL, Lsn(1));
        simulated.map.apply(&Edit { remove: vec![], add }).unwrap();
        (simulated.written_bytes, simulated.written_layers) = (0, 0);
        simulated
    }

    fn random(&mut self, below: u32) -> u32 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        ((self.random >> 16) % u64::from(below)) as u32
    }

    fn layer(
        &mut self,
        kind: LayerKind,
        level: u8,
        keys: KeyRange,
        lsns: LsnRange,
        held: Contents,
    ) -> LayerDescription {
        let id = identity(self.next_number).id;
        self.next_number += 1;
        let bytes = held.values().map(|held| held.bytes()).sum::<u64>() + 232;
        if level > 0 {
            self.written_bytes += bytes;
            self.written_layers += 1;
        }
        let values = held.values().map(|held| held.records + held.images).sum();
        self.contents.insert(id, held);
        LayerDescription { id, kind, level, keys, lsns, file_bytes: bytes, values, chain_max: 1, is_cut: false }
    }

    /// Adds a layer of level 0 with `records` records.
    fn freeze(&mut self, records: u32, page: impl Fn(&mut Simulated) -> u32) {
        let mut held = Contents::new();
        for _ in 0..records {
            let page = page(self);
            let held = held.entry(page).or_default();
            held.records += 1;
            held.chain += 1;
        }
        self.freeze_contents(held);
    }

    fn freeze_contents(&mut self, held: Contents) {
        let values: u64 = held.values().map(|held| held.records + held.images).sum();
        self.pages.extend(held.keys());
        let lsns = LsnRange { after: Lsn(self.lsn), through: Lsn(self.lsn + values) };
        self.lsn = lsns.through.0;
        self.ingested_bytes += held.values().map(|held| held.bytes()).sum::<u64>();
        let add = vec![self.layer(LayerKind::Delta, 0, KeyRange::ALL, lsns, held)];
        self.map.apply(&Edit { remove: vec![], add }).unwrap();
    }

    /// For a read of `page`: the layers that it visits, those of them that have the page, and the values that it needs.
    fn read(&self, page: u32, lsn: Lsn) -> (u32, u32, u64) {
        let key = page_key(page);
        let is_older = |layer: &&LayerDescription| {
            layer.lsns.after < lsn || layer.kind == LayerKind::Image && layer.lsns.through <= lsn
        };
        let answers = |layer: &&LayerDescription| layer.keys.contains(key) && is_older(layer);
        let mut layers: Vec<_> = self.map.layers().filter(answers).collect();
        // An image comes after a delta layer that ends at the same position.
        layers.sort_by_key(|layer| (layer.lsns.through, layer.kind));
        let (mut visited, mut touched, mut values) = (0, 0, 0);
        for layer in layers.into_iter().rev() {
            visited += 1;
            let held = self.contents[&layer.id].get(&page).copied().unwrap_or_default();
            touched += u32::from(held.chain > 0);
            values += held.chain;
            if held.starts_page() || layer.kind == LayerKind::Image {
                break;
            }
        }
        (visited, touched, values)
    }

    fn reads(&self) -> Reads {
        let mut reads = Reads::default();
        let step = (self.pages.len() / 500).max(1);
        let pages: Vec<u32> = self.pages.iter().copied().step_by(step).collect();
        for page in &pages {
            let (visited, touched, values) = self.read(*page, Lsn(self.lsn));
            reads.visited += f64::from(visited) / pages.len() as f64;
            reads.touched += f64::from(touched) / pages.len() as f64;
            reads.values += values as f64 / pages.len() as f64;
            reads.visited_max = reads.visited_max.max(visited);
        }
        reads
    }

    fn images(&mut self, keys: KeyRange, lsn: Lsn) -> Vec<LayerDescription> {
        let lsns = LsnRange { after: lsn, through: lsn };
        let pages: Vec<u32> = self.pages.iter().copied().filter(|page| keys.contains(page_key(*page))).collect();
        let per_layer = (LAYER_BYTES_TARGET / IMAGE_BYTES) as usize;
        let mut made = Vec::new();
        let mut begin = keys.begin;
        let count = pages.len().div_ceil(per_layer).max(1);
        for number in 0..count {
            let some = &pages[(number * per_layer).min(pages.len())..((number + 1) * per_layer).min(pages.len())];
            let next = pages.get((number + 1) * per_layer).map(|page| page_key(*page));
            let end = next.unwrap_or(keys.end);
            let held = some.iter().map(|page| (*page, Held { records: 0, images: 1, chain: 1 })).collect();
            made.push(self.layer(LayerKind::Image, 1, KeyRange { begin, end }, lsns, held));
            begin = end;
        }
        made
    }

    fn merge(&mut self, task: &MergeTask) -> Edit {
        let mut all = Contents::new();
        for layer in &task.layers {
            for (page, newer) in &self.contents[&layer.id] {
                if !task.keys.contains(page_key(*page)) {
                    continue;
                }
                if !all.contains_key(page) {
                    let below = self.read(*page, task.lsns.after).2;
                    all.insert(*page, Held { chain: below, ..Held::default() });
                }
                let held = all.get_mut(page).unwrap();
                held.records += newer.records;
                held.images += newer.images;
                held.chain = if newer.starts_page() { newer.chain } else { held.chain + newer.chain };
                while held.chain > u64::from(task.chain_max) {
                    held.chain =
                        held.chain.saturating_sub(u64::from(task.chain_max * layers::HISTORY_CHAIN_FACTOR)).max(1);
                    held.records -= 1;
                    held.images += 1;
                }
                if held.starts_page() && task.lsns.through <= self.map.horizon() {
                    *held = Held { records: held.chain - 1, images: 1, chain: held.chain };
                }
            }
        }
        // The merged layer does not have the values below it, so a page without an image there needs all its records.
        for held in all.values_mut().filter(|held| !held.starts_page()) {
            held.chain = held.records;
        }
        let mut cuts: Vec<Key> = [task.keys.begin].into_iter().chain(task.cuts.iter().copied()).collect();
        cuts.push(task.keys.end);
        let (mut made, mut longer) = (Vec::new(), Vec::new());
        for pair in cuts.windows(2) {
            let mut keys = KeyRange { begin: pair[0], end: pair[1] };
            let mut held = Contents::new();
            let mut bytes = 0;
            for (page, of_page) in
                all.iter().filter(|(page, _)| pair[0] <= page_key(**page) && page_key(**page) < pair[1])
            {
                if bytes >= LAYER_BYTES_TARGET {
                    let part = KeyRange { begin: keys.begin, end: page_key(*page) };
                    made.push(self.layer(LayerKind::Delta, 1, part, task.lsns, std::mem::take(&mut held)));
                    keys.begin = part.end;
                    bytes = 0;
                }
                held.insert(*page, *of_page);
                bytes += of_page.bytes();
            }
            let beneath = task.beneath.get(&keys.begin).filter(|beneath| beneath.keys == keys && held.is_empty());
            match beneath {
                Some(beneath) => {
                    let lsns = LsnRange { through: task.lsns.through, ..beneath.lsns };
                    longer.push(LayerDescription { lsns, ..*beneath });
                }
                None => made.push(self.layer(LayerKind::Delta, 1, keys, task.lsns, held)),
            }
        }
        Edit::replace(&task.layers, made, &longer)
    }

    /// As `Index::is_self_contained` decides it.
    fn self_contained(&self) -> BTreeSet<LayerId> {
        let is_so = |held: &Contents| {
            !held.is_empty() && held.values().filter(|held| !held.starts_page()).count() <= held.len() / 8
        };
        self.contents.iter().filter(|(_, held)| is_so(held)).map(|(layer, _)| *layer).collect()
    }

    /// Compacts until there is nothing to do.
    fn compact(&mut self, limits: &Limits) {
        for _ in 0..10_000 {
            let mut facts = LayerFacts { self_contained: self.self_contained(), ..read_facts(&self.map) };
            facts.read_costs.retain(|_, _| self.is_read);
            let edit = match choose(&self.map, limits, &facts) {
                Choice::Nothing => return,
                Choice::Merge(task) => self.merge(&task),
                Choice::Images { keys, lsn } => Edit { add: self.images(keys, lsn), remove: vec![] },
            };
            self.apply(&edit);
        }
        panic!("compaction does not come to an end");
    }

    fn apply(&mut self, edit: &Edit) {
        self.map.apply(edit).unwrap();
        for layer in &edit.gone(&self.map) {
            self.contents.remove(layer).unwrap();
        }
    }

    fn collect(&mut self, history: u64) {
        self.map.raise_horizon(Lsn(self.lsn.saturating_sub(history)));
        let edit = collect(&self.map);
        self.apply(&edit);
    }
}

/// Means over the second half of a history, with the bytes written for each byte of ingested WAL.
#[derive(Debug)]
struct Outcome {
    visited: f64,
    visited_max: u32,
    /// Layers that have values of the page.
    touched: f64,
    values: f64,
    write_amplification: f64,
    layers: usize,
}

const RECORDS_PER_LAYER: u32 = 100;

fn outcome(pages: u32, freezes: u32, is_read: bool) -> Outcome {
    let limits = LIMITS;
    let mut simulated = Simulated { is_read, ..Simulated::new(pages) };
    let mut sums = [0.0; 3];
    let (mut visited_max, mut count) = (0, 0.0);
    for number in 0..freezes {
        simulated.freeze(RECORDS_PER_LAYER, |simulated| simulated.random(pages));
        simulated.compact(&limits);
        simulated.collect(20 * u64::from(RECORDS_PER_LAYER));
        if number >= freezes / 2 && (number % freezes.div_ceil(100) == 0) {
            let reads = simulated.reads();
            sums = [sums[0] + reads.visited, sums[1] + reads.touched, sums[2] + reads.values];
            visited_max = visited_max.max(reads.visited_max);
            count += 1.0;
        }
    }
    let [visited, touched, values] = sums.map(|sum| sum / count);
    let write_amplification = simulated.written_bytes as f64 / simulated.ingested_bytes as f64;
    let outcome =
        Outcome { visited, visited_max, touched, values, write_amplification, layers: simulated.map.layers().count() };
    println!("{pages} pages, {freezes} layers frozen, read: {is_read}: {outcome:?}");
    assert!(outcome.visited_max <= limits.level0_max + limits.bands_max + 1, "{outcome:?}");
    outcome
}

/// Factors by which the history or the data grow. A factor of 100 takes a minute, and is part of `make soak`.
fn times() -> &'static [u32] {
    amount(&[10][..], &[10, 100])
}

/// In the shortest history each page is changed 200 times and gets about 16 new images. From there on the costs must not grow.
#[test]
fn read_cost_does_not_grow_with_history() {
    let once = outcome(100, 200, true);
    for &times in times() {
        let longer = outcome(100, 200 * times, true);
        assert!(longer.visited <= once.visited * 1.05, "{times} times: {longer:?}, once: {once:?}");
        assert!(longer.touched <= once.touched * 1.05, "{times} times: {longer:?}, once: {once:?}");
        assert!(longer.values <= once.values * 1.05, "{times} times: {longer:?}, once: {once:?}");
        assert!(
            longer.write_amplification <= once.write_amplification * 1.05,
            "{times} times: {longer:?}, once: {once:?}"
        );
        assert!(longer.layers <= once.layers + 8, "{times} times: {longer:?}, once: {once:?}");
    }
}

/// With more data, each frozen layer is spread over more tiles: there are more merge steps between its share of a tile and the
/// size of the tile's image, and each step writes a value again. But no page lies in more layers.
#[test]
fn layers_per_page_do_not_grow_with_data() {
    // Keeps the changes for each page constant: twice as many as bring each tile a new image.
    let all: Vec<Outcome> = [1].iter().chain(times()).map(|times| outcome(100 * times, 24 * times, true)).collect();
    for pair in all.windows(2) {
        let (smaller, larger) = (&pair[0], &pair[1]);
        assert!(larger.touched <= smaller.touched * 1.05, "{larger:?}, a tenth: {smaller:?}");
        assert!(larger.values <= smaller.values * 1.05, "{larger:?}, a tenth: {smaller:?}");
        // Ten times the data adds two steps of the factor `band_ratio` + 1, and each step writes a value two or three times.
        assert!(larger.write_amplification <= smaller.write_amplification + 6.0, "{larger:?}, a tenth: {smaller:?}");
    }
}

/// Most pages are read from the caches of computes. Their changes must cost less, and stay cheap enough for the first read.
#[test]
fn unread_pages_are_written_less_often() {
    for (pages, freezes) in [(100, 1000), (1000, 2000)] {
        let [unread, read] = [false, true].map(|is_read| outcome(pages, freezes, is_read));
        assert!(unread.write_amplification <= read.write_amplification * 0.8, "{unread:?} {read:?}");
        assert!(
            unread.values <= f64::from(LIMITS.chain_max) && unread.layers <= read.layers * 2,
            "{unread:?} {read:?}"
        );
    }
}

/// Bytes that bulk work wrote for each ingested byte, level 0 included, and the reads meanwhile. Both are means over the second
/// half of the work, since they rise and fall with each new image.
#[derive(Debug)]
struct Bulk {
    written: f64,
    touched: f64,
    values: f64,
}

/// Gives each of `pages` pages the values `change` so many times, in the scattered order of hashed stripes. Layers of level 0
/// have a quarter of the size of a tile. All history is kept.
fn bulk(mut simulated: Simulated, pages: u32, passes: u32, change: Held) -> Bulk {
    let limits = LIMITS;
    let order: Vec<u32> = (0..pages * passes).map(|number| number * 7919 % pages).collect();
    let layers = order.chunks((LAYER_BYTES_TARGET / 4 / change.bytes()) as usize);
    let half = layers.len() / 2;
    let mut samples = Vec::new();
    for (number, some) in layers.enumerate() {
        simulated.freeze_contents(some.iter().map(|page| (*page, change)).collect());
        simulated.compact(&limits);
        if number >= half && number % (half / 8) == 0 {
            let reads = simulated.reads();
            assert!(reads.visited_max <= limits.level0_max + limits.bands_max + 1, "{reads:?}");
            samples.push([
                1.0 + simulated.written_bytes as f64 / simulated.ingested_bytes as f64,
                reads.touched,
                reads.values,
            ]);
        }
    }
    let [written, touched, values] =
        [0, 1, 2].map(|at| samples.iter().map(|sample| sample[at]).sum::<f64>() / samples.len() as f64);
    Bulk { written, touched, values }
}

/// COPY fills a page with one record that starts it, and a second one for the rest of its rows.
#[test]
fn loaded_pages_are_written_less_than_four_times() {
    for &tiles in amount(&[8, 30][..], &[8, 30, 80]) {
        let load = bulk(Simulated::new(8), tiles * PAGES_PER_TILE, 1, Held { records: 1, images: 1, chain: 2 });
        println!("a load of {tiles} tiles: {load:?}");
        assert!(load.written < 4.0 && load.touched <= 1.05, "{load:?}");
    }
}

/// An update of a fifth of the rows gives each page 24 records. An image for each such page would write three times their bytes.
#[test]
fn updated_pages_are_written_less_than_six_times() {
    for tiles in [8, 30] {
        let pages = tiles * PAGES_PER_TILE;
        let update = bulk(Simulated::new(pages), pages, 4, Held { records: 24, images: 0, chain: 24 });
        println!("updates of {tiles} tiles: {update:?}");
        assert!(update.written < 6.0 && update.values <= f64::from(LIMITS.chain_max), "{update:?}");
    }
}

/// A large shard with a change now and then: each request to object storage costs money.
#[test]
fn change_in_one_tile_writes_no_layers_elsewhere() {
    let mut simulated = Simulated::new(100 * PAGES_PER_TILE);
    let tiles = simulated.map.layers().count();
    assert!(tiles >= 100, "{tiles}");
    for _ in 0..100 {
        simulated.freeze(1, |_| 0);
        simulated.compact(&LIMITS);
    }
    // Since the first merge each tile has an empty band above its image.
    assert!(simulated.written_layers < tiles + 100, "{} layers for {tiles} tiles", simulated.written_layers);
    let (visited, touched, _) = simulated.read(5000, Lsn(simulated.lsn));
    assert!(visited <= LIMITS.level0_max + 2 && touched == 1, "{visited} {touched}");
}
