//! Websites of the cluster.
//!
//! Gateways read the table from memory, so websites need neither a quorum nor a read of the state.

mod history;
pub mod redirects;

use std::{
    num::NonZeroU64,
    sync::{Arc, OnceLock},
};

use ipfs_cluster_ipfs::read;
use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        site::{SetSiteRequest, SiteInfo, parse_host, parse_target},
    },
    claim::{ClaimCommand, Deployment, Owner},
    site::{Site, SiteTarget, target_root},
    state::query,
};
use ipfs_cluster_runtime::env::wall_clock;
use tokio::{sync::watch, time::timeout};

use super::{
    Features,
    targets::{Faults, TARGET_TIMEOUT, Targets},
};
use crate::{
    causes::Cause,
    cluster::{Cluster, ClusterError, RequestError},
};

/// Maximum number of names that lead to the content of a website.
pub const NAME_CHAIN_MAX: usize = 32;

/// Result of [`Sites::check`].
#[derive(Debug)]
pub struct SiteChange {
    host: String,
    /// Path of the new content.
    pub target: String,
    /// Whether no website has the host yet.
    pub is_new: bool,
    unpinned: bool,
    force: bool,
    by: String,
    keep: Option<NonZeroU64>,
    /// Number of the existing version that becomes live.
    rollback: Option<u64>,
}

impl SiteChange {
    /// Names the token or user that the history shows.
    #[must_use]
    pub fn by(self, user: Option<&str>) -> Self {
        let by = user.unwrap_or_default().to_owned();
        Self { by, ..self }
    }

    /// Ends the oldest versions until this number is left. `None` keeps all.
    #[must_use]
    pub fn keep(self, keep: Option<NonZeroU64>) -> Self {
        Self { keep, ..self }
    }
}

/// Scheme and port at which browsers reach a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GatewayPort {
    pub is_https: bool,
    pub port: u16,
}

impl GatewayPort {
    fn of_url(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let is_https = scheme == "https";
        let port = rest.split('/').next()?.rsplit_once(':');
        let port = port.and_then(|(_, port)| port.parse().ok());
        let port = port.unwrap_or(if is_https { 443 } else { 80 });
        Some(Self { is_https, port })
    }

    fn url(self, host: &str) -> String {
        match (self.is_https, self.port) {
            (true, 443) => format!("https://{host}/"),
            (true, port) => format!("https://{host}:{port}/"),
            (false, 80) => format!("http://{host}/"),
            (false, port) => format!("http://{host}:{port}/"),
        }
    }
}

/// Facts about the websites that only this peer knows.
#[derive(Debug, Default)]
pub(super) struct SiteStatus {
    listeners: OnceLock<Vec<GatewayPort>>,
}

/// Finds a website in the result of [`Sites::all`].
#[must_use]
pub fn find_site<'a>(sites: &'a [Site], host: &str) -> Option<&'a Site> {
    let position = sites.binary_search_by(|site| site.host.as_str().cmp(host));
    sites.get(position.ok()?)
}

/// Operations on websites. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Sites(Cluster);

impl Sites {
    /// Returns the operations on the websites of a cluster.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        Self(cluster.clone())
    }

    fn status(&self) -> &SiteStatus {
        &Features::of(&self.0).sites
    }

    /// Returns the websites in the order of their hosts, also without a quorum.
    #[must_use]
    pub fn all(&self) -> Arc<[Site]> {
        self.watch().borrow().clone()
    }

    /// Returns the websites and their later changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<[Site]>> {
        self.0.records::<Site>()
    }

    /// Records the listeners of the gateway, which determine the URLs of the websites.
    pub fn set_gateway_ports(&self, listeners: Vec<GatewayPort>) {
        self.status().listeners.get_or_init(|| listeners);
    }

    fn targets(&self) -> Targets<'_> {
        Targets(&self.0)
    }

    /// Describes all websites.
    pub async fn list(&self) -> Result<Vec<SiteInfo>, ClusterError> {
        let all = self.all();
        let sites = Vec::from_iter(all.iter().filter(|site| self.may_see(site)));
        let targets = Vec::from_iter(sites.iter().map(|site| site.target.as_str()));
        let faults = self.targets().faults(&targets).await?;
        let describe = |(site, faults): (&Site, Faults)| self.describe(site.clone(), faults);
        Ok(sites.into_iter().zip(faults).map(describe).collect())
    }

    /// Returns whether a website belongs to the client. The operator sees all of them.
    fn may_see(&self, site: &Site) -> bool {
        !self.0.is_limited() || site.tenant.as_deref() == self.0.tenant()
    }

    /// Checks the host and the target of a website.
    pub async fn check(
        &self,
        host: &str,
        request: &SetSiteRequest,
    ) -> Result<SiteChange, RequestError> {
        let host = parse_host(host).map_err(RequestError::invalid)?;
        let target = parse_target(&request.target).map_err(RequestError::invalid)?;
        self.0.wait_for_latest_writes().await?;
        self.0.check_host(&host, true)?;
        if find_site(&self.all(), &host).is_some_and(|site| !self.may_see(site)) {
            return Err(RequestError::Conflict(
                format!("site {host} belongs to another owner").into(),
            ));
        }
        self.check_target(host, target, request.force).await
    }

    async fn check_target(
        &self,
        host: String,
        target: String,
        force: bool,
    ) -> Result<SiteChange, RequestError> {
        self.targets().follow(&target, &host)?;
        // Within limits, a website serves only own content, also with `force`.
        let unpinned = self
            .targets()
            .check_pin(&target, force && !self.0.is_limited())
            .await?;
        if !force {
            let source = self.0.block_source();
            Targets::check_found(&target, read::stat(&source, &target)).await?;
        }
        Ok(SiteChange {
            is_new: find_site(&self.all(), &host).is_none(),
            host,
            target,
            unpinned,
            force,
            by: String::new(),
            keep: None,
            rollback: None,
        })
    }

    /// Creates a website or changes its target. Without `force`, an invalid `_redirects` is an error.
    pub async fn set(&self, change: SiteChange) -> Result<SiteInfo, RequestError> {
        if !change.force && target_root(&change.target).is_some() {
            self.check_redirects(&change).await?;
        }
        if let Err(error) = self.commit(&change).await {
            // After an error of the cluster, the client can repeat the request.
            if !matches!(error, RequestError::Cluster(_)) {
                self.refuse(&change).await;
            }
            return Err(error);
        }
        let SiteChange { host, target, .. } = change;
        let faults = Faults {
            unpinned: change.unpinned,
            denied: self.targets().is_denied(&target),
        };
        let applied = find_site(&self.all(), &host).cloned();
        // This peer can be slow, or another client has already changed the site again.
        let site = applied.filter(|site| site.target == target);
        let site = site.unwrap_or_else(|| Site {
            host,
            target,
            updated_at: wall_clock(),
            ..Site::default()
        });
        Ok(self.describe(site, faults))
    }

    async fn commit(&self, change: &SiteChange) -> Result<(), RequestError> {
        let (host, target) = (change.host.clone(), change.target.clone());
        if let Some(version) = change.rollback {
            let command = ClaimCommand::RollBack { host, version };
            return self.0.change_owner(command).await;
        }
        if change.keep.is_some() {
            self.require_versions().await?;
        } else if !self.0.has_claims().await? {
            let set = SiteTarget::new(host, Some(target));
            return self.0.change::<Site>(set).await;
        }
        let mut deployment = Deployment::new(host, target);
        deployment.by.clone_from(&change.by);
        (deployment.keep, deployment.needs_pin) = (change.keep.map(u64::from), !change.force);
        self.0.change_owner(ClaimCommand::Deploy(deployment)).await
    }

    /// Releases the upload of a deployment that does not become a version. After an error, the
    /// claim of the upload expires later.
    pub async fn refuse(&self, change: &SiteChange) {
        let Some(root) = target_root(&change.target) else {
            return;
        };
        let owner = Owner::Deployment(change.host.clone());
        let upload = self
            .0
            .read_state(move |state| query::claim(state, &root, &owner));
        if let Ok(Some(_)) = upload.await {
            let command = ClaimCommand::RefuseDeployment(change.host.clone(), root);
            if let Err(error) = self.0.change_owner(command).await {
                tracing::debug!(%error, "failed to end claim of deployment");
            }
        }
    }

    /// Finds a website, after the writes through other peers.
    async fn require(&self, host: &str) -> Result<Site, RequestError> {
        self.0.wait_for_latest_writes().await?;
        self.find(host)
    }

    fn find(&self, host: &str) -> Result<Site, RequestError> {
        let host = parse_host(host).map_err(RequestError::invalid)?;
        self.0.check_host(&host, false)?;
        find_site(&self.all(), &host)
            .filter(|site| self.may_see(site))
            .cloned()
            .ok_or_else(|| {
                let text = format!("site {host} does not exist");
                let hint = "list the sites: `ipfs-cluster-ctl site ls`";
                RequestError::NotFound(Reason::new(text, hint))
            })
    }

    /// Removes a website. Its content stays pinned.
    pub async fn remove(&self, host: &str) -> Result<(), RequestError> {
        let host = self.require(host).await?.host;
        match self.0.is_limited() {
            true => {
                self.0
                    .change_owner(ClaimCommand::RemoveSite { host, unpin: false })
                    .await
            }
            false => self.0.change::<Site>(SiteTarget::new(host, None)).await,
        }
    }

    /// Removes a website, and unpins the versions that nothing else needs.
    pub async fn remove_and_unpin(&self, host: &str) -> Result<(), RequestError> {
        let host = self.require(host).await?.host;
        self.require_versions().await?;
        let command = ClaimCommand::RemoveSite { host, unpin: true };
        self.0.change_owner(command).await
    }

    /// Describes the websites whose content the gateways cannot serve.
    pub(super) async fn problem(&self) -> Option<Cause> {
        let sites = self.all();
        let owners = Vec::from_iter(sites.iter().map(|site| (&*site.host, &*site.target)));
        self.targets().problem("site", &owners).await
    }

    async fn check_redirects(&self, change: &SiteChange) -> Result<(), RequestError> {
        let (source, target) = (self.0.block_source(), &change.target);
        let reason = match timeout(TARGET_TIMEOUT, redirects::check(&source, target)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(cause)) => {
                self.refuse(change).await;
                Reason::new(
                    cause,
                    "correct the file and deploy again; the site is unchanged",
                )
            }
            Err(_) => Reason::new(
                "no peer has _redirects yet",
                "try again; the site is unchanged",
            ),
        };
        Err(RequestError::Conflict(reason))
    }

    fn describe(&self, site: Site, faults: Faults) -> SiteInfo {
        // Behind a reverse proxy, only the configured URL has the public port.
        let public = self.0.settings().gateway.as_deref();
        let public = public.and_then(GatewayPort::of_url);
        let listeners = self.status().listeners.get().into_iter().flatten();
        let best = public.iter().chain(listeners).min_by_key(|at| !at.is_https);
        SiteInfo {
            url: best.map(|at| at.url(&site.host)),
            host: site.host,
            target: site.target,
            previous: site.previous.filter(|_| site.history.count != 1),
            updated_at: site.updated_at.into(),
            unpinned: faults.unpinned,
            denied: faults.denied,
            version: (!site.history.is_empty()).then_some(site.history.live),
            versions: site.history.count,
            tenant: site.tenant,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn site_url_has_scheme_and_port_of_gateway() {
        for (gateway, site) in [
            ("https://gw.test", "https://a.test/"),
            ("https://gw.test:8443/x", "https://a.test:8443/"),
            ("http://[::1]", "http://a.test/"),
            ("http://[::1]:8080", "http://a.test:8080/"),
        ] {
            assert_eq!(GatewayPort::of_url(gateway).unwrap().url("a.test"), site);
        }
    }
}
