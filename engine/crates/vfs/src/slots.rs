//! Makes logical replication slots as durable as commits: puts a slot into the log whenever PostgreSQL saves or drops it, and
//! lets decoding wait for WAL that the agent is still fetching.
//!
//! PostgreSQL saves a slot before VACUUM may use its new `catalog_xmin`, so no position of the log has a slot that needs removed
//! rows. The record: `docs/formats/slots.md`. Read next: `slots/loading.rs`.
#![allow(unsafe_code, reason = "reads PostgreSQL's slots, and calls its functions that write WAL")]

mod loading;

use crate::{
    backend::Call,
    dropped_wal,
    futex::{self, errno},
    paths::{PathKind, segment_start},
    real,
    server::Server,
};
use core::{
    ffi::{CStr, c_int, c_void},
    fmt,
    mem::transmute,
    ptr::null_mut,
    sync::atomic::{AtomicPtr, Ordering::Relaxed},
};
use std::io::Write;
use vfs_abi::slots::SlotLoad;

/// The first bytes of the record's main data. `metadata/src/slot.rs` reads them.
const SAVED: &[u8; 8] = b"LBSLOT1S";
const DROPPED: &[u8; 8] = b"LBSLOT1D";
/// `RM_XLOG_ID`, `XLOG_NOOP`: recovery and decoding skip such a record, and SQL cannot write one.
const NOOP: (u8, u8) = (0, 0x20);
/// `XLOG_MARK_UNIMPORTANT`. An important record causes a snapshot record, which advances the slot, and so on for ever.
const UNIMPORTANT: u8 = 0x02;

/// `sizeof(ReplicationSlotOnDisk)`.
const STATE_BYTES: usize = 200;
/// Offset of `ReplicationSlotPersistentData` in the file `state`, and in `ReplicationSlot`.
const DATA_IN_STATE: usize = 16;
const DATA_IN_SLOT: usize = 24;
/// Offsets in `ReplicationSlotPersistentData`. The database is 0 in a physical slot.
const DATABASE: usize = 64;
const RESTART_LSN: usize = 80;
const INVALIDATED: usize = 88;
/// `RS_INVAL_WAL_REMOVED`.
const WAL_REMOVED: u32 = 1;
/// A snapshot has 4 bytes for each transaction that changed catalogs since the oldest running one began. A slot with a longer
/// one cannot be saved.
const SNAPSHOT_BYTES_MAX: usize = 16 << 20;

/// `WALSNDSTATE_STOPPING` (walsender_private.h).
const SENDER_STOPPING: i32 = 4;
/// Offset of the state in `pg_control`, and `DB_SHUTDOWNED` and `DB_SHUTDOWNING`.
const CONTROL_STATE: i64 = 16;
const SHUT_DOWN: [u32; 2] = [1, 3];

/// How long decoding waits for WAL before it fails, and how often it looks. A consumer that has left keeps its slot this long.
const WAL_WAIT_NS_MAX: u64 = 60_000_000_000;
const WAL_POLL_US: u32 = 5000;

/// PostgreSQL's variables and functions for slots.
pub struct Slots {
    /// `MyReplicationSlot`.
    slot: &'static AtomicPtr<u8>,
    /// `MyWalSnd`, which begins with a process id and a state.
    sender: &'static AtomicPtr<[i32; 2]>,
    recovery_in_progress: unsafe extern "C" fn() -> bool,
    begin_insert: unsafe extern "C" fn(),
    register_data: unsafe extern "C" fn(*const u8, u32),
    set_flags: unsafe extern "C" fn(u8),
    insert: unsafe extern "C" fn(u8, u8) -> u64,
    flush: unsafe extern "C" fn(u64),
    pub loader: loading::Loader,
}

/// A rename with which PostgreSQL makes a change of the named slot final (`SaveSlotToPath`, `ReplicationSlotDropPtr`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotRename<'a> {
    Save(&'a str),
    Drop(&'a str),
}

impl<'a> SlotRename<'a> {
    /// `None` for all other renames, also those that create a slot: it is saved again once it holds WAL.
    pub fn of(from: &'a CStr, to: &CStr) -> Option<Self> {
        let (from, to) = (from.to_str().ok()?, to.to_str().ok()?);
        let path = from.strip_prefix("pg_replslot/")?;
        let is_name = |name: &&str| !name.contains(['.', '/']);
        match to.strip_suffix(".tmp") == Some(from) {
            true => Some(path).filter(is_name).map(SlotRename::Drop),
            false => path.strip_suffix("/state.tmp").filter(is_name).map(SlotRename::Save),
        }
    }
}

impl Slots {
    /// Finds the variables and functions by their symbols.
    ///
    /// # Errors
    /// The error that `symbol` returns for a missing one.
    #[allow(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    pub fn find<E>(symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>) -> Result<Slots, E> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types of slot.h, walsender_private.h, xlog.h
        // and xloginsert.h.
        unsafe {
            Ok(Slots {
                slot: AtomicPtr::from_ptr(symbol(c"MyReplicationSlot")?.cast()),
                sender: AtomicPtr::from_ptr(symbol(c"MyWalSnd")?.cast()),
                recovery_in_progress: transmute(symbol(c"RecoveryInProgress")?),
                begin_insert: transmute(symbol(c"XLogBeginInsert")?),
                register_data: transmute(symbol(c"XLogRegisterData")?),
                set_flags: transmute(symbol(c"XLogSetRecordFlags")?),
                insert: transmute(symbol(c"XLogInsert")?),
                flush: transmute(symbol(c"XLogFlush")?),
                loader: loading::Loader::find(&symbol)?,
            })
        }
    }

    /// Makes the rename by `call`, and logs the change of a logical slot. Returns when the record is on a quorum. PostgreSQL holds
    /// the slot's lock, and is in no critical section.
    ///
    /// # Errors
    /// The `errno` for the caller. Then nothing is renamed.
    pub fn rename(&self, server: &Server, rename: SlotRename<'_>, call: impl Fn() -> c_int) -> Result<(), c_int> {
        let rename_only = || if call() == 0 { Ok(()) } else { Err(errno()) };
        if let SlotRename::Save(name) = rename {
            self.fetch_wal_of_physical(server, name)?;
        }
        if self.is_in_recovery() {
            if server.area.slot_load() == SlotLoad::NotAsked {
                return rename_only();
            }
            // This is one of the log's slots, and the change cannot be logged yet.
            server.errors.explain(b"this replica is becoming the primary: try again");
            return Err(libc::EAGAIN);
        }
        let (tag, name, file) = match rename {
            SlotRename::Save(name) => (SAVED, name, "state.tmp"),
            SlotRename::Drop(name) => (DROPPED, name, "state"),
        };
        let state: [u8; STATE_BYTES] = read(format_args!("pg_replslot/{name}/{file}"), 0)?;
        let field = |offset: usize| u64::from_le_bytes(core::array::from_fn(|at| state[DATA_IN_STATE + offset + at]));
        if field(DATABASE) as u32 == 0 || self.is_shutting_down(server)? {
            return rename_only();
        }
        let snapshot = if tag == SAVED { map_snapshot(field(RESTART_LSN))? } else { &[] };
        let renamed = rename_only();
        if renamed.is_ok() {
            self.commit_note(&[tag.as_slice(), &state, snapshot]);
        }
        if !snapshot.is_empty() {
            // SAFETY: the mapping of `map_snapshot`, which is not used again.
            unsafe { libc::munmap(snapshot.as_ptr().cast_mut().cast(), snapshot.len()) };
        }
        renamed
    }

    /// Whether this server is a replica still. For processes that are attached to shared memory, as all are that rename a file.
    pub fn is_in_recovery(&self) -> bool {
        // SAFETY: only reads shared memory.
        unsafe { (self.recovery_in_progress)() }
    }

    /// Within a rename on a primary: writes a record that PostgreSQL skips, and returns when it is on a quorum. An error leaves by
    /// `longjmp`, so callers may hold nothing that needs a drop.
    pub fn commit_note(&self, parts: &[&[u8]]) {
        // SAFETY: no record is being assembled, since PostgreSQL changes no file meanwhile; the parts live until `insert` has
        // copied them.
        unsafe {
            (self.begin_insert)();
            for part in parts.iter().filter(|part| !part.is_empty()) {
                (self.register_data)(part.as_ptr(), part.len() as u32);
            }
            (self.set_flags)(UNIMPORTANT);
            (self.flush)((self.insert)(NOOP.0, NOOP.1));
        }
    }

    /// If this process saves its own physical slot: waits until `pg_wal` has the slot's WAL again. Safekeepers do not know the slot,
    /// and remove that WAL after the next checkpoint. A slot whose WAL does not come back is marked as lost.
    fn fetch_wal_of_physical(&self, server: &Server, name: &str) -> Result<(), c_int> {
        let slot = self.slot.load(Relaxed);
        if slot.is_null() {
            return Ok(());
        }
        // SAFETY: the slot that this process has acquired, in shared memory. It begins with its name, and the fields are aligned.
        unsafe {
            let data = slot.add(DATA_IN_SLOT);
            let restart_lsn = data.add(RESTART_LSN).cast::<u64>();
            let is_physical = data.add(DATABASE).cast::<u32>().read_volatile() == 0;
            let is_saved = CStr::from_ptr(data.cast()).to_bytes() == name.as_bytes();
            let lsn = restart_lsn.read_volatile();
            if !is_physical || !is_saved || lsn == 0 {
                return Ok(());
            }
            // The reader of a physical slot begins at the start of a segment.
            dropped_wal::keep_from(server, lsn - lsn % server.area.segment_bytes.load(Relaxed)).inspect_err(|_| {
                data.add(INVALIDATED).cast::<u32>().write_volatile(WAL_REMOVED);
                restart_lsn.write_volatile(0);
            })
        }
    }

    /// Whether the shutdown checkpoint may have begun, beside which any WAL is a PANIC. What is then not logged costs a consumer
    /// only repeats, since no VACUUM follows.
    fn is_shutting_down(&self, server: &Server) -> Result<bool, c_int> {
        if server.is_checkpointer() {
            let state = read(format_args!("global/pg_control"), CONTROL_STATE)?;
            return Ok(SHUT_DOWN.contains(&u32::from_le_bytes(state)));
        }
        let sender = self.sender.load(Relaxed);
        // SAFETY: this process's own entry in shared memory, whose state only this process changes.
        Ok(!sender.is_null() && unsafe { sender.cast::<i32>().add(1).read() } == SENDER_STOPPING)
    }

    /// Before a file is opened: if it is WAL for a logical slot, waits until the agent has fetched all that the slot needs.
    ///
    /// # Errors
    /// The `errno` for the caller.
    pub fn wait_for_wal(&self, server: &Server, path: &CStr, flags: c_int) -> Result<(), c_int> {
        let slot = self.slot.load(Relaxed);
        let is_read = flags & libc::O_ACCMODE == libc::O_RDONLY;
        if slot.is_null() || !is_read || !matches!(server.classify(path), PathKind::WalSegment { .. }) {
            return Ok(());
        }
        // SAFETY: the slot that this process has acquired, in shared memory; both fields are aligned.
        let (database, restart_lsn) = unsafe {
            let data = slot.add(DATA_IN_SLOT);
            (data.add(DATABASE).cast::<u32>().read_volatile(), data.add(RESTART_LSN).cast::<u64>().read_volatile())
        };
        let until_ns = futex::boottime_ns() + WAL_WAIT_NS_MAX;
        while database != 0 && restart_lsn < server.area.slots_held_below() {
            let is_told_to_stop = server
                .relations
                .as_ref()
                .is_some_and(|it| it.backend.is_told_to_die() || it.backend.is_told_to_cancel(Call::Other));
            if is_told_to_stop || futex::boottime_ns() > until_ns {
                server.errors.explain(b"this slot's WAL is still being fetched from the safekeepers: try again");
                return Err(libc::EAGAIN);
            }
            futex::sleep_us(WAL_POLL_US);
        }
        Ok(())
    }
}

/// Whether the agent may still write into this WAL segment. Recycled, it would get the agent's old bytes among new WAL.
pub fn is_being_fetched(server: &Server, file: PathKind) -> bool {
    let PathKind::WalSegment { high, low, .. } = file else { return false };
    let start = segment_start(high, low, server.area.segment_bytes.load(Relaxed));
    start.is_some_and(|start| start < server.area.slots_held_below())
}

/// Opens a file of PGDATA for reading, passes it to `with`, and closes it.
fn with_file<T>(path: fmt::Arguments<'_>, with: impl FnOnce(c_int) -> Result<T, c_int>) -> Result<T, c_int> {
    let mut name = [0u8; 128];
    (&mut name[..127]).write_fmt(path).map_err(|_| libc::ENAMETOOLONG)?;
    // SAFETY: `name` ends in a zero byte.
    let fd = unsafe { real::openat(libc::AT_FDCWD, name.as_ptr().cast(), libc::O_RDONLY | libc::O_CLOEXEC, 0) };
    if fd < 0 {
        return Err(errno());
    }
    let result = with(fd);
    // SAFETY: nothing else uses the descriptor.
    unsafe { real::close(fd) };
    result
}

fn read<const BYTES: usize>(path: fmt::Arguments<'_>, offset: i64) -> Result<[u8; BYTES], c_int> {
    with_file(path, |fd| {
        let mut bytes = [0; BYTES];
        // SAFETY: there is room for that many bytes.
        let count = unsafe { real::pread(fd, bytes.as_mut_ptr().cast(), BYTES, offset) };
        if count == BYTES as isize { Ok(bytes) } else { Err(libc::EIO) }
    })
}

/// Maps the snapshot of this position, which the caller unmaps. Empty if there is none: the slot has never advanced.
fn map_snapshot(lsn: u64) -> Result<&'static [u8], c_int> {
    let mapped = with_file(format_args!("pg_logical/snapshots/{:X}-{:X}.snap", lsn >> 32, lsn as u32), |fd| {
        // SAFETY: a new mapping of the whole file, which PostgreSQL never changes once it has its name.
        unsafe {
            let bytes = usize::try_from(libc::lseek(fd, 0, libc::SEEK_END)).map_err(|_| errno())?;
            if bytes > SNAPSHOT_BYTES_MAX {
                return Err(libc::EFBIG);
            }
            match real::mmap(null_mut(), bytes, libc::PROT_READ, libc::MAP_PRIVATE, fd, 0) {
                libc::MAP_FAILED => Err(errno()),
                address => Ok(core::slice::from_raw_parts(address.cast::<u8>().cast_const(), bytes)),
            }
        }
    });
    if mapped == Err(libc::ENOENT) { Ok(&[]) } else { mapped }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_saves_and_drops_of_slots_are_recognised() {
        for (from, to, expected) in [
            (c"pg_replslot/a_1/state.tmp", c"pg_replslot/a_1/state", Some(SlotRename::Save("a_1"))),
            (c"pg_replslot/a_1", c"pg_replslot/a_1.tmp", Some(SlotRename::Drop("a_1"))),
            (c"pg_replslot/a_1.tmp/state.tmp", c"pg_replslot/a_1.tmp/state", None),
            (c"pg_replslot/a_1.tmp", c"pg_replslot/a_1", None),
            (c"pg_logical/snapshots/0-1.snap.7.tmp", c"pg_logical/snapshots/0-1.snap", None),
        ] {
            assert_eq!(expected, SlotRename::of(from, to), "{from:?}");
        }
    }
}
