//! Command `files/stat`. The proxy finds the paths of mutable files.

use http::StatusCode;
use ipfs_cluster_ipfs::{IpfsError, PinProgress, size::measure};
use ipfs_cluster_protocol::{
    api::json::is_zero,
    content::{
        DAG_PB, RAW,
        dag_pb::DagPbNode,
        list::{EntryKind, entry_info},
    },
    id::Cid,
    pin::PinMode,
};
use serde::Serialize;

use super::{Content, request::IpfsRequest};
use crate::{
    error::ApiError,
    response::{Response, ok},
};

/// Returns the refusal of mutable files by the RPC of the node.
pub(super) fn only_in_proxy() -> ApiError {
    let text = "mutable files belong to the cluster; use the address of the IPFS proxy";
    ApiError::new(StatusCode::NOT_IMPLEMENTED, text)
}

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
    #[serde(flatten)]
    locality: Option<Locality>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Locality {
    with_locality: bool,
    local: bool,
    size_local: u64,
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
        return Err(only_in_proxy());
    }
    let source = content.blocks;
    let cid = source.resolve(&request.path()?).await?;
    let (block, mut found, mut partial) = (source.get(&cid).await?, 0, None);
    if request.flag("with-local") {
        let count = |done: PinProgress| found = done.bytes;
        match measure(&*source, cid, PinMode::Recursive, u64::MAX, count).await {
            Err(IpfsError::NotFound(_)) => partial = Some(found),
            walked => drop(walked?),
        }
    }
    stat_response(cid, &block, partial, &request)
}

/// Describes a file or a directory by its first block. `partial` is the size of the stored part of incomplete content.
pub(crate) fn stat_response(
    cid: Cid,
    block: &[u8],
    partial: Option<u64>,
    request: &IpfsRequest,
) -> Result<Response, ApiError> {
    if request.flag("hash") && request.flag("size") {
        let text = "format was set by multiple options. Only one format option is allowed";
        return Err(ApiError::bad_request(text));
    }
    let links = match cid.0.codec() {
        DAG_PB => DagPbNode::decode(block).map_err(ApiError::internal)?.links,
        RAW => Vec::new(),
        _ => return Err(ApiError::internal("not unixfs node (proto or raw)")),
    };
    let info = entry_info(&cid, block).map_err(IpfsError::from)?;
    let r#type = match info.kind {
        EntryKind::Directory => "directory",
        EntryKind::File | EntryKind::Symlink(_) => "file",
    };
    let (sizes, mtime) = (
        links.iter().map(|link| link.dag_size),
        info.attributes.mtime,
    );
    let cumulative_size = sizes.fold(block.len() as u64, u64::saturating_add);
    ok(&StatOutput {
        hash: request.cid_encoder()?.encode(&cid),
        size: info.read_size(),
        cumulative_size,
        locality: request.flag("with-local").then_some(Locality {
            with_locality: true,
            local: partial.is_none(),
            size_local: partial.unwrap_or(cumulative_size),
        }),
        blocks: links.len(),
        r#type,
        mtime: mtime.map(|at| at.seconds).filter(|seconds| *seconds != 0),
        mtime_nsecs: mtime.and_then(|at| at.nanos).unwrap_or(0).into(),
        mode: go_mode(&info.kind, info.attributes.mode).map(|mode| format!("{mode:04o}")),
    })
}
