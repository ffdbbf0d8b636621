//! Keeps the temporary files of all sessions within their budget: sorts, temporary tables, and what logical decoding spills.
//!
//! PostgreSQL's `temp_file_limit` is for one process, and leaves out tables. Here the lengths of all these files are counted in
//! the shared area, and a write that would exceed the limit fails as on a full disk. Only one process writes to each file.
#![allow(unsafe_code, reason = "asks the kernel for the length of a file")]

use crate::{
    backend::Call,
    fd_table::{self, Entry},
    futex::{KeepErrno, set_errno},
    map_budget,
    paths::is_temporary,
    server::{self, Server},
};
use core::{
    ffi::{CStr, c_int},
    mem::MaybeUninit,
};
use libc::off_t;
use std::io::Write;

/// Makes a `call` that writes `count` bytes at `offset`, or at the end of the file without one. Returns `refused`, with `errno`
/// set, if `fd` is a temporary file that has no room to grow. `is_complete` tells from the result whether all was written.
#[inline]
pub fn growing<T>(
    fd: c_int,
    (offset, count): (Option<off_t>, u64),
    refused: T,
    is_complete: impl FnOnce(&T) -> bool,
    call: impl FnOnce() -> T,
) -> T {
    let (Entry::Temporary, Some(server)) = (fd_table::get(fd), server::get()) else { return call() };
    let before = length(fd);
    // The kernel refuses a negative offset.
    let begin = offset.map_or(before, |offset| u64::try_from(offset).unwrap_or(0));
    let more = begin.saturating_add(count).saturating_sub(before);
    if more == 0 {
        return call();
    }
    let may_fail = server.relations.as_ref().is_some_and(|relations| relations.backend.may_fail(Call::Other));
    if let Err(limit) = server.area.budgets.take_temporary(more, before + more, may_fail) {
        explain(server, limit);
        set_errno(libc::ENOSPC);
        return refused;
    }
    let result = call();
    if !is_complete(&result) {
        server.area.budgets.release_temporary((before + more).saturating_sub(length(fd)));
    }
    result
}

/// Makes a `call` that truncates `fd`.
pub fn truncating(fd: c_int, call: impl FnOnce() -> c_int) -> c_int {
    let (Entry::Temporary, Some(server)) = (fd_table::get(fd), server::get()) else { return call() };
    shrinking(server, || length(fd), call)
}

/// Makes a `call` that truncates or removes the file at `path`, which may also be a free-space map.
pub fn emptying(path: &CStr, call: impl FnOnce() -> c_int) -> c_int {
    let Some(server) = server::get().filter(|_| is_temporary(path.to_bytes())) else {
        return map_budget::emptying(path, call);
    };
    let length = || {
        let _keep = KeepErrno::new();
        server::file_bytes(path) as u64
    };
    shrinking(server, length, call)
}

fn shrinking(server: &Server, length: impl Fn() -> u64, call: impl FnOnce() -> c_int) -> c_int {
    let before = length();
    let result = call();
    if result >= 0 && before > 0 {
        server.area.budgets.release_temporary(before.saturating_sub(length()));
    }
    result
}

fn length(fd: c_int) -> u64 {
    let _keep = KeepErrno::new();
    let mut status = MaybeUninit::<libc::stat>::uninit();
    // SAFETY: there is room for the result, which is read only if the call has filled it.
    unsafe { if libc::fstat(fd, status.as_mut_ptr()) == 0 { status.assume_init().st_size as u64 } else { 0 } }
}

#[cold]
fn explain(server: &Server, limit: u64) {
    let mut text = [0; 256];
    let written = write!(
        &mut text[..],
        "the temporary files and tables of all sessions together may take {} MiB on this compute: raise \
         spec.compute.temporarySize, and any limit on the compute's disk",
        limit >> 20
    );
    debug_assert!(written.is_ok(), "the text has room");
    server.errors.explain(&text);
}
