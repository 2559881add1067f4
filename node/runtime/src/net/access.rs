//! Access control for incoming streams.
//!
//! The decision depends on the authenticated peer ID of the caller, on its `Hello`, and on the
//! members that this peer knows.

use ipfs_cluster_protocol::{
    hello::{Hello, HelloError},
    id::{ClusterId, PeerId},
};

use super::protocols::Protocol;
use crate::member_watch::MemberList;

/// Relation of a caller to this peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallerRole {
    /// Member in its current incarnation.
    Member,
    /// Member of the cluster that this peer asked to join.
    AdmittingMember,
    /// Peer without a cluster.
    Joining,
    /// Peer that claims this cluster without being in the member list of this peer, or in a later
    /// incarnation. It was removed, or the list is older than its admission.
    UnknownMember,
}

impl CallerRole {
    const fn description(self) -> &'static str {
        match self {
            Self::Member => "a member",
            Self::AdmittingMember => "a peer of the cluster being joined",
            Self::Joining => "a peer without a cluster",
            Self::UnknownMember => "a peer that is not a known member",
        }
    }
}

/// Returns whether a caller may open a stream of this protocol.
///
/// Raft accepts unknown members, because a follower that was away does not know a new leader. The
/// Raft server asks the known members about such a peer before it reads the stream.
///
/// `/libp2p-http` has no `Hello`. The cluster secret and the authentication of HTTP protect it.
const fn is_allowed(proto: Protocol, caller: CallerRole) -> bool {
    use CallerRole::{AdmittingMember, Member, UnknownMember};
    match proto {
        Protocol::RaftAppend | Protocol::Raft | Protocol::RaftSnapshot => {
            matches!(caller, Member | AdmittingMember | UnknownMember)
        }

        Protocol::Forward | Protocol::Rpc | Protocol::StatusPull | Protocol::Blocks => {
            matches!(caller, Member)
        }
        Protocol::Join | Protocol::Http => true,
    }
}

/// Returns the role of a peer with this `Hello`. `joining` is the cluster that this peer asked to
/// join.
///
/// # Errors
/// A peer that is still starting does not know its cluster, and is not available.
fn caller_role(
    local: &MemberList,
    joining: Option<ClusterId>,
    peer: &PeerId,
    theirs: &Hello,
    proto: Protocol,
) -> Result<CallerRole, HelloError> {
    match (local.identity, theirs.cluster) {
        (_, None) => Ok(CallerRole::Joining),
        (None, theirs) if joining == theirs => Ok(CallerRole::AdmittingMember),
        (None, Some(_)) => Err(HelloError::NotAvailable {
            protocol: proto.as_str().into(),
        }),
        (Some(_), Some(_)) => {
            check_incarnation(local, peer, theirs)?;
            let known = local.members.get(peer);
            if known.is_some() && known == theirs.incarnation.as_ref() {
                return Ok(CallerRole::Member);
            }
            Ok(CallerRole::UnknownMember)
        }
    }
}

fn check_incarnation(local: &MemberList, peer: &PeerId, theirs: &Hello) -> Result<(), HelloError> {
    match (local.members.get(peer), theirs.incarnation) {
        (Some(&refuser), Some(refused)) if refused < refuser => {
            Err(HelloError::IncarnationOutdated { refuser, refused })
        }
        _ => Ok(()),
    }
}

/// Checks whether `peer` may open a stream of this protocol. `joining` is the cluster that this
/// peer asked to join.
pub(super) fn authorize(
    local: &MemberList,
    joining: Option<ClusterId>,
    peer: &PeerId,
    theirs: &Hello,
    proto: Protocol,
) -> Result<(), HelloError> {
    local.hello().check_compatible(theirs)?;
    let caller = caller_role(local, joining, peer, theirs, proto)?;
    if is_allowed(proto, caller) {
        return Ok(());
    }
    Err(HelloError::NotAllowed {
        protocol: proto.as_str().into(),
        caller: caller.description().into(),
    })
}

/// Checks the peer that accepted a stream of this peer.
pub(super) fn check_acceptor(
    local: &MemberList,
    peer: &PeerId,
    theirs: &Hello,
) -> Result<(), HelloError> {
    local.hello().check_compatible(theirs)?;
    check_incarnation(local, peer, theirs)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ipfs_cluster_protocol::id::{Epoch, Incarnation};
    use ipfs_cluster_tests::stubs::peer;

    use super::*;
    use crate::member_watch::ClusterIdentity;

    const CLUSTER: ClusterId = ClusterId([1; 16]);

    /// The caller in this incarnation. The member list contains incarnation 5.
    fn caller(incarnation: u64) -> Hello {
        Hello {
            cluster: Some(CLUSTER),
            epoch: Epoch(1),
            incarnation: Some(Incarnation(incarnation)),
            ..Hello::default()
        }
    }

    fn member_list(cluster: Option<ClusterId>) -> MemberList {
        MemberList {
            identity: cluster.map(|cluster| ClusterIdentity {
                cluster,
                epoch: Epoch(1),
                incarnation: Incarnation(4),
            }),
            members: BTreeMap::from([(peer(1), Incarnation(5))]),
            index: None,
        }
    }

    fn is_member_allowing(theirs: &Hello, proto: Protocol) -> bool {
        let local = member_list(Some(CLUSTER));
        authorize(&local, None, &peer(1), theirs, proto).is_ok()
    }

    #[test]
    fn member_may_open_every_protocol() {
        for proto in Protocol::ALL {
            assert!(is_member_allowing(&caller(5), proto), "{proto}");
        }
    }

    #[test]
    fn peer_without_cluster_may_open_join_and_http() {
        for proto in Protocol::ALL {
            let may = matches!(proto, Protocol::Join | Protocol::Http);
            assert_eq!(is_member_allowing(&Hello::default(), proto), may, "{proto}");
        }
    }

    #[test]
    fn outdated_incarnation_is_refused_newer_gets_raft_only() {
        for proto in Protocol::ALL {
            assert!(!is_member_allowing(&caller(4), proto), "{proto}");
        }
        assert!(is_member_allowing(&caller(6), Protocol::RaftAppend));
        assert!(!is_member_allowing(&caller(6), Protocol::Rpc));
    }

    #[test]
    fn joining_peer_accepts_raft_only_from_requested_cluster() {
        let is_allowed = |joining, proto| {
            authorize(&member_list(None), joining, &peer(1), &caller(5), proto).is_ok()
        };
        assert!(is_allowed(Some(CLUSTER), Protocol::RaftAppend));
        assert!(!is_allowed(Some(ClusterId([2; 16])), Protocol::RaftAppend));
        assert!(!is_allowed(None, Protocol::RaftAppend));
        assert!(!is_allowed(Some(CLUSTER), Protocol::Rpc));
    }

    #[test]
    fn starting_peer_is_not_available() {
        for proto in [Protocol::RaftAppend, Protocol::Rpc, Protocol::Join] {
            let refusal = authorize(&member_list(None), None, &peer(1), &caller(5), proto);
            assert!(matches!(refusal, Err(HelloError::NotAvailable { .. })));
        }
    }

    #[test]
    fn foreign_cluster_gets_other_cluster_error() {
        let local = member_list(Some(ClusterId([2; 16])));
        assert!(matches!(
            authorize(&local, None, &peer(1), &caller(5), Protocol::Join),
            Err(HelloError::OtherCluster { .. })
        ));
    }
}
