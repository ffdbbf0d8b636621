//! Erasure: the compactions after which no layer has a value that only positions before a given one could read.
//!
//! Ordinary compaction waits until it pays, so dropped pages and deleted rows could stay for ever. Erasure takes three steps, of
//! which the second and third alternate: it merges old layers of level 0, writes images at the horizon, which [`crate::collect`]
//! answers by removing the layers below, and writes the bands that reach across such an image again without their older values.
//! Knows nothing about time: see `shardstore/src/work.rs`, and `docs/internals/erasure.md` for the reasons.

use alloc::{collections::BTreeSet, vec::Vec};
use core::ops::Bound;

use pgtypes::Lsn;

use crate::{
    compaction::{Choice, LayerFacts, Limits, MergeTask, level0_task},
    identity::{LayerDescription, LayerKind, LsnRange},
    key::KeyRange,
    map::{Edit, LayerMap, Partition},
};

/// An image above the horizon is spare if the delta layers beneath it have less than this fraction of its bytes and of its values.
const SPARE_FRACTION: u64 = 8;

/// What is to be erased.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Erasure {
    /// Whatever was deleted up to this position goes. It is at or below the horizon.
    pub through: Lsn,
    /// Whether layers of other branches are a reason for work. If not, they are written again only with the shard's own changes.
    pub of_inherited: bool,
}

/// What an [`Erasure`] needs next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ErasureStep {
    /// Never [`Choice::Nothing`].
    Compact(Choice),
    /// An image goes that no read needs.
    Remove(Edit),
    Done,
    /// All that is left needs a lost layer.
    Blocked,
}

impl Erasure {
    /// The next step. Ask again after each edit of the map, once [`crate::collect`] has nothing to remove.
    pub fn next_step(&self, map: &LayerMap, limits: &Limits, facts: &LayerFacts) -> ErasureStep {
        let is_due = |layer: &LayerDescription| self.of_inherited || layer.id.branch == facts.branch;
        let is_lost = |layer: &LayerDescription| facts.lost.contains(&layer.id);
        let mut is_blocked = false;
        let bands = map.layers().filter(|layer| layer.kind == LayerKind::Delta && layer.level > 0 && is_due(layer));
        for band in bands.filter(|band| band.lsns.after < map.horizon()) {
            match upper_part(map, band) {
                Some(_) if is_lost(band) => is_blocked = true,
                Some(task) => return ErasureStep::Compact(Choice::Merge(task)),
                None => {}
            }
        }
        for (keys, image) in bases(map).into_iter().filter(|(_, image)| image.lsns.through < self.through) {
            let above = (Bound::Excluded(image.lsns.through), Bound::Unbounded);
            let deltas = map.partitions_in(keys).flat_map(|partition| partition.deltas.range(above));
            let mut deltas = deltas.filter_map(|(_, (_, piece))| map.piece(*piece));
            // A file that has other keys, too, keeps their deleted pages for as long as these keys need it.
            let is_shared = is_due(image) && (image.is_cut || image.keys.intersection(&map.keys()) != keys);
            if !is_shared && !deltas.any(|delta| is_due(delta) && facts.has_values_by(delta, self.through)) {
                continue;
            }
            // An image above a layer of level 0 would let the older values go on which the merge of that layer builds.
            if level0_begin(map) < map.horizon() {
                let task = level0_task(map, &Limits { level0_max: 0, band_bytes_min: 0, ..*limits }, facts);
                return task.map_or(ErasureStep::Blocked, |task| ErasureStep::Compact(Choice::Merge(task)));
            }
            if map.layers_at(keys, map.horizon()).any(is_lost) {
                is_blocked = true;
            } else {
                // Not at `through`: below the horizon, merges may have dropped values.
                return ErasureStep::Compact(Choice::Images { keys, lsn: map.horizon() });
            }
        }
        if is_blocked {
            return ErasureStep::Blocked;
        }
        // The history never passes the newest commit, so an idle shard would keep such a second copy of its pages for good.
        let spare = map.layers().find(|layer| is_due(layer) && facts.lost.is_empty() && is_spare(map, layer));
        spare.map_or(ErasureStep::Done, |image| ErasureStep::Remove(Edit::replace(&[*image], Vec::new(), &[])))
    }
}

/// The position after which the layers of level 0 begin; [`Lsn::MAX`] if there are none. While the horizon stays at or below it, an
/// [`Erasure`] need not merge them again.
pub fn level0_begin(map: &LayerMap) -> Lsn {
    let level0 = map.layers().filter(|layer| layer.kind == LayerKind::Delta && layer.level == 0);
    level0.map(|layer| layer.lsns.after).min().unwrap_or(Lsn::MAX)
}

/// The images on which reads at the horizon build, each with the neighbouring keys for which they do.
fn bases(map: &LayerMap) -> Vec<(KeyRange, &LayerDescription)> {
    let mut bases: Vec<(KeyRange, &LayerDescription)> = Vec::new();
    for (keys, partition) in map.partitions() {
        let Some(image) = partition.image_at(map.horizon()).and_then(|(_, piece)| map.piece(piece)) else { continue };
        match bases.last_mut() {
            Some((last, of_last)) if last.end == keys.begin && *of_last == image => last.end = keys.end,
            _ => bases.push((keys, image)),
        }
    }
    bases
}

/// Whether `image` lies above the horizon, and few changes lead to it from the images at the horizon.
fn is_spare(map: &LayerMap, image: &LayerDescription) -> bool {
    if image.kind != LayerKind::Image || image.lsns.through <= map.horizon() {
        return false;
    }
    let mut between = BTreeSet::new();
    for partition in map.partitions_in(image.keys.intersection(&map.keys())) {
        let Some((mut lsn, _)) = partition.image_at(map.horizon()) else { return false };
        while lsn < image.lsns.through {
            let Some((lsns, piece)) = partition.delta_at(lsn.advance(1)) else { return false };
            between.insert(piece);
            lsn = lsns.through;
        }
    }
    let changes = between.into_iter().filter_map(|piece| map.piece(piece)).filter(|delta| delta.values > 0);
    let (bytes, values) =
        changes.fold((0, 0), |(bytes, values), delta| (bytes + delta.file_bytes, values + delta.values));
    bytes < image.file_bytes / SPARE_FRACTION && values < image.values / SPARE_FRACTION
}

/// The merge that writes `band` again without the positions that images hide from all reads; `None` if it has none.
fn upper_part(map: &LayerMap, band: &LayerDescription) -> Option<MergeTask> {
    let keys = band.keys.intersection(&map.keys());
    let base = |partition: &Partition| partition.image_at(map.horizon()).map_or(Lsn::INVALID, |(lsn, _)| lsn);
    let after = map.partitions_in(keys).map(base).min()?;
    let lsns = LsnRange { after, ..band.lsns };
    // The band has its images already.
    let limits = Limits { chain_max: u32::MAX, ..Limits::DEFAULT };
    (band.lsns.after < after && after < lsns.through)
        .then(|| MergeTask::uncut(Vec::from([*band]), band.level, keys, lsns, &limits))
}
