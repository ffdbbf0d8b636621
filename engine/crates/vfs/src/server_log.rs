//! Keeps the values of statements and rows out of PostgreSQL's log. Clients get their errors unchanged.
//!
//! PostgreSQL shows each report to `emit_log_hook` before it logs it (`EmitErrorReport`, elog.c). The hook logs a copy without
//! values in its place, so every destination and format gets the same. `redaction.rs` decides what a value is.
#![allow(unsafe_code, reason = "calls PostgreSQL's functions, and sets one of its hooks")]

mod redaction;

use crate::{sort_order, trust::symbol};
use core::{
    ffi::{CStr, c_char, c_int, c_void},
    mem::transmute,
    ptr::null,
    sync::atomic::{AtomicI32, AtomicPtr, AtomicU32, Ordering::Relaxed},
};
use std::{ffi::CString, sync::OnceLock};

/// Levels, and `PGERROR_VERBOSE` (elog.h).
const WARNING: c_int = 19;
const ERROR: c_int = 21;
const PANIC: c_int = 23;
const VERBOSE: c_int = 2;
/// The `format` of the copy, by whose address the hook knows it.
static COPY: &CStr = c"without values";

/// The start of `ErrorData` (elog.h). Each text may be null.
#[repr(C)]
#[derive(Clone, Copy)]
struct Report {
    level: c_int,
    is_logged: bool,
    is_sent: bool,
    hides_statement: bool,
    hides_context: bool,
    /// Null in the reports of this library.
    file: *const c_char,
    line: c_int,
    function: *const c_char,
    domain: *const c_char,
    context_domain: *const c_char,
    code: c_int,
    message: *const c_char,
    detail: *const c_char,
    detail_for_log: *const c_char,
    hint: *const c_char,
    context: *const c_char,
    backtrace: *const c_char,
    format: *const c_char,
    names: [*const c_char; 5],
    position: c_int,
    internal_position: c_int,
    internal_query: *const c_char,
}

/// PostgreSQL's variables and functions.
struct Postgres {
    hook: &'static AtomicPtr<c_void>,
    query: &'static AtomicPtr<c_char>,
    database: &'static AtomicU32,
    verbosity: &'static AtomicI32,
    parameter_bytes_on_error: &'static AtomicI32,
    emit: unsafe extern "C" fn(),
}

static POSTGRES: OnceLock<Postgres> = OnceLock::new();

/// Sets the hook, which those of extensions then call. Only the stand-in for PostgreSQL in this crate's tests lacks the symbols.
pub fn prepare() {
    if let Some(found) = find() {
        POSTGRES.get_or_init(|| found).hook.store(log as *mut c_void, Relaxed);
    }
}

#[expect(clippy::missing_transmute_annotations, reason = "the fields of `Postgres` have the types")]
fn find() -> Option<Postgres> {
    // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
    unsafe {
        Some(Postgres {
            hook: AtomicPtr::from_ptr(symbol(c"emit_log_hook")?.cast()),
            query: AtomicPtr::from_ptr(symbol(c"debug_query_string")?.cast()),
            database: AtomicU32::from_ptr(symbol(c"MyDatabaseId")?.cast()),
            verbosity: AtomicI32::from_ptr(symbol(c"Log_error_verbosity")?.cast()),
            parameter_bytes_on_error: AtomicI32::from_ptr(symbol(c"log_parameter_max_length_on_error")?.cast()),
            emit: transmute(symbol(c"EmitErrorReport")?),
        })
    }
}

/// PostgreSQL calls this before it logs a report.
unsafe extern "C" fn log(report: *mut Report) {
    let Some(postgres) = POSTGRES.get() else { return };
    // SAFETY: the caller's report, which is the one that `emit` logs. The texts of the copy outlive that call, and the report is
    // put back before PostgreSQL sends and frees it.
    unsafe {
        let original = *report;
        if !original.is_logged || original.format == COPY.as_ptr() {
            return;
        }
        if original.level == WARNING {
            sort_order::refuse_if_outdated(bytes(original.format), original.message);
        }
        // `log_statement`, pgaudit and auto_explain hide the statement because their message has it.
        let is_asked_for = (original.hides_statement && original.level < ERROR)
            || postgres.verbosity.load(Relaxed) == VERBOSE
            || postgres.parameter_bytes_on_error.load(Relaxed) != 0;
        if is_asked_for {
            return;
        }
        let mut texts = Vec::new();
        let mut keep = |text: Vec<u8>| {
            texts.extend(CString::new(text));
            texts.last().filter(|it| !it.is_empty()).map_or(null(), |it| it.as_ptr())
        };
        let query = postgres.query.load(Relaxed);
        let statement = keep(redaction::statement(bytes(query), &state(original.code), original.position));
        *report = without_values(&original, postgres.database.load(Relaxed) != 0, &mut keep);
        postgres.query.store(statement.cast_mut(), Relaxed);
        // The hooks of extensions have seen the report already.
        let first_hook = postgres.hook.swap(log as *mut c_void, Relaxed);
        (postgres.emit)();
        postgres.hook.store(first_hook, Relaxed);
        postgres.query.store(query, Relaxed);
        *report = Report { is_logged: false, ..original };
    }
}

/// The copy of a report that is logged. `keep` returns a lasting C string, or null for an empty text.
///
/// # Safety
/// The texts of `original` are live.
unsafe fn without_values(
    original: &Report,
    has_database: bool,
    keep: &mut impl FnMut(Vec<u8>) -> *const c_char,
) -> Report {
    // SAFETY: promised by the caller.
    let [format, message, domain, detail, context, internal_query] = [
        original.format,
        original.message,
        original.domain,
        original.detail,
        original.context,
        original.internal_query,
    ]
    .map(|text| unsafe { bytes(text) });
    let state = state(original.code);
    let mut copy = Report {
        is_sent: false,
        format: COPY.as_ptr(),
        context: keep(redaction::context(context)),
        internal_query: keep(redaction::statement(internal_query, &state, original.internal_position)),
        ..*original
    };
    let is_of_statement = has_database && (WARNING..PANIC).contains(&original.level) && !original.file.is_null();
    if is_of_statement && redaction::may_quote_values(&state, domain, format) {
        let masked = redaction::message(format, message);
        if masked != message || !(original.detail.is_null() && original.hint.is_null()) {
            copy.detail = keep([b"SQLSTATE ", &state[..], redaction::NOTE].concat());
        }
        (copy.message, copy.detail_for_log, copy.hint) = (keep(masked), null(), null());
    } else if &state == b"40P01" {
        // The client's detail names the processes and locks of a deadlock; the log's adds their statements.
        copy.detail_for_log = null();
    } else if format.starts_with(b"conflict detected on relation") {
        // PostgreSQL 18 logs the rows of a subscription's conflicts (conflict.c).
        copy.detail = null();
    } else if let Some(cut) = redaction::with_statement(detail, b"Failed process was running: ", b"") {
        copy.detail = keep(cut);
    } else if let Some(cut) = redaction::with_statement(message, b"cron job ", b" starting: ") {
        copy.message = keep(cut);
    }
    copy
}

/// The five characters of a SQLSTATE (`unpack_sql_state`, elog.c).
fn state(code: c_int) -> [u8; 5] {
    [0, 6, 12, 18, 24].map(|shift| b'0' + ((code >> shift) & 0x3f) as u8)
}

/// # Safety
/// `text` is null, or a C string that outlives the result.
unsafe fn bytes<'a>(text: *const c_char) -> &'a [u8] {
    // SAFETY: promised by the caller.
    if text.is_null() { b"" } else { unsafe { CStr::from_ptr(text) }.to_bytes() }
}
