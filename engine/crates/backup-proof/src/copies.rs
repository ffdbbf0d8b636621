//! Reads copies of layers whole, and marks the damaged ones for repair. Knows nothing about PostgreSQL.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::resume_unwind,
    path::Path,
    thread,
};

use backup_store::{BackupError, Backups, Damage, Record, StoredCopy};
use transfer::Progress;

use crate::{
    Proof, Scope,
    budget::{Place, Turn, place_of},
    check_interrupted,
    scope::Share,
};

/// Copies that are read at once; each takes its size in the scratch directory.
const READS_MAX: usize = 4;

/// The copies of the backup `record`, and of those before it.
pub(crate) struct Copies<'a> {
    pub(crate) proof: &'a Proof,
    pub(crate) backups: &'a Backups,
    pub(crate) record: &'a Record,
    pub(crate) scratch: &'a Path,
    pub(crate) progress: &'a dyn Progress,
}

/// What is wrong with the copies that were read.
pub(crate) struct CheckedCopies {
    /// Where the next verification resumes.
    pub(crate) next: Place,
    pub(crate) damaged: Vec<Damage>,
    /// The numbers of the older backups that need the damaged copies.
    pub(crate) affected: BTreeSet<u64>,
}

impl Copies<'_> {
    /// Checks the backup's new copies, those that a list shows to be suspect, and the others that have their turn.
    pub(crate) fn check_own(&self, scope: &mut Scope) -> Result<CheckedCopies, BackupError> {
        let (resume, suspects) = (self.proof.resume, self.backups.suspects(self.record)?);
        // The numbers begin again if the backups have vanished.
        let verified = if resume.backup <= self.record.summary().number { resume.backup } else { 0 };
        let (mut copies, known): (Vec<_>, Vec<_>) = self.record.copies().partition(|copy| copy.name.backup > verified);
        let of = known.len() as u64;
        let (suspects, others): (Vec<_>, Vec<_>) = known.into_iter().partition(|copy| suspects.contains(copy));
        let (due, next) = self.take_turn(others, resume.layers);
        scope.new_layers = copies.len() as u64;
        scope.known_layers = Share { checked: (suspects.len() + due.len()) as u64, of };
        copies.extend(suspects.into_iter().chain(due));
        let damaged = self.mark(self.read("check layers", &copies, scope)?);
        Ok(CheckedCopies { next, damaged, affected: BTreeSet::new() })
    }

    /// Checks the records of all older backups, and of the copies that only they have those that have their turn.
    pub(crate) fn check_older(&self, scope: &mut Scope) -> Result<CheckedCopies, BackupError> {
        let mut copies = BTreeSet::new();
        self.for_each_older(|older| copies.extend(older.copies()))?;
        let mut copies: Vec<StoredCopy> = copies.difference(&self.record.copies().collect()).copied().collect();
        let of = copies.len() as u64;
        copies.retain(|copy| self.proof.part.has(&copy.name.to_string()));
        let (copies, next) = self.take_turn(copies, self.proof.resume.older_layers);
        scope.older_layers = Share { checked: copies.len() as u64, of };
        let mut damaged = self.read("check layers of older backups", &copies, scope)?;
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
        Ok(CheckedCopies { next, damaged: self.mark(damaged), affected })
    }

    /// Those of `copies` that have their turn, and where the next turn begins.
    fn take_turn(&self, mut copies: Vec<StoredCopy>, from: Place) -> (Vec<StoredCopy>, Place) {
        let place = |copy: &StoredCopy| place_of(&copy.name.to_string());
        let turn = Turn::new(copies.iter().map(|copy| (place(copy), copy.bytes)), from, self.proof.budget_bytes);
        copies.retain(|copy| turn.has(place(copy)));
        (copies, turn.end())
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
    fn read(
        &self,
        what: &str,
        copies: &[StoredCopy],
        scope: &mut Scope,
    ) -> Result<BTreeMap<StoredCopy, Damage>, BackupError> {
        let bytes = copies.iter().map(|copy| copy.bytes).sum();
        scope.layer_bytes += bytes;
        scope.lines.extend(copies.iter().map(|copy| format!("layer {}", copy.name)));
        self.progress.begin(what, bytes);
        let mut damaged = BTreeMap::new();
        for some in copies.chunks(READS_MAX) {
            check_interrupted(self.progress)?;
            thread::scope(|threads| -> Result<(), BackupError> {
                let reads: Vec<_> =
                    some.iter().map(|copy| threads.spawn(|| self.backups.check(copy, self.scratch))).collect();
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
