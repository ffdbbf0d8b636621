//! Reads the SLRU files of a PGDATA, one at a time: together they may have gigabytes.

use std::{collections::BTreeMap, fs, path::Path};

use layers::Slru;
use metadata::{SLRU_PAGE_BYTES, SlruPage};
use sha2::{Digest, Sha256};

use crate::pgdata::{PgDataError, names};

/// Pages per SLRU file (`SLRU_PAGES_PER_SEGMENT`).
const FILE_PAGES: usize = 32;

/// The digest of each file, by its SLRU and its first page.
pub type SlruDigests = BTreeMap<(Slru, u32), [u8; 32]>;

/// Calls `take` with the number of the first page of every file, and its pages, in the order of keys.
///
/// # Errors
/// `take` fails, or a file cannot be read or has a wrong length.
pub(crate) fn for_each_slru_file<E: From<PgDataError>>(
    pgdata: &Path,
    mut take: impl FnMut(Slru, u32, &[SlruPage]) -> Result<(), E>,
) -> Result<(), E> {
    for (slru, layout) in Slru::ALL.into_iter().zip(metadata::Slru::ALL) {
        let directory = pgdata.join(layout.directory());
        // Skip subdirectories and foreign files, as PostgreSQL does.
        let mut files: Vec<_> =
            names(&directory)?.into_iter().filter_map(|name| Some((layout.first_page(&name)?, name))).collect();
        files.sort_unstable();
        for (first, name) in files {
            let path = directory.join(name);
            let bytes = fs::read(&path).map_err(PgDataError::io(&path))?;
            let (pages, rest) = bytes.as_chunks::<SLRU_PAGE_BYTES>();
            if !rest.is_empty() || pages.len() > FILE_PAGES {
                let what = format!("{} bytes: not 1 to {FILE_PAGES} pages", bytes.len());
                return Err(PgDataError::Unexpected { path, what }.into());
            }
            take(slru, first, pages)?;
        }
    }
    Ok(())
}

pub(crate) fn digest_of(pages: &[SlruPage]) -> [u8; 32] {
    Sha256::digest(pages.as_flattened()).into()
}

/// The digests of all SLRU files of a PGDATA.
///
/// # Errors
/// As [`for_each_slru_file`].
pub(crate) fn slru_digests(pgdata: &Path) -> Result<SlruDigests, PgDataError> {
    let mut digests = SlruDigests::new();
    for_each_slru_file(pgdata, |slru, first, pages| {
        digests.insert((slru, first), digest_of(pages));
        Ok::<(), PgDataError>(())
    })?;
    Ok(digests)
}
