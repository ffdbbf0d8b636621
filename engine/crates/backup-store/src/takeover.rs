//! Checks whether a takeover would find all objects that it needs. A standby's look, the seal and the end of a planned move all
//! call this before they decide. It reads lists and headers; damage within an object is left to a verification.

use std::collections::BTreeMap;

use remote_storage::CopyName;

use crate::{
    backups::{Backups, COPIES},
    error::BackupError,
    record::Record,
    replay::{First, Reach},
};

/// How often a new backup may overtake the check. Then the last result counts.
const CHECKS_MAX: u32 = 3;

impl Backups {
    /// How far a takeover would get with the newest backup: to the end of the stream, or to [`Reach::missing`].
    ///
    /// # Errors
    /// There is no stream, the newest record is damaged, a layer is missing or archived, or the store fails.
    pub fn check_takeover(&self) -> Result<Reach, BackupError> {
        let mut checks = 1;
        loop {
            let record = self.record(None)?;
            let checked = self.check_backup_and_stream(&record);
            let is_whole = checked.as_ref().is_ok_and(|reach| reach.missing.is_none());
            // A newer backup prunes what only this one needs.
            if is_whole || checks == CHECKS_MAX || self.newest_number()? == Some(record.summary().number) {
                return checked;
            }
            checks += 1;
        }
    }

    /// Lets `reach` end before the first object that its replay needs and the store lacks, if there is one.
    ///
    /// # Errors
    /// The store fails.
    pub fn before_missing(&self, reach: Reach) -> Result<Reach, BackupError> {
        let Some(last) = reach.last.filter(|last| last.end > reach.backup.lsn) else { return Ok(reach) };
        let (listed, First::Found(first) | First::Lost(first)) = self.objects_from(&last, reach.backup.lsn)?;
        let Some(missing) = (first..last.number).find(|number| !listed.contains_key(number)) else { return Ok(reach) };
        let before = if missing > first { Some(self.stream_header(missing - 1)?) } else { None };
        // Objects without WAL at the end of the stream are not read.
        let is_needed = before.is_none_or(|before| before.end < last.end);
        Ok(if is_needed { Reach { last: before, missing: Some(missing), ..reach } } else { reach })
    }

    fn check_backup_and_stream(&self, record: &Record) -> Result<Reach, BackupError> {
        let stored: BTreeMap<CopyName, u64> = self.list(COPIES)?;
        let lost = record.copies().find(|copy| !stored.contains_key(&copy.name)).map(|copy| (copy.name, "missing"));
        let archived = self.archived_by_sample(&record.copies, |_| false)?.pop_first().map(|name| (name, "archived"));
        if let Some((name, state)) = lost.or(archived) {
            return Err(BackupError::Refused(format!(
                "a layer of backup {} is {state}: {}; bring it back, or make a new backup at the source. If neither is possible, \
                 restore an earlier backup",
                record.summary().number,
                self.storage.url_of(&name.key(self.cluster))
            )));
        }
        let no_stream = || BackupError::Refused("these backups have no stream: start a shipper".to_owned());
        self.before_missing(self.reach(record, None)?.ok_or_else(no_stream)?)
    }
}
