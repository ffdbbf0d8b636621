//! The page cache of a compute: keeps a part of the relation blocks on the local disk, and fetches the rest from page servers.
//!
//! It promises that a read of an absent block gets the page with every change that this PostgreSQL has made or replayed, or an
//! error, and that the cache keeps to its size: what page servers lack is spilled to scratch objects. It has a thread of its own, so that no commit
//! waits for a page. It also slows the writer down while page servers lag, and uploads the files that no WAL describes.
//!
//! It may not look into pages, append to the log, or start and stop PostgreSQL. The states of a block are defined in
//! `vfs_abi::blocks`. It imports `compute-postgres`, and from `compute-proposer` the committed position and reads of WAL.
//!
//! Read in this order: `pages.rs` (the commands that the agent sends), `cold_start.rs` (a PGDATA of sparse files),
//! `cache/mod.rs`, `cache/fills.rs`, `cache/eviction.rs`, `backpressure.rs`. `advisory.rs` and `free_space.rs` find changed files
//! outside WAL. `hot_blocks.rs` lists what new computes fetch first. `dropped_wal.rs` and `write_behind.rs` decide what the disk
//! gets of a load, and when.

mod advisory;
mod backpressure;
mod cache;
mod cold_start;
mod dropped_wal;
mod free_space;
mod hot_blocks;
mod ingest_watch;
mod limits;
mod metrics;
mod pages;
mod relief;
mod replica_base;
mod slot_wal;
mod sparse;
mod start_metadata;
#[cfg(test)]
#[path = "../../compute-postgres/src/symlink_trap.rs"]
mod symlink_trap;
mod view;
mod write_behind;

#[cfg(test)]
use compute_postgres::{User, find_user};

pub use crate::{
    advisory::{AdvisoryFiles, ChangedFile},
    backpressure::{LIMITS_IN_ROOM, Lag, Throttle},
    cache::{
        CacheSetup, KeptUnlogged,
        files::{available_bytes, disk_bytes},
        unlogged_relations,
    },
    cold_start::{ColdStartError, defer_files, draft_path, initial_block_map, write_pgdata},
    dropped_wal::{WriteBackSetup, WriteBackThreads},
    free_space::{ChangedMap, FreeSpaceMaps},
    hot_blocks::{HOT_BLOCKS_FILE, HotBlocks},
    limits::{CacheLimits, DropWrites, Evict, LagLimits, block_map_bytes},
    metrics::register_metrics,
    pages::{BaseBackup, BaseBackupError, LogTooShort, PagesCommand, PagesThread, UploadedFiles, UploadedMaps},
    replica_base::{InitForks, ReplicaBase, ReplicaBaseError},
    slot_wal::{SlotWal, SlotWalFetch},
    view::{CacheView, WorkingSetQuery},
};
