//! Plans a read: finds the blocks of layers that have the key's values, from the newest back to one that starts the page.

use alloc::vec::Vec;

use pgtypes::Lsn;
use thiserror::Error;

use crate::{
    filter::KeyHash,
    format::ByteRange,
    identity::LayerId,
    index::{Index, ValueEntry},
    key::Key,
    map::LayerMap,
};

/// The layer indexes that are in memory.
pub trait Indexes {
    /// The index of a layer; `None` if it has to be read first.
    fn index(&self, layer: LayerId) -> Option<&Index>;
}

/// A block to read, and the values that the read needs of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedRead {
    pub layer: LayerId,
    /// Number of the block, for [`Index::decode_block`].
    pub block: u32,
    /// Place of the block in the layer file.
    pub place: ByteRange,
    /// The needed values, newest first.
    pub values: Vec<ValueEntry>,
}

/// The blocks and values that a read needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadPlan {
    /// The blocks, each once, with the newest values first. Apply the values in the opposite order.
    pub reads: Vec<PlannedRead>,
    /// Whether the oldest value starts the page. If not, the page did not exist before, and the records apply to zeros.
    pub starts_page: bool,
    /// Layers whose index was searched. Layers whose filter rules the key out do not count.
    pub layers_visited: u32,
}

impl ReadPlan {
    /// Number of values to apply.
    pub fn value_count(&self) -> usize {
        self.reads.iter().map(|read| read.values.len()).sum()
    }
}

/// Why a read cannot be planned.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum PlanError {
    /// The key belongs to another shard.
    #[error("key is not of this shard")]
    OtherShard,
    /// The position is below the horizon: its history was removed.
    #[error("{lsn} is no longer kept: the oldest position is {horizon}")]
    BelowHorizon {
        /// The requested position.
        lsn: Lsn,
        /// The oldest position that can be read.
        horizon: Lsn,
    },
    /// The index of this layer is needed: load it and plan again.
    #[error("index of layer {0} is not in memory")]
    IndexNeeded(LayerId),
    /// No layer covers this position. This is never taken for "the page does not exist".
    #[error("no layer has the changes up to {0}")]
    MissingLayer(Lsn),
}

impl LayerMap {
    /// Plans the read of `key` with all records that end at or before `lsn`.
    ///
    /// Values at or below `floor` are ignored, because they belong to an earlier relation with the same number, or to blocks that
    /// were truncated. `floor` is the LSN of the creation or truncation after which the block was made again
    /// ([`crate::KeyKind::StripeSize`] has it); [`Lsn::INVALID`] if there was none.
    ///
    /// # Errors
    /// See [`PlanError`]. Only `IndexNeeded` can be solved by trying again.
    pub fn plan_read(&self, key: Key, lsn: Lsn, floor: Lsn, indexes: &impl Indexes) -> Result<ReadPlan, PlanError> {
        if lsn < self.horizon() {
            return Err(PlanError::BelowHorizon { lsn, horizon: self.horizon() });
        }
        self.plan_kept(key, lsn, floor, indexes)
    }

    /// Like [`LayerMap::plan_read`], but also below the horizon: for compaction, which reads at or above a tile's newest image.
    /// Layers above that image are never collected.
    ///
    /// # Errors
    /// As [`LayerMap::plan_read`]. Below the newest image, layers may be missing and values may have been dropped
    /// ([`crate::Retain`]).
    pub fn plan_kept(&self, key: Key, lsn: Lsn, floor: Lsn, indexes: &impl Indexes) -> Result<ReadPlan, PlanError> {
        let partition = self.partition_of(key).ok_or(PlanError::OtherShard)?;
        let mut plan = ReadPlan { reads: Vec::new(), starts_page: false, layers_visited: 0 };
        let hash = KeyHash::of(key);
        let mut cursor = lsn;
        while cursor > floor {
            let image = partition.image_at(cursor);
            if let Some((_, piece)) = image.filter(|(lsn, _)| *lsn == cursor) {
                plan.visit(piece.layer, (key, hash), floor, cursor, indexes)?;
                break;
            }
            let (lsns, piece) = partition.delta_at(cursor).ok_or(PlanError::MissingLayer(cursor))?;
            let lowest = image.map_or(lsns.after, |(lsn, _)| lsn.max(lsns.after));
            plan.visit(piece.layer, (key, hash), lowest.max(floor), cursor, indexes)?;
            if plan.starts_page {
                break;
            }
            cursor = lowest;
        }
        Ok(plan)
    }
}

impl ReadPlan {
    /// Adds the values of `key` above `after` and up to `through`, newest first, back to one that starts the page.
    fn visit(
        &mut self,
        layer: LayerId,
        (key, hash): (Key, KeyHash),
        after: Lsn,
        through: Lsn,
        indexes: &impl Indexes,
    ) -> Result<(), PlanError> {
        let index = indexes.index(layer).ok_or(PlanError::IndexNeeded(layer))?;
        if !index.may_have(hash) {
            return Ok(());
        }
        self.layers_visited += 1;
        let mut needed = Vec::new();
        for value in index.values_of(key).take_while(|value| value.lsn <= through).filter(|value| value.lsn > after) {
            self.starts_page |= value.kind.starts_page();
            if value.kind.starts_page() {
                needed.clear();
            }
            needed.push(value);
        }
        for value in needed.into_iter().rev() {
            match self.reads.last_mut().filter(|read| read.layer == layer && read.block == value.block) {
                Some(read) => read.values.push(value),
                None => {
                    let place = index.block_place(value.block).unwrap_or(ByteRange { offset: 0, bytes: 0 });
                    self.reads.push(PlannedRead { layer, block: value.block, place, values: Vec::from([value]) });
                }
            }
        }
        Ok(())
    }
}
