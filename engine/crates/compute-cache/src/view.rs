//! The state of the cache that other threads read: its block map, its scratch objects, and the lag of the page service.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use compute_postgres::SharedBlocks;

use crate::backpressure::{Lag, Throttle};

/// How the working set is to be measured.
#[derive(Clone, Copy, Debug)]
pub struct WorkingSetQuery {
    /// How long a block belongs to it after it was read.
    pub window: Duration,
    /// Whether the other blocks leave the kernel's cache.
    pub releases_rest: bool,
}

/// Values for the status and the metrics. One view outlives all runs of PostgreSQL.
#[derive(Debug, Default)]
pub struct CacheView {
    blocks: Mutex<Option<SharedBlocks>>,
    ingest_lag_bytes: AtomicU64,
    durable_lag_bytes: AtomicU64,
    flush_delay_us: AtomicU64,
    page_time_ns: AtomicU64,
    spills: AtomicU64,
    pages_in_memory: AtomicU64,
    scratch_bytes: AtomicU64,
    working_set_query: Mutex<Option<WorkingSetQuery>>,
    working_set_bytes: Mutex<Option<u64>>,
    /// The caches, running or ended, that have objects in object storage.
    pub(crate) scratch_spaces: AtomicU64,
    /// WAL that was taken out of its files, and that was put back.
    pub(crate) dropped_wal_bytes: AtomicU64,
    pub(crate) fetched_wal_bytes: AtomicU64,
    /// The parts of files that were written to the disk early.
    pub(crate) written_behind_bytes: AtomicU64,
    safekeepers: Mutex<Vec<String>>,
}

impl CacheView {
    /// The block map of the running PostgreSQL; `None` if none runs with the page service.
    pub fn blocks(&self) -> Option<SharedBlocks> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets the block map before PostgreSQL starts, and clears it after PostgreSQL has ended.
    pub fn set_blocks(&self, blocks: Option<SharedBlocks>) {
        *self.blocks.lock().unwrap_or_else(PoisonError::into_inner) = blocks;
    }

    /// Sets the append addresses from which dropped WAL is fetched, in the order in which they are asked.
    pub fn set_safekeepers(&self, addresses: Vec<String>) {
        *self.safekeepers.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    pub(crate) fn safekeepers(&self) -> Vec<String> {
        self.safekeepers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// How far the page service lagged when it was last checked, and how much the writer is slowed down for it.
    pub fn lag(&self) -> (Lag, Throttle) {
        let lag = Lag {
            ingest_bytes: self.ingest_lag_bytes.load(Relaxed),
            durable_bytes: self.durable_lag_bytes.load(Relaxed),
        };
        let throttle = Throttle {
            flush_delay: Duration::from_micros(self.flush_delay_us.load(Relaxed)),
            page_time: Duration::from_nanos(self.page_time_ns.load(Relaxed)),
        };
        (lag, throttle)
    }

    /// Has the working set measured from now on. Returns its bytes; `None` before the first measurement.
    pub fn ask_working_set(&self, query: WorkingSetQuery) -> Option<u64> {
        *self.working_set_query.lock().unwrap_or_else(PoisonError::into_inner) = Some(query);
        *self.working_set_bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last query. Its wish to release holds for one sweep, so nothing is released once the operator has stopped asking.
    pub(crate) fn working_set_query(&self) -> Option<WorkingSetQuery> {
        let mut stored = self.working_set_query.lock().unwrap_or_else(PoisonError::into_inner);
        let query = (*stored)?;
        stored.replace(WorkingSetQuery { releases_rest: false, ..query })
    }

    pub(crate) fn set_working_set_bytes(&self, bytes: Option<u64>) {
        *self.working_set_bytes.lock().unwrap_or_else(PoisonError::into_inner) = bytes;
    }

    /// Waits for the removal of the scratch objects of caches that have ended, but only for half a second: a page server that has
    /// the request goes on by itself.
    pub fn wait_for_scratch_removal(&self) {
        for _ in (0..100).take_while(|_| self.scratch_spaces.load(Relaxed) > 0) {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// How many blocks were spilled so far, and the bytes of the scratch objects that are in use.
    pub(crate) fn scratch(&self) -> (u64, u64) {
        (self.spills.load(Relaxed), self.scratch_bytes.load(Relaxed))
    }

    /// How many fetched pages went to their readers without the disk.
    pub(crate) fn pages_in_memory(&self) -> u64 {
        self.pages_in_memory.load(Relaxed)
    }

    pub(crate) fn count_page_in_memory(&self) {
        self.pages_in_memory.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_spill(&self) {
        self.spills.fetch_add(1, Relaxed);
    }

    pub(crate) fn set_scratch_bytes(&self, bytes: u64) {
        self.scratch_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn set_lag(&self, lag: Lag, throttle: Throttle) {
        self.ingest_lag_bytes.store(lag.ingest_bytes, Relaxed);
        self.durable_lag_bytes.store(lag.durable_bytes, Relaxed);
        // The casts lose nothing: the values are at most `backpressure::DELAY_MAX` and `backpressure::PAGE_TIME_MAX`.
        self.flush_delay_us.store(throttle.flush_delay.as_micros() as u64, Relaxed);
        self.page_time_ns.store(throttle.page_time.as_nanos() as u64, Relaxed);
    }
}
