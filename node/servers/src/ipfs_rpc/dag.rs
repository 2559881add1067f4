//! Commands for DAG nodes and blocks: `block/put`, `dag/get`, `dag/put`, `dag/resolve` and `dag/stat`.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, StatusCode};
use ipfs_cluster_ipfs::{IpfsError, IpfsNode, NodePinRequest, embedded::Embedded, export};
use ipfs_cluster_protocol::{
    api::json,
    content::{
        Block, CBOR, DAG_CBOR, DAG_JOSE, DAG_JSON, DAG_PB, GIT_RAW, RAW,
        dag_pb::DagPbNode,
        hash::{self, HashFunction},
        ipld::{self, Ipld},
        path::ContentPath,
        resolver::PathResolver,
    },
    id::Cid,
    limits::{BLOCK_BYTES_MAX, DAG_SEEN_MAX},
    pin::PinMode,
};
use serde::Serialize;

use super::{CidLink, Content, content::file, parse_path, request::IpfsRequest};
use crate::{
    add::UploadParts,
    error::ApiError,
    response::{self, JSON, Response, full_body, kubo_lines},
};

/// Codecs by their multicodec names. The node only converts the first four.
const CODECS: [(&str, u64); 26] = [
    ("raw", RAW),
    ("dag-pb", DAG_PB),
    ("dag-cbor", DAG_CBOR),
    ("dag-json", DAG_JSON),
    ("cbor", CBOR),
    ("json", ipfs_cluster_protocol::content::JSON),
    ("git-raw", GIT_RAW),
    ("dag-jose", DAG_JOSE),
    ("libp2p-key", 0x72),
    ("dag-cose", 0x86),
    ("eth-block", 0x90),
    ("eth-block-list", 0x91),
    ("eth-tx-trie", 0x92),
    ("eth-tx", 0x93),
    ("eth-tx-receipt-trie", 0x94),
    ("eth-tx-receipt", 0x95),
    ("eth-state-trie", 0x96),
    ("eth-account-snapshot", 0x97),
    ("eth-storage-trie", 0x98),
    ("bitcoin-block", 0xb0),
    ("bitcoin-tx", 0xb1),
    ("bitcoin-witness-commitment", 0xb2),
    ("zcash-block", 0xc0),
    ("zcash-tx", 0xc1),
    ("torrent-info", 0x7b),
    ("torrent-file", 0x7c),
];

/// Parses the name of a codec. An empty name selects the default.
fn codec(name: &str, default: u64) -> Result<u64, ApiError> {
    if name.is_empty() {
        return Ok(default);
    }
    let found = CODECS.iter().find(|(known, _)| *known == name);
    let unknown = || ApiError::internal(format_args!("unknown multicodec: {name:?}"));
    found.map(|(_, code)| *code).ok_or_else(unknown)
}

/// Parses the name of a hash function. The default is SHA2-256.
fn hash_function(name: &str) -> Result<HashFunction, ApiError> {
    let name = if name.is_empty() { "sha2-256" } else { name };
    HashFunction::by_name(name)
        .ok_or_else(|| ApiError::internal(format_args!("unrecognized multihash function: {name}")))
}

/// Returns the last block of the path in a request, with the names of a value within that block.
pub(super) async fn follow(
    content: &Content,
    request: &IpfsRequest,
    configure: fn(PathResolver) -> PathResolver,
) -> Result<ContentPath, ApiError> {
    let path = ContentPath::parse(&request.path()?).map_err(IpfsError::from)?;
    let resolver = configure(PathResolver::new(path));
    Ok(content.denylist.follow(&*content.blocks, resolver).await?)
}

pub(super) async fn get(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    let codec = codec(request.text("output-codec"), DAG_JSON)?;
    let ContentPath { root, segments } =
        follow(&content, &request, PathResolver::with_fields).await?;
    let block = content.blocks.get(&root).await?;
    let whole = ipld::decode(root.0.codec(), &block).map_err(ApiError::internal)?;
    let value = segments
        .iter()
        .try_fold(&whole, |value, name| value.get(name));
    let bytes = ipld::encode(codec, value.unwrap_or(&Ipld::Null)).map_err(ApiError::internal)?;
    Ok(file(
        "text/plain",
        stream::iter([Ok(Bytes::from(bytes))]).boxed(),
    ))
}

pub(super) async fn resolve(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    let last = follow(&content, &request, PathResolver::with_fields).await?;
    let cid = CidLink { cid: last.root };
    let rest: String = last.segments.iter().flat_map(|name| ["/", name]).collect();
    response::ok(&serde_json::json!({"Cid": cid, "RemPath": rest}))
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DagPutOutput {
    cid: CidLink,
}

/// Blocks of an upload, each with its line of the response.
pub(crate) struct EncodedParts {
    pub(crate) blocks: Vec<Block>,
    pub(crate) lines: Vec<Bytes>,
}

pub(super) async fn put(node: Arc<Embedded>, request: IpfsRequest) -> Result<Response, ApiError> {
    let is_pinned = request.flag("pin");
    store(&node, encode_nodes(request).await?, is_pinned).await
}

/// Converts each part of the upload from `input-codec` to `store-codec`.
pub(crate) async fn encode_nodes(request: IpfsRequest) -> Result<EncodedParts, ApiError> {
    let input = codec(request.text("input-codec"), DAG_JSON)?;
    let store = codec(request.text("store-codec"), DAG_CBOR)?;
    let function = hash_function(request.text("hash"))?;
    let encode = |data: Bytes| encode_block(&data, (input, store), function);
    let output = |block: &Block| DagPutOutput {
        cid: CidLink { cid: block.cid },
    };
    encode_parts(request, encode, output).await
}

fn encode_block(
    data: &Bytes,
    (input, store): (u64, u64),
    function: HashFunction,
) -> Result<Block, ApiError> {
    // A block of dag-jose is valid dag-cbor. Other inputs would need a conversion of its fields.
    let (from, to) = match (input, store) {
        (DAG_JOSE, DAG_JOSE) => (DAG_CBOR, DAG_CBOR),
        codecs => codecs,
    };
    let has_binary_name = |node: DagPbNode| {
        node.links
            .iter()
            .any(|link| str::from_utf8(&link.name).is_err())
    };
    if input == DAG_PB && DagPbNode::decode(data).is_ok_and(has_binary_name) {
        return Err(ApiError::internal(
            "the name of a link is not UTF-8; store the node with \"ipfs block put --cid-codec dag-pb\"",
        ));
    }
    let value = ipld::decode(from, data).map_err(ApiError::internal)?;
    let data = ipld::encode(to, &value).map_err(ApiError::internal)?;
    if data.len() > BLOCK_BYTES_MAX {
        return Err(ApiError::internal(format_args!(
            "node of {} bytes exceeds the maximum block size of {BLOCK_BYTES_MAX} bytes",
            data.len()
        )));
    }
    let len = function.digest(&data).digest().len();
    let cid = hash::build_cid(1, store, function.code(), len, &data);
    let cid = cid.ok_or_else(|| ApiError::internal("failed to compute CID"))?;
    let data = data.into();
    Ok(Block { cid, data })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct BlockPutOutput {
    key: Cid,
    size: usize,
}

pub(super) async fn block_put(
    node: Arc<Embedded>,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let is_pinned = request.flag("pin");
    store(&node, encode_blocks(request).await?, is_pinned).await
}

/// Takes each part of the upload as a block.
pub(crate) async fn encode_blocks(request: IpfsRequest) -> Result<EncodedParts, ApiError> {
    let (version, codec) = cid_version_and_codec(&request)?;
    let function = hash_function(request.text("mhtype"))?;
    // -1 selects the length of the hash function.
    let digest_len = request.number("mhlen").filter(|len| *len != -1);
    if version == 0 && (function != HashFunction::SHA2_256 || digest_len.is_some_and(|n| n != 32)) {
        return Err(ApiError::internal(
            "only sha2-256 with 32 bytes is allowed with CIDv0",
        ));
    }
    let encode = |data: Bytes| {
        let full = function.digest(&data).digest().len();
        let len = digest_len.map_or(Some(full), |len| usize::try_from(len).ok());
        let cid = len.and_then(|len| hash::build_cid(version, codec, function.code(), len, &data));
        let cid = cid.ok_or_else(|| {
            let (len, name) = (digest_len.unwrap_or(-1), function.name());
            ApiError::internal(format_args!("mhlen {len} is invalid for {name}"))
        })?;
        Ok(Block { cid, data })
    };
    let output = |block: &Block| BlockPutOutput {
        key: block.cid,
        size: block.data.len(),
    };
    encode_parts(request, encode, output).await
}

/// Reads `cid-codec`, or the older option `format`.
fn cid_version_and_codec(request: &IpfsRequest) -> Result<(u64, u64), ApiError> {
    let name = request.text("cid-codec");
    match request.text("format") {
        "" => Ok((1, codec(name, RAW)?)),
        // Kubo sends the default of `cid-codec` together with `format`.
        _ if !matches!(name, "" | "raw") => Err(ApiError::internal(
            "unable to use \"format\" (deprecated) and a custom \"cid-codec\" at the same time",
        )),
        "v0" => Ok((0, DAG_PB)),
        "protobuf" => Ok((1, DAG_PB)),
        "cbor" => Ok((1, DAG_CBOR)),
        format => Ok((1, codec(format, RAW)?)),
    }
}

async fn encode_parts<T: Serialize>(
    request: IpfsRequest,
    encode: impl Fn(Bytes) -> Result<Block, ApiError>,
    output: impl Fn(&Block) -> T,
) -> Result<EncodedParts, ApiError> {
    let parts = UploadParts::open(&request.headers, request.body);
    let parts = parts.map_err(ApiError::internal)?.read_blocks().await?;
    let blocks: Vec<Block> = parts.into_iter().map(encode).collect::<Result<_, _>>()?;
    let lines = blocks
        .iter()
        .map(|block| json::to_line(&output(block)).map(Bytes::from));
    let lines = lines
        .collect::<Result<_, _>>()
        .map_err(ApiError::internal)?;
    Ok(EncodedParts { blocks, lines })
}

async fn store(
    node: &Embedded,
    EncodedParts { blocks, lines }: EncodedParts,
    is_pinned: bool,
) -> Result<Response, ApiError> {
    let cids: Vec<Cid> = blocks.iter().map(|block| block.cid).collect();
    match is_pinned {
        true => node.block_put(blocks).await?,
        false => node.put_loose_blocks(blocks).await?,
    }
    if is_pinned {
        for cid in cids {
            let pin = NodePinRequest::new(cid, PinMode::Recursive, "");
            node.pin(pin, Box::new(|_| ())).await?;
        }
    }
    let mut response = response::typed(StatusCode::OK, JSON, full_body(lines.concat()));
    let headers = response.headers_mut();
    headers.insert("x-chunked-output", HeaderValue::from_static("1"));
    Ok(response)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DagStatOutput {
    unique_blocks: u64,
    total_size: u64,
    shared_size: u64,
    ratio: f64,
    dag_stats: Vec<DagStat>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct DagStat {
    cid: Cid,
    size: u64,
    num_blocks: u64,
}

/// Returns the sizes of DAGs. The totals contain shared blocks once.
pub(super) async fn stat(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    let source = content.blocks;
    let mut seen = BTreeSet::new();
    let mut total = DagStatOutput {
        unique_blocks: 0,
        total_size: 0,
        shared_size: 0,
        ratio: 0.0,
        dag_stats: Vec::new(),
    };
    for argument in &request.arguments {
        let root = source.resolve(&parse_path(argument)?).await?;
        let mut dag = DagStat {
            cid: root,
            size: 0,
            num_blocks: 0,
        };
        let mut blocks = export::dag_blocks(&source, root, true);
        while let Some(Block { cid, data }) = blocks.try_next().await? {
            let len = data.len() as u64;
            dag.size += len;
            dag.num_blocks += 1;
            if seen.len() >= DAG_SEEN_MAX {
                return Err(ApiError::internal(format_args!(
                    "more than {DAG_SEEN_MAX} blocks; request fewer DAGs at once"
                )));
            }
            if seen.insert(cid) {
                total.unique_blocks += 1;
                total.total_size += len;
            } else {
                total.shared_size += len;
            }
        }
        total.dag_stats.push(dag);
    }
    let sum: u64 = total.dag_stats.iter().map(|dag| dag.size).sum();
    if total.total_size > 0 {
        total.ratio = sum as f64 / total.total_size as f64;
    }
    Ok(kubo_lines(stream::iter([Ok(total)]).boxed()))
}
