//! Handshake that opens every stream between peers.
//!
//! The opener sends its [`Hello`], and the acceptor responds with a [`HelloResponse`]. A peer of
//! another cluster, of an earlier epoch or with an incompatible version therefore gets an error
//! with the reason.

use serde::{Deserialize, Serialize};

use crate::{
    id::{ClusterId, Epoch, Incarnation},
    mutation::announced_level,
};

/// Oldest supported version of the stream protocols.
pub const WIRE_VERSION_MIN: u32 = 2;
/// Newest supported version of the stream protocols.
pub const WIRE_VERSION_MAX: u32 = 2;

/// Returns the bit in [`Hello::features`] for the support of a feature level. Level 1 has no bit,
/// because all peers support it.
#[must_use]
pub const fn feature_bit(level: u32) -> u64 {
    match level {
        0 | 1 => 0,
        level => 1 << (level - 2),
    }
}

/// Description of a peer at the start of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Cluster of the peer, or `None` before the peer has joined or formed one.
    pub cluster: Option<ClusterId>,
    /// Epoch of the peer's state.
    pub epoch: Epoch,
    /// Incarnation of the peer; `None` before its admission.
    pub incarnation: Option<Incarnation>,
    /// Oldest supported version of the stream protocols.
    pub wire_min: u32,
    /// Newest supported version of the stream protocols.
    pub wire_max: u32,
    /// Supported features as bits. Peers ignore unknown bits.
    pub features: u64,
}

impl Default for Hello {
    /// Returns the description of a peer without a cluster.
    fn default() -> Self {
        Self {
            cluster: None,
            epoch: Epoch(0),
            incarnation: None,
            wire_min: WIRE_VERSION_MIN,
            wire_max: WIRE_VERSION_MAX,
            features: (1..=announced_level()).map(feature_bit).sum(),
        }
    }
}

/// Response to a [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HelloResponse {
    /// Description of the acceptor.
    pub hello: Hello,
    /// Reason if the acceptor rejects the stream.
    pub error: Option<HelloError>,
}

/// Reason for the rejection of a stream. `refuser` is the side that rejects the stream, `refused`
/// the other one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HelloError {
    /// The peers belong to different clusters with the same secret.
    #[error("peers belong to different clusters: {acceptor} and {opener}")]
    OtherCluster {
        /// Cluster of the rejecting side.
        acceptor: ClusterId,
        /// Cluster of the rejected side.
        opener: ClusterId,
    },
    /// The cluster was recovered without the rejected side.
    #[error("epoch {refused} is outdated: the cluster is in epoch {refuser}")]
    EpochOutdated {
        /// Epoch of the rejecting side.
        refuser: Epoch,
        /// Epoch of the rejected side.
        refused: Epoch,
    },
    /// The cluster was recovered without the rejecting side.
    #[error("this peer is in epoch {refuser}, the caller in the later epoch {refused}")]
    EpochAhead {
        /// Epoch of the rejecting side.
        refuser: Epoch,
        /// Epoch of the rejected side.
        refused: Epoch,
    },
    /// The rejected side is an earlier incarnation of a member.
    #[error("incarnation {refused} of this peer is outdated: the current one is {refuser}")]
    IncarnationOutdated {
        /// Incarnation that the rejecting side knows.
        refuser: Incarnation,
        /// Incarnation that the rejected side claims.
        refused: Incarnation,
    },
    /// The peers support no common version.
    #[error(
        "no common protocol version: one peer supports {refuser_min} to {refuser_max}, the other \
         {refused_min} to {refused_max}; upgrade the older peer"
    )]
    IncompatibleVersions {
        /// Oldest version of the rejecting side.
        refuser_min: u32,
        /// Newest version of the rejecting side.
        refuser_max: u32,
        /// Oldest version of the rejected side.
        refused_min: u32,
        /// Newest version of the rejected side.
        refused_max: u32,
    },
    /// The caller is not authorized for this protocol.
    #[error("{caller} may not open {protocol}")]
    NotAllowed {
        /// Name of the protocol.
        protocol: String,
        /// Relation of the caller to the cluster, for example `a joining peer`.
        caller: String,
    },
    /// The peer is starting or stopping.
    #[error("this peer does not serve {protocol} now")]
    NotAvailable {
        /// Name of the protocol.
        protocol: String,
    },
    /// The peer has too many pending streams.
    #[error("too many pending {protocol} streams on this peer")]
    Busy {
        /// Name of the protocol.
        protocol: String,
    },
}

impl Hello {
    /// Returns the newest version that both peers support.
    #[must_use]
    pub fn common_version(&self, other: &Self) -> Option<u32> {
        let version = self.wire_max.min(other.wire_max);
        (version >= self.wire_min.max(other.wire_min)).then_some(version)
    }

    /// Checks that two peers can communicate. They need a common version. If both belong to a
    /// cluster, it must be the same cluster in the same epoch.
    pub fn check_compatible(&self, theirs: &Self) -> Result<(), HelloError> {
        if self.common_version(theirs).is_none() {
            return Err(HelloError::IncompatibleVersions {
                refuser_min: self.wire_min,
                refuser_max: self.wire_max,
                refused_min: theirs.wire_min,
                refused_max: theirs.wire_max,
            });
        }
        let (Some(refuser), Some(refused)) = (self.cluster, theirs.cluster) else {
            return Ok(());
        };
        if refuser != refused {
            return Err(HelloError::OtherCluster {
                acceptor: refuser,
                opener: refused,
            });
        }
        let (refuser, refused) = (self.epoch, theirs.epoch);
        match refused.cmp(&refuser) {
            std::cmp::Ordering::Less => Err(HelloError::EpochOutdated { refuser, refused }),
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Greater => Err(HelloError::EpochAhead { refuser, refused }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codec, command::FEATURE_LEVEL_MAX, limits::HELLO_BYTES_MAX};

    fn of(cluster: u8, epoch: u64) -> Hello {
        Hello {
            cluster: Some(ClusterId([cluster; 16])),
            epoch: Epoch(epoch),
            ..Hello::default()
        }
    }

    #[test]
    fn peer_announces_each_level_that_it_supports() {
        let features = Hello::default().features;
        assert_eq!(features + 1, feature_bit(FEATURE_LEVEL_MAX + 1));
    }

    #[test]
    fn same_cluster_and_epoch_are_compatible() {
        assert_eq!(of(1, 3).check_compatible(&of(1, 3)), Ok(()));
    }

    #[test]
    fn different_cluster_error_names_both_clusters() {
        let refusal = of(1, 3).check_compatible(&of(2, 3)).unwrap_err();
        let text = refusal.to_string();
        assert!(text.contains(&ClusterId([1; 16]).to_string()), "{text}");
        assert!(text.contains(&ClusterId([2; 16]).to_string()), "{text}");
    }

    #[test]
    fn epoch_mismatch_is_rejected_on_both_sides() {
        assert!(matches!(
            of(1, 3).check_compatible(&of(1, 2)),
            Err(HelloError::EpochOutdated { .. })
        ));
        assert!(matches!(
            of(1, 2).check_compatible(&of(1, 3)),
            Err(HelloError::EpochAhead { .. })
        ));
    }

    #[test]
    fn peer_without_cluster_is_compatible() {
        assert_eq!(of(1, 3).check_compatible(&Hello::default()), Ok(()));
        assert_eq!(Hello::default().check_compatible(&of(1, 3)), Ok(()));
    }

    #[test]
    fn disjoint_wire_versions_are_rejected() {
        let newer = Hello {
            wire_min: WIRE_VERSION_MAX + 1,
            wire_max: WIRE_VERSION_MAX + 2,
            ..of(1, 3)
        };
        assert!(matches!(
            of(1, 3).check_compatible(&newer),
            Err(HelloError::IncompatibleVersions { .. })
        ));
        let overlapping = Hello {
            wire_min: WIRE_VERSION_MIN,
            ..newer
        };
        let common = of(1, 3).common_version(&overlapping);
        assert_eq!(common, Some(WIRE_VERSION_MAX));
    }

    #[test]
    fn response_round_trips_within_size_limit() {
        let response = HelloResponse {
            hello: of(1, 3),
            error: Some(HelloError::NotAllowed {
                protocol: "/ipfs-cluster/feed/1".into(),
                caller: "a stranger".into(),
            }),
        };
        let bytes = codec::encode(&response);
        assert!(bytes.len() <= HELLO_BYTES_MAX);
        assert_eq!(codec::decode(&bytes, HELLO_BYTES_MAX), Ok(response));
    }
}
