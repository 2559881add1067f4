//! Commands that read content: `cat`, `get`, `ls`, `refs`, `resolve`, `block/get`, `block/stat` and
//! `dag/export`.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, StatusCode};
use ipfs_cluster_ipfs::{
    BlockSource, IpfsError, IpfsStream,
    embedded::Embedded,
    export,
    links::{DagLink, LinkSelection, dag_links},
    read::{self, LinkMemory},
};
use ipfs_cluster_protocol::{
    api::{
        content::{ContentEntry, ContentKind},
        time::Time,
    },
    content::{RAW, car, dag_pb::DagPbLink},
    id::Cid,
};
use serde::Serialize;

use super::{
    Content,
    cid_encoder::CidEncoder,
    files::{GO_DIRECTORY, go_permissions},
    parse_path,
    request::IpfsRequest,
};
use crate::{
    error::ApiError,
    response::{self, Response, full_body, kubo_lines, ok},
};

/// Maximum estimated size in bytes of the links in one response without `stream`.
const LINKS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Estimated size in bytes of a link without its name.
const LINK_BYTES: usize = 256;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LsOutput {
    objects: Vec<LsObject>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LsObject {
    /// Path from the request.
    hash: String,
    links: Vec<LsLink>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct LsLink {
    name: String,
    hash: String,
    size: u64,
    /// UnixFS type: 1 for directories, 2 for files, 4 for symlinks, 0 if unknown.
    r#type: u8,
    target: String,
    mode: u32,
    /// Zero if the time is unknown.
    mod_time: Time,
}

impl LsLink {
    fn new(entry: ContentEntry, encoder: CidEncoder) -> Self {
        let nanos = entry.mtime_nsecs.unwrap_or_default();
        let mtime = entry.mtime.and_then(|at| Time::from_unix(at, nanos));
        let mode = match go_permissions(entry.mode.unwrap_or_default()) {
            mode @ 1.. if entry.kind == ContentKind::Directory => mode | GO_DIRECTORY,
            mode => mode,
        };
        Self {
            hash: entry.cid.map_or_else(String::new, |c| encoder.encode(&c)),
            size: entry.size,
            r#type: match entry.kind {
                ContentKind::Directory => 1,
                ContentKind::File => 2,
                ContentKind::Symlink => 4,
            },
            target: entry.target.unwrap_or_default(),
            mode,
            mod_time: mtime.unwrap_or_default(),
            name: entry.name,
        }
    }

    /// Creates the output for an entry whose first block was not read.
    fn unresolved(link: &DagPbLink, encoder: CidEncoder) -> Self {
        let is_raw = link.cid.0.codec() == RAW;
        Self {
            name: String::from_utf8_lossy(&link.name).into_owned(),
            hash: encoder.encode(&link.cid),
            size: if is_raw { link.dag_size } else { 0 },
            r#type: if is_raw { 2 } else { 0 },
            target: String::new(),
            mode: 0,
            mod_time: Time::default(),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RefOutput {
    r#ref: String,
    err: String,
}

impl RefOutput {
    pub(crate) fn of_error(error: &IpfsError) -> Self {
        Self {
            r#ref: String::new(),
            err: error.to_string(),
        }
    }

    /// Returns whether a part of a JSON response has the start of an error.
    pub(crate) fn has_error(json: &[u8]) -> bool {
        let is_error = |part: &[u8]| part.starts_with(br#""Err":""#) && !part.ends_with(b"\"");
        json.windows(8).any(is_error)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct BlockStatOutput {
    key: Cid,
    size: usize,
}

/// Lists directories.
#[derive(Clone)]
struct Lister {
    source: Arc<dyn BlockSource>,
    memory: LinkMemory,
    encoder: CidEncoder,
    /// Whether to read the first block of each entry, which contains its type and size.
    resolves_entries: bool,
}

impl Lister {
    async fn links(&self, directory: Cid) -> Result<IpfsStream<LsLink>, IpfsError> {
        let encoder = self.encoder;
        if self.resolves_entries {
            let entries = read::list_directory(&self.source, directory, &self.memory).await?;
            let source = self.source.clone();
            let links = entries.and_then(move |mut entry| {
                let source = source.clone();
                async move {
                    // The entry has the target as text, which may differ from its bytes.
                    if let (Some(cid), ContentKind::Symlink) = (entry.cid, entry.kind) {
                        entry.size = read::cat_size(&source, cid).await?;
                    }
                    Ok(LsLink::new(entry, encoder))
                }
            });
            return Ok(links.boxed());
        }
        let links = read::directory_links(&self.source, directory, &self.memory).await?;
        let links = links.map_ok(move |link| LsLink::unresolved(&link, encoder));
        Ok(links.boxed())
    }

    /// Returns the links of all directories, sorted by name or with the largest first.
    async fn collect(
        self,
        directories: Vec<(String, Cid)>,
        by_size: bool,
    ) -> Result<LsOutput, ApiError> {
        let (mut objects, mut bytes) = (Vec::new(), 0);
        for (hash, directory) in directories {
            let (mut links, mut rest) = (Vec::new(), self.links(directory).await?);
            while let Some(link) = rest.try_next().await? {
                bytes += LINK_BYTES + link.name.len() + link.target.len();
                if bytes > LINKS_BYTES_MAX {
                    return Err(ApiError::internal(
                        "the directories have too many entries for one response; use stream=true",
                    ));
                }
                links.push(link);
            }
            links.sort_by(|a: &LsLink, b| a.name.cmp(&b.name));
            if by_size {
                links.sort_by_key(|link| std::cmp::Reverse(link.size));
            }
            objects.push(LsObject { hash, links });
        }
        Ok(LsOutput { objects })
    }
}

pub(super) async fn ls(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    let lister = Lister {
        source: content.blocks,
        memory: LinkMemory::default(),
        encoder: request.cid_encoder()?,
        resolves_entries: request.flag("resolve-type") || request.flag("size"),
    };
    let by_size = request.flag("sort-size");
    for (is_set, other) in [
        (request.flag("stream"), "--stream"),
        (!request.flag("size"), "--size=false"),
    ] {
        if by_size && is_set {
            return Err(ApiError::bad_request(format_args!(
                "cannot use --sort-size with {other}"
            )));
        }
    }
    let mut directories = Vec::new();
    for argument in &request.arguments {
        let root = lister.source.resolve(&parse_path(argument)?).await?;
        directories.push((argument.clone(), root));
    }
    if !request.flag("stream") {
        return ok(&lister.collect(directories, by_size).await?);
    }
    let lines = stream::iter(directories).then(move |(hash, directory)| {
        let lister = lister.clone();
        async move {
            let links = lister.links(directory).await?;
            let line = move |link| LsOutput {
                objects: vec![LsObject {
                    hash: hash.clone(),
                    links: vec![link],
                }],
            };
            Ok::<_, IpfsError>(links.map_ok(line))
        }
    });
    let mut lines = lines.try_flatten().fuse().boxed();
    // An error before the first line is an error response.
    let first = lines.next().await.transpose()?;
    Ok(kubo_lines(stream::iter(first.map(Ok)).chain(lines).boxed()))
}

/// Returns the content of all files, one after the other. `offset` and `length` refer to the whole.
pub(super) async fn cat(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    let number = |name: &str| match request.number(name).map(u64::try_from) {
        None => Ok(None),
        Some(Ok(number)) => Ok(Some(number)),
        Some(Err(_)) => Err(ApiError::internal(format_args!(
            "cannot specify negative {name}"
        ))),
    };
    let mut offset = number("offset")?.unwrap_or(0);
    let mut remaining = number("length")?;
    let source = content.blocks;
    let (mut files, mut length) = (Vec::new(), 0);
    for argument in &request.arguments {
        if remaining == Some(0) {
            break;
        }
        let root = source.resolve(&parse_path(argument)?).await?;
        let size = read::cat_size(&source, root).await?;
        let Some(available) = size.checked_sub(offset).filter(|n| *n > 0) else {
            offset -= size;
            continue;
        };
        let selected = remaining.map_or(available, |max| max.min(available));
        files.push((root, (offset, remaining.unwrap_or(u64::MAX))));
        (offset, remaining) = (0, remaining.map(|max| max - selected));
        length += selected;
    }
    let contents = stream::iter(files).then(move |(root, range)| {
        let source = source.clone();
        async move { read::cat_range(&source, root, range).await }
    });
    let mut response = file("text/plain", contents.try_flatten().boxed());
    let headers = response.headers_mut();
    headers.insert("x-content-length", HeaderValue::from(length));
    Ok(response)
}

pub(super) async fn get(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    let source = content.blocks;
    let archive = export::tar_stream(&source, &request.path()?).await?;
    Ok(file("application/x-tar", archive))
}

pub(super) async fn refs(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    let format = match (request.text("format"), request.flag("edges")) {
        ("" | "<dst>", true) => "<src> -> <dst>",
        ("", false) => "<dst>",
        (format, false) => format,
        (_, true) => {
            return Err(ApiError::internal(
                "using format argument with edges is not allowed",
            ));
        }
    };
    let (format, encoder) = (format.to_owned(), request.cid_encoder()?);
    let source = content.blocks;
    let mut roots = Vec::new();
    for argument in &request.arguments {
        roots.push(source.resolve(&parse_path(argument)?).await?);
    }
    let selection = LinkSelection {
        depth_max: match request.flag("recursive") {
            false => Some(1),
            // A negative depth is unlimited.
            true => request.number("max-depth").and_then(|n| n.try_into().ok()),
        },
        unique: request.flag("unique"),
    };
    let text = move |link: &DagLink| {
        let text = format.replace("<src>", &encoder.encode(&link.from));
        let text = text.replace("<dst>", &encoder.encode(&link.to));
        text.replace("<linkname>", &link.name)
    };
    let lines = dag_links(&source, roots, selection).map(move |link| {
        Ok::<_, IpfsError>(match link {
            Ok(link) => RefOutput {
                r#ref: text(&link),
                err: String::new(),
            },
            Err(error) => RefOutput::of_error(&error),
        })
    });
    Ok(kubo_lines(lines.boxed()))
}

/// Lists the blocks of the node, without a specific order.
pub(super) async fn refs_local(node: Arc<Embedded>, _: IpfsRequest) -> Result<Response, ApiError> {
    let blocks = node.block_cids().await?;
    let lines = blocks.map_ok(|cid| RefOutput {
        r#ref: cid.to_string(),
        err: String::new(),
    });
    Ok(kubo_lines(lines.boxed()))
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ResolveOutput {
    path: String,
}

pub(super) async fn resolve(content: Content, request: IpfsRequest) -> Result<Response, ApiError> {
    let last = super::dag::follow(&content, &request, |resolver| resolver).await?;
    let encoder = match request.text("cid-base") {
        "" => CidEncoder::of_path(request.argument(0)),
        _ => request.cid_encoder()?,
    };
    let root = format!("/ipfs/{}", encoder.encode(&last.root));
    let path = [vec![root], last.segments].concat().join("/");
    ok(&ResolveOutput { path })
}

pub(super) async fn block_get(
    content: Content,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let source = content.blocks;
    let cid = source.resolve(&request.path()?).await?;
    let block = source.get(&cid).await?;
    let content_type = HeaderValue::from_static("application/octet-stream");
    let response = response::typed(StatusCode::OK, content_type, full_body(block));
    Ok(with_stream_header(response))
}

pub(super) async fn block_stat(
    content: Content,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let source = content.blocks;
    let key = source.resolve(&request.path()?).await?;
    let size = source.get(&key).await?.len();
    ok(&BlockStatOutput { key, size })
}

pub(super) async fn dag_export(
    content: Content,
    request: IpfsRequest,
) -> Result<Response, ApiError> {
    let source = content.blocks;
    let root = source.resolve(&request.path()?).await?;
    let blocks = export::dag_blocks(&source, root, true);
    let sections = blocks.map_ok(|block| Bytes::from(car::section(&block.cid, &block.data)));
    let header = stream::iter([Ok(Bytes::from(car::encode_header(&[root])))]);
    let archive = header.chain(sections).boxed();
    Ok(file("application/vnd.ipld.car", archive))
}

/// Streams the content of a file.
pub(crate) fn file(content_type: &'static str, content: IpfsStream<Bytes>) -> Response {
    with_stream_header(response::file(content_type, content))
}

/// Adds the header by which clients of Kubo recognize content.
pub(super) fn with_stream_header(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert("x-stream-output", HeaderValue::from_static("1"));
    response
}
