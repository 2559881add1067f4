//! Parses gateway requests and resolves their paths.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use http::{HeaderMap, Request, StatusCode, Uri, header};
use ipfs_cluster_ipfs::{BlockSource, embedded::Embedded, read};
use ipfs_cluster_protocol::{
    api::{
        link::{ContentLink, handled_url},
        query::{Query, escape_component, unescape},
    },
    content::{path::ContentPath, resolver::PathResolver},
    id::Cid,
};

use super::{
    codec::Codec,
    ranges::{self, ByteRange},
};
use crate::{
    error::ApiError,
    response::{self, Response},
    routing::records::names_record,
};

const NO_RECORD: &str = "IPNS records are only available for paths below /ipns/";

/// First and last byte of the file range in a CAR archive. Negative values count from the end.
type EntityBytes = (i64, Option<i64>);

/// Requested format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// File or directory, for browsers.
    UnixFs,
    /// Single block without conversion.
    Raw,
    /// CAR archive of blocks.
    Car,
    /// TAR archive of files.
    Tar,
    /// Single block in this codec.
    Codec(&'static Codec),
}

impl Format {
    /// Returns `None` for other values, which pages have for their own use.
    fn by_name(name: &str) -> Option<Self> {
        match name {
            "raw" => Some(Self::Raw),
            "car" => Some(Self::Car),
            "tar" => Some(Self::Tar),
            other => Codec::by_name(other).map(Self::Codec),
        }
    }

    /// Returns the value of the option `format`.
    fn name(self) -> &'static str {
        match self {
            Self::UnixFs => "",
            Self::Raw => "raw",
            Self::Car => "car",
            Self::Tar => "tar",
            Self::Codec(codec) => codec.name,
        }
    }
}

/// Part of a DAG in a CAR archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum DagScope {
    /// Only the root.
    Block,
    /// Whole file, or the blocks that list a directory.
    Entity,
    /// Whole DAG.
    All,
}

impl DagScope {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "block" => Ok(Self::Block),
            "entity" => Ok(Self::Entity),
            "" | "all" => Ok(Self::All),
            other => Err(format!(
                "unsupported dag-scope {other:?}; use block, entity or all"
            )),
        }
    }
}

/// Parsed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GatewayRequest {
    pub(super) path: ContentPath,
    pub(super) has_trailing_slash: bool,
    /// Path and query without decoding.
    pub(super) path_and_query: (String, String),
    pub(super) format: Format,
    /// Whether the response depends on the header `Accept`, because the URL has no format.
    pub(super) varies: bool,
    /// URL with the format, if it differs from the requested one.
    pub(super) content_location: Option<String>,
    pub(super) scope: DagScope,
    pub(super) entity_bytes: Option<EntityBytes>,
    /// Whether a CAR archive contains a block once for each link.
    pub(super) repeat_blocks: bool,
    /// Whether the node must not fetch blocks for the request.
    pub(super) cached_only: bool,
    pub(super) ranges: Vec<ByteRange>,
    /// Whether the client prefers JSON or CBOR, but also takes other types.
    is_format_optional: bool,
    /// Whether the client is a browser that displays the response.
    pub(super) wants_page: bool,
    /// Whether the browser saves the content instead of displaying it.
    pub(super) download: bool,
    filename: String,
}

impl GatewayRequest {
    pub(super) fn parse<B>(request: &Request<B>) -> Result<Self, String> {
        let (raw, query) = (
            request.uri().path(),
            request.uri().query().unwrap_or_default(),
        );
        let unescaped = unescape(raw).ok_or("path has an invalid escape")?;
        let path = ContentPath::parse(&unescaped).map_err(|e| e.to_string())?;
        let headers = request.headers();
        let target = (raw.to_owned(), query.to_owned());
        let query = Query::parse(query);
        let text = |name| headers.get(name).and_then(|v| v.to_str().ok());
        let accept = headers.get_all(header::ACCEPT).iter();
        let accept: Vec<&str> = accept.filter_map(|value| value.to_str().ok()).collect();
        let accept = accept.join(",");
        let accepted = format_from_accept(&accept)?;
        if query.get("format") == "ipns-record" {
            return Err(NO_RECORD.to_owned());
        }
        let named = Format::by_name(query.get("format"));
        let format = named.unwrap_or(accepted);
        let (scope, entity_bytes) = match format {
            Format::Car => parse_car_options(&query)?,
            _ => (DagScope::All, None),
        };
        let repeat_blocks = parse_repeat_blocks(&query, &accept);
        let is_negotiated = accepted != Format::UnixFs && accepted.name() != query.get("format");
        let content_location = is_negotiated.then(|| {
            let mut query = query.clone();
            query.set("format", format.name());
            if format == Format::Car && repeat_blocks {
                query.set("car-dups", "y");
            }
            format!("{raw}?{query}")
        });
        Ok(Self {
            has_trailing_slash: raw.ends_with('/'),
            varies: named.is_none(),
            content_location,
            path,
            path_and_query: target,
            format,
            scope,
            entity_bytes,
            repeat_blocks,
            cached_only: text(header::CACHE_CONTROL)
                .is_some_and(|v| v.split(',').any(|v| v.trim() == "only-if-cached")),
            ranges: text(header::RANGE).map(ranges::parse).unwrap_or_default(),
            is_format_optional: named.is_none()
                && matches!(format, Format::Codec(codec) if codec.accepts_files())
                && accept.contains("*/*"),
            wants_page: accept.contains("text/html") && query.get("download") != "true",
            download: query.get("download") == "true",
            filename: query.get("filename").to_owned(),
        })
    }

    /// Returns whether the client takes files with their own types.
    pub(super) fn takes_files(&self) -> bool {
        match self.format {
            Format::Codec(codec) => codec.accepts_files(),
            format => format == Format::UnixFs,
        }
    }

    /// Drops an optional format that the content does not have.
    pub(super) fn adapt_format(&mut self, cid: &Cid) {
        let fits = matches!(self.format, Format::Codec(codec) if codec.accepts(cid.0.codec()));
        if self.is_format_optional && !fits {
            (self.format, self.content_location) = (Format::UnixFs, None);
        }
    }

    /// Returns a hash that distinguishes archives with different parts of a DAG.
    pub(super) fn etag_variant(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let parts = (self.scope, self.entity_bytes, self.repeat_blocks);
        (parts, self.path_text()).hash(&mut hasher);
        hasher.finish()
    }

    /// Returns the path without escapes and empty names.
    pub(super) fn path_text(&self) -> String {
        let names = self.path.segments.iter().map(String::as_str);
        let root = self.path.root.to_string();
        let parts: Vec<&str> = ["/ipfs", &root].into_iter().chain(names).collect();
        parts.join("/")
    }

    /// Returns the name of the file.
    pub(super) fn file_name(&self) -> String {
        let last = self.path.segments.last().cloned();
        match &self.filename {
            name if name.is_empty() => last.unwrap_or_default(),
            name => name.clone(),
        }
    }

    /// Returns whether the client specified a name.
    pub(super) fn has_filename(&self) -> bool {
        !self.filename.is_empty()
    }

    /// Returns the name for a saved file: the name from the client, or the CID with an extension.
    pub(super) fn download_name(&self, cid: &Cid, extension: &str) -> String {
        match &self.filename {
            name if name.is_empty() => format!("{cid}.{extension}"),
            name => name.clone(),
        }
    }
}

/// Returns the response to a request that concerns no content: for a service worker, or from a
/// protocol handler.
pub(super) fn respond_without_content<B>(request: &Request<B>) -> Option<Response> {
    let path = request.uri().path();
    let worker = request.headers().get("service-worker");
    // The worker of `/ipfs/CID` would control the pages of all roots.
    let is_root = path.matches('/').count() == 2 && !path.ends_with('/');
    if is_root && worker.is_some_and(|worker| worker == "script") {
        let text = "a service worker requires a path with a slash after the root";
        return Some(ApiError::bad_request(text).gateway());
    }
    uri_redirect(request.uri())
}

/// Returns whether a client requests the record of a name instead of its content.
pub(super) fn wants_record<B>(request: &Request<B>) -> bool {
    match Query::parse(request.uri().query().unwrap_or_default()).get("format") {
        "" => names_record(request.headers(), header::ACCEPT),
        format => format == "ipns-record",
    }
}

/// Redirects the requests of protocol handlers, and paths with a second namespace, such as `/ipfs/ipfs/CID`.
fn uri_redirect(uri: &Uri) -> Option<Response> {
    let target = uri.path_and_query()?.as_str();
    let link = handled_url(target).or_else(|| {
        let root = target.strip_prefix("/ipfs/")?.trim_start_matches('/');
        // No CID starts like this.
        (root.starts_with("ip") || root.starts_with("http")).then(|| format!("ipfs://{root}"))
    })?;
    let (target, query) = link.split_once('?').unwrap_or((&link, ""));
    let content = target.parse::<ContentLink>().ok()?.to_string();
    let mut location = Vec::from_iter(content.split('/').map(escape_component)).join("/");
    location.extend(target.ends_with('/').then_some("/"));
    if !query.is_empty() {
        location.extend(["?", query]);
    }
    Some(response::redirect(StatusCode::MOVED_PERMANENTLY, &location))
}

/// Returns the preferred format of an `Accept` header. Among equal ones, the first counts, and `*/*`
/// last.
fn format_from_accept(accept: &str) -> Result<Format, String> {
    let (mut preference, mut preferred) = ((0.0, false), Format::UnixFs);
    for kind in accept.split(',') {
        let mut parts = kind.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or_default().to_ascii_lowercase();
        let format = match media_type.as_str() {
            "application/vnd.ipld.raw" => Format::Raw,
            "application/vnd.ipld.car" => Format::Car,
            "application/x-tar" => Format::Tar,
            "application/vnd.ipfs.ipns-record" => {
                return Err(NO_RECORD.to_owned());
            }
            "text/html" | "*/*" => Format::UnixFs,
            other => match Codec::by_media_type(other) {
                Some(codec) => Format::Codec(codec),
                None => continue,
            },
        };
        let quality = parts.find_map(|part| part.strip_prefix("q="));
        let quality = quality.and_then(|quality| quality.parse::<f32>().ok());
        let rank = (quality.unwrap_or(1.0), media_type != "*/*");
        if rank > preference {
            (preference, preferred) = (rank, format);
        }
    }
    Ok(preferred)
}

/// Returns the part of the DAG in a CAR archive.
fn parse_car_options(query: &Query) -> Result<(DagScope, Option<EntityBytes>), String> {
    check_car_options(query)?;
    let scope = DagScope::parse(query.get("dag-scope"))?;
    match query.get("entity-bytes") {
        "" => Ok((scope, None)),
        text => match parse_entity_bytes(text) {
            Some(bytes) => Ok((DagScope::Entity, Some(bytes))),
            None => Err("invalid entity-bytes; use FROM:TO or FROM:*".to_owned()),
        },
    }
}

/// Rejects options of CAR archives that the gateway does not support.
fn check_car_options(query: &Query) -> Result<(), &'static str> {
    if !matches!(query.get("car-version"), "" | "1") {
        return Err("unsupported car-version; use 1");
    }
    if !matches!(query.get("car-order"), "" | "dfs" | "unk") {
        return Err("unsupported car-order; use dfs");
    }
    if !matches!(query.get("car-dups"), "" | "y" | "n") {
        return Err("unsupported car-dups; use y or n");
    }
    Ok(())
}

/// Parses the option for repeated blocks from the query or the accepted media type.
fn parse_repeat_blocks(query: &Query, accept: &str) -> bool {
    match query.get("car-dups") {
        "" => accept
            .split(',')
            .filter(|kind| kind.trim().starts_with("application/vnd.ipld.car"))
            .any(|kind| kind.split(';').any(|part| part.trim() == "dups=y")),
        text => text == "y",
    }
}

/// Parses `FROM:TO` or `FROM:*`. Negative numbers count from the end.
fn parse_entity_bytes(text: &str) -> Option<(i64, Option<i64>)> {
    let (from, to) = text.split_once(':')?;
    let from: i64 = from.parse().ok()?;
    let to: i64 = match to {
        "*" => return Some((from, None)),
        to => to.parse().ok()?,
    };
    let comparable = (from < 0) == (to < 0);
    (!comparable || from <= to).then_some((from, Some(to)))
}

/// Converts offsets from the end of a file of `size` bytes.
pub(super) fn absolute_range((from, to): (i64, Option<i64>), size: u64) -> (u64, Option<u64>) {
    let place = |at: i64| match u64::try_from(at) {
        Ok(at) => at,
        Err(_) => size.saturating_sub(at.unsigned_abs()),
    };
    (place(from), to.map(place))
}

/// Returns whether the client already has the content with this ETag.
pub(super) fn matches_etag(headers: &HeaderMap, etag: &str) -> bool {
    let strong = |tag: &str| tag.trim().trim_start_matches("W/").to_owned();
    let tags = headers.get_all(header::IF_NONE_MATCH).iter();
    tags.filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .any(|tag| tag.trim() == "*" || strong(tag) == strong(etag))
}

/// Resolves the path. Returns the CIDs of all nodes on the path, the requested one last.
pub(super) async fn resolve_roots(
    node: &Embedded,
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
) -> Result<Vec<Cid>, ApiError> {
    let mut resolver = PathResolver::new(request.path.clone());
    while let Some(cid) = resolver.next_block() {
        require_local(node, request, cid).await?;
        read::follow_block(&**source, &mut resolver).await?;
    }
    require_local(node, request, resolver.rest().root).await?;
    match resolver.rest().segments.is_empty() {
        true => Ok(resolver.nodes()),
        false => Err(ApiError::new(
            StatusCode::NOT_IMPLEMENTED,
            "path ends inside a block; the gateway only supports paths to links".to_owned(),
        )),
    }
}

/// Returns an error if the client only accepts local content and the block is not local.
async fn require_local(
    node: &Embedded,
    request: &GatewayRequest,
    cid: Cid,
) -> Result<(), ApiError> {
    if !request.cached_only || node.has_block(cid).await? {
        return Ok(());
    }
    Err(ApiError::new(
        StatusCode::PRECONDITION_FAILED,
        format!("{cid} is not cached, and the request contains only-if-cached"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ipfs_cluster_tests::corrupt;
    use proptest::prelude::*;

    const CID: &str = "bafybeicne2gcifarvdv5xrwynke37bhiuf6zdtbcd6xodfuifbeldhth4u";

    fn parse_request(target: &str, headers: &[(&str, &str)]) -> Result<GatewayRequest, String> {
        let mut request = Request::get(target);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        GatewayRequest::parse(&request.body(()).unwrap())
    }

    #[test]
    fn query_format_overrides_accept_header() {
        let car = [("accept", "application/vnd.ipld.car; version=1, */*")];
        let format =
            |query: &str| parse_request(&format!("/ipfs/{CID}{query}"), &car).map(|a| a.format);
        assert_eq!(format(""), Ok(Format::Car));
        assert_eq!(format("?format=raw"), Ok(Format::Raw));
        assert_eq!(format("?format=webp"), Ok(Format::Car));
        let json = format("?format=dag-json").unwrap();
        assert!(matches!(json, Format::Codec(c) if c.name == "dag-json"));
        let repeats = |query: &str, accept| {
            let parsed = parse_request(&format!("/ipfs/{CID}{query}"), &[("accept", accept)]);
            parsed.unwrap().repeat_blocks
        };
        let twice = "application/vnd.ipld.car; version=1; order=dfs; dups=y";
        assert!(repeats("", twice) && repeats("?format=car", twice));
        assert!(!repeats("?car-dups=n", twice) && repeats("?car-dups=y", "*/*"));
        let browser = [("accept", "text/html,application/xml;q=0.9,*/*;q=0.8")];
        let browser = parse_request(&format!("/ipfs/{CID}/a%20b/"), &browser).unwrap();
        assert_eq!(
            (browser.format, browser.has_trailing_slash),
            (Format::UnixFs, true)
        );
        assert_eq!(browser.file_name(), "a b");
        assert!(parse_request("/ipfs/nothing", &[]).is_err());
    }

    #[test]
    fn entity_bytes_selects_entity_scope() {
        let query = |text: &str| parse_request(&format!("/ipfs/{CID}?format=car&{text}"), &[]);
        assert_eq!(query("").unwrap().scope, DagScope::All);
        let part = query("entity-bytes=5:*").unwrap();
        assert_eq!(
            (part.scope, part.entity_bytes),
            (DagScope::Entity, Some((5, None)))
        );
        let end = query("entity-bytes=-5:-2").unwrap().entity_bytes.unwrap();
        assert_eq!(absolute_range(end, 100), (95, Some(98)));
        assert_eq!(absolute_range((-200, Some(-3)), 100), (0, Some(97)));
        assert_eq!(absolute_range((7, None), 100), (7, None));
        assert!(query("entity-bytes=9:-3").is_ok());
        for bad in [
            "dag-scope=x",
            "entity-bytes=5",
            "entity-bytes=9:3",
            "entity-bytes=-3:-9",
            "entity-bytes=a:b",
            "car-version=2",
        ] {
            assert!(query(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ipfs_uri_parameter_redirects_to_path() {
        let to = |query: &str| {
            let uri = format!("/ipfs/?uri={query}").parse().unwrap();
            let redirect = uri_redirect(&uri)?;
            let location = redirect.headers()[header::LOCATION].to_str();
            Some(location.unwrap().to_owned())
        };
        let found = to(&format!("ipfs%3A%2F%2F{CID}%2Fa%20b"));
        assert_eq!(found, Some(format!("/ipfs/{CID}/a%20b")));
        // Browsers escape the escapes of the link.
        let found = to(&format!("ipfs%3A%2F%2F{CID}%2Fa%2520b%2F%3Fx%3Dy"));
        assert_eq!(found, Some(format!("/ipfs/{CID}/a%20b/?x=y")));
        let found = to("ipns%3A%2F%2Fexample.org%2Fa");
        assert_eq!(found, Some("/ipns/example.org/a".to_owned()));
        assert!(to("http://example.org").is_none() && to("ipfs://x").is_none());
    }

    #[test]
    fn second_namespace_redirects_to_path() {
        for (path, location) in [
            (
                format!("/ipfs/ipfs/{CID}/a%20b/?x=y"),
                format!("/ipfs/{CID}/a%20b/?x=y"),
            ),
            (format!("/ipfs/ipfs://{CID}"), format!("/ipfs/{CID}")),
            (
                "/ipfs/ipns/example.org".to_owned(),
                "/ipns/example.org".to_owned(),
            ),
        ] {
            let redirect = uri_redirect(&path.parse().unwrap()).unwrap();
            assert_eq!(redirect.headers()[header::LOCATION], location);
        }
    }

    #[test]
    fn if_none_match_compares_etags_weakly() {
        let has = |text: &str| {
            let headers = HeaderMap::from_iter([(header::IF_NONE_MATCH, text.parse().unwrap())]);
            matches_etag(&headers, "\"a\"")
        };
        assert!(has("\"a\"") && has("W/\"a\"") && has("\"b\", \"a\"") && has("*"));
        assert!(!has("\"b\""));
    }

    #[test]
    fn changed_requests_never_panic() {
        let mut seeds = corrupt::recorded_inputs();
        for text in [
            "bytes=0-5,7-",
            "?format=car&dag-scope=entity&entity-bytes=5:*",
        ] {
            seeds.extend(vec![text.as_bytes().to_vec(); 500]);
        }
        corrupt::fuzz(&seeds, |_, text| {
            ranges::select(&ranges::parse(text), 7);
            for path in [format!("/ipfs/{text}"), format!("/ipfs/{CID}{text}")] {
                let request = Request::get(path).header(header::RANGE, text).body(());
                if let Ok(parsed) = request.as_ref().map(GatewayRequest::parse) {
                    let _ = parsed.map(|a| (a.etag_variant(), a.path_text(), a.file_name()));
                }
            }
        });
    }

    proptest! {
        #[test]
        fn garbage_never_panics(path in "[a-z/%0-9]{0,30}", query in "[a-z=&:*]{0,30}") {
            if let Ok(request) = Request::get(format!("/ipfs/{path}?{query}")).body(()) {
                let _ = GatewayRequest::parse(&request);
            }
        }
    }
}
