//! Plans how a writer gets a PGDATA that ends at X, the end of the log at its election.
//!
//! Pure; `base_copy.rs` carries the plan out. PGDATA is reused only if its clean stop is marked and ended exactly at X:
//! PostgreSQL's own crash recovery would replay WAL that the log does not have.

use pgtypes::{FrameSummary, LogId, Lsn, PgTimeline};

use crate::data_dir::CleanMark;

/// The facts from which the plan is made.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryInput<'a> {
    /// The log that this agent writes.
    pub log: LogId,
    /// X: the end of the log, as it was elected and committed.
    pub end_of_log: FrameSummary,
    /// The log's timelines with their starts, ascending.
    pub timelines: &'a [(PgTimeline, Lsn)],
    /// The position of the base backup.
    pub base: BasePosition,
    /// The mark of a clean stop in the agent's directory.
    pub mark: Option<CleanMark>,
    /// The end of the agent's PGDATA, if that was shut down cleanly.
    pub local_end: Option<Lsn>,
}

/// The position of a base backup in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BasePosition {
    /// S, the end of the base backup.
    pub end: Lsn,
    /// Start of the segment that contains S.
    pub segment_start: Lsn,
    /// Timeline at S.
    pub timeline: PgTimeline,
}

/// How to get a PGDATA that ends at X.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Plan {
    /// PGDATA ends at X after a clean stop: start it as it is.
    Reuse,
    /// The base backup reaches X or beyond: restore it, start it, and append its WAL from X on to the log.
    StartFromBase,
    /// Restore the base backup, replay the log, and promote after its last record.
    Replay {
        /// Start of the last record of the log (`recovery_target_lsn`, inclusive).
        last_record: Lsn,
    },
}

/// Why the base backup does not fit the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PlanError {
    /// The base backup ends in a later segment than the log.
    #[error("the base backup ends at {base_end}, beyond the log, which ends at {end_of_log}: it is of another history")]
    BeyondLog { base_end: Lsn, end_of_log: Lsn },
    /// Where the base backup ends, the log is on another timeline.
    #[error("the base backup ends at {base_end} on timeline {}, where the log is on timeline {}", .base_timeline.0, .log_timeline.0)]
    OtherTimeline { base_end: Lsn, base_timeline: PgTimeline, log_timeline: PgTimeline },
    /// The base backup ends before the log begins, and the log has no record to which it could be replayed.
    #[error(
        "the base backup ends at {base_end}, but the log, which ends at {end_of_log}, holds no record to replay to"
    )]
    NoRecord { base_end: Lsn, end_of_log: Lsn },
}

/// Chooses how to start.
///
/// # Errors
/// The base backup does not fit the log; the user must name another one.
pub fn plan(input: &RecoveryInput<'_>) -> Result<Plan, PlanError> {
    let end = input.end_of_log.record_end;
    let base = input.base;
    if let Some(mark) = input.mark
        && mark.log == input.log
        && mark.end == end
        && input.local_end == Some(end)
    {
        return Ok(Plan::Reuse);
    }
    if base.segment_start > end {
        return Err(PlanError::BeyondLog { base_end: base.end, end_of_log: end });
    }
    if let Some(log_timeline) = timeline_before(input.timelines, base.end.min(end))
        && log_timeline != base.timeline
        && base.end <= end
    {
        return Err(PlanError::OtherTimeline { base_end: base.end, base_timeline: base.timeline, log_timeline });
    }
    if base.end >= end {
        return Ok(Plan::StartFromBase);
    }
    match input.end_of_log.record_start {
        start if start.is_valid() => Ok(Plan::Replay { last_record: start }),
        _ => Err(PlanError::NoRecord { base_end: base.end, end_of_log: end }),
    }
}

/// Timeline of the byte before `lsn`; `None` if the log begins there or later.
fn timeline_before(timelines: &[(PgTimeline, Lsn)], lsn: Lsn) -> Option<PgTimeline> {
    timelines.iter().rev().find(|(_, start)| *start < lsn).map(|(timeline, _)| *timeline)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgtypes::{Attempt, Ballot, BranchId, ClusterId, Term};

    const SEGMENT: u64 = 16 << 20;
    const LOG: LogId = LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) };
    const TIMELINES: [(PgTimeline, Lsn); 2] = [(PgTimeline(1), Lsn(SEGMENT)), (PgTimeline(2), Lsn(SEGMENT + 5000))];

    fn input(end_of_log: u64, base_end: u64) -> RecoveryInput<'static> {
        let record_start = if end_of_log > SEGMENT { Lsn(end_of_log - 100) } else { Lsn::INVALID };
        RecoveryInput {
            log: LOG,
            end_of_log: FrameSummary { record_end: Lsn(end_of_log), record_start, ..FrameSummary::default() },
            timelines: &TIMELINES,
            base: BasePosition {
                end: Lsn(base_end),
                segment_start: Lsn(base_end).floor(SEGMENT),
                timeline: PgTimeline(1),
            },
            mark: None,
            local_end: None,
        }
    }

    fn mark(end: u64) -> Option<CleanMark> {
        let ballot = Ballot { term: Term(1), attempt: Attempt(1) };
        Some(CleanMark { log: LOG, ballot, end: Lsn(end) })
    }

    #[test]
    fn empty_log_starts_from_the_base_backup() {
        assert_eq!(Ok(Plan::StartFromBase), plan(&input(SEGMENT, SEGMENT + 2000)));
    }

    /// An earlier writer died while it appended the base backup's own WAL to the log.
    #[test]
    fn log_ending_within_the_base_backup_starts_from_it() {
        assert_eq!(Ok(Plan::StartFromBase), plan(&input(SEGMENT + 1000, SEGMENT + 2000)));
        assert_eq!(Ok(Plan::StartFromBase), plan(&input(SEGMENT + 2000, SEGMENT + 2000)));
    }

    #[test]
    fn longer_log_is_replayed_to_its_last_record() {
        let expected = Plan::Replay { last_record: Lsn(SEGMENT + 9000 - 100) };
        assert_eq!(Ok(expected), plan(&input(SEGMENT + 9000, SEGMENT + 2000)));
    }

    #[test]
    fn pgdata_is_reused_after_clean_stop_at_x() {
        let end = SEGMENT + 9000;
        let clean = RecoveryInput { mark: mark(end), local_end: Some(Lsn(end)), ..input(end, SEGMENT + 2000) };
        assert_eq!(Ok(Plan::Reuse), plan(&clean));
        let other_log = LogId { branch: BranchId([9; 16]), ..LOG };
        let unfit = [
            RecoveryInput { mark: None, ..clean },
            RecoveryInput { mark: mark(end - 8), ..clean },
            RecoveryInput { local_end: None, ..clean },
            RecoveryInput { local_end: Some(Lsn(end + 8)), ..clean },
            RecoveryInput { log: other_log, ..clean },
        ];
        for input in unfit {
            assert!(matches!(plan(&input), Ok(Plan::Replay { .. })), "{input:?}");
        }
    }

    #[test]
    fn base_backup_of_another_history_is_refused() {
        let beyond = plan(&input(SEGMENT, 2 * SEGMENT + 2000));
        assert_eq!(Err(PlanError::BeyondLog { base_end: Lsn(2 * SEGMENT + 2000), end_of_log: Lsn(SEGMENT) }), beyond);
        // The log switched to timeline 2 before this backup ended on timeline 1.
        let other = plan(&input(SEGMENT + 9000, SEGMENT + 6000));
        let base_end = Lsn(SEGMENT + 6000);
        let (base_timeline, log_timeline) = (PgTimeline(1), PgTimeline(2));
        assert_eq!(Err(PlanError::OtherTimeline { base_end, base_timeline, log_timeline }), other);
    }
}
