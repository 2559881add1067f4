//! Handlers of `/pins`, `/allocations`, `/ipfs/gc` and `/ipfs/extra-pins`.
//!
//! `/pins` returns the status of the pins on the peers, `/allocations` the pins in the state.

use std::time::Duration;

use futures::{StreamExt, stream};
use http::StatusCode;
use ipfs_cluster_control::cluster::{Cluster, Commit};
use ipfs_cluster_protocol::{
    api::{
        copies::{CopiesGoal, WAIT_MAX},
        edit::{PinChanges, UnpinnedPin},
        pin::{Pin, PinOptions},
        selection::{SizedPin, is_selection},
        status::{PinTypeFilter, StatusFilter},
        time::parse_go_duration,
    },
    export::ExportedPin,
    id::Cid,
    limits::PINS_CIDS_MAX,
};
use tokio::time::Instant;

use super::lists;
use crate::{
    content_argument::resolve_cids,
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok, with_position},
};

/// Number of CIDs whose status is queried concurrently.
const CONCURRENT_STATUS_QUERIES: usize = 64;
/// Number of pins of a request that the peers hash concurrently.
const CONCURRENT_HASHES: usize = 4;

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    let position = request.wait_for_consistency().await?;
    let (cluster, local) = (request.cluster.clone(), request.is_local());
    if is_selection(&request.query) {
        let selected = lists::statuses(&request, status_filter(&request)?);
        return Ok(with_position(selected.await?, position));
    }
    let statuses = match request.query.get("cids") {
        "" => cluster.status_all(status_filter(&request)?, local),
        cids => {
            let cids = listed_cids(&cluster, cids).await?;
            let statuses = stream::iter(cids).map(move |cid| {
                let cluster = cluster.clone();
                async move { cluster.status(cid, local).await }
            });
            statuses.buffered(CONCURRENT_STATUS_QUERIES).boxed()
        }
    };
    Ok(with_position(
        response::json_lines(statuses).await,
        position,
    ))
}

async fn listed_cids(cluster: &Cluster, cids: &str) -> Result<Vec<Cid>, ApiError> {
    if cids.split(',').count() > PINS_CIDS_MAX {
        let message = format!("more than {PINS_CIDS_MAX} cids");
        return Err(ApiError::bad_request(message));
    }
    resolve_cids(cluster, cids).await
}

pub(super) async fn copies(request: ApiRequest) -> Result<Response, ApiError> {
    let (cluster, query) = (request.cluster.clone(), &request.query);
    let goal: CopiesGoal = query.get("goal").parse().map_err(ApiError::bad_request)?;
    let wait = match query.get("wait") {
        "" => Some(Duration::ZERO),
        text => parse_go_duration(text)
            .ok()
            .filter(|wait| *wait <= WAIT_MAX),
    };
    let invalid = || ApiError::bad_request("parameter wait invalid: use a duration of at most 30s");
    let deadline = Instant::now() + wait.ok_or_else(invalid)?;
    let age = Some(query.get("hashed-within")).filter(|text| !text.is_empty());
    let invalid = |_| ApiError::bad_request("parameter hashed-within invalid: use a duration");
    let age = age.map(parse_go_duration).transpose().map_err(invalid)?;
    let received_at = Instant::now();
    let cids = match query.get("cids") {
        "" => return Err(ApiError::bad_request("parameter cids is required")),
        cids => listed_cids(&cluster, cids).await?,
    };
    let position = request.wait_for_consistency().await?;
    let copies = stream::iter(cids).map(move |cid| {
        let cluster = cluster.clone();
        let age = age.map(|age| age.saturating_add(received_at.elapsed()));
        async move {
            cluster
                .wait_for_hashed_copies(cid, goal, age, deadline)
                .await
        }
    });
    let copies = copies
        .buffered(age.map_or(CONCURRENT_STATUS_QUERIES, |_| CONCURRENT_HASHES))
        .boxed();
    Ok(with_position(response::json_lines(copies).await, position))
}

fn status_filter(request: &ApiRequest) -> Result<StatusFilter, ApiError> {
    StatusFilter::parse(request.query.get("filter")).map_err(ApiError::bad_request)
}

pub(super) async fn status(request: ApiRequest) -> Result<Response, ApiError> {
    let cid = request.cid().await?;
    let position = request.wait_for_consistency().await?;
    let status = request.cluster.status(cid, request.is_local()).await?;
    Ok(with_position(ok(&status)?, position))
}

pub(super) async fn explain(request: ApiRequest) -> Result<Response, ApiError> {
    let cid = request.cid().await?;
    let position = request.wait_for_consistency().await?;
    let explanation = request.cluster.explain(cid).await?;
    Ok(with_position(ok(&explanation)?, position))
}

fn pin_options(request: &ApiRequest) -> Result<PinOptions, ApiError> {
    PinOptions::from_query(&request.query, request.cluster.now()).map_err(ApiError::bad_request)
}

pub(super) async fn pin(request: ApiRequest) -> Result<Response, ApiError> {
    let (cid, options) = (request.cid().await?, pin_options(&request)?);
    pin_cid(request, cid, options).await
}

async fn pin_cid(request: ApiRequest, cid: Cid, options: PinOptions) -> Result<Response, ApiError> {
    options.check_update(&cid).map_err(ApiError::bad_request)?;
    let (pin, commit) = match request
        .query
        .bool("keep-rules", false)
        .map_err(ApiError::bad_request)?
    {
        true => request.cluster.pin_keeping_rules(cid, options).await?,
        false => request.cluster.pin(cid, options).await?,
    };
    written(&Pin::from_submitted(&pin), commit)
}

pub(super) async fn edit(mut request: ApiRequest) -> Result<Response, ApiError> {
    let changes: PinChanges = request.read_json().await?;
    let mut edit = changes
        .into_edit(request.cluster.now())
        .map_err(ApiError::bad_request)?;
    edit.only_name = only_name(&request)?;
    let (pin, commit) = request.cluster.edit_pin(request.cid().await?, edit).await?;
    written(&Pin::from(&pin), commit)
}

pub(super) async fn synced(request: ApiRequest) -> Result<Response, ApiError> {
    let pins = request
        .cluster
        .synced_pins(request.query.get("list").to_owned())
        .await?;
    Ok(response::json_lines(pins.map(|pin| Ok(Pin::from(&pin?))).boxed()).await)
}

pub(super) async fn pin_path(request: ApiRequest) -> Result<Response, ApiError> {
    let (path, options) = (request.ipfs_path()?, pin_options(&request)?);
    let cid = request.cluster.resolve(path).await?;
    pin_cid(request, cid, options).await
}

const MISSING_NAME: &str = "only-name needs the parameter name";

/// Returns the name to which a request is limited.
fn only_name(request: &ApiRequest) -> Result<Option<String>, ApiError> {
    let is_limited = request.query.bool("only-name", false);
    match (
        is_limited.map_err(ApiError::bad_request)?,
        request.query.get_all("name").next(),
    ) {
        (false, _) => Ok(None),
        (true, None) => Err(ApiError::bad_request(MISSING_NAME)),
        (true, name) => Ok(name.map(str::to_owned)),
    }
}

pub(super) async fn unpin(request: ApiRequest) -> Result<Response, ApiError> {
    match name_unpinner(&request)? {
        Some(cluster) => unpin_name(&cluster, request.cid().await?).await,
        None => {
            let (pin, commit) = request.cluster.unpin(request.cid().await?).await?;
            written(&Pin::from(&pin), commit)
        }
    }
}

pub(super) async fn unpin_path(request: ApiRequest) -> Result<Response, ApiError> {
    match (name_unpinner(&request)?, request.ipfs_path()?) {
        (Some(cluster), path) => unpin_name(&cluster, cluster.resolve(path).await?).await,
        (None, path) => {
            let (pin, commit) = request.cluster.unpin_path(path).await?;
            written(&Pin::from(&pin), commit)
        }
    }
}

/// Returns the handle for an unpin that is limited to a name.
fn name_unpinner(request: &ApiRequest) -> Result<Option<Cluster>, ApiError> {
    match only_name(request)? {
        Some(name) if name.is_empty() => Err(ApiError::bad_request(MISSING_NAME)),
        name => Ok(name.map(|name| request.cluster.clone().unpinning_name(name))),
    }
}

async fn unpin_name(cluster: &Cluster, cid: Cid) -> Result<Response, ApiError> {
    let (pin, commit, names) = cluster.unpin_name(cid).await?;
    let unpinned = UnpinnedPin::new(Pin::from(&pin), names);
    Ok(with_position(ok(&unpinned)?, Some(commit)))
}

fn written(pin: &Pin, commit: Commit) -> Result<Response, ApiError> {
    Ok(with_position(ok(pin)?, Some(commit)))
}

pub(super) async fn recover(request: ApiRequest) -> Result<Response, ApiError> {
    let (cid, local) = (request.cid().await?, request.is_local());
    ok(&request.cluster.recover(cid, local).await?)
}

pub(super) async fn recover_all(request: ApiRequest) -> Result<Response, ApiError> {
    let recovered = request.cluster.recover_all(request.is_local());
    Ok(response::json_lines(recovered).await)
}

pub(super) async fn collect_garbage(request: ApiRequest) -> Result<Response, ApiError> {
    ok(&request.cluster.repo_gc(request.is_local()).await?)
}

pub(super) async fn list_extra(request: ApiRequest) -> Result<Response, ApiError> {
    Ok(response::json_lines(request.cluster.extra_pins().await?).await)
}

pub(super) async fn unpin_extra(request: ApiRequest) -> Result<Response, ApiError> {
    request.cluster.unpin_extra(request.cid().await?).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn list_allocations(request: ApiRequest) -> Result<Response, ApiError> {
    let filter = PinTypeFilter::parse(request.query.get("filter"));
    let filter = filter.map_err(ApiError::bad_request)?;
    let position = request.wait_for_consistency().await?;
    if is_selection(&request.query) {
        let selected = lists::allocations(&request, filter);
        return Ok(with_position(selected.await?, position));
    }
    let response = match request.query.get("requests") == "true" {
        true => {
            let pins = request.cluster.exported_pins(filter);
            let pins = pins.map(|pin| pin.map(|(pin, requests)| ExportedPin::new(&pin, requests)));
            response::json_lines(pins.boxed()).await
        }
        false => {
            let pins = request.cluster.allocations(filter);
            let pins = pins.map(|pin| pin.map(|pin| Pin::from(&pin)));
            response::json_lines(pins.boxed()).await
        }
    };
    Ok(with_position(response, position))
}

pub(super) async fn allocation(request: ApiRequest) -> Result<Response, ApiError> {
    let cid = request.cid().await?;
    let position = request.wait_for_consistency().await?;
    let pin = request.cluster.allocation(cid).await?;
    let mut shown = SizedPin::new(&pin, lists::wants_details(&request)?);
    let has_names = request.query.bool("names", false);
    if has_names.map_err(ApiError::bad_request)? {
        shown.pin.metadata = Some(pin.spec.metadata);
    }
    Ok(with_position(ok(&shown)?, position))
}
