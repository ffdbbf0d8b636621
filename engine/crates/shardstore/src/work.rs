//! Chooses the next work on a shard's layers: giving up history, erasure, or a compaction. `layers` knows which layers that concerns.

use alloc::boxed::Box;
use core::time::Duration;

use layers::{Choice, Edit, Erasure, ErasureStep, LayerFacts, LayerMap, Leases, Limits, choose, collect, level0_begin};
use pgtypes::{Instant, Lsn};

use crate::machine::ShardMachine;

/// The horizon is raised in steps of this fraction of the history, because each step writes a manifest.
const HORIZON_STEPS: u64 = 16;

/// A horizon that moves more slowly is raised this many times within the deadline of erasure.
pub const ERASURE_STEPS: u32 = 24;

/// Passes of erasure within its deadline. Each writes the tiles again that have changed since the last.
const ERASURE_PASSES: u32 = 2;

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

/// What decides how much history a shard keeps, and when it erases the rest.
#[derive(Debug)]
pub struct Tending {
    /// Leases of readers on older positions.
    pub leases: Leases,
    /// Bytes of WAL for which every position stays readable, unless it is before `given_up_before`.
    history_bytes: u64,
    given_up_before: Lsn,
    /// Every position from here on stays readable, too.
    kept_from: Lsn,
    /// Version of the shard map at the last call of [`Tending::next_work`].
    map_version: u64,
    erasure_deadline: Duration,
    /// From when on the horizon is raised also by a small step.
    raise_due: Instant,
    /// The pass of erasure that is under way, and from when on the next one may begin.
    pass: Option<Pass>,
    pass_due: Option<Instant>,
    erased: Lsn,
}

/// A pass of erasure. It gets half of the time while other compaction is due, so that neither waits for the other's end.
#[derive(Clone, Copy, Debug)]
struct Pass {
    /// The horizon when the pass began, and that time.
    through: Lsn,
    begun: Instant,
    /// When its task began, if that is the work that was chosen last.
    task_begun: Option<Instant>,
    /// From when on it goes before other compaction again.
    turn: Instant,
}

impl Tending {
    /// `erasure_deadline`: how long deleted data may stay after the history has passed it.
    pub fn new(leases: Leases, history_bytes: u64, erasure_deadline: Duration, machine: &ShardMachine) -> Tending {
        Tending {
            leases,
            history_bytes,
            given_up_before: Lsn::INVALID,
            kept_from: Lsn::MAX,
            map_version: machine.shard_map().map_or(0, |map| map.version),
            erasure_deadline,
            raise_due: Instant(0),
            pass: None,
            pass_due: None,
            erased: Lsn::INVALID,
        }
    }

    /// Until the next call, keeps every position from `lsn` on, however many bytes that is. Of the older ones it keeps none before
    /// `given_up_before`, however few bytes that leaves.
    pub fn keep_from(&mut self, lsn: Lsn, given_up_before: Lsn) {
        (self.kept_from, self.given_up_before) = (lsn, given_up_before);
    }

    /// What was deleted up to here is in no layer of the shard; [`Lsn::INVALID`] until the first pass has ended.
    pub fn erased(&self) -> Lsn {
        self.erased
    }

    /// The work that is due. Call it when the previous work has ended.
    pub fn next_work(&mut self, machine: &ShardMachine, limits: &Limits, facts: &LayerFacts, now: Instant) -> Work {
        // During a split or merge the parents need a position in common, and afterwards readers bring their leases to the heirs.
        if let Some(shards) = machine.shard_map()
            && (core::mem::replace(&mut self.map_version, shards.version) != shards.version || !shards.is_steady())
        {
            self.leases.hold(now);
        }
        if let Some(pass) = &mut self.pass
            && let Some(begun) = pass.task_begun.take()
        {
            pass.turn = now.after(now.since(begun));
        }
        let mut map = machine.durable_map();
        let by_bytes = Lsn(machine.manifest().through.record_end.0.saturating_sub(self.history_bytes));
        let wanted = self.leases.horizon(by_bytes.max(self.given_up_before).min(self.kept_from), now);
        // Garbage first: under a steady load there is always something to compact.
        if let Some(wanted) = wanted {
            let is_raised = self.raise_horizon(&mut map, wanted, now);
            let edit = collect(&map);
            if is_raised || !edit.remove.is_empty() {
                return Work::Collect { edit, horizon: map.horizon() };
            }
        }
        let choice = choose(&map, limits, facts);
        if wanted.is_some() && self.pass.is_none() && self.is_pass_due(machine, now) && map.horizon() > self.erased {
            self.pass = Some(Pass { through: map.horizon(), begun: now, task_begun: None, turn: now });
        }
        let has_turn = self.pass.is_some_and(|pass| now >= pass.turn || choice == Choice::Nothing);
        if wanted.is_some()
            && has_turn
            && let Some(work) = self.erase(machine, &map, limits, facts, now)
        {
            return work;
        }
        match choice {
            Choice::Nothing => Work::Nothing,
            choice => Work::Compact { choice, map: Box::new(map) },
        }
    }

    /// Whether a pass may begin. The first one does at the first call, if the shard has hash 0. Other shards follow that one's
    /// horizon some minutes later, and wait for it: a lakebase that is only woken for this would lack the time for a second pass.
    fn is_pass_due(&mut self, machine: &ShardMachine, now: Instant) -> bool {
        let delay = if machine.manifest().range.begin == 0 {
            Duration::ZERO
        } else {
            self.erasure_deadline / ERASURE_STEPS / 4
        };
        now >= *self.pass_due.get_or_insert(now.after(delay))
    }

    /// Raises the horizon of `map` towards `wanted` if that is due; returns whether it did.
    fn raise_horizon(&mut self, map: &mut LayerMap, wanted: Lsn, now: Instant) -> bool {
        let old = map.horizon();
        // With a short history a pass would otherwise merge level 0 again and again, and never get to its images.
        let wanted = if self.pass.is_some() { wanted.min(level0_begin(map)) } else { wanted };
        if wanted.bytes_since(old) > self.history_bytes / HORIZON_STEPS || wanted > old && now >= self.raise_due {
            map.raise_horizon(wanted);
            self.raise_due = now.after(self.erasure_deadline / ERASURE_STEPS);
        }
        map.horizon() > old
    }

    /// The next task of the pass. Without one, the pass ends.
    fn erase(
        &mut self,
        machine: &ShardMachine,
        map: &LayerMap,
        limits: &Limits,
        facts: &LayerFacts,
        now: Instant,
    ) -> Option<Work> {
        let pass = self.pass.take()?;
        // Any other branch would copy its parent, which still has those layers or erases them itself.
        let of_inherited = machine.branch_list().is_none_or(|list| list.main == facts.branch);
        let work = match (Erasure { through: pass.through, of_inherited }).next_step(map, limits, facts) {
            ErasureStep::Compact(choice) => Work::Compact { choice, map: Box::new(map.clone()) },
            ErasureStep::Remove(edit) => Work::Collect { edit, horizon: map.horizon() },
            ErasureStep::Done => {
                self.erased = pass.through;
                return None;
            }
            ErasureStep::Blocked => return None,
        };
        // Only here: a pass without work does not put off the next one.
        self.pass_due = Some(pass.begun.after(self.erasure_deadline / ERASURE_PASSES));
        self.pass = Some(Pass { task_begun: Some(now), ..pass });
        Some(work)
    }
}
