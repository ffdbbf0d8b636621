//! Which object may follow the newest one, and which objects may be removed. Knows nothing about how they are read or written.

use pgtypes::{BranchId, ClusterId, LogId, Lsn};

use crate::{
    object::{Header, Kind},
    planted::Bug,
};

/// Committed WAL that a shipper wants to add.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shipment {
    pub branch: BranchId,
    pub begin: Lsn,
    pub end: Lsn,
    /// See [`Header::complete_ms`].
    pub complete_ms: u64,
}

/// A change of who may write. Repeating one does no harm.
///
/// The caller numbers its planned moves, rising from 1. So a late `End` cannot revive a move that was cancelled, and a late
/// `Cancel` cannot cancel the next one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intent {
    /// The lakebase `by` takes over. `needs_end`: only after an `End`, so that nothing is lost.
    ///
    /// `is_provisional`: the lakebase will not start without a `Confirm`. `replaces`: a lakebase whose provisional seal gives way.
    /// `seen_handover`: the [`Header::handover`] when the takeover was decided. A revival raises it, so a seal that is repeated
    /// after its withdrawal does not stop the source again.
    Seal {
        by: ClusterId,
        needs_end: bool,
        is_provisional: bool,
        replaces: Option<ClusterId>,
        seen_handover: Option<u64>,
    },
    /// Makes the provisional seal with the number `seal` final. Competes with `Revive` for the next number.
    Confirm { by: ClusterId, seal: u64 },
    /// Withdraws a provisional seal, so that the log may go on. Also cancels the planned moves up to `handover`, which must be
    /// above the seal's.
    Revive { handover: u64 },
    /// The log of `branch` has ended at `lsn`, and stays so until the move is cancelled.
    End { handover: u64, branch: BranchId, lsn: Lsn },
    /// The log may go on.
    Cancel { handover: u64 },
}

/// What an [`Intent`] needs next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    Done,
    /// Try to create this object, and then decide again.
    Append(Header),
    Refused(Refusal),
}

/// Why an [`Intent`] is not carried out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("the stream is sealed: lakebase {0} has taken over")]
    Sealed(ClusterId),
    #[error(
        "this lakebase's seal was withdrawn before it started: the source was revived, or another standby was promoted"
    )]
    Withdrawn,
    #[error(
        "the source was revived, or has cancelled a planned move, since this promotion began: check it, and promote again"
    )]
    SourceWentOn,
    #[error("the stream has neither the seal nor its withdrawal, so it is unknown whether the standby has started")]
    SealLost,
    #[error("the stream has not ended, so commits may be lost: begin a planned move at the primary first")]
    NotEnded,
    #[error("planned move {0} was cancelled, or a later one has begun")]
    Cancelled(u64),
    #[error("planned move {handover} has ended the log at {lsn}, and that stands until it is cancelled by its number")]
    Ended { handover: u64, lsn: Lsn },
    /// The only refusal that waiting may end.
    #[error("the stream has not reached the end of the log yet: check that the shipper runs")]
    Behind,
    #[error("the log goes on to {0} at least: stop the primary first, and give the position at which it has ended")]
    Beyond(Lsn),
}

impl Header {
    /// The object that adds `shipment` behind this one; `None` after an end or a seal. It begins a run unless it continues one.
    /// It has this object's limit, until [`crate::Lender::prepare`] sets its own.
    pub fn with_wal(&self, shipment: Shipment, now_ms: u64) -> Option<Header> {
        let is_open = match self.kind {
            Kind::Wal | Kind::Cancel => true,
            // Planted bugs: the shipper goes on.
            Kind::End => Bug::ShipAfterEnd.is_planted(),
            Kind::Seal { .. } => Bug::ShipAfterSeal.is_planted(),
        };
        let Shipment { branch, begin, end, complete_ms } = shipment;
        let log = LogId { branch, ..self.log };
        let next = Header { log, begin, end, complete_ms, ..self.followed_by(Kind::Wal, now_ms) };
        // Planted bug: a gap is not marked.
        is_open.then(|| match (log, begin) == (self.log, self.end) || Bug::HideGap.is_planted() {
            true => Header { complete_ms: complete_ms.max(self.complete_ms), ..next },
            false => Header { run_first: next.number, run_begin: begin, ..next },
        })
    }

    /// Whether this object's run can be replayed over a backup of `log` that ends at `lsn`.
    pub fn continues(&self, log: LogId, lsn: Lsn) -> bool {
        self.log == log && self.run_begin <= lsn
    }

    fn followed_by(&self, kind: Kind, now_ms: u64) -> Header {
        Header { number: self.number + 1, kind, begin: self.end, written_ms: now_ms, ..*self }
    }
}

impl Intent {
    /// Decides by the object that [`crate::Cursor::newest`] has returned.
    pub fn decide(self, newest: &Header, now_ms: u64) -> Decision {
        let append = |kind, handover| Decision::Append(Header { handover, ..newest.followed_by(kind, now_ms) });
        let is_ended = matches!(newest.kind, Kind::End | Kind::Seal { is_planned: true, .. });
        let standing = Intent::End { handover: newest.handover, branch: newest.log.branch, lsn: newest.end };
        let other_end = Decision::Refused(Refusal::Ended { handover: newest.handover, lsn: newest.end });
        let is_withdrawable = newest.is_provisional_seal();
        match (self, newest.kind) {
            _ if is_ended && self == standing => Decision::Done,
            (Intent::Confirm { by, seal }, _) => confirm(by, seal, newest, now_ms),
            // Planted bug: the source returns although its standby may run.
            (Intent::Revive { handover }, Kind::Seal { .. })
                if is_withdrawable || Bug::ReviveAfterStart.is_planted() =>
            {
                // Planted bug: an end that was on its way at the seal can still arrive.
                let next = if Bug::ReviveKeepsNumber.is_planted() {
                    newest.handover
                } else {
                    handover.max(newest.handover + 1)
                };
                append(Kind::Cancel, next)
            }
            // An open stream alone proves nothing: the bucket may have been emptied after a takeover.
            (Intent::Revive { handover }, Kind::Wal | Kind::Cancel) => {
                let is_revived = handover <= newest.handover || Bug::ReviveKeepsNumber.is_planted();
                if is_revived { Decision::Done } else { Decision::Refused(Refusal::SealLost) }
            }
            (Intent::Revive { .. }, Kind::End) => other_end,
            (Intent::Revive { .. }, Kind::Seal { by, .. }) => Decision::Refused(Refusal::Sealed(by)),
            (Intent::End { handover, .. }, Kind::End) if handover == newest.handover => other_end,
            (Intent::Seal { by, is_provisional: false, .. }, Kind::Seal { by: first, .. }) if by == first => {
                confirm(by, newest.number, newest, now_ms)
            }
            // Planted bug: any seal counts as the caller's own.
            (Intent::Seal { by, .. }, Kind::Seal { by: first, .. })
                if by == first || Bug::AnySealIsOwn.is_planted() =>
            {
                Decision::Done
            }
            (_, Kind::Seal { by, .. }) if !(is_withdrawable && self.replaces(by)) => {
                Decision::Refused(Refusal::Sealed(by))
            }
            (Intent::Seal { needs_end: true, .. }, _) if !is_ended => Decision::Refused(Refusal::NotEnded),
            (Intent::Seal { seen_handover: Some(seen), .. }, _) if seen < newest.handover && !is_ended => {
                Decision::Refused(Refusal::SourceWentOn)
            }
            (Intent::Seal { by, is_provisional, .. }, _) => {
                let written_ms = if is_provisional { 0 } else { now_ms.max(1) };
                Decision::Append(newest.followed_by(Kind::Seal { by, is_planned: is_ended }, written_ms))
            }
            // Planted bug: a late end is not compared with the moves that were cancelled.
            (Intent::End { handover, .. }, _) if handover <= newest.handover && !Bug::EndAfterCancel.is_planted() => {
                Decision::Refused(Refusal::Cancelled(handover))
            }
            (Intent::End { branch, lsn, .. }, _) if branch != newest.log.branch || newest.end < lsn => {
                Decision::Refused(Refusal::Behind)
            }
            (Intent::End { lsn, .. }, _) if lsn < newest.end => Decision::Refused(Refusal::Beyond(newest.end)),
            (Intent::End { handover, .. }, _) => append(Kind::End, handover),
            // The log may not go on, since a standby can still seal behind the later end.
            (Intent::Cancel { handover }, Kind::End) if handover < newest.handover => other_end,
            (Intent::Cancel { handover }, _) if handover < newest.handover => Decision::Done,
            // Planted bug: a stream without an end needs no cancellation, although the end may be on its way.
            (Intent::Cancel { handover }, Kind::Wal | Kind::Cancel)
                if handover == newest.handover || Bug::CancelOnlyEnded.is_planted() =>
            {
                Decision::Done
            }
            (Intent::Cancel { handover }, _) => append(Kind::Cancel, handover),
        }
    }

    fn replaces(self, other: ClusterId) -> bool {
        matches!(self, Intent::Seal { replaces, .. } if replaces == Some(other))
    }
}

/// A later seal of the same lakebase does not count: the source was revived before it, and has commits that `seal` lacks.
fn confirm(by: ClusterId, seal: u64, newest: &Header, now_ms: u64) -> Decision {
    let is_own = matches!(newest.kind, Kind::Seal { by: first, .. } if first == by) && newest.number <= seal + 1;
    // Planted bug: a lakebase starts once it has read its seal, without competing for the next number.
    match (is_own, newest.is_provisional_seal() && !Bug::ConfirmUnwritten.is_planted()) {
        (true, true) => Decision::Append(newest.followed_by(newest.kind, now_ms.max(1))),
        (true, false) => Decision::Done,
        (false, _) => Decision::Refused(Refusal::Withdrawn),
    }
}

/// Pruning may remove the objects below this number, if a list has shown `newest`, and those from `first_needed` on are needed.
/// The newest object stays, and so does a final seal: the [`crate::Cursor`] relies on that.
pub fn end_of_removable(first_needed: u64, newest: u64) -> u64 {
    // Planted bug: the newest object goes, too.
    first_needed.min(newest + u64::from(Bug::PruneNewest.is_planted()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standing_end_is_neither_cancelled_by_an_earlier_number_nor_repeated_with_another_position() {
        let (first, lsn) = (Header::before_first(ClusterId([1; 16])), Lsn(80));
        let (ended, branch) = (Header { kind: Kind::End, handover: 2, end: lsn, ..first }, first.log.branch);
        let refused = Decision::Refused(Refusal::Ended { handover: 2, lsn });
        for (intent, decision) in [
            (Intent::Cancel { handover: 1 }, refused),
            (Intent::End { handover: 2, branch, lsn }, Decision::Done),
            (Intent::End { handover: 2, branch, lsn: Lsn(88) }, refused),
            (Intent::End { handover: 2, branch: BranchId([9; 16]), lsn }, refused),
        ] {
            assert_eq!(decision, intent.decide(&ended, 0), "{intent:?}");
        }
        let Decision::Append(cancelled) = Intent::Cancel { handover: 2 }.decide(&ended, 0) else { panic!() };
        assert_eq!(Decision::Done, Intent::Cancel { handover: 1 }.decide(&cancelled, 0));
    }
}
