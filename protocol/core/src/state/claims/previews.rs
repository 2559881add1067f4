//! Previews: websites with one version that end by themselves.
//!
//! **Invariant:** a preview exists only while its website does, and has the same owner. Its content never
//! outlasts it.

use super::sites::of_another_owner;
use crate::{
    claim::Deployment,
    command::{LEVEL_PREVIEWS, Rejection},
    limits::PREVIEWS_PER_SITE_MAX,
    site::Site,
    state::{apply::CommandError, pin_commands::CommandContext, query, tx::StoreError},
    tenant::Tenant,
};

impl CommandContext<'_> {
    /// Checks that a deployment keeps previews and other websites apart. `old` has its host. Returns the
    /// owner for a new row.
    pub(super) fn check_preview(
        &self,
        deployment: &Deployment,
        old: Option<&Site>,
    ) -> Result<Option<String>, CommandError> {
        let host = &deployment.host;
        let conflict = |text| Err(Rejection::RecordConflict(text).into());
        let Some(preview) = &deployment.preview else {
            return match old.and_then(|old| old.preview.as_ref()) {
                Some(own) => conflict(format!(
                    "{host} is a preview; deploy to {} with --preview {}",
                    own.of, own.name
                )),
                None => Ok(deployment.tenant.clone()),
            };
        };
        let site = self.existing_site(&preview.of)?;
        if site.preview.is_some() || preview.host() != *host {
            return conflict(format!("{host} cannot be a preview of {}", site.host));
        }
        if old.is_some_and(|old| !old.is_preview_of(&site.host)) {
            return conflict(format!(
                "{host} is a site of its own; use another name for the preview"
            ));
        }
        if !deployment.may_change(&site) {
            return Err(of_another_owner(&site.host).into());
        }
        if old.is_none() {
            self.check_new_preview(host, &site)?;
        }
        Ok(site.tenant)
    }

    fn check_new_preview(&self, host: &str, site: &Site) -> Result<(), CommandError> {
        if self.previews_of(&site.host)?.len() >= PREVIEWS_PER_SITE_MAX {
            return Err(Rejection::LimitExceeded(format!(
                "too many previews of {0}: the limit is {PREVIEWS_PER_SITE_MAX}; remove one with \"site rm {0} --preview NAME\"",
                site.host
            )).into());
        }
        let is_theirs = |other: &Tenant| {
            site.tenant.as_ref() != Some(&other.name) && other.check_domain(host).is_ok()
        };
        match site.tenant.is_some() && query::records(self.tx)?.iter().any(is_theirs) {
            true => Err(of_another_owner(host).into()),
            false => Ok(()),
        }
    }

    /// Returns the previews of a website.
    pub(super) fn previews_of(&self, host: &str) -> Result<Vec<Site>, StoreError> {
        if self.header.feature_level < LEVEL_PREVIEWS {
            return Ok(Vec::new());
        }
        let mut sites = query::sites(self.tx)?;
        sites.retain(|site| site.is_preview_of(host));
        Ok(sites)
    }

    pub(super) fn end_preview(&mut self, host: &str, if_ended: bool) -> Result<(), StoreError> {
        let is_due =
            |site: &Site| site.preview.is_some() && (!if_ended || site.has_ended(self.log_time));
        match self.site(host)?.filter(is_due) {
            Some(preview) => self.delete_site(&preview, true),
            None => Ok(()),
        }
    }
}
