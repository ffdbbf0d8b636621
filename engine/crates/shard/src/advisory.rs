//! Advisory files as values: files of PGDATA that WAL does not describe, such as `postgresql.conf`, statistics, and `pg_control`
//! as a template.

use alloc::{string::String, vec::Vec};

use layers::{Key, Metadata};
use wal::crc32c;

/// Longest file that is kept: 8 MiB. Longer files are refused, so computes divide statistics and free-space maps into parts.
pub const ADVISORY_BYTES_MAX: usize = 8 << 20;

/// A file, stored as the value under [`Advisory::key`]: `name length u16, name, contents`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Advisory {
    /// Path within PGDATA.
    pub name: String,
    pub contents: Vec<u8>,
}

/// A value cannot be decoded, or a file cannot be stored as one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AdvisoryError {
    /// The value is too short for the name, or the name is not UTF-8.
    #[error("a file outside WAL: its value is damaged")]
    Damaged,
    /// The name is too long.
    #[error("a file outside WAL: its name has {0} bytes, and no more than 65,535 are possible")]
    NameLength(usize),
    /// The contents are too long.
    #[error("a file outside WAL: it has {0} bytes, and no more than {ADVISORY_BYTES_MAX} are kept")]
    Length(usize),
}

/// Files outside WAL that PostgreSQL needs to start, or that a person edited. The first one serves as a template: a cold start
/// writes its own `pg_control` from it.
pub const FILES_OUTSIDE_WAL: [&str; 7] = [
    "global/pg_control",
    "PG_VERSION",
    "postgresql.conf",
    "postgresql.auto.conf",
    "pg_hba.conf",
    "pg_ident.conf",
    "pg_stat/pgstat.stat",
];

/// Whether the page server stores a file of this name in an object of its own before it confirms it ([`crate::KeptFiles`]). This
/// holds for all files but free-space maps, which are many, and only advisory.
pub fn is_kept_by_itself(name: &str) -> bool {
    !name.ends_with("_fsm")
}

impl Advisory {
    /// Key of the file with this name.
    pub fn key_of(name: &str) -> Key {
        Key::metadata(Metadata::Advisory(crc32c(0, name.as_bytes())))
    }

    /// Key of this file.
    pub fn key(&self) -> Key {
        Advisory::key_of(&self.name)
    }

    /// Whether this is a free-space map whose key collides with that of a file that matters more. Keys are checksums of names, so
    /// two names can share one. A relation without its map is only filled less densely.
    pub fn is_in_the_way(&self) -> bool {
        !is_kept_by_itself(&self.name) && FILES_OUTSIDE_WAL.iter().any(|name| Advisory::key_of(name) == self.key())
    }

    /// Encodes the value.
    ///
    /// # Errors
    /// The name or the contents are too long.
    pub fn to_bytes(&self) -> Result<Vec<u8>, AdvisoryError> {
        let name = self.name.as_bytes();
        let length = u16::try_from(name.len()).map_err(|_| AdvisoryError::NameLength(name.len()))?;
        if self.contents.len() > ADVISORY_BYTES_MAX {
            return Err(AdvisoryError::Length(self.contents.len()));
        }
        let mut bytes = Vec::with_capacity(2 + name.len() + self.contents.len());
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(name);
        bytes.extend_from_slice(&self.contents);
        Ok(bytes)
    }

    /// Decodes the value.
    ///
    /// # Errors
    /// The value is damaged.
    pub fn from_bytes(value: &[u8]) -> Result<Advisory, AdvisoryError> {
        let name = Advisory::name_in(value)?;
        Ok(Advisory { name: String::from(name), contents: Vec::from(&value[2 + name.len()..]) })
    }

    /// Decodes only the name.
    ///
    /// # Errors
    /// The value is damaged.
    pub fn name_in(value: &[u8]) -> Result<&str, AdvisoryError> {
        let (length, rest) = value.split_first_chunk::<2>().ok_or(AdvisoryError::Damaged)?;
        let name = rest.get(..usize::from(u16::from_le_bytes(*length))).ok_or(AdvisoryError::Damaged)?;
        core::str::from_utf8(name).map_err(|_| AdvisoryError::Damaged)
    }
}
