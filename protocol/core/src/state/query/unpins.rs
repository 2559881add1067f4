//! Decides which claims an unpin ends.

use std::collections::BTreeSet;

use super::claims::{DescribedClaim, describe, is_live, listed_names};
use crate::{
    claim::{Claim, Owner},
    command::{LEVEL_VERSIONS, Rejection},
    id::{Cid, PinSeq},
    limits::PAGE_MAX,
    other_names::UnpinScope,
    records::folder::split_key,
    state::{
        StateHeader,
        claims::store::{self, ClaimCounts, kind},
        rows::{self, LiveRow},
        tx::{StateRead, StoreError},
    },
    tree::is_tree,
};

/// Result that an unpin would have.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnpinPlan {
    /// The CID has no pin afterwards.
    Removed,
    /// Some claims end. This one keeps the pin, perhaps with others.
    Kept(Box<DescribedClaim>),
    /// No claim ends.
    Refused(Box<DescribedClaim>),
}

/// Returns whether an unpin by the owner of a website or a folder can end one of its versions.
pub(super) fn version_ends_with_unpin(
    read: &dyn StateRead,
    key: &str,
    number: u64,
) -> Result<bool, StoreError> {
    let has_retention =
        split_key(key).is_some() && StateHeader::load(read)?.feature_level >= LEVEL_VERSIONS;
    Ok(!has_retention && !is_live(read, key, number)?)
}

/// Returns the uploads of deployments that an unpin by their owner gives up: all, if nothing else keeps the pin. A tenant
/// sees only its own claims. The uploads of a tree stay, because `ipfs add --pin=false` has acknowledged them.
pub(super) fn given_up_uploads(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
) -> Result<Vec<Claim>, StoreError> {
    let Some((seq, row)) = rows::live_row_of_cid(read, cid)? else {
        return Ok(Vec::new());
    };
    let mut uploads = store::page(read, seq, &[kind::DEPLOYMENT], None, PAGE_MAX)?;
    uploads.retain(|claim| {
        claim.tenant() == tenant && matches!(&claim.owner, Owner::Deployment(key) if !is_tree(key))
    });
    if uploads.is_empty() || StateHeader::load(read)?.feature_level < LEVEL_VERSIONS {
        return Ok(Vec::new());
    }
    let has_only_uploads = match tenant {
        Some(name) => {
            let prefix = store::payer_prefix(seq, name);
            store::with_prefix(read, &prefix, uploads.len() + 1)?.len() == uploads.len()
        }
        None => ClaimCounts::of(Some(&row)).count() == uploads.len() as u64,
    };
    Ok(match has_only_uploads {
        true => uploads,
        false => Vec::new(),
    })
}

/// Returns whether an unpin of the operator ends a claim.
pub(super) fn ends_with_unpin(read: &dyn StateRead, claim: &Claim) -> Result<bool, StoreError> {
    Ok(match &claim.owner {
        Owner::Tenant(..) | Owner::TenantUpdate(..) => false,
        _ if claim.payer.is_some() => false,
        Owner::List(..) | Owner::Operator | Owner::Request(_) | Owner::Backup => true,
        Owner::Name(_) | Owner::Upload(_) | Owner::Files(..) => false,
        Owner::Deployment(_) => !given_up_uploads(read, None, &claim.spec.cid)?.is_empty(),
        Owner::Version(key, number) => version_ends_with_unpin(read, key, *number)?,
        Owner::Root(root) => rows::live_row_of_cid(read, root)?.is_none(),
        // Otherwise two updates in opposite directions could keep each other forever.
        Owner::Update(to) => rows::live_row_of_cid(read, to)?.is_none_or(|(_, row)| {
            let counts = ClaimCounts::of(Some(&row));
            counts.operator.is_none() && matches!(counts.owners.first(), Some(Owner::Update(_)))
        }),
    })
}

/// Returns the claims of a pin that an unpin ends, or from which it takes a name.
pub(crate) fn affected_by_unpin(
    read: &dyn StateRead,
    seq: PinSeq,
    row: &LiveRow,
    scope: &UnpinScope,
) -> Result<Vec<Claim>, StoreError> {
    let mut ended = Vec::from_iter(store::of_operator(row).filter(|own| scope.includes(own)));
    for kind in [
        kind::VERSION,
        kind::ROOT,
        kind::DEPLOYMENT,
        kind::BACKUP,
        kind::REQUEST,
        kind::LIST,
        kind::UPDATE,
    ] {
        for claim in store::of_pin(read, seq, &[kind])? {
            if scope.includes(&claim) && ends_with_unpin(read, &claim)? {
                ended.push(claim);
            }
        }
    }
    Ok(ended)
}

/// Returns the rejection of an unpin that ends no claim.
pub(crate) fn refusal(
    read: &dyn StateRead,
    seq: PinSeq,
    row: &LiveRow,
    scope: &UnpinScope,
) -> Result<Rejection, StoreError> {
    let first = store::page(read, seq, &[], None, 1)?.pop();
    Ok(
        match first.filter(|claim| scope.name.is_empty() || claim.spec.has_name(&scope.name)) {
            Some(claim) => describe(read, claim)?.refusal(),
            None if scope.name.is_empty() => Rejection::NotPinned,
            None => scope.unknown_name(&row.spec.cid),
        },
    )
}

/// Returns the rejection that an unpin by the operator or a tenant would get.
#[doc(hidden)]
pub fn planned_refusal(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
    scope: &UnpinScope,
) -> Result<Option<Rejection>, StoreError> {
    match (tenant, rows::live_row_of_cid(read, cid)?) {
        (Some(tenant), _) => super::tenants::plan_tenant_unpin(read, tenant, cid, scope),
        (None, Some((seq, row))) if affected_by_unpin(read, seq, &row, scope)?.is_empty() => {
            refusal(read, seq, &row, scope).map(Some)
        }
        (None, _) => Ok(None),
    }
}

/// Returns the claims that an unpin of the CID by the operator or a tenant would end.
pub(super) fn unpinned_claims(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
) -> Result<Vec<Claim>, StoreError> {
    match (rows::live_row_of_cid(read, cid)?, tenant) {
        (None, _) => Ok(Vec::new()),
        (Some((seq, _)), Some(tenant)) => super::tenants::requests_on(read, tenant, seq),
        (Some((seq, row)), None) => affected_by_unpin(read, seq, &row, &UnpinScope::default()),
    }
}

/// Returns the names that an unpin by the operator or a tenant would remove, except for the empty one.
#[doc(hidden)]
pub fn unpinned_names(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
) -> Result<BTreeSet<String>, StoreError> {
    let claims = unpinned_claims(read, tenant, cid)?;
    let names = claims.iter().flat_map(|claim| claim.spec.names());
    Ok(names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect())
}

/// Returns the result that an unpin would have.
pub fn unpin_plan(read: &dyn StateRead, cid: &Cid) -> Result<UnpinPlan, StoreError> {
    plan_unpin(read, cid, &UnpinScope::default())
}

/// Like [`unpin_plan`], for an unpin with limits.
#[doc(hidden)]
pub fn plan_unpin(
    read: &dyn StateRead,
    cid: &Cid,
    scope: &UnpinScope,
) -> Result<UnpinPlan, StoreError> {
    let Some((seq, row)) = rows::live_row_of_cid(read, cid)? else {
        return Ok(UnpinPlan::Removed);
    };
    let (mut own, mut after) = (store::of_operator(&row), None);
    loop {
        let page = store::page(read, seq, &[], after.as_deref(), PAGE_MAX)?;
        after = page.last().map(|last| store::owner_key(&last.owner));
        for claim in own.take().into_iter().chain(page) {
            if !(scope.ends(&claim) && ends_with_unpin(read, &claim)?) {
                let keeper = Box::new(describe_keeper(read, claim, scope)?);
                return Ok(
                    match affected_by_unpin(read, seq, &row, scope)?.is_empty() {
                        true => UnpinPlan::Refused(keeper),
                        false => UnpinPlan::Kept(keeper),
                    },
                );
            }
        }
        if after.is_none() {
            return Ok(UnpinPlan::Removed);
        }
    }
}

/// Describes a claim as it is after an unpin that does not end it.
pub(super) fn describe_keeper(
    read: &dyn StateRead,
    mut claim: Claim,
    scope: &UnpinScope,
) -> Result<DescribedClaim, StoreError> {
    if scope.name.is_empty() {
        return describe(read, claim);
    }
    for name in scope.names() {
        if claim.spec.other_names().next().is_some() {
            claim.spec.remove_name(name);
        }
    }
    let has_role_with_names = matches!(claim.owner, Owner::Operator | Owner::Tenant(..));
    let mut keeper = describe(read, claim)?;
    // The role lists only several names.
    if has_role_with_names && keeper.claim.spec.other_names().next().is_none() {
        keeper.role += &listed_names(&keeper.claim.spec);
    }
    Ok(keeper)
}

/// Returns the versions of websites that an unpin by the operator or a tenant would end.
#[doc(hidden)]
pub fn unpinned_versions(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
    scope: &UnpinScope,
) -> Result<Vec<Owner>, StoreError> {
    let claims = match (tenant, rows::live_row_of_cid(read, cid)?) {
        (_, None) => Vec::new(),
        (Some(tenant), _) => super::tenants::ended_without_request(read, tenant, cid, scope)?,
        (None, Some((seq, row))) => affected_by_unpin(read, seq, &row, scope)?,
    };
    let owners = claims.into_iter().map(|claim| claim.owner);
    Ok(owners
        .filter(|owner| matches!(owner, Owner::Version(..)))
        .collect())
}
