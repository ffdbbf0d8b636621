//! The layer map: which layers cover a key at a position.
//!
//! The key space is divided into *partitions* at every bound of a layer; each partition lists its layers by LSN. For a key, delta
//! layers never overlap in LSN and leave no gap down to an image layer. A missing layer is therefore noticed, and never mistaken
//! for "the page does not exist". Knows nothing about files. Read next: `plan.rs`.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::ops::Bound;

use pgtypes::Lsn;
use thiserror::Error;

use crate::{
    identity::{LayerDescription, LayerId, LayerKind, LsnRange, PieceId},
    key::{Key, KeyRange},
};

/// A change of the set of live layers that takes effect as a whole.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Edit {
    /// Layers that are no longer needed, or that `add` describes again with a longer range. The objects of those that
    /// [`Edit::gone`] returns may be removed once the manifest without them is durable.
    pub remove: Vec<PieceId>,
    /// New layers, whose files are durable.
    pub add: Vec<LayerDescription>,
}

impl Edit {
    /// Replaces `removed` by the layers in `made`, and extends existing layers to the positions in `longer`.
    pub fn replace(removed: &[LayerDescription], made: Vec<LayerDescription>, longer: &[LayerDescription]) -> Edit {
        let remove = removed.iter().chain(longer).map(LayerDescription::piece).collect();
        let mut add = made;
        add.extend(longer);
        Edit { remove, add }
    }

    /// The layers whose files are not needed after the edit: `edited`, the map with this edit applied, has no piece of them.
    pub fn gone(&self, edited: &LayerMap) -> BTreeSet<LayerId> {
        self.remove.iter().map(|piece| piece.layer).filter(|layer| edited.layer(*layer).is_none()).collect()
    }
}

/// The edit does not fit the map: a bug of the caller, or an invalid manifest. The map stays unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum MapError {
    /// A layer to add is already in the map.
    #[error("layer {0} is in the map twice")]
    Duplicate(LayerId),
    /// A layer to remove is not in the map.
    #[error("layer {0} is not in the map")]
    Unknown(LayerId),
    /// Two delta layers would cover the same key and position, or two image layers the same key and LSN.
    #[error("layers {0} and {1} overlap")]
    Overlap(LayerId, LayerId),
    /// The layer covers none of the shard's keys, or no position.
    #[error("layer {0} covers no key or no position of the shard")]
    Empty(LayerId),
}

/// A range of keys that are covered by the same layers. The range ends where the next partition begins.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Partition {
    /// By their `through`; they never overlap.
    pub deltas: BTreeMap<Lsn, (Lsn, PieceId)>,
    pub images: BTreeMap<Lsn, PieceId>,
}

impl Partition {
    /// The delta layer that covers `lsn`, and its range.
    pub fn delta_at(&self, lsn: Lsn) -> Option<(LsnRange, PieceId)> {
        let (through, (after, id)) = self.deltas.range(lsn..).next()?;
        (*after < lsn).then_some((LsnRange { after: *after, through: *through }, *id))
    }

    /// The newest image layer at or below `lsn`.
    pub fn image_at(&self, lsn: Lsn) -> Option<(Lsn, PieceId)> {
        self.images.range(..=lsn).next_back().map(|(lsn, id)| (*lsn, *id))
    }
}

/// The live layers of a shard.
#[derive(Clone, Debug)]
pub struct LayerMap {
    keys: KeyRange,
    horizon: Lsn,
    layers: BTreeMap<PieceId, LayerDescription>,
    /// By first key; the first partition begins with the shard's first key.
    partitions: BTreeMap<Key, Partition>,
}

impl LayerMap {
    /// A map without layers for the keys of a shard. Reads below `horizon` are refused.
    pub fn new(keys: KeyRange, horizon: Lsn) -> LayerMap {
        let partitions = BTreeMap::from([(keys.begin, Partition::default())]);
        LayerMap { keys, horizon, layers: BTreeMap::new(), partitions }
    }

    pub fn keys(&self) -> KeyRange {
        self.keys
    }

    /// The oldest position that can be read.
    pub fn horizon(&self) -> Lsn {
        self.horizon
    }

    /// Gives up older positions, so that [`crate::collect`] finds layers to remove. The horizon never falls, and never passes the
    /// end of the layers, since reads of later positions start there.
    pub fn raise_horizon(&mut self, horizon: Lsn) {
        self.horizon = self.horizon.max(horizon.min(self.through()));
    }

    /// The last position that a layer covers.
    pub fn through(&self) -> Lsn {
        self.layers.values().map(|layer| layer.lsns.through).max().unwrap_or(self.horizon)
    }

    /// All layers, a cut one once for each of its pieces. Together with [`LayerMap::horizon`] they are what a manifest stores of the map.
    pub fn layers(&self) -> impl Iterator<Item = &LayerDescription> + '_ {
        self.layers.values()
    }

    /// The layers that reads of `keys` as of `lsn` may need: the newest images up to there, and the delta layers above them.
    pub fn layers_at(&self, keys: KeyRange, lsn: Lsn) -> impl Iterator<Item = &LayerDescription> + '_ {
        let mut pieces = BTreeSet::new();
        for partition in self.partitions_in(keys) {
            let image = partition.image_at(lsn);
            pieces.extend(image.map(|(_, id)| id));
            let after = image.map_or(Lsn::INVALID, |(lsn, _)| lsn);
            let above = partition.deltas.range((Bound::Excluded(after), Bound::Unbounded));
            pieces.extend(above.filter(|(_, (after, _))| *after < lsn).map(|(_, (_, id))| *id));
        }
        pieces.into_iter().filter_map(|piece| self.piece(piece))
    }

    /// The first piece of a layer: enough to find and check its file.
    pub fn layer(&self, id: LayerId) -> Option<&LayerDescription> {
        self.pieces_of(id).next()
    }

    /// All pieces of a layer, in the order of their keys. A layer that was never cut has one.
    pub fn pieces_of(&self, id: LayerId) -> impl Iterator<Item = &LayerDescription> + '_ {
        let from_first = self.layers.range(PieceId { layer: id, begin: Key::MIN }..).map(|(_, piece)| piece);
        from_first.take_while(move |piece| piece.id == id)
    }

    pub fn piece(&self, id: PieceId) -> Option<&LayerDescription> {
        self.layers.get(&id)
    }

    /// Applies an edit as a whole, or not at all.
    ///
    /// # Errors
    /// The edit does not fit the map.
    pub fn apply(&mut self, edit: &Edit) -> Result<(), MapError> {
        let mut changed = self.clone();
        edit.remove.iter().try_for_each(|id| changed.remove(*id))?;
        edit.add.iter().try_for_each(|layer| changed.add(layer))?;
        changed.join_partitions();
        *self = changed;
        Ok(())
    }

    fn add(&mut self, layer: &LayerDescription) -> Result<(), MapError> {
        let keys = layer.keys.intersection(&self.keys);
        let is_delta = layer.kind == LayerKind::Delta;
        if keys.is_empty() || is_delta && layer.lsns.after >= layer.lsns.through {
            return Err(MapError::Empty(layer.id));
        }
        let is_second_whole = self.pieces_of(layer.id).any(|other| !(other.is_cut && layer.is_cut));
        if is_second_whole || self.layers.insert(layer.piece(), *layer).is_some() {
            return Err(MapError::Duplicate(layer.id));
        }
        self.cut(keys.begin);
        self.cut(keys.end);
        for partition in self.partitions.range_mut(keys.begin..keys.end).map(|(_, partition)| partition) {
            let LsnRange { after, through } = layer.lsns;
            let other = if is_delta {
                let next = partition.deltas.range(Lsn(after.0 + 1)..).next();
                let other = next.filter(|(_, (other, _))| *other < through).map(|(_, (_, id))| *id);
                partition.deltas.insert(through, (after, layer.piece()));
                other
            } else {
                partition.images.insert(through, layer.piece())
            };
            if let Some(other) = other {
                return Err(MapError::Overlap(other.layer, layer.id));
            }
        }
        Ok(())
    }

    fn remove(&mut self, id: PieceId) -> Result<(), MapError> {
        let layer = self.layers.remove(&id).ok_or(MapError::Unknown(id.layer))?;
        let keys = layer.keys.intersection(&self.keys);
        for partition in self.partitions.range_mut(keys.begin..keys.end).map(|(_, partition)| partition) {
            match layer.kind {
                LayerKind::Delta => drop(partition.deltas.remove(&layer.lsns.through)),
                LayerKind::Image => drop(partition.images.remove(&layer.lsns.through)),
            }
        }
        Ok(())
    }

    /// Begins a partition at `key`, if the shard has this key.
    fn cut(&mut self, key: Key) {
        if self.keys.contains(key) && !self.partitions.contains_key(&key) {
            let partition = self.partition_of(key).cloned().unwrap_or_default();
            self.partitions.insert(key, partition);
        }
    }

    /// Joins neighbouring partitions with equal layers, so that a bound disappears with the layers that caused it.
    fn join_partitions(&mut self) {
        let mut last: Option<Partition> = None;
        self.partitions.retain(|_, partition| {
            let differs = last.as_ref() != Some(partition);
            if differs {
                last = Some(partition.clone());
            }
            differs
        });
    }

    /// The partition that has `key`; `None` if the key belongs to another shard.
    pub(crate) fn partition_of(&self, key: Key) -> Option<&Partition> {
        let partition = self.partitions.range(..=key).next_back().map(|(_, partition)| partition);
        partition.filter(|_| self.keys.contains(key))
    }

    /// All partitions with their keys, in order.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (KeyRange, &Partition)> + '_ {
        let ends = self.partitions.keys().skip(1).copied().chain([self.keys.end]);
        self.partitions.iter().zip(ends).map(|((begin, partition), end)| (KeyRange { begin: *begin, end }, partition))
    }

    /// The partitions that overlap `keys`, in order.
    pub(crate) fn partitions_in(&self, keys: KeyRange) -> impl Iterator<Item = &Partition> + '_ {
        let first = self.partitions.range(..=keys.begin).next_back().map_or(keys.begin, |(key, _)| *key);
        let keys = if first < keys.end { first..keys.end } else { keys.end..keys.end };
        self.partitions.range(keys).map(|(_, partition)| partition)
    }
}
