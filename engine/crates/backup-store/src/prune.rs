//! Removes the objects that no backup needs. Reads only the backups' store, so it can run elsewhere, with other keys.
//!
//! Once backup n exists, a copy with a number up to n that it does not name is never named by a later one (`create.rs`). So a
//! removal may be late by any time, and needs no lock. Copies with a higher number belong to a backup under way, and stay.

use std::{collections::BTreeSet, ops::Range, path::Path};

use backup_stream::end_of_removable;
use remote_storage::{CopyName, Obstacle};

use crate::{
    backups::{Backups, COPIES, FORGOTTEN, HOLDS, MARKS, PROBES, QUIET, RECORDS, STREAM},
    error::{BackupError, ask},
    holds::Hold,
    probes::{PROBES_KEPT, Probe},
    record::{Record, Time},
    replay::First,
};

/// After so many records that cannot be deleted, all later backups count as kept: locks end in the order of age, and a month of
/// them may cover tens of thousands of records.
const REFUSED_RECORDS_MAX: usize = 16;

/// So many of the stream's newest objects stay. In a versioned bucket, a list that wants more keys than there are objects goes
/// through all deleted ones. The shipper asks for one key, that of preview 4 for four, and a store may look one further.
const STREAM_KEPT: u64 = 8;
/// Objects of the stream that are listed at once: a few more than make a backup due.
const STREAM_LISTED: usize = 5000;
/// Objects of the stream that are deleted at once. At most what a store takes in one request, so that it tries them all.
const STREAM_BATCH: usize = 1000;

/// The result of a removal.
#[derive(Debug, Default)]
pub struct Pruned {
    /// The length of the removed copies and objects of the stream.
    pub bytes: u64,
    /// The first deletion that the store has refused, for a lock or for missing rights.
    pub refusal: Option<BackupError>,
}

impl Backups {
    /// Removes forgotten backups and what killed processes have left. A backup whose record the store will not delete stays whole.
    ///
    /// # Errors
    /// The record of a kept backup cannot be read: then nothing is removed. Or the store fails.
    pub fn prune(&self, scratch: &Path) -> Result<Pruned, BackupError> {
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
        let (mut pruned, mut refused, mut through) = (Pruned::default(), 0, last);
        for number in self.numbers()?.into_iter().filter(|number| *number < last && !staying.contains(number)) {
            if !self.try_delete([self.record_key(number)], &mut pruned)? {
                match self.read(number) {
                    // Nothing can be restored from a damaged record.
                    Err(BackupError::Record { .. }) => continue,
                    record => needed.extend(record?.iter().flat_map(|record| &record.copies).map(|copy| copy.name)),
                }
                refused += 1;
            }
            if refused == REFUSED_RECORDS_MAX {
                through = number;
                break;
            }
        }
        let mut copies = self.list::<CopyName>(COPIES)?;
        copies.retain(|name, _| name.backup <= through && !needed.contains(name));
        if !self.try_delete(copies.keys().map(|name| name.key(self.cluster)), &mut pruned)? {
            let left = self.list::<CopyName>(COPIES)?;
            copies.retain(|name, _| !left.contains_key(name));
        }
        pruned.bytes = copies.values().sum();
        self.try_delete(expired.iter().map(|hold| self.key(HOLDS, hold)), &mut pruned)?;
        // Each backup that stays keeps its latest mark.
        let (mut outdated, mut seen) = (self.quiet_marks()?, BTreeSet::new());
        outdated.reverse();
        outdated.retain(|mark| !seen.insert(mark.backup) || (mark.backup < through && !staying.contains(&mark.backup)));
        self.try_delete(outdated.iter().map(|mark| self.key(QUIET, mark)), &mut pruned)?;
        // A backup that the newest record does not list is never listed again.
        let mut unlisted = self.numbers_before(FORGOTTEN)?;
        if !unlisted.is_empty()
            && let Some(stored) = self.read(last)?
        {
            unlisted.retain(|number| *number < last && stored.kept.iter().all(|backup| backup.number != *number));
            self.try_delete(unlisted.iter().map(|number| self.record_key(*number) + FORGOTTEN), &mut pruned)?;
        }
        for name in self.list::<CopyName>(MARKS)?.into_keys().filter(|name| name.backup <= last) {
            let repairable = newest.copies().find(|copy| copy.name == name);
            if repairable.map(|copy| self.check(&copy, scratch)).transpose()?.flatten().is_none() {
                self.try_delete([self.key(MARKS, name)], &mut pruned)?;
            }
        }
        // All names begin with the number of their backup.
        for directory in [RECORDS, COPIES, MARKS, HOLDS, QUIET] {
            let end = self.key(directory, format_args!("{:016x}", last + 1));
            ask(&self.storage, |storage| storage.remove_unfinished_before(&end))?;
        }
        let probes = self.list::<Probe>(PROBES)?.into_keys().rev().skip(PROBES_KEPT);
        self.try_delete(probes.map(|probe| self.key(PROBES, probe)), &mut pruned)?;
        self.prune_stream(&newest, &holds, &mut pruned)?;
        Ok(pruned)
    }

    /// Removes the objects of the stream before the newest backup, and before those that readers hold. An older backup is restored
    /// without the stream, and a restored lakebase has the stream's WAL in layers of its own.
    fn prune_stream(&self, newest: &Record, holds: &[Hold], pruned: &mut Pruned) -> Result<(), BackupError> {
        let last_number = self.stream().newest()?.number;
        if last_number == 0 {
            return Ok(());
        }
        let first_needed = |record: &Record| -> Result<Option<u64>, BackupError> {
            let Some(last) = self.reach(record, None)?.and_then(|reach| reach.last) else { return Ok(None) };
            Ok(match self.objects_from(&last, record.summary().lsn)?.1 {
                First::Found(number) => Some(number),
                First::Lost(_) => None,
            })
        };
        // Until a backup has a place in the stream, it is unknown which objects are older.
        let Some(mut first) = first_needed(newest)? else { return Ok(()) };
        for hold in holds.iter().filter(|hold| hold.expires != 0) {
            let held = self.read(hold.backup)?.as_ref().map(first_needed).transpose()?;
            first = held.flatten().map_or(first, |held| held.min(first));
        }
        // Among the newest is the provisional seal, which the repeated restore of a standby names after it has confirmed that seal.
        let first = first.min((last_number + 1).saturating_sub(STREAM_KEPT));
        self.remove_objects(1..end_of_removable(first, last_number), pruned)?;
        // All names are below this one.
        let end = self.key(STREAM, 'g');
        ask(&self.storage, |storage| storage.remove_unfinished_before(&end))
    }

    /// Removes the objects of the stream with these numbers, oldest first; returns whether to go on with newer ones. It stops when
    /// a full batch is refused, since locks end in the order of age. Fewer objects may be under a legal hold, which has no end.
    ///
    /// A list begins with the newest object, and a lock may cover millions. So the older numbers are halved until a list has all
    /// their objects: the depth is at most 64.
    fn remove_objects(&self, numbers: Range<u64>, pruned: &mut Pruned) -> Result<bool, BackupError> {
        if numbers.is_empty() {
            return Ok(true);
        }
        let (mut listed, has_more) = self.objects_below(numbers.end, STREAM_LISTED)?;
        listed.retain(|number, _| numbers.contains(number));
        if has_more && let Some(lowest) = listed.keys().next().copied() {
            let middle = numbers.start.midpoint(lowest);
            if !self.remove_objects(numbers.start..middle, pruned)? || !self.remove_objects(middle..lowest, pruned)? {
                return Ok(false);
            }
        }
        for batch in Vec::from_iter(listed).chunks(STREAM_BATCH) {
            let mut gone = batch.to_vec();
            if !self.try_delete(batch.iter().map(|(number, _)| self.stream_key(*number)), pruned)? {
                let (left, _) = self.objects_below(batch[batch.len() - 1].0 + 1, batch.len())?;
                gone.retain(|(number, _)| !left.contains_key(number));
            }
            pruned.bytes += gone.iter().map(|(_, bytes)| bytes).sum::<u64>();
            if gone.is_empty() && batch.len() == STREAM_BATCH {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether all objects are gone. A refusal is noted in `pruned`.
    fn try_delete(&self, keys: impl IntoIterator<Item = String>, pruned: &mut Pruned) -> Result<bool, BackupError> {
        match self.delete(keys) {
            Err(refusal) if refusal.is_denied() || refusal.is_blocked_by(Obstacle::Locked) => {
                pruned.refusal.get_or_insert(refusal);
                Ok(false)
            }
            deleted => deleted.map(|()| true),
        }
    }

    /// Gives up an older backup.
    ///
    /// # Errors
    /// It is the newest backup, or is not kept.
    pub fn forget(&self, number: u64) -> Result<(), BackupError> {
        let record = self.record(None)?;
        let newest = record.summary();
        if number == newest.number {
            return Err(BackupError::Refused(format!("backup {number} is the newest: make another one first")));
        }
        if record.kept.iter().all(|backup| backup.number != number) {
            return Err(self.lacks(Some(number)));
        }
        self.put_forgotten(number)
    }

    pub(crate) fn put_forgotten(&self, number: u64) -> Result<(), BackupError> {
        self.put_empty(&(self.record_key(number) + FORGOTTEN))
    }

    pub(crate) fn is_kept(&self, number: u64) -> Result<bool, BackupError> {
        Ok(self.record(None)?.kept.iter().any(|backup| backup.number == number))
    }
}
