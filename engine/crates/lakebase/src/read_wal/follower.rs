//! A blocking client of a safekeeper's replication port, the only one that serves archived WAL
//! (`docs/formats/replication-protocol.md`). Knows nothing about records.

use std::{
    io::{self, BufReader, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    time::{Duration, Instant},
};

use identity::Tls;
use pgtypes::{LogId, Lsn};
use rustls::{ClientConnection, StreamOwned, pki_types::ServerName};

use super::Outcome;

const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// A safekeeper that is frozen, or lacks the newest commits, is given up after this silence.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);
/// One that waits for its archive sends only keepalives, and is given up after this time without WAL.
const ARCHIVE_LIMIT: Duration = Duration::from_secs(120);
/// A safekeeper sends at most 128 KiB of WAL in a message.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
const SSL_REQUEST: u32 = 80_877_103;
const PROTOCOL_VERSION: u32 = 3 << 16;
/// In `XLogData`, the positions and the time between the type and the WAL.
const DATA_HEADER_BYTES: usize = 24;
/// In a standby's status, the positions, the time and the flag behind the type. Zeros confirm nothing.
const STATUS_BYTES: usize = 33;

pub(super) struct Follower {
    stream: BufReader<StreamOwned<ClientConnection, TcpStream>>,
    /// That of the last message.
    body: Vec<u8>,
}

impl Follower {
    /// Logs in with the certificate. `address` is `HOST:PORT`, and the safekeeper's certificate must have that host.
    pub fn connect(address: &str, log: LogId, tls: &Tls) -> Outcome<Follower> {
        let mut socket = open_socket(address).map_err(|error| format!("{address}: {error}"))?;
        socket.write_all(&with_length(&SSL_REQUEST.to_be_bytes()))?;
        let mut answer = [0];
        socket.read_exact(&mut answer).map_err(explained)?;
        if answer != *b"S" {
            return Err(format!("{address} offers no TLS").into());
        }
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let session = ClientConnection::new(tls.client_config(), ServerName::try_from(host.to_owned())?)?;
        let mut follower = Follower { stream: BufReader::new(StreamOwned::new(session, socket)), body: Vec::new() };
        let parameters = format!(
            "user\0lakebase\0replication\0true\0application_name\0lakebase history\0options\0-c lakebase.log={log}\0\0"
        );
        follower.send(b"", &[&PROTOCOL_VERSION.to_be_bytes(), parameters.as_bytes()].concat())?;
        follower.read_row()?;
        Ok(follower)
    }

    /// The position up to which this safekeeper knows the log to be committed.
    pub fn log_end(&mut self) -> Outcome<Lsn> {
        Ok(self.query("IDENTIFY_SYSTEM", 2)?.parse()?)
    }

    pub fn segment_bytes(&mut self) -> Outcome<u64> {
        let text = self.query("SHOW wal_segment_size", 0)?;
        let in_unit = |unit, shift| Some(text.strip_suffix(unit)?.parse::<u64>().ok()? << shift);
        let bytes = in_unit("MB", 20u8).or_else(|| in_unit("GB", 30)).filter(|bytes| wal::segment_bytes_valid(*bytes));
        Ok(bytes.ok_or_else(|| format!("{text:?} is no size of a segment"))?)
    }

    /// Passes on the bytes `[begin, end)`. A log is one sequence of bytes, so its newest timeline leads to all of it.
    pub fn stream(&mut self, begin: Lsn, end: Lsn, mut take: impl FnMut(&[u8]) -> Outcome<()>) -> Outcome<()> {
        self.send(b"Q", format!("START_REPLICATION {begin}\0").as_bytes())?;
        let (mut at, mut last_wal) = (begin, Instant::now());
        while at < end {
            match (self.receive()?, self.body.split_first()) {
                (b'W', _) => {}
                (b'd', Some((b'w', data))) if data.len() >= DATA_HEADER_BYTES && data[..8] == at.0.to_be_bytes() => {
                    let wal = &data[DATA_HEADER_BYTES..];
                    let length = end.bytes_since(at).min(wal.len() as u64);
                    take(&wal[..length as usize])?;
                    (at, last_wal) = (at.advance(length), Instant::now());
                }
                (b'd', Some((b'k', _))) if last_wal.elapsed() < ARCHIVE_LIMIT => {
                    self.send(b"d", &[&b"r"[..], &[0; STATUS_BYTES]].concat())?;
                }
                _ => return Err(format!("the safekeeper has sent no WAL from {at} on").into()),
            }
        }
        self.send(b"c", b"")?;
        self.read_row().map(drop)
    }

    /// Returns one column of a command's only row.
    fn query(&mut self, command: &str, column: usize) -> Outcome<String> {
        self.send(b"Q", format!("{command}\0").as_bytes())?;
        let row = self.read_row()?;
        let mut rest = row.get(2..);
        let mut values = std::iter::from_fn(|| {
            let (length, data) = rest?.split_first_chunk()?;
            let (value, behind) = data.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            rest = Some(behind);
            Some(value)
        });
        let value = values.nth(column).ok_or_else(|| format!("the safekeeper has not answered {command}"))?;
        Ok(String::from_utf8_lossy(value).into_owned())
    }

    /// Reads until the safekeeper is ready for a command. Returns the last `DataRow`, or nothing.
    fn read_row(&mut self) -> Outcome<Vec<u8>> {
        let mut row = Vec::new();
        loop {
            match self.receive()? {
                b'Z' => return Ok(row),
                b'D' => row.clone_from(&self.body),
                b'R' if self.body != [0; 4] => return Err("the safekeeper does not accept the certificate".into()),
                _ => {}
            }
        }
    }

    /// Reads a message into `body`, and returns its type. An `ErrorResponse` is an error.
    fn receive(&mut self) -> Outcome<u8> {
        let mut header = [0; 5];
        self.stream.read_exact(&mut header).map_err(explained)?;
        let [kind, length @ ..] = header;
        let length = (u32::from_be_bytes(length) as usize).checked_sub(4).filter(|it| *it <= MESSAGE_BYTES_MAX);
        self.body.resize(length.ok_or("the safekeeper has sent a message of an impossible length")?, 0);
        self.stream.read_exact(&mut self.body).map_err(explained)?;
        if kind == b'E' {
            let message = self.body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(b"M"));
            return Err(String::from_utf8_lossy(message.unwrap_or(&self.body)).into());
        }
        Ok(kind)
    }

    fn send(&mut self, kind: &[u8], body: &[u8]) -> io::Result<()> {
        let stream = self.stream.get_mut();
        stream.write_all(&[kind, &with_length(body)].concat()).and_then(|()| stream.flush()).map_err(explained)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        // Without `Terminate`, the safekeeper would log a broken connection. A frozen one would not finish the handshake.
        if !self.stream.get_ref().conn.is_handshaking() {
            let _already_broken = self.send(b"X", b"");
        }
    }
}

fn open_socket(address: &str) -> io::Result<TcpStream> {
    let mut socket = Err(io::ErrorKind::AddrNotAvailable.into());
    for address in address.to_socket_addrs()? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_LIMIT));
    }
    let socket = socket?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(SILENCE_LIMIT))?;
    socket.set_write_timeout(Some(SILENCE_LIMIT))?;
    Ok(socket)
}

fn with_length(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

fn explained(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other(format!("the safekeeper was silent for {SILENCE_LIMIT:?}")),
        io::ErrorKind::UnexpectedEof => io::Error::other("the safekeeper has closed the connection"),
        _ => error,
    }
}
