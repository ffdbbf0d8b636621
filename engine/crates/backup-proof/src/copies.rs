//! Reads copies of layers whole, and marks the damaged ones for repair. Knows nothing about PostgreSQL.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::resume_unwind,
    path::Path,
    thread,
};

use backup_store::{BackupError, Backups, Damage, Record, StoredCopy};
use transfer::Progress;

use crate::{Part, check_interrupted};

/// Copies that are read at once; each takes its size in the scratch directory.
const READS_MAX: usize = 4;

/// The copies of the backup `record`, and of those before it.
pub(crate) struct Copies<'a> {
    pub(crate) backups: &'a Backups,
    pub(crate) record: &'a Record,
    pub(crate) scratch: &'a Path,
    pub(crate) progress: &'a dyn Progress,
}

/// How many copies were read, and what is wrong with them.
pub(crate) struct CheckedCopies {
    pub(crate) layers: usize,
    pub(crate) damaged: Vec<Damage>,
    /// The numbers of the older backups that need the damaged copies.
    pub(crate) affected: BTreeSet<u64>,
}

impl Copies<'_> {
    /// Checks all copies of the backup.
    pub(crate) fn check_own(&self) -> Result<CheckedCopies, BackupError> {
        let copies: Vec<StoredCopy> = self.record.copies().collect();
        let damaged = self.mark(self.read("check layers", &copies)?);
        Ok(CheckedCopies { layers: copies.len(), damaged, affected: BTreeSet::new() })
    }

    /// Checks the records of all older backups, and `part` of the copies that only they have.
    pub(crate) fn check_older(&self, part: Part) -> Result<CheckedCopies, BackupError> {
        let mut copies = BTreeSet::new();
        self.for_each_older(|older| copies.extend(older.copies().filter(|copy| part.has(&copy.name.to_string()))))?;
        let copies: Vec<StoredCopy> = copies.difference(&self.record.copies().collect()).copied().collect();
        let mut damaged = self.read("check layers of older backups", &copies)?;
        let (mut needed, mut affected) = (BTreeSet::new(), BTreeSet::new());
        if !damaged.is_empty() {
            // Older backups are not held: a copy may be missing because its backup was forgotten meanwhile.
            self.for_each_older(|older| {
                for copy in older.copies().filter(|copy| damaged.contains_key(copy)) {
                    needed.insert(copy);
                    affected.insert(older.summary().number);
                }
            })?;
        }
        damaged.retain(|copy, _| needed.contains(copy));
        Ok(CheckedCopies { layers: copies.len(), damaged: self.mark(damaged), affected })
    }

    /// Reads the records of the older backups that are kept now.
    fn for_each_older(&self, mut visit: impl FnMut(Record)) -> Result<(), BackupError> {
        for number in self.older_numbers()? {
            check_interrupted(self.progress)?;
            match self.backups.record(Some(number)) {
                Ok(record) => visit(record),
                Err(BackupError::NoBackup(_)) if !self.older_numbers()?.contains(&number) => {}
                Err(error @ (BackupError::NoBackup(_) | BackupError::Record { .. })) => {
                    return Err(BackupError::Refused(format!(
                        "the older backup {number} is lost; `lakebase backup prune --forget {number}` gives it up: {error}"
                    )));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn older_numbers(&self) -> Result<Vec<u64>, BackupError> {
        let kept = self.backups.record(None)?.kept.into_iter().map(|summary| summary.number);
        Ok(kept.filter(|number| *number < self.record.summary().number).collect())
    }

    /// Returns the damaged ones of `copies`.
    fn read(&self, what: &str, copies: &[StoredCopy]) -> Result<BTreeMap<StoredCopy, Damage>, BackupError> {
        self.progress.begin(what, copies.iter().map(|copy| copy.bytes).sum());
        let mut damaged = BTreeMap::new();
        for some in copies.chunks(READS_MAX) {
            check_interrupted(self.progress)?;
            thread::scope(|scope| -> Result<(), BackupError> {
                let reads: Vec<_> =
                    some.iter().map(|copy| scope.spawn(|| self.backups.check(copy, self.scratch))).collect();
                for (copy, read) in some.iter().zip(reads) {
                    let damage = read.join().unwrap_or_else(|panic| resume_unwind(panic))?;
                    damaged.extend(damage.map(|damage| (*copy, damage)));
                    self.progress.advance(copy.bytes);
                }
                Ok(())
            })?;
        }
        Ok(damaged)
    }

    fn mark(&self, mut damaged: BTreeMap<StoredCopy, Damage>) -> Vec<Damage> {
        for (copy, damage) in &mut damaged {
            // With keys that may only read, the damage itself must still be reported.
            if let Err(error) = self.backups.mark_damaged(copy) {
                damage.cause = format!("{}; not marked for repair: {error}", damage.cause);
            }
        }
        damaged.into_values().collect()
    }
}
