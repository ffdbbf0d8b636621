//! All messages of the page protocol.
//!
//! Each request has an id above 0, which the reader chooses and the server repeats in its answers; answers come in any order.
//! Requested positions are record ends. Knows nothing about bytes (`codec.rs`).

use alloc::vec::Vec;

use layers::{KEY_BYTES, Key, Slru};
use pgtypes::Lsn;
use wal::{Fork, RelFileLocator, crc32c};

use super::{PageFailed, PageHello, PageMessageType, PageWelcome, Scratch};

pub const PAGE_BYTES: usize = 8192;
/// Most pages in one request: 512 KiB in one answer.
pub const PAGES_MAX: u16 = 64;
/// Stands in `request_lsn` or `at` for the newest position that the server has.
pub const NEWEST: Lsn = Lsn::MAX;
/// Most entries of one [`Sizes`]; the server sends more in several messages.
pub const SIZES_MAX: usize = 32_768;
/// Longest file of a [`PutAdvisory`]: 8 MiB. Longer statistics and free-space maps are handed in as parts.
pub const ADVISORY_BYTES_MAX: usize = 8 << 20;
/// Longest name of a file of a [`PutAdvisory`].
pub const ADVISORY_NAME_BYTES_MAX: usize = 255;

/// Any message. Pages, files and values are borrowed; after decoding, from the frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PageMessage<'a> {
    PageHello(PageHello),
    GetPages(GetPages),
    GetSizes(GetSizes),
    GetMetadata(GetMetadata),
    TakeLease(TakeLease),
    PutAdvisory(PutAdvisory<'a>),
    FindLsn(FindLsn),
    Scratch(Scratch<'a>),
    PageWelcome(PageWelcome),
    Pages(Pages<'a>),
    Sizes(Sizes),
    MetadataPart(MetadataPart<'a>),
    LeaseGranted(LeaseGranted),
    AdvisoryTaken(AdvisoryTaken),
    LsnFound(LsnFound),
    /// Object storage has carried out the [`Scratch`] request with this id.
    ScratchDone(u64),
    PageProgress(PageProgress),
    PageFailed(PageFailed),
}

/// Asks for the blocks from `first_block` up to `first_block + count` of one stripe, as of `request_lsn`.
///
/// The server answers as soon as it has ingested the log up to `not_modified_since`: the reader knows that the blocks did not
/// change between that position and `request_lsn`. For a read of the past, both positions are the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GetPages {
    pub id: u64,
    pub relation: RelFileLocator,
    pub fork: Fork,
    pub first_block: u32,
    /// 1 to [`PAGES_MAX`].
    pub count: u16,
    /// Position as of which the blocks are wanted, or [`NEWEST`].
    pub request_lsn: Lsn,
    /// The blocks did not change between this position and `request_lsn`. At most `request_lsn`.
    pub not_modified_since: Lsn,
}

/// The relation that stands for an SLRU in a [`GetPages`], which goes to the shard of hash 0. PostgreSQL has no tablespace 0.
pub const fn slru_relation(slru: Slru) -> RelFileLocator {
    RelFileLocator { tablespace: 0, database: 0, relation: slru as u32 }
}

/// The SLRU that a relation stands for, if any.
pub fn slru_of(relation: RelFileLocator) -> Option<Slru> {
    Slru::ALL.into_iter().find(|slru| slru_relation(*slru) == relation)
}

/// The blocks that a [`GetPages`] asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pages<'a> {
    pub id: u64,
    /// The pages are as of this position.
    pub lsn: Lsn,
    /// CRC-32C of `bytes`, computed by the server. The reader compares it ([`Pages::is_intact`]).
    pub checksum: u32,
    /// 1 to [`PAGES_MAX`] pages, with their own checksums set.
    pub bytes: &'a [u8],
}

impl<'a> Pages<'a> {
    /// An answer with the checksum of `bytes`.
    pub fn new(id: u64, lsn: Lsn, bytes: &'a [u8]) -> Self {
        Pages { id, lsn, checksum: crc32c(0, bytes), bytes }
    }

    /// Whether the bytes arrived as they were sent.
    pub fn is_intact(&self) -> bool {
        crc32c(0, self.bytes) == self.checksum
    }
}

/// Asks for the lengths of all relations on the shard as of `at`, up to which the server must have ingested the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GetSizes {
    pub id: u64,
    /// Position as of which the lengths are wanted, or [`NEWEST`].
    pub at: Lsn,
}

/// Part of the answer to a [`GetSizes`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sizes {
    pub id: u64,
    /// The lengths are as of this position, the same in all parts.
    pub lsn: Lsn,
    /// At most [`SIZES_MAX`].
    pub entries: Vec<StripeLength>,
    /// This is the last part.
    pub last: bool,
}

/// Length of the part of a fork that lies in one stripe. A stripe that is not listed is empty; a fork of which no stripe is
/// listed does not exist.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StripeLength {
    pub relation: RelFileLocator,
    pub fork: Fork,
    pub stripe: u32,
    /// Number of blocks of the fork in the stripe.
    pub length: u32,
}

/// Asks for all metadata as of `at`, up to which the server must have ingested the log. The shard whose part of the hash space
/// begins with 0 has it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GetMetadata {
    pub id: u64,
    /// Position as of which the metadata is wanted, or [`NEWEST`].
    pub at: Lsn,
    /// Include the pages of SLRUs, which may be gigabytes, instead of their lists ([`Key::slru_list`]).
    pub slrus: bool,
}

/// Part of the answer to a [`GetMetadata`]: pieces of values in the order of keys. [`super::metadata_parts`] makes them,
/// [`super::MetadataJoin`] puts them together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetadataPart<'a> {
    pub id: u64,
    /// The values are as of this position, the same in all parts.
    pub lsn: Lsn,
    pub pieces: Vec<MetadataPiece<'a>>,
    /// This is the last part.
    pub last: bool,
}

/// A value, or a piece of one that is too long for a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MetadataPiece<'a> {
    pub key: Key,
    /// The next piece continues this value.
    pub continues: bool,
    pub bytes: &'a [u8],
}

impl MetadataPiece<'_> {
    /// Bytes that a piece takes in a frame, without its value.
    pub(super) const HEADER_BYTES: usize = KEY_BYTES + 1 + 4;
}

/// Asks that everything at and after `lsn` stays readable for `seconds`. A reader that needs it for longer asks again, with the
/// same or a later position, which replaces the earlier lease of this connection. Leases do not end with the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TakeLease {
    pub id: u64,
    /// The position, or [`NEWEST`]; the answer says which position that is.
    pub lsn: Lsn,
    /// Duration from now on.
    pub seconds: u32,
}

/// The answer to a [`TakeLease`]: the position stays readable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseGranted {
    pub id: u64,
    pub lsn: Lsn,
    /// Duration, at most the requested one.
    pub seconds: u32,
}

/// A file of PGDATA that is not in WAL. It replaces the earlier file of that name. Only the writer may send it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PutAdvisory<'a> {
    pub id: u64,
    /// Path in PGDATA, of at most [`ADVISORY_NAME_BYTES_MAX`] bytes.
    pub name: &'a str,
    /// At most [`ADVISORY_BYTES_MAX`].
    pub contents: &'a [u8],
}

/// The answer to a [`PutAdvisory`]: every base backup at or after `lsn` will have the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AdvisoryTaken {
    pub id: u64,
    pub lsn: Lsn,
}

/// Asks for the last position before which nothing was committed later than `timestamp`. The shard whose part of the hash space
/// begins with 0 knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FindLsn {
    pub id: u64,
    /// Microseconds since 2000-01-01 UTC (`TimestampTz`).
    pub timestamp: i64,
}

/// The answer to a [`FindLsn`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LsnFound {
    pub id: u64,
    /// The position, a record end.
    pub lsn: Lsn,
    /// Time of the last commit before `lsn`, in the unit of [`FindLsn`]; 0 when there is none.
    pub commit_timestamp: i64,
}

/// The server's progress, sent every 100 ms while it changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageProgress {
    /// Everything up to here can be read.
    pub ingested_lsn: Lsn,
    /// Everything up to here is on object storage.
    pub durable_lsn: Lsn,
    /// Positions before this one can no longer be read.
    pub horizon_lsn: Lsn,
}

impl PageMessage<'_> {
    /// The type of frame that carries this message.
    pub fn message_type(&self) -> PageMessageType {
        match self {
            PageMessage::PageHello(_) => PageMessageType::PageHello,
            PageMessage::GetPages(_) => PageMessageType::GetPages,
            PageMessage::GetSizes(_) => PageMessageType::GetSizes,
            PageMessage::GetMetadata(_) => PageMessageType::GetMetadata,
            PageMessage::TakeLease(_) => PageMessageType::TakeLease,
            PageMessage::PutAdvisory(_) => PageMessageType::PutAdvisory,
            PageMessage::FindLsn(_) => PageMessageType::FindLsn,
            PageMessage::Scratch(_) => PageMessageType::Scratch,
            PageMessage::ScratchDone(_) => PageMessageType::ScratchDone,
            PageMessage::PageWelcome(_) => PageMessageType::PageWelcome,
            PageMessage::Pages(_) => PageMessageType::Pages,
            PageMessage::Sizes(_) => PageMessageType::Sizes,
            PageMessage::MetadataPart(_) => PageMessageType::MetadataPart,
            PageMessage::LeaseGranted(_) => PageMessageType::LeaseGranted,
            PageMessage::AdvisoryTaken(_) => PageMessageType::AdvisoryTaken,
            PageMessage::LsnFound(_) => PageMessageType::LsnFound,
            PageMessage::PageProgress(_) => PageMessageType::PageProgress,
            PageMessage::PageFailed(_) => PageMessageType::PageFailed,
        }
    }
}
