//! What a verification asks of the restored PostgreSQL: amcheck, the user's SQL, and the names of damaged tables.
//!
//! The checks are those of `pg_amcheck --heapallindexed --checkunique`. That program selects tables only by patterns on its
//! command line, and reports in prose, so the functions are called from here.

use std::collections::{BTreeMap, BTreeSet};

use compute_postgres::{
    session::{Row, Session, SessionError, number, text},
    session_settings::{ANY_SESSION, AS_SUPERUSER, NOT_LOGGED, OWN_STATEMENTS, Settings, login},
};
use transfer::Progress;
use wal::RelFileLocator;

use crate::{Context, Failure, Part, logins::Candidates, temporary::Temporary};

/// Lower OIDs are those of catalogs (`FirstNormalObjectId`).
const FIRST_USER_OID: u64 = 16384;
/// The check ends after this many faulty relations.
const FINDINGS_MAX: usize = 20;
/// Classes of SQLSTATE that an index's expression is not to blame for: corruption and internal errors, I/O, resources, shutdown.
const SERVER_FAULTS: [&str; 4] = ["XX", "58", "53", "57"];

/// Override the settings of roles and databases that would hide damage, or need the original's memory.
const CHECKING: Settings = &[
    ("application_name", "lakebase proof"),
    ("lock_timeout", "1min"),
    ("ignore_checksum_failure", "off"),
    ("zero_damaged_pages", "off"),
    ("work_mem", "16MB"),
    ("maintenance_work_mem", "64MB"),
    ("jit", "off"),
];
/// For the verification's own statements. With `SQL_ASCII`, names are not converted, and so can be sent back as they came.
const OWN_SETTINGS: &[Settings] = &[OWN_STATEMENTS, &[("client_encoding", "SQL_ASCII")]];
/// For the user's SQL, which may change them.
const USER_SETTINGS: &[Settings] = &[&[("client_encoding", "UTF8"), ("statement_timeout", "1h")]];

/// A limit of -2 marks a database whose DROP was interrupted.
const DATABASES: &str = "SELECT oid, datname FROM pg_database WHERE datconnlimit <> -2 ORDER BY datname";
const ALLOW_CONNECTIONS: &str = "UPDATE pg_database SET datallowconn = true WHERE NOT datallowconn";
/// Prepared transactions would hold their locks for ever.
const ROLL_BACK_PREPARED: &str =
    "SELECT format('ROLLBACK PREPARED %L', gid) FROM pg_prepared_xacts WHERE database = current_database()";

/// Declares the functions of amcheck and pg_prewarm for one session. `CREATE EXTENSION` would depend on the version and the
/// schema in which the database may have them already, and the user's SQL would see it.
const FUNCTIONS: &str = "
    CREATE FUNCTION pg_temp.verify_heapam(
        regclass, on_error_stop boolean, check_toast boolean, skip text, startblock bigint, endblock bigint,
        OUT blkno bigint, OUT offnum integer, OUT attnum integer, OUT msg text
    ) RETURNS SETOF record LANGUAGE c AS '$libdir/amcheck';
    CREATE FUNCTION pg_temp.bt_index_check(regclass, heapallindexed boolean, checkunique boolean)
        RETURNS void STRICT LANGUAGE c AS '$libdir/amcheck';
    CREATE FUNCTION pg_temp.pg_prewarm(regclass, mode text, fork text, first_block bigint, last_block bigint)
        RETURNS bigint LANGUAGE c AS '$libdir/pg_prewarm'";

/// Each relation with the table that it belongs to: itself, or that of an index, a TOAST table or a TOAST table's index.
const RELATIONS: &str = "
    WITH relations AS (
        SELECT c.*, t.oid AS table_oid, format('%I.%I.%I', current_database(), n.nspname, t.relname) AS table_name,
            coalesce(i.indisvalid AND i.indisready AND i.indislive, true) AS is_valid,
            i.indexprs IS NOT NULL OR i.indpred IS NOT NULL AS has_expressions
        FROM pg_class c
        LEFT JOIN pg_index i ON i.indexrelid = c.oid
        LEFT JOIN pg_class toasted ON toasted.reltoastrelid = coalesce(i.indrelid, c.oid)
        JOIN pg_class t ON t.oid = coalesce(toasted.oid, i.indrelid, c.oid)
        JOIN pg_namespace n ON n.oid = t.relnamespace
        WHERE c.relkind IN ('r', 'm', 'S', 't', 'i') AND c.relpersistence <> 't'
    )";
/// For each relation, a statement that fails or returns a text if it is faulty. amcheck knows heaps (access method 2) and B-trees
/// (403); of other relations every page is read. A table's indexes follow it, while its blocks are still in the cache.
/// A B-tree with expressions has a second statement, which does not evaluate them.
const CHECKS: &str = "
    SELECT table_oid, pg_relation_size(oid),
        table_name || CASE WHEN oid = table_oid THEN '' ELSE format(' (%I)', relname) END,
        format(CASE
            WHEN relam = 2 OR relkind = 'S' THEN $$SELECT concat('block ', blkno, ', item ', offnum, ': ', msg)
                FROM pg_temp.verify_heapam(%s, true, true, 'none', NULL, NULL) LIMIT 1$$
            WHEN relam = 403 THEN $$SELECT pg_temp.bt_index_check(%s, true, true)$$
            ELSE $$SELECT '' FROM pg_temp.pg_prewarm(%s, 'buffer', 'main', NULL, NULL)$$
        END, oid),
        CASE WHEN relam = 403 AND has_expressions
            THEN format('SELECT pg_temp.bt_index_check(%s, false, false)', oid) ELSE '' END
    FROM relations WHERE is_valid ORDER BY table_oid, relkind = 'i', oid";

/// The databases of the temporary lakebase, with a superuser to log in as.
pub(crate) struct Databases<'a> {
    lakebase: &'a Temporary<'a>,
    superuser: Vec<u8>,
    /// OID and name of each.
    all: Vec<(u64, Vec<u8>)>,
}

/// The result of amcheck.
#[derive(Default)]
pub(crate) struct Checked {
    pub(crate) relations: u64,
    /// Name and first fault of each faulty relation.
    pub(crate) findings: Vec<String>,
    /// The indexes whose expressions fail, each with the error.
    pub(crate) warnings: Vec<String>,
}

impl<'a> Databases<'a> {
    /// Logs in with the first candidates that work, and opens all databases for connections.
    pub(crate) fn open(lakebase: &'a Temporary<'a>, candidates: &Candidates) -> Result<Self, Failure> {
        let mut reason = "no superuser has the attribute LOGIN".to_owned();
        for database in &candidates.databases {
            for superuser in &candidates.superusers {
                let mut databases = Databases { lakebase, superuser: superuser.clone(), all: Vec::new() };
                // A role that is no longer a superuser is refused, too: it may not set `event_triggers`.
                match databases.connect(database, OWN_SETTINGS) {
                    Ok(mut session) => {
                        session.run(ALLOW_CONNECTIONS, |_| {})?;
                        for [oid, name] in session.query(DATABASES)? {
                            databases.all.push((number(&oid)?, name));
                        }
                        return Ok(databases);
                    }
                    Err(error) => reason = error.to_string(),
                }
            }
        }
        Err(format!("log in: {reason}").into())
    }

    /// Checks all catalogs, and the tables of `part` with their indexes.
    pub(crate) fn check(&self, part: Part, progress: &dyn Progress) -> Result<Checked, Failure> {
        let mut checked = Checked::default();
        for (oid, name) in &self.all {
            let is_wanted = |table: u64| table < FIRST_USER_OID || part.has(&format!("{oid}/{table}"));
            self.check_database(name, is_wanted, &mut checked, progress).context(format!("database {}", text(name)))?;
        }
        Ok(checked)
    }

    fn check_database(
        &self,
        database: &[u8],
        is_wanted: impl Fn(u64) -> bool,
        checked: &mut Checked,
        progress: &dyn Progress,
    ) -> Result<(), Failure> {
        let mut session = self.connect(database, OWN_SETTINGS)?;
        session.run_generated(ROLL_BACK_PREPARED)?;
        session.run(FUNCTIONS, |_| {}).context("load amcheck and pg_prewarm")?;
        let mut checks = Vec::new();
        for [table, bytes, name, statement, fallback] in session.query([RELATIONS, CHECKS].concat())? {
            if is_wanted(number(&table)?) {
                checks.push((number(&bytes)?, text(&name), statement, fallback));
            }
        }
        progress.begin(&format!("check database {:?}", text(database)), checks.iter().map(|(bytes, ..)| bytes).sum());
        for (bytes, name, statement, fallback) in checks {
            if checked.findings.len() >= FINDINGS_MAX {
                break;
            }
            let mut answer = session.query(statement);
            // amcheck evaluates expressions with a restricted search path, so they may fail although all queries work.
            if let Err(SessionError::Refused { sql_state, message }) = &answer
                && !fallback.is_empty()
                && !SERVER_FAULTS.iter().any(|class| sql_state.starts_with(class))
            {
                checked.warnings.push(format!(
                    "{name} was not compared with its table, since its expression fails: {message}; if a function needs the \
                     search path, use ALTER FUNCTION ... SET search_path"
                ));
                answer = session.query(fallback);
            }
            let fault = match answer {
                Ok(rows) => rows.first().map(|[fault]| text(fault)).filter(|fault| !fault.is_empty()),
                Err(SessionError::Refused { message, .. }) => Some(message),
                Err(error) => return Err(error).context(name),
            };
            checked.findings.extend(fault.map(|fault| format!("{name}: {fault}")));
            checked.relations += 1;
            progress.advance(bytes);
        }
        Ok(())
    }

    /// Runs the user's statements.
    ///
    /// # Errors
    /// A statement fails, or returns a boolean that is not true.
    pub(crate) fn verify(&self, database: &str, sql: &str) -> Result<(), Failure> {
        let mut first = None;
        self.connect(database.as_bytes(), USER_SETTINGS)?
            .run(sql, |row| first = first.take().or_else(|| untrue(&row)))?;
        first.map_or(Ok(()), |finding| Err(finding.into()))
    }

    /// Maps the path of every file in the databases of `files` to its table, as `database.schema.table`. A database whose
    /// catalogs cannot be read is left out.
    pub(crate) fn table_names(&self, files: &BTreeSet<RelFileLocator>) -> BTreeMap<String, String> {
        let sql = format!("{RELATIONS} SELECT pg_relation_filepath(oid), table_name FROM relations");
        let mut tables = BTreeMap::new();
        for (oid, database) in &self.all {
            // Database 0 stands for the shared catalogs, which any database can name.
            if files.iter().any(|file| u64::from(file.database) == *oid || (file.database == 0 && tables.is_empty())) {
                match self.connect(database, OWN_SETTINGS).and_then(|mut session| session.query(&sql)) {
                    Ok(rows) => tables.extend(rows.iter().map(|[path, name]| (text(path), text(name)))),
                    Err(error) => eprintln!("found: the catalogs of {:?} cannot be read: {error}", text(database)),
                }
            }
        }
        tables
    }

    fn connect(&self, database: &[u8], settings: &[Settings]) -> Result<Session<'a>, SessionError> {
        let groups = [&[ANY_SESSION, AS_SUPERUSER, NOT_LOGGED], settings, &[CHECKING]].concat();
        self.lakebase.connect(&login(&self.superuser, database, &groups))
    }
}

/// Describes the row's first boolean that is not true. Null counts, since `max(created) > …` is null for a table without rows.
fn untrue(row: &Row<'_>) -> Option<String> {
    let mut fields = row.columns.iter().zip(&row.values);
    let (column, value) = fields.find(|(column, value)| column.is_boolean && **value != Some(b"t"))?;
    let value = if value.is_some() { "false" } else { "null" };
    Some(format!("statement {} returned {value} in column {:?}", row.statement, column.name))
}
