//! Which role may make which call. Implements the table in `docs/reference/certificates.md`.

use std::fmt;

use pgtypes::{BranchId, ClusterId, LogId};

use crate::{Peer, PeerError, Role, peer_of};

/// A kind of request from one component to another.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Call {
    /// Append protocol: propose (vote, elect, append)
    Propose,
    /// Append protocol: fetch WAL and ask for ballots, as another safekeeper
    Peer,
    /// Append protocol: read committed WAL
    ReadWal,
    /// Append protocol: receive the records of a shard. The reported progress decides which WAL is kept.
    Feed,
    /// PostgreSQL's replication protocol
    Replicate,
    /// Safekeeper: show the state of the process and its logs
    SafekeeperStatus,
    CreateLog,
    DeleteLog,
    /// Safekeeper: fence a log to a term and writer
    Fence,
    ChangeMembership,
    /// Compute: show the state of the agent
    ComputeStatus,
    /// Compute: grant a term to the writer
    Grant,
    /// Compute: set which page servers own which shards
    ReplaceShards,
    StopCompute,
    /// Page server: read pages, lengths and metadata; take leases
    ReadPages,
    /// Page server: store files that are not in WAL
    PutAdvisory,
    /// Page server: show the state of the process and its layers
    PageServerStatus,
    /// Page server: freeze, upload and compact layers at once
    TendLayers,
}

impl Call {
    /// All calls, in the order of the table in `docs/reference/certificates.md`.
    pub const ALL: [Call; 18] = [
        Call::Propose,
        Call::Peer,
        Call::ReadWal,
        Call::Feed,
        Call::Replicate,
        Call::SafekeeperStatus,
        Call::CreateLog,
        Call::DeleteLog,
        Call::Fence,
        Call::ChangeMembership,
        Call::ComputeStatus,
        Call::Grant,
        Call::ReplaceShards,
        Call::StopCompute,
        Call::ReadPages,
        Call::PutAdvisory,
        Call::PageServerStatus,
        Call::TendLayers,
    ];

    /// The name in the table, in errors and in logs.
    pub const fn as_str(self) -> &'static str {
        match self {
            Call::Propose => "propose",
            Call::Peer => "peer",
            Call::ReadWal => "read WAL",
            Call::Feed => "feed",
            Call::Replicate => "replicate",
            Call::SafekeeperStatus => "safekeeper status",
            Call::CreateLog => "create log",
            Call::DeleteLog => "delete log",
            Call::Fence => "fence",
            Call::ChangeMembership => "change membership",
            Call::ComputeStatus => "compute status",
            Call::Grant => "grant",
            Call::ReplaceShards => "replace shards",
            Call::StopCompute => "stop compute",
            Call::ReadPages => "read pages",
            Call::PutAdvisory => "put advisory",
            Call::PageServerStatus => "page server status",
            Call::TendLayers => "tend layers",
        }
    }
}

/// Whether a certificate with `role` may make `call` in its own lakebase.
pub const fn allowed(role: Role, call: Call) -> bool {
    match call {
        Call::Propose => matches!(role, Role::Compute),
        Call::Peer => matches!(role, Role::Safekeeper),
        Call::ReadWal => matches!(role, Role::Compute | Role::PageServer | Role::Follower),
        Call::Feed => matches!(role, Role::PageServer),
        Call::Replicate => matches!(role, Role::Safekeeper | Role::Compute | Role::Follower),
        Call::SafekeeperStatus => {
            matches!(role, Role::Operator | Role::Safekeeper | Role::Compute | Role::PageServer)
        }
        Call::ComputeStatus => matches!(role, Role::Operator | Role::Compute),
        Call::ReadPages => matches!(role, Role::Operator | Role::Compute | Role::PageServer),
        Call::PutAdvisory => matches!(role, Role::Compute),
        Call::PageServerStatus => matches!(role, Role::Operator | Role::Compute | Role::PageServer),
        Call::CreateLog
        | Call::DeleteLog
        | Call::Fence
        | Call::ChangeMembership
        | Call::Grant
        | Call::ReplaceShards
        | Call::StopCompute
        | Call::TendLayers => matches!(role, Role::Operator),
    }
}

/// What a call is about. A [`LogId`] converts to it; the whole lakebase has to be asked for by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// One branch.
    Log(LogId),
    /// Several branches, or what they have in common. No certificate of a branch covers it.
    WholeLakebase(ClusterId),
}

impl From<LogId> for Scope {
    fn from(log: LogId) -> Scope {
        Scope::Log(log)
    }
}

impl Scope {
    fn cluster(self) -> ClusterId {
        match self {
            Scope::Log(log) => log.cluster,
            Scope::WholeLakebase(cluster) => cluster,
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scope::Log(log) => write!(f, "branch {} of cluster {}", log.branch, log.cluster),
            Scope::WholeLakebase(cluster) => write!(f, "all branches of cluster {cluster}"),
        }
    }
}

/// Why a call was refused. The text is shown to the caller.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotAllowed {
    /// The caller's role may not make this call.
    #[error("a certificate with role {role} may not call {call}", call = call.as_str())]
    Role { role: Role, call: Call },
    /// The certificate belongs to another lakebase.
    #[error("the certificate belongs to cluster {theirs}, this call is about cluster {ours}")]
    Cluster {
        /// The lakebase in the certificate.
        theirs: ClusterId,
        /// The lakebase that the call is about.
        ours: ClusterId,
    },
    /// The certificate belongs to one branch, and the call is about another one or about all.
    #[error("the certificate belongs to branch {theirs}, this call is about {ours}")]
    Branch { theirs: BranchId, ours: Scope },
    /// The certificate does not name a valid peer.
    #[error(transparent)]
    Certificate(#[from] PeerError),
    /// The caller has no certificate.
    #[error("a client certificate is required")]
    NoCertificate,
}

impl Peer {
    /// Checks that this peer may make `call` about `scope`: the log that the call names, or that of the called process.
    ///
    /// # Errors
    /// See [`NotAllowed`].
    pub fn authorize(&self, call: Call, scope: impl Into<Scope>) -> Result<(), NotAllowed> {
        self.check_scope(scope.into())?;
        if !allowed(self.role, call) {
            return Err(NotAllowed::Role { role: self.role, call });
        }
        Ok(())
    }

    /// Checks that the certificate covers `scope`.
    pub(crate) fn check_scope(&self, scope: Scope) -> Result<(), NotAllowed> {
        if self.cluster != scope.cluster() {
            return Err(NotAllowed::Cluster { theirs: self.cluster, ours: scope.cluster() });
        }
        match self.branch {
            Some(theirs) if scope != Scope::Log(LogId { cluster: self.cluster, branch: theirs }) => {
                Err(NotAllowed::Branch { theirs, ours: scope })
            }
            _ => Ok(()),
        }
    }
}

/// The other side of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Caller {
    /// A peer whose certificate was verified in the TLS handshake.
    Certified(Peer),
    /// Any peer. TLS is switched off for development, so everything is allowed.
    Unchecked,
}

impl Caller {
    /// The peer that a certificate names. `der` is `None` if the connection has no certificate, which is refused.
    ///
    /// # Errors
    /// [`NotAllowed::NoCertificate`], [`NotAllowed::Certificate`].
    pub fn of_certificate(der: Option<&[u8]>) -> Result<Caller, NotAllowed> {
        Ok(Caller::Certified(peer_of(der.ok_or(NotAllowed::NoCertificate)?)?))
    }

    /// See [`Peer::authorize`]. An unchecked caller may make every call.
    ///
    /// # Errors
    /// Those of [`Peer::authorize`].
    pub fn authorize(&self, call: Call, scope: impl Into<Scope>) -> Result<(), NotAllowed> {
        match self {
            Caller::Certified(peer) => peer.authorize(call, scope),
            Caller::Unchecked => Ok(()),
        }
    }

    /// The only branch that the caller may make calls about; `None` if it is not restricted to one.
    pub fn branch(&self) -> Option<BranchId> {
        match self {
            Caller::Certified(peer) => peer.branch,
            Caller::Unchecked => None,
        }
    }

    /// For clients: checks that the server is the kind of member that the client meant to reach, and may serve `log`.
    ///
    /// # Errors
    /// [`NotAllowed::Cluster`], [`NotAllowed::Branch`]; [`NotAllowed::Role`] with `call`, which only a server with `role` answers.
    pub fn expect_server(&self, role: Role, log: LogId, call: Call) -> Result<(), NotAllowed> {
        let Caller::Certified(peer) = self else { return Ok(()) };
        peer.check_scope(log.into())?;
        if peer.role == role { Ok(()) } else { Err(NotAllowed::Role { role: peer.role, call }) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The table in the documentation is the rule. Compares every pair of role and call, so that code and table stay the same.
    #[test]
    fn allowed_matches_the_table_in_the_documentation() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/certificates.md");
        let document = std::fs::read_to_string(path).unwrap();
        let rows: Vec<Vec<&str>> = document
            .lines()
            .skip_while(|line| !line.starts_with("| call |"))
            .take_while(|line| line.starts_with('|'))
            .map(|line| line.trim_matches('|').split('|').map(str::trim).collect())
            .collect();
        let roles: Vec<Role> = rows[0][1..=Role::ALL.len()].iter().map(|name| name.parse().unwrap()).collect();
        assert_eq!(Role::ALL.to_vec(), roles);

        let mut table = BTreeMap::new();
        for row in &rows[2..] {
            for (role, cell) in roles.iter().zip(&row[1..]) {
                let yes = match *cell {
                    "yes" => true,
                    "no" => false,
                    other => panic!("{}/{role}: {other:?} is neither yes nor no", row[0]),
                };
                assert_eq!(None, table.insert((row[0].to_owned(), *role), yes), "{} appears twice", row[0]);
            }
        }
        assert_eq!(Call::ALL.len() * Role::ALL.len(), table.len());
        for call in Call::ALL {
            for role in Role::ALL {
                assert_eq!(table[&(call.as_str().to_owned(), role)], allowed(role, call), "{role} {}", call.as_str());
            }
        }
    }

    #[test]
    fn only_the_operator_grants_fences_and_changes_members() {
        for call in [Call::Grant, Call::Fence, Call::ChangeMembership, Call::CreateLog, Call::DeleteLog] {
            for role in Role::ALL {
                assert_eq!(role == Role::Operator, allowed(role, call));
            }
        }
    }

    #[test]
    fn certificate_of_another_cluster_may_call_nothing() {
        let (ours, theirs) = (ClusterId([1; 16]), ClusterId([2; 16]));
        for role in Role::ALL {
            let peer = Peer { cluster: theirs, branch: None, role, name: "a".to_owned() };
            for call in Call::ALL {
                let refused = Err(NotAllowed::Cluster { theirs, ours });
                assert_eq!(refused, Caller::Certified(peer.clone()).authorize(call, Scope::WholeLakebase(ours)));
            }
        }
    }

    #[test]
    fn certificate_of_a_branch_may_call_about_that_branch_only() {
        let (cluster, theirs) = (ClusterId([1; 16]), BranchId([2; 16]));
        let own = Scope::Log(LogId { cluster, branch: theirs });
        let others = [Scope::Log(LogId { cluster, branch: BranchId([3; 16]) }), Scope::WholeLakebase(cluster)];
        for role in Role::ALL {
            let peer = Peer { cluster, branch: Some(theirs), role, name: "a".to_owned() };
            let unrestricted = Peer { branch: None, ..peer.clone() };
            for call in Call::ALL {
                assert_eq!(allowed(role, call), peer.authorize(call, own).is_ok());
                for ours in others {
                    assert_eq!(Err(NotAllowed::Branch { theirs, ours }), peer.authorize(call, ours));
                    assert_eq!(allowed(role, call), unrestricted.authorize(call, ours).is_ok());
                }
            }
        }
    }

    #[test]
    fn client_refuses_servers_of_other_role_lakebase_or_branch() {
        let cluster = ClusterId([1; 16]);
        let log = LogId { cluster, branch: BranchId([2; 16]) };
        let caller =
            Caller::Certified(Peer { cluster, branch: Some(log.branch), role: Role::Follower, name: "a".to_owned() });
        assert_eq!(
            Err(NotAllowed::Role { role: Role::Follower, call: Call::Propose }),
            caller.expect_server(Role::Safekeeper, log, Call::Propose)
        );
        for other in [LogId { cluster: ClusterId([3; 16]), ..log }, LogId { branch: BranchId([3; 16]), ..log }] {
            assert!(caller.expect_server(Role::Follower, other, Call::Propose).is_err());
        }
        assert_eq!(Ok(()), caller.expect_server(Role::Follower, log, Call::Propose));
    }
}
