//! Sessions in which the agent has PostgreSQL do work: checkpoints and `ANALYZE`.

use std::{path::PathBuf, time::Duration};

use vfs_abi::answers::AGENT_APPLICATION;

use crate::{
    session::{Session, SessionError, Watch, within},
    session_settings::{ANY_SESSION, AS_SUPERUSER, OWN_STATEMENTS, Settings, login},
};

/// The agent's work gives way to that of clients, and ends with its session.
const IN_THE_BACKGROUND: Settings = &[
    ("client_encoding", "SQL_ASCII"),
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
        let groups =
            [ANY_SESSION, OWN_STATEMENTS, AS_SUPERUSER, IN_THE_BACKGROUND, &[("application_name", application)]];
        Session::open(&self.socket, &login(self.role.as_bytes(), database, &groups), watch)
    }
}
