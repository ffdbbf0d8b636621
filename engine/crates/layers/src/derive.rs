//! Makes the first manifest of a shard, the *heir*, from the manifests of the shards that have its keys today, its *parents*.
//!
//! No value is copied: the heir names pieces of the parents' layers. Knows nothing about when a shared layer may be removed: see
//! the crate `shardstore`.

use alloc::vec::Vec;

use pgtypes::Lsn;
use thiserror::Error;

use crate::{
    identity::{LayerDescription, LayerKind, LsnRange, ShardGeneration, ShardId},
    key::{HashRange, KeyRange},
    manifest::Manifest,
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
    let facts = |of: &Manifest| (of.log, of.system_id, of.stripe_blocks, of.segment_bytes, of.checksums);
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
        layers: pieces.collect(),
        ..**slowest
    })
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
