//! The WAL filter: plain WAL in, batches of one shard out.

use layers::{HashRange, Striping};
use pgtypes::{FrameSummary, Lsn, PgMajor, Term};
use wal::WalError;

use crate::{batch::Batch, cutter::Cutter, router::Router};

/// Filters a stream of committed WAL for one shard.
///
/// `loop { fed += filter.feed(&bytes[fed..])?; if let Some(batch) = filter.take_batch(..) { .. } }`: the caller decides where a
/// batch ends, but has to take a full one.
///
/// Memory: a batch of [`crate::BATCH_BYTES`], one record, and what was fed of the unfinished record.
#[derive(Debug)]
pub struct WalFilter {
    router: Router,
    cutter: Cutter,
}

impl WalFilter {
    /// Creates the filter of one shard, for the WAL behind `from`. The shard has the metadata if its range begins with 0.
    ///
    /// # Panics
    /// When `segment_bytes` is no valid segment size or `from.record_end` is not aligned to 8 bytes. Callers check both where
    /// they read them.
    pub fn new(
        from: FrameSummary,
        segment_bytes: u64,
        major: PgMajor,
        range: HashRange,
        striping: Striping,
    ) -> WalFilter {
        WalFilter {
            router: Router::new(from, segment_bytes, major, striping),
            cutter: Cutter::new(from, range, striping),
        }
    }

    /// Position of the next byte that [`WalFilter::feed`] expects.
    pub fn position(&self) -> Lsn {
        self.router.position()
    }

    /// Summary of the log at the last complete record.
    pub fn summary(&self) -> FrameSummary {
        self.router.summary()
    }

    /// Takes committed WAL that begins at [`WalFilter::position`] and returns how many bytes it took: fewer than given when the
    /// batch is full.
    ///
    /// # Errors
    /// The bytes are not valid WAL. The error is final: skipping a record would lose changes. The batch with the records before
    /// it can still be taken.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<usize, WalError> {
        let mut taken = 0;
        while taken < bytes.len() && !self.cutter.is_full() {
            let fed = self.router.feed(&bytes[taken..]);
            if let Some(routed) = self.router.poll() {
                self.cutter.push(&routed);
            }
            self.cutter.advance(self.router.summary());
            taken += fed?;
        }
        Ok(taken)
    }

    /// Whether [`WalFilter::feed`] takes no more bytes until the batch is taken.
    pub fn is_full(&self) -> bool {
        self.cutter.is_full()
    }

    /// Takes the batch with everything for the shard since the last one; `None` when no record has ended since.
    pub fn take_batch(&mut self, commit_lsn: Lsn, term: Term) -> Option<Batch> {
        self.cutter.take_batch(commit_lsn, term)
    }
}
