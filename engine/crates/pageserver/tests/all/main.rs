//! Real page servers, fed by real safekeepers. Whatever dies or is lost, a read returns the page as of its position, or an error.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../../safekeeper/tests/harness/mod.rs"]
mod harness;
#[path = "../../../wal/tests/soak/mod.rs"]
mod soak;
mod world;

mod cache;
mod certificates;
mod copies;
mod crashes;
mod files_outside_wal;
mod history;
mod length_lists;
mod notes;
mod owners;
mod pauses;
mod replay;
mod resharding;
mod shard_of_pages;
mod slrus;
mod terms;
mod times;
mod volume;
