//! Searches object storage for layers that may have lost their last name without any owner knowing: those of earlier owners of
//! this shard, of retired shards, and of removed branches. `removal.rs` decides which of them go.
//!
//! Retired shards and removed branches have no owner. The serving shard with hash 0 cleans up after them, since every branch has one.

use alloc::vec::Vec;

use layers::{LayerId, Manifest, ShardId};
use pgtypes::BranchId;

use crate::{
    command::{Answer, Read, Request},
    map::ShardMap,
    planted::Bug,
};

/// The part of a sweep that one request does.
#[derive(Debug)]
enum Task {
    OwnMap,
    OwnShards(ShardMap),
    /// Removes the other objects of a retired shard.
    Records(ShardId),
    List,
    /// Finds out which of these removed branches still have objects.
    Stored(Vec<BranchId>),
    RemovedShards(BranchId),
    /// Reads which layers a shard of a removed branch had inherited. Their writers may have no running owner.
    RemovedManifest(BranchId, ShardId),
    Layers(BranchId, ShardId),
}

/// What an answer has shown.
#[derive(Default, Debug)]
pub(crate) struct Found {
    /// Layers that may be unneeded.
    pub layers: Vec<LayerId>,
    /// Removed branches that still have objects.
    pub removed: Vec<BranchId>,
}

/// A sweep under way.
#[derive(Debug)]
pub(crate) struct Sweep {
    branch: BranchId,
    /// What is left to do, the last task first.
    tasks: Vec<Task>,
}

impl Sweep {
    /// A sweep by a shard of `branch`.
    pub(crate) fn new(branch: BranchId) -> Sweep {
        Sweep { branch, tasks: Vec::from([Task::OwnMap]) }
    }

    /// `None` when the sweep is done.
    pub(crate) fn request(&self) -> Option<Request> {
        Some(Request::Read(match *self.tasks.last()? {
            Task::OwnMap => Read::NewestMap(self.branch),
            Task::OwnShards(_) => Read::ListShards(self.branch),
            Task::Records(shard) => return Some(Request::DeleteRecords(shard)),
            Task::List => Read::NewestList,
            Task::Stored(_) => Read::ListBranches,
            Task::RemovedShards(branch) => Read::ListShards(branch),
            Task::RemovedManifest(branch, shard) => Read::NewestManifest(branch, shard),
            Task::Layers(branch, shard) => Read::ListLayers(branch, shard),
        }))
    }

    /// Takes the answer to [`Sweep::request`]; `None` if the sweep has failed.
    pub(crate) fn handle_answer(&mut self, answer: Answer, own: &Manifest) -> Option<Found> {
        let mut found = Found::default();
        match (self.tasks.pop(), answer) {
            // A damaged manifest must not keep its branch from going. The writers of its layers find them in their own sweeps.
            (Some(Task::RemovedManifest(..)), Answer::Failed) => {}
            (_, Answer::Failed) => return None,
            (Some(Task::OwnMap), Answer::Map(map)) => {
                if map.as_ref().map_or(own.range.begin == 0, |map| map.serving[0].shard == own.shard) {
                    self.tasks.push(Task::List);
                    self.tasks.extend(map.map(Task::OwnShards));
                }
                self.tasks.push(Task::Layers(self.branch, own.shard));
            }
            (Some(Task::OwnShards(map)), Answer::Shards(shards)) => {
                for retired in shards.into_iter().filter(|shard| map.is_retired(*shard)) {
                    self.tasks.extend([Task::Records(retired), Task::Layers(self.branch, retired)]);
                }
            }
            (Some(Task::Records(_)), Answer::Done) | (Some(Task::List), Answer::List(None)) => {}
            (Some(Task::List), Answer::List(Some(list))) => {
                let mut removed = list.removed;
                // Planted bug: branches other than main count as removed.
                let listed =
                    list.branches.iter().map(|branch| branch.id).filter(|id| ![list.main, self.branch].contains(id));
                removed.extend(listed.filter(|_| Bug::SweepListedBranches.is_planted()));
                self.tasks.extend((!removed.is_empty()).then_some(Task::Stored(removed)));
            }
            (Some(Task::Stored(mut removed)), Answer::Branches(stored)) => {
                removed.retain(|branch| stored.contains(branch));
                self.tasks.extend(removed.iter().copied().map(Task::RemovedShards));
                found.removed = removed;
            }
            (Some(Task::RemovedShards(branch)), Answer::Shards(shards)) => {
                for shard in shards {
                    self.tasks.extend([Task::Layers(branch, shard), Task::RemovedManifest(branch, shard)]);
                }
            }
            (Some(Task::RemovedManifest(branch, _)), Answer::Manifest(manifest)) => {
                let named = manifest.iter().flat_map(|manifest| &manifest.layers).map(|layer| layer.id);
                found.layers = named.filter(|layer| layer.branch != branch).collect();
            }
            (Some(Task::Layers(..)), Answer::Layers(layers)) => found.layers = layers,
            (_, answer) => answer.unasked(),
        }
        Some(found)
    }
}
