//! Errors of turning records into values, and values into a page.

use alloc::{format, string::String};

use layers::{Key, KeyKind};
use metadata::MetadataError;
use pgtypes::Lsn;
use redo::RedoError;
use thiserror::Error;
use wal::RecordFault;

/// A record that ingest could not follow completely. Ingest goes on; the page server logs the fault and shows it in its status.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("record that ends at {lsn}: {cause}")]
pub struct IngestFault {
    /// End of the record.
    pub lsn: Lsn,
    pub cause: IngestCause,
}

/// Why ingest could not follow a record.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum IngestCause {
    /// The record cannot be decoded: it was damaged on its way, or the sender has another version. The shard lacks all changes of
    /// this record, and the page server should request it again.
    #[error("it is no stored record: {0}")]
    Undecodable(#[from] RecordFault),
    /// The metadata changes of the record were skipped. Its changes of relations were made.
    #[error("its metadata cannot be read: {0}")]
    Metadata(#[from] MetadataError),
    /// The shard of hash 0 was attached without a value for the checkpoint, so it does not follow metadata.
    #[error("the shard has no value of the checkpoint")]
    NoCheckpoint,
    /// Database `{0}` was copied, but its relation map is not known. The copy has no relation map.
    #[error("database {0} has no relation map to be copied")]
    NoRelationMap(u32),
}

/// The values of a page, or of another key, do not fit together. The page is *poisoned* until it gets a new image, or a record
/// that initializes it.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{}: value of {lsn}: {cause}", Name(.key))]
pub struct RebuildError {
    /// Key whose values do not fit together.
    pub key: Key,
    /// LSN of the first value that does not fit.
    pub lsn: Lsn,
    pub cause: PoisonCause,
}

impl RebuildError {
    /// The poisoned key, with the reason for people.
    pub fn poisoned(&self) -> Poisoned {
        let reason = match &self.cause {
            PoisonCause::Poisoned(reason) => reason.clone(),
            cause => format!("value of {}: {cause}", self.lsn),
        };
        Poisoned { key: self.key, reason }
    }
}

/// A page, or another value, that is poisoned. It reads the same before and after compaction has written the poison into a new
/// layer.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{}: {reason}", Name(.key))]
pub struct Poisoned {
    /// Key whose values do not fit together.
    pub key: Key,
    /// Which value does not fit, and why. Pass this text to [`crate::poison`].
    pub reason: String,
}

/// Why a value does not fit the previous values of its key.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum PoisonCause {
    /// The record cannot be replayed on the page.
    #[error(transparent)]
    Redo(#[from] RedoError),
    /// The record cannot be replayed on the page of an SLRU.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The value cannot be decoded as a stored record.
    #[error("no stored record: {0}")]
    Stored(#[from] RecordFault),
    /// The record does not change the page whose value it is.
    #[error("the record does not change this page")]
    NotTouched,
    /// Before the record is replayed, the page already has the record's LSN or a later one: it is not the page that the record
    /// changed.
    #[error("before the record is replayed, the page already has its LSN or a later one")]
    AlreadyThere,
    /// An image is not as long as a page.
    #[error("a page of {0} bytes")]
    ImageLength(usize),
    /// A key that has only images got a record.
    #[error("a record where only images are kept")]
    UnexpectedRecord,
    /// A value of a list of lengths cannot be decoded.
    #[error("a damaged list of lengths")]
    LengthList,
    /// Ingest, or a copy, stored a poisoned value ([`crate::poison`]).
    #[error("poisoned: {0}")]
    Poisoned(String),
    /// The key is not that of a page.
    #[error("it is not the key of a page")]
    Key,
}

/// Displays a key for people.
struct Name<'a>(&'a Key);

impl core::fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.0.kind() {
            Ok(KeyKind::Block { relation, fork, block }) => write!(
                f,
                "relation {}/{}/{}, fork {fork:?}, block {block}",
                relation.tablespace, relation.database, relation.relation
            ),
            Ok(kind) => write!(f, "{kind:?}"),
            Err(_) => write!(f, "{:?}", self.0),
        }
    }
}
