//! Reads the pages that PostgreSQL writes: their LSN, sequences, and data that is in no WAL. Knows nothing about files or the
//! block map.

use core::ops::Range;
use vfs_abi::{blocks::Hold, transit::PageBytes};

/// Returns 8 bytes of the data of a write, at an offset in the write.
pub type BytesAt<'a> = &'a dyn Fn(u64) -> [u8; 8];

/// Offset of 8 bytes in a page whose last two are `pd_special` (an u16; `PageHeaderData`, bufpage.h).
const SPECIAL_BYTES: u64 = 10;
/// `pd_special` of a sequence's page: its special space is an u32 at the end of 8,192 bytes, aligned to 8.
const SEQUENCE_SPECIAL: u16 = 8184;
const PAGE_BYTES: u64 = 8192;
/// Offset of `pd_lower` (an u16) in a page; `pd_special` lies four bytes behind it.
const LOWER: u64 = 12;
/// Bytes of the page's header; the line pointers follow it.
const PAGE_HEADER: u64 = 24;
/// `pd_special` of a table's page, which has no special space.
const NO_SPECIAL: u16 = 8192;
/// `pd_special` of a B-tree's page (`BTPageOpaqueData`). Pages of some other index types have the same value, but their last two
/// bytes are above [`CYCLE_ID_MAX`].
const BTREE_SPECIAL: u16 = 8176;
/// `BTP_HAS_GARBAGE`, in the flags before the cycle id.
const HAS_GARBAGE: u16 = 1 << 6;
/// `MAX_BT_CYCLE_ID`.
const CYCLE_ID_MAX: u16 = 0xFF7F;
/// `LP_NORMAL`: the line pointer leads to a row.
const LINE_NORMAL: u32 = 1;
/// Least bytes of a row's header, with padding.
const ROW_HEADER: u64 = 24;
/// The place of `t_hoff`, the bytes of a row's header.
const ROW_HEADER_BYTES: usize = 22;
/// Flags of a row (`t_infomask`): `HEAP_COMBOCID`; `HEAP_XMAX_LOCK_ONLY`; hints that `xmin` or `xmax` has committed or aborted;
/// `HEAP_XMAX_IS_MULTI`.
const COMBINED_COMMAND: u16 = 0x0020;
const XMAX_LOCKS_ONLY: u16 = 0x0080;
const XMIN_KNOWN: u16 = 0x0300;
const XMAX_KNOWN: u16 = 0x0C00;
const XMAX_IS_MULTI: u16 = 0x1000;
/// `SpecTokenOffsetNumber`: stands in the place of the row's own number while the row is inserted speculatively.
const ON_TRIAL: u16 = 0xFFFE;
/// `SEQ_MAGIC` (sequence.c).
const SEQUENCE_MAGIC: u32 = 0x1717;
/// Bytes of a sequence's row: the header, `last_value`, `log_cnt` and `is_called`. And the place of `log_cnt` in it.
const SEQUENCE_ROW_BYTES: usize = ROW_HEADER as usize + 17;
const SEQUENCE_RESERVE: Range<usize> = 32..40;

/// `pd_lsn` of the page at `start`: two words of 32 bits in the machine's byte order, the upper half first (`PageXLogRecPtr`,
/// bufpage.h).
pub fn lsn(bytes_at: BytesAt<'_>, start: u64) -> u64 {
    let [a, b, c, d, e, f, g, h] = bytes_at(start);
    u64::from(u32::from_ne_bytes([a, b, c, d])) << 32 | u64::from(u32::from_ne_bytes([e, f, g, h]))
}

/// Whether the page at `start`, the first of its file, belongs to a sequence. No other access method has this magic number on its
/// first page (a later page of a GIN index may have it as the number of its right sibling).
pub fn is_sequence(bytes_at: BytesAt<'_>, start: u64) -> bool {
    let [.., a, b] = bytes_at(start + SPECIAL_BYTES);
    let [c, d, e, f, ..] = bytes_at(start + u64::from(SEQUENCE_SPECIAL));
    u16::from_ne_bytes([a, b]) == SEQUENCE_SPECIAL && u32::from_ne_bytes([c, d, e, f]) == SEQUENCE_MAGIC
}

/// Clears `log_cnt`, the number of values that `nextval` may return without a record, and returns the place of the sequence's row.
/// `None` if the page, the first of its file, is not that of a sequence.
pub fn clear_sequence_reserve(page: &mut PageBytes) -> Option<Range<usize>> {
    let bytes_at = |at: u64| -> [u8; 8] { core::array::from_fn(|index| page[at as usize + index]) };
    let [a, b, c, d, ..] = bytes_at(PAGE_HEADER);
    let line = u32::from_ne_bytes([a, b, c, d]);
    let (offset, state, length) = ((line & 0x7FFF) as usize, line >> 15 & 3, (line >> 17) as usize);
    if !is_sequence(&bytes_at, 0) || (state, length) != (LINE_NORMAL, SEQUENCE_ROW_BYTES) {
        return None;
    }
    page.get_mut(offset..offset + length)?[SEQUENCE_RESERVE].fill(0);
    Some(offset..offset + length)
}

/// As [`clear_sequence_reserve`], but returns whether the page has changed.
pub fn take_sequence_reserve(page: &mut PageBytes) -> bool {
    let before = *page;
    clear_sequence_reserve(page).is_some() && *page != before
}

/// Whether a page has anything but zeros between `pd_lower` and `pd_upper`, which the image of a standard page leaves out
/// (`XLogRecordAssemble`, xloginsert.c).
pub fn has_data_in_hole(page: &PageBytes) -> bool {
    let (lower, upper) = (half_at(page, LOWER as usize), half_at(page, LOWER as usize + 2));
    lower >= PAGE_HEADER as usize && page.get(lower..upper).is_some_and(|hole| hole.iter().any(|&byte| byte != 0))
}

/// The columns of each row in a table's page, dead or alive.
pub fn rows(page: &PageBytes) -> impl Iterator<Item = &[u8]> {
    let lines = page.get(PAGE_HEADER as usize..half_at(page, LOWER as usize)).unwrap_or_default();
    lines.as_chunks().0.iter().map(|line| u32::from_ne_bytes(*line)).filter_map(|line| {
        let row = page.get((line & 0x7FFF) as usize..)?.get(..(line >> 17) as usize)?;
        row.get(usize::from(*row.get(ROW_HEADER_BYTES)?)..).filter(|_| line >> 15 & 3 == LINE_NORMAL)
    })
}

fn half_at(page: &PageBytes, at: usize) -> usize {
    u16::from_ne_bytes([page[at], page[at + 1]]).into()
}

/// Whether the first page of a write, which is of a main fork, may be left to the page service: that of a table, or of a B-tree
/// without entries that are marked as dead. These marks are in no WAL, and without them the index would grow.
pub fn is_droppable(bytes_at: BytesAt<'_>) -> bool {
    let ([.., a, b], [.., c, d, e, f]) = (bytes_at(SPECIAL_BYTES), bytes_at(PAGE_BYTES - 8));
    match u16::from_ne_bytes([a, b]) {
        NO_SPECIAL => true,
        BTREE_SPECIAL => u16::from_ne_bytes([c, d]) & HAS_GARBAGE == 0 && u16::from_ne_bytes([e, f]) <= CYCLE_ID_MAX,
        _ => false,
    }
}

/// Says which transactions and VACUUMs may still be in progress.
pub trait InProgress {
    /// Whether a transaction may be in progress.
    fn is_running(&self, xid: u32) -> bool;
    /// Whether VACUUM may be going through a B-tree.
    fn is_vacuuming(&self) -> bool;
}

/// Whether the page at `start` contains data that is in no WAL and that a running transaction or VACUUM may read again: the page
/// service's copy lacks that data.
///
/// In a table this is the number of the command that wrote or removed a row (`t_cid`, htup_details.h), and the mark of a
/// speculative insertion. In a leaf of a B-tree it is the mark that the leaf was split while VACUUM was going through the index
/// (`btpo_cycleid`, nbtree.h).
pub fn held_for(bytes_at: BytesAt<'_>, start: u64, in_progress: &impl InProgress) -> Option<Hold> {
    let [a, b, _, _, c, d, ..] = bytes_at(start + LOWER);
    let [lower, special] = [[a, b], [c, d]].map(u16::from_ne_bytes);
    match special {
        NO_SPECIAL => has_commands(bytes_at, start, lower.into(), in_progress).then_some(Hold::Transactions),
        BTREE_SPECIAL => {
            let [.., e, f] = bytes_at(start + PAGE_BYTES - 8);
            let is_marked = (1..=CYCLE_ID_MAX).contains(&u16::from_ne_bytes([e, f]));
            (is_marked && in_progress.is_vacuuming()).then_some(Hold::Vacuums)
        }
        _ => None,
    }
}

/// Whether a table's page, whose line pointers end at `lower`, contains command numbers of transactions in progress.
fn has_commands(bytes_at: BytesAt<'_>, start: u64, lower: u64, in_progress: &impl InProgress) -> bool {
    let half = |eight: [u8; 8], at: usize| u16::from_ne_bytes([eight[at], eight[at + 1]]);
    let word = |eight: [u8; 8], at: usize| u32::from_ne_bytes([eight[at], eight[at + 1], eight[at + 2], eight[at + 3]]);
    let lines = (PAGE_HEADER..lower.min(PAGE_BYTES - 8)).step_by(4);
    lines.map(|line| word(bytes_at(start + line), 0)).any(|line| {
        // `ItemIdData`: 15 bits of offset, 2 of state, 15 of length.
        let (offset, state) = (u64::from(line & 0x7FFF), line >> 15 & 3);
        if state != LINE_NORMAL || offset + ROW_HEADER > PAGE_BYTES {
            return false;
        }
        let [transactions, command, flags] = [0, 8, 16].map(|at| bytes_at(start + offset + at));
        let mask = half(flags, 4);
        if word(command, 0) == 0 && mask & COMBINED_COMMAND == 0 && half(flags, 0) != ON_TRIAL {
            return false;
        }
        let (xmin, xmax) = (word(transactions, 0), word(transactions, 4));
        // A transaction that only locks a row leaves the command number as it is (`heap_lock_tuple`). Locks of several
        // transactions stay in the page for long, so they must not count.
        mask & XMIN_KNOWN == 0 && in_progress.is_running(xmin)
            || mask & (XMAX_KNOWN | XMAX_LOCKS_ONLY) == 0
                && xmax != 0
                && (mask & XMAX_IS_MULTI != 0 || in_progress.is_running(xmax))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(special: u16, magic: u32) -> Vec<u8> {
        let mut page = vec![0; 8192];
        page[..4].copy_from_slice(&1u32.to_ne_bytes());
        page[4..8].copy_from_slice(&2u32.to_ne_bytes());
        page[16..18].copy_from_slice(&special.to_ne_bytes());
        page[8184..8188].copy_from_slice(&magic.to_ne_bytes());
        page
    }

    #[test]
    fn sequence_page_is_recognised_by_its_special_space() {
        for (special, magic, expected) in [(8184, 0x1717, true), (8192, 0x1717, false), (8184, 0x1718, false)] {
            let written = [page(8192, 0), page(special, magic)].concat();
            let bytes_at = |at: u64| written[at as usize..at as usize + 8].try_into().unwrap();
            assert_eq!(expected, is_sequence(&bytes_at, 8192), "{special} {magic:#x}");
            assert!(!is_sequence(&bytes_at, 0));
            assert_eq!(1 << 32 | 2, lsn(&bytes_at, 8192));
        }
    }

    #[test]
    fn reserve_is_cleared_only_in_the_row_of_a_sequence() {
        for (magic, offset, length, is_cleared) in
            [(0x1717, 8136, 41, true), (0x1718, 8136, 41, false), (0x1717, 8136, 40, false), (0x1717, 8160, 41, false)]
        {
            let mut written: PageBytes = page(8184, magic).try_into().unwrap();
            written[24..28].copy_from_slice(&(offset | LINE_NORMAL << 15 | length << 17).to_ne_bytes());
            written[8136..8177].fill(7);
            let mut expected = written;
            expected[8168..8176].fill(if is_cleared { 0 } else { 7 });
            assert_eq!(is_cleared.then_some(8136..8177), clear_sequence_reserve(&mut written));
            assert_eq!(expected, written);
        }
    }

    struct Busy(u32, bool);

    impl InProgress for Busy {
        fn is_running(&self, xid: u32) -> bool {
            xid >= self.0
        }

        fn is_vacuuming(&self) -> bool {
            self.1
        }
    }

    fn hold(page: &[u8], in_progress: &Busy) -> Option<Hold> {
        held_for(&|at| page[at as usize..at as usize + 8].try_into().unwrap(), 0, in_progress)
    }

    /// A table's page with a frozen row, and then the given one.
    fn table(xmin: u32, xmax: u32, cid: u32, number: u16, mask: u16) -> Vec<u8> {
        let mut page = vec![0; 8192];
        page[12..14].copy_from_slice(&32u16.to_ne_bytes());
        page[16..18].copy_from_slice(&8192u16.to_ne_bytes());
        for (line, (offset, [xmin, xmax, cid], number, mask)) in
            [(8160usize, [100, 0, 7], 1, XMIN_KNOWN | 0x0800), (8128, [xmin, xmax, cid], number, mask)]
                .into_iter()
                .enumerate()
        {
            let pointer = offset as u32 | LINE_NORMAL << 15 | 28 << 17;
            page[24 + 4 * line..][..4].copy_from_slice(&pointer.to_ne_bytes());
            for (at, word) in [xmin, xmax, cid].into_iter().enumerate() {
                page[offset + 4 * at..][..4].copy_from_slice(&word.to_ne_bytes());
            }
            page[offset + 16..][..2].copy_from_slice(&u16::to_ne_bytes(number));
            page[offset + 20..][..2].copy_from_slice(&u16::to_ne_bytes(mask));
        }
        page
    }

    #[test]
    fn command_numbers_hold_page_while_transaction_runs() {
        const NO_XMAX: u16 = 0x0800;
        for (row, expected) in [
            ((50, 0, 1, 2, NO_XMAX), true),
            ((50, 0, 0, 2, NO_XMAX), false),
            ((50, 0, 0, ON_TRIAL, NO_XMAX), true),
            ((49, 0, 1, 2, NO_XMAX), false),
            ((50, 0, 1, 2, NO_XMAX | 0x0100), false),
            ((50, 50, 0, 2, COMBINED_COMMAND), true),
            ((40, 50, 3, 2, 0x0100), true),
            ((40, 49, 3, 2, 0x0100), false),
            ((40, 50, 3, 2, 0x0500), false),
            ((40, 7, 3, 2, 0x0100 | XMAX_IS_MULTI), true),
            ((40, 7, 3, 2, 0x0100 | XMAX_IS_MULTI | XMAX_LOCKS_ONLY), false),
            ((50, 7, 3, 2, XMAX_IS_MULTI | XMAX_LOCKS_ONLY), true),
        ] {
            let (xmin, xmax, cid, number, mask) = row;
            let found = hold(&table(xmin, xmax, cid, number, mask), &Busy(50, false));
            assert_eq!(expected.then_some(Hold::Transactions), found, "{row:?}");
        }
        assert_eq!(None, hold(&vec![0; 8192], &Busy(0, true)));
    }

    #[test]
    fn split_leaf_is_held_while_a_vacuum_runs() {
        let leaf = |cycle: u16| {
            let mut page = page(8176, 0);
            page[8190..].copy_from_slice(&cycle.to_ne_bytes());
            page
        };
        // The last two values mark pages of Hash and GiST indexes, and are no cycle ids of a B-tree.
        for (cycle, expected) in [(0, false), (1, true), (0xFF7F, true), (0xFF80, false), (0xFF81, false)] {
            assert_eq!(expected.then_some(Hold::Vacuums), hold(&leaf(cycle), &Busy(0, true)), "{cycle:#x}");
            assert_eq!(None, hold(&leaf(cycle), &Busy(0, false)));
        }
    }
}
