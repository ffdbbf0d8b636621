//! Spilling: a block that the page service lacks leaves the disk as a copy in a scratch object, which any page server passes to
//! object storage. The copies hold exactly what a crash may lose. They end with PostgreSQL, except what `unlogged.rs` keeps.
//!
//! `spilled.rs` decides, this module uploads, reads and removes. Knows nothing about why a block is lacking.

use std::{
    cell::{Cell, RefCell},
    fs::File,
    io,
    os::unix::fs::FileExt,
    rc::Rc,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use driver::Event;
use futures_util::future::join_all;
use pageclient::{Cause, PageError};
use pgtypes::Instant;
use vfs_abi::blocks::{BLOCK_BYTES, EvictRun, FileRef};
use wire::page::{PAGE_BYTES, PageErrorCode, SCRATCH_PAGES_MAX, ScratchAction};

use super::{
    Cache,
    spilled::{FIRST_OBJECT, Move, Place, Spilled},
    unlogged::KeptUnlogged,
};
use crate::limits::Evict;

/// Pages of an object in the test mode [`Evict::Always`], in which most copies would otherwise stay in memory.
const TEST_OBJECT_PAGES: usize = 64;
/// How long the first attempt of a request may take. An upload doubles that up to three times, and changes the shard.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);
/// Least time between two attempts of an upload.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(5);
/// How often the next copies are checked while there are any.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// How often the space gets a sign of life, and how often each is tried. Page servers remove it after half an hour without one.
const SIGN_INTERVAL: Duration = Duration::from_secs(300);
const SIGN_ATTEMPTS: u64 = 8;

/// The scratch objects of one cache.
pub(super) struct Scratch {
    pub(super) space: u128,
    pub(super) spilled: RefCell<Spilled>,
    /// The number of the next sign of life.
    pub(super) next_sign: Cell<u64>,
    /// The end of the log at the stop that has left this space; 0 for a new space.
    left_at: u64,
    /// Whether the space outlives the cache.
    pub(super) is_kept: Cell<bool>,
    /// Whether a copy was found missing or damaged.
    pub(super) has_lost: Cell<bool>,
    /// Whether an upload has begun, so that the space exists in object storage.
    is_used: Cell<bool>,
    /// Set when blocks were spilled, and when the cache ends.
    pub(super) changed: Event,
}

/// Why a copy cannot be read.
pub(super) enum CopyError {
    /// It was moved or given up meanwhile: look for the block again.
    Outdated,
    /// Its object is missing or damaged; the text is for the user.
    Lost(String),
    Unavailable(PageError),
}

impl Scratch {
    pub(super) fn new(evict: Evict, unlogged: Option<KeptUnlogged>) -> Self {
        let object_pages = if evict == Evict::Always { TEST_OBJECT_PAGES } else { SCRATCH_PAGES_MAX };
        let mut spilled = Spilled::new(object_pages);
        let (mut space, mut next_sign, mut left_at) = (random(), FIRST_OBJECT - 2, 0);
        if let Some(kept) = unlogged {
            spilled.adopt(&kept.index.objects, kept.runs(), unused_number());
            (space, next_sign, left_at) = (kept.note.space, kept.note.next_sign, kept.note.end.0);
        }
        Self {
            space,
            spilled: RefCell::new(spilled),
            next_sign: Cell::new(next_sign),
            left_at,
            is_kept: Cell::new(false),
            has_lost: Cell::new(false),
            is_used: Cell::new(false),
            changed: Event::new(),
        }
    }

    pub(super) fn is_adopted(&self) -> bool {
        self.left_at != 0
    }

    /// Whether further blocks may be spilled now. The end of an upload sets [`Cache::over_limit`].
    pub(super) fn has_room(&self) -> bool {
        self.spilled.borrow().has_room()
    }

    /// Where the last copy of a block is.
    pub(super) fn place_of(&self, file: FileRef, block: u32) -> Option<Place> {
        self.spilled.borrow().place_of(file, block)
    }
}

fn random() -> u128 {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the kernel has given this process random numbers before");
    u128::from_le_bytes(bytes)
}

/// The first of some numbers that no object of a space has, also if a compute has added objects that no index lists.
pub(super) fn unused_number() -> u64 {
    random() as u64 >> 2 | 1 << 62
}

/// Whether the last stop's note is void. Until this writer's WAL is committed, the next one would take the same objects over.
pub(super) fn is_only_heir(cache: &Cache) -> bool {
    cache.setup.blocks.map().commit_lsn() > cache.scratch.left_at
}

/// Whether objects may be removed.
fn may_remove(cache: &Cache) -> bool {
    !cache.scratch.is_kept.get() && is_only_heir(cache)
}

/// Copies the blocks of a claimed run. Returns for each whether it is all zeros, and so was left out.
///
/// # Errors
/// The file cannot be read.
pub(super) fn copy(cache: &Rc<Cache>, file: &File, run: &EvictRun) -> io::Result<Vec<bool>> {
    let mut pages = vec![0; run.blocks as usize * PAGE_BYTES];
    file.read_exact_at(&mut pages, u64::from(run.first_block) * BLOCK_BYTES)?;
    let are_zeros: Vec<bool> = pages.chunks(PAGE_BYTES).map(|page| page == [0; PAGE_BYTES]).collect();
    for ((block, page), _) in
        (run.first_block..).zip(pages.chunks(PAGE_BYTES)).zip(&are_zeros).filter(|(_, zeros)| !**zeros)
    {
        cache.scratch.spilled.borrow_mut().add(run.file, block, page, run.lack);
        cache.setup.view.count_spill();
    }
    begin_uploads(cache);
    cache.scratch.changed.set();
    Ok(are_zeros)
}

/// Reads `count` copies from `place` on, through the shard that has `hash`.
pub(super) async fn read(
    cache: &Cache,
    hash: u32,
    place: Place,
    count: u32,
    deadline: Instant,
) -> Result<Vec<u8>, CopyError> {
    let Scratch { space, spilled, .. } = &cache.scratch;
    let in_memory = spilled.borrow().in_memory(place, count).map(<[u8]>::to_vec);
    if let Some(pages) = in_memory {
        return Ok(pages);
    }
    // The casts lose nothing: an object has at most 512 pages.
    let get = ScratchAction::Get { object: place.object, first: place.page as u16, count: count as u16 };
    let answer = cache.client.scratch(hash, *space, &get, deadline).await;
    let is_intact = spilled.borrow().are_intact(place, answer.as_deref().unwrap_or_default());
    let result = match (answer, is_intact) {
        (_, None) => Err(CopyError::Outdated),
        (Ok(pages), Some(true)) => Ok(pages),
        (Ok(_), Some(false)) => {
            Err(CopyError::Lost(format!("scratch object {space:032x}/{:016x} is damaged", place.object)))
        }
        (Err(PageError { cause: Cause::Server { code: PageErrorCode::LayerLost, text }, .. }), _) => {
            Err(CopyError::Lost(text))
        }
        (Err(error), _) => Err(CopyError::Unavailable(error)),
    };
    if matches!(result, Err(CopyError::Lost(_))) {
        cache.scratch.has_lost.set(true);
    }
    result
}

/// Makes a request that has no pages for an answer. Consecutive values of `turn` spread over the shards.
pub(super) async fn ask(
    cache: &Cache,
    turn: u64,
    action: &ScratchAction<'_>,
    limit: Duration,
) -> Result<(), PageError> {
    let hash = (turn as u32).wrapping_mul(0x9E37_79B9);
    cache.client.scratch(hash, cache.scratch.space, action, driver::now().after(limit)).await.map(drop)
}

pub(super) fn begin_uploads(cache: &Rc<Cache>) {
    loop {
        let Some((object, pages)) = cache.scratch.spilled.borrow_mut().poll_upload() else { return };
        use_space(cache);
        driver::spawn(upload(cache.clone(), object, pages));
    }
}

/// Notes that the space exists in object storage.
pub(super) fn use_space(cache: &Rc<Cache>) {
    if !cache.scratch.is_used.replace(true) {
        cache.setup.view.scratch_spaces.fetch_add(1, Relaxed);
        driver::spawn(keep_space(cache.clone()));
    }
}

/// Uploads an object, and tries again for as long as it is needed: its pages are nowhere else.
async fn upload(cache: Rc<Cache>, object: u64, pages: Rc<Vec<u8>>) {
    let put = ScratchAction::Put { object, pages: &pages };
    for attempt in 0u64.. {
        let began = driver::now();
        let Err(error) = ask(&cache, object + attempt, &put, ATTEMPT_LIMIT * (1 << attempt.min(3))).await else {
            break;
        };
        if attempt == 1 && !cache.ended.get() {
            tracing::warn!(%error, "object storage does not take pages that are in no WAL: writes wait once the cache is full");
        }
        if cache.sleep_or_end(ATTEMPT_INTERVAL.saturating_sub(driver::now().since(began))).await {
            return;
        }
        if !cache.scratch.spilled.borrow().needs(object) {
            break;
        }
    }
    cache.scratch.spilled.borrow_mut().note_upload_end(object);
    cache.over_limit.set();
}

/// Gives up the copies that are not needed any more, and removes their objects, until the cache ends.
pub(super) async fn sweep(cache: Rc<Cache>) {
    let Scratch { spilled, changed, .. } = &cache.scratch;
    let map = cache.setup.blocks.map();
    for turn in 0.. {
        cache.setup.view.set_scratch_bytes(spilled.borrow().bytes());
        changed.until(|| (cache.ended.get() || !spilled.borrow().is_empty()).then_some(())).await;
        if cache.sleep_or_end(SWEEP_INTERVAL).await {
            return;
        }
        let is_spilled = |file, block| map.is_current(file) && map.word_of(file, block).is_spilled();
        let moves = spilled.borrow_mut().sweep(|lack| map.is_served(lack), is_spilled);
        join_all(moves.into_iter().map(|moved| move_copies(&cache, moved))).await;
        let objects = spilled.borrow().removals();
        let count = objects.len();
        if count > 0 && may_remove(&cache) {
            match ask(&cache, turn, &ScratchAction::Remove(objects), ATTEMPT_LIMIT).await {
                Ok(()) => spilled.borrow_mut().note_removed(count),
                Err(error) => tracing::debug!(%error, "scratch objects stay until the next attempt"),
            }
        }
    }
}

/// If the copies cannot be read, they stay where they are. A query that needs them reports the reason.
async fn move_copies(cache: &Rc<Cache>, moved: Move) {
    if let Ok(pages) = read(cache, 0, moved.place, moved.blocks, driver::now().after(ATTEMPT_LIMIT)).await
        && !cache.ended.get()
    {
        cache.scratch.spilled.borrow_mut().note_moved(moved, &pages);
        begin_uploads(cache);
    }
}

/// Shows page servers that the space is in use, and removes it when the cache ends. A sign of life is an empty object whose number
/// is lower than all others, since page servers look at the first one.
async fn keep_space(cache: Rc<Cache>) {
    for object in (1..=cache.scratch.next_sign.get()).rev() {
        if cache.sleep_or_end(SIGN_INTERVAL).await {
            break;
        }
        cache.scratch.next_sign.set(object - 1);
        for attempt in 0..SIGN_ATTEMPTS {
            let renewed = async {
                ask(&cache, attempt, &ScratchAction::Put { object, pages: &[] }, ATTEMPT_LIMIT).await?;
                ask(&cache, attempt, &ScratchAction::Remove(vec![object + 1]), ATTEMPT_LIMIT).await
            };
            match renewed.await {
                Err(error) if attempt + 1 == SIGN_ATTEMPTS => {
                    tracing::warn!(%error, "cannot tell the page servers that the scratch objects are still in use")
                }
                Err(_) if !cache.ended.get() => {}
                _ => break,
            }
        }
    }
    if may_remove(&cache)
        && let Err(error) = ask(&cache, 0, &ScratchAction::RemoveAll, ATTEMPT_LIMIT).await
    {
        tracing::info!(%error, "scratch objects stay until a page server finds them abandoned");
    }
    cache.setup.view.scratch_spaces.fetch_sub(1, Relaxed);
}
