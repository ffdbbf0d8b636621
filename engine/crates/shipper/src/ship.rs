//! The thread that talks to the backups' store: it adds an object to the stream each second, and watches the backups. It blocks.

use std::{
    thread,
    time::{Duration, Instant},
};

use backup_store::{BackupError, Backups, Stream, Time};
use backup_stream::{Header, Kind};

use crate::{
    process::{Part, Process},
    state::BackupEnd,
    status::Phase,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// How often to look for a new backup, and how often while one is due or the look has failed.
const BACKUPS_INTERVAL: Duration = Duration::from_secs(60);
const DUE_INTERVAL: Duration = Duration::from_secs(2);

struct Shipper<'a> {
    process: &'a Process,
    backups: Backups,
    stream: Stream,
    has_conditions: bool,
    /// When the newest backup was last looked for, and whether that succeeded.
    backups_read: Option<(Instant, bool)>,
}

/// Ships until the stream is sealed. After a failure it tries again a second later, without end.
pub fn ship(process: &Process) {
    let backups = Backups::new(process.storage.clone(), process.config.cluster);
    let mut shipper = Shipper { process, stream: backups.stream(), backups, has_conditions: false, backups_read: None };
    loop {
        let began = Instant::now();
        let is_behind = process.note(Part::Stream, shipper.round());
        process.metrics.failures.inc_by(is_behind.is_none().into());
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
    fn round(&mut self) -> Result<bool, BackupError> {
        let newest = self.stream.newest()?;
        self.read_backups();
        self.learn(newest);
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
        Ok(self.process.state().is_behind())
    }

    fn learn(&self, newest: Header) {
        self.process.state().handle_newest(newest, driver::now());
    }

    /// Updates the end of the newest backup when that is due. Shipping goes on without it.
    fn read_backups(&mut self) {
        let (known, is_due) = {
            let state = self.process.state();
            (state.backup, state.backup_due(self.process.config.backup_after_bytes).is_some())
        };
        let interval = |succeeded: bool| if succeeded && !is_due { BACKUPS_INTERVAL } else { DUE_INTERVAL };
        if self.backups_read.is_some_and(|(at, succeeded)| at.elapsed() < interval(succeeded)) {
            return;
        }
        let read = || match self.backups.newest_number()? {
            None => Ok(None),
            Some(number) if known.is_some_and(|known| known.number == number) => Ok(known),
            Some(_) => self.backups.record(None).map(|record| {
                let summary = record.summary();
                Some(BackupEnd { number: summary.number, log: record.snapshot.manifest.log, lsn: summary.lsn })
            }),
        };
        let read = self.process.note(Part::Backups, read());
        self.backups_read = Some((Instant::now(), read.is_some()));
        if let Some(backup) = read {
            self.process.state().backup = backup;
        }
    }
}
