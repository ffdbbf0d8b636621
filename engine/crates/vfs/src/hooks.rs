//! The intercepted calls. Each makes its real call or does what replaces it; `calls.txt` says why each is intercepted.
//!
//! `prctl` and `fcntl` are variadic in C, and the number of their arguments depends on the command. On Linux for x86-64 and arm64
//! a caller passes the integer arguments of a variadic function in the same registers as those of an ordinary one, so a definition
//! with fixed arguments receives them. An argument that the caller did not pass is an arbitrary register, which the real function
//! ignores as it does for a C caller.
#![allow(unsafe_code, reason = "exports C functions that take raw pointers")]

use crate::{
    alter_system,
    backend::Call,
    bulk_writer, deferred, dropped_wal, erasure,
    fd_table::{self, Entry},
    futex::{self, set_errno},
    guard, handover, lease, map_budget, mirror_session, names,
    paths::{PathKind, is_of_tablespace, is_temporary},
    pooled, real, receiver_replies,
    relation::{Relations, has_no_room},
    report,
    server::{self, Server},
    slots::{SlotRename, Slots},
    temporary, wal,
};
use core::{
    ffi::{CStr, VaList, c_char, c_int, c_uint, c_ulong, c_void},
    ptr::NonNull,
};
use libc::{epoll_event, iovec, mode_t, off_t, size_t, sockaddr, socklen_t, ssize_t, timespec};
use vfs_abi::{
    blocks::{BLOCK_BYTES, FileKey, FileRef},
    deferred::Need,
};

pub fn fail<T: From<i8>>(errno: c_int) -> T {
    set_errno(errno);
    T::from(-1)
}

/// Records the kind of file behind a descriptor that `open` has returned.
///
/// # Safety
/// `path` is the C string that was opened, or an empty one if only the kernel can resolve it.
pub unsafe fn opened(fd: c_int, path: *const c_char, flags: c_int) -> c_int {
    let Some(server) = server::get() else { return fd };
    if fd < 0 {
        return fd;
    }
    // SAFETY: promised by the caller; the kernel has just read it.
    let path = unsafe { CStr::from_ptr(path) };
    let kind = server.classify_open(path, fd);
    if flags & libc::O_ACCMODE == libc::O_RDONLY
        && let Err(errno) = dropped_wal::keep_whole(server, kind)
    {
        // SAFETY: this descriptor was opened a moment ago, and nothing else uses it.
        unsafe { real::close(fd) };
        return fail(errno);
    }
    let entry = match kind {
        PathKind::Outside => Entry::Unknown,
        PathKind::Inside if is_temporary(path.to_bytes()) => Entry::Temporary,
        PathKind::Inside if map_budget::is_map(path) => Entry::FreeSpaceMap,
        PathKind::Inside => Entry::Local,
        PathKind::WalSegment { .. } | PathKind::Relation(_) if !fd_table::can_track(fd) => {
            report::line(format_args!("descriptor {fd} is too high for a WAL segment or a relation"));
            // SAFETY: this descriptor was opened a moment ago, and nothing else uses it.
            unsafe { real::close(fd) };
            return fail(libc::EMFILE);
        }
        PathKind::Relation(key) => match &server.relations {
            None => Entry::Local,
            Some(relations) => match relations.opened(server, &key, fd, flags) {
                Ok(entry) => entry,
                Err(errno) => {
                    // SAFETY: as above.
                    unsafe { real::close(fd) };
                    return fail(errno);
                }
            },
        },
        PathKind::WalSegment { timeline, high, low } => Entry::Wal(server.wal_file(timeline, high, low, flags)),
    };
    fd_table::set(fd, entry);
    fd
}

/// Serves every call that opens a path and returns a descriptor.
///
/// # Safety
/// As for `openat`.
pub unsafe fn open_path(directory: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe {
        let unmade = deferred::prepare(directory, path, Need::Contents).err();
        if let Some(errno) = unmade.or_else(|| guard::refusal(directory, path, flags)) {
            return fail(errno);
        }
        let text = if directory == libc::AT_FDCWD { path } else { c"".as_ptr() };
        if let Some((server, slots)) = logical_slots().filter(|(server, _)| server.area.slots_held_below() != 0)
            && !text.is_null()
            && let Err(errno) = slots.wait_for_wal(server, CStr::from_ptr(text), flags)
        {
            return fail(errno);
        }
        let call = || real::openat(directory, path, flags, mode);
        let empties = flags & libc::O_TRUNC != 0 && !text.is_null();
        opened(if empties { temporary::emptying(CStr::from_ptr(text), call) } else { call() }, text, flags)
    }
}

/// Returns the last argument of `open` or `openat`. A caller passes it only with the flags that create a file.
///
/// # Safety
/// `rest` holds the arguments that followed `flags`.
pub unsafe fn mode_of(flags: c_int, mut rest: VaList<'_>) -> mode_t {
    // O_TMPFILE includes the bit of O_DIRECTORY.
    let creates = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
    // SAFETY: with these flags, the caller has passed a mode.
    if creates { unsafe { rest.next_arg() } } else { 0 }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn openat(directory: c_int, path: *const c_char, flags: c_int, rest: ...) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { open_path(directory, path, flags, mode_of(flags, rest)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn open(path: *const c_char, flags: c_int, rest: ...) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { open_path(libc::AT_FDCWD, path, flags, mode_of(flags, rest)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, rest: ...) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { open_path(libc::AT_FDCWD, path, flags, mode_of(flags, rest)) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn close(fd: c_int) -> c_int {
    match fd_table::get(fd) {
        Entry::Unknown => {}
        // PostgreSQL or an extension may close every descriptor above stderr. It must not free these numbers for a WAL segment.
        Entry::Own => return fail(libc::EBADF),
        // Clear the entry before the real call: afterwards the number may belong to another file.
        _ => fd_table::set(fd, Entry::Unknown),
    }
    // SAFETY: the caller's argument.
    unsafe { real::close(fd) }
}

/// The table entry of a copy of `fd`: that of the original, except that only the original of the library's own descriptors is
/// protected.
pub fn entry_of_copy(fd: c_int) -> Entry {
    match fd_table::get(fd) {
        Entry::Own => Entry::Unknown,
        entry => entry,
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dup(fd: c_int) -> c_int {
    // SAFETY: the caller's argument.
    let copy = unsafe { real::dup(fd) };
    fd_table::set(copy, entry_of_copy(fd));
    copy
}

#[unsafe(no_mangle)]
unsafe extern "C" fn dup2(fd: c_int, target: c_int) -> c_int {
    if fd_table::get(target) == Entry::Own && fd != target {
        return fail(libc::EBADF);
    }
    // SAFETY: the caller's arguments.
    let copy = unsafe { real::dup2(fd, target) };
    if copy >= 0 && fd != target {
        fd_table::set(copy, entry_of_copy(fd));
    }
    copy
}

/// The tracked relation file behind `fd`.
#[inline]
pub fn relation(fd: c_int) -> Option<(&'static Server, &'static Relations, FileRef)> {
    let file = fd_table::relation(fd)?;
    let server = server::get()?;
    Some((server, server.relations.as_ref()?, file))
}

#[inline]
fn logical_slots() -> Option<(&'static Server, &'static Slots)> {
    let server = server::get()?;
    Some((server, server.slots.as_ref()?))
}

/// The tracked relation file at this path.
///
/// # Safety
/// `path` is a C string.
unsafe fn relation_path(path: *const c_char) -> Option<(&'static Server, &'static Relations, FileKey)> {
    let server = server::get()?;
    let relations = server.relations.as_ref()?;
    // SAFETY: promised by the caller.
    match server.classify(unsafe { CStr::from_ptr(path) }) {
        PathKind::Relation(key) => Some((server, relations, key)),
        _ => None,
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn pread(fd: c_int, buffer: *mut c_void, count: size_t, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::pread(fd, buffer, count, offset) };
    match relation(fd) {
        None => {
            // A startup process that lags never sleeps, and may find all pages in memory. But it reads WAL, so publish its
            // progress here.
            if let Some((_, relations)) = replaying() {
                relations.note_replay();
            }
            match (fd_table::get(fd), server::get()) {
                (Entry::Wal(file), Some(server)) => dropped_wal::read(server, file, offset, count as u64, call),
                _ => call(),
            }
        }
        Some((server, relations, file)) => {
            let is_one_block = count as u64 == BLOCK_BYTES && (offset as u64).is_multiple_of(BLOCK_BYTES);
            let page = NonNull::new(buffer.cast()).filter(|_| is_one_block);
            relations.read(server, fd, file, offset, count as u64, page, call)
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(fd: c_int, buffer: *mut c_void, count: size_t, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments; `off_t` has 64 bits.
    unsafe { pread(fd, buffer, count, offset) }
}

/// The buffers of a vectored call.
///
/// # Safety
/// As for the call itself: `count` vectors lie at `vectors`, unless the kernel is to refuse them.
unsafe fn buffers<'a>(vectors: *const iovec, count: c_int) -> &'a [iovec] {
    match usize::try_from(count) {
        // SAFETY: promised by the caller.
        Ok(count) if count > 0 && !vectors.is_null() => unsafe { core::slice::from_raw_parts(vectors, count) },
        _ => &[],
    }
}

fn total(buffers: &[iovec]) -> u64 {
    buffers.iter().fold(0, |sum: u64, buffer| sum.saturating_add(buffer.iov_len as u64))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn preadv(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::preadv(fd, vectors, count, offset) };
    match relation(fd) {
        None => call(),
        Some((server, relations, file)) => {
            // SAFETY: the caller's arguments.
            let bytes = total(unsafe { buffers(vectors, count) });
            relations.read(server, fd, file, offset, bytes, None, call)
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn preadv64(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments.
    unsafe { preadv(fd, vectors, count, offset) }
}

/// A read at the descriptor's own position. It may have to be repeated, so it is made as `pread`.
///
/// # Safety
/// As `read`.
#[cold]
unsafe fn read_relation(
    (server, relations, file): (&Server, &Relations, FileRef),
    fd: c_int,
    buffer: *mut c_void,
    count: size_t,
) -> ssize_t {
    // SAFETY: integer arguments.
    let offset = unsafe { libc::lseek(fd, 0, libc::SEEK_CUR) };
    if offset < 0 {
        return -1;
    }
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::pread(fd, buffer, count, offset) };
    let result = relations.read(server, fd, file, offset, count as u64, None, call);
    if result > 0 {
        // SAFETY: integer arguments; the position lies in the file.
        unsafe { libc::lseek(fd, offset + result as off_t, libc::SEEK_SET) };
    }
    result
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn read(fd: c_int, buffer: *mut c_void, count: size_t) -> ssize_t {
    match relation(fd) {
        // SAFETY: the caller's arguments.
        None => unsafe { real::read(fd, buffer, count) },
        // SAFETY: the caller's arguments.
        Some(tracked) => unsafe { read_relation(tracked, fd, buffer, count) },
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __read_chk(fd: c_int, buffer: *mut c_void, count: size_t, room: size_t) -> ssize_t {
    match relation(fd) {
        // SAFETY: the caller's arguments.
        Some(tracked) if count <= room => unsafe { read_relation(tracked, fd, buffer, count) },
        // SAFETY: the caller's arguments; the C library ends the process if `count` exceeds the buffer's `room`.
        _ => unsafe { real::__read_chk(fd, buffer, count, room) },
    }
}

/// Makes a write to a file that is no relation. If the disk is full and this process cannot handle an error, waits for room: a
/// WAL segment without room would end the whole server. A sort fails at once, and frees what it took.
fn with_room(call: impl Fn() -> ssize_t) -> ssize_t {
    let written = call();
    if !has_no_room(&written) {
        return written;
    }
    match server::get().and_then(|server| server.relations.as_ref()) {
        Some(relations) if !relations.backend.may_fail(Call::Other) => relations.with_room(call, has_no_room),
        _ => written,
    }
}

/// Makes a write of `count` bytes to a file that is no relation, within the budgets of temporary files and free-space maps.
#[inline]
fn within_budget(fd: c_int, offset: Option<off_t>, count: u64, call: impl FnOnce() -> ssize_t) -> ssize_t {
    temporary::growing(
        fd,
        (offset, count),
        -1,
        |it| *it as u64 == count,
        || map_budget::writing(fd, offset, count, call),
    )
}

/// Publishes a write to a WAL segment at `offset` that returned `written`.
fn positioned(fd: c_int, offset: off_t, written: ssize_t) -> ssize_t {
    if written > 0
        && let Entry::Wal(file) = fd_table::get(fd)
        && let Some(server) = server::get()
    {
        // The offset of a successful write is not negative, and lies below the segment's size.
        wal::published(server, file, offset as u64 + written as u64);
    }
    written
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite(fd: c_int, buffer: *const c_void, count: size_t, offset: off_t) -> ssize_t {
    let Some((server, relations, file)) = relation(fd) else {
        // SAFETY: the caller's arguments, or a part of the same buffer at its own offset.
        let call = |skipped: size_t, count: size_t| {
            with_room(|| unsafe { real::pwrite(fd, buffer.byte_add(skipped), count, offset + skipped as off_t) })
        };
        return match (fd_table::get(fd), server::get()) {
            // The kernel refuses a negative offset.
            (Entry::Wal(file), Some(server)) if offset >= 0 => wal::write(server, file, offset as u64, count, call),
            _ => within_budget(fd, Some(offset), count as u64, || call(0, count)),
        };
    };
    // SAFETY: the caller's buffer has `count` bytes.
    let erased = unsafe { erasure::without_remnants(relations, (fd, file), buffer, count, offset) };
    let buffer = erased.as_ref().map_or(buffer, |page| page.as_ptr().cast());
    // SAFETY: the caller's arguments, or a copy of its page.
    let call = || unsafe { real::pwrite(fd, buffer, count, offset) };
    // SAFETY: called only for pages that the call above writes from this buffer, so the buffer holds them.
    let bytes_at = |at: u64| unsafe { buffer.cast::<u8>().add(at as usize).cast::<[u8; 8]>().read_unaligned() };
    relations.write(server, fd, file, offset, count as u64, Some(&bytes_at), call)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, buffer: *const c_void, count: size_t, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments.
    unsafe { pwrite(fd, buffer, count, offset) }
}

/// The 8 bytes at offset `at` of the concatenated buffers; they may lie in several.
///
/// # Safety
/// The buffers can be read and hold that many bytes.
unsafe fn bytes_of(buffers: &[iovec], at: u64) -> [u8; 8] {
    let mut bytes = [0; 8];
    let (mut index, mut at) = (0, at as usize);
    for byte in &mut bytes {
        while at >= buffers[index].iov_len {
            at -= buffers[index].iov_len;
            index += 1;
        }
        // SAFETY: `at` is below the buffer's length; readable as promised by the caller.
        *byte = unsafe { *buffers[index].iov_base.cast::<u8>().add(at) };
        at += 1;
    }
    bytes
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwritev(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::pwritev(fd, vectors, count, offset) };
    // SAFETY: the caller's arguments.
    let buffers = unsafe { buffers(vectors, count) };
    let Some((server, relations, file)) = relation(fd) else {
        return positioned(fd, offset, within_budget(fd, Some(offset), total(buffers), || with_room(call)));
    };
    // SAFETY: called only for pages that the call above writes from these buffers, so the buffers hold them.
    let bytes_at = |at: u64| unsafe { bytes_of(buffers, at) };
    relations.write(server, fd, file, offset, total(buffers), Some(&bytes_at), call)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwritev64(fd: c_int, vectors: *const iovec, count: c_int, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments.
    unsafe { pwritev(fd, vectors, count, offset) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, buffer: *const c_void, count: size_t) -> ssize_t {
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::write(fd, buffer, count) };
    if let Some((server, relations, file)) = relation(fd) {
        // SAFETY: integer arguments; the descriptor is an open file.
        let offset = unsafe { libc::lseek(fd, 0, libc::SEEK_CUR) };
        return relations.write(server, fd, file, offset, count as u64, None, call);
    }
    if fd_table::get(fd) == Entry::Local
        && count > 0
        && let Some(server) = server::get().filter(|server| server.is_checkpointer())
        && let Some(sequences) = &server.sequences
    {
        // SAFETY: the caller's buffer has that many bytes.
        sequences.log_if_stopping(server, unsafe { core::slice::from_raw_parts(buffer.cast(), count) });
    }
    let written = within_budget(fd, None, count as u64, call);
    if written > 0 && matches!(fd_table::get(fd), Entry::Wal(_)) {
        // SAFETY: integer arguments; the descriptor is an open file.
        let end = unsafe { libc::lseek(fd, 0, libc::SEEK_CUR) };
        return positioned(fd, end - written as off_t, written);
    }
    written
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ftruncate(fd: c_int, length: off_t) -> c_int {
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::ftruncate(fd, length) };
    match relation(fd) {
        None => temporary::truncating(fd, || map_budget::truncating(fd, call)),
        Some((server, relations, file)) => relations.truncate(server, file, length, call),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ftruncate64(fd: c_int, length: off_t) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { ftruncate(fd, length) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn posix_fallocate(fd: c_int, offset: off_t, length: off_t) -> c_int {
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::posix_fallocate(fd, offset, length) };
    match relation(fd) {
        None if fd_table::get(fd) == Entry::FreeSpaceMap => map_budget::extend(fd, offset.saturating_add(length)),
        None => temporary::growing(fd, (Some(offset), length as u64), libc::ENOSPC, |error| *error == 0, call),
        Some((server, relations, _)) => relations.extend(server, fd, offset.saturating_add(length)),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn truncate(path: *const c_char, length: off_t) -> c_int {
    let need = if length == 0 { Need::Discard } else { Need::Contents };
    // SAFETY: the caller's C string.
    if let Err(errno) = unsafe { deferred::prepare(libc::AT_FDCWD, path, need) } {
        return fail(errno);
    }
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::truncate(path, length) };
    // SAFETY: the caller's C string.
    match unsafe { relation_path(path) } {
        // SAFETY: the caller's C string.
        None => temporary::emptying(unsafe { CStr::from_ptr(path) }, call),
        Some((server, relations, key)) => relations.truncate_path(server, &key, length, call),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn truncate64(path: *const c_char, length: off_t) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { truncate(path, length) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    // SAFETY: the caller's C string.
    if let Err(errno) = unsafe { deferred::prepare(libc::AT_FDCWD, path, Need::Discard) } {
        return fail(errno);
    }
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::unlink(path) };
    // SAFETY: the caller's C string.
    let Some((server, relations, key)) = (unsafe { relation_path(path) }) else {
        // SAFETY: the caller's C string.
        return temporary::emptying(unsafe { CStr::from_ptr(path) }, call);
    };
    // Empty the file before unlinking it, as `DROP TABLE` does (`mdunlinkfork`, md.c) but `DROP DATABASE` does not (`rmtree`,
    // rmtree.c): freeing 1 GiB takes long, and no process can open a relation file while one is unlinked. A file of an SLRU is small, and a
    // process that is reading it could see a hole while it is emptied.
    // SAFETY: the caller's C string.
    if vfs_abi::slru::directory(&key).is_none() && server::file_bytes(unsafe { CStr::from_ptr(path) }) > 0 {
        // SAFETY: the caller's C string.
        relations.truncate_path(server, &key, 0, || unsafe { real::truncate(path, 0) });
    }
    relations.unlink(server, &key, call)
}

/// PostgreSQL never renames a relation file, and the page service would not know the new name: refused. A WAL segment gets its
/// name by a rename, both a new one and one that is recycled. `ALTER SYSTEM` and a change of a slot end with one, too.
#[unsafe(no_mangle)]
unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller's C strings.
    if unsafe { relation_path(from).is_some() || relation_path(to).is_some() } {
        report::line(format_args!("a relation file cannot be renamed on the virtual disk"));
        return fail(libc::EPERM);
    }
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::rename(from, to) };
    let Some(server) = server::get() else { return call() };
    // SAFETY: the caller's C strings.
    let [old, new] = [from, to].map(|path| unsafe { CStr::from_ptr(path) });
    if let (Some(slots), Some(rename)) = (&server.slots, SlotRename::of(old, new)) {
        return slots.rename(server, rename, call).map_or_else(fail, |()| 0);
    }
    if let Some(slots) = server.slots.as_ref().filter(|_| new == alter_system::FILE) {
        return alter_system::replace(server, slots, call).map_or_else(fail, |()| 0);
    }
    match server.classify(new) {
        PathKind::WalSegment { .. } => dropped_wal::install(server, old, new).unwrap_or_else(|| fail(libc::EBUSY)),
        _ => call(),
    }
}

/// PostgreSQL's prefetch. For local blocks the kernel's read-ahead is used.
#[unsafe(no_mangle)]
unsafe extern "C" fn posix_fadvise(fd: c_int, offset: off_t, count: off_t, advice: c_int) -> c_int {
    if advice == libc::POSIX_FADV_WILLNEED
        && let Some((server, relations, file)) = relation(fd)
        && !relations.prefetch(server, file, offset, count)
    {
        return 0;
    }
    // SAFETY: the caller's arguments.
    unsafe { real::posix_fadvise(fd, offset, count, advice) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn posix_fadvise64(fd: c_int, offset: off_t, count: off_t, advice: c_int) -> c_int {
    // SAFETY: the caller's arguments.
    unsafe { posix_fadvise(fd, offset, count, advice) }
}

/// Replaces a flush of `fd`, and returns its result; `None` if the real call must be made.
fn flushed(fd: c_int) -> Option<c_int> {
    let server = server::get()?;
    match fd_table::get(fd) {
        Entry::Wal(file) => wal::flush(server, file),
        // Skip the flush: the local disk is a cache, and all that must survive a crash is in the WAL.
        Entry::Local | Entry::Temporary | Entry::FreeSpaceMap | Entry::Relation(_) | Entry::Slru(_) => {}
        Entry::Unknown | Entry::Outbound | Entry::Own => return flushed_unknown(server, fd),
    }
    Some(0)
}

/// Flushes a descriptor that no intercepted call has opened. That is rare (files outside PGDATA), so the kernel is asked for the
/// file's name. If it is a WAL segment, this build of PostgreSQL opens files by a call that the library does not intercept, and
/// its commits would be local only.
#[cold]
fn flushed_unknown(server: &Server, fd: c_int) -> Option<c_int> {
    let name = names::of_descriptor(fd)?;
    match server.classify_name(&name) {
        PathKind::Outside => None,
        PathKind::Inside | PathKind::Relation(_) => Some(0),
        PathKind::WalSegment { .. } => report::refuse(format_args!(
            "the WAL segment {} was opened by a call that is not intercepted: commits would be local only",
            name.bytes().escape_ascii()
        )),
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(fd: c_int) -> c_int {
    // SAFETY: the caller's argument.
    flushed(fd).unwrap_or_else(|| unsafe { real::fsync(fd) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(fd: c_int) -> c_int {
    // SAFETY: the caller's argument.
    flushed(fd).unwrap_or_else(|| unsafe { real::fdatasync(fd) })
}

/// A hint to write back early, without a guarantee. PGDATA is a cache, so nothing has to be done for it.
#[unsafe(no_mangle)]
unsafe extern "C" fn sync_file_range(fd: c_int, offset: off_t, count: off_t, flags: c_uint) -> c_int {
    if server::get().is_some() && !matches!(fd_table::get(fd), Entry::Unknown | Entry::Outbound | Entry::Own) {
        return 0;
    }
    // SAFETY: the caller's arguments.
    unsafe { real::sync_file_range(fd, offset, count, flags) }
}

/// The relation files' state, if this process replays WAL.
#[inline]
fn replaying() -> Option<(&'static Server, &'static Relations)> {
    let server = server::get()?;
    let relations = server.relations.as_ref()?;
    relations.backend.is_startup().then_some((server, relations))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(fd: c_int, events: *mut epoll_event, events_max: c_int, mut timeout: c_int) -> c_int {
    if let Some(server) = server::get() {
        dropped_wal::note_wait(server);
        timeout = erasure::before_wait(server, timeout);
    }
    if let Some((server, slots)) = logical_slots() {
        slots.loader.load_if_asked(server);
    }
    let Some((server, relations)) = replaying() else {
        // SAFETY: the caller's arguments.
        return unsafe { real::epoll_wait(fd, events, events_max, timeout) };
    };
    relations.note_replay();
    crate::slru::prepare_promotion(server, relations);
    relations.hurries(server);
    // SAFETY: the caller's arguments.
    let result = unsafe { real::epoll_wait(fd, events, events_max, timeout) };
    match result < 0 && futex::errno() == libc::EINTR && relations.hurries(server) {
        // Return as after a time-out: PostgreSQL then checks the condition that it waits for.
        true => 0,
        false => result,
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nanosleep(duration: *const timespec, rest: *mut timespec) -> c_int {
    let hurry = || {
        if let Some((server, relations)) = replaying() {
            relations.hurries(server);
        }
    };
    hurry();
    // SAFETY: the caller's arguments.
    let result = unsafe { real::nanosleep(duration, rest) };
    hurry();
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn accept(fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int {
    match server::get() {
        // SAFETY: the caller's arguments.
        Some(server) => unsafe { handover::accept(server, fd, address, length) },
        // SAFETY: the caller's arguments.
        None => unsafe { real::accept(fd, address, length) },
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getsockname(fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int {
    match server::get() {
        // SAFETY: the caller's arguments.
        Some(server) => unsafe { handover::getsockname(server, fd, address, length) },
        // SAFETY: the caller's arguments.
        None => unsafe { real::getsockname(fd, address, length) },
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn recv(fd: c_int, buffer: *mut c_void, count: size_t, flags: c_int) -> ssize_t {
    if handover::is_beginning() {
        // SAFETY: the caller's arguments.
        return unsafe { handover::receive(fd, buffer, count, flags) };
    }
    if let Some(server) = server::get() {
        bulk_writer::pause(server, Call::Other);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::recv(fd, buffer, count, flags) }
}

/// A socket that this process connects leads to a server (WAL receiver, logical replication, dblink) and not to a client, so the
/// lease does not delay it. `send` checks the lease for every other socket.
#[unsafe(no_mangle)]
unsafe extern "C" fn connect(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
    if server::get().is_some() && fd_table::get(fd) == Entry::Unknown {
        fd_table::set(fd, Entry::Outbound);
    }
    if server::get().is_some_and(Server::is_wal_receiver) {
        receiver_replies::thin_out();
    }
    // SAFETY: the caller's arguments.
    unsafe { real::connect(fd, address, length) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn send(fd: c_int, buffer: *const c_void, count: size_t, flags: c_int) -> ssize_t {
    let server = server::get().inspect(|server| server.own_commit.wait(server));
    if let Some(server) = server
        && fd_table::get(fd) != Entry::Outbound
    {
        bulk_writer::pause(server, Call::Other);
        server.note_answer();
        pooled::notice_pooler();
        if mirror_session::notice_login() {
            pooled::notice_lookup();
        }
        if server.area.is_writer() {
            // SAFETY: the caller's arguments.
            return unsafe { lease::send(server, fd, buffer, count, flags) }.unwrap_or_else(fail);
        }
    }
    // SAFETY: the caller's arguments.
    unsafe { real::send(fd, buffer, count, flags) }
}

/// PostgreSQL's children ask the kernel for SIGPWR when the postmaster dies, which only sets a flag in a running query
/// (`PostmasterDeathSignalInit`, pmsignal.c). The library asks for SIGKILL instead, so that killing the postmaster ends them all.
#[unsafe(no_mangle)]
unsafe extern "C" fn prctl(option: c_int, a: c_ulong, b: c_ulong, c: c_ulong, d: c_ulong) -> c_int {
    let Some(server) = server::get() else {
        // SAFETY: the caller's arguments.
        return unsafe { real::prctl(option, a, b, c, d) };
    };
    if option != libc::PR_SET_PDEATHSIG || a != libc::SIGPWR as c_ulong {
        // SAFETY: the caller's arguments.
        return unsafe { real::prctl(option, a, b, c, d) };
    }
    // SAFETY: integer arguments only.
    let result = unsafe { real::prctl(option, libc::SIGKILL as c_ulong, 0, 0, 0) };
    // The postmaster may have died before the call: the signal would never come.
    // SAFETY: no arguments.
    let parent = unsafe { libc::getppid() };
    if result == 0 && u32::try_from(parent) != Ok(server.postmaster) {
        report::end(format_args!("the postmaster is gone: the process ends"));
    }
    result
}

/// Refuses a `path` that belongs to a tablespace, and returns whether it did. Page servers do not have the files of tablespaces,
/// so the next compute would lack their rows. PostgreSQL creates the directory or link before it logs a tablespace
/// (`CreateTableSpace`, tablespace.c), so a refused one is in no log.
///
/// # Safety
/// `path` is a C string.
unsafe fn refuses_tablespace(path: *const c_char, is_let_through: impl Fn(&Server) -> bool) -> bool {
    let Some(server) = server::get() else { return false };
    // SAFETY: promised by the caller.
    let path = unsafe { CStr::from_ptr(path) };
    if !is_of_tablespace(path.to_bytes(), server.pgdata) || is_let_through(server) {
        return false;
    }
    // The caller raises an error, which goes to the client and into the log. Add the reason to it.
    let reason = b"tablespaces are not supported: use pg_default, which has all the space that object storage has";
    server.errors.explain(reason);
    true
}

#[unsafe(no_mangle)]
unsafe extern "C" fn symlink(target: *const c_char, path: *const c_char) -> c_int {
    // SAFETY: the caller's C string.
    if unsafe { refuses_tablespace(path, |_| false) } {
        return fail(libc::EPERM);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::symlink(target, path) }
}

/// Tablespaces in place are directories. The startup process must follow a log that has one, made for a test or under an earlier
/// version: an error would end the replica.
#[unsafe(no_mangle)]
unsafe extern "C" fn mkdir(path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the caller's C string.
    if unsafe { refuses_tablespace(path, |server| server.area.allows_tablespaces() || server.is_startup()) } {
        return fail(libc::EPERM);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::mkdir(path, mode) }
}
