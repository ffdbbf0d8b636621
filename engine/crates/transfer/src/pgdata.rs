//! Checks whether a stopped PGDATA can be imported, and reads its `pg_control`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use backup::password_history;
use pgformat::{ControlError, ControlFile, DatabaseState};
use pgtypes::{Lsn, PgMajor};
use shard::FILES_OUTSIDE_WAL;

use crate::{
    relations::{RELATION_SEGMENT_BLOCKS, filled_unlogged_relations},
    settings_files::{SETTINGS_FILES, Settings},
};

/// The only one of [`FILES_OUTSIDE_WAL`] that can be too large.
pub(crate) const STATISTICS: backup::StatisticsFile = backup::STATISTICS_FILES[0];
/// A checkpoint record has 120 bytes. It may contain a page header and a segment header.
const CHECKPOINT_RECORD_BYTES_MAX: u64 = 120 + 24 + 40;

/// A cleanly shut down PGDATA that can be imported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PgData {
    pub directory: PathBuf,
    /// The content of `pg_control`.
    pub control: ControlFile,
    /// What the import leaves out, as text for the user: replication slots, settings outside of the directory.
    pub left_out: Vec<String>,
    pub(crate) settings: Settings,
}

/// Why the directory cannot be imported. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum PgDataError {
    /// A file or directory cannot be read.
    #[error("{}: {cause}", path.display())]
    Io { path: PathBuf, cause: io::Error },
    #[error("{}: no PostgreSQL data directory (it has no PG_VERSION)", .0.display())]
    NotPgData(PathBuf),
    /// The PGDATA belongs to another major version.
    #[error("{}: made by PostgreSQL {found}, expected {} to {}: upgrade an earlier one first (pg_upgrade), then import", directory.display(), PgMajor::ALL[0], PgMajor::ALL[PgMajor::ALL.len() - 1])]
    MajorVersion { directory: PathBuf, found: String },
    /// `pg_control` is damaged, or belongs to a PostgreSQL build that Lakebase does not support.
    #[error("{}: {cause}", path.display())]
    Control {
        path: PathBuf,
        #[source]
        cause: ControlError,
    },
    /// PostgreSQL was built with another length of relation files.
    #[error("{}: relation files of {found} blocks, expected {RELATION_SEGMENT_BLOCKS}: this PostgreSQL was built with --with-segsize; dump and restore into an ordinary one", directory.display())]
    SegmentBlocks {
        directory: PathBuf,
        /// Blocks per relation file in this build.
        found: u32,
    },
    /// A server is running on the directory, or has crashed.
    #[error("{}: a server runs on it, or did not end cleanly (postmaster.pid exists): stop it with `pg_ctl stop`", .0.display())]
    Running(PathBuf),
    /// The directory is an online base backup, or its server must recover first.
    #[error("{}: {file} says that it is yet to be recovered: start it with its PostgreSQL until it accepts writes (for a standby: pg_ctl promote), stop it with `pg_ctl stop`, then import", directory.display())]
    ToRecover {
        directory: PathBuf,
        /// `backup_label`, `standby.signal` or `recovery.signal`.
        file: &'static str,
    },
    #[error("{}: it belonged to a standby, whose files may lack changes: run `pg_ctl promote` on it, stop it, then import", .0.display())]
    Standby(PathBuf),
    #[error("{}: not cleanly shut down (pg_control says {state:?}): start it once with its PostgreSQL and stop it with `pg_ctl stop`", directory.display())]
    NotShutDown { directory: PathBuf, state: DatabaseState },
    #[error("{}: tablespace {oid} exists, and tablespaces are not supported: move what is in it (ALTER TABLE … SET TABLESPACE pg_default), drop it, then stop the server and import", directory.display())]
    Tablespace {
        directory: PathBuf,
        /// Name of the entry in `pg_tblspc`.
        oid: String,
    },
    /// A file or directory in PGDATA that PostgreSQL would not have written.
    #[error("{}: {what}", path.display())]
    Unexpected { path: PathBuf, what: String },
}

impl PgDataError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> PgDataError {
        let path = path.to_owned();
        move |cause| PgDataError::Io { path, cause }
    }
}

impl PgData {
    /// Checks whether `directory` can be imported.
    ///
    /// # Errors
    /// The directory is no PGDATA, has another version or build, is in use, was not cleanly shut down, belonged to a standby, or
    /// has tablespaces.
    pub fn open(directory: &Path) -> Result<PgData, PgDataError> {
        let own = || directory.to_owned();
        let version_path = directory.join("PG_VERSION");
        let version = match fs::read_to_string(&version_path) {
            Ok(version) => version.trim().to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(PgDataError::NotPgData(own())),
            Err(error) => return Err(PgDataError::io(&version_path)(error)),
        };
        if PgMajor::ALL.iter().all(|major| version != major.to_string()) {
            return Err(PgDataError::MajorVersion { directory: own(), found: version });
        }
        if directory.join("postmaster.pid").exists() {
            return Err(PgDataError::Running(own()));
        }
        for file in ["backup_label", "standby.signal", "recovery.signal"] {
            if directory.join(file).exists() {
                return Err(PgDataError::ToRecover { directory: own(), file });
            }
        }
        let path = directory.join("global/pg_control");
        let bytes = fs::read(&path).map_err(PgDataError::io(&path))?;
        let control = ControlFile::parse(&bytes).map_err(|cause| PgDataError::Control { path, cause })?;
        match control.state {
            DatabaseState::ShutDown => {}
            DatabaseState::ShutDownInRecovery => return Err(PgDataError::Standby(own())),
            state => return Err(PgDataError::NotShutDown { directory: own(), state }),
        }
        if control.relation_segment_blocks != RELATION_SEGMENT_BLOCKS {
            let found = control.relation_segment_blocks;
            return Err(PgDataError::SegmentBlocks { directory: own(), found });
        }
        if let Some(oid) = names(&directory.join("pg_tblspc"))?.into_iter().next() {
            return Err(PgDataError::Tablespace { directory: own(), oid });
        }
        let read = |name| read_if_there(&directory.join(name)).map(Option::unwrap_or_default);
        let files = SETTINGS_FILES.into_iter().map(read).collect::<Result<Vec<_>, _>>()?;
        let settings = Settings::of(&files);
        let disabled: Vec<_> = files.iter().flat_map(|file| settings.disabled(file)).collect();
        let left_out = left_out(directory, &disabled)?;
        Ok(PgData { directory: own(), control, left_out, settings })
    }

    /// A position after all WAL that the pages can refer to: at or after the end of the last checkpoint record.
    pub fn end_bound(&self) -> Lsn {
        Lsn(self.control.checkpoint_lsn.0 + CHECKPOINT_RECORD_BYTES_MAX)
    }

    /// N, where the log of the lakebase begins: the start of the WAL segment after the one that contains [`PgData::end_bound`].
    pub fn log_start(&self) -> Lsn {
        let segment_bytes = u64::from(self.control.segment_bytes);
        Lsn(self.end_bound().floor(segment_bytes).0 + segment_bytes)
    }

    pub fn has_checksums(&self) -> bool {
        self.control.data_checksum_version != 0
    }
}

/// Lists what an import leaves out, and what to do about it.
fn left_out(directory: &Path, disabled_settings: &[String]) -> Result<Vec<String>, PgDataError> {
    let mut left_out: Vec<String> = Vec::new();
    let slots = names(&directory.join("pg_replslot"))?;
    if !slots.is_empty() {
        left_out.push(format!("replication slots ({}): create them again where they are needed", slots.join(", ")));
    }
    for file in ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"] {
        if !directory.join(file).exists() {
            left_out.push(format!("{file}: it lies outside of the data directory; settings in it do not come along"));
        }
    }
    if !disabled_settings.is_empty() {
        let lines = disabled_settings.join(", ");
        left_out.push(format!("settings that need files which stay behind ({lines}): declare those that you need"));
    }
    if let count @ 1.. = filled_unlogged_relations(directory)? {
        left_out.push(format!(
            "the contents of unlogged tables, indexes and sequences ({count}): they begin empty, so copy their rows from the \
             old server before you delete it; `\\d+` in psql lists them"
        ));
    }
    if packed_statistics(directory)?.is_none() {
        left_out.push(format!("{}: it is too large; run ANALYZE in each database afterwards", STATISTICS.path()));
    }
    let mut others: Vec<_> = names(directory)?.into_iter().filter(|name| is_other_file(directory, name)).collect();
    if packed_password_history(directory)?.is_some() {
        others.retain(|name| name != password_history::PATH);
    }
    if !others.is_empty() {
        left_out.push(format!("files that are not PostgreSQL's own ({}): settings may name them", others.join(", ")));
    }
    Ok(left_out)
}

/// Advisory files, by name.
type Parts = Vec<(&'static str, Vec<u8>)>;

/// The advisory files with the statistics, if there are any; `None` if they are too large.
///
/// # Errors
/// The file cannot be read.
pub(crate) fn packed_statistics(directory: &Path) -> Result<Option<Parts>, PgDataError> {
    let path = directory.join(STATISTICS.path());
    if fs::metadata(&path).is_ok_and(|file| file.len() > backup::StatisticsFile::BYTES_MAX as u64) {
        return Ok(None);
    }
    Ok(read_if_there(&path)?.map_or(Some(Vec::new()), |contents| STATISTICS.pack(contents)))
}

/// The advisory file with credcheck's password history; `None` if there is none, or it is too large.
///
/// # Errors
/// The file cannot be read.
pub(crate) fn packed_password_history(directory: &Path) -> Result<Option<Vec<u8>>, PgDataError> {
    let path = directory.join(password_history::PATH);
    if fs::metadata(&path).is_ok_and(|file| file.len() > password_history::BYTES_MAX) {
        return Ok(None);
    }
    Ok(read_if_there(&path)?.and_then(|contents| password_history::pack(&contents)))
}

/// Whether an entry of the data directory is a file that is not imported, although it is not just a leftover of the last server
/// run.
fn is_other_file(directory: &Path, name: &str) -> bool {
    const OF_A_RUN: [&str; 3] = ["postmaster.opts", "current_logfiles", "backup_manifest"];
    let is_known = FILES_OUTSIDE_WAL.contains(&name) || OF_A_RUN.contains(&name) || name.ends_with(".old");
    !is_known && directory.join(name).is_file()
}

/// Sorted names of the entries in a directory.
///
/// # Errors
/// The directory cannot be read, or a name is not UTF-8.
pub(crate) fn names(directory: &Path) -> Result<Vec<String>, PgDataError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(PgDataError::io(directory))? {
        let entry = entry.map_err(PgDataError::io(directory))?;
        let name = entry.file_name().into_string().map_err(|name| PgDataError::Unexpected {
            path: directory.join(name),
            what: "PostgreSQL gives no such name to a file".to_owned(),
        })?;
        names.push(name);
    }
    names.sort_unstable();
    Ok(names)
}

pub(crate) fn read_if_there(path: &Path) -> Result<Option<Vec<u8>>, PgDataError> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(PgDataError::io(path)(error)),
    }
}
