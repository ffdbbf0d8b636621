//! WAL on its way to the disk: it is accepted, written and made durable; once committed, its record ends serve as starts for the
//! scan of a recovery.
//!
//! Knows nothing about who sent the WAL and what waits for it: that is up to `consensus::Acceptor`. Read `planner.rs` for how
//! bytes become writes, `segment_list.rs` for the segments that they go to.

use alloc::string::ToString;

use consensus::message::Refusal;
use pgtypes::{FrameSummary, Lsn};

use super::{Log, Place, Purpose};
use crate::command::LogCommand;

/// At most this many record ends are remembered between acceptance and durability. At the bound the newest one replaces the one
/// before, which only makes acknowledgements coarser.
const MARKS_MAX: usize = 1024;

/// At most this many durable record ends are remembered until they are committed, and a recovery may scan from there. Further
/// ones are left out.
const SCAN_CANDIDATES_MAX: usize = 64;

impl Log {
    /// Accepts bytes at the end of the log if they are valid WAL; returns the end of the last complete record.
    pub(super) fn accept(&mut self, bytes: &[u8]) -> Result<FrameSummary, Refusal> {
        let mut scanner = self.scanner;
        scanner
            .feed(bytes, |_| {})
            .map_err(|error| Refusal::BadWal { lsn: error.lsn, detail: error.kind.to_string() })?;
        self.scanner = scanner;
        let begin = self.planner.end();
        let end = begin.advance(bytes.len() as u64);
        self.segments.want(begin, end.advance(self.geometry.take_ahead_bytes));
        self.segments.checksum(begin, bytes);
        self.planner.push(bytes);
        self.recent.push(begin, bytes);
        let summary = scanner.summary();
        let full = self.marks.len() >= MARKS_MAX;
        match self.marks.back_mut() {
            Some(last) if last.record_end == summary.record_end => {}
            Some(last) if full => *last = summary,
            _ if summary.record_end > self.acceptor.flush().record_end => self.marks.push_back(summary),
            _ => {}
        }
        self.last_traffic = self.now;
        Ok(summary)
    }

    pub(super) fn plan_segments(&mut self) {
        if self.taking.is_some() || self.no_segment || self.truncation.is_some() || !self.orphans.is_empty() {
            return;
        }
        if let Some(start) = self.segments.next_to_take() {
            let op = self.begin_op(Purpose::Take { start });
            self.taking = Some(op);
            let zeroed = !self.acceptor.flush().record_start.is_valid();
            self.commands.push_back(LogCommand::TakeSegment { op, start, zeroed });
        }
    }

    pub(super) fn plan_writes(&mut self) {
        if self.truncation.is_some() {
            return;
        }
        let persisted = self.control.durable().map_or(0, |durable| durable.acceptor_sequence);
        while self.writes_after <= persisted
            && let Some(start) = self.planner.next_write_start()
            && self.segments.get(start).is_some_and(|segment| segment.taken)
        {
            let op = self.new_op();
            let Some(write) = self.planner.issue_write(op) else { break };
            let (segment, offset) = self.segments.place(write.start);
            let durable = write.durable;
            self.operations.push((op, Purpose::Write(Place { segment, offset, durable })));
            self.commands.push_back(LogCommand::Write { op, segment, offset, buffer: write.buffer, durable });
        }
        if self.planner.wants_sync() {
            let op = self.begin_op(Purpose::Flush);
            if let Some(sync) = self.planner.issue_sync(op) {
                let (first, last) = (self.segments.place(sync.from).0, self.segments.place(Lsn(sync.to.0 - 1)).0);
                self.commands.push_back(LogCommand::Sync { op, first, last });
            }
        }
    }

    pub(super) fn advance_flush(&mut self) {
        let durable = self.planner.durable();
        let mut summary = self.acceptor.flush();
        while let Some(mark) = self.marks.front().filter(|mark| mark.record_end <= durable) {
            summary = *mark;
            self.marks.pop_front();
        }
        self.acceptor.handle_flushed(summary, durable);
        self.remember_scan_candidate(summary);
    }

    /// Remembers a durable record end: a recovery may scan from there once it is committed.
    pub(super) fn remember_scan_candidate(&mut self, summary: FrameSummary) {
        let last = self.scan_candidates.back().unwrap_or(&self.scan_start).record_end;
        let far = summary.record_end.bytes_since(last) >= self.geometry.scan_step_bytes;
        if far && self.scan_candidates.len() < SCAN_CANDIDATES_MAX {
            self.scan_candidates.push_back(summary);
        }
    }

    pub(super) fn advance_scan_start(&mut self) {
        let commit_lsn = self.acceptor.commit_lsn();
        while let Some(candidate) = self.scan_candidates.front().filter(|c| c.record_end <= commit_lsn) {
            self.scan_start = *candidate;
            self.scan_candidates.pop_front();
        }
        let flush = self.acceptor.flush();
        if self.truncation.is_none() && flush.record_end == commit_lsn && commit_lsn > self.scan_start.record_end {
            self.scan_start = flush;
            self.scan_candidates.clear();
        }
    }
}
