//! Lists, sets and removes websites.

use http::Method;
use ipfs_cluster_protocol::api::{
    query::escape_component,
    site::{SetSiteRequest, SiteInfo},
};
use ipfs_cluster_runtime::http::empty_body;

use super::{error::Error, http::Client};

impl Client {
    /// Returns the websites in the order of their hosts.
    pub async fn sites(&self) -> Result<Vec<SiteInfo>, Error> {
        self.get_object(Method::GET, "/sites").await
    }

    /// Creates a website or changes its content. The gateways switch without waiting for more copies.
    pub async fn set_site(&self, host: &str, request: &SetSiteRequest) -> Result<SiteInfo, Error> {
        let path = format!("/sites/{}", escape_component(host));
        self.post_json(&path, request).await?.json().await
    }

    /// Removes a website. Its content stays pinned.
    pub async fn remove_site(&self, host: &str) -> Result<(), Error> {
        let path = format!("/sites/{}", escape_component(host));
        let response = self.send(Method::DELETE, &path, empty_body()).await?;
        response.discard().await
    }
}
