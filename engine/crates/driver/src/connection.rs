//! TCP connections, plain or with TLS.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    os::fd::{AsFd, AsRawFd, OwnedFd},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use compio::{
    BufResult,
    buf::{IntoInner, IoBuf},
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
};
use rustls::pki_types::ServerName;

use crate::{
    clock::timeout,
    file::{Bytes, Owned},
    tls::Tls,
};

/// Seconds without traffic until the kernel sends a keepalive probe, seconds between probes, and their number. With these, a peer
/// whose machine is gone is noticed after a minute. But while sent data is unacknowledged, the kernel sends no probes, and gives
/// up only after 15 minutes: code that sends all the time needs its own time limit for answers.
const KEEPALIVE: [(i32, i32); 3] = [(libc::TCP_KEEPIDLE, 30), (libc::TCP_KEEPINTVL, 10), (libc::TCP_KEEPCNT, 3)];

/// How long [`bind`] retries if the port is in use. After a process was killed and reaped, the kernel needs some milliseconds
/// more to free its io_uring, and with it the listening sockets. The restarted process may be faster than that.
const TAKEN_LIMIT: Duration = Duration::from_secs(2);

/// Opens a listening socket on `address` (`host:port`; with port 0 the system chooses a port). Works outside of a core. Blocks:
/// meant for the start of a process.
///
/// # Errors
/// The address does not belong to this machine, or is in use.
pub fn bind(address: &str) -> io::Result<std::net::TcpListener> {
    let begun = std::time::Instant::now();
    loop {
        match std::net::TcpListener::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && begun.elapsed() < TAKEN_LIMIT => {
                std::thread::sleep(Duration::from_millis(10));
            }
            result => {
                return result
                    .map_err(|error| io::Error::new(error.kind(), format!("cannot listen on {address}: {error}")));
            }
        }
    }
}

/// A listening socket that belongs to this core.
pub struct Listener(TcpListener);

impl Listener {
    /// Listens on `address` (`host:port`).
    ///
    /// # Errors
    /// Those of [`bind`].
    pub fn listen(address: &str) -> io::Result<Self> {
        Self::attach(bind(address)?)
    }

    /// Uses a socket that [`bind`] has opened.
    ///
    /// # Errors
    /// The I/O driver refuses the socket.
    pub fn attach(socket: std::net::TcpListener) -> io::Result<Self> {
        socket.set_nonblocking(false)?;
        Ok(Self(TcpListener::from_std(socket)?))
    }

    /// The address that the socket listens on.
    ///
    /// # Errors
    /// Those of `getsockname(2)`.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Waits for the next connection. Dropping the future may close a connection that has just arrived.
    ///
    /// # Errors
    /// Those of `accept(2)`. The listener stays usable. If the process has no free file descriptors, the caller must pause before
    /// the next call.
    pub async fn accept(&self) -> io::Result<Connection> {
        let (stream, _) = self.0.accept().await?;
        Connection::new(stream)
    }
}

/// Connects to `address` (`host:port`; the name is resolved) within `limit`.
///
/// # Errors
/// The name cannot be resolved, the peer refuses, or `TimedOut`.
pub async fn connect(address: &str, limit: Duration) -> io::Result<Connection> {
    match timeout(limit, TcpStream::connect(address)).await {
        Some(result) => Connection::new(result?),
        None => Err(io::Error::new(io::ErrorKind::TimedOut, format!("no connection to {address} within {limit:?}"))),
    }
}

/// Receives into the spare capacity of `buffer`, after its current content.
pub(crate) async fn receive(stream: &TcpStream, buffer: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
    let start = buffer.len();
    if start == buffer.capacity() {
        return (Err(io::Error::new(io::ErrorKind::InvalidInput, "no room in the buffer")), buffer);
    }
    let BufResult(result, slice) = (&mut &*stream).read(buffer.slice(start..)).await;
    (result, slice.into_inner())
}

/// Most buffers in one `sendmsg(2)`. The kernel allows 1,024.
const BUFFERS_MAX: usize = 512;

/// After this many bytes, other tasks of the core get their turn: half a millisecond.
const TURN_BYTES: usize = 1 << 20;

/// Sends as much of `buffers`, without their first `skip` bytes, as fits into the socket's buffer. Returns 0 if that is full.
///
/// Nearly everything that we send fits. io_uring would need two system calls instead of one: for the request and for its result.
fn send_now<B: Bytes>(stream: &TcpStream, buffers: &[B], mut skip: usize) -> io::Result<usize> {
    let mut slices = Vec::with_capacity(buffers.len().min(BUFFERS_MAX));
    for buffer in buffers.iter().map(Bytes::bytes) {
        if skip >= buffer.len() {
            skip -= buffer.len();
            continue;
        }
        slices.push(IoSlice::new(&buffer[std::mem::take(&mut skip)..]));
        if slices.len() == BUFFERS_MAX {
            break;
        }
    }
    send_slices_now(stream, &slices)
}

/// Like [`send_now`], for at most [`BUFFERS_MAX`] slices.
pub(crate) fn send_slices_now(stream: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
    // SAFETY: all-zero bytes are a message without address, buffers and control data.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = slices.as_ptr().cast_mut().cast();
    message.msg_iovlen = slices.len() as _;
    loop {
        // SAFETY: an `IoSlice` is an `iovec`; they and what they lead to are valid during the call.
        let sent =
            unsafe { libc::sendmsg(stream.as_raw_fd(), &raw const message, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) };
        if let Ok(sent) = usize::try_from(sent) {
            return Ok(sent);
        }
        let error = io::Error::last_os_error();
        match error.kind() {
            io::ErrorKind::Interrupted => {}
            io::ErrorKind::WouldBlock => return Ok(0),
            _ => return Err(error),
        }
    }
}

/// Sends all of `buffers`, in order.
pub(crate) async fn send<B: Bytes>(stream: &TcpStream, mut buffers: Vec<B>) -> (io::Result<()>, Vec<B>) {
    let total: usize = buffers.iter().map(|buffer| buffer.bytes().len()).sum();
    let (mut sent, mut turn) = (0, 0);
    while sent < total {
        let taken = if turn < TURN_BYTES { send_now(stream, &buffers, sent) } else { Ok(0) };
        match taken {
            // The socket's buffer is full: let the runtime wait for room, and send the next buffer.
            Ok(0) => {
                turn = 0;
                let (mut number, mut skip) = (0, sent);
                while skip >= buffers[number].bytes().len() {
                    skip -= buffers[number].bytes().len();
                    number += 1;
                }
                let buffer = Owned(buffers.swap_remove(number));
                let BufResult(result, slice) = (&mut &*stream).write(buffer.slice(skip..)).await;
                buffers.push(slice.into_inner().0);
                // Put the buffer back to its place, and the last buffer, which took this place, back to the end.
                let last = buffers.len() - 1;
                buffers.swap(number, last);
                match result {
                    Ok(0) => return (Err(io::ErrorKind::WriteZero.into()), buffers),
                    Ok(count) => sent += count,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return (Err(error), buffers),
                }
            }
            Ok(count) => {
                sent += count;
                turn += count;
            }
            Err(error) => return (Err(error), buffers),
        }
    }
    (Ok(()), buffers)
}

/// A connection before it is split into its halves.
pub struct Connection {
    reader: Reader,
    writer: Writer,
}

pub struct Reader {
    stream: TcpStream,
    tls: Option<Rc<Tls>>,
}

pub struct Writer {
    stream: TcpStream,
    tls: Option<Rc<Tls>>,
}

/// Closes a connection from another task: a waiting read returns.
#[derive(Clone)]
pub struct Closer(TcpStream);

impl Closer {
    /// Closes both directions.
    pub fn close(&self) {
        // SAFETY: no pointers; the descriptor is open while `self` lives.
        let result = unsafe { libc::shutdown(self.0.as_raw_fd(), libc::SHUT_RDWR) };
        // ENOTCONN: the peer has closed the connection already.
        debug_assert!(result == 0 || io::Error::last_os_error().raw_os_error() == Some(libc::ENOTCONN));
    }
}

/// A connection that can be sent to the core of another thread.
pub struct Detached {
    socket: OwnedFd,
    tls: Option<(rustls::Connection, Vec<u8>)>,
}

impl Detached {
    /// Attaches the connection to the current core.
    ///
    /// # Errors
    /// The I/O driver refuses the socket.
    pub fn attach(self) -> io::Result<Connection> {
        let socket = std::net::TcpStream::from(self.socket);
        // For a non-blocking socket, io_uring would return EAGAIN. The polling driver makes the socket non-blocking again itself.
        socket.set_nonblocking(false)?;
        let tls = self.tls.map(|(session, received)| Rc::new(Tls::new(session, received)));
        Ok(Connection::with(TcpStream::from_std(socket)?, tls))
    }
}

impl Connection {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let set = |level, option, value: i32| {
            // SAFETY: four readable bytes, the size that these options have.
            let result = unsafe {
                libc::setsockopt(stream.as_raw_fd(), level, option, (&raw const value).cast(), size_of::<i32>() as u32)
            };
            if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
        };
        set(libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1)?;
        for (option, value) in KEEPALIVE {
            set(libc::IPPROTO_TCP, option, value)?;
        }
        Ok(Self::with(stream, None))
    }

    fn with(stream: TcpStream, tls: Option<Rc<Tls>>) -> Self {
        Self { reader: Reader { stream: stream.clone(), tls: tls.clone() }, writer: Writer { stream, tls } }
    }

    /// The address of the peer.
    ///
    /// # Errors
    /// The other side has closed the connection already.
    pub fn peer_address(&self) -> io::Result<SocketAddr> {
        self.reader.stream.peer_addr()
    }

    /// Splits the connection into its halves, which two tasks can use.
    pub fn into_split(self) -> (Reader, Writer) {
        (self.reader, self.writer)
    }

    /// See [`Reader::read`].
    ///
    /// # Errors
    /// Those of [`Reader::read`].
    pub async fn read(&mut self, buffer: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        self.reader.read(buffer).await
    }

    /// See [`Writer::write_all`].
    ///
    /// # Errors
    /// Those of [`Writer::write_all`].
    pub async fn write_all(&mut self, buffer: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        self.writer.write_all(buffer).await
    }

    /// A handle that closes this connection from another task.
    pub fn closer(&self) -> Closer {
        Closer(self.reader.stream.clone())
    }

    /// The certificate of the peer (DER), if the connection uses TLS and the peer has sent one.
    pub fn peer_certificate(&self) -> Option<Vec<u8>> {
        self.reader.tls.as_ref()?.peer_certificate()
    }

    pub fn is_encrypted(&self) -> bool {
        self.reader.tls.is_some()
    }

    /// Accepts a TLS handshake on an unencrypted connection. To limit its time, drop the future.
    ///
    /// # Errors
    /// The peer does not speak TLS, its certificate is refused, or it closed the connection.
    ///
    /// # Panics
    /// If the connection is encrypted already.
    pub async fn upgrade_server(self, config: Arc<rustls::ServerConfig>) -> io::Result<Self> {
        let session = rustls::ServerConnection::new(config).map_err(io::Error::other)?;
        self.upgrade(session.into()).await
    }

    /// Begins a TLS handshake on an unencrypted connection. The server's certificate must be valid for `server_name` (a DNS name
    /// or an IP address). To limit its time, drop the future.
    ///
    /// # Errors
    /// Those of [`Connection::upgrade_server`]; `InvalidInput` if `server_name` is neither a DNS name nor an IP address.
    ///
    /// # Panics
    /// If the connection is encrypted already.
    pub async fn upgrade_client(self, config: Arc<rustls::ClientConfig>, server_name: &str) -> io::Result<Self> {
        let name = ServerName::try_from(server_name.to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let session = rustls::ClientConnection::new(config, name).map_err(io::Error::other)?;
        self.upgrade(session.into()).await
    }

    async fn upgrade(self, session: rustls::Connection) -> io::Result<Self> {
        assert!(!self.is_encrypted(), "TLS inside TLS");
        let tls = Tls::new(session, Vec::new());
        tls.handshake(&self.reader.stream).await?;
        Ok(Self::with(self.writer.stream, Some(Rc::new(tls))))
    }

    /// Detaches the connection from this core.
    ///
    /// # Errors
    /// The process has no free file descriptors.
    pub fn detach(self) -> io::Result<Detached> {
        let Self { reader, writer } = self;
        // Duplicate the descriptor, since this core's I/O driver closes its own.
        let socket = reader.stream.as_fd().try_clone_to_owned()?;
        drop(reader);
        let tls = writer.tls.map(|tls| match Rc::try_unwrap(tls) {
            Ok(tls) => tls.into_parts(),
            Err(_) => unreachable!("only the two halves share it, and both are here"),
        });
        Ok(Detached { socket, tls })
    }
}

impl Reader {
    /// Appends received bytes to `buffer`, up to its capacity, which must be larger than its length. Returns 0 at the end of the
    /// stream.
    ///
    /// If the connection is read again later, the future must not be dropped.
    ///
    /// # Errors
    /// Those of `recv(2)`. With TLS also invalid records (`InvalidData`), and an end without a TLS close message
    /// (`UnexpectedEof`).
    pub async fn read(&mut self, mut buffer: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        match &self.tls {
            None => receive(&self.stream, buffer).await,
            Some(_) if buffer.len() == buffer.capacity() => {
                (Err(io::Error::new(io::ErrorKind::InvalidInput, "no room in the buffer")), buffer)
            }
            Some(tls) => (tls.read(&self.stream, &mut buffer).await, buffer),
        }
    }

    /// A handle that closes this connection from another task.
    pub fn closer(&self) -> Closer {
        Closer(self.stream.clone())
    }
}

impl Writer {
    /// Sends all of `buffer`.
    ///
    /// # Errors
    /// Those of `send(2)`. The connection cannot be used any more.
    pub async fn write_all(&mut self, buffer: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        match &self.tls {
            None => {
                let (result, mut buffers) = send(&self.stream, vec![buffer]).await;
                (result, buffers.pop().unwrap_or_default())
            }
            Some(tls) => {
                let buffers = [buffer];
                let result = tls.write(&self.stream, &buffers).await;
                let [buffer] = buffers;
                (result, buffer)
            }
        }
    }

    /// Sends all of `buffers` in order, with as few system calls as possible.
    ///
    /// # Errors
    /// Those of [`Writer::write_all`].
    pub async fn write_vectored<B: Bytes>(&mut self, buffers: Vec<B>) -> (io::Result<()>, Vec<B>) {
        match &self.tls {
            None => send(&self.stream, buffers).await,
            Some(tls) => (tls.write(&self.stream, &buffers).await, buffers),
        }
    }

    /// Tells the peer that no more data follows. Reading remains possible.
    ///
    /// # Errors
    /// Those of [`Writer::write_all`].
    pub async fn shutdown(&mut self) -> io::Result<()> {
        if let Some(tls) = &self.tls {
            tls.close(&self.stream).await?;
        }
        self.stream.shutdown().await
    }

    /// A handle that closes this connection from another task.
    pub fn closer(&self) -> Closer {
        Closer(self.stream.clone())
    }
}
