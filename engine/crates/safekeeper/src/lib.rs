//! A safekeeper: stores the WAL of many logs, votes on their writers, and serves proposers, peers, readers and followers.
//!
//! This crate is the thin shell around `logstore`. It promises to do the I/O that `logstore` asks for, in the order that it asks
//! for; it may not decide anything about consensus, and knows nothing about pages. [`run`] starts it. Read `core.rs` for the
//! threads, `log.rs` for how a log's commands are carried out, `server.rs` for the append port. Imports go down: the ports,
//! the feeds and the archive use a log; a log uses `peers.rs`, which sees it only through a trait.

mod admin_routes;
pub mod api;
pub mod archive;
mod archive_progress;
mod archive_reader;
pub mod config;
pub mod core;
pub mod data_dir;
mod farewell;
mod feed;
mod feed_state;
pub mod files;
pub mod followers;
mod greetings;
pub mod log;
pub mod log_directory;
pub mod metrics;
mod open_segments;
pub mod outbox;
mod pause;
mod peers;
pub mod process;
mod replication_port;
mod server;
pub mod spares;
mod start;
mod timers;
mod wal_memory;

pub use start::{StartError, run};
