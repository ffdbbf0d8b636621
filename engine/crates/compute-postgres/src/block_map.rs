//! The agent's side of the block map: its memory, descriptors and futexes.
//!
//! `vfs_abi::blocks` defines the shared fields; this file owns the mapping.

use std::{
    fs::File,
    io,
    os::{
        fd::{AsRawFd, RawFd},
        unix::fs::MetadataExt,
    },
    ptr::NonNull,
    sync::{Arc, OnceLock},
};

use driver::EventFd;
use vfs_abi::{
    blocks::{AtomicU32, AtomicU64, BlockMap, ENV_BLOCKS, ENV_BLOCKS_DOORBELL, Layout, Signals},
    buffer_sample::BufferSample,
    transit::Transit,
};

use crate::{deferred_files::SharedDeferred, descriptor::owned};

/// The block map of one run of PostgreSQL. Cheap to clone; may go to other threads.
#[derive(Clone)]
pub struct SharedBlocks(Arc<Inner>);

struct Inner {
    memory: NonNull<u8>,
    layout: Layout,
    file: File,
    doorbell: EventFd,
    deferred: OnceLock<SharedDeferred>,
}

// SAFETY: the memory holds atomics only, and lives until the last owner drops it.
unsafe impl Send for Inner {}
// SAFETY: the memory holds only atomics, so threads may share it.
unsafe impl Sync for Inner {}

impl Drop for Inner {
    fn drop(&mut self) {
        // SAFETY: `SharedBlocks::create` mapped this length, and no reference to it is left.
        let result = unsafe { libc::munmap(self.memory.as_ptr().cast(), bytes(self.layout)) };
        debug_assert_eq!(0, result);
    }
}

fn bytes(layout: Layout) -> usize {
    // The cast loses nothing: the engine runs on 64-bit machines, and a layout's limits keep the region far below an address
    // space.
    layout.region_bytes() as usize + size_of::<BufferSample>() + size_of::<Transit>()
}

impl SharedBlocks {
    /// Zeroed memory for a map of these sizes. Only the pages that are touched take memory.
    ///
    /// # Errors
    /// Too little memory or address space, or too many open descriptors.
    pub fn create(layout: Layout) -> io::Result<Self> {
        let doorbell = EventFd::new()?;
        // SAFETY: a constant string with its closing zero byte.
        let file = owned(unsafe { libc::memfd_create(c"lakebase-vfs-blocks".as_ptr(), libc::MFD_CLOEXEC) })?;
        // SAFETY: no pointers.
        if unsafe { libc::ftruncate(file.as_raw_fd(), bytes(layout) as libc::off_t) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: a new mapping of a file of this length; the kernel chooses the address.
        let memory = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                bytes(layout),
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_SHARED | libc::MAP_NORESERVE,
                file.as_raw_fd(),
                0,
            )
        };
        if memory == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // A core dump would read the whole region, and so allocate memory for pages that were never touched. A refusal of the
        // advice is ignored: it only makes dumps larger.
        // SAFETY: the mapping that was just made.
        unsafe { libc::madvise(memory, bytes(layout), libc::MADV_DONTDUMP) };
        let memory = NonNull::new(memory.cast()).ok_or_else(|| io::Error::other("mmap gave address 0"))?;
        Ok(Self(Arc::new(Inner { memory, layout, file: file.into(), doorbell, deferred: OnceLock::new() })))
    }

    pub fn map(&self) -> BlockMap<'_> {
        let Inner { memory, layout, .. } = &*self.0;
        let wide_words = layout.wide_words();
        // SAFETY: the mapping begins at a page and is at least as long as these words. They are atomics, so all-zero bytes and
        // the stores of other processes are valid. The mapping lives as long as `self`.
        let wide = unsafe { std::slice::from_raw_parts(memory.as_ptr().cast::<AtomicU64>(), wide_words) };
        // SAFETY: as above; the 64-bit words before them keep them aligned.
        let narrow = unsafe {
            let start = memory.as_ptr().cast::<AtomicU64>().add(wide_words);
            std::slice::from_raw_parts(start.cast::<AtomicU32>(), layout.narrow_words())
        };
        BlockMap::from_raw(*layout, wide, narrow)
    }

    /// The memory that the touched pages take, by the kernel's count.
    ///
    /// # Errors
    /// `fstat(2)` fails.
    pub fn memory_bytes(&self) -> io::Result<u64> {
        Ok(self.0.file.metadata()?.blocks() * 512)
    }

    /// The sample of PostgreSQL's shared buffers, which lies behind the map.
    pub fn buffer_sample(&self) -> &BufferSample {
        // SAFETY: the mapping has room for it behind the map, whose words keep it aligned. It consists of atomics, and the
        // mapping lives as long as `self`.
        unsafe { self.0.memory.add(self.0.layout.region_bytes() as usize).cast().as_ref() }
    }

    /// The pages that readers take from memory, which lie behind the sample.
    pub fn transit(&self) -> &Transit {
        let offset = self.0.layout.region_bytes() as usize + size_of::<BufferSample>();
        // SAFETY: as for the sample.
        unsafe { self.0.memory.add(offset).cast().as_ref() }
    }

    /// An eventfd that PostgreSQL signals when it requests blocks while the agent sleeps.
    pub fn doorbell(&self) -> &EventFd {
        &self.0.doorbell
    }

    /// Adds the table of the files that are not on the disk yet. Only the first call counts.
    pub fn defer(&self, files: SharedDeferred) {
        self.0.deferred.get_or_init(|| files);
    }

    /// `None` if all files of the map are on the disk.
    pub fn deferred(&self) -> Option<&SharedDeferred> {
        self.0.deferred.get()
    }

    /// The descriptors that PostgreSQL must inherit, with the environment variables that name them.
    pub fn inherited(&self) -> Vec<(&'static str, RawFd)> {
        let own = [(ENV_BLOCKS, self.0.file.as_raw_fd()), (ENV_BLOCKS_DOORBELL, self.0.doorbell.as_raw_fd())];
        own.into_iter().chain(self.deferred().map(SharedDeferred::inherited)).collect()
    }
}

impl std::fmt::Debug for SharedBlocks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedBlocks").finish_non_exhaustive()
    }
}

/// Waits and wakes by futexes that are shared with other processes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Futex;

/// Longest sleep on a word. A process may be killed between its change of the word and the wake, and the agent must not then
/// sleep for ever.
const SLEEP_MAX: std::time::Duration = std::time::Duration::from_millis(100);

impl Futex {
    /// Sleeps while `word` is `expected`, until another thread or process wakes it, but no longer than `limit`.
    pub fn wait_at_most(word: &AtomicU32, expected: u32, limit: std::time::Duration) {
        let limit = libc::timespec { tv_sec: limit.as_secs() as i64, tv_nsec: limit.subsec_nanos().into() };
        // SAFETY: the word's address and the timeout are valid during the call. Not FUTEX_PRIVATE, since another process wakes.
        unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAIT, expected, &raw const limit) };
    }
}

impl Signals for Futex {
    fn wait(&self, word: &AtomicU32, expected: u32) {
        Futex::wait_at_most(word, expected, SLEEP_MAX);
    }

    fn wake_all(&self, word: &AtomicU32) {
        // SAFETY: the word's address is valid; FUTEX_WAKE keeps no reference.
        unsafe { libc::syscall(libc::SYS_futex, word.as_ptr(), libc::FUTEX_WAKE, i32::MAX) };
    }
}
