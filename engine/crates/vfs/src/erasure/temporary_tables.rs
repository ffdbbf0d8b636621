//! Erases the remnants in a temporary table and its indexes after their VACUUM. No checkpoint writes a session's own buffers.

use crate::{
    open_relation::{MAIN_FORK, Relation},
    trust::symbol,
};
use core::{
    ffi::c_int,
    mem::transmute,
    slice,
    sync::atomic::{AtomicPtr, Ordering::Relaxed},
};
use vfs_abi::transit::PageBytes;

/// `AccessShareLock`.
const READ_LOCK: c_int = 1;

/// `List` (pg_list.h). Each cell begins with an OID.
#[repr(C)]
struct List {
    tag: c_int,
    length: u32,
    length_max: u32,
    cells: *const [u32; 2],
}

/// PostgreSQL's variable and functions.
pub struct TemporaryTables {
    pages: &'static AtomicPtr<*mut PageBytes>,
    indexes: unsafe extern "C" fn(*mut Relation) -> *const List,
    open_index: unsafe extern "C" fn(u32, c_int) -> *mut Relation,
    close_index: unsafe extern "C" fn(*mut Relation, c_int),
    length: unsafe extern "C" fn(*mut Relation, c_int) -> u32,
    /// 17 ignores the argument.
    pause: unsafe extern "C" fn(bool),
    read: unsafe extern "C" fn(*mut Relation, u32) -> c_int,
    mark_dirty: unsafe extern "C" fn(c_int),
    release: unsafe extern "C" fn(c_int),
    flush: unsafe extern "C" fn(*mut Relation),
}

impl TemporaryTables {
    /// Looks up the symbols. Only the stand-in for PostgreSQL in this crate's tests lacks them.
    #[expect(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    pub fn find() -> Option<TemporaryTables> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
        unsafe {
            Some(TemporaryTables {
                pages: AtomicPtr::from_ptr(symbol(c"LocalBufferBlockPointers")?.cast()),
                indexes: transmute(symbol(c"RelationGetIndexList")?),
                open_index: transmute(symbol(c"index_open")?),
                close_index: transmute(symbol(c"index_close")?),
                length: transmute(symbol(c"RelationGetNumberOfBlocksInFork")?),
                pause: transmute(symbol(c"vacuum_delay_point")?),
                read: transmute(symbol(c"ReadBuffer")?),
                mark_dirty: transmute(symbol(c"MarkBufferDirty")?),
                release: transmute(symbol(c"ReleaseBuffer")?),
                flush: transmute(symbol(c"FlushRelationBuffers")?),
            })
        }
    }

    /// An error leaves by `longjmp`.
    ///
    /// # Safety
    /// `table` is an open temporary table of this session.
    pub unsafe fn erase(&self, table: *mut Relation) {
        // SAFETY: promised by the caller. The list is null if it is empty, and lives until the transaction ends.
        unsafe {
            self.erase_pages(table);
            let Some(indexes) = (self.indexes)(table).as_ref() else { return };
            for [oid, _] in slice::from_raw_parts(indexes.cells, indexes.length as usize) {
                let index = (self.open_index)(*oid, READ_LOCK);
                self.erase_pages(index);
                (self.close_index)(index, READ_LOCK);
            }
        }
    }

    unsafe fn erase_pages(&self, relation: *mut Relation) {
        // SAFETY: a session's own buffers have negative numbers, and need no lock (`BufferGetBlock`, bufmgr.h).
        unsafe {
            for block in 0..(self.length)(relation, MAIN_FORK) {
                (self.pause)(false);
                let buffer = (self.read)(relation, block);
                let page = &mut *self.pages.load(Relaxed).add((-buffer - 1) as usize).read();
                if pgpage::has_remnants(page) {
                    pgpage::erase_remnants(page);
                    (self.mark_dirty)(buffer);
                }
                (self.release)(buffer);
            }
            (self.flush)(relation);
        }
    }
}
