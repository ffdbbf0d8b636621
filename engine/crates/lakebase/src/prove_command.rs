//! The command `lakebase backup prove`.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Instant,
};

use backup_proof::{Part, Postgres, Proof, Proven, Resume};
use pgtypes::PgMajor;
use serde_json::json;

use crate::{
    CommandResult,
    backup_command::{Source, variable, write_report},
    transfer_progress::{ProgressArguments, with_progress},
};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    source: Source,
    /// Which backup; without it, the newest with its stream
    #[arg(long, value_name = "N")]
    number: Option<u64>,
    /// Directory with the `postgres` program. Give one for each major if the backup may be from before an upgrade
    #[arg(long, value_name = "DIR", required = true)]
    postgres_bin: Vec<PathBuf>,
    /// Path of liblakebase_vfs.so
    #[arg(long, value_name = "FILE")]
    vfs_library: PathBuf,
    /// System user that PostgreSQL runs as; root must give one
    #[arg(long, value_name = "USER")]
    postgres_user: Option<String>,
    /// Check only the Kth of N parts of the tables, and of the layers that only older backups have
    #[arg(long, value_name = "K/N", default_value = "1/1")]
    part: Part,
    /// Read the new layers, and at most this much each of earlier layers, of layers of older backups, and of tables, such as
    /// 64GiB (or LAKEBASE_BUDGET). Without it, everything is checked
    #[arg(long, value_name = "SIZE")]
    budget: Option<Budget>,
    /// Go on where the last verification with --budget has stopped, as it has printed (or LAKEBASE_RESUME). Without it, all layers
    /// are new
    #[arg(long, value_name = "TOKEN")]
    resume: Option<Resume>,
    /// File with your own statements. An error fails the verification, and so does a boolean that is false or null
    #[arg(long, value_name = "FILE")]
    sql: Option<PathBuf>,
    /// Database that --sql runs in
    #[arg(long, value_name = "NAME", default_value = "postgres")]
    database: String,
    /// A setting of PostgreSQL that the database needs, such as shared_preload_libraries; may be repeated
    #[arg(long = "parameter", value_name = "NAME=VALUE", value_parser = parse_parameter)]
    parameters: Vec<(String, String)>,
    /// Directory for the temporary lakebase: 2 GiB of caches, and what its PostgreSQL writes
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
    /// File that gets the result as JSON
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    #[command(flatten)]
    progress: ProgressArguments,
}

/// A size in bytes.
#[derive(Clone, Copy)]
struct Budget(u64);

impl std::str::FromStr for Budget {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Budget, Self::Err> {
        // A manifest writes the same budget as 64Gi.
        let text = if text.ends_with('i') { format!("{text}B") } else { text.to_owned() };
        member_files::parse_size(&text).filter(|bytes| *bytes > 0).map(Budget).ok_or("expected a size such as 64GiB")
    }
}

pub(crate) fn run(arguments: &Arguments) -> CommandResult {
    let began = Instant::now();
    // Find mistakes now: PostgreSQL starts only after all layers are read, which may take hours.
    check_user(arguments.postgres_user.as_deref())?;
    let read = |path: &Path| fs::read_to_string(path).map_err(|error| format!("--sql: {}: {error}", path.display()));
    // The operator uses the variables, which an older engine ignores.
    let budget = arguments.budget.or(variable("LAKEBASE_BUDGET")?);
    let proof = Proof {
        from: arguments.source.from.clone(),
        of: arguments.source.of,
        number: arguments.number,
        part: arguments.part,
        budget_bytes: budget.map_or(u64::MAX, |budget| budget.0),
        resume: arguments.resume.or(variable("LAKEBASE_RESUME")?).unwrap_or_default(),
        postgres: Postgres {
            bin_dirs: by_major(&arguments.postgres_bin)?,
            vfs_library: existing("--vfs-library", &arguments.vfs_library)?,
            user: arguments.postgres_user.clone(),
            parameters: arguments.parameters.clone(),
        },
        sql: arguments.sql.as_deref().map(read).transpose()?,
        database: arguments.database.clone(),
        scratch: existing("--scratch", &arguments.scratch)?,
    };
    let Proven { backup, stream, scope, resume, warning } =
        with_progress(&arguments.progress, move |progress| backup_proof::prove(&proof, progress))?
            .map_err(|failure| -> Box<dyn std::error::Error> { failure })?;
    let (took, layers, relations, summary) = (began.elapsed(), scope.layers(), scope.relations, scope.summary());
    if budget.is_some() && !summary.is_empty() {
        scope.lines.iter().for_each(|line| println!("checked: {line}"));
        println!("checked in all: {summary}");
    }
    if budget.is_some() {
        println!("the next verification goes on with --resume {resume}");
    }
    println!(
        "backup {} is verified: {layers} layers and {relations} relations in {:.1} s",
        backup.number,
        took.as_secs_f64()
    );
    let mut report = json!({
        "number": backup.number,
        "newest_commit": backup.newest_commit,
        "relations": relations,
        "layers": layers,
        "layer_bytes": scope.layer_bytes,
        "table_bytes": scope.table_bytes(),
        "scope": summary,
        "resume": resume.to_string(),
        "warning": warning,
        "took_ms": took.as_millis(),
    });
    if let Some(reach) = stream {
        println!("{reach}");
        report["stream"] = reach.json();
    }
    write_report(arguments.report.as_deref(), &report)
}

/// The absolute path of each installation, by its major.
fn by_major(bin_dirs: &[PathBuf]) -> Result<BTreeMap<PgMajor, PathBuf>, Box<dyn std::error::Error>> {
    let of = |bin_dir: &PathBuf| {
        let program = existing("--postgres-bin", &bin_dir.join("postgres"))?;
        Ok((compute_postgres::program::version(&program)?.major, existing("--postgres-bin", bin_dir)?))
    };
    bin_dirs.iter().map(of).collect()
}

pub(crate) fn parse_parameter(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    compute_postgres::settings::check_parameter(name, value)?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(crate) fn check_user(name: Option<&str>) -> CommandResult {
    match name {
        None if fs::metadata("/proc/self")?.uid() == 0 => Err("PostgreSQL refuses root: give --postgres-user".into()),
        Some(name) if compute_postgres::find_user(name)?.is_none() => {
            Err(format!("--postgres-user: there is no system user {name:?}").into())
        }
        _ => Ok(()),
    }
}

/// The absolute path of a file or directory that has to exist.
pub(crate) fn existing(option: &str, path: &Path) -> Result<PathBuf, String> {
    fs::canonicalize(path).map_err(|error| format!("{option}: {}: {error}", path.display()))
}
