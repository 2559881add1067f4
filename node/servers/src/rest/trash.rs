//! Handlers of `/trash`.

use futures::StreamExt;
use ipfs_cluster_protocol::api::trash::TrashSelection;

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{Response, json_lines, ok},
};

fn selection(request: &ApiRequest) -> Result<TrashSelection, ApiError> {
    TrashSelection::from_query(&request.query, request.cluster.now()).map_err(ApiError::bad_request)
}

/// Returns the rows of a change. A forgotten condition must not select all of them.
fn changed_rows(request: &ApiRequest) -> Result<TrashSelection, ApiError> {
    let is_all = request
        .query
        .bool("all", false)
        .map_err(ApiError::bad_request)?;
    match selection(request)? {
        _ if !request.query.get("limit").is_empty() => Err(ApiError::bad_request(
            "parameter limit invalid: only lists have a limit",
        )),
        selection if is_all || selection != TrashSelection::default() => Ok(selection),
        _ => Err(ApiError::bad_request(
            "no rows are selected: use a condition, or all=true",
        )),
    }
}

pub(super) async fn info(request: ApiRequest) -> Result<Response, ApiError> {
    request.wait_for_consistency().await?;
    ok(&match request.query.get("consistency") {
        "local" => request.cluster.local_trash_info().await?,
        _ => request.cluster.trash_info().await?,
    })
}

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    let limit = request
        .query
        .int("limit", i32::MAX)
        .map_err(ApiError::bad_request)?;
    let limit = usize::try_from(limit)
        .map_err(|_| ApiError::bad_request("parameter limit invalid: it is negative"))?;
    let rows = request.cluster.list_trash(selection(&request)?).await?;
    Ok(json_lines(rows.take(limit).boxed()).await)
}

pub(super) async fn restore(request: ApiRequest) -> Result<Response, ApiError> {
    let reports = request
        .cluster
        .restore_trash(changed_rows(&request)?)
        .await?;
    tracing::info!(user = request.user, "restoring from trash");
    Ok(json_lines(reports).await)
}

pub(super) async fn empty(request: ApiRequest) -> Result<Response, ApiError> {
    let reports = request.cluster.empty_trash(changed_rows(&request)?).await?;
    tracing::info!(user = request.user, "emptying trash");
    Ok(json_lines(reports).await)
}
