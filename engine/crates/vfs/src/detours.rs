//! Calls that PostgreSQL itself does not use on relation files, but extensions may. Where possible they work like `pread`, so
//! that absent pages are fetched. The others are refused with the `errno` after which callers fall back to plain reads and
//! writes: they would read holes, or write without the block map.
#![allow(unsafe_code, reason = "takes the raw pointers of intercepted C calls")]

use crate::{
    fd_table::{self, Entry},
    guard,
    hooks::{self, entry_of_copy, fail, relation},
    real, report,
};
use core::{
    ffi::{c_char, c_int, c_uint, c_ulong, c_void},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
use libc::{iovec, mode_t, off_t, size_t, ssize_t};

/// Whether one of the descriptors is a relation file, on which `call` is not allowed.
fn is_refused(call: &str, descriptors: [c_int; 2]) -> bool {
    let refused = descriptors.into_iter().any(|fd| relation(fd).is_some());
    // Report it once: callers repeat the call for each piece of a file.
    static SAID: AtomicBool = AtomicBool::new(false);
    if refused && !SAID.swap(true, Relaxed) {
        report::line(format_args!(
            "{call} of a relation file is refused, since parts of it may not be on this disk: an extension may read it by pread"
        ));
    }
    refused
}

// Fortified builds call the following functions where the flags are not constant.

#[unsafe(no_mangle)]
unsafe extern "C" fn __open_2(path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { hooks::open_path(libc::AT_FDCWD, path, flags, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __open64_2(path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { hooks::open_path(libc::AT_FDCWD, path, flags, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __openat_2(directory: c_int, path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { hooks::open_path(directory, path, flags, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __openat64_2(directory: c_int, path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { hooks::open_path(directory, path, flags, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn openat64(directory: c_int, path: *const c_char, flags: c_int, rest: ...) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { hooks::open_path(directory, path, flags, hooks::mode_of(flags, rest)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn creat(path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { hooks::open_path(libc::AT_FDCWD, path, libc::O_CREAT | libc::O_WRONLY | libc::O_TRUNC, mode) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn creat64(path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { creat(path, mode) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dup3(fd: c_int, target: c_int, flags: c_int) -> c_int {
    if fd_table::get(target) == Entry::Own {
        return fail(libc::EBADF);
    }
    // SAFETY: the caller's arguments.
    let copy = unsafe { real::dup3(fd, target, flags) };
    if copy >= 0 {
        fd_table::set(copy, entry_of_copy(fd));
    }
    copy
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl(fd: c_int, command: c_int, argument: c_ulong) -> c_int {
    // SAFETY: the caller's arguments.
    let result = unsafe { real::fcntl(fd, command, argument) };
    if matches!(command, libc::F_DUPFD | libc::F_DUPFD_CLOEXEC) {
        fd_table::set(result, entry_of_copy(fd));
    }
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fcntl64(fd: c_int, command: c_int, argument: c_ulong) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { fcntl(fd, command, argument) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __pread_chk(
    fd: c_int,
    buffer: *mut c_void,
    count: size_t,
    offset: off_t,
    room: size_t,
) -> ssize_t {
    // SAFETY: the caller's arguments; the C library ends the process if `count` exceeds the buffer's `room`.
    unsafe {
        match count <= room {
            true => hooks::pread(fd, buffer, count, offset),
            false => real::__pread_chk(fd, buffer, count, offset, room),
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __pread64_chk(
    fd: c_int,
    buffer: *mut c_void,
    count: size_t,
    offset: off_t,
    room: size_t,
) -> ssize_t {
    // SAFETY: the caller's arguments.
    unsafe { __pread_chk(fd, buffer, count, offset, room) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn readv(fd: c_int, vectors: *const iovec, count: c_int) -> ssize_t {
    // SAFETY: the caller's arguments.
    unsafe {
        if relation(fd).is_none() {
            return real::readv(fd, vectors, count);
        }
        let offset = libc::lseek(fd, 0, libc::SEEK_CUR);
        let result = hooks::preadv(fd, vectors, count, offset);
        if result > 0 {
            libc::lseek(fd, offset + result as off_t, libc::SEEK_SET);
        }
        result
    }
}

/// Fails with EOPNOTSUPP as on kernels that do not know a flag, after which callers use `preadv`.
#[unsafe(no_mangle)]
unsafe extern "C" fn preadv2(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t, flags: c_int) -> ssize_t {
    if is_refused("preadv2", [fd, -1]) {
        return fail(libc::EOPNOTSUPP);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::preadv2(fd, vectors, count, offset, flags) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn preadv64v2(
    fd: c_int,
    vectors: *const iovec,
    count: c_int,
    offset: off_t,
    flags: c_int,
) -> ssize_t {
    // SAFETY: the caller's arguments.
    unsafe { preadv2(fd, vectors, count, offset, flags) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn writev(fd: c_int, vectors: *const iovec, count: c_int) -> ssize_t {
    if is_refused("writev", [fd, -1]) {
        return fail(libc::EINVAL);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::writev(fd, vectors, count) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwritev2(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t, flags: c_int) -> ssize_t {
    if is_refused("pwritev2", [fd, -1]) {
        return fail(libc::EOPNOTSUPP);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::pwritev2(fd, vectors, count, offset, flags) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwritev64v2(
    fd: c_int,
    vectors: *const iovec,
    count: c_int,
    offset: off_t,
    flags: c_int,
) -> ssize_t {
    // SAFETY: the caller's arguments.
    unsafe { pwritev2(fd, vectors, count, offset, flags) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn mmap(
    address: *mut c_void,
    length: size_t,
    access: c_int,
    flags: c_int,
    fd: c_int,
    offset: off_t,
) -> *mut c_void {
    if flags & libc::MAP_ANONYMOUS == 0 && is_refused("mmap", [fd, -1]) {
        // The errno of file systems that cannot map files.
        crate::futex::set_errno(libc::ENODEV);
        return libc::MAP_FAILED;
    }
    // SAFETY: the caller's arguments.
    unsafe { real::mmap(address, length, access, flags, fd, offset) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn mmap64(
    address: *mut c_void,
    length: size_t,
    access: c_int,
    flags: c_int,
    fd: c_int,
    offset: off_t,
) -> *mut c_void {
    // SAFETY: the caller's arguments.
    unsafe { mmap(address, length, access, flags, fd, offset) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendfile(to: c_int, from: c_int, offset: *mut off_t, count: size_t) -> ssize_t {
    if is_refused("sendfile", [from, to]) {
        return fail(libc::EINVAL);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::sendfile(to, from, offset, count) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sendfile64(to: c_int, from: c_int, offset: *mut off_t, count: size_t) -> ssize_t {
    // SAFETY: the caller's arguments.
    unsafe { sendfile(to, from, offset, count) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn copy_file_range(
    from: c_int,
    from_offset: *mut off_t,
    to: c_int,
    to_offset: *mut off_t,
    count: size_t,
    flags: c_uint,
) -> ssize_t {
    if is_refused("copy_file_range", [from, to]) {
        return fail(libc::EINVAL);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::copy_file_range(from, from_offset, to, to_offset, count, flags) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn splice(
    from: c_int,
    from_offset: *mut off_t,
    to: c_int,
    to_offset: *mut off_t,
    count: size_t,
    flags: c_uint,
) -> ssize_t {
    if is_refused("splice", [from, to]) {
        return fail(libc::EINVAL);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::splice(from, from_offset, to, to_offset, count, flags) }
}

/// Refuses a second name for a relation file: opened by that name, it would be taken for an ordinary file.
#[unsafe(no_mangle)]
unsafe extern "C" fn linkat(
    from_directory: c_int,
    from: *const c_char,
    to_directory: c_int,
    to: *const c_char,
    flags: c_int,
) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe {
        match guard::refusal(from_directory, from, libc::O_TRUNC) {
            Some(errno) => fail(errno),
            None => real::linkat(from_directory, from, to_directory, to, flags),
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn link(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { linkat(libc::AT_FDCWD, from, libc::AT_FDCWD, to, 0) }
}
