//! Handlers for the maintenance of peers and the control of the repair.

use std::time::Duration;

use http::StatusCode;
use ipfs_cluster_control::cluster::maintenance::MAINTENANCE_MAX;
use ipfs_cluster_protocol::{
    api::{hint::Reason, time::parse_go_duration},
    id::PeerId,
    rpc::MaintenanceChange,
    time::millis,
};

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{Response, ok},
};

/// Handles `POST /peers/{peer}/cordon`.
pub(super) async fn cordon(request: ApiRequest) -> Result<Response, ApiError> {
    let duration = requested_duration(&request)?;
    let for_ms = duration.map(millis);
    set_maintenance(request, MaintenanceChange::Cordon { for_ms }).await
}

/// Handles `POST /peers/{peer}/uncordon`.
pub(super) async fn uncordon(request: ApiRequest) -> Result<Response, ApiError> {
    set_maintenance(request, MaintenanceChange::Uncordon).await
}

/// Handles `POST /peers/{peer}/drain`.
pub(super) async fn drain(request: ApiRequest) -> Result<Response, ApiError> {
    set_maintenance(request, MaintenanceChange::Drain).await
}

async fn set_maintenance(
    request: ApiRequest,
    change: MaintenanceChange,
) -> Result<Response, ApiError> {
    let peer = request.peer()?;
    let changed = request.cluster.set_maintenance(&peer, change).await?;
    let member = changed.ok_or_else(|| not_a_member(&peer))?;
    let (name, user) = (&member.name, request.user.as_deref());
    match change {
        MaintenanceChange::Cordon { .. } => {
            let until = member.cordoned_until.map(|until| until.to_string());
            tracing::info!(%peer, name, until, user, "peer cordoned");
        }
        MaintenanceChange::Drain => {
            tracing::info!(%peer, name, pins = member.pins, user, "peer draining");
        }
        MaintenanceChange::Uncordon => tracing::info!(%peer, name, user, "peer uncordoned"),
    }
    ok(&member)
}

/// Handles `GET /peers/{peer}/impact`.
pub(super) async fn impact(request: ApiRequest) -> Result<Response, ApiError> {
    let peer = request.peer()?;
    let impact = request.cluster.peer_impact(&peer).await?;
    ok(&impact.ok_or_else(|| not_a_member(&peer))?)
}

/// Handles `POST /repair/pause`.
pub(super) async fn pause_repair(request: ApiRequest) -> Result<Response, ApiError> {
    let duration = requested_duration(&request)?;
    let duration = duration.ok_or_else(|| ApiError::bad_request("parameter for is missing"))?;
    let report = request.cluster.pause_repair(duration).await?;
    tracing::info!(?duration, user = request.user, "repair paused");
    ok(&report)
}

/// Handles `POST /repair/resume`.
pub(super) async fn resume_repair(request: ApiRequest) -> Result<Response, ApiError> {
    let force = request.query.bool("force", false);
    let force = force.map_err(ApiError::bad_request)?;
    let report = request.cluster.resume_repair(force).await?;
    tracing::info!(force, user = request.user, "repair resumed");
    ok(&report)
}

/// Handles `POST /balance/start` and `POST /balance/cancel`.
pub(super) async fn set_balance(request: ApiRequest, on: bool) -> Result<Response, ApiError> {
    let report = request.cluster.set_balance(on).await?;
    match on {
        true => tracing::info!(user = request.user, "balance started"),
        false => tracing::info!(user = request.user, "balance canceled"),
    }
    ok(&report)
}

fn not_a_member(peer: &PeerId) -> ApiError {
    let message = format!("peer {peer} is not a member of this cluster");
    let hint = "list the members: `ipfs-cluster-ctl peers ls`";
    ApiError::new(StatusCode::NOT_FOUND, Reason::new(message, hint))
}

/// Returns the parameter `for`, or `None` without the parameter.
fn requested_duration(request: &ApiRequest) -> Result<Option<Duration>, ApiError> {
    match request.query.get("for") {
        "" => Ok(None),
        text => parse_duration(text)
            .map(Some)
            .map_err(ApiError::bad_request),
    }
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_go_duration(text).map_err(|e| format!("parameter for invalid: {e}"))?;
    if duration < Duration::from_secs(1) || duration > MAINTENANCE_MAX {
        return Err("parameter for invalid: the duration must be 1s to 24h".to_owned());
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_limited_to_one_day() {
        assert_eq!(parse_duration("30m"), Ok(Duration::from_secs(1800)));
        assert_eq!(parse_duration("24h"), Ok(MAINTENANCE_MAX));
        for text in ["24h1s", "0s", "1", "-5m", "x"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
