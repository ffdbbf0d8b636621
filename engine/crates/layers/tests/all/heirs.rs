//! Shards that are derived from others answer reads like the shards that they replace, through any splits and merges.

use std::collections::BTreeSet;

use layers::{
    DeriveError, HashRange, LayerDescription, LayerKind, Limits, LsnRange, Manifest, ShardId, ValueKind, derive,
};
use pgtypes::Lsn;
use proptest::prelude::*;

use crate::{
    erasure::erase_and_check,
    model::{GATHERING, KEYS, LIMITS, Model, Step, any_step, compact_all},
    soak::{amount, short_or},
    support::{ORIGIN, Shard, key},
};

/// Shards that each take the same log at their own pace.
pub struct Shards {
    pub shards: Vec<Shard>,
    pub next_number: u32,
    pub model: Model,
    pub lsn: Lsn,
}

impl Shards {
    pub fn new() -> Shards {
        Shards { shards: vec![Shard::new()], next_number: 4, model: Model::default(), lsn: ORIGIN }
    }

    /// Appends to the log, or lets shard `which` work on its layers.
    pub fn take(&mut self, step: Step, which: usize) {
        let count = self.shards.len();
        let shard = &mut self.shards[which % count];
        match step {
            Step::Put { key: number, kind, value, .. } => {
                self.lsn = Lsn(self.lsn.0 + 1);
                self.model.0.insert((key(number), self.lsn), (kind, value));
            }
            Step::Idle(bytes) => self.lsn = Lsn(self.lsn.0 + bytes),
            Step::Freeze => {
                catch_up(shard, &self.model, self.lsn);
                shard.freeze();
            }
            Step::Compact => drop(shard.compact(&LIMITS)),
            Step::Gather => drop(shard.compact(&GATHERING)),
            Step::Erase => drop(shard.erase()),
            Step::Read(cost) => shard.read_cost = cost,
            Step::Collect { behind } => drop(shard.collect(Lsn(self.lsn.0.saturating_sub(behind)))),
        }
    }

    /// Replaces the shards by `count` others; `false` if the parents have no position in common.
    pub fn reshard(&mut self, count: u32) -> bool {
        let parents: Vec<Manifest> = self.shards.iter().map(Shard::manifest).collect();
        let derived =
            (0..count).map(|at| derive(&parents, ShardId(self.next_number + at), HashRange::even_part(at, count)));
        match derived.collect::<Result<Vec<_>, _>>() {
            Ok(manifests) => self.shards = manifests.iter().map(|heir| Shard::of(heir, &self.shards)).collect(),
            Err(DeriveError::NotYet { .. }) => return false,
            Err(error) => panic!("{error}"),
        }
        self.next_number += count;
        true
    }

    pub fn check(&mut self) {
        for shard in &mut self.shards {
            catch_up(shard, &self.model, self.lsn);
            self.model.check(shard);
        }
    }
}

/// Ingests the shard's part of the log up to `end`.
fn catch_up(shard: &mut Shard, model: &Model, end: Lsn) {
    let after = shard.open.lsns().through;
    let mut new: Vec<_> = model.0.iter().filter(|((key, lsn), _)| *lsn > after && shard.range.contains(*key)).collect();
    new.sort_by_key(|((_, lsn), _)| *lsn);
    for ((key, lsn), (kind, value)) in new {
        shard.open.put(*key, *lsn, *kind, value.clone()).unwrap();
    }
    shard.open.advance(end);
}

pub fn record(number: u32) -> Step {
    Step::Put { key: number, kind: ValueKind::Record, value: vec![number as u8], lsn_step: 1 }
}

/// Two shards whose layers end at different positions. The second has merged layers that reach behind the end of the first.
fn uneven_shards() -> Shards {
    let mut shards = Shards::new();
    assert!(shards.reshard(2));
    for round in 0..3 {
        (0..KEYS).for_each(|number| shards.take(record(number), 0));
        shards.take(Step::Freeze, 1);
        if round == 0 {
            shards.take(Step::Freeze, 0);
        }
    }
    compact_all(&mut shards.shards[1]);
    shards
}

/// The file of a cut layer has values behind the cut. An extended layer would show them, although in a branch they never happen.
#[test]
fn cut_layer_is_never_extended() {
    let mut shards = uneven_shards();
    assert!(shards.reshard(1));
    let heir = &mut shards.shards[0];
    let end = heir.open.lsns().after;
    assert!(heir.map.layers().any(|layer| layer.is_cut && layer.level == 1 && layer.lsns.through == end));
    // The heir's log goes on without any change of these keys.
    shards.model.0.retain(|(_, lsn), _| *lsn <= end);
    for step in 1..=3 {
        heir.open.advance(Lsn(end.0 + 100 * step));
        heir.freeze();
    }
    while heir.compact(&Limits { level0_max: 0, bands_max: 8, ..LIMITS }) {}
    shards.model.check(heir);
}

/// A merge that took all values of a cut layer's file would meet those behind the cut twice.
#[test]
fn merge_reads_a_cut_layer_only_up_to_its_cut() {
    let mut shards = uneven_shards();
    assert!(shards.reshard(1));
    for _ in 0..8 {
        (0..KEYS).for_each(|number| shards.take(record(number), 0));
        shards.take(Step::Freeze, 0);
        compact_all(&mut shards.shards[0]);
    }
    shards.check();
}

#[test]
fn cut_description_fits_only_its_own_file() {
    let file = *uneven_shards().shards[1].map.layers().find(|layer| layer.kind == LayerKind::Delta).unwrap();
    let lsns = LsnRange { through: Lsn(file.lsns.through.0 - 1), ..file.lsns };
    let piece = LayerDescription { keys: HashRange::even_part(3, 4).keys(), lsns, is_cut: true, ..file };
    assert!(piece.is_of(&file));
    for other in [
        LayerDescription { is_cut: false, ..piece },
        LayerDescription { keys: HashRange::ALL.keys(), ..piece },
        LayerDescription { lsns: LsnRange { after: Lsn(lsns.after.0 + 1), ..lsns }, ..piece },
        LayerDescription { values: piece.values + 1, ..piece },
    ] {
        assert!(!other.is_of(&file), "{other:?}");
    }
}

/// The middle one of three heirs has replaced its piece of a layer, and its neighbours have not.
#[test]
fn merge_takes_several_pieces_of_one_layer() {
    let mut shards = Shards::new();
    for _ in 0..3 {
        (0..KEYS).for_each(|number| shards.take(record(number), 0));
        shards.take(Step::Freeze, 0);
    }
    let frozen = shards.shards[0].map.layers().last().unwrap().id;
    assert!(shards.reshard(3));
    compact_all(&mut shards.shards[1]);
    assert!(shards.reshard(1));
    assert_eq!(2, shards.shards[0].map.pieces_of(frozen).count());
    shards.check();
    while shards.shards[0].compact(&Limits { level0_max: 0, ..LIMITS }) {}
    assert!(!shards.shards[0].files.contains_key(&frozen));
    shards.check();
}

/// A gathered row has several layers of level 0. They count as one, and one merge cuts them into bands, also in an heir.
#[test]
fn gathered_row_is_one_layer_for_reads_merges_and_heirs() {
    let level0 = |shard: &Shard| shard.map.layers().filter(|layer| layer.level == 0).count();
    let mut shards = Shards::new();
    shards.shards[0].layer_bytes_target = 200;
    for _ in 0..12 {
        (0..KEYS).for_each(|number| shards.take(record(number), 0));
        shards.take(Step::Freeze, 0);
        let shard = &mut shards.shards[0];
        assert!((0..10).any(|_| !shard.compact(&GATHERING)), "gathering comes to an end");
        for key in (0..KEYS).map(crate::support::key) {
            let layers = shard.map.layers().filter(|layer| layer.level == 0 && layer.keys.contains(key));
            assert!(layers.count() <= GATHERING.level0_max as usize + 1);
        }
    }
    let shard = &shards.shards[0];
    assert!(shard.map.layers().all(|layer| layer.level == 0 || layer.kind == LayerKind::Image), "no band is written");
    assert!(level0(shard) > GATHERING.level0_max as usize + 1, "a row has several layers");
    shards.check();

    assert!(shards.reshard(2));
    shards.check();
    for heir in &mut shards.shards {
        assert!(heir.compact(&Limits { level0_max: 0, ..LIMITS }));
        assert_eq!(0, level0(heir));
    }
    shards.check();
}

#[test]
fn parents_have_to_fit() {
    let mut shards = uneven_shards();
    let derived = |parents: &[Manifest]| derive(parents, ShardId(9), HashRange::ALL).map(drop);
    let [low, high] = [0, 1].map(|at| shards.shards[at].manifest());
    assert_eq!(Err(DeriveError::Uncovered), derived(std::slice::from_ref(&low)));
    assert_eq!(Err(DeriveError::Uncovered), derived(&[low.clone(), low.clone(), high.clone()]));
    assert_eq!(Err(DeriveError::Unrelated), derived(&[low.clone(), Manifest { stripe_blocks: 8, ..high }]));
    shards.take(Step::Collect { behind: 0 }, 1);
    let later = DeriveError::NotYet { end: low.through.record_end, horizon: shards.lsn };
    assert_eq!(Err(later), derived(&[low, shards.shards[1].manifest()]));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or(6, amount(24, 96)), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn reads_agree_with_a_map_through_splits_and_merges(
        rounds in prop::collection::vec((prop::collection::vec((any_step(), 0..8usize), 0..150), 1..6u32), 1..6),
    ) {
        let mut shards = Shards::new();
        for (steps, count) in rounds {
            steps.into_iter().for_each(|(step, which)| shards.take(step, which));
            if !shards.reshard(count) {
                (0..shards.shards.len()).for_each(|which| shards.take(Step::Freeze, which));
                prop_assert!(shards.reshard(count), "parents with the same end have a position in common");
            }
        }
        shards.check();
        for shard in &mut shards.shards {
            shard.freeze();
            erase_and_check(shard, &shards.model);
            shards.model.check(shard);
            compact_all(shard);
            shard.collect(shards.lsn);
            let named: BTreeSet<_> = shard.map.layers().map(|layer| layer.id).collect();
            prop_assert_eq!(named, shard.files.keys().copied().collect::<BTreeSet<_>>());
        }
        shards.check();
    }
}
