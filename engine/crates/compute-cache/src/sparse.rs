//! Creates many empty files of given lengths quickly: the files of SLRUs in a cold start.
//!
//! Knows nothing about the contents of the files.

use std::{
    fs::{DirBuilder, File, OpenOptions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, OpenOptionsExt, fchown},
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use compute_postgres::{
    User,
    restore::{RestoreError, set_owner},
};

/// Most threads that create files. The kernel creates the files of one directory one after the other; the rest of the work, and
/// other directories, run in parallel.
const THREADS_MAX: usize = 8;
/// Files that a thread takes at once. For fewer files it costs more to start a thread than it saves.
const BATCH: usize = 64;

/// `FS_IOC_GETFLAGS` and `FS_IOC_SETFLAGS` (`linux/fs.h`), and the attribute `T` of `chattr`.
const GET_FLAGS: libc::Ioctl = 0x8008_6601_u32 as libc::Ioctl;
const SET_FLAGS: libc::Ioctl = 0x4008_6602_u32 as libc::Ioctl;
const TOP_DIRECTORY: libc::c_int = 0x0002_0000;

/// Asks ext4 to place each new directory in `parent` far from the others (attribute `T`).
///
/// Without this, the files of a new PGDATA get places next to those of the last one. ext4 does not reuse an inode within minutes
/// of its deletion, so for each new file it passes over all deleted ones (`recently_deleted`, ialloc.c): 0.9 ms per file were
/// measured instead of 0.02 ms. Other file systems do not have the attribute and do not need it.
pub fn spread_directories(parent: &Path) {
    let mark = || -> io::Result<()> {
        let directory = File::open(parent)?;
        let mut flags: libc::c_int = 0;
        // SAFETY: the kernel writes an int, although the name of the request says otherwise (ioctl_iflags(2)).
        if unsafe { libc::ioctl(directory.as_raw_fd(), GET_FLAGS, &raw mut flags) } != 0 {
            return Err(io::Error::last_os_error());
        }
        flags |= TOP_DIRECTORY;
        // SAFETY: the kernel reads an int.
        match unsafe { libc::ioctl(directory.as_raw_fd(), SET_FLAGS, &raw const flags) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    };
    if let Err(error) = mark() {
        tracing::debug!(%error, path = %parent.display(), "directories are not spread over the disk");
    }
}

/// A file to create.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SparseFile {
    /// Path relative to PGDATA.
    pub path: PathBuf,
    /// Length of the file. It takes no space on the disk.
    pub bytes: u64,
}

/// Allocates the disk space of a file as far as there is some, so that later writes do not find the disk full. If the file system
/// cannot do that, it allocates the space when the file is written.
pub fn reserve(file: &File, bytes: u64) {
    // SAFETY: no pointers.
    if unsafe { libc::fallocate(file.as_raw_fd(), libc::FALLOC_FL_KEEP_SIZE, 0, bytes as libc::off_t) } != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), bytes, "a file stays sparse");
    }
}

/// Creates `root`, which must not exist, and then `directories` below it, in the given order.
///
/// # Errors
/// A directory cannot be created.
pub fn make_directories<'a>(
    root: &Path,
    directories: impl IntoIterator<Item = &'a Path>,
    user: Option<&User>,
) -> Result<(), RestoreError> {
    let make = |path: &Path| {
        DirBuilder::new().mode(0o700).create(path).map_err(|source| RestoreError::Io { path: path.into(), source })?;
        set_owner(path, user)
    };
    make(root)?;
    directories.into_iter().try_for_each(|directory| make(&root.join(directory)))
}

/// Creates `files` below `root`. Nothing is synced: after a crash they are created again.
///
/// # Errors
/// A file cannot be created, or `interrupted` was set.
pub fn make_files(
    root: &Path,
    files: &[SparseFile],
    user: Option<&User>,
    interrupted: &AtomicBool,
) -> Result<(), RestoreError> {
    let next = AtomicUsize::new(0);
    let work = || -> Result<(), RestoreError> {
        loop {
            let begin = next.fetch_add(BATCH, Relaxed);
            let Some(rest) = files.get(begin..).filter(|rest| !rest.is_empty()) else { return Ok(()) };
            if interrupted.load(Relaxed) {
                return Err(RestoreError::Interrupted);
            }
            for file in &rest[..rest.len().min(BATCH)] {
                let path = root.join(&file.path);
                make_file(&path, file.bytes, user).map_err(|source| RestoreError::Io { path, source })?;
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let threads = threads.min(files.len().div_ceil(BATCH));
    std::thread::scope(|scope| {
        let helpers: Vec<_> = (1..threads).map(|_| scope.spawn(work)).collect();
        let own = work();
        helpers.into_iter().map(|helper| helper.join().expect("the work does not panic")).fold(own, Result::and)
    })
}

fn make_file(path: &Path, bytes: u64, user: Option<&User>) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    if let Some(user) = user {
        fchown(&file, Some(user.uid), Some(user.gid))?;
    }
    if bytes == 0 {
        return Ok(());
    }
    let length = libc::off_t::try_from(bytes).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
    // SAFETY: no pointers.
    match unsafe { libc::ftruncate(file.as_raw_fd(), length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    fn root(name: &str) -> PathBuf {
        let root = std::env::temp_dir().join(format!("lakebase-sparse-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&root);
        root
    }

    fn files(count: u32) -> Vec<SparseFile> {
        let file = |number| SparseFile {
            path: format!("base/{}/{number}", number % 3).into(),
            bytes: u64::from(number) << 13,
        };
        (0..count).map(file).collect()
    }

    #[test]
    fn files_have_their_length_and_take_no_space() {
        let root = root("lengths");
        let directories = ["base", "base/0", "base/1", "base/2"].map(Path::new);
        make_directories(&root, directories, None).expect("made");
        let files = files(1000);
        let started = std::time::Instant::now();
        make_files(&root, &files, None, &AtomicBool::new(false)).expect("made");
        println!("{} files in {:?}", files.len(), started.elapsed());
        for file in &files {
            let found = std::fs::metadata(root.join(&file.path)).expect("present");
            assert_eq!((file.bytes, 0, 0o600), (found.len(), found.blocks(), found.mode() & 0o777), "{file:?}");
        }
        let again = make_files(&root, &files, None, &AtomicBool::new(false));
        assert!(matches!(again, Err(RestoreError::Io { .. })), "nothing is overwritten: {again:?}");
        std::fs::remove_dir_all(root).expect("removed");
    }

    #[test]
    fn interruption_stops_the_creation() {
        let root = root("interrupted");
        make_directories(&root, [], None).expect("made");
        let result = make_files(&root, &files(1), None, &AtomicBool::new(true));
        assert!(matches!(result, Err(RestoreError::Interrupted)));
        std::fs::remove_dir_all(root).expect("removed");
    }
}
