//! Consensus for one log: one writer (the proposer) and one, three or five safekeepers (the acceptors).
//!
//! The crate promises that committed WAL is never lost or rewritten while a majority of the disks survives, and that a writer
//! commits nothing more once a majority is fenced to a later term.
//!
//! It consists of pure state machines and may not touch clocks, sockets, files or randomness. Time, identities and messages come
//! in through `handle_*`; everything that the caller must do comes out of `poll_command`. A reply that promises durability is
//! released only by the event that proves it. Read `message.rs` first, then `acceptor.rs`, then `proposer.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

use core::time::Duration;

mod acceptor;
mod configuration;
mod durability;
mod history;
pub mod message;
mod peer;
mod planted;
mod proposer;

pub use acceptor::{
    Acceptor, AcceptorCommand, AcceptorIdentity, AcceptorState, CatchUpTask, FenceAccepted, HELD_MAX, RecoveryError,
};
pub use configuration::{Configuration, ConfigurationError, MEMBERS_MAX, Member};
pub use durability::Released;
pub use history::{TermEntry, TermHistory, TimelineHistory};
pub use planted::Bug;
pub use proposer::{
    ANNOUNCE_DELAY, APPEND_BYTES_MAX, FIRST_IN_FLIGHT_BYTES, Grant, HEARTBEAT_INTERVAL, IN_FLIGHT_BYTES_MAX, LogEnd,
    Proposer, ProposerCommand, RETRY_DELAY, RETRY_DELAY_MAX, SILENCE_MAX, Trouble,
};

/// Length of the read lease that an acceptor promises with each answer to the writer. Until it ends, no later writer reports a
/// commit, so the writer may serve reads from its own memory. A new writer waits at most this long for earlier leases to end.
pub const LEASE_LENGTH: Duration = Duration::from_millis(1500);
