//! Rows of tables: how many a record changes, and which ones a page holds. Knows nothing about columns.

use wal::{BlockRef, Record, rmgr};

use crate::{Page, heap, heap2, reader::Reader};

/// What a record does to rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowChange {
    Inserted,
    Updated,
    Deleted,
}

/// The change that a record makes to rows, their number, and their block: for an update, that of the new version.
#[inline]
pub fn changed_rows(record: &Record) -> Option<(RowChange, u16, &BlockRef)> {
    let (change, count) = match (record.info.rmgr, record.info.info & heap::kind::MASK) {
        (rmgr::HEAP, heap::kind::INSERT) => (RowChange::Inserted, 1),
        (rmgr::HEAP, heap::kind::UPDATE | heap::kind::HOT_UPDATE) => (RowChange::Updated, 1),
        (rmgr::HEAP, heap::kind::DELETE) => (RowChange::Deleted, 1),
        (rmgr::HEAP2, heap2::kind::MULTI_INSERT) => {
            (RowChange::Inserted, Reader::new(record.main_data().get(2..)?).u16().ok()?)
        }
        _ => return None,
    };
    Some((change, count, record.blocks.first().filter(|block| block.id == 0)?))
}

/// A version of a row, visible or not (`HeapTupleHeaderData`).
#[derive(Clone, Copy, Debug)]
pub struct RowVersion<'a> {
    /// The transaction that wrote the version; 0 if the version is frozen.
    pub xmin: u32,
    /// The transaction that deleted or replaced the version; 0 for none, for a lock, and for a multixact.
    pub xmax: u32,
    pub columns: &'a [u8],
}

/// The row version at a line pointer of a table's page, with its header.
pub fn row_at(page: &Page, number: u16) -> Option<&[u8]> {
    page.check_header().and_then(|()| page.item(number)).ok()
}

/// The row versions of a table's page.
pub fn row_versions(page: &Page) -> impl Iterator<Item = RowVersion<'_>> {
    const XMIN_FROZEN: u16 = 0x0300;
    /// `HEAP_XMAX_LOCK_ONLY`, `HEAP_XMAX_INVALID` and `HEAP_XMAX_IS_MULTI`.
    const NO_DELETER: u16 = 0x1880;
    /// The command id, `t_ctid` and `t_infomask2`.
    const SKIPPED_BYTES: usize = 12;
    let count = if page.check_header().is_ok() { page.item_count() } else { 0 };
    (1..=count).filter_map(|number| {
        let tuple = page.item(number).ok()?;
        let mut header = Reader::new(tuple);
        let (xmin, xmax) = (header.u32().ok()?, header.u32().ok()?);
        header.skip(SKIPPED_BYTES).ok()?;
        let (flags, header_bytes) = (header.u16().ok()?, header.u8().ok()?);
        Some(RowVersion {
            xmin: if flags & XMIN_FROZEN == XMIN_FROZEN { 0 } else { xmin },
            xmax: if flags & NO_DELETER == 0 { xmax } else { 0 },
            columns: tuple.get(usize::from(header_bytes)..)?,
        })
    })
}
