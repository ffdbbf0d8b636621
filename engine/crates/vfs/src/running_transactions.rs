//! Transactions and VACUUMs that may still need data in pages that is in no WAL.
//!
//! PostgreSQL keeps some data in pages only for transactions in progress and for VACUUMs of B-trees, and does not log it
//! ([`crate::page::held_for`]). The page service cannot replace such a page before all transactions (or VACUUMs) that were running when it
//! was written have ended. This module asks the server which ones run, through symbols that it exports to extensions.
#![allow(unsafe_code, reason = "calls PostgreSQL's exported functions and reads its shared memory")]

use crate::page;
use core::{
    cell::{Cell, OnceCell},
    ffi::{CStr, c_char, c_int, c_void},
    mem::transmute,
    ops::RangeInclusive,
    ptr::null_mut,
    sync::atomic::{AtomicI32, AtomicPtr, AtomicU32, AtomicU64, Ordering::Relaxed},
};
use vfs_abi::blocks::Hold;

/// `FirstNormalTransactionId`: lower ids are special and never in progress.
const FIRST_XID: u32 = 3;
/// `TRANSACTION_STATUS_COMMITTED` and `TRANSACTION_STATUS_ABORTED` (clog.h).
const DECIDED: RangeInclusive<c_int> = 1..=2;

/// Name of the B-trees' structure in shared memory (`BTreeShmemInit`, nbtutils.c).
const VACUUMS: &CStr = c"BTree Vacuum State";
/// Offset of `num_vacuums` in that structure (`BTVacInfo`).
const VACUUMS_COUNT: usize = 4;

/// The server's functions, and what this process learned from them when it last asked.
pub struct RunningTransactions {
    oldest_running: unsafe extern "C" fn() -> u32,
    next_full_xid: unsafe extern "C" fn() -> u64,
    status: unsafe extern "C" fn(u32, *mut u64) -> c_int,
    shared_memory: unsafe extern "C" fn(*const c_char, usize, *mut bool) -> *mut c_void,
    vacuums_bytes: unsafe extern "C" fn() -> usize,
    vacuums: AtomicPtr<c_void>,
    /// A WAL position: every transaction that wrote before it has an id below `next_xid`.
    position: AtomicU64,
    next_xid: AtomicU32,
}

/// The transactions and VACUUMs in progress at one moment. The server is asked only when the answer matters.
pub struct Snapshot<'a> {
    server: &'a RunningTransactions,
    oldest_running: OnceCell<u32>,
    /// The last transaction that was found to have ended. Rows of one transaction lie side by side, so the next question is often
    /// the same.
    ended: Cell<u32>,
}

fn precedes(xid: u32, other: u32) -> bool {
    (xid.wrapping_sub(other) as i32) < 0
}

impl RunningTransactions {
    /// Finds the functions by their symbols.
    ///
    /// # Errors
    /// The error that `symbol` returns for a missing one.
    pub fn find<E>(symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>) -> Result<RunningTransactions, E> {
        let oldest_running = symbol(c"GetOldestActiveTransactionId")?;
        let next_full_xid = symbol(c"ReadNextFullTransactionId")?;
        let status = symbol(c"TransactionIdGetStatus")?;
        let shared_memory = symbol(c"ShmemInitStruct")?;
        let vacuums_bytes = symbol(c"BTreeShmemSize")?;
        // SAFETY: functions of the main program, which is never unloaded. They have these types in every supported major
        // (procarray.h, transam.h, where a full id is a structure of one uint64, clog.h, shmem.h, nbtree.h).
        unsafe {
            Ok(RunningTransactions {
                oldest_running: transmute::<*mut c_void, unsafe extern "C" fn() -> u32>(oldest_running),
                next_full_xid: transmute::<*mut c_void, unsafe extern "C" fn() -> u64>(next_full_xid),
                status: transmute::<*mut c_void, unsafe extern "C" fn(u32, *mut u64) -> c_int>(status),
                shared_memory: transmute::<
                    *mut c_void,
                    unsafe extern "C" fn(*const c_char, usize, *mut bool) -> *mut c_void,
                >(shared_memory),
                vacuums_bytes: transmute::<*mut c_void, unsafe extern "C" fn() -> usize>(vacuums_bytes),
                vacuums: AtomicPtr::new(null_mut()),
                position: AtomicU64::new(0),
                next_xid: AtomicU32::new(0),
            })
        }
    }

    /// The transactions and VACUUMs that run now.
    pub fn now(&self) -> Snapshot<'_> {
        Snapshot { server: self, oldest_running: OnceCell::new(), ended: Cell::new(0) }
    }

    /// The id below which no transaction is in progress. Briefly takes locks of the server, under which no process reads or
    /// writes relations.
    fn oldest_running(&self) -> u32 {
        // SAFETY: no arguments; called outside of recovery by processes that are attached to the shared memory.
        unsafe { (self.oldest_running)() }
    }

    /// The id that the next transaction gets.
    fn next_xid(&self) -> u32 {
        // SAFETY: as above.
        unsafe { (self.next_full_xid)() as u32 }
    }

    /// Whether `pg_xact` says how a transaction ended. It says so after the transaction's last command, but before other
    /// processes see the end. For a subtransaction it says so together with the parent, unless the subtransaction was rolled back
    /// alone.
    ///
    /// `TransactionIdIsInProgress` does not do: it first looks at the snapshot that its process took last (`RecentXmin`,
    /// `TransactionXmin`). The checkpointer takes none, and would hear of every id above 2^31 that the transaction has ended.
    ///
    /// If `pg_xact` cannot be read, this function leaves by `longjmp` to PostgreSQL's error handler.
    fn is_decided(&self, xid: u32) -> bool {
        // A damaged page may contain an id that was not assigned yet. `pg_xact` may have no file for it.
        let is_given = precedes(xid, self.next_xid());
        let mut lsn = 0;
        // SAFETY: as above, and with a place for the second result. No frame between here and PostgreSQL's handler holds anything
        // that has to be dropped (`Relations::held_for`).
        is_given && DECIDED.contains(&unsafe { (self.status)(xid, &raw mut lsn) })
    }

    /// Whether a VACUUM of a B-tree is in progress.
    fn is_vacuuming(&self) -> bool {
        let mut vacuums = self.vacuums.load(Relaxed);
        if vacuums.is_null() {
            let mut found = false;
            // SAFETY: the server made this structure with this name and size before it forked any process, so the call only looks
            // it up.
            vacuums = unsafe { (self.shared_memory)(VACUUMS.as_ptr(), (self.vacuums_bytes)(), &raw mut found) };
            self.vacuums.store(vacuums, Relaxed);
        }
        // SAFETY: an aligned int in shared memory that stays mapped; the server changes it in one step.
        let count: &AtomicI32 = unsafe { AtomicI32::from_ptr(vacuums.byte_add(VACUUMS_COUNT).cast::<c_int>()) };
        count.load(Relaxed) != 0
    }

    /// The newest WAL position for which this process knows that all transactions (or VACUUMs) have ended that were running
    /// there. `position` is the current WAL position, read before this call.
    pub fn ended(&self, hold: Hold, position: u64) -> Option<u64> {
        if hold == Hold::Vacuums {
            return (!self.is_vacuuming()).then_some(position);
        }
        let (oldest, next) = (self.oldest_running(), self.next_xid());
        if oldest == next {
            return Some(position);
        }
        let before = self.position.load(Relaxed);
        let has_ended = before != 0 && !precedes(oldest, self.next_xid.load(Relaxed));
        if has_ended || before == 0 {
            self.position.store(position, Relaxed);
            self.next_xid.store(next, Relaxed);
        }
        has_ended.then_some(before)
    }
}

impl page::InProgress for Snapshot<'_> {
    fn is_running(&self, xid: u32) -> bool {
        let is_old = || precedes(xid, *self.oldest_running.get_or_init(|| self.server.oldest_running()));
        if xid < FIRST_XID || xid == self.ended.get() || is_old() {
            return false;
        }
        // Ask `pg_xact` about each transaction: behind one old running transaction there may be hours of newer ones that have
        // ended.
        let has_ended = self.server.is_decided(xid);
        if has_ended {
            self.ended.set(xid);
        }
        !has_ended
    }

    fn is_vacuuming(&self) -> bool {
        self.server.is_vacuuming()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static OLDEST: AtomicU32 = AtomicU32::new(0);
    static NEXT: AtomicU64 = AtomicU64::new(0);
    static VACUUMING: [AtomicI32; 2] = [const { AtomicI32::new(0) }; 2];

    extern "C" fn oldest() -> u32 {
        OLDEST.load(Relaxed)
    }

    extern "C" fn next() -> u64 {
        NEXT.load(Relaxed)
    }

    /// A fake `TransactionIdGetStatus`: consecutive ids are in progress, committed, aborted, and sub-committed in turn.
    extern "C" fn status(xid: u32, _: *mut u64) -> c_int {
        (xid % 4) as c_int
    }

    extern "C" fn shared_memory(name: *const c_char, _: usize, found: *mut bool) -> *mut c_void {
        // SAFETY: the arguments of the only caller.
        unsafe {
            assert_eq!(VACUUMS, CStr::from_ptr(name));
            *found = true;
        }
        VACUUMING.as_ptr().cast_mut().cast()
    }

    extern "C" fn bytes() -> usize {
        8
    }

    /// A server for which `oldest` and `next` return the oldest running and the next transaction id.
    fn server(oldest: extern "C" fn() -> u32, next: extern "C" fn() -> u64) -> RunningTransactions {
        let found = RunningTransactions::find(|name| {
            Ok::<*mut c_void, ()>(match name.to_bytes() {
                b"GetOldestActiveTransactionId" => oldest as *mut c_void,
                b"ReadNextFullTransactionId" => next as *mut c_void,
                b"TransactionIdGetStatus" => status as *mut c_void,
                b"ShmemInitStruct" => shared_memory as *mut c_void,
                _ => bytes as *mut c_void,
            })
        });
        let Ok(server) = found else { unreachable!("every symbol is there") };
        server
    }

    /// Regression: one session that stayed in its transaction made all later transactions count as running, and their pages
    /// filled the disk.
    #[test]
    fn ended_transaction_behind_older_one_is_not_running() {
        extern "C" fn oldest() -> u32 {
            3_000_000_000
        }
        extern "C" fn next() -> u64 {
            5 << 32 | 3_000_000_006
        }
        let server = server(oldest, next);
        let now = server.now();
        let is_running = |xid: u32| page::InProgress::is_running(&now, 3_000_000_000 + xid);
        assert_eq!([true, false, false, true, true, false], [0, 1, 2, 3, 4, 5].map(is_running));
        assert!(is_running(9), "nobody has this id yet");
        assert!(!page::InProgress::is_running(&now, 2_999_999_996), "older than the oldest");
    }

    #[test]
    fn position_has_ended_once_all_its_transactions_have() {
        let transactions = server(oldest, next);
        let ended = |position, running, next: u64| {
            OLDEST.store(running, Relaxed);
            NEXT.store(7 << 32 | next, Relaxed);
            transactions.ended(Hold::Transactions, position)
        };
        let unvacuumed = |position, vacuums| {
            VACUUMING[1].store(vacuums, Relaxed);
            transactions.ended(Hold::Vacuums, position)
        };
        assert_eq!([Some(90), None], [unvacuumed(90, 0), unvacuumed(95, 2)]);
        // Running VACUUMs do not delay the positions of transactions.
        assert_eq!(Some(100), ended(100, 50, 50), "nobody is at work");
        assert_eq!(None, ended(200, 50, 52));
        assert_eq!(None, ended(300, 51, 53), "51 was there at 200");
        assert_eq!(Some(200), ended(400, 52, 54));
        assert_eq!(Some(400), ended(500, 54, 56), "at 400 there were those before 54");
        assert_eq!(Some(800), ended(800, 62, 62));
        assert_eq!([None, Some(900)], [unvacuumed(850, 1), unvacuumed(900, 0)]);
        assert_eq!([false, true, false], [61, 62, 2].map(|xid| page::InProgress::is_running(&transactions.now(), xid)));
    }
}
