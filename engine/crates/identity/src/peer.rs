//! Reads lakebase, branch, role and name from the subject of a certificate.

use std::{fmt, str::FromStr};

use pgtypes::{BranchId, ClusterId};
use x509_parser::{
    prelude::{FromDer, X509Certificate},
    x509::{AttributeTypeAndValue, X509Name},
};

/// Longest name of a member. Names of pods are DNS labels, which have the same limit.
const NAME_BYTES_MAX: usize = 63;

/// The kind of member that a certificate belongs to. A certificate has one role.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    /// Grants terms, fences logs and changes members: the operator program, or a person with its certificate.
    Operator,
    Safekeeper,
    /// A compute agent, for a primary or a replica.
    Compute,
    PageServer,
    /// Reads the log: a shipper, a PostgreSQL standby, `pg_receivewal` and the like.
    Follower,
    /// A user of the database, who may make no call to the engine.
    Client,
}

impl Role {
    /// All roles, in the order of the table in `docs/reference/certificates.md`.
    pub const ALL: [Role; 6] =
        [Role::Operator, Role::Safekeeper, Role::Compute, Role::PageServer, Role::Follower, Role::Client];

    /// The organisational unit (OU) in certificates.
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Operator => "operator",
            Role::Safekeeper => "safekeeper",
            Role::Compute => "compute",
            Role::PageServer => "pageserver",
            Role::Follower => "follower",
            Role::Client => "client",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = PeerError;

    fn from_str(text: &str) -> Result<Self, PeerError> {
        Role::ALL.into_iter().find(|role| role.as_str() == text).ok_or(PeerError::UnknownRole)
    }
}

/// The member that a certificate names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    /// From the organisation (O): the lakebase that the member belongs to.
    pub cluster: ClusterId,
    /// From the locality (L): the only branch that the member may make calls about. `None` for every branch of the lakebase.
    pub branch: Option<BranchId>,
    /// From the organisational unit (OU).
    pub role: Role,
    /// From the common name (CN): letters, digits, `.`, `_`, `-`; at most 63.
    pub name: String,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} of {}", self.role, self.name, self.cluster)?;
        self.branch.map_or(Ok(()), |branch| write!(f, "/{branch}"))
    }
}

/// Why a certificate names no member. Its issuer has to correct it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerError {
    #[error("certificate: not a valid X.509 certificate")]
    NotACertificate,
    /// A part of the subject is missing or occurs twice.
    #[error("certificate: subject must have exactly one {0}")]
    Subject(&'static str),
    /// The organisation is not a UUID.
    #[error("certificate: organisation is not the UUID of a cluster")]
    BadCluster,
    /// The locality resembles a UUID but is none, or there are two UUIDs.
    #[error("certificate: locality (L) must be the UUID of one branch, or be left out")]
    BadBranch,
    /// The organisational unit is no role.
    #[error("certificate: organisational unit is none of operator, safekeeper, compute, pageserver, follower, client")]
    UnknownRole,
    /// The common name is empty, too long, or has other characters than names may have.
    #[error("certificate: common name must be 1 to 63 letters, digits, '.', '_' or '-'")]
    BadName,
}

/// Whether `name` is allowed as the name of a member: it is then also safe in file names and logs.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-'))
        && !name.starts_with('.')
}

/// The member that the certificate `der` names. Does not verify the certificate; the TLS handshake did.
///
/// # Errors
/// See [`PeerError`].
pub fn peer_of(der: &[u8]) -> Result<Peer, PeerError> {
    let (rest, certificate) = X509Certificate::from_der(der).map_err(|_| PeerError::NotACertificate)?;
    if !rest.is_empty() {
        return Err(PeerError::NotACertificate);
    }
    let subject = certificate.subject();
    let cluster = cluster_of(subject)?;
    let role = only(subject.iter_organizational_unit(), "organisational unit (OU)")?.parse()?;
    let name = only(subject.iter_common_name(), "common name (CN)")?;
    if !is_name(name) {
        return Err(PeerError::BadName);
    }
    Ok(Peer { cluster, branch: branch_of(subject)?, role, name: name.to_owned() })
}

/// The branch in the locality. Authorities of companies put the name of a town there, which restricts nothing. A mistyped UUID
/// must not pass for a town, since its holder would reach every branch.
fn branch_of(subject: &X509Name<'_>) -> Result<Option<BranchId>, PeerError> {
    let texts = subject.iter_locality().map(|value| String::from_utf8_lossy(value.as_slice()));
    let mut meant = texts.filter(|text| resembles_uuid(text));
    match (meant.next(), meant.next()) {
        (None, _) => Ok(None),
        (Some(text), None) => text.parse().map(Some).map_err(|_| PeerError::BadBranch),
        (Some(_), Some(_)) => Err(PeerError::BadBranch),
    }
}

/// Whether `text` has at least half of the 32 digits of a UUID, and no other letters.
fn resembles_uuid(text: &str) -> bool {
    let digits = text.chars().filter(char::is_ascii_hexdigit).count();
    digits >= 16 && digits == text.chars().filter(|c| c.is_alphanumeric()).count()
}

pub(crate) fn cluster_of(subject: &X509Name<'_>) -> Result<ClusterId, PeerError> {
    only(subject.iter_organization(), "organisation (O)")?.parse().map_err(|_| PeerError::BadCluster)
}

fn only<'a>(
    mut values: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>,
    what: &'static str,
) -> Result<&'a str, PeerError> {
    match (values.next(), values.next()) {
        (Some(value), None) => value.as_str().map_err(|_| PeerError::Subject(what)),
        _ => Err(PeerError::Subject(what)),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn certificate(subject: &[(DnType, &str)]) -> Vec<u8> {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, value) in subject {
            parameters.distinguished_name.push(kind.clone(), *value);
        }
        parameters.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    const CLUSTER: &str = "00010203-0405-0607-0809-0a0b0c0dfeff";

    #[test]
    fn subject_names_lakebase_role_and_member() {
        for role in Role::ALL {
            let der = certificate(&[
                (DnType::OrganizationName, CLUSTER),
                (DnType::OrganizationalUnitName, role.as_str()),
                (DnType::CommonName, "sk-0.zone_a"),
            ]);
            let expected =
                Peer { cluster: CLUSTER.parse().unwrap(), branch: None, role, name: "sk-0.zone_a".to_owned() };
            assert_eq!(Ok(expected), peer_of(&der));
        }
    }

    #[test]
    fn locality_names_a_branch_or_a_town() {
        let branch = "10010203-0405-0607-0809-0a0b0c0dfeff";
        for (locality, expected) in [
            (branch, Ok(Some(branch.parse().unwrap()))),
            ("Frankfurt am Main", Ok(None)),
            ("Bad Fallingbostel, Gebäude 12345", Ok(None)),
            (&branch[1..], Err(PeerError::BadBranch)),
            (&branch.replace('-', ""), Err(PeerError::BadBranch)),
            (&format!("{branch} "), Err(PeerError::BadBranch)),
        ] {
            let der = certificate(&[
                (DnType::OrganizationName, CLUSTER),
                (DnType::LocalityName, locality),
                (DnType::OrganizationalUnitName, "compute"),
                (DnType::CommonName, "a"),
            ]);
            assert_eq!(expected, peer_of(&der).map(|peer| peer.branch), "{locality}");
        }
    }

    #[test]
    fn incomplete_or_invalid_subjects_are_refused() {
        let long = "x".repeat(64);
        let (o, ou, cn) = (DnType::OrganizationName, DnType::OrganizationalUnitName, DnType::CommonName);
        for (organisation, unit, name, expected) in [
            ("acme", "client", "a", PeerError::BadCluster),
            (CLUSTER, "root", "a", PeerError::UnknownRole),
            (CLUSTER, "Operator", "a", PeerError::UnknownRole),
            (CLUSTER, "client", "a b", PeerError::BadName),
            (CLUSTER, "client", "../a", PeerError::BadName),
            (CLUSTER, "client", "a\nb", PeerError::BadName),
            (CLUSTER, "client", &long, PeerError::BadName),
        ] {
            let der = certificate(&[(o.clone(), organisation), (ou.clone(), unit), (cn.clone(), name)]);
            assert_eq!(Err(expected), peer_of(&der), "{organisation} {unit} {name}");
        }
        assert_eq!(
            Err(PeerError::Subject("organisational unit (OU)")),
            peer_of(&certificate(&[(o.clone(), CLUSTER), (cn, "a")]))
        );
        assert_eq!(Err(PeerError::Subject("organisation (O)")), peer_of(&certificate(&[])));
        assert_eq!(Err(PeerError::NotACertificate), peer_of(b"-----BEGIN"));
    }
}
