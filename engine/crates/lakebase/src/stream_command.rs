//! The commands `lakebase backup stream seal`, `end` and `cancel`.

use std::{path::PathBuf, thread, time::Duration};

use backup_store::{BackupError, Backups, Reach};
use backup_stream::{Intent, Kind};
use clap::value_parser;
use pgtypes::{BranchId, ClusterId, Lsn};

use crate::{
    CommandResult,
    backup_command::{Source, write_report},
};

/// How long an end waits for the shipper.
const END_PATIENCE: Duration = Duration::from_secs(20);

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Close the stream for good, before a standby is restored from it. Refused for any further standby. Waits for the source's maxLoss
    Seal {
        #[command(flatten)]
        common: Common,
        /// UUID of the lakebase that takes over
        #[arg(long, value_name = "UUID")]
        by: ClusterId,
        /// Only if the log has ended, so that nothing is lost
        #[arg(long)]
        planned: bool,
    },
    /// Begin a planned move: wait until the stream has all of a stopped log, and mark that
    End {
        #[command(flatten)]
        common: Common,
        /// Number of the move, above those of earlier ones
        #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
        handover: u64,
        /// UUID of the log's branch
        #[arg(long, value_name = "UUID")]
        branch: BranchId,
        /// The log's last committed position
        #[arg(long, value_name = "LSN")]
        at: Lsn,
    },
    /// Cancel a planned move. The log may go on only if this succeeds
    Cancel {
        #[command(flatten)]
        source: Source,
        /// Number of the move
        #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
        handover: u64,
    },
}

#[derive(clap::Args)]
pub(crate) struct Common {
    #[command(flatten)]
    source: Source,
    /// File that gets the result as JSON
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

pub(crate) fn run(command: &Command) -> CommandResult {
    match *command {
        Command::Seal { ref common, by, planned } => {
            let backups = common.source.open()?;
            if by == backups.cluster() {
                return Err("--by names the lakebase that was backed up: give the UUID of the new one".into());
            }
            if planned {
                require_whole(&backups)?;
            }
            let seal = backups.stream().carry_out(Intent::Seal { by, needs_end: planned }, Duration::ZERO)?;
            // Also if an earlier process has made the seal: no clock here knows when that was.
            let wait = seal.wait_behind_seal();
            if !wait.is_zero() {
                eprintln!("lakebase: waiting {:.1} s, until the source acknowledges no commit", wait.as_secs_f64());
                thread::sleep(wait);
            }
            common.show(&reach(&backups)?)
        }
        Command::End { ref common, handover, branch, at } => {
            let backups = common.source.open()?;
            require_whole(&backups)?;
            backups.stream().carry_out(Intent::End { handover, branch, lsn: at }, END_PATIENCE)?;
            // A gap may have come while the end waited.
            common.show(&require_whole(&backups)?)
        }
        // Reads no record: a damaged one must not keep the log from going on.
        Command::Cancel { ref source, handover } => {
            source.open()?.stream().carry_out(Intent::Cancel { handover }, Duration::ZERO)?;
            println!("planned move {handover} is cancelled");
            Ok(())
        }
    }
}

impl Common {
    fn show(&self, reach: &Reach) -> CommandResult {
        println!("{reach}");
        write_report(self.report.as_deref(), &reach.json())
    }
}

fn reach(backups: &Backups) -> Result<Reach, BackupError> {
    let reach = backups.reach(&backups.record(None)?, None)?;
    reach.ok_or_else(|| BackupError::Refused("these backups have no stream: start a shipper".to_owned()))
}

/// A planned move promises that nothing is lost, so all of the stream has to be restorable. A seal is reported by the next step.
fn require_whole(backups: &Backups) -> Result<Reach, BackupError> {
    let reach = reach(backups)?;
    let is_refused = reach.has_gap() && !matches!(reach.newest.kind, Kind::Seal { .. });
    if is_refused { Err(BackupError::Refused(reach.to_string())) } else { Ok(reach) }
}
