//! Handlers of `/ipfs/stat`, `/ipfs/ls` and `/ipfs/cat`, which read content through the IPFS node.

use futures::{StreamExt, TryStreamExt};
use http::header;
use ipfs_cluster_control::cluster::ClusterError;
use ipfs_cluster_ipfs::{
    IpfsError,
    read::{self, LinkMemory},
};
use ipfs_cluster_protocol::content::{
    list::{EntryKind, entry_info},
    path::ContentPath,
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

/// Returns the error of a failed read. The IPFS node reports its own faults like a malformed path or
/// content of the wrong kind, so this function examines both.
async fn failure(request: &ApiRequest, path: &str, needs_file: bool, error: IpfsError) -> ApiError {
    let is_mistake = async {
        if !path.starts_with("/ipns/") && ContentPath::parse(path).is_err() {
            return Some(true);
        }
        let source = request.cluster.ipfs().client_source();
        let cid = source.resolve(path).await.ok()?;
        let info = entry_info(&cid, &source.get(&cid).await.ok()?);
        Some(!info.is_ok_and(|info| !needs_file || matches!(info.kind, EntryKind::File)))
    };
    match matches!(error, IpfsError::Rejected(_)) && is_mistake.await == Some(true) {
        true => ApiError::bad_request(error),
        false => error.into(),
    }
}

pub(super) async fn stat(request: ApiRequest) -> Result<Response, ApiError> {
    let path = path(&request).await?;
    let source = request.cluster.ipfs().client_source();
    match read::stat(&source, &path).await {
        Ok(entry) => ok(&entry),
        Err(error) => Err(failure(&request, &path, false, error).await),
    }
}

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    let path = path(&request).await?;
    let source = request.cluster.ipfs().client_source();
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
    let content = match request.cluster.ipfs().cat(path.clone()).await {
        Ok(content) => content,
        Err(error) => return Err(failure(&request, &path, true, error).await),
    };
    let mut response = response::file("application/octet-stream", content);
    // A page of this server, such as the console, must not run the content as a script.
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, response::NO_SNIFF);
    Ok(response)
}
