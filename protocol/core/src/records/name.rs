//! IPNS names that the cluster keeps alive.
//!
//! **Invariant:** the state contains private keys only in encrypted form.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{CommandError, Record, Rows};
use crate::{
    command::{LEVEL_NAMES, Rejection},
    id::{Cid, PeerId},
    limits::{IPNS_RECORD_BYTES_MAX, KEY_LABEL_BYTES_MAX, NAMES_MAX, SEALED_KEY_BYTES_MAX},
    site::target_root,
    time::Timestamp,
};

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
    /// Returns the CID that the name claims if it has a pin.
    #[doc(hidden)]
    #[must_use]
    pub fn claimed_root(&self) -> Option<Cid> {
        target_root(&self.key.as_ref().and(self.record.as_ref())?.target)
    }

    /// Returns the label of the private key.
    #[must_use]
    pub fn label(&self) -> Option<&str> {
        self.key.as_ref().map(|key| key.label.as_str())
    }

    /// Returns the tenant that owns the key.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        split_label(self.label()?).0
    }
}

/// Splits the label of a key, `LABEL` or `TENANT/LABEL`, into its tenant and the rest.
#[must_use]
pub fn split_label(label: &str) -> (Option<&str>, &str) {
    label
        .split_once('/')
        .map_or((None, label), |(tenant, rest)| (Some(tenant), rest))
}

/// Private key of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NameKey {
    /// Name of the key for users, unique in the cluster. See [`split_label`].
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
    /// Like `SetKey`, but never brings back a removed name. Requires `LEVEL_RECORDS`.
    #[serde(rename = "e")]
    ReplaceKey(NameKey),
}

impl Record for Name {
    const NOUN: &str = "name";
    const LEVEL: u32 = LEVEL_NAMES;
    const ROWS_MAX: usize = NAMES_MAX;

    type Key = PeerId;
    /// The origin has verified the signature of a record.
    type Change = (PeerId, NameChange);
    type Mirror = Arc<NameTable>;

    fn key(&self) -> &PeerId {
        &self.id
    }

    fn apply(rows: &mut Rows<'_, Self>, (id, change): Self::Change) -> Result<(), CommandError> {
        let mut name = match (rows.get(&id)?, &change) {
            (Some(name), _) => name,
            (None, NameChange::Keep | NameChange::SetKey(_)) => {
                rows.check_room(1)?;
                let (key, record) = (None, None);
                Self { id, key, record }
            }
            (None, _) => return Err(Rejection::UnknownName.into()),
        };
        match change {
            NameChange::Keep => {}
            NameChange::SetKey(key) | NameChange::ReplaceKey(key) => {
                check_limit("label too long", key.label.len(), KEY_LABEL_BYTES_MAX)?;
                check_limit("key too large", key.sealed.len(), SEALED_KEY_BYTES_MAX)?;
                // The labels have no index, because its rows would change the state hash.
                let has_label = |name: &Self| name.label() == Some(&key.label);
                if !has_label(&name) && rows.all()?.iter().any(has_label) {
                    return Err(Rejection::KeyExists(key.label).into());
                }
                name.key = Some(key);
            }
            NameChange::SetRecord(record) => {
                let bytes = record.bytes.len().max(record.target.len());
                check_limit("record too large", bytes, IPNS_RECORD_BYTES_MAX)?;
                if let Some(current) = name.record.filter(|current| !record.replaces(current)) {
                    let current = current.sequence;
                    return Err(Rejection::StaleRecord { current }.into());
                }
                name.record = Some(record);
            }
            NameChange::Remove => {
                rows.remove(&name.id);
                return Ok(());
            }
        }
        rows.put(name);
        Ok(())
    }

    fn describe(&self) -> String {
        let name = self
            .label()
            .map_or_else(|| self.id.to_string(), str::to_owned);
        match &self.record {
            Some(record) => format!("{name}: {}", record.target),
            None => name,
        }
    }

    /// Keeps an existing key and a newer record, because the network ignores older records.
    fn restore(self, current: Option<Self>, _: bool) -> Vec<Self::Change> {
        let keep = current.is_none().then_some(NameChange::Keep);
        let (key, record) = current.map_or((None, None), |name| (name.key, name.record));
        let is_imported = true;
        let key = self.key.filter(|_| key.is_none());
        let key = key.map(|key| NameChange::SetKey(NameKey { is_imported, ..key }));
        let newer = self
            .record
            .filter(|new| record.is_none_or(|old| new.replaces(&old)));
        // The label may belong to another key now. The record then survives without its key.
        let changes = [keep, newer.map(NameChange::SetRecord), key]
            .into_iter()
            .flatten();
        changes.map(|change| (self.id.clone(), change)).collect()
    }
}

fn check_limit(problem: &str, value: usize, max: usize) -> Result<(), Rejection> {
    match value <= max {
        true => Ok(()),
        false => Err(Rejection::LimitExceeded(format!(
            "{problem}: the limit is {max}"
        ))),
    }
}
