//! What WAL says about state outside relation pages. A page server keeps this state under keys, and a cold start needs it.
//!
//! [`changes_of`] lists what a record changes, [`apply_slru`] makes the change on one page of an SLRU, and [`Counters::replay`]
//! advances the counters of `pg_control`. [`two_phase_file`] and [`Origins`] make the files of prepared transactions and
//! replication origins, and [`Slot`] those of logical slots.
//!
//! It promises the same state as PostgreSQL's own recovery, if the caller passes records in the order of the log. Pure: it may
//! not touch files, clocks or sockets, and does not know where values are stored.
//!
//! SLRU pages carry no LSN. A record may be replayed twice, but not after a later one.
//!
//! Left out, because no cold start reads it: `pg_subtrans` (it serves transactions in progress, of which there are none after a
//! start, and PostgreSQL empties it then), `pg_notify`, `pg_serial`, `pg_snapshots`, physical slots. Logical messages change
//! nothing; tablespaces never enter the log. Relation pages are replayed by the crate `redo`.
//!
//! `tests/all/files_of_a_server.rs` compares the results with PostgreSQL's own files. Read next: `change.rs`, `slru.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod change;
mod counters;
mod counters_codec;
mod multixact;
mod origin;
mod reader;
mod slot;
mod slru;
mod slru_part;
mod transaction;
mod two_phase;

pub use change::{Change, Context, changes_of};
pub use counters::Counters;
pub use counters_codec::CountersError;
pub use origin::{Origins, OriginsError};
pub use slot::{RewriteMapping, Slot};
pub use slru::{SLRU_PAGE_BYTES, Slru, SlruCut, SlruPage, apply_slru};
pub use slru_part::slru_part;
pub use transaction::Ending;
pub use two_phase::two_phase_file;

/// A record cannot be read, or was applied to a page that it does not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MetadataError {
    /// The record's data do not have the layout of its kind: PostgreSQL did not write it.
    #[error("the record does not fit its kind: {0}")]
    Record(&'static str),
    /// The caller passed a page that the record does not change.
    #[error("the record does not change this page")]
    NotTouched,
}

/// Numbers of resource managers (`access/rmgrlist.h`) that `wal` has no name for.
mod rmgr_id {
    pub const CLOG: u8 = 3;
    pub const RELATION_MAP: u8 = 7;
    pub const COMMIT_TIMESTAMP: u8 = 18;
    pub const REPLICATION_ORIGIN: u8 = 19;
}

/// Whether `a` is before `b` in the circle of 32-bit ids (`TransactionIdPrecedes`, `MultiXactIdPrecedes`).
fn precedes(a: u32, b: u32) -> bool {
    (a.wrapping_sub(b) as i32) < 0
}
