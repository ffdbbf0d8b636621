//! Keeps the functions of a table's owner from running with the rights of the lakehouse's mirror, which may read all tables.
//!
//! PostgreSQL's planner evaluates calls with constant arguments in the expressions of a table's indexes, statistics and partition
//! key, as the user who reads the table. No setting prevents that. So the mirror's sessions plan as a role without privileges, in
//! the restricted mode in which `ANALYZE` runs such functions. Only the executor, which runs the mirror's own SQL, has its rights.
#![allow(unsafe_code, reason = "calls PostgreSQL's functions, and sets two of its hooks")]

use core::{
    ffi::{CStr, c_char, c_int, c_void},
    mem::transmute,
    sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, Ordering::Relaxed},
};
use std::sync::OnceLock;

/// `LAKEHOUSE_ROLE` of the operator.
const MIRROR: &CStr = c"lakebase_lakehouse";
/// `pg_use_reserved_connections` (`pg_authid.dat`), whose only privilege counts at a login.
const POWERLESS: u32 = 4550;
/// `SECURITY_LOCAL_USERID_CHANGE | SECURITY_RESTRICTED_OPERATION` (miscadmin.h), under which `SET ROLE` is refused.
const RESTRICTED: c_int = 3;
/// `B_BACKEND` and `NormalProcessing` (miscadmin.h).
const BACKEND: c_int = 1;
const LOGGED_IN: c_int = 2;
/// `FirstNormalObjectId` (transam.h).
const FIRST_USER_OBJECT: u32 = 16384;

type Planner = unsafe extern "C" fn(usize, usize, c_int, usize) -> usize;
type NeedsHook = unsafe extern "C" fn(u32) -> bool;

/// PostgreSQL's variables and functions.
struct Postgres {
    backend_type: &'static AtomicI32,
    mode: &'static AtomicI32,
    planner_hook: &'static AtomicPtr<c_void>,
    needs_hook: &'static AtomicPtr<c_void>,
    planner: Planner,
    setting: unsafe extern "C" fn(*const c_char, bool, bool) -> *const c_char,
    user: unsafe extern "C" fn(*mut u32, *mut c_int),
    set_user: unsafe extern "C" fn(u32, c_int),
    is_restricted: unsafe extern "C" fn() -> bool,
    save_settings: unsafe extern "C" fn() -> c_int,
    restore_settings: unsafe extern "C" fn(bool, c_int),
}

static POSTGRES: OnceLock<Postgres> = OnceLock::new();
/// The hooks that extensions had set.
static EARLIER: OnceLock<(Planner, Option<NeedsHook>)> = OnceLock::new();
static KNOWS_USER: AtomicBool = AtomicBool::new(false);

/// Looks up the symbols. Only the stand-in for PostgreSQL in this crate's tests lacks them.
pub fn prepare() {
    if let Some(found) = find() {
        POSTGRES.get_or_init(|| found);
    }
}

/// Sets the hooks if this process tells the mirror that its login has succeeded. For `send`: allocates nothing.
/// Returns whether the process has just logged in.
pub fn notice_login() -> bool {
    let Some(postgres) = POSTGRES.get() else { return false };
    if KNOWS_USER.load(Relaxed)
        || postgres.backend_type.load(Relaxed) != BACKEND
        || postgres.mode.load(Relaxed) != LOGGED_IN
    {
        return false;
    }
    KNOWS_USER.store(true, Relaxed);
    // SAFETY: the setting exists and is a C string; the hooks are null or have these types.
    unsafe {
        let user = (postgres.setting)(c"session_authorization".as_ptr(), true, false);
        if !user.is_null() && CStr::from_ptr(user) == MIRROR {
            let planner = transmute::<*mut c_void, Option<Planner>>(postgres.planner_hook.load(Relaxed));
            let needs_hook = transmute::<*mut c_void, Option<NeedsHook>>(postgres.needs_hook.load(Relaxed));
            EARLIER.get_or_init(|| (planner.unwrap_or(postgres.planner), needs_hook));
            postgres.planner_hook.store(plan as *mut c_void, Relaxed);
            postgres.needs_hook.store(is_opaque as *mut c_void, Relaxed);
        }
    }
    true
}

#[expect(clippy::missing_transmute_annotations, reason = "the fields of `Postgres` have the types")]
fn find() -> Option<Postgres> {
    use crate::trust::symbol;
    // SAFETY: symbols of the main program, which is never unloaded, with their types in every major.
    unsafe {
        Some(Postgres {
            backend_type: AtomicI32::from_ptr(symbol(c"MyBackendType")?.cast()),
            mode: AtomicI32::from_ptr(symbol(c"Mode")?.cast()),
            planner_hook: AtomicPtr::from_ptr(symbol(c"planner_hook")?.cast()),
            needs_hook: AtomicPtr::from_ptr(symbol(c"needs_fmgr_hook")?.cast()),
            planner: transmute(symbol(c"standard_planner")?),
            setting: transmute(symbol(c"GetConfigOption")?),
            user: transmute(symbol(c"GetUserIdAndSecContext")?),
            set_user: transmute(symbol(c"SetUserIdAndSecContext")?),
            is_restricted: transmute(symbol(c"InSecurityRestrictedOperation")?),
            save_settings: transmute(symbol(c"NewGUCNestLevel")?),
            restore_settings: transmute(symbol(c"AtEOXact_GUC")?),
        })
    }
}

/// PostgreSQL calls this to plan a query. An error leaves by `longjmp`, and the abort restores the user and the settings.
unsafe extern "C" fn plan(query: usize, text: usize, options: c_int, parameters: usize) -> usize {
    let (Some(postgres), Some((planner, _))) = (POSTGRES.get(), EARLIER.get()) else {
        unreachable!("both are set before the hook")
    };
    let (mut user, mut context) = (0, 0);
    // SAFETY: the caller's arguments, within its transaction.
    unsafe {
        (postgres.user)(&raw mut user, &raw mut context);
        (postgres.set_user)(POWERLESS, context | RESTRICTED);
        // With another `search_path`, the mirror's next statement would call the owner's functions.
        let level = (postgres.save_settings)();
        let planned = planner(query, text, options, parameters);
        (postgres.restore_settings)(false, level);
        (postgres.set_user)(user, context);
        planned
    }
}

/// PostgreSQL does not inline a function for which this is true. It would parse the body, and refuse the names in a schema that
/// the powerless role may not use, although the function never runs.
unsafe extern "C" fn is_opaque(function: u32) -> bool {
    let (Some(postgres), Some((_, earlier))) = (POSTGRES.get(), EARLIER.get()) else {
        unreachable!("both are set before the hook")
    };
    // SAFETY: the caller's argument.
    unsafe { (function >= FIRST_USER_OBJECT && (postgres.is_restricted)()) || earlier.is_some_and(|it| it(function)) }
}
