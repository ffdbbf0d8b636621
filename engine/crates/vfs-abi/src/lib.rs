//! The memory that the compute agent shares with `liblakebase_vfs.so` in every PostgreSQL process.
//!
//! The shared area is one memfd or file of [`AREA_BYTES`] that both sides map. All words are atomics; processes wait by (shared)
//! futex on 32-bit words. `docs/formats/vfs-area.md` describes every byte. The methods here are both halves of each hand-over, so
//! that the order of their stores is written in one place. The block map ([`blocks`]) has a region of its own.
//!
//! This crate promises both sides the same layout and the same order of stores. It is pure and may not make system calls: its
//! callers map the memory, sleep and wake. It knows nothing about WAL records: only the agent decides up to which write WAL is
//! settled.
#![no_std]
#![forbid(unsafe_code)]

pub mod answers;
pub mod blocks;
pub mod brake;
pub mod budgets;
pub mod buffer_sample;
pub mod configuration;
pub mod deferred;
pub mod dropped_wal;
pub mod handover;
pub mod majors;
pub mod slots;
pub mod slow_disk;
pub mod slru;
pub mod transit;
pub mod write_behind;

use core::sync::atomic::{
    self, AtomicU8, AtomicU32, AtomicU64, Ordering::Acquire, Ordering::Relaxed, Ordering::Release, Ordering::SeqCst,
};

/// First word of the area: `LBVFS` and the version of the layout. The library refuses to start if it finds another number.
pub const MAGIC: u64 = u64::from_le_bytes(*b"LBVFS\0\0\x01");

/// Size of the mapping, bytes.
pub const AREA_BYTES: usize = 4096;

/// Environment variable: the area, either the decimal number of an inherited descriptor (memfd) or an absolute path.
pub const ENV_AREA: &str = "LAKEBASE_VFS_AREA";
/// Environment variable: absolute path of PGDATA.
pub const ENV_PGDATA: &str = "LAKEBASE_VFS_PGDATA";
/// Environment variable: `cluster/term/attempt/nonce`, must equal the file [`TRUST_FILE`] in PGDATA.
pub const ENV_TRUST: &str = "LAKEBASE_VFS_TRUST";
/// The major version of the server, as in [`majors::SERVERS`].
pub const ENV_MAJOR: &str = "LAKEBASE_VFS_MAJOR";
/// Environment variable: number of the inherited eventfd that wakes the agent.
pub const ENV_DOORBELL: &str = "LAKEBASE_VFS_DOORBELL";
/// Environment variable: number of the inherited read end of a pipe. Only the agent holds the write end (close-on-exec) and never
/// writes to it, so end of file means that the agent has ended. A process id would not do: it may be invisible in PostgreSQL's
/// PID namespace, or belong to another process by now.
pub const ENV_AGENT_FD: &str = "LAKEBASE_VFS_AGENT_FD";
/// Environment variable: absolute path of a PGDATA whose relation files the program may not open. The library sets it for the
/// programs that PostgreSQL starts.
pub const ENV_GUARDED: &str = "LAKEBASE_VFS_GUARDED";
/// Environment variable, optional: absolute path of the directory with the Unix socket over which connections are handed over
/// ([`handover`]).
pub const ENV_HANDOVER: &str = "LAKEBASE_VFS_HANDOVER";
/// File in PGDATA that names the writer and attempt for which its contents are valid: one line, with or without a newline.
pub const TRUST_FILE: &str = "lakebase.trust";
/// File name of the library. Without a block map, its entry is removed from `LD_PRELOAD` before PostgreSQL can start other
/// programs.
pub const LIBRARY_FILE: &str = "liblakebase_vfs.so";

/// A `-c` argument that makes PostgreSQL refuse to start; the preloaded library replaces it by [`PROOF`]. The dynamic loader
/// ignores a library that it cannot load, and PostgreSQL without the library would acknowledge commits that are on no quorum.
pub const CHALLENGE: &str = "lakebase.library:not_preloaded";
/// A harmless setting that has no effect, as long as [`CHALLENGE`], which it overwrites.
pub const PROOF: &str = "lakebase.library=was_preloaded";
const _: () = assert!(CHALLENGE.len() == PROOF.len());

/// [`Area::role`]: WAL flushes do not wait, since the WAL came from the safekeepers.
pub const ROLE_REPLICA: u32 = 1;
/// [`Area::role`]: WAL flushes wait for the quorum, and sends check the lease.
pub const ROLE_WRITER: u32 = 2;

/// Values of [`Area::replay_skips`].
pub const SKIP_NEVER: u32 = 0;
pub const SKIP_WHEN_BEHIND: u32 = 1;
pub const SKIP_ALWAYS: u32 = 2;

/// Exit status of a PostgreSQL process that the library refused to start (`EX_CONFIG`). It prints the reason as one line on
/// stderr.
pub const EXIT_REFUSED: i32 = 78;
/// Exit status of a PostgreSQL process whose writer is fenced or whose agent has ended. The postmaster takes any status but 0 and
/// 1 for a crash and then ends all other processes (`HandleChildCrash`, postmaster.c).
pub const EXIT_FENCED: i32 = 2;

/// Longest delay of one WAL flush, and of one WAL write, by backpressure, in microseconds. Both hold `WALWriteLock` and so also
/// stop readers that evict dirty buffers (`FlushBuffer`, bufmgr.c): backpressure may slow them down, but not stop them.
pub const FLUSH_DELAY_US_MAX: u32 = 10_000;

/// Longest reason of a failed read ([`Area::tell_failure`]) in bytes; longer ones are cut.
pub const FAILURE_BYTES_MAX: usize = 1024;
/// How often [`Area::failure`] tries to read a reason: for about a millisecond. The agent writes one within a microsecond; if it
/// is descheduled meanwhile, the error is reported without a reason.
const FAILURE_LOOKS_MAX: u32 = 1000;

/// Size of a WAL page: `XLOG_BLCKSZ` of every packaged PostgreSQL. The agent compares it with `pg_control`.
pub const WAL_PAGE_BYTES: u64 = 8192;

/// The shared area. `repr(C)`, since the layout is part of the format. Words that one side writes share a 64-byte cache line, so
/// that sends, which read the lease, do not wait for the line that every WAL write changes.
#[repr(C)]
pub struct Area {
    /// [`MAGIC`]; the agent stores it last.
    pub magic: AtomicU64,
    /// WAL segment size, bytes.
    pub segment_bytes: AtomicU64,
    /// Process id of the agent, for log lines only.
    pub agent_pid: AtomicU32,
    /// [`ROLE_REPLICA`] or [`ROLE_WRITER`]; set by the agent.
    pub role: AtomicU32,
    /// 1 once the agent has found this writer fenced, else 0. Waits then never return, and backends exit.
    pub fenced: AtomicU32,
    /// Milliseconds that a send may wait for the lease before the client's connection is closed.
    pub lease_wait_timeout_ms: AtomicU32,
    /// 1 from the start of a promotion on: replay then waits for no conflicting query. Set by the agent, which then makes
    /// PostgreSQL signal its processes.
    pub replay_hurries: AtomicU32,
    /// 1 if tablespaces within PGDATA may be created, for a test mode. Set by the agent before PostgreSQL starts.
    pub tablespaces_allowed: AtomicU32,
    /// Logical slots that restart below this position wait for their WAL ([`slots`]). Set by the agent.
    slots_wait_below: AtomicU64,
    /// A [`slots::SlotLoad`].
    slot_load: AtomicU32,
    /// When a replica passes over records whose blocks it lacks: [`SKIP_NEVER`], [`SKIP_WHEN_BEHIND`] or [`SKIP_ALWAYS`]. Set by
    /// the agent before PostgreSQL starts.
    pub replay_skips: AtomicU32,
    reserved_agent: [u32; 2],
    /// End of the WAL that PostgreSQL has written (`pwrite` of a WAL segment). Only rises. Set by the library.
    pub written_lsn: AtomicU64,
    /// Bytes below both this and `written_lsn` no longer change: all but the last page of the last `pwrite`. Only rises.
    pub final_lsn: AtomicU64,
    /// PostgreSQL timeline of the WAL file that was written last.
    pub written_timeline: AtomicU32,
    /// 1 while the agent sleeps and wants the doorbell rung. The process that rings it swaps this to 0 first.
    pub agent_sleeps: AtomicU32,
    /// Number of WAL writes so far, raised after the words above. Flushes wait for *writes*, not for positions: XLogWrite writes
    /// the same last page again with more records in it, and the end position stays the same.
    pub write_sequence: AtomicU64,
    /// For the agent's metrics: when the doorbell last rang, in nanoseconds of `CLOCK_BOOTTIME`; 0 once the agent has seen it.
    pub rung_at_ns: AtomicU64,
    /// Backpressure ([`brake`]): when `allowed_lsn` last grew, in nanoseconds of `CLOCK_BOOTTIME`. Set by the library.
    allowed_at_ns: AtomicU64,
    /// Backpressure: WAL up to here is within the agent's rate. Only rises. Set by the library.
    allowed_lsn: AtomicU64,
    /// Backpressure: the highest position that a process has asked to be allowed. Set by the library.
    wanted_lsn: AtomicU64,
    /// Number of the first writes whose complete records are all durable on a quorum. Only rises. Set by the agent.
    pub settled_sequence: AtomicU64,
    /// The futex of WAL flushes: changes whenever `settled_sequence`, `fenced` or `role` changes.
    pub settled_futex: AtomicU32,
    /// Number of processes that wait on `settled_futex`; at 0 the agent skips the wake. A process that is killed while it waits
    /// stays counted: that costs needless wakes, but never loses one.
    pub settled_waiters: AtomicU32,
    /// Backpressure: microseconds by which to delay a WAL flush (the library sleeps for at most [`FLUSH_DELAY_US_MAX`]). Set by
    /// the agent in proportion to the lag of the page servers; 0 for no delay.
    pub flush_delay_us: AtomicU32,
    /// Backpressure: least time per WAL page in nanoseconds (the library takes at most [`FLUSH_DELAY_US_MAX`] per page). Set by
    /// the agent; at 0 PostgreSQL writes as fast as it can.
    pub wal_page_time_ns: AtomicU32,
    /// A quorum has all WAL below this record end. Only rises. Set by the agent, before `settled_sequence`.
    pub commit_lsn: AtomicU64,
    /// Until this time of `CLOCK_BOOTTIME`, in nanoseconds, a flush keeps `WALWriteLock`, so that commits gather behind it and share
    /// the next round. Set by the agent.
    pub gather_until_ns: AtomicU64,
    /// A replica that is behind skips only records up to here. Set by the agent, by how page servers keep up.
    pub skippable_lsn: AtomicU64,
    reserved_settled: [u64; 2],
    /// End of the read lease in nanoseconds of `CLOCK_BOOTTIME`; 0 before the first lease. Set by the agent.
    pub lease_until_ns: AtomicU64,
    /// The futex of sends: changes when the lease is renewed while a process waits, and when `fenced` or `role` changes.
    pub lease_futex: AtomicU32,
    /// Number of processes that wait on `lease_futex`; see `settled_waiters`.
    pub lease_waiters: AtomicU32,
    reserved_lease: [u64; 6],
    /// For the agent's metrics: WAL flushes in the writer's role.
    pub wal_flushes: AtomicU64,
    /// For the agent's metrics: sends that found the lease expired.
    pub lease_waits: AtomicU64,
    /// The end of a recent commit of a small transaction ([`brake`]); 0 before the first. Set by the library.
    small_commit_lsn: AtomicU64,
    /// All WAL below this position was complete when it was written: it may lie in the last page, above `final_lsn`. Only rises.
    /// Set by the library, under `WALWriteLock`.
    pub complete_lsn: AtomicU64,
    /// For the agent's metrics: records that replay has passed over.
    pub skipped_records: AtomicU64,
    /// Number of processes whose flush is settled, and that wait to have `WALWriteLock` again. Set by the library.
    pub returning_flushes: AtomicU64,
    pub configuration: configuration::Configuration,
    /// Raised before and after each change of `failure`, so it is odd during a change. 0: no read has failed yet.
    failure_sequence: AtomicU64,
    /// Why the last failed read of a relation failed: ASCII, padded with zeros. Set by the agent.
    failure: [AtomicU8; FAILURE_BYTES_MAX],
    /// Set by the library.
    pub answers: answers::Answers,
    pub budgets: budgets::Budgets,
    pub slow_disk: slow_disk::SlowDisk,
    pub dropped_wal: dropped_wal::DroppedWal,
    pub write_behind: write_behind::WriteBehind,
    /// How often the checkpointer writes all changed pages; 0 for never. Set by the agent before PostgreSQL starts.
    pub flush_interval_ms: AtomicU64,
}

const _: () = assert!(core::mem::size_of::<Area>() <= AREA_BYTES);

/// The futex bits (`FUTEX_WAIT_BITSET`) of the flushes that wait for more than `after` writes and at most `last`. With several
/// rounds in flight, the end of one wakes only its own flushes.
pub fn wake_bits(after: u64, last: u64) -> u32 {
    match last.saturating_sub(after) {
        count @ ..32 => ((1u32 << count) - 1).rotate_left((after % 32) as u32),
        _ => u32::MAX,
    }
}

/// How far PostgreSQL has written WAL, as the agent sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// At least this many writes are covered by the positions below. Pass it to [`Area::settle`] once their records are
    /// committed.
    pub sequence: u64,
    pub written_lsn: u64,
    /// Bytes below this no longer change; never above `written_lsn`.
    pub final_lsn: u64,
    /// Timeline of the WAL file that was written last. It may be one write newer than `written_lsn`, so look for an older segment
    /// under this timeline's name first, and then under its parent's.
    pub timeline: u32,
}

/// The library's half: called before and after each WAL write, and before a wait.
impl Area {
    /// Publishes that WAL of `timeline` up to `end_lsn` (exclusive, above 0) is in the page cache.
    ///
    /// Returns whether the caller must ring the doorbell. `final_lsn` becomes the start of the last page of this write:
    /// `XLogWrite` (xlog.c) waits for the insertions below its target, so only the last page can contain half-copied records.
    pub fn publish_write(&self, timeline: u32, end_lsn: u64) -> bool {
        self.written_timeline.store(timeline, Release);
        self.final_lsn.fetch_max((end_lsn - 1) & !(WAL_PAGE_BYTES - 1), Release);
        self.written_lsn.fetch_max(end_lsn, Release);
        self.write_sequence.fetch_add(1, SeqCst);
        // Sequentially consistent with `prepare_sleep`: either this load sees the agent asleep, or the agent's second check sees
        // the new `write_sequence`.
        self.agent_sleeps.load(SeqCst) == 1 && self.agent_sleeps.swap(0, SeqCst) == 1
    }

    /// Number of writes that a WAL flush must wait for if it begins now: all that have returned so far.
    pub fn flush_target(&self) -> u64 {
        self.write_sequence.load(SeqCst)
    }

    /// Whether every complete record in the first `target` writes is durable on a quorum.
    pub fn is_settled(&self, target: u64) -> bool {
        self.settled_sequence.load(SeqCst) >= target
    }

    /// Whether the agent has found this writer fenced.
    pub fn is_fenced(&self) -> bool {
        self.fenced.load(Acquire) != 0
    }

    /// Whether WAL flushes wait for the quorum, and sends for the lease.
    pub fn is_writer(&self) -> bool {
        self.role.load(Acquire) == ROLE_WRITER
    }

    /// Whether tablespaces within PGDATA may be created.
    pub fn allows_tablespaces(&self) -> bool {
        self.tablespaces_allowed.load(Relaxed) != 0
    }

    /// The last reason passed to [`Area::tell_failure`], padded with zeros. `None`: no read has failed, or the reason keeps
    /// changing.
    pub fn failure(&self) -> Option<[u8; FAILURE_BYTES_MAX]> {
        for _ in 0..FAILURE_LOOKS_MAX {
            let sequence = self.failure_sequence.load(Acquire);
            let reason = core::array::from_fn(|place| self.failure[place].load(Relaxed));
            atomic::fence(Acquire);
            if sequence.is_multiple_of(2) && sequence == self.failure_sequence.load(Relaxed) {
                return (sequence != 0).then_some(reason);
            }
            core::hint::spin_loop();
        }
        None
    }
}

/// The agent's half. A returned `true` asks the caller to wake all waiters of the named futex.
impl Area {
    /// Initialises a zeroed area; stores the magic number last.
    pub fn initialise(&self, segment_bytes: u64, agent_pid: u32, role: u32, lease_wait_timeout_ms: u32) {
        self.segment_bytes.store(segment_bytes, Relaxed);
        self.agent_pid.store(agent_pid, Relaxed);
        self.role.store(role, Relaxed);
        self.lease_wait_timeout_ms.store(lease_wait_timeout_ms, Relaxed);
        self.magic.store(MAGIC, Release);
    }

    pub fn written(&self) -> Written {
        // Read the sequence first: the positions read below, and the WAL pages read later, then cover at least that many writes.
        let sequence = self.write_sequence.load(SeqCst);
        let written_lsn = self.written_lsn.load(Acquire);
        let final_lsn = self.final_lsn.load(Acquire).min(written_lsn);
        Written { sequence, written_lsn, final_lsn, timeline: self.written_timeline.load(Acquire) }
    }

    /// Announces that the agent has processed the first `seen_sequence` writes and is about to sleep until the doorbell rings.
    ///
    /// Returns false if PostgreSQL has written more since: the agent must not sleep then.
    pub fn prepare_sleep(&self, seen_sequence: u64) -> bool {
        self.agent_sleeps.store(1, SeqCst);
        if self.write_sequence.load(SeqCst) <= seen_sequence {
            return true;
        }
        self.agent_sleeps.store(0, SeqCst);
        false
    }

    /// Publishes that the first `sequence` WAL writes are durable on a quorum. True: the caller must wake `settled_futex`.
    #[must_use]
    pub fn settle(&self, sequence: u64) -> bool {
        if self.settled_sequence.fetch_max(sequence, SeqCst) >= sequence {
            return false;
        }
        self.settled_futex.fetch_add(1, SeqCst);
        self.settled_waiters.load(SeqCst) != 0
    }

    /// Raises the end of the read lease to `until_ns` (`CLOCK_BOOTTIME`). True: wake `lease_futex`.
    #[must_use]
    pub fn renew_lease(&self, until_ns: u64) -> bool {
        self.lease_until_ns.fetch_max(until_ns, SeqCst);
        if self.lease_waiters.load(SeqCst) == 0 {
            return false;
        }
        self.lease_futex.fetch_add(1, SeqCst);
        true
    }

    /// Publishes why a read of a relation is about to fail, for the error that the client gets. Call it before the block is
    /// marked as failed, and from one thread only. Characters outside ASCII become `?`: PostgreSQL would convert them from an
    /// encoding that the agent does not know.
    pub fn tell_failure(&self, reason: &str) {
        let sequence = self.failure_sequence.load(Relaxed);
        self.failure_sequence.store(sequence + 1, Relaxed);
        atomic::fence(Release);
        let reason = reason.bytes().map(|byte| if byte.is_ascii() { byte } else { b'?' });
        for (place, byte) in self.failure.iter().zip(reason.chain(core::iter::repeat(0))) {
            place.store(byte, Relaxed);
        }
        self.failure_sequence.store(sequence + 2, Release);
    }

    /// Changes the role. The caller wakes `settled_futex` and `lease_futex`.
    pub fn set_role(&self, role: u32) {
        self.role.store(role, SeqCst);
        self.settled_futex.fetch_add(1, SeqCst);
        self.lease_futex.fetch_add(1, SeqCst);
    }

    /// Declares this writer fenced, for good. The caller wakes `settled_futex` and `lease_futex`, then kills PostgreSQL.
    pub fn fence(&self) {
        self.fenced.store(1, SeqCst);
        self.settled_futex.fetch_add(1, SeqCst);
        self.lease_futex.fetch_add(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::mem::offset_of;

    pub fn area() -> Area {
        Area {
            magic: AtomicU64::new(0),
            segment_bytes: AtomicU64::new(0),
            agent_pid: AtomicU32::new(0),
            role: AtomicU32::new(0),
            fenced: AtomicU32::new(0),
            lease_wait_timeout_ms: AtomicU32::new(0),
            replay_hurries: AtomicU32::new(0),
            tablespaces_allowed: AtomicU32::new(0),
            slots_wait_below: AtomicU64::new(0),
            slot_load: AtomicU32::new(0),
            replay_skips: AtomicU32::new(0),
            reserved_agent: [0; 2],
            written_lsn: AtomicU64::new(0),
            final_lsn: AtomicU64::new(0),
            written_timeline: AtomicU32::new(0),
            agent_sleeps: AtomicU32::new(0),
            write_sequence: AtomicU64::new(0),
            rung_at_ns: AtomicU64::new(0),
            allowed_at_ns: AtomicU64::new(0),
            allowed_lsn: AtomicU64::new(0),
            wanted_lsn: AtomicU64::new(0),
            settled_sequence: AtomicU64::new(0),
            settled_futex: AtomicU32::new(0),
            settled_waiters: AtomicU32::new(0),
            flush_delay_us: AtomicU32::new(0),
            wal_page_time_ns: AtomicU32::new(0),
            commit_lsn: AtomicU64::new(0),
            gather_until_ns: AtomicU64::new(0),
            skippable_lsn: AtomicU64::new(0),
            reserved_settled: [0; 2],
            lease_until_ns: AtomicU64::new(0),
            lease_futex: AtomicU32::new(0),
            lease_waiters: AtomicU32::new(0),
            reserved_lease: [0; 6],
            wal_flushes: AtomicU64::new(0),
            lease_waits: AtomicU64::new(0),
            small_commit_lsn: AtomicU64::new(0),
            complete_lsn: AtomicU64::new(0),
            skipped_records: AtomicU64::new(0),
            returning_flushes: AtomicU64::new(0),
            configuration: configuration::Configuration::default(),
            failure_sequence: AtomicU64::new(0),
            failure: [const { AtomicU8::new(0) }; FAILURE_BYTES_MAX],
            answers: answers::Answers::default(),
            budgets: budgets::Budgets::default(),
            slow_disk: slow_disk::SlowDisk::default(),
            dropped_wal: dropped_wal::DroppedWal::default(),
            write_behind: write_behind::WriteBehind::default(),
            flush_interval_ms: AtomicU64::new(0),
        }
    }

    /// The offsets are the format: `docs/formats/vfs-area.md` lists the same numbers.
    #[test]
    fn offsets_are_those_of_the_format() {
        let offsets = [
            (0, offset_of!(Area, magic)),
            (8, offset_of!(Area, segment_bytes)),
            (16, offset_of!(Area, agent_pid)),
            (20, offset_of!(Area, role)),
            (24, offset_of!(Area, fenced)),
            (28, offset_of!(Area, lease_wait_timeout_ms)),
            (32, offset_of!(Area, replay_hurries)),
            (36, offset_of!(Area, tablespaces_allowed)),
            (40, offset_of!(Area, slots_wait_below)),
            (48, offset_of!(Area, slot_load)),
            (52, offset_of!(Area, replay_skips)),
            (64, offset_of!(Area, written_lsn)),
            (72, offset_of!(Area, final_lsn)),
            (80, offset_of!(Area, written_timeline)),
            (84, offset_of!(Area, agent_sleeps)),
            (88, offset_of!(Area, write_sequence)),
            (96, offset_of!(Area, rung_at_ns)),
            (104, offset_of!(Area, allowed_at_ns)),
            (112, offset_of!(Area, allowed_lsn)),
            (120, offset_of!(Area, wanted_lsn)),
            (128, offset_of!(Area, settled_sequence)),
            (136, offset_of!(Area, settled_futex)),
            (140, offset_of!(Area, settled_waiters)),
            (144, offset_of!(Area, flush_delay_us)),
            (148, offset_of!(Area, wal_page_time_ns)),
            (152, offset_of!(Area, commit_lsn)),
            (160, offset_of!(Area, gather_until_ns)),
            (168, offset_of!(Area, skippable_lsn)),
            (192, offset_of!(Area, lease_until_ns)),
            (200, offset_of!(Area, lease_futex)),
            (204, offset_of!(Area, lease_waiters)),
            (256, offset_of!(Area, wal_flushes)),
            (264, offset_of!(Area, lease_waits)),
            (272, offset_of!(Area, small_commit_lsn)),
            (280, offset_of!(Area, complete_lsn)),
            (288, offset_of!(Area, skipped_records)),
            (296, offset_of!(Area, returning_flushes)),
            (304, offset_of!(Area, configuration)),
            (320, offset_of!(Area, failure_sequence)),
            (328, offset_of!(Area, failure)),
            (1352, offset_of!(Area, answers)),
            (3400, offset_of!(Area, budgets)),
            (3464, offset_of!(Area, slow_disk)),
            (3488, offset_of!(Area, dropped_wal)),
            (3560, offset_of!(Area, write_behind)),
            (3696, offset_of!(Area, flush_interval_ms)),
            (3704, size_of::<Area>()),
        ];
        for (expected, actual) in offsets {
            assert_eq!(expected, actual);
        }
    }

    /// The last page of a write may contain half-copied records, even if the write ends exactly at the end of the page.
    #[test]
    fn last_page_of_a_write_is_not_final() {
        for (end_lsn, final_lsn) in
            [(1, 0), (8191, 0), (8192, 0), (8193, 8192), (16384, 8192), (0x100_2000, 0x100_0000)]
        {
            let area = area();
            area.publish_write(1, end_lsn);
            let expected = Written { sequence: 1, written_lsn: end_lsn, final_lsn, timeline: 1 };
            assert_eq!(expected, area.written(), "{end_lsn}");
        }
    }

    /// XLogWrite writes the same last page again; a shorter write must not lower a position.
    #[test]
    fn positions_only_rise() {
        let area = area();
        area.publish_write(1, 32768);
        area.publish_write(2, 16384);
        assert_eq!(Written { sequence: 2, written_lsn: 32768, final_lsn: 24576, timeline: 2 }, area.written());
        assert!(!area.settle(0));
        area.settled_waiters.store(1, SeqCst);
        assert!(area.settle(100));
        assert!(!area.settle(50));
        assert_eq!(100, area.settled_sequence.load(SeqCst));
    }

    /// XLogWrite writes the last page again with one more record in it. The flush of that record must not count as settled
    /// because the end of the page was settled before, and the agent must be woken for it.
    #[test]
    fn rewriting_the_same_page_is_a_new_write() {
        let area = area();
        area.publish_write(1, 8192);
        let seen = area.written().sequence;
        assert!(!area.settle(seen));
        assert!(area.is_settled(area.flush_target()));
        assert!(area.prepare_sleep(seen));
        assert!(area.publish_write(1, 8192), "the doorbell rings");
        assert!(!area.is_settled(area.flush_target()));
        assert!(!area.prepare_sleep(seen));
    }

    /// `publish_write` raises `final_lsn` before `written_lsn`. The agent may look in between, and must not take bytes for
    /// written that are not.
    #[test]
    fn final_never_exceeds_written() {
        let area = area();
        area.written_lsn.store(8192, SeqCst);
        area.final_lsn.store(65536, SeqCst);
        assert_eq!(8192, area.written().final_lsn);
    }

    #[test]
    fn settling_wakes_each_of_its_flushes_and_no_later_one_in_flight() {
        for (after, count) in (0..70).flat_map(|after| (1..70).map(move |count| (after, count))) {
            for target in after + 1..=after + count.max(32) {
                let is_woken = wake_bits(after, after + count) & wake_bits(target - 1, target) != 0;
                assert_eq!(target <= after + count, is_woken, "{after} {count} {target}");
            }
        }
    }

    /// The first write wakes the agent; further writes find that it was already called.
    #[test]
    fn doorbell_rings_once_per_sleep() {
        let area = area();
        assert!(!area.publish_write(1, 8192), "the agent is awake");
        assert!(!area.prepare_sleep(0), "the first write is unseen");
        assert!(area.prepare_sleep(1));
        assert!(area.publish_write(1, 16384));
        assert!(!area.publish_write(1, 24576));
    }

    /// A client gets the reason of the newest failure, without the rest of a longer, older one.
    #[test]
    fn newest_failure_reason_replaces_older_ones() {
        let area = area();
        assert_eq!(None, area.failure());
        area.tell_failure(core::str::from_utf8(&[b'x'; 2000]).unwrap());
        assert_eq!(Some([b'x'; FAILURE_BYTES_MAX]), area.failure());
        area.tell_failure("no \u{e4}nswer");
        let mut expected = [0; FAILURE_BYTES_MAX];
        expected[..10].copy_from_slice(b"no ??nswer");
        assert_eq!(Some(expected), area.failure());
    }

    /// A wake is a system call: a renewal makes none if no process waits.
    #[test]
    fn lease_renewal_wakes_only_waiters() {
        let area = area();
        assert!(!area.renew_lease(5));
        area.lease_waiters.store(1, SeqCst);
        assert!(area.renew_lease(6));
        assert!(area.renew_lease(4));
        assert_eq!(6, area.lease_until_ns.load(SeqCst));
    }
}
