//! Status of pins on the peers, and filters for statuses and pin types.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use ipfs_cluster_core::{
    id::{Cid, PeerId},
    pin::{PinPhase, PinType},
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{json, time::Time};

#[doc(hidden)]
#[allow(deprecated, reason = "programs for version 0.1.0 use these names")]
pub use super::former_names::FilterError;

/// Status of a pin on a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[repr(u16)]
pub enum TrackerStatus {
    /// Unknown status.
    #[default]
    Undefined = 0,
    /// The peer or its IPFS node does not respond.
    ClusterError = 2,
    /// The IPFS node failed or made no progress. The peer will retry.
    PinError = 4,
    /// The IPFS node failed to unpin the content.
    UnpinError = 8,
    /// The content is pinned.
    Pinned = 16,
    /// The IPFS node fetches the content.
    Pinning = 32,
    /// The IPFS node unpins the content.
    Unpinning = 64,
    /// The CID is not pinned in the cluster.
    Unpinned = 128,
    /// Other peers store the content. As in Go IPFS Cluster, `status CID` also shows this for the root of sharded content, with an error if a shard has a fault.
    Remote = 256,
    /// The pin waits for a worker.
    PinQueued = 512,
    /// The unpin waits for a worker.
    UnpinQueued = 1024,
    /// Root of a sharded upload. The shards have their own pins.
    Sharded = 2048,
    /// The peer has lost the pin or some of its blocks, and tries to fetch them again.
    UnexpectedlyUnpinned = 4096,
}

impl TrackerStatus {
    /// All statuses, in the order of their bits.
    pub const ALL: [Self; 13] = [
        Self::Undefined,
        Self::ClusterError,
        Self::PinError,
        Self::UnpinError,
        Self::Pinned,
        Self::Pinning,
        Self::Unpinning,
        Self::Unpinned,
        Self::Remote,
        Self::PinQueued,
        Self::UnpinQueued,
        Self::Sharded,
        Self::UnexpectedlyUnpinned,
    ];

    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Undefined => "undefined",
            Self::ClusterError => "cluster_error",
            Self::PinError => "pin_error",
            Self::UnpinError => "unpin_error",
            Self::Pinned => "pinned",
            Self::Pinning => "pinning",
            Self::Unpinning => "unpinning",
            Self::Unpinned => "unpinned",
            Self::Remote => "remote",
            Self::PinQueued => "pin_queued",
            Self::UnpinQueued => "unpin_queued",
            Self::Sharded => "sharded",
            Self::UnexpectedlyUnpinned => "unexpectedly_unpinned",
        }
    }

    /// Returns the status with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|s| s.as_str() == name)
    }

    fn bit(self) -> u16 {
        self as u16
    }
}

impl JsonSchema for TrackerStatus {
    fn schema_name() -> Cow<'static, str> {
        "TrackerStatus".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let names = Self::ALL.map(Self::as_str);
        json_schema!({"enum": names, "description": "Status of a pin on a peer."})
    }
}

impl fmt::Display for TrackerStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl From<PinPhase> for TrackerStatus {
    fn from(phase: PinPhase) -> Self {
        match phase {
            PinPhase::PinQueued => Self::PinQueued,
            PinPhase::Pinning => Self::Pinning,
            PinPhase::Pinned => Self::Pinned,
            PinPhase::PinError => Self::PinError,
            PinPhase::UnpinQueued => Self::UnpinQueued,
            PinPhase::Unpinning => Self::Unpinning,
            PinPhase::UnpinError => Self::UnpinError,
            PinPhase::UnexpectedlyUnpinned => Self::UnexpectedlyUnpinned,
        }
    }
}

impl Serialize for TrackerStatus {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for TrackerStatus {
    /// Reads unknown names, which a newer peer may send, as undefined.
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let name = Option::<String>::deserialize(d)?.unwrap_or_default();
        Ok(Self::from_name(&name).unwrap_or_default())
    }
}

/// Error of a filter that contains only unknown names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid filter value")]
pub struct StatusFilterError;

/// Set of statuses. The empty set matches all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StatusFilter(u16);

impl StatusFilter {
    /// Filter that matches all statuses.
    pub const ALL: Self = Self(0);

    /// Creates a filter. Without a status, or with `undefined`, the filter matches all.
    #[must_use]
    pub fn new(statuses: &[TrackerStatus]) -> Self {
        Self(statuses.iter().fold(0, |bits, s| bits | s.bit()))
    }

    /// Parses names separated by commas. `error` and `queued` stand for several statuses.
    ///
    /// Unknown names are ignored if at least one is known. An empty text matches all.
    pub fn parse(text: &str) -> Result<Self, StatusFilterError> {
        if text.is_empty() {
            return Ok(Self::ALL);
        }
        let bits = text.split(',').fold(0, |bits, name| {
            bits | match name.replace(' ', "").as_str() {
                "error" => {
                    TrackerStatus::ClusterError.bit()
                        | TrackerStatus::PinError.bit()
                        | TrackerStatus::UnpinError.bit()
                }
                "queued" => TrackerStatus::PinQueued.bit() | TrackerStatus::UnpinQueued.bit(),
                name => TrackerStatus::from_name(name).unwrap_or_default().bit(),
            }
        });
        if bits == 0 {
            Err(StatusFilterError)
        } else {
            Ok(Self(bits))
        }
    }

    /// Returns whether the filter matches all statuses.
    #[must_use]
    pub fn is_all(self) -> bool {
        self.0 == 0
    }

    /// Returns whether a status matches. An undefined status always matches.
    #[must_use]
    pub fn contains(self, status: TrackerStatus) -> bool {
        self.is_all() || status == TrackerStatus::Undefined || self.0 & status.bit() != 0
    }
}

impl fmt::Display for StatusFilter {
    /// Writes the names separated by commas.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for status in TrackerStatus::ALL {
            if self.0 & status.bit() != 0 {
                write!(f, "{separator}{status}")?;
                separator = ",";
            }
        }
        Ok(())
    }
}

/// Set of pin types. The empty set matches all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PinTypeFilter(u8);

impl PinTypeFilter {
    /// Filter that matches all types.
    pub const ALL: Self = Self(0);

    /// Parses `pin`, `meta-pin`, `clusterdag-pin`, `shard-pin` and `all`, separated by commas.
    ///
    /// Unknown names are ignored if at least one is known. An empty text matches all.
    pub fn parse(text: &str) -> Result<Self, StatusFilterError> {
        if text.is_empty() {
            return Ok(Self::ALL);
        }
        let mut bits = 0;
        for name in text.split(',') {
            if name == "all" {
                return Ok(Self::ALL);
            }
            bits |= PinType::from_name(name).map_or(0, type_bit);
        }
        if bits == 0 {
            Err(StatusFilterError)
        } else {
            Ok(Self(bits))
        }
    }

    /// Returns whether a type matches.
    #[must_use]
    pub fn contains(self, pin_type: PinType) -> bool {
        self.0 == 0 || self.0 & type_bit(pin_type) != 0
    }
}

fn type_bit(pin_type: PinType) -> u8 {
    match pin_type {
        PinType::Data => 1,
        PinType::Meta => 2,
        PinType::ClusterDag => 4,
        PinType::Shard => 8,
    }
}

/// Status of a pin on a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PinInfoShort {
    /// Name of the peer.
    #[serde(default)]
    pub peername: String,
    /// ID of the peer's IPFS node. Absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipfs_peer_id: Option<PeerId>,
    /// Public multiaddresses of the IPFS node. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ipfs_peer_addresses: Vec<String>,
    /// Status of the pin.
    pub status: TrackerStatus,
    /// Time of the latest status change. For completed pins, the time of the request.
    #[serde(default)]
    pub timestamp: Time,
    /// Latest error. With the status `pinned`, it is empty or a doubt about the copy.
    #[serde(default)]
    pub error: String,
    /// Number of attempts.
    #[serde(default)]
    pub attempt_count: u64,
    /// Whether the pin has priority in the queue.
    #[serde(default)]
    pub priority_pin: bool,
}

impl PinInfoShort {
    /// Returns whether the error tells why the peer has no copy.
    #[doc(hidden)]
    #[must_use]
    pub fn has_failure(&self) -> bool {
        self.status != TrackerStatus::Pinned && !self.error.is_empty()
    }

    /// Returns whether the error is a doubt about a copy.
    #[doc(hidden)]
    #[must_use]
    pub fn has_doubt(&self) -> bool {
        self.status == TrackerStatus::Pinned && !self.error.is_empty()
    }
}

/// Status of a pin on all peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GlobalPinInfo {
    /// Root CID.
    #[serde(deserialize_with = "json::required_cid")]
    pub cid: Cid,
    /// Name of the pin.
    #[serde(default)]
    pub name: String,
    /// Peers that store the content. Empty if all peers store it.
    #[serde(default)]
    pub allocations: Option<Vec<PeerId>>,
    /// Multiaddresses of nodes that have the content.
    #[serde(default)]
    pub origins: Option<Vec<String>>,
    /// Time of the request.
    #[serde(default)]
    pub created: Time,
    /// Metadata from the client.
    #[serde(default)]
    pub metadata: Option<BTreeMap<String, String>>,
    /// Status by peer.
    #[serde(default, deserialize_with = "json::null_as_default")]
    pub peer_map: BTreeMap<PeerId, PinInfoShort>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn status_filter_matches_only_named_statuses() {
        let filter = StatusFilter::parse("error, pinned,nonsense").unwrap();
        for status in TrackerStatus::ALL {
            let named = [
                "undefined",
                "cluster_error",
                "pin_error",
                "unpin_error",
                "pinned",
            ];
            assert_eq!(
                filter.contains(status),
                named.contains(&status.as_str()),
                "{status}"
            );
        }
        assert_eq!(
            filter.to_string(),
            "cluster_error,pin_error,unpin_error,pinned"
        );
    }

    #[test]
    fn filter_of_only_unknown_names_is_rejected() {
        assert_eq!(StatusFilter::parse("foo"), Err(StatusFilterError));
        assert_eq!(StatusFilter::parse("undefined"), Err(StatusFilterError));
        assert_eq!(PinTypeFilter::parse("foo"), Err(StatusFilterError));
        assert_eq!(StatusFilter::parse(""), Ok(StatusFilter::ALL));
        assert!(
            !PinTypeFilter::parse("pin,foo")
                .unwrap()
                .contains(PinType::Shard)
        );
        assert!(
            PinTypeFilter::parse("pin,all")
                .unwrap()
                .contains(PinType::Shard)
        );
    }

    #[test]
    fn error_filter_excludes_unexpectedly_unpinned() {
        let errors = StatusFilter::parse("error").unwrap();
        assert!(!errors.contains(TrackerStatus::UnexpectedlyUnpinned));
    }

    #[test]
    fn unknown_status_parses_as_undefined() {
        let info: PinInfoShort = serde_json::from_str(r#"{"status":"resting"}"#).unwrap();
        assert_eq!(info.status, TrackerStatus::Undefined);
    }

    proptest! {
        #[test]
        fn garbage_never_panics(text in ".{0,64}") {
            let _ = (StatusFilter::parse(&text), PinTypeFilter::parse(&text));
            let _ = serde_json::from_str::<GlobalPinInfo>(&text);
        }

        #[test]
        fn status_filters_round_trip_through_text(picks in proptest::collection::vec(0usize..13, 1..6)) {
            let picked: Vec<_> = picks.iter().map(|i| TrackerStatus::ALL[*i]).collect();
            let filter = StatusFilter::new(&picked);
            prop_assert_eq!(StatusFilter::parse(&filter.to_string()), Ok(filter));
        }
    }
}
