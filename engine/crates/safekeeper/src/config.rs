//! `safekeeper.toml`: the configuration of a safekeeper. It is parsed and checked here; all other code trusts the values.
//!
//! Knows nothing about sockets, and nothing about the files on the data disk. The doc comments of the fields become
//! `docs/reference/configuration.md`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use identity::TlsFiles;
use member_files::{ConfigError, DurationText, LogFormat, SizeText, TlsConfig, check_ports, member, size};
use pgtypes::MemberId;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

/// More cores than any machine has; a larger number is a typing error.
const CORES_MAX: u16 = 1024;

/// 1,024 spare segments are 16 GiB: more than any process needs, small enough to notice a typing error.
const SPARE_SEGMENTS_MAX: u16 = 1024;

/// The contents of `safekeeper.toml`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Number of this safekeeper in membership configurations, from 1. A replaced disk needs a new number.
    #[serde(deserialize_with = "member")]
    #[schemars(with = "u32")]
    pub member: MemberId,
    /// Directory of the data disk (`docs/formats/disk-layout.md`). Empty at the first start; used by one process at a time.
    pub data_dir: PathBuf,
    /// Threads that serve logs. Each log belongs to one thread.
    #[serde(default = "default_cores")]
    pub cores: u16,
    /// Format of the log lines. The environment variable `LAKEBASE_LOG` filters them, as in `info,safekeeper=debug`.
    #[serde(default)]
    pub log_format: LogFormat,
    /// Addresses to listen on, each `host:port`. Port 0 takes a free port, which is logged.
    pub listen: ListenConfig,
    /// TLS of the ports. The role in the certificate must be `safekeeper`.
    pub tls: TlsConfig,
    /// Use of the data disk.
    #[serde(default)]
    pub disk: DiskConfig,
    /// How missing WAL is fetched from peers.
    #[serde(default)]
    pub catch_up: CatchUpConfig,
    /// Followers that speak PostgreSQL's replication protocol.
    #[serde(default)]
    pub replication: ReplicationConfig,
    /// The archive of committed WAL in object storage (`docs/reference/safekeeper.md`, The archive). Without this table there is
    /// none.
    #[serde(default)]
    pub archive: Option<ArchiveConfig>,
}

/// `[listen]`: `host:port` each; port 0 takes a free one, which is logged.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListenConfig {
    /// Append protocol, for proposers, peers, readers and page servers (`docs/formats/append-protocol.md`).
    pub append: String,
    /// PostgreSQL's replication protocol, for followers (`docs/formats/replication-protocol.md`).
    pub replication: String,
    /// Admin HTTP server (`docs/reference/admin-api.md`).
    pub admin: String,
    /// `GET /metrics` (Prometheus) and `GET /healthz`.
    pub metrics: String,
}

/// `[disk]`: how the safekeeper uses its disk.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DiskConfig {
    /// Free space that segments never take. Below it, appends that need a new segment are refused.
    #[serde(deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub headroom: u64,
    /// Number of pre-zeroed segments of 16 MiB that are held ready, for all logs together.
    pub spare_segments: u16,
}

impl DiskConfig {
    /// Bytes of the disk that are never available for WAL: the headroom and the spare segments.
    pub fn reserved_bytes(&self) -> u64 {
        self.headroom + u64::from(self.spare_segments) * logstore::SEGMENT_BYTES
    }
}

impl Default for DiskConfig {
    fn default() -> Self {
        Self { headroom: 256 << 20, spare_segments: 2 }
    }
}

/// `[catch_up]`: how a lagging safekeeper fetches WAL from its peers.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CatchUpConfig {
    /// Bytes per second that this safekeeper fetches from its peers, for all logs together.
    #[serde(deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub rate: u64,
}

impl Default for CatchUpConfig {
    fn default() -> Self {
        Self { rate: 64 << 20 }
    }
}

/// `[replication]`: the port for PostgreSQL's replication protocol.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ReplicationConfig {
    /// File of lines `user:SCRAM-SHA-256$...` for followers without a certificate.
    pub users_file: Option<PathBuf>,
    /// A follower's slot is removed when it is further behind than this. On a full disk, the slot that holds the most WAL is
    /// removed, too.
    #[serde(deserialize_with = "size")]
    #[schemars(with = "SizeText")]
    pub slot_lag_max: u64,
    /// A follower's slot is removed when it has not been used for this long.
    #[serde(deserialize_with = "duration")]
    #[schemars(with = "DurationText")]
    pub slot_silence_max: Duration,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        Self { users_file: None, slot_lag_max: 64 << 30, slot_silence_max: Duration::from_secs(24 * 3600) }
    }
}

/// `[archive]`: the copy of sealed WAL in object storage.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ArchiveConfig {
    /// Where full segments go: `s3://bucket/prefix` and the like (`docs/formats/object-store.md`). WAL stays on the disk until
    /// it is archived. Credentials come from the environment (`docs/operations/object-storage.md`).
    pub object_storage: String,
}

impl Config {
    /// Reads and checks `path`. Relative paths in it count from the directory of the file.
    ///
    /// # Errors
    /// The file cannot be read, has unknown keys or bad values.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        member_files::load(path, Self::parse)
    }

    /// Parses and checks the text of a configuration file that lies in `directory`.
    ///
    /// # Errors
    /// What is wrong, for the person who wrote it.
    pub fn parse(source: &str, directory: &Path) -> Result<Self, String> {
        let mut config: Config = member_files::from_toml(source)?;
        config.data_dir = directory.join(&config.data_dir);
        config.tls.resolve(directory);
        if let Some(path) = &mut config.replication.users_file {
            *path = directory.join(&*path);
        }
        config.check()?;
        Ok(config)
    }

    /// The files of the certificates; `None` when TLS is switched off on purpose.
    ///
    /// # Errors
    /// `[tls]` does not say clearly whether TLS is wanted.
    pub fn tls_files(&self) -> Result<Option<TlsFiles>, String> {
        self.tls.files("rewrite history")
    }

    fn check(&self) -> Result<(), String> {
        if !(1..=CORES_MAX).contains(&self.cores) {
            return Err(format!("cores = {}: must be 1 to {CORES_MAX}", self.cores));
        }
        if self.disk.spare_segments > SPARE_SEGMENTS_MAX {
            return Err(format!("disk.spare_segments = {}: at most {SPARE_SEGMENTS_MAX}", self.disk.spare_segments));
        }
        if self.catch_up.rate < 1 << 20 {
            return Err("catch_up.rate: at least \"1MiB\" (one message)".to_owned());
        }
        check_ports(&[
            ("append", &self.listen.append),
            ("replication", &self.listen.replication),
            ("admin", &self.listen.admin),
            ("metrics", &self.listen.metrics),
        ])?;
        self.tls_files().map(|_| ())
    }
}

fn default_cores() -> u16 {
    1
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    member_files::duration(deserializer, "24h")
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
        member = 1
        data_dir = "data"
        [listen]
        append = "127.0.0.1:7001"
        replication = "127.0.0.1:7002"
        admin = "127.0.0.1:7003"
        metrics = "127.0.0.1:7004"
        [tls]
        mode = "required"
        ca = "certs/ca.pem"
        certificate = "certs/sk-1.pem"
        key = "certs/sk-1.key"
    "#;

    fn parse(source: &str) -> Result<Config, String> {
        Config::parse(source, Path::new("/etc/lakebase"))
    }

    #[test]
    fn paths_are_relative_to_the_file() {
        let config = parse(GOOD).unwrap();
        assert_eq!(Path::new("/etc/lakebase/data"), config.data_dir);
        assert_eq!(Path::new("/etc/lakebase/certs/ca.pem"), config.tls_files().unwrap().unwrap().ca);
        assert_eq!((1, 256 << 20, 2), (config.cores, config.disk.headroom, config.disk.spare_segments));
        assert_eq!(64 << 20, config.catch_up.rate);
    }

    #[test]
    fn error_message_names_the_wrong_key() {
        let table = [
            ("member = 1", "member = 0", "member numbers start at 1"),
            ("member = 1", "member = 1\nsurprise = 2", "surprise"),
            ("member = 1", "", "member"),
            ("member = 1", "member = 1\ncores = 0", "cores"),
            ("append = \"127.0.0.1:7001\"", "append = \"127.0.0.1:7002\"", "listen.append"),
            ("mode = \"required\"", "mode = \"off\"", "lets anyone who reaches the ports rewrite history"),
            ("[tls]", "[disk]\nheadroom = \"256 apples\"\n[tls]", "headroom"),
            ("[tls]", "[disk]\nspare_segments = 1025\n[tls]", "spare_segments"),
            ("[tls]", "[catch_up]\nrate = \"1KiB\"\n[tls]", "catch_up.rate"),
            ("[tls]", "[replication]\nslot_silence_max = \"soon\"\n[tls]", "slot_silence_max"),
            ("[tls]", "[archive]\n[tls]", "object_storage"),
        ];
        for (good, bad, expected) in table {
            let message = parse(&GOOD.replacen(good, bad, 1)).unwrap_err();
            assert!(message.contains(expected), "{bad}: {message}");
        }
    }
}
