//! Replays WAL records on single pages, as PostgreSQL's recovery does.
//!
//! [`blocks_of`] lists the blocks that a record changes, [`apply`] changes one page as the record says, and [`events_of`] lists
//! changes of whole relations and databases. [`mask`] removes differences that two correct copies of a page may have.
//!
//! It promises the same page as PostgreSQL's after masking, and an error instead of a panic for a damaged record or page. Pure:
//! it may not touch files, clocks or sockets, and does not know where pages come from. Nothing is allocated, except to decompress
//! page images.
//!
//! Supported are all resource managers of PostgreSQL whose records refer to blocks: XLOG (page images), Heap, Heap2, Btree,
//! Hash, Gin, Gist, Sequence, SPGist, BRIN and Generic, and the visibility map, which some records change without referring to
//! it. Records of extensions' own resource managers must carry their pages, which the writer sees to. State that is not
//! in blocks (transactions, multixacts, relation maps, databases) is not replayed here, and neither is the free-space map.
//!
//! `tests/all/consistency.rs` compares every page with the image that PostgreSQL's `wal_consistency_checking` adds to each
//! record. Read next: `touch.rs`, `heap.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod brin;
mod btree;
mod error;
mod event;
mod generic;
mod gin;
mod gin_segments;
mod gist;
mod hash;
mod heap;
mod heap2;
mod hints;
mod index_tuple;
mod items;
pub mod mask;
mod page;
mod posting;
mod reader;
mod rows;
mod sequence;
mod spgist;
mod touch;
mod tuple;
mod visibility_map;

pub use error::RedoError;
pub use event::{Database, Event, Truncation, events_of};
pub use hints::set_hints;
pub use page::{PAGE_BYTES, Page};
pub use rows::{RowChange, RowVersion, changed_rows, row_at, row_versions};
use touch::Site;
pub use touch::{BlockTag, Reason, Touch, blocks_of};
use wal::{BlockRef, Record, restore_image, rmgr};

/// Kinds of records of resource manager XLOG that refer to blocks.
mod xlog_kind {
    pub const FPI_FOR_HINT: u8 = 0xA0;
    pub const FPI: u8 = 0xB0;
}

/// Settings of the cluster that replay depends on, and that records do not carry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Context {
    /// Whether data checksums or `wal_log_hints` are on. If so, marking a heap page as all-visible also sets its LSN
    /// (`XLogHintBitIsNeeded`).
    pub hint_bits_logged: bool,
}

/// The effect of a record on a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The page was changed or initialized.
    Changed,
    /// The record does not change the page's contents: a hint without its image, or a bit that was already clear.
    Unchanged,
    /// The page's LSN shows that the page already has this change.
    AlreadyThere,
}

/// What a resource manager did to a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The page changed, and its LSN becomes the record's end.
    Changed,
    /// The page changed, but its LSN stays.
    ChangedWithoutLsn,
    Unchanged,
}

/// Replays on `page` what `record` does to one of its [`blocks_of`].
///
/// `page` has the state after the previous records, or is [`Page::ZERO`] if it was never written. If its LSN is at or behind the
/// record's end the page stays unchanged, unless the record carries or initializes it. Some changes leave no LSN ([`Reason`]), so
/// this check does not cover them: replay records in order, and start from an image. Sets the LSN of a changed page, but not its
/// checksum.
///
/// # Errors
/// The record cannot be replayed on this page, or is not supported. Do not use the contents of `page` after an error.
pub fn apply(record: &Record, touch: &Touch, page: &mut Page, context: &Context) -> Result<Applied, RedoError> {
    match touch.reason {
        Reason::Registered(id) => {
            let block = record.blocks.iter().find(|block| block.id == id).ok_or(RedoError::NotTouched)?;
            apply_registered(record, block, page, context)
        }
        Reason::ClearVisibility { heap_block, bits } => {
            let cleared = visibility_map::clear(page, heap_block, bits);
            Ok(if cleared { Applied::Changed } else { Applied::Unchanged })
        }
        Reason::TruncateVisibility { heap_blocks } => {
            visibility_map::truncate(page, heap_blocks);
            Ok(Applied::Changed)
        }
    }
}

/// `XLogReadBufferForRedoExtended`, and the call of the resource manager.
fn apply_registered(
    record: &Record,
    block: &BlockRef,
    page: &mut Page,
    context: &Context,
) -> Result<Applied, RedoError> {
    let end = record.info.end;
    let site = Site { id: block.id, block: block.block, data: record.block_data(block) };
    if let Some(image) = record.block_image(block).filter(|image| image.apply) {
        page.0 = restore_image(&image)?;
        if !page.is_new() {
            page.set_lsn(end);
        }
        match record.info.rmgr {
            rmgr::HASH if hash::changes_image(record, block.id) => drop(hash::apply(record, site, page)?),
            rmgr::GIST if gist::changes_image(record, block.id) => drop(gist::apply(record, site, page)?),
            _ => {}
        }
        return Ok(Applied::Changed);
    }
    if block.will_init {
        page.0.fill(0);
    } else if page.lsn() >= end {
        return Ok(Applied::AlreadyThere);
    }

    let kind = record.info.info & 0xF0;
    let outcome = match record.info.rmgr {
        rmgr::XLOG if kind == xlog_kind::FPI_FOR_HINT => Outcome::Unchanged,
        rmgr::XLOG if kind == xlog_kind::FPI => return Err(RedoError::Record("it has no image")),
        rmgr::HEAP => heap::apply(record, site, page)?,
        rmgr::HEAP2 => heap2::apply(record, site, page, context)?,
        rmgr::BTREE => btree::apply(record, site, page)?,
        rmgr::HASH => hash::apply(record, site, page)?,
        rmgr::GIN => gin::apply(record, site, page)?,
        rmgr::GIST => gist::apply(record, site, page)?,
        rmgr::SEQUENCE => sequence::apply(record, site, page)?,
        rmgr::SPGIST => spgist::apply(record, site, page)?,
        rmgr::BRIN => brin::apply(record, site, page)?,
        rmgr::GENERIC => generic::apply(site, page)?,
        rmgr => return Err(RedoError::Unsupported { rmgr, info: kind }),
    };
    Ok(match outcome {
        Outcome::Changed => {
            page.set_lsn(end);
            Applied::Changed
        }
        Outcome::ChangedWithoutLsn => Applied::Changed,
        Outcome::Unchanged => Applied::Unchanged,
    })
}
