//! Makes the WAL records of extensions carry their pages, so that page servers never need an extension's redo function.
//!
//! Each block that an extension registers gets `REGBUF_FORCE_IMAGE`. The result is an ordinary record, as `full_page_writes` makes
//! them: page servers, replicas and stock standbys take the page from the image. No setting is involved, so none can switch it off.
//! The resource manager is named only by the last call, so an extension's records of PostgreSQL's own kinds get images, too.
//! In generic WAL only a page's first record gets one. PostgreSQL's own calls do not pass here.
//! Changes that an extension does not log get an image, too (`unlogged_changes.rs`).
//!
//! The agent checks each record again (`wal/src/shapes.rs`). Read next: `docs/internals/custom-wal.md`.
#![allow(unsafe_code, reason = "stands between extensions and PostgreSQL's functions that write WAL")]

mod absent_managers;
mod unchanged_buffers;
mod unlogged_changes;

use crate::{open_relation::Locator, page, program_memory, report, server, trust::symbol};
pub use absent_managers::stand_in_for_absent_managers;
use core::{
    cell::Cell,
    ffi::{CStr, c_char, c_int, c_void},
    mem::transmute,
    ptr::null,
    sync::atomic::{AtomicPtr, AtomicU32, Ordering::Relaxed},
};
use std::sync::OnceLock;
use unchanged_buffers::{Lock, Unchanged};
use vfs_abi::blocks::BLOCK_BYTES;

/// `RM_MIN_CUSTOM_ID`.
const CUSTOM_FIRST: u8 = 128;
/// `XLR_SPECIAL_REL_UPDATE`: the record changes relation files in a way that its blocks do not show.
const SPECIAL_UPDATE: u8 = 0x01;
/// `REGBUF_FORCE_IMAGE` and `REGBUF_KEEP_DATA`. The first one wins over `REGBUF_NO_IMAGE` (`XLogRecordAssemble`). The second one is
/// for logical decoding, and for redo functions that build a page from its data whether it has an image or not.
const IMAGE_AND_DATA: u8 = 0x01 | 0x10;
/// `REGBUF_NO_CHANGE`: the only kind of buffer that need not be locked.
const NO_CHANGE: u8 = 0x20;
/// `GENERIC_XLOG_FULL_IMAGE`.
const GENERIC_IMAGE: c_int = 1;
/// No record ends below this: WAL begins with its second segment, and none is smaller.
const FIRST_LSN: u64 = 1 << 20;
/// Block references of a record (`XLR_MAX_BLOCK_ID` + 1).
const BLOCKS_MAX: usize = 33;
/// Bytes of `BufferDescPadded`.
const DESCRIPTOR_BYTES: usize = 64;
/// `ERROR`, and `ERRCODE_FEATURE_NOT_SUPPORTED` (0A000).
const ERROR: c_int = 21;
const NOT_SUPPORTED: c_int = 17 << 6;

static POSTGRES: OnceLock<Postgres> = OnceLock::new();

/// What the extension has registered since it began its record.
#[derive(Clone, Copy)]
struct Registered {
    /// The buffers that it has not changed, by the number of their reference.
    unchanged: [Option<Unchanged>; BLOCKS_MAX],
    has_changed_page: bool,
    lacks_page: bool,
    /// The record is not inserted yet. PostgreSQL can assemble only one at a time.
    is_begun: bool,
}

const NOTHING: Registered =
    Registered { unchanged: [None; BLOCKS_MAX], has_changed_page: false, lacks_page: false, is_begun: false };

thread_local! {
    static REGISTERED: Cell<Registered> = const { Cell::new(NOTHING) };
}

/// Gives the following functions to all libraries that PostgreSQL will load. The constructor calls this once, after all other
/// modules have looked up PostgreSQL's own.
pub fn prepare() {
    let (Some(found), Some(for_buffers)) = (Postgres::find(), unlogged_changes::prepare()) else { return };
    POSTGRES.get_or_init(|| found);
    absent_managers::prepare();
    let for_records = [
        (c"XLogBeginInsert", begin as *const c_void),
        (c"XLogRegisterBuffer", register_buffer as *const c_void),
        (c"XLogRegisterBlock", register_block as *const c_void),
        (c"XLogInsert", insert as *const c_void),
        (c"GenericXLogRegisterBuffer", register_generic as *const c_void),
    ];
    for (name, function) in for_records.into_iter().chain(for_buffers) {
        // SAFETY: each function has the type of PostgreSQL's, and the process has one thread before `main`.
        if let Err(error) = unsafe { program_memory::export_instead(name, function) } {
            let name = name.to_string_lossy();
            return report::line(format_args!("WAL of extensions will be refused: cannot replace {name}: {error}"));
        }
    }
}

fn postgres() -> &'static Postgres {
    POSTGRES.get().unwrap_or_else(|| unreachable!("the functions are kept before `main`"))
}

fn is_assembling() -> bool {
    REGISTERED.get().is_begun
}

// Extensions call the next five, mostly in a critical section. An error leaves by `longjmp`, so nothing here may need a drop.

unsafe extern "C" fn begin() {
    REGISTERED.set(Registered { is_begun: true, ..NOTHING });
    unlogged_changes::note_begun();
    // SAFETY: the caller's call.
    unsafe { (postgres().begin)() };
}

unsafe extern "C" fn register_buffer(id: u8, buffer: c_int, flags: u8) {
    // SAFETY: the caller's arguments.
    unsafe { (postgres().register_buffer)(id, buffer, flags | IMAGE_AND_DATA) };
    let mut registered = REGISTERED.get();
    if flags & NO_CHANGE == 0 {
        registered.has_changed_page = true;
        unlogged_changes::note_registered(buffer);
    } else if buffer > 0 {
        // PostgreSQL has just accepted the number.
        registered.unchanged[usize::from(id)]
            .insert(Unchanged { id, buffer, flags })
            .register_copy(postgres(), IMAGE_AND_DATA);
    }
    REGISTERED.set(registered);
}

unsafe extern "C" fn register_block(id: u8, file: *mut c_void, fork: c_int, block: u32, page: *const u8, flags: u8) {
    // With `REGBUF_NO_IMAGE`, PostgreSQL alone would never read the page.
    let added = if page.is_null() { 0 } else { IMAGE_AND_DATA };
    // SAFETY: the caller's arguments.
    unsafe { (postgres().register_block)(id, file, fork, block, page, flags | added) };
    let mut registered = REGISTERED.get();
    *if page.is_null() { &mut registered.lacks_page } else { &mut registered.has_changed_page } = true;
    REGISTERED.set(registered);
}

/// A record that cannot be stored is an error if that is safe. If not, it is inserted, and the agent restarts PostgreSQL without it.
unsafe extern "C" fn insert(manager: u8, info: u8) -> u64 {
    let (postgres, Registered { unchanged, has_changed_page, lacks_page, .. }) =
        (postgres(), REGISTERED.replace(NOTHING));
    let (is_custom, may_abort) = (manager >= CUSTOM_FIRST, postgres.may_abort(has_changed_page));
    if is_custom && may_abort && info & SPECIAL_UPDATE != 0 {
        postgres.refuse(manager, c"The record changes relation files outside the blocks that it registers.");
    }
    if is_custom && may_abort && lacks_page {
        postgres.refuse(manager, c"The record registers a block without its page.");
    }
    let locks = unchanged.map(|unchanged| {
        // Page servers know which blocks the records of PostgreSQL's own kinds leave alone.
        let lock = unchanged.filter(|_| is_custom).map(|unchanged| unchanged.lock_and_copy(postgres));
        if lock == Some(Lock::Refused) && may_abort {
            postgres.refuse(manager, c"The record registers a buffer that another process keeps locked.");
        }
        if matches!(lock, None | Some(Lock::Refused)) {
            unchanged?.register_plainly(postgres);
        }
        lock
    });
    // SAFETY: the caller's arguments.
    let end_lsn = unsafe { (postgres.insert)(manager, info) };
    unlogged_changes::note_inserted();
    for lock in locks {
        if let Some(Lock::Taken(lock)) = lock {
            // SAFETY: this call has taken it.
            unsafe { (postgres.unlock)(lock) };
        }
    }
    end_lsn
}

/// Asks for the image of a page that no record has made yet. Extensions forget that, DocumentDB's index among them, and get away with
/// it because `full_page_writes` is on. Here a replica would end at the unknown page, and page servers could lack some of its bytes.
unsafe extern "C" fn register_generic(state: *mut c_void, buffer: c_int, flags: c_int) -> *mut u8 {
    let postgres = postgres();
    // SAFETY: the caller's arguments. It has locked the buffer; a shared one has a positive number.
    unsafe {
        let bytes_at = |at: u64| postgres.pages.load(Relaxed).add(at as usize).cast::<[u8; 8]>().read();
        let is_new = buffer > 0 && page::lsn(&bytes_at, (buffer - 1) as u64 * BLOCK_BYTES) < FIRST_LSN;
        // A generic record has only the changes that follow.
        let needs_image = is_new || unlogged_changes::is_changed(buffer);
        (postgres.register_generic)(state, buffer, if needs_image { flags | GENERIC_IMAGE } else { flags })
    }
}

/// PostgreSQL's variables and functions.
pub struct Postgres {
    critical_sections: &'static AtomicU32,
    interrupt_holds: &'static AtomicU32,
    descriptors: &'static AtomicPtr<u8>,
    pages: &'static AtomicPtr<u8>,
    begin: unsafe extern "C" fn(),
    register_buffer: unsafe extern "C" fn(u8, c_int, u8),
    register_block: unsafe extern "C" fn(u8, *mut c_void, c_int, u32, *const u8, u8),
    insert: unsafe extern "C" fn(u8, u8) -> u64,
    register_generic: unsafe extern "C" fn(*mut c_void, c_int, c_int) -> *mut u8,
    tag_of: unsafe extern "C" fn(c_int, *mut Locator, *mut c_int, *mut u32),
    is_held: unsafe extern "C" fn(*mut u8) -> bool,
    try_lock: unsafe extern "C" fn(*mut u8, c_int) -> bool,
    unlock: unsafe extern "C" fn(*mut u8),
    begin_error: unsafe extern "C" fn(c_int, *const c_char) -> bool,
    error_code: unsafe extern "C" fn(c_int) -> c_int,
    error_text: unsafe extern "C" fn(*const c_char, ...) -> c_int,
    error_detail: unsafe extern "C" fn(*const c_char, ...) -> c_int,
    end_error: unsafe extern "C" fn(*const c_char, c_int, *const c_char),
}

impl Postgres {
    /// Looks up the symbols. Only the stand-in for PostgreSQL in this crate's tests lacks them.
    #[expect(clippy::missing_transmute_annotations, reason = "the fields have the types")]
    fn find() -> Option<Postgres> {
        // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
        unsafe {
            Some(Postgres {
                critical_sections: AtomicU32::from_ptr(symbol(c"CritSectionCount")?.cast()),
                interrupt_holds: AtomicU32::from_ptr(symbol(c"InterruptHoldoffCount")?.cast()),
                descriptors: AtomicPtr::from_ptr(symbol(c"BufferDescriptors")?.cast()),
                pages: AtomicPtr::from_ptr(symbol(c"BufferBlocks")?.cast()),
                begin: transmute(symbol(c"XLogBeginInsert")?),
                register_buffer: transmute(symbol(c"XLogRegisterBuffer")?),
                register_block: transmute(symbol(c"XLogRegisterBlock")?),
                insert: transmute(symbol(c"XLogInsert")?),
                register_generic: transmute(symbol(c"GenericXLogRegisterBuffer")?),
                tag_of: transmute(symbol(c"BufferGetTag")?),
                is_held: transmute(symbol(c"LWLockHeldByMe")?),
                try_lock: transmute(symbol(c"LWLockConditionalAcquire")?),
                unlock: transmute(symbol(c"LWLockRelease")?),
                begin_error: transmute(symbol(c"errstart")?),
                error_code: transmute(symbol(c"errcode")?),
                error_text: transmute(symbol(c"errmsg_internal")?),
                error_detail: transmute(symbol(c"errdetail_internal")?),
                end_error: transmute(symbol(c"errfinish")?),
            })
        }
    }

    /// The relation, the fork and the block of a pinned buffer.
    fn place_of(&self, buffer: c_int) -> (Locator, c_int, u32) {
        let mut place = (Locator { tablespace: 0, database: 0, relation: 0 }, 0, 0);
        // SAFETY: only reads the buffer's descriptor.
        unsafe { (self.tag_of)(buffer, &raw mut place.0, &raw mut place.1, &raw mut place.2) };
        place
    }

    /// The lock of a shared buffer's page.
    fn lock_of(&self, buffer: c_int) -> *mut u8 {
        let Some(server) = server::get() else { unreachable!("the server is set before `main`") };
        self.descriptors.load(Relaxed).wrapping_add((buffer - 1) as usize * DESCRIPTOR_BYTES + server.facts.buffer_lock)
    }

    /// Whether an error may end just the transaction. A process that holds no lightweight lock has changed no shared page. One that
    /// holds some must not be in a critical section, nor have a changed page, which would stay in the shared buffers without WAL.
    fn may_abort(&self, has_changed_page: bool) -> bool {
        self.interrupt_holds.load(Relaxed) == 0 || self.critical_sections.load(Relaxed) == 0 && !has_changed_page
    }

    /// Raises an error, also in a critical section. Only if [`Postgres::may_abort`]. The abort discards the record, and releases locks.
    fn refuse(&self, manager: u8, reason: &CStr) -> ! {
        self.critical_sections.store(0, Relaxed);
        let name = absent_managers::name_of(manager).unwrap_or(c"not loaded");
        let text = c"Lakebase cannot store this WAL record of resource manager %d (%s)";
        // SAFETY: the calls of `ereport`, with C strings.
        unsafe {
            (self.begin_error)(ERROR, null());
            (self.error_code)(NOT_SUPPORTED);
            (self.error_text)(text.as_ptr(), c_int::from(manager), name.as_ptr());
            (self.error_detail)(c"%s".as_ptr(), reason.as_ptr());
            (self.end_error)(null(), 0, c"XLogInsert".as_ptr());
        }
        unreachable!("an error does not return")
    }
}
