//! Owners on an object store that answers at once.

use std::collections::BTreeSet;

use std::time::Duration;

use layers::{
    Choice, Edit, LayerDescription, LayerFacts, LayerId, LayerKind, Leases, Limits, ShardGeneration, ShardId,
};
use pgtypes::{FrameSummary, Instant, Lsn};
use shardstore::{Answer, AttachError, Attaching, Change, End, Read, Request, ShardMachine, Step, Tending, Wait, Work};

use crate::{
    map::even,
    store::{FIRST, IMPORTED, Store, layer, whole},
};

fn flush(machine: &mut ShardMachine, through: Lsn) -> LayerDescription {
    let manifest = machine.manifest().clone();
    let new = layer(machine.take_layer_ids(1), LayerKind::Delta, manifest.range, manifest.through.record_end, through);
    machine.handle_layer_written(new);
    let through = FrameSummary { record_end: through, ..manifest.through };
    machine.handle_change(Change::Flushed { layers: vec![new], through });
    new
}

/// With a first lease period of 10 s, and 2,400 s for erasure.
fn new_tending(history_bytes: u64, machine: &ShardMachine) -> Tending {
    Tending::new(Leases::new(Instant(0), Duration::from_secs(10)), history_bytes, Duration::from_secs(2400), machine)
}

#[test]
fn wal_is_released_after_upload_manifest_and_claims() {
    let mut store = Store::new();
    let mut owner = store.claim(whole());
    assert_eq!(None, owner.durable(), "the manifest of an earlier owner is no proof");
    store.run(&mut owner);
    flush(&mut owner, Lsn(200));
    let mut steps = Vec::new();
    while let Some(command) = owner.poll_command() {
        assert_eq!(None, owner.poll_command(), "each step waits for the one before");
        owner.handle_answer(command.lane, Answer::Failed);
        if let Some(again) = owner.poll_command() {
            assert_eq!(command, again);
            owner.handle_answer(again.lane, store.answer(again.request));
        }
        steps.push((command.request, owner.durable().unwrap().end().0));
    }
    use Request::{DeleteOldManifests, PutLayer, PutManifest};
    let is_in_order = matches!(
        steps[..],
        [
            (PutLayer(_), 100),
            (PutManifest(_), 100),
            (Request::Read(Read::NewestClaim(..)), 200),
            (DeleteOldManifests, 200)
        ]
    );
    assert!(is_in_order, "{steps:?}");
}

#[test]
fn replaced_owner_releases_and_removes_nothing() {
    let mut store = Store::new();
    let mut old = store.start(whole());
    store.claim(whole());
    store.rewrite(&mut old);
    assert_eq!(Some(End::Superseded { generation: ShardGeneration(1), newest: ShardGeneration(2) }), old.end());
    assert!(store.layers.contains(&IMPORTED));
}

#[test]
fn layer_that_the_manifest_names_is_never_removed() {
    let mut store = Store::new();
    let mut owner = store.start(whole());
    owner.handle_unused([IMPORTED]);
    store.sweep(&mut owner);
    assert!(store.layers.contains(&IMPORTED));
}

#[test]
fn sweep_takes_only_unnamed_layers_of_earlier_processes() {
    let mut store = Store::new();
    store.claim(whole());
    let Ok(Attaching::Ready(start)) = store.attach(whole()) else { panic!("no manifest") };
    let mut owner = ShardMachine::new(*start, ShardGeneration(2), 50);
    let id = |(generation, number)| LayerId { generation: ShardGeneration(generation), number, ..IMPORTED };
    store.layers.extend([(1, 70), (2, 49), (2, 50), (3, 1)].map(id));
    store.sweep(&mut owner);
    assert_eq!(BTreeSet::from([(0, 1), (2, 50), (3, 1)].map(id)), store.layers);
    assert_eq!(2, owner.orphans_removed());
}

#[test]
fn last_shard_that_names_a_layer_removes_it() {
    let mut store = Store::new();
    let mut parent = store.start(whole());
    store.begin_split(&mut parent);
    let [mut low, mut high] = [0, 1].map(|at| store.start(even(1, 2)[at]));
    for owner in [&mut low, &mut parent] {
        store.rewrite(owner);
        assert!(store.layers.contains(&IMPORTED));
    }
    store.rewrite(&mut high);
    assert!(!store.layers.contains(&IMPORTED));
}

/// An heir may have read its parent's manifest, and not have written its own yet.
#[test]
fn heir_without_a_manifest_keeps_all_layers_until_it_is_retired() {
    let mut store = Store::new();
    let mut parent = store.start(whole());
    store.begin_split(&mut parent);
    store.rewrite(&mut parent);
    assert!(store.layers.contains(&IMPORTED) && parent.is_removal_put_off());
    store.step(&Step::GiveUp);
    store.step(&Step::Finish);
    store.sweep(&mut parent);
    assert!(!store.layers.contains(&IMPORTED) && !parent.is_removal_put_off());
}

/// The old owner of an heir writes a manifest without the layer, after the new owner has started from the one before.
#[test]
fn late_manifest_of_a_replaced_owner_frees_no_layer() {
    let mut store = Store::new();
    let mut parent = store.start(whole());
    store.begin_split(&mut parent);
    let [mut low, mut high] = [0, 1].map(|at| store.start(even(1, 2)[at]));
    store.rewrite(&mut parent);
    store.claim(even(1, 2)[0]);
    store.rewrite(&mut low);
    store.rewrite(&mut high);
    assert!(store.layers.contains(&IMPORTED));
}

#[test]
fn shard_with_the_metadata_cleans_up_after_retired_shards() {
    let mut store = Store::new();
    let mut parent = store.start(whole());
    store.begin_split(&mut parent);
    let [mut low, mut high] = [0, 1].map(|at| store.start(even(1, 2)[at]));
    let only_the_parents = store.rewrite(&mut parent);
    store.step(&Step::Switch);
    store.sweep(&mut low);
    assert!(store.layers.contains(&only_the_parents), "a leaving shard still has readers");
    store.step(&Step::Finish);
    store.sweep(&mut high);
    store.sweep(&mut low);
    assert_eq!(BTreeSet::from([IMPORTED]), store.layers);
    store.sweep(&mut parent);
    assert_eq!(Some(End::Retired), parent.end());
    assert_eq!(Err(AttachError::Retired), store.attach(whole()));
}

/// Without the parent's manifest of version 2, an older engine could take the parent over and remove the heir's layers.
#[test]
fn heir_waits_until_its_parent_knows_of_it() {
    let mut store = Store::new();
    store.start(whole());
    let heir = even(1, 2)[0];
    assert_eq!(Err(AttachError::NoManifest), store.attach(heir));
    store.step(&Step::Begin(even(1, 2)));
    assert_eq!(Ok(Attaching::Wait(Wait::Parent(ShardId(0)))), store.attach(heir));
    store.start(whole());
    assert_eq!(1, store.start(heir).manifest().map_version);
}

#[test]
fn history_stays_during_a_change_and_for_a_lease_period_after_it() {
    const SECOND: u64 = 1_000_000_000;
    let mut store = Store::new();
    let mut parent = store.start(whole());
    flush(&mut parent, Lsn(1000));
    store.run(&mut parent);
    let mut tending = new_tending(100, &parent);
    let mut collects = |machine: &ShardMachine, second: u64| {
        let work = tending.next_work(machine, &Limits::DEFAULT, &LayerFacts::default(), Instant(second * SECOND));
        matches!(work, Work::Collect { horizon: Lsn(900), .. })
    };
    assert!(collects(&parent, 10));
    store.begin_split(&mut parent);
    assert!(!collects(&parent, 20) && !collects(&parent, 50));
    store.step(&Step::GiveUp);
    store.step(&Step::Finish);
    parent.handle_map(store.maps[&FIRST].clone());
    assert!(!collects(&parent, 70) && !collects(&parent, 79) && collects(&parent, 80));
}

/// Flushes up to `through`, and does all work that is due at `second`. Returns the horizon, and how far the shard has erased.
fn tend(store: &mut Store, owner: &mut ShardMachine, tending: &mut Tending, through: u64, second: u64) -> [u64; 2] {
    if owner.manifest().through.record_end < Lsn(through) {
        flush(owner, Lsn(through));
    }
    loop {
        store.run(owner);
        let (range, id) = (owner.manifest().range, owner.take_layer_ids(1));
        let now = Instant(second * 1_000_000_000);
        let (edit, horizon) = match tending.next_work(owner, &Limits::DEFAULT, &LayerFacts::default(), now) {
            Work::Nothing => return [owner.manifest().horizon.0, tending.erased().0],
            Work::Collect { edit, horizon } => (edit, horizon),
            Work::Compact { choice, map } => {
                let (made, removed) = match choice {
                    Choice::Merge(task) => {
                        (layer(id, LayerKind::Delta, range, task.lsns.after, task.lsns.through), task.layers)
                    }
                    Choice::Images { lsn, .. } => (layer(id, LayerKind::Image, range, lsn, lsn), Vec::new()),
                    Choice::Nothing => unreachable!(),
                };
                // As large as not to call for an ordinary compaction.
                let file_bytes = if made.kind == LayerKind::Image { 1 << 40 } else { 1 };
                let made = LayerDescription { level: 1, file_bytes, ..made };
                owner.handle_layer_written(made);
                (Edit::replace(&removed, vec![made], &[]), map.horizon())
            }
        };
        owner.handle_change(Change::Compacted { edit, horizon });
    }
}

/// An idle shard's horizon moves by a few bytes at a time, and each pass writes whole tiles.
#[test]
fn horizon_follows_old_age_in_24_steps_of_the_deadline_and_erasure_in_two() {
    let mut store = Store::new();
    let mut owner = store.start(whole());
    let mut tending = new_tending(1 << 30, &owner);
    let mut at = |second, given_up_before| {
        tending.keep_from(Lsn::MAX, Lsn(given_up_before));
        tend(&mut store, &mut owner, &mut tending, 1000, second)
    };
    assert_eq!([100, 0], at(9, 500), "readers may not have renewed their leases yet");
    assert_eq!([500, 500], at(10, 500));
    assert_eq!([500, 500], at(109, 600));
    assert_eq!([600, 500], at(110, 600));
    assert_eq!([600, 500], at(1209, 600));
    assert_eq!([600, 600], at(1210, 600));
}
