//! File slots and chunks, which the map's lock protects. Under the lock, block words change only when a chunk is taken or given
//! back.

use core::ops::Range;

use super::{
    BlockMap, Plant, Signals,
    directory::{Entry, Location},
    layout::{CHUNK_BLOCKS, CHUNK_EXTENTS, FILE_BLOCKS_MAX, chunk, narrow, slot, wide},
    sync::{
        AtomicU32,
        Ordering::{Acquire, Relaxed, Release, SeqCst},
    },
    word::{Kind, Word},
};

/// `MAIN_FORKNUM` and `INIT_FORKNUM` (relpath.h).
pub const MAIN_FORK: u32 = 0;
pub const INIT_FORK: u32 = 3;

/// Name of a relation file: one segment of one fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FileKey {
    /// OID of the tablespace: 1663 `pg_default`, 1664 `pg_global`.
    pub tablespace: u32,
    /// OID of the database; 0 for `global/`.
    pub database: u32,
    /// Number in the file's name (`relfilenode`).
    pub relation: u32,
    /// 0 main, 2 visibility map, 3 init. Forks of the free-space map (1) are not tracked.
    pub fork: u32,
    /// Number of the segment of 1 GiB.
    pub segment: u32,
}

/// Reference to a file in the map, valid as long as the file exists: a reused slot has another incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FileRef {
    /// Below `files_max`.
    pub slot: u32,
    /// Always odd: the slot is in use.
    pub incarnation: u32,
}

/// The map has no room: the agent sized it for fewer files or chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapFull {
    #[error("the block map is full: {0} files")]
    Files(u32),
    #[error("the block map is full: {0} chunks of 1 MiB")]
    Chunks(u32),
    #[error("a relation file of {0} blocks is longer than 1 GiB")]
    FileTooLong(u32),
}

impl FileKey {
    fn hash(&self) -> u32 {
        // Multiply by odd numbers and fold. File numbers are consecutive, so the low bits alone would spread well, too.
        let mut value = self.relation.wrapping_mul(0x9E37_79B1) ^ self.database.wrapping_mul(0x85EB_CA6B);
        value ^= self.segment.wrapping_mul(0xC2B2_AE35) ^ self.fork.wrapping_mul(0x27D4_EB2F) ^ self.tablespace;
        value ^ value >> 15
    }
}

/// Guard of the map's lock, a futex word with the usual three values. Dropping the guard frees the lock.
pub(super) struct Locked<'m, 'a, S: Signals> {
    map: &'m BlockMap<'a>,
    signals: &'m S,
}

const FREE: u32 = 0;
const HELD: u32 = 1;
const CONTENDED: u32 = 2;
/// How often a process that must not wait looks at the lock: about a microsecond, in which a running holder takes a chunk.
const LOCK_LOOKS: u32 = if cfg!(feature = "loom") { 1 } else { 64 };

impl<S: Signals> Drop for Locked<'_, '_, S> {
    fn drop(&mut self) {
        let word = self.map.narrow(narrow::LOCK);
        if word.swap(FREE, SeqCst) == CONTENDED {
            self.signals.wake_all(word);
        }
    }
}

impl<'a> BlockMap<'a> {
    /// Takes the lock. It is held for microseconds, or for one unlink. If a process is killed while it holds the lock, the
    /// postmaster ends the whole server, and the map goes with it. The lock then stays taken while the agent lives on: while a
    /// server runs, the agent uses only [`BlockMap::try_lock`].
    fn lock<'m, S: Signals>(&'m self, signals: &'m S) -> Locked<'m, 'a, S> {
        self.try_lock(signals).unwrap_or_else(|| {
            let word = self.narrow(narrow::LOCK);
            while word.swap(CONTENDED, SeqCst) != FREE {
                signals.wait(word, CONTENDED);
            }
            Locked { map: self, signals }
        })
    }

    /// Takes the lock if it is free within a moment.
    pub(super) fn try_lock<'m, S: Signals>(&'m self, signals: &'m S) -> Option<Locked<'m, 'a, S>> {
        let taken = (0..LOCK_LOOKS).any(|look| {
            if look > 0 {
                core::hint::spin_loop();
            }
            self.narrow(narrow::LOCK).compare_exchange(FREE, HELD, SeqCst, Relaxed).is_ok()
        });
        // Create the guard only if the lock was taken: dropping it frees the lock.
        taken.then(|| Locked { map: self, signals })
    }

    pub(super) fn slot_word(&self, slot: u32, field: usize) -> &'a AtomicU32 {
        self.narrow(self.layout.slots() + slot as usize * slot::WORDS + field)
    }

    pub(super) fn chunk_word(&self, chunk: u32, field: usize) -> &'a AtomicU32 {
        self.narrow(self.layout.chunk_heads() + chunk as usize * chunk::WORDS + field)
    }

    /// The word of block `index` of a chunk.
    pub(super) fn chunk_block(&self, chunk: u32, index: u32) -> &'a AtomicU32 {
        self.narrow(self.layout.blocks() + chunk as usize * CHUNK_BLOCKS as usize + index as usize)
    }

    /// Makes these blocks of a chunk absent, and the others pinned. The caller holds the lock.
    fn reset_blocks(&self, chunk: u32, absent: &Range<u32>) {
        for index in 0..CHUNK_BLOCKS {
            // Continue the versions of the chunk's last owner, so that late replies to requests of that owner do not match.
            let kind = if absent.contains(&index) { Kind::Absent } else { Kind::Pinned };
            let word = self.chunk_block(chunk, index);
            let old = Word(word.load(Relaxed));
            if old.kind() != kind || old.is_spilled() {
                // A process that still looks at the chunk for its last owner, and sees this word, must see the reclaim, too.
                word.store(old.next(kind).without_flags().0, Release);
            }
        }
    }

    fn bucket(&self, key: &FileKey) -> &'a AtomicU32 {
        let index = key.hash() as usize & (self.layout.bucket_count() - 1);
        self.narrow(self.layout.buckets() + index)
    }

    /// Whether the slot still holds the file that this reference was made for.
    pub fn is_current(&self, file: FileRef) -> bool {
        self.slot_word(file.slot, slot::INCARNATION).load(Acquire) == file.incarnation
    }

    /// Name of the file in a slot. Reliable only if the caller knows that the slot is in use; otherwise a hint.
    pub fn key_of(&self, slot: u32) -> FileKey {
        let field = |field| self.slot_word(slot, field).load(Acquire);
        FileKey {
            tablespace: field(slot::TABLESPACE),
            database: field(slot::DATABASE),
            relation: field(slot::RELATION),
            fork: field(slot::FORK),
            segment: field(slot::SEGMENT),
        }
    }

    /// All files of the map, each with the number of its first blocks that were absent at first. Only a hint: a file may be
    /// removed meanwhile.
    pub fn files(&self) -> impl Iterator<Item = (FileRef, FileKey, u32)> {
        let slots = 0..self.narrow(narrow::FILES_HIGH).load(Acquire);
        slots.filter_map(|slot| {
            let file = FileRef { slot, incarnation: self.slot_word(slot, slot::INCARNATION).load(Acquire) };
            let blocks = self.slot_word(slot, slot::ABSENT_BELOW).load(Acquire);
            (file.incarnation % 2 == 1).then(|| (file, self.key_of(slot), blocks))
        })
    }

    /// Whether the file in a slot belongs to a relation that has an init fork, or is about to get one.
    pub fn is_of_unlogged_relation(&self, slot: u32) -> bool {
        self.slot_word(slot, slot::UNLOGGED).load(Acquire) != 0
    }

    /// Marks a relation as unlogged before it has an init fork. `file` is its only file so far, and none of its blocks is written.
    pub fn mark_unlogged(&self, file: FileRef) {
        if self.is_current(file) {
            self.slot_word(file.slot, slot::UNLOGGED).store(1, SeqCst);
        }
    }

    /// Adds a file whose blocks below `absent_below` are not local. `unlogged`: its relation is.
    ///
    /// Replaces the entry of a file that is in the map already; no process may use that file then.
    ///
    /// # Errors
    /// No free slot, or `absent_below` above [`FILE_BLOCKS_MAX`].
    pub fn add_file(
        &self,
        key: FileKey,
        absent_below: u32,
        unlogged: bool,
        signals: &impl Signals,
    ) -> Result<FileRef, MapFull> {
        if absent_below > FILE_BLOCKS_MAX {
            return Err(MapFull::FileTooLong(absent_below));
        }
        let locked = self.lock(signals);
        if let Some(old) = locked.find(&key) {
            locked.forget(&key, old);
        }
        locked.insert(&key, absent_below, unlogged)
    }

    pub fn find_file(&self, key: &FileKey, signals: &impl Signals) -> Option<FileRef> {
        self.lock(signals).find(key)
    }

    /// The file of this name, which PostgreSQL has just opened. A file that the map does not know is local; it is added if
    /// `still_exists` says that it has not been unlinked since.
    ///
    /// `created`: this open created the file (`O_CREAT | O_EXCL`), so what the map knows of the blocks of an earlier file of that
    /// name is void. `Ok(None)`: the file was unlinked since.
    ///
    /// # Errors
    /// No free slot.
    pub fn open_file(
        &self,
        key: &FileKey,
        created: bool,
        still_exists: impl FnOnce() -> bool,
        signals: &impl Signals,
    ) -> Result<Option<FileRef>, MapFull> {
        let locked = self.lock(signals);
        match locked.find(key) {
            // Another process may have opened the newly created file first and added it to the map: both must use the same
            // reference.
            Some(file) if !created || locked.is_untouched(file) => return Ok(Some(file)),
            Some(file) => locked.forget(key, file),
            None => {}
        }
        if !still_exists() {
            return Ok(None);
        }
        locked.insert(key, 0, false).map(Some)
    }

    /// Takes a file out of the map, then calls `unlink` to remove it from the disk. `unlink` is told whether the map knew the
    /// file.
    ///
    /// No process can open, fill or evict the file in between: running writes of fills and evictions are waited for (local work
    /// only), later ones find a new version. The map no longer tracks processes that still have the file open.
    pub fn remove_file<R>(&self, key: &FileKey, signals: &impl Signals, unlink: impl FnOnce(bool) -> R) -> R {
        let locked = self.lock(signals);
        let file = locked.find(key);
        if let Some(file) = file {
            locked.forget(key, file);
        }
        unlink(file.is_some())
    }

    /// The chunk that holds `block`; the file gets a free one if it has none there. `None`: the file is gone. The caller keeps the
    /// file's chunks ([`BlockMap::keep_chunks`]).
    ///
    /// # Errors
    /// No free chunk.
    pub(super) fn take_chunk(&self, file: FileRef, block: u32, signals: &impl Signals) -> Result<Option<u32>, MapFull> {
        match self.chunk_of(file, block) {
            Some(chunk) => Ok(Some(chunk)),
            None => self.lock(signals).take_chunk(file, block / CHUNK_BLOCKS),
        }
    }

    /// As [`BlockMap::take_chunk`], but never waits: also `None` if the file needs a new chunk and another process holds the
    /// lock.
    ///
    /// # Errors
    /// No free chunk.
    pub(super) fn try_take_chunk(
        &self,
        file: FileRef,
        block: u32,
        signals: &impl Signals,
    ) -> Result<Option<u32>, MapFull> {
        match self.chunk_of(file, block) {
            Some(chunk) => Ok(Some(chunk)),
            None => self.try_lock(signals).map_or(Ok(None), |locked| locked.take_chunk(file, block / CHUNK_BLOCKS)),
        }
    }

    /// Makes the blocks of a file from `blocks` on pinned, as far as they have no chunk. False: the file is gone.
    pub(super) fn cut_directory(&self, file: FileRef, blocks: u32, signals: &impl Signals) -> bool {
        // The lock keeps `take_chunk` from reading the old values meanwhile.
        let _locked = self.lock(signals);
        if !self.is_current(file) {
            return false;
        }
        self.slot_word(file.slot, slot::ABSENT_BELOW).fetch_min(blocks, SeqCst);
        for ordinal in self.touched_ordinals(file, blocks / CHUNK_BLOCKS) {
            let directory = self.directory(file.slot, ordinal);
            if let Entry::Absent(absent) = Entry::of(directory.load(Relaxed)) {
                let end = absent.end.min(blocks.saturating_sub(ordinal * CHUNK_BLOCKS));
                directory.store(Entry::Absent(absent.start.min(end)..end).word(), SeqCst);
            }
        }
        true
    }
}

impl<S: Signals> Locked<'_, '_, S> {
    fn find(&self, key: &FileKey) -> Option<FileRef> {
        let map = self.map;
        let mut next = map.bucket(key).load(Relaxed);
        while let Some(slot) = next.checked_sub(1) {
            if map.key_of(slot) == *key {
                return Some(FileRef { slot, incarnation: map.slot_word(slot, slot::INCARNATION).load(Relaxed) });
            }
            next = map.slot_word(slot, slot::NEXT).load(Relaxed);
        }
        None
    }

    /// Whether the map knows nothing of the file's blocks, as with a file that was just created.
    fn is_untouched(&self, file: FileRef) -> bool {
        self.map.locate(file, 0) == Location::Local && self.map.touched_ordinals(file, 0).is_empty()
    }

    /// Takes an entry from the free list, or else one that was never used.
    fn take(&self, free: usize, high: usize, max: u32, next_of: impl Fn(u32) -> u32) -> Option<u32> {
        let map = self.map;
        if let Some(index) = map.narrow(free).load(Relaxed).checked_sub(1) {
            map.narrow(free).store(next_of(index), Relaxed);
            return Some(index);
        }
        let index = map.narrow(high).load(Relaxed);
        if index >= max {
            return None;
        }
        // Other processes scan all entries below this mark. The new entry still holds zeros, which mean that it is free.
        map.narrow(high).store(index + 1, Release);
        Some(index)
    }

    fn insert(&self, key: &FileKey, absent_below: u32, unlogged: bool) -> Result<FileRef, MapFull> {
        let map = self.map;
        let files_max = map.layout.files_max();
        let next_of = |slot| map.slot_word(slot, slot::NEXT).load(Relaxed);
        let slot =
            self.take(narrow::FILES_FREE, narrow::FILES_HIGH, files_max, next_of).ok_or(MapFull::Files(files_max))?;
        let set = |field, value| map.slot_word(slot, field).store(value, Release);
        set(slot::TABLESPACE, key.tablespace);
        set(slot::DATABASE, key.database);
        set(slot::RELATION, key.relation);
        set(slot::FORK, key.fork);
        set(slot::SEGMENT, key.segment);
        set(slot::ABSENT_BELOW, absent_below);
        set(slot::ORDINALS, 0);
        map.file_horizon(slot).store(map.base_horizon(), Release);
        let mut firsts =
            [MAIN_FORK, INIT_FORK].into_iter().filter_map(|fork| self.find(&FileKey { fork, segment: 0, ..*key }));
        let unlogged = unlogged || key.fork == INIT_FORK || firsts.any(|file| map.is_of_unlogged_relation(file.slot));
        set(slot::UNLOGGED, unlogged.into());
        let bucket = map.bucket(key);
        set(slot::NEXT, bucket.load(Relaxed));
        bucket.store(slot + 1, Relaxed);
        // An odd incarnation means that the slot is in use. Store it last, so that an old reference never matches the new file.
        let incarnation = map.slot_word(slot, slot::INCARNATION).load(Relaxed).wrapping_add(1);
        map.slot_word(slot, slot::INCARNATION).store(incarnation, SeqCst);
        if unlogged {
            self.mark_all_unlogged(key);
        }
        Ok(FileRef { slot, incarnation })
    }

    /// Marks all files of an unlogged relation: their pages are in no WAL. `FILE_COPY` creates them in any order, so the segments
    /// after a missing one are marked when that one is created.
    fn mark_all_unlogged(&self, key: &FileKey) {
        for fork in [0, 2] {
            for segment in 0.. {
                let Some(file) = self.find(&FileKey { fork, segment, ..*key }) else { break };
                self.map.slot_word(file.slot, slot::UNLOGGED).store(1, SeqCst);
            }
        }
    }

    /// Takes a file out of the hash table and frees its slot and chunks.
    fn forget(&self, key: &FileKey, file: FileRef) {
        let map = self.map;
        // Change the incarnation first: writes and evictions that claim a block from now on check it and let go.
        map.slot_word(file.slot, slot::INCARNATION).store(file.incarnation.wrapping_add(1), SeqCst);
        let next = map.slot_word(file.slot, slot::NEXT).load(Relaxed);
        let mut link = map.bucket(key);
        while link.load(Relaxed) != file.slot + 1 {
            let before = link.load(Relaxed).checked_sub(1).expect("a slot in use is in its bucket");
            link = map.slot_word(before, slot::NEXT);
        }
        link.store(next, Relaxed);
        for ordinal in map.touched_ordinals(file, 0) {
            let directory = map.directory(file.slot, ordinal);
            if let Entry::Chunk(chunk) = Entry::of(directory.load(Relaxed)) {
                for index in 0..CHUNK_BLOCKS {
                    map.settle(map.chunk_block(chunk, index), self.signals);
                }
                self.give_chunk(chunk);
            }
            directory.store(Entry::Untouched.word(), Release);
        }
        map.slot_word(file.slot, slot::NEXT).store(map.narrow(narrow::FILES_FREE).load(Relaxed), Relaxed);
        map.narrow(narrow::FILES_FREE).store(file.slot + 1, Relaxed);
    }

    pub(super) fn give_chunk(&self, chunk: u32) {
        let map = self.map;
        map.chunk_word(chunk, chunk::INCARNATION).store(0, SeqCst);
        map.chunk_word(chunk, chunk::NEXT).store(map.narrow(narrow::CHUNKS_FREE).load(Relaxed), Relaxed);
        map.narrow(narrow::CHUNKS_FREE).store(chunk + 1, Relaxed);
        map.narrow(narrow::CHUNKS_USED).fetch_sub(1, Relaxed);
    }

    /// The chunk number `ordinal` of a file, taken from the free ones if there is none yet. `None`: the file is gone.
    fn take_chunk(&self, file: FileRef, ordinal: u32) -> Result<Option<u32>, MapFull> {
        let map = self.map;
        if !map.is_current(file) {
            return Ok(None);
        }
        let directory = map.directory(file.slot, ordinal);
        let absent = match Entry::of(directory.load(Acquire)) {
            Entry::Chunk(chunk) => return Ok(Some(chunk)),
            Entry::Absent(blocks) => blocks,
            Entry::Untouched => {
                0..map.slot_word(file.slot, slot::ABSENT_BELOW).load(SeqCst).saturating_sub(ordinal * CHUNK_BLOCKS)
            }
        };
        let chunks_max = map.layout.chunks_max();
        let next_of = |chunk| map.chunk_word(chunk, chunk::NEXT).load(Relaxed);
        let chunk = self
            .take(narrow::CHUNKS_FREE, narrow::CHUNKS_HIGH, chunks_max, next_of)
            .ok_or(MapFull::Chunks(chunks_max))?;
        map.narrow(narrow::CHUNKS_USED).fetch_add(1, Relaxed);
        map.reset_blocks(chunk, &absent);
        let horizon = map.file_horizon(file.slot).load(Relaxed);
        for extent in 0..CHUNK_EXTENTS {
            map.horizon(chunk, extent).store(horizon, Release);
        }
        map.chunk_word(chunk, chunk::REFERENCED).store(chunk::WAS_READ, Relaxed);
        map.chunk_word(chunk, chunk::SLOT).store(file.slot, Relaxed);
        map.chunk_word(chunk, chunk::ORDINAL).store(ordinal, Relaxed);
        map.chunk_word(chunk, chunk::INCARNATION).store(file.incarnation, SeqCst);
        map.slot_word(file.slot, slot::ORDINALS).fetch_max(ordinal + 1, Release);
        directory.store(Entry::Chunk(chunk).word(), Release);
        Ok(Some(chunk))
    }
}

impl<'a> BlockMap<'a> {
    /// The horizon of an extent of a chunk.
    pub(super) fn horizon(&self, chunk: u32, extent: u32) -> &'a super::AtomicU64 {
        self.wide(self.layout.horizons() + chunk as usize * CHUNK_EXTENTS as usize + extent as usize)
    }

    /// Ends whatever is going on with a block that is being truncated: the block becomes pinned under a new version. Waits for
    /// local work only.
    pub(super) fn settle(&self, word: &AtomicU32, signals: &impl Signals) {
        loop {
            let old = Word(word.load(Acquire));
            if old.kind().is_local_work() && !self.planted(Plant::TruncateIgnoresFill) {
                self.wait_for(word, old.0, signals);
                continue;
            }
            let keeps = self.planted(Plant::NoVersions);
            let new = if keeps { old.with(Kind::Pinned) } else { old.next(Kind::Pinned) };
            let new = new.without_flags().with_stale(false);
            if word.compare_exchange(old.0, new.0, SeqCst, Relaxed).is_ok() {
                if old.kind() == Kind::Present || old.is_stale() {
                    self.wide(wide::PRESENT).fetch_sub(1, Relaxed);
                }
                if old.kind() == Kind::Filling {
                    self.wake_block(word, signals);
                }
                return;
            }
        }
    }

    /// Sleeps while the word of a block equals `seen`. May return early.
    pub fn wait_for(&self, word: &AtomicU32, seen: u32, signals: &impl Signals) {
        let waiters = self.narrow(narrow::WAITERS);
        waiters.fetch_add(1, SeqCst);
        // Check the word only after raising the count of waiters: a process that changes the word from now on sees the count and
        // wakes this one.
        if word.load(SeqCst) == seen {
            signals.wait(word, seen);
        }
        waiters.fetch_sub(1, SeqCst);
    }
}
