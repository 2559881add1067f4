//! Endpoints of the Pinning Service API (<https://ipfs.github.io/pinning-services-api-spec/>).

use http::StatusCode;
use ipfs_cluster_control::cluster::ClusterError;
use ipfs_cluster_protocol::{
    api::pinning_service::{RequestFilter, RequestedPin, RequestedPinError, parse_request_key},
    limits::PINS_CIDS_MAX,
    request::PinRequestKey,
};
use serde_json::Value;

use super::{
    content_argument::{resolve_cid, resolve_cids},
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok},
    rest::issue_token,
    service::{Route, routes},
};

pub(super) const ROUTES: &[Route] = routes! { |r|
    GET "/pins" Read, like_go, tenants => list(r).await;
    POST "/pins" Pin, like_go, tenants => add(r).await;
    GET "/pins/{id}" Read, like_go, tenants => get(r).await;
    POST "/pins/{id}" Pin, like_go, tenants => replace(r).await;
    DELETE "/pins/{id}" Pin, like_go, tenants => remove(r).await;
    POST "/token" Admin, like_go => issue_token(&r);
    GET "/health" Read, like_go => Ok(response::empty(StatusCode::NO_CONTENT));
};

async fn list(mut request: ApiRequest) -> Result<Response, ApiError> {
    let cids: Vec<&str> = request.query.get_all("cid").collect();
    let cids = cids.join(",");
    if cids.contains('/') && cids.split(',').count() <= PINS_CIDS_MAX {
        let cids = resolve_cids(&request.cluster, &cids).await?;
        let cids: Vec<String> = cids.iter().map(ToString::to_string).collect();
        request.query.set("cid", cids.join(","));
    }
    let filter = RequestFilter::from_query(&request.query).map_err(ApiError::bad_request)?;
    request.cluster.wait_for_own_writes().await;
    ok(&request.cluster.pin_requests(filter).await?)
}

async fn add(mut request: ApiRequest) -> Result<Response, ApiError> {
    let pin = read_pin(&mut request).await?;
    let status = request.cluster.request_pin(pin, None).await?;
    Ok(response::json(StatusCode::ACCEPTED, &status))
}

async fn replace(mut request: ApiRequest) -> Result<Response, ApiError> {
    let key = request_key(&request)?;
    let pin = read_pin(&mut request).await?;
    let status = request.cluster.request_pin(pin, Some(key)).await?;
    Ok(response::json(StatusCode::ACCEPTED, &status))
}

async fn get(request: ApiRequest) -> Result<Response, ApiError> {
    request.cluster.wait_for_own_writes().await;
    match request.cluster.pin_request(request_key(&request)?).await {
        Err(ClusterError::NotPinned) => {
            let message = "pin not found".to_owned();
            Err(ApiError::new(StatusCode::NOT_FOUND, message))
        }
        status => ok(&status?),
    }
}

async fn remove(request: ApiRequest) -> Result<Response, ApiError> {
    let key = request_key(&request)?;
    request.cluster.withdraw_request(key).await?;
    Ok(response::empty(StatusCode::ACCEPTED))
}

async fn read_pin(request: &mut ApiRequest) -> Result<RequestedPin, ApiError> {
    let body = request.read_body().await?;
    let pin = match RequestedPin::parse(&body) {
        Err(RequestedPinError::Cid(_)) => {
            RequestedPin::parse(&with_resolved_path(request, &body).await?)
        }
        pin => pin,
    };
    pin.map_err(|e| ApiError::bad_request(format_args!("error decoding request body: {e}")))
}

/// Replaces a path in the field `cid` by its CID.
async fn with_resolved_path(request: &ApiRequest, body: &[u8]) -> Result<Vec<u8>, ApiError> {
    let mut pin: Value = serde_json::from_slice(body).map_err(ApiError::bad_request)?;
    if let Some(argument) = pin["cid"]
        .as_str()
        .filter(|argument| argument.contains('/'))
    {
        let cid = resolve_cid(&request.cluster, argument).await?;
        pin["cid"] = cid.to_string().into();
    }
    serde_json::to_vec(&pin).map_err(ApiError::internal)
}

fn request_key(request: &ApiRequest) -> Result<PinRequestKey, ApiError> {
    parse_request_key(request.path_parameter())
        .map_err(|e| ApiError::bad_request(format_args!("error decoding requestID: {e}")))
}
