//! Keeps deleted rows out of relation files: pages are written without their remnants, and no page stays changed only in memory
//! for long, with its former version in the file. Read next: `docs/internals/erasure.md`.
#![allow(unsafe_code, reason = "reads PostgreSQL's pages and buffer descriptors")]

mod temporary_tables;

pub use temporary_tables::TemporaryTables;

use crate::{
    fd_table, futex,
    relation::Relations,
    server::Server,
    wal_budget::{FLUSH_ALL, FORCE, IMMEDIATE},
};
use core::{
    ffi::{c_int, c_void},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};
use vfs_abi::{
    blocks::{BLOCK_BYTES, FILE_BLOCKS_MAX, FileRef},
    transit::PageBytes,
};

/// Where a page has its checksum, which is 0 in a database without checksums.
const CHECKSUM: core::ops::Range<usize> = 8..10;

/// When this checkpointer next writes all changed pages; 0 before its first wait.
static DUE_MS: AtomicU64 = AtomicU64::new(0);

/// For a write of one page that has remnants: a copy without them. PostgreSQL writes the pages of relations one by one.
///
/// # Safety
/// `buffer` has `count` bytes.
#[inline]
pub unsafe fn without_remnants(
    relations: &Relations,
    (fd, file): (c_int, FileRef),
    buffer: *const c_void,
    count: usize,
    offset: libc::off_t,
) -> Option<PageBytes> {
    let offset = u64::try_from(offset).ok().filter(|offset| offset.is_multiple_of(BLOCK_BYTES))?;
    if count as u64 != BLOCK_BYTES || fd_table::is_slru(fd) {
        return None;
    }
    // SAFETY: promised by the caller. Other processes may set hint bits meanwhile, as they may during the write itself.
    let page = unsafe { &*buffer.cast::<PageBytes>() };
    pgpage::has_remnants(page).then(|| {
        let mut copy = *page;
        pgpage::erase_remnants(&mut copy);
        if copy[CHECKSUM] != [0, 0] {
            let first_block = relations.map.key_of(file.slot).segment * FILE_BLOCKS_MAX;
            pgpage::set_page_checksum(&mut copy, first_block + (offset / BLOCK_BYTES) as u32);
        }
        copy
    })
}

/// Before a process sleeps for `timeout_ms`, or without end if that is negative: returns how long it may sleep. The checkpointer
/// requests a checkpoint when one is due.
///
/// PostgreSQL's own may be a day apart, and leave out unlogged relations. Without changed pages, an idle server skips this one.
#[inline]
pub fn before_wait(server: &Server, timeout_ms: c_int) -> c_int {
    let interval_ms = server.area.flush_interval_ms.load(Relaxed);
    let Some(buffers) = server.buffers.as_ref().filter(|_| interval_ms != 0 && server.is_checkpointer()) else {
        return timeout_ms;
    };
    let (now_ms, due_ms) = (futex::boottime_ns() / 1_000_000, DUE_MS.load(Relaxed));
    if due_ms <= now_ms {
        DUE_MS.store(now_ms + interval_ms, Relaxed);
    }
    if (1..=now_ms).contains(&due_ms) {
        // SAFETY: the checkpointer keeps the shared memory until it ends.
        let force = if unsafe { buffers.has_dirty() } { FORCE } else { 0 };
        server.wal_budget.request(IMMEDIATE | FLUSH_ALL | force);
    }
    let left_ms = c_int::try_from(DUE_MS.load(Relaxed) - now_ms).unwrap_or(c_int::MAX);
    if timeout_ms < 0 { left_ms } else { timeout_ms.min(left_ms) }
}
