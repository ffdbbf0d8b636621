//! PostgreSQL's own metrics, read by SQL through the local socket (`docs/guides/postgres-metrics.md`).
//!
//! The sessions have the agent's `application_name`, so they do not keep a lakebase awake. Knows nothing about HTTP.

mod samples;

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    time::{Duration, Instant},
};

use serde::Deserialize;
use vfs_abi::answers::AGENT_APPLICATION;

use self::samples::{Query, Samples, label};
use crate::{
    session::{Session, SessionError, text},
    session_settings::{ANY_SESSION, AS_SUPERUSER, NOT_LOGGED, OWN_STATEMENTS, Settings, login},
};

/// From the start of a scrape until the built-in queries, and then the user's, are given up. Prometheus waits 10 s by default.
const BUILT_IN_LIMIT: Duration = Duration::from_secs(5);
const SCRAPE_LIMIT: Duration = Duration::from_secs(8);

/// The databases whose tables have metrics. A session in a template would delay CREATE DATABASE.
const DATABASES: &str = "
    select datname from pg_database where datallowconn and not datistemplate and datconnlimit <> -2
    order by pg_stat_get_db_tuples_inserted(oid) + pg_stat_get_db_tuples_updated(oid) + pg_stat_get_db_tuples_deleted(oid) desc, oid
    limit 10";

const CAN_BE_SUPERUSER: &str =
    "select 1 from pg_catalog.pg_roles where rolsuper and pg_catalog.pg_has_role(session_user, oid, 'member')";

/// Every session of a scrape only reads, and for a bounded time.
const SCRAPING: Settings = &[
    ("application_name", AGENT_APPLICATION),
    ("default_transaction_read_only", "on"),
    ("statement_timeout", "3s"),
    // Ends a query that has escaped its timeout, once the agent has closed the session.
    ("client_connection_check_interval", "500ms"),
];

/// Reads the metrics of the local PostgreSQL.
#[derive(Debug)]
pub struct SqlMetrics {
    socket: PathBuf,
    superuser: String,
    file: Option<PathBuf>,
    built_in: BuiltIn,
    /// The queries of the last scrape, and whether each has failed.
    has_failed: BTreeMap<String, bool>,
}

#[derive(Debug, Deserialize)]
struct BuiltIn {
    server: Vec<Query>,
    database: Vec<Query>,
}

/// The file `postgres-metrics.toml` (`docs/formats/agent-files.md`).
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Declared {
    disabled: bool,
    queries: Vec<Query>,
}

/// What one scrape has found so far.
#[derive(Default)]
struct Scrape {
    samples: Samples,
    /// Each query that was tried, with its first error.
    errors: BTreeMap<String, Option<String>>,
}

impl SqlMetrics {
    /// `file` has the user's queries, if it exists. Each scrape reads it.
    pub fn new(socket: PathBuf, superuser: String, file: Option<PathBuf>) -> Self {
        let built_in =
            member_files::from_toml(include_str!("sql_metrics/built_in.toml")).expect("a test parses this file");
        Self { socket, superuser, file, built_in, has_failed: BTreeMap::new() }
    }

    /// Runs all queries, and returns Prometheus' text format. Blocks for at most [`SCRAPE_LIMIT`], or until PostgreSQL ends.
    pub fn scrape(&mut self) -> String {
        let (began, mut scrape) = (Instant::now(), Scrape::default());
        let declared = self.declared().unwrap_or_else(|error| {
            scrape.record("file", Err(error));
            Declared::default()
        });
        if declared.disabled {
            return String::new();
        }
        let is_replica = self.run_built_in(began + BUILT_IN_LIMIT, &mut scrape).map_err(|error| error.to_string());
        if let Ok(is_replica) = is_replica {
            for query in declared.queries.iter().filter(|query| query.on_replicas || !is_replica) {
                match self.user_session(query, began + SCRAPE_LIMIT) {
                    Ok(mut session) => scrape.run(&mut session, query),
                    Err(error) => scrape.record(&query.name, Err(error.to_string())),
                }
            }
        }
        scrape.samples.set("pg_up", String::new(), f64::from(is_replica.is_ok()));
        scrape.record("login", is_replica.map(|_| ()));
        for (query, error) in &scrape.errors {
            if let Some(error) = error.as_ref().filter(|_| self.has_failed.get(query) != Some(&true)) {
                tracing::warn!(query, error, "a query for PostgreSQL's metrics fails");
            }
            scrape.samples.set("pg_exporter_query_failed", label("query", query), f64::from(error.is_some()));
        }
        self.has_failed = scrape.errors.into_iter().map(|(query, error)| (query, error.is_some())).collect();
        let has_error = self.has_failed.values().any(|has_failed| *has_failed);
        scrape.samples.set("pg_exporter_last_scrape_error", String::new(), f64::from(has_error));
        scrape.samples.set("pg_exporter_last_scrape_duration_seconds", String::new(), began.elapsed().as_secs_f64());
        scrape.samples.to_text()
    }

    fn declared(&self) -> Result<Declared, String> {
        let Some(file) = &self.file else { return Ok(Declared::default()) };
        let declared = match fs::read_to_string(file) {
            Ok(source) => member_files::from_toml(&source),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Declared::default()),
            Err(error) => Err(error.to_string()),
        };
        declared.map_err(|error| format!("{}: {error}", file.display()))
    }

    /// Returns whether PostgreSQL is a replica. The error is that of the first login.
    fn run_built_in(&self, until: Instant, scrape: &mut Scrape) -> Result<bool, SessionError> {
        // Users may drop `postgres`. Names of databases have no common encoding, so they are not converted.
        let log_in = |database: &[u8]| self.superuser_session(database, "SQL_ASCII", until);
        let mut session = log_in(b"postgres").or_else(|error| log_in(b"template1").map_err(|_| error))?;
        let is_replica = session.query("select pg_is_in_recovery()")? == [[b"t".to_vec()]];
        // A replica's statistics do not count dead rows or vacuums.
        let databases: Vec<[Vec<u8>; 1]> = if is_replica { Vec::new() } else { session.query(DATABASES)? };
        for query in self.built_in.server.iter().filter(|query| query.on_replicas || !is_replica) {
            scrape.run(&mut session, query);
        }
        drop(session);
        for [database] in databases {
            let mut session = self.superuser_session(&database, "UTF8", until);
            for query in &self.built_in.database {
                match &mut session {
                    Ok(session) => scrape.run(session, query),
                    Err(error) => scrape.record(&query.name, Err(format!("database {}: {error}", text(&database)))),
                }
            }
        }
        Ok(is_replica)
    }

    fn superuser_session(
        &self,
        database: &[u8],
        encoding: &str,
        until: Instant,
    ) -> Result<Session<'static>, SessionError> {
        let own = [("lock_timeout", "200ms"), ("pgaudit.log", "none"), ("client_encoding", encoding)];
        let groups = [ANY_SESSION, OWN_STATEMENTS, AS_SUPERUSER, NOT_LOGGED, SCRAPING, &own];
        self.session(&login(self.superuser.as_bytes(), database, &groups), until)
    }

    /// Logs in as the query's role. `SET ROLE` in the superuser's session would not do: any function could undo it.
    fn user_session(&self, query: &Query, until: Instant) -> Result<Session<'static>, SessionError> {
        let groups = [ANY_SESSION, SCRAPING, &[("client_encoding", "UTF8")]];
        let mut parameters = login(query.role.as_bytes(), query.database.as_bytes(), &groups);
        // The query may need the rights that its role gets by `ALTER ROLE … SET role`.
        parameters.retain(|(name, _)| *name != "role");
        let mut session = self.session(&parameters, until)?;
        if !session.query::<1>(CAN_BE_SUPERUSER)?.is_empty() {
            return Err(SessionError::Ended(format!("role {:?} is a superuser, or a member of one", query.role)));
        }
        Ok(session)
    }

    fn session(&self, parameters: &[(&str, &[u8])], until: Instant) -> Result<Session<'static>, SessionError> {
        let watch = move || (Instant::now() > until).then(|| "the scrape's time is used up".to_owned());
        if let Some(reason) = watch() {
            return Err(SessionError::Ended(reason));
        }
        Session::open(&self.socket, parameters, Box::new(watch))
    }
}

impl Scrape {
    /// Adds the samples of a query, or else its error.
    fn run(&mut self, session: &mut Session<'_>, query: &Query) {
        let (mut found, mut checked) = (Samples::default(), Ok(()));
        let answered = session.run(&query.sql, |row| {
            if checked.is_ok() {
                checked = found.add_row(query, &row);
            }
        });
        let result = checked.and(answered.map_err(without_values)).and_then(|()| self.samples.merge(found));
        self.record(&query.name, result);
    }

    fn record(&mut self, query: &str, result: Result<(), String>) {
        let known = self.errors.entry(query.to_owned()).or_default();
        *known = known.take().or(result.err());
    }
}

/// The text of a query's error, for the log. Only errors about rights, objects and limits are sure to quote no row.
fn without_values(error: SessionError) -> String {
    match error {
        SessionError::Refused { sql_state, .. }
            if !matches!(sql_state.get(..2), Some("25" | "42" | "53" | "55" | "57")) =>
        {
            format!("SQLSTATE {sql_state}: run the query to see its error")
        }
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_postgresql_is_down() {
        let text = SqlMetrics::new("/nonexistent/socket".into(), "postgres".to_owned(), None).scrape();
        assert!(
            text.contains("\npg_up 0\n") && text.contains("\npg_exporter_query_failed{query=\"login\"} 1\n"),
            "{text}"
        );
    }
}
