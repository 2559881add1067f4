//! Pins and their options.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    claim::PinClaims,
    id::{Cid, PeerId, PinSeq, Rev},
    limits::{self, NAME_CHARS_MAX, ORIGINS_MAX, SPEC_BYTES_MAX},
    time::Timestamp,
};

/// Maximum number of metadata entries of a pin.
const METADATA_PAIRS_MAX: usize = 1024;
/// Maximum number of preferred peers of a pin.
const USER_ALLOCATIONS_MAX: usize = limits::MEMBERS_MAX;

/// Depth of a pin.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub enum PinMode {
    /// Pins the whole DAG.
    #[default]
    #[serde(rename = "recursive")]
    Recursive,
    /// Pins only the root block.
    #[serde(rename = "direct")]
    Direct,
}

impl PinMode {
    /// Returns whether a pin in this mode also keeps the blocks of a pin in the `other` mode.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self == Self::Recursive || other == Self::Direct
    }
}

impl fmt::Display for PinMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Recursive => "recursive",
            Self::Direct => "direct",
        })
    }
}

/// Type of a pin. Sharded uploads create the types other than [`PinType::Data`].
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub enum PinType {
    /// Normal content.
    #[default]
    #[serde(rename = "pin")]
    Data,
    /// Root of a sharded DAG. No IPFS node pins the root itself.
    #[serde(rename = "meta-pin")]
    Meta,
    /// List of the shards of a DAG.
    #[serde(rename = "clusterdag-pin")]
    ClusterDag,
    /// Shard of a DAG.
    #[serde(rename = "shard-pin")]
    Shard,
}

impl PinType {
    /// All types, in the order of their ordinals in the API.
    pub const ALL: [Self; 4] = [Self::Data, Self::Meta, Self::ClusterDag, Self::Shard];

    /// Returns the name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Data => "pin",
            Self::Meta => "meta-pin",
            Self::ClusterDag => "clusterdag-pin",
            Self::Shard => "shard-pin",
        }
    }

    /// Returns the type with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|t| t.as_str() == name)
    }
}

impl fmt::Display for PinType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Replication factors of a pin. The serialized form is the pair (min, max), or (-1, -1) for all
/// members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "(i32, i32)", try_from = "(i32, i32)")]
pub enum Replication {
    /// All members store the pin, including those that join later.
    Everywhere,
    /// Selected members store the pin, with `1 <= min <= max`.
    Factor {
        /// Minimum number of copies. The cluster rejects a pin if fewer members are available.
        min: u32,
        /// Maximum number of copies.
        max: u32,
    },
}

/// Error for invalid replication factors. Clients of Go IPFS Cluster know these texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReplicationError {
    /// One factor is 0. Only requests can contain 0, which stands for the default.
    #[error("cluster.replication_factor_min and max must be set")]
    MissingFactor,
    /// The minimum is larger than the maximum.
    #[error("cluster.replication_factor_min is larger than max")]
    MinAboveMax,
    /// The minimum is less than -1.
    #[error("cluster.replication_factor_min is wrong")]
    InvalidMin,
    /// Only one factor is -1.
    #[error("cluster.replication_factor_min and max must be -1 when one of them is")]
    MixedEverywhere,
}

impl Replication {
    /// Creates the factors from their form in the API: both -1, or `1 <= min <= max`.
    pub fn new(min: i32, max: i32) -> Result<Self, ReplicationError> {
        if min == 0 || max == 0 {
            Err(ReplicationError::MissingFactor)
        } else if min > max {
            Err(ReplicationError::MinAboveMax)
        } else if min < -1 {
            Err(ReplicationError::InvalidMin)
        } else if min == -1 && max == -1 {
            Ok(Self::Everywhere)
        } else if min == -1 {
            Err(ReplicationError::MixedEverywhere)
        } else {
            Ok(Self::Factor {
                min: min.unsigned_abs(),
                max: max.unsigned_abs(),
            })
        }
    }

    /// Creates the factors of a request. Replaces each 0 with the default.
    pub fn with_defaults(
        min: i32,
        max: i32,
        default: (i32, i32),
    ) -> Result<Self, ReplicationError> {
        Self::new(
            if min == 0 { default.0 } else { min },
            if max == 0 { default.1 } else { max },
        )
    }

    /// Returns the minimum, or -1 for all members.
    #[must_use]
    pub fn min(self) -> i32 {
        <(i32, i32)>::from(self).0
    }

    /// Returns the maximum, or -1 for all members.
    #[must_use]
    pub fn max(self) -> i32 {
        <(i32, i32)>::from(self).1
    }
}

impl From<Replication> for (i32, i32) {
    fn from(replication: Replication) -> Self {
        match replication {
            Replication::Everywhere => (-1, -1),
            Replication::Factor { min, max } => (
                i32::try_from(min).unwrap_or(i32::MAX),
                i32::try_from(max).unwrap_or(i32::MAX),
            ),
        }
    }
}

impl TryFrom<(i32, i32)> for Replication {
    type Error = ReplicationError;

    fn try_from((min, max): (i32, i32)) -> Result<Self, ReplicationError> {
        Self::new(min, max)
    }
}

/// Options of a pin or of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PinSpec {
    /// Pinned CID.
    #[serde(rename = "c")]
    pub cid: Cid,
    /// Name, at most 255 characters unless the pin was restored.
    #[serde(rename = "n", default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Depth of the pin.
    #[serde(rename = "m", default, skip_serializing_if = "is_default")]
    pub mode: PinMode,
    /// Type of the pin.
    #[serde(rename = "t", default, skip_serializing_if = "is_default")]
    pub pin_type: PinType,
    /// Replication factors, including the defaults.
    #[serde(rename = "f")]
    pub replication: Replication,
    /// Preferred peers.
    #[serde(rename = "u", default, skip_serializing_if = "Vec::is_empty")]
    pub user_allocations: Vec<PeerId>,
    /// Time at which the cluster removes the pin.
    #[serde(rename = "e", default, skip_serializing_if = "Option::is_none")]
    pub expire_at: Option<Timestamp>,
    /// Metadata of the client.
    #[serde(rename = "x", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Earlier pin with similar content. The IPFS nodes fetch only the differences.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub pin_update: Option<Cid>,
    /// Multiaddrs of nodes that provide the content, including `/p2p/`.
    #[serde(rename = "o", default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Target size of a shard in bytes, or 0 without shards.
    #[serde(rename = "s", default, skip_serializing_if = "is_default")]
    pub shard_size: u64,
    /// Total size of the blocks in bytes, or 0 if unknown.
    #[serde(rename = "z", default, skip_serializing_if = "is_default")]
    pub size: u64,
    /// Related CID, such as the list of shards of a sharded DAG.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub related_cid: Option<Cid>,
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Error for pin options that exceed a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// The name is too long.
    #[error("the name is longer than {NAME_CHARS_MAX} characters")]
    Name,
    /// The pin has too many metadata entries.
    #[error("too many metadata entries: the limit is {METADATA_PAIRS_MAX}")]
    Metadata,
    /// The pin has too many origins.
    #[error("too many origins: the limit is {ORIGINS_MAX}")]
    Origins,
    /// The pin has too many preferred peers.
    #[error("too many user allocations: the limit is {USER_ALLOCATIONS_MAX}")]
    UserAllocations,
    /// The options are too large in total.
    #[error(
        "pin options too large: the limit is {SPEC_BYTES_MAX} bytes for name, metadata, origins and allocations together"
    )]
    Bytes,
}

/// Options of a pin whose size the client determines.
#[derive(Debug, Clone, Copy)]
pub struct OptionTexts<'a> {
    /// Name of the pin.
    pub name: &'a str,
    /// Metadata of the client.
    pub metadata: &'a BTreeMap<String, String>,
    /// Multiaddrs of nodes that provide the content.
    pub origins: &'a [String],
    /// Preferred peers.
    pub user_allocations: &'a [PeerId],
}

impl OptionTexts<'_> {
    /// Checks the sizes of all options.
    pub fn check_limits(&self) -> Result<(), SpecError> {
        if self.has_long_name() {
            return Err(SpecError::Name);
        }
        self.check_other_limits()
    }

    /// Returns these origins, followed by the own ones, each once and as far as they fit.
    ///
    /// The state machine uses this, so the result must be the same in all versions.
    #[doc(hidden)]
    #[must_use]
    pub fn origins_after(&self, first: &[String]) -> Vec<String> {
        let mut all = Vec::new();
        for origin in first.iter().chain(self.origins) {
            if all.len() < ORIGINS_MAX && !all.contains(origin) {
                all.push(origin.clone());
                let texts = OptionTexts {
                    origins: &all,
                    ..*self
                };
                if texts.check_other_limits().is_err() {
                    all.pop();
                }
            }
        }
        all
    }

    fn has_long_name(&self) -> bool {
        // Most names are short, and then need no count of the characters.
        self.name.len() > NAME_CHARS_MAX && self.name.chars().count() > NAME_CHARS_MAX
    }

    /// Checks the sizes of all options except the number of characters in the name.
    fn check_other_limits(&self) -> Result<(), SpecError> {
        if self.metadata.len() > METADATA_PAIRS_MAX {
            return Err(SpecError::Metadata);
        }
        if self.origins.len() > ORIGINS_MAX {
            return Err(SpecError::Origins);
        }
        if self.user_allocations.len() > USER_ALLOCATIONS_MAX {
            return Err(SpecError::UserAllocations);
        }
        let texts = self.metadata.iter().map(|(k, v)| k.len() + v.len());
        let origins = self.origins.iter().map(String::len);
        let peers = self.user_allocations.iter().map(|p| p.as_bytes().len());
        let bytes: usize = texts.chain(origins).chain(peers).map(|len| len + 4).sum();
        if bytes + self.name.len() > SPEC_BYTES_MAX {
            return Err(SpecError::Bytes);
        }
        Ok(())
    }
}

impl PinSpec {
    /// Creates the options of a recursive pin with default values.
    #[must_use]
    pub fn new(cid: Cid, replication: Replication) -> Self {
        Self {
            cid,
            name: String::new(),
            mode: PinMode::Recursive,
            pin_type: PinType::Data,
            replication,
            user_allocations: Vec::new(),
            expire_at: None,
            metadata: BTreeMap::new(),
            pin_update: None,
            origins: Vec::new(),
            shard_size: 0,
            size: 0,
            related_cid: None,
        }
    }

    /// Checks the sizes of all fields in a request.
    pub fn check_limits(&self) -> Result<(), SpecError> {
        self.texts().check_limits()
    }

    /// Checks the sizes of all fields of a restored pin. Go IPFS Cluster does not limit the number of
    /// characters in a name.
    pub fn check_restored_limits(&self) -> Result<(), SpecError> {
        self.texts().check_other_limits()
    }

    /// Returns whether the name is longer than clients may choose. Only restored pins have such
    /// names, from [`LEVEL_LONG_NAMES`](crate::command::LEVEL_LONG_NAMES) on.
    #[must_use]
    pub fn has_long_name(&self) -> bool {
        self.texts().has_long_name()
    }

    /// See [`OptionTexts::origins_after`].
    #[doc(hidden)]
    pub fn prepend_origins(&mut self, first: &[String]) {
        self.origins = self.texts().origins_after(first);
    }

    fn texts(&self) -> OptionTexts<'_> {
        OptionTexts {
            name: &self.name,
            metadata: &self.metadata,
            origins: &self.origins,
            user_allocations: &self.user_allocations,
        }
    }

    /// Returns whether a member should measure the size. Direct pins have only one block, and the
    /// upload of a shard reports its size.
    #[must_use]
    pub fn needs_size(&self) -> bool {
        self.size == 0 && self.mode == PinMode::Recursive && self.pin_type == PinType::Data
    }

    /// Returns which peers store the pin.
    #[must_use]
    pub fn holders(&self) -> Holders {
        match (self.pin_type, self.replication) {
            (PinType::Meta, _) => Holders::NoPeer,
            (_, Replication::Everywhere) => Holders::Everywhere,
            (_, Replication::Factor { min, max }) => Holders::Allocated { min, max },
        }
    }
}

/// Peers that store a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holders {
    /// No peer, because other pins contain the content.
    NoPeer,
    /// All members store the pin.
    Everywhere,
    /// Peers with an allocation.
    Allocated {
        /// Minimum number of copies.
        min: u32,
        /// Maximum number of copies.
        max: u32,
    },
}

/// Pin of the pinset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// Pin number.
    pub seq: PinSeq,
    /// Revision of the last change.
    pub rev: Rev,
    /// Options of the pin.
    pub spec: PinSpec,
    /// Peers that store the pin, in the order of their selection. Empty if all members store the
    /// pin. During repair, the number of allocations differs from `target_copies`.
    pub allocations: Vec<PeerId>,
    /// Number of copies in the latest placement for a client. Repair restores this number.
    #[serde(rename = "copies")]
    pub target_copies: u32,
    /// Submission time.
    #[serde(rename = "timestamp")]
    pub submitted_at: Timestamp,
    /// Claims, or `None` if the operator has the only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<Box<PinClaims>>,
}

impl Pin {
    /// Returns whether a member should hold the content of this pin.
    #[must_use]
    pub fn is_held_by(&self, member: &PeerId) -> bool {
        match self.spec.holders() {
            Holders::Everywhere => true,
            Holders::Allocated { .. } => self.allocations.contains(member),
            Holders::NoPeer => false,
        }
    }
}

/// Removed pin that some members still have to unpin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// Pin number. A new pin for the same CID gets it again.
    pub seq: PinSeq,
    /// CID to unpin.
    pub cid: Cid,
    /// Revision of the removal.
    pub rev: Rev,
    /// Time of the removal.
    pub removed_at: Timestamp,
    /// Members that still have to unpin the CID.
    pub holders: Vec<PeerId>,
}

/// State of a pin on one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum PinPhase {
    /// The pin is in the queue.
    PinQueued = 1,
    /// The IPFS node fetches the content.
    Pinning = 2,
    /// The IPFS node has pinned the content.
    Pinned = 3,
    /// The IPFS node failed to pin the content. The peer tries again.
    PinError = 4,
    /// The removal is in the queue.
    UnpinQueued = 5,
    /// The IPFS node removes the pin.
    Unpinning = 6,
    /// The IPFS node failed to remove the pin. The peer tries again.
    UnpinError = 7,
    /// The IPFS node lost the pin or a part of its content. The peer fetches the content again.
    UnexpectedlyUnpinned = 8,
}

impl PinPhase {
    /// All phases, in the order of their codes.
    pub const ALL: [Self; 8] = [
        Self::PinQueued,
        Self::Pinning,
        Self::Pinned,
        Self::PinError,
        Self::UnpinQueued,
        Self::Unpinning,
        Self::UnpinError,
        Self::UnexpectedlyUnpinned,
    ];
}
