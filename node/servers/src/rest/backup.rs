//! Handlers of `/backup`.

use futures::{StreamExt, TryStreamExt};
use http::StatusCode;
use ipfs_cluster_control::{
    cluster::{Backup, ItemStream},
    features::{self, unfinished_restores},
};
use ipfs_cluster_protocol::{
    api::{
        backup::{RecordLine, RestoreRequest, RestoreStart},
        hint::Reason,
    },
    export::ExportedPin,
    records::restore::RestoreChange,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok, with_position},
};

/// Record, summary or pin.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum BackupLine {
    Record(RecordLine),
    Pin(Box<ExportedPin>),
}

fn busy() -> ApiError {
    let message = "failed to start backup: another backup runs on this peer";
    let message = Reason::new(message, "retry later, or use another peer");
    ApiError::new(StatusCode::TOO_MANY_REQUESTS, message)
}

async fn respond(records: ItemStream<RecordLine>, backup: Backup) -> Response {
    let pins = backup
        .pins
        .map_ok(|(pin, requests)| ExportedPin::new(&pin, requests).into());
    let lines = records
        .map_ok(BackupLine::Record)
        .chain(pins.map_ok(BackupLine::Pin));
    with_position(
        response::json_lines(lines.boxed()).await,
        Some(backup.position),
    )
}

pub(super) async fn pins(request: ApiRequest) -> Result<Response, ApiError> {
    request.wait_for_consistency().await?;
    let backup = request.cluster.backup().await?.ok_or_else(busy)?;
    Ok(respond(futures::stream::empty().boxed(), backup).await)
}

pub(super) async fn all(request: ApiRequest) -> Result<Response, ApiError> {
    let (records, backup) = request.cluster.full_backup().await?.ok_or_else(busy)?;
    Ok(respond(records, backup).await)
}

pub(super) async fn restore(mut request: ApiRequest) -> Result<Response, ApiError> {
    let body: RestoreRequest = request.read_json().await?;
    let result = features::restore(&request.cluster, &body).await?;
    if !body.options.dry_run {
        tracing::info!(records = ?result.restored, user = request.user, "records restored");
    }
    ok(&result)
}

pub(super) async fn begin_restore(mut request: ApiRequest) -> Result<Response, ApiError> {
    let RestoreStart { id, backup, .. } = request.read_json().await?;
    unfinished_restores::change(&request.cluster, RestoreChange::Begin(id, backup)).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn end_restores(request: ApiRequest) -> Result<Response, ApiError> {
    let id = request.query.get("id");
    unfinished_restores::change(&request.cluster, RestoreChange::End(id.to_owned())).await?;
    tracing::info!(id, user = request.user, "restores ended");
    Ok(response::empty(StatusCode::NO_CONTENT))
}
