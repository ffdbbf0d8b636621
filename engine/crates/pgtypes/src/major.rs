//! PostgreSQL's major version, and the forms in which it is written.

use alloc::{format, vec::Vec};
use core::fmt;

/// A major version of PostgreSQL that the engine supports. It fixes the formats of WAL records and `pg_control`.
///
/// Each crate keeps what differs between majors in a `match` without a wildcard, so the compiler lists the places for a new one.
/// A major is never removed: old layers and backups keep its records. Read next: `docs/internals/majors.md`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum PgMajor {
    /// The default, because stored data and manifests that name no major belong to 17.
    #[default]
    V17 = 17,
    V18 = 18,
}

/// The number of a major version that the engine does not support.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnknownMajor(pub u32);

impl PgMajor {
    /// Oldest first. The operator gets them from `lakebase config-keys`.
    pub const ALL: [Self; 2] = [Self::V17, Self::V18];

    pub const fn number(self) -> u32 {
        self as u32
    }

    /// The number that stored formats and requests have; `None` for 17, which they leave out so that earlier releases read them.
    pub fn stated(self) -> Option<u32> {
        (self != Self::default()).then_some(self.number())
    }

    /// The reverse of [`PgMajor::stated`].
    ///
    /// # Errors
    /// The major is not supported.
    pub fn of_stated(number: Option<u32>) -> Result<Self, UnknownMajor> {
        number.map_or(Ok(Self::default()), Self::try_from)
    }

    /// `PG_VERSION_NUM` of minor release 0, the form that `cluster.json` and `server_version_num` have.
    pub const fn version_num(self) -> u32 {
        self.number() * 10_000
    }

    /// Contents of the file `PG_VERSION` in a data directory.
    pub fn version_file(self) -> Vec<u8> {
        format!("{self}\n").into_bytes()
    }
}

impl TryFrom<u32> for PgMajor {
    type Error = UnknownMajor;

    fn try_from(number: u32) -> Result<Self, UnknownMajor> {
        Self::ALL.into_iter().find(|major| major.number() == number).ok_or(UnknownMajor(number))
    }
}

impl fmt::Display for PgMajor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

impl fmt::Display for UnknownMajor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [oldest, .., newest] = PgMajor::ALL;
        write!(f, "PostgreSQL {} is not supported: this release of Lakebase runs {oldest} to {newest}", self.0)
    }
}

impl core::error::Error for UnknownMajor {}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn forms_are_those_of_postgresql() {
        assert_eq!(170_000, PgMajor::V17.version_num());
        assert_eq!(b"18\n", PgMajor::V18.version_file().as_slice());
    }

    #[test]
    fn only_17_goes_without_saying() {
        assert_eq!([None, Some(18)], PgMajor::ALL.map(PgMajor::stated));
        assert_eq!(PgMajor::ALL.map(Ok), [None, Some(18)].map(PgMajor::of_stated));
        assert!(PgMajor::try_from(19).unwrap_err().to_string().starts_with("PostgreSQL 19 is not supported"));
    }
}
