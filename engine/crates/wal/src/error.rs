//! Errors that end a stream of WAL.

use pgtypes::Lsn;
use thiserror::Error;

/// The bytes from `lsn` on do not continue the log.
///
/// At the end of a log after a crash, every kind of error just marks the end. In WAL that another process has sent as valid,
/// every kind is an error of that process.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("WAL at {lsn}: {kind}")]
pub struct WalError {
    /// Start of the refused page or record.
    pub lsn: Lsn,
    pub kind: WalErrorKind,
}

/// Why a stream of WAL ends or is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum WalErrorKind {
    /// Zeros where a record or page should begin: no WAL was written here yet.
    #[error("end of WAL (zeros)")]
    EndOfWal,
    #[error("page header: {0}")]
    PageHeader(PageFault),
    /// `xl_tot_len` is less than the length of a record header, or above the maximum.
    #[error("record length {0} is out of range")]
    RecordLength(u32),
    /// `xl_rmid` belongs neither to PostgreSQL nor to the range of custom resource managers.
    #[error("resource manager {0} does not exist")]
    ResourceManager(u8),
    /// `xl_prev` is not the start of the previous record.
    #[error("record has back-link {found}, expected {expected}")]
    PrevLink {
        /// Start of the previous record. [`Lsn::INVALID`] if it is unknown; then `found` is not even an earlier position.
        expected: Lsn,
        /// The `xl_prev` of the record.
        found: Lsn,
    },
    #[error("record checksum does not match")]
    Crc,
    /// The rest of the segment after `XLOG_SWITCH` is not zero.
    #[error("segment is not zero behind its switch record")]
    SwitchRest,
    /// The bytes between a record and the next multiple of 8 are not zero. The checksum does not cover them, and PostgreSQL
    /// always writes zeros there (`AdvanceXLInsertBuffer`). Other bytes are left over from the previous use of the segment file,
    /// after a torn write.
    #[error("padding behind a record is not zero")]
    Padding,
    /// The checksum is correct, but the layout is not that of PostgreSQL.
    #[error("record layout: {0}")]
    Record(RecordFault),
}

/// Why a page header is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum PageFault {
    #[error("magic number is {0:04X}, expected D116")]
    Magic(u16),
    /// Unknown flags, or a long header on a page that does not begin a segment.
    #[error("flags {0:04X} are not valid here")]
    Flags(u16),
    /// The page belongs to another position: the segment file was recycled.
    #[error("page address is {0}")]
    Address(Lsn),
    /// The timeline is older than that of the previous page.
    #[error("timeline {found} follows timeline {previous}")]
    Timeline { previous: u32, found: u32 },
    /// The page belongs to another PostgreSQL cluster.
    #[error("system identifier is {found}, expected {expected}")]
    SystemId {
        /// System identifier of this log.
        expected: u64,
        /// System identifier in the page header.
        found: u64,
    },
    #[error("segment size is {0}")]
    SegmentSize(u32),
    #[error("page size is {0}")]
    PageSize(u32),
    /// The page does not continue the record in progress, or announces another remaining length.
    #[error("page continues a record with {found} bytes, expected {expected}")]
    Continuation {
        /// Missing bytes of the record in progress; 0 if there is none.
        expected: u32,
        /// `xlp_rem_len`, or 0 if the page continues no record.
        found: u32,
    },
}

/// How a record with a valid checksum differs from PostgreSQL's layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum RecordFault {
    /// A part is longer than the rest of the record, or the parts do not fill the record.
    #[error("parts do not add up to its length")]
    Length,
    /// An unknown id of a block or data part, or an id out of order.
    #[error("id {0} is not valid here")]
    Id(u8),
    /// Flags and lengths of a block reference contradict each other.
    #[error("block reference {0} contradicts itself")]
    Block(u8),
    /// A stored record names a major that a later release of Lakebase has added.
    #[error("PostgreSQL {0} wrote it, which this release does not support")]
    Major(u8),
    /// `XLOG_OVERWRITE_CONTRECORD` names another record than the one that was broken off.
    #[error("overwrites record {found}, but the record broken off is {expected}")]
    Overwritten {
        expected: Lsn,
        /// Position that the `XLOG_OVERWRITE_CONTRECORD` record names.
        found: Lsn,
    },
}
