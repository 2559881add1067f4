//! Finds the scope that a request for `name/publish` needs. The login has checked only the scope `pin`.

use http::Uri;
use ipfs_cluster_control::cluster::Cluster;
use ipfs_cluster_protocol::{api::time::parse_go_duration, token::TokenScope};

use super::ProxyTarget;
use crate::{
    ipfs_rpc::{DEFAULT_KEY, parse_query},
    users::PIN_SCOPE_TTL_MAX,
};

/// Returns `pin` for a change of an existing name of the cluster with a short TTL, as in the REST API.
/// The keys of a Kubo node belong to the administrators.
pub(super) fn required_scope(cluster: &Cluster, node: &ProxyTarget, uri: &Uri) -> TokenScope {
    let query = parse_query(uri.query().unwrap_or_default());
    let (ProxyTarget::Embedded(_), Ok(query)) = (node, query) else {
        return TokenScope::Admin;
    };
    let mut ttls = query.get_all("ttl").map(parse_go_duration);
    let has_long_ttl = ttls.any(|ttl| ttl.is_ok_and(|ttl| ttl > PIN_SCOPE_TTL_MAX));
    let keys = Vec::from_iter(query.get_all("key").chain(query.get_all("k")));
    let uses_default = keys.is_empty() || keys.iter().any(|key| ["", DEFAULT_KEY].contains(key));
    let creates_key = uses_default && {
        let mut labels = cluster.names().list().into_iter().flat_map(|name| name.key);
        !labels.any(|label| label == DEFAULT_KEY)
    };
    match has_long_ttl || creates_key {
        true => TokenScope::Admin,
        false => TokenScope::Pin,
    }
}
