//! Signed URLs that permit one upload for a tenant.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::Time;

/// Path to which the holder of a link sends its file.
pub const LINK_PATH: &str = "/add/link";

/// Options of an upload link. Its holder cannot change them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadLinkRequest {
    /// Maximum size of the file in bytes.
    pub max_size: u64,
    /// Name of the pin.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Metadata of the pin.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Seconds within which the upload must start, at most 86400. The default is 600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<u64>,
}

/// New upload link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UploadLink {
    /// URL for a `POST` with a form, at the address that the request has used.
    pub url: String,
    /// Path and query of the URL, for the address of any peer.
    pub path: String,
    /// Time before which the upload must start.
    pub expires_at: Time,
}
