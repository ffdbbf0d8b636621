//! Measures the working set: the cached blocks in the extents that PostgreSQL has read lately. Shared buffers answer reads that
//! never get here.
//!
//! Nothing happens until the operator asks ([`crate::WorkingSetQuery`]). From then on, a sweep regularly takes the read marks out of
//! the block map and notes their time. The eviction clock gets each taken mark once, so it decides as it would without sweeps.

use std::{
    fs::OpenOptions,
    io,
    ops::Range,
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::Path,
    rc::Rc,
    thread::{self, JoinHandle},
    time::Duration,
};

use compute_postgres::{FileRights, User};
use vfs_abi::blocks::{BLOCK_BYTES, CHUNK_BLOCKS, ChunkOwner, EXTENT_BLOCKS, FileKey};

use super::{Cache, files::relation_path};
use crate::view::WorkingSetQuery;

/// The pause between two sweeps is a quarter of the window, within these bounds. After a sweep, the first read of each extent
/// sets its mark again.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Chunks after which fills get a turn: half a GiB, or about 100 µs.
const PORTION_CHUNKS: u32 = 512;
const PORTION_PAUSE: Duration = Duration::from_micros(200);
/// A sweep releases about this many ranges of blocks at most, and leaves the rest to the next sweep.
const RELEASES_MAX: usize = 16_384;

const EXTENTS: u32 = CHUNK_BLOCKS / EXTENT_BLOCKS;

/// Blocks that leave the kernel's cache.
type Release = (FileKey, Range<u32>);

/// When each extent was last read, by the number of its chunk: about 50 bytes for a MiB.
#[derive(Default)]
pub(super) struct WorkingSet {
    chunks: Vec<Reads>,
    /// The time of the present or last sweep, in seconds. Above 0.
    second: u32,
}

/// The reads of one chunk. In the masks, bit n stands for extent n.
#[derive(Clone)]
struct Reads {
    owner: Option<ChunkOwner>,
    /// 0 for never.
    last_second: [u32; EXTENTS as usize],
    /// Marks that a sweep has taken, and that the eviction clock has not passed since.
    owed_to_clock: u8,
    /// Extents that were released, and not read since.
    released: u8,
}

impl Reads {
    const NONE: Reads = Reads { owner: None, last_second: [0; EXTENTS as usize], owed_to_clock: 0, released: 0 };

    fn note(&mut self, marks: u8, second: u32) {
        self.released &= !marks;
        for extent in extents(marks) {
            self.last_second[extent as usize] = second;
        }
    }

    /// The extents that were read after `second`.
    fn read_after(&self, second: u32) -> u8 {
        let recent = self.last_second.iter().enumerate().filter(|(_, last)| **last > second);
        recent.fold(0, |mask, (extent, _)| mask | (1 << extent))
    }
}

impl WorkingSet {
    /// Whether an extent was read since the eviction clock last passed it. `is_marked`: the clock has found a mark, and cleared it.
    pub(super) fn pass(&mut self, chunk: u32, extent: u32, is_marked: bool) -> bool {
        let (second, bit) = (self.second, 1 << extent);
        let reads = self.reads(chunk);
        if is_marked {
            reads.note(bit, second);
        }
        let was_taken = reads.owed_to_clock & bit != 0;
        reads.owed_to_clock &= !bit;
        is_marked || was_taken
    }

    /// Notes the marks that were taken from a chunk.
    fn note(&mut self, chunk: u32, owner: ChunkOwner, marks: u8) -> &mut Reads {
        let second = self.second;
        let reads = self.reads(chunk);
        if reads.owner.replace(owner).is_some_and(|before| before != owner) {
            *reads = Reads { owner: Some(owner), ..Reads::NONE };
        }
        reads.note(marks, second);
        reads.owed_to_clock |= marks;
        reads
    }

    fn reads(&mut self, chunk: u32) -> &mut Reads {
        let index = chunk as usize;
        if index >= self.chunks.len() {
            self.chunks.resize(index + 1, Reads::NONE);
        }
        &mut self.chunks[index]
    }
}

/// Sweeps and publishes the working set until the cache ends.
pub(super) async fn measure(cache: Rc<Cache>) {
    let (view, began) = (&cache.setup.view, driver::now());
    let mut releasing: Option<JoinHandle<()>> = None;
    view.set_working_set_bytes(None);
    loop {
        let mut pause = PAUSE_MIN;
        if let Some(mut query) = view.working_set_query() {
            query.releases_rest &= releasing.as_ref().is_none_or(JoinHandle::is_finished);
            let (bytes, releases) = sweep(&cache, seconds(driver::now().since(began)) + 1, query).await;
            if cache.ended.get() {
                return;
            }
            view.set_working_set_bytes(Some(bytes));
            if !releases.is_empty() {
                releasing = start_release(&cache, releases);
            }
            pause = (query.window / 4).clamp(PAUSE_MIN, PAUSE_MAX);
        }
        if cache.sleep_or_end(pause).await {
            return;
        }
    }
}

/// Takes all marks. Returns the bytes of the working set, and the blocks outside it that are to be released.
async fn sweep(cache: &Cache, second: u32, query: WorkingSetQuery) -> (u64, Vec<Release>) {
    let map = cache.setup.blocks.map();
    let window_begin = second.saturating_sub(seconds(query.window));
    let (mut blocks, mut releases) = (0, Vec::new());
    for chunk in 0..map.chunks_ever_used() {
        if chunk % PORTION_CHUNKS == PORTION_CHUNKS - 1 {
            driver::sleep(PORTION_PAUSE).await;
        }
        let Some(owner) = map.owner_of(chunk) else { continue };
        // Read-ahead follows a reader by the marks, so they stay until the reader has finished.
        let is_followed = cache.ahead.borrow().follows(owner.file, driver::now());
        let marks = if is_followed { 0 } else { map.take_read_marks(chunk) };
        let mut working_set = cache.working_set.borrow_mut();
        let working_set = working_set.get_or_insert_default();
        working_set.second = second;
        let reads = working_set.note(chunk, owner, marks);
        let recent = reads.read_after(window_begin);
        blocks += extents(recent).map(|extent| map.cached_blocks(chunk, extent)).sum::<u64>();
        if query.releases_rest && !is_followed && releases.len() < RELEASES_MAX {
            let (key, first) = (map.key_of(owner.file.slot), owner.first_block);
            let unread = runs(!(recent | reads.released));
            releases
                .extend(unread.map(|run| (key, first + run.start * EXTENT_BLOCKS..first + run.end * EXTENT_BLOCKS)));
            reads.released |= !recent;
        }
    }
    (blocks * BLOCK_BYTES, releases)
}

/// Releases blocks on a thread: the kernel first starts to write the dirty ones, and no fill may wait for that.
fn start_release(cache: &Cache, releases: Vec<Release>) -> Option<JoinHandle<()>> {
    let (pgdata, user) = (cache.setup.pgdata.clone(), cache.setup.user.clone());
    let work = move || {
        for of_file in releases.chunk_by(|one, next| one.0 == next.0) {
            // PostgreSQL may have removed the file.
            if let Err(error) = release(&pgdata, user.as_ref(), of_file) {
                tracing::debug!(%error, "unread blocks stay in the kernel's cache");
            }
        }
    };
    let spawned = thread::Builder::new().name("release".into()).spawn(work);
    spawned.inspect_err(|error| tracing::warn!(%error, "unread blocks stay in the kernel's cache")).ok()
}

/// Drops blocks of one file from the kernel's cache. They stay on the disk, so a wrong file or range costs only time.
fn release(pgdata: &Path, user: Option<&User>, of_file: &[Release]) -> io::Result<()> {
    let _rights = FileRights::of(user)?;
    let path = pgdata.join(relation_path(&of_file[0].0));
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    for (_, blocks) in of_file {
        let [offset, length] =
            [blocks.start, blocks.end - blocks.start].map(|blocks| (u64::from(blocks) * BLOCK_BYTES) as libc::off_t);
        // SAFETY: no pointers.
        match unsafe { libc::posix_fadvise(file.as_raw_fd(), offset, length, libc::POSIX_FADV_DONTNEED) } {
            0 => {}
            code => return Err(io::Error::from_raw_os_error(code)),
        }
    }
    Ok(())
}

fn seconds(time: Duration) -> u32 {
    u32::try_from(time.as_secs()).unwrap_or(u32::MAX - 1)
}

fn extents(mask: u8) -> impl Iterator<Item = u32> {
    runs(mask).flatten()
}

/// The ranges of neighbouring bits that are set.
fn runs(mut mask: u8) -> impl Iterator<Item = Range<u32>> {
    std::iter::from_fn(move || {
        let start = (mask != 0).then(|| mask.trailing_zeros())?;
        let end = start + (mask >> start).trailing_ones();
        mask &= u8::MAX.checked_shl(end).unwrap_or(0);
        Some(start..end)
    })
}

#[cfg(test)]
mod tests {
    use compute_postgres::{Futex, SharedBlocks};
    use vfs_abi::blocks::{ClockHand, FileRef, Layout, Reach, WriteClaim, WriteOutcome};

    use super::*;

    const OWNER: ChunkOwner = ChunkOwner { file: FileRef { slot: 0, incarnation: 1 }, first_block: 0 };

    #[test]
    fn runs_are_the_neighbouring_bits() {
        assert_eq!(vec![0..2, 4..5, 7..8], runs(0b1001_0011).collect::<Vec<_>>());
        assert_eq!(Some(0..8), runs(u8::MAX).next());
        assert_eq!(None, runs(0).next());
    }

    #[test]
    fn reads_age_and_end_with_their_file() {
        let mut set = WorkingSet { second: 1, ..WorkingSet::default() };
        set.note(3, OWNER, 0b011);
        set.second = 9;
        assert!(set.pass(3, 2, true), "a mark that the clock clears is a read, too");
        let reads = set.note(3, OWNER, 0b010);
        assert_eq!([0b111, 0b110, 0], [0, 1, 9].map(|second| reads.read_after(second)));

        let other = ChunkOwner { file: FileRef { slot: 0, incarnation: 3 }, ..OWNER };
        assert_eq!(0, set.note(3, other, 0).read_after(0));
    }

    /// The first block and the length of each eviction from a file of which some extents are read again and again.
    fn evictions(sweeps: bool) -> Vec<(u32, u32)> {
        let shared = SharedBlocks::create(Layout::new(4, 16).expect("sizes")).expect("memory");
        let map = shared.map();
        map.initialise(1 << 24, 1 << 24);
        let key = FileKey { tablespace: 1663, database: 5, relation: 16384, fork: 0, segment: 0 };
        let file = map.add_file(key, 16 * CHUNK_BLOCKS, false, &Futex).expect("room");
        for block in 0..16 * CHUNK_BLOCKS {
            assert_eq!(Ok(WriteClaim::Claimed), map.claim_write(file, block, block + 1, true, &Futex));
            map.finish_write(file, block, WriteOutcome::Unlogged, &Futex);
        }
        let (mut set, mut hand) = (WorkingSet { second: 1, ..WorkingSet::default() }, ClockHand::default());
        let mut evicted = Vec::new();
        for turn in 0..200 {
            for extent in (0..16 * EXTENTS).filter(|extent| extent % 7 == 0 || (turn == 0 && extent % 3 == 0)) {
                map.mark_read(file, extent * EXTENT_BLOCKS, extent * EXTENT_BLOCKS + 1);
            }
            let candidate = if sweeps {
                for chunk in 0..16 {
                    set.note(chunk, map.owner_of(chunk).expect("in use"), map.take_read_marks(chunk));
                }
                map.next_candidate_by(&mut hand, false, Reach::All, |chunk, at, mark| set.pass(chunk, at, mark))
            } else {
                map.next_candidate(&mut hand, false, Reach::All)
            };
            if let Some(run) = candidate.and_then(|mut candidate| map.begin_evict(&mut candidate, &Futex)) {
                map.finish_spill(&run, |_| false, &Futex);
                evicted.push((run.first_block, run.blocks));
            }
        }
        evicted
    }

    #[test]
    fn sweeps_do_not_change_what_is_evicted() {
        let evicted = evictions(false);
        assert_eq!(109 * EXTENT_BLOCKS, evicted.iter().map(|(_, blocks)| blocks).sum::<u32>(), "all but every seventh");
        assert_eq!(evicted, evictions(true));
    }
}
