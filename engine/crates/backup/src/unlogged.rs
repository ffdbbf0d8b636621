//! What a clean stop leaves of unlogged relations: a file outside WAL that names an index, which names pages in scratch objects.
//!
//! Format: `docs/formats/unlogged.md`. Knows nothing about how the objects are written and read.

use alloc::vec::Vec;

use pgtypes::{BranchId, ClusterId, LogId, Lsn};

use crate::plan::SmallFile;

const MAGIC: [u8; 8] = *b"LBUNLOG\x01";

/// Where a stop has left the unlogged relations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnloggedNote {
    pub log: LogId,
    /// The end of the log at the stop. Any later WAL comes from a server that may have changed the relations, and voids the note.
    pub end: Lsn,
    /// PostgreSQL's counter for the LSNs of unlogged GiST pages. With a lower one, scans would miss page splits.
    pub unlogged_lsn: Lsn,
    /// The space of the scratch objects, and the number of its next sign of life.
    pub space: u128,
    pub next_sign: u64,
    /// The first of the consecutive objects that hold the [`UnloggedIndex`], and the index's length and CRC-32C.
    pub index_object: u64,
    pub index_bytes: u64,
    pub index_checksum: u32,
}

/// The main forks of all unlogged relations.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UnloggedIndex {
    /// Number and pages of each object of the space, also of those that no run needs and that are yet to be removed.
    pub objects: Vec<(u64, u32)>,
    pub files: Vec<UnloggedFile>,
}

/// One segment file in the default tablespace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnloggedFile {
    pub database: u32,
    pub relation: u32,
    pub segment: u32,
    pub blocks: u32,
    /// Blocks that are in no run are zeros.
    pub runs: Vec<UnloggedRun>,
}

/// Consecutive blocks that are consecutive pages of one object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnloggedRun {
    pub first_block: u32,
    pub object: u64,
    pub first_page: u32,
    /// The CRC-32C of each page.
    pub checksums: Vec<u32>,
}

impl UnloggedNote {
    /// Its name among the files outside WAL.
    pub const PATH: &str = "pg_stat/lakebase_unlogged";

    /// The note among `files`, if it is in force for this log and its end.
    pub fn among(files: &[SmallFile], log: LogId, end: Lsn) -> Option<Self> {
        let note = Self::parse(&files.iter().find(|file| file.path == Self::PATH)?.contents)?;
        (note.log == log && note.end == end).then_some(note)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let numbers = [self.end.0, self.unlogged_lsn.0, self.next_sign, self.index_object, self.index_bytes];
        let ids = [self.log.cluster.0, self.log.branch.0, self.space.to_le_bytes()];
        let numbers = numbers.map(u64::to_le_bytes);
        [&MAGIC, ids.as_flattened(), numbers.as_flattened(), &self.index_checksum.to_le_bytes()].concat()
    }

    /// `None` for any other version or length.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes.strip_prefix(&MAGIC)?);
        let note = Self {
            log: LogId { cluster: ClusterId(fields.array()?), branch: BranchId(fields.array()?) },
            space: u128::from_le_bytes(fields.array()?),
            end: Lsn(fields.u64()?),
            unlogged_lsn: Lsn(fields.u64()?),
            next_sign: fields.u64()?,
            index_object: fields.u64()?,
            index_bytes: fields.u64()?,
            index_checksum: fields.u32()?,
        };
        fields.0.is_empty().then_some(note)
    }
}

impl UnloggedIndex {
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut words = Vec::from([self.objects.len() as u32]);
        for (object, pages) in &self.objects {
            words.extend([*object as u32, (object >> 32) as u32, *pages]);
        }
        words.push(self.files.len() as u32);
        for UnloggedFile { database, relation, segment, blocks, runs } in &self.files {
            words.extend([*database, *relation, *segment, *blocks, runs.len() as u32]);
            for UnloggedRun { first_block, object, first_page, checksums } in runs {
                words.extend([
                    *first_block,
                    *object as u32,
                    (object >> 32) as u32,
                    *first_page,
                    checksums.len() as u32,
                ]);
                words.extend(checksums);
            }
        }
        words.into_iter().flat_map(u32::to_le_bytes).collect()
    }

    /// `None` if the bytes are no index, or a run lies outside its file or its object.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields(bytes);
        let mut objects = fields.list(|fields| Some((fields.u64()?, fields.u32()?)))?;
        objects.sort_unstable();
        let files = fields.list(|fields| {
            let [database, relation, segment, blocks] = [fields.u32()?, fields.u32()?, fields.u32()?, fields.u32()?];
            let runs = fields.list(|fields| {
                let (first_block, object, first_page) = (fields.u32()?, fields.u64()?, fields.u32()?);
                let checksums = fields.list(Fields::u32)?;
                let (_, pages) = objects[objects.binary_search_by_key(&object, |(number, _)| *number).ok()?];
                let count = checksums.len() as u32;
                let fits = first_block.checked_add(count)? <= blocks && first_page.checked_add(count)? <= pages;
                fits.then_some(UnloggedRun { first_block, object, first_page, checksums })
            })?;
            Some(UnloggedFile { database, relation, segment, blocks, runs })
        })?;
        fields.0.is_empty().then_some(Self { objects, files })
    }
}

impl UnloggedFile {
    /// Adds a block behind all earlier ones.
    pub fn add(&mut self, block: u32, (object, page): (u64, u32), checksum: u32) {
        let end = |run: &UnloggedRun| {
            let count = run.checksums.len() as u32;
            (run.first_block + count, run.object, run.first_page + count)
        };
        match self.runs.last_mut().filter(|run| end(run) == (block, object, page)) {
            Some(run) => run.checksums.push(checksum),
            None => self.runs.push(UnloggedRun {
                first_block: block,
                object,
                first_page: page,
                checksums: [checksum].into(),
            }),
        }
    }
}

/// The bytes that are not read yet.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn list<T>(&mut self, entry: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.u32()?).map(|_| entry(self)).collect()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    const NOTE: &[u8] = include_bytes!("../../../../tests/compat/unlogged/v1.note");
    const INDEX: &[u8] = include_bytes!("../../../../tests/compat/unlogged/v1.index");

    #[test]
    fn note_is_in_force_only_for_its_log_and_its_end() {
        let log = LogId { cluster: ClusterId([1; 16]), branch: BranchId([2; 16]) };
        let (end, unlogged_lsn) = (Lsn(4), Lsn(5));
        let note = UnloggedNote {
            log,
            space: 3,
            end,
            unlogged_lsn,
            next_sign: 6,
            index_object: 7,
            index_bytes: 8,
            index_checksum: 9,
        };
        let files = [SmallFile { path: UnloggedNote::PATH.into(), contents: NOTE.into() }];
        assert_eq!(NOTE, note.to_bytes());
        assert_eq!(Some(note), UnloggedNote::among(&files, log, end));
        assert_eq!(None, UnloggedNote::among(&files, log, Lsn(124)));
        assert_eq!(None, UnloggedNote::among(&files, LogId { branch: BranchId([3; 16]), ..log }, end));
    }

    #[test]
    fn index_is_read_whole_or_not_at_all() {
        let mut file = UnloggedFile { database: 5, relation: 16384, segment: 0, blocks: 4, runs: Vec::new() };
        for (block, page) in [(0, 0), (1, 1), (3, 2)] {
            file.add(block, (1 << 32, page), 10 + block);
        }
        let mut index = UnloggedIndex { objects: vec![(1 << 32, 3)], files: vec![file] };
        assert_eq!(INDEX, index.to_bytes());
        assert_eq!(Some(&index), UnloggedIndex::parse(INDEX).as_ref());
        assert!((0..INDEX.len()).all(|length| UnloggedIndex::parse(&INDEX[..length]).is_none()));
        index.objects[0].1 = 2;
        assert_eq!(None, UnloggedIndex::parse(&index.to_bytes()));
    }
}
