//! The compute agent: runs an unmodified PostgreSQL whose WAL goes to a quorum of safekeepers.
//!
//! The agent decides when PostgreSQL starts, in which role, and when it ends. It promises that PostgreSQL starts as the writer
//! only after an election, from a PGDATA that ends where the log ends, and that all its processes end when another writer takes
//! over. It reads `compute.toml`, and serves the admin routes and the metrics.
//!
//! It may not choose the writer: the operator grants it a term. It may not touch WAL or pages either. Three crates do that work,
//! and each imports only those below it:
//!
//! | crate | work |
//! |---|---|
//! | `compute-cache` | fetches and evicts relation blocks |
//! | `compute-proposer` | sends WAL to the safekeepers |
//! | `compute-postgres` | PostgreSQL's processes, settings and data directory |
//!
//! Read in this order: [`run`] (how the parts are connected), `agent.rs` (from a grant to a running server), `agent/run.rs` (a
//! running writer), `agent/replica.rs` and `agent/promotion.rs`. `docs/reference/compute.md` is for users.

mod agent;
mod config;
mod config_values;
mod disk_budgets;
mod feedback_window;
mod log_end;
mod metrics;
mod page_service_config;
mod postgres_metrics;
mod replay_lag;
mod routes;
mod shard_map;
mod status;
mod stream_lease;
mod usage;

use std::{io, path::PathBuf, sync::Arc};

use compute_cache::{CacheView, PagesThread};
use compute_postgres::{
    ActivityReader, BaseError, DataDir, DataDirError, User, choose_isolation, find_user, inspect_base, isolation_name,
    program,
};
use compute_proposer::{Greeting, ProposerThread, ProposerView, SessionContext};
use identity::{Role, Tls};
use postgres_check::{CheckError, Installation, Watch};
use prometheus_client::registry::Registry;

use crate::{
    agent::{Agent, AgentError, Event, Mailbox, Settings, Source},
    disk_budgets::DiskBudgets,
    metrics::Metrics,
    status::{Identity, Status},
};
pub use crate::{
    config::Config,
    page_service_config::{BackpressureConfig, CACHE_BYTES_MIN},
    routes::Demoted,
    status::StatusBody,
    usage::Usage,
};

/// The running program, even if its file was replaced by a newer one.
const OWN_PROGRAM: &str = "/proc/self/exe";

/// Why the agent does not start, or has ended. The text is for the person who started it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The base backup cannot be used.
    #[error("base_backup: {0}")]
    Base(#[from] BaseError),
    /// PostgreSQL's program cannot be run, or its release cannot work with this engine.
    #[error(transparent)]
    Program(#[from] CheckError),
    /// PostgreSQL cannot run as the configured user.
    #[error("postgres.user: {0}")]
    User(String),
    /// The library cannot be read.
    #[error("postgres.vfs_library: {path}: {source}")]
    Library { path: PathBuf, source: io::Error },
    /// The certificates cannot be used.
    #[error("tls: {0}")]
    Tls(#[from] identity::TlsError),
    /// The agent's directory cannot be used.
    #[error("data_dir: {0}")]
    DataDir(#[from] DataDirError),
    /// The budgets of the disk cannot be read.
    #[error("{0}")]
    Budgets(String),
    /// The limit of the loss cannot be put into force.
    #[error("{0}")]
    MaxLoss(String),
    /// A port, a thread or a system call failed.
    #[error("{what}: {source}")]
    Io {
        /// What the agent was doing.
        what: &'static str,
        source: io::Error,
    },
    /// The agent ended with an error after its start.
    #[error(transparent)]
    Agent(#[from] AgentError),
}

fn io_error(what: &'static str) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { what, source }
}

/// Reads the budgets of the disk, if there are any, and lowers the cache's limit to its part of the disk. The block
/// map's size follows from that limit.
fn disk_budgets(config: &mut Config) -> Result<Option<DiskBudgets>, Error> {
    let Some(service) = &mut config.page_service else { return Ok(None) };
    let disk_bytes = compute_cache::disk_bytes(&config.data_dir).map_err(io_error("measure the disk of data_dir"))?;
    let load = |file| DiskBudgets::load(file, service.cache_bytes, disk_bytes).map_err(Error::Budgets);
    let budgets = config.file.as_deref().map_or(Ok(None), load)?;
    if let Some(DiskBudgets { cache_bytes, wal_bytes, temporary_bytes, .. }) = budgets {
        tracing::info!(cache_bytes, wal_bytes, temporary_bytes, "budgets of the disk");
        service.cache_bytes = cache_bytes;
    }
    service.size_block_map(disk_bytes);
    Ok(budgets)
}

/// Runs the agent until SIGTERM, SIGINT or `POST /v1/stop`.
///
/// Call it on the process's main thread, before it starts other threads: the signal that ends PostgreSQL is tied to that thread.
///
/// # Errors
/// Says what is wrong, for the person who started the agent.
pub fn run(mut config: Config) -> Result<(), Error> {
    let library = &config.postgres.vfs_library;
    std::fs::metadata(library).map_err(|source| Error::Library { path: library.clone(), source })?;
    let user = postgres_user(config.postgres.user.as_deref())?;
    let tls = match config.tls_files() {
        Some(files) => {
            let tls = Tls::load(files)?;
            tls.check_own(Role::Compute, config.log_id())?;
            Some(tls)
        }
        None => {
            tracing::info!("TLS is off: anyone who reaches the ports may act for the operator");
            None
        }
    };
    let base = config.base_backup.as_deref().map(inspect_base).transpose()?;
    let data_dir = DataDir::open(&config.data_dir)?;
    let budgets = disk_budgets(&mut config)?;
    let source = match base {
        Some(base) => Source::BaseBackup(Box::new(base)),
        // The configuration was checked: exactly one source is given.
        None => Source::PageService(config.page_service.clone().expect("one source is given")),
    };
    let installation = Installation { bin_dir: config.postgres.bin_dir.clone(), user: user.clone() };
    // Ask both at once: a wake waits for the agent's start.
    let (watch, has_lz4) = std::thread::scope(|threads| {
        let has_lz4 = threads.spawn(|| program::has_lz4(&config.postgres.bin_dir.join("postgres")));
        let watch = Watch::start(installation, data_dir.check(), config.allow_untested_minor);
        (watch, has_lz4.join().unwrap_or(false))
    });
    let (watch, release) = watch?;
    let helper = PathBuf::from(OWN_PROGRAM);
    let isolation = choose_isolation(&helper, config.postgres.isolation)
        .map_err(io_error("choose how PostgreSQL's processes are held together"))?;
    let driver = driver::probe().map_err(io_error("start the I/O driver"))?;
    tracing::info!(
        writer = %config.writer,
        log = %config.log_id(),
        postgres = release.to_string(),
        isolation = isolation_name(isolation),
        driver = driver.as_str(),
        source = source.as_str(),
        "compute agent"
    );
    if config.base_backup.is_some() {
        tracing::warn!("a lakebase without page servers is deprecated: move its data to one that has them");
    }
    if config.postgres.test_in_place_tablespaces {
        tracing::warn!("tablespaces are let through, for a test: the next start leaves out what is in them");
    }

    let (proposer_view, cache_view) = (Arc::new(ProposerView::default()), Arc::new(CacheView::default()));
    let mut registry = Registry::default();
    let metrics = Metrics::register(&mut registry, proposer_view.clone(), cache_view.clone());
    let identity = Identity {
        cluster: config.cluster.to_string(),
        branch: config.branch.to_string(),
        writer: config.writer.to_string(),
        postgres_version: release.to_string(),
        isolation: isolation_name(isolation),
        driver: driver.as_str(),
    };
    let status = Status::new(identity, watch, proposer_view.clone(), cache_view, metrics.clone());
    if let Some(file) = &config.file {
        stream_lease::start(file, config.branch, tls.clone(), status.clone()).map_err(Error::MaxLoss)?;
    }
    let (mailbox, events) = Mailbox::new();
    let post = |mailbox: &Mailbox| {
        let mailbox = mailbox.clone();
        Arc::new(move |event| mailbox.post(event))
    };
    let (from_session, from_signals, from_routes) = (post(&mailbox), post(&mailbox), post(&mailbox));
    let zone = match config.file.as_deref().and_then(std::path::Path::parent) {
        Some(directory) => member_files::Zone::follow(directory).map_err(io_error("follow the zone"))?,
        None => member_files::Zone::default(),
    };
    let greeting =
        Greeting { log: config.log_id(), system_id: source.system_id(), tls: tls.clone(), zone: zone.clone() };
    let context = SessionContext {
        greeting: greeting.clone(),
        on_event: Arc::new(move |session, event| from_session(Event::Session(session, event))),
        view: proposer_view,
        metrics: metrics.proposer.clone(),
    };
    let proposer = ProposerThread::start(context, Arc::new(move || from_signals(Event::Signal)))
        .map_err(io_error("start the proposer's thread"))?;
    let activity = ActivityReader {
        socket: config.socket(),
        pgdata: data_dir.pgdata(),
        role: config.postgres.replication_role.clone(),
    };
    let ask = Arc::new(move |request| from_routes(Event::Request(request)));
    let routes =
        routes::routes(config.log_id(), status.clone(), activity, ask).merge(log_end::route(&config, greeting));
    let tls_of_agent = tls.clone();
    let admin_server = admin::serve(&config.listen.admin, tls, routes).map_err(io_error("listen.admin"))?;
    let of_postgres =
        postgres_metrics::route(&config, status.clone()).map_err(io_error("start the metrics' thread"))?;
    let metrics_routes = admin::metrics_routes(registry).merge(of_postgres);
    let metrics_server =
        admin::serve(&config.listen.metrics, None, metrics_routes).map_err(io_error("listen.metrics"))?;

    let pages = match &source {
        Source::BaseBackup(_) => None,
        Source::PageService(_) => Some(PagesThread::start().map_err(io_error("start the pages' thread"))?),
    };
    let settings = Settings {
        config,
        source,
        tls: tls_of_agent,
        zone,
        helper,
        isolation,
        user,
        major: release.major,
        has_lz4,
        budgets,
    };
    let result =
        Agent::new(settings, data_dir, proposer, pages, (mailbox, events), status, metrics).and_then(Agent::run);
    admin_server.stop();
    metrics_server.stop();
    Ok(result?)
}

/// The user that PostgreSQL runs as; `None` for the agent's own user.
///
/// # Errors
/// This process cannot run PostgreSQL as that user.
pub fn postgres_user(name: Option<&str>) -> Result<Option<User>, Error> {
    // SAFETY: no pointers.
    let own = unsafe { libc::geteuid() };
    let Some(name) = name else {
        return match own {
            0 => Err(Error::User("required when the agent runs as root, because PostgreSQL refuses root".into())),
            _ => Ok(None),
        };
    };
    let user = find_user(name).map_err(|error| Error::User(format!("look up {name:?}: {error}")))?;
    let user = user.ok_or_else(|| Error::User(format!("there is no system user {name:?}")))?;
    match (own, user.uid) {
        (_, 0) => Err(Error::User(format!("{name:?} is root, and PostgreSQL refuses root"))),
        (0, _) => Ok(Some(user)),
        (own, uid) if own == uid => Ok(None),
        (own, _) => Err(Error::User(format!("only root can run PostgreSQL as {name:?}; the agent runs as user {own}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postgresql_never_runs_as_root() {
        assert!(postgres_user(Some("root")).is_err());
        assert!(postgres_user(Some("no-such-user-here")).is_err());
    }
}
