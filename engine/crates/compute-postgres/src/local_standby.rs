//! Tells the local PostgreSQL, by the replication protocol, which rows the queries of replicas need. To PostgreSQL this looks
//! like a standby.
//!
//! Hot standby feedback is the only way to hold back PostgreSQL's VACUUM in all databases from outside. It is given to a physical
//! replication slot, which keeps it after the connection has ended. A slot that never confirms a position holds no WAL. Knows
//! nothing about safekeepers; other modules decide which rows are needed, and when to tell PostgreSQL.

use std::{path::PathBuf, time::Duration};

use vfs_abi::answers::AGENT_APPLICATION;
use wire::postgres::HotStandbyFeedback;

use crate::session::{Session, SessionError, text, within};

/// Name of the slot. `pg_replication_slots` shows it with its `xmin`.
pub const SLOT: &str = "lakebase_replicas";
/// How long PostgreSQL may take for the login and all commands.
const SESSION_MAX: Duration = Duration::from_secs(10);
/// SQLSTATE for a slot that does not exist.
const UNDEFINED_OBJECT: &str = "42704";

/// Why the feedback did not reach PostgreSQL. The text is for the user.
#[derive(Debug, thiserror::Error)]
pub enum LocalStandbyError {
    /// The connection failed, or PostgreSQL refuses the login or a command.
    #[error("the local PostgreSQL: {0}")]
    Session(#[from] SessionError),
    /// PostgreSQL asks for a password.
    #[error(
        "the local PostgreSQL asks role {role:?} for a password: pg_hba.conf needs a line \"local replication {role} peer\" \
         (with a map where the agent's system user has another name)"
    )]
    Password { role: String },
    /// The thread that talked to PostgreSQL has ended.
    #[error("the attempt ended without an answer")]
    Ended,
}

/// Address of the local PostgreSQL.
#[derive(Debug)]
pub struct LocalStandby {
    pub socket: PathBuf,
    /// Role with the attribute REPLICATION.
    pub role: String,
}

impl LocalStandby {
    /// Makes PostgreSQL keep the rows `needed`; `before` is what it was last told. Blocks until PostgreSQL has accepted it.
    ///
    /// # Errors
    /// See [`LocalStandbyError`]. PostgreSQL then keeps the rows of `before`, or none.
    pub fn tell(&self, before: HotStandbyFeedback, needed: HotStandbyFeedback) -> Result<(), LocalStandbyError> {
        let mut session = self.log_in()?;
        if needed == HotStandbyFeedback::default() {
            return match session.run(format!("DROP_REPLICATION_SLOT {SLOT}"), |_| {}) {
                Err(SessionError::Refused { sql_state, .. }) if sql_state == UNDEFINED_OBJECT => Ok(()),
                result => Ok(result?),
            };
        }
        let [_, _, position, _] = session.query("IDENTIFY_SYSTEM")?.pop().ok_or(SessionError::Unexpected)?;
        let start = format!("START_REPLICATION SLOT {SLOT} PHYSICAL {}", text(&position));
        match session.run(&start, |_| {}) {
            Err(SessionError::Refused { sql_state, .. }) if sql_state == UNDEFINED_OBJECT => {
                session.run(format!("CREATE_REPLICATION_SLOT {SLOT} PHYSICAL"), |_| {})?;
                session.run(&start, |_| {})?;
            }
            result => result?,
        }
        let mut messages = Vec::new();
        // The `xmin` of a slot can only rise, unless it is cleared first (`PhysicalReplicationSlotNewXmin`).
        let goes_back = |needed: u64, before: u64| needed != 0 && needed < before;
        if goes_back(needed.xmin, before.xmin) || goes_back(needed.catalog_xmin, before.catalog_xmin) {
            messages.extend(HotStandbyFeedback::default().to_message(0));
        }
        messages.extend(needed.to_message(0));
        Ok(session.finish_stream(&messages)?)
    }

    fn log_in(&self) -> Result<Session<'static>, LocalStandbyError> {
        let parameters = [("user", &*self.role), ("replication", "true"), ("application_name", AGENT_APPLICATION)];
        match Session::open(
            &self.socket,
            &parameters.map(|(name, value)| (name, value.as_bytes())),
            within(SESSION_MAX),
        ) {
            Err(SessionError::Password) => Err(LocalStandbyError::Password { role: self.role.clone() }),
            session => Ok(session?),
        }
    }
}
