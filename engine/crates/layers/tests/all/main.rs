//! Layers, their map and their compaction: each page can be read as of every position that is kept, and damage is an error.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "../../../wal/tests/soak/mod.rs"]
mod soak;
mod support;

mod branches;
mod compat;
mod erasure;
mod garbage;
mod growth;
mod heirs;
mod index_memory;
mod manifest;
mod map;
mod model;
mod reasons;
mod shape;
