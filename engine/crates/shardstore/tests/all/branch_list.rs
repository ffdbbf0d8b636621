//! The steps of the branch list.

use pgtypes::{BranchId, Lsn, PgMajor, PgTimeline, SystemId};
use shardstore::{BRANCHES_MAX, Branch, BranchList, BranchStep, BranchStepError};

use crate::{
    map::even,
    store::{FIRST, START},
};

/// The branch that the import made.
pub fn first() -> Branch {
    Branch {
        major: PgMajor::V17,
        id: FIRST,
        parent: None,
        name: String::new(),
        lsn: START,
        commit_ms: 0,
        created_ms: 0,
        expires_ms: 0,
        is_made: true,
        has_subscriptions: true,
        keeps_history: false,
        system_id: SystemId(7),
        start_lsn: START,
        timeline: PgTimeline(1),
        next_full_xid: 3,
        shards: even(0, 1),
    }
}

pub fn id(number: usize) -> BranchId {
    BranchId((number as u128).to_be_bytes())
}

/// A branch without a name at the beginning of its parent's log.
pub fn child(number: usize, parent: &Branch) -> Branch {
    let (lsn, start_lsn) = (parent.start_lsn, Lsn(parent.start_lsn.0 + 100));
    Branch { id: id(number), parent: Some(parent.id), lsn, start_lsn, expires_ms: 5, ..first() }
}

pub fn add(branch: Branch) -> BranchStep {
    BranchStep::Add(Box::new(branch))
}

pub fn made(number: usize) -> BranchStep {
    BranchStep::Made { branch: id(number), has_subscriptions: false }
}

pub fn remove(branch: BranchId) -> BranchStep {
    BranchStep::Remove { branch, stored: Vec::new() }
}

pub fn make_main(branch: BranchId, from: BranchId) -> BranchStep {
    BranchStep::Main { branch, from, previous_expires_ms: 9 }
}

fn after(steps: impl IntoIterator<Item = BranchStep>) -> BranchList {
    steps.into_iter().fold(BranchList::imported(first()), |list, step| list.after(&step).unwrap().unwrap())
}

#[test]
fn repeated_step_changes_nothing() {
    let mut list = BranchList::imported(first());
    for step in [add(child(1, &first())), made(1), make_main(id(1), FIRST), remove(FIRST), remove(id(2))] {
        list = list.after(&step).unwrap().unwrap();
        assert_eq!(Ok(None), list.after(&step), "{step:?}");
    }
    assert_eq!((5, id(1), vec![FIRST, id(2)]), (list.version, list.main, list.removed));
}

#[test]
fn listed_branch_wins_over_a_repeated_request() {
    let list = after([add(child(1, &first()))]);
    assert_eq!(Ok(None), list.after(&add(Branch { lsn: Lsn(150), shards: even(0, 2), ..child(1, &first()) })));
    assert_eq!(Err(BranchStepError::NotMade(id(1))), list.made(id(1)));
}

#[test]
fn main_branch_never_expires_and_the_one_before_it_does() {
    let list = after([add(child(1, &first())), made(1), make_main(id(1), FIRST)]);
    assert_eq!(vec![9, 0], list.branches.iter().map(|branch| branch.expires_ms).collect::<Vec<_>>());
}

#[test]
fn steps_that_do_not_fit_are_refused() {
    let named = |number, name: &str| Branch { name: name.to_owned(), ..child(number, &first()) };
    let list = after([add(named(1, "a")), made(1), add(child(2, &first())), remove(id(3))]);
    for (step, expected) in [
        (add(named(4, "a")), BranchStepError::NameTaken(id(1))),
        (add(child(3, &first())), BranchStepError::Removed(id(3))),
        (add(child(4, &child(2, &first()))), BranchStepError::NotMade(id(2))),
        (add(child(4, &child(3, &first()))), BranchStepError::Removed(id(3))),
        (made(3), BranchStepError::Removed(id(3))),
        (make_main(id(2), FIRST), BranchStepError::NotMade(id(2))),
        (make_main(id(3), FIRST), BranchStepError::Removed(id(3))),
        (make_main(id(1), id(2)), BranchStepError::OtherMain(FIRST)),
        (remove(FIRST), BranchStepError::IsMain(FIRST)),
    ] {
        assert_eq!(Err(expected), list.after(&step), "{step:?}");
    }
    for bad in [
        named(4, &"n".repeat(254)),
        named(4, "two\nlines"),
        Branch { shards: Vec::new(), ..named(4, "b") },
        Branch { shards: even(0, 2)[1..].to_vec(), ..named(4, "b") },
        Branch { start_lsn: START, ..named(4, "b") },
    ] {
        assert!(matches!(list.after(&add(bad.clone())), Err(BranchStepError::Bad(_))), "{bad:?}");
    }
}

#[test]
fn number_of_branches_is_bounded() {
    let mut list = BranchList::imported(first());
    list.branches.extend((2..BRANCHES_MAX).map(|number| child(number, &first())));
    let full = list.after(&add(child(1, &first()))).unwrap().unwrap();
    assert_eq!(Err(BranchStepError::TooMany), full.after(&add(child(BRANCHES_MAX, &first()))));
}

/// Such a child would keep all layers of the lakebase for ever.
#[test]
fn children_that_are_not_made_go_with_their_parent() {
    let parent = child(1, &first());
    let list =
        after([add(parent.clone()), made(1), add(child(2, &parent)), made(2), add(child(3, &parent)), remove(id(1))]);
    assert_eq!(vec![FIRST, id(2)], list.branches.iter().map(|branch| branch.id).collect::<Vec<_>>());
    assert_eq!(vec![id(3), id(1)], list.removed);
}

#[test]
fn removed_branch_is_remembered_while_it_has_objects_or_is_recent() {
    let list = after((1..=300).map(|number| BranchStep::Remove { branch: id(number), stored: vec![id(2)] }));
    assert_eq!([2].into_iter().chain(44..=300).map(id).collect::<Vec<_>>(), list.removed);
}
