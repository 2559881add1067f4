//! Records the use of upload links, in the table of the usage: time of the end, ID, tenant → CID.
//!
//! **Invariant:** a link pins one CID. It repeats only a pin that the tenant still has.

use crate::{
    id::Cid,
    request::PinRequestKey,
    state::{
        apply::CommandError,
        pin_commands::CommandContext,
        query,
        tx::{StateRead, StoreError, Table},
    },
    tenant::{LinkUse, Refusal},
    time::Timestamp,
};

/// Maximum number of outdated rows that a use deletes.
const DELETED_ROWS_MAX: usize = 16;

fn time_key(at: Timestamp) -> Vec<u8> {
    [&[LinkUse::PREFIX][..], &at.0.to_be_bytes()].concat()
}

fn key(tenant: &str, link: LinkUse) -> Vec<u8> {
    let id = link.id.to_be_bytes();
    [&time_key(link.kept_until), &id[..], tenant.as_bytes()].concat()
}

/// Returns the CID that a link has pinned, or `None` if the link is unused. Fails if that pin has ended.
#[doc(hidden)]
pub fn pin_of_link(
    read: &dyn StateRead,
    tenant: &str,
    link: LinkUse,
) -> Result<Result<Option<Cid>, Refusal>, StoreError> {
    let Some(used) = read.get(Table::Usage, &key(tenant, link))? else {
        return Ok(Ok(None));
    };
    let cid =
        Cid::from_bytes(&used).map_err(|e| StoreError(format!("invalid use of a link: {e}")))?;
    Ok(
        match query::tenants::requests_for(read, tenant, PinRequestKey::Cid(cid))?.is_empty() {
            true => Err(LinkUse::refusal()),
            false => Ok(Some(cid)),
        },
    )
}

impl CommandContext<'_> {
    pub(super) fn check_link(
        &self,
        tenant: &str,
        link: LinkUse,
        cid: Cid,
    ) -> Result<(), CommandError> {
        match pin_of_link(self.tx, tenant, link)?? {
            Some(used) if used != cid => Err(LinkUse::refusal().into()),
            _ => Ok(()),
        }
    }

    pub(super) fn use_link(
        &mut self,
        tenant: &str,
        link: LinkUse,
        cid: Cid,
    ) -> Result<(), StoreError> {
        let (first, now) = (time_key(Timestamp(0)), time_key(link.now));
        for (outdated, _) in self
            .tx
            .range(Table::Usage, &first, Some(&now), DELETED_ROWS_MAX)?
        {
            self.tx.delete(Table::Usage, &outdated)?;
        }
        self.tx
            .put(Table::Usage, &key(tenant, link), &cid.to_bytes())
    }
}
