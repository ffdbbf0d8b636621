//! Sessions in which the agent has PostgreSQL do work: checkpoints and `ANALYZE`.

use std::{path::PathBuf, time::Duration};

use vfs_abi::answers::AGENT_APPLICATION;

use crate::session::{Session, SessionError, Watch, within};

/// These override what the owner of a database may have set for it.
const SETTINGS: [(&str, &str); 14] = [
    ("search_path", "pg_catalog,pg_temp"),
    ("role", "none"),
    ("event_triggers", "off"),
    ("session_preload_libraries", ""),
    ("local_preload_libraries", ""),
    ("client_encoding", "SQL_ASCII"),
    ("default_transaction_read_only", "off"),
    ("default_transaction_isolation", "read committed"),
    ("statement_timeout", "0"),
    ("transaction_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("lock_timeout", "1s"),
    ("client_connection_check_interval", "100ms"),
    ("vacuum_cost_delay", "2ms"),
];

/// How the agent logs in to the local PostgreSQL.
#[derive(Clone, Debug)]
pub struct Superuser {
    pub socket: PathBuf,
    pub role: String,
}

impl Superuser {
    /// Runs a statement that does not depend on the database, and returns its only column.
    ///
    /// # Errors
    /// PostgreSQL refuses the login or the statement, or takes longer than `limit`.
    pub fn ask_server(&self, sql: &str, limit: Duration) -> Result<Vec<Vec<u8>>, SessionError> {
        let log_in = |database: &[u8]| self.log_in(database, AGENT_APPLICATION, within(limit));
        // Users may drop `postgres`.
        let mut session = log_in(b"postgres").or_else(|error| log_in(b"template1").map_err(|_| error))?;
        Ok(session.query::<1>(sql)?.concat())
    }

    pub(crate) fn ask(&self, database: &[u8], sql: &str, limit: Duration) -> Result<Vec<Vec<u8>>, SessionError> {
        Ok(self.log_in(database, AGENT_APPLICATION, within(limit))?.query::<1>(sql)?.concat())
    }

    pub(crate) fn log_in<'a>(
        &self,
        database: &[u8],
        application: &str,
        watch: Watch<'a>,
    ) -> Result<Session<'a>, SessionError> {
        let mut parameters =
            vec![("user", self.role.as_bytes()), ("database", database), ("application_name", application.as_bytes())];
        parameters.extend(SETTINGS.map(|(name, value)| (name, value.as_bytes())));
        Session::open(&self.socket, &parameters, watch)
    }
}
