//! Outcomes of commands.

use serde::{Deserialize, Serialize};

use crate::{
    id::{Epoch, Incarnation, MemberNo, PeerId, Rev},
    tenant::Refusal,
};

/// Outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The state machine has applied the command.
    Applied {
        /// Revision of the state after the command.
        rev: Rev,
    },
    /// The state machine has already applied the command, so the repetition has no effect.
    AlreadyAt {
        /// Revision of the state after the first execution.
        rev: Rev,
    },
    /// The pin has changed since the decision. The leader has to decide again.
    Conflict {
        /// Current revision of the pin, or `None` if the CID is not pinned.
        current: Option<Rev>,
    },
    /// The state does not permit the command.
    Rejected(Rejection),
}

/// Reason why the state machine rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    /// The CID is not pinned.
    #[error("pin is not part of the pinset")]
    NotPinned,
    /// The command refers to a peer that is not a member.
    #[error("peer {0} is not a member of this cluster")]
    NotAMember(PeerId),
    /// The pin would have fewer copies than its minimum replication factor.
    #[error("too few copies: {have} would remain, the minimum is {min}")]
    TooFewCopies {
        /// Number of confirmed copies that would remain.
        have: u32,
        /// Minimum replication factor of the pin.
        min: u32,
    },
    /// The member still stores pins.
    #[error(
        "cannot remove peer {peer}: {pins} pins are allocated to the peer; drain the peer first"
    )]
    HoldsPins {
        /// Member to remove.
        peer: PeerId,
        /// Number of pins with an allocation to the member.
        pins: u64,
    },
    /// The last member cannot be removed.
    #[error("cannot remove ourselves from a 1-peer cluster")]
    LastMember,
    /// The admission belongs to an earlier incarnation of the peer.
    #[error("outdated admission of peer {peer}: the current incarnation is {current}")]
    StaleIncarnation {
        /// Admitted peer.
        peer: PeerId,
        /// Current incarnation of the peer.
        current: Incarnation,
    },
    /// The pin has not expired.
    #[error("the pin has not expired")]
    NotExpired,
    /// The pin has no allocations, because all members or no members store it.
    #[error("cannot change allocations: all members or no members store the pin")]
    NotPlaceable,
    /// The origin has restarted since it sent the command.
    #[error("outdated request: its peer has restarted since")]
    StaleBoot,
    /// The session no longer contains this command number.
    #[error("outdated request: its peer no longer expects a response")]
    NumberTooOld,
    /// The cluster is already initialized.
    #[error("the cluster is already initialized")]
    AlreadyInitialized,
    /// The cluster is not initialized yet.
    #[error("the cluster is not initialized yet")]
    NotInitialized,
    /// The new epoch is not higher than the current one.
    #[error("outdated epoch: the cluster is in epoch {current}")]
    StaleEpoch {
        /// Current epoch.
        current: Epoch,
    },
    /// The command requires a higher feature level, or would lower the level.
    #[error("command requires feature level {required}, the cluster has level {current}")]
    FeatureLevel {
        /// Current feature level.
        current: u32,
        /// Feature level of the command.
        required: u32,
    },
    /// The number does not belong to a removed member.
    #[error("member number {0} does not belong to a removed member")]
    NotRemoved(MemberNo),
    /// The pin type differs from the type of the existing pin.
    #[error(
        "cannot repin CID with different tracking method, clear state with pin rm to proceed. New: {new}. Was: {current}"
    )]
    TypeMismatch {
        /// Requested pin type.
        new: String,
        /// Current pin type.
        current: String,
    },
    /// A recursive pin cannot become a direct pin.
    #[error(
        "cannot repin a CID which is already pinned in recursive mode (new pin is pinned as direct). Unpin it first."
    )]
    RecursiveToDirect,
    /// The command exceeds a limit.
    #[error("{0}")]
    LimitExceeded(String),
    /// A token with this name exists.
    #[error("token {0:?} already exists")]
    TokenExists(String),
    /// No token has this name.
    #[error("token {0:?} does not exist")]
    UnknownToken(String),
    /// The cluster does not keep the IPNS name.
    #[error("the name does not exist")]
    UnknownName,
    /// The key of another name has this label.
    #[error("key {0:?} already exists")]
    KeyExists(String),
    /// The name has a record that the new one does not replace.
    #[error("outdated record: the name already has sequence {current}")]
    StaleRecord {
        /// Sequence of the current record.
        current: u64,
    },
    /// A record does not exist. The text names it.
    #[error("{0}")]
    UnknownRecord(String),
    /// The records do not permit the change. The text names the cause.
    #[error("{0}")]
    RecordConflict(String),
    /// Only claims that an unpin does not end keep the pin. The text names one and its command.
    #[error("{0}")]
    Claimed(String),
    /// A quota or the rights of a tenant do not permit the command.
    #[error("{0}")]
    Tenant(Refusal),
}
