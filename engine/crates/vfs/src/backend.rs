//! What the library reads from PostgreSQL itself, through symbols that the server exports to extensions: kind of process,
//! interrupts, WAL positions.
#![allow(unsafe_code, reason = "reads PostgreSQL's exported variables and calls its functions")]

use crate::running_transactions::RunningTransactions;
use core::{
    ffi::{CStr, c_int, c_void},
    mem::{MaybeUninit, transmute},
    sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering::Relaxed},
};
use vfs_abi::majors::ServerFacts;

/// Bytes of a WAL page (`XLOG_BLCKSZ`).
const WAL_PAGE_BYTES: u64 = 8192;
/// Bytes of the header of a WAL page (`SizeOfXLogShortPHD`), and of the first page of a segment (`SizeOfXLogLongPHD`).
const WAL_HEADER_BYTES: u64 = 24;
const WAL_FIRST_HEADER_BYTES: u64 = 40;

/// The kind of an intercepted call. From 18 on PostgreSQL guards its own I/O on relations, and that must not count as work in
/// which the process could neither fail nor sleep.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    RelationRead,
    /// Also the extension of a relation.
    RelationWrite,
    /// A read of `pg_xact`, `pg_multixact` or `pg_commit_ts`.
    Slru,
    Other,
}

/// The server's variables and functions that the library uses.
pub struct Backend {
    facts: &'static ServerFacts,
    backend_type: &'static AtomicI32,
    segment_bytes: &'static AtomicI32,
    conflict_delays: [&'static AtomicI32; 2],
    critical_sections: &'static AtomicU32,
    die_pending: &'static AtomicI32,
    cancel_pending: &'static AtomicI32,
    interrupt_pending: &'static AtomicI32,
    interrupt_holds: &'static AtomicU32,
    cancel_holds: &'static AtomicU32,
    inserted_bytes: &'static AtomicU64,
    last_commit_lsn: &'static AtomicU64,
    recovery_in_progress: unsafe extern "C" fn() -> bool,
    insert_position: unsafe extern "C" fn() -> u64,
    replay_position: unsafe extern "C" fn(*mut c_void) -> u64,
    replayed_position: unsafe extern "C" fn(*mut c_void) -> u64,
    transactions: RunningTransactions,
}

impl Backend {
    /// Finds the variables and functions by their symbols.
    ///
    /// # Errors
    /// The error that `symbol` returns for a missing one.
    pub fn find<E>(
        facts: &'static ServerFacts,
        symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>,
    ) -> Result<Backend, E> {
        let backend_type = symbol(c"MyBackendType")?;
        let segment_bytes = symbol(c"wal_segment_size")?;
        // `max_standby_archive_delay` applies once the WAL receiver has ended: the startup process then reads the received WAL
        // from files.
        let conflict_delays = [symbol(c"max_standby_streaming_delay")?, symbol(c"max_standby_archive_delay")?];
        let critical_sections = symbol(c"CritSectionCount")?;
        let die_pending = symbol(c"ProcDiePending")?;
        let cancel_pending = symbol(c"QueryCancelPending")?;
        let interrupt_pending = symbol(c"InterruptPending")?;
        let interrupt_holds = symbol(c"InterruptHoldoffCount")?;
        let cancel_holds = symbol(c"QueryCancelHoldoffCount")?;
        let wal_usage = symbol(c"pgWalUsage")?;
        let last_commit_lsn = symbol(c"XactLastCommitEnd")?;
        let recovery_in_progress = symbol(c"RecoveryInProgress")?;
        let insert_position = symbol(c"GetXLogInsertRecPtr")?;
        let replay_position = symbol(c"GetCurrentReplayRecPtr")?;
        let replayed_position = symbol(c"GetXLogReplayRecPtr")?;
        let transactions = RunningTransactions::find(&symbol)?;
        // SAFETY: symbols of the main program, which is never unloaded. They have these types in every supported major
        // (miscadmin.h, xlog.h: an enum, ints, `volatile uint32`, `volatile sig_atomic_t`, a position; instrument.h: three
        // numbers of 64 bits, the last of which counts bytes; xlog.h, xlogrecovery.h: the functions).
        unsafe {
            Ok(Backend {
                facts,
                backend_type: AtomicI32::from_ptr(backend_type.cast()),
                segment_bytes: AtomicI32::from_ptr(segment_bytes.cast()),
                conflict_delays: conflict_delays.map(|delay| AtomicI32::from_ptr(delay.cast())),
                critical_sections: AtomicU32::from_ptr(critical_sections.cast()),
                die_pending: AtomicI32::from_ptr(die_pending.cast()),
                cancel_pending: AtomicI32::from_ptr(cancel_pending.cast()),
                interrupt_pending: AtomicI32::from_ptr(interrupt_pending.cast()),
                interrupt_holds: AtomicU32::from_ptr(interrupt_holds.cast()),
                cancel_holds: AtomicU32::from_ptr(cancel_holds.cast()),
                inserted_bytes: AtomicU64::from_ptr(wal_usage.cast::<u64>().add(2)),
                last_commit_lsn: AtomicU64::from_ptr(last_commit_lsn.cast()),
                recovery_in_progress: transmute::<*mut c_void, unsafe extern "C" fn() -> bool>(recovery_in_progress),
                insert_position: transmute::<*mut c_void, unsafe extern "C" fn() -> u64>(insert_position),
                replay_position: transmute::<*mut c_void, unsafe extern "C" fn(*mut c_void) -> u64>(replay_position),
                replayed_position: transmute::<*mut c_void, unsafe extern "C" fn(*mut c_void) -> u64>(
                    replayed_position,
                ),
                transactions,
            })
        }
    }

    /// Whether this process can handle an I/O error now. For the startup process an error ends recovery, for the checkpointer it
    /// fails the checkpoint, and in a critical section it ends the whole server.
    pub fn may_fail(&self, call: Call) -> bool {
        (1..=self.facts.standalone).contains(&self.backend_type.load(Relaxed)) && self.guards(call).0 == 0
    }

    /// The critical sections and the holds on interrupts around a call, without those that only belong to the call itself.
    fn guards(&self, call: Call) -> (u32, u32) {
        let counts = (self.critical_sections.load(Relaxed), self.interrupt_holds.load(Relaxed));
        if self.facts.has_asynchronous_io { without_own_guards(call, counts) } else { counts }
    }

    /// Whether this process may sleep for long: it is an ordinary one, and holds no lightweight lock, such as that of a buffer.
    /// Each such lock holds interrupts back (`LWLockAcquire`, lwlock.c).
    pub fn may_sleep(&self, call: Call) -> bool {
        self.may_fail(call) && self.guards(call).1 == 0
    }

    /// Whether PostgreSQL has something to act on at its next `CHECK_FOR_INTERRUPTS`.
    pub fn is_interrupted(&self) -> bool {
        self.interrupt_pending.load(Relaxed) as c_int != 0
    }

    /// The bytes of WAL that this process has inserted so far, and the end of its last transaction that wrote any.
    #[inline]
    pub fn own_wal(&self) -> (u64, u64) {
        (self.inserted_bytes.load(Relaxed), self.last_commit_lsn.load(Relaxed))
    }

    /// Whether this process replays WAL.
    #[inline]
    pub fn is_startup(&self) -> bool {
        self.backend_type.load(Relaxed) == self.facts.startup
    }

    /// Defers signals while the result lives, in background workers only. Their handler for SIGTERM ends them wherever they are
    /// (`bgworker_die`, bgworker.c), unless they bring their own. The server lives on, so a claim in the block map would stay for
    /// ever. Makes no system call in any other process.
    #[inline]
    pub fn defer_signals(&self) -> Option<DeferredSignals> {
        (self.backend_type.load(Relaxed) == self.facts.background_worker).then(DeferredSignals::new)
    }

    /// Makes replay wait for no conflicting query any more (`GetStandbyLimitTime`). The variables belong to this process, which
    /// ends with recovery. A configuration file or the command line would be too late: the startup process reads its
    /// configuration only between two records, and may be waiting within one.
    pub fn hurry(&self) {
        for delay in self.conflict_delays {
            delay.store(0, Relaxed);
        }
    }

    /// Makes replay wait for a query at least as long with WAL from files as with streamed WAL. A replica that has filled its
    /// budget may lose its stream, and its queries must not be cancelled sooner for that. A delay of -1 is for ever.
    pub fn keep_streaming_delay(&self) {
        let [streaming, archive] = self.conflict_delays;
        if streaming.load(Relaxed) as u32 > archive.load(Relaxed) as u32 {
            archive.store(streaming.load(Relaxed), Relaxed);
        }
    }

    /// Whether this process was asked to terminate (`pg_terminate_backend`, shutdown).
    pub fn is_told_to_die(&self) -> bool {
        self.die_pending.load(Relaxed) as c_int != 0
    }

    /// Whether a user or a timeout has cancelled the statement and PostgreSQL itself would act on it now: it holds cancels back,
    /// for example while it waits for a buffer's lock. `ProcessInterrupts` cannot be called within a read: a barrier
    /// (`ProcSignalBarrierPending`) would close the file that is being read.
    pub fn is_told_to_cancel(&self, call: Call) -> bool {
        self.is_cancel_pending() && self.takes_cancels(call)
    }

    /// Whether a user or a timeout has cancelled the statement.
    pub fn is_cancel_pending(&self) -> bool {
        self.cancel_pending.load(Relaxed) as c_int != 0
    }

    /// On a standby: whether an interrupt is pending. That this process conflicts with replay shows in no other way
    /// (`HandleRecoveryConflictInterrupt`, postgres.c, sets variables that are not exported).
    pub fn is_interrupted_in_recovery(&self, call: Call) -> bool {
        self.is_interrupted() && self.takes_cancels(call) && self.replayed().is_some()
    }

    fn takes_cancels(&self, call: Call) -> bool {
        // Every read of an SLRU is made under a lock, and PostgreSQL cleans up after its failure (`SimpleLruReadPage`).
        (call == Call::Slru || self.guards(call).1 == 0) && self.cancel_holds.load(Relaxed) == 0
    }

    /// A WAL position at or above every change in a page that PostgreSQL is writing now: each change was logged, under the
    /// buffer's lock, before the page could be written. In recovery it is the end of the record that is being replayed: the page
    /// may have its change while `GetXLogReplayRecPtr` does not cover it yet.
    pub fn horizon(&self) -> u64 {
        // SAFETY: both read shared memory, to which every process that writes relations is attached; a null pointer means that
        // the timeline is not wanted.
        let position = unsafe {
            if (self.recovery_in_progress)() {
                (self.replay_position)(core::ptr::null_mut())
            } else {
                (self.insert_position)()
            }
        };
        before_page_header(position, self.segment_bytes.load(Relaxed) as u64)
    }

    /// The source of running transactions and VACUUMs; `None` in recovery, where only the startup process writes.
    pub fn running_transactions(&self) -> Option<&RunningTransactions> {
        // SAFETY: as in `horizon`.
        (!unsafe { (self.recovery_in_progress)() }).then_some(&self.transactions)
    }

    /// On a standby: the end of the last record that was replayed completely. `None` outside of recovery.
    pub fn replayed(&self) -> Option<u64> {
        // SAFETY: as in `horizon`.
        unsafe { (self.recovery_in_progress)().then(|| (self.replayed_position)(core::ptr::null_mut())) }
    }
}

/// Defers signals: those that arrive while this value lives are delivered when it is dropped.
pub struct DeferredSignals {
    before: libc::sigset_t,
}

impl DeferredSignals {
    fn new() -> Self {
        let mut all = MaybeUninit::<libc::sigset_t>::uninit();
        let mut before = MaybeUninit::<libc::sigset_t>::uninit();
        // SAFETY: the first call fills `all`, the second one `before`; neither can fail with these arguments.
        unsafe {
            libc::sigfillset(all.as_mut_ptr());
            libc::sigprocmask(libc::SIG_BLOCK, all.as_ptr(), before.as_mut_ptr());
            Self { before: before.assume_init() }
        }
    }
}

impl Drop for DeferredSignals {
    fn drop(&mut self) {
        // SAFETY: a set that the kernel returned; a null pointer means that the old one is not wanted.
        unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const self.before, core::ptr::null_mut()) };
    }
}

/// Subtracts the critical sections and holds with which PostgreSQL 18 surrounds a call.
///
/// A read into a buffer has one section (`pgaio_io_perform_synchronously`) and two holds (`smgrstartreadv`, `pgaio_io_stage`). Its
/// failure is raised as an ordinary error once they have ended. Other reads have one hold (`smgrreadv`), or none.
fn without_own_guards(call: Call, (sections, holds): (u32, u32)) -> (u32, u32) {
    match call {
        Call::RelationRead if sections >= 1 && holds >= 2 => (sections - 1, holds - 2),
        Call::RelationRead if sections == 0 => (0, holds.saturating_sub(1)),
        Call::RelationWrite => (sections, holds.saturating_sub(1)),
        Call::RelationRead | Call::Slru | Call::Other => (sections, holds),
    }
}

/// After a page switch the insert position lies behind the header of a page that has no record yet, while the WAL ends at the
/// start of the page: returns that start. A record that crosses into the page ends at least 8 bytes behind the header.
fn before_page_header(position: u64, segment_bytes: u64) -> u64 {
    let is_first = position % segment_bytes < WAL_PAGE_BYTES;
    let header = if is_first { WAL_FIRST_HEADER_BYTES } else { WAL_HEADER_BYTES };
    if position % WAL_PAGE_BYTES == header { position - header } else { position }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_guards_of_the_call_itself_are_subtracted() {
        for (call, counts, expected) in [
            (Call::RelationRead, (1, 2), (0, 0)),
            // Under a buffer's lock; within the caller's own critical section.
            (Call::RelationRead, (1, 3), (0, 1)),
            (Call::RelationRead, (2, 3), (1, 1)),
            (Call::RelationRead, (0, 1), (0, 0)),
            (Call::RelationWrite, (0, 1), (0, 0)),
            (Call::RelationWrite, (1, 2), (1, 1)),
            (Call::Other, (1, 2), (1, 2)),
        ] {
            assert_eq!(expected, without_own_guards(call, counts), "{call:?} {counts:?}");
        }
    }

    #[test]
    fn position_behind_page_header_becomes_page_start() {
        for (position, expected) in [
            (0x300_0000, 0x300_0000),
            (0x300_0028, 0x300_0000),
            (0x300_0030, 0x300_0030),
            (0x300_2018, 0x300_2000),
            // Positions behind the last 8 and 16 bytes of a record that began on the previous page stay as they are.
            (0x300_2020, 0x300_2020),
            (0x300_2028, 0x300_2028),
            (0x300_2040, 0x300_2040),
            (0x300_1FF8, 0x300_1FF8),
        ] {
            assert_eq!(expected, before_page_header(position, 16 << 20), "{position:#x}");
        }
    }
}
