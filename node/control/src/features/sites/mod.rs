//! Websites of the cluster.
//!
//! Gateways read the table from memory, so websites need neither a quorum nor a read of the state.

pub mod redirects;

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ipfs_cluster_ipfs::read;
use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        site::{SetSiteRequest, SiteInfo, parse_host, parse_target, split_name},
    },
    id::Rev,
    pin::PinMode,
    site::{Site, SiteTarget, target_root},
    state::{StateRead, StoreError, query},
};
use ipfs_cluster_runtime::env::wall_clock;
use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};

use super::Features;
use crate::{
    causes::Cause,
    cluster::{Cluster, ClusterError, RequestError},
};

/// Maximum number of names that lead to the content of a website.
pub const NAME_CHAIN_MAX: usize = 32;
/// Time within which the IPFS node has to find a new target, and to read its `_redirects`.
const TARGET_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// Hosts whose content has no pin, with the examined revision of the state.
    unpinned: Mutex<(Rev, Arc<BTreeSet<String>>)>,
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

    /// Describes all websites.
    pub async fn list(&self) -> Result<Vec<SiteInfo>, ClusterError> {
        let unpinned = self.unpinned().await?;
        let describe = |site: &Site| self.describe(site.clone(), unpinned.contains(&site.host));
        Ok(self.all().iter().map(describe).collect())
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
        if leads_to(&self.all(), &target, &host) {
            let text = format!("invalid target {target}: the name leads back to {host}");
            return Err(RequestError::invalid(text));
        }
        let unpinned = self.check_pin(&target, request.force).await?;
        if !request.force {
            self.check_target(&target).await?;
        }
        let is_new = find_site(&self.all(), &host).is_none();
        Ok(SiteChange {
            host,
            target,
            is_new,
            unpinned,
            force: request.force,
        })
    }

    /// Creates a website or changes its target. Without `force`, an invalid `_redirects` is an error.
    pub async fn set(&self, change: SiteChange) -> Result<SiteInfo, RequestError> {
        let SiteChange { host, target, .. } = change;
        if !change.force && target_root(&target).is_some() {
            self.check_redirects(&target).await?;
        }
        let set = SiteTarget::new(host.clone(), Some(target.clone()));
        self.0.change::<Site>(set).await?;
        let applied = find_site(&self.all(), &host).cloned();
        // This peer can be slow, or another client has already changed the site again.
        let site = applied.filter(|site| site.target == target);
        let site = site.unwrap_or_else(|| Site {
            host,
            target,
            previous: None,
            updated_at: wall_clock(),
            ..Site::default()
        });
        Ok(self.describe(site, change.unpinned))
    }

    /// Removes a website. Its content stays pinned.
    pub async fn remove(&self, host: &str) -> Result<(), RequestError> {
        let host = parse_host(host).map_err(RequestError::invalid)?;
        self.0.wait_for_latest_writes().await?;
        if find_site(&self.all(), &host).is_none() {
            let text = format!("site {host} does not exist");
            let hint = "list the sites: `ipfs-cluster-ctl site ls`";
            return Err(RequestError::NotFound(Reason::new(text, hint)));
        }
        self.0.change::<Site>(SiteTarget::new(host, None)).await
    }

    /// Describes the websites whose content has no pin.
    pub(super) async fn problem(&self) -> Option<Cause> {
        let hosts = self.unpinned().await.ok()?;
        let first = hosts.first()?;
        let sites = match hosts.len() {
            1 => format!("site {first}"),
            n => format!("{n} sites, such as {first},"),
        };
        let message = format!("the content of {sites} is not pinned, so peers may delete it");
        let hint = "pin the target again, or change or remove the site: ipfs-cluster-ctl site ls";
        Some(Cause::new(message, hint))
    }

    /// Returns the hosts whose content has no pin. Reads the state only after a change.
    async fn unpinned(&self) -> Result<Arc<BTreeSet<String>>, ClusterError> {
        if self.all().is_empty() {
            return Ok(Arc::default());
        }
        let store = self.0.consensus().state();
        let rev = store.position().rev;
        let (examined, known) = self.status().unpinned.lock().clone();
        if examined == rev {
            return Ok(known);
        }
        let read = store.read(|state: &dyn StateRead| {
            let mut hosts = BTreeSet::new();
            for site in query::sites(state)? {
                if is_unpinned(state, &site.target)? {
                    hosts.insert(site.host);
                }
            }
            Ok(Arc::new(hosts))
        });
        let hosts = read.await?;
        *self.status().unpinned.lock() = (rev, hosts.clone());
        Ok(hosts)
    }

    /// Returns whether a target starts with a CID that has no recursive pin. Without `force`, this is
    /// an error.
    pub(super) async fn check_pin(&self, target: &str, force: bool) -> Result<bool, RequestError> {
        let path = target.to_owned();
        let unpinned = self
            .0
            .read_state(move |state| is_unpinned(state, &path))
            .await?;
        match target_root(target) {
            Some(root) if unpinned && !force => {
                let hint =
                    format!("use --force, or pin the content: `ipfs-cluster-ctl pin add {root}`");
                Err(refused(target, "the content is not pinned", &hint))
            }
            _ => Ok(unpinned),
        }
    }

    async fn check_target(&self, target: &str) -> Result<(), RequestError> {
        let Some(root) = target_root(target) else {
            return Ok(());
        };
        let refused = |cause: &str, hint: &str| Err(refused(target, cause, hint));
        let source = self.0.ipfs().block_source();
        match timeout(TARGET_TIMEOUT, read::stat(&source, target)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(e)) => {
                let hint = format!("list the content: `ipfs-cluster-ctl ls {root}`");
                refused(&e.to_string(), &hint)
            }
            Err(_) => {
                let hint = format!("find the cause: `ipfs-cluster-ctl pin explain {root}`");
                refused("no peer has the content yet", &hint)
            }
        }
    }

    async fn check_redirects(&self, target: &str) -> Result<(), RequestError> {
        let source = self.0.ipfs().block_source();
        let checked = timeout(TARGET_TIMEOUT, redirects::check(&source, target)).await;
        let checked = checked.unwrap_or_else(|_| Err("no peer has _redirects yet".to_owned()));
        let hint = "correct the file and deploy again; the site is unchanged";
        checked.map_err(|cause| RequestError::Conflict(Reason::new(cause, hint)))
    }

    fn describe(&self, site: Site, unpinned: bool) -> SiteInfo {
        // Behind a reverse proxy, only the configured URL has the public port.
        let public = self.0.settings().gateway.as_deref();
        let public = public.and_then(GatewayPort::of_url);
        let listeners = self.status().listeners.get().into_iter().flatten();
        let best = public.iter().chain(listeners).min_by_key(|at| !at.is_https);
        SiteInfo {
            url: best.map(|at| at.url(&site.host)),
            host: site.host,
            target: site.target,
            previous: site.previous,
            updated_at: site.updated_at.into(),
            unpinned,
        }
    }
}

fn refused(target: &str, cause: &str, hint: &str) -> RequestError {
    RequestError::Conflict(Reason::new(format!("cannot serve {target}: {cause}"), hint))
}

fn is_unpinned(state: &dyn StateRead, target: &str) -> Result<bool, StoreError> {
    let Some(root) = target_root(target) else {
        return Ok(false);
    };
    let pin = query::pin_by_cid(state, &root)?;
    Ok(pin.is_none_or(|pin| pin.spec.mode != PinMode::Recursive))
}

/// Returns whether a target names a host, directly or through other websites.
fn leads_to(sites: &[Site], target: &str, host: &str) -> bool {
    let names = std::iter::successors(split_name(target), |(name, _)| {
        split_name(&find_site(sites, name)?.target)
    });
    names.take(NAME_CHAIN_MAX).any(|(name, _)| name == host)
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
