//! Owners of several branches: which layers stay, which go, and what a removal has to read.

use std::collections::BTreeSet;

use layers::{DeriveError, LayerId, LayerKind, Manifest, ShardGeneration, derive_branch};
use pgtypes::{BranchId, Lsn};
use shardstore::{
    AttachError, Branch, BranchStep, Branching, BranchingError, Change, End, Parents, Read, Request, ShardMachine,
};

use crate::{
    branch_list::{add, child, first, id, made, make_main, remove},
    map::even,
    store::{FIRST, IMPORTED, START, Store, layer, whole},
};

impl Store {
    fn take(&mut self, step: &BranchStep) {
        self.list = self.list.after(step).unwrap().unwrap();
    }

    fn share(&mut self, parent: &mut ShardMachine) {
        parent.handle_share();
        if parent.has_waiting_heirs() {
            parent.handle_change(Change::Announced);
        }
        self.run(parent);
    }

    fn parents_of(&mut self, branch: &Branch) -> Result<Vec<Manifest>, BranchingError> {
        let mut search = Branching::new(self.list.get(branch.parent.unwrap()).unwrap(), branch);
        loop {
            if let Parents::Ready(parents) = search.handle_answer(self.read(search.request()))? {
                return Ok(parents);
            }
        }
    }

    /// Makes branch `number` with `shards` shards, of a parent that has shared its layers.
    fn make(&mut self, number: usize, parent: BranchId, shards: u32) {
        let branch = Branch { shards: even(0, shards), ..child(number, self.list.get(parent).unwrap()) };
        self.take(&add(branch.clone()));
        let parents = self.parents_of(&branch).unwrap();
        for span in &branch.shards {
            let id = LayerId { branch: branch.id, shard: span.shard, generation: ShardGeneration(0), number: 1 };
            let bridge = layer(id, LayerKind::Delta, span.range, branch.lsn, branch.start_lsn);
            self.layers.insert(id);
            self.answer(Request::PutManifest(Box::new(
                derive_branch(&parents, &branch.point(), span.range, bridge).unwrap(),
            )));
        }
        self.take(&made(number));
    }
}

/// A store with branch 1, and the owner of its parent, which knows of it.
fn branched(shards: u32) -> (Store, ShardMachine) {
    let mut store = Store::new();
    let mut parent = store.start(whole());
    store.share(&mut parent);
    store.make(1, FIRST, shards);
    parent.handle_list(store.list.clone());
    (store, parent)
}

/// Without the parent's manifest of version 3, an older engine could take the parent over and remove the branch's layers.
#[test]
fn branch_waits_until_its_parent_has_shared_the_position() {
    let mut store = Store::new();
    let mut parent = store.start(whole());
    let (branch, not_shared) = (child(1, &first()), Err(BranchingError::NotShared(whole().shard)));
    assert_eq!(not_shared, store.parents_of(&branch));
    store.share(&mut parent);
    assert_eq!(Ok(vec![parent.manifest().clone()]), store.parents_of(&branch));
    assert_eq!(not_shared, store.parents_of(&Branch { lsn: Lsn(101), ..branch.clone() }));
    let too_early = BranchingError::Derive(DeriveError::BeforeHistory { at: Lsn(99), horizon: START });
    assert_eq!(Err(too_early), store.parents_of(&Branch { lsn: Lsn(99), ..branch.clone() }));
    store.claim(whole());
    assert_eq!(not_shared, store.parents_of(&branch), "the manifest may be the late write of a replaced owner");
}

#[test]
fn last_branch_that_names_a_layer_removes_it() {
    let (mut store, mut parent) = branched(2);
    let [mut low, mut high] = [0, 1].map(|at| store.start_in(id(1), even(0, 2)[at]));
    for owner in [&mut parent, &mut low] {
        store.rewrite(owner);
        assert!(store.layers.contains(&IMPORTED));
    }
    store.rewrite(&mut high);
    assert!(!store.layers.contains(&IMPORTED));
}

/// The branch may have read its parent's manifest, and not have written its own yet.
#[test]
fn branch_that_is_not_made_keeps_all_layers_and_has_no_owner() {
    let mut store = Store::new();
    let mut parent = store.start(whole());
    store.take(&add(child(1, &first())));
    store.rewrite(&mut parent);
    assert!(store.layers.contains(&IMPORTED) && parent.is_removal_put_off());
    assert_eq!(Err(AttachError::NotMade), store.attach_in(id(1), whole()));
    store.take(&remove(id(1)));
    store.sweep(&mut parent);
    assert!(!store.layers.contains(&IMPORTED) && !parent.is_removal_put_off());
}

#[test]
fn branch_that_is_made_during_a_removal_keeps_its_layers() {
    let (mut store, mut parent) = branched(1);
    let mut between = store.start_in(id(1), whole());
    let dropped = store.replace(&mut parent);
    parent.handle_unused(dropped);
    // The parent has read the list, and is about to survey branch 1.
    let held_up = loop {
        let command = parent.poll_command().unwrap();
        if command.request == Request::Read(Read::NewestMap(id(1))) {
            break command;
        }
        parent.handle_answer(command.lane, store.answer(command.request));
    };
    store.make(2, id(1), 1);
    store.rewrite(&mut between);
    parent.handle_answer(held_up.lane, store.answer(held_up.request));
    store.run(&mut parent);
    assert!(store.layers.contains(&IMPORTED) && parent.is_removal_idle());
}

#[test]
fn removal_of_a_layer_that_is_younger_than_all_branches_reads_no_manifest() {
    let (mut store, mut parent) = branched(1);
    let young = store.rewrite(&mut parent);
    let dropped = store.replace(&mut parent);
    store.reads.clear();
    parent.handle_unused(dropped);
    store.run(&mut parent);
    assert!(!store.layers.contains(&young) && store.layers.contains(&IMPORTED));
    assert_eq!(vec![Read::NewestMap(FIRST), Read::NewestList], store.reads, "the held layer waits for a sweep");
}

/// The branch's page server has claimed its shard, and does not get as far as its first manifest.
#[test]
fn broken_branch_keeps_only_layers_that_are_older_than_it() {
    let (mut store, mut parent) = branched(1);
    store.claim_in(id(1), whole());
    let young = store.rewrite(&mut parent);
    store.rewrite(&mut parent);
    assert!(!store.layers.contains(&young) && store.layers.contains(&IMPORTED) && parent.is_removal_put_off());
}

#[test]
fn removed_branch_leaves_only_the_layers_that_its_children_name() {
    let (mut store, mut parent) = branched(1);
    let mut restored = store.start_in(id(1), whole());
    store.rewrite(&mut parent);
    store.take(&make_main(id(1), FIRST));
    store.take(&remove(FIRST));
    store.sweep(&mut restored);
    assert_eq!(restored.manifest().layers.iter().map(|layer| layer.id).collect::<BTreeSet<_>>(), store.layers);
    assert!(store.layers.contains(&IMPORTED) && !store.manifests.contains_key(&(FIRST, whole().shard)));
    store.sweep(&mut parent);
    assert_eq!(Some(End::Removed), parent.end());
    assert_eq!(Err(AttachError::NotListed), store.attach(whole()));
    assert_eq!(BTreeSet::from([store.rewrite(&mut restored)]), store.layers);
}

/// The first branch stands for one that a restore has replaced: it is kept, and has no page server.
#[test]
fn sweep_frees_what_a_removed_branch_held_of_another() {
    let (mut store, mut parent) = branched(1);
    store.make(2, FIRST, 1);
    let mut sweeper = store.start_in(id(2), whole());
    let named = [store.rewrite(&mut parent), store.rewrite(&mut sweeper)];
    store.take(&remove(id(1)));
    store.sweep(&mut sweeper);
    assert_eq!(BTreeSet::from(named), store.layers);
}
