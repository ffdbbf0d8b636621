//! Verifies a backup: reads its layers, restores it into a temporary lakebase, and has that PostgreSQL check its tables.
//!
//! It promises that the restore is the one that users run, and that every process it starts ends with it. It may not talk to the
//! lakebase that was backed up or to its store, and writes to the backup's store only a hold and marks of damage. All calls block.
//!
//! For users: `docs/guides/verify-backups.md`. Read next: `budget.rs`, `copies.rs`, `temporary.rs`, `databases.rs`.

mod budget;
mod checks;
mod configuration;
mod copies;
mod databases;
mod findings;
mod logins;
mod part;
mod patience;
mod processes;
mod scope;
mod temporary;

use std::{fmt::Display, path::PathBuf, time::Duration};

use backup_store::{BackupError, Backups, Damage, Reach, ReadingHold, Record, Summary};
use pgtypes::{ClusterId, PgMajor};
use transfer::Progress;

pub use crate::{budget::Resume, part::Part, scope::Scope};
use crate::{copies::Copies, databases::Databases, temporary::Temporary};

/// How often to look whether a process is ready or has ended, and whether the user has interrupted.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How often the newest backup may be replaced and forgotten before it is held. Then the verification fails.
const HOLD_ATTEMPTS_MAX: u32 = 3;

/// Why a backup is not verified. Errors of its store keep their type, which decides the exit status.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

/// What to verify, and how. All paths are absolute.
pub struct Proof {
    /// URL of the backup's store.
    pub from: String,
    /// The lakebase that was backed up; `None` for the only one there.
    pub of: Option<ClusterId>,
    /// `None` for the newest backup with its stream.
    pub number: Option<u64>,
    /// Which tables, and which layers of other backups, have their turn.
    pub part: Part,
    /// The most bytes to read of each of these: layers that were verified before, layers of older backups, and tables.
    pub budget_bytes: u64,
    pub resume: Resume,
    pub postgres: Postgres,
    /// The user's statements, and the database that they run in.
    pub sql: Option<String>,
    pub database: String,
    pub scratch: PathBuf,
}

/// How PostgreSQL runs, as in the table `[postgres]` of `compute.toml`.
pub struct Postgres {
    /// The backup decides which of them is used.
    pub bin_dirs: std::collections::BTreeMap<PgMajor, PathBuf>,
    pub vfs_library: PathBuf,
    pub user: Option<String>,
    pub parameters: Vec<(String, String)>,
}

/// A backup in which nothing wrong was found, and how much was checked.
pub struct Proven {
    pub backup: Summary,
    /// The part of the stream that was replayed.
    pub stream: Option<Reach>,
    pub scope: Scope,
    /// For the next verification.
    pub resume: Resume,
    /// The first index that could be checked only in part, as one line; empty if there is none.
    pub warning: String,
}

/// Verifies a backup. Every finding is written to standard error.
///
/// # Errors
/// The first finding, or why the verification could not be made, as one line of bounded length.
pub fn prove(proof: &Proof, progress: &dyn Progress) -> Result<Proven, Failure> {
    let backups = Backups::open(&proof.from, proof.of)?;
    let (record, _hold) = hold(&backups, proof.number)?;
    let major = record.snapshot.description.major();
    if !proof.postgres.bin_dirs.contains_key(&major) {
        return Err(format!(
            "backup {} is of PostgreSQL {major}: name its programs in --postgres-bin",
            record.summary().number
        )
        .into());
    }
    let lakebase = Temporary::prepare(proof, progress)?;
    examine(proof, &backups, &record, &lakebase, progress).map_err(|error| {
        if progress.is_interrupted() {
            return BackupError::Interrupted.into();
        }
        lakebase.show_logs();
        if error.is::<BackupError>() { error } else { findings::last_line(&error.to_string()).into() }
    })
}

fn hold(backups: &Backups, number: Option<u64>) -> Result<(Record, ReadingHold), BackupError> {
    let is_outdated = |record: &Record| backups.newest_number().map(|newest| newest > Some(record.summary().number));
    let mut attempt = 1;
    loop {
        let record = backups.record(number)?;
        match backups.hold_for_reading(&record) {
            Err(BackupError::NoBackup(_)) if attempt < HOLD_ATTEMPTS_MAX => attempt += 1,
            // Pruning that has not seen the hold keeps only the stream of the newest backup.
            Ok(_) if attempt < HOLD_ATTEMPTS_MAX && number.is_none() && is_outdated(&record)? => attempt += 1,
            hold => return Ok((record, hold?)),
        }
    }
}

fn examine(
    proof: &Proof,
    backups: &Backups,
    record: &Record,
    lakebase: &Temporary<'_>,
    progress: &dyn Progress,
) -> Result<Proven, Failure> {
    let backup = record.summary();
    let name = format!("backup {}", backup.number);
    // The stream grows while the layers are read, which may take hours.
    let stream = if proof.number.is_none() { backups.reach(record, None)? } else { None };
    let copies = Copies { proof, backups, record, scratch: lakebase.private_directory(), progress };
    let mut scope = Scope::default();
    let own = copies.check_own(&mut scope)?;
    // The hold keeps only the run that continues the backup: objects behind a gap may be pruned by now.
    let through = stream.and_then(|reach| reach.last).map(|last| last.number);
    // PostgreSQL is started from a damaged backup, too: only its catalogs have the names of tables.
    let started = lakebase.start(proof, backups.cluster(), backup.number, through);
    let databases = started.and_then(|candidates| Databases::open(lakebase, &candidates));
    if let Err(error) = &databases {
        eprintln!("found: {name} does not start: {error}");
    }
    fail_on(&describe(&own.damaged, databases.as_ref().ok())).context(&name)?;
    let databases = databases.context(format!("{name} does not start"))?;
    let checked = databases.check(proof, &mut scope, progress).context(&name)?;
    for warning in &checked.warnings {
        eprintln!("warning: {}", findings::printable(warning));
    }
    let warning = checked.warnings.first().map(|first| findings::last_line(first)).unwrap_or_default();
    fail_on(&checked.findings).context(&name)?;
    if let Some(sql) = &proof.sql {
        // Editors on Windows may begin a file with a byte order mark.
        let verified = databases.verify(&proof.database, sql.trim_start_matches('\u{feff}'));
        verified.map_err(|error| format!("{name}: your SQL: {error} (database {})", proof.database))?;
    }
    let older = copies.check_older(&mut scope)?;
    fail_on(&describe(&older.damaged, Some(&databases)))
        .context(format!("{name} is sound, but not backup {}", findings::list(&older.affected)))?;
    let resume = Resume { backup: backup.number, layers: own.next, older_layers: older.next, tables: checked.next };
    Ok(Proven { backup, stream, scope, resume, warning })
}

/// A finding for each damaged copy.
fn describe(damaged: &[Damage], databases: Option<&Databases<'_>>) -> Vec<String> {
    let files = damaged.iter().flat_map(|damage| &damage.keys).filter_map(|key| findings::file_of(*key)).collect();
    let tables = databases.map(|databases| databases.table_names(&files)).unwrap_or_default();
    damaged.iter().map(|damage| findings::of_damage(damage, &tables)).collect()
}

/// Shows all findings, and returns the first as the error.
fn fail_on(findings: &[String]) -> Result<(), String> {
    findings.iter().for_each(|finding| eprintln!("found: {}", findings::printable(finding)));
    match findings {
        [] => Ok(()),
        [only] => Err(only.clone()),
        [first, ..] => Err(format!("{} findings, the first: {first}", findings.len())),
    }
}

fn check_interrupted(progress: &dyn Progress) -> Result<(), BackupError> {
    if progress.is_interrupted() { Err(BackupError::Interrupted) } else { Ok(()) }
}

/// Puts what was being done, or to what, before the text of an error.
trait Context<T> {
    fn context(self, what: impl Display) -> Result<T, Failure>;
}

impl<T, E: Display> Context<T> for Result<T, E> {
    fn context(self, what: impl Display) -> Result<T, Failure> {
        self.map_err(|error| format!("{what}: {error}").into())
    }
}
