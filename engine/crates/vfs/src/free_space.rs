//! Gives the free-space map true values for the pages whose VACUUM a replica has skipped.
//!
//! Replay takes a page's free space from the page, and later VACUUMs pass over a page that is all-visible. So a replica that skips
//! the record which makes a page all-visible would never learn its free space. It *marks* the page in the map instead. On the
//! primary, each VACUUM of a table ends by logging the parts of the map that it may have changed, and these images replace the
//! replica's marked parts. Marks remain only if a VACUUM did not end; after a promotion, the next one reads the marked pages.
//!
//! Knows nothing about which records are skipped (`skipped_replay.rs`). The map's layout is that of `freespace.c`.
#![allow(unsafe_code, reason = "replaces PostgreSQL's function for the VACUUM of a table")]

use crate::{
    erasure::TemporaryTables,
    open_relation::{
        Buffers, EXCLUSIVE, FREE_SPACE_FORK, MAIN_FORK, NO_BACKEND, OpenRelation, PAGE_HEADER, Relation, SHARE, UPPER,
        VISIBILITY_FORK,
    },
    program_memory::overwrite,
    relation::FIRST_USER_OBJECT,
    report, server,
    trust::symbol,
};
use core::{ffi::c_void, mem::transmute, ops::Range};
use std::{io, sync::OnceLock};
use vfs_abi::blocks::BLOCK_BYTES;

/// `HEAPBLOCKS_PER_PAGE` (visibilitymap.c): two bits each.
pub const BLOCKS_PER_VISIBILITY_PAGE: u32 = (BLOCK_BYTES as u32 - PAGE_HEADER as u32) * 4;
/// `SlotsPerFSMPage`: the blocks that a *leaf*, a page of the map's lowest level, describes, and the leaves below a middle page.
pub const SLOTS: u32 = 4069;
/// The place of a leaf's marks: `pd_prune_xid`, which PostgreSQL uses only in tables. Each of its bits stands for a group of blocks.
pub const MARKS: usize = 20;
const GROUP_BLOCKS: u32 = SLOTS.div_ceil(u32::BITS);
const ROOT: u32 = 0;
/// `TableAmRoutine` has at least this many pointers, and `relation_vacuum` is among them.
const ROUTINE_POINTERS: usize = 40;

static POSTGRES: OnceLock<Postgres> = OnceLock::new();

/// `relation_vacuum`, which gets the table, the options and the ring of buffers.
type Vacuum = unsafe extern "C" fn(*mut Relation, *mut c_void, *mut c_void);

/// Puts [`vacuum`] in the place of PostgreSQL's function for ordinary tables. The constructor calls this once.
pub fn prepare() {
    let Some(postgres) = Postgres::find().map(|found| POSTGRES.get_or_init(|| found)) else { return };
    // SAFETY: the function returns a constant, and nothing uses the routines before `main`.
    let replaced = unsafe {
        let mut places = (0..ROUTINE_POINTERS).map(|index| (postgres.routines)().add(index));
        let place = places.find(|place| place.read() == postgres.vacuum as usize);
        place.map_or(Err(io::ErrorKind::NotFound.into()), |place| overwrite(place, vacuum as Vacuum as usize))
    };
    if let Err(error) = replaced {
        report::line(format_args!("tables may not reuse their free space after a failover: {error}"));
    }
}

/// The number, in the map's file, of the leaf that describes a block (`fsm_logical_to_physical`).
pub fn leaf_of(block: u32) -> u32 {
    block / SLOTS + block / SLOTS / SLOTS + 2
}

/// The number, in the map's file, of the page between that leaf and the root.
fn middle_of(block: u32) -> u32 {
    block / SLOTS / SLOTS * (SLOTS + 1) + 1
}

/// The bit of a block in the marks of its leaf.
pub fn mark_of(block: u32) -> u32 {
    1 << (block % SLOTS / GROUP_BLOCKS)
}

/// PostgreSQL calls this for each table that it vacuums. An error leaves by `longjmp`, so nothing here may need a drop.
unsafe extern "C" fn vacuum(relation: *mut Relation, options: *mut c_void, ring: *mut c_void) {
    let Some(postgres) = POSTGRES.get() else { unreachable!("the functions are kept before `main`") };
    let relations = server::get().and_then(|server| server.relations.as_ref());
    let began_lsn = relations.map(|relations| relations.backend.horizon());
    // SAFETY: the caller's arguments. The table stays open until this function returns, with a lock against truncations.
    unsafe {
        (postgres.vacuum)(relation, options, ring);
        // Replicas skip no records of catalogs, and temporary tables have none.
        let may_be_skipped = (*relation).locator.relation >= FIRST_USER_OBJECT && (*relation).backend == NO_BACKEND;
        if let Some(began_lsn) = began_lsn.filter(|_| may_be_skipped) {
            complete_and_log_map(postgres, postgres.buffers.of(relation, ring), began_lsn);
        }
        if (*relation).backend != NO_BACKEND {
            postgres.temporary_tables.erase(relation);
        }
    }
}

/// Measures the marked blocks, and logs each leaf among whose blocks one may have become all-visible since its last image.
///
/// The visibility map's LSNs tell that; those of an unlogged table stay 0. A hint can raise a leaf's LSN without an image, so the
/// position at which this VACUUM began counts, too.
fn complete_and_log_map(postgres: &Postgres, table: OpenRelation<'_>, began_lsn: u64) {
    let [length, map_length, visibility_length] =
        [MAIN_FORK, FREE_SPACE_FORK, VISIBILITY_FORK].map(|fork| table.length(fork));
    let visibility_lsn = |block: u32| match block / BLOCKS_PER_VISIBILITY_PAGE {
        page if page < visibility_length => table.lsn(VISIBILITY_FORK, page),
        _ => 0,
    };
    let log = |page: u32| table.log(FREE_SPACE_FORK, page..page + 1);
    let mut changed_middles: Option<Range<u32>> = None;
    for first in (0..length).step_by(SLOTS as usize).take_while(|first| leaf_of(*first) < map_length) {
        let (leaf, end) = (leaf_of(first), length.min(first.saturating_add(SLOTS)));
        let was_marked = measure_marked(postgres, table, first..end);
        let logged_lsn = table.lsn(FREE_SPACE_FORK, leaf).min(began_lsn);
        if was_marked || visibility_lsn(first).max(visibility_lsn(end - 1)) > logged_lsn {
            log(leaf);
            changed_middles.get_or_insert(middle_of(first)..0).end = middle_of(first) + 1;
        }
    }
    // Replay never changes the upper levels, and a search finds only the room that they know of.
    if let Some(middles) = changed_middles {
        middles.step_by(SLOTS as usize + 1).chain([ROOT]).for_each(log);
    }
}

/// Enters the free space of the marked ones among a leaf's `blocks`, and removes the marks. False if the leaf has none.
fn measure_marked(postgres: &Postgres, table: OpenRelation<'_>, blocks: Range<u32>) -> bool {
    let leaf = leaf_of(blocks.start);
    // SAFETY: fields of a page's header, and the calls of VACUUM itself (`lazy_scan_heap`, vacuumlazy.c) for blocks that exist.
    unsafe {
        let marks = table.with_page(FREE_SPACE_FORK, leaf, SHARE, |page| page.add(MARKS).cast::<u32>().read());
        if marks == 0 {
            return false;
        }
        for first in blocks.clone().step_by(GROUP_BLOCKS as usize).filter(|first| marks & mark_of(*first) != 0) {
            let group = first..blocks.end.min(first.saturating_add(GROUP_BLOCKS));
            table.prefetch(group.clone());
            for block in group {
                (postgres.pause)(false);
                // VACUUM has entered the pages that were never used.
                let is_used = |page: *mut u8| page.add(UPPER).cast::<u16>().read() != 0;
                let free_bytes = |page| is_used(page).then(|| (postgres.free_bytes)(page));
                if let Some(bytes) = table.with_page(MAIN_FORK, block, SHARE, free_bytes) {
                    (postgres.record)(table.relation, block, bytes);
                }
            }
        }
        (postgres.update_upper_levels)(table.relation, blocks.start, blocks.end);
        table.with_page(FREE_SPACE_FORK, leaf, EXCLUSIVE, |page| page.add(MARKS).cast::<u32>().write(0));
    }
    true
}

/// PostgreSQL's functions.
struct Postgres {
    buffers: Buffers,
    temporary_tables: TemporaryTables,
    routines: unsafe extern "C" fn() -> *mut usize,
    vacuum: Vacuum,
    /// 17 ignores the argument.
    pause: unsafe extern "C" fn(bool),
    free_bytes: unsafe extern "C" fn(*mut u8) -> usize,
    record: unsafe extern "C" fn(*mut Relation, u32, usize),
    update_upper_levels: unsafe extern "C" fn(*mut Relation, u32, u32),
}

impl Postgres {
    /// Looks up the symbols. Only the stand-in for PostgreSQL in this crate's tests lacks them.
    #[expect(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    fn find() -> Option<Postgres> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
        unsafe {
            Some(Postgres {
                buffers: Buffers::find()?,
                temporary_tables: TemporaryTables::find()?,
                routines: transmute(symbol(c"GetHeapamTableAmRoutine")?),
                vacuum: transmute(symbol(c"heap_vacuum_rel")?),
                pause: transmute(symbol(c"vacuum_delay_point")?),
                free_bytes: transmute(symbol(c"PageGetHeapFreeSpace")?),
                record: transmute(symbol(c"RecordPageWithFreeSpace")?),
                update_upper_levels: transmute(symbol(c"FreeSpaceMapVacuumRange")?),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file has the root, a middle page, its 4,069 leaves, the next middle page, and so on.
    #[test]
    fn pages_of_the_map_lie_where_postgresql_has_them() {
        for (block, middle, leaf, mark) in [
            (0, 1, 2, 1),
            (128, 1, 2, 2),
            (4068, 1, 2, 1 << 31),
            (4069, 1, 3, 1),
            (4069 * 4069 - 1, 1, 4070, 1 << 31),
            (4069 * 4069, 4071, 4072, 1),
        ] {
            assert_eq!((middle, leaf, mark), (middle_of(block), leaf_of(block), mark_of(block)), "{block}");
        }
    }
}
