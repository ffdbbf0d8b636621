//! The thread that talks to the backups' store: it adds an object to the stream each second, and watches the backups. It blocks.

use std::{
    thread,
    time::{Duration, Instant},
};

use backup_store::{BackupError, Backups, ECHO_OBJECTS, Stream, Time};
use backup_stream::{Header, Kind};

use crate::{
    process::{Part, Process},
    promise,
    state::{BackupEnd, OBJECTS_MAX},
    status::Phase,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often to list the backups, and how often to look while one is due or the list has failed.
const BACKUPS_INTERVAL: Duration = Duration::from_secs(60);
const DUE_INTERVAL: Duration = Duration::from_secs(2);

struct Shipper<'a> {
    process: &'a Process,
    backups: Backups,
    stream: Stream,
    has_conditions: bool,
    /// When a new backup was last looked for.
    backups_asked: Option<Instant>,
    /// When the backups were last listed; `None` if that failed.
    backups_listed: Option<Instant>,
}

/// Ships until the stream is sealed. After a failure it tries again a second later, without end.
pub fn ship(process: &Process) {
    let backups = Backups::new(process.storage.clone(), process.config.cluster);
    let mut shipper = Shipper {
        process,
        stream: backups.stream(),
        backups,
        has_conditions: false,
        backups_asked: None,
        backups_listed: None,
    };
    let mut has_failed = false;
    loop {
        let began = Instant::now();
        let is_behind = process.note(Part::Stream, shipper.round(has_failed));
        has_failed = is_behind.is_none();
        process.metrics.failures.inc_by(has_failed.into());
        if let Some(Header { kind: Kind::Seal { by, .. }, .. }) = process.state().newest() {
            return tracing::warn!(%by, "the stream is sealed: another lakebase has taken over, and nothing is shipped any more");
        }
        if is_behind != Some(true) {
            thread::sleep(INTERVAL.saturating_sub(began.elapsed()));
        }
    }
}

impl Shipper<'_> {
    /// Adds an object if one is due, or else looks for another process's. Returns whether the next one is due at once.
    fn round(&mut self, has_failed: bool) -> Result<bool, BackupError> {
        // A shipper that may no longer write has to see a seal, too.
        let newest = if has_failed { self.stream.look() } else { self.stream.newest() }?;
        self.read_backups(&newest);
        self.learn(newest);
        // A file that cannot be read promises nothing.
        let promise_ms = self.process.note(Part::Promise, promise::read(&self.process.config.file));
        self.process.state().promise_ms = promise_ms.unwrap_or(0);
        let next = self.process.state().next_object(driver::now(), Time::now().unix_ms());
        let Some((next, wal)) = next else {
            // The next number may be taken and pruned. A shipper finds that out with its next object, but one that waits has none.
            let is_shipping = self.process.state().phase(driver::now()) == Phase::Shipping;
            let newest = if is_shipping { self.stream.look_if_followed() } else { self.stream.look() };
            self.learn(newest?);
            return Ok(false);
        };
        if !self.has_conditions {
            self.stream.require_conditions()?;
            self.has_conditions = true;
        }
        let newest = self.stream.append(next, &wal)?;
        if newest == next {
            self.process.metrics.objects.inc();
            self.process.metrics.wal_bytes.inc_by(wal.len() as u64);
            if next.run_first == next.number {
                tracing::info!(object = next.number, lsn = %next.begin, "the stream begins anew");
            }
        }
        self.learn(newest);
        // The stream does not depend on echoes, and a standby reports that it gets none.
        if newest.number.is_multiple_of(ECHO_OBJECTS)
            && let Err(error) = self.backups.echo_probes()
        {
            tracing::info!(%error, "the probes of standbys were not echoed");
        }
        Ok(self.process.state().is_behind())
    }

    fn learn(&self, newest: Header) {
        self.process.state().handle_newest(newest, driver::now());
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
