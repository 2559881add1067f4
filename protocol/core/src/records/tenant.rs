//! Tenants: users of the cluster with their own pins, sites, names, tokens and quotas.
//!
//! The record has the settings. The pins of a tenant are [claims](crate::claim), and its [`Usage`]
//! has a row of its own, because both change with each write.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CommandError, Record, Rows, folder::split_key, share::Share};
use crate::{
    claim::ClaimCommand,
    command::{IfRev, LEVEL_FOLDERS, LEVEL_LINKS, LEVEL_TENANTS, Rejection},
    id::{Cid, PeerId},
    limits::{HOST_BYTES_MAX, TENANT_NAME_BYTES_MAX, TENANT_SITES_MAX, TENANTS_MAX},
    name::NameChange,
    pin::{PinSpec, is_default},
    request::{PinRequestId, PinRequestKey},
    time::Timestamp,
    units::{format_count, format_size},
};

/// Returns the arguments with which `ipfs-cluster-ctl` runs a command for a tenant, or else for the caller.
#[doc(hidden)]
#[must_use]
pub fn command_of(tenant: Option<&str>, command: &str) -> String {
    match tenant {
        Some(name) => format!("--tenant {name} {command}"),
        None => command.to_owned(),
    }
}

/// Tenant as the state contains it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Tenant {
    /// Unique name, see [`check_name`].
    #[serde(rename = "n")]
    pub name: String,
    /// Quota for [`Usage::bytes`].
    #[serde(rename = "z")]
    pub max_size: Option<u64>,
    /// Quota for [`Usage::pins`].
    #[serde(rename = "p")]
    pub max_pins: u64,
    /// Quota for [`Usage::pending`].
    #[serde(rename = "w")]
    pub max_pending: u64,
    /// Replication factors of new pins. 0 stands for the default of the peer.
    #[serde(rename = "f")]
    pub factors: (i32, i32),
    /// Hosts of its websites. `*.example.org` stands for all hosts below `example.org`.
    #[serde(rename = "d")]
    pub domains: Vec<String>,
    /// Whether the tenant can send requests.
    #[serde(rename = "s")]
    pub state: TenantState,
    /// Whether a restore of its content has created the tenant, and the settings have yet to follow.
    #[serde(rename = "i")]
    pub is_implicit: bool,
}

/// State of a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum TenantState {
    /// The tenant can send requests.
    Active,
    /// The cluster refuses the tokens of the tenant, and keeps its content.
    Suspended,
    /// The leader removes the content of the tenant, and then the tenant.
    Removing,
}

/// Changes of a tenant. Absent settings stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TenantSettings {
    /// Maximum size of the distinct pins in bytes. By default, the size is unlimited.
    pub max_size: Option<u64>,
    /// Whether to remove the limit of the size.
    pub unlimited_size: bool,
    /// Maximum number of pins and versions of sites. The default is 1 million.
    pub max_pins: Option<u64>,
    /// Maximum number of pins that no peer has fetched yet. The default is 1000.
    pub max_pending: Option<u64>,
    /// Minimum number of copies of later pins. -1: all peers. 0: the default of the peer.
    pub replication_factor_min: Option<i32>,
    /// Maximum number of copies of later pins. -1: all peers. 0: the default of the peer.
    pub replication_factor_max: Option<i32>,
    /// Further hosts for sites, such as `example.org` or `*.example.org`.
    pub add_domains: Vec<String>,
    /// Domains that the tenant loses. Its sites there stay.
    pub remove_domains: Vec<String>,
    /// Whether the cluster refuses the tokens of the tenant.
    pub suspended: Option<bool>,
    /// Condition: `false` only creates the tenant, `true` only changes it.
    pub exists: Option<bool>,
}

/// Change of the tenants. [`TenantAction::Remove`] removes one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TenantChange {
    /// Creates or changes the tenant with this name.
    #[serde(rename = "s")]
    Set(String, TenantSettings),
    /// Brings back a tenant of a backup.
    #[serde(rename = "r")]
    Restore(Tenant),
}

/// Counters that the quotas of a tenant limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Usage {
    /// Number of the pins, versions of sites, and other claims.
    pub pins: u64,
    /// Size of the distinct pins in bytes, once and not per copy.
    pub bytes: u64,
    /// Number of the distinct pins that no peer has fetched yet.
    pub pending: u64,
    /// Bytes that do not count, because pins share them with earlier versions. Absent if 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: u64,
    /// Part of `bytes` that belongs to unfinished uploads. Absent if 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub leased: u64,
}

/// Bytes of the unfinished uploads of a tenant through one peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[doc(hidden)]
pub struct Lease {
    pub tenant: String,
    pub peer: PeerId,
    pub bytes: u64,
}

impl Lease {
    /// First byte of the keys in the table of the usage. No name of a tenant has it.
    pub(crate) const PREFIX: u8 = 0;

    pub(crate) fn key(&self) -> Vec<u8> {
        [
            &[Self::PREFIX],
            self.peer.as_bytes(),
            self.tenant.as_bytes(),
        ]
        .concat()
    }
}

impl Usage {
    /// Usage by one claim on content for which the tenant already pays.
    pub(crate) const CLAIM: Self = Self {
        pins: 1,
        bytes: 0,
        pending: 0,
        shared: 0,
        leased: 0,
    };

    /// Returns the usage by the content of a pin, without its claims. `None` is a new pin.
    pub(crate) fn of_content(spec: Option<&PinSpec>) -> Self {
        match spec.filter(|spec| !spec.needs_size()) {
            Some(spec) => Self {
                bytes: spec.size,
                ..Self::default()
            },
            None => Self {
                pending: 1,
                ..Self::default()
            },
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            pins: with(self.pins, other.pins),
            bytes: with(self.bytes, other.bytes),
            pending: with(self.pending, other.pending),
            ..self
        }
    }
}

/// Start of the text of [`Refusal::Quota`], by which clients recognize it.
#[doc(hidden)]
pub const QUOTA_EXCEEDED: &str = "quota exceeded: ";

/// Reason why the cluster refuses a request of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Refusal {
    /// The size or the number of pins would exceed its quota.
    #[error("{QUOTA_EXCEEDED}{0}; remove pins or ask the operator")]
    Quota(String),
    /// Too many pins wait for their content.
    #[error("too many pending pins: {0}; wait, or remove unavailable pins")]
    Pending(String),
    /// The tenant lacks the right.
    #[error("access denied: {0}")]
    Denied(String),
    /// Only the operator can use an option.
    #[error("invalid option: {0}")]
    Option(String),
    /// Too many requests run at the same time. The log never contains this refusal.
    #[doc(hidden)]
    #[error("too many requests: {0}; try again later")]
    Busy(String),
}

impl From<Refusal> for CommandError {
    fn from(refusal: Refusal) -> Self {
        Rejection::Tenant(refusal).into()
    }
}

/// Write of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum TenantAction {
    /// Claims a CID, if the quotas permit it.
    Pin {
        /// Requested pin.
        #[serde(rename = "p")]
        pin: Box<WantedPin>,
        /// Selected peers. The present holders stay.
        #[serde(rename = "a")]
        allocations: Vec<PeerId>,
        /// Revision of the pin for which the leader selected the peers.
        #[serde(rename = "i")]
        if_rev: IfRev,
        /// Whether the pin gets a new revision in any case, so that its holders try again.
        #[serde(rename = "r")]
        retries: bool,
    },
    /// Removes a request, or all requests of the tenant for a CID.
    Unpin(PinRequestKey),
    /// Runs a command for a website or a name of the tenant.
    Claim(ClaimCommand),
    /// Changes a name of the tenant.
    Name(PeerId, NameChange),
    /// Removes the tokens of the tenant, a part of its content, and at last the tenant. The leader
    /// repeats the command while the state is [`TenantState::Removing`].
    Remove {
        /// Whether the tenant may still have content.
        #[serde(rename = "p")]
        purge: bool,
    },
    /// Continues the removal of the tenant. Has no effect on a new tenant with the same name.
    ContinueRemoval,
}

impl TenantAction {
    /// Returns the feature level that this action requires.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        match self {
            Self::Claim(command) => command.feature_level().max(LEVEL_TENANTS),
            Self::Pin { pin, .. } => pin.feature_level(),
            _ => LEVEL_TENANTS,
        }
    }

    /// Returns the CID that the action pins.
    #[must_use]
    pub fn pinned_cid(&self) -> Option<&Cid> {
        match self {
            Self::Pin { pin, .. } => Some(&pin.spec.cid),
            Self::Claim(ClaimCommand::Edit(cid, ..)) => Some(cid),
            _ => None,
        }
    }
}

/// Pin that a tenant requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct WantedPin {
    /// Options, with the factors of the tenant.
    #[serde(rename = "s")]
    pub spec: PinSpec,
    /// ID of a further request. Without one, the pin replaces the tenant's earlier such pin of its CID.
    #[serde(rename = "d")]
    pub id: Option<PinRequestId>,
    /// Requests that end. Their content stays until the new pin has its copies.
    #[serde(rename = "w")]
    pub replaces: Option<PinRequestKey>,
    /// Host of the website, if the pin is the upload of a deployment and no request.
    #[serde(rename = "h")]
    pub deploys_to: Option<String>,
    /// Bytes that the upload shares with another pin of the tenant.
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub share: Option<Box<Share>>,
    /// Upload link that this pin uses up.
    #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub link: Option<LinkUse>,
}

/// Use of an upload link. The times come from the origin, because one wrong clock can move the log time for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[doc(hidden)]
pub struct LinkUse {
    #[serde(rename = "i")]
    pub id: u64,
    /// Time after which no peer accepts the link.
    #[serde(rename = "u")]
    pub kept_until: Timestamp,
    /// Time that has surely come.
    #[serde(rename = "t")]
    pub now: Timestamp,
}

impl LinkUse {
    /// First byte of the keys in the table of the usage. No name of a tenant has it.
    pub(crate) const PREFIX: u8 = 1;

    /// Returns the refusal of a second file.
    #[must_use]
    pub fn refusal() -> Refusal {
        Refusal::Denied("the upload link is already used".to_owned())
    }
}

impl WantedPin {
    /// Returns the feature level that this pin requires.
    #[doc(hidden)]
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        match self.share.is_some() || self.deploys_to.as_deref().and_then(split_key).is_some() {
            _ if self.link.is_some() => LEVEL_LINKS,
            true => LEVEL_FOLDERS,
            false => LEVEL_TENANTS,
        }
    }
}

impl From<PinSpec> for WantedPin {
    fn from(spec: PinSpec) -> Self {
        Self {
            spec,
            id: None,
            replaces: None,
            deploys_to: None,
            share: None,
            link: None,
        }
    }
}

/// Checks the name of a tenant. It occurs in paths, headers and labels of keys and metrics.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |b: u8| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
    let is_valid = name.len() <= TENANT_NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed);
    is_valid.then_some(()).ok_or_else(|| {
        format!(
            "invalid name of a tenant: use 1 to {TENANT_NAME_BYTES_MAX} characters of a-z, 0-9, \"-\", \
             \"_\" and \".\", starting with a letter or a digit"
        )
    })
}

/// Returns the rejection of a request about a tenant that does not exist.
#[must_use]
pub fn unknown(name: &str) -> Rejection {
    let name = &name[..name.floor_char_boundary(TENANT_NAME_BYTES_MAX)];
    Rejection::UnknownRecord(format!("tenant {name:?} does not exist"))
}

/// Returns whether a domain of a tenant includes a host or another domain.
fn includes(domain: &str, host: &str) -> bool {
    domain == host
        || domain
            .strip_prefix('*')
            .is_some_and(|end| host.ends_with(end))
}

impl Tenant {
    pub(crate) fn new(name: String) -> Self {
        Self {
            name,
            max_size: None,
            max_pins: 1_000_000,
            max_pending: 1000,
            factors: (0, 0),
            domains: Vec::new(),
            state: TenantState::Active,
            is_implicit: false,
        }
    }

    /// Fails unless the tenant can send requests.
    pub fn check_active(&self) -> Result<(), Refusal> {
        let state = match self.state {
            TenantState::Active => return Ok(()),
            TenantState::Suspended => "suspended",
            TenantState::Removing => "being removed",
        };
        Err(Refusal::Denied(format!(
            "tenant {:?} is {state}",
            self.name
        )))
    }

    /// Fails unless a host is among the domains of the tenant, or the key of one of its folders.
    pub fn check_domain(&self, host: &str) -> Result<(), Refusal> {
        let is_own = match split_key(host) {
            Some((tenant, _)) => tenant == Some(&self.name),
            None => self.domains.iter().any(|domain| includes(domain, host)),
        };
        if is_own {
            return Ok(());
        }
        let name = &self.name;
        Err(Refusal::Denied(format!(
            "{host} is not a domain of tenant {name:?}; the operator adds it with \"tenant set {name} \
             --domain {host}\""
        )))
    }

    /// Returns the bytes that the tenant can still add, or `None` without a limit.
    #[must_use]
    pub fn remaining_bytes(&self, usage: Usage) -> Option<u64> {
        Some(self.max_size?.saturating_sub(usage.bytes))
    }

    /// Returns the refusal of content that does not fit.
    #[must_use]
    pub fn too_large(&self, usage: Usage) -> Refusal {
        let (used, max) = (
            format_size(usage.bytes),
            format_size(self.max_size.unwrap_or(0)),
        );
        let rest = match self.remaining_bytes(usage) {
            Some(1..) => ", and the content is larger than the rest",
            _ => "",
        };
        let leased = match usage.leased {
            0 => String::new(),
            bytes => format!(
                " ({} for uploads in transit, which can include a part of this content)",
                format_size(bytes)
            ),
        };
        Refusal::Quota(format!(
            "tenant {:?} uses {used} of {max}{leased}{rest}",
            self.name
        ))
    }

    /// Checks a write that adds to the usage, and that frees `replaced` when its content has copies.
    pub(crate) fn check_quotas(
        &self,
        usage: Usage,
        mut added: Usage,
        replaced: Usage,
    ) -> Result<(), Refusal> {
        let is_fetched = added.pending == 0;
        // Content of unknown size has at least one byte.
        added.bytes += added.pending;
        let after = usage.plus(added).minus(replaced);
        // A replacement by unavailable content never frees anything, so it cannot exceed a quota.
        let exceeds = |count: fn(Usage) -> u64, max: u64| {
            count(added) > 0 && count(after) > max && !(is_fetched && count(after) <= count(usage))
        };
        if exceeds(|usage| usage.bytes, self.max_size.unwrap_or(u64::MAX)) {
            return Err(self.too_large(usage));
        }
        if exceeds(|usage| usage.pins, self.max_pins) {
            let (used, max) = (format_count(usage.pins), format_count(self.max_pins));
            return Err(Refusal::Quota(format!(
                "tenant {:?} has {used} of {max} pins",
                self.name
            )));
        }
        if exceeds(|usage| usage.pending, self.max_pending) {
            let (used, max) = (format_count(usage.pending), format_count(self.max_pending));
            return Err(Refusal::Pending(format!(
                "{used} pins are not fetched yet, and the limit is {max}"
            )));
        }
        Ok(())
    }

    fn change(&mut self, settings: TenantSettings) {
        self.max_size = settings
            .max_size
            .or(self.max_size.filter(|_| !settings.unlimited_size));
        self.max_pins = settings.max_pins.unwrap_or(self.max_pins);
        self.max_pending = settings.max_pending.unwrap_or(self.max_pending);
        self.factors.0 = settings.replication_factor_min.unwrap_or(self.factors.0);
        self.factors.1 = settings.replication_factor_max.unwrap_or(self.factors.1);
        self.domains
            .retain(|domain| !settings.remove_domains.contains(domain));
        self.domains.extend(settings.add_domains);
        self.domains.sort();
        self.domains.dedup();
        self.state = match settings.suspended {
            Some(true) => TenantState::Suspended,
            Some(false) => TenantState::Active,
            None => self.state,
        };
        self.is_implicit = false;
    }

    fn check_domains(&self, others: &[Self]) -> Result<(), Rejection> {
        let is_long = |domain: &String| domain.len() > HOST_BYTES_MAX;
        if self.domains.len() > TENANT_SITES_MAX || self.domains.iter().any(is_long) {
            let text = format!("too many domains: the limit is {TENANT_SITES_MAX} for each tenant");
            return Err(Rejection::LimitExceeded(text));
        }
        for other in others.iter().filter(|other| other.name != self.name) {
            for theirs in &other.domains {
                let overlaps = |own: &&String| includes(own, theirs) || includes(theirs, own);
                if let Some(own) = self.domains.iter().find(overlaps) {
                    let text = format!(
                        "cannot add domain {own}: tenant {:?} has {theirs}",
                        other.name
                    );
                    return Err(Rejection::RecordConflict(text));
                }
            }
        }
        Ok(())
    }
}

impl Record for Tenant {
    const NOUN: &str = "tenant";
    const LEVEL: u32 = LEVEL_TENANTS;
    const ROWS_MAX: usize = TENANTS_MAX;

    type Key = String;
    type Change = TenantChange;
    type Mirror = Arc<BTreeMap<String, Self>>;

    fn key(&self) -> &String {
        &self.name
    }

    fn apply(rows: &mut Rows<'_, Self>, change: TenantChange) -> Result<(), CommandError> {
        let (TenantChange::Set(name, _) | TenantChange::Restore(Self { name, .. })) = &change;
        check_name(name).map_err(Rejection::LimitExceeded)?;
        let old = rows.get(name)?;
        let conflict = |cause| Rejection::RecordConflict(format!("tenant {name:?} {cause}"));
        let exists = match &change {
            TenantChange::Set(_, settings) => settings.exists,
            TenantChange::Restore(_) => None,
        };
        match (old.as_ref().map(|old| old.state), exists) {
            (Some(TenantState::Removing), _) => return Err(conflict("is being removed").into()),
            (Some(_), Some(false)) => return Err(conflict("already exists").into()),
            (None, Some(true)) => return Err(unknown(name).into()),
            _ => {}
        }
        let tenant = match change {
            TenantChange::Restore(tenant) => tenant,
            TenantChange::Set(name, settings) => {
                let mut tenant = old.clone().unwrap_or_else(|| Self::new(name));
                tenant.change(settings);
                tenant
            }
        };
        if tenant.domains != old.map(|old| old.domains).unwrap_or_default() {
            tenant.check_domains(&rows.all()?)?;
        }
        rows.put(tenant);
        Ok(())
    }

    fn describe(&self) -> String {
        match self.state {
            TenantState::Active => self.name.clone(),
            TenantState::Suspended => format!("{} (suspended)", self.name),
            TenantState::Removing => format!("{} (removing)", self.name),
        }
    }

    /// A restore never deletes content, so a tenant that was being removed returns as suspended.
    fn restore(mut self, current: Option<Self>, overwrite: bool) -> Vec<TenantChange> {
        if self.state == TenantState::Removing {
            self.state = TenantState::Suspended;
        }
        let is_due = current.is_none_or(|now| now != self && (overwrite || now.is_implicit));
        Vec::from_iter(is_due.then_some(TenantChange::Restore(self)))
    }
}
