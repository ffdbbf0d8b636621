//! The state that every hook needs. The constructor sets it once, and every process that the postmaster forks inherits it.
#![allow(unsafe_code, reason = "calls the C library")]

use crate::{
    activity::Session,
    custom_wal,
    detail::Errors,
    fd_table::WalFile,
    futex::KeepErrno,
    names::{self, Name},
    own_commit::OwnCommit,
    paths::{PathKind, classify, segment_start},
    real,
    relation::Relations,
    report,
    sequences::Sequences,
    shared_buffers::SharedBuffers,
    slots::Slots,
    wal_budget::WalBudget,
    wal_lock::WalLock,
};
use core::{
    ffi::{CStr, c_int},
    mem::MaybeUninit,
    sync::atomic::{AtomicBool, AtomicI32, Ordering::Relaxed},
};
use std::sync::OnceLock;
use vfs_abi::{Area, majors::ServerFacts};

/// A PostgreSQL server that belongs to an agent.
pub struct Server {
    pub facts: &'static ServerFacts,
    /// The shared area, mapped for the life of the process.
    pub area: &'static Area,
    /// Eventfd that wakes the agent.
    pub doorbell: c_int,
    /// Read end of the pipe whose other end the agent holds.
    pub agent: c_int,
    /// The block map; `None` if relation files are ordinary local files.
    pub relations: Option<Relations>,
    /// `None` without a page service, which keeps the logical slots.
    pub slots: Option<Slots>,
    /// `None` without a page service: PGDATA then outlives a clean stop.
    pub sequences: Option<Sequences>,
    pub wal_budget: WalBudget,
    pub wal_lock: WalLock,
    pub own_commit: OwnCommit,
    /// `None` if the agent has no place for their sample.
    pub buffers: Option<SharedBuffers>,
    /// Absolute path of PGDATA, without a trailing slash.
    pub pgdata: &'static [u8],
    /// PGDATA as the kernel writes the path, without links.
    pub pgdata_name: &'static [u8],
    /// Absolute path of the directory with the socket for handed-over connections, without a trailing slash.
    pub handover: Option<&'static [u8]>,
    /// Device and inode of PGDATA.
    pub pgdata_identity: (u64, u64),
    /// Id of the process that ran the constructor: the postmaster.
    pub postmaster: u32,
    /// PostgreSQL's own `enableFsync` (the setting `fsync`).
    pub enable_fsync: &'static AtomicBool,
    /// PostgreSQL's own `io_method`, if its major has one.
    pub io_method: Option<&'static AtomicI32>,
    /// PostgreSQL's own `wal_segment_size`, bytes.
    pub wal_segment_size: &'static AtomicI32,
    /// PostgreSQL's own `MyBackendType`.
    pub backend_type: &'static AtomicI32,
    /// Adds the reason of a failed call to PostgreSQL's errors.
    pub errors: Errors,
    /// The session of this process, if it has one.
    pub session: Session,
}

/// `B_BACKEND` (miscadmin.h).
const BACKEND: i32 = 1;
/// `IOMETHOD_SYNC` (aio.h).
const SYNCHRONOUS: i32 = 0;

static SERVER: OnceLock<Server> = OnceLock::new();

/// Sets the server that this process belongs to. The constructor calls this once.
pub fn set(server: Server) {
    let fresh = SERVER.set(server).is_ok();
    assert!(fresh, "the constructor runs once");
}

/// The server that this process belongs to; `None` before the constructor has run, and in programs that are not PostgreSQL.
pub fn get() -> Option<&'static Server> {
    SERVER.get()
}

impl Server {
    /// Whether the agent lives, that is, holds its end of the pipe.
    pub fn agent_lives(&self) -> bool {
        let mut entry = libc::pollfd { fd: self.agent, events: libc::POLLIN, revents: 0 };
        // SAFETY: one valid entry, no waiting.
        let ready = unsafe { libc::poll(&raw mut entry, 1, 0) };
        // The agent never writes to the pipe, so any event means that its end was closed. A failed poll (EINTR, ENOMEM) proves
        // nothing.
        ready <= 0
    }

    /// Ends this process if the writer is fenced.
    pub fn end_if_fenced(&self) {
        if self.area.is_fenced() {
            report::end(format_args!("this writer is fenced by its agent: the process ends"));
        }
    }

    /// Ends this process if the agent has ended: without it WAL cannot be settled, nor the lease renewed.
    pub fn end_if_agent_is_gone(&self) {
        if !self.agent_lives() {
            let pid = self.area.agent_pid.load(Relaxed);
            report::end(format_args!("the compute agent (process {pid}) is gone: the process ends"));
        }
    }

    /// Ends this process unless PostgreSQL's backends read by themselves. Call it before any file of a relation or of WAL is used:
    /// `io_uring` would read absent pages as zeros, which are valid pages.
    pub fn refuse_asynchronous_reads(&self) {
        if self.io_method.is_some_and(|method| method.load(Relaxed) != SYNCHRONOUS) {
            report::refuse(format_args!("io_method is not sync: reads would miss the pages that are not on this disk"));
        }
    }

    /// Whether this process receives WAL from the safekeepers.
    pub fn is_wal_receiver(&self) -> bool {
        self.backend_type.load(Relaxed) == self.facts.wal_receiver
    }

    /// Whether this process sends WAL, or decoded changes, to a client.
    pub fn is_wal_sender(&self) -> bool {
        self.backend_type.load(Relaxed) == self.facts.wal_sender
    }

    /// Whether this process makes the checkpoints.
    pub fn is_checkpointer(&self) -> bool {
        self.backend_type.load(Relaxed) == self.facts.checkpointer
    }

    /// Whether this process is the postmaster. Its children soon have a type, which spares them the system call.
    pub fn is_postmaster(&self) -> bool {
        self.backend_type.load(Relaxed) == 0 && std::process::id() == self.postmaster
    }

    /// Whether this process replays WAL.
    pub fn is_startup(&self) -> bool {
        self.backend_type.load(Relaxed) == self.facts.startup
    }

    /// Tells the agent that the client of this process gets an answer, and which blocks are in use.
    pub fn note_answer(&self) {
        if [BACKEND, self.facts.wal_sender].contains(&self.backend_type.load(Relaxed))
            && self.session.note_answer(&self.area.answers)
            && let Some(buffers) = &self.buffers
        {
            // SAFETY: a process whose client has logged in keeps the shared memory until it ends.
            unsafe { buffers.offer_sample() };
        }
    }

    /// Wakes the agent after a WAL write.
    pub fn ring(&self) {
        ring(self.doorbell);
    }

    /// The kind of file at `path`.
    pub fn classify(&self, path: &CStr) -> PathKind {
        classify(path.to_bytes(), self.pgdata)
    }

    /// The kind of an open file. `path`, by which it was opened, is enough for all names that PostgreSQL uses, which are
    /// relative. For other names the kernel is asked (4 µs): a relation that is taken for an ordinary file would be read as
    /// zeros.
    pub fn classify_open(&self, path: &CStr, fd: c_int) -> PathKind {
        match self.classify(path) {
            kind @ (PathKind::Relation(_) | PathKind::WalSegment { .. }) => kind,
            PathKind::Inside if !path.to_bytes().starts_with(b"/") => PathKind::Inside,
            kind => names::of_descriptor(fd).map_or(kind, |name| self.classify_name(&name)),
        }
    }

    /// The kind of a file, by the kernel's name of it.
    pub fn classify_name(&self, name: &Name) -> PathKind {
        classify(name.bytes(), self.pgdata_name)
    }

    /// The table entry of an opened WAL segment. Ends the process if the server is not configured as the agent believes.
    ///
    /// If the server's data directory (`postgres -D`) or its segment size were not those that the agent knows, commits would be
    /// local only.
    pub fn wal_file(&self, timeline: u32, high: u32, low: u32, flags: c_int) -> WalFile {
        let _keep = KeepErrno::new();
        self.refuse_asynchronous_reads();
        if file_identity(c".") != Some(self.pgdata_identity) {
            let pgdata = self.pgdata.escape_ascii();
            report::refuse(format_args!("the server runs in another data directory than its agent's, {pgdata}"));
        }
        let expected = self.area.segment_bytes.load(Relaxed);
        let actual = self.wal_segment_size.load(Relaxed);
        if u64::try_from(actual) != Ok(expected) {
            report::refuse(format_args!("WAL segments have {actual} bytes, but the agent expects {expected}"));
        }
        match segment_start(high, low, expected) {
            Some(start_lsn) => {
                if self.is_startup() {
                    custom_wal::stand_in_for_absent_managers();
                    if let Some(relations) = self.relations.as_ref().filter(|_| self.area.budgets.is_receiver_held()) {
                        relations.backend.keep_streaming_delay();
                    }
                    self.area.budgets.note_replay_segment(start_lsn);
                }
                WalFile { timeline, start_lsn, synchronous: flags & (libc::O_SYNC | libc::O_DSYNC) != 0 }
            }
            None => report::refuse(format_args!(
                "no WAL segment {timeline:08X}{high:08X}{low:08X} exists with segments of {expected} bytes"
            )),
        }
    }
}

/// Rings a doorbell: adds to the eventfd on which a thread of the agent sleeps.
pub fn ring(doorbell: c_int) {
    let _keep = KeepErrno::new();
    let one: u64 = 1;
    // SAFETY: an eventfd takes exactly these 8 bytes.
    let written = unsafe { real::write(doorbell, (&raw const one).cast(), size_of::<u64>()) };
    // EAGAIN: the counter is at its maximum, so the agent was already woken.
    if written != 8 && crate::futex::errno() != libc::EAGAIN {
        let error = std::io::Error::last_os_error();
        report::end(format_args!("cannot wake the compute agent: {error}"));
    }
}

/// Device and inode of a path.
pub fn file_identity(path: &CStr) -> Option<(u64, u64)> {
    status(path).map(|status| (status.st_dev, status.st_ino))
}

/// Length of a file in bytes; 0 if it does not exist.
pub fn file_bytes(path: &CStr) -> i64 {
    status(path).map_or(0, |status| status.st_size)
}

fn status(path: &CStr) -> Option<libc::stat> {
    let mut status = MaybeUninit::<libc::stat>::uninit();
    // SAFETY: a C string and room for the result.
    if unsafe { libc::stat(path.as_ptr(), status.as_mut_ptr()) } != 0 {
        return None;
    }
    // SAFETY: stat succeeded, so it filled the structure.
    Some(unsafe { status.assume_init() })
}
