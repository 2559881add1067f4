//! Queries for the roots of [trees](crate::tree).

use crate::{
    claim::{Claim, Owner},
    id::Cid,
    pin::Pin,
    site::target_root,
    state::{
        claims::store,
        rows,
        tx::{StateRead, StoreError},
    },
    tree::tree_key,
};

/// Maximum number of versions among the bases of a root.
const BASE_VERSIONS_MAX: usize = 32;

/// Returns the root of a tree, or `None` before its first edit.
pub fn tree_root(read: &dyn StateRead, key: &str) -> Result<Option<Cid>, StoreError> {
    Ok(super::site(read, key)?.and_then(|tree| target_root(&tree.target)))
}

/// Returns the claims of [`Owner::Files`] for a tree with their numbers, the oldest first.
pub fn passing_roots(read: &dyn StateRead, key: &str) -> Result<Vec<(u64, Claim)>, StoreError> {
    let claims = store::of_owner(read, &Owner::Files(key.to_owned(), 0))?;
    let mut roots = Vec::from_iter(claims.into_iter().filter_map(|claim| match claim.owner {
        Owner::Files(_, number) => Some((number, claim)),
        _ => None,
    }));
    roots.sort_by_key(|(number, _)| *number);
    Ok(roots)
}

/// Returns the bytes that a tenant gets back when its tree links a CID, and the temporary claim ends.
pub fn paid_for_link(read: &dyn StateRead, tenant: &str, cid: &Cid) -> Result<u64, StoreError> {
    let Some((seq, row)) = rows::live_row_of_cid(read, cid)? else {
        return Ok(0);
    };
    let own = store::with_prefix(read, &store::payer_prefix(seq, tenant), 2)?;
    Ok(match &own[..] {
        [only] if only.owner == Owner::Deployment(tree_key(Some(tenant))) => row.spec.size,
        _ => 0,
    })
}

/// Returns the keys of the trees that have claims of [`Owner::Files`].
pub fn changing_trees(read: &dyn StateRead) -> Result<Vec<String>, StoreError> {
    let mut keys: Vec<String> = Vec::new();
    loop {
        let after = keys.last().map(|key| Owner::Files(key.clone(), 0));
        match store::of_kind(read, store::kind::FILES, after.as_ref(), 1)?.pop() {
            Some(Claim {
                owner: Owner::Files(key, _),
                ..
            }) => keys.push(key),
            _ => return Ok(keys),
        }
    }
}

/// Returns the key of the tree of a root and its other roots, the newest first. Returns `None` for an older version.
pub fn other_roots(
    read: &dyn StateRead,
    pin: &Pin,
) -> Result<Option<(String, Vec<Cid>)>, StoreError> {
    for owner in pin.claims.iter().flat_map(|claims| &claims.owners) {
        let Some(key) = owner.tree() else { continue };
        let live = tree_root(read, key)?;
        if !matches!(owner, Owner::Files(..)) && live != Some(pin.spec.cid) {
            continue;
        }
        let passing = passing_roots(read, key)?.into_iter().rev();
        let versions = super::newest_versions(read, key, u64::MAX, BASE_VERSIONS_MAX)?;
        let mut roots = Vec::from_iter(live);
        roots.extend(passing.map(|(_, claim)| claim.spec.cid));
        roots.extend(versions.iter().filter_map(|v| target_root(&v.target)));
        roots.retain(|cid| *cid != pin.spec.cid);
        return Ok(Some((key.to_owned(), roots)));
    }
    Ok(None)
}
