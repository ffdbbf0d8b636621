//! The commands `lakebase backup create`, `list` and `prune`, and the options that all commands on backups share.

use std::{
    num::NonZeroU64,
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use backup_store::{BackupError, Backups, Create, Created, Keep, Pruned, Summary};
use clap::value_parser;
use pgtypes::ClusterId;
use remote_storage::{Obstacle, RemoteStorage};
use serde_json::json;

use crate::{
    CommandResult, outline_command, prove_command, restore_command, start_log, store, stream_command,
    transfer_progress::{ProgressArguments, with_progress},
};

/// A hundred years.
const KEEP_HOURS_MAX: u32 = 876_000;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Copy what is new in a lakebase's object storage to a second store, and remove the backups that are no longer kept
    Create(CreateArguments),
    /// Show the backups in a store
    List {
        #[command(flatten)]
        source: Source,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Store an outline of the lakebase's manifest, which its standby compares with its own
    Outline(outline_command::Arguments),
    /// Remove what no kept backup needs; for backups that are made with --no-prune
    Prune(PruneArguments),
    /// Read the layers of a backup, start a temporary PostgreSQL from it, and check its tables
    Prove(prove_command::Arguments),
    /// Make a new lakebase of a backup, as `lakebase import` does of a PGDATA
    Restore(restore_command::Arguments),
    /// Decide who may write: the lakebase that ships its WAL to the backups, or a standby
    #[command(subcommand)]
    Stream(stream_command::Command),
}

/// Whose backups to read.
#[derive(clap::Args, Clone)]
pub(crate) struct Source {
    /// Where the backups are. Variables such as BACKUP_AWS_ACCESS_KEY_ID, if there are any, replace the usual ones for this store
    #[arg(long, value_name = "URL")]
    pub(crate) from: String,
    /// UUID of the lakebase that was backed up, if the store has several
    #[arg(long, value_name = "UUID")]
    pub(crate) of: Option<ClusterId>,
}

#[derive(clap::Args)]
pub(crate) struct CreateArguments {
    /// Object storage of the lakebase; it is only read
    #[arg(long, value_name = "URL")]
    object_storage: String,
    /// UUID of the lakebase
    #[arg(long, value_name = "UUID")]
    cluster: ClusterId,
    /// Where the backups are. Variables such as BACKUP_AWS_ACCESS_KEY_ID, if there are any, replace the usual ones for this store
    #[arg(long, value_name = "URL")]
    to: String,
    /// Name of the lakebase, which `list` shows
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Keep the last N backups. Without this and the next four options all stay; the newest always does
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(..=1000))]
    keep_last: Option<u16>,
    /// Keep the newest backup of each of the last N hours that have one
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(..=1000))]
    keep_hourly: Option<u16>,
    /// The same for days, in UTC
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(..=1000))]
    keep_daily: Option<u16>,
    /// The same for weeks, from Monday
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(..=1000))]
    keep_weekly: Option<u16>,
    /// The same for months
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(..=1000))]
    keep_monthly: Option<u16>,
    /// Keep this backup for N hours, whatever the options of later backups say
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=i64::from(KEEP_HOURS_MAX)))]
    keep_for_hours: Option<u32>,
    /// Copy layers again whose copy is this old, so that Object Lock protects them again; 0 copies all
    #[arg(long, value_name = "N")]
    renew_after_days: Option<u16>,
    /// Copy at most N MiB each second, on average
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    max_rate_mib: Option<u32>,
    /// Remove nothing: for keys that may not delete
    #[arg(long)]
    no_prune: bool,
    /// Directory for layers on their way, up to 1 GiB
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
    /// File that gets the result as JSON
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    progress: ProgressArguments,
}

#[derive(clap::Args)]
pub(crate) struct PruneArguments {
    #[command(flatten)]
    source: Source,
    /// Give up this backup first, even if it was to be kept for longer
    #[arg(long, value_name = "N")]
    forget: Option<u64>,
    /// End the hold of this restored lakebase first. Only if it is deleted or has copied all layers: otherwise it loses data
    #[arg(long, value_name = "UUID")]
    release: Option<ClusterId>,
}

pub(crate) fn run(command: &Command) -> CommandResult {
    match command {
        Command::Create(arguments) => create(arguments),
        Command::List { source, json } => list(source, *json),
        Command::Outline(arguments) => outline_command::run(arguments),
        Command::Prune(arguments) => prune(arguments),
        Command::Prove(arguments) => prove_command::run(arguments),
        Command::Restore(arguments) => restore_command::run(arguments),
        Command::Stream(command) => stream_command::run(command),
    }
}

impl Source {
    pub(crate) fn open(&self) -> Result<Backups, BackupError> {
        Backups::open(&self.from, self.of)
    }
}

/// Writes one line of JSON for the program that runs the command, if it has named a file.
pub(crate) fn write_report(file: Option<&Path>, report: &serde_json::Value) -> CommandResult {
    let Some(file) = file else { return Ok(()) };
    std::fs::write(file, format!("{report}\n")).map_err(|error| format!("{}: {error}", file.display()).into())
}

fn create(arguments: &CreateArguments) -> CommandResult {
    let CreateArguments { object_storage, cluster, to, scratch, .. } = arguments;
    // Shows at once why a request is repeated.
    start_log(false, "warn,remote_storage=info")?;
    store::read_description(object_storage, *cluster, None, store::OF_USER)?;
    let target = RemoteStorage::open_backups(to)?;
    // Equal URLs may be two stores, and different URLs one: only the objects tell.
    if store::has_lakebase(&target, *cluster).map_err(|source| BackupError::Storage { url: to.clone(), source })? {
        return Err(format!("{to} has the lakebase itself, and would be lost with it: back up to another store").into());
    }
    let backups = Backups::new(target, *cluster);
    let keep_hours = variable::<u32>("LAKEBASE_KEEP_FOR_HOURS")?.map(|hours| hours.min(KEEP_HOURS_MAX));
    let create = Create {
        source: RemoteStorage::open(object_storage)?,
        name: arguments.name.clone(),
        keep: keep(arguments),
        keep_for: arguments.keep_for_hours.or(keep_hours).map(|hours| Duration::from_hours(hours.into())),
        committed: variable("LAKEBASE_COMMITTED_LSN")?.zip(variable("LAKEBASE_COMMITTED_AT_MS")?),
        prunes: !arguments.no_prune,
        renew_after: arguments.renew_after_days.map(|days| Duration::from_hours(24 * u64::from(days))),
        bytes_per_second_max: arguments.max_rate_mib.and_then(|rate| NonZeroU64::new(u64::from(rate) << 20)),
        scratch: scratch.clone(),
    };
    let Created { record, copied_bytes, warnings } =
        with_progress(&arguments.progress, move |progress| backups.create(&create, progress))??;
    let summary = record.summary();
    let commit = summary.newest_commit.map_or_else(String::new, |time| format!(", newest commit {time}"));
    println!("backup {}: up to {}{commit}{}", summary.number, summary.lsn, kept_text(&summary));
    eprintln!("lakebase: {} were copied; the backup has {}", mebibytes(copied_bytes), mebibytes(summary.bytes));
    for warning in &warnings {
        eprintln!("lakebase: {warning}");
    }
    let report = json!({
        "number": summary.number,
        "lsn": summary.lsn.to_string(),
        "newest_commit": summary.newest_commit,
        "bytes": summary.bytes,
        "copied_bytes": copied_bytes,
        "kept": record.kept.len(),
        "kept_until": summary.kept_until,
        "warning": warnings.join("; "),
    });
    write_report(arguments.report.as_deref(), &report)
}

/// A value that the operator passes in the environment, since an older engine would refuse an option that it does not know.
pub(crate) fn variable<T: FromStr<Err: std::fmt::Display>>(name: &str) -> Result<Option<T>, String> {
    let parsed = std::env::var_os(name).map(|text| text.to_string_lossy().parse::<T>());
    parsed.transpose().map_err(|error| format!("{name}: {error}"))
}

fn keep(arguments: &CreateArguments) -> Keep {
    let CreateArguments { keep_last, keep_hourly, keep_daily, keep_weekly, keep_monthly, .. } = *arguments;
    let counts = [keep_last, keep_hourly, keep_daily, keep_weekly, keep_monthly];
    let [last, hourly, daily, weekly, monthly] = counts.map(|count| count.map_or(0, usize::from));
    if counts == [None; 5] { Keep::ALL } else { Keep { last, hourly, daily, weekly, monthly } }
}

/// Shows all that can be read, and then fails if something cannot.
fn list(source: &Source, as_json: bool) -> CommandResult {
    let (mut lakebases, mut faults) = (Vec::new(), Vec::new());
    let standby = variable("LAKEBASE_STANDBY")?;
    for backups in Backups::open_all(&source.from, source.of)? {
        match list_one(&backups, as_json.then_some(&mut lakebases), standby) {
            Ok(of_records) => faults.extend(of_records),
            Err(error) => faults.push(error),
        }
    }
    if as_json {
        println!("{}", json!(lakebases));
    }
    let last = faults.pop();
    for fault in faults {
        eprintln!("lakebase: {fault}");
    }
    last.map_or(Ok(()), |fault| Err(fault.into()))
}

/// Prints the backups of one lakebase, or adds them to `json`. Returns the faults of its records and its stream.
fn list_one(
    backups: &Backups,
    json: Option<&mut Vec<serde_json::Value>>,
    standby: Option<ClusterId>,
) -> Result<Vec<BackupError>, BackupError> {
    let (cluster, (record, mut faults)) = (backups.cluster().to_string(), backups.newest_sound()?);
    let reach =
        record.as_ref().and_then(|record| backups.reach(record, None).map_err(|fault| faults.push(fault)).ok()?);
    let (name, kept) = record.map(|record| (record.name, record.kept)).unwrap_or_default();
    let holds = backups.holds()?.into_iter().filter(|hold| hold.expires == 0);
    let damaged = backups.marked()?;
    if let Some(lakebases) = json {
        let holds: Vec<_> = holds.map(|hold| json!({"number": hold.backup, "by": hold.holder.to_string()})).collect();
        let mut lakebase =
            json!({"cluster": cluster, "name": name, "backups": kept, "holds": holds, "damaged": damaged});
        if let Some(reach) = reach {
            lakebase["stream"] =
                standby.map_or_else(|| reach.json(), |standby| stream_command::look(backups, reach, standby));
            outline_command::add_differences(backups, &mut lakebase["stream"]);
        }
        lakebases.push(lakebase);
        return Ok(faults);
    }
    println!("lakebase {cluster} {}", name.escape_debug());
    println!("{:>6}  {:19}  {:27}  {:>12}  POSITIONS", "NUMBER", "MADE (UTC)", "NEWEST COMMIT", "SIZE");
    for backup @ Summary { number, created, oldest_lsn, lsn, newest_commit, bytes, .. } in kept {
        let commit = newest_commit.map_or_else(|| "-".to_owned(), String::from);
        let (size, until) = (mebibytes(bytes), kept_text(&backup));
        println!("{number:>6}  {created:.19}  {commit:27}  {size:>12}  {oldest_lsn} to {lsn}{until}");
    }
    if let Some(reach) = reach {
        println!("{reach}");
    }
    for object in damaged {
        println!("{object} was found damaged or archived: the next backup tries to repair it");
    }
    for hold in holds {
        println!("backup {} is held for the restored lakebase {}", hold.backup, hold.holder);
    }
    Ok(faults)
}

fn kept_text(backup: &Summary) -> String {
    backup.kept_until.map_or_else(String::new, |time| format!(" (kept until {time:.19}Z)"))
}

fn prune(arguments: &PruneArguments) -> CommandResult {
    let backups = arguments.source.open()?;
    if let Some(holder) = arguments.release
        && backups.release(holder)? == 0
    {
        return Err(format!("lakebase {holder} holds no backup: `lakebase backup list` shows the holds").into());
    }
    if let Some(number) = arguments.forget {
        backups.forget(number)?;
    }
    let Pruned { bytes, refusal } = backups.prune(&std::env::temp_dir())?;
    println!("{} are removed", mebibytes(bytes));
    match refusal {
        Some(lock) if lock.is_blocked_by(Obstacle::Locked) => eprintln!("lakebase: the rest stays for now: {lock}"),
        Some(denial) => return Err(denial.into()),
        None => {}
    }
    Ok(())
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
