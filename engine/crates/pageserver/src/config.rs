//! The configuration file `pageserver.toml`. It is parsed and checked here; all other code trusts the values.
//!
//! Knows nothing about files in the data directory, nor about sockets. The doc comments of the fields become
//! `docs/reference/configuration.md`.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use identity::TlsFiles;
use layers::{HashRange, ShardGeneration, ShardId};
use member_files::{ConfigError, DurationText, LogFormat, SizeText, TlsConfig, check_ports, erasure_deadline, size};
use pgtypes::{BranchId, ClusterId, LogId};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, de};

use crate::history::erasure_step;

/// Number of places in the hash space, which is the largest `end`.
const HASHES: u64 = 1 << 32;

/// More safekeepers than any membership has. A longer list is a mistake.
const SAFEKEEPERS_MAX: usize = 16;

/// The smallest limit of memory that the sizes follow, and the part of a limit that is not for indexes in any case.
const MEMORY_MIN: u64 = 384 << 20;
const OTHER_MEMORY: u64 = 320 << 20;

/// The smallest size of layers that can be configured.
const LAYER_BYTES_MIN: u64 = 1 << 16;

/// Default time that a request waits for WAL. The reader then gets an error that says what is missing, and can ask again.
pub const WAIT_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// UUID of the lakebase, as in `cluster.json`.
    #[serde(deserialize_with = "text")]
    #[schemars(with = "String")]
    pub cluster: ClusterId,
    /// UUID of the branch, as in `cluster.json`.
    #[serde(deserialize_with = "text")]
    #[schemars(with = "String")]
    pub branch: BranchId,
    /// Number of the shard, as in `cluster.json`.
    pub shard: u32,
    /// Generation of this owner of the shard, from 1. A higher generation ends every lower one. A restart with the same disk may
    /// keep its generation. A replaced disk needs a new one, because the claim in object storage has a number that only the old
    /// disk knows.
    pub generation: u64,
    /// First hash value of the shard, as in `cluster.json`. The shard that begins with 0 has the metadata.
    pub begin: u64,
    /// End of the shard's hash values (exclusive), as in `cluster.json`; at most 4294967296.
    pub end: u64,
    /// Directory of the local layer files, all of which can be restored. Empty at the first start; used by one process at a time.
    pub data_dir: PathBuf,
    /// `file:///directory`, `s3://bucket/prefix`, `gs://bucket/prefix` or `az://container/prefix`. Credentials and endpoint come
    /// from the environment (`docs/operations/object-storage.md`).
    pub object_storage: String,
    /// Limit for everything in `data_dir`; `0B` means no limit. Lowers `ingest.backlog_bytes_max` to half of it,
    /// `ingest.layer_bytes_target` to an eighth, and `ingest.freeze_bytes` to a sixteenth.
    #[serde(default = "default_cache", deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub cache_bytes: u64,
    /// Memory for unpacked blocks of layers and for finished pages, half each. A block has up to 32 KiB; a block that exceeds an
    /// eighth of its cache is not kept.
    #[serde(default = "default_block_cache", deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub block_cache_bytes: u64,
    /// Memory for indexes of layers (`docs/reference/pageserver.md`, Memory): three quarters for readers, a quarter for
    /// compaction.
    #[serde(default = "default_index_cache", deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub index_cache_bytes: u64,
    /// How long a request waits for WAL that the shard has not ingested yet. Then it fails with `NotYetThere`.
    #[serde(default = "default_wait", deserialize_with = "duration")]
    #[schemars(with = "DurationText")]
    pub wait_limit: Duration,
    /// Format of the log lines. The environment variable `LAKEBASE_LOG` filters them, as in `info,pageserver=debug`.
    #[serde(default)]
    pub log_format: LogFormat,
    /// The safekeepers that WAL is read from.
    pub safekeepers: Vec<SafekeeperConfig>,
    /// Addresses to listen on, each `host:port`. Port 0 takes a free port, which is logged.
    pub listen: ListenConfig,
    /// TLS of the ports. The role in the certificate must be `pageserver`.
    pub tls: TlsConfig,
    /// How WAL becomes layers.
    #[serde(default)]
    pub ingest: IngestConfig,
    /// How much history stays readable.
    #[serde(default)]
    pub retention: RetentionConfig,
    /// Which safekeepers are in this page server's zone.
    #[serde(skip)]
    pub zone: member_files::Zone,
}

/// `[[safekeepers]]`: a member of the log that this shard gets WAL from.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SafekeeperConfig {
    /// `host:port` of the safekeeper's append port.
    pub append: String,
}

/// `[listen]`: each a `host:port`. Port 0 takes a free port, which is logged.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListenConfig {
    /// Page protocol (`docs/formats/page-protocol.md`).
    pub pages: String,
    /// Admin HTTP server.
    pub admin: String,
    /// `GET /metrics` (Prometheus) and `GET /healthz`, which answer before the shard is attached.
    pub metrics: String,
}

/// `[ingest]`: when layers are written, and how many may wait for their upload.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct IngestConfig {
    /// The open layer is frozen and written to a file when it reaches this size in memory.
    #[serde(deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub freeze_bytes: u64,
    /// The open layer is frozen and written to a file at this age.
    #[serde(deserialize_with = "duration")]
    #[schemars(with = "DurationText")]
    pub freeze_interval: Duration,
    /// Limit for layers that are not uploaded yet. Ingest waits at the limit, and goes on by itself.
    #[serde(deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub backlog_bytes_max: u64,
    /// Approximate size at which compacted layers end. Pages of a copied database are written in pieces of this size.
    #[serde(deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub layer_bytes_target: u64,
    /// From this size of its relations on, a shard keeps lists of their lengths, so that starts do not look into every layer. Each
    /// file, and each 16 MiB of it, counts 512 KiB more. Preview 4 and earlier cannot open the shard from then on.
    #[serde(deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub length_lists_from_bytes: u64,
    /// Only for tests of lag: each batch of WAL is delayed by a random time up to this.
    pub test_ingest_delay_ms: u64,
    /// Only for tests of lag: nothing is compacted in the background, and ingest waits for compaction without a time limit.
    pub test_stall_compaction: bool,
}

impl Default for IngestConfig {
    fn default() -> Self {
        // For tests of small lakebases whose configuration the operator writes. A release ignores the variable.
        let is_always_listing = cfg!(debug_assertions) && std::env::var_os("LAKEBASE_TEST_LENGTH_LISTS").is_some();
        Self {
            freeze_bytes: 64 << 20,
            freeze_interval: Duration::from_secs(60).min(erasure_step()),
            backlog_bytes_max: 4 << 30,
            layer_bytes_target: 128 << 20,
            length_lists_from_bytes: if is_always_listing { 0 } else { shard::LISTS_FROM_BYTES },
            test_ingest_delay_ms: 0,
            test_stall_compaction: false,
        }
    }
}

/// `[retention]`: how far back pages can be read.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RetentionConfig {
    /// Time for which every position can be read, such as `7d`, however much WAL that is. `0s` leaves it to `history_bytes`. Give
    /// all shards the same.
    #[serde(deserialize_with = "history")]
    #[schemars(with = "DurationText")]
    pub history: Duration,
    /// Bytes of WAL for which every position can be read, also beyond `history`, until they are 28 days old.
    #[serde(deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub history_bytes: u64,
    /// Duration of a reader's lease. After a start no history is removed for the same time, so that readers can renew earlier
    /// leases.
    #[serde(deserialize_with = "duration")]
    #[schemars(with = "DurationText")]
    pub lease_period: Duration,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        let lease_period = Duration::from_secs(600).min(erasure_deadline());
        // Bytes alone would let one large wrong statement remove the moment before it.
        Self { history: Duration::from_secs(86_400), history_bytes: 1 << 30, lease_period }
    }
}

impl Config {
    /// Reads and checks the file at `path`. Relative paths in it start from the file's directory.
    ///
    /// # Errors
    /// The file cannot be read, has unknown keys, or has invalid values.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        member_files::load(path, |source, directory| {
            let config = Self::parse(source, directory)?;
            let zone = member_files::Zone::follow(directory).map_err(|error| format!("follow the zone: {error}"))?;
            Ok(Config { zone, ..config })
        })
    }

    /// Parses and checks the text of a configuration file in `directory`.
    ///
    /// # Errors
    /// What is wrong, for the person who wrote the file.
    pub fn parse(source: &str, directory: &Path) -> Result<Self, String> {
        let mut config: Config = member_files::from_toml(source)?;
        config.data_dir = directory.join(&config.data_dir);
        config.tls.resolve(directory);
        config.check()?;
        Ok(config)
    }

    /// Lowers the sizes of what is kept in memory, so that a process with this limit is not killed. Returns whether it did.
    pub fn fit_into_memory(&mut self, limit: u64) -> bool {
        let limit = limit.max(MEMORY_MIN);
        // Up to three layers are in memory, and one of them once more while its file is written.
        lower(&mut self.ingest.freeze_bytes, limit / 16)
            | lower(&mut self.block_cache_bytes, limit / 16)
            | lower(&mut self.index_cache_bytes, (limit - OTHER_MEMORY) / 2)
    }

    /// Lowers the sizes of what is written to the disk, so that compaction has room beside a full backlog. Returns whether it did.
    pub fn fit_into_disk(&mut self) -> bool {
        let share = |parts: u64| (self.cache_bytes / parts).max(LAYER_BYTES_MIN);
        // The backlog exceeds its limit by one frozen layer, and a compaction has two layers and a bit on the disk.
        self.cache_bytes > 0
            && lower(&mut self.ingest.backlog_bytes_max, share(2))
                | lower(&mut self.ingest.layer_bytes_target, share(8))
                | lower(&mut self.ingest.freeze_bytes, share(16))
    }

    /// The log that the shard belongs to.
    pub fn log(&self) -> LogId {
        LogId { cluster: self.cluster, branch: self.branch }
    }

    pub fn shard(&self) -> ShardId {
        ShardId(self.shard)
    }

    /// Generation of this owner.
    pub fn generation(&self) -> ShardGeneration {
        ShardGeneration(self.generation)
    }

    pub fn range(&self) -> HashRange {
        HashRange { begin: self.begin, end: self.end }
    }

    /// Paths of the certificates; `None` when TLS is switched off on purpose.
    ///
    /// # Errors
    /// `[tls]` does not clearly choose one of the two.
    pub fn tls_files(&self) -> Result<Option<TlsFiles>, String> {
        self.tls.files("read all pages")
    }

    fn check(&self) -> Result<(), String> {
        if self.generation == 0 {
            return Err("generation = 0: is the import's; owners begin with 1".to_owned());
        }
        if self.begin >= self.end || self.end > HASHES {
            return Err(format!(
                "begin = {}, end = {}: begin must be below end, and end at most {HASHES}",
                self.begin, self.end
            ));
        }
        if !(1..=SAFEKEEPERS_MAX).contains(&self.safekeepers.len()) {
            return Err(format!("safekeepers: between 1 and {SAFEKEEPERS_MAX} are needed"));
        }
        for safekeeper in &self.safekeepers {
            let (host, port) = safekeeper.append.rsplit_once(':').unwrap_or_default();
            if host.is_empty() || port.parse::<u16>().is_err() {
                return Err(format!("safekeepers.append = {:?}: not host:port", safekeeper.append));
            }
        }
        let ingest = &self.ingest;
        if ingest.freeze_bytes < LAYER_BYTES_MIN {
            return Err("ingest.freeze_bytes: at least \"64KiB\"".to_owned());
        }
        if ingest.backlog_bytes_max < ingest.freeze_bytes {
            return Err("ingest.backlog_bytes_max: at least ingest.freeze_bytes".to_owned());
        }
        if self.block_cache_bytes < 1 << 20 {
            return Err("block_cache_bytes: at least \"1MiB\"".to_owned());
        }
        if self.wait_limit.is_zero() {
            return Err("wait_limit: at least \"1s\"".to_owned());
        }
        if ingest.layer_bytes_target < LAYER_BYTES_MIN {
            return Err("ingest.layer_bytes_target: at least \"64KiB\"".to_owned());
        }
        if ingest.freeze_interval.is_zero() {
            return Err("ingest.freeze_interval: at least \"1s\"".to_owned());
        }
        check_ports(&[
            ("pages", &self.listen.pages),
            ("admin", &self.listen.admin),
            ("metrics", &self.listen.metrics),
        ])?;
        self.tls_files().map(|_| ())
    }
}

/// Lowers `size` to `most`; returns whether it was larger.
fn lower(size: &mut u64, most: u64) -> bool {
    std::mem::replace(size, most.min(*size)) > most
}

/// A cache of 64 GiB.
fn default_cache() -> u64 {
    64 << 30
}

/// 64 MiB: enough to read ahead in some thousand stripes. Hot pages are cached by PostgreSQL and the compute's local disk.
fn default_block_cache() -> u64 {
    64 << 20
}

/// 1 GiB: enough for 100 GB of pages in image layers, and some millions of records.
fn default_index_cache() -> u64 {
    1 << 30
}

fn default_wait() -> Duration {
    WAIT_LIMIT
}

fn text<'de, T: FromStr<Err: std::fmt::Display>, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    let text = String::deserialize(deserializer)?;
    text.parse().map_err(|error| de::Error::custom(format!("{text:?}: {error}")))
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    member_files::duration(deserializer, "60s")
}

fn history<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    member_files::duration(deserializer, "7d")
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
        cluster = "00010203-0405-0607-0809-0a0b0c0dfeff"
        branch = "10010203-0405-0607-0809-0a0b0c0dfeff"
        shard = 3
        generation = 1
        begin = 0
        end = 4294967296
        data_dir = "data"
        object_storage = "file:///srv/objects"
        [[safekeepers]]
        append = "127.0.0.1:7001"
        [listen]
        pages = "127.0.0.1:7101"
        admin = "127.0.0.1:7103"
        metrics = "127.0.0.1:7104"
        [tls]
        mode = "required"
        ca = "certs/ca.pem"
        certificate = "certs/ps-1.pem"
        key = "certs/ps-1.key"
    "#;

    fn parse(source: &str) -> Result<Config, String> {
        Config::parse(source, Path::new("/etc/lakebase"))
    }

    #[test]
    fn defaults_apply_and_paths_start_from_the_file() {
        let config = parse(GOOD).unwrap();
        assert_eq!(Path::new("/etc/lakebase/data"), config.data_dir);
        assert_eq!(Path::new("/etc/lakebase/certs/ca.pem"), config.tls_files().unwrap().unwrap().ca);
        assert_eq!(HashRange::ALL, config.range());
        assert_eq!((64 << 20, 60), (config.ingest.freeze_bytes, config.ingest.freeze_interval.as_secs()));
        assert_eq!((1 << 30, 64 << 30), (config.retention.history_bytes, config.cache_bytes));
        assert_eq!(86_400, config.retention.history.as_secs());
        let week = parse(&format!("{GOOD}[retention]\nhistory = \"7d\"")).unwrap().retention.history;
        assert_eq!(7 * 86_400, week.as_secs());
    }

    /// Regression: a page server with a limit of 512 MiB was killed in a long load.
    #[test]
    fn sizes_follow_the_limit_of_memory() {
        for (limit_mib, expected_mib) in
            [(0, [24, 24, 32]), (512, [32, 32, 96]), (1024, [64, 64, 352]), (4096, [64, 64, 1024])]
        {
            let mut config = parse(GOOD).unwrap();
            assert_eq!(limit_mib < 4096, config.fit_into_memory(limit_mib << 20));
            let sizes = [config.ingest.freeze_bytes, config.block_cache_bytes, config.index_cache_bytes];
            assert_eq!(expected_mib, sizes.map(|bytes| bytes >> 20));
        }
    }

    #[test]
    fn sizes_follow_the_limit_of_the_disk() {
        for (limit_mib, expected_mib) in
            [(0, [4096, 128, 64]), (256, [128, 32, 16]), (2048, [1024, 128, 64]), (8192, [4096, 128, 64])]
        {
            let mut config = Config { cache_bytes: limit_mib << 20, ..parse(GOOD).unwrap() };
            assert_eq!((1..8192).contains(&limit_mib), config.fit_into_disk());
            let sizes = [config.ingest.backlog_bytes_max, config.ingest.layer_bytes_target, config.ingest.freeze_bytes];
            assert_eq!(expected_mib, sizes.map(|bytes| bytes >> 20));
        }
    }

    /// Each invalid file is refused with an error that names the key.
    #[test]
    fn errors_name_the_invalid_key() {
        let table = [
            ("generation = 1", "generation = 0", "generation"),
            ("begin = 0", "begin = 4294967296", "begin"),
            ("end = 4294967296", "end = 4294967297", "end"),
            ("shard = 3", "shard = 3\nsurprise = 2", "surprise"),
            ("append = \"127.0.0.1:7001\"", "append = \"127.0.0.1\"", "safekeepers.append"),
            ("[[safekeepers]]\n        append = \"127.0.0.1:7001\"", "safekeepers = []", "safekeepers"),
            ("pages = \"127.0.0.1:7101\"", "pages = \"127.0.0.1:7103\"", "listen.pages"),
            ("mode = \"required\"", "mode = \"off\"", "lets anyone who reaches the ports read all pages"),
            ("cluster =", "block_cache_bytes = \"1KiB\"\ncluster =", "block_cache_bytes"),
            ("cluster =", "wait_limit = \"0s\"\ncluster =", "wait_limit"),
            ("[tls]", "[ingest]\nfreeze_bytes = \"1KiB\"\n[tls]", "freeze_bytes"),
            ("[tls]", "[ingest]\nbacklog_bytes_max = \"1MiB\"\n[tls]", "backlog_bytes_max"),
            ("[tls]", "[retention]\nhistory_bytes = \"soon\"\n[tls]", "history_bytes"),
            ("[tls]", "[retention]\nhistory = \"a week\"\n[tls]", "\"7d\""),
        ];
        for (good, bad, expected) in table {
            let message = parse(&GOOD.replacen(good, bad, 1)).unwrap_err();
            assert!(message.contains(expected), "{bad}: {message}");
        }
    }
}
