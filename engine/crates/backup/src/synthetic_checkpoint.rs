//! The synthetic checkpoint: the record of a clean shutdown that never happened, so that PostgreSQL starts from a PGDATA as of X
//! without recovery.
//!
//! The record begins at X, where the log ends, and becomes the log's next record. Every standby replays it like that of a real
//! shutdown. Transactions in progress at X are neither committed nor in progress any more, as after a crash.

use alloc::{format, string::String, vec, vec::Vec};

use pgformat::{CheckPoint, ControlFile, segment_file_name};
use pgtypes::{FrameSummary, Lsn, PgMajor, PgTimeline, SystemId};
use wal::{
    LongPageHeader, PAGE_BYTES, PageHeader, RecordSpec, WalWriter, main_data, page_flags, page_header_bytes,
    page_magic, rmgr, xlog_info,
};

/// The synthetic checkpoint record, with the WAL files that contain it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SyntheticCheckpoint {
    /// X, where `bytes` begin. If X is the start of a page the record begins behind the page's header.
    pub begin: Lsn,
    /// Start of the record, for `pg_control`.
    pub record_start: Lsn,
    /// S, the end of the record, where PostgreSQL continues the log.
    pub end: Lsn,
    pub checkpoint: CheckPoint,
    /// The log from X to S, including page headers. The new writer appends these bytes first.
    pub bytes: Vec<u8>,
    /// One file, or two if the record crosses the end of a segment.
    pub files: Vec<WalFile>,
}

/// What the page headers of a log have in common.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WalFacts {
    pub major: PgMajor,
    pub system_id: SystemId,
    pub segment_bytes: u64,
}

impl WalFacts {
    pub fn of(control: &ControlFile) -> WalFacts {
        WalFacts { major: control.major, system_id: control.system_id, segment_bytes: control.segment_bytes.into() }
    }
}

/// A WAL segment file in `pg_wal`. Most of it is a hole.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WalFile {
    /// Path relative to PGDATA.
    pub path: String,
    /// Length of the file: a whole segment.
    pub length: u64,
    /// Parts of the file that have contents; the rest is zeros.
    pub pieces: Vec<WalPiece>,
}

/// A part of a WAL file that has contents.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WalPiece {
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// `page_before` does not have the log's bytes between the start of X's page and X: the caller passed wrong bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WalPageError {
    /// There are more or fewer bytes than between the start of the page and X.
    #[error("WAL in front of {x}: {found} bytes, expected {expected}")]
    Length {
        x: Lsn,
        /// Actual number of bytes.
        found: usize,
        /// Expected number of bytes.
        expected: usize,
    },
    /// The bytes do not begin with the header of this page of this log.
    #[error("WAL in front of {0} does not begin with its page's header")]
    Header(Lsn),
    /// X is not the end of a record.
    #[error("{0} is no end of a record")]
    Position(Lsn),
}

impl SyntheticCheckpoint {
    /// Makes a checkpoint record that follows the last record of `summary`.
    ///
    /// The counters come from `checkpoint`; this function sets positions, timelines, and everything that a clean shutdown
    /// implies. `page_before` has the log's bytes from the start of X's page to X; it is empty if X is the start of a page.
    /// PostgreSQL rewrites the whole page when it continues the log.
    ///
    /// # Errors
    /// `page_before` does not have these bytes.
    ///
    /// # Panics
    /// When `segment_bytes` is no valid segment size.
    pub fn new(
        summary: &FrameSummary,
        checkpoint: CheckPoint,
        facts: WalFacts,
        page_before: &[u8],
    ) -> Result<SyntheticCheckpoint, WalPageError> {
        let (x, WalFacts { major, system_id, segment_bytes }) = (summary.record_end, facts);
        if x.offset_in(8) != 0 || !x.is_valid() {
            return Err(WalPageError::Position(x));
        }
        let page_timeline = check_page_before(summary, facts, page_before)?;
        let record_start = match x.offset_in(PAGE_BYTES) {
            0 => x.advance(page_header_bytes(x, segment_bytes) as u64),
            _ => x,
        };
        let checkpoint = CheckPoint {
            redo: record_start,
            timeline: summary.timeline,
            previous_timeline: summary.timeline,
            full_page_writes: false,
            oldest_active_xid: 0,
            ..checkpoint
        };
        let mut writer =
            WalWriter::new(x, summary.record_start, segment_bytes, system_id, summary.timeline).with_major(major);
        let payload = main_data(&checkpoint.to_bytes());
        let (start, end) = writer.append(RecordSpec {
            rmgr: rmgr::XLOG,
            info: xlog_info::CHECKPOINT_SHUTDOWN,
            xid: 0,
            payload: &payload,
        });
        debug_assert_eq!(record_start, start);
        let bytes = writer.take_bytes();
        let first_header = |segment| first_header(segment, page_timeline, facts);
        let files = wal_files(x, &bytes, summary.timeline, segment_bytes, page_before, first_header);
        Ok(SyntheticCheckpoint { begin: x, record_start, end, checkpoint, bytes, files })
    }
}

/// The timeline in the header of X's page. It differs from that of X if a promotion happened within the page, because the new
/// timeline continues it.
fn check_page_before(
    summary: &FrameSummary,
    WalFacts { major, system_id, segment_bytes }: WalFacts,
    page_before: &[u8],
) -> Result<PgTimeline, WalPageError> {
    let x = summary.record_end;
    let expected = x.offset_in(PAGE_BYTES) as usize;
    if page_before.len() != expected {
        return Err(WalPageError::Length { x, found: page_before.len(), expected });
    }
    if expected == 0 {
        return Ok(summary.timeline);
    }
    let page = x.floor(PAGE_BYTES);
    let header = page_before.get(..page_header_bytes(page, segment_bytes)).and_then(PageHeader::parse);
    let fits = |header: &PageHeader| {
        header.major() == Some(major)
            && header.address == page
            && header.timeline <= summary.timeline
            && header.long.is_none_or(|long| long.system_id == system_id)
    };
    header.filter(fits).map(|header| header.timeline).ok_or(WalPageError::Header(x))
}

/// The segment files that contain `page_before` and `bytes`, which meet at X.
fn wal_files(
    x: Lsn,
    bytes: &[u8],
    timeline: PgTimeline,
    segment_bytes: u64,
    page_before: &[u8],
    first_header: impl Fn(Lsn) -> Vec<u8>,
) -> Vec<WalFile> {
    let mut files = Vec::new();
    let mut position = x.floor(PAGE_BYTES);
    let mut all = page_before.to_vec();
    all.extend_from_slice(bytes);
    let mut rest = &all[..];
    while !rest.is_empty() {
        let offset = position.offset_in(segment_bytes);
        let room = usize::try_from(segment_bytes - offset).unwrap_or(usize::MAX);
        let (now, later) = rest.split_at(rest.len().min(room));
        let mut pieces = vec![WalPiece { offset, bytes: now.to_vec() }];
        if offset != 0 {
            pieces.insert(0, WalPiece { offset: 0, bytes: first_header(position.floor(segment_bytes)) });
        }
        let name = segment_file_name(timeline, position.0 / segment_bytes, segment_bytes);
        files.push(WalFile { path: format!("pg_wal/{name}"), length: segment_bytes, pieces });
        position = position.advance(now.len() as u64);
        rest = later;
    }
    files
}

/// Header of a segment's first page. PostgreSQL reads this header before any other page of the segment (`ReadPageInternal`), and
/// the timelines of pages must not fall (`XLogReaderValidatePageHeader`). So it gets the timeline of the next page that has
/// contents.
pub(crate) fn first_header(segment: Lsn, timeline: PgTimeline, facts: WalFacts) -> Vec<u8> {
    let WalFacts { major, system_id, segment_bytes } = facts;
    let long = LongPageHeader { system_id, segment_bytes: segment_bytes as u32, page_bytes: PAGE_BYTES as u32 };
    let mut header = Vec::new();
    PageHeader {
        magic: page_magic(major),
        flags: page_flags::LONG_HEADER,
        timeline,
        address: segment,
        remaining_bytes: 0,
        long: Some(long),
    }
    .write(&mut header);
    header
}
