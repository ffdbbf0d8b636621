//! Histories of a log: which ballot wrote, and which PostgreSQL timeline covers, which part.
//!
//! Knows nothing about the WAL itself.

use alloc::vec::Vec;
use core::num::NonZeroUsize;

use pgtypes::{Ballot, Lsn};

use crate::message::TimelineEntry;

/// The history files of this many timelines are kept. A PostgreSQL that recovers starts at a checkpoint, and each promotion makes
/// one, so it does not need older files.
const HISTORY_FILES_MAX: usize = 100;

/// An election keeps at least this many entries of each history. An acceptor that has missed more elections fetches its WAL
/// again from its commit position on.
pub(crate) const ENTRIES_KEPT: NonZeroUsize = NonZeroUsize::new(HISTORY_FILES_MAX).expect("not zero");

/// `ballot` wrote the log from `start_lsn` to the start of the next entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct TermEntry {
    pub ballot: Ballot,
    /// End of the log when `ballot` was elected.
    pub start_lsn: Lsn,
}

/// Which ballot wrote which part of the log. Ballots rise strictly, starts never fall. There is at most one entry per election
/// that wrote something, and one for the last election. The oldest may be forgotten.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct TermHistory(pub Vec<TermEntry>);

/// PostgreSQL timelines of the log in order of their start. Those between the first and the oldest WAL may be forgotten.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct TimelineHistory(pub Vec<TimelineEntry>);

impl TermHistory {
    /// The ballot that an acceptor whose log ends at `flush_lsn` votes with: the last whose start is at or below it.
    pub fn ballot_at(&self, flush_lsn: Lsn) -> Ballot {
        self.0.iter().rev().find(|entry| entry.start_lsn <= flush_lsn).map_or(Ballot::default(), |entry| entry.ballot)
    }

    /// The position up to which this history's log, which is committed up to `commit_lsn`, surely equals the elected one; `None`
    /// when the histories end alike.
    ///
    /// The history of a ballot is fixed when it is elected. So logs whose histories share an entry agree up to the start of the
    /// first later entry that one of them lacks.
    pub fn parts_from(&self, elected: &TermHistory, commit_lsn: Lsn) -> Option<Lsn> {
        let in_both = |(mine, entry): (usize, &TermEntry)| {
            let theirs = elected.0.binary_search_by_key(&entry.ballot, |other| other.ballot).ok()?;
            (elected.0[theirs] == *entry).then_some((mine + 1, theirs + 1))
        };
        let (mine, theirs) =
            match (self.0.iter().enumerate().rev().find_map(in_both), self.0.first(), elected.0.first()) {
                (Some(next), ..) => next,
                // The elected history has forgotten all ballots of this one, so only the committed WAL is known to be the same.
                (None, Some(own), Some(first)) if own.start_lsn < first.start_lsn => {
                    return Some(commit_lsn.min(first.start_lsn));
                }
                (None, ..) => (0, 0),
            };
        [self.0.get(mine), elected.0.get(theirs)].into_iter().flatten().map(|entry| entry.start_lsn).min()
    }

    /// Forgets all but the newest `kept` of the ballots that wrote WAL below `commit_lsn`, once there are more than twice as many.
    ///
    /// The first entry that stays has committed WAL, so a majority holds the log up to there and knows that entry. An acceptor
    /// that does not know it is not of that majority, and may give up whatever it does not know to be committed.
    pub fn forget_old_ballots(&mut self, commit_lsn: Lsn, kept: NonZeroUsize) {
        let committed = self.0.partition_point(|entry| entry.start_lsn < commit_lsn);
        if committed > 2 * kept.get() {
            self.0.drain(..committed - kept.get());
        }
    }

    /// The history of the log that ends at `start_lsn` and is continued by `ballot` from there.
    ///
    /// Ballots that wrote nothing leave no entry, so the history grows with what was written, not with restarts.
    pub fn continued(&self, ballot: Ballot, start_lsn: Lsn) -> TermHistory {
        let wrote = |entry: &&TermEntry| entry.start_lsn < start_lsn;
        let mut entries: Vec<TermEntry> = self.0.iter().take_while(wrote).copied().collect();
        entries.push(TermEntry { ballot, start_lsn });
        TermHistory(entries)
    }

    /// Whether ballots rise strictly and starts never fall.
    pub fn is_ordered(&self) -> bool {
        self.0.windows(2).all(|pair| pair[0].ballot < pair[1].ballot && pair[0].start_lsn <= pair[1].start_lsn)
    }
}

impl TimelineHistory {
    /// Drops timelines that begin at or behind `end_lsn`, where the log ends; the first always stays.
    pub fn truncate(&mut self, end_lsn: Lsn) {
        let mut first = true;
        self.0.retain(|entry| core::mem::take(&mut first) || entry.start_lsn < end_lsn);
    }

    /// Forgets the history files of all but the newest timelines: PostgreSQL does not start on older ones any more, and each
    /// election sends all files that are kept.
    pub fn forget_old_files(&mut self) {
        let old = self.0.len().saturating_sub(HISTORY_FILES_MAX);
        self.0[..old].iter_mut().for_each(|entry| entry.history_file = Vec::new());
    }

    /// Forgets the timelines that end before `oldest_lsn`, except for the newest `kept`, and for the first, where the log of a new
    /// member begins.
    pub fn forget_old_timelines(&mut self, oldest_lsn: Lsn, kept: NonZeroUsize) {
        let ended = self.0.partition_point(|entry| entry.start_lsn < oldest_lsn).saturating_sub(1);
        let old = ended.min(self.0.len().saturating_sub(kept.get()));
        if old > 1 {
            self.0.drain(1..old);
        }
    }

    /// Whether timelines rise strictly and starts never fall.
    pub fn is_ordered(&self) -> bool {
        self.0.windows(2).all(|pair| pair[0].timeline < pair[1].timeline && pair[0].start_lsn <= pair[1].start_lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgtypes::{Attempt, PgTimeline, Term};

    fn history(entries: &[(u64, u64)]) -> TermHistory {
        TermHistory(
            entries.iter().map(|&(term, lsn)| TermEntry { ballot: ballot(term), start_lsn: Lsn(lsn) }).collect(),
        )
    }

    fn ballot(term: u64) -> Ballot {
        Ballot { term: Term(term), attempt: Attempt(1) }
    }

    #[test]
    fn ballot_at_returns_the_last_ballot_started_by_then() {
        let history = history(&[(1, 0), (2, 16), (3, 16), (4, 32)]);

        for (end, term) in [(0, 1), (8, 1), (16, 3), (24, 3), (32, 4), (99, 4)] {
            assert_eq!(ballot(term), history.ballot_at(Lsn(end)), "{end}");
        }
        assert_eq!(Ballot::default(), TermHistory::default().ballot_at(Lsn(8)));
    }

    #[test]
    fn histories_diverge_at_the_first_missing_entry() {
        type Case = (&'static [(u64, u64)], &'static [(u64, u64)], Option<u64>);
        let cases: [Case; 11] = [
            (&[(1, 0)], &[(1, 0)], None),
            (&[], &[(1, 0)], Some(0)),
            (&[(1, 0)], &[(1, 0), (2, 16)], Some(16)),
            (&[(1, 0), (2, 16)], &[(1, 0)], Some(16)),
            (&[(1, 0), (2, 16), (3, 24)], &[(1, 0), (2, 16), (4, 40)], Some(24)),
            (&[(1, 0), (2, 40)], &[(1, 0), (3, 16)], Some(16)),
            (&[(1, 0)], &[(2, 0)], Some(0)),
            // One of them has forgotten its beginning.
            (&[(1, 0), (2, 16)], &[(2, 16)], None),
            (&[(1, 0), (2, 16), (3, 24)], &[(2, 16), (4, 40)], Some(24)),
            (&[(2, 16), (3, 48)], &[(1, 0), (2, 16), (4, 40)], Some(40)),
            (&[(1, 0), (2, 16)], &[(5, 64), (6, 80)], Some(8)),
        ];
        for (mine, theirs, expected) in cases {
            assert_eq!(expected.map(Lsn), history(mine).parts_from(&history(theirs), Lsn(8)), "{mine:?} {theirs:?}");
        }
    }

    #[test]
    fn ballots_without_wal_leave_no_history_entry() {
        let before = history(&[(1, 0), (2, 16), (3, 40)]);

        assert_eq!(history(&[(1, 0), (2, 16), (5, 40)]), before.continued(ballot(5), Lsn(40)));
        assert_eq!(history(&[(1, 0), (5, 16)]), before.continued(ballot(5), Lsn(16)));
        assert_eq!(history(&[(1, 0), (2, 16), (3, 40), (5, 48)]), before.continued(ballot(5), Lsn(48)));
    }

    #[test]
    fn only_ballots_before_committed_wal_are_forgotten() {
        let all = [(1, 0), (2, 16), (3, 24), (4, 32), (5, 40), (6, 48)];
        for (commit_lsn, first) in [(0, 0), (40, 0), (48, 3), (56, 4)] {
            let mut cut = history(&all);
            cut.forget_old_ballots(Lsn(commit_lsn), NonZeroUsize::new(2).expect("not zero"));
            assert_eq!(history(&all[first..]), cut, "{commit_lsn}");
        }
    }

    #[test]
    fn timelines_stay_while_their_wal_does() {
        let entry = |n: u32| TimelineEntry {
            timeline: PgTimeline(n),
            start_lsn: Lsn(8 * u64::from(n)),
            history_file: Vec::new(),
        };
        let cases: [(u64, &[u32]); 4] =
            [(0, &[1, 2, 3, 4, 5, 6]), (32, &[1, 3, 4, 5, 6]), (40, &[1, 4, 5, 6]), (999, &[1, 5, 6])];
        for (oldest_lsn, expected) in cases {
            let mut timelines = TimelineHistory((1..=6).map(entry).collect());
            timelines.forget_old_timelines(Lsn(oldest_lsn), NonZeroUsize::new(2).expect("not zero"));
            assert_eq!(expected.iter().copied().map(entry).collect::<Vec<_>>(), timelines.0, "{oldest_lsn}");
        }
    }

    #[test]
    fn truncation_drops_empty_timelines_except_the_first() {
        let entry =
            |n: u32, lsn| TimelineEntry { timeline: PgTimeline(n), start_lsn: Lsn(lsn), history_file: Vec::new() };
        let mut timelines = TimelineHistory([entry(1, 8), entry(2, 16), entry(3, 24)].into());

        timelines.truncate(Lsn(24));
        assert_eq!(2, timelines.0.len());
        timelines.truncate(Lsn(8));
        assert_eq!(1, timelines.0.len());
    }
}
