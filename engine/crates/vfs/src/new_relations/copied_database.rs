//! Copies the pages again that `CREATE DATABASE` has logged incompletely.
//!
//! Up to 17.12 and 18.7, `RelationCopyStorageUsingBuffer` (bufmgr.c) logs each page without the bytes between `pd_lower` and
//! `pd_upper`. Visibility maps, free-space maps, BRIN's range map and some indexes of extensions have their data there. It also
//! copies the reserve of a sequence, which no record of the new database covers.
//!
//! The pages are read from the template, which stays locked until the commit: their copies may have been evicted by now.

use crate::{
    open_relation::{Buffers, FREE_SPACE_FORK, INIT_FORK, Locator, MAIN_FORK, OpenRelation, VISIBILITY_FORK},
    page,
    trust::symbol,
};
use core::{
    cell::{Cell, RefCell},
    ffi::{c_char, c_int, c_void},
    mem::transmute,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};
use std::{collections::BTreeMap, fs, io};

/// `RelationRelationId` and `DatabaseRelationId`; `HEAP_TABLE_AM_OID` and `BTREE_AM_OID`.
const PG_CLASS: u32 = 1259;
const PG_DATABASE: u32 = 1262;
const STANDARD_METHODS: [u32; 2] = [2, 403];
/// The places of `relam` and `relfilenode` in a row of `pg_class`.
const METHOD: usize = 84;
const FILE_NUMBER: usize = 88;
/// `LOCKTAG_OBJECT` and `DEFAULT_LOCKMETHOD`; `ShareLock`; `BAS_BULKREAD`; `ERROR`.
const OBJECT_LOCK: [u8; 2] = [8, 1];
const SHARE_LOCK: c_int = 5;
const BULK_READ: c_int = 1;
const ERROR: c_int = 21;
/// Blocks that are announced at once.
const PREFETCH_BLOCKS: u32 = 128;

/// `LOCKTAG`.
#[repr(C)]
struct LockTag {
    database: u32,
    catalog: u32,
    object: u32,
    column: u16,
    kind: [u8; 2],
}

thread_local! {
    /// A relation of the database that the open transaction makes, unless it copies whole files.
    static TARGET: Cell<Option<Locator>> = const { Cell::new(None) };
    /// The numbers of its relations, and whether each is known to have only standard pages in its main fork.
    static COPIED: RefCell<BTreeMap<u32, bool>> = const { RefCell::new(BTreeMap::new()) };
}

/// Notes that the open transaction has created a relation in another database.
pub fn note_copied(locator: Locator) {
    COPIED.with_borrow_mut(|copied| {
        if copied.is_empty() {
            TARGET.set(Some(locator));
        }
        copied.insert(locator.relation, true);
    });
}

/// Notes that the strategy is `FILE_COPY`. Page servers then copy their own pages, and its checkpoint makes `nextval` write a record.
pub fn note_copy_by_files() {
    TARGET.set(None);
}

/// For the end of each transaction.
pub fn forget() {
    TARGET.set(None);
    COPIED.take();
}

/// Completes the database that the open transaction has copied, if any. An error leaves by `longjmp`, so nothing here may need a drop.
pub fn complete(postgres: &Postgres, buffers: &Buffers) {
    let Some(target) = TARGET.take() else { return };
    let Ok(Some(template)) = postgres.locked_database() else { postgres.fail() };
    let in_template = |relation| Locator { database: template, relation, ..target };
    // PostgreSQL would no longer remove the files of a cancelled copy (`createdb_failure_callback`, dbcommands.c).
    postgres.interrupt_holds.fetch_add(1, Relaxed);
    // SAFETY: the calls of `CreateDatabaseUsingWalLog` (dbcommands.c), whose memory goes with the transaction. No session can use
    // either database.
    unsafe {
        let ring = (postgres.ring)(BULK_READ);
        let pg_class = (postgres.mapped_file)((postgres.directory)(template, target.tablespace), PG_CLASS);
        buffers.with_relation(in_template(pg_class), ring, note_methods);
        while let Some((relation, is_standard)) = COPIED.with_borrow_mut(BTreeMap::pop_first) {
            buffers.with_relation(in_template(relation), ring, |from| {
                let forks: &[c_int] = match (from.has(INIT_FORK), is_standard) {
                    (true, _) => &[INIT_FORK],
                    (false, true) => &[FREE_SPACE_FORK, VISIBILITY_FORK],
                    (false, false) => &[MAIN_FORK, FREE_SPACE_FORK, VISIBILITY_FORK],
                };
                buffers.with_relation(Locator { relation, ..target }, ring, |to| {
                    for &fork in forks {
                        copy_incomplete_pages(from, to, fork);
                    }
                });
            });
        }
    }
    postgres.interrupt_holds.fetch_sub(1, Relaxed);
}

/// Finds the relations that are neither ordinary tables nor B-trees. Dead rows count, too: they only cause needless reads.
fn note_methods(pg_class: OpenRelation<'_>) {
    for block in 0..pg_class.length(MAIN_FORK) {
        let page = pg_class.copy(MAIN_FORK, block);
        for row in page::rows(&page) {
            let number_at = |at: usize| Some(u32::from_ne_bytes(*row.get(at..)?.first_chunk()?));
            if let (Some(method), Some(relation)) = (number_at(METHOD), number_at(FILE_NUMBER))
                && !STANDARD_METHODS.contains(&method)
            {
                COPIED.with_borrow_mut(|copied| {
                    _ = copied.entry(relation).and_modify(|is_standard| *is_standard = false)
                });
            }
        }
    }
}

fn copy_incomplete_pages(from: OpenRelation<'_>, to: OpenRelation<'_>, fork: c_int) {
    let length = from.length(fork).min(to.length(fork));
    for block in 0..length {
        if fork == MAIN_FORK && block % PREFETCH_BLOCKS == 0 {
            from.prefetch(block..length.min(block.saturating_add(PREFETCH_BLOCKS)));
        }
        let mut page = from.copy(fork, block);
        let had_reserve = (fork, block) == (MAIN_FORK, 0) && page::take_sequence_reserve(&mut page);
        if had_reserve || page::has_data_in_hole(&page) {
            to.replace(fork, block, &page);
        }
    }
}

/// PostgreSQL's variables and functions.
pub struct Postgres {
    interrupt_holds: &'static AtomicU32,
    holds: unsafe extern "C" fn(&LockTag, c_int, bool) -> bool,
    ring: unsafe extern "C" fn(c_int) -> *mut c_void,
    directory: unsafe extern "C" fn(u32, u32) -> *mut c_char,
    mapped_file: unsafe extern "C" fn(*mut c_char, u32) -> u32,
    begin_error: unsafe extern "C" fn(c_int, *const c_char) -> bool,
    error_text: unsafe extern "C" fn(*const c_char, ...) -> c_int,
    end_error: unsafe extern "C" fn(*const c_char, c_int, *const c_char),
}

impl Postgres {
    /// Looks up the symbols.
    #[expect(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    pub fn find() -> Option<Postgres> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
        unsafe {
            Some(Postgres {
                interrupt_holds: AtomicU32::from_ptr(symbol(c"InterruptHoldoffCount")?.cast()),
                holds: transmute(symbol(c"LockHeldByMe")?),
                ring: transmute(symbol(c"GetAccessStrategy")?),
                directory: transmute(symbol(c"GetDatabasePath")?),
                mapped_file: transmute(symbol(c"RelationMapOidToFilenumberForDatabase")?),
                begin_error: transmute(symbol(c"errstart")?),
                error_text: transmute(symbol(c"errmsg_internal")?),
                end_error: transmute(symbol(c"errfinish")?),
            })
        }
    }

    /// The template, which is the only database on which `createdb` (dbcommands.c) takes a `ShareLock`.
    fn locked_database(&self) -> Result<Option<u32>, io::ErrorKind> {
        for entry in fs::read_dir("base").map_err(|error| error.kind())? {
            let name = entry.map_err(|error| error.kind())?.file_name();
            let Some(object) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
            let tag = LockTag { database: 0, catalog: PG_DATABASE, object, column: 0, kind: OBJECT_LOCK };
            // SAFETY: only looks the tag up among the locks of this process.
            if unsafe { (self.holds)(&tag, SHARE_LOCK, false) } {
                return Ok(Some(object));
            }
        }
        Ok(None)
    }

    fn fail(&self) -> ! {
        // SAFETY: the calls of `ereport`, with C strings.
        unsafe {
            (self.begin_error)(ERROR, core::ptr::null());
            (self.error_text)(
                c"Lakebase cannot find the template of the new database in the directory \"base\"".as_ptr(),
            );
            (self.end_error)(core::ptr::null(), 0, c"complete".as_ptr());
        }
        unreachable!("an error does not return")
    }
}
