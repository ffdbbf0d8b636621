//! Ends a session that is about to use a collation of another version than its indexes were built with: it would miss rows.
//!
//! PostgreSQL compares the versions at each login (`CheckMyDatabase`, postinit.c) and at a session's first use of a named collation
//! (`pg_locale.c`), but only warns. `server_log.rs` passes the warnings here. Superusers go on, since they rebuild the indexes.
#![allow(unsafe_code, reason = "calls PostgreSQL's functions")]

use crate::trust::symbol;
use core::{
    ffi::{CStr, c_char, c_int},
    mem::transmute,
    ptr::null,
    sync::atomic::{AtomicPtr, Ordering::Relaxed},
};
use std::sync::OnceLock;

const WARNINGS: [&[u8]; 2] =
    [b"database \"%s\" has a collation version mismatch", b"collation \"%s\" has version mismatch"];
/// The beginnings of the names of background workers that write rows, often as a superuser. PostgreSQL starts them again.
const WRITERS: [&[u8]; 2] = [b"logical replication", b"pg_cron"];
/// `FATAL` (elog.h), and `ERRCODE_CANNOT_CONNECT_NOW` (57P03), at which clients try again.
const FATAL: c_int = 22;
const CANNOT_CONNECT_NOW: c_int = 5 | 7 << 6 | 32 << 12 | 3 << 24;
const REFUSAL: &CStr = c"%s: only superusers are admitted until the indexes on text are rebuilt; see \"The sort order changed\" in the manual";

/// PostgreSQL's variables and functions.
struct Postgres {
    /// `MyBgworkerEntry`, which begins with the worker's name; null in other processes.
    worker: &'static AtomicPtr<c_char>,
    session_user: unsafe extern "C" fn() -> u32,
    is_superuser: unsafe extern "C" fn(u32) -> bool,
    begin_error: unsafe extern "C" fn(c_int, *const c_char) -> bool,
    error_code: unsafe extern "C" fn(c_int) -> c_int,
    error_text: unsafe extern "C" fn(*const c_char, ...) -> c_int,
    end_error: unsafe extern "C" fn(*const c_char, c_int, *const c_char),
}

static POSTGRES: OnceLock<Postgres> = OnceLock::new();

/// Looks up the symbols. Only the stand-in for PostgreSQL in this crate's tests lacks them.
pub fn prepare() {
    if let Some(found) = find() {
        POSTGRES.get_or_init(|| found);
    }
}

/// Does not return if the warning is about a collation's version, and the session is not one that may go on.
///
/// # Safety
/// PostgreSQL is reporting a warning with this format and message.
pub unsafe fn refuse_if_outdated(format: &[u8], message: *const c_char) {
    let Some(postgres) = POSTGRES.get().filter(|_| WARNINGS.contains(&format)) else { return };
    let worker = postgres.worker.load(Relaxed);
    // SAFETY: both warnings come in a transaction of a session that has its user. A worker's name is a C string.
    unsafe {
        let name = if worker.is_null() { c"" } else { CStr::from_ptr(worker) };
        let writes = WRITERS.iter().any(|it| name.to_bytes().starts_with(it));
        if writes || !(postgres.is_superuser)((postgres.session_user)()) {
            // The new error frees the warning's texts.
            let message = CStr::from_ptr(message).to_owned();
            (postgres.begin_error)(FATAL, null());
            (postgres.error_code)(CANNOT_CONNECT_NOW);
            (postgres.error_text)(REFUSAL.as_ptr(), message.as_ptr());
            (postgres.end_error)(null(), 0, null());
        }
    }
}

#[expect(clippy::missing_transmute_annotations, reason = "the fields of `Postgres` have the types")]
fn find() -> Option<Postgres> {
    // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
    unsafe {
        Some(Postgres {
            worker: AtomicPtr::from_ptr(symbol(c"MyBgworkerEntry")?.cast()),
            session_user: transmute(symbol(c"GetSessionUserId")?),
            is_superuser: transmute(symbol(c"superuser_arg")?),
            begin_error: transmute(symbol(c"errstart")?),
            error_code: transmute(symbol(c"errcode")?),
            error_text: transmute(symbol(c"errmsg_internal")?),
            end_error: transmute(symbol(c"errfinish")?),
        })
    }
}
