//! Names and help texts of all metrics.

use std::sync::atomic::AtomicU64;

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

use crate::status::{BackupDue, Phase, Status};

#[derive(Default)]
pub struct Metrics {
    pub objects: Counter,
    pub wal_bytes: Counter,
    pub failures: Counter,
    lag_seconds: Gauge<f64, AtomicU64>,
    has_gap: Gauge,
    is_sealed: Gauge,
}

impl Metrics {
    /// Creates all metrics and registers them in `registry`.
    pub fn register(registry: &mut Registry) -> Metrics {
        let (m, registry) = (Metrics::default(), registry.sub_registry_with_prefix("lakebase_shipper"));
        registry.register("objects", "Objects that were added to the stream", m.objects.clone());
        registry.register("wal_bytes", "WAL in those objects, before compression", m.wal_bytes.clone());
        registry.register("failures", "Rounds in which the backups' store failed", m.failures.clone());
        registry.register("lag_seconds", "The stream has every commit that is older", m.lag_seconds.clone());
        registry.register("gap", "1 if new commits cannot be restored before the next backup", m.has_gap.clone());
        registry.register("sealed", "1 if a standby has taken over", m.is_sealed.clone());
        m
    }

    /// An unknown lag counts as `running_ms`, so that an alert fires for a shipper that never ships.
    pub fn show(&self, status: &Status, running_ms: u64) {
        self.lag_seconds.set(status.lag_ms.unwrap_or(running_ms) as f64 / 1000.0);
        self.has_gap.set(matches!(status.backup_due, Some(BackupDue::First | BackupDue::Gap)).into());
        self.is_sealed.set((status.state == Phase::Sealed).into());
    }
}
