//! Removes layers that no shard needs. One rule holds for every layer, whichever shard of whichever branch wrote it:
//!
//! 1. a [`Durable`] manifest of this owner does not name it;
//! 2. *then* no settled manifest of another live shard of a listed branch names it (`census.rs`).
//!
//! A manifest gets a layer of another owner only from the manifest before it, or from a parent's when the shard is derived. An heir
//! is in the shard map, and a branch in the branch list, before it reads its parents. So it either shows in step 2, or reads
//! manifests without the layer.
//!
//! Each shard tries when it drops a layer, and the last one succeeds. A *sweep* (`sweep.rs`) finds what crashes have left.

use alloc::{boxed::Box, collections::BTreeSet, vec::Vec};

use layers::{LayerId, Manifest};
use pgtypes::BranchId;

use crate::{
    branches::BranchList,
    census::{Census, Counted, PrivateFrom},
    command::{Answer, Read, Request},
    durability::Durable,
    planted::Bug,
    sweep::{Found, Sweep},
};

/// The most layers that wait for their removal, as while object storage denies it. Further ones stay until a sweep finds them.
const WAITING_MAX: usize = 100_000;

/// The most layers of one attempt: what object storage removes with one request.
const BATCH_MAX: usize = 1000;

/// The work whose request is under way.
#[derive(Debug)]
enum Step {
    Sweep(Sweep),
    /// The other shards are asked about a batch of layers that a durable manifest does not name.
    Census(Vec<LayerId>, Box<Census>),
    DeleteLayers(Vec<LayerId>),
    DeleteBranch,
}

/// The layers that wait for their removal, and the work on them. It has one request at a time.
#[derive(Debug)]
pub(crate) struct Removal {
    /// The first layer of this process. Lower ones of its shard are those of earlier owners, or of earlier starts.
    first_layer: LayerId,
    private_from: PrivateFrom,
    /// Layers that the manifest of this owner does not name, and never will.
    waiting: BTreeSet<LayerId>,
    /// Those of them that a sweep has found.
    orphans: BTreeSet<LayerId>,
    /// Those of them that another shard named at the last attempt. Only a sweep tries them again.
    held: BTreeSet<LayerId>,
    /// Those of them that are yet to be tried in this round.
    untried: Vec<LayerId>,
    /// Removed branches whose other objects go after the round.
    removed: Vec<BranchId>,
    is_round_due: bool,
    is_sweep_due: bool,
    is_put_off: bool,
    step: Option<Step>,
    orphans_removed: u64,
}

impl Removal {
    pub(crate) fn new(first_layer: LayerId) -> Removal {
        Removal {
            first_layer,
            private_from: PrivateFrom::new(),
            waiting: BTreeSet::new(),
            orphans: BTreeSet::new(),
            held: BTreeSet::new(),
            untried: Vec::new(),
            removed: Vec::new(),
            is_round_due: false,
            is_sweep_due: false,
            is_put_off: false,
            step: None,
            orphans_removed: 0,
        }
    }

    /// Adds layers, and tries all that wait and are not held.
    pub(crate) fn add(&mut self, layers: impl IntoIterator<Item = LayerId>) {
        self.waiting.extend(layers.into_iter().take(WAITING_MAX.saturating_sub(self.waiting.len())));
        self.is_round_due = self.waiting.len() > self.held.len();
    }

    /// Takes a newer branch list. `next_layer` is the first name that this process has not given to a layer yet.
    pub(crate) fn note_made(&mut self, list: &BranchList, next_layer: LayerId) {
        let made = list.branches.iter().filter(|branch| branch.is_made).map(|branch| branch.id);
        self.private_from = made.map(|id| (id, self.private_from.get(&id).copied().unwrap_or(next_layer))).collect();
    }

    pub(crate) fn sweep(&mut self) {
        self.is_sweep_due = true;
    }

    pub(crate) fn is_idle(&self) -> bool {
        let has_work = !self.untried.is_empty() || !self.removed.is_empty() || self.is_round_due || self.is_sweep_due;
        self.step.is_none() && !has_work
    }

    pub(crate) fn is_put_off(&self) -> bool {
        self.is_put_off
    }

    pub(crate) fn orphans_removed(&self) -> u64 {
        self.orphans_removed
    }

    /// Whether the request under way reads the shard map of this shard's branch.
    pub(crate) fn is_reading_own_map(&self) -> bool {
        self.request() == Some(Request::Read(Read::NewestMap(self.first_layer.branch)))
    }

    /// The first request of the work that is due, unless a request is under way. Nothing starts without the proof of rule 1.
    pub(crate) fn start(&mut self, _: Durable) -> Option<Request> {
        if self.step.is_some() {
            return None;
        }
        if self.untried.is_empty() && self.removed.is_empty() && core::mem::take(&mut self.is_sweep_due) {
            self.is_put_off = false;
            self.held.clear();
            return self.go_on(Step::Sweep(Sweep::new(self.first_layer.branch)));
        }
        if self.untried.is_empty() && core::mem::take(&mut self.is_round_due) {
            self.untried.extend(self.waiting.difference(&self.held));
        }
        let batch = self.untried.split_off(self.untried.len().saturating_sub(BATCH_MAX));
        if !batch.is_empty() {
            let census = Box::new(Census::new(self.first_layer.branch, &batch));
            return self.go_on(Step::Census(batch, census));
        }
        let branch = self.removed.pop()?;
        self.step = Some(Step::DeleteBranch);
        Some(Request::DeleteBranch(branch))
    }

    /// Takes an answer, and returns the next request of the same work. `own` is the newest durable manifest of this owner.
    pub(crate) fn handle_answer(&mut self, answer: Answer, own: &Manifest) -> Option<Request> {
        match (self.step.take(), answer) {
            (Some(Step::Sweep(mut sweep)), answer) => {
                let Some(Found { layers, removed }) = sweep.handle_answer(answer, own) else { return self.put_off() };
                self.add_orphans(layers, own);
                self.removed.extend(removed);
                sweep.request().and_then(|_| self.go_on(Step::Sweep(sweep)))
            }
            (Some(Step::Census(batch, mut census)), answer) => {
                match census.handle_answer(answer, own, &self.private_from) {
                    None => self.go_on(Step::Census(batch, census)),
                    Some(counted) => self.delete_unnamed(batch, &counted, own),
                }
            }
            (Some(_), Answer::Failed) => self.put_off(),
            (Some(Step::DeleteLayers(layers)), Answer::Done) => {
                for layer in layers {
                    self.waiting.remove(&layer);
                    self.orphans_removed += u64::from(self.orphans.remove(&layer));
                }
                None
            }
            (Some(Step::DeleteBranch), Answer::Done) => None,
            (_, answer) => answer.unasked(),
        }
    }

    fn go_on(&mut self, step: Step) -> Option<Request> {
        self.step = Some(step);
        self.request()
    }

    /// The request of a sweep, a census or a removal of layers.
    fn request(&self) -> Option<Request> {
        match self.step.as_ref()? {
            Step::Sweep(sweep) => sweep.request(),
            Step::Census(_, census) => Some(Request::Read(census.request())),
            Step::DeleteLayers(layers) => Some(Request::DeleteLayers(layers.clone())),
            Step::DeleteBranch => None,
        }
    }

    /// Ends the round. Its layers go on waiting.
    fn put_off(&mut self) -> Option<Request> {
        self.untried.clear();
        self.is_put_off = true;
        None
    }

    fn is_of_this_shard(&self, layer: LayerId) -> bool {
        (layer.branch, layer.shard) == (self.first_layer.branch, self.first_layer.shard)
    }

    /// Adds the found layers that the manifest does not name. Layers of this process and of later owners may be on their way into
    /// a manifest, and are left alone.
    fn add_orphans(&mut self, mut found: Vec<LayerId>, own: &Manifest) {
        let named = names(own);
        // Planted bug: layers of this process count as orphans, too.
        let end = if Bug::SweepOwnLayers.is_planted() {
            LayerId { number: u64::MAX, ..self.first_layer }
        } else {
            self.first_layer
        };
        found.retain(|layer| (!self.is_of_this_shard(*layer) || *layer < end) && !named.contains(layer));
        found.retain(|layer| !self.waiting.contains(layer));
        self.add(found.iter().copied());
        self.orphans.extend(found.into_iter().filter(|layer| self.waiting.contains(layer)));
    }

    fn delete_unnamed(&mut self, mut batch: Vec<LayerId>, counted: &Counted, own: &Manifest) -> Option<Request> {
        self.is_put_off |= !counted.doubtful.is_empty();
        batch.retain(|layer| !counted.doubtful.contains(layer));
        let named_here = names(own);
        let (unneeded, needed): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|layer| counted.unnamed.contains(layer) && !named_here.contains(layer));
        // The shard that names an inherited layer removes it later. A layer of this shard goes on waiting, because the heirs or
        // branches that name it may be given up.
        for layer in needed {
            if self.is_of_this_shard(layer) {
                self.held.insert(layer);
            } else {
                self.waiting.remove(&layer);
                self.orphans.remove(&layer);
            }
        }
        if unneeded.is_empty() { None } else { self.go_on(Step::DeleteLayers(unneeded)) }
    }
}

fn names(manifest: &Manifest) -> BTreeSet<LayerId> {
    manifest.layers.iter().map(|layer| layer.id).collect()
}
