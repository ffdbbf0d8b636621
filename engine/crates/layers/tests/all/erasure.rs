//! Erasure: afterwards no file has a value that only expired positions could read, and tiles without such values are left alone.

use layers::{Choice, Erasure, ErasureStep, Key, LayerFacts, LayerKind, Limits, ValueKind};
use pgtypes::{BranchId, Lsn};

use crate::{
    heirs::{Shards, record},
    model::{KEYS, LIMITS, Model, Step, compact_all},
    support::{Shard, key},
};

/// Erases up to the horizon, and looks at every value of every file, also at those that belong to other shards and branches.
pub fn erase_and_check(shard: &mut Shard, model: &Model) {
    let through = shard.map.horizon();
    let mut has_ended = || {
        compact_all(shard);
        !shard.erase()
    };
    assert!((0..1000).any(|_| has_ended()), "erasure and compaction undo each other");
    for (id, index) in &shard.indexes.0 {
        let layer = shard.map.layer(*id).unwrap();
        for (key, values) in index.keys_from(Key::MIN) {
            for value in values {
                let is_current =
                    || model.0.range((key, value.lsn)..=(key, through)).all(|((_, lsn), _)| *lsn == value.lsn);
                let is_needed = || layer.kind == LayerKind::Image && is_current();
                assert!(value.lsn > through || is_needed(), "{key:?} at {} in {layer:?}", value.lsn);
            }
        }
    }
}

/// A shard of several tiles, all of whose pages are in images at the horizon.
fn erased_shard() -> Shards {
    let mut shards = Shards::new();
    shards.shards[0].layer_bytes_target = 100;
    for number in 0..KEYS {
        shards.take(Step::Put { key: number, kind: ValueKind::Image, value: vec![number as u8; 500], lsn_step: 1 }, 0);
    }
    shards.take(Step::Freeze, 0);
    shards.take(Step::Collect { behind: 0 }, 0);
    erase_and_check(&mut shards.shards[0], &shards.model);
    shards
}

fn images(shard: &Shard) -> Vec<Lsn> {
    shard.map.layers().filter(|layer| layer.kind == LayerKind::Image).map(|layer| layer.lsns.through).collect()
}

/// Regression: compaction counted only written bytes, so a dropped table stayed in the bucket for good.
#[test]
fn dropped_page_goes_although_little_was_written_and_only_its_tile_is_written_again() {
    let mut shards = erased_shard();
    let before = images(&shards.shards[0]);
    shards.take(Step::Put { key: 3, kind: ValueKind::Absent, value: Vec::new(), lsn_step: 1 }, 0);
    shards.take(Step::Freeze, 0);
    shards.take(Step::Collect { behind: 0 }, 0);
    let shard = &mut shards.shards[0];
    let has_page = |shard: &Shard| shard.indexes.0.values().any(|index| index.values_of(key(3)).count() > 0);
    compact_all(shard);
    assert!(has_page(shard));

    erase_and_check(shard, &shards.model);

    assert!(!has_page(shard));
    assert!(before.len() > 2);
    assert_eq!(before.len() - 1, images(shard).iter().filter(|lsn| **lsn == before[0]).count());
    shards.check();
}

/// The band of a tile that is seldom written to spans many passes.
#[test]
fn band_whose_values_are_all_within_the_history_is_no_reason() {
    let mut shards = erased_shard();
    shards.take(Step::Idle(100), 0);
    shards.take(record(3), 0);
    shards.take(Step::Freeze, 0);
    shards.take(Step::Collect { behind: 50 }, 0);

    assert!(!shards.shards[0].erase());
}

/// The history never passes the newest commit.
#[test]
fn idle_shard_keeps_one_copy_of_its_pages() {
    let mut shards = Shards::new();
    shards.shards[0].layer_bytes_target = 1 << 20;
    for number in 0..KEYS {
        let value = (0..2000u32).map(|at| ((at + 2000 * number).wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        shards.take(Step::Put { key: number, kind: ValueKind::Image, value, lsn_step: 1 }, 0);
    }
    shards.take(record(0), 0);
    shards.take(Step::Freeze, 0);
    let shard = &mut shards.shards[0];
    shard.compact(&Limits { level0_max: 0, ..LIMITS });
    shard.carry_out(Choice::Images { keys: shard.map.keys(), lsn: shards.lsn });
    shard.collect(Lsn(shards.lsn.0 - 1));

    erase_and_check(shard, &shards.model);

    assert_eq!(vec![shard.map.horizon()], images(shard));
    shards.check();
}

#[test]
fn lost_layer_blocks_erasure_and_inherited_layers_are_no_reason_for_a_branch() {
    let mut shards = erased_shard();
    shards.take(record(3), 0);
    shards.take(Step::Freeze, 0);
    shards.take(Step::Collect { behind: 0 }, 0);
    let shard = &shards.shards[0];
    let step = |of_inherited, facts: &LayerFacts| {
        Erasure { through: shard.map.horizon(), of_inherited }.next_step(&shard.map, &LIMITS, facts)
    };
    let of_branch = LayerFacts { branch: BranchId([9; 16]), ..shard.facts() };

    assert_eq!(
        ErasureStep::Blocked,
        step(true, &LayerFacts { lost: shard.files.keys().copied().collect(), ..shard.facts() })
    );
    assert_eq!(ErasureStep::Done, step(false, &of_branch));
    assert!(matches!(step(true, &of_branch), ErasureStep::Compact(_)));
}

/// Regression: erasure removed an image that compaction needed for its five bands, and compaction wrote it again, without end.
#[test]
fn image_above_many_small_bands_stays() {
    let mut shards = Shards::new();
    shards.shards[0].layer_bytes_target = 1 << 20;
    for number in 0..400u32 {
        let value = (0..200).map(|at| ((at + 200 * number).wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        shards.take(Step::Put { key: number, kind: ValueKind::Image, value, lsn_step: 1 }, 0);
    }
    let loaded = shards.lsn;
    // Bands for all keys, which cannot be merged above the smaller tiles that erasure writes.
    for _ in 0..=LIMITS.bands_max {
        shards.take(record(0), 0);
        shards.take(Step::Freeze, 0);
        shards.shards[0].compact(&Limits { level0_max: 0, bands_max: 9, ..LIMITS });
    }
    let shard = &mut shards.shards[0];
    shard.layer_bytes_target = 30_000;
    shard.collect(loaded);
    while shard.erase() {}

    erase_and_check(shard, &shards.model);

    assert!(images(shard).contains(&shards.lsn));
}
