//! The pages of a table `(id integer, value integer)` with one frozen row in each, and of its visibility map.
//!
//! Sources: `access/htup_details.h`, `access/heap/visibilitymap.c`.

use pgformat::PAGE_BYTES;
use pgtypes::Lsn;

use crate::page::{HEADER_BYTES, Page, item_pointer};

const PD_ALL_VISIBLE: u16 = 0x0004;
const FROZEN_XID: u8 = 2;
/// `HEAP_XMIN_FROZEN | HEAP_XMAX_INVALID`.
const INFOMASK: u16 = 0x0B00;
const COLUMNS: u8 = 2;
const ROW_HEADER_BYTES: u8 = 24;
/// The map has two bits for each block of the table.
const BLOCKS_PER_MAP_PAGE: u32 = (PAGE_BYTES - HEADER_BYTES) as u32 * 4;

/// Writes block `block` of table number `table`. Its row has the id `block`, and the value `(id * 48271 + table) % (2^31 - 1)`.
pub(crate) fn write_page(bytes: &mut [u8; PAGE_BYTES], table: u32, block: u32, lsn: Lsn) {
    let value = (u64::from(block) * 48_271 + u64::from(table)) % i32::MAX as u64;
    let mut row = [0; 32];
    row[0] = FROZEN_XID;
    row[12..18].copy_from_slice(&item_pointer(block, 1));
    row[18] = COLUMNS;
    row[20..22].copy_from_slice(&INFOMASK.to_le_bytes());
    row[22] = ROW_HEADER_BYTES;
    row[24..].copy_from_slice(&(u64::from(block) | value << 32).to_le_bytes());
    let mut page = Page::new(bytes, &[]);
    page.add_item(&row);
    page.finish(PD_ALL_VISIBLE, lsn, block);
}

/// Length of the visibility map of a table with `rows` blocks.
pub(crate) fn map_blocks(rows: u32) -> u32 {
    rows.div_ceil(BLOCKS_PER_MAP_PAGE)
}

/// Writes block `block` of that map: all blocks of the table are visible and frozen.
pub(crate) fn write_map_page(bytes: &mut [u8; PAGE_BYTES], rows: u32, block: u32, lsn: Lsn) {
    let bits = 2 * (rows - block * BLOCKS_PER_MAP_PAGE).min(BLOCKS_PER_MAP_PAGE) as usize;
    let mut page = Page::new(bytes, &[]);
    let (full, rest) = page.hole().split_at_mut(bits / 8);
    full.fill(0xFF);
    if let Some(last) = rest.first_mut() {
        *last = (1 << (bits % 8)) - 1;
    }
    page.finish(0, lsn, block);
}
