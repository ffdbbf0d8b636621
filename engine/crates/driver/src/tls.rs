//! TLS over a TCP stream. rustls does the cryptography without any I/O; both halves of a connection share its session.

use std::{
    cell::{Cell, RefCell},
    io::{self, BufRead, IoSlice, Write},
};

use compio::net::TcpStream;

use crate::{
    Event,
    connection::{receive, send, send_slices_now},
    file::Bytes,
};

/// Least and most ciphertext per receive: enough for a heartbeat on an idle connection, and sixteen records of maximum size. The
/// length follows the traffic, so that a thousand idle connections need little memory.
const RECEIVE_BYTES: (usize, usize) = (4 << 10, 256 << 10);

/// Plaintext that is encrypted before its ciphertext is sent. Limits the memory of rustls.
const ENCRYPT_BYTES: usize = 256 << 10;

/// State that both halves of a connection share.
pub(crate) struct Tls {
    session: RefCell<rustls::Connection>,
    /// `received[consumed..]` is ciphertext that was not passed to rustls yet.
    received: RefCell<Vec<u8>>,
    consumed: Cell<usize>,
    /// Length of the next receive.
    receive_bytes: Cell<usize>,
    /// Bytes of plaintext passed to rustls since ciphertext was last taken out.
    unsent: Cell<usize>,
    /// Whether a task is sending ciphertext. Records must be sent in the order in which rustls made them.
    sending: Cell<bool>,
    /// The future of a sender was dropped in the middle of a record. Nothing can be sent any more.
    cut: Cell<bool>,
    idle: Event,
}

/// Marks the end of sending, even if the sending future is dropped.
struct Sending<'a> {
    tls: &'a Tls,
    finished: bool,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.tls.sending.set(false);
        if !self.finished {
            self.tls.cut.set(true);
        }
        self.tls.idle.set();
    }
}

/// Lets rustls send its records from where they are. Takes 0 bytes if the socket's buffer is full.
struct Direct<'a>(&'a TcpStream);

impl Write for Direct<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        send_slices_now(self.0, slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl Tls {
    pub(crate) fn new(mut session: rustls::Connection, received: Vec<u8>) -> Self {
        // We limit the buffer ourselves, to `ENCRYPT_BYTES` at a time.
        session.set_buffer_limit(None);
        Self {
            session: RefCell::new(session),
            received: RefCell::new(received),
            consumed: Cell::new(0),
            receive_bytes: Cell::new(RECEIVE_BYTES.0),
            unsent: Cell::new(0),
            sending: Cell::new(false),
            cut: Cell::new(false),
            idle: Event::new(),
        }
    }

    /// The session, and received ciphertext that was not processed yet.
    pub(crate) fn into_parts(self) -> (rustls::Connection, Vec<u8>) {
        let mut received = self.received.into_inner();
        received.drain(..self.consumed.get());
        (self.session.into_inner(), received)
    }

    pub(crate) fn peer_certificate(&self) -> Option<Vec<u8>> {
        Some(self.session.borrow().peer_certificates()?.first()?.to_vec())
    }

    pub(crate) async fn handshake(&self, stream: &TcpStream) -> io::Result<()> {
        loop {
            self.flush(stream).await?;
            if !self.session.borrow().is_handshaking() {
                return Ok(());
            }
            if !self.process(stream).await? && self.fill(stream).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Appends plaintext to `buffer`, up to its capacity. Returns 0 if the peer has closed the connection properly.
    pub(crate) async fn read(&self, stream: &TcpStream, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let before = buffer.len();
        loop {
            let closed = self.take_plaintext(buffer)?;
            let room = buffer.len() < buffer.capacity();
            if room && !closed && self.process(stream).await? {
                continue;
            }
            if self.session.borrow().wants_write() {
                self.flush(stream).await?;
            }
            if buffer.len() > before || closed {
                return Ok(buffer.len() - before);
            }
            if self.fill(stream).await? == 0 {
                // Without a `close_notify` message, an attacker may have cut the stream.
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Encrypts `buffers` and sends them in order. Adjacent buffers share TLS records, since small records cost as much as large
    /// ones.
    pub(crate) async fn write<B: Bytes>(&self, stream: &TcpStream, buffers: &[B]) -> io::Result<()> {
        let mut some = Vec::new();
        let mut bytes = 0;
        for chunk in buffers.iter().flat_map(|buffer| buffer.bytes().chunks(ENCRYPT_BYTES)) {
            if bytes + chunk.len() > ENCRYPT_BYTES {
                self.encrypt(&some)?;
                some.clear();
                bytes = 0;
                if self.unsent.get() >= ENCRYPT_BYTES / 2 {
                    self.flush(stream).await?;
                }
            }
            some.push(IoSlice::new(chunk));
            bytes += chunk.len();
        }
        self.encrypt(&some)?;
        self.flush(stream).await
    }

    fn encrypt(&self, chunks: &[IoSlice<'_>]) -> io::Result<()> {
        let total: usize = chunks.iter().map(|chunk| chunk.len()).sum();
        if total > 0 {
            let count = self.session.borrow_mut().writer().write_vectored(chunks)?;
            assert_eq!(count, total, "rustls takes all without a buffer limit");
            self.unsent.set(self.unsent.get() + count);
        }
        Ok(())
    }

    /// Tells the peer that no more data follows.
    pub(crate) async fn close(&self, stream: &TcpStream) -> io::Result<()> {
        self.session.borrow_mut().send_close_notify();
        self.flush(stream).await
    }

    /// Moves decrypted bytes to `buffer`, up to its capacity. Returns true if the peer has closed the connection properly.
    fn take_plaintext(&self, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let mut session = self.session.borrow_mut();
        let mut reader = session.reader();
        while buffer.len() < buffer.capacity() {
            let count = match reader.fill_buf() {
                Ok([]) => return Ok(true),
                Ok(chunk) => {
                    let count = chunk.len().min(buffer.capacity() - buffer.len());
                    buffer.extend_from_slice(&chunk[..count]);
                    count
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            };
            reader.consume(count);
        }
        Ok(false)
    }

    /// Passes received ciphertext to rustls. Returns false if there is none.
    async fn process(&self, stream: &TcpStream) -> io::Result<bool> {
        let result = {
            let received = self.received.borrow();
            let mut rest = &received[self.consumed.get()..];
            if rest.is_empty() {
                return Ok(false);
            }
            let mut session = self.session.borrow_mut();
            session.read_tls(&mut rest)?;
            self.consumed.set(received.len() - rest.len());
            session.process_new_packets()
        };
        if let Err(error) = result {
            // Try to send the TLS alert to the peer. If that fails too, the first error still matters more.
            let _ = self.flush(stream).await;
            return Err(invalid(error));
        }
        Ok(true)
    }

    /// Receives ciphertext. Returns 0 at the end of the stream.
    async fn fill(&self, stream: &TcpStream) -> io::Result<usize> {
        let mut buffer = self.received.take();
        debug_assert_eq!(buffer.len(), self.consumed.get(), "ciphertext is received only when none is left");
        buffer.clear();
        self.consumed.set(0);
        let wanted = self.receive_bytes.get();
        if buffer.capacity() > 2 * wanted {
            buffer = Vec::new();
        }
        buffer.reserve_exact(wanted);
        let (result, buffer) = receive(stream, buffer).await;
        if buffer.len() == buffer.capacity() {
            self.receive_bytes.set((wanted * 4).min(RECEIVE_BYTES.1));
        } else if buffer.len() < wanted / 16 {
            self.receive_bytes.set((wanted / 2).max(RECEIVE_BYTES.0));
        }
        self.received.replace(buffer);
        result
    }

    /// Sends the ciphertext that rustls has produced so far. Waits if another task is sending.
    async fn flush(&self, stream: &TcpStream) -> io::Result<()> {
        self.idle.until(|| (!self.sending.get()).then_some(())).await;
        if self.cut.get() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.sending.set(true);
        let mut sending = Sending { tls: self, finished: false };
        loop {
            let mut output = Vec::new();
            {
                let mut session = self.session.borrow_mut();
                while session.wants_write() && session.write_tls(&mut Direct(stream))? > 0 {}
                // The rest has to wait for room, in a buffer that the runtime can own.
                while session.wants_write() {
                    session.write_tls(&mut output)?;
                }
                self.unsent.set(0);
            }
            if output.is_empty() {
                sending.finished = true;
                return Ok(());
            }
            send(stream, vec![output]).await.0?;
        }
    }
}
