//! Tells the agent when each role last got an answer, so that short sessions keep a lakebase awake.
#![allow(unsafe_code, reason = "reads PostgreSQL's exported variables and calls one of its functions")]

use crate::futex;
use core::{
    ffi::{CStr, c_char, c_void},
    mem::transmute,
    sync::atomic::{AtomicI32, AtomicPtr, AtomicU64, Ordering::Relaxed},
};
use vfs_abi::answers::{Answers, OWN_APPLICATIONS};

/// A process notes its answers at most this often: the table's cache lines are shared by all processes.
const INTERVAL_NS: u64 = 100_000_000;
/// `NormalProcessing` (miscadmin.h): the login is complete, and the settings of the client are in force.
const LOGGED_IN: i32 = 2;

/// When this process notes an answer again, in nanoseconds of `CLOCK_BOOTTIME`.
static DUE_NS: AtomicU64 = AtomicU64::new(0);

/// What PostgreSQL knows about the session of this process.
pub struct Session {
    mode: &'static AtomicI32,
    application: &'static AtomicPtr<c_char>,
    role: unsafe extern "C" fn() -> u32,
}

impl Session {
    /// Finds the variables and the function by their symbols.
    ///
    /// # Errors
    /// The error that `symbol` returns for a missing one.
    pub fn find<E>(symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>) -> Result<Session, E> {
        let (mode, application) = (symbol(c"Mode")?, symbol(c"application_name")?);
        let role = symbol(c"GetAuthenticatedUserId")?;
        // SAFETY: symbols of the main program, which is never unloaded, with their types of miscadmin.h and guc.h.
        unsafe {
            Ok(Session {
                mode: AtomicI32::from_ptr(mode.cast()),
                application: AtomicPtr::from_ptr(application.cast()),
                role: transmute::<*mut c_void, unsafe extern "C" fn() -> u32>(role),
            })
        }
    }

    /// Notes that this process sends to its client. A failed login, the agent and the operator do not count. Returns whether
    /// the answer was noted. Only for a process that serves a client.
    pub fn note_answer(&self, answers: &Answers) -> bool {
        if self.mode.load(Relaxed) != LOGGED_IN {
            return false;
        }
        let now_ns = futex::boottime_ns();
        if now_ns < DUE_NS.load(Relaxed) {
            return false;
        }
        DUE_NS.store(now_ns + INTERVAL_NS, Relaxed);
        // SAFETY: the setting's default is an empty text, never null, and a new value is in place before the old one is freed
        // (`set_string_field`, guc.c).
        let application = unsafe { CStr::from_ptr(self.application.load(Relaxed)) }.to_bytes();
        let is_client = OWN_APPLICATIONS.iter().all(|own| own.as_bytes() != application);
        if is_client {
            // SAFETY: returns a variable that the login has set.
            answers.note(unsafe { (self.role)() }, now_ns);
        }
        is_client
    }
}
