//! Decides what to compact. The page server does the work, with [`crate::Merge`], [`crate::SplitWriter`] and redo.
//!
//! *Level 0* are frozen layers with all keys of the shard. Compaction merges them and cuts the result at the bounds of the image
//! layers, the *tiles*, so that the compacted delta layers of a tile (its *bands*) have the same keys. Bands lie one above the
//! other. They are merged, or hidden by a new image that lets [`crate::collect`] remove them, only for one of these reasons:
//!
//! - The tile has more than [`Limits::bands_max`] bands.
//! - Reads have spent as much on the bands as it costs to write them again ([`read_cost_bytes`]).
//! - The history has ended within bands that are as large as the image.
//! - The indexes of the shard exceed [`Limits::index_bytes_max`], and the tile has many records.
//! - Deleted data has to go: see `erasure.rs`.
//!
//! Each band is an upload, however small. So a shard with many tiles *gathers* level 0 until it has [`Limits::band_bytes_min`] for
//! each tile: it merges the newest layers into a *row* of level 0, which is cut by size only and counts as one layer. A shard with
//! few tiles gathers only small layers above much larger ones, so that a few commits do not make it write the end of a load again.
//!
//! Loads and bulk updates make *self-contained* bands ([`crate::Index::is_self_contained`]). Merging these speeds up no read.
//!
//! How many layers a read visits, and how often a value is written: `docs/formats/layers.md`, `tests/all/shape.rs`.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use pgtypes::{BranchId, Lsn};

use crate::{
    filter::KeyHash,
    identity::{LayerDescription, LayerId, LayerKind, LsnRange, PieceId},
    index::Values,
    index_size::index_bytes_of,
    key::{Key, KeyKind, KeyRange, Slru},
    map::LayerMap,
    plan::{Indexes, PlanError},
};

/// While a branch has inherited this many times the bytes of level 0 that it has written, this many times as many layers may wait
/// for a merge. Otherwise every new branch would at once copy its parent's newest layers, even if it is never written to.
const INHERITED_FACTOR: u64 = 4;

/// Self-contained bands bring their tile a new image at this many times the bytes of the old one. That image is needed only to cut
/// a growing tile, and to let dropped and overwritten pages go. A higher factor saves nothing: the bands are merged more often.
const SELF_CONTAINED_FACTOR: u64 = 2;

/// Level 0 is cut into bands at this size, however many tiles there are. This bounds the time of a merge, and what a new branch or
/// shard has to write again.
const GATHERED_BYTES_MAX: u64 = 1 << 30;

/// Large layers of level 0 wait while they have this many times the bytes of the newer ones, and at least [`WAITING_BANDS_MIN`] times
/// [`Limits::band_bytes_min`]: smaller ones are merged in milliseconds.
const WAITING_FACTOR: u64 = 4;
const WAITING_BANDS_MIN: u64 = 8;

/// Compaction writes about so many bytes with the processor time in which a read gets a further block, or applies a value.
const BLOCK_COST_BYTES: u64 = 4096;
const VALUE_COST_BYTES: u64 = 32;

/// A read within a merged layer may need this many times [`Limits::chain_max`] values. Only branches and lagging replicas read
/// there, and an image of a hot page takes as much room as a hundred of its records.
pub const HISTORY_CHAIN_FACTOR: u32 = 4;

/// The limits at which compaction starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Layers of level 0 that may wait for a merge, at least 1. One more may wait while all are gathered, and as many again above
    /// large ones. A read visits all of them.
    pub level0_max: u32,
    /// Level 0 is gathered until it has this many bytes for each tile; 0 switches that off.
    pub band_bytes_min: u64,
    /// A shard with fewer tiles does not gather: its bands are hardly more uploads than the gathered layers would be.
    pub gathering_tiles_min: u32,
    /// Compacted delta layers above a tile's image, at least 1. A read visits all of them.
    pub bands_max: u32,
    /// A merge leaves out a band if all newer ones together have less than 1/`band_ratio` of its bytes; at least 1. A higher ratio
    /// gives fewer bands, and values are written more often.
    pub band_ratio: u32,
    /// Values of one key that a read of its newest version may need from compacted layers.
    /// Where a merge finds more, it writes an image of the page.
    pub chain_max: u32,
    /// Values in a tile's bands, for each page of its image, from which reads or the memory of indexes can call for a new image.
    pub values_per_page_max: u32,
    /// Memory for the indexes that reads of the newest pages need.
    pub index_bytes_max: u64,
    /// Layers that one merge reads at a time, at most.
    pub merge_layers_max: u32,
}

impl Limits {
    /// With these limits a read visits at most 4 + 4 + 1 layers, one more in a shard that gathers, and four more above the end of a
    /// load.
    pub const DEFAULT: Limits = Limits {
        level0_max: 4,
        band_bytes_min: 512 << 10,
        gathering_tiles_min: 16,
        bands_max: 4,
        band_ratio: 2,
        chain_max: 64,
        values_per_page_max: 12,
        index_bytes_max: 384 << 20,
        merge_layers_max: 16,
    };
}

/// What a page server knows about its layers besides their descriptions.
#[derive(Clone, Default, Debug)]
pub struct LayerFacts {
    /// The shard's branch. Writing the layers of another branch again would not let them go.
    pub branch: BranchId,
    /// Layers that cannot be read: they are not merged, and their tile gets no image. All other tiles are still compacted.
    pub lost: BTreeSet<LayerId>,
    /// Layers that are known to be [so](crate::Index::is_self_contained). One that is missing here is compacted sooner.
    pub self_contained: BTreeSet<LayerId>,
    /// What reads have spent on each layer: the sum of [`read_cost_bytes`].
    pub read_costs: BTreeMap<LayerId, u64>,
    /// [`crate::Index::oldest`] of the layers for which it is known. One that is missing here is erased sooner.
    pub oldest: BTreeMap<LayerId, Lsn>,
}

impl LayerFacts {
    /// For a shard of `branch` whose layers were never read.
    pub fn new(branch: BranchId) -> LayerFacts {
        LayerFacts { branch, ..LayerFacts::default() }
    }

    /// Whether the delta layer may have a value at or below `lsn`. Values behind a cut count as of the cut.
    pub(crate) fn has_values_by(&self, layer: &LayerDescription, lsn: Lsn) -> bool {
        let oldest = self.oldest.get(&layer.id).map_or(layer.lsns.after.advance(1), |oldest| *oldest);
        layer.values > 0 && oldest.min(layer.lsns.through) <= lsn
    }

    /// Whether reads have spent as much on `layers` as it costs to write them again, with `further_bytes`. If all are inherited,
    /// they must have spent [`INHERITED_FACTOR`] times as much: a branch that only reads would otherwise soon copy its parent.
    fn have_reads_paid(&self, layers: &[&LayerDescription], further_bytes: u64) -> bool {
        let spent: u64 = layers.iter().filter_map(|layer| self.read_costs.get(&layer.id)).sum();
        let factor = if layers.iter().any(|layer| layer.id.branch == self.branch) { 1 } else { INHERITED_FACTOR };
        spent >= factor * (further_bytes + layers.iter().map(|layer| layer.file_bytes).sum::<u64>())
    }
}

/// What a read spends on a layer beyond the one block of an image, as bytes that compaction could write instead.
pub fn read_cost_bytes(further_blocks: u64, values: u64) -> u64 {
    further_blocks * BLOCK_COST_BYTES + values * VALUE_COST_BYTES
}

/// The next task of compaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Choice {
    Nothing,
    /// Write the values of these delta layers into a row of new ones, which replace them.
    Merge(MergeTask),
    /// Write the pages of `keys` as of `lsn` into a row of image layers. They replace no layer.
    Images {
        /// The keys of a tile.
        keys: KeyRange,
        /// End of the tile's newest band, or the horizon.
        lsn: Lsn,
    },
}

/// Delta layers to merge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeTask {
    /// Oldest first; those with equal positions in the order of their keys. Together they cover `keys` and `lsns`. Read only the
    /// values that each one [covers](LayerDescription::covers), and that lie within `lsns`: an image hides older ones.
    pub layers: Vec<LayerDescription>,
    /// The level of the new layers: 0 if they are gathered, 1 if they are bands.
    pub level: u8,
    /// The keys that the new layers cover.
    pub keys: KeyRange,
    /// The LSNs that the new layers cover.
    pub lsns: LsnRange,
    /// Keys at which a new layer begins, in addition to the beginning of `keys`.
    pub cuts: BTreeSet<Key>,
    /// Existing delta layers, by first key, that the merge may extend to later positions instead of writing empty layers: see
    /// [`crate::Split::beneath`].
    pub beneath: BTreeMap<Key, LayerDescription>,
    /// [`Limits::chain_max`]; with `u32::MAX` the merge writes no images.
    pub chain_max: u32,
}

/// Decides what to compact next. Ask again after each edit of the map.
///
/// Merging the bands of a tile comes before level 0. So at most [`Limits::bands_max`] + 1 bands lie between two images, even
/// after a backlog and for reads at old positions.
pub fn choose(map: &LayerMap, limits: &Limits, facts: &LayerFacts) -> Choice {
    let tile = tile_tasks(map, limits, facts).next();
    tile.or_else(|| level0_task(map, limits, facts).map(Choice::Merge)).unwrap_or(Choice::Nothing)
}

/// The next task of each tile that has one, in the order in which [`choose`] takes the tiles. None depends on another.
pub fn tile_tasks<'a>(
    map: &'a LayerMap,
    limits: &'a Limits,
    facts: &'a LayerFacts,
) -> impl Iterator<Item = Choice> + 'a {
    let index_bytes: u64 = map.layers_at(map.keys(), map.through()).map(index_bytes_of).sum();
    let lacks_memory = index_bytes > limits.index_bytes_max;
    tiles(map).filter_map(move |tile| tile.task(map, limits, facts, lacks_memory))
}

/// Estimates the bytes of the new layers: as many as the old ones have. Images that a merge inserts can make it more.
pub fn new_bytes(map: &LayerMap, choice: &Choice) -> u64 {
    let mut layers = BTreeSet::new();
    match choice {
        Choice::Nothing => {}
        Choice::Merge(task) => layers.extend(task.layers.iter().map(LayerDescription::piece)),
        Choice::Images { keys, lsn } => {
            for partition in map.partitions_in(*keys) {
                let image = partition.image_at(*lsn);
                let after = image.map_or(Lsn::INVALID, |(lsn, _)| lsn);
                let above =
                    partition.deltas.range((core::ops::Bound::Excluded(after), core::ops::Bound::Included(*lsn)));
                layers.extend(image.map(|(_, id)| id));
                layers.extend(above.map(|(_, (_, id))| *id));
            }
        }
    }
    layers.iter().filter_map(|id| map.piece(*id)).map(|layer| layer.file_bytes).sum()
}

/// The most layers of level 0 that a read of one key visits. A shard has fewer of those than layers if rows were gathered, or if it
/// has inherited from several shards.
pub fn level0_height<'a>(layers: impl Iterator<Item = &'a LayerDescription>) -> usize {
    let level0 = layers.filter(|layer| layer.kind == LayerKind::Delta && layer.level == 0);
    let mut bounds: Vec<(Key, isize)> =
        level0.flat_map(|layer| [(layer.keys.begin, 1), (layer.keys.end, -1)]).collect();
    bounds.sort_unstable();
    let (mut height, mut most) = (0usize, 0);
    for (_, step) in bounds {
        height = height.saturating_add_signed(step);
        most = most.max(height);
    }
    most
}

pub(crate) fn level0_task(map: &LayerMap, limits: &Limits, facts: &LayerFacts) -> Option<MergeTask> {
    let is_level0 = |layer: &&LayerDescription| layer.kind == LayerKind::Delta && layer.level == 0;
    let mut layers: Vec<&LayerDescription> = map.layers().filter(is_level0).collect();
    layers.sort_by_key(|layer| layer.lsns);
    let mut rows: Vec<Row<'_>> = layers.chunk_by(|left, right| is_same_row(left, right)).map(Row).collect();
    let rows_max = u64::from(limits.level0_max) * if is_mostly_inherited(&layers) { INHERITED_FACTOR } else { 1 };
    if level0_height(layers.iter().copied()) as u64 <= rows_max {
        return None;
    }
    let first_lost = rows.iter().position(|row| row.0.iter().any(|layer| facts.lost.contains(&layer.id)));
    if first_lost.is_none()
        && let Some((gathered, gathered_max)) = gathered_rows(map, limits, facts, &rows, rows_max)
    {
        return if gathered.len() as u64 > gathered_max { gathering_task(map, limits, gathered) } else { None };
    }
    // Merge only the layers below a lost layer: merged layers above it would never be compacted further, and would pile up.
    rows.truncate(first_lost.unwrap_or(rows.len()));
    // Layers of former shards (before a split or merge) have other keys, or leave a gap: merge them separately.
    let keys = rows.first()?.keys();
    rows.retain(|row| row.keys() == keys);
    let run = rows.windows(2).take_while(|pair| pair[0].lsns().through == pair[1].lsns().after);
    let count = (1 + run.count()).min(limits.merge_layers_max.max(2) as usize);
    let (layers, lsns) = joined(&rows[..count]);
    let keys = keys.intersection(&map.keys());
    let cuts = tiles(map).map(|tile| tile.keys.begin).filter(|cut| keys.contains(*cut) && *cut > keys.begin).collect();
    let newest = tiles(map).filter_map(|tile| tile.bands.last().and_then(|(_, id)| map.piece(*id)).copied());
    let beneath = newest.filter(|band| band.lsns.through == lsns.after);
    let beneath = beneath.map(|band| (band.keys.begin, band)).collect();
    Some(MergeTask { layers, level: 1, keys, lsns, cuts, beneath, chain_max: limits.chain_max })
}

/// A frozen layer, or the layers that one merge has gathered, in the order of their keys. Never empty.
struct Row<'a>(&'a [&'a LayerDescription]);

impl Row<'_> {
    fn keys(&self) -> KeyRange {
        KeyRange { begin: self.0[0].keys.begin, end: self.0[self.0.len() - 1].keys.end }
    }

    fn lsns(&self) -> LsnRange {
        self.0[0].lsns
    }

    fn bytes(&self) -> u64 {
        self.0.iter().map(|layer| layer.file_bytes).sum()
    }
}

/// Whether one merge wrote `right` directly after `left`.
fn is_same_row(left: &LayerDescription, right: &LayerDescription) -> bool {
    let next = LayerId { number: left.id.number.wrapping_add(1), ..left.id };
    right.id == next && left.lsns == right.lsns && left.keys.end == right.keys.begin
}

/// The layers of consecutive rows, and their positions.
fn joined(rows: &[Row<'_>]) -> (Vec<LayerDescription>, LsnRange) {
    let lsns = LsnRange { after: rows[0].lsns().after, through: rows[rows.len() - 1].lsns().through };
    (rows.iter().flat_map(|row| row.0).map(|layer| **layer).collect(), lsns)
}

/// The newest rows that are gathered for now, and how many of them there may be; `None` if level 0 is to be cut into bands.
fn gathered_rows<'a, 'b>(
    map: &LayerMap,
    limits: &Limits,
    facts: &LayerFacts,
    rows: &'a [Row<'b>],
    rows_max: u64,
) -> Option<(&'a [Row<'b>], u64)> {
    // Rows of former shards, and those below a copied database, do not wait: they cannot be merged with the others.
    let are_whole = rows.iter().all(|row| row.keys().intersection(&map.keys()) == map.keys());
    let are_connected = rows.windows(2).all(|pair| pair[0].lsns().through == pair[1].lsns().after);
    if !are_whole || !are_connected || limits.band_bytes_min == 0 {
        return None;
    }
    let bytes = |rows: &[Row<'_>]| rows.iter().map(Row::bytes).sum::<u64>();
    let tile_count = tiles(map).count() as u64;
    if tile_count >= u64::from(limits.gathering_tiles_min) {
        let bytes_wanted = tile_count.saturating_mul(limits.band_bytes_min).min(GATHERED_BYTES_MAX);
        return (bytes(rows) < bytes_wanted).then_some((rows, rows_max + 1));
    }
    let large_bytes_min = limits.band_bytes_min.saturating_mul(WAITING_BANDS_MIN);
    let mut splits = (1..rows.len()).take(limits.level0_max as usize).map(|count| rows.split_at(count));
    let (large, small) =
        splits.find(|(large, small)| bytes(large) > large_bytes_min.max(bytes(small) * WAITING_FACTOR))?;
    let (oldest, large) = (large[0].0[0], large.iter().flat_map(|row| row.0).copied().collect::<Vec<_>>());
    let has_expired = oldest.id.branch == facts.branch && oldest.lsns.through <= map.horizon();
    (!has_expired && !facts.have_reads_paid(&large, 0)).then_some((small, limits.level0_max.into()))
}

/// Merges the newest of `rows` into one, by the same rule as bands.
fn gathering_task(map: &LayerMap, limits: &Limits, rows: &[Row<'_>]) -> Option<MergeTask> {
    let sizes: Vec<u64> = rows.iter().map(Row::bytes).collect();
    let (layers, lsns) = joined(&rows[first_to_merge(&sizes, true, limits)?..]);
    Some(MergeTask::uncut(layers, 0, map.keys(), lsns, limits))
}

/// Whether the layers of level 0, oldest first, are mostly those of other branches. The newest one is always the branch's own.
fn is_mostly_inherited(layers: &[&LayerDescription]) -> bool {
    let own = layers.last().map(|layer| layer.id.branch);
    let bytes = |is_own| {
        layers
            .iter()
            .filter(|layer| (Some(layer.id.branch) == own) == is_own)
            .map(|layer| layer.file_bytes)
            .sum::<u64>()
    };
    bytes(true).saturating_mul(INHERITED_FACTOR) < bytes(false)
}

/// A *tile*: the neighbouring key ranges of the layer map that have the same newest image layer.
struct Tile<'a> {
    keys: KeyRange,
    image: &'a LayerDescription,
    /// The compacted delta layers above the tile's image, in all its partitions, up to the first layer that is not merged yet.
    /// The layers of a copied database count as compacted, but are left out while unmerged layers lie below them: a new image
    /// would hide those layers in this tile only, and their merge would then lack the older values that it builds on.
    bands: BTreeSet<(Lsn, PieceId)>,
    /// The position up to which the whole tile is covered by compacted delta layers (*bands*).
    through: Lsn,
    /// The most compacted delta layers above any key of the tile.
    height: usize,
}

fn tiles(map: &LayerMap) -> impl Iterator<Item = Tile<'_>> + '_ {
    let mut partitions = map.partitions().peekable();
    core::iter::from_fn(move || {
        let mut tile: Option<Tile<'_>> = None;
        loop {
            let newest = |partition: &crate::map::Partition| partition.images.last_key_value().map(|(_, id)| *id);
            let (keys, partition) = partitions.peek()?;
            let id = newest(partition);
            if tile.as_ref().is_some_and(|tile| Some(tile.image.piece()) != id) {
                return tile;
            }
            if let Some(image) = id.and_then(|id| map.piece(id)) {
                let above = partition
                    .deltas
                    .range((core::ops::Bound::Excluded(image.lsns.through), core::ops::Bound::Unbounded));
                let above: Vec<_> = above
                    .map(|(through, (_, id))| (*through, *id))
                    .take_while(|(_, id)| map.piece(*id).is_some_and(|layer| layer.level > 0))
                    .collect();
                let through = above.last().map_or(image.lsns.through, |(through, _)| *through);
                let tile = tile.get_or_insert(Tile { keys: *keys, image, bands: BTreeSet::new(), through, height: 0 });
                tile.keys.end = keys.end;
                tile.through = tile.through.min(through);
                tile.height = tile.height.max(above.len());
                tile.bands.extend(above);
            }
            partitions.next();
            if partitions.peek().is_none() {
                return tile;
            }
        }
    })
}

impl Tile<'_> {
    /// The tile's next task. `lacks_memory`: whether the shard's indexes exceed [`Limits::index_bytes_max`].
    fn task(&self, map: &LayerMap, limits: &Limits, facts: &LayerFacts, lacks_memory: bool) -> Option<Choice> {
        if self.through <= self.image.lsns.through {
            return None;
        }
        let bands: Vec<_> = self.bands.iter().filter_map(|(_, id)| map.piece(*id)).collect();
        let aligned = bands.iter().all(|band| band.keys.intersection(&map.keys()) == self.keys);
        let can_merge = aligned && bands.windows(2).all(|pair| pair[0].lsns.through == pair[1].lsns.after);
        let all = bands.iter().copied();
        let own = all.clone().filter(|band| band.id.branch == facts.branch);
        let is_large = self.is_outweighed_by(all.clone(), facts);
        let is_worn = is_large || self.has_many_values(all, limits);

        let for_height = self.height > limits.bands_max as usize && (is_large || !can_merge);
        let for_reads = is_worn && facts.have_reads_paid(&bands, self.image.file_bytes);
        // Not the band's end: that moves on with each merge, also with one that has no values for this tile.
        let for_history = self.is_outweighed_by(own.clone().filter(|band| band.lsns.after < map.horizon()), facts);
        // A load would otherwise write its growing tile again and again.
        let for_memory =
            lacks_memory && self.has_many_values(own.filter(|band| !facts.self_contained.contains(&band.id)), limits);
        let is_whole = bands.iter().chain([&self.image]).all(|layer| !facts.lost.contains(&layer.id));
        if is_whole && (for_height || for_reads || for_history || for_memory) {
            return Some(Choice::Images { keys: self.keys, lsn: self.through });
        }
        if !can_merge {
            return None;
        }
        // Merges the bands above a lost one, so that they stay few: pages with an image or init record there can still be read.
        let bands = above(&bands, &facts.lost);
        let is_high = bands.len() > limits.bands_max as usize;
        let bands = if is_high { bands } else { above(bands, &facts.self_contained) };
        let sizes: Vec<u64> = bands.iter().map(|band| band.file_bytes).collect();
        let bands = &bands[first_to_merge(&sizes, is_high, limits)?..];
        // Reads of a worn tile mostly pay for its records, which only an image saves them.
        let for_reads = !(is_worn && is_whole) && facts.have_reads_paid(bands, 0);
        if !is_high && !for_reads {
            return None;
        }
        // A band can reach across an image that erasure wrote. The layers below that image are gone.
        let hidden = if self.image.lsns.through <= map.horizon() { self.image.lsns.through } else { Lsn::INVALID };
        let lsns = LsnRange { after: bands[0].lsns.after.max(hidden), through: bands[bands.len() - 1].lsns.through };
        Some(Choice::Merge(MergeTask::uncut(bands.iter().copied().copied().collect(), 1, self.keys, lsns, limits)))
    }

    /// Whether `bands` have as many bytes as the image.
    fn is_outweighed_by<'a>(&self, bands: impl Iterator<Item = &'a LayerDescription>, facts: &LayerFacts) -> bool {
        let weight = |band: &LayerDescription| match facts.self_contained.contains(&band.id) {
            true => band.file_bytes / SELF_CONTAINED_FACTOR,
            false => band.file_bytes,
        };
        bands.filter(|band| band.values > 0).map(weight).sum::<u64>() >= self.image.file_bytes.max(1)
    }

    /// Whether `bands` have [`Limits::values_per_page_max`] values for each page of the image.
    fn has_many_values<'a>(&self, bands: impl Iterator<Item = &'a LayerDescription>, limits: &Limits) -> bool {
        let values_max = self.image.values.saturating_mul(limits.values_per_page_max.into());
        bands.map(|band| band.values).sum::<u64>() >= values_max.max(1)
    }
}

/// The bands that are newer than all of `layers`. `bands` are oldest first.
fn above<'a, 'b>(bands: &'a [&'b LayerDescription], layers: &BTreeSet<LayerId>) -> &'a [&'b LayerDescription] {
    &bands[bands.iter().rposition(|band| layers.contains(&band.id)).map_or(0, |last| last + 1)..]
}

/// Index of the oldest band to merge; all newer ones are merged with it. `sizes` are the bytes of the bands, oldest first.
fn first_to_merge(sizes: &[u64], is_high: bool, limits: &Limits) -> Option<usize> {
    let oldest = sizes.len().saturating_sub(limits.merge_layers_max.max(2) as usize);
    // Too many bands, although each is large compared with the newer ones: merge the newest two, which are the smallest.
    let mut first = is_high.then(|| sizes.len().saturating_sub(2));
    let mut newer_bytes = 0u64;
    for (number, bytes) in sizes.iter().enumerate().skip(oldest).rev() {
        if newer_bytes > 0 && *bytes <= newer_bytes.saturating_mul(u64::from(limits.band_ratio.max(1))) {
            first = Some(number);
        }
        newer_bytes += bytes;
    }
    first
}

impl MergeTask {
    /// A merge whose new layers are cut by size only.
    pub(crate) fn uncut(
        layers: Vec<LayerDescription>,
        level: u8,
        keys: KeyRange,
        lsns: LsnRange,
        limits: &Limits,
    ) -> MergeTask {
        let (cuts, beneath) = Default::default();
        MergeTask { layers, level, keys, lsns, cuts, beneath, chain_max: limits.chain_max }
    }

    /// The positions at which the merged layers get an image of `key` instead of a record, oldest first: where a read would
    /// otherwise need more than [`Limits::chain_max`] values at the end of the layers, or [`HISTORY_CHAIN_FACTOR`] times as many
    /// within them. Read the page as of these positions ([`LayerMap::plan_read`]).
    ///
    /// Gathering counts only the values of its own layers: to look beneath them it would load the indexes of all tiles.
    ///
    /// Pages of `pg_xact` get no images: their records say when each transaction ended, and are kept as long as the history is.
    ///
    /// # Errors
    /// Those of planning a read, except that the horizon does not matter.
    pub fn images_due(&self, map: &LayerMap, key: Key, indexes: &impl Indexes) -> Result<Vec<Lsn>, PlanError> {
        if self.chain_max == u32::MAX || matches!(key.kind(), Ok(KeyKind::Slru(Slru::TransactionStatus, _))) {
            return Ok(Vec::new());
        }
        let (mut due, mut newest, mut chain) = (Vec::new(), None, 0);
        let hash = KeyHash::of(key);
        for layer in self.layers.iter().filter(|layer| layer.keys.contains(key)) {
            let index = indexes.index(layer.id).ok_or(PlanError::IndexNeeded(layer.id))?;
            if !index.may_have(hash) {
                continue;
            }
            let values = index.values_of(key).skip_while(|value| value.lsn <= self.lsns.after);
            for value in values.take_while(|value| layer.covers(key, value.lsn)) {
                // A new page needs no look at the older layers, whose indexes a merge would have to load for it.
                if newest.is_none() && !value.kind.starts_page() && self.level > 0 {
                    chain = map.plan_kept(key, self.lsns.after, Lsn::INVALID, indexes)?.value_count() as u32;
                }
                chain = if value.kind.starts_page() { 1 } else { chain + 1 };
                newest = Some(value.lsn);
                if chain > self.chain_max.max(1).saturating_mul(HISTORY_CHAIN_FACTOR) {
                    due.push(value.lsn);
                    chain = 1;
                }
            }
        }
        due.extend(newest.filter(|_| chain > self.chain_max.max(1)));
        Ok(due)
    }
}

/// At most `count_max` keys of `keys` that may have a value at `lsn`, in order: the pages of an image layer. The caller leaves
/// out keys that turn out to be absent, and asks again with `keys.begin` behind the last key.
///
/// # Errors
/// An index is not in memory.
pub fn image_keys(
    map: &LayerMap,
    keys: KeyRange,
    lsn: Lsn,
    count_max: usize,
    indexes: &impl Indexes,
) -> Result<Vec<Key>, PlanError> {
    let mut found = BTreeSet::new();
    for layer in map.layers_at(keys, lsn) {
        let index = indexes.index(layer.id).ok_or(PlanError::IndexNeeded(layer.id))?;
        let (mine, lsn) = (layer.keys.intersection(&keys), lsn.min(layer.lsns.through));
        let here = index.keys_from(mine.begin).take_while(|(key, _)| *key < mine.end);
        let begins_by = |values: &Values<'_>| values.clone().next().is_some_and(|oldest| oldest.lsn <= lsn);
        found.extend(here.filter(|(_, values)| begins_by(values)).map(|(key, _)| key).take(count_max));
        while found.len() > count_max {
            found.pop_last();
        }
    }
    Ok(found.into_iter().collect())
}
