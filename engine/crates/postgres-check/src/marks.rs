//! Remembers which PostgreSQL has passed, so that a wake or a failover does not wait for the same check again.
//!
//! A mark is an empty file. Its name has the release and a checksum of the program, and the engine's version.

use std::{fs, path::Path};

use compute_postgres::program::Release;

use crate::{CheckError, Installation, Passed, io_error};

/// The environment variable that names the directory of marks for a compute agent.
pub const MARKS_VARIABLE: &str = "LAKEBASE_CHECKED_POSTGRES";

/// Notes in `directory` that a PostgreSQL has passed.
///
/// # Errors
/// The directory cannot be written.
pub fn remember(passed: &Passed, directory: &Path) -> Result<(), CheckError> {
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(directory.join(&passed.mark), ""))
        .map_err(io_error(directory.display()))
}

pub(crate) fn name(installation: &Installation, release: Release) -> Result<String, CheckError> {
    let path = installation.program();
    let checksum = wal::crc32c(0, &fs::read(&path).map_err(io_error(path.display()))?);
    Ok(format!("postgresql-{release}-{checksum:08x}-lakebase-{}", env!("CARGO_PKG_VERSION")))
}
