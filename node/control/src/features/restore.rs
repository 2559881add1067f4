//! Restores the records of a backup.
//!
//! Each kind decides what a record changes. This module adds the checks that need more than the state.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    api::{
        backup::{
            RECORDS_PER_REQUEST_MAX, RestoreRequest, RestoreResult, RestoredFolder, SavedRecord,
        },
        error::truncate_for_error,
        hint::Reason,
        site::{parse_host, parse_target},
    },
    claim::{ClaimCommand, Deployment, Owner},
    command::LEVEL_VERSIONS,
    id::Cid,
    limited_token::LimitedToken,
    name::Name,
    pin::PinMode,
    records::{
        Kind, Record,
        folder::{Folder, check_name, split_key},
        share::Share,
        version::Version,
    },
    site::{Site, target_root},
    state::{StateHeader, StateRead, StoreError, query},
    tenant,
    token::AccessToken,
    tree::is_tree,
};

use super::{
    names::Names,
    sites::{Sites, find_site},
    targets::recursive_pin,
};
use crate::cluster::{Cluster, RequestError};

/// Number of records whose changes can share an entry of the log.
const CONCURRENT_RECORDS_MAX: usize = 256;
/// Limit for names. The state machine compares the label of a new key with all names.
const CONCURRENT_NAMES_MAX: usize = 8;

/// Restores the records of a request. The rejection of one record does not affect the others.
pub async fn restore(
    cluster: &Cluster,
    request: &RestoreRequest,
) -> Result<RestoreResult, RequestError> {
    if request.records.len().max(request.folders.len()) > RECORDS_PER_REQUEST_MAX {
        let text = format!("too many records: the limit is {RECORDS_PER_REQUEST_MAX} in a request");
        return Err(RequestError::invalid(text));
    }
    cluster.wait_for_latest_writes().await?;
    let own = cluster.read_state(StateHeader::load).await?.cluster;
    let tokens = cluster.records::<AccessToken>().borrow().clone();
    // The state does not remember revocations, so only a new cluster gets missing tokens unasked.
    let is_other = own.is_none_or(|id| id.to_string() != request.cluster);
    let is_new = tokens.is_empty() && is_other;
    let keeps_revoked = !(is_new || request.options.revoked_tokens);
    let (mut result, mut restores) = (RestoreResult::default(), Vec::new());
    let limited = cluster.records::<LimitedToken>().borrow().clone();
    for record in &request.records {
        // The same holds for the limited tokens of each owner.
        if let Some(saved) = record.decode::<LimitedToken>() {
            let own = Vec::from_iter(limited.values().filter(|own| own.tenant == saved.tenant));
            if own.iter().any(|own| own.token.name == saved.token.name) {
                continue;
            }
            if !(is_other && own.is_empty() || request.options.revoked_tokens) {
                let tenant = saved
                    .tenant
                    .map(|tenant| format!("{tenant}/"))
                    .unwrap_or_default();
                result.revoked_tokens.push(tenant + &saved.token.name);
                continue;
            }
        }
        match record.decode::<AccessToken>().filter(|_| keeps_revoked) {
            Some(token) if tokens.contains_key(&token.name) => {}
            Some(token) => result.revoked_tokens.push(token.name),
            None => restores.push(record),
        }
    }
    restores.sort_by_key(|record| record.restore_rank());
    for records in restores.chunk_by(|a, b| a.restore_rank() == b.restore_rank()) {
        restore_all(cluster, records.to_vec(), request, &mut result).await?;
    }
    Ok(result)
}

/// Restores records that do not depend on each other.
async fn restore_all(
    cluster: &Cluster,
    records: Vec<&SavedRecord>,
    request: &RestoreRequest,
    result: &mut RestoreResult,
) -> Result<(), RequestError> {
    let concurrent = match records.iter().any(|record| record.kind == Name::NOUN) {
        true => CONCURRENT_NAMES_MAX,
        false => CONCURRENT_RECORDS_MAX,
    };
    let saved = request.records.iter().chain(&request.folders);
    let saved = saved.filter_map(SavedRecord::decode);
    let folders = &BTreeMap::from_iter(saved.map(|Folder(folder)| (folder.host.clone(), folder)));
    let mut restores = Vec::new();
    for record in records {
        restores
            .push(async move { (record, restore_one(cluster, record, request, folders).await) });
    }
    let mut restores = stream::iter(restores).buffer_unordered(concurrent);
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    while let Some((record, restored)) = restores.next().await {
        match restored {
            Ok(changed) => {
                *result.restored.entry(record.kind.clone()).or_default() += u64::from(changed);
                if let Some(Version { host, number, .. }) = record.decode()
                    && changed
                    && split_key(&host).is_some()
                {
                    versions.entry(host).or_default().push(number);
                }
            }
            Err(error @ RequestError::Cluster(_)) => return Err(error),
            Err(
                RequestError::Invalid(reason)
                | RequestError::Conflict(reason)
                | RequestError::NotFound(reason),
            ) => {
                let (kind, about) = (
                    truncate_for_error(&record.kind),
                    truncate_for_error(&record.about),
                );
                let hint = reason
                    .hint
                    .map(|hint| format!("; {hint}"))
                    .unwrap_or_default();
                result
                    .errors
                    .push(format!("{kind} {about}: {}{hint}", reason.message));
            }
        }
    }
    for (key, numbers) in versions {
        let (host, record) = (key.clone(), folders.get(&key).cloned());
        let read = cluster.read_state(move |state| restored_folder(state, &host, record, &numbers));
        result.folders.insert(key, read.await?);
    }
    Ok(())
}

/// Describes a folder after the restore of some versions, or after its dry run. `record` is the folder in the backup.
fn restored_folder(
    state: &dyn StateRead,
    key: &str,
    record: Option<Site>,
    numbers: &[u64],
) -> Result<RestoredFolder, StoreError> {
    let mut restored = RestoredFolder::default();
    for number in numbers {
        restored.planned += u64::from(query::version(state, key, *number)?.is_none());
    }
    let Some(folder) = query::site(state, key)? else {
        restored.retention = record.unwrap_or_default().history.retention;
        return Ok(restored);
    };
    (restored.retention, restored.versions) = (folder.history.retention, folder.history.count);
    if let Some(Site {
        history, target, ..
    }) = &record
        && let Ok(history) = query::restored_history(
            state,
            &folder,
            (history.live, target),
            &history.saved_options(),
        )?
    {
        restored.retention = history.retention;
    }
    Ok(restored)
}

async fn restore_one(
    cluster: &Cluster,
    record: &SavedRecord,
    request: &RestoreRequest,
    folders: &BTreeMap<String, Site>,
) -> Result<bool, RequestError> {
    let (overwrite, dry_run) = (request.options.overwrite, request.options.dry_run);
    let unknown =
        || RequestError::Invalid(Reason::new("unknown kind of records", "upgrade the peers"));
    let kind = Kind::named(&record.kind).ok_or_else(unknown)?;
    if let Some(name) = record.decode::<Name>() {
        return Box::pin(Names::of(cluster).restore_name(name, dry_run)).await;
    }
    if let Some(Version {
        host,
        number,
        target,
        tenant,
        ..
    }) = record.decode()
    {
        check_site(&host, &target)?;
        if is_tree(&host) && is_overtaken(cluster, request, (&host, number, &target)).await? {
            return Ok(false);
        }
        // The preview to which the version belongs has not returned.
        if split_key(&host).is_none()
            && host.split('.').nth(1) == Some("preview")
            && find_site(&Sites::of(cluster).all(), &host).is_none()
        {
            return Ok(false);
        }
        // Without the tenant, the cluster may have members that cannot decode the version.
        if let Some(tenant) =
            tenant.filter(|tenant| !dry_run && cluster.find_tenant(tenant).is_none())
        {
            return Err(tenant::unknown(&tenant).into());
        }
    }
    if let Some(saved) = record.decode::<Version>() {
        if split_key(&saved.host).is_some() {
            check_history(cluster, saved.clone(), folders).await?;
        }
        if !dry_run {
            Box::pin(renew_claim(cluster, saved)).await?;
        }
    }
    // The pins then only count in full.
    if kind.noun == Share::NOUN && !cluster.has_folders().await? {
        return Ok(false);
    }
    if let Some(Folder(folder)) = record.decode() {
        check_site(&folder.host, &folder.target)?;
        return Box::pin(restore_live_version(cluster, folder, request)).await;
    }
    if let Some(site) = record.decode::<Site>() {
        parse_host(&site.host).map_err(|_| RequestError::invalid("invalid host or target"))?;
        check_site(&site.host, &site.target)?;
        // The content of a preview does not return either.
        if site.preview.is_some() {
            return Ok(false);
        }
        if site.tenant.is_some() || !site.history.is_empty() && cluster.has_claims().await? {
            return Box::pin(restore_live_version(cluster, site, request)).await;
        }
    }
    let bytes = record.bytes().map_err(RequestError::invalid)?;
    cluster
        .restore_record(kind, bytes, overwrite, dry_run)
        .await
}

/// Returns whether a record lacks its claim on a pin, or has to take over the stronger one of a backup, which would outlast it.
/// An earlier restore may have brought it back without that pin. The record of a tenant gets no content that only others have.
pub(super) fn needs_claim(
    state: &dyn StateRead,
    root: Cid,
    owner: &Owner,
    tenant: Option<&str>,
) -> Result<bool, StoreError> {
    let paid = tenant.map(|tenant| query::tenant_claim(state, tenant, &root));
    let own = query::claim(state, &root, owner)?;
    Ok(query::has_stand_in(state, tenant, &root)?
        || own.is_none_or(|own| own.spec.mode != PinMode::Recursive)
            && recursive_pin(state, &root)?.is_some()
            && paid.transpose()?.is_none_or(|paid| paid.is_some()))
}

/// Gives a version that the cluster still has its claim.
async fn renew_claim(cluster: &Cluster, saved: Version) -> Result<(), RequestError> {
    let Some(root) = target_root(&saved.target) else {
        return Ok(());
    };
    let present = cluster.read_state(move |state| {
        let owner = Owner::Version(saved.host.clone(), saved.number);
        let is_due = needs_claim(state, root, &owner, saved.tenant.as_deref())?;
        let present = query::version(state, &saved.host, saved.number)?;
        Ok(present.filter(|it| is_due && it.target == saved.target && it.tenant == saved.tenant))
    });
    match present.await? {
        Some(version) => cluster.change::<Version>(version).await,
        None => Ok(()),
    }
}

/// Fails if a version belongs to another history. `folders` has those of the backup.
async fn check_history(
    cluster: &Cluster,
    saved: Version,
    folders: &BTreeMap<String, Site>,
) -> Result<(), RequestError> {
    let record = folders.get(&saved.host).cloned();
    let conflict = cluster.read_state(move |state| match query::site(state, &saved.host)? {
        Some(folder) => query::version_conflict(state, folder, record.as_ref(), &saved),
        None => Ok(None),
    });
    conflict
        .await?
        .map_or(Ok(()), |conflict| Err(conflict.into()))
}

/// Returns whether edits in the same cluster have changed a version of a tree since its backup.
async fn is_overtaken(
    cluster: &Cluster,
    request: &RestoreRequest,
    (key, number, target): (&str, u64, &str),
) -> Result<bool, RequestError> {
    let key = key.to_owned();
    let read = cluster.read_state(move |state| {
        Ok((
            StateHeader::load(state)?.cluster,
            query::version(state, &key, number)?,
        ))
    });
    let (id, present) = read.await?;
    Ok(id.is_some_and(|id| id.to_string() == request.cluster)
        && present.is_some_and(|present| present.target != target))
}

/// Checks a saved host and its target. Hosts become the names of files and of certificates.
fn check_site(host: &str, target: &str) -> Result<(), RequestError> {
    let is_valid = match split_key(host) {
        Some((_, name)) => check_name(name).is_ok(),
        None => parse_host(host).is_ok_and(|parsed| parsed == host),
    };
    // The record is stored as it is. The last name of a target can consist of spaces.
    let is_space = |c: char| c.is_whitespace() && !c.is_control();
    let is_stored_form =
        |parsed: String| parsed == target || target.trim_end_matches(is_space) == parsed + "/";
    match is_valid && parse_target(target).is_ok_and(is_stored_form) {
        true => Ok(()),
        false => Err(RequestError::invalid("invalid host or target")),
    }
}

/// Restores a website or a folder under the number of its live version, so that the other versions fit.
async fn restore_live_version(
    cluster: &Cluster,
    site: Site,
    request: &RestoreRequest,
) -> Result<bool, RequestError> {
    let mut deployment = Deployment::new(site.host.clone(), site.target.clone());
    deployment.number = Some(site.history.live);
    deployment.tenant.clone_from(&site.tenant);
    let host = site.host.clone();
    let options = site.history.saved_options();
    let current = cluster
        .read_state(move |state| query::site(state, &host))
        .await?;
    deployment.folder = split_key(&site.host).map(|_| options.into());
    if current
        .as_ref()
        .is_some_and(|current| current.tenant != site.tenant)
    {
        return Err(RequestError::Conflict(
            "the site now belongs to another owner".to_owned().into(),
        ));
    }
    // The saved root may lack blocks, because no version has kept it.
    if request.options.overwrite
        && is_tree(&site.host)
        && current
            .as_ref()
            .is_some_and(|tree| tree.target != site.target)
    {
        let hint = format!("to replace them, run `files restore {}`", site.target);
        let text = "the mutable files differ from the backup, and stay as they are";
        return Err(RequestError::Conflict(Reason::new(text, hint)));
    }
    let is_due = match (current, deployment.folder.clone()) {
        (Some(folder), Some(options)) => {
            let is_due = cluster.read_state(move |state| {
                let has_branches = StateHeader::load(state)?.feature_level >= LEVEL_VERSIONS;
                let newest = (site.history.live, site.target.as_str());
                let history = query::restored_history(state, &folder, newest, &options)?;
                Ok(history.map(|history| has_branches && history != folder.history))
            });
            is_due.await??
        }
        (current, _) => !site.restore(current, request.options.overwrite).is_empty(),
    };
    if is_due && !request.options.dry_run {
        cluster
            .change_owner(ClaimCommand::Deploy(deployment))
            .await?;
    }
    Ok(is_due)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_target_as_the_cluster_stores_it_is_restored() {
        let is_valid =
            |target: &str| check_site("a.test", &target.replace('@', "/ipfs/bafkqaaa")).is_ok();
        assert_eq!(
            ["@", "@/x ", "@/ ", "/ipns/b.test/x"].map(is_valid),
            [true; 4]
        );
        assert_eq!(
            ["@\n", "@/x\t", " @", "https://gw.test@"].map(is_valid),
            [false; 4]
        );
    }
}
