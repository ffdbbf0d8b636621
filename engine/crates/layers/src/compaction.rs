//! Decides what to compact. The page server does the work, with [`crate::Merge`], [`crate::SplitWriter`] and redo.
//!
//! *Level 0* are frozen layers with all keys of the shard. Compaction merges them and cuts the result at the bounds of the image
//! layers, the *tiles*, so that the compacted delta layers of a tile (its *bands*) have the same keys. Bands lie one above the
//! other and get smaller towards the newest. A band is merged with all newer ones before they outgrow it, so that a value is
//! written once for each factor of [`Limits::band_ratio`] + 1 between the size of a level-0 layer and that of the image. When the
//! bands have about as many values for each page as a read may need, or as many bytes as the image, the tile gets a new image
//! instead. [`crate::collect`] then removes the layers that the new image hides.
//!
//! Each band is an upload, however small. So a shard with many tiles *gathers* level 0 until it has [`Limits::band_bytes_min`] for
//! each tile: it merges the newest layers into a *row* of level 0, which is cut by size only and counts as one layer.
//!
//! Loads and bulk updates make *self-contained* bands ([`crate::Index::is_self_contained`]). Writing these again speeds up no read,
//! so they are merged only when a tile has too many bands, and their values do not count towards a new image.
//!
//! How many layers a read visits, and how often a value is written: `docs/formats/layers.md`, `tests/all/shape.rs`.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use pgtypes::Lsn;

use crate::{
    filter::KeyHash,
    identity::{LayerDescription, LayerId, LayerKind, LsnRange, PieceId},
    index::Values,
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

/// A read within a merged layer may need this many times [`Limits::chain_max`] values. Only branches and lagging replicas read
/// there, and an image of a hot page takes as much room as a hundred of its records.
pub const HISTORY_CHAIN_FACTOR: u32 = 16;

/// The limits at which compaction starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Layers of level 0 that may wait for a merge, at least 1; one more while they are gathered. A read visits all of them.
    pub level0_max: u32,
    /// Level 0 is gathered until it has this many bytes for each tile; 0 switches that off.
    pub band_bytes_min: u64,
    /// A shard with fewer tiles does not gather: its bands are hardly more uploads than the gathered layers would be.
    pub gathering_tiles_min: u32,
    /// Compacted delta layers above a tile's image, at least 1. A read visits all of them.
    pub bands_max: u32,
    /// A band stays unmerged while all newer ones together have less than 1/`band_ratio` of its bytes; at least 1. A higher ratio
    /// gives fewer bands, and values are written more often.
    pub band_ratio: u32,
    /// Values of one key that a read of its newest version may need from compacted layers.
    /// Where a merge finds more, it writes an image of the page.
    pub chain_max: u32,
    /// Layers that one merge reads at a time, at most.
    pub merge_layers_max: u32,
}

impl Limits {
    /// With these limits a read visits at most 4 + 4 + 1 layers, and one more in a shard that gathers.
    pub const DEFAULT: Limits = Limits {
        level0_max: 4,
        band_bytes_min: 512 << 10,
        gathering_tiles_min: 16,
        bands_max: 4,
        band_ratio: 2,
        chain_max: 16,
        merge_layers_max: 16,
    };

    /// How many values per page may lie in compacted layers above an image layer before that key range gets a new image. Less
    /// than [`Limits::chain_max`]: otherwise merges would write images of most single pages shortly before the whole range gets
    /// one.
    fn values_per_page_max(&self) -> u64 {
        (u64::from(self.chain_max) * 3 / 4).max(1)
    }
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
        /// End of the tile's newest band.
        lsn: Lsn,
    },
}

/// Delta layers to merge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeTask {
    /// Oldest first; those with equal positions in the order of their keys. Together they cover exactly `keys` and `lsns`. Read only the values that each one
    /// [covers](LayerDescription::covers).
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
    /// [`Limits::chain_max`].
    pub chain_max: u32,
    /// The tiles that get a new image right after this merge, in order. Their pages need no images of their own at its end.
    pub worn_tiles: Vec<KeyRange>,
}

/// Decides what to compact next. Ask again after each edit of the map.
///
/// Merging the bands of a tile comes before level 0. So at most [`Limits::bands_max`] + 1 bands lie between two images, even
/// after a backlog and for reads at old positions.
///
/// Layers in `lost` cannot be read: they are not merged, and their tile gets no image. All other tiles are still compacted.
/// `self_contained` has the layers that are known to be [so](crate::Index::is_self_contained). One that it lacks is compacted sooner.
pub fn choose(map: &LayerMap, limits: &Limits, lost: &BTreeSet<LayerId>, self_contained: &BTreeSet<LayerId>) -> Choice {
    let tile = tile_tasks(map, limits, lost, self_contained).next();
    tile.or_else(|| level0_task(map, limits, lost, self_contained).map(Choice::Merge)).unwrap_or(Choice::Nothing)
}

/// The next task of each tile that has one, in the order in which [`choose`] takes the tiles. None depends on another.
pub fn tile_tasks<'a>(
    map: &'a LayerMap,
    limits: &'a Limits,
    lost: &'a BTreeSet<LayerId>,
    self_contained: &'a BTreeSet<LayerId>,
) -> impl Iterator<Item = Choice> + 'a {
    tiles(map).filter_map(|tile| tile.task(map, limits, lost, self_contained))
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

fn level0_task(
    map: &LayerMap,
    limits: &Limits,
    lost: &BTreeSet<LayerId>,
    self_contained: &BTreeSet<LayerId>,
) -> Option<MergeTask> {
    let is_level0 = |layer: &&LayerDescription| layer.kind == LayerKind::Delta && layer.level == 0;
    let mut layers: Vec<&LayerDescription> = map.layers().filter(is_level0).collect();
    layers.sort_by_key(|layer| layer.lsns);
    let mut rows: Vec<Row<'_>> = layers.chunk_by(|left, right| is_same_row(left, right)).map(Row).collect();
    let rows_max = u64::from(limits.level0_max) * if is_mostly_inherited(&layers) { INHERITED_FACTOR } else { 1 };
    if level0_height(layers.iter().copied()) as u64 <= rows_max {
        return None;
    }
    let first_lost = rows.iter().position(|row| row.0.iter().any(|layer| lost.contains(&layer.id)));
    if first_lost.is_none() && is_gathering(map, limits, &rows) {
        return if rows.len() as u64 > rows_max + 1 { gathering_task(map, limits, &rows) } else { None };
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
    // Do not extend the newest compacted layer of a key range that is due for a new image. Such a range gets a new layer even
    // without values, because an image is made only above two or more compacted layers.
    let (worn, at_rest): (Vec<_>, Vec<_>) = tiles(map).partition(|tile| tile.is_worn(map, limits, self_contained));
    let newest = at_rest.iter().filter_map(|tile| tile.bands.last().and_then(|(_, id)| map.piece(*id)).copied());
    let beneath = newest.filter(|band| band.lsns.through == lsns.after);
    let beneath = beneath.map(|band| (band.keys.begin, band)).collect();
    let gets_image = |tile: &&Tile<'_>| {
        tile.through == lsns.after && tile.keys.intersection(&keys) == tile.keys && tile.is_whole(lost)
    };
    let worn_tiles = worn.iter().filter(gets_image).map(|tile| tile.keys).collect();
    Some(MergeTask { layers, level: 1, keys, lsns, cuts, beneath, chain_max: limits.chain_max, worn_tiles })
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

/// Whether level 0 has too few bytes for bands. Rows of former shards, and those below a copied database, do not wait: they cannot
/// be merged with the others.
fn is_gathering(map: &LayerMap, limits: &Limits, rows: &[Row<'_>]) -> bool {
    let tile_count = tiles(map).count() as u64;
    let bytes_wanted = tile_count.saturating_mul(limits.band_bytes_min).min(GATHERED_BYTES_MAX);
    tile_count >= u64::from(limits.gathering_tiles_min)
        && rows.iter().map(Row::bytes).sum::<u64>() < bytes_wanted
        && rows.iter().all(|row| row.keys().intersection(&map.keys()) == map.keys())
        && rows.windows(2).all(|pair| pair[0].lsns().through == pair[1].lsns().after)
}

/// Merges the newest rows into one, by the same rule as bands.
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
    /// Whether the compacted delta layers above the tile's image have so many values or bytes that a new image pays.
    fn is_worn(&self, map: &LayerMap, limits: &Limits, self_contained: &BTreeSet<LayerId>) -> bool {
        let (mut has_values, mut values, mut bytes) = (false, 0, 0);
        for band in self.bands.iter().filter_map(|(_, id)| map.piece(*id)) {
            has_values |= band.values > 0;
            if self_contained.contains(&band.id) {
                bytes += band.file_bytes / SELF_CONTAINED_FACTOR;
            } else {
                values += band.values;
                bytes += band.file_bytes;
            }
        }
        let values_max = self.image.values.saturating_mul(limits.values_per_page_max());
        has_values && (bytes >= self.image.file_bytes || values >= values_max)
    }

    /// Whether the image and all bands can be read.
    fn is_whole(&self, lost: &BTreeSet<LayerId>) -> bool {
        !lost.contains(&self.image.id) && self.bands.iter().all(|(_, band)| !lost.contains(&band.layer))
    }

    fn task(
        &self,
        map: &LayerMap,
        limits: &Limits,
        lost: &BTreeSet<LayerId>,
        self_contained: &BTreeSet<LayerId>,
    ) -> Option<Choice> {
        // A tile with a single band needs no compaction.
        if self.height < 2 || self.through <= self.image.lsns.through {
            return None;
        }
        let bands: Vec<_> = self.bands.iter().filter_map(|(_, id)| map.piece(*id)).collect();
        let is_high = self.height > limits.bands_max as usize;
        let aligned = bands.iter().all(|band| band.keys.intersection(&map.keys()) == self.keys);
        let connected = bands.windows(2).all(|pair| pair[0].lsns.through == pair[1].lsns.after);
        if self.is_whole(lost) && (self.is_worn(map, limits, self_contained) || is_high && !(aligned && connected)) {
            return Some(Choice::Images { keys: self.keys, lsn: self.through });
        }
        if !(aligned && connected) {
            return None;
        }
        // Merges the bands above a lost one, so that they stay few: pages with an image or init record there can still be read.
        let bands = above(&bands, lost);
        let is_high = bands.len() > limits.bands_max as usize;
        let bands = if is_high { bands } else { above(bands, self_contained) };
        let sizes: Vec<u64> = bands.iter().map(|band| band.file_bytes).collect();
        let bands = &bands[first_to_merge(&sizes, is_high, limits)?..];
        let lsns = LsnRange { after: bands[0].lsns.after, through: bands[bands.len() - 1].lsns.through };
        Some(Choice::Merge(MergeTask::uncut(bands.iter().copied().copied().collect(), 1, self.keys, lsns, limits)))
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
    fn uncut(layers: Vec<LayerDescription>, level: u8, keys: KeyRange, lsns: LsnRange, limits: &Limits) -> MergeTask {
        let (cuts, beneath, worn_tiles) = Default::default();
        MergeTask { layers, level, keys, lsns, cuts, beneath, chain_max: limits.chain_max, worn_tiles }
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
        if let Ok(KeyKind::Slru(Slru::TransactionStatus, _)) = key.kind() {
            return Ok(Vec::new());
        }
        let (mut due, mut newest, mut chain) = (Vec::new(), None, 0);
        let hash = KeyHash::of(key);
        for layer in self.layers.iter().filter(|layer| layer.keys.contains(key)) {
            let index = indexes.index(layer.id).ok_or(PlanError::IndexNeeded(layer.id))?;
            if !index.may_have(hash) {
                continue;
            }
            for value in index.values_of(key).take_while(|value| layer.covers(key, value.lsn)) {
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
        due.extend(newest.filter(|_| chain > self.chain_max.max(1) && !self.is_in_worn_tile(key)));
        Ok(due)
    }

    /// Whether `key` lies in one of [`MergeTask::worn_tiles`].
    pub fn is_in_worn_tile(&self, key: Key) -> bool {
        let behind = self.worn_tiles.partition_point(|tile| tile.end <= key);
        self.worn_tiles.get(behind).is_some_and(|tile| tile.contains(key))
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
