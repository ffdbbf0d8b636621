//! Layers are written again only for a reason: their number, reads, the end of the history, or the memory of indexes.

use layers::{
    Choice, Edit, HashRange, KeyRange, LayerDescription, LayerFacts, LayerId, LayerKind, LayerMap, Limits, choose,
};
use pgtypes::{BranchId, Lsn};

use crate::{map::layer, support::identity};

const MB: u64 = 1 << 20;

/// An image of 100 MB with 10,000 pages at position 100, and above it delta layers of `level` with these MB, 100 positions each. A
/// value has 100 bytes.
fn map_of(level: u8, sizes_mb: &[u64]) -> LayerMap {
    let image = LayerDescription {
        file_bytes: 100 * MB,
        values: 10_000,
        ..layer(1, LayerKind::Image, HashRange::ALL, 100, 100)
    };
    let deltas = sizes_mb.iter().zip(1..).map(|(size_mb, number)| LayerDescription {
        level,
        file_bytes: size_mb * MB,
        values: size_mb * MB / 100,
        ..layer(number + 1, LayerKind::Delta, HashRange::ALL, number * 100, number * 100 + 100)
    });
    let mut map = LayerMap::new(KeyRange::ALL, Lsn(100));
    map.apply(&Edit { remove: vec![], add: deltas.chain([image]).collect() }).unwrap();
    map
}

/// The oldest delta layer.
fn oldest() -> LayerId {
    identity(2).id
}

/// Facts with reads that have spent so many MB on the oldest delta layer.
fn reads_of(cost_mb: u64) -> LayerFacts {
    LayerFacts { read_costs: [(oldest(), cost_mb * MB)].into(), ..LayerFacts::new(oldest().branch) }
}

fn of_a_child() -> LayerFacts {
    LayerFacts::new(BranchId([9; 16]))
}

fn chosen(map: &LayerMap, limits: &Limits, facts: &LayerFacts) -> String {
    match choose(map, limits, facts) {
        Choice::Nothing => "nothing".to_owned(),
        Choice::Images { .. } => "images".to_owned(),
        Choice::Merge(task) => format!("{} layers into level {}", task.layers.len(), task.level),
    }
}

#[test]
fn bands_wait_for_a_fifth_one_or_for_reads() {
    let table: [(&[u64], u64, &str); 7] = [
        (&[90, 90, 90, 90], 0, "nothing"),
        (&[90, 90, 90, 90, 1], 0, "images"),
        (&[50, 1, 1, 1, 1], 0, "4 layers into level 1"),
        (&[5, 5], 9, "nothing"),
        (&[5, 5], 10, "2 layers into level 1"),
        (&[10, 10], 119, "nothing"),
        (&[10, 10], 120, "images"),
    ];
    for (bands, cost_mb, expected) in table {
        assert_eq!(expected, chosen(&map_of(1, bands), &Limits::DEFAULT, &reads_of(cost_mb)), "{bands:?}, {cost_mb}");
    }
}

#[test]
fn a_branch_copies_inherited_layers_only_after_four_times_the_reads() {
    for (cost_mb, expected) in [(479, "nothing"), (480, "images")] {
        let facts = LayerFacts { branch: of_a_child().branch, ..reads_of(cost_mb) };
        assert_eq!(expected, chosen(&map_of(1, &[10, 10]), &Limits::DEFAULT, &facts));
    }
}

/// Each image stays for the length of the history, so reads alone must not bring one after each small change.
#[test]
fn reads_bring_no_image_above_few_changes() {
    assert_eq!("nothing", chosen(&map_of(1, &[1]), &Limits::DEFAULT, &reads_of(1_000_000)));
}

/// A new branch has no history, and must not copy its parent for that.
#[test]
fn expired_bands_of_the_own_branch_bring_an_image() {
    let mut map = map_of(1, &[60, 60]);
    map.raise_horizon(Lsn(200));
    assert_eq!("nothing", chosen(&map, &Limits::DEFAULT, &reads_of(0)));
    map.raise_horizon(Lsn(201));
    assert_eq!("images", chosen(&map, &Limits::DEFAULT, &reads_of(0)));
    assert_eq!("nothing", chosen(&map, &Limits::DEFAULT, &of_a_child()));
}

#[test]
fn many_records_bring_an_image_when_indexes_lack_memory() {
    let small = Limits { index_bytes_max: MB, ..Limits::DEFAULT };
    assert_eq!("images", chosen(&map_of(1, &[20]), &small, &reads_of(0)));
    assert_eq!("nothing", chosen(&map_of(1, &[10]), &small, &reads_of(0)));
    assert_eq!("nothing", chosen(&map_of(1, &[20]), &small, &of_a_child()));
    let loaded = LayerFacts { self_contained: [oldest()].into(), ..reads_of(0) };
    assert_eq!("nothing", chosen(&map_of(1, &[20]), &small, &loaded));
}

/// Regression: minutes after a load, a few commits made each shard write up to four large layers again, and then its tiles.
#[test]
fn small_layers_do_not_make_large_ones_be_merged() {
    let table: [(&[u64], u64, &str); 6] = [
        (&[40, 40, 40, 40, 1, 1, 1, 1], 0, "nothing"),
        (&[40, 40, 40, 40, 1, 1, 1, 1, 1], 0, "5 layers into level 0"),
        (&[40, 40, 40, 40, 39, 1], 0, "6 layers into level 1"),
        (&[40, 40, 40, 40, 1], 159, "nothing"),
        (&[40, 40, 40, 40, 1], 160, "5 layers into level 1"),
        (&[4, 0, 0, 0, 0, 0], 0, "6 layers into level 1"),
    ];
    for (layers, cost_mb, expected) in table {
        assert_eq!(expected, chosen(&map_of(0, layers), &Limits::DEFAULT, &reads_of(cost_mb)), "{layers:?}, {cost_mb}");
    }
    let mut expired = map_of(0, &[40, 40, 40, 40, 1]);
    expired.raise_horizon(Lsn(200));
    assert_eq!("5 layers into level 1", chosen(&expired, &Limits::DEFAULT, &reads_of(0)));
    assert_eq!("nothing", chosen(&expired, &Limits::DEFAULT, &of_a_child()));
}
