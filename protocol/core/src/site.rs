//! Websites: host names under which the gateways serve content.

use serde::{Deserialize, Serialize};

use crate::{id::Cid, time::Timestamp};

/// Website as the state contains it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Site {
    /// Host name in lower-case ASCII, without a port and a final dot.
    #[serde(rename = "h")]
    pub host: String,
    /// Content without escapes: `/ipfs/CID` or `/ipns/NAME`, optionally followed by a path.
    #[serde(rename = "t")]
    pub target: String,
    /// Target before the last change.
    #[serde(rename = "p", default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// Log time of the last change of the target.
    #[serde(rename = "u")]
    pub updated_at: Timestamp,
}

/// Returns the CID at the start of a target, or `None` if the target is a name.
#[must_use]
pub fn target_root(target: &str) -> Option<Cid> {
    let path = target.strip_prefix("/ipfs/")?;
    path.split('/').next()?.parse().ok()
}
