//! Commands `add` and `dag/import`.

use ipfs_cluster_control::cluster::Cluster;
use ipfs_cluster_protocol::time::Timestamp;
use std::sync::Arc;

use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::api::add::{AddLayout, AddParams};
use ipfs_cluster_runtime::env::wall_clock;

use super::request::IpfsRequest;
use crate::{
    add::{self, UploadApi, UploadTarget},
    error::ApiError,
    response::Response,
};

pub(super) async fn add(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    upload(UploadTarget::Node(node), request).await
}

/// Imports the files of a request.
pub(crate) async fn upload(
    target: UploadTarget,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let now = target.cluster().map_or_else(wall_clock, Cluster::now);
    let api = UploadApi::Ipfs {
        encoder: request.cid_encoder()?,
        omits_empty_directories: !request.flag("empty-dirs"),
    };
    let params = add_params(&request, now)?;
    add::upload(
        target,
        request.flag("only-hash"),
        api,
        params,
        &request.headers,
        request.body,
    )
    .await
}

fn add_params(request: &IpfsRequest, now: Timestamp) -> Result<AddParams, ApiError> {
    let params = AddParams::from_query(&request.options, now);
    let mut params =
        params.map_err(|e| ApiError::internal(format_args!("error parsing options:{e}")))?;
    if request.flag("trickle") {
        params.layout = AddLayout::Trickle;
    }
    params.no_pin |= !request.flag("pin");
    let pin_name = request.text("pin-name");
    if !pin_name.is_empty() {
        if params.no_pin {
            return Err(ApiError::internal("pin-name option requires pin to be set"));
        }
        pin_name.clone_into(&mut params.options.name);
    }
    if request.flag("raw-leaves") && params.tuning.keeps_attributes() {
        return Err(ApiError::internal(
            "raw-leaves can't be used with UnixFS metadata like mode or modification time",
        ));
    }
    Ok(params)
}

pub(super) async fn dag_import(
    node: Arc<Embedded>,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let (target, options) = (UploadTarget::Node(node), &request.options);
    add::dag_import(target, options, &request.headers, request.body).await
}
