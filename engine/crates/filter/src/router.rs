//! The router: decodes committed WAL once, for all shards.

use layers::Striping;
use pgtypes::{FrameSummary, Lsn, PgMajor};
use wal::{Decoder, RECORD_BYTES_MAX, Record, Scanner, WalError};

use crate::route::{Route, is_for_somebody};

/// A record that at least one shard needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Routed {
    /// The whole record.
    pub record: Record,
    /// Which shards need it.
    pub route: Route,
    /// Summary of the log at the record's end.
    pub summary: FrameSummary,
}

/// Cuts WAL into records and finds the shards that need each.
///
/// Memory: the unfinished record, if any shard could need it, and never more of it than was fed.
#[derive(Debug)]
pub struct Router {
    decoder: Decoder,
    striping: Striping,
}

impl Router {
    /// Continues behind `from`.
    ///
    /// # Panics
    /// When `segment_bytes` is no valid segment size or `from.record_end` is not aligned to 8 bytes. Callers check both where
    /// they read them.
    pub fn new(from: FrameSummary, segment_bytes: u64, major: PgMajor, striping: Striping) -> Router {
        let scanner = Scanner::resume(from, segment_bytes).with_major(major);
        Router { decoder: Decoder::new(scanner, RECORD_BYTES_MAX).wanting(is_for_somebody), striping }
    }

    /// Position of the next byte that [`Router::feed`] expects.
    pub fn position(&self) -> Lsn {
        self.decoder.position()
    }

    /// Summary of the log at the last complete record.
    pub fn summary(&self) -> FrameSummary {
        self.decoder.summary()
    }

    /// Takes committed WAL that begins at [`Router::position`], at most up to the end of a record, which the caller then has to
    /// poll. Returns how many bytes it took.
    ///
    /// # Errors
    /// The bytes are not valid WAL. The error is final: skipping a record would lose changes.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<usize, WalError> {
        self.decoder.feed(bytes)
    }

    /// The record that the last [`Router::feed`] completed, if any shard needs it.
    pub fn poll(&mut self) -> Option<Routed> {
        let record = self.decoder.poll_record()?;
        let route = Route::of(&record, self.striping);
        (!route.is_empty()).then(|| Routed { record, route, summary: self.decoder.summary() })
    }

    /// Bytes of memory that the unfinished record takes.
    pub fn buffered_bytes(&self) -> usize {
        self.decoder.buffered_bytes()
    }
}
