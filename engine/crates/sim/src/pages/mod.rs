//! The page side: page servers that split, merge and branch, on an object store that fails, delays and repeats.
//!
//! The decisions are those of the product: `shardstore` and `layers`. A layer is only its description, so nothing here knows a
//! page. The shell around the decisions is imitated (`attach.rs`, `server.rs`, `kept_files.rs`, `branches.rs`), task for task as
//! in the crate `pageserver`. Read next: `world.rs`, then `checker.rs` for the rules.

mod attach;
mod branch_operator;
mod branches;
mod cases;
mod checker;
mod kept_files;
mod operator;
mod rows;
mod safekeepers;
mod server;
mod store;
mod tasks;
mod world;

pub use cases::{Case, Cases};

use crate::{Outcome, Rules};

/// Simulates a seed. `print`: write every event to standard output.
pub fn run(seed: u64, rules: Rules, print: bool) -> Outcome<Cases> {
    Outcome::catching_panics(seed, || world::World::play(seed, rules, print))
}
