//! Restores the records of a backup.
//!
//! Each kind decides what a record changes. This module adds the checks that need more than the state.

use futures::{StreamExt, stream};
use ipfs_cluster_protocol::{
    api::{
        backup::{RECORDS_PER_REQUEST_MAX, RestoreRequest, RestoreResult, SavedRecord},
        error::truncate_for_error,
        hint::Reason,
        site::{parse_host, parse_target},
    },
    name::Name,
    records::{Kind, Record},
    site::Site,
    state::StateHeader,
    token::AccessToken,
};

use super::names::Names;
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
    if request.records.len() > RECORDS_PER_REQUEST_MAX {
        let text = format!("too many records: the limit is {RECORDS_PER_REQUEST_MAX} in a request");
        return Err(RequestError::invalid(text));
    }
    cluster.wait_for_latest_writes().await?;
    let own = cluster.read_state(StateHeader::load).await?.cluster;
    let tokens = cluster.records::<AccessToken>().borrow().clone();
    // The state does not remember revocations, so only a new cluster gets missing tokens unasked.
    let is_new = tokens.is_empty() && own.is_none_or(|id| id.to_string() != request.cluster);
    let keeps_revoked = !(is_new || request.options.revoked_tokens);
    let (mut result, mut restores) = (RestoreResult::default(), Vec::new());
    for record in &request.records {
        match record.decode::<AccessToken>().filter(|_| keeps_revoked) {
            Some(token) if tokens.contains_key(&token.name) => {}
            Some(token) => result.revoked_tokens.push(token.name),
            None => {
                restores.push(async move { (record, restore_one(cluster, record, request).await) })
            }
        }
    }
    let concurrent = match request
        .records
        .iter()
        .any(|record| record.kind == Name::NOUN)
    {
        true => CONCURRENT_NAMES_MAX,
        false => CONCURRENT_RECORDS_MAX,
    };
    let mut restores = stream::iter(restores).buffer_unordered(concurrent);
    while let Some((record, restored)) = restores.next().await {
        match restored {
            Ok(changed) => {
                *result.restored.entry(record.kind.clone()).or_default() += u64::from(changed)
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
    Ok(result)
}

async fn restore_one(
    cluster: &Cluster,
    record: &SavedRecord,
    request: &RestoreRequest,
) -> Result<bool, RequestError> {
    let (overwrite, dry_run) = (request.options.overwrite, request.options.dry_run);
    let unknown =
        || RequestError::Invalid(Reason::new("unknown kind of records", "upgrade the peers"));
    let kind = Kind::named(&record.kind).ok_or_else(unknown)?;
    if let Some(name) = record.decode::<Name>() {
        return Box::pin(Names::of(cluster).restore_name(name, dry_run)).await;
    }
    // Hosts become the names of files and of certificates.
    if let Some(Site { host, target, .. }) = record.decode()
        && (parse_host(&host), parse_target(&target).is_ok()) != (Ok(host), true)
    {
        return Err(RequestError::invalid("invalid host or target"));
    }
    let bytes = record.bytes().map_err(RequestError::invalid)?;
    cluster
        .restore_record(kind, bytes, overwrite, dry_run)
        .await
}
