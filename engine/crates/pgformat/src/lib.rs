//! Files of PostgreSQL that are not WAL: `pg_control`, timeline history files, free-space maps, the names of WAL segments,
//! and page checksums.
//!
//! It promises to read and write the same bytes as PostgreSQL. Pure: bytes in, bytes out; it may not touch paths or disks. The
//! layout is that of a little-endian PostgreSQL (x86-64, aarch64). Read next: `control.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod bytes;
mod catalog;
mod checkpoint;
mod control;
mod history;
pub mod sample;
mod segment_name;

pub use catalog::{heap_rows, mapped_files};
pub use checkpoint::{CHECKPOINT_BYTES, CheckPoint, WalLevel};
pub use control::{CONTROL_DATA_BYTES, CONTROL_FILE_BYTES, ControlError, ControlFile, DatabaseState, ServerSettings};
pub use history::{
    HISTORY_FILE_BYTES_MAX, HistoryEntry, HistoryError, HistoryFault, HistoryFile, child_history_file,
    history_file_name, newest_ancestors, parse_history_file_name,
};
pub use pgpage::*;
pub use segment_name::{parse_segment_file_name, segment_file_name};
