//! Creates, changes, lists and removes tenants, and reports their usage.

use std::{collections::BTreeMap, time::Duration};

use ipfs_cluster_protocol::{
    api::{
        hint::Reason,
        overview::ProblemCode,
        tenant::{LISTED_UPLOADS_MAX, TenantInfo, TenantUpload, parse_domain},
    },
    command::Command,
    limited_token::LimitedToken,
    pin::Replication,
    rpc::{TenantWrite, WriteRequest},
    state::{StateRead, query},
    tenant::{self, Tenant, TenantAction, TenantChange, TenantSettings, TenantState},
};
use ipfs_cluster_runtime::metrics::Metric;
use tokio::time::timeout;

use crate::{
    causes::Finding,
    cluster::{Cluster, ClusterError, RequestError},
};

/// Interval at which a peer reads the usage for its metrics, and the leader looks for removals.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const ADD_LOGIN: &str =
    "set basic_auth_credentials in the section api of service.json, and restart the peer";

impl Cluster {
    /// Describes all tenants in the order of their names, also without a quorum.
    pub async fn tenants(&self) -> Result<Vec<TenantInfo>, ClusterError> {
        let tenants = self
            .records::<Tenant>()
            .borrow()
            .values()
            .cloned()
            .collect();
        self.describe_tenants(tenants).await
    }

    /// Describes one tenant.
    pub async fn tenant_info(&self, name: &str) -> Result<TenantInfo, RequestError> {
        let found = self
            .describe_tenants(Vec::from_iter(self.find_tenant(name)))
            .await?
            .pop();
        let mut info = found.ok_or_else(|| tenant::unknown(name))?;
        info.gateway = self
            .0
            .settings
            .gateway
            .clone()
            .filter(|_| self.is_limited());
        Ok(info)
    }

    /// Lists uploads of a tenant that have not become a version.
    #[doc(hidden)]
    pub async fn tenant_uploads(&self, name: &str) -> Result<Vec<TenantUpload>, ClusterError> {
        let name = name.to_owned();
        let found =
            self.read_state(move |state| query::tenant_uploads(state, &name, LISTED_UPLOADS_MAX));
        Ok(found.await?.into_iter().map(Into::into).collect())
    }

    async fn describe_tenants(
        &self,
        tenants: Vec<Tenant>,
    ) -> Result<Vec<TenantInfo>, ClusterError> {
        let (tokens, now) = (self.records::<LimitedToken>().borrow().clone(), self.now());
        self.read_state(move |state: &dyn StateRead| {
            let mut counts =
                BTreeMap::from_iter(tenants.iter().map(|tenant| (tenant.name.as_str(), 0)));
            let valid = tokens
                .values()
                .filter(|limited| limited.token.expires_at.is_none_or(|end| now < end));
            for name in valid.filter_map(|token| token.tenant.as_deref()) {
                counts.entry(name).and_modify(|count| *count += 1);
            }
            let describe = |tenant: &Tenant| {
                let tokens = counts.get(tenant.name.as_str()).copied().unwrap_or(0);
                Ok(TenantInfo::new(
                    tenant.clone(),
                    query::tenant_usage(state, &tenant.name)?,
                    tokens,
                ))
            };
            tenants.iter().map(describe).collect()
        })
        .await
    }

    /// Creates or changes a tenant.
    pub async fn set_tenant(
        &self,
        name: &str,
        mut settings: TenantSettings,
    ) -> Result<TenantInfo, RequestError> {
        tenant::check_name(name).map_err(RequestError::invalid)?;
        for domain in settings
            .add_domains
            .iter_mut()
            .chain(&mut settings.remove_domains)
        {
            *domain = parse_domain(domain).map_err(RequestError::invalid)?;
        }
        self.wait_for_latest_writes().await?;
        let old = self.find_tenant(name);
        let known = old.as_ref().map_or(&[][..], |old| &old.domains);
        if let Some(domain) = settings
            .remove_domains
            .iter()
            .find(|domain| old.is_some() && !known.contains(domain))
        {
            return Err(RequestError::NotFound(Reason::new(
                format!("tenant {name:?} has no domain {domain}"),
                format!("list the domains: `ipfs-cluster-ctl tenant show {name}`"),
            )));
        }
        let (min, max) = old.as_ref().map_or((0, 0), |old| old.factors);
        let factors = (
            settings.replication_factor_min.unwrap_or(min),
            settings.replication_factor_max.unwrap_or(max),
        );
        if factors != (min, max) {
            let checked = Replication::with_defaults(
                factors.0,
                factors.1,
                self.0.settings.default_replication,
            );
            checked.map_err(|e| self.replication_error(e, factors))?;
        }
        self.change::<Tenant>(TenantChange::Set(name.to_owned(), settings))
            .await?;
        let mut info = self.tenant_info(name).await?;
        if old.is_none() {
            let warn = |api| {
                format!(
                    "the {api} has no login, so its clients can act as the operator; {ADD_LOGIN}"
                )
            };
            info.warnings = self.0.tenants.open_apis.lock().keys().map(warn).collect();
        }
        Ok(info)
    }

    /// Removes a tenant with its tokens. With `purge`, the leader also removes its content, which can
    /// continue after the return.
    pub async fn remove_tenant(&self, name: &str, purge: bool) -> Result<(), RequestError> {
        tenant::check_name(name).map_err(RequestError::invalid)?;
        let remove = TenantWrite::Action(TenantAction::Remove { purge });
        self.change_any(WriteRequest::Tenant(name.to_owned(), Box::new(remove)))
            .await
    }

    /// Records that an API of this peer has no login. `is_public` tells whether other machines reach it.
    pub fn add_open_api(&self, name: &'static str, is_public: bool) {
        self.0.tenants.open_apis.lock().insert(name, is_public);
    }

    /// Follows the tenants until the peer stops: their usage, their removal, and APIs that bypass them.
    pub async fn run_tenants(self) {
        let has_kubo = !self.0.ipfs.has_member_source();
        self.0.monitor.report(|report| report.has_kubo = has_kubo);
        let mut changes = self.records::<Tenant>();
        loop {
            let tenants = changes.borrow_and_update().clone();
            let public = self
                .0
                .tenants
                .open_apis
                .lock()
                .iter()
                .find(|(_, is_public)| **is_public)
                .map(|(api, _)| *api);
            let problem = public.filter(|_| !tenants.is_empty()).map(|api| {
                Finding::new(format!("the cluster has tenants, but other machines reach the {api} without a login"), ADD_LOGIN)
            });
            self.problems().set(ProblemCode::OpenApi, problem);
            if tenants.is_empty() {
                self.0.tenants.usage.lock().clear();
                if changes.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
                continue;
            }
            let removed = tenants
                .values()
                .filter(|tenant| tenant.state == TenantState::Removing);
            let removed = Vec::from_iter(removed.map(|tenant| tenant.name.clone()));
            drop(tenants);
            // The time limit keeps the metrics current during a long removal.
            let _ = timeout(CHECK_INTERVAL, async {
                self.continue_removals(removed).await;
                std::future::pending::<()>().await;
            })
            .await;
            if let Ok(usage) = self.tenants().await {
                *self.0.tenants.usage.lock() = usage;
            }
        }
    }

    async fn continue_removals(&self, names: Vec<String>) {
        for name in names {
            let is_due = || {
                self.find_tenant(&name)
                    .is_some_and(|tenant| tenant.state == TenantState::Removing)
            };
            while self.is_leader() && is_due() {
                let command = Command::Tenant(name.clone(), TenantAction::ContinueRemoval);
                if let Err(error) = self.0.leader.propose_internal(command).await {
                    tracing::debug!(tenant = name, %error, "failed to continue removal of tenant");
                    break;
                }
            }
        }
    }

    pub(in crate::cluster) fn tenant_metrics(&self) -> Vec<Metric> {
        let tenants = self.0.tenants.usage.lock();
        let gauges = |name, help, value: fn(&TenantInfo) -> Option<u64>| {
            let values = tenants
                .iter()
                .filter_map(|tenant| Some((tenant.name.clone(), value(tenant)?)));
            Metric::named_gauges(name, help, "tenant", values)
        };
        vec![
            gauges(
                "ipfscluster_tenant_pins",
                "Pins and versions of sites of a tenant",
                |t| Some(t.usage.pins),
            ),
            gauges(
                "ipfscluster_tenant_bytes",
                "Size of the distinct pins of a tenant",
                |t| Some(t.usage.bytes),
            ),
            gauges(
                "ipfscluster_tenant_pending",
                "Pins of a tenant that no peer has fetched yet",
                |t| Some(t.usage.pending),
            ),
            gauges(
                "ipfscluster_tenant_max_pins",
                "Quota for the pins of a tenant",
                |t| Some(t.max_pins),
            ),
            gauges(
                "ipfscluster_tenant_max_bytes",
                "Quota for the size of the pins of a tenant",
                |t| t.max_size,
            ),
        ]
    }
}
