//! Request of the REST API or the Pinning Service API, with its parsed parameters.

use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http_body_util::{BodyExt, Limited};
use ipfs_cluster_control::cluster::{Cluster, Commit, ReadConsistency};
use ipfs_cluster_protocol::{
    api::{
        error::{parse_cid, parse_peer, truncate_for_error},
        link::{ContentLink, split_scheme},
        query::Query,
    },
    content::path::ContentPath,
    id::{Cid, Epoch, LogIndex, PeerId},
    limits::JSON_BODY_BYTES_MAX,
    token::{AccessToken, TokenScope},
};
use ipfs_cluster_runtime::metrics::Metrics;
use serde::de::DeserializeOwned;

use super::{
    content_argument::resolve_cid,
    error::ApiError,
    filters::RequestBody,
    users::{Users, check_scope},
};

/// Maximum time for which a read waits for the requested index.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Parameters of a handler.
pub(crate) struct ApiRequest {
    pub(crate) cluster: Cluster,
    pub(crate) metrics: Metrics,
    pub(crate) users: Users,
    /// User or token that sent the request, if the API requires a login.
    pub(crate) user: Option<String>,
    /// Rights of the sender.
    pub(crate) scope: TokenScope,
    /// Token of the cluster that the sender has used.
    pub(crate) token: Option<AccessToken>,
    /// Whether the server has a certificate.
    pub(crate) has_tls: bool,
    /// Values of the path parameters.
    pub(crate) path: Vec<String>,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    pub(crate) body: RequestBody,
}

impl ApiRequest {
    /// Returns the first path parameter.
    pub(crate) fn path_parameter(&self) -> &str {
        self.path.first().map_or("", String::as_str)
    }

    /// Returns the CID that the first path parameter identifies.
    pub(crate) async fn cid(&self) -> Result<Cid, ApiError> {
        resolve_cid(&self.cluster, self.path_parameter()).await
    }

    /// Parses the first path parameter as a peer ID.
    pub(crate) fn peer(&self) -> Result<PeerId, ApiError> {
        parse_peer(self.path_parameter())
            .map_err(|e| ApiError::bad_request(format_args!("error decoding Peer ID: {e}")))
    }

    /// Parses the path parameters as an IPFS path: a namespace and the rest.
    pub(crate) fn ipfs_path(&self) -> Result<String, ApiError> {
        parse_ipfs_path(&format!("/{}", self.path.join("/")))
            .map_err(|e| ApiError::bad_request(format_args!("error parsing path: {e}")))
    }

    /// Checks the rights of the sender, if they depend on the parameters of the request.
    pub(crate) fn require_scope(&self, required: TokenScope) -> Result<(), ApiError> {
        check_scope(self.user.as_deref(), self.scope, required)
    }

    /// Returns whether the request only concerns this peer.
    pub(crate) fn is_local(&self) -> bool {
        self.query.get("local") == "true"
    }

    /// Waits until this peer has applied the log up to the position that a read requires.
    ///
    /// Returns the position, or `None` if the client requests none.
    pub(crate) async fn wait_for_consistency(&self) -> Result<Option<Commit>, ApiError> {
        let consistency = read_consistency(&self.query).map_err(ApiError::bad_request)?;
        self.cluster.wait_for_own_writes().await;
        Ok(match consistency {
            Some(at) => Some(self.cluster.wait_for_read(at, READ_TIMEOUT).await?),
            None => None,
        })
    }

    /// Reads the JSON body.
    pub(crate) async fn read_body(&mut self) -> Result<Bytes, ApiError> {
        self.read_body_up_to(JSON_BODY_BYTES_MAX).await
    }

    /// Reads and decodes the JSON body.
    pub(crate) async fn read_json<T: DeserializeOwned>(&mut self) -> Result<T, ApiError> {
        serde_json::from_slice(&self.read_body().await?)
            .map_err(|e| ApiError::bad_request(format_args!("error decoding request body: {e}")))
    }

    /// Reads a body of at most `bytes_max` bytes.
    pub(crate) async fn read_body_up_to(&mut self, bytes_max: usize) -> Result<Bytes, ApiError> {
        let body = Limited::new(&mut self.body, bytes_max).collect();
        match body.await {
            Ok(body) => Ok(body.to_bytes()),
            Err(_) => Err(ApiError::bad_request("error decoding request body")),
        }
    }
}

/// Converts an argument to an IPFS path, or returns `None` without an argument. A CID is also a
/// path.
pub(crate) fn path_argument(argument: &str) -> Option<String> {
    match argument {
        "" => None,
        _ if let Some(path) = path_of_link(argument) => Some(path),
        path if path.starts_with('/') => Some(path.to_owned()),
        cid => Some(format!("/ipfs/{cid}")),
    }
}

/// Returns the path of a link. Returns `None` for CIDs and plain paths, whose spelling responses repeat.
pub(crate) fn path_of_link(argument: &str) -> Option<String> {
    let is_plain = argument.starts_with("/ipns/") || ContentPath::parse(argument).is_ok();
    let link = argument.parse::<ContentLink>().ok().filter(|_| !is_plain)?;
    Some(link.to_string())
}

/// Returns the path that Kubo reads for an argument. It only replaces the scheme of a URI, and decodes no escapes.
pub(crate) fn path_in_kubo(argument: &str) -> String {
    match split_scheme(argument) {
        Some((scheme, rest)) if scheme.starts_with("ip") => format!("/{scheme}/{rest}"),
        _ => argument.to_owned(),
    }
}

/// Error of an invalid IPFS path.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid path {path:?}: {reason}")]
pub(crate) struct PathError {
    path: String,
    reason: String,
}

/// Checks that a path has the form `/ipfs/CID…`, `/ipld/CID…` or `/ipns/NAME…`.
pub(crate) fn parse_ipfs_path(path: &str) -> Result<String, PathError> {
    let error = |reason: &str| PathError {
        path: truncate_for_error(path),
        reason: reason.to_owned(),
    };
    let mut parts = path.strip_prefix('/').unwrap_or_default().split('/');
    let (namespace, root) = (parts.next().unwrap_or_default(), parts.next());
    let root = match root {
        Some(root) if !root.is_empty() => root,
        _ => return Err(error("path does not have enough components")),
    };
    match namespace {
        "ipfs" | "ipld" => parse_cid(root)
            .map(drop)
            .map_err(|e| error(&e.to_string()))?,
        "ipns" => {}
        other => return Err(error(&format!("unknown namespace {other:?}"))),
    }
    Ok(path.to_owned())
}

/// Parses the parameters `min-index`, `epoch` and `consistency`.
fn read_consistency(query: &Query) -> Result<Option<ReadConsistency>, &'static str> {
    let number = |key, error| match query.get(key) {
        "" => Ok(None),
        text => text.parse::<u64>().map(Some).map_err(|_| error),
    };
    let index = number("min-index", "parameter min-index invalid")?;
    let epoch = number("epoch", "parameter epoch invalid")?;
    match (query.get("consistency"), index) {
        ("linearizable", _) => Ok(Some(ReadConsistency::Linearizable)),
        ("" | "local", Some(index)) => Ok(Some(ReadConsistency::Index(
            LogIndex(index),
            epoch.map(Epoch),
        ))),
        ("" | "local", None) => Ok(None),
        _ => Err("parameter consistency invalid"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_ipfs_paths_are_rejected() {
        let cid = "QmdfTbBqBPQ7VNxZEYEj14VmRuZBkqFbiwReogJgS1zR1n";
        let check = |path: &str| parse_ipfs_path(path).map_err(|e| e.to_string());
        for good in [
            format!("/ipfs/{cid}"),
            format!("/ipfs/{cid}/a/b"),
            "/ipns/example.org".to_owned(),
        ] {
            assert_eq!(check(&good), Ok(good));
        }
        assert_eq!(
            check("/ipfs/abc").unwrap_err(),
            r#"invalid path "/ipfs/abc": invalid cid: selected encoding not supported"#
        );
        assert_eq!(
            check("abc").unwrap_err(),
            r#"invalid path "abc": path does not have enough components"#
        );
        assert!(check("/foo/bar").is_err());
    }

    #[test]
    fn read_consistency_is_parsed_from_query() {
        let read = |text: &str| read_consistency(&Query::parse(text));
        assert_eq!(read(""), Ok(None));
        assert_eq!(
            read("consistency=linearizable"),
            Ok(Some(ReadConsistency::Linearizable))
        );
        assert_eq!(
            read("min-index=7"),
            Ok(Some(ReadConsistency::Index(LogIndex(7), None)))
        );
        assert_eq!(
            read("min-index=7&epoch=2"),
            Ok(Some(ReadConsistency::Index(LogIndex(7), Some(Epoch(2)))))
        );
        assert!(read("min-index=x").is_err());
        assert!(read("consistency=strong").is_err());
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "[/a-zQ%0-9]{0,40}") {
            let _ = parse_ipfs_path(&text);
        }
    }
}
