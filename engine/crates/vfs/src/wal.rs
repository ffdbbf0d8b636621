//! Publishes PostgreSQL's WAL writes, and lets a flush return once the agent has settled them.

use crate::{
    fd_table::WalFile,
    futex::{self, KeepErrno, Wait},
    report,
    server::Server,
};
use core::sync::atomic::Ordering::{Relaxed, SeqCst};
use vfs_abi::{Area, FLUSH_DELAY_US_MAX};

/// How often a waiting process checks whether the agent lives.
pub const AGENT_CHECK_MS: u32 = 250;

/// Waits until WAL may be written to `file` at `offset`, on a primary for 10 ms at most. Returns how many of the `count` bytes
/// may be written then.
///
/// Backpressure for WAL that `bulk_writer.rs` has not slowed. It holds the rate against any writer, but delays every commit.
pub fn take_turn(server: &Server, file: WalFile, offset: u64, count: usize) -> usize {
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
            "a read replica was promoted without a grant: its commits would be lost, so the process ends; \
             ask the operator for a switchover or a failover instead"
        ));
    }
    // With fsync = off PostgreSQL would acknowledge commits without calling this library.
    if server.area.is_writer() && !server.enable_fsync.load(Relaxed) {
        report::refuse(format_args!("fsync is off: commits would not wait for the safekeepers"));
    }
    if server.area.publish_write(file.timeline, file.start_lsn + end_offset) {
        server.area.rung_at_ns.store(futex::boottime_ns(), Relaxed);
        server.ring();
    }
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
    if delay_us != 0 {
        futex::sleep_us(delay_us);
    }
    if server.area.is_settled(target) {
        return;
    }
    server.area.settled_waiters.fetch_add(1, SeqCst);
    loop {
        // Read the futex word first: if it changes after this load, the wait returns at once.
        let seen = server.area.settled_futex.load(SeqCst);
        server.end_if_fenced();
        if server.area.is_settled(target) {
            break;
        }
        // A signal (EINTR) does not end the wait: PostgreSQL acts on it only after the critical section.
        if futex::wait(&server.area.settled_futex, seen, AGENT_CHECK_MS) == Wait::TimedOut {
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
