//! Refuses a recursive pin that no IPFS node can complete.
//!
//! `pin/add` responds before the peers fetch the content. The check therefore reads only the first
//! blocks that the node of this peer already has. Faults in other blocks appear in the status of the
//! pin.

use std::collections::{BTreeSet, VecDeque};

use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::{
    content::{
        RAW,
        links::{check_codec, links},
    },
    id::Cid,
};

use crate::error::ApiError;

/// Maximum number of blocks that the check requests for a pin.
const BLOCKS_MAX: usize = 256;
/// Number of bytes after which the check ends.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// Fails if a local block below `root` is malformed, or links to a block with an unknown codec.
pub(super) async fn check_links(node: Option<&Embedded>, root: Cid) -> Result<(), ApiError> {
    // The leader refuses a root with an unknown codec.
    let Some(node) = node.filter(|_| root.0.codec() != RAW && check_codec(&root).is_ok()) else {
        return Ok(());
    };
    let refusal = |cid: Cid, error| {
        ApiError::internal(format_args!(
            "pin: cannot follow the links of {cid}: {error}; correct the content, or pin single \
             blocks with --recursive=false"
        ))
    };
    let (source, mut bytes) = (node.local_blocks(), 0);
    let (mut pending, mut seen) = (VecDeque::from([root]), BTreeSet::from([root]));
    while bytes < BYTES_MAX
        && let Some(cid) = pending.pop_front()
    {
        let Ok(block) = source.get(&cid).await else {
            continue;
        };
        bytes += block.len();
        for link in links(&cid, &block).map_err(|error| refusal(cid, error))? {
            check_codec(&link).map_err(|error| refusal(link, error))?;
            if link.0.codec() != RAW && seen.len() < BLOCKS_MAX && seen.insert(link) {
                pending.push_back(link);
            }
        }
    }
    Ok(())
}
