//! A branch answers reads like its parent up to the branch point, and like its own log behind it, whatever either compacts.

use layers::{
    BranchPoint, DeriveError, HashRange, LayerId, LayerIdentity, LayerKind, LayerWriter, LsnRange, Manifest,
    ShardGeneration, ShardId, ValueKind, derive_branch,
};
use pgtypes::{BranchId, FrameSummary, Lsn, PgMajor, SystemId};
use proptest::prelude::*;

use crate::{
    erasure::erase_and_check,
    heirs::{Shards, record},
    model::{KEYS, LIMITS, Model, Step, any_step, compact_all},
    soak::{amount, short_or},
    support::{ORIGIN, Shard, identity, key},
};

/// Positions between a branch point and the start of the branch's log.
const BRIDGED: u64 = 5;

/// Branch `number` of `parent` with `count` shards. Its bridge has one value.
fn branch(parent: &Shards, number: u8, at: Lsn, count: u32, keeps_history: bool) -> Result<Shards, DeriveError> {
    let (branch, start) = (BranchId([number; 16]), Lsn(at.0 + BRIDGED));
    let summary = FrameSummary { record_end: start, ..FrameSummary::default() };
    let point = BranchPoint {
        major: PgMajor::V17,
        branch,
        at,
        start: summary,
        system_id: SystemId(number.into()),
        keeps_history,
    };
    let parents: Vec<Manifest> = parent.shards.iter().map(Shard::manifest).collect();
    let mut model = Model(
        parent.model.0.iter().filter(|((_, lsn), _)| *lsn <= at).map(|(at, value)| (*at, value.clone())).collect(),
    );
    model.0.insert((key(0), start), (ValueKind::Image, vec![number]));
    let shard = |index: u32| {
        let range = HashRange::even_part(index, count);
        let id = LayerId { branch, shard: ShardId(index), generation: ShardGeneration(0), number: 1 };
        let identity = LayerIdentity { id, ..identity(1) };
        let mut writer = LayerWriter::delta(identity, 0, range.keys().begin, LsnRange { after: at, through: start });
        if range.contains(key(0)) {
            writer.push(key(0), start, ValueKind::Image, &[number]).unwrap();
        }
        let mut files = Shard::new();
        files.files = parent.shards.iter().flat_map(|shard| shard.files.clone()).collect();
        let bridge = files.keep(Vec::new(), writer.finish(range.keys().end).unwrap());
        Ok(Shard::of(&derive_branch(&parents, &point, range, bridge)?, &[files]))
    };
    Ok(Shards {
        shards: (0..count).map(shard).collect::<Result<_, DeriveError>>()?,
        next_number: count,
        model,
        lsn: start,
    })
}

fn flush(shards: &mut Shards) {
    (0..shards.shards.len()).for_each(|which| shards.take(Step::Freeze, which));
}

/// One shard with so many changes that compaction has made new images.
fn worn_shard() -> Shards {
    let mut shards = Shards::new();
    for _ in 0..12 {
        (0..KEYS).for_each(|number| shards.take(record(number), 0));
        flush(&mut shards);
        compact_all(&mut shards.shards[0]);
    }
    shards
}

#[test]
fn branch_without_history_names_no_hidden_layer() {
    let parent = worn_shard();
    let has_import = |keeps_history| {
        let mut branch = branch(&parent, 3, parent.lsn, 1, keeps_history).unwrap();
        branch.check();
        let map = &branch.shards[0].map;
        assert_eq!(if keeps_history { ORIGIN } else { parent.lsn }, map.horizon());
        map.layers().any(|layer| layer.kind == LayerKind::Image && layer.lsns.through == ORIGIN)
    };
    assert_eq!((true, false), (has_import(true), has_import(false)));
}

#[test]
fn idle_branch_does_not_copy_its_parents_newest_layers_at_once() {
    // 20 kB that do not compress.
    let value = (0..5000u32).flat_map(|at| wal::crc32c(0, &at.to_le_bytes()).to_le_bytes()).collect();
    let large = Step::Put { key: 1, kind: ValueKind::Image, value, lsn_step: 1 };
    let mut parent = Shards::new();
    for _ in 0..LIMITS.level0_max {
        parent.take(large.clone(), 0);
        flush(&mut parent);
    }
    let [mut idle, mut busy] = [3, 4].map(|number| branch(&parent, number, parent.lsn, 1, false).unwrap());
    let merges = |branch: &mut Shards, step: Step| {
        branch.take(step, 0);
        flush(branch);
        branch.shards[0].compact(&LIMITS)
    };
    assert!(merges(&mut busy, large));
    assert!(!merges(&mut idle, Step::Idle(10)));
    assert!((0..4 * LIMITS.level0_max).any(|_| merges(&mut idle, Step::Idle(10))), "the layers of a read stay bounded");
}

/// Regression: the layers of all shards counted together. Each branch of a terabyte in four shards wrote a band for every tile.
#[test]
fn idle_branch_of_many_shards_does_not_copy_their_newest_layers() {
    let mut parent = Shards::new();
    assert!(parent.reshard(8));
    for _ in 0..LIMITS.level0_max {
        (0..KEYS).for_each(|number| parent.take(record(number), 0));
        flush(&mut parent);
    }

    let mut idle = branch(&parent, 3, parent.lsn, 1, false).unwrap();

    let level0 = idle.shards[0].map.layers().filter(|layer| layer.level == 0);
    assert!(level0.count() > 4 * LIMITS.level0_max as usize);
    assert!(!idle.shards[0].compact(&LIMITS));
}

#[test]
fn branch_point_lies_in_the_history_of_every_parent() {
    let mut parent = worn_shard();
    assert!(parent.reshard(2));
    let end = parent.lsn;
    parent.take(record(0), 0);
    parent.take(Step::Freeze, 0);
    let behind = DeriveError::Behind { shard: parent.shards[1].id, end, at: parent.lsn };
    assert_eq!(Some(behind), branch(&parent, 3, parent.lsn, 1, false).err());
    parent.take(Step::Collect { behind: 0 }, 0);
    assert_eq!(
        Some(DeriveError::BeforeHistory { at: end, horizon: parent.lsn }),
        branch(&parent, 3, end, 1, false).err()
    );
}

/// Steps of any branch and shard, then a further branch: of which, how far back, with how many shards, and whether with history.
type Round = (Vec<(Step, usize, usize)>, usize, u64, u32, bool);

fn any_round() -> impl Strategy<Value = Round> {
    let behind = prop_oneof![Just(0), 0..2 * BRIDGED, 0..80u64];
    (prop::collection::vec((any_step(), 0..6usize, 0..6usize), 0..200), 0..6usize, behind, 1..4u32, any::<bool>())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: short_or(6, amount(24, 96)), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn reads_agree_with_a_map_in_every_branch(rounds in prop::collection::vec(any_round(), 1..5)) {
        let mut branches = vec![Shards::new()];
        for ((steps, of, behind, count, keeps_history), number) in rounds.into_iter().zip(3..) {
            let listed = branches.len();
            steps.into_iter().for_each(|(step, branch, shard)| branches[branch % listed].take(step, shard));
            let parent = &mut branches[of % listed];
            flush(parent);
            let oldest = parent.shards.iter().map(|shard| shard.map.horizon()).max().unwrap();
            let at = Lsn(parent.lsn.0.saturating_sub(behind)).max(oldest);
            let new = branch(parent, number, at, count, keeps_history).unwrap();
            branches.push(new);
        }
        for branch in &mut branches {
            branch.check();
            // Layers without values, for which compaction extends those beneath them.
            for _ in 0..4 {
                branch.take(Step::Idle(10), 0);
                flush(branch);
                branch.shards.iter_mut().for_each(compact_all);
            }
            branch.check();
            for shard in &mut branch.shards {
                shard.collect(Lsn(branch.lsn.0 - 20));
                erase_and_check(shard, &branch.model);
            }
            branch.check();
        }
    }
}
