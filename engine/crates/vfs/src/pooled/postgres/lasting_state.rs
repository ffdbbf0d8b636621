//! Finds state of a session that outlasts a transaction, and whose loss would change results without an error: advisory locks,
//! `LISTEN`, temporary objects, and settings that do not follow their client. A client keeps a session that has such state.
//!
//! Lost cursors, statements of SQL's `PREPARE` and values of `currval` cause an error at their next use.

use super::{Postgres, Source, Table};
use crate::pooled::switch::{REPORTED, UNREPORTED};
use core::{
    ffi::{CStr, c_char, c_int},
    sync::atomic::Ordering::Relaxed,
};

/// `LOCKTAG_ADVISORY`, and the place of that type in a `LOCALLOCK` (lock.h).
const ADVISORY: u8 = 10;
const LOCK_TYPE: usize = 14;
/// `GUC_NO_RESET_ALL`, which marks the role and the properties of a transaction, and `GUC_EXPLAIN`, which marks the settings that
/// change only plans and their speed (guc.h).
const HARMLESS_FLAGS: c_int = 0x10 | 0x20;
/// Tags of frequent commands that neither make nor remove a channel or a temporary object.
const PLAIN_COMMANDS: [&CStr; 8] =
    [c"BEGIN", c"COMMIT", c"RELEASE", c"ROLLBACK", c"SAVEPOINT", c"SET", c"SHOW", c"START TRANSACTION"];
/// Has a row if the session has a channel or a temporary object. 2615 is `pg_namespace`.
const OBJECTS: &CStr = c"/* lakebase: session state */ SELECT FROM pg_catalog.pg_listening_channels() UNION ALL \
    SELECT FROM pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) 2615::pg_catalog.oid \
    AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()";

/// The start of `config_generic` (guc_tables.h).
#[repr(C)]
struct Setting {
    name: *const c_char,
    before: [usize; 3],
    flags: c_int,
    kind_and_status: [c_int; 2],
    source: c_int,
}

/// What is known of one session's state.
#[derive(Default)]
pub struct LastingState {
    /// The addresses of the tables of locks and of settings, which last as long as the process.
    tables: Option<[usize; 2]>,
    /// The addresses of the settings that were set before any client came, as by a login trigger.
    preset: Vec<usize>,
    has_objects: bool,
    /// A command may have made `has_objects` untrue.
    is_outdated: bool,
}

impl LastingState {
    /// Notes the settings that are not a client's. For a session that no client has used yet.
    pub fn begin(&mut self, postgres: &Postgres) {
        self.preset = self.own_settings(postgres);
    }

    /// Notes that a utility command with this tag has run, or has tried to.
    pub fn note_command(&mut self, tag: &CStr) {
        self.has_objects |= tag == c"LISTEN";
        self.is_outdated |= !PLAIN_COMMANDS.contains(&tag);
    }

    /// Whether the session has such state. It must be idle, so that all of its locks are those of the session.
    pub fn exists(&mut self, postgres: &Postgres) -> bool {
        if core::mem::take(&mut self.is_outdated) && (self.has_objects || has_temporary_schema(postgres)) {
            self.has_objects = has_objects(postgres);
        }
        self.has_objects
            || self.has_advisory_lock(postgres)
            || self.own_settings(postgres).iter().any(|setting| !self.preset.contains(setting))
    }

    fn has_advisory_lock(&mut self, postgres: &Postgres) -> bool {
        let ([locks, _], mut is_found) = (self.tables(postgres), false);
        // SAFETY: the entries are of the type `LOCALLOCK`.
        unsafe { postgres.scan(locks as *const Table, |lock| is_found |= *lock.add(LOCK_TYPE) == ADVISORY) };
        is_found
    }

    /// The addresses of the settings that were set for the session, that can change results, and that follow no client.
    fn own_settings(&mut self, postgres: &Postgres) -> Vec<usize> {
        let ([_, settings], mut found) = (self.tables(postgres), Vec::new());
        // SAFETY: each entry has a name and a pointer to its setting (`GUCHashEntry`, guc.c).
        unsafe {
            postgres.scan(settings as *const Table, |entry| {
                let setting = entry.cast::<[*const Setting; 2]>().read_unaligned()[1];
                if (*setting).source == Source::Session as c_int
                    && (*setting).flags & HARMLESS_FLAGS == 0
                    && !follows_client(CStr::from_ptr((*setting).name).to_bytes())
                {
                    found.push(setting.addr());
                }
            });
        }
        found
    }

    fn tables(&mut self, postgres: &Postgres) -> [usize; 2] {
        *self.tables.get_or_insert_with(|| {
            [c"LOCALLOCK hash", c"GUC hash table"]
                .map(|name| postgres.table(name).unwrap_or_else(|| postgres.refuse_this_build()) as usize)
        })
    }
}

fn follows_client(name: &[u8]) -> bool {
    name.starts_with(b"pooler.")
        || REPORTED.iter().chain(&UNREPORTED).any(|known| known.to_bytes().eq_ignore_ascii_case(name))
}

fn has_temporary_schema(postgres: &Postgres) -> bool {
    let (mut schema, mut toast_schema) = (0, 0);
    // SAFETY: only copies two variables.
    unsafe { (postgres.temporary_schemas)(&mut schema, &mut toast_schema) };
    schema != 0
}

fn has_objects(postgres: &Postgres) -> bool {
    // A late cancel of the client's statement would end the session.
    postgres.interrupt_holds.fetch_add(1, Relaxed);
    let mut rows = 0;
    // SAFETY: the calls by which a background worker runs a query.
    postgres.in_transaction(|| unsafe {
        (postgres.push_snapshot)((postgres.snapshot)());
        (postgres.begin_queries)();
        (postgres.run_query)(OBJECTS.as_ptr(), true, 1);
        rows = postgres.rows.load(Relaxed);
        (postgres.end_queries)();
        (postgres.pop_snapshot)();
    });
    postgres.interrupt_holds.fetch_sub(1, Relaxed);
    rows > 0
}
