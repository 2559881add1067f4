//! Manages the rules for content that the cluster refuses.

use http::Method;
use ipfs_cluster_protocol::api::{
    deny::{DenyCheck, DenyRequest, DenyResult, DenylistInfo},
    query::escape_component,
};

use super::{error::Error, http::Client};

impl Client {
    /// Returns the rules of the cluster and the lists of the contacted peer.
    pub async fn denylist(&self) -> Result<DenylistInfo, Error> {
        self.get_object(Method::GET, "/denylist").await
    }

    /// Denies content on all peers. Its pins and blocks stay.
    pub async fn deny(&self, request: &DenyRequest) -> Result<DenyResult, Error> {
        self.post_json("/denylist/add", request).await?.json().await
    }

    /// Denies content, and removes the pins of its CIDs with all claims. Peers before version 0.4.0
    /// only deny it, and [`DenyResult::unpinned`] is `None`.
    pub async fn deny_and_unpin(&self, request: &DenyRequest) -> Result<DenyResult, Error> {
        let response = self.post_json("/denylist/add?unpin=true", request).await?;
        response.json().await
    }

    /// Removes rules of the cluster.
    pub async fn remove_deny_rules(&self, request: &DenyRequest) -> Result<DenyResult, Error> {
        self.post_json("/denylist/remove", request)
            .await?
            .json()
            .await
    }

    /// Returns the list that denies a CID, a path or a link on the contacted peer.
    pub async fn check_denied(&self, content: &str) -> Result<DenyCheck, Error> {
        let path = format!("/denylist/check?arg={}", escape_component(content));
        self.get_object(Method::GET, &path).await
    }
}
