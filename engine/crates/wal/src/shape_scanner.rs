//! The writer's scanner: finds the ends of records, and the first record that must not enter the log (`shapes.rs`).
//!
//! Keeps only the headers of a payload and the first bytes of its main data, so its state has a fixed size, too.

use core::ops::ControlFlow;

use pgtypes::Lsn;

use crate::{
    RECORD_HEADER_BYTES, RecordFault, RecordHeader, RecordInfo, Scanner, Unsupported, WalError,
    scanner::Sink,
    shapes::{FLAGS_BYTES_MAX, HEADERS_BYTES_MAX, Shape, UnknownPart, UnknownShape},
};

/// A [`Scanner`] that also judges each complete record.
#[derive(Clone, Copy, Debug)]
pub struct ShapeScanner {
    scanner: Scanner,
    judge: Judge,
    accepted_end: Lsn,
}

#[derive(Clone, Copy, Debug)]
struct Judge {
    rmgr: u8,
    info: u8,
    payload_len: usize,
    /// Bytes of the payload so far.
    seen: usize,
    headers: [u8; HEADERS_BYTES_MAX],
    /// The result of [`Shape::of`], once `headers` are complete.
    shape: Option<Result<(Shape, usize), UnknownPart>>,
    flags: [u8; FLAGS_BYTES_MAX],
    refused: Option<(Lsn, Unsupported)>,
}

impl ShapeScanner {
    /// Continues at the position of `scanner`.
    ///
    /// # Panics
    /// If the scanner is inside a record: its first part would be missing.
    pub fn new(scanner: Scanner) -> ShapeScanner {
        assert!(scanner.is_between_records(), "{} is inside a record", scanner.position());
        let (headers, flags) = ([0; HEADERS_BYTES_MAX], [0; FLAGS_BYTES_MAX]);
        let judge = Judge { rmgr: 0, info: 0, payload_len: 0, seen: 0, headers, shape: None, flags, refused: None };
        ShapeScanner { scanner, judge, accepted_end: scanner.position() }
    }

    pub fn scanner(&self) -> &Scanner {
        &self.scanner
    }

    /// The start of the first complete record that must not enter the log, and the reason.
    pub fn refused(&self) -> Option<(Lsn, Unsupported)> {
        self.judge.refused
    }

    /// Skips the judgement of the records that a copy of this scanner has read and accepted. The writer reads the last page of the
    /// WAL again with each commit.
    pub fn trust(&mut self, copy: &ShapeScanner) {
        if copy.refused().is_none() {
            self.accepted_end = self.accepted_end.max(copy.scanner.summary().record_end);
        }
    }

    /// Reads the next bytes, in slices of any length. Goes on behind a refused record.
    ///
    /// # Errors
    /// Those of [`Scanner::feed`].
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), WalError> {
        let accepted_bytes = self.accepted_end.0.saturating_sub(self.scanner.position().0);
        let (accepted, new) = bytes.split_at(accepted_bytes.min(bytes.len() as u64) as usize);
        self.scanner.feed(accepted, |_| ())?;
        self.scanner.feed_sink(new, &mut self.judge).map(drop)
    }
}

impl Sink for Judge {
    fn begin(&mut self, header: &[u8; RECORD_HEADER_BYTES]) {
        let header = RecordHeader::parse(header);
        (self.rmgr, self.info) = (header.rmgr, header.info);
        (self.payload_len, self.seen, self.shape) = (header.total_len as usize - RECORD_HEADER_BYTES, 0, None);
        if self.payload_len == 0 {
            self.payload(&[]);
        }
    }

    fn payload(&mut self, bytes: &[u8]) {
        let offset = self.seen;
        self.seen += bytes.len();
        let headers_len = self.payload_len.min(HEADERS_BYTES_MAX);
        if self.shape.is_none() {
            // Most records lie within one page, and need no copy.
            let is_whole = offset == 0 && self.seen >= headers_len;
            if !is_whole {
                copy_overlap(&mut self.headers, 0, bytes, offset);
            }
            if self.seen < headers_len {
                return;
            }
            let headers = if is_whole { &bytes[..headers_len] } else { &self.headers[..headers_len] };
            let shape = Shape::of(self.rmgr, self.info, headers, self.payload_len);
            if let (Ok((_, main_start)), false) = (shape, is_whole) {
                copy_overlap(&mut self.flags, main_start, headers, 0);
            }
            self.shape = Some(shape);
        }
        if let Some(Ok((_, main_start))) = self.shape {
            copy_overlap(&mut self.flags, main_start, bytes, offset);
        }
    }

    fn broken_off(&mut self) {}

    fn check(&mut self) -> Result<(), RecordFault> {
        Ok(())
    }

    fn end(&mut self, record: &RecordInfo) -> ControlFlow<()> {
        let unknown = match self.shape.expect("the payload is complete") {
            Ok((shape, main_start)) => {
                shape.check_flags(&self.flags[..FLAGS_BYTES_MAX.min(self.payload_len - main_start)]).err()
            }
            Err(part) => Some(part),
        };
        let unknown = unknown.map(|part| Unsupported::Shape(UnknownShape { rmgr: self.rmgr, info: self.info, part }));
        if let Some(reason) = record.unsupported().or(unknown) {
            self.refused.get_or_insert((record.start, reason));
        }
        ControlFlow::Continue(())
    }
}

/// Copies the bytes that two ranges of a payload have in common. Each range begins at the given offset.
fn copy_overlap(to: &mut [u8], to_offset: usize, from: &[u8], from_offset: usize) {
    let (start, end) = (to_offset.max(from_offset), (to_offset + to.len()).min(from_offset + from.len()));
    if start < end {
        to[start - to_offset..end - to_offset].copy_from_slice(&from[start - from_offset..end - from_offset]);
    }
}
