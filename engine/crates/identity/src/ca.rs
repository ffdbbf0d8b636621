//! A certificate authority for development: a directory with `ca.pem`, `ca.key`, and a certificate and key for each member.
//!
//! Production uses another issuer (cert-manager or the company's own). This one is for trying, tests and single machines.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use pgtypes::{BranchId, ClusterId};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::{
    PeerError, Role, TlsFiles,
    peer::{cluster_of, is_name},
};

const DAY: Duration = Duration::from_secs(86_400);
/// Validity of the authority.
const AUTHORITY_DAYS: u32 = 3650;
/// Validity of a member's certificate.
const MEMBER_DAYS: u32 = 365;

/// Why the authority or a certificate could not be made. The text names the file.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// There is an authority already. A new one would invalidate all its certificates.
    #[error("{}: there is an authority already", path.display())]
    Exists {
        /// Certificate or key of the existing authority.
        path: PathBuf,
    },
    /// The name is not allowed in a certificate.
    #[error("name {0:?}: 1 to 63 letters, digits, '.', '_' or '-', and not \"ca\"")]
    BadName(String),
    /// The certificate or key of the authority, or a host name, cannot be used.
    #[error("certificate: {0}")]
    Rcgen(#[from] rcgen::Error),
    /// The authority's certificate does not name a lakebase.
    #[error("{}: {source}", path.display())]
    Authority { path: PathBuf, source: PeerError },
}

/// Creates the authority of `cluster` in `dir`: `ca.pem` and `ca.key` (mode 0600). Creates the directory if it is missing.
///
/// # Errors
/// [`CaError::Exists`] if there is an authority already: nothing is overwritten.
pub fn init(dir: &Path, cluster: ClusterId) -> Result<(), CaError> {
    fs::create_dir_all(dir).map_err(|source| CaError::File { path: dir.to_owned(), source })?;
    let (certificate_path, key_path) = (dir.join("ca.pem"), dir.join("ca.key"));
    for path in [&certificate_path, &key_path] {
        if path.exists() {
            return Err(CaError::Exists { path: path.clone() });
        }
    }
    let mut parameters = parameters(vec![], AUTHORITY_DAYS)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters.distinguished_name.push(DnType::OrganizationName, cluster.to_string());
    parameters.distinguished_name.push(DnType::CommonName, "lakebase development authority");
    let key = new_key()?;
    let certificate = parameters.self_signed(&key)?;
    replace(&key_path, key.serialize_pem().as_bytes(), 0o600)?;
    replace(&certificate_path, certificate.pem().as_bytes(), 0o644)
}

/// Issues a certificate of the authority in `dir`: `<name>.pem` and `<name>.key` (mode 0600), for servers and clients. `hosts`
/// are the DNS names and IP addresses by which the server is reached; a member that is only a client needs none. Replaces
/// existing files with this name, which renews a certificate.
///
/// # Errors
/// See [`CaError`].
pub fn issue(dir: &Path, role: Role, name: &str, hosts: &[String]) -> Result<TlsFiles, CaError> {
    issue_for(dir, None, role, name, hosts)
}

/// Like [`issue`]. With a `branch`, the holder may make calls about that branch only.
///
/// # Errors
/// See [`CaError`].
pub fn issue_for(
    dir: &Path,
    branch: Option<BranchId>,
    role: Role,
    name: &str,
    hosts: &[String],
) -> Result<TlsFiles, CaError> {
    if !is_name(name) || name == "ca" {
        return Err(CaError::BadName(name.to_owned()));
    }
    let ca = dir.join("ca.pem");
    let read = |path: &Path| fs::read_to_string(path).map_err(|source| CaError::File { path: path.to_owned(), source });
    let authority_pem = read(&ca)?;
    let malformed = |source| CaError::Authority { path: ca.clone(), source };
    let authority_der =
        CertificateDer::from_pem_slice(authority_pem.as_bytes()).map_err(|_| malformed(PeerError::NotACertificate))?;
    let (_, authority) =
        X509Certificate::from_der(&authority_der).map_err(|_| malformed(PeerError::NotACertificate))?;
    let cluster = cluster_of(authority.subject()).map_err(malformed)?;
    let issuer = Issuer::from_ca_cert_der(&authority_der, KeyPair::from_pem(&read(&dir.join("ca.key"))?)?)?;

    let mut parameters = parameters(hosts.to_vec(), MEMBER_DAYS)?;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    parameters.use_authority_key_identifier_extension = true;
    parameters.distinguished_name.push(DnType::OrganizationName, cluster.to_string());
    if let Some(branch) = branch {
        parameters.distinguished_name.push(DnType::LocalityName, branch.to_string());
    }
    parameters.distinguished_name.push(DnType::OrganizationalUnitName, role.as_str());
    parameters.distinguished_name.push(DnType::CommonName, name);
    let key = new_key()?;
    let certificate = parameters.signed_by(&key, &issuer)?;

    let files = TlsFiles { ca, certificate: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}.key")) };
    replace(&files.key, key.serialize_pem().as_bytes(), 0o600)?;
    replace(&files.certificate, certificate.pem().as_bytes(), 0o644)?;
    Ok(files)
}

/// rcgen's default is P-384, with which each handshake takes several times as long.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Certificate settings: valid for `days`, from a day ago on, because clocks of two machines may differ.
fn parameters(hosts: Vec<String>, days: u32) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(hosts)?;
    // With a clock before 1970, the certificate is refused as expired, and the error says so.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(DAY);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    parameters.not_before = epoch + now.saturating_sub(DAY);
    parameters.not_after = epoch + now + DAY * days;
    parameters.distinguished_name = DistinguishedName::new();
    Ok(parameters)
}

/// Replaces a file in one step: a process that reads it meanwhile gets the old or the new content, never a part.
fn replace(path: &Path, contents: &[u8], mode: u32) -> Result<(), CaError> {
    let temporary = path.with_added_extension("new");
    let written = (|| {
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // Set the mode when the file is created, so that a private key is never readable by other users.
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        file.write_all(contents)?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    })();
    written.map_err(|source| CaError::File { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::peer_of;

    fn directory() -> PathBuf {
        std::env::temp_dir().join(format!("identity-ca-{}", uuid::Uuid::new_v4()))
    }

    #[test]
    fn issued_keys_are_private_and_certificates_name_members() {
        let dir = directory();
        let cluster = ClusterId([9; 16]);
        init(&dir, cluster).unwrap();
        let files = issue(&dir, Role::Safekeeper, "sk-1", &["10.0.0.1".to_owned(), "sk-1.local".to_owned()]).unwrap();

        let der = CertificateDer::from_pem_file(&files.certificate).unwrap();
        let peer = peer_of(&der).unwrap();
        assert_eq!((cluster, Role::Safekeeper, "sk-1"), (peer.cluster, peer.role, peer.name.as_str()));
        for key in [dir.join("ca.key"), files.key] {
            assert_eq!(0o600, fs::metadata(key).unwrap().permissions().mode() & 0o777);
        }
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn authority_is_never_overwritten() {
        let dir = directory();
        init(&dir, ClusterId([9; 16])).unwrap();
        let before = fs::read(dir.join("ca.pem")).unwrap();
        assert!(matches!(init(&dir, ClusterId([8; 16])), Err(CaError::Exists { .. })));
        assert_eq!(before, fs::read(dir.join("ca.pem")).unwrap());
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn unsafe_certificate_names_are_refused() {
        let dir = directory();
        init(&dir, ClusterId([9; 16])).unwrap();
        for name in ["", "ca", "../x", "a/b", ".hidden", "a b"] {
            assert!(matches!(issue(&dir, Role::Client, name, &[]), Err(CaError::BadName(_))), "{name:?}");
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
