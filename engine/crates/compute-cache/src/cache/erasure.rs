//! Removes former versions of pages, which may have deleted rows, from the disk and from scratch objects.
//!
//! Read next: `docs/internals/erasure.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
    rc::Rc,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use backup::{UnloggedIndex, UnloggedRun};
use compute_postgres::Futex;
use futures_util::stream::{self, StreamExt};
use vfs_abi::blocks::Lack;
use wire::page::{PAGE_BYTES, PAGES_MAX, SCRATCH_REMOVALS_MAX, ScratchAction};

use super::{
    Cache,
    eviction::{self, ErrorLog, PORTION_PAUSE, PORTION_TIME},
    scratch,
    spilled::Place,
    unlogged::Uploads,
};

/// How long a stop copies pages, and how long it then removes their objects. What is left goes after the next start.
const STOP_LIMIT: Duration = Duration::from_secs(10);
/// Most reads in progress at a stop.
const READS_AT_ONCE: usize = 16;

/// Makes a round as often as PostgreSQL writes all changed pages, until the cache ends.
pub(super) async fn run(cache: Rc<Cache>) {
    let interval = Duration::from_millis(cache.setup.area.flush_interval_ms.load(Relaxed));
    let mut error_log = ErrorLog::default();
    while !interval.is_zero() && !cache.sleep_or_end(interval).await {
        cache.scratch.spilled.borrow_mut().begin_erasure();
        scratch::begin_uploads(&cache);
        if let Err(error) = evict_stale_blocks(&cache).await {
            error_log.note(&error);
        }
    }
}

/// Frees the pages that dropped writes and skipped records have left in the files.
async fn evict_stale_blocks(cache: &Rc<Cache>) -> io::Result<()> {
    let (map, mut began) = (cache.setup.blocks.map(), driver::now());
    for chunk in 0..map.chunks_ever_used() {
        let mut stale = map.stale_blocks(chunk);
        loop {
            if driver::now().since(began) > PORTION_TIME {
                driver::sleep(PORTION_PAUSE).await;
                began = driver::now();
            }
            // The files of a cache that has ended may belong to the next one.
            let Some(mut block) = stale.next().filter(|_| !cache.ended.get()) else { break };
            if let Some(run) = map.begin_evict(&mut block, &Futex) {
                eviction::evict_run(cache, &run)?;
            }
        }
    }
    Ok(())
}

/// At a clean stop, after which no round follows: moves the pages of `index` out of objects that have others, too, and removes the
/// objects that it then does not need. Pages that cannot be read stay where they are.
///
/// # Errors
/// Object storage does not take the copies.
pub(super) async fn thin_out(cache: &Cache, index: &mut UnloggedIndex) -> io::Result<()> {
    let needed = needed_pages(index);
    let is_mixed = |(object, pages): &&(u64, u32)| needed.get(object).is_some_and(|needed| needed < pages);
    let mixed: BTreeSet<u64> = index.objects.iter().filter(is_mixed).map(|(object, _)| *object).collect();
    let (mut copies, deadline) = (Uploads::new(cache), driver::now().after(STOP_LIMIT));
    for file in &mut index.files {
        let runs = mem::take(&mut file.runs);
        let read = async |piece: UnloggedRun| {
            if !mixed.contains(&piece.object) || driver::now() >= deadline {
                return (piece, None);
            }
            let place = Place { object: piece.object, page: piece.first_page, lack: Lack::Everything };
            let pages = scratch::read(cache, 0, place, piece.checksums.len() as u32, deadline).await.ok();
            (piece, pages)
        };
        let mut answers = stream::iter(runs.iter().flat_map(pieces)).map(read).buffered(READS_AT_ONCE);
        while let Some((piece, pages)) = answers.next().await {
            for (number, checksum) in (0..).zip(piece.checksums) {
                let place = match &pages {
                    Some(pages) => copies.add(&pages[number as usize * PAGE_BYTES..][..PAGE_BYTES]).await?,
                    None => (piece.object, piece.first_page + number),
                };
                file.add(piece.first_block + number, place, checksum);
            }
        }
    }
    index.objects.extend(copies.finish().await?);
    // The index goes on listing them, so that the next cache removes any that remain.
    let needed = needed_pages(index);
    let unneeded: Vec<u64> = index.objects.iter().map(|it| it.0).filter(|it| !needed.contains_key(it)).collect();
    let remove = async {
        for (turn, objects) in (0..).zip(unneeded.chunks(SCRATCH_REMOVALS_MAX)) {
            if let Err(error) = scratch::ask(cache, turn, &ScratchAction::Remove(objects.to_vec()), STOP_LIMIT).await {
                tracing::debug!(%error, "scratch objects stay until the next start");
            }
        }
    };
    if scratch::is_only_heir(cache) {
        driver::timeout(STOP_LIMIT, remove).await;
    }
    Ok(())
}

/// How many pages of each object belong to a run.
fn needed_pages(index: &UnloggedIndex) -> BTreeMap<u64, u32> {
    let mut needed = BTreeMap::new();
    for run in index.files.iter().flat_map(|file| &file.runs) {
        *needed.entry(run.object).or_default() += run.checksums.len() as u32;
    }
    needed
}

/// The parts of a run that one request can read.
fn pieces(run: &UnloggedRun) -> impl Iterator<Item = UnloggedRun> {
    (0..).step_by(PAGES_MAX.into()).zip(run.checksums.chunks(PAGES_MAX.into())).map(|(at, checksums)| UnloggedRun {
        first_block: run.first_block + at,
        object: run.object,
        first_page: run.first_page + at,
        checksums: checksums.to_vec(),
    })
}
