//! The owner of a shard in object storage: a layer is uploaded, then named by a manifest, and only then may its WAL go.
//!
//! Changes become manifests one at a time, in the order in which they were handed in. Knows nothing about local files or about
//! readers. Read next: `removal.rs`, `work.rs`.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};

use layers::{Edit, LayerDescription, LayerId, LayerMap, Manifest, PieceId, ShardGeneration};
use pgtypes::{FrameSummary, Lsn};
use thiserror::Error;

use crate::{
    attach::Start,
    branches::BranchList,
    command::{Answer, Command, Lane, Read, Request},
    durability::Durable,
    map::{ShardMap, Standing},
    planted::Bug,
    removal::Removal,
};

/// A change of the manifest. Each caller waits for its change before it hands in the next, which bounds their queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// These layers have the log from the manifest's end up to `through`.
    Flushed { layers: Vec<LayerDescription>, through: FrameSummary },
    /// The result of a [`crate::Work`]. Reads below `horizon` are refused already.
    Compacted { edit: Edit, horizon: Lsn },
    /// Lets the heirs of this shard start, and branches be made of it, if any are waiting.
    Announced,
}

/// Identifies a change: see [`ShardMachine::is_committed`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket(u64);

/// Why this owner has to stop. The machine returns no further commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum End {
    /// A higher generation is claimed; or `newest` is this owner's, and another process has written its next manifest.
    #[error("generation {} is not the owner: {} is claimed", generation.0, newest.0)]
    Superseded { generation: ShardGeneration, newest: ShardGeneration },
    #[error("a split or merge has retired this shard")]
    Retired,
    #[error("its branch was removed")]
    Removed,
}

/// The steps of one commit.
#[derive(Debug)]
enum Commit {
    Put(Box<Manifest>),
    CheckClaims(Box<Manifest>),
    DeleteOld,
}

/// The owner of a shard.
#[derive(Debug)]
pub struct ShardMachine {
    /// The next layer of this owner.
    next_layer: LayerId,
    /// The newest manifest of this owner that is [`Durable`]; before that, the one that it started from.
    manifest: Manifest,
    durable: Option<Durable>,
    map: Option<ShardMap>,
    list: Option<BranchList>,
    /// Whether the next manifest gets the format for branches.
    knows_branches: bool,
    /// Whether the next manifest gets the format for lists of lengths.
    has_length_lists: bool,
    uploading: BTreeMap<LayerId, LayerDescription>,
    changes: VecDeque<Change>,
    commit: Option<Commit>,
    /// Numbers of changes that were handed in, and that are committed.
    handed_in: u64,
    committed: u64,
    removal: Removal,
    commands: VecDeque<Command>,
    end: Option<End>,
}

impl ShardMachine {
    /// An owner that has claimed `generation`, and has then found `start`. No layer of this generation has a number from
    /// `first_number` on, nor will an earlier process still upload one.
    ///
    /// It writes a manifest at once: until then it releases no WAL, and other shards remove no layer that it might need.
    pub fn new(start: Start, generation: ShardGeneration, first_number: u64) -> ShardMachine {
        let (branch, shard) = (start.manifest.log.branch, start.manifest.shard);
        let next_layer = LayerId { branch, shard, generation, number: first_number };
        let mut machine = ShardMachine {
            next_layer,
            manifest: start.manifest,
            durable: None,
            map: start.map,
            list: None,
            knows_branches: false,
            has_length_lists: false,
            uploading: BTreeMap::new(),
            changes: VecDeque::new(),
            commit: None,
            handed_in: 0,
            committed: 0,
            removal: Removal::new(next_layer),
            commands: VecDeque::new(),
            end: None,
        };
        if let Some(list) = start.list {
            machine.handle_list(list);
        }
        machine.handle_change(Change::Announced);
        machine
    }

    /// Reserves `count` consecutive names for new layers; returns the first.
    pub fn take_layer_ids(&mut self, count: u64) -> LayerId {
        let first = self.next_layer;
        self.next_layer.number += count;
        first
    }

    /// A new layer's file is complete on the local disk: uploads it.
    pub fn handle_layer_written(&mut self, layer: LayerDescription) {
        self.uploading.insert(layer.id, layer);
        self.ask(Lane::Upload(layer.id), Request::PutLayer(layer));
    }

    /// Queues a change. Each of its new layers was passed to [`ShardMachine::handle_layer_written`]; it waits for their uploads.
    pub fn handle_change(&mut self, change: Change) -> Ticket {
        self.changes.push_back(change);
        self.handed_in += 1;
        self.advance();
        Ticket(self.handed_in)
    }

    /// This process no longer reads these layers, which a committed change has dropped: removes those that no other shard needs.
    pub fn handle_unused(&mut self, layers: impl IntoIterator<Item = LayerId>) {
        self.removal.add(layers);
        self.advance();
    }

    /// Searches for objects that earlier owners, retired shards or removed branches have left, and removes them.
    pub fn handle_sweep_due(&mut self) {
        self.removal.sweep();
        self.advance();
    }

    /// Takes a shard map that was read from object storage. One that is not newer than the known one changes nothing.
    pub fn handle_map(&mut self, map: ShardMap) {
        if self.map.as_ref().is_none_or(|known| known.version < map.version) {
            if map.is_retired(self.manifest.shard) {
                self.stop(End::Retired);
            }
            self.map = Some(map);
        }
    }

    /// Takes a branch list that was read from object storage. One that is not newer than the known one changes nothing.
    pub fn handle_list(&mut self, list: BranchList) {
        if self.list.as_ref().map_or(0, |known| known.version) < list.version {
            if list.get(self.manifest.log.branch).is_none() {
                self.stop(End::Removed);
            }
            self.removal.note_made(&list, self.next_layer);
            self.knows_branches = true;
            self.list = Some(list);
        }
    }

    /// A branch is about to be made of this shard: see [`ShardMachine::has_waiting_heirs`].
    pub fn handle_share(&mut self) {
        self.knows_branches = true;
    }

    /// The next layers may have lists of lengths: see [`Manifest::has_length_lists`].
    pub fn handle_length_lists(&mut self) {
        self.has_length_lists = true;
    }

    /// Takes the answer to the command of `lane`.
    pub fn handle_answer(&mut self, lane: Lane, answer: Answer) {
        match &answer {
            Answer::Map(Some(map)) if self.removal.is_reading_own_map() => self.handle_map(map.clone()),
            Answer::List(Some(list)) => self.handle_list(list.clone()),
            _ => {}
        }
        if self.end.is_some() {
            return;
        }
        match (lane, answer) {
            (Lane::Upload(layer), Answer::Done) => drop(self.uploading.remove(&layer)),
            (Lane::Upload(layer), Answer::Failed) => self.ask(lane, Request::PutLayer(self.uploading[&layer])),
            (Lane::Upload(_), answer) => answer.unasked(),
            (Lane::Commit, answer) => self.continue_commit(answer),
            (Lane::Removal, answer) => {
                if let Some(request) = self.removal.handle_answer(answer, &self.manifest) {
                    self.ask(Lane::Removal, request);
                }
            }
        }
        self.advance();
    }

    pub fn poll_command(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }

    /// Whether object storage has a layer that was passed to [`ShardMachine::handle_layer_written`].
    pub fn is_uploaded(&self, layer: LayerId) -> bool {
        !self.uploading.contains_key(&layer)
    }

    /// Whether a durable manifest has the change.
    pub fn is_committed(&self, ticket: Ticket) -> bool {
        ticket.0 <= self.committed
    }

    /// The proof that safekeepers need to release WAL; `None` until this owner's first manifest is durable.
    pub fn durable(&self) -> Option<Durable> {
        // Planted bug: the manifest that was found at the start counts as a proof.
        self.durable.or_else(|| Bug::ReleaseAtStart.is_planted().then(|| Durable::confirmed(&self.manifest)))
    }

    /// The newest durable manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// A layer map of the manifest's layers.
    pub fn durable_map(&self) -> LayerMap {
        let mut map = LayerMap::new(self.manifest.range.keys(), self.manifest.horizon);
        let edit = Edit { remove: Vec::new(), add: self.manifest.layers.clone() };
        map.apply(&edit).expect("the map of readers was made of the same layers, and has taken the same edits");
        map
    }

    /// The newest shard map that this owner knows; `None` if it knows of no split or merge.
    pub fn shard_map(&self) -> Option<&ShardMap> {
        self.map.as_ref()
    }

    /// The newest branch list that this owner knows; `None` if it knows of no branch.
    pub fn branch_list(&self) -> Option<&BranchList> {
        self.list.as_ref()
    }

    /// The shard's place in [`ShardMachine::shard_map`]. A retired shard counts as leaving until its process has ended.
    pub fn standing(&self) -> Standing {
        self.map
            .as_ref()
            .map_or(Standing::Serving, |map| map.standing(self.manifest.shard).unwrap_or(Standing::Leaving))
    }

    /// Whether heirs or branches wait for [`Change::Announced`]. Flush before it, so that heirs have less WAL to take in.
    pub fn has_waiting_heirs(&self) -> bool {
        self.map_version_due() > self.manifest.map_version || self.knows_branches && !self.manifest.knows_branches
    }

    /// Whether no removal or sweep is under way or due.
    pub fn is_removal_idle(&self) -> bool {
        self.removal.is_idle()
    }

    /// Whether the last removal or sweep was put off, because object storage failed, another shard had no settled manifest, or a
    /// branch was not made. The next sweep tries again.
    pub fn is_removal_put_off(&self) -> bool {
        self.removal.is_put_off()
    }

    /// Layers of earlier owners, retired shards and removed branches that sweeps have found and removed.
    pub fn orphans_removed(&self) -> u64 {
        self.removal.orphans_removed()
    }

    pub fn end(&self) -> Option<End> {
        self.end
    }

    /// The version of the map if this shard is a parent in it, else 0.
    fn map_version_due(&self) -> u64 {
        let is_parent = |map: &&ShardMap| map.parents().any(|parent| parent.shard == self.manifest.shard);
        self.map.as_ref().filter(is_parent).map_or(0, |map| map.version)
    }

    fn ask(&mut self, lane: Lane, request: Request) {
        if self.end.is_none() {
            self.commands.push_back(Command { lane, request });
        }
    }

    fn stop(&mut self, end: End) {
        self.end.get_or_insert(end);
        self.commands.clear();
    }

    /// Starts the next commit and the next removal, if they can start.
    fn advance(&mut self) {
        if self.commit.is_none()
            && self.changes.front().is_some_and(|change| self.has_uploads_of(change))
            && let Some(change) = self.changes.pop_front()
        {
            self.ask_commit(Commit::Put(Box::new(self.next_manifest(change))));
        }
        if let Some(request) = self.durable.and_then(|durable| self.removal.start(durable)) {
            self.ask(Lane::Removal, request);
        }
    }

    fn has_uploads_of(&self, change: &Change) -> bool {
        match change {
            Change::Flushed { layers, .. } | Change::Compacted { edit: Edit { add: layers, .. }, .. } => {
                // Planted bug: a manifest does not wait for its layers.
                layers.iter().all(|layer| self.is_uploaded(layer.id)) || Bug::ManifestBeforeUpload.is_planted()
            }
            Change::Announced => true,
        }
    }

    fn next_manifest(&self, change: Change) -> Manifest {
        let mut next = self.manifest.clone();
        match change {
            Change::Flushed { layers, through } => {
                next.layers.extend(layers);
                next.through = through;
            }
            Change::Compacted { edit, horizon } => {
                let removed: BTreeSet<PieceId> = edit.remove.into_iter().collect();
                next.layers.retain(|layer| !removed.contains(&layer.piece()));
                next.layers.extend(edit.add);
                next.horizon = next.horizon.max(horizon.min(next.through.record_end));
            }
            Change::Announced => next.map_version = next.map_version.max(self.map_version_due()),
        }
        next.sequence = if next.generation == self.next_layer.generation { next.sequence + 1 } else { 1 };
        next.generation = self.next_layer.generation;
        next.knows_branches |= self.knows_branches;
        next.has_length_lists |= self.has_length_lists;
        next.next_layer = self.next_layer.number;
        next
    }

    fn ask_commit(&mut self, step: Commit) {
        let request = match &step {
            Commit::Put(manifest) => Request::PutManifest(manifest.clone()),
            Commit::CheckClaims(manifest) => Request::Read(Read::NewestClaim(manifest.log.branch, manifest.shard)),
            Commit::DeleteOld => Request::DeleteOldManifests,
        };
        self.commit = Some(step);
        self.ask(Lane::Commit, request);
    }

    fn continue_commit(&mut self, answer: Answer) {
        let generation = self.next_layer.generation;
        match (self.commit.take(), answer) {
            // Old manifests that stay are removed after the next commit.
            (Some(Commit::DeleteOld), Answer::Done | Answer::Failed) => self.committed += 1,
            // The same bytes under the same name: the failed attempt may have succeeded.
            (Some(step), Answer::Failed) => self.ask_commit(step),
            (Some(Commit::Put(manifest)), Answer::Done) => self.ask_commit(Commit::CheckClaims(manifest)),
            (Some(Commit::Put(_)), Answer::Taken) => self.stop(End::Superseded { generation, newest: generation }),
            // Planted bug: a replaced owner takes its manifest for durable.
            (Some(Commit::CheckClaims(_)), Answer::Claim(Some(newest)))
                if newest > generation && !Bug::NoClaimCheck.is_planted() =>
            {
                self.stop(End::Superseded { generation, newest });
            }
            (Some(Commit::CheckClaims(manifest)), Answer::Claim(_)) => {
                self.durable = Some(Durable::confirmed(&manifest));
                self.manifest = *manifest;
                self.ask_commit(Commit::DeleteOld);
            }
            (_, answer) => answer.unasked(),
        }
    }
}
