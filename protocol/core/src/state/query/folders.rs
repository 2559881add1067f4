//! Compares the versions of a backup with the history of a folder.

use super::version;
use crate::{
    command::{LEVEL_VERSIONS, Rejection},
    records::{
        folder::{BRANCHES_MAX, Branch, branch_of, split_key},
        version::Version,
    },
    site::Site,
    state::{
        StateHeader,
        tx::{StateRead, StoreError},
    },
    tree::is_tree,
};

/// Returns whether a saved version becomes the newest one, so that no retention prefers an earlier one.
pub(crate) fn is_successor(
    read: &dyn StateRead,
    folder: &Site,
    saved: &Version,
) -> Result<bool, StoreError> {
    Ok(split_key(&folder.host).is_some()
        && !is_tree(&folder.host)
        && saved.number > folder.history.live
        && StateHeader::load(read)?.feature_level >= LEVEL_VERSIONS)
}

fn has_other_history(
    read: &dyn StateRead,
    folder: &Site,
    saved: &Version,
) -> Result<bool, StoreError> {
    let branch = branch_of(&folder.history.branches, saved.number);
    if branch != saved.begun_at && (branch.is_some() || saved.number > folder.history.live) {
        return Ok(true);
    }
    if let Some(current) = version(read, &folder.host, saved.number)? {
        return Ok(current.target != saved.target);
    }
    let Some(live) = version(read, &folder.host, folder.history.live)?.filter(|_| branch.is_none())
    else {
        return Ok(false);
    };
    // Trees have no branches, and neither have versions of an earlier feature level.
    // A restored version keeps its earlier time. One that was saved here has no successor elsewhere.
    let is_saved_here = live.deployed_at == folder.updated_at;
    Ok(
        live.number < saved.number && live.deployed_at > saved.deployed_at
            || is_saved_here && is_successor(read, folder, saved)?,
    )
}

/// Returns the rejection of a saved version that belongs to another folder of the same name.
pub fn history_conflict(
    read: &dyn StateRead,
    folder: &Site,
    saved: &Version,
) -> Result<Option<Rejection>, StoreError> {
    let is_other = split_key(&folder.host).is_some() && has_other_history(read, folder, saved)?;
    Ok(is_other.then(|| other_history(&folder.host, &saved.target)))
}

/// Returns the rejection of a saved folder that has parted from the present one, or was never the same.
#[must_use]
pub fn branch_conflict(folder: &Site, saved: &Site) -> Option<Rejection> {
    let shared = folder.history.live.min(saved.history.live);
    let [own, other] = [folder, saved].map(|site| &site.history.branches);
    let is_forgotten = |branches: &[Branch]| {
        branches.len() >= BRANCHES_MAX && branch_of(branches, shared).is_none()
    };
    (branch_of(own, shared) != branch_of(other, shared)
        && !is_forgotten(own)
        && !is_forgotten(other))
    .then(|| other_history(&folder.host, &saved.target))
}

fn other_history(key: &str, target: &str) -> Rejection {
    let (tenant, name) = split_key(key).unwrap_or_default();
    let flag = tenant
        .map(|tenant| format!("--tenant {tenant} "))
        .unwrap_or_default();
    Rejection::RecordConflict(match is_tree(key) {
        true => format!(
            "the mutable files have another history here; add the saved ones with \"files import {target}\""
        ),
        false => format!(
            "the folder has another history here, and the saved content stays pinned as {target}; \
             to give up all present versions for the saved ones, run \"{flag}folder rm {name}\" and restore again"
        ),
    })
}
