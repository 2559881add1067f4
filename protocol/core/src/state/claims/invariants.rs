//! Checks the invariants of the claims.

use std::collections::{BTreeMap, BTreeSet};

use super::store::{self, ClaimCounts};
use crate::{
    claim::{Claim, Owner},
    command::LEVEL_CLAIMS,
    id::PinSeq,
    list::ListId,
    pin::PinSpec,
    records::{share::Share, version::Version},
    request::PinRequestKey,
    site::{Site, target_root},
    state::{
        StateHeader, StateViolation,
        invariants::each_row,
        query,
        rows::{self, LiveRow},
        tx::{StateRead, StoreError, Table},
    },
    tenant::{Lease, Usage},
};

/// Checks that each claim has its pin, its owner and its index rows, and each website its versions.
pub(crate) fn check_claims(
    read: &dyn StateRead,
    header: &StateHeader,
) -> Result<(), StateViolation> {
    let mut expected = BTreeMap::new();
    let (mut usage, mut paid) = (BTreeMap::<String, Usage>::new(), BTreeSet::new());
    each_row(read, Table::Claim, |key, value| {
        let seq = rows::seq_of_key(Table::Claim, key.get(..8).unwrap_or_default())?;
        let claim: Claim = rows::decode(Table::Claim, &key, &value)?;
        let pin = rows::live_row_of_cid(read, &claim.spec.cid)?;
        if let Some((tenant, (_, row))) = claim.tenant().zip(pin.as_ref()) {
            let counted = usage.entry(tenant.to_owned()).or_default();
            *counted = counted.plus(Usage::CLAIM);
            if paid.insert((seq, tenant.to_owned())) {
                *counted = counted.plus(Usage::of_content(Some(&row.spec)));
            }
        }
        let has_pin = pin.is_some_and(|(found, row)| found == seq && row.claims.is_some());
        if !has_pin || key != store::claim_key(seq, &claim.owner) || !has_owner(read, seq, &claim)?
        {
            let reason = format!("the claim of {:?} lacks its pin or its owner", claim.owner);
            return Err(StateViolation::Pin { seq, reason });
        }
        let keys = store::index_keys(seq, &claim).into_iter();
        expected.extend(keys.map(|index_key| (index_key, key.clone())));
        Ok(())
    })?;
    let mut found = BTreeMap::new();
    each_row(read, Table::ClaimIndex, |key, value| {
        found.insert(key, value);
        Ok(())
    })?;
    if found != expected {
        return Err(StateViolation::Index {
            name: "claims".to_owned(),
            expected: expected.len().to_string(),
            found: found.len().to_string(),
        });
    }
    check_shares(read, &mut usage)?;
    for lease in query::leases(read)? {
        usage.entry(lease.tenant).or_default().leased += lease.bytes;
    }
    check_usage(read, &usage)?;
    crate::state::trash::check_trash(read)?;
    match header.feature_level >= LEVEL_CLAIMS {
        true => check_versions(read),
        false => Ok(()),
    }
}

/// Checks that each share has its pin and its relatives, and counts the savings.
fn check_shares(
    read: &dyn StateRead,
    usage: &mut BTreeMap<String, Usage>,
) -> Result<(), StateViolation> {
    each_row(read, Table::Share, |key, value| {
        let share: Share = rows::decode(Table::Share, &key, &value)?;
        let (payer, cid) = (&share.payer, share.cid);
        let saved = rows::live_row_of_cid(read, &cid)?.map(|(_, row)| {
            share
                .base
                .map_or(0, |_| row.spec.size.saturating_sub(share.added))
        });
        let mut is_valid = saved == Some(share.saved);
        if let Some(base) = &share.base {
            is_valid &=
                query::share(read, payer, base)?.is_some_and(|base| base.successors.contains(&cid));
        }
        for next in &share.successors {
            is_valid &= query::share(read, payer, next)?.is_some_and(|next| next.base == Some(cid));
        }
        if !payer.is_empty() {
            is_valid &= query::tenant_claim(read, payer, &cid)?.is_some();
            usage.entry(payer.clone()).or_default().shared += share.saved;
        }
        match is_valid {
            true => Ok(()),
            false => Err(StateViolation::System(format!(
                "{share:?} does not match its pin or its relatives"
            ))),
        }
    })
}

/// Checks that the counters of the tenants equal a recount.
fn check_usage(
    read: &dyn StateRead,
    counted: &BTreeMap<String, Usage>,
) -> Result<(), StateViolation> {
    let mut stored = BTreeMap::new();
    each_row(read, Table::Usage, |key, value| {
        if matches!(
            key.first(),
            Some(&(Lease::PREFIX | crate::tenant::LinkUse::PREFIX))
        ) {
            return Ok(());
        }
        let name = String::from_utf8_lossy(&key).into_owned();
        if query::tenant(read, &name)?.is_none() {
            return Err(StateViolation::System(format!(
                "tenant {name} has claims but no row"
            )));
        }
        stored.insert(name, rows::decode(Table::Usage, &key, &value)?);
        Ok(())
    })?;
    if stored != *counted {
        return Err(StateViolation::Index {
            name: "usage".to_owned(),
            expected: format!("{counted:?}"),
            found: format!("{stored:?}"),
        });
    }
    Ok(())
}

fn has_owner(read: &dyn StateRead, seq: PinSeq, claim: &Claim) -> Result<bool, StoreError> {
    let cid = Some(claim.spec.cid);
    let expires = claim.spec.expire_at.is_some();
    Ok(match &claim.owner {
        Owner::Operator => false,
        Owner::Version(host, number) => {
            let version = query::version(read, host, *number)?;
            !expires
                && version.is_some_and(|version| {
                    target_root(&version.target) == cid && version.tenant == claim.payer
                })
        }
        Owner::Name(id) => {
            let name = rows::load(read, Table::Ipns, id.as_bytes())?;
            expires || name.as_ref().and_then(crate::name::Name::claimed_root) == cid
        }
        Owner::Request(id) => query::request(read, *id)?.is_some_and(|request| request.seq == seq),
        Owner::Update(to) => rows::live_row_of_cid(read, to)?.is_some(),
        Owner::Upload(_) | Owner::Deployment(_) => expires,
        Owner::Tenant(..) => !expires,
        Owner::Files(key, number) => {
            !expires && (*number == crate::tree::NEXT_ROOT || query::site(read, key)?.is_some())
        }
        Owner::TenantUpdate(tenant, to) => {
            !query::tenants::requests_for(read, tenant, PinRequestKey::Cid(*to))?.is_empty()
        }
        // A restore may bring the root later.
        Owner::Root(_) | Owner::Backup => true,
        Owner::List(..) => {
            ListId::of(&claim.spec.metadata).is_some_and(|list| list.owner() == claim.owner)
        }
    })
}

fn check_versions(read: &dyn StateRead) -> Result<(), StateViolation> {
    let mut counted = BTreeMap::<String, (u64, u64)>::new();
    each_row(read, Table::Version, |key, value| {
        let version: Version = rows::decode(Table::Version, &key, &value)?;
        let (count, last) = counted.entry(version.host).or_default();
        (*count, *last) = (*count + 1, version.number);
        Ok(())
    })?;
    for site in query::sites_and_folders(read)? {
        let (count, last) = counted.remove(&site.host).unwrap_or_default();
        if let Some(preview) = &site.preview {
            let parent: Option<Site> = rows::load(read, Table::Site, preview.of.as_bytes())?;
            if count != 1 || parent.is_none_or(|parent| parent.tenant != site.tenant) {
                let text = format!("the preview {} does not match its site", site.host);
                return Err(StateViolation::System(text));
            }
        }
        let live = query::version(read, &site.host, site.history.live)?;
        if count != site.history.count
            || last > site.history.last
            || live.is_none_or(|live| live.target != site.target)
        {
            let text = format!("the versions of {} do not match the site", site.host);
            return Err(StateViolation::System(text));
        }
    }
    match counted.into_keys().next() {
        Some(host) => Err(StateViolation::System(format!(
            "{host} has versions but no site"
        ))),
        None => Ok(()),
    }
}

/// Checks that the counts of a pin equal a recount, and that the pin follows from its claims.
pub(crate) fn check_counts(
    read: &dyn StateRead,
    seq: PinSeq,
    row: &LiveRow,
) -> Result<(), StateViolation> {
    let Some(stored) = row.claims.as_deref() else {
        return Ok(());
    };
    let operator = stored.operator.clone();
    let mut counts = ClaimCounts {
        operator,
        ..ClaimCounts::default()
    };
    for claim in store::of_pin(read, seq, &[])? {
        counts.count_claim(&claim, true);
    }
    let derived = counts.derive(read, seq, Some(&row.spec))?;
    // Hints of former claims may stay.
    let (origins, size) = (row.spec.origins.clone(), row.spec.size);
    let derived = derived.map(|spec| PinSpec {
        origins,
        size,
        ..spec
    });
    if counts != *stored || counts.needs.is_empty() || derived.as_ref() != Some(&row.spec) {
        let reason = format!("the claims give {counts:?} and {derived:?}, not {row:?}");
        return Err(StateViolation::Pin { seq, reason });
    }
    Ok(())
}
