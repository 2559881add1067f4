//! Parses gateway requests and resolves their paths.
//!
//! A path leads from its root through directories, and through the links of CBOR and JSON nodes.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use http::{HeaderMap, Request, StatusCode, Uri, header};
use ipfs_cluster_ipfs::{BlockSource, IpfsError, embedded::Embedded};
use ipfs_cluster_protocol::{
    api::query::{Query, escape_component, unescape},
    content::{
        CBOR, DAG_CBOR, DAG_JSON, JSON,
        ipld::{self, Ipld},
        path::ContentPath,
    },
    id::Cid,
};

use crate::{
    error::ApiError,
    response::{self, Response},
    routing::records::names_record,
};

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
    fn by_name(name: &str) -> Result<Self, String> {
        Ok(match name {
            "raw" => Self::Raw,
            "car" => Self::Car,
            "tar" => Self::Tar,
            other => Self::Codec(Codec::by_name(other).ok_or_else(|| {
                format!(
                    "unsupported format {other:?}; use raw, car, tar, json, cbor, dag-json or \
                     dag-cbor"
                )
            })?),
        })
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

/// Range in a `Range` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ByteRange {
    /// First and last byte. Without the last byte, the range extends to the end.
    From(u64, Option<u64>),
    /// Number of bytes at the end.
    Suffix(u64),
}

impl ByteRange {
    /// Parses `bytes=A-B`, `bytes=A-` or `bytes=-N`. For several ranges, the gateway returns the
    /// whole content, as HTTP permits.
    fn parse(text: &str) -> Option<Self> {
        let (from, to) = text.trim().strip_prefix("bytes=")?.split_once('-')?;
        match (from.trim(), to.trim()) {
            ("", n) => Some(Self::Suffix(n.parse().ok()?)),
            (from, "") => Some(Self::From(from.parse().ok()?, None)),
            (from, to) => {
                let (from, to) = (from.parse().ok()?, to.parse().ok()?);
                (from <= to).then_some(Self::From(from, Some(to)))
            }
        }
    }

    /// Returns the offset and length in content of `size` bytes, or `None` if the range is outside.
    pub(super) fn resolve(self, size: u64) -> Option<(u64, u64)> {
        let (from, end) = match self {
            Self::From(from, to) => (from, to.map_or(size, |to| to.saturating_add(1).min(size))),
            Self::Suffix(n) => (size.saturating_sub(n), size),
        };
        (from < end).then(|| (from, end - from))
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
    /// First and last byte of the file range in a CAR archive. Negative values count from the end.
    pub(super) entity_bytes: Option<(i64, Option<i64>)>,
    /// Whether a CAR archive contains a block once for each link.
    pub(super) repeat_blocks: bool,
    /// Whether the node must not fetch blocks for the request.
    pub(super) cached_only: bool,
    pub(super) range: Option<ByteRange>,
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
        let format = match query.get("format") {
            "" => accepted,
            name => Format::by_name(name)?,
        };
        check_car_options(&query)?;
        let scope = DagScope::parse(query.get("dag-scope"))?;
        let bytes = match query.get("entity-bytes") {
            "" => None,
            text => Some(
                parse_entity_bytes(text).ok_or("invalid entity-bytes; use FROM:TO or FROM:*")?,
            ),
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
            varies: query.get("format").is_empty(),
            content_location,
            path,
            path_and_query: target,
            format,
            scope: if bytes.is_some() {
                DagScope::Entity
            } else {
                scope
            },
            entity_bytes: bytes,
            repeat_blocks,
            cached_only: text(header::CACHE_CONTROL)
                .is_some_and(|v| v.split(',').any(|v| v.trim() == "only-if-cached")),
            range: text(header::RANGE).and_then(ByteRange::parse),
            download: query.get("download") == "true",
            filename: query.get("filename").to_owned(),
        })
    }

    /// Returns a request for the whole content.
    pub(super) fn without_range(&self) -> Self {
        Self {
            range: None,
            ..self.clone()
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

/// Redirects `/ipfs/?uri=ipfs://CID/…`, which browsers with a protocol handler for `ipfs://`
/// request. The handler for `ipns://` uses `/ipns/`.
fn uri_redirect(uri: &Uri) -> Option<Response> {
    if !["/ipfs/", "/ipns/"].contains(&uri.path()) {
        return None;
    }
    let query = Query::parse(uri.query().unwrap_or_default());
    let (scheme, target) = query.get("uri").split_once("://")?;
    let (path, query) = match target.split_once('?') {
        Some((path, query)) => (path, format!("?{query}")),
        None => (target, String::new()),
    };
    match scheme {
        "ipfs" => ContentPath::parse(path).map(drop).ok()?,
        "ipns" => {}
        _ => return None,
    }
    let names = path.split('/').map(|name| {
        let name = unescape(name).unwrap_or_else(|| name.to_owned());
        escape_component(&name)
    });
    let path = names.collect::<Vec<_>>().join("/");
    let status = StatusCode::MOVED_PERMANENTLY;
    Some(response::redirect(
        status,
        &format!("/{scheme}/{path}{query}"),
    ))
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
                return Err("IPNS records are only available for paths below /ipns/".to_owned());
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

/// Resolves the path. Returns the CIDs of all files and directories on the path, the requested one
/// last.
pub(super) async fn resolve_roots(
    node: &Embedded,
    source: &Arc<dyn BlockSource>,
    request: &GatewayRequest,
) -> Result<Vec<Cid>, ApiError> {
    let mut at = request.path.root;
    require_local(node, request, at).await?;
    let mut roots = vec![at];
    // Value inside a CBOR or JSON block.
    let mut within: Option<Ipld> = None;
    for name in &request.path.segments {
        let next = match (within.take(), at.0.codec()) {
            (Some(value), _) => child(&value, &at, name)?,
            (None, DAG_CBOR | DAG_JSON) => {
                let block = source.get(&at).await?;
                let value = ipld::decode(at.0.codec(), &block);
                let value = value.map_err(|e| IpfsError::Rejected(e.to_string()))?;
                child(&value, &at, name)?
            }
            (None, _) => {
                let cid = source.resolve(&format!("/ipfs/{at}/{name}")).await?;
                Ipld::Link(cid.into())
            }
        };
        match next {
            Ipld::Link(cid) => {
                at = *cid;
                require_local(node, request, at).await?;
                roots.push(at);
            }
            other => within = Some(other),
        }
    }
    match within {
        None => Ok(roots),
        Some(_) => Err(ApiError::new(
            StatusCode::NOT_IMPLEMENTED,
            "path ends inside a block; the gateway only supports paths to links".to_owned(),
        )),
    }
}

fn child(value: &Ipld, at: &Cid, name: &str) -> Result<Ipld, IpfsError> {
    let missing = || IpfsError::NotFound(format!("no link named {name:?} under {at}"));
    value.get(name).cloned().ok_or_else(missing)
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

/// Codec of structured data.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Codec {
    /// Value of the option `format`.
    pub(super) name: &'static str,
    pub(super) media_type: &'static str,
    /// Code in CIDs.
    code: u64,
    /// Code of the variant with links.
    with_links: Option<u64>,
    /// File extension.
    pub(super) extension: &'static str,
    /// Whether browsers can display the data.
    pub(super) is_text: bool,
}

const CODECS: [Codec; 4] = [
    Codec {
        name: "json",
        media_type: "application/json",
        code: JSON,
        with_links: Some(DAG_JSON),
        extension: "json",
        is_text: true,
    },
    Codec {
        name: "cbor",
        media_type: "application/cbor",
        code: CBOR,
        with_links: Some(DAG_CBOR),
        extension: "cbor",
        is_text: false,
    },
    Codec {
        name: "dag-json",
        media_type: "application/vnd.ipld.dag-json",
        code: DAG_JSON,
        with_links: None,
        extension: "json",
        is_text: true,
    },
    Codec {
        name: "dag-cbor",
        media_type: "application/vnd.ipld.dag-cbor",
        code: DAG_CBOR,
        with_links: None,
        extension: "cbor",
        is_text: false,
    },
];

impl Codec {
    pub(super) fn by_name(name: &str) -> Option<&'static Self> {
        CODECS.iter().find(|c| c.name == name)
    }

    pub(super) fn by_media_type(text: &str) -> Option<&'static Self> {
        CODECS.iter().find(|c| c.media_type == text)
    }

    pub(super) fn by_code(code: u64) -> Option<&'static Self> {
        CODECS.iter().find(|c| c.code == code)
    }

    /// Returns whether blocks with this code need no conversion. Data with links is also valid
    /// without.
    pub(super) fn accepts(&self, code: u64) -> bool {
        self.code == code || self.with_links == Some(code)
    }

    /// Returns whether clients may request files in this codec. The gateway does not check the
    /// content.
    pub(super) fn accepts_files(&self) -> bool {
        self.with_links.is_some()
    }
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
        assert!(format("?format=x").is_err());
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
    fn byte_range_is_clamped_to_file_size() {
        let of = |text: &str, size| ByteRange::parse(text).unwrap().resolve(size);
        assert_eq!(of("bytes=0-9", 100), Some((0, 10)));
        assert_eq!(of("bytes=90-200", 100), Some((90, 10)));
        assert_eq!(of("bytes=5-", 100), Some((5, 95)));
        assert_eq!(of("bytes=-7", 100), Some((93, 7)));
        assert_eq!(of("bytes=-700", 100), Some((0, 100)));
        assert_eq!(of("bytes=100-", 100), None);
        assert_eq!(of("bytes=-0", 100), None);
        for bad in [
            "bytes=9-5",
            "bytes=1-2,4-5",
            "lines=1-2",
            "bytes=-",
            "bytes=a-b",
        ] {
            assert_eq!(ByteRange::parse(bad), None, "{bad}");
        }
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
            if let Some(range) = ByteRange::parse(text) {
                let _ = range.resolve(7);
            }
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
        fn garbage_never_panics(range in ".{0,30}", path in "[a-z/%0-9]{0,30}", query in "[a-z=&:*]{0,30}") {
            if let Some(range) = ByteRange::parse(&range) {
                let _ = range.resolve(7);
            }
            if let Ok(request) = Request::get(format!("/ipfs/{path}?{query}")).body(()) {
                let _ = GatewayRequest::parse(&request);
            }
        }
    }

    #[test]
    fn json_accepts_dag_json_but_not_vice_versa() {
        let json = Codec::by_name("json").unwrap();
        let linked = Codec::by_media_type("application/vnd.ipld.dag-json").unwrap();
        assert!(json.accepts(JSON) && json.accepts(DAG_JSON) && json.accepts_files());
        assert!(linked.accepts(DAG_JSON) && !linked.accepts(JSON) && !linked.accepts_files());
        assert!(!json.accepts(DAG_CBOR) && !linked.accepts(DAG_CBOR));
        assert_eq!(Codec::by_code(DAG_CBOR).unwrap().name, "dag-cbor");
        assert!(Codec::by_name("dag-pb").is_none());
    }
}
