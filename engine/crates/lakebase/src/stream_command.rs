//! The commands `lakebase backup stream seal`, `end`, `cancel` and `revive`, and what a standby's look adds to `backup list`.

use std::{path::PathBuf, thread, time::Duration};

use backup_store::{BackupError, Backups, Reach};
use backup_stream::{Decision, Intent, Kind};
use clap::value_parser;
use pgtypes::{BranchId, ClusterId, Lsn};
use serde_json::json;

use crate::{
    CommandResult,
    backup_command::{Source, write_report},
};

/// How long an end waits for the shipper.
const END_PATIENCE: Duration = Duration::from_secs(20);
/// Kubernetes keeps 4 KiB of a job's report.
const OBSTACLE_CHARACTERS_MAX: usize = 600;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Close the stream before a standby is restored from it. Refused if an object is missing, and for any further standby. Waits for the source's maxLoss
    Seal {
        #[command(flatten)]
        common: Common,
        /// UUID of the lakebase that takes over
        #[arg(long, value_name = "UUID")]
        by: ClusterId,
        /// Only if the log has ended, so that nothing is lost
        #[arg(long)]
        planned: bool,
        /// The source can be revived until `backup restore --cluster`, with the UUID of --by, has made the seal final
        #[arg(long)]
        provisional: bool,
        /// Take the place of this lakebase, if its seal is still provisional
        #[arg(long, value_name = "UUID")]
        replaces: Option<ClusterId>,
        /// Refuse if the source was revived since `backup list --json` showed this number as `handover`
        #[arg(long, value_name = "N")]
        seen_handover: Option<u64>,
        /// Seal although this object is missing, and give up the commits from there on
        #[arg(long, value_name = "N", conflicts_with = "planned")]
        before_missing: Option<u64>,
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
    /// Withdraw a provisional seal, so that its standby can never start. The log may go on only if this succeeds
    Revive {
        #[command(flatten)]
        source: Source,
        /// A number above those of all planned moves before the seal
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
        Command::Seal { ref common, by, planned, provisional, replaces, seen_handover, before_missing } => {
            let backups = common.source.open()?;
            if by == backups.cluster() {
                return Err("--by names the lakebase that was backed up: give the UUID of the new one".into());
            }
            let intent = Intent::Seal { by, needs_end: planned, is_provisional: provisional, replaces, seen_handover };
            // A seal that exists already, or is refused anyway, is reported as such.
            if let Decision::Append(_) = intent.decide(&backups.stream().newest()?, 0) {
                let reach = backups.check_takeover()?;
                if (planned && reach.has_gap()) || reach.missing.is_some_and(|it| Some(it) != before_missing) {
                    return Err(BackupError::Refused(reach.to_string()).into());
                }
            }
            let seal = backups.stream().carry_out(intent, Duration::ZERO)?;
            // Also if an earlier process has made the seal: no clock here knows when that was.
            let wait = seal.wait_behind_seal();
            if !wait.is_zero() {
                eprintln!("lakebase: waiting {:.1} s, until the source acknowledges no commit", wait.as_secs_f64());
                thread::sleep(wait);
            }
            // Up to this very seal, which the restore will try to confirm, also if the source was revived during the wait.
            let reach = backups.reach(&backups.record(None)?, Some(seal.number))?.expect("a seal has a number above 0");
            common.show(&if before_missing.is_some() { backups.before_missing(reach)? } else { reach })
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
        Command::Revive { ref source, handover } => {
            source.open()?.stream().carry_out(Intent::Revive { handover }, Duration::ZERO)?;
            println!("the seal is withdrawn");
            Ok(())
        }
    }
}

/// The stream's JSON for the standby with this UUID, after the checks of a seal and a probe (`docs/formats/stream.md`).
pub(crate) fn look(backups: &Backups, listed: Reach, standby: ClusterId) -> serde_json::Value {
    let checked = backups.check_takeover();
    let reach = checked.as_ref().map_or(listed, |reach| *reach);
    let (mut json, object) = (reach.json(), reach.newest.number);
    let is_echoed = backups.is_echoed(standby, &reach.newest);
    let probed = backups.write_probe(standby, object).map_err(|error| format!("a seal could not be written: {error}"));
    json["of"] = json!(backups.cluster().to_string());
    json["is_echoed"] = json!(is_echoed.as_ref().ok());
    let obstacle = checked.and(is_echoed).map_err(|error| error.to_string()).and(probed).err();
    // The operator finds the end of this JSON by its only closing brace.
    let short = |text: String| text.chars().filter(|it| *it != '}').take(OBSTACLE_CHARACTERS_MAX).collect::<String>();
    json["obstacle"] = json!(obstacle.map(short));
    json
}

impl Common {
    fn show(&self, reach: &Reach) -> CommandResult {
        println!("{reach}");
        write_report(self.report.as_deref(), &reach.json())
    }
}

/// A planned move promises that nothing is lost, so all of the stream has to be restorable. A seal is reported by the next step.
fn require_whole(backups: &Backups) -> Result<Reach, BackupError> {
    let reach = backups.check_takeover()?;
    let is_refused = reach.has_gap() && !matches!(reach.newest.kind, Kind::Seal { .. });
    if is_refused { Err(BackupError::Refused(reach.to_string())) } else { Ok(reach) }
}
