//! Checks that a layer's file still is what was written. This is done after its upload and before a manifest names it, because
//! the WAL or the layers from which it was made may be removed afterwards.
//!
//! While object storage does not answer, the file waits on the local disk for long.

use std::{fs::File, os::unix::fs::FileExt, path::Path};

use layers::{LayerDescription, check_file};

/// Reads the whole file and checks all of it. Blocks: for threads beside the core.
///
/// # Errors
/// What is wrong, for people.
pub fn verify(path: &Path, layer: &LayerDescription) -> Result<(), String> {
    let file = File::open(path).map_err(|error| error.to_string())?;
    match check_file(layer.file_bytes, |buffer, offset| file.read_exact_at(buffer, offset)) {
        Ok(found) if found == *layer => Ok(()),
        Ok(found) => Err(format!("it is another layer: {found:?}")),
        Err(error) => Err(error.to_string()),
    }
}
