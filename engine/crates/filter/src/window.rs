//! The window: the newest records of a log, decoded once for all shards that follow the log closely.

use alloc::collections::VecDeque;

use layers::Striping;
use pgtypes::{FrameSummary, Lsn, PgMajor};
use wal::WalError;

use crate::{
    cutter::Cutter,
    router::{Routed, Router},
};

/// Bytes of records that the window keeps for shards that lag: 8 MiB. It drops older ones; a shard that needs them decodes the
/// log by itself until it has caught up with the window.
pub const WINDOW_BYTES: usize = 8 << 20;

/// Bytes that a record takes in addition to its payload: block references, route, summary.
const RECORD_OVERHEAD_BYTES: usize = 320;

/// Decoded and routed records from one position of the log on.
///
/// Memory: [`WINDOW_BYTES`], plus what one call of [`Window::feed`] adds, one record of any length, and what was fed of the
/// unfinished record.
#[derive(Debug)]
pub struct Window {
    router: Router,
    striping: Striping,
    /// The window has every record that ends above this position.
    begin: Lsn,
    records: VecDeque<Routed>,
    bytes: usize,
}

impl Window {
    /// An empty window behind `from`.
    ///
    /// # Panics
    /// As [`Router::new`].
    pub fn new(from: FrameSummary, segment_bytes: u64, major: PgMajor, striping: Striping) -> Window {
        let router = Router::new(from, segment_bytes, major, striping);
        Window { router, striping, begin: from.record_end, records: VecDeque::new(), bytes: 0 }
    }

    /// The stripe size that the records were routed with.
    pub fn striping(&self) -> Striping {
        self.striping
    }

    /// Position of the next byte that [`Window::feed`] expects.
    pub fn position(&self) -> Lsn {
        self.router.position()
    }

    /// Summary of the log at the last complete record.
    pub fn summary(&self) -> FrameSummary {
        self.router.summary()
    }

    /// Whether a shard that has the log up to `lsn`, a record end, can continue from the window.
    pub fn covers(&self, lsn: Lsn) -> bool {
        self.begin <= lsn && lsn <= self.router.summary().record_end
    }

    /// Bytes of the records in the window.
    pub fn kept_bytes(&self) -> usize {
        self.bytes
    }

    /// Takes all of `bytes`, which are committed WAL that begins at [`Window::position`].
    ///
    /// # Errors
    /// The bytes are not valid WAL. The window cannot be used for what follows them.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), WalError> {
        let mut taken = 0;
        while taken < bytes.len() {
            taken += self.router.feed(&bytes[taken..])?;
            if let Some(routed) = self.router.poll() {
                self.bytes += size_of(&routed);
                self.records.push_back(routed);
            }
        }
        // Keep the newest record even if it alone exceeds the window; otherwise every shard would have to decode it again.
        while self.bytes > WINDOW_BYTES && self.records.len() > 1 {
            self.drop_first();
        }
        Ok(())
    }

    /// Adds to `cutter` the records that follow its position, until its batch is full or the window has no more.
    ///
    /// Does nothing if the window does not cover the cutter's position.
    pub fn fill(&self, cutter: &mut Cutter) {
        if !self.covers(cutter.through()) {
            return;
        }
        let first = self.records.partition_point(|routed| routed.summary.record_end <= cutter.through());
        for routed in self.records.range(first..) {
            if cutter.is_full() {
                return;
            }
            cutter.push(routed);
        }
        cutter.advance(self.router.summary());
    }

    /// Drops the records that end at or below `lsn`: no shard needs them again.
    pub fn forget(&mut self, lsn: Lsn) {
        while self.records.front().is_some_and(|routed| routed.summary.record_end <= lsn) {
            self.drop_first();
        }
        self.begin = self.begin.max(lsn.min(self.router.summary().record_end));
        if self.records.is_empty() {
            self.records = VecDeque::new();
        }
    }

    fn drop_first(&mut self) {
        if let Some(routed) = self.records.pop_front() {
            self.bytes -= size_of(&routed);
            self.begin = routed.summary.record_end;
        }
    }
}

fn size_of(routed: &Routed) -> usize {
    routed.record.payload().len() + RECORD_OVERHEAD_BYTES
}
