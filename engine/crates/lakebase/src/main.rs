//! The program `lakebase`: runs the engine's processes, and has the commands for operators.
//!
//! It promises one command line for all of Lakebase, and hands `lakebase up` and the other local commands to the operator
//! (`local.rs`). It may not hold the logic of a member: each process is implemented in the crate of the same name, and most
//! commands make a few calls to admin ports.

mod add_extensions_command;
mod admin_schemas;
mod allocator;
mod backup_command;
mod branch_command;
mod ca;
mod check_postgres_command;
mod check_store;
mod config_keys;
mod export_command;
mod fence;
mod grant;
mod history_relay;
mod http;
mod import_command;
mod inspect;
mod local;
mod log_command;
mod membership;
mod mounted_backup;
mod outline_command;
mod process;
mod prove_command;
mod quorum;
mod read_wal;
mod remove_command;
mod restore_command;
mod status;
mod store;
mod stored_shards;
mod stream_command;
mod transfer_progress;
mod upgrade_command;

use std::{ffi::OsString, process::ExitCode};

use backup_store::BackupError;
use backup_stream::Refusal;
use clap::{Parser, Subcommand};
use pgtypes::{BranchId, ClusterId};
use remote_storage::StorageError;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Run the members of a lakebase, and work on them and on object storage without the operator
#[derive(Parser)]
#[command(version, max_term_width = 120, subcommand_required = true, arg_required_else_help = true)]
#[command(bin_name = "lakebase engine")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a safekeeper: stores the WAL of many logs, votes, serves followers
    Safekeeper(process::Arguments),
    /// Run a page server: one shard of a lakebase's pages, kept as layers in object storage
    Pageserver(process::Arguments),
    /// Run a compute agent: supervises one PostgreSQL and brings its WAL to the safekeepers
    Compute(process::Arguments),
    /// Run a shipper: adds committed WAL to the stream beside the backups, each second
    Shipper(process::Arguments),
    /// Test whether the engine can keep the data of a PostgreSQL, such as a new minor release
    ///
    /// Runs a short workload in a scratch database, replays its WAL, and compares the pages. Touches no lakebase. A compute does the
    /// same before it starts a minor release that the engine was not tested with.
    CheckPostgres(check_postgres_command::Arguments),
    /// Make a PostgreSQL with further extensions in another directory, and print its `bin` directory
    ///
    /// Copies the programs, and links all other files. Run it again after the extensions or PostgreSQL have changed; servers may run
    /// meanwhile.
    AddExtensions(add_extensions_command::Arguments),
    /// Print the keys of the members' configuration files as JSON: meaning, default, and whether a change needs a restart
    ///
    /// Also prints the PostgreSQL settings that a compute refuses, and the engine's constants that an operator needs.
    ConfigKeys,
    /// Print JSON Schemas of the replies that the operator reads from admin ports
    AdminSchemas,
    /// Development certificates
    #[command(subcommand)]
    Ca(ca::Command),
    /// Make a new lakebase of a stopped PGDATA: its pages become the first layers on object storage
    Import(import_command::Arguments),
    /// Write a lakebase, as of now or earlier, to an ordinary PGDATA that stock PostgreSQL starts
    Export(export_command::Arguments),
    /// Backups in a second object store
    #[command(subcommand)]
    Backup(backup_command::Command),
    /// Remove a lakebase from object storage, with all that it has there: nothing brings it back
    ///
    /// End its page servers and safekeepers first: what they write later stays. The same command goes on where one was interrupted
    /// or failed.
    Remove(remove_command::Arguments),
    /// Branches in object storage, for a lakebase that runs without the operator
    #[command(subcommand)]
    Branch(branch_command::Command),
    /// Make a branch with the catalogs of a later major of PostgreSQL: the job behind `lakebase upgrade`
    ///
    /// Stock pg_upgrade works on the catalogs alone, and the branch shares all tables with its parent, which is not changed.
    UpgradeBranch(upgrade_command::Arguments),
    /// Logs on safekeepers
    #[command(subcommand)]
    Log(log_command::Command),
    /// Grant a term to one writer on a majority of safekeepers, so that no other writer gets an acknowledgement any more
    Fence(fence::Arguments),
    /// Tell a compute agent that a term is its own (after `fence`)
    Grant(grant::Arguments),
    /// Show safekeepers, their logs, page servers and a compute agent
    Status(status::Arguments),
    /// Look into page servers and object storage
    #[command(subcommand)]
    Inspect(inspect::Command),
    /// Show or change the members of a log
    #[command(subcommand)]
    Membership(membership::Command),
    /// For `kubectl lakebase history`
    #[command(hide = true)]
    HistoryRelay(history_relay::Arguments),
    /// For `lakebase history --table` and `lakebase revert`
    #[command(hide = true)]
    ReadWal(read_wal::Arguments),
    /// For `lakebase drill`
    #[command(hide = true)]
    CheckStore(check_store::Arguments),
}

/// Which log.
#[derive(clap::Args, Clone, Copy)]
struct LogArguments {
    /// UUID of the lakebase
    #[arg(long, value_name = "UUID")]
    cluster: ClusterId,
    /// UUID of its branch
    #[arg(long, value_name = "UUID")]
    branch: BranchId,
}

/// Exit status if object storage denies access: `EX_NOPERM` in `sysexits.h`.
const DENIED: u8 = 77;
/// Exit status if object storage has no such lakebase or backup: `EX_NOINPUT`.
const NO_LAKEBASE: u8 = 66;
/// Exit status if the stream is sealed for another lakebase: `EX_CANTCREAT`.
const SEALED: u8 = 73;

type CommandResult = Result<(), Box<dyn std::error::Error>>;

fn main() -> ExitCode {
    // `compute-init` is a helper process of the compute agent, not a command for users. It forks, so nothing may run before it.
    let words: Vec<OsString> = std::env::args_os().skip(1).collect();
    if words.first().is_some_and(|command| command == "compute-init") {
        let arguments: Vec<String> = std::env::args().skip(2).collect();
        return ExitCode::from(u8::try_from(compute_postgres::init_main(&arguments)).unwrap_or(u8::MAX));
    }
    let result = match parse(words) {
        Command::Safekeeper(arguments) => arguments.run_safekeeper(),
        Command::Pageserver(arguments) => arguments.run_pageserver(),
        Command::Import(arguments) => import_command::run(&arguments),
        Command::Export(arguments) => export_command::run(&arguments),
        Command::Backup(command) => backup_command::run(&command),
        Command::Remove(arguments) => remove_command::run(&arguments),
        Command::Compute(arguments) => arguments.run_compute(),
        Command::Shipper(arguments) => arguments.run_shipper(),
        Command::CheckPostgres(arguments) => check_postgres_command::run(&arguments),
        Command::AddExtensions(arguments) => add_extensions_command::run(&arguments),
        Command::ConfigKeys => config_keys::run(),
        Command::AdminSchemas => admin_schemas::run(),
        Command::Ca(command) => ca::run(&command),
        Command::Branch(command) => branch_command::run(&command),
        Command::UpgradeBranch(arguments) => upgrade_command::run(arguments),
        Command::Log(command) => log_command::run(&command),
        Command::Fence(arguments) => fence::run(&arguments),
        Command::Grant(arguments) => grant::run(&arguments),
        Command::Status(arguments) => status::run(&arguments),
        Command::Inspect(command) => inspect::run(&command),
        Command::Membership(command) => membership::run(&command),
        Command::HistoryRelay(arguments) => history_relay::run(arguments),
        Command::ReadWal(arguments) => read_wal::run(arguments),
        Command::CheckStore(arguments) => check_store::run(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("lakebase: {error}");
            exit_code(&*error)
        }
    }
}

/// Returns the engine's command. For any other command line, the process is replaced or exits.
fn parse(words: Vec<OsString>) -> Command {
    let words = local::with_help_option(words);
    // Without the control plane, the engine's help or its complaint is the best answer.
    let no_operator = (!local::is_for_engine(&words)).then(|| local::run(&words));
    if let Some(broken @ local::NoOperator::Interpreter { .. }) = &no_operator {
        eprintln!("lakebase: {broken}");
        std::process::exit(1)
    }
    let words = words.strip_prefix(&[local::ENGINE.into()]).unwrap_or(&words);
    match (Arguments::try_parse_from([&["lakebase".into()], words].concat()), no_operator) {
        (Ok(arguments), _) => arguments.command,
        (Err(error), Some(no_operator)) if error.kind() == clap::error::ErrorKind::InvalidSubcommand => {
            eprintln!("lakebase: {no_operator}");
            std::process::exit(1)
        }
        (Err(error), Some(no_operator)) if error.use_stderr() => {
            eprintln!("{error}\nlakebase: {no_operator}");
            std::process::exit(error.exit_code())
        }
        (Err(error), _) => error.exit(),
    }
}

/// Chooses the exit status, so that a calling program does not need to parse the message.
fn exit_code(error: &(dyn std::error::Error + 'static)) -> ExitCode {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes
        .find_map(|cause| match cause.downcast_ref::<StorageError>() {
            Some(error) if error.is_denied() => Some(ExitCode::from(DENIED)),
            _ if cause.is::<store::NoLakebase>() => Some(ExitCode::from(NO_LAKEBASE)),
            _ if matches!(cause.downcast_ref(), Some(BackupError::NoBackup(_))) => Some(ExitCode::from(NO_LAKEBASE)),
            _ if matches!(cause.downcast_ref(), Some(Refusal::Sealed(_))) => Some(ExitCode::from(SEALED)),
            _ => None,
        })
        .unwrap_or(ExitCode::FAILURE)
}

/// Writes log lines to standard error. The environment variable `LAKEBASE_LOG` is a filter such as `info,safekeeper=debug`;
/// without it, `level` applies.
fn start_log(json: bool, level: &str) -> CommandResult {
    let text = std::env::var("LAKEBASE_LOG").unwrap_or_else(|_| level.to_owned());
    let filter = text.parse::<Targets>().map_err(|error| format!("LAKEBASE_LOG={text:?}: {error}"))?;
    let terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let lines = tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(terminal);
    // Let the subscriber pass every level: the filter from `LAKEBASE_LOG` or `level` alone selects the lines.
    let lines = lines.with_max_level(LevelFilter::TRACE);
    if json {
        lines.json().finish().with(filter).init();
    } else {
        lines.finish().with(filter).init();
    }
    Ok(())
}
