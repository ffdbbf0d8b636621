//! The steps of the shard map.

use layers::{HashRange, ShardId};
use shardstore::{ShardMap, Span, Standing, Step, StepError};

/// `count` equal shards with the numbers from `first` on.
pub fn even(first: u32, count: u32) -> Vec<Span> {
    (0..count).map(|at| Span { shard: ShardId(first + at), range: HashRange::even_part(at, count) }).collect()
}

#[test]
fn switch_replaces_only_the_parents() {
    let begun = ShardMap::imported(even(0, 2)).after(&Step::Begin(even(0, 4)[2..].to_vec())).unwrap();
    assert_eq!(vec![ShardId(1)], begun.parents().map(|parent| parent.shard).collect::<Vec<_>>());
    let standings = |map: &ShardMap| [0, 1, 2, 3].map(|shard| map.standing(ShardId(shard)));
    let [serving, joining, leaving] = [Standing::Serving, Standing::Joining, Standing::Leaving].map(Some);
    assert_eq!([serving, serving, joining, joining], standings(&begun));
    assert_eq!([serving, serving, leaving, leaving], standings(&begun.after(&Step::GiveUp).unwrap()));
    let switched = begun.after(&Step::Switch).unwrap();
    assert_eq!([serving, leaving, serving, serving], standings(&switched));
    let finished = switched.after(&Step::Finish).unwrap();
    assert_eq!((3, true), (finished.version, finished.is_steady()));
    assert_eq!([false, true, false, false], [0, 1, 2, 4].map(|shard| finished.is_retired(ShardId(shard))));
}

#[test]
fn metadata_moves_only_with_a_switch() {
    let begun = ShardMap::imported(even(0, 1)).after(&Step::Begin(even(1, 3))).unwrap();
    assert_eq!(None, begun.metadata_handover());
    assert_eq!(None, begun.after(&Step::GiveUp).unwrap().metadata_handover());
    assert_eq!(Some((ShardId(0), ShardId(1))), begun.after(&Step::Switch).unwrap().metadata_handover());
}

#[test]
fn steps_that_do_not_fit_are_refused() {
    let steady = ShardMap::imported(even(0, 3));
    let begun = steady.after(&Step::Begin(even(3, 5))).unwrap();
    let given_up = begun.after(&Step::GiveUp).unwrap();
    let again = given_up.after(&Step::Finish).unwrap();
    let same_number = even(3, 2).into_iter().map(|span| Span { shard: ShardId(3), ..span }).collect();
    let used = |shard, next| StepError::NumberUsed { shard: ShardId(shard), next };
    for (map, step, expected) in [
        (&steady, Step::Switch, StepError::NoHeirs),
        (&steady, Step::Finish, StepError::NoneLeaving),
        (&steady, Step::Begin(vec![]), StepError::NoHeirs),
        (&steady, Step::Begin(even(3, 2)[..1].to_vec()), StepError::Uncovered),
        (&steady, Step::Begin([even(3, 1), even(4, 1)].concat()), StepError::Uncovered),
        (&steady, Step::Begin(same_number), used(3, 4)),
        (&steady, Step::Begin(even(3, 4097)), StepError::TooMany),
        (&steady, Step::Begin(even(u32::MAX, 1)), StepError::TooMany),
        (&begun, Step::Begin(even(8, 1)), StepError::UnderWay),
        (&begun, Step::Finish, StepError::NoneLeaving),
        (&given_up, Step::Switch, StepError::NoHeirs),
        (&again, Step::Begin(even(7, 1)), used(7, 8)),
    ] {
        assert_eq!(Err(expected), map.after(&step), "{expected}");
    }
}
