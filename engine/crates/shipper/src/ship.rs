//! The thread that adds an object to the stream each second. It blocks.

use std::{
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use backup_store::{BackupError, Backups, Stream, Time};
use backup_stream::{Header, Kind};

use crate::{
    process::{Part, Process},
    promise,
    status::Phase,
    watch::start_watching,
};

const INTERVAL: Duration = Duration::from_secs(1);

struct Shipper<'a> {
    process: &'a Arc<Process>,
    stream: Stream,
    has_conditions: bool,
    watching: Option<JoinHandle<()>>,
}

/// Ships until the stream is sealed. After a failure it tries again a second later, without end.
pub fn ship(process: &Arc<Process>) {
    let stream = Backups::new(process.storage.clone(), process.config.cluster).stream();
    let mut shipper = Shipper { process, stream, has_conditions: false, watching: None };
    let mut has_failed = false;
    loop {
        let began = Instant::now();
        let is_behind = process.note(Part::Stream, shipper.round(has_failed));
        has_failed = is_behind.is_none();
        process.metrics.failures.inc_by(has_failed.into());
        if let Some(Header { kind: Kind::Seal { by, .. }, .. }) = process.state().newest() {
            return tracing::warn!(%by, "the stream is sealed: another lakebase has taken over, and nothing is shipped any more");
        }
        assert!(!shipper.watching.as_ref().is_some_and(JoinHandle::is_finished), "only a seal ends the watch");
        if is_behind != Some(true) {
            thread::sleep(INTERVAL.saturating_sub(began.elapsed()));
        }
    }
}

impl Shipper<'_> {
    /// Adds an object if one is due, or else looks for another process's. Returns whether the next one is due at once.
    fn round(&mut self, has_failed: bool) -> Result<bool, BackupError> {
        if self.stream.created().is_none() {
            // A shipper that may no longer write has to see a seal, too.
            let newest = self.find(if has_failed { Stream::look } else { Stream::newest })?;
            // An open stream waits for the newest backup, but the operator must hear of a seal or an end at once.
            if matches!(newest.kind, Kind::Seal { .. } | Kind::End) {
                self.learn(newest);
            }
            self.watching.get_or_insert_with(|| start_watching(self.process.clone(), newest));
            // A further look could find a provisional seal cancelled, when the watch has already ended.
            if matches!(newest.kind, Kind::Seal { .. }) {
                return Ok(false);
            }
            self.learn(newest);
        }
        // A file that cannot be read promises nothing.
        let promise_ms = self.process.note(Part::Promise, promise::read(&self.process.config.file));
        self.process.state().promise_ms = promise_ms.unwrap_or(0);
        let next = self.process.state().next_object(driver::now(), Time::now().unix_ms());
        let Some((next, wal)) = next else {
            // The next number may be taken and pruned. A shipper finds that out with its next object, but one that waits has none.
            let is_shipping = self.process.state().phase(driver::now()) == Phase::Shipping;
            let newest = self.find(if is_shipping { Stream::look_if_followed } else { Stream::look })?;
            self.learn(newest);
            return Ok(false);
        };
        if !self.has_conditions {
            self.stream.require_conditions()?;
            self.has_conditions = true;
        }
        self.stream.append(next, &wal)?;
        let is_unlisted = self.stream.created().is_some()
            && self.process.state().skips_list(next, driver::now(), Time::now().unix_ms());
        let newest =
            if is_unlisted { next } else { self.find(Stream::newest).inspect(|newest| self.learn(*newest))? };
        if newest == next {
            self.process.metrics.objects.inc();
            self.process.metrics.wal_bytes.inc_by(wal.len() as u64);
            if next.run_first == next.number {
                tracing::info!(object = next.number, lsn = %next.begin, "the stream begins anew");
            }
        }
        Ok(self.process.state().is_behind())
    }

    fn find(&mut self, look: fn(&mut Stream) -> Result<Header, BackupError>) -> Result<Header, BackupError> {
        self.process.looking(|| look(&mut self.stream))
    }

    fn learn(&self, newest: Header) {
        self.process.state().handle_newest(newest, driver::now());
    }
}
