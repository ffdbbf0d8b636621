//! Which WAL records replay may pass over, and what it has to do for them all the same. Pure.
//!
//! The source is the redo function of each kind (`heapam_xlog.c`, `nbtxlog.c`, `xlog_redo`). A kind that is not listed is replayed.

/// Resource managers (rmgrlist.h).
const XLOG: u8 = 0;
const HEAP2: u8 = 9;
const HEAP: u8 = 10;
const BTREE: u8 = 11;
pub const MANAGERS: [u8; 4] = [XLOG, HEAP2, HEAP, BTREE];

/// `VISIBILITYMAP_VALID_BITS` and `VISIBILITYMAP_ALL_FROZEN`.
const BOTH_BITS: u8 = 3;
const FROZEN_BIT: u8 = 2;

/// All that the redo of a record does beside changing its blocks of the main fork.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Duties {
    /// Queries that may still see this transaction have to end first; and whether the relation counts as a catalog.
    pub conflict: Option<(u32, bool)>,
    /// Bits of the visibility map to clear for the record's first block, and for its last: the new and the old page of an update.
    pub cleared_bits: [u8; 2],
    /// Bits of the visibility map to set for the record's block.
    pub set_bits: u8,
    /// Whether the record adds rows to its first block, so that the free-space map may name too much room there.
    pub fills: bool,
}

/// Whether a record is for hint bits. Without an image of its page it changes nothing, and page servers do not get it.
pub fn is_hint(manager: u8, info: u8) -> bool {
    (manager, kind(manager, info)) == (XLOG, 0xA0)
}

/// Whether a record is one of VACUUM, which passes over whole tables, and so says nothing about which pages are in use.
pub fn is_of_vacuum(manager: u8, info: u8) -> bool {
    matches!((manager, kind(manager, info)), (HEAP2, 0x20..=0x40) | (BTREE, 0xC0))
}

fn kind(manager: u8, info: u8) -> u8 {
    info & if matches!(manager, HEAP | HEAP2) { 0x70 } else { 0xF0 }
}

/// The duties of a record with this `xl_info` and main data; `None` if it has to be replayed.
pub fn duties(manager: u8, info: u8, data: &[u8]) -> Option<Duties> {
    let flag = |at: usize, bit: u8| Some(data.get(at)? & 1 << bit != 0);
    let bits_if = |at, bit, bits| Some(if flag(at, bit)? { bits } else { 0 });
    let xid = |at: usize| Some(u32::from_ne_bytes(*data.get(at..)?.first_chunk()?));
    let none = Duties::default();
    let clears = |first, last| Duties { cleared_bits: [first, last], ..none };
    let fills = |duties| Duties { fills: true, ..duties };
    Some(match (manager, kind(manager, info)) {
        // Images of pages.
        (XLOG, 0xA0 | 0xB0) => none,
        // INSERT, DELETE, UPDATE, HOT_UPDATE, CONFIRM, LOCK and LOCK_UPDATED, MULTI_INSERT.
        (HEAP, 0x00) => fills(clears(bits_if(2, 0, BOTH_BITS)?, 0)),
        (HEAP, 0x10) => clears(bits_if(7, 0, BOTH_BITS)?, 0),
        (HEAP, 0x20) => fills(clears(bits_if(7, 1, BOTH_BITS)?, bits_if(7, 0, BOTH_BITS)?)),
        (HEAP, 0x40) => clears(bits_if(7, 1, BOTH_BITS)?, bits_if(7, 0, BOTH_BITS)?),
        (HEAP, 0x50) => none,
        (HEAP | HEAP2, 0x60) => clears(bits_if(7, 0, FROZEN_BIT)?, 0),
        (HEAP2, 0x50) => fills(clears(bits_if(0, 0, BOTH_BITS)?, 0)),
        // The three kinds of PRUNE.
        (HEAP2, 0x10..=0x30) => {
            Duties { conflict: if flag(1, 3)? { Some((xid(2)?, flag(1, 1)?)) } else { None }, ..none }
        }
        // VISIBLE.
        (HEAP2, 0x40) => Duties { conflict: Some((xid(0)?, flag(4, 2)?)), set_bits: data.get(4)? & BOTH_BITS, ..none },
        // DELETE. REUSE_PAGE, 0xD0, has a conflict, too, but no block.
        (BTREE, 0x70) => Duties { conflict: Some((xid(0)?, flag(8, 0)?)), ..none },
        (BTREE, ..=0xC0 | 0xE0) => none,
        _ => return None,
    })
}
