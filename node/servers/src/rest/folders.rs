//! Handlers of `/folders`.

use http::StatusCode;
use ipfs_cluster_control::features::folders::Folders;
use ipfs_cluster_protocol::api::folder::read_options;

use super::sites::{hide_users, page_of_versions};
use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
};

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    request.wait_for_consistency().await?;
    let mut folders = Folders(&request.cluster).list().await?;
    hide_users(
        &request,
        folders.iter_mut().map(|folder| &mut folder.newest),
    );
    ok(&folders)
}

pub(super) async fn get(request: ApiRequest) -> Result<Response, ApiError> {
    request.wait_for_consistency().await?;
    let mut folder = Folders(&request.cluster)
        .get(request.path_parameter())
        .await?;
    hide_users(&request, [&mut folder.newest]);
    ok(&folder)
}

pub(super) async fn history(request: ApiRequest) -> Result<Response, ApiError> {
    let (before, limit) = page_of_versions(&request)?;
    request.wait_for_consistency().await?;
    let mut versions = Folders(&request.cluster)
        .history(request.path_parameter(), before, limit)
        .await?;
    hide_users(&request, &mut versions);
    ok(&versions)
}

pub(super) async fn version(request: ApiRequest) -> Result<Response, ApiError> {
    request.wait_for_consistency().await?;
    let text = request.path.get(1).map_or("", String::as_str);
    let mut version = Folders(&request.cluster)
        .version(request.path_parameter(), text)
        .await?;
    hide_users(&request, [&mut version]);
    ok(&version)
}

pub(super) async fn diff(request: ApiRequest) -> Result<Response, ApiError> {
    request.wait_for_consistency().await?;
    let [from, to] = ["from", "to"].map(|key| request.query.get_all(key).next());
    let changes = Folders(&request.cluster)
        .diff(request.path_parameter(), from, to)
        .await?;
    Ok(response::json_lines(changes).await)
}

pub(super) async fn retain(request: ApiRequest) -> Result<Response, ApiError> {
    let retention = read_options(&request.query)
        .map_err(ApiError::bad_request)?
        .retention;
    let retention = retention
        .ok_or_else(|| ApiError::bad_request("missing parameter: specify keep or keep-within"))?;
    ok(&Folders(&request.cluster)
        .retain(request.path_parameter(), retention)
        .await?)
}

pub(super) async fn remove(request: ApiRequest) -> Result<Response, ApiError> {
    let name = request.path_parameter();
    Folders(&request.cluster).remove(name).await?;
    tracing::info!(name, user = request.user, "folder removed");
    Ok(response::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn remove_version(request: ApiRequest) -> Result<Response, ApiError> {
    // A time would select another version in a repetition.
    let number = request.path.get(1).and_then(|text| text.parse().ok());
    let number = number.ok_or_else(|| ApiError::bad_request("invalid version: use its number"))?;
    let name = request.path_parameter();
    Folders(&request.cluster)
        .remove_version(name, number)
        .await?;
    tracing::info!(
        name,
        number,
        user = request.user,
        "version of a folder removed"
    );
    Ok(response::empty(StatusCode::NO_CONTENT))
}
