//! Command `files/stat`, for immutable paths.

use http::StatusCode;
use ipfs_cluster_ipfs::IpfsError;
use ipfs_cluster_protocol::{
    api::json::is_zero,
    content::{
        DAG_PB, RAW,
        dag_pb::DagPbNode,
        list::{EntryKind, entry_info},
    },
};
use serde::Serialize;

use super::{Content, request::IpfsRequest};
use crate::{
    error::ApiError,
    response::{Response, ok},
};

/// Reason for refusing the other commands below `files/`.
pub(super) const NO_MUTABLE_FILES: &str = "the embedded IPFS node has no mutable files (MFS); use \
    \"ipfs add\", and paths that start with /ipfs/";

/// Bits of the type in `os.FileMode` of Go, which Kubo reports.
pub(super) const GO_DIRECTORY: u32 = 1 << 31;
const GO_SYMLINK: u32 = 1 << 27;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct StatOutput {
    hash: String,
    size: u64,
    cumulative_size: u64,
    /// Number of links of the first block.
    blocks: usize,
    r#type: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    mtime: Option<i64>,
    #[serde(skip_serializing_if = "is_zero")]
    mtime_nsecs: u64,
    /// Octal number.
    #[serde(skip_serializing_if = "Option::is_none")]
    mode: Option<String>,
}

/// Converts the permissions of POSIX to those of `os.FileMode`, which has other bits for setuid,
/// setgid and sticky.
pub(super) fn go_permissions(mode: u32) -> u32 {
    (mode & 0o777) | ((mode & 0o6000) << 12) | ((mode & 0o1000) << 11)
}

fn go_mode(kind: &EntryKind, mode: Option<u32>) -> Option<u32> {
    let permissions = mode.map(go_permissions).filter(|mode| *mode != 0);
    match kind {
        EntryKind::File => permissions,
        EntryKind::Directory => permissions.map(|mode| mode | GO_DIRECTORY),
        EntryKind::Symlink(_) => Some(permissions.unwrap_or(0o777) | GO_SYMLINK),
    }
}

pub(super) async fn stat(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    if !request.argument(0).starts_with("/ipfs/") {
        return Err(ApiError::new(StatusCode::NOT_IMPLEMENTED, NO_MUTABLE_FILES));
    }
    let source = content.blocks;
    let cid = source.resolve(&request.path()?).await?;
    let block = source.get(&cid).await?;
    let links = match cid.0.codec() {
        DAG_PB => DagPbNode::decode(&block).map_err(ApiError::internal)?.links,
        RAW => Vec::new(),
        _ => return Err(ApiError::internal("not unixfs node (proto or raw)")),
    };
    let info = entry_info(&cid, &block).map_err(IpfsError::from)?;
    let (r#type, size) = match &info.kind {
        EntryKind::File => ("file", info.size),
        EntryKind::Directory => ("directory", 0),
        EntryKind::Symlink(target) => ("file", target.len() as u64),
    };
    let (sizes, mtime) = (
        links.iter().map(|link| link.dag_size),
        info.attributes.mtime,
    );
    ok(&StatOutput {
        hash: request.cid_encoder()?.encode(&cid),
        size,
        cumulative_size: sizes.fold(block.len() as u64, u64::saturating_add),
        blocks: links.len(),
        r#type,
        mtime: mtime.map(|at| at.seconds).filter(|seconds| *seconds != 0),
        mtime_nsecs: mtime.and_then(|at| at.nanos).unwrap_or(0).into(),
        mode: go_mode(&info.kind, info.attributes.mode).map(|mode| format!("{mode:04o}")),
    })
}
