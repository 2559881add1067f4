//! Deploys and removes previews. The leader removes those whose time is over.

use std::time::Duration;

use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        site::{PreviewInfo, SetSiteRequest, is_domain, parse_preview_name, parse_target},
    },
    claim::ClaimCommand,
    site::Preview,
    time::millis,
};
use ipfs_cluster_runtime::env::wall_clock;

use super::{SiteChange, Sites, find_site};
use crate::cluster::RequestError;

impl Sites {
    /// Serves a target as a preview of a website. It replaces the preview with the same name. `by` is the token
    /// or the user.
    pub async fn set_preview(
        &self,
        (host, name): (&str, &str),
        request: &SetSiteRequest,
        lifetime: Duration,
        by: Option<&str>,
    ) -> Result<PreviewInfo, RequestError> {
        let target = parse_target(&request.target).map_err(RequestError::invalid)?;
        let mut preview = self.preview_of(host, name).await?;
        self.0.check_host(&preview.of, true)?;
        let change = self
            .check_target(preview.host(), target, request.force)
            .await?
            .by(by);
        preview.until = wall_clock().plus_ms(millis(lifetime));
        let site = self
            .set(SiteChange {
                preview: Some(preview.clone()),
                ..change
            })
            .await?;
        Ok(PreviewInfo::new(preview, site))
    }

    /// Removes a preview, and unpins its content unless something else needs it.
    pub async fn remove_preview(&self, host: &str, name: &str) -> Result<(), RequestError> {
        let preview = self.preview_of(host, name).await?;
        let host = preview.host();
        if find_site(&self.all(), &host).is_none_or(|site| !site.is_preview_of(&preview.of)) {
            let text = format!("{} has no preview {}", preview.of, preview.name);
            return Err(RequestError::NotFound(Reason::new(
                text,
                "the preview may have ended by itself",
            )));
        }
        self.0
            .change_owner(ClaimCommand::EndPreview {
                host,
                if_ended: false,
            })
            .await
    }

    /// Returns a preview of an existing website that ends now.
    async fn preview_of(&self, host: &str, name: &str) -> Result<Preview, RequestError> {
        let name = parse_preview_name(name).map_err(RequestError::invalid)?;
        let preview = Preview::new(name, self.require(host).await?.host, wall_clock());
        match is_domain(&preview.host()) {
            true => Ok(preview),
            false => Err(RequestError::invalid(
                "the host of the preview is too long; use a shorter name",
            )),
        }
    }
}
