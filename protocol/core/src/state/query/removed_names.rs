//! Finds the names that an unpin takes from claims that stay, and gives them back.

use std::collections::BTreeSet;

use super::unpins::unpinned_claims;
use crate::{
    claim::{Claim, Owner},
    command::Rejection,
    id::Cid,
    limits::NAME_CHARS_MAX,
    list::ListId,
    other_names::{RemovedName, UnpinScope},
    request::PinRequestId,
    state::{
        apply::CommandError,
        claims::store,
        tx::{StateRead, StoreError},
    },
};

/// Names that an unpin would remove.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct NamePlan {
    /// Names of the claims that stay.
    taken: Vec<RemovedName>,
    /// Names that come into the trash with their claims.
    trashed: Vec<RemovedName>,
    /// Keys of all claims that the sender can unpin.
    owners: BTreeSet<String>,
}

impl NamePlan {
    /// Plans an unpin of the operator or a tenant.
    pub fn new(
        read: &dyn StateRead,
        tenant: Option<&str>,
        cid: &Cid,
        scope: &UnpinScope,
    ) -> Result<Self, StoreError> {
        let mut plan = Self::default();
        for claim in named_claims(read, tenant, cid)? {
            let (owner, spec) = (opaque_key(&claim), &claim.spec);
            let list = match scope.ends(&claim) {
                true => &mut plan.trashed,
                false => &mut plan.taken,
            };
            list.extend(
                scope
                    .names()
                    .filter(|name| spec.has_name(name))
                    .map(|name| RemovedName {
                        cid: *cid,
                        name: name.to_owned(),
                        owner: owner.clone(),
                        was_shown: spec.name == name,
                    }),
            );
            plan.owners.insert(owner);
        }
        Ok(plan)
    }

    /// Returns whether a claim ends with its last name.
    #[must_use]
    pub fn ends_claim(&self) -> bool {
        !self.trashed.is_empty()
    }

    /// Returns the names that the trash lacks. A plan from `after` the unpin reveals that a concurrent write has kept
    /// a claim, or has replaced it.
    #[must_use]
    pub fn into_removed(mut self, after: &Self) -> Vec<RemovedName> {
        let has_new_claim = !after.owners.is_subset(&self.owners);
        self.trashed
            .retain(|name| has_new_claim || after.owners.contains(&name.owner));
        [self.taken, self.trashed].concat()
    }
}

fn named_claims(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
) -> Result<Vec<Claim>, StoreError> {
    let mut claims = unpinned_claims(read, tenant, cid)?;
    claims.retain(|claim| !matches!(claim.owner, Owner::Version(..)));
    Ok(claims)
}

fn opaque_key(claim: &Claim) -> String {
    hex::encode(store::owner_key(&claim.owner))
}

/// Returns whether an [`opaque_key`] is one of the operator or of this tenant.
fn is_of_sender(key: &str, tenant: Option<&str>) -> bool {
    hex::decode(key).is_ok_and(|key| match tenant {
        Some(name) => key.starts_with(&store::owner_prefix(&Owner::Tenant(
            name.to_owned(),
            PinRequestId(0),
        ))),
        None => key.first() != Some(&store::kind::TENANT),
    })
}

/// Returns the claim that gets a removed name back, with this name. Returns none if nothing changes.
pub(super) fn claims_with_name(
    read: &dyn StateRead,
    tenant: Option<&str>,
    cid: &Cid,
    removed: &RemovedName,
) -> Result<Vec<Claim>, CommandError> {
    // Only a backup of the operator has longer names.
    let is_too_long = tenant.is_some() && removed.name.chars().count() > NAME_CHARS_MAX;
    if removed.cid != *cid || removed.name.is_empty() || is_too_long {
        return Err(
            Rejection::LimitExceeded(format!("the name is not a removed one of {cid}")).into(),
        );
    }
    if !is_of_sender(&removed.owner, tenant) {
        let text =
            "the name belongs to another owner; use the same token and --tenant as for the unpin";
        return Err(Rejection::UnknownRecord(text.to_owned()).into());
    }
    let claims = named_claims(read, tenant, cid)?;
    let former = claims
        .iter()
        .find(|claim| opaque_key(claim) == removed.owner);
    // A later write, or the trash, may have passed the names to another claim.
    let is_own = |claim: &&Claim| {
        matches!(claim.owner, Owner::Operator | Owner::Tenant(..))
            && ListId::of(&claim.spec.metadata).is_none()
    };
    let Some(before) = former.or_else(|| claims.iter().rfind(is_own)) else {
        let text = format!("you no longer pin {cid}; restore it from the trash first");
        return Err(Rejection::UnknownRecord(text).into());
    };
    let mut claim = before.clone();
    claim
        .spec
        .restore_name(removed)
        .map_err(Rejection::LimitExceeded)?;
    Ok(Vec::from_iter((claim != *before).then_some(claim)))
}
