//! Requests about the verification of copies.

use serde::{Deserialize, Serialize};

use super::RpcResponse;
use crate::{
    id::{Cid, LogIndex},
    time::Timestamp,
};

/// Request about the verification of a selection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum VerifyAction {
    /// Starts the verification, unless it runs.
    Start {
        /// Time of the client's request. All peers that receive the request report the same time.
        requested_at: Timestamp,
        /// Log index that the peer must have applied, so that it knows the selected pins.
        index: LogIndex,
    },
    /// Only returns the progress.
    Report,
    /// Ends the verification.
    Cancel,
}

/// Damage that a peer found or repaired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DamageEvent {
    /// Whether the damage has ended.
    pub is_repaired: bool,
    /// Affected pin, if the peer knows it.
    pub cid: Option<Cid>,
    /// Description for users.
    pub detail: String,
}

impl DamageEvent {
    /// Creates an event. Shortens a long description.
    #[must_use]
    pub fn new(is_repaired: bool, cid: Option<Cid>, mut detail: String) -> Self {
        detail.truncate(detail.floor_char_boundary(512));
        Self {
            is_repaired,
            cid,
            detail,
        }
    }
}

/// Statement of a holder about its copy. Unlike a status, it rests on the stored bytes.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Confirmation {
    /// All blocks have matched their hashes.
    Hashed,
    /// The holder stores nothing of the pin.
    Absent,
    /// The holder has not finished its read. A later request gets the result.
    Reading,
    /// The copy does not count for this reason, but its blocks may be the last ones.
    Unknown(String),
}

impl Confirmation {
    /// Returns the response to `HasPin`.
    #[must_use]
    pub fn into_bool(self) -> RpcResponse {
        match self {
            Self::Hashed => RpcResponse::Bool(true),
            Self::Absent => RpcResponse::Bool(false),
            Self::Reading => RpcResponse::Error("the copy is not hashed yet".to_owned()),
            Self::Unknown(reason) => RpcResponse::Error(reason),
        }
    }
}
