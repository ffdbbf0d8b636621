//! Spares a local disk that is slower than the page service: times its calls, and leaves writes and reads to the page servers.
//!
//! The agent says when (`vfs_abi::slow_disk`). `relation.rs` reads such a page through memory. Read next: `docs/internals/slow-disk.md`.
#![allow(unsafe_code, reason = "asks the kernel whether the process has slept, and whether it has a page")]

use crate::{
    futex::{self, KeepErrno},
    page::{self, BytesAt},
    real,
    relation::{FIRST_USER_OBJECT, Futexes, Relations},
    server::Server,
};
use core::{
    ffi::c_int,
    mem::MaybeUninit,
    ptr::null_mut,
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};
use vfs_abi::{
    blocks::{BLOCK_BYTES, FileKey, FileRef, Kind, MAIN_FORK},
    slow_disk::Relief,
};

/// While the disk is quick, one read in this many is timed: that takes a system call, which is a third of a cached read.
const READS_PER_SAMPLE: u32 = 64;

static READS: AtomicU32 = AtomicU32::new(0);
/// Whether the last read that could have been diverted was.
static DIVERTED_LAST: AtomicBool = AtomicBool::new(false);

/// Makes a read of a relation file, and times it if that is due.
#[inline]
pub fn timed_read<T>(server: &Server, call: impl FnOnce() -> T) -> T {
    let reads = READS.load(Relaxed).wrapping_add(1);
    READS.store(reads, Relaxed);
    let is_due = reads.is_multiple_of(READS_PER_SAMPLE) || server.area.slow_disk.relief() != Relief::None;
    if is_due { timed(server, call) } else { call() }
}

/// Makes a read or write of a relation file, and tells the agent if it was slow.
pub fn timed<T>(server: &Server, call: impl FnOnce() -> T) -> T {
    let (sleeps_before, began_ns) = (sleeps(), futex::boottime_ns());
    let result = call();
    let _keep = KeepErrno::new();
    server.area.slow_disk.note_call((futex::boottime_ns() - began_ns) / 1000, || sleeps() != sleeps_before);
    result
}

/// How often this thread has waited in the kernel.
fn sleeps() -> libc::c_long {
    let mut usage = MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: room for the result; all zeros are valid, too.
    unsafe {
        libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr());
        usage.assume_init().ru_nvcsw
    }
}

/// Before the read of one block: makes every second block absent that would have to come from the device, so that it is fetched.
/// The device and the page servers then work side by side.
#[cold]
pub fn divert(server: &Server, relations: &Relations, fd: c_int, file: FileRef, block: u32) {
    let (map, _keep) = (relations.map, KeepErrno::new());
    // A replica keeps its blocks: replay that waits for a page server would hold up a promotion.
    if may_leave_disk(map.key_of(file.slot), block)
        && server.area.is_writer()
        && map.kind_of(file, block) == Kind::Present
        && kernel_lacks(fd, u64::from(block) * BLOCK_BYTES)
        && !DIVERTED_LAST.fetch_not(Relaxed)
    {
        let _deferred = relations.backend.defer_signals();
        map.divert_read(file, block, &Futexes(server));
    }
}

/// Whether a read at `offset` would wait for the device. `RWF_NOWAIT` tells that too, but newer kernels then start the read.
fn kernel_lacks(fd: c_int, offset: u64) -> bool {
    // SAFETY: maps one page of the file, asks for one byte about it, and unmaps it without touching it.
    unsafe {
        let start = offset - offset % libc::sysconf(libc::_SC_PAGESIZE) as u64;
        let address = real::mmap(null_mut(), 1, libc::PROT_READ, libc::MAP_SHARED, fd, start as libc::off_t);
        if address == libc::MAP_FAILED {
            return false;
        }
        let mut resident = 1;
        libc::mincore(address, 1, &raw mut resident);
        libc::munmap(address, 1);
        resident & 1 == 0
    }
}

/// Drops the write of one page, if the agent asks for that and the page service can make the page. The caller has found that the
/// page is logged, and that no running transaction or VACUUM needs more of it than WAL has.
///
/// The page's LSN covers all its changes only in tables and B-trees: a visibility map loses bits without a new one.
pub fn drops(
    server: &Server,
    relations: &Relations,
    fd: c_int,
    file: FileRef,
    block: u32,
    bytes_at: BytesAt<'_>,
) -> bool {
    let (map, lsn) = (relations.map, page::lsn(bytes_at, 0));
    if server.area.slow_disk.relief() != Relief::DropWrites {
        return false;
    }
    if !(may_leave_disk(map.key_of(file.slot), block) && page::is_droppable(bytes_at) && lsn <= map.commit_lsn()) {
        return false;
    }
    let _keep = KeepErrno::new();
    // A new block may lie behind the end of the file.
    let end = (u64::from(block) + 1) * BLOCK_BYTES;
    if map.kind_of(file, block) == Kind::Pinned && relations.extend(server, fd, end as libc::off_t) != 0 {
        return false;
    }
    let _deferred = relations.backend.defer_signals();
    let is_dropped = map.drop_write(file, block, lsn, &Futexes(server));
    server.area.slow_disk.dropped_writes.fetch_add(is_dropped.into(), Relaxed);
    is_dropped
}

/// Whether a block is one of users' data, whose writes may be dropped and whose reads may be diverted.
///
/// While page servers are away, logins need the catalogs, and the planner needs the first page of each index.
fn may_leave_disk(key: FileKey, block: u32) -> bool {
    key.relation >= FIRST_USER_OBJECT && key.fork == MAIN_FORK && block != 0
}
