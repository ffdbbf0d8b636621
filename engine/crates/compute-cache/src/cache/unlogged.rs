//! Carries unlogged relations over a clean stop: their pages stay in scratch objects, and the next cache takes these over.
//!
//! Only main forks are kept. VACUUM makes the free-space map and the visibility map again. The reasons:
//! `docs/internals/scratch.md`; the bytes: `backup::UnloggedNote`.

use std::{
    collections::BTreeSet,
    fs::OpenOptions,
    io, mem,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
    rc::Rc,
    time::Duration,
};

use backup::{UnloggedFile, UnloggedIndex, UnloggedNote, UnloggedRun};
use compute_postgres::{FileRights, Futex, SharedBlocks, User};
use futures_util::{
    TryStreamExt,
    future::try_join_all,
    stream::{self, StreamExt},
};
use pageclient::{Cause, PageClient, PageError};
use pgtypes::{LogId, Lsn};
use vfs_abi::blocks::{BLOCK_BYTES, BlockMap, FileKey, FileRef, INIT_FORK, Kind, MAIN_FORK};
use wal::crc32c;
use wire::page::{PAGE_BYTES, PAGES_MAX, PageErrorCode, SCRATCH_PAGES_MAX, ScratchAction};

use super::{Cache, erasure, files::relation_path, scratch};
use crate::cold_start::ColdStartError;

/// `DEFAULTTABLESPACE_OID`.
const DEFAULT_TABLESPACE: u32 = 1663;
const OBJECT_BYTES: usize = SCRATCH_PAGES_MAX * PAGE_BYTES;
/// Most requests in progress. A page server takes eight objects at a time.
const REQUESTS_AT_ONCE: usize = 4;
/// How long a request may take, and how often an upload is tried, each time through another shard. Then the stop goes on, and the
/// relations are empty as after a crash.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(10);
const UPLOAD_ATTEMPTS: u64 = 4;

/// The unlogged relations that the last writer has left.
#[derive(Debug)]
pub struct KeptUnlogged {
    pub(super) note: UnloggedNote,
    pub(super) index: UnloggedIndex,
    /// For each file of the index, its entry in the block map, once it is restored.
    restored: Vec<FileRef>,
}

impl KeptUnlogged {
    /// Fetches the index of a note. `None` if it is missing or damaged.
    pub(crate) async fn fetch(client: &PageClient, note: UnloggedNote) -> Result<Option<Self>, PageError> {
        let pages = (note.index_bytes as usize).div_ceil(PAGE_BYTES);
        let get = async |first: usize| {
            let object = note.index_object + (first / SCRATCH_PAGES_MAX) as u64;
            let (first, count) = ((first % SCRATCH_PAGES_MAX) as u16, (pages - first).min(PAGES_MAX.into()) as u16);
            let deadline = driver::now().after(ATTEMPT_LIMIT);
            client.scratch(0, note.space, &ScratchAction::Get { object, first, count }, deadline).await
        };
        let parts = stream::iter((0..pages).step_by(PAGES_MAX.into())).map(get).buffered(REQUESTS_AT_ONCE);
        let mut bytes: Vec<u8> = match parts.try_concat().await {
            Err(PageError { cause: Cause::Server { code: PageErrorCode::LayerLost, .. }, .. }) => return Ok(None),
            bytes => bytes?,
        };
        bytes.truncate(note.index_bytes as usize);
        let index = UnloggedIndex::parse(&bytes).filter(|_| crc32c(0, &bytes) == note.index_checksum);
        Ok(index.map(|mut index| {
            // The new cache removes the index's own objects.
            index.objects.extend((note.index_object..).take(pages.div_ceil(SCRATCH_PAGES_MAX)).map(|it| (it, 0)));
            Self { note, index, restored: Vec::new() }
        }))
    }

    /// The value for `pg_control`.
    pub fn unlogged_lsn(&self) -> Lsn {
        self.note.unlogged_lsn
    }

    /// Replaces the empty unlogged relations of a new PGDATA by files of holes, whose blocks are spilled.
    ///
    /// # Errors
    /// A file cannot be made, or the block map is full.
    pub fn restore(&mut self, pgdata: &Path, blocks: &SharedBlocks, user: Option<&User>) -> Result<(), ColdStartError> {
        let (map, _rights) = (blocks.map(), FileRights::of(user).map_err(ColdStartError::Unlogged)?);
        let unlogged = unlogged_relations(&map);
        // The log lacks the init fork of a relation whose transaction never ended.
        self.index.files.retain(|file| unlogged.contains(&(file.database, file.relation)));
        for UnloggedFile { database, relation, segment, blocks, runs } in &self.index.files {
            let (database, relation, segment) = (*database, *relation, *segment);
            let key = FileKey { tablespace: DEFAULT_TABLESPACE, database, relation, fork: MAIN_FORK, segment };
            let path = pgdata.join(relation_path(&key));
            let made = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
            made.and_then(|file| file.set_len(u64::from(*blocks) * BLOCK_BYTES)).map_err(ColdStartError::Unlogged)?;
            let file = map.add_file(key, 0, true, &Futex)?;
            for run in runs {
                map.add_spilled(file, run.first_block, run.first_block + run.checksums.len() as u32, &Futex)?;
            }
            self.restored.push(file);
        }
        Ok(())
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = (FileRef, &UnloggedRun)> {
        let files = self.restored.iter().zip(&self.index.files);
        files.flat_map(|(restored, file)| file.runs.iter().map(|run| (*restored, run)))
    }
}

/// Database and number of each relation that has an init fork.
pub fn unlogged_relations(map: &BlockMap<'_>) -> BTreeSet<(u32, u32)> {
    let keys = map.files().map(|(_, key, _)| key);
    let init_forks = keys.filter(|key| (key.tablespace, key.fork) == (DEFAULT_TABLESPACE, INIT_FORK));
    init_forks.map(|key| (key.database, key.relation)).collect()
}

/// Ends the cache of a PostgreSQL that was shut down, and stores the pages of unlogged relations that object storage lacks. `end` is
/// the committed end of the log. `None` if there are no such relations.
///
/// # Errors
/// A page cannot be read, or object storage does not take it.
pub async fn keep_unlogged(
    cache: Rc<Cache>,
    (log, end): (LogId, Lsn),
    unlogged_lsn: Lsn,
) -> io::Result<Option<UnloggedNote>> {
    let map = cache.setup.blocks.map();
    let unlogged = unlogged_relations(&map);
    let is_wanted = |key: &FileKey| {
        (key.tablespace, key.fork) == (DEFAULT_TABLESPACE, MAIN_FORK)
            && unlogged.contains(&(key.database, key.relation))
    };
    let files: Vec<_> = map.files().filter(|(_, key, _)| is_wanted(key)).collect();
    let has_lost = cache.scratch.has_lost.get();
    cache.scratch.is_kept.set(!files.is_empty() && !has_lost);
    // From here on no copy is added, moved or given up.
    cache.end();
    if files.is_empty() {
        return Ok(None);
    }
    if has_lost {
        return Err(io::Error::other("a scratch object is missing or damaged"));
    }
    let mut index = UnloggedIndex { objects: cache.scratch.spilled.borrow().all_objects(), files: Vec::new() };
    let mut copies = Uploads::new(&cache);
    for (file, key, _) in files {
        index.files.push(copy_file(&cache, file, key, &mut copies).await?);
    }
    index.objects.extend(copies.finish().await?);
    erasure::thin_out(&cache, &mut index).await?;
    let bytes = index.to_bytes();
    let mut uploads = Uploads::new(&cache);
    let index_object = uploads.next;
    for piece in bytes.chunks(PAGE_BYTES) {
        let mut page = [0; PAGE_BYTES];
        page[..piece.len()].copy_from_slice(piece);
        uploads.add(&page).await?;
    }
    uploads.finish().await?;
    let (space, next_sign) = (cache.scratch.space, cache.scratch.next_sign.get());
    let (index_bytes, index_checksum) = (bytes.len() as u64, crc32c(0, &bytes));
    Ok(Some(UnloggedNote { log, end, unlogged_lsn, space, next_sign, index_object, index_bytes, index_checksum }))
}

/// Describes a file, and adds those of its pages to `copies` that are in no stored object.
async fn copy_file(cache: &Cache, file: FileRef, key: FileKey, copies: &mut Uploads<'_>) -> io::Result<UnloggedFile> {
    let (map, opened) = (cache.setup.blocks.map(), cache.files.borrow_mut().get(file, &key)?);
    let FileKey { database, relation, segment, .. } = key;
    let blocks = (opened.metadata()?.len() / BLOCK_BYTES) as u32;
    let mut kept = UnloggedFile { database, relation, segment, blocks, runs: Vec::new() };
    let mut page = vec![0; PAGE_BYTES];
    for block in 0..blocks {
        let word = map.word_of(file, block);
        if let Some(place) = cache.scratch.place_of(file, block).filter(|_| word.is_spilled()) {
            let spilled = cache.scratch.spilled.borrow();
            let Some(copy) = spilled.in_memory(place, 1) else {
                kept.add(block, (place.object, place.page), spilled.checksum_at(place));
                continue;
            };
            page.copy_from_slice(copy);
        } else if matches!(word.kind(), Kind::Pinned | Kind::Present) {
            opened.read_exact_at(&mut page, u64::from(block) * BLOCK_BYTES)?;
        } else {
            return Err(io::Error::other(format!("block {block} of {} has no copy", relation_path(&key).display())));
        }
        if page != [0; PAGE_BYTES] {
            kept.add(block, copies.add(&page).await?, crc32c(0, &page));
        }
    }
    Ok(kept)
}

/// Collects pages in objects with consecutive numbers, and uploads a few objects at a time.
pub(super) struct Uploads<'a> {
    cache: &'a Cache,
    /// Number of the object that `pages` begins with.
    next: u64,
    pages: Vec<u8>,
    stored: Vec<(u64, u32)>,
}

impl<'a> Uploads<'a> {
    pub(super) fn new(cache: &'a Cache) -> Self {
        Self { cache, next: scratch::unused_number(), pages: Vec::new(), stored: Vec::new() }
    }

    /// Returns the page's object, and its number there.
    pub(super) async fn add(&mut self, page: &[u8]) -> io::Result<(u64, u32)> {
        if self.pages.len() == REQUESTS_AT_ONCE * OBJECT_BYTES {
            self.flush().await?;
        }
        let at = self.pages.len();
        self.pages.extend_from_slice(page);
        Ok((self.next + (at / OBJECT_BYTES) as u64, (at % OBJECT_BYTES / PAGE_BYTES) as u32))
    }

    /// Returns number and pages of all objects, once they are stored.
    pub(super) async fn finish(mut self) -> io::Result<Vec<(u64, u32)>> {
        self.flush().await.map(|()| self.stored)
    }

    async fn flush(&mut self) -> io::Result<()> {
        let (cache, pages) = (self.cache, mem::take(&mut self.pages));
        let upload = async |(object, pages): (u64, &[u8])| {
            let (put, mut attempt) = (ScratchAction::Put { object, pages }, 0);
            while let Err(error) = scratch::ask(cache, object + attempt, &put, ATTEMPT_LIMIT).await {
                attempt += 1;
                if attempt == UPLOAD_ATTEMPTS {
                    return Err(io::Error::other(error.to_string()));
                }
            }
            Ok((object, (pages.len() / PAGE_BYTES) as u32))
        };
        let stored = try_join_all((self.next..).zip(pages.chunks(OBJECT_BYTES)).map(upload)).await?;
        self.next += stored.len() as u64;
        self.stored.extend(stored);
        Ok(())
    }
}
