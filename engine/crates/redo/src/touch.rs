//! The blocks that a record changes: those that it refers to, and those that it only implies.
//!
//! Knows nothing about pages. The free-space map is advisory. Changes that PostgreSQL's recovery makes to it on the side are not
//! replayed, and a truncation does not clear the rest of its last page. Read next: `event.rs`.

use wal::{BlockRef, Fork, Record, RelFileLocator, rmgr};

use crate::{
    event::{Truncation, truncation_of},
    heap, heap2, visibility_map,
};

/// A block of a relation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BlockTag {
    pub relation: RelFileLocator,
    pub fork: Fork,
    pub block: u32,
}

/// The change that a record makes to one block: the unit of [`crate::apply`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Touch {
    pub tag: BlockTag,
    pub reason: Reason,
}

/// Why a record touches a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// The record refers to the block, by this number.
    Registered(u8),
    /// A page of the visibility map loses bits of a heap block. Records up to 17.10 imply this where bits are set; from 17.11 on
    /// they refer to the page. PostgreSQL sets no LSN.
    ClearVisibility {
        /// The heap block whose bits are cleared.
        heap_block: u32,
        /// Which of the block's two bits are cleared.
        bits: u8,
    },
    /// A page of the visibility map loses the bits of all heap blocks behind a truncation. PostgreSQL sets no LSN, and does
    /// nothing if the map does not have this page.
    TruncateVisibility {
        /// New length of the heap, in blocks.
        heap_blocks: u32,
    },
}

/// A block that the record refers to, as resource managers see it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Site<'a> {
    /// Number of the block reference.
    pub id: u8,
    pub block: u32,
    /// The block's own data in the record.
    pub data: &'a [u8],
}

/// Every block that the record changes. Blocks that it refers to come first, in the order of their numbers.
///
/// Leaves out blocks that are created, removed or copied with a whole relation or database ([`crate::events_of`]).
pub fn blocks_of(record: &Record) -> impl Iterator<Item = Touch> + '_ {
    let registered =
        record.blocks.iter().map(|block| Touch { tag: tag_of(block), reason: Reason::Registered(block.id) });
    registered.chain(implied(record).into_iter().flatten())
}

pub(crate) fn tag_of(block: &BlockRef) -> BlockTag {
    BlockTag { relation: block.relation, fork: block.fork, block: block.block }
}

fn implied(record: &Record) -> [Option<Touch>; 2] {
    let kind = record.info.info & heap::kind::MASK;
    let is_update = kind == heap::kind::UPDATE || kind == heap::kind::HOT_UPDATE;
    match record.info.rmgr {
        rmgr::HEAP if is_update => {
            if record.blocks.iter().any(|block| block.id >= 2) {
                return [None; 2];
            }
            heap::update_cleared(record).map(|block| cleared(record, block?, visibility_map::ALL_BITS))
        }
        rmgr::HEAP => [implied_of_one(record, heap::cleared_bits(record)), None],
        rmgr::HEAP2 => [implied_of_one(record, heap2::cleared_bits(record)), None],
        rmgr::SMGR => [truncated(record), None],
        _ => [None; 2],
    }
}

/// The change of the visibility map that a record with one heap block makes without referring to the map's page; `None` if the
/// record refers to that page or clears no bits.
fn implied_of_one(record: &Record, bits: Option<u8>) -> Option<Touch> {
    let bits = bits?;
    match &record.blocks[..] {
        [heap] => cleared(record, heap.block, bits),
        _ => None,
    }
}

fn cleared(record: &Record, heap_block: u32, bits: u8) -> Option<Touch> {
    let relation = record.blocks.first()?.relation;
    let tag = BlockTag { relation, fork: Fork::VisibilityMap, block: visibility_map::map_block(heap_block) };
    Some(Touch { tag, reason: Reason::ClearVisibility { heap_block, bits } })
}

fn truncated(record: &Record) -> Option<Touch> {
    let Truncation { relation, heap_blocks, visibility_map: true, .. } = truncation_of(record)? else { return None };
    let tag = BlockTag { relation, fork: Fork::VisibilityMap, block: visibility_map::map_block(heap_blocks) };
    let touch = Touch { tag, reason: Reason::TruncateVisibility { heap_blocks } };
    visibility_map::cuts_page(heap_blocks).then_some(touch)
}
