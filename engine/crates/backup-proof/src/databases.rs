//! What a verification asks of the restored PostgreSQL: amcheck, the user's SQL, and the names of damaged tables.
//!
//! The checks are those of `pg_amcheck --heapallindexed --checkunique`. That program selects tables only by patterns on its
//! command line, and reports in prose, so the functions are called from here. `checks.rs` has the statements.

use std::collections::{BTreeMap, BTreeSet};

use compute_postgres::{
    session::{Row, Session, SessionError, number, text},
    session_settings::{ANY_SESSION, AS_SUPERUSER, NOT_LOGGED, OWN_STATEMENTS, Settings, login},
};
use transfer::Progress;
use wal::RelFileLocator;

use crate::{
    Context, Failure, Proof, Scope,
    budget::{Place, Turn},
    checks::{Check, FIRST_USER_OID, Kind, Relation, checks_of},
    findings::printable,
    logins::Candidates,
    temporary::Temporary,
};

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
            i.indexprs IS NOT NULL OR i.indpred IS NOT NULL AS has_expressions, i.indrelid
        FROM pg_class c
        LEFT JOIN pg_index i ON i.indexrelid = c.oid
        LEFT JOIN pg_class toasted ON toasted.reltoastrelid = coalesce(i.indrelid, c.oid)
        JOIN pg_class t ON t.oid = coalesce(toasted.oid, i.indrelid, c.oid)
        JOIN pg_namespace n ON n.oid = t.relnamespace
        WHERE c.relkind IN ('r', 'm', 'S', 't', 'i') AND c.relpersistence <> 't'
    )";
/// The fields of a [`Relation`]. amcheck knows heaps (access method 2) and B-trees (403). A table's indexes follow it, while its
/// blocks are still in the cache.
const TO_CHECK: &str = "
    SELECT oid, table_oid, table_name || CASE WHEN oid = table_oid THEN '' ELSE format(' (%I)', relname) END,
        CASE WHEN relam = 2 OR relkind = 'S' THEN 'heap' WHEN relam = 403 THEN 'btree' ELSE 'other' END,
        pg_relation_size(oid), coalesce(pg_relation_size(indrelid), 0), has_expressions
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
    /// Where the next verification resumes.
    pub(crate) next: Place,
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

    /// Checks all catalogs, and the tables that have their turn with their indexes.
    pub(crate) fn check(&self, proof: &Proof, scope: &mut Scope, progress: &dyn Progress) -> Result<Checked, Failure> {
        let about = |name: &[u8]| format!("database {}", text(name));
        let budgeted = |check: &Check| Some((check.place?, check.bytes));
        let mut planned = Vec::new();
        for (oid, name) in &self.all {
            let mut checks = checks_of(*oid, self.relations(name).context(about(name))?, proof.budget_bytes);
            scope.tables.of += checks.iter().filter_map(budgeted).map(|(_, bytes)| bytes).sum::<u64>();
            let large = checks.iter().filter(|check| !check.extent.is_empty()).map(|check| &check.relation);
            scope.large_tables += large.clone().map(|relation| relation.table).collect::<BTreeSet<_>>().len() as u64;
            if let Some(relation) = large.min_by_key(|relation| relation.oid != relation.table) {
                scope.large_table.get_or_insert_with(|| printable(&relation.name));
            }
            let is_in_part = |table: u64| table < FIRST_USER_OID || proof.part.has(&format!("{oid}/{table}"));
            checks.retain(|check| is_in_part(check.relation.table));
            planned.push((name, checks));
        }
        let all = planned.iter().flat_map(|(_, checks)| checks).filter_map(budgeted);
        let turn = Turn::new(all, proof.resume.tables, proof.budget_bytes);
        let mut checked = Checked { next: turn.end(), ..Checked::default() };
        for (name, mut checks) in planned {
            checks.retain(|check| check.place.is_none_or(|place| turn.has(place)));
            scope.relations += checks.chunk_by(|one, next| one.relation.oid == next.relation.oid).count() as u64;
            for Check { relation, bytes, extent, .. } in checks.iter().filter(|check| check.place.is_some()) {
                scope.tables.checked += bytes;
                let separator = if extent.is_empty() { "" } else { ", " };
                scope.lines.push(printable(&format!("{}{separator}{extent}", relation.name)));
            }
            self.check_database(name, checks, &mut checked, progress).context(about(name))?;
        }
        Ok(checked)
    }

    fn relations(&self, database: &[u8]) -> Result<Vec<Relation>, Failure> {
        let mut session = self.connect(database, OWN_SETTINGS)?;
        session.run_generated(ROLL_BACK_PREPARED)?;
        let mut relations = Vec::new();
        for [oid, table, name, kind, bytes, table_bytes, expressions] in
            session.query([RELATIONS, TO_CHECK].concat())?
        {
            let kind = match &kind[..] {
                b"heap" => Kind::Heap,
                b"btree" => Kind::BTree { table_bytes: number(&table_bytes)?, has_expressions: expressions == b"t" },
                _ => Kind::Other,
            };
            let (oid, table, bytes) = (number(&oid)?, number(&table)?, number(&bytes)?);
            relations.push(Relation { oid, table, name: text(&name), kind, bytes });
        }
        Ok(relations)
    }

    fn check_database(
        &self,
        database: &[u8],
        checks: Vec<Check>,
        checked: &mut Checked,
        progress: &dyn Progress,
    ) -> Result<(), Failure> {
        let mut session = self.connect(database, OWN_SETTINGS)?;
        session.run(FUNCTIONS, |_| {}).context("load amcheck and pg_prewarm")?;
        progress.begin(&format!("check database {:?}", text(database)), checks.iter().map(|check| check.bytes).sum());
        for Check { relation: Relation { name, .. }, bytes, statement, fallback, .. } in checks {
            if checked.findings.len() >= FINDINGS_MAX {
                break;
            }
            let mut answer = session.query(statement);
            // amcheck evaluates expressions with a restricted search path, so they may fail although all queries work.
            if let Err(SessionError::Refused { sql_state, message }) = &answer
                && let Some(fallback) = fallback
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
