//! Lists, sets and removes websites and their versions.

use std::{num::NonZeroU64, time::Duration};

use http::Method;
use ipfs_cluster_protocol::api::{
    add::AddParams,
    query::{Query, escape, escape_component},
    site::{PreviewInfo, SetSiteRequest, SiteInfo, VersionInfo},
};
use ipfs_cluster_runtime::http::empty_body;

use super::{
    AddedStream, UploadEntry,
    error::{Error, UPGRADE_HINT},
    http::Client,
};

/// Names the cause if a peer lacks the endpoints for versions.
fn without_versions(error: Error) -> Error {
    match error.is_unsupported() {
        true => Error::Api {
            code: error.status(),
            message: "the peer is too old for versions of sites".to_owned(),
            hint: Some(UPGRADE_HINT.to_owned()),
        },
        false => error,
    }
}

fn preview_path(host: &str, name: &str) -> String {
    format!(
        "/sites/{}/previews/{}",
        escape_component(host),
        escape_component(name)
    )
}

impl Client {
    /// Returns the websites in the order of their hosts.
    pub async fn sites(&self) -> Result<Vec<SiteInfo>, Error> {
        self.get_object(Method::GET, "/sites").await
    }

    /// Returns a website with its health and its previews.
    pub async fn site(&self, host: &str) -> Result<SiteInfo, Error> {
        self.get_object(Method::GET, &format!("/sites/{}", escape_component(host)))
            .await
    }

    /// Serves content as a preview of a website, until its lifetime is over.
    pub async fn set_preview(
        &self,
        host: &str,
        name: &str,
        request: &SetSiteRequest,
        lifetime: Duration,
    ) -> Result<PreviewInfo, Error> {
        let path = format!(
            "{}?expire-in={}s",
            preview_path(host, name),
            lifetime.as_secs()
        );
        self.post_json(&path, request).await?.json().await
    }

    /// Removes a preview, and unpins its content unless something else needs it.
    pub async fn remove_preview(&self, host: &str, name: &str) -> Result<(), Error> {
        self.send(Method::DELETE, &preview_path(host, name), empty_body())
            .await?
            .discard()
            .await
    }

    /// Creates a website or changes its content. The gateways switch without waiting for more copies.
    pub async fn set_site(&self, host: &str, request: &SetSiteRequest) -> Result<SiteInfo, Error> {
        let path = format!("/sites/{}", escape_component(host));
        self.post_json(&path, request).await?.json().await
    }

    /// Uploads files like [`Client::add`]. They stay for one hour, unless they become a version of
    /// the website. A cluster without versions pins them.
    pub async fn add_deployment(
        &self,
        host: &str,
        uploads: Vec<UploadEntry>,
        params: &AddParams,
    ) -> Result<AddedStream, Error> {
        let uploads = uploads.into_iter().map(Into::into).collect();
        self.add_exact(uploads, params, Some(host)).await
    }

    /// Like [`Client::set_site`], and ends the oldest versions until `keep` are left.
    pub async fn set_site_keeping(
        &self,
        host: &str,
        request: &SetSiteRequest,
        keep: NonZeroU64,
    ) -> Result<SiteInfo, Error> {
        self.set_site_version(host, request, Some(keep), None).await
    }

    /// Like [`Client::set_site_keeping`], with a message for the list of the versions.
    #[doc(hidden)]
    pub async fn set_site_version(
        &self,
        host: &str,
        request: &SetSiteRequest,
        keep: Option<NonZeroU64>,
        message: Option<&str>,
    ) -> Result<SiteInfo, Error> {
        if keep.is_none() && message.is_none() {
            return self.set_site(host, request).await;
        }
        self.check_site_options(host, keep, message).await?;
        let mut query = Query::default();
        if let Some(keep) = keep {
            query.push("keep", keep);
        }
        if let Some(message) = message {
            query.push("message", message);
        }
        let path = format!("/sites/{}?{query}", escape_component(host));
        self.post_json(&path, request).await?.json().await
    }

    /// Returns an error if the peer would ignore an option of [`Client::set_site_version`].
    #[doc(hidden)]
    pub async fn check_site_options(
        &self,
        host: &str,
        keep: Option<NonZeroU64>,
        message: Option<&str>,
    ) -> Result<(), Error> {
        if keep.is_some() {
            self.require_site_versions(host).await?;
        }
        // Messages came with the trash.
        if message.is_some() && matches!(self.is_older_peer().await, Ok(true)) {
            return Err(Error::Api {
                code: 405,
                message: "the peer is too old for messages of deployments".to_owned(),
                hint: Some(UPGRADE_HINT.to_owned()),
            });
        }
        Ok(())
    }

    /// Returns an error unless the cluster has versions of websites. Older peers ignore the
    /// parameters that concern versions.
    pub async fn require_site_versions(&self, host: &str) -> Result<(), Error> {
        match self.versions_page(host, u64::MAX, 1).await {
            Err(error) if error.status() == 404 && !error.is_unsupported() => Ok(()),
            page => page.map(drop).map_err(without_versions),
        }
    }

    /// Returns up to `limit` versions of a website with numbers below `before`, the newest first.
    pub async fn site_history(
        &self,
        host: &str,
        before: u64,
        limit: usize,
    ) -> Result<Vec<VersionInfo>, Error> {
        let page = self.versions_page(host, before, limit).await;
        page.map_err(without_versions)
    }

    async fn versions_page(
        &self,
        host: &str,
        before: u64,
        limit: usize,
    ) -> Result<Vec<VersionInfo>, Error> {
        let host = escape_component(host);
        let path = format!("/sites/{host}/versions?before={before}&limit={limit}");
        self.get_object(Method::GET, &path).await
    }

    /// Serves the version with a number or a CID, by default the one that was live before.
    pub async fn roll_back_site(
        &self,
        host: &str,
        version: Option<&str>,
        force: bool,
    ) -> Result<SiteInfo, Error> {
        let version = version.map(|version| format!("&version={}", escape(version)));
        let (host, version) = (escape_component(host), version.unwrap_or_default());
        let path = format!("/sites/{host}/rollback?force={force}{version}");
        let site = self.get_object(Method::POST, &path).await;
        site.map_err(without_versions)
    }

    /// Removes a website, and unpins the versions that nothing else needs.
    pub async fn remove_and_unpin_site(&self, host: &str) -> Result<(), Error> {
        self.require_site_versions(host).await?;
        let path = format!("/sites/{}?unpin=true", escape_component(host));
        let response = self.send(Method::DELETE, &path, empty_body()).await?;
        response.discard().await
    }

    /// Removes a website. Its content stays pinned.
    pub async fn remove_site(&self, host: &str) -> Result<(), Error> {
        let path = format!("/sites/{}", escape_component(host));
        let response = self.send(Method::DELETE, &path, empty_body()).await?;
        response.discard().await
    }
}
