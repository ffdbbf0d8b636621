//! What the machines of this crate ask of object storage, and its answers.
//!
//! A request takes effect at some moment between its start and its answer. After [`Answer::Failed`] a write may have taken effect,
//! or may still do so at any later time, also after the process has ended.

use alloc::{boxed::Box, vec::Vec};

use layers::{LayerDescription, LayerId, Manifest, ShardGeneration, ShardId};
use pgtypes::BranchId;

use crate::{branches::BranchList, map::ShardMap};

/// A request to carry out. Its answer goes to [`crate::ShardMachine::handle_answer`] with the same lane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Command {
    pub lane: Lane,
    pub request: Request,
}

/// A line of work. Each has at most one request under way; requests of different lanes may overtake each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    /// The upload of one layer. A failed request is asked again.
    Upload(LayerId),
    /// The next manifest. A failed request is asked again, except [`Request::DeleteOldManifests`].
    Commit,
    /// The search for unneeded objects, and their removal. A failed request ends the attempt.
    Removal,
}

/// An operation of object storage. Each variant names its answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    Read(Read),
    /// Upload the layer's local file, and check the file afterwards: [`Answer::Done`].
    PutLayer(LayerDescription),
    /// Create this object: [`Answer::Done`], also if it exists with the same bytes; else [`Answer::Taken`].
    PutManifest(Box<Manifest>),
    /// Remove all but the two newest manifests of this shard: [`Answer::Done`].
    DeleteOldManifests,
    /// [`Answer::Done`].
    DeleteLayers(Vec<LayerId>),
    /// Remove what a retired shard has apart from layers: [`Answer::Done`]. A shard of the import keeps its claims and its newest
    /// manifest, which stop engines that read no shard map.
    DeleteRecords(ShardId),
    /// Remove what a removed branch has apart from layers: [`Answer::Done`].
    DeleteBranch(BranchId),
}

/// A request that changes nothing, and so needs no claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Read {
    /// [`Answer::Claim`].
    NewestClaim(BranchId, ShardId),
    /// [`Answer::Manifest`].
    NewestManifest(BranchId, ShardId),
    /// [`Answer::Map`].
    NewestMap(BranchId),
    /// [`Answer::List`].
    NewestList,
    /// The branches that have any object: [`Answer::Branches`].
    ListBranches,
    /// The shards that have any object: [`Answer::Shards`].
    ListShards(BranchId),
    /// The layers that a shard has written and that still exist: [`Answer::Layers`].
    ListLayers(BranchId, ShardId),
}

/// The result of a [`Request`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    Done,
    /// The name of the manifest exists with other bytes.
    Taken,
    /// The highest claimed generation.
    Claim(Option<ShardGeneration>),
    /// The manifest with the highest generation and sequence.
    Manifest(Option<Box<Manifest>>),
    /// `None` until the first split or merge.
    Map(Option<ShardMap>),
    /// `None` until the first branch is added.
    List(Option<BranchList>),
    Branches(Vec<BranchId>),
    Shards(Vec<ShardId>),
    Layers(Vec<LayerId>),
    /// No answer. The caller pauses before it reports this, since the request may be asked again at once.
    Failed,
}

impl Answer {
    /// Ends the process: the caller has answered another request than the one that was asked.
    pub(crate) fn unasked(&self) -> ! {
        unreachable!("{self:?} does not answer the request of its lane")
    }
}
