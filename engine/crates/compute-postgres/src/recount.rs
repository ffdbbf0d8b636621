//! Gives autovacuum its counts of dead rows back after a start without statistics, by an `ANALYZE` of each larger table.
//!
//! PostgreSQL forgets the counts in every failover, and would vacuum a table only when enough new rows have died. The work is paced
//! like autovacuum's, and like autovacuum it gives way to every session that waits for it.

use std::{
    cell::Cell,
    io,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel},
    thread,
    time::{Duration, Instant},
};

use crate::{
    session::{SessionError, number, text},
    superuser::Superuser,
};

/// Not one of the agent's own names, so that a lakebase stays awake until the work is done.
const ANALYZE_APPLICATION: &str = "lakebase analyze";
/// How often all databases are looked at, if tables were locked or their `ANALYZE` gave way. After that they keep a count of 0.
const PASSES_MAX: u32 = 5;
/// Pause between two tables, in which no session of ours keeps their database from being dropped.
const TABLE_PAUSE: Duration = Duration::from_millis(100);
/// How often a running `ANALYZE` looks for sessions that wait for it.
const WAITERS_INTERVAL: Duration = Duration::from_millis(300);
/// How long a session may take that only asks a question.
const QUESTION_LIMIT: Duration = Duration::from_secs(60);

const NAPTIME_SECONDS: &str = "select setting from pg_settings where name = 'autovacuum_naptime'";

const DATABASES: &str = "
    select datname from pg_database
    where datallowconn and not datistemplate and datconnlimit <> -2 and current_setting('autovacuum')::bool";

/// A table below 1 MB soon has enough new dead rows, or too few to matter. `offset 0` keeps the size from being asked, and so the
/// lock from being taken, of any other relation.
const STATEMENTS: &str = "
    select format('analyze %s', oid::regclass) from (
        select oid from pg_class
        where relkind in ('r', 'm') and relpersistence = 'p'
            and pg_stat_get_analyze_count(oid) + pg_stat_get_autoanalyze_count(oid) = 0
            and oid <> 'pg_statistic'::regclass
            and not exists (
                select from pg_options_to_table(reloptions) where option_name = 'autovacuum_enabled' and not option_value::bool)
        offset 0) as uncounted
    where pg_relation_size(oid) >= 1 << 20";

/// Ends the work when it is dropped.
pub struct Recount {
    _running: Sender<()>,
}

struct Worker {
    superuser: Superuser,
    /// Disconnected when the work is to end.
    running: Receiver<()>,
}

impl Recount {
    /// Starts a thread that begins after `autovacuum_naptime`. PostgreSQL must take connections.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(superuser: Superuser) -> io::Result<Recount> {
        let (sender, running) = channel();
        let worker = Worker { superuser, running };
        thread::Builder::new().name("recount".into()).spawn(move || worker.run())?;
        Ok(Recount { _running: sender })
    }
}

impl Worker {
    fn run(&self) {
        let naptime =
            self.superuser.ask_server(NAPTIME_SECONDS, QUESTION_LIMIT).and_then(|rows| number(&rows.concat()));
        let naptime = Duration::from_secs(naptime.unwrap_or(60));
        for pass in 1..=PASSES_MAX {
            if !self.pause(naptime) {
                return;
            }
            match self.analyze_all() {
                Ok(()) => return,
                Err(error) if pass == PASSES_MAX => {
                    tracing::warn!(%error, "autovacuum lacks the counts of some tables")
                }
                Err(error) => tracing::debug!(%error, "some tables are analyzed later"),
            }
        }
    }

    /// Returns whether the work goes on.
    fn pause(&self, duration: Duration) -> bool {
        self.running.recv_timeout(duration) == Err(RecvTimeoutError::Timeout)
    }

    /// Tries all tables, and returns the last error.
    fn analyze_all(&self) -> Result<(), SessionError> {
        let mut result = Ok(());
        for database in self.superuser.ask_server(DATABASES, QUESTION_LIMIT)? {
            let statements = self.superuser.ask(&database, STATEMENTS, QUESTION_LIMIT).unwrap_or_else(|error| {
                result = Err(error);
                Vec::new()
            });
            for statement in statements {
                if !self.pause(TABLE_PAUSE) {
                    return Ok(());
                }
                result = self.analyze(&database, &statement).and(result);
            }
        }
        result
    }

    fn analyze(&self, database: &[u8], statement: &[u8]) -> Result<(), SessionError> {
        let (pid, looked) = (Cell::new(0), Cell::new(Instant::now()));
        // Closing the connection ends the statement.
        let watch = || {
            if self.running.try_recv() == Err(TryRecvError::Disconnected) {
                return Some("PostgreSQL has ended".to_owned());
            }
            if looked.get().elapsed() < WAITERS_INTERVAL {
                return None;
            }
            looked.set(Instant::now());
            let waiters = self.superuser.ask_server(&waiters_for(pid.get()), QUESTION_LIMIT);
            let is_free = waiters.is_ok_and(|waiters| waiters.is_empty());
            (!is_free).then(|| format!("{} has given way to another session", text(statement)))
        };
        let mut session = self.superuser.log_in(database, ANALYZE_APPLICATION, Box::new(watch))?;
        pid.set(number(&session.query::<1>("select pg_backend_pid()")?.concat().concat())?);
        session.run(statement, |_| {})
    }
}

/// The sessions that wait for a lock of this process, or for it to leave a database that they drop, rename or copy.
fn waiters_for(pid: u64) -> String {
    format!(
        "select pid from pg_locks
        where not granted and {pid} = any(pg_blocking_pids(pid))
            or classid = 'pg_database'::regclass and mode in ('ShareLock', 'AccessExclusiveLock')
                and objid = (select datid from pg_stat_activity where pid = {pid})"
    )
}
