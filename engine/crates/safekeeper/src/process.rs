//! The state that all cores of a safekeeper process share: configuration, certificates, metrics, spare segments.
//!
//! Knows nothing about the content of any log: each log belongs to one core (`core.rs`).

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use admin::Notices;
use driver::DriverKind;
use identity::{Caller, NotAllowed, Tls};
use pgtypes::{ClusterId, DiskId, Instant, MemberId};

use crate::{
    api::DamagedLog, archive_reader::ArchiveReader, config::Config, data_dir::DataDir, followers::Admission,
    metrics::Metrics, spares::Spares, wal_memory::WalMemory,
};

/// The state that all cores share.
pub struct Process {
    /// The configuration that was read at the start.
    pub config: Config,
    pub data_dir: DataDir,
    /// `None` when TLS is switched off.
    pub tls: Option<Tls>,
    pub driver: DriverKind,
    /// Whether segments are written with direct I/O, past the page cache.
    pub direct_io: bool,
    /// The port of the append protocol; chosen by the kernel if the configuration says port 0.
    pub append_port: u16,
    /// The port of the replication protocol; chosen by the kernel if the configuration says port 0.
    pub replication_port: u16,
    pub metrics: Metrics,
    /// Problems that are logged already, so that each is logged only once.
    pub notices: Arc<Notices>,
    pub spares: Arc<Spares>,
    pub wal_memory: WalMemory,
    /// Set at the start, if there is an archive.
    pub archive: OnceLock<ArchiveReader>,
    /// Decides which followers may log in.
    pub admission: Arc<Admission>,
    /// Limits how fast WAL is fetched from other safekeepers.
    pub catch_up_rate: RateLimit,
    pub damaged: Mutex<Vec<DamagedLog>>,
    /// Set when the process is about to end.
    pub stopping: AtomicBool,
    next_connection: AtomicU64,
}

/// The parts of a [`Process`] that are opened before it; all its other state begins empty.
pub struct Parts {
    pub config: Config,
    pub data_dir: DataDir,
    pub tls: Option<Tls>,
    pub driver: DriverKind,
    pub direct_io: bool,
    pub append_port: u16,
    pub replication_port: u16,
    pub metrics: Metrics,
    pub spares: Arc<Spares>,
    pub admission: Arc<Admission>,
}

impl Process {
    pub fn new(parts: Parts) -> Arc<Self> {
        let Parts {
            config,
            data_dir,
            tls,
            driver,
            direct_io,
            append_port,
            replication_port,
            metrics,
            spares,
            admission,
        } = parts;
        Arc::new(Self {
            catch_up_rate: RateLimit::new(config.catch_up.rate),
            wal_memory: WalMemory::of_this_process(metrics.recent_wal_bytes.clone()),
            config,
            data_dir,
            tls,
            driver,
            direct_io,
            append_port,
            replication_port,
            metrics,
            notices: Arc::default(),
            spares,
            admission,
            archive: OnceLock::new(),
            damaged: Mutex::default(),
            stopping: AtomicBool::new(false),
            next_connection: AtomicU64::new(1),
        })
    }

    /// The number of this safekeeper in the configurations of logs.
    pub fn member(&self) -> MemberId {
        self.config.member
    }

    /// Identity of this safekeeper's data disk.
    pub fn disk(&self) -> DiskId {
        self.data_dir.disk()
    }

    /// A number that no other connection of this run has.
    pub fn next_connection(&self) -> u64 {
        self.next_connection.fetch_add(1, Ordering::Relaxed)
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Logs that could not be opened.
    pub fn damaged(&self) -> MutexGuard<'_, Vec<DamagedLog>> {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The lakebase that this safekeeper's own certificate belongs to; `None` without TLS.
    pub fn own_cluster(&self) -> Option<ClusterId> {
        self.tls.as_ref().map(|tls| tls.own().cluster)
    }

    /// The identity in the certificate of a connection's peer.
    ///
    /// # Errors
    /// TLS is required, and the certificate holds no identity of this product.
    pub fn caller(&self, certificate: Option<&[u8]>) -> Result<Caller, NotAllowed> {
        match &self.tls {
            None => Ok(Caller::Unchecked),
            Some(_) => Caller::of_certificate(certificate),
        }
    }
}

/// Limits bytes per second, for all cores together. Unused bytes of the last quarter of a second may be spent at once.
pub struct RateLimit {
    bytes_per_second: u64,
    /// The time at which all bytes that were granted so far are within the rate.
    paid_until: Mutex<Instant>,
}

impl RateLimit {
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, paid_until: Mutex::new(Instant(0)) }
    }

    /// Counts `bytes` at `now`; returns how long the caller has to wait before it goes on.
    pub fn spend(&self, bytes: u64, now: Instant) -> Duration {
        const SAVED: Duration = Duration::from_millis(250);
        let cost = Duration::from_nanos((u128::from(bytes) * 1_000_000_000 / u128::from(self.bytes_per_second)) as u64);
        let mut paid_until = self.paid_until.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = Instant(now.0.saturating_sub(SAVED.as_nanos() as u64));
        *paid_until = (*paid_until).max(earliest).after(cost);
        paid_until.since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_saves_up_idle_time_to_a_bound() {
        let limit = RateLimit::new(1 << 20);
        let start = Instant(3_600_000_000_000);
        assert_eq!(Duration::ZERO, limit.spend(256 << 10, start));
        assert_eq!(Duration::from_secs(1), limit.spend(1 << 20, start));
        assert_eq!(Duration::from_secs(2), limit.spend(1 << 20, start));
        assert_eq!(Duration::from_millis(1000), limit.spend(1 << 20, start.after(Duration::from_secs(2))));
        assert_eq!(Duration::from_millis(750), limit.spend(1 << 20, start.after(Duration::from_secs(3600))));
    }
}
