//! Logs the changes that an extension makes to a page of a logged relation without WAL. Stock PostgreSQL would lose them in a crash;
//! here they would be lost as soon as the page leaves the cache.
//!
//! A buffer is watched from the extension's `MarkBufferDirty` until its unlock, and gets an image then unless a record has it as it is.
//! Pages that no record has made yet wait for the commit: index builds change them very often, and log them at their end.
#![allow(unsafe_code, reason = "stands between extensions and PostgreSQL's buffer manager")]

use super::FIRST_LSN;
use crate::{
    open_relation::{Buffers, FREE_SPACE_FORK, Locator, Relation},
    page,
    trust::symbol,
};
use core::{
    cell::{Cell, RefCell},
    ffi::{CStr, c_int, c_void},
    hash::{BuildHasher, BuildHasherDefault},
    mem::transmute,
    ops::Range,
    ptr::null_mut,
};
use std::{collections::BTreeMap, hash::DefaultHasher, sync::OnceLock};
use vfs_abi::transit::PageBytes;

/// `MAX_SIMUL_LWLOCKS`: no process has more buffers locked. Beyond it the oldest entry goes, which an error has left behind.
const WATCHED_MAX: usize = 200;
/// `BUFFER_LOCK_UNLOCK` and `LW_EXCLUSIVE`; `XACT_EVENT_PRE_COMMIT` and `XACT_EVENT_PRE_PREPARE`.
const UNLOCK: c_int = 0;
const EXCLUSIVE: c_int = 0;
const BEFORE_COMMIT: [c_int; 2] = [5, 7];

/// How to tell, at the unlock, whether WAL has a page's change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Watch {
    /// It has if the page no longer has this LSN.
    Dirty(u64),
    /// The page is part of the record that is being assembled.
    Registered,
    /// It has if the page still has this digest, as in its record.
    Logged(u64),
}

/// PostgreSQL's functions.
struct Postgres {
    buffers: Buffers,
    mark_dirty: unsafe extern "C" fn(c_int),
    lock: unsafe extern "C" fn(c_int, c_int),
    release: unsafe extern "C" fn(c_int),
    log_range: unsafe extern "C" fn(*mut Relation, c_int, u32, u32, bool),
    log_buffer: unsafe extern "C" fn(c_int, bool) -> u64,
    is_logged: unsafe extern "C" fn(c_int) -> bool,
    is_in_recovery: unsafe extern "C" fn() -> bool,
    holds: unsafe extern "C" fn(*mut u8, c_int) -> bool,
    register: unsafe extern "C" fn(unsafe extern "C" fn(c_int, *mut c_void), *mut c_void),
}

static POSTGRES: OnceLock<Postgres> = OnceLock::new();

thread_local! {
    static WATCHED: RefCell<Vec<(c_int, Watch)>> = const { RefCell::new(Vec::new()) };
    /// For each fork, a range that has all pages without an LSN that the open transaction has changed.
    static NEW_PAGES: RefCell<BTreeMap<(Locator, c_int), Range<u32>>> = const { RefCell::new(BTreeMap::new()) };
    static IS_REGISTERED: Cell<bool> = const { Cell::new(false) };
}

/// Looks up PostgreSQL's functions, and returns those that extensions must call instead.
pub fn prepare() -> Option<[(&'static CStr, *const c_void); 4]> {
    let found = Postgres::find()?;
    POSTGRES.get_or_init(|| found);
    Some([
        (c"MarkBufferDirty", mark_dirty as *const c_void),
        (c"LockBuffer", lock as *const c_void),
        (c"UnlockReleaseBuffer", release as *const c_void),
        (c"log_newpage_range", log_range as *const c_void),
    ])
}

/// Whether the extension has changed this buffer under its present lock.
pub fn is_changed(buffer: c_int) -> bool {
    WATCHED.with_borrow(|watched| watched.iter().any(|(it, _)| *it == buffer))
}

/// Notes that the extension's next record has this changed buffer.
pub fn note_registered(buffer: c_int) {
    if buffer > 0 {
        watch(buffer, Watch::Registered);
    }
}

/// Notes that the extension has inserted its record.
pub fn note_inserted() {
    WATCHED.with_borrow_mut(|watched| {
        for (buffer, watch) in watched.iter_mut().filter(|(_, watch)| *watch == Watch::Registered) {
            *watch = Watch::Logged(postgres().digest_of(*buffer));
        }
    });
}

/// Forgets the buffers of a record that an error has discarded.
pub fn note_begun() {
    WATCHED.with_borrow_mut(|watched| watched.retain(|(_, watch)| *watch != Watch::Registered));
}

fn postgres() -> &'static Postgres {
    POSTGRES.get().unwrap_or_else(|| unreachable!("the functions are kept before `main`"))
}

fn watch(buffer: c_int, watch: Watch) {
    unwatch(buffer);
    WATCHED.with_borrow_mut(|watched| {
        if watched.len() == WATCHED_MAX {
            watched.remove(0);
        }
        watched.push((buffer, watch));
    });
}

fn unwatch(buffer: c_int) -> Option<Watch> {
    WATCHED.with_borrow_mut(|watched| Some(watched.remove(watched.iter().position(|(it, _)| *it == buffer)?).1))
}

// Extensions call the next four. An error leaves by `longjmp`, so nothing here may need a drop.

unsafe extern "C" fn mark_dirty(buffer: c_int) {
    // SAFETY: the caller's argument.
    unsafe { (postgres().mark_dirty)(buffer) };
    // The buffers of temporary tables have negative numbers.
    if buffer > 0 {
        let earlier = unwatch(buffer).filter(|watch| !matches!(watch, Watch::Dirty(_)));
        watch(buffer, earlier.unwrap_or_else(|| Watch::Dirty(postgres().lsn_of(buffer))));
    }
}

unsafe extern "C" fn lock(buffer: c_int, mode: c_int) {
    if mode == UNLOCK {
        log_if_changed(buffer);
    } else {
        // An error or PostgreSQL itself has released the lock under which the buffer was watched.
        unwatch(buffer);
    }
    // SAFETY: the caller's arguments.
    unsafe { (postgres().lock)(buffer, mode) };
}

unsafe extern "C" fn release(buffer: c_int) {
    log_if_changed(buffer);
    // SAFETY: the caller's argument.
    unsafe { (postgres().release)(buffer) };
}

unsafe extern "C" fn log_range(relation: *mut Relation, fork: c_int, first: u32, end: u32, is_standard: bool) {
    // SAFETY: the caller's arguments.
    let key = unsafe {
        (postgres().log_range)(relation, fork, first, end, is_standard);
        ((*relation).locator, fork)
    };
    NEW_PAGES.with_borrow_mut(|new| new.retain(|it, blocks| *it != key || blocks.start < first || end < blocks.end));
}

/// Before the extension unlocks a buffer.
fn log_if_changed(buffer: c_int) {
    let Some(watch) = unwatch(buffer) else { return };
    let (postgres, lsn) = (postgres(), postgres().lsn_of(buffer));
    let is_in_wal = match watch {
        Watch::Dirty(before) => lsn != before,
        Watch::Registered => false,
        Watch::Logged(digest) => digest == postgres.digest_of(buffer),
    };
    // SAFETY: the buffer is a shared one, and the extension has pinned it.
    unsafe {
        if is_in_wal || !(postgres.is_logged)(buffer) || (postgres.is_in_recovery)() {
            return;
        }
        let (locator, fork, block) = super::postgres().place_of(buffer);
        // Under a share lock, hint bits could change between the record's checksum and its insertion.
        if fork == FREE_SPACE_FORK || !(postgres.holds)(super::postgres().lock_of(buffer), EXCLUSIVE) {
            return;
        }
        if lsn >= FIRST_LSN && !super::is_assembling() {
            (postgres.log_buffer)(buffer, false);
        } else if lsn < FIRST_LSN {
            if !IS_REGISTERED.replace(true) {
                (postgres.register)(end_transaction, null_mut());
            }
            NEW_PAGES.with_borrow_mut(|new| {
                let blocks = new.entry((locator, fork)).or_insert(block..block);
                *blocks = blocks.start.min(block)..blocks.end.max(block + 1);
            });
        }
    }
}

/// PostgreSQL calls this at each step of a transaction's end. An error leaves by `longjmp`, so nothing here may need a drop.
unsafe extern "C" fn end_transaction(event: c_int, _: *mut c_void) {
    while let Some(((locator, fork), blocks)) = NEW_PAGES.with_borrow_mut(BTreeMap::pop_first) {
        if !BEFORE_COMMIT.contains(&event) {
            continue;
        }
        // SAFETY: the relation is logged, and the transaction has its lock.
        unsafe {
            postgres().buffers.with_relation(locator, null_mut(), |relation| {
                let existing = blocks.start..blocks.end.min(relation.length(fork));
                for block in existing.filter(|block| relation.lsn(fork, *block) < FIRST_LSN) {
                    relation.log(fork, block..block + 1);
                }
            });
        }
    }
}

impl Postgres {
    #[expect(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    fn find() -> Option<Postgres> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
        unsafe {
            Some(Postgres {
                buffers: Buffers::find()?,
                mark_dirty: transmute(symbol(c"MarkBufferDirty")?),
                lock: transmute(symbol(c"LockBuffer")?),
                release: transmute(symbol(c"UnlockReleaseBuffer")?),
                log_range: transmute(symbol(c"log_newpage_range")?),
                log_buffer: transmute(symbol(c"log_newpage_buffer")?),
                is_logged: transmute(symbol(c"BufferIsPermanent")?),
                is_in_recovery: transmute(symbol(c"RecoveryInProgress")?),
                holds: transmute(symbol(c"LWLockHeldByMeInMode")?),
                register: transmute(symbol(c"RegisterXactCallback")?),
            })
        }
    }

    fn lsn_of(&self, buffer: c_int) -> u64 {
        // SAFETY: the page of a shared buffer.
        page::lsn(&|_| unsafe { self.buffers.page_of(buffer).cast::<[u8; 8]>().read() }, 0)
    }

    /// Of all but the LSN, which is set after the record's insertion.
    fn digest_of(&self, buffer: c_int) -> u64 {
        // SAFETY: the page of a shared buffer, which the extension has locked.
        let page = unsafe { &*self.buffers.page_of(buffer).cast::<PageBytes>() };
        BuildHasherDefault::<DefaultHasher>::new().hash_one(&page[size_of::<u64>()..])
    }
}
