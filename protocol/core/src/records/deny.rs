//! Content that the operators of the cluster deny.
//!
//! **Invariant:** the state contains only hashes of the paths, so it does not list bad content.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::{CommandError, Mirror, Record, Rows};
use crate::{
    command::{LEVEL_NAMES, Rejection},
    limits::{DENY_NOTE_BYTES_MAX, DENY_RULES_MAX},
    time::Timestamp,
};

/// SHA-256 of a path, as in the rules with a double hash of the compact denylist format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RuleHash(#[serde(with = "serde_bytes")] pub [u8; 32]);

impl AsRef<[u8]> for RuleHash {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Formats the hash as a line of a denylist.
impl fmt::Display for RuleHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let multihash = [&[0x12, 32][..], &self.0].concat();
        write!(f, "//{}", bs58::encode(multihash).into_string())
    }
}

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

/// Addition or removal of rules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DenyChange {
    #[serde(rename = "h")]
    pub(super) hashes: Vec<RuleHash>,
    #[serde(rename = "n")]
    pub(super) note: Option<String>,
}

impl DenyChange {
    /// Creates a change that adds the missing rules with a note. Without one, it removes the rules.
    #[must_use]
    pub fn new(hashes: Vec<RuleHash>, note: Option<String>) -> Self {
        Self { hashes, note }
    }
}

impl Record for DenyRule {
    const NOUN: &str = "rule";
    const LEVEL: u32 = LEVEL_NAMES;
    const ROWS_MAX: usize = DENY_RULES_MAX;

    type Key = RuleHash;
    type Change = DenyChange;
    type Mirror = DeniedHashes;

    fn key(&self) -> &RuleHash {
        &self.hash
    }

    fn apply(rows: &mut Rows<'_, Self>, change: DenyChange) -> Result<(), CommandError> {
        let Some(note) = change.note else {
            change.hashes.iter().for_each(|hash| rows.remove(hash));
            return Ok(());
        };
        if note.len() > DENY_NOTE_BYTES_MAX {
            let text = format!("note too long: the limit is {DENY_NOTE_BYTES_MAX} bytes");
            return Err(Rejection::LimitExceeded(text).into());
        }
        for hash in BTreeSet::from_iter(change.hashes) {
            if rows.get(&hash)?.is_none() {
                let (note, added_at) = (note.clone(), rows.now());
                rows.put(Self {
                    hash,
                    note,
                    added_at,
                });
            }
        }
        Ok(())
    }

    /// Returns the same text for all rules, so that a list of them is one event.
    fn describe(&self) -> String {
        "of the denylist".to_owned()
    }

    fn restore(self, current: Option<Self>, _: bool) -> Vec<DenyChange> {
        let add = || DenyChange::new(vec![self.hash], Some(self.note));
        Vec::from_iter(current.is_none().then(add))
    }
}

impl Mirror<DenyRule> for DeniedHashes {
    fn update(&mut self, stored: Vec<DenyRule>, removed: Vec<DenyRule>) {
        self.version += 1;
        let hashes = &mut self.hashes;
        for rule in removed {
            if let Ok(at) = hashes.binary_search(&rule.hash) {
                hashes.remove(at);
            }
        }
        let new = stored.iter().map(|rule| rule.hash);
        let new: Vec<_> = new
            .filter(|hash| hashes.binary_search(hash).is_err())
            .collect();
        // Merges from the end, so that each hash moves at most once.
        let mut end = hashes.len();
        hashes.extend(&new);
        for (before, hash) in new.into_iter().enumerate().rev() {
            let at = hashes[..end].partition_point(|other| *other < hash);
            hashes.copy_within(at..end, at + before + 1);
            (hashes[at + before], end) = (hash, at);
        }
    }

    fn clear(&mut self) {
        self.hashes.clear();
    }
}
