//! Holds: empty objects that keep a backup from removal while it is read, even if the policy forgets it meanwhile.

use std::{fmt, str::FromStr};

use pgtypes::ClusterId;

use crate::{
    backups::{Backups, HOLDS},
    error::BackupError,
    record::{Record, Time},
};

/// How long the hold of a verification or an export outlives a process that was killed. A reader that takes longer may fail.
const READING_SECONDS: i64 = 2 * 86_400;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Hold {
    /// Number of the backup.
    pub backup: u64,
    /// The restored lakebase that borrows its layers, or a random UUID.
    pub holder: ClusterId,
    /// Unix seconds; 0 for a restored lakebase, whose data must not depend on a clock.
    pub expires: i64,
}

/// Holds a backup until it is dropped, unless its store takes no writes.
#[derive(Debug)]
#[must_use]
pub struct ReadingHold {
    backups: Backups,
    hold: Option<Hold>,
}

impl Backups {
    /// All holds, expired or not.
    ///
    /// # Errors
    /// The store fails.
    pub fn holds(&self) -> Result<Vec<Hold>, BackupError> {
        Ok(self.list(HOLDS)?.into_keys().collect())
    }

    /// Holds a backup for a reader that only fails if the backup is removed.
    ///
    /// # Errors
    /// The backup is forgotten already.
    pub fn hold_for_reading(&self, record: &Record) -> Result<ReadingHold, BackupError> {
        let (backup, holder) = (record.summary().number, ClusterId(uuid::Uuid::new_v4().into_bytes()));
        let hold = Hold { backup, holder, expires: Time::now().unix_seconds() + READING_SECONDS };
        // A store that is full, or keys that may only read, must not prevent a restore.
        let put = self.put_hold(hold).inspect_err(|error| tracing::info!(%error, "the backup is read without a hold"));
        let guard = ReadingHold { backups: self.clone(), hold: put.is_ok().then_some(hold) };
        match self.is_kept(backup) {
            // A damaged newest record stops all removals, and must not keep older backups from being read.
            Ok(true) | Err(BackupError::Record { .. }) => Ok(guard),
            Ok(false) => Err(self.lacks(Some(backup))),
            Err(error) => Err(error),
        }
    }

    /// Ends the holds of `holder`; returns how many there were.
    ///
    /// # Errors
    /// The store fails.
    pub fn release(&self, holder: ClusterId) -> Result<usize, BackupError> {
        let holds: Vec<Hold> = self.holds()?.into_iter().filter(|hold| hold.holder == holder).collect();
        self.delete(holds.iter().map(|hold| self.key(HOLDS, hold))).map(|()| holds.len())
    }

    pub(crate) fn put_hold(&self, hold: Hold) -> Result<(), BackupError> {
        self.put_empty(&self.key(HOLDS, hold))
    }
}

impl ReadingHold {
    /// `false` if the store took no hold.
    pub fn is_held(&self) -> bool {
        self.hold.is_some()
    }
}

impl Drop for ReadingHold {
    fn drop(&mut self) {
        if let Err(error) = self.backups.delete(self.hold.map(|hold| self.backups.key(HOLDS, hold))) {
            tracing::info!(%error, "the hold on a backup stays until it expires");
        }
    }
}

impl Hold {
    pub(crate) fn lasts(&self, now: Time) -> bool {
        self.expires == 0 || now.unix_seconds() < self.expires
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}_{}_{}", self.backup, self.holder, self.expires)
    }
}

impl FromStr for Hold {
    type Err = ();

    fn from_str(text: &str) -> Result<Hold, ()> {
        let [backup, holder, expires] = text.split('_').collect::<Vec<_>>()[..] else { return Err(()) };
        let backup = u64::from_str_radix(backup, 16).map_err(drop)?;
        Ok(Hold { backup, holder: holder.parse().map_err(drop)?, expires: expires.parse().map_err(drop)? })
    }
}
