//! The layer map: which edits it refuses, and that it never answers "the page does not exist" when it does not know.

use std::collections::BTreeSet;

use layers::{
    Choice, Edit, HashRange, Key, KeyRange, LayerDescription, LayerFacts, LayerId, LayerKind, LayerMap, LayerWriter,
    Limits, LsnRange, MapError, OpenLayer, PieceId, PlanError, PutError, ValueKind, choose, collect,
};
use pgtypes::Lsn;

use crate::support::{IndexMap, MUCH_READ, ORIGIN, Shard, identity, key};

/// The facts of a shard whose layers are all read much.
pub fn read_facts(map: &LayerMap) -> LayerFacts {
    let read_costs = map.layers().map(|layer| (layer.id, MUCH_READ)).collect();
    LayerFacts { read_costs, ..LayerFacts::new(identity(1).id.branch) }
}

pub fn layer(number: u64, kind: LayerKind, hashes: HashRange, after: u64, through: u64) -> LayerDescription {
    let lsns = LsnRange { after: Lsn(after), through: Lsn(through) };
    let id = identity(number).id;
    LayerDescription {
        id,
        kind,
        level: 1,
        keys: hashes.keys(),
        lsns,
        file_bytes: 1,
        values: 1,
        chain_max: 1,
        is_cut: false,
    }
}

fn add(layers: &[LayerDescription]) -> Edit {
    Edit { remove: vec![], add: layers.to_vec() }
}

fn id(number: u64) -> LayerId {
    identity(number).id
}

/// The entry of a layer that begins with the first key.
fn whole(number: u64) -> PieceId {
    PieceId { layer: id(number), begin: Key::MIN }
}

#[test]
fn overlapping_layers_are_refused() {
    use LayerKind::{Delta, Image};
    let (low, high) = (HashRange::even_part(0, 2), HashRange::even_part(1, 2));
    let all = HashRange::ALL;
    let mut map = LayerMap::new(KeyRange::ALL, Lsn(100));
    map.apply(&add(&[layer(1, Image, all, 100, 100), layer(2, Delta, low, 100, 200), layer(3, Delta, high, 100, 150)]))
        .unwrap();
    let table = [
        (layer(4, Delta, all, 150, 250), Err(MapError::Overlap(id(2), id(4)))),
        (layer(4, Delta, low, 120, 130), Err(MapError::Overlap(id(2), id(4)))),
        (layer(4, Delta, low, 50, 101), Err(MapError::Overlap(id(2), id(4)))),
        (layer(4, Delta, low, 50, 300), Err(MapError::Overlap(id(2), id(4)))),
        (layer(4, Delta, low, 100, 200), Err(MapError::Overlap(id(2), id(4)))),
        (layer(4, Image, low, 100, 100), Err(MapError::Overlap(id(1), id(4)))),
        (layer(2, Delta, low, 200, 300), Err(MapError::Duplicate(id(2)))),
        (layer(4, Delta, low, 200, 200), Err(MapError::Empty(id(4)))),
        (layer(4, Delta, high, 150, 200), Ok(())),
        (layer(5, Image, low, 150, 150), Ok(())),
    ];
    for (layer, expected) in table {
        let before: Vec<_> = map.layers().copied().collect();
        assert_eq!(expected, map.apply(&add(&[layer])), "{layer:?}");
        if expected.is_err() {
            assert_eq!(before, map.layers().copied().collect::<Vec<_>>());
        }
    }
    let unknown = Edit { remove: vec![whole(9)], add: vec![] };
    assert_eq!(Err(MapError::Unknown(id(9))), map.apply(&unknown));
}

/// Without its layer, the page would be read as zeros, and rows would be lost.
#[test]
fn missing_layer_is_an_error() {
    let mut shard = Shard::new();
    for lsn in [110, 120, 130] {
        shard.open.put(key(1), Lsn(lsn), ValueKind::Record, vec![lsn as u8]).unwrap();
        shard.freeze();
    }
    let plan =
        |map: &LayerMap, lsn| map.plan_read(key(1), Lsn(lsn), Lsn::INVALID, &shard.indexes).map(|p| p.value_count());
    assert_eq!(Ok(3), plan(&shard.map, 130));
    let mut map = shard.map.clone();
    map.apply(&Edit { remove: vec![whole(3)], add: vec![] }).unwrap();
    assert_eq!(Err(PlanError::MissingLayer(Lsn(120))), plan(&map, 130));
    assert_eq!(Ok(1), plan(&map, 110));
    assert_eq!(Err(PlanError::MissingLayer(Lsn(131))), plan(&shard.map, 131));
    let mut map = shard.map.clone();
    map.apply(&Edit { remove: vec![whole(1)], add: vec![] }).unwrap();
    assert_eq!(Err(PlanError::MissingLayer(ORIGIN)), plan(&map, 130));
}

#[test]
fn plan_names_the_index_that_it_needs() {
    let mut shard = Shard::new();
    shard.open.put(key(1), Lsn(110), ValueKind::Record, vec![1]).unwrap();
    shard.freeze();
    let plan = |indexes: &IndexMap| shard.map.plan_read(key(1), Lsn(110), Lsn::INVALID, indexes).map(drop);
    assert_eq!(Err(PlanError::IndexNeeded(id(2))), plan(&IndexMap::default()));
    assert_eq!(Ok(()), plan(&shard.indexes));
}

/// After a file number was reused, or a table was truncated and grew again, the old rows must not come back.
#[test]
fn read_stops_at_the_floor() {
    let mut shard = Shard::new();
    for lsn in [110, 120, 130, 140] {
        shard.open.put(key(1), Lsn(lsn), ValueKind::Record, vec![lsn as u8]).unwrap();
        if lsn == 130 {
            shard.freeze();
        }
    }
    shard.freeze();
    let plan = |lsn, floor| shard.map.plan_read(key(1), Lsn(lsn), Lsn(floor), &shard.indexes).unwrap();
    let lsns = |lsn, floor| -> Vec<u64> {
        plan(lsn, floor).reads.iter().flat_map(|read| read.values.iter().map(|value| value.lsn.0)).collect()
    };
    assert_eq!(vec![140, 130, 120, 110], lsns(140, 0));
    assert_eq!(vec![140, 130], lsns(140, 120));
    assert_eq!(vec![130], lsns(135, 125));
    assert!(lsns(140, 140).is_empty());
}

/// After a split each new shard refers to the layers that overlap its range; nothing is copied.
#[test]
fn split_shards_read_like_the_whole() {
    let mut shard = Shard::new();
    for number in 0..200 {
        let (key, lsn) = (key(number % 20), Lsn(101 + u64::from(number)));
        shard.open.put(key, lsn, ValueKind::Record, vec![number as u8]).unwrap();
        if number % 50 == 49 {
            shard.freeze();
        }
    }
    let parts = [0, 1, 2].map(|index| {
        let range = HashRange::even_part(index, 3);
        let mut map = LayerMap::new(range.keys(), shard.map.horizon());
        map.apply(&Edit { remove: vec![], add: shard.map.layers().copied().collect() }).unwrap();
        (range, map)
    });
    for key in (0..20).map(key) {
        let whole = shard.map.plan_read(key, Lsn(300), Lsn::INVALID, &shard.indexes);
        for (range, map) in &parts {
            let part = map.plan_read(key, Lsn(300), Lsn::INVALID, &shard.indexes);
            let expected = if range.contains(key) { whole.clone() } else { Err(PlanError::OtherShard) };
            assert_eq!(expected, part);
        }
    }
}

#[test]
fn open_layer_refuses_values_out_of_order_or_range() {
    let keys = KeyRange { begin: Key::MIN, end: Key::first_of_hash(10) };
    let mut open = OpenLayer::new(keys, Lsn(100));
    let mut put = |hash, lsn| open.put(Key::first_of_hash(hash), Lsn(lsn), ValueKind::Record, vec![0; 100]);
    assert_eq!(Err(PutError::OutOfRange), put(10, 110));
    assert_eq!(Err(PutError::OutOfOrder), put(1, 100));
    assert_eq!(Ok(()), put(2, 110));
    assert_eq!(Ok(()), put(1, 110));
    assert_eq!(Err(PutError::OutOfOrder), put(2, 110));
    assert_eq!(Err(PutError::OutOfOrder), put(3, 109));
    assert_eq!(2 * (100 + 64), open.bytes());
    assert_eq!(LsnRange { after: Lsn(100), through: Lsn(110) }, open.lsns());
}

/// An image layer may lie within the positions of a delta layer. A read then ignores the delta layer's older values.
#[test]
fn read_ends_at_an_image_within_a_delta_layer() {
    let mut shard = Shard::new();
    for lsn in [110, 120, 130] {
        shard.open.put(key(1), Lsn(lsn), ValueKind::Record, vec![lsn as u8]).unwrap();
    }
    shard.freeze();
    let mut writer = LayerWriter::image(shard.new_identity(), Key::MIN, Lsn(125));
    writer.push(key(1), Lsn(125), ValueKind::Image, &[110, 120]).unwrap();
    let bytes = writer.take_output();
    let layer = shard.keep(bytes, writer.finish(Key::MAX).unwrap());
    shard.map.apply(&add(&[layer])).unwrap();
    let values = |lsn| -> Vec<_> {
        let plan = shard.map.plan_read(key(1), Lsn(lsn), Lsn::INVALID, &shard.indexes).unwrap();
        plan.reads.iter().flat_map(|read| read.values.iter().map(|value| (value.lsn.0, value.kind))).collect()
    };
    assert_eq!(vec![(130, ValueKind::Record), (125, ValueKind::Image)], values(130));
    assert_eq!(vec![(125, ValueKind::Image)], values(129));
    assert_eq!(vec![(120, ValueKind::Record), (110, ValueKind::Record)], values(124));
}

/// While a part of its keys has no newer image, the layer is needed.
#[test]
fn layer_is_garbage_once_images_hide_all_of_it() {
    use LayerKind::{Delta, Image};
    let (low, high) = (HashRange::even_part(0, 2), HashRange::even_part(1, 2));
    let mut map = LayerMap::new(KeyRange::ALL, Lsn(100));
    let deltas = [layer(2, Delta, HashRange::ALL, 100, 200), layer(3, Delta, HashRange::ALL, 200, 300)];
    map.apply(&add(&[layer(1, Image, HashRange::ALL, 100, 100)])).unwrap();
    map.apply(&add(&deltas)).unwrap();
    map.raise_horizon(Lsn(250));
    assert!(collect(&map).remove.is_empty());
    map.apply(&add(&[layer(4, Image, low, 200, 200)])).unwrap();
    assert!(collect(&map).remove.is_empty());
    map.apply(&add(&[layer(5, Image, high, 251, 251)])).unwrap();
    assert!(collect(&map).remove.is_empty());
    map.apply(&add(&[layer(6, Image, high, 250, 250)])).unwrap();
    assert_eq!(vec![whole(1), whole(2)], collect(&map).remove);
    map.raise_horizon(Lsn(1000));
    assert_eq!(Lsn(300), map.horizon());
    map.raise_horizon(Lsn(260));
    assert_eq!(Lsn(300), map.horizon());
}

/// Regression: the layers of a copied database count as compacted from the start, although unmerged layers lie below them. An
/// image above all of them made the tile's older layers garbage, and the merge of the layer in between could never find the
/// values that it builds on.
#[test]
fn tiles_get_no_image_above_unmerged_layers() {
    let (low, high) = (HashRange::even_part(0, 2), HashRange::even_part(1, 2));
    let mut map = LayerMap::new(KeyRange::ALL, Lsn(100));
    let bands = [low, high].into_iter().zip(0..).flat_map(|(hashes, half)| {
        [
            layer(1 + half, LayerKind::Image, hashes, 100, 100),
            layer(3 + half, LayerKind::Delta, hashes, 100, 200),
            layer(5 + half, LayerKind::Delta, hashes, 300, 400),
        ]
    });
    map.apply(&add(&bands.collect::<Vec<_>>())).unwrap();
    let unmerged = LayerDescription { level: 0, ..layer(7, LayerKind::Delta, HashRange::ALL, 200, 300) };
    map.apply(&add(&[unmerged])).unwrap();
    assert_eq!(Choice::Images { keys: low.keys(), lsn: Lsn(200) }, choose(&map, &Limits::DEFAULT, &read_facts(&map)));

    let merged =
        [low, high].into_iter().zip(8..).map(|(hashes, number)| layer(number, LayerKind::Delta, hashes, 200, 300));
    map.apply(&Edit { remove: vec![whole(7)], add: merged.collect() }).unwrap();
    assert_eq!(Choice::Images { keys: low.keys(), lsn: Lsn(400) }, choose(&map, &Limits::DEFAULT, &read_facts(&map)));
}

/// A single lost object once stopped compaction of the whole shard: all reads became slower, and ingest waited for each layer.
#[test]
fn lost_layer_blocks_only_its_own_tile() {
    use LayerKind::{Delta, Image};
    let chosen = |map: &LayerMap, lost: &[u64]| {
        let lost: BTreeSet<LayerId> = lost.iter().map(|number| id(*number)).collect();
        match choose(map, &Limits::DEFAULT, &LayerFacts { lost, ..read_facts(map) }) {
            Choice::Nothing => None,
            Choice::Merge(task) => Some((task.keys, task.layers.iter().map(|layer| layer.id).collect())),
            Choice::Images { keys, .. } => Some((keys, vec![])),
        }
    };
    let (low, high) = (HashRange::even_part(0, 2), HashRange::even_part(1, 2));
    let mut map = LayerMap::new(KeyRange::ALL, Lsn(100));
    for (hashes, first) in [(low, 1), (high, 5)] {
        let image = layer(first, Image, hashes, 100, 100);
        let bands = [(100, 200), (200, 300), (300, 400)].into_iter().zip(first + 1..);
        let bands = bands.map(|((after, through), number)| layer(number, Delta, hashes, after, through));
        map.apply(&add(&[image].into_iter().chain(bands).collect::<Vec<_>>())).unwrap();
    }
    assert_eq!(Some((low.keys(), vec![])), chosen(&map, &[]));
    assert_eq!(Some((low.keys(), vec![id(2), id(3), id(4)])), chosen(&map, &[1]), "no image without the one before");
    assert_eq!(Some((low.keys(), vec![id(3), id(4)])), chosen(&map, &[2]));
    assert_eq!(Some((high.keys(), vec![])), chosen(&map, &[3]));

    let mut map = LayerMap::new(KeyRange::ALL, Lsn(100));
    map.apply(&add(&[layer(1, Image, HashRange::ALL, 100, 100)])).unwrap();
    for number in 2..=6 {
        let frozen = layer(number, Delta, HashRange::ALL, 100 * (number - 1), 100 * number);
        map.apply(&add(&[LayerDescription { level: 0, ..frozen }])).unwrap();
    }
    assert_eq!(Some((KeyRange::ALL, vec![id(2), id(3)])), chosen(&map, &[4]));
    assert_eq!(None, chosen(&map, &[2]));
}

#[test]
fn read_below_the_horizon_is_refused() {
    let mut shard = Shard::new();
    shard.open.put(key(1), Lsn(110), ValueKind::Record, vec![1]).unwrap();
    shard.freeze();
    shard.collect(Lsn(110));
    let refused = PlanError::BelowHorizon { lsn: Lsn(109), horizon: Lsn(110) };
    assert_eq!(Err(refused), shard.map.plan_read(key(1), Lsn(109), Lsn::INVALID, &shard.indexes).map(drop));
}
