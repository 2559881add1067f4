//! Pins that a catalog lists.
//!
//! **Invariant:** an entry follows only from the claims that the selection matches. The claims of tenants,
//! uploads, previews and catalogs never match.

use super::{claims::preview_of, pins::pins_of_rows, records};
use crate::{
    catalog::{Catalog, CatalogEntry, Selection},
    claim::{Claim, Owner},
    id::PinSeq,
    limits::{CATALOG_PAGE_PINS, PAGE_MAX},
    pin::{Pin, PinMode, PinSpec, PinType},
    state::{
        claims::store::{self, kind},
        rows,
        tx::{StateRead, StoreError, Table},
    },
};

fn first_key(page: u64) -> Vec<u8> {
    rows::seq_key(PinSeq(page.saturating_mul(CATALOG_PAGE_PINS))).to_vec()
}

/// Returns the number of the first page from `from` on that has pins.
pub fn next_catalog_page(read: &dyn StateRead, from: u64) -> Result<Option<u64>, StoreError> {
    let first = read.range(Table::Pin, &first_key(from), None, 1)?.pop();
    let seq = first.map(|(key, _)| rows::seq_of_key(Table::Pin, &key));
    Ok(seq.transpose()?.map(|seq| seq.0 / CATALOG_PAGE_PINS))
}

/// Returns the selected pins of a page, with their names.
pub fn catalog_page(
    read: &dyn StateRead,
    selection: &Selection,
    page: u64,
) -> Result<Vec<CatalogEntry>, StoreError> {
    let below = first_key(page.saturating_add(1));
    let found = read.range(Table::Pin, &first_key(page), Some(&below), PAGE_MAX)?;
    let mut entries = Vec::new();
    for pin in pins_of_rows(read, &found)? {
        if let Some(pin) = pin.live() {
            entries.extend(catalog_entry(read, selection, &pin)?);
        }
    }
    Ok(entries)
}

/// Returns the entry of a pin with its name, or `None` if the pin is not selected.
pub fn catalog_entry(
    read: &dyn StateRead,
    selection: &Selection,
    pin: &Pin,
) -> Result<Option<CatalogEntry>, StoreError> {
    if !matches!(pin.spec.pin_type, PinType::Data | PinType::Meta) {
        return Ok(None);
    }
    let own = pin.operator_spec().filter(|spec| selection.matches(spec));
    let mut entry = own.map(|spec| entry_of(pin, spec));
    // The claim of a name has a copy of the operator's name, which a renaming does not change.
    let is_withheld = own.is_none() && pin.operator_spec().is_some();
    let others = pin.claims.as_deref().map_or(0, |claims| {
        let operator = u64::from(claims.operator.is_some());
        claims.count.saturating_sub(claims.of_tenants + operator)
    });
    let kinds = [
        kind::LIST,
        kind::VERSION,
        kind::NAME,
        kind::BACKUP,
        kind::REQUEST,
        kind::UPDATE,
    ];
    let is_whole = |entry: &Option<CatalogEntry>| {
        (entry.as_ref()).is_some_and(|entry| entry.mode == pin.spec.mode)
    };
    for kind in kinds
        .into_iter()
        .filter(|kind| others > 0 && !(is_withheld && *kind == kind::NAME))
    {
        if is_whole(&entry) {
            break;
        }
        for claim in store::of_pin(read, pin.seq, &[kind])? {
            if !is_whole(&entry) && selection.matches(&claim.spec) && is_public(read, &claim)? {
                entry = Some(entry_of(pin, &claim.spec));
            }
        }
    }
    if let Some(entry) = entry
        .as_mut()
        .filter(|_| pin.spec.pin_type == PinType::Meta)
    {
        entry.size = sharded_size(read, pin)?;
    }
    if let Some(entry) = entry
        .as_mut()
        .filter(|entry| entry.mode == PinMode::Recursive)
    {
        entry.lineage = super::share(read, "", &entry.cid)?.and_then(|share| share.lineage);
    }
    Ok(entry)
}

/// Returns the size of a sharded upload. No peer measures its root.
fn sharded_size(read: &dyn StateRead, root: &Pin) -> Result<u64, StoreError> {
    let parts = store::of_owner(read, &Owner::Root(root.spec.cid))?.into_iter();
    let shards = parts.filter(|part| part.spec.pin_type == PinType::Shard);
    Ok(shards
        .map(|shard| shard.spec.shard_size)
        .fold(0, u64::saturating_add))
}

/// Returns the catalog whose root a claim keeps.
pub(crate) fn catalog_of(
    read: &dyn StateRead,
    claim: &Claim,
) -> Result<Option<Catalog>, StoreError> {
    Ok(match &claim.owner {
        Owner::Name(id) => records::<Catalog>(read)?.into_iter().find(|c| c.key == *id),
        _ => None,
    })
}

fn entry_of(pin: &Pin, claimed: &PinSpec) -> CatalogEntry {
    let mode = match pin.spec.pin_type {
        PinType::Meta => PinMode::Recursive,
        _ => claimed.mode,
    };
    let is_part = mode == PinMode::Direct && pin.spec.mode == PinMode::Recursive;
    CatalogEntry {
        cid: pin.spec.cid,
        size: if is_part { 0 } else { pin.spec.size },
        mode,
        name: claimed.name.clone(),
        lineage: None,
    }
}

fn is_public(read: &dyn StateRead, claim: &Claim) -> Result<bool, StoreError> {
    Ok(claim.tenant().is_none()
        && !claim.is_for_tree()
        && catalog_of(read, claim)?.is_none()
        && preview_of(read, claim)?.is_none())
}
