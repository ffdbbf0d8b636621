//! Reads the manifests of other shards so that the result stays true: no later manifest of them names an old layer that these do
//! not name.
//!
//! Two things could break that, and each has its read:
//!
//! - The newest manifest may be the late write of a replaced owner, while its successor goes on from an earlier one. So the claims
//!   are listed *after* the manifest, and it counts only if no higher generation is claimed: it is *settled*.
//! - A shard may get an heir during the survey, pass a layer on to it, and drop the layer. So the shard map is read again at the
//!   end, and has to be the same.

use alloc::{boxed::Box, vec::Vec};

use layers::{Manifest, ShardId};
use pgtypes::BranchId;

use crate::{
    command::{Answer, Read},
    map::ShardMap,
    planted::Bug,
};

/// How a survey ended.
#[derive(Debug)]
pub(crate) enum Surveyed {
    /// The manifest of each shard.
    Settled(Vec<Manifest>),
    /// The shard has no manifest yet, or its newest owner has not written one. It may need any layer.
    Unsettled(ShardId),
    /// The shard map has another version: start again.
    MapChanged,
}

/// A survey under way.
#[derive(Debug)]
pub(crate) struct Survey {
    branch: BranchId,
    map_version: u64,
    /// Shards that are not done yet; the last one is being read.
    unread: Vec<ShardId>,
    /// The manifest of the shard that is being read, while its claims are listed.
    unchecked: Option<Box<Manifest>>,
    settled: Vec<Manifest>,
}

impl Survey {
    /// A survey of `shards`, which are live in `map`, the shard map of `branch`.
    pub(crate) fn new(branch: BranchId, map: &ShardMap, shards: Vec<ShardId>) -> Survey {
        Survey { branch, map_version: map.version, unread: shards, unchecked: None, settled: Vec::new() }
    }

    pub(crate) fn request(&self) -> Read {
        match (self.unread.last(), &self.unchecked) {
            (Some(shard), None) => Read::NewestManifest(self.branch, *shard),
            (Some(shard), Some(_)) => Read::NewestClaim(self.branch, *shard),
            (None, _) => Read::NewestMap(self.branch),
        }
    }

    /// Takes the answer to [`Survey::request`], other than [`Answer::Failed`]; `None` if there is a further request.
    pub(crate) fn handle_answer(&mut self, answer: Answer) -> Option<Surveyed> {
        match (self.unread.last().copied(), self.unchecked.take(), answer) {
            // Planted bug: an heir without a manifest counts as needing no layer.
            (Some(_), None, Answer::Manifest(None)) if Bug::SurveySkipsNewHeir.is_planted() => _ = self.unread.pop(),
            (Some(shard), None, Answer::Manifest(None)) => return Some(Surveyed::Unsettled(shard)),
            (Some(_), None, Answer::Manifest(manifest)) => self.unchecked = manifest,
            (Some(shard), Some(manifest), Answer::Claim(newest)) => {
                // Planted bug: the late manifest of a replaced owner counts as settled.
                if newest > Some(manifest.generation) && !Bug::SurveyIgnoresClaims.is_planted() {
                    return Some(Surveyed::Unsettled(shard));
                }
                self.settled.push(*manifest);
                self.unread.pop();
            }
            (None, _, Answer::Map(map)) => {
                // Planted bug: heirs that joined during the survey are overlooked.
                let is_same =
                    map.map_or(0, |map| map.version) == self.map_version || Bug::SurveyIgnoresMapChange.is_planted();
                let settled = core::mem::take(&mut self.settled);
                return Some(if is_same { Surveyed::Settled(settled) } else { Surveyed::MapChanged });
            }
            (_, _, answer) => answer.unasked(),
        }
        None
    }
}
