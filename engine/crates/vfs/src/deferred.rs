//! Makes the files that the start has left out (`vfs_abi::deferred`), before a call looks for one by its name or lists its
//! directory. So PostgreSQL finds every file as if it had been there from the start.
//!
//! A link that leads to such a file dangles until the file is used by its own name.
#![allow(unsafe_code, reason = "exports C functions that take raw pointers")]

use crate::{
    backend::Call,
    futex::{self, KeepErrno, set_errno},
    hooks::fail,
    map_budget, names,
    paths::{database_directory, fork_file, fork_file_in},
    real,
    relation::{Futexes, Relations},
    report,
    server::{self, Server},
};
use core::{
    ffi::{CStr, c_char, c_int},
    ptr::null_mut,
    sync::atomic::{AtomicU32, Ordering::SeqCst},
};
use libc::{AT_FDCWD, AT_SYMLINK_NOFOLLOW, DIR, off_t};
use std::io::Write;
use vfs_abi::{
    blocks::{BLOCK_BYTES, FileKey, Signals},
    deferred::{DeferredFiles, Maker, Need, RelationPath},
};

/// Makes what a call needs of the file at `path`, which is relative to `directory` as in `openat`.
///
/// # Errors
/// The `errno` with which the file could not be created.
///
/// # Safety
/// `path` is a C string, or null.
pub unsafe fn prepare(directory: c_int, path: *const c_char, need: Need) -> Result<(), c_int> {
    let Some((server, relations, files)) = table().filter(|_| !path.is_null()) else { return Ok(()) };
    // SAFETY: promised by the caller.
    let path = unsafe { CStr::from_ptr(path) }.to_bytes();
    let key = fork_file(path).filter(|_| directory == AT_FDCWD).or_else(|| resolve(server, directory, path));
    key.map_or(Ok(()), |key| make(server, relations, files, &key, need))
}

fn table() -> Option<(&'static Server, &'static Relations, &'static DeferredFiles<'static>)> {
    let server = server::get()?;
    let relations = server.relations.as_ref()?;
    Some((server, relations, relations.deferred.as_ref()?))
}

/// The file behind a path that PostgreSQL itself would not use. The file may not exist, so the kernel is asked for its directory.
fn resolve(server: &Server, directory: c_int, path: &[u8]) -> Option<FileKey> {
    let (parent, name) = path.split_at(path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1));
    // PostgreSQL looks at a database's directory, whose name is a number too, whenever it creates a relation.
    fork_file_in(0, name).filter(|_| directory != AT_FDCWD || database_directory(path).is_none())?;
    let mut text = [0; libc::PATH_MAX as usize];
    text[..libc::PATH_MAX as usize - 1].as_mut().write_all(if parent.is_empty() { b"." } else { parent }).ok()?;
    // SAFETY: the text ends in a zero byte.
    fork_file_in(unsafe { database_at(server, directory, text.as_ptr().cast()) }?, name)
}

/// The database whose directory is at `path`.
///
/// # Safety
/// `path` is a C string.
unsafe fn database_at(server: &Server, directory: c_int, path: *const c_char) -> Option<u32> {
    // SAFETY: promised by the caller.
    let plain = database_directory(unsafe { CStr::from_ptr(path) }.to_bytes()).filter(|_| directory == AT_FDCWD);
    plain.or_else(|| {
        // SAFETY: promised by the caller.
        let name = unsafe { names::of_path(directory, path) }?;
        database_directory(name.bytes().strip_prefix(server.pgdata_name)?.strip_prefix(b"/")?)
    })
}

fn make(
    server: &Server,
    relations: &Relations,
    files: &DeferredFiles<'_>,
    key: &FileKey,
    need: Need,
) -> Result<(), c_int> {
    let _keep = KeepErrno::new();
    let attempt = || {
        let _deferred = relations.backend.defer_signals();
        files.prepare(key, need, &mut Disk(server))
    };
    relations.with_room(attempt, |result| matches!(result, Err(libc::ENOSPC | libc::EDQUOT)))
}

/// Makes files relative to the working directory, which is PGDATA.
struct Disk<'a>(&'a Server);

impl Disk<'_> {
    /// Calls `action` with a descriptor of the file. It returns whether it has succeeded, and sets `errno` otherwise.
    fn with_file(key: &FileKey, flags: c_int, action: impl FnOnce(c_int) -> bool) -> Result<(), c_int> {
        let mut path = [0u8; 64];
        write!(&mut path[..63], "{}", RelationPath(key)).map_err(|_| libc::ENAMETOOLONG)?;
        // SAFETY: the path ends in a zero byte.
        let fd =
            unsafe { real::openat(AT_FDCWD, path.as_ptr().cast(), libc::O_WRONLY | libc::O_CLOEXEC | flags, 0o600) };
        if fd < 0 {
            return Err(futex::errno());
        }
        let result = if action(fd) { Ok(()) } else { Err(futex::errno()) };
        // SAFETY: nothing else uses the descriptor.
        unsafe { real::close(fd) };
        result
    }
}

impl Maker for Disk<'_> {
    type Error = c_int;

    fn create(&mut self, key: &FileKey, blocks: u32) -> Result<(), c_int> {
        let bytes = (u64::from(blocks) * BLOCK_BYTES) as off_t;
        // SAFETY: integer arguments.
        Self::with_file(key, libc::O_CREAT | libc::O_TRUNC, |fd| unsafe { real::ftruncate(fd, bytes) } == 0)
    }

    fn fill(&mut self, key: &FileKey, map: &[u8]) -> bool {
        let write = |fd, page: &[u8], offset| {
            // SAFETY: the page has that many bytes.
            let written = unsafe { real::pwrite(fd, page.as_ptr().cast(), page.len(), offset as off_t) };
            if written == page.len() as isize { Ok(()) } else { Err(()) }
        };
        let fill = |fd| {
            let written = pgpage::write_free_space(map, |page, offset| write(fd, page, offset));
            map_budget::note_restored(fd);
            written.is_ok()
        };
        Self::with_file(key, 0, fill).is_ok()
    }

    fn wait(&mut self, word: &AtomicU32, expected: u32) -> Result<(), c_int> {
        Futexes(self.0).wait(word, expected);
        Ok(())
    }

    fn wake_all(&mut self, word: &AtomicU32) {
        futex::wake_all(word);
    }
}

/// Creates the missing files of a directory that is about to be listed.
///
/// # Safety
/// `path` is a C string, or null.
unsafe fn prepare_listing(path: *const c_char) -> Result<(), c_int> {
    let Some((server, relations, files)) = table().filter(|_| !path.is_null()) else { return Ok(()) };
    // A start and a promotion walk all directories to remove temporary files, to reset unlogged relations, and to flush. None of
    // that concerns a deferred file. Replay copies and removes databases, and has an error context meanwhile (`ApplyWalRecord`).
    if std::process::id() == server.postmaster || server.is_startup() && !server.errors.has_context() {
        return Ok(());
    }
    // SAFETY: promised by the caller.
    let Some(database) = (unsafe { database_at(server, AT_FDCWD, path) }) else { return Ok(()) };
    let backend = &relations.backend;
    for key in files.missing_in(database) {
        // 100,000 files take seconds.
        let is_told_to_end = backend.is_told_to_die()
            || backend.is_told_to_cancel(Call::Other)
            || server.area.replay_hurries.load(SeqCst) != 0 && backend.is_interrupted_in_recovery(Call::Other);
        if is_told_to_end && backend.may_fail(Call::Other) {
            return Err(libc::ECANCELED);
        }
        make(server, relations, files, &key, Need::Length).inspect_err(|errno| {
            // `pg_database_size` takes a directory that cannot be opened for an empty one.
            let error = std::io::Error::from_raw_os_error(*errno);
            report::line(format_args!("cannot create a relation file: {}: {error}", RelationPath(&key)));
        })?;
    }
    Ok(())
}

#[unsafe(no_mangle)]
unsafe extern "C" fn opendir(path: *const c_char) -> *mut DIR {
    // SAFETY: the caller's argument.
    unsafe {
        if let Err(errno) = prepare_listing(path) {
            set_errno(errno);
            return null_mut();
        }
        real::opendir(path)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn access(path: *const c_char, mode: c_int) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { prepare(AT_FDCWD, path, Need::Length).map_or_else(fail, |()| real::access(path, mode)) }
}

/// `stat` and its relatives. Which of them the C library has depends on its version, but every program can call `fstatat`.
///
/// # Safety
/// As `stat`.
unsafe fn status(path: *const c_char, status: *mut libc::stat, flags: c_int) -> c_int {
    // SAFETY: promised by the caller.
    unsafe {
        prepare(AT_FDCWD, path, Need::Length).map_or_else(fail, |()| libc::fstatat(AT_FDCWD, path, status, flags))
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn stat(path: *const c_char, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { status(path, found, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn stat64(path: *const c_char, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments; the structure has one version.
    unsafe { status(path, found, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __xstat(_version: c_int, path: *const c_char, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments; the structure has one version.
    unsafe { status(path, found, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __xstat64(_version: c_int, path: *const c_char, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments; the structure has one version.
    unsafe { status(path, found, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn lstat(path: *const c_char, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { status(path, found, AT_SYMLINK_NOFOLLOW) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn lstat64(path: *const c_char, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments; the structure has one version.
    unsafe { status(path, found, AT_SYMLINK_NOFOLLOW) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __lxstat(_version: c_int, path: *const c_char, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments; the structure has one version.
    unsafe { status(path, found, AT_SYMLINK_NOFOLLOW) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __lxstat64(_version: c_int, path: *const c_char, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's arguments; the structure has one version.
    unsafe { status(path, found, AT_SYMLINK_NOFOLLOW) }
}
