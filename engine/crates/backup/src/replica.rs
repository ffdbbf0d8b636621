//! The PGDATA of a standby, which starts at the last checkpoint in the log.
//!
//! Its files are as of the checkpoint's redo position R, and look like those of a restarted standby: `pg_control` says "in
//! archive recovery", and there is no WAL. PostgreSQL streams WAL from R on, and is consistent behind the checkpoint record. A
//! *synthetic* checkpoint must not be used while a primary runs: it would make transactions in progress look finished.

use alloc::{string::String, vec::Vec};

use layers::{Key, KeyKind, Metadata};
use pgformat::{ControlFile, DatabaseState};
use pgtypes::{Lsn, PgTimeline};
use shard::Advisory;
use wal::{Fork, RelFileLocator};

use crate::{
    checkpoint_record::CheckpointRecord,
    free_space_files::MapPart,
    layout::CONFIGURATION_FILES,
    plan::{Contents, PlanError, SmallFile, contents, control_template, listing_of},
    relations::Unlogged,
};

/// The file that starts PostgreSQL as a standby.
const STANDBY_SIGNAL: &str = "standby.signal";

/// What the plan of a standby is made from, all as of R, the redo position of `checkpoint`.
#[derive(Clone, Debug)]
pub struct ReplicaSource<'a> {
    /// The last checkpoint in the log.
    pub checkpoint: CheckpointRecord,
    /// All metadata values, with their keys. SLRU pages are listed, given, or both.
    pub metadata: Vec<(Key, Vec<u8>)>,
    /// Length in blocks of every fork that exists.
    pub forks: &'a [(RelFileLocator, Fork, u32)],
    pub histories: &'a [(PgTimeline, Vec<u8>)],
    /// Current time for `pg_control`, in seconds since 1970.
    pub time: i64,
}

/// Whether a standby starts with the newest version of this metadata value, and not with that as of R. No WAL brings it up to date.
///
/// Free-space maps as of R lack the VACUUMs since the checkpoint before. A setting that needs a start would come too late when the
/// standby becomes the primary.
pub fn is_taken_newest((key, value): &(Key, Vec<u8>)) -> bool {
    matches!(key.kind(), Ok(KeyKind::Metadata(Metadata::Advisory(_))))
        && Advisory::name_in(value)
            .is_ok_and(|name| CONFIGURATION_FILES.contains(&name) || MapPart::named(name).is_some())
}

/// Plans a standby's PGDATA. Write it in this order: directories, files, relations, and `pg_control` last.
///
/// # Errors
/// See [`PlanError`]: the source is damaged or incomplete, or its parts are not as of the same position.
pub fn plan_replica(source: ReplicaSource<'_>) -> Result<Contents, PlanError> {
    let listing = listing_of(source.metadata)?;
    let counters = listing.counters.as_ref().ok_or(PlanError::NoCounters)?;
    let CheckpointRecord { place, checkpoint } = source.checkpoint;
    let control = ControlFile {
        state: DatabaseState::InArchiveRecovery,
        time: source.time,
        checkpoint_lsn: place.record,
        checkpoint,
        min_recovery_point: place.end,
        min_recovery_timeline: checkpoint.timeline,
        backup_start: Lsn::INVALID,
        backup_end: Lsn::INVALID,
        backup_end_required: false,
        settings: counters.settings,
        ..control_template(&listing)?
    };
    let mut contents = contents(listing, source.forks, Unlogged::InitOnly, control, source.histories)?;
    contents.files.push(SmallFile { path: String::from(STANDBY_SIGNAL), contents: Vec::new() });
    Ok(contents)
}
