//! The empty directory, which every new Kubo node has. Programs use it to test a node.

use bytes::Bytes;
use ipfs_cluster_protocol::{
    content::{DAG_PB, hash::verify},
    id::Cid,
};

const BLOCK: &[u8] = b"\x0a\x02\x08\x01";

/// Returns the block if the CID is one of the empty directory.
pub(super) fn block_of(cid: &Cid) -> Option<Bytes> {
    let is_empty = cid.0.codec() == DAG_PB && verify(cid, BLOCK).is_ok();
    is_empty.then(|| Bytes::from_static(BLOCK))
}
