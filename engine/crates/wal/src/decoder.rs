//! Cuts a stream of WAL into whole records.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use pgtypes::{FrameSummary, Lsn};

use crate::{
    RecordFault, RecordHeader, RecordInfo, Scanner, WalError,
    format::{RECORD_HEADER_BYTES, u32_at},
    record::Record,
    scanner::Sink,
};

/// Collects the bytes of a record and decodes it, one record at a time.
///
/// Memory: the payload of one record, but never more than was fed so far, and the list of its block references.
#[derive(Debug)]
pub struct Decoder {
    scanner: Scanner,
    collector: Collector,
}

#[derive(Debug, Default)]
struct Collector {
    /// Selects the records to return; `None` returns all.
    wanted: Option<fn(&RecordHeader) -> bool>,
    /// Whether the current record was selected.
    collects: bool,
    payload_len: usize,
    /// The record in progress, or the one that waits for [`Decoder::poll_record`].
    record: Record,
    is_ready: bool,
}

impl Decoder {
    /// Continues at the position of `scanner`.
    ///
    /// Refuses records longer than `record_bytes_max` like damaged ones. [`crate::RECORD_BYTES_MAX`] allows everything that
    /// PostgreSQL writes.
    ///
    /// # Panics
    /// If the scanner is inside a record: its first part would be missing.
    pub fn new(scanner: Scanner, record_bytes_max: u32) -> Decoder {
        assert!(scanner.is_between_records(), "{} is inside a record", scanner.position());
        Decoder { scanner: scanner.with_record_bytes_max(record_bytes_max), collector: Collector::default() }
    }

    /// Returns only records whose header `wanted` accepts. Others are still checked, and count for [`Decoder::summary`], but they
    /// are not kept in memory, however long they are.
    #[must_use]
    pub fn wanting(mut self, wanted: fn(&RecordHeader) -> bool) -> Decoder {
        self.collector.wanted = Some(wanted);
        self
    }

    /// Position of the next byte to feed.
    pub fn position(&self) -> Lsn {
        self.scanner.position()
    }

    /// Summary of all complete records so far, including one that waits for [`Decoder::poll_record`].
    pub fn summary(&self) -> FrameSummary {
        self.scanner.summary()
    }

    /// Reads bytes from [`Decoder::position`] on, at most up to the end of the next selected record. Returns how many were used.
    ///
    /// Uses none while a record waits to be polled: `while n < bytes.len() { n += feed(..)?; poll_record() }`.
    ///
    /// # Errors
    /// Those of [`Scanner::feed`]; also records with a valid checksum whose layout is not that of PostgreSQL.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<usize, WalError> {
        if self.collector.is_ready {
            return Ok(0);
        }
        self.scanner.feed_sink(bytes, &mut self.collector)
    }

    /// Memory that is allocated for the record in progress.
    pub fn buffered_bytes(&self) -> usize {
        self.collector.record.payload.capacity()
    }

    /// Returns the record that the last [`Decoder::feed`] completed.
    pub fn poll_record(&mut self) -> Option<Record> {
        core::mem::take(&mut self.collector.is_ready).then(|| core::mem::take(&mut self.collector.record))
    }

    /// Like [`Decoder::poll_record`], but swaps the record with `record`, whose memory is used for the next ones. Returns whether
    /// there was a record. A caller that reuses its records causes no allocation.
    pub fn poll_into(&mut self, record: &mut Record) -> bool {
        let is_ready = core::mem::take(&mut self.collector.is_ready);
        if is_ready {
            core::mem::swap(record, &mut self.collector.record);
        }
        is_ready
    }
}

impl Sink for Collector {
    fn begin(&mut self, header: &[u8; RECORD_HEADER_BYTES]) {
        self.collects = self.wanted.is_none_or(|wanted| wanted(&RecordHeader::parse(header)));
        self.record.clear_payload();
        self.payload_len = u32_at(header, 0) as usize - RECORD_HEADER_BYTES;
    }

    fn payload(&mut self, bytes: &[u8]) {
        if !self.collects {
            return;
        }
        let payload = &mut self.record.payload;
        let needed = payload.len() + bytes.len();
        if needed > payload.capacity() {
            // Double the buffer instead of reserving the announced length, which may be wrong until the checksum is verified.
            // Never allocate more than the announced length, though.
            let capacity = needed.max(2 * payload.capacity()).min(self.payload_len.max(needed));
            payload.reserve_exact(capacity - payload.len());
        }
        payload.extend_from_slice(bytes);
    }

    fn broken_off(&mut self) {
        self.record.payload = Vec::new();
    }

    fn check(&mut self) -> Result<(), RecordFault> {
        if self.collects { self.record.parse() } else { Ok(()) }
    }

    fn end(&mut self, record: &RecordInfo) -> ControlFlow<()> {
        if !self.collects {
            return ControlFlow::Continue(());
        }
        self.record.info = *record;
        self.is_ready = true;
        ControlFlow::Break(())
    }
}
