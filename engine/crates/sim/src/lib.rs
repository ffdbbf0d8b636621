//! Runs the pure machines with simulated disks, networks, clocks and object storage, with random faults.
//!
//! [`run`] simulates one seed of the log (writers and safekeepers), [`pages::run`] of the page side, [`stream::run`] of the stream.
//! The crate promises that the same seed always gives the same trace. It may not touch real processes, files or sockets, nor be
//! linked into products. For the log see `faults.rs` and `checker.rs`; for how to replay a seed, `docs/internals/testing.md`.
#![forbid(unsafe_code)]

mod checker;
mod disk;
mod event;
mod faults;
mod follower;
pub mod large_shard;
mod network;
mod operator;
mod outcome;
pub mod pages;
mod random;
mod safekeeper;
pub mod stream;
mod trace;
pub mod uploads;
mod world;
mod writer;

pub use outcome::{Outcome, Rules};
pub use world::Counts;

/// Simulates the log under a seed. `print`: write every event to standard output.
pub fn run(seed: u64, rules: Rules, print: bool) -> Outcome {
    Outcome::catching_panics(seed, || world::World::new(seed, rules, print).run(seed))
}
