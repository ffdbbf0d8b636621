//! The command line of PostgreSQL: program, settings, environment, and inherited descriptors.

use std::{fs, path::PathBuf};

use compute_postgres::{
    Launch, LogTarget, SharedArea, dynamic_shared_memory_type, restore,
    settings::{self, ConninfoTls, Replay, Start},
    sockets,
    standby_settings::room_for_origins,
};
use pgtypes::{Ballot, Incarnation, MemberId};

use super::{Agent, AttemptError, Prepared, random};
use crate::config::{PostgresLog, SafekeeperConfig};

/// With the value `json`, PostgreSQL's log is also copied to standard output. No key of the configuration file, which an older
/// engine would refuse.
const LOG_VARIABLE: &str = "LAKEBASE_POSTGRES_LOG";
/// If set, its value becomes PostgreSQL's `PGSERVICE`. With a service that does not exist, libpq connects nowhere.
const SERVICE_VARIABLE: &str = "LAKEBASE_POSTGRES_SERVICE";

impl Agent {
    pub(super) fn launch(
        &mut self,
        ballot: Ballot,
        holders: &[MemberId],
        prepared: &Prepared,
        area: &SharedArea,
    ) -> Result<Launch, AttemptError> {
        self.had_good_start = false;
        let service_file = prepared.is_replica.then(|| self.begin_wal_source()).transpose()?;
        // Before the first start there is no log file.
        self.log_begin = fs::metadata(self.data_dir.postgres_log()).map_or(0, |file| file.len());
        let config = &self.settings.config;
        let user = self.settings.user.as_ref();
        let pgdata = self.data_dir.pgdata();
        let socket_dir = config.socket_dir();
        restore::make_user_directory(&socket_dir, 0o755, user)?;
        restore::remove_stale_socket(&socket_dir, config.postgres.port, &pgdata)?;
        if let Some(directory) = &config.postgres.handover_dir {
            // A connection to this socket names the address of its client, and PostgreSQL believes it. So only PostgreSQL's user
            // and root may connect.
            restore::make_user_directory(directory, 0o700, user)?;
            restore::remove_stale_socket(directory, config.postgres.port, &pgdata)?;
        }
        let trust = format!("{}/{}/{}/{}", config.cluster, ballot.term.0, ballot.attempt.0, Incarnation(random()?));
        restore::write_as_user(&pgdata.join(vfs_abi::TRUST_FILE), format!("{trust}\n").as_bytes(), user)?;

        let conninfo = self.primary_conninfo(holders, prepared.is_replica)?;
        let last_record = prepared.replay_to.map(|last_record| last_record.to_string());
        let text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.to_string_lossy().into_owned());
        let (hba_file, ident_file) = (text(&config.postgres.hba_file), text(&config.postgres.ident_file));
        let (socket_dir, handover_dir) = config.socket_directory_names().expect("checked with the configuration");
        let data_directory = pgdata.display().to_string();
        let config_file = pgdata.join(settings::FILE);
        let mut raised = prepared.raised.clone();
        raised.extend(room_for_origins(self.settings.major, self.configured(&self.configuration_files())));
        let start = Start {
            major: self.settings.major,
            data_directory: &data_directory,
            config_file: &config_file.to_string_lossy(),
            listen_addresses: &config.postgres.listen_addresses,
            port: config.postgres.port,
            socket_dir: &socket_dir,
            handover_dir: handover_dir.as_deref(),
            hba_file: hba_file.as_deref(),
            ident_file: ident_file.as_deref(),
            dynamic_shared_memory_type: dynamic_shared_memory_type(self.settings.isolation),
            hints_need_wal: prepared.hints_need_wal,
            raised: &raised,
            replay: (prepared.is_replica || last_record.is_some())
                .then_some(Replay { primary_conninfo: &conninfo, last_record: last_record.as_deref() }),
        };
        if let Some(page_service) = &config.page_service {
            area.replay_skips.store(page_service.skip_replay as u32, std::sync::atomic::Ordering::Relaxed);
        }
        if config.postgres.test_in_place_tablespaces {
            area.allow_tablespaces();
        }
        let mut inherited = area.inherited().to_vec();
        inherited.extend(prepared.cache.iter().flat_map(|(blocks, _)| blocks.inherited()));
        let mut environment = vec![
            // As in a stock server, `dblink` and `postgres_fdw` without a host then reach this one.
            ("PGHOST".to_owned(), sockets::host(&socket_dir)),
            (vfs_abi::ENV_PGDATA.to_owned(), pgdata.display().to_string()),
            (vfs_abi::ENV_TRUST.to_owned(), trust),
            (vfs_abi::ENV_MAJOR.to_owned(), self.settings.major.to_string()),
        ];
        if let Some(directory) = &handover_dir {
            environment.push((vfs_abi::ENV_HANDOVER.to_owned(), directory.clone()));
        }
        environment.extend(std::env::var(SERVICE_VARIABLE).map(|service| ("PGSERVICE".to_owned(), service)));
        environment.extend(service_file.map(|path| ("PGSERVICEFILE".to_owned(), path.display().to_string())));
        environment.extend(inherited.iter().map(|(name, fd)| ((*name).to_owned(), fd.to_string())));
        // Watch PostgreSQL's own certificate, too: once it is renewed, clients must not get the old one until it expires.
        let certificate = config.postgres.parameters.get("ssl_cert_file").map(PathBuf::from);
        let access = [&config.postgres.hba_file, &config.postgres.ident_file].into_iter().flatten().cloned();
        let launch = Launch {
            helper: self.settings.helper.clone(),
            isolation: self.settings.isolation,
            user: self.settings.user.clone(),
            program: config.postgres.bin_dir.join("postgres"),
            library: Some(config.postgres.vfs_library.clone()),
            pgdata,
            arguments: settings::arguments(&config.postgres.parameters, &start),
            environment,
            inherited: inherited.iter().map(|(_, fd)| *fd).collect(),
            watched: access.chain(certificate.filter(|path| path.is_absolute())).chain([config_file.clone()]).collect(),
            log: match config.postgres.log {
                PostgresLog::File => LogTarget::File {
                    path: self.data_dir.postgres_log(),
                    copies_json: std::env::var_os(LOG_VARIABLE).is_some_and(|value| value == "json"),
                },
                PostgresLog::Stderr => LogTarget::Stderr,
            },
        };
        self.followed.arguments.clone_from(&launch.arguments);
        self.write_settings()?;
        Ok(launch)
    }

    /// The safekeepers, beginning with those that are known to hold the whole log. Among equals, the own zone comes first.
    pub(super) fn holders_first(&self, holders: &[MemberId]) -> impl Iterator<Item = &SafekeeperConfig> {
        let mut all: Vec<_> = self.settings.config.safekeepers.iter().collect();
        let is_near = |one: &SafekeeperConfig| self.settings.zone.is_near(&one.append.to_string());
        all.sort_by_cached_key(|one| (!holders.contains(&one.member), !is_near(one)));
        all.into_iter()
    }

    /// The connection string to the safekeepers, beginning with those that are known to hold the whole log. A replica gets
    /// them from its service file instead.
    fn primary_conninfo(&self, holders: &[MemberId], is_replica: bool) -> Result<String, AttemptError> {
        let config = &self.settings.config;
        let hosts: Vec<(&str, u16)> = self
            .holders_first(holders)
            .map(|safekeeper| (safekeeper.replication.host.as_str(), safekeeper.replication.port))
            .collect();
        let hosts = (!is_replica).then_some(&hosts[..]);
        let writer = config.writer.to_string();
        let Some(files) = config.tls_files() else {
            return Ok(settings::primary_conninfo(hosts, config.log_id(), &writer, None));
        };
        let [ca, certificate, key] = self.copy_certificates(&files)?;
        let tls = ConninfoTls { ca: &ca, certificate: &certificate, key: &key };
        Ok(settings::primary_conninfo(hosts, config.log_id(), &writer, Some(tls)))
    }
}
