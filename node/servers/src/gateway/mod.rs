//! Read-only HTTP gateway: `GET /ipfs/CID/…`.
//!
//! Browsers read files, directories and byte ranges. Clients that verify the content request `raw`
//! blocks or `car` archives. The gateway follows the specifications of the path gateway and the
//! trustless gateway on `specs.ipfs.tech`.
//!
//! [`request`] parses a request and resolves its path. [`content_type`] detects the types of files.
//! [`directory`] renders directory listings.
//!
//! [`service`] routes a request by its host. The host contains a root ([`subdomain`]), or [`names`]
//! finds the root of a website, a DNSLink or an IPNS key. On such hosts, [`website`] applies
//! [`redirects`]. [`pages`] keeps small responses in memory.

mod content_type;
mod directory;
mod names;
mod pages;
mod request;
mod service;
mod subdomain;
#[cfg(test)]
mod tests;
mod website;

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use ipfs_cluster_control::{
    cluster::Cluster,
    config::EmbeddedIpfs,
    features::{names::SearchScope, sites::redirects},
};
use ipfs_cluster_ipfs::{
    BlockSource, IpfsError, IpfsNode, IpfsStream, denylist::Subject, embedded::Embedded, export,
    read,
};
use ipfs_cluster_protocol::{
    api::{
        content::{ContentEntry, ContentKind},
        query::escape_component,
    },
    content::{DAG_PB, RAW, car, hash::inline_data, list::entry_info},
    id::Cid,
};
use ipfs_cluster_runtime::{
    env::Env,
    http::server::{ListenError, Server},
    metrics::Metrics,
};
use tokio::time::timeout;
use warp::Filter;

use self::{
    names::Names,
    request::{Codec, DagScope, Format, GatewayRequest},
    service::GatewayService,
};
use super::{
    error::ApiError,
    filters::{always, by_path, recovered, request},
    response::{self, Body, BoxError, Response, empty_body},
    routing::{RESOURCES, Resource, RoutingApi},
};

/// `Cache-Control` of content, which never changes for a CID.
const IMMUTABLE_CACHE: HeaderValue =
    HeaderValue::from_static("public, max-age=29030400, immutable");
/// `Cache-Control` of directory listings, whose appearance depends on the version of this program.
const LISTING_CACHE: HeaderValue =
    HeaderValue::from_static("public, max-age=604800, stale-while-revalidate=2678400");

/// CORS headers of all responses. All pages may read public content.
const CORS_HEADERS: [(HeaderName, &str); 4] = [
    (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
    (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, OPTIONS"),
    (
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        "Content-Type, Range, User-Agent, X-Requested-With",
    ),
    (
        header::ACCESS_CONTROL_EXPOSE_HEADERS,
        "Content-Length, Content-Range, X-Chunked-Output, X-Ipfs-Path, X-Ipfs-Roots, \
         X-Stream-Output",
    ),
];

/// Display of the content in a browser, with the file name.
enum Disposition {
    Inline(String),
    Attachment(String),
}

/// Response with content.
struct ContentResponse {
    content_type: HeaderValue,
    etag: String,
    cache: HeaderValue,
    disposition: Option<Disposition>,
    /// Size in bytes, if it is known.
    len: Option<u64>,
    body: IpfsStream<Bytes>,
}

/// Handles a request for a path. `source` contains the blocks that the client may read.
async fn handle<B>(
    node: &Embedded,
    source: &Arc<dyn BlockSource>,
    request: &Request<B>,
) -> Response {
    match *request.method() {
        Method::GET | Method::HEAD => get(node, source, request).await,
        Method::OPTIONS => response::new(StatusCode::NO_CONTENT, empty_body()),
        _ => response::text(StatusCode::METHOD_NOT_ALLOWED, "use GET, HEAD or OPTIONS\n"),
    }
}

/// Adds the CORS headers, and removes the body from a response to `HEAD`.
fn complete(method: &Method, mut response: Response) -> Response {
    for (name, value) in CORS_HEADERS {
        let entry = response.headers_mut().entry(name);
        entry.or_insert(HeaderValue::from_static(value));
    }
    if method == Method::HEAD {
        *response.body_mut() = empty_body();
    }
    response
}

async fn get<B>(node: &Embedded, source: &Arc<dyn BlockSource>, request: &Request<B>) -> Response {
    if let Some(response) = request::respond_without_content(request) {
        return response;
    }
    let parsed = match GatewayRequest::parse(request) {
        Ok(parsed) => parsed,
        Err(error) => return ApiError::bad_request(error).gateway(),
    };
    let response = respond(node, source, &parsed, request.headers()).await;
    let mut response = response.unwrap_or_else(|error| error.gateway());
    let status = response.status();
    if status == StatusCode::PRECONDITION_FAILED {
        *response.body_mut() = empty_body();
    }
    let headers = response.headers_mut();
    if let Ok(path) = HeaderValue::from_str(request.uri().path()) {
        headers.insert("x-ipfs-path", path);
    }
    if parsed.varies {
        headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    }
    let has_content = status.is_success() || status == StatusCode::NOT_MODIFIED;
    let location = parsed.content_location.filter(|_| has_content);
    let location = location.and_then(|location| HeaderValue::try_from(location).ok());
    headers.extend(location.map(|location| (header::CONTENT_LOCATION, location)));
    response
}

async fn respond(
    node: &Embedded,
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    node.denylist().check(&Subject::of_path(&request.path))?;
    let roots = request::resolve_roots(node, source, request).await?;
    let cid = *roots.last().unwrap_or(&request.path.root);
    // Status 304 needs no block.
    node.denylist().check_cid(&cid)?;
    let etag = match request.format {
        Format::UnixFs => format!("\"{cid}\""),
        Format::Raw => format!("\"{cid}.raw\""),
        Format::Codec(codec) => format!("\"{cid}.{}\"", codec.name),
        Format::Tar => format!("W/\"{cid}.x-tar\""),
        Format::Car => format!("W/\"{cid}.car.{:016x}\"", request.etag_variant()),
    };
    // A client that has a part of another version needs the whole content.
    let other_version = headers.get(header::IF_RANGE).filter(|tag| **tag != *etag);
    let whole = other_version.map(|_| request.without_range());
    let request = whole.as_ref().unwrap_or(request);
    let mut response = if request::matches_etag(headers, &etag) {
        not_modified(&etag, IMMUTABLE_CACHE)
    } else {
        match request.format {
            Format::UnixFs => unixfs(source, request, cid, headers).await?,
            Format::Codec(codec) => encoded_block(source, request, (cid, codec), headers).await?,
            Format::Raw => raw_block(source, request, cid, etag).await?,
            Format::Car => archive(source, request, &roots, etag).await?,
            Format::Tar if ![DAG_PB, RAW].contains(&cid.0.codec()) => {
                let text = format!("cannot convert {cid} to tar: the content is not UnixFS");
                return Err(ApiError::bad_request(text));
            }
            Format::Tar => {
                let path = request.path_text();
                let mut response = ContentResponse::new("application/x-tar", etag, None);
                response.disposition =
                    Some(Disposition::Attachment(request.download_name(&cid, "tar")));
                response.body = export::tar_stream(source, &path).await?;
                response.full()
            }
        }
    };
    let roots: Vec<String> = roots.iter().map(Cid::to_string).collect();
    if let Ok(roots) = HeaderValue::from_str(&roots.join(",")) {
        response.headers_mut().insert("x-ipfs-roots", roots);
    }
    Ok(response)
}

/// Returns the response to a client that already has the content.
fn not_modified(etag: &str, cache: HeaderValue) -> Response {
    let mut response = response::new(StatusCode::NOT_MODIFIED, empty_body());
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, cache);
    let etag = HeaderValue::from_str(etag);
    headers.extend(etag.ok().map(|etag| (header::ETAG, etag)));
    response
}

/// Returns a file, a directory listing, or the target of a symlink.
async fn unixfs(
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
    cid: Cid,
    headers: &HeaderMap,
) -> Result<Response, IpfsError> {
    let block = source.get(&cid).await?;
    let Ok(description) = entry_info(&cid, &block) else {
        return Ok(unknown_block(request, cid, block));
    };
    let entry = ContentEntry::new(request.file_name(), cid, description);
    match entry.kind {
        ContentKind::File => file(source, request, &entry, (cid, cid)).await,
        ContentKind::Symlink => {
            let target = Bytes::from(entry.target.unwrap_or_default());
            let len = Some(target.len() as u64);
            let mut response = ContentResponse::new("inode/symlink", format!("\"{cid}\""), len);
            response.body = stream::iter([Ok(target)]).boxed();
            Ok(response.full())
        }
        ContentKind::Directory => {
            if !request.has_trailing_slash {
                return Ok(directory::redirect_to_slash(request));
            }
            if let Ok(index) = read::stat(source, &format!("/ipfs/{cid}/index.html")).await
                && let (ContentKind::File, Some(index_cid)) = (index.kind, index.cid)
            {
                return file(source, request, &index, (index_cid, cid)).await;
            }
            directory::listing(source, request, cid, headers).await
        }
    }
}

/// Returns a file. `known_as` is the CID for the ETag: an index page has the CID of its directory.
async fn file(
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
    entry: &ContentEntry,
    (cid, known_as): (Cid, Cid),
) -> Result<Response, IpfsError> {
    let content_type = match request.format {
        Format::Codec(codec) => codec.media_type.to_owned(),
        _ => content_type::of_file(source, &entry.name, cid).await?,
    };
    let mut response =
        ContentResponse::new(&content_type, format!("\"{known_as}\""), Some(entry.size));
    response.disposition = match (request.download, request.has_filename()) {
        (true, _) if entry.name.is_empty() => Some(Disposition::Attachment(cid.to_string())),
        (true, _) => Some(Disposition::Attachment(entry.name.clone())),
        (false, true) => Some(Disposition::Inline(entry.name.clone())),
        (false, false) => None,
    };
    match request.range {
        None => {
            response.body = read::read_file(source, cid, (0, u64::MAX)).await?;
            Ok(response.full())
        }
        Some(range) => match range.resolve(entry.size) {
            Some((from, len)) => {
                response.body = read::read_file(source, cid, (from, len)).await?;
                Ok(response.partial(from, len, entry.size))
            }
            None => Ok(unsatisfiable(entry.size)),
        },
    }
}

/// Returns a block in the requested codec. The gateway does not convert between codecs.
async fn encoded_block(
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
    (cid, codec): (Cid, &Codec),
    headers: &HeaderMap,
) -> Result<Response, ApiError> {
    let code = cid.0.codec();
    if codec.accepts(code) {
        let block = source.get(&cid).await?;
        return Ok(data_block(request, (cid, codec), block));
    }
    if codec.accepts_files() && [DAG_PB, RAW].contains(&code) {
        return Ok(unixfs(source, request, cid, headers).await?);
    }
    let text = format!(
        "cannot convert {cid} to {}; omit the format, or use format=raw",
        codec.name
    );
    Err(ApiError::new(StatusCode::NOT_ACCEPTABLE, text))
}

/// Returns a block that is not UnixFS.
fn unknown_block(request: &GatewayRequest, cid: Cid, block: Bytes) -> Response {
    if let Some(codec) = Codec::by_code(cid.0.codec()) {
        return data_block(request, (cid, codec), block);
    }
    let kind = match cid.0.codec() {
        DAG_PB | RAW => "application/vnd.ipld.raw",
        _ => "application/octet-stream",
    };
    let response = ContentResponse::new(kind, format!("\"{cid}\""), Some(block.len() as u64));
    response.with_block(request, block)
}

fn data_block(request: &GatewayRequest, (cid, codec): (Cid, &Codec), block: Bytes) -> Response {
    let etag = match request.format {
        Format::Codec(_) => format!("\"{cid}.{}\"", codec.name),
        _ => format!("\"{cid}\""),
    };
    let mut response = ContentResponse::new(codec.media_type, etag, Some(block.len() as u64));
    let name = request.download_name(&cid, codec.extension);
    response.disposition = Some(match codec.is_text && !request.download {
        true => Disposition::Inline(name),
        false => Disposition::Attachment(name),
    });
    response.with_block(request, block)
}

async fn raw_block(
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
    cid: Cid,
    etag: String,
) -> Result<Response, IpfsError> {
    let block = source.get(&cid).await?;
    let mut response =
        ContentResponse::new("application/vnd.ipld.raw", etag, Some(block.len() as u64));
    response.disposition = Some(Disposition::Attachment(request.download_name(&cid, "bin")));
    Ok(response.with_block(request, block))
}

/// Returns a CAR archive with the blocks of the path and the requested part of the DAG.
async fn archive(
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
    roots: &[Cid],
    etag: String,
) -> Result<Response, IpfsError> {
    let last = roots.last().copied().unwrap_or(request.path.root);
    // A missing block can only change the status before the start of the archive.
    source.get(&last).await?;
    let header = car::encode_header(&[last]);
    // The path through a sharded directory contains several of its blocks.
    let path = export::path_blocks(source, request.path.clone());
    let bytes = match request.entity_bytes {
        // Offsets from the end require the size.
        Some((from, to)) if from < 0 || to.is_some_and(|to| to < 0) => {
            let size = read::stat(source, &format!("/ipfs/{last}")).await?.size;
            Some(request::absolute_range((from, to), size))
        }
        bytes => bytes.map(|bytes| request::absolute_range(bytes, 0)),
    };
    let blocks = match request.scope {
        DagScope::Block => export::block(source, last),
        DagScope::Entity => export::entity_blocks(source, last, bytes),
        DagScope::All => export::dag_blocks(source, last, !request.repeat_blocks),
    };
    // Identity CIDs contain their data.
    let sections = path
        .chain(blocks)
        .try_filter(|block| std::future::ready(inline_data(&block.cid).is_none()))
        .map_ok(|block| Bytes::from(car::section(&block.cid, &block.data)));
    let dups = if request.repeat_blocks { "y" } else { "n" };
    let kind = format!("application/vnd.ipld.car; version=1; order=dfs; dups={dups}");
    let mut response = ContentResponse::new(&kind, etag, None);
    response.disposition = Some(Disposition::Attachment(request.download_name(&last, "car")));
    response.body = stream::iter([Ok(header.into())]).chain(sections).boxed();
    Ok(response.full())
}

fn unsatisfiable(size: u64) -> Response {
    let text = "range exceeds the content\n";
    let mut response = response::text(StatusCode::RANGE_NOT_SATISFIABLE, text);
    if let Ok(value) = HeaderValue::from_str(&format!("bytes */{size}")) {
        response.headers_mut().insert(header::CONTENT_RANGE, value);
    }
    response
}

impl ContentResponse {
    fn new(kind: &str, etag: String, len: Option<u64>) -> Self {
        let octets = HeaderValue::from_static("application/octet-stream");
        Self {
            content_type: HeaderValue::from_str(kind).unwrap_or(octets),
            etag,
            cache: IMMUTABLE_CACHE,
            disposition: None,
            len,
            body: stream::empty().boxed(),
        }
    }

    /// Returns the requested range of a block.
    fn with_block(mut self, request: &GatewayRequest, block: Bytes) -> Response {
        let size = block.len() as u64;
        match request.range.map(|range| range.resolve(size)) {
            None => {
                self.body = stream::iter([Ok(block)]).boxed();
                self.full()
            }
            Some(Some((from, len))) => {
                let (start, end) = (from as usize, (from + len) as usize);
                self.body = stream::iter([Ok(block.slice(start..end))]).boxed();
                self.partial(from, len, size)
            }
            Some(None) => unsatisfiable(size),
        }
    }

    fn full(self) -> Response {
        self.build(StatusCode::OK, None)
    }

    /// Returns `len` bytes starting at `from`. `size` is the size of the whole content.
    fn partial(mut self, from: u64, len: u64, size: u64) -> Response {
        self.len = Some(len);
        let last = (from + len).saturating_sub(1);
        self.build(
            StatusCode::PARTIAL_CONTENT,
            Some(format!("bytes {from}-{last}/{size}")),
        )
    }

    fn build(self, status: StatusCode, range: Option<String>) -> Response {
        let mut response = response::new(status, body(self.body));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, self.content_type);
        headers.insert(header::CACHE_CONTROL, self.cache);
        let mut set = |name: HeaderName, text: String| {
            headers.extend(HeaderValue::from_str(&text).ok().map(|value| (name, value)));
        };
        set(header::ETAG, self.etag);
        if let Some(len) = self.len {
            set(header::CONTENT_LENGTH, len.to_string());
            set(header::ACCEPT_RANGES, "bytes".to_owned());
        } else {
            set(header::ACCEPT_RANGES, "none".to_owned());
        }
        if let Some(range) = range {
            set(header::CONTENT_RANGE, range);
        }
        match &self.disposition {
            None => {}
            Some(Disposition::Inline(name)) => {
                set(
                    header::CONTENT_DISPOSITION,
                    content_disposition("inline", name),
                );
            }
            Some(Disposition::Attachment(name)) => {
                set(
                    header::CONTENT_DISPOSITION,
                    content_disposition("attachment", name),
                );
                set(header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned());
            }
        }
        response
    }
}

/// Formats `Content-Disposition`, with an ASCII name for old clients.
fn content_disposition(what: &str, name: &str) -> String {
    let plain = |c: char| (c.is_ascii_graphic() || c == ' ') && !matches!(c, '"' | '\\');
    let ascii: String = name
        .chars()
        .map(|c| if plain(c) { c } else { '_' })
        .collect();
    let escaped = escape_component(name);
    format!("{what}; filename=\"{ascii}\"; filename*=UTF-8''{escaped}")
}

/// Returns a body that closes the connection after an error, so that clients detect incomplete
/// content.
fn body(pieces: IpfsStream<Bytes>) -> Body {
    let frames = pieces.map(|piece| piece.map(Frame::data).map_err(BoxError::from));
    StreamBody::new(frames).boxed_unsync()
}

/// Serves the gateway, and the routing API if configured.
pub async fn serve_gateway(
    config: &EmbeddedIpfs,
    env: &Env,
    cluster: &Cluster,
    node: Arc<Embedded>,
    metrics: &Metrics,
) -> Result<Server, ListenError> {
    let mut paths = vec![
        ("/ipfs/{path}", always(Endpoint::Content)),
        ("/ipns/{path}", always(Endpoint::Names)),
    ];
    let scope = match config.gateway_no_fetch {
        true => SearchScope::Cluster,
        false => SearchScope::Network,
    };
    if config.gateway_routing_api {
        let api = Arc::new(RoutingApi {
            cluster: cluster.clone(),
            node: node.clone(),
            private_networks: config.address_filters.clone(),
            scope,
        });
        let endpoint = |resource| always(Endpoint::Routing(api.clone(), resource));
        paths.extend(RESOURCES.map(|(path, resource)| (path, endpoint(resource))));
    }
    let endpoint = recovered(by_path(paths), |_| {
        response::text(StatusCode::NOT_FOUND, "404 page not found: use /ipfs/CID\n")
    });
    let service = Arc::new(GatewayService {
        node,
        cluster_only: config.gateway_no_fetch,
        hosts: config.gateway_hosts.clone(),
        timeout: config.gateway_timeout,
        names: Names {
            resolver: cluster.resolver().clone(),
            scope,
        },
        pages: pages::PageCache::default(),
        rules: redirects::RuleCache::default(),
    });
    let filter = request()
        .and(endpoint)
        .then(move |request: Request<_>, endpoint| {
            let service = service.clone();
            async move {
                let method = request.method().clone();
                let response = timeout(service.timeout, service.respond(request, endpoint)).await;
                let response = response.unwrap_or_else(|_| {
                    let text = format!("failed to find the content within {:?}", service.timeout);
                    ApiError::new(StatusCode::GATEWAY_TIMEOUT, text).gateway()
                });
                complete(&method, response)
            }
        });
    let listen = &config.gateway_listen_multiaddress;
    crate::https::serve(filter.boxed(), listen, env, cluster, metrics).await
}

#[derive(Clone)]
enum Endpoint {
    Content,
    /// Websites, DNSLinks and IPNS keys.
    Names,
    Routing(Arc<RoutingApi>, Resource),
}
