//! Reads which blocks are in PostgreSQL's shared buffers, for the agent's list of hot blocks (`vfs_abi::buffer_sample`) and for
//! `sequences.rs`.
#![allow(unsafe_code, reason = "reads PostgreSQL's buffer descriptors")]

use core::{
    ffi::{CStr, c_void},
    sync::atomic::{AtomicPtr, AtomicU32, Ordering::Relaxed},
};
use vfs_abi::{
    blocks::FileKey,
    buffer_sample::{BlockName, BufferSample, SAMPLE_BLOCKS_MAX},
    transit::PageBytes,
};

/// Most buffers that are looked at for one sample; unused ones yield nothing.
const LOOKS_MAX: u32 = 4 * SAMPLE_BLOCKS_MAX as u32;
/// `BM_VALID` and `BM_PERMANENT` (buf_internals.h). Page servers have no blocks of unlogged relations.
const VALID_AND_LOGGED: u32 = 1 << 24 | 1 << 31;
/// `BM_DIRTY`.
const DIRTY: u32 = 1 << 23;
/// `BUF_USAGECOUNT_SHIFT` and `BUF_USAGECOUNT_MASK`.
const USAGE_SHIFT: u32 = 18;
const USAGE_MASK: u32 = 0xF;
/// The main fork and the visibility map. Free-space maps are always local.
const FORKS: [u32; 2] = [0, 2];

/// `BufferDescPadded` (buf_internals.h).
#[repr(C)]
struct Descriptor {
    tablespace: AtomicU32,
    database: AtomicU32,
    relation: AtomicU32,
    fork: AtomicU32,
    block: AtomicU32,
    number: AtomicU32,
    state: AtomicU32,
    rest: [AtomicU32; 9],
}

/// PostgreSQL's shared buffers, and the place for their sample.
pub struct SharedBuffers {
    descriptors: &'static AtomicPtr<Descriptor>,
    count: &'static AtomicU32,
    pages: &'static AtomicPtr<PageBytes>,
    sample: &'static BufferSample,
}

impl SharedBuffers {
    /// Finds the variables by their symbols.
    ///
    /// # Errors
    /// The error that `symbol` returns for a missing one.
    pub fn find<E>(
        symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>,
        sample: &'static BufferSample,
    ) -> Result<SharedBuffers, E> {
        let (descriptors, count) = (symbol(c"BufferDescriptors")?, symbol(c"NBuffers")?);
        // SAFETY: symbols of the main program, which is never unloaded: a pointer (buf_internals.h) and a positive int.
        let (descriptors, count) =
            unsafe { (AtomicPtr::from_ptr(descriptors.cast()), AtomicU32::from_ptr(count.cast())) };
        // SAFETY: as above, a pointer (bufmgr.h).
        let pages = unsafe { AtomicPtr::from_ptr(symbol(c"BufferBlocks")?.cast()) };
        Ok(SharedBuffers { descriptors, count, pages, sample })
    }

    /// The first pages of logged relations' main forks that are newer than their files. Takes no lock.
    ///
    /// # Safety
    /// This process is attached to PostgreSQL's shared memory, and no process changes a buffer while the result is in use.
    pub unsafe fn dirty_first_pages(&self) -> impl Iterator<Item = (FileKey, &PageBytes)> {
        (0..self.count.load(Relaxed) as usize).filter_map(|number| {
            // SAFETY: there are that many descriptors, which stay mapped as the caller promises.
            let Descriptor { tablespace, database, relation, fork, block, state, .. } =
                unsafe { &*self.descriptors.load(Relaxed).add(number) };
            let [tablespace, database, relation, fork, block, state] =
                [tablespace, database, relation, fork, block, state].map(|word| word.load(Relaxed));
            let is_wanted =
                state & VALID_AND_LOGGED == VALID_AND_LOGGED && state & DIRTY != 0 && (fork, block) == (0, 0);
            let key = FileKey { tablespace, database, relation, fork, segment: 0 };
            // SAFETY: each descriptor has a page of the same number.
            is_wanted.then(|| (key, unsafe { &*self.pages.load(Relaxed).add(number) }))
        })
    }

    /// Whether any page is newer than its file. Takes no lock.
    ///
    /// # Safety
    /// This process is attached to PostgreSQL's shared memory.
    pub unsafe fn has_dirty(&self) -> bool {
        // SAFETY: there are that many descriptors, which stay mapped as the caller promises.
        let state = |number| unsafe { &*self.descriptors.load(Relaxed).add(number) }.state.load(Relaxed);
        (0..self.count.load(Relaxed) as usize).any(|number| state(number) & DIRTY != 0)
    }

    /// Takes a sample of the next buffers if the agent wants one. Takes no lock.
    ///
    /// # Safety
    /// This process is attached to PostgreSQL's shared memory.
    pub unsafe fn offer_sample(&self) {
        let count = self.count.load(Relaxed);
        // SAFETY: `InitBufferPool` (buf_init.c) has made this many descriptors, which stay mapped as the caller promises.
        let descriptors = unsafe { core::slice::from_raw_parts(self.descriptors.load(Relaxed), count as usize) };
        self.sample.offer((0..count.min(LOOKS_MAX)).filter_map(|_| {
            let number = self.sample.next_buffer.load(Relaxed) % count;
            self.sample.next_buffer.store(number + 1, Relaxed);
            let Descriptor { database, relation, fork, block, state, .. } = &descriptors[number as usize];
            let [database, relation, fork, block, state] =
                [database, relation, fork, block, state].map(|word| word.load(Relaxed));
            let usage = (state >> USAGE_SHIFT & USAGE_MASK) as u8;
            (state & VALID_AND_LOGGED == VALID_AND_LOGGED && FORKS.contains(&fork))
                .then_some((BlockName { database, relation, fork: fork as u8, block }, usage))
        }));
    }
}
