//! What the engine writes into PostgreSQL's pages without WAL: checksums, zeros over removed rows, and the pages of free-space maps.
//!
//! It promises the same bytes as a little-endian PostgreSQL. Pure. The library in PostgreSQL links it, so it may not depend on a
//! crate that exports symbols. Other crates get it through `pgformat`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod free_space;
mod page_checksum;
mod remnants;

pub use free_space::{
    FREE_SPACE_PARTS_MAX, FreeSpaceError, JoinedFreeSpace, compact_free_space, expand_free_space, free_space_parts,
    write_free_space,
};
pub use page_checksum::{PAGE_BYTES, is_new_page, is_page_sound, page_checksum, set_page_checksum};
pub use remnants::{erase_remnants, has_remnants};
