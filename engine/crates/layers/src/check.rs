//! Checks every byte of a layer's file against its checksums. The caller reads the bytes.

use alloc::{vec, vec::Vec};

use crate::{
    error::LayerError,
    format::{HEADER_BYTES, LayerFile, TRAILER_BYTES},
    identity::LayerDescription,
    index::Index,
    key::Key,
};

/// The most keys that are listed for damaged blocks. Further ones are left out.
const KEYS_MAX: usize = 10_000;

/// Why a file did not pass.
#[derive(Debug, thiserror::Error)]
pub enum CheckError<E> {
    /// The caller's read failed.
    #[error("{0}")]
    Read(E),
    #[error("{cause}")]
    Damaged {
        /// The first fault.
        cause: LayerError,
        /// The keys with values in damaged blocks; none if header, trailer or index are damaged.
        keys: Vec<Key>,
    },
}

impl<E> From<LayerError> for CheckError<E> {
    fn from(cause: LayerError) -> Self {
        CheckError::Damaged { cause, keys: Vec::new() }
    }
}

/// Returns what a file of `file_bytes` says of itself. `read` fills a buffer from an offset.
///
/// # Errors
/// [`CheckError`].
pub fn check_file<E>(
    file_bytes: u64,
    mut read: impl FnMut(&mut [u8], u64) -> Result<(), E>,
) -> Result<LayerDescription, CheckError<E>> {
    let (mut header, mut trailer) = ([0; HEADER_BYTES], [0; TRAILER_BYTES]);
    read(&mut header, 0).map_err(CheckError::Read)?;
    read(&mut trailer, file_bytes.saturating_sub(TRAILER_BYTES as u64)).map_err(CheckError::Read)?;
    let file = LayerFile::decode(&header, &trailer, file_bytes)?;
    let mut buffer = vec![0; file.index.bytes as usize];
    read(&mut buffer, file.index.offset).map_err(CheckError::Read)?;
    let index = Index::decode(&file, &buffer)?;
    let (mut first_fault, mut keys) = (None, Vec::new());
    for (number, place) in (0..).map_while(|number| Some((number, index.block_place(number)?))) {
        buffer.resize(place.bytes as usize, 0);
        read(&mut buffer, place.offset).map_err(CheckError::Read)?;
        if let Err(fault) = index.check_block(number, &buffer) {
            first_fault.get_or_insert(fault);
            keys.extend(index.entries_of_block(number).map(|(key, _)| key).take(KEYS_MAX - keys.len()));
        }
    }
    first_fault.map_or(Ok(file.description), |cause| Err(CheckError::Damaged { cause, keys }))
}
