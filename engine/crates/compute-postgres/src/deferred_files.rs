//! The agent's side of the table of deferred files: its memory, and the creation of a file.
//!
//! `vfs_abi::deferred` defines the table and its states. The library makes the files that PostgreSQL uses.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufWriter, Seek, SeekFrom, Write},
    os::{
        fd::{AsRawFd, RawFd},
        unix::fs::OpenOptionsExt,
    },
    path::Path,
    ptr::NonNull,
    sync::{Arc, atomic::AtomicU32},
    time::{Duration, Instant},
};

use vfs_abi::{
    blocks::{BLOCK_BYTES, FileKey, Signals},
    deferred::{Deferred, DeferredFiles, ENV_DEFERRED, Maker, Need, RelationPath},
};

use crate::{block_map::Futex, descriptor::owned};

/// How long the agent waits for a file that a process of PostgreSQL is creating. That process may have been killed.
const WAIT_LIMIT: Duration = Duration::from_secs(2);

/// The deferred files of one run of PostgreSQL. Cheap to clone; may go to other threads.
#[derive(Clone)]
pub struct SharedDeferred(Arc<Inner>);

struct Inner {
    memory: NonNull<AtomicU32>,
    words: usize,
    file: File,
}

// SAFETY: the memory holds atomics only, and lives until the last owner drops it.
unsafe impl Send for Inner {}
// SAFETY: the memory holds only atomics, so threads may share it.
unsafe impl Sync for Inner {}

impl Drop for Inner {
    fn drop(&mut self) {
        // SAFETY: `SharedDeferred::create` mapped this length, and no reference to it is left.
        let result = unsafe { libc::munmap(self.memory.as_ptr().cast(), self.words * size_of::<u32>()) };
        debug_assert_eq!(0, result);
    }
}

impl SharedDeferred {
    /// A table of these files, which are sorted by their keys. Their free-space maps may fill `map_blocks_max` blocks on the disk.
    ///
    /// # Errors
    /// Too little memory, or too many open descriptors.
    pub fn create(files: &[Deferred<'_>], map_blocks_max: u32) -> io::Result<Self> {
        // SAFETY: a constant string with its closing zero byte.
        let file =
            File::from(owned(unsafe { libc::memfd_create(c"lakebase-vfs-deferred".as_ptr(), libc::MFD_CLOEXEC) })?);
        let words = DeferredFiles::words_for(files.len());
        let bytes = words * size_of::<u32>();
        file.set_len(bytes as u64)?;
        {
            let mut maps = BufWriter::new(&file);
            maps.seek(SeekFrom::End(0))?;
            files.iter().try_for_each(|file| maps.write_all(file.map))?;
            maps.flush()?;
        }
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: a new mapping of the file's beginning; the kernel chooses the address.
        let memory = unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if memory == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let memory = NonNull::new(memory.cast()).ok_or_else(|| io::Error::other("mmap gave address 0"))?;
        let shared = Self(Arc::new(Inner { memory, words, file }));
        shared.table().initialise(files, map_blocks_max);
        Ok(shared)
    }

    /// The table, without the contents of the maps: only the library fills those.
    pub fn table(&self) -> DeferredFiles<'_> {
        // SAFETY: the mapping begins at a page, has that many words, and lives as long as `self`. The words are atomics.
        DeferredFiles::from_raw(unsafe { std::slice::from_raw_parts(self.0.memory.as_ptr(), self.0.words) }, &[])
    }

    /// Creates a file in `pgdata` if it is still missing. It must not be a free-space map. The caller has PostgreSQL's
    /// [`crate::FileRights`].
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn make(&self, pgdata: &Path, key: &FileKey) -> io::Result<()> {
        self.table().prepare(key, Need::Length, &mut Disk { pgdata, waits_since: None })
    }

    /// The descriptor that PostgreSQL must inherit, with the environment variable that names it.
    pub fn inherited(&self) -> (&'static str, RawFd) {
        (ENV_DEFERRED, self.0.file.as_raw_fd())
    }
}

struct Disk<'a> {
    pgdata: &'a Path,
    waits_since: Option<Instant>,
}

impl Maker for Disk<'_> {
    type Error = io::Error;

    fn create(&mut self, key: &FileKey, blocks: u32) -> io::Result<()> {
        let path = self.pgdata.join(RelationPath(key).to_string());
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        if blocks == 0 { Ok(()) } else { file.set_len(u64::from(blocks) * BLOCK_BYTES) }
    }

    fn fill(&mut self, _: &FileKey, _: &[u8]) -> bool {
        unreachable!("the agent needs only the length of a file")
    }

    fn wait(&mut self, word: &AtomicU32, expected: u32) -> io::Result<()> {
        if self.waits_since.get_or_insert_with(Instant::now).elapsed() > WAIT_LIMIT {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Futex.wait(word, expected);
        Ok(())
    }

    fn wake_all(&mut self, word: &AtomicU32) {
        Futex.wake_all(word);
    }
}
