//! Logs the exact values of sequences at a clean stop, so that the next compute skips none.
//!
//! PostgreSQL logs a sequence 32 values ahead (`SEQ_LOG_VALS`, sequence.c). The exact value is only in the page, which ends with
//! the compute. A record with that value takes the reserve back, so it is safe only when `nextval` can never run again. That holds
//! once the checkpointer marks `pg_control` as shutting down: all sessions and workers have ended, and WAL senders take no more
//! commands. The shutdown checkpoint has not chosen its position yet (`CreateCheckPoint`, xlog.c), and flushes these records.
//!
//! Each record is right by itself. A sequence that a stop does not reach keeps its reserve, as after a crash.
#![allow(unsafe_code, reason = "reads PostgreSQL's buffers, and calls its functions that write WAL")]

use crate::{
    futex::{self, KeepErrno},
    page,
    paths::DEFAULT_TABLESPACE,
    real,
    relation::{FIRST_USER_OBJECT, Relations},
    report,
    server::{Server, file_bytes},
    shared_buffers::SharedBuffers,
};
use core::{
    ffi::{CStr, c_int, c_void},
    mem::transmute,
    sync::atomic::{AtomicPtr, Ordering::Relaxed},
};
use std::{
    collections::BTreeSet,
    ffi::CString,
    time::{Duration, Instant},
};
use vfs_abi::{
    blocks::{BLOCK_BYTES, FileKey, FileRef},
    transit::PageBytes,
};

/// Bytes of a write of `pg_control` (`PG_CONTROL_FILE_SIZE`), the offset of its state, and `DB_SHUTDOWNING`.
const CONTROL_BYTES: usize = 8192;
const CONTROL_STATE: usize = 16;
const SHUTTING_DOWN: u32 = 3;
/// Offset of `ControlFileLock` in `MainLWLockArray` (lwlocklist.h, `LWLOCK_PADDED_SIZE`), and `LW_EXCLUSIVE`.
const CONTROL_LOCK: usize = 9 * 128;
const EXCLUSIVE: c_int = 0;
/// `RM_SEQ_ID` and `XLOG_SEQ_LOG`; `REGBUF_WILL_INIT`; `MAIN_FORKNUM`.
const SEQUENCE_RECORD: (u8, u8) = (15, 0x00);
const WILL_INIT: u8 = 0x06;
const MAIN_FORK: u32 = 0;

/// How long a stop reads sequences that have left the shared buffers, and how often it looks for those that it has requested from
/// scratch objects. The rest keep their reserve: object storage that is away must not hold the stop up.
const READ_LIMIT: Duration = Duration::from_secs(3);
const POLL_US: u32 = 1000;

/// A page, aligned as PostgreSQL expects.
#[repr(C, align(8))]
struct Page(PageBytes);

/// PostgreSQL's variables and functions for logging sequences.
pub struct Sequences {
    locks: &'static AtomicPtr<u8>,
    is_held: unsafe extern "C" fn(*mut u8) -> bool,
    lock: unsafe extern "C" fn(*mut u8, c_int) -> bool,
    unlock: unsafe extern "C" fn(*mut u8),
    begin_insert: unsafe extern "C" fn(),
    register_block: unsafe extern "C" fn(u8, *const [u32; 3], u32, u32, *const Page, u8),
    register_data: unsafe extern "C" fn(*const u8, u32),
    insert: unsafe extern "C" fn(u8, u8) -> u64,
}

impl Sequences {
    /// Finds the variables and functions by their symbols.
    ///
    /// # Errors
    /// The error that `symbol` returns for a missing one.
    #[allow(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    pub fn find<E>(symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>) -> Result<Sequences, E> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types of lwlock.h and xloginsert.h.
        unsafe {
            Ok(Sequences {
                locks: AtomicPtr::from_ptr(symbol(c"MainLWLockArray")?.cast()),
                is_held: transmute(symbol(c"LWLockHeldByMe")?),
                lock: transmute(symbol(c"LWLockAcquire")?),
                unlock: transmute(symbol(c"LWLockRelease")?),
                begin_insert: transmute(symbol(c"XLogBeginInsert")?),
                register_block: transmute(symbol(c"XLogRegisterBlock")?),
                register_data: transmute(symbol(c"XLogRegisterData")?),
                insert: transmute(symbol(c"XLogInsert")?),
            })
        }
    }

    /// Before the checkpointer writes `bytes` to a file: logs the sequences if that write begins a primary's shutdown checkpoint.
    pub fn log_if_stopping(&self, server: &Server, bytes: &[u8]) {
        let (Some(relations), Some(buffers)) = (&server.relations, &server.buffers) else { return };
        if bytes.len() != CONTROL_BYTES || !bytes[CONTROL_STATE..].starts_with(&SHUTTING_DOWN.to_ne_bytes()) {
            return;
        }
        let lock = self.locks.load(Relaxed).wrapping_add(CONTROL_LOCK);
        // The checkpoint at the end of recovery sets the same state, and sessions follow it.
        // SAFETY: only compares the address with those of the locks that this process holds.
        if !unsafe { (self.is_held)(lock) } || relations.backend.replayed().is_some() {
            return;
        }
        let _keep = KeepErrno::new();
        // A record that needs a new WAL segment takes this lock (`InstallXLogFileSegment`, xlog.c).
        // SAFETY: no other process changes `pg_control` any more. This is no signal handler, so it may allocate, and it is a
        // critical section, so no error leaves by `longjmp`.
        unsafe {
            (self.unlock)(lock);
            self.log_changed(server, relations, buffers);
            (self.lock)(lock, EXCLUSIVE);
        }
    }

    /// Logs each sequence that this server has changed: from its buffer if that is dirty, and else from its file.
    ///
    /// # Safety
    /// No other process uses the shared buffers any more.
    #[cold]
    unsafe fn log_changed(&self, server: &Server, relations: &Relations, buffers: &SharedBuffers) {
        let mut dirty = BTreeSet::new();
        // SAFETY: promised by the caller.
        for (key, page) in unsafe { buffers.dirty_first_pages() } {
            dirty.insert(key);
            self.log(key, Page(*page));
        }
        let mut unread: Vec<_> = written_files(relations).filter(|(_, key, _)| !dirty.contains(key)).collect();
        let until = Instant::now() + READ_LIMIT;
        while !unread.is_empty() && Instant::now() < until {
            unread.retain(|(file, key, path)| {
                let is_local = Instant::now() < until && relations.prefetch(server, *file, 0, BLOCK_BYTES as i64);
                let page = is_local.then(|| read_local(relations, *file, path)).flatten();
                page.map(|page| self.log(*key, page)).is_none()
            });
            futex::sleep_us(POLL_US);
        }
        if !unread.is_empty() {
            let count = unread.len();
            report::line(format_args!("sequences may skip up to 32 values: the stop could not read {count} pages"));
        }
    }

    /// Writes the record of `setval` (`do_setval`, sequence.c), if the page is that of a sequence.
    fn log(&self, key: FileKey, mut page: Page) {
        let Some(row) = page::clear_sequence_reserve(&mut page.0) else { return };
        let (locator, row) = ([key.tablespace, key.database, key.relation], &page.0[row]);
        // SAFETY: no record is being assembled, and the parts live until `insert` has copied them.
        unsafe {
            (self.begin_insert)();
            (self.register_block)(0, &raw const locator, MAIN_FORK, 0, &raw const page, WILL_INIT);
            (self.register_data)(locator.as_ptr().cast(), size_of_val(&locator) as u32);
            (self.register_data)(row.as_ptr(), row.len() as u32);
            (self.insert)(SEQUENCE_RECORD.0, SEQUENCE_RECORD.1);
        }
    }
}

/// The files that may be logged sequences which this server has written, with their paths. They have one block, which
/// [`Relations::write`] has marked as unlogged.
fn written_files(relations: &Relations) -> impl Iterator<Item = (FileRef, FileKey, CString)> {
    let map = &relations.map;
    map.files().filter_map(|(file, key, _)| {
        let may_be_sequence = (key.tablespace, key.fork, key.segment) == (DEFAULT_TABLESPACE, MAIN_FORK, 0)
            && key.relation >= FIRST_USER_OBJECT
            && map.word_of(file, 0).is_unlogged()
            && !map.is_of_unlogged_relation(file.slot);
        let path = may_be_sequence.then(|| CString::new(format!("base/{}/{}", key.database, key.relation)))?.ok()?;
        (file_bytes(&path) == BLOCK_BYTES as i64).then_some((file, key, path))
    })
}

/// The first page of a file; `None` if it is not on the local disk. [`Relations::read`] would wait for it without a limit.
fn read_local(relations: &Relations, file: FileRef, path: &CStr) -> Option<Page> {
    let stamp = relations.map.stamp(file, 0, 1)?;
    let mut page = Page([0; _]);
    // SAFETY: a C string, and room for that many bytes. Nothing else uses the descriptor.
    let count = unsafe {
        let fd = real::openat(libc::AT_FDCWD, path.as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC, 0);
        if fd < 0 {
            return None;
        }
        let count = real::pread(fd, page.0.as_mut_ptr().cast(), page.0.len(), 0);
        real::close(fd);
        count
    };
    (count == BLOCK_BYTES as isize && relations.map.is_unchanged(file, 0, 1, stamp)).then_some(page)
}
