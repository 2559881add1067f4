//! Content formats: converts bytes to blocks and back, with bounded memory.
//!
//! - Import: [`chunker`] cuts the bytes, [`mod@file`] builds the DAG of a file, and [`directory`]
//!   builds directories, the large ones as a `hamt`. [`options`] contains their settings.
//! - Blocks: [`dag_pb`], [`unixfs`] and [`ipld`] encode them, and [`hash`] names and verifies them.
//! - Reading: [`links`] returns the children of any block, [`read`] the bytes of a file, and
//!   [`list`] the entries of a directory. [`path`] finds names in directories, and [`resolver`]
//!   follows whole paths.
//! - Changes of directories: `edit`.
//! - Archives: [`car`]. Records of names: [`ipns`]. Lists of pins for followers: [`catalog`].
//!
//! **Invariant:** blocks come from untrusted peers. No function here panics on any bytes, recurses
//! by their depth, or allocates memory by a length that they claim.

pub mod car;
pub mod catalog;
pub mod chunker;
mod dag_json;
pub mod dag_pb;
pub mod depth;
pub mod directory;
#[doc(hidden)]
pub mod edit;
pub mod file;
mod git;
mod hamt;
pub mod hash;
pub mod ipld;
pub mod ipns;
pub mod links;
pub mod list;
pub mod options;
pub mod path;
pub mod protobuf;
pub mod read;
pub mod resolver;
pub mod unixfs;

#[cfg(test)]
mod vectors;

use bytes::Bytes;
use ipfs_cluster_core::id::Cid;
use serde::{Deserialize, Serialize};

use self::{dag_pb::DagPbNode, hash::inline_data, options::CidOptions};

/// Multicodec of raw blocks.
pub const RAW: u64 = 0x55;
/// Multicodec of dag-pb nodes.
pub const DAG_PB: u64 = 0x70;
/// Multicodec of dag-cbor nodes.
pub const DAG_CBOR: u64 = 0x71;
/// Multicodec of dag-json nodes.
pub const DAG_JSON: u64 = 0x0129;
/// Multicodec of signed or encrypted objects, as Ceramic writes them.
pub const DAG_JOSE: u64 = 0x85;
/// Multicodec of Git objects.
pub const GIT_RAW: u64 = 0x78;
/// Multicodec of CBOR without links.
pub const CBOR: u64 = 0x51;
/// Multicodec of JSON without links.
pub const JSON: u64 = 0x0200;

/// CID of the empty directory, which a new Kubo node pins and publishes.
pub const EMPTY_DIRECTORY: &str = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn";

/// Block and its CID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// CID of the data.
    #[serde(rename = "c")]
    pub cid: Cid,
    /// Content, at most [`BLOCK_BYTES_MAX`](ipfs_cluster_core::limits::BLOCK_BYTES_MAX) bytes.
    #[serde(rename = "d")]
    pub data: Bytes,
}

/// Root of an imported file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DagRoot {
    /// CID of the root.
    pub cid: Cid,
    /// Size of the file in bytes, or 0 for a directory.
    pub file_size: u64,
    /// Size of all blocks of the DAG in bytes, as `Size` in Kubo and `Tsize` in dag-pb.
    pub dag_size: u64,
}

/// Appends a block without links, unless the block is part of its CID.
fn push_block(
    cid_options: &CidOptions,
    codec: u64,
    data: Bytes,
    file_size: u64,
    out: &mut Vec<Block>,
) -> DagRoot {
    let cid = cid_options.cid_of(codec, &data);
    let dag_size = data.len() as u64;
    if inline_data(&cid).is_none() {
        out.push(Block { cid, data });
    }
    DagRoot {
        cid,
        file_size,
        dag_size,
    }
}

/// Appends the block of a dag-pb node, unless the block is part of its CID.
fn push_node(
    cid_options: &CidOptions,
    node: &DagPbNode,
    file_size: u64,
    out: &mut Vec<Block>,
) -> DagRoot {
    let mut root = push_block(cid_options, DAG_PB, node.encode().into(), file_size, out);
    for link in &node.links {
        root.dag_size = root.dag_size.saturating_add(link.dag_size);
    }
    root
}
