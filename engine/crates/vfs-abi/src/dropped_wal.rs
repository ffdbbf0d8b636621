//! Which WAL the agent has taken out of the files in `pg_wal`, and how a reader gets it back (`docs/internals/write-back.md`).
//!
//! One range of the log is missing at a time, in the files of all timelines. The first page of a segment always stays.

use core::{
    ops::Range,
    sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst, fence},
};

/// The library calls the agent whenever the WAL passes a multiple of this, and the agent drops up to such multiples. It is the
/// largest folio of the page cache.
pub const STEP_BYTES: u64 = 2 << 20;

/// The part of the shared area for dropped WAL. All zeros: none is missing, and none may be dropped.
#[derive(Default)]
#[repr(C)]
pub struct DroppedWal {
    /// Raised to call the agent, which waits on it.
    pub futex: AtomicU32,
    /// 1 while the postmaster's `wal_keep_size` is 0. Set by the library.
    is_allowed: AtomicU32,
    /// The missing range. Set by the agent, as are the next four.
    begin_lsn: AtomicU64,
    end_lsn: AtomicU64,
    /// How often WAL was put back, and the end of the newest such WAL.
    returns: AtomicU64,
    returned_lsn: AtomicU64,
    /// No safekeeper has the WAL below this position.
    lost_lsn: AtomicU64,
    /// End of the segment whose files the agent is changing; 0 for none.
    held_lsn: AtomicU64,
    /// End of the segment that PostgreSQL is recycling, under `ControlFileLock`; 0 for none. Set by the library.
    recycled_lsn: AtomicU64,
    /// The complement of the lowest position that a reader has asked for; 0 for none.
    wanted: AtomicU64,
}

/// For readers, and the library's half.
impl DroppedWal {
    pub fn missing(&self) -> Range<u64> {
        let end_lsn = self.end_lsn.load(SeqCst);
        self.begin_lsn.load(SeqCst).min(end_lsn)..end_lsn
    }

    /// Whether the files lack a part of this WAL.
    pub fn lacks(&self, wal: &Range<u64>) -> bool {
        let missing = self.missing();
        missing.start.max(wal.start) < missing.end.min(wal.end)
    }

    /// Whether a part of this WAL is missing for ever.
    pub fn has_lost(&self, wal: &Range<u64>) -> bool {
        self.lacks(&(wal.start..wal.end.min(self.lost_lsn.load(SeqCst))))
    }

    /// Makes a `read` of this WAL from its files. `None` if it may have got zeros.
    pub fn read<T>(&self, wal: &Range<u64>, read: impl FnOnce() -> T) -> Option<T> {
        let returns = self.returns.load(SeqCst);
        let result = (!self.lacks(wal)).then(read);
        fence(SeqCst);
        let may_have_returned = || returns != self.returns.load(SeqCst) && wal.start < self.returned_lsn.load(SeqCst);
        result.filter(|_| !self.lacks(wal) && !may_have_returned())
    }

    /// Asks the agent to put back all WAL from `lsn` on, and to drop none for a while. The caller wakes `futex`. WAL that is not
    /// missing after this call stays.
    pub fn want(&self, lsn: u64) {
        self.wanted.fetch_max(!lsn, SeqCst);
        self.futex.fetch_add(1, SeqCst);
    }

    /// Tells the agent that the WAL has grown by a step. The caller wakes `futex`.
    pub fn note_step(&self) {
        self.futex.fetch_add(1, SeqCst);
    }

    /// Tells the agent whether it may drop WAL.
    pub fn allow(&self, is_allowed: bool) {
        self.is_allowed.store(is_allowed.into(), SeqCst);
    }

    /// Lets `rename` give the segment that ends here a later name, unless the agent is changing it.
    pub fn recycle<T>(&self, end_lsn: u64, rename: impl FnOnce() -> T) -> Option<T> {
        alone(end_lsn, &self.recycled_lsn, &self.held_lsn, rename)
    }
}

/// The agent's half, for one thread.
impl DroppedWal {
    pub fn is_allowed(&self) -> bool {
        self.is_allowed.load(SeqCst) != 0
    }

    /// The lowest position that a reader has asked for since the last call.
    pub fn take_wanted(&self) -> Option<u64> {
        Some(self.wanted.swap(0, SeqCst)).filter(|wanted| *wanted != 0).map(|wanted| !wanted)
    }

    /// Sets the position below which nothing is ever dropped. Call it once, before the first [`DroppedWal::extend`].
    pub fn begin_at(&self, lsn: u64) {
        self.begin_lsn.store(lsn, SeqCst);
        self.end_lsn.store(lsn, SeqCst);
    }

    /// Declares the WAL up to `end_lsn` missing, and returns the part that may now be taken out of the files. `None` if a reader has
    /// come meanwhile.
    pub fn extend(&self, end_lsn: u64) -> Option<Range<u64>> {
        let before = self.end_lsn.fetch_max(end_lsn, SeqCst);
        if self.wanted.load(SeqCst) != 0 {
            self.end_lsn.store(before, SeqCst);
            return None;
        }
        Some(before..end_lsn)
    }

    /// Declares that the files have all WAL from `lsn` on again.
    pub fn note_returned(&self, lsn: u64) {
        self.returned_lsn.fetch_max(self.end_lsn.load(SeqCst), SeqCst);
        self.returns.fetch_add(1, SeqCst);
        self.end_lsn.store(lsn, SeqCst);
    }

    pub fn note_lost(&self, below_lsn: u64) {
        self.lost_lsn.fetch_max(below_lsn, SeqCst);
    }

    /// Lets `change` open and change the files of the segment that ends here, unless PostgreSQL is recycling one.
    pub fn hold<T>(&self, end_lsn: u64, change: impl FnOnce() -> T) -> Option<T> {
        alone(end_lsn, &self.held_lsn, &self.recycled_lsn, change)
    }
}

/// Announces work on a segment in the word `own`, and does it unless the `other` side has announced the same segment.
fn alone<T>(end_lsn: u64, own: &AtomicU64, other: &AtomicU64, work: impl FnOnce() -> T) -> Option<T> {
    own.store(end_lsn, SeqCst);
    let result = (other.load(SeqCst) != end_lsn).then(work);
    own.store(0, SeqCst);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(range: Range<u64>) -> DroppedWal {
        let dropped = DroppedWal::default();
        dropped.begin_at(range.start);
        assert_eq!(Some(range.clone()), dropped.extend(range.end));
        dropped
    }

    #[test]
    fn only_reads_that_touch_the_missing_range_are_refused() {
        let dropped = missing(100..200);
        for (wal, expected) in [(0..100, true), (0..101, false), (150..160, false), (199..300, false), (200..300, true)]
        {
            assert_eq!(expected, dropped.read(&wal, || ()).is_some(), "{wal:?}");
        }
        dropped.note_lost(150);
        assert_eq!([false, true, false], [0..100, 140..160, 150..160].map(|wal| dropped.has_lost(&wal)));
    }

    /// The second reader was stopped for so long that the WAL is back when it looks again.
    #[test]
    fn read_during_which_its_wal_was_dropped_is_refused() {
        let dropped = missing(100..200);
        assert_eq!(None, dropped.read(&(250..260), || dropped.extend(300)));
        let dropped = missing(100..200);
        let drop_and_return = || dropped.extend(300).map(|range| dropped.note_returned(range.start));
        assert_eq!(None, dropped.read(&(250..260), drop_and_return));
        assert_eq!(Some(()), dropped.read(&(250..260), || ()));
        assert_eq!(Some(()), dropped.read(&(300..310), || dropped.note_returned(100)), "this WAL was never dropped");
    }

    #[test]
    fn nothing_is_dropped_once_a_reader_has_asked() {
        let dropped = missing(100..200);
        [260, 250, 270].into_iter().for_each(|lsn| dropped.want(lsn));
        assert_eq!((None, 100..200), (dropped.extend(300), dropped.missing()));
        assert_eq!([Some(250), None], [dropped.take_wanted(), dropped.take_wanted()]);
    }

    /// Otherwise the agent would punch new WAL, or write old WAL among it.
    #[test]
    fn segment_is_either_recycled_or_changed() {
        let dropped = DroppedWal::default();
        assert_eq!(Some([Some(()), None]), dropped.hold(200, || [100, 200].map(|end| dropped.recycle(end, || ()))));
        assert_eq!(Some([Some(()), None]), dropped.recycle(200, || [100, 200].map(|end| dropped.hold(end, || ()))));
        assert_eq!(Some(()), dropped.hold(200, || ()));
    }
}
