//! Keeps the free-space maps within their share of the disk. They are never evicted, so a page that finds no room stays a hole.
//!
//! PostgreSQL reads a hole as a page without free space, which is always valid. The pages that are no holes are counted in the table
//! of deferred files, beside the maps that a start restores. Only one process at a time writes a page.
#![allow(unsafe_code, reason = "asks the kernel for the holes of a file")]

use crate::{
    fd_table::{self, Entry},
    futex::{KeepErrno, errno},
    paths::fork_file,
    real, server,
};
use core::ffi::{CStr, c_int};
use libc::{SEEK_CUR, SEEK_DATA, SEEK_END, SEEK_SET, off_t, ssize_t};
use vfs_abi::{
    blocks::BLOCK_BYTES,
    deferred::{DeferredFiles, FREE_SPACE_FORK},
};

const BLOCK: off_t = BLOCK_BYTES as off_t;

fn table() -> Option<&'static DeferredFiles<'static>> {
    server::get()?.relations.as_ref()?.deferred.as_ref()
}

/// Whether PostgreSQL's name of a file is that of a free-space map that counts.
pub fn is_map(path: &CStr) -> bool {
    fork_file(path.to_bytes()).is_some_and(|key| key.fork == FREE_SPACE_FORK) && table().is_some()
}

/// Makes a `call` that writes `count` bytes at `offset`, or at the descriptor's position without one. If `fd` is a map and the
/// pages find no room, they are left out, and the write succeeds all the same.
#[inline]
pub fn writing(fd: c_int, offset: Option<off_t>, count: u64, call: impl FnOnce() -> ssize_t) -> ssize_t {
    let (Entry::FreeSpaceMap, Some(table)) = (fd_table::get(fd), table()) else { return call() };
    let position = seek(fd, 0, SEEK_CUR);
    let (begin, length) = (offset.unwrap_or(position), seek(fd, 0, SEEK_END));
    let end = begin + count as off_t;
    let holes = || {
        let kept = seek(fd, 0, SEEK_CUR);
        let holes = ((end - begin) / BLOCK) as u32 - filled(fd, begin, end);
        seek(fd, kept, SEEK_SET);
        holes
    };
    seek(fd, position, SEEK_SET);
    let wanted = holes();
    if wanted == 0 {
        return call();
    }
    if table.take_room(wanted, (length.max(end) / BLOCK) as u32) {
        let written = call();
        table.release_room(holes().min(wanted));
        return written;
    }
    if length == 0 {
        table.note_left_out();
    }
    seek(fd, if offset.is_some() { position } else { end }, SEEK_SET);
    // SAFETY: integer arguments. PostgreSQL lets one process at a time extend a map.
    if end > length && unsafe { real::ftruncate(fd, end) } != 0 { -1 } else { count as ssize_t }
}

/// Lengthens a map to at least `length` bytes, by a hole. Returns 0 or an error number.
pub fn extend(fd: c_int, length: off_t) -> c_int {
    // SAFETY: integer arguments.
    if length > seek(fd, 0, SEEK_END) && unsafe { real::ftruncate(fd, length) } != 0 { errno() } else { 0 }
}

/// Makes a `call` that truncates `fd`.
pub fn truncating(fd: c_int, call: impl FnOnce() -> c_int) -> c_int {
    let (Entry::FreeSpaceMap, Some(table)) = (fd_table::get(fd), table()) else { return call() };
    let before = all_filled(fd);
    let result = call();
    table.release_room(before.saturating_sub(all_filled(fd)));
    result
}

/// Makes a `call` that truncates or removes the file at `path`.
pub fn emptying(path: &CStr, call: impl FnOnce() -> c_int) -> c_int {
    let Some(table) = table().filter(|_| is_map(path)) else { return call() };
    let filled = || {
        let _keep = KeepErrno::new();
        // SAFETY: a C string. Nothing else uses the descriptor.
        unsafe {
            let fd = real::openat(libc::AT_FDCWD, path.as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC, 0);
            if fd < 0 {
                return 0;
            }
            let filled = all_filled(fd);
            real::close(fd);
            filled
        }
    };
    let before = filled();
    let result = call();
    table.release_room(before.saturating_sub(filled()));
    result
}

/// After a map was restored with room for its whole length: gives back that of its holes.
pub fn note_restored(fd: c_int) {
    if let Some(table) = table() {
        table.release_room((seek(fd, 0, SEEK_END) / BLOCK) as u32 - all_filled(fd));
    }
}

fn all_filled(fd: c_int) -> u32 {
    filled(fd, 0, seek(fd, 0, SEEK_END))
}

/// The number of whole pages between two offsets that are no holes. Moves the descriptor's position.
fn filled(fd: c_int, begin: off_t, end: off_t) -> u32 {
    let offsets = (0..(end - begin) / BLOCK).map(|page| begin + page * BLOCK);
    offsets.filter(|offset| seek(fd, *offset, SEEK_DATA) == *offset).count() as u32
}

fn seek(fd: c_int, offset: off_t, whence: c_int) -> off_t {
    let _keep = KeepErrno::new();
    // SAFETY: integer arguments.
    unsafe { libc::lseek(fd, offset, whence) }
}
