//! Takes client connections that a proxy hands over: clients talk to PostgreSQL directly, and no process copies their bytes.
//!
//! PostgreSQL listens on a second Unix socket for this. The proxy connects there from a socket whose name contains the
//! client's address, and sends the client's descriptor. The library puts that descriptor in the place of the connection that
//! PostgreSQL has accepted. The accepted one, the *control connection*, stays open as long as the process: its end tells the
//! proxy that the session is over. Messages: `docs/formats/handover.md`.
//!
//! The postmaster only reads socket names. The process that it forks waits for the descriptor, so a proxy that is slow or
//! stopped delays no other connection.
#![allow(unsafe_code, reason = "passes descriptors and addresses through raw socket calls")]

use crate::{futex::KeepErrno, real, server::Server};
use core::{
    ffi::{c_int, c_void},
    mem::{MaybeUninit, offset_of},
    net::SocketAddr,
    ptr::{copy_nonoverlapping, null_mut},
    slice::from_raw_parts,
    sync::atomic::{AtomicBool, AtomicI32, Ordering::Relaxed},
};
use libc::{sa_family_t, size_t, sockaddr, sockaddr_in, sockaddr_in6, sockaddr_un, socklen_t, ssize_t};
use vfs_abi::handover::{AGAIN, CLIENT_NAME, FIRST, READ, READ_BYTES_MAX, TAKEN, WAIT};

/// How long a new process waits for the descriptor, which the proxy sends right after it has connected.
const DESCRIPTOR_MS: c_int = 2_000;
/// Line of `postmaster.pid` with the server's state (`LOCK_FILE_LINE_PM_STATUS`, pidfile.h).
const STATUS_LINE: usize = 8;
/// `PM_STATUS_READY`, pidfile.h.
const READY: &[u8] = b"ready";
/// Requests for encryption (`NEGOTIATE_SSL_CODE`, `NEGOTIATE_GSS_CODE`, pqcomm.h), as clients send them.
const REQUESTS: [&[u8]; 2] = [b"\0\0\0\x08\x04\xd2\x16\x2f", b"\0\0\0\x08\x04\xd2\x16\x30"];

/// Whether the server took connections when the postmaster accepted the last one. The process forked for that connection inherits
/// the value.
static IS_READY: AtomicBool = AtomicBool::new(false);
/// The control connection while the client's first packets are read; -1 before and after.
static CONTROL: AtomicI32 = AtomicI32::new(-1);
/// The client's descriptor under PostgreSQL's number.
static CLIENT: AtomicI32 = AtomicI32::new(-1);
/// Whether the control connection still has bytes that an earlier server had read from this client.
static HAS_EARLIER: AtomicBool = AtomicBool::new(false);

/// The part of a Unix socket's address behind the family; `None` for other sockets.
///
/// # Safety
/// `length` bytes lie at `address`.
unsafe fn name<'a>(address: *const sockaddr, length: socklen_t) -> Option<&'a [u8]> {
    const NAME: usize = offset_of!(sockaddr_un, sun_path);
    let length = usize::try_from(length).ok()?;
    // SAFETY: promised by the caller.
    let bytes = unsafe { from_raw_parts(address.cast::<u8>(), length) };
    let family = sa_family_t::from_ne_bytes(bytes.get(..NAME)?.try_into().ok()?);
    (c_int::from(family) == libc::AF_UNIX).then_some(&bytes[NAME..])
}

/// Whether a socket's name lies in the directory for handed-over connections.
fn is_in(directory: &[u8], name: &[u8]) -> bool {
    name.strip_prefix(directory).is_some_and(|rest| rest.first() == Some(&b'/'))
}

/// The client's address, from the name of a proxy's socket.
fn client(name: &[u8]) -> Option<SocketAddr> {
    let address = name.strip_prefix(CLIENT_NAME)?.split(|byte| *byte == b'/').next()?;
    str::from_utf8(address).ok()?.parse().ok()
}

/// Writes the client's address where `accept` returns the peer's.
///
/// # Safety
/// `room` bytes at `address` and `length` can be written.
unsafe fn fill_in(client: SocketAddr, address: *mut sockaddr, length: *mut socklen_t, room: socklen_t) {
    // SAFETY: the structures hold only numbers, for which all zeros are valid.
    let (mut v4, mut v6): (sockaddr_in, sockaddr_in6) = unsafe { core::mem::zeroed() };
    let (source, bytes): (*const u8, usize) = match client {
        SocketAddr::V4(client) => {
            v4.sin_family = libc::AF_INET as sa_family_t;
            v4.sin_port = client.port().to_be();
            v4.sin_addr.s_addr = client.ip().to_bits().to_be();
            ((&raw const v4).cast(), size_of_val(&v4))
        }
        SocketAddr::V6(client) => {
            v6.sin6_family = libc::AF_INET6 as sa_family_t;
            v6.sin6_port = client.port().to_be();
            v6.sin6_addr.s6_addr = client.ip().octets();
            ((&raw const v6).cast(), size_of_val(&v6))
        }
    };
    // SAFETY: both sides have that many bytes.
    unsafe {
        copy_nonoverlapping(source, address.cast(), bytes.min(room as usize));
        *length = bytes as socklen_t;
    }
}

/// Whether PostgreSQL takes connections, by the state that the postmaster keeps in `postmaster.pid` (`AddToDataDirLockFile`): no
/// exported variable says so.
fn is_ready() -> bool {
    // The file has at most two long lines, both of them paths.
    let mut text = [0u8; 2 * libc::PATH_MAX as usize + 512];
    // SAFETY: a C string, relative to PGDATA as PostgreSQL's own; the buffer has that many bytes.
    let read = unsafe {
        let fd = real::openat(libc::AT_FDCWD, c"postmaster.pid".as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC, 0);
        if fd < 0 {
            return false;
        }
        let read = real::read(fd, text.as_mut_ptr().cast(), text.len());
        real::close(fd);
        read
    };
    let text = &text[..usize::try_from(read).unwrap_or(0)];
    text.split(|byte| *byte == b'\n').nth(STATUS_LINE - 1).is_some_and(|status| status.starts_with(READY))
}

/// `accept(2)` of the postmaster. For a connection that a proxy hands over it returns the client's address.
///
/// # Safety
/// As `accept`.
pub unsafe fn accept(server: &Server, listener: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int {
    // SAFETY: the caller's arguments.
    let call = || unsafe { real::accept(listener, address, length) };
    let Some(directory) = server.handover.filter(|_| !address.is_null()) else { return call() };
    // SAFETY: the caller's arguments: `length` is valid where `address` is.
    let room = unsafe { *length };
    let connection = call();
    if connection < 0 {
        return connection;
    }
    // SAFETY: the kernel has filled in as much of the address as fits.
    let client = unsafe { name(address, (*length).min(room)) }.and_then(client);
    if let Some(client) = client
        && is_of(directory, listener)
    {
        IS_READY.store(is_ready(), Relaxed);
        // SAFETY: the caller's arguments.
        unsafe { fill_in(client, address, length, room) };
    }
    connection
}

/// Room for the address of any socket.
type AnyAddress = MaybeUninit<libc::sockaddr_storage>;
const ANY_ADDRESS_BYTES: socklen_t = size_of::<AnyAddress>() as socklen_t;

/// Whether a socket listens in `directory`, or was accepted there.
fn is_of(directory: &[u8], socket: c_int) -> bool {
    let (mut address, mut length) = (AnyAddress::uninit(), ANY_ADDRESS_BYTES);
    // SAFETY: room for any address, of which the kernel fills in `length` bytes.
    unsafe {
        real::getsockname(socket, address.as_mut_ptr().cast(), &raw mut length) == 0
            && name(address.as_ptr().cast(), length).is_some_and(|name| is_in(directory, name))
    }
}

/// Whether the peer of a connection is a proxy.
fn is_from_proxy(connection: c_int) -> bool {
    let (mut address, mut length) = (AnyAddress::uninit(), ANY_ADDRESS_BYTES);
    // SAFETY: as above.
    unsafe {
        libc::getpeername(connection, address.as_mut_ptr().cast(), &raw mut length) == 0
            && name(address.as_ptr().cast(), length).and_then(client).is_some()
    }
}

/// `getsockname(2)`: the first call that a new PostgreSQL process makes on its connection (`pq_init`, pqcomm.c). If a proxy
/// made the connection, the client's takes its place first.
///
/// # Safety
/// As `getsockname`.
pub unsafe fn getsockname(server: &Server, socket: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int {
    if let Some(directory) = server.handover
        && std::process::id() != server.postmaster
        && is_of(directory, socket)
        && is_from_proxy(socket)
    {
        take(socket);
    }
    // SAFETY: the caller's arguments.
    unsafe { real::getsockname(socket, address, length) }
}

/// Ends this process as PostgreSQL does when a client sends no startup packet: the process has touched no shared memory yet, so
/// the server lives on (`process_startup_packet_die`, backend_startup.c).
fn leave() -> ! {
    // SAFETY: as above.
    unsafe { libc::_exit(1) }
}

/// Sends a message to the proxy; false if it has closed the control connection.
fn tell(control: c_int, parts: &[&[u8]]) -> bool {
    let mut vectors = [const { libc::iovec { iov_base: null_mut(), iov_len: 0 } }; 2];
    for (vector, part) in vectors.iter_mut().zip(parts) {
        *vector = libc::iovec { iov_base: part.as_ptr().cast_mut().cast(), iov_len: part.len() };
    }
    // SAFETY: no address, no control data, and buffers that the kernel only reads.
    unsafe {
        let mut message: libc::msghdr = core::mem::zeroed();
        (message.msg_iov, message.msg_iovlen) = (vectors.as_mut_ptr(), parts.len());
        libc::sendmsg(control, &raw const message, libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT) > 0
    }
}

/// Puts the client's descriptor in the place of `connection`, or ends this process.
fn take(connection: c_int) {
    if !IS_READY.load(Relaxed) {
        // The server takes no connections now. Tell the proxy to wait for another server, instead of letting PostgreSQL send
        // the client an error.
        tell(connection, &[&[WAIT]]);
        leave();
    }
    let Some((client, kind)) = descriptor(connection) else { leave() };
    // Confirm the handover before reading from the client. That fails if the proxy has taken the connection back for another
    // server.
    if !tell(connection, &[&[TAKEN]]) {
        leave();
    }
    // SAFETY: this process has just received the descriptors, and uses them nowhere else. PostgreSQL knows the client by the old
    // number.
    let control = unsafe {
        let control = libc::fcntl(connection, libc::F_DUPFD_CLOEXEC, libc::STDERR_FILENO + 1);
        if control < 0 || libc::dup3(client, connection, libc::O_CLOEXEC) < 0 {
            leave();
        }
        real::close(client);
        control
    };
    CLIENT.store(connection, Relaxed);
    HAS_EARLIER.store(kind == AGAIN, Relaxed);
    CONTROL.store(control, Relaxed);
}

/// Waits for the client's descriptor. Also returns the byte that came with it, [`FIRST`] or [`AGAIN`].
fn descriptor(connection: c_int) -> Option<(c_int, u8)> {
    // Aligned like a control message header, with room for one descriptor.
    let mut room = [0usize; 8];
    let mut kind = 0u8;
    let mut entry = libc::pollfd { fd: connection, events: libc::POLLIN, revents: 0 };
    let mut vector = libc::iovec { iov_base: (&raw mut kind).cast(), iov_len: 1 };
    // SAFETY: one valid entry; all buffers outlive the calls and have the given lengths; the descriptor is read only from a
    // control message that the kernel has marked as one.
    unsafe {
        if libc::poll(&raw mut entry, 1, DESCRIPTOR_MS) != 1 {
            return None;
        }
        let mut message: libc::msghdr = core::mem::zeroed();
        (message.msg_iov, message.msg_iovlen) = (&raw mut vector, 1);
        (message.msg_control, message.msg_controllen) = (room.as_mut_ptr().cast(), size_of_val(&room));
        if libc::recvmsg(connection, &raw mut message, libc::MSG_CMSG_CLOEXEC | libc::MSG_DONTWAIT) != 1 {
            return None;
        }
        let header = libc::CMSG_FIRSTHDR(&raw const message).as_ref()?;
        let is_descriptor = (header.cmsg_level, header.cmsg_type) == (libc::SOL_SOCKET, libc::SCM_RIGHTS);
        let client = is_descriptor.then(|| libc::CMSG_DATA(header).cast::<c_int>().read_unaligned())?;
        matches!(kind, FIRST | AGAIN).then_some((client, kind))
    }
}

/// Whether this process still reads the first packets of a client that was handed over.
#[inline]
pub fn is_beginning() -> bool {
    CONTROL.load(Relaxed) >= 0
}

/// `recv(2)` while the client's first packets are read. Bytes that an earlier server had read come first. Newly read bytes are
/// also sent to the proxy: if this server ends before it has answered, the proxy passes them to the next one.
///
/// # Safety
/// As `recv`.
#[cold]
pub unsafe fn receive(socket: c_int, buffer: *mut c_void, count: size_t, flags: c_int) -> ssize_t {
    // SAFETY: the caller's arguments.
    let from = |socket: c_int, flags: c_int| unsafe { real::recv(socket, buffer, count, flags) };
    if socket != CLIENT.load(Relaxed) {
        return from(socket, flags);
    }
    let control = CONTROL.load(Relaxed);
    let earlier = if HAS_EARLIER.load(Relaxed) { from(control, libc::MSG_DONTWAIT) } else { 0 };
    HAS_EARLIER.store(false, Relaxed);
    let received = if earlier > 0 { earlier } else { from(socket, flags) };
    let _keep = KeepErrno::new();
    if received > 0 {
        // SAFETY: the call above has just written that many bytes.
        let bytes = unsafe { from_raw_parts(buffer.cast::<u8>(), received as usize) };
        if earlier <= 0 && bytes.len() <= READ_BYTES_MAX {
            let [high, low] = (bytes.len() as u16).to_be_bytes();
            // The proxy may have ended; sessions go on without it.
            tell(control, &[&[READ, high, low], bytes]);
        }
        if !REQUESTS.contains(&bytes) {
            CONTROL.store(-1, Relaxed);
        }
    }
    received
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_address_is_read_from_the_name_of_the_proxy_socket() {
        let table: [(&[u8], Option<&str>); 6] = [
            (b"\0lakebase/127.0.0.1:5000/3f", Some("127.0.0.1:5000")),
            (b"\0lakebase/[::1]:5000/3f", Some("[::1]:5000")),
            (b"\0lakebase/", None),
            (b"\0lakebase/somebody/3f", None),
            (b"/run/lakebase/127.0.0.1:5000/3f", None),
            (b"", None),
        ];
        for (name, expected) in table {
            assert_eq!(expected.map(str::to_owned), client(name).map(|client| client.to_string()), "{name:?}");
        }
    }

    #[test]
    fn only_sockets_in_the_directory_take_handed_over_connections() {
        for (name, expected) in
            [("/data/in/.s.PGSQL.1", true), ("/data/inner/.s.PGSQL.1", false), ("/data/run/.s.PGSQL.1", false)]
        {
            assert_eq!(expected, is_in(b"/data/in", name.as_bytes()), "{name}");
        }
    }

    #[test]
    fn filled_in_address_equals_the_kernels() {
        for text in ["127.0.0.1:5000", "[::1]:5000"] {
            let listener = std::net::TcpListener::bind(text.replace("5000", "0")).unwrap();
            let port = listener.local_addr().unwrap().port();
            let expected: SocketAddr = text.replace("5000", &port.to_string()).parse().unwrap();
            let (mut mine, mut its) = (AnyAddress::zeroed(), AnyAddress::zeroed());
            let (mut my_length, mut its_length) = (0, ANY_ADDRESS_BYTES);
            // SAFETY: room for any address, all of it filled with zeros before.
            let (mine, its) = unsafe {
                fill_in(expected, mine.as_mut_ptr().cast(), &raw mut my_length, ANY_ADDRESS_BYTES);
                use std::os::fd::AsRawFd;
                real::getsockname(listener.as_raw_fd(), its.as_mut_ptr().cast(), &raw mut its_length);
                let bytes =
                    |address: &AnyAddress, length| from_raw_parts(address.as_ptr().cast::<u8>(), length as usize);
                (bytes(&mine, my_length), bytes(&its, its_length))
            };
            assert_eq!(its, mine);
        }
    }
}
