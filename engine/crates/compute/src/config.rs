//! `compute.toml`, the configuration of the agent. It is checked here, and the rest of the agent trusts the values.
//!
//! Knows nothing about processes or sockets. The doc comments of the fields become `docs/reference/configuration.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use compute_postgres::{IsolationChoice, settings, sockets};
use consensus::{Configuration, Member};
use identity::TlsFiles;
use member_files::{Change, ConfigError, DurationText, LogFormat, TlsConfig, TlsMode, member};
use pgtypes::{BranchId, ClusterId, DiskId, Generation, LogId, MemberId, WriterId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    config_values::{HostPort, text, text_duration},
    page_service_config::{BackpressureConfig, PageServiceConfig},
};

/// Most members of a safekeeper set during a change of membership (two joint sets of five, one differs).
const SAFEKEEPERS_MAX: usize = 10;

/// The whole configuration file.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// UUID of the lakebase that this agent writes for.
    #[serde(deserialize_with = "text")]
    #[schemars(with = "String")]
    pub cluster: ClusterId,
    /// UUID of the branch whose log this agent writes.
    #[serde(deserialize_with = "text")]
    #[schemars(with = "String")]
    pub branch: BranchId,
    /// UUID of this writer, to which terms are granted. It stays the same over restarts and is never shared (on Kubernetes it is
    /// the pod's UID).
    #[serde(deserialize_with = "text")]
    #[schemars(with = "String")]
    pub writer: WriterId,
    /// Directory of the agent (`docs/formats/agent-files.md`), with PGDATA, the grant, the mark of a clean stop, and PostgreSQL's
    /// log. Used by one agent at a time.
    pub data_dir: PathBuf,
    /// Deprecated: use `[page_service]`. Source of PGDATA without page servers: a cleanly shut down PGDATA of the supported major
    /// version, without tablespaces, not written with `wal_level = minimal`. It is only read, and may lie neither in `data_dir`
    /// nor around it. Exactly one of `base_backup` and `[page_service]` is required.
    #[serde(default)]
    pub base_backup: Option<PathBuf>,
    /// Source of PGDATA: the page service. Exactly one of `base_backup` and `[page_service]` is required.
    #[serde(default)]
    pub page_service: Option<PageServiceConfig>,
    /// Run a read replica while there is no grant, instead of waiting. Needs `[page_service]`.
    #[serde(default)]
    pub standby: bool,
    /// End the process when another writer replaces this one, instead of becoming a replica. For platforms where clients may
    /// still be directed to the old address, and the next process gets a new one.
    #[serde(default)]
    pub end_with_term: bool,
    /// The lags of shards above which the writer is slowed down (`docs/reference/compute.md`, Backpressure). Used only with the
    /// page service.
    #[serde(default)]
    #[schemars(extend("change" = Change::NextStart))]
    pub backpressure: BackpressureConfig,
    /// How long a session holds an answer back while the read lease is expired, before the session ends.
    #[serde(default = "default_lease_wait_timeout", deserialize_with = "text_duration")]
    #[schemars(with = "DurationText")]
    pub lease_wait_timeout: Duration,
    /// Start a minor release of PostgreSQL with which this engine was not tested without checking it first. Releases before 17.11
    /// are refused in any case, and so are WAL records of an unknown shape.
    #[serde(default)]
    pub allow_untested_minor: bool,
    /// Format of the log lines. The environment variable `LAKEBASE_LOG` filters them, as in `info,compute=debug`.
    #[serde(default)]
    pub log_format: LogFormat,
    /// How PostgreSQL runs.
    pub postgres: PostgresConfig,
    /// The safekeepers that store the log, one entry each. An election and a replica need an entry that is still a member, so
    /// write the file again when members change. The agent reads the list again at each election. A replica follows it without a
    /// restart.
    #[schemars(extend("change" = Change::Reload))]
    pub safekeepers: Vec<SafekeeperConfig>,
    /// Ports of the agent itself.
    pub listen: ListenConfig,
    /// TLS of the admin port and of connections to other members. The certificate must have the role `compute`, and name
    /// `cluster`.
    pub tls: TlsConfig,
    /// Path of this configuration file, which the agent reads again when it changes.
    #[serde(skip)]
    pub file: Option<PathBuf>,
}

/// `[postgres]`: the server that the agent runs.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PostgresConfig {
    /// Directory with the `postgres` program.
    pub bin_dir: PathBuf,
    /// System user that PostgreSQL runs as; by default the agent's. Required if the agent runs as root, since PostgreSQL refuses
    /// root.
    #[serde(default)]
    pub user: Option<String>,
    /// `listen_addresses` of PostgreSQL; if empty, only the Unix socket.
    #[serde(default)]
    pub listen_addresses: String,
    /// `port` of PostgreSQL.
    #[serde(default = "default_port")]
    pub port: u16,
    /// `unix_socket_directories` of PostgreSQL; by default `<data_dir>/run`.
    #[serde(default)]
    pub socket_dir: Option<PathBuf>,
    /// Directory of a second Unix socket, on which a proxy on this machine passes its clients' connections on
    /// (`docs/formats/handover.md`). Only PostgreSQL's user and root may enter it. Without this key there is no such socket.
    #[serde(default)]
    pub handover_dir: Option<PathBuf>,
    /// Path of `liblakebase_vfs.so`. PostgreSQL's user must be able to read it.
    pub vfs_library: PathBuf,
    /// `hba_file` of PostgreSQL; by default the one in PGDATA. PostgreSQL's user must be able to read it. PostgreSQL reads the
    /// file again within a second after its contents change.
    #[serde(default)]
    pub hba_file: Option<PathBuf>,
    /// `ident_file` of PostgreSQL; handled like `hba_file`.
    #[serde(default)]
    pub ident_file: Option<PathBuf>,
    /// How the agent makes sure that it can end every process of PostgreSQL.
    #[serde(default)]
    pub isolation: IsolationChoice,
    /// Where PostgreSQL's log goes.
    #[serde(default)]
    pub log: PostgresLog,
    /// Role with the attribute REPLICATION, or a superuser. As this role the agent tells PostgreSQL, through the local socket,
    /// which rows replicas need.
    #[serde(default = "default_replication_role")]
    pub replication_role: String,
    /// For tests only: allow `CREATE TABLESPACE ... LOCATION ''`, which PostgreSQL's regression suite needs. **The contents of
    /// such a tablespace are lost** at the next start of a compute.
    #[serde(default)]
    pub test_in_place_tablespaces: bool,
    /// How long an orderly stop may take. Then PostgreSQL is stopped immediately, and killed 5 s later.
    #[serde(default = "default_stop_timeout", deserialize_with = "text_duration")]
    #[schemars(with = "DurationText")]
    pub stop_timeout: Duration,
    /// PostgreSQL settings of the user, as `"name" = "value"`, for as long as the agent runs. Settings on which the engine
    /// depends are refused.
    #[serde(default)]
    pub parameters: BTreeMap<String, String>,
    /// Further settings of the user, which PostgreSQL can change while it runs. They are in force within a second after they
    /// change in this file. Settings of extensions are refused here.
    #[serde(default)]
    #[schemars(extend("change" = Change::Reload))]
    pub reloadable: BTreeMap<String, String>,
}

/// Where PostgreSQL's log goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PostgresLog {
    /// Appended to `<data_dir>/postgres.log`, which only the agent's user can read. At 64 MiB the file replaces `postgres.log.1`.
    #[default]
    File,
    /// The agent's standard error, as is usual in containers.
    Stderr,
}

/// `[[safekeepers]]`: a member of the log.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SafekeeperConfig {
    /// Number of the safekeeper in the membership configuration.
    #[serde(deserialize_with = "member")]
    #[schemars(with = "u32")]
    pub member: MemberId,
    /// `host:port` of its append protocol.
    #[serde(deserialize_with = "text")]
    #[schemars(with = "String")]
    pub append: HostPort,
    /// `host:port` of its PostgreSQL replication protocol.
    #[serde(deserialize_with = "text")]
    #[schemars(with = "String")]
    pub replication: HostPort,
}

/// `[listen]`: the agent's ports.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListenConfig {
    /// `host:port` of the admin HTTP server (mTLS).
    pub admin: String,
    /// `host:port` of the metrics server.
    pub metrics: String,
}

impl Config {
    /// Reads and checks the file `path`. Relative paths in it start at the file's directory.
    ///
    /// # Errors
    /// The file cannot be read, or has unknown keys or bad values.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        member_files::load(path, |source, directory| {
            let file = path.file_name().map(|name| directory.join(name));
            let mut config = Self { file, ..Self::parse(source, directory)? };
            config.page_service.iter_mut().for_each(PageServiceConfig::apply_test_variable);
            Ok(config)
        })
    }

    /// Parses and checks the text of a configuration file that lies in `directory`.
    ///
    /// # Errors
    /// Says what is wrong, for the author of the file.
    pub fn parse(source: &str, directory: &Path) -> Result<Self, String> {
        let mut config: Config = member_files::from_toml(source)?;
        let resolve = |path: &mut PathBuf| *path = directory.join(&*path);
        resolve(&mut config.data_dir);
        resolve(&mut config.postgres.bin_dir);
        resolve(&mut config.postgres.vfs_library);
        let postgres = &mut config.postgres;
        let optional = [
            &mut config.base_backup,
            &mut postgres.socket_dir,
            &mut postgres.handover_dir,
            &mut postgres.hba_file,
            &mut postgres.ident_file,
        ];
        optional.into_iter().flatten().for_each(resolve);
        config.tls.resolve(directory);
        config.check()?;
        Ok(config)
    }

    /// The safekeepers of the configuration file, as a configuration with the lowest generation: the membership that the
    /// safekeepers report replaces it.
    pub(crate) fn members(&self) -> Configuration {
        let members = self.safekeepers.iter().map(|safekeeper| Member {
            member: safekeeper.member,
            disk: DiskId::default(),
            address: safekeeper.append.to_string(),
        });
        Configuration { generation: Generation(0), members: members.collect(), new_members: None }
    }

    fn check(&self) -> Result<(), String> {
        if self.safekeepers.is_empty() || self.safekeepers.len() > SAFEKEEPERS_MAX {
            return Err(format!("safekeepers: {} entries; expected 1 to {SAFEKEEPERS_MAX}", self.safekeepers.len()));
        }
        let mut members = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for safekeeper in &self.safekeepers {
            if !members.insert(safekeeper.member) {
                return Err(format!("safekeepers: member {} appears twice", safekeeper.member.0));
            }
            if !addresses.insert(&safekeeper.append) {
                return Err(format!("safekeepers: append address {} appears twice", safekeeper.append));
            }
        }
        for (name, value) in &self.postgres.parameters {
            settings::check_parameter(name, value).map_err(|e| format!("postgres.parameters: {e}"))?;
        }
        for (name, value) in &self.postgres.reloadable {
            settings::check_reloadable(name, value).map_err(|e| format!("postgres.reloadable: {e}"))?;
        }
        match (&self.base_backup, &self.page_service) {
            (Some(base_backup), None) => self.check_base_backup(base_backup)?,
            (None, Some(page_service)) => page_service.check()?,
            _ => {
                return Err(
                    "exactly one of base_backup and [page_service] must be given: where PGDATA comes from".into()
                );
            }
        }
        if self.standby && self.page_service.is_none() {
            return Err("standby = true needs [page_service]: a replica is made from what page servers have".into());
        }
        self.backpressure.check()?;
        if self.postgres.port == 0 {
            return Err("postgres.port: must be above 0".into());
        }
        self.socket_directory_names()?;
        if self.postgres.vfs_library.file_name().is_none_or(|name| name.to_string_lossy().contains([' ', ':'])) {
            return Err("postgres.vfs_library: the file's name may contain neither space nor colon".into());
        }
        match self.tls.mode {
            TlsMode::Off if !self.tls.i_know_this_is_insecure => {
                return Err("tls.mode = \"off\" needs i_know_this_is_insecure = true beside it".into());
            }
            TlsMode::Required if self.tls_files().is_none() => {
                return Err("tls: ca, certificate and key are required".into());
            }
            _ => {}
        }
        Ok(())
    }

    /// Refuses a base backup inside the agent's directory, or the reverse: a restore removes PGDATA and copies the whole base
    /// backup there.
    fn check_base_backup(&self, base_backup: &Path) -> Result<(), String> {
        let (base, data_dir) = (resolved(base_backup), resolved(&self.data_dir));
        if data_dir.starts_with(&base) || base.starts_with(data_dir.join("pgdata")) {
            return Err(format!(
                "base_backup {} and data_dir {} overlap: a restore would destroy the base backup; keep them apart",
                base.display(),
                data_dir.display()
            ));
        }
        Ok(())
    }

    /// The log that this agent writes.
    pub fn log_id(&self) -> LogId {
        LogId { cluster: self.cluster, branch: self.branch }
    }

    /// Paths of the certificates; `None` if TLS is off.
    pub fn tls_files(&self) -> Option<TlsFiles> {
        let TlsConfig { mode, ca, certificate, key, .. } = self.tls.clone();
        let files = TlsFiles { ca: ca?, certificate: certificate?, key: key? };
        (mode == TlsMode::Required).then_some(files)
    }

    /// Directory of PostgreSQL's Unix socket.
    pub fn socket_dir(&self) -> PathBuf {
        self.postgres.socket_dir.clone().unwrap_or_else(|| self.data_dir.join("run"))
    }

    /// The names that PostgreSQL gets for the directories of its socket, and of the socket for handed-over connections.
    pub(crate) fn socket_directory_names(&self) -> Result<(String, Option<String>), String> {
        let name = |key: &str, directory: &Path| {
            sockets::directory_name(directory, self.postgres.port, &self.data_dir.join("pgdata"))
                .map_err(|error| format!("postgres.{key}: {error}"))
        };
        let handover = self.postgres.handover_dir.as_deref().map(|directory| name("handover_dir", directory));
        Ok((name("socket_dir", &self.socket_dir())?, handover.transpose()?))
    }

    /// PostgreSQL's Unix socket.
    pub fn socket(&self) -> PathBuf {
        self.socket_dir().join(format!(".s.PGSQL.{}", self.postgres.port))
    }
}

/// The path without links and `..`, as far as it exists.
fn resolved(path: &Path) -> PathBuf {
    let existing =
        path.ancestors().find_map(|start| Some((start.canonicalize().ok()?, path.strip_prefix(start).ok()?)));
    existing.map_or_else(|| path.to_owned(), |(start, rest)| start.components().chain(rest.components()).collect())
}

fn default_port() -> u16 {
    5432
}

fn default_replication_role() -> String {
    "postgres".to_owned()
}

fn default_lease_wait_timeout() -> Duration {
    Duration::from_secs(60)
}

fn default_stop_timeout() -> Duration {
    Duration::from_secs(60)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
cluster = "00000000-0000-0000-0000-000000000001"
branch = "00000000-0000-0000-0000-000000000002"
writer = "00000000-0000-0000-0000-000000000003"
data_dir = "agent"
base_backup = "/base"
lease_wait_timeout = "90s"

[postgres]
bin_dir = "/usr/lib/postgresql/17/bin"
user = "postgres"
vfs_library = "/usr/lib/liblakebase_vfs.so"
hba_file = "pg_hba.conf"
[postgres.parameters]
shared_buffers = "1GB"

[[safekeepers]]
member = 1
append = "127.0.0.1:7001"
replication = "127.0.0.1:7101"

[listen]
admin = "127.0.0.1:7301"
metrics = "127.0.0.1:7302"

[tls]
mode = "off"
i_know_this_is_insecure = true
"#;

    fn parse(source: &str) -> Result<Config, String> {
        Config::parse(source, Path::new("/etc/lakebase"))
    }

    #[test]
    fn relative_paths_start_at_the_configuration_file() {
        let config = parse(GOOD).expect("valid");
        assert_eq!(Path::new("/etc/lakebase/agent"), config.data_dir);
        assert_eq!(Some(Path::new("/base")), config.base_backup.as_deref());
        assert_eq!(Path::new("/etc/lakebase/agent/run"), config.socket_dir());
        assert_eq!(Some(Path::new("/etc/lakebase/pg_hba.conf")), config.postgres.hba_file.as_deref());
        assert_eq!(Duration::from_secs(90), config.lease_wait_timeout);
    }

    #[test]
    fn page_service_takes_the_place_of_a_base_backup() {
        let shard =
            "[page_service]\nshards = [{ shard = 0, begin = 0, end = 4294967296, pages = \"[::1]:7\" }]\n[listen]";
        let source = GOOD.replace("base_backup = \"/base\"", "").replace("[listen]", shard);
        let config = parse(&source).expect("valid");
        assert_eq!(1, config.page_service.map_or(0, |service| service.shards.len()));
        assert_eq!(256 << 20, config.backpressure.ingest_lag_bytes);
    }

    #[test]
    fn bad_values_are_refused_with_their_key() {
        let long = format!("handover_dir = \"/{}\"", "x".repeat(107));
        let cases = [
            ("writer = \"00000000-0000-0000-0000-000000000003\"", "writer = \"me\"", "UUID"),
            ("member = 1", "member = 0", "start at 1"),
            ("append = \"127.0.0.1:7001\"", "append = \"127.0.0.1\"", "HOST:PORT"),
            ("append = \"127.0.0.1:7001\"", "append = \"::1:7001\"", "brackets"),
            ("lease_wait_timeout = \"90s\"", "lease_wait_timeout = \"90\"", "duration"),
            ("lease_wait_timeout = \"90s\"", "lease_wait_timeout = \"0s\"", "above 0"),
            ("i_know_this_is_insecure = true", "", "i_know_this_is_insecure"),
            ("mode = \"off\"", "mode = \"required\"", "ca, certificate and key"),
            ("shared_buffers = \"1GB\"", "fsync = \"off\"", "fsync"),
            ("shared_buffers = \"1GB\"", "Full_Page_Writes = \"on\"", "full_page_writes"),
            ("shared_buffers = \"1GB\"", "[postgres.reloadable]\nfsync = \"off\"", "postgres.reloadable: fsync"),
            ("shared_buffers = \"1GB\"", "[postgres.reloadable]\n\"a.b\" = \"1\"", "a.b: settings of extensions"),
            ("user = \"postgres\"", "usr = \"postgres\"", "usr"),
            ("[listen]", "[listen]\nweb = \"x\"", "web"),
            ("user = \"postgres\"", &long, "postgres.handover_dir: "),
            ("data_dir = \"agent\"", "", "data_dir"),
            ("data_dir = \"agent\"", "data_dir = \"/base\"", "overlap"),
            ("data_dir = \"agent\"", "data_dir = \"/base/agent\"", "overlap"),
            ("base_backup = \"/base\"", "base_backup = \"agent/pgdata\"", "overlap"),
            ("base_backup = \"/base\"", "", "exactly one of base_backup and [page_service]"),
            ("[listen]", "[page_service]\nshards = []\n[listen]", "exactly one of base_backup and [page_service]"),
            ("[listen]", "[backpressure]\ningest_lag_bytes = 1\n[listen]", "backpressure.ingest_lag_bytes"),
        ];
        for (from, to, expected) in cases {
            assert!(GOOD.contains(from), "{from}");
            let message = parse(&GOOD.replacen(from, to, 1)).expect_err(to);
            assert!(message.contains(expected), "{to}: {message}");
        }
    }

    #[test]
    fn member_numbers_and_addresses_are_unique() {
        let entry = |member: u32, port: u16| {
            format!(
                "[[safekeepers]]\nmember = {member}\nappend = \"127.0.0.1:{port}\"\nreplication = \"127.0.0.1:1\"\n[listen]"
            )
        };
        assert!(
            parse(&GOOD.replace("[listen]", &entry(1, 7002))).expect_err("member").contains("member 1 appears twice")
        );
        assert!(parse(&GOOD.replace("[listen]", &entry(2, 7001))).expect_err("address").contains("7001 appears twice"));
        assert_eq!(2, parse(&GOOD.replace("[listen]", &entry(2, 7002))).expect("valid").safekeepers.len());
    }
}
