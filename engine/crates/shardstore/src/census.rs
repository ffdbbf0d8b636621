//! Finds out which of some layers no other shard of any branch names, or may come to name.
//!
//! It surveys the other shards of its own branch, then reads the branch list and surveys the branches in it, and reads the list
//! again, until that has no branch that was not surveyed. A branch is listed before it reads its parent's manifests. So it either
//! shows in the last list, or reads successors of the manifests that were surveyed. Read next: `survey.rs`.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use layers::{LayerId, Manifest, ShardId};
use pgtypes::BranchId;

use crate::{
    branches::{BRANCHES_MAX, BranchList},
    command::{Answer, Read},
    map::ShardMap,
    planted::Bug,
    survey::{Survey, Surveyed},
};

/// The most branches that one census covers. If they come and go so fast that it needs more, its layers stay for now.
const COVERED_MAX: usize = 2 * BRANCHES_MAX;

/// For each listed branch that is made, the first layer that this process named after it had learnt so. The branch had all its
/// first manifests by then, so it never names that layer or a later one of this process.
pub(crate) type PrivateFrom = BTreeMap<BranchId, LayerId>;

/// The result of a census. A layer that is in neither set is named by another shard.
#[derive(Default, Debug)]
pub(crate) struct Counted {
    /// The layers that no other shard needs.
    pub unnamed: BTreeSet<LayerId>,
    /// The layers that a shard without a settled manifest, or a branch that is not made, may need.
    pub doubtful: BTreeSet<LayerId>,
}

/// The request that is under way.
#[derive(Debug)]
enum Reading {
    /// The shard map of a branch. Without one its first map counts, which only the list has.
    Map(BranchId, Option<ShardMap>),
    Survey(BranchId, Option<ShardMap>, Survey),
    List,
}

/// A census under way.
#[derive(Debug)]
pub(crate) struct Census {
    /// The layers that no manifest has named so far.
    unnamed: BTreeSet<LayerId>,
    doubtful: BTreeSet<LayerId>,
    /// Branches that were surveyed, are about to be, or need not be.
    covered: BTreeSet<BranchId>,
    /// Branches that are yet to be surveyed, the last one first, each with its first shard map.
    unread: Vec<(BranchId, ShardMap)>,
    reading: Reading,
}

impl Census {
    /// A census for `layers`, which a durable manifest of a shard of `branch` does not name.
    pub(crate) fn new(branch: BranchId, layers: &[LayerId]) -> Census {
        let (unnamed, covered) = (layers.iter().copied().collect(), BTreeSet::from([branch]));
        Census { unnamed, doubtful: BTreeSet::new(), covered, unread: Vec::new(), reading: Reading::Map(branch, None) }
    }

    pub(crate) fn request(&self) -> Read {
        match &self.reading {
            Reading::Map(branch, _) => Read::NewestMap(*branch),
            Reading::Survey(.., survey) => survey.request(),
            Reading::List => Read::NewestList,
        }
    }

    /// Takes the answer to [`Census::request`]; `None` if there is a further request.
    pub(crate) fn handle_answer(&mut self, answer: Answer, own: &Manifest, private: &PrivateFrom) -> Option<Counted> {
        match (core::mem::replace(&mut self.reading, Reading::List), answer) {
            (Reading::Map(branch, _) | Reading::Survey(branch, ..), Answer::Failed) => {
                return self.doubt(private.get(&branch).filter(|_| branch != own.log.branch));
            }
            (Reading::List, Answer::Failed) => return self.doubt(None),
            (Reading::Map(branch, first), Answer::Map(map)) => {
                let Some(map) = map.or_else(|| first.clone()) else {
                    // The first shards of the own branch share only what they have inherited. The list will name them.
                    // Planted bug: a branch without a shard map counts as having one shard.
                    if self.has_inherited(own) && !Bug::CensusSkipsFirstShards.is_planted() {
                        self.covered.remove(&branch);
                    }
                    return self.go_on();
                };
                let shards = self.shards_to_ask(branch, &map, own);
                if shards.is_empty() {
                    return self.go_on();
                }
                self.reading = Reading::Survey(branch, first, Survey::new(branch, &map, shards));
            }
            (Reading::Survey(branch, first, mut survey), answer) => match survey.handle_answer(answer) {
                None => self.reading = Reading::Survey(branch, first, survey),
                Some(Surveyed::MapChanged) => self.reading = Reading::Map(branch, first),
                Some(Surveyed::Unsettled(_)) => {
                    return self.doubt(private.get(&branch).filter(|_| branch != own.log.branch));
                }
                Some(Surveyed::Settled(manifests)) => {
                    for layer in manifests.iter().flat_map(|manifest| &manifest.layers) {
                        self.unnamed.remove(&layer.id);
                    }
                    // Planted bug: branches that were added during the census are overlooked.
                    if Bug::CensusIgnoresNewBranches.is_planted() && branch != own.log.branch && self.unread.is_empty()
                    {
                        return Some(self.result());
                    }
                    return self.go_on();
                }
            },
            (Reading::List, Answer::List(None)) => return Some(self.result()),
            (Reading::List, Answer::List(Some(list))) => return self.take_list(&list, private),
            (_, answer) => answer.unasked(),
        }
        None
    }

    fn has_inherited(&self, own: &Manifest) -> bool {
        self.unnamed.iter().any(|layer| (layer.branch, layer.shard) != (own.log.branch, own.shard))
    }

    fn shards_to_ask(&self, branch: BranchId, map: &ShardMap, own: &Manifest) -> Vec<ShardId> {
        // A layer of this shard has only keys of this shard. An inherited one may have those of any other.
        let has_inherited = self.has_inherited(own);
        let others = map.live().filter(|other| (branch, other.shard) != (own.log.branch, own.shard));
        let others = others.filter(|other| has_inherited || other.range.overlaps(&own.range));
        // Planted bug: no other shard is asked.
        others.map(|other| other.shard).filter(|_| !Bug::RemoveWithoutSurvey.is_planted()).collect()
    }

    fn take_list(&mut self, list: &BranchList, private: &PrivateFrom) -> Option<Counted> {
        // Planted bug: other branches are not asked.
        let branches = list.branches.iter().filter(|_| !Bug::CensusSkipsBranches.is_planted());
        // The oldest branches are surveyed first: they are the likeliest to name a layer, which may end the census early.
        for branch in branches.rev() {
            // Planted bug: a branch that is not made counts as needing no layer.
            if !branch.is_made && Bug::CensusSkipsUnmade.is_planted() || !self.covered.insert(branch.id) {
                continue;
            }
            if !branch.is_made || self.covered.len() > COVERED_MAX {
                return self.doubt(None);
            }
            if !private.get(&branch.id).is_some_and(|from| self.unnamed.iter().all(|layer| is_private(*layer, *from))) {
                self.unread.push((branch.id, branch.first_map()));
            }
        }
        if self.unread.is_empty() { Some(self.result()) } else { self.go_on() }
    }

    /// A branch cannot be surveyed now: goes on with the layers that are private from `from` on, if any. So a broken branch keeps
    /// only what is older than it.
    fn doubt(&mut self, from: Option<&LayerId>) -> Option<Counted> {
        self.doubtful.extend(self.unnamed.extract_if(.., |layer| !from.is_some_and(|from| is_private(*layer, *from))));
        self.go_on()
    }

    /// Goes on with the next branch, or with the list after the last one.
    fn go_on(&mut self) -> Option<Counted> {
        self.reading = self.unread.pop().map_or(Reading::List, |(branch, first)| Reading::Map(branch, Some(first)));
        self.unnamed.is_empty().then(|| self.result())
    }

    fn result(&mut self) -> Counted {
        Counted { unnamed: core::mem::take(&mut self.unnamed), doubtful: core::mem::take(&mut self.doubtful) }
    }
}

/// Whether this process named `layer` no earlier than `from`.
fn is_private(layer: LayerId, from: LayerId) -> bool {
    // Planted bug: layers that are older than the branch count as private, too.
    LayerId { number: from.number, ..layer } == from
        && (layer.number >= from.number || Bug::AllOwnLayersArePrivate.is_planted())
}
