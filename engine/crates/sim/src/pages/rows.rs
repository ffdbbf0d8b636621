//! Makes the descriptions of new layers: those of an import, a branch, a flush and a compaction. Sizes and cuts are random.
//!
//! The hash space has [`CELLS`] equal parts, and every bound of a shard or layer is a bound of a cell. So a set of keys is a
//! set of bits.

use std::rc::Rc;

use layers::{
    Choice, Edit, HashRange, Key, KeyRange, LayerDescription, LayerId, LayerKind, LsnRange, Manifest, ShardGeneration,
    ShardId,
};
use pgtypes::{FrameSummary, Lsn, PgMajor, PgTimeline};
use shardstore::{Branch, BranchList, Span};

use super::{
    store::{Log, Records},
    world::{IMPORT_END, World},
};
use crate::world::{PG_SEGMENT_BYTES, SYSTEM, log_id};

pub const CELLS: u32 = 8;
const CELL_HASHES: u64 = HashRange::ALL.end / CELLS as u64;

/// The cells of a range of keys: bit 0 is the cell of hash 0.
pub fn cells(keys: KeyRange) -> u32 {
    let below = |bound: Key| (1 << u64::from(bound.hash()).div_ceil(CELL_HASHES)) - 1;
    below(keys.end) & !below(keys.begin)
}

/// Cuts `range` at random bounds of cells into `count` parts, or fewer.
pub fn divide(world: &World, range: HashRange, count: u64) -> Vec<HashRange> {
    let bound = |_| world.range(range.begin / CELL_HASHES, range.end / CELL_HASHES) * CELL_HASHES;
    let mut bounds: Vec<u64> = (1..count).map(bound).chain([range.begin, range.end]).collect();
    bounds.sort_unstable();
    bounds.dedup();
    bounds.windows(2).map(|pair| HashRange { begin: pair[0], end: pair[1] }).collect()
}

/// Fills the store with one or two shards. Each has an image and a few layers above it, so that compaction starts at once.
pub fn import(world: &World) {
    let ranges = divide(world, HashRange::ALL, world.range(1, 3));
    let spans: Vec<Span> =
        ranges.into_iter().zip(0..).map(|(range, shard)| Span { shard: ShardId(shard), range }).collect();
    let mut store = world.store.borrow_mut();
    let first = first_branch(spans);
    let mut log = Log::new(&first);
    for Span { shard, range } in first.shards.iter().copied() {
        let generation = ShardGeneration(0);
        let id = |number| LayerId { branch: log_id().branch, shard, generation, number };
        let deltas = world.range(0, 3);
        let at = |number| Lsn(IMPORT_END.0 - 10 * (deltas - number));
        let mut layers = vec![image(id(1), range.keys(), at(0))];
        for number in 0..deltas {
            let lsns = LsnRange { after: at(number), through: at(number + 1) };
            layers.push(delta(world, id(number + 2), 0, range.keys(), lsns));
        }
        store.layers.extend(layers.iter().map(|layer| (layer.id, *layer)));
        let manifest = Manifest {
            major: PgMajor::V17,
            log: log_id(),
            shard,
            generation,
            sequence: 1,
            range,
            stripe_blocks: 16,
            system_id: SYSTEM,
            segment_bytes: PG_SEGMENT_BYTES as u32,
            checksums: true,
            horizon: at(0),
            through: FrameSummary { record_end: IMPORT_END, ..FrameSummary::default() },
            next_layer: deltas + 2,
            map_version: 0,
            knows_branches: false,
            has_length_lists: false,
            layers,
        };
        let manifests = [((generation, 1), Rc::new(manifest))].into();
        log.records[shard.0 as usize] = Records { claims: [generation].into(), manifests, ..Records::default() };
        world.safekeepers(first.id).register(shard, generation);
    }
    store.logs.insert(first.id, log);
    store.lists.push(Rc::new(BranchList::imported(first)));
}

fn first_branch(shards: Vec<Span>) -> Branch {
    Branch {
        major: PgMajor::V17,
        id: log_id().branch,
        parent: None,
        name: String::new(),
        lsn: IMPORT_END,
        commit_ms: 0,
        created_ms: 0,
        expires_ms: 0,
        is_made: true,
        has_subscriptions: false,
        keeps_history: false,
        system_id: SYSTEM,
        start_lsn: IMPORT_END,
        timeline: PgTimeline(1),
        next_full_xid: 3,
        shards,
    }
}

/// The first own layer of a branch's shard. Every attempt to make the branch gives the same name the same description.
pub fn bridge(id: LayerId, keys: KeyRange, lsns: LsnRange) -> LayerDescription {
    LayerDescription {
        kind: LayerKind::Delta,
        level: 0,
        lsns,
        file_bytes: 1,
        values: 1,
        ..image(id, keys, lsns.through)
    }
}

pub fn delta(world: &World, id: LayerId, level: u8, keys: KeyRange, lsns: LsnRange) -> LayerDescription {
    let values = world.range(1, 80);
    LayerDescription {
        kind: LayerKind::Delta,
        level,
        lsns,
        file_bytes: values,
        values,
        ..image(id, keys, lsns.through)
    }
}

fn image(id: LayerId, keys: KeyRange, lsn: Lsn) -> LayerDescription {
    let (kind, lsns) = (LayerKind::Image, LsnRange { after: lsn, through: lsn });
    LayerDescription { id, kind, level: 1, keys, lsns, file_bytes: 100, values: 100, chain_max: 1, is_cut: false }
}

/// The new layers of a compaction, numbered from `first` on, and its edit. They are cut and extended as by `layers::SplitWriter`.
pub fn compact(world: &World, choice: &Choice, first: LayerId) -> (Vec<LayerDescription>, Edit) {
    let (mut made, mut longer) = (Vec::new(), Vec::new());
    let id = |made: &Vec<LayerDescription>| LayerId { number: first.number + made.len() as u64, ..first };
    let removed = match choice {
        Choice::Nothing => &[][..],
        Choice::Images { keys, lsn } => {
            for keys in row(world, *keys, |_| false) {
                made.push(image(id(&made), keys, *lsn));
            }
            &[]
        }
        Choice::Merge(task) => {
            for keys in row(world, task.keys, |key| task.cuts.contains(key)) {
                let fits =
                    |old: &&LayerDescription| !old.is_cut && old.keys == keys && old.lsns.through == task.lsns.after;
                match task.beneath.get(&keys.begin).filter(fits).filter(|_| world.chance(30)) {
                    Some(old) => {
                        longer.push(LayerDescription { lsns: LsnRange { after: old.lsns.after, ..task.lsns }, ..*old });
                    }
                    None => made.push(delta(world, id(&made), 1, keys, task.lsns)),
                }
            }
            &task.layers
        }
    };
    let edit = Edit::replace(removed, made.clone(), &longer);
    (made, edit)
}

/// Cuts `keys` where `is_cut` holds, and at random, as where a layer has reached its size.
fn row(world: &World, keys: KeyRange, is_cut: impl Fn(&Key) -> bool) -> Vec<KeyRange> {
    let bounds = (1..CELLS).map(|cell| Key::first_of_hash(cell * CELL_HASHES as u32));
    let cuts = bounds.filter(|key| keys.begin < *key && *key < keys.end && (is_cut(key) || world.chance(4)));
    let mut begin = keys.begin;
    cuts.chain([keys.end]).map(|end| KeyRange { begin: std::mem::replace(&mut begin, end), end }).collect()
}
