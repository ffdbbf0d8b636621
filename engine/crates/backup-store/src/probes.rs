//! Probes: empty objects by which a standby finds out whether its source reads the bucket that a seal would go to.
//!
//! A standby that reads a replica of the source's bucket gets the whole stream, but its seal never stops the source. So the standby
//! writes a probe, and the shipper writes an echo beside each probe that it finds. Replication in both directions carries probes and
//! echoes, too, and is not detected.

use std::{collections::BTreeSet, fmt, str::FromStr};

use backup_stream::{Header, name_of, number_of};
use pgtypes::ClusterId;
use remote_storage::{PutNew, StorageError};

use crate::{
    backups::{Backups, PROBES},
    error::{BackupError, ask},
};

/// A probe counts as unanswered after this many times [`echo_interval`]: the shipper may miss two turns.
const UNANSWERED_TURNS: u64 = 3;
/// Only this many of the newest probes and echoes are read, and pruning removes the others.
pub(crate) const PROBES_KEPT: usize = 64;

/// A probe or its echo. Like those of the stream, the names list the newest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Probe {
    /// The newest object of the stream when the probe was written. So a source that is down or asleep gets no further probes.
    object: u64,
    /// Tells standbys apart: another one may read the source's own bucket, whose probes and echoes are replicated.
    standby: ClusterId,
    is_echo: bool,
}

impl Backups {
    /// Writes a probe of `standby`, for a stream whose newest object has the number `object`.
    ///
    /// # Errors
    /// A seal could not be written either: the keys may not write, or the store lets two processes create one object.
    pub fn write_probe(&self, standby: ClusterId, object: u64) -> Result<(), BackupError> {
        let key = &self.key(PROBES, Probe { object, standby, is_echo: false });
        ask(&self.storage, |storage| async move {
            storage.put_new(key, Vec::new()).await?;
            // Other bytes, so that a repeated request cannot take the probe for its own work.
            match storage.put_new(key, vec![b'\n']).await? {
                PutNew::AlreadyThere { .. } => Ok(()),
                PutNew::Created => Err(StorageError::IgnoresConditions { url: storage.url().to_owned() }),
            }
        })
    }

    /// Whether the shipper echoes the probes of `standby`, by the newest one for which it has had time; `None` if there is none.
    ///
    /// # Errors
    /// The store fails.
    pub fn is_echoed(&self, standby: ClusterId, newest: &Header) -> Result<Option<bool>, BackupError> {
        Ok(verdict(&self.newest_probes()?, standby, newest))
    }

    /// Writes the echoes that are missing. Only a shipper may call this.
    ///
    /// # Errors
    /// The store fails.
    pub fn echo_probes(&self) -> Result<(), BackupError> {
        let (probes, mut standbys) = (self.newest_probes()?, BTreeSet::new());
        // The newest probe of each standby is enough.
        let newest = probes.iter().rev().filter(|probe| standbys.insert(probe.standby));
        newest
            .filter(|probe| !probe.is_echo)
            .try_for_each(|probe| self.put_empty(&self.key(PROBES, Probe { is_echo: true, ..*probe })))
    }

    fn newest_probes(&self) -> Result<BTreeSet<Probe>, BackupError> {
        let prefix = self.key(PROBES, "");
        let objects = ask(&self.storage, |storage| storage.list_first(prefix.trim_end_matches('/'), PROBES_KEPT))?;
        Ok(objects.iter().filter_map(|object| object.key.strip_prefix(&prefix)?.parse().ok()).collect())
    }
}

/// A shipper looks for probes once in so many objects. Each look costs as much as an object, so it is frequent only where a promotion
/// waits for an echo to state the bound of `maxLoss`.
pub fn echo_interval(newest: &Header) -> u64 {
    if newest.max_loss_ms == 0 { 20 } else { 4 }
}

fn verdict(probes: &BTreeSet<Probe>, standby: ClusterId, newest: &Header) -> Option<bool> {
    let objects = UNANSWERED_TURNS * echo_interval(newest);
    let is_decided = |probe: &&Probe| probe.is_echo || newest.number.saturating_sub(probe.object) >= objects;
    probes.iter().rev().filter(|probe| probe.standby == standby).find(is_decided).map(|probe| probe.is_echo)
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}", name_of(self.object), self.standby, if self.is_echo { "echo" } else { "probe" })
    }
}

impl FromStr for Probe {
    type Err = ();

    fn from_str(text: &str) -> Result<Probe, ()> {
        let [object, standby, kind @ ("echo" | "probe")] = text.split('_').collect::<Vec<_>>()[..] else {
            return Err(());
        };
        Ok(Probe {
            object: number_of(object).ok_or(())?,
            standby: standby.parse().map_err(drop)?,
            is_echo: kind == "echo",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_own_probe_that_the_shipper_had_time_for_decides() {
        let (own, other) = (ClusterId([1; 16]), ClusterId([2; 16]));
        let probes = [(10, own, false), (10, own, true), (70, own, false), (75, other, false), (75, other, true)];
        let probes = probes.map(|(object, standby, is_echo)| Probe { object, standby, is_echo }).into();
        let newest = |number, max_loss_ms| Header { number, max_loss_ms, ..Header::before_first(own) };
        assert_eq!([Some(true), Some(false)], [81, 82].map(|number| verdict(&probes, own, &newest(number, 5000))));
        assert_eq!([Some(true), Some(false)], [129, 130].map(|number| verdict(&probes, own, &newest(number, 0))));
        assert_eq!(None, verdict(&probes, ClusterId([3; 16]), &newest(200, 0)));
    }
}
