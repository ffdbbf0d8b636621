//! Layers: the files in which a page server keeps changes of pages, so that it can read any page as of any position.
//!
//! An [`OpenLayer`] collects values (WAL records, page images) in memory. Frozen, it becomes a *delta layer* file. *Image layers*
//! have all pages of a range of keys as of one LSN. [`choose`] decides what to compact, [`Erasure`] what to write again so that
//! deleted data goes, and [`collect`] which layers to remove. The [`LayerMap`] knows the live layers; with their indexes in memory it
//! plans a read down to the bytes ([`LayerMap::plan_read`]).
//! [`derive`] makes the first manifest of a shard from the manifests of the shards that it replaces, and
//! [`derive_branch`] that of a branch's shard.
//!
//! It promises that a damaged or missing layer is an error, and is never taken for a page that does not exist. Pure: it may not
//! touch files, object storage or clocks, and does not know what a record does to a page. Bytes: `docs/formats/layers.md`. Read
//! next: `key.rs`, `map.rs`, `plan.rs`.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod block;
mod check;
mod compaction;
mod derive;
mod erasure;
mod error;
mod filter;
mod format;
mod gc;
mod identity;
mod index;
mod index_size;
mod key;
mod manifest;
mod map;
mod merge;
mod open;
mod plan;
mod split;
mod varint;
mod writer;

pub use check::{CheckError, check_file};
pub use compaction::{
    Choice, HISTORY_CHAIN_FACTOR, LayerFacts, Limits, MergeTask, choose, image_keys, level0_height, new_bytes,
    read_cost_bytes, tile_tasks,
};
pub use derive::{BranchPoint, DeriveError, derive, derive_branch};
pub use erasure::{Erasure, ErasureStep, level0_begin};
pub use error::{LayerError, PutError};
pub use filter::KeyHash;
pub use format::{ByteRange, HEADER_BYTES, LayerFile, TRAILER_BYTES, VERSION};
pub use gc::{LEASES_MAX, LeaseRefused, Leases, collect};
pub use identity::{
    Entry, LayerDescription, LayerId, LayerIdentity, LayerKind, LsnRange, PieceId, ShardGeneration, ShardId, ValueKind,
};
pub use index::{Cursor, Index, VALUES_MAX, ValueEntry, Values};
pub use index_size::{first_shard_count, index_bytes_of, index_bytes_of_pages};
pub use key::{HashRange, KEY_BYTES, Key, KeyKind, KeyRange, Metadata, Slru, Striping, UnknownKey, stripe_hash};
pub use manifest::{MANIFEST_LAYERS_MAX, MANIFEST_VERSION, Manifest, ManifestError};
pub use map::{Edit, LayerMap, MapError};
pub use merge::{Merge, Retain};
pub use open::{OpenLayer, OpenValue};
pub use plan::{Indexes, PlanError, PlannedRead, ReadPlan};
pub use split::{LayerOutput, Split, SplitWriter};
pub use writer::{FinishedLayer, LayerWriter, VALUE_BYTES_MAX};
