//! Repeats for a new client what PostgreSQL has checked only at the session's own login (`CheckMyDatabase`, postinit.c).

use super::Postgres;
use core::{
    ffi::{CStr, c_char},
    ptr::with_exposed_provenance,
    sync::atomic::Ordering::Relaxed,
};

/// `DatabaseRelationId`, and the columns `datname` and `datallowconn` (pg_database.h).
const DATABASES: u32 = 1262;
const NAME: i16 = 2;
const ALLOWS_CONNECTIONS: i16 = 7;
/// `ACL_CONNECT` (parsenodes.h).
const CONNECT: u64 = 1 << 11;
/// Values of SQLSTATE.
const INSUFFICIENT_PRIVILEGE: &str = "42501";
const NOT_IN_PREREQUISITE_STATE: &str = "55000";

impl Postgres {
    /// Refuses the client if it could not connect to the database now. For a switch, within [`Self::in_transaction`].
    pub fn check_admission(&self) {
        let database = self.database.load(Relaxed);
        // SAFETY: a database that has a session has its row, which is read before its release. `datname` is a C string.
        let (name, is_open, is_granted) = unsafe {
            let cache = (self.catalog_cache)(DATABASES);
            let row = (self.find_row)(cache, database as usize);
            let name = CStr::from_ptr(with_exposed_provenance::<c_char>((self.column_value)(cache, row, NAME)));
            let name = name.to_string_lossy().into_owned();
            let is_open = (self.column_value)(cache, row, ALLOWS_CONNECTIONS) != 0;
            (self.release_row)(row);
            (name, is_open, (self.check_privilege)(DATABASES, database, (self.login_role)(), CONNECT) == 0)
        };
        if !is_open {
            let reason = format!("database \"{name}\" is not currently accepting connections");
            self.refuse_next_with(NOT_IN_PREREQUISITE_STATE, &reason);
        }
        if !is_granted {
            self.refuse_next_with(INSUFFICIENT_PRIVILEGE, &format!("permission denied for database \"{name}\""));
        }
    }
}
