//! JSON of the admin port. Times are Unix milliseconds by the shipper's clock.

use pgtypes::BranchId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/status`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Status {
    pub version: String,
    pub branch: String,
    pub state: Phase,
    /// Number of the stream's newest object; 0 while none is known.
    pub object: u64,
    /// The stream has this log up to here; null if its newest object has another log.
    #[schemars(extend("format" = "lsn"))]
    pub shipped_lsn: Option<String>,
    /// Null unless a majority of the safekeepers answers.
    #[schemars(extend("format" = "lsn"))]
    pub commit_lsn: Option<String>,
    /// Committed WAL that is not shipped.
    pub lag_bytes: Option<u64>,
    /// The newest object says that the stream has every commit that was acknowledged before this time.
    pub complete_ms: Option<u64>,
    /// The stream has every commit that is older than this.
    pub lag_ms: Option<u64>,
    /// Number of the newest backup that the shipper has seen.
    pub backup: Option<u64>,
    pub backup_due: Option<BackupDue>,
    /// Number of the last planned move that has ended the log or was cancelled; 0 if there was none.
    pub handover: u64,
    /// UUID of the lakebase that has taken over.
    pub sealed_by: Option<String>,
    /// The limit that the newest object promises to a standby; 0 if there is none.
    #[serde(default)]
    pub max_loss_ms: u32,
    /// Whether the stream cannot be read or written, so that `state` may be out of date.
    #[serde(default)]
    pub is_cut_off: bool,
    /// Why the stream does not grow.
    pub trouble: Option<String>,
}

/// `POST /v1/lease`: a primary with `maxLoss` asks for how long it may acknowledge commits.
#[derive(Debug, Deserialize)]
pub struct LeaseQuestion {
    #[serde(with = "admin::text")]
    pub branch: BranchId,
    pub limit_ms: u32,
}

/// The answer to a [`LeaseQuestion`].
#[derive(Debug, Serialize)]
pub struct Lent {
    /// From the moment of the question.
    pub left_ms: u64,
    /// Why the stream does not grow.
    pub trouble: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ShipperState")]
pub enum Phase {
    /// The stream has not been read yet, so it may be sealed.
    Starting,
    Shipping,
    /// The shipper of another log writes the stream.
    Displaced,
    /// A planned move waits for its seal or its cancellation.
    Ended,
    /// For good: this lakebase must not acknowledge further commits.
    Sealed,
}

/// Why a backup should be made now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupDue {
    /// There is none, so nothing can be restored.
    First,
    /// The stream does not continue the newest backup, so new commits cannot be restored.
    Gap,
    /// A restore would replay more than `backup_after_bytes`, or thousands of objects.
    Size,
}
