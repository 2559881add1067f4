//! Queries for tenants and their claims.

use super::{
    PinOrder, claim,
    claims::{is_live, role_in_folder},
    page_limit, pin_by_cid,
    unpins::{describe_keeper, given_up_uploads, version_ends_with_unpin},
};
use crate::{
    claim::{Claim, Owner},
    command::{LEVEL_VERSIONS, Rejection},
    id::{Cid, PinSeq},
    limits::PAGE_MAX,
    other_names::UnpinScope,
    pin::{Pin, PinMode},
    records::{
        folder::{label, split_key},
        share::Share,
    },
    request::{PinRequestId, PinRequestKey},
    state::{
        StateHeader,
        claims::store,
        rows,
        trash::has_row,
        tx::{StateRead, StoreError, Table},
    },
    tenant::{Lease, Tenant, Usage},
    tree::tree_key,
};

/// Maximum number of origins of tenants that a fetch uses.
const FETCHED_ORIGINS_MAX: usize = 8;
/// Maximum number of versions that one unpin ends.
const ENDED_VERSIONS_MAX: usize = 1024;

/// Returns the tenant with a name.
pub fn tenant(read: &dyn StateRead, name: &str) -> Result<Option<Tenant>, StoreError> {
    rows::load(read, Table::Tenant, name.as_bytes())
}

/// Returns whether the cluster has a tenant.
pub fn has_tenants(read: &dyn StateRead) -> Result<bool, StoreError> {
    Ok(!read.range(Table::Tenant, &[], None, 1)?.is_empty())
}

/// Returns the usage of a tenant.
pub fn tenant_usage(read: &dyn StateRead, name: &str) -> Result<Usage, StoreError> {
    let usage = stored_usage(read, name)?;
    Ok(Usage {
        bytes: usage
            .bytes
            .saturating_sub(usage.shared)
            .saturating_add(usage.leased),
        ..usage
    })
}

/// Returns the row of a tenant, whose bytes are the sum of the sizes of its pins.
pub(crate) fn stored_usage(read: &dyn StateRead, name: &str) -> Result<Usage, StoreError> {
    Ok(rows::load(read, Table::Usage, name.as_bytes())?.unwrap_or_default())
}

/// Returns the leases of all tenants.
pub fn leases(read: &dyn StateRead) -> Result<Vec<Lease>, StoreError> {
    let found = read.range(Table::Usage, &[], Some(&[Lease::PREFIX + 1]), usize::MAX)?;
    found
        .iter()
        .map(|(key, value)| rows::decode(Table::Usage, key, value))
        .collect()
}

/// Returns up to `limit` uploads of a tenant that have not become the version of a website or a folder.
pub fn tenant_uploads(
    read: &dyn StateRead,
    tenant: &str,
    limit: usize,
) -> Result<Vec<Claim>, StoreError> {
    let of_tree = store::owner_key(&Owner::Deployment(tree_key(Some(tenant))));
    let mut from = store::others_prefix(tenant);
    let (below, mut uploads) = (store::above(&from), Vec::new());
    while uploads.len() < limit {
        let page = read.range(Table::ClaimIndex, &from, Some(&below), PAGE_MAX)?;
        let Some((last, _)) = page.last() else { break };
        from = [last, &[0][..]].concat();
        for row @ (_, claim_key) in &page {
            let owner = claim_key.get(size_of::<PinSeq>()..).unwrap_or_default();
            if owner.first() == Some(&store::kind::DEPLOYMENT) && owner != of_tree {
                uploads.push(store::of_index_row(read, row)?);
            }
        }
    }
    uploads.truncate(limit);
    Ok(uploads)
}

/// Request of a tenant, with the pin that it shares with other owners.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantRequest {
    /// ID of the request.
    pub id: PinRequestId,
    /// Claim with the options of the tenant.
    pub claim: Claim,
    /// Shared pin. The tenant must not see its options and its claims.
    pub pin: Pin,
    /// Whether this is the newest request of the tenant for the CID, which stands for the pin.
    pub is_newest: bool,
    /// Whether other owners have claims on the pin.
    pub is_shared: bool,
}

fn with_pin(
    read: &dyn StateRead,
    tenant: &str,
    claim: Claim,
) -> Result<Option<TenantRequest>, StoreError> {
    let (&Owner::Tenant(_, id), Some(pin)) = (&claim.owner, pin_by_cid(read, &claim.spec.cid)?)
    else {
        return Ok(None);
    };
    let count = pin.claims.as_ref().map_or(1, |claims| claims.count);
    let (mut is_newest, mut is_shared) = (true, false);
    if count > 1 {
        let own = store::owner_prefix(&claim.owner);
        is_newest = store::page(
            read,
            pin.seq,
            &own,
            Some(&store::owner_key(&claim.owner)),
            1,
        )?
        .is_empty();
        is_shared = (paid_claims(read, tenant, pin.seq, page_limit(usize::MAX))? as u64) < count;
    }
    Ok(Some(TenantRequest {
        id,
        claim,
        pin,
        is_newest,
        is_shared,
    }))
}

/// Returns the requests of a tenant with an ID or a CID, the oldest first.
pub fn tenant_requests(
    read: &dyn StateRead,
    tenant: &str,
    key: PinRequestKey,
) -> Result<Vec<TenantRequest>, StoreError> {
    let found = requests_for(read, tenant, key)?.into_iter();
    found
        .filter_map(|claim| with_pin(read, tenant, claim).transpose())
        .collect()
}

/// Gives the request that stands for a pin the names of the other requests of its tenant.
pub fn add_tenant_names(
    read: &dyn StateRead,
    tenant: &str,
    request: &mut TenantRequest,
) -> Result<(), StoreError> {
    let claims = request.pin.claims.as_ref();
    if request.is_newest && claims.is_some_and(|claims| claims.of_tenants > 1) {
        for other in requests_on(read, tenant, request.pin.seq)? {
            request.claim.spec.keep_names(&other.spec);
        }
    }
    Ok(())
}

/// Returns up to `limit` requests of a tenant, starting at the ID `from`.
pub fn tenant_requests_page(
    read: &dyn StateRead,
    tenant: &str,
    from: PinRequestId,
    order: PinOrder,
    limit: usize,
) -> Result<Vec<TenantRequest>, StoreError> {
    let (key, limit) = (|id| store::request_index_key(tenant, id), page_limit(limit));
    let through = |id| [key(id), vec![0]].concat();
    let found = match order {
        PinOrder::NewestFirst => read.range_back(
            Table::ClaimIndex,
            &key(PinRequestId(0)),
            Some(&through(from)),
            limit,
        )?,
        PinOrder::OldestFirst => read.range(
            Table::ClaimIndex,
            &key(from),
            Some(&through(PinRequestId(u64::MAX))),
            limit,
        )?,
    };
    let load = |row| with_pin(read, tenant, store::of_index_row(read, row)?);
    found
        .iter()
        .filter_map(|row| load(row).transpose())
        .collect()
}

/// Returns one of the claims of a tenant on a CID: a request, a version, or any other.
pub fn tenant_claim(
    read: &dyn StateRead,
    tenant: &str,
    cid: &Cid,
) -> Result<Option<Claim>, StoreError> {
    match rows::seq_of_cid(read, cid)? {
        Some(seq) => Ok(store::with_prefix(read, &store::payer_prefix(seq, tenant), 1)?.pop()),
        None => Ok(None),
    }
}

/// Conditions for the fetch of a pin with claims of tenants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantFetch {
    /// Tenants of a pin of unknown size. Empty if the operator wants all of the content, too.
    pub tenants: Vec<String>,
    /// Largest remaining quota of these tenants. `None` without a limit.
    pub bytes_max: Option<u64>,
    /// Origins from the newest claims of the tenants. They are not trusted.
    pub origins: Vec<String>,
}

/// Returns the conditions for the fetch of a pin, or `None` if no tenant has a claim.
pub fn tenant_fetch(read: &dyn StateRead, pin: &Pin) -> Result<Option<TenantFetch>, StoreError> {
    let Some(counts) = pin.claims.as_ref().filter(|claims| claims.of_tenants > 0) else {
        return Ok(None);
    };
    let (mut fetch, mut newest) = (TenantFetch::default(), Vec::new());
    // The operator may want only the root, or content up to a size.
    let of_operator = counts.operator.as_ref().and_then(|own| match own.mode {
        PinMode::Direct => Some(0),
        PinMode::Recursive => own.placement().max_size,
    });
    let is_limited = counts.of_tenants + u64::from(of_operator.is_some()) == counts.count
        && pin.spec.needs_size();
    let mut bytes_max = is_limited.then_some(of_operator.unwrap_or(0));
    for name in payers(read, pin.seq)? {
        newest.extend(requests_on(read, &name, pin.seq)?.pop());
        if let Some(largest) = bytes_max {
            // The content that the pin replaces no longer counts.
            let mut usage = tenant_usage(read, &name)?;
            for older in predecessors(read, &name, &pin.spec.cid)? {
                usage = usage.minus(freed_by(read, &name, &older.spec.cid, 1)?);
            }
            let remaining = tenant(read, &name)?.and_then(|tenant| tenant.remaining_bytes(usage));
            bytes_max = remaining.map(|bytes| bytes.max(largest));
        }
        fetch.tenants.extend(is_limited.then_some(name));
    }
    newest.sort_by_key(|claim| std::cmp::Reverse(claim.since));
    // The tenants take turns, so that none can crowd out the origins of another.
    let turns = (0..FETCHED_ORIGINS_MAX).flat_map(|turn| {
        newest
            .iter()
            .filter_map(move |claim| claim.spec.origins.get(turn))
    });
    fetch.origins = turns.take(FETCHED_ORIGINS_MAX).cloned().collect();
    Ok(Some(TenantFetch { bytes_max, ..fetch }))
}

/// Returns the tenants with a claim on a pin.
pub(crate) fn payers(read: &dyn StateRead, seq: PinSeq) -> Result<Vec<String>, StoreError> {
    let (prefix, mut found) = (store::payers_prefix(seq), Vec::new());
    let (mut from, below) = (prefix.clone(), store::above(&prefix));
    while let Some((key, _)) = read.range(Table::ClaimIndex, &from, Some(&below), 1)?.pop() {
        let name = key.iter().skip(prefix.len()).take_while(|byte| **byte != 0);
        let name = String::from_iter(name.map(|byte| char::from(*byte)));
        from = store::above(&store::payer_prefix(seq, &name)).max(store::above(&key));
        found.push(name);
    }
    Ok(found)
}

/// Counts the claims of a tenant on a pin, up to `limit`.
pub(crate) fn paid_claims(
    read: &dyn StateRead,
    tenant: &str,
    seq: PinSeq,
    limit: usize,
) -> Result<usize, StoreError> {
    let prefix = store::payer_prefix(seq, tenant);
    Ok(read
        .range(
            Table::ClaimIndex,
            &prefix,
            Some(&store::above(&prefix)),
            limit,
        )?
        .len())
}

/// Returns the usage that a tenant frees if this number of its claims on a CID end.
pub(crate) fn freed_by(
    read: &dyn StateRead,
    tenant: &str,
    cid: &Cid,
    claims: usize,
) -> Result<Usage, StoreError> {
    let mut freed = Usage::default();
    // Other pins of a family may keep all of its bytes.
    let is_alone = |share: Share| share.base.is_none() && share.successors.is_empty();
    if let Some((seq, row)) = rows::live_row_of_cid(read, cid)?
        && paid_claims(read, tenant, seq, claims + 1)? <= claims
        && super::share(read, tenant, cid)?.is_none_or(is_alone)
    {
        freed = Usage::of_content(Some(&row.spec));
    }
    freed.pins = claims as u64;
    Ok(freed)
}

/// Returns the claims that keep content until the tenant's pin of a CID has its copies.
pub(crate) fn predecessors(
    read: &dyn StateRead,
    tenant: &str,
    cid: &Cid,
) -> Result<Vec<Claim>, StoreError> {
    let mut claims = store::of_owner(read, &Owner::Update(*cid))?;
    claims.retain(|claim| claim.tenant() == Some(tenant));
    Ok(claims)
}

/// Returns the requests of a tenant for a pin, the oldest first.
pub(crate) fn requests_on(
    read: &dyn StateRead,
    tenant: &str,
    seq: PinSeq,
) -> Result<Vec<Claim>, StoreError> {
    store::of_pin(
        read,
        seq,
        &store::owner_prefix(&Owner::Tenant(tenant.to_owned(), PinRequestId(0))),
    )
}

/// Returns the claims that stand in for the records of a tenant or the operator during a restore.
pub(crate) fn stand_ins(
    read: &dyn StateRead,
    tenant: Option<&str>,
    seq: PinSeq,
) -> Result<Vec<Claim>, StoreError> {
    let Some(tenant) = tenant else {
        return Ok(Vec::from_iter(store::get(read, seq, &Owner::Backup)?));
    };
    let requests = requests_on(read, tenant, seq)?.into_iter();
    Ok(requests.filter(|claim| claim.stands_in).collect())
}

/// Returns whether a claim on a CID stands in for the records of a tenant or the operator.
pub fn has_stand_in(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
) -> Result<bool, StoreError> {
    let Some(seq) = rows::seq_of_cid(read, cid)? else {
        return Ok(false);
    };
    Ok(!stand_ins(read, tenant, seq)?.is_empty())
}

pub(crate) fn requests_for(
    read: &dyn StateRead,
    tenant: &str,
    key: PinRequestKey,
) -> Result<Vec<Claim>, StoreError> {
    match key {
        PinRequestKey::Id(id) => Ok(Vec::from_iter(request(read, tenant, id)?)),
        PinRequestKey::Cid(cid) => rows::seq_of_cid(read, &cid)?
            .map_or(Ok(Vec::new()), |seq| requests_on(read, tenant, seq)),
    }
}

pub(crate) fn request(
    read: &dyn StateRead,
    tenant: &str,
    id: PinRequestId,
) -> Result<Option<Claim>, StoreError> {
    let key = store::request_index_key(tenant, id);
    let row = read.get(Table::ClaimIndex, &key)?.map(|value| (key, value));
    row.map(|row| store::of_index_row(read, &row)).transpose()
}

/// Returns whether a request of the tenant for another CID has an ID.
pub(crate) fn is_taken(
    read: &dyn StateRead,
    tenant: &str,
    id: PinRequestId,
    cid: &Cid,
) -> Result<bool, StoreError> {
    Ok(request(read, tenant, id)?.is_some_and(|other| other.spec.cid != *cid))
}

pub(crate) fn last_request_id(
    read: &dyn StateRead,
    tenant: &str,
) -> Result<Option<PinRequestId>, StoreError> {
    let [from, last] = [0, u64::MAX].map(|id| store::request_index_key(tenant, PinRequestId(id)));
    let found = read
        .range_back(Table::ClaimIndex, &from, Some(&last), 1)?
        .pop();
    found
        .map(|(key, _)| rows::request_of_key(Table::ClaimIndex, &key))
        .transpose()
}

/// Returns whether a restore has to add this claim of a tenant.
pub(super) fn is_missing(
    read: &dyn StateRead,
    tenant: &str,
    new: &Claim,
) -> Result<bool, StoreError> {
    let Some(seq) = rows::seq_of_cid(read, &new.spec.cid)? else {
        return Ok(true);
    };
    let keeps_names = matches!(new.owner, Owner::Tenant(..))
        && StateHeader::load(read)?.feature_level >= LEVEL_VERSIONS;
    let lacks_names = |own: &Claim| keeps_names && !own.spec.has_names_of(&new.spec);
    Ok(match new.owner {
        Owner::Backup => {
            let own = store::with_prefix(
                read,
                &store::payer_prefix(seq, tenant),
                page_limit(usize::MAX),
            )?;
            for own in own.iter().filter(|own| own.spec.covers(&new.spec)) {
                if own.stands_in || super::claims::is_lasting_record(read, own)? {
                    return Ok(false);
                }
            }
            true
        }
        Owner::Tenant(_, id) if is_taken(read, tenant, id, &new.spec.cid)? => {
            requests_on(read, tenant, seq)?
                .iter()
                .all(|own| own.stands_in || !own.spec.covers(&new.spec) || lacks_names(own))
        }
        _ => claim(read, &new.spec.cid, &new.owner)?
            .is_none_or(|own| own.spec.raised_to(&new.spec) != own.spec || lacks_names(&own)),
    })
}

/// Returns the rejection of an unpin by a tenant without a request for the CID.
pub(crate) fn unpin_refusal(
    read: &dyn StateRead,
    tenant: &str,
    cid: &Cid,
) -> Result<Rejection, StoreError> {
    let has_level = StateHeader::load(read)?.feature_level >= LEVEL_VERSIONS;
    let cause = match tenant_claim(read, tenant, cid)?.map(|claim| claim.owner) {
        Some(Owner::Version(key, number)) if has_level && split_key(&key).is_some() => {
            let (role, ending) = role_in_folder(read, (&key, number), cid, None)?;
            format!("{role}; {ending}")
        }
        Some(Owner::Version(host, number)) if has_level && !is_live(read, &host, number)? => {
            let first = match was_unpinned(read, tenant, cid)? {
                true => format!(
                    ", and its pin is in the trash; to delete the version too, run \"trash empty {cid}\" and then"
                ),
                false => "; to delete it, run".to_owned(),
            };
            format!("version {number} of {host}{first} \"pin rm {cid}\"")
        }
        Some(Owner::Version(key, _)) if split_key(&key).is_some() => format!(
            "the newest version of folder {0}; run \"folder rm {0}\"",
            label(&key)
        ),
        Some(Owner::Version(host, _)) => format!(
            "the live version of {host}; deploy another version, or run \"site rm --unpin {host}\""
        ),
        Some(Owner::TenantUpdate(_, to)) => {
            format!("the predecessor of {to}; wait until that has its copies, or unpin that")
        }
        Some(Owner::Name(_)) => {
            "the present or former content of a name; publish other content, or remove the key"
                .to_owned()
        }
        _ => return Ok(Rejection::NotPinned),
    };
    Ok(Rejection::Claimed(format!(
        "cannot unpin {cid}: it is {cause}"
    )))
}

/// Returns whether the trash of a tenant has its pin of a CID.
fn was_unpinned(read: &dyn StateRead, tenant: &str, cid: &Cid) -> Result<bool, StoreError> {
    has_row(read, Some(tenant), cid, |claim| {
        matches!(claim.owner, Owner::Tenant(..))
    })
}

/// Returns the former versions, or the uploads of versions, that an unpin by a tenant ends. It ends none if the tenant
/// has a request for the CID, and its repetition ends no version either.
pub(crate) fn ended_without_request(
    read: &dyn StateRead,
    tenant: &str,
    cid: &Cid,
    scope: &UnpinScope,
) -> Result<Vec<Claim>, StoreError> {
    if *scope != UnpinScope::default()
        || !requests_for(read, tenant, PinRequestKey::Cid(*cid))?.is_empty()
    {
        return Ok(Vec::new());
    }
    let uploads = given_up_uploads(read, Some(tenant), cid)?;
    if !uploads.is_empty()
        || StateHeader::load(read)?.feature_level >= LEVEL_VERSIONS
            && was_unpinned(read, tenant, cid)?
    {
        return Ok(uploads);
    }
    let Some(seq) = rows::seq_of_cid(read, cid)? else {
        return Ok(Vec::new());
    };
    let mut former = Vec::new();
    for claim in store::with_prefix(read, &store::payer_prefix(seq, tenant), ENDED_VERSIONS_MAX)? {
        if let Owner::Version(host, number) = &claim.owner
            && version_ends_with_unpin(read, host, *number)?
        {
            former.push(claim);
        }
    }
    Ok(former)
}

/// Returns the rejection that an unpin by a tenant would get.
pub fn tenant_unpin_refusal(
    read: &dyn StateRead,
    tenant: &str,
    cid: &Cid,
) -> Result<Option<Rejection>, StoreError> {
    plan_tenant_unpin(read, tenant, cid, &UnpinScope::default())
}

/// Like [`tenant_unpin_refusal`], for an unpin with limits.
pub(super) fn plan_tenant_unpin(
    read: &dyn StateRead,
    tenant: &str,
    cid: &Cid,
    scope: &UnpinScope,
) -> Result<Option<Rejection>, StoreError> {
    let requests = requests_for(read, tenant, PinRequestKey::Cid(*cid))?;
    Ok(match requests.is_empty() {
        true if ended_without_request(read, tenant, cid, scope)?.is_empty() => {
            Some(unpin_refusal(read, tenant, cid)?)
        }
        false if !requests.iter().any(|claim| scope.includes(claim)) => {
            Some(scope.unknown_name(cid))
        }
        _ => None,
    })
}

/// Returns a claim of a tenant that stays after its unpin.
#[doc(hidden)]
pub fn tenant_keeper(
    read: &dyn StateRead,
    tenant: &str,
    cid: &Cid,
    scope: &UnpinScope,
) -> Result<Option<super::DescribedClaim>, StoreError> {
    let Some(seq) = rows::seq_of_cid(read, cid)? else {
        return Ok(None);
    };
    let ended = ended_without_request(read, tenant, cid, scope)?;
    let stays = |claim: &Claim| match claim.owner {
        Owner::Tenant(..) => !scope.ends(claim),
        _ => !ended.contains(claim),
    };
    let claims = store::with_prefix(read, &store::payer_prefix(seq, tenant), PAGE_MAX)?;
    // The tenant's own pin comes first, as that of the operator does.
    let staying = claims.into_iter().filter(stays);
    let keeper = staying.min_by_key(|claim| !matches!(claim.owner, Owner::Tenant(..)));
    keeper
        .map(|claim| describe_keeper(read, claim, scope))
        .transpose()
}
