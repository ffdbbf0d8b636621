//! Keeps `pg_wal` within its budget: requests checkpoints, and lets writers and the WAL receiver wait until segments are removed.
//!
//! Only PostgreSQL knows which WAL it still needs, so only its checkpoints remove any. The write of WAL itself cannot wait on a
//! primary, since a checkpoint has to write WAL, too. The agent says how far WAL may go (`vfs_abi::budgets`).
#![allow(unsafe_code, reason = "calls PostgreSQL's functions")]

use crate::{
    backend::{Backend, Call},
    fd_table::WalFile,
    futex::{self, KeepErrno},
    report,
    server::Server,
};
use core::{
    ffi::{CStr, c_int, c_void},
    mem::transmute,
    sync::atomic::{
        AtomicI32, AtomicU64,
        Ordering::{Relaxed, SeqCst},
    },
};
use vfs_abi::budgets::WalLimits;

/// Flags of `RequestCheckpoint` (xlog.h): without pauses; also if no WAL was written since the last checkpoint; also the pages of
/// unlogged relations.
pub const IMMEDIATE: c_int = 0x04;
pub const FORCE: c_int = 0x08;
pub const FLUSH_ALL: c_int = 0x10;

/// How often a waiting process looks at the limits.
const POLL_US: u32 = 10_000;
/// A waiting writer requests a checkpoint after this many looks, and then after twice as many each time, up to the second
/// number. WAL that a slot keeps goes only with a checkpoint after its consumer has moved on.
const REQUEST_LOOKS: (u32, u32) = (25, 1000);
/// How many looks a replay that has run out of WAL waits for a restartpoint, before the budget is exceeded.
const RESTARTPOINT_LOOKS: u32 = 500;

/// The limit that this WAL receiver has exceeded, since no restartpoint came to raise it.
static EXCEEDED_LSN: AtomicU64 = AtomicU64::new(0);

/// PostgreSQL's variables and functions for the budget.
pub struct WalBudget {
    shutdown_pending: &'static AtomicI32,
    request_checkpoint: unsafe extern "C" fn(c_int),
    exit: unsafe extern "C" fn(c_int) -> !,
}

impl WalBudget {
    /// Finds them by their symbols.
    ///
    /// # Errors
    /// The error that `symbol` returns for a missing one.
    #[allow(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    pub fn find<E>(symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>) -> Result<WalBudget, E> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types of interrupt.h, bgwriter.h and ipc.h.
        unsafe {
            Ok(WalBudget {
                shutdown_pending: AtomicI32::from_ptr(symbol(c"ShutdownRequestPending")?.cast()),
                request_checkpoint: transmute(symbol(c"RequestCheckpoint")?),
                exit: transmute(symbol(c"proc_exit")?),
            })
        }
    }

    /// Before WAL is written to `file` at `offset`.
    pub fn before_write(&self, server: &Server, backend: &Backend, file: WalFile, offset: u64) {
        if !server.is_wal_receiver() {
            if server.area.budgets.takes_checkpoint_request(file.start_lsn + offset) {
                self.request(IMMEDIATE);
            }
        // Wait only between two segments: the receiver has then flushed all that it has written, so replay can read it.
        } else if offset == 0 && file.start_lsn > server.area.budgets.wal_limits().checkpoint_lsn {
            self.hold_receiver(server, backend, file.start_lsn);
        }
    }

    /// Waits while `lsn` lies behind the `limit`. The process must hold no lightweight lock, or the checkpoint would wait for it.
    /// A cancel, a timeout or a shutdown ends the wait, so that PostgreSQL can act on it.
    pub fn wait_for_room(&self, server: &Server, backend: &Backend, call: Call, lsn: u64, limit: fn(WalLimits) -> u64) {
        let (mut looks, mut looks_max) = (0, REQUEST_LOOKS.0);
        let mut is_reported = false;
        // A WAL sender logs its slot, and must go on: only its consumer can release the slot's WAL.
        while lsn > limit(server.area.budgets.wal_limits()) && !backend.is_interrupted() && !server.is_wal_sender() {
            let _keep = KeepErrno::new();
            futex::sleep_us(POLL_US);
            looks += 1;
            if looks < looks_max {
                continue;
            }
            self.request(IMMEDIATE | FORCE);
            (looks, looks_max) = (0, (looks_max * 2).min(REQUEST_LOOKS.1));
            // A read goes on after two seconds: others may wait for its buffer while they hold a lock that the checkpoint needs.
            if matches!(call, Call::RelationRead) && looks_max > 4 * REQUEST_LOOKS.0 {
                return;
            }
            if looks_max == REQUEST_LOOKS.1 && !is_reported {
                is_reported = true;
                report::line(format_args!(
                    "a statement waits, since WAL fills spec.compute.walSize: raise that, or release the WAL that a replication \
                     slot or wal_keep_size keeps"
                ));
            }
        }
    }

    /// Makes the WAL receiver wait until the segment at `start_lsn` has room. Safekeepers and their archive keep the rest.
    #[cold]
    fn hold_receiver(&self, server: &Server, backend: &Backend, start_lsn: u64) {
        let _keep = KeepErrno::new();
        let (budgets, segment_bytes) = (&server.area.budgets, server.area.segment_bytes.load(Relaxed));
        let mut starved_looks = 0;
        for looks in 0u64.. {
            // In recovery this is a restartpoint, or nothing if replay has passed no new checkpoint.
            if looks.is_multiple_of(u64::from(REQUEST_LOOKS.0)) {
                self.request(IMMEDIATE);
            }
            let full_lsn = budgets.wal_limits().full_lsn;
            if start_lsn < full_lsn {
                return;
            }
            budgets.note_receiver_held(start_lsn);
            // Replay needs this segment next. If the primary's checkpoints are further apart than the budget, it has to read on
            // before any segment can go. A promotion does not wait for that to turn out.
            if !budgets.has_unread_segment_below(start_lsn, segment_bytes) {
                starved_looks += 1;
                let is_futile = starved_looks > RESTARTPOINT_LOOKS || EXCEEDED_LSN.load(Relaxed) == full_lsn;
                if is_futile || server.area.replay_hurries.load(SeqCst) != 0 {
                    return EXCEEDED_LSN.store(full_lsn, Relaxed);
                }
            }
            // A shutdown waits for this process, and so does the barrier with which `DROP DATABASE` is replayed. The write cannot
            // fail without a PANIC, and after it the receiver would read on without looking at its signals.
            if self.shutdown_pending.load(Relaxed) != 0 || backend.is_interrupted() {
                // SAFETY: ends the process as an error of the level FATAL does; the receiver holds no lock in `XLogWalRcvWrite`.
                unsafe { (self.exit)(1) }
            }
            futex::sleep_us(POLL_US);
        }
    }

    /// Requests a checkpoint, or in recovery a restartpoint.
    pub fn request(&self, flags: c_int) {
        let _keep = KeepErrno::new();
        // SAFETY: without `CHECKPOINT_WAIT` it only sets flags and signals the checkpointer. `XLogWrite` calls it, too.
        unsafe { (self.request_checkpoint)(flags) };
    }
}
