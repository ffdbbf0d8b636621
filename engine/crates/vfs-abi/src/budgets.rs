//! The budgets of WAL and of temporary files on the compute's disk. The agent turns them into limits, and the library keeps them.

use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The last sixteenth of the room for temporary files, but at most the first number, is for files no longer than the second. So
/// small tables still work beside a large sort, and so does `TRUNCATE`, which makes new files before it frees the old ones.
const RESERVED_BYTES_MAX: u64 = 16 << 20;
const SMALL_FILE_BYTES: u64 = 64 << 10;

/// The part of the shared area for the budgets. All zeros: there are none.
#[derive(Default)]
#[repr(C)]
pub struct Budgets {
    /// [`WalLimits`]. Set by the agent.
    checkpoint_lsn: AtomicU64,
    bulk_lsn: AtomicU64,
    full_lsn: AtomicU64,
    /// The last `checkpoint_lsn` for which a checkpoint was requested. Set by the library, as are the next two.
    requested_lsn: AtomicU64,
    /// Start of the newest segment that replay has opened.
    replay_segment_lsn: AtomicU64,
    /// Start of the last segment before which a WAL receiver has waited.
    held_lsn: AtomicU64,
    /// Set by the agent; 0 for no limit.
    temporary_bytes_max: AtomicU64,
    /// The lengths of all temporary files together. Set by the library.
    temporary_bytes: AtomicU64,
}

/// How far WAL may be written before PostgreSQL has removed older segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WalLimits {
    /// A write behind this position requests a checkpoint.
    pub checkpoint_lsn: u64,
    /// Behind this position, a process that inserts much WAL waits.
    pub bulk_lsn: u64,
    /// Start of the last segment that fits. From here on small transactions wait, too, and so does a WAL receiver.
    pub full_lsn: u64,
}

impl Budgets {
    pub fn set_wal_limits(&self, limits: WalLimits) {
        self.full_lsn.store(limits.full_lsn, Relaxed);
        self.bulk_lsn.store(limits.bulk_lsn, Relaxed);
        self.checkpoint_lsn.store(limits.checkpoint_lsn, Relaxed);
    }

    /// Without a budget, no position reaches the limits.
    pub fn wal_limits(&self) -> WalLimits {
        let limit = |word: &AtomicU64| Some(word.load(Relaxed)).filter(|lsn| *lsn != 0).unwrap_or(u64::MAX);
        WalLimits {
            checkpoint_lsn: limit(&self.checkpoint_lsn),
            bulk_lsn: limit(&self.bulk_lsn),
            full_lsn: limit(&self.full_lsn),
        }
    }

    /// Whether the process that writes WAL at `lsn` must request a checkpoint: true once for each limit.
    pub fn takes_checkpoint_request(&self, lsn: u64) -> bool {
        let limit = self.wal_limits().checkpoint_lsn;
        lsn > limit && self.requested_lsn.swap(limit, Relaxed) != limit
    }

    pub fn note_replay_segment(&self, start_lsn: u64) {
        self.replay_segment_lsn.store(start_lsn, Relaxed);
    }

    /// Whether replay has yet to open a segment that begins below `lsn`.
    pub fn has_unread_segment_below(&self, lsn: u64, segment_bytes: u64) -> bool {
        self.replay_segment_lsn.load(Relaxed) + segment_bytes < lsn
    }

    pub fn note_receiver_held(&self, start_lsn: u64) {
        self.held_lsn.store(start_lsn, Relaxed);
    }

    /// Whether WAL may be missing only because replay has not come to the place where the receiver had to wait. The receiver may
    /// have ended meanwhile: PostgreSQL starts another one when replay gets there.
    pub fn is_receiver_held(&self) -> bool {
        self.replay_segment_lsn.load(Relaxed) < self.held_lsn.load(Relaxed)
    }

    pub fn set_temporary_bytes_max(&self, bytes: u64) {
        self.temporary_bytes_max.store(bytes, Relaxed);
    }

    pub fn temporary_bytes(&self) -> u64 {
        self.temporary_bytes.load(Relaxed)
    }

    /// Counts `bytes` more of a file that then has `file_bytes`, unless they exceed the limit and the caller `may_fail`.
    ///
    /// # Errors
    /// The limit.
    pub fn take_temporary(&self, bytes: u64, file_bytes: u64, may_fail: bool) -> Result<(), u64> {
        let limit = self.temporary_bytes_max.load(Relaxed);
        let room = if file_bytes <= SMALL_FILE_BYTES { limit } else { limit - (limit / 16).min(RESERVED_BYTES_MAX) };
        let more = |used: u64| Some(used.saturating_add(bytes)).filter(|sum| limit == 0 || !may_fail || *sum <= room);
        self.temporary_bytes.try_update(Relaxed, Relaxed, more).map(drop).map_err(|_| limit)
    }

    /// Counts `bytes` less. PostgreSQL may also remove files that it has found at its start, and that were never counted.
    pub fn release_temporary(&self, bytes: u64) {
        let _never_refused = self.temporary_bytes.try_update(Relaxed, Relaxed, |used| Some(used.saturating_sub(bytes)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_files_share_one_limit() {
        let budgets = Budgets::default();
        assert_eq!(Ok(()), budgets.take_temporary(70, 70, true), "there is no limit yet");
        budgets.set_temporary_bytes_max(100);
        assert_eq!([Err(100), Ok(())], [25, 24].map(|bytes| budgets.take_temporary(bytes, 1 << 20, true)));
        assert_eq!([Err(100), Ok(())], [7, 6].map(|bytes| budgets.take_temporary(bytes, bytes, true)));
        assert_eq!(Ok(()), budgets.take_temporary(1, 1, false));
        budgets.release_temporary(500);
        assert_eq!(0, budgets.temporary_bytes());
    }

    #[test]
    fn each_limit_requests_one_checkpoint() {
        let budgets = Budgets::default();
        assert!(!budgets.takes_checkpoint_request(1 << 60), "there is no budget");
        for limit in [100, 200] {
            budgets.set_wal_limits(WalLimits { checkpoint_lsn: limit, bulk_lsn: 300, full_lsn: 400 });
            let asked = [0, 1, 2].map(|more| budgets.takes_checkpoint_request(limit + more));
            assert_eq!([false, true, false], asked);
        }
    }
}
