//! Writes that peers forward to the leader, and their results.

use serde::{Deserialize, Serialize};

use crate::{
    api::hint::Reason,
    claim::{Claim, ClaimCommand, Owner},
    command::{
        Command, LEVEL_CLAIMS, LEVEL_NAMES, LEVEL_OPERATIONS, LEVEL_PLACEMENT, LEVEL_REQUESTS,
        LEVEL_SITES, LEVEL_SIZES, LEVEL_TRASH, LearnedSize, Rejection, Session,
    },
    deny::RuleHash,
    id::{Cid, LogIndex, PeerId, PinSeq, Rev},
    name::NameChange,
    pin::{Pin, PinSpec},
    records::RecordChange,
    request::{PinRequestId, PinRequestKey},
    state::restore::RestoredPin,
    tenant::{TenantAction, WantedPin},
    time::Timestamp,
    token::AccessToken,
    trash::Remover,
};

/// Write that a peer forwards to the leader. One stream carries many writes, and their responses
/// arrive in any order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardRequest {
    /// Number of the request on its stream.
    pub id: u64,
    /// Session and number of the command. The state machine applies a repeated command once.
    pub session: Session,
    /// Time for which the origin waits for the response, in milliseconds.
    pub timeout_ms: u64,
    /// W3C trace context (`traceparent`) of the client request, if it is sampled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
    /// Requested write.
    pub request: WriteRequest,
}

/// Response to a [`ForwardRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardResponse {
    /// Number of the request on its stream.
    pub id: u64,
    /// Result of the write.
    pub result: Result<Written, WriteError>,
}

/// Write as the client requests it. The leader derives the log command from it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteRequest {
    /// Pins a CID, or changes its pin.
    Pin {
        /// Requested pin, including the defaults of the origin.
        spec: Box<PinSpec>,
        /// Peers that already store the content after an upload. The leader allocates the pin to
        /// them.
        holders: Option<Vec<PeerId>>,
    },
    /// Pins `to` with the options and the allocations of `from`.
    Update {
        /// Pinned CID with the pin type `Data`.
        from: Cid,
        /// CID to pin.
        to: Cid,
        /// New name. If empty, the pin keeps the name of `from`.
        name: String,
        /// New expiry. Without it, the pin keeps the expiry of `from`.
        expire_at: Option<Timestamp>,
    },
    /// Ends the claims that `Command::Unpin` ends.
    Unpin {
        /// Pinned CID.
        cid: Cid,
    },
    /// Reports that the IPFS node of the origin removed pins.
    ReportRemoved {
        /// Revision of the state from which the origin removed the pins.
        as_of: Rev,
        /// Removed pins, at most `REMOVED_SEQS_MAX`.
        seqs: Vec<PinSeq>,
    },
    /// Reports sizes that the IPFS node of the origin measured. A peer sends it only at a feature
    /// level at which every leader understands it.
    ReportSizes {
        /// Measured sizes, at most `SIZES_PER_REPORT_MAX`.
        sizes: Vec<LearnedSize>,
    },
    /// Adds a request of the Pinning Service API, and pins its CID.
    AddRequest {
        /// ID that the origin created.
        id: PinRequestId,
        /// Requested pin, including the defaults of the origin.
        spec: Box<PinSpec>,
        /// Request that the new one replaces.
        replaces: Option<PinRequestKey>,
    },
    /// Removes a request of the Pinning Service API.
    RemoveRequest {
        /// ID of the request.
        id: PinRequestId,
    },
    /// Removes a member.
    RemovePeer {
        /// Member to remove.
        peer: PeerId,
        /// Whether to move its pins away first. If the peer is unavailable and may have the only
        /// copy of a pin, the leader rejects the removal.
        drain: bool,
    },
    /// Removes the origin immediately. The leader responds when the quorum no longer needs the
    /// origin.
    Leave,
    /// Starts or ends the maintenance of a member.
    SetMaintenance {
        /// Member to maintain.
        peer: PeerId,
        /// Requested maintenance.
        change: MaintenanceChange,
    },
    /// Pauses the repair.
    PauseRepair {
        /// Length of the pause in milliseconds.
        for_ms: u64,
    },
    /// Ends the pause of the repair.
    ResumeRepair {
        /// Whether the repair also continues although too many members are down, until these
        /// members are up again.
        force: bool,
    },
    /// Pins a CID unless the operator has pinned it. Then the result has index 0.
    PinIfAbsent {
        /// Requested pin, including the defaults of the origin.
        spec: Box<PinSpec>,
    },
    /// Restores a pin from a backup. If the pin remains unchanged, the result has index 0.
    RestorePin {
        /// Pin in the backup.
        pin: Box<RestoredPin>,
        /// Whether to replace an existing pin.
        overwrite: bool,
    },
    /// Creates a token for the APIs.
    CreateToken {
        /// New token.
        token: Box<AccessToken>,
    },
    /// Deletes a token.
    RevokeToken {
        /// Name of the token.
        name: String,
    },
    /// Starts or ends the balance of the members.
    SetBalance {
        /// Whether the balance runs from now on.
        on: bool,
    },
    /// Creates, changes or removes a website.
    SetSite {
        /// Host name of the website.
        host: String,
        /// Path of the content, or `None` to remove the website.
        target: Option<String>,
    },
    /// Creates, changes or removes an IPNS name.
    ChangeName {
        /// Hash of the public key.
        id: PeerId,
        /// Change of the name. The origin has verified the signature of a record.
        change: Box<NameChange>,
    },
    /// Adds rules to the denylist, or removes them.
    SetDenied {
        /// Hashes of the paths.
        hashes: Vec<RuleHash>,
        /// Note of the new rules, or `None` to remove the rules.
        note: Option<String>,
    },
    /// Changes records of any kind. Earlier requests get [`WriteError::Rejected`] from another peer only
    /// because of a claim.
    ChangeRecord(RecordChange),
    /// Changes claims.
    Claim(Box<ClaimRequest>),
    /// Acts for the tenant with this name.
    Tenant(String, Box<TenantWrite>),
}

/// Write of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "the request has it in a box")]
pub enum TenantWrite {
    /// Pins a CID. After an upload, these peers already store the content.
    Pin(Box<WantedPin>, Option<Vec<PeerId>>),
    /// Commits an action that needs no decision of the leader.
    Action(TenantAction),
    /// Pins a CID, and keeps the name and the metadata of an existing pin.
    #[doc(hidden)]
    Raise(Box<WantedPin>, super::Peers),
}

/// Write that concerns claims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ClaimRequest {
    /// Gives the operator a claim with at least these options. If it exists, the result has index 0.
    Raise(PinSpec),
    /// Adds the temporary claim of an upload or a deployment.
    Upload {
        /// Owner of the claim.
        owner: Owner,
        /// Requested options, including the defaults of the origin.
        spec: PinSpec,
        /// Peers that already store the content.
        holders: Option<Vec<PeerId>>,
    },
    /// Like [`WriteRequest::Update`], and unpins `from` when `to` has its copies.
    Replace {
        /// Pinned CID with the pin type `Data`.
        from: Cid,
        /// CID to pin.
        to: Cid,
    },
    /// Adds claims of a backup on one CID.
    Restore {
        /// Claims of other owners than the operator, at most twice `PIN_BYTES_MAX` in total.
        claims: Vec<Claim>,
        /// Peers that stored the pin.
        allocations: Vec<PeerId>,
    },
    /// Commits a command that needs no decision of the leader.
    Command(ClaimCommand),
    /// Writes a pin.
    #[doc(hidden)]
    Pin(Box<super::PinIntent>),
    /// Names sender and time of a write that may end claims.
    #[doc(hidden)]
    Removal(Remover, Box<WriteRequest>),
}

impl ClaimRequest {
    /// Returns the feature level from which a leader understands the request.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::Restore { claims, .. } => crate::claim::feature_level(claims),
            Self::Command(command) => command.feature_level(),
            Self::Pin(_) => LEVEL_TRASH,
            Self::Removal(remover, inner) => inner.feature_level().max(remover.feature_level()),
            _ => LEVEL_CLAIMS,
        }
    }
}

impl WriteRequest {
    /// Returns the feature level from which a leader understands the request.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        match self {
            // An older leader would ignore the rules.
            Self::Pin { spec, .. } | Self::AddRequest { spec, .. } | Self::PinIfAbsent { spec }
                if spec.has_placement() =>
            {
                LEVEL_PLACEMENT
            }
            Self::RestorePin { pin, .. } if pin.spec.has_placement() => LEVEL_PLACEMENT,
            Self::SetBalance { .. } => LEVEL_PLACEMENT,
            Self::Pin { .. }
            | Self::Update { .. }
            | Self::Unpin { .. }
            | Self::ReportRemoved { .. }
            | Self::RemovePeer { .. }
            | Self::Leave => 1,
            Self::AddRequest { .. } | Self::RemoveRequest { .. } => LEVEL_REQUESTS,
            Self::ReportSizes { .. } => LEVEL_SIZES,
            Self::SetSite { .. } => LEVEL_SITES,
            Self::ChangeName { .. } | Self::SetDenied { .. } => LEVEL_NAMES,
            Self::ChangeRecord(change) => change.feature_level(),
            Self::Claim(request) => request.feature_level(),
            Self::Tenant(_, write) => match &**write {
                TenantWrite::Pin(pin, _) => pin.feature_level(),
                TenantWrite::Raise(pin, _) => pin.feature_level().max(LEVEL_TRASH),
                TenantWrite::Action(action) => action.feature_level(),
            },
            Self::SetMaintenance { .. }
            | Self::PauseRepair { .. }
            | Self::ResumeRepair { .. }
            | Self::PinIfAbsent { .. }
            | Self::RestorePin { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. } => LEVEL_OPERATIONS,
        }
    }

    /// Returns the same request for a leader that lacks `LEVEL_RECORDS`, if there is one.
    #[must_use]
    pub fn for_older_leader(self) -> Self {
        let Self::ChangeRecord(change) = &self else {
            return self;
        };
        match change.clone().into() {
            Command::CreateToken { token } => Self::CreateToken {
                token: token.into(),
            },
            Command::RevokeToken { name } => Self::RevokeToken { name },
            Command::SetSite { host, target } => Self::SetSite { host, target },
            Command::ChangeName { id, change } => Self::ChangeName {
                id,
                change: change.into(),
            },
            Command::SetDenied { hashes, note } => Self::SetDenied { hashes, note },
            _ => self,
        }
    }

    /// Returns the CID that the request pins.
    #[must_use]
    pub fn pinned_cid(&self) -> Option<Cid> {
        match self {
            Self::Pin { spec, .. } | Self::AddRequest { spec, .. } | Self::PinIfAbsent { spec } => {
                Some(spec.cid)
            }
            Self::Update { to, .. } => Some(*to),
            Self::RestorePin { pin, .. } => Some(pin.spec.cid),
            Self::Claim(request) => match &**request {
                ClaimRequest::Raise(spec) | ClaimRequest::Upload { spec, .. } => Some(spec.cid),
                ClaimRequest::Replace { to, .. } => Some(*to),
                ClaimRequest::Pin(intent) => Some(intent.spec.cid),
                ClaimRequest::Removal(..) => None,
                ClaimRequest::Restore { claims, .. } => claims.first().map(|claim| claim.spec.cid),
                ClaimRequest::Command(command) => command.pinned_cid().copied(),
            },
            Self::Tenant(_, write) => match &**write {
                TenantWrite::Raise(pin, _) | TenantWrite::Pin(pin, _) => Some(pin.spec.cid),
                TenantWrite::Action(_) => None,
            },
            _ => None,
        }
    }

    /// Returns a short name for logs and traces.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Pin { .. } => "pin",
            Self::Update { .. } => "update",
            Self::Unpin { .. } => "unpin",
            Self::ReportRemoved { .. } => "report_removed",
            Self::ReportSizes { .. } => "report_sizes",
            Self::AddRequest { .. } => "add_request",
            Self::RemoveRequest { .. } => "remove_request",
            Self::RemovePeer { .. } => "remove_peer",
            Self::Leave => "leave",
            Self::SetMaintenance { .. } => "set_maintenance",
            Self::PauseRepair { .. } => "pause_repair",
            Self::ResumeRepair { .. } => "resume_repair",
            Self::PinIfAbsent { .. } => "pin_if_absent",
            Self::RestorePin { .. } => "restore_pin",
            Self::CreateToken { .. } => "create_token",
            Self::RevokeToken { .. } => "revoke_token",
            Self::SetBalance { .. } => "set_balance",
            Self::SetSite { .. } => "set_site",
            Self::ChangeName { .. } => "change_name",
            Self::SetDenied { .. } => "set_denied",
            Self::ChangeRecord(_) => "change_record",
            Self::Claim(request) if matches!(**request, ClaimRequest::Pin(_)) => "pin",
            Self::Claim(_) => "claim",
            Self::Tenant(..) => "tenant",
        }
    }
}

/// Maintenance that a client requests for a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaintenanceChange {
    /// Allocates no new pins to the member.
    Cordon {
        /// Time in milliseconds for which the repair also waits for the member, and after which the
        /// maintenance ends.
        for_ms: Option<u64>,
    },
    /// Moves the pins of the member to other members.
    Drain,
    /// Ends any maintenance, also a removal that waits for the pins of the member.
    Uncordon,
}

/// Result of a write that a quorum has stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// Log index of the write, or 0 if there was nothing to write.
    pub index: LogIndex,
    /// Written pin. After an unpin, the removed pin without claims, or the pin that others keep.
    pub pin: Option<Pin>,
}

/// Error of a write. Except after [`WriteError::Unknown`], the write had no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum WriteError {
    /// The peer is not the leader, or has no quorum.
    #[error("this peer is not the leader")]
    NotLeader {
        /// Current leader, if known.
        leader: Option<PeerId>,
    },
    /// The CID or the request does not exist.
    #[error("pin is not part of the pinset")]
    NotPinned,
    /// The state machine or the leader rejects the write. A retry has the same result.
    #[error("{0}")]
    Invalid(Reason),
    /// The outcome is unknown. The write may still have an effect later.
    #[error("{0}")]
    Unknown(String),
    /// The peer cannot write now. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The cluster continues in a later epoch without the peer.
    #[error("{0}")]
    Fenced(String),
    /// The state has changed since the decision. The leader decides again and never returns this
    /// error to other peers.
    #[error("the state has changed since the decision")]
    Conflict,
    /// The state machine rejects the write because of a record, a claim or a limit. Older peers know this only
    /// as `Invalid`.
    #[error("{0}")]
    Rejected(Rejection),
}

impl WriteError {
    /// Returns a rejection without a next step.
    pub fn invalid(message: impl ToString) -> Self {
        Self::Invalid(message.to_string().into())
    }
}

impl From<Rejection> for WriteError {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::NotPinned => Self::NotPinned,
            Rejection::LastMember => Self::Invalid(Reason::new(
                rejection,
                "stop the peer to end this cluster; its state stays on disk",
            )),
            // The message is that of Go IPFS Cluster, and its unpin would give up the content.
            Rejection::TypeMismatch { .. } => Self::Invalid(Reason::new(
                rejection,
                "to change the existing pin without an unpin, use `ipfs-cluster-ctl pin set`",
            )),
            Rejection::LimitExceeded(_)
            | Rejection::TokenExists(_)
            | Rejection::UnknownToken(_)
            | Rejection::UnknownName
            | Rejection::KeyExists(_)
            | Rejection::StaleRecord { .. }
            | Rejection::UnknownRecord(_)
            | Rejection::Claimed(_)
            | Rejection::Tenant(_)
            | Rejection::RecordConflict(_) => Self::Rejected(rejection),
            rejection => Self::invalid(rejection),
        }
    }
}
