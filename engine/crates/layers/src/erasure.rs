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

/// An image above the horizon is spare if the changes since the image at the horizon have less than this fraction of its bytes
/// and of its values.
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
        let spare =
            map.layers().find(|layer| is_due(layer) && facts.lost.is_empty() && self.is_spare(map, layer, limits));
        spare.map_or(ErasureStep::Done, |image| ErasureStep::Remove(Edit::replace(&[*image], Vec::new(), &[])))
    }

    /// Whether `image` is the next one above the horizon, and so little has changed since the images at the horizon that ordinary
    /// compaction will not write it again. Those must be of this erasure: an older one may be damaged without anybody knowing.
    fn is_spare(&self, map: &LayerMap, image: &LayerDescription, limits: &Limits) -> bool {
        let is_next = |partition: &Partition| {
            partition.images.range(map.horizon().advance(1)..).next().is_some_and(|(_, next)| *next == image.piece())
        };
        let is_enough = |base: &LayerDescription| {
            let above = (Bound::Excluded(base.lsns.through), Bound::Unbounded);
            let mut changes = BTreeSet::new();
            for partition in map.partitions_in(base.keys.intersection(&map.keys())) {
                let (mut end, mut bands) = (base.lsns.through, 0);
                for delta in partition.deltas.range(above).filter_map(|(_, (_, piece))| map.piece(*piece)) {
                    bands += u32::from(delta.level > 0);
                    if delta.lsns.after > end || bands > limits.bands_max {
                        return false;
                    }
                    end = delta.lsns.through;
                    changes.extend((delta.values > 0).then_some((delta.piece(), delta.file_bytes, delta.values)));
                }
                if end < image.lsns.through {
                    return false;
                }
            }
            let (bytes, values) =
                changes.iter().fold((0, 0), |sum, (_, bytes, values)| (sum.0 + bytes, sum.1 + values));
            base.lsns.through >= self.through
                && bytes < base.file_bytes / SPARE_FRACTION
                && values < base.values / SPARE_FRACTION
        };
        map.partitions_in(image.keys.intersection(&map.keys())).all(|partition| {
            let base = || partition.image_at(map.horizon()).and_then(|(_, piece)| map.piece(piece));
            is_next(partition) && base().is_some_and(is_enough)
        })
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
