//! How `ALTER SYSTEM` learns from the agent that the page service has its file.

use core::sync::atomic::{AtomicU32, Ordering::SeqCst};

/// The part of the shared area for `postgresql.auto.conf`.
#[derive(Default)]
#[repr(C)]
pub struct Configuration {
    /// How often `ALTER SYSTEM` has replaced the file. Raised by the library, under PostgreSQL's lock of that file.
    changes: AtomicU32,
    /// The number of changes that are durable. Set by the agent.
    kept: AtomicU32,
    /// 1 while a promoted replica waits for the last primary's files. Set by the agent.
    is_outdated: AtomicU32,
    reserved: u32,
}

/// The library's half.
impl Configuration {
    /// Announces that the file was replaced. Returns the number of this change.
    pub fn note_change(&self) -> u32 {
        self.changes.fetch_add(1, SeqCst).wrapping_add(1)
    }

    /// Whether the latest change, which has this number, is durable.
    pub fn is_kept(&self, change: u32) -> bool {
        self.kept.load(SeqCst) == change
    }

    /// Whether the file may lack changes that an earlier primary has acknowledged.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(SeqCst) != 0
    }
}

/// The agent's half.
impl Configuration {
    /// The number of changes that a read of the file includes if it begins now.
    pub fn changes(&self) -> u32 {
        self.changes.load(SeqCst)
    }

    pub fn note_kept(&self, changes: u32) {
        self.kept.store(changes, SeqCst);
    }

    pub fn set_outdated(&self, is_outdated: bool) {
        self.is_outdated.store(is_outdated.into(), SeqCst);
    }
}
