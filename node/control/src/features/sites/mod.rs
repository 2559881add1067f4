//! Websites of the cluster.
//!
//! Gateways read the table from memory, so websites need neither a quorum nor a read of the state.
//! [`files`] decides the response to a visitor, with the rules of [`redirects`] and [`headers`].

pub mod files;
pub mod headers;
mod health;
mod history;
mod netlify;
pub mod pattern;
mod previews;
pub mod redirects;
mod rule_file;

use std::{
    collections::BTreeMap,
    num::NonZeroU64,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ipfs_cluster_ipfs::{IpfsError, read};
use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        site::{PreviewInfo, SetSiteRequest, SiteInfo, SiteProblem, parse_host, parse_target},
    },
    claim::{ClaimCommand, Deployment, Owner},
    id::Cid,
    site::{Preview, Site, SiteTarget, target_root},
    state::query,
};
use ipfs_cluster_runtime::{env::wall_clock, worker::Tasks};
use tokio::{sync::watch, time::timeout};

use self::{files::Files, redirects::Dialect};
use super::{
    Features,
    names::SearchScope,
    targets::{Faults, TARGET_TIMEOUT, Targets},
};
use crate::{
    causes::Finding,
    cluster::{Cluster, ClusterError, RequestError},
};

/// Maximum number of names that lead to the content of a website.
pub const NAME_CHAIN_MAX: usize = 32;
/// Time for which the response to a change waits for the health of the website.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Result of [`Sites::check`].
#[derive(Debug)]
pub struct SiteChange {
    host: String,
    /// Path of the new content.
    pub target: String,
    /// Whether no website has the host yet.
    pub is_new: bool,
    force: bool,
    by: String,
    message: String,
    keep: Option<NonZeroU64>,
    /// Number of the existing version that becomes live.
    rollback: Option<u64>,
    preview: Option<Preview>,
}

impl SiteChange {
    /// Returns the host of the upload, which a preview shares with its website.
    fn site(&self) -> &str {
        self.preview
            .as_ref()
            .map_or(&self.host, |preview| &preview.of)
    }

    /// Names the token or user that the history shows.
    #[must_use]
    pub fn by(self, user: Option<&str>) -> Self {
        let by = user.unwrap_or_default().to_owned();
        Self { by, ..self }
    }

    /// Describes the new version in the history.
    #[doc(hidden)]
    #[must_use]
    pub fn message(self, message: String) -> Self {
        Self { message, ..self }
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
    gateway: OnceLock<GatewaySettings>,
    checks: health::Checks,
}

/// Settings of the gateway that decide whether it can serve a website.
#[derive(Debug)]
struct GatewaySettings {
    /// Host names whose subdomains contain CIDs.
    hosts: Vec<String>,
    scope: SearchScope,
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

    /// Records the own host names of the gateway, and where it finds content.
    pub fn set_gateway_settings(&self, hosts: Vec<String>, scope: SearchScope) {
        self.status()
            .gateway
            .get_or_init(|| GatewaySettings { hosts, scope });
    }

    /// Starts the checks of the websites.
    pub fn start(&self, workers: &mut Tasks) {
        workers.spawn("site checks", self.clone().run_checks());
    }

    fn targets(&self) -> Targets<'_> {
        Targets(&self.0)
    }

    /// Describes all websites with their previews.
    pub async fn list(&self) -> Result<Vec<SiteInfo>, ClusterError> {
        let all = self.all();
        self.describe(&Vec::from_iter(
            all.iter().filter(|site| self.may_see(site)),
        ))
        .await
    }

    /// Describes one website with its previews, also without a quorum.
    pub async fn get(&self, host: &str) -> Result<SiteInfo, RequestError> {
        let site = self.find(host)?;
        Ok(self.describe_one(site).await?)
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
        self.targets()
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
            force,
            by: String::new(),
            message: String::new(),
            keep: None,
            rollback: None,
            preview: None,
        })
    }

    /// Creates a website or changes its target. Without `force`, invalid rules are an error, and so is an upload
    /// without a front page.
    pub async fn set(&self, change: SiteChange) -> Result<SiteInfo, RequestError> {
        let mut warnings = Vec::new();
        if !change.force && target_root(&change.target).is_some() {
            warnings = Box::pin(self.check_files(&change)).await?;
        }
        if let Err(error) = self.commit(&change).await {
            // After an error of the cluster, the client can repeat the request. The website and its other
            // previews share the upload of a preview, and may still accept it.
            if !matches!(error, RequestError::Cluster(_)) && change.preview.is_none() {
                self.refuse(&change).await;
            }
            return Err(error);
        }
        let SiteChange { host, target, .. } = change;
        let applied = find_site(&self.all(), &host).cloned();
        // This peer can be slow, or another client has already changed the site again.
        let site = applied.filter(|site| site.target == target);
        let site = site.unwrap_or_else(|| Site {
            host,
            target,
            updated_at: wall_clock(),
            ..Site::default()
        });
        // The change is committed, so the client must not get an error.
        if !change.force {
            Box::pin(self.wait_for_recount(&site)).await;
        }
        let _ = timeout(FIRST_CHECK_TIMEOUT, self.check_health(&site)).await;
        let lost_message = Box::pin(self.lost_message(&site, &change.message)).await;
        let described = Box::pin(self.describe_one(site.clone())).await;
        let mut described =
            described.unwrap_or_else(|_| self.describe_row(&site, Faults::default()));
        // A peer with Kubo checks no health.
        if described.health.warnings.is_empty() {
            described.health.warnings = warnings;
        }
        described.health.warnings.extend(lost_message);
        Ok(described)
    }

    async fn commit(&self, change: &SiteChange) -> Result<(), RequestError> {
        let (host, target) = (change.host.clone(), change.target.clone());
        if let Some(version) = change.rollback {
            let command = ClaimCommand::RollBack { host, version };
            return self.0.change_owner(command).await;
        }
        if change.keep.is_some() || change.preview.is_some() {
            self.require_versions().await?;
        } else if !self.0.has_claims().await? {
            let set = SiteTarget::new(host, Some(target));
            return self.0.change::<Site>(set).await;
        }
        let mut deployment = Deployment::new(host, target);
        deployment.by.clone_from(&change.by);
        if self.has_messages().await? {
            deployment.message.clone_from(&change.message);
        }
        deployment.preview.clone_from(&change.preview);
        (deployment.keep, deployment.needs_pin) = (change.keep.map(u64::from), !change.force);
        self.0.change_owner(ClaimCommand::Deploy(deployment)).await
    }

    /// Releases the upload of a deployment that does not become a version. After an error, the
    /// claim of the upload expires later.
    pub async fn refuse(&self, change: &SiteChange) {
        if let Some(root) = self.upload_of(change).await {
            let command = ClaimCommand::RefuseDeployment(change.site().to_owned(), root);
            if let Err(error) = self.0.change_owner(command).await {
                tracing::debug!(%error, "failed to end claim of deployment");
            }
        }
    }

    /// Returns the root of the target if a client has uploaded it for this website.
    async fn upload_of(&self, change: &SiteChange) -> Option<Cid> {
        let (root, owner) = (
            target_root(&change.target)?,
            Owner::Deployment(change.site().to_owned()),
        );
        let upload = self
            .0
            .read_state(move |state| query::claim(state, &root, &owner));
        upload.await.ok()?.map(|_| root)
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
    pub(super) async fn problem(&self) -> Option<Finding> {
        let sites = self.all();
        let owners = Vec::from_iter(sites.iter().map(|site| (&*site.host, &*site.target)));
        self.targets().problem("site", &owners).await
    }

    /// Returns the warnings about the rules.
    async fn check_files(&self, change: &SiteChange) -> Result<Vec<String>, RequestError> {
        let (source, mut warnings) = (self.0.block_source(), Vec::new());
        let files = Files::new(&source, &change.target);
        let check = async {
            let rules = files.rules(Dialect::Site).await?;
            warnings = rules.errors.warnings();
            if !rules.errors.is_empty() {
                return Ok(Some(SiteProblem::new(
                    rules.errors.to_string(),
                    "correct the file and deploy again",
                )));
            }
            if self.upload_of(change).await.is_none() {
                return Ok(None);
            }
            Ok(health::front_page_problem(
                &files.follow(&rules, &change.host, "/").await?,
            ))
        };
        let checked = timeout(TARGET_TIMEOUT, check).await;
        let problem = match checked {
            Ok(Ok(None)) => return Ok(warnings),
            Ok(Ok(Some(problem))) => {
                self.refuse(change).await;
                problem
            }
            Ok(Err(denied @ IpfsError::Denied { .. })) => {
                self.refuse(change).await;
                return Err(denied.into());
            }
            Ok(Err(_)) | Err(_) => {
                SiteProblem::new("no peer has the rules and the front page yet", "try again")
            }
        };
        Err(RequestError::Conflict(Reason::new(
            problem.message,
            format!("{}; the site is unchanged", problem.hint),
        )))
    }

    /// Describes a website with its previews. A preview appears as a website.
    async fn describe_one(&self, mut site: Site) -> Result<SiteInfo, ClusterError> {
        let all = self.all();
        site.preview = None;
        let previews = all.iter().filter(|other| other.is_preview_of(&site.host));
        let mut described = self
            .describe(&Vec::from_iter(previews.chain([&site])))
            .await?;
        Ok(described
            .pop()
            .unwrap_or_else(|| self.describe_row(&site, Faults::default())))
    }

    /// Describes websites. The previews among them become part of their websites.
    async fn describe(&self, sites: &[&Site]) -> Result<Vec<SiteInfo>, ClusterError> {
        let (mut described, mut previews) = (Vec::new(), BTreeMap::<&str, Vec<PreviewInfo>>::new());
        for (site, faults) in sites.iter().zip(self.content_faults(sites).await?) {
            let mut info = self.describe_row(site, faults);
            // A restored website has had no switch yet.
            if info.previous.is_none() && site.history.count > 1 {
                info.previous = self.find_version(site, None).await?.map(|it| it.target);
            }
            match &site.preview {
                None => described.push(info),
                Some(_) if site.has_ended(wall_clock()) => {}
                Some(preview) => previews
                    .entry(&preview.of)
                    .or_default()
                    .push(PreviewInfo::new(preview.clone(), info)),
            }
        }
        for site in &mut described {
            site.previews = previews.remove(site.host.as_str()).unwrap_or_default();
        }
        Ok(described)
    }

    fn describe_row(&self, site: &Site, faults: Faults) -> SiteInfo {
        // Behind a reverse proxy, only the configured URL has the public port.
        let public = self.0.settings().gateway.as_deref();
        let public = public.and_then(GatewayPort::of_url);
        let listeners = self.status().listeners.get().into_iter().flatten();
        let best = public.iter().chain(listeners).min_by_key(|at| !at.is_https);
        SiteInfo {
            url: best.map(|at| at.url(&site.host)),
            host: site.host.clone(),
            target: site.target.clone(),
            previous: site.previous.clone().filter(|_| site.history.count != 1),
            updated_at: site.updated_at.into(),
            unpinned: faults.unpinned && target_root(&site.target).is_some(),
            denied: self.targets().is_denied(&site.target),
            version: (!site.history.is_empty()).then_some(site.history.live),
            versions: site.history.count,
            tenant: site.tenant.clone(),
            health: self.health(site, faults),
            certificate: Features::of(&self.0).https.site_certificate(&site.host),
            previews: Vec::new(),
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
