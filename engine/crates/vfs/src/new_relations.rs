//! Logs what PostgreSQL leaves out of WAL when it makes a relation, before the transaction commits. On stock PostgreSQL the local
//! file hides these gaps; here that file ends with the compute.
//!
//! - `bloom` makes the init fork of an unlogged index with generic WAL records, which PostgreSQL leaves out for an unlogged relation
//!   (`blbuildempty`, blinsert.c).
//! - A rewritten sequence keeps its reserve, `log_cnt`, so `nextval` would return values that no record covers (`AlterSequence` and
//!   `SequenceChangePersistence`, sequence.c).
//! - The pages of a copied database are incomplete: `copied_database.rs`.
#![allow(unsafe_code, reason = "registers a callback with PostgreSQL")]

mod copied_database;

use crate::{
    open_relation::{Buffers, INIT_FORK, Locator, MAIN_FORK, OpenRelation},
    page,
    trust::symbol,
};
pub use copied_database::note_copy_by_files;
use core::{
    cell::RefCell,
    ffi::{c_int, c_void},
    mem::transmute,
    ptr::null_mut,
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
};
use std::sync::OnceLock;
use vfs_abi::blocks::FileKey;

/// `XACT_EVENT_PRE_COMMIT` and `XACT_EVENT_PRE_PREPARE`.
const BEFORE_COMMIT: [c_int; 2] = [5, 7];

/// PostgreSQL's variables and functions.
struct Postgres {
    buffers: Buffers,
    copies: copied_database::Postgres,
    own_database: &'static AtomicU32,
    register: unsafe extern "C" fn(unsafe extern "C" fn(c_int, *mut c_void), *mut c_void),
}

static POSTGRES: OnceLock<Postgres> = OnceLock::new();
static IS_REGISTERED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The main forks and init forks that the open transaction has created. PostgreSQL keeps a longer list of its new files.
    static CREATED: RefCell<Vec<(Locator, c_int)>> = const { RefCell::new(Vec::new()) };
}

/// Looks up the symbols. The constructor calls this once.
pub fn prepare() {
    if let Some(found) = find() {
        POSTGRES.get_or_init(|| found);
    }
}

/// Notes that a transaction has created a main fork or an init fork. That never happens in a critical section or a signal handler,
/// so this function may allocate.
pub fn note_created(key: &FileKey) {
    let Some(postgres) = POSTGRES.get() else { return };
    if !IS_REGISTERED.load(Relaxed) {
        // SAFETY: the callback has the type of `XactCallback`, and needs no argument.
        unsafe { (postgres.register)(end_transaction, null_mut()) };
        IS_REGISTERED.store(true, Relaxed);
    }
    let FileKey { tablespace, database, relation, .. } = *key;
    let (locator, fork) = (Locator { tablespace, database, relation }, key.fork as c_int);
    // Shared catalogs have no database.
    if fork == MAIN_FORK && ![0, postgres.own_database.load(Relaxed)].contains(&database) {
        copied_database::note_copied(locator);
    } else {
        CREATED.with_borrow_mut(|created| created.push((locator, fork)));
    }
}

/// PostgreSQL calls this at each step of a transaction's end. An error leaves by `longjmp`, so nothing here may need a drop.
unsafe extern "C" fn end_transaction(event: c_int, _: *mut c_void) {
    let Some(postgres) = POSTGRES.get() else { unreachable!("the functions are kept before `main`") };
    if BEFORE_COMMIT.contains(&event) {
        copied_database::complete(&postgres.copies, &postgres.buffers);
        while let Some((locator, fork)) = CREATED.with_borrow_mut(Vec::pop) {
            let log = if fork == INIT_FORK { log_init_fork } else { log_sequence };
            // SAFETY: no other transaction can use the new relation yet.
            unsafe { postgres.buffers.with_relation(locator, null_mut(), log) };
        }
    }
    CREATED.take();
    copied_database::forget();
}

fn log_init_fork(relation: OpenRelation<'_>) {
    // The init fork of a table is empty, and a subtransaction that was rolled back has removed its forks.
    let length = relation.length(INIT_FORK);
    if length > 0 && relation.lsn(INIT_FORK, 0) == 0 {
        relation.log(INIT_FORK, 0..length);
    }
}

/// Logs the exact value of a sequence that has a reserve, so that the next `nextval` writes a record.
fn log_sequence(relation: OpenRelation<'_>) {
    if relation.length(MAIN_FORK) == 1 && !relation.has(INIT_FORK) {
        let mut page = relation.copy(MAIN_FORK, 0);
        if page::take_sequence_reserve(&mut page) {
            relation.replace(MAIN_FORK, 0, &page);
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
            copies: copied_database::Postgres::find()?,
            own_database: AtomicU32::from_ptr(symbol(c"MyDatabaseId")?.cast()),
            register: transmute(symbol(c"RegisterXactCallback")?),
        })
    }
}
