//! Names and help texts of all metrics.

use std::sync::atomic::AtomicU64;

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::{Registry, Unit},
};

/// Buckets for reads, in seconds. A page from memory takes 10 µs, from the local disk 100 µs, from object storage 10 ms and more.
const READ_BUCKETS: [f64; 15] =
    [0.000_01, 0.000_02, 0.000_05, 0.000_1, 0.000_2, 0.000_5, 0.001, 0.002, 0.005, 0.01, 0.05, 0.1, 0.5, 2.0, 10.0];

/// Buckets for the upload of a layer of 64 MiB, in seconds.
const UPLOAD_BUCKETS: [f64; 10] = [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0];

/// Buckets for the number of layers, blocks or values that a read needs.
const COUNT_BUCKETS: [f64; 8] = [0.0, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 128.0];

/// Label with a fixed word for a reason or kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ReasonLabels {
    pub reason: &'static str,
}

/// Label with the operation of object storage.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OperationLabels {
    operation: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DriverLabels {
    driver: &'static str,
}

#[derive(Clone)]
pub struct Metrics {
    /// The newest position that can be read.
    pub ingested_lsn: Gauge,
    /// Object storage has the log up to here.
    pub durable_lsn: Gauge,
    /// The commit position as far as the shard knows it.
    pub commit_lsn: Gauge,
    /// The oldest position that can be read.
    pub horizon_lsn: Gauge,
    /// Bytes of the layers that no read of the newest position needs.
    pub history_bytes: Gauge<u64, AtomicU64>,
    /// The earliest time of the history, in seconds since 1970; 0 if it is unknown.
    pub history_begins_seconds: Gauge<u64, AtomicU64>,
    /// Bytes of WAL positions that the shard has passed, including records of other shards.
    pub ingested_bytes: Counter,
    /// Bytes received from safekeepers.
    pub received_bytes: Counter,
    pub items: Counter,
    /// Records that could not be followed, and reads of poisoned pages.
    pub poisoned: Counter,
    /// Ended connections to safekeepers, by reason.
    pub feed_ends: Family<ReasonLabels, Counter>,
    pub pages: Counter,
    /// Time from a request for pages to its answer.
    pub read_seconds: Histogram,
    /// Layers that were searched for a page, including those in memory.
    pub layers_visited: Histogram,
    /// Blocks of layer files that were needed for a page.
    pub blocks_read: Histogram,
    /// Values from which a page was made.
    pub values_applied: Histogram,
    /// Failed requests, by error code.
    pub failures: Family<ReasonLabels, Counter>,
    /// Open connections of readers.
    pub connections: Gauge,
    /// Reads of layer blocks from local files.
    pub local_reads: Counter,
    /// Reads of layer blocks from object storage, because the local disk does not have the file.
    pub remote_reads: Counter,
    /// Damaged local files, which are fetched again.
    pub damaged_files: Counter,
    /// Layers whose object is missing or damaged.
    pub lost_layers: Gauge,
    /// Bytes of the local layer files.
    pub local_bytes: Gauge<u64, AtomicU64>,
    /// Bytes of the layer files that were written to the local disk, by reason.
    written_bytes: Family<ReasonLabels, Counter>,
    /// Local copies that were evicted to make room.
    pub evictions: Counter,
    /// Successful reads of layers. The operator and readers take its growth for progress.
    pub layer_loads: Counter,
    /// Memory of the open layer and frozen layers.
    pub memory_bytes: Gauge<u64, AtomicU64>,
    /// Memory of layer indexes.
    pub index_bytes: Gauge<u64, AtomicU64>,
    /// Memory of finished pages and of unpacked blocks of layers.
    pub cached_bytes: Gauge<u64, AtomicU64>,
    /// Removed orphans: layers that earlier owners left in object storage.
    pub orphans: Counter,
    /// Bytes of layers that are not uploaded yet.
    pub backlog_bytes: Gauge<u64, AtomicU64>,
    pub uploads: Counter,
    pub uploaded_bytes: Counter,
    pub upload_seconds: Histogram,
    /// Operations that failed in object storage after all attempts of a call, and are started again.
    pub storage_retries: Counter,
    /// Finished calls of object storage, by operation.
    pub storage_calls: Family<OperationLabels, Counter>,
    /// Failed calls of object storage, by operation.
    pub storage_failures: Family<OperationLabels, Counter>,
    /// Repeated attempts within calls of object storage, by operation.
    pub storage_attempts: Family<OperationLabels, Counter>,
    /// Bytes of transferred objects, by operation.
    pub storage_bytes: Family<OperationLabels, Counter>,
    pub layers: Gauge,
    /// Finished compactions, by kind.
    pub compactions: Family<ReasonLabels, Counter>,
    pub compaction_waits: Counter,
    /// Values from which compaction made images.
    pub compaction_values: Counter,
    pub collected: Counter,
    driver: Family<DriverLabels, Gauge>,
}

impl Metrics {
    /// Creates all metrics and registers them in `registry`.
    pub fn register(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("lakebase_pageserver");
        let m = Self {
            ingested_lsn: Gauge::default(),
            durable_lsn: Gauge::default(),
            commit_lsn: Gauge::default(),
            horizon_lsn: Gauge::default(),
            history_bytes: Gauge::default(),
            history_begins_seconds: Gauge::default(),
            ingested_bytes: Counter::default(),
            received_bytes: Counter::default(),
            items: Counter::default(),
            poisoned: Counter::default(),
            feed_ends: Family::default(),
            pages: Counter::default(),
            read_seconds: Histogram::new(READ_BUCKETS),
            layers_visited: Histogram::new(COUNT_BUCKETS),
            blocks_read: Histogram::new(COUNT_BUCKETS),
            values_applied: Histogram::new(COUNT_BUCKETS),
            failures: Family::default(),
            connections: Gauge::default(),
            local_reads: Counter::default(),
            remote_reads: Counter::default(),
            damaged_files: Counter::default(),
            lost_layers: Gauge::default(),
            local_bytes: Gauge::default(),
            written_bytes: Family::default(),
            evictions: Counter::default(),
            layer_loads: Counter::default(),
            memory_bytes: Gauge::default(),
            index_bytes: Gauge::default(),
            cached_bytes: Gauge::default(),
            orphans: Counter::default(),
            backlog_bytes: Gauge::default(),
            uploads: Counter::default(),
            uploaded_bytes: Counter::default(),
            upload_seconds: Histogram::new(UPLOAD_BUCKETS),
            storage_retries: Counter::default(),
            storage_calls: Family::default(),
            storage_failures: Family::default(),
            storage_attempts: Family::default(),
            storage_bytes: Family::default(),
            layers: Gauge::default(),
            compactions: Family::default(),
            compaction_waits: Counter::default(),
            compaction_values: Counter::default(),
            collected: Counter::default(),
            driver: Family::default(),
        };
        m.register_ingest(registry);
        m.register_reads(registry);
        m.register_layers(registry);
        m
    }

    fn register_ingest(&self, registry: &mut Registry) {
        registry.register("ingested_lsn", "Everything up to here can be read", self.ingested_lsn.clone());
        registry.register("durable_lsn", "Everything up to here is in object storage", self.durable_lsn.clone());
        registry.register("commit_lsn", "Committed end of the log, as far as known", self.commit_lsn.clone());
        registry.register("horizon_lsn", "Nothing before this can be read", self.horizon_lsn.clone());
        registry.register("history_bytes", "Layers that only the history needs", self.history_bytes.clone());
        let help = "Earliest time that can be read, since 1970; 0: unknown";
        registry.register("history_begins_seconds", help, self.history_begins_seconds.clone());
        registry.register_with_unit(
            "ingested",
            "Distance in the log that was taken in",
            Unit::Bytes,
            self.ingested_bytes.clone(),
        );
        registry.register_with_unit(
            "received",
            "Received from safekeepers and the WAL archive",
            Unit::Bytes,
            self.received_bytes.clone(),
        );
        registry.register("items", "Records taken in", self.items.clone());
        registry.register(
            "poisoned",
            "Records that could not be followed, and encounters with poisoned pages",
            self.poisoned.clone(),
        );
        registry.register("feed_ends", "Ends of connections to safekeepers, by reason", self.feed_ends.clone());
    }

    fn register_reads(&self, registry: &mut Registry) {
        registry.register("pages", "Pages answered", self.pages.clone());
        registry.register_with_unit(
            "read",
            "Time of a request for pages, waiting for WAL included",
            Unit::Seconds,
            self.read_seconds.clone(),
        );
        registry.register("layers_visited", "Layers that a page needed", self.layers_visited.clone());
        registry.register("blocks_read", "Blocks of layer files that a page needed", self.blocks_read.clone());
        registry.register("values_applied", "Values that a page was made from", self.values_applied.clone());
        registry.register("failures", "Requests that failed, by code", self.failures.clone());
        registry.register("connections", "Open connections of readers", self.connections.clone());
        registry.register(
            "local_reads",
            "Reads of blocks of layers, neighbours by one, from local files",
            self.local_reads.clone(),
        );
        registry.register(
            "remote_reads",
            "Reads of blocks of layers, neighbours by one, from object storage",
            self.remote_reads.clone(),
        );
    }

    fn register_layers(&self, registry: &mut Registry) {
        registry.register("damaged_files", "Local layer files that were damaged", self.damaged_files.clone());
        registry.register("lost_layers", "Layers whose object is lost or damaged", self.lost_layers.clone());
        registry.register_with_unit("local", "Local layer files", Unit::Bytes, self.local_bytes.clone());
        let help = "Layer files written to the local disk: frozen, copy, fetch, or the kind of compaction";
        registry.register_with_unit("written", help, Unit::Bytes, self.written_bytes.clone());
        let help = "Indexes, blocks and files of layers that were loaded; shows the progress of a start";
        registry.register("layer_loads", help, self.layer_loads.clone());
        registry.register("evictions", "Local layer files removed to make room", self.evictions.clone());
        registry.register_with_unit("memory", "Open and frozen layers", Unit::Bytes, self.memory_bytes.clone());
        registry.register_with_unit("index", "Indexes of layer files in memory", Unit::Bytes, self.index_bytes.clone());
        registry.register_with_unit("cached", "Pages and blocks in memory", Unit::Bytes, self.cached_bytes.clone());
        registry.register("orphans", "Layers of older owners that nobody named, removed", self.orphans.clone());
        registry.register_with_unit("backlog", "Layers not uploaded yet", Unit::Bytes, self.backlog_bytes.clone());
        registry.register("uploads", "Layers uploaded", self.uploads.clone());
        registry.register_with_unit("uploaded", "Layers uploaded", Unit::Bytes, self.uploaded_bytes.clone());
        registry.register_with_unit("upload", "Time of an upload", Unit::Seconds, self.upload_seconds.clone());
        registry.register("storage_retries", "Work with object storage begun again", self.storage_retries.clone());
        registry.register("storage_calls", "Calls of object storage", self.storage_calls.clone());
        registry.register("storage_failures", "Calls of object storage that failed", self.storage_failures.clone());
        registry.register(
            "storage_attempts",
            "Attempts beyond the first of a call of object storage",
            self.storage_attempts.clone(),
        );
        registry.register_with_unit(
            "storage",
            "Transferred from and to object storage",
            Unit::Bytes,
            self.storage_bytes.clone(),
        );
        registry.register("layers", "Layers in the map", self.layers.clone());
        registry.register("compactions", "Compactions done, by kind", self.compactions.clone());
        registry.register(
            "compaction_waits",
            "Layers before which ingest waited for compaction",
            self.compaction_waits.clone(),
        );
        registry.register("compaction_values", "Values that compaction made images of", self.compaction_values.clone());
        registry.register("collected", "Layers removed", self.collected.clone());
        registry.register("io_driver", "1 for the way in which I/O reaches the kernel", self.driver.clone());
    }

    /// Counts a layer file that was written to the local disk.
    pub fn count_written(&self, reason: &'static str, bytes: u64) {
        self.written_bytes.get_or_create(&ReasonLabels { reason }).inc_by(bytes);
    }

    /// Updates the counters of object storage.
    pub fn show_storage(&self, storage: &remote_storage::Metrics) {
        for now in storage.snapshot() {
            let labels = OperationLabels { operation: now.operation.name() };
            for (family, value) in [
                (&self.storage_calls, now.calls),
                (&self.storage_failures, now.failures),
                (&self.storage_attempts, now.retries),
                (&self.storage_bytes, now.bytes),
            ] {
                let counter = family.get_or_create(&labels);
                counter.inc_by(value.saturating_sub(counter.get()));
            }
        }
    }

    /// Sets the metric that names how I/O reaches the kernel.
    pub fn set_driver(&self, kind: driver::DriverKind) {
        self.driver.get_or_create(&DriverLabels { driver: kind.as_str() }).set(1);
    }
}
