//! Writes to a store that is a local directory, with the guarantees of S3: an object appears whole or not at all, is durable
//! before success is reported, and is created only once where a write must not overwrite.
//!
//! `object_store` does the reads, lists and deletions. Its writes do not suffice: they take an existing directory for a durable
//! one, although another process may have made that directory a moment ago without a sync.

use std::{
    collections::HashSet,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Mutex,
};

use crate::{
    error::{AttemptError, Obstacle},
    write_back::{copy_in_pieces, write_in_pieces},
};

/// The bytes to write: from memory or from a local file.
pub(crate) enum Source<'a> {
    Bytes(&'a [u8]),
    File(&'a Path),
}

/// Whether a write may replace an existing object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Overwrite,
    Create,
}

/// How many directories are remembered as durable. Above that, all are forgotten, and synced again when they are used.
const DIRECTORIES_MAX: usize = 4096;

pub(crate) struct LocalDirectory {
    root: PathBuf,
    /// Directories that this process has synced together with all directories between them and the root.
    durable: Mutex<HashSet<PathBuf>>,
}

impl LocalDirectory {
    /// Opens a directory as a store, and makes it if it is missing.
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        let there = root.ancestors().find(|directory| directory.is_dir()).map(fs::canonicalize).transpose()?;
        if let Some(parent) = root.parent() {
            // The parent keeps the default mode: other users may have directories beside the store.
            fs::create_dir_all(parent)?;
        }
        make_directories(root)?;
        let root = fs::canonicalize(root)?;
        for directory in root.ancestors() {
            sync_directory(directory)?;
            // Directories above the lowest one that existed before need no sync, and may not be readable.
            if there.as_deref().is_none_or(|there| there == directory) {
                break;
            }
        }
        Ok(LocalDirectory { root, durable: Mutex::new(HashSet::new()) })
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Writes an object and returns its length. Blocks.
    pub(crate) fn write(&self, key: &str, source: &Source<'_>, mode: Mode) -> Result<u64, AttemptError> {
        let object = self.root.join(key);
        let directory = object.parent().ok_or_else(|| AttemptError::Rejected("no key".to_owned()))?;
        self.make_durable(directory).map_err(|error| failed(directory, &error))?;
        if mode == Mode::Create && object.exists() {
            // The object exists, but the process that created it may not have synced the directory yet. That may have been this
            // process, in an earlier attempt.
            sync_directory(directory).map_err(|error| failed(directory, &error))?;
            return Err(already_there(&object));
        }
        let random = getrandom::u64().map_err(AttemptError::temporary)?;
        // Stage the file under a name that ends in `#` and digits: `object_store` leaves such names out of its lists.
        let mut staged = object.clone().into_os_string();
        staged.push(format!("#{random}"));
        let staged = PathBuf::from(staged);
        let result = stage(&staged, source).and_then(|bytes| {
            let placed = match mode {
                Mode::Overwrite => fs::rename(&staged, &object),
                Mode::Create => fs::hard_link(&staged, &object),
            };
            match placed {
                Ok(()) => Ok(bytes),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(already_there(&object)),
                Err(error) => Err(failed(&object, &error)),
            }
        });
        if mode == Mode::Create || result.is_err() {
            // If this fails, the staged file only takes up space: it is not an object.
            let _ = fs::remove_file(&staged);
        }
        if matches!(result, Ok(_) | Err(AttemptError::AlreadyThere(_))) {
            sync_directory(directory).map_err(|error| failed(directory, &error))?;
        }
        result
    }

    /// The lowest name in a directory that is `wanted`. Unlike a list, it reads no file's attributes. Blocks.
    pub(crate) fn first_name(&self, key: &str, wanted: fn(&str) -> bool) -> Result<Option<String>, AttemptError> {
        let directory = self.root.join(key);
        let lowest = |mut entries: fs::ReadDir| {
            entries.try_fold(None, |lowest: Option<String>, entry| {
                let name = entry?.file_name().into_string().ok().filter(|name| wanted(name));
                Ok(lowest.into_iter().chain(name).min())
            })
        };
        match fs::read_dir(&directory).and_then(lowest) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            found => found.map_err(|error| failed(&directory, &error)),
        }
    }

    /// Removes a directory with its content; a missing one is no error. Blocks.
    pub(crate) fn remove(&self, key: &str) -> Result<(), AttemptError> {
        let directory = self.root.join(key);
        match fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(&directory, &error)),
            _ => Ok(()),
        }
    }

    /// Removes the staged files in the directory of the key `end` whose names are below it. Blocks.
    pub(crate) fn remove_staged(&self, end: &str) -> Result<(), AttemptError> {
        let (directory, end) = end.rsplit_once('/').unwrap_or(("", end));
        let directory = self.root.join(directory);
        let unless_gone = |error: io::Error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) };
        let remove = || {
            for entry in fs::read_dir(&directory)? {
                let name = entry?.file_name();
                let parts = name.to_str().and_then(|name| name.rsplit_once('#'));
                if parts.is_some_and(|(object, random)| object < end && random.parse::<u64>().is_ok()) {
                    fs::remove_file(directory.join(name)).or_else(unless_gone)?;
                }
            }
            Ok(())
        };
        remove().or_else(unless_gone).map_err(|error| failed(&directory, &error))
    }

    /// Makes and syncs a directory and all directories between it and the root.
    fn make_durable(&self, directory: &Path) -> io::Result<()> {
        if self.directories().contains(directory) {
            if directory.is_dir() {
                return Ok(());
            }
            // Another process removed it: the directories above it may be new as well, so forget them all.
            self.directories().clear();
        }
        make_directories(directory)?;
        for directory in directory.ancestors() {
            sync_directory(directory)?;
            if directory == self.root {
                break;
            }
        }
        let mut durable = self.directories();
        if durable.len() >= DIRECTORIES_MAX {
            durable.clear();
        }
        durable.insert(directory.to_owned());
        Ok(())
    }

    fn directories(&self) -> std::sync::MutexGuard<'_, HashSet<PathBuf>> {
        // A panic in another thread cannot leave the set half changed.
        self.durable.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Makes a directory and its missing parents, accessible only to our own user: objects hold the whole database.
fn make_directories(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Writes and syncs a file under a temporary name, readable only by our own user.
fn stage(staged: &Path, source: &Source<'_>) -> Result<u64, AttemptError> {
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(staged);
    let file = created.map_err(|error| failed(staged, &error))?;
    let bytes = match source {
        Source::Bytes(bytes) => {
            write_in_pieces(&file, bytes, 0).map_err(|error| failed(staged, &error))?;
            bytes.len() as u64
        }
        Source::File(path) => {
            let from = File::open(path).map_err(|error| AttemptError::File((*path).to_owned(), error))?;
            copy_in_pieces(&from, &file).map_err(|error| match failed(staged, &error) {
                full @ AttemptError::Blocked(..) => full,
                // Other errors do not say which of the two files failed.
                _ => AttemptError::temporary(format_args!("copy to {}: {error}", staged.display())),
            })?
        }
    };
    file.sync_all().map_err(|error| failed(staged, &error))?;
    Ok(bytes)
}

fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn already_there(object: &Path) -> AttemptError {
    AttemptError::AlreadyThere(format!("{} is there", object.display()))
}

fn failed(path: &Path, error: &io::Error) -> AttemptError {
    let cause = format!("{}: {error}", path.display());
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => AttemptError::Denied(cause),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => AttemptError::Blocked(Obstacle::Full, error.to_string()),
        ErrorKind::NotADirectory | ErrorKind::IsADirectory | ErrorKind::InvalidFilename => {
            AttemptError::Rejected(cause)
        }
        _ => AttemptError::Temporary(cause),
    }
}
