//! The files of a data directory as of position X, as if the server had been shut down cleanly there. Cold starts and exports
//! write them.
//!
//! [`plan`] takes the metadata, the lengths of forks and the frame summary at X. It lists every directory and file: small files
//! with their contents, relation files with their lengths, and WAL that ends with a *synthetic shutdown checkpoint* at X
//! ([`SyntheticCheckpoint`]). PostgreSQL starts from this as after a clean shutdown. [`plan_replica`] does the same for a
//! standby, which starts at the last checkpoint in the log ([`LastCheckpoint`]) and gets its WAL by replication.
//!
//! It promises a complete plan or an error: no missing value is replaced by a guess. Pure: it may not touch files, clocks or
//! sockets, and does not know where pages come from. `tests/all/stock_server.rs` starts PostgreSQL from such plans. Read next:
//! `plan.rs`, `synthetic_checkpoint.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod checkpoint_record;
mod free_space_files;
mod layout;
pub mod password_history;
mod plan;
mod relations;
mod replica;
mod slots;
mod slru_files;
mod statistics;
mod synthetic_checkpoint;
mod transaction_ids;
mod unlogged;

pub use checkpoint_record::{CheckpointRecord, CheckpointRecordError, LastCheckpoint};
pub use free_space_files::{FreeSpaceFile, FreeSpaceFiles, MAP_BYTES_MAX, MapPart};
pub use layout::CONFIGURATION_FILES;
pub use plan::{Contents, Plan, PlanError, SmallFile, Source, files_outside_wal, plan};
pub use relations::{RelationError, RelationFile, RelationPages};
pub use replica::{ReplicaSource, is_taken_newest, plan_replica};
pub use slots::{Slots, WalLayout};
pub use slru_files::{SlruError, SlruFile, slru_pages_of_start};
pub use statistics::{STATISTICS_FILES, StatisticsFile};
pub use synthetic_checkpoint::{SyntheticCheckpoint, WalFacts, WalFile, WalPageError, WalPiece};
pub use unlogged::{UnloggedFile, UnloggedIndex, UnloggedNote, UnloggedRun};
