//! The thread that watches the backups, and echoes the probes of standbys. It blocks. Its lists may take minutes in a versioned
//! bucket, so the stream does not wait for them.

use std::{
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use backup_store::{BackupError, Backups, echo_interval};
use backup_stream::{Header, Kind};

use crate::{
    process::{Part, Process},
    state::{BackupEnd, OBJECTS_MAX},
};

const PAUSE: Duration = Duration::from_millis(500);
/// How often to list the backups, and how often to look while one is due or the list has failed.
const BACKUPS_INTERVAL: Duration = Duration::from_secs(60);
const DUE_INTERVAL: Duration = Duration::from_secs(2);
/// How long the stream waits for the first look for a backup.
const FIRST_READ_WAIT: Duration = Duration::from_secs(5);

struct Watcher {
    process: Arc<Process>,
    backups: Backups,
    /// When a new backup was last looked for.
    backups_asked: Option<Instant>,
    /// When the backups were last listed; `None` if that failed.
    backups_listed: Option<Instant>,
    /// Number of the newest object in the last round.
    last_number: u64,
}

/// Watches on a thread of its own until the stream is sealed. Waits a while for the newest backup, at which a new stream begins.
pub fn start_watching(process: Arc<Process>, newest: Header) -> JoinHandle<()> {
    let backups = Backups::new(process.storage.clone(), process.config.cluster);
    let mut watcher = Watcher { process, backups, backups_asked: None, backups_listed: None, last_number: 0 };
    let (reading, read) = mpsc::sync_channel::<()>(0);
    let watching = thread::spawn(move || {
        watcher.read_backups(&newest);
        drop(reading);
        watcher.watch();
    });
    if read.recv_timeout(FIRST_READ_WAIT) == Err(mpsc::RecvTimeoutError::Timeout) {
        tracing::info!("the backups are slow to list: the stream goes on meanwhile");
    }
    watching
}

impl Watcher {
    fn watch(mut self) {
        loop {
            thread::sleep(PAUSE);
            let Some(newest) = self.process.state().newest() else { continue };
            if matches!(newest.kind, Kind::Seal { .. }) {
                return;
            }
            self.read_backups(&newest);
            self.echo_probes(&newest);
        }
    }

    fn echo_probes(&mut self, newest: &Header) {
        let (before, interval) = (std::mem::replace(&mut self.last_number, newest.number), echo_interval(newest));
        // The stream does not depend on echoes, and a standby reports that it gets none.
        if before / interval != newest.number / interval
            && let Err(error) = self.backups.echo_probes()
        {
            tracing::info!(%error, "the probes of standbys were not echoed");
        }
    }

    /// Updates what decides whether a backup is due, from time to time. Shipping goes on without it.
    fn read_backups(&mut self, newest: &Header) {
        let (known, is_due) = {
            let state = self.process.state();
            (state.backup, state.backup_due(self.process.config.backup_after_bytes).is_some())
        };
        let is_within = |at: Option<Instant>, interval| at.is_some_and(|at| at.elapsed() < interval);
        let is_listed = is_within(self.backups_listed, BACKUPS_INTERVAL);
        if (is_listed && !is_due) || is_within(self.backups_asked, DUE_INTERVAL) {
            return;
        }
        // A list of thousands of records takes several requests, so between lists only the next number is asked for.
        let is_last =
            |known: BackupEnd| matches!(self.backups.record(Some(known.number + 1)), Err(BackupError::NoBackup(_)));
        if !(is_listed && known.is_some_and(is_last)) {
            let read = self.process.note(Part::Backups, self.list_backups(known, newest));
            self.backups_listed = read.map(|()| Instant::now());
        }
        self.backups_asked = Some(Instant::now());
    }

    fn list_backups(&self, known: Option<BackupEnd>, newest: &Header) -> Result<(), BackupError> {
        let backup = match self.backups.newest_number()? {
            None => None,
            Some(number) if known.is_some_and(|known| known.number == number) => known,
            Some(_) => {
                let record = self.backups.record(None)?;
                let summary = record.summary();
                Some(BackupEnd { number: summary.number, log: record.snapshot.manifest.log, lsn: summary.lsn })
            }
        };
        self.process.state().backup = backup;
        let number = newest.number.checked_sub(OBJECTS_MAX).filter(|number| *number >= newest.run_first);
        let distant = number.map(|number| self.backups.sound_header(number)).transpose()?.flatten();
        self.process.state().distant = distant;
        Ok(())
    }
}
