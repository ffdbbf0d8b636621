//! Streams (`FILE`) over relation files. `pg_read_file`, `pg_read_binary_file`, `COPY … FROM` and `file_fdw` read through them.
//!
//! The C library reads for its streams by internal calls, which are not intercepted: absent blocks would be zeros. So a relation
//! file gets a stream that reads through the library's `read`. Opening a stream allocates memory, in the C library, too, so
//! PostgreSQL never does it in a critical section or a signal handler.
#![allow(unsafe_code, reason = "implements C streams with callbacks")]

use crate::{
    alter_system, deferred, dropped_wal,
    fd_table::{self, Entry},
    futex::set_errno,
    guard, hooks, names, real, server,
};
use core::{
    ffi::{CStr, c_char, c_int, c_void},
    ptr::{null_mut, without_provenance_mut},
};
use libc::{FILE, off_t, size_t, ssize_t};
use vfs_abi::deferred::Need;

/// `cookie_io_functions_t` (stdio.h).
#[repr(C)]
struct Functions {
    read: unsafe extern "C" fn(*mut c_void, *mut c_char, size_t) -> ssize_t,
    write: Option<unsafe extern "C" fn(*mut c_void, *const c_char, size_t) -> ssize_t>,
    seek: unsafe extern "C" fn(*mut c_void, *mut off_t, c_int) -> c_int,
    close: unsafe extern "C" fn(*mut c_void) -> c_int,
}

/// The start of `struct _IO_FILE` (bits/types/struct_FILE.h). It never changes, since programs have it compiled in.
#[repr(C)]
struct Stream {
    flags: c_int,
    pointers: [*mut c_void; 13],
    descriptor: c_int,
}

/// The descriptor field of a stream without a descriptor, in glibc.
const NO_DESCRIPTOR: c_int = -2;

unsafe extern "C" {
    fn fopencookie(cookie: *mut c_void, mode: *const c_char, functions: Functions) -> *mut FILE;
}

/// The descriptor that [`over`] passed as the cookie.
fn descriptor(cookie: *mut c_void) -> c_int {
    cookie.addr() as c_int
}

unsafe extern "C" fn read(cookie: *mut c_void, buffer: *mut c_char, count: size_t) -> ssize_t {
    // SAFETY: the C library's buffer.
    unsafe { hooks::read(descriptor(cookie), buffer.cast(), count) }
}

unsafe extern "C" fn seek(cookie: *mut c_void, position: *mut off_t, whence: c_int) -> c_int {
    // SAFETY: integer arguments, and a pointer from the C library.
    unsafe {
        let reached = libc::lseek(descriptor(cookie), *position, whence);
        if reached < 0 {
            return -1;
        }
        *position = reached;
    }
    0
}

unsafe extern "C" fn close(cookie: *mut c_void) -> c_int {
    // SAFETY: the stream's own descriptor.
    unsafe { hooks::close(descriptor(cookie)) }
}

/// Opens a stream that reads a relation file and closes its descriptor at the end. Null, with `errno`, if the C library has no
/// memory.
fn over(fd: c_int) -> *mut FILE {
    let functions = Functions { read, write: None, seek, close };
    // SAFETY: the functions use the cookie only as a number.
    let stream = unsafe { fopencookie(without_provenance_mut(fd as usize), c"r".as_ptr(), functions) };
    if !stream.is_null() {
        // `COPY FROM` calls `fstat(fileno(file))`, so the stream must have the descriptor.
        // SAFETY: a new stream, which starts with these fields in every glibc. The old value is checked first, since another C
        // library may differ.
        unsafe {
            let place = &raw mut (*stream.cast::<Stream>()).descriptor;
            if *place == NO_DESCRIPTOR {
                *place = fd;
            }
        }
    }
    stream
}

/// Whether a stream with this mode may change its file.
///
/// # Safety
/// `mode` is a C string.
unsafe fn writes(mode: *const c_char) -> bool {
    // SAFETY: promised by the caller.
    let mode = unsafe { CStr::from_ptr(mode) }.to_bytes();
    // A comma and the name of a character set may follow the mode.
    mode.split(|byte| *byte == b',').next().is_some_and(|mode| mode.iter().any(|byte| b"wa+".contains(byte)))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fopen(path: *const c_char, mode: *const c_char) -> *mut FILE {
    // SAFETY: the caller's arguments.
    unsafe {
        let writes = writes(mode);
        let flags = if writes { libc::O_TRUNC } else { libc::O_RDONLY };
        let unmade = deferred::prepare(libc::AT_FDCWD, path, Need::Contents).err();
        let incomplete = || {
            let server = server::get().filter(|_| !path.is_null())?;
            let path = CStr::from_ptr(path);
            alter_system::wait_for_last_file(server, path)
                .and_then(|()| dropped_wal::keep_whole(server, server.classify(path)))
                .err()
        };
        if let Some(errno) = unmade.or_else(|| guard::refusal(libc::AT_FDCWD, path, flags)).or_else(incomplete) {
            set_errno(errno);
            return null_mut();
        }
        if writes || !names::leads_to_relation(libc::AT_FDCWD, path) {
            return real::fopen(path, mode);
        }
        let flags = libc::O_RDONLY | libc::O_CLOEXEC;
        let fd = hooks::opened(real::openat(libc::AT_FDCWD, path, flags, 0), c"".as_ptr(), flags);
        if fd < 0 {
            return null_mut();
        }
        let stream = over(fd);
        if stream.is_null() {
            hooks::close(fd);
        }
        stream
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fopen64(path: *const c_char, mode: *const c_char) -> *mut FILE {
    // SAFETY: the caller's arguments.
    unsafe { fopen(path, mode) }
}

/// The C library closes the descriptor of a stream by an internal call. So clear the table entry now: it would outlive the file.
#[unsafe(no_mangle)]
unsafe extern "C" fn fdopen(fd: c_int, mode: *const c_char) -> *mut FILE {
    if hooks::relation(fd).is_some() {
        return over(fd);
    }
    if fd_table::get(fd) != Entry::Own {
        fd_table::set(fd, Entry::Unknown);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::fdopen(fd, mode) }
}

/// PostgreSQL redirects its standard streams by this. It never needs a relation file for that: refused.
#[unsafe(no_mangle)]
unsafe extern "C" fn freopen(path: *const c_char, mode: *const c_char, stream: *mut FILE) -> *mut FILE {
    // SAFETY: the caller's arguments.
    unsafe {
        if let Some(errno) = guard::refusal(libc::AT_FDCWD, path, libc::O_TRUNC) {
            set_errno(errno);
            return null_mut();
        }
        real::freopen(path, mode, stream)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn freopen64(path: *const c_char, mode: *const c_char, stream: *mut FILE) -> *mut FILE {
    // SAFETY: the caller's arguments.
    unsafe { freopen(path, mode, stream) }
}
