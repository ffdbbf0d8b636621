//! Types of the engine's basic values: log positions, identities, terms. No logic.
//!
//! It promises a type of its own for each value that could be confused with another. It may not touch files, sockets or clocks.
//! `docs/reference/glossary.md` explains each term.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod consensus_ids;
mod ids;
mod lsn;
mod major;
mod planted;
mod summary;
mod time;

pub use consensus_ids::{Attempt, Ballot, Generation, Incarnation, Term, WriterId};
pub use ids::{BranchId, ClusterId, DiskId, LogId, MemberId, ParseIdError, PgTimeline, SystemId};
pub use lsn::{Lsn, ParseLsnError};
pub use major::{PgMajor, UnknownMajor};
pub use summary::FrameSummary;
pub use time::Instant;
