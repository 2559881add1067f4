//! API calls for the catalogs of followers.

use http::Method;
use ipfs_cluster_protocol::api::{
    catalog::{CatalogInfo, CatalogSettings},
    query::escape_component,
};
use ipfs_cluster_runtime::http::empty_body;

use super::{Client, Error};

impl Client {
    /// Lists the catalogs.
    pub async fn catalogs(&self) -> Result<Vec<CatalogInfo>, Error> {
        self.get_object(Method::GET, "/catalogs").await
    }

    /// Publishes a list of pins that anybody can follow. A dry run only counts the pins.
    pub async fn create_catalog(
        &self,
        name: &str,
        settings: &CatalogSettings,
        dry_run: bool,
    ) -> Result<CatalogInfo, Error> {
        let path = format!("/catalogs/{}?dry-run={dry_run}", escape_component(name));
        self.post_json(&path, settings).await?.json().await
    }

    /// Stops publishing a catalog. Its key stays.
    pub async fn remove_catalog(&self, name: &str) -> Result<(), Error> {
        let path = format!("/catalogs/{}", escape_component(name));
        let response = self.send(Method::DELETE, &path, empty_body()).await?;
        response.discard().await
    }
}
