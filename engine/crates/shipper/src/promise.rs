//! `max-loss.toml`: the limit that the stream's objects promise to a standby. It is read again for each object.

use std::{io, path::Path};

use backup_stream::LIMITS_MS;
use serde::Deserialize;

/// Beside the configuration file. Not in it, because an older engine would refuse that file, and a restart could hold commits.
const FILE: &str = "max-loss.toml";

#[derive(Deserialize)]
struct Promise {
    limit_ms: u32,
}

/// The limit in milliseconds; 0 without the file.
///
/// # Errors
/// Says what is wrong with the file.
pub fn read(config_file: &Path) -> Result<u32, String> {
    let path = config_file.with_file_name(FILE);
    let promise = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        text => text.map_err(|error| error.to_string()).and_then(|text| member_files::from_toml(&text)),
    };
    promise.and_then(|Promise { limit_ms }| checked(limit_ms)).map_err(|error| format!("{}: {error}", path.display()))
}

/// # Errors
/// No lease has this limit.
pub fn checked(limit_ms: u32) -> Result<u32, String> {
    let refusal = || format!("limit_ms must be between {} and {}", LIMITS_MS.start(), LIMITS_MS.end());
    LIMITS_MS.contains(&limit_ms).then_some(limit_ms).ok_or_else(refusal)
}
