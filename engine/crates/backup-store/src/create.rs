//! Makes a backup: copies the layers that the backups' store lacks, and then writes the record.
//!
//! Backup n names only copies that backup n - 1 names, and copies with the number n. `prune.rs` relies on that.

use std::{num::NonZeroU64, path::PathBuf, thread, time::Duration};

use pgtypes::Lsn;
use remote_storage::{Borrowed, CopyName, Obstacle, RemoteStorage};
use transfer::Progress;

use crate::{
    backups::{Backups, COPIES, QUIET},
    copier::Copier,
    error::{BackupError, ask},
    keep::Keep,
    quiet::Quiet,
    record::{Record, Summary, Time},
    snapshot::Snapshot,
};

/// How often a backup starts again because compaction or another backup was faster. Each round copies only what is still missing.
const ROUNDS_MAX: u32 = 100;

/// How many rounds may end without having copied anything, and the pause after each. Then the backup fails.
const IDLE_ROUNDS_MAX: u32 = 10;
const IDLE_PAUSE: Duration = Duration::from_millis(500);

/// The most backups that are kept: each removal reads all their records. A further one is refused.
const KEPT_MAX: usize = 5000;

/// What to back up, and how.
#[derive(Debug)]
pub struct Create {
    /// The lakebase's own store. It is only read.
    pub source: RemoteStorage,
    pub name: String,
    pub keep: Keep,
    /// How long this backup stays, whatever the policy says.
    pub keep_for: Option<Duration>,
    /// A position, and a Unix time in milliseconds before which no commit behind that position was acknowledged.
    pub committed: Option<(Lsn, u64)>,
    /// Whether to remove the backups that are not kept.
    pub prunes: bool,
    /// A layer whose copy is older is copied again, which gives it a new lock in a bucket with Object Lock.
    pub renew_after: Option<Duration>,
    /// The highest mean rate of the copy.
    pub bytes_per_second_max: Option<NonZeroU64>,
    pub scratch: PathBuf,
}

#[derive(Debug)]
pub struct Created {
    /// The new backup, or the last one if nothing has changed since.
    pub record: Record,
    pub copied_bytes: u64,
    /// What needs a person, although the backup is whole.
    pub warnings: Vec<String>,
}

impl Backups {
    /// Backs up what the lakebase's store has now.
    ///
    /// # Errors
    /// A store fails or is full, or a layer of the lakebase is damaged or lost. The next call goes on with what was copied.
    /// `Stream` if the stream is sealed.
    pub fn create(&self, create: &Create, progress: &dyn Progress) -> Result<Created, BackupError> {
        if ask(&create.source, |source| Borrowed::get(source, self.cluster))?.is_some() {
            return Err(BackupError::Borrowing(self.cluster));
        }
        self.require_unsealed()?;
        let mut copier = Copier::new(self, create, progress);
        let (mut rounds, mut idle_rounds, mut may_make_room) = (1, 0, create.prunes);
        let record = loop {
            let before = copier.copied_bytes();
            match self.round(create, &mut copier) {
                Err(BackupError::Unsettled(_)) if rounds < ROUNDS_MAX && idle_rounds < IDLE_ROUNDS_MAX => rounds += 1,
                Err(full) if full.is_blocked_by(Obstacle::Full) => {
                    let freed = if std::mem::take(&mut may_make_room) { self.make_room(create) } else { Ok(0) };
                    if !matches!(freed, Ok(1..)) {
                        return Err(does_not_fit(&full, freed.err()));
                    }
                }
                record => break record?,
            }
            if copier.copied_bytes() == before {
                idle_rounds += 1;
                thread::sleep(IDLE_PAUSE);
            }
        };
        // The backup is whole, whatever becomes of its mark and of the old ones.
        let unmarked = self.mark_quiet(create, &record.summary()).err();
        let unmarked = unmarked.map(|error| format!("times after the newest commit cannot be restored: {error}"));
        let pruned = create.prunes.then(|| self.prune(&create.scratch));
        let failure = pruned.and_then(|pruned| pruned.map_or_else(Some, |pruned| pruned.refusal));
        let failure = failure.map(|error| match error.is_blocked_by(Obstacle::Locked) {
            true => format!("old backups stay until their lock ends: {error}"),
            false => format!("old backups are not removed: {error}"),
        });
        // Only two backups at the same moment need the condition, so a store without it gets its backups, and a warning.
        let unfenced = (record.summary().number == 1 && copier.copied_bytes() > 0)
            .then(|| remote_storage::block_on(self.storage.require_conditions(&self.cluster.to_string())).err());
        Ok(Created {
            record,
            copied_bytes: copier.copied_bytes(),
            warnings: copier
                .warnings()
                .chain(unmarked)
                .chain(failure)
                .chain(unfenced.flatten().map(|error| error.to_string()))
                .collect(),
        })
    }

    fn mark_quiet(&self, create: &Create, backup: &Summary) -> Result<(), BackupError> {
        match create.committed {
            Some((lsn, unix_ms)) if lsn <= backup.lsn && backup.newest_commit < Time::of_unix_ms(unix_ms) => {
                self.put_empty(&self.key(QUIET, Quiet { backup: backup.number, unix_ms }))
            }
            _ => Ok(()),
        }
    }

    fn round(&self, create: &Create, copier: &mut Copier<'_>) -> Result<Record, BackupError> {
        // The last backup is read before the lakebase, so that a higher number never has an earlier state.
        let last = self.newest()?;
        let (snapshot, branched) = Snapshot::read(&create.source, self.cluster)?;
        let (now, older) = (Time::now(), last.as_ref().map_or(&[][..], |last| &last.kept));
        let number = older.last().map_or(1, |last| last.number + 1);
        let kept_until = create.keep_for.map(|duration| now.after(duration));
        let summary = Summary { kept_until, ..snapshot.summary(number, now, branched) };
        if let Some(last) = &last
            && last.snapshot.manifest.log == snapshot.manifest.log
            && summary.lsn < last.summary().lsn
        {
            return Err(BackupError::Unsettled(format!(
                "the lakebase's store ends at {}, before its last backup ({}): if it was set back, back up to another URL",
                summary.lsn,
                last.summary().lsn
            )));
        }
        let kept = create.keep.apply(&[older, &[summary]].concat(), now);
        if kept.len() > KEPT_MAX {
            return Err(BackupError::Refused(format!(
                "at most {KEPT_MAX} backups can be kept: give --keep-daily or the like"
            )));
        }
        let (copies, sources) = copier.copy_missing(number, &snapshot, last.as_ref())?.into_iter().unzip();
        let record =
            Record { name: create.name.clone(), kept: create.keep.apply(older, now), snapshot, copies, sources };
        if last.as_ref() == Some(&record) && kept_until.is_none() {
            return Ok(record);
        }
        let record = Record { kept, ..record };
        // The copy may have taken hours. A seal can still come between these two steps.
        self.require_unsealed()?;
        self.commit(&record).map(|()| record)
    }

    /// Removes what a full store need not have even if the new backup fails; returns how many bytes that was.
    fn make_room(&self, create: &Create) -> Result<u64, BackupError> {
        let Some(last) = self.newest()? else { return Ok(0) };
        let mut kept = create.keep.apply(&last.kept, Time::now());
        last.kept
            .iter()
            .filter(|backup| !kept.contains(backup))
            .try_for_each(|backup| self.put_forgotten(backup.number))?;
        let freed = self.prune(&create.scratch)?.bytes;
        let (newest, layers) = (last.summary(), Snapshot::read(&create.source, self.cluster)?.0.layers());
        let is_outdated = |name: &CopyName| name.backup > newest.number && !layers.contains_key(&name.layer);
        if freed > 0 || !self.list::<CopyName>(COPIES)?.keys().any(is_outdated) {
            return Ok(freed);
        }
        // Failed attempts have copied layers that compaction has replaced since. Those copies can go only when their number is
        // taken, so the newest backup is written again under it. A backup that was kept on request keeps its own number, too.
        kept.pop_if(|backup| backup.kept_until.is_none());
        kept.push(Summary { number: newest.number + 1, kept_until: None, ..newest });
        self.commit(&Record { kept, ..last })?;
        Ok(self.prune(&create.scratch)?.bytes)
    }
}

fn does_not_fit(full: &BackupError, removal: Option<BackupError>) -> BackupError {
    let removal =
        removal.map_or_else(String::new, |error| format!("; the removal of old backups failed, too: {error}"));
    BackupError::Refused(format!(
        "the backup does not fit: enlarge the store, lower `keep`, or use `lakebase backup prune --forget N`: {full}{removal}"
    ))
}
