//! Identities and permissions: certificates, roles, calls, TLS configurations.
//!
//! A certificate names a lakebase, a role, a member, and perhaps a branch ([`Peer`]). [`allowed`] implements the table in
//! `docs/reference/certificates.md`.
//! [`Tls`] has the rustls configurations and reloads them when their files change. [`ca`] is a certificate authority for
//! development.
//!
//! It promises that a certificate is authorized only for the calls of its role, in its own lakebase and branch. It may not touch sockets
//! (`driver` and `admin` run the handshakes), or know what is in a log.

pub mod ca;
mod call;
mod peer;
mod tls;

pub use call::{Call, Caller, NotAllowed, Scope, allowed};
pub use peer::{Peer, PeerError, Role, peer_of};
pub use tls::{FollowerTls, Tls, TlsError, TlsFiles, install_tls_provider};
