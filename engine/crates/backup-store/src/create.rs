//! Makes a backup: copies the layers that the backups' store lacks, and then writes the record.
//!
//! Backup n names only copies that backup n - 1 names, and copies with the number n. `prune.rs` relies on that.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    num::NonZeroU64,
    path::PathBuf,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use remote_storage::{Borrowed, CopyName, RemoteStorage, StoredCopy};
use transfer::Progress;

use crate::{
    backups::{Backups, COPIES, MARKS},
    error::{BackupError, ask},
    keep::Keep,
    layer_copy::{Download, for_each_copy},
    pace::Pace,
    record::{Record, Time},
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
}

/// A backup under way.
struct Run<'a> {
    backups: &'a Backups,
    create: &'a Create,
    progress: &'a dyn Progress,
    pace: Option<Pace>,
    began: Time,
    copied_bytes: AtomicU64,
}

impl Backups {
    /// Backs up what the lakebase's store has now. Removes no old backup: see [`Backups::prune`].
    ///
    /// # Errors
    /// A store fails, or a layer of the lakebase is damaged or lost. The next call goes on with what was copied.
    pub fn create(&self, create: &Create, progress: &dyn Progress) -> Result<Created, BackupError> {
        if ask(&create.source, |source| Borrowed::get(source, self.cluster))?.is_some() {
            return Err(BackupError::Borrowing(self.cluster));
        }
        let pace = create.bytes_per_second_max.map(Pace::new);
        let run = Run { backups: self, create, progress, pace, began: Time::now(), copied_bytes: AtomicU64::new(0) };
        let copied_bytes = || run.copied_bytes.load(Ordering::Relaxed);
        let (mut rounds, mut idle_rounds) = (1, 0);
        loop {
            let before = copied_bytes();
            match run.round() {
                Err(BackupError::Unsettled(_)) if rounds < ROUNDS_MAX && idle_rounds < IDLE_ROUNDS_MAX => rounds += 1,
                record => return Ok(Created { record: record?, copied_bytes: copied_bytes() }),
            }
            if copied_bytes() == before {
                idle_rounds += 1;
                thread::sleep(IDLE_PAUSE);
            }
        }
    }
}

impl Run<'_> {
    fn round(&self) -> Result<Record, BackupError> {
        // The last backup is read before the lakebase, so that a higher number never has an earlier state.
        let last = self.backups.newest()?;
        let (snapshot, branched) = Snapshot::read(&self.create.source, self.backups.cluster)?;
        let record = self.plan(last.as_ref(), snapshot, branched)?;
        self.copy_missing(&record)?;
        if last.as_ref() != Some(&record) {
            self.backups.commit(&record)?;
        }
        Ok(record)
    }

    /// The record that follows `last`, or `last` itself if it has all of `snapshot`.
    fn plan(&self, last: Option<&Record>, snapshot: Snapshot, branched: Option<Time>) -> Result<Record, BackupError> {
        let Create { name, keep, renew_after, .. } = self.create;
        let summary = snapshot.summary(last.map_or(1, |last| last.summary().number + 1), Time::now(), branched);
        let made = self.began.unix_seconds();
        let is_fresh = |copy: &StoredCopy| renew_after.is_none_or(|age| made - copy.made < age.as_secs() as i64);
        let reusable = last.into_iter().flat_map(Record::copies).filter(is_fresh);
        let reusable: BTreeMap<_, _> = reusable.map(|copy| (copy.name.layer, copy)).collect();
        let copy_of = |(layer, bytes)| match reusable.get(&layer) {
            Some(copy) if copy.bytes == bytes => *copy,
            _ => StoredCopy { name: CopyName { backup: summary.number, layer }, bytes, made },
        };
        let copies = snapshot.layers().into_iter().map(copy_of).collect();
        let older = last.map_or(&[][..], |last| &last.kept);
        let record = Record { name: name.clone(), kept: keep.apply(older), snapshot, copies };
        match last {
            Some(last) if *last == record => return Ok(record),
            Some(last)
                if last.snapshot.manifest.log == record.snapshot.manifest.log && summary.lsn < last.summary().lsn =>
            {
                return Err(BackupError::Unsettled(format!(
                    "the lakebase's store ends at {}, before its last backup ({}): if it was set back, back up to another URL",
                    summary.lsn,
                    last.summary().lsn
                )));
            }
            _ => {}
        }
        let kept = keep.apply(&[older, &[summary]].concat());
        if kept.len() > KEPT_MAX {
            return Err(BackupError::Refused(format!(
                "at most {KEPT_MAX} backups can be kept: give --keep-daily or the like"
            )));
        }
        Ok(Record { kept, ..record })
    }

    /// Makes the copies of `record` that are missing, and repairs those that a proof has marked.
    fn copy_missing(&self, record: &Record) -> Result<(), BackupError> {
        let (stored, marked) = (self.backups.list::<CopyName>(COPIES)?, self.backups.list::<CopyName>(MARKS)?);
        let is_due = |copy: &StoredCopy| stored.get(&copy.name) != Some(&copy.bytes) || marked.contains_key(&copy.name);
        let mut due: Vec<StoredCopy> = record.copies().filter(is_due).collect();
        // The newest layers come first, since compaction replaces them first.
        due.sort_by_key(|copy| Reverse((copy.name.layer.generation, copy.name.layer.number)));
        let gone = OnceLock::new();
        for_each_copy("backup", &due, self.progress, |copy| match self.copy(copy) {
            // The next round needs most of the other layers, too.
            Err(error) if error.is_not_found() => {
                gone.get_or_init(|| format!("{error}, although a manifest names this layer"));
                Ok(())
            }
            copied => copied,
        })?;
        gone.into_inner().map_or(Ok(()), |cause| Err(BackupError::Unsettled(cause)))
    }

    fn copy(&self, copy: &StoredCopy) -> Result<(), BackupError> {
        let (Backups { storage, cluster }, Create { source, scratch, .. }) = (self.backups, self.create);
        if let Some(pace) = &self.pace {
            pace.wait(copy.bytes, self.progress)?;
        }
        let download = Download::fetch(source, &copy.name.layer_key(*cluster), copy, scratch)?;
        download.check()?;
        let key = copy.name.key(*cluster);
        // Only a damaged copy is replaced: nothing in the lakebase's store may change what older backups have.
        if !download.upload(storage, &key)? && self.backups.check(copy, scratch)?.is_some() {
            download.replace(storage, &key)?;
        }
        self.copied_bytes.fetch_add(copy.bytes, Ordering::Relaxed);
        Ok(())
    }
}
