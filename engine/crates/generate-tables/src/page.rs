//! Builds one page of PostgreSQL (`storage/bufpage.h`). Knows nothing about what its items mean.

use pgformat::{PAGE_BYTES, set_page_checksum};
use pgtypes::Lsn;

pub(crate) const HEADER_BYTES: usize = 24;
/// `pd_pagesize_version`: the size, and layout 4.
const SIZE_AND_VERSION: u16 = PAGE_BYTES as u16 | 4;
const LP_NORMAL: u32 = 1;

/// A page that is being filled.
pub(crate) struct Page<'a> {
    bytes: &'a mut [u8; PAGE_BYTES],
    lower: usize,
    upper: usize,
    special: usize,
}

impl<'a> Page<'a> {
    /// Begins an empty page that ends with `special`.
    pub(crate) fn new(bytes: &'a mut [u8; PAGE_BYTES], special: &[u8]) -> Page<'a> {
        let end = PAGE_BYTES - special.len();
        bytes.fill(0);
        bytes[end..].copy_from_slice(special);
        Page { bytes, lower: HEADER_BYTES, upper: end, special: end }
    }

    /// Adds an item and its line pointer. The item's length must be a multiple of 8.
    pub(crate) fn add_item(&mut self, item: &[u8]) {
        self.upper -= item.len();
        self.bytes[self.upper..self.upper + item.len()].copy_from_slice(item);
        self.add_contents(&(self.upper as u32 | LP_NORMAL << 15 | (item.len() as u32) << 17).to_le_bytes());
    }

    /// Adds bytes below `pd_lower`.
    pub(crate) fn add_contents(&mut self, contents: &[u8]) {
        self.bytes[self.lower..self.lower + contents.len()].copy_from_slice(contents);
        self.lower += contents.len();
    }

    /// The bytes between `pd_lower` and `pd_upper`.
    pub(crate) fn hole(&mut self) -> &mut [u8] {
        &mut self.bytes[self.lower..self.upper]
    }

    /// Writes the header, with the checksum for `block`.
    pub(crate) fn finish(self, flags: u16, lsn: Lsn, block: u32) {
        self.bytes[..8].copy_from_slice(&lsn.0.rotate_left(32).to_le_bytes());
        self.bytes[10..12].copy_from_slice(&flags.to_le_bytes());
        self.bytes[12..14].copy_from_slice(&(self.lower as u16).to_le_bytes());
        self.bytes[14..16].copy_from_slice(&(self.upper as u16).to_le_bytes());
        self.bytes[16..18].copy_from_slice(&(self.special as u16).to_le_bytes());
        self.bytes[18..20].copy_from_slice(&SIZE_AND_VERSION.to_le_bytes());
        set_page_checksum(self.bytes, block);
    }
}

/// An `ItemPointerData`, which stores the upper half of the block's number first.
pub(crate) fn item_pointer(block: u32, offset: u16) -> [u8; 6] {
    let ([a, b, c, d], [e, f]) = (block.to_le_bytes(), offset.to_le_bytes());
    [c, d, a, b, e, f]
}
