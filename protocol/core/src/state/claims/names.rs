//! Claims of IPNS names.
//!
//! Only a name with a key in the cluster has claims. Otherwise a foreign signer could keep any pin.

use super::{change::ClaimChange, folders::take_metadata, store};
use crate::{
    catalog::FORMER_ROOT_MS,
    claim::{Claim, Owner},
    command::{LEVEL_RESTORES, LEVEL_TENANTS},
    id::{Cid, PeerId},
    limits::TENANT_REQUESTS_PER_PIN_MAX,
    name::Name,
    pin::PinSpec,
    placement::{PlacementOptions, RULES_KEY},
    records::folder::split_key,
    state::{
        pin_commands::CommandContext,
        query, rows,
        tx::{StoreError, Table},
    },
};

impl CommandContext<'_> {
    pub(crate) fn name(&self, id: &PeerId) -> Result<Option<Name>, StoreError> {
        rows::load(self.tx, Table::Ipns, id.as_bytes())
    }

    /// Adapts the claims of a name after a change. `old` is the name before it.
    pub(crate) fn follow_name(&mut self, id: &PeerId, old: Option<Name>) -> Result<(), StoreError> {
        let owner = Owner::Name(id.clone());
        let Some(name) = self.name(id)? else {
            return self.end_owner(&owner);
        };
        let root = name.claimed_root();
        let sequence = |name: &Name| name.record.as_ref().map(|record| record.sequence);
        let is_published = old.as_ref().and_then(sequence) != sequence(&name);
        let tenant = name
            .tenant()
            .filter(|_| self.header.feature_level >= LEVEL_TENANTS);
        if let Some(cid) = root {
            // A restore confirms a name that exists without a change.
            let is_restored = old.as_ref() == Some(&name)
                && self.header.feature_level >= LEVEL_RESTORES
                && query::has_stand_in(self.tx, tenant, &cid)?;
            // A forced target must not keep content beyond the quota.
            let paid = tenant.map(|tenant| query::tenant_claim(self.tx, tenant, &cid));
            // A renewal must not take over the factors of other owners.
            if (is_published || is_restored || self.claim(&cid, &owner)?.is_none())
                && paid.transpose()?.is_none_or(|paid| paid.is_some())
                && let Some(change) =
                    self.claim_like_pin(owner.clone(), &cid, None, tenant, is_restored)?
            {
                self.change_claims(&cid, change)?;
            }
        }
        let former = old.and_then(|old| old.claimed_root().zip(old.record));
        if let Some((cid, record)) = former.filter(|(cid, _)| root != Some(*cid))
            && let Some(mut claim) = self.claim(&cid, &owner)?
        {
            let catalog = self.catalog_of_key(id)?;
            let kept_ms = catalog.map_or(record.ttl_ms, |_| FORMER_ROOT_MS);
            claim.spec.expire_at = Some(self.log_time.plus_ms(kept_ms));
            self.change_claims(&cid, ClaimChange::new([], [claim]))?;
        }
        Ok(())
    }

    /// Claims a CID with the present factors and rules of its pin, unless the owner already has a
    /// lasting claim with these. Does nothing without a pin. Without `name`, the claim has that of
    /// the pin. The own claim of the tenant or the operator on the CID takes the place of the pin.
    pub(super) fn claim_pinned(
        &mut self,
        owner: Owner,
        cid: &Cid,
        name: Option<&str>,
        tenant: Option<&str>,
    ) -> Result<(), StoreError> {
        match self.claim_like_pin(owner, cid, name, tenant, false)? {
            Some(change) => self.change_claims(cid, change),
            None => Ok(()),
        }
    }

    /// Returns the change for [`Self::claim_pinned`]. It ends the claims that stand in for the owner.
    /// A restored record takes only the needs of the saved records, because those of other owners end with their claims.
    pub(super) fn claim_like_pin(
        &self,
        owner: Owner,
        cid: &Cid,
        name: Option<&str>,
        tenant: Option<&str>,
        is_restored: bool,
    ) -> Result<Option<ClaimChange>, StoreError> {
        let Some((seq, mut row)) = self.live_row(cid)? else {
            return Ok(None);
        };
        let mut stand_ins = query::tenants::stand_ins(self.tx, tenant, seq)?;
        let mut saved = None;
        if self.has_trash() {
            if is_restored {
                let records = query::lasting_records(self.tx, tenant, seq)?;
                saved = query::shared_needs(stand_ins.iter().chain(&records))
                    .filter(|saved| saved.mode == row.spec.mode);
            }
            // No other version keeps the root of a tree.
            if matches!(owner, Owner::Version(..)) && owner.tree().is_none() {
                stand_ins.retain(|claim| !claim.is_for_tree());
            }
        }
        if let Some(saved) = saved {
            row.spec = saved;
        } else if let Some(tenant) = tenant {
            let own = store::with_prefix(
                self.tx,
                &store::payer_prefix(seq, tenant),
                TENANT_REQUESTS_PER_PIN_MAX,
            )?;
            row.spec = query::shared_needs(&own).unwrap_or(row.spec);
        } else if self.has_trash()
            && let Some(own) = row.operator_spec().filter(|own| own.mode == row.spec.mode)
            && store::get(self.tx, seq, &Owner::Backup)?.is_none()
        {
            // The needs of other owners end with their claims.
            row.spec = own.clone();
        }
        let is_enough = |own: &PinSpec| own.expire_at.is_none() && own.covers(&row.spec);
        let own = store::get(self.tx, seq, &owner)?.map(|claim| claim.spec);
        if own.as_ref().is_some_and(is_enough) {
            return Ok(None);
        }
        let mut spec = PinSpec::new(*cid, row.spec.replication);
        spec.mode = row.spec.mode;
        spec.name = name.map_or(row.spec.name, str::to_owned);
        spec.metadata = row.spec.metadata;
        spec.metadata.retain(|key, _| key == RULES_KEY);
        if matches!(&owner, Owner::Version(key, _) if split_key(key).is_some()) {
            if let Some(own) = own.filter(|_| self.has_revisions()) {
                // Later versions inherit these options.
                PlacementOptions::inherit(&mut spec.metadata, &own.metadata);
                spec = own.raised_to(&spec);
            } else if let Some(stand_in) = stand_ins.first() {
                take_metadata(&mut spec, &stand_in.spec);
            }
        }
        if spec.check_restored_limits().is_err() {
            spec.name.clear();
        }
        Ok(Some(ClaimChange::new(
            stand_ins.into_iter().map(|claim| claim.owner),
            [Claim::new(owner, spec).paid_by(tenant)],
        )))
    }
}
