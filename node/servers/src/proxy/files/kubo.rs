//! Mutable files that a Kubo node had before the cluster got its own.

use std::time::Duration;

use http::Request;
use http_body_util::{BodyExt, Limited};
use ipfs_cluster_control::cluster::{Cluster, files::Files};
use ipfs_cluster_ipfs::{
    kubo::{Kubo, KuboTimeouts},
    size::measure,
};
use ipfs_cluster_protocol::{id::Cid, pin::PinMode};
use ipfs_cluster_runtime::http::client::HttpClient;
use serde::Deserialize;
use tokio::time::timeout;

use crate::{error::ApiError, response::empty_body};

/// Maximum size of the response to `files/stat` in bytes.
const STAT_BYTES_MAX: usize = 64 * 1024;
/// Maximum time until Kubo returns the root of its mutable files.
const STAT_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the CID of the directory with the mutable files of Kubo.
pub(in crate::proxy) async fn files_root(client: &HttpClient) -> Option<Cid> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Stat {
        hash: String,
    }
    let read = async {
        let request = Request::post("/api/v0/files/stat?arg=/").body(empty_body());
        let response = client.request(request.ok()?, STAT_TIMEOUT).await.ok()?;
        let body = Limited::new(response.into_body(), STAT_BYTES_MAX);
        let stat: Stat = serde_json::from_slice(&body.collect().await.ok()?.to_bytes()).ok()?;
        stat.hash.parse().ok()
    };
    timeout(STAT_TIMEOUT, read).await.ok()?
}

/// Returns whether the commands of the operator go to Kubo: it may have files, and the cluster has none.
///
/// # Errors
/// Fails for a change without a quorum, because another peer may have started the tree, which would hide the change.
pub(in crate::proxy) async fn keeps_own_files(
    cluster: &Cluster,
    client: &HttpClient,
    is_change: bool,
) -> Result<bool, ApiError> {
    let files = Files(cluster);
    if files.has_tree() {
        return Ok(false);
    }
    let kubo = Kubo::with_client(client.clone(), KuboTimeouts::default());
    let has_files = timeout(STAT_TIMEOUT, kubo.has_files_of_users()).await;
    let has_tree = match files.is_available().await {
        Ok(true) if has_files == Ok(Ok(false)) => return Ok(false),
        Ok(true) => files.has_latest_tree().await,
        Ok(false) => Ok(false),
        Err(error) => Err(error),
    };
    match has_tree {
        Err(error) if is_change => Err(error.into()),
        has_tree => Ok(!has_tree.unwrap_or(false)),
    }
}

/// Lets Kubo fetch all that `files cp` has linked. Its collections spare only the blocks that it has, and the peers that
/// have received an upload without a pin spare none.
pub(in crate::proxy) async fn complete_copy(
    cluster: &Cluster,
    source: &str,
) -> Result<(), ApiError> {
    let blocks = cluster.ipfs().block_source();
    let fetched = async {
        let root = blocks.resolve(source).await?;
        measure(&*blocks, root, PinMode::Recursive, u64::MAX, drop).await
    };
    fetched.await.map(drop).map_err(|error| {
        ApiError::internal(format_args!(
            "cp: {source} is linked, but the node has not fetched all of it: {error}"
        ))
    })
}
