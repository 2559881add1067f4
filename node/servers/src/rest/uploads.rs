//! Handlers of `/uploads`, for clients that build the DAG and send only the missing blocks.

use http::StatusCode;
use ipfs_cluster_control::cluster::{
    Commit,
    add::leases::{Reply, Step},
};
use ipfs_cluster_protocol::{
    api::{
        add::AddParams,
        blocks::BLOCKS_PER_REQUEST_MAX,
        hint::Reason,
        upload::{PUT_BYTES_MAX, SAMPLE_MAX, UploadStart},
    },
    content::{Block, car::parse_section_head, hash::verify},
    id::Cid,
    limits::BLOCK_BYTES_MAX,
};

use crate::{
    add::purpose,
    error::ApiError,
    request::ApiRequest,
    response::{self, Response, ok, with_position},
};

fn check_count(count: usize, max: usize) -> Result<(), ApiError> {
    match count <= max {
        true => Ok(()),
        false => Err(ApiError::bad_request(format_args!(
            "more than {max} blocks; send fewer at once"
        ))),
    }
}

pub(super) async fn start(mut request: ApiRequest) -> Result<Response, ApiError> {
    let start: UploadStart = request.read_json().await?;
    check_count(start.sample.len(), SAMPLE_MAX)?;
    let mut params = AddParams::from_query(&request.query, request.cluster.now())
        .map_err(ApiError::bad_request)?;
    let lease = request
        .cluster
        .start_lease(purpose(&request, &mut params)?, params, start)
        .await?;
    let refusal = || {
        Reason::new(
            "a peer is too old, or too many uploads are unfinished",
            "send everything with POST /add",
        )
    };
    ok(&lease.ok_or_else(|| ApiError::new(StatusCode::PRECONDITION_FAILED, refusal()))?)
}

pub(super) async fn missing(mut request: ApiRequest) -> Result<Response, ApiError> {
    let cids: Vec<Cid> = request.read_json().await?;
    check_count(cids.len(), BLOCKS_PER_REQUEST_MAX)?;
    run(request, Step::Missing(cids)).await
}

pub(super) async fn put(mut request: ApiRequest) -> Result<Response, ApiError> {
    let (mut body, mut blocks) = (request.read_body_up_to(PUT_BYTES_MAX).await?, Vec::new());
    while !body.is_empty() {
        let (cid, range) = parse_section_head(&body).map_err(ApiError::bad_request)?;
        if body
            .get(range.clone())
            .is_none_or(|data| data.len() > BLOCK_BYTES_MAX)
        {
            return Err(ApiError::bad_request(format_args!(
                "block {cid} is cut off or too large"
            )));
        }
        let data = body.split_to(range.end).slice(range);
        verify(&cid, &data).map_err(ApiError::bad_request)?;
        blocks.push(Block { cid, data });
        check_count(blocks.len(), BLOCKS_PER_REQUEST_MAX)?;
    }
    run(request, Step::Put(blocks)).await
}

pub(super) async fn finish(mut request: ApiRequest) -> Result<Response, ApiError> {
    let end = request.read_json().await?;
    run(request, Step::Finish(end)).await
}

async fn run(request: ApiRequest, step: Step) -> Result<Response, ApiError> {
    let (id, cluster) = (request.path_parameter().to_owned(), request.cluster);
    match cluster.upload_step(&id, step).await? {
        Reply::Missing(positions) => ok(&positions),
        Reply::Queued => Ok(response::empty(StatusCode::NO_CONTENT)),
        Reply::Finished(result, index) => Ok(with_position(
            ok(&result)?,
            Some(Commit {
                index,
                epoch: cluster.epoch(),
            }),
        )),
        Reply::Incomplete(cause) => Err(ApiError::new(
            StatusCode::PRECONDITION_FAILED,
            Reason::new(cause, "ask for all blocks, and send the missing ones"),
        )),
        Reply::NoLease => Err(ApiError::new(
            StatusCode::NOT_FOUND,
            Reason::new("the upload has ended", "start it again"),
        )),
    }
}
