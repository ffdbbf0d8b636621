//! The object store: durable home of layers, manifests and archived WAL.
//!
//! [`RemoteStorage`] reads and writes objects of S3, Google Cloud Storage, Azure or a local directory. It retries within a budget
//! and counts operations. It works on its own thread, and its futures run on any executor. [`ShardStore`], [`ShardOwner`],
//! [`ShardMaps`], [`BranchLists`], [`WalArchive`] and [`ClusterDescription`] know the keys and formats
//! (`docs/formats/object-store.md`).
//!
//! It promises that a layer, manifest, shard map or branch list is never overwritten. It may not know the content of a layer, nor
//! decide when one is made or removed: the crate `shardstore` does. Read next: `storage.rs`, `shard_store.rs`.
#![forbid(unsafe_code)]

mod added_headers;
mod archive;
mod backend;
mod block_on;
mod borrowed;
mod branch_json;
mod branch_lists;
mod claim;
mod cluster;
mod conditions;
mod environment;
mod error;
#[cfg(debug_assertions)]
mod faults;
mod keys;
mod kms_check;
mod listing;
mod local;
mod metrics;
mod open;
mod read_only;
mod remove_lakebase;
mod requests;
mod retry;
mod scratch;
mod shard_maps;
mod shard_store;
mod storage;
mod transfer;
mod write_back;
mod writes_under_way;

#[cfg(debug_assertions)]
pub use faults::{Faults, FaultsError};

pub use crate::{
    archive::{ARCHIVE_SEGMENT_BYTES, ArchiveError, Removal, RemovalError, SegmentDigest, WalArchive},
    block_on::block_on,
    borrowed::{BORROWED_FORMAT, Borrowed, CopyName, StoredCopy},
    branch_json::{BranchJson, BranchListJson, BranchUuid},
    branch_lists::{BranchError, BranchLists},
    claim::ClaimNonce,
    cluster::{CLUSTER_VERSION, ClusterDescription, ClusterError, ShardRange, text},
    error::{Obstacle, StorageError},
    keys::{ManifestVersion, layer as layer_key},
    metrics::{LATENCY_BUCKETS, Metrics, Operation, OperationMetrics},
    open::OpenError,
    remove_lakebase::{RemovedObjects, remove_lakebase},
    retry::{RetryPolicies, RetryPolicy},
    scratch::{ScratchSpaces, ScratchWatch},
    shard_maps::{ShardMapJson, ShardMaps, StepRefused},
    shard_store::{ShardError, ShardOwner, ShardStore},
    storage::{LISTED_MAX, ObjectInfo, PutNew, RemoteStorage},
    transfer::PARTS_ABOVE_BYTES,
};
pub use write_back::write_in_pieces;
