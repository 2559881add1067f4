//! Read-only HTTP gateway: `GET /ipfs/CID/…`.
//!
//! Browsers read files, directories and byte ranges. Clients that verify the content request `raw`
//! blocks or `car` archives. The gateway follows the specifications of the path gateway and the
//! trustless gateway on `specs.ipfs.tech`.
//!
//! [`request`] parses a request and resolves its path. [`content_type`] detects the types of files.
//! [`content_response`] sends content, also in [`ranges`]. [`directory`] and [`dag_page`] render the
//! [`generated`] pages.
//!
//! [`service`] routes a request by its host. The host contains a root ([`subdomain`]), or [`names`]
//! finds the root of a website, a DNSLink or an IPNS key. [`site`] serves the websites of the
//! cluster, with [`compression`] and [`hashed_names`], and [`website`] all other hosts. [`pages`] keeps
//! small responses in a [`cache`].

mod cache;
mod codec;
mod compression;
mod content_response;
mod content_type;
mod dag_page;
mod directory;
mod generated;
mod hashed_names;
mod names;
mod pages;
mod ranges;
mod request;
mod requested_path;
mod service;
mod site;
mod subdomain;
#[cfg(test)]
mod tests;
mod validator;
mod website;

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header};
use ipfs_cluster_control::{
    cluster::Cluster,
    config::EmbeddedIpfs,
    features::{names::SearchScope, sites::Sites},
};
use ipfs_cluster_ipfs::{
    BlockSource, IpfsError, IpfsNode, denylist::Subject, embedded::Embedded, export, read,
};
use ipfs_cluster_protocol::{
    api::content::{ContentEntry, ContentKind},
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
    codec::Codec,
    content_response::{
        ContentResponse, Disposition, IMMUTABLE_CACHE, not_modified, with_checked_start,
    },
    generated::{Mount, Place},
    names::Names,
    request::{DagScope, Format, GatewayRequest},
    service::GatewayService,
};
use super::{
    error::ApiError,
    filters::{always, by_path, recovered, request},
    response::{self, Response, empty_body},
    routing::{RESOURCES, Resource, RoutingApi},
};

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
        "Content-Length, Content-Range, Ipfs-Uri, X-Chunked-Output, X-Ipfs-Path, X-Ipfs-Roots, \
         X-Stream-Output",
    ),
];

/// Handles a request for a path. `source` contains the blocks that the client may read.
async fn handle<B>(
    node: &Embedded,
    source: &Arc<dyn BlockSource>,
    request: &Request<B>,
    mount: Option<Mount<'_>>,
) -> Response {
    match *request.method() {
        Method::GET | Method::HEAD => get(node, source, request, mount).await,
        Method::OPTIONS => response::new(StatusCode::NO_CONTENT, empty_body()),
        _ => response::text(StatusCode::METHOD_NOT_ALLOWED, "use GET, HEAD or OPTIONS\n"),
    }
}

fn without_body_for_head(method: &Method, mut response: Response) -> Response {
    if method == Method::HEAD {
        *response.body_mut() = empty_body();
    }
    response
}

fn add_cors(headers: &mut HeaderMap) {
    for (name, value) in CORS_HEADERS {
        headers
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }
}

async fn get<B>(
    node: &Embedded,
    source: &Arc<dyn BlockSource>,
    request: &Request<B>,
    mount: Option<Mount<'_>>,
) -> Response {
    if let Some(response) = request::respond_without_content(request) {
        return response;
    }
    let mut parsed = match GatewayRequest::parse(request) {
        Ok(parsed) => parsed,
        Err(error) => return ApiError::bad_request(error).gateway(),
    };
    let response = respond(node, source, &mut parsed, (request.headers(), mount)).await;
    let mut response = response.unwrap_or_else(|error| error.gateway());
    let status = response.status();
    if status == StatusCode::PRECONDITION_FAILED {
        *response.body_mut() = empty_body();
    }
    let headers = response.headers_mut();
    requested_path::set_requested_path(headers, request.uri().path());
    if parsed.varies {
        headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    }
    let has_content = status.is_success() || status == StatusCode::NOT_MODIFIED;
    let location = parsed.content_location.filter(|_| has_content);
    let location = location.and_then(|location| HeaderValue::try_from(location).ok());
    headers.extend(location.map(|location| (header::CONTENT_LOCATION, location)));
    response
}

/// Headers of a request, and the address of its website. Only generated pages depend on them.
type Client<'a> = (&'a HeaderMap, Option<Mount<'a>>);

async fn respond(
    node: &Embedded,
    source: &Arc<dyn BlockSource>,
    request: &mut GatewayRequest,
    client @ (headers, _): Client<'_>,
) -> Result<Response, ApiError> {
    node.denylist().check(&Subject::of_path(&request.path))?;
    let roots = request::resolve_roots(node, source, request).await?;
    let cid = *roots.last().unwrap_or(&request.path.root);
    // Status 304 needs no block.
    node.denylist().check_cid(&cid)?;
    if request.has_trailing_slash && !node.denylist().is_empty() {
        let page = format!("{}/index.html", request.path_text());
        if let Err(denied @ IpfsError::Denied { .. }) =
            node.denylist().check_content(&**source, &page).await
            && request.takes_files()
        {
            return Err(denied.into());
        }
    }
    request.adapt_format(&cid);
    let etag = match request.format {
        Format::UnixFs => format!("\"{cid}\""),
        Format::Raw => format!("\"{cid}.raw\""),
        Format::Codec(codec) => format!("\"{cid}.{}\"", codec.name),
        Format::Tar => format!("W/\"{cid}.x-tar\""),
        Format::Car => format!("W/\"{cid}.car.{:016x}\"", request.etag_variant()),
    };
    // A client that has a part of another version needs the whole content.
    if headers
        .get(header::IF_RANGE)
        .is_some_and(|tag| *tag != *etag)
    {
        request.ranges.clear();
    }
    let mut response = if request::matches_etag(headers, &etag) {
        not_modified(&etag, IMMUTABLE_CACHE)
    } else {
        match request.format {
            Format::UnixFs => unixfs(source, request, cid, client).await?,
            Format::Codec(codec) => encoded_block(source, request, (cid, codec), client).await?,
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
                let archive = export::tar_stream(source, &path).await?;
                response.whole(with_checked_start(archive).await?)
            }
        }
    };
    let roots: Vec<String> = roots.iter().map(Cid::to_string).collect();
    if let Ok(roots) = HeaderValue::from_str(&roots.join(",")) {
        response.headers_mut().insert("x-ipfs-roots", roots);
    }
    Ok(response)
}

/// Returns a file, a directory listing, or the target of a symlink.
async fn unixfs(
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
    cid: Cid,
    (headers, mount): Client<'_>,
) -> Result<Response, IpfsError> {
    let (block, place) = (source.get(&cid).await?, || Place::new(&request.path, mount));
    let Ok(description) = entry_info(&cid, &block) else {
        let page = request
            .wants_page
            .then(|| dag_page::respond(&place(), cid, &block, headers));
        return match page.flatten() {
            Some(page) => Ok(page),
            None => unknown_block(request, cid, block).await,
        };
    };
    let entry = ContentEntry::new(request.file_name(), cid, description.clone());
    match entry.kind {
        ContentKind::File => file(source, request, &entry, (cid, cid)).await,
        ContentKind::Symlink => {
            let target = Bytes::copy_from_slice(description.link_bytes().unwrap_or_default());
            let len = Some(description.read_size());
            let response = ContentResponse::new("inode/symlink", format!("\"{cid}\""), len);
            response.of_block(&request.ranges, target).await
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
            directory::listing(source, &place(), cid, headers).await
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
    let first = ranges::select(&request.ranges, entry.size);
    let first = first.map(|parts| parts.first().copied().unwrap_or_default());
    let content_type = content_type::of_file(source, entry, cid, first).await?;
    let mut response =
        ContentResponse::new(&content_type, format!("\"{known_as}\""), Some(entry.size));
    response.disposition = match (request.download, request.has_filename()) {
        (true, _) if entry.name.is_empty() => Some(Disposition::Attachment(cid.to_string())),
        (true, _) => Some(Disposition::Attachment(entry.name.clone())),
        (false, true) => Some(Disposition::Inline(entry.name.clone())),
        (false, false) => None,
    };
    let source = source.clone();
    let read = move |part| {
        let source = source.clone();
        async move { read::read_file(&source, cid, part).await }
    };
    response.of_ranges(&request.ranges, read).await
}

/// Returns a block in the requested codec. The gateway does not convert between codecs.
async fn encoded_block(
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
    (cid, codec): (Cid, &Codec),
    client: Client<'_>,
) -> Result<Response, ApiError> {
    let code = cid.0.codec();
    if codec.accepts(code) {
        let block = source.get(&cid).await?;
        return Ok(data_block(request, (cid, codec), block).await?);
    }
    if codec.accepts_files() && [DAG_PB, RAW].contains(&code) {
        return Ok(unixfs(source, request, cid, client).await?);
    }
    let text = format!(
        "cannot convert {cid} to {}; omit the format, or use format=raw",
        codec.name
    );
    Err(ApiError::new(StatusCode::NOT_ACCEPTABLE, text))
}

/// Returns a block that is not UnixFS.
async fn unknown_block(
    request: &GatewayRequest,
    cid: Cid,
    block: Bytes,
) -> Result<Response, IpfsError> {
    if let Some(codec) = Codec::by_code(cid.0.codec()) {
        return data_block(request, (cid, codec), block).await;
    }
    let kind = match cid.0.codec() {
        DAG_PB | RAW => "application/vnd.ipld.raw",
        _ => "application/octet-stream",
    };
    let response = ContentResponse::new(kind, format!("\"{cid}\""), Some(block.len() as u64));
    response.of_block(&request.ranges, block).await
}

async fn data_block(
    request: &GatewayRequest,
    (cid, codec): (Cid, &Codec),
    block: Bytes,
) -> Result<Response, IpfsError> {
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
    response.of_block(&request.ranges, block).await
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
    response.of_block(&request.ranges, block).await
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
    Ok(response.whole(stream::iter([Ok(header.into())]).chain(sections).boxed()))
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
        rules: cache::Cache::new(service::RULES_BYTES_MAX),
        compressor: compression::Compressor::new(&*env.executors),
    });
    Sites::of(cluster).set_gateway_settings(config.gateway_hosts.clone(), scope);
    let filter = request()
        .and(endpoint)
        .then(move |request: Request<_>, endpoint| {
            let service = service.clone();
            async move {
                let method = request.method().clone();
                let response = timeout(service.timeout, service.respond(request, endpoint)).await;
                let response = response.unwrap_or_else(|_| {
                    let text = format!("failed to find the content within {:?}", service.timeout);
                    let mut response = ApiError::new(StatusCode::GATEWAY_TIMEOUT, text).gateway();
                    add_cors(response.headers_mut());
                    response
                });
                without_body_for_head(&method, response)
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
