//! Counts the usage of tenants.
//!
//! **Invariant:** a tenant pays once for each claim, and once for the content of each pin with one of its claims.
//! [`query::tenant_usage`] subtracts the shared bytes, and adds those of the leases.

use crate::{
    claim::Claim,
    id::PinSeq,
    state::{
        apply::CommandError,
        pin_commands::CommandContext,
        query, rows,
        rows::{LiveRow, ROW_FORMAT},
        tx::{StoreError, Table},
    },
    tenant::{self, Lease, Usage},
};

impl CommandContext<'_> {
    /// Adds a claim to the usage of its tenant, or subtracts it. The indexes do not contain the claim.
    pub(super) fn charge(
        &mut self,
        seq: PinSeq,
        claim: &Claim,
        content: Usage,
        apply: fn(Usage, Usage) -> Usage,
    ) -> Result<(), StoreError> {
        let Some(tenant) = claim.tenant() else {
            return Ok(());
        };
        let cost = match query::tenants::paid_claims(self.tx, tenant, seq, 1)? {
            0 => content.plus(Usage::CLAIM),
            _ => Usage::CLAIM,
        };
        self.change_usage(tenant, |usage| apply(usage, cost))
    }

    /// Applies a new size of a pin to all of its tenants.
    pub(crate) fn charge_new_size(
        &mut self,
        seq: PinSeq,
        old: Option<&LiveRow>,
        new: Option<&LiveRow>,
    ) -> Result<(), StoreError> {
        let resized = old
            .filter(|old| new.is_none_or(|new| new.spec.size != old.spec.size))
            .map(|old| old.spec.cid);
        self.effects
            .repriced
            .extend(resized.map(|cid| (String::new(), cid)));
        if new
            .and_then(|row| row.claims.as_ref())
            .is_none_or(|counts| counts.of_tenants == 0)
        {
            return Ok(());
        }
        let [before, after] = [old, new].map(|row| Usage::of_content(row.map(|row| &row.spec)));
        if before != after {
            for tenant in query::tenants::payers(self.tx, seq)? {
                self.change_usage(&tenant, |usage| usage.minus(before).plus(after))?;
                self.effects
                    .repriced
                    .extend(resized.map(|cid| (tenant, cid)));
            }
        }
        Ok(())
    }

    pub(super) fn set_lease(&mut self, lease: &Lease) -> Result<(), CommandError> {
        let bytes = lease.bytes.saturating_sub(self.leased_bytes(lease)?);
        if bytes > 0 {
            let tenant = query::tenant(self.tx, &lease.tenant)?
                .ok_or_else(|| tenant::unknown(&lease.tenant))?;
            tenant.check_quotas(
                query::tenant_usage(self.tx, &lease.tenant)?,
                Usage {
                    bytes,
                    ..Usage::default()
                },
                Usage::default(),
            )?;
        }
        Ok(self.write_lease(lease)?)
    }

    fn leased_bytes(&self, lease: &Lease) -> Result<u64, StoreError> {
        Ok(rows::load(self.tx, Table::Usage, &lease.key())?.map_or(0, |old: Lease| old.bytes))
    }

    pub(super) fn write_lease(&mut self, lease: &Lease) -> Result<(), StoreError> {
        let before = self.leased_bytes(lease)?;
        self.change_usage(&lease.tenant, |usage| Usage {
            leased: usage
                .leased
                .saturating_sub(before)
                .saturating_add(lease.bytes),
            ..usage
        })?;
        match lease.bytes {
            0 => self.tx.delete(Table::Usage, &lease.key()),
            _ => self
                .tx
                .put(Table::Usage, &lease.key(), &ROW_FORMAT.encode(lease)),
        }
    }

    pub(super) fn change_usage(
        &mut self,
        tenant: &str,
        change: impl Fn(Usage) -> Usage,
    ) -> Result<(), StoreError> {
        match change(query::tenants::stored_usage(self.tx, tenant)?) {
            usage if usage == Usage::default() => self.tx.delete(Table::Usage, tenant.as_bytes()),
            usage => self
                .tx
                .put(Table::Usage, tenant.as_bytes(), &ROW_FORMAT.encode(&usage)),
        }
    }
}
