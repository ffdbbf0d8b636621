//! Cuts off the end of a log, one disk operation after the other; or replaces the whole log when it restarts.
//!
//! Knows nothing about why a log is cut, and where: `consensus::Acceptor` decides that. Read `truncation.rs` first, for the steps
//! and why they are needed.

use alloc::boxed::Box;

use pgtypes::{FrameSummary, Lsn};
use wal::Scanner;

use super::{Log, Purpose};
use crate::{
    buffer::Buffer,
    command::{LogCommand, OpId, OpResult},
    segment::BLOCK_BYTES,
    segment_list::SegmentList,
    truncation::{Step, Truncation},
};

impl Log {
    pub(super) fn plan_truncation(&mut self) {
        let Some(mut truncation) = self.truncation.take() else { return };
        while truncation.op.is_none() && !matches!(truncation.step, Step::Done) {
            if !self.advance_truncation(&mut truncation) {
                break;
            }
        }
        if self.failed {
            return;
        }
        if !matches!(truncation.step, Step::Done) {
            self.truncation = Some(truncation);
            return;
        }
        if let Some(start) = truncation.restart {
            return self.restart_log_at(start);
        }
        let (Some(summary), Some(tail)) = (truncation.summary, truncation.tail) else { return self.fail() };
        let identity = self.acceptor.identity();
        self.scanner =
            Scanner::resume(summary, identity.segment_bytes).with_system_id(identity.system).with_major(identity.major);
        self.planner.restart(truncation.to, tail);
        self.segments.truncate_checksums(truncation.to);
        self.scan_candidates.retain(|candidate| candidate.record_end <= truncation.to);
        self.tail_unknown = false;
        self.acceptor.handle_truncated(summary);
        self.forward_replies();
    }

    /// Drops the old log. The new one is durable with the next write of the control file, which holds all of it. Until then the
    /// old segments stay, so that a crash leaves either the old log or the new one.
    fn restart_log_at(&mut self, start: FrameSummary) {
        let start_lsn = start.record_end;
        self.orphans.extend(self.segments.taken());
        self.segments = SegmentList::new(self.geometry.segment_bytes, start_lsn, Lsn::INVALID);
        self.sealing = None;
        let identity = self.acceptor.identity();
        self.scanner =
            Scanner::resume(start, identity.segment_bytes).with_system_id(identity.system).with_major(identity.major);
        self.planner.restart(start_lsn, alloc::vec![0; start_lsn.offset_in(BLOCK_BYTES) as usize]);
        self.scan_start = start;
        self.scan_candidates.clear();
        self.oldest_lsn = start_lsn;
        // Move all consumers up to the new start. Donors remove WAL only when no consumer needs it, so a consumer with a lower
        // position here has read further on another safekeeper.
        for consumer in &mut self.consumers {
            consumer.confirmed_lsn = consumer.confirmed_lsn.max(start_lsn);
        }
        for shard in &mut self.shards.0 {
            shard.durable_lsn = shard.durable_lsn.max(start_lsn);
        }
        self.consumers_version += 1;
        self.acceptor.handle_log_restarted(start);
        self.forward_replies();
    }

    /// Begins the next operation or step; returns whether another one can follow at once.
    fn advance_truncation(&mut self, truncation: &mut Truncation) -> bool {
        let to = truncation.to;
        let block = to.floor(BLOCK_BYTES);
        match &truncation.step {
            Step::Quiesce => {
                for (op, _, buffer) in core::mem::take(&mut self.stalled) {
                    self.planner.handle_abandoned(op, buffer);
                }
                self.planner.drop_pending();
                let busy = !self.planner.is_quiet() || self.taking.is_some() || self.removing.is_some();
                if busy || !self.orphans.is_empty() {
                    return false;
                }
                if truncation.restart.is_some() {
                    // A trailer is still being written to a segment that will be removed: wait for it.
                    if self.sealing.as_ref().is_some_and(|sealing| sealing.op.is_some()) {
                        return false;
                    }
                    truncation.step = Step::Done;
                    return true;
                }
                self.begin_truncation(truncation);
            }
            Step::Scan { next, .. } => {
                let length = Truncation::piece(self.geometry, *next, to);
                truncation.op = Some(self.read_for(*next, length));
            }
            Step::ReadTail => truncation.op = Some(self.read_for(block, BLOCK_BYTES as usize)),
            Step::Zero { tail_written: false, .. } => {
                let next = truncation.first_zero_block();
                if let Some(buffer) = truncation.tail_block() {
                    truncation.op = Some(self.write_for(block, buffer));
                    truncation.wrote = true;
                }
                truncation.step = Step::Zero { next, tail_written: true };
            }
            Step::Zero { next, .. } => {
                if *next >= truncation.zero_until {
                    truncation.step = Step::Remove;
                    return true;
                }
                let length = Truncation::piece(self.geometry, *next, truncation.zero_until);
                if truncation.look_first {
                    truncation.op = Some(self.read_for(*next, length));
                } else {
                    truncation.op = Some(self.write_for(*next, Buffer::zeroed(length)));
                    truncation.wrote = true;
                    truncation.step = Step::Zero { next: next.advance(length as u64), tail_written: true };
                }
            }
            Step::Remove => match self.segments.pop_behind(to) {
                Some(segment) if segment.taken => {
                    let op = self.begin_op(Purpose::Truncate);
                    truncation.op = Some(op);
                    let start = segment.start;
                    self.commands.push_back(LogCommand::RemoveSegment { op, start, complete: false });
                }
                Some(_) => {}
                None => truncation.step = Step::Sync,
            },
            Step::Sync if truncation.wrote => {
                let op = self.begin_op(Purpose::Truncate);
                truncation.op = Some(op);
                let (segment, _) = self.segments.place(to);
                self.commands.push_back(LogCommand::Sync { op, first: segment, last: segment });
            }
            Step::Sync => truncation.step = Step::Done,
            Step::Done => return false,
        }
        true
    }

    /// No operation is under way any more: decides which steps are needed.
    fn begin_truncation(&mut self, truncation: &mut Truncation) {
        let to = truncation.to;
        let flush = self.acceptor.flush();
        let known = [flush, self.scan_start].into_iter().chain(self.scan_candidates.iter().copied());
        truncation.summary = known.into_iter().find(|summary| summary.record_end == to);

        let untouched = !self.tail_unknown && self.planner.issued() == to && self.planner.durable() == to;
        if untouched && truncation.summary.is_some() {
            truncation.tail = Some(self.planner.tail().to_vec());
            truncation.step = Step::Done;
            return;
        }
        let exists = self.segments.get(to).is_some_and(|segment| segment.taken && segment.start < to);
        let segment_end = self.segments.place(to).0.advance(self.geometry.segment_bytes);
        truncation.look_first = self.tail_unknown;
        // Zeros that are found may come from an earlier run, which ended before it had synced them: sync in any case.
        truncation.wrote = self.tail_unknown && exists;
        truncation.zero_until = match exists {
            true if self.tail_unknown => segment_end,
            true => Lsn(self.planner.issued().0.next_multiple_of(BLOCK_BYTES)).min(segment_end),
            false => to,
        };
        if !exists || to.offset_in(BLOCK_BYTES) == 0 {
            // Nothing of the cut's block has to be read if the cut is at its start, or if the log has no segment yet: zeros stand
            // in for the bytes before the cut.
            truncation.tail = Some(alloc::vec![0; to.offset_in(BLOCK_BYTES) as usize]);
        }
        truncation.step = if truncation.summary.is_none() {
            let identity = self.acceptor.identity();
            let scanner = Scanner::resume(self.scan_start, identity.segment_bytes)
                .with_system_id(identity.system)
                .with_major(identity.major);
            Step::Scan { scanner: Box::new(scanner), next: self.scan_start.record_end.floor(BLOCK_BYTES) }
        } else if truncation.tail.is_none() {
            Step::ReadTail
        } else {
            // An empty log has no block to write.
            match exists {
                true => Step::Zero { next: Lsn::INVALID, tail_written: false },
                false => Step::Remove,
            }
        };
    }

    fn read_for(&mut self, lsn: Lsn, length: usize) -> OpId {
        let op = self.begin_op(Purpose::Truncate);
        let (segment, offset) = self.segments.place(lsn);
        self.commands.push_back(LogCommand::Read { op, segment, offset, buffer: Buffer::zeroed(length) });
        op
    }

    fn write_for(&mut self, lsn: Lsn, buffer: Buffer) -> OpId {
        let op = self.begin_op(Purpose::Truncate);
        let (segment, offset) = self.segments.place(lsn);
        self.commands.push_back(LogCommand::Write { op, segment, offset, buffer, durable: false });
        op
    }

    pub(super) fn truncation_done(&mut self, result: OpResult) {
        let Some(truncation) = &mut self.truncation else { return };
        truncation.op = None;
        let to = truncation.to;
        let block = to.floor(BLOCK_BYTES);
        match (&mut truncation.step, result) {
            (Step::Scan { scanner, next }, OpResult::Read(buffer)) => {
                let bytes = buffer.as_bytes();
                let skipped = scanner.position().bytes_since(*next).min(bytes.len() as u64) as usize;
                let wanted = to.bytes_since(*next).min(bytes.len() as u64) as usize;
                // All bytes up to `to` were scanned before they were accepted: the disk has changed them since.
                if scanner.feed(&bytes[skipped..wanted], |_| {}).is_err() {
                    return self.fail();
                }
                if block >= *next && block < next.advance(bytes.len() as u64) && truncation.tail.is_none() {
                    truncation.tail = Some(bytes[block.bytes_since(*next) as usize..wanted].to_vec());
                }
                *next = next.advance(bytes.len() as u64);
                if *next < to {
                    return;
                }
                let summary = scanner.summary();
                if summary.record_end != to {
                    return self.fail();
                }
                truncation.summary = Some(summary);
                truncation.step = Step::Zero { next: Lsn::INVALID, tail_written: false };
            }
            (Step::ReadTail, OpResult::Read(buffer)) => {
                truncation.tail = Some(buffer.as_bytes()[..to.bytes_since(block) as usize].to_vec());
                truncation.step = Step::Zero { next: Lsn::INVALID, tail_written: false };
            }
            (Step::Zero { next, .. }, OpResult::Read(buffer)) => {
                let at = *next;
                *next = next.advance(buffer.len() as u64);
                if buffer.as_bytes().iter().any(|&byte| byte != 0) {
                    truncation.wrote = true;
                    let op = self.write_for(at, Buffer::zeroed(buffer.len()));
                    if let Some(truncation) = &mut self.truncation {
                        truncation.op = Some(op);
                    }
                }
            }
            (Step::Zero { .. }, OpResult::Written(_)) | (Step::Remove, OpResult::Done) => {}
            (Step::Sync, OpResult::Done) => truncation.step = Step::Done,
            (_, _) => self.fail(),
        }
    }
}
