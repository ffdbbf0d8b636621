//! Chooses a backup, and makes it readable for a page server in this process. For `backup restore` and `export --backup`.

use std::path::{Path, PathBuf};

use backup_store::{
    BackupError, Backups, Reach, ReadingHold, Record, Replay, Summary, Time, choose, is_behind_newest, nearest_earlier,
    other_log_at,
};
use pgtypes::ClusterId;
use remote_storage::{ClusterDescription, RemoteStorage};
use transfer::{Progress, Scratch, export::Moment};

use crate::stored_shards::Failure;

/// How often a newer backup may appear before the newest is held. Then a replay may miss objects, and says so.
const HOLD_ATTEMPTS_MAX: u32 = 3;

/// A backup, and how far to read it.
pub(crate) struct ChosenBackup {
    pub(crate) backups: Backups,
    pub(crate) record: Record,
    /// `None`: all of it.
    pub(crate) at: Option<Moment>,
    /// `None`: the backup is read without the stream.
    pub(crate) reach: Option<Reach>,
    /// The backups among which it was chosen.
    kept: Vec<Summary>,
}

/// A lakebase in a scratch directory that reads all its layers from a backup.
pub(crate) struct MountedBackup {
    pub(crate) url: String,
    pub(crate) description: ClusterDescription,
    pub(crate) scratch: Scratch,
}

impl MountedBackup {
    /// The local store for the objects that its page server writes.
    pub(crate) fn written(&self) -> PathBuf {
        self.scratch.path().join("written")
    }
}

impl ChosenBackup {
    /// Like [`ChosenBackup::choose`], and holds the backup and its stream against pruning.
    pub(crate) fn choose_and_hold(
        backups: &Backups,
        number: Option<u64>,
        at: Option<Moment>,
    ) -> Result<(ChosenBackup, ReadingHold), Failure> {
        let mut attempt = 1;
        loop {
            let chosen = ChosenBackup::choose(backups.clone(), number, at)?;
            let hold = backups.hold_for_reading(&chosen.record)?;
            // Pruning that has not seen the hold keeps only the stream of the newest backup.
            let is_held = chosen.reach.is_none() || backups.newest_number()? == Some(chosen.record.summary().number);
            if is_held || attempt == HOLD_ATTEMPTS_MAX {
                return Ok((chosen, hold));
            }
            attempt += 1;
        }
    }

    /// Takes backup `number`, or else the one that has `at`, or else the newest with the stream. The newest backup's number with
    /// a moment behind that backup means the stream, too.
    pub(crate) fn choose(backups: Backups, number: Option<u64>, at: Option<Moment>) -> Result<ChosenBackup, Failure> {
        let record = backups.record(number)?;
        let own = record.summary().number;
        let has_stream = number.is_none() || (at.is_some() && backups.newest_number()? == number);
        let reach = || match if has_stream { backups.reach(&record, None) } else { Ok(None) } {
            Err(damage @ BackupError::StreamDamaged { .. }) => Err(BackupError::Refused(format!(
                "{damage}; restore backup {own} alone with --number, or remove that object to give it up. It may be a seal or an \
                 end: remove it only if no standby has taken over and no planned move has begun"
            ))),
            reach => reach,
        };
        let Some(at) = at else { return Ok(ChosenBackup { reach: reach()?, backups, record, at, kept: Vec::new() }) };
        // A number settles which log is meant.
        let named = Summary { branched: None, ..record.summary() };
        let among = if number.is_some() { vec![named] } else { record.kept.clone() };
        if let Moment::Position(lsn) = at
            && let Some(other) = other_log_at(&among, lsn)
            && reach()?.is_some_and(|reach| lsn <= reach.lsn())
        {
            return Err(format!(
                "backup {other} and the stream of backup {own} have position {lsn}, with a restore in place between them: name the \
                 backup's number, too"
            )
            .into());
        }
        let refusal = match choose(&among, &backups.quiet_marks()?, at) {
            Ok(choice) => {
                let chosen = backups.record(Some(choice.number))?;
                return Ok(ChosenBackup { record: chosen, backups, at: choice.at, reach: None, kept: record.kept });
            }
            Err(refusal) => refusal,
        };
        let reach = if is_behind_newest(&among, at) { reach()? } else { None }.ok_or(refusal)?;
        let is_reached = match at {
            Moment::Position(lsn) => lsn <= reach.lsn(),
            Moment::Time(time) => Some(Time::of_postgres(time)) <= reach.complete_at(),
        };
        if !is_reached {
            return Err(
                format!("the moment is after all that is backed up: {reach}; give an earlier one, or none").into()
            );
        }
        Ok(ChosenBackup { backups, at: Some(at), reach: Some(reach), kept: record.kept.clone(), record })
    }

    /// The WAL to replay over the backup, if there is any. Says how far it reaches.
    pub(crate) fn replay(&self, progress: &dyn Progress) -> Result<Option<Replay>, Failure> {
        let Some(reach) = &self.reach else { return Ok(None) };
        eprintln!("lakebase: {reach}");
        let replay = self.backups.replay(reach)?;
        if let Some(replay) = &replay {
            progress.wait(&format!("replaying up to {} MiB of WAL", replay.bytes().div_ceil(1 << 20)));
        }
        Ok(replay)
    }

    /// Mounts the backup as lakebase `cluster`, below `scratch`.
    pub(crate) fn mount(&self, cluster: ClusterId, scratch: &Path) -> Result<MountedBackup, Failure> {
        let scratch = Scratch::create(&std::path::absolute(scratch)?, cluster)?;
        let url = format!("file://{}/objects", scratch.path().display());
        let description = self.backups.mount(&self.record, &RemoteStorage::open(&url)?, cluster)?;
        Ok(MountedBackup { url, description, scratch })
    }

    /// Adds the backup's number to a failure of reading it, and for a moment before its history the backup to take instead.
    pub(crate) fn explain(&self, failure: impl std::fmt::Display) -> Failure {
        let (number, failure) = (self.record.summary().number, failure.to_string());
        let Some(at) = self.at.filter(|_| failure.contains("before the history")) else {
            return format!("backup {number}: {failure}; `lakebase backup list` shows all backups").into();
        };
        // The page server's advice is for a running lakebase.
        let fact = failure.find("): ").map_or(&*failure, |end| &failure[..=end]);
        format!("backup {number}: {fact}: {}", nearest_earlier(&self.kept, at)).into()
    }
}
