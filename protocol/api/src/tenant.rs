//! Tenants in the API, and the selection of one tenant from a backup.

pub use ipfs_cluster_core::tenant::{TenantSettings, TenantState, Usage};
use ipfs_cluster_core::{
    claim::Claim,
    id::Cid,
    limited_token::LimitedToken,
    name::Name,
    records::{
        folder::{Folder, label},
        share::Share,
    },
    site::Site,
    tenant::Tenant,
    token::TokenScope,
    version::Version,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    backup::SavedRecord, claim::OwnerInfo, export::ExportedPin, site::parse_host, time::Time,
};

/// Header with which an administrator acts as a tenant.
pub const TENANT_HEADER: &str = "x-cluster-tenant";
/// Maximum number of the listed uploads of a tenant.
#[doc(hidden)]
pub const LISTED_UPLOADS_MAX: usize = 1000;

/// Tenant with its quotas and its usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TenantInfo {
    /// Unique name.
    pub name: String,
    /// Whether the tenant can send requests.
    pub state: TenantState,
    /// Counters that the quotas limit.
    pub usage: Usage,
    /// Maximum size of the distinct pins in bytes, or `null` without a limit.
    pub max_size: Option<u64>,
    /// Maximum number of pins and versions of sites.
    pub max_pins: u64,
    /// Maximum number of pins that no peer has fetched yet.
    pub max_pending: u64,
    /// Minimum number of copies of new pins. -1: all peers. 0: the default of the peer.
    pub replication_factor_min: i32,
    /// Maximum number of copies of new pins. -1: all peers. 0: the default of the peer.
    pub replication_factor_max: i32,
    /// Hosts of its sites. `*.example.org` stands for all hosts below `example.org`.
    pub domains: Vec<String>,
    /// Number of its tokens that have not expired.
    pub tokens: u64,
    /// Scope of the caller. Only `GET /tenant` contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<TokenScope>,
    /// Public address of a gateway. Only `GET /tenant` contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    /// Warnings for the operator after a change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Up to 1000 uploads that count for the quotas, but have not become a version. Only `GET /tenant?uploads=true` contains them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[doc(hidden)]
    pub uploads: Vec<TenantUpload>,
}

/// Upload for a website or a folder.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TenantUpload {
    /// CID of the content.
    pub cid: Cid,
    /// Host of the website, or name of the folder.
    pub name: String,
    /// Time at which the upload ends unless it becomes a version.
    pub expire_at: Time,
}

impl From<Claim> for TenantUpload {
    fn from(Claim { owner, spec, .. }: Claim) -> Self {
        Self {
            cid: spec.cid,
            name: label(&OwnerInfo::from(&owner).id).to_owned(),
            expire_at: spec.expire_at.unwrap_or_default().into(),
        }
    }
}

impl TenantInfo {
    /// Describes a tenant.
    #[must_use]
    pub fn new(tenant: Tenant, usage: Usage, tokens: u64) -> Self {
        Self {
            name: tenant.name,
            state: tenant.state,
            usage,
            max_size: tenant.max_size,
            max_pins: tenant.max_pins,
            max_pending: tenant.max_pending,
            replication_factor_min: tenant.factors.0,
            replication_factor_max: tenant.factors.1,
            domains: tenant.domains,
            tokens,
            scope: None,
            gateway: None,
            warnings: Vec::new(),
            uploads: Vec::new(),
        }
    }
}

/// Converts a domain of a tenant as people type it: a host, or `*.` and a host.
pub fn parse_domain(text: &str) -> Result<String, String> {
    match text.trim().strip_prefix("*.") {
        Some(host) => Ok(format!("*.{}", parse_host(host)?)),
        None => parse_host(text),
    }
}

impl SavedRecord {
    /// Returns the tenant to which the record belongs.
    #[must_use]
    pub fn tenant(&self) -> Option<String> {
        let tenant = self.decode::<Tenant>().map(|tenant| tenant.name);
        tenant
            .or_else(|| self.decode::<LimitedToken>()?.tenant)
            .or_else(|| self.decode::<Site>()?.tenant)
            .or_else(|| self.decode::<Folder>()?.0.tenant)
            .or_else(|| Some(self.decode::<Share>()?.payer).filter(|payer| !payer.is_empty()))
            .or_else(|| self.decode::<Version>()?.tenant)
            .or_else(|| self.decode::<Name>()?.tenant().map(str::to_owned))
    }
}

impl ExportedPin {
    /// Returns the part of a pin in a backup that belongs to a tenant, without anything of other owners.
    #[must_use]
    pub fn of_tenant(mut self, tenant: &str) -> Option<Self> {
        let pin = &mut self.pin;
        let claims = pin.claims.as_mut()?;
        claims
            .saved
            .retain(|claim| claim.owner.tenant.as_deref() == Some(tenant));
        let newest = claims.saved.iter().max_by_key(|claim| claim.since)?.clone();
        let expiry = claims
            .saved
            .iter()
            .map(|claim| claim.expire_at)
            .reduce(|a, b| a.zip(b).map(|(a, b)| a.max(b)))?;
        claims.count = claims.saved.len() as u64;
        claims.owners = vec![newest.owner];
        pin.replication_factor_min = newest.replication_factor_min;
        pin.replication_factor_max = newest.replication_factor_max;
        (pin.name, pin.metadata, pin.origins) =
            (newest.name, Some(newest.metadata), Some(newest.origins));
        (pin.expire_at, pin.pin_update, pin.shard_size) = (expiry.unwrap_or_default(), None, 0);
        pin.timestamp = newest.since;
        self.requests.clear();
        Some(self)
    }
}
