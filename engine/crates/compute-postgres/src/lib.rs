//! The PostgreSQL server of a compute: its processes, its settings, its data directory, and the memory that it shares with the
//! agent.
//!
//! It promises that [`KillSwitch::kill`] and the death of the agent end every process of PostgreSQL, and that
//! [`PostgresEvent::Gone`] comes only after the last one has ended. Files in a PGDATA that PostgreSQL has used are written with
//! the rights of PostgreSQL's user ([`FileRights`]).
//!
//! It may not talk to safekeepers or page servers, and does not decide when PostgreSQL starts or ends. It imports no other
//! `compute` crate.
//!
//! Read in this order:
//!
//! 1. Processes: `postgres.rs` (the agent's end), `isolation.rs` (`compute-init`, the parent of the postmaster).
//! 2. Shared memory: `area.rs` (WAL positions and the lease), `block_map.rs` (which blocks are on the local disk),
//!    `deferred_files.rs` (which files are).
//! 3. Settings: `settings.rs`, `standby_settings.rs`, `program.rs`.
//! 4. Files: `data_dir.rs`, `restore.rs`; without page servers also `recovery.rs` and `base_copy.rs` (PGDATA from a base backup).
//! 5. SQL: `session.rs` and `session_settings.rs`, then `local_standby.rs`, `activity.rs` and `sql_metrics.rs`.

mod activity;
mod area;
mod base;
pub mod base_copy;
mod block_map;
pub mod contained;
mod data_dir;
mod deferred_files;
mod descriptor;
pub mod drained_slots;
pub mod exit_reason;
mod file_rights;
mod isolation;
mod json_log;
mod local_standby;
mod postgres;
mod postgres_log;
mod preload;
mod process_tree;
pub mod program;
mod recount;
pub mod recovery;
pub mod restore;
pub mod session;
pub mod session_settings;
pub mod settings;
mod shared_memory;
pub mod sockets;
mod sql_metrics;
mod stamp;
pub mod standby_settings;
mod superuser;
#[cfg(test)]
mod symlink_trap;
mod user;
mod write_back;

pub use crate::{
    activity::{Activity, ActivityReader},
    area::SharedArea,
    base::{Base, BaseError, inspect_base, segment_path},
    block_map::{Futex, SharedBlocks},
    data_dir::{CleanMark, DataDir, DataDirError},
    deferred_files::SharedDeferred,
    file_rights::FileRights,
    isolation::{Isolation, IsolationChoice, dynamic_shared_memory_type, init_main, isolation_name},
    local_standby::{LocalStandby, LocalStandbyError, SLOT as REPLICAS_SLOT},
    postgres::{Ended, KillSwitch, Launch, LogTarget, Postgres, PostgresEvent, choose_isolation, postmaster_status},
    recount::Recount,
    shared_memory::remove_stale_shared_memory,
    sql_metrics::SqlMetrics,
    stamp::{Stamp, stamp},
    superuser::Superuser,
    user::{User, find_user, name_own_user},
    write_back::WriteBack,
};
