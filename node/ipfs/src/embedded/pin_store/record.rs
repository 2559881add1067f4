//! Pin of the node, and its encoding in the file.

use ipfs_cluster_protocol::content::depth::PinDepth;
use ipfs_cluster_protocol::{
    codec::{DecodeError, Format},
    pin::PinMode,
};
use serde::{Deserialize, Serialize};

/// Format of a pin in the file.
const FORMAT: Format = Format(1);
/// Maximum size of an encoded pin in bytes. Names have at most 255 characters.
const BYTES_MAX: usize = 16 * 1024;

/// Pin of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinRecord {
    pub mode: PinMode,
    /// May be empty.
    pub name: String,
    /// Whether a recursive pin ends at the links of the root. Old journals lack this field.
    #[serde(default, rename = "shard", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) links_only: bool,
}

impl PinRecord {
    pub(super) fn encode(&self) -> Vec<u8> {
        FORMAT.encode(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        FORMAT.decode(bytes, BYTES_MAX)
    }

    pub(in super::super) fn depth(&self) -> PinDepth {
        PinDepth::new(self.mode, self.links_only)
    }
}
