//! Removes the objects that no backup needs. Reads only the backups' store, so it can run elsewhere, with other keys.
//!
//! Once backup n exists, a copy with a number up to n that it does not name is never named by a later one (`create.rs`). So a
//! removal may be late by any time, and needs no lock. Copies with a higher number belong to a backup under way, and stay.

use std::{collections::BTreeSet, path::Path};

use remote_storage::CopyName;

use crate::{
    backups::{Backups, COPIES, HOLDS, MARKS, RECORDS},
    error::{BackupError, ask},
    holds::Hold,
    record::{Summary, Time},
};

impl Backups {
    /// Removes forgotten backups and what killed processes have left; returns the bytes of the removed copies.
    ///
    /// # Errors
    /// The record of a kept backup cannot be read: then nothing is removed. Or the store fails.
    pub fn prune(&self, scratch: &Path) -> Result<u64, BackupError> {
        let newest = self.record(None)?;
        let last = newest.summary().number;
        // Holds are listed after the record is read, and a holder reads the record after it has written its hold.
        let (holds, expired): (Vec<Hold>, Vec<Hold>) =
            self.holds()?.into_iter().partition(|hold| hold.lasts(Time::now()));
        let staying: BTreeSet<u64> =
            newest.kept.iter().map(|backup| backup.number).chain(holds.iter().map(|hold| hold.backup)).collect();
        let mut needed = BTreeSet::new();
        for number in &staying {
            match self.read(*number)? {
                Some(record) => needed.extend(record.copies().map(|copy| copy.name)),
                None if self.is_kept(*number)? => {
                    let text = format!(
                        "the record of backup {number} is missing: `lakebase backup prune --forget {number}` gives it up"
                    );
                    return Err(BackupError::Refused(text));
                }
                // Another process has just removed it.
                None => {}
            }
        }
        let records = self.numbers()?.into_iter().filter(|number| *number < last && !staying.contains(number));
        self.delete(records.map(|number| self.record_key(number)))?;
        let mut copies = self.list::<CopyName>(COPIES)?;
        copies.retain(|name, _| name.backup <= last && !needed.contains(name));
        self.delete(copies.keys().map(|name| name.key(self.cluster)))?;
        self.delete(expired.iter().map(|hold| self.key(HOLDS, hold)))?;
        for name in self.list::<CopyName>(MARKS)?.into_keys().filter(|name| name.backup <= last) {
            let repairable = newest.copies().find(|copy| copy.name == name);
            if repairable.map(|copy| self.check(&copy, scratch)).transpose()?.flatten().is_none() {
                self.delete([self.key(MARKS, name)])?;
            }
        }
        // All names begin with the number of their backup.
        for directory in [RECORDS, COPIES, MARKS, HOLDS] {
            let end = self.key(directory, format_args!("{:016x}", last + 1));
            ask(&self.storage, |storage| storage.remove_unfinished_before(&end))?;
        }
        Ok(copies.values().sum())
    }

    /// Gives up an older backup. Records never change, so the newest backup is written again under the next number.
    ///
    /// # Errors
    /// It is the newest backup, or is not kept; or another process makes a backup at the same time.
    pub fn forget(&self, number: u64) -> Result<(), BackupError> {
        let mut record = self.record(None)?;
        let newest = record.summary();
        if number == newest.number {
            return Err(BackupError::Refused(format!("backup {number} is the newest: make another one first")));
        }
        if record.kept.iter().all(|backup| backup.number != number) {
            return Err(self.lacks(Some(number)));
        }
        record.kept.retain(|backup| ![number, newest.number].contains(&backup.number));
        record.kept.push(Summary { number: newest.number + 1, ..newest });
        self.commit(&record)
    }

    pub(crate) fn is_kept(&self, number: u64) -> Result<bool, BackupError> {
        Ok(self.record(None)?.kept.iter().any(|backup| backup.number == number))
    }
}
