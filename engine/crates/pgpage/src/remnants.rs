//! Erases what removed rows and index entries leave behind in a page. PostgreSQL only marks their space as free.
//!
//! Some pages keep data between `pd_lower` and `pd_upper`: maps, and those of some extensions. No page names its access method, so
//! only a page whose form shows that it holds items is changed.

use core::ops::Range;

use crate::PAGE_BYTES;

/// Offsets of `pd_flags`, `pd_lower`, `pd_upper`, `pd_special` and the line pointers (`PageHeaderData`, bufpage.h).
const FLAGS: usize = 10;
const LOWER: usize = 12;
const UPPER: usize = 14;
const SPECIAL: usize = 16;
const LINES: usize = 24;
/// `PD_HAS_FREE_LINES | PD_ALL_VISIBLE`.
const WAS_VACUUMED: usize = 0x5;
/// The line pointer of a table's row that was pruned (`LP_DEAD`).
const DEAD_LINE: u32 = 3 << 15;
/// Offset of `t_hoff` in a row, and its least value.
const ROW_HEADER_BYTES: usize = 22;
const ROW_HEADER_MIN: usize = 24;

type Page = [u8; PAGE_BYTES];

/// Whether [`erase_remnants`] would change the page.
pub fn has_remnants(page: &Page) -> bool {
    let has_bytes = |range: Range<usize>| page[range].iter().fold(0, |all, byte| all | byte) != 0;
    let Some(free) = bounds(page) else { return false };
    (has_bytes(free.clone()) || lines(page).filter_map(|line| padding(page, line)).any(has_bytes))
        && holds_items(page, &free)
}

/// Zeroes the free space of a page of a table or index, and the padding behind a table's rows. Leaves the checksum as it is.
pub fn erase_remnants(page: &mut Page) {
    let Some(free) = bounds(page).filter(|free| holds_items(page, free)) else { return };
    for at in (LINES..free.start - 3).step_by(4) {
        if let Some(padding) = padding(page, word(page, at)) {
            page[padding].fill(0);
        }
    }
    page[free].fill(0);
}

/// `pd_lower..pd_upper`, if the header is sound.
fn bounds(page: &Page) -> Option<Range<usize>> {
    let [lower, upper, special] = [LOWER, UPPER, SPECIAL].map(|at| half(page, at));
    [LINES, lower, upper, special, PAGE_BYTES].is_sorted().then_some(lower..upper)
}

/// Whether the items fill `pd_upper..pd_special` exactly, or the page is an empty one of PostgreSQL's own access methods.
fn holds_items(page: &Page, free: &Range<usize>) -> bool {
    let special = half(page, SPECIAL);
    if free.end == special {
        return is_emptied(page, free.start);
    }
    let mut items = lines(page).map(item).filter(|item| !item.is_empty());
    let bytes = items.try_fold(0, |bytes, item| {
        (free.end <= item.start && item.end <= special).then_some(bytes + item.len().next_multiple_of(8))
    });
    bytes == Some(special - free.end)
}

/// For a page without items. The cases are the special spaces of nbtree.h, hash.h, gist.h and spgist_private.h.
fn is_emptied(page: &Page, lower: usize) -> bool {
    let (flags, last) = (half(page, PAGE_BYTES - 4), half(page, PAGE_BYTES - 2));
    match (PAGE_BYTES - half(page, SPECIAL), last) {
        // Columnar tables have raw data in place of line pointers.
        (0, _) if lines(page).any(|line| !item(line).is_empty()) => false,
        (0, _) => half(page, FLAGS) & WAS_VACUUMED != 0 || lines(page).any(|line| line == DEAD_LINE),
        // A B-tree's page that is deleted, or its last leaf: others have a high key. No page of RUM has block 0 as its sibling.
        (16, ..=0xFF7F) if flags & 0x104 == 0x104 => lower == LINES + 8,
        (16, ..=0xFF7F) => flags & 1 != 0 && lower == LINES && word(page, PAGE_BYTES - 12) == 0,
        // A hash index's bucket or overflow page.
        (16, 0xFF80) => flags & 3 != 0,
        (16, 0xFF81) => true,
        // Not SP-GiST's metapage.
        (8, 0xFF82) => half(page, PAGE_BYTES - 8) & 1 == 0,
        _ => false,
    }
}

/// The bytes between a table's row and the next multiple of 8, which keep what was there before the row.
fn padding(page: &Page, line: u32) -> Option<Range<usize>> {
    let row = item(line);
    let header = usize::from(*page.get(row.clone())?.get(ROW_HEADER_BYTES)?);
    let is_row =
        half(page, SPECIAL) == PAGE_BYTES && header.is_multiple_of(8) && (ROW_HEADER_MIN..=row.len()).contains(&header);
    is_row.then(|| row.end..row.end.next_multiple_of(8))
}

fn lines(page: &Page) -> impl Iterator<Item = u32> {
    page[LINES..half(page, LOWER)].as_chunks().0.iter().map(|line| u32::from_le_bytes(*line))
}

/// `ItemIdData`: 15 bits of offset, 2 of state, 15 of length.
fn item(line: u32) -> Range<usize> {
    let offset = (line & 0x7FFF) as usize;
    offset..offset + (line >> 17) as usize
}

fn half(page: &Page, at: usize) -> usize {
    u16::from_le_bytes([page[at], page[at + 1]]).into()
}

fn word(page: &Page, at: usize) -> u32 {
    u32::from_le_bytes([page[at], page[at + 1], page[at + 2], page[at + 3]])
}

#[cfg(test)]
mod tests {
    use super::*;

    type Ranges<'a> = &'a [(usize, usize)];

    /// A page that is filled with the byte 24, apart from its header, its line pointers and its special space.
    fn page(flags: u16, lines: &[u32], upper: usize, special: &[u16]) -> Page {
        let (mut page, start) = ([24; PAGE_BYTES], PAGE_BYTES - 2 * special.len());
        let header = [flags, (LINES + 4 * lines.len()) as u16, upper as u16, start as u16];
        for (at, halves) in [(FLAGS, &header[..]), (start, special)] {
            page[at..].as_chunks_mut().0.iter_mut().zip(halves).for_each(|(to, half)| *to = half.to_le_bytes());
        }
        page[LINES..].as_chunks_mut().0.iter_mut().zip(lines).for_each(|(to, line)| *to = line.to_le_bytes());
        page
    }

    fn line(offset: u32, length: u32) -> u32 {
        offset | 1 << 15 | length << 17
    }

    #[test]
    fn only_unused_bytes_of_pages_with_items_are_erased() {
        let btree = |next, flags| [0, 0, next, next, 0, 0, flags, 0];
        let cases: [(&str, Page, Ranges<'_>); 14] = [
            ("rows", page(0, &[line(8160, 29), DEAD_LINE], 8160, &[]), &[(32, 8160), (8189, 8192)]),
            ("pruned", page(0, &[DEAD_LINE], 8192, &[]), &[(28, 8192)]),
            ("vacuumed", page(4, &[], 8192, &[]), &[(24, 8192)]),
            ("entries", page(0, &[line(8144, 29)], 8144, &btree(9, 1)), &[(28, 8144)]),
            ("empty leaf", page(0, &[], 8176, &btree(0, 3)), &[(24, 8176)]),
            ("deleted leaf", page(0, &[7, 0], 8176, &btree(9, 0x105)), &[(32, 8176)]),
            ("hash bucket", page(0, &[], 8176, &[0, 0, 0, 0, 0, 0, 2, 0xFF80]), &[(24, 8176)]),
            ("hash metapage", page(0, &[], 8176, &[0, 0, 0, 0, 0, 0, 8, 0xFF80]), &[]),
            (
                "columnar data",
                page(0, &[DEAD_LINE, line(32, 29), 0, 0, 0, 0, 0, 24 << 16, 0, u32::MAX], 8192, &[]),
                &[],
            ),
            ("map", page(0, &[], 8192, &[]), &[]),
            ("BRIN's range map", page(0, &[], 8184, &[0, 0, 0, 0xF092]), &[]),
            ("RUM's data", page(0, &[], 8176, &btree(0xFFFF, 3)), &[]),
            ("no line pointers", page(0, &[line(8160, 16)], 8160, &[]), &[]),
            ("new", [0; PAGE_BYTES], &[]),
        ];
        for (name, mut page, erased) in cases {
            let mut expected = page;
            erased.iter().for_each(|&(start, end)| expected[start..end].fill(0));
            assert_eq!(!erased.is_empty(), has_remnants(&page), "{name}");
            erase_remnants(&mut page);
            assert!(expected == page && !has_remnants(&page), "{name}");
        }
    }
}
