//! The client's side of a new connection: connects, checks the server's certificate, and sends the greeting.

use std::{io, time::Duration};

use driver::Connection;
use identity::{Call, Caller, NotAllowed, Role, Tls};
use pgtypes::LogId;

/// The server that a client means to reach, and how long the client waits for it.
pub struct Destination<'a> {
    /// `host:port`. The server's certificate must be valid for the host.
    pub address: &'a str,
    /// The role that the server's certificate must name.
    pub role: Role,
    /// The log that the server's certificate must cover.
    pub log: LogId,
    /// The call that the client is about to make; the error for a server of another role names it.
    pub call: Call,
    /// Time limit for resolving the host and connecting.
    pub connect_limit: Duration,
    /// Time limit for the TLS handshake. The kernel of a frozen server still accepts connections.
    pub handshake_limit: Duration,
}

/// Connects to `destination` and sends the encoded greeting `hello`. Without `tls`, the server's identity is not checked.
///
/// # Errors
/// [`io::Error`] if the server cannot be reached in time or the handshake fails; [`NotAllowed`] if its certificate names another
/// role, lakebase or branch.
pub async fn connect<E>(destination: Destination<'_>, tls: Option<&Tls>, hello: Vec<u8>) -> Result<Connection, E>
where
    E: From<io::Error> + From<NotAllowed>,
{
    let Destination { address, role, log, call, connect_limit, handshake_limit } = destination;
    let mut connection = driver::connect(address, connect_limit).await?;
    if let Some(tls) = tls {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let handshake = connection.upgrade_client(tls.client_config(), host);
        let late = || io::Error::new(io::ErrorKind::TimedOut, format!("no TLS handshake within {handshake_limit:?}"));
        connection = driver::timeout(handshake_limit, handshake).await.ok_or_else(late)??;
        Caller::of_certificate(connection.peer_certificate().as_deref())?.expect_server(role, log, call)?;
    }
    connection.write_all(hello).await.0?;
    Ok(connection)
}
