//! The stream: committed WAL in the backups' store, as objects with consecutive numbers, each of which is created once.
//!
//! A [`Cursor`] finds the newest object and creates the next one. [`Header::with_wal`] and [`Intent`] say what that may be, and
//! [`end_of_removable`] which objects may go. It promises that no number is skipped, that nothing follows a final seal, and that of
//! a takeover and the source's return to writing only one succeeds. A [`Lender`] bounds what a seal loses. Pure: it may not touch
//! object storage or clocks, and does not look into WAL.
//!
//! Why that holds: `docs/internals/backups.md`. Bytes: `docs/formats/stream.md`. Read next: `cursor.rs`, `rules.rs`, `lease.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod cursor;
mod lease;
mod object;
mod planted;
mod rules;

pub use cursor::{Answer, Cursor, Request};
pub use lease::{LIMITS_MS, Lease, Lender};
pub use object::{HEADER_BYTES, Header, Kind, ObjectError, WAL_BYTES_MAX, name_of, number_of};
pub use planted::Bug;
pub use rules::{Decision, Intent, Refusal, Shipment, end_of_removable};
