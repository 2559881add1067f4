//! Queries for the claims that an edit or a synced list changes.

use super::{DescribedClaim, catalog_of, claims::describe, tenants::requests_on};
use crate::{
    claim::{Claim, Owner},
    command::Rejection,
    edit::{PinEdit, Weakening},
    id::Cid,
    limits::PAGE_MAX,
    list::{LIST_KEY, ListId},
    pin::PinSpec,
    records::folder::label,
    state::{
        apply::CommandError,
        claims::store::{self, kind},
        rows,
        tx::{StateRead, StoreError, Table},
    },
    tenant::Refusal,
};

/// Returns the claims with which the operator or a tenant pins a CID itself or through a list.
fn own_claims(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
) -> Result<Vec<Claim>, StoreError> {
    match (rows::live_row_of_cid(read, cid)?, tenant) {
        (None, _) => Ok(Vec::new()),
        (Some((seq, _)), Some(tenant)) => requests_on(read, tenant, seq),
        (Some((seq, row)), None) => Ok(store::of_operator(&row)
            .into_iter()
            .chain(store::of_pin(read, seq, &[kind::LIST])?)
            .collect()),
    }
}

/// Returns the claims that an edit changes, with their new options.
pub fn edited_claims(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
    edit: &PinEdit,
) -> Result<Vec<Claim>, CommandError> {
    if tenant.is_some() && !edit.has_only_labels() {
        return Err(Refusal::Option("tenants change only the name and the metadata".into()).into());
    }
    let (seq, _) = rows::live_row_of_cid(read, cid)?.ok_or(Rejection::NotPinned)?;
    let (own, of_copies) = (own_claims(read, tenant, cid)?, edit.of_copies());
    let has_others = tenant.is_none()
        && if own.is_empty() {
            *edit == of_copies
        } else {
            edit.all_owners
        };
    let mut edited = Vec::from_iter(own.into_iter().map(|claim| (claim, edit)));
    if has_others {
        for kind in [kind::VERSION, kind::NAME, kind::BACKUP, kind::REQUEST] {
            for claim in store::of_pin(read, seq, &[kind])? {
                if claim.tenant().is_none() && catalog_of(read, &claim)?.is_none() {
                    edited.push((claim, &of_copies));
                }
            }
        }
    }
    match (edited.is_empty(), tenant) {
        (true, Some(_)) => return Err(Rejection::NotPinned.into()),
        (true, None) => return Err(Rejection::Claimed(format!(
            "cannot change {cid}: only other owners keep it, and only the copies and rules of sites, names and \
             requests can change; use \"pin add\" for a pin of your own")).into()),
        (false, _) => {}
    }
    if let (Some(name), Some(_)) = (&edit.only_name, &edit.name)
        && !edited.iter().any(|(claim, _)| claim.spec.has_name(name))
    {
        let text = format!("cannot rename {cid}: you have not pinned it under this name");
        return Err(Rejection::UnknownRecord(text).into());
    }
    let mut changed = Vec::new();
    for (mut claim, edit) in edited {
        let before = claim.spec.clone();
        edit.apply(&mut claim.spec)
            .map_err(Rejection::LimitExceeded)?;
        if claim.spec != before && !is_spared(&claim, &before, edit)? {
            changed.push(claim);
        }
    }
    Ok(changed)
}

/// Returns whether an edit through a name leaves out a claim, which it would weaken for another site or folder. Fails if
/// it would weaken another name of the operator, whose names share their options.
fn is_spared(edited: &Claim, before: &PinSpec, edit: &PinEdit) -> Result<bool, Rejection> {
    let weaker = Vec::from_iter(Weakening::between(before, &edited.spec).map(|w| w.to_string()));
    let Some(name) = edit.only_name.as_ref().filter(|_| !weaker.is_empty()) else {
        return Ok(false);
    };
    match &edited.owner {
        Owner::Operator | Owner::List(..) if before.has_other_name(name) => {
            let (cid, weaker) = (before.cid, weaker.join(", "));
            Err(Rejection::Claimed(format!(
                "other names of {cid} would get {weaker}; to change all names, repeat the command with the CID; \
                 to remove one name, use \"pin rm NAME\""
            )))
        }
        Owner::Version(key, _) => Ok(label(key) != name && !edit.all_owners),
        _ => Ok(false),
    }
}

/// Returns the claims that a prune ends. Before lists had claims, they marked that of the operator.
pub fn list_claims(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
    list: &ListId,
) -> Result<Vec<Claim>, StoreError> {
    let mut claims = own_claims(read, tenant, cid)?;
    claims.retain(|claim| list.owns(&claim.spec.metadata));
    Ok(claims)
}

/// Returns a claim that keeps a pin after a prune by the operator.
pub fn keeper_after_prune(
    read: &dyn StateRead,
    cid: &Cid,
    list: &ListId,
) -> Result<Option<DescribedClaim>, StoreError> {
    let Some((seq, row)) = rows::live_row_of_cid(read, cid)? else {
        return Ok(None);
    };
    let ended = list_claims(read, None, cid, list)?;
    let mut all = store::of_operator(&row).into_iter().chain(store::page(
        read,
        seq,
        &[],
        None,
        ended.len() + 1,
    )?);
    all.find(|claim| !ended.contains(claim))
        .map(|claim| describe(read, claim))
        .transpose()
}

/// Returns the next claims of the lists with a name, or `None` at the end. `position` starts empty.
pub fn list_page(
    read: &dyn StateRead,
    tenant: Option<&str>,
    name: &str,
    position: &mut Vec<u8>,
) -> Result<Option<Vec<Claim>>, StoreError> {
    let prefix = tenant.map_or_else(
        || store::owned_prefix(&Owner::List(name.to_owned(), 0)),
        store::tenant_prefix,
    );
    let found = read.range(
        Table::ClaimIndex,
        (&prefix).max(position),
        Some(&store::above(&prefix)),
        PAGE_MAX,
    )?;
    let Some((last, _)) = found.last() else {
        return Ok(None);
    };
    *position = [last, &[0][..]].concat();
    let mut claims = found
        .iter()
        .map(|row| store::of_index_row(read, row))
        .collect::<Result<Vec<_>, _>>()?;
    claims.retain(|claim| {
        matches!(claim.owner, Owner::List(..) | Owner::Tenant(..))
            && claim
                .spec
                .metadata
                .get(LIST_KEY)
                .is_some_and(|own| own == name)
    });
    Ok(Some(claims))
}
