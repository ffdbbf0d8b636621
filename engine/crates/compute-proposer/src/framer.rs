//! Reads the WAL that PostgreSQL has written, finds the ends of records, and returns the bytes for the safekeepers.
//!
//! The bytes come from PostgreSQL's own files, through the page cache. The scanner keeps its state only for WAL that PostgreSQL
//! has declared final. The last page of a write may have half-copied records: a copy of the scanner reads it, and where the copy
//! fails is the end of the WAL and no error. Each byte is read once for all safekeepers; a safekeeper that lags later gets it
//! from the file again. Knows nothing about connections or votes.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

use compute_postgres::segment_path;
use consensus::message::TimelineEntry;
use pgformat::{HistoryFile, history_file_name, newest_ancestors};
use pgtypes::{FrameSummary, Lsn, PgTimeline, SystemId};
use vfs_abi::Written;
use wal::{Scanner, ShapeScanner, Unsupported, WalError, WalErrorKind, rmgr};

/// Bytes that are read at once. After each such step the new WAL is sent to the safekeepers.
const STEP_BYTES: u64 = 1 << 20;
/// Recent WAL that is kept in memory. A safekeeper that lags further behind gets its WAL from the file.
const WINDOW_BYTES: usize = 8 << 20;
/// Bytes of recent WAL that stay in memory when the window is full and moves on.
const WINDOW_KEPT_BYTES: usize = 2 << 20;

/// Most ancestors in a history file of the log. PostgreSQL copies the file to the start of the next timeline's, so it would grow
/// without end. A longer file loses half of them at once: control files and elections have a file in full only if it does not begin
/// like the one before.
const ANCESTORS_MAX: usize = 200;

/// How far the WAL is read after one call of [`Framer::step`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step {
    /// WAL below this position no longer changes, and may be sent.
    pub sendable: Lsn,
    /// End of the last complete record that was read.
    pub record_end: Lsn,
    /// Whether all written WAL was read.
    pub done: bool,
}

/// Why the agent cannot append PostgreSQL's WAL to the log. PostgreSQL must be killed.
#[derive(Debug, thiserror::Error)]
pub enum FramerError {
    /// PostgreSQL wrote a record that the engine does not support.
    #[error("PostgreSQL wrote a {reason} at {lsn}, which the storage engine cannot apply")]
    Unsupported { lsn: Lsn, reason: Unsupported },
    /// Bytes that PostgreSQL has declared final are not valid WAL.
    #[error("PostgreSQL's WAL cannot be read: {0}")]
    Wal(#[from] WalError),
    /// A WAL file cannot be read.
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    /// PostgreSQL is on a timeline on which it must not be, as after a promotion without the agent.
    #[error("timeline {} of PostgreSQL: {message}", .timeline.0)]
    Timeline { timeline: PgTimeline, message: String },
}

/// The requested WAL is no longer on this machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unavailable {
    /// First position whose WAL may still be here.
    pub available_from: Lsn,
}

/// Reader for the WAL of one run of PostgreSQL, from the end of the log at the election (X) on.
pub struct Framer {
    pgdata: PathBuf,
    start: Lsn,
    scanner: ShapeScanner,
    record_end: Lsn,
    transactions_end: Lsn,
    /// Whether [`Framer::transactions_end`] is exact for the next steps, which then scan their WAL twice.
    pub looks_for_transactions: bool,
    sendable: Lsn,
    timeline: Option<PgTimeline>,
    open: Option<Segment>,
    window: Window,
    scratch: Vec<u8>,
}

struct Segment {
    number: u64,
    path: PathBuf,
    file: File,
}

impl Framer {
    /// Continues the log, which ends at `start`, with the WAL that PostgreSQL writes to `pgdata`.
    pub fn new(pgdata: &Path, start: FrameSummary, segment_bytes: u64, system_id: SystemId) -> Self {
        Self {
            pgdata: pgdata.to_owned(),
            start: start.record_end,
            scanner: ShapeScanner::new(Scanner::resume(start, segment_bytes).with_system_id(system_id)),
            record_end: start.record_end,
            transactions_end: start.record_end,
            looks_for_transactions: false,
            sendable: start.record_end,
            timeline: None,
            open: None,
            window: Window::new(start.record_end),
            scratch: Vec::new(),
        }
    }

    /// The first position whose WAL is local: X.
    pub fn start(&self) -> Lsn {
        self.start
    }

    /// End of the last complete record that was read.
    pub fn record_end(&self) -> Lsn {
        self.record_end
    }

    /// No record that was read behind this position commits or prepares a transaction.
    pub fn transactions_end(&self) -> Lsn {
        self.transactions_end
    }

    /// WAL below this position no longer changes, and may be sent.
    pub fn sendable(&self) -> Lsn {
        self.sendable
    }

    /// Whether `written` has WAL behind the bytes that the scanner has consumed and will not read again.
    pub fn has_new_wal(&self, written: Written) -> bool {
        written.written_lsn > self.scanner.scanner().position().0
    }

    /// Reads the next bytes of the written WAL. Repeat this until the step is `done`.
    ///
    /// # Errors
    /// See [`FramerError`]. The framer cannot be used any more.
    pub fn step(&mut self, written: Written) -> Result<Step, FramerError> {
        let cursor = self.scanner.scanner().position();
        if !self.has_new_wal(written) {
            // The written WAL was read already, or lies before X and came from the safekeepers through the WAL receiver.
            return Ok(Step { sendable: self.sendable, record_end: self.record_end, done: true });
        }
        let timeline = PgTimeline(written.timeline);
        let previous = *self.timeline.get_or_insert(timeline);
        if previous != timeline {
            let message = format!("it follows timeline {}, although its agent began no new one", previous.0);
            return Err(FramerError::Timeline { timeline, message });
        }
        let segment_bytes = self.scanner.scanner().segment_bytes();
        let segment_left = segment_bytes - cursor.offset_in(segment_bytes);
        let end = Lsn(written.written_lsn.min(cursor.0 + segment_left.min(STEP_BYTES)));
        let final_end = Lsn(written.final_lsn).clamp(cursor, end);
        self.read_into_window(timeline, cursor, end)?;

        let may_commit = !self.looks_for_transactions || self.has_new_transaction_record(cursor, end);
        self.scanner.feed(self.window.slice(cursor, final_end))?;
        let mut ahead = self.scanner;
        let refused = ahead.feed(self.window.slice(final_end, end)).err();
        if let Some((lsn, reason)) = ahead.refused() {
            return Err(FramerError::Unsupported { lsn, reason });
        }
        if let Some(error) = refused.filter(|error| !may_be_unfinished(error.kind)) {
            return Err(error.into());
        }
        self.scanner.trust(&ahead);
        self.record_end = self.record_end.max(ahead.scanner().summary().record_end);
        if may_commit {
            self.transactions_end = self.record_end;
        }
        self.sendable = self.sendable.max(final_end).max(self.record_end);
        // The step is also the last if no final bytes were left: the rest is the unfinished last page, which was just read.
        let done = end.0 >= written.written_lsn || final_end == cursor;
        Ok(Step { sendable: self.sendable, record_end: self.record_end, done })
    }

    fn has_new_transaction_record(&self, begin: Lsn, end: Lsn) -> bool {
        let (mut scanner, mut is_found) = (*self.scanner.scanner(), false);
        // The step meets the same error, and judges it.
        let _end_of_wal = scanner.feed(self.window.slice(begin, end), |record| {
            is_found |= record.rmgr == rmgr::XACT && record.start >= self.record_end;
        });
        is_found
    }

    fn read_into_window(&mut self, timeline: PgTimeline, begin: Lsn, end: Lsn) -> Result<(), FramerError> {
        let segment_bytes = self.scanner.scanner().segment_bytes();
        let number = begin.0 / segment_bytes;
        if self.open.as_ref().is_none_or(|segment| segment.number != number) {
            let path = segment_path(&self.pgdata, timeline, begin, segment_bytes);
            let file = File::open(&path).map_err(|source| FramerError::Io { path: path.clone(), source })?;
            self.open = Some(Segment { number, path, file });
        }
        let Some(segment) = &self.open else { unreachable!("opened above") };
        let buffer = self.window.room(begin, end.bytes_since(begin) as usize);
        segment
            .file
            .read_exact_at(buffer, begin.offset_in(segment_bytes))
            .map_err(|source| FramerError::Io { path: segment.path.clone(), source })
    }

    /// The bytes of `[begin, end)`, which must be sendable and fit into one append.
    ///
    /// # Errors
    /// The bytes lie before X, or PostgreSQL has recycled their segment.
    pub fn bytes(&mut self, begin: Lsn, end: Lsn) -> Result<&[u8], Unavailable> {
        if begin < self.start {
            return Err(Unavailable { available_from: self.start });
        }
        if self.window.holds(begin, end) {
            return Ok(self.window.slice(begin, end));
        }
        self.read_again(begin, end)?;
        Ok(&self.scratch)
    }

    fn read_again(&mut self, begin: Lsn, end: Lsn) -> Result<(), Unavailable> {
        let segment_bytes = self.scanner.scanner().segment_bytes();
        self.scratch.resize(end.bytes_since(begin) as usize, 0);
        let mut at = begin;
        while at < end {
            let segment_end = Lsn(at.floor(segment_bytes).0 + segment_bytes);
            let upto = end.min(segment_end);
            let target = at.bytes_since(begin) as usize..upto.bytes_since(begin) as usize;
            let read = self.timeline.map(|timeline| {
                let path = segment_path(&self.pgdata, timeline, at, segment_bytes);
                read_unless_recycled(&path, &mut self.scratch[target], at.offset_in(segment_bytes))
            });
            match read {
                Some(Ok(true)) => at = upto,
                Some(Ok(false)) | None => return Err(Unavailable { available_from: segment_end }),
                Some(Err(error)) => {
                    tracing::warn!(%error, lsn = %at, "cannot read WAL again; a safekeeper will fetch it from another");
                    return Err(Unavailable { available_from: segment_end });
                }
            }
        }
        Ok(())
    }

    /// The entry of PostgreSQL's timeline, if it is newer than `known`, the newest timeline of the log; else `None`.
    ///
    /// # Errors
    /// The timeline's history file is missing or wrong, or the timeline begins before X.
    pub fn timeline_entry(
        &self,
        timeline: PgTimeline,
        known: PgTimeline,
    ) -> Result<Option<TimelineEntry>, FramerError> {
        if timeline <= known {
            return Ok(None);
        }
        let path = self.pgdata.join("pg_wal").join(history_file_name(timeline));
        let history_file = fs::read(&path).map_err(|source| FramerError::Io { path: path.clone(), source })?;
        let wrong = |message: String| FramerError::Timeline { timeline, message };
        let history = HistoryFile::parse(timeline, &history_file).map_err(|error| wrong(error.to_string()))?;
        let start_lsn = history.entries.last().map(|parent| parent.end_lsn);
        let start_lsn = start_lsn.ok_or_else(|| wrong("its history file names no parent".into()))?;
        if start_lsn < self.start {
            return Err(wrong(format!("begins at {start_lsn}, before the end of the log at {}", self.start)));
        }
        let kept = if history.entries.len() > ANCESTORS_MAX { ANCESTORS_MAX / 2 } else { ANCESTORS_MAX };
        let history_file = newest_ancestors(&history_file, kept).to_vec();
        Ok(Some(TimelineEntry { timeline, start_lsn, history_file }))
    }
}

/// Whether the scanner may have failed because PostgreSQL has not finished a record: a part of it is still zeros or, behind
/// `XLOG_SWITCH`, not yet zeros. The header of a page is complete before the page is written, and so is a record whose checksum
/// matches. If the scanner refuses those, a flush may be waiting for WAL that the engine does not understand, and must not be
/// told that there is none. A back-link to another place belongs to a record of another history, such as that of a base backup
/// which ends where the log does.
fn may_be_unfinished(kind: WalErrorKind) -> bool {
    match kind {
        WalErrorKind::EndOfWal
        | WalErrorKind::RecordLength(_)
        | WalErrorKind::ResourceManager(_)
        | WalErrorKind::Crc
        | WalErrorKind::SwitchRest
        | WalErrorKind::Padding => true,
        WalErrorKind::PrevLink { found, .. } => !found.is_valid(),
        WalErrorKind::PageHeader(_) | WalErrorKind::Record(_) => false,
    }
}

/// Reads from the segment at `path`; false if PostgreSQL has removed or recycled it meanwhile. Recycling renames the file to a
/// later segment before anything is overwritten. So the bytes are right if the name still leads to the same file after the read.
fn read_unless_recycled(path: &Path, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    let opened = file.metadata()?;
    file.read_exact_at(buffer, offset)?;
    match fs::metadata(path) {
        Ok(named) => Ok((named.dev(), named.ino()) == (opened.dev(), opened.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// The most recent WAL, contiguous in memory.
struct Window {
    buffer: Box<[u8]>,
    start: Lsn,
    filled: usize,
}

impl Window {
    fn new(start: Lsn) -> Self {
        Self { buffer: vec![0; WINDOW_BYTES].into_boxed_slice(), start, filled: 0 }
    }

    fn end(&self) -> Lsn {
        self.start.advance(self.filled as u64)
    }

    fn holds(&self, begin: Lsn, end: Lsn) -> bool {
        self.start <= begin && end <= self.end()
    }

    fn slice(&self, begin: Lsn, end: Lsn) -> &[u8] {
        &self.buffer[begin.bytes_since(self.start) as usize..end.bytes_since(self.start) as usize]
    }

    /// Memory for `count` bytes from `begin` on, which must lie within the window or at its end.
    fn room(&mut self, begin: Lsn, count: usize) -> &mut [u8] {
        assert!(self.holds(begin, begin), "{begin} is not in [{}, {}]", self.start, self.end());
        let mut at = begin.bytes_since(self.start) as usize;
        if at + count > self.buffer.len() {
            let dropped = at.saturating_sub(WINDOW_KEPT_BYTES);
            self.buffer.copy_within(dropped..at, 0);
            self.start = self.start.advance(dropped as u64);
            at -= dropped;
        }
        self.filled = at + count;
        &mut self.buffer[at..at + count]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wal::{RecordSpec, WalWriter, main_data, rmgr, xlog_info};

    const SEGMENT: u64 = 1 << 20;
    const PAGE: u64 = 8192;
    const SYSTEM: SystemId = SystemId(77);

    /// A PGDATA with WAL written in the way of PostgreSQL.
    struct Server {
        pgdata: PathBuf,
        writer: WalWriter,
        written: Written,
    }

    impl Server {
        fn new(name: &str) -> Self {
            let pgdata = std::env::temp_dir().join(format!("lakebase-framer-{name}-{}", std::process::id()));
            let _ = fs::remove_dir_all(&pgdata);
            fs::create_dir_all(pgdata.join("pg_wal")).expect("created");
            let writer = WalWriter::new(Lsn(SEGMENT), Lsn(SEGMENT - 100), SEGMENT, SYSTEM, PgTimeline(1));
            Self { pgdata, writer, written: Written { sequence: 0, written_lsn: 0, final_lsn: 0, timeline: 1 } }
        }

        fn framer(&self) -> Framer {
            let start = FrameSummary {
                record_end: Lsn(SEGMENT),
                record_start: Lsn(SEGMENT - 100),
                timeline: PgTimeline(1),
                ..FrameSummary::default()
            };
            Framer::new(&self.pgdata, start, SEGMENT, SYSTEM)
        }

        fn append(&mut self, rmgr: u8, bytes: usize) -> Lsn {
            let payload = main_data(&vec![7; bytes]);
            let info = if rmgr == rmgr::XLOG { xlog_info::NOOP } else { 0 };
            self.writer.append(RecordSpec { rmgr, info, xid: 0, payload: &payload }).1
        }

        /// Writes whole pages up to the one that contains `upto`, with garbage behind `upto`.
        fn write(&mut self, upto: Lsn) {
            let bytes = self.writer.bytes();
            let end = Lsn(upto.0.div_ceil(PAGE) * PAGE);
            let mut image = vec![0xEE; end.bytes_since(Lsn(SEGMENT)) as usize];
            let known = upto.bytes_since(Lsn(SEGMENT)) as usize;
            image[..known].copy_from_slice(&bytes[..known]);
            for (number, segment) in image.chunks(SEGMENT as usize).enumerate() {
                let lsn = Lsn(SEGMENT * (number as u64 + 1));
                let path = segment_path(&self.pgdata, PgTimeline(1), lsn, SEGMENT);
                let mut whole = vec![0; SEGMENT as usize];
                whole[..segment.len()].copy_from_slice(segment);
                fs::write(path, whole).expect("written");
            }
            self.written.sequence += 1;
            self.written.written_lsn = end.0;
            self.written.final_lsn = (end.0 - 1) / PAGE * PAGE;
        }
    }

    impl Drop for Server {
        fn drop(&mut self) {
            fs::remove_dir_all(&self.pgdata).expect("removed");
        }
    }

    fn steps(framer: &mut Framer, written: Written) -> Result<Step, FramerError> {
        loop {
            let step = framer.step(written)?;
            if step.done {
                return Ok(step);
            }
        }
    }

    /// PostgreSQL writes the last page again with each commit; only its complete records may be sent.
    #[test]
    fn last_page_is_sent_without_incomplete_records() {
        let mut server = Server::new("tail");
        let mut framer = server.framer();
        let first = server.append(rmgr::XLOG, 500);
        let second = server.append(rmgr::XLOG, 900);
        server.write(first);
        let step = framer.step(server.written).expect("valid");
        assert_eq!(Step { sendable: first, record_end: first, done: true }, step);
        server.write(Lsn(second.0 - 40));
        assert_eq!(first, framer.step(server.written).expect("valid").record_end, "half a record is none");
        server.write(second);
        assert_eq!(second, framer.step(server.written).expect("valid").sendable);
        let expected = server.writer.bytes()[..second.bytes_since(Lsn(SEGMENT)) as usize].to_vec();
        assert_eq!(Ok(&expected[..]), framer.bytes(Lsn(SEGMENT), second));
    }

    /// The final pages of a long record are sent before its end exists.
    #[test]
    fn final_pages_of_an_unfinished_record_are_sent_early() {
        let mut server = Server::new("long");
        let mut framer = server.framer();
        let first = server.append(rmgr::XLOG, 500);
        let end = server.append(rmgr::XLOG, 300_000);
        server.write(Lsn(SEGMENT + 100_000));
        let step = steps(&mut framer, server.written).expect("valid");
        assert_eq!(first, step.record_end);
        assert_eq!(Lsn(server.written.final_lsn), step.sendable);
        server.write(end);
        assert_eq!(end, steps(&mut framer, server.written).expect("valid").record_end);
    }

    #[test]
    fn several_segments_are_framed_in_bounded_steps() {
        let mut server = Server::new("segments");
        let mut framer = server.framer();
        let mut end = Lsn(SEGMENT);
        while end < Lsn(12 * SEGMENT) {
            end = server.append(rmgr::XLOG, 50_000);
        }
        server.write(end);
        let step = steps(&mut framer, server.written).expect("valid");
        assert_eq!(end, step.record_end);
        // The window has moved on, so the first bytes come from the file.
        assert!(!framer.window.holds(Lsn(SEGMENT), Lsn(SEGMENT + 100)));
        let expected = server.writer.bytes()[..SEGMENT as usize].to_vec();
        assert_eq!(Ok(&expected[..]), framer.bytes(Lsn(SEGMENT), Lsn(2 * SEGMENT)));
        let crossing = server.writer.bytes()[(SEGMENT - 100) as usize..(SEGMENT + 100) as usize].to_vec();
        assert_eq!(Ok(&crossing[..]), framer.bytes(Lsn(2 * SEGMENT - 100), Lsn(2 * SEGMENT + 100)));
    }

    /// PostgreSQL recycles a segment by renaming it. The bytes under the old name are then gone, and must not be read from the
    /// renamed file.
    #[test]
    fn recycled_segment_is_noticed() {
        let mut server = Server::new("recycled");
        let mut framer = server.framer();
        let mut end = Lsn(SEGMENT);
        while end < Lsn(12 * SEGMENT) {
            end = server.append(rmgr::XLOG, 50_000);
        }
        server.write(end);
        steps(&mut framer, server.written).expect("valid");
        let path = |lsn| segment_path(&server.pgdata, PgTimeline(1), Lsn(lsn), SEGMENT);
        fs::rename(path(SEGMENT), path(40 * SEGMENT)).expect("renamed");
        let unavailable = Unavailable { available_from: Lsn(2 * SEGMENT) };
        assert_eq!(Err(unavailable), framer.bytes(Lsn(SEGMENT + 5), Lsn(SEGMENT + 10)));
        assert!(framer.bytes(Lsn(2 * SEGMENT), Lsn(2 * SEGMENT + 10)).is_ok());
        assert_eq!(Err(Unavailable { available_from: Lsn(SEGMENT) }), framer.bytes(Lsn(5), Lsn(10)));
    }

    #[test]
    fn record_that_only_its_extension_can_replay_is_refused() {
        let mut server = Server::new("unsupported");
        let mut framer = server.framer();
        server.append(rmgr::XLOG, 500);
        let accepted = server.append(200, 100);
        server.write(accepted);
        assert_eq!(accepted, framer.step(server.written).expect("valid").sendable);
        // `XLR_SPECIAL_REL_UPDATE`.
        let end = server.writer.append(RecordSpec { rmgr: 200, info: 1, xid: 0, payload: &main_data(&[7]) }).1;
        server.write(end);
        let error = framer.step(server.written).expect_err("refused").to_string();
        assert!(error.contains("custom resource manager 200"), "{error}");
    }

    #[test]
    fn record_of_an_unknown_shape_is_not_sent() {
        let mut server = Server::new("shape");
        let mut framer = server.framer();
        // These are read again with the next write. The second one begins in a page that is final by then.
        let mut accepted = Lsn(SEGMENT);
        for bytes in [500, 9000, 100] {
            accepted = server.append(rmgr::XLOG, bytes);
            server.write(accepted);
            steps(&mut framer, server.written).expect("valid");
        }
        // `xl_heap_insert` with a flag that PostgreSQL 17 does not define.
        let spec = RecordSpec { rmgr: rmgr::HEAP, info: 0, xid: 3, payload: &main_data(&[1, 0, 0x40]) };
        let end = server.writer.append(spec).1;
        server.write(end);
        let error = framer.step(server.written).expect_err("refused").to_string();
        assert!(error.contains("unknown flags 0x40"), "{error}");
        assert_eq!(accepted, framer.sendable());
    }

    #[test]
    fn garbage_in_final_bytes_is_an_error() {
        let mut server = Server::new("garbage");
        let mut framer = server.framer();
        let end = server.append(rmgr::XLOG, 500);
        server.write(end);
        server.written.final_lsn = server.written.written_lsn;
        assert!(matches!(framer.step(server.written), Err(FramerError::Wal(_))));
    }

    /// The record's checksum matches, so it is complete, and a flush may wait for it: it must not be taken for missing WAL.
    #[test]
    fn unreadable_complete_record_is_an_error() {
        let mut server = Server::new("misunderstood");
        let mut framer = server.framer();
        let first = server.append(rmgr::XLOG, 500);
        // A commit record that is cut off within its timestamp (`xl_xact_commit`).
        let payload = main_data(&[7; 4]);
        let spec = RecordSpec { rmgr: rmgr::XACT, info: 0, xid: 3, payload: &payload };
        let end = server.writer.append(spec).1;
        server.write(first);
        assert_eq!(first, framer.step(server.written).expect("valid").record_end);
        server.write(end);
        assert!(matches!(framer.step(server.written), Err(FramerError::Wal(_))));
    }

    /// This PGDATA also ends at X, but has another history than the log.
    #[test]
    fn record_of_another_history_is_an_error() {
        let mut server = Server::new("history");
        let mut framer = server.framer();
        server.writer = WalWriter::new(Lsn(SEGMENT), Lsn(SEGMENT - 200), SEGMENT, SYSTEM, PgTimeline(1));
        let end = server.append(rmgr::XLOG, 500);
        server.write(end);
        assert!(matches!(framer.step(server.written), Err(FramerError::Wal(_))));
    }

    /// PostgreSQL completes the header of a page before it writes the page.
    #[test]
    fn bad_header_of_the_last_page_is_an_error() {
        let mut server = Server::new("header");
        let mut framer = server.framer();
        let end = server.append(rmgr::XLOG, 9_000);
        server.write(end);
        let path = segment_path(&server.pgdata, PgTimeline(1), Lsn(SEGMENT), SEGMENT);
        let mut bytes = fs::read(&path).expect("read");
        bytes[PAGE as usize + 8] ^= 1;
        fs::write(&path, bytes).expect("written");
        assert!(matches!(framer.step(server.written), Err(FramerError::Wal(_))));
    }

    /// During a replay the WAL receiver writes WAL that the safekeepers sent: the log already has it.
    #[test]
    fn wal_before_the_start_is_ignored() {
        let server = Server::new("replay");
        let mut framer = server.framer();
        let written = Written { sequence: 3, written_lsn: SEGMENT - 8, final_lsn: SEGMENT - PAGE, timeline: 1 };
        let expected = Step { sendable: Lsn(SEGMENT), record_end: Lsn(SEGMENT), done: true };
        assert_eq!(expected, framer.step(written).expect("nothing to read"));
    }

    /// Regression: from the hundredth promotion on, each file lost its first line, and so took 4 kB of each control file.
    #[test]
    fn history_files_are_bounded_and_mostly_continue_their_parents() {
        let server = Server::new("ancestors");
        let framer = server.framer();
        let (mut parent, mut in_full) = (Vec::new(), 0);
        for timeline in (2..450).map(PgTimeline) {
            let file = [parent.as_slice(), format!("{}\t0/100000\tpromoted\n", timeline.0 - 1).as_bytes()].concat();
            fs::write(server.pgdata.join("pg_wal").join(history_file_name(timeline)), file).expect("written");
            let entry = framer.timeline_entry(timeline, PgTimeline(timeline.0 - 1)).expect("valid").expect("new");
            in_full += usize::from(!entry.history_file.starts_with(&parent));
            parent = entry.history_file;
            let ancestors = HistoryFile::parse(timeline, &parent).expect("valid").entries.len();
            assert!(((timeline.0 as usize - 1).min(100)..=200).contains(&ancestors), "{ancestors}");
        }
        assert_eq!(3, in_full);
    }

    #[test]
    fn new_timeline_is_read_from_its_history_file() {
        let server = Server::new("timeline");
        let framer = server.framer();
        assert!(matches!(framer.timeline_entry(PgTimeline(1), PgTimeline(1)), Ok(None)));
        assert!(framer.timeline_entry(PgTimeline(2), PgTimeline(1)).is_err(), "no file");
        let path = server.pgdata.join("pg_wal/00000002.history");
        fs::write(&path, "1\t0/100000\tpromoted\n").expect("written");
        let entry = framer.timeline_entry(PgTimeline(2), PgTimeline(1)).expect("valid").expect("new");
        assert_eq!((PgTimeline(2), Lsn(SEGMENT)), (entry.timeline, entry.start_lsn));
        fs::write(&path, "1\t0/FFFF8\tpromoted\n").expect("written");
        assert!(framer.timeline_entry(PgTimeline(2), PgTimeline(1)).is_err(), "before X");
    }
}
