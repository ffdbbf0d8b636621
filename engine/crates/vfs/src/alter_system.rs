//! Makes `ALTER SYSTEM` durable: the statement returns when the page service has its file, or it fails and changes nothing.
//!
//! The agent uploads the file (`vfs_abi::configuration`). PostgreSQL holds `AutoFileLock` from its read of the old file to the
//! rename of the new one (`AlterSystemSetConfigFile`, guc.c). Its other reads of that file use an absolute path.
#![allow(unsafe_code, reason = "links and renames files")]

use crate::{
    futex::{self, errno},
    real,
    server::Server,
    slots::Slots,
};
use core::ffi::{CStr, c_int};

pub const FILE: &CStr = c"postgresql.auto.conf";
/// A second name of the old file, until the new one is durable. Base backups skip this prefix.
const EARLIER: &CStr = c"pgsql_tmp.postgresql.auto.conf";
/// How long the statement waits for the page service, and how often it looks.
const WAIT_NS_MAX: u64 = 60_000_000_000;
const POLL_US: u32 = 5000;

/// Before a file is opened: if `ALTER SYSTEM` reads its old file, waits until that has the last primary's changes. The statement
/// would otherwise undo them.
///
/// # Errors
/// The `errno` for the caller.
pub fn wait_for_last_file(server: &Server, path: &CStr) -> Result<(), c_int> {
    if path == FILE { wait(server, || !server.area.configuration.is_outdated()) } else { Ok(()) }
}

/// Replaces [`FILE`] by `rename`, and waits until every later primary will have it.
///
/// # Errors
/// The `errno` for the caller. Then the old file is in its place.
pub fn replace(server: &Server, slots: &Slots, rename: impl FnOnce() -> c_int) -> Result<(), c_int> {
    if slots.is_in_recovery() {
        server.errors.explain(b"a replica would forget this setting: run ALTER SYSTEM on the primary");
        return Err(libc::EROFS);
    }
    // SAFETY: C strings. Without an old file there is no link, and an empty file takes its place.
    let has_earlier = unsafe {
        real::unlink(EARLIER.as_ptr());
        libc::link(FILE.as_ptr(), EARLIER.as_ptr()) == 0
    };
    if !has_earlier && errno() != libc::ENOENT || rename() != 0 {
        return Err(errno());
    }
    let change = server.area.configuration.note_change();
    let kept = wait(server, || server.area.configuration.is_kept(change));
    // SAFETY: C strings.
    unsafe {
        match (kept, has_earlier) {
            (Ok(()), _) => real::unlink(EARLIER.as_ptr()),
            (Err(_), true) => real::rename(EARLIER.as_ptr(), FILE.as_ptr()),
            (Err(_), false) => real::truncate(FILE.as_ptr(), 0),
        };
    }
    // The next writer asks for the files after the fence. A commit after the upload proves that the fence comes later.
    kept.map(|()| slots.commit_note(&[b"LBCONFIG"]))
}

fn wait(server: &Server, is_done: impl Fn() -> bool) -> Result<(), c_int> {
    let until_ns = futex::boottime_ns() + WAIT_NS_MAX;
    while !is_done() {
        // PostgreSQL's own checks do nothing under its lock.
        let backend = server.relations.as_ref().map(|relations| &relations.backend);
        if backend.is_some_and(|it| it.is_told_to_die() || it.is_cancel_pending()) || futex::boottime_ns() > until_ns {
            server
                .errors
                .explain(b"the page server or the object storage that keeps settings does not answer: try again");
            return Err(libc::EAGAIN);
        }
        futex::sleep_us(POLL_US);
    }
    Ok(())
}
