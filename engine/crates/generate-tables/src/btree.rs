//! The pages of a B-tree over the ids of a table of `heap.rs`. Any page can be computed without the others.
//!
//! Block 0 is the metapage. The leaves follow, then each higher level, and the root is last. Source: `access/nbtree.h`.

use pgformat::PAGE_BYTES;
use pgtypes::Lsn;

use crate::page::{Page, item_pointer};

/// As full as CREATE INDEX makes them: leaves to 90 %, other pages to 70 %.
const LEAF_ITEMS: u32 = 366;
const INNER_ITEMS: u32 = 285;

const BTP_LEAF: u16 = 1;
const BTP_ROOT: u16 = 2;
const BTP_META: u16 = 8;
const MAGIC: u32 = 0x05_3162;
const VERSION: u32 = 4;
/// `INDEX_ALT_TID_MASK`: the item is a pivot, whose pointer has a child's block and the number of columns.
const PIVOT: u16 = 0x2000;
/// `P_NONE`.
const NO_BLOCK: u32 = 0;

pub(crate) struct Tree {
    rows: u32,
    /// From the leaves to the root.
    levels: Vec<Level>,
}

#[derive(Clone, Copy)]
struct Level {
    first_block: u32,
    pages: u32,
    /// The ids below each page but the last.
    ids_per_page: u64,
}

impl Tree {
    /// The tree of the ids `0..rows`, which must not be empty.
    pub(crate) fn new(rows: u32) -> Tree {
        let leaves = Level { first_block: 1, pages: rows.div_ceil(LEAF_ITEMS), ids_per_page: u64::from(LEAF_ITEMS) };
        let above = |below: &Level| {
            (below.pages > 1).then(|| Level {
                first_block: below.first_block + below.pages,
                pages: below.pages.div_ceil(INNER_ITEMS),
                ids_per_page: below.ids_per_page * u64::from(INNER_ITEMS),
            })
        };
        Tree { rows, levels: std::iter::successors(Some(leaves), above).collect() }
    }

    pub(crate) fn blocks(&self) -> u32 {
        1 + self.levels.iter().map(|level| level.pages).sum::<u32>()
    }

    pub(crate) fn write_page(&self, bytes: &mut [u8; PAGE_BYTES], block: u32, lsn: Lsn) {
        let page = match self.levels.iter().rposition(|level| level.first_block <= block) {
            Some(height) => self.node(bytes, height, block),
            None => self.metapage(bytes),
        };
        page.finish(0, lsn, block);
    }

    fn node<'a>(&self, bytes: &'a mut [u8; PAGE_BYTES], height: usize, block: u32) -> Page<'a> {
        let level = self.levels[height];
        let number = block - level.first_block;
        let previous = if number == 0 { NO_BLOCK } else { block - 1 };
        let next = if number + 1 == level.pages { NO_BLOCK } else { block + 1 };
        let flags = if height == 0 { BTP_LEAF } else { 0 } | if level.pages == 1 { BTP_ROOT } else { 0 };
        let mut page = Page::new(bytes, &special(previous, next, height as u32, flags));
        if next != NO_BLOCK {
            // The high key.
            page.add_item(&item(NO_BLOCK, PIVOT, level.first_id(number + 1)));
        }
        if height == 0 {
            for id in level.first_id(number)..level.first_id(number + 1).min(self.rows) {
                page.add_item(&item(id, 0, id));
            }
            return page;
        }
        let (below, first) = (self.levels[height - 1], number * INNER_ITEMS);
        // The first child has no key: it stands for minus infinity.
        page.add_item(&[&item_pointer(below.first_block + first, 0)[..], &(PIVOT | 8).to_le_bytes()].concat());
        for child in first + 1..(first + INNER_ITEMS).min(below.pages) {
            page.add_item(&item(below.first_block + child, PIVOT, below.first_id(child)));
        }
        page
    }

    /// `BTMetaPageData`.
    fn metapage<'a>(&self, bytes: &'a mut [u8; PAGE_BYTES]) -> Page<'a> {
        let (root, height) = (self.blocks() - 1, self.levels.len() as u32 - 1);
        let mut page = Page::new(bytes, &special(NO_BLOCK, NO_BLOCK, 0, BTP_META));
        // The root is also the fast root, no page is deleted, and the last number is padding.
        for number in [MAGIC, VERSION, root, height, root, height, 0, 0] {
            page.add_contents(&number.to_le_bytes());
        }
        // No VACUUM has counted the rows, and `btm_allequalimage` is true.
        page.add_contents(&(-1f64).to_le_bytes());
        page.add_contents(&1u64.to_le_bytes());
        page
    }
}

impl Level {
    fn first_id(&self, page: u32) -> u32 {
        (u64::from(page) * self.ids_per_page) as u32
    }
}

/// `BTPageOpaqueData`.
fn special(previous: u32, next: u32, height: u32, flags: u16) -> Vec<u8> {
    [previous, next, height, u32::from(flags)].map(u32::to_le_bytes).concat()
}

/// An `IndexTupleData` with a key. The offset in its pointer is 1: the first row of a table's block, or a pivot's one column.
fn item(block: u32, flags: u16, id: u32) -> [u8; 16] {
    let mut item = [0; 16];
    item[..6].copy_from_slice(&item_pointer(block, 1));
    item[6..8].copy_from_slice(&(flags | 16).to_le_bytes());
    item[8..12].copy_from_slice(&id.to_le_bytes());
    item
}
