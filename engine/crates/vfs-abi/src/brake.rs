//! Backpressure by the page of WAL: one allowance, which grows at the rate that the agent sets, and two ways to wait for it.
//!
//! A process that inserts much WAL waits until the allowance has reached the insert position ([`Area::pause_us`]). It does so
//! outside PostgreSQL's WAL locks, so no commit waits with it. Not every such process can be made to wait, so the writes of WAL
//! may be at most [`SLACK_BYTES`] ahead of the allowance ([`Area::take_turn`]). A wait there delays every commit.
//!
//! Without any rate, a bulk writer still inserts faster than the safekeepers store, and each commit waits for all WAL before its
//! own. So beside small commits it gives way to the flush that is under way ([`Area::flush_to_wait_for`]).

use core::sync::atomic::Ordering::Relaxed;

use crate::{Area, FLUSH_DELAY_US_MAX, WAL_PAGE_BYTES};

/// How far written WAL may be ahead of the allowance. Bulk writers insert 64 to 512 KiB between two pauses, and commits pass as
/// long as these steps fit in here together.
pub const SLACK_BYTES: u64 = 4 << 20;
/// Most unused allowance that is saved up, so that a writer below the rate does not wait at each of its steps.
const SAVED_BYTES_MAX: u64 = 1 << 20;
/// Most WAL that a bulk writer inserts ahead of the quorum while there are small commits: 8 ms of a volume of 125 MiB/s.
const QUEUED_BYTES_MAX: u64 = 1 << 20;
/// Bulk writers give way for this much WAL after a small commit.
const GIVE_WAY_BYTES: u64 = 64 << 20;
const WAIT_NS_MAX: u64 = FLUSH_DELAY_US_MAX as u64 * 1000;

/// When a WAL write may begin, and how much it may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Turn {
    /// Microseconds to wait before the write, at most [`FLUSH_DELAY_US_MAX`].
    pub wait_us: u32,
    /// Bytes to write then; at least one page of new WAL, if there is any.
    pub bytes: u64,
}

/// The library's half. `now_ns` is of `CLOCK_BOOTTIME`.
impl Area {
    /// Microseconds that a process which has inserted WAL up to `end_lsn` should sleep before it asks again, at most
    /// [`FLUSH_DELAY_US_MAX`]; 0 if it may go on.
    pub fn pause_us(&self, end_lsn: u64, now_ns: u64) -> u32 {
        let Some(page_time_ns) = self.page_time_ns() else { return 0 };
        wait_us(end_lsn.saturating_sub(self.allowance(end_lsn, page_time_ns, now_ns)), page_time_ns)
    }

    /// Schedules a write of `bytes` of WAL from `begin_lsn` on. Pages that are written again never wait. Callers hold
    /// `WALWriteLock`, so they come one by one.
    pub fn take_turn(&self, begin_lsn: u64, bytes: u64, now_ns: impl FnOnce() -> u64) -> Turn {
        let end_lsn = begin_lsn + bytes;
        let Some(page_time_ns) = self.page_time_ns() else {
            // The next brake begins without a debt.
            self.allowed_lsn.fetch_max(end_lsn, Relaxed);
            return Turn { wait_us: 0, bytes };
        };
        let new_lsn = self.written_lsn.load(Relaxed).clamp(begin_lsn, end_lsn);
        // Written WAL is beyond the slack if a signal has cut a wait short, or if this is the server's first write.
        let limit_lsn = (self.allowance(end_lsn, page_time_ns, now_ns()) + SLACK_BYTES).max(new_lsn);
        self.allowed_lsn.fetch_max(limit_lsn - SLACK_BYTES, Relaxed);
        let waited_for = (WAIT_NS_MAX / page_time_ns * WAL_PAGE_BYTES).min(end_lsn.saturating_sub(limit_lsn));
        let reached_lsn = (limit_lsn + waited_for) / WAL_PAGE_BYTES * WAL_PAGE_BYTES;
        let turn_end_lsn = if limit_lsn + waited_for >= end_lsn { end_lsn } else { reached_lsn };
        Turn { wait_us: wait_us(turn_end_lsn.saturating_sub(limit_lsn), page_time_ns), bytes: turn_end_lsn - begin_lsn }
    }

    /// Notes that a small transaction has committed at `lsn`.
    pub fn note_small_commit(&self, lsn: u64) {
        // Most commits only read the word, so its cache line does not travel between cores.
        if lsn > self.small_commit_lsn.load(Relaxed) + GIVE_WAY_BYTES / 64 {
            self.small_commit_lsn.store(lsn, Relaxed);
        }
    }

    /// The number of writes that must be settled before a bulk writer inserts more behind `end_lsn`; `None` if it may go on.
    pub fn flush_to_wait_for(&self, end_lsn: u64) -> Option<u64> {
        let small_commit_lsn = self.small_commit_lsn.load(Relaxed);
        let has_small_commits = small_commit_lsn != 0 && end_lsn < small_commit_lsn + GIVE_WAY_BYTES;
        let is_queue_full = end_lsn > self.commit_lsn.load(Relaxed) + QUEUED_BYTES_MAX;
        let target = self.flush_target();
        (has_small_commits && is_queue_full && !self.is_settled(target)).then_some(target)
    }

    fn page_time_ns(&self) -> Option<u64> {
        let page_time_ns = u64::from(self.wal_page_time_ns.load(Relaxed)).min(WAIT_NS_MAX);
        (page_time_ns != 0).then_some(page_time_ns)
    }

    /// Adds the time since the last call to the allowance, and returns it. Each span of time is taken by one caller only.
    fn allowance(&self, wanted_lsn: u64, page_time_ns: u64, now_ns: u64) -> u64 {
        let elapsed_ns = now_ns.saturating_sub(self.allowed_at_ns.fetch_max(now_ns, Relaxed));
        let gained = elapsed_ns.saturating_mul(WAL_PAGE_BYTES) / page_time_ns;
        let wanted_before = self.wanted_lsn.fetch_max(wanted_lsn, Relaxed).max(self.written_lsn.load(Relaxed));
        let grown = |allowed: u64| allowed.saturating_add(gained).min(wanted_before + SAVED_BYTES_MAX).max(allowed);
        let (Ok(before) | Err(before)) = self.allowed_lsn.try_update(Relaxed, Relaxed, |old| Some(grown(old)));
        grown(before)
    }
}

/// The time in which the allowance grows by `bytes`, at most [`FLUSH_DELAY_US_MAX`].
fn wait_us(bytes: u64, page_time_ns: u64) -> u32 {
    (bytes.saturating_mul(page_time_ns) / WAL_PAGE_BYTES).min(WAIT_NS_MAX).div_ceil(1000) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_NS: u64 = 1_000_000_000_000;
    const START_LSN: u64 = 1 << 40;
    const MIB: u64 = 1 << 20;

    /// An area whose brake begins at [`START_LSN`].
    fn braked(page_time_ns: u32) -> Area {
        let area = crate::tests::area();
        write(&area, START_LSN - WAL_PAGE_BYTES, START_LSN, START_NS);
        area.wal_page_time_ns.store(page_time_ns, Relaxed);
        area
    }

    /// Writes WAL up to `end_lsn` as PostgreSQL does, which continues after a short write. Returns the time when all is written.
    fn write(area: &Area, mut at: u64, end_lsn: u64, mut now_ns: u64) -> u64 {
        while at < end_lsn {
            let turn = area.take_turn(at, end_lsn - at, || now_ns);
            assert!(turn.wait_us <= FLUSH_DELAY_US_MAX && turn.bytes > 0, "{turn:?}");
            now_ns += u64::from(turn.wait_us) * 1000;
            at += turn.bytes;
            area.publish_write(1, at);
        }
        now_ns
    }

    /// 2,048 pages at a millisecond each, less the slack and the saved allowance.
    #[test]
    fn writes_keep_the_rate_without_any_pause() {
        for bytes in [16 * MIB, 65_536, 8192] {
            let area = braked(1_000_000);
            let mut now_ns = START_NS;
            for at in (START_LSN..START_LSN + 16 * MIB).step_by(bytes as usize) {
                now_ns = write(&area, at, at + bytes, now_ns);
            }
            let elapsed_ms = (now_ns - START_NS) / 1_000_000;
            assert!((1400..=1416).contains(&elapsed_ms), "{elapsed_ms} ms in writes of {bytes} bytes");
        }
    }

    /// Each writer inserts 64 KiB whenever its pause is over, and a commit writes all WAL every millisecond, for ten seconds.
    #[test]
    fn writers_that_pause_share_the_rate_and_no_write_waits() {
        fn inserted<const WRITERS: usize>() -> [u64; WRITERS] {
            let area = braked(976_562);
            let (mut lsn, mut waits_for, mut steps) = (START_LSN, [0; WRITERS], [0; WRITERS]);
            for now_ns in (START_NS..).step_by(1_000_000).take(10_000) {
                let written = lsn;
                for (end_lsn, steps) in waits_for.iter_mut().zip(&mut steps) {
                    if *end_lsn == 0 || area.pause_us(*end_lsn, now_ns) == 0 {
                        lsn += 65_536;
                        (*end_lsn, *steps) = (lsn, *steps + 1);
                    }
                }
                assert_eq!(now_ns, write(&area, written - WAL_PAGE_BYTES, lsn, now_ns));
            }
            assert!((80 * MIB..=85 * MIB).contains(&(lsn - START_LSN)), "{}", lsn - START_LSN);
            steps
        }
        inserted::<1>();
        assert!(inserted::<60>().iter().all(|steps| (21..=24).contains(steps)));
    }

    /// 10,000 commits of 200 bytes per second write the same page again and again, and need a new page only every 4.1 ms.
    #[test]
    fn small_commits_are_not_slowed() {
        let area = braked(3_906_250);
        for commit in 1..100_000u64 {
            let (begin, end) = ((commit - 1) * 200 / 8192 * 8192, (commit * 200).next_multiple_of(8192));
            let now_ns = START_NS + commit * 100_000;
            assert_eq!(now_ns, write(&area, START_LSN + begin, START_LSN + end, now_ns), "{commit}");
        }
    }

    #[test]
    fn bulk_writer_gives_way_only_beside_small_commits_and_during_a_flush() {
        let area = braked(0);
        area.commit_lsn.store(START_LSN, Relaxed);
        assert_eq!(None, area.flush_to_wait_for(START_LSN + 8 * MIB), "alone, it keeps the safekeepers busy");

        area.note_small_commit(START_LSN);
        assert_eq!(None, area.flush_to_wait_for(START_LSN + QUEUED_BYTES_MAX));
        assert_eq!(Some(1), area.flush_to_wait_for(START_LSN + QUEUED_BYTES_MAX + 1));
        assert_eq!(None, area.flush_to_wait_for(START_LSN + GIVE_WAY_BYTES), "the small commits have ended");

        let _has_waiters = area.settle(1);
        assert_eq!(None, area.flush_to_wait_for(START_LSN + 8 * MIB), "no flush would end the wait");
    }

    /// An hour without WAL must not let the next load through at full speed.
    #[test]
    fn idle_time_is_not_saved_up() {
        let area = braked(1_000_000);
        let later_ns = write(&area, START_LSN, START_LSN + MIB, START_NS) + 3_600_000_000_000;
        let elapsed_ns = write(&area, START_LSN + MIB, START_LSN + 17 * MIB, later_ns) - later_ns;
        assert!(elapsed_ns > 1_400_000_000, "{elapsed_ns}");
    }

    /// Whatever the agent asks for, a page is written after at most 10 ms; without a request of the agent nothing waits.
    #[test]
    fn delay_of_a_wal_page_is_bounded() {
        let area = crate::tests::area();
        assert_eq!(Turn { wait_us: 0, bytes: 16 * MIB }, area.take_turn(0, 16 * MIB, || START_NS));
        assert_eq!(0, area.pause_us(START_LSN, START_NS));
        area.wal_page_time_ns.store(u32::MAX, Relaxed);
        assert_eq!(Turn { wait_us: 10_000, bytes: 8192 }, area.take_turn(START_LSN, 16 * MIB, || START_NS));
        assert_eq!(10_000, area.pause_us(2 * START_LSN, START_NS));
    }
}
