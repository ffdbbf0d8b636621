//! The names that the files of the logged SLRUs have in the block map.
//!
//! Each SLRU counts as a relation in tablespace 0, which PostgreSQL does not have. Its files are the segments of that relation.

use crate::blocks::{FileKey, MAIN_FORK};

/// The directories in PGDATA. The place of each is the number of its SLRU.
pub const DIRECTORIES: [&str; 4] = ["pg_xact", "pg_multixact/offsets", "pg_multixact/members", "pg_commit_ts"];
/// Numbers of SLRUs.
pub const TRANSACTION_STATUS: u32 = 0;
pub const MULTIXACT_OFFSETS: u32 = 1;
pub const COMMIT_TIMESTAMPS: u32 = 3;
/// Pages of a file (`SLRU_PAGES_PER_SEGMENT`).
pub const FILE_PAGES: u32 = 32;

/// The key of a file. `segment` is the number in its name.
pub const fn key(slru: u32, segment: u32) -> FileKey {
    FileKey { tablespace: 0, database: 0, relation: slru, fork: MAIN_FORK, segment }
}

/// The directory of a file of an SLRU; `None` for a file of a relation.
pub fn directory(key: &FileKey) -> Option<&'static str> {
    DIRECTORIES.get(key.relation as usize).copied().filter(|_| key.tablespace == 0)
}
