//! Chooses the next work on a shard's layers: giving up history, or a compaction. `layers` knows which layers that concerns.

use alloc::boxed::Box;

use layers::{Choice, Edit, LayerFacts, LayerMap, Leases, Limits, choose, collect};
use pgtypes::{Instant, Lsn};

use crate::machine::ShardMachine;

/// The horizon is raised in steps of this fraction of the history, because each step writes a manifest.
const HORIZON_STEPS: u64 = 16;

/// The next work on the durable layers. Its result is a [`crate::Change::Compacted`]; only one may be under way.
#[derive(Debug)]
pub enum Work {
    Nothing,
    /// Refuse reads and leases below `horizon` from now on, then commit `edit`, which may be empty.
    Collect {
        edit: Edit,
        horizon: Lsn,
    },
    /// Write new layers from those in `map`. `choice` is never [`Choice::Nothing`].
    Compact {
        choice: Choice,
        map: Box<LayerMap>,
    },
}

/// What decides how much history a shard keeps.
#[derive(Debug)]
pub struct Tending {
    /// Leases of readers on older positions.
    pub leases: Leases,
    /// Bytes of WAL for which every position stays readable.
    history_bytes: u64,
    /// Every position from here on stays readable, too.
    kept_from: Lsn,
    /// Version of the shard map at the last call of [`Tending::next_work`].
    map_version: u64,
}

impl Tending {
    pub fn new(leases: Leases, history_bytes: u64, machine: &ShardMachine) -> Tending {
        Tending {
            leases,
            history_bytes,
            kept_from: Lsn::MAX,
            map_version: machine.shard_map().map_or(0, |map| map.version),
        }
    }

    /// Keeps every position from `lsn` on, however many bytes that is, until the next call.
    pub fn keep_from(&mut self, lsn: Lsn) {
        self.kept_from = lsn;
    }

    /// The work that is due.
    pub fn next_work(&mut self, machine: &ShardMachine, limits: &Limits, facts: &LayerFacts, now: Instant) -> Work {
        // During a split or merge the parents need a position in common, and afterwards readers bring their leases to the heirs.
        if let Some(shards) = machine.shard_map()
            && (core::mem::replace(&mut self.map_version, shards.version) != shards.version || !shards.is_steady())
        {
            self.leases.hold(now);
        }
        let mut map = machine.durable_map();
        let retained = Lsn(machine.manifest().through.record_end.0.saturating_sub(self.history_bytes));
        // Garbage first: under a steady load there is always something to compact.
        if let Some(wanted) = self.leases.horizon(retained.min(self.kept_from), now) {
            let is_due = wanted.bytes_since(map.horizon()) > self.history_bytes / HORIZON_STEPS;
            if is_due {
                map.raise_horizon(wanted);
            }
            let edit = collect(&map);
            if is_due || !edit.remove.is_empty() {
                return Work::Collect { edit, horizon: map.horizon() };
            }
        }
        match choose(&map, limits, facts) {
            Choice::Nothing => Work::Nothing,
            choice => Work::Compact { choice, map: Box::new(map) },
        }
    }
}
