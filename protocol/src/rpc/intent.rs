//! The one form in which the leader decides each write of a pin.

use serde::{Deserialize, Serialize};

use crate::{
    claim::{Claim, Owner},
    edit::PinEdit,
    id::{Cid, PeerId},
    list::ListId,
    pin::PinSpec,
    request::{PinRequest, PinRequestId, PinRequestKey},
    tenant::WantedPin,
    time::Timestamp,
};

/// Wish of a client for a pin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinIntent {
    /// Owner of the claim.
    pub claimant: Claimant,
    /// Wanted options, with the defaults of the origin.
    pub spec: PinSpec,
    /// Treatment of the claim that the owner already has.
    pub existing: Existing,
    /// Source of the holders.
    pub peers: Peers,
}

impl PinIntent {
    /// Creates an intent for which the leader selects the peers.
    #[must_use]
    pub fn new(claimant: Claimant, spec: PinSpec, existing: Existing) -> Self {
        Self {
            claimant,
            spec,
            existing,
            peers: Peers::Select,
        }
    }

    /// Names the peers that already store the content, if there are any.
    #[must_use]
    pub fn stored_on(self, holders: Option<Vec<PeerId>>) -> Self {
        Self {
            peers: holders.map_or(Peers::Select, Peers::Stored),
            ..self
        }
    }
}

/// Owner of a claim, with the further data of its command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Claimant {
    /// Client without a tenant, a list or a request.
    Operator,
    /// The operator, with the time and the requests in a backup.
    Restored(Timestamp, Vec<PinRequest>),
    /// The operator, whose claim on this old content ends when the pin has its copies.
    Successor(Cid),
    /// The operator, for the root of a sharded upload.
    ShardedRoot {
        /// Number of the upload.
        upload: u64,
        /// Number of its parts.
        parts: u64,
    },
    /// Synced list of the operator.
    List(ListId),
    /// New request of the Pinning Service API, which may replace another one.
    Request(PinRequestId, Option<PinRequestKey>),
    /// Running upload or deployment.
    Upload(Owner),
    /// Tenant with this name. The options of the intent replace those in the pin.
    Tenant(String, Box<WantedPin>),
    /// Other owners than the operator in a backup. The options of the intent only name the CID.
    Saved(Vec<Claim>),
    /// Owners that an edit by the operator concerns. The options only name the CID.
    Edited(Box<PinEdit>),
}

/// Treatment of an existing claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Existing {
    /// Gets the wanted options.
    Replace,
    /// Gets the wanted options, apart from its rules. The factors depend on the rules.
    ReplaceKeepingRules {
        /// Factors in the request. 0 stands for the default.
        requested: (i32, i32),
        /// Default factors of the origin.
        default: (i32, i32),
    },
    /// Gets at least the wanted options, and the name, metadata and rules that it lacks.
    Raise,
    /// Like `Raise`, but gets no rules, because they could exclude holders. The holders always try again.
    RaiseByUpload {
        /// Whether a wanted name, entries of the metadata and preferred peers replace the present ones.
        relabels: bool,
    },
    /// Stays as it is.
    Keep,
}

/// Source of the holders of a pin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peers {
    /// The metrics decide.
    Select,
    /// Peers that have the content, or that of the predecessor.
    Stored(Vec<PeerId>),
    /// Former holders of the pin. Members among them get it again, also while they are down.
    Saved(Vec<PeerId>),
}
