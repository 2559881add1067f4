//! Serves a CID, a DNSLink or an IPNS key under its own host name, as the specifications describe.
//!
//! For a path that the directory lacks, the gateway tries the rules in `_redirects`, then an error page.

use std::time::Duration;

use http::{HeaderValue, Request, StatusCode, Uri, header};
use ipfs_cluster_control::features::sites::{
    files::ERROR_PAGES,
    pattern::{Visit, normalize},
    redirects::{self, Dialect, on_same_host},
};
use ipfs_cluster_ipfs::IpfsNode;
use ipfs_cluster_protocol::{api::query::unescape_bytes, id::Cid};

use super::{
    generated::Mount, request::GatewayRequest, requested_path::set_requested_path,
    service::GatewayService, site::is_part_of_page,
};
use crate::{
    error::ApiError,
    response::{self, Response},
};

/// Content of a host.
#[derive(Debug)]
pub(super) struct Website {
    /// `/ipfs/CID` or `/ipfs/CID/PATH`, with escapes.
    pub(super) base: String,
    /// `/ipns/NAME`, and the time for which clients may keep responses. `None` if the content never
    /// changes.
    pub(super) name: Option<(String, Duration)>,
    /// Paths below `/ipns` that lead to the content, without escapes. Their deny rules apply.
    pub(super) aliases: Vec<String>,
}

pub(super) fn join(base: &str, path: &str, query: Option<&str>) -> Result<Uri, ApiError> {
    let target = match query {
        Some(query) => [base, path, "?", query].concat(),
        None => [base, path].concat(),
    };
    Uri::try_from(target).map_err(ApiError::bad_request)
}

impl Website {
    pub(super) fn of_root(root: &Cid) -> Self {
        Self {
            base: format!("/ipfs/{root}"),
            name: None,
            aliases: Vec::new(),
        }
    }

    /// Returns the address of a path in the path gateway.
    fn uri(&self, path: &str, query: Option<&str>) -> Result<Uri, ApiError> {
        join(&self.base, path, query)
    }

    /// Returns the address of the website for a client that finds it at `prefix`.
    pub(super) fn mount<'a>(&'a self, prefix: &'a str) -> Mount<'a> {
        Mount {
            prefix,
            name: self.name.as_ref().map_or(&self.base, |(name, _)| name),
            depth: self
                .base
                .split('/')
                .filter(|name| !name.is_empty())
                .skip(2)
                .count(),
        }
    }

    /// Converts a response of the path gateway for a client that has requested a path below `prefix`.
    pub(super) fn finish(&self, mut response: Response, prefix: &str, path: &str) -> Response {
        let is_error = response.status().as_u16() >= 400;
        let headers = response.headers_mut();
        set_requested_path(headers, &[self.mount(prefix).name, path].concat());
        for name in [header::LOCATION, header::CONTENT_LOCATION] {
            let location = headers.get(&name).and_then(|value| value.to_str().ok());
            let below = location.and_then(|location| location.strip_prefix(&self.base));
            let moved = below.map(|below| on_same_host(&format!("{prefix}{below}")));
            if let Some(Ok(moved)) = moved.map(HeaderValue::try_from) {
                headers.insert(name, moved);
            }
        }
        // Without the header, browsers would keep a permanent redirect after the next deployment.
        let cache = self.name.as_ref().map(|(_, max_age)| match is_error {
            true => "no-cache".to_owned(),
            false => format!("public, max-age={}", max_age.as_secs()),
        });
        if let Some(Ok(cache)) = cache.map(HeaderValue::try_from) {
            headers.insert(header::CACHE_CONTROL, cache);
        }
        response
    }
}

impl GatewayService {
    /// Returns the address of a path in the path gateway, unless a rule denies the path below the name.
    pub(super) fn allowed_uri(
        &self,
        site: &Website,
        path: &str,
        query: Option<&str>,
    ) -> Result<Uri, ApiError> {
        let denylist = self.node.denylist();
        if !denylist.is_empty() {
            let names = unescape_bytes(path.as_bytes()).unwrap_or_else(|| path.into());
            let names = String::from_utf8_lossy(&names);
            denylist.check_below(&site.aliases, &names)?;
            if names.ends_with('/') {
                denylist.check_below(&site.aliases, &format!("{names}index.html"))?;
            }
        }
        site.uri(path, query)
    }

    /// Responds to a request to the host of a website.
    pub(super) async fn website(&self, mut request: Request<()>, site: &Website) -> Response {
        let uri = request.uri().clone();
        *request.uri_mut() = match self.allowed_uri(site, uri.path(), uri.query()) {
            Ok(uri) => uri,
            Err(error) => return error.gateway(),
        };
        let mut response = self.content(&request, Some(site.mount(""))).await;
        let is_page = |parsed: GatewayRequest| parsed.takes_files();
        if response.status() == StatusCode::NOT_FOUND
            && GatewayRequest::parse(&request).is_ok_and(is_page)
        {
            response = match Box::pin(self.substitute(request, &uri, site)).await {
                Ok(substitute) => substitute.unwrap_or(response),
                Err(error) => error.gateway(),
            };
        }
        site.finish(response, "", uri.path())
    }

    /// Returns the response to a path that a website lacks.
    async fn substitute(
        &self,
        mut request: Request<()>,
        uri: &Uri,
        site: &Website,
    ) -> Result<Option<Response>, ApiError> {
        // Pages that were loaded before a deployment refer to files with the hashes of their version.
        let path = normalize(uri.path());
        if is_part_of_page(request.headers())
            && let Some(file) = self.former_file(&request, site, &path).await
        {
            return Ok(Some(file));
        }
        let rule = self
            .rules(&site.base, Dialect::Specification)
            .await?
            .for_missing(Visit::new("", &path));
        let invalid = |e| ApiError::internal(format_args!("could not parse _redirects: {e}"));
        let Some((status, to)) = rule.map_err(invalid)? else {
            for path in ERROR_PAGES {
                let page = self.error_page(site, path, StatusCode::NOT_FOUND).await?;
                if page.is_some() {
                    return Ok(page);
                }
            }
            return Ok(None);
        };
        if status.is_redirection() {
            let to = redirects::with_query(&to, uri.query().unwrap_or_default());
            return Ok(Some(response::redirect(status, &to)));
        }
        if status != StatusCode::OK {
            return self.error_page(site, &to, status).await;
        }
        *request.uri_mut() = self.allowed_uri(site, &to, None)?;
        Ok(Some(self.content(&request, Some(site.mount(""))).await))
    }

    /// Returns a whole file with the status of an error, or `None` if the file is missing.
    async fn error_page(
        &self,
        site: &Website,
        path: &str,
        status: StatusCode,
    ) -> Result<Option<Response>, ApiError> {
        let mut request = Request::new(());
        let Ok(uri) = self.allowed_uri(site, path, None) else {
            return Ok(None);
        };
        *request.uri_mut() = uri;
        let mut page = self.content(&request, Some(site.mount(""))).await;
        if page.status() != StatusCode::OK {
            return Ok(None);
        }
        *page.status_mut() = status;
        Ok(Some(page))
    }
}
