//! Counts the usage of tenants.
//!
//! **Invariant:** a tenant pays once for each claim, and once for the content of each pin with one of its claims.

use crate::{
    claim::Claim,
    id::PinSeq,
    state::{
        pin_commands::CommandContext,
        query,
        rows::{LiveRow, ROW_FORMAT},
        tx::{StoreError, Table},
    },
    tenant::Usage,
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
            }
        }
        Ok(())
    }

    fn change_usage(
        &mut self,
        tenant: &str,
        change: impl Fn(Usage) -> Usage,
    ) -> Result<(), StoreError> {
        match change(query::tenant_usage(self.tx, tenant)?) {
            usage if usage == Usage::default() => self.tx.delete(Table::Usage, tenant.as_bytes()),
            usage => self
                .tx
                .put(Table::Usage, tenant.as_bytes(), &ROW_FORMAT.encode(&usage)),
        }
    }
}
