//! Content that the operators of the cluster deny.
//!
//! **Invariant:** the state contains only hashes of the paths, so it does not list bad content.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// SHA-256 of a path, as in the rules with a double hash of the compact denylist format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RuleHash(#[serde(with = "serde_bytes")] pub [u8; 32]);

/// Rule as the state contains it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DenyRule {
    /// Hash of the denied path.
    #[serde(rename = "h")]
    pub hash: RuleHash,
    /// Comment of the operator. May be empty.
    #[serde(rename = "n", default, skip_serializing_if = "String::is_empty")]
    pub note: String,
    /// Log time of the creation.
    #[serde(rename = "t")]
    pub added_at: Timestamp,
}

/// Hashes of all rules.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct DeniedHashes {
    /// Number of changes since the start of the peer.
    pub version: u64,
    /// Hashes in ascending order.
    pub hashes: Vec<RuleHash>,
}
