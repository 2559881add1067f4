//! Handlers of `/ipfs/stat`, `/ipfs/ls` and `/ipfs/cat`, which read content through the IPFS node.

use futures::{StreamExt, TryStreamExt};
use http::header;
use ipfs_cluster_control::cluster::ClusterError;
use ipfs_cluster_ipfs::read::{self, LinkMemory};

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

pub(super) async fn stat(request: ApiRequest) -> Result<Response, ApiError> {
    let path = path(&request).await?;
    let source = request.cluster.ipfs().client_source();
    ok(&read::stat(&source, &path).await?)
}

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    let path = path(&request).await?;
    let source = request.cluster.ipfs().client_source();
    let root = source.resolve(&path).await?;
    let entries = read::list_directory(&source, root, &LinkMemory::default()).await?;
    let entries = entries.map_err(ClusterError::from).boxed();
    Ok(response::json_lines(entries).await)
}

pub(super) async fn read(request: ApiRequest) -> Result<Response, ApiError> {
    let path = path(&request).await?;
    let content = request.cluster.ipfs().cat(path).await?;
    let mut response = response::file("application/octet-stream", content);
    // A page of this server, such as the console, must not run the content as a script.
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, response::NO_SNIFF);
    Ok(response)
}
