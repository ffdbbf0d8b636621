//! Garbage collection: which positions have to stay readable, and which layers no read of them needs.

use alloc::collections::BTreeMap;
use core::time::Duration;

use pgtypes::{Instant, Lsn};
use thiserror::Error;

use crate::{
    identity::{LayerDescription, LayerKind},
    map::{Edit, LayerMap},
};

/// The most readers that can have a lease; more are refused.
pub const LEASES_MAX: usize = 10_000;

/// Why a lease was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum LeaseRefused {
    /// The position is below the horizon: its history was removed.
    #[error("{lsn} is no longer kept: the oldest position is {horizon}")]
    BelowHorizon {
        /// The requested position.
        lsn: Lsn,
        /// The oldest position that can be read.
        horizon: Lsn,
    },
    /// [`LEASES_MAX`] readers already have one.
    #[error("too many readers have a lease")]
    TooMany,
}

/// The leases of readers (replicas, base backups, exports): positions that have to stay readable, and until when.
#[derive(Clone, Debug)]
pub struct Leases {
    period: Duration,
    /// The leases of the shard's previous owner are unknown. Until this time nothing is removed, so that its readers can renew
    /// them.
    quiet_until: Instant,
    readers: BTreeMap<u64, (Lsn, Instant)>,
}

impl Leases {
    /// Starts without leases, at a start or attach of the shard at `now`. Each lease lasts `period`.
    pub fn new(now: Instant, period: Duration) -> Leases {
        Leases { period, quiet_until: now.after(period), readers: BTreeMap::new() }
    }

    /// Keeps all history for one more period from `now` on, while readers move their leases from one shard to another.
    pub fn hold(&mut self, now: Instant) {
        self.quiet_until = now.after(self.period);
    }

    /// Grants or renews the lease of `reader` for `lsn` and all later positions. `horizon` is that of the layer map.
    ///
    /// # Errors
    /// The position was already given up, or too many readers have a lease.
    pub fn handle_lease(&mut self, reader: u64, lsn: Lsn, horizon: Lsn, now: Instant) -> Result<(), LeaseRefused> {
        if lsn < horizon {
            return Err(LeaseRefused::BelowHorizon { lsn, horizon });
        }
        self.readers.retain(|_, (_, until)| *until > now);
        if self.readers.len() >= LEASES_MAX && !self.readers.contains_key(&reader) {
            return Err(LeaseRefused::TooMany);
        }
        self.readers.insert(reader, (lsn, now.after(self.period)));
        Ok(())
    }

    /// Ends the lease of `reader`.
    pub fn handle_release(&mut self, reader: u64) {
        self.readers.remove(&reader);
    }

    /// The oldest position that has to stay readable: `retained`, where the retention window begins, or that of an older lease.
    /// `None` in the first period, when nothing may be removed.
    pub fn horizon(&self, retained: Lsn, now: Instant) -> Option<Lsn> {
        let held = self.readers.values().filter(|(_, until)| *until > now).map(|(lsn, _)| *lsn);
        (now >= self.quiet_until).then(|| held.fold(retained, Lsn::min))
    }
}

/// The layers that no read at or above the map's horizon needs.
///
/// An image layer at or below the horizon hides all older layers for the keys that it covers.
pub fn collect(map: &LayerMap) -> Edit {
    let hidden = |layer: &&LayerDescription| {
        let lowest = match layer.kind {
            LayerKind::Delta => layer.lsns.through,
            LayerKind::Image => Lsn(layer.lsns.through.0.saturating_add(1)),
        };
        let mut partitions = map.partitions_in(layer.keys.intersection(&map.keys()));
        lowest <= map.horizon()
            && partitions.all(|partition| partition.images.range(lowest..=map.horizon()).next().is_some())
    };
    Edit { remove: map.layers().filter(hidden).map(LayerDescription::piece).collect(), add: Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// A replica with a lease of the previous owner may not have renewed it yet.
    #[test]
    fn first_lease_period_has_no_horizon() {
        let leases = Leases::new(Instant(5 * SECOND), Duration::from_secs(10));
        assert_eq!(None, leases.horizon(Lsn(100), Instant(14 * SECOND)));
        assert_eq!(Some(Lsn(100)), leases.horizon(Lsn(100), Instant(15 * SECOND)));
    }

    #[test]
    fn lease_holds_its_position_until_it_ends() {
        let mut leases = Leases::new(Instant(0), Duration::from_secs(10));
        leases.handle_lease(1, Lsn(50), Lsn(40), Instant(9 * SECOND)).unwrap();
        leases.handle_lease(2, Lsn(60), Lsn(40), Instant(9 * SECOND)).unwrap();
        assert_eq!(Some(Lsn(50)), leases.horizon(Lsn(100), Instant(10 * SECOND)));
        leases.handle_release(1);
        assert_eq!(Some(Lsn(60)), leases.horizon(Lsn(100), Instant(10 * SECOND)));
        assert_eq!(Some(Lsn(30)), leases.horizon(Lsn(30), Instant(10 * SECOND)));
        assert_eq!(Some(Lsn(100)), leases.horizon(Lsn(100), Instant(19 * SECOND)));
    }

    #[test]
    fn lease_below_the_horizon_is_refused() {
        let mut leases = Leases::new(Instant(0), Duration::from_secs(10));
        let refused = Err(LeaseRefused::BelowHorizon { lsn: Lsn(39), horizon: Lsn(40) });
        assert_eq!(refused, leases.handle_lease(1, Lsn(39), Lsn(40), Instant(0)));
    }
}
