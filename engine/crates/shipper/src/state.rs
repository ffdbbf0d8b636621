//! All that the shipper knows, and its decisions: which WAL to fetch, what to ship, and when a backup is due.
//!
//! Does no I/O and reads no clock.

use std::time::Duration;

use backup_stream::{Header, Kind, Lender, Shipment, WAL_BYTES_MAX};
use pgtypes::{Instant, LogId, Lsn};

use crate::{
    status::{BackupDue, Phase},
    survey::Survey,
};

/// Fetched WAL that waits for the store. At this length fetching stops, and safekeepers may remove what follows.
const WAITING_BYTES_MAX: usize = 2 * WAL_BYTES_MAX;
/// Without new WAL, an empty object after this time shows that the stream is still complete.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A shipper that another log's shipper has displaced goes on when that one has been silent for this long.
const DISPLACED_FOR: Duration = Duration::from_secs(30);
/// A backup is due when a restore would read more objects than this, which takes about 5 s from another region.
pub const OBJECTS_MAX: u64 = 4096;

/// The end of the newest backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupEnd {
    pub number: u64,
    pub log: LogId,
    pub lsn: Lsn,
}

#[derive(Debug)]
pub struct State {
    log: LogId,
    pub survey: Survey,
    pub lender: Lender,
    /// The limit that all computes obey, which objects may promise; 0 if there is none.
    pub promise_ms: u32,
    pub backup: Option<BackupEnd>,
    /// An object that is at least [`OBJECTS_MAX`] before the newest.
    pub distant: Option<Header>,
    /// When the look for the newest object began that is under way.
    pub looking_since: Option<Instant>,
    /// The newest object of the stream, and since when it is known.
    newest: Option<(Header, Instant)>,
    /// Whether the stream had this log since the start.
    has_had_log: bool,
    /// Where `waiting` begins; `None` until it is known which WAL is wanted.
    begin: Option<Lsn>,
    waiting: Vec<u8>,
}

impl State {
    pub fn new(log: LogId, safekeepers: usize) -> State {
        let survey = Survey::new(safekeepers);
        State {
            log,
            survey,
            lender: Lender::default(),
            promise_ms: 0,
            backup: None,
            distant: None,
            looking_since: None,
            newest: None,
            has_had_log: false,
            begin: None,
            waiting: Vec::new(),
        }
    }

    pub fn newest(&self) -> Option<Header> {
        self.newest.map(|(header, _)| header)
    }

    /// The newest object, if it has this log.
    pub fn shipped(&self) -> Option<Header> {
        self.newest().filter(|newest| newest.log == self.log)
    }

    pub fn handle_newest(&mut self, newest: Header, now: Instant) {
        self.lender.handle_newest(&newest, now);
        self.go_on_behind(newest, now);
    }

    /// Takes the object that was just created as the newest and returns `true`, unless a list has to confirm it first. A list costs
    /// as much as an object. The lender does not learn of this object, so its lease stays that of the last list.
    pub fn skips_list(&mut self, created: Header, now: Instant, now_ms: u64) -> bool {
        let is_lease_due = self.lender.is_due(self.promise_ms, self.survey.complete(created.end), now);
        let skips = !is_lease_due && self.newest().is_some_and(|previous| !created.needs_list(&previous, now_ms));
        if skips {
            self.go_on_behind(created, now);
        }
        skips
    }

    fn go_on_behind(&mut self, newest: Header, now: Instant) {
        if self.newest() != Some(newest) {
            self.newest = Some((newest, now));
        }
        if newest.log == self.log {
            self.has_had_log = true;
            self.seek(newest.end);
        }
    }

    /// The position of the next byte to fetch; `None` if no WAL is wanted now.
    pub fn wanted(&self) -> Option<Lsn> {
        self.fetched().filter(|_| self.waiting.len() < WAITING_BYTES_MAX)
    }

    /// Takes fetched WAL, unless other WAL is wanted by now.
    pub fn handle_wal(&mut self, begin: Lsn, wal: &[u8]) {
        if self.wanted() == Some(begin) {
            self.waiting.extend_from_slice(wal);
        }
    }

    /// The next object and its WAL, if one is due.
    pub fn next_object(&mut self, now: Instant, now_ms: u64) -> Option<(Header, Vec<u8>)> {
        let (newest, since) = self.newest.filter(|_| self.phase(now) == Phase::Shipping)?;
        let begin = self.choose_begin(now)?;
        self.seek(begin);
        let wal = &self.waiting[..self.waiting.len().min(WAL_BYTES_MAX)];
        let end = begin.advance(wal.len() as u64);
        let shipment = Shipment { branch: self.log.branch, begin, end, complete_ms: self.survey.complete_ms(end) };
        let next = newest.with_wal(shipment, now_ms)?;
        let is_due = begin < end || next.run_first == next.number || now.since(since) >= IDLE_INTERVAL;
        let complete = self.survey.complete(end);
        // A standby must soon learn that a limit no longer holds.
        let is_withdrawn = self.promise_ms == 0 && newest.max_loss_ms != 0;
        let is_due = is_due || is_withdrawn || self.lender.is_due(self.promise_ms, complete, now);
        is_due.then(|| (self.lender.prepare(next, self.promise_ms, complete, now), wal.to_vec()))
    }

    /// Whether a full object waits, which need not wait for its second.
    pub fn is_behind(&self) -> bool {
        self.waiting.len() >= WAL_BYTES_MAX
    }

    pub fn phase(&self, now: Instant) -> Phase {
        let Some((newest, since)) = self.newest else { return Phase::Starting };
        match newest.kind {
            Kind::Seal { .. } => Phase::Sealed,
            Kind::End => Phase::Ended,
            // Otherwise the shippers from before and after a restore in place would take turns, each with a gap.
            _ if newest.log != self.log && self.has_had_log && now.since(since) < DISPLACED_FOR => Phase::Displaced,
            _ => Phase::Shipping,
        }
    }

    pub fn backup_due(&self, after_bytes: u64) -> Option<BackupDue> {
        let shipped = self.shipped().filter(|shipped| !matches!(shipped.kind, Kind::Seal { .. }))?;
        match self.backup {
            None => Some(BackupDue::First),
            Some(backup) if !shipped.continues(backup.log, backup.lsn) => Some(BackupDue::Gap),
            Some(backup) => {
                let is_replayed = |object: Header| object.run_first == shipped.run_first && object.end > backup.lsn;
                let is_large = shipped.end.0.saturating_sub(backup.lsn.0) >= after_bytes;
                (is_large || self.distant.is_some_and(is_replayed)).then_some(BackupDue::Size)
            }
        }
    }

    /// Where the next object begins: behind the newest one, at the newest backup, or at the present end of the log.
    fn choose_begin(&self, now: Instant) -> Option<Lsn> {
        let is_waiting = |lsn| self.begin == Some(lsn) && !self.waiting.is_empty();
        let can_have = |lsn: &Lsn| is_waiting(*lsn) || !self.survey.is_gone(*lsn, now);
        let committed = self.survey.committed(now);
        let backup = self.backup.filter(|backup| backup.log == self.log && committed.is_some());
        // A run from the backup that ends in a gap would hide an earlier run that got further, and begin again without end.
        let backup =
            backup.map(|backup| backup.lsn).filter(|lsn| is_waiting(*lsn) || !self.survey.has_gap_behind(*lsn, now));
        // A run that begins behind the backup is of no use until the next one, so it is given up for a run that continues it.
        let shipped = self.shipped().filter(|shipped| backup.is_none_or(|backup| shipped.run_begin <= backup));
        shipped.map(|shipped| shipped.end).filter(can_have).or(backup).or(committed)
    }

    /// Lets the waiting WAL begin at `lsn`.
    fn seek(&mut self, lsn: Lsn) {
        let before = self.begin.and_then(|begin| lsn.0.checked_sub(begin.0)).unwrap_or(u64::MAX);
        self.waiting.drain(..before.min(self.waiting.len() as u64) as usize);
        self.begin = Some(lsn);
    }

    fn fetched(&self) -> Option<Lsn> {
        self.begin.map(|begin| begin.advance(self.waiting.len() as u64))
    }
}

#[cfg(test)]
mod tests {
    use pgtypes::{BranchId, ClusterId};

    use super::*;
    use crate::survey::tests::{at, report};

    const LOG: LogId = LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) };
    const OTHER: LogId = LogId { branch: BranchId([3; 16]), ..LOG };

    /// Lets a majority have the WAL from `oldest` to `commit`.
    fn survey(state: &mut State, ms: u64, oldest: u64, commit: u64) {
        (0..2).for_each(|index| state.survey.handle_report(index, report(index, ms, [oldest, commit, commit])));
    }

    /// Ships what is due; returns its first object of the run, its begin and its end.
    fn ship(state: &mut State, ms: u64) -> Option<[u64; 3]> {
        let (next, _) = state.next_object(at(ms), ms)?;
        state.handle_newest(next, at(ms));
        Some([next.run_first, next.begin.0, next.end.0])
    }

    fn started(backup: Option<(LogId, u64)>) -> State {
        let mut state = State::new(LOG, 3);
        state.backup = backup.map(|(log, lsn)| BackupEnd { number: 1, log, lsn: Lsn(lsn) });
        state.handle_newest(Header::before_first(LOG.cluster), at(0));
        state
    }

    #[test]
    fn stream_begins_at_the_backup_if_the_safekeepers_have_its_end() {
        for (backup, begin, due) in [
            (None, 400, Some(BackupDue::First)),
            (Some((LOG, 200)), 200, None),
            (Some((LOG, 50)), 400, Some(BackupDue::Gap)),
            (Some((OTHER, 200)), 400, Some(BackupDue::Gap)),
        ] {
            let mut state = started(backup);
            assert_eq!(None, ship(&mut state, 0));
            survey(&mut state, 0, 100, 400);
            assert_eq!((Some([1, begin, begin]), due), (ship(&mut state, 0), state.backup_due(1000)), "{backup:?}");
        }
    }

    #[test]
    fn fetched_wal_is_shipped_before_a_gap_and_a_backup_closes_the_gap() {
        let mut state = started(Some((LOG, 200)));
        survey(&mut state, 0, 100, 400);
        ship(&mut state, 0);
        state.handle_wal(Lsn(200), &[0; 100]);
        survey(&mut state, 1000, 500, 900);
        assert_eq!((Some([1, 200, 300]), Some(BackupDue::Size)), (ship(&mut state, 1000), state.backup_due(100)));
        assert_eq!((Some([3, 900, 900]), Some(BackupDue::Gap)), (ship(&mut state, 2000), state.backup_due(100)));
        // The page servers' layers end before the run begins.
        state.backup = Some(BackupEnd { number: 2, log: LOG, lsn: Lsn(600) });
        assert_eq!((Some([4, 600, 600]), None), (ship(&mut state, 3000), state.backup_due(100)));
    }

    #[test]
    fn safekeeper_that_is_stuck_behind_the_backup_hides_no_gap() {
        let mut state = started(Some((LOG, 200)));
        survey(&mut state, 0, 100, 400);
        ship(&mut state, 0);
        state.handle_wal(Lsn(200), &[0; 200]);
        assert_eq!(Some([1, 200, 400]), ship(&mut state, 0));
        survey(&mut state, 1000, 500, 900);
        state.survey.handle_report(2, report(2, 1000, [100, 300, 300]));
        assert_eq!([Some([3, 900, 900]), None], [1000, 2000].map(|ms| ship(&mut state, ms)));
        assert_eq!(Some(BackupDue::Gap), state.backup_due(1000));
    }

    #[test]
    fn backup_is_due_while_a_restore_needs_a_distant_object() {
        let mut state = started(Some((LOG, 200)));
        survey(&mut state, 0, 100, 400);
        ship(&mut state, 0);
        // An idle log needs none of its empty objects.
        state.distant = state.newest();
        assert_eq!(None, state.backup_due(1000));
        state.handle_wal(Lsn(200), &[0; 8]);
        ship(&mut state, 0);
        state.distant = state.newest();
        assert_eq!(Some(BackupDue::Size), state.backup_due(1000));
        state.backup = Some(BackupEnd { number: 2, log: LOG, lsn: Lsn(208) });
        assert_eq!(None, state.backup_due(1000));
    }

    #[test]
    fn idle_log_gets_an_empty_object_every_ten_seconds() {
        let mut state = started(Some((LOG, 400)));
        survey(&mut state, 0, 100, 400);
        ship(&mut state, 0);
        survey(&mut state, 9000, 100, 400);
        assert_eq!([None, Some([1, 400, 400])], [9999, 10_000].map(|ms| ship(&mut state, ms)));
        assert_eq!(Some(9000), state.shipped().map(|shipped| shipped.complete_ms));
    }

    /// Ships 8 bytes at the time `ms`, whose answer comes at `answered_ms`; returns whether a list follows.
    fn is_listed(state: &mut State, ms: u64, answered_ms: u64) -> bool {
        let begin = state.wanted().unwrap();
        survey(state, ms, 100, begin.0 + 8);
        state.handle_wal(begin, &[0; 8]);
        let (next, _) = state.next_object(at(ms), ms).unwrap();
        let is_listed = !state.skips_list(next, at(answered_ms), answered_ms);
        if is_listed {
            state.handle_newest(next, at(answered_ms));
        }
        is_listed
    }

    #[test]
    fn busy_stream_lists_after_each_twentieth_object_after_a_pause_and_for_the_lease() {
        for (promise_ms, lists_in_a_minute) in [(0, 3), (10_000, 21), (5000, 30)] {
            let mut state = started(Some((LOG, 200)));
            state.promise_ms = promise_ms;
            survey(&mut state, 0, 100, 200);
            ship(&mut state, 0);
            let (mut lists, mut listed_ms) = (0, 0);
            for ms in (1000..=60_000).step_by(1000) {
                if is_listed(&mut state, ms, ms) {
                    (lists, listed_ms) = (lists + 1, ms);
                }
                if promise_ms != 0 {
                    let left_ms = state.lender.lend(promise_ms, at(ms)).as_millis() as u64;
                    assert_eq!(listed_ms + u64::from(promise_ms), ms + left_ms, "a lease rests on a list");
                    assert!(left_ms > u64::from(promise_ms) * 3 / 4);
                }
            }
            assert_eq!(lists_in_a_minute, lists, "{promise_ms}");
            assert!(is_listed(&mut state, 63_000, 63_000), "a pause before the request");
            assert!(is_listed(&mut state, 64_000, 66_000), "a pause within the request");
        }
    }

    #[test]
    fn fetching_stops_while_the_store_takes_nothing() {
        let mut state = started(Some((LOG, 200)));
        survey(&mut state, 0, 100, 400);
        ship(&mut state, 0);
        let fetches = std::iter::from_fn(|| state.wanted().map(|lsn| state.handle_wal(lsn, &vec![0; 1 << 20])));
        assert_eq!(64, fetches.take(100).count());
        assert_eq!(Some([1, 200, 200 + (32 << 20)]), ship(&mut state, 0));
        assert!(state.is_behind() && state.wanted().is_some());
    }

    #[test]
    fn shipper_gives_way_to_that_of_another_log_until_that_is_silent() {
        let mut state = started(None);
        survey(&mut state, 0, 100, 400);
        ship(&mut state, 0);
        let shipment = Shipment { branch: OTHER.branch, begin: Lsn(8), end: Lsn(8), complete_ms: 0 };
        state.handle_newest(state.newest().unwrap().with_wal(shipment, 0).unwrap(), at(1000));
        survey(&mut state, 30_000, 100, 400);
        assert_eq!([None, Some([3, 400, 400])], [30_999, 31_000].map(|ms| ship(&mut state, ms)));
    }
}
