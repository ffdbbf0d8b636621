//! Connects followers with the cores of a safekeeper: the replication port, and each log as a [`FollowedLog`].
//!
//! Knows nothing about the replication protocol.

use std::{rc::Rc, time::Duration};

use consensus::message::TimelineEntry;
use driver::{AlignedBuffer, Connection, Listener};
use pgtypes::{LogId, Lsn, PgMajor, SystemId};
use wire::append::FollowersReport;

use crate::{
    core::{Core, Cores},
    files::ReadError,
    followers::{Admitted, ArchivedWal, FollowError, FollowedLog, OfferedLogs},
    log::LogRunner,
};

/// How often slots are checked for expiry.
const SLOT_INTERVAL: Duration = Duration::from_secs(5);
/// Consumers whose name begins with this are slots; no slot's own name can begin with it. With this prefix, the longest slot name
/// (63 bytes) is as long as a consumer's name may be.
const SLOT_PREFIX: &str = "@";

impl FollowedLog for LogRunner {
    type Bytes = AlignedBuffer;

    fn id(&self) -> LogId {
        LogRunner::id(self)
    }

    fn system(&self) -> SystemId {
        LogRunner::system(self)
    }

    fn major(&self) -> PgMajor {
        self.with(|log| log.acceptor().identity().major)
    }

    fn segment_bytes(&self) -> u64 {
        self.with(|log| log.acceptor().identity().segment_bytes)
    }

    fn oldest_lsn(&self) -> Lsn {
        self.with(|log| log.oldest_lsn())
    }

    fn readable_lsn(&self) -> Lsn {
        self.with(|log| log.acceptor().readable_until())
    }

    fn readable_from(&self, begin: Lsn) -> Lsn {
        self.with(|log| {
            let newest = log.newest_committed(begin).map_or(0, |newest| newest.len() as u64);
            log.acceptor().readable_until().max(begin.advance(newest))
        })
    }

    fn is_closed(&self) -> bool {
        LogRunner::is_closed(self)
    }

    fn with_timelines<T>(&self, look: impl FnOnce(&[TimelineEntry]) -> T) -> T {
        self.with(|log| look(&log.acceptor().state().timelines.0))
    }

    async fn until<T>(&self, condition: impl FnMut() -> Option<T>) -> T {
        self.until_as_follower(condition).await
    }

    async fn read(&self, begin: Lsn, max: usize) -> Result<AlignedBuffer, FollowError> {
        let copy = |bytes: &[u8]| AlignedBuffer::from(&bytes[..bytes.len().min(max)]);
        if let Some(newest) = self.with(|log| log.newest_committed(begin).map(copy)) {
            return Ok(newest);
        }
        self.read_wal(begin, max).await.map_err(|error| match error {
            ReadError::NotAvailable { begin, oldest, .. } if begin < oldest => FollowError::Removed { begin, oldest },
            ReadError::Damaged { .. } | ReadError::KnownDamaged { .. } => FollowError::Damaged(error.to_string()),
            ReadError::NotAvailable { .. } | ReadError::Io { .. } => FollowError::Failed(error.to_string()),
        })
    }

    fn may_be_archived(&self, begin: Lsn) -> bool {
        // The archive has zeros before the beginning of the log.
        self.process().archive.get().is_some() && begin >= self.with(|log| log.acceptor().identity().start.record_end)
    }

    async fn read_archived(&self, begin: Lsn) -> Result<Option<ArchivedWal>, FollowError> {
        match self.process().archive.get().filter(|_| self.may_be_archived(begin)) {
            Some(archive) => archive.read(LogRunner::id(self), begin).await,
            None => Ok(None),
        }
    }

    fn needed_by_others(&self) -> Lsn {
        self.with(|log| {
            let others = log.consumers().iter().filter(|consumer| !consumer.name.starts_with(SLOT_PREFIX));
            let consumers = others.map(|consumer| consumer.confirmed_lsn);
            // Without any consumer or shard the log keeps all WAL, whatever the slots say.
            consumers.chain(log.shards().iter().map(|shard| shard.durable_lsn)).min().unwrap_or(Lsn::INVALID)
        })
    }

    fn slots(&self) -> Vec<(String, Lsn)> {
        self.with(|log| {
            let slot = |consumer: &logstore::Consumer| {
                Some((consumer.name.strip_prefix(SLOT_PREFIX)?.to_owned(), consumer.confirmed_lsn))
            };
            log.consumers().iter().filter_map(slot).collect()
        })
    }

    fn slot(&self, name: &str) -> Option<Lsn> {
        self.with(|log| {
            let found = log.consumers().iter().find(|consumer| consumer.name.strip_prefix(SLOT_PREFIX) == Some(name));
            found.map(|consumer| consumer.confirmed_lsn)
        })
    }

    fn set_slot(&self, name: &str, confirmed_lsn: Lsn) -> bool {
        // Names were checked when the command was parsed, so the only error left is that there are too many slots.
        self.set_consumer(&format!("{SLOT_PREFIX}{name}"), confirmed_lsn).is_ok()
    }

    async fn slots_durable(&self) -> bool {
        let version = self.with(|log| log.consumers_version());
        let settled = |log: &logstore::Log| {
            let durable = log.consumers_durable(version);
            (durable || log.is_failed() || self.is_closed()).then_some(durable)
        };
        LogRunner::until(self, settled).await
    }

    fn remove_slot(&self, name: &str) -> bool {
        self.remove_consumer(&format!("{SLOT_PREFIX}{name}"))
    }

    fn set_followers(&self, report: FollowersReport) {
        LogRunner::set_followers(self, report);
    }
}

/// Accepts connections of the replication port until the process is ending.
pub async fn accept(core: Rc<Core>, listener: Listener) {
    let start = |connection| {
        driver::spawn(follow(core.clone(), connection));
    };
    let report = |error| {
        if core.process.notices.is_new("accept followers", driver::now()) {
            tracing::error!(%error, "cannot accept connections of the replication port");
        }
    };
    transport::accept_until(listener, core.until_stopping(), start, report).await;
}

/// Expires slots of this core's logs. Runs for ever.
pub async fn keep_slots(core: Rc<Core>) {
    loop {
        driver::sleep(SLOT_INTERVAL).await;
        for log in core.logs() {
            core.followers.expire_slots(&*log, core.process.spares.is_full());
        }
    }
}

async fn follow(core: Rc<Core>, connection: Connection) {
    let logs = async || OfferedLogs { all: all_logs(&core.cores).await, default: core.process.data_dir.default_log() };
    let Some(admitted) = core.followers.admit(connection, logs).await else { return };
    let owner = core.cores.owner_of(admitted.log);
    if owner == core.index {
        return serve(core, admitted).await;
    }
    match admitted.detach() {
        Ok(moved) => {
            // Sending fails when the owning core is overloaded or ending. The follower then sees its connection close, and tries
            // again.
            let _ = core.cores.send(owner, move |core| {
                let core = core.clone();
                match moved.attach() {
                    Ok(admitted) => {
                        driver::spawn(serve(core, admitted));
                    }
                    Err(error) => tracing::error!(%error, "follower cannot be moved to its core"),
                }
            });
        }
        Err(error) => tracing::error!(%error, "follower cannot be moved to its core"),
    }
}

async fn serve(core: Rc<Core>, admitted: Admitted) {
    let log = core.log(admitted.log);
    core.followers.serve(admitted, log).await;
}

/// All logs of the process, except those of cores that do not answer.
async fn all_logs(cores: &Cores) -> Vec<LogId> {
    let mut logs = Vec::new();
    for core in 0..cores.count() {
        let of_core = cores.ask(core, |core, answer| {
            // Sending fails when the follower has given up.
            let _ = answer.send(core.logs().iter().map(|log| log.id()).collect::<Vec<_>>());
        });
        logs.extend(of_core.await.unwrap_or_default());
    }
    logs
}
