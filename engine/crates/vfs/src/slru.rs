//! Files of `pg_xact`, `pg_multixact` and `pg_commit_ts`. The block map tracks them like those of relations (`relation.rs`).
//!
//! Their pages have no header, and zeros in them are valid: they say that no transaction has committed. PostgreSQL reads and writes
//! them in critical sections and under locks such as `XidGenLock`. So these calls neither pause nor wait for room, and call no
//! function of the server that takes a lightweight lock.
#![allow(unsafe_code, reason = "calls a function of PostgreSQL")]

use crate::{
    backend::Call,
    futex::{KeepErrno, set_errno},
    page::BytesAt,
    relation::{Futexes, Range, Relations, has_no_room, in_blocks},
    report,
    server::Server,
};
use core::{
    ffi::{c_int, c_void},
    mem::transmute,
};
use libc::{off_t, ssize_t};
use std::sync::OnceLock;
use vfs_abi::{
    blocks::{BLOCK_BYTES, FileRef, Purpose, WriteClaim, WriteOutcome},
    slru,
};

/// Multixacts on a page of `pg_multixact/offsets`.
const OFFSETS_PER_PAGE: u32 = 2048;

/// `ReadMultiXactIdRange`, which returns the oldest and the next multixact.
type ReadRange = unsafe extern "C" fn(*mut u32, *mut u32);
static READ_RANGE: OnceLock<Option<ReadRange>> = OnceLock::new();

/// Looks up the symbol. Only the stand-in for PostgreSQL in this crate's tests lacks it.
pub fn prepare() {
    // SAFETY: a function of the main program, with this type in every major (multixact.h).
    let function = |symbol| unsafe { transmute::<*mut c_void, ReadRange>(symbol) };
    READ_RANGE.get_or_init(|| crate::trust::symbol(c"ReadMultiXactIdRange").map(function));
}

/// Before the startup process sleeps: keeps the offset of the oldest multixact in the cache, without waiting for it. A promotion
/// reads it (`TrimMultiXact`), and the page server may have failed together with the primary.
pub fn prepare_promotion(server: &Server, relations: &Relations) {
    let Some(Some(read_range)) = READ_RANGE.get() else { return };
    let (_keep, signals, (mut oldest, mut next)) = (KeepErrno::new(), Futexes(server), (0, 0));
    // SAFETY: two writable numbers. The function takes a lightweight lock, and a process that sleeps holds none.
    unsafe { read_range(&raw mut oldest, &raw mut next) };
    let page = oldest / OFFSETS_PER_PAGE;
    let key = slru::key(slru::MULTIXACT_OFFSETS, page / slru::FILE_PAGES);
    let Some(file) = relations.map.find_file(&key, &signals) else { return };
    let first = page % slru::FILE_PAGES;
    relations.map.mark_read(file, first, first + 1);
    // Ignore a full map here: the promotion's own read reports it.
    let _asked = relations.ask(Range { file, first, end: first + 1 }, Purpose::Prefetch, &signals);
}

fn fail(errno: c_int) -> ssize_t {
    set_errno(errno);
    -1
}

/// Reads the range through `call` once it is local. A file that was removed meanwhile is empty, since its holes must not be read.
pub fn read(
    server: &Server,
    relations: &Relations,
    fd: c_int,
    range: Range,
    mut call: impl FnMut() -> ssize_t,
) -> ssize_t {
    let (map, Range { file, first, end }) = (relations.map, range);
    while map.is_current(file) {
        let Some(stamp) = map.stamp(file, first, end) else {
            match relations.bring(server, range, Call::Slru, None) {
                Ok(_) => continue,
                Err(errno) => return fail(errno),
            }
        };
        let result = call();
        if result < 0 || map.is_unchanged(file, first, end, stamp) && map.is_current(file) {
            map.mark_read(file, first, end);
            relations.evict_if_always(server, fd, range);
            return result;
        }
    }
    0
}

/// Writes one page through `call`. PostgreSQL makes no other writes, so those are refused.
pub fn write(
    (server, relations, file): (&Server, &Relations, FileRef),
    fd: c_int,
    (offset, count): (off_t, u64),
    bytes_at: Option<BytesAt<'_>>,
    call: impl Fn() -> ssize_t,
) -> ssize_t {
    let is_page = count == BLOCK_BYTES && (offset as u64).is_multiple_of(BLOCK_BYTES);
    let Some((range, bytes_at)) = Range::of(file, offset, count).zip(bytes_at).filter(|_| is_page) else {
        return fail(libc::EINVAL);
    };
    let (map, signals) = (relations.map, Futexes(server));
    let _deferred = relations.backend.defer_signals();
    match map.claim_write(file, range.first, range.end, true, &signals) {
        Ok(WriteClaim::Claimed) => {}
        Ok(WriteClaim::Gone | WriteClaim::NeedsBlocks) => return call(),
        Err(full) => {
            report::line(format_args!("cannot write a relation file: {full}"));
            return fail(libc::ENOSPC);
        }
    }
    let result = relations.with_room(|| in_blocks(call()), |written| has_no_room(written) && relations.has_blocks());
    let _keep = KeepErrno::new();
    let outcome = if result != BLOCK_BYTES as ssize_t {
        WriteOutcome::NotWritten
    } else if matches!(map.key_of(file.slot).relation, slru::TRANSACTION_STATUS | slru::COMMIT_TIMESTAMPS) {
        // A commit or abort reads the page of its transaction, and can neither fail nor be cancelled then. It must not need a page
        // server.
        WriteOutcome::Pinned
    } else if is_new(bytes_at) {
        WriteOutcome::Unlogged
    } else {
        // PostgreSQL logs each change before it makes it.
        WriteOutcome::Evictable { horizon: relations.backend.horizon() }
    };
    relations.publish_replayed();
    map.finish_write(file, range.first, outcome, &signals);
    relations.evict_if_always(server, fd, range);
    result
}

/// Whether the page service may lack this page. PostgreSQL creates pages of offsets without WAL: empty ones, and
/// those with only a first offset of four bytes (`TrimMultiXact`). Every other entry comes from a record.
fn is_new(bytes_at: BytesAt<'_>) -> bool {
    bytes_at(4) == [0; 8] && (8..BLOCK_BYTES).step_by(8).all(|at| bytes_at(at) == [0; 8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_new_without_a_byte_behind_its_first_four() {
        for (set, expected) in [(0, true), (3, true), (4, false), (12, false), (8191, false)] {
            let bytes_at = |at: u64| core::array::from_fn(|place| u8::from(at + place as u64 == set));
            assert_eq!(expected, is_new(&bytes_at), "{set}");
        }
    }
}
