//! Handlers of `/sites`.

use std::num::NonZeroU64;

use http::StatusCode;
use ipfs_cluster_control::features::sites::Sites;
use ipfs_cluster_protocol::{
    api::site::{
        PREVIEW_LIFETIME, SetSiteRequest, VERSION_PAGE_MAX, VersionInfo, parse_preview_lifetime,
    },
    records::folder::check_message,
    token::TokenScope,
};

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
};

/// Default number of versions in a page.
const VERSIONS_PER_PAGE: u64 = 100;

/// Parses an optional parameter that counts from 1.
fn number(request: &ApiRequest, key: &str) -> Result<Option<NonZeroU64>, ApiError> {
    let text = request.query.get_all(key).next();
    let invalid = |_| ApiError::bad_request(format_args!("invalid {key}: use a number above 0"));
    text.map(str::parse).transpose().map_err(invalid)
}

fn flag(request: &ApiRequest, key: &'static str) -> Result<bool, ApiError> {
    request
        .query
        .bool(key, false)
        .map_err(ApiError::bad_request)
}

pub(super) async fn list(request: ApiRequest) -> Result<Response, ApiError> {
    ok(&Sites::of(&request.cluster).list().await?)
}

pub(super) async fn set(mut request: ApiRequest) -> Result<Response, ApiError> {
    let body: SetSiteRequest = request.read_json().await?;
    let (sites, keep) = (Sites::of(&request.cluster), number(&request, "keep")?);
    let message = request.query.get("message").to_owned();
    check_message(&message).map_err(ApiError::bad_request)?;
    let change = sites.check(request.path_parameter(), &body).await?;
    // A new host can hide the gateway itself, and causes the order of a certificate. With the token for one
    // site, an administrator has chosen the host.
    if change.is_new
        && request.cluster.only_site().is_none()
        && let Err(refusal) = request.require_scope(TokenScope::Admin)
    {
        sites.refuse(&change).await;
        return Err(refusal);
    }
    let change = change.by(request.user.as_deref()).keep(keep);
    let site = sites.set(change.message(message)).await?;
    let (host, path) = (&site.host, &site.target);
    tracing::info!(host, path, user = request.user, "site set");
    ok(&site)
}

pub(super) async fn remove(request: ApiRequest) -> Result<Response, ApiError> {
    let host = request.path_parameter();
    let (sites, unpin) = (Sites::of(&request.cluster), flag(&request, "unpin")?);
    match unpin {
        true => sites.remove_and_unpin(host).await?,
        false => sites.remove(host).await?,
    }
    tracing::info!(host, unpin, user = request.user, "site removed");
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Returns the parameters `before` and `limit`.
pub(super) fn page_of_versions(request: &ApiRequest) -> Result<(u64, usize), ApiError> {
    let before = number(request, "before")?.map_or(u64::MAX, u64::from);
    let limit = number(request, "limit")?.map_or(VERSIONS_PER_PAGE, u64::from);
    let Ok(limit @ ..=VERSION_PAGE_MAX) = usize::try_from(limit) else {
        let text = format!("invalid limit: the maximum is {VERSION_PAGE_MAX}");
        return Err(ApiError::bad_request(text));
    };
    Ok((before, limit))
}

/// Removes the names of tokens and users for a client that may only read.
pub(super) fn hide_users<'a>(
    request: &ApiRequest,
    versions: impl IntoIterator<Item = &'a mut VersionInfo>,
) {
    if request.scope < TokenScope::Pin {
        versions.into_iter().for_each(|version| version.by = None);
    }
}

pub(super) async fn history(request: ApiRequest) -> Result<Response, ApiError> {
    let (before, limit) = page_of_versions(&request)?;
    let (sites, host) = (Sites::of(&request.cluster), request.path_parameter());
    let mut versions = sites.history(host, before, limit).await?;
    hide_users(&request, &mut versions);
    ok(&versions)
}

pub(super) async fn roll_back(request: ApiRequest) -> Result<Response, ApiError> {
    let (sites, force) = (Sites::of(&request.cluster), flag(&request, "force")?);
    let (host, version) = (
        request.path_parameter(),
        request.query.get_all("version").next(),
    );
    let site = sites.roll_back(host, version, force).await?;
    let (host, path) = (&site.host, &site.target);
    tracing::info!(host, path, user = request.user, "site rolled back");
    ok(&site)
}

/// Returns the host and the name in the path of a preview.
fn preview_path(request: &ApiRequest) -> (&str, &str) {
    (
        request.path.first().map_or("", String::as_str),
        request.path.get(1).map_or("", String::as_str),
    )
}

pub(super) async fn set_preview(mut request: ApiRequest) -> Result<Response, ApiError> {
    let body: SetSiteRequest = request.read_json().await?;
    let lifetime = request
        .query
        .get_all("expire-in")
        .next()
        .map_or(Ok(PREVIEW_LIFETIME), parse_preview_lifetime);
    let (sites, lifetime) = (
        Sites::of(&request.cluster),
        lifetime.map_err(ApiError::bad_request)?,
    );
    let preview = sites
        .set_preview(
            preview_path(&request),
            &body,
            lifetime,
            request.user.as_deref(),
        )
        .await?;
    let (host, path) = (&preview.host, &preview.target);
    tracing::info!(host, path, user = request.user, "preview set");
    ok(&preview)
}

pub(super) async fn remove_preview(request: ApiRequest) -> Result<Response, ApiError> {
    let (host, name) = preview_path(&request);
    Sites::of(&request.cluster)
        .remove_preview(host, name)
        .await?;
    tracing::info!(host, name, user = request.user, "preview removed");
    Ok(response::empty(StatusCode::NO_CONTENT))
}
