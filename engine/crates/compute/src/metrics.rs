//! The agent's own metrics, and the registration of those of the proposer and the cache under the same prefix.

use std::{
    sync::{Arc, Mutex, PoisonError, atomic::Ordering::Relaxed},
    time::Duration,
};

use compute_cache::CacheView;
use compute_postgres::SharedArea;
use compute_proposer::{ProposerMetrics, ProposerView};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric},
    metrics::{
        MetricType,
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};

/// How far a replica's replay is behind the WAL that it has received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplayView {
    /// Bytes of WAL that were received but not replayed.
    pub lag_bytes: u64,
    /// Age of the oldest WAL that was not replayed.
    pub lag: Duration,
}

/// The metrics that the agent updates, and the state that [`RunCollector`] reads at each scrape.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub proposer: ProposerMetrics,
    pub postgres_starts: Counter,
    pub elections: Counter,
    /// Changed files outside WAL that the page service has written to object storage.
    pub files_kept: Counter,
    /// Free-space maps that the page service has taken.
    pub maps_handed_in: Counter,
    /// Free-space maps that this compute had no room for.
    pub maps_left_out: Gauge,
    /// Blocks in the last list of hot blocks that the page service has taken.
    pub hot_blocks_listed: Gauge,
    /// 1 for the agent's present state, 0 for every other state.
    pub state: Family<StateLabel, Gauge>,
    /// The term that the status shows; 0 if it shows none.
    pub term: Gauge,
    /// 1 while commits wait because of `maxLoss`.
    pub commits_held: Gauge,
    /// The shared area of the present PostgreSQL.
    pub area: Arc<Mutex<Option<SharedArea>>>,
    /// The progress of replay; `None` while there is no replica.
    replay: Arc<Mutex<Option<ReplayView>>>,
}

/// Label of the state gauge.
#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub struct StateLabel {
    pub state: &'static str,
}

impl Metrics {
    /// Creates and registers all metrics.
    pub fn register(registry: &mut Registry, proposer: Arc<ProposerView>, cache: Arc<CacheView>) -> Self {
        let registry = registry.sub_registry_with_prefix("lakebase_compute");
        let metrics = Metrics {
            proposer: ProposerMetrics::register(registry, proposer),
            postgres_starts: Counter::default(),
            elections: Counter::default(),
            files_kept: Counter::default(),
            maps_handed_in: Counter::default(),
            maps_left_out: Gauge::default(),
            hot_blocks_listed: Gauge::default(),
            state: Family::default(),
            term: Gauge::default(),
            commits_held: Gauge::default(),
            area: Arc::default(),
            replay: Arc::default(),
        };
        registry.register("postgres_starts", "Starts of PostgreSQL", metrics.postgres_starts.clone());
        registry.register("elections", "Elections begun", metrics.elections.clone());
        let kept = "Changed files outside WAL (configuration, statistics) that object storage has";
        registry.register("configuration_files_kept", kept, metrics.files_kept.clone());
        let handed_in = "Free-space maps that the page service took";
        registry.register("free_space_maps_handed_in", handed_in, metrics.maps_handed_in.clone());
        let left_out = "Free-space maps that this compute had no room for";
        registry.register("free_space_maps_left_out", left_out, metrics.maps_left_out.clone());
        let listed = "Blocks in the last list of hot blocks that the page service took";
        registry.register("hot_blocks_listed", listed, metrics.hot_blocks_listed.clone());
        registry.register("state", "1 for the agent's present state", metrics.state.clone());
        let term = "Term of the log that this agent writes, or wrote last; 0 for a replica";
        registry.register("term", term, metrics.term.clone());
        let held = "1 while commits wait because the stream is more than maxLoss behind";
        registry.register("commits_held", held, metrics.commits_held.clone());
        registry
            .register_collector(Box::new(RunCollector { area: metrics.area.clone(), replay: metrics.replay.clone() }));
        compute_cache::register_metrics(registry, cache);
        metrics
    }

    /// Sets the lag that the replay gauges show; `None` removes the gauges.
    pub fn set_replay(&self, replay: Option<ReplayView>) {
        *self.replay.lock().unwrap_or_else(PoisonError::into_inner) = replay;
    }
}

/// Reads the running PostgreSQL's replay lag and WAL counters at each scrape.
#[derive(Debug)]
struct RunCollector {
    area: Arc<Mutex<Option<SharedArea>>>,
    replay: Arc<Mutex<Option<ReplayView>>>,
}

impl Collector for RunCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        if let Some(replay) = *self.replay.lock().unwrap_or_else(PoisonError::into_inner) {
            let (bytes, seconds) = ("replay_lag_bytes", "replay_lag_seconds");
            let metric = ConstGauge::new(replay.lag_bytes as i64);
            let help = "WAL that this replica has received and not replayed";
            metric.encode(encoder.encode_descriptor(bytes, help, None, MetricType::Gauge)?)?;
            let metric = ConstGauge::new(replay.lag.as_secs_f64());
            let help = "Age of the oldest WAL that this replica has received and not replayed";
            metric.encode(encoder.encode_descriptor(seconds, help, None, MetricType::Gauge)?)?;
        }
        if let Some(area) = &*self.area.lock().unwrap_or_else(PoisonError::into_inner) {
            for (name, help, value) in [
                ("wal_writes", "WAL writes of the present PostgreSQL", area.write_sequence.load(Relaxed)),
                ("wal_flushes", "WAL flushes of the present PostgreSQL", area.wal_flushes.load(Relaxed)),
                ("lease_waits", "Sends that found the read lease expired", area.lease_waits.load(Relaxed)),
                (
                    "block_writes_dropped",
                    "Pages not written to the slow disk",
                    area.slow_disk.dropped_writes.load(Relaxed),
                ),
                ("replay_skips", "WAL records that replay left to page servers", area.skipped_records.load(Relaxed)),
            ] {
                let metric = ConstCounter::new(value);
                metric.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
            }
        }
        Ok(())
    }
}
