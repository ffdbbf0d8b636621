//! `disk.toml`, and the rules that divide a compute's disk between the cache, WAL and temporary files.
//!
//! Pure but for reading the file. `agent/disk_watch.rs` applies the limits, and `docs/reference/compute.md` explains them.

use std::{io, path::Path};

use serde::Deserialize;
use vfs_abi::budgets::WalLimits;

use crate::page_service_config::CACHE_BYTES_MIN;

/// Beside the configuration file. Not in it, because an older engine would refuse that file.
const FILE: &str = "disk.toml";
/// The bytes that `data_dir` may take of a disk that it shares with others. Only the platform knows it, at the agent's start.
const SHARE_VARIABLE: &str = "LAKEBASE_DISK_SHARE_BYTES";

/// With less WAL than this, a load would do little but wait for checkpoints.
const WAL_BYTES_MIN: u64 = 128 << 20;
const WAL_SEGMENTS_MIN: u64 = 8;
/// Only the smallest disks lower the budget below this, since WAL takes it all the same: new lakebases have segments of 64 MiB.
/// The log's own size of segments is not known yet when the disk is divided.
const WAL_BYTES_RESERVED: u64 = WAL_SEGMENTS_MIN * (64 << 20);
const TEMPORARY_BYTES_MIN: u64 = 1 << 20;
/// Nothing grows beyond its budget into the last sixth of a shared disk. By default a kubelet evicts pods below 15 %.
const SHARED_FREE_DIVISOR: u64 = 6;

/// The contents of [`FILE`]. Unknown keys are ignored, for the same reason for which the file exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
struct Declared {
    wal_bytes: u64,
    temporary_bytes: u64,
    /// For all else: logs, free-space maps, transaction status.
    other_bytes: u64,
    /// Whether the WAL that slots keep may also take the room that is to spare.
    wal_may_grow: bool,
    /// The same for temporary files.
    temporary_may_grow: bool,
}

/// The budgets, lowered to what the disk has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskBudgets {
    declared: Declared,
    /// 0 if the cache has no limit.
    pub cache_bytes: u64,
    pub wal_bytes: u64,
    pub temporary_bytes: u64,
    /// The most that these three may take together.
    room_bytes: u64,
    /// On a shared disk: the bytes that stay free for others.
    kept_free_bytes: Option<u64>,
}

/// The state of the disk at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// Start of the oldest segment in `pg_wal`.
    pub oldest_lsn: u64,
    /// Redo position of the last checkpoint or restartpoint.
    pub redo_lsn: u64,
    pub segment_bytes: u64,
    pub wal_bytes: u64,
    pub temporary_bytes: u64,
    /// Free bytes of the file system.
    pub available_bytes: u64,
    pub is_writer: bool,
}

impl DiskBudgets {
    /// Reads the file beside `config_file`; `None` if there is none. `disk_bytes` is the size of the file system.
    ///
    /// # Errors
    /// Says what is wrong with the file or the variable.
    pub fn load(config_file: &Path, cache_bytes: u64, disk_bytes: u64) -> Result<Option<Self>, String> {
        let declared = match std::fs::read_to_string(config_file.with_file_name(FILE)) {
            Ok(text) => member_files::from_toml(&text).map_err(|error| format!("{FILE}: {error}"))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("{FILE}: {error}")),
        };
        let share = std::env::var(SHARE_VARIABLE).ok().map(|text| text.parse::<u64>());
        let share = share.transpose().map_err(|error| format!("{SHARE_VARIABLE}: {error}"))?;
        Ok(Some(Self::fitted(declared, cache_bytes, disk_bytes, share)))
    }

    /// Where the disk is too small, WAL keeps its minimum. The cache gives way down to half of what is left, and temporary files
    /// down to half of the rest. A `share` of 0 is one whose size is unknown.
    fn fitted(declared: Declared, cache_bytes: u64, disk_bytes: u64, share: Option<u64>) -> Self {
        let own_bytes = share.filter(|share| *share > 0).map_or(disk_bytes, |share| share.min(disk_bytes));
        let room_bytes = own_bytes - declared.other_bytes.min(own_bytes / 4);
        let part = |wanted: u64, others: u64, room: u64| wanted.min(room.saturating_sub(others).max(room / 2));
        // An imported lakebase usually has segments of 16 MiB, with which it fits on a disk that is too small for the reserve.
        let reserved_wal = declared.wal_bytes.min(WAL_BYTES_RESERVED).min(room_bytes / 3 * 2).max(WAL_BYTES_MIN);
        let more_wal = declared.wal_bytes.saturating_sub(reserved_wal);
        // A disk that is too small even for that WAL still serves a compute that writes little.
        let left = room_bytes.saturating_sub(reserved_wal).max(room_bytes / 3);
        let others = more_wal.saturating_add(declared.temporary_bytes);
        let cache_bytes = part(cache_bytes, others, left).max(cache_bytes.min(CACHE_BYTES_MIN));
        let rest = left.saturating_sub(cache_bytes);
        let temporary_bytes = part(declared.temporary_bytes, more_wal, rest).max(TEMPORARY_BYTES_MIN);
        let wal_bytes = reserved_wal + more_wal.min(rest.saturating_sub(temporary_bytes));
        let kept_free_bytes = share.map(|_| disk_bytes / SHARED_FREE_DIVISOR);
        Self { declared, cache_bytes, wal_bytes, temporary_bytes, room_bytes, kept_free_bytes }
    }

    /// The most that a slot may keep by default. It has to become invalid before statements wait for it, since it would never
    /// reach its limit while they wait.
    pub fn slot_bytes_max(&self) -> u64 {
        self.wal_bytes * 2 / 3
    }

    /// The limits of WAL, and the most bytes of temporary files.
    pub fn limits(&self, usage: Usage) -> (WalLimits, u64) {
        let segment = usage.segment_bytes;
        let segments = (self.wal_bytes / segment).max(WAL_SEGMENTS_MIN);
        let budget = segments * segment;
        let (wal, temporary) = (budget.max(usage.wal_bytes), self.temporary_bytes.max(usage.temporary_bytes));
        let spare = |cache: u64| self.room_bytes.saturating_sub(cache + wal + temporary);
        let spare = match self.kept_free_bytes {
            Some(kept) => spare(self.cache_bytes).min(usage.available_bytes.saturating_sub(kept)),
            // The cache shrinks by itself when the file system runs full.
            None => spare(self.cache_bytes / 8),
        };
        // A replica can leave its WAL with the safekeepers.
        let wal_max = if self.declared.wal_may_grow && usage.is_writer { wal + spare } else { budget };
        let temporary_max = if self.declared.temporary_may_grow { temporary + spare } else { self.temporary_bytes };
        let end = usage.oldest_lsn.saturating_add(wal_max).min(usage.redo_lsn + budget);
        let full_lsn = end - end % segment - segment;
        let limits = WalLimits {
            // Later than PostgreSQL's own checkpoint by `max_wal_size`, which is half of a default budget.
            checkpoint_lsn: usage.redo_lsn - usage.redo_lsn % segment + budget / 8 * 5,
            bulk_lsn: full_lsn - segments / 8 * segment,
            full_lsn,
        };
        (limits, temporary_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const FIXED: Declared = Declared {
        wal_bytes: 2048 * MIB,
        temporary_bytes: 256 * MIB,
        other_bytes: 512 * MIB,
        wal_may_grow: false,
        temporary_may_grow: false,
    };
    const GROWING: Declared = Declared { wal_may_grow: true, temporary_may_grow: true, ..FIXED };
    /// A slot keeps the WAL from 1 GiB on.
    const USAGE: Usage = Usage {
        oldest_lsn: 1024 * MIB,
        redo_lsn: 2560 * MIB + 40,
        segment_bytes: 16 * MIB,
        wal_bytes: 1600 * MIB,
        temporary_bytes: 0,
        available_bytes: 30_000 * MIB,
        is_writer: true,
    };

    #[test]
    fn budgets_are_lowered_to_the_disk_or_to_the_share_of_it() {
        for (disk, share, expected) in [
            (3840, None, [1024, 2048, 256]),
            (60_000, Some(0), [1024, 2048, 256]),
            (3700, None, [1024, 1908, 256]),
            (60_000, Some(2048), [512, 768, 256]),
            (60_000, Some(1024), [128, 576, 64]),
            (60_000, Some(512), [64, 288, 32]),
        ] {
            let fitted = DiskBudgets::fitted(FIXED, 1024 * MIB, disk * MIB, share.map(|mib| mib * MIB));
            let found = [fitted.cache_bytes, fitted.wal_bytes, fitted.temporary_bytes].map(|bytes| bytes / MIB);
            assert_eq!(expected, found, "{disk} {share:?}");
        }
    }

    /// Regression: under a limit of 1 GiB, WAL got a budget of 256 MiB, and took eight segments of 64 MiB.
    #[test]
    fn lowered_budgets_fit_the_limit_with_large_segments() {
        let usage = Usage { segment_bytes: 64 * MIB, oldest_lsn: 2560 * MIB, wal_bytes: 0, ..USAGE };
        for limit_mib in (1024..4096).step_by(7) {
            let budgets = DiskBudgets::fitted(FIXED, 256 * MIB, u64::MAX, Some(limit_mib * MIB));
            let (wal, temporary) = budgets.limits(usage);
            let wal_bytes = wal.full_lsn + usage.segment_bytes - usage.oldest_lsn;
            assert!(budgets.cache_bytes + wal_bytes + temporary <= (limit_mib - 256) * MIB, "{limit_mib}");
        }
    }

    #[test]
    fn only_budgets_that_nobody_declared_take_spare_room() {
        let nearly_full = Usage { available_bytes: 10_100 * MIB, ..USAGE };
        for (what, declared, disk, share, usage, expected) in [
            ("declared", FIXED, 60_000, Some(0), USAGE, [3056, 256]),
            ("a large shared disk", GROWING, 60_000, Some(0), USAGE, [4592, 20_256]),
            ("a replica", GROWING, 60_000, Some(0), Usage { is_writer: false, ..USAGE }, [3056, 20_256]),
            ("a nearly full shared disk", GROWING, 60_000, Some(0), nearly_full, [3152, 356]),
            ("a share with 160 MiB to spare", GROWING, 60_000, Some(4000), USAGE, [3216, 416]),
            ("a volume, whose cache gives way", GROWING, 3840, None, USAGE, [3952, 1152]),
        ] {
            let budgets = DiskBudgets::fitted(declared, 1024 * MIB, disk * MIB, share.map(|mib| mib * MIB));
            let (wal, temporary) = budgets.limits(usage);
            assert_eq!(expected, [wal.full_lsn / MIB, temporary / MIB], "{what}");
        }
    }

    /// Otherwise a writer would wait for ever: right after a checkpoint, or for a slot that never reaches its limit.
    #[test]
    fn writers_have_room_after_a_checkpoint_and_beyond_the_limit_of_slots() {
        for wal_mib in (128..4096).step_by(7) {
            let budgets = DiskBudgets::fitted(Declared { wal_bytes: wal_mib * MIB, ..FIXED }, 0, u64::MAX, None);
            let usage = Usage { redo_lsn: USAGE.oldest_lsn + 16 * MIB - 8, wal_bytes: 0, ..USAGE };
            let (wal, _) = budgets.limits(usage);
            assert!(usage.redo_lsn < wal.checkpoint_lsn && wal.checkpoint_lsn <= wal.bulk_lsn, "{wal_mib}");
            let kept_segments = budgets.slot_bytes_max() / (16 * MIB);
            assert!((wal.bulk_lsn - usage.oldest_lsn) / (16 * MIB) > kept_segments, "{wal_mib}");
        }
    }
}
