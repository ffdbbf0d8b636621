//! Who uses the local PostgreSQL, and what work it has of its own. The operator decides from this whether a lakebase may sleep.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use schemars::JsonSchema;
use serde::Serialize;
use vfs_abi::answers::{AGENT_APPLICATION, Answers, OWN_APPLICATIONS};

use crate::{
    local_standby::SLOT,
    session::{Session, SessionError, number, text, within},
    session_settings::{ANY_SESSION, AS_SUPERUSER, OWN_STATEMENTS, login},
};

/// How long each session with PostgreSQL may take.
const SESSION_MAX: Duration = Duration::from_secs(5);

/// One row for each role and kind, so there are no more than PostgreSQL has processes.
const SESSIONS: &str = "
    select usename, kind, min(application_name), count(*)
    from pg_stat_activity, lateral (select case
        when backend_type = 'client backend' then 'client'
        when backend_type = 'walsender' then 'replication'
        when backend_type = 'autovacuum worker' then 'vacuum'
        when backend_type like 'logical replication % worker' then 'subscription'
        when backend_type <> 'parallel worker' and xact_start is not null and datid is not null then 'job'
    end) as kinds (kind)
    where kind is not null";

const SERVER: &str = "
    select greatest(0, extract(epoch from now() - pg_postmaster_start_time()) * 1000)::int8,
        (select count(*) from pg_subscription where subenabled),
        (select datname from pg_database where datname = current_setting('cron.database_name', true) and datallowconn)";

/// The slots that end with this PostgreSQL. The log has the writer's logical ones.
const SLOTS: &str = "select slot_name from pg_replication_slots where slot_type = 'physical' or pg_is_in_recovery()";

/// From these ages on PostgreSQL vacuums by itself, even with `autovacuum = off`. It skips a half-dropped database (-2).
const NEEDS_VACUUM: &str = "
    select datname from pg_database
    where datconnlimit <> -2 and (age(datfrozenxid) > current_setting('autovacuum_freeze_max_age')::int
        or mxid_age(datminmxid) > current_setting('autovacuum_multixact_freeze_max_age')::int)
    order by 1 limit 16";

/// The answer to `GET /v1/activity` (`docs/reference/compute.md`).
#[derive(Debug, Serialize, JsonSchema)]
pub struct Activity {
    running_ms: u64,
    sessions: Vec<OpenSessions>,
    recent: Vec<LastAnswer>,
    subscriptions: u64,
    scheduled_jobs: u64,
    #[serde(default)]
    replication_slots: usize,
    needs_vacuum: Vec<String>,
    /// Unlogged tables that are not empty, if there is more unlogged data than a stop can be sure to save.
    #[serde(default)]
    unlogged_tables: usize,
}

#[derive(Debug, Serialize, JsonSchema)]
struct OpenSessions {
    role: String,
    kind: String,
    /// That of one of the sessions.
    application: String,
    count: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct LastAnswer {
    /// Empty if the role is dropped or unknown.
    role: String,
    idle_ms: u64,
}

/// How the agent logs in to read the activity.
#[derive(Clone, Debug)]
pub struct ActivityReader {
    pub socket: PathBuf,
    pub pgdata: PathBuf,
    /// A superuser: other roles see neither all sessions nor all jobs.
    pub role: String,
}

impl ActivityReader {
    /// Asks PostgreSQL, and blocks until it has answered.
    ///
    /// # Errors
    /// PostgreSQL refuses the login or a query, or is silent.
    pub fn read(&self, answers: &Answers) -> Result<Activity, SessionError> {
        // Users may drop `postgres`. A session in `template1` delays CREATE DATABASE, so it is the second choice.
        let mut session = self.log_in(b"postgres").or_else(|error| self.log_in(b"template1").map_err(|_| error))?;
        if session.query("show is_superuser")? != [[b"on".to_vec()]] {
            return Err(SessionError::Ended(format!(
                "role {:?} is no superuser, and cannot see all sessions",
                self.role
            )));
        }
        let [running_ms, subscriptions, cron_database] =
            session.query(SERVER)?.pop().ok_or(SessionError::Unexpected)?;
        Ok(Activity {
            running_ms: number(&running_ms)?,
            subscriptions: number(&subscriptions)?,
            scheduled_jobs: if cron_database.is_empty() { 0 } else { self.scheduled_jobs(&cron_database)? },
            replication_slots: session.query(SLOTS)?.iter().filter(|[name]| name != SLOT.as_bytes()).count(),
            needs_vacuum: session.query(NEEDS_VACUUM)?.iter().map(|[name]| text(name)).collect(),
            unlogged_tables: filled_unlogged_tables(&self.pgdata)?,
            // In this order, a session that ends between the two queries is not missed.
            sessions: open_sessions(&mut session)?,
            recent: last_answers(&mut session, answers)?,
        })
    }

    fn scheduled_jobs(&self, database: &[u8]) -> Result<u64, SessionError> {
        let mut session = self.log_in(database)?;
        // Without the extension, `cron.job` could be a view of any user, which a superuser must not run.
        if session.query::<1>("select 1 from pg_extension where extname = 'pg_cron'")?.is_empty() {
            return Ok(0);
        }
        let [count] =
            session.query("select count(*) from cron.job where active")?.pop().ok_or(SessionError::Unexpected)?;
        number(&count)
    }

    fn log_in(&self, database: &[u8]) -> Result<Session<'static>, SessionError> {
        let own =
            [("application_name", AGENT_APPLICATION), ("client_encoding", "SQL_ASCII"), ("statement_timeout", "5s")];
        let parameters = login(self.role.as_bytes(), database, &[ANY_SESSION, OWN_STATEMENTS, AS_SUPERUSER, &own]);
        Session::open(&self.socket, &parameters, within(SESSION_MAX))
    }
}

/// The bytes of unlogged relations that a stop uploads within half a minute, at 35 MB/s.
const UNLOGGED_BYTES_MAX: u64 = 1 << 30;

/// The unlogged tables with rows; 0 if all unlogged relations together have less than [`UNLOGGED_BYTES_MAX`].
///
/// Counts by the files, which needs no session in each database. Only the init fork of a table is empty; indexes and sequences have
/// pages there. Files and databases that are dropped meanwhile are left out.
fn filled_unlogged_tables(pgdata: &Path) -> io::Result<usize> {
    let bytes = |path: &Path| fs::symlink_metadata(path).map(|found| found.len()).ok();
    let lengths = |file: fs::DirEntry| {
        let main = file.path().with_file_name(file.file_name().to_str()?.strip_suffix("_init")?);
        Some((bytes(&file.path())?, bytes(&main)?))
    };
    let databases = fs::read_dir(pgdata.join("base"))?.flatten().filter_map(|it| fs::read_dir(it.path()).ok());
    let relations: Vec<_> = databases.flatten().flatten().filter_map(lengths).collect();
    // A relation with a second segment file reaches the limit with its first.
    let are_large = relations.iter().map(|(_, main)| main).sum::<u64>() >= UNLOGGED_BYTES_MAX;
    Ok(relations.iter().filter(|(init, main)| are_large && *init == 0 && *main > 0).count())
}

fn open_sessions(session: &mut Session<'_>) -> Result<Vec<OpenSessions>, SessionError> {
    let own = OWN_APPLICATIONS.join("', '");
    let rows =
        session.query(format!("{SESSIONS} and application_name not in ('{own}') group by 1, 2 order by 1, 2"))?;
    let open = |[role, kind, application, count]: &[Vec<u8>; 4]| {
        Ok(OpenSessions { role: text(role), kind: text(kind), application: text(application), count: number(count)? })
    };
    rows.iter().map(open).collect()
}

fn last_answers(session: &mut Session<'_>, answers: &Answers) -> Result<Vec<LastAnswer>, SessionError> {
    let now_ns = driver::now().0;
    let last = |(role, at_ns): (u32, u64)| {
        let [name] =
            session.query(format!("select rolname from pg_roles where oid = {role}"))?.pop().unwrap_or_default();
        Ok(LastAnswer { role: text(&name), idle_ms: now_ns.saturating_sub(at_ns) / 1_000_000 })
    };
    answers.last().map(last).collect()
}
