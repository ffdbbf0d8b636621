//! The cost of a read does not grow with the history.

use layers::{HISTORY_CHAIN_FACTOR, LayerDescription, LayerKind, Limits, ValueKind};
use pgtypes::Lsn;

use crate::support::{MUCH_READ, ORIGIN, Shard, key};

const KEYS: u32 = 300;

/// The whole history of these tests is smaller than a band that is worth an upload, so gathering would never end.
const UNGATHERED: Limits = Limits { band_bytes_min: 0, ..Limits::DEFAULT };

/// Means over all pages at the end of a history, and the work that compaction did for it.
#[derive(Debug, Default)]
struct Cost {
    layers_visited: f64,
    blocks_read: f64,
    values: f64,
    /// Mean number of blocks that a page read needs from compacted layers, without level 0, over the second half of the history.
    compacted_blocks_read: f64,
    tasks: [usize; 3],
    layers: usize,
    collected: usize,
    /// Mean bytes of all layers over the second half of the history.
    file_bytes: usize,
    written_bytes: u64,
}

/// Runs a shard whose pages are read, with `records` records. A tenth of them change one hot page; each page begins with an image.
fn cost_of(records: u64, limits: &Limits) -> Cost {
    let mut shard = Shard::new();
    (shard.layer_bytes_target, shard.read_cost) = (30_000, MUCH_READ);
    let mut cost = Cost::default();
    let (mut compacted_reads, mut file_bytes) = (Vec::new(), Vec::new());
    let mut random = 0x2545_F491_4F6C_DD1Du64;
    for number in 0..records {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let page = if random.is_multiple_of(10) { 7 } else { (random >> 8) as u32 % KEYS };
        let lsn = Lsn(ORIGIN.0 + 1 + number);
        let (kind, bytes) = if number < u64::from(KEYS) { (ValueKind::Image, 1024) } else { (ValueKind::Record, 40) };
        let page = if number < u64::from(KEYS) { number as u32 } else { page };
        let value: Vec<u8> = (0..bytes).map(|at| (random.wrapping_mul(at as u64 | 1) >> 32) as u8).collect();
        shard.open.put(key(page), lsn, kind, value).unwrap();
        if number % 200 == 199 {
            shard.freeze();
            while shard.compact(limits) {}
            cost.collected += shard.collect(Lsn(lsn.0.saturating_sub(1000)));
        }
        // Measure at many moments: a page costs one block read right after a new image layer, and the most right before the next
        // one.
        if number >= records / 2 && number % 1000 == 999 {
            file_bytes.push(shard.files.values().map(Vec::len).sum());
            let end = end_of_compacted(&shard);
            for page in 0..KEYS {
                let plan = shard.map.plan_read(key(page), end, Lsn::INVALID, &shard.indexes).unwrap();
                compacted_reads.push(plan.reads.len());
            }
        }
    }
    let end = shard.open.lsns().after;
    for page in 0..KEYS {
        let plan = shard.map.plan_read(key(page), end, Lsn::INVALID, &shard.indexes).unwrap();
        assert!(plan.starts_page);
        cost.layers_visited += f64::from(plan.layers_visited) / f64::from(KEYS);
        cost.blocks_read += plan.reads.len() as f64 / f64::from(KEYS);
        cost.values += plan.value_count() as f64 / f64::from(KEYS);
    }
    cost.compacted_blocks_read = compacted_reads.iter().sum::<usize>() as f64 / compacted_reads.len() as f64;
    let compacted = end_of_compacted(&shard);
    for page in 0..KEYS {
        let plan = shard.map.plan_read(key(page), compacted, Lsn::INVALID, &shard.indexes).unwrap();
        assert!(plan.value_count() <= limits.chain_max as usize, "{plan:?}");
    }
    cost.tasks = shard.tasks;
    cost.layers = shard.map.layers().count();
    cost.file_bytes = file_bytes.iter().sum::<usize>() / file_bytes.len();
    cost.written_bytes = shard.written_bytes;
    let images = shard.map.layers().filter(|layer| layer.kind == LayerKind::Image).count();
    let all_done = cost.tasks.iter().all(|count| *count > 0) && cost.collected > 0;
    assert!(images > 1 && all_done, "the history is too short to tell: {cost:?}");
    cost
}

/// The end of the compacted layers. Only layers of level 0 lie behind it.
fn end_of_compacted(shard: &Shard) -> Lsn {
    let is_compacted = |layer: &&LayerDescription| layer.level > 0;
    shard.map.layers().filter(is_compacted).map(|layer| layer.lsns.through).max().unwrap()
}

/// Regression: an image for every 16 records of TPC-B's few hot pages took more room than all records together.
#[test]
fn hot_page_gets_few_images_and_one_at_the_end() {
    let (mut shard, limits) = (Shard::new(), Limits::DEFAULT);
    let lsns = || (1..=1000).map(|number| Lsn(ORIGIN.0 + number));
    for (number, lsn) in lsns().enumerate() {
        let kind = if number == 0 { ValueKind::Image } else { ValueKind::Record };
        shard.open.put(key(7), lsn, kind, vec![number as u8; 40]).unwrap();
        if number % 200 == 199 {
            shard.freeze();
        }
    }
    assert!(shard.compact(&limits));
    let needed = |lsn| shard.map.plan_read(key(7), lsn, Lsn::INVALID, &shard.indexes).unwrap().value_count();
    let chains: Vec<usize> = lsns().map(needed).collect();
    assert_eq!(Some(&((limits.chain_max * HISTORY_CHAIN_FACTOR) as usize)), chains.iter().max());
    assert_eq!((5, Some(&1)), (chains.iter().filter(|values| **values == 1).count(), chains.last()));
}

#[test]
fn read_cost_does_not_grow_with_history() {
    let limits =
        Limits { level0_max: 3, bands_max: 3, chain_max: 8, values_per_page_max: 6, merge_layers_max: 8, ..UNGATHERED };
    let (once, ten_times) = (cost_of(15_000, &limits), cost_of(150_000, &limits));
    println!("1x: {once:?}\n10x: {ten_times:?}");
    let bound = f64::from(limits.level0_max + limits.bands_max + 1);
    assert!(ten_times.layers_visited <= bound, "{ten_times:?}");
    assert!(ten_times.layers_visited <= once.layers_visited * 1.5 + 0.5, "{once:?} {ten_times:?}");
    assert!(ten_times.values <= f64::from(limits.chain_max) + 3.0, "{ten_times:?}");
    assert!(once.compacted_blocks_read <= 2.0 && ten_times.compacted_blocks_read <= 2.0, "{once:?} {ten_times:?}");
    assert!(ten_times.layers <= once.layers * 3 / 2, "{once:?} {ten_times:?}");
    assert!(ten_times.file_bytes <= once.file_bytes * 3 / 2, "{once:?} {ten_times:?}");
}

/// The default limits are those of page servers. Each page is changed a hundred times, and gets several new images.
#[test]
fn default_limits_need_at_most_two_disk_reads() {
    let limits = UNGATHERED;
    let cost = cost_of(30_000, &limits);
    println!("{cost:?}");
    assert!(cost.layers_visited <= f64::from(limits.level0_max + limits.bands_max + 1), "{cost:?}");
    assert!(cost.compacted_blocks_read <= 2.0, "{cost:?}");
}
