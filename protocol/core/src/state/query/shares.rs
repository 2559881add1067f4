//! Queries for the bytes that pins share.

use super::{PinOrder, live_pins, pin_by_cid, tenant_requests_page};
use crate::{
    id::Cid,
    limits::LIST_PAGE_PINS_MAX,
    pin::Pin,
    placement::Families,
    records::share::{Share, share_key},
    request::PinRequestId,
    state::{StateRead, StoreError, Table, claims::store::above, index, rows},
};

/// Returns the share of a pin for a tenant. The empty name stands for the cluster.
pub fn share(read: &dyn StateRead, payer: &str, cid: &Cid) -> Result<Option<Share>, StoreError> {
    rows::load(read, Table::Share, &share_key(payer, cid))
}

/// Returns the families of some pins, with the holders of their bases and successors.
pub fn families(
    read: &dyn StateRead,
    cids: impl IntoIterator<Item = Cid>,
) -> Result<Families, StoreError> {
    let mut families = Families::default();
    if read.range(Table::Share, &[], None, 1)?.is_empty() {
        return Ok(families);
    }
    for cid in cids {
        let cid = &cid;
        let Some(share) = share(read, "", cid)? else {
            continue;
        };
        families.insert(&share);
        for other in share.base.iter().chain(&share.successors) {
            if let Some(Pin {
                allocations,
                target_copies,
                ..
            }) = pin_by_cid(read, other)?
            {
                let has_surplus = allocations.len() as u64 > u64::from(target_copies);
                for peer in &allocations {
                    families.add_holder(cid, peer);
                    if !has_surplus {
                        families.add_home(cid, peer);
                    }
                }
                if share.base == Some(*other) && !allocations.is_empty() {
                    families.base_holders.insert(*cid, allocations);
                }
            }
        }
    }
    Ok(families)
}

/// Returns the newest pin with a name. Of a tenant, it examines only the latest pins.
pub fn newest_named(
    read: &dyn StateRead,
    tenant: Option<&str>,
    name: &str,
) -> Result<Option<Pin>, StoreError> {
    if let Some(tenant) = tenant {
        let latest = tenant_requests_page(
            read,
            tenant,
            PinRequestId(u64::MAX),
            PinOrder::NewestFirst,
            LIST_PAGE_PINS_MAX,
        )?;
        return Ok(latest
            .into_iter()
            .find(|request| request.claim.spec.name == name)
            .map(|request| request.pin));
    }
    let prefix = index::name_prefix(name);
    let Some((key, _)) = read
        .range_back(Table::Name, &prefix, Some(&above(&prefix)), 1)?
        .pop()
    else {
        return Ok(None);
    };
    Ok(live_pins(read, &[rows::seq_of_key(Table::Name, &key)?])?.pop())
}
