//! A `send` that begins before a given time or not at all, however long the process is stopped in between.
//!
//! Checking the clock before the system call is not enough: the process can be stopped between the two and go on much later. So
//! both belong to one restartable sequence (rseq(2), `linux/rseq.h`). If the thread leaves its processor before the system call,
//! because it is stopped, frozen, interrupted by a signal or preempted, the kernel does not let it reach the call, and the clock
//! is checked again.
//!
//! The kernel finds the sequence through a pointer in a word of the thread. When the thread returns to an instruction outside the
//! sequence, such as those that read the clock, the kernel sets the word to null, and the sequence then stops by itself. When it
//! returns to one inside, it continues at the abort address. The system call is the last instruction: once it has begun, the
//! sequence is over.
#![allow(unsafe_code, reason = "a restartable sequence needs assembly")]

use core::{
    arch::{asm, global_asm},
    ffi::{CStr, c_int, c_uint, c_void},
    sync::atomic::{AtomicIsize, AtomicU64, Ordering::Relaxed, Ordering::SeqCst, compiler_fence},
};

use libc::{size_t, ssize_t};

use crate::futex;

/// Result for a send that did not begin; below all values of `-errno`.
const LATE: ssize_t = -65_536;

/// Distance from the thread pointer to the word that points to the sequence; 0 if the C library has not registered one with the
/// kernel.
static WORD_OFFSET: AtomicIsize = AtomicIsize::new(0);

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
compile_error!("the restartable sequence of `send` is written for x86-64 and arm64 only");

/// The body of `lakebase_timely_send`. The sequence runs from label 2 to label 3, and label 4 is its abort address. The kernel
/// continues a thread only at an abort address that has glibc's signature before it (`RSEQ_SIG`, bits/rseq.h).
#[cfg(target_arch = "x86_64")]
macro_rules! instructions {
    () => {
        "mov r10, rcx
        mov eax, {sendto}
    2:  cmp qword ptr [r8], r9
        jne 4f
        xor r8d, r8d
        xor r9d, r9d
    lakebase_timely_send_call:
        syscall
    3:  ret
        .byte 0x0f, 0xb9, 0x3d
        .long 0x53053053
    4:  mov rax, {late}
        ret"
    };
}

#[cfg(target_arch = "aarch64")]
macro_rules! instructions {
    () => {
        "mov x8, #{sendto}
    2:  ldr x9, [x4]
        cmp x9, x5
        b.ne 4f
        mov x4, xzr
        mov x5, xzr
    lakebase_timely_send_call:
        svc #0
    3:  ret
        .inst 0xd428bc00
    4:  mov x0, #{late}
        ret"
    };
}

global_asm!(
    ".pushsection .text.lakebase_timely_send, \"ax\", @progbits",
    ".hidden lakebase_timely_send",
    ".hidden lakebase_timely_send_call",
    ".globl lakebase_timely_send",
    ".globl lakebase_timely_send_call",
    ".type lakebase_timely_send, @function",
    ".balign 4",
    "lakebase_timely_send:",
    instructions!(),
    ".size lakebase_timely_send, . - lakebase_timely_send",
    ".popsection",
    // `struct rseq_cs`: version, flags, first instruction, length, abort address.
    ".pushsection .data.rel.ro.lakebase_timely_sequence, \"aw\", @progbits",
    ".hidden lakebase_timely_sequence",
    ".globl lakebase_timely_sequence",
    ".balign 32",
    "lakebase_timely_sequence:",
    ".long 0, 0",
    ".quad 2b, 3b - 2b, 4b",
    ".popsection",
    sendto = const libc::SYS_sendto,
    late = const LATE,
);

unsafe extern "C" {
    /// Calls `sendto(fd, buffer, count, flags, NULL, 0)` if `*word` is `sequence`. Returns [`LATE`] if not, or if the thread left
    /// its processor before the call.
    fn lakebase_timely_send(
        fd: c_int,
        buffer: *const c_void,
        count: size_t,
        flags: c_int,
        word: *const u64,
        sequence: u64,
    ) -> ssize_t;
    static lakebase_timely_sequence: u8;
}

/// Finds the thread's word. False: the C library (before glibc 2.35, or switched off by `glibc.pthread.rseq`) or the kernel has
/// no restartable sequences. A process that is stopped between clock and system call then sends when it goes on.
pub fn prepare() -> bool {
    let symbol = |name: &CStr| {
        // SAFETY: a C string.
        unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) }
    };
    let (offset, size) = (symbol(c"__rseq_offset"), symbol(c"__rseq_size"));
    if offset.is_null() || size.is_null() {
        return false;
    }
    // SAFETY: `const ptrdiff_t __rseq_offset` and `const unsigned int __rseq_size` of glibc (sys/rseq.h).
    let (offset, size) = unsafe { (*offset.cast::<isize>(), *size.cast::<c_uint>()) };
    if size == 0 {
        return false;
    }
    // `rseq_cs` lies behind two numbers of 32 bits in `struct rseq`.
    WORD_OFFSET.store(offset + 8, Relaxed);
    true
}

/// This thread's pointer to its restartable sequence (`rseq_cs`); without restartable sequences, a word that the kernel never
/// changes.
fn word() -> &'static AtomicU64 {
    static NONE: AtomicU64 = AtomicU64::new(0);
    let offset = WORD_OFFSET.load(Relaxed);
    if offset == 0 {
        return &NONE;
    }
    let thread: *const u8;
    // SAFETY: the thread pointer is the first word of the thread's control block on x86-64, and a register on arm64. glibc keeps
    // `struct rseq` at a fixed distance from it as long as the thread lives, and the caller uses the word no longer than that.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        asm!("mov {}, fs:0", out(reg) thread, options(nostack, preserves_flags, readonly));
        #[cfg(target_arch = "aarch64")]
        asm!("mrs {}, tpidr_el0", out(reg) thread, options(nostack, preserves_flags, nomem));
        &*thread.offset(offset).cast::<AtomicU64>()
    }
}

/// Result of a send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sent {
    /// As `send(2)`: the number of bytes.
    Bytes(ssize_t),
    /// As `send(2)`: the `errno`.
    Failed(c_int),
    /// Nothing was sent: the time has passed, or the thread left its processor before the call. Check the lease again.
    Late,
}

/// `send(2)`, if it begins before `until_ns` (nanoseconds of `CLOCK_BOOTTIME`).
///
/// # Safety
/// `buffer` has `count` readable bytes.
pub unsafe fn send(until_ns: u64, fd: c_int, buffer: *const c_void, count: size_t, flags: c_int) -> Sent {
    let (word, sequence) = (word(), &raw const lakebase_timely_sequence as u64);
    word.store(sequence, Relaxed);
    // The kernel reads the word on behalf of this thread, so only the compiler could reorder the accesses.
    compiler_fence(SeqCst);
    if futex::boottime_ns() >= until_ns {
        return Sent::Late;
    }
    // SAFETY: promised by the caller.
    match unsafe { lakebase_timely_send(fd, buffer, count, flags, word.as_ptr(), sequence) } {
        LATE => Sent::Late,
        result if result < 0 => Sent::Failed(-result as c_int),
        result => Sent::Bytes(result),
    }
}

#[cfg(test)]
mod tests {
    use core::mem::MaybeUninit;
    use std::{
        io::Read,
        os::{fd::AsRawFd, unix::net::UnixStream},
        time::Duration,
    };

    use super::*;

    unsafe extern "C" {
        static lakebase_timely_send_call: u8;
    }

    const MS: u64 = 1_000_000;

    /// Sends a byte before `until_ns` from a child process, which the test may trace.
    fn child(wire: &UnixStream, until_ns: u64, is_traced: bool) -> i32 {
        // SAFETY: the child of a process with threads; it makes system calls only.
        unsafe {
            let child = libc::fork();
            if child == 0 {
                if is_traced {
                    libc::ptrace(libc::PTRACE_TRACEME, 0, 0, 0);
                    libc::raise(libc::SIGSTOP);
                }
                let sent = loop {
                    match send(until_ns, wire.as_raw_fd(), c"x".as_ptr().cast(), 1, 0) {
                        Sent::Late if futex::boottime_ns() < until_ns => {}
                        sent => break sent,
                    }
                };
                libc::_exit(match sent {
                    Sent::Bytes(1) => 1,
                    Sent::Late => 2,
                    _ => 3,
                });
            }
            child
        }
    }

    fn status_of(child: i32) -> c_int {
        let mut status = 0;
        // SAFETY: writes to `status`.
        assert_eq!(child, unsafe { libc::waitpid(child, &raw mut status, libc::WUNTRACED) });
        status
    }

    /// Replaces the first instruction in a word of code with a breakpoint: `int3` on x86-64, `brk #0` on arm64.
    fn with_breakpoint(code: i64) -> i64 {
        if cfg!(target_arch = "x86_64") { code & !0xFF | 0xCC } else { code & !0xFFFF_FFFF | 0xD420_0000 }
    }

    /// The program counter, and how far behind a breakpoint it points when the process has stopped there.
    fn program_counter(registers: &mut libc::user_regs_struct) -> (&mut u64, u64) {
        #[cfg(target_arch = "x86_64")]
        return (&mut registers.rip, 1);
        #[cfg(target_arch = "aarch64")]
        return (&mut registers.pc, 0);
    }

    /// Lets a traced child run until it is about to execute the instruction at `place`. Leaves it stopped there and no longer
    /// traced.
    fn stop_at(child: i32, place: *const u8) {
        let mut registers = MaybeUninit::<libc::user_regs_struct>::uninit();
        let mut buffer = libc::iovec { iov_base: registers.as_mut_ptr().cast(), iov_len: size_of_val(&registers) };
        let general = libc::NT_PRSTATUS as usize;
        // SAFETY: the child is stopped by this tracer, and its memory is a copy of ours; the kernel fills `registers`.
        unsafe {
            let code = libc::ptrace(libc::PTRACE_PEEKTEXT, child, place, 0);
            assert_eq!(0, libc::ptrace(libc::PTRACE_POKETEXT, child, place, with_breakpoint(code)), "a breakpoint");
            assert_eq!(0, libc::ptrace(libc::PTRACE_CONT, child, 0, 0));
            assert_eq!(libc::SIGTRAP, libc::WSTOPSIG(status_of(child)));
            assert_eq!(0, libc::ptrace(libc::PTRACE_POKETEXT, child, place, code));
            assert_eq!(0, libc::ptrace(libc::PTRACE_GETREGSET, child, general, &raw mut buffer));
            let (counter, behind) = program_counter(&mut *buffer.iov_base.cast());
            assert_eq!(place as u64 + behind, *counter);
            *counter = place as u64;
            assert_eq!(0, libc::ptrace(libc::PTRACE_SETREGSET, child, general, &raw mut buffer));
            assert_eq!(0, libc::ptrace(libc::PTRACE_DETACH, child, 0, libc::SIGSTOP));
        }
        assert!(libc::WIFSTOPPED(status_of(child)));
    }

    /// Where the sender is stopped: between reading the clock and the sequence, and at the system call, the last instruction of
    /// the sequence.
    fn places() -> [*const u8; 2] {
        [lakebase_timely_send as *const u8, &raw const lakebase_timely_send_call]
    }

    /// Stops a sender at `place` and lets it go on at `goes_on_at_ns`. Returns its exit status and the bytes that it has sent.
    fn stopped(place: *const u8, until_ns: u64, goes_on_at_ns: u64) -> (c_int, Vec<u8>) {
        assert!(prepare(), "no restartable sequences here");
        let (mut here, there) = UnixStream::pair().unwrap();
        let sender = child(&there, until_ns, true);
        drop(there);
        assert!(libc::WIFSTOPPED(status_of(sender)));
        stop_at(sender, place);
        assert!(futex::boottime_ns() < until_ns, "too slow to stop it in time");
        std::thread::sleep(Duration::from_nanos(goes_on_at_ns.saturating_sub(futex::boottime_ns())));

        // SAFETY: integer arguments.
        unsafe { libc::kill(sender, libc::SIGCONT) };

        let mut bytes = Vec::new();
        here.read_to_end(&mut bytes).unwrap();
        (libc::WEXITSTATUS(status_of(sender)), bytes)
    }

    #[test]
    fn send_before_the_time_succeeds() {
        prepare();
        let (mut here, there) = UnixStream::pair().unwrap();
        let sender = child(&there, futex::boottime_ns() + 60_000 * MS, false);
        drop(there);
        let mut bytes = Vec::new();
        here.read_to_end(&mut bytes).unwrap();
        assert_eq!((1, b"x".to_vec()), (libc::WEXITSTATUS(status_of(sender)), bytes));
    }

    /// No code of the library runs after the place where the sender is stopped, and still no byte is sent after the time.
    #[test]
    fn sender_stopped_after_the_clock_sends_nothing_late() {
        for place in places() {
            let until_ns = futex::boottime_ns() + 2_000 * MS;
            assert_eq!((2, vec![]), stopped(place, until_ns, until_ns + 50 * MS));
        }
    }

    /// A sender that goes on early enough checks the clock again, and sends once.
    #[test]
    fn sender_stopped_after_the_clock_still_sends_in_time() {
        for place in places() {
            let now_ns = futex::boottime_ns();
            assert_eq!((1, b"x".to_vec()), stopped(place, now_ns + 60_000 * MS, now_ns + 50 * MS));
        }
    }
}
