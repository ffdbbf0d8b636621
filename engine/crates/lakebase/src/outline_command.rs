//! The command `lakebase backup outline`, and the comparison of two manifests that a standby's look asks for.

use backup_store::{BackupError, Backups};

use crate::{CommandResult, backup_command::Source};

/// The outline of a standby's manifest. It is no option, since an older engine would refuse one that it does not know.
const OWN_OUTLINE: &str = "LAKEBASE_OUTLINE";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    source: Source,
    /// The parts of the manifest, as NAME=CHECK,NAME=CHECK
    #[arg(long, value_name = "LIST")]
    parts: String,
    /// Remove no earlier outline: for keys that may not delete
    #[arg(long)]
    no_prune: bool,
}

pub(crate) fn run(arguments: &Arguments) -> CommandResult {
    arguments.source.open()?.store_outline(&arguments.parts, !arguments.no_prune)?;
    println!("the outline is stored");
    Ok(())
}

/// Adds `outline` to the JSON of a stream, if both sides have one. A failed comparison must not prevent a takeover, so it is
/// only reported, as `!`.
pub(crate) fn add_differences(backups: &Backups, stream: &mut serde_json::Value) {
    let Ok(own) = std::env::var(OWN_OUTLINE) else { return };
    let report = |error: BackupError| {
        eprintln!("warning: the manifests cannot be compared: {error}");
        Some("!".to_owned())
    };
    if let Some(differences) = backups.compare_outline(&own).unwrap_or_else(report) {
        stream["outline"] = differences.into();
    }
}
