//! Writes the pages of a load to the disk while it runs, one small piece at a time.
//!
//! The kernel would gather gigabytes and write them at once, and the flushes of a safekeeper on the same disk would wait behind
//! them. PostgreSQL never waits for this thread. The library says which blocks (`vfs_abi::write_behind`).

use std::{
    fs::File,
    io,
    ops::Range,
    os::fd::AsRawFd,
    sync::atomic::Ordering::{Relaxed, SeqCst},
    time::Duration,
};

use compute_postgres::{FileRights, Futex};
use vfs_abi::{blocks::BLOCK_BYTES, write_behind::STEP_BLOCKS};

use crate::{cache::files::relation_path, dropped_wal::WriteBackSetup};

/// The longest sleep. Each report wakes the thread, and so does its end.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// Writes the reported blocks until `is_over` holds.
pub fn run(setup: &WriteBackSetup, is_over: impl Fn() -> bool) {
    let reports = &setup.area.write_behind;
    loop {
        let seen = reports.futex.load(SeqCst);
        if is_over() {
            return;
        }
        for (slot, blocks) in reports.take() {
            // The file may have been removed. A failed write is also reported to `compute_postgres::WriteBack`, which acts on it.
            if let Err(error) = write(setup, slot, blocks, &is_over) {
                tracing::debug!(%error, "loaded pages are left to the kernel");
            }
        }
        Futex::wait_at_most(&reports.futex, seen, IDLE_INTERVAL);
    }
}

fn write(setup: &WriteBackSetup, slot: u32, blocks: Range<u32>, is_over: impl Fn() -> bool) -> io::Result<()> {
    // If the slot belongs to another file by now, that one is written early, which is harmless.
    let path = setup.pgdata.join(relation_path(&setup.blocks.map().key_of(slot)));
    let file = FileRights::of(setup.user.as_ref()).and_then(|_rights| File::open(path))?;
    for first in blocks.clone().step_by(STEP_BLOCKS as usize).take_while(|_| !is_over()) {
        let offsets = u64::from(first) * BLOCK_BYTES..u64::from(blocks.end.min(first + STEP_BLOCKS)) * BLOCK_BYTES;
        sync_range(&file, &offsets, libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER)?;
        setup.view.written_behind_bytes.fetch_add(offsets.end - offsets.start, Relaxed);
    }
    Ok(())
}

/// `sync_file_range(2)`, which flushes neither the file system's journal nor the disk's own cache.
pub fn sync_range(file: &File, offsets: &Range<u64>, flags: libc::c_uint) -> io::Result<()> {
    let [offset, count] = [offsets.start, offsets.end - offsets.start].map(|bytes| bytes as libc::off64_t);
    // SAFETY: no pointers.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), offset, count, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
