//! API calls for tenants, and for the tokens of one website.

use futures::TryStreamExt;
use http::Method;
use ipfs_cluster_protocol::api::{
    peers::PeerInfo,
    query::escape_component,
    tenant::{TenantInfo, TenantSettings},
    token::{CreateTokenRequest, CreatedToken},
};
use ipfs_cluster_runtime::http::empty_body;

use super::{Client, Error};

impl Client {
    /// Lists the tenants with their usage.
    pub async fn tenants(&self) -> Result<Vec<TenantInfo>, Error> {
        self.get_object(Method::GET, "/tenants").await
    }

    /// Returns the tenant as which this client acts.
    pub async fn tenant(&self) -> Result<TenantInfo, Error> {
        self.get_object(Method::GET, "/tenant").await
    }

    /// Like [`Self::tenant`], with the uploads that have not become a version.
    #[doc(hidden)]
    pub async fn tenant_with_uploads(&self) -> Result<TenantInfo, Error> {
        self.get_object(Method::GET, "/tenant?uploads=true").await
    }

    /// Lists the peers. A tenant gets none, because it must not see them.
    pub async fn visible_peers(&self) -> Result<Vec<PeerInfo>, Error> {
        match self.peers().await {
            Err(Error::Api { code: 403, .. }) => Ok(Vec::new()),
            peers => peers?.try_collect().await,
        }
    }

    /// Creates or changes a tenant.
    pub async fn set_tenant(
        &self,
        name: &str,
        settings: &TenantSettings,
    ) -> Result<TenantInfo, Error> {
        let path = format!("/tenants/{}", escape_component(name));
        self.post_json(&path, settings).await?.json().await
    }

    /// Removes a tenant with its tokens. With `purge`, the cluster also removes its content, which can continue
    /// after the return.
    pub async fn remove_tenant(&self, name: &str, purge: bool) -> Result<(), Error> {
        let path = format!("/tenants/{}?purge={purge}", escape_component(name));
        self.send(Method::DELETE, &path, empty_body())
            .await?
            .discard()
            .await
    }

    /// Creates a token that only deploys to one website.
    pub async fn create_site_token(
        &self,
        host: &str,
        request: &CreateTokenRequest,
    ) -> Result<CreatedToken, Error> {
        let path = format!("/sites/{}/tokens", escape_component(host));
        self.post_json(&path, request).await?.json().await
    }
}
