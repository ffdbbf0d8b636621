//! Connects a pooled [`Session`] with PostgreSQL, through functions and hooks that the server exports to extensions.
#![allow(unsafe_code, reason = "calls PostgreSQL's functions, and sets three of its hooks")]

mod admission;
mod bind;
mod lasting_state;

use super::{
    NEW, Session,
    statements::{NAME_PREFIX, Parsed},
    switch::{SESSION_USER, STATE, UNREPORTED},
};
use core::{
    ffi::{CStr, c_char, c_int, c_long, c_void},
    iter::successors,
    mem::transmute,
    ptr::{NonNull, null},
    slice,
    sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, AtomicU32, AtomicU64, Ordering::Relaxed},
};
pub use lasting_state::LastingState;
use std::{
    ffi::CString,
    sync::{Mutex, OnceLock},
};

/// Begins the pooler's `connect_query`, which raises a notice so that PostgreSQL sends while the query runs.
const CONNECT: &CStr = c"/* lakebase: pooled session */";
/// The role as which PgBouncer looks up the password of each client that logs in.
const LOOKUP_ROLE: &CStr = c"lakebase_pooler";
/// `UNKNOWNOID`: like 0, it leaves a parameter's type to PostgreSQL.
const UNKNOWN_TYPE: u32 = 705;
/// `B_BACKEND` (miscadmin.h), `PGC_USERSET` (guc.h), and three levels of elog.h.
const BACKEND: c_int = 1;
const ANY_USER: c_int = 6;
const LOG: c_int = 15;
const LOG_SERVER_ONLY: c_int = 16;
const ERROR: c_int = 21;
/// `GUC_REPORT` (guc.h).
const IS_REPORTED: c_int = 0x40;
/// Values of SQLSTATE.
const INVALID_VALUE: &str = "22023";
pub const NOT_SUPPORTED: &str = "0A000";

/// `GucSource` (guc.h). A value of the login is also the one that `RESET` returns to.
#[repr(C)]
#[derive(Clone, Copy)]
pub enum Source {
    Login = 9,
    Session = 13,
}

/// `PQcommMethods` (libpq.h).
#[repr(C)]
#[derive(Clone, Copy)]
struct Methods {
    reset: usize,
    flush: unsafe extern "C" fn() -> c_int,
    flush_if_writable: usize,
    is_send_pending: usize,
    put_message: PutMessage,
    put_message_noblock: usize,
}

/// The start of `ErrorData` (elog.h).
#[repr(C)]
struct Report {
    level: c_int,
    is_logged: bool,
}

/// The start of `MemoryContextData` (memnodes.h).
#[repr(C)]
struct Memory {
    before: [usize; 4],
    newest_child: *const Memory,
    newer_sibling: usize,
    older_sibling: *const Memory,
    name: *const c_char,
    identifier: *const c_char,
}

/// `HTAB` (dynahash.c). Its name follows it, and is the identifier of its memory.
#[repr(C)]
struct Table {
    before: [usize; 7],
    name: *const c_char,
    after: [usize; 4],
}

/// `PreparedStatement` (prepare.h).
#[repr(C)]
struct Prepared {
    name: [c_char; 64],
    /// A `CachedPlanSource`.
    source: *const u8,
    is_from_sql: bool,
    prepared_at: i64,
}

/// `CachedPlanSource` (plancache.h) from `query_string` on.
#[repr(C)]
struct PlanSource {
    text: *const c_char,
    tag: c_int,
    parameters: *const u32,
    parameter_count: u32,
}

type PutMessage = unsafe extern "C" fn(u8, *const u8, usize) -> c_int;
type UtilityHook = unsafe extern "C" fn(usize, usize, bool, c_int, usize, usize, usize, usize);
type LogHook = unsafe extern "C" fn(*mut Report);

macro_rules! symbols {
    ($($field:ident = $name:literal: $kind:ty,)*) => {
        /// PostgreSQL's variables and functions.
        pub struct Postgres {
            $($field: $kind,)*
        }

        #[expect(clippy::transmute_ptr_to_ref, reason = "one conversion serves both variables and functions")]
        fn find() -> Option<Postgres> {
            // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
            Some(unsafe { Postgres { $($field: transmute::<*mut c_void, $kind>(crate::trust::symbol($name)?),)* } })
        }
    };
}

symbols! {
    query = c"debug_query_string": &'static AtomicPtr<c_char>,
    backend_type = c"MyBackendType": &'static AtomicI32,
    methods = c"PqCommMethods": &'static AtomicPtr<Methods>,
    log_hook = c"emit_log_hook": &'static AtomicPtr<c_void>,
    memory = c"CurrentMemoryContext": &'static AtomicPtr<c_void>,
    cache_memory = c"CacheMemoryContext": &'static AtomicPtr<Memory>,
    top_memory = c"TopMemoryContext": &'static AtomicPtr<Memory>,
    message_memory = c"MessageContext": &'static AtomicPtr<bind::Blocks>,
    utility_hook = c"ProcessUtility_hook": &'static AtomicPtr<c_void>,
    utility = c"standard_ProcessUtility": UtilityHook,
    begin_scan = c"hash_seq_init": unsafe extern "C" fn(*mut [usize; 4], *const Table),
    next_entry = c"hash_seq_search": unsafe extern "C" fn(*mut [usize; 4]) -> *const u8,
    command_tag = c"CreateCommandTag": unsafe extern "C" fn(usize) -> c_int,
    command_name = c"GetCommandTagName": unsafe extern "C" fn(c_int) -> *const c_char,
    temporary_schemas = c"GetTempNamespaceState": unsafe extern "C" fn(&mut u32, &mut u32),
    begin_queries = c"SPI_connect": unsafe extern "C" fn() -> c_int,
    run_query = c"SPI_execute": unsafe extern "C" fn(*const c_char, bool, c_long) -> c_int,
    rows = c"SPI_processed": &'static AtomicU64,
    end_queries = c"SPI_finish": unsafe extern "C" fn() -> c_int,
    interrupt_holds = c"InterruptHoldoffCount": &'static AtomicU32,
    statement_began_at = c"GetCurrentStatementStartTimestamp": unsafe extern "C" fn() -> i64,
    column_name = c"SPI_fname": unsafe extern "C" fn(*const c_int, c_int) -> *mut c_char,
    free = c"pfree": unsafe extern "C" fn(*mut c_char),
    column_type = c"SPI_gettypeid": unsafe extern "C" fn(*const c_int, c_int) -> u32,
    client_encoding = c"pg_get_client_encoding": unsafe extern "C" fn() -> c_int,
    database_encoding = c"GetDatabaseEncoding": unsafe extern "C" fn() -> c_int,
    exits_on_error = c"ExitOnAnyError": &'static AtomicBool,
    cancel_pending = c"QueryCancelPending": &'static AtomicI32,
    interrupt_pending = c"InterruptPending": &'static AtomicI32,
    value = c"GetConfigOption": unsafe extern "C" fn(*const c_char, bool, bool) -> *const c_char,
    reset_value = c"GetConfigOptionResetString": unsafe extern "C" fn(*const c_char) -> *const c_char,
    flags = c"GetConfigOptionFlags": unsafe extern "C" fn(*const c_char, bool) -> c_int,
    set = c"set_config_option":
        unsafe extern "C" fn(*const c_char, *const c_char, c_int, Source, c_int, bool, c_int, bool) -> c_int,
    report_changes = c"ReportChangedGUCOptions": unsafe extern "C" fn(),
    begin = c"StartTransactionCommand": unsafe extern "C" fn(),
    commit = c"CommitTransactionCommand": unsafe extern "C" fn(),
    snapshot = c"GetTransactionSnapshot": unsafe extern "C" fn() -> *mut c_void,
    push_snapshot = c"PushActiveSnapshot": unsafe extern "C" fn(*mut c_void),
    pop_snapshot = c"PopActiveSnapshot": unsafe extern "C" fn(),
    discard = c"DiscardCommand": unsafe extern "C" fn(&[c_int; 2], bool),
    database = c"MyDatabaseId": &'static AtomicU32,
    login_role = c"GetAuthenticatedUserId": unsafe extern "C" fn() -> u32,
    check_privilege = c"object_aclcheck": unsafe extern "C" fn(u32, u32, u32, u64) -> c_int,
    catalog_cache = c"get_object_catcache_oid": unsafe extern "C" fn(u32) -> c_int,
    find_row = c"SearchSysCache1": unsafe extern "C" fn(c_int, usize) -> *mut c_void,
    column_value = c"SysCacheGetAttrNotNull": unsafe extern "C" fn(c_int, *mut c_void, i16) -> usize,
    release_row = c"ReleaseSysCache": unsafe extern "C" fn(*mut c_void),
    begin_log = c"errstart": unsafe extern "C" fn(c_int, *const c_char) -> bool,
    log_text = c"errmsg_internal": unsafe extern "C" fn(*const c_char, ...) -> c_int,
    end_log = c"errfinish": unsafe extern "C" fn(*const c_char, c_int, *const c_char),
    begin_read = c"pq_startmsgread": unsafe extern "C" fn(),
    read_byte = c"pq_getbyte": unsafe extern "C" fn() -> c_int,
    exit = c"proc_exit": unsafe extern "C" fn(c_int) -> !,
}

/// What a pooled session has put in place of PostgreSQL's own.
struct Hooks {
    methods: Methods,
    earlier_methods: Methods,
    earlier_log_hook: Option<LogHook>,
    earlier_utility: UtilityHook,
}

static POSTGRES: OnceLock<Postgres> = OnceLock::new();
static HOOKS: OnceLock<Hooks> = OnceLock::new();
/// Nothing waits for the lock: messages that the session's own work causes find it taken, and pass.
static SESSION: Mutex<Option<Session>> = Mutex::new(None);
/// The client has prepared the unnamed statement, and has not used it yet. Go's lib/pq binds in a second round trip, and the
/// reset would drop the statement.
static AWAITS_BIND: AtomicBool = AtomicBool::new(false);

/// Looks up the symbols. Only the stand-in for PostgreSQL in this crate's tests lacks them.
pub fn prepare() {
    if let Some(found) = find() {
        POSTGRES.get_or_init(|| found);
    }
}

/// Sets the hooks if this process answers the pooler's `connect_query`. For `send`: allocates nothing.
pub fn notice_pooler() {
    let Some(postgres) = POSTGRES.get() else { return };
    let query = postgres.query.load(Relaxed);
    if query.is_null() || postgres.backend_type.load(Relaxed) != BACKEND || HOOKS.get().is_some() {
        return;
    }
    // SAFETY: the text of the running query.
    if unsafe { libc::strncmp(query, CONNECT.as_ptr(), CONNECT.count_bytes()) } == 0 {
        intercept_messages(postgres, put_message);
        postgres.utility_hook.store(utility as *mut c_void, Relaxed);
        postgres.log_hook.store(log as *mut c_void, Relaxed);
    }
}

/// Sets a hook if this process, which has just logged in, looks up passwords for the pooler. For `send`: allocates nothing.
pub fn notice_lookup() {
    let Some(postgres) = POSTGRES.get() else { return };
    // SAFETY: the setting exists and is a C string.
    if unsafe { CStr::from_ptr((postgres.value)(SESSION_USER.as_ptr(), false, false)) } == LOOKUP_ROLE {
        intercept_messages(postgres, put_lookup_message);
    }
}

/// Has PostgreSQL pass its messages to `put_message`, and saves all earlier hooks.
fn intercept_messages(postgres: &Postgres, put_message: PutMessage) {
    // SAFETY: PostgreSQL's static table of methods, and hooks that are null or have these types.
    let hooks = HOOKS.get_or_init(|| unsafe {
        let earlier_methods = *postgres.methods.load(Relaxed);
        let earlier_log_hook = transmute::<*mut c_void, Option<LogHook>>(postgres.log_hook.load(Relaxed));
        let earlier_utility = transmute::<*mut c_void, Option<UtilityHook>>(postgres.utility_hook.load(Relaxed))
            .unwrap_or(postgres.utility);
        Hooks {
            methods: Methods { put_message, ..earlier_methods },
            earlier_methods,
            earlier_log_hook,
            earlier_utility,
        }
    });
    postgres.methods.store((&raw const hooks.methods).cast_mut(), Relaxed);
}

/// PostgreSQL calls this for each message of a password lookup. PgBouncer notes the report for the client that logs in.
unsafe extern "C" fn put_lookup_message(kind: u8, body: *const u8, length: usize) -> c_int {
    if kind == b'Z' {
        report(STATE, NEW.as_bytes());
    }
    // SAFETY: the caller's arguments.
    unsafe { (hooks().earlier_methods.put_message)(kind, body, length) }
}

/// PostgreSQL calls this for each message to the pooler.
unsafe extern "C" fn put_message(kind: u8, body: *const u8, length: usize) -> c_int {
    match kind {
        b'1' if POSTGRES.get().is_some_and(Postgres::has_parsed_unnamed) => AWAITS_BIND.store(true, Relaxed),
        b'2' | b'C' | b'I' | b'E' => AWAITS_BIND.store(false, Relaxed),
        _ => {}
    }
    // SAFETY: the caller's message. At these tags PgBouncer forgets the client's statements.
    if kind == b'C' && matches!(unsafe { slice::from_raw_parts(body, length) }, b"DISCARD ALL\0" | b"DEALLOCATE ALL\0")
    {
        with_session(|session| session.statements.forget());
    }
    if b"123tTnDCsIEZ".contains(&kind) {
        with_session(|session| session.handle_statement(kind));
    }
    let mut keeps_session = kind == b'Z' && AWAITS_BIND.load(Relaxed);
    match kind {
        b'C' | b'I' => _ = with_session(Session::handle_result),
        b'E' if with_session(Session::handle_result) == Some(true) => return 0,
        // SAFETY: the caller's message.
        b'S' if is_left_to_library(unsafe { slice::from_raw_parts(body, length) }) => return 0,
        // SAFETY: the body of ReadyForQuery is one byte.
        b'Z' if unsafe { *body } == b'I' => {
            with_session(Session::handle_idle);
            keeps_session |= with_session(|session| session.is_held) == Some(true);
        }
        _ => {}
    }
    if keeps_session {
        // The next two messages must reach PgBouncer together, so the buffer must not become full between them.
        // SAFETY: no message is being sent. If the pooler is gone, PostgreSQL notes that itself.
        unsafe { (hooks().methods.flush)() };
    }
    // SAFETY: the caller's arguments.
    let result = unsafe { (hooks().earlier_methods.put_message)(kind, body, length) };
    if keeps_session {
        // PgBouncer leaves a session with its client unless the last message is ReadyForQuery.
        report(b"pooler.keeps_session", b"on");
    }
    result
}

/// Whether PostgreSQL's `ParameterStatus` is about a setting that only the library may report.
fn is_left_to_library(body: &[u8]) -> bool {
    UNREPORTED.iter().any(|name| body.starts_with(name.to_bytes_with_nul()))
}

/// PostgreSQL calls this before it logs. A path such as `tenant-1` would otherwise log a syntax error at each switch.
unsafe extern "C" fn log(report: *mut Report) {
    // SAFETY: the caller's report, in which a hook may turn off the logging.
    unsafe {
        if (*report).level == ERROR && with_session(Session::handle_result) == Some(true) {
            (*report).is_logged = false;
        } else if let Some(earlier) = hooks().earlier_log_hook {
            earlier(report);
        }
    }
}

/// PostgreSQL calls this to run a statement such as `SET`. Those of a switch with digests of statements are left out: the
/// session applies the values itself, and each digest would get a row in `pg_stat_statements`.
unsafe extern "C" fn utility(
    plan: usize,
    text: usize,
    is_shared: bool,
    context: c_int,
    values: usize,
    tables: usize,
    receiver: usize,
    tag: usize,
) {
    if with_session(Session::is_loading_statements) != Some(true) {
        with_session(|session| {
            let postgres = session.postgres;
            // SAFETY: a `PlannedStmt`. The names of tags are constants.
            session
                .lasting
                .note_command(unsafe { CStr::from_ptr((postgres.command_name)((postgres.command_tag)(plan))) });
        });
        // SAFETY: the caller's arguments. An error jumps over this frame, which has nothing to drop.
        unsafe { (hooks().earlier_utility)(plan, text, is_shared, context, values, tables, receiver, tag) };
    }
}

fn with_session<T>(act: impl FnOnce(&mut Session) -> T) -> Option<T> {
    let (postgres, mut session) = (POSTGRES.get()?, SESSION.try_lock().ok()?);
    // An error ends the session, whose settings would be in doubt. So PostgreSQL never jumps over these frames.
    let before = postgres.exits_on_error.swap(true, Relaxed);
    let result = act(session.get_or_insert_with(|| Session::new(postgres)));
    postgres.exits_on_error.store(before, Relaxed);
    Some(result)
}

fn hooks() -> &'static Hooks {
    HOOKS.get().expect("the hooks are stored before they are set")
}

impl Postgres {
    /// Calls `look` with the text of the running query, which is empty if there is none.
    pub fn with_query<T>(&self, look: impl FnOnce(&[u8]) -> T) -> T {
        let query = self.query.load(Relaxed);
        // SAFETY: a C string that lives until the query has ended.
        look(if query.is_null() { b"" } else { unsafe { CStr::from_ptr(query) }.to_bytes() })
    }

    /// At `ParseComplete`: whether the statement is the unnamed one, which shows only in its memory (`exec_parse_message`).
    fn has_parsed_unnamed(&self) -> bool {
        // SAFETY: each link of the tree of memory contexts is null or leads to a live one, whose name is a C string.
        unsafe {
            let statement = self.cache_memory.load(Relaxed).as_ref().and_then(|it| it.newest_child.as_ref());
            let query = statement.and_then(|it| it.newest_child.as_ref());
            query.is_some_and(|it| CStr::from_ptr(it.name) == c"unnamed prepared statement")
        }
    }

    /// At `ParseComplete`: the statement, if it is a named one.
    pub fn parsed_statement(&self) -> Option<Parsed> {
        let (table, query, facts) =
            (self.table(c"Prepared Queries")?, self.query.load(Relaxed), crate::server::get()?.facts);
        // SAFETY: the table's entries and their sources are live. Unless the text was converted,
        // it lies in the `Parse` message, whose rest PostgreSQL has checked: a count, and the types that the client declared.
        unsafe {
            let (text, now, mut found) = (CStr::from_ptr(query), (self.statement_began_at)(), None);
            let source_of = |entry: &Prepared| &*entry.source.add(facts.plan_text).cast::<PlanSource>();
            self.scan(table, |entry| {
                let entry = &*entry.cast::<c_void>().cast::<Prepared>();
                if entry.prepared_at == now && CStr::from_ptr(source_of(entry).text) == text {
                    found = Some(entry);
                }
            });
            let (name, source) = (CStr::from_ptr(found?.name.as_ptr()), source_of(found?));
            // A `TupleDesc`, which begins with the number of columns; null if there is no result.
            let columns = found?.source.add(facts.plan_columns).cast::<*const c_int>().read();
            // In session mode PgBouncer neither renames statements nor prepares them again, and PostgreSQL's own check holds.
            if !name.to_bytes().starts_with(NAME_PREFIX) {
                return None;
            }
            let mut declared = Vec::new();
            let statement = if (self.client_encoding)() == (self.database_encoding)() {
                let count = u16::from_be_bytes(*query.add(text.count_bytes() + 1).cast());
                let message = slice::from_raw_parts(query.cast(), text.count_bytes() + 3 + 4 * usize::from(count));
                let types = message[text.count_bytes() + 3..].as_chunks().0.iter().map(|it| u32::from_be_bytes(*it));
                declared = types.map(|it| ![0, UNKNOWN_TYPE].contains(&it)).collect();
                message
            } else {
                // PgBouncer's name stands for the same, but only while some client has the statement: it uses up more entries.
                name.to_bytes()
            };
            let parameters = (0..source.parameter_count as usize).map(|index| *source.parameters.add(index));
            let mut types: Vec<u8> = parameters.flat_map(u32::to_le_bytes).collect();
            for column in 1..=columns.as_ref().map_or(0, |&count| count) {
                types.extend((self.column_type)(columns, column).to_le_bytes());
                let name = (self.column_name)(columns, column);
                types.extend(CStr::from_ptr(name).to_bytes_with_nul());
                (self.free)(name);
            }
            let undeclared = (0..source.parameter_count as usize).filter(|index| declared.get(*index) != Some(&true));
            Some(Parsed {
                name: name.to_bytes().to_vec(),
                text: text.to_bytes().to_vec(),
                statement: statement.to_vec(),
                types,
                undeclared: undeclared.collect(),
                has_result: !columns.is_null(),
            })
        }
    }

    /// A hash table of this process, once it exists. PostgreSQL does not export these, so they are found by their memory.
    fn table(&self, name: &CStr) -> Option<*const Table> {
        // SAFETY: as in `has_parsed_unnamed`. `hash_create` allocates a table and its name together.
        unsafe {
            let children = |parent: &Memory| successors(parent.newest_child.as_ref(), |it| it.older_sibling.as_ref());
            let top = &*self.top_memory.load(Relaxed);
            let of_settings =
                children(top).filter(|it| CStr::from_ptr(it.name) == c"GUCMemoryContext").flat_map(children);
            let is_named = |it: &&Memory| !it.identifier.is_null() && CStr::from_ptr(it.identifier) == name;
            let memory = children(top).chain(of_settings).find(is_named)?;
            let table = memory.identifier.cast::<c_void>().cast::<Table>().sub(1);
            if (*table).name != memory.identifier {
                self.refuse_this_build();
            }
            Some(table)
        }
    }

    fn refuse_this_build(&self) -> ! {
        self.refuse(NOT_SUPPORTED, "the pooler cannot check sessions with this build of PostgreSQL")
    }

    /// Calls `look` with each entry of a hash table.
    ///
    /// # Safety
    /// The table is live, and `look` does not change it.
    unsafe fn scan(&self, table: *const Table, mut look: impl FnMut(*const u8)) {
        let mut scan = [0; 4];
        // SAFETY: promised by the caller. The scan runs to its end.
        unsafe {
            (self.begin_scan)(&raw mut scan, table);
            while let Some(entry) = NonNull::new((self.next_entry)(&raw mut scan).cast_mut()) {
                look(entry.as_ptr());
            }
        }
    }

    /// Asks for the query to be cancelled before its next statement, or withdraws that request.
    pub fn set_cancel(&self, is_cancelled: bool) {
        self.cancel_pending.store(is_cancelled.into(), Relaxed);
        self.interrupt_pending.store(1, Relaxed);
    }

    pub fn value(&self, name: &CStr) -> CString {
        // SAFETY: returns a C string for each setting that exists.
        unsafe { CStr::from_ptr((self.value)(name.as_ptr(), false, false)) }.to_owned()
    }

    pub fn reset_value(&self, name: &CStr) -> CString {
        // SAFETY: as in `value`. It reads no catalog for a setting that every user may see.
        unsafe { CStr::from_ptr((self.reset_value)(name.as_ptr())) }.to_owned()
    }

    /// Whether PostgreSQL has reported the setting at the session's start.
    pub fn reports(&self, name: &CStr) -> bool {
        // SAFETY: as in `value`.
        (unsafe { (self.flags)(name.as_ptr(), false) }) & IS_REPORTED != 0
    }

    /// Sets or resets a setting with the rights of any user, within [`Self::in_transaction`]. A bad value refuses the client.
    pub fn set(&self, name: &CStr, value: Option<&CStr>, source: Source) {
        let text = value.map_or(null(), CStr::as_ptr);
        // SAFETY: C strings, which PostgreSQL copies; 0 is `GUC_ACTION_SET`.
        if unsafe { (self.set)(name.as_ptr(), text, ANY_USER, source, 0, true, LOG, false) } == 0 {
            let (name, value) = (name.to_string_lossy(), value.unwrap_or_default().to_string_lossy());
            self.refuse_next(&format!("invalid value for parameter \"{name}\": \"{value}\""));
        }
    }

    /// Runs `work` in a transaction, and has PostgreSQL report the changed settings. The session must be idle.
    pub fn in_transaction(&self, work: impl FnOnce()) {
        let memory = self.memory.load(Relaxed);
        // SAFETY: as PostgreSQL's own work between two queries (`ProcessCatchupInterrupt`, sinval.c).
        unsafe {
            (self.begin)();
            work();
            (self.commit)();
            self.memory.store(memory, Relaxed);
            (self.report_changes)();
        }
    }

    /// `DISCARD ALL`, within [`Self::in_transaction`]. At its tag PgBouncer forgets the session's prepared statements.
    pub fn discard_all(&self) {
        // SAFETY: of the `DiscardStmt` only the second field is read, where 0 is `DISCARD_ALL` (discard.c).
        unsafe {
            (self.push_snapshot)((self.snapshot)());
            (self.discard)(&[0, 0], true);
            (self.pop_snapshot)();
        }
        put(b'C', b"DISCARD ALL\0");
    }

    /// Ends the session with an error, and logs it: asyncpg says only that the connection was closed.
    pub fn refuse(&self, code: &str, reason: &str) -> ! {
        put(b'E', format!("SFATAL\0VFATAL\0C{code}\0M{reason}\0\0").as_bytes());
        // SAFETY: as PostgreSQL after an error of the level FATAL.
        unsafe {
            if (self.begin_log)(LOG_SERVER_ONLY, null()) {
                let text = format!("{reason}\0");
                (self.log_text)(c"%s".as_ptr(), text.as_ptr());
                (self.end_log)(null(), 0, null());
            }
            (hooks().methods.flush)();
            (self.exit)(1)
        }
    }

    /// Refuses the client's statement that follows this switch. PgBouncer would not pass on an error of the switch itself.
    pub fn refuse_next(&self, reason: &str) -> ! {
        self.refuse_next_with(INVALID_VALUE, reason)
    }

    fn refuse_next_with(&self, code: &str, reason: &str) -> ! {
        put(b'Z', b"I");
        // SAFETY: no message is being sent or read.
        unsafe {
            (hooks().methods.flush)();
            (self.begin_read)();
            (self.read_byte)();
        }
        self.refuse(code, reason)
    }
}

/// Sends `ParameterStatus`. PgBouncer notes the value for the session, and for its client if it has one.
pub fn report(name: &[u8], value: &[u8]) {
    put(b'S', &[name, b"\0", value, b"\0"].concat());
}

fn put(kind: u8, body: &[u8]) {
    // SAFETY: PostgreSQL copies the bytes. If the pooler is gone, it notes that itself and ends the session.
    unsafe { (hooks().earlier_methods.put_message)(kind, body.as_ptr(), body.len()) };
}
