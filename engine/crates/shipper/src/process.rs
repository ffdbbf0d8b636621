//! What the core, the threads that ship and watch, and the admin port share.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use admin::Notices;
use backup_store::Time;
use backup_stream::Kind;
use identity::Tls;
use remote_storage::RemoteStorage;

use crate::{config::Config, metrics::Metrics, state::State, status::Status};

/// A look for the newest object that takes longer is reported, while it goes on: a seal may have come meanwhile.
const LOOK_OVERDUE: Duration = Duration::from_secs(5);

pub struct Process {
    pub config: Config,
    pub tls: Option<Tls>,
    pub storage: RemoteStorage,
    pub metrics: Metrics,
    state: Mutex<State>,
    /// The last failure of each part that has not succeeded since.
    troubles: Mutex<BTreeMap<Part, String>>,
    notices: Notices,
}

/// What may fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    Stream,
    /// Fetching WAL from any safekeeper.
    Wal,
    Backups,
    /// Reading `max-loss.toml`.
    Promise,
    /// Asking the safekeeper with this index for its status.
    Safekeeper(usize),
}

impl Process {
    pub fn new(config: Config, tls: Option<Tls>, storage: RemoteStorage, metrics: Metrics) -> Process {
        let state = Mutex::new(State::new(config.log(), config.safekeepers.len()));
        Process { config, tls, storage, metrics, state, troubles: Mutex::default(), notices: Notices::default() }
    }

    /// No caller waits for I/O while it has the guard.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic of any thread ends the process")
    }

    /// Records the outcome of a part's work, and logs a failure that is new.
    pub fn note<T>(&self, part: Part, outcome: Result<T, impl std::fmt::Display>) -> Option<T> {
        let (mut troubles, name) = (self.troubles(), format!("{part:?}"));
        let error = match outcome {
            Ok(value) => {
                if troubles.remove(&part).is_some() {
                    self.notices.solved(&name);
                }
                return Some(value);
            }
            Err(error) => error,
        };
        let text = match part {
            Part::Stream => format!("the stream cannot be written: {error}"),
            Part::Wal => format!("WAL cannot be fetched: {error}"),
            Part::Backups => format!("the newest backup cannot be read: {error}"),
            Part::Promise => format!("the stream promises no maxLoss: {error}"),
            Part::Safekeeper(index) => format!("safekeeper {}: {error}", self.config.safekeepers[index].append),
        };
        if self.notices.is_new(&name, driver::now()) {
            tracing::warn!("{text}");
        }
        troubles.insert(part, text);
        None
    }

    /// Runs a look for the stream's newest object, so that the status can tell when it hangs.
    pub fn looking<T>(&self, look: impl FnOnce() -> T) -> T {
        self.state().looking_since = Some(driver::now());
        let outcome = look();
        self.state().looking_since = None;
        outcome
    }

    pub fn status(&self) -> Status {
        let (state, now) = (self.state(), driver::now());
        let (newest, shipped, committed) = (state.newest(), state.shipped(), state.survey.committed(now));
        let known_ms = shipped.map(|shipped| shipped.complete_ms.max(state.survey.complete_ms(shipped.end)));
        let lag_bytes = committed.zip(shipped).map(|(committed, shipped)| committed.0.saturating_sub(shipped.end.0));
        let is_trouble = |part: &Part| match part {
            Part::Stream | Part::Backups | Part::Promise => true,
            // After a gap, the WAL that could not be fetched is no longer wanted.
            Part::Wal => lag_bytes != Some(0),
            Part::Safekeeper(_) => committed.is_none(),
        };
        let trouble = self.troubles().iter().find(|(part, _)| is_trouble(part)).map(|(_, text)| text.clone());
        let slow = self.storage.failing_write().map(|(_, cause)| format!("the stream cannot be written: {cause}"));
        let is_overdue = state.looking_since.is_some_and(|since| now.since(since) >= LOOK_OVERDUE);
        let overdue = || format!("the stream cannot be read: listing it takes more than {LOOK_OVERDUE:?}");
        let slow = slow.or_else(|| is_overdue.then(overdue));
        let is_cut_off = slow.is_some() || self.troubles().contains_key(&Part::Stream);
        Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            branch: self.config.branch.to_string(),
            state: state.phase(now),
            object: newest.map_or(0, |newest| newest.number),
            shipped_lsn: shipped.map(|shipped| shipped.end.to_string()),
            commit_lsn: committed.map(|lsn| lsn.to_string()),
            lag_bytes,
            complete_ms: shipped.map(|shipped| shipped.complete_ms).filter(|ms| *ms != 0),
            lag_ms: known_ms.filter(|ms| *ms != 0).map(|ms| Time::now().unix_ms().saturating_sub(ms)),
            backup: state.backup.map(|backup| backup.number),
            backup_due: state.backup_due(self.config.backup_after_bytes),
            handover: newest.map_or(0, |newest| newest.handover),
            sealed_by: newest.and_then(|newest| match newest.kind {
                Kind::Seal { by, .. } => Some(by.to_string()),
                _ => None,
            }),
            max_loss_ms: newest.map_or(0, |newest| newest.max_loss_ms),
            is_cut_off,
            trouble: trouble.or(slow),
        }
    }

    fn troubles(&self) -> MutexGuard<'_, BTreeMap<Part, String>> {
        self.troubles.lock().expect("a panic of any thread ends the process")
    }
}
