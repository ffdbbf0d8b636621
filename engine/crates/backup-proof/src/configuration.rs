//! The configuration files of the temporary lakebase's members (`docs/reference/configuration.md`). Pure.

use std::{collections::BTreeMap, path::Path};

use pgtypes::{LogId, PgMajor};
use serde_json::{Value, json};

use crate::Postgres;

/// Local copies of layers on the page server, and blocks on the compute: this much each.
const DISK_CACHE_BYTES: u64 = 1 << 30;
/// For the ports that no other process connects to.
const ANY_PORT: &str = "127.0.0.1:0";
/// The socket's permissions keep other users out.
pub(crate) const HBA: &str = "local all all trust\nlocal replication all trust\n";

/// Settings that override the user's parameters, the database's files, and `ALTER SYSTEM`.
const SETTINGS: &[(&str, &str)] = &[
    // The original may be alive: no subscription, scheduled job or other background worker may act in its name.
    ("max_worker_processes", "0"),
    ("max_logical_replication_workers", "0"),
    ("cron.launch_active_jobs", "off"),
    ("autovacuum", "off"),
    ("unix_socket_permissions", "0700"),
    ("unix_socket_group", ""),
    // The original's certificates and log directory are not here, nor is its memory.
    ("ssl", "off"),
    ("logging_collector", "off"),
    ("log_destination", "stderr"),
    ("shared_buffers", "64MB"),
    ("wal_buffers", "16MB"),
    ("min_dynamic_shared_memory", "0"),
    ("huge_pages", "off"),
    ("max_wal_size", "1GB"),
    ("wal_keep_size", "0"),
    // Lines of the log are shown if the verification fails, and the user's SQL may contain secrets.
    ("log_min_error_statement", "panic"),
];

/// `host:port` of the members' ports.
pub(crate) struct Addresses {
    pub(crate) append: String,
    pub(crate) replication: String,
    pub(crate) safekeeper_admin: String,
    pub(crate) pages: String,
    pub(crate) pageserver_admin: String,
    pub(crate) pageserver_metrics: String,
    pub(crate) compute_admin: String,
}

pub(crate) fn safekeeper(addresses: &Addresses) -> Value {
    json!({
        "member": 1,
        "data_dir": "safekeeper",
        "listen": {
            "append": addresses.append,
            "replication": addresses.replication,
            "admin": addresses.safekeeper_admin,
            "metrics": ANY_PORT,
        },
        "tls": tls("safekeeper"),
    })
}

pub(crate) fn pageserver(addresses: &Addresses, log: LogId, shard: u32, object_storage: &str) -> Value {
    json!({
        "cluster": log.cluster.to_string(),
        "branch": log.branch.to_string(),
        "shard": shard,
        "generation": 1,
        "begin": 0,
        "end": 1_u64 << 32,
        "data_dir": "pageserver",
        "object_storage": object_storage,
        "cache_bytes": format!("{DISK_CACHE_BYTES}B"),
        "index_cache_bytes": "192MiB",
        "ingest": {"freeze_bytes": "32MiB"},
        "safekeepers": [{"append": addresses.append}],
        "listen": {"pages": addresses.pages, "admin": addresses.pageserver_admin, "metrics": addresses.pageserver_metrics},
        "tls": tls("pageserver"),
    })
}

/// What the compute's file has besides the user's choices.
pub(crate) struct Compute<'a> {
    pub(crate) major: PgMajor,
    pub(crate) log: LogId,
    pub(crate) shard: u32,
    pub(crate) stripe_blocks: u32,
    pub(crate) writer: &'a str,
    /// The directory that PostgreSQL's user can enter, with `pg_hba.conf`.
    pub(crate) directory: &'a Path,
}

pub(crate) fn compute(addresses: &Addresses, compute: &Compute<'_>, postgres: &Postgres) -> Value {
    let given = postgres.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let parameters: BTreeMap<String, &str> =
        given.chain(SETTINGS.iter().copied()).map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    let mut file = json!({
        "cluster": compute.log.cluster.to_string(),
        "branch": compute.log.branch.to_string(),
        "writer": compute.writer,
        "data_dir": compute.directory.join("compute").to_string_lossy(),
        // Nothing that this PostgreSQL writes is kept, so it needs no check.
        "allow_untested_minor": true,
        "postgres": {
            "bin_dir": postgres.bin_dirs[&compute.major].to_string_lossy(),
            "vfs_library": postgres.vfs_library.to_string_lossy(),
            "hba_file": compute.directory.join("pg_hba.conf").to_string_lossy(),
            "ident_file": "/dev/null",
            "stop_timeout": "1s",
            "parameters": parameters,
        },
        "safekeepers": [{"member": 1, "append": addresses.append, "replication": addresses.replication}],
        "page_service": {
            "cache_bytes": DISK_CACHE_BYTES,
            "stripe_blocks": compute.stripe_blocks,
            "shards": [{"shard": compute.shard, "begin": 0, "end": 1_u64 << 32, "pages": addresses.pages}],
        },
        "listen": {"admin": addresses.compute_admin, "metrics": ANY_PORT},
        "tls": tls("compute"),
    });
    if let Some(user) = &postgres.user {
        file["postgres"]["user"] = json!(user);
    }
    file
}

fn tls(name: &str) -> Value {
    json!({"mode": "required", "ca": "ca.pem", "certificate": format!("{name}.pem"), "key": format!("{name}.key")})
}
