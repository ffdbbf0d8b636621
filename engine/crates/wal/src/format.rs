//! Headers, flags and numbers in PostgreSQL's WAL.
//!
//! Sources: `access/xlog_internal.h`, `access/xlogrecord.h`, `access/rmgrlist.h`, `catalog/pg_control.h`, `access/xact.h`.

use alloc::vec::Vec;

use pgtypes::{Lsn, PgMajor, PgTimeline, SystemId};

/// Length of a WAL page (`XLOG_BLCKSZ`).
pub const PAGE_BYTES: u64 = 8192;
/// Length of a page header (`SizeOfXLogShortPHD`).
pub const SHORT_PAGE_HEADER_BYTES: usize = 24;
/// Length of the header on a segment's first page (`SizeOfXLogLongPHD`).
pub const LONG_PAGE_HEADER_BYTES: usize = 40;
/// Length of a record header (`SizeOfXLogRecord`).
pub const RECORD_HEADER_BYTES: usize = 24;
/// Largest `xl_tot_len` that PostgreSQL writes (`XLogRecordMaxSize`).
pub const RECORD_BYTES_MAX: u32 = 1020 * 1024 * 1024;

/// Magic number of a major's pages (`XLOG_PAGE_MAGIC`).
pub const fn page_magic(major: PgMajor) -> u16 {
    match major {
        PgMajor::V17 => 0xD116,
        PgMajor::V18 => 0xD118,
    }
}

/// Flags of a page (`xlp_info`).
pub mod page_flags {
    /// The page begins with the rest of a record.
    pub const FIRST_IS_CONTRECORD: u16 = 0x0001;
    /// The page has the long header.
    pub const LONG_HEADER: u16 = 0x0002;
    /// The previous record was broken off by a crash and is not continued.
    pub const FIRST_IS_OVERWRITE_CONTRECORD: u16 = 0x0008;
    pub const ALL: u16 = 0x000F;
}

/// Numbers of resource managers (`xl_rmid`).
pub mod rmgr {
    /// Checkpoints, segment switches, page images
    pub const XLOG: u8 = 0;
    pub const XACT: u8 = 1;
    /// Creation and truncation of relation files
    pub const SMGR: u8 = 2;
    /// Pages of the transaction status, `pg_xact`
    pub const CLOG: u8 = 3;
    pub const DBASE: u8 = 4;
    pub const TABLESPACE: u8 = 5;
    pub const MULTIXACT: u8 = 6;
    /// Maps from system catalogs to their files (`pg_filenode.map`)
    pub const RELATION_MAP: u8 = 7;
    /// Running transactions and exclusive locks
    pub const STANDBY: u8 = 8;
    pub const HEAP2: u8 = 9;
    pub const HEAP: u8 = 10;
    pub const BTREE: u8 = 11;
    pub const HASH: u8 = 12;
    pub const GIN: u8 = 13;
    pub const GIST: u8 = 14;
    pub const SEQUENCE: u8 = 15;
    pub const SPGIST: u8 = 16;
    pub const BRIN: u8 = 17;
    pub const COMMIT_TIMESTAMP: u8 = 18;
    pub const REPLICATION_ORIGIN: u8 = 19;
    pub const GENERIC: u8 = 20;
    pub const LOGICAL_MESSAGE: u8 = 21;
    /// The last number that PostgreSQL uses itself (`RM_LOGICALMSG_ID`)
    pub const BUILTIN_LAST: u8 = 21;
    /// The first number for extensions (`RM_MIN_CUSTOM_ID`)
    pub const CUSTOM_FIRST: u8 = 128;
}

/// Names of the resource managers by number, as `pg_waldump` prints them.
const RMGR_NAMES: [&str; 22] = [
    "XLOG",
    "Transaction",
    "Storage",
    "CLOG",
    "Database",
    "Tablespace",
    "MultiXact",
    "RelMap",
    "Standby",
    "Heap2",
    "Heap",
    "Btree",
    "Hash",
    "Gin",
    "Gist",
    "Sequence",
    "SPGist",
    "BRIN",
    "CommitTs",
    "ReplicationOrigin",
    "Generic",
    "LogicalMessage",
];

/// Name of one of PostgreSQL's own resource managers; `None` for those of extensions and for unused numbers.
pub fn rmgr_name(rmgr: u8) -> Option<&'static str> {
    RMGR_NAMES.get(usize::from(rmgr)).copied()
}

/// Record kinds of resource manager XLOG: `xl_info & 0xF0`.
pub mod xlog_info {
    /// Checkpoint at a shutdown or at the end of a recovery.
    pub const CHECKPOINT_SHUTDOWN: u8 = 0x00;
    /// Checkpoint of a running server.
    pub const CHECKPOINT_ONLINE: u8 = 0x10;
    pub const NOOP: u8 = 0x20;
    /// The rest of the segment is unused.
    pub const SWITCH: u8 = 0x40;
    /// First record of a timeline after a fast promotion.
    pub const END_OF_RECOVERY: u8 = 0x90;
    /// Image of a page with changed hint bits.
    pub const FPI_FOR_HINT: u8 = 0xA0;
    pub const FPI: u8 = 0xB0;
    /// Names the record that was broken off before this page.
    pub const OVERWRITE_CONTRECORD: u8 = 0xD0;
}

/// Record kinds of resource manager Transaction: `xl_info & 0x70`, and the flag in the highest bit.
pub mod xact_info {
    pub const COMMIT: u8 = 0x00;
    /// First phase of a two-phase commit.
    pub const PREPARE: u8 = 0x10;
    pub const ABORT: u8 = 0x20;
    /// Commit of a prepared transaction.
    pub const COMMIT_PREPARED: u8 = 0x30;
    /// Abort of a prepared transaction.
    pub const ABORT_PREPARED: u8 = 0x40;
    /// Subtransactions of a transaction.
    pub const ASSIGNMENT: u8 = 0x50;
    /// Cache invalidations of a transaction in progress.
    pub const INVALIDATIONS: u8 = 0x60;
    pub const OPERATION_MASK: u8 = 0x70;
    /// A word with flags follows the time.
    pub const HAS_INFO: u8 = 0x80;
}

/// Whether PostgreSQL allows this segment size: a power of two from 1 MiB to 1 GiB (`IsValidWalSegSize`).
pub const fn segment_bytes_valid(segment_bytes: u64) -> bool {
    segment_bytes.is_power_of_two() && segment_bytes >= 1 << 20 && segment_bytes <= 1 << 30
}

/// Length of the header of the page at `page`: the first page of a segment has the long one.
pub const fn page_header_bytes(page: Lsn, segment_bytes: u64) -> usize {
    if page.offset_in(segment_bytes) == 0 { LONG_PAGE_HEADER_BYTES } else { SHORT_PAGE_HEADER_BYTES }
}

pub(crate) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

/// Header of a WAL page (`XLogPageHeaderData`, `XLogLongPageHeaderData`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageHeader {
    /// See [`page_magic`].
    pub magic: u16,
    /// See [`page_flags`].
    pub flags: u16,
    /// Timeline of the first record of the page.
    pub timeline: PgTimeline,
    /// Position of the page in the log.
    pub address: Lsn,
    /// Bytes still missing of the record that continues on this page; 0 if none does.
    pub remaining_bytes: u32,
    /// Only on the first page of a segment.
    pub long: Option<LongPageHeader>,
}

/// Part of the header that only the first page of a segment has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LongPageHeader {
    /// System identifier of the PostgreSQL cluster.
    pub system_id: SystemId,
    pub segment_bytes: u32,
    pub page_bytes: u32,
}

impl PageHeader {
    /// Parses the 24 or 40 bytes of a page header, without checking them. Returns `None` if `bytes` has another length.
    pub fn parse(bytes: &[u8]) -> Option<PageHeader> {
        let long = match bytes.len() {
            SHORT_PAGE_HEADER_BYTES => None,
            LONG_PAGE_HEADER_BYTES => Some(LongPageHeader {
                system_id: SystemId(u64_at(bytes, 24)),
                segment_bytes: u32_at(bytes, 32),
                page_bytes: u32_at(bytes, 36),
            }),
            _ => return None,
        };
        Some(PageHeader {
            magic: u16_at(bytes, 0),
            flags: u16_at(bytes, 2),
            timeline: PgTimeline(u32_at(bytes, 4)),
            address: Lsn(u64_at(bytes, 8)),
            remaining_bytes: u32_at(bytes, 16),
            long,
        })
    }

    /// The major that wrote the page; `None` if the magic number is unknown.
    pub fn major(&self) -> Option<PgMajor> {
        PgMajor::ALL.into_iter().find(|major| page_magic(*major) == self.magic)
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.magic.to_le_bytes());
        out.extend_from_slice(&self.flags.to_le_bytes());
        out.extend_from_slice(&self.timeline.0.to_le_bytes());
        out.extend_from_slice(&self.address.0.to_le_bytes());
        out.extend_from_slice(&self.remaining_bytes.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        if let Some(long) = &self.long {
            out.extend_from_slice(&long.system_id.0.to_le_bytes());
            out.extend_from_slice(&long.segment_bytes.to_le_bytes());
            out.extend_from_slice(&long.page_bytes.to_le_bytes());
        }
    }
}

/// Header of a record (`XLogRecord`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    /// Length of the record, including this header.
    pub total_len: u32,
    /// Transaction that wrote the record, 0 if none.
    pub xid: u32,
    /// Start of the previous record.
    pub prev: Lsn,
    /// `xl_info`: the upper half belongs to the resource manager, the lower half to the WAL code.
    pub info: u8,
    pub rmgr: u8,
    /// CRC-32C of the payload followed by the first 20 bytes of this header.
    pub crc: u32,
}

impl RecordHeader {
    /// Offset of `xl_crc`. The checksum covers the header up to here.
    pub const CRC_OFFSET: usize = 20;

    /// Parses a header without checking it.
    pub fn parse(bytes: &[u8; RECORD_HEADER_BYTES]) -> RecordHeader {
        RecordHeader {
            total_len: u32_at(bytes, 0),
            xid: u32_at(bytes, 4),
            prev: Lsn(u64_at(bytes, 8)),
            info: bytes[16],
            rmgr: bytes[17],
            crc: u32_at(bytes, Self::CRC_OFFSET),
        }
    }

    pub fn to_bytes(&self) -> [u8; RECORD_HEADER_BYTES] {
        let mut bytes = [0; RECORD_HEADER_BYTES];
        bytes[0..4].copy_from_slice(&self.total_len.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.xid.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.prev.0.to_le_bytes());
        bytes[16] = self.info;
        bytes[17] = self.rmgr;
        bytes[20..24].copy_from_slice(&self.crc.to_le_bytes());
        bytes
    }

    /// Whether this is an `XLOG_SWITCH`, which takes up the rest of its segment.
    pub fn is_switch(&self) -> bool {
        self.rmgr == rmgr::XLOG && self.info & 0xF0 == xlog_info::SWITCH
    }
}
