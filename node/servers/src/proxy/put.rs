//! Commands `block/put` and `dag/put` with `pin=true`.
//!
//! This peer or its Kubo node encodes the blocks. They then go to the selected peers, like the blocks of any other upload.

use std::{fmt, mem::take, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http_body::Body;
use http_body_util::BodyExt;
use ipfs_cluster_control::cluster::{Cluster, UploadRoot};
use ipfs_cluster_protocol::{
    api::{add::AddParams, error::parse_cid, json},
    content::{Block, links::links},
    id::Cid,
    limits::JSON_BODY_BYTES_MAX,
};
use serde_json::{Map, Value};
use tokio::time::timeout;

use crate::{
    add::{MissingBlocks, ROOTS_MAX, is_full_batch},
    error::ApiError,
    ipfs_commands::ClusterCommand,
    ipfs_rpc::EncodedParts,
    response::{self, JSON, Response, STREAM_ERROR, streamed, with_position},
};

/// Timeout for reading a block that the node has just stored.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Uploads and pins the blocks that this peer has encoded.
pub(super) async fn pin_encoded(
    cluster: &Cluster,
    parts: EncodedParts,
) -> Result<Response, ApiError> {
    pin(
        cluster,
        stream::iter(parts.blocks).map(Ok).boxed(),
        parts.lines,
    )
    .await
}

/// Uploads and pins the blocks in the response of Kubo.
pub(super) async fn pin_outputs(
    cluster: &Cluster,
    command: ClusterCommand,
    body: response::Body,
) -> Result<Response, ApiError> {
    let lines = response_lines(body).take(ROOTS_MAX + 1).try_collect();
    let lines: Vec<Bytes> = lines.await.map_err(ApiError::internal)?;
    let cids = lines.iter().map(|line| output_cid(command, line));
    let cids: Vec<Cid> = cids.collect::<Result<_, _>>().map_err(ApiError::internal)?;
    let source = &cluster.ipfs().block_source();
    source.set_unrelated();
    let blocks = stream::iter(cids).then(|cid| async move {
        let read = timeout(READ_TIMEOUT, source.get(&cid)).await;
        let lost = |_| {
            ApiError::internal(format_args!(
                "the IPFS node has lost block {cid}; send the block again"
            ))
        };
        let data = read.map_err(lost)??;
        Ok(Block { cid, data })
    });
    pin(cluster, blocks.boxed(), lines).await
}

/// Sends blocks to the selected peers, pins each one, and then responds with their lines.
async fn pin(
    cluster: &Cluster,
    mut blocks: BoxStream<'_, Result<Block, ApiError>>,
    mut lines: Vec<Bytes>,
) -> Result<Response, ApiError> {
    if lines.len() > ROOTS_MAX {
        return Err(ApiError::internal(format_args!(
            "more than {ROOTS_MAX} blocks with their own pins; send fewer at once"
        )));
    }
    let mut session = cluster.start_upload(AddParams::default(), 0).await?;
    let (mut batch, mut bytes, mut roots) = (Vec::new(), 0, Vec::new());
    let mut missing = MissingBlocks::default();
    while let Some(block) = blocks.try_next().await? {
        // The size of a DAG with links is unknown, because they can lead to earlier blocks.
        let is_leaf = links(&block.cid, &block.data).is_ok_and(|links| links.is_empty());
        roots.push(UploadRoot {
            cid: block.cid,
            bytes: if is_leaf { block.data.len() as u64 } else { 0 },
        });
        bytes += block.data.len();
        batch.push(block);
        if is_full_batch(batch.len(), bytes) {
            missing.add_blocks(&batch);
            session.put_blocks(take(&mut batch)).await?;
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        missing.add_blocks(&batch);
        session.put_blocks(batch).await?;
    }
    if missing.may_lack_blocks() {
        session.set_partial();
    }
    let uploaded = session.complete(roots).await?;
    if let Some((single_copy, last)) = uploaded.single_copy.zip(lines.last_mut()) {
        *last = with_warning(last, single_copy.ipfs_warning()?).map_err(ApiError::internal)?;
    }
    let response = streamed(JSON, stream::iter(lines).map(Ok).boxed());
    Ok(with_position(response, uploaded.commit))
}

fn with_warning(line: &[u8], warning: String) -> serde_json::Result<Bytes> {
    let mut output: Map<String, Value> = serde_json::from_slice(line)?;
    output.insert("Warning".to_owned(), warning.into());
    Ok(json::to_line(&output)?.into())
}

fn output_cid(command: ClusterCommand, line: &[u8]) -> Result<Cid, String> {
    let output: Value = serde_json::from_slice(line).map_err(|e| e.to_string())?;
    let cid = match command {
        ClusterCommand::BlockPut => output["Key"].as_str(),
        _ => output["Cid"]["/"].as_str(),
    };
    let cid = cid.ok_or("response of the IPFS node has no CID")?;
    parse_cid(cid).map_err(|e| e.to_string())
}

/// Splits a body into lines, which include the newline. A trailer with an error ends the stream.
fn response_lines<B>(body: B) -> impl Stream<Item = Result<Bytes, String>> + Send
where
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: fmt::Display,
{
    stream::try_unfold((body, BytesMut::new(), false), |state| async move {
        let (mut body, mut read, mut ended) = state;
        loop {
            if let Some(end) = read.iter().position(|b| *b == b'\n') {
                let line = read.split_to(end + 1).freeze();
                return Ok(Some((line, (body, read, ended))));
            }
            if ended {
                return Ok(match read.split().freeze() {
                    rest if rest.is_empty() => None,
                    rest => Some((rest, (body, read, ended))),
                });
            }
            match body.frame().await {
                None => ended = true,
                Some(Err(e)) => return Err(e.to_string()),
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => read.extend_from_slice(&data),
                    Err(frame) => {
                        let error = frame.trailers_ref().and_then(|t| t.get(STREAM_ERROR));
                        if let Some(error) = error.filter(|error| !error.is_empty()) {
                            return Err(String::from_utf8_lossy(error.as_bytes()).into_owned());
                        }
                    }
                },
            }
            if read.len() > JSON_BODY_BYTES_MAX {
                return Err("line in the response of the IPFS node is too long".to_owned());
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn split_lines_are_joined_and_error_trailer_fails() {
        let body = |texts: Vec<Result<&'static str, &str>>| {
            let texts: Vec<_> = texts
                .into_iter()
                .map(|text| text.map(Bytes::from).map_err(str::to_owned))
                .collect();
            streamed(JSON, stream::iter(texts).boxed()).into_body()
        };
        let split = body(vec![Ok("{\"a\":1}\n{\"b\""), Ok(":2}")]);
        let read: Vec<Bytes> = response_lines(split).try_collect().await.unwrap();
        assert_eq!(read, [&b"{\"a\":1}\n"[..], b"{\"b\":2}"]);
        let broken = body(vec![Ok("{}\n"), Err("disk full")]);
        let read: Vec<Result<Bytes, String>> = response_lines(broken).collect().await;
        assert_eq!(read[1], Err("disk full".to_owned()));
    }
}
