//! Converts the writes of a limited [`Cluster`], and checks the options that tenants may use.

use std::collections::{BTreeMap, BTreeSet};

use ipfs_cluster_protocol::{
    api::{add::AddParams, pin::PinOptions},
    claim::Owner,
    id::{Cid, LogIndex, PeerId},
    list::ListId,
    other_names::without_names,
    pin::{Pin, PinMode, PinSpec},
    placement::{MAX_SIZE_KEY, RULES_KEY},
    request::PinRequestKey,
    rpc::{ClaimRequest, Claimant, Existing, Peers, TenantWrite, WriteRequest, Written},
    state::query::{self, UnpinPlan},
    tenant::{Refusal, Tenant, TenantAction, WantedPin},
    units::format_count,
};
use ipfs_cluster_runtime::env::wall_clock;

use crate::cluster::{Cluster, ClusterError, add::check_version_options};

fn unsupported(option: &str) -> ClusterError {
    Refusal::Option(format!("only the operator can use {option}")).into()
}

fn denied(request: &WriteRequest) -> ClusterError {
    Refusal::Denied(format!("this token cannot write {}", request.name())).into()
}

fn check_spec(spec: &PinSpec) -> Result<(), ClusterError> {
    match spec {
        _ if spec.mode != PinMode::Recursive => Err(unsupported("direct pins")),
        _ if spec.expire_at.is_some() => Err(unsupported("an expiry")),
        _ if !spec.user_allocations.is_empty() => Err(unsupported("allocations")),
        _ => Ok(()),
    }
}

fn pin_write(pin: WantedPin, holders: Option<Vec<PeerId>>) -> Result<TenantWrite, ClusterError> {
    Ok(TenantWrite::Pin(checked(pin)?, holders))
}

fn checked(mut pin: WantedPin) -> Result<Box<WantedPin>, ClusterError> {
    check_spec(&pin.spec)?;
    (
        pin.spec.shard_size,
        pin.spec.pin_update,
        pin.spec.related_cid,
    ) = (0, pin.spec.pin_update.filter(|_| pin.share.is_some()), None);
    Ok(Box::new(pin))
}

impl Cluster {
    /// Returns the factors of the tenant for which this handle acts. Fails if a request chooses a placement.
    pub(in crate::cluster) fn tenant_factors(
        &self,
        metadata: &BTreeMap<String, String>,
    ) -> Result<Option<(i32, i32)>, ClusterError> {
        let Some(tenant) = self.own_tenant()? else {
            return Ok(None);
        };
        if metadata.contains_key(RULES_KEY) || metadata.contains_key(MAX_SIZE_KEY) {
            return Err(unsupported("rules and max-size"));
        }
        Ok(Some(tenant.factors))
    }

    /// Checks an upload before it starts. `host` is the website of a deployment.
    pub async fn check_upload(
        &self,
        params: &AddParams,
        host: Option<&str>,
    ) -> Result<(), ClusterError> {
        self.upload_quota(params, host).await.map(drop)
    }

    /// Like [`Self::check_upload`]. Returns the remaining quota in bytes, and the refusal beyond it.
    pub(in crate::cluster) async fn upload_quota(
        &self,
        params: &AddParams,
        host: Option<&str>,
    ) -> Result<Option<(u64, Refusal)>, ClusterError> {
        if host.is_some() {
            check_version_options(params)?;
        }
        if !self.is_limited() {
            return Ok(None);
        }
        if host.is_some() || self.only_site().is_some() {
            self.check_host(host.unwrap_or_default(), true)?;
        }
        match (params.no_pin, params.shard) {
            (true, _) => return Err(unsupported("uploads without a pin")),
            (_, true) => return Err(unsupported("shards")),
            _ => {}
        }
        // The quota then also includes the pins that the client has just removed through another peer.
        let spec = self.latest_pin_spec(self.0.settings.placeholder_cid, &params.options);
        check_spec(&spec.await?)?;
        let Some(tenant) = self.own_tenant()? else {
            // No filter applies to the origins of the operator's sites.
            return if params.options.origins.is_empty() {
                Ok(None)
            } else {
                Err(unsupported("origins"))
            };
        };
        if tenant.max_size.is_none() {
            return Ok(None);
        }
        let name = tenant.name.clone();
        let usage = self
            .read_state(move |state| query::tenant_usage(state, &name))
            .await?;
        match tenant.remaining_bytes(usage) {
            Some(0) => Err(tenant.too_large(usage).into()),
            remaining => Ok(remaining.map(|bytes| (bytes, tenant.too_large(usage)))),
        }
    }

    /// Fails unless the quota permits all roots of an upload, so that it does not pin only some.
    pub(in crate::cluster) async fn check_room_for(
        &self,
        mut roots: BTreeSet<Cid>,
    ) -> Result<(), ClusterError> {
        let Some(Tenant { name, max_pins, .. }) = self.own_tenant()? else {
            return Ok(());
        };
        self.wait_for_latest_writes().await?;
        let tenant = name.clone();
        let (used, new) = self
            .read_state(move |state| {
                let mut new = 0;
                while let Some(cid) = roots.pop_first() {
                    new += u64::from(query::tenant_claim(state, &tenant, &cid)?.is_none());
                }
                Ok((query::tenant_usage(state, &tenant)?.pins, new))
            })
            .await?;
        if new == 0 || used + new <= max_pins {
            return Ok(());
        }
        let [used, max, new] = [used, max_pins, new].map(format_count);
        Err(Refusal::Quota(format!(
            "tenant {name:?} has {used} of {max} pins, and the upload adds {new}"
        ))
        .into())
    }

    /// Commits a write within the limits of this handle. The result shows nothing of other owners.
    pub(in crate::cluster) async fn write_limited(
        &self,
        request: WriteRequest,
    ) -> Result<Written, ClusterError> {
        let removed = match &request {
            WriteRequest::Unpin { cid } => {
                self.wait_for_own_writes().await;
                self.seen_pin(*cid).await?.map(|seen| seen.pin)
            }
            _ => None,
        };
        let request = self.within_limits(request).await?;
        let wanted = match &request {
            WriteRequest::Tenant(_, write) => match &**write {
                TenantWrite::Raise(pin, _) | TenantWrite::Pin(pin, _) => Some(pin.spec.clone()),
                _ => None,
            },
            _ => None,
        };
        let mut written = self.write_unlimited(request).await?;
        written.pin = match (self.tenant(), wanted) {
            (None, _) => written.pin,
            (Some(_), Some(spec)) => written
                .pin
                .map(|pin| self.with_own_options(pin, spec, wall_clock())),
            (Some(_), None) => match removed {
                Some(removed) => Some(Box::pin(self.after_unpin(removed, written.index)).await),
                None => None,
            },
        };
        Ok(written)
    }

    /// Returns the pin that a tenant has unpinned, with one of its claims if it stays.
    async fn after_unpin(&self, removed: Pin, index: LogIndex) -> Pin {
        self.wait_for_events(index).await;
        let cid = removed.spec.cid;
        match (self.unpin_plan(cid).await, self.allocation(cid).await) {
            (Ok(UnpinPlan::Kept(keeper)), Ok(pin)) => pin.kept_by(keeper.claim.owner),
            _ => removed,
        }
    }

    /// Returns the write that this handle sends for a request.
    pub(in crate::cluster) async fn within_limits(
        &self,
        request: WriteRequest,
    ) -> Result<WriteRequest, ClusterError> {
        if !self.is_limited() {
            return Ok(request);
        }
        let is_of_site = match &request {
            WriteRequest::Claim(claim) => match &**claim {
                ClaimRequest::Upload {
                    owner: Owner::Deployment(_),
                    ..
                }
                | ClaimRequest::Command(_) => true,
                ClaimRequest::Pin(intent) => {
                    matches!(&intent.claimant, Claimant::Tenant(_, pin) if pin.deploys_to.is_some())
                }
                _ => false,
            },
            _ => false,
        };
        if self.only_site().is_some() && !is_of_site {
            return Err(denied(&request));
        }
        match self.tenant() {
            Some(name) => Ok(WriteRequest::Tenant(
                name.to_owned(),
                Box::new(self.tenant_write(request).await?),
            )),
            None => Ok(request),
        }
    }

    async fn tenant_write(&self, request: WriteRequest) -> Result<TenantWrite, ClusterError> {
        let unpin = |key| Ok(TenantWrite::Action(TenantAction::Unpin(key)));
        match request {
            WriteRequest::Pin { spec, holders } => pin_write((*spec).into(), holders),
            WriteRequest::PinIfAbsent { spec } => pin_write((*spec).into(), None),
            WriteRequest::AddRequest { id, spec, replaces } => {
                let mut pin = WantedPin::from(*spec);
                (pin.id, pin.replaces) = (Some(id), replaces);
                pin_write(pin, None)
            }
            WriteRequest::Update {
                from,
                to,
                name,
                expire_at,
            } => {
                let mut spec = self.updated_spec(from, to).await?;
                spec.expire_at = expire_at;
                if !name.is_empty() {
                    spec.name = name;
                }
                pin_write(spec.into(), None)
            }
            WriteRequest::Unpin { cid } => unpin(PinRequestKey::Cid(cid)),
            WriteRequest::RemoveRequest { id } => unpin(PinRequestKey::Id(id)),
            WriteRequest::ChangeName { id, change } => {
                Ok(TenantWrite::Action(TenantAction::Name(id, *change)))
            }
            WriteRequest::Claim(claim) => match *claim {
                ClaimRequest::Pin(intent) => {
                    let pin = match intent.claimant {
                        Claimant::Tenant(_, pin) => *pin,
                        _ => intent.spec.into(),
                    };
                    match (intent.existing, intent.peers) {
                        (Existing::Raise, peers) => Ok(TenantWrite::Raise(checked(pin)?, peers)),
                        (_, Peers::Stored(holders)) => pin_write(pin, Some(holders)),
                        _ => pin_write(pin, None),
                    }
                }
                ClaimRequest::Upload {
                    owner: Owner::Deployment(host),
                    spec,
                    holders,
                } => {
                    let mut pin = WantedPin::from(spec);
                    pin.deploys_to = Some(host);
                    pin_write(pin, holders)
                }
                ClaimRequest::Replace { from, to } => {
                    let mut pin = WantedPin::from(self.updated_spec(from, to).await?);
                    pin.replaces = Some(PinRequestKey::Cid(from));
                    pin_write(pin, None)
                }
                // The state machine permits only commands for the sites and names of the tenant.
                ClaimRequest::Command(command) => {
                    Ok(TenantWrite::Action(TenantAction::Claim(command)))
                }
                other => Err(denied(&WriteRequest::Claim(Box::new(other)))),
            },
            request => Err(denied(&request)),
        }
    }

    /// Returns the options that `to` inherits from the tenant's pin of `from`.
    async fn updated_spec(&self, from: Cid, to: Cid) -> Result<PinSpec, ClusterError> {
        self.wait_for_latest_writes().await?;
        let PinSpec {
            name,
            mut metadata,
            origins,
            ..
        } = self.allocation(from).await?.spec;
        ListId::erase(&mut metadata);
        let metadata = without_names(&metadata);
        self.pin_spec(
            to,
            &PinOptions {
                name,
                metadata,
                origins,
                ..PinOptions::default()
            },
        )
    }
}
