//! Adds the reason of a failed call as DETAIL to the error that PostgreSQL raises for it: an `errno` does not say which page is
//! lost.
//!
//! PostgreSQL calls a list of callbacks for more context whenever it reports something (`errfinish`, elog.c); the library adds
//! one to the list. Why it does not report by itself: docs/internals/page-service.md, *Block map*.
#![allow(unsafe_code, reason = "changes PostgreSQL's error data through its C interface")]

use crate::server;
use core::{
    ffi::{CStr, c_char, c_int, c_void},
    iter,
    mem::transmute,
    ptr::null_mut,
    sync::atomic::{AtomicPtr, AtomicU8, AtomicU32, Ordering::Relaxed},
};
use vfs_abi::FAILURE_BYTES_MAX;

/// `ErrorContextCallback` (elog.h).
#[repr(C)]
struct Callback {
    previous: AtomicPtr<Callback>,
    callback: unsafe extern "C" fn(*mut c_void),
    argument: AtomicPtr<c_void>,
}

static CALLBACK: Callback =
    Callback { previous: AtomicPtr::new(null_mut()), callback: add_detail, argument: AtomicPtr::new(null_mut()) };

/// The DETAIL of the next report; none if it begins with a zero byte. The last byte always stays zero.
static REASON: [AtomicU8; FAILURE_BYTES_MAX + 1] = [const { AtomicU8::new(0) }; FAILURE_BYTES_MAX + 1];

/// The parts of PostgreSQL's error reporting that the library uses.
pub struct Errors {
    callbacks: &'static AtomicPtr<Callback>,
    critical_sections: &'static AtomicU32,
    errdetail: unsafe extern "C" fn(*const c_char, ...) -> c_int,
}

impl Errors {
    /// Finds them by their symbols.
    ///
    /// # Errors
    /// The error that `symbol` returns for a missing one.
    pub fn find<E>(symbol: impl Fn(&'static CStr) -> Result<*mut c_void, E>) -> Result<Errors, E> {
        let callbacks = symbol(c"error_context_stack")?;
        let critical_sections = symbol(c"CritSectionCount")?;
        let errdetail = symbol(c"errdetail_internal")?;
        // SAFETY: symbols of the main program, which is never unloaded, with these types in every major (elog.h, miscadmin.h).
        unsafe {
            Ok(Errors {
                callbacks: AtomicPtr::from_ptr(callbacks.cast()),
                critical_sections: AtomicU32::from_ptr(critical_sections.cast()),
                errdetail: transmute::<*mut c_void, unsafe extern "C" fn(*const c_char, ...) -> c_int>(errdetail),
            })
        }
    }

    /// Whether an error of this process would have a context now.
    pub fn has_context(&self) -> bool {
        !self.callbacks.load(Relaxed).is_null()
    }

    /// Adds `reason` to the next report of this process. For a call that fails now and for which its caller raises an error.
    /// `reason` is ASCII and ends at a zero byte or after [`FAILURE_BYTES_MAX`] bytes.
    ///
    /// Calls no function of PostgreSQL or the system, so it may be used wherever an intercepted call may fail.
    pub fn explain(&self, reason: &[u8]) {
        let reason = reason.iter().take(FAILURE_BYTES_MAX).copied();
        for (place, byte) in REASON.iter().zip(reason.chain(iter::repeat(0))) {
            place.store(byte, Relaxed);
        }
        // Append to the end of the list: some of PostgreSQL's functions remove the first callback instead of their own
        // (exec_bind_message, postgres.c), and would leave a callback whose frame has ended. Our callback may still be in the
        // list if an earlier failure raised no error.
        let ours = (&raw const CALLBACK).cast_mut();
        let mut place: &AtomicPtr<Callback> = self.callbacks;
        while place.load(Relaxed) != ours {
            let next = place.load(Relaxed);
            if next.is_null() {
                return place.store(ours, Relaxed);
            }
            // SAFETY: the callbacks in the list are alive, and no other thread changes it: PostgreSQL's processes have one
            // thread.
            place = unsafe { &(*next).previous };
        }
    }
}

/// PostgreSQL calls this while it builds a report.
unsafe extern "C" fn add_detail(_: *mut c_void) {
    if REASON[0].load(Relaxed) != 0
        && let Some(server) = server::get()
    {
        // SAFETY: a report is being built; both strings end in a zero byte, and PostgreSQL copies the second one. Without memory
        // for the copy it leaves by `longjmp`: nothing here has to be dropped.
        unsafe { (server.errors.errdetail)(c"%s".as_ptr(), REASON.as_ptr().cast::<c_char>()) };
        // From 18 on PostgreSQL first logs a failed read within its critical section, and raises the error afterwards.
        if server.errors.critical_sections.load(Relaxed) == 0 {
            REASON[0].store(0, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With our callback twice in the list, PostgreSQL would loop for ever at the next error.
    #[test]
    fn callback_is_listed_once_after_an_unreported_failure() {
        static CALLBACKS: AtomicPtr<Callback> = AtomicPtr::new(null_mut());
        // Every symbol resolves to the list of callbacks; the test never calls the function among them.
        let found = Errors::find(|_| Ok::<*mut c_void, ()>(CALLBACKS.as_ptr().cast()));
        let Ok(errors) = found else { unreachable!("every symbol is there") };
        let (previous, argument) = (AtomicPtr::new(null_mut()), AtomicPtr::new(null_mut()));
        let older = Callback { previous, callback: add_detail, argument };
        CALLBACKS.store((&raw const older).cast_mut(), Relaxed);
        errors.explain(b"first");
        // Both ways of removing the callback leave the list as it was.
        assert_eq!((&raw const older).cast_mut(), CALLBACKS.load(Relaxed));
        CALLBACKS.store(older.previous.load(Relaxed), Relaxed);
        assert_eq!((&raw const CALLBACK).cast_mut(), CALLBACKS.load(Relaxed));
        let previous = AtomicPtr::new(CALLBACKS.load(Relaxed));
        let newer = Callback { previous, callback: add_detail, argument: AtomicPtr::new(null_mut()) };
        CALLBACKS.store((&raw const newer).cast_mut(), Relaxed);

        errors.explain(b"second");

        assert_eq!((&raw const newer).cast_mut(), CALLBACKS.load(Relaxed));
        assert_eq!((&raw const CALLBACK).cast_mut(), newer.previous.load(Relaxed));
        assert!(CALLBACK.previous.load(Relaxed).is_null());
        let reason: [u8; 7] = core::array::from_fn(|place| REASON[place].load(Relaxed));
        assert_eq!(*b"second\0", reason);
    }
}
