//! The table of *deferred* files: files of relations that a start has planned, but that are created only when they are first used.
//!
//! A file takes 20 to 100 µs to create, and a free-space map at least 24 kB of disk, so a start must not make them for every
//! relation. The agent fills the table before PostgreSQL starts; afterwards only states and counters change. Each process passes
//! through [`DeferredFiles::prepare`] before it uses such a file by name. Layout: `docs/formats/deferred-files.md`.

use core::{
    fmt,
    sync::atomic::{
        AtomicU32,
        Ordering::{Relaxed, SeqCst},
    },
};

use crate::blocks::FileKey;

/// Environment variable: the table, as the decimal number of an inherited descriptor. Without it all files exist.
pub const ENV_DEFERRED: &str = "LAKEBASE_VFS_DEFERRED";
/// `FSM_FORKNUM` (relpath.h).
pub const FREE_SPACE_FORK: u32 = 1;
/// `DEFAULTTABLESPACE_OID` and `GLOBALTABLESPACE_OID` (pg_tablespace.dat).
const TABLESPACES: [u32; 2] = [1663, 1664];

/// The length of a map with one leaf, for a table of up to 32 MB.
const SMALL_MAP_BLOCKS: u32 = 3;

/// First word of the table: `LBD` and the version of the layout.
const MAGIC: u32 = u32::from_le_bytes(*b"LBD\x01");

mod header {
    pub const MAGIC: usize = 0;
    pub const FILES: usize = 1;
    pub const MAP_BLOCKS_MAX: usize = 2;
    pub const MAP_BLOCKS: usize = 3;
    pub const MAPS_LEFT_OUT: usize = 4;
    pub const WORDS: usize = 8;
}

/// Words of an entry, behind the four of its name.
mod entry {
    pub const BLOCKS: usize = 4;
    pub const STATE: usize = 5;
    pub const MAP_BEGIN: usize = 6;
    pub const MAP_END: usize = 7;
    pub const WORDS: usize = 8;
}

/// States of a file. A *hollow* one is a free-space map that has its length, but not its pages. A file that is *done* is an
/// ordinary one, and may have been removed since.
const MISSING: u32 = 0;
const BUSY: u32 = 1;
const HOLLOW: u32 = 2;
const DONE: u32 = 3;

/// What a call needs of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// Its name and length.
    Length,
    Contents,
    /// Only its name: the call empties or removes the file.
    Discard,
}

/// A file that a start has planned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deferred<'a> {
    pub key: FileKey,
    pub blocks: u32,
    /// The contents of a free-space map in compact form; empty for a file that is a hole.
    pub map: &'a [u8],
}

/// The system calls of [`DeferredFiles::prepare`].
pub trait Maker {
    type Error;

    /// Creates the file as a hole of this many blocks, in place of any file of its name.
    ///
    /// # Errors
    /// The file stays missing, and the next use tries again.
    fn create(&mut self, key: &FileKey, blocks: u32) -> Result<(), Self::Error>;

    /// Writes the pages of a free-space map into its file; false if that has failed. PostgreSQL can do without them.
    fn fill(&mut self, key: &FileKey, map: &[u8]) -> bool;

    /// Sleeps until `word` is woken, unless it differs from `expected`. May return early.
    ///
    /// # Errors
    /// The caller gives up.
    fn wait(&mut self, word: &AtomicU32, expected: u32) -> Result<(), Self::Error>;

    fn wake_all(&mut self, word: &AtomicU32);
}

/// A view of the table. PostgreSQL can write all of its memory, so no word is trusted as an index.
#[derive(Clone, Copy)]
pub struct DeferredFiles<'a> {
    header: &'a [AtomicU32; header::WORDS],
    entries: &'a [[AtomicU32; entry::WORDS]],
    maps: &'a [u8],
}

/// Displays the path of a relation's file relative to PGDATA (`GetRelationPath`, relpath.c).
pub struct RelationPath<'a>(pub &'a FileKey);

impl<'a> DeferredFiles<'a> {
    /// Words that a table of this many files has before its maps.
    pub const fn words_for(files: usize) -> usize {
        header::WORDS + files * entry::WORDS
    }

    /// Words before the maps, by the first two words of a table; `None` if these belong to no table of this version.
    pub fn words_by([magic, files]: [u32; 2]) -> Option<usize> {
        (magic == MAGIC).then_some(Self::words_for(files as usize))
    }

    /// # Panics
    /// `words` are fewer than a table without files has.
    pub fn from_raw(words: &'a [AtomicU32], maps: &'a [u8]) -> Self {
        let (header, entries) = words.split_first_chunk().expect("a table has a header");
        DeferredFiles { header, entries: entries.as_chunks().0, maps }
    }

    /// Fills the zeroed words. `files` are sorted by their keys, and their maps follow each other in the table's bytes. The maps
    /// may together fill `map_blocks_max` blocks on the disk.
    pub fn initialise(&self, files: &[Deferred<'_>], map_blocks_max: u32) {
        let mut map_end = 0;
        for (words, Deferred { key, blocks, map }) in self.entries.iter().zip(files) {
            let map_begin = map_end;
            map_end += map.len() as u32;
            let values = [key.database, key.relation, key.fork, key.segment, *blocks, MISSING, map_begin, map_end];
            words.iter().zip(values).for_each(|(word, value)| word.store(value, Relaxed));
        }
        self.header[header::FILES].store(self.entries.len() as u32, Relaxed);
        self.header[header::MAP_BLOCKS_MAX].store(map_blocks_max, Relaxed);
        self.header[header::MAGIC].store(MAGIC, SeqCst);
    }

    /// Makes what a call needs of a file, unless it is there or the table lacks the file. Waits if another process is making it.
    ///
    /// # Errors
    /// Those of the maker.
    pub fn prepare<M: Maker>(&self, key: &FileKey, need: Need, maker: &mut M) -> Result<(), M::Error> {
        let Some(words) = self.find(key) else { return Ok(()) };
        let state = &words[entry::STATE];
        let before = loop {
            match state.load(SeqCst) {
                BUSY => maker.wait(state, BUSY)?,
                HOLLOW if need == Need::Length => return Ok(()),
                seen @ (MISSING | HOLLOW) => {
                    if state.compare_exchange(seen, BUSY, SeqCst, SeqCst).is_ok() {
                        break seen;
                    }
                }
                _ => return Ok(()),
            }
        };
        let [blocks, begin, end] = [entry::BLOCKS, entry::MAP_BEGIN, entry::MAP_END].map(|at| words[at].load(Relaxed));
        let map = self.maps.get(begin as usize..end as usize).unwrap_or_default();
        let created = if before == MISSING { maker.create(key, blocks) } else { Ok(()) };
        let after = match need {
            _ if created.is_err() => MISSING,
            _ if map.is_empty() => DONE,
            Need::Length => HOLLOW,
            Need::Discard => DONE,
            Need::Contents => {
                if !(self.take_room(blocks, blocks) && maker.fill(key, map)) {
                    self.note_left_out();
                }
                DONE
            }
        };
        state.store(after, SeqCst);
        maker.wake_all(state);
        created
    }

    /// The files in the directory of a database that may not exist yet. Database 0 is the directory `global`.
    pub fn missing_in(&self, database: u32) -> impl Iterator<Item = FileKey> {
        let first = FileKey { tablespace: tablespace_of(database), database, relation: 0, fork: 0, segment: 0 };
        let entries = &self.entries[self.entries.partition_point(|words| key_of(words) < first)..];
        let own = entries.iter().take_while(move |words| key_of(words).database == database);
        own.filter(|words| matches!(words[entry::STATE].load(SeqCst), MISSING | BUSY)).map(key_of)
    }

    /// Whether a file of the table was never opened or removed, and so is as the start has planned it.
    pub fn is_untouched(&self, key: &FileKey) -> bool {
        self.find(key).is_some_and(|words| words[entry::STATE].load(SeqCst) != DONE)
    }

    /// The blocks on the disk that were filled with free-space maps.
    pub fn map_blocks(&self) -> u32 {
        self.header[header::MAP_BLOCKS].load(Relaxed).min(self.header[header::MAP_BLOCKS_MAX].load(Relaxed))
    }

    /// The number of free-space maps that stayed empty for lack of room.
    pub fn maps_left_out(&self) -> u32 {
        self.header[header::MAPS_LEFT_OUT].load(Relaxed)
    }

    pub fn note_left_out(&self) {
        self.header[header::MAPS_LEFT_OUT].fetch_add(1, Relaxed);
    }

    /// Counts further blocks of a free-space map whose file has `length` blocks, unless the maps would then exceed their limit.
    ///
    /// Small maps leave an eighth of the room. So a table that grows for lack of a map gets one at 32 MB.
    pub fn take_room(&self, blocks: u32, length: u32) -> bool {
        let max = self.header[header::MAP_BLOCKS_MAX].load(Relaxed);
        let max = if length <= SMALL_MAP_BLOCKS { max - max / 8 } else { max };
        let more = |used: u32| used.checked_add(blocks).filter(|used| *used <= max);
        self.header[header::MAP_BLOCKS].try_update(Relaxed, Relaxed, more).is_ok()
    }

    /// Notes that blocks of free-space maps have left the disk.
    pub fn release_room(&self, blocks: u32) {
        self.header[header::MAP_BLOCKS].update(Relaxed, Relaxed, |used| used.saturating_sub(blocks));
    }

    fn find(&self, key: &FileKey) -> Option<&'a [AtomicU32; entry::WORDS]> {
        self.entries.binary_search_by_key(key, key_of).ok().map(|index| &self.entries[index])
    }
}

fn tablespace_of(database: u32) -> u32 {
    TABLESPACES[usize::from(database == 0)]
}

fn key_of(words: &[AtomicU32; entry::WORDS]) -> FileKey {
    let word = |at: usize| words[at].load(Relaxed);
    let database = word(0);
    FileKey { tablespace: tablespace_of(database), database, relation: word(1), fork: word(2), segment: word(3) }
}

impl fmt::Display for RelationPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FileKey { database, relation, fork, segment, .. } = *self.0;
        let fork = ["", "_fsm", "_vm", "_init"][fork.min(3) as usize];
        match database {
            0 => write!(f, "global/{relation}{fork}")?,
            _ => write!(f, "base/{database}/{relation}{fork}")?,
        }
        if segment > 0 { write!(f, ".{segment}") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::{format, string::String, sync::Mutex, thread, vec, vec::Vec};

    use super::*;

    /// Records the calls in place of a disk.
    struct Calls<'a> {
        made: &'a Mutex<Vec<String>>,
        is_full: bool,
    }

    impl Maker for Calls<'_> {
        type Error = ();

        fn create(&mut self, key: &FileKey, blocks: u32) -> Result<(), ()> {
            thread::yield_now();
            if self.is_full {
                return Err(());
            }
            self.made.lock().expect("no panic").push(format!("{} of {blocks}", RelationPath(key)));
            Ok(())
        }

        fn fill(&mut self, key: &FileKey, map: &[u8]) -> bool {
            self.made.lock().expect("no panic").push(format!("{} with {map:?}", RelationPath(key)));
            true
        }

        fn wait(&mut self, _: &AtomicU32, _: u32) -> Result<(), ()> {
            thread::yield_now();
            Ok(())
        }

        fn wake_all(&mut self, _: &AtomicU32) {}
    }

    fn key(database: u32, relation: u32, fork: u32) -> FileKey {
        FileKey { tablespace: tablespace_of(database), database, relation, fork, segment: 0 }
    }

    /// Runs `test` with a table that has room for two of its maps.
    fn with_table(test: impl FnOnce(DeferredFiles<'_>)) {
        let file = |key, blocks, map| Deferred { key, blocks, map };
        let files = [
            file(key(5, 1, 0), 7, &[][..]),
            file(key(5, 1, 1), 3, &[1]),
            file(key(5, 2, 1), 3, &[2, 2]),
            file(key(6, 1, 1), 3, &[3]),
            file(key(0, 9, 1), 3, &[4]),
        ];
        let words: Vec<_> = (0..DeferredFiles::words_for(files.len())).map(|_| AtomicU32::new(0)).collect();
        let table = DeferredFiles::from_raw(&words, &[1, 2, 2, 3, 4]);
        table.initialise(&files, 6);
        assert_eq!(Some(words.len()), DeferredFiles::words_by([0, 1].map(|at| words[at].load(Relaxed))));
        test(table);
    }

    fn calls(table: DeferredFiles<'_>, key: FileKey, need: Need) -> Vec<String> {
        let made = Mutex::default();
        table.prepare(&key, need, &mut Calls { made: &made, is_full: false }).expect("room");
        made.into_inner().expect("no panic")
    }

    #[test]
    fn each_call_gets_what_it_needs_once() {
        with_table(|table| {
            for (key, need, expected, is_untouched) in [
                (key(5, 3, 0), Need::Contents, &[][..], false),
                (key(5, 1, 0), Need::Length, &["base/5/1 of 7"], false),
                (key(5, 1, 0), Need::Contents, &[], false),
                (key(5, 2, 1), Need::Length, &["base/5/2_fsm of 3"], true),
                (key(5, 2, 1), Need::Length, &[], true),
                (key(5, 2, 1), Need::Contents, &["base/5/2_fsm with [2, 2]"], false),
                // A later relation of the same number must not get the map.
                (key(6, 1, 1), Need::Discard, &["base/6/1_fsm of 3"], false),
                (key(6, 1, 1), Need::Contents, &[], false),
                (key(0, 9, 1), Need::Contents, &["global/9_fsm of 3", "global/9_fsm with [4]"], false),
                (key(5, 1, 1), Need::Contents, &["base/5/1_fsm of 3"], false),
            ] {
                assert_eq!(expected, calls(table, key, need), "{key:?} {need:?}");
                assert_eq!(is_untouched, table.is_untouched(&key), "{key:?} {need:?}");
            }
            assert_eq!((6, 1), (table.map_blocks(), table.maps_left_out()));
        });
    }

    #[test]
    fn file_stays_missing_until_it_is_created() {
        with_table(|table| {
            let missing = |database| table.missing_in(database).collect::<Vec<_>>();
            let mut full = Calls { made: &Mutex::default(), is_full: true };
            assert_eq!(Err(()), table.prepare(&key(5, 1, 0), Need::Contents, &mut full));
            calls(table, key(5, 1, 1), Need::Length);
            assert_eq!(vec![key(5, 1, 0), key(5, 2, 1)], missing(5));
            assert_eq!((vec![key(0, 9, 1)], vec![]), (missing(0), missing(7)));
        });
    }

    /// A second creation would cut off what the first process has written meanwhile.
    #[test]
    fn processes_that_need_a_file_together_wait_for_one_of_them() {
        for _ in 0..20 {
            with_table(|table| {
                let made = Mutex::default();
                let open = || {
                    table
                        .prepare(&key(5, 1, 1), Need::Contents, &mut Calls { made: &made, is_full: false })
                        .expect("room");
                    assert_eq!(vec!["base/5/1_fsm of 3", "base/5/1_fsm with [1]"], *made.lock().expect("no panic"));
                };
                thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(open))));
            });
        }
    }
}
