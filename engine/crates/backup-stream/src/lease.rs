//! The stream's lease, which bounds what a promotion loses (`backup.maxLoss`). Only durations pass between clocks.
//!
//! A shipper knows a moment of its own clock before which the stream has every acknowledged commit. It lends the primary the right
//! to acknowledge commits until a limit after that moment. The moment lies before the object that proves it, and so before any
//! seal. Hence a standby that waits for the seal's limit is the only writer, provided that each header's limit covers all leases
//! that may still run. The [`Lender`] sees to that.

use alloc::collections::BTreeMap;
use core::time::Duration;

use pgtypes::Instant;

use crate::{
    object::{Header, Kind},
    planted::Bug,
};

/// The limits that can be asked for. Below these, the second between two objects would make commits wait.
pub const LIMITS_MS: core::ops::RangeInclusive<u32> = 5_000..=120_000;

/// A shipper's side of the lease. All times are of its clock.
#[derive(Clone, Debug, Default)]
pub struct Lender {
    /// Number of the newest object that is known.
    seen: u64,
    /// The object that is being created, and what it will prove.
    prepared: Option<(Header, Option<Cover>)>,
    /// What the last object proves that this process has created.
    cover: Option<Cover>,
    /// For each limit, when its last lease has certainly ended. Has at most one entry for each value of [`LIMITS_MS`].
    lent: BTreeMap<u32, Instant>,
    /// The limit that a primary has last asked for, and when.
    asked: Option<(u32, Instant)>,
}

#[derive(Clone, Copy, Debug)]
struct Cover {
    /// The stream has every commit that was acknowledged before this moment.
    complete: Instant,
    /// No longer limit may be lent.
    limit_ms: u32,
}

/// A primary's side of the lease. All times are of its clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lease {
    /// Commits may be acknowledged before this moment.
    pub until: Instant,
}

impl Lender {
    /// Takes each object that [`crate::Cursor::newest`] returns, and no other: a lease must not rest on a stray.
    pub fn handle_newest(&mut self, newest: &Header, now: Instant) {
        if core::mem::replace(&mut self.seen, newest.number) == newest.number {
            return;
        }
        match self.prepared.take() {
            Some((own, cover)) if own == *newest => self.cover = cover.or(self.cover),
            // Planted bug: the leases of another shipper, or of the process before a restart, are forgotten.
            _ if Bug::ForgetLeases.is_planted() => {}
            _ => self.note_lent(newest.max_loss_ms, now),
        }
    }

    /// Returns `next` with its limit. Call it just before the attempt to create that object.
    ///
    /// `promise_ms` is a limit that all primaries obey, or 0. The WAL up to the object's end has every commit that was acknowledged
    /// before `complete`.
    pub fn prepare(&mut self, next: Header, promise_ms: u32, complete: Option<Instant>, now: Instant) -> Header {
        // Planted bug: an object that is followed without a list proves a lease.
        if Bug::LendUnlisted.is_planted()
            && let Some((_, cover)) = self.prepared.filter(|(own, _)| own.number + 1 == next.number)
        {
            self.cover = cover;
        }
        self.lent.retain(|_, ended| complete.is_none_or(|complete| complete < *ended));
        // Planted bug: a lower limit is promised while longer leases run.
        let longest = self.lent.keys().next_back().copied().filter(|_| !Bug::LowerAtOnce.is_planted());
        let limit_ms = promise_ms.max(longest.unwrap_or(0));
        // Commits from before the primary obeyed are within the limit only once the stream has caught up.
        let is_current = complete.is_some_and(|complete| now.since(complete) < milliseconds(limit_ms));
        let is_promised = promise_ms != 0 && (next.max_loss_ms != 0 || is_current);
        let next = Header { max_loss_ms: if is_promised { limit_ms } else { 0 }, ..next };
        let limit_ms = if promise_ms == 0 { u32::MAX } else { promise_ms };
        // The object may arrive at any later time, also if the attempt seems to fail.
        self.cover = self.cover.map(|cover| Cover { limit_ms: cover.limit_ms.min(limit_ms), ..cover });
        // Planted bug: the lease counts from the object, however far that is behind.
        let complete = if Bug::LendFromObject.is_planted() { Some(now) } else { complete };
        let cover = complete.map(|complete| Cover { complete, limit_ms });
        // Planted bug: an object counts before it is known to exist.
        if Bug::LendBeforeCreated.is_planted() {
            self.cover = cover;
        }
        self.prepared = Some((next, cover));
        next
    }

    /// For how long a primary with the limit `limit_ms` may acknowledge commits, from the moment at which it has asked.
    pub fn lend(&mut self, limit_ms: u32, now: Instant) -> Duration {
        self.asked = Some((limit_ms, now));
        let Some(cover) = self.cover else { return Duration::ZERO };
        let limit_ms = limit_ms.min(cover.limit_ms);
        let left = cover.complete.after(milliseconds(limit_ms)).since(now);
        if !left.is_zero() {
            self.note_lent(limit_ms, now);
        }
        left
    }

    /// Whether an object and its list are due, which would prove `complete`. Three quarters of a lease then remain for trouble.
    pub fn is_due(&self, promise_ms: u32, complete: Option<Instant>, now: Instant) -> bool {
        let asked = self.asked.filter(|(limit_ms, at)| now.since(*at) < milliseconds(*limit_ms));
        let limits = [promise_ms, asked.map_or(0, |(limit_ms, _)| limit_ms)];
        let Some((limit_ms, complete)) = limits.into_iter().filter(|ms| *ms != 0).min().zip(complete) else {
            return false;
        };
        let is_old = |cover: Cover| now.since(cover.complete) >= milliseconds(limit_ms) / 4;
        self.cover.is_none_or(|cover| cover.complete < complete && is_old(cover))
    }

    fn note_lent(&mut self, limit_ms: u32, now: Instant) {
        if limit_ms != 0 {
            self.lent.insert(limit_ms, now.after(by_any_clock(limit_ms)));
        }
    }
}

impl Lease {
    /// Takes the result of [`Lender::lend`]. A shipper that has just started lends nothing, which leaves the lease as it is.
    pub fn handle_answer(&mut self, asked: Instant, left: Duration, now: Instant) {
        if !left.is_zero() {
            // Planted bug: the answer's time on its way is added to the lease.
            self.until = if Bug::LeaseFromAnswer.is_planted() { now } else { asked }.after(left);
        }
    }
}

impl Header {
    /// How long a standby waits after it has seen this seal, until the source acknowledges no commit any more.
    pub fn wait_behind_seal(&self) -> Duration {
        match self.kind {
            // The log has ended.
            Kind::Seal { is_planned: true, .. } => Duration::ZERO,
            // Planted bug: all clocks are taken to run at the same rate.
            _ if Bug::WaitWithoutMargin.is_planted() => milliseconds(self.max_loss_ms),
            _ => by_any_clock(self.max_loss_ms),
        }
    }
}

/// The limit, with room for clocks whose rates differ by a tenth.
fn by_any_clock(limit_ms: u32) -> Duration {
    milliseconds(limit_ms) * 9 / 8
}

fn milliseconds(count: u32) -> Duration {
    Duration::from_millis(count.into())
}

#[cfg(test)]
mod tests {
    use pgtypes::ClusterId;

    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    /// Creates the object behind `newest` at the time `now`; returns its limit in seconds.
    fn ship(lender: &mut Lender, newest: &mut Header, promise: u32, complete: u64, now: u64) -> u32 {
        let next = Header { number: newest.number + 1, ..*newest };
        *newest = lender.prepare(next, promise * 1000, Some(at(complete)), at(now));
        lender.handle_newest(newest, at(now));
        newest.max_loss_ms / 1000
    }

    #[test]
    fn limit_is_promised_once_the_stream_is_current_and_lowered_once_longer_leases_have_ended() {
        let (mut lender, mut newest) = (Lender::default(), Header::before_first(ClusterId([1; 16])));
        assert_eq!(0, ship(&mut lender, &mut newest, 16, 100, 116));
        assert_eq!(16, ship(&mut lender, &mut newest, 16, 116, 117));
        assert_eq!([13, 2], [60_000, 5000].map(|limit_ms| lender.lend(limit_ms, at(119)).as_secs()));
        assert_eq!([16, 5], [136, 137].map(|complete| ship(&mut lender, &mut newest, 5, complete, 140)));
        assert_eq!(0, ship(&mut lender, &mut newest, 0, 140, 140));
    }

    #[test]
    fn idle_object_is_due_after_a_quarter_of_the_limit_while_a_primary_asks() {
        let (mut lender, mut newest) = (Lender::default(), Header::before_first(ClusterId([1; 16])));
        assert!(!lender.is_due(0, Some(at(100)), at(100)));
        assert_eq!(Duration::ZERO, lender.lend(8000, at(100)));
        assert!(lender.is_due(0, Some(at(100)), at(100)));
        ship(&mut lender, &mut newest, 0, 100, 100);
        assert_eq!([false, true, false], [101, 102, 108].map(|now| lender.is_due(0, Some(at(now)), at(now))));
        assert!(!lender.is_due(8000, Some(at(100)), at(102)), "the safekeepers are silent, so it would prove nothing");
    }
}
