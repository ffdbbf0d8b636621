//! Reads runs of blocks from relation files.

use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use crate::{
    pgdata::PgDataError,
    relations::{BLOCK_BYTES, ForkFiles, RELATION_SEGMENT_BLOCKS, relation_forks},
};

/// Where an import gets the relations. For users that is the [`RelationReader`]; tests generate more pages than a disk holds.
pub trait RelationSource {
    /// All forks to import.
    ///
    /// # Errors
    /// A directory cannot be read.
    fn forks(&self) -> Result<Vec<ForkFiles>, PgDataError>;

    /// Fills `bytes`, a whole number of blocks, from the block `first` on.
    ///
    /// # Errors
    /// A file is missing or too short. That happens if a server runs on the PGDATA and truncates relations meanwhile.
    fn read(&mut self, files: &ForkFiles, first: u32, bytes: &mut [u8]) -> Result<(), PgDataError>;
}

/// The relation files of a PGDATA.
#[derive(Debug)]
pub struct RelationReader {
    pgdata: PathBuf,
    /// The file of the last read.
    open: Option<(PathBuf, File)>,
}

impl RelationReader {
    pub fn new(pgdata: &Path) -> RelationReader {
        RelationReader { pgdata: pgdata.to_owned(), open: None }
    }
}

impl RelationSource for RelationReader {
    fn forks(&self) -> Result<Vec<ForkFiles>, PgDataError> {
        relation_forks(&self.pgdata)
    }

    fn read(&mut self, files: &ForkFiles, first: u32, mut bytes: &mut [u8]) -> Result<(), PgDataError> {
        let mut block = first;
        while !bytes.is_empty() {
            let in_segment = block % RELATION_SEGMENT_BLOCKS;
            let left = (RELATION_SEGMENT_BLOCKS - in_segment) as usize * BLOCK_BYTES;
            let (part, rest) = bytes.split_at_mut(left.min(bytes.len()));
            let path = self.pgdata.join(files.path(block));
            let file = match self.open.take() {
                Some((open, file)) if open == path => file,
                _ => File::open(&path).map_err(PgDataError::io(&path))?,
            };
            file.read_exact_at(part, u64::from(in_segment) * BLOCK_BYTES as u64).map_err(PgDataError::io(&path))?;
            self.open = Some((path, file));
            block += (part.len() / BLOCK_BYTES) as u32;
            bytes = rest;
        }
        Ok(())
    }
}
