//! IPNS names and their keys.

use std::fmt;

use ipfs_cluster_content::ipns::format_name;
use ipfs_cluster_core::{id::PeerId, name::Name};
use multibase::Base;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{error::truncate_for_error, input::clean_value, time::Time};

/// Name that the cluster keeps alive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NameInfo {
    /// Name without `/ipns/`.
    pub name: String,
    /// Label of the key, or `null` if the owner of the name signs the records.
    pub key: Option<String>,
    /// Path in the newest record, or `null` without a record.
    pub target: Option<String>,
    /// Version of the target.
    pub sequence: Option<u64>,
    /// End of the validity of the record.
    pub valid_until: Option<Time>,
    /// Time at which the contacted peer last sent this record to the DHT. The peers take turns.
    pub published_at: Option<Time>,
    /// Error of the last attempt of the contacted peer to send the record.
    pub error: Option<String>,
    /// Whether the target starts with a CID that has no recursive pin. Only set in the list of names.
    #[serde(default)]
    pub unpinned: bool,
    /// Whether a denylist of the contacted peer refuses the target.
    #[serde(default)]
    pub denied: bool,
    /// Cause for which the publication would have been refused without `force`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// Request to sign a new record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PublishRequest {
    /// CID, `/ipfs/CID/PATH` or `/ipns/NAME`.
    pub target: String,
    /// Time for which clients may cache the record, such as `30s`. The default is `5m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// Validity of each signature, such as `30d`. The default is `7d`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifetime: Option<String>,
    /// Version of the target. The default is one above the current version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// Whether to accept content that is not pinned, a missing path, or a loop of names.
    #[serde(default)]
    pub force: bool,
}

/// Content of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResolvedName {
    /// `/ipfs/CID`, optionally followed by a path.
    pub path: String,
}

/// Private key of a name. Debug output hides the key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PrivateKey {
    /// File of `ipfs key export` in base64. If a request omits it, the cluster generates a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private_key: Option<String>,
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey").finish_non_exhaustive()
    }
}

/// Request to change the label of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RenameKeyRequest {
    /// New label.
    pub label: String,
}

/// Name in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExportedName {
    /// Name without `/ipns/`.
    pub name: String,
    /// Key, if the cluster signs the records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<ExportedKey>,
    /// Newest record in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<String>,
}

impl From<&Name> for ExportedName {
    fn from(name: &Name) -> Self {
        Self {
            name: format_name(&name.id),
            key: name.key.as_ref().map(|key| ExportedKey {
                label: key.label.clone(),
                sealed: Base::Base64Pad.encode(&key.sealed),
            }),
            record: name
                .record
                .as_ref()
                .map(|r| Base::Base64Pad.encode(&r.bytes)),
        }
    }
}

/// Key in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExportedKey {
    /// Label of the key.
    pub label: String,
    /// Encrypted key in base64. Only the file `names.key` of the peers decrypts it.
    pub sealed: String,
}

/// Parses a name as people copy it, also with `/ipns/` or `ipns://`.
pub fn parse_name(text: &str) -> Result<PeerId, String> {
    let name = clean_value(text).trim_end_matches('/');
    let mut prefixes = ["/ipns/", "ipns://"].into_iter();
    let name = prefixes.find_map(|p| name.strip_prefix(p)).unwrap_or(name);
    name.parse().map_err(|_| {
        let text = truncate_for_error(text);
        format!("invalid name {text:?}: use the name of a key, such as k51…")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_names_are_cleaned() {
        let name = "k51qzi5uqu5dlkw8pxuw9qmqayfdeh4kfebhmreauqdc6a7c3y7d5i9fi8mk9w";
        let id = parse_name(name).unwrap();
        for text in [
            format!(" /ipns/{name}/\r\n"),
            format!("ipns://{name}"),
            name.to_uppercase(),
            id.to_string(),
        ] {
            assert_eq!(parse_name(&text).as_ref(), Ok(&id), "{text}");
        }
        assert!(parse_name("example.org").is_err());
    }
}
