//! Makes a process that inserts much WAL wait for backpressure itself, at calls where it holds no lock that commits need.
//!
//! `vfs_abi::brake` decides how long. A process that makes no such call is slowed when its WAL is written (`wal.rs`).

use crate::{
    backend::{Backend, Call},
    futex::{self, KeepErrno},
    server::Server,
};
use core::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use vfs_abi::WAL_PAGE_BYTES;

/// WAL that a transaction inserts before it first pauses, and between two pauses. Smaller transactions never pause.
const STEP_BYTES: u64 = 64 << 10;
/// Longest pause: the time that the slack takes at the lowest rate. The process then goes on for another step.
const PAUSE_NS_MAX: u64 = 2_000_000_000;
/// A pause takes at most this many times as long as the process's own step takes at the rate. It waits for the WAL of all processes,
/// and would otherwise starve beside one that never pauses. With more bulk writers than this, commits wait, too.
const WRITERS_MAX: u64 = 16;

/// Longest wait for a flush of another process. Without a quorum, the bulk writer goes on until it has to flush, too.
const GIVE_WAY_MS_MAX: u32 = 100;

/// The WAL that this process had inserted at its last pause or commit, and the end of its last commit.
static STEP_BEGIN: AtomicU64 = AtomicU64::new(0);
static LAST_COMMIT_LSN: AtomicU64 = AtomicU64::new(0);
/// Whether the open transaction has inserted a step.
static IS_BULK: AtomicBool = AtomicBool::new(false);

/// Waits until the WAL so far is within the agent's rate and the disk's budget, if this process has inserted a step of it. Call
/// it before any claim in the block map. The process may hold its transaction's locks, a relation's extension lock, or buffers
/// that it is about to read.
#[inline]
pub fn pause(server: &Server, call: Call) {
    let Some(relations) = &server.relations else { return };
    let (inserted, last_commit_lsn) = relations.backend.own_wal();
    let step_bytes = inserted.wrapping_sub(STEP_BEGIN.load(Relaxed));
    if step_bytes >= STEP_BYTES {
        if !relations.backend.may_sleep(call) {
            return;
        }
        if server.area.is_writer() {
            let _keep = KeepErrno::new();
            wait_for_rate(server, &relations.backend, step_bytes);
            give_way(server, &relations.backend);
            let lsn = relations.backend.horizon();
            server.wal_budget.wait_for_room(server, &relations.backend, call, lsn, |limits| limits.bulk_lsn);
        }
        IS_BULK.store(last_commit_lsn == LAST_COMMIT_LSN.load(Relaxed), Relaxed);
    } else if last_commit_lsn == LAST_COMMIT_LSN.load(Relaxed) {
        return;
    } else if !IS_BULK.swap(false, Relaxed) {
        server.area.note_small_commit(last_commit_lsn);
        if relations.backend.may_sleep(call) {
            server
                .wal_budget
                .wait_for_room(server, &relations.backend, call, last_commit_lsn, |limits| limits.full_lsn);
        }
    }
    STEP_BEGIN.store(inserted, Relaxed);
    LAST_COMMIT_LSN.store(last_commit_lsn, Relaxed);
}

#[cold]
fn wait_for_rate(server: &Server, backend: &Backend, step_bytes: u64) {
    let page_time_ns = u64::from(server.area.wal_page_time_ns.load(Relaxed));
    if page_time_ns == 0 {
        return;
    }
    let pause_ns_max = (step_bytes / WAL_PAGE_BYTES).saturating_mul(page_time_ns * WRITERS_MAX).min(PAUSE_NS_MAX);
    let (end_lsn, began_ns) = (backend.horizon(), futex::boottime_ns());
    let mut now_ns = began_ns;
    // A cancel, a timeout or a shutdown ends the pause, so that PostgreSQL can act on it.
    while now_ns - began_ns < pause_ns_max && !backend.is_interrupted() {
        match server.area.pause_us(end_lsn, now_ns) {
            0 => return,
            us => futex::sleep_us(us),
        }
        now_ns = futex::boottime_ns();
    }
}

/// Waits for the flush that is under way, if the next one would otherwise keep small commits waiting for long.
#[cold]
fn give_way(server: &Server, backend: &Backend) {
    let area = server.area;
    let Some(target) = area.flush_to_wait_for(backend.horizon()) else { return };
    let until_ns = futex::boottime_ns() + u64::from(GIVE_WAY_MS_MAX) * 1_000_000;
    area.settled_waiters.fetch_add(1, SeqCst);
    loop {
        // Read the futex word first: if it changes after this load, the wait returns at once.
        let seen = area.settled_futex.load(SeqCst);
        if area.is_settled(target) || backend.is_interrupted() || futex::boottime_ns() >= until_ns {
            break;
        }
        futex::wait(&area.settled_futex, seen, GIVE_WAY_MS_MAX);
    }
    area.settled_waiters.fetch_sub(1, SeqCst);
}
