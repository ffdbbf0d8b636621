//! The rules of the crate, one at a time. The simulator plays them together, with faults.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod branch_list;
mod branches;
mod machine;
mod map;
mod store;
