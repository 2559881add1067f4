//! IPNS names that the cluster keeps alive.
//!
//! **Invariant:** the state contains private keys only in encrypted form.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{id::PeerId, time::Timestamp};

/// All names by the IDs of their keys.
pub type NameTable = BTreeMap<PeerId, Name>;

/// Name as the state contains it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Name {
    /// Hash of the public key.
    #[serde(rename = "i")]
    pub id: PeerId,
    /// Private key, or `None` if the owner of the name signs the records.
    #[serde(rename = "k", default, skip_serializing_if = "Option::is_none")]
    pub key: Option<NameKey>,
    /// Newest record.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub record: Option<NameRecord>,
}

impl Name {
    /// Returns the label of the private key.
    #[must_use]
    pub fn label(&self) -> Option<&str> {
        self.key.as_ref().map(|key| key.label.as_str())
    }
}

/// Private key of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameKey {
    /// Name of the key for users, unique in the cluster.
    #[serde(rename = "l")]
    pub label: String,
    /// Key, encrypted with a secret from `names.key`.
    #[serde(rename = "s", with = "serde_bytes")]
    pub sealed: Vec<u8>,
    /// Whether the key is older than its entry, so that the network may have records of the name.
    #[serde(rename = "m", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_imported: bool,
}

/// Secret that encrypts the private keys. Debug output hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealingSecret(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl fmt::Debug for SealingSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}

/// Verified record of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameRecord {
    /// Signed record in the format of IPNS.
    #[serde(rename = "b", with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// Path that the name stands for.
    #[serde(rename = "t")]
    pub target: String,
    /// Version of the target.
    #[serde(rename = "q")]
    pub sequence: u64,
    /// Time for which clients may cache the record, in milliseconds.
    #[serde(rename = "c")]
    pub ttl_ms: u64,
    /// Time at which the cluster signed or received the record.
    #[serde(rename = "f")]
    pub valid_from: Timestamp,
    /// End of the validity.
    #[serde(rename = "u")]
    pub valid_until: Timestamp,
}

impl NameRecord {
    /// Returns whether this record may replace another one.
    ///
    /// IPNS also accepts another target with the same sequence. Then the renewal of a record could
    /// undo a concurrent change of the target.
    #[must_use]
    pub fn replaces(&self, other: &Self) -> bool {
        let is_renewal = self.sequence == other.sequence
            && self.target == other.target
            && self.valid_until > other.valid_until;
        self.sequence > other.sequence || is_renewal
    }

    /// Returns the length of the validity in milliseconds.
    #[must_use]
    pub fn lifetime_ms(&self) -> u64 {
        self.valid_until.ms_since(self.valid_from)
    }
}

/// Change of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameChange {
    /// Adds the name, unless it exists.
    #[serde(rename = "a")]
    Keep,
    /// Adds the name with a key, or replaces its key and the label.
    #[serde(rename = "k")]
    SetKey(NameKey),
    /// Replaces the record by a newer one.
    #[serde(rename = "r")]
    SetRecord(NameRecord),
    /// Removes the name with its key.
    #[serde(rename = "x")]
    Remove,
}
