//! Takes the images of buffers that a record registers without changing them (`REGBUF_NO_CHANGE`).
//!
//! The extension may hold only a share lock on such a buffer, or just a pin. Other processes can then set hint bits between the
//! record's checksum and its insertion, so the image is made from a copy. And without any lock, it could have half of a change, or
//! undo one whose record comes first.
#![allow(unsafe_code, reason = "locks and copies PostgreSQL's shared buffers")]

use super::{BLOCKS_MAX, Postgres};
use crate::futex;
use core::{ffi::c_int, sync::atomic::Ordering::Relaxed};
use vfs_abi::blocks::BLOCK_BYTES;

/// `LW_SHARED`.
const SHARED: c_int = 1;
/// Attempts to lock a buffer, 1 ms apart. To wait in its queue could be a deadlock, which nothing would detect.
const LOCK_ATTEMPTS: u32 = 10_000;
const LOCK_PAUSE_US: u32 = 1000;

type Page = [u64; BLOCK_BYTES as usize / 8];

/// By the number of the block reference. A process that registers no such buffer never touches this memory.
static mut COPIES: [Page; BLOCKS_MAX] = [[0; _]; _];

/// A pinned, shared buffer, with the number and flags that the extension has given it.
#[derive(Clone, Copy)]
pub struct Unchanged {
    pub id: u8,
    pub buffer: c_int,
    pub flags: u8,
}

/// What became of the lock of a buffer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lock {
    Held,
    /// The caller has to release it.
    Taken(*mut u8),
    /// Another process has kept it for 10 s, probably because it waits for one of this process.
    Refused,
}

impl Unchanged {
    /// Registers a copy in place of the buffer, with further flags.
    pub fn register_copy(self, postgres: &Postgres, added_flags: u8) {
        let (mut file, fork, block) = postgres.place_of(self.buffer);
        // SAFETY: the steps of `XLogRegisterBuffer`.
        unsafe {
            let (page, flags) = (self.copy(postgres), self.flags | added_flags);
            (postgres.register_block)(self.id, (&raw mut file).cast(), fork, block, page, flags);
        }
    }

    /// Registers the buffer as the extension has asked, and so without an image.
    pub fn register_plainly(self, postgres: &Postgres) {
        // SAFETY: the extension's own call.
        unsafe { (postgres.register_buffer)(self.id, self.buffer, self.flags) };
    }

    /// Renews the copy under a lock, which has to last until the record is inserted.
    pub fn lock_and_copy(self, postgres: &Postgres) -> Lock {
        let lock = postgres.lock_of(self.buffer);
        let attempt = || {
            // SAFETY: each shared buffer has a descriptor with a lock.
            let is_taken = unsafe { (postgres.try_lock)(lock, SHARED) };
            if !is_taken {
                futex::sleep_us(LOCK_PAUSE_US);
            }
            is_taken
        };
        // SAFETY: as above.
        let outcome = if unsafe { (postgres.is_held)(lock) } {
            Lock::Held
        } else if (0..LOCK_ATTEMPTS).any(|_| attempt()) {
            Lock::Taken(lock)
        } else {
            Lock::Refused
        };
        self.copy(postgres);
        outcome
    }

    fn copy(self, postgres: &Postgres) -> *const u8 {
        assert!(usize::from(self.id) < BLOCKS_MAX, "PostgreSQL refuses a higher number");
        // SAFETY: the buffer is pinned, and PostgreSQL's processes have one thread.
        unsafe {
            let copy = (&raw mut COPIES).cast::<Page>().add(self.id.into());
            copy.copy_from_nonoverlapping(
                postgres.pages.load(Relaxed).cast::<Page>().add((self.buffer - 1) as usize),
                1,
            );
            copy.cast()
        }
    }
}
