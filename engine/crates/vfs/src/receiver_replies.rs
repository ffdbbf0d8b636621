//! Lets the WAL receiver of a replica report its positions only a few times a second.
//!
//! PostgreSQL reports after each write, flush and replay, for a primary whose commits may wait for it. A safekeeper only shows the
//! positions in its status, and each report would wake it. The receiver repeats the last one after a second
//! (`wal_receiver_status_interval`). Hot standby feedback and requests for an answer are always sent.
#![allow(unsafe_code, reason = "replaces a function in PostgreSQL's table for WAL receivers")]

use crate::{futex, trust::symbol};
use core::{
    ffi::{c_int, c_void},
    mem::transmute,
    ptr::null_mut,
    sync::atomic::{AtomicPtr, AtomicU64, Ordering::Relaxed},
};

/// The least time between two reports.
const INTERVAL_NS: u64 = 250_000_000;
/// The place of `walrcv_send` among the pointers of `WalReceiverFunctionsType` (walreceiver.h).
const SEND: usize = 11;

type SendMessage = unsafe extern "C" fn(*mut c_void, *const u8, c_int);

/// PostgreSQL's variable `WalReceiverFunctions`, and its own `walrcv_send`.
static FUNCTIONS: AtomicPtr<*mut *mut c_void> = AtomicPtr::new(null_mut());
static ORIGINAL: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
/// When the next report is sent, in nanoseconds of `CLOCK_BOOTTIME`.
static DUE_NS: AtomicU64 = AtomicU64::new(0);

/// Finds PostgreSQL's variable. The constructor calls this once.
pub fn prepare() {
    FUNCTIONS.store(symbol(c"WalReceiverFunctions").unwrap_or(null_mut()).cast(), Relaxed);
}

/// Call this in a WAL receiver when it connects: it has loaded the table by then (`WalReceiverMain`, walreceiver.c).
pub fn thin_out() {
    let variable = FUNCTIONS.load(Relaxed);
    // SAFETY: the variable is null or leads to the writable table of libpqwalreceiver.c, which belongs to this process.
    unsafe {
        if ORIGINAL.load(Relaxed).is_null() && !variable.is_null() && !(*variable).is_null() {
            ORIGINAL.store((*variable).add(SEND).replace(send as SendMessage as *mut c_void), Relaxed);
        }
    }
}

/// An error of the original leaves by `longjmp`, and nothing here has to be dropped.
unsafe extern "C" fn send(connection: *mut c_void, message: *const u8, bytes: c_int) {
    // SAFETY: PostgreSQL's message, which is never empty. The last byte of a report asks for an answer.
    if let [b'r', .., 0] = unsafe { core::slice::from_raw_parts(message, bytes as usize) } {
        let now_ns = futex::boottime_ns();
        if now_ns < DUE_NS.load(Relaxed) {
            return;
        }
        DUE_NS.store(now_ns + INTERVAL_NS, Relaxed);
    }
    // SAFETY: the function that this one has replaced, with the caller's arguments.
    unsafe { transmute::<*mut c_void, SendMessage>(ORIGINAL.load(Relaxed))(connection, message, bytes) }
}
