//! Lets readers wait for WAL that the agent has taken out of its files, and gives segments their disk space.
//!
//! The agent decides what goes and fetches it again (`vfs_abi::dropped_wal`). Read next: `docs/internals/write-back.md`.
#![allow(unsafe_code, reason = "reads PostgreSQL's exported variable, and allocates disk space")]

use crate::{
    backend::Call,
    fd_table::WalFile,
    futex::{self, KeepErrno, set_errno},
    paths::{PathKind, segment_start},
    real,
    server::{self, Server},
    slots,
    trust::symbol,
};
use core::{
    ffi::{CStr, c_int},
    ops::Range,
    ptr::null_mut,
    sync::atomic::{AtomicPtr, Ordering::Relaxed},
};
use libc::{off_t, ssize_t};
use vfs_abi::{WAL_PAGE_BYTES, dropped_wal::STEP_BYTES};

/// How long a reader waits while no WAL comes back, and how often it looks.
const WAIT_NS_MAX: u64 = 60_000_000_000;
const POLL_US: u32 = 10_000;

/// PostgreSQL's `wal_keep_size_mb`. Without it nothing is dropped.
static KEEP_SIZE: AtomicPtr<c_int> = AtomicPtr::new(null_mut());

/// Finds PostgreSQL's variable. The constructor calls this once.
pub fn prepare() {
    KEEP_SIZE.store(symbol(c"wal_keep_size_mb").unwrap_or(null_mut()).cast(), Relaxed);
}

/// Before a process waits: if it is the postmaster, tells the agent whether WAL may be dropped. The postmaster reloads settings
/// first, and waits right afterwards. A process that writes WAL keeps its old value until its statement ends.
pub fn note_wait(server: &Server) {
    let keep_size = KEEP_SIZE.load(Relaxed);
    if server.is_postmaster() && !keep_size.is_null() {
        // SAFETY: a variable of the main program, which is never unloaded.
        server.area.dropped_wal.allow(unsafe { keep_size.read() } == 0);
    }
}

/// Calls the agent if a write has moved the end of the WAL from `before_lsn` into another step.
#[inline]
pub fn note_write(server: &Server, before_lsn: u64, end_lsn: u64) {
    if before_lsn / STEP_BYTES < end_lsn / STEP_BYTES && server.relations.is_some() {
        let _keep = KeepErrno::new();
        server.area.dropped_wal.note_step();
        futex::wake_all(&server.area.dropped_wal.futex);
    }
}

/// Reads `count` bytes of WAL at `offset` through `call`, once they are in the file.
pub fn read(server: &Server, file: WalFile, offset: off_t, count: u64, call: impl Fn() -> ssize_t) -> ssize_t {
    let Ok(offset) = u64::try_from(offset) else { return call() };
    let end_offset = offset.saturating_add(count).min(server.area.segment_bytes.load(Relaxed));
    let wal = file.start_lsn + offset.max(WAL_PAGE_BYTES)..file.start_lsn + end_offset;
    loop {
        if let Some(result) = server.area.dropped_wal.read(&wal, &call) {
            return result;
        }
        if let Err(errno) = wait_for(server, &wal) {
            set_errno(errno);
            return -1;
        }
    }
}

/// Before a file is read by any call: if it is a WAL segment, waits until it is whole, and keeps it so for a while.
///
/// Replay and WAL senders follow the end of the WAL, and are served by [`read`] alone. The copy of the last segment in a promotion
/// may have the same holes as the original, since the agent fills the files of all timelines.
///
/// # Errors
/// The `errno` for the caller.
pub fn keep_whole(server: &Server, file: PathKind) -> Result<(), c_int> {
    let Some(segment) = segment_of(server, file).filter(|_| !server.is_startup() && !server.is_wal_sender()) else {
        return Ok(());
    };
    want(server, segment.start);
    wait_for(server, &segment)
}

/// Waits until the files have all WAL from `lsn` on.
///
/// # Errors
/// The `errno` for the caller.
pub fn keep_from(server: &Server, lsn: u64) -> Result<(), c_int> {
    wait_for(server, &(lsn..u64::MAX))
}

fn want(server: &Server, lsn: u64) {
    let _keep = KeepErrno::new();
    server.area.dropped_wal.want(lsn);
    futex::wake_all(&server.area.dropped_wal.futex);
}

#[cold]
fn wait_for(server: &Server, wal: &Range<u64>) -> Result<(), c_int> {
    let (dropped, _keep) = (&server.area.dropped_wal, KeepErrno::new());
    let (mut missing, mut since_ns) = (dropped.missing(), futex::boottime_ns());
    while dropped.lacks(wal) {
        if dropped.has_lost(wal) {
            server.errors.explain(b"this compute has left this WAL to the safekeepers, which no longer have it");
            return Err(libc::ENOENT);
        }
        if missing != dropped.missing() {
            (missing, since_ns) = (dropped.missing(), futex::boottime_ns());
        }
        let backend = server.relations.as_ref().map(|relations| &relations.backend);
        let is_told_to_stop = backend.is_some_and(|it| it.is_told_to_die() || it.is_told_to_cancel(Call::Other));
        if is_told_to_stop || futex::boottime_ns() - since_ns > WAIT_NS_MAX {
            server.errors.explain(b"this WAL is still being fetched from the safekeepers: try again");
            return Err(libc::EAGAIN);
        }
        want(server, wal.start);
        futex::sleep_us(POLL_US);
    }
    Ok(())
}

/// Gives the file at `path` the name of a future segment, as `rename` does. `None` if the agent may still change the file: PostgreSQL
/// removes a segment that it cannot recycle (`RemoveXlogFile`, xlog.c).
pub fn install(server: &Server, path: &CStr, future: &CStr) -> Option<c_int> {
    let used = server.classify(path);
    let install = |path: &CStr| {
        reserve(path);
        // SAFETY: C strings.
        unsafe { real::rename(path.as_ptr(), future.as_ptr()) }
    };
    match segment_of(server, used) {
        None => Some(install(path)),
        Some(_) if slots::is_being_fetched(server, used) => None,
        Some(segment) => server.area.dropped_wal.recycle(segment.end, || if blank(path) { install(BLANK) } else { -1 }),
    }
}

/// The name of a segment while it is emptied. One process at a time recycles, under `ControlFileLock`.
const BLANK: &CStr = c"pg_wal/xlogtemp.blank";

/// Moves a segment to [`BLANK`] and discards its WAL, which would otherwise stay until new WAL overwrites it. Under its old name a
/// reader could take the zeros for WAL, and under its new name a backend could be writing already.
fn blank(path: &CStr) -> bool {
    let bytes = server::file_bytes(path);
    // SAFETY: C strings; nothing else uses the descriptor.
    unsafe {
        let fd = real::openat(libc::AT_FDCWD, path.as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC, 0);
        if fd < 0 {
            return false;
        }
        let is_blank = real::rename(path.as_ptr(), BLANK.as_ptr()) == 0
            && real::ftruncate(fd, 0) == 0
            && real::ftruncate(fd, bytes) == 0;
        let _keep = KeepErrno::new();
        real::close(fd);
        is_blank
    }
}

/// Allocates the disk space of a future segment, while there is some. New segments are holes (`wal_init_zero=off`), and so is
/// dropped WAL. If the disk is full when PostgreSQL writes WAL into a hole, the whole server ends (`XLogWrite`, xlog.c), while a
/// sort that has taken all space would fail alone.
fn reserve(path: &CStr) {
    let _keep = KeepErrno::new();
    // SAFETY: a C string; nothing else uses the descriptor. File systems that cannot allocate leave the holes.
    unsafe {
        let fd = real::openat(libc::AT_FDCWD, path.as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC, 0);
        if fd >= 0 {
            libc::fallocate(fd, libc::FALLOC_FL_KEEP_SIZE, 0, server::file_bytes(path));
            real::close(fd);
        }
    }
}

/// The positions of a WAL segment; `None` for other files.
fn segment_of(server: &Server, file: PathKind) -> Option<Range<u64>> {
    let PathKind::WalSegment { high, low, .. } = file else { return None };
    let segment_bytes = server.area.segment_bytes.load(Relaxed);
    segment_start(high, low, segment_bytes).map(|start| start..start + segment_bytes)
}
