//! Pins of tenants: checks their quotas, and changes their requests.
//!
//! **Invariant:** a claim of [`Owner::TenantUpdate`] exists only while its tenant has a request for the new
//! CID. So a tenant can free all that it pays for.

use super::change::{ClaimChange, raised_claim};
use crate::{
    claim::{Claim, Owner, TEMPORARY_CLAIM_MS},
    command::{IfRev, Rejection},
    id::{Cid, MemberNo, PeerId},
    limits::TENANT_REQUESTS_PER_PIN_MAX,
    list::ListId,
    pin::{PinMode, PinSpec, PinType},
    records::{CommandError, share::Share},
    request::{PinRequestId, PinRequestKey},
    state::{pin_commands::CommandContext, query, tx::StoreError},
    tenant::{Refusal, Tenant, Usage, WantedPin},
};

/// Maximum number of replaced pins of a tenant that wait for one CID. One command changes all of them.
const PREDECESSORS_MAX: usize = 64;
/// Member number in the request IDs that the state machine assigns. Real members have lower ones.
const ASSIGNED_IDS: u16 = 0x8000;

impl PinRequestId {
    /// Returns whether the ID belongs to a pin of a tenant that is not a request of the Pinning Service API.
    #[doc(hidden)]
    #[must_use]
    pub fn is_assigned(self) -> bool {
        self.0 & u64::from(ASSIGNED_IDS) != 0
    }
}

impl CommandContext<'_> {
    pub(super) fn pin_for_tenant(
        &mut self,
        tenant: &Tenant,
        pin: &WantedPin,
        (allocations, if_rev): (&[PeerId], IfRev),
        retries: bool,
    ) -> Result<(), CommandError> {
        let (name, cid) = (tenant.name.as_str(), pin.spec.cid);
        let (mut claim, mut ended) = self.wanted_claim(tenant, pin)?;
        let mut replaced = pin
            .replaces
            .map(|key| self.tenant_requests(name, key))
            .transpose()?;
        if let Some((_, same)) = replaced.take_if(|(old, _)| *old == cid)
            && pin.id.is_some()
        {
            ended = same;
        }
        let live = self.live_row(&cid)?;
        if let Some((seq, _)) = &live
            && (pin.id.is_some() || self.has_trash() && ListId::of(&pin.spec.metadata).is_some())
            && ended.is_empty()
            && query::tenants::requests_on(self.tx, name, *seq)?.len()
                >= TENANT_REQUESTS_PER_PIN_MAX
        {
            let text = format!("one CID has at most {TENANT_REQUESTS_PER_PIN_MAX} requests");
            return Err(Refusal::Quota(text).into());
        }
        let known = live.as_ref().map(|(_, row)| &row.spec);
        // The other owners pay for the size, too.
        if let Some(known) =
            known.filter(|known| known.mode == PinMode::Recursive && known.size > 0)
        {
            claim.spec.size = known.size;
        }
        let mut claims = vec![claim];
        let mut placement = self.check_claims(&claims, allocations, if_rev)?;
        self.check_cost(
            tenant,
            (&claims[0].spec, known),
            pin.share.as_deref(),
            ended.is_empty(),
            replaced.as_ref(),
        )?;

        // A mere repetition must not interrupt the holders of a shared pin.
        let own = query::tenants::requests_for(self.tx, name, PinRequestKey::Cid(cid))?;
        let is_known = |origin| own.iter().any(|claim| claim.spec.origins.contains(origin));
        let has_news = !pin.spec.origins.iter().all(is_known)
            || own.is_empty() && known.is_some_and(PinSpec::needs_size);
        let count = live
            .as_ref()
            .and_then(|(_, row)| row.claims.as_ref())
            .map_or(u64::MAX, |counts| counts.count());
        placement.is_submission =
            retries && (has_news || pin.spec.size > 0 || count <= own.len() as u64);
        // Otherwise, nothing but their deletion could lower the factors of earlier requests.
        let replication = pin.spec.replication;
        let outdated = own.into_iter().filter(|old| {
            old.spec.replication != replication && !ended.contains(old) && pin.deploys_to.is_none()
        });
        claims.extend(outdated.map(|old| Claim {
            spec: PinSpec {
                replication,
                ..old.spec
            },
            ..old
        }));
        let mut change = ClaimChange::new(ended.into_iter().map(|claim| claim.owner), claims);
        change.placement = placement;
        self.change_claims(&cid, change)?;
        if let Some(share) = &pin.share {
            self.add_share(name, share)?;
        }
        // The holders use new origins and a larger quota, even if the shared pin stays the same.
        self.effects
            .changed
            .extend(live.filter(|_| has_news).map(|(seq, _)| seq));
        if let Some((old, requests)) = replaced {
            self.end_requests(name, &old, requests, Some(cid))?;
        }
        Ok(())
    }

    /// Ends requests. For a CID without one, ends [former versions or uploads](query::tenants::ended_without_request).
    pub(super) fn unpin_for_tenant(
        &mut self,
        tenant: &str,
        key: PinRequestKey,
    ) -> Result<(), CommandError> {
        let (scope, requests) = (self.unpin_scope(), self.tenant_requests(tenant, key));
        if let (Err(CommandError::Rejected(_)), PinRequestKey::Cid(cid)) = (&requests, key) {
            let former = query::tenants::ended_without_request(self.tx, tenant, &cid, &scope)?;
            if !former.is_empty() {
                return Ok(self.release(&cid, former, None)?);
            }
        }
        let (cid, mut requests) = requests?;
        requests.retain(|claim| scope.includes(claim));
        if requests.is_empty() {
            return Err(scope.unknown_name(&cid).into());
        }
        match self.take_name(&cid, requests)? {
            ended if ended.is_empty() => Ok(()),
            ended => Ok(self.end_requests(tenant, &cid, ended, None)?),
        }
    }

    /// Checks the quotas for a claim on a pin whose present options are `known`.
    fn check_cost(
        &self,
        tenant: &Tenant,
        (wanted, known): (&PinSpec, Option<&PinSpec>),
        share: Option<&Share>,
        is_further: bool,
        replaced: Option<&(Cid, Vec<Claim>)>,
    ) -> Result<(), CommandError> {
        let (name, paid) = (tenant.name.as_str(), Usage::of_content(known));
        let (mut usage, mut added) = (
            query::tenant_usage(self.tx, name)?,
            Usage::of_content(Some(wanted)),
        );
        match query::tenant_claim(self.tx, name, &wanted.cid)?.map(|claim| claim.owner) {
            // Its successor has already taken its part of the quota.
            Some(Owner::TenantUpdate(..)) => usage = usage.minus(paid.plus(Usage::CLAIM)),
            Some(_) => added = added.minus(paid),
            None => {
                if let Some(share) = share
                    && self.usable_base(name, share)?.is_some()
                {
                    added.bytes = added.bytes.min(share.added);
                }
            }
        }
        added.pins = u64::from(is_further);
        let mut freed = Usage::default();
        if let Some((old, requests)) = replaced {
            let waiting =
                |cid| query::tenants::predecessors(self.tx, name, cid).map(|claims| claims.len());
            if waiting(old)? + waiting(&wanted.cid)? >= PREDECESSORS_MAX {
                return Err(Refusal::Pending(format!(
                    "{PREDECESSORS_MAX} replaced pins wait for the copies of their successor"
                ))
                .into());
            }
            freed = query::tenants::freed_by(self.tx, name, old, requests.len())?;
        }
        Ok(tenant.check_quotas(usage, added, freed)?)
    }

    /// Returns the claim for a pin, and the claims of the tenant on the same CID that it replaces.
    fn wanted_claim(
        &self,
        tenant: &Tenant,
        pin: &WantedPin,
    ) -> Result<(Claim, Vec<Claim>), CommandError> {
        if (pin.spec.mode, pin.spec.pin_type, pin.spec.expire_at)
            != (PinMode::Recursive, PinType::Data, None)
        {
            return Err(
                Refusal::Option("pins of tenants are recursive and do not expire".into()).into(),
            );
        }
        let (name, mut spec) = (tenant.name.as_str(), pin.spec.clone());
        if let Some(host) = &pin.deploys_to {
            self.check_site(tenant, host)?;
            spec.expire_at = Some(self.log_time.plus_ms(TEMPORARY_CLAIM_MS));
            let owner = Owner::Deployment(host.clone());
            // The claim of another sender would not count for this tenant.
            let own = self
                .claim(&spec.cid, &owner)?
                .filter(|own| own.tenant() == Some(name));
            return Ok((
                Claim::new(owner, spec).paid_by(Some(name)),
                Vec::from_iter(own),
            ));
        }
        let (id, ended) = match pin.id {
            Some(id) if query::tenants::request(self.tx, name, id)?.is_some() => {
                return Err(
                    Rejection::LimitExceeded(format!("request ID {id} already exists")).into(),
                );
            }
            Some(id) => (id, Vec::new()),
            None => self.plain_pin(name, &spec)?,
        };
        if ListId::of(&spec.metadata).is_none() {
            for former in ended.iter().filter(|former| !former.stands_in) {
                self.join_names(&mut spec, &former.spec);
            }
        }
        Ok((Claim::new(Owner::Tenant(name.to_owned(), id), spec), ended))
    }

    /// Returns the ID for a pin that is not a request of the Pinning Service API, and the earlier such pins
    /// of the CID. The ID is the newest one, and never that of a request, whose client could delete the pin.
    /// Each synced list has its own such pin.
    fn plain_pin(
        &self,
        tenant: &str,
        spec: &PinSpec,
    ) -> Result<(PinRequestId, Vec<Claim>), StoreError> {
        let (cid, list) = (spec.cid, ListId::of(&spec.metadata));
        let is_same_list = |metadata: &_| {
            list.as_ref()
                .map_or(ListId::of(metadata).is_none(), |list| {
                    list.replaces(metadata)
                })
        };
        let assigned = |claim: &Claim| match claim.owner {
            _ if self.has_trash() && !is_same_list(&claim.spec.metadata) => None,
            Owner::Tenant(_, id) if id.is_assigned() => Some(id),
            _ => None,
        };
        let mut own = query::tenants::requests_for(self.tx, tenant, PinRequestKey::Cid(cid))?;
        let id = own
            .last()
            .and_then(assigned)
            .map_or_else(|| self.new_request_id(tenant), Ok)?;
        own.retain(|claim| assigned(claim).is_some());
        Ok((id, own))
    }

    /// Returns an ID above all of the tenant's, near the log time.
    pub(super) fn new_request_id(&self, tenant: &str) -> Result<PinRequestId, StoreError> {
        let now = PinRequestId::new(self.log_time, MemberNo(0));
        let next = query::tenants::last_request_id(self.tx, tenant)?.map(PinRequestId::next);
        Ok(PinRequestId(
            now.max(next.unwrap_or(now)).0 | u64::from(ASSIGNED_IDS),
        ))
    }

    /// Returns the requests with a key and their CID. Fails if there are none.
    fn tenant_requests(
        &self,
        tenant: &str,
        key: PinRequestKey,
    ) -> Result<(Cid, Vec<Claim>), CommandError> {
        let requests = query::tenants::requests_for(self.tx, tenant, key)?;
        if let Some(first) = requests.first() {
            return Ok((first.spec.cid, requests));
        }
        let PinRequestKey::Cid(cid) = key else {
            return Err(Rejection::NotPinned.into());
        };
        Err(query::tenants::unpin_refusal(self.tx, tenant, &cid)?.into())
    }

    /// Ends requests for a CID. With a `successor`, the content stays until that has its copies.
    pub(super) fn end_requests(
        &mut self,
        tenant: &str,
        cid: &Cid,
        requests: Vec<Claim>,
        successor: Option<Cid>,
    ) -> Result<(), StoreError> {
        let update = |to: Cid, spec| Claim::new(Owner::TenantUpdate(tenant.to_owned(), to), spec);
        // A cancelled update gives the name and the metadata back.
        let needed = requests
            .iter()
            .map(|claim| {
                if self.has_trash() {
                    claim.spec.clone()
                } else {
                    claim.shared_spec()
                }
            })
            .reduce(|all, spec| all.raised_to(&spec));
        let kept = successor
            .zip(needed)
            .map(|(to, spec)| raised_claim(self.tx, update(to, spec)));
        let ended = requests.into_iter().map(|claim| claim.owner);
        self.change_claims(cid, ClaimChange::new(ended, kept.transpose()?))?;
        if !query::tenants::requests_for(self.tx, tenant, PinRequestKey::Cid(*cid))?.is_empty() {
            return Ok(());
        }
        for older in query::tenants::predecessors(self.tx, tenant, cid)? {
            if successor.is_none() {
                self.cancel_update(older)?;
                continue;
            }
            let older_cid = older.spec.cid;
            let kept = successor
                .filter(|to| *to != older_cid)
                .map(|to| raised_claim(self.tx, update(to, older.spec)));
            self.change_claims(
                &older_cid,
                ClaimChange::new([older.owner], kept.transpose()?),
            )?;
        }
        Ok(())
    }

    /// Returns the request that keeps the content of a removed version, unless the tenant has one.
    pub(super) fn tenant_claim_for(
        &self,
        tenant: &str,
        spec: PinSpec,
    ) -> Result<Vec<Claim>, StoreError> {
        let (id, mut own) = self.plain_pin(tenant, &spec)?;
        Ok(vec![match own.pop() {
            Some(own) => {
                let mut raised = own.spec.raised_to(&spec);
                self.join_names(&mut raised, &spec);
                Claim {
                    spec: raised,
                    stands_in: false,
                    ..own
                }
            }
            None => Claim::new(Owner::Tenant(tenant.to_owned(), id), spec),
        }])
    }
}
