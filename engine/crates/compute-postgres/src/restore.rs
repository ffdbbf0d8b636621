//! Removes an old PGDATA, and writes the files that every start needs, as PostgreSQL's user.

use std::{
    fs::{self, Permissions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use consensus::TimelineHistory;
use pgformat::history_file_name;

use crate::{file_rights::FileRights, user::User};

/// Why PGDATA could not be made. The text names the file.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A file operation failed.
    #[error("restore {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    /// The agent was fenced or told to stop meanwhile.
    #[error("restore interrupted")]
    Interrupted,
}

pub(crate) fn at(path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { path, source }
}

/// Renames `pgdata`, which takes no time, and deletes it in the background, together with the leftovers of earlier starts: on a
/// busy disk a thousand files take a second, and the start must not wait for that. Call this before a draft of the new PGDATA
/// exists.
///
/// # Errors
/// `pgdata` cannot be renamed.
pub fn discard_pgdata(pgdata: &Path) -> Result<(), RestoreError> {
    let free = (0..).map(|number: u32| pgdata.with_extension(format!("old-{number}"))).find(|path| !path.exists());
    let old = free.expect("there are fewer directories than numbers");
    match fs::rename(pgdata, &old) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(pgdata)(error)),
        _ => {}
    }
    let leftovers = leftovers(pgdata)?;
    if leftovers.is_empty() {
        return Ok(());
    }
    let delete = move || {
        for path in leftovers {
            match fs::remove_dir_all(&path) {
                // The cleanup thread of the previous start has deleted this leftover already.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::debug!(%error, path = %path.display(), "a leftover is deleted with the next restore");
                }
                Ok(()) => {}
            }
        }
    };
    std::thread::Builder::new().name("delete-pgdata".into()).spawn(delete).map(drop).map_err(at(pgdata))
}

/// Directories beside `pgdata` that were renamed before deletion, or are drafts of starts that did not finish.
fn leftovers(pgdata: &Path) -> Result<Vec<PathBuf>, RestoreError> {
    let (Some(parent), Some(name)) = (pgdata.parent(), pgdata.file_name()) else { return Ok(Vec::new()) };
    let name = name.to_string_lossy();
    let mut found = Vec::new();
    for entry in fs::read_dir(parent).map_err(at(parent))? {
        let entry = entry.map_err(at(parent))?;
        let other = entry.file_name();
        let suffix = other.to_str().and_then(|other| other.strip_prefix(&*name)).unwrap_or_default();
        if suffix.starts_with(".old") || suffix.starts_with(".new-") {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Makes PostgreSQL's user the owner of a file.
///
/// # Errors
/// The agent may not do that.
pub fn set_owner(path: &Path, user: Option<&User>) -> Result<(), RestoreError> {
    match user {
        Some(user) => chown(path, Some(user.uid), Some(user.gid)).map_err(at(path)),
        None => Ok(()),
    }
}

/// Creates a directory that belongs to PostgreSQL's user, unless it exists.
///
/// # Errors
/// The directory cannot be created.
pub fn make_user_directory(path: &Path, mode: u32, user: Option<&User>) -> Result<(), RestoreError> {
    match fs::DirBuilder::new().mode(mode).create(path) {
        Ok(()) => {
            // The umask may have removed permissions.
            fs::set_permissions(path, Permissions::from_mode(mode)).map_err(at(path))?;
            set_owner(path, user)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(at(path)(error)),
    }
}

/// Writes a file that belongs to PostgreSQL's user and that no other user can read, in a directory of that user.
///
/// # Errors
/// The file cannot be written.
pub fn write_as_user(path: &Path, contents: &[u8], user: Option<&User>) -> Result<(), RestoreError> {
    // With PostgreSQL's rights: a link that PostgreSQL's user has created there is neither followed, nor does it lead to files
    // that the user may not write.
    let _rights = FileRights::of(user).map_err(at(path))?;
    // Create a new file: the old one may belong to another user or have other permissions.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(path)(error)),
        _ => {}
    }
    let created = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    created.and_then(|mut file| file.write_all(contents)).map_err(at(path))
}

/// As [`write_as_user`], but by a rename, since PostgreSQL may read the file at any moment.
///
/// # Errors
/// The file cannot be written.
pub fn replace_as_user(path: &Path, contents: &[u8], user: Option<&User>) -> Result<(), RestoreError> {
    let draft = path.with_extension("new");
    write_as_user(&draft, contents, user)?;
    fs::rename(&draft, path).map_err(at(path))
}

/// Removes the socket and its lock file that a killed PostgreSQL on `pgdata` has left in `directory`.
///
/// PostgreSQL would take the lock file for that of a living server if any process has the id in it (`CreateLockFile`,
/// miscinit.c). The agent knows that its PostgreSQL has ended. Files of other servers in the directory stay.
///
/// # Errors
/// A file cannot be read or removed.
pub fn remove_stale_socket(directory: &Path, port: u16, pgdata: &Path) -> Result<(), RestoreError> {
    let lock = directory.join(format!(".s.PGSQL.{port}.lock"));
    let text = match fs::read_to_string(&lock) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(at(&lock)(error)),
    };
    // An empty file is that of a PostgreSQL that was killed between creating and writing it. No later one would start.
    if !text.is_empty() && text.lines().nth(1).map(Path::new) != Some(pgdata) {
        return Ok(());
    }
    for path in [directory.join(format!(".s.PGSQL.{port}")), lock] {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(&path)(error)),
            _ => {}
        }
    }
    Ok(())
}

/// Writes the history file of every timeline.
///
/// # Errors
/// A file cannot be written.
pub fn write_timeline_histories(
    pgdata: &Path,
    timelines: &TimelineHistory,
    user: Option<&User>,
) -> Result<(), RestoreError> {
    for entry in &timelines.0 {
        if !entry.history_file.is_empty() {
            let path = pgdata.join("pg_wal").join(history_file_name(entry.timeline));
            write_as_user(&path, &entry.history_file, user)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::symlink_trap::Trap;

    /// Regression: a superuser had made a link, and the agent wrote the empty file `promote` through it.
    #[test]
    fn files_are_not_written_through_links() {
        let Some(trap) = Trap::new("write") else { return };
        let link = trap.set("promote");
        write_as_user(&link, b"", Some(&trap.user)).expect("in place of the link");
        let written = fs::symlink_metadata(&link).expect("there");
        assert_eq!((true, trap.user.uid, 0o600), (written.is_file(), written.uid(), written.mode() & 0o777));
        trap.assert_untouched();

        let closed = trap.pgdata.with_file_name("closed");
        fs::DirBuilder::new().mode(0o700).create(&closed).expect("created");
        std::os::unix::fs::symlink(&closed, trap.pgdata.join("pg_wal")).expect("linked");
        assert!(write_as_user(&trap.pgdata.join("pg_wal/1.history"), b"", Some(&trap.user)).is_err());
        assert_eq!(0, fs::read_dir(closed).expect("read").count());
    }

    /// A start that was killed must not leave its unfinished PGDATA on the disk for ever.
    #[test]
    fn leftovers_of_earlier_starts_are_deleted() {
        let directory = std::env::temp_dir().join(format!("lakebase-put-aside-{}", std::process::id()));
        let _ = fs::remove_dir_all(&directory);
        let pgdata = directory.join("pgdata");
        for name in ["pgdata", "pgdata.old", "pgdata.old-0", "pgdata.new-0badf00d", "pgdata.mine", "run"] {
            fs::create_dir_all(directory.join(name).join("base")).expect("created");
        }
        discard_pgdata(&pgdata).expect("renamed");
        assert!(!pgdata.exists());
        let names = || -> Vec<String> {
            let entries = fs::read_dir(&directory).expect("read");
            let mut names: Vec<String> =
                entries.map(|entry| entry.expect("read").file_name().to_string_lossy().into()).collect();
            names.sort();
            names
        };
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        while names() != ["pgdata.mine", "run"] {
            assert!(std::time::Instant::now() < deadline, "{:?}", names());
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        discard_pgdata(&pgdata).expect("nothing is there");
        fs::remove_dir_all(directory).expect("removed");
    }

    #[test]
    fn only_the_agents_own_stale_socket_is_removed() {
        let directory = std::env::temp_dir().join(format!("lakebase-socket-{}", std::process::id()));
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir(&directory).expect("created");
        let (socket, lock) = (directory.join(".s.PGSQL.5432"), directory.join(".s.PGSQL.5432.lock"));
        let write = |pgdata: &str| {
            fs::write(&socket, "").expect("written");
            fs::write(&lock, format!("77\n{pgdata}\n0\n5432\n")).expect("written");
        };
        remove_stale_socket(&directory, 5432, Path::new("/a/pgdata")).expect("nothing is there");
        write("/b/pgdata");
        remove_stale_socket(&directory, 5432, Path::new("/a/pgdata")).expect("not ours");
        assert!(lock.exists() && socket.exists());
        write("/a/pgdata");
        remove_stale_socket(&directory, 5432, Path::new("/a/pgdata")).expect("removed");
        assert!(!lock.exists() && !socket.exists());
        fs::write(&lock, "").expect("written");
        remove_stale_socket(&directory, 5432, Path::new("/a/pgdata")).expect("removed");
        assert!(!lock.exists());
        fs::remove_dir_all(directory).expect("removed");
    }
}
