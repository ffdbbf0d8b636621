//! Writes the PGDATA of a cold start: the files of `backup`'s plan, files of relations and SLRUs as holes of the right length, and the
//! block map that marks their blocks as absent.
//!
//! The cost is that of creating one file for each 256 KiB of SLRUs. Files of relations are deferred until their first use, unless they
//! are few. Nothing is synced: after a crash PGDATA is made again.

use std::{
    fs::{self, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::atomic::AtomicBool,
};

use backup::{Contents, RelationFile, RelationPages, WalFile};
use compute_postgres::{
    FileRights, Futex, SharedBlocks, SharedDeferred, User,
    restore::{RestoreError, set_owner, write_as_user},
};
use layers::Slru;
use pageclient::Gap;
use pgtypes::Lsn;
use vfs_abi::blocks::{
    BLOCK_BYTES, BlockMap, EVICT_ALWAYS, EVICT_BY_AGENT, FILE_BLOCKS_MAX, FileKey, INIT_FORK, Layout, LayoutFault,
    MapFull,
};
use vfs_abi::deferred::{Deferred, FREE_SPACE_FORK};
use vfs_abi::slru;
use wal::{Fork, RelFileLocator};

use crate::{
    limits::{CacheLimits, Evict},
    sparse::{SparseFile, make_directories, make_files, reserve, spread_directories},
};

/// The number of relation files that the map has room for, unless there are already more than half as many. Unused room takes no
/// memory.
const FILES_MAX: u32 = 1 << 20;
/// The largest number of files that a map can have room for.
const FILES_LIMIT: u32 = 1 << 22;
/// The number of chunks of 1 MiB that the map has room for. Only those that cannot be reclaimed, as of unlogged tables, could
/// come near it (`cache/map_room.rs`). Unused chunks take no memory, but 41 GB of address space in each process.
const CHUNKS_MAX: u32 = 1 << 26;

/// Up to this many relation files are created before PostgreSQL starts, so that a small PGDATA looks as people and programs expect.
const FILES_AT_ONCE_MAX: usize = 4096;

/// A file whose name warns people that the directory is only a cache. It cannot be read, so that tools that copy the directory
/// (rsync, tar, file-system backups) fail instead of copying files that are mostly holes. PostgreSQL never touches it.
/// `pg_basebackup`, which reads through PostgreSQL and so copies real pages, skips names that begin like temporary files
/// (`PG_TEMP_FILE_PREFIX`).
const SENTINEL: &str = "pgsql_tmp.THIS_IS_A_CACHE_NOT_A_DATABASE";

/// Why a PGDATA cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum ColdStartError {
    /// A file cannot be written.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The memory of the block map cannot be allocated.
    #[error("the block map: {0}")]
    Map(#[from] io::Error),
    /// The file of an unlogged relation cannot be made.
    #[error("a file of an unlogged relation: {0}")]
    Unlogged(io::Error),
    /// The block map cannot have these sizes.
    #[error(transparent)]
    Layout(#[from] LayoutFault),
    /// The block map is full.
    #[error(transparent)]
    Full(#[from] MapFull),
    /// PostgreSQL was built with another segment size (`--with-segsize`).
    #[error("relation files of {0} blocks are not supported: expected {FILE_BLOCKS_MAX} (1 GiB)")]
    SegmentBlocks(u32),
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { path, source }
}

/// Makes the PGDATA of the plan in `draft`, which must not exist, and then renames it to `pgdata`. `wal` are its WAL segments,
/// none for a standby. `init_pages` are the contents of the files that begin as copies of init forks, in the order of the plan.
/// The other files of relations are left to [`defer_files`].
///
/// # Errors
/// A file cannot be made, or `interrupted` was set.
pub fn write_pgdata(
    plan: &Contents,
    wal: &[WalFile],
    init_pages: &[Vec<u8>],
    draft: &Path,
    pgdata: &Path,
    user: Option<&User>,
    interrupted: &AtomicBool,
) -> Result<(), ColdStartError> {
    if plan.segment_blocks != FILE_BLOCKS_MAX {
        return Err(ColdStartError::SegmentBlocks(plan.segment_blocks));
    }
    if let Some(parent) = draft.parent() {
        spread_directories(parent);
    }
    make_directories(draft, plan.directories.iter().map(Path::new), user)?;
    let copies = plan.relations.iter().filter(|file| file.pages == RelationPages::CopyOfInit);
    assert_eq!(copies.clone().count(), init_pages.len(), "one for each file that begins as a copy");
    for (file, pages) in copies.zip(init_pages) {
        write_as_user(&draft.join(&file.path), pages, user)?;
    }
    let sparse: Vec<_> =
        plan.slru_files.iter().map(|file| SparseFile { path: file.path().into(), bytes: file.bytes() }).collect();
    make_files(draft, &sparse, user, interrupted)?;
    for file in plan.slru_files.iter().filter(|file| !file.local.is_empty()) {
        let path = draft.join(file.path());
        let opened = OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(&path).map_err(at(&path))?;
        for (page, bytes) in &file.local {
            opened.write_all_at(bytes, u64::from(*page) * BLOCK_BYTES).map_err(at(&path))?;
        }
    }
    for file in plan.files.iter().chain([&plan.control_file()]) {
        write_as_user(&draft.join(&file.path), &file.contents, user)?;
    }
    for file in wal {
        let path = draft.join(&file.path);
        let segment = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).map_err(at(&path))?;
        segment.set_len(file.length).map_err(at(&path))?;
        // PostgreSQL ends when it cannot write WAL, so allocate the segment now. The library allocates later segments.
        reserve(&segment, file.length);
        for piece in &file.pieces {
            segment.write_all_at(&piece.bytes, piece.offset).map_err(at(&path))?;
        }
        set_owner(&path, user)?;
    }
    let sentinel = draft.join(SENTINEL);
    OpenOptions::new().write(true).create_new(true).mode(0o000).open(&sentinel).map_err(at(&sentinel))?;
    set_owner(&sentinel, user)?;
    fs::rename(draft, pgdata).map_err(at(pgdata))?;
    Ok(())
}

/// The table of the files whose pages the page service has, and of the free-space maps. Each is made when it is first used.
///
/// # Errors
/// Too little memory, or a file cannot be made.
pub fn defer_files(
    plan: &Contents,
    pgdata: &Path,
    user: Option<&User>,
    limits: &CacheLimits,
) -> Result<SharedDeferred, ColdStartError> {
    let holes = plan.relations.iter().filter(|file| file.pages == RelationPages::Service);
    let holes = holes.map(|file| Deferred { key: key_of(file), blocks: file.blocks, map: &[] });
    let maps = plan.maps.files.iter().map(|file| Deferred {
        key: key_in(file.relation, Fork::FreeSpaceMap, 0),
        blocks: file.map.file_pages(),
        map: file.map.compact(),
    });
    let mut files: Vec<_> = holes.chain(maps).collect();
    // This sort merges the two sorted lists in one pass.
    files.sort_by_key(|file| file.key);
    let deferred = SharedDeferred::create(&files, limits.map_blocks_max())?;
    if plan.relations.len() <= FILES_AT_ONCE_MAX {
        let _rights = FileRights::of(user).map_err(at(pgdata))?;
        for file in files.iter().filter(|file| file.key.fork != FREE_SPACE_FORK) {
            deferred.make(pgdata, &file.key).map_err(at(pgdata))?;
        }
    }
    Ok(deferred)
}

/// The block map of this PGDATA. The page service has all blocks as of `begin` (X, or where a standby begins) and later
/// positions, except `gaps`: these blocks were never written, so they are local, and zeros like every hole.
///
/// # Errors
/// Too little memory, or too many files.
pub fn initial_block_map(
    plan: &Contents,
    gaps: &[Gap],
    begin: Lsn,
    evict: Evict,
) -> Result<SharedBlocks, ColdStartError> {
    let blocks = SharedBlocks::create(layout_for(plan.relations.len() + plan.slru_files.len())?)?;
    let map = blocks.map();
    // Everything before `begin` is committed. A standby may read pages as of `begin` and of later positions that it has replayed.
    map.initialise(begin.0, begin.0);
    map.set_evict_mode(match evict {
        Evict::AsNeeded => EVICT_BY_AGENT,
        Evict::Always => EVICT_ALWAYS,
    });
    for file in &plan.relations {
        let (absent_below, unlogged) = match file.pages {
            RelationPages::Service => (file.blocks, false),
            RelationPages::CopyOfInit => (0, true),
        };
        map.add_file(key_of(file), absent_below, unlogged, &Futex)?;
    }
    add_slrus(&map, plan)?;
    for Gap { relation, fork, blocks } in gaps {
        let mut first = blocks.start;
        while first < blocks.end {
            let segment = first / FILE_BLOCKS_MAX;
            let end = blocks.end.min((segment + 1).saturating_mul(FILE_BLOCKS_MAX));
            // A replica has no files of unlogged relations and never reads them, so their gaps are skipped.
            if let Some(file) = map.find_file(&key_in(*relation, *fork, segment), &Futex) {
                let begin = segment * FILE_BLOCKS_MAX;
                map.keep_local(file, first - begin, end - begin, &Futex)?;
            }
            first = end;
        }
    }
    Ok(blocks)
}

/// Adds the SLRU files that have absent pages. The library adds the others when they are opened.
fn add_slrus(map: &BlockMap<'_>, plan: &Contents) -> Result<(), MapFull> {
    for file in &plan.slru_files {
        let added = map.add_file(slru::key(file.slru as u32, file.segment), file.pages(), false, &Futex)?;
        for page in (0..file.pages()).filter(|page| !file.is_absent(*page)) {
            map.keep_local(added, page, page + 1, &Futex)?;
        }
    }
    // An older page server cannot give back an evicted page. With an init fork an SLRU counts as unlogged, and its pages are spilled.
    for number in Slru::ALL.into_iter().filter(|_| !plan.are_slrus_served) {
        map.add_file(FileKey { fork: INIT_FORK, ..slru::key(number as u32, 0) }, 0, true, &Futex)?;
    }
    Ok(())
}

/// The sizes of a map for this many relation files.
fn layout_for(files: usize) -> Result<Layout, ColdStartError> {
    let files = u32::try_from(files).map_err(|_| MapFull::Files(FILES_LIMIT))?;
    let files_max = if files > FILES_MAX / 2 { FILES_LIMIT } else { FILES_MAX };
    Ok(Layout::new(files_max, CHUNKS_MAX)?)
}

/// The name of a relation file in the block map.
fn key_of(file: &RelationFile) -> FileKey {
    key_in(file.relation, file.fork, file.segment)
}

pub(crate) fn key_in(relation: RelFileLocator, fork: Fork, segment: u32) -> FileKey {
    let RelFileLocator { tablespace, database, relation } = relation;
    FileKey { tablespace, database, relation, fork: fork as u32, segment }
}

/// A path beside `pgdata` for a PGDATA that is being made.
pub fn draft_path(pgdata: &Path, random: [u8; 16]) -> PathBuf {
    let [a, b, c, d, ..] = random;
    // Use a new name each time: ext4 chooses the place of a directory by its name.
    pgdata.with_extension(format!("new-{:08x}", u32::from_le_bytes([a, b, c, d])))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A written sequence or unlogged table keeps its chunk until its file is removed. With fewer chunks than files, reads
    /// failed after a million files.
    #[test]
    fn map_has_a_chunk_for_every_file() {
        for files in [300, 1 << 19, (1 << 19) + 1, 1 << 22] {
            let layout = layout_for(files).expect("sizes");
            assert!(layout.files_max() as usize >= files && layout.chunks_max() >= layout.files_max(), "{layout:?}");
        }
    }

    #[test]
    fn map_keys_match_the_paths_of_the_plan() {
        use wal::{Fork, RelFileLocator};
        let file = |path: &str, tablespace, database, fork, segment| RelationFile {
            path: path.to_owned(),
            relation: RelFileLocator { tablespace, database, relation: 16384 },
            fork,
            segment,
            blocks: 1,
            pages: RelationPages::Service,
        };
        for file in [
            file("base/5/16384", 1663, 5, Fork::Main, 0),
            file("base/5/16384_vm", 1663, 5, Fork::VisibilityMap, 0),
            file("base/5/16384_init", 1663, 5, Fork::Init, 0),
            file("base/5/16384.3", 1663, 5, Fork::Main, 3),
            file("global/16384", 1664, 0, Fork::Main, 0),
        ] {
            assert_eq!(Path::new(&file.path), crate::cache::files::relation_path(&key_of(&file)));
        }
    }
}
