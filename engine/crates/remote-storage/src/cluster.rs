//! `cluster.json`: the fixed facts about a lakebase, written by its import.

use layers::{HashRange, ShardId};
use pgtypes::{BranchId, ClusterId, LogId, Lsn, PgMajor, PgTimeline, SystemId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shardstore::{Branch, Span};
use thiserror::Error;

use crate::{
    error::StorageError,
    keys,
    storage::{PutNew, RemoteStorage},
};

/// Version of the format that is written, and the only one that can be read.
pub const CLUSTER_VERSION: u32 = 1;

/// A shard and its part of the hash space; half-open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardRange {
    pub shard: u32,
    /// The first hash.
    pub begin: u64,
    /// End (exclusive), at most 2^32.
    pub end: u64,
}

impl ShardRange {
    pub fn id(&self) -> ShardId {
        ShardId(self.shard)
    }

    pub fn range(&self) -> HashRange {
        HashRange { begin: self.begin, end: self.end }
    }

    pub fn span(&self) -> Span {
        Span { shard: self.id(), range: self.range() }
    }
}

impl From<Span> for ShardRange {
    fn from(span: Span) -> ShardRange {
        ShardRange { shard: span.shard.0, begin: span.range.begin, end: span.range.end }
    }
}

/// What never changes about a lakebase, and where its log begins. The import writes it once, as its last step.
///
/// 64-bit numbers are written as text, since JSON numbers are exact only up to 2^53.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterDescription {
    pub version: u32,
    #[serde(with = "text")]
    pub cluster: ClusterId,
    /// The first branch, or the one of [`ClusterDescription::of_branch`].
    #[serde(with = "text")]
    pub branch: BranchId,
    /// The system identifier from PostgreSQL's `pg_control`.
    #[serde(with = "system_id")]
    pub system_id: SystemId,
    /// PostgreSQL's version in the form of `PG_VERSION_NUM`: 170011 for 17.11.
    #[serde(deserialize_with = "supported_version")]
    pub postgres_version: u32,
    /// Length of a PostgreSQL WAL segment.
    pub segment_bytes: u32,
    #[serde(with = "text")]
    pub start_lsn: Lsn,
    /// PostgreSQL's timeline at `start_lsn`.
    #[serde(with = "timeline")]
    pub timeline: PgTimeline,
    /// The next transaction id at `start_lsn`: 64 bits, with its epoch (`FullTransactionId`).
    #[serde(with = "text")]
    pub next_full_xid: u64,
    /// Blocks per stripe, a power of two.
    pub stripe_blocks: u32,
    /// Whether pages have checksums.
    pub checksums: bool,
    /// The shards that the import made, ascending. Together they cover every hash exactly once. For those of
    /// today see [`crate::ShardMaps::current`].
    pub shards: Vec<ShardRange>,
}

/// For `#[serde(with)]`: a value as its text.
pub mod text {
    use std::{fmt::Display, str::FromStr};

    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<T: Display, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: FromStr,
        T::Err: Display,
        D: Deserializer<'de>,
    {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

fn supported_version<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let version = u32::deserialize(deserializer)?;
    PgMajor::try_from(version / 10_000).map(|_| version).map_err(serde::de::Error::custom)
}

mod system_id {
    use pgtypes::SystemId;
    use serde::{Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(id: &SystemId, serializer: S) -> Result<S::Ok, S::Error> {
        super::text::serialize(&id.0, serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SystemId, D::Error> {
        super::text::deserialize(deserializer).map(SystemId)
    }
}

mod timeline {
    use pgtypes::PgTimeline;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(timeline: &PgTimeline, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(timeline.0)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PgTimeline, D::Error> {
        u32::deserialize(deserializer).map(PgTimeline)
    }
}

/// Why `cluster.json` could not be written or read.
#[derive(Debug, Error)]
pub enum ClusterError {
    /// An operation of the object store failed. Not `transparent`: code that walks the causes of an error has to find the
    /// [`StorageError`].
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The store has another lakebase with this UUID: it was imported before.
    #[error("{key} is there already, and it describes another lakebase: nothing is changed")]
    AlreadyThere { key: String },
    /// A later version of Lakebase wrote it.
    #[error(
        "{key}: format {found} is not known: this engine reads {CLUSTER_VERSION}; use a version of lakebase that reads \
         format {found}"
    )]
    UnknownVersion {
        key: String,
        /// The version in the file.
        found: u64,
    },
    /// The content breaks a rule of the format.
    #[error("{key}: {cause}")]
    Malformed { key: String, cause: String },
}

impl ClusterDescription {
    /// The id of the log: the lakebase and its first branch.
    pub fn log(&self) -> LogId {
        LogId { cluster: self.cluster, branch: self.branch }
    }

    /// The major that writes the log.
    ///
    /// # Panics
    /// If it is unknown. A description that was read from a store or a backup has been checked.
    pub fn major(&self) -> PgMajor {
        PgMajor::try_from(self.postgres_version / 10_000).expect("a description is checked when it is read")
    }

    /// The first branch as an entry of the branch list.
    pub fn as_branch(&self) -> Branch {
        Branch {
            id: self.branch,
            parent: None,
            name: String::new(),
            lsn: self.start_lsn,
            commit_ms: 0,
            created_ms: 0,
            expires_ms: 0,
            is_made: true,
            has_subscriptions: true,
            keeps_history: false,
            system_id: self.system_id,
            major: self.major(),
            start_lsn: self.start_lsn,
            timeline: self.timeline,
            next_full_xid: self.next_full_xid,
            shards: self.shards.iter().map(ShardRange::span).collect(),
        }
    }

    /// The description that the lakebase would have if the import had made `branch`.
    pub fn of_branch(&self, branch: &Branch) -> ClusterDescription {
        let Branch { id, system_id, start_lsn, timeline, next_full_xid, .. } = *branch;
        let shards = branch.shards.iter().copied().map(ShardRange::from).collect();
        let postgres_version =
            if branch.major == self.major() { self.postgres_version } else { branch.major.version_num() };
        ClusterDescription {
            branch: id,
            system_id,
            postgres_version,
            start_lsn,
            timeline,
            next_full_xid,
            shards,
            ..*self
        }
    }

    /// Writes the description if there is none yet. Writing the same one again succeeds: an import may see an error although its
    /// write was done.
    ///
    /// # Errors
    /// The store describes another lakebase there; this description is malformed; or see [`StorageError`].
    pub async fn put(&self, storage: &RemoteStorage) -> Result<(), ClusterError> {
        let key = keys::cluster(self.cluster);
        let malformed = |cause: &str| ClusterError::Malformed { key: key.clone(), cause: cause.to_owned() };
        self.check().map_err(malformed)?;
        let mut json = serde_json::to_vec_pretty(self).map_err(|error| malformed(&error.to_string()))?;
        json.push(b'\n');
        match storage.put_new(&key, json).await? {
            PutNew::Created | PutNew::AlreadyThere { same: true } => Ok(()),
            PutNew::AlreadyThere { same: false } => Err(ClusterError::AlreadyThere { key }),
        }
    }

    /// Reads the description of a lakebase.
    ///
    /// # Errors
    /// It is missing (the import did not finish), has another version, or is malformed.
    pub async fn get(storage: &RemoteStorage, cluster: ClusterId) -> Result<ClusterDescription, ClusterError> {
        let key = keys::cluster(cluster);
        let bytes = storage.get(&key).await?;
        let malformed = |cause: String| ClusterError::Malformed { key: key.clone(), cause };
        let json: serde_json::Value = serde_json::from_slice(&bytes).map_err(|error| malformed(error.to_string()))?;
        // Check the version before the other fields: these may differ in another version.
        match json.get("version").and_then(serde_json::Value::as_u64) {
            Some(found) if found == u64::from(CLUSTER_VERSION) => {}
            Some(found) => return Err(ClusterError::UnknownVersion { key, found }),
            None => return Err(malformed("it has no version".to_owned())),
        }
        let description: ClusterDescription =
            serde_json::from_value(json).map_err(|error| malformed(error.to_string()))?;
        if description.cluster != cluster {
            return Err(malformed("it describes another lakebase".to_owned()));
        }
        description.check().map_err(|cause| malformed(cause.to_owned()))?;
        Ok(description)
    }

    /// The lakebases in a store, including those whose import or removal did not finish.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub async fn list(storage: &RemoteStorage) -> Result<Vec<ClusterId>, StorageError> {
        Ok(storage.list_directories("").await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    fn check(&self) -> Result<(), &'static str> {
        if self.version != CLUSTER_VERSION {
            return Err("version");
        }
        if !self.stripe_blocks.is_power_of_two() {
            return Err("stripe_blocks is no power of two");
        }
        if !self.segment_bytes.is_power_of_two() || !(1 << 20..=1 << 30).contains(&self.segment_bytes) {
            return Err("segment_bytes is no size of PostgreSQL's segments");
        }
        let mut end = 0;
        for shard in &self.shards {
            if shard.begin != end || shard.begin >= shard.end {
                return Err("shards do not follow each other");
            }
            end = shard.end;
        }
        if end != HashRange::ALL.end { Err("shards do not have every hash") } else { Ok(()) }
    }
}
