//! Finds the manifest from which an owner starts: the shard's newest, or for a new heir one that is derived from its parents'.
//!
//! The result counts only if the caller has registered with the safekeepers and claimed the shard *before*. Then the WAL behind the
//! manifest stays, and no earlier owner removes its layers. Read next: `machine.rs`.

use alloc::{boxed::Box, vec::Vec};

use layers::{DeriveError, HashRange, Manifest, ShardId, derive};
use pgtypes::BranchId;
use thiserror::Error;

use crate::{
    branches::BranchList,
    command::{Answer, Read},
    map::{ShardMap, Span, Standing},
    survey::{Survey, Surveyed},
};

/// What an owner starts from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Start {
    pub manifest: Manifest,
    /// `None` until the branch's first split or merge.
    pub map: Option<ShardMap>,
    /// `None` until the lakebase's first branch.
    pub list: Option<BranchList>,
}

/// What to do after an answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Attaching {
    /// Carry out the next [`Attach::request`].
    Continue,
    /// Pause, then carry out the next request.
    Wait(Wait),
    Ready(Box<Start>),
}

/// Why an heir cannot start yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Wait {
    #[error("the page server of shard {} has not written a manifest for this change yet", .0.0)]
    Parent(ShardId),
    #[error(transparent)]
    Positions(DeriveError),
}

/// Why the shard cannot have an owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum AttachError {
    #[error("object storage has no manifest of this shard: was the cluster imported there?")]
    NoManifest,
    #[error("a split or merge has retired this shard: `lakebase inspect shard-map` lists the shards of today")]
    Retired,
    #[error("this branch was removed, or never made: `lakebase inspect branches` lists the branches of today")]
    NotListed,
    #[error("this branch is not made yet: repeat `lakebase branch create`, and then start its page servers")]
    NotMade,
    #[error("the manifest is of hashes {} to {}, the configuration says {} to {}", found.begin, found.end, given.begin, given.end)]
    OtherRange {
        /// The range in object storage.
        found: HashRange,
        given: HashRange,
    },
    #[error("the manifests of its parents do not fit: {0}")]
    Parents(DeriveError),
}

#[derive(Debug)]
enum Reading {
    List,
    Map,
    Own(Option<ShardMap>),
    Parents(ShardMap, Survey),
}

/// The search for the manifest to start from. It has one request at a time.
#[derive(Debug)]
pub struct Attach {
    branch: BranchId,
    span: Span,
    list: Option<BranchList>,
    reading: Reading,
}

impl Attach {
    pub fn new(branch: BranchId, span: Span) -> Attach {
        Attach { branch, span, list: None, reading: Reading::List }
    }

    /// The request to carry out next. It only reads.
    pub fn request(&self) -> Read {
        match &self.reading {
            Reading::List => Read::NewestList,
            Reading::Map => Read::NewestMap(self.branch),
            Reading::Own(_) => Read::NewestManifest(self.branch, self.span.shard),
            Reading::Parents(_, survey) => survey.request(),
        }
    }

    /// Takes the answer to [`Attach::request`]. After [`Answer::Failed`] the request stays the same.
    ///
    /// # Errors
    /// [`AttachError`], which is final.
    pub fn handle_answer(&mut self, answer: Answer) -> Result<Attaching, AttachError> {
        if answer == Answer::Failed {
            return Ok(Attaching::Continue);
        }
        // Unless an arm says otherwise, the search starts again.
        match (core::mem::replace(&mut self.reading, Reading::List), answer) {
            (Reading::List, Answer::List(list)) => {
                match list.as_ref().map(|list| list.get(self.branch)) {
                    Some(None) => return Err(AttachError::NotListed),
                    Some(Some(branch)) if !branch.is_made => return Err(AttachError::NotMade),
                    None | Some(Some(_)) => {}
                }
                (self.list, self.reading) = (list, Reading::Map);
            }
            (Reading::Map, Answer::Map(Some(map))) if map.is_retired(self.span.shard) => {
                return Err(AttachError::Retired);
            }
            (Reading::Map, Answer::Map(map)) => self.reading = Reading::Own(map),
            (Reading::Own(map), Answer::Manifest(Some(manifest))) => {
                self.check_range(manifest.range)?;
                return Ok(Attaching::Ready(Box::new(Start { manifest: *manifest, map, list: self.list.take() })));
            }
            (Reading::Own(map), Answer::Manifest(None)) => self.ask_parents(map)?,
            (Reading::Parents(map, mut survey), answer) => match survey.handle_answer(answer) {
                None => self.reading = Reading::Parents(map, survey),
                Some(Surveyed::MapChanged) => {}
                Some(Surveyed::Unsettled(parent)) => return Ok(Attaching::Wait(Wait::Parent(parent))),
                Some(Surveyed::Settled(parents)) => return self.inherit(map, &parents),
            },
            (_, answer) => answer.unasked(),
        }
        Ok(Attaching::Continue)
    }

    fn check_range(&self, found: HashRange) -> Result<(), AttachError> {
        let given = self.span.range;
        if found == given { Ok(()) } else { Err(AttachError::OtherRange { found, given }) }
    }

    fn ask_parents(&mut self, map: Option<ShardMap>) -> Result<(), AttachError> {
        let map = map.ok_or(AttachError::NoManifest)?;
        if map.standing(self.span.shard) == Some(Standing::Leaving) {
            return Err(AttachError::Retired);
        }
        let heir = map.joining.iter().find(|heir| heir.shard == self.span.shard).ok_or(AttachError::NoManifest)?;
        self.check_range(heir.range)?;
        let parents = map.parents().filter(|parent| parent.range.overlaps(&heir.range));
        let survey = Survey::new(self.branch, &map, parents.map(|parent| parent.shard).collect::<Vec<_>>());
        self.reading = Reading::Parents(map, survey);
        Ok(())
    }

    fn inherit(&mut self, map: ShardMap, parents: &[Manifest]) -> Result<Attaching, AttachError> {
        // Until a parent has written a manifest for this map, an engine that knows no shared layers could take it over.
        if let Some(unaware) = parents.iter().find(|parent| parent.map_version < map.version) {
            return Ok(Attaching::Wait(Wait::Parent(unaware.shard)));
        }
        match derive(parents, self.span.shard, self.span.range) {
            Ok(manifest) => Ok(Attaching::Ready(Box::new(Start { manifest, map: Some(map), list: self.list.take() }))),
            Err(later @ DeriveError::NotYet { .. }) => Ok(Attaching::Wait(Wait::Positions(later))),
            Err(error) => Err(AttachError::Parents(error)),
        }
    }
}
