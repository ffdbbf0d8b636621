//! What the owner of a shard does in object storage, and in which order: uploads, manifests, and the removal of layers.
//!
//! [`Attach`] finds the manifest from which an owner starts, or derives it from those of other shards. [`ShardMachine`] then gets
//! events and returns [`Command`]s, which `pageserver` and the simulator carry out. The [`ShardMap`] says which shards exist, and
//! the [`BranchList`] which branches. [`Branching`] finds the manifests from which a new branch is derived.
//!
//! It promises that a manifest names only uploaded layers, that WAL is released only with a [`Durable`], and that no layer is
//! removed that any shard names or may come to name (`removal.rs`). Pure: it may not touch object storage, files or clocks, and
//! does not know what is in a layer. Why the rules hold: `docs/internals/resharding.md`,
//! `docs/internals/branches.md`. Read next: `machine.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod attach;
mod branches;
mod branching;
mod census;
mod command;
mod durability;
mod machine;
mod map;
mod planted;
mod removal;
mod survey;
mod sweep;
mod work;

pub use attach::{Attach, AttachError, Attaching, Start, Wait};
pub use branches::{BRANCHES_MAX, Branch, BranchList, BranchStep, BranchStepError, NAME_BYTES_MAX};
pub use branching::{Branching, BranchingError, Parents};
pub use command::{Answer, Command, Lane, Read, Request};
pub use durability::Durable;
pub use machine::{Change, End, ShardMachine, Ticket};
pub use map::{SHARDS_MAX, ShardMap, Span, Standing, Step, StepError};
pub use planted::Bug;
pub use work::{ERASURE_STEPS, Tending, Work};
