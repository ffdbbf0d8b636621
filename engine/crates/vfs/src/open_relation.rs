//! Reads and logs the pages of a relation through PostgreSQL's shared buffers. Decides nothing.
//!
//! Only for code that PostgreSQL calls within a transaction, and never for an intercepted system call. An error leaves by `longjmp`,
//! so callers may hold nothing that needs a drop.
#![allow(unsafe_code, reason = "calls PostgreSQL's buffer manager")]

use crate::trust::symbol;
use core::{
    ffi::{c_int, c_void},
    mem::transmute,
    ops::Range,
    ptr::null_mut,
    sync::atomic::{AtomicPtr, AtomicU32, Ordering::Relaxed},
};
use vfs_abi::{blocks::BLOCK_BYTES, transit::PageBytes};

/// `MAIN_FORKNUM`, `FSM_FORKNUM`, `VISIBILITYMAP_FORKNUM` and `INIT_FORKNUM`.
pub const MAIN_FORK: c_int = 0;
pub const FREE_SPACE_FORK: c_int = 1;
pub const VISIBILITY_FORK: c_int = 2;
pub const INIT_FORK: c_int = 3;
/// Bytes of a page's header, and the place of `pd_upper`, which is 0 in a new page.
pub const PAGE_HEADER: usize = 24;
pub const UPPER: usize = 14;
/// `RBM_NORMAL`, `RBM_ZERO_AND_LOCK` and `RBM_ZERO_ON_ERROR`; `BUFFER_LOCK_SHARE` and `BUFFER_LOCK_EXCLUSIVE`; `INVALID_PROC_NUMBER`.
const NORMAL: c_int = 0;
const ZERO_AND_LOCK: c_int = 1;
pub const ZERO_ON_ERROR: c_int = 3;
pub const SHARE: c_int = 1;
pub const EXCLUSIVE: c_int = 2;
pub const NO_BACKEND: c_int = -1;

/// `RelFileLocator`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Locator {
    pub tablespace: u32,
    pub database: u32,
    pub relation: u32,
}

/// The first fields of `RelationData`.
#[repr(C)]
pub struct Relation {
    pub locator: Locator,
    file: *mut c_void,
    references: c_int,
    /// [`NO_BACKEND`] unless the relation is temporary.
    pub backend: c_int,
}

/// PostgreSQL's variables and functions for pages.
pub struct Buffers {
    pages: &'static AtomicPtr<u8>,
    critical_sections: &'static AtomicU32,
    describe: unsafe extern "C" fn(Locator) -> *mut Relation,
    free: unsafe extern "C" fn(*mut Relation),
    open: unsafe extern "C" fn(Locator, c_int) -> *mut c_void,
    exists: unsafe extern "C" fn(*mut c_void, c_int) -> bool,
    length: unsafe extern "C" fn(*mut c_void, c_int) -> u32,
    prefetch: unsafe extern "C" fn(*mut Relation, c_int, u32) -> u64,
    read: unsafe extern "C" fn(*mut Relation, c_int, u32, c_int, *mut c_void) -> c_int,
    lock: unsafe extern "C" fn(c_int, c_int),
    lsn: unsafe extern "C" fn(c_int) -> u64,
    mark_dirty: unsafe extern "C" fn(c_int),
    release: unsafe extern "C" fn(c_int),
    log: unsafe extern "C" fn(*mut Relation, c_int, u32, u32, bool),
    log_buffer: unsafe extern "C" fn(c_int, bool) -> u64,
}

/// A relation that is not temporary, and whose files no other process shortens.
#[derive(Clone, Copy)]
pub struct OpenRelation<'a> {
    buffers: &'a Buffers,
    pub relation: *mut Relation,
    /// The `BufferAccessStrategy` for the main fork, or null.
    ring: *mut c_void,
}

impl Buffers {
    /// Looks up the symbols. Only the stand-in for PostgreSQL in this crate's tests lacks them.
    #[expect(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    pub fn find() -> Option<Buffers> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
        unsafe {
            Some(Buffers {
                pages: AtomicPtr::from_ptr(symbol(c"BufferBlocks")?.cast()),
                critical_sections: AtomicU32::from_ptr(symbol(c"CritSectionCount")?.cast()),
                describe: transmute(symbol(c"CreateFakeRelcacheEntry")?),
                free: transmute(symbol(c"FreeFakeRelcacheEntry")?),
                open: transmute(symbol(c"smgropen")?),
                exists: transmute(symbol(c"smgrexists")?),
                length: transmute(symbol(c"smgrnblocks")?),
                prefetch: transmute(symbol(c"PrefetchBuffer")?),
                read: transmute(symbol(c"ReadBufferExtended")?),
                lock: transmute(symbol(c"LockBuffer")?),
                lsn: transmute(symbol(c"BufferGetLSNAtomic")?),
                mark_dirty: transmute(symbol(c"MarkBufferDirty")?),
                release: transmute(symbol(c"UnlockReleaseBuffer")?),
                log: transmute(symbol(c"log_newpage_range")?),
                log_buffer: transmute(symbol(c"log_newpage_buffer")?),
            })
        }
    }

    /// # Safety
    /// The relation is as [`OpenRelation`] says, and stays open while the result is used.
    pub unsafe fn of(&self, relation: *mut Relation, ring: *mut c_void) -> OpenRelation<'_> {
        OpenRelation { buffers: self, relation, ring }
    }

    /// Calls `action` with a relation of any database, as `smgrDoPendingSyncs` (storage.c) opens it.
    ///
    /// # Safety
    /// The relation is as [`OpenRelation`] says. If it is unlogged, `action` reads only its init fork.
    pub unsafe fn with_relation(&self, locator: Locator, ring: *mut c_void, action: impl FnOnce(OpenRelation<'_>)) {
        // SAFETY: promised by the caller.
        unsafe {
            let relation = (self.describe)(locator);
            action(self.of(relation, ring));
            (self.free)(relation);
        }
    }

    /// The page of a shared buffer.
    pub fn page_of(&self, buffer: c_int) -> *mut u8 {
        self.pages.load(Relaxed).wrapping_add((buffer - 1) as usize * BLOCK_BYTES as usize)
    }
}

impl OpenRelation<'_> {
    /// Whether a fork exists.
    pub fn has(self, fork: c_int) -> bool {
        // SAFETY: the relation is open.
        unsafe { (self.buffers.exists)((self.buffers.open)((*self.relation).locator, NO_BACKEND), fork) }
    }

    /// The blocks of a fork; 0 if it does not exist.
    pub fn length(self, fork: c_int) -> u32 {
        // SAFETY: the calls of `fsm_readbuf` (freespace.c).
        unsafe {
            let file = (self.buffers.open)((*self.relation).locator, NO_BACKEND);
            if (self.buffers.exists)(file, fork) { (self.buffers.length)(file, fork) } else { 0 }
        }
    }

    /// Announces blocks of the main fork that will be read.
    pub fn prefetch(self, blocks: Range<u32>) {
        for block in blocks {
            // SAFETY: the relation is open.
            unsafe { (self.buffers.prefetch)(self.relation, MAIN_FORK, block) };
        }
    }

    /// The LSN of an existing page.
    pub fn lsn(self, fork: c_int, block: u32) -> u64 {
        // SAFETY: the buffer is pinned.
        self.with_buffer(fork, block, SHARE, |buffer| unsafe { (self.buffers.lsn)(buffer) })
    }

    /// Calls `action` with the bytes of an existing page, under its `lock`. Under [`EXCLUSIVE`], the page counts as changed.
    pub fn with_page<T>(self, fork: c_int, block: u32, lock: c_int, action: impl FnOnce(*mut u8) -> T) -> T {
        // SAFETY: the relation is not temporary, so the buffer is a shared one. It is pinned and locked.
        self.with_buffer(fork, block, lock, |buffer| unsafe {
            if lock == EXCLUSIVE {
                (self.buffers.mark_dirty)(buffer);
            }
            action(self.buffers.page_of(buffer))
        })
    }

    /// The bytes of an existing page.
    pub fn copy(self, fork: c_int, block: u32) -> PageBytes {
        // SAFETY: a whole page, under its lock.
        self.with_page(fork, block, SHARE, |page| unsafe { page.cast::<PageBytes>().read() })
    }

    /// Overwrites an existing page without reading it, and writes all its bytes to WAL.
    pub fn replace(self, fork: c_int, block: u32, page: &PageBytes) {
        let buffers = self.buffers;
        // SAFETY: the calls of `RelationCopyStorageUsingBuffer` (bufmgr.c).
        unsafe {
            let buffer = (buffers.read)(self.relation, fork, block, ZERO_AND_LOCK, null_mut());
            buffers.critical_sections.fetch_add(1, Relaxed);
            buffers.page_of(buffer).cast::<PageBytes>().write(*page);
            (buffers.mark_dirty)(buffer);
            (buffers.log_buffer)(buffer, false);
            buffers.critical_sections.fetch_sub(1, Relaxed);
            (buffers.release)(buffer);
        }
    }

    /// Writes images of existing pages to WAL, with all their bytes.
    pub fn log(self, fork: c_int, blocks: Range<u32>) {
        // SAFETY: the relation is open.
        unsafe { (self.buffers.log)(self.relation, fork, blocks.start, blocks.end, false) };
    }

    fn with_buffer<T>(self, fork: c_int, block: u32, lock: c_int, action: impl FnOnce(c_int) -> T) -> T {
        // As in PostgreSQL, a damaged page of a map counts as empty.
        let mode = if matches!(fork, FREE_SPACE_FORK | VISIBILITY_FORK) { ZERO_ON_ERROR } else { NORMAL };
        let ring = if fork == MAIN_FORK { self.ring } else { null_mut() };
        // SAFETY: the relation is open, and the buffer is released once.
        unsafe {
            let buffer = (self.buffers.read)(self.relation, fork, block, mode, ring);
            (self.buffers.lock)(buffer, lock);
            let result = action(buffer);
            (self.buffers.release)(buffer);
            result
        }
    }
}
