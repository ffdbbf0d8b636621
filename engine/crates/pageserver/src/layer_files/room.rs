//! Room on the local disk. Every file is reserved before it is written, so the files together stay below `cache_bytes`.
//!
//! Copies of uploaded layers are evicted to make room. Everything else becomes such a copy by an upload, which needs no room: so
//! nothing waits for ever while object storage answers.

use std::io;

use super::LayerFiles;
use crate::data_dir::free_bytes;

/// File systems give room in blocks of this size.
const BLOCK_BYTES: u64 = 4096;

/// One part in this many of the limit is left to directories, and to the small files beside the layers.
const DIRECTORY_SHARE: u64 = 64;

/// The local disk has no room for a file.
#[derive(Debug, thiserror::Error)]
pub enum NoRoom {
    /// There is not enough space, even after evicting all copies of uploaded layers.
    #[error(
        "{wanted} bytes are needed on the local disk, {free} are free, and copies of uploaded layers take {idle}: enlarge the disk, or move data_dir to a larger one"
    )]
    Full {
        /// Bytes that are needed.
        wanted: u64,
        /// Free bytes of the file system.
        free: u64,
        /// Bytes of local copies that could be evicted.
        idle: u64,
    },
    /// The file would exceed the limit, even after evicting all copies of uploaded layers.
    #[error(
        "{wanted} bytes are needed on the local disk, and layers on their way to or from object storage take {held} of cache_bytes: check object storage, or raise cache_bytes"
    )]
    Limit {
        /// Bytes that are needed.
        wanted: u64,
        /// Bytes that cannot be evicted.
        held: u64,
    },
    /// The file system does not report its free space.
    #[error("free space of the local disk: {0}")]
    Unknown(#[from] io::Error),
}

/// What a file is written for. Waiting must not stop the shard for good, so a file that can never fit may exceed the limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A copy of an object. It never exceeds the limit.
    Fetch,
    /// A frozen layer. It may take the free space that the others leave, and exceeds the limit only as the only file.
    Flush,
    /// A compacted layer, or one from a backup. It exceeds the limit only as the only file.
    Upload,
    /// A piece of a copied database. It may exceed the limit beside the layers that wait, since their uploads come after its own.
    CopiedPages,
}

/// Room for files that are being written, until it is dropped.
#[must_use]
pub struct Reservation<'a> {
    files: &'a LayerFiles,
    purpose: Purpose,
    bytes: u64,
}

impl Reservation<'_> {
    /// Adds room for `bytes`, after the room so far is used up. Evicts the least recently used copies if necessary, but none if that
    /// would not be enough.
    ///
    /// # Errors
    /// There is no room.
    pub fn grow(&mut self, bytes: u64) -> Result<(), NoRoom> {
        let (files, bytes) = (self.files, on_disk(bytes));
        let (taken, idle) = (files.taken_bytes(), files.idle_bytes());
        let (held, reserved_by_others) = (taken - idle, files.reserved_bytes.get() - self.bytes);
        let may_exceed = match self.purpose {
            Purpose::Fetch => false,
            Purpose::Flush | Purpose::Upload => held == self.bytes,
            Purpose::CopiedPages => reserved_by_others == 0,
        };
        if held + bytes > files.limit && !may_exceed {
            return Err(NoRoom::Limit { wanted: bytes, held });
        }
        // The file system may be smaller than the limit, or shared. It does not know yet what the others are about to write.
        let is_flush = self.purpose == Purpose::Flush;
        let wanted = bytes + reserved_by_others + if is_flush { 0 } else { files.kept_free };
        let free = free_bytes(&files.directory.path)?;
        // A frozen layer is tried anyway: its file is often a fraction of its size in memory.
        if free + idle < wanted && !is_flush {
            return Err(NoRoom::Full { wanted, free, idle });
        }
        files.evict((taken + bytes).saturating_sub(files.limit).max(wanted.saturating_sub(free)));
        files.reserved_bytes.update(|reserved| reserved + bytes);
        self.bytes += bytes;
        Ok(())
    }

    /// Whether other files are being written or fetched, whose room will soon be free or evictable.
    pub fn has_others(&self) -> bool {
        self.files.reserved_bytes.get() > self.bytes
    }

    /// Gives up the room of a finished file of `bytes`, which the caller adds to the files at once.
    pub fn hand_over(&mut self, bytes: u64) {
        let bytes = on_disk(bytes).min(self.bytes);
        self.files.reserved_bytes.update(|reserved| reserved - bytes);
        self.bytes -= bytes;
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.files.reserved_bytes.update(|reserved| reserved - self.bytes);
    }
}

/// The room that a file of `bytes` takes.
pub fn on_disk(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// The room for layer files within `cache_bytes`, of which 0 means no limit.
pub(super) fn limit_of(cache_bytes: u64) -> u64 {
    if cache_bytes == 0 { u64::MAX } else { cache_bytes - cache_bytes / DIRECTORY_SHARE }
}

impl LayerFiles {
    /// Makes room for a file of `bytes`, as [`Reservation::grow`] does.
    ///
    /// # Errors
    /// There is no room.
    pub fn reserve(&self, bytes: u64, purpose: Purpose) -> Result<Reservation<'_>, NoRoom> {
        let mut reservation = Reservation { files: self, purpose, bytes: 0 };
        reservation.grow(bytes).map(|()| reservation)
    }

    /// Evicts copies until the files are below the limit: after a start with a lower one, or the upload of a file that exceeded it.
    pub fn trim(&self) {
        self.evict(self.taken_bytes().saturating_sub(self.limit));
    }

    /// Evicts local copies until `bytes` are freed, the least recently used first. Returns the number of freed bytes.
    pub fn evict(&self, bytes: u64) -> u64 {
        let mut gone = 0;
        while gone < bytes {
            let layer = {
                let mut entries = self.entries.borrow_mut();
                let idle = entries.iter_mut().filter(|(_, entry)| entry.is_idle());
                let Some((layer, entry)) = idle.min_by_key(|(_, entry)| entry.used) else { break };
                entry.is_local = false;
                entry.open = None;
                gone += on_disk(entry.bytes);
                *layer
            };
            self.remove_file(layer);
            self.metrics.evictions.inc();
        }
        gone
    }

    /// Room of the local files, and of those that are being fetched or written.
    pub(super) fn taken_bytes(&self) -> u64 {
        let entries = self.entries.borrow();
        let local = entries.values().filter(|entry| entry.is_local);
        local.map(|entry| on_disk(entry.bytes)).sum::<u64>() + self.reserved_bytes.get()
    }

    fn idle_bytes(&self) -> u64 {
        self.entries.borrow().values().filter(|entry| entry.is_idle()).map(|entry| on_disk(entry.bytes)).sum()
    }
}
