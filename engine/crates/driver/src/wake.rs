//! Wake-ups from other threads and processes.

use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd},
    sync::Arc,
};

use compio::runtime::fd::PollFd;

/// A kernel event counter (`eventfd(2)`). Everyone who has the descriptor can ring; one core waits for it.
///
/// Can be sent to other threads, and its descriptor to other processes.
#[derive(Clone, Debug)]
pub struct EventFd(Arc<OwnedFd>);

impl EventFd {
    /// Creates a counter at zero. It is closed in programs that this process starts.
    ///
    /// # Errors
    /// The process has no free file descriptors.
    pub fn new() -> io::Result<Self> {
        // SAFETY: no pointers; the descriptor is ours alone.
        let fd = unsafe { libc::eventfd(0, libc::EFD_NONBLOCK | libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the kernel has just given this descriptor to us.
        Ok(Self(Arc::new(unsafe { OwnedFd::from_raw_fd(fd) })))
    }

    /// Adds one to the counter, which wakes the waiting core.
    pub fn ring(&self) {
        let one = 1u64.to_ne_bytes();
        // SAFETY: eight readable bytes, as eventfd wants.
        let written = unsafe { libc::write(self.as_raw_fd(), one.as_ptr().cast(), one.len()) };
        // Fails only if the counter is at its maximum. The waiting core wakes in that case, too.
        debug_assert!(written == 8 || io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock);
    }

    /// The waiting side, for the current core.
    ///
    /// # Errors
    /// The I/O driver refuses the descriptor.
    pub fn waiter(&self) -> io::Result<EventFdWaiter> {
        Ok(EventFdWaiter { poll: PollFd::new(self.clone())? })
    }
}

impl AsFd for EventFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for EventFd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

pub struct EventFdWaiter {
    poll: PollFd<EventFd>,
}

impl EventFdWaiter {
    /// Waits until the counter is above zero, resets it, and returns its value. The future can be dropped without losing
    /// anything.
    ///
    /// # Errors
    /// The descriptor is no event counter.
    pub async fn wait(&self) -> io::Result<u64> {
        loop {
            let mut count = [0u8; 8];
            // SAFETY: eight writable bytes, as eventfd wants; the descriptor does not block.
            let read = unsafe { libc::read(self.poll.as_raw_fd(), count.as_mut_ptr().cast(), count.len()) };
            if read == 8 {
                return Ok(u64::from_ne_bytes(count));
            }
            let error = io::Error::last_os_error();
            match error.kind() {
                io::ErrorKind::WouldBlock => self.poll.read_ready().await?,
                io::ErrorKind::Interrupted => {}
                _ => return Err(error),
            }
        }
    }
}
