//! Tests whether this engine can keep the data of a PostgreSQL, such as a minor release that came after the engine.
//!
//! [`check`] runs a short workload in a scratch database, with `wal_consistency_checking`. The PostgreSQL passes if the writer
//! would refuse none of its records, redo makes the same pages from them as the server has, and the program imports no call that
//! would bypass the virtual disk. A change in a kind of record that the workload does not write is not found.
//!
//! It may not touch a lakebase: the scratch server has no library, no port and no socket. Read next: `scratch.rs`, `replay.rs`,
//! `imports.rs`; `watch.rs` is how the compute agent uses it.

mod imports;
mod marks;
mod replay;
mod scratch;
mod watch;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use compute_postgres::{
    FileRights, User,
    program::{self, Release},
    stamp,
};
use pgtypes::PgMajor;

pub use crate::{
    marks::{MARKS_VARIABLE, remember},
    watch::{Verdict, Watch},
};
use crate::{replay::Compared, scratch::Scratch};

/// The minor releases on which the engine's test suites have passed, oldest first. The compute agent checks later ones before it
/// starts them.
///
/// Earlier ones are refused. In them a record that clears a bit of a visibility map did not refer to the map's page. So the map
/// could be written before that record was in the log, and then be read back with the bit still set.
pub const fn tested_minors(major: PgMajor) -> &'static [u32] {
    match major {
        PgMajor::V17 => &[11, 12],
        PgMajor::V18 => &[6],
    }
}

/// An installed PostgreSQL.
#[derive(Clone, Debug)]
pub struct Installation {
    /// The absolute path of the directory with `postgres` and `initdb`.
    pub bin_dir: PathBuf,
    /// The user that it runs as, unless it is this process's.
    pub user: Option<User>,
}

/// A check that a program has passed, and what it has covered.
#[derive(Clone, Debug)]
pub struct Passed {
    pub records: u64,
    /// How often a page was compared.
    pub pages: u64,
    /// The name of that program's mark.
    mark: String,
}

/// Why a PostgreSQL must not run. The text is for the person who installed it.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error(
        "PostgreSQL {0} is not supported: its visibility maps may be read back older than their tables. \
         Install {major}.{oldest} or later",
        major = .0.major,
        oldest = tested_minors(.0.major)[0]
    )]
    OldMinor(Release),
    /// PostgreSQL does something that the engine does not understand.
    #[error("{0}")]
    Differs(String),
    #[error("the program `postgres` was replaced during the check")]
    Replaced,
    /// The check did not get to its end.
    #[error("{what}: {source}")]
    Io { what: String, source: io::Error },
}

fn io_error(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> CheckError {
    move |source| CheckError::Io { what: what.to_string(), source }
}

impl Installation {
    fn program(&self) -> PathBuf {
        self.bin_dir.join("postgres")
    }

    /// # Errors
    /// The program cannot be run, or is of a release that cannot work with this engine.
    pub fn release(&self) -> Result<Release, CheckError> {
        supported(program::version(&self.program()).map_err(io_error("postgres.bin_dir"))?)
    }
}

fn supported(release: Release) -> Result<Release, CheckError> {
    if release.minor < tested_minors(release.major)[0] { Err(CheckError::OldMinor(release)) } else { Ok(release) }
}

/// Checks a PostgreSQL in some seconds. `directory` is made anew, takes some 100 MB, and is removed at the end.
///
/// # Errors
/// See [`CheckError`].
pub fn check(installation: &Installation, directory: &Path) -> Result<Passed, CheckError> {
    // The check runs the program several times. If a package manager replaces it meanwhile, neither one was checked.
    let installed = || stamp(&installation.program()).map_err(io_error("postgres.bin_dir"));
    let before = installed()?;
    let mark = marks::name(installation, installation.release()?)?;
    let compared = run_and_compare(installation, directory);
    if installed()? != before {
        return Err(CheckError::Replaced);
    }
    compared.map(|Compared { records, pages }| Passed { records, pages, mark })
}

fn run_and_compare(installation: &Installation, directory: &Path) -> Result<Compared, CheckError> {
    let scratch = Scratch::create(installation, directory)?;
    // PostgreSQL's user owns the files, and could have made them links.
    let as_user =
        || FileRights::of(installation.user.as_ref()).map_err(io_error("take the rights of PostgreSQL's user"));
    scratch.initdb()?;
    let before = as_user().and_then(|_rights| replay::control_file(&scratch.pgdata()))?;
    scratch.run(include_str!("workload.sql"))?;
    let _rights = as_user()?;
    let program = scratch.pgdata().join("program");
    imports::check(&fs::read(&program).map_err(io_error(program.display()))?, before.major)?;
    replay::check(&scratch.pgdata(), &before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_minor_releases_are_supported_and_earlier_ones_are_not() {
        let is_supported = |major, minor| supported(Release { major, minor }).is_ok();
        assert_eq!([false, true, true], [10, 11, 99].map(|minor| is_supported(PgMajor::V17, minor)));
        assert_eq!([false, true, true], [5, 6, 99].map(|minor| is_supported(PgMajor::V18, minor)));
    }
}
