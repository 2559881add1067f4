//! Commands `add` and `dag/import`.

use ipfs_cluster_control::cluster::{Cluster, files::Files};
use ipfs_cluster_protocol::time::Timestamp;
use std::sync::Arc;

use ipfs_cluster_ipfs::embedded::Embedded;
use ipfs_cluster_protocol::api::add::{AddLayout, AddParams};
use ipfs_cluster_runtime::env::wall_clock;

use super::{files::only_in_proxy, request::IpfsRequest};
use crate::{
    add::{self, Destination, UploadApi, UploadTarget},
    error::ApiError,
    response::Response,
};

pub(super) async fn add(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    upload(UploadTarget::Node(node), request).await
}

/// Imports the files of a request.
pub(crate) async fn upload(
    target: UploadTarget,
    mut request: IpfsRequest,
) -> Result<Response, ApiError> {
    if let Some(profile) = target.cluster().and_then(Cluster::cid_profile) {
        profile.set_as_default(&mut request.options);
    }
    let now = target.cluster().map_or_else(wall_clock, Cluster::now);
    let api = UploadApi::Ipfs {
        encoder: request.cid_encoder()?,
        omits_empty_directories: !request.flag("empty-dirs"),
    };
    let mut params = add_params(&request, now)?;
    let destination = request.options.get_all("to-files").next();
    let other = ["only-hash", "wrap-with-directory"]
        .into_iter()
        .find(|name| request.flag(name));
    if let Some(other) = destination.and(other) {
        let text = format!("{other} and to-files options are not compatible");
        return Err(ApiError::internal(text));
    }
    let target = match (target, destination) {
        (UploadTarget::Cluster(cluster, mut purpose), destination) => {
            // Programs link such an upload next. No quota would count blocks without a pin.
            if params.no_pin && (destination.is_some() || cluster.tenant().is_some()) {
                (purpose, params.no_pin) = (Files(&cluster).purpose(), false);
            }
            match destination {
                Some(path) => {
                    let destination = Destination::open(&cluster, path).await?;
                    UploadTarget::Linked(cluster, purpose, destination)
                }
                None => UploadTarget::Cluster(cluster, purpose),
            }
        }
        (_, Some(_)) => return Err(only_in_proxy()),
        (target, None) => target,
    };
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
