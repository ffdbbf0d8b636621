//! Errors of requests: what was requested from which page server, and why it failed.

use std::{fmt, ops::Range};

use layers::{ShardId, Slru};
use pgtypes::Lsn;
use wal::{Fork, RelFileLocator};
use wire::{
    append::WireError,
    page::{PageErrorCode, slru_of, slru_relation},
};

/// A failed request. The text is for the person who has to act.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{request} from shard {shard} at {address}: {cause}", shard = shard.0)]
pub struct PageError {
    /// What was requested. For a read that was divided into parts, the whole read.
    pub request: RequestName,
    pub shard: ShardId,
    pub address: String,
    #[source]
    pub cause: Cause,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Cause {
    /// The term of this writer is over. Every later request fails, too.
    #[error("this writer's term is over: {0}")]
    StaleTerm(String),
    /// The page server refused the request.
    #[error("{text}")]
    Server {
        /// Error code for programs.
        code: PageErrorCode,
        /// The page server's own text.
        text: String,
    },
    /// The page server did not answer before the deadline.
    #[error("no answer in time{}", last.as_ref().map_or(String::new(), |last| format!(" ({last})")))]
    Deadline {
        /// The last error before the deadline, if there was one.
        last: Option<String>,
    },
    #[error("the answer does not fit the request: {0}")]
    Unfit(String),
    /// The request breaks a rule of the protocol, which is the caller's fault.
    #[error(transparent)]
    Request(#[from] WireError),
}

/// A read of the blocks from `first_block` up to `first_block + count`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockRead {
    pub relation: RelFileLocator,
    pub fork: Fork,
    pub first_block: u32,
    /// Number of blocks, above 0.
    pub count: u32,
    /// The pages are read as of this position; [`wire::page::NEWEST`] for the newest.
    pub request_lsn: Lsn,
    /// The blocks have not changed between this position and `request_lsn`, so a page server may answer once it has ingested this
    /// position.
    pub not_modified_since: Lsn,
}

impl BlockRead {
    /// A read of pages of an SLRU as of `at`.
    pub fn of_slru(slru: Slru, pages: Range<u32>, at: Lsn) -> BlockRead {
        let (relation, first_block, count) = (slru_relation(slru), pages.start, pages.end - pages.start);
        BlockRead { relation, fork: Fork::Main, first_block, count, request_lsn: at, not_modified_since: at }
    }
}

/// What a failed request asked for, for error texts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestName {
    Pages(BlockRead),
    /// The lengths of all forks as of a position.
    Sizes(Lsn),
    /// All metadata as of a position.
    Metadata(Lsn),
    /// A lease on a position.
    Lease(Lsn),
    /// To store an advisory file.
    Advisory(String),
    /// The position that belongs to a time.
    FindLsn(i64),
    /// To write, read or remove scratch objects.
    Scratch,
}

impl fmt::Display for RequestName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequestName::Pages(read) => {
                let BlockRead { relation, fork, first_block, count, request_lsn, not_modified_since } = read;
                match slru_of(*relation) {
                    Some(slru) => write!(f, "read {}", slru.directory())?,
                    None => {
                        write!(f, "read relation {}/{}/{}", relation.tablespace, relation.database, relation.relation)?
                    }
                }
                match fork {
                    Fork::Main => {}
                    Fork::FreeSpaceMap => f.write_str(" (fsm)")?,
                    Fork::VisibilityMap => f.write_str(" (vm)")?,
                    Fork::Init => f.write_str(" (init)")?,
                }
                match count {
                    1 => write!(f, " block {first_block}")?,
                    _ => write!(f, " blocks {first_block}..{}", first_block.saturating_add(*count))?,
                }
                write!(f, " as of {} (unchanged since {not_modified_since})", At(*request_lsn))
            }
            RequestName::Sizes(at) => write!(f, "read lengths as of {}", At(*at)),
            RequestName::Metadata(at) => write!(f, "read metadata as of {}", At(*at)),
            RequestName::Lease(lsn) => write!(f, "take lease on {}", At(*lsn)),
            RequestName::Advisory(name) => write!(f, "hand in {name}"),
            RequestName::Scratch => f.write_str("use scratch objects"),
            RequestName::FindLsn(i64::MAX) => f.write_str("find the newest position"),
            RequestName::FindLsn(timestamp) => write!(f, "find position of time {timestamp} us"),
        }
    }
}

/// Displays a position, or "now" for the newest.
struct At(Lsn);

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == Lsn::MAX { f.write_str("now") } else { self.0.fmt(f) }
    }
}
