//! Queries for the history of a folder, and its comparison with the versions of a backup.

use super::{oldest_versions, version};
use crate::{
    command::{LEVEL_VERSIONS, Rejection},
    records::{
        folder::{BRANCHES_MAX, VersionOptions, branch_of, split_key},
        version::Version,
    },
    site::{History, Site},
    state::{
        StateHeader,
        tx::{StateRead, StoreError},
    },
    tenant::command_of,
    time::Timestamp,
    tree::is_tree,
};

/// Returns up to `limit` of the oldest versions apart from the newest one, each with the time from which its age counts.
pub fn replaced_versions(
    read: &dyn StateRead,
    folder: &Site,
    limit: usize,
) -> Result<Vec<(Version, Timestamp)>, StoreError> {
    let mut oldest = oldest_versions(read, &folder.host, limit.saturating_add(2))?
        .into_iter()
        .filter(|version| version.number != folder.history.live)
        .peekable();
    let with_time = || {
        let version = oldest.next()?;
        // The newest version of a backup has no such time.
        let replaced_at = version
            .replaced_at
            .or_else(|| Some(oldest.peek()?.deployed_at))
            .unwrap_or(folder.updated_at);
        Some((version, replaced_at))
    };
    Ok(std::iter::from_fn(with_time).take(limit).collect())
}

/// Relation of a saved version to the present history of its folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kinship {
    Same,
    Other,
    /// The folder has neither the version nor its branch.
    Unproven,
}

/// Compares a saved version with a folder. An empty target stands for an unknown one.
fn kinship(read: &dyn StateRead, folder: &Site, saved: &Version) -> Result<Kinship, StoreError> {
    let present = version(read, &folder.host, saved.number)?.filter(|_| !saved.target.is_empty());
    let has_target = present.map(|present| present.target == saved.target);
    let branches = &folder.history.branches;
    Ok(match (has_target, branch_of(branches, saved.number)) {
        (Some(false), _) => Kinship::Other,
        (_, Some(own)) if Some(own) == saved.begun_at => Kinship::Same,
        (_, Some(_)) => Kinship::Other,
        // Only a full list can lack the branch of an own version.
        (_, None) if saved.begun_at.is_some() && branches.len() < BRANCHES_MAX => Kinship::Other,
        (Some(true), None) => Kinship::Same,
        (None, None) => Kinship::Unproven,
    })
}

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

/// Returns the rejection of a saved version that belongs to another folder of the same name.
pub(crate) fn history_conflict(
    read: &dyn StateRead,
    folder: &Site,
    saved: &Version,
) -> Result<Option<Rejection>, StoreError> {
    let is_other = split_key(&folder.host).is_some()
        && match kinship(read, folder, saved)? {
            Kinship::Same => false,
            Kinship::Other => true,
            // Trees have no branches, and neither have versions of an earlier feature level.
            Kinship::Unproven => {
                is_successor(read, folder, saved)?
                    || version(read, &folder.host, folder.history.live)?.is_some_and(|live| {
                        live.number < saved.number && live.deployed_at > saved.deployed_at
                    })
            }
        };
    Ok(is_other.then(|| other_history(&folder.host, &saved.target)))
}

/// Returns the history of a folder after the restore of its record, whose newest version has a number and a target.
/// Rejects the record unless the last version that both have reached is provably the same.
pub fn restored_history(
    read: &dyn StateRead,
    folder: &Site,
    (newest, target): (u64, &str),
    saved: &VersionOptions,
) -> Result<Result<History, Rejection>, StoreError> {
    let number = folder.history.live.min(newest);
    let shared = Version {
        number,
        target: if number == newest { target } else { "" }.to_owned(),
        begun_at: branch_of(&saved.branches, number),
        ..Version::default()
    };
    // Edits change the versions of a tree.
    let is_same = is_tree(&folder.host) || kinship(read, folder, &shared)? == Kinship::Same;
    Ok(match is_same {
        true => Ok(folder.history.continued_by(newest, saved)),
        false => Err(other_history(&folder.host, target)),
    })
}

/// Returns the rejection that a saved version gets after the restore of `record`, the folder in its backup.
/// The record has to vouch for a version that cannot prove its history.
pub fn version_conflict(
    read: &dyn StateRead,
    mut folder: Site,
    record: Option<&Site>,
    saved: &Version,
) -> Result<Option<Rejection>, StoreError> {
    if let Some(record) = record {
        let newest = (record.history.live, record.target.as_str());
        match restored_history(read, &folder, newest, &record.history.saved_options())? {
            Ok(history) => folder.history = history,
            Err(_) if kinship(read, &folder, saved)? == Kinship::Unproven => {
                return Ok(Some(other_history(&folder.host, &saved.target)));
            }
            Err(_) => {}
        }
    }
    history_conflict(read, &folder, saved)
}

fn other_history(key: &str, target: &str) -> Rejection {
    let (tenant, name) = split_key(key).unwrap_or_default();
    let removal = command_of(tenant, &format!("folder rm {name}"));
    Rejection::RecordConflict(match is_tree(key) {
        true => format!(
            "the mutable files have another history here; add the saved ones with \"files import {target}\""
        ),
        false => format!(
            "the folder has another history here, so {target} cannot become a version of it; \
             to give up all present versions for the saved ones, run \"{removal}\" and restore again"
        ),
    })
}
