//! Messages between a proxy and the library that hand over a client's connection (`docs/formats/handover.md`).

/// Start of the abstract name of the proxy's socket. The client's address follows, then a slash and a unique part.
pub const CLIENT_NAME: &[u8] = b"\0lakebase/";

/// From the proxy, with the client's descriptor: no server has read from this connection yet.
pub const FIRST: u8 = b'F';
/// As [`FIRST`], but a server that has ended had read from the connection: the bytes that it read follow.
pub const AGAIN: u8 = b'A';

/// From the library: this server is starting or stopping and takes no connections now.
pub const WAIT: u8 = b'W';
/// From the library: PostgreSQL has taken the connection and read nothing from it.
pub const TAKEN: u8 = b'T';
/// From the library: PostgreSQL has read from the connection. The number of bytes (two bytes in network order) and the bytes
/// follow.
pub const READ: u8 = b'R';
/// Most bytes that PostgreSQL reads at once (`PQ_RECV_BUFFER_SIZE`, pqcomm.c), and so the longest [`READ`].
pub const READ_BYTES_MAX: usize = 8192;
