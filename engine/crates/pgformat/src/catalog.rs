//! Finds the rows of a system catalog without a server: its file, and the rows in a page. Knows nothing about which rows are visible.

/// `SizeOfPageHeaderData` and `LP_NORMAL` (`bufpage.h`, `itemid.h`).
const PAGE_HEADER_BYTES: usize = 24;
const ITEM_IN_USE: u32 = 1;

/// The OIDs and file numbers in a `pg_filenode.map`: behind magic and count, it has pairs of them (`RelMapFile`, relmapper.c).
pub fn mapped_files(map: &[u8]) -> impl Iterator<Item = (u32, u32)> + '_ {
    let mut words = map.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word)).skip(1);
    let count = words.next().unwrap_or(0);
    core::iter::from_fn(move || Some((words.next()?, words.next()?))).take(count as usize)
}

/// Every version of a row in a heap page, from its first column on. A slice goes on behind the row's end.
pub fn heap_rows(page: &[u8]) -> impl Iterator<Item = &[u8]> {
    let pd_lower = page.get(12..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u16::from_le_bytes(*bytes));
    let (items, _) = page.get(PAGE_HEADER_BYTES..usize::from(pd_lower)).unwrap_or_default().as_chunks();
    let in_use = items.iter().map(|item| u32::from_le_bytes(*item)).filter(|item| (item >> 15) & 3 == ITEM_IN_USE);
    in_use.filter_map(|item| {
        let tuple = page.get((item & 0x7FFF) as usize..)?;
        let t_hoff = *tuple.get(22)?;
        tuple.get(usize::from(t_hoff)..)
    })
}
