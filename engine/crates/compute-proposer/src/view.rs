//! The state of the proposer that other threads read: positions, lease, quorum and safekeepers.

use std::sync::{
    Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use pgtypes::{Instant, Lsn, MemberId};
use wire::append::FollowersReport;

/// The state of a safekeeper, as the proposer knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberView {
    /// Number of the safekeeper.
    pub member: MemberId,
    /// Whether the safekeeper accepts this writer's WAL.
    pub follows: bool,
    /// Record end up to which the safekeeper has the log durably in this ballot.
    pub flush_lsn: Lsn,
    /// The last error or refusal of this safekeeper, until it follows the writer again.
    pub trouble: Option<String>,
    /// The followers that stream the log from this safekeeper.
    pub followers: FollowersReport,
}

/// Values that the proposer's thread writes and other threads read. Most are plain atomics, so that commits are not slowed
/// down.
#[derive(Debug, Default)]
pub struct ProposerView {
    commit_lsn: AtomicU64,
    record_end: AtomicU64,
    lease_until_ns: AtomicU64,
    /// 0: commits need no lease of the stream.
    stream_lease_until_ns: AtomicU64,
    quorum: AtomicBool,
    members: Mutex<Vec<MemberView>>,
}

impl ProposerView {
    /// The committed position.
    pub fn commit_lsn(&self) -> Lsn {
        Lsn(self.commit_lsn.load(Relaxed))
    }

    /// End of the last record that PostgreSQL wrote.
    pub fn record_end(&self) -> Lsn {
        Lsn(self.record_end.load(Relaxed))
    }

    /// End of the read lease.
    pub fn lease_until(&self) -> Instant {
        Instant(self.lease_until_ns.load(Relaxed))
    }

    /// Lets commits be acknowledged only before `until`; `None` lifts that limit.
    pub fn set_stream_lease(&self, until: Option<Instant>) {
        self.stream_lease_until_ns.store(until.map_or(0, |until| until.0.max(1)), Relaxed);
    }

    /// Whether commits must wait now, because the stream's lease has ended. Reads no clock without `maxLoss`.
    pub fn lacks_stream_lease(&self) -> bool {
        let until_ns = self.stream_lease_until_ns.load(Relaxed);
        until_ns != 0 && until_ns <= driver::now().0
    }

    /// Whether a majority of the safekeepers follows this writer.
    pub fn has_quorum(&self) -> bool {
        self.quorum.load(Relaxed)
    }

    /// The state of the safekeepers; at most one heartbeat old.
    pub fn members(&self) -> Vec<MemberView> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_commit_lsn(&self, lsn: Lsn) {
        self.commit_lsn.store(lsn.0, Relaxed);
    }

    pub(crate) fn set_record_end(&self, lsn: Lsn) {
        self.record_end.store(lsn.0, Relaxed);
    }

    pub(crate) fn set_lease_until(&self, until: Instant) {
        self.lease_until_ns.store(until.0, Relaxed);
    }

    pub(crate) fn set_quorum(&self, present: bool) {
        self.quorum.store(present, Relaxed);
    }

    pub(crate) fn set_members(&self, members: Vec<MemberView>) {
        *self.members.lock().unwrap_or_else(PoisonError::into_inner) = members;
    }
}
