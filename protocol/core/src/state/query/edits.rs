//! Queries for the claims that an edit or a synced list changes.

use super::{DescribedClaim, catalog_of, claims::describe, tenants::requests_on};
use crate::{
    claim::{Claim, Owner},
    command::{LEVEL_VERSIONS, Rejection},
    edit::{PinEdit, Weakening},
    id::Cid,
    limits::PAGE_MAX,
    list::{LIST_KEY, ListId},
    pin::PinSpec,
    state::{
        StateHeader,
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
    if let Some(removed) = &edit.restored_name {
        return super::removed_names::claims_with_name(read, tenant, cid, removed);
    }
    if tenant.is_some() && !edit.has_only_labels() {
        return Err(Refusal::Option("tenants change only the name and the metadata".into()).into());
    }
    let (seq, row) = rows::live_row_of_cid(read, cid)?.ok_or(Rejection::NotPinned)?;
    let (own, of_copies) = (own_claims(read, tenant, cid)?, edit.of_copies());
    let has_others = tenant.is_none()
        && if own.is_empty() {
            *edit == of_copies
        } else {
            edit.all_owners
        };
    // Lists show the newest request of a tenant.
    let shown = match tenant {
        Some(_) => own.last(),
        None => own
            .iter()
            .find(|claim| claim.spec.name == row.spec.name)
            .or(own.first()),
    };
    // Below this level, an edit renames all claims.
    let keeps_names = StateHeader::load(read)?.feature_level >= LEVEL_VERSIONS;
    let shown = shown
        .filter(|_| keeps_names)
        .map(|claim| claim.spec.name.clone());
    let selected = edit.only_name.clone().or(shown);
    if let (Some(name), Some(_)) = (&selected, &edit.name)
        && !own.is_empty()
        && !own.iter().any(|claim| claim.spec.has_name(name))
    {
        let text = format!("cannot rename {cid}: you have not pinned it under this name");
        return Err(Rejection::UnknownRecord(text).into());
    }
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
    let mut changed = Vec::new();
    for (mut claim, edit) in edited {
        let before = claim.spec.clone();
        edit.apply(&mut claim.spec, selected.as_ref().unwrap_or(&before.name))
            .map_err(Rejection::LimitExceeded)?;
        check_other_names(&claim, &before, edit)?;
        changed.extend((claim.spec != before).then_some(claim));
    }
    Ok(changed)
}

/// Fails if an edit through a name has weakened a claim with another name.
fn check_other_names(edited: &Claim, before: &PinSpec, edit: &PinEdit) -> Result<(), Rejection> {
    let is_own = matches!(edited.owner, Owner::Operator | Owner::List(..));
    let is_other = edit
        .only_name
        .as_ref()
        .is_some_and(|name| before.has_other_name(name));
    let weaker = Vec::from_iter(Weakening::between(before, &edited.spec).map(|w| w.to_string()));
    if weaker.is_empty() || !is_other || edit.all_owners && !is_own {
        return Ok(());
    }
    Err(Rejection::Claimed(format!(
        "other names of {} would get {}; list them with \"pin ls CID\", and repeat the command with the CID to change all",
        before.cid,
        weaker.join(", ")
    )))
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
