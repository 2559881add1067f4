//! Handlers of `/ipfs/stat`, `/ipfs/ls` and `/ipfs/cat`, which read content through the IPFS node.

use futures::{StreamExt, TryStreamExt};
use http::header;
use ipfs_cluster_control::cluster::ClusterError;
use ipfs_cluster_ipfs::{
    BlockSource, IpfsError,
    kubo::CORRUPT_IN_KUBO,
    read::{self, LinkMemory},
};
use ipfs_cluster_protocol::content::{
    hash::check_supported,
    list::{EntryKind, entry_info},
    path::ContentPath,
    resolver::PathResolver,
};

use crate::{
    error::ApiError,
    request::{ApiRequest, path_argument},
    response::{self, Response, ok},
};

async fn path(request: &ApiRequest) -> Result<String, ApiError> {
    let path = path_argument(request.query.get("arg"))
        .ok_or_else(|| ApiError::bad_request("missing argument: specify arg=/ipfs/CID/…"))?;
    Ok(request.cluster.resolver().content_path(path).await?)
}

/// Returns whether a read fails because of the path or its content, and not because of the node.
async fn is_mistake(source: &dyn BlockSource, path: &str, needs_file: bool) -> Option<bool> {
    let mut resolver = PathResolver::new(match ContentPath::parse(path) {
        Ok(path) => path,
        Err(_) if path.starts_with("/ipns/") => ContentPath {
            root: source.resolve(path).await.ok()?,
            segments: Vec::new(),
        },
        Err(_) => return Some(true),
    });
    loop {
        let next = resolver.next_block();
        let cid = next.unwrap_or(resolver.rest().root);
        if check_supported(&cid).is_err() {
            return Some(true);
        }
        let block = source.get(&cid).await.ok()?;
        if next.is_none() {
            let info = entry_info(&cid, &block);
            return Some(
                !info.is_ok_and(|info| !needs_file || matches!(info.kind, EntryKind::File)),
            );
        }
        if resolver.push_block(&block).is_err() {
            return Some(true);
        }
    }
}

/// Returns the error of a failed read. The IPFS node reports its own faults like a malformed path or
/// content of the wrong kind, so this function examines both.
async fn failure(request: &ApiRequest, path: &str, needs_file: bool, error: IpfsError) -> ApiError {
    let Ok(source) = request.cluster.content_source(path).await else {
        return error.into();
    };
    match error {
        // `is_mistake` does not see the blocks behind a codec that only Kubo has.
        IpfsError::Rejected(ref text) if text.ends_with(CORRUPT_IN_KUBO) => error.into(),
        IpfsError::Rejected(_) if is_mistake(&*source, path, needs_file).await == Some(true) => {
            ApiError::bad_request(error)
        }
        error => error.into(),
    }
}

pub(super) async fn stat(request: ApiRequest) -> Result<Response, ApiError> {
    let path = path(&request).await?;
    let source = request.cluster.content_source(&path).await?;
    match read::stat(&source, &path).await {
        Ok(entry) => ok(&entry),
        Err(error) => Err(failure(&request, &path, false, error).await),
    }
}

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    let path = path(&request).await?;
    let source = request.cluster.content_source(&path).await?;
    let listed = async {
        let root = source.resolve(&path).await?;
        read::list_directory(&source, root, &LinkMemory::default()).await
    };
    let entries = match listed.await {
        Ok(entries) => entries,
        Err(error) => return Err(failure(&request, &path, false, error).await),
    };
    let entries = entries.map_err(ClusterError::from).boxed();
    Ok(response::json_lines(entries).await)
}

pub(super) async fn read(request: ApiRequest) -> Result<Response, ApiError> {
    let path = path(&request).await?;
    let content = match request.cluster.is_limited() {
        true => read::cat(&request.cluster.content_source(&path).await?, &path).await,
        false => request.cluster.ipfs().cat(path.clone()).await,
    };
    let content = match content {
        Ok(content) => content,
        Err(error) => return Err(failure(&request, &path, true, error).await),
    };
    let mut response = response::file("application/octet-stream", content);
    // A page of this server, such as the console, must not run the content as a script.
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, response::NO_SNIFF);
    Ok(response)
}
