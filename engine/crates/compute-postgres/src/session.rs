//! A session with PostgreSQL on a Unix socket that asks for no password: the simple query protocol, and nothing else.
//!
//! Names, statements and values are bytes, since each database has an encoding of its own.

use std::{
    io::{self, ErrorKind, Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    time::{Duration, Instant},
};

/// How often the [`Watch`] is called while PostgreSQL is silent.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A longer message, such as a row, ends the session.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
const PROTOCOL_VERSION: u32 = 3 << 16;
/// OID of the type `boolean`.
const BOOLEAN: u32 = 16;

/// Called before each read, also while PostgreSQL is silent; returns a reason to stop waiting, if there is one.
pub type Watch<'a> = Box<dyn Fn() -> Option<String> + 'a>;

pub struct Session<'a> {
    stream: UnixStream,
    watch: Watch<'a>,
}

/// A column of a result.
#[derive(PartialEq, Eq, Debug)]
pub struct Column {
    pub name: String,
    pub is_boolean: bool,
}

/// A row of a result.
pub struct Row<'a> {
    /// Number of the statement that returned the row, from 1.
    pub statement: u32,
    pub columns: &'a [Column],
    /// As text; `None` for null.
    pub values: Vec<Option<&'a [u8]>>,
}

/// Why a login or a statement failed.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    #[error("connection to PostgreSQL: {0}")]
    Io(#[from] io::Error),
    /// PostgreSQL's message. The session can go on.
    #[error("{message}")]
    Refused { sql_state: String, message: String },
    #[error("PostgreSQL asks for a password")]
    Password,
    /// PostgreSQL's last message, or the reason of the [`Watch`].
    #[error("{0}")]
    Ended(String),
    #[error("PostgreSQL sent a row of more than {} MiB", MESSAGE_BYTES_MAX >> 20)]
    TooLong,
    #[error("PostgreSQL sent an unexpected message")]
    Unexpected,
}

impl<'a> Session<'a> {
    /// Logs in. `parameters` are `user`, `database`, and settings, which override those of the role and the database.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub fn open(socket: &Path, parameters: &[(&str, &[u8])], watch: Watch<'a>) -> Result<Self, SessionError> {
        let mut session = Session { stream: crate::sockets::connect(socket)?, watch };
        session.stream.set_read_timeout(Some(POLL_INTERVAL))?;
        let mut startup = PROTOCOL_VERSION.to_be_bytes().to_vec();
        for (name, value) in parameters {
            startup.extend([name.as_bytes(), b"\0", value, b"\0"].concat());
        }
        session.send(b"", &startup)?;
        session.read_results(|_| {})?;
        Ok(session)
    }

    /// Returns the rows of a query with `N` columns. A null is returned as empty.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub fn query<const N: usize>(&mut self, sql: impl AsRef<[u8]>) -> Result<Vec<[Vec<u8>; N]>, SessionError> {
        let mut rows: Vec<Vec<Vec<u8>>> = Vec::new();
        self.run(sql, |row| rows.push(row.values.iter().map(|value| value.unwrap_or_default().to_vec()).collect()))?;
        rows.into_iter().map(|row| row.try_into().map_err(|_| SessionError::Unexpected)).collect()
    }

    /// Runs each statement that a query returns, like `\gexec` of psql.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub fn run_generated(&mut self, sql: &str) -> Result<(), SessionError> {
        self.query(sql)?.into_iter().try_for_each(|[statement]| self.run(statement, |_| {}))
    }

    /// Runs statements, and hands over their rows one by one.
    ///
    /// # Errors
    /// See [`SessionError`].
    pub fn run(&mut self, sql: impl AsRef<[u8]>, on_row: impl FnMut(Row<'_>)) -> Result<(), SessionError> {
        self.send(b"Q", sql.as_ref())?;
        self.read_results(on_row)
    }

    /// Sends whole messages into the stream that the last command has begun, and ends it. Returns when they are handled.
    pub(crate) fn finish_stream(&mut self, messages: &[u8]) -> Result<(), SessionError> {
        self.stream.write_all(&[messages, b"c\0\0\0\x04"].concat())?;
        self.read_results(|_| {})
    }

    /// Sends a message whose body ends with a zero byte, which is added here.
    fn send(&mut self, kind: &[u8], body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(4 + body.len() + 1).map_err(io::Error::other)?;
        self.stream.write_all(&[kind, &length.to_be_bytes(), body, b"\0"].concat())
    }

    /// Reads until PostgreSQL is ready for the next query, or begins a replication stream.
    fn read_results(&mut self, mut on_row: impl FnMut(Row<'_>)) -> Result<(), SessionError> {
        let (mut statement, mut columns, mut result) = (1, Vec::new(), Ok(()));
        loop {
            let (kind, body) = self.receive()?;
            match kind {
                b'Z' | b'W' => return result,
                b'T' => columns = parse_columns(&body).ok_or(SessionError::Unexpected)?,
                b'D' => {
                    let values = parse_values(&body).ok_or(SessionError::Unexpected)?;
                    on_row(Row { statement, columns: &columns, values });
                }
                b'C' => statement += 1,
                b'E' if error_field(&body, b'V') == "ERROR" => {
                    let (sql_state, message) = (error_field(&body, b'C'), error_field(&body, b'M'));
                    result = Err(SessionError::Refused { sql_state, message });
                }
                b'E' => return Err(SessionError::Ended(error_field(&body, b'M'))),
                // In these two cases PostgreSQL would wait for input: of COPY, or a password.
                b'G' => self.send(b"f", b"this session has no input")?,
                b'R' if body != [0; 4] => return Err(SessionError::Password),
                _ => {}
            }
        }
    }

    fn receive(&mut self) -> Result<(u8, Vec<u8>), SessionError> {
        let mut header = [0; 5];
        self.fill(&mut header)?;
        let [kind, length @ ..] = header;
        let length = (u32::from_be_bytes(length) as usize).checked_sub(4).ok_or(SessionError::Unexpected)?;
        if length > MESSAGE_BYTES_MAX {
            return Err(SessionError::TooLong);
        }
        let mut body = vec![0; length];
        self.fill(&mut body)?;
        Ok((kind, body))
    }

    fn fill(&mut self, mut buffer: &mut [u8]) -> Result<(), SessionError> {
        while !buffer.is_empty() {
            if let Some(reason) = (self.watch)() {
                return Err(SessionError::Ended(reason));
            }
            match self.stream.read(buffer) {
                Ok(0) => return Err(SessionError::Ended("PostgreSQL has closed the connection".to_owned())),
                Ok(bytes) => buffer = &mut buffer[bytes..],
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// A [`Watch`] that ends a session `limit` from now.
pub(crate) fn within(limit: Duration) -> Watch<'static> {
    let began = Instant::now();
    Box::new(move || (began.elapsed() > limit).then(|| format!("PostgreSQL has not answered within {limit:?}")))
}

/// A value as text for people.
pub fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}

/// A value of an integer column.
///
/// # Errors
/// The value is no number, or negative.
pub fn number(value: &[u8]) -> Result<u64, SessionError> {
    text(value).parse().map_err(|_| SessionError::Unexpected)
}

fn error_field(body: &[u8], letter: u8) -> String {
    text(body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[letter])).unwrap_or_default())
}

/// Parses RowDescription: a count, then for each column its name and 18 bytes, which have the type at 6.
fn parse_columns(body: &[u8]) -> Option<Vec<Column>> {
    let (count, mut rest) = body.split_first_chunk()?;
    let mut columns = Vec::new();
    for _ in 0..u16::from_be_bytes(*count) {
        let end = rest.iter().position(|byte| *byte == 0)?;
        let (fixed, behind) = rest[end + 1..].split_at_checked(18)?;
        columns.push(Column { name: text(&rest[..end]), is_boolean: fixed[6..10] == BOOLEAN.to_be_bytes() });
        rest = behind;
    }
    Some(columns)
}

/// Parses DataRow: a count, then for each value its length (-1: null) and that many bytes.
fn parse_values(body: &[u8]) -> Option<Vec<Option<&[u8]>>> {
    let (count, mut rest) = body.split_first_chunk()?;
    let mut values = Vec::new();
    for _ in 0..u16::from_be_bytes(*count) {
        let (length, behind) = rest.split_first_chunk()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        let (value, behind) = behind.split_at_checked(length.unwrap_or(0))?;
        values.push(length.map(|_| value));
        rest = behind;
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_parsed_and_truncated_ones_refused() {
        let row = b"\0\x02\0\0\0\x01f\xff\xff\xff\xff";
        assert_eq!(Some(vec![Some(&b"f"[..]), None]), parse_values(row));
        assert!((0..row.len()).all(|length| parse_values(&row[..length]).is_none()));
        assert_eq!("42704", error_field(b"SERROR\0C42704\0Mno slot\0\0", b'C'));
        let columns = b"\0\x01ok\0\0\0\0\0\0\0\0\0\0\x10\0\x01\xff\xff\xff\xff\0\0";
        assert_eq!(Some(vec![Column { name: "ok".to_owned(), is_boolean: true }]), parse_columns(columns));
        assert!((0..columns.len()).all(|length| parse_columns(&columns[..length]).is_none()));
    }
}
