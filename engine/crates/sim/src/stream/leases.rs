//! The part of the stream's world with `maxLoss`: clocks that drift, the primary's lease, and the judge of acknowledged commits.

use std::time::Duration;

use backup_stream::{Header, Kind, Lease};
use pgtypes::{Instant, Lsn};

use crate::random::Random;

const STEP: Duration = Duration::from_millis(50);
/// The limits that are declared in turn.
pub const LIMITS_MS: [u32; 3] = [5000, 8000, 20_000];

/// Runs 5 % too slowly or too fast, from a start of its own.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
    per_cent: u32,
}

/// A primary's agent.
#[derive(Debug)]
pub struct Agent {
    pub clock: Clock,
    pub lease: Lease,
    /// An answer on its way: when it was asked for, and what the shipper has lent.
    pub answer: Option<(Instant, Duration)>,
}

/// The steps at which commits were acknowledged, with their ends.
#[derive(Debug, Default)]
pub struct Acknowledged(Vec<(u64, Lsn)>);

impl Clock {
    pub fn new(random: &mut Random) -> Clock {
        Clock { start: Instant(random.below(1 << 40)), per_cent: *random.pick(&[95, 105]) }
    }

    pub fn at(self, step: u64) -> Instant {
        self.start.after(STEP * step as u32 * self.per_cent / 100)
    }
}

impl Agent {
    /// A new primary has no lease.
    pub fn new(random: &mut Random) -> Agent {
        Agent { clock: Clock::new(random), lease: Lease::default(), answer: None }
    }

    pub fn has_lease(&self, step: u64) -> bool {
        self.clock.at(step) < self.lease.until
    }
}

impl Acknowledged {
    pub fn push(&mut self, step: u64, end: Lsn) {
        self.0.push((step, end));
    }

    /// The step of the first commit behind `lsn`.
    pub fn first_behind(&self, lsn: Lsn) -> Option<u64> {
        self.0.get(self.0.partition_point(|(_, end)| *end <= lsn)).map(|(step, _)| *step)
    }

    /// Checks what a seal promises. Returns whether commits are lost.
    pub fn judge(&self, seal: &Header) -> Result<bool, String> {
        let Some((last, _)) = self.0.last().filter(|_| matches!(seal.kind, Kind::Seal { .. }) && seal.max_loss_ms != 0)
        else {
            return Ok(false);
        };
        let Some(first) = self.first_behind(seal.end) else { return Ok(false) };
        // The limit is measured by the source's clocks. A fast shipper and a slow primary stretch it no further than the latter.
        let lost = STEP * (last - first) as u32;
        if lost * 95 / 100 > Duration::from_millis(seal.max_loss_ms.into()) {
            return Err(format!("too much is lost: the commits of {lost:?} lie behind {seal:?}"));
        }
        Ok(true)
    }
}
