//! Stock followers: PostgreSQL standbys, `pg_receivewal` and the like, over PostgreSQL's replication protocol.
//!
//! [`admission`] lets a follower in: TLS, which log it wants, who it is. The core that owns the log then serves it ([`session`]:
//! commands; [`stream`]: the copy stream), and a slot may hold WAL for it ([`slots`]). A follower sees committed WAL only. Knows
//! nothing about `logstore`: [`FollowedLog`] is all that followers need of a log, and `replication_port.rs` connects the two.
//! `docs/formats/replication-protocol.md` says which part of PostgreSQL's protocol is served.

mod admission;
mod inbound;
mod metrics;
mod session;
mod slots;
mod stream;
mod timelines;
mod users;

#[cfg(test)]
mod tests;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    ops::Deref,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use consensus::message::TimelineEntry;
use driver::{Closer, Event};
use pgtypes::{Instant, LogId, Lsn, PgMajor, SystemId};
use wire::{append::FollowersReport, postgres::HotStandbyFeedback};

use self::slots::SlotTable;
pub use self::{
    admission::{Admission, Admitted, AdmittedDetached, OfferedLogs},
    metrics::FollowerMetrics,
    slots::SlotLimits,
};
use crate::greetings::{GREETINGS_MAX, Greetings};

/// At most this many followers per core are logged in. Further ones are told so and closed; a lakebase has a handful.
const FOLLOWERS_MAX: usize = 256;

/// How long a stopping core waits for followers to read the last message.
const STOP_LIMIT: Duration = Duration::from_secs(1);

/// Why a follower gets no WAL. The text is sent to the follower.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FollowError {
    #[error("requested WAL from {begin} has already been removed: this safekeeper holds it from {oldest} on")]
    Removed { begin: Lsn, oldest: Lsn },
    /// The segment failed its checksum; another safekeeper has the bytes.
    #[error("{0}")]
    Damaged(String),
    /// The file system failed.
    #[error("{0}")]
    Failed(String),
}

/// A segment of the archive, in memory while a follower gets it.
pub struct ArchivedWal {
    pub start: Lsn,
    pub bytes: Vec<u8>,
    /// Counts the follower among the readers of the archive.
    pub _place: Arc<()>,
}

/// A log as followers see it. Lives on one core.
pub trait FollowedLog: 'static {
    type Bytes: Deref<Target = [u8]>;

    fn id(&self) -> LogId;
    /// PostgreSQL's `system_identifier`.
    fn system(&self) -> SystemId;
    fn major(&self) -> PgMajor;
    /// Size of PostgreSQL's WAL segments.
    fn segment_bytes(&self) -> u64;
    /// First position that the log still holds.
    fn oldest_lsn(&self) -> Lsn;
    /// End of the WAL that is committed, and durable here.
    fn readable_lsn(&self) -> Lsn;
    /// End of the WAL that [`FollowedLog::read`] gives from `begin` on, which is a position that a follower has or may have.
    /// Includes WAL that is committed and not durable here yet.
    fn readable_from(&self, begin: Lsn) -> Lsn;
    /// Whether the log was deleted, or the process is ending.
    fn is_closed(&self) -> bool;
    /// Passes the PostgreSQL timelines to `look`, in order of their start; there is at least one.
    fn with_timelines<T>(&self, look: impl FnOnce(&[TimelineEntry]) -> T) -> T;
    /// Waits until `condition` returns a value. It is evaluated at once, and after every change of the log. Dropping the future
    /// loses nothing.
    fn until<T>(&self, condition: impl FnMut() -> Option<T>) -> impl Future<Output = T>;
    /// Reads at least one byte and at most `max` from `begin` on, below [`FollowedLog::readable_from`].
    fn read(&self, begin: Lsn, max: usize) -> impl Future<Output = Result<Self::Bytes, FollowError>>;
    /// Whether an archive may have the WAL at `begin`.
    fn may_be_archived(&self, _begin: Lsn) -> bool {
        false
    }
    /// The archived segment with the position `begin`; `None` if there is none.
    fn read_archived(&self, _begin: Lsn) -> impl Future<Output = Result<Option<ArchivedWal>, FollowError>> {
        async { Ok(None) }
    }
    /// First position that the log keeps for readers without a slot, such as shards and the archive; [`Lsn::INVALID`] when all
    /// WAL is kept.
    fn needed_by_others(&self) -> Lsn;
    /// The slots, each with the position that it has confirmed: no WAL below is held for it.
    fn slots(&self) -> Vec<(String, Lsn)>;
    /// The position that a slot has confirmed; `None` when the slot does not exist.
    fn slot(&self, name: &str) -> Option<Lsn>;
    /// Creates a slot or moves it; returns false when there are too many. A move is durable within seconds; if it gets lost, more
    /// WAL is held than necessary.
    fn set_slot(&self, name: &str, confirmed_lsn: Lsn) -> bool;
    /// Waits until all present slots are durable; returns false when the disk failed.
    fn slots_durable(&self) -> impl Future<Output = bool>;
    /// Removes a slot; returns false when it does not exist.
    fn remove_slot(&self, name: &str) -> bool;
    /// Sets the report about the log's followers, which the log's writer gets.
    fn set_followers(&self, report: FollowersReport);
}

/// The state of a follower, for the admin API.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FollowerStatus {
    pub log: LogId,
    /// The follower's user, or the member in its certificate.
    pub name: String,
    /// The name that the follower gives itself.
    pub application: String,
    pub slot: Option<String>,
    /// End of the WAL that was sent to the follower.
    pub sent_lsn: Lsn,
    /// Ends of the WAL that the follower has written, made durable and replayed, as it last reported.
    pub confirmed: [Lsn; 3],
    /// The rows that the follower's queries need.
    pub feedback: HotStandbyFeedback,
    /// When the follower last sent anything.
    pub heard: Instant,
}

/// The followers of one core.
pub struct Followers {
    admission: Arc<Admission>,
    /// The connections that have not logged in yet.
    greetings: Rc<Greetings>,
    slots: RefCell<SlotTable>,
    sessions: RefCell<BTreeMap<u64, SessionEntry>>,
    next_session: Cell<u64>,
    stopping: Cell<bool>,
    /// Set when the core stops or a slot expires.
    changed: Event,
}

struct SessionEntry {
    closer: Closer,
    /// Present while the follower streams. Such a session ends by itself when the core stops.
    streaming: Option<FollowerStatus>,
}

/// Keeps a session in the list of its core, until it is dropped.
struct SessionGuard {
    followers: Rc<Followers>,
    number: u64,
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.followers.sessions.borrow_mut().remove(&self.number);
        self.followers.changed.set();
        self.followers.admission.metrics.followers.dec();
    }
}

impl Followers {
    pub fn new(admission: Arc<Admission>) -> Rc<Self> {
        Rc::new(Self {
            slots: RefCell::new(SlotTable::new(admission.limits)),
            admission,
            greetings: Greetings::new(GREETINGS_MAX),
            sessions: RefCell::default(),
            next_session: Cell::new(1),
            stopping: Cell::new(false),
            changed: Event::new(),
        })
    }

    /// Talks to a follower on a new connection until it is known who it is, and which of `logs` (those of the whole process) it
    /// wants. `None` when the follower was refused, and was told so.
    pub async fn admit(
        self: &Rc<Self>,
        connection: driver::Connection,
        logs: impl AsyncFnOnce() -> OfferedLogs,
    ) -> Option<Admitted> {
        let (_guest, oldest) = self.greetings.enter(connection.closer());
        if let Some(oldest) = oldest {
            oldest.close();
            if self.admission.is_new("crowd") {
                tracing::warn!("{GREETINGS_MAX} connections wait to be greeted: the oldest was closed");
            }
        }
        self.admission.admit(connection, logs, || self.has_place()).await
    }

    /// Serves an admitted follower until it leaves. `log` is `None` when the log was deleted meanwhile.
    pub async fn serve<L: FollowedLog>(self: &Rc<Self>, admitted: Admitted, log: Option<Rc<L>>) {
        let Some(guard) = self.enter(admitted.connection.closer()) else { return };
        let (log_id, name) = (admitted.log, admitted.name.clone());
        let result = session::run(self, guard.number, admitted, log).await;
        drop(guard);
        match result {
            Ok(()) => tracing::debug!(log = %log_id, follower = name, "follower left"),
            // The follower's machine or process died, which concerns its operator: this is no warning.
            Err(SessionError::Io(error)) => tracing::info!(log = %log_id, follower = name, %error, "follower is gone"),
            Err(error) => {
                if self.admission.is_new(&format!("follower {name} of {log_id}: {error}")) {
                    tracing::warn!(log = %log_id, follower = name, %error, "follower's connection ended");
                }
            }
        }
    }

    /// Removes slots of `log` that are too far behind, have been silent for too long, or are in the way of commits on a full
    /// disk. Call this every few seconds.
    pub fn expire_slots<L: FollowedLog>(&self, log: &L, disk_is_full: bool) {
        let expired = self.slots.borrow_mut().expire(log, driver::now(), disk_is_full);
        for (slot, why) in expired {
            self.admission.metrics.slots_expired.inc();
            tracing::warn!(log = %log.id(), slot, %why, "replication slot expired: its WAL is held no longer");
        }
        self.admission.metrics.count_slots(log.id(), log.slots().len());
        self.changed.set();
    }

    /// Forgets a deleted log.
    pub fn forget(&self, log: LogId) {
        self.slots.borrow_mut().forget(log);
        self.admission.metrics.forget(log);
    }

    /// Ends all sessions and waits for them. Those that stream send a last message, the others are closed.
    pub async fn stop(&self) {
        self.stopping.set(true);
        for session in self.sessions.borrow().values() {
            if session.streaming.is_none() {
                session.closer.close();
            }
        }
        self.changed.set();
        let left = self.changed.until(|| self.sessions.borrow().is_empty().then_some(()));
        if driver::timeout(STOP_LIMIT, left).await.is_none() {
            for session in self.sessions.borrow().values() {
                session.closer.close();
            }
        }
    }

    /// The followers that stream.
    pub fn status(&self) -> Vec<FollowerStatus> {
        self.sessions.borrow().values().filter_map(|session| session.streaming.clone()).collect()
    }

    fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    fn has_place(&self) -> bool {
        self.sessions.borrow().len() < FOLLOWERS_MAX && !self.is_stopping()
    }

    /// Takes a place for a session; `None` when all are taken or the core stops.
    fn enter(self: &Rc<Self>, closer: Closer) -> Option<SessionGuard> {
        if !self.has_place() {
            return None;
        }
        let mut sessions = self.sessions.borrow_mut();
        let number = self.next_session.replace(self.next_session.get() + 1);
        sessions.insert(number, SessionEntry { closer, streaming: None });
        self.admission.metrics.followers.inc();
        Some(SessionGuard { followers: self.clone(), number })
    }

    /// Reports the log's followers on this core to the log's writer.
    fn report<L: FollowedLog>(&self, log: &L) {
        let (sessions, id) = (self.sessions.borrow(), log.id());
        let streaming = || sessions.values().filter_map(|session| session.streaming.as_ref()).filter(|it| it.log == id);
        let oldest = |of: fn(&HotStandbyFeedback) -> u64| {
            streaming().map(|follower| of(&follower.feedback)).filter(|xmin| *xmin > 0).min().unwrap_or(0)
        };
        log.set_followers(FollowersReport {
            // The cast loses nothing: there are at most `FOLLOWERS_MAX` followers.
            count: streaming().count() as u32,
            xmin: oldest(|feedback| feedback.xmin),
            catalog_xmin: oldest(|feedback| feedback.catalog_xmin),
        });
    }

    fn set_status(&self, session: u64, change: impl FnOnce(&mut Option<FollowerStatus>)) {
        if let Some(entry) = self.sessions.borrow_mut().get_mut(&session) {
            change(&mut entry.streaming);
        }
    }
}

/// Why a session failed before the follower ended it.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    /// The follower is gone, or TLS failed.
    #[error("connection: {0}")]
    Io(#[from] io::Error),
    /// The client broke the protocol.
    #[error(transparent)]
    Protocol(#[from] wire::postgres::ProtocolError),
    /// The follower was refused, and was told why.
    #[error("refused: {0}")]
    Refused(String),
}
