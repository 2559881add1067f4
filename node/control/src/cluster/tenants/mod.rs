//! Tenants, and the limits within which a [`Cluster`] acts for them.
//!
//! The servers call the same operations for all clients, on a handle from [`Cluster::limited`]. `writes`
//! converts the writes of such a handle, and `reads` shows it only its own pins.
//!
//! **Invariant:** a limited handle refuses each write that `writes` does not name.

mod admin;
mod reads;
mod writes;

use std::{collections::BTreeMap, sync::Arc};

use ipfs_cluster_ipfs::BlockSource;
use ipfs_cluster_protocol::{
    api::tenant::TenantInfo,
    limited_token::LimitedToken,
    site::target_root,
    tenant::{Refusal, Tenant},
};
use parking_lot::Mutex;

pub(super) use self::reads::{SeenPin, hide_errors};
use super::{Cluster, ClusterError};

/// Maximum number of requests of one tenant that a peer serves at a time.
const CONCURRENT_REQUESTS_MAX: usize = 64;

/// Returns whether a path has a name with which Kubo can reach another root.
pub(crate) fn leaves_root(path: &str) -> bool {
    path.split('/').any(|name| name == "..")
}

/// Limits of a client. Without any, it acts as the operator.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Tenant as which the client acts.
    pub tenant: Option<String>,
    /// Only website to which the client deploys.
    pub site: Option<String>,
}

impl From<&LimitedToken> for Limits {
    fn from(token: &LimitedToken) -> Self {
        Self {
            tenant: token.tenant.clone(),
            site: token.site.clone(),
        }
    }
}

/// Facts about the tenants that only this peer knows.
#[derive(Debug, Default)]
pub(super) struct TenantStatus {
    /// Numbers of the running requests.
    requests: Arc<Mutex<BTreeMap<String, usize>>>,
    /// Latest usage, for the metrics.
    usage: Mutex<Vec<TenantInfo>>,
    /// APIs without a login, and whether other machines reach them.
    open_apis: Mutex<BTreeMap<&'static str, bool>>,
}

/// Place among the concurrent requests of a tenant. Dropping the value frees it.
#[derive(Debug)]
pub struct RequestPlace {
    tenant: String,
    requests: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl Drop for RequestPlace {
    fn drop(&mut self) {
        let mut requests = self.requests.lock();
        if let Some(running @ 2..) = requests.get_mut(&self.tenant) {
            *running -= 1;
        } else {
            requests.remove(&self.tenant);
        }
    }
}

impl Cluster {
    /// Returns the same operations within limits.
    #[must_use]
    pub fn limited(&self, limits: &Limits) -> Self {
        let is_limited = *limits != Limits::default();
        Self(
            self.0.clone(),
            is_limited.then(|| Arc::new(limits.clone())),
            self.2.clone(),
        )
    }

    /// Names the token or user for which this handle acts. The trash records it.
    #[doc(hidden)]
    #[must_use]
    pub fn used_by(mut self, user: Option<&str>) -> Self {
        self.2.user = user.map(Arc::from);
        self
    }

    /// Returns the tenant for which this handle acts.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.1.as_ref()?.tenant.as_deref()
    }

    /// Returns the only website to which this handle deploys.
    #[must_use]
    pub fn only_site(&self) -> Option<&str> {
        self.1.as_ref()?.site.as_deref()
    }

    /// Returns whether this handle acts for a tenant or for one website.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        self.1.is_some()
    }

    /// Returns the settings of a tenant, also without a quorum.
    #[must_use]
    pub fn find_tenant(&self, name: &str) -> Option<Tenant> {
        self.records::<Tenant>().borrow().get(name).cloned()
    }

    /// Returns the settings of the tenant for which this handle acts.
    fn own_tenant(&self) -> Result<Option<Tenant>, Refusal> {
        let find = |name| {
            self.find_tenant(name)
                .ok_or_else(|| Refusal::Denied(format!("tenant {name:?} does not exist")))
        };
        self.tenant().map(find).transpose()
    }

    /// Counts a running request of a tenant. Returns `None` if the tenant has too many.
    #[must_use]
    pub fn start_request(&self, tenant: &str) -> Option<RequestPlace> {
        self.start_request_of(tenant, CONCURRENT_REQUESTS_MAX)
    }

    pub(in crate::cluster) fn start_request_of(
        &self,
        tenant: &str,
        max: usize,
    ) -> Option<RequestPlace> {
        let requests = self.0.tenants.requests.clone();
        match requests.lock().entry(tenant.to_owned()).or_default() {
            running if *running >= max => return None,
            running => *running += 1,
        }
        Some(RequestPlace {
            tenant: tenant.to_owned(),
            requests,
        })
    }

    /// Fails unless this handle may use a host. A tenant needs its domain only to deploy.
    pub(crate) fn check_host(&self, host: &str, deploys: bool) -> Result<(), Refusal> {
        if let Some(own) = self.only_site().filter(|own| *own != host) {
            return Err(Refusal::Denied(format!(
                "the token is only for the site {own}"
            )));
        }
        let tenant = self.own_tenant()?.filter(|_| deploys);
        tenant.map_or(Ok(()), |tenant| tenant.check_domain(host))
    }

    /// Returns the blocks for a client that reads below a path. Within limits, these are only blocks that
    /// the cluster has, because no quota would count the others.
    pub async fn content_source(&self, path: &str) -> Result<Arc<dyn BlockSource>, ClusterError> {
        let ipfs = &self.0.ipfs;
        if !self.is_limited() {
            return Ok(ipfs.client_source());
        }
        if self.must_not_search() {
            let own = match target_root(&path.replacen("/ipld/", "/ipfs/", 1)) {
                Some(root) => self.seen_pin(root).await?,
                None => None,
            };
            if own.is_none_or(|own| own.pin.spec.needs_size()) || leaves_root(path) {
                let text =
                    "with Kubo, tenants read only below their own pins, after these are fetched";
                return Err(Refusal::Denied(text.to_owned()).into());
            }
        }
        Ok(ipfs.member_source())
    }

    /// Returns whether a search for a missing block could fetch content that no quota counts.
    #[must_use]
    pub fn must_not_search(&self) -> bool {
        self.is_limited() && !self.0.ipfs.has_member_source()
    }

    /// Returns the blocks for a check of a write: all that the node finds, or within limits those of the
    /// members.
    #[must_use]
    pub fn block_source(&self) -> Arc<dyn BlockSource> {
        match self.is_limited() {
            true => self.0.ipfs.member_source(),
            false => self.0.ipfs.block_source(),
        }
    }
}
