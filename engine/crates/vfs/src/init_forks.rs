//! Logs the init fork of an unlogged index whose access method has not done so, before the transaction that created it commits.
//!
//! `bloom` makes that fork with generic WAL records, which PostgreSQL leaves out for an unlogged relation (`blbuildempty`,
//! blinsert.c). Its page would end with this compute, and the index could not be read after the next start.
#![allow(unsafe_code, reason = "registers a callback with PostgreSQL")]

use crate::{
    open_relation::{Buffers, INIT_FORK, Locator, Relation},
    trust::symbol,
};
use core::{
    cell::RefCell,
    ffi::{c_int, c_void},
    mem::transmute,
    ptr::null_mut,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
use std::sync::OnceLock;
use vfs_abi::blocks::FileKey;

/// `XACT_EVENT_PRE_COMMIT` and `XACT_EVENT_PRE_PREPARE`.
const BEFORE_COMMIT: [c_int; 2] = [5, 7];

/// PostgreSQL's functions.
struct Postgres {
    buffers: Buffers,
    register: unsafe extern "C" fn(unsafe extern "C" fn(c_int, *mut c_void), *mut c_void),
    open: unsafe extern "C" fn(Locator) -> *mut Relation,
    close: unsafe extern "C" fn(*mut Relation),
}

static POSTGRES: OnceLock<Postgres> = OnceLock::new();
static IS_REGISTERED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The relations whose init forks the open transaction has created. PostgreSQL keeps a longer list of its new files.
    static CREATED: RefCell<Vec<Locator>> = const { RefCell::new(Vec::new()) };
}

/// Looks up the symbols. The constructor calls this once.
pub fn prepare() {
    if let Some(found) = find() {
        POSTGRES.get_or_init(|| found);
    }
}

/// Notes that a transaction has created an init fork. That never happens in a critical section or a signal handler, so this
/// function may allocate.
pub fn note_created(key: &FileKey) {
    let Some(postgres) = POSTGRES.get() else { return };
    if !IS_REGISTERED.load(Relaxed) {
        // SAFETY: the callback has the type of `XactCallback`, and needs no argument.
        unsafe { (postgres.register)(end_transaction, null_mut()) };
        IS_REGISTERED.store(true, Relaxed);
    }
    let FileKey { tablespace, database, relation, .. } = *key;
    CREATED.with_borrow_mut(|created| created.push(Locator { tablespace, database, relation }));
}

/// PostgreSQL calls this at each step of a transaction's end. An error leaves by `longjmp`, so nothing here may need a drop.
unsafe extern "C" fn end_transaction(event: c_int, _: *mut c_void) {
    let Some(postgres) = POSTGRES.get() else { unreachable!("the functions are kept before `main`") };
    while let Some(locator) = CREATED.with_borrow_mut(Vec::pop) {
        if !BEFORE_COMMIT.contains(&event) {
            continue;
        }
        // SAFETY: the calls of `smgrDoPendingSyncs` (storage.c). No other transaction can use the new relation yet.
        unsafe {
            let relation = postgres.buffers.of((postgres.open)(locator), null_mut());
            // The init fork of a table is empty, and a subtransaction that was rolled back has removed its forks.
            let length = relation.length(INIT_FORK);
            if length > 0 && relation.lsn(INIT_FORK, 0) == 0 {
                relation.log(INIT_FORK, 0..length);
            }
            (postgres.close)(relation.relation);
        }
    }
}

/// Only the stand-in for PostgreSQL in this crate's tests lacks the symbols.
#[expect(clippy::missing_transmute_annotations, reason = "the fields of `Postgres` have the types")]
fn find() -> Option<Postgres> {
    // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
    unsafe {
        Some(Postgres {
            buffers: Buffers::find()?,
            register: transmute(symbol(c"RegisterXactCallback")?),
            open: transmute(symbol(c"CreateFakeRelcacheEntry")?),
            close: transmute(symbol(c"FreeFakeRelcacheEntry")?),
        })
    }
}
