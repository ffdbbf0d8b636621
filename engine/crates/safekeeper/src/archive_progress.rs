//! What the archive remembers about one log, in memory only, and whose turn it is to upload.
//!
//! Each log owns this state, and the task in `archive.rs` works on it. Knows nothing about the log or object storage.

use std::{cell::Cell, time::Duration};

use pgtypes::{Instant, Lsn};

use crate::pause::Pause;

/// A safekeeper leaves a missing segment to each member before it for this long.
const TURN: Duration = Duration::from_secs(5);
/// Or until this much more WAL waits for the archive: a slow uploader must not fill the disks of the others.
const TURN_BYTES: u64 = 256 << 20;
/// After so many archived segments the next look is due, whatever the pause: 256 MiB, much less than any store has.
const SEGMENTS_BETWEEN_LOOKS: usize = 16;
/// The same after this time, if the log has grown. The log of a sleeping branch has not, and so costs few requests.
const GROWING_LOOK_PAUSE: Duration = Duration::from_secs(3600);

/// When the archive next works on a log, and which of the log's WAL it skips.
#[derive(Debug, Default)]
pub struct ArchiveProgress {
    /// The pause before the next attempt to archive, after one that failed.
    pub(crate) retry: Pause,
    /// The pause before the next look for WAL that nothing needs any more.
    pub(crate) look: Pause,
    /// The pause before the next segment is read back from the disk and from the archive.
    pub(crate) scrub: Pause,
    /// Segments archived since the last look.
    pub(crate) since_look: Cell<usize>,
    /// The time of the last look, and where the log ended then.
    looked: Cell<(Instant, Lsn)>,
    /// Nothing needs archived WAL before this position.
    pub(crate) needed_from: Cell<Lsn>,
    /// When the next segment was first found missing in the archive.
    missing_since: Cell<Option<Instant>>,
    /// This safekeeper uploaded the last segment, and does not wait for the others again.
    is_uploader: Cell<bool>,
}

impl ArchiveProgress {
    /// Returns whether to look for unneeded WAL now, and takes it that the caller then does. `end`: that of the log.
    pub(crate) fn begin_look(&self, end: Lsn, now: Instant) -> bool {
        let (looked_at, looked_end) = self.looked.get();
        let has_grown = end != looked_end && now.since(looked_at) >= GROWING_LOOK_PAUSE;
        let is_due = has_grown || self.since_look.get() >= SEGMENTS_BETWEEN_LOOKS || self.look.is_over(now);
        if is_due {
            self.since_look.set(0);
            self.looked.set((now, end));
        }
        is_due
    }

    /// The archive lacks the next segment: returns whether this safekeeper is to upload it now.
    ///
    /// `rank`: the number of members before this one. `waiting_bytes`: the committed WAL from that segment on.
    pub(crate) fn handle_missing(&self, rank: u32, waiting_bytes: u64, now: Instant) -> bool {
        let since = self.missing_since.get().unwrap_or(now);
        self.missing_since.set(Some(since));
        self.is_uploader.get() || now.since(since) >= TURN * rank || waiting_bytes >= TURN_BYTES * u64::from(rank)
    }

    /// The next segment needs no more work.
    pub(crate) fn handle_done(&self, was_uploaded_here: bool) {
        self.missing_since.set(None);
        self.is_uploader.set(was_uploaded_here);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_take_over_in_their_order() {
        let start = Instant(7);
        let uploads = |rank, waiting_bytes, waited| {
            let progress = ArchiveProgress::default();
            progress.handle_missing(rank, 0, start);
            progress.handle_missing(rank, waiting_bytes, start.after(waited))
        };

        assert_eq!([true, false, false], [0, 1, 2].map(|rank| uploads(rank, 0, Duration::ZERO)));
        assert_eq!([true, true, false], [0, 1, 2].map(|rank| uploads(rank, 0, TURN)));
        assert_eq!([true, true, false], [0, 1, 2].map(|rank| uploads(rank, TURN_BYTES, Duration::ZERO)));
    }

    #[test]
    fn only_a_growing_log_is_looked_at_every_hour() {
        let (progress, start, day) = (ArchiveProgress::default(), Instant(7), GROWING_LOOK_PAUSE * 24);
        assert!(progress.begin_look(Lsn(8), start));
        progress.look.lengthen(start, day, day);

        assert!(!progress.begin_look(Lsn(16), start.after(GROWING_LOOK_PAUSE / 2)));
        assert!(!progress.begin_look(Lsn(8), start.after(day / 2)));
        assert!(progress.begin_look(Lsn(16), start.after(day / 2)));
        assert!(progress.begin_look(Lsn(16), start.after(day)));
    }

    /// Otherwise a dead first member would limit the archive to one segment in each turn.
    #[test]
    fn stand_in_uploads_at_once_until_another_member_is_faster() {
        let (progress, now) = (ArchiveProgress::default(), Instant(7));

        progress.handle_done(true);
        assert!(progress.handle_missing(1, 0, now));

        progress.handle_done(false);
        assert!(!progress.handle_missing(1, 0, now.after(TURN)));
    }
}
