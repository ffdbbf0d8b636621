//! Finds the manifests from which the shards of a new branch are derived: settled ones of all serving shards of its parent.
//!
//! The result counts only if the branch was listed *before*. Then no layer that these manifests name is removed until the branch
//! is made or removed (`census.rs`). Read next: `layers::derive_branch`.

use alloc::vec::Vec;

use layers::{BranchPoint, DeriveError, Manifest, ShardId};
use pgtypes::BranchId;
use thiserror::Error;

use crate::{
    branches::Branch,
    command::{Answer, Read},
    map::ShardMap,
    survey::{Survey, Surveyed},
};

/// What to do after an answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Parents {
    /// Carry out the next [`Branching::request`].
    Continue,
    Ready(Vec<Manifest>),
}

/// Why the branch cannot be derived. Further requests start the search again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum BranchingError {
    /// The search may succeed later.
    #[error("the page server of shard {} has not shared its layers up to this position yet", .0.0)]
    NotShared(ShardId),
    #[error(transparent)]
    Derive(DeriveError),
}

/// The search for the parent's manifests. It has one request at a time.
#[derive(Debug)]
pub struct Branching {
    parent: BranchId,
    first_map: ShardMap,
    point: BranchPoint,
    /// `None` while the parent's shard map is read.
    survey: Option<Survey>,
}

impl Branching {
    /// Both are entries of a stored branch list.
    pub fn new(parent: &Branch, child: &Branch) -> Branching {
        Branching { parent: parent.id, first_map: parent.first_map(), point: child.point(), survey: None }
    }

    /// The request to carry out next. It only reads.
    pub fn request(&self) -> Read {
        self.survey.as_ref().map_or(Read::NewestMap(self.parent), Survey::request)
    }

    /// Takes the answer to [`Branching::request`]. After [`Answer::Failed`] the request stays the same.
    ///
    /// # Errors
    /// [`BranchingError`].
    pub fn handle_answer(&mut self, answer: Answer) -> Result<Parents, BranchingError> {
        match (self.survey.take(), answer) {
            (survey, Answer::Failed) => self.survey = survey,
            (None, Answer::Map(map)) => {
                let map = map.as_ref().unwrap_or(&self.first_map);
                self.survey = Some(Survey::new(self.parent, map, map.serving.iter().map(|span| span.shard).collect()));
            }
            (None, answer) => answer.unasked(),
            (Some(mut survey), answer) => match survey.handle_answer(answer) {
                None => self.survey = Some(survey),
                Some(Surveyed::MapChanged) => {}
                Some(Surveyed::Unsettled(shard)) => return Err(BranchingError::NotShared(shard)),
                Some(Surveyed::Settled(parents)) => return self.check(&parents).map(|()| Parents::Ready(parents)),
            },
        }
        Ok(Parents::Continue)
    }

    fn check(&self, parents: &[Manifest]) -> Result<(), BranchingError> {
        self.point.check(parents).map_err(|error| match error {
            DeriveError::Behind { shard, .. } => BranchingError::NotShared(shard),
            error => BranchingError::Derive(error),
        })?;
        // Until a parent has written a manifest of the format for branches, an engine that knows none could take it over.
        let unaware = parents.iter().find(|parent| !parent.knows_branches);
        unaware.map_or(Ok(()), |parent| Err(BranchingError::NotShared(parent.shard)))
    }
}
