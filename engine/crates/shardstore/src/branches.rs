//! The branch list: which branches a lakebase has, which of them is main, and the steps that change that.
//!
//! Object storage has one object for each version, which is created once: of two steps from the same version only one is taken.
//! Every step may be repeated. Knows nothing about page servers or clocks. Bytes: `docs/formats/object-store.md`.

use alloc::{boxed::Box, collections::BTreeSet, string::String, vec::Vec};

use layers::BranchPoint;
use pgtypes::{BranchId, FrameSummary, Lsn, PgMajor, PgTimeline, SystemId};
use thiserror::Error;

use crate::map::{ShardMap, Span};

/// The most branches of a lakebase. A further one is refused.
pub const BRANCHES_MAX: usize = 1000;

/// The longest name of a branch: that of an object in Kubernetes.
pub const NAME_BYTES_MAX: usize = 253;

/// The latest removed branches that are remembered although they have no objects, so that a late request cannot make one again.
const REMOVED_KEPT: usize = 256;

/// A branch: a log of its own, whose shards began with the layers of its parent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Branch {
    pub id: BranchId,
    /// `None` for the first branch, which the import made. The parent may have been removed since.
    pub parent: Option<BranchId>,
    /// Unique in the list, or empty.
    pub name: String,
    /// The branch has every record of its parent that ends at or before this position. For the first branch, `start_lsn`.
    pub lsn: Lsn,
    /// Times for people and for the operator, in Unix milliseconds: of the last commit up to `lsn`, of the `Add`, and from
    /// which the operator may remove the branch. 0 is unknown, or never.
    pub commit_ms: u64,
    pub created_ms: u64,
    pub expires_ms: u64,
    /// Whether each of `shards` has a manifest. Until then the branch may come to name any layer.
    pub is_made: bool,
    /// Whether `pg_subscription` may have rows at `lsn`. It is `true` until the branch is made.
    pub has_subscriptions: bool,
    /// Whether the branch took over its parent's history before `lsn`.
    pub keeps_history: bool,
    pub system_id: SystemId,
    /// The major that writes its log: that of its parent's data at `lsn`, unless an upgrade has made the branch.
    pub major: PgMajor,
    /// Where its log begins, and PostgreSQL's timeline and next transaction id there.
    pub start_lsn: Lsn,
    pub timeline: PgTimeline,
    pub next_full_xid: u64,
    /// Its first shards, sorted by hashes. A shard map replaces them.
    pub shards: Vec<Span>,
}

/// The branches of a lakebase.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BranchList {
    /// Counts the steps. Version 0 has only the first branch, and no object.
    pub version: u64,
    /// The branch behind the lakebase's own endpoints.
    pub main: BranchId,
    /// In the order in which they were added.
    pub branches: Vec<Branch>,
    /// Removed branches, the latest last: all that still have objects, and at least the last [`REMOVED_KEPT`].
    pub removed: Vec<BranchId>,
}

/// A change of the branch list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BranchStep {
    /// Lists a branch that is not made yet. If its id is listed, the listed branch stays as it is.
    Add(Box<Branch>),
    /// Take it only when each shard of the branch has a manifest.
    Made { branch: BranchId, has_subscriptions: bool },
    /// `branch` becomes main in place of `from`, which gets `previous_expires_ms`.
    Main { branch: BranchId, from: BranchId, previous_expires_ms: u64 },
    /// Removes a branch, listed or not, and its children that are not made: only its page servers could make them. `stored` are
    /// the branches that have objects.
    Remove { branch: BranchId, stored: Vec<BranchId> },
}

/// A step does not fit the list, or a stored list breaks a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum BranchStepError {
    #[error("branch {0} was removed: make a new one, with another UUID")]
    Removed(BranchId),
    #[error("branch {0} is not made: make it first")]
    NotMade(BranchId),
    #[error("branch {0} has this name already: choose another name, or remove that branch")]
    NameTaken(BranchId),
    #[error("a lakebase has at most {BRANCHES_MAX} branches: remove one first")]
    TooMany,
    #[error("branch {0} is the main branch: make another one main first, or remove the whole lakebase")]
    IsMain(BranchId),
    #[error("the main branch is {0} now: look at the branches again")]
    OtherMain(BranchId),
    /// A rule for a branch or for the list is broken.
    #[error("{0}")]
    Bad(&'static str),
}

impl Branch {
    /// Every branch begins on the first timeline, which alone needs no history file. Its system identifier tells it from its parent.
    pub const FIRST_TIMELINE: PgTimeline = PgTimeline(1);

    /// The system identifier of a branch: FNV-1a of its id, made a positive `bigint` that is not 0.
    pub fn system_id_of(id: BranchId) -> SystemId {
        let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01B3);
        SystemId(id.0.iter().fold(0xCBF2_9CE4_8422_2325, mix) >> 2 | 1 << 62)
    }

    /// The shard map before the branch's first split or merge.
    pub fn first_map(&self) -> ShardMap {
        ShardMap::imported(self.shards.clone())
    }

    /// What the first manifests are derived with.
    pub fn point(&self) -> BranchPoint {
        let start = FrameSummary {
            record_end: self.start_lsn,
            record_start: Lsn::INVALID,
            timeline: self.timeline,
            max_full_xid: self.next_full_xid.saturating_sub(1),
            commit_timestamp: 0,
        };
        let Branch { id: branch, lsn: at, system_id, major, keeps_history, .. } = *self;
        BranchPoint { branch, at, start, system_id, major, keeps_history }
    }

    fn check(&self) -> Result<(), BranchStepError> {
        let broken = if self.name.len() > NAME_BYTES_MAX || self.name.chars().any(char::is_control) {
            "the name of a branch has at most 253 bytes, and no control characters"
        } else if self.first_map().check().is_err() {
            "the shards of a branch need different numbers, and have to have each hash once, in ascending order"
        } else if self.parent.is_some() && self.lsn >= self.start_lsn {
            "the log of a branch begins behind the position at which it leaves its parent"
        } else {
            return Ok(());
        };
        Err(BranchStepError::Bad(broken))
    }
}

impl BranchList {
    /// Version 0.
    pub fn imported(first: Branch) -> BranchList {
        BranchList { version: 0, main: first.id, branches: Vec::from([first]), removed: Vec::new() }
    }

    /// `None` for a branch that is not listed.
    pub fn get(&self, id: BranchId) -> Option<&Branch> {
        self.branches.iter().find(|branch| branch.id == id)
    }

    /// A branch that can be used.
    ///
    /// # Errors
    /// `Removed` or `NotMade`.
    pub fn made(&self, id: BranchId) -> Result<&Branch, BranchStepError> {
        self.get(id).filter(|branch| branch.is_made).ok_or_else(|| self.lacks(id))
    }

    /// The next version; `None` if this one has the step's result already.
    ///
    /// # Errors
    /// The step does not fit this version.
    pub fn after(&self, step: &BranchStep) -> Result<Option<BranchList>, BranchStepError> {
        let mut next = self.clone();
        match step {
            BranchStep::Add(new) if self.removed.contains(&new.id) => return Err(BranchStepError::Removed(new.id)),
            BranchStep::Add(new) if self.get(new.id).is_some() => {}
            BranchStep::Add(new) => {
                self.made(new.parent.ok_or(BranchStepError::Bad("only the first branch has no parent"))?)?;
                next.branches.push(Branch { is_made: false, has_subscriptions: true, ..Branch::clone(new) });
            }
            BranchStep::Made { branch, has_subscriptions } => {
                let listed = next.get_mut(*branch).ok_or_else(|| self.lacks(*branch))?;
                if !listed.is_made {
                    (listed.is_made, listed.has_subscriptions) = (true, *has_subscriptions);
                }
            }
            BranchStep::Main { branch, .. } if *branch == self.main => {}
            BranchStep::Main { branch, from, previous_expires_ms } => {
                self.made(*branch)?;
                if *from != self.main {
                    return Err(BranchStepError::OtherMain(self.main));
                }
                next.main = *branch;
                for (id, expires_ms) in [(*branch, 0), (*from, *previous_expires_ms)] {
                    next.get_mut(id).ok_or_else(|| self.lacks(id))?.expires_ms = expires_ms;
                }
            }
            BranchStep::Remove { branch, .. } if *branch == self.main => return Err(BranchStepError::IsMain(*branch)),
            BranchStep::Remove { branch, .. } if self.removed.contains(branch) => {}
            BranchStep::Remove { branch, stored } => next.remove(*branch, stored),
        }
        if next == *self {
            return Ok(None);
        }
        next.version += 1;
        next.check().map(|()| Some(next))
    }

    /// Checks the rules that every version keeps.
    ///
    /// # Errors
    /// The rule that is broken.
    pub fn check(&self) -> Result<(), BranchStepError> {
        let (mut ids, mut names) = (BTreeSet::new(), BTreeSet::new());
        if !self.branches.iter().map(|branch| &branch.id).chain(&self.removed).all(|id| ids.insert(id)) {
            return Err(BranchStepError::Bad("a branch is listed twice"));
        }
        // From the newest on, so that the error names the branch that had the name first.
        for branch in self.branches.iter().rev() {
            branch.check()?;
            if !branch.name.is_empty() && !names.insert(&branch.name) {
                return Err(BranchStepError::NameTaken(branch.id));
            }
        }
        if self.branches.len() > BRANCHES_MAX {
            return Err(BranchStepError::TooMany);
        }
        self.made(self.main).map(drop)
    }

    fn get_mut(&mut self, id: BranchId) -> Option<&mut Branch> {
        self.branches.iter_mut().find(|branch| branch.id == id)
    }

    fn lacks(&self, id: BranchId) -> BranchStepError {
        if self.removed.contains(&id) { BranchStepError::Removed(id) } else { BranchStepError::NotMade(id) }
    }

    fn remove(&mut self, id: BranchId, stored: &[BranchId]) {
        let latest = self.removed.split_off(self.removed.len().saturating_sub(REMOVED_KEPT));
        self.removed.retain(|old| stored.contains(old));
        self.removed.extend(latest);
        let unmade = self.branches.iter().filter(|branch| branch.parent == Some(id) && !branch.is_made);
        let gone: Vec<BranchId> = unmade.map(|branch| branch.id).chain([id]).collect();
        self.branches.retain(|branch| !gone.contains(&branch.id));
        self.removed.extend(gone);
    }
}
