//! Tests that the seed alone determines a run.

use std::collections::BTreeSet;

use sim::{Counts, Rules, pages, run, stream};

#[test]
fn seed_run_twice_gives_the_same_trace() {
    for seed in 1..=40 {
        let first = run(seed, Rules::All, false);
        assert_eq!(first, run(seed, Rules::All, false), "seed {seed}");
        assert!(first.counts.events > 100, "seed {seed}: {:?}", first.counts);
    }
}

#[test]
fn different_seeds_give_different_traces() {
    let mut hashes: Vec<u64> = (1..=40).map(|seed| run(seed, Rules::All, false).trace_hash).collect();
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(40, hashes.len());
}

/// The simulation is only useful if all kinds of faults really occur.
#[test]
fn seeds_are_clean_and_cover_all_faults() {
    let mut totals = Counts::default();
    for seed in 1..=400 {
        let outcome = run(seed, Rules::All, false);
        assert_eq!(None, outcome.broken, "seed {seed}");
        totals.add(&outcome.counts);
    }
    assert!(totals.elections > 800, "{totals:?}");
    assert!(totals.acknowledged > 20_000, "{totals:?}");
    assert!(totals.reads > 10_000, "{totals:?}");
    assert!(totals.followed_bytes > 10_000_000, "{totals:?}");
    assert!(totals.fetched_bytes > 100_000, "{totals:?}");
    assert!(totals.fenced > 50, "{totals:?}");
    assert!(totals.cut_histories > 10, "{totals:?}");
    assert!(totals.memberships > 5, "{totals:?}");
    assert!(totals.failed_disks > 20, "{totals:?}");
    assert!(totals.full_disks > 20, "{totals:?}");
    assert!(totals.damaged > 3, "{totals:?}");
}

#[test]
fn seed_of_the_page_side_gives_one_trace_of_its_own() {
    let outcomes = || (1..=40).map(|seed| pages::run(seed, Rules::All, false)).collect::<Vec<_>>();
    let first = outcomes();
    assert_eq!(first, outcomes());
    assert_eq!(40, first.iter().map(|outcome| outcome.trace_hash).collect::<BTreeSet<_>>().len());
}

/// The rules of removal are only tested where shards share layers, and where writes come late.
#[test]
fn seeds_of_the_page_side_are_clean_and_reach_all_cases() {
    let mut totals = pages::Cases::default();
    for seed in 1..=2000 {
        let outcome = pages::run(seed, Rules::All, false);
        assert_eq!(None, outcome.broken, "seed {seed}");
        totals.add(&outcome.counts);
    }
    assert_eq!(Vec::<pages::Case>::new(), totals.rarer_than(5), "{totals:?}");
}

/// The rules of numbering are only tested where pruned numbers are created again, and where commands race.
#[test]
fn seeds_of_the_stream_are_clean_repeatable_and_reach_all_cases() {
    let (mut totals, mut hashes) = (stream::Cases::default(), BTreeSet::new());
    for seed in 1..=2000 {
        let outcome = stream::run(seed, Rules::All, false);
        assert_eq!(None, outcome.broken, "seed {seed}");
        assert!(seed > 40 || (hashes.insert(outcome.trace_hash) && outcome == stream::run(seed, Rules::All, false)));
        totals.add(&outcome.counts);
    }
    assert_eq!(Vec::<stream::Case>::new(), totals.rarer_than(5), "{totals:?}");
}
