//! Gives a replica the log's slots just before its promotion. PostgreSQL itself reads slots only when it starts.
//!
//! The checkpointer loads them while it is idle. A restartpoint that began before would remove their snapshots and their WAL.
//! If this fails in any way, the agent makes a cold start instead.

use crate::{futex::KeepErrno, real, server::Server};
use core::{
    ffi::{CStr, c_char, c_int, c_void},
    mem::transmute,
    sync::atomic::{AtomicPtr, Ordering::Relaxed},
};
use vfs_abi::slots::SlotLoad;

/// The directories that the agent has filled (`vfs_abi::slots::STAGED`), and the ones that they replace.
const DIRECTORIES: [(&CStr, &CStr); 2] =
    [(c"pg_replslot.staged", c"pg_replslot"), (c"pg_logical/snapshots.staged", c"pg_logical/snapshots")];

/// The class `PG_WAIT_ACTIVITY` of wait events. The checkpointer has one such event, between checkpoints.
const IDLE: u32 = 0x05;
/// Offset of `ReplicationSlotAllocationLock` in `MainLWLockArray` (lwlocklist.h, `LWLOCK_PADDED_SIZE`), and `LW_EXCLUSIVE`.
const ALLOCATION_LOCK: usize = 36 * 128;
const EXCLUSIVE: c_int = 0;
/// `XLogCtlData` has `lastRemovedSegNo` among this many first words.
const WORDS_SEARCHED: usize = 64;
/// A position that no slot has. It keeps all WAL.
const MARKER: u64 = 0x4C42;

/// PostgreSQL's variables and functions for loading slots.
pub struct Loader {
    wait_event: &'static AtomicPtr<u32>,
    locks: &'static AtomicPtr<u8>,
    lock: unsafe extern "C" fn(*mut u8, c_int) -> bool,
    unlock: unsafe extern "C" fn(*mut u8),
    load_slots: unsafe extern "C" fn(),
    find_shared: unsafe extern "C" fn(*const c_char, usize, *mut bool) -> *mut u64,
    log_state_bytes: unsafe extern "C" fn() -> usize,
    set_slots_minimum: unsafe extern "C" fn(u64),
    last_removed: unsafe extern "C" fn() -> u64,
}

impl Loader {
    #[allow(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    pub(super) fn find<E>(symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>) -> Result<Loader, E> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types of wait_event.h, lwlock.h, slot.h,
        // shmem.h and xlog.h.
        unsafe {
            Ok(Loader {
                wait_event: AtomicPtr::from_ptr(symbol(c"my_wait_event_info")?.cast()),
                locks: AtomicPtr::from_ptr(symbol(c"MainLWLockArray")?.cast()),
                lock: transmute(symbol(c"LWLockAcquire")?),
                unlock: transmute(symbol(c"LWLockRelease")?),
                load_slots: transmute(symbol(c"StartupReplicationSlots")?),
                find_shared: transmute(symbol(c"ShmemInitStruct")?),
                log_state_bytes: transmute(symbol(c"XLOGShmemSize")?),
                set_slots_minimum: transmute(symbol(c"XLogSetReplicationSlotMinimumLSN")?),
                last_removed: transmute(symbol(c"XLogGetLastRemovedSegno")?),
            })
        }
    }

    /// Before a process sleeps: loads the staged slots, if the agent has asked for that and this is the idle checkpointer.
    #[inline]
    pub fn load_if_asked(&self, server: &Server) {
        if server.area.slot_load() == SlotLoad::Asked
            && server.is_checkpointer()
            // SAFETY: always points to a word of this process.
            && unsafe { self.wait_event.load(Relaxed).read_volatile() } >> 24 == IDLE
        {
            let _keep = KeepErrno::new();
            server.area.set_slot_load(SlotLoad::Loading);
            server.area.set_slot_load(if self.load() { SlotLoad::Loaded } else { SlotLoad::Refused });
        }
    }

    #[cold]
    fn load(&self) -> bool {
        // SAFETY: the idle checkpointer holds no lock. This one keeps sessions from creating slots meanwhile. The rename fails if
        // the replica has slots of its own, which would be loaded twice.
        unsafe {
            let lock = self.locks.load(Relaxed).add(ALLOCATION_LOCK);
            (self.lock)(lock, EXCLUSIVE);
            let can_load = DIRECTORIES.iter().all(|(from, to)| real::rename(from.as_ptr(), to.as_ptr()) == 0)
                && self.forget_removed_wal();
            if can_load {
                (self.load_slots)();
            }
            (self.unlock)(lock);
            can_load
        }
    }

    /// Resets `lastRemovedSegNo`, as a start does. Otherwise a WAL sender refuses the segments that a restartpoint has removed,
    /// even when they are back (`CheckXLogRemoved`). The field is private to xlog.c, so it is found by its neighbour, which
    /// loading the slots sets again.
    unsafe fn forget_removed_wal(&self) -> bool {
        // SAFETY: the structure exists, and is far longer than the searched words. Only the checkpointer writes the field.
        unsafe {
            let removed = (self.last_removed)();
            if removed != 0 {
                let words = (self.find_shared)(c"XLOG Ctl".as_ptr(), (self.log_state_bytes)(), &mut false);
                (self.set_slots_minimum)(MARKER);
                let is_field = |at: &usize| [at - 1, *at].map(|at| words.add(at).read_volatile()) == [MARKER, removed];
                if let Some(at) = (1..WORDS_SEARCHED).find(is_field) {
                    words.add(at).write_volatile(0);
                }
            }
            (self.last_removed)() == 0
        }
    }
}
