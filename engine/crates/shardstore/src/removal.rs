//! Removes layers that no shard needs. One rule holds for every layer, whichever shard wrote it:
//!
//! 1. a [`Durable`] manifest of this owner does not name it;
//! 2. *then* the shard map is read, and no settled manifest of another live shard names it (`survey.rs`).
//!
//! A manifest gets a layer of another owner only from the manifest before it, or from a parent's when the shard is derived. An heir
//! is in the map before it reads its parents. So an heir either shows in step 2, or reads manifests without the layer.
//!
//! Each shard tries when it drops a layer, and the last one succeeds. A *sweep* finds what crashes have left.

use alloc::{collections::BTreeSet, vec::Vec};

use layers::{LayerId, Manifest, ShardId};

use crate::{
    command::{Answer, Read, Request},
    durability::Durable,
    map::ShardMap,
    planted::Bug,
    survey::{Survey, Surveyed},
};

/// The most layers that wait for their removal, as while object storage denies it. Further ones stay until a sweep finds them.
const WAITING_MAX: usize = 100_000;

/// The most layers of one attempt: what object storage removes with one request.
const BATCH_MAX: usize = 1000;

/// The request that is under way.
#[derive(Debug)]
enum Step {
    /// A sweep reads the map, to learn which shards are retired.
    SweepMap,
    /// A sweep lists the directories of shards.
    SweepShards(ShardMap),
    /// A sweep lists the layers of the last of these shards.
    SweepLayers(Vec<ShardId>),
    /// A sweep removes the other objects of a retired shard, before it goes on with these shards.
    SweepRecords(Vec<ShardId>),
    /// The map is read for a batch of layers that a durable manifest does not name.
    Map(Vec<LayerId>),
    Survey(Vec<LayerId>, Survey),
    Delete(Vec<LayerId>),
}

/// The layers that wait for their removal, and the work on them. It has one request at a time.
#[derive(Debug)]
pub(crate) struct Removal {
    /// The first layer of this process. Lower ones of its shard are those of earlier owners, or of earlier starts.
    first_layer: LayerId,
    /// Layers that the manifest of this owner does not name, and never will.
    waiting: BTreeSet<LayerId>,
    /// Those of them that a sweep has found.
    orphans: BTreeSet<LayerId>,
    /// Those of them that are yet to be tried in this round.
    untried: Vec<LayerId>,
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
            waiting: BTreeSet::new(),
            orphans: BTreeSet::new(),
            untried: Vec::new(),
            is_round_due: false,
            is_sweep_due: false,
            is_put_off: false,
            step: None,
            orphans_removed: 0,
        }
    }

    /// Adds layers, and tries all that wait.
    pub(crate) fn add(&mut self, layers: impl IntoIterator<Item = LayerId>) {
        self.waiting.extend(layers.into_iter().take(WAITING_MAX.saturating_sub(self.waiting.len())));
        self.is_round_due = !self.waiting.is_empty();
    }

    pub(crate) fn sweep(&mut self) {
        self.is_sweep_due = true;
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.step.is_none() && self.untried.is_empty() && !self.is_round_due && !self.is_sweep_due
    }

    pub(crate) fn is_put_off(&self) -> bool {
        self.is_put_off
    }

    pub(crate) fn orphans_removed(&self) -> u64 {
        self.orphans_removed
    }

    /// The first request of the work that is due, unless a request is under way. Nothing starts without the proof of rule 1.
    pub(crate) fn start(&mut self, _: Durable) -> Option<Request> {
        if self.step.is_some() {
            return None;
        }
        if self.untried.is_empty() && core::mem::take(&mut self.is_sweep_due) {
            self.is_put_off = false;
            return self.ask(Step::SweepMap, Request::Read(Read::NewestMap));
        }
        if self.untried.is_empty() && core::mem::take(&mut self.is_round_due) {
            self.untried.extend(&self.waiting);
        }
        let batch = self.untried.split_off(self.untried.len().saturating_sub(BATCH_MAX));
        if batch.is_empty() { None } else { self.ask(Step::Map(batch), Request::Read(Read::NewestMap)) }
    }

    /// Takes an answer, and returns the next request of the same work. `own` is the newest durable manifest of this owner.
    pub(crate) fn handle_answer(&mut self, answer: Answer, own: &Manifest) -> Option<Request> {
        match (self.step.take(), answer) {
            (Some(_), Answer::Failed) => self.put_off(),
            // Retired shards have no owner. The shard with the metadata cleans up after them, since there always is one.
            (Some(Step::SweepMap), Answer::Map(Some(map))) if map.serving[0].shard == own.shard => {
                self.ask(Step::SweepShards(map), Request::Read(Read::ListShards))
            }
            (Some(Step::SweepMap), Answer::Map(_)) => self.list_next(Vec::from([own.shard])),
            (Some(Step::SweepShards(map)), Answer::Shards(mut shards)) => {
                shards.retain(|shard| map.is_retired(*shard) || *shard == own.shard);
                self.list_next(shards)
            }
            (Some(Step::SweepLayers(mut shards)), Answer::Layers(layers)) => {
                self.add_orphans(layers, own);
                match shards.pop().filter(|shard| *shard != own.shard) {
                    Some(retired) => self.ask(Step::SweepRecords(shards), Request::DeleteRecords(retired)),
                    None => self.list_next(shards),
                }
            }
            (Some(Step::SweepRecords(shards)), Answer::Done) => self.list_next(shards),
            (Some(Step::Map(batch)), Answer::Map(map)) => self.survey(batch, map.as_ref(), own),
            (Some(Step::Survey(batch, mut survey)), answer) => match survey.handle_answer(answer) {
                None => {
                    let request = Request::Read(survey.request());
                    self.ask(Step::Survey(batch, survey), request)
                }
                Some(Surveyed::Settled(others)) => self.delete_unnamed(batch, &others, own),
                Some(Surveyed::Unsettled(_)) => self.put_off(),
                Some(Surveyed::MapChanged) => self.ask(Step::Map(batch), Request::Read(Read::NewestMap)),
            },
            (Some(Step::Delete(layers)), Answer::Done) => {
                for layer in layers {
                    self.waiting.remove(&layer);
                    self.orphans_removed += u64::from(self.orphans.remove(&layer));
                }
                None
            }
            (_, answer) => answer.unasked(),
        }
    }

    fn ask(&mut self, step: Step, request: Request) -> Option<Request> {
        self.step = Some(step);
        Some(request)
    }

    /// Ends the round. Its layers go on waiting.
    fn put_off(&mut self) -> Option<Request> {
        self.untried.clear();
        self.is_put_off = true;
        None
    }

    fn list_next(&mut self, shards: Vec<ShardId>) -> Option<Request> {
        let next = *shards.last()?;
        self.ask(Step::SweepLayers(shards), Request::Read(Read::ListLayers(next)))
    }

    /// Adds the listed layers that the manifest does not name. Layers of this process and of later owners may be on their way into
    /// a manifest, and are left alone.
    fn add_orphans(&mut self, mut listed: Vec<LayerId>, own: &Manifest) {
        let named = names(core::slice::from_ref(own));
        // Planted bug: layers of this process count as orphans, too.
        let end = if Bug::SweepOwnLayers.is_planted() {
            LayerId { number: u64::MAX, ..self.first_layer }
        } else {
            self.first_layer
        };
        listed.retain(|layer| (layer.shard != own.shard || *layer < end) && !named.contains(layer));
        listed.retain(|layer| !self.waiting.contains(layer));
        self.add(listed.iter().copied());
        self.orphans.extend(listed.into_iter().filter(|layer| self.waiting.contains(layer)));
    }

    fn survey(&mut self, batch: Vec<LayerId>, map: Option<&ShardMap>, own: &Manifest) -> Option<Request> {
        // A layer of this shard has only keys of this shard. An inherited one may have those of any other.
        let has_inherited = batch.iter().any(|layer| layer.shard != own.shard);
        let live = map.into_iter().flat_map(ShardMap::live);
        let others =
            live.filter(|other| other.shard != own.shard && (has_inherited || other.range.overlaps(&own.range)));
        let others: Vec<ShardId> = others.map(|other| other.shard).collect();
        // Planted bug: no other shard is asked.
        match map.filter(|_| !others.is_empty() && !Bug::RemoveWithoutSurvey.is_planted()) {
            None => self.delete_unnamed(batch, &[], own),
            Some(map) => {
                let survey = Survey::new(map, others);
                let request = Request::Read(survey.request());
                self.ask(Step::Survey(batch, survey), request)
            }
        }
    }

    fn delete_unnamed(&mut self, batch: Vec<LayerId>, others: &[Manifest], own: &Manifest) -> Option<Request> {
        let (named_here, named_there) = (names(core::slice::from_ref(own)), names(others));
        let (needed, unneeded): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|layer| named_here.contains(layer) || named_there.contains(layer));
        // The shard that names an inherited layer removes it later. A layer of this shard goes on waiting, because the heirs that
        // name it may be given up.
        for layer in needed.iter().filter(|layer| layer.shard != own.shard) {
            self.waiting.remove(layer);
            self.orphans.remove(layer);
        }
        if unneeded.is_empty() {
            None
        } else {
            self.ask(Step::Delete(unneeded.clone()), Request::DeleteLayers(unneeded))
        }
    }
}

fn names(manifests: &[Manifest]) -> BTreeSet<LayerId> {
    manifests.iter().flat_map(|manifest| &manifest.layers).map(|layer| layer.id).collect()
}
