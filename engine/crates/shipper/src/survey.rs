//! What the safekeepers' statuses say: which WAL can be had where, and up to which position the log had commits at which time.
//!
//! A safekeeper learns of a commit after the client does, so its commit position proves nothing about a time. But an acknowledged
//! commit is on the disks of a majority, and any other majority has one of these. Does no I/O and reads no clock.

use std::{cmp::Reverse, collections::VecDeque, time::Duration};

use consensus::{Member, message::AcceptorStatus};
use pgtypes::{Instant, Lsn};

/// An older status is not used for decisions.
const FRESH: Duration = Duration::from_secs(3);
/// At this number every second mark is dropped, which only makes the times of a lagging stream less exact.
const MARKS_MAX: usize = 1024;

/// A safekeeper's status, and when it was asked for.
#[derive(Clone, Debug)]
pub struct Report {
    pub status: AcceptorStatus,
    pub asked: Instant,
    /// The same time since 1970.
    pub asked_ms: u64,
}

/// Every commit that was acknowledged before `unix_ms` ends at or before `lsn`.
#[derive(Clone, Copy, Debug)]
struct Mark {
    lsn: Lsn,
    unix_ms: u64,
    /// The same moment by the clock that never goes back.
    moment: Instant,
}

#[derive(Debug)]
pub struct Survey {
    /// The last report of each configured safekeeper.
    reports: Vec<Option<Report>>,
    /// Rising.
    marks: VecDeque<Mark>,
}

impl Survey {
    pub fn new(safekeepers: usize) -> Survey {
        Survey { reports: vec![None; safekeepers], marks: VecDeque::new() }
    }

    pub fn handle_report(&mut self, safekeeper: usize, report: Report) {
        self.reports[safekeeper] = Some(report);
        let majority = self.latest_majority().unwrap_or_default();
        let lsn = majority.iter().map(|report| report.status.flush.record_end).max();
        let first = majority.iter().min_by_key(|report| report.asked).map(|report| (report.asked, report.asked_ms));
        let Some((lsn, (moment, unix_ms))) = lsn.zip(first) else { return };
        while self.marks.pop_back_if(|last| last.lsn >= lsn).is_some() {}
        if self.marks.len() == MARKS_MAX {
            self.marks = self.marks.iter().step_by(2).copied().collect();
        }
        self.marks.push_back(Mark { lsn, unix_ms, moment });
    }

    /// The latest Unix time before which no commit behind `lsn` was acknowledged; 0 if none is known.
    pub fn complete_ms(&self, lsn: Lsn) -> u64 {
        self.marks.iter().rfind(|mark| mark.lsn <= lsn).map_or(0, |mark| mark.unix_ms)
    }

    /// Like [`Survey::complete_ms`], by the clock that never goes back.
    pub fn complete(&self, lsn: Lsn) -> Option<Instant> {
        self.marks.iter().rfind(|mark| mark.lsn <= lsn).map(|mark| mark.moment)
    }

    /// The highest position that is known to be committed; `None` unless a majority has answered lately.
    pub fn committed(&self, now: Instant) -> Option<Lsn> {
        self.latest_majority().filter(|majority| majority.iter().all(|report| now.since(report.asked) < FRESH))?;
        self.fresh(now).map(|(_, status)| status.commit_lsn.max(status.oldest_lsn)).max()
    }

    /// The safekeepers that have the committed byte at `lsn`, each with its commit position.
    pub fn sources(&self, lsn: Lsn, now: Instant) -> impl Iterator<Item = (usize, Lsn)> {
        let having = self.fresh(now).filter(move |(_, status)| (status.oldest_lsn..status.commit_lsn).contains(&lsn));
        having.map(|(safekeeper, status)| (safekeeper, status.commit_lsn))
    }

    /// Whether a majority answers, and the log has gone on behind `lsn`, but no safekeeper that answers has the WAL there.
    pub fn is_gone(&self, lsn: Lsn, now: Instant) -> bool {
        self.committed(now).is_some_and(|committed| lsn < committed) && self.sources(lsn, now).next().is_none()
    }

    /// Like [`Survey::is_gone`] for any WAL from `lsn` on. A safekeeper that is stuck has old WAL, but not what follows.
    pub fn has_gap_behind(&self, lsn: Lsn, now: Instant) -> bool {
        let further = |lsn: &Lsn| self.sources(*lsn, now).map(|(_, commit_lsn)| commit_lsn).max();
        std::iter::successors(Some(lsn), further).any(|lsn| self.is_gone(lsn, now))
    }

    fn fresh(&self, now: Instant) -> impl Iterator<Item = (usize, &AcceptorStatus)> {
        self.reports.iter().enumerate().filter_map(move |(safekeeper, report)| {
            report.as_ref().filter(|report| now.since(report.asked) < FRESH).map(|report| (safekeeper, &report.status))
        })
    }

    /// The fewest of the latest reports that come from a majority of the newest membership.
    fn latest_majority(&self) -> Option<Vec<&Report>> {
        let mut reports: Vec<&Report> = self.reports.iter().flatten().collect();
        let membership = reports.iter().map(|report| &report.status.configuration).max_by_key(|it| it.generation)?;
        reports.retain(|report| membership.contains(report.status.member, report.status.disk));
        reports.sort_unstable_by_key(|report| Reverse(report.asked));
        let has = |count: usize, member: &Member| reports[..count].iter().any(|it| it.status.member == member.member);
        let count = (1..=reports.len()).find(|count| membership.is_quorum(|member| has(*count, member)))?;
        reports.truncate(count);
        Some(reports)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use consensus::Configuration;
    use pgtypes::{DiskId, FrameSummary, MemberId};

    use super::*;

    pub(crate) fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    /// The report of one of three members.
    pub(crate) fn report(safekeeper: usize, ms: u64, [oldest, commit, flush]: [u64; 3]) -> Report {
        let member = |index: usize| Member {
            member: MemberId(index as u32 + 1),
            disk: DiskId([index as u8; 16]),
            address: String::new(),
        };
        let status = AcceptorStatus {
            member: member(safekeeper).member,
            disk: member(safekeeper).disk,
            ballot: Default::default(),
            writer: Default::default(),
            configuration: Configuration { members: (0..3).map(member).collect(), ..Default::default() },
            flush: FrameSummary { record_end: Lsn(flush), ..Default::default() },
            commit_lsn: Lsn(commit),
            oldest_lsn: Lsn(oldest),
        };
        Report { status, asked: at(ms), asked_ms: ms }
    }

    #[test]
    fn time_needs_the_disks_of_a_majority() {
        let mut survey = Survey::new(3);
        // The primary has acknowledged 200 with safekeepers 1 and 2, and told none of them.
        survey.handle_report(0, report(0, 10, [8, 100, 100]));
        assert_eq!((0, None), (survey.complete_ms(Lsn(100)), survey.committed(at(10))));
        survey.handle_report(1, report(1, 20, [8, 100, 200]));
        assert_eq!([0, 10], [100, 200].map(|lsn| survey.complete_ms(Lsn(lsn))));
        // A safekeeper that alone goes on answering moves no time.
        survey.handle_report(0, report(0, 5000, [8, 100, 100]));
        assert_eq!((20, None), (survey.complete_ms(Lsn(200)), survey.committed(at(5000))));
    }

    #[test]
    fn replaced_disk_is_no_part_of_a_majority() {
        let mut survey = Survey::new(3);
        let mut replaced = report(1, 20, [8, 8, 8]);
        replaced.status.disk = DiskId([9; 16]);
        survey.handle_report(0, report(0, 10, [8, 100, 100]));
        survey.handle_report(1, replaced);
        assert_eq!(0, survey.complete_ms(Lsn::MAX));
    }

    #[test]
    fn marks_are_bounded_and_never_too_late() {
        let mut survey = Survey::new(3);
        for ms in 1..5000 {
            survey.handle_report(ms as usize % 3, report(ms as usize % 3, ms, [8, ms, ms]));
        }
        assert!(survey.marks.len() <= MARKS_MAX);
        assert!((2..5000).all(|lsn| (1..lsn).contains(&survey.complete_ms(Lsn(lsn)))));
    }

    #[test]
    fn lagging_safekeeper_does_not_hide_removed_wal() {
        let mut survey = Survey::new(3);
        survey.handle_report(0, report(0, 10, [8, 100, 100]));
        survey.handle_report(1, report(1, 10, [300, 400, 400]));
        assert_eq!([false, true, false, false], [50, 100, 300, 400].map(|lsn| survey.is_gone(Lsn(lsn), at(10))));
    }
}
