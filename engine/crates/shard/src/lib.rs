//! One shard of a page server: what each record changes, how long relations are, and how values make a page.
//!
//! [`Ingest`] takes the records of the shard's feed in order and returns values to store under keys. It holds the lengths of all
//! stripes and, on the shard of hash 0, the metadata that later records build on. [`rebuild`] makes a page (or another value)
//! from the values of its key. [`StripeSize`], [`Advisory`] and [`MetadataListing`] decode values.
//!
//! It promises that the values of pages depend on the log alone, and that a record which cannot be replayed poisons only its own
//! pages. Pure: it may not touch layer files, feeds, clocks or object storage. The values are described in
//! `docs/internals/page-service.md`, "Values of a shard". Read next: `ingest.rs`, `rebuild.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod advisory;
mod copy;
mod error;
mod ingest;
mod kept_files;
mod length_lists;
mod lengths;
mod listing;
mod metadata_state;
mod next_xid;
mod note_taker;
mod notes;
mod rebuild;
mod slru_pages;
mod stripe_size;
mod values;

pub use advisory::{ADVISORY_BYTES_MAX, Advisory, AdvisoryError, FILES_OUTSIDE_WAL, is_kept_by_itself};
pub use copy::{CopiedBlock, DatabaseCopy, PendingCopies};
pub use error::{IngestCause, IngestFault, PoisonCause, Poisoned, RebuildError};
pub use ingest::{AttachCause, AttachError, Done, Ingest};
pub use kept_files::{KEPT_FILES_MAX, KeptFiles, KeptFilesError};
pub use length_lists::{
    LISTS_FROM_BYTES, ListPart, ListRecords, begin_lists, end_shared_list, listed_lengths, weight_bytes,
};
pub use lengths::StripeOf;
pub use listing::{ListingError, MetadataListing};
pub use metadata_state::LoadError;
pub use next_xid::last_xids;
pub use note_taker::NoteTaker;
pub use notes::{Note, NoteKind, Sheet, Subject, Topic};
pub use rebuild::{Presence, Rebuilt, poison, rebuild, rebuild_page};
pub use slru_pages::{SlruListError, SlruPages};
pub use stripe_size::{STRIPE_SIZE_BYTES, StripeSize, StripeSizeError, stripe_size_key_of};
pub use values::Put;
