//! Makes the first manifest of a shard, the *heir*, from the manifests of the shards that have its keys today, its *parents*.
//! The heir replaces its parents in a split or merge, or belongs to a new branch.
//!
//! No value is copied: the heir names pieces of the parents' layers. Knows nothing about when a shared layer may be removed: see
//! the crate `shardstore`.

use alloc::vec::Vec;

use pgtypes::{BranchId, FrameSummary, LogId, Lsn, PgMajor, SystemId};
use thiserror::Error;

use crate::{
    gc::collect,
    identity::{LayerDescription, LayerKind, LsnRange, ShardGeneration, ShardId},
    key::{HashRange, KeyRange},
    manifest::Manifest,
    map::{Edit, LayerMap, MapError},
};

/// Why no manifest can be derived.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum DeriveError {
    /// The parents have no position in common. Try again when the slower one has written its next layer.
    #[error("the layers of one parent end at {end}, and the history of another one begins at {horizon}")]
    NotYet {
        /// The lowest end of the parents' layers.
        end: Lsn,
        /// The highest horizon of the parents.
        horizon: Lsn,
    },
    /// The parents leave a gap in the heir's range, or overlap: the caller's fault.
    #[error("the parents do not have each hash of the shard exactly once")]
    Uncovered,
    /// The parents belong to different logs or PostgreSQL clusters: the caller's fault.
    #[error("the parents belong to different lakebases")]
    Unrelated,
    /// A branch cannot begin here yet. Try again when the parent has written its next layer.
    #[error("the layers of shard {} end at {end}, before {at}", shard.0)]
    Behind { shard: ShardId, end: Lsn, at: Lsn },
    /// A branch cannot begin here any more.
    #[error("{at} is before the history that is kept, which begins at {horizon}")]
    BeforeHistory { at: Lsn, horizon: Lsn },
    /// A parent's manifest is invalid.
    #[error(transparent)]
    Layers(#[from] MapError),
}

/// Where a branch leaves its parent, and how its own log begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BranchPoint {
    pub branch: BranchId,
    /// The branch has every record of its parent that ends at or before this position.
    pub at: Lsn,
    /// Summary of the branch's empty log, which begins behind `at`.
    pub start: FrameSummary,
    pub system_id: SystemId,
    pub major: PgMajor,
    /// Whether positions before `at` stay readable in the branch.
    pub keeps_history: bool,
}

/// The manifest from which the first owner of `heir` starts. Parents outside `range` are ignored. Generation and sequence are 0,
/// since no owner has written it yet.
///
/// It ends where the slowest parent ends, and the heir takes the WAL from there on. Its history begins at the highest horizon.
///
/// # Errors
/// [`DeriveError`].
pub fn derive(parents: &[Manifest], heir: ShardId, range: HashRange) -> Result<Manifest, DeriveError> {
    let mut parents: Vec<&Manifest> = parents.iter().filter(|parent| parent.range.overlaps(&range)).collect();
    parents.sort_by_key(|parent| parent.range.begin);
    let (Some(first), Some(last)) = (parents.first(), parents.last()) else { return Err(DeriveError::Uncovered) };
    let has_gap = parents.windows(2).any(|pair| pair[0].range.end != pair[1].range.begin);
    if has_gap || first.range.begin > range.begin || last.range.end < range.end {
        return Err(DeriveError::Uncovered);
    }
    let facts = |of: &Manifest| (of.log, of.system_id, of.major, of.stripe_blocks, of.segment_bytes, of.checksums);
    if parents.iter().any(|parent| facts(parent) != facts(first)) {
        return Err(DeriveError::Unrelated);
    }
    let slowest = parents.iter().min_by_key(|parent| parent.through.record_end).unwrap_or(first);
    let end = slowest.through.record_end;
    let horizon = parents.iter().map(|parent| parent.horizon).fold(Lsn::INVALID, Lsn::max);
    if end < horizon {
        return Err(DeriveError::NotYet { end, horizon });
    }
    let pieces = parents.iter().flat_map(|parent| {
        let keys = parent.range.keys().intersection(&range.keys());
        parent.layers.iter().filter_map(move |layer| cut(layer, keys, end))
    });
    Ok(Manifest {
        shard: heir,
        generation: ShardGeneration(0),
        sequence: 0,
        range,
        horizon,
        next_layer: 1,
        map_version: parents.iter().map(|parent| parent.map_version).fold(0, u64::max),
        knows_branches: parents.iter().any(|parent| parent.knows_branches),
        has_length_lists: parents.iter().any(|parent| parent.has_length_lists),
        layers: pieces.collect(),
        ..**slowest
    })
}

/// The first manifest of a shard of a new branch, as generation 0 writes it. `parents` are all serving shards of the parent branch.
///
/// `bridge` is the shard's first own layer: a delta layer with all keys of `range`, from `point.at` to the start of the log.
///
/// # Errors
/// [`DeriveError`], but not `NotYet`.
pub fn derive_branch(
    parents: &[Manifest],
    point: &BranchPoint,
    range: HashRange,
    bridge: LayerDescription,
) -> Result<Manifest, DeriveError> {
    let at = point.at;
    let oldest = point.check(parents)?;
    let horizon = if point.keeps_history { oldest } else { at };
    let whole = derive(parents, bridge.id.shard, range)?;
    let pieces = whole.layers.iter().filter_map(|layer| cut(layer, range.keys(), at));
    let mut map = LayerMap::new(range.keys(), horizon);
    map.apply(&Edit { remove: Vec::new(), add: pieces.chain([bridge]).collect() })?;
    map.apply(&collect(&map))?;
    Ok(Manifest {
        log: LogId { branch: point.branch, ..whole.log },
        sequence: 1,
        system_id: point.system_id,
        major: point.major,
        horizon,
        through: point.start,
        next_layer: bridge.id.number + 1,
        map_version: 0,
        knows_branches: true,
        layers: map.layers().copied().collect(),
        ..whole
    })
}

impl BranchPoint {
    /// Checks that all `parents` can be read as of the branch point; returns the oldest position that all of them have.
    ///
    /// # Errors
    /// `BeforeHistory` or `Behind`.
    pub fn check(&self, parents: &[Manifest]) -> Result<Lsn, DeriveError> {
        let (at, horizon) = (self.at, parents.iter().map(|parent| parent.horizon).fold(Lsn::INVALID, Lsn::max));
        if at < horizon {
            return Err(DeriveError::BeforeHistory { at, horizon });
        }
        match parents.iter().find(|parent| parent.through.record_end < at) {
            Some(slow) => Err(DeriveError::Behind { shard: slow.shard, end: slow.through.record_end, at }),
            None => Ok(horizon),
        }
    }
}

/// The piece of `layer` within `keys` and up to `end`; `None` if it has no part there.
///
/// Pieces of one layer that come from two parents stay apart, also where they touch: each parent may have extended its piece to
/// other positions, and compaction works on layers with equal keys.
fn cut(layer: &LayerDescription, keys: KeyRange, end: Lsn) -> Option<LayerDescription> {
    let keys = layer.keys.intersection(&keys);
    let is_later = match layer.kind {
        LayerKind::Delta => layer.lsns.after >= end,
        LayerKind::Image => layer.lsns.through > end,
    };
    let lsns = LsnRange { through: layer.lsns.through.min(end), ..layer.lsns };
    let is_cut = layer.is_cut || (keys, lsns) != (layer.keys, layer.lsns);
    (!keys.is_empty() && !is_later).then_some(LayerDescription { keys, lsns, is_cut, ..*layer })
}
