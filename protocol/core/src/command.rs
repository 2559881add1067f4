//! Commands of the replicated log, and their outcomes.
//!
//! Log entries contain the serialized names, so the names are short and never change. An unknown
//! field or variant stops the peer. If the peer ignored it, its state would differ from the states
//! of the other members.

mod outcome;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::outcome::{Outcome, Rejection};
use crate::{
    claim::ClaimCommand,
    codec::Format,
    deny::RuleHash,
    id::{Boot, Cid, ClusterId, Epoch, Incarnation, MemberNo, PeerId, PinSeq, Rev},
    name::NameChange,
    pin::PinSpec,
    records::{Kind, RecordChange},
    request::{PinRequest, PinRequestId, PinRequestKey},
    tenant::TenantAction,
    time::Timestamp,
    token::AccessToken,
    trash::Remover,
};

/// Feature level from which the cluster supports requests of the Pinning Service API.
pub const LEVEL_REQUESTS: u32 = 2;
/// Feature level from which members report the sizes of pins.
pub const LEVEL_SIZES: u32 = 3;
/// Feature level from which operators can cordon peers, pause the repair, and create tokens.
pub const LEVEL_OPERATIONS: u32 = 4;
/// Feature level from which restored pins can have names that are longer than those of clients.
pub const LEVEL_LONG_NAMES: u32 = 5;
/// Feature level from which pins can have rules and size limits, and operators can balance peers.
pub const LEVEL_PLACEMENT: u32 = 6;
/// Feature level from which the cluster has websites.
pub const LEVEL_SITES: u32 = 7;
/// Feature level from which the cluster has IPNS names and a denylist.
pub const LEVEL_NAMES: u32 = 8;
/// Feature level from which the state records which pins had a copy.
pub const LEVEL_COPIES: u32 = 9;
/// Feature level from which one command changes records of any kind.
pub const LEVEL_RECORDS: u32 = 10;
/// Feature level from which pins follow from claims, and websites have versions.
pub const LEVEL_CLAIMS: u32 = 11;
/// Feature level from which the cluster has tenants, and tokens for one website.
pub const LEVEL_TENANTS: u32 = 12;
/// Feature level from which websites have previews.
pub const LEVEL_PREVIEWS: u32 = 13;
/// Feature level from which the cluster publishes catalogs for followers.
pub const LEVEL_CATALOGS: u32 = 14;
/// Feature level from which pins grow to their maximum number of copies.
#[doc(hidden)]
pub const LEVEL_GROWTH: u32 = 15;
/// Feature level from which ended claims go to the trash, lists have claims, and clients edit pins.
#[doc(hidden)]
pub const LEVEL_TRASH: u32 = 16;
/// Feature level from which interrupted writes go to the trash, and an unpin cancels an update to shared content.
#[doc(hidden)]
pub const LEVEL_SALVAGE: u32 = 17;
/// Feature level from which folders have versions, uploads send what is missing, and versions share their cost.
#[doc(hidden)]
pub const LEVEL_FOLDERS: u32 = 18;
/// Feature level from which the operator and each tenant have a tree of mutable files.
#[doc(hidden)]
pub const LEVEL_FILES: u32 = 19;
/// Feature level from which tenants have upload links, their emptied trash starts a collection, and deployments
/// have messages.
#[doc(hidden)]
pub const LEVEL_LINKS: u32 = 20;
/// Feature level from which no unpin ends a version of a folder, and an unpin can spare those of websites.
#[doc(hidden)]
pub const LEVEL_VERSIONS: u32 = 21;
/// Feature level from which no upload weakens what its folder has got since the start of the upload. It has no command of its own.
pub(crate) const LEVEL_REVISIONS: u32 = 22;
/// Feature level from which the cluster remembers unfinished restores, and a name takes over each claim that stands in for it.
#[doc(hidden)]
pub const LEVEL_RESTORES: u32 = 23;
/// Feature level from which a request changes only the rules of a retention that it names. It has no command of its own.
pub(crate) const LEVEL_RETENTION: u32 = 24;
/// Feature level from which a pin can get origins without a change of its claims.
#[doc(hidden)]
pub const LEVEL_ORIGINS: u32 = 25;
/// Highest feature level that this version supports. A new kind of records raises it.
pub const FEATURE_LEVEL_MAX: u32 = if Kind::LEVEL_MAX > LEVEL_ORIGINS {
    Kind::LEVEL_MAX
} else {
    LEVEL_ORIGINS
};

/// Format of the body of a log entry, on disk and between peers.
pub const ENTRY_FORMAT: Format = Format(2);

/// Commands of one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommandBatch {
    /// Log time: the wall clock of the leader, but never earlier than the previous entry.
    #[serde(rename = "t")]
    pub time: Timestamp,
    /// Commands in the order of their execution, at most `ENTRY_COMMANDS_MAX`.
    #[serde(rename = "c")]
    pub commands: Vec<SessionCommand>,
}

/// Command with its number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionCommand {
    /// Identifies the command across retries.
    #[serde(rename = "s")]
    pub session: Session,
    /// Change of the state.
    #[serde(rename = "c")]
    pub command: Command,
}

/// Identifies a command, so that the state machine applies each command at most once.
///
/// A peer opens one session per process start. A command keeps its number across retries, also if
/// the leader selects other peers after a conflict. For the number of an applied command, the state
/// machine returns [`Outcome::AlreadyAt`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    /// Peer that received the client request.
    #[serde(rename = "o")]
    pub origin: PeerId,
    /// Incarnation of the origin. The state machine rejects commands of earlier incarnations.
    #[serde(rename = "i")]
    pub incarnation: Incarnation,
    /// Start counter of the origin. The state machine rejects commands of earlier starts.
    #[serde(rename = "b")]
    pub boot: Boot,
    /// Number of the command within the session, starting at 1.
    #[serde(rename = "n")]
    pub n: u64,
    /// Lowest number for which the origin still expects a response. The state machine forgets all
    /// lower numbers.
    #[serde(rename = "f")]
    pub first_pending: u64,
}

/// Condition on the current revision of a pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IfRev {
    /// Accepts any revision.
    #[serde(rename = "any")]
    Any,
    /// The CID is not pinned.
    #[serde(rename = "no")]
    Absent,
    /// The pin has this revision.
    #[serde(rename = "is")]
    Equals(Rev),
}

/// Change of the state. New variants go to the end, and require a new feature level if peers propose them. The aliases are
/// the names in logs of version 0.1.0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all of them are the large one"
)]
pub enum Command {
    /// Initializes the state of a new cluster.
    Init {
        /// ID of the cluster.
        #[serde(rename = "c")]
        cluster: ClusterId,
        /// Epoch of the cluster: 1, or higher after a recovery.
        #[serde(rename = "e")]
        epoch: Epoch,
    },
    /// Creates or changes the operator's claim on a CID.
    ///
    /// Current holders stay allocated, at the end of the list, until a `SetAllocations` releases
    /// them. So a pin never loses a copy before the other copies are confirmed.
    Pin {
        /// Options of the pin.
        #[serde(rename = "s")]
        spec: PinSpec,
        /// Selected peers. Empty if all members store the pin.
        #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
        allocations: Vec<PeerId>,
        /// Revision of the pin for which the leader selected the peers.
        #[serde(rename = "i")]
        if_rev: IfRev,
    },
    /// Ends the operator's claim on a CID, its requests, and versions of websites that are not live.
    Unpin {
        /// Pinned CID.
        #[serde(rename = "c")]
        cid: Cid,
    },
    /// Changes the allocations of a pin during repair.
    #[serde(alias = "place")]
    SetAllocations {
        /// Number of the pin.
        #[serde(rename = "q")]
        seq: PinSeq,
        /// Revision of the pin for which the leader selected the peers.
        #[serde(rename = "i")]
        if_rev: Rev,
        /// Members that store the pin from now on. The command releases all other members.
        #[serde(rename = "a")]
        allocations: Vec<PeerId>,
        /// Peers that have confirmed that they store the pin (`HasPin`). Only their copies permit a
        /// release.
        #[serde(rename = "h", default, skip_serializing_if = "Vec::is_empty")]
        confirmed_holders: Vec<PeerId>,
    },
    /// Removes an expired pin.
    #[serde(alias = "expire")]
    RemoveExpired {
        /// Number of the pin.
        #[serde(rename = "q")]
        seq: PinSeq,
        /// Revision of the expired pin.
        #[serde(rename = "i")]
        if_rev: Rev,
    },
    /// Records that a member has unpinned pins that were removed, or that no longer have an
    /// allocation to the member.
    #[serde(alias = "gone")]
    ReportRemoved {
        /// Member that sent the report.
        #[serde(rename = "p")]
        peer: PeerId,
        /// Revision of the state that the member knew. The command ignores pins that have changed
        /// since.
        #[serde(rename = "r")]
        as_of: Rev,
        /// Numbers of the pins, at most `REMOVED_SEQS_MAX`.
        #[serde(rename = "q")]
        seqs: Vec<PinSeq>,
    },
    /// Adds a member, or replaces the incarnation of a member.
    AddMember {
        /// Admitted peer.
        #[serde(rename = "p")]
        peer: PeerId,
        /// New incarnation of the peer.
        #[serde(rename = "i")]
        incarnation: Incarnation,
        /// Name, as users see it.
        #[serde(rename = "n")]
        name: String,
        /// Values of the `tag:` metrics and other labels.
        #[serde(rename = "l", default, skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, String>,
    },
    /// Removes a member.
    RemoveMember {
        /// Member to remove.
        #[serde(rename = "p")]
        peer: PeerId,
        /// Whether to remove the member even if pins are allocated to it.
        #[serde(rename = "f")]
        force: bool,
    },
    /// Starts or stops the transfer of all pins of a member to other members.
    #[serde(alias = "drain")]
    SetDraining {
        /// Member to drain.
        #[serde(rename = "p")]
        peer: PeerId,
        /// Whether the member drains from now on.
        #[serde(rename = "o")]
        on: bool,
    },
    /// Marks a member as down.
    #[serde(alias = "down")]
    MarkDown {
        /// Unavailable member.
        #[serde(rename = "p")]
        peer: PeerId,
    },
    /// Marks a member as up.
    #[serde(alias = "up")]
    MarkUp {
        /// Available member.
        #[serde(rename = "p")]
        peer: PeerId,
    },
    /// Raises the feature level of the cluster.
    #[serde(alias = "feature_level")]
    RaiseFeatureLevel {
        /// New feature level.
        #[serde(rename = "l")]
        level: u32,
    },
    /// Changes the name and the labels of a member.
    #[serde(alias = "describe")]
    UpdateMember {
        /// Member to change.
        #[serde(rename = "p")]
        peer: PeerId,
        /// Name, as users see it.
        #[serde(rename = "n")]
        name: String,
        /// Values of the `tag:` metrics and other labels.
        #[serde(rename = "l", default, skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, String>,
    },
    /// Raises the epoch after a recovery, so that peers of the earlier epoch are fenced.
    RaiseEpoch {
        /// New epoch.
        #[serde(rename = "e")]
        epoch: Epoch,
    },
    /// Deletes references to a removed member, and finally its row. The leader repeats the command
    /// while [`removed_members`](crate::state::query::removed_members) returns the member.
    #[serde(alias = "sweep")]
    CleanUpMember {
        /// Number of the removed member.
        #[serde(rename = "m")]
        member: MemberNo,
    },
    /// Adds a request of the Pinning Service API, and pins its CID like `Pin`.
    #[serde(alias = "request")]
    AddRequest {
        /// ID of the request. Each ID is used once.
        #[serde(rename = "d")]
        id: PinRequestId,
        /// Options of the pin.
        #[serde(rename = "s")]
        spec: PinSpec,
        /// Selected peers. Empty if all members store the pin.
        #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
        allocations: Vec<PeerId>,
        /// Revision of the pin for which the leader selected the peers.
        #[serde(rename = "i")]
        if_rev: IfRev,
        /// Existing request that the new one replaces.
        #[serde(rename = "w", default, skip_serializing_if = "Option::is_none")]
        replaces: Option<PinRequestKey>,
    },
    /// Removes a request, and its pin if nothing else claims it.
    #[serde(alias = "withdraw")]
    RemoveRequest {
        /// ID of the request.
        #[serde(rename = "d")]
        id: PinRequestId,
    },
    /// Records measured sizes of pins. The revisions and the timestamps of the pins stay the same.
    #[serde(alias = "sized")]
    RecordSizes {
        /// Measured sizes, at most `SIZES_PER_REPORT_MAX`.
        #[serde(rename = "z")]
        sizes: Vec<LearnedSize>,
    },
    /// Records that members have complete copies of pins. The pins stay the same.
    RecordCopies {
        /// Revision at which the copies were complete. Pins with a later change are ignored.
        #[serde(rename = "r")]
        as_of: Rev,
        /// Numbers of the pins, at most `RECORDED_COPIES_MAX`.
        #[serde(rename = "s")]
        seqs: Vec<PinSeq>,
    },
    /// Starts or ends the maintenance of a member. Replaces an earlier maintenance.
    SetMaintenance {
        /// Member to maintain.
        #[serde(rename = "p")]
        peer: PeerId,
        /// New maintenance, or `None` for normal operation.
        #[serde(rename = "m", default, skip_serializing_if = "Option::is_none")]
        maintenance: Option<Maintenance>,
    },
    /// Pauses or resumes the repair.
    SetRepairPause {
        /// End of the pause, or `None` to resume the repair.
        #[serde(rename = "u", default, skip_serializing_if = "Option::is_none")]
        until: Option<Timestamp>,
        /// Whether the repair also continues although too many members are down, until these
        /// members are up again.
        #[serde(rename = "f", default, skip_serializing_if = "std::ops::Not::not")]
        ignore_guard: bool,
    },
    /// Removes expired pins. Skips pins that have changed or have not expired.
    RemoveExpiredPins {
        /// Numbers and revisions of the pins, at most `EXPIRED_PINS_MAX`.
        #[serde(rename = "q")]
        pins: Vec<(PinSeq, Rev)>,
    },
    /// Creates or replaces a pin from a backup, with its submission time and its requests.
    RestorePin {
        /// Options of the pin.
        #[serde(rename = "s")]
        spec: PinSpec,
        /// Selected peers. Empty if all members store the pin.
        #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
        allocations: Vec<PeerId>,
        /// Revision of the pin for which the leader selected the peers.
        #[serde(rename = "i")]
        if_rev: IfRev,
        /// Time at which the pin was submitted.
        #[serde(rename = "t")]
        submitted_at: Timestamp,
        /// Requests of the Pinning Service API for the pin. They replace the existing ones.
        #[serde(rename = "r", default, skip_serializing_if = "Vec::is_empty")]
        requests: Vec<PinRequest>,
    },
    /// Creates a token for the APIs.
    CreateToken {
        /// New token.
        #[serde(rename = "t")]
        token: AccessToken,
    },
    /// Deletes a token.
    RevokeToken {
        /// Name of the token.
        #[serde(rename = "n")]
        name: String,
    },
    /// Starts or ends the balance of the members.
    SetBalance {
        /// Whether the balance runs from now on.
        #[serde(rename = "o")]
        on: bool,
    },
    /// Creates, changes or removes a website.
    SetSite {
        /// Host name of the website.
        #[serde(rename = "h")]
        host: String,
        /// Path of the content, or `None` to remove the website.
        #[serde(rename = "t", default, skip_serializing_if = "Option::is_none")]
        target: Option<String>,
    },
    /// Creates, changes or removes an IPNS name.
    ChangeName {
        /// Hash of the public key.
        #[serde(rename = "i")]
        id: PeerId,
        /// Change of the name.
        #[serde(rename = "c")]
        change: NameChange,
    },
    /// Adds rules to the denylist, or removes them.
    SetDenied {
        /// Hashes of the paths.
        #[serde(rename = "h")]
        hashes: Vec<RuleHash>,
        /// Note of the new rules, or `None` to remove the rules.
        #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    },
    /// Changes records of any kind.
    ChangeRecord(RecordChange),
    /// Changes claims in a way that earlier commands cannot express.
    Claim(ClaimCommand),
    /// Acts for the tenant with this name.
    Tenant(String, TenantAction),
    /// Adds holders to a pin, and raises its number of copies up to the maximum factor.
    AddCopies {
        /// Number of the pin.
        #[serde(rename = "q")]
        seq: PinSeq,
        /// Revision of the pin for which the leader selected the peers.
        #[serde(rename = "i")]
        if_rev: Rev,
        /// New holders.
        #[serde(rename = "p")]
        peers: Vec<PeerId>,
    },
    /// Runs a command, and names its sender and time in the trash.
    #[doc(hidden)]
    Removal(Remover, Box<Self>),
    /// [`Self::Init`] in a converted log of version 0.1.0. No peer proposes it, so it needs no feature level.
    ///
    /// A member that applies this log from its start must begin its hash at the same entry as the converted states.
    #[doc(hidden)]
    ConvertedInit(ClusterId, Epoch),
}

/// Maintenance of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Maintenance {
    /// The member gets no new pins and keeps its pins.
    #[serde(rename = "c")]
    Cordoned {
        /// Time until which the repair does not replace the member while it is down. Then the
        /// maintenance ends.
        #[serde(rename = "u", default, skip_serializing_if = "Option::is_none")]
        until: Option<Timestamp>,
    },
    /// The pins move to other members. The member stays in the cluster.
    #[serde(rename = "d")]
    Draining,
    /// The pins move to other members. Then the leader removes the member.
    #[serde(rename = "r")]
    Removing,
}

/// Size of a pin, as measured by a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(PinSeq, Rev, u64)", into = "(PinSeq, Rev, u64)")]
pub struct LearnedSize {
    /// Number of the pin.
    pub seq: PinSeq,
    /// Revision of the measured pin.
    pub rev: Rev,
    /// Total size of the blocks in bytes. 0 means unknown.
    pub bytes: u64,
}

impl From<(PinSeq, Rev, u64)> for LearnedSize {
    fn from((seq, rev, bytes): (PinSeq, Rev, u64)) -> Self {
        Self { seq, rev, bytes }
    }
}

impl From<LearnedSize> for (PinSeq, Rev, u64) {
    fn from(size: LearnedSize) -> Self {
        (size.seq, size.rev, size.bytes)
    }
}

impl Command {
    /// Returns the feature level that this command requires.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::Init { .. }
            | Self::ConvertedInit(..)
            | Self::Pin { .. }
            | Self::Unpin { .. }
            | Self::SetAllocations { .. }
            | Self::RemoveExpired { .. }
            | Self::ReportRemoved { .. }
            | Self::AddMember { .. }
            | Self::RemoveMember { .. }
            | Self::SetDraining { .. }
            | Self::MarkDown { .. }
            | Self::MarkUp { .. }
            | Self::RaiseFeatureLevel { .. }
            | Self::UpdateMember { .. }
            | Self::RaiseEpoch { .. }
            | Self::CleanUpMember { .. } => 1,
            Self::AddRequest { .. } | Self::RemoveRequest { .. } => LEVEL_REQUESTS,
            Self::RecordSizes { .. } => LEVEL_SIZES,
            Self::RecordCopies { .. } => LEVEL_COPIES,
            Self::AddCopies { .. } => LEVEL_GROWTH,
            Self::Removal(remover, inner) => inner.feature_level().max(remover.feature_level()),
            Self::SetMaintenance { .. }
            | Self::SetRepairPause { .. }
            | Self::RemoveExpiredPins { .. }
            | Self::RestorePin { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. } => LEVEL_OPERATIONS,
            Self::SetBalance { .. } => LEVEL_PLACEMENT,
            Self::SetSite { .. } => LEVEL_SITES,
            Self::ChangeName { .. } | Self::SetDenied { .. } => LEVEL_NAMES,
            Self::ChangeRecord(change) => change.feature_level(),
            Self::Claim(command) => command.feature_level(),
            Self::Tenant(_, action) => action.feature_level(),
        }
    }

    /// Returns the options that the command pins.
    #[doc(hidden)]
    #[must_use]
    pub fn pinned_spec(&self) -> Option<&PinSpec> {
        match self {
            Self::Pin { spec, .. }
            | Self::AddRequest { spec, .. }
            | Self::RestorePin { spec, .. } => Some(spec),
            Self::Claim(ClaimCommand::Add { claims, .. }) => {
                claims.first().map(|claim| &claim.spec)
            }
            Self::Claim(
                ClaimCommand::Update { spec, .. }
                | ClaimCommand::Sync(spec, ..)
                | ClaimCommand::FinishUpload { root: spec, .. },
            ) => Some(spec),
            Self::Tenant(_, TenantAction::Pin { pin, .. }) => Some(&pin.spec),
            _ => None,
        }
    }

    /// Returns the CID whose pin a client receives after the command.
    pub(crate) fn reported_cid(&self) -> Option<&Cid> {
        match self {
            Self::Pin { spec, .. }
            | Self::AddRequest { spec, .. }
            | Self::RestorePin { spec, .. } => Some(&spec.cid),
            Self::Unpin { cid } | Self::Claim(ClaimCommand::Prune(cid, _)) => Some(cid),
            Self::Claim(command) => command.pinned_cid(),
            Self::Tenant(_, action) => action.pinned_cid(),
            _ => None,
        }
    }
}
