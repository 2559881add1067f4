//! Serves the websites of the cluster as static hosts do.
//!
//! [`Files`] decides the file or the redirect. The path gateway reads the file. This module then adds
//! the headers of the website, compresses the response, and keeps it in memory.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use ipfs_cluster_control::cluster::ClusterError;
use ipfs_cluster_control::features::sites::{
    files::{Basis, Decision, Files, Rules},
    pattern::{Visit, normalize},
    redirects::{Dialect, with_query},
};
use ipfs_cluster_ipfs::{IpfsError, IpfsNode, denylist::SIBLING_SUFFIX};
use ipfs_cluster_protocol::api::query::{Query, unescape};
use tokio::time::timeout;

use super::{
    add_cors,
    compression::{Encoding, Postponed, is_compressible},
    generated::Generated,
    handle,
    hashed_names::has_hash,
    pages::page_key,
    request::GatewayRequest,
    service::GatewayService,
    validator::Suffix,
    website::{Website, join},
};
use crate::{
    error::ApiError,
    response::{self, Response},
};

/// Maximum time for the search of a file in all former versions.
const FORMER_VERSIONS_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum length of a path in bytes. Each rule examines it.
const PATH_BYTES_MAX: usize = 4096;

/// `Cache-Control` of files with a hash in their name.
const YEAR_CACHE: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");

/// Status while no peer has a block of a website. After a 404, search engines would drop the page.
const MISSING_BLOCK: StatusCode = StatusCode::SERVICE_UNAVAILABLE;

/// Response before the headers of the website.
struct Reply {
    response: Response,
    /// Whether the response stays the same as long as the version is live.
    is_lasting: bool,
    /// Whether the response has the file that the path names.
    is_direct: bool,
    /// Whether a page replaces a missing script or image, and must not get its type and its lifetime.
    is_substitute: bool,
}

/// Returns whether a page requests one of its scripts, styles or images.
pub(super) fn is_part_of_page(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|v| v.to_str().ok());
    let is_from_browser =
        headers.contains_key(header::REFERER) || headers.contains_key("sec-fetch-dest");
    is_from_browser && !accept.is_some_and(|accept| accept.contains("text/html"))
}

/// Returns the request for a file. Visitors' parameters and formats are meant for the page.
fn file_request(request: &Request<()>, uri: Uri, is_conditional: bool) -> Request<()> {
    let mut inner = Request::new(());
    *inner.uri_mut() = uri;
    let kept = [header::RANGE, header::IF_RANGE, header::IF_NONE_MATCH];
    let headers = request
        .headers()
        .iter()
        .filter(|(name, _)| is_conditional && kept.contains(name));
    inner
        .headers_mut()
        .extend(headers.map(|(name, value)| (name.clone(), value.clone())));
    inner
}

fn is_other_kind(path: &str, file: &str) -> bool {
    let is_page = |path| {
        std::path::Path::new(path)
            .extension()
            .is_none_or(|end| end == "html")
    };
    is_page(file) && !is_page(path)
}

/// Returns the parameters that make a browser save the file.
fn download_query(uri: &Uri) -> Option<String> {
    let query = Query::parse(uri.query()?);
    let mut kept = Query::default();
    kept.push("download", true);
    kept.push("filename", query.get("filename"));
    (query.get("download") == "true").then(|| kept.to_string())
}

impl GatewayService {
    /// Responds to a request to the host of a website of the cluster.
    pub(super) async fn site(&self, request: Request<()>, site: &Website, host: &str) -> Response {
        let encoding = Encoding::accepted(request.headers());
        let key = page_key(&request).map(|page| {
            let kind = if is_part_of_page(request.headers()) {
                "part"
            } else {
                ""
            };
            let parts = [
                site.base.as_str(),
                host,
                kind,
                encoding.map_or("", Encoding::name),
            ];
            let aliases = site.aliases.iter().map(String::as_str);
            let mut key = Vec::with_capacity(256 + page.len());
            for part in parts.into_iter().chain(aliases) {
                key.extend_from_slice(part.as_bytes());
                key.push(0);
            }
            key.extend(self.node.denylist().version().to_be_bytes());
            key.extend(page);
            key
        });
        let removals = self.node.removals();
        if let Some(page) = key.as_ref().and_then(|key| self.pages.get(key, removals)) {
            return page.response(request.headers());
        }
        match (
            Box::pin(self.site_response(request.clone(), site, host, encoding)).await,
            key,
        ) {
            (Ok((response, true)), Some(key)) => self.pages.keep(key, removals, response).await,
            (Ok((response, _)), _) => response,
            (Err(error), _) => {
                let lacks_block = matches!(
                    error,
                    ApiError::Cluster(ClusterError::Ipfs(IpfsError::NotFound(_)))
                );
                let mut response = site.finish(error.gateway(), "", request.uri().path());
                if lacks_block {
                    *response.status_mut() = MISSING_BLOCK;
                }
                add_cors(response.headers_mut());
                response
            }
        }
    }

    /// Returns the whole response, and whether it can stay in memory.
    async fn site_response(
        &self,
        mut request: Request<()>,
        site: &Website,
        host: &str,
        encoding: Option<Encoding>,
    ) -> Result<(Response, bool), ApiError> {
        let path = normalize(request.uri().path());
        if path.len() > PATH_BYTES_MAX {
            return Err(ApiError::new(
                StatusCode::URI_TOO_LONG,
                format!("path too long: the limit is {PATH_BYTES_MAX} bytes"),
            ));
        }
        self.allowed_uri(site, &path, None)?;
        let rules = self.rules(&site.base, Dialect::Site).await?;
        let own_headers = rules.headers(Visit::new(host, &path));
        let suffix = own_headers.fingerprint().as_deref().map(Suffix::new);
        suffix
            .iter()
            .for_each(|suffix| suffix.remove(request.headers_mut()));
        let visit = Visit::new(host, &path).of_request(&request);
        let reply = self.reply(&request, site, &rules, visit).await?;
        let mut response = site.finish(reply.response, "", request.uri().path());
        let (status, is_generated) = (
            response.status(),
            response.extensions().get::<Generated>().is_some(),
        );
        let has_content = status.is_success() || status == StatusCode::NOT_MODIFIED;
        let headers = response.headers_mut();
        let etag = headers.get(header::ETAG).filter(|_| !is_generated).cloned();
        if !has_content {
            headers.remove(header::ETAG);
        } else if reply.is_direct && has_hash(&path) {
            headers.insert(header::CACHE_CONTROL, YEAR_CACHE);
        }
        add_cors(headers);
        // Browsers read these two only in a preflight.
        if request.method() != Method::OPTIONS {
            headers.remove(header::ACCESS_CONTROL_ALLOW_METHODS);
            headers.remove(header::ACCESS_CONTROL_ALLOW_HEADERS);
        }
        own_headers.apply(
            headers,
            has_content && !is_generated && !reply.is_substitute,
        );
        if self.names.resolver.is_preview(host) {
            headers.insert("x-robots-tag", HeaderValue::from_static("noindex"));
        }
        let is_compressible = is_compressible(headers);
        if is_compressible || status == StatusCode::NOT_MODIFIED {
            headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        if let (Some(etag), Some(encoding)) = (etag, encoding)
            && is_compressible
            && status != StatusCode::PARTIAL_CONTENT
        {
            response = self.compressor.apply(response, &etag, encoding).await?;
        }
        suffix
            .iter()
            .for_each(|suffix| suffix.add(response.headers_mut()));
        let has_languages = rules.depends_on_language(visit);
        if has_languages {
            response.headers_mut().append(
                header::VARY,
                HeaderValue::from_static("Accept-Language, Cookie"),
            );
        }
        let is_final =
            !is_generated && !has_languages && response.extensions().get::<Postponed>().is_none();
        Ok((
            response,
            reply.is_lasting && is_final && status == StatusCode::OK,
        ))
    }

    async fn reply(
        &self,
        request: &Request<()>,
        site: &Website,
        rules: &Rules,
        visit: Visit<'_>,
    ) -> Result<Reply, ApiError> {
        let (source, base, uri) = (
            self.source(),
            unescape(&site.base).unwrap_or_default(),
            request.uri(),
        );
        let (decision, basis) = Files::new(&source, &base).decide(rules, visit).await?;
        let passing = |response| Reply {
            response,
            is_lasting: false,
            is_direct: false,
            is_substitute: false,
        };
        let plain = |status: StatusCode| passing(response::text(status, format!("{status}\n")));
        let mut whole = request.clone();
        *whole.uri_mut() = self.allowed_uri(site, uri.path(), uri.query())?;
        let wants_blocks = GatewayRequest::parse(&whole).is_ok_and(|parsed| !parsed.takes_files());
        if !matches!(*request.method(), Method::GET | Method::HEAD)
            || wants_blocks && basis != Basis::Forced
        {
            let response = self.content(&whole, Some(site.mount(""))).await;
            if response.status() != StatusCode::NOT_FOUND {
                return Ok(Reply {
                    is_substitute: wants_blocks,
                    ..passing(response)
                });
            }
        }
        // Pages that were loaded before a deployment refer to files with the hashes of their version.
        let may_be_former = basis == Basis::Fallback && is_part_of_page(request.headers());
        if may_be_former && let Some(response) = self.former_file(request, site, visit.path).await {
            return Ok(Reply {
                is_direct: true,
                ..passing(response)
            });
        }
        Ok(match decision {
            Decision::File(status, file) => {
                let inner = match self.allowed_page(site, &file, download_query(uri).as_deref()) {
                    // Only the error page is denied, not the requested path.
                    Err(_) if !status.is_success() => return Ok(plain(status)),
                    inner => inner?,
                };
                let inner = file_request(request, inner, status == StatusCode::OK);
                let mut response = handle(&self.node, &source, &inner, Some(site.mount(""))).await;
                *response.status_mut() = match response.status() {
                    StatusCode::OK => status,
                    StatusCode::NOT_FOUND if status.is_success() => MISSING_BLOCK,
                    other => other,
                };
                Reply {
                    response,
                    is_lasting: !may_be_former,
                    is_direct: basis == Basis::Content && file == visit.path,
                    is_substitute: basis == Basis::Fallback && is_other_kind(visit.path, &file),
                }
            }
            Decision::Listing => passing(self.content(&whole, Some(site.mount(""))).await),
            // As on Netlify, the query of a target replaces that of the request.
            Decision::Redirect(status, to) if to.contains('?') => {
                passing(response::redirect(status, &to))
            }
            Decision::Redirect(status, to) => passing(response::redirect(
                status,
                &with_query(&to, uri.query().unwrap_or_default()),
            )),
            Decision::Error(status) => plain(status),
            _ => return Err(ApiError::internal("unknown kind of response")),
        })
    }

    /// Returns the URI of a page unless it is denied. Complaints often name it without its extension.
    fn allowed_page(
        &self,
        site: &Website,
        file: &str,
        query: Option<&str>,
    ) -> Result<Uri, ApiError> {
        if let Some(clean) = file.strip_suffix(".html")
            && let Err(denied) = self.allowed_uri(site, clean, None)
            && (self.allowed_uri(site, &format!("{clean}{SIBLING_SUFFIX}"), None)).is_ok()
        {
            return Err(denied);
        }
        self.allowed_uri(site, file, query)
    }

    /// Returns a file of the latest former version that has it.
    pub(super) async fn former_file(
        &self,
        request: &Request<()>,
        site: &Website,
        path: &str,
    ) -> Option<Response> {
        // A search in the network for a version without a pin would delay the response.
        let source = self.node.cluster_blocks();
        let search = async {
            for base in self.names.former_bases(site).await {
                let Ok(Some(file)) = Files::new(&source, &unescape(&base)?).page(path).await else {
                    continue;
                };
                if file != path && !path.ends_with('/') {
                    continue;
                }
                self.allowed_uri(site, &file, None).ok()?;
                let inner = file_request(request, join(&base, &file, None).ok()?, true);
                let old = handle(&self.node, &source, &inner, Some(site.mount(""))).await;
                if old.status().is_success() || old.status() == StatusCode::NOT_MODIFIED {
                    return Some(old);
                }
            }
            None
        };
        timeout(FORMER_VERSIONS_TIMEOUT, search).await.ok()?
    }

    /// Returns the rules below a path with escapes.
    pub(super) async fn rules(&self, base: &str, dialect: Dialect) -> Result<Arc<Rules>, ApiError> {
        let key = format!("{dialect:?}{base}").into_bytes();
        if let Some(rules) = self.rules.get(&key) {
            return Ok(rules);
        }
        let (source, base) = (self.source(), unescape(base).unwrap_or_default());
        // The error names the site instead of its file of rules.
        self.node.denylist().check_path(&base)?;
        let rules = Arc::new(Files::new(&source, &base).rules(dialect).await?);
        self.rules.insert(key, rules.clone(), rules.memory());
        Ok(rules)
    }
}
