//! TLS configurations that are reloaded when their files change.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock, Weak},
    thread,
    time::Duration,
};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion,
    client::Resumption,
    crypto::{CryptoProvider, ring},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use sha2::{Digest, Sha256, Sha384, Sha512};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{Peer, PeerError, Role, Scope, peer_of};

/// How often the files are checked. A new certificate may be used only after this time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const ENGINE_VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];
/// libpq on old distributions supports only TLS 1.2.
const FOLLOWER_VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13, &rustls::version::TLS12];

/// Paths of the PEM files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// Certificates of the authorities that may have issued the certificates of peers.
    pub ca: PathBuf,
    /// Our own certificate, followed by intermediate ones if there are any.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// Why the TLS files cannot be used. The text names the file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// A file is not PEM, or does not contain what it should.
    #[error("{}: {reason}", path.display())]
    Pem { path: PathBuf, reason: String },
    /// Certificate and key do not match, or the authority's certificate cannot be used.
    #[error("{}, {}, {}: do not fit together: {reason}", files.ca.display(), files.certificate.display(), files.key.display())]
    Misfit { files: TlsFiles, reason: String },
    /// Our own certificate has another role, lakebase or branch than this process needs.
    #[error("{}: it names {own}; wanted is {wanted}", path.display())]
    NotOurs {
        path: PathBuf,
        /// The member that the certificate names.
        own: Peer,
        /// What the certificate should name.
        wanted: String,
    },
    /// Our own certificate does not name a valid member.
    #[error("{}: {source}", path.display())]
    Own { path: PathBuf, source: PeerError },
    /// The thread that watches the files could not be started.
    #[error("cannot start the thread that watches TLS files: {0}")]
    Thread(io::Error),
}

struct Configurations {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    follower: FollowerTls,
    own: Arc<Peer>,
}

/// TLS settings for the PostgreSQL port, from one version of the files.
#[derive(Clone)]
pub struct FollowerTls {
    /// TLS 1.2 and 1.3. Client certificates are verified if there are any; clients without one use SCRAM.
    pub config: Arc<ServerConfig>,
    /// Hash of the server's certificate for SCRAM channel binding (`tls-server-end-point`, RFC 5929). `None` if the certificate's
    /// signature algorithm does not define a hash function.
    pub certificate_hash: Option<Arc<[u8]>>,
}

struct Shared {
    files: TlsFiles,
    current: RwLock<Configurations>,
}

/// The current TLS configurations. Clones are cheap. A thread checks the files as long as a clone exists.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tls").field(&self.0.files).finish()
    }
}

impl Tls {
    /// Reads the files and watches them: if one changes, all are read again within a second. If they cannot be used then, the
    /// error is logged once, and the earlier configurations stay in use.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load(files: TlsFiles) -> Result<Tls, TlsError> {
        Tls::load_polled(files, POLL_INTERVAL)
    }

    /// Reads the files once. For files that this process made itself and removes before it ends.
    ///
    /// # Errors
    /// See [`TlsError`].
    pub fn load_once(files: TlsFiles) -> Result<Tls, TlsError> {
        let current = RwLock::new(read(&files)?);
        Ok(Tls(Arc::new(Shared { files, current })))
    }

    fn load_polled(files: TlsFiles, interval: Duration) -> Result<Tls, TlsError> {
        // Note the state of the files before reading them, so that a change in between is noticed later.
        let seen = Stamp::of(&files);
        let tls = Tls::load_once(files)?;
        let watched = Arc::downgrade(&tls.0);
        thread::Builder::new()
            .name("tls-files".to_owned())
            .spawn(move || watch(&watched, seen, interval))
            .map_err(TlsError::Thread)?;
        Ok(tls)
    }

    /// Checks the role in our own certificate, and that it covers `scope`. So a wrong certificate is reported at the
    /// start, not only by peers that refuse it.
    ///
    /// # Errors
    /// [`TlsError::NotOurs`].
    pub fn check_own(&self, role: Role, scope: impl Into<Scope>) -> Result<(), TlsError> {
        let (own, scope) = (self.own(), scope.into());
        if own.role == role && own.check_scope(scope).is_ok() {
            return Ok(());
        }
        Err(TlsError::NotOurs {
            path: self.0.files.certificate.clone(),
            own: (*own).clone(),
            wanted: format!("a certificate with role {role} for {scope}"),
        })
    }

    /// For the engine's own ports: TLS 1.3, clients need a certificate.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        self.with(|current| current.server.clone())
    }

    /// For connections to the engine's ports: TLS 1.3 with our certificate.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.with(|current| current.client.clone())
    }

    /// The TLS settings for the port on which followers speak PostgreSQL's replication protocol.
    pub fn follower(&self) -> FollowerTls {
        self.with(|current| current.follower.clone())
    }

    /// The member that our own certificate names.
    pub fn own(&self) -> Arc<Peer> {
        self.with(|current| current.own.clone())
    }

    fn with<T>(&self, read: impl FnOnce(&Configurations) -> T) -> T {
        // A panic cannot leave the configurations half changed: they are replaced by one assignment.
        read(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Identifies a version of the three files. Includes the inode: Kubernetes rotates secrets by swapping symbolic links, whose
/// targets may have equal modification times.
#[derive(PartialEq, Eq)]
struct Stamp([Option<FileStamp>; 3]);

#[derive(PartialEq, Eq)]
struct FileStamp {
    file: (u64, u64),
    modified: (i64, i64),
    length: u64,
}

impl Stamp {
    fn of(files: &TlsFiles) -> Stamp {
        Stamp([&files.ca, &files.certificate, &files.key].map(|path| {
            let data = fs::metadata(path).ok()?;
            Some(FileStamp {
                file: (data.dev(), data.ino()),
                modified: (data.mtime(), data.mtime_nsec()),
                length: data.len(),
            })
        }))
    }
}

fn watch(watched: &Weak<Shared>, mut seen: Stamp, interval: Duration) {
    loop {
        thread::sleep(interval);
        let Some(shared) = watched.upgrade() else { return };
        match shared.reload_if_changed(&mut seen) {
            Ok(Reload::Unchanged) => {}
            Ok(Reload::Replaced) => {
                tracing::info!(certificate = %shared.files.certificate.display(), "TLS files changed and were read again");
            }
            Err(error) => {
                tracing::error!(%error, "TLS files changed but cannot be used; the earlier ones stay in use");
            }
        }
    }
}

/// Result of checking the files.
#[derive(PartialEq, Eq, Debug)]
enum Reload {
    Unchanged,
    Replaced,
}

impl Shared {
    /// Reads the files again if they changed since `seen`. Returns an error only once per change.
    fn reload_if_changed(&self, seen: &mut Stamp) -> Result<Reload, TlsError> {
        let stamp = Stamp::of(&self.files);
        if stamp == *seen {
            return Ok(Reload::Unchanged);
        }
        *seen = stamp;
        let configurations = read(&self.files)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = configurations;
        Ok(Reload::Replaced)
    }
}

/// Makes ring the cryptography of this process. reqwest needs that before it builds a client, even with a complete configuration.
pub fn install_tls_provider() {
    // The call fails only if the provider is installed already.
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange; deny.toml says why aws-lc-rs is not used")]
    let mut provider = ring::default_provider();
    // Prefer AES-128-GCM for TLS 1.3: it needs a quarter less time than AES-256-GCM, which is rustls' first choice.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}

fn read(files: &TlsFiles) -> Result<Configurations, TlsError> {
    let roots = Arc::new(read_roots(&files.ca)?);
    let chain = read_certificates(&files.certificate)?;
    let key = PrivateKeyDer::from_pem_slice(&read_file(&files.key)?)
        .map_err(|error| TlsError::Pem { path: files.key.clone(), reason: format!("no private key: {error}") })?;
    let own = peer_of(&chain[0]).map_err(|source| TlsError::Own { path: files.certificate.clone(), source })?;

    let misfit = |error: &dyn std::error::Error| TlsError::Misfit { files: files.clone(), reason: error.to_string() };
    let provider = provider();
    let verifier = || WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let server_config =
        |versions: &'static [&'static SupportedProtocolVersion], verifier| -> Result<Arc<ServerConfig>, TlsError> {
            let mut config = ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(versions)
                .map_err(|error| misfit(&error))?
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), key.clone_key())
                .map_err(|error| misfit(&error))?;
            // Connections are few and long, so resumption saves nothing. And a resumed session would still work after its
            // authority was removed.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Ok(Arc::new(config))
        };
    let required = verifier().build().map_err(|error| misfit(&error))?;
    let optional = verifier().allow_unauthenticated().build().map_err(|error| misfit(&error))?;
    let server = server_config(ENGINE_VERSIONS, required)?;
    let follower = FollowerTls {
        config: server_config(FOLLOWER_VERSIONS, optional)?,
        certificate_hash: end_point_hash(&chain[0]).map(Arc::from),
    };

    let mut client = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(ENGINE_VERSIONS)
        .map_err(|error| misfit(&error))?
        .with_root_certificates(roots.clone())
        .with_client_auth_cert(chain.clone(), key.clone_key())
        .map_err(|error| misfit(&error))?;
    client.resumption = Resumption::disabled();
    Ok(Configurations { server, client: Arc::new(client), follower, own: Arc::new(own) })
}

/// Hash of the certificate, with the hash function of its own signature. SHA-256 replaces MD5 and SHA-1.
fn end_point_hash(der: &[u8]) -> Option<Vec<u8>> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    match certificate.signature_algorithm.algorithm.to_id_string().as_str() {
        // The md5, sha1 and sha256 variants of WithRSAEncryption; ecdsa-with-SHA1 and ecdsa-with-SHA256
        "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.1"
        | "1.2.840.10045.4.3.2" => Some(Sha256::digest(der).to_vec()),
        // The same with SHA-384 and SHA-512
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => Some(Sha384::digest(der).to_vec()),
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => Some(Sha512::digest(der).to_vec()),
        _ => None,
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|source| TlsError::Read { path: path.to_owned(), source })
}

/// Reads the certificates in a file, at least one.
fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let malformed = |reason: String| TlsError::Pem { path: path.to_owned(), reason };
    let certificates = CertificateDer::pem_slice_iter(&read_file(path)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| malformed(format!("not PEM: {error}")))?;
    if certificates.is_empty() { Err(malformed("no certificate".to_owned())) } else { Ok(certificates) }
}

fn read_roots(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        roots
            .add(certificate)
            .map_err(|error| TlsError::Pem { path: path.to_owned(), reason: format!("no authority: {error}") })?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use std::{
        io::{Read, Write},
        time::Instant,
    };

    use pgtypes::{BranchId, ClusterId, LogId};
    use rustls::{ClientConnection, Connection, ServerConnection};

    use super::*;
    use crate::ca;

    const CLUSTER: ClusterId = ClusterId([7; 16]);

    /// A temporary directory, deleted on drop.
    struct Directory(PathBuf);

    impl Directory {
        fn new() -> Self {
            let path = std::env::temp_dir().join(format!("identity-{}", uuid::Uuid::new_v4()));
            fs::create_dir(&path).unwrap();
            Self(path)
        }

        fn files(&self, name: &str) -> TlsFiles {
            let file = |name: String| self.0.join(name);
            TlsFiles {
                ca: file("ca.pem".to_owned()),
                certificate: file(format!("{name}.pem")),
                key: file(format!("{name}.key")),
            }
        }

        fn with_members(names: &[(Role, &str)]) -> Self {
            let directory = Self::new();
            ca::init(&directory.0, CLUSTER).unwrap();
            for (role, name) in names {
                ca::issue(&directory.0, *role, name, &["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
            }
            directory
        }

        fn load(&self, name: &str) -> Tls {
            Tls::load_polled(self.files(name), Duration::from_millis(5)).unwrap()
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            // If the test has failed, that matters more than a leftover directory.
            let _left_behind = fs::remove_dir_all(&self.0);
        }
    }

    /// Makes a TLS handshake in memory. Returns the peers that client and server saw.
    fn handshake(
        client: Arc<ClientConfig>,
        server: Arc<ServerConfig>,
        name: &str,
    ) -> Result<[Option<Peer>; 2], rustls::Error> {
        let mut client: Connection = ClientConnection::new(client, name.to_owned().try_into().unwrap()).unwrap().into();
        let mut server: Connection = ServerConnection::new(server).unwrap().into();
        let transfer = |from: &mut Connection, to: &mut Connection| {
            let mut bytes = Vec::new();
            while from.wants_write() {
                from.write_tls(&mut bytes).unwrap();
            }
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                to.read_tls(&mut rest).unwrap();
                to.process_new_packets()?;
            }
            Ok::<(), rustls::Error>(())
        };
        for _ in 0..4 {
            transfer(&mut client, &mut server)?;
            transfer(&mut server, &mut client)?;
        }
        assert!(!client.is_handshaking() && !server.is_handshaking());
        client.writer().write_all(b"hello").unwrap();
        transfer(&mut client, &mut server)?;
        let mut text = [0; 5];
        server.reader().read_exact(&mut text).unwrap();
        assert_eq!(b"hello", &text);
        let seen = |side: &Connection| side.peer_certificates().map(|chain| peer_of(&chain[0]).unwrap());
        Ok([seen(&client), seen(&server)])
    }

    #[test]
    fn both_sides_see_the_peer_certificate() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1"), (Role::Compute, "pg-1")]);
        let (server, client) = (directory.load("sk-1"), directory.load("pg-1"));
        for host in ["localhost", "127.0.0.1"] {
            let seen = handshake(client.client_config(), server.server_config(), host).unwrap();
            assert_eq!([Some((*server.own()).clone()), Some((*client.own()).clone())], seen);
        }
        assert_eq!(Role::Compute, client.own().role);
    }

    #[test]
    fn server_certificate_for_another_host_is_refused() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1"), (Role::Compute, "pg-1")]);
        let (server, client) = (directory.load("sk-1"), directory.load("pg-1"));
        assert!(handshake(client.client_config(), server.server_config(), "example.com").is_err());
    }

    #[test]
    fn certificates_of_other_authorities_are_refused() {
        let ours = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        let theirs = Directory::with_members(&[(Role::Compute, "pg-1")]);
        let mut mixed = theirs.files("pg-1");
        assert!(
            handshake(theirs.load("pg-1").client_config(), ours.load("sk-1").server_config(), "localhost").is_err()
        );
        // Now the client trusts the server, but the server does not trust the client.
        mixed.ca = ours.0.join("ca.pem");
        let client = Tls::load(mixed).unwrap();
        assert!(handshake(client.client_config(), ours.load("sk-1").server_config(), "localhost").is_err());
    }

    #[test]
    fn only_the_postgresql_port_accepts_clients_without_certificate() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        let server = directory.load("sk-1");
        for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
            let bare = || {
                let config =
                    ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
                let roots = read_roots(&directory.0.join("ca.pem")).unwrap();
                Arc::new(config.with_root_certificates(roots).with_no_client_auth())
            };
            assert!(handshake(bare(), server.server_config(), "localhost").is_err());
            let [own, client] = handshake(bare(), server.follower().config, "localhost").unwrap();
            assert_eq!((Some((*server.own()).clone()), None), (own, client));
        }
    }

    /// The certificate has a P-256 key and is signed with SHA-256, so its hash is SHA-256, too. The hash covers the whole
    /// certificate.
    #[test]
    fn channel_binding_hash_is_that_of_the_certificate() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        let der = CertificateDer::from_pem_file(directory.0.join("sk-1.pem")).unwrap();
        let hash = directory.load("sk-1").follower().certificate_hash.unwrap();
        assert_eq!(Sha256::digest(&der).as_slice(), &*hash);
    }

    /// Waits for `condition`, which should hold after a few of the watcher's 5 ms intervals.
    fn eventually(condition: impl Fn() -> bool) {
        let start = Instant::now();
        while !condition() {
            assert!(start.elapsed() < Duration::from_secs(20), "the files were not read again");
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn changed_files_are_reloaded_unless_broken() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        // The watcher thread does not check the files during this test; the test calls the check itself.
        let tls = Tls::load_polled(directory.files("sk-1"), Duration::from_secs(3600)).unwrap();
        let mut seen = Stamp::of(&directory.files("sk-1"));
        let before = tls.server_config();
        assert_eq!(Reload::Unchanged, tls.0.reload_if_changed(&mut seen).unwrap());

        // Only the key was replaced so far: the middle of a rotation.
        let key = fs::read(directory.0.join("sk-1.key")).unwrap();
        ca::issue(&directory.0, Role::Safekeeper, "other", &[]).unwrap();
        fs::rename(directory.0.join("other.key"), directory.0.join("sk-1.key")).unwrap();
        assert!(matches!(tls.0.reload_if_changed(&mut seen), Err(TlsError::Misfit { .. })));
        // The same broken files are reported only once.
        assert_eq!(Reload::Unchanged, tls.0.reload_if_changed(&mut seen).unwrap());
        fs::write(directory.0.join("sk-1.pem"), b"no certificate").unwrap();
        assert!(matches!(tls.0.reload_if_changed(&mut seen), Err(TlsError::Pem { .. })));
        assert!(Arc::ptr_eq(&before, &tls.server_config()));

        // The new certificate has another role, so that the test can recognise it.
        fs::write(directory.0.join("sk-1.key"), key).unwrap();
        ca::issue(&directory.0, Role::Compute, "sk-1", &[]).unwrap();
        assert_eq!(Reload::Replaced, tls.0.reload_if_changed(&mut seen).unwrap());
        assert_eq!(Role::Compute, tls.own().role);
        assert!(!Arc::ptr_eq(&before, &tls.server_config()));
    }

    #[test]
    fn own_certificate_is_checked_for_role_and_lakebase() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        let tls = directory.load("sk-1");
        assert!(tls.check_own(Role::Safekeeper, Scope::WholeLakebase(CLUSTER)).is_ok());
        let error = tls.check_own(Role::Compute, Scope::WholeLakebase(CLUSTER)).unwrap_err().to_string();
        assert!(error.contains("sk-1.pem") && error.contains("role compute"), "{error}");
        let other = ClusterId([8; 16]);
        let error = tls.check_own(Role::Safekeeper, Scope::WholeLakebase(other)).unwrap_err().to_string();
        assert!(error.contains(&other.to_string()), "{error}");
    }

    #[test]
    fn own_certificate_is_checked_for_its_branch() {
        let directory = Directory::with_members(&[(Role::Compute, "pg-1")]);
        let [own, other] = [1, 2].map(|byte| LogId { cluster: CLUSTER, branch: BranchId([byte; 16]) });
        assert!(directory.load("pg-1").check_own(Role::Compute, own).is_ok());
        ca::issue_for(&directory.0, Some(own.branch), Role::Compute, "pg-1", &[]).unwrap();
        let tls = directory.load("pg-1");
        assert!(tls.check_own(Role::Compute, own).is_ok());
        let error = tls.check_own(Role::Compute, other).unwrap_err().to_string();
        assert!(error.contains(&own.branch.to_string()) && error.contains(&other.branch.to_string()), "{error}");
    }

    #[test]
    fn watcher_notices_a_change_by_itself() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        let tls = directory.load("sk-1");
        ca::issue(&directory.0, Role::Compute, "sk-1", &[]).unwrap();
        eventually(|| tls.own().role == Role::Compute);
    }

    #[test]
    fn files_read_once_are_not_watched() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        let tls = Tls::load_once(directory.files("sk-1")).unwrap();
        assert_eq!(0, Arc::weak_count(&tls.0));
        assert_eq!(1, Arc::weak_count(&directory.load("sk-1").0), "a watcher would be seen");
    }

    #[test]
    fn watcher_ends_with_the_last_user() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        let tls = directory.load("sk-1");
        let watched = Arc::downgrade(&tls.0);
        drop(tls);
        eventually(|| watched.upgrade().is_none());
    }

    #[test]
    fn unusable_files_are_named() {
        let directory = Directory::with_members(&[(Role::Safekeeper, "sk-1")]);
        let missing = Tls::load(directory.files("sk-2")).unwrap_err().to_string();
        assert!(missing.contains("sk-2.pem"), "{missing}");
        let mut files = directory.files("sk-1");
        files.key = files.certificate.clone();
        let no_key = Tls::load(files).unwrap_err().to_string();
        assert!(no_key.contains("no private key"), "{no_key}");
    }
}
