//! The C library's own versions of the intercepted functions.
#![allow(unsafe_code, reason = "looks up and calls the C library's functions")]

use core::{
    ffi::{CStr, c_char, c_int, c_uint, c_ulong, c_void},
    sync::atomic::{AtomicPtr, Ordering::Relaxed},
};
use libc::{DIR, FILE, epoll_event, iovec, mode_t, off_t, size_t, sockaddr, socklen_t, ssize_t, timespec};

struct Real {
    name: &'static CStr,
    address: AtomicPtr<c_void>,
}

impl Real {
    const fn new(name: &'static CStr) -> Self {
        Real { name, address: AtomicPtr::new(core::ptr::null_mut()) }
    }

    /// The function's address. The constructor resolves it; constructors of other libraries may run before ours, so it is
    /// resolved here, too. A missing function ends the process: every C library on which PostgreSQL runs has all of these.
    fn get(&self) -> *mut c_void {
        let address = self.address.load(Relaxed);
        if !address.is_null() {
            return address;
        }
        // SAFETY: the name is a C string; RTLD_NEXT searches the objects loaded after this one.
        let address = unsafe { libc::dlsym(libc::RTLD_NEXT, self.name.as_ptr()) };
        if address.is_null() {
            // SAFETY: ends the process at once; a report would itself need `write`.
            unsafe { libc::_exit(vfs_abi::EXIT_REFUSED) }
        }
        self.address.store(address, Relaxed);
        address
    }
}

macro_rules! real_functions {
    ($($table:ident $function:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {
        $(
            static $table: Real = {
                match CStr::from_bytes_with_nul(concat!(stringify!($function), "\0").as_bytes()) {
                    Ok(name) => Real::new(name),
                    Err(_) => panic!("a function's name holds no zero byte"),
                }
            };

            /// Calls the C library's function of this name.
            ///
            /// # Safety
            /// As for the C function: the arguments are those of the intercepted caller.
            pub unsafe fn $function($($argument: $kind),*) -> $result {
                type Signature = unsafe extern "C" fn($($kind),*) -> $result;
                // SAFETY: the address is that of the C function of this name, which has this signature on x86-64 and arm64
                // (`openat`, `fcntl` and `prctl` are variadic there; integer arguments travel in the same registers).
                let function = unsafe { core::mem::transmute::<*mut c_void, Signature>($table.get()) };
                // SAFETY: promised by the caller.
                unsafe { function($($argument),*) }
            }
        )*

        /// Looks up every function in advance, so that the hooks need not.
        pub fn resolve_all() {
            $($table.get();)*
        }
    };
}

real_functions! {
    OPENAT openat(directory: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int;
    FOPEN fopen(path: *const c_char, mode: *const c_char) -> *mut FILE;
    CLOSE close(fd: c_int) -> c_int;
    DUP dup(fd: c_int) -> c_int;
    DUP2 dup2(fd: c_int, target: c_int) -> c_int;
    READ read(fd: c_int, buffer: *mut c_void, count: size_t) -> ssize_t;
    READ_CHK __read_chk(fd: c_int, buffer: *mut c_void, count: size_t, room: size_t) -> ssize_t;
    PREAD pread(fd: c_int, buffer: *mut c_void, count: size_t, offset: off_t) -> ssize_t;
    PREADV preadv(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t;
    FTRUNCATE ftruncate(fd: c_int, length: off_t) -> c_int;
    POSIX_FALLOCATE posix_fallocate(fd: c_int, offset: off_t, length: off_t) -> c_int;
    TRUNCATE truncate(path: *const c_char, length: off_t) -> c_int;
    UNLINK unlink(path: *const c_char) -> c_int;
    OPENDIR opendir(path: *const c_char) -> *mut DIR;
    ACCESS access(path: *const c_char, mode: c_int) -> c_int;
    MKDIR mkdir(path: *const c_char, mode: mode_t) -> c_int;
    RENAME rename(from: *const c_char, to: *const c_char) -> c_int;
    POSIX_FADVISE posix_fadvise(fd: c_int, offset: off_t, count: off_t, advice: c_int) -> c_int;
    WRITE write(fd: c_int, buffer: *const c_void, count: size_t) -> ssize_t;
    PWRITE pwrite(fd: c_int, buffer: *const c_void, count: size_t, offset: off_t) -> ssize_t;
    PWRITEV pwritev(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t;
    FSYNC fsync(fd: c_int) -> c_int;
    FDATASYNC fdatasync(fd: c_int) -> c_int;
    SYNC_FILE_RANGE sync_file_range(fd: c_int, offset: off_t, count: off_t, flags: c_uint) -> c_int;
    SEND send(fd: c_int, buffer: *const c_void, count: size_t, flags: c_int) -> ssize_t;
    NANOSLEEP nanosleep(duration: *const timespec, rest: *mut timespec) -> c_int;
    EPOLL_WAIT epoll_wait(fd: c_int, events: *mut epoll_event, events_max: c_int, timeout: c_int) -> c_int;
    FDOPEN fdopen(fd: c_int, mode: *const c_char) -> *mut FILE;
    FREOPEN freopen(path: *const c_char, mode: *const c_char, stream: *mut FILE) -> *mut FILE;
    DUP3 dup3(fd: c_int, target: c_int, flags: c_int) -> c_int;
    FCNTL fcntl(fd: c_int, command: c_int, argument: c_ulong) -> c_int;
    READV readv(fd: c_int, vectors: *const iovec, count: c_int) -> ssize_t;
    PREADV2 preadv2(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t, flags: c_int) -> ssize_t;
    PREAD_CHK __pread_chk(fd: c_int, buffer: *mut c_void, count: size_t, offset: off_t, room: size_t) -> ssize_t;
    WRITEV writev(fd: c_int, vectors: *const iovec, count: c_int) -> ssize_t;
    PWRITEV2 pwritev2(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t, flags: c_int) -> ssize_t;
    MMAP mmap(address: *mut c_void, length: size_t, access: c_int, flags: c_int, fd: c_int, offset: off_t) -> *mut c_void;
    SENDFILE sendfile(to: c_int, from: c_int, offset: *mut off_t, count: size_t) -> ssize_t;
    COPY_FILE_RANGE copy_file_range(from: c_int, from_offset: *mut off_t, to: c_int, to_offset: *mut off_t, count: size_t, flags: c_uint) -> ssize_t;
    SPLICE splice(from: c_int, from_offset: *mut off_t, to: c_int, to_offset: *mut off_t, count: size_t, flags: c_uint) -> ssize_t;
    LINKAT linkat(from_directory: c_int, from: *const c_char, to_directory: c_int, to: *const c_char, flags: c_int) -> c_int;
    ACCEPT accept(fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int;
    GETSOCKNAME getsockname(fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int;
    RECV recv(fd: c_int, buffer: *mut c_void, count: size_t, flags: c_int) -> ssize_t;
    CONNECT connect(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int;
    PRCTL prctl(option: c_int, a: c_ulong, b: c_ulong, c: c_ulong, d: c_ulong) -> c_int;
    SYMLINK symlink(target: *const c_char, path: *const c_char) -> c_int;
}
