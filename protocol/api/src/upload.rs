//! Uploads in steps, for which the client builds the blocks and sends only the missing ones.

use ipfs_cluster_core::{
    id::{Cid, PeerId},
    limits::BLOCK_BYTES_MAX,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of CIDs in a sample.
pub const SAMPLE_MAX: usize = 16;
/// Maximum size of a request with blocks in bytes.
pub const PUT_BYTES_MAX: usize = BLOCK_BYTES_MAX + 1280 * 1024;
/// Maximum number of distinct blocks in the unfinished uploads of one peer. Each one takes up to 30 bytes there,
/// and up to 20 on the peer that leads its upload.
pub const LEASED_BLOCKS_MAX: usize = 24_000_000;
/// Part of the error beyond that number. `POST /add` has no such limit.
pub const TOO_MANY_BLOCKS: &str = "unfinished uploads have too many blocks";

/// Description of the content of an upload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UploadStart {
    /// Identifier of the source, such as a hash of its path.
    pub key: u32,
    /// Whether to take over an unfinished upload with the same key and parameters.
    pub resume: bool,
    /// Size of the content in bytes.
    pub bytes: u64,
    /// Part of `bytes` that is known to be in the previous version.
    pub unchanged_bytes: u64,
    /// Up to 16 leaves, evenly spread over the other bytes. The cluster prefers peers that have them.
    pub sample: Vec<Cid>,
}

/// Upload that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UploadLease {
    /// Identifier for the next requests, through any peer. It ends one hour after the last one.
    pub id: String,
    /// Peers that receive the blocks.
    pub allocations: Vec<PeerId>,
    /// Previous version, whose blocks the client may leave out without a query.
    pub base: Option<Cid>,
    /// Whether the peers seem to have none of the content, so that queries would only take time.
    pub is_new: bool,
    /// Whether this is an unfinished upload, whose blocks already count for the quota.
    pub is_resumed: bool,
    /// Revision that the version of a folder follows. A retry with the same list of files names it in `follows`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<u64>,
}

/// End of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UploadEnd {
    /// Root of a DAG of dag-pb and raw blocks, with right sizes in all links.
    pub root: Cid,
    /// Size that a link to the root would have.
    pub size: u64,
    /// Whether the client has left out blocks of the previous version.
    #[serde(default)]
    pub uses_base: bool,
    /// Whether the client could not read some files of a folder.
    #[serde(default)]
    pub incomplete: bool,
}

/// Result of an upload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UploadResult {
    /// Peers that received the blocks.
    pub allocations: Vec<PeerId>,
    /// Warning if only one peer has stored the upload, or an empty text.
    pub warning: String,
}

/// Options with which a peer converts files, unless an upload names others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct UploadDefaults {
    /// Value of `api.ipfs.cid_profile`, or `null`.
    pub cid_profile: Option<super::add::CidProfile>,
}

impl UploadDefaults {
    /// Describes a peer with this profile.
    #[must_use]
    pub fn new(cid_profile: Option<super::add::CidProfile>) -> Self {
        Self { cid_profile }
    }
}
