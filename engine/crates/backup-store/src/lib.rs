//! Backups of a lakebase in a second object store: makes them, removes old ones, and makes a new lakebase of one.
//!
//! A backup is a numbered [`Record`] and copies of the layers that it names. It promises that a record is written only after all
//! its copies, and that no copy is removed that a kept or held backup names, however many processes work at once or are killed.
//! The [`Stream`] continues the newest backup with WAL.
//! It may not talk to members of a lakebase, nor write to the store that it backs up. All calls block.
//!
//! Why that holds: `docs/internals/backups.md`. Bytes: `docs/formats/backups.md`. Read next: `create.rs`, `prune.rs`.
#![forbid(unsafe_code)]

mod archived;
mod backups;
mod choice;
mod copier;
mod create;
mod error;
mod holds;
mod keep;
mod layer_copy;
mod outline;
mod pace;
mod probes;
mod prune;
mod quiet;
mod record;
mod replay;
mod restore;
mod snapshot;
mod stream;
mod takeover;

pub use remote_storage::StoredCopy;

pub use crate::{
    backups::Backups,
    choice::{Choice, choose, is_behind_newest, nearest_earlier, other_log_at},
    create::{Create, Created},
    error::{BackupError, Damage},
    holds::{Hold, ReadingHold},
    keep::Keep,
    probes::echo_interval,
    prune::Pruned,
    quiet::Quiet,
    record::{Record, Summary, Time},
    replay::{Reach, Replay},
    restore::{Copying, FirstShard, Loan, Restore},
    snapshot::Snapshot,
    stream::Stream,
};
