//! The cache's metrics: the counters of the block map, and the lag of the page service.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use crate::view::CacheView;

/// Registers the metrics that are read from `view` at each scrape. They are absent while no PostgreSQL uses the page service.
pub fn register_metrics(registry: &mut Registry, view: Arc<CacheView>) {
    registry.register_collector(Box::new(ViewCollector { view }));
}

#[derive(Debug)]
struct ViewCollector {
    view: Arc<CacheView>,
}

impl Collector for ViewCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(blocks) = self.view.blocks() else { return Ok(()) };
        let counters = blocks.map().counters();
        let (spills, scratch_bytes) = self.view.scratch();
        for (name, help, value) in [
            ("block_hits", "Blocks read that were in the cache", counters.hits),
            ("block_fills", "Blocks that came from the page service", counters.fills),
            ("block_fetches_to_memory", "Blocks that came from it without the slow disk", self.view.pages_in_memory()),
            ("block_waits", "Waits of PostgreSQL for a block", counters.waits),
            ("block_prefetches", "Blocks asked for in advance", counters.prefetches),
            ("block_prefetches_dropped", "Blocks not asked for in advance: too many were", counters.prefetches_dropped),
            ("block_evictions", "Blocks given back", counters.evictions),
            (
                "block_map_reclaims",
                "Parts of files, 1 MiB each, whose place in the block map was freed",
                counters.reclaims,
            ),
            ("block_spills", "Blocks given back that had to be copied to scratch objects", spills),
            ("block_failures", "Blocks that the page service did not give in time, or could not", counters.failures),
            ("wal_dropped_bytes", "WAL taken out of pg_wal", self.view.dropped_wal_bytes.load(Relaxed)),
            ("wal_fetched_bytes", "Dropped WAL fetched again for a reader", self.view.fetched_wal_bytes.load(Relaxed)),
            ("written_behind_bytes", "Loaded pages written early", self.view.written_behind_bytes.load(Relaxed)),
        ] {
            let metric = ConstCounter::new(value);
            metric.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        let (lag, throttle) = self.view.lag();
        for (name, help, value) in [
            ("cached_blocks", "Blocks in the cache that can be given back", counters.present),
            ("block_map_bytes", "Memory of the block map", blocks.memory_bytes().map_err(|_| std::fmt::Error)?),
            ("scratch_bytes", "Scratch objects with pages that are in no WAL", scratch_bytes),
            (
                "page_service_ingest_lag_bytes",
                "Committed WAL that the slowest shard cannot serve yet",
                lag.ingest_bytes,
            ),
            (
                "page_service_durable_lag_bytes",
                "Committed WAL that the slowest shard has not brought to object storage",
                lag.durable_bytes,
            ),
            (
                "flush_delay_microseconds",
                "How much each WAL flush is slowed for that lag",
                throttle.flush_delay.as_micros() as u64,
            ),
            (
                "wal_rate_limit_bytes",
                "WAL that PostgreSQL may write in a second for that lag; 0: as much as it can",
                throttle.wal_rate().unwrap_or(0),
            ),
        ] {
            let metric = ConstGauge::new(value as i64);
            metric.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        Ok(())
    }
}
