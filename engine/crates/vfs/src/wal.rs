//! Publishes PostgreSQL's WAL writes, and lets a flush return once the agent has settled them.

use crate::{
    dropped_wal,
    fd_table::WalFile,
    futex::{self, KeepErrno, Wait},
    report,
    server::Server,
    wal_lock::Held,
};
use core::sync::atomic::Ordering::{Relaxed, SeqCst};
use vfs_abi::{Area, FLUSH_DELAY_US_MAX, WAL_PAGE_BYTES, wake_bits};

/// How often a waiting process checks whether the agent lives.
pub const AGENT_CHECK_MS: u32 = 250;

/// Writes `count` bytes of WAL to `file` at `offset`, and publishes them. `call` gets the number of bytes to skip, and how many
/// to write then. PostgreSQL writes the rest of a short write by another call (`XLogWrite`, xlog.c).
///
/// While other processes wait for the quorum, PostgreSQL does not know what they have written, and begins before it. Those pages
/// are skipped.
pub fn write(server: &Server, file: WalFile, offset: u64, count: usize, call: impl Fn(usize, usize) -> isize) -> isize {
    let begin_lsn = file.start_lsn + offset;
    // Read this before the write: the last page may be completed during it.
    let inserted_lsn = server.wal_lock.held().map(|held| held.inserted_lsn());
    let complete_lsn = inserted_lsn.map_or(0, |_| server.area.complete_lsn.load(SeqCst));
    if inserted_lsn.is_some_and(|inserted_lsn| inserted_lsn.min(begin_lsn + count as u64) <= complete_lsn) {
        return count as isize;
    }
    let skipped = (complete_lsn - complete_lsn % WAL_PAGE_BYTES).saturating_sub(begin_lsn);
    let written = call(skipped as usize, take_turn(server, file, offset + skipped, count - skipped as usize));
    if written <= 0 {
        return written;
    }
    let end_offset = offset + skipped + written as u64;
    published(server, file, end_offset);
    if let Some(inserted_lsn) = inserted_lsn {
        server.area.complete_lsn.fetch_max(inserted_lsn.min(file.start_lsn + end_offset), SeqCst);
    }
    skipped as isize + written
}

/// Waits until WAL may be written to `file` at `offset`, on a primary for 10 ms at most. Returns how many of the `count` bytes
/// may be written then.
///
/// Backpressure for WAL that `bulk_writer.rs` has not slowed. It holds the rate against any writer, but delays every commit.
fn take_turn(server: &Server, file: WalFile, offset: u64, count: usize) -> usize {
    if let Some(relations) = &server.relations {
        server.wal_budget.before_write(server, &relations.backend, file, offset);
    }
    if !server.area.is_writer() {
        return count;
    }
    let turn = server.area.take_turn(file.start_lsn + offset, count as u64, futex::boottime_ns);
    if turn.wait_us != 0 {
        let _keep = KeepErrno::new();
        futex::sleep_us(turn.wait_us);
    }
    // The cast loses nothing: the turn has at most `count` bytes.
    turn.bytes as usize
}

/// Publishes that bytes of `file` ending at `end_offset` (exclusive, above 0) have been written.
///
/// The bytes are in the page cache, where the agent reads them. Another backend may flush them, so their extent is kept in the
/// shared area. `WALWriteLock` orders the writers (a replica has only one, the WAL receiver).
pub fn published(server: &Server, file: WalFile, end_offset: u64) {
    // A replica writes WAL of its own only if it was promoted without the agent (`pg_promote`, `pg_ctl promote`): its commits
    // would be on this disk only. Such a server writes its first WAL before it takes statements that write.
    if !server.area.is_writer() && !server.is_wal_receiver() {
        report::end(format_args!(
            "a read replica left recovery without a grant: its commits would be lost, so the process ends; \
             ask the operator for a switchover or a failover instead"
        ));
    }
    // With fsync = off PostgreSQL would acknowledge commits without calling this library.
    if server.area.is_writer() && !server.enable_fsync.load(Relaxed) {
        report::refuse(format_args!("fsync is off: commits would not wait for the safekeepers"));
    }
    let before_lsn = server.area.written_lsn.load(Relaxed);
    if server.area.publish_write(file.timeline, file.start_lsn + end_offset) {
        server.area.rung_at_ns.store(futex::boottime_ns(), Relaxed);
        server.ring();
    }
    dropped_wal::note_write(server, before_lsn, file.start_lsn + end_offset);
    if file.synchronous {
        flush(server, file);
    }
}

/// Returns when the WAL in this segment and before it is durable. In the writer's role that is on a quorum; in the replica's role
/// it is at once, since the WAL came from there. If the writer is fenced, the process ends instead.
pub fn flush(server: &Server, file: WalFile) {
    if !server.area.is_writer() || is_unused(server.area, file) {
        return;
    }
    let _keep = KeepErrno::new();
    server.area.wal_flushes.fetch_add(1, Relaxed);
    // Wait for a number of writes, not for a position: PostgreSQL writes the last page again and again with the same end
    // (vfs-abi).
    let target = server.area.flush_target();
    server.end_if_fenced();
    // Backpressure: slow the writer down while page servers lag. The WAL is on its way to the safekeepers meanwhile.
    let delay_us = server.area.flush_delay_us.load(Relaxed).min(FLUSH_DELAY_US_MAX);
    if delay_us == 0 && server.area.is_settled(target) {
        return;
    }
    let wait = |target| wait_until(server, wake_bits(target - 1, target), || server.area.is_settled(target));
    let delay_and_wait = || {
        if delay_us != 0 {
            futex::sleep_us(delay_us);
        }
        wait(target);
    };
    let Some(held) = server.wal_lock.held().filter(|held| may_release(server, held, file)) else {
        return delay_and_wait();
    };
    let settled_lsn = server.area.complete_lsn.load(SeqCst).max(held.written_lsn());
    let is_all_settled = held.release_during(settled_lsn, || {
        delay_and_wait();
        server.area.returning_flushes.fetch_add(1, Relaxed);
    });
    server.area.returning_flushes.fetch_sub(1, Relaxed);
    if !is_all_settled {
        wait(server.area.flush_target());
    }
}

/// Whether this flush waits without `WALWriteLock`. A write across the end of a segment may not: PostgreSQL flushes the full
/// segment, and goes on writing from buffers that another process could have replaced by then. So at most one segment of flushed
/// WAL is in flight. Nor may writes that wait by themselves, which come before the flush.
fn may_release(server: &Server, held: &Held<'_>, file: WalFile) -> bool {
    let area = server.area;
    let end_lsn = file.start_lsn + area.segment_bytes.load(Relaxed);
    let is_within_segment = file.start_lsn <= held.written_lsn() && area.written_lsn.load(SeqCst) < end_lsn;
    let gathers = server.wal_lock.gathers_commits() || futex::boottime_ns() < area.gather_until_ns.load(Relaxed);
    // PostgreSQL prefers new flushes to those that return. If each kept the lock for a round, a settled commit could wait for long.
    is_within_segment && !file.synchronous && (!gathers || area.returning_flushes.load(Relaxed) > 0)
}

/// Waits until the agent has made `is_done` true, with a wake of one of `bits`. If the writer is fenced or the agent is gone, the
/// process ends instead.
pub fn wait_until(server: &Server, bits: u32, is_done: impl Fn() -> bool) {
    server.area.settled_waiters.fetch_add(1, SeqCst);
    loop {
        // Read the futex word first: if it changes after this load, the wait returns at once.
        let seen = server.area.settled_futex.load(SeqCst);
        server.end_if_fenced();
        if is_done() {
            break;
        }
        // A signal (EINTR) does not end the wait: PostgreSQL acts on it only after the critical section.
        if futex::wait_for_bits(&server.area.settled_futex, seen, bits, AGENT_CHECK_MS) == Wait::TimedOut {
            server.end_if_agent_is_gone();
        }
    }
    server.area.settled_waiters.fetch_sub(1, SeqCst);
}

/// Whether this segment has no WAL yet. PostgreSQL flushes a recycled segment under its future name while it holds
/// `ControlFileLock` (`InstallXLogFileSegment`); no commit depends on its contents.
fn is_unused(area: &Area, file: WalFile) -> bool {
    area.written_lsn.load(SeqCst) <= file.start_lsn
}
