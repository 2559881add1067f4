//! Compares the versions of a backup with the history of a folder.

use super::version;
use crate::{
    command::{LEVEL_VERSIONS, Rejection},
    records::{
        folder::split_key,
        version::{AWAITED, Version},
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
    if let Some(current) = version(read, &folder.host, saved.number)? {
        return Ok(current.target != saved.target);
    }
    let live = version(read, &folder.host, folder.history.live)?;
    let Some(live) = live.filter(|live| live.begun_at != Some(AWAITED)) else {
        return Ok(false);
    };
    // A restored version keeps its earlier time. One that was saved here has no successor elsewhere.
    let is_saved_here = live.deployed_at == folder.updated_at;
    Ok(live
        .history_start()
        .zip(saved.history_start())
        .is_some_and(|(own, other)| own != other)
        || live.number < saved.number && live.deployed_at > saved.deployed_at
        || is_saved_here && is_successor(read, folder, saved)?)
}

/// Returns the rejection of a saved version that belongs to another folder of the same name.
pub fn history_conflict(
    read: &dyn StateRead,
    saved: &Version,
) -> Result<Option<Rejection>, StoreError> {
    let (Some((tenant, name)), Some(folder)) =
        (split_key(&saved.host), super::site(read, &saved.host)?)
    else {
        return Ok(None);
    };
    let (target, flag) = (
        &saved.target,
        tenant
            .map(|tenant| format!("--tenant {tenant} "))
            .unwrap_or_default(),
    );
    let text = match is_tree(&folder.host) {
        true => format!(
            "the mutable files have another history here; add the saved ones with \"files import {target}\""
        ),
        false => format!(
            "the folder has another history here, and the saved content stays pinned as {target}; \
             to give up all present versions for the saved ones, run \"{flag}folder rm {name}\" and restore again"
        ),
    };
    Ok(has_other_history(read, &folder, saved)?.then_some(Rejection::RecordConflict(text)))
}
