//! The kind of file behind each descriptor of this process. A forked child inherits a copy of the table, as it inherits the
//! descriptors.

use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use vfs_abi::blocks::FileRef;

/// Descriptors at and above this number are not tracked: opening a WAL segment or a relation there fails (`EMFILE`), other files
/// count as [`Entry::Unknown`]. PostgreSQL uses at most `max_files_per_process` (1,000 by default) and a few more.
pub const CAPACITY: usize = 65_536;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Not opened by an intercepted call, or a file outside PGDATA.
    Unknown,
    /// A file or directory in PGDATA that is neither a WAL segment nor tracked by the block map.
    Local,
    /// A file that counts towards the budget of temporary files.
    Temporary,
    /// A free-space map that counts towards the budget of those.
    FreeSpaceMap,
    /// A socket that this process has connected: its peer is a server, not a client.
    Outbound,
    /// The doorbell or the agent's pipe, which PostgreSQL may not close.
    Own,
    /// A WAL segment.
    Wal(WalFile),
    /// A relation file that the block map tracks.
    Relation(FileRef),
    /// A file of an SLRU that the block map tracks.
    Slru(FileRef),
}

/// An open WAL segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalFile {
    /// The PostgreSQL timeline in the file's name.
    pub timeline: u32,
    /// First log position of the segment; a multiple of the segment size, at least 1 MiB.
    pub start_lsn: u64,
    /// Opened with `O_SYNC` or `O_DSYNC` (`wal_sync_method = open_datasync`): each write is a flush.
    pub synchronous: bool,
}

// The low 20 bits of a segment's start are zero, since segments have at least 1 MiB: they hold the tag. The slot of a relation is
// shifted by as many bits.
const TAG_BITS: u64 = (1 << 20) - 1;
const TAG_LOCAL: u64 = 1;
const TAG_OUTBOUND: u64 = 2;
const TAG_OWN: u64 = 3;
const TAG_WAL: u64 = 4;
const TAG_WAL_SYNCHRONOUS: u64 = 5;
const TAG_RELATION: u64 = 6;
const TAG_TEMPORARY: u64 = 7;
const TAG_SLRU: u64 = 8;
const TAG_FREE_SPACE_MAP: u64 = 9;

// 768 KiB of zero pages. A process touches only the pages of descriptors that it uses.
static STATE: [AtomicU64; CAPACITY] = [const { AtomicU64::new(0) }; CAPACITY];
/// Timeline of a WAL segment, incarnation of a relation.
static DETAIL: [AtomicU32; CAPACITY] = [const { AtomicU32::new(0) }; CAPACITY];

fn slot(fd: i32) -> Option<usize> {
    usize::try_from(fd).ok().filter(|slot| *slot < CAPACITY)
}

/// Whether the table has room for `fd`.
pub fn can_track(fd: i32) -> bool {
    slot(fd).is_some()
}

pub fn get(fd: i32) -> Entry {
    let Some(slot) = slot(fd) else { return Entry::Unknown };
    let state = STATE[slot].load(Relaxed);
    let wal = |synchronous| {
        Entry::Wal(WalFile { timeline: DETAIL[slot].load(Relaxed), start_lsn: state & !TAG_BITS, synchronous })
    };
    let file = || FileRef { slot: (state >> TAG_BITS.count_ones()) as u32, incarnation: DETAIL[slot].load(Relaxed) };
    match state & TAG_BITS {
        TAG_LOCAL => Entry::Local,
        TAG_TEMPORARY => Entry::Temporary,
        TAG_FREE_SPACE_MAP => Entry::FreeSpaceMap,
        TAG_OUTBOUND => Entry::Outbound,
        TAG_OWN => Entry::Own,
        TAG_WAL => wal(false),
        TAG_WAL_SYNCHRONOUS => wal(true),
        TAG_RELATION => Entry::Relation(file()),
        TAG_SLRU => Entry::Slru(file()),
        _ => Entry::Unknown,
    }
}

/// The tracked file behind `fd`. Every read asks for it.
#[inline]
pub fn relation(fd: i32) -> Option<FileRef> {
    match get(fd) {
        Entry::Relation(file) | Entry::Slru(file) => Some(file),
        _ => None,
    }
}

#[inline]
pub fn is_slru(fd: i32) -> bool {
    matches!(get(fd), Entry::Slru(_))
}

/// Records the kind of file behind `fd`.
pub fn set(fd: i32, entry: Entry) {
    let Some(slot) = slot(fd) else { return };
    let state = match entry {
        Entry::Unknown => 0,
        Entry::Local => TAG_LOCAL,
        Entry::Temporary => TAG_TEMPORARY,
        Entry::FreeSpaceMap => TAG_FREE_SPACE_MAP,
        Entry::Outbound => TAG_OUTBOUND,
        Entry::Own => TAG_OWN,
        Entry::Relation(file) | Entry::Slru(file) => {
            let tag = if matches!(entry, Entry::Slru(_)) { TAG_SLRU } else { TAG_RELATION };
            DETAIL[slot].store(file.incarnation, Relaxed);
            u64::from(file.slot) << TAG_BITS.count_ones() | tag
        }
        Entry::Wal(file) => {
            DETAIL[slot].store(file.timeline, Relaxed);
            file.start_lsn | if file.synchronous { TAG_WAL_SYNCHRONOUS } else { TAG_WAL }
        }
    };
    STATE[slot].store(state, Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip() {
        let wal = |synchronous| Entry::Wal(WalFile { timeline: 7, start_lsn: 0x12_3450_0000, synchronous });
        let relation = Entry::Relation(FileRef { slot: (1 << 22) - 1, incarnation: u32::MAX });
        for entry in [
            relation,
            Entry::Slru(FileRef { slot: 5, incarnation: 3 }),
            wal(false),
            wal(true),
            Entry::Local,
            Entry::Temporary,
            Entry::FreeSpaceMap,
            Entry::Outbound,
            Entry::Own,
            Entry::Unknown,
        ] {
            set(4000, entry);
            assert_eq!(entry, get(4000));
        }
    }

    #[test]
    fn numbers_out_of_range_are_unknown() {
        for fd in [-1, 65_536, i32::MAX] {
            set(fd, Entry::Local);
            assert_eq!(Entry::Unknown, get(fd));
            assert!(!can_track(fd));
        }
        assert!(can_track(65_535));
    }
}
