//! What agent and library tell each other about logical slots when a server becomes the writer.

use core::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::Area;

/// For a promotion, the agent puts the slots' files into `pg_replslot` and `pg_logical/snapshots` with this suffix.
pub const STAGED: &str = ".staged";

/// How far a replica is with loading the staged slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotLoad {
    NotAsked = 0,
    Asked = 1,
    /// The replica has begun. It stays here if PostgreSQL raises an error.
    Loading = 2,
    Loaded = 3,
    Refused = 4,
}

impl Area {
    /// Makes slots whose `restart_lsn` is below `lsn` wait before they read WAL; 0 lets all read. The agent may write into every
    /// segment that begins below `lsn`, and into no other.
    pub fn hold_slots_below(&self, lsn: u64) {
        self.slots_wait_below.store(lsn, SeqCst);
    }

    pub fn slots_held_below(&self) -> u64 {
        self.slots_wait_below.load(SeqCst)
    }

    pub fn set_slot_load(&self, load: SlotLoad) {
        self.slot_load.store(load as u32, SeqCst);
    }

    pub fn slot_load(&self) -> SlotLoad {
        match self.slot_load.load(Relaxed) {
            0 => SlotLoad::NotAsked,
            1 => SlotLoad::Asked,
            2 => SlotLoad::Loading,
            3 => SlotLoad::Loaded,
            _ => SlotLoad::Refused,
        }
    }
}
