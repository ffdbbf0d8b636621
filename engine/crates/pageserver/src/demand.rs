//! The WAL that readers wait for. The feed leaves a safekeeper that lacks it, and ingest hurries for a base backup.

use std::{cell::Cell, rc::Rc};

use pgtypes::{Instant, Lsn};

use crate::tasks::Tasks;

pub struct Demand {
    tasks: Rc<Tasks>,
    wanted: Cell<Option<(Lsn, Instant)>>,
    /// All requests that wait for WAL.
    readers_waiting: Cell<usize>,
    /// Requests for the lengths or the metadata of a base backup that wait for WAL.
    base_backups_waiting: Cell<usize>,
}

impl Demand {
    pub fn new(tasks: Rc<Tasks>) -> Demand {
        Demand {
            tasks,
            wanted: Cell::default(),
            readers_waiting: Cell::default(),
            base_backups_waiting: Cell::default(),
        }
    }

    /// A position that a reader waits for, and since when.
    pub fn wanted(&self) -> Option<(Lsn, Instant)> {
        self.wanted.get()
    }

    /// Notes that a reader waits for `lsn`, until the returned value is dropped. [`Demand::wanted`] keeps the position of an
    /// earlier reader that still waits.
    pub fn want(&self, lsn: Lsn, ingested: Lsn) -> Waiting<'_> {
        if self.wanted.get().is_none_or(|(wanted, _)| wanted <= ingested) {
            self.wanted.set(Some((lsn, driver::now())));
        }
        self.count(&self.readers_waiting)
    }

    /// Whether any request waits for WAL.
    pub fn is_reader_waiting(&self) -> bool {
        self.readers_waiting.get() > 0
    }

    /// No reader is known to wait for `lsn` any more, so the shard need not ask another safekeeper for it.
    pub fn give_up(&self, lsn: Lsn) {
        if self.wanted.get().is_some_and(|(wanted, _)| wanted == lsn) {
            self.wanted.set(None);
        }
    }

    /// Counts a request for a base backup as waiting for WAL, until the returned value is dropped.
    pub fn begin_base_backup_wait(&self) -> Waiting<'_> {
        self.count(&self.base_backups_waiting)
    }

    /// Whether a request for a base backup waits for WAL.
    pub fn is_base_backup_waiting(&self) -> bool {
        self.base_backups_waiting.get() > 0
    }

    fn count<'a>(&self, waiting: &'a Cell<usize>) -> Waiting<'a> {
        waiting.update(|count| count + 1);
        self.tasks.wake();
        Waiting(waiting)
    }
}

/// Counts a request as waiting for WAL, until it is dropped.
#[must_use]
pub struct Waiting<'a>(&'a Cell<usize>);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.update(|count| count - 1);
    }
}
