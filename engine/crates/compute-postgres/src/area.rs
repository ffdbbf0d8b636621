//! The agent's side of the shared area: its memory, descriptors and wake-ups.
//!
//! `vfs-abi` defines the shared fields and the order in which they change; this file owns the mapping and the futexes.

use std::{
    io,
    ops::Deref,
    os::fd::{AsRawFd, OwnedFd, RawFd},
    ptr::NonNull,
    sync::{
        Arc,
        atomic::{
            AtomicU32,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

use driver::EventFd;
use vfs_abi::{AREA_BYTES, Area};

use crate::descriptor::{owned, pipe};

/// Rounds within the deadline of erasure. A page needs three at most: the primary's checkpoint, then a restartpoint, and the
/// thinning of its scratch object.
const ERASURE_ROUNDS: u32 = 8;

/// The shared area of one run of PostgreSQL, with the descriptors that PostgreSQL inherits. Cheap to clone; may go to other
/// threads.
#[derive(Clone)]
pub struct SharedArea(Arc<Inner>);

struct Inner {
    memory: Mapping,
    file: OwnedFd,
    doorbell: EventFd,
    agent_gone: OwnedFd,
    _agent_lives: OwnedFd,
}

/// The mapped memory of the area.
struct Mapping(NonNull<Area>);

// SAFETY: every word of the area is atomic, and the mapping lives until the last owner drops it.
unsafe impl Send for Mapping {}
// SAFETY: the memory holds only atomics, so threads may share it.
unsafe impl Sync for Mapping {}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `SharedArea::create` mapped this length, and no reference to it is left.
        let result = unsafe { libc::munmap(self.0.as_ptr().cast(), AREA_BYTES) };
        debug_assert_eq!(0, result);
    }
}

impl SharedArea {
    /// A new area for this role ([`vfs_abi::ROLE_WRITER`], [`vfs_abi::ROLE_REPLICA`]). Nothing is written or settled yet, and
    /// there is no lease.
    ///
    /// # Errors
    /// Too little memory, or too many open descriptors.
    pub fn create(segment_bytes: u64, role: u32, lease_wait_timeout_ms: u32) -> io::Result<Self> {
        // SAFETY: a constant string with its closing zero byte.
        let file = owned(unsafe { libc::memfd_create(c"lakebase-vfs-area".as_ptr(), libc::MFD_CLOEXEC) })?;
        // SAFETY: no pointers.
        if unsafe { libc::ftruncate(file.as_raw_fd(), AREA_BYTES as libc::off_t) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: a new mapping of a file of this length; the kernel chooses the address.
        let memory = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                AREA_BYTES,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                0,
            )
        };
        if memory == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let memory = Mapping(NonNull::new(memory.cast()).ok_or_else(|| io::Error::other("mmap gave address 0"))?);
        let (agent_gone, agent_lives) = pipe()?;
        let doorbell = EventFd::new()?;
        let area = Self(Arc::new(Inner { memory, file, doorbell, agent_gone, _agent_lives: agent_lives }));
        area.initialise(segment_bytes, std::process::id(), role, lease_wait_timeout_ms);
        let interval = member_files::erasure_deadline() / ERASURE_ROUNDS;
        area.flush_interval_ms.store(interval.as_millis() as u64, SeqCst);
        Ok(area)
    }

    /// An eventfd that PostgreSQL signals when it has written WAL while the agent sleeps.
    pub fn doorbell(&self) -> &EventFd {
        &self.0.doorbell
    }

    /// The descriptors that PostgreSQL must inherit, with the environment variables that name them.
    pub fn inherited(&self) -> [(&'static str, RawFd); 3] {
        [
            (vfs_abi::ENV_AREA, self.0.file.as_raw_fd()),
            (vfs_abi::ENV_DOORBELL, self.0.doorbell.as_raw_fd()),
            (vfs_abi::ENV_AGENT_FD, self.0.agent_gone.as_raw_fd()),
        ]
    }

    /// Publishes that the first `sequence` WAL writes are durable on a quorum.
    pub fn settle_writes(&self, sequence: u64) {
        let bits = vfs_abi::wake_bits(self.settled_sequence.load(SeqCst), sequence);
        if self.settle(sequence) {
            wake_some(&self.settled_futex, bits);
        }
    }

    /// Extends the read lease to `until_ns` of `CLOCK_BOOTTIME`.
    pub fn renew(&self, until_ns: u64) {
        if self.renew_lease(until_ns) {
            wake_all(&self.lease_futex);
        }
    }

    /// Delays each flush of WAL by `flush_delay`, and makes each page of WAL take at least `page_time`. Both must be below 4 s,
    /// to fit the area's 32-bit words.
    pub fn slow_writer(&self, flush_delay: Duration, page_time: Duration) {
        self.flush_delay_us.store(flush_delay.as_micros() as u32, Relaxed);
        self.wal_page_time_ns.store(page_time.as_nanos() as u32, Relaxed);
    }

    /// Makes replay cancel conflicting queries without waiting for them. The caller must signal PostgreSQL's processes, since one
    /// may be asleep.
    pub fn hurry_replay(&self) {
        self.replay_hurries.store(1, SeqCst);
    }

    /// Allows tablespaces within PGDATA, for a test. Call it before PostgreSQL starts.
    pub fn allow_tablespaces(&self) {
        self.tablespaces_allowed.store(1, Relaxed);
    }

    /// Changes the role from replica to writer: from now on flushes wait for the quorum, and sends for the lease.
    pub fn become_writer(&self) {
        self.set_role(vfs_abi::ROLE_WRITER);
        wake_all(&self.settled_futex);
        wake_all(&self.lease_futex);
    }

    /// Fences this writer: from now on no flush of WAL and no wait for the lease returns in PostgreSQL.
    pub fn fence_writer(&self) {
        self.fence();
        wake_all(&self.settled_futex);
        wake_all(&self.lease_futex);
    }
}

impl std::fmt::Debug for SharedArea {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedArea").finish_non_exhaustive()
    }
}

impl Deref for SharedArea {
    type Target = Area;

    fn deref(&self) -> &Area {
        // SAFETY: the mapping is at least as long as an `Area` (asserted in vfs-abi), aligned to a page, all zeros or set by
        // atomics, and lives as long as `self`.
        unsafe { self.0.memory.0.as_ref() }
    }
}

fn wake_all(word: &AtomicU32) {
    wake_some(word, u32::MAX);
}

/// Wakes the processes that wait for one of `bits`.
fn wake_some(word: &AtomicU32, bits: u32) {
    // SAFETY: the word's address is valid; FUTEX_WAKE keeps no reference. Not FUTEX_PRIVATE, since the waiters are other
    // processes.
    let woken = unsafe {
        libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAKE_BITSET, i32::MAX, 0usize, 0usize, bits)
    };
    debug_assert!(woken >= 0, "FUTEX_WAKE of {}: {}", word.load(SeqCst), io::Error::last_os_error());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_area_has_nothing_settled() {
        let area = SharedArea::create(16 << 20, vfs_abi::ROLE_WRITER, 60_000).expect("memory");
        assert_eq!(vfs_abi::MAGIC, area.magic.load(SeqCst));
        assert!(area.is_writer());
        assert_eq!(0, area.flush_target());
        assert_eq!(0, area.lease_until_ns.load(SeqCst));
        area.publish_write(1, 8192);
        assert!(!area.is_settled(area.flush_target()));
        area.settle_writes(1);
        assert!(area.is_settled(area.flush_target()));
        area.fence_writer();
        assert!(area.is_fenced());
    }
}
