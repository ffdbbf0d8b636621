//! The JSON types of the admin port, for the server and for the commands that call it. Described in
//! `docs/reference/pageserver.md`.
//!
//! Identities and positions are strings. So are 64-bit numbers, which a JSON reader might round.

use std::collections::BTreeMap;

use admin::text;
use layers::{LayerDescription, LayerKind};
use pgtypes::{BranchId, ClusterId, Lsn};
use remote_storage::{BranchUuid, ShardMapJson, ShardRange};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub cluster: ClusterId,
    #[serde(with = "text")]
    #[schemars(with = "String")]
    pub branch: BranchId,
    pub shard: u32,
    /// Generation of the shard's owner.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "uint64"))]
    pub generation: u64,
    /// First place in the hash space.
    pub begin: u64,
    /// The first place behind the shard's range.
    pub end: u64,
    pub version: String,
    /// How I/O reaches the kernel: `io_uring` or `polling`.
    pub driver: String,
    /// Port of the page protocol.
    pub pages_port: u16,
    /// The oldest position that can be read.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub horizon_lsn: Lsn,
    /// What was deleted up to here is in no layer of the shard. 0/0 until the first pass of erasure since the start has ended.
    #[serde(with = "text", default)]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub erased_lsn: Lsn,
    /// Object storage has the log up to here.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub durable_lsn: Lsn,
    /// The newest position that can be read.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub ingested_lsn: Lsn,
    /// The commit position as far as the shard knows it.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub commit_lsn: Lsn,
    /// Committed bytes of WAL that are not ingested yet.
    pub lag_bytes: u64,
    /// The highest term that safekeepers have reported.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "uint64"))]
    pub term: u64,
    /// Source of WAL: a safekeeper's address or `archive`; empty while there is none.
    pub source: String,
    /// Why the previous source was left.
    pub source_error: String,
    /// Number of image layers.
    pub image_layers: usize,
    pub level0_layers: usize,
    /// Number of compacted delta layers.
    pub level1_layers: usize,
    /// Bytes of all layers.
    pub layer_bytes: u64,
    /// About the memory that the indexes take which reads of the newest position need; 0 for a moment after the start.
    #[serde(default)]
    pub index_bytes_needed: u64,
    /// The memory for those indexes. Beyond it, some reads first load an index.
    #[serde(default)]
    pub index_bytes_max: u64,
    /// Bytes of the layers that no read of the newest position needs.
    #[serde(default)]
    pub history_bytes: u64,
    /// The earliest time of the history, in milliseconds since 1970; 0 if it is unknown, as on every shard without hash 0.
    #[serde(default)]
    pub history_begins_ms: u64,
    /// `retention.history` in milliseconds.
    #[serde(default)]
    pub history_period_ms: u64,
    /// Layers with a file on the local disk.
    pub local_layers: usize,
    /// Bytes of the local layer files.
    pub local_bytes: u64,
    /// Memory of the open layer.
    pub open_bytes: u64,
    /// Frozen layers in memory that are not written to the local disk yet.
    pub frozen_layers: usize,
    /// Layers on the local disk that are not uploaded yet.
    pub waiting_layers: usize,
    /// Bytes of layers that are not uploaded yet, in memory and on the local disk.
    pub backlog_bytes: u64,
    /// Pages of copied databases that have no values of their own yet: reads take them from the source database.
    pub copied_blocks: u64,
    /// Lost layers, each with the cause. Pages that need them cannot be read.
    pub lost_layers: BTreeMap<String, String>,
    /// Number of records that could not be followed, and of poisoned pages that a reader or compaction found.
    pub faults: u64,
    pub first_faults: Vec<String>,
    /// Current problems of background tasks, by what fails.
    pub troubles: BTreeMap<String, String>,
    /// The problem among them that concerns object storage, or a write that has been failing for ten seconds.
    pub storage_trouble: Option<StorageTrouble>,
    /// Whether object storage refuses to replace an object when it is told so. `None` for the first seconds, and on every shard
    /// but the main branch's with hash 0.
    pub has_conditional_writes: Option<bool>,
    #[serde(default)]
    pub standing: Standing,
    /// The newest shard map that the page server has read; `None` if it knows of no split or merge.
    pub shard_map: Option<ShardMapJson>,
    /// Version of the newest branch list that the page server has read; 0 if it knows of none.
    #[serde(default)]
    pub branch_list_version: u64,
    /// The main branch according to that list.
    pub main_branch: Option<BranchUuid>,
    /// Whether this owner has written a manifest, has no lost layer, and has fetched what it needs to take over readers.
    #[serde(default)]
    pub is_ready: bool,
    /// Bytes of layers that an heir has yet to fetch before it is ready.
    #[serde(default)]
    pub cold_bytes: u64,
    /// Bytes of layers that only the backup has from which the lakebase was restored; once 0, it stays so. `None` if it is unknown,
    /// as on every shard without hash 0.
    pub borrowed_bytes: Option<u64>,
    /// The problem among `troubles` that keeps these layers from being copied.
    pub borrowing_trouble: Option<String>,
    /// Open connections of the page port.
    #[serde(default)]
    pub readers: u64,
    /// Processor time of the process over the last ten seconds; 1000 is one core.
    #[serde(default)]
    pub busy_permille: u32,
}

/// The shard's place in the shard map.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// An heir that admits no readers yet.
    Joining,
    #[default]
    Serving,
    Leaving,
}

impl From<shardstore::Standing> for Standing {
    fn from(standing: shardstore::Standing) -> Standing {
        match standing {
            shardstore::Standing::Joining => Standing::Joining,
            shardstore::Standing::Serving => Standing::Serving,
            shardstore::Standing::Leaving => Standing::Leaving,
        }
    }
}

/// Body of `POST /v1/shard-map`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardMapStep {
    /// Version of the map from which the step is taken.
    pub after: u64,
    pub step: StepName,
    /// The new shards; only for `begin`.
    #[serde(default)]
    pub heirs: Vec<ShardRange>,
}

/// See [`shardstore::Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepName {
    Begin,
    Switch,
    GiveUp,
    Finish,
}

/// Why object storage does not accept writes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StorageTrouble {
    pub code: StorageTroubleCode,
    pub message: String,
}

/// What an operator has to do about a problem with object storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StorageTroubleCode {
    Denied,
    /// Object storage fails or does not answer: wait, or repair it.
    Failing,
}

/// One layer of `GET /v1/layers`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Layer {
    /// Name of the layer: `shard/generation-number`, hexadecimal.
    pub id: String,
    /// The branch that wrote the layer. Older page servers do not say.
    pub branch: Option<BranchUuid>,
    /// Kind of the layer: `delta` or `image`.
    pub kind: String,
    /// 0 for a frozen layer, 1 for a compacted one.
    pub level: u8,
    /// First key, hexadecimal.
    pub begin: String,
    /// The first key behind the layer's range, hexadecimal.
    pub end: String,
    /// The layer covers positions above this one, up to and including `through`.
    #[serde(with = "text")]
    pub after: Lsn,
    /// Last position that the layer covers.
    #[serde(with = "text")]
    pub through: Lsn,
    /// Length of the layer file.
    pub bytes: u64,
    /// Number of values in the layer.
    pub values: u64,
    /// The longest chain of a key in the layer: values that a read needs of it.
    pub chain_max: u32,
    /// Whether the file is on the local disk.
    pub is_local: bool,
    /// Whether object storage has the layer.
    pub is_uploaded: bool,
}

impl Layer {
    /// Describes a layer of the layer map or a manifest. The flags say whether it is local, and whether it is uploaded.
    pub fn new(layer: &LayerDescription, (is_local, is_uploaded): (bool, bool)) -> Layer {
        let hexadecimal = |key: layers::Key| key.to_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        Layer {
            id: layer.id.to_string(),
            branch: Some(BranchUuid(layer.id.branch)),
            kind: match layer.kind {
                LayerKind::Delta => "delta".to_owned(),
                LayerKind::Image => "image".to_owned(),
            },
            level: layer.level,
            begin: hexadecimal(layer.keys.begin),
            end: hexadecimal(layer.keys.end),
            after: layer.lsns.after,
            through: layer.lsns.through,
            bytes: layer.file_bytes,
            values: layer.values,
            chain_max: layer.chain_max,
            is_local,
            is_uploaded,
        }
    }
}

/// `GET /v1/layers`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LayerDump {
    #[serde(with = "text")]
    pub horizon_lsn: Lsn,
    #[serde(with = "text")]
    pub durable_lsn: Lsn,
    /// All layers, sorted by position.
    pub layers: Vec<Layer>,
}

/// `GET /v1/moment`. Times are milliseconds since 1970, rounded up; 0 if the history has no such commit.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Moment {
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub lsn: Lsn,
    /// When the last transaction at or before `lsn` ended.
    pub commit_ms: u64,
    /// The newest position that can be read.
    #[serde(with = "text")]
    #[schemars(with = "String", extend("format" = "lsn"))]
    pub newest_lsn: Lsn,
    /// When the last transaction at or before `newest_lsn` ended.
    pub newest_commit_ms: u64,
    /// Transactions that ended between both positions; an estimate if they are in more than 16 layers.
    pub commits_after: u64,
}

/// Answer to `POST /v1/freeze`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Frozen {
    #[serde(with = "text")]
    pub durable_lsn: Lsn,
}

/// Answer to `POST /v1/compact`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Compacted {
    /// Number of merges, new images and removals that were done.
    pub rounds: u32,
}
