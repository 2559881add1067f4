//! Records of IPNS names: `GET` and `PUT /routing/v1/ipns/NAME`.

use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use ipfs_cluster_control::{
    cluster::Cluster,
    names::{Resolver, SearchScope},
};
use ipfs_cluster_protocol::{
    api::{hint::Reason, name::parse_name},
    content::ipns::MEDIA_TYPE,
    id::PeerId,
    limits::IPNS_RECORD_BYTES_MAX,
    token::TokenScope,
};
use ipfs_cluster_runtime::env::wall_clock;
use sha2::{Digest, Sha256};

use super::{CACHE_NOTHING, http_date};
use crate::{
    error::ApiError,
    filters::RequestBody,
    response::{self, Response, full_body},
    users::has_cluster_token,
};

/// Returns whether a header names the media type of records.
pub(crate) fn names_record(headers: &HeaderMap, name: header::HeaderName) -> bool {
    let mut values = headers.get_all(name).iter().flat_map(HeaderValue::to_str);
    values.any(|value| value.to_ascii_lowercase().contains(MEDIA_TYPE))
}

fn not_acceptable(header: &str) -> ApiError {
    let text = format!("unsupported media type; use {header}: {MEDIA_TYPE}");
    ApiError::new(StatusCode::NOT_ACCEPTABLE, text)
}

/// Returns the response with the record of a name, or `None` without a valid record.
pub(crate) async fn record_response(
    resolver: &Resolver,
    id: &PeerId,
    scope: SearchScope,
) -> Option<Response> {
    let (record, max_age) = resolver.record(id, scope).await?;
    let (now, max_age) = (wall_clock(), max_age.as_secs());
    let valid = record.valid_until.ms_since(now) / 1000;
    let texts = [
        (
            header::ETAG,
            format!("\"{}\"", hex::encode(&Sha256::digest(&record.bytes)[..16])),
        ),
        (
            header::CACHE_CONTROL,
            format!(
                "public, max-age={max_age}, stale-while-revalidate={valid}, stale-if-error={valid}"
            ),
        ),
        (header::VARY, "Accept".to_owned()),
    ];
    let dates = [
        (header::EXPIRES, record.valid_until),
        (header::LAST_MODIFIED, now),
    ];
    let kind = HeaderValue::from_static(MEDIA_TYPE);
    let mut response = response::typed(StatusCode::OK, kind, full_body(record.bytes));
    let texts = texts.map(|(name, text)| Some((name, text.try_into().ok()?)));
    let dates = dates.map(|(name, at)| Some((name, http_date(at)?)));
    let headers = texts.into_iter().chain(dates).flatten();
    response.headers_mut().extend(headers);
    Some(response)
}

pub(super) async fn get(
    cluster: &Cluster,
    name: &str,
    scope: SearchScope,
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let id = parse_name(name).map_err(ApiError::bad_request)?;
    let accepts_all = headers.get(header::ACCEPT).is_none_or(|all| all == "*/*");
    if !accepts_all && !names_record(headers, header::ACCEPT) {
        return Err(not_acceptable("Accept"));
    }
    let found = record_response(cluster.resolver(), &id, scope).await;
    Ok(found.unwrap_or_else(|| {
        // The specification prefers another content type to status 404.
        let mut response = response::text(StatusCode::OK, "routing: not found\n");
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, CACHE_NOTHING);
        response
    }))
}

/// Stores a record. Everyone may send the records of known names, because only their owners can
/// sign them.
pub(super) async fn put(
    cluster: &Cluster,
    name: &str,
    request: Request<RequestBody>,
) -> Result<Response, ApiError> {
    let id = parse_name(name).map_err(ApiError::bad_request)?;
    let (names, (head, body)) = (cluster.names(), request.into_parts());
    if !names_record(&head.headers, header::CONTENT_TYPE) {
        return Err(not_acceptable("Content-Type"));
    }
    let tokens = cluster.access_tokens();
    if !names.contains(&id) && !has_cluster_token(&head.headers, &tokens, TokenScope::Admin) {
        let hint = format!("send an admin token, or run `ipfs-cluster-ctl name keep {name}`");
        let reason = Reason::new("the cluster does not keep this name", hint);
        return Err(ApiError::new(StatusCode::FORBIDDEN, reason));
    }
    let record = Limited::new(body, IPNS_RECORD_BYTES_MAX).collect().await;
    let record = record.map_err(|e| ApiError::bad_request(format!("invalid IPNS record: {e}")))?;
    names.put_record(&id, record.to_bytes().into()).await?;
    Ok(response::empty(StatusCode::OK))
}
