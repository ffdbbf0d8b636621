//! Relation files that stay open for many fills and evictions.

use std::{
    collections::HashMap,
    fs::{File, OpenOptions},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    rc::Rc,
};

use compute_postgres::{FileRights, SharedDeferred, User};
use vfs_abi::{
    blocks::{BLOCK_BYTES, FileKey, FileRef},
    deferred::RelationPath,
};

/// Most files that stay open. At this number all are closed: opening a file again costs less than finding out which ones are
/// needed.
const OPEN_MAX: usize = 512;

/// `GLOBALTABLESPACE_OID`, the tablespace of shared relations (pg_tablespace.dat).
pub(super) const GLOBAL_TABLESPACE: u32 = 1664;

/// Path of a relation file relative to PGDATA (`GetRelationPath`, relpath.c), or of a file of an SLRU.
pub fn relation_path(key: &FileKey) -> PathBuf {
    if let Some(directory) = vfs_abi::slru::directory(key) {
        return format!("{directory}/{:04X}", key.segment).into();
    }
    RelationPath(key).to_string().into()
}

/// The open files by their references in the block map. A file that was unlinked and created again has another incarnation, so no
/// page is written to the old one.
pub struct OpenFiles {
    pgdata: PathBuf,
    user: Option<User>,
    deferred: Option<SharedDeferred>,
    open: HashMap<FileRef, Rc<File>>,
}

impl OpenFiles {
    /// Creates an empty set for the files of `pgdata`, which are opened with the rights of `user`.
    pub fn new(pgdata: &Path, user: Option<&User>, deferred: Option<SharedDeferred>) -> Self {
        Self { pgdata: pgdata.to_owned(), user: user.cloned(), deferred, open: HashMap::new() }
    }

    /// The file, opened for reading and writing. Valid only while a block of it is claimed under the same reference: the claim keeps the file
    /// from being unlinked.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn get(&mut self, file: FileRef, key: &FileKey) -> io::Result<Rc<File>> {
        if let Some(open) = self.open.get(&file) {
            return Ok(open.clone());
        }
        if self.open.len() >= OPEN_MAX {
            self.open.clear();
        }
        let path = self.pgdata.join(relation_path(key));
        let _rights = FileRights::of(self.user.as_ref())?;
        // The agent fetches some blocks before PostgreSQL has opened their file.
        self.deferred.iter().try_for_each(|deferred| deferred.make(&self.pgdata, key))?;
        let open = Rc::new(OpenOptions::new().read(true).write(true).open(path)?);
        self.open.insert(file, open.clone());
        Ok(open)
    }

    /// Closes files that are no longer in the map: the file system frees their space only then.
    pub fn close_gone(&mut self, is_current: impl Fn(FileRef) -> bool) {
        self.open.retain(|file, _| is_current(*file));
    }
}

/// How often this thread has waited in the kernel.
pub(super) fn sleeps() -> libc::c_long {
    // SAFETY: all-zero is valid for this struct of numbers, which the call fills.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage.ru_nvcsw
    }
}

/// Frees the disk space of `count` blocks from `first` on. The file keeps its length, and the blocks read as zeros.
///
/// # Errors
/// The file system cannot punch holes, or an I/O error. A part of the blocks may be freed all the same: see [`is_whole`].
pub fn punch(file: &File, first: u32, count: u32) -> io::Result<()> {
    let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    let [offset, length] = [first, count].map(|blocks| (u64::from(blocks) * BLOCK_BYTES) as libc::off_t);
    // SAFETY: no pointers.
    match unsafe { libc::fallocate(file.as_raw_fd(), mode, offset, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Whether `count` blocks from `first` on still have all their data after a [`punch`] that failed.
///
/// A file system may free the blocks piece by piece and stop in between. XFS frees two extents at a time, and needs space for
/// each step, which a full disk may not have (`xfs_free_file_space`).
pub fn is_whole(file: &File, first: u32, count: u32) -> bool {
    let [begin, end] = [first, first + count].map(|block| (u64::from(block) * BLOCK_BYTES) as libc::off_t);
    // If the call fails, the result is -1, and the blocks count as freed.
    // SAFETY: no pointers. The call moves the position of the descriptor, which nothing uses.
    unsafe { libc::lseek(file.as_raw_fd(), begin, libc::SEEK_HOLE) >= end }
}

/// Bytes that are free for ordinary users on the file system of `path`.
///
/// # Errors
/// `statvfs(3)` fails.
pub fn available_bytes(path: &Path) -> io::Result<u64> {
    file_system(path).map(|found| found.f_bavail.saturating_mul(found.f_frsize))
}

/// Size of the file system of `path`.
///
/// # Errors
/// `statvfs(3)` fails.
pub fn disk_bytes(path: &Path) -> io::Result<u64> {
    file_system(path).map(|found| found.f_blocks.saturating_mul(found.f_frsize))
}

fn file_system(path: &Path) -> io::Result<libc::statvfs> {
    use std::os::unix::ffi::OsStrExt;
    let path = std::ffi::CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: all-zero is valid for this struct of numbers.
    let mut found: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: a path with its closing zero byte, and a writable struct.
    match unsafe { libc::statvfs(path.as_ptr(), &raw mut found) } {
        0 => Ok(found),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::symlink_trap::Trap;
    use std::os::unix::fs::{FileExt, MetadataExt};

    #[test]
    fn relation_paths_are_those_of_postgresql() {
        let key =
            |tablespace, database, fork, segment| FileKey { tablespace, database, relation: 16384, fork, segment };
        for (key, expected) in [
            (key(1663, 5, 0, 0), "base/5/16384"),
            (key(1663, 5, 2, 0), "base/5/16384_vm"),
            (key(1663, 5, 3, 0), "base/5/16384_init"),
            (key(1663, 5, 0, 7), "base/5/16384.7"),
            (key(1663, 5, 2, 1), "base/5/16384_vm.1"),
            (key(1664, 0, 0, 0), "global/16384"),
            (vfs_abi::slru::key(2, 0x14078), "pg_multixact/members/14078"),
        ] {
            assert_eq!(Path::new(expected), relation_path(&key));
        }
    }

    #[test]
    fn fills_write_only_files_that_postgresql_may_write() {
        let Some(trap) = Trap::new("relation") else { return };
        trap.set("base/5/1");
        let key = FileKey { tablespace: 1663, database: 5, relation: 1, fork: 0, segment: 0 };
        let mut files = OpenFiles::new(&trap.pgdata, Some(&trap.user), None);
        let error = files.get(FileRef { slot: 1, incarnation: 1 }, &key).expect_err("a file of root");
        assert_eq!(io::ErrorKind::PermissionDenied, error.kind());
        trap.assert_untouched();
    }

    #[test]
    fn punched_blocks_read_as_zeros_and_take_no_space() {
        let directory = std::env::temp_dir().join(format!("lakebase-punch-{}", std::process::id()));
        std::fs::create_dir_all(directory.join("global")).expect("created");
        let key = FileKey { tablespace: 1664, database: 0, relation: 1, fork: 0, segment: 0 };
        let path = directory.join(relation_path(&key));
        let bytes = vec![7u8; 32 * 8192];
        std::fs::write(&path, &bytes).expect("written");
        let mut files = OpenFiles::new(&directory, None, None);
        let file = files.get(FileRef { slot: 1, incarnation: 1 }, &key).expect("opened");
        punch(&file, 8, 16).expect("punched");
        let found = std::fs::read(&path).expect("read");
        assert_eq!(bytes.len(), found.len());
        assert!(found[8 * 8192..24 * 8192].iter().all(|byte| *byte == 0));
        assert!(found[..8 * 8192].iter().chain(&found[24 * 8192..]).all(|byte| *byte == 7));
        assert!(std::fs::metadata(&path).expect("present").blocks() * 512 <= 16 * 8192);
        for (first, count, expected) in
            [(0, 8, true), (0, 9, false), (7, 2, false), (8, 16, false), (23, 2, false), (24, 8, true)]
        {
            assert_eq!(expected, is_whole(&file, first, count), "{count} blocks from {first} on");
        }

        // Create the file again under the same name: the descriptor of the old one must not be used for it.
        std::fs::remove_file(&path).expect("removed");
        std::fs::write(&path, [1]).expect("written");
        let other = files.get(FileRef { slot: 1, incarnation: 3 }, &key).expect("opened");
        other.write_all_at(&[2], 0).expect("written");
        assert_eq!(vec![2], std::fs::read(&path).expect("read"));
        assert_eq!(2, files.open.len());
        files.close_gone(|file| file.incarnation == 3);
        assert_eq!(1, files.open.len());
        assert!(available_bytes(&directory).expect("asked") > 0);
        std::fs::remove_dir_all(directory).expect("removed");
    }
}
